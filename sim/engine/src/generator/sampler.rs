//! The source of the random numbers from which a scenario is generated.

use crate::{choice::round_to_two_digits, scenario::Target};
use iosdb_core::NodeId;
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

/// Independent random sequences of a seed. Each variant names the decisions that use its sequence.
///
/// The *stable* members are those whose faults end, so that they must make progress at the end of the run.
#[derive(Clone, Copy)]
#[repr(u64)]
pub(crate) enum Substream {
    /// Whether a non-stable member loses its disk, and whether a rare fault is added.
    NonStableMember = 1,
    /// The faults that a unit test adds to a scenario.
    #[cfg(test)]
    TestFaults,
    /// Whether a disk lies about syncs, and when the power loss follows.
    LyingDisk = 3,
    /// Whether an old copy of a disk is restored, and how old it is.
    OldDiskCopy,
    /// Whether a whole log file is corrupted.
    CorruptSegment,
    /// Which settings get a boundary value.
    Limits,
    /// The number of watches.
    Watches,
    /// Whether disk corruption hits one member after another, so that repairs follow each other.
    Repairs,
    /// Whether leadership is transferred under faults.
    Handovers,
    /// Whether several successive leaders are interrupted while they propose at the same index.
    ContestedIndex,
    /// Whether faults are kept away from the stable members.
    SparedStableMembers,
    /// Whether the configuration changes, and how.
    Changes,
    /// The clients that send random requests to the store, and the store's alarms and quota.
    RandomRequests,
    /// Which of the limits built into the code are lowered, and how far.
    LoweredLimits,
    /// Whether the log is bounded by its size in bytes, and how tightly.
    ByteLimits = 16,
    /// The number of bank clients.
    Bank,
    /// Whether the cluster begins with the state of a backup.
    RestoredBackup,
    /// Whether the run includes a rolling upgrade.
    Upgrades,
    /// Whether resources are limited, and how.
    Overload,
    /// Whether clients compete for a lock, an election or a semaphore, and how many clients observe the election.
    Locks,
    /// Which legal but rare events are common.
    Buggify = 48,
    /// What operators do.
    Operators = 56,
    /// Whether members differ in their local options.
    VariedOptions = 96,
    /// Whether members have the default settings.
    DefaultSettings = 40,
    /// Which long periods are shortened.
    Durations,
    /// Whether clients speak etcd's protocol, and which calls they make.
    Etcd = 64,
    /// Whether clients authenticate as users.
    Users,
    /// Which addresses work for clients.
    Reach,
    /// Whether all members are slow for the whole run.
    SlowCluster,
    /// Whether all members are slow for a while.
    SlowPeriod,
    /// The profile of a seed in a mixed sweep.
    Profile,
    /// Whether the cluster has the default quorum and modes.
    DefaultModes,
    /// Whether a leader fails with a gap in the logs of its followers.
    LogGap,
    /// Whether the acceptances of one batch are split between two views.
    SplitQuorum,
    /// Whether a seed of a mixed sweep has the profile `lifecycle`.
    Lifecycle,
    /// Whether members have roles, and how those change.
    Roles = 104,
    /// Whether the arguments of tools and calls vary, and the limits on them.
    Arguments = 120,
    /// The steps of the upgrade of a service under test.
    UpgradeSteps,
    /// Whether a file of a member is deleted.
    DeletedFile,
    /// Whether the scenario gets one of the setups of `setups.rs`.
    Setups,
    /// Whether members have too little memory for a second copy of their state.
    SnapshotMemory = 140,
    /// Whether the store has low limits on the sizes of requests.
    SizeLimits,
    /// Whether clients only poll while a lease runs out.
    Polling,
    /// Whether members have few connections, or little memory for them.
    ConnectionLimits = 160,
    /// Which clients a run of the profile `lifecycle` has.
    FleetClients = 176,
    /// Whether the operator of a fleet makes conflicting decisions.
    Decisions,
    /// Whether members of a fleet are frozen or cut off during a takeover, and then return.
    ReturningMembers,
    /// Whether a seed of a mixed sweep has the profile `import`.
    Import = 180,
    /// Whether members start from copies that they recognize.
    RecognizedCopies = 200,
    /// Whether the faults of one moment are held.
    HeldFaults = 220,
    /// The options that `other_options.rs` varies.
    OtherOptions,
    /// Whether a seed of a mixed sweep has the profile `coincidence`.
    Coincidence,
    /// The feature to which the random requests are devoted.
    Focus,
    /// Whether most members of a fleet are rolled back while the others are down.
    PartialRollback,
}

/// Samples integers from one random sequence.
pub(crate) struct Sampler {
    rng: ChaCha8Rng,
}

impl Sampler {
    /// The main sequence of a seed.
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// A substream: a separate sequence of the same seed. Sampling from it does not affect the main sequence.
    pub(crate) fn substream(seed: u64, stream: Substream) -> Self {
        let mut rng = Self::new(seed);
        rng.rng.set_stream(stream as u64);
        rng
    }

    /// A uniform number from `low` to `high`, both inclusive.
    pub(crate) fn range(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "an empty range {low}..={high}");
        low + ((u128::from(self.rng.next_u64()) * (u128::from(high - low) + 1)) >> 64) as u64
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.range(1, n) == 1
    }

    pub(crate) fn coin(&mut self) -> bool {
        self.one_in(2)
    }

    /// A log-uniform number from `low` to `high`: every power-of-two interval is equally likely. `low` must be
    /// positive.
    pub(crate) fn log_uniform(&mut self, low: u64, high: u64) -> u64 {
        if low >= high {
            return low;
        }
        let from = low << self.range(0, u64::from((high / low).ilog2()));
        self.range(from, high.min(from.saturating_mul(2)))
    }

    /// A time sampled as by `log_uniform`, rounded to two significant digits for readability.
    pub(crate) fn log_uniform_nanos(&mut self, low: u64, high: u64) -> u64 {
        round_to_two_digits(self.log_uniform(low, high)).max(low)
    }

    /// A time sampled as by `range`, rounded to milliseconds, or to tenths of one if the range is narrow.
    pub(crate) fn uniform_nanos(&mut self, low: u64, high: u64) -> u64 {
        let unit = if high >= low + 20_000_000 { 1_000_000 } else { 100_000 };
        self.range(low.div_ceil(unit), high / unit) * unit
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.range(0, from.len() as u64 - 1) as usize]
    }

    /// The target of a fault; often the leader, because a fault there has the largest effect.
    pub(crate) fn fault_target(&mut self, nodes: u8) -> Target {
        if self.one_in(3) { Target::Leader } else { Target::Node(NodeId(self.range(0, u64::from(nodes) - 1) as u8)) }
    }
}
