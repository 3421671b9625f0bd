//! Damage while a member runs: flipped bits in memory, and the oracle `scrub`.
//!
//! A flipped bit needs no allowance from the oracles of replies, watches and backups: a member must stop before it
//! uses the value. Only the checks that look into its store pass it over.

use super::{
    World,
    faults::{Fault, Occurrence},
    trace_event::FaultText,
};
use crate::{choice::Stream, oracle::Oracle, outcome::Counter, scenario::faults::Flip, subject::AnyService};
use iosdb_core::{
    Index, NodeConfig, NodeId, ReadDisk,
    audit::{self, AuditResult, Inconsistency},
    journal::Journal,
};
use iosdb_store::MemoryPart;

impl Fault for Flip {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let id = occurrence.node();
        let choice = world.choose.u64(Stream::Rot, &[u64::from(id.0), world.now().0]) as usize;
        let process = &mut world.processes[usize::from(id.0)];
        let Some(AnyService::Store(store)) = process.node.as_mut().map(|node| node.service_to_damage()) else {
            return false;
        };
        if !store.flip_bit([MemoryPart::Value, MemoryPart::PastValue][choice % 2], choice / 2) {
            return false;
        }
        process.has_flipped_bit = true;
        world.outcome.counters.count(Counter::BitsFlipped);
        world.describe(id, || FaultText {
            label: "bit flips",
            trace: "a bit of a value flips in memory".into(),
            story: format!("A bit of a value flips in the memory of {id}."),
        });
        true
    }
}

impl World {
    /// Called after the disk of a member has rotted. The pass in progress may miss the damage, but the next one not.
    pub(super) fn expect_scrub(&mut self, id: NodeId) {
        let process = &mut self.processes[usize::from(id.0)];
        // During a repair, the rot may have hit an unfinished snapshot, which no pass reads.
        let status = process.node.as_ref().map(|node| node.scrub_status()).filter(|it| it.unrepaired.is_none());
        process.clean_after_passes = status.map(|status| status.passes + 2);
    }

    /// Checks that a member reports no damage without a cause, and that a restart would find none that it has missed.
    pub(super) fn check_scrubber(&mut self, id: NodeId) {
        let process = &mut self.processes[usize::from(id.0)];
        let (Some(node), Some(config)) = (&process.node, &self.config) else { return };
        let status = node.scrub_status();
        if status.age.is_none() {
            return;
        }
        self.outcome.checks.count(Oracle::Scrub);
        let is_due = |passes: &mut u64| status.passes >= *passes && status.unrepaired.is_none();
        let result = if !self.budget.was_ever_damaged(id) {
            audit::compare("damaged files on an intact disk", status.found, 0)
        } else if process.has_opened_intact && process.clean_after_passes.take_if(is_due).is_some() {
            check_intact(&NodeConfig { node: id, ..config.clone() }, &mut process.disk)
        } else {
            Ok(())
        };
        if let Err(problem) = result {
            self.report_violation(Oracle::Scrub, format!("{id}: {problem}"));
        }
    }
}

/// Checks that a start from this disk would need nothing from peers.
pub(super) fn check_intact(config: &NodeConfig, disk: &mut dyn ReadDisk) -> AuditResult {
    let opened = Journal::open(config.node, config.configuration.genesis_hash(), config.options.journal.clone(), disk);
    let (_, recovered) = opened.map_err(|error| Inconsistency(format!("a scrubbed disk does not open: {error}")))?;
    audit::require(is_intact(&recovered), "a scrubbed disk is still damaged")
}

pub(super) fn is_intact(recovered: &iosdb_core::journal::Recovered) -> bool {
    (recovered.base == Index::ZERO || recovered.snapshot.is_some())
        && !recovered.has_loss()
        && recovered.entries.iter().all(|entry| entry.unknown.is_none())
}
