//! Tests of the behavior that etcd clients rely on, with an in-memory client and store around the gateway.

mod alarms;
mod callers;
mod compaction;
mod costs;
mod counts;
mod floods;
mod http2;
mod json;
mod keys;
mod kubernetes;
mod large;
mod leases;
mod limits;
mod locks;
mod members;
mod retries;
mod tokens;
mod transactions;
mod transport;
mod unavailable;
mod users;
mod watches;
mod websocket;

use crate::{
    Code, Gateway, Limits, MemberStatus,
    client::{self, CallError},
    messages::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse},
    sessions::DIRECT_CONNECTION,
};
use bytes::Bytes;
use iosdb_core::{
    ClusterId, ConnectionId, Incarnation, Index, Input, Membership, Nanos, NodeId, SessionId, Time, Unavailability,
    Unavailable, View,
    journal::SnapshotMeta,
    message::{
        Admin, Body, ClientRequest, ClientResponse, DurableSnapshot, ReadMode, Rejection, ReportedRole, RequestKey,
        Status, Storage,
    },
    permissions::Action,
    service::{Access, ApplyContext, Costs, EventCursor, Permissions, Service, Timed, Watchable},
};
use iosdb_store::{Limits as StoreLimits, Store};
use prost::Message;
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    task::Poll,
};

const CONNECTION: ConnectionId = ConnectionId(7);

/// A watch that is open at the fake node. `next` is the position of the next event to send.
struct OpenWatch {
    connection: ConnectionId,
    payload: Bytes,
    next: EventCursor,
    /// The watch was just opened or got credit, so the node responds even if there are no events.
    is_response_due: bool,
}

/// A gateway between a test client and a fake node, which executes requests directly on a store.
struct World {
    pub gateway: Gateway,
    pub store: Store,
    /// If set, the node lags behind the leader, and catches up to this state at the next linearizable read.
    leader_store: Option<Store>,
    pub now: Time,
    pub leader: Option<NodeId>,
    role: ReportedRole,
    /// While this is set, the node rejects the requests that need the leader.
    unavailability: Option<Unavailability>,
    storage: Storage,
    membership: Membership,
    /// Whether the node denies the reads for which their caller lacks the permission.
    checks_permissions: bool,
    /// Whether the node accepts the next membership change and then loses it, as in a failover.
    loses_next_change: bool,
    rejects_changes: bool,
    /// While this is `Some`, store requests are held here instead of being executed.
    pub stalled_requests: Option<Vec<(ConnectionId, ClientRequest)>>,
    watches: BTreeMap<u64, OpenWatch>,
    /// The connections whose watches the gateway has paused.
    paused_connections: Vec<ConnectionId>,
    /// The progress of the snapshot that the node is writing. `None` once the snapshot is durable.
    snapshot_written: Option<u64>,
    snapshot_bytes: u64,
    applied: u64,
    /// Everything that the node has received.
    requests: Vec<(ConnectionId, ClientRequest)>,
    /// Whether the test world treats all HTTP requests as readiness checks, and responds to them.
    checks_readiness: bool,
    client: client::Client,
    /// The gateway gets the client's bytes in chunks of at most this size.
    pub chunk_bytes_max: usize,
}

/// The code and the text of a failed call.
type CodeAndText = (Code, String);

impl World {
    /// A world whose gateway has completed its first read of the cluster's revision.
    fn new() -> Self {
        let mut world = Self::starting();
        world.gateway.run_iteration(world.now, world.member());
        world.serve_requests();
        world.gateway.run_iteration(world.now, world.member());
        world.requests.clear();
        world
    }

    /// A world whose gateway has not run yet.
    fn starting() -> Self {
        let mut gateway = Gateway::new("http", Limits::default(), 1);
        gateway.connect(CONNECTION);
        Self {
            gateway,
            store: Store::new(StoreLimits::default()),
            leader_store: None,
            now: Time::ZERO + Nanos::secs(1),
            leader: Some(NodeId(1)),
            role: ReportedRole::Follower,
            unavailability: None,
            storage: Storage::Writable,
            membership: members::membership(),
            checks_permissions: false,
            loses_next_change: false,
            rejects_changes: false,
            stalled_requests: None,
            watches: BTreeMap::new(),
            paused_connections: Vec::new(),
            snapshot_written: None,
            snapshot_bytes: 2500,
            applied: 0,
            requests: Vec::new(),
            checks_readiness: false,
            client: client::Client::new("http://h:2379"),
            chunk_bytes_max: usize::MAX,
        }
    }

    fn member(&self) -> MemberStatus {
        let status = Status {
            node: NodeId(0),
            incarnation: Incarnation(1),
            cluster: Some(ClusterId(5)),
            role: self.role,
            view: View { round: 2, node: NodeId(1) },
            leader: self.leader,
            members: (0..3).map(NodeId).collect(),
            reachable: Vec::new(),
            commit_index: Index(self.applied),
            applied: Index(self.applied),
            last_index: Index(self.applied),
            revision: self.store.revision(),
            state_hash: 0,
            sessions: 0,
            log_time: self.now,
            wall_clock_time: Default::default(),
            unreadable_entries: 0,
            log_incomplete: false,
            timeout: Nanos::millis(500),
        };
        MemberStatus {
            status,
            unavailability: self.unavailability,
            oldest_revision: self.store.oldest_revision(),
            usage: self.store.usage(),
            capacity_bytes: None,
            auth: self.store.auth_status(),
            state_age: Nanos::ZERO,
            storage: self.storage.clone(),
            unix_ns: 1_782_000_000_000_000_000,
        }
    }

    /// Runs the client, the gateway and the fake node until none makes progress.
    fn run(&mut self) {
        loop {
            let _ = self.client.advance();
            let sent = self.client.take_output();
            sent.chunks(self.chunk_bytes_max).for_each(|chunk| {
                self.gateway.receive(CONNECTION, chunk);
                if self.chunk_bytes_max < usize::MAX {
                    self.gateway.run_iteration(self.now, self.member());
                }
            });
            self.gateway.run_iteration(self.now, self.member());
            let is_idle = self.serve_requests() == 0 && sent.is_empty() && !self.serve_readiness_checks();
            let is_idle = !self.serve_watches() && is_idle;
            let output = self.gateway.take_output(CONNECTION);
            self.client.receive(&output);
            if is_idle && output.is_empty() && !self.gateway.is_active() {
                return;
            }
        }
    }

    fn advance_time(&mut self, duration: Nanos) {
        // While requests are stalled, time advances in small steps, so that the node responds in time when a session
        // inquires whether its requests are still pending. Otherwise the session would reconnect.
        let end = self.now + duration;
        let step = if self.stalled_requests.is_some() { Nanos::millis(100) } else { duration };
        while self.now < end {
            self.now = end.min(self.now + step);
            self.run();
        }
    }

    /// Lets the node handle the gateway's requests. Returns how many inputs the gateway had for the node.
    fn serve_requests(&mut self) -> usize {
        let mut inputs = Vec::new();
        self.gateway.take_inputs(&mut inputs);
        let count = inputs.len();
        for input in inputs {
            match input {
                Input::Client { connection, request } => {
                    self.requests.push((connection, request.clone()));
                    self.handle(connection, request);
                }
                Input::ClientClosed { connection } => self.watches.retain(|_, watch| watch.connection != connection),
                Input::FlowControl { connection, open: false } => self.paused_connections.push(connection),
                Input::FlowControl { connection, open: true } => {
                    self.paused_connections.retain(|paused| *paused != connection)
                }
                _ => {}
            }
        }
        count
    }

    fn handle(&mut self, connection: ConnectionId, request: ClientRequest) {
        let key = request.key();
        let is_linearizable_read = matches!(request.body, Body::Read { mode: ReadMode::Leader, .. });
        if let Some(store) = self.leader_store.take_if(|_| is_linearizable_read) {
            self.store = store;
        }
        if let Body::Read { payload, .. } = &request.body
            && self.checks_permissions
            && let Err(denial) = self.store.authorize(request.caller.borrowed(), Action::Request(payload))
        {
            let response = ClientResponse::Rejected { request: key, rejection: Rejection::Denied(denial) };
            return self.gateway.on_node_response(self.now, connection, response);
        }
        let response = match request {
            _ if self.is_rejected_as_unavailable(&request.body) => {
                ClientResponse::Rejected { request: key, rejection: Rejection::NotLeader { leader: self.leader } }
            }
            ClientRequest { tag, body: Body::Register | Body::RequestOffer, .. } => ClientResponse::Registered {
                tag,
                session: SessionId { index: Index(self.applied), position: 0 },
                ttl: Nanos::secs(1 << 20),
            },
            ClientRequest { body: Body::Inquire { request }, .. } => {
                ClientResponse::Progress { request, is_pending: true }
            }
            ClientRequest { body: Body::Write { .. }, .. }
            | ClientRequest { body: Body::Read { mode: ReadMode::Leader, .. }, .. }
                if self.stalled_requests.is_some() =>
            {
                return self.stalled_requests.as_mut().expect("requests are stalled").push((connection, request));
            }
            ClientRequest { body: Body::Write { session, sequence, payload, .. }, .. } => match self
                .execute(Access::Write, &payload)
            {
                Ok(payload) => ClientResponse::Written { session, sequence, revision: self.store.revision(), payload },
                Err(rejection) => ClientResponse::Rejected { request: key, rejection },
            },
            ClientRequest { tag, body: Body::Read { mode: ReadMode::Leader, payload }, .. }
            | ClientRequest { tag, body: Body::Read { mode: ReadMode::Stale, payload }, .. } => {
                match self.execute(Access::Read, &payload) {
                    Ok(payload) => ClientResponse::Read { tag, revision: self.store.revision(), payload },
                    Err(rejection) => ClientResponse::Rejected { request: key, rejection },
                }
            }
            ClientRequest { body: Body::Watch { from, .. }, .. } if from < self.store.oldest_revision() => {
                ClientResponse::Rejected {
                    request: key,
                    rejection: Rejection::Compacted { oldest: self.store.oldest_revision() },
                }
            }
            ClientRequest { tag, body: Body::Watch { from, payload, .. }, .. } => {
                self.watches.insert(tag, OpenWatch { connection, payload, next: from.into(), is_response_due: true });
                return;
            }
            ClientRequest { tag, body: Body::WatchCredit { .. }, .. } => match self.watches.get_mut(&tag) {
                Some(watch) => return watch.is_response_due = true,
                None => ClientResponse::Rejected { request: key, rejection: Rejection::Expired },
            },
            ClientRequest { tag, body: Body::Unwatch, .. } => {
                self.watches.remove(&tag).expect("the watch is open");
                ClientResponse::Done { tag }
            }
            other => self.handle_admin_request(other),
        };
        self.gateway.on_node_response(self.now, connection, response);
    }

    fn is_rejected_as_unavailable(&self, request: &Body) -> bool {
        let Some(Unavailability { reason, .. }) = self.unavailability else { return false };
        match request {
            Body::Write { payload, .. } => reason != Unavailable::Lagging || !iosdb_store::is_refresh(payload),
            Body::Register | Body::RequestOffer | Body::Read { mode: ReadMode::Leader, .. } => true,
            _ => false,
        }
    }

    fn handle_admin_request(&mut self, request: ClientRequest) -> ClientResponse {
        match request {
            ClientRequest { tag, body: Body::Admin(Admin::Transfer { .. }), .. } if self.rejects_changes => {
                ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection: Rejection::NotReady }
            }
            ClientRequest { tag, body: Body::Admin(Admin::Transfer { to }), .. } => {
                self.leader = to;
                ClientResponse::Done { tag }
            }
            // The content of a snapshot is opaque to the gateway.
            ClientRequest { tag, body: Body::Admin(Admin::Snapshot { above }), .. } => {
                assert_eq!(above, Index(self.applied));
                let length = self.snapshot_bytes;
                let meta = SnapshotMeta { index: above, state_hash: 7, log_hash: 0, block: 1000, length, checksum: 0 };
                let durable_snapshot = DurableSnapshot { meta, revision: self.store.revision() };
                let snapshot = self.snapshot_written.is_none().then_some(Box::new(durable_snapshot));
                ClientResponse::Snapshot { tag, snapshot, written: self.snapshot_written.unwrap_or(0) }
            }
            ClientRequest { tag, body: Body::Admin(Admin::SnapshotBlock { meta, number }), .. } => {
                // The snapshot consists of a single part, whose length is in the first four bytes.
                let mut payload = vec![number as u8; meta.bytes_of(number)];
                if number == 0 {
                    payload[..4].copy_from_slice(&(meta.length as u32 - 4).to_le_bytes());
                }
                ClientResponse::SnapshotBlock { tag, payload: payload.into() }
            }
            ClientRequest { tag, body: Body::Admin(Admin::Report), .. } => {
                ClientResponse::Report { tag, report: Box::default() }
            }
            ClientRequest { tag, body: Body::Admin(Admin::Membership), .. } => {
                ClientResponse::Membership { tag, membership: Box::new(self.membership.clone()) }
            }
            ClientRequest { tag, body: Body::Admin(Admin::ChangeMembers { .. }), .. } if self.rejects_changes => {
                ClientResponse::Rejected {
                    request: RequestKey::Tag(tag),
                    rejection: Rejection::NoChange("not yet".into()),
                }
            }
            ClientRequest { tag, body: Body::Admin(Admin::ChangeMembers { change, .. }), .. } => {
                if !std::mem::take(&mut self.loses_next_change) {
                    members::apply(&mut self.membership, *change);
                }
                ClientResponse::Done { tag }
            }
            other => panic!("the gateway does not send {other:?}"),
        }
    }

    fn execute(&mut self, access: Access, payload: &[u8]) -> Result<Bytes, Rejection> {
        self.store.check(access, payload)?;
        self.store.check_quota(Default::default(), payload)?;
        let mut reply = Vec::new();
        match access {
            Access::Read => self.store.query_at(self.now, payload, &mut reply),
            Access::Write => {
                self.applied += 1;
                let at = ApplyContext {
                    index: Index(self.applied),
                    position: 0,
                    log_time: self.now,
                    caller: Default::default(),
                };
                self.store.advance(&at);
                self.store.apply(&at, payload, &mut reply);
            }
        }
        Ok(reply.into())
    }

    /// Responds to readiness checks: the member is ready while it has a leader. Returns whether there was a check.
    fn serve_readiness_checks(&mut self) -> bool {
        let checks = if self.checks_readiness { self.gateway.take_requests() } else { Vec::new() };
        for check in &checks {
            assert_eq!(check.request.uri(), "/readyz");
            let response = ::http::Response::builder().status(if self.leader.is_some() { 200 } else { 503 });
            self.gateway.respond_to(check.id, response.body(Bytes::new()).unwrap());
        }
        !checks.is_empty()
    }

    fn serve_watches(&mut self) -> bool {
        let mut has_sent_events = false;
        for (tag, watch) in
            self.watches.iter_mut().filter(|(_, watch)| !self.paused_connections.contains(&watch.connection))
        {
            let from = watch.next;
            let mut events = Vec::new();
            watch.next = self.store.events(&watch.payload, from, 1 << 10, &mut events);
            if !events.is_empty() || from.offset > 0 || std::mem::take(&mut watch.is_response_due) {
                let from = from.revision;
                let next = watch.next.revision;
                let payload = events.into();
                self.gateway.on_node_response(
                    self.now,
                    watch.connection,
                    ClientResponse::Events { tag: *tag, from, next, payload },
                );
                has_sent_events = true;
            }
        }
        has_sent_events
    }

    /// Opens a call.
    fn open(&mut self, path: &str, headers: &[(&'static str, &str)]) -> TestCall {
        let call = self.client.open(path, headers).unwrap().expect("the stream limit is not reached");
        TestCall { call, end: None }
    }

    /// Makes a call with one request and one reply.
    fn call<R: Message + Default>(&mut self, path: &str, request: &impl Message) -> Result<R, CodeAndText> {
        let mut call = self.open(path, &[]);
        call.send(request);
        call.close();
        match call.next(self) {
            Some(reply) => Ok(reply),
            None => Err(call.failure().expect("a call without a reply has failed")),
        }
    }

    fn put(&mut self, key: &str, value: &str) -> i64 {
        let request = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        self.call::<PutResponse>("/etcdserverpb.KV/Put", &request).unwrap().header.unwrap().revision
    }

    /// Executes the stalled requests, and stops stalling new ones.
    fn resume_requests(&mut self) {
        let stalled = self.stalled_requests.take().expect("requests are stalled");
        stalled.into_iter().for_each(|(connection, request)| self.handle(connection, request));
        self.run();
    }

    /// Makes the node end all watches with this rejection. Returns the number of watches.
    fn reject_watches(&mut self, rejection: &Rejection) -> usize {
        let watches = std::mem::take(&mut self.watches);
        for tag in watches.keys() {
            let response = ClientResponse::Rejected { request: RequestKey::Tag(*tag), rejection: rejection.clone() };
            self.gateway.on_node_response(self.now, DIRECT_CONNECTION, response);
        }
        watches.len()
    }

    /// The last read or write of the store that the node has received: its connection and its payload.
    fn last_store_request(&self) -> (ConnectionId, &Bytes) {
        let found = self.requests.iter().rev().find_map(|(connection, request)| match &request.body {
            Body::Read { payload, .. } | Body::Write { payload, .. } => Some((*connection, payload)),
            _ => None,
        });
        found.expect("the node has received a read or a write")
    }

    /// Replaces the gateway with a new one that has these limits.
    fn set_limits(&mut self, limits: Limits) {
        self.gateway = Gateway::new("http", limits, 1);
        self.gateway.connect(CONNECTION);
    }

    /// Like [`World::set_limits`], but also replaces the client. Use this method if the client has already connected.
    fn reconnect_with(&mut self, limits: Limits) {
        self.set_limits(limits);
        self.client = client::Client::new("http://h:2379");
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, CodeAndText> {
        self.call("/etcdserverpb.KV/Range", request)
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// One call as its client sees it.
struct TestCall {
    call: client::ClientCall,
    end: Option<Result<(), CallError>>,
}

impl Deref for TestCall {
    type Target = client::ClientCall;
    fn deref(&self) -> &client::ClientCall {
        &self.call
    }
}

impl DerefMut for TestCall {
    fn deref_mut(&mut self) -> &mut client::ClientCall {
        &mut self.call
    }
}

impl TestCall {
    /// The next message, if one arrives without any further action by the test.
    fn next<R: Message + Default>(&mut self, world: &mut World) -> Option<R> {
        loop {
            world.run();
            let length_before = self.buffer.len();
            match self.poll_next() {
                Poll::Ready(Ok(Some(message))) => return Some(message),
                Poll::Ready(end) => {
                    self.end = Some(end.map(drop));
                    return None;
                }
                Poll::Pending if self.buffer.len() == length_before => return None,
                // Consuming data reopens the flow control window.
                Poll::Pending => {}
            }
        }
    }

    /// The error of the call, if it has failed.
    fn failure(&self) -> Option<CodeAndText> {
        let error = self.end.clone()?.err()?;
        Some((error.code, error.text))
    }
}

fn failure<T>(code: Code, text: &str) -> Result<T, CodeAndText> {
    Err((code, text.to_owned()))
}
