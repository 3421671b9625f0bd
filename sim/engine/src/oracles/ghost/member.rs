//! The ghost's model of one member: its durable state, and what it has told others in reliance on that state.
//!
//! Points in time are given as *events*: the ghost numbers the events of a run in the order in which it sees them.

use super::PropertyViolation;
use crate::oracle::Oracle;
use iosdb_core::{
    ConnectionId, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, SessionId, View,
    message::{ReadMode, Unknown},
};
use std::collections::BTreeMap;

/// One member, as seen through its disk and its messages.
#[derive(Clone, Debug)]
pub struct MemberModel {
    node: NodeId,
    /// The highest durable promise.
    pub promised: View,
    /// The highest promise that was ever durable. A lying disk may have lost it, but the candidate that received the
    /// promise still relies on it.
    pub highest_promise_ever: View,
    /// The highest promise and the highest accepted index that a recognized copy lacks. The member is still bound by
    /// them.
    pub forgotten_promise: View,
    pub forgotten_acceptance: Index,
    /// The highest durable promise for a view that the member itself owns.
    pub own_view_promised: View,
    /// The highest durable incarnation.
    pub incarnation: Incarnation,
    /// Whether a durable identity record says that the cluster has been bootstrapped.
    pub is_bootstrapped: bool,
    /// The last index that a durable snapshot covers.
    pub snapshot: Index,
    /// The index of the snapshot that the member has begun last, and whether memory has been short since then.
    pub begun_snapshot: (Index, bool),
    /// The highest commit index in a durable record.
    pub recorded_commit_index: Index,
    /// The highest index of a durable acceptance.
    pub accepted: Index,
    /// The id of the data directory that the member has announced.
    pub directory_id: Option<DataDirectoryId>,
    /// Whether this data directory was added to a running cluster. Such a directory votes only once a configuration
    /// change makes it a voter.
    pub has_joined: bool,
    /// The highest promise implied by any message that the member has sent. After sending that message, the member
    /// must accept nothing in lower views.
    pub promise_sent: View,
    /// For each reader and epoch: the number of the event at which this member last replied to the reader's
    /// `HighWaterAsk`.
    pub high_water_sent: BTreeMap<(NodeId, Epoch), u64>,
    /// For each view: the event at which its latest acknowledgement was sent. Acknowledgements wait for the disk, so
    /// one for an older view of the same leader can follow one for a newer view.
    pub heartbeat_acks: BTreeMap<View, u64>,
    /// The highest request number sent to a peer by any incarnation with this data directory.
    request_number: u64,
    /// The highest request number used with the member's earlier data directories. Responses to those requests may
    /// still arrive.
    inherited_request_number: Option<u64>,
    /// The values that this member has used in place of an incarnation in its requests as a learner, each with whether
    /// it was used with the current data directory.
    incarnation_aliases: BTreeMap<Incarnation, bool>,
    /// The last index covered by the cluster's initial state.
    base: Index,
    /// For each index above the base: the batch durably recorded as committed, and the event at which the record became
    /// durable.
    committed: Vec<Option<(Digest, u64)>>,
    /// The state of the current incarnation.
    pub volatile: VolatileState,
}

/// The state of one incarnation. It is reset at each start.
#[derive(Clone, Debug, Default)]
pub struct VolatileState {
    /// How often the member has started; zero before its first start.
    pub start_count: u64,
    /// The promise held in memory.
    pub promised: Option<View>,
    /// The promises of this incarnation, each with the event at which it was made. The first is the promise found on
    /// disk. Older promises are kept, because a promise is sent only once it is durable, and by then the member may
    /// have made newer ones. The event is kept, because a promise need not report records that became durable later.
    promises: Vec<(View, u64)>,
    /// The index up to which everything was executed.
    pub applied: Index,
    /// The last executed request: the index of its batch, and its position in that batch.
    pub executed: (Index, u32),
    /// The last view that the member led.
    pub last_led_view: Option<View>,
    /// The commit index at which the member last began to serve as the leader.
    pub window_opened_at: Index,
    /// The pending requests that close a session, keyed by connection and tag.
    pub closing_sessions: BTreeMap<(ConnectionId, u64), SessionId>,
    /// The event at which the member last relied on a lease.
    pub lease_used_at: Option<u64>,
    /// All reads that arrived before this event were confirmed while the member led an earlier view. The responses to
    /// these reads may be sent late, because a response waits until its client has received the earlier ones.
    pub reads_confirmed_before: u64,
    /// The latest read index from a leader covers all reads that arrived before this event.
    pub read_index_covers_before: u64,
    /// The nonce of the latest request for a read index, and the highest index executed anywhere before it.
    pub index_request: Option<((Incarnation, u64), Index)>,
    /// For each peer: the data directory in the last `Hello` that this member has received from it.
    pub peer_directories: BTreeMap<NodeId, DataDirectoryId>,
    /// For each peer and data directory: the incarnation whose `Hello` this member has accepted last.
    pub verified_incarnations: BTreeMap<(NodeId, Option<DataDirectoryId>), Incarnation>,
    /// Pending reads, keyed by connection, tag, and event of arrival. A client that has timed out may retry the same
    /// read, perhaps in another mode.
    reads: BTreeMap<(ConnectionId, u64, u64), PendingRead>,
}

/// A read that has not been served yet, with the state of the cluster when the read arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingRead {
    pub mode: ReadMode,
    /// The event at which the read arrived.
    pub arrival_event: u64,
    /// The highest index that any member had executed.
    pub executed: Index,
    /// The epoch of the member that received the read.
    pub epoch: Epoch,
    /// The highest index that the receiving member had accepted; zero if its log was incomplete.
    pub accepted: Index,
}

impl VolatileState {
    /// The first event at which the member promised `view` or a higher view.
    pub fn promised_at(&self, view: View) -> u64 {
        let later = self.promises.iter().find(|(promised, _)| *promised >= view).or(self.promises.last());
        later.map_or(0, |(_, event)| *event)
    }

    /// Records the arrival of a read.
    pub fn add_read(&mut self, connection: ConnectionId, tag: u64, read: PendingRead) {
        self.reads.insert((connection, tag, read.arrival_event), read);
    }

    /// Records the rejection of a read. If the client has retried the read, the latest copy is removed, because an
    /// earlier copy may still be served. If the copies have different modes, it is unknown which one was rejected, and
    /// nothing is removed.
    pub fn reject_read(&mut self, connection: ConnectionId, tag: u64) {
        let copies = self.pending_reads(connection, tag);
        if let Some(last) = copies.last().filter(|last| copies.iter().all(|read| read.mode == last.mode)) {
            self.reads.remove(&(connection, tag, last.arrival_event));
        }
    }

    /// The pending copies of a read, oldest first. A response may belong to any of them.
    pub fn pending_reads(&self, connection: ConnectionId, tag: u64) -> Vec<PendingRead> {
        let range = (connection, tag, 0)..=(connection, tag, u64::MAX);
        self.reads.range(range).map(|(_, read)| *read).collect()
    }

    /// Removes a read that has been served.
    pub fn complete_read(&mut self, connection: ConnectionId, tag: u64, read: PendingRead) {
        self.reads.remove(&(connection, tag, read.arrival_event));
    }
}

/// A node's statement about one index, after a restart or in a promise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportedEntry {
    pub index: Index,
    /// The batch that the node holds, and the view in which the node accepted it.
    pub accepted: Option<(View, Digest)>,
    /// Whether the node knows that the batch is committed.
    pub committed: bool,
    /// A newer record at this index whose batch is lost, while its header is readable.
    pub unknown: Option<Unknown>,
    /// Whether the node is certain that it has lost no newer record at this index.
    pub certain: bool,
}

impl MemberModel {
    /// A member with an empty disk.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            promised: View::ZERO,
            highest_promise_ever: View::ZERO,
            forgotten_promise: View::ZERO,
            forgotten_acceptance: Index::ZERO,
            own_view_promised: View::ZERO,
            incarnation: Incarnation::default(),
            is_bootstrapped: false,
            snapshot: Index::ZERO,
            begun_snapshot: (Index::ZERO, false),
            recorded_commit_index: Index::ZERO,
            accepted: Index::ZERO,
            directory_id: None,
            has_joined: false,
            promise_sent: View::ZERO,
            high_water_sent: BTreeMap::new(),
            heartbeat_acks: BTreeMap::new(),
            request_number: 0,
            inherited_request_number: None,
            incarnation_aliases: BTreeMap::new(),
            base: Index::ZERO,
            committed: Vec::new(),
            volatile: VolatileState::default(),
        }
    }

    /// Records that the member starts with a durable snapshot at index `base`.
    pub fn begin(&mut self, base: Index) {
        self.base = base;
        self.snapshot = base;
    }

    /// The model after the member's data directory is replaced by an empty one. Messages that the member sent while it
    /// had the old directory still count.
    pub fn with_new_disk(&self) -> Self {
        let Self { node, highest_promise_ever: promised_ever, base, ref high_water_sent, ref heartbeat_acks, .. } =
            *self;
        let high_water_sent = high_water_sent.clone();
        let heartbeat_acks = heartbeat_acks.clone();
        let inherited_request_number = self.inherited_request_number.max(Some(self.request_number));
        Self {
            highest_promise_ever: promised_ever,
            base,
            has_joined: true,
            high_water_sent,
            heartbeat_acks,
            inherited_request_number,
            incarnation_aliases: self.incarnation_aliases.keys().map(|alias| (*alias, false)).collect(),
            ..Self::new(node)
        }
    }

    /// Records the number of a request to a peer, and checks that it is above all numbers used with earlier data
    /// directories. That is necessary because a response is matched to its request only by this number and an
    /// incarnation, and incarnations start over in each new directory.
    ///
    /// A learner may repeat numbers. In place of its incarnation it then sends an alias: a value above `u32::MAX`,
    /// which is too high to be a count of starts. No earlier directory may have used the same alias.
    pub fn record_request_number(
        &mut self,
        (incarnation, number): (Incarnation, u64),
    ) -> Result<(), PropertyViolation> {
        if incarnation.0 > u64::from(u32::MAX) {
            let is_own = *self.incarnation_aliases.entry(incarnation).or_insert(true);
            if is_own {
                return Ok(());
            }
            return Err((Oracle::Epoch, format!("{} sends a request under the name of its earlier disk", self.node)));
        }
        self.request_number = self.request_number.max(number);
        match self.inherited_request_number.filter(|highest| number <= *highest) {
            None => Ok(()),
            Some(highest) => Err((
                Oracle::Epoch,
                format!("{} sends request {number}, but its earlier disk used numbers up to {highest}", self.node),
            )),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Records that an identity record became durable.
    pub fn record_identity(&mut self, promised: View, incarnation: Incarnation) {
        self.promised = self.promised.max(promised);
        self.highest_promise_ever = self.highest_promise_ever.max(promised);
        if promised.node == self.node {
            self.own_view_promised = self.own_view_promised.max(promised);
        }
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Rolls the durable state and `promise_sent` back to `before`. The model keeps everything else that it knows about
    /// the messages sent since then.
    pub fn forget(&mut self, before: MemberModel) {
        let MemberModel { promised, snapshot, recorded_commit_index, accepted, promise_sent, committed, .. } = before;
        self.promised = promised;
        self.snapshot = snapshot;
        self.recorded_commit_index = recorded_commit_index;
        self.accepted = accepted;
        self.promise_sent = promise_sent;
        self.committed = committed;
    }

    /// Records that a commit record became durable. The ghost's log has already checked the index and the batch.
    pub fn commit(&mut self, index: Index, digest: Digest, event: u64) {
        let slot =
            usize::try_from(index.0 - self.base.0 - 1).expect("the ghost's log has checked that the index is in range");
        if self.committed.len() <= slot {
            self.committed.resize(slot + 1, None);
        }
        self.committed[slot].get_or_insert((digest, event));
    }

    /// The batch that the member has durably recorded as committed.
    pub fn committed(&self, index: Index) -> Option<Digest> {
        self.committed_as_of(index, u64::MAX)
    }

    /// The batch that the member had durably recorded as committed at the time of `event`.
    pub fn committed_as_of(&self, index: Index, event: u64) -> Option<Digest> {
        let slot = usize::try_from(index.0.checked_sub(self.base.0 + 1)?).ok()?;
        let (digest, since) = (*self.committed.get(slot)?)?;
        (since <= event).then_some(digest)
    }

    /// Records the start of a new incarnation, and checks `promised` and `incarnation` against the durable values.
    pub fn open(&mut self, promised: View, incarnation: Incarnation, event: u64) -> Result<(), PropertyViolation> {
        let node = self.node;
        let start_count = self.volatile.start_count + 1;
        self.volatile = VolatileState {
            start_count,
            promised: Some(promised),
            promises: vec![(promised, event)],
            ..VolatileState::default()
        };
        if promised < self.promised {
            let durable = self.promised;
            return Err((
                Oracle::Promise,
                format!(
                    "{node} starts with a promise of view {promised}, but its promise of view {durable} was durable"
                ),
            ));
        }
        // A retired disk keeps the number that marks it, and sends nothing.
        if incarnation <= self.incarnation && !incarnation.is_retired() {
            let durable = self.incarnation;
            return Err((
                Oracle::Promise,
                format!("{node} opens as incarnation {incarnation}; {durable} was durable before"),
            ));
        }
        Ok(())
    }

    /// Records a promise made in memory, and checks that it is not below the previous one.
    pub fn promise(&mut self, view: View, event: u64) -> Result<(), PropertyViolation> {
        match self.volatile.promised {
            Some(higher) if view < higher => {
                Err((Oracle::Promise, format!("{} promises {view} after {higher}", self.node)))
            }
            _ => {
                self.volatile.promised = Some(view);
                self.volatile.promises.push((view, event));
                Ok(())
            }
        }
    }

    /// Checks that the promise of `view` is durable when a message that relies on it is sent. `message_kind` names that
    /// message in the text of the violation.
    pub fn check_promise_durable(&mut self, view: View, message_kind: &str) -> Result<(), PropertyViolation> {
        if view > self.promised {
            let node = self.node;
            let durable = self.promised;
            return Err((
                Oracle::Promise,
                format!("{node} sends {message_kind} of {view} while only the promise of {durable} is durable"),
            ));
        }
        self.promise_sent = self.promise_sent.max(view);
        Ok(())
    }

    /// Records the execution of a batch, and checks that it is the next in order.
    pub fn record_execution(&mut self, index: Index) -> Result<(), PropertyViolation> {
        if index != self.volatile.applied.next() {
            let node = self.node;
            let applied = self.volatile.applied;
            return Err((Oracle::Application, format!("{node} executes index {index} right after index {applied}")));
        }
        self.volatile.applied = index;
        Ok(())
    }

    /// Records that the state was restored from a snapshot, and checks that the applied index grows.
    pub fn restore(&mut self, index: Index) -> Result<(), PropertyViolation> {
        if index <= self.volatile.applied {
            let node = self.node;
            let applied = self.volatile.applied;
            return Err((Oracle::Application, format!("{node} goes from {applied} back to a snapshot of {index}")));
        }
        self.volatile.applied = index;
        Ok(())
    }

    /// Records the execution of a request, and checks that it comes after the previous one in the log.
    pub fn execute(&mut self, index: Index, position: u32) -> Result<(), PropertyViolation> {
        let node = self.node;
        let (last, last_position) = self.volatile.executed;
        if (last, last_position) >= (index, position) && last != Index::ZERO {
            return Err((
                Oracle::Once,
                format!("{node} executes request {position} of {index} after request {last_position} of {last}"),
            ));
        }
        self.volatile.executed = (index, position);
        Ok(())
    }
}

/// The durable records at one index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DurableEntry {
    /// The acceptance with the highest view. The node must report it.
    pub accepted: Option<(View, Digest)>,
    /// The batch recorded as committed.
    pub committed: Option<Digest>,
}

impl DurableEntry {
    /// Whether a node's report includes these records, or admits that they may be lost. `loss` is true if the node
    /// reports that its log is incomplete.
    pub fn agrees_with(&self, reported: Option<ReportedEntry>, loss: bool) -> bool {
        if self.committed.is_none() && self.accepted.is_none() {
            return true;
        }
        let Some(reported) = reported else { return loss };
        if loss && !reported.certain {
            return true;
        }
        if let Some(committed) = self.committed {
            let has_same_batch = reported.accepted.is_some_and(|(_, digest)| digest == committed);
            if reported.committed && has_same_batch || reported.unknown.is_some_and(|unknown| unknown.committed) {
                return true;
            }
            // After a loss the commit record may be missing. The same batch must still be reported, either as accepted
            // or as a record of which only the header is readable. The code below checks that the reported view is not
            // lower than that of the durable acceptance.
            let is_reported = has_same_batch || reported.unknown.is_some_and(|unknown| unknown.digest == committed);
            if !(loss && is_reported) {
                return false;
            }
        }
        let Some((view, digest)) = self.accepted else { return true };
        reported.committed
            || reported.unknown.is_some_and(|unknown| unknown.committed || unknown.view >= view)
            || reported.accepted.is_some_and(|(newer, other)| newer > view || newer == view && other == digest)
    }
}

impl std::fmt::Display for DurableEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.committed, self.accepted) {
            (Some(digest), _) => write!(f, "committed batch {digest}"),
            (None, Some((view, digest))) => write!(f, "accepted batch {digest} in view {view}"),
            (None, None) => f.write_str("nothing"),
        }
    }
}

/// Describes a node's statement about one index, for an error message.
pub fn describe(reported: Option<ReportedEntry>) -> String {
    let Some(reported) = reported else { return "absent".to_string() };
    let mut text = match reported.accepted {
        Some((_, digest)) if reported.committed => format!("committed batch {digest}"),
        Some((view, digest)) => format!("accepted batch {digest} in view {view}"),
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
    fn loss_excuses_a_missing_commit_but_not_a_missing_acceptance() {
        let view = |round| View { round, node: NodeId(0) };
        let this = Digest(1);
        let other = Digest(2);
        let durable = DurableEntry { accepted: Some((view(2), this)), committed: Some(this) };
        let reported = |round, digest, committed, certain| {
            Some(ReportedEntry {
                index: Index(1),
                accepted: Some((view(round), digest)),
                committed,
                unknown: None,
                certain,
            })
        };
        for (entry, loss, agrees) in [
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
            assert_eq!(durable.agrees_with(entry, loss), agrees, "{entry:?} loss={loss}");
        }
    }
}
