//! The second half of a loop iteration: queues responses, sends them, and enforces the memory budget.

use super::{
    Clients,
    connection::{Connection, Protocol},
    mark_readable, mark_unsent,
    native::rejection_for,
};
use crate::{gateway::Gateway, host_info::anonymous_bytes};
use bytes::Bytes;
use iosdb_core::{
    ConnectionId, Input, Time,
    connections::{Eviction, Shortage, Table},
    message::ClientResponse,
    wire::Encoded,
};
use std::collections::VecDeque;

impl Clients {
    /// Queues the node's response for a native client.
    pub(super) fn queue_response(
        &mut self,
        now: Time,
        id: ConnectionId,
        response: &ClientResponse,
        inputs: &mut VecDeque<Input>,
    ) {
        let Some(connection @ Connection { protocol: Protocol::Native(_), .. }) = self.table.get_mut(id) else {
            return;
        };
        let frame = match self.encoder.encode_for_one_recipient(response) {
            Ok(frame) => frame,
            Err(error) => {
                if let Some(suppressed) = self.error_log.record(now) {
                    tracing::error!(%error, suppressed, "a response of this member is too large to be sent");
                }
                let Some(rejection) = rejection_for(response, error) else { return };
                return self.queue_response(now, id, &rejection, inputs);
            }
        };
        let length = match frame {
            Encoded::Contiguous(bytes) => bytes.len(),
            Encoded::Chunks(chunks) => chunks.iter().map(Bytes::len).sum(),
        };
        if let Err(reason) = Table::check_queue_capacity(connection, length) {
            // The connection is about to be closed, so drop its other requests: nobody could read their responses.
            inputs.retain(|input| !matches!(input, Input::Client { connection, .. } if *connection == id));
            return self.evict(now, Eviction { id, reason }, inputs);
        }
        if let ClientResponse::Snapshot { snapshot: Some(_), .. } = response
            && let Err(error) = connection.allow_pauses()
        {
            return self.close(now, id, &error.to_string(), inputs);
        }
        connection.pipe.push(frame);
        connection.entry.active_at = now;
        mark_unsent(&mut self.unsent, id, connection);
    }

    /// Sends as much as the sockets accept. Tells the node about backpressure and closed connections through `inputs`.
    pub(crate) fn flush(&mut self, now: Time, inputs: &mut VecDeque<Input>) {
        for (id, reason) in self.gateway.take_closed_connections() {
            let Some(connection) = self.table.get_mut(id) else { continue };
            while queue_output(&mut *self.gateway, id, connection) {}
            self.close_gracefully(now, id, &reason, inputs);
        }
        for id in self.gateway.take_connections_with_output() {
            let Some(connection) = self.table.get_mut(id) else { continue };
            if connection.pipe.queued_bytes() == 0 {
                queue_output(&mut *self.gateway, id, connection);
            }
            mark_unsent(&mut self.unsent, id, connection);
        }
        let mut unsent = std::mem::take(&mut self.unsent);
        for id in unsent.drain(..) {
            if let Err(reason) = self.send(now, id, inputs) {
                self.close(now, id, &reason, inputs);
            }
        }
        self.unsent = unsent;
        for shortage in Shortage::ALL {
            for eviction in self.table.shed(now, shortage, &mut *self.gateway, anonymous_bytes) {
                self.evict(now, eviction, inputs);
            }
        }
    }

    /// Sends on one connection. A returned error is the reason to close the connection.
    fn send(&mut self, now: Time, id: ConnectionId, inputs: &mut VecDeque<Input>) -> Result<(), String> {
        let Some(connection) = self.table.get_mut(id) else { return Ok(()) };
        connection.is_in_send_queue = false;
        loop {
            let queued = connection.pipe.queued_bytes();
            connection.pipe.flush().map_err(|error| error.to_string())?;
            if connection.pipe.queued_bytes() < queued {
                connection.entry.active_at = now;
            }
            // The gateway produces more output only when the socket has taken everything.
            if connection.pipe.queued_bytes() > 0 || !queue_output(&mut *self.gateway, id, connection) {
                break;
            }
        }
        let has_backpressure = connection.has_backpressure();
        let is_drained = connection.pipe.queued_bytes() == 0;
        match &mut connection.protocol {
            Protocol::Native(native) => native.report_backpressure(id, has_backpressure, inputs),
            Protocol::Http { is_paused } => {
                *is_paused = !self.gateway.accepts_input(id);
                // Normally a read detects that the client has disconnected. While reading is paused, that cannot
                // happen, and the client's call may never finish. So check for the disconnect here.
                if *is_paused && connection.pipe.is_read_closed() && self.gateway.has_active_call(id) {
                    return Err("closed by the client".to_owned());
                }
            }
            Protocol::Closing { .. } if is_drained && connection.is_at_eof => {
                return Err("both sides have closed the connection".to_owned());
            }
            Protocol::Closing { is_shut_down } if is_drained && !*is_shut_down => {
                *is_shut_down = true;
                connection.pipe.shut_down().map_err(|error| error.to_string())?;
            }
            Protocol::Closing { .. } | Protocol::Unknown(_) => {}
        }
        mark_readable(&mut self.readable, id, connection, &*self.gateway);
        if !matches!(connection.protocol, Protocol::Native(_)) {
            if !connection.has_http_head && self.gateway.has_identified_protocol(id) {
                connection.has_http_head = true;
                connection.enable_keepalive(id).map_err(|error| error.to_string())?;
            }
            if self.gateway.has_download(id) {
                connection.allow_pauses().map_err(|error| error.to_string())?;
            }
            self.table.schedule(id, &*self.gateway);
        }
        self.table.charge(id, &*self.gateway).map_err(|reason| reason.to_string())
    }
}

/// Moves the gateway's output for a connection to its send queue. Returns whether there was any.
fn queue_output(gateway: &mut dyn Gateway, id: ConnectionId, connection: &mut Connection) -> bool {
    let Protocol::Http { .. } = connection.protocol else { return false };
    let output = [gateway.take_output(id)];
    connection.pipe.push_chunks(&output);
    !output[0].is_empty()
}
