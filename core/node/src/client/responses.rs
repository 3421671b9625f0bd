//! Handles responses, timeouts and broken connections, and decides whether an attempt succeeded, failed, or has an
//! unknown outcome.

use super::{
    Client, ClientEvent, ClientOutput, EndpointId, IgnoredResponse, Outcome, StepContext, WhyNotDone, WhyUnknown,
    links::{LearnResult, LinkState},
    operations::{Attempt, Inquiry, OperationKind, Phase, SessionRequest, Tag},
    random_below,
    session::Session,
};
use crate::{
    caller::{Caller, permissions::Denial},
    ids::{NodeId, SessionId},
    message::{ANNOUNCEMENT, Body, ClientRequest, ClientResponse, ClusterInfo, Rejection, RequestKey, is_address},
    quorum::MEMBERS_MAX,
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};

/// The source of a response: the endpoint and its connection.
pub(super) type ResponseSource = (EndpointId, Tag);

/// After this many rejections by an overloaded node, the client tries another node, because the overloaded one might
/// have lost its leadership without knowing it.
const OVERLOAD_REJECTIONS_BEFORE_SWITCH: u32 = 4;

/// The longest retry delay that an overloaded node may request.
const RETRY_AFTER_MAX: Nanos = Nanos::secs(5);

/// The backoff stops doubling after this many "no leader" rejections, because an election usually ends quickly.
const NO_LEADER_DOUBLINGS: u32 = 3;

/// After [`NO_LEADER_DOUBLINGS`] doublings, the backoff stays constant for this many rejections, which take about 400
/// ms by default. Then the backoff resumes doubling, so that clients do not keep flooding a cluster that has no leader
/// for hours.
const NO_LEADER_PLATEAU_REJECTIONS: u32 = 12;

impl Client {
    pub(super) fn handle_connected(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        match self.links.state(endpoint) {
            LinkState::Connecting { .. } => {
                let connection = self.next_tag();
                self.links.begin_handshake(endpoint, connection, context.now);
                let caller = Caller::ANONYMOUS.with_program(&self.options.program);
                let request = ClientRequest::new(connection.0, Body::Members).with_caller(caller);
                context.out.push(ClientOutput::Send { endpoint, request });
            }
            LinkState::Down => {
                context.ignore(IgnoredResponse::NotConnected);
                context.out.push(ClientOutput::Disconnect { endpoint });
            }
            LinkState::Handshaking { .. } | LinkState::Up { .. } => context.ignore(IgnoredResponse::NotConnected),
        }
    }

    pub(super) fn handle_disconnected(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        if self.links.state(endpoint) == LinkState::Down {
            context.ignore(IgnoredResponse::NotConnected);
        } else {
            self.handle_lost_connection(context, endpoint);
        }
    }

    pub(super) fn handle_partial_response(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        if matches!(self.links.state(endpoint), LinkState::Up { .. }) {
            self.links.record_response(endpoint, context.now);
        }
    }

    pub(super) fn handle_response(
        &mut self,
        context: &mut StepContext,
        endpoint: EndpointId,
        response: ClientResponse,
    ) {
        let connection = match self.links.state(endpoint) {
            LinkState::Up { connection } => connection,
            LinkState::Handshaking { connection } => {
                return self.handle_handshake_response(context, (endpoint, connection), response);
            }
            LinkState::Down | LinkState::Connecting { .. } => {
                context.ignore(IgnoredResponse::NotConnected);
                return;
            }
        };
        self.links.record_response(endpoint, context.now);
        match response {
            ClientResponse::Registered { tag, session, ttl } => {
                self.handle_registered(context, (endpoint, connection), Tag(tag), session, ttl);
            }
            ClientResponse::Written { session, sequence, revision, payload } => {
                match self.pending_operation(RequestKey::Write(session, sequence)) {
                    Some(tag) => self.handle_success(
                        context,
                        (endpoint, connection),
                        tag,
                        Outcome::Done { revision, reply: payload },
                    ),
                    None => context.ignore(IgnoredResponse::Unsolicited),
                }
            }
            ClientResponse::Read { tag, revision, payload } => match self.pending_operation(RequestKey::Tag(tag)) {
                Some(tag) if self.session_request_of(tag).is_none() => {
                    self.handle_success(
                        context,
                        (endpoint, connection),
                        tag,
                        Outcome::Done { revision, reply: payload },
                    );
                }
                _ => context.ignore(IgnoredResponse::Unsolicited),
            },
            ClientResponse::Done { tag } if self.confirm_unwatch((endpoint, connection), Tag(tag)) => {}
            ClientResponse::Done { tag } => self.handle_session_request_done(context, (endpoint, connection), Tag(tag)),
            ClientResponse::Events { tag, from, next, payload } => {
                self.handle_watch_events(context, (endpoint, connection), Tag(tag), (from, next), payload);
            }
            ClientResponse::Rejected { request: RequestKey::Tag(tag), ref rejection }
                if self.handle_watch_rejection(context, (endpoint, connection), Tag(tag), rejection) => {}
            ClientResponse::Rejected { request, rejection } => {
                self.handle_rejection(context, (endpoint, connection), request, rejection)
            }
            ClientResponse::Members { tag, node, cluster, members, .. }
                if Tag(tag) == connection && self.links.take_members_request(endpoint) =>
            {
                self.handle_members(context, (endpoint, connection), node, cluster, members);
            }
            ClientResponse::Members { tag: ANNOUNCEMENT, members, .. } => self.learn_addresses(context, members),
            ClientResponse::Welcome { tag: ANNOUNCEMENT, leader: Some(leader), .. } => {
                self.handle_referral(context, endpoint, leader)
            }
            ClientResponse::Progress { request, is_pending } => {
                self.handle_progress(context, (endpoint, connection), request, is_pending);
            }
            ClientResponse::Welcome { .. }
            | ClientResponse::Status { .. }
            | ClientResponse::Report { .. }
            | ClientResponse::Snapshot { .. }
            | ClientResponse::SnapshotBlock { .. }
            | ClientResponse::Membership { .. }
            | ClientResponse::ClusterQuery { .. }
            | ClientResponse::Members { .. } => context.ignore(IgnoredResponse::Unsolicited),
        }
    }

    /// Handles a response on a connection whose member has not identified itself yet.
    fn handle_handshake_response(
        &mut self,
        context: &mut StepContext,
        (endpoint, connection): ResponseSource,
        response: ClientResponse,
    ) {
        match response {
            ClientResponse::Members { tag, node, cluster, members, offer } if Tag(tag) == connection => {
                self.handle_members(context, (endpoint, connection), node, cluster, members);
                if self.options.takes_offers && self.links.state(endpoint) != LinkState::Down {
                    self.offer = offer.map(|offer| (*offer, context.now));
                }
            }
            // Other responses are ignored until the member confirms that it belongs to the client's cluster.
            _ => context.ignore(IgnoredResponse::Unsolicited),
        }
    }

    /// Handles the response to an inquiry, which asks whether a request is still pending at the node. A late response
    /// only shows that the node is alive.
    fn handle_progress(
        &mut self,
        context: &StepContext,
        (endpoint, connection): ResponseSource,
        request: RequestKey,
        is_pending: bool,
    ) {
        let Some(tag) = self.pending_operation(request) else { return };
        let Phase::Open(attempt) = self.operations.get_mut(tag).phase() else { return };
        if (attempt.endpoint, attempt.connection) != (endpoint, connection) || attempt.inquiry != Inquiry::Sent {
            return;
        }
        if is_pending && self.session_request_of(tag) == Some(SessionRequest::Close) {
            self.end_session_request();
            self.session = None;
            return;
        }
        let attempt = match is_pending {
            true => attempt.with_new_timeout(context.now, self.links.timeout(endpoint)),
            false => Attempt { inquiry: Inquiry::NotPending, ..attempt },
        };
        self.operations.set_phase(tag, Phase::Open(attempt));
        if is_pending && let Some(session) = &mut self.session {
            session.mark_throttled();
        }
    }

    /// Handles a member's response to `Members`. Unless the response confirms that the member belongs to the client's
    /// cluster, the client disconnects and ignores the reported addresses.
    fn handle_members(
        &mut self,
        context: &mut StepContext,
        (endpoint, connection): ResponseSource,
        node: NodeId,
        cluster: Option<ClusterInfo>,
        members: BTreeMap<NodeId, String>,
    ) {
        self.cluster.record_response(self.links.address(endpoint), node, cluster, &members);
        if let Some(ClusterInfo { id, .. }) = cluster
            && self.cluster.chosen() == Some(id)
        {
            let is_new = self.links.state(endpoint).is_pending();
            self.links.confirm_handshake(endpoint, connection, node);
            self.links.detect_indirection(endpoint, node, &members);
            self.links.record_response(endpoint, context.now);
            self.links.take_members_request(endpoint);
            self.cluster.take_chosen_address();
            context.emit_event(ClientEvent::Identified { endpoint, node });
            if is_new {
                self.choose_endpoint(context);
            }
            self.learn_addresses(context, members);
            return;
        }
        if let (Some(_), Some(ClusterInfo { id, .. })) = (self.cluster.chosen(), cluster) {
            context.emit_event(ClientEvent::OtherCluster { endpoint, cluster: id });
        }
        context.out.push(ClientOutput::Disconnect { endpoint });
        self.handle_lost_connection(context, endpoint);
        if self.cluster.has_unqueried_endpoints() {
            // The endpoint has responded, so the client need not back off before it queries the next endpoint.
            self.links.connect_not_before(context.now);
        }
    }

    /// Learns the members' addresses from a node. The node is not trusted, so the client checks how many addresses
    /// there are, and the format of each.
    fn learn_addresses(&mut self, context: &mut StepContext, members: BTreeMap<NodeId, String>) {
        self.links.record_listed_members(|node| members.contains_key(&node));
        for (position, (node, address)) in members.into_iter().enumerate() {
            if position >= MEMBERS_MAX || !is_address(&address) {
                context.ignore(IgnoredResponse::BadAddress);
                continue;
            }
            match self.links.learn_address(node, &address) {
                LearnResult::New(endpoint) => context.out.push(ClientOutput::Learned { endpoint, address }),
                LearnResult::Known => {}
                LearnResult::TooMany => context.ignore(IgnoredResponse::BadAddress),
            }
        }
    }

    /// The operation that awaits the response to `request`, provided that the request was sent.
    fn pending_operation(&self, request: RequestKey) -> Option<Tag> {
        match request {
            RequestKey::Write(id, sequence) => {
                self.session.as_ref().filter(|session| session.id() == id)?.pending_operation(sequence)
            }
            // A genuine response to a write is never keyed by tag, and an unsent request has no response. Such
            // responses must be forged, so they are ignored.
            RequestKey::Tag(tag) => {
                let operation = self.operations.get(Tag(tag))?;
                let was_sent = operation.first_sent_at.is_some() && !operation.is_write();
                was_sent.then_some(Tag(tag))
            }
        }
    }

    fn session_request_of(&self, tag: Tag) -> Option<SessionRequest> {
        self.session_request.filter(|(pending, _)| *pending == tag).map(|(_, request)| request)
    }

    fn handle_success(&mut self, context: &mut StepContext, source: ResponseSource, tag: Tag, outcome: Outcome) {
        self.record_success(context, source, tag);
        self.record_activity(tag);
        self.retry_budget.add_token();
        let is_write = self.operations.get_mut(tag).is_write();
        self.complete(context, tag, outcome);
        if is_write {
            self.expedite_blocking_write(context.now);
        }
    }

    /// Retries the oldest write at once if two conditions hold: the write is backing off after it was rejected for
    /// overload, and the session has no sequence numbers left for other writes. Without this, the client would send
    /// nothing until the backoff ends. Only another write's success ends the backoff early, so these retries cannot
    /// become a storm.
    fn expedite_blocking_write(&mut self, now: Time) {
        let full_session = self.session.as_ref().filter(|session| !session.has_capacity(self.ordinary_in_flight_max()));
        let Some(oldest) = full_session.and_then(|session| session.in_flight().next()) else { return };
        let operation = self.operations.get_mut(oldest);
        if matches!(operation.phase(), Phase::Waiting(_)) && operation.was_rejected_for_overload() {
            self.operations.set_phase(oldest, Phase::Waiting(now));
        }
    }

    /// Records a successful response. If it belongs to the attempt that is open on this connection, the endpoint's
    /// latency is sampled too.
    fn record_success(&mut self, context: &StepContext, (endpoint, connection): ResponseSource, tag: Tag) {
        let latency = match self.operations.get_mut(tag).phase() {
            Phase::Open(attempt) if (attempt.endpoint, attempt.connection) == (endpoint, connection) => {
                Some(context.now.since(attempt.sent_at))
            }
            _ => None,
        };
        self.links.record_success(endpoint, latency);
        if !self.operations.get_mut(tag).is_read() {
            self.links.clear_failures(endpoint);
        }
        if self.operations.get_mut(tag).is_write() {
            self.links.limit_timeouts_to(endpoint);
        }
    }

    /// Records that the session was active. A response to a write or a session request proves that the cluster saw
    /// activity in the session after the first attempt was sent.
    fn record_activity(&mut self, tag: Tag) {
        let operation = self.operations.get_mut(tag);
        if let (Some(session), Some(sent_at), false) = (&mut self.session, operation.first_sent_at, operation.is_read())
        {
            session.record_activity(sent_at);
        }
    }

    fn handle_registered(
        &mut self,
        context: &mut StepContext,
        source: ResponseSource,
        tag: Tag,
        id: SessionId,
        ttl: Nanos,
    ) {
        if self.pending_operation(RequestKey::Tag(tag.0)).is_none()
            || !matches!(self.session_request_of(tag), Some(SessionRequest::Register | SessionRequest::RequestOffer))
        {
            context.ignore(IgnoredResponse::Unsolicited);
            return;
        }
        self.record_success(context, source, tag);
        let sent_at = self.end_session_request().expect("a session request with a response was sent");
        self.session = Some(Session::new(id, ttl, sent_at, context.now));
        context.emit_event(ClientEvent::Registered { session: id });
    }

    fn handle_session_request_done(&mut self, context: &mut StepContext, source: ResponseSource, tag: Tag) {
        let pending = self.pending_operation(RequestKey::Tag(tag.0)).and_then(|tag| self.session_request_of(tag));
        if matches!(pending, Some(SessionRequest::KeepAlive | SessionRequest::Close)) {
            self.record_success(context, source, tag);
        }
        match pending {
            Some(SessionRequest::KeepAlive) => {
                self.record_activity(tag);
                self.end_session_request();
            }
            Some(SessionRequest::Close) => {
                self.end_session_request();
                self.session = None;
            }
            Some(SessionRequest::Register | SessionRequest::RequestOffer) | None => {
                context.ignore(IgnoredResponse::Unsolicited)
            }
        }
    }

    fn handle_rejection(
        &mut self,
        context: &mut StepContext,
        (endpoint, connection): ResponseSource,
        request: RequestKey,
        rejection: Rejection,
    ) {
        let Some(tag) = self.pending_operation(request) else {
            context.ignore(IgnoredResponse::Unsolicited);
            return;
        };
        let operation = self.operations.get_mut(tag);
        let is_read = operation.is_read();
        let is_write = operation.is_write();
        let is_open = operation.is_open_on(endpoint, connection);
        let is_tentative = self.session.as_ref().is_some_and(Session::is_tentative);
        // An expired session stays expired, so the client acts on `Expired` even if it is the response to an earlier
        // attempt. Abandoning a session is always safe.
        if rejection == Rejection::Expired && !is_read && self.session.is_some() {
            if is_tentative && is_open {
                // The rejection settles this attempt.
                self.operations.set_phase(tag, Phase::Ready);
            }
            self.give_up_session(context, true);
            return;
        }
        if !is_open {
            context.ignore(IgnoredResponse::AbandonedAttempt);
            return;
        }
        match &rejection {
            Rejection::Denied(Denial::NoUser | Denial::Credentials) if is_write && is_tentative => {
                // Each write of a proxy has its own credentials, so the credentials of the queued writes may still be
                // valid.
                let is_proxied = self.operations.get_mut(tag).is_proxied_write();
                self.reject(context, tag, rejection.clone());
                self.give_up_session(context, false);
                if !is_proxied {
                    self.reject_queued_writes(context, &rejection);
                }
            }
            Rejection::Invalid(_)
            | Rejection::TooLarge { .. }
            | Rejection::NotServed { .. }
            | Rejection::Full { .. }
            | Rejection::Alarm(_)
            | Rejection::Denied(_)
                if is_read || is_write =>
            {
                // The request has been served, although it has failed.
                self.retry_budget.add_token();
                self.reject(context, tag, rejection);
            }
            Rejection::Denied(_) if self.session.is_some() => self.give_up_session(context, false),
            Rejection::Denied(_) => {
                self.end_session_request();
                self.reject_queued_writes(context, &rejection);
            }
            Rejection::Stale if is_write => {
                self.complete(context, tag, Outcome::Unknown { reason: WhyUnknown::Refused(rejection) });
            }
            _ => self.retry_rejected_operation(context, endpoint, tag, rejection),
        }
    }

    /// Completes an operation without a retry, because the application must learn of the rejection. For example, the
    /// request is invalid on every node, this node does not serve that kind of read, or the store is full.
    fn reject(&mut self, context: &mut StepContext, tag: Tag, rejection: Rejection) {
        let outcome = match self.operations.get_mut(tag).has_lost_attempt() {
            true => Outcome::Unknown { reason: WhyUnknown::Refused(rejection) },
            false => Outcome::NotDone { reason: WhyNotDone::Refused(rejection) },
        };
        self.complete(context, tag, outcome);
    }

    /// Rejects the writes that wait for a session, because the client is not allowed to open one.
    fn reject_queued_writes(&mut self, context: &mut StepContext, rejection: &Rejection) {
        while let Some(tag) = self.operations.first_queued() {
            self.reject(context, tag, rejection.clone());
        }
    }

    fn retry_rejected_operation(
        &mut self,
        context: &mut StepContext,
        endpoint: EndpointId,
        tag: Tag,
        rejection: Rejection,
    ) {
        let operation = self.operations.get_mut(tag);
        if !rejection.rules_out_execution() {
            operation.lose_attempt();
        }
        let (doublings, leader) = match rejection {
            Rejection::NotLeader { leader } | Rejection::Deposed { leader } => {
                operation.not_leader_rejections = operation.not_leader_rejections.saturating_add(1);
                let rejections = operation.not_leader_rejections;
                (
                    rejections.min(NO_LEADER_DOUBLINGS).max(rejections.saturating_sub(NO_LEADER_PLATEAU_REJECTIONS)),
                    leader,
                )
            }
            _ => (operation.failed_attempts(), None),
        };
        let retry_after = rejection.retry_after();
        // A nonzero `retry_after` comes from measuring the node's queue, so the node is making progress. The client
        // stays with that node, because any other node would only redirect the client back to it.
        let has_measured_delay = retry_after.is_some_and(|retry_after| retry_after > Nanos::ZERO);
        let keeps_endpoint = retry_after.is_some()
            && !operation.attempts.is_multiple_of(OVERLOAD_REJECTIONS_BEFORE_SWITCH)
            || has_measured_delay;
        operation.rejection = Some(rejection);
        if !keeps_endpoint {
            self.switch_endpoint(context, endpoint, leader);
        }
        let is_redirect = leader.is_some() && self.links.current() != endpoint;
        let operation = self.operations.get_mut(tag);
        // Two nodes might each report the other as the leader, so the client backs off at every second redirect in a
        // row.
        operation.was_redirected = is_redirect && !operation.was_redirected;
        let wait = if operation.was_redirected { Nanos::ZERO } else { self.backoff(doublings) };
        self.operations.set_phase(tag, Phase::Waiting(context.now + wait));
        if let Some(retry_after) = retry_after.filter(|_| has_measured_delay) {
            self.delay_for_overload(context, tag, retry_after.min(RETRY_AFTER_MAX), wait);
        }
    }

    /// Delays an operation that an overloaded node has rejected. The delay is `retry_after`, plus a jitter of up to
    /// `retry_after`, plus `backoff`. If the time until the operation's deadline is at most twice that delay, the
    /// operation fails instead. A write without a lost attempt gives up its sequence number, so that it does not hold
    /// up other writes while it waits.
    fn delay_for_overload(&mut self, context: &mut StepContext, tag: Tag, retry_after: Nanos, backoff: Nanos) {
        if let Some(session) = &mut self.session {
            session.mark_throttled();
            if let OperationKind::Write { sequence, has_lost_attempt: false, .. } =
                &mut self.operations.get_mut(tag).kind
            {
                sequence.take().into_iter().for_each(|sequence| session.finish(sequence));
            }
        }
        let wait = retry_after + Nanos(random_below(&mut self.rng, retry_after.0)) + backoff;
        self.operations.set_phase(tag, Phase::Waiting(context.now + wait));
        if context.now + wait.times(2) >= self.operations.get_mut(tag).deadline() {
            self.handle_deadline(context, tag);
        }
    }

    /// Switches to another endpoint for further attempts, if `endpoint` is still the current one.
    pub(super) fn switch_endpoint(&mut self, context: &mut StepContext, endpoint: EndpointId, leader: Option<NodeId>) {
        if self.links.current() != endpoint {
            return;
        }
        if let Some(connection) = self.links.begin_members_request(endpoint, leader, context.now) {
            context.out.push(ClientOutput::Send { endpoint, request: ClientRequest::new(connection.0, Body::Members) });
        }
        self.links.record_failure(leader, context.now);
        self.choose_endpoint(context);
    }

    /// Handles a lost connection: every open attempt on it is lost.
    pub(super) fn handle_lost_connection(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        self.links.record_disconnect(endpoint);
        self.cluster.record_silence(self.links.address(endpoint));
        self.watches.handle_lost_connection(endpoint);
        let open_operations: Vec<Tag> = self.operations.open_attempts_at(endpoint).collect();
        for tag in open_operations {
            self.lose_attempt(context, tag);
        }
        if self.links.current() == endpoint {
            let failures = self.links.count_connection_failure();
            let wait = self.backoff(failures);
            self.links.connect_not_before(context.now + wait);
            self.switch_endpoint(context, endpoint, None);
        } else {
            self.links.end_turn(endpoint);
            self.choose_endpoint(context);
        }
        if let Some(chosen_address) = self.cluster.take_chosen_address() {
            self.links.prefer(&chosen_address);
            self.choose_endpoint(context);
            self.links.connect_not_before(context.now);
        } else if self.cluster.has_unqueried_endpoints() && self.options.race_after != Nanos::FOREVER {
            // A backoff protects endpoints from repeated attempts. It is not needed here, because some given endpoints
            // have not been tried yet.
            self.links.connect_not_before(context.now);
        }
    }

    /// Gives up an attempt whose outcome is unknown. A session request is never retried: if it is still needed, a new
    /// request with a new tag starts. So each response to a session request matches exactly one attempt, and proves
    /// that the cluster saw activity in the session after that attempt was sent.
    fn lose_attempt(&mut self, context: &mut StepContext, tag: Tag) {
        if self.session_request_of(tag).is_some() {
            self.end_session_request();
            return;
        }
        let operation = self.operations.get_mut(tag);
        operation.lose_attempt();
        let failed_attempts = operation.failed_attempts();
        let wait = self.backoff(failed_attempts);
        self.operations.set_phase(tag, Phase::Waiting(context.now + wait));
    }

    /// Stops using the session. Operations that may have been executed in it complete with an unknown outcome. The
    /// other operations continue in the next session.
    pub(super) fn give_up_session(&mut self, context: &mut StepContext, expired: bool) {
        let session = self.session.take().expect("only an open session is given up");
        self.was_offer_rejected = expired && session.is_tentative();
        context.emit_event(ClientEvent::GaveUpSession { session: session.id(), expired });
        for tag in session.into_in_flight() {
            let operation = self.operations.get_mut(tag);
            if operation.may_have_executed() {
                self.complete(context, tag, Outcome::Unknown { reason: WhyUnknown::Expired });
            } else if let OperationKind::Write { sequence, .. } = &mut operation.kind {
                *sequence = None;
                self.operations.set_phase(tag, Phase::Queued);
            }
        }
        self.end_session_request();
    }

    /// Ends the current session request, and returns when it was first sent.
    pub(super) fn end_session_request(&mut self) -> Option<Time> {
        let (tag, _) = self.session_request.take()?;
        let sent_at = self.operations.get_mut(tag).first_sent_at;
        self.operations.remove(tag);
        sent_at
    }

    pub(super) fn fire_timers(&mut self, context: &mut StepContext) {
        while let Some(tag) = self.operations.find_expired_timer(context.now) {
            let operation = self.operations.get_mut(tag);
            if operation.deadline() <= context.now {
                self.handle_deadline(context, tag);
                continue;
            }
            match operation.phase() {
                Phase::Open(attempt) => match attempt.inquiry {
                    Inquiry::Due(_) => self.send_inquiry(context, tag, attempt),
                    // Other responses still arrive on the connection, so the node is alive. The inquiry is queued
                    // behind other data, or was lost.
                    Inquiry::Sent => {
                        let until = context.now + self.links.timeout(attempt.endpoint);
                        self.send_inquiry(context, tag, Attempt { until, ..attempt });
                    }
                    Inquiry::NotPending => self.handle_timeout(context, tag, attempt),
                },
                Phase::Waiting(_) if operation.was_rejected_for_overload() && operation.is_write() => {
                    self.retry_within_budget(context, tag)
                }
                Phase::Waiting(_) | Phase::Queued | Phase::Ready => self.operations.set_phase(tag, Phase::Ready),
            }
        }
    }

    /// Retries a write that was rejected for overload, or delays it if the retry budget is used up.
    fn retry_within_budget(&mut self, context: &mut StepContext, tag: Tag) {
        let interval = self.options.backoff_max;
        if self.retry_budget.try_take_token(context.now, interval) {
            let has_sequence =
                matches!(self.operations.get_mut(tag).kind, OperationKind::Write { sequence: Some(_), .. });
            self.operations.set_phase(tag, if has_sequence { Phase::Ready } else { Phase::Queued });
        } else {
            self.delay_for_overload(context, tag, Nanos(interval.0.div_ceil(2)), Nanos::ZERO);
        }
    }

    /// Handles an attempt that timed out although other responses still arrive on its connection.
    fn handle_timeout(&mut self, context: &mut StepContext, tag: Tag, Attempt { endpoint, sent_at, .. }: Attempt) {
        context.emit_event(ClientEvent::TimedOut { endpoint });
        self.links.record_timeout(endpoint, sent_at, context.now);
        self.lose_attempt(context, tag);
        self.switch_endpoint(context, endpoint, None);
    }

    /// Closes each connection that has waited for a response for longer than its timeout.
    pub(super) fn drop_silent_links(&mut self, context: &mut StepContext) {
        while let Some(endpoint) = self.links.find_silent_connection(context.now) {
            context.emit_event(ClientEvent::TimedOut { endpoint });
            self.links.grow_timeout(endpoint);
            context.out.push(ClientOutput::Disconnect { endpoint });
            self.handle_lost_connection(context, endpoint);
        }
    }

    /// Closes connections that were made to the leader's reported address but reached another member. The leader may
    /// have taken over that address since, and only a new connection would reach the leader. A watch could otherwise
    /// keep the old connection open forever. Also closes connections that lead through a load balancer to a failing
    /// member.
    pub(super) fn drop_links_to_wrong_members(&mut self, context: &mut StepContext) {
        while let Some(endpoint) = self.links.take_reconnect_candidate() {
            context.out.push(ClientOutput::Disconnect { endpoint });
            self.handle_lost_connection(context, endpoint);
        }
    }

    fn handle_deadline(&mut self, context: &mut StepContext, tag: Tag) {
        if self.session_request_of(tag).is_some() {
            // Among session requests, only `Close` has a deadline. If it times out, the session simply expires.
            self.end_session_request();
            self.session = None;
            return;
        }
        self.leave_member_that_missed_deadline(context, tag);
        // A write that never had a session was waiting for the registration, so it reports the registration's last
        // rejection.
        let registration_rejection =
            self.session_request.and_then(|(tag, _)| self.operations.get_mut(tag).rejection.clone());
        let operation = self.operations.get_mut(tag);
        let outcome = if operation.may_have_executed() {
            // Whether a retry is in flight at the deadline is a matter of chance, and must not hide why it was needed.
            let reason = match operation.rejection.take() {
                None | Some(Rejection::NotLeader { .. } | Rejection::Deposed { .. }) => WhyUnknown::Deadline,
                Some(rejection) => WhyUnknown::DeadlineAfterRejection(rejection),
            };
            Outcome::Unknown { reason }
        } else {
            let last = operation.rejection.take().or(registration_rejection);
            let other_cluster = if last.is_none() { self.cluster.explain_failure() } else { None };
            Outcome::NotDone { reason: other_cluster.map_or(WhyNotDone::Deadline { last }, WhyNotDone::OtherCluster) }
        };
        self.complete(context, tag, outcome);
    }

    /// Sends further operations to another member, if the operation has spent its time waiting for the current one.
    /// A member with a broken or slow link to the leader stays connected and works on every request, so nothing else
    /// would move a client whose deadlines are shorter than that member's delay.
    fn leave_member_that_missed_deadline(&mut self, context: &mut StepContext, tag: Tag) {
        let operation = self.operations.get_mut(tag);
        let Phase::Open(Attempt { endpoint, sent_at, .. }) = operation.phase() else { return };
        // The member is not to blame if most of the time went into connecting, queueing or earlier attempts.
        let earlier_time = sent_at.since(operation.submitted_at);
        if context.now.since(sent_at) >= earlier_time.min(self.options.try_timeout) {
            self.switch_endpoint(context, endpoint, None);
        }
    }
}
