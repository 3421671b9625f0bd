//! Shuts a node down: it hands over its leadership, stops serving, and waits for its disk.

use super::{Node, Phase};
use crate::{
    interface::{CloseReason, Output},
    replica::{Replica, election::failures::is_disk_stalled},
    service::Service,
};
use alloc::vec::Vec;

impl<S: Service> Node<S> {
    /// Shuts down. A leader transfers its leadership first. A second call ends the wait for that transfer.
    pub(super) fn shut_down(&mut self, out: &mut Vec<Output>) {
        if self.phase == Phase::Running && self.with_context(out, Replica::begin_transfer) {
            self.phase = Phase::TransferringLeadership;
        } else {
            self.begin_stop(out);
        }
    }

    /// Stops leading, rejects all waiting requests, and closes the connections of clients.
    pub(super) fn stop_serving(&mut self, out: &mut Vec<Output>) {
        if self.participates() {
            self.with_context(out, Replica::shut_down);
        }
        let reason = CloseReason::Stopping;
        out.extend(self.connections.keys().map(|connection| Output::Close { connection: *connection, reason }));
    }

    pub(super) fn begin_stop(&mut self, out: &mut Vec<Output>) {
        self.stop_serving(out);
        if self.phase != Phase::Stopping {
            self.snapshots.shutdown_progress_at =
                (self.participates() && self.config.options.check_replay).then_some(self.now);
            self.cancel_snapshot();
        }
        self.phase = Phase::Stopping;
        self.journal.seal_eagerly();
    }

    /// Whether nothing is left to write, or the disk has not completed the remaining writes within an election timeout.
    /// Abandoning those writes is safe, because their records were never acknowledged.
    pub(super) fn is_ready_to_stop(&mut self, out: &mut Vec<Output>) -> bool {
        let timeout = self.config.options.election_timeout;
        self.replica.has_no_withheld_effects()
            && self.snapshots.shutdown_progress_at.is_none()
            && !self.journal.wants_flush()
            && !self.journal.is_writing()
            && self.journal.close(self.now, out)
            || self.journal.waiting_since().is_some_and(|since| self.now.since(since) >= timeout)
            || self.with_context(out, |replica, context| is_disk_stalled(context, &replica.member, &replica.catch_up))
    }
}
