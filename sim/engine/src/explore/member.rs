//! One member of the explored cluster: the real node with its disk, and everything that its driver does.
//!
//! An [`ExploredMember`] is a value. Applying an [`Event`] to it yields its possible successors, each with the messages
//! that it sent. The driver is minimal: it feeds one input, ends the loop iteration, and starts the disk operations
//! that the node asks for. The clock advances only in events that explicitly let time pass.

use super::{canonical::canonical_form, disk::Disk, program::Program};
use crate::{
    guard::catch_panic,
    oracle::Oracle,
    subject::AnyService,
    world::{
        scheduled::IncarnationNumber,
        trace_event::{DiskWork, TraceEvent},
    },
};
use bytes::Bytes;
use iosdb_core::{
    Change, ConnectionId, Digest, DiskAction, DiskResult, FileId, Incarnation, Index, Input, Node, NodeConfig, NodeId,
    Note, OpId, Output, QuorumSystem, Span, Time, View,
    journal::{Fact, facts},
    message::{Admin, Body, ClientRequest, ClientResponse, Hello, PeerMessage, PeerStatus, ReadMode, RequestKey},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Write,
    sync::Arc,
};
use xxhash_rust::xxh3::xxh3_64;

/// The time at which the cluster is bootstrapped.
pub const START: Time = Time(3_600_000_000_000);
/// A time step that is longer than the sum of all timeouts.
const LONG_PAUSE: Span = Span::secs(60);
/// Maximum number of loop iterations after one input. A node that needs more is in a livelock.
const ITERATIONS_MAX: usize = 1000;

/// A message and its receiver.
pub type Sent = (NodeId, PeerMessage);

/// A violated property: the oracle, and a description of the violation.
pub type Finding = (Oracle, String);

/// An event at one member.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A message arrives.
    Receive { from: NodeId, message: PeerMessage },
    /// A message arrives after a pause of the process: timeouts have passed, but no timer has run.
    ReceiveLate { from: NodeId, message: PeerMessage },
    /// The election timer fires, and the pre-vote succeeds for this view.
    Campaign { view: View },
    /// A client sends a write.
    Request,
    /// A client sends a linearizable read.
    Read {
        /// The highest index that any member has executed by now. The read must reflect this index, because a client
        /// may have seen its result.
        must_see: Index,
    },
    /// The disk completes all operations in progress, and any follow-up operations.
    Sync,
    /// The machine loses power and starts again. Each operation in progress is either durable or lost.
    Crash {
        /// Whether this crash is the last one on this path of the search.
        is_last_crash: bool,
    },
    /// Another member has restarted as `incarnation`.
    Restarted {
        peer: NodeId,
        incarnation: Incarnation,
        /// Whether this crash is the last one on this path of the search.
        is_last_crash: bool,
    },
}

/// What a member has done in all its incarnations. These facts stay true even if the member crashes, so other members
/// can rely on them permanently.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MemberHistory {
    /// Every acceptance that was ever durable here.
    pub accepted: BTreeSet<(Index, View, Digest)>,
    /// Every batch that was ever known to be committed here.
    pub committed: BTreeSet<(Index, Digest)>,
    /// The hash of the state after each index that was ever executed here.
    pub executed: BTreeMap<Index, u64>,
    /// The highest view that the member has promised to others.
    pub highest_promise: Option<View>,
    /// The number of reads that the member has accepted from clients.
    pub reads: u8,
}

impl MemberHistory {
    pub fn last_executed(&self) -> Index {
        self.executed.last_key_value().map_or(Index::ZERO, |(index, _)| *index)
    }
}

/// Data that all members share.
#[derive(Clone, Debug)]
pub struct Environment {
    pub configs: Vec<NodeConfig>,
    /// The last `Hello` that each member sent in its first incarnation.
    pub hellos: Vec<Hello>,
    pub program: Program,
    /// The quorum system of each epoch.
    pub quorums: Vec<QuorumSystem>,
}

/// The membership change that an operator requests from n0, for index 1. The request arrives as soon as n0 accepts
/// requests: a leader with a learner would otherwise fill index 1 with a no-op.
#[derive(Clone, Debug)]
pub struct Replacement {
    pub change: Change,
    /// The new member, and its report that it is ready for promotion to voter.
    pub report: (NodeId, PeerStatus),
}

/// A member between two inputs.
#[derive(Clone, Debug)]
pub struct ExploredMember {
    id: NodeId,
    node: Node<AnyService>,
    now: Time,
    disk: Disk,
    /// Disk operations in progress, in the order in which they were started.
    pending: VecDeque<(OpId, DiskAction)>,
    /// Everything that the member has ever accepted, committed, executed and promised.
    pub history: MemberHistory,
    /// Whether the member is the leader, according to its own trace events.
    pub is_leader: bool,
    /// Whether the member leads, has finished its recovery, and so accepts requests.
    pub accepts_requests: bool,
    /// Whether crashes are ruled out from now on. If so, every disk operation is completed at once, and nobody reads
    /// the disk again.
    crash_free: bool,
    /// The view of the member's latest candidacy in this incarnation.
    pub candidate_view: View,
    /// The view of the pre-vote that the member has started, if any.
    pre_vote: Option<View>,
    /// Whether clients send reads in this search. If so, heartbeat rounds and their answers are explored.
    pub has_readers: bool,
    /// The change that an operator requests from this member.
    pub replacement: Option<Arc<Replacement>>,
    /// The unanswered reads by their tags, each with the index that it must see.
    pending_reads: BTreeMap<u64, Index>,
    pub finding: Option<Finding>,
    /// The member's trace events, if they are recorded.
    trace: Option<Vec<TraceEvent>>,
}

impl ExploredMember {
    /// Opens a member from its disk, and connects it to all others. The member sends `Hello` when its disk is ready.
    pub fn open(
        config: &NodeConfig,
        program: &Program,
        (disk, history): (Disk, MemberHistory),
        now: Time,
        sent: &mut Vec<Sent>,
    ) -> Result<Self, Finding> {
        let opened = Node::open(config.clone(), program.service.clone(), 0, now, &mut disk.files());
        let node = opened.map_err(|error| (Oracle::Health, format!("{} refuses to open: {error}", config.node)))?;
        let mut member = Self {
            id: config.node,
            node,
            now,
            disk,
            pending: VecDeque::new(),
            history,
            is_leader: false,
            accepts_requests: false,
            crash_free: false,
            candidate_view: View::ZERO,
            pre_vote: None,
            has_readers: false,
            replacement: None,
            pending_reads: BTreeMap::new(),
            finding: None,
            trace: None,
        };
        for peer in config.configuration.members().iter().filter(|peer| **peer != config.node) {
            member.feed(Input::Link { peer: *peer, up: true }, sent);
        }
        member.run_timers(sent);
        member.sync(sent);
        Ok(member)
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The member's position in lists of all members.
    pub fn position(&self) -> usize {
        usize::from(self.id.0)
    }

    /// Whether crashes are ruled out from now on.
    pub fn is_crash_free(&self) -> bool {
        self.crash_free
    }

    /// The highest view that the member has promised.
    pub fn promised(&self) -> View {
        self.node.status().view
    }

    /// Whether disk operations are in progress.
    pub fn is_writing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a client's write is waiting for room in the window. If so, further writes only join the queued batch.
    pub fn has_queued_write(&self) -> bool {
        self.node.report().queued.used > 0
    }

    pub fn incarnation(&self) -> Incarnation {
        self.node.status().incarnation
    }

    /// The last index of the member's log.
    pub fn last_index(&self) -> Index {
        self.node.status().last
    }

    /// The index up to which the member has executed the log in this incarnation.
    pub fn applied(&self) -> Index {
        self.node.applied()
    }

    pub fn has_pending_read(&self) -> bool {
        !self.pending_reads.is_empty()
    }

    /// Feeds one input.
    pub fn feed(&mut self, input: Input, sent: &mut Vec<Sent>) {
        let (mut out, mut applied) = (Vec::new(), self.applied());
        self.node.step(self.now, input, &mut out);
        let has_opened_window = out.iter().any(|output| matches!(output, Output::Note(Note::WindowOpened { .. })));
        let mut echoes = Vec::new();
        for output in out {
            match output {
                // An echo that overtakes everything causes the most repeated requests.
                Output::Send { to, message: PeerMessage::Probe(probe) } => {
                    echoes.extend(to.iter().map(|from| Input::Peer { from, message: PeerMessage::ProbeAck(probe) }));
                }
                Output::Send { to, message } => {
                    self.record_promise(&message);
                    sent.extend(to.iter().map(|to| (to, message.clone())));
                }
                Output::Disk { op, action } => {
                    self.record_trace_event(|member| member.disk_submitted_event(op, &action));
                    self.pending.push_back((op, action));
                }
                Output::Note(note) => {
                    if let Note::Applied { index, .. } | Note::Installed { index, .. } = note {
                        applied = index;
                    }
                    self.on_note(&note);
                    self.record_trace_event(|member| TraceEvent::NodeNote { node: member.id, note });
                }
                Output::Fence(fault) => {
                    self.report_violation(Oracle::Health, format!("{} stops itself: {fault}", self.id))
                }
                Output::Reply { response, .. } => self.on_reply(&response, applied),
                Output::Close { .. } | Output::Stopped | Output::Newcomer { .. } => {}
            }
        }
        echoes.into_iter().for_each(|echo| self.feed(echo, sent));
        if has_opened_window && self.last_index() == Index::ZERO {
            self.request_replacement(sent);
        }
    }

    fn request_replacement(&mut self, sent: &mut Vec<Sent>) {
        let Some(Replacement { change, report: (from, status) }) = self.replacement.as_deref().cloned() else { return };
        self.feed(Input::Peer { from, message: PeerMessage::Standing(Box::new(status)) }, sent);
        let request = ClientRequest::new(0, Admin::ChangeMembers { change: Box::new(change), force: true });
        self.feed(Input::Client { connection: ConnectionId(0), request }, sent);
    }

    /// Checks the answer to a read. When the member evaluated the read, it had executed the log up to `applied`.
    fn on_reply(&mut self, response: &ClientResponse, applied: Index) {
        let RequestKey::Tag(tag) = response.key() else { return };
        let Some(must_see) = self.pending_reads.remove(&tag) else { return };
        if matches!(response, ClientResponse::Read { .. }) && applied < must_see {
            let text = format!(
                "{} answers a read at index {applied}, but index {must_see} was executed before the read began",
                self.id
            );
            self.report_violation(Oracle::Read, text);
        }
    }

    /// Runs the driver's loop until no timer is due.
    pub fn run_timers(&mut self, sent: &mut Vec<Sent>) {
        for _ in 0..ITERATIONS_MAX {
            if self.node.deadline().is_none_or(|(time, _)| time > self.now) {
                return;
            }
            self.feed(Input::Wake, sent);
            // Writes of the journal's id slots (second copies of record headers) complete immediately. Nothing depends
            // on those slots, because the search does not damage disks.
            while let Some(position) = self.pending.iter().position(|(_, action)| is_seal(action)) {
                self.complete(position, sent);
            }
        }
        self.report_violation(Oracle::Health, format!("{} never becomes idle", self.id));
    }

    /// Completes the disk operation at `position` in `pending`.
    fn complete(&mut self, position: usize, sent: &mut Vec<Sent>) {
        let (op, action) = self.pending.remove(position).expect("the position is within `pending`");
        self.record_trace_event(|member| TraceEvent::Synced {
            node: member.id,
            incarnation: member.incarnation_number(),
            op,
        });
        if let DiskAction::Read { .. } = action {
            let result = self.disk.files().perform(&action);
            return self.feed(Input::Disk { op, result }, sent);
        }
        for fact in self.disk.perform(action) {
            match fact {
                Fact::Accepted { view, index, digest } => {
                    let is_new = self.history.accepted.insert((index, view, digest));
                    if is_new && self.history.highest_promise.is_some_and(|highest_promise| view < highest_promise) {
                        let text = format!("{} accepts index {index} in view {view} below its promise", self.id);
                        self.report_violation(Oracle::Acceptance, text);
                    }
                }
                Fact::Committed { index, digest } => {
                    self.history.committed.insert((index, digest));
                }
                _ => {}
            }
        }
        self.feed(Input::Disk { op, result: DiskResult::Done }, sent);
        self.run_timers(sent);
    }

    /// Completes all disk operations.
    pub fn sync(&mut self, sent: &mut Vec<Sent>) {
        while self.is_writing() {
            self.complete(0, sent);
        }
    }

    /// Starts to record trace events.
    pub fn start_trace(&mut self) {
        self.trace = Some(Vec::new());
    }

    pub fn take_trace(&mut self) -> Vec<TraceEvent> {
        self.trace.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn record_trace_event(&mut self, event: impl FnOnce(&Self) -> TraceEvent) {
        if let Some(mut trace) = self.trace.take() {
            trace.push(event(self));
            self.trace = Some(trace);
        }
    }

    fn disk_submitted_event(&self, op: OpId, action: &DiskAction) -> TraceEvent {
        let (work, facts) = match action {
            DiskAction::Create { .. } | DiskAction::Reuse { .. } => (DiskWork::Create, Vec::new()),
            DiskAction::Write { file, writes } => (DiskWork::Write, facts(*file, writes)),
            DiskAction::Remove { .. } => (DiskWork::Remove, Vec::new()),
            DiskAction::Read { .. } => (DiskWork::Read, Vec::new()),
        };
        TraceEvent::DiskSubmitted {
            node: self.id,
            incarnation: self.incarnation_number(),
            op,
            file: action.file(),
            work,
            facts,
        }
    }

    fn incarnation_number(&self) -> IncarnationNumber {
        self.incarnation().0 as IncarnationNumber
    }

    fn report_violation(&mut self, oracle: Oracle, text: String) {
        self.finding.get_or_insert((oracle, text));
    }

    fn on_note(&mut self, note: &Note) {
        match note {
            Note::Committed { index, digest, .. } => {
                self.history.committed.insert((*index, *digest));
            }
            Note::Applied { index, state_hash, .. } => {
                let previous = self.history.executed.insert(*index, *state_hash);
                if previous.is_some_and(|previous| previous != *state_hash) {
                    let text = format!("{} executes index {index} twice, with different results", self.id);
                    self.report_violation(Oracle::Application, text);
                }
            }
            Note::Promised { view } if view.node == self.id => self.candidate_view = *view,
            Note::PreVoteStarted { view } => self.pre_vote = Some(*view),
            Note::Leading { .. } => self.is_leader = true,
            Note::WindowOpened { .. } => self.accepts_requests = true,
            Note::SteppedDown { .. } => (self.is_leader, self.accepts_requests) = (false, false),
            _ => {}
        }
    }

    /// Records the promise that a sent message implies. Other members rely on that promise from now on.
    fn record_promise(&mut self, message: &PeerMessage) {
        let view = match message {
            PeerMessage::Promise(promise) => promise.view,
            PeerMessage::Prepare { view, .. }
            | PeerMessage::Accepted { view, .. }
            | PeerMessage::HeartbeatAck { view, .. } => *view,
            _ => return,
        };
        self.history.highest_promise = self.history.highest_promise.max(Some(view));
    }

    // ---- Events.

    /// The possible states of the member after an event, each with its sent messages. Does not catch panics.
    pub fn successors_unguarded(&self, event: &Event, env: &Environment) -> Vec<(ExploredMember, Vec<Sent>)> {
        if let Event::Crash { is_last_crash } = event {
            return self.crash_outcomes(*is_last_crash, env);
        }
        let (mut next, mut sent) = (self.clone(), Vec::new());
        next.apply_event(event, env, &mut sent);
        if next.crash_free {
            next.sync(&mut sent);
        }
        Vec::from([(next, sent)])
    }

    /// Like [`ExploredMember::successors_unguarded`], but a panic in the node becomes a finding.
    pub fn successors(&self, event: &Event, env: &Environment) -> Vec<(ExploredMember, Vec<Sent>)> {
        catch_panic(|| self.successors_unguarded(event, env)).unwrap_or_else(|message| {
            let mut failed = self.clone();
            failed.report_violation(Oracle::Health, format!("an assertion fails in {}: {message}", self.id));
            Vec::from([(failed, Vec::new())])
        })
    }

    /// Declares that no crash will follow.
    pub fn set_crash_free(&mut self) {
        self.crash_free = true;
    }

    fn apply_event(&mut self, event: &Event, env: &Environment, sent: &mut Vec<Sent>) {
        match event {
            Event::Receive { from, message } => {
                self.feed(Input::Peer { from: *from, message: message.clone() }, sent);
            }
            Event::ReceiveLate { from, message } => {
                self.sync(sent);
                self.now = self.now + LONG_PAUSE;
                self.feed(Input::Peer { from: *from, message: message.clone() }, sent);
            }
            Event::Campaign { view } => self.campaign(*view, env, sent),
            Event::Request => self.request(env, sent),
            Event::Read { must_see } => self.read(*must_see, env, sent),
            Event::Sync => self.sync(sent),
            Event::Restarted { peer, incarnation, is_last_crash } => {
                self.crash_free |= is_last_crash;
                self.feed(Input::Link { peer: *peer, up: false }, sent);
                self.feed(Input::Link { peer: *peer, up: true }, sent);
                self.receive_hello(*peer, *incarnation, env, sent);
                self.sync(sent);
            }
            Event::Crash { .. } => unreachable!("`crash_outcomes` handles a crash"),
        }
        self.run_timers(sent);
    }

    fn request(&mut self, env: &Environment, sent: &mut Vec<Sent>) {
        for request in env.program.requests(self.last_index().next()) {
            self.feed(Input::Client { connection: ConnectionId(0), request }, sent);
        }
    }

    /// Sends a quorum read if the member serves quorum reads, and otherwise a leader read. A read that is answered or
    /// refused at once does not count against the bound on reads.
    fn read(&mut self, must_see: Index, env: &Environment, sent: &mut Vec<Sent>) {
        let serves_quorum_reads = env.configs[self.position()].options.participant_read;
        let mode = if serves_quorum_reads { ReadMode::Participant } else { ReadMode::Leader };
        // All other requests have the tag 0.
        let tag = u64::from(self.history.reads) + 1;
        self.pending_reads.insert(tag, must_see);
        let request = ClientRequest::new(tag, Body::Read { mode, payload: Bytes::new() });
        self.feed(Input::Client { connection: ConnectionId(0), request }, sent);
        self.history.reads += u8::from(self.pending_reads.contains_key(&tag));
    }

    /// Delivers a `Hello` from `peer`.
    fn receive_hello(&mut self, peer: NodeId, incarnation: Incarnation, env: &Environment, sent: &mut Vec<Sent>) {
        let hello = Hello { incarnation, answer: false, ..env.hellos[usize::from(peer.0)].clone() };
        self.feed(Input::Peer { from: peer, message: PeerMessage::Hello(Box::new(hello)) }, sent);
    }

    /// Simulates an election timeout: no message arrives for a long time. If the member leads, it steps down first.
    /// Then the member starts a pre-vote, which succeeds: the other members have lost contact with their leader too,
    /// and none has promised a view as high as `view`.
    fn campaign(&mut self, view: View, env: &Environment, sent: &mut Vec<Sent>) {
        self.pre_vote = None;
        // Up to two timeouts pass: a leader steps down after the first, and starts a pre-vote only after the second.
        for _ in 0..2 {
            if self.pre_vote.is_none() {
                self.sync(sent);
                self.now = self.now + LONG_PAUSE;
                self.run_timers(sent);
            }
        }
        let me = self.id;
        let others = || env.configs.iter().map(|config| config.node).filter(|peer| *peer != me);
        let promised = View { round: view.round - 1, node: NodeId(NodeId::LIMIT - 1) };
        // Each peer may reply twice, because a reply with a higher promise restarts the pre-vote for the next view.
        for peer in others().chain(others()) {
            if let Some(pre_vote_view) =
                self.pre_vote.filter(|pre_vote_view| *pre_vote_view <= view && self.candidate_view < view)
            {
                let message = PeerMessage::PreVoteReply {
                    view: pre_vote_view,
                    missing_leader: true,
                    is_far_ahead: false,
                    promised,
                };
                self.feed(Input::Peer { from: peer, message }, sent);
            }
        }
        self.pre_vote = None;
    }

    /// The possible states of the member after a crash: one for each subset of the pending disk operations that could
    /// have completed.
    fn crash_outcomes(&self, is_last_crash: bool, env: &Environment) -> Vec<(ExploredMember, Vec<Sent>)> {
        let mut outcomes_by_completed_ops: BTreeMap<Vec<OpId>, (Disk, MemberHistory, Vec<Sent>)> = BTreeMap::new();
        let mut worklist = Vec::from([(Vec::new(), self.clone(), Vec::new())]);
        while let Some((completed, state, sent)) = worklist.pop() {
            for position in 0..state.pending.len() {
                let (mut completed, mut state, mut sent) = (completed.clone(), state.clone(), sent.clone());
                completed.push(state.pending[position].0);
                completed.sort_unstable();
                state.complete(position, &mut sent);
                worklist.push((completed, state, sent));
            }
            outcomes_by_completed_ops.entry(completed).or_insert((state.disk, state.history, sent));
        }
        outcomes_by_completed_ops
            .into_values()
            .map(|(disk, history, sent)| self.restarted(disk, history, sent, is_last_crash, env))
            .collect()
    }

    /// The member after it has restarted from `disk` and greeted its peers, with the messages that it sent.
    fn restarted(
        &self,
        disk: Disk,
        history: MemberHistory,
        mut sent: Vec<Sent>,
        is_last_crash: bool,
        env: &Environment,
    ) -> (ExploredMember, Vec<Sent>) {
        let config = &env.configs[usize::from(self.id.0)];
        let mut member = match Self::open(config, &env.program, (disk, history), self.now, &mut sent) {
            Ok(member) => member,
            Err(finding) => return (Self { finding: Some(finding), ..self.clone() }, sent),
        };
        for peer in env.configs.iter().map(|config| config.node).filter(|peer| *peer != self.id) {
            if !config.configuration.members().contains(&peer) {
                member.feed(Input::Link { peer, up: true }, &mut sent);
            }
            member.receive_hello(peer, Incarnation(1), env, &mut sent);
            member.run_timers(&mut sent);
        }
        member.sync(&mut sent);
        let promised = member.promised();
        if let Some(highest_promise) =
            member.history.highest_promise.filter(|highest_promise| promised < *highest_promise)
        {
            let text = format!("{} restarts with a promise of {promised}, but has promised {highest_promise}", self.id);
            member.report_violation(Oracle::Promise, text);
        }
        (member.crash_free, member.has_readers) = (is_last_crash, self.has_readers);
        member.replacement = self.replacement.clone();
        if self.trace.is_some() {
            member.trace =
                Some(Vec::from([TraceEvent::Started { node: self.id, incarnation: member.incarnation_number() }]));
        }
        (member, sent)
    }

    /// The `Debug` text of the node.
    pub fn text(&self) -> String {
        format!("{:?}", self.node)
    }

    /// A hash that is equal for members with the same future behaviour.
    pub fn hash(&self) -> u64 {
        xxh3_64(self.canonical_form().as_bytes())
    }

    /// The text from which [`ExploredMember::hash`] is computed.
    pub fn canonical_form(&self) -> String {
        if self.finding.is_some() {
            return format!("{:?}{:?}", self.id, self.finding);
        }
        let mut text = canonical_form(&self.text(), self.now, self.crash_free, self.has_readers);
        let Self { history, is_leader, accepts_requests, crash_free, pending_reads, .. } = self;
        write!(text, "{history:?}{is_leader}{accepts_requests}{crash_free}{pending_reads:?}")
            .expect("writing to a string cannot fail");
        if !self.crash_free {
            write!(text, "{:?}", self.disk.summary).expect("writing to a string cannot fail");
            for (_, action) in &self.pending {
                if let DiskAction::Write { file, writes } = action {
                    let is_second_identity_half =
                        writes.first().map(|(offset, _)| *offset > 0 && *file == FileId::Identity);
                    let mut facts = facts(*file, writes);
                    facts.retain(|fact| !matches!(fact, Fact::Slot { .. }));
                    write!(text, "{is_second_identity_half:?}{facts:?}").expect("writing to a string cannot fail");
                }
            }
        }
        text
    }
}

/// Whether an operation is a *seal* of the journal: it writes only id slots (second copies of record headers) and
/// commit indexes.
fn is_seal(action: &DiskAction) -> bool {
    let DiskAction::Write { file: FileId::Segment(segment), writes } = action else { return false };
    facts(FileId::Segment(*segment), writes)
        .iter()
        .all(|fact| matches!(fact, Fact::Slot { .. } | Fact::CommitIndex { .. }))
}
