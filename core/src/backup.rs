//! Bootstraps a new cluster from the state of another one.
//!
//! To restore a backup, every first member of the new cluster formats its data directory with that state. Then the
//! members meet and bootstrap their cluster as always, with a new id. The first leader proposes a *start*: a log entry
//! with its time of day. Revisions, lease ids and session ids continue at [`first_number`] of that time.
//!
//! # Why it is safe
//! - *No mixture.* Members that were restored from different backups, or some of them from none, refuse each other: see
//!   [`crate::journal::Founding`]. A cluster exists only when all of its first members have met, so either all of them
//!   have the same state, or there is no cluster.
//! - *One start.* The formatted state depends on no clock. The time of day enters only through the log, so all members
//!   execute the same one, also after a crash. Several leaders may each propose a start. The first in the log counts,
//!   and the others do nothing.
//! - *Nothing before it.* A leader opens its window only when it has executed a start, and no member serves reads or
//!   watches before it has. So no client sees a number of the old cluster as the current one.
//! - *Nothing is given out twice.* Two restores share no state, but time passes between them. Each begins at the number
//!   of microseconds since 1970, and a cluster counts more slowly than that on average. This relies on the clock of the
//!   first leader.
//! - *Nothing of the old cluster's clients is left.* Their sessions have ended, and their leases have new ids. Watches
//!   and reads of old revisions are refused as compacted, because nobody knows what happened between.

use crate::{
    configuration::{Configuration, ConfigurationHistory},
    ids::{Index, NodeId},
    interface::DiskAction,
    journal::{Founding, Identity},
    options::SNAPSHOT_BLOCK_MAX,
    service::{
        Machine, Service, hash_words,
        snapshot::{COUNT_MAX, Snapshotter},
    },
};
use core::ops::Range;

/// How much later the log continues, and at least the revision if the clock is wrong. With 10,000 writes a second, the
/// old cluster would have to go on for five days after the backup to count as far.
pub const DISTANCE: u64 = 1 << 32;

/// The readings of a clock that can be right, in microseconds since 1970: from 2025 to 2219. The end leaves 2^50
/// numbers below 2^53, up to which JSON parsers keep integers exact.
const PLAUSIBLE: Range<u64> = 1_735_689_600_000_000..(1 << 53) - (1 << 50);

/// The first revision and ids by the clock. `None` if the clock cannot be right, or is behind `highest`, the highest
/// number of the backup.
pub fn clock_number(highest: u64, unix_ns: u64) -> Option<u64> {
    Some(unix_ns / 1000).filter(|micros| PLAUSIBLE.contains(micros) && *micros > highest)
}

/// The first revision and ids of a restored cluster. It is above `highest` for any clock, so a wrong one never prevents
/// a restore. Even then the time takes part, so that two restores are unlikely to overlap.
pub fn first_number(highest: u64, unix_ns: u64) -> u64 {
    clock_number(highest, unix_ns).unwrap_or(highest + DISTANCE + unix_ns / 1000 % (1 << 40))
}

/// What a restore does with leases and their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoredLeases {
    /// They stay under new ids, and their time starts again.
    Keep,
    Drop,
}

/// What a cluster has begun with. It is part of the replicated state.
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
            Index::ZERO => (number < COUNT_MAX / 2).then_some(Origin::Waiting { highest: number }),
            index => (index <= applied && number <= COUNT_MAX).then_some(Origin::Started { index, first: number }),
        }
    }

    /// Includes it in the hash of the whole state.
    pub(crate) fn hash_with(self, state: u64) -> u64 {
        let [index, number] = self.words();
        if self == Origin::Empty { state } else { hash_words([state, index, number]) }
    }
}

/// Formats a data directory with the state of a backup. Yields the operations in their order; each must be durable
/// before the next. The last one creates the identity.
#[derive(Clone, Debug)]
pub struct Restoration<S> {
    machine: Machine<S>,
    snapshotter: Snapshotter,
    create: Option<DiskAction>,
    /// `None` at the end.
    founding: Option<Founding>,
}

impl<S: Service> Restoration<S> {
    /// `state` is that of the backup. All members must have the same `leases`. `random` must be a random number.
    /// Returns `None` if the state has counted so far that there is no room to go on.
    pub fn new(
        node: NodeId,
        configuration: &Configuration,
        state: Machine<S>,
        leases: RestoredLeases,
        random: u64,
    ) -> Option<Self> {
        let mut machine = state.prepare_restore(leases);
        let [_, highest] = machine.origin().words();
        if machine.applied().0.max(highest) >= COUNT_MAX / 2 {
            return None;
        }
        let origin = hash_words([machine.applied().0, machine.state_hash()]);
        let history = ConfigurationHistory::new(configuration.clone());
        let snapshotter = Snapshotter::begin(&mut machine, &history);
        let position = (snapshotter.index(), snapshotter.state_hash());
        let (founding, create) = Founding::begin(node, (origin, random), configuration, position, SNAPSHOT_BLOCK_MAX);
        Some(Self { machine, snapshotter, create: Some(create), founding: Some(founding) })
    }

    /// The state that the disk will have.
    pub fn state(&self) -> &Machine<S> {
        &self.machine
    }

    /// The identity that the disk will have. `None` after the last operation.
    pub fn identity(&self) -> Option<&Identity> {
        self.founding.as_ref().map(Founding::identity)
    }
}

impl<S: Service> Iterator for Restoration<S> {
    type Item = DiskAction;

    fn next(&mut self) -> Option<DiskAction> {
        if let Some(create) = self.create.take() {
            return Some(create);
        }
        while !self.snapshotter.is_over() {
            let write = |block: &[u8]| self.founding.as_mut().map(|founding| founding.block(block));
            if let Some(written) = self.snapshotter.block(&mut self.machine, SNAPSHOT_BLOCK_MAX as usize, write) {
                return written;
            }
        }
        self.founding.take().map(Founding::finish)
    }
}
