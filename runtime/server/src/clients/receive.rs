//! The first half of a loop iteration: accepts connections, closes those that have timed out, and reads.

use super::{
    Clients,
    connection::{Accepted, Connection, Protocol},
    mark_readable, mark_unsent,
    native::{Admission, announce_version},
    unauthenticated,
};
use crate::{
    budget::{Activity, Budget, Share},
    gateway::{Gateway, Scope},
    source::EventSource,
};
use iosdb_core::{Caller, ConnectionId, Input, Time, connections::Connection as _, wire::FrameError, work::Work};
use iosdb_net::{PipeError, ReadBuffer, StreamError};
use mio::Registry;
use std::collections::VecDeque;

/// The estimated work for each byte that is read, which allows 1 MiB in one loop iteration.
const BYTE_WORK: Work = 2;
/// The size of one read.
const READ_BYTES: usize = 32 << 10;
/// The fixed cost of each native request and of each read, in bytes. It is charged in addition to their length.
pub(super) const REQUEST_BYTES: usize = 256;
/// A byte of HTTP costs this many times as much as a native byte, because a dozen bytes can open a stream.
const HTTP_WEIGHT: usize = 16;
const ROOT_USER: &str = "root";

/// Limits the unsent bytes that the kernel buffers for a client that does not read. The kernel's default limit is 4
/// MiB, which counts toward a container's memory. Bytes in flight are not limited. Does nothing on systems other than
/// Linux.
fn limit_unsent(_pipe: &mut iosdb_net::Pipe) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    if _pipe.is_tcp() {
        socket2::SockRef::from(&*_pipe.socket()).set_tcp_notsent_lowat(32 << 10)?;
    }
    Ok(())
}

impl Clients {
    /// Accepts connections, handles timeouts, and reads. Native requests are appended to `inputs`; HTTP and gRPC
    /// requests wait for [`Clients::serve`].
    pub(crate) fn receive(&mut self, now: Time, poll: &Registry, budget: &mut Budget, inputs: &mut VecDeque<Input>) {
        self.accept(now, poll, inputs);
        budget.spend(Activity::ConnectionChecks, |share| {
            self.handle_deadlines(now, share, inputs);
            self.check_certificates(now, share, inputs);
        });
        let first_request = inputs.len();
        budget.spend(Activity::Reads, |share| self.read_round_robin(now, share, inputs));
        budget.spend(Activity::UnauthenticatedReads, |share| self.read_all_unauthenticated(now, share, inputs));
        if self.is_intercepted {
            self.intercept_requests(now, first_request, inputs);
        }
    }

    fn accept(&mut self, now: Time, poll: &Registry, inputs: &mut VecDeque<Input>) {
        for index in 0..self.listeners.len() {
            let (listener, scope) = &mut self.listeners[index];
            let scope = *scope;
            for (pipe, address) in listener.accept(now) {
                let accepted = Accepted { pipe, address, scope };
                match &mut self.accepted_for_workers {
                    Some(for_workers) if scope != Scope::Monitoring => for_workers.push(accepted),
                    _ => self.adopt(now, accepted, poll, inputs),
                }
            }
        }
    }

    /// Starts to serve a connection.
    pub(super) fn adopt(&mut self, now: Time, accepted: Accepted, poll: &Registry, inputs: &mut VecDeque<Input>) {
        let address = accepted.address;
        let mut connection = Connection::new(now, accepted);
        if let Some(eviction) = self.table.pick_eviction(now, &connection, &*self.gateway) {
            self.evict(now, eviction, inputs);
        }
        let id = self.table.next_id();
        let pipe = &mut connection.pipe;
        if let Err(error) = limit_unsent(pipe).and_then(|()| pipe.register(poll, EventSource::Client(id).token())) {
            if let Some(suppressed) = self.error_log.record(now) {
                tracing::warn!(%address, %error, suppressed, "a client's connection could not be set up");
            }
            return;
        }
        tracing::debug!(connection = id.0, %address, "client connected");
        if pipe.tls().is_some() {
            self.certificate_checks.start(now);
        }
        if !self.table.has_capacity()
            && let Some(suppressed) = self.rejection_log.record(now)
        {
            let limit = self.table.connections().limit;
            tracing::warn!(%address, limit, suppressed, "too many client connections; rejected a new connection");
        }
        self.table.insert(connection);
    }

    /// Many connections may be opened together, and then they also time out together. So this may take many iterations.
    fn handle_deadlines(&mut self, now: Time, share: &mut Share, inputs: &mut VecDeque<Input>) {
        while let Some(id) = self.table.next_due(now)
            && share.begin_step()
        {
            if let Some(eviction) = self.table.handle_deadline(now, id, &mut *self.gateway) {
                self.evict(now, eviction, inputs);
            }
        }
    }

    /// Reads from connections round-robin, until `share` is used up.
    fn read_round_robin(&mut self, now: Time, share: &mut Share, inputs: &mut VecDeque<Input>) {
        // A connection that has more data returns to the end of its tenant's queue.
        while let Some((tenant, id)) = self.readable.pop_front_if(|_| share.begin_step()) {
            let estimate_before = share.estimate();
            if let Some(connection) = self.table.get(id).filter(|_| self.table.is_unauthenticated(id, &*self.gateway)) {
                self.unauthenticated.readable.push_back(connection.entry.host(), unauthenticated::READ_BYTES, id);
            } else if let Err(reason) = self.read(now, id, share, inputs) {
                self.close(now, id, &reason, inputs);
            }
            self.readable.charge(tenant, ((share.estimate() - estimate_before) / BYTE_WORK) as usize);
        }
    }

    /// Reads from [unauthenticated] connections round-robin, until `share` is used up.
    fn read_all_unauthenticated(&mut self, now: Time, share: &mut Share, inputs: &mut VecDeque<Input>) {
        while let Some(id) = self.unauthenticated.readable.pop_front_if(|_| share.begin_step()) {
            if let Err(reason) = self.read(now, id, share, inputs) {
                self.close(now, id, &reason, inputs);
            }
            // An HTTP request may have arrived with the end of the handshake.
            self.promote(now, id, inputs);
        }
    }

    /// Makes an over-limit connection (one that was accepted beyond the connection limit) an ordinary one, if the table
    /// has capacity or can evict another connection. Returns whether the connection was promoted.
    fn promote(&mut self, now: Time, id: ConnectionId, inputs: &mut VecDeque<Input>) -> bool {
        if let Some(eviction) = self.table.pick_eviction_to_promote(now, id, &*self.gateway) {
            self.evict(now, eviction, inputs);
        }
        let is_promoted = self.table.promote(id);
        if is_promoted && let Some(connection) = self.table.get(id) {
            self.gateway.set_scope(id, connection.entry.scope());
        }
        is_promoted
    }

    /// Reads from one connection. On an error, the caller must close the connection; the error's text is the reason.
    fn read(
        &mut self,
        now: Time,
        id: ConnectionId,
        share: &mut Share,
        inputs: &mut VecDeque<Input>,
    ) -> Result<(), String> {
        let is_promoted = self.promote(now, id, inputs);
        let Some(connection) = self.table.get_mut(id) else { return Ok(()) };
        connection.is_in_read_queue = false;
        if !connection.may_read() {
            return Ok(());
        }
        let was_identified = connection.is_identified() && !is_promoted;
        let result = match self.table.is_unauthenticated(id, &*self.gateway) {
            true => self.read_unauthenticated(now, id, share, inputs),
            false => self.read_authenticated(now, id, share, inputs),
        };
        match result {
            Ok(()) => {}
            Err(StreamError::Pipe(PipeError::Tls(reason))) => {
                self.report_handshake_failure(now, id);
                self.close_gracefully(now, id, &reason.to_string(), inputs);
            }
            Err(StreamError::Frame(error @ FrameError::Version(_))) => {
                announce_version(&mut self.table.get_mut(id).expect("reading closes no connection").pipe);
                self.close_gracefully(now, id, &error.to_string(), inputs);
            }
            Err(error) => return Err(error.to_string()),
        }
        let connection = self.table.get_mut(id).expect("reading closes no connection");
        match &mut connection.protocol {
            Protocol::Native(native) => native.respond(now, &mut connection.pipe),
            Protocol::Http { is_paused } => *is_paused = !self.gateway.accepts_input(id),
            Protocol::Unknown(_) | Protocol::Closing { .. } => {}
        }
        mark_readable(&mut self.readable, id, connection, &*self.gateway);
        if connection.pipe.queued_bytes() > 0 || connection.is_at_eof {
            mark_unsent(&mut self.unsent, id, connection);
        }
        if !self.is_open && matches!(connection.protocol, Protocol::Native(_)) && connection.pipe.queued_bytes() > 0 {
            // Closing the connection makes the client try another member at once.
            self.close_gracefully(now, id, "the node is not open yet", inputs);
        } else if connection.is_identified() && !was_identified {
            connection.enable_keepalive(id).map_err(|error| error.to_string())?;
            self.table.schedule(id, &*self.gateway);
        }
        self.table.charge(id, &*self.gateway).map_err(|reason| reason.to_string())
    }

    /// Reads one chunk from a connection that is not subject to the limits for [unauthenticated] clients, and charges
    /// its cost to `share`.
    fn read_authenticated(
        &mut self,
        now: Time,
        id: ConnectionId,
        share: &mut Share,
        inputs: &mut VecDeque<Input>,
    ) -> Result<(), StreamError> {
        let mut unread = READ_BYTES;
        let inputs_before = inputs.len();
        let result = self.read_socket(now, id, (&mut unread, READ_BYTES), inputs);
        let is_http = self.table.get(id).is_some_and(|connection| matches!(connection.protocol, Protocol::Http { .. }));
        let bytes = (READ_BYTES - unread) * if is_http { HTTP_WEIGHT } else { 1 };
        share.charge((bytes + (1 + inputs.len() - inputs_before) * REQUEST_BYTES) as Work * BYTE_WORK);
        result.map(drop)
    }

    /// Reads one small chunk from an [unauthenticated] connection, and charges its cost to `share`.
    fn read_unauthenticated(
        &mut self,
        now: Time,
        id: ConnectionId,
        share: &mut Share,
        inputs: &mut VecDeque<Input>,
    ) -> Result<(), StreamError> {
        let was_handshaking = self.table.get(id).is_some_and(|connection| connection.pipe.is_handshaking());
        let mut unread = unauthenticated::READ_BYTES;
        let result = self.read_socket(now, id, (&mut unread, unauthenticated::READ_BYTES), inputs);
        let min_cost = if was_handshaking { unauthenticated::READ_BYTES } else { unauthenticated::READ_BYTES_MIN };
        // A single received byte can complete a large TLS record, so the cost is at least the size of the plaintext.
        let received_bytes = unauthenticated::READ_BYTES - unread;
        let plaintext_bytes = *result.as_ref().unwrap_or(&0);
        share.charge(min_cost.max(received_bytes).max(plaintext_bytes) as Work * unauthenticated::BYTE_WORK);
        result?;
        let is_unauthenticated = self.table.is_unauthenticated(id, &*self.gateway);
        let connection = self.table.get_mut(id).expect("reading closes no connection");
        connection.handshake_bytes =
            if connection.pipe.is_handshaking() { connection.handshake_bytes + received_bytes } else { 0 };
        if self.is_open
            && is_unauthenticated
            && let Protocol::Native(native) = &mut connection.protocol
        {
            self.unauthenticated.check_length(now, native, &connection.caller)?;
        }
        Ok(())
    }

    /// Passes the available bytes of a connection to its protocol, and subtracts their number from `unread`, which is
    /// how many bytes this call may read. Returns the number of bytes after decryption.
    fn read_socket(
        &mut self,
        now: Time,
        id: ConnectionId,
        (unread, chunk_max): (&mut usize, usize),
        inputs: &mut VecDeque<Input>,
    ) -> Result<usize, StreamError> {
        let Self { table, gateway, read_buffer: ReadBuffer { scratch, payloads }, .. } = self;
        let gateway = &mut **gateway;
        let connection = table.get_mut(id).expect("the caller has looked up the connection");
        let admission = match (self.is_open, connection.entry.is_over_limit()) {
            (false, _) if self.lacks_data => Admission::NoData,
            (false, _) => Admission::NotOpen,
            (true, true) => Admission::StatusOnly,
            (true, false) => Admission::All,
        };
        let mut deliver = |protocol: &mut Protocol, caller: &mut Caller, gateway: &mut dyn Gateway, bytes: &[u8]| {
            match protocol {
                Protocol::Native(native) => native.receive((id, caller), bytes, admission, payloads, inputs)?,
                Protocol::Http { .. } => gateway.receive(id, bytes),
                Protocol::Unknown(first_bytes) => first_bytes.extend_from_slice(bytes),
                Protocol::Closing { .. } => {}
            }
            Ok::<(), StreamError>(())
        };
        let Connection { pipe, protocol, caller, entry, .. } = connection;
        // While an HTTP connection has queued output, received data does not count as progress. Otherwise a client that
        // never reads could avoid its timeout.
        let is_progress = match protocol {
            Protocol::Closing { .. } => false,
            Protocol::Http { .. } => pipe.queued_bytes() == 0,
            _ => true,
        };
        let mut length = 0;
        let chunk_len = chunk_max.min(scratch.len());
        let result = pipe.read_with_budget(unread, &mut scratch[..chunk_len], |bytes| {
            length += bytes.len();
            if is_progress {
                entry.active_at = now;
            }
            deliver(protocol, caller, gateway, bytes)
        });
        if let Some(first_bytes) = connection.detect_protocol()? {
            if connection.pipe.tls().is_none() && connection.entry.listener_scope != Scope::Monitoring {
                self.plaintext_connections.inc();
            }
            if let Protocol::Http { .. } = connection.protocol {
                gateway.connect(id, connection.remote());
            } else if self.root_on_loopback && connection.is_loopback() {
                connection.caller = connection.caller.with_user(ROOT_USER).expect("the name is valid");
            }
            deliver(&mut connection.protocol, &mut connection.caller, gateway, &first_bytes)?;
        }
        if let Protocol::Native(native) = &mut connection.protocol
            && let Some(credentials) = native.credentials.take()
        {
            gateway.log_in(id, connection.remote(), *credentials);
        }
        match (result, &connection.protocol) {
            // An HTTP client may close its sending direction and still wait for the response.
            (Err(StreamError::Pipe(PipeError::Closed)), Protocol::Http { .. } | Protocol::Closing { .. }) => {
                connection.is_at_eof = true;
                gateway.end_of_input(id);
                Ok(length)
            }
            (Err(StreamError::Pipe(PipeError::Tls(_))), Protocol::Closing { .. }) => Ok(length),
            (result, _) => result.map(|()| length),
        }
    }
}
