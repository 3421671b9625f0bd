//! Fault injection for native connections. In a member that injects faults to test its clients, their requests and
//! responses pass through the gateway, which may delay or reject them.

use super::{Clients, connection::Protocol};
use crate::gateway::Traffic;
use iosdb_core::{ConnectionId, Input, Time};
use std::collections::VecDeque;

impl Clients {
    /// Passes the requests in `inputs`, starting at the index `first`, through the gateway.
    #[cold]
    pub(super) fn intercept_requests(&mut self, now: Time, first: usize, inputs: &mut VecDeque<Input>) {
        for input in inputs.split_off(first) {
            match input {
                Input::Client { connection, request } => {
                    self.intercept(now, connection, Traffic::Request(request), inputs);
                }
                other => inputs.push_back(other),
            }
        }
    }

    #[cold]
    pub(super) fn intercept(&mut self, now: Time, id: ConnectionId, traffic: Traffic, inputs: &mut VecDeque<Input>) {
        if let Some(traffic) = self.gateway.intercept(now, id, traffic) {
            self.deliver(now, id, traffic, inputs);
        }
    }

    /// Delivers the delayed traffic that the gateway has released. Traffic of closed connections is dropped, because
    /// the node must not receive a request from a connection after it was told that the connection is closed.
    #[cold]
    pub(super) fn deliver_released(&mut self, now: Time, inputs: &mut VecDeque<Input>) {
        for (id, traffic) in self.gateway.take_released_traffic() {
            if self.table.get(id).is_some_and(|connection| matches!(connection.protocol, Protocol::Native(_))) {
                self.deliver(now, id, traffic, inputs);
            }
        }
    }

    fn deliver(&mut self, now: Time, connection: ConnectionId, traffic: Traffic, inputs: &mut VecDeque<Input>) {
        match traffic {
            Traffic::Request(request) => inputs.push_back(Input::Client { connection, request }),
            Traffic::Response(response) => self.queue_response(now, connection, &response, inputs),
            Traffic::Break => self.close(now, connection, "a fault injected for testing has closed it", inputs),
        }
    }
}
