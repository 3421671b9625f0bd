//! The durable state of one member, and the statements it has made that rely on it.

use super::Finding;
use crate::oracle::Oracle;
use iosdb_core::{
    ConnectionId, Digest, DiskNonce, Epoch, Incarnation, Index, NodeId, View,
    message::{ReadMode, Unknown},
};
use std::collections::BTreeMap;

/// One member, as seen through its disk and its messages.
#[derive(Clone, Debug)]
pub struct MemberFacts {
    node: NodeId,
    /// The highest durable promise.
    pub promised: View,
    /// The highest promise that was ever durable. A lying disk may have lost it, but the candidate that received it
    /// still relies on it.
    pub pledged: View,
    /// The highest durable promise of a view of its own.
    pub stood: View,
    /// The highest durable incarnation.
    pub incarnation: Incarnation,
    /// The index up to which a durable snapshot covers everything.
    pub snapshot: Index,
    /// The highest commit index in a durable record.
    pub recorded: Index,
    /// The highest index of a durable acceptance.
    pub accepted: Index,
    /// The disk id that it has announced.
    pub nonce: Option<DiskNonce>,
    /// Whether that disk has joined the running cluster. It votes once a change names it.
    pub joined: bool,
    /// The highest view for which it has sent a message that implies its promise. It must accept nothing in lower views
    /// afterwards.
    pub vouched: View,
    /// For each reader and epoch: the event at which the latest answer to its `HighWaterAsk` was sent.
    pub reach_reported: BTreeMap<(NodeId, Epoch), u64>,
    /// For each leader: the view of the latest heartbeat acknowledgement, and the event at which it was sent.
    pub followed: BTreeMap<NodeId, (View, u64)>,
    /// The highest number of a question to a peer, in any incarnation of this disk.
    question: u64,
    /// The same for the disks that this one has replaced. Answers to their questions may still arrive.
    inherited_question: Option<u64>,
    /// The index with whose state the cluster began.
    base: Index,
    /// For each index above the base: the batch durably recorded as committed, and the event since which it is.
    committed: Vec<Option<(Digest, u64)>>,
    /// The current incarnation.
    pub volatile: Volatile,
}

/// State that lasts from one start to the next.
#[derive(Clone, Debug, Default)]
pub struct Volatile {
    /// The number of starts; zero before the first.
    pub number: u64,
    /// The promise held in memory.
    pub promised: Option<View>,
    /// The promises of this incarnation with the event at which each was made, starting with the one found on disk. A
    /// promise waits for its own sync and may leave long after the next one was made. It need not include anything that
    /// became durable after it was made.
    bound: Vec<(View, u64)>,
    /// The index up to which everything was executed.
    pub applied: Index,
    /// The last executed request: index and position.
    pub executed: (Index, u32),
    /// The last view that it led.
    pub led: Option<View>,
    /// The event at which it last relied on a lease.
    pub leased: Option<u64>,
    /// All reads that arrived before this event were confirmed in a view that it led before the last one. Their answers
    /// may wait until their clients have read others.
    pub confirmed: u64,
    /// All reads that arrived before this event are covered by the latest read index from a leader.
    pub referred: u64,
    /// Reads that have arrived and are not answered: connection, tag, and event of arrival. A client that has stopped
    /// waiting may repeat the same read, perhaps in another mode.
    reads: BTreeMap<(ConnectionId, u64, u64), AskedRead>,
}

/// The state of the cluster when a read arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AskedRead {
    pub mode: ReadMode,
    /// The event of its arrival.
    pub at: u64,
    /// The highest index that any member had executed.
    pub executed: Index,
    /// The epoch of the member that it arrived at.
    pub epoch: Epoch,
    /// The highest index that this member had accepted; zero if its log was incomplete.
    pub accepted: Index,
}

impl Volatile {
    /// The event at which the promise of `view`, or a later one that covers it, was made.
    pub fn promised_at(&self, view: View) -> u64 {
        let later = self.bound.iter().find(|(bound, _)| *bound >= view).or(self.bound.last());
        later.map_or(0, |(_, event)| *event)
    }

    /// A read arrives.
    pub fn ask(&mut self, connection: ConnectionId, tag: u64, asked: AskedRead) {
        self.reads.insert((connection, tag, asked.at), asked);
    }

    /// A read is refused. This removes its latest copy, because an earlier one may still be answered. If the copies
    /// have different modes, it is unknown which one was refused, and nothing is removed.
    pub fn refuse(&mut self, connection: ConnectionId, tag: u64) {
        let waiting = self.asked(connection, tag);
        if let Some(last) = waiting.last().filter(|last| waiting.iter().all(|read| read.mode == last.mode)) {
            self.reads.remove(&(connection, tag, last.at));
        }
    }

    /// The unanswered copies of a read, oldest first. An answer may belong to any of them.
    pub fn asked(&self, connection: ConnectionId, tag: u64) -> Vec<AskedRead> {
        let range = (connection, tag, 0)..=(connection, tag, u64::MAX);
        self.reads.range(range).map(|(_, asked)| *asked).collect()
    }

    /// A read is answered.
    pub fn answer(&mut self, connection: ConnectionId, tag: u64, asked: AskedRead) {
        self.reads.remove(&(connection, tag, asked.at));
    }
}

/// A node's statement about one index, after a restart or in a promise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Statement {
    pub index: Index,
    /// The batch it holds and the view of its acceptance.
    pub accepted: Option<(View, Digest)>,
    /// Whether it knows that the batch is committed.
    pub committed: bool,
    /// A newer record of which only the id is readable.
    pub unknown: Option<Unknown>,
    /// Whether nothing newer can have been lost.
    pub certain: bool,
}

impl MemberFacts {
    /// A member with an empty disk.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            promised: View::ZERO,
            pledged: View::ZERO,
            stood: View::ZERO,
            incarnation: Incarnation::default(),
            snapshot: Index::ZERO,
            recorded: Index::ZERO,
            accepted: Index::ZERO,
            nonce: None,
            joined: false,
            vouched: View::ZERO,
            reach_reported: BTreeMap::new(),
            followed: BTreeMap::new(),
            question: 0,
            inherited_question: None,
            base: Index::ZERO,
            committed: Vec::new(),
            volatile: Volatile::default(),
        }
    }

    /// It begins with a durable snapshot of this index.
    pub fn begin(&mut self, base: Index) {
        (self.base, self.snapshot) = (base, base);
    }

    /// The member with an empty disk that joins in place of its disk. What the old one has said remains said.
    pub fn successor(&self) -> Self {
        let Self { node, pledged, base, ref reach_reported, ref followed, .. } = *self;
        let (reach_reported, followed) = (reach_reported.clone(), followed.clone());
        let inherited_question = self.inherited_question.max(Some(self.question));
        Self { pledged, base, joined: true, reach_reported, followed, inherited_question, ..Self::new(node) }
    }

    /// It sends a question whose answer names only this number and an incarnation. Each disk counts its incarnations
    /// from the start, so the number must be above those of earlier disks.
    pub fn ask(&mut self, number: u64) -> Result<(), Finding> {
        self.question = self.question.max(number);
        match self.inherited_question.filter(|highest| number <= *highest) {
            None => Ok(()),
            Some(highest) => Err((
                Oracle::Epoch,
                format!("{} asks question {number}; a disk that it replaces has asked up to {highest}", self.node),
            )),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Its identity record became durable.
    pub fn identify(&mut self, promised: View, incarnation: Incarnation) {
        self.promised = self.promised.max(promised);
        self.pledged = self.pledged.max(promised);
        if promised.node == self.node {
            self.stood = self.stood.max(promised);
        }
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Sets the durable state back to `before`. Statements made since then remain.
    pub fn forget(&mut self, before: MemberFacts) {
        let MemberFacts { promised, snapshot, recorded, accepted, vouched, committed, .. } = before;
        (self.promised, self.snapshot, self.recorded) = (promised, snapshot, recorded);
        (self.accepted, self.vouched, self.committed) = (accepted, vouched, committed);
    }

    /// A commit record became durable. The log has already checked the index and the batch.
    pub fn commit(&mut self, index: Index, digest: Digest, event: u64) {
        let slot = usize::try_from(index.0 - self.base.0 - 1).expect("the log bounds indexes");
        if self.committed.len() <= slot {
            self.committed.resize(slot + 1, None);
        }
        self.committed[slot].get_or_insert((digest, event));
    }

    /// The batch that it has durably recorded as committed.
    pub fn committed(&self, index: Index) -> Option<Digest> {
        self.committed_by(index, u64::MAX)
    }

    /// The batch that it had durably recorded as committed by this event.
    pub fn committed_by(&self, index: Index, event: u64) -> Option<Digest> {
        let slot = usize::try_from(index.0.checked_sub(self.base.0 + 1)?).ok()?;
        let (digest, since) = (*self.committed.get(slot)?)?;
        (since <= event).then_some(digest)
    }

    /// A new incarnation begins.
    pub fn open(&mut self, promised: View, incarnation: Incarnation, event: u64) -> Result<(), Finding> {
        let node = self.node;
        let number = self.volatile.number + 1;
        self.volatile =
            Volatile { number, promised: Some(promised), bound: vec![(promised, event)], ..Volatile::default() };
        if promised < self.promised {
            let durable = self.promised;
            return Err((Oracle::Promise, format!("{node} opens with promise {promised}; {durable} was durable")));
        }
        if incarnation <= self.incarnation {
            let durable = self.incarnation;
            return Err((
                Oracle::Promise,
                format!("{node} opens as incarnation {incarnation}; {durable} was durable before"),
            ));
        }
        Ok(())
    }

    /// The member makes a promise in memory.
    pub fn promise(&mut self, view: View, event: u64) -> Result<(), Finding> {
        match self.volatile.promised {
            Some(higher) if view < higher => {
                Err((Oracle::Promise, format!("{} promises {view} after {higher}", self.node)))
            }
            _ => {
                self.volatile.promised = Some(view);
                self.volatile.bound.push((view, event));
                Ok(())
            }
        }
    }

    /// A message leaves that relies on the promise of `view`. `what` names the message.
    pub fn vouch(&mut self, view: View, what: &str) -> Result<(), Finding> {
        if view > self.promised {
            let (node, durable) = (self.node, self.promised);
            return Err((
                Oracle::Promise,
                format!("{node} sends {what} of {view} while only the promise of {durable} is durable"),
            ));
        }
        self.vouched = self.vouched.max(view);
        Ok(())
    }

    /// A batch was executed.
    pub fn apply(&mut self, index: Index) -> Result<(), Finding> {
        if index != self.volatile.applied.next() {
            let (node, applied) = (self.node, self.volatile.applied);
            return Err((Oracle::Application, format!("{node} executes {index} right after {applied}")));
        }
        self.volatile.applied = index;
        Ok(())
    }

    /// The state was restored from a snapshot.
    pub fn restore(&mut self, index: Index) -> Result<(), Finding> {
        if index <= self.volatile.applied {
            let (node, applied) = (self.node, self.volatile.applied);
            return Err((Oracle::Application, format!("{node} goes from {applied} back to a snapshot of {index}")));
        }
        self.volatile.applied = index;
        Ok(())
    }

    /// A request was executed.
    pub fn execute(&mut self, index: Index, position: u32) -> Result<(), Finding> {
        let (node, (last, before)) = (self.node, self.volatile.executed);
        if (last, before) >= (index, position) && last != Index::ZERO {
            return Err((
                Oracle::Once,
                format!("{node} executes request {position} of {index} after request {before} of {last}"),
            ));
        }
        self.volatile.executed = (index, position);
        Ok(())
    }
}

/// The durable records at one index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The relevant acceptance with the highest view.
    pub accepted: Option<(View, Digest)>,
    /// The batch recorded as committed.
    pub committed: Option<Digest>,
}

impl Held {
    /// Whether an answer includes this record, or admits that it may be lost.
    pub fn agrees_with(&self, reported: Option<Statement>, loss: bool) -> bool {
        if self.committed.is_none() && self.accepted.is_none() {
            return true;
        }
        let Some(reported) = reported else { return loss };
        if loss && !reported.certain {
            return true;
        }
        if let Some(committed) = self.committed {
            let same = reported.accepted.is_some_and(|(_, digest)| digest == committed);
            if reported.committed && same || reported.unknown.is_some_and(|unknown| unknown.committed) {
                return true;
            }
            // After a loss the commit record may be missing. The same batch must still be reported, as accepted or as a
            // record of which only the id is readable, and, as checked below, not in a lower view than its durable
            // acceptance. The second form was misjudged in `scenarios/commit-lost-after-its-batch-rotted.ios`.
            let is_named = same || reported.unknown.is_some_and(|unknown| unknown.digest == committed);
            if !(loss && is_named) {
                return false;
            }
        }
        let Some((view, digest)) = self.accepted else { return true };
        reported.committed
            || reported.unknown.is_some_and(|unknown| unknown.committed || unknown.view >= view)
            || reported.accepted.is_some_and(|(newer, other)| newer > view || newer == view && other == digest)
    }
}

impl std::fmt::Display for Held {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.committed, self.accepted) {
            (Some(digest), _) => write!(f, "committed {digest}"),
            (None, Some((view, digest))) => write!(f, "accepted {digest} in {view}"),
            (None, None) => f.write_str("nothing"),
        }
    }
}

/// Describes a node's statement.
pub fn describe(reported: Option<Statement>) -> String {
    let Some(reported) = reported else { return "absent".to_string() };
    let mut text = match reported.accepted {
        Some((_, digest)) if reported.committed => format!("committed {digest}"),
        Some((view, digest)) => format!("accepted {digest} in {view}"),
        None => "without a batch".to_string(),
    };
    if let Some(unknown) = reported.unknown {
        text.push_str(&format!(", unknown {} of {}", unknown.digest, unknown.view));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_may_be_forgotten_with_a_loss_and_a_vote_never() {
        let view = |round| View { round, node: NodeId(0) };
        let (this, other) = (Digest(1), Digest(2));
        let held = Held { accepted: Some((view(2), this)), committed: Some(this) };
        let reported = |round, digest, committed, certain| {
            Some(Statement {
                index: Index(1),
                accepted: Some((view(round), digest)),
                committed,
                unknown: None,
                certain,
            })
        };
        for (entry, loss, truthful) in [
            (reported(2, this, true, true), false, true),
            (reported(2, this, false, true), false, false),
            (reported(2, this, false, true), true, true),
            (reported(3, this, false, true), true, true),
            (reported(1, this, false, true), true, false),
            (reported(1, this, false, false), true, true),
            (reported(3, other, false, true), true, false),
            (None, true, true),
            (None, false, false),
        ] {
            assert_eq!(held.agrees_with(entry, loss), truthful, "{entry:?} loss={loss}");
        }
    }
}
