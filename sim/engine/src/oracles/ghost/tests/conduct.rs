//! Tests of the conduct checks, which follow one process: n0. A lease lasts 100 ms, of which 81 ms are safe at the
//! worst clock error. The window is two.

use super::*;
use iosdb_core::{
    Change,
    message::{ForwardOptions, ForwardOutcome},
};

/// An earlier view, which n1 leads.
const OLD_VIEW: View = View { round: 1, node: N1 };
/// The view for which n0 campaigns.
const OWN_VIEW: View = View { round: 2, node: N0 };
/// A later view, which n2 leads.
const NEXT_VIEW: View = View { round: 3, node: N2 };

/// A sequence of inputs and outputs of n0. Each method reports one of them, and is named after what n0 does.
struct Run(Fixture);

impl Run {
    fn started(lost_through: Index) -> Self {
        let mut test = Fixture::new(QuorumSpec::Majority);
        test.ghost.on_open(test.now, N0, &empty_disk(N0, OLD_VIEW, lost_through));
        Self(test)
    }

    fn follower() -> Self {
        Self::started(Index::ZERO).advance_millis(100)
    }

    fn candidate() -> Self {
        Self::follower().receives(PeerMessage::Transfer { view: OLD_VIEW }).promises(OWN_VIEW)
    }

    fn elected(recovered: u64) -> Self {
        Self::candidate()
            .receives(promise_chunk(1, 10))
            .emits(NodeEvent::Leading { view: OWN_VIEW, recovered: Index(recovered) })
    }

    fn leader() -> Self {
        Self::elected(0).opens_window().sends(heartbeat(OWN_VIEW, 1))
    }

    fn step_after(mut self, after: Nanos, input: Input) -> Self {
        self.0.now = self.0.now + after;
        self.0.ghost.on_input(self.0.now, self.0.now, N0, &input);
        self
    }

    fn advance_millis(self, millis: u64) -> Self {
        self.step_after(Nanos::millis(millis), Input::Wake)
    }

    fn receives(self, message: PeerMessage) -> Self {
        self.step_after(Nanos(1), Input::Peer { from: N1, message })
    }

    /// Reports an output. Asserts first that no rule is broken yet, because only the last output of a run may break
    /// one.
    #[track_caller]
    fn outputs(mut self, output: Output) -> Self {
        self.assert_ok();
        self.0.ghost.on_outputs(self.0.now, N0, &[output]);
        self
    }

    fn emits(self, node_event: NodeEvent) -> Self {
        self.outputs(Output::Event(node_event))
    }

    fn sends(self, message: PeerMessage) -> Self {
        self.outputs(Output::Send { to: NodeSet::only(N1), message })
    }

    fn promises(self, view: View) -> Self {
        self.emits(NodeEvent::Promised { view })
    }

    fn opens_window(self) -> Self {
        self.emits(NodeEvent::WindowOpened { view: OWN_VIEW, commit_index: Index::ZERO })
    }

    fn steps_down(self, reason: StepDown) -> Self {
        self.emits(NodeEvent::SteppedDown { view: OWN_VIEW, reason })
    }

    fn commits(self, index: u64) -> Self {
        self.learns(index, Learned::Journal)
    }

    fn learns(self, index: u64, source: Learned) -> Self {
        self.emits(NodeEvent::Committed { index: Index(index), digest: digest(1), learned: source })
    }

    fn receives_request(self, body: Body) -> Self {
        self.step_after(Nanos(1), Input::Client { connection: ConnectionId(0), request: ClientRequest::new(1, body) })
    }

    fn replies(self, response: ClientResponse) -> Self {
        self.outputs(Output::Reply { connection: ConnectionId(0), response })
    }

    fn assert_ok(&self) {
        self.0.assert_ok();
    }

    #[track_caller]
    fn assert_violation(&self, text: &str) {
        let violation = self.0.ghost.violation();
        assert!(violation.is_some_and(|violation| violation.text.contains(text)), "{violation:?}");
    }
}

fn heartbeat(view: View, number: u64) -> PeerMessage {
    PeerMessage::Heartbeat { view, number, commit_index: Index::ZERO, prefix: Default::default() }
}

fn pre_vote_reply(view: View, missing_leader: bool) -> PeerMessage {
    PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead: false, promised: OLD_VIEW }
}

/// A part of a promise that ends at 10.
fn promise_chunk(from: u64, to: u64) -> PeerMessage {
    PeerMessage::Promise(Box::new(Promise { from: Index(from), to: Index(to), ..promise(OWN_VIEW, Vec::new()) }))
}

fn repair_reply(incarnation: u64, view: View) -> PeerMessage {
    let leading = Some(Box::new((view, Index::ZERO)));
    PeerMessage::Entries { nonce: (Incarnation(incarnation), 1), leader_state: leading, entries: Vec::new() }
}

#[test]
fn a_candidacy_needs_a_pre_vote_a_handover_or_followers() {
    let after = |message| {
        Run::follower().emits(NodeEvent::PreVoteStarted { view: OWN_VIEW }).receives(message).promises(OWN_VIEW)
    };
    after(pre_vote_reply(OWN_VIEW, true)).assert_ok();
    for message in [
        pre_vote_reply(OWN_VIEW, false),
        pre_vote_reply(view(1, N0), true),
        PeerMessage::Transfer { view: view(0, N1) },
    ] {
        after(message).assert_violation("without a won pre-vote");
    }
    Run::leader().receives(heartbeat_ack(OWN_VIEW, 1)).steps_down(StepDown::Renewed).promises(view(3, N0)).assert_ok();
    Run::leader().steps_down(StepDown::Renewed).assert_violation("have followed it");
}

#[test]
fn a_candidate_has_its_state_and_all_earlier_epochs() {
    let campaigns = |mut run: Run| {
        let epochs = run.0.ghost.log.epochs_mut();
        let change = Change::of_settings(Epoch(1), epochs.last_range().spec.clone());
        epochs.on_change_requested(&change);
        epochs.on_chosen(Index(1), Batch::change(&change).digest());
        let view = View::first_of(Epoch(1));
        run.promises(view).emits(NodeEvent::Candidate { view })
    };
    campaigns(Run::follower().commits(2).commits(1)).assert_ok();
    campaigns(Run::follower().commits(2)).assert_violation("its epoch begins at 3");

    let mut test = Fixture::new(QuorumSpec::Majority);
    test.emit_event(N0, NodeEvent::SnapshotLost { index: Index(1) });
    test.emit_event(N0, NodeEvent::Candidate { view: OWN_VIEW });
    test.assert_violation(Oracle::Leadership, "has lost its state");
}

#[test]
fn even_the_first_acknowledgement_in_a_view_reports_a_dropped_state() {
    let mut test = Fixture::new(QuorumSpec::Majority);
    let bootstrapped = Some((iosdb_core::ClusterId(1), Vec::new()));
    test.makes_durable(N0, Fact::Identity(Identity { bootstrapped, ..identity(N0, OLD_VIEW, 1) }));
    test.emit_event(N0, NodeEvent::PreVoteStarted { view: OWN_VIEW });
    test.emit_event(N0, NodeEvent::StateDropped { index: Index(1) });
    let ack = PeerMessage::HeartbeatAck {
        view: OLD_VIEW,
        number: 1,
        incomplete_until: None,
        can_lead: true,
        checkpoint: None,
        prefix: Default::default(),
    };
    test.sends(N0, ack);
    test.assert_violation(Oracle::Leadership, "it has lost its state");
}

#[test]
fn a_leader_has_received_whole_promises() {
    let leads = |run: Run| run.emits(NodeEvent::Leading { view: OWN_VIEW, recovered: Index::ZERO });
    leads(Run::candidate().receives(promise_chunk(1, 5)).receives(promise_chunk(5, 10))).assert_ok();
    leads(Run::candidate().receives(promise_chunk(1, 5))).assert_violation("whole promises");
    leads(Run::candidate().receives(promise_chunk(5, 10))).assert_violation("whole promises");
}

#[test]
fn a_leader_serves_from_its_recovery_until_it_steps_down() {
    Run::elected(1).commits(1).opens_window().assert_ok();
    Run::elected(1).opens_window().assert_violation("recovered range");
    for run in
        [|| Run::elected(1), || Run::leader().steps_down(StepDown::NoQuorum), || Run::leader().promises(NEXT_VIEW)]
    {
        run().emits(NodeEvent::ReadQueued { index: Index(1) }).assert_violation("open window");
        run().emits(NodeEvent::LeaseRead { index: Index(1) }).assert_violation("open window");
        run().sends(read_index(1)).assert_violation("open window");
        run().sends(repair_reply(1, OWN_VIEW)).assert_violation("open window");
    }
    let proposal = || NodeEvent::Proposed { view: OWN_VIEW, index: Index(3), digest: digest(1), recovered: false };
    Run::leader().commits(1).emits(proposal()).promises(NEXT_VIEW).emits(proposal()).assert_violation("does not lead");
    Run::leader().emits(proposal()).assert_violation("its window ends at 2");
    Run::leader().emits(NodeEvent::Installed { index: Index(1), state_hash: 0 }).assert_violation("while it leads");
}

#[test]
fn a_member_supports_no_other_leader_for_a_lease_duration_after_a_grant_or_a_start() {
    let granted = || Run::follower().receives(heartbeat(OLD_VIEW, 1)).sends(heartbeat_ack(OLD_VIEW, 1));
    for (run, cause) in [(granted as fn() -> Run, "after a grant"), (|| Run::started(Index::ZERO), "after its start")] {
        run().advance_millis(100).promises(NEXT_VIEW).assert_ok();
        run().receives(heartbeat(NEXT_VIEW, 1)).promises(NEXT_VIEW).assert_ok();
        run().advance_millis(99).promises(NEXT_VIEW).assert_violation(cause);
        run().sends(pre_vote_reply(NEXT_VIEW, true)).assert_violation(cause);
        run().emits(NodeEvent::PreVoteStarted { view: OWN_VIEW }).assert_violation(cause);
        run().receives(PeerMessage::Released { view: view(0, N1) }).promises(NEXT_VIEW).assert_violation(cause);
    }
    granted().promises(view(2, N1)).receives(PeerMessage::Released { view: OLD_VIEW }).promises(NEXT_VIEW).assert_ok();
}

#[test]
fn a_lease_is_timed_from_the_sending_of_an_acknowledged_round() {
    let reads = |ack, millis| {
        let run = Run::leader().advance_millis(50).sends(heartbeat(OWN_VIEW, 2)).receives(ack);
        run.advance_millis(millis).emits(NodeEvent::LeaseRead { index: Index::ZERO })
    };
    reads(heartbeat_ack(OWN_VIEW, 1), 31).assert_ok();
    reads(heartbeat_ack(OWN_VIEW, 1), 32).assert_violation("recent heartbeat");
    reads(heartbeat_ack(view(1, N0), 2), 1).assert_violation("recent heartbeat");
}

#[test]
fn a_read_index_needs_a_round_after_the_request() {
    let replies = |promised, round| {
        let run = Run::leader().receives(read_index_request(promised)).sends(heartbeat(OWN_VIEW, 2));
        run.advance_millis(100).receives(heartbeat_ack(OWN_VIEW, round)).sends(read_index(0))
    };
    replies(OLD_VIEW, 2).assert_ok();
    replies(OWN_VIEW, 1).assert_ok();
    replies(OLD_VIEW, 1).assert_violation("no quorum has confirmed");
}

#[test]
fn a_read_index_covers_what_was_executed_before_the_read() {
    for confirms in [
        |test: &mut Fixture, index| test.sends(N0, read_index(index)),
        |test: &mut Fixture, index| test.emit_event(N0, NodeEvent::LeaseRead { index: Index(index) }),
    ] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N1, 1, 1, Nanos::millis(1), 7);
        test.sends(N1, heartbeat_ack(view(1, N0), 1));
        test.sends(N1, read_index_request(view(1, N0)));
        confirms(&mut test, 1);
        test.assert_ok();
        confirms(&mut test, 0);
        test.assert_violation(Oracle::Read, "confirms read index 0");
    }
}

#[test]
fn a_leader_steps_down_then_hands_over_and_then_hears_its_successor() {
    let connection = ConnectionId(0);
    let request = || Input::Client { connection, request: ClientRequest::new(1, Admin::Transfer { to: None }) };
    let done = || Output::Reply { connection, response: ClientResponse::Done { tag: 1 } };
    let handed_over = || {
        let run = Run::leader().step_after(Nanos(1), request()).steps_down(StepDown::Transferred);
        run.sends(PeerMessage::Transfer { view: OWN_VIEW })
    };
    handed_over().receives(heartbeat(NEXT_VIEW, 1)).outputs(done()).assert_ok();
    handed_over().promises(NEXT_VIEW).outputs(done()).assert_violation("heard of no leader");
    handed_over().sends(heartbeat(OWN_VIEW, 2)).assert_violation("does not lead");
    Run::leader().sends(PeerMessage::Released { view: OWN_VIEW }).assert_violation("before it has stepped down");
}

#[test]
fn a_repair_ends_at_the_bound_of_the_loss_or_a_window_above_a_fresh_response() {
    let after_reply = |reply| Run::started(Index::MAX).receives(reply).commits(1);
    after_reply(repair_reply(1, OLD_VIEW))
        .commits(2)
        .emits(NodeEvent::LogRepaired)
        .sends(promise_chunk(1, 10))
        .assert_ok();
    after_reply(repair_reply(1, OLD_VIEW)).emits(NodeEvent::LogRepaired).assert_violation("must commit up to 2");
    for stale in [repair_reply(0, OLD_VIEW), repair_reply(1, view(0, N1))] {
        after_reply(stale).commits(2).emits(NodeEvent::LogRepaired).assert_violation("before a current leader");
    }
    Run::started(Index(1)).commits(1).emits(NodeEvent::LogRepaired).assert_ok();
    Run::started(Index(1)).emits(NodeEvent::LogRepaired).assert_violation("must commit up to 1");
    Run::started(Index(1)).sends(promise_chunk(1, 10)).assert_violation("admits a loss up to 0");
    Run::leader()
        .sends(repair_reply(1, OWN_VIEW))
        .commits(1)
        .sends(repair_reply(1, OWN_VIEW))
        .assert_violation("has committed up to 1");
}

#[test]
fn a_batch_is_chosen_by_the_acceptances_of_one_view() {
    let index = Index(1);
    let digest = digest(1);
    let incarnation = Incarnation(1);
    let counts = |view| {
        let run = Run::leader().emits(NodeEvent::Accepted { view: OWN_VIEW, index, digest });
        run.receives(PeerMessage::Accepted { view, index, digest, incarnation }).emits(NodeEvent::Chosen {
            view: OWN_VIEW,
            index,
            digest,
        })
    };
    counts(OWN_VIEW).learns(1, Learned::Counted).assert_ok();
    counts(OLD_VIEW).assert_violation("acceptances only from");
    Run::leader().learns(1, Learned::Counted).assert_violation("nothing shows");
}

#[test]
fn a_commit_index_covers_only_the_proposals_of_its_view() {
    let learns = |view, commit_index| {
        let accept = PeerMessage::Accept {
            view: OLD_VIEW,
            index: Index(1),
            batch: batch(1),
            commit_index: Index(0),
            coordinator: N1,
        };
        let heartbeat = PeerMessage::Heartbeat { view, number: 1, commit_index, prefix: Default::default() };
        Run::follower().receives(accept).receives(heartbeat).learns(1, Learned::CommitIndex)
    };
    learns(OLD_VIEW, Index(1)).assert_ok();
    learns(OLD_VIEW, Index(0)).assert_violation("nothing shows");
    learns(NEXT_VIEW, Index(1)).assert_violation("nothing shows");
}

#[test]
fn a_follower_reads_once_it_has_executed_the_response_to_a_later_request() {
    let nonce = (Incarnation(1), 1);
    let prefix = Default::default();
    let high_water = |high| PeerMessage::HighWater {
        nonce,
        highest_index: Index(high),
        commit_index: Index(0),
        view: OLD_VIEW,
        prefix,
    };
    let read = || Body::Read { mode: ReadMode::Leader, payload: "".into() };
    let reply = || ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
    let rounds = [
        (read_index_request(OLD_VIEW), [0, 1].map(read_index)),
        (PeerMessage::HighWaterAsk { nonce, prefix }, [0, 1].map(high_water)),
    ];
    for (request, [reached, ahead]) in rounds {
        let requested = || Run::follower().receives_request(read()).sends(request.clone());
        requested().receives(reached.clone()).replies(reply()).assert_ok();
        requested().receives(ahead).replies(reply()).assert_violation("no round since");
        let late = Run::follower().sends(request.clone()).receives_request(read()).sends(request.clone());
        late.receives(reached).replies(reply()).assert_violation("no round since");
    }
}

#[test]
fn a_forwarded_write_is_queued_once_and_is_not_done_only_if_the_leader_says_so() {
    let session = SESSION;
    let sequence = Sequence(1);
    let acked = Sequence(0);
    let nonce = (Incarnation(1), 1);
    let forward = |view| {
        let mut batch = BatchBuilder::default();
        batch.push(&Command::Request { session, sequence, acked, payload: "w".into() });
        let forward_options = Box::new(ForwardOptions { view, is_urgent: false, timeouts: vec![1] });
        PeerMessage::Forward { nonce, batch: batch.finish(Timestamp::without_leader(Time::ZERO)), forward_options }
    };
    let queues = |run: Run, view| run.receives(forward(view)).emits(NodeEvent::ForwardQueued { from: N1, commands: 1 });
    queues(queues(Run::leader(), OWN_VIEW), OWN_VIEW).assert_violation("twice");
    queues(Run::leader(), OLD_VIEW).assert_violation("does not lead");

    let write = || Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload: "w".into() };
    let sent = || Run::follower().receives_request(write()).sends(forward(OLD_VIEW));
    let rejection =
        || ClientResponse::Rejected { request: RequestKey::Write(session, sequence), rejection: Rejection::OVERLOADED };
    let outcome = ForwardOutcome::Overloaded { first: 0, count: 1, retry_after: Nanos::ZERO };
    sent().receives(PeerMessage::Forwarded { nonce, outcome }).replies(rejection()).assert_ok();
    sent().replies(rejection()).assert_violation("not done");
    sent().sends(forward(OLD_VIEW)).assert_violation("forwards a write twice");
}
