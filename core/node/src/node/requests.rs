//! Client requests: the node responds to them, or passes them on to the replica.

use super::{Node, Phase, Unavailable, downloads::BlockRequest, ready_reads::RejectedRead};
use crate::{
    batch::Command,
    caller::{
        Caller, CallerRef,
        permissions::{Action, ClusterPermission, Denial, RequiredAuthorization, SESSION_DENIAL_TEXT},
    },
    ids::{ConnectionId, NodeId, Revision},
    interface::{NodeEvent, Output},
    limits::Limit,
    message::{
        Admin, Body, ClientRequest, ClientResponse, PeerMessage, ReadMode, Rejection, ReportedRole, RequestKey, Status,
        Topic,
    },
    node::histogram::Latencies,
    replica::{
        flow::{admission::Request, waiter::Waiter},
        reads::{Read, ReadPurpose},
        step_context::StepContext,
    },
    service::{
        Access, CommandResult, Service,
        work::{self, Debts, Work},
    },
    time::{Nanos, Time},
};
use alloc::{boxed::Box, string::ToString, vec::Vec};
use bytes::Bytes;

/// The maximum size of an *urgent* write. Such a write, for example a refresh of leases, has priority under overload. A
/// larger write counts as an ordinary one. The limit is enough for the ids of 16,000 leases.
const URGENT_BYTES_MAX: usize = 128 << 10;
/// A read by an unknown user is authorized only when it is served, because the state may know the user by then. If such
/// a read has more bytes than this, it is denied at once, and is neither parsed nor kept.
const UNAUTHENTICATED_READ_BYTES_MAX: usize = 1 << 10;
/// The interval for which the work of checking requests is limited.
const CHECK_INTERVAL: Nanos = Nanos::millis(200);

/// The response to a request, `Ok(None)` if the response is sent later, or a rejection.
pub(super) type RequestOutcome = Result<Option<ClientResponse>, Rejection>;

impl<S: Service> Node<S> {
    /// Handles a client's request. The reply may come later.
    pub(super) fn handle_request(&mut self, out: &mut Vec<Output>, connection: ConnectionId, request: ClientRequest) {
        let is_about_watch = matches!(request.body, Body::Watch { .. } | Body::WatchCredit { .. } | Body::Unwatch);
        *self.connections.entry(connection).or_default() |= !is_about_watch;
        let key = request.key();
        let ClientRequest { tag, caller, body } = request;
        let waiter = Waiter::Client { connection, request: key, at: self.now };
        let caller = if connection.is_local() { self.local_caller(caller, &body) } else { caller };
        if let RequiredAuthorization::Permission(permission) = body.required_authorization()
            && let Err(denial) = self.machine.service().authorize(caller.borrowed(), Action::Use(permission))
        {
            return send_denial(out, (connection, key), &caller, denial, &ClientRequest::new(tag, body).to_string());
        }
        if let Err(rejection) = self.check_limits(&caller, &body) {
            return out
                .push(Output::Reply { connection, response: ClientResponse::Rejected { request: key, rejection } });
        }
        let result = match body {
            Body::Login(_) => {
                Err(Rejection::Invalid("a login must be the first request of its connection".to_string()))
            }
            Body::Write { session, sequence, acked, timeout, payload } => {
                let is_urgent = payload.len() <= URGENT_BYTES_MAX && self.machine.service().is_urgent(&payload);
                let command = Command::Request { session, sequence, acked, payload };
                self.submit(out, Request { waiter, caller, command, deadline: self.now + timeout, is_urgent })
            }
            Body::RequestOffer => {
                match self.machine.service().identify(caller.borrowed()).ok().and(self.offer_session()) {
                    Some(offer) => Ok(Some(ClientResponse::Registered { tag, session: offer.session, ttl: offer.ttl })),
                    None => self.submit(out, session_request(waiter, caller, Command::Register)),
                }
            }
            Body::Register => self.submit(out, session_request(waiter, caller, Command::Register)),
            Body::KeepAlive { session } => {
                self.submit(out, session_request(waiter, caller, Command::KeepAlive { session }))
            }
            Body::Close { session } => self.submit(out, session_request(waiter, caller, Command::Close { session })),
            Body::Read { mode, payload } => self.read(
                out,
                mode,
                Read { connection, purpose: ReadPurpose::Query(tag), caller, payload, at: self.now },
            ),
            Body::Hello => {
                Ok(Some(ClientResponse::Welcome { tag, node: self.config.node, leader: self.replica.member.leader() }))
            }
            Body::Members => Ok(Some(self.subscribe_to_members(connection, tag))),
            Body::Inquire { request } => {
                Ok(Some(ClientResponse::Progress { request, is_pending: self.replica.is_pending(connection, request) }))
            }
            // A watch's responses are sent at the end of the loop iteration.
            Body::Watch { from, credit, payload } => self.check_watch(out, &caller, from, &payload).and_then(|()| {
                self.watches
                    .add(self.machine.service(), (connection, tag), caller, &payload, from, credit)
                    .map(|()| None)
            }),
            Body::WatchCredit { credit } => self.watches.add_credit((connection, tag), credit).map(|()| None),
            Body::Unwatch => {
                self.watches.remove((connection, tag));
                Ok(Some(ClientResponse::Done { tag }))
            }
            Body::Admin(request) => self.handle_admin_request(out, (connection, tag), caller, request),
            Body::Relay { to, request } => self
                .check_relay(to, &request)
                .and_then(|()| self.handle_admin_request(out, (connection, tag), caller, *request)),
        };
        match result {
            Ok(None) => {}
            Ok(Some(response)) => out.push(Output::Reply { connection, response }),
            Err(rejection) => {
                out.push(Output::Reply { connection, response: ClientResponse::Rejected { request: key, rejection } });
            }
        }
    }

    /// Checks a request for the member `to`, which the driver has not passed on.
    fn check_relay(&self, to: NodeId, request: &Admin) -> Result<(), Rejection> {
        if !request.can_be_relayed() {
            return Err(Rejection::Invalid("snapshots and cluster-wide queries are not relayed".to_string()));
        }
        if to == self.config.node { Ok(()) } else { Err(Rejection::NotLeader { leader: None }) }
    }

    /// Enforces the caller's per-user limits.
    #[inline]
    fn check_limits(&mut self, caller: &Caller, body: &Body) -> Result<(), Rejection> {
        let service = self.machine.service();
        let caller = caller.borrowed();
        let limits = service.limits_of(caller);
        if let (Some(limit), Body::Watch { .. }) = (limits.watches, body)
            && self.watches.count_of(caller.tenant()) >= limit.get() as usize
        {
            return Err(Rejection::TooManyWatches { limit: limit.get() });
        }
        match (limits.requests_per_second, body) {
            // The rate limit must not make a user's leases and sessions expire, so their renewals first use a separate
            // token bucket. They count against the user's limit only if that bucket is empty.
            (Some(limit), Body::Write { payload, .. }) if service.is_urgent(payload) => {
                let exempt = self.rate_limits.admit_exempt(self.now, caller.tenant(), payload.len());
                exempt.or_else(|_| self.rate_limits.admit(self.now, caller.tenant(), limit))
            }
            (Some(limit), Body::Register | Body::RequestOffer | Body::KeepAlive { .. } | Body::Close { .. }) => {
                let exempt = self.rate_limits.admit_exempt(self.now, caller.tenant(), 0);
                exempt.or_else(|_| self.rate_limits.admit(self.now, caller.tenant(), limit))
            }
            (Some(limit), Body::Write { .. } | Body::Read { .. } | Body::Watch { .. }) => {
                self.rate_limits.admit(self.now, caller.tenant(), limit)
            }
            _ => Ok(()),
        }
    }

    /// The caller to use for a request from this member's gateway. The gateway's sessions belong to no user, so session
    /// requests run with the member's identity. A write keeps its user, but is marked as *relayed*, which means that it
    /// is sent in a session that a member owns. While authentication is disabled, the caller is unchanged.
    #[inline]
    fn local_caller(&self, caller: Caller, body: &Body) -> Caller {
        match body {
            _ if !self.machine.service().auth_status().is_enabled => caller,
            Body::Register | Body::RequestOffer | Body::KeepAlive { .. } | Body::Close { .. } => Caller::member(),
            Body::Write { .. } => caller.as_relayed(),
            _ => caller,
        }
    }

    /// Whether `message` forwards an unauthorized configuration change. The forwarding follower has checked the
    /// caller's permissions too, but that follower's state may have been stale.
    #[inline]
    pub(super) fn is_forbidden_change(&self, message: &PeerMessage) -> bool {
        let PeerMessage::ForwardChange(change) = message else { return false };
        self.machine.service().authorize(change.caller.borrowed(), Action::Use(ClusterPermission::Operate)).is_err()
    }

    #[inline]
    fn submit(&mut self, out: &mut Vec<Output>, request: Request) -> RequestOutcome {
        if !self.participates() {
            return Err(Rejection::NotReady);
        }
        if self.is_too_far_behind_for(&request) {
            return Err(self.redirect_rejection());
        }
        let service = self.machine.service();
        let caller = request.caller.borrowed();
        // Keep unauthenticated requests out of the log. Only the leader denies them at once.
        if let Err(denial) = service.identify(caller) {
            if self.replica.member.role() == ReportedRole::Leader {
                let summary = request.command.payload().map(|payload| service.summarize(Action::Request(&payload)));
                return Err(report_denial(
                    out,
                    &request.caller,
                    denial,
                    summary.as_deref().unwrap_or(SESSION_DENIAL_TEXT),
                ));
            } else if request.waiter.can_follow_redirect() {
                return self.defer_rejection(out, request);
            }
            // A request of the gateway is forwarded, but at a limited rate. The
            // limit is needed because the gateway lets some unknown users through: if an HTTP request has no body, the
            // gateway does not check the user that the client's certificate names.
            self.rate_limits.admit_exempt(self.now, caller.tenant(), request.command.size_with_caller(caller))?;
        }
        if let Command::Request { payload, .. } = &request.command
            && let Err(rejection) = self.check_write(caller, payload)
        {
            return self.reject_write(out, request, rejection);
        }
        if let Waiter::Client { connection, .. } = request.waiter
            && self.refers_clients()
        {
            self.count_forwarded(out, connection);
        }
        self.with_context(out, |replica, context| replica.submit(context, request));
        Ok(None)
    }

    /// Rejects a write that has failed a check. Alarms and the quota are checked against this member's state, which may
    /// be stale at a follower. In that case, the check is repeated later.
    #[cold]
    fn reject_write(&mut self, out: &mut Vec<Output>, request: Request, rejection: Rejection) -> RequestOutcome {
        let may_be_stale = matches!(rejection, Rejection::Alarm(_) | Rejection::Full { .. });
        let Waiter::Client { connection, .. } = request.waiter else { return Err(rejection) };
        if may_be_stale && self.replica.member.role() != ReportedRole::Leader && !connection.is_local() {
            return self.defer_rejection(out, request);
        }
        // The gateway follows such a rejection with a read and a retry. Only the read counts against the user's limit.
        let caller = request.caller.borrowed();
        if may_be_stale
            && connection.is_local()
            && let Some(limit) = self.machine.service().limits_of(caller).requests_per_second
        {
            self.rate_limits.refund(caller.tenant(), limit);
        }
        Err(rejection)
    }

    /// Postpones the rejection of a command: see [`ReadPurpose::Recheck`]. Without forwarding, the client is
    /// redirected.
    #[cold]
    fn defer_rejection(
        &mut self,
        out: &mut Vec<Output>,
        Request { waiter, caller, command, .. }: Request,
    ) -> RequestOutcome {
        match waiter {
            Waiter::Client { connection, request, at } if self.replica.member.forwards_for_client(connection) => {
                // A caller without a login must not occupy memory.
                let is_known = self.machine.service().identify(caller.borrowed()).is_ok();
                let payload = command.payload().filter(|_| is_known).unwrap_or_default();
                let read = Read { connection, purpose: ReadPurpose::Recheck(request), caller, payload, at };
                self.with_context(out, |replica, context| replica.reads.read(context, &replica.member, read));
                Ok(None)
            }
            _ => Err(self.redirect_rejection()),
        }
    }

    /// Rejects a command for the reason that the current state gives. If there is none, the client is told to retry.
    #[cold]
    fn recheck(&mut self, out: &mut Vec<Output>, read: &Read) {
        let service = self.machine.service();
        let caller = read.caller.borrowed();
        let rejection = match service.identify(caller) {
            Err(denial) => report_denial(out, &read.caller, denial, SESSION_DENIAL_TEXT),
            Ok(_) if read.payload.is_empty() => Rejection::NotReady,
            Ok(_) => self.check_write(caller, &read.payload).err().unwrap_or(Rejection::NotReady),
        };
        let response = ClientResponse::Rejected { request: read.key(), rejection };
        out.push(Output::Reply { connection: read.connection, response });
    }

    #[inline]
    fn check_write(&mut self, caller: CallerRef<'_>, payload: &[u8]) -> Result<(), Rejection> {
        self.machine.check(Access::Write, payload)?;
        self.metered_check(caller, payload, |service| Ok(service.check_quota(caller, payload)?))
    }

    /// At a leader, rejects the queued writes that some member could not execute. The retry of an executed write is
    /// exempt, because it only fetches the stored reply.
    #[inline]
    pub(super) fn check_queued_writes(&mut self, out: &mut Vec<Output>) {
        let Self { now, rng, journal, replica, machine, .. } = self;
        replica.check_queued(&mut StepContext { now: *now, rng, journal, out }, |request, binaries| {
            match &request.command {
                Command::Request { session, sequence, payload, .. }
                    if !payload.is_empty() && !machine.has_executed(*session, *sequence) =>
                {
                    machine.service().admit(payload, binaries).map_err(Rejection::Invalid)
                }
                _ => Ok(()),
            }
        });
    }

    /// Runs `check`, and charges the caller for its work, because a check may read the state. The requests of one
    /// [`CHECK_INTERVAL`] share a bound on that work.
    #[inline]
    fn metered_check(
        &mut self,
        caller: CallerRef<'_>,
        payload: &[u8],
        check: impl FnOnce(&S) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let service = self.machine.service();
        let (since, debts) = &mut self.check_debts;
        if self.now.since(*since) >= CHECK_INTERVAL {
            *since = self.now;
            *debts = Debts::new(&self.config.options.limits);
        }
        if debts.is_blocked(|| caller.tenant()) {
            return Err(Rejection::OVERLOADED);
        }
        let before = service.work();
        let result = check(service);
        debts.charge(|| caller.tenant(), payload, service.work() - before);
        result
    }

    /// Whether this node serves stale reads: its state may be old, but is valid.
    pub fn serves_stale_reads(&self) -> bool {
        self.serves_reads() && self.has_own_state()
    }

    /// Whether the node has a state of its own cluster. A node that has lost its state cannot serve even a stale read.
    /// Nor can a node restored from a backup, until it has applied the *start entry*, the batch that starts the
    /// restored cluster. Before that, its state has the old cluster's revision and lease ids.
    fn has_own_state(&self) -> bool {
        !self.replica.member.paxos().has_lost_state() && !self.origin().is_waiting()
    }

    fn read(&mut self, out: &mut Vec<Output>, mode: ReadMode, read: Read) -> RequestOutcome {
        if mode != ReadMode::Stale && self.is_behind() {
            return Err(self.redirect_rejection());
        }
        let is_ready = match mode {
            ReadMode::Stale => self.serves_reads() && !self.has_outdated_permissions(read.caller.borrowed()),
            ReadMode::Leader | ReadMode::Participant => self.participates(),
        };
        if !is_ready || !self.has_own_state() {
            return Err(Rejection::NotReady);
        }
        if read.payload.len() > UNAUTHENTICATED_READ_BYTES_MAX
            && let Err(denial) = self.machine.service().identify(read.caller.borrowed())
        {
            let summary = self.machine.service().summarize(Action::Request(&read.payload));
            return Err(report_denial(out, &read.caller, denial, &summary));
        }
        self.machine.check(Access::Read, &read.payload)?;
        if mode == ReadMode::Leader && self.refers_clients() {
            self.count_forwarded(out, read.connection);
        }
        match mode {
            ReadMode::Leader => {
                self.with_context(out, |replica, context| replica.reads.read(context, &replica.member, read))
            }
            ReadMode::Participant => self
                .with_context(out, |replica, context| replica.reads.accept_quorum_read(context, &replica.member, read)),
            ReadMode::Stale => self.queue_read(out, read),
        }
        Ok(None)
    }

    fn handle_admin_request(
        &mut self,
        out: &mut Vec<Output>,
        (connection, tag): (ConnectionId, u64),
        caller: Caller,
        request: Admin,
    ) -> RequestOutcome {
        if let Admin::Transfer { .. } | Admin::ChangeMembers { .. } | Admin::SnapshotBlock { .. } = request {
            let client = Some((connection, tag));
            out.push(Output::Event(NodeEvent::Admin {
                caller: caller.clone(),
                request: Box::new(request.clone()),
                client,
            }));
        }
        // A node that cannot finish opening still serves backups, because it may hold the last copy of the data.
        let is_rescue = matches!(request, Admin::Snapshot { .. } | Admin::SnapshotBlock { .. })
            && self.phase == Phase::Opening
            && self.journal.is_storage_unavailable();
        match request {
            Admin::Status => Ok(Some(ClientResponse::Status { tag, status: Box::new(self.status_for(&caller)) })),
            Admin::Report => Ok(Some(ClientResponse::Report { tag, report: Box::new(self.report()) })),
            Admin::Membership => Ok(Some(ClientResponse::Membership { tag, membership: Box::new(self.membership()) })),
            Admin::ClusterQuery(Topic::Events) => Ok(Some(ClientResponse::ClusterQuery { tag, payload: Bytes::new() })),
            _ if self.phase != Phase::Running && !is_rescue => Err(Rejection::NotReady),
            Admin::ClusterQuery(_) => Ok(Some(ClientResponse::ClusterQuery { tag, payload: Bytes::new() })),
            Admin::Transfer { to } => {
                self.with_context(out, |replica, context| replica.transfer_requested(context, (connection, tag), to));
                Ok(None)
            }
            Admin::ChangeMembers { change, force } => {
                self.with_context(out, |replica, context| {
                    replica.change_requested(context, (connection, tag), caller, change, force)
                });
                Ok(None)
            }
            // An open download continues even if the member has since lost its leader or dropped its state, because its
            // data is no newer than the permissions with which it began.
            Admin::SnapshotBlock { meta, number } if self.downloads.is_open(&caller, &meta) => {
                self.request_block(out, BlockRequest { connection, tag, meta, number })
            }
            Admin::Snapshot { .. } | Admin::SnapshotBlock { .. }
                if !self.has_current_permissions_of(caller.borrowed()) =>
            {
                Err(Rejection::NotReady)
            }
            Admin::Snapshot { above } => self.offer_download(out, (connection, tag), caller, above),
            Admin::SnapshotBlock { meta, number } => {
                self.request_block(out, BlockRequest { connection, tag, meta, number })
            }
        }
    }

    /// The status. It includes the state hash only if `caller` has the permission to monitor. The hash depends on all
    /// stored values, so a user could use it to test guesses about the values of other users.
    fn status_for(&self, caller: &Caller) -> Status {
        match self.machine.service().authorize(caller.borrowed(), Action::Use(ClusterPermission::Monitor)) {
            Ok(()) => self.status(),
            Err(_) => Status { state_hash: 0, ..self.status() },
        }
    }

    /// Checks that this member can serve a watch. A member without a leader may be cut off from the others, and one
    /// that is catching up has no new events yet. Such members accept only watches that tolerate stale data.
    fn check_watch(
        &mut self,
        out: &mut Vec<Output>,
        caller: &Caller,
        from: Revision,
        watch: &[u8],
    ) -> Result<(), Rejection> {
        let has_state =
            self.participates() && !self.replica.member.paxos().has_lost_state() && !self.origin().is_waiting();
        // A future revision may be one of an abandoned cluster. The watch must wait until the revision is raised, and
        // then fails as compacted.
        let may_be_abandoned = self.revision_floor.is_some() && from > self.machine.revision().next();
        if !has_state || may_be_abandoned || self.has_outdated_permissions(caller.borrowed()) {
            return Err(Rejection::NotReady);
        }
        let action = Action::Watch(watch);
        self.metered_check(caller.borrowed(), watch, |service| {
            let report = |denial| report_denial(out, caller, denial, &service.summarize(action));
            service.authorize(caller.borrowed(), action).map_err(report)
        })?;
        let is_served = self.follows_log() || self.machine.service().is_stale_watch(watch);
        if is_served { Ok(()) } else { Err(self.redirect_rejection()) }
    }

    /// Whether this member receives the cluster's new entries, although it may apply them late.
    fn follows_log(&self) -> bool {
        self.replica.member.leader().is_some() && self.unavailable_reason() != Some(Unavailable::CatchingUp)
    }

    /// Replies to forwarded commands that were executed before the leader's report of their position arrived.
    #[inline]
    pub(super) fn reply_with_reported_results(&mut self, out: &mut Vec<Output>) {
        let Self { now, rng, journal, replica, latencies, .. } = self;
        let context = &mut StepContext { now: *now, rng, journal, out };
        for (waiter, result) in replica.forwards.take_reported_results() {
            reply(context, latencies, waiter, result);
        }
    }

    /// Sends pending events to watchers.
    pub(super) fn serve_watches(&mut self, out: &mut Vec<Output>) {
        if self.participates() && !self.watches.is_empty() {
            // Execution may wait for a snapshot that cannot be written, for example because the disk is full.
            let has_executed_all = self.applied >= self.replica.member.log().commit_index();
            let can_execute = has_executed_all || !self.is_waiting_for_snapshot_memory();
            let is_progressing =
                can_execute && !self.replica.member.lacks_batches() || self.watches.observe_applied(self.applied);
            let is_following_log = self.follows_log() && is_progressing;
            let timeout = self.replica.member.timeout();
            self.watches.maintain(self.machine.service(), self.now, is_following_log, timeout, out);
            self.watches.serve(self.machine.service_mut(), &self.config.options.limits, out);
        }
    }

    /// Queues the reads that may be served now.
    pub(super) fn collect_reads(&mut self, out: &mut Vec<Output>) {
        while let Some(reads) = self.replica.reads.take_confirmed(&self.replica.member, self.applied) {
            reads.into_iter().for_each(|read| self.queue_read(out, read));
        }
    }

    /// Queues a read. It is served at the end of the loop iteration, or once its client accepts data again.
    fn queue_read(&mut self, out: &mut Vec<Output>, read: Read) {
        if let Err(rejected) = self.ready_reads.push(read, &self.config.options) {
            reject_read(out, &rejected);
        }
    }

    /// Rejects all reads that wait to be served, because the state is about to be dropped.
    pub(super) fn reject_ready_reads(&mut self, out: &mut Vec<Output>) {
        for read in self.ready_reads.take_all() {
            let response = ClientResponse::Rejected { request: read.key(), rejection: Rejection::NotReady };
            out.push(Output::Reply { connection: read.connection, response });
        }
    }

    /// Serves reads until their work reaches the limit `work_per_step`. Also serves one read of a slow client, that is,
    /// a client whose send buffer was full. So other clients cannot starve the slow ones.
    pub(super) fn respond_to_reads(&mut self, out: &mut Vec<Output>) {
        if !self.serves_reads() {
            return;
        }
        if let Some(read) = self.ready_reads.next_slow_client_read() {
            self.respond_to_read(out, &read);
        }
        let mut spent = 0;
        while let Some(read) = self.ready_reads.next(&self.config.options.limits) {
            spent += work::RESPONSE;
            match read {
                Ok(read) => {
                    let before = self.machine.service().work();
                    let work = work::cost_of_sending(self.respond_to_read(out, &read)) + self.machine.service().work()
                        - before;
                    self.ready_reads.charge(read.tenant(), work::as_bytes(work));
                    spent += work;
                }
                Err(rejected) => reject_read(out, &rejected),
            }
            if spent >= self.config.options.limits.work_per_step as Work && !self.ready_reads.is_empty() {
                return Output::emit_limit_reached(out, Limit::WorkPerStep);
            }
        }
    }

    /// Evaluates a read on the current state. Returns the length of the result in bytes.
    fn respond_to_read(&mut self, out: &mut Vec<Output>, read: &Read) -> usize {
        let Read { connection, purpose: ReadPurpose::Query(tag), caller, payload, at } = read else {
            self.recheck(out, read);
            return 0;
        };
        let service = self.machine.service();
        let action = Action::Request(payload);
        if let Err(denial) = service.authorize(caller.borrowed(), action) {
            send_denial(out, (*connection, RequestKey::Tag(*tag)), caller, denial, &service.summarize(action));
            return 0;
        }
        if let Some(description) = service.describe(payload, &[]) {
            out.push(Output::Event(NodeEvent::AuditedRead { caller: caller.clone(), description: description.into() }));
        }
        let mut reply = Vec::new();
        service.query_at(self.leader_time(), payload, &mut reply);
        let length = reply.len();
        let revision = self.machine.revision();
        let response = ClientResponse::Read { tag: *tag, revision, payload: Bytes::from(reply) };
        out.push(Output::Reply { connection: *connection, response });
        self.latencies.reads.record(self.now.since(*at));
        length
    }
}

/// Builds the request for a session command. Such a request is urgent, and has no deadline.
fn session_request(waiter: Waiter, caller: Caller, command: Command) -> Request {
    Request { waiter, caller, command, deadline: Time::NEVER, is_urgent: true }
}

/// Reports a denial for the audit log, and returns the rejection for the client.
#[cold]
fn report_denial(out: &mut Vec<Output>, caller: &Caller, denial: Denial, summary: &str) -> Rejection {
    Output::emit_denial(out, caller.borrowed(), &denial, summary);
    Rejection::Denied(denial)
}

/// Reports a denial for the audit log, and sends the rejection to the client.
fn send_denial(
    out: &mut Vec<Output>,
    (connection, request): (ConnectionId, RequestKey),
    caller: &Caller,
    denial: Denial,
    summary: &str,
) {
    let response = ClientResponse::Rejected { request, rejection: report_denial(out, caller, denial, summary) };
    out.push(Output::Reply { connection, response });
}

fn reject_read(out: &mut Vec<Output>, RejectedRead { read, limit }: &RejectedRead) {
    out.extend(limit.map(|limit| Output::Event(NodeEvent::LimitReached(limit))));
    let request = read.key();
    let rejection = Rejection::OVERLOADED;
    out.push(Output::Reply { connection: read.connection, response: ClientResponse::Rejected { request, rejection } });
}

/// Replies to the client that waits for a command. If a follower forwarded the command, that follower replies instead.
#[inline]
pub(super) fn reply(context: &mut StepContext, latencies: &mut Latencies, waiter: Waiter, result: CommandResult) {
    if let Waiter::Client { connection, request, at } = waiter {
        let histogram = match request {
            RequestKey::Write(..) => &mut latencies.writes,
            RequestKey::Tag(_) => &mut latencies.sessions,
        };
        histogram.record(context.now.since(at));
        // If a session command of the gateway is denied, it was sent just before authentication was enabled. The result
        // `Overloaded` makes the gateway retry, and the retry carries the member's identity.
        let result = match (request, result) {
            (RequestKey::Tag(_), CommandResult::Denied(_)) if connection.is_local() => CommandResult::Overloaded,
            (_, result) => result,
        };
        Output::emit_with(context.out, || Output::Reply { connection, response: response_for(request, result) });
    }
}

fn response_for(request: RequestKey, result: CommandResult) -> ClientResponse {
    if let Some(rejection) = result.rejection() {
        return ClientResponse::Rejected { request, rejection };
    }
    match (request, result) {
        (RequestKey::Write(session, sequence), CommandResult::Reply { revision, payload, .. }) => {
            ClientResponse::Written { session, sequence, revision, payload }
        }
        (RequestKey::Tag(tag), CommandResult::Registered { session, ttl }) => {
            ClientResponse::Registered { tag, session, ttl }
        }
        (RequestKey::Tag(tag), CommandResult::Done) => ClientResponse::Done { tag },
        (request, result) => unreachable!("{result:?} is not a result of {request:?}"),
    }
}
