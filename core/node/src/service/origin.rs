//! The origin of a state: empty, or a [backup](crate::node::backup). A restored cluster derives its revisions and ids
//! from the clock.

use super::{hash_words, snapshot::SNAPSHOT_COUNTER_MAX};
use crate::ids::Index;
use core::ops::Range;

/// How far a restore advances the log index. If the clock is implausible or behind the backup, the revision advances by
/// at least this much too. At 10,000 writes a second, the old cluster would have to run for five days after the backup
/// to reach the numbers of the restored cluster.
pub const RESTORE_GAP: u64 = 1 << 32;

/// Plausible clock readings, in microseconds since 1970: from 2025 to 2219. The upper bound allows for 2^50 more
/// revisions or ids below 2^53, the limit for exact integers in JSON parsers.
const PLAUSIBLE_CLOCK_MICROS: Range<u64> = 1_735_689_600_000_000..(1 << 53) - (1 << 50);

/// The clock's reading in microseconds, as the number at which revisions and ids start. `None` if the reading is
/// implausible, or is not above `highest`, the highest revision or id in the backup.
pub fn first_number_from_clock(highest: u64, unix_ns: u64) -> Option<u64> {
    Some(unix_ns / 1000).filter(|micros| PLAUSIBLE_CLOCK_MICROS.contains(micros) && *micros > highest)
}

/// The number at which the revisions and ids of a restored cluster start. It is always above `highest`.
///
/// Normally it is the clock's reading. A wrong clock does not prevent a restore: the number is then
/// `highest + RESTORE_GAP` plus an offset. The offset still comes from the clock, so that two restores are unlikely to
/// use the same numbers.
pub fn first_restored_number(highest: u64, unix_ns: u64) -> u64 {
    first_number_from_clock(highest, unix_ns).unwrap_or(highest + RESTORE_GAP + unix_ns / 1000 % (1 << 40))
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
    /// Restored from a backup whose highest revision or id is `highest`. The *start entry*, the batch that starts the
    /// restored cluster, has not been executed yet.
    Waiting { highest: u64 },
    /// Restored from a backup, and the start entry was executed at `index`. New revisions and ids count up from
    /// `first`.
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
            Index::ZERO => (number < SNAPSHOT_COUNTER_MAX / 2).then_some(Origin::Waiting { highest: number }),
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
