//! The messages between clients and nodes.

use super::{AlarmKind, Report, SnapshotMeta, Status, Topic};
use crate::{
    caller::{
        Caller, Credentials,
        permissions::{ClusterPermission, Denial, RequiredAuthorization},
    },
    configuration::{Change, Configuration, membership::Membership},
    ids::{ClusterId, Index, NodeId, RequestKey, Revision, Sequence, SessionId},
    time::Nanos,
};
use alloc::{boxed::Box, collections::BTreeMap, string::String};
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};

/// Which nodes may serve a read, and how current its result is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum ReadMode {
    /// Only the leader serves the read. Linearizable.
    #[default]
    Leader,
    /// A quorum read: any member that allows such reads serves it, after the members of a phase 1 quorum have reported
    /// how far their logs extend. Linearizable.
    Participant,
    /// Any member serves the read at once from its own state. The result is as of the reported revision, and may be
    /// old.
    Stale,
}

impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReadMode::Leader => "leader",
            ReadMode::Participant => "participant",
            ReadMode::Stale => "stale",
        })
    }
}

/// A request from a client to a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientRequest {
    /// The client's number for the request, repeated in the response. A write is identified by its session and sequence
    /// number instead. An inquiry is identified by the request that it asks about.
    pub tag: u64,
    /// Who sent the request. On the wire, this value contains only the name of the client's program. The driver adds
    /// the other fields: see [`ClientRequest::set_caller`].
    pub caller: Caller,
    pub body: Body,
}

/// What a client asks for. Payloads are encoded by the service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Body<P = Bytes> {
    /// Asks for the node's id and its leader.
    Hello,
    /// Asks for the node's id, its cluster, and the members' client addresses. A client sends this first on every
    /// connection, with the name of its program, and sends no other request until it has the response. The node also
    /// announces later changes of the members on this connection, unless the request's tag is [`ANNOUNCEMENT`].
    Members,
    /// Opens a session.
    Register,
    /// Keeps a session from expiring.
    KeepAlive {
        session: SessionId,
    },
    /// Closes a session.
    Close {
        session: SessionId,
    },
    /// A write. It is executed at most once.
    Write {
        session: SessionId,
        /// The number of the request within the session.
        sequence: Sequence,
        /// The client has received, or no longer needs, all replies up to this sequence number.
        acked: Sequence,
        /// The client's remaining timeout. A node rejects a write that it cannot execute in that time.
        timeout: Nanos,
        payload: P,
    },
    Read {
        mode: ReadMode,
        payload: P,
    },
    /// Asks whether the node is still working on a request that was sent on this connection. A client sends this
    /// instead of a retry. The response is [`ClientResponse::Progress`].
    Inquire {
        request: RequestKey,
    },
    /// Watches keys. The member responds with [`ClientResponse::Events`], now and after each change, until the watch is
    /// cancelled or rejected. The tag identifies the watch in all further messages, and must be unique among the
    /// watches of this connection.
    Watch {
        /// The first revision whose events are wanted.
        from: Revision,
        /// The number of bytes that the member may send before it waits for more credit. The events of one revision are
        /// sent together, so the member may exceed the credit by the events of one revision.
        credit: u32,
        /// The keys to watch.
        payload: P,
    },
    /// Adds bytes to the credit of a watch, and asks for its progress: the member responds with
    /// [`ClientResponse::Events`] even if there are none. With a credit of 0, the request only asks for progress.
    WatchCredit {
        credit: u32,
    },
    /// Cancels a watch. The response is [`ClientResponse::Done`], even if there is no such watch.
    Unwatch,
    Admin(Admin),
    /// Authenticates all later requests on this connection. It is valid only as the first request of a connection. The
    /// driver verifies the password, and sends no response: if the password is wrong, requests get
    /// [`Denial::Credentials`].
    Login(Box<Credentials>),
    /// An operator's request for the member `to`, which the client may be unable to reach. The driver passes it on, and
    /// returns that member's response. The rejection is [`Rejection::NotLeader`] if there is no link to the member, and
    /// [`Rejection::Deposed`] if the link breaks before the response.
    Relay {
        to: NodeId,
        request: Box<Admin>,
    },
    /// Like `Register`, but the member may respond at once with an offered session, which the first write opens.
    RequestOffer,
}

/// An operator's request. The node handles it without involving the replicated service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Admin {
    /// Asks for the node's status.
    Status,
    /// Asks for the node's status, and for the state of its process, disk and machine.
    Report,
    /// Asks for the configuration, the members and the learners, with their data directories and addresses.
    Membership,
    /// Asks a leader to transfer its leadership. The response is [`ClientResponse::Done`] once the node has heard from
    /// another leader.
    Transfer {
        /// The new leader. If this is `None`, the leader picks the member that responds fastest.
        to: Option<NodeId>,
    },
    /// Asks the leader to change the configuration. The response is [`ClientResponse::Done`] once the leader is about
    /// to propose the change. The membership shows whether the change took effect. A follower that forwards writes
    /// forwards this request too. After [`Rejection::Deposed`] the outcome is unknown; every other rejection is final.
    ChangeMembers {
        change: Box<Change>,
        /// Make the change even if the failure of one of the members that it adds would then stop the cluster.
        force: bool,
    },
    /// Asks for a snapshot whose index is at least `above`, for a backup. A node that has no such snapshot starts to
    /// take one. The node responds with [`ClientResponse::Snapshot`] at once, without waiting for the snapshot, so the
    /// client repeats the request until the snapshot exists.
    Snapshot { above: Index },
    /// Asks for a block of the snapshot that `meta` identifies. The node keeps a snapshot that it has offered on this
    /// connection until the last block is read, unless it needs the space. If the snapshot is gone, or the block is
    /// corrupted, the response is [`ClientResponse::Snapshot`] instead of the block.
    SnapshotBlock { meta: SnapshotMeta, number: u64 },
    /// Asks this node to query all members about a topic, and to collect their replies.
    ClusterQuery(Topic),
}

impl Body {
    /// The authorization that this request requires. The match has no wildcard arm, so every new request must be
    /// listed.
    #[inline]
    pub fn required_authorization(&self) -> RequiredAuthorization {
        match self {
            Body::Hello | Body::Members | Body::Login(_) => RequiredAuthorization::Nothing,
            Body::Inquire { .. } | Body::WatchCredit { .. } | Body::Unwatch => RequiredAuthorization::Nothing,
            Body::Register | Body::RequestOffer | Body::KeepAlive { .. } | Body::Close { .. } => {
                RequiredAuthorization::OnExecution
            }
            Body::Write { .. } | Body::Read { .. } | Body::Watch { .. } => RequiredAuthorization::OnExecution,
            Body::Admin(request) => RequiredAuthorization::Permission(request.required_permission()),
            Body::Relay { request, .. } => RequiredAuthorization::Permission(request.required_permission()),
        }
    }
}

impl Admin {
    pub fn required_permission(&self) -> ClusterPermission {
        match self {
            Admin::Status | Admin::Membership | Admin::ClusterQuery(Topic::Top | Topic::Clients | Topic::Overview) => {
                ClusterPermission::User
            }
            Admin::Report | Admin::ClusterQuery(Topic::Events) => ClusterPermission::Monitor,
            Admin::Snapshot { .. } | Admin::SnapshotBlock { .. } => ClusterPermission::Backup,
            Admin::Transfer { .. } | Admin::ChangeMembers { .. } => ClusterPermission::Operate,
        }
    }

    /// Whether the request may be sent in a [`Body::Relay`]. Requests for snapshots and cluster-wide queries may not,
    /// because their responses are large, and any member serves them.
    pub fn can_be_relayed(&self) -> bool {
        !matches!(self, Admin::Snapshot { .. } | Admin::SnapshotBlock { .. } | Admin::ClusterQuery(_))
    }

    /// Wraps this request in a [`Body::Relay`], so that the member `to` handles it, whichever member receives it.
    pub fn relay_to(self, to: NodeId) -> Body {
        Body::Relay { to, request: Box::new(self) }
    }
}

impl From<Admin> for Body {
    fn from(admin: Admin) -> Self {
        Body::Admin(admin)
    }
}

impl ClientRequest {
    /// A request of an anonymous caller.
    #[inline]
    pub fn new(tag: u64, body: impl Into<Body>) -> Self {
        Self { tag, caller: Caller::ANONYMOUS, body: body.into() }
    }

    /// Returns this request with its caller replaced.
    #[inline]
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> Self {
        Self { caller, ..self }
    }

    /// Sets the caller of a received request to `connection_caller`, the caller of its connection. If the request has a
    /// program name, the connection keeps that name for its later requests.
    #[inline]
    pub fn set_caller(&mut self, connection_caller: &mut Caller) {
        if !self.caller.borrowed().is_anonymous() {
            *connection_caller = connection_caller.with_program(self.caller.borrowed().program().unwrap_or_default());
        }
        self.caller = connection_caller.clone();
    }

    /// Identifies the request in its response.
    pub fn key(&self) -> RequestKey {
        match self.body {
            Body::Write { session, sequence, .. } => RequestKey::Write(session, sequence),
            Body::Inquire { request } => request,
            _ => RequestKey::Tag(self.tag),
        }
    }
}

/// A response from a node to a client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClientResponse<P = Bytes> {
    /// The response to `Hello`, or an announcement: the node forwards this connection's requests to `leader`.
    Welcome {
        /// From the request.
        tag: u64,
        /// The node that responds.
        node: NodeId,
        /// The leader that this node follows.
        leader: Option<NodeId>,
    },
    /// A session is open.
    Registered {
        /// From the request.
        tag: u64,
        session: SessionId,
        /// The session expires after this much time without a request.
        ttl: Nanos,
    },
    /// A write was executed, by this attempt or an earlier one.
    Written {
        /// From the request.
        session: SessionId,
        /// From the request.
        sequence: Sequence,
        /// The revision of the write's change, or the current revision if the write changed nothing.
        revision: Revision,
        /// The service's reply.
        payload: P,
    },
    /// A session was kept alive or closed, or a leadership transfer has succeeded.
    Done {
        /// From the request.
        tag: u64,
    },
    /// The result of a read.
    Read {
        /// From the request.
        tag: u64,
        /// The revision of the state that was read.
        revision: Revision,
        /// The service's reply.
        payload: P,
    },
    /// The request was rejected. An earlier attempt of a write may still have been executed.
    Rejected {
        /// The rejected request.
        request: RequestKey,
        rejection: Rejection,
    },
    /// The response to `Status`.
    Status {
        /// From the request.
        tag: u64,
        status: Box<Status>,
    },
    /// The response to `Members`, or an announcement: the members or their addresses have changed.
    Members {
        /// From the request, or [`ANNOUNCEMENT`].
        tag: u64,
        /// The node that responds.
        node: NodeId,
        /// The node's cluster; `None` until the cluster is bootstrapped.
        cluster: Option<ClusterInfo>,
        /// The client address of each member, as far as this node knows. Only drivers interpret these addresses. See
        /// [`is_address`](super::is_address).
        members: BTreeMap<NodeId, String>,
        /// A session id that only this client may use. An announcement contains no offer.
        offer: Option<Box<SessionOffer>>,
    },
    /// The response to `Report`.
    Report {
        /// From the request.
        tag: u64,
        report: Box<Report>,
    },
    /// Events of a watch, in the order of their revisions. All events of one revision are in one response, unless they
    /// take several megabytes. Such a revision is split over several responses. Each of these responses except the last
    /// contains only events of that revision, and has both `from` and `next` equal to that revision.
    Events {
        /// From the request.
        tag: u64,
        /// The `next` of the previous response, or the first revision of the watch.
        from: Revision,
        /// The response has every event in `from..next`. A new watch that starts at `next` continues this one without a
        /// gap.
        next: Revision,
        /// The events, as the service encodes them. The payload may be empty.
        payload: P,
    },
    /// The node's durable snapshot.
    Snapshot {
        tag: u64,
        /// `None` if the node has no snapshot yet that satisfies the request.
        snapshot: Option<Box<DurableSnapshot>>,
        /// If a snapshot is being taken, the number of bytes written so far. This shows a waiting client whether the
        /// snapshot makes progress.
        written: u64,
    },
    /// A block of the node's durable snapshot.
    SnapshotBlock { tag: u64, payload: P },
    /// The response to `Membership`.
    Membership { tag: u64, membership: Box<Membership> },
    /// The response to `Inquire`. A node also sends it unsolicited, to report that the bytes of a large request are
    /// still arriving. In that case `request` is the tag [`ANNOUNCEMENT`].
    Progress {
        request: RequestKey,
        /// Whether the request is queued, proposed or forwarded. Only writes and session requests, such as
        /// registrations, can be pending.
        is_pending: bool,
    },
    /// The response to `ClusterQuery`. The node leaves the payload empty. Its driver holds the response back until it
    /// has collected the members' replies, and puts them into the payload.
    ClusterQuery { tag: u64, payload: P },
}

impl ClientResponse {
    /// Length in bytes of the service's reply or events in this response.
    #[inline]
    pub fn payload_len(&self) -> usize {
        match self {
            Self::Read { payload, .. } | Self::Written { payload, .. } | Self::Events { payload, .. } => payload.len(),
            _ => 0,
        }
    }
}

impl<P> ClientResponse<P> {
    /// Whether the node has sent this response unsolicited, for all clients on the connection.
    pub fn is_announcement(&self) -> bool {
        matches!(
            self,
            ClientResponse::Welcome { .. } | ClientResponse::Members { .. } | ClientResponse::Progress { .. }
        ) && self.key() == RequestKey::Tag(ANNOUNCEMENT)
    }

    /// The request to which this response belongs.
    pub fn key(&self) -> RequestKey {
        match self {
            ClientResponse::Written { session, sequence, .. } => RequestKey::Write(*session, *sequence),
            ClientResponse::Rejected { request, .. } | ClientResponse::Progress { request, .. } => *request,
            ClientResponse::Welcome { tag, .. }
            | ClientResponse::Registered { tag, .. }
            | ClientResponse::Done { tag }
            | ClientResponse::Read { tag, .. }
            | ClientResponse::Status { tag, .. }
            | ClientResponse::Report { tag, .. }
            | ClientResponse::Members { tag, .. }
            | ClientResponse::Events { tag, .. }
            | ClientResponse::Snapshot { tag, .. }
            | ClientResponse::SnapshotBlock { tag, .. }
            | ClientResponse::ClusterQuery { tag, .. }
            | ClientResponse::Membership { tag, .. } => RequestKey::Tag(*tag),
        }
    }
}

/// A session that its first write opens, without a `Register`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionOffer {
    pub session: SessionId,
    /// Once open, the session lasts at least this long without a request.
    pub ttl: Nanos,
}

/// A snapshot that a client can copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DurableSnapshot {
    /// The metadata that identifies the snapshot.
    pub meta: SnapshotMeta,
    /// The revision of the state in the snapshot.
    pub revision: Revision,
}

/// The properties by which a client recognises its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterInfo {
    pub id: ClusterId,
    /// Number of members.
    pub members: u8,
    /// Number of members in the cluster's smallest phase 2 quorum: the fewest that can commit a write.
    pub quorum: u8,
}

impl ClusterInfo {
    /// Describes the cluster with this id and configuration.
    pub fn new(id: ClusterId, configuration: &Configuration) -> Self {
        let quorums = configuration.quorums();
        // A cluster has at most 16 members, so the counts fit.
        let members = quorums.members().len() as u8;
        let quorum = quorums.smallest_phase2_quorum() as u8;
        Self { id, members, quorum }
    }
}

/// The tag of a response that a node sends unsolicited. It is meant for all clients on the connection.
pub const ANNOUNCEMENT: u64 = 0;

/// The reason why a request was rejected. "Not queued" means that this attempt was never proposed, so it has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Rejection {
    /// Not queued: the node is not the leader.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// Not queued: the node is still starting. In response to a transfer of leadership, it means that the leader is
    /// still completing its election or a configuration change.
    NotReady,
    /// Not queued: too many requests are waiting.
    Overloaded {
        /// A retry sooner than this would probably be rejected too. Zero if the node has no estimate.
        retry_after: Nanos,
    },
    /// Not queued: the service rejects the request. The text says why.
    Invalid(String),
    /// Not queued: the request is over a size limit.
    TooLarge {
        /// The largest permitted size in bytes.
        limit: u64,
        /// The size in bytes.
        actual: u64,
    },
    /// The leader that proposed the request no longer leads. The outcome is unknown: the request may still be executed.
    Deposed {
        /// The new leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The session has expired or never existed. Earlier attempts may have been executed. In response to a request for
    /// the progress of a watch, it means that there is no such watch.
    Expired,
    /// The client has already acknowledged the reply to this request.
    Stale,
    /// Not queued: this node does not serve this kind of read.
    NotServed {
        /// The kind of read that was requested.
        mode: ReadMode,
    },
    /// The leadership was not transferred. The text says why.
    NoTransfer(String),
    /// Not queued: the leader's disk accepts no writes, and the other members cannot commit without that disk.
    NoStorage,
    /// Not queued: the service holds more than `limit` bytes, and the request would add more.
    Full {
        /// The quota in bytes.
        limit: u64,
    },
    /// The watch has ended, because some of its events are no longer in the history.
    Compacted {
        /// The oldest revision at which a watch can start.
        oldest: Revision,
    },
    /// The configuration was not changed. The text says why.
    NoChange(String),
    /// Not queued: an operator has raised an alarm that forbids the request.
    Alarm(AlarmKind),
    /// This attempt was not executed, because its caller is not authorized.
    Denied(Denial),
    /// Not queued: the user has sent more than `limit` requests a second to this member.
    RateLimited {
        /// The user's limit, in requests per second.
        limit: u32,
        /// A retry sooner than this would probably be rejected too.
        retry_after: Nanos,
    },
    /// The user has `limit` watches at this member already.
    TooManyWatches {
        /// The maximum number of watches that the user may have open at each member.
        limit: u32,
    },
    /// Not queued: the member's data directory is empty, so the member has not started its replica yet.
    NoData,
}

impl Rejection {
    /// The rejection for a fixed limit that was reached. The node has no estimate of when to retry.
    pub const OVERLOADED: Rejection = Rejection::Overloaded { retry_after: Nanos::ZERO };

    /// How long the client should back off, if the rejection is due to overload or a rate limit.
    pub fn retry_after(&self) -> Option<Nanos> {
        match *self {
            Rejection::Overloaded { retry_after } | Rejection::RateLimited { retry_after, .. } => Some(retry_after),
            _ => None,
        }
    }

    /// Whether the rejected attempt was not executed and never will be. Either it was never proposed, or the permission
    /// check denied it when its log entry was applied.
    pub fn rules_out_execution(&self) -> bool {
        !matches!(self, Rejection::Deposed { .. } | Rejection::Expired | Rejection::Stale)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::NotLeader { leader: Some(leader) } => write!(f, "not the leader; {leader} leads"),
            Rejection::NotLeader { leader: None } => f.write_str("no leader is known"),
            Rejection::Denied(denial) => denial.fmt(f),
            Rejection::RateLimited { limit, .. } => {
                write!(f, "the user's limit of {limit} requests a second is reached; see `ios user limit --help`")
            }
            Rejection::TooManyWatches { limit } => {
                write!(f, "the user's limit of {limit} watches is reached; see `ios user limit --help`")
            }
            Rejection::NotReady => f.write_str("the member is still starting"),
            Rejection::NoData => f.write_str("the member's data directory is empty; `ios doctor` says what to do"),
            Rejection::Overloaded { .. } => f.write_str("overloaded: too many requests are waiting"),
            Rejection::Invalid(reason) => write!(f, "invalid request: {reason}"),
            Rejection::TooLarge { limit, actual } => write!(f, "{actual} bytes are over the limit of {limit}"),
            Rejection::Deposed { .. } => f.write_str("leader stepped down; outcome unknown"),
            Rejection::Expired => f.write_str("the session has expired"),
            Rejection::Stale => f.write_str("this request has already had its response"),
            Rejection::NoTransfer(reason) => write!(f, "leadership was not transferred: {reason}"),
            Rejection::NoChange(reason) => write!(f, "the configuration was not changed: {reason}"),
            Rejection::NotServed { mode } => {
                write!(
                    f,
                    "this member does not serve {mode} reads; {mode}_read = true in its configuration allows them"
                )
            }
            Rejection::NoStorage => f.write_str(
                "the leader's disk is full, missing or unresponsive, and too few other members can store writes; \
                 `ios doctor` says what to do",
            ),
            Rejection::Full { limit } => {
                write!(f, "the store is full: it holds more than {limit} bytes; `ios doctor` says what to do")
            }
            Rejection::Alarm(kind) => {
                write!(f, "an operator has raised the alarm {kind}; `ios cluster disarm` clears it")
            }
            Rejection::Compacted { oldest } => {
                write!(f, "events before revision {oldest} are compacted; read the keys again, then watch")
            }
        }
    }
}
