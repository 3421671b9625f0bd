//! Divides the work of one loop iteration among parsing, calls and their cancellations.

use super::Gateway;
use crate::{
    connection::Scope,
    status::MemberStatus,
    transport::{Event, Protocol},
};
use iosdb_core::{
    ConnectionId, Time,
    work::{self, Work},
};

/// The work of parsing a byte from an unauthenticated connection. It is high, because in HTTP/2 one byte can repeat a
/// long header.
const UNAUTHENTICATED_BYTE_WORK: Work = 128;
/// Each advance of an unauthenticated connection counts as at least this many bytes, because `hyper` may parse input
/// that it has taken earlier.
const UNAUTHENTICATED_BYTES_MIN: usize = 512;
/// The work of handling one event of an unauthenticated connection.
const UNAUTHENTICATED_EVENT_WORK: Work = 2000;
/// The work of parsing a byte from any other connection.
const BYTE_WORK: Work = 8;
/// The work of opening a stream and starting its call. It is spent even if the client cancels the call at once.
const OPEN_WORK: Work = 10 * work::RESPONSE;
/// In each round of an iteration, cancellations, retries, conversions, calls and parsing may each use the budget
/// divided by this number. So none of them starves the others.
const ROUND_DIVISOR: usize = 4;
/// The work of producing and handling an event of an authenticated connection.
fn work_of(event: &Event) -> Work {
    match event {
        Event::Open { .. } | Event::Request { .. } | Event::Responded(_) => OPEN_WORK,
        _ => work::RESPONSE,
    }
}

impl Gateway {
    /// Advances connections and calls, up to [`Limits::work_per_turn`]. See also [`Gateway::is_active`].
    pub fn run_iteration(&mut self, now: Time, member: MemberStatus) {
        self.run_within(now, member, self.limits.work_per_turn as Work);
    }

    /// Like [`Gateway::run_iteration`], for a driver that has a budget of its own. Returns the work.
    pub fn run_within(&mut self, now: Time, member: MemberStatus, budget: Work) -> Work {
        let was_started = self.calls.has_member_started();
        self.calls.advance_time_and_status(now, member);
        // The member has entered quarantine. Close its connections, because a client's load balancer skips a member
        // only if it has no connection to it.
        if was_started && !self.calls.has_member_started() {
            self.end_connections(now);
        }
        self.run_rounds(now, budget)
    }

    /// The part of [`Gateway::run_iteration`] that needs no member status. The driver calls it directly while the
    /// member is starting. During that time, calls are rejected, and HTTP/2 connections are closed.
    pub fn run_iteration_while_starting(&mut self, now: Time) {
        self.run_rounds(now, self.limits.work_per_turn as Work);
    }

    /// Runs rounds until no work is left, or `budget` is used up. Returns the work. A round that begins without any
    /// budget only delivers the output that is ready.
    fn run_rounds(&mut self, now: Time, budget: Work) -> Work {
        self.call_counts.now = now;
        self.calls.advance_revision_floor(now);
        let mut total = 0;
        loop {
            let share = (budget - total).min(self.limits.work_per_turn.div_ceil(ROUND_DIVISOR) as Work);
            let work = self.continue_cancelling(share) + self.calls.run_sessions(share);
            let work = work + self.convert_messages(share) + self.calls.run(share);
            self.deliver_outputs();
            let work = work + self.advance_connections(now, share);
            total += work;
            if self.reached_limits.record("work_per_turn", total >= budget) || work == 0 {
                return total;
            }
        }
    }

    /// Advances the active connections, and returns the work. Those with input share `budget`, tenant by tenant.
    ///
    /// The driver limits how much it reads in one iteration, but that is not enough: a few bytes can start a call, and
    /// a client can send its input slowly to many blocked connections, and then have all of them unblocked at once.
    fn advance_connections(&mut self, now: Time, budget: Work) -> Work {
        let is_auth_enabled = self.is_auth_enabled();
        let mut output_work = 0;
        let mut input_work = 0;
        for id in std::mem::take(&mut self.active_connections) {
            let Some(state) = self.connections.get(&id) else { continue };
            if state.is_unauthenticated(is_auth_enabled) {
                self.queue_parsing(id);
            } else if state.unread_bytes() == 0 {
                output_work += self.advance(now, id);
            } else if input_work < budget
                && self.connections_to_parse.is_empty()
                && !self.calls.has_backlog(|| state.tenant())
            {
                input_work += self.advance(now, id);
            } else {
                self.queue_parsing(id);
            }
        }
        let mut postponed = Vec::new();
        while let Some((tenant, id)) = self.connections_to_parse.pop_front_if(|_| input_work < budget) {
            let Some(state) = self.connections.get_mut(&id) else { continue };
            if self.calls.has_backlog(|| tenant) {
                postponed.push((tenant, id));
                input_work += work::SEARCH;
                continue;
            }
            state.waits_to_advance = false;
            let work = self.advance(now, id);
            self.connections_to_parse.charge(tenant, work::as_bytes(work));
            input_work += work;
        }
        for (tenant, id) in postponed.into_iter().rev() {
            self.connections_to_parse.push_front(tenant, 1, (tenant, id));
        }
        output_work + input_work
    }

    fn queue_parsing(&mut self, id: ConnectionId) {
        if let Some(state) = self.connections.get_mut(&id)
            && !std::mem::replace(&mut state.waits_to_advance, true)
        {
            let tenant = state.tenant();
            self.connections_to_parse.push_back(tenant, 1, (tenant, id));
        }
    }

    /// Decompresses gzip messages and renders JSON until `budget` is used up. A fair queue alternates between the
    /// tenants. Returns the work.
    fn convert_messages(&mut self, budget: Work) -> Work {
        let mut total = 0;
        let slice = self.limits.work_per_turn.div_ceil(8) as Work;
        while let Some((tenant, id)) = self.connections_to_convert.pop_front_if(|_| total < budget) {
            let Some(state) = self.connections.get_mut(&id) else { continue };
            state.waits_for_conversion = false;
            let Some(protocol) = state.protocol_mut() else { continue };
            let mut events = Vec::new();
            let work = protocol.convert_messages(slice, &mut events) + protocol.polling_work();
            events.into_iter().for_each(|event| self.handle_event(id, event));
            self.active_connections.insert(id);
            self.queue_conversion(id);
            self.connections_to_convert.charge(tenant, work::as_bytes(work));
            total += work;
        }
        total
    }

    fn queue_conversion(&mut self, id: ConnectionId) {
        if let Some(state) = self.connections.get_mut(&id)
            && !state.waits_for_conversion
            && state.protocol().is_some_and(Protocol::needs_conversion)
        {
            state.waits_for_conversion = true;
            let tenant = state.tenant();
            self.connections_to_convert.push_back(tenant, 1, (tenant, id));
        }
    }

    /// Lets a connection process its input and output, and handles the resulting events. Returns the work.
    pub(super) fn advance(&mut self, now: Time, id: ConnectionId) -> Work {
        let is_auth_enabled = self.is_auth_enabled();
        let Some(connection) = self.connections.get_mut(&id) else { return 0 };
        let unread_bytes = connection.unread_bytes();
        let mut events = Vec::new();
        // Do not respond to the HTTP/2 preface while the member is starting. If a gRPC client got a response, it would
        // send its calls to this member, and would not retry a rejected write.
        let is_http2_before_start = connection.has_pending_http2_preface()
            && !self.calls.has_member_started()
            && connection.scope != Scope::Monitoring;
        let result = if is_http2_before_start {
            Err("the member is starting, or in quarantine".to_owned())
        } else {
            connection.advance(now, &mut events)
        };
        let input_work = if connection.is_unauthenticated(is_auth_enabled) {
            unread_bytes.max(UNAUTHENTICATED_BYTES_MIN) as Work * UNAUTHENTICATED_BYTE_WORK
                + events.len() as Work * UNAUTHENTICATED_EVENT_WORK
        } else {
            unread_bytes.saturating_sub(connection.unread_bytes()) as Work * BYTE_WORK
                + events.iter().map(work_of).sum::<Work>()
        };
        let work = input_work + connection.protocol().map_or(work::SEARCH, Protocol::polling_work);
        if result.is_ok() {
            if connection.protocol().is_some_and(Protocol::has_deferred_input) {
                self.queue_parsing(id);
            }
            self.queue_conversion(id);
        }
        self.update_memory(id);
        self.connections_with_output.insert(id);
        for event in events {
            self.handle_event(id, event);
        }
        if let Err(reason) = result {
            self.close(id, reason);
        }
        work
    }
}
