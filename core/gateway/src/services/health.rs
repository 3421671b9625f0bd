//! The service `grpc.health.v1.Health`, which load balancers and the probes of Kubernetes call.
//!
//! The empty service name stands for the whole server, whose status is `SERVING` if the member is ready. etcd, in
//! contrast, always reports that it is serving.

use super::decode;
use crate::{
    calls::{Call, CallEvent},
    error::{self, Error},
};
use iosdb_core::Nanos;
use prost::Message;
use std::collections::BTreeMap;

/// The service name for liveness probes. Like `/livez`, it reports `SERVING` as long as the member responds.
const LIVENESS: &str = "liveness";
const CHECK_INTERVAL: Nanos = Nanos::secs(1);

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

#[derive(Message)]
pub struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    pub service: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    pub status: i32,
}

#[derive(Message)]
pub struct HealthListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    pub statuses: BTreeMap<String, HealthCheckResponse>,
}

async fn status(call: &Call, service: &str) -> HealthCheckResponse {
    let status = match service {
        "" if !call.check_readiness().await => NOT_SERVING,
        "" | LIVENESS => SERVING,
        _ => SERVICE_UNKNOWN,
    };
    HealthCheckResponse { status }
}

pub async fn check(call: &Call, request: HealthCheckRequest) -> Result<HealthCheckResponse, Error> {
    let response = status(call, &request.service).await;
    if response.status == SERVICE_UNKNOWN { Err(error::UNKNOWN_SERVICE) } else { Ok(response) }
}

pub async fn list(call: &Call, (): ()) -> Result<HealthListResponse, Error> {
    let mut statuses = BTreeMap::new();
    for service in ["", LIVENESS] {
        statuses.insert(service.to_owned(), status(call, service).await);
    }
    Ok(HealthListResponse { statuses })
}

/// Sends the status at once, and then whenever it has changed.
pub async fn watch(call: &Call) -> Result<(), Error> {
    let request: HealthCheckRequest = decode(call.request().await?)?;
    let mut last_status = None;
    loop {
        let response = status(call, &request.service).await;
        if last_status.replace(response.status) != Some(response.status) {
            call.send(&response).await;
        }
        let next_check_at = call.now() + CHECK_INTERVAL;
        while !matches!(call.next_event(Some(next_check_at)).await, CallEvent::Timeout) {}
    }
}
