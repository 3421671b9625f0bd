//! Faults for the calls of etcd's protocol. The method runs unchanged, inside a future that sees its inbox and its
//! replies. A call gets only an error that etcd has for such a call.

use super::{Injector, Subject, disturb_watch, wait_while};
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
/// A late write waits at most this long for further calls about its key.
const WRITE_DELAY_MAX: Nanos = Nanos::millis(1500);

/// The faults of one call.
pub(crate) struct Injection {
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
    /// Replaces a token that has expired by one that no member knows.
    pub fn begin(&self, path: &str, credentials: &mut Option<HeaderValue>, needs_leader: bool) -> Box<Injection> {
        if let Some(token) = credentials.as_mut().filter(|token| self.0.borrow().expired_tokens.contains(token)) {
            *token = HeaderValue::from_static("expired");
        }
        let is_password = |it: &HeaderValue| it.as_bytes().to_ascii_lowercase().starts_with(b"basic ");
        let token = credentials.clone().filter(|it| !is_password(it));
        let method = path.rsplit('/').next().unwrap_or_default().to_owned();
        Box::new(Injection { injector: self.clone(), method, token, needs_leader, has_replied: Cell::new(false) })
    }
}

impl Injection {
    /// `is_valid` says whether a request passes the checks that etcd makes before anything else can fail.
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
        let message = call.message().await.ok_or(error::MISSING_REQUEST)?;
        let request = decode(&self.method, message.clone()).map_err(|_| error::BAD_MESSAGE)?;
        let (key, access) = request.as_ref().map_or((Bytes::new(), Access::Write), classify);
        let subject = Subject::new(&self.method, &key);
        let lagging = request.as_ref().and_then(|request| self.lagging_read(&call, request));
        let mut possible = match access {
            Access::Write => vec![Kind::LostReply, Kind::LateWrite, Kind::Refusal],
            Access::Linearizable => vec![Kind::Refusal],
            Access::Serializable => Vec::from_iter(lagging.as_ref().map(|_| Kind::StaleRead)),
        };
        possible.extend((self.token.is_some() && call.auth_status().is_enabled).then_some(Kind::ExpiredToken));
        let is_valid = request.is_none_or(|request| is_valid(&call, request));
        let mut fault = is_valid.then(|| self.injector.decide(call.now(), &subject, &possible)).flatten();
        if let Some((_, range)) = fault.take_if(|it| it.kind == Kind::StaleRead).zip(lagging) {
            let newest = call.with_member(|member| member.status.revision);
            call.inbox.borrow_mut().put_back(range.encode_to_vec().into());
            let result = self.run(&call, start(Revision(range.revision.cast_unsigned())), true).await;
            // If the older revision was compacted meanwhile, the client gets the newest.
            if self.has_replied.get() {
                subject.log(Kind::StaleRead, format_args!("it sees revision {} instead of {newest}", range.revision));
                return result;
            }
        }
        call.inbox.borrow_mut().put_back(message);
        let result = match fault {
            Some(fault) => self.disturb(&call, start(call.revision_max), (&subject, access), fault).await,
            None => self.run(&call, start(call.revision_max), true).await,
        };
        let (late_key, remaining) = &mut self.injector.0.borrow_mut().late_write;
        *remaining = remaining.saturating_sub(u8::from(*late_key == key));
        result
    }

    /// The same range as a member would read it that has applied nothing since it last showed a revision.
    fn lagging_read(&self, call: &Call, request: &Request) -> Option<RangeRequest> {
        let Request::RequestRange(range @ RangeRequest { serializable: true, revision: ..=0, .. }) = request else {
            return None;
        };
        let (oldest, newest) = call.with_member(|member| (member.oldest_revision, member.status.revision));
        let revision = self.injector.0.borrow().shown?.max(oldest);
        (revision < newest).then(|| RangeRequest { revision: revision.0.cast_signed(), ..range.clone() })
    }

    async fn disturb(
        &self,
        call: &Call,
        method: CallFuture,
        (subject, access): (&Subject, Access),
        Fault { kind, coins }: Fault,
    ) -> Result<(), Error> {
        let give_up = |effect: &str| {
            let seen = if coins[0] { "a broken connection" } else { &error::TIMED_OUT.text };
            subject.log(kind, format_args!("{effect}; the client gets: {seen}"));
            let end =
                if coins[0] { CallOutput::Break(call.id) } else { CallOutput::End(call.id, Err(error::TIMED_OUT)) };
            // This call goes on without its client.
            call.shared.borrow_mut().outputs.push(end);
        };
        let rejection = match kind {
            Kind::LostReply => return self.run(call, method, false).await.map(|()| give_up("it is executed")),
            Kind::LateWrite => {
                give_up("it is executed later");
                self.injector.0.borrow_mut().late_write = (subject.key.clone(), 1 + u8::from(coins[1]));
                wait_while(call, WRITE_DELAY_MAX, || self.injector.0.borrow().late_write.1 > 0).await;
                subject.log_late_write();
                return self.run(call, method, false).await;
            }
            Kind::ExpiredToken => {
                let tokens = &mut self.injector.0.borrow_mut().expired_tokens;
                tokens.truncate(EXPIRED_TOKENS_MAX - 1);
                tokens.push_front(self.token.clone().expect("only a call with a token gets this fault"));
                error::INVALID_TOKEN
            }
            _ if self.needs_leader && coins[0] => error::NO_LEADER,
            _ if access == Access::Write => error::TOO_MANY_REQUESTS,
            _ => error::LEADER_CHANGED,
        };
        subject.log(kind, format_args!("it is not executed; the client gets: {}", rejection.text));
        // Without its kind, the member does not take the error for an overload of its own.
        Err(Error::with_text(rejection.code, rejection.text))
    }

    async fn run(&self, call: &Call, mut method: CallFuture, sends_replies: bool) -> Result<(), Error> {
        poll_fn(|context| self.poll(call, &mut method, context, sends_replies)).await
    }

    fn poll(
        &self,
        call: &Call,
        method: &mut CallFuture,
        context: &mut Context<'_>,
        sends_replies: bool,
    ) -> Poll<Result<(), Error>> {
        let first = call.shared.borrow().outputs.len();
        let applied = call.with_member(|member| member.status.revision);
        let polled = method.as_mut().poll(context);
        let outputs = &mut call.shared.borrow_mut().outputs;
        for output in outputs.split_off(first) {
            if let CallOutput::Message(_, ReplyPart::Whole(reply) | ReplyPart::First(reply, _)) = &output {
                self.has_replied.set(true);
                // Nearly all replies begin with a header, which is all that this type has.
                let header = CompactionResponse::decode(reply.clone()).ok().and_then(|reply| reply.header);
                self.injector.show(header.map_or(applied, |header| Revision(header.revision.cast_unsigned())));
            }
            match output {
                CallOutput::Message(..) if !sends_replies => call.inbox.borrow_mut().unread_bytes = 0,
                output => outputs.push(output),
            }
        }
        polled
    }

    /// Looks at each event before the method does. During a fault the method is not polled, so its whole stream stalls.
    async fn serve_stream(&self, call: &Call, mut method: CallFuture) -> Result<(), Error> {
        let mut seen = 0;
        loop {
            let next = poll_fn(|context| {
                if let Some(event) = call.inbox.borrow().peek(seen) {
                    return Poll::Ready(Ok(event.clone()));
                }
                let polled = self.poll(call, &mut method, context, true);
                seen = call.inbox.borrow().event_count();
                polled.map(Err)
            });
            match next.await {
                Err(result) => return result,
                Ok(CallEvent::Message(message)) if self.method == "LeaseKeepAlive" => {
                    let id = LeaseKeepAliveRequest::decode(message).map_or(0, |refresh| refresh.id);
                    self.injector.delay_refresh(call, LeaseId(id.cast_unsigned())).await;
                }
                Ok(CallEvent::WatchEvents { payload, .. }) => {
                    if let Some((subject, kind)) = self.injector.decide_for_events(call.now(), &payload)
                        && disturb_watch(call, &subject, kind).await
                    {
                        call.shared.borrow_mut().outputs.push(CallOutput::Break(call.id));
                        return Ok(());
                    }
                }
                Ok(_) => {}
            }
            seen += 1;
        }
    }
}

/// `None` for a request about leases.
fn decode(method: &str, message: Bytes) -> Result<Option<Request>, DecodeError> {
    Ok(Some(match method {
        "Range" => Request::RequestRange(RangeRequest::decode(message)?),
        "Put" => Request::RequestPut(PutRequest::decode(message)?),
        "DeleteRange" => Request::RequestDeleteRange(DeleteRangeRequest::decode(message)?),
        "Txn" => Request::RequestTxn(TxnRequest::decode(message)?),
        _ => return Ok(None),
    }))
}

/// The first key of a request, and what the request does.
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
            let key = compare.first().map(|it| &it.key).or(keys.first()).cloned().unwrap_or_default();
            let strongest = [Access::Write, Access::Linearizable].into_iter().find(|it| accesses.contains(it));
            (key, strongest.unwrap_or(Access::Serializable))
        }
    }
}
