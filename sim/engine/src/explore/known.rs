//! Tables of everything the search has met: members, messages, sets of messages, and the results of steps.
//!
//! A cluster has many states, but its members have few: most steps repeat one that another path has taken. So each is
//! computed once, and a state of the cluster is a handful of numbers. They are given in a fixed order, which does not
//! depend on threads.

use super::{
    member::{Event, ExploredMember, Surroundings},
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

/// A member's requests for missing entries are lost from this number on. Each has a new number, so the states would
/// never end. Those of later epochs have far higher numbers.
pub const FETCHES_MAX: u64 = 4;

/// A number for each hash or key. Nothing depends on their order.
#[expect(clippy::disallowed_types, reason = "tables of millions of entries, in which only single keys are looked up")]
pub type Table<V> = std::collections::HashMap<u64, V, BuildHasherDefault<Scatter>>;

/// Keys are hashes or packed numbers; one multiplication spreads them.
#[derive(Clone, Copy, Default, Debug)]
pub struct Scatter(u64);

impl Hasher for Scatter {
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

/// The part of a member that decides which events are possible.
#[derive(Clone, Copy, Debug)]
pub struct Brief {
    pub restarts: u8,
    /// The position of the next view that it may open, in [`Setup::views`].
    pub next_view: Option<u8>,
    /// It became a candidate in a view that is not within the bounds.
    pub strays: bool,
    /// Disk operations are in progress.
    pub writes: bool,
    /// A client's write would get an index within the bounds.
    pub takes: bool,
    pub leads: bool,
    /// No crash will follow.
    pub calm: bool,
    pub promised: View,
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
struct Topic {
    to: u8,
    kind: MessageKind,
    view: Option<View>,
}

/// The messages sent so far that may still do something. Each may arrive at any time, any number of times, or never.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pool {
    /// In ascending order.
    pub messages: Box<[u32]>,
}

/// A possible result of a step.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub next: u32,
    /// In ascending order.
    pub sent: Box<[u32]>,
    /// The step may break a property of the cluster: something new was accepted or committed, or the member has a
    /// finding.
    pub needs_check: bool,
}

/// An event as a number. See [`Known::event`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Code(pub u32);

impl Code {
    pub const REQUEST: Code = Code(u32::MAX);
    pub const SYNC: Code = Code(u32::MAX - 1);
    const CRASH: u32 = u32::MAX - 3;
    const STAND: u32 = u32::MAX - 0xff;
    const RESTARTED: u32 = u32::MAX - 0xffff;

    pub fn receive(message: u32, late: bool) -> Code {
        Code(message * 2 + u32::from(late))
    }

    /// The message that arrives in this step.
    pub fn message(self) -> u32 {
        self.0 / 2
    }

    pub fn crash(last: bool) -> Code {
        Code(Self::CRASH + u32::from(last))
    }

    /// Opens the view at this index in [`Setup::views`].
    pub fn stand(view: u8) -> Code {
        Code(Self::STAND + u32::from(view))
    }

    pub fn restarted(peer: usize, restarts: u8, last: bool) -> Code {
        Code(Self::RESTARTED + (u32::from(restarts) << 4 | (peer as u32) << 1 | u32::from(last)))
    }
}

/// A step whose result is not known yet: a member and a code.
pub type Key = u64;

pub fn key(member: u32, code: Code) -> Key {
    u64::from(member) << 32 | u64::from(code.0)
}

#[derive(Default)]
pub struct Known {
    pub views: Vec<View>,
    pub members: Vec<ExploredMember>,
    pub briefs: Vec<Brief>,
    member_ids: Table<u32>,
    pub messages: Vec<Message>,
    /// In the order of `messages`.
    topics: Vec<Topic>,
    message_ids: Table<u32>,
    pub pools: Vec<Pool>,
    pool_ids: Table<u32>,
    outcomes: Vec<Outcome>,
    /// The first outcome, and how many there are.
    steps: Table<(u32, u32)>,
}

/// The result of a step before it is entered into the tables.
pub struct Computed {
    pub member: ExploredMember,
    pub canonical_form: u64,
    pub sent: Vec<(u64, Message)>,
}

impl Known {
    /// The result of a step, if it is known.
    pub fn step(&self, member: u32, code: Code) -> Option<&[Outcome]> {
        self.step_of(key(member, code))
    }

    pub fn step_of(&self, key: Key) -> Option<&[Outcome]> {
        let (first, count) = *self.steps.get(&key)?;
        Some(&self.outcomes[first as usize..(first + count) as usize])
    }

    /// The event that a code stands for.
    pub fn event(&self, code: Code) -> Event {
        match code {
            Code::REQUEST => Event::Request,
            Code::SYNC => Event::Sync,
            Code(code) if code >= Code::CRASH => Event::Crash { last: code > Code::CRASH },
            Code(code) if code >= Code::STAND => Event::Stand { view: self.views[(code - Code::STAND) as usize] },
            Code(code) if code >= Code::RESTARTED => {
                let code = code - Code::RESTARTED;
                let incarnation = Incarnation(u64::from(code >> 4) + 1);
                Event::Restarted { peer: NodeId((code >> 1 & 7) as u8), incarnation, last: code & 1 == 1 }
            }
            Code(code) => {
                let Message { from, message, .. } = self.messages[(code / 2) as usize].clone();
                if code % 2 == 0 { Event::Receive { from, message } } else { Event::ReceiveLate { from, message } }
            }
        }
    }

    /// Computes a step. Panics of the core become findings.
    pub fn compute(&self, key: Key, around: &Surroundings) -> Vec<Computed> {
        self.results(&self.members[(key >> 32) as usize], Code(key as u32), around)
    }

    /// What a member does after an event.
    pub fn results(&self, member: &ExploredMember, code: Code, around: &Surroundings) -> Vec<Computed> {
        let results = member.after_guarded(&self.event(code), around);
        let computed = |(next, sent): (ExploredMember, Vec<(NodeId, PeerMessage)>)| {
            let from = next.id();
            let sent = sent.into_iter().map(|(to, message)| Message { from, to, message }.normal());
            let sent = sent.filter(Message::is_explored);
            let sent = sent.map(|message| (xxh3_64(format!("{message:?}").as_bytes()), message));
            Computed { canonical_form: next.hash(), sent: sent.collect(), member: next }
        };
        results.into_iter().map(computed).collect()
    }

    /// Enters the results of a step. Returns the members that were known already, each with the one known before.
    pub fn enter(
        &mut self,
        key: Key,
        results: Vec<Computed>,
        setup: &Setup,
        merged: &mut dyn FnMut(u32, ExploredMember),
    ) {
        let before = self.members[(key >> 32) as usize].record.clone();
        let first = self.outcomes.len() as u32;
        for Computed { member, canonical_form, sent } in results {
            let needs_check = member.finding.is_some()
                || member.record.accepted.len() > before.accepted.len()
                || member.record.committed.len() > before.committed.len()
                || member.record.executed.len() > before.executed.len();
            let mut sent: Vec<u32> = sent.into_iter().map(|(hash, message)| self.message(hash, message)).collect();
            sent.sort_unstable();
            sent.dedup();
            let next = match self.member_ids.get(&canonical_form) {
                Some(known) => {
                    merged(*known, member);
                    *known
                }
                None => self.member(canonical_form, member, setup),
            };
            self.outcomes.push(Outcome { next, sent: sent.into(), needs_check });
        }
        self.steps.insert(key, (first, self.outcomes.len() as u32 - first));
    }

    /// Enters a new member.
    pub fn member(&mut self, canonical_form: u64, member: ExploredMember, setup: &Setup) -> u32 {
        let id = self.members.len() as u32;
        let promised = member.promised();
        let is_next = |view: &View| view.node == member.id() && view.epoch() == promised.epoch() && *view > promised;
        // The leader at the end of an epoch opens the first round of the next one by itself.
        let is_renewal = member.opened.epoch() > Epoch::ZERO && member.opened.round_within() == 1;
        self.briefs.push(Brief {
            restarts: (member.incarnation().0 - 1) as u8,
            next_view: self.views.iter().position(is_next).map(|position| position as u8),
            strays: member.opened > View::ZERO && !is_renewal && !self.views.contains(&member.opened),
            writes: member.is_writing(),
            takes: member.open && !member.has_queue() && member.last().0 < u64::from(setup.indexes),
            leads: member.leads,
            calm: member.is_calm(),
            promised,
        });
        self.members.push(member);
        self.member_ids.insert(canonical_form, id);
        id
    }

    fn message(&mut self, hash: u64, message: Message) -> u32 {
        let (messages, topics) = (&mut self.messages, &mut self.topics);
        *self.message_ids.entry(hash).or_insert_with(|| {
            let Subject { kind, view, .. } = Subject::of(&message.message);
            topics.push(Topic { to: message.to.0, kind, view });
            messages.push(message);
            messages.len() as u32 - 1
        })
    }

    /// Enters the pool with these messages, in ascending order.
    pub fn enter_pool(&mut self, hash: u64, messages: &[u32]) -> u32 {
        let pools = &mut self.pools;
        *self.pool_ids.entry(hash).or_insert_with(|| {
            pools.push(Pool { messages: messages.into() });
            pools.len() as u32 - 1
        })
    }

    /// The pool with this hash.
    pub fn pool(&self, hash: u64) -> Option<u32> {
        self.pool_ids.get(&hash).copied()
    }

    /// For each member, those that follow from it in one step.
    pub fn follows(&self) -> BTreeMap<u32, BTreeSet<u32>> {
        let mut follows: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for (key, (first, count)) in &self.steps {
            let outcomes = &self.outcomes[*first as usize..(first + count) as usize];
            follows.entry((key >> 32) as u32).or_default().extend(outcomes.iter().map(|outcome| outcome.next));
        }
        follows
    }

    /// The number of steps computed.
    pub fn steps(&self) -> usize {
        self.steps.len()
    }

    /// The step in which a member receives a message. A leader that still hears its followers would not answer a higher
    /// `Prepare`, but open a view of its own. So it has lost them.
    pub fn receive(&self, member: u32, message: u32) -> Code {
        let (brief, topic) = (&self.briefs[member as usize], &self.topics[message as usize]);
        let is_higher = topic.view.is_some_and(|view| view > brief.promised);
        Code::receive(message, brief.leads && topic.kind == MessageKind::Prepare && is_higher)
    }

    pub fn kind(&self, message: u32) -> MessageKind {
        self.topics[message as usize].kind
    }

    /// Whether a message is about something that is over for ever at a member that has promised `view`.
    pub fn is_over(&self, message: u32, view: View) -> bool {
        let Topic { kind, view: about, .. } = self.topics[message as usize];
        let of_view = matches!(kind, MessageKind::Promise | MessageKind::Accepted);
        about.is_some_and(|about| about < view || about == view && of_view)
    }

    /// The receiver of a message, as an index in lists of members.
    pub fn receiver(&self, message: u32) -> usize {
        usize::from(self.topics[message as usize].to)
    }
}

impl Pool {
    pub fn contains(&self, message: u32) -> bool {
        self.messages.binary_search(&message).is_ok()
    }
}

/// Does not depend on the order.
pub fn pool_hash(messages: &[u32]) -> u64 {
    messages.iter().fold(0, |hash, message| hash.wrapping_add(mix(u64::from(*message) + 1)))
}

impl Message {
    /// Removes the round of a heartbeat. Only its acknowledgement would repeat it, and those are not explored.
    pub fn normal(mut self) -> Self {
        if let PeerMessage::Heartbeat { round, .. } = &mut self.message {
            *round = 1;
        }
        self
    }

    /// Whether the search decides when it arrives. Other messages are delivered at once, or left out.
    pub fn is_explored(&self) -> bool {
        match &self.message {
            PeerMessage::Hello(_)
            | PeerMessage::Launched(_)
            | PeerMessage::PreVote { .. }
            | PeerMessage::PreVoteReply { .. }
            | PeerMessage::HeartbeatAck { .. }
            | PeerMessage::Reject { .. } => false,
            PeerMessage::Heartbeat { commit_index, .. } => *commit_index > Index::ZERO,
            PeerMessage::Standing(standing) => standing.commit_index > Index::ZERO,
            PeerMessage::Fetch { nonce: (_, number), .. } => *number < FETCHES_MAX,
            _ => true,
        }
    }
}
