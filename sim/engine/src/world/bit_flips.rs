//! The fault that flips a bit in a member's memory.
//!
//! The oracles for replies, watches and backups make no exception for a flipped bit, because the member must halt
//! before it uses the corrupted value. Only the checks that inspect the member's store directly skip that member.

use super::{
    World,
    faults::{Fault, Occurrence},
    trace_event::FaultText,
};
use crate::{choice::Stream, outcome::Counter, scenario::faults::FlipBit, system_under_test::AnyService};
use iosdb_store::MemoryPart;

impl Fault for FlipBit {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let id = occurrence.node();
        let choice = world.choose.u64(Stream::BitRot, &[u64::from(id.0), world.now().0]) as usize;
        let process = &mut world.processes[usize::from(id.0)];
        let Some(AnyService::Store(store)) = process.node.as_mut().map(|node| node.service_to_corrupt()) else {
            return false;
        };
        // The chosen change has no past value if it created its key. A current value is corrupted instead.
        let has_hit_past_value = choice % 2 == 1 && store.flip_bit(MemoryPart::PastValue, choice / 2);
        if !has_hit_past_value && !store.flip_bit(MemoryPart::Value, choice / 2) {
            return false;
        }
        process.has_flipped_bit = true;
        world.outcome.counters.count(Counter::BitsFlipped);
        world.trace_member_fault(id, || FaultText {
            label: "bit flips",
            trace: "a bit of a value flips in memory".into(),
            explanation: format!("A bit of a value flips in the memory of {id}."),
        });
        true
    }
}
