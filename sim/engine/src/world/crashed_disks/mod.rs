//! The disks of crashed members, for tests with real binaries of other versions (`sim export`).
//!
//! Few of a run's own crashes interrupt a rare operation. So the run is watched for each [`CrashKind`], and a *copy* of
//! the member's disk crashes at a random one of the suitable points in time. The run continues undisturbed. When it has
//! ended, the ghost and the store's model say what the copy must contain ([`expectation`]).

mod expectation;
mod scenario;
#[cfg(test)]
mod tests;

use super::{
    Phase, World,
    disk::{Persistence, SimDisk},
    ghosts::SCENARIO_GHOST,
    lying_disk::DiskVersion,
};
use crate::{
    choice::Stream,
    guard::run_catching_panics,
    oracle::Violation,
    oracles::ghost::{DurableLog, Ghost},
    scenario::Scenario,
};
use iosdb_core::{
    DiskAction, Epoch, FileId, NodeId, NodeSet, ReadDisk,
    journal::{Fact, facts},
};
pub use scenario::before_upgrade;
use std::collections::BTreeMap;

/// Keeps the choices of this module apart from the others in [`Stream::Sample`].
const SAMPLE_KEY: u64 = 6;

/// What a crash interrupts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CrashKind {
    /// A group commit with batches. The crash is always a power loss that tears it.
    TornTail,
    Snapshot,
    /// The creation of a segment file, or the reuse of an old one.
    NewSegment,
    Identity,
    /// A change of the voters is chosen, but the member has not entered its epoch.
    MembershipChange,
    /// Like `MembershipChange`, for a change of settings or of the cluster version.
    SettingsChange,
}

impl CrashKind {
    pub const ALL: [CrashKind; 6] = [
        Self::TornTail,
        Self::Snapshot,
        Self::NewSegment,
        Self::Identity,
        Self::MembershipChange,
        Self::SettingsChange,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::TornTail => "torn-tail",
            Self::Snapshot => "snapshot",
            Self::NewSegment => "new-segment",
            Self::Identity => "identity",
            Self::MembershipChange => "membership-change",
            Self::SettingsChange => "settings-change",
        }
    }

    fn of_operation(action: &DiskAction) -> Option<Self> {
        let is_batch = |fact: &Fact| matches!(fact, Fact::Accepted { .. } | Fact::Committed { .. });
        match (action, action.file()) {
            (DiskAction::Write { .. }, FileId::Segment(_)) => {
                written_facts(action).iter().any(is_batch).then_some(Self::TornTail)
            }
            (DiskAction::Write { .. }, FileId::Snapshot(_)) => Some(Self::Snapshot),
            (DiskAction::Write { .. }, FileId::Identity) => Some(Self::Identity),
            (DiskAction::Create { .. } | DiskAction::Reuse { .. }, FileId::Segment(_)) => Some(Self::NewSegment),
            _ => None,
        }
    }

    fn of_unfinished_change(ghost: &Ghost, id: NodeId) -> Option<Self> {
        let epoch = ghost.promised(id).epoch();
        let current = ghost.epochs().range_of(epoch).ok()?;
        let next = ghost.epochs().range_of(epoch.next()).ok()?;
        let has_same_voters = current.spec.members == next.spec.members && current.disks == next.disks;
        Some(if has_same_voters { Self::SettingsChange } else { Self::MembershipChange })
    }
}

/// A data directory after a crash.
#[derive(Debug)]
pub struct CrashedDisk {
    pub kind: CrashKind,
    /// The content of each file, by its path in `member/ios/`.
    pub files: BTreeMap<String, Vec<u8>>,
    /// What a binary must find in these files. `docs/testing/simulator.md` describes the fields.
    pub expected: serde_json::Value,
}

/// The crash that is selected so far for each kind.
#[derive(Default)]
pub(super) struct CrashSamples {
    selected: BTreeMap<CrashKind, Crash>,
    candidate_counts: BTreeMap<CrashKind, u64>,
}

struct Crash {
    id: NodeId,
    disk: SimDisk,
    durable: DurableLog,
    /// What the interrupted operations were writing, in order. The crash may have kept or lost it.
    unsynced: Vec<Fact>,
    feature_level: u32,
}

fn written_facts(action: &DiskAction) -> Vec<Fact> {
    match action {
        DiskAction::Write { file, writes } => facts(*file, writes),
        _ => Vec::new(),
    }
}

impl World {
    /// Runs a scenario from [`before_upgrade`], and returns at most one disk of each kind.
    pub fn crashed_disks(&mut self, scenario: &Scenario) -> Result<Vec<CrashedDisk>, Violation> {
        self.crash_samples = Some(CrashSamples::default());
        let outcome = run_catching_panics(&mut |scenario| self.run(scenario), scenario);
        let samples = self.crash_samples.take().expect("only this function ends the sampling");
        if let Some(violation) = outcome.violation {
            return Err(violation);
        }
        Ok(samples.selected.into_iter().filter_map(|(kind, crash)| self.export(kind, &crash)).collect())
    }

    /// Called after each event. Each candidate for a crash is equally likely to be the selected one at the end.
    pub(super) fn sample_crashes(&mut self) {
        if self.phase != Phase::Safety {
            return;
        }
        let ghost = &self.ghosts[SCENARIO_GHOST];
        let mut samples = self.crash_samples.take().expect("the run samples crashes");
        for process in self.processes.iter().filter(|process| self.is_exportable(ghost, process.id)) {
            let interrupted = process.disk.in_flight().filter_map(|(_, action)| CrashKind::of_operation(action));
            for kind in interrupted.chain(CrashKind::of_unfinished_change(ghost, process.id)) {
                let Some(durable) = ghost.durable_log(process.id) else { continue };
                let count = samples.candidate_counts.entry(kind).or_default();
                *count += 1;
                if self.choose.between(1, *count, Stream::Sample, &[SAMPLE_KEY, kind as u64, *count]) == 1 {
                    samples.selected.insert(kind, self.crash_copy(process.id, kind, durable));
                }
            }
        }
        self.crash_samples = Some(samples);
    }

    /// Whether the ghost knows exactly what the disk holds, and a real member on that disk would stay as it has opened.
    fn is_exportable(&self, ghost: &Ghost, id: NodeId) -> bool {
        let process = &self.processes[usize::from(id.0)];
        let Some(node) = &process.node else { return false };
        // The ghost learns which writes have survived an earlier crash only when the member has synced them again.
        let is_known = ghost.is_incarnation_durable(id, node.status().incarnation)
            && !process.disk.has_unsynced_writes()
            && !process.disk.is_lying()
            && process.disk_version == DiskVersion::Current
            && !self.budget.has_lied(id)
            && !self.budget.was_ever_corrupted(id);
        let mut epochs = (0..=ghost.last_epoch().0).filter_map(|epoch| ghost.epochs().range_of(Epoch(epoch)).ok());
        let can_lead_alone = epochs.any(|epoch| epoch.quorums.is_phase1_quorum(NodeSet::only(id)));
        is_known && !can_lead_alone && !ghost.is_removed(id)
    }

    fn crash_copy(&self, id: NodeId, kind: CrashKind, durable: DurableLog) -> Crash {
        let process = &self.processes[usize::from(id.0)];
        let unsynced = process.disk.in_flight().flat_map(|(_, action)| written_facts(action)).collect();
        let feature_level = process.node.as_ref().expect("the member runs").membership().level;
        let random_bits = |write| self.choose.u64(Stream::TornSectors, &Self::unsynced_write_rng_key(id, write));
        let mut disk = process.disk.clone();
        let coin = self.choose.chance(500_000, Stream::Sample, &[SAMPLE_KEY, self.outcome.events]);
        if kind == CrashKind::TornTail && coin {
            // Parity can restore a single lost sector, so binaries may differ here. Random tears rarely lose just one.
            disk.simulate_power_loss(|_| Persistence::FIRST_SECTOR_LOST);
        } else if kind == CrashKind::TornTail {
            disk.simulate_power_loss(|write| Persistence::Torn(random_bits(write)));
        } else if coin {
            disk.simulate_power_loss(|write| {
                let bits = random_bits(write);
                [Persistence::Lost, Persistence::Kept, Persistence::Torn(bits)][(bits % 3) as usize]
            });
        } else {
            disk.crash_process(|write, steps| random_bits(write) as usize % (steps + 1));
        }
        Crash { id, disk, durable, unsynced, feature_level }
    }

    fn export(&self, kind: CrashKind, crash: &Crash) -> Option<CrashedDisk> {
        let expected = self.expectation(crash)?;
        let genesis = &self.config.as_ref().expect("set before any node starts").configuration;
        let mut files = BTreeMap::from([("genesis".to_owned(), genesis.encode())]);
        let mut disk = &crash.disk;
        for (file, length) in disk.files().expect("a simulated disk can list its files") {
            files.insert(file.to_string(), disk.read(file, 0, length as usize).expect("the disk is not corrupted"));
        }
        Some(CrashedDisk { kind, files, expected })
    }
}
