//! The messages between members.

use crate::{
    batch::Batch,
    caller::Caller,
    configuration::{Change, binary::BinaryInfo, capacity::Capacity, feature_level, membership::Addresses},
    ids::{ClusterId, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, Revision, View},
    message::{
        SnapshotMeta, StartupOptions,
        lineage::{CopyReply, Lineage, RecoveredVotes, Sighting, Start},
    },
    outline::Outline,
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};

/// A message from one member to another. `P` is the type that represents a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PeerMessage<P = Batch> {
    /// The first message on every link, repeated until the receiver responds: the sender's id, data directory and
    /// incarnation.
    Hello(Box<Hello>),
    /// The sender rejects a link to the node with this data directory and incarnation.
    Refused { directory_id: DataDirectoryId, incarnation: Incarnation, reason: LinkRejection },
    /// Pre-vote: asks whether the receiver would promise `view`. Changes no state.
    PreVote {
        /// The view for which the sender will be a candidate if the pre-vote succeeds.
        view: View,
        commit_index: Index,
    },
    /// The reply to `PreVote`.
    PreVoteReply {
        /// From the request.
        view: View,
        /// Whether the sender of this reply also believes that the leader has failed.
        missing_leader: bool,
        /// Whether the sender can lead, and has committed many entries that the receiver lacks.
        is_far_ahead: bool,
        /// The highest view that the sender has promised.
        promised: View,
    },
    /// Phase 1: asks the receiver to promise `view`, and to report its log from `from` on.
    Prepare {
        /// The candidate's view.
        view: View,
        /// The first index requested. Later chunks are requested with a higher `from`.
        from: Index,
        prefix: Prefix,
    },
    /// One chunk of the reply to `Prepare`: everything that the sender holds in `from..to`.
    Promise(Box<Promise<P>>),
    /// Rejects a message of an old view.
    Reject {
        /// The rejected view.
        view: View,
        /// The highest view that the sender has promised.
        promised: View,
    },
    /// Phase 2: asks the receiver to store `batch` at `index`.
    Accept {
        view: View,
        index: Index,
        batch: P,
        /// The leader's commit index at the time of its proposal, even if a delegate sends the message.
        commit_index: Index,
        /// The replica that counts the acceptances: the leader or its delegate.
        coordinator: NodeId,
    },
    /// Phase 2: the batch is durable at the sender.
    Accepted {
        view: View,
        index: Index,
        digest: Digest,
        /// The sender's incarnation.
        incarnation: Incarnation,
    },
    /// A phase 2 quorum has accepted this batch.
    Chosen { view: View, index: Index, digest: Digest },
    /// The leader's heartbeat.
    Heartbeat {
        view: View,
        /// The heartbeat's sequence number within its view. Acknowledgements echo it.
        number: u64,
        /// The leader's commit index; zero until it has committed the entries that it recovered in phase 1.
        commit_index: Index,
        prefix: Prefix,
    },
    /// Acknowledges a heartbeat: the sender follows `view`.
    HeartbeatAck {
        view: View,
        /// The number of the acknowledged heartbeat. The message also acknowledges all earlier heartbeats.
        number: u64,
        /// Set if the sender's log is incomplete or has an unreadable record. To repair the log, everything up to this
        /// index must be committed. The special value `Some(Index::ZERO)` means that the sender is waiting for a
        /// snapshot, and so cannot lead.
        incomplete_until: Option<Index>,
        /// Whether the sender would take over now: its disk works, it has its state, and its links reach both quorums.
        can_lead: bool,
        /// The sender's newest checkpoint: an index, and the state hash after it. Boxed, like all large and rare
        /// fields, because every message takes as much memory as the largest one.
        checkpoint: Option<Box<(Index, u64)>>,
        prefix: Prefix,
    },
    /// Asks for the committed entries in `from..=to`.
    Fetch {
        /// Identifies the request: the sender's incarnation and a counter.
        nonce: (Incarnation, u64),
        /// The first missing index.
        from: Index,
        /// The last missing index.
        to: Index,
        /// The reply may have this many times the entries and bytes that the [`Limits`](crate::Limits) allow for one
        /// chunk. Zero asks for a snapshot instead.
        chunks: u8,
        prefix: Prefix,
    },
    /// The reply to `Fetch`: the entries that the sender knows to be committed, in order, possibly with gaps.
    Entries {
        /// From the request.
        nonce: (Incarnation, u64),
        /// The sender's view and commit index, if it is the leader and has begun to accept requests.
        leader_state: Option<Box<(View, Index)>>,
        /// Indexes and batches.
        entries: Vec<(Index, P)>,
    },
    /// Asks a delegate to run phase 2 for this proposal. The batch for a given view and index never changes.
    Delegate {
        /// The view that the sender leads.
        view: View,
        index: Index,
        batch: P,
        /// The sender's commit index.
        commit_index: Index,
    },
    /// Asks the leader to propose the commands of the sender's clients.
    Forward {
        /// Identifies the request: the sender's incarnation and a counter.
        nonce: (Incarnation, u64),
        /// The commands. The batch's timestamp is unused.
        batch: P,
        forward_options: Box<ForwardOptions>,
    },
    /// The reply to `Forward`, for some of its commands.
    Forwarded {
        /// From the request.
        nonce: (Incarnation, u64),
        outcome: ForwardOutcome,
    },
    /// Asks for the receiver's high-water mark, that is, how far its log extends. Used for a quorum read.
    HighWaterAsk {
        /// Identifies the request: the sender's incarnation and a counter.
        nonce: (Incarnation, u64),
        prefix: Prefix,
    },
    /// The reply to `HighWaterAsk`.
    HighWater {
        /// From the request.
        nonce: (Incarnation, u64),
        /// The highest index that the sender has accepted or knows to be chosen.
        highest_index: Index,
        /// Everything up to here is chosen.
        commit_index: Index,
        /// The highest view that the sender has promised.
        view: View,
        prefix: Prefix,
    },
    /// The sender has stopped leading, and asks the receiver to start a candidacy now, without a pre-vote.
    Transfer {
        /// The view that the sender led.
        view: View,
    },
    /// The sender has lost its state, and asks for a snapshot.
    SnapshotAsk {
        /// The snapshot must include at least this index.
        above: Index,
    },
    /// Offers the sender's newest snapshot, because the entries that the receiver asked for have been compacted away.
    SnapshotOffer { meta: SnapshotMeta },
    /// Asks for block `next` of a snapshot. Several such requests may be in flight.
    SnapshotAck { meta: SnapshotMeta, next: u64 },
    /// One block of a snapshot.
    SnapshotChunk { meta: Box<SnapshotMeta>, number: u64, data: Bytes },
    /// The leader reports that the receiver's state differed from the state on which the leader and a majority of the
    /// members agree.
    Diverged {
        /// The index after which the states were compared.
        index: Index,
        /// The hash of the leader's state after that index.
        state_hash: u64,
    },
    /// The sender has transferred its leadership, and releases its lease.
    Released {
        /// The view that the sender led.
        view: View,
    },
    /// Read index: asks the leader up to which index the log must be applied to serve a read that arrives now.
    ReadIndexAsk {
        /// Identifies the request: the sender's incarnation and a counter.
        nonce: (Incarnation, u64),
        /// The sender's promise, or zero for a learner. The request acknowledges the leader of that view.
        promised: View,
        prefix: Prefix,
    },
    /// The reply to `ReadIndexAsk`.
    ReadIndex {
        /// From the request.
        nonce: (Incarnation, u64),
        /// The read index. A phase 2 quorum or a lease confirmed it after the request was sent. `None` if the sender
        /// does not lead.
        index: Option<Index>,
        /// The leader's current log time.
        time: Time,
        prefix: Prefix,
    },
    /// Reports the sender's startup options. Sent once on each link.
    Launched(Box<StartupOptions>),
    /// The sender's [`PeerStatus`], sent periodically on links where the sender or the receiver has no vote. A member
    /// that cannot lead also sends it in place of a pre-vote.
    Standing(Box<PeerStatus>),
    /// Like `Accept`, but with only the batch's digest, for a receiver that may have the batch already. This message
    /// never overtakes an earlier message that carries the batch.
    AcceptDigest(Box<AcceptDigest>),
    /// The reply to `AcceptDigest` from a member that lacks the batch.
    Missing {
        view: View,
        index: Index,
        /// From the request.
        attempt: u32,
    },
    /// A candidate asks for batches that were omitted from promises. If `wanted` is empty, the message only shows
    /// that the candidate is alive.
    BatchesAsk { view: View, wanted: Vec<(Index, Digest)> },
    /// The reply to `BatchesAsk`: the requested batches that the sender holds, up to a size limit. The batches may be
    /// uncommitted.
    Batches { batches: Vec<(Index, P)> },
    /// Asks for a `ProbeAck`.
    Probe(Probe),
    /// Echoes a probe. The echo never overtakes bulk data that the sender has sent before.
    ProbeAck(Probe),
    /// Asks the leader for a change of the configuration, on behalf of a client of the sender.
    ForwardChange(Box<ForwardedChange>),
    /// The only reply to a `ForwardChange`.
    ChangeReply {
        /// From the request.
        nonce: (Incarnation, u64),
        /// Why the leader rejected the change; a rejection is final for this request. `None` if the leader is about to
        /// propose the change.
        rejection: Option<Box<str>>,
    },
    /// A message from driver to driver. A node neither sends nor reads it.
    ClusterQuery(Box<super::ClusterQueryMessage>),
    /// The sender's durable votes, for the receiver to remember.
    Progress(Box<Sighting>),
    /// Asks whether the receiver is still running, because another process with the same data directory id has
    /// connected. The field is the start of that other process.
    Challenge(Start),
    /// Echoes a `Challenge`.
    ChallengeAck(Start),
    /// Reports a fork: the sender's log has this hash at an index for which the receiver has reported a different hash.
    Forked(Prefix),
    /// One message of a comparison of two members' clocks.
    Clock(Box<ClockReading>),
    /// Measures a round trip.
    Ping(Ping),
    /// Echoes a `Ping` at once.
    Pong {
        ping: Ping,
        /// The longest recent period in which the sender's process did not run.
        pause: Nanos,
        /// The sender's longest recent sync; `None` if its disk has failed.
        sync: Option<Nanos>,
    },
    /// A digest of a follower's state, for its leader.
    StateDigest(Box<StateDigest>),
    /// The leader's digest of a state for which the receiver has reported another one. The receiver must stop.
    DigestDiffers(Box<StateDigest>),
    /// The sender runs on a [copy](crate::copies) of its data directory, and asks for the receiver's state. The field
    /// is the sender's start.
    CopyQuery(Start),
    /// The reply to `CopyQuery`.
    CopyReply(Box<CopyReply>),
    /// The outline of the sender's committed log, for a peer that is ahead and may have compacted that part of its own.
    /// Sent only in a cluster that has confirmed a copy.
    Outline(Box<Outline>),
}

/// A hash of a service's whole state, for a service whose [fingerprint](crate::service::Service::fingerprint) does not
/// cover that state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateDigest {
    /// Identifies the state.
    pub revision: Revision,
    /// An index after which the state had that revision. Members may choose different indexes for one state.
    pub index: Index,
    pub hash: u64,
    /// Lets the service tell where two states differ. Only the service knows the meaning of these bytes.
    pub details: Bytes,
    /// The time between two digests of the member. The node sets this field, so a service leaves it zero.
    pub interval: Nanos,
    /// The [version](crate::BinaryInfo::version) of the binary that has computed the digest.
    pub version: u32,
    /// The hashes of parts of the state, by a key that the service chooses. Binaries of different versions may
    /// represent one state differently, but they must give a part the same key only if they represent it alike.
    pub parts: BTreeMap<u64, u64>,
}

impl StateDigest {
    /// Whether the two digests of one revision show no difference between the states.
    pub fn agrees_with(&self, other: &Self) -> bool {
        if self.version == other.version {
            return self.hash == other.hash;
        }
        self.parts.iter().all(|(key, hash)| other.parts.get(key).is_none_or(|other_hash| other_hash == hash))
    }
}

/// The sender's state at the time of a ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ping {
    pub incarnation: Incarnation,
    pub sent: Time,
    pub is_candidate: bool,
}

/// The sender's time of day.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockReading {
    pub unix_ns: u64,
    /// How long the sender has seen its wall clock run without a jump.
    pub steady_for: Nanos,
    /// The sender's monotonic time, if it wants a reply.
    pub sent: Option<Time>,
    /// In a reply, the `sent` value of the request.
    pub echo: Option<Time>,
}

/// Identifies the committed batches up to `index` by their [log hash](Digest::chain). In a message, the prefix is the
/// sender's whole committed log. The default is the empty prefix, which every log has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Prefix {
    pub index: Index,
    pub hash: u64,
}

/// An operator's request for a change, on its way from a follower to the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForwardedChange {
    /// Identifies the request: the sender's incarnation, and a counter shared with its `Forward` messages.
    pub nonce: (Incarnation, u64),
    /// Only the leader of this view accepts the request.
    pub view: View,
    pub caller: Caller,
    pub change: Box<Change>,
    pub force: bool,
}

/// A proposal without its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcceptDigest {
    pub view: View,
    pub index: Index,
    pub digest: Digest,
    /// As in `Accept`.
    pub commit_index: Index,
    /// How many times the sender has retransmitted the proposal.
    pub attempt: u32,
}

/// The sender's state at the time of a probe. The receiver echoes this state without interpreting it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Probe {
    pub incarnation: Incarnation,
    pub sent: Time,
    /// The highest index that the sender knew to be chosen.
    pub chosen: Index,
}

/// The view, priority and timeouts of forwarded commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForwardOptions {
    /// Only the leader of this view accepts the commands.
    pub view: View,
    pub is_urgent: bool,
    /// For each command, the milliseconds until its client times out.
    pub timeouts: Vec<u32>,
}

/// How far the sender's log has progressed, and whether the sender is waiting to become a voter. A vote belongs to a
/// data directory, not just to a member id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerStatus {
    pub disk: DataDirectoryId,
    /// The epoch that the sender has entered.
    pub epoch: Epoch,
    /// The sender holds all entries up to this index.
    pub commit_index: Index,
    pub request: VoteRequest,
    /// The sender's own addresses, from its options.
    pub addresses: Addresses,
}

/// Whether a data directory waits to become a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VoteRequest {
    /// The data directory has a vote, or was removed from the cluster.
    None,
    /// The data directory waits until an operator or a reservation promotes it.
    Waiting,
    /// The data directory asks to replace the voter with the same member id, which has been silent for long enough.
    Replace,
}

impl PeerStatus {
    pub fn wants_vote(&self) -> bool {
        self.request != VoteRequest::None
    }
}

/// The result of forwarding commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ForwardOutcome {
    /// Some of the commands were proposed.
    Proposed {
        index: Index,
        /// The digest of their batch.
        digest: Digest,
        /// The position that the first of these commands has in the proposed batch.
        batch_position: u32,
        /// The position that the same command had in the `Forward` message.
        first: u32,
        /// Number of consecutive commands.
        count: u32,
    },
    /// The leader rejected some of the commands, and will not report an index for them. The rejection is no guarantee
    /// that they will not be executed.
    Rejected { first: u32, count: u32 },
    /// Some of the commands were rejected because of overload, and will never be executed.
    Overloaded { first: u32, count: u32, retry_after: Nanos },
    /// A large `Forward` has arrived, so it no longer counts against the follower's send window.
    Received,
    /// The service has not [admitted](crate::service::Service::admit) some of the commands. They are never executed.
    Invalid { first: u32, count: u32, reason: Box<str> },
}

impl ForwardOutcome {
    /// The position of the first command concerned, and the number of commands.
    pub fn range(&self) -> (usize, usize) {
        match self {
            ForwardOutcome::Proposed { first, count, .. }
            | ForwardOutcome::Rejected { first, count }
            | ForwardOutcome::Invalid { first, count, .. }
            | ForwardOutcome::Overloaded { first, count, .. } => (*first as usize, *count as usize),
            ForwardOutcome::Received => (0, 0),
        }
    }
}

impl PeerMessage {
    /// The highest [feature_level] of the batches in this message.
    pub fn feature_level(&self) -> u32 {
        let highest = |batches: &mut dyn Iterator<Item = &Batch>| {
            batches.map(Batch::feature_level).max().unwrap_or(feature_level::FIRST_FEATURE_LEVEL)
        };
        match self {
            PeerMessage::Accept { batch, .. } | PeerMessage::Delegate { batch, .. } => batch.feature_level(),
            PeerMessage::Entries { entries, .. } | PeerMessage::Batches { batches: entries } => {
                highest(&mut entries.iter().map(|(_, batch)| batch))
            }
            PeerMessage::Promise(promise) => {
                highest(&mut promise.entries.iter().filter_map(|entry| Some(&entry.accepted.as_ref()?.1)))
            }
            _ => feature_level::FIRST_FEATURE_LEVEL,
        }
    }

    /// Whether the message travels in the bulk queue of a [link](crate::wire::Outbox). That queue is for messages that
    /// may be large, or that must not overtake a large message.
    pub fn is_bulk(&self, sender: NodeId) -> bool {
        match self {
            // If the leader's `Chosen` overtook its `Accept`, the follower would fetch a second copy of the batch. A
            // delegate's `Chosen` is not bulk, because the leader's window waits for it, so it must not queue behind
            // forwarded writes.
            PeerMessage::Chosen { view, .. } => view.node == sender,
            PeerMessage::Forward { forward_options, .. } => !forward_options.is_urgent,
            PeerMessage::Accept { .. }
            | PeerMessage::AcceptDigest(_)
            | PeerMessage::Delegate { .. }
            | PeerMessage::Entries { .. }
            | PeerMessage::Batches { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::ClusterQuery(_)
            | PeerMessage::ProbeAck(_) => true,
            _ => false,
        }
    }
}

impl<P> PeerMessage<P> {
    /// Whether the message is about committed entries or the requests of clients only, so that learners (members
    /// without a vote) may send and receive it.
    pub fn is_allowed_for_learners(&self) -> bool {
        matches!(
            self,
            PeerMessage::Fetch { .. }
                | PeerMessage::Entries { .. }
                | PeerMessage::SnapshotAsk { .. }
                | PeerMessage::SnapshotOffer { .. }
                | PeerMessage::SnapshotAck { .. }
                | PeerMessage::SnapshotChunk { .. }
                | PeerMessage::Launched(_)
                | PeerMessage::Progress(_)
                | PeerMessage::Clock(_)
                | PeerMessage::Ping(_)
                | PeerMessage::Pong { .. }
                | PeerMessage::Standing(_)
                | PeerMessage::Forward { .. }
                | PeerMessage::Forwarded { .. }
                | PeerMessage::ReadIndexAsk { .. }
                | PeerMessage::ReadIndex { .. }
                | PeerMessage::Probe(_)
                | PeerMessage::ProbeAck(_)
                | PeerMessage::CopyQuery(_)
                | PeerMessage::CopyReply(_)
                | PeerMessage::Outline(_)
        )
    }

    /// Takes the prefix out of the message, if it has one, and leaves the empty prefix in its place.
    #[inline]
    pub fn take_prefix(&mut self) -> Option<Prefix> {
        match self {
            PeerMessage::Prepare { prefix, .. }
            | PeerMessage::Heartbeat { prefix, .. }
            | PeerMessage::HeartbeatAck { prefix, .. }
            | PeerMessage::Fetch { prefix, .. }
            | PeerMessage::HighWaterAsk { prefix, .. }
            | PeerMessage::HighWater { prefix, .. }
            | PeerMessage::ReadIndexAsk { prefix, .. }
            | PeerMessage::ReadIndex { prefix, .. }
            | PeerMessage::Forked(prefix) => Some(core::mem::take(prefix)),
            _ => None,
        }
    }

    /// The latest view in the message, not counting the views of log entries; [`View::ZERO`] if there is none.
    pub fn latest_view(&self) -> View {
        match self {
            PeerMessage::PreVoteReply { view, promised, .. } | PeerMessage::Reject { view, promised } => {
                *view.max(promised)
            }
            PeerMessage::PreVote { view, .. }
            | PeerMessage::Prepare { view, .. }
            | PeerMessage::Accept { view, .. }
            | PeerMessage::Delegate { view, .. }
            | PeerMessage::Transfer { view }
            | PeerMessage::Released { view }
            | PeerMessage::Accepted { view, .. }
            | PeerMessage::Chosen { view, .. }
            | PeerMessage::Heartbeat { view, .. }
            | PeerMessage::HeartbeatAck { view, .. }
            | PeerMessage::Missing { view, .. }
            | PeerMessage::BatchesAsk { view, .. }
            | PeerMessage::HighWater { view, .. } => *view,
            PeerMessage::AcceptDigest(accept) => accept.view,
            PeerMessage::Promise(promise) => promise.view,
            PeerMessage::CopyReply(reply) => reply.promised,
            PeerMessage::Standing(status) => View::first_of(status.epoch),
            PeerMessage::Entries { leader_state: leading, .. } => {
                leading.as_ref().map_or(View::ZERO, |leading| leading.0)
            }
            PeerMessage::Hello(_)
            | PeerMessage::Launched(_)
            | PeerMessage::Refused { .. }
            | PeerMessage::Fetch { .. }
            | PeerMessage::SnapshotAsk { .. }
            | PeerMessage::SnapshotOffer { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::Diverged { .. }
            | PeerMessage::StateDigest(_)
            | PeerMessage::DigestDiffers(_)
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::Forwarded { .. }
            | PeerMessage::ForwardChange(_)
            | PeerMessage::ChangeReply { .. }
            | PeerMessage::Progress(_)
            | PeerMessage::Challenge(_)
            | PeerMessage::ChallengeAck(_)
            | PeerMessage::CopyQuery(_)
            | PeerMessage::Outline(_)
            | PeerMessage::Forked(_)
            | PeerMessage::Clock(_)
            | PeerMessage::Ping(_)
            | PeerMessage::Pong { .. }
            | PeerMessage::ClusterQuery(_)
            | PeerMessage::ReadIndexAsk { .. }
            | PeerMessage::ReadIndex { .. }
            | PeerMessage::Batches { .. }
            | PeerMessage::Probe(_)
            | PeerMessage::ProbeAck(_)
            | PeerMessage::HighWaterAsk { .. } => View::ZERO,
        }
    }
}

/// The content of the first message on a link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The lowest and the highest [feature_level] that the sender supports.
    pub feature_levels: (u32, u32),
    pub node: NodeId,
    /// The id of the sender's data directory.
    pub directory_id: DataDirectoryId,
    pub incarnation: Incarnation,
    /// The cluster id, and the ids of the initial members' data directories in member order. `None` until the sender
    /// has stored them durably.
    pub bootstrapped: Option<(ClusterId, Vec<DataDirectoryId>)>,
    /// Whether the sender knows that the bootstrap is durable at every initial member.
    pub is_bootstrap_complete: bool,
    /// The hash of the first configuration. For a restored cluster, the hash also covers the backup.
    pub genesis_hash: u64,
    /// Whether the sender asks for a reply, because it is still waiting for the receiver's `Hello`.
    pub wants_reply: bool,
    pub capacity: Option<Capacity>,
    pub lineage: Lineage,
    pub recovered_votes: RecoveredVotes,
    /// Whether the sender's process syncs its disk, so that its start and its votes are durable.
    pub has_syncs: bool,
    pub prefix: Prefix,
    /// The addresses of a sender that has a [name](Addresses::name). They are sent because etcd's flags tell the other
    /// members only the sender's peer URLs.
    pub addresses: Option<Box<Addresses>>,
    pub binary: Option<BinaryInfo>,
}

impl Hello {
    pub fn start(&self) -> Start {
        self.lineage.start(self.incarnation)
    }
}

/// The reason why a link was rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LinkRejection {
    /// The binary does not support the feature level of the cluster.
    Version,
    /// The members have different first configurations, or were restored from different backups.
    Genesis,
    /// The node belongs to another cluster.
    Cluster,
    /// No member has this id.
    NotAMember,
    /// The id is known to belong to another data directory: the directory was emptied or replaced.
    Disk,
    /// A later incarnation of the same data directory is known: the node runs on an old copy, or a clone has taken its
    /// place.
    Incarnation,
    /// The id is taken: a voter with the same id but another data directory is connected. The field is the epoch of the
    /// rejecting member.
    Taken(Epoch),
    /// The data directory lacks a start or a vote that the rejecting member has seen.
    OldCopy,
    /// Another process with the same data directory id was connected first and still responds, and the incarnation of
    /// the rejected process is not higher.
    Clone,
    /// The cluster's service has this version, which the rejected member's binary does not support.
    Outdated(u32),
}

impl fmt::Display for LinkRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LinkRejection::Version => "its version of Ios is incompatible with the versions of the other members",
            LinkRejection::Genesis => {
                "its members or its cluster-wide settings differ from those of the others, or they were not all \
                 restored from the same backup"
            }
            LinkRejection::Outdated(_) => "its binary is older than the version of the cluster's service",
            LinkRejection::Cluster => "it belongs to another cluster",
            LinkRejection::NotAMember => "the cluster has no member with its id",
            LinkRejection::Disk => {
                "it was in this cluster before with another data directory, and an empty or replaced data directory \
                 cannot vote"
            }
            LinkRejection::Incarnation => "its data directory is an old copy, or a clone of it has taken its place",
            LinkRejection::Clone => "it is already running, on another copy of its data directory",
            LinkRejection::OldCopy => {
                "its data directory is an old copy, and a newer copy has been used since; it has forgotten votes and \
                 cannot rejoin"
            }
            LinkRejection::Taken(_) => "another data directory belongs to the member with this id, and is in use",
        })
    }
}

/// One chunk of a promise. It lists everything that the sender holds in `from..to`, above `compacted_through`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Promise<P = Batch> {
    pub view: View,
    /// The first index that this chunk covers.
    pub from: Index,
    /// The first index after this chunk.
    pub to: Index,
    /// One past the last index at which the sender holds anything.
    pub end: Index,
    /// Everything up to and including this index had been compacted away when the chunk was made.
    pub compacted_through: Index,
    /// The sender knows everything up to here to be committed.
    pub commit_index: Index,
    /// Up to this index, the sender may have lost records that it cannot identify, except at entries marked `certain`.
    pub lost_through: Index,
    /// In ascending order of index.
    pub entries: Vec<PromiseEntry<P>>,
}

/// The state of one index in a promise.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PromiseEntry<P = Batch> {
    pub index: Index,
    /// The last accepted batch, and the view in which it was accepted. The view has no meaning if `committed` is set.
    pub accepted: Option<(View, P)>,
    /// The view and the digest of the last accepted batch. Sent in place of `accepted`, to keep the promise short.
    pub omitted: Option<(View, Digest)>,
    /// Whether the last accepted batch is known to be committed.
    pub committed: bool,
    /// A record that is newer than the last accepted batch, and whose payload is lost.
    pub unknown: Option<Unknown>,
    /// True if the sender knows that no newer record of this index was lost. That is possible even in an incomplete
    /// log.
    pub certain: bool,
}

impl PromiseEntry {
    /// The view and the digest of the last accepted batch, whether the entry includes the batch or omits it.
    pub fn acceptance(&self) -> Option<(View, Digest)> {
        self.accepted.as_ref().map(|(view, batch)| (*view, batch.digest())).or(self.omitted)
    }
}

/// A record whose payload is lost, while its header is readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unknown {
    /// The view in which the batch was accepted.
    pub view: View,
    pub digest: Digest,
    /// Whether the batch was known to be committed.
    pub committed: bool,
}
