//! The settings of a member's gateway.
//!
//! The scenario format includes these settings, but this crate must not depend on `iosdb-gateway`, which needs HTTP/2
//! and protobuf. So they are repeated here. The tests of `iosdb-sim-etcd` compare the fields and their defaults with
//! the gateway's.

use iosdb_core::Nanos;

/// How long a gateway waits for its node to respond to a request.
pub const GATEWAY_REQUEST_TIMEOUT: Nanos = Nanos::secs(7);

/// The fields of `iosdb_gateway::Limits` that a scenario can set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GatewayLimits {
    pub calls_max: usize,
    pub reply_bytes_max: usize,
    pub unread_bytes_max: usize,
    pub watch_credit_bytes: u32,
    pub fragment_bytes: usize,
    pub stall_timeout: Nanos,
    pub wait_timeout: Nanos,
    pub inbox_bytes_max: usize,
    pub output_bytes_max: usize,
    pub session_requests_max: usize,
    pub sessions_max: usize,
    pub refresh_batch_max: usize,
    pub ended_watches_max: usize,
    pub work_per_turn: usize,
    pub transaction_operations_max: usize,
    pub lease_ttl_min: Nanos,
}

impl Default for GatewayLimits {
    fn default() -> Self {
        Self {
            calls_max: 1 << 16,
            reply_bytes_max: 128 << 20,
            unread_bytes_max: 1 << 20,
            watch_credit_bytes: 1 << 20,
            fragment_bytes: 1 << 20,
            stall_timeout: Nanos::secs(300),
            wait_timeout: Nanos::secs(30),
            inbox_bytes_max: 16 << 20,
            output_bytes_max: 256 << 10,
            session_requests_max: 64,
            sessions_max: 1024,
            refresh_batch_max: 10_000,
            ended_watches_max: 1024,
            work_per_turn: 2 << 20,
            transaction_operations_max: 128,
            lease_ttl_min: Nanos::secs(1),
        }
    }
}

/// The fields of `iosdb_gateway::Retention` that a scenario can set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    pub time: Nanos,
    pub small_bytes: u64,
    pub store_bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { time: Nanos::secs(600), small_bytes: 256 << 20, store_bytes: 2 << 30 }
    }
}
