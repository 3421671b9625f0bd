//! Tests of authentication in the gateway. The fake node does no authorization in these tests.

use super::{CONNECTION, World, limits::put, transport::gzipped};
use crate::{
    Gateway, Limit, Limits, Retention, Scope, error,
    messages::{
        etcdserverpb::{AuthUserAddRequest, AuthenticateRequest, RangeRequest, RangeResponse},
        v3electionpb::LeaderRequest,
    },
    services::health::HealthCheckRequest,
};
use iosdb_core::{
    Caller, Nanos, Principal,
    message::{Body, ReadMode},
    permissions::ClusterPermission,
    service::{Access, Permissions, Watchable},
};
use iosdb_store::{Operation, auth::AuthRequest};
use prost::Message;
use sha2::{Digest, Sha256};

/// A world with authentication, in which root has the token `secret`. The client has a certificate for `ada`.
fn world_with(gateway: Gateway) -> World {
    let mut world = World { gateway, ..World::new() };
    world.gateway.connect(CONNECTION);
    world.gateway.set_caller(CONNECTION, Caller::ANONYMOUS.with_user("ada").unwrap());
    for request in [
        AuthRequest::AddUser { name: "root", password: Some("hash") },
        AuthRequest::GrantRole { user: "root", role: "root" },
        AuthRequest::Enable,
        AuthRequest::IssueToken { name: "root", version: 1, hash: Sha256::digest("secret").into() },
    ] {
        world.execute(Access::Write, &request.to_bytes()).unwrap();
    }
    world
}

pub(super) fn world_with_auth() -> World {
    world_with(Gateway::new("http", Limits::default(), 1))
}

/// Reads a key with a token. Returns the caller of the read, and the read mode of the token's lookup, if any.
/// A token is a secret, a dot, and the log index at which the token was issued. The token is *recent* if the member has
/// not applied that index yet.
fn read_with(world: &mut World, token: &str) -> (Caller, Option<ReadMode>) {
    world.requests.clear();
    let mut call = world.open("/etcdserverpb.KV/Range", &[("token", token)]);
    call.send(&RangeRequest { key: "k".into(), ..Default::default() });
    call.close();
    call.next::<RangeResponse>(world);
    let lookup = world.requests.iter().find_map(|(_, request)| match &request.body {
        Body::Read { mode, payload } if matches!(Operation::auth_of(payload), Some(AuthRequest::ShowToken { .. })) => {
            Some(*mode)
        }
        _ => None,
    });
    let is_read = |body: &Body| matches!(body, Body::Read { .. });
    (world.requests.iter().rfind(|(_, request)| is_read(&request.body)).unwrap().1.caller.clone(), lookup)
}

#[test]
fn recent_token_is_read_linearizably_and_invalid_token_overrides_the_certificate() {
    let world = &mut world_with_auth();
    let (caller, lookup) = read_with(world, "secret.5");
    assert_eq!((caller.borrowed().user(), lookup), (Some("root"), Some(ReadMode::Leader)));
    assert_eq!(read_with(world, "secret.5"), (caller, None));
    let (caller, lookup) = read_with(world, "other.4");
    assert_eq!((caller.borrowed().principal(), lookup), (Principal::Rejected, Some(ReadMode::Stale)));
}

#[test]
fn a_token_stays_valid_while_it_is_used() {
    for ttl in [10, 600, 3000] {
        let world = &mut world_with_auth();
        let renewal = AuthRequest::RenewToken { hash: Sha256::digest("secret").into() };
        for request in [AuthRequest::SetTokenTtl(Nanos::secs(ttl)), renewal] {
            world.execute(Access::Write, &request.to_bytes()).unwrap();
        }
        for (pause, user) in [(ttl / 2 - 1, Some("root")); 6].into_iter().chain([(ttl + 1, None)]) {
            world.advance_time(Nanos::secs(pause));
            world.execute(Access::Write, &AuthRequest::Status.to_bytes()).unwrap();
            assert_eq!(read_with(world, "secret.4").0.borrowed().user(), user, "{pause} of {ttl} s");
        }
    }
}

#[test]
fn a_password_needs_a_confidential_connection() {
    let world = &mut world_with_auth();
    let login = AuthenticateRequest { name: "root".into(), password: "marker".into() };
    let rejection = world.call::<()>("/etcdserverpb.Auth/Authenticate", &login).unwrap_err();
    assert_eq!(rejection.1, error::PASSWORD_IN_PLAIN_TEXT.text);
    assert!(world.gateway.take_password_job().is_none());
}

#[test]
fn automatic_compaction_works_with_authentication_enabled() {
    let retention = Retention { store_bytes: 10_000, ..Retention::default() };
    let world = &mut world_with(Gateway::new("http", Limits::default(), 1).with_retention(retention));
    (0..20).for_each(|_| put(world, "k", 840));
    world.advance_time(Nanos::secs(1));
    let is_allowed_write = |(_, request): &&(_, iosdb_core::message::ClientRequest)| {
        let Body::Write { payload, .. } = &request.body else { return false };
        world.store.authorize(request.caller.borrowed(), iosdb_core::permissions::Action::Request(payload)).is_ok()
    };
    assert!(world.requests.iter().filter(is_allowed_write).count() > 0 && world.store.oldest_revision().0 > 0);
}

#[test]
fn idle_unauthenticated_calls_are_capped_and_do_not_lock_out_users() {
    for (scope, calls_max) in [(Scope::Monitoring, 16), (Scope::Full, 1024)] {
        let world = &mut world_with_auth();
        world.gateway.set_caller(CONNECTION, Caller::from_address(([10, 0, 0, 7], 1).into()));
        world.gateway.set_scope(CONNECTION, scope);
        let _calls: Vec<_> = (0..calls_max + 5).map(|_| world.open("/grpc.health.v1.Health/Check", &[])).collect();
        world.advance_time(Nanos::millis(1));
        assert_eq!(world.gateway.rejections()[Limit::CallsMax as usize], 5);
        if scope == Scope::Full {
            assert_eq!(read_with(world, "secret.4").0.borrowed().user(), Some("root"));
        }
    }
}

#[test]
fn the_monitoring_address_allows_few_streams() {
    let world = &mut world_with_auth();
    world.gateway.set_scope(CONNECTION, Scope::Monitoring);
    world.gateway.receive(CONNECTION, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    world.gateway.run_iteration(world.now, world.member());
    let max_concurrent_streams = [0, 3, 0, 0, 0, 32];
    assert!(world.gateway.take_output(CONNECTION).windows(6).any(|setting| setting == max_concurrent_streams));
}

#[test]
fn the_request_of_an_open_stream_counts_as_memory() {
    let leader_request = LeaderRequest { name: vec![b'n'; 100_000].into() }.encode_to_vec();
    // `LeaderRequest` has its name in field 1. A watch request has its key in field 1 of a message that is itself
    // field 1. So a nested `LeaderRequest` has the encoding of a watch request.
    let watch_request = LeaderRequest { name: leader_request.clone().into() }.encode_to_vec();
    for (path, request) in
        [("/v3electionpb.Election/Observe", &leader_request), ("/etcdserverpb.Watch/Watch", &watch_request)]
    {
        let world = &mut World::new();
        let mut call = world.open(path, &[]);
        call.send_encoded(request);
        world.run();
        assert!(world.gateway.memory() >= 100_000, "{path}");
    }
}

/// The user names whose existence the gateway has checked.
fn checked_users(world: &World) -> Vec<&str> {
    let check = Body::Read { mode: ReadMode::Stale, payload: AuthRequest::Check(ClusterPermission::User).to_bytes() };
    world
        .requests
        .iter()
        .filter(|(_, request)| request.body == check)
        .filter_map(|(_, request)| request.caller.borrowed().user())
        .collect()
}

#[test]
fn the_user_of_a_certificate_is_looked_up_once_for_each_change_of_users() {
    let world = &mut world_with_auth();
    for name in ["one", "two"] {
        (0..3).for_each(|_| _ = world.put("k", "v"));
        world.execute(Access::Write, &AuthRequest::AddRole { name }.to_bytes()).unwrap();
    }
    assert_eq!(checked_users(world), ["ada"; 2]);
}

#[test]
fn a_health_watch_with_a_large_request_is_rejected() {
    let world = &mut World::new();
    let mut call = world.open("/grpc.health.v1.Health/Watch", &[]);
    call.send_encoded(&HealthCheckRequest { service: "n".repeat(100_000) }.encode_to_vec());
    world.run();
    assert!(world.gateway.memory() < 100_000);
}

#[test]
fn a_public_method_takes_only_one_short_message() {
    for path in crate::METHODS.iter().filter(|path| crate::services::is_public(path)) {
        let long = crate::grpc::prefix(9000).to_vec();
        for (bytes, expected_text) in
            [(long, "larger than"), (gzipped(&[0; 9000]), "larger than"), (vec![0; 10], &*error::BAD_MESSAGE.text)]
        {
            let world = &mut world_with_auth();
            let mut call = world.open(path, &[("grpc-encoding", "gzip")]);
            call.send_bytes(bytes);
            call.next::<()>(world);
            assert!(call.failure().unwrap().1.contains(expected_text), "{path}: {:?}", call.failure());
        }
    }
}

#[test]
fn a_message_is_decompressed_only_after_the_check_of_its_caller() {
    let world = &mut world_with_auth();
    world.stalled_requests = Some(Vec::new());
    let mut call = world.open("/etcdserverpb.KV/Range", &[("grpc-encoding", "gzip"), ("token", "secret.5")]);
    call.send_bytes(gzipped(&RangeRequest { key: vec![1; 100_000].into(), ..Default::default() }.encode_to_vec()));
    call.close();
    world.run();
    assert!(world.gateway.memory() < 10_000);
    world.resume_requests();
    assert!(call.next::<RangeResponse>(world).is_some());
}

#[test]
fn a_long_body_waits_for_the_check_of_its_caller_and_is_discarded_if_that_fails() {
    for is_checked in [true, false] {
        let world = &mut world_with_auth();
        let id = iosdb_core::ConnectionId(8);
        world.stalled_requests = Some(Vec::new());
        world.gateway.connect(id);
        let head = "PUT /keys/k HTTP/1.1\r\nHost: h\r\nToken: secret.5\r\nContent-Length: 109001\r\n\r\n";
        world.gateway.receive(id, format!("{head}{:9000}", "").as_bytes());
        world.run();
        assert!(!world.gateway.accepts_input(id));
        if is_checked {
            world.resume_requests()
        } else {
            world.advance_time(crate::calls::REQUEST_TIMEOUT.times(2))
        }
        assert!(world.gateway.accepts_input(id));
        world.gateway.receive(id, &[0; 100_000]);
        world.run();
        assert_eq!([world.gateway.has_had_user(id), world.gateway.memory() > 9000], [is_checked; 2]);
        world.gateway.receive(id, &[0]);
        world.run();
        assert_eq!(
            [world.gateway.take_requests().len() == 1, world.gateway.take_output(id).is_empty()],
            [is_checked; 2]
        );
    }
}

#[test]
#[ignore = "nightly"]
fn the_cache_of_tokens_is_bounded() {
    let world = &mut world_with_auth();
    let mut secrets: Vec<String> = (0..=4096).map(|number| format!("secret{number}")).collect();
    secrets.sort_by_cached_key(|secret| Sha256::digest(secret));
    for secret in &secrets {
        let request = AuthRequest::IssueToken { name: "root", version: 1, hash: Sha256::digest(secret).into() };
        world.execute(Access::Write, &request.to_bytes()).unwrap();
    }
    let mut is_cached = |secret: &String| read_with(world, &format!("{secret}.4")).1.is_none();
    assert!(!secrets[..4096].iter().any(&mut is_cached));
    assert_eq!([0, 4096, 0].map(|nth| is_cached(&secrets[nth])), [true, false, false]);
}

#[test]
fn a_long_password_is_rejected_before_it_is_hashed() {
    let failures = [1024, 1025].map(|length| {
        let world = &mut World::new();
        world.gateway.set_confidential(CONNECTION);
        let mut call = world.open("/etcdserverpb.Auth/UserAdd", &[]);
        call.send(&AuthUserAddRequest { name: "ada".into(), password: "p".repeat(length), ..Default::default() });
        assert_eq!(call.next::<()>(world), None);
        call.failure().map(|(_, text)| text)
    });
    assert_eq!(failures, [None, Some(error::PASSWORD_TOO_LONG.text.to_string())]);
}
