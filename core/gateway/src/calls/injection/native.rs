//! Faults for the Rust client and `ios`. Each runs as a call of its own, while the request or watch is *stalled*: its
//! responses wait, and an inquiry hears that it is still pending.
//!
//! The client repeats a request within its session, so its program notices a lost reply only if its timeout ends first.

use super::{Injector, Subject, disturb_watch};
use crate::{
    calls::{Call, CallOutput, Calls},
    faults::Kind,
    grpc::CallOptions,
};
use iosdb_core::{
    Caller, ConnectionId, Nanos, Revision, Time,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Rejection, RequestKey},
};
use iosdb_store::{List, Operation};

/// A write stalls beyond its timeout only if that is at most this long.
const TIMEOUT_MAX: Nanos = Nanos::secs(3);
/// How long it stalls otherwise, and how long beyond.
const WRITE_DELAY: Nanos = Nanos::millis(200);

/// What passes on a connection of the native protocol.
#[derive(Debug)]
pub enum Traffic {
    Request(ClientRequest),
    Response(ClientResponse),
    /// The connection must break.
    Break,
}

struct Stall {
    injector: Injector,
    id: (ConnectionId, RequestKey),
    call: Call,
}

impl Stall {
    fn release(&self, traffic: Traffic) {
        self.call.shared.borrow_mut().outputs.push(CallOutput::Release(self.id.0, traffic));
    }
}

impl Calls {
    /// What a fault holds back follows as [`CallOutput::Release`].
    pub fn intercept(&mut self, now: Time, connection: ConnectionId, traffic: Traffic) -> Option<Traffic> {
        let Some(injector) = self.injector.clone().filter(|_| self.has_member_started()) else { return Some(traffic) };
        match traffic {
            Traffic::Request(request) => self.intercept_request(now, (&injector, connection), request),
            Traffic::Response(response) => self.intercept_response(now, (&injector, connection), response),
            Traffic::Break => Some(traffic),
        }
    }

    fn intercept_request(
        &mut self,
        now: Time,
        (injector, connection): (&Injector, ConnectionId),
        request: ClientRequest,
    ) -> Option<Traffic> {
        let id = (connection, request.key());
        let caller = request.caller.clone();
        let (payload, timeout) = match &request.body {
            Body::Inquire { .. } if injector.0.borrow().stalled.contains_key(&id) => {
                return Some(Traffic::Response(ClientResponse::Progress { request: id.1, is_pending: true }));
            }
            Body::Write { payload, timeout, .. } if self.has_capacity(&caller) => (payload.clone(), Some(*timeout)),
            Body::Read { payload, mode: ReadMode::Leader | ReadMode::Participant } => (payload.clone(), None),
            _ => return Some(Traffic::Request(request)),
        };
        let operation = List::<Operation<'_>>::new(&payload).into_iter().next().flatten();
        if let Some(Operation::Refresh { leases }) = operation {
            let leases = Vec::from_iter(leases.into_iter().flatten());
            return self.stall(injector, id, caller, async move |stall| {
                for lease in leases {
                    stall.injector.delay_refresh(&stall.call, lease).await;
                }
                stall.release(Traffic::Request(request));
            });
        }
        let possible = [Kind::Refusal, Kind::LostReply, Kind::LateWrite];
        let possible = if timeout.is_some() { &possible } else { &possible[..1] };
        let subject = operation.and_then(|operation| Some(Subject::new(operation.name(), first_key(operation)?)));
        let fault = subject.and_then(|subject| Some((injector.decide(now, &subject, possible)?, subject)));
        let Some((fault, subject)) = fault else { return Some(Traffic::Request(request)) };
        if fault.kind == Kind::Refusal {
            let rejection = if fault.coins[0] { Rejection::NotLeader { leader: None } } else { Rejection::OVERLOADED };
            subject.log(fault.kind, format_args!("it is not executed; the client gets: {rejection}"));
            return Some(Traffic::Response(ClientResponse::Rejected { request: id.1, rejection }));
        }
        let short_timeout = timeout.filter(|timeout| *timeout <= TIMEOUT_MAX);
        let delay = short_timeout.unwrap_or(Nanos::ZERO) + WRITE_DELAY;
        self.stall(injector, id, caller, async move |stall| {
            let seen = if short_timeout.is_some() { "times out" } else { "waits" };
            if fault.kind == Kind::LateWrite {
                subject.log(fault.kind, format_args!("it is held back; the client {seen}"));
                stall.call.sleep(delay).await;
                subject.log_late_write();
                return stall.release(Traffic::Request(request));
            }
            let seen = if short_timeout.is_some() { seen } else { "gets a broken connection" };
            subject.log(fault.kind, format_args!("it is executed; the client {seen}"));
            stall.release(Traffic::Request(request));
            stall.call.sleep(delay).await;
            if short_timeout.is_none() {
                stall.release(Traffic::Break);
            }
        })
    }

    fn intercept_response(
        &mut self,
        now: Time,
        (injector, connection): (&Injector, ConnectionId),
        response: ClientResponse,
    ) -> Option<Traffic> {
        let id = (connection, response.key());
        match &response {
            ClientResponse::Written { revision, .. } | ClientResponse::Read { revision, .. } => {
                injector.show(*revision)
            }
            ClientResponse::Events { next, payload, .. } => {
                injector.show(Revision(next.0.saturating_sub(1)));
                let is_stalled = injector.0.borrow().stalled.contains_key(&id);
                if !is_stalled && let Some((subject, kind)) = injector.decide_for_events(now, payload) {
                    self.stall(injector, id, Caller::ANONYMOUS, async move |stall| {
                        if disturb_watch(&stall.call, &subject, kind).await {
                            stall.release(Traffic::Break);
                        }
                    });
                }
            }
            _ => {}
        }
        match injector.0.borrow_mut().stalled.get_mut(&id) {
            Some(waiting) => waiting.push(response),
            None => return Some(Traffic::Response(response)),
        }
        None
    }

    /// Stalls a request or watch until `fault` returns. Nothing passes at once.
    fn stall(
        &mut self,
        injector: &Injector,
        id: (ConnectionId, RequestKey),
        caller: Caller,
        fault: impl AsyncFnOnce(&Stall) + 'static,
    ) -> Option<Traffic> {
        injector.0.borrow_mut().stalled.entry(id).or_default();
        let run = async move |stall: Stall| {
            fault(&stall).await;
            let waiting = stall.injector.0.borrow_mut().stalled.remove(&id);
            waiting.into_iter().flatten().for_each(|response| stall.release(Traffic::Response(response)));
            Ok(())
        };
        let injector = injector.clone();
        self.start((caller, false), CallOptions::default(), |call| Box::pin(run(Stall { injector, id, call })));
        None
    }
}

/// `None` for an operation that gets no faults, such as one about users.
fn first_key(operation: Operation<'_>) -> Option<&[u8]> {
    match operation {
        Operation::Range(range) => Some(range.keys.first()),
        Operation::Delete { keys, .. } => Some(keys.first()),
        Operation::Put(put) => Some(put.key),
        Operation::Increment { key, .. } | Operation::PutSequential { prefix: key, .. } => Some(key),
        Operation::Grant { .. } | Operation::Revoke { .. } => Some(&[]),
        Operation::If { compares, then, .. } => match compares.into_iter().next().flatten() {
            Some(compare) => Some(compare.keys.first()),
            // The nesting has not been checked yet.
            None => then.into_iter().next()?.filter(|it| !matches!(it, Operation::If { .. })).and_then(first_key),
        },
        _ => None,
    }
}
