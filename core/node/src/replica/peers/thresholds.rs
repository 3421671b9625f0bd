//! Every threshold for "slow" and "behind".
//!
//! A name that ends in `_TIMEOUTS` counts the member's current timeout, which grows in a slow cluster. One that ends in
//! `_ELECTION_TIMEOUTS` or `_HEARTBEATS` counts the configured value.

use crate::time::Nanos;

// ---- Behind.

/// A member is *late* if it lacks an entry that was committed this long ago. A read would then time out.
pub(crate) const LATE_TIMEOUTS: u64 = 1;
/// A late member is *very late* after this much more, and then forwards no writes. That is a lag of 2 s by default,
/// which is well below the 5 s after which `etcdctl` gives up. A congested link does not make clients more patient, so
/// this margin is fixed.
pub(crate) const VERY_LATE_ELECTION_TIMEOUTS: u64 = 3;
/// This much of a peer's lag is not held against it, because a learner first has to fetch what it then reports.
pub(crate) const REPORT_DELAY_TIMEOUTS: u64 = 1;
/// A member that has had no leader for this long may have missed a long part of the log.
pub(crate) const CUT_OFF_TIMEOUTS: u64 = 1;
/// A learner counts as catching up for this long after it was last late. The leader keeps throttling its proposals
/// meanwhile, so that the learner stays up to date until it becomes a voter.
pub(crate) const CATCHING_UP_ELECTION_TIMEOUTS: u64 = 8;
/// Operators are told that a member is behind once it has been late for this long, so that a burst does not take it out
/// of service.
pub(crate) const BEHIND_GRACE: Nanos = Nanos::secs(2);
/// An operator polls the members at different moments, so a smaller difference between their log times says nothing.
pub(crate) const POLL_SKEW: Nanos = Nanos::secs(1);
/// The leader skips a follower whose send window has been full for this many base delays of a commit. With fewer, it
/// would skip a follower merely because a batch arrived there just after a sync had begun.
pub(crate) const SKIP_FOLLOWER_BASE_DELAYS: u64 = 3;

// ---- Slow.

/// A follower is *silent* if its leader has not heard from it for this long.
pub(crate) const SILENT_HEARTBEATS: u64 = 4;
/// While its proposals reach all followers, a leader postpones its heartbeat, until the last one is this old.
pub(crate) const POSTPONEMENT_MAX_HEARTBEATS: u64 = 4;
/// A postponement leaves at least this much of the election timeout, so a short timeout allows none.
pub(crate) const AFTER_POSTPONEMENT_HEARTBEATS: u64 = 6;
/// A round trip or a sync that takes longer than this is a failure, not slowness. The limit is high because the log and
/// the identity record share a disk, so a sync of 5 s may first have to wait for another one.
pub(crate) const SLOWNESS_MAX_ELECTION_TIMEOUTS: u64 = 24;
/// A response is *overdue* after this percentage of the longest recent time that such a response has needed.
pub(crate) const OVERDUE_PERCENT: u64 = 150;
/// Round trips count as equal if they differ by less than the heartbeat interval divided by this number.
pub(crate) const ROUND_TRIP_NOISE_DIVISOR: u64 = 32;
/// A peer replaces the source of a snapshot or of batches if it is at least this many times as fast.
pub(crate) const FASTER_SOURCE_FACTOR: u64 = 4;
/// Operators are told that a disk is slow if its p99 sync latency exceeds this.
pub const SLOW_SYNC: Nanos = Nanos::millis(25);

// ---- How long a slow peer is avoided.

/// As a delegate, or as one of the first acceptors, after it was late in that role.
pub(crate) const AVOID_ACCEPTOR_ELECTION_TIMEOUTS: u64 = 2;
/// As a source of batches, after it was slow to report that it has none.
pub(crate) const AVOID_SOURCE_TIMEOUTS: u64 = 16;
/// For another sample of its speed: this many times as long as its last sample took.
pub(crate) const AVOID_SAMPLE_FACTOR: u64 = 64;
/// For another sample of its speed: at least this long.
pub(crate) const AVOID_SAMPLE_TIMEOUTS: u64 = 8;
