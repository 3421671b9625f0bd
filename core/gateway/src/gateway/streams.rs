//! Starts a call for each stream of a connection, and passes messages between the two.

use super::{Gateway, HttpRequest};
use crate::{
    call_counts::StartedCall,
    calls::{AuthRequirement, Call, CallEvent, CallFuture, CallOutput},
    connection::{Connection, Scope},
    error,
    grpc::CallOptions,
    ids::{CallId, HttpOrigin, HttpRequestId, StreamId},
    json,
    limits::UNAUTHENTICATED_BYTES_MAX,
    rejections::Limit,
    services,
    transport::{Event, ReplyPart},
};
use bytes::Bytes;
use http::{HeaderValue, Request};
use iosdb_core::{Caller, ConnectionId};

impl Gateway {
    fn allow_decompression(&mut self, StreamId { connection, number }: StreamId, is_allowed: bool) {
        if self.protocol_mut(connection).is_some_and(|protocol| protocol.allow_decompression(number, is_allowed)) {
            self.active_connections.insert(connection);
        }
    }

    pub(super) fn cancel(&mut self, stream: StreamId) {
        if let Some(call) = self.call_by_stream.get(&stream).copied() {
            self.detach_call(call, Some(&error::CANCELLED));
            self.calls.cancel(call);
        } else if let Some(request) = self.pending_requests.remove(&stream) {
            request.into_iter().for_each(|request| self.calls.abandon_write(request));
            self.decrement_in_flight(stream.connection);
        }
    }

    /// Records that one call or request of a connection has ended.
    pub(super) fn decrement_in_flight(&mut self, connection: ConnectionId) {
        if let Some(count) = self.in_flight_counts.get_mut(&connection) {
            *count -= 1;
            if *count == 0 {
                self.in_flight_counts.remove(&connection);
            }
        }
    }

    pub(super) fn handle_event(&mut self, connection: ConnectionId, event: Event) {
        let stream_id = |number| StreamId { connection, number };
        match event {
            Event::Open { stream, path, user_agent, credentials, options, undecoded } => {
                let caller = self.caller_of(connection, user_agent.as_ref());
                self.open(stream_id(stream), &path, caller, credentials, options, undecoded);
            }
            Event::Message { stream, message } => {
                self.count_received(stream_id(stream), &message);
                self.deliver(stream_id(stream), CallEvent::Message(message));
            }
            Event::End { stream } => self.deliver(stream_id(stream), CallEvent::EndOfMessages),
            Event::Cancel { stream } => self.cancel(stream_id(stream)),
            Event::ReplyConsumed { stream, bytes } => {
                if let Some(call) = self.call_by_stream.get(&stream_id(stream)) {
                    self.calls.replies_consumed(*call, bytes);
                }
            }
            Event::Request { stream, request } => {
                let caller = self.caller_of(connection, request.headers().get(http::header::USER_AGENT));
                *self.in_flight_counts.entry(connection).or_default() += 1;
                self.pending_requests.insert(stream_id(stream), None);
                let id = HttpRequestId(HttpOrigin::Client(stream_id(stream)));
                let scope = self.scope(connection);
                self.accept_request(connection, HttpRequest { id, scope, caller, request });
            }
            Event::LongBody { stream, credentials, is_json } => {
                if self.is_auth_enabled() && self.connections[&connection].has_no_user() {
                    self.check_long_body(stream_id(stream), credentials, is_json);
                }
            }
            Event::Rejected(limit) => self.reached_limits.count_rejection(limit),
            Event::Responded(status) => {
                *self.response_counts.entry(status.as_u16()).or_default() += 1;
                if status == http::StatusCode::PAYLOAD_TOO_LARGE && self.scope(connection) != Scope::Monitoring {
                    self.reached_limits.count_rejection(Limit::MaxRequestBytes);
                }
            }
        }
    }

    fn count_received(&mut self, stream: StreamId, message: &[u8]) {
        self.call_counts.received_bytes += message.len() as u64;
        let call = self.call_by_stream.get(&stream).and_then(|call| self.stream_by_call.get(call));
        if let Some(counts) = call.and_then(|(_, started)| self.call_counts.counts_of(*started)) {
            counts.received_messages += 1;
        }
    }

    fn deliver(&mut self, stream: StreamId, event: CallEvent) {
        if let Some(call) = self.call_by_stream.get(&stream) {
            self.calls.deliver(*call, event);
        }
    }

    /// Starts or rejects a call. If the call's JSON body has yet to be decoded, `undecoded_json` holds the method that
    /// decodes the body.
    fn open(
        &mut self,
        stream: StreamId,
        path: &str,
        caller: Caller,
        mut credentials: Option<HeaderValue>,
        options: CallOptions,
        undecoded_json: Option<&'static json::Method>,
    ) {
        let is_probe = || matches!(path, "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/List");
        let scope = self.scope(stream.connection);
        let started = self.call_counts.start(path, options.minor_version);
        let rejection = if scope == Scope::Monitoring && !is_probe() {
            error::ONLY_MONITORING
        } else if self.reached_limits.record("calls_max", !self.calls.has_capacity(&caller))
            || !self.has_capacity_for_unauthenticated(stream.connection, &caller, path)
        {
            error::TOO_MANY_REQUESTS.with_limit(Limit::CallsMax)
        } else if scope == Scope::OverLimit && !is_probe() {
            error::TOO_MANY_REQUESTS.with_limit(Limit::ClientsMax)
        } else if options.needs_leader && options.go_client.is_some() && self.calls.awaits_first_leader() {
            // The Go client ends a watch permanently after the error `no leader`. etcd never sends that error in this
            // state, because it accepts no connections until it has had a leader. So make the client retry elsewhere.
            let reject = |call: Call| -> CallFuture { Box::pin(async move { Err(call.delayed_rejection().await) }) };
            let call = self.calls.start((caller, false), options, reject);
            self.allow_decompression(stream, false);
            self.begin_auth_check(stream.connection, call);
            return self.attach_call(call, stream, started);
        } else if !self.calls.has_member_started() || (options.needs_leader && !self.calls.has_leader()) {
            options.rejection(error::NO_LEADER)
        } else if let Some((requirement, serve)) = services::find(path) {
            let needs_auth_check =
                requirement != AuthRequirement::Nothing && (credentials.is_some() || self.is_auth_enabled());
            let injection = self
                .calls
                .injector
                .as_ref()
                .map(|injector| injector.begin(path, &mut credentials, options.needs_leader));
            let can_serve_at_once = !needs_auth_check && undecoded_json.is_none() && injection.is_none();
            let admit = async move |mut call: Call| {
                if needs_auth_check {
                    call.admit(credentials, requirement).await?;
                    call.report_caller(call.caller().clone());
                }
                if let Some(method) = undecoded_json {
                    // A large body is costly to decode, so a denial cannot wait until the method has seen it.
                    if requirement == AuthRequirement::Deferred {
                        call.check_credentials().await?;
                    }
                    call.decode_json(method).await?;
                }
                match injection {
                    Some(injection) => Box::pin(injection.serve(call, serve, services::is_valid)).await,
                    None => serve(call).await,
                }
            };
            let client = (caller, self.is_confidential(stream.connection));
            let tenant = self.connections[&stream.connection].tenant();
            let call = self.calls.start_in_queue_of(tenant, client, options, |call| {
                // This comes before the check of the credentials, because a learner rejects a stream with another code.
                if services::is_stream(path) {
                    call.mark_as_stream();
                }
                if can_serve_at_once { serve(call) } else { Box::pin(admit(call)) }
            });
            if needs_auth_check {
                self.allow_decompression(stream, false);
                self.begin_auth_check(stream.connection, call);
            }
            return self.attach_call(call, stream, started);
        } else {
            error::UNKNOWN_METHOD
        };
        self.call_counts.end(started, Some(&rejection));
        self.finish(stream, Err(rejection));
    }

    fn finish(&mut self, stream: StreamId, result: Result<(), error::Error>) {
        self.rejected_calls +=
            u64::from(result.as_ref().is_err_and(|error| error.kind == error::Kind::TooManyRequests));
        if let Err(error::Error { limit: Some(limit), .. }) = result {
            self.reached_limits.count_rejection(limit);
        }
        if let Some(protocol) = self.protocol_mut(stream.connection) {
            protocol.finish(stream.number, result);
            self.active_connections.insert(stream.connection);
        }
    }

    pub(super) fn deliver_outputs(&mut self) {
        for output in self.calls.take_outputs() {
            match output {
                CallOutput::Message(call, message) => {
                    let Some((StreamId { connection, number }, started)) = self.stream_by_call.get(&call).copied()
                    else {
                        continue;
                    };
                    if let Some(counts) = self.call_counts.counts_of(started) {
                        counts.sent_messages += u64::from(!matches!(message, ReplyPart::Next(_)));
                    }
                    self.call_counts.sent_bytes += message.len() as u64;
                    if let Some(protocol) = self.connections.get_mut(&connection).and_then(Connection::protocol_mut) {
                        protocol.send(number, message, &mut self.shared_replies);
                        self.active_connections.insert(connection);
                    }
                }
                CallOutput::End(call, result) => {
                    if let Some(stream) = self.detach_call(call, result.as_ref().err()) {
                        self.finish(stream, result);
                    } else if let Some((waiting, error)) = self.take_awaiting_auth(call).zip(result.err()) {
                        self.finish_identification(waiting, Err(error));
                    }
                }
                CallOutput::Identified(call, caller) => {
                    if let Some(waiting) = self.take_awaiting_auth(call) {
                        self.finish_identification(waiting, Ok(caller));
                    } else if let Some((stream, _)) = self.stream_by_call.get(&call).copied() {
                        if self.is_auth_enabled()
                            && caller.borrowed().user().is_none()
                            && let Some(protocol) = self.protocol_mut(stream.connection)
                        {
                            protocol.limit_decompression(stream.number, UNAUTHENTICATED_BYTES_MAX);
                        }
                        self.record_login(stream.connection, caller);
                        self.allow_decompression(stream, true);
                        self.end_auth_check(stream.connection, call);
                    }
                }
                CallOutput::DownloadBegan(call) => {
                    if let Some((stream, _)) = self.stream_by_call.get(&call) {
                        self.connections.entry(stream.connection).and_modify(|state| state.has_download = true);
                    }
                }
                CallOutput::CheckReadiness(check) => {
                    let request = Request::get("/readyz").body(Bytes::new()).expect("the path is valid");
                    self.requests.push(HttpRequest {
                        id: HttpRequestId(HttpOrigin::ReadinessCheck(check)),
                        caller: Caller::ANONYMOUS,
                        scope: Scope::Monitoring,
                        request,
                    });
                }
                CallOutput::Executed(id, outcome) => self.outcomes.push((id, outcome)),
                CallOutput::Break(call) => {
                    if let Some(stream) = self.detach_call(call, Some(&error::CANCELLED)) {
                        self.close(stream.connection, "a fault breaks it".to_owned());
                    }
                }
                CallOutput::Release(connection, traffic) => self.released_traffic.push((connection, traffic)),
            }
        }
    }

    fn attach_call(&mut self, call: CallId, stream: StreamId, started: StartedCall) {
        self.stream_by_call.insert(call, (stream, started));
        self.call_by_stream.insert(stream, call);
        *self.in_flight_counts.entry(stream.connection).or_default() += 1;
    }

    /// Detaches a call from its stream, and counts it as ended.
    fn detach_call(&mut self, call: CallId, error: Option<&error::Error>) -> Option<StreamId> {
        let (stream, started) = self.stream_by_call.remove(&call)?;
        self.call_counts.end(started, error);
        self.call_by_stream.remove(&stream);
        if error.is_some() {
            self.end_auth_check(stream.connection, call);
        }
        self.decrement_in_flight(stream.connection);
        Some(stream)
    }
}
