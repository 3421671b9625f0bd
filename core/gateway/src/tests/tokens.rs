//! Tests of streams whose token expires or is missing. The differential test compares the same cases with etcd.

use super::{CONNECTION, TestCall, World, transport::gzipped, users::world_with_auth};
use crate::{
    Code,
    messages::etcdserverpb::{
        AuthStatusResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest,
        WatchResponse, watch_request::RequestUnion,
    },
};
use iosdb_core::{Caller, Nanos, message::ReportedRole, service::Access};
use iosdb_store::auth::AuthRequest;
use prost::Message;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const TOKEN: &[(&str, &str)] = &[("token", "secret.4")];
const INVALID_TOKEN_REASON: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";

/// A world with authentication, whose client has no certificate and whose node checks permissions.
fn world_without_certificate() -> World {
    let mut world = World { checks_permissions: true, ..world_with_auth() };
    world.gateway.set_caller(CONNECTION, Caller::from_address(([10, 0, 0, 7], 1).into()));
    world
}

/// Advances the time, and the store's log time with it.
fn wait_seconds(world: &mut World, seconds: u64) {
    world.advance_time(Nanos::secs(seconds));
    world.execute(Access::Write, &AuthRequest::Status.to_bytes()).unwrap();
}

fn watch_request(key: Vec<u8>) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Creates a watch, and returns the reason for which it is canceled at once, or the empty string.
fn create_watch(world: &mut World, stream: &mut TestCall) -> String {
    stream.send(&watch_request(b"k".into()));
    let response: WatchResponse = stream.next(world).expect("the stream stays open");
    assert!(response.created && response.canceled == (response.watch_id == -1), "{response:?}");
    response.cancel_reason
}

#[test]
fn an_expired_token_cancels_new_watches_but_not_their_stream() {
    let world = &mut world_without_certificate();
    let mut old_stream = world.open(WATCH, TOKEN);
    assert_eq!(create_watch(world, &mut old_stream), "");
    wait_seconds(world, 601);
    let mut new_stream = world.open(WATCH, TOKEN);
    for _ in 0..2 {
        assert_eq!(create_watch(world, &mut new_stream), INVALID_TOKEN_REASON);
        assert_eq!(create_watch(world, &mut old_stream), INVALID_TOKEN_REASON);
    }
    assert_eq!(world.watches.len(), 1, "the running watch continues");
}

#[test]
fn a_stream_without_a_user_gets_watches_once_authentication_is_disabled() {
    let world = &mut world_without_certificate();
    let mut stream = world.open(WATCH, &[]);
    assert!(create_watch(world, &mut stream).ends_with("InvalidArgument desc = etcdserver: user name is empty"));
    world.execute(Access::Write, &AuthRequest::Disable.to_bytes()).unwrap();
    assert_eq!(create_watch(world, &mut stream), "");
}

#[test]
fn keep_alives_renew_their_token_and_fail_once_it_has_expired() {
    let world = &mut world_without_certificate();
    let mut stream = world.open(KEEP_ALIVE, TOKEN);
    let mut keep_alive = |world: &mut World| {
        stream.send(&LeaseKeepAliveRequest { id: 1 });
        stream.next::<LeaseKeepAliveResponse>(world).ok_or_else(|| stream.failure())
    };
    for _ in 0..10 {
        keep_alive(world).unwrap();
        wait_seconds(world, 200);
    }
    let mut watch_stream = world.open(WATCH, TOKEN);
    assert_eq!(create_watch(world, &mut watch_stream), "", "a client that reconnects still has a valid token");
    wait_seconds(world, 601);
    assert_eq!(keep_alive(world), Err(Some((Code::Unauthenticated, "etcdserver: invalid auth token".to_owned()))));
}

#[test]
fn streams_without_a_user_are_capped_and_do_not_lock_out_users() {
    let world = &mut world_without_certificate();
    let mut streams = Vec::new();
    for _ in 0..1030 {
        streams.push(world.open(WATCH, &[("token", "wrong.1")]));
        world.run();
    }
    let failures = streams.iter_mut().filter_map(|stream| {
        stream.next::<WatchResponse>(world);
        stream.failure()
    });
    assert_eq!(failures.map(|(code, _)| code).collect::<Vec<_>>(), [Code::Unavailable; 1030 - 512]);
    // Like a login, this method needs no user, and so it shares the limit of the address with those streams.
    assert!(world.call::<AuthStatusResponse>("/etcdserverpb.Auth/AuthStatus", &()).is_ok());
    let mut stream = world.open(WATCH, TOKEN);
    assert_eq!(create_watch(world, &mut stream), "");
}

#[test]
fn a_stream_without_a_user_decompresses_only_short_messages() {
    let world = &mut world_without_certificate();
    let mut stream = world.open(WATCH, &[("grpc-encoding", "gzip"), ("token", "wrong.1")]);
    stream.send_bytes(gzipped(&watch_request(b"k".into()).encode_to_vec()));
    assert_eq!(stream.next::<WatchResponse>(world).unwrap().cancel_reason, INVALID_TOKEN_REASON);
    stream.send_bytes(gzipped(&watch_request(vec![0; 9000]).encode_to_vec()));
    assert_eq!(stream.next::<WatchResponse>(world), None);
    assert_eq!(stream.failure().unwrap().0, Code::ResourceExhausted);
}

#[test]
fn the_queued_requests_of_a_stream_without_a_user_count_as_unauthenticated_memory() {
    let world = &mut world_without_certificate();
    world.reconnect_with(crate::Limits { unread_bytes_max: 1000, ..Default::default() });
    world.client = crate::client::Client::with_windows("http://h:2379", 1000, 1 << 20);
    let mut stream = world.open(WATCH, &[]);
    for _ in 0..200 {
        stream.send(&watch_request(vec![b'k'; 5000]));
        world.run();
    }
    assert!(world.gateway.memory_of_unauthenticated(CONNECTION) > 500_000);
}

#[test]
fn anyone_may_ask_whether_authentication_is_enabled() {
    let world = &mut world_without_certificate();
    let path = "/etcdserverpb.Auth/AuthStatus";
    assert!(world.call::<AuthStatusResponse>(path, &()).unwrap().enabled);
    let mut call = world.open(path, &[("token", "wrong.1")]);
    call.send(&());
    assert_eq!(call.next::<AuthStatusResponse>(world), None);
    assert_eq!(call.failure().unwrap().0, Code::Unauthenticated);
}

#[test]
fn a_learner_serves_the_streams_of_the_go_client() {
    let world = &mut World { role: ReportedRole::Learner, ..world_without_certificate() };
    let headers = [TOKEN[0], ("client-api-version", "3.7")];
    let mut watches = world.open(WATCH, &headers);
    assert_eq!(create_watch(world, &mut watches), "");
    let mut keep_alives = world.open(KEEP_ALIVE, &headers);
    keep_alives.send(&LeaseKeepAliveRequest { id: 1 });
    assert!(keep_alives.next::<LeaseKeepAliveResponse>(world).is_some(), "{:?}", keep_alives.failure());
}
