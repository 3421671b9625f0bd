//! Lets a driver inject [faults](crate::faults) into the calls of clients.

use super::Gateway;
use crate::{
    calls::{Injector, Traffic},
    faults::{FaultDecider, Plan},
};
use iosdb_core::{ConnectionId, NodeId, Time};

impl Gateway {
    /// Enables fault injection according to `plan`, for testing client applications. No request can turn it on or off.
    pub fn with_faults(mut self, plan: Option<Plan>, member: NodeId) -> Self {
        self.calls.injector = plan.map(|plan| Injector::new(FaultDecider::new(plan, member)));
        self
    }

    /// Whether fault injection is enabled. If so, the driver must pass each request and response of the native protocol
    /// to [`Gateway::intercept`].
    pub fn injects_faults(&self) -> bool {
        self.calls.injector.is_some()
    }

    /// Passes `traffic` through fault injection, and returns the traffic to deliver now, if any.
    pub fn intercept(&mut self, now: Time, connection: ConnectionId, traffic: Traffic) -> Option<Traffic> {
        self.calls.intercept(now, connection, traffic)
    }

    /// Takes the traffic that faults had held back, and released in the last iteration. Its connections may be closed
    /// by now.
    pub fn take_released_traffic(&mut self) -> Vec<(ConnectionId, Traffic)> {
        std::mem::take(&mut self.released_traffic)
    }
}
