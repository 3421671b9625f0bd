//! Unary calls as JSON over HTTP/1.1, with one connection for each call.

use bytes::Bytes;
use iosdb_gateway::{Code, client::CallError, messages::DEFINITIONS};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use std::sync::LazyLock;

/// The gRPC path and the URL path of each method that clients call as JSON.
const PATHS: [(&str, &str); 10] = [
    ("/etcdserverpb.KV/Range", "/v3/kv/range"),
    ("/etcdserverpb.KV/Put", "/v3/kv/put"),
    ("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange"),
    ("/etcdserverpb.KV/Txn", "/v3/kv/txn"),
    ("/etcdserverpb.KV/Compact", "/v3/kv/compaction"),
    ("/etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant"),
    ("/etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke"),
    ("/etcdserverpb.Lease/LeaseTimeToLive", "/v3/lease/timetolive"),
    ("/v3lockpb.Lock/Unlock", "/v3/lock/unlock"),
    ("/v3electionpb.Election/Leader", "/v3/election/leader"),
];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DEFINITIONS).expect("the definitions are valid"));

fn url_path(path: &str) -> Option<&'static str> {
    PATHS.iter().find(|(grpc, _)| *grpc == path).map(|(_, url)| *url)
}

/// Whether clients may call the method with this gRPC path as JSON.
pub(super) fn serves(path: &str) -> bool {
    url_path(path).is_some()
}

fn method(path: &str) -> MethodDescriptor {
    let (service, name) = path[1..].split_once('/').expect("a path has a service and a method");
    let service = POOL.get_service_by_name(service).expect("the service is defined");
    service.methods().find(|method| method.name() == name).expect("the method is defined")
}

/// Converts a protobuf-encoded message to an HTTP request with a JSON body.
pub(super) fn request(path: &str, headers: &[(&str, &str)], message: &[u8]) -> Bytes {
    let message =
        DynamicMessage::decode(method(path).input(), message).expect("the client has encoded a request of this method");
    let body = serde_json::to_string(&message).expect("every message has a JSON form");
    let url = url_path(path).expect("the method is listed in PATHS");
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let length = body.len();
    format!("POST {url} HTTP/1.1\r\nhost: ios\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}")
        .into()
}

/// Converts an HTTP response to a protobuf-encoded reply. `received` is everything that arrived on the connection.
pub(super) fn reply(path: &str, received: &[u8]) -> Result<Bytes, CallError> {
    let text = String::from_utf8_lossy(received);
    let body = text.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok());
    let body: serde_json::Value = body.ok_or_else(|| CallError::unavailable("the connection is closed"))?;
    if !text.starts_with("HTTP/1.1 200") {
        let code = Code::from_number(body["code"].as_i64().unwrap_or_default() as i32);
        return Err(CallError { code, text: body["message"].as_str().unwrap_or_default().to_owned() });
    }
    match DynamicMessage::deserialize(method(path).output(), body) {
        Ok(message) => Ok(message.encode_to_vec().into()),
        Err(error) => Err(CallError { code: Code::Internal, text: error.to_string() }),
    }
}
