//! Entering and leaving [`Quarantine`]. A node in quarantine processes no message and sends none. To its peers it looks
//! like a paused process, so it may enter and leave quarantine at any time. Its journal keeps running, because the mark
//! of a permanent quarantine must become durable in the identity file. Otherwise an old copy of a data directory could
//! restart and meet no peer that can expose it (H12), and a snapshot from the other branch of a fork could replace the
//! only copy of some writes.

use super::{Node, Phase, availability::Availability};
use crate::{
    interface::{NodeEvent, Output},
    message::Quarantine,
    service::Service,
};
use alloc::vec::Vec;

impl<S: Service> Node<S> {
    /// The reason why the node is in quarantine, if it is. Meanwhile the driver keeps no links.
    pub fn quarantine(&self) -> Option<&Quarantine> {
        self.quarantine.as_ref().map(|(reason, _)| reason)
    }

    #[cold]
    pub(super) fn set_quarantine(&mut self, out: &mut Vec<Output>, reason: Option<Quarantine>) {
        if self.identity().incarnation.is_retired() || self.quarantine() == reason.as_ref() {
            return;
        }
        let is_stopping = matches!(self.phase, Phase::TransferringLeadership | Phase::Stopping);
        let Some(reason) = reason else {
            if !is_stopping {
                self.phase = Phase::Opening;
                self.quarantine = None;
            }
            return;
        };
        // The gateway's watches outlive its connections, and must move to another member.
        self.watches.reject_all(out);
        self.stop_serving(out);
        for connection in Vec::from_iter(self.connections.keys().copied()) {
            self.forget_connection(connection);
        }
        let ticket = match reason.marker_incarnation() {
            Some(mark) => self.journal.retire(mark),
            None => self.journal.ticket(),
        };
        self.phase = if is_stopping { Phase::Stopping } else { Phase::Quarantined };
        self.snapshots.shutdown_progress_at = None;
        self.availability = Availability::starting(self.now);
        self.quarantine = Some((reason, Some(ticket)));
        self.is_execution_deferred = false;
    }

    pub(super) fn report_quarantine(&mut self, out: &mut Vec<Output>) {
        if let Some((reason, ticket)) = &mut self.quarantine
            && ticket.take_if(|ticket| self.journal.is_durable(*ticket)).is_some()
        {
            out.push(Output::Event(NodeEvent::Quarantined(reason.clone())));
        }
    }

    /// Stops the node once the quarantine mark is durable, but waits no longer than any shutdown waits for its disk.
    pub(super) fn stop_in_quarantine(&mut self, out: &mut Vec<Output>) {
        self.report_quarantine(out);
        if matches!(self.quarantine, Some((_, None))) || self.is_ready_to_stop(out) {
            self.stop(out, Output::Stopped);
        }
    }
}
