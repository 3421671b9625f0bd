//! The origin of a state: empty, or a [backup](crate::node::backup). A restored cluster derives its revisions and ids
//! from the clock.

use super::{
    hash_words,
    snapshot::{RESTORED_COUNTER_LIMIT, SNAPSHOT_COUNTER_MAX},
};
use crate::{
    batch::StartEntry,
    configuration::feature_level::FIRST_FEATURE_LEVEL,
    ids::{ClusterId, Index, Revision},
};
use alloc::{string::String, vec::Vec};
use core::ops::Range;

/// How far a restore advances the log index. If the clock is implausible or behind the backup, the revision advances by
/// at least this much too. At 10,000 writes a second, the old cluster would have to run for five days after the backup
/// to reach the numbers of the restored cluster.
pub const RESTORE_GAP: u64 = 1 << 32;

/// The lowest revision with 15 digits. Lua prints numbers with 14 digits, so clients such as APISIX silently miss
/// changes from this revision on.
pub const LONG_REVISION_MIN: u64 = 100_000_000_000_000;

/// Turns the time of day into the number at which revisions and ids start.
///
/// Two restores of one backup share no state, so only the clock can keep their numbers apart. A later restore starts
/// above all numbers of an earlier one, provided that the earlier cluster has issued numbers more slowly on average
/// than the clock ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RevisionClock {
    /// 80,000 ticks per second since the beginning of 2025. Its readings stay below [`LONG_REVISION_MIN`].
    Short,
    /// Microseconds since 1970, which have 16 digits. Its results must never change, because the start entries that
    /// version 1.0.0-rc.3 has logged have no number, and are executed with it.
    Long,
}

impl RevisionClock {
    /// The duration of a tick of the short clock.
    pub const SHORT_TICK_NANOS: u64 = 12_500;
    /// The ticks from 1970 to the zero of the short clock, which is early on 2025-01-01. It is a multiple of
    /// [`RESTORE_GAP`], so that the simulator can choose times at which both clocks have a known remainder.
    pub const SHORT_EPOCH_TICKS: u64 = 32_330 * RESTORE_GAP;

    /// The clock for data whose highest revision or id is `highest`. Revisions never fall, so data that has long
    /// revisions already keeps the clock that can stay ahead of them.
    pub fn for_data(highest: u64) -> Self {
        if highest < LONG_REVISION_MIN { Self::Short } else { Self::Long }
    }

    /// The clock's reading. `None` if the reading is implausible, or is not above `highest`.
    pub fn reading_above(self, highest: u64, unix_ns: u64) -> Option<u64> {
        let ticks = self.ticks_since_1970(unix_ns);
        let (reading, plausible): (u64, Range<u64>) = match self {
            // From 2025 to the middle of 2062. The upper bound leaves two years of ticks below `LONG_REVISION_MIN`.
            Self::Short => (ticks.checked_sub(Self::SHORT_EPOCH_TICKS)?, 0..LONG_REVISION_MIN / 100 * 95),
            // From 2025 to 2219. The upper bound leaves 2^50 numbers below 2^53, the limit for exact integers in JSON
            // parsers.
            Self::Long => (ticks, 1_735_689_600_000_000..(1 << 53) - (1 << 50)),
        };
        (plausible.contains(&reading) && reading > highest).then_some(reading)
    }

    /// The number at which the revisions and ids of a restored cluster start. It is always above `highest`.
    ///
    /// Normally it is the clock's reading. A wrong clock does not prevent a restore: the number is then
    /// `highest + RESTORE_GAP` plus an offset. The offset still comes from the clock, so that two restores are unlikely
    /// to use the same numbers.
    pub fn first_number(self, highest: u64, unix_ns: u64) -> u64 {
        // The offset wraps around after 10 or 13 days, so a clock that was only slightly behind catches up soon.
        let offset_period = match self {
            Self::Short => 1 << 36,
            Self::Long => 1 << 40,
        };
        let offset = self.ticks_since_1970(unix_ns) % offset_period;
        self.reading_above(highest, unix_ns).unwrap_or(highest + RESTORE_GAP + offset)
    }

    fn ticks_since_1970(self, unix_ns: u64) -> u64 {
        match self {
            Self::Short => unix_ns.div_ceil(Self::SHORT_TICK_NANOS),
            Self::Long => unix_ns / 1000,
        }
    }
}

/// [`RevisionClock::reading_above`] of the clock for data whose highest revision or id is `highest`.
pub fn first_number_from_clock(highest: u64, unix_ns: u64) -> Option<u64> {
    RevisionClock::for_data(highest).reading_above(highest, unix_ns)
}

/// [`RevisionClock::first_number`] of the clock for data whose highest revision or id is `highest`.
pub fn first_restored_number(highest: u64, unix_ns: u64) -> u64 {
    RevisionClock::for_data(highest).first_number(highest, unix_ns)
}

/// The revision that a cluster at `revision` must reach after [abandoning](crate::message::Abandonment) a takeover with
/// this `floor`.
///
/// The successors of a cluster with long revisions have long revisions too. But the floor may come from the short
/// clock, because a stopped member does not know the revision of its cluster. Such a floor stands for the reading of
/// the long clock at the same time.
pub(crate) fn floor_for_revision(floor: Revision, revision: Revision) -> Revision {
    if floor.0 >= LONG_REVISION_MIN || revision.0 < LONG_REVISION_MIN {
        return floor;
    }
    let unix_ns = (floor.0 + RevisionClock::SHORT_EPOCH_TICKS) * RevisionClock::SHORT_TICK_NANOS;
    Revision(RevisionClock::Long.ticks_since_1970(unix_ns))
}

impl StartEntry {
    /// The entry for a backup whose highest revision or id is `highest`. All members must support `level`.
    pub fn new(highest: u64, unix_ns: u64, level: u32) -> Self {
        Self { unix_ns, first: first_restored_number(highest, unix_ns), level }
    }

    /// The number at which revisions and ids start. It is above `highest`, whatever the entry holds.
    pub fn first_number(self, highest: u64) -> u64 {
        match self.level {
            FIRST_FEATURE_LEVEL => RevisionClock::Long.first_number(highest, self.unix_ns),
            _ => self.first.max(highest + 1),
        }
    }
}

/// What a backup says about the cluster from which it was taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupOrigin {
    /// That cluster, followed by those that it has replaced.
    pub clusters: Vec<ClusterId>,
    /// The peer addresses of its members.
    pub peers: Vec<String>,
}

/// What a restore does with leases and their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoredLeases {
    /// Leases are kept under new ids, and their TTLs restart.
    Keep,
    Drop,
}

/// Where the initial state of a cluster came from. The origin is part of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// An empty state.
    Empty,
    /// Restored from a backup whose highest revision or id is `highest`. The [`StartEntry`] has not been executed
    /// yet.
    Waiting { highest: u64 },
    /// The start entry of a restored cluster, or the latest [skip entry](crate::Batch::skip), was executed at `index`.
    /// New revisions and ids count up from `first`.
    Started { index: Index, first: u64 },
}

impl Origin {
    pub fn is_waiting(self) -> bool {
        matches!(self, Origin::Waiting { .. })
    }

    /// The `index` field in the id of a session registered at `log_index`. The field equals `log_index`, except in a
    /// restored cluster.
    pub(crate) fn session_index(self, log_index: Index) -> Index {
        match self {
            Origin::Started { index, first } => Index(first + (log_index.0 - index.0)),
            Origin::Empty | Origin::Waiting { .. } => log_index,
        }
    }

    /// The two numbers that encode the origin in a snapshot. Snapshots omit them for [`Origin::Empty`].
    pub(crate) fn to_words(self) -> [u64; 2] {
        match self {
            Origin::Empty => [0, 0],
            Origin::Waiting { highest } => [0, highest],
            Origin::Started { index, first } => [index.0, first],
        }
    }

    /// Decodes the origin from a snapshot taken at `applied`. Returns `None` if no replica could have written these
    /// values.
    pub(crate) fn from_words([index, number]: [u64; 2], applied: Index) -> Option<Self> {
        match Index(index) {
            Index::ZERO => (number < RESTORED_COUNTER_LIMIT).then_some(Origin::Waiting { highest: number }),
            index => {
                (index <= applied && number <= SNAPSHOT_COUNTER_MAX).then_some(Origin::Started { index, first: number })
            }
        }
    }

    /// Includes the origin in the hash of the whole state.
    pub(crate) fn hash_with(self, state: u64) -> u64 {
        let [index, number] = self.to_words();
        if self == Origin::Empty { state } else { hash_words([state, index, number]) }
    }
}
