//! Tests of the server's client side together with the store's gateway, over loopback and with simulated time.

mod http;
mod shared_port;

use super::{GatewayMetrics, Router, StoreGateway};
use iosdb_core::{Input, Nanos, message::ClientResponse};
use iosdb_gateway::{Limits, Version};
use iosdb_server::{ClientLimits, testing::Fixture};

fn fixture_with_connections(connections: usize) -> Fixture {
    fixture_with(ClientLimits { connections, idle: Nanos::ZERO, ..ClientLimits::default() })
}

/// A fixture whose gateway has not seen its member yet.
fn starting_fixture(limits: ClientLimits) -> Fixture {
    Fixture::with_gateway(limits, |metrics| {
        let etcd = iosdb_gateway::Gateway::new("http", Limits::default(), 1);
        let router = Router::new(false, Version::default(), GatewayMetrics::new(metrics), 0);
        Box::new(StoreGateway { etcd, router, passwords: Default::default() })
    })
}

fn fixture_with(limits: ClientLimits) -> Fixture {
    let mut fixture = starting_fixture(limits);
    // A gateway begins with a read of the cluster's revision.
    fixture.run_iteration();
    let Some(Input::Client { connection, request }) = fixture.inputs.pop_front() else { panic!("it sends no read") };
    let revision = fixture.status.revision;
    fixture.respond(connection, ClientResponse::Read { tag: request.tag, revision, payload: Default::default() });
    fixture.run_iteration();
    fixture
}
