//! The local options of each member. Operators are told that members may differ in them, and may change them at a
//! restart.

use super::World;
use crate::{choice::Stream, scenario::GatewayLimits};
use iosdb_core::{NodeConfig, NodeId, Options};

/// Gives each field the value of `$other` if its own coin says so.
macro_rules! mix {
    ($coins:ident, $target:ident, $other:ident: $($($field:ident).+),*) => {$(
        if $coins.next() == Some(true) {
            $target.$($field).+ = $other.$($field).+;
        }
    )*};
}

impl World {
    /// The configuration of the member's current process. With `varied`, each option has either the scenario's value or
    /// the shipped one. Timeouts and `seal` stay equal, because the bounds and the fault budget depend on them.
    pub(super) fn config_of(&self, id: NodeId) -> NodeConfig {
        let mut config = NodeConfig { node: id, ..self.config.clone().expect("set before any node starts") };
        let options = &mut config.options;
        let shipped = Options::default();
        let mut coins = self.coins(id, 0);
        // As in `iosdb-embed`.
        options.check_replay |= self.system_under_test.is_some();
        // The scenario's values are the bounds that the oracles know, and the sizes that a run can afford.
        let nearby = Options {
            max_batch: options.max_batch.min(2).max(options.max_batch / 2),
            snapshot_interval: options.snapshot_interval + options.snapshot_interval / 2,
            snapshot_block: options.snapshot_block.max(256),
            ..options.clone()
        };
        mix!(coins, options, nearby: max_batch, snapshot_interval, snapshot_block);
        mix!(coins, options, shipped: batch_interval, explicit_commit, thrifty, delegate, participant, queue_max,
            reads_max, snapshot_growth, length, length_bytes, limits.fetch_entries, limits.fetch_bytes,
            limits.promise_entries, limits.promise_bytes, limits.omitted_bytes, limits.resend_proposals,
            limits.log_gap_entries, limits.withheld_effects, limits.disk_backlog_bytes, limits.compact_entries,
            limits.lease_heartbeats, limits.queue_bytes, limits.urgent_bytes, limits.snapshot_reads,
            limits.snapshot_keys_per_step, limits.ready_read_bytes, limits.slow_client_bytes, limits.work_per_step,
            limits.watch_response_bytes, limits.log_memory_bytes);
        config
    }

    /// The same for the member's gateway.
    pub fn gateway_limits_of(&self, id: NodeId) -> GatewayLimits {
        let mut limits = self.scenario.cluster.gateway_limits;
        let shipped = GatewayLimits::default();
        let mut coins = self.coins(id, 1);
        mix!(coins, limits, shipped: unread_bytes_max, watch_credit_bytes, fragment_bytes, refresh_batch_max,
            ended_watches_max, work_per_turn, output_bytes_max, calls_max, inbox_bytes_max, reply_bytes_max);
        limits
    }

    fn coins(&self, id: NodeId, purpose: u64) -> impl Iterator<Item = bool> + use<> {
        let key = [id.0.into(), self.processes[usize::from(id.0)].incarnation.into(), purpose];
        let bits = if self.scenario.cluster.is_varied { self.choose.u64(Stream::Options, &key) } else { 0 };
        (0..u64::BITS).map(move |bit| bits >> bit & 1 == 1)
    }
}
