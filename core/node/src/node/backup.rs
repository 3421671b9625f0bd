//! Bootstraps a new cluster from the state of another one.
//!
//! To restore a backup, every initial member of the new cluster formats its data directory with that state. Then the
//! members connect and bootstrap their cluster as usual, with a new id. The first leader proposes a *start entry*,
//! which carries the leader's wall-clock time. A [`RevisionClock`] turns that time into the number at which new
//! revisions and session ids begin.
//!
//! # Why it is safe
//! - *One backup.* A restored member rejects every peer that was not restored from the same backup: see
//!   [`crate::journal::RestoreFormatter`]. A cluster bootstraps only once all of its initial members have connected. So
//!   either all of them have the same state, or there is no cluster.
//! - *One start entry.* The formatted state depends on no clock. Wall-clock time enters only through the log, so all
//!   members execute the same start entry, even after a crash. Several leaders might each propose a start entry. The
//!   first of these entries in the log takes effect, and the others do nothing.
//! - *No request before the start entry.* A leader proposes client requests only after it has executed a start entry,
//!   and no member serves reads or watches until it has executed one. So no client is told that a revision or id of
//!   the old cluster is the current one.
//! - *No revision or id is issued twice.* A restored cluster starts counting at a reading of the clock, and on
//!   average issues fewer than one number per tick. So a later restore starts above all numbers issued so far. This
//!   relies on the clock of the first leader, which waits while that clock precedes the time in the backup.
//! - *Members of two versions agree.* A [`StartEntry`] has one form for each
//!   [feature level](crate::configuration::feature_level), and each form has a fixed meaning. Competing leaders may
//!   propose different forms, and again only the first in the log takes effect. A binary that cannot read a form never
//!   gets past it, and never opens a directory that holds it. A leader that knows of such a binary proposes an older
//!   form.
//! - *No old client state remains.* Old sessions are closed, and old leases have new ids. Watches and reads of old
//!   revisions are rejected as compacted, because the changes after the backup are unknown.

use crate::{
    configuration::Configuration,
    history::ConfigurationHistory,
    ids::NodeId,
    interface::DiskAction,
    journal::{Identity, RestoreFormatter},
    options::SNAPSHOT_BLOCK_MAX,
    service::{
        Machine, Service, hash_words,
        snapshot::{RESTORED_COUNTER_LIMIT, Snapshotter},
    },
};

pub use crate::batch::StartEntry;
pub use crate::service::origin::{
    BackupOrigin, LONG_REVISION_MIN, Origin, RESTORE_GAP, RestoredLeases, RevisionClock, first_number_from_clock,
    first_restored_number,
};

/// Formats a data directory with the state of a backup. Yields the disk operations in order; each must be durable
/// before the next. The last one writes the directory's [`Identity`].
#[derive(Clone, Debug)]
pub struct Restoration<S> {
    machine: Machine<S>,
    snapshotter: Snapshotter,
    first_action: Option<DiskAction>,
    /// `None` after the last operation.
    formatter: Option<RestoreFormatter>,
}

impl<S: Service> Restoration<S> {
    /// `state` is the state in the backup. `leases` says whether the backup's leases are kept, and must be the same for
    /// all members. `random` must be a random number: it distinguishes this data directory from the others that are
    /// restored from the same backup.
    ///
    /// Returns `None` if the state's counters are too close to overflow.
    pub fn new(
        node: NodeId,
        configuration: &Configuration,
        state: Machine<S>,
        leases: RestoredLeases,
        random: u64,
    ) -> Option<Self> {
        Self::of_prepared(node, configuration, state.prepare_restore(leases), random)
    }

    /// Like [`Restoration::new`], for the state of a data directory that was restored and has not started yet. The
    /// state is written unchanged, so members agree on it however often each of them has repeated this.
    pub fn of_prepared(
        node: NodeId,
        configuration: &Configuration,
        mut machine: Machine<S>,
        random: u64,
    ) -> Option<Self> {
        let [_, highest_number] = machine.origin().to_words();
        if machine.applied().0.max(highest_number) >= RESTORED_COUNTER_LIMIT {
            return None;
        }
        let backup_hash = hash_words([machine.applied().0, machine.state_hash()]);
        let history = ConfigurationHistory::new(configuration.clone());
        let snapshotter = Snapshotter::begin(&mut machine, &history);
        let position = (snapshotter.index(), snapshotter.state_hash());
        let (formatter, first_action) =
            RestoreFormatter::begin(node, (backup_hash, random), configuration, position, SNAPSHOT_BLOCK_MAX);
        Some(Self { machine, snapshotter, first_action: Some(first_action), formatter: Some(formatter) })
    }

    /// The state that the data directory will have.
    pub fn state(&self) -> &Machine<S> {
        &self.machine
    }

    /// The identity that the data directory will have. `None` after the last operation.
    pub fn identity(&self) -> Option<&Identity> {
        self.formatter.as_ref().map(RestoreFormatter::identity)
    }
}

impl<S: Service> Iterator for Restoration<S> {
    type Item = DiskAction;

    fn next(&mut self) -> Option<DiskAction> {
        if let Some(first_action) = self.first_action.take() {
            return Some(first_action);
        }
        while !self.snapshotter.is_finished() {
            let write = |block: &[u8]| self.formatter.as_mut().map(|formatter| formatter.block(block));
            if let Some(write_action) = self.snapshotter.block(&mut self.machine, SNAPSHOT_BLOCK_MAX as usize, write) {
                return write_action;
            }
        }
        self.formatter.take().map(RestoreFormatter::finish)
    }
}
