//! Tests of the oracle `refinement`, with all other oracles off. That oracle maps the events of members to actions of
//! the protocol's formal model. A *guard* is a precondition of such an action.

use super::*;

const FIRST_VIEW: View = View { round: 1, node: N0 };
const SECOND_VIEW: View = View { round: 2, node: N2 };

impl Fixture {
    /// A cluster in which n0 leads the view `FIRST_VIEW`, and has proposed and accepted batch 1 at index 1.
    fn with_model() -> Fixture {
        let mut test = Fixture::new(QuorumSpec::Majority);
        let configuration = Configuration::new(test.ghost.epochs().last_range().spec.clone()).unwrap();
        test.ghost.check_refinement(&configuration, true);
        for node in [N0, N1, N2] {
            test.starts_empty(node, View::ZERO, false);
        }
        test.wins_election(FIRST_VIEW, Vec::new());
        test.proposes(FIRST_VIEW, 1, 1);
        test.accepts_first_batch(N0, true);
        test.assert_ok();
        test
    }

    fn starts_empty(&mut self, node: NodeId, promised: View, loss: bool) {
        let recovered = empty_disk(node, promised, if loss { Index::MAX } else { Index::ZERO });
        self.ghost.on_restart(self.now, node, &recovered);
    }

    /// The owner of `view` becomes leader, after a promise from n1 that reports `entries`.
    fn wins_election(&mut self, view: View, entries: Vec<PromiseEntry>) {
        let recovered = Index(entries.len() as u64);
        self.emit_event(view.node, NodeEvent::Promised { view });
        self.stores_identity(view.node, view, 1);
        self.emit_event(view.node, NodeEvent::Candidate { view });
        self.stores_identity(N1, view, 1);
        let promise = Promise { to: recovered.next(), end: recovered.next(), ..promise(view, entries) };
        self.sends(N1, PeerMessage::Promise(Box::new(promise)));
        self.emit_event(view.node, NodeEvent::Leading { view, recovered });
    }

    /// `node` accepts batch 1 at index 1 in the view `FIRST_VIEW`. It stores the batch first only if `is_durable` is
    /// set.
    fn accepts_first_batch(&mut self, node: NodeId, is_durable: bool) {
        if is_durable {
            self.stores_acceptance(node, FIRST_VIEW, 1, 1);
        }
        self.emit_event(node, NodeEvent::Accepted { view: FIRST_VIEW, index: Index(1), digest: digest(1) });
    }

    /// Asserts that `guard` is violated. With `None`, asserts that there is no violation.
    fn assert_broken_guard(&self, guard: Option<&str>) {
        guard.map_or_else(|| self.assert_ok(), |guard| self.assert_violation(Oracle::Refinement, guard));
    }
}

#[test]
fn only_durable_acceptances_count() {
    for (is_durable, guard) in [(true, None), (false, Some("n0 breaks the guard count.quorum_accepted"))] {
        let mut test = Fixture::with_model();
        test.accepts_first_batch(N1, is_durable);
        test.emit_event(N0, NodeEvent::Chosen { view: FIRST_VIEW, index: Index(1), digest: digest(1) });
        test.commits(N0, 1, 1);
        test.assert_broken_guard(guard);
    }
}

#[test]
fn a_new_leader_must_learn_and_repropose_an_accepted_batch() {
    let reported = || vec![entry(1, Some((FIRST_VIEW, 1)))];
    for (entries, digest, guard) in [
        (reported(), digest(1), None),
        (reported(), digest(2), Some("pick.was_reported")),
        (reported(), Batch::noop().digest(), Some("pick_nothing.nothing_hidden")),
        (Vec::new(), digest(1), Some("report_end.no_record")),
    ] {
        let mut test = Fixture::with_model();
        test.accepts_first_batch(N1, true);
        test.wins_election(SECOND_VIEW, entries);
        test.emit_event(N2, NodeEvent::Proposed { view: SECOND_VIEW, index: Index(1), digest, recovered: true });
        test.assert_broken_guard(guard);
    }
}

#[test]
fn a_restarted_member_must_keep_its_promise_and_notice_lost_records() {
    for (promised, loss, guard) in [
        (FIRST_VIEW, true, None),
        (FIRST_VIEW, false, Some("lose_record.is_noticed")),
        (View::ZERO, true, Some("promise.no_higher_promise")),
    ] {
        let mut test = Fixture::with_model();
        test.starts_empty(N0, promised, loss);
        test.assert_broken_guard(guard);
    }
}

#[test]
fn a_read_needs_a_heartbeat_round_that_began_after_the_read_arrived() {
    for (has_new_round, guard) in [(true, None), (false, Some("answer_read.waited"))] {
        let mut test = Fixture::with_model();
        test.emit_event(N0, NodeEvent::ReadQueued { index: Index::ZERO });
        let read = ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: "".into() });
        test.ghost.on_request(N0, ConnectionId(0), &read);
        if has_new_round {
            test.emit_event(N0, NodeEvent::ReadQueued { index: Index::ZERO });
        }
        test.sends(N1, heartbeat_ack(FIRST_VIEW, 2));
        let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
        test.ghost.on_reply(test.now, N0, ConnectionId(0), &response);
        test.assert_broken_guard(guard);
    }
}

#[test]
fn a_lease_read_needs_a_grant_that_is_neither_expired_nor_released() {
    let read_after = |event: fn(&mut Fixture)| {
        let mut test = Fixture::with_model();
        test.sends(N1, heartbeat_ack(FIRST_VIEW, 1));
        event(&mut test);
        test.emit_event(N0, NodeEvent::LeaseRead { index: Index::ZERO });
        test
    };
    read_after(|_| {}).assert_ok();
    read_after(|test| test.wins_election(SECOND_VIEW, Vec::new()))
        .assert_broken_guard(Some("confirm_lease_read.quorum_granted"));
    read_after(|test| test.sends(N0, PeerMessage::Transfer { view: FIRST_VIEW }))
        .assert_broken_guard(Some("confirm_lease_read.still_leads"));
}

#[test]
fn a_lease_read_waits_for_its_index() {
    for (index, guard) in [(0, None), (1, Some("answer_read.waited"))] {
        let mut test = Fixture::with_model();
        test.sends(N1, heartbeat_ack(FIRST_VIEW, 1));
        let read = ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: "".into() });
        test.ghost.on_request(N0, ConnectionId(0), &read);
        test.emit_event(N0, NodeEvent::LeaseRead { index: Index(index) });
        let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
        test.ghost.on_reply(test.now, N0, ConnectionId(0), &response);
        test.assert_broken_guard(guard);
    }
}

#[test]
fn a_read_index_is_confirmed_and_covers_what_is_chosen() {
    for (promised, index, guard) in [
        (FIRST_VIEW, 1, None),
        (FIRST_VIEW, 0, Some("note_read_index.next_not_counted")),
        (View::ZERO, 1, Some("confirm_leader_read.quorum_acknowledged")),
    ] {
        let mut test = Fixture::with_model();
        test.accepts_first_batch(N1, true);
        test.emit_event(N0, NodeEvent::Chosen { view: FIRST_VIEW, index: Index(1), digest: digest(1) });
        test.sends(N1, read_index_request(promised));
        test.sends(N0, read_index(index));
        test.assert_broken_guard(guard);
    }
}

#[test]
fn an_unnoticed_rollback_ends_the_check_and_is_counted() {
    let mut test = Fixture::with_model();
    test.ghost.save_rollback_point(N1);
    test.accepts_first_batch(N1, true);
    test.ghost.resolve_rollback(N1, true);
    test.starts_empty(N1, FIRST_VIEW, false);
    test.assert_ok();
    assert_eq!(test.ghost.model_steps().outside, [("unchecked_events", 1), ("runs_ended_early", 1)].into());
}
