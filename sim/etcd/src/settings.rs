//! Converts the settings of a scenario to those of a gateway.

use iosdb_gateway::{Limits, Retention};
use iosdb_sim::internals::scenario::{self, GatewayLimits};

pub fn limits_of(limits: GatewayLimits) -> Limits {
    // Every field is named, so that a new limit of the gateway cannot be left out of the simulator by accident.
    let default = Limits::default();
    Limits {
        calls_max: limits.calls_max,
        reply_bytes_max: limits.reply_bytes_max,
        unread_bytes_max: limits.unread_bytes_max,
        watch_credit_bytes: limits.watch_credit_bytes,
        fragment_bytes: limits.fragment_bytes,
        stall_timeout: limits.stall_timeout,
        wait_timeout: limits.wait_timeout,
        inbox_bytes_max: limits.inbox_bytes_max,
        output_bytes_max: limits.output_bytes_max,
        session_requests_max: limits.session_requests_max,
        sessions_max: limits.sessions_max,
        refresh_batch_max: limits.refresh_batch_max,
        ended_watches_max: limits.ended_watches_max,
        work_per_turn: limits.work_per_turn,
        lease_ttl_min: limits.lease_ttl_min,
        transaction_operations_max: limits.transaction_operations_max,
        // These limits concern a single request or connection, so they do not interact with faults of the cluster.
        progress_interval: default.progress_interval,
        streams_max: default.streams_max,
        learners_max: default.learners_max,
        write_bytes_max: default.write_bytes_max,
        token_ttl: default.token_ttl,
        message_bytes_max: default.message_bytes_max,
        request_memory_max: default.request_memory_max,
    }
}

pub fn retention_of(scenario::Retention { time, small_bytes, store_bytes }: scenario::Retention) -> Retention {
    Retention { time, small_bytes, store_bytes, ..Retention::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_gateway::{METHODS, REQUEST_TIMEOUT};
    use iosdb_sim::internals::{coverage::ETCD_METHODS, scenario::GATEWAY_REQUEST_TIMEOUT};

    #[test]
    fn the_defaults_of_a_scenario_are_those_of_the_gateway() {
        assert_eq!(limits_of(GatewayLimits::default()), Limits::default());
        assert_eq!(retention_of(scenario::Retention::default()), Retention::default());
        assert_eq!(GATEWAY_REQUEST_TIMEOUT, REQUEST_TIMEOUT);
    }

    #[test]
    fn each_method_of_the_gateway_is_a_coverage_goal() {
        // The last three methods need cluster-wide queries, which only the real driver performs.
        assert_eq!(ETCD_METHODS, &METHODS[..METHODS.len() - 3]);
    }
}
