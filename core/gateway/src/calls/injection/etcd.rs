//! Injects faults into calls of etcd's protocol. The service method runs unchanged, wrapped in a future that can
//! inspect the call's inbox and replies. A call only gets an error that etcd can also return for that kind of call.

use super::{FaultTarget, Injector, inject_watch_fault, wait_while};
use crate::{
    calls::{Call, CallEvent, CallFuture, CallOutput},
    error::{self, Error},
    faults::{Fault, Kind},
    messages::etcdserverpb::{
        CompactionResponse, DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        request_op::Request,
    },
    transport::ReplyPart,
};
use bytes::Bytes;
use http::HeaderValue;
use iosdb_core::{LeaseId, Nanos, Revision};
use prost::{DecodeError, Message};
use std::{
    cell::Cell,
    future::poll_fn,
    task::{Context, Poll},
};

const EXPIRED_TOKENS_MAX: usize = 4096;
/// A late write is delayed until further calls for its key have finished, but for at most this long.
const WRITE_DELAY_MAX: Nanos = Nanos::millis(1500);

/// The state of fault injection for one call.
pub(crate) struct CallInjection {
    injector: Injector,
    method: String,
    token: Option<HeaderValue>,
    needs_leader: bool,
    has_replied: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Write,
    Linearizable,
    Serializable,
}

impl Injector {
    /// Starts fault injection for a call. If an earlier fault has expired the call's token, the token is replaced by
    /// one that no member accepts.
    pub fn begin(&self, path: &str, credentials: &mut Option<HeaderValue>, needs_leader: bool) -> Box<CallInjection> {
        if let Some(token) = credentials.as_mut().filter(|token| self.0.borrow().expired_tokens.contains(token)) {
            *token = HeaderValue::from_static("expired");
        }
        let is_password = |header: &HeaderValue| header.as_bytes().to_ascii_lowercase().starts_with(b"basic ");
        let token = credentials.clone().filter(|header| !is_password(header));
        let method = path.rsplit('/').next().unwrap_or_default().to_owned();
        Box::new(CallInjection { injector: self.clone(), method, token, needs_leader, has_replied: Cell::new(false) })
    }
}

impl CallInjection {
    /// Runs the service method `serve`, and possibly injects a fault. `is_valid` says whether a request passes the
    /// validation that etcd performs before anything else can fail. An invalid request gets no fault.
    pub async fn serve(
        &self,
        call: Call,
        serve: fn(Call) -> CallFuture,
        is_valid: fn(&Call, Request) -> bool,
    ) -> Result<(), Error> {
        let start = |revision_max| serve(Call { revision_max, ..call.with_caller(call.caller.clone()) });
        if !matches!(&*self.method, "Range" | "Put" | "DeleteRange" | "Txn" | "LeaseGrant" | "LeaseRevoke") {
            return self.serve_stream(&call, start(call.revision_max)).await;
        }
        let message = call.next_message().await.ok_or(error::MISSING_REQUEST)?;
        let request = decode(&self.method, message.clone()).map_err(|_| error::BAD_MESSAGE)?;
        let (key, access) = request.as_ref().map_or((Bytes::new(), Access::Write), classify);
        let fault_target = FaultTarget::new(&self.method, &key);
        let lagging_range = request.as_ref().and_then(|request| self.lagging_read(&call, request));
        let mut possible_kinds = match access {
            Access::Write => vec![Kind::LostReply, Kind::LateWrite, Kind::Refusal],
            Access::Linearizable => vec![Kind::Refusal],
            Access::Serializable => Vec::from_iter(lagging_range.as_ref().map(|_| Kind::StaleRead)),
        };
        possible_kinds.extend((self.token.is_some() && call.auth_status().is_enabled).then_some(Kind::ExpiredToken));
        let is_valid = request.is_none_or(|request| is_valid(&call, request));
        let mut fault = is_valid.then(|| self.injector.decide(call.now(), &fault_target, &possible_kinds)).flatten();
        if let Some((_, range)) = fault.take_if(|fault| fault.kind == Kind::StaleRead).zip(lagging_range) {
            let newest = call.with_member_status(|member| member.status.revision);
            call.inbox.borrow_mut().put_back_message(range.encode_to_vec().into());
            let result = self.run(&call, start(Revision(range.revision.cast_unsigned())), true).await;
            // If the older revision was compacted meanwhile, the method has not replied. The original request is then
            // served below, at the newest revision.
            if self.has_replied.get() {
                fault_target
                    .log(Kind::StaleRead, format_args!("it sees revision {} instead of {newest}", range.revision));
                return result;
            }
        }
        call.inbox.borrow_mut().put_back_message(message);
        let result = match fault {
            Some(fault) => self.inject_fault(&call, start(call.revision_max), (&fault_target, access), fault).await,
            None => self.run(&call, start(call.revision_max), true).await,
        };
        let (late_key, remaining) = &mut self.injector.0.borrow_mut().late_write;
        *remaining = remaining.saturating_sub(u8::from(*late_key == key));
        result
    }

    /// Rewrites a serializable range request so that it reads the newest revision that this member has shown to a
    /// client, as if the member had applied nothing since. Returns `None` for other requests, or if there is no newer
    /// revision.
    fn lagging_read(&self, call: &Call, request: &Request) -> Option<RangeRequest> {
        let Request::RequestRange(range @ RangeRequest { serializable: true, revision: ..=0, .. }) = request else {
            return None;
        };
        let (oldest, newest) = call.with_member_status(|member| (member.oldest_revision, member.status.revision));
        let revision = self.injector.0.borrow().newest_shown_revision?.max(oldest);
        (revision < newest).then(|| RangeRequest { revision: revision.0.cast_signed(), ..range.clone() })
    }

    /// Injects `fault` into a unary call.
    async fn inject_fault(
        &self,
        call: &Call,
        method: CallFuture,
        (fault_target, access): (&FaultTarget, Access),
        Fault { kind, random_bits }: Fault,
    ) -> Result<(), Error> {
        let fail_client = |effect: &str| {
            let client_result = if random_bits[0] { "a broken connection" } else { &error::TIMED_OUT.text };
            fault_target.log(kind, format_args!("{effect}; the client gets: {client_result}"));
            let end = if random_bits[0] {
                CallOutput::Break(call.id)
            } else {
                CallOutput::End(call.id, Err(error::TIMED_OUT))
            };
            // The client sees the call fail, but the call's future keeps running.
            call.shared.borrow_mut().outputs.push(end);
        };
        let rejection = match kind {
            Kind::LostReply => return self.run(call, method, false).await.map(|()| fail_client("it is executed")),
            Kind::LateWrite => {
                fail_client("it is executed later");
                self.injector.0.borrow_mut().late_write = (fault_target.key.clone(), 1 + u8::from(random_bits[1]));
                wait_while(call, WRITE_DELAY_MAX, || self.injector.0.borrow().late_write.1 > 0).await;
                fault_target.log_late_write();
                return self.run(call, method, false).await;
            }
            Kind::ExpiredToken => {
                let tokens = &mut self.injector.0.borrow_mut().expired_tokens;
                tokens.truncate(EXPIRED_TOKENS_MAX - 1);
                tokens.push_front(self.token.clone().expect("only a call with a token gets this fault"));
                error::INVALID_TOKEN
            }
            _ if self.needs_leader && random_bits[0] => error::NO_LEADER,
            _ if access == Access::Write => error::TOO_MANY_REQUESTS,
            _ => error::LEADER_CHANGED,
        };
        fault_target.log(kind, format_args!("it is not executed; the client gets: {}", rejection.text));
        // Create the error without its `kind` and `limit`, so that the member does not count it as a real overload.
        Err(Error::with_text(rejection.code, rejection.text))
    }

    async fn run(&self, call: &Call, mut method: CallFuture, sends_replies: bool) -> Result<(), Error> {
        poll_fn(|context| self.poll(call, &mut method, context, sends_replies)).await
    }

    /// Polls the service method, and records the revisions in its replies. Discards the replies unless `sends_replies`
    /// is set.
    fn poll(
        &self,
        call: &Call,
        method: &mut CallFuture,
        context: &mut Context<'_>,
        sends_replies: bool,
    ) -> Poll<Result<(), Error>> {
        let first_new_output = call.shared.borrow().outputs.len();
        let applied = call.with_member_status(|member| member.status.revision);
        let polled = method.as_mut().poll(context);
        let outputs = &mut call.shared.borrow_mut().outputs;
        for output in outputs.split_off(first_new_output) {
            if let CallOutput::Message(_, ReplyPart::Whole(reply) | ReplyPart::First(reply, _)) = &output {
                self.has_replied.set(true);
                // Nearly all replies begin with a header. `CompactionResponse` has no other field, so it decodes the
                // header of any of them.
                let header = CompactionResponse::decode(reply.clone()).ok().and_then(|reply| reply.header);
                self.injector
                    .record_shown_revision(header.map_or(applied, |header| Revision(header.revision.cast_unsigned())));
            }
            match output {
                CallOutput::Message(..) if !sends_replies => call.inbox.borrow_mut().unread_bytes = 0,
                output => outputs.push(output),
            }
        }
        polled
    }

    /// Serves a call that may stream, and inspects each event before the service method gets it. The method is not
    /// polled during a fault, so its whole stream stalls.
    async fn serve_stream(&self, call: &Call, mut method: CallFuture) -> Result<(), Error> {
        let mut inspected_events = 0;
        loop {
            let next = poll_fn(|context| {
                if let Some(event) = call.inbox.borrow().peek(inspected_events) {
                    return Poll::Ready(Ok(event.clone()));
                }
                let polled = self.poll(call, &mut method, context, true);
                inspected_events = call.inbox.borrow().event_count();
                polled.map(Err)
            });
            match next.await {
                Err(result) => return result,
                Ok(CallEvent::Message(message)) if self.method == "LeaseKeepAlive" => {
                    let id = LeaseKeepAliveRequest::decode(message).map_or(0, |refresh| refresh.id);
                    self.injector.delay_refresh(call, LeaseId(id.cast_unsigned())).await;
                }
                Ok(CallEvent::WatchEvents { payload, .. }) => {
                    if let Some((fault_target, kind)) = self.injector.decide_for_events(call.now(), &payload)
                        && inject_watch_fault(call, &fault_target, kind).await
                    {
                        call.shared.borrow_mut().outputs.push(CallOutput::Break(call.id));
                        return Ok(());
                    }
                }
                Ok(_) => {}
            }
            inspected_events += 1;
        }
    }
}

/// Decodes the request of a key-value method. Returns `None` for a lease method.
fn decode(method: &str, message: Bytes) -> Result<Option<Request>, DecodeError> {
    Ok(Some(match method {
        "Range" => Request::RequestRange(RangeRequest::decode(message)?),
        "Put" => Request::RequestPut(PutRequest::decode(message)?),
        "DeleteRange" => Request::RequestDeleteRange(DeleteRangeRequest::decode(message)?),
        "Txn" => Request::RequestTxn(TxnRequest::decode(message)?),
        _ => return Ok(None),
    }))
}

/// The first key of a request, and the kind of access that the request needs.
fn classify(request: &Request) -> (Bytes, Access) {
    match request {
        Request::RequestRange(range) if range.serializable => (range.key.clone(), Access::Serializable),
        Request::RequestRange(range) => (range.key.clone(), Access::Linearizable),
        Request::RequestPut(PutRequest { key, .. }) | Request::RequestDeleteRange(DeleteRangeRequest { key, .. }) => {
            (key.clone(), Access::Write)
        }
        Request::RequestTxn(TxnRequest { compare, success, failure }) => {
            let requests = success.iter().chain(failure).filter_map(|RequestOp { request }| request.as_ref());
            let (keys, accesses): (Vec<_>, Vec<_>) = requests.map(classify).unzip();
            let key = compare.first().map(|comparison| &comparison.key).or(keys.first()).cloned().unwrap_or_default();
            let strongest = [Access::Write, Access::Linearizable].into_iter().find(|access| accesses.contains(access));
            (key, strongest.unwrap_or(Access::Serializable))
        }
    }
}
