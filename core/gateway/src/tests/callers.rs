//! Tests that the node learns who made each call, although calls share sessions.

use super::{CONNECTION, World, bytes};
use crate::messages::etcdserverpb::{
    MemberListRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};
use iosdb_core::{Caller, ConnectionId, client::ExecutionMode, message::Body};
use iosdb_store::{Operation, encode_list};
use prost::Message;

const OTHER_CONNECTION: ConnectionId = ConnectionId(8);

fn caller(address: &str, user: &str) -> Caller {
    Caller::from_address(address.parse().unwrap()).with_user(user).unwrap()
}

fn post(world: &mut World, path: &str, user_agent: &str) {
    let body = r#"{"key": "YQ=="}"#;
    let head = format!("Host: h\r\nUser-Agent: {user_agent}\r\nContent-Length: {}", body.len());
    world.gateway.receive(OTHER_CONNECTION, format!("POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes());
    world.run();
}

fn call(world: &mut World, path: &str, headers: &[(&'static str, &str)], request: &impl Message) {
    let mut call = world.open(path, headers);
    call.send(request);
    world.run();
}

#[test]
fn writes_of_one_session_keep_their_callers() {
    let mut world = World::new();
    let alice = caller("10.0.0.1:1000", "alice");
    let bob = caller("[::2]:2000", "bob");
    world.gateway.set_caller(CONNECTION, alice.clone());
    world.gateway.connect(OTHER_CONNECTION);
    world.gateway.set_caller(OTHER_CONNECTION, bob.clone());
    let put = PutRequest { key: bytes("a"), ..Default::default() };
    call(&mut world, "/etcdserverpb.KV/Put", &[("user-agent", "grpc-go/1.71")], &put);
    post(&mut world, "/v3/kv/put", "curl/8");
    call(&mut world, "/etcdserverpb.KV/Put", &[], &put);
    post(&mut world, "/request", "wget");
    let request = world.gateway.take_requests().remove(0);
    let payload = encode_list(&[Operation::put(b"a", b"")]).into();
    world.gateway.execute(world.now, request.id, request.caller, ExecutionMode::Write, payload);
    world.run();
    assert_eq!(world.gateway.take_outcomes().len(), 1);

    let writes = world.requests.iter().filter(|(_, request)| matches!(request.body, Body::Write { .. }));
    let (session_connections, callers): (Vec<_>, Vec<_>) =
        writes.map(|(id, request)| (*id, request.caller.clone())).unzip();
    assert_eq!(session_connections, [session_connections[0]; 4]);
    assert_eq!(
        callers,
        [alice.with_program("grpc-go/1.71"), bob.with_program("curl/8"), alice, bob.with_program("wget")]
    );
}

#[test]
fn reads_watches_and_administration_have_their_caller() {
    let mut world = World::new();
    let alice = caller("10.0.0.1:1000", "alice");
    let agent = [("user-agent", "etcdctl")];
    world.gateway.set_caller(CONNECTION, alice.clone());
    call(&mut world, "/etcdserverpb.KV/Range", &agent, &RangeRequest { key: bytes("a"), ..Default::default() });
    let create = WatchCreateRequest { key: bytes("a"), start_revision: 1, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    call(&mut world, "/etcdserverpb.Watch/Watch", &agent, &watch);
    call(&mut world, "/etcdserverpb.Cluster/MemberList", &agent, &MemberListRequest::default());
    let requests = world.requests.iter().map(|(_, request)| request);
    let requests =
        requests.filter(|request| matches!(request.body, Body::Read { .. } | Body::Watch { .. } | Body::Admin(_)));
    let callers: Vec<_> = requests.map(|request| request.caller.clone()).collect();
    assert_eq!(callers, vec![alice.with_program("etcdctl"); 3]);
}

#[test]
fn write_of_the_driver_is_not_sent_after_its_caller_has_disconnected() {
    let mut world = World::new();
    world.gateway.connect(OTHER_CONNECTION);
    post(&mut world, "/request", "wget");
    let request = world.gateway.take_requests().remove(0);
    let payload = encode_list(&[Operation::put(b"a", b"")]).into();
    // The write has to wait for a session.
    world.gateway.execute(world.now, request.id, request.caller, ExecutionMode::Write, payload);
    world.gateway.disconnect(OTHER_CONNECTION);
    world.run();
    assert_eq!((world.gateway.take_outcomes().len(), world.store.get(b"a")), (1, None));
}
