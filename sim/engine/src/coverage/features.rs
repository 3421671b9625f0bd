//! Features, and the pairs of them that meet in a run. Many bugs lie between two features that each work alone.
//!
//! A feature counts only if it has taken effect in the run's own cluster. A setting, or a line of the plan without
//! effect, does not count.

use super::CoveragePoint;
use crate::outcome::{Counter, Outcome};

/// A feature has taken effect if a run has counted one of its events or reached one of its situations.
struct Feature {
    name: &'static str,
    counters: &'static [Counter],
    marks: &'static [CoveragePoint],
}

const fn counted(name: &'static str, counters: &'static [Counter]) -> Feature {
    Feature { name, counters, marks: &[] }
}

const fn marked(name: &'static str, marks: &'static [CoveragePoint]) -> Feature {
    Feature { name, counters: &[], marks }
}

const FEATURES: &[Feature] = &[
    // Clients.
    marked("native_clients", &[CoveragePoint::NativeAnswered]),
    marked("random_clients", &[CoveragePoint::RandomAnswered]),
    marked("bank_clients", &[CoveragePoint::BankAnswered]),
    marked("etcd_clients", &[CoveragePoint::EtcdAnswered]),
    counted("watches", &[Counter::WatchEvents]),
    counted("lockers", &[Counter::LocksTaken]),
    marked("users", &[CoveragePoint::Authenticated]),
    marked("load", &[CoveragePoint::LoadAnswered]),
    // Families of faults.
    counted("lost_messages", &[Counter::MessagesDropped, Counter::FramesDamaged, Counter::MessagesOverflowed]),
    counted("late_messages", &[Counter::MessagesReordered, Counter::MessagesLate, Counter::MessagesStuck]),
    counted("partitions", &[Counter::MessagesCutOff]),
    counted("crashes", &[Counter::CrashesProcess]),
    counted("power_losses", &[Counter::CrashesPower]),
    counted("pauses", &[Counter::Pauses]),
    counted("slow_members", &[Counter::DiskSlow, Counter::LinksSlow]),
    counted("disk_errors", &[Counter::DiskErrors, Counter::DiskFullErrors]),
    counted("rot", &[Counter::RotBody, Counter::RotSlot, Counter::RotSnapshot, Counter::RotSegment]),
    counted("rollbacks", &[Counter::SyncsForgotten, Counter::OldCopiesDetectable, Counter::OldCopiesUndetectable]),
    marked("clones", &[CoveragePoint::CloneStopped]),
    counted("memory_faults", &[Counter::BitsFlipped, Counter::WrongStateHashes]),
    counted("clock_drift", &[Counter::ClocksSkewed]),
    counted("clock_jumps", &[Counter::ClockJumpsForward, Counter::ClockJumpsBackward]),
    counted("wrong_dates", &[Counter::DatesSet]),
    counted("client_faults", &[Counter::ClientDisconnects, Counter::ClientCrashes, Counter::ClientCloses]),
    // What operators do and choose.
    marked("default_settings", &[CoveragePoint::DefaultSettings]),
    counted("handovers", &[Counter::Transfers]),
    marked("member_changes", &[CoveragePoint::MembersChanged]),
    marked("automatic_replacement", &[CoveragePoint::ReplacedAutomatically]),
    marked("undo", &[CoveragePoint::UndoApplied]),
    marked("archive", &[CoveragePoint::ArchiveReplayed]),
    marked("restore", &[CoveragePoint::RestoredStart]),
    counted("leader_leases", &[Counter::LeaseReads]),
];

/// The pairs that need not meet, each with its reason.
pub const SENSELESS_PAIRS: &[(&str, &str)] = &[
    ("clock_jumps+leader_leases", "a leader lease promises nothing if a monotonic clock jumps"),
    ("default_settings+leader_leases", "leader leases are off by default"),
];

/// The positions of the two features of each pair.
fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..FEATURES.len()).flat_map(|one| (one + 1..FEATURES.len()).map(move |other| (one, other)))
}

pub fn pair_names() -> impl Iterator<Item = String> {
    pairs().map(|(one, other)| format!("{}+{}", FEATURES[one].name, FEATURES[other].name))
}

/// The number of runs in which each pair has met.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PairCounts(Vec<u64>);

impl Default for PairCounts {
    fn default() -> Self {
        Self(vec![0; pairs().count()])
    }
}

impl PairCounts {
    pub fn add(&mut self, outcome: &Outcome) {
        let has_taken_effect = |Feature { counters, marks, .. }: &Feature| {
            counters.iter().any(|it| outcome.counters.get(*it) > 0)
                || marks.iter().any(|it| outcome.coverage.contains(*it))
        };
        let present: Vec<bool> = FEATURES.iter().map(has_taken_effect).collect();
        for (runs, (one, other)) in self.0.iter_mut().zip(pairs()) {
            *runs += u64::from(present[one] && present[other]);
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(mine, theirs)| *mine += theirs);
    }

    pub fn iter(&self) -> impl Iterator<Item = (String, u64)> + '_ {
        pair_names().zip(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_meet_only_within_one_run() {
        let mut counts = PairCounts::default();
        for counter in [Counter::Pauses, Counter::RotSlot] {
            let mut outcome = Outcome::default();
            outcome.counters.count(counter);
            outcome.coverage.insert(CoveragePoint::UndoApplied);
            counts.add(&outcome);
        }
        let met: Vec<String> = counts.iter().filter(|(_, runs)| *runs > 0).map(|(name, _)| name).collect();
        assert_eq!(met, ["pauses+undo", "rot+undo"]);
    }

    #[test]
    fn senseless_pairs_exist() {
        assert!(SENSELESS_PAIRS.iter().all(|(pair, _)| pair_names().any(|name| name == *pair)));
    }
}
