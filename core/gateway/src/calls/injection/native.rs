//! Injects faults into the native protocol, which the Rust client and `ios` use. Each fault runs as a call of its own.
//! Meanwhile the request or watch is *stalled*: its responses are held back, and a client that inquires about it is
//! told that it is still pending.
//!
//! The client retries a request within its session, so the application notices a lost reply only if its timeout expires
//! first.

use super::{FaultTarget, Injector, inject_watch_fault};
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

/// A write is stalled beyond its timeout only if the timeout is at most this long.
const TIMEOUT_MAX: Nanos = Nanos::secs(3);
/// How long a write is stalled beyond a short timeout. A write with a longer timeout is stalled for just this long.
const WRITE_DELAY: Nanos = Nanos::millis(200);

/// A message or event on a connection of the native protocol.
#[derive(Debug)]
pub enum Traffic {
    Request(ClientRequest),
    Response(ClientResponse),
    /// The connection must break.
    Break,
}

/// A request or watch that a fault has stalled.
struct StalledRequest {
    injector: Injector,
    id: (ConnectionId, RequestKey),
    call: Call,
}

impl StalledRequest {
    fn release(&self, traffic: Traffic) {
        self.call.shared.borrow_mut().outputs.push(CallOutput::Release(self.id.0, traffic));
    }
}

impl Calls {
    /// Passes `traffic` through fault injection, and returns the traffic to deliver now, if any. Traffic that a fault
    /// holds back is delivered later as [`CallOutput::Release`].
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
        let possible_kinds = [Kind::Refusal, Kind::LostReply, Kind::LateWrite];
        let possible_kinds = if timeout.is_some() { &possible_kinds } else { &possible_kinds[..1] };
        let fault_target =
            operation.and_then(|operation| Some(FaultTarget::new(operation.name(), first_key(operation)?)));
        let fault = fault_target
            .and_then(|fault_target| Some((injector.decide(now, &fault_target, possible_kinds)?, fault_target)));
        let Some((fault, fault_target)) = fault else { return Some(Traffic::Request(request)) };
        if fault.kind == Kind::Refusal {
            let rejection =
                if fault.random_bits[0] { Rejection::NotLeader { leader: None } } else { Rejection::OVERLOADED };
            fault_target.log(fault.kind, format_args!("it is not executed; the client gets: {rejection}"));
            return Some(Traffic::Response(ClientResponse::Rejected { request: id.1, rejection }));
        }
        let short_timeout = timeout.filter(|timeout| *timeout <= TIMEOUT_MAX);
        let delay = short_timeout.unwrap_or(Nanos::ZERO) + WRITE_DELAY;
        self.stall(injector, id, caller, async move |stall| {
            let client_result = if short_timeout.is_some() { "times out" } else { "waits" };
            if fault.kind == Kind::LateWrite {
                fault_target.log(fault.kind, format_args!("it is held back; the client {client_result}"));
                stall.call.sleep(delay).await;
                fault_target.log_late_write();
                return stall.release(Traffic::Request(request));
            }
            let client_result = if short_timeout.is_some() { client_result } else { "gets a broken connection" };
            fault_target.log(fault.kind, format_args!("it is executed; the client {client_result}"));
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
                injector.record_shown_revision(*revision)
            }
            ClientResponse::Events { next, payload, .. } => {
                injector.record_shown_revision(Revision(next.0.saturating_sub(1)));
                let is_stalled = injector.0.borrow().stalled.contains_key(&id);
                if !is_stalled && let Some((fault_target, kind)) = injector.decide_for_events(now, payload) {
                    self.stall(injector, id, Caller::ANONYMOUS, async move |stall| {
                        if inject_watch_fault(&stall.call, &fault_target, kind).await {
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

    /// Stalls a request or watch until `fault` returns, and then releases its responses. Always returns `None`, because
    /// there is no traffic to deliver now.
    fn stall(
        &mut self,
        injector: &Injector,
        id: (ConnectionId, RequestKey),
        caller: Caller,
        fault: impl AsyncFnOnce(&StalledRequest) + 'static,
    ) -> Option<Traffic> {
        injector.0.borrow_mut().stalled.entry(id).or_default();
        let run = async move |stall: StalledRequest| {
            fault(&stall).await;
            let waiting = stall.injector.0.borrow_mut().stalled.remove(&id);
            waiting.into_iter().flatten().for_each(|response| stall.release(Traffic::Response(response)));
            Ok(())
        };
        let injector = injector.clone();
        self.start((caller, false), CallOptions::default(), |call| {
            Box::pin(run(StalledRequest { injector, id, call }))
        });
        None
    }
}

/// The first key of an operation. `None` for an operation that gets no faults, such as user management.
fn first_key(operation: Operation<'_>) -> Option<&[u8]> {
    match operation {
        Operation::Range(range) => Some(range.keys.first()),
        Operation::Delete { keys, .. } => Some(keys.first()),
        Operation::Put(put) => Some(put.key),
        Operation::Increment { key, .. } | Operation::PutSequential { prefix: key, .. } => Some(key),
        Operation::Grant { .. } | Operation::Revoke { .. } => Some(&[]),
        Operation::If { compares, then, .. } => match compares.into_iter().next().flatten() {
            Some(compare) => Some(compare.keys.first()),
            // The nesting depth has not been validated yet, so do not recurse into a nested `If`.
            None => {
                then.into_iter().next()?.filter(|nested| !matches!(nested, Operation::If { .. })).and_then(first_key)
            }
        },
        _ => None,
    }
}
