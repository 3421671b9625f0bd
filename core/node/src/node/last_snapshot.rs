//! The snapshot that a node takes at a clean shutdown, so that the next binary has no log to [replay](super::replay).
//!
//! It is an ordinary snapshot of executed entries, so a crash at any point is safe. If the disk is full or stalls, the
//! node stops without it, and the next start checks its replay.

use super::Node;
use crate::{
    ids::Index,
    interface::{NodeEvent, Output},
    service::Service,
    time::Time,
};
use alloc::vec::Vec;

impl<S: Service> Node<S> {
    /// When to stop waiting for the current write of the shutdown snapshot.
    pub(super) fn shutdown_snapshot_deadline(&self) -> Option<Time> {
        let progressed_at = self.snapshots.shutdown_progress_at.filter(|_| self.snapshots.taking.is_some())?;
        Some(progressed_at + self.config.options.election_timeout + self.journal.transfer_time())
    }

    /// Begins, continues or finishes the shutdown snapshot.
    pub(super) fn advance_shutdown_snapshot(&mut self, out: &mut Vec<Output>) {
        if self.snapshots.shutdown_progress_at.is_none() || self.journal.is_finalizing_snapshot() {
            return;
        }
        if self.snapshots.taking.is_none() {
            // The finalized snapshot may be one received from a peer, which this node will not install any more.
            let finalized = self.journal.take_finalized_snapshot();
            if let Some(meta) = finalized.filter(|meta| meta.index <= self.applied) {
                out.push(Output::Event(NodeEvent::SnapshotTaken { index: meta.index, state_hash: meta.state_hash }));
            }
            // The next binary can then check that it has loaded the same state.
            self.begin_last_digest();
            let newest = finalized.as_ref().or(self.journal.snapshot()).map_or(Index::ZERO, |meta| meta.index);
            let can_write = self.journal.can_write_snapshots() && !self.journal.is_storage_unavailable();
            if self.applied <= newest || !can_write || self.replica.member.paxos().has_lost_state() {
                return self.snapshots.shutdown_progress_at = None;
            }
            self.snapshots.shutdown_progress_at = Some(self.now);
            self.begin_snapshot(out, self.applied);
        } else if self.journal.wants_block() {
            self.snapshots.shutdown_progress_at = Some(self.now);
            self.write_next_block(out);
        } else if self.shutdown_snapshot_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.snapshots.shutdown_progress_at = None;
            self.cancel_snapshot();
        }
    }
}
