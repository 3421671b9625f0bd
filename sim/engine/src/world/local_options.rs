//! Varies the local options of each member, because the documentation tells operators that these options may differ
//! between members and may change at a restart.

use super::World;
use crate::{choice::Stream, scenario::GatewayLimits};
use iosdb_core::{NodeConfig, NodeId, Options};

/// For each listed field, flips one of `$coins` to decide whether to copy the field from `$other` to `$target`.
macro_rules! mix {
    ($coins:ident, $target:ident, $other:ident: $($($field:ident).+),*) => {$(
        if $coins.next() == Some(true) {
            $target.$($field).+ = $other.$($field).+;
        }
    )*};
}

impl World {
    /// The configuration of the member's current process. In a scenario with `varied`, each option has either the
    /// scenario's value or the default. Timeouts and `seal` are the same on all members, because the oracles' time
    /// bounds and the fault budget depend on them.
    pub(super) fn config_of(&self, id: NodeId) -> NodeConfig {
        let mut config = NodeConfig { node: id, ..self.config.clone().expect("set before any node starts") };
        let options = &mut config.options;
        let defaults = Options::default();
        let mut coins = self.coin_flips(id, 0);
        // `iosdb-embed` enables this check for an embedded service too.
        options.check_replay |= self.system_under_test.is_some();
        // These options vary only near the scenario's values, because the oracles' bounds rely on those values, and
        // because the defaults would make a run too expensive.
        let nearby = Options {
            max_batch: options.max_batch.min(2).max(options.max_batch / 2),
            snapshot_interval: options.snapshot_interval + options.snapshot_interval / 2,
            snapshot_block: options.snapshot_block.max(256),
            ..options.clone()
        };
        mix!(coins, options, nearby: max_batch, snapshot_interval, snapshot_block);
        mix!(coins, options, defaults: batch_interval, explicit_commit, thrifty, delegate, participant, queue_max,
            reads_max, snapshot_growth, length, length_bytes, limits.fetch_entries, limits.fetch_bytes,
            limits.promise_entries, limits.promise_bytes, limits.omitted_bytes, limits.resend_proposals,
            limits.log_gap_entries, limits.withheld_effects, limits.disk_backlog_bytes, limits.compact_entries,
            limits.lease_heartbeats, limits.queue_bytes, limits.urgent_bytes, limits.snapshot_reads,
            limits.snapshot_keys_per_step, limits.ready_read_bytes, limits.slow_client_bytes, limits.work_per_step,
            limits.watch_response_bytes, limits.log_memory_bytes, limits.snapshot_memory_bytes);
        config
    }

    /// Like [`World::config_of`], but for the limits of the member's gateway.
    pub fn gateway_limits_of(&self, id: NodeId) -> GatewayLimits {
        let mut limits = self.scenario.cluster.gateway_limits;
        let defaults = GatewayLimits::default();
        let mut coins = self.coin_flips(id, 1);
        mix!(coins, limits, defaults: unread_bytes_max, watch_credit_bytes, fragment_bytes, refresh_batch_max,
            ended_watches_max, work_per_turn, output_bytes_max, calls_max, inbox_bytes_max, reply_bytes_max);
        limits
    }

    /// Coin flips for the member's current process. They are all false unless the scenario has `varied`.
    fn coin_flips(&self, id: NodeId, purpose: u64) -> impl Iterator<Item = bool> + use<> {
        let key = [id.0.into(), self.processes[usize::from(id.0)].incarnation.into(), purpose];
        let bits = if self.scenario.cluster.is_varied { self.choose.u64(Stream::Options, &key) } else { 0 };
        (0..u64::BITS).map(move |bit| bits >> bit & 1 == 1)
    }
}
