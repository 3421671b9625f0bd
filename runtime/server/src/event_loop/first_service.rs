//! Detects when a member that has just started begins to serve its clients, and notifies the thread that waits for
//! that.

use super::EventLoop;
use iosdb_core::{Index, message::Report, service::Service};
use std::sync::mpsc::Sender;

pub(crate) struct FirstServiceNotifier {
    waiter: Sender<()>,
    is_serving: fn(&Report) -> bool,
    /// The commit index when this member first heard from a leader. The member counts as caught up once it has applied
    /// this index, because under load it may never reach the latest one.
    target: Option<Index>,
}

impl FirstServiceNotifier {
    pub(crate) fn new(waiter: Sender<()>, is_serving: fn(&Report) -> bool) -> Self {
        Self { waiter, is_serving, target: None }
    }
}

impl<S: Service> EventLoop<S> {
    #[cold]
    pub(super) fn check_first_service(&mut self) {
        // A member that was added without `--learner` is expected to become a voter, so wait for its promotion.
        let awaits_vote =
            || self.node.membership().reservations.get(&self.node.id()).is_some_and(|reservation| reservation.promotes);
        if self.node.is_catching_up() || self.node.pending_search().is_some() || !self.node.votes() && awaits_vote() {
            return;
        }
        let now = self.clock.now();
        let report = self.report(now);
        let (Some(first_service), Some(lag)) = (&mut self.first_service, report.lag) else { return };
        let applied = report.status.applied;
        if (first_service.is_serving)(&report) && applied >= *first_service.target.get_or_insert(Index(applied.0 + lag))
        {
            // Sending fails if nobody is waiting, which is harmless.
            _ = first_service.waiter.send(());
            self.first_service = None;
        }
    }
}
