//! Counts the pairs of features that occur together in a run. Many bugs appear only in a combination of two features,
//! each of which works on its own.
//!
//! A feature counts only if it has taken effect in the run's own cluster. A setting, or a line of the plan without
//! effect, does not count.

use super::CoveragePoint;
use crate::outcome::{Counter, Outcome};

/// A feature has taken effect in a run if one of its counters is above zero, or one of its coverage points was reached.
struct Feature {
    name: &'static str,
    counters: &'static [Counter],
    points: &'static [CoveragePoint],
}

const fn from_counters(name: &'static str, counters: &'static [Counter]) -> Feature {
    Feature { name, counters, points: &[] }
}

const fn from_coverage_points(name: &'static str, points: &'static [CoveragePoint]) -> Feature {
    Feature { name, counters: &[], points }
}

const FEATURES: &[Feature] = &[
    // Clients.
    from_coverage_points("native_clients", &[CoveragePoint::NativeClientReplied]),
    from_coverage_points("random_clients", &[CoveragePoint::RandomClientReplied]),
    from_coverage_points("bank_clients", &[CoveragePoint::BankClientReplied]),
    from_coverage_points("etcd_clients", &[CoveragePoint::EtcdClientReplied]),
    from_counters("watches", &[Counter::WatchEvents]),
    from_counters("lockers", &[Counter::LocksTaken]),
    from_coverage_points("users", &[CoveragePoint::Authenticated]),
    from_coverage_points("load", &[CoveragePoint::LoadWriteReplied]),
    // Families of faults.
    from_counters("lost_messages", &[Counter::MessagesDropped, Counter::FramesCorrupted, Counter::MessagesOverflowed]),
    from_counters("late_messages", &[Counter::MessagesReordered, Counter::MessagesLate, Counter::MessagesClogged]),
    from_counters("partitions", &[Counter::MessagesCutOff]),
    from_counters("crashes", &[Counter::ProcessCrashes]),
    from_counters("power_losses", &[Counter::PowerLosses]),
    from_counters("pauses", &[Counter::Pauses]),
    from_counters("slow_members", &[Counter::DiskSlow, Counter::LinksSlow]),
    from_counters("disk_errors", &[Counter::DiskErrors, Counter::DiskFullErrors]),
    from_counters(
        "rot",
        &[Counter::BitRotInBody, Counter::BitRotInSlot, Counter::BitRotInSnapshot, Counter::BitRotInSegment],
    ),
    from_counters(
        "rollbacks",
        &[Counter::SyncedDataLosses, Counter::OldCopiesDetectable, Counter::OldCopiesUndetectable],
    ),
    from_coverage_points("clones", &[CoveragePoint::CloneStopped]),
    from_counters("memory_faults", &[Counter::BitsFlipped, Counter::WrongStateHashes]),
    from_counters("clock_drift", &[Counter::ClocksSkewed]),
    from_counters("clock_jumps", &[Counter::ClockJumpsForward, Counter::ClockJumpsBackward]),
    from_counters("wrong_dates", &[Counter::WallClocksSetWrong]),
    from_counters("client_faults", &[Counter::ClientDisconnects, Counter::ClientCrashes, Counter::ClientCloses]),
    // Settings, and actions of operators.
    from_coverage_points("default_settings", &[CoveragePoint::DefaultSettings]),
    from_counters("handovers", &[Counter::Transfers]),
    from_coverage_points("member_changes", &[CoveragePoint::MembersChanged]),
    from_coverage_points("automatic_replacement", &[CoveragePoint::ReplacedAutomatically]),
    from_coverage_points("undo", &[CoveragePoint::UndoApplied]),
    from_coverage_points("archive", &[CoveragePoint::ArchiveReplayed]),
    from_coverage_points("restore", &[CoveragePoint::StartedFromBackup]),
    from_counters("leader_leases", &[Counter::LeaseReads]),
];

/// The pairs of features that no run has to combine, each with the reason.
pub const EXEMPT_PAIRS: &[(&str, &str)] = &[
    ("clock_jumps+leader_leases", "a leader lease promises nothing if a monotonic clock jumps"),
    ("default_settings+leader_leases", "leader leases are off by default"),
];

/// All pairs of features, as positions in `FEATURES`.
fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..FEATURES.len()).flat_map(|first| (first + 1..FEATURES.len()).map(move |second| (first, second)))
}

/// The name of each pair of features, such as `pauses+undo`.
pub fn pair_names() -> impl Iterator<Item = String> {
    pairs().map(|(first, second)| format!("{}+{}", FEATURES[first].name, FEATURES[second].name))
}

/// For each pair of features, the number of runs in which both took effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PairCounts(Vec<u64>);

impl Default for PairCounts {
    fn default() -> Self {
        Self(vec![0; pairs().count()])
    }
}

impl PairCounts {
    pub fn add(&mut self, outcome: &Outcome) {
        let has_taken_effect = |Feature { counters, points, .. }: &Feature| {
            counters.iter().any(|counter| outcome.counters.get(*counter) > 0)
                || points.iter().any(|point| outcome.coverage.contains(*point))
        };
        let present: Vec<bool> = FEATURES.iter().map(has_taken_effect).collect();
        for (runs, (first, second)) in self.0.iter_mut().zip(pairs()) {
            *runs += u64::from(present[first] && present[second]);
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(runs, other_runs)| *runs += other_runs);
    }

    pub fn iter(&self) -> impl Iterator<Item = (String, u64)> + '_ {
        pair_names().zip(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_count_only_features_of_the_same_run() {
        let mut counts = PairCounts::default();
        for counter in [Counter::Pauses, Counter::BitRotInSlot] {
            let mut outcome = Outcome::default();
            outcome.counters.count(counter);
            outcome.coverage.insert(CoveragePoint::UndoApplied);
            counts.add(&outcome);
        }
        let combined_pairs: Vec<String> = counts.iter().filter(|(_, runs)| *runs > 0).map(|(name, _)| name).collect();
        assert_eq!(combined_pairs, ["pauses+undo", "rot+undo"]);
    }

    #[test]
    fn exempt_pairs_exist() {
        assert!(EXEMPT_PAIRS.iter().all(|(pair, _)| pair_names().any(|name| name == *pair)));
    }
}
