//! Interning tables of the search: member states, messages, sets of messages, and the results of steps.
//!
//! A *step* is one event applied to one state of a member. A cluster has many states, but each member has few, so the
//! search meets the same step on many paths. Each step is therefore computed once, and a state of the cluster is stored
//! as a few ids. Ids are assigned in a fixed order, which does not depend on the scheduling of threads.
//!
//! In the tables, a "member" is one state of a member, and a member id is the id of such a state, not a [`NodeId`].

use super::{
    member::{Environment, Event, ExploredMember, Sent},
    setup::Setup,
};
use crate::{
    choice::mix,
    scenario::{MessageKind, event::Subject},
};
use iosdb_core::{Epoch, Incarnation, Index, NodeId, View, message::PeerMessage};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasherDefault, Hasher},
};
use xxhash_rust::xxh3::xxh3_64;

/// Fetch requests with this sequence number or a higher one are dropped. Otherwise the state space would be infinite,
/// because each request has a new number. Fetches in epochs after the first have far higher numbers, so they are all
/// dropped.
pub const FETCHES_MAX: u64 = 4;

/// A map from hashes or packed keys to values. Nothing depends on its iteration order.
#[expect(clippy::disallowed_types, reason = "tables of millions of entries, in which only single keys are looked up")]
pub type Table<V> = std::collections::HashMap<u64, V, BuildHasherDefault<WordHasher>>;

/// A hasher for keys that are already hashes or packed numbers, so one multiplication mixes them well enough.
#[derive(Clone, Copy, Default, Debug)]
pub struct WordHasher(u64);

impl Hasher for WordHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are single words")
    }
    fn write_u64(&mut self, word: u64) {
        self.0 = (word ^ word >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 ^= self.0 >> 32;
    }
}

/// The part of a member's state that determines which events are possible.
#[derive(Clone, Copy, Debug)]
pub struct MemberSummary {
    pub restarts: u8,
    /// The position in [`Setup::views`] of the next view for which the member can campaign.
    pub next_view: Option<u8>,
    /// Whether the search stops at this state. It stops if the member became a candidate in a view outside the search's
    /// bounds, or has answered the last allowed read without a violation. The steps after that read are left to a
    /// separate search that has no reads.
    pub is_out_of_bounds: bool,
    /// Disk operations are in progress.
    pub is_writing: bool,
    /// If a client sent a write now, the write would get an index within the bounds.
    pub accepts_write: bool,
    pub is_leader: bool,
    /// No crash will follow.
    pub crash_free: bool,
    pub promised: View,
    /// The number of reads that the member has accepted from clients.
    pub reads: u8,
    pub applied: Index,
    /// The highest index that any incarnation has executed.
    pub last_executed: Index,
}

impl MemberSummary {
    /// The possible events at this member that depend on no other member: a campaign, a client's write, and a sync.
    pub fn local_events(&self) -> impl Iterator<Item = EventCode> {
        let (write, sync) =
            (self.accepts_write.then_some(EventCode::REQUEST), self.is_writing.then_some(EventCode::SYNC));
        [self.next_view.map(EventCode::campaign), write, sync].into_iter().flatten()
    }
}

/// A message that was sent at least once.
#[derive(Clone, PartialEq, Debug)]
pub struct Message {
    pub from: NodeId,
    pub to: NodeId,
    pub message: PeerMessage,
}

/// The part of a message that decides how the search handles it.
#[derive(Clone, Copy, Debug)]
struct MessageHeader {
    to: u8,
    kind: MessageKind,
    view: Option<View>,
}

/// The messages sent so far that can still have an effect. Each can arrive at any time, any number of times, or never.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pool {
    /// Message ids, in ascending order.
    pub messages: Box<[u32]>,
}

/// One possible outcome of a step.
#[derive(Clone, Debug)]
pub struct StepOutcome {
    /// The id of the member's state after the step.
    pub next: u32,
    /// The ids of the messages sent, in ascending order.
    pub sent: Box<[u32]>,
    /// Whether the oracles must check this outcome: something new was accepted, committed or executed, or the member
    /// has violated a property.
    pub needs_check: bool,
}

/// An event encoded as a number. See [`Tables::event`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EventCode(pub u32);

impl EventCode {
    pub const REQUEST: EventCode = EventCode(u32::MAX);
    pub const SYNC: EventCode = EventCode(u32::MAX - 1);
    const CRASH: u32 = u32::MAX - 3;
    const CAMPAIGN: u32 = u32::MAX - 0xff;
    const READ: u32 = u32::MAX - 0xfff;
    const RESTARTED: u32 = u32::MAX - 0xffff;

    /// The code for the arrival of the message with this id. With `late`, it stands for [`Event::ReceiveLate`].
    pub fn receive(message: u32, late: bool) -> EventCode {
        EventCode(message * 2 + u32::from(late))
    }

    /// The id of the message that arrives. Only meaningful for a code from [`EventCode::receive`].
    pub fn message(self) -> u32 {
        self.0 / 2
    }

    pub fn crash(is_last_crash: bool) -> EventCode {
        EventCode(Self::CRASH + u32::from(is_last_crash))
    }

    /// The code of a campaign for the view at this position in [`Setup::views`].
    pub fn campaign(view_position: u8) -> EventCode {
        EventCode(Self::CAMPAIGN + u32::from(view_position))
    }

    pub fn read(must_see: Index) -> EventCode {
        EventCode(Self::READ + must_see.0 as u32)
    }

    pub fn restarted(peer: usize, restarts: u8, is_last_crash: bool) -> EventCode {
        EventCode(Self::RESTARTED + (u32::from(restarts) << 4 | (peer as u32) << 1 | u32::from(is_last_crash)))
    }
}

/// Identifies a step: a member id and an event code, packed into one number.
pub type Key = u64;

pub fn key(member: u32, code: EventCode) -> Key {
    u64::from(member) << 32 | u64::from(code.0)
}

#[derive(Default)]
pub struct Tables {
    pub views: Vec<View>,
    pub members: Vec<ExploredMember>,
    pub summaries: Vec<MemberSummary>,
    member_ids: Table<u32>,
    pub messages: Vec<Message>,
    /// The header of each entry of `messages`, in the same order.
    headers: Vec<MessageHeader>,
    message_ids: Table<u32>,
    pub pools: Vec<Pool>,
    pool_ids: Table<u32>,
    outcomes: Vec<StepOutcome>,
    /// For each step, the position of its first outcome in `outcomes`, and the number of its outcomes.
    steps: Table<(u32, u32)>,
}

/// The result of a step before it is entered into the tables.
pub struct ComputedOutcome {
    pub member: ExploredMember,
    pub canonical_hash: u64,
    pub sent: Vec<(u64, Message)>,
}

impl Tables {
    /// The outcomes of a step, or `None` if it has not been computed yet.
    pub fn step(&self, member: u32, code: EventCode) -> Option<&[StepOutcome]> {
        self.step_by_key(key(member, code))
    }

    pub fn step_by_key(&self, key: Key) -> Option<&[StepOutcome]> {
        let (first, count) = *self.steps.get(&key)?;
        Some(&self.outcomes[first as usize..(first + count) as usize])
    }

    /// The event that a code stands for.
    pub fn event(&self, code: EventCode) -> Event {
        match code {
            EventCode::REQUEST => Event::Request,
            EventCode::SYNC => Event::Sync,
            EventCode(code) if code >= EventCode::CRASH => Event::Crash { is_last_crash: code > EventCode::CRASH },
            EventCode(code) if code >= EventCode::CAMPAIGN => {
                Event::Campaign { view: self.views[(code - EventCode::CAMPAIGN) as usize] }
            }
            EventCode(code) if code >= EventCode::READ => {
                Event::Read { must_see: Index(u64::from(code - EventCode::READ)) }
            }
            EventCode(code) if code >= EventCode::RESTARTED => {
                let code = code - EventCode::RESTARTED;
                let incarnation = Incarnation(u64::from(code >> 4) + 1);
                Event::Restarted { peer: NodeId((code >> 1 & 7) as u8), incarnation, is_last_crash: code & 1 == 1 }
            }
            EventCode(code) => {
                let Message { from, message, .. } = self.messages[(code / 2) as usize].clone();
                if code % 2 == 0 { Event::Receive { from, message } } else { Event::ReceiveLate { from, message } }
            }
        }
    }

    /// Computes a step. If the node panics, the panic is recorded as a violation in the resulting member state.
    pub fn compute(&self, key: Key, env: &Environment) -> Vec<ComputedOutcome> {
        self.results(&self.members[(key >> 32) as usize], EventCode(key as u32), env)
    }

    /// The possible results of an event at a member.
    pub fn results(&self, member: &ExploredMember, code: EventCode, env: &Environment) -> Vec<ComputedOutcome> {
        let results = member.successors(&self.event(code), env);
        let computed = |(next, sent): (ExploredMember, Vec<(NodeId, PeerMessage)>)| {
            let sent = sent.into_iter().filter_map(|sent| Message::explored(&next, sent));
            let sent = sent.map(|message| (xxh3_64(format!("{message:?}").as_bytes()), message));
            ComputedOutcome { canonical_hash: next.hash(), sent: sent.collect(), member: next }
        };
        results.into_iter().map(computed).collect()
    }

    /// Stores the results of a step. If a resulting member state equals a known one, calls `on_merge` with the id of
    /// the known state and with the resulting state.
    pub fn insert_step(
        &mut self,
        key: Key,
        results: Vec<ComputedOutcome>,
        setup: &Setup,
        on_merge: &mut dyn FnMut(u32, ExploredMember),
    ) {
        let before = self.members[(key >> 32) as usize].history.clone();
        let first = self.outcomes.len() as u32;
        for ComputedOutcome { member, canonical_hash, sent } in results {
            let needs_check = member.finding.is_some()
                || member.history.accepted.len() > before.accepted.len()
                || member.history.committed.len() > before.committed.len()
                || member.history.executed.len() > before.executed.len();
            let mut sent: Vec<u32> =
                sent.into_iter().map(|(hash, message)| self.intern_message(hash, message)).collect();
            sent.sort_unstable();
            sent.dedup();
            let next = match self.member_ids.get(&canonical_hash) {
                Some(known) => {
                    on_merge(*known, member);
                    *known
                }
                None => self.insert_member(canonical_hash, member, setup),
            };
            self.outcomes.push(StepOutcome { next, sent: sent.into(), needs_check });
        }
        self.steps.insert(key, (first, self.outcomes.len() as u32 - first));
    }

    /// Adds a new member state to the tables and returns its id.
    pub fn insert_member(&mut self, canonical_hash: u64, member: ExploredMember, setup: &Setup) -> u32 {
        let id = self.members.len() as u32;
        let promised = member.promised();
        let is_next = |view: &View| view.node == member.id() && view.epoch() == promised.epoch() && *view > promised;
        // The leader at the end of an epoch automatically campaigns for the first round of the next epoch.
        let is_automatic = member.candidate_view.epoch() > Epoch::ZERO && member.candidate_view.round_in_epoch() == 1;
        let has_answered_all_reads = setup.reads > 0
            && member.history.reads == setup.reads
            && !member.has_pending_read()
            && member.finding.is_none();
        self.summaries.push(MemberSummary {
            restarts: (member.incarnation().0 - 1) as u8,
            next_view: self.views.iter().position(is_next).map(|position| position as u8),
            is_out_of_bounds: member.candidate_view > View::ZERO
                && !is_automatic
                && !self.views.contains(&member.candidate_view)
                || has_answered_all_reads,
            is_writing: member.is_writing(),
            accepts_write: member.accepts_requests
                && !member.has_queued_write()
                && member.last_index().0 < u64::from(setup.indexes),
            is_leader: member.is_leader,
            crash_free: member.is_crash_free(),
            promised,
            reads: member.history.reads,
            applied: member.applied(),
            last_executed: member.history.last_executed(),
        });
        self.members.push(member);
        self.member_ids.insert(canonical_hash, id);
        id
    }

    fn intern_message(&mut self, hash: u64, message: Message) -> u32 {
        let (messages, headers) = (&mut self.messages, &mut self.headers);
        *self.message_ids.entry(hash).or_insert_with(|| {
            let Subject { kind, view, .. } = Subject::of(&message.message);
            headers.push(MessageHeader { to: message.to.0, kind, view });
            messages.push(message);
            messages.len() as u32 - 1
        })
    }

    /// Adds the pool with these messages, which must be in ascending order, and returns its id.
    pub fn intern_pool(&mut self, hash: u64, messages: &[u32]) -> u32 {
        let pools = &mut self.pools;
        *self.pool_ids.entry(hash).or_insert_with(|| {
            pools.push(Pool { messages: messages.into() });
            pools.len() as u32 - 1
        })
    }

    /// The id of the pool with this hash.
    pub fn pool(&self, hash: u64) -> Option<u32> {
        self.pool_ids.get(&hash).copied()
    }

    /// For each member state, the states that follow it after one step.
    pub fn successors(&self) -> BTreeMap<u32, BTreeSet<u32>> {
        let mut successors: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for (key, (first, count)) in &self.steps {
            let outcomes = &self.outcomes[*first as usize..(first + count) as usize];
            successors.entry((key >> 32) as u32).or_default().extend(outcomes.iter().map(|outcome| outcome.next));
        }
        successors
    }

    /// The number of steps computed.
    pub fn step_count(&self) -> usize {
        self.steps.len()
    }

    /// The event in which a member receives a message. A leader that still hears from its followers does not answer a
    /// `Prepare` for a higher view; it campaigns for a new view instead. So such a `Prepare` is delivered late, after
    /// the leader has lost contact with its followers.
    pub fn receive(&self, member: u32, message: u32) -> EventCode {
        let (summary, header) = (&self.summaries[member as usize], &self.headers[message as usize]);
        let is_higher = header.view.is_some_and(|view| view > summary.promised);
        EventCode::receive(message, summary.is_leader && header.kind == MessageKind::Prepare && is_higher)
    }

    pub fn kind(&self, message: u32) -> MessageKind {
        self.headers[message as usize].kind
    }

    /// Whether a message is permanently obsolete at a member that has promised `view`.
    pub fn is_obsolete(&self, message: u32, view: View) -> bool {
        let MessageHeader { kind, view: message_view, .. } = self.headers[message as usize];
        let is_reply = matches!(kind, MessageKind::Promise | MessageKind::Accepted);
        message_view.is_some_and(|message_view| message_view < view || message_view == view && is_reply)
    }

    /// The receiver of a message, as a position in lists of all members.
    pub fn receiver(&self, message: u32) -> usize {
        usize::from(self.headers[message as usize].to)
    }
}

impl Pool {
    pub fn contains(&self, message: u32) -> bool {
        self.messages.binary_search(&message).is_ok()
    }
}

/// A hash of a set of messages, independent of their order.
pub fn pool_hash(messages: &[u32]) -> u64 {
    messages.iter().fold(0, |hash, message| hash.wrapping_add(mix(u64::from(*message) + 1)))
}

impl Message {
    /// Converts a sent message to the form that the search schedules. Returns `None` for a message that is delivered at
    /// once or dropped.
    pub fn explored(sender: &ExploredMember, (to, mut message): Sent) -> Option<Self> {
        // The search compares the committed logs itself.
        message.take_prefix();
        let is_explored = match &mut message {
            PeerMessage::Heartbeat { .. } | PeerMessage::HeartbeatAck { .. } if sender.has_readers => true,
            PeerMessage::Hello(_)
            | PeerMessage::Launched(_)
            | PeerMessage::Ping(_)
            | PeerMessage::PreVote { .. }
            | PeerMessage::PreVoteReply { .. }
            | PeerMessage::HeartbeatAck { .. }
            | PeerMessage::Reject { .. } => false,
            PeerMessage::Heartbeat { commit_index, round, .. } => {
                // Normalize the round number, which only the acknowledgement would use.
                *round = 1;
                *commit_index > Index::ZERO
            }
            PeerMessage::Standing(standing) => standing.commit_index > Index::ZERO,
            PeerMessage::Fetch { nonce: (_, number), .. } => *number < FETCHES_MAX,
            _ => true,
        };
        is_explored.then_some(Self { from: sender.id(), to, message })
    }
}
