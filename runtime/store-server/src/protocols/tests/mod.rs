//! Tests of the server's client side together with the store's gateway, over loopback and with simulated time.

mod http;
mod shared_port;

use super::{GatewayMetrics, Router, StoreGateway};
use iosdb_core::Nanos;
use iosdb_gateway::{Limits, Version};
use iosdb_server::{ClientLimits, testing::Fixture};

fn fixture_with_connections(connections: usize) -> Fixture {
    fixture_with(ClientLimits { connections, idle: Nanos::ZERO, ..ClientLimits::default() })
}

fn fixture_with(limits: ClientLimits) -> Fixture {
    Fixture::with_gateway(limits, |metrics| {
        let etcd = iosdb_gateway::Gateway::new("http", Limits::default(), 1);
        let router = Router::new(false, Version::default(), GatewayMetrics::new(metrics), 0);
        Box::new(StoreGateway { etcd, router, passwords: Default::default() })
    })
}
