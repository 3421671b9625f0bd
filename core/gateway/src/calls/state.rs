//! The state that all calls share with their scheduler.

use super::{identity::CachedToken, injection::Traffic, long_replies::LongReplyPermits, revision_floor::RevisionFloor};
use crate::{
    error::Error,
    ids::{CallId, HttpRequestId, RequestId},
    limits::{Limits, ReachedLimits},
    passwords::Passwords,
    service_counts::ServiceCounts,
    sessions::Sessions,
    shared_events::EncodedEventCache,
    status::MemberStatus,
    transport::ReplyPart,
    version::Version,
};
use iosdb_core::{Caller, ConnectionId, Nanos, Time, client::Outcome, fair::Shares, work::Work};
use iosdb_store::auth::TokenHash;
use std::collections::{BTreeMap, BTreeSet};

/// How often to check that the member has a leader, while a call requires a leader.
pub(super) const LEADER_CHECK_INTERVAL: Nanos = Nanos::secs(1);

/// An output that the calls pass to the gateway.
#[derive(Debug)]
pub(crate) enum CallOutput {
    Message(CallId, ReplyPart),
    End(CallId, Result<(), Error>),
    CheckReadiness(RequestId),
    Identified(CallId, Caller),
    /// The member has offered the call a snapshot.
    DownloadBegan(CallId),
    /// The outcome of a store request that was executed for the driver.
    Executed(HttpRequestId, Outcome),
    /// An injected fault breaks the connection of this call. The call itself may keep running.
    Break(CallId),
    /// Traffic of a native connection that an injected fault had held back, and that must now be delivered.
    Release(ConnectionId, Traffic),
}

/// The recipient of the responses to a request or watch.
#[derive(Clone, Copy)]
pub(super) enum Recipient {
    Call(CallId),
    /// The gateway's driver, which submitted a store request in order to respond to this HTTP request.
    Driver(HttpRequestId),
    /// Like `Driver`, for an unauthenticated write. The gateway has submitted a read instead, which gets the same
    /// denial as the write but does not enter the log.
    UnauthenticatedWrite(HttpRequestId),
    Compactor,
    RevisionFloor,
}

/// The work accounting for one poll of a call.
#[derive(Clone, Copy, Default)]
pub(super) struct PollWork {
    pub work: Work,
    /// The call yielded before its next unit of work, so that unit is now allowed whatever its size.
    pub is_resumed: bool,
    /// The call has more to do, and must be polled again.
    pub has_yielded: bool,
}

pub(super) struct SharedCallState {
    pub now: Time,
    /// The scheme of the members' URLs for etcd clients.
    pub scheme: &'static str,
    pub peer_scheme: &'static str,
    pub version: Version,
    /// `None` while the member is starting.
    pub member: Option<MemberStatus>,
    pub floor: RevisionFloor,
    /// Set while [`super::Calls::stop`] runs.
    pub is_stopping: bool,
    pub limits: Limits,
    pub reached_limits: ReachedLimits,
    /// The number of calls of each tenant.
    pub calls: Shares,
    /// The bytes that the calls of each tenant have reserved for large requests and replies.
    pub reserved_bytes: Shares,
    pub counts: ServiceCounts,
    pub slice: PollWork,
    pub sessions: Sessions,
    pub last_request: RequestId,
    pub recipients: BTreeMap<RequestId, Recipient>,
    pub timers: BTreeSet<(Time, CallId)>,
    pub outputs: Vec<CallOutput>,
    pub long_replies: LongReplyPermits,
    pub events: EncodedEventCache,
    pub passwords: Passwords,
    pub tokens: BTreeMap<TokenHash, CachedToken>,
    /// The certificate names that are known to belong to users, each with the auth revision at which it was checked.
    pub certified_users: BTreeMap<String, u64>,
}

impl SharedCallState {
    pub fn new(scheme: &'static str, limits: Limits, reached_limits: ReachedLimits, seed: u64) -> Self {
        Self {
            now: Time::ZERO,
            scheme,
            peer_scheme: "http",
            version: Version::default(),
            member: None,
            floor: RevisionFloor::default(),
            is_stopping: false,
            limits,
            sessions: Sessions::new(limits, reached_limits.clone(), seed),
            reached_limits,
            calls: Shares::default(),
            reserved_bytes: Shares::default(),
            counts: ServiceCounts::default(),
            slice: PollWork::default(),
            last_request: RequestId::default(),
            recipients: BTreeMap::new(),
            timers: BTreeSet::new(),
            outputs: Vec::new(),
            long_replies: LongReplyPermits::default(),
            events: EncodedEventCache::default(),
            passwords: Passwords::default(),
            tokens: BTreeMap::new(),
            certified_users: BTreeMap::new(),
        }
    }

    pub fn new_request(&mut self, recipient: Recipient) -> RequestId {
        self.last_request.0 += 1;
        self.recipients.insert(self.last_request, recipient);
        self.last_request
    }
}
