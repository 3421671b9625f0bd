//! Support for the tests of crates that implement a [`Gateway`](crate::gateway::Gateway). This is not a stable API.

pub use crate::clients::fixture::{Fixture, POLLS_MAX, frame, is_closed, responses};

use crate::{event_logger::NodeEventLogger, gateway::Scope, opening::serve_clients_during, source::EventSource};
use iosdb_core::NodeEvent;
use iosdb_net::Listener;
use mio::Waker;
use std::net::SocketAddr;

impl Fixture {
    /// Serves clients like a member that is still reading its state from disk. Meanwhile `client` runs on another
    /// thread, with the address to connect to.
    pub fn serve_while_opening<T: Send>(&mut self, client: impl FnOnce(SocketAddr) -> T + Send) -> T {
        self.reset_to_opening();
        let waker = Waker::new(self.poll.registry(), EventSource::Waker.token()).unwrap();
        let served = serve_clients_during(&mut self.clients, &mut self.poll, &waker, |opening| {
            let listener = Listener::bind("127.0.0.1:0", "clients").unwrap().listen(None).unwrap();
            let address = listener.address().unwrap();
            opening.serve(listener, Scope::Full);
            client(address)
        });
        served.unwrap()
    }

    /// Registers the counters of node events, and counts one event.
    pub fn count_node_event(&self, event: &NodeEvent) {
        NodeEventLogger::new(&self.metrics).record(self.now, event, true);
    }
}
