//! Load that exceeds the cluster's capacity, and faults that reduce capacity.

use super::{Fault, Occurrence};
use crate::{
    oracles::Kind,
    outcome::Counter,
    scenario::{
        Operation, StoreCommand,
        faults::{Component, Load, Throttle, Writes},
    },
    world::{World, client::Origin, scheduled::Scheduled, trace_event::FaultText},
};
use iosdb_core::{Nanos, NodeId};

/// The number of distinct keys that a `Load` fault writes.
const KEY_COUNT: u32 = 4;

impl Fault for Load {
    /// Submits one write of the load, and schedules the next write as another occurrence of this fault.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        // The load consists of puts, so it does not apply if the members run another service than the store.
        if world.system_under_test.is_some() {
            return false;
        }
        let Writes { writes, value: value_bytes, over } = self.writes;
        let Occurrence { line, nth, .. } = occurrence;
        if nth == 0 {
            world.outcome.counters.count(Counter::Loads);
            world.emit(Kind::LoadBegan(self.writes));
        }
        if nth + 1 < writes {
            let next = Scheduled::Fault { occurrence: Occurrence { nth: nth + 1, ..occurrence }, begins: true };
            world.schedule_after(Some(Nanos(over.0 / u64::from(writes))), next);
        }
        // The writes are distributed round-robin over all clients except client 0. Client 0 writes only if it is the
        // only client.
        let other_clients = u32::from(world.scenario.cluster.clients) - 1;
        let client = nth.checked_rem(other_clients).map_or(0, |other| other as u8 + 1);
        let mut value = format!("{line}:{nth}").into_bytes();
        value.resize(value.len().max(value_bytes as usize), b'.');
        let put = StoreCommand::Put(format!("big{}", nth % KEY_COUNT).into_bytes(), value);
        world.submit_operation(client, Operation::served_by_leader(vec![put]), Origin::Load);
        true
    }
}

impl Fault for Throttle {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.outcome.counters.count(Counter::MembersThrottled);
        world.set_rate_limit(occurrence.node(), self.component, self.to.0);
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.set_rate_limit(occurrence.node(), self.component, 0);
        true
    }
}

impl World {
    /// Limits a node's disk or links to `rate` bytes per second. A rate of 0 ends the throttle.
    fn set_rate_limit(&mut self, node: NodeId, component: Component, rate: u64) {
        let impairment = &mut self.processes[usize::from(node.0)].impairment;
        let (limit, part) = match component {
            Component::Disk => (&mut impairment.throughput, "disk"),
            Component::Links => (&mut impairment.bandwidth, "network"),
        };
        *limit = rate;
        self.emit(Kind::RateChanged);
        self.trace_member_fault(node, || {
            let (label, text) = match rate {
                0 => ("wide again", format!("{part} has its usual capacity again")),
                _ => ("narrow", format!("{part} moves only {rate} bytes per second")),
            };
            FaultText { label, explanation: format!("{node}'s {text}."), trace: text }
        });
    }
}
