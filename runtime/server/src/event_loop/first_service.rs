//! Finds the moment from which a member that has started serves its clients.

use super::EventLoop;
use iosdb_core::{Index, message::Report, service::Service};
use std::sync::mpsc::Sender;

pub(crate) struct FirstService {
    waiter: Sender<()>,
    is_serving: fn(&Report) -> bool,
    /// What was committed when this member first heard a leader. A busy member may never reach the latest index.
    target: Option<Index>,
}

impl FirstService {
    pub(crate) fn new(waiter: Sender<()>, is_serving: fn(&Report) -> bool) -> Self {
        Self { waiter, is_serving, target: None }
    }
}

impl<S: Service> EventLoop<S> {
    #[cold]
    pub(super) fn check_first_service(&mut self) {
        // `member add` without `--learner` promises a voter.
        let awaits_vote = || self.node.membership().reservations.get(&self.node.id()).is_some_and(|it| it.promotes);
        if self.node.is_catching_up() || !self.node.votes() && awaits_vote() {
            return;
        }
        let now = self.clock.now();
        let report = self.report(now);
        let (Some(first), Some(lag)) = (&mut self.first_service, report.lag) else { return };
        let applied = report.status.applied;
        if (first.is_serving)(&report) && applied >= *first.target.get_or_insert(Index(applied.0 + lag)) {
            // Nobody has to wait for this.
            _ = first.waiter.send(());
            self.first_service = None;
        }
    }
}
