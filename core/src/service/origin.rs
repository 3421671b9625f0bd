//! The origin of a state: empty, or a [backup](crate::backup). A restored cluster derives its revisions and ids from
//! the clock.

use super::{hash_words, snapshot::SNAPSHOT_COUNTER_MAX};
use crate::ids::Index;
use core::ops::Range;

/// How far a restore advances the log index. If the clock is wrong, the revision advances at least as far. With 10,000
/// writes a second, the old cluster would have to run for five days after the backup to close this gap.
pub const RESTORE_GAP: u64 = 1 << 32;

/// Plausible clock readings, in microseconds since 1970: from 2025 to 2219. The end leaves 2^50
/// numbers below 2^53, up to which JSON parsers keep integers exact.
const PLAUSIBLE: Range<u64> = 1_735_689_600_000_000..(1 << 53) - (1 << 50);

/// The first revision and ids, from the clock. `None` if the clock is implausible, or is behind `highest`, the highest
/// number of the backup.
pub fn clock_number(highest: u64, unix_ns: u64) -> Option<u64> {
    Some(unix_ns / 1000).filter(|micros| PLAUSIBLE.contains(micros) && *micros > highest)
}

/// The first revision and ids of a restored cluster. It is above `highest` for any clock, so a wrong one never prevents
/// a restore. Even then the time is added, so that two restores are unlikely to overlap.
pub fn first_number(highest: u64, unix_ns: u64) -> u64 {
    clock_number(highest, unix_ns).unwrap_or(highest + RESTORE_GAP + unix_ns / 1000 % (1 << 40))
}

/// What a restore does with leases and their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoredLeases {
    /// They stay under new ids, and their TTLs restart.
    Keep,
    Drop,
}

/// The initial state of a cluster. It is part of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// An empty state.
    Empty,
    /// A backup, whose revisions and ids reach up to `highest`. No start is executed yet.
    Waiting { highest: u64 },
    /// A backup. The start at `index` has made revisions and ids continue at `first`.
    Started { index: Index, first: u64 },
}

impl Origin {
    pub fn is_waiting(self) -> bool {
        matches!(self, Origin::Waiting { .. })
    }

    /// The index in the ids of the sessions that are registered at `at`.
    pub(crate) fn session_index(self, at: Index) -> Index {
        match self {
            Origin::Started { index, first } => Index(first + (at.0 - index.0)),
            Origin::Empty | Origin::Waiting { .. } => at,
        }
    }

    /// The form in a snapshot, which has none for [`Origin::Empty`].
    pub(crate) fn words(self) -> [u64; 2] {
        match self {
            Origin::Empty => [0, 0],
            Origin::Waiting { highest } => [0, highest],
            Origin::Started { index, first } => [index.0, first],
        }
    }

    /// Reads that form in the snapshot at `applied`. `None` if no replica can have written it.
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
        let [index, number] = self.words();
        if self == Origin::Empty { state } else { hash_words([state, index, number]) }
    }
}
