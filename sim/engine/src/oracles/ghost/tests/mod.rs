//! Tests of the oracles: each oracle must accept a correct sequence of events, and reject the same sequence with one
//! mistake.

mod choice;
mod conduct;
mod durable;
mod epochs;
mod refinement;

use super::*;
use iosdb_core::{
    Batch, BatchBuilder, Command, ConfigurationSpec, ConnectionId, DataDirectoryId, Digest, Incarnation, Learned,
    Nanos, QuorumSpec, StepDown, Timestamp,
    journal::{Identity, RecoveredEntry},
    message::{Hello, Promise, PromiseEntry, ReadMode, Rejection, RequestKey, Unknown},
};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const SESSION: SessionId = SessionId { index: Index(1), position: 0 };

fn view(round: u64, node: NodeId) -> View {
    View { round, node }
}

/// The batch that the tests identify by `number`. Its timestamp is `number` milliseconds, so that its digest is unique.
fn batch(number: u64) -> Batch {
    BatchBuilder::default().finish(Timestamp::without_leader(Time::ZERO + Nanos::millis(number)))
}

/// A batch with one client command.
fn client_batch(number: u64) -> Batch {
    let mut batch = BatchBuilder::default();
    batch.push(&Command::Register);
    batch.finish(Timestamp::without_leader(Time::ZERO + Nanos::millis(number)))
}

fn digest(number: u64) -> Digest {
    batch(number).digest()
}

/// A ghost, which is the simulator's record of a cluster's true state. The cluster has three members and a window of
/// two. Most methods report one event to the ghost, and are named after what the member does.
struct Fixture {
    ghost: Ghost,
    now: Time,
}

impl Fixture {
    /// A fixture in which all members have started once.
    fn new(quorum: QuorumSpec) -> Fixture {
        let members = vec![N0, N1, N2];
        let spec = ConfigurationSpec {
            members,
            quorum,
            window: 2,
            session_ttl: Nanos::secs(1),
            lease: Some("100ms/100000ppm".parse().unwrap()),
            ..ConfigurationSpec::default()
        };
        let configuration = Configuration::new(spec).unwrap();
        let options = Options { max_batch: 2, max_batch_bytes: 100, ..Options::default() };
        let mut test = Fixture {
            ghost: Ghost::new(&configuration, configuration.members().len() as u8, &options, 1_000),
            now: Time::ZERO,
        };
        for node in [N0, N1, N2] {
            test.opens(node, View::ZERO, 1);
            test.stores_identity(node, View::ZERO, 1);
        }
        test
    }

    /// A fixture in which `leader` was elected for `round` with the promise of `follower`.
    fn with_leader(leader: NodeId, follower: NodeId, round: u64) -> Fixture {
        let mut test = Fixture::new(QuorumSpec::Majority);
        test.elect(leader, follower, round, Vec::new());
        test
    }

    fn elect(&mut self, leader: NodeId, follower: NodeId, round: u64, reported: Vec<PromiseEntry>) {
        let view = view(round, leader);
        self.emit_event(leader, NodeEvent::Promised { view });
        self.stores_identity(leader, view, 1);
        self.emit_event(leader, NodeEvent::Candidate { view });
        self.sends(leader, PeerMessage::Prepare { view, from: Index(1), prefix: Default::default() });
        self.emit_event(follower, NodeEvent::Promised { view });
        self.stores_identity(follower, view, 1);
        self.promises(follower, view, reported);
        self.emit_event(leader, NodeEvent::Leading { view, recovered: Index::ZERO });
        self.emit_event(leader, NodeEvent::WindowOpened { view, commit_index: Index::ZERO });
    }

    fn emit_event(&mut self, node: NodeId, node_event: NodeEvent) {
        self.ghost.on_node_event(self.now, node, &node_event);
    }

    fn sends(&mut self, node: NodeId, message: PeerMessage) {
        let others = [N0, N1, N2].into_iter().filter(|other| *other != node).collect();
        self.ghost.on_send(self.now, node, others, &message);
    }

    fn makes_durable(&mut self, node: NodeId, fact: Fact) {
        self.ghost.on_durable(self.now, node, &fact);
    }

    fn stores_identity(&mut self, node: NodeId, promised: View, incarnation: u64) {
        self.makes_durable(node, Fact::Identity(identity(node, promised, incarnation)));
    }

    fn opens(&mut self, node: NodeId, promised: View, incarnation: u64) {
        let incarnation = Incarnation(incarnation);
        self.emit_event(node, NodeEvent::Opened { incarnation, promised, unknown: 0, loss: false });
    }

    /// Reports that `node` has durably accepted the batch `number`.
    fn stores_acceptance(&mut self, node: NodeId, view: View, index: u64, number: u64) {
        self.makes_durable(node, Fact::Accepted { view, index: Index(index), digest: digest(number) });
    }

    fn proposes(&mut self, view: View, index: u64, number: u64) {
        let index = Index(index);
        let digest = digest(number);
        self.emit_event(view.node, NodeEvent::Proposed { view, index, digest, recovered: false });
        self.sends_accept(view, index.0, number, 0);
    }

    fn sends_accept(&mut self, view: View, index: u64, number: u64, commit_index: u64) {
        let index = Index(index);
        let commit_index = Index(commit_index);
        let batch = batch(number);
        self.sends(view.node, PeerMessage::Accept { view, index, batch, commit_index, coordinator: view.node });
    }

    fn acknowledges(&mut self, node: NodeId, view: View, index: u64, number: u64) {
        let index = Index(index);
        let digest = digest(number);
        self.sends(node, PeerMessage::Accepted { view, index, digest, incarnation: Incarnation(1) });
    }

    fn promises(&mut self, node: NodeId, view: View, entries: Vec<PromiseEntry>) {
        self.sends(node, PeerMessage::Promise(Box::new(promise(view, entries))));
    }

    /// Reports the events by which a batch is chosen: n0 proposes it in view 1.n0, and n0 and n1 store the batch.
    fn chooses(&mut self, index: u64, number: u64) {
        let view = view(1, N0);
        self.proposes(view, index, number);
        self.stores_acceptance(N0, view, index, number);
        self.stores_acceptance(N1, view, index, number);
    }

    fn commits(&mut self, node: NodeId, index: u64, number: u64) {
        let index = Index(index);
        let digest = digest(number);
        self.emit_event(node, NodeEvent::Committed { index, digest, learned: Learned::Counted });
    }

    /// Reports that `node` has executed the whole batch `number` at `index`.
    fn applies(&mut self, node: NodeId, index: u64, number: u64, log_time: Nanos, state_hash: u64) {
        let index = Index(index);
        let digest = digest(number);
        let log_time = Time::ZERO + log_time;
        self.emit_event(node, NodeEvent::Applied { index, digest, log_time, state_hash, level: 1 });
    }

    /// Reports that `node` has executed one request of `SESSION`, at `position` in the batch at `index`.
    fn executes(&mut self, node: NodeId, index: u64, position: u32, sequence: u64) {
        let sequence = Sequence(sequence);
        self.emit_event(node, NodeEvent::Executed { index: Index(index), position, session: SESSION, sequence });
    }

    fn replies_to_write(&mut self, node: NodeId, sequence: u64, revision: u64) {
        let sequence = Sequence(sequence);
        let revision = Revision(revision);
        let response = ClientResponse::Written { session: SESSION, sequence, revision, payload: "ok".into() };
        self.ghost.on_reply(self.now, node, ConnectionId(0), &response);
    }

    fn assert_ok(&self) {
        assert_eq!(self.ghost.violation(), None);
    }

    /// Checks that the first violation comes from `oracle` and contains `text`.
    fn assert_violation(&self, oracle: Oracle, text: &str) {
        let violation = self.ghost.violation().expect("an oracle should report a violation");
        assert_eq!(violation.oracle, oracle, "{violation}");
        assert!(violation.text.contains(text), "{violation}");
        assert!(self.ghost.checks().get(oracle) > 0 || oracle == Oracle::Window, "{oracle} counted no check");
    }
}

fn identity(node: NodeId, promised: View, incarnation: u64) -> Identity {
    let directory_id = DataDirectoryId(u128::from(node.0));
    let incarnation = Incarnation(incarnation);
    Identity {
        node,
        directory_id,
        incarnation,
        promised,
        genesis: 0,
        bootstrapped: None,
        entered: None,
        lineage: Default::default(),
    }
}

fn empty_disk(node: NodeId, promised: View, lost_through: Index) -> Recovered {
    Recovered {
        identity: identity(node, promised, 1),
        base: Index::ZERO,
        snapshot: None,
        base_hash: 0,
        evicted: Vec::new(),
        entries: Vec::new(),
        commit_index: Index::ZERO,
        lost_through,
        divergence: None,
    }
}

fn promise(view: View, entries: Vec<PromiseEntry>) -> Promise {
    Promise {
        view,
        from: Index(1),
        to: Index(10),
        end: Index(10),
        compacted_through: Index::ZERO,
        commit_index: Index::ZERO,
        lost_through: Index::ZERO,
        entries,
    }
}

fn heartbeat_ack(view: View, number: u64) -> PeerMessage {
    PeerMessage::HeartbeatAck {
        view,
        number,
        incomplete_until: None,
        can_lead: true,
        checkpoint: None,
        prefix: Default::default(),
    }
}

fn read_index_request(promised: View) -> PeerMessage {
    PeerMessage::ReadIndexAsk { nonce: (Incarnation(1), 1), promised, prefix: Default::default() }
}

fn read_index(index: u64) -> PeerMessage {
    let nonce = (Incarnation(1), 1);
    let index = Some(Index(index));
    PeerMessage::ReadIndex { nonce, index, time: Time::ZERO, prefix: Default::default() }
}

fn entry(index: u64, accepted: Option<(View, u64)>) -> PromiseEntry {
    let accepted = accepted.map(|(view, number)| (view, batch(number)));
    PromiseEntry { index: Index(index), accepted, omitted: None, committed: false, unknown: None, certain: true }
}

#[test]
fn correct_run_passes_and_exercises_every_oracle_of_the_ghost() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    let number = 1;
    let view = view(1, N0);
    test.chooses(1, number);
    test.emit_event(N0, NodeEvent::Accepted { view, index: Index(1), digest: digest(number) });
    test.acknowledges(N1, view, 1, number);
    test.emit_event(N0, NodeEvent::Chosen { view, index: Index(1), digest: digest(number) });
    test.commits(N0, 1, number);
    test.executes(N0, 1, 0, 1);
    test.applies(N0, 1, number, Nanos::millis(1), 7);
    test.replies_to_write(N0, 1, 1);
    test.ghost.on_request(
        N0,
        ConnectionId(0),
        &ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: "".into() }),
    );
    test.sends(N0, PeerMessage::Heartbeat { view, number: 1, commit_index: Index(1), prefix: Default::default() });
    test.sends(N1, heartbeat_ack(view, 1));
    let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
    test.ghost.on_reply(test.now, N0, ConnectionId(0), &response);
    test.sends(N0, PeerMessage::Chosen { view, index: Index(1), digest: digest(number) });
    test.sends(N0, PeerMessage::Delegate { view, index: Index(2), batch: client_batch(2), commit_index: Index(1) });
    let nonce = (Incarnation(1), 1);
    let entries = vec![(Index(1), batch(number))];
    test.sends(N0, PeerMessage::Entries { nonce, leader_state: Some(Box::new((view, Index(1)))), entries });
    test.makes_durable(N2, Fact::Committed { index: Index(1), digest: digest(number) });
    test.makes_durable(N2, Fact::CommitIndex { index: Index(1) });
    test.executes(N2, 1, 0, 1);
    test.applies(N2, 1, number, Nanos::millis(1), 7);
    test.emit_event(N2, NodeEvent::Repeated { session: SESSION, sequence: Sequence(1) });
    test.emit_event(N0, NodeEvent::SteppedDown { view, reason: StepDown::Stopping });
    test.assert_ok();
    let executed = ExecutedRequest { index: Index(1), position: 0, session: SESSION, sequence: Sequence(1) };
    assert_eq!(test.ghost.execution_order(), [executed]);
    assert_eq!(test.ghost.chosen_prefix(), Index(1));
    for (oracle, count) in test.ghost.checks().iter() {
        let belongs_to_ghost = (Oracle::Proposal..=Oracle::Bounds).contains(&oracle);
        assert!(count > 0 || !belongs_to_ghost, "{oracle} never checked anything");
    }
}
