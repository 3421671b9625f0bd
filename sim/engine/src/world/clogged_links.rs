//! Holds back messages on clogged links. A clogged link delays its messages until the clog ends, and loses none.

use super::{World, event_queue::SchedulingClass, scheduled::Scheduled};
use crate::{oracles::Kind, outcome::Counter};

impl World {
    /// Whether an item has to wait because its link is clogged.
    pub(super) fn is_on_clogged_link(&self, item: &Scheduled) -> bool {
        self.network.has_clogged_link()
            && self.link_of(item).is_some_and(|(from, to)| self.network.is_clogged(from, to))
    }

    /// The link on which an item travels. `None` for other items, such as the notification that a link is up or down.
    fn link_of(&self, item: &Scheduled) -> Option<(u8, u8)> {
        match item {
            Scheduled::Deliver { from, to, .. } => Some((from.0, to.0)),
            Scheduled::Request { connection, .. }
            | Scheduled::ClientClosed { connection, .. }
            | Scheduled::Unreadable { connection, by_client: false } => Some(self.link_ends(*connection)),
            Scheduled::Response { connection, .. } | Scheduled::Unreadable { connection, by_client: true } => {
                let (client, node) = self.link_ends(*connection);
                Some((node, client))
            }
            Scheduled::Workload(step) => step.message().map(|(link, _)| link),
            _ => None,
        }
    }

    /// Holds an item at the receiving end of its clogged link. The link's limit on messages in flight also bounds
    /// the number of held items.
    pub(super) fn hold_on_link(&mut self, item: Scheduled) {
        let link = self.link_of(&item).expect("a stuck message belongs to a link");
        self.outcome.counters.count(Counter::MessagesClogged);
        self.disturb_receiver(&item);
        if self.is_traced() {
            self.trace_held_by_clog(&item);
        }
        self.transit.clogged_items.push((link, item));
    }

    /// Marks the item's link as disturbed until now, so that the oracles do not blame the cluster for the delay.
    fn disturb_receiver(&mut self, item: &Scheduled) {
        if let Scheduled::Deliver { from, to, .. } = item {
            self.emit(Kind::LinkDisturbed { from: *from, to: *to, until: self.queue.now() });
        } else if let Some((client_id, _)) = self.link_of(item).and_then(|link| self.client_link(link)) {
            self.emit(Kind::ClientDisturbed { client: client_id, until: self.queue.now() });
        }
    }

    /// Releases the held items whose links are no longer clogged. They are delivered now, in order of arrival
    /// and before newer messages.
    pub(super) fn release_unclogged(&mut self) {
        let now = self.now();
        for (link, item) in std::mem::take(&mut self.transit.clogged_items) {
            if self.network.is_clogged(link.0, link.1) {
                self.transit.clogged_items.push((link, item));
            } else {
                self.disturb_receiver(&item);
                self.queue.put(now, SchedulingClass::Released, item);
            }
        }
    }
}
