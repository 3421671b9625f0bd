//! Tests of the services `Lock` and `Election`.

use super::{TestCall, World, bytes, failure};
use crate::{
    Code,
    messages::{
        etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest},
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
            ResignRequest, ResignResponse,
        },
        v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
    },
};
use iosdb_core::{Nanos, message::Rejection, service::Access};
use iosdb_store::{Operation, encode_list};

fn world_with_leases() -> World {
    let mut world = World::new();
    for id in [0xa, 0xb, 0xc] {
        let granted = world.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl: 100, id });
        assert_eq!(granted.map(|granted: LeaseGrantResponse| granted.id), Ok(id));
    }
    world
}

fn lock_request(lease: i64) -> LockRequest {
    LockRequest { name: bytes("m"), lease }
}

#[test]
fn lock_is_granted_in_queue_order() {
    let mut world = world_with_leases();
    let held: LockResponse = world.call("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    assert_eq!(held.key, "m/a");
    let mut waiting = [0xb, 0xc].map(|lease| {
        let mut call = world.open("/v3lockpb.Lock/Lock", &[]);
        call.send(&lock_request(lease));
        call.close();
        assert_eq!(call.next::<LockResponse>(&mut world), None);
        call
    });
    // The first of the two waiters cancels, and leaves no key behind.
    waiting[0].sender.send_reset(h2::Reason::CANCEL);
    world.run();
    let keys = world.range(&RangeRequest { key: bytes("m/"), range_end: bytes("m0"), ..Default::default() }).unwrap();
    assert_eq!(keys.count, 2);
    assert_eq!(waiting[1].next::<LockResponse>(&mut world), None);
    unlock(&mut world, "m/a");
    assert_eq!(waiting[1].next::<LockResponse>(&mut world).unwrap().key, "m/c");
}

#[test]
fn cancelled_lock_call_does_not_delete_the_key_of_its_retry() {
    for times_out in [false, true] {
        let mut world = world_with_leases();
        world.stalled_requests = Some(Vec::new());
        let mut cancelled = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xa));
        if times_out {
            world.advance_time(Nanos::secs(7));
        }
        cancelled.sender.send_reset(h2::Reason::CANCEL);
        world.run();
        let mut retry = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xa));
        world.resume_requests();
        assert_eq!(retry.next::<LockResponse>(&mut world).unwrap().key, "m/a");
        assert_eq!(world.store.get(b"m/a").unwrap().1.created.0, 2, "the key was created once, and not deleted");
        start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xb));
    }
}

#[test]
fn lock_without_a_lease_gets_an_expiring_lease() {
    let mut world = World::new();
    let held: LockResponse = world.call("/v3lockpb.Lock/Lock", &lock_request(0)).unwrap();
    assert!(held.key.starts_with(b"m/"));
    world.advance_time(Nanos::secs(61));
    world.put("other", "v");
    assert_eq!(world.range(&RangeRequest { key: held.key, ..Default::default() }).unwrap().count, 0);
}

#[test]
fn leader_is_observed_until_it_resigns() {
    let mut world = world_with_leases();
    let name = || bytes("e");
    let leader = |world: &mut World| {
        let leader = world.call::<LeaderResponse>("/v3electionpb.Election/Leader", &LeaderRequest { name: name() });
        leader.map(|leader| leader.kv.unwrap().value)
    };
    assert_eq!(leader(&mut world), failure(Code::Unknown, "election: no leader"));
    let mut observer = world.open("/v3electionpb.Election/Observe", &[]);
    observer.send(&LeaderRequest { name: name() });
    let mut observed =
        |world: &mut World| observer.next::<LeaderResponse>(world).map(|leader| leader.kv.unwrap().value);
    assert_eq!(observed(&mut world), None);
    let campaign = CampaignRequest { name: name(), lease: 0xa, value: bytes("1") };
    let won: CampaignResponse = world.call("/v3electionpb.Election/Campaign", &campaign).unwrap();
    let key = won.leader.unwrap();
    assert_eq!((&key.key[..], key.rev), (&b"e/a"[..], 2));
    assert_eq!((leader(&mut world), observed(&mut world)), (Ok(bytes("1")), Some(bytes("1"))));
    let proclaim = |world: &mut World| {
        let request = ProclaimRequest { leader: Some(key.clone()), value: bytes("2") };
        world.call::<ProclaimResponse>("/v3electionpb.Election/Proclaim", &request).map(|_| ())
    };
    assert_eq!(proclaim(&mut world), Ok(()));
    assert_eq!(observed(&mut world), Some(bytes("2")));
    for _ in 0..2 {
        let resign = ResignRequest { leader: Some(key.clone()) };
        assert!(world.call::<ResignResponse>("/v3electionpb.Election/Resign", &resign).is_ok());
    }
    assert_eq!(proclaim(&mut world), failure(Code::Unknown, "election: not leader"));
    assert!(leader(&mut world).is_err());
}

/// Starts a call, and asserts that it is still pending.
fn start_pending_call(world: &mut World, path: &str, request: &impl prost::Message) -> TestCall {
    let mut call = world.open(path, &[]);
    call.send(request);
    call.close();
    assert_eq!((call.next::<LockResponse>(world), call.failure()), (None, None));
    call
}

fn unlock(world: &mut World, key: &str) {
    let response: UnlockResponse = world.call("/v3lockpb.Lock/Unlock", &UnlockRequest { key: bytes(key) }).unwrap();
    assert!(response.header.is_some());
}

#[test]
fn lock_fails_without_its_lease_or_key() {
    let mut world = world_with_leases();
    let result = world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xd));
    assert_eq!(result, failure(Code::Unknown, "etcdserver: requested lease not found"));
    world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    let waiting = [0xb, 0xc].map(|lease| start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(lease)));
    world.call::<LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id: 0xb }).unwrap();
    unlock(&mut world, "m/c");
    unlock(&mut world, "m/a");
    for mut call in waiting {
        assert_eq!(call.next::<LockResponse>(&mut world), None);
        assert_eq!(call.failure(), Some((Code::Unknown, "mutex: session is expired".to_owned())));
    }
}

#[test]
fn any_older_key_is_ahead_in_the_queue() {
    for key in ["m/without-lease", "m/f-of-3", "m/nested/f"] {
        let mut world = world_with_leases();
        world.put(key, "v");
        let leader: LeaderResponse =
            world.call("/v3electionpb.Election/Leader", &LeaderRequest { name: bytes("m") }).unwrap();
        assert_eq!(leader.kv.unwrap().key, key);
        let mut waiting = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xa));
        unlock(&mut world, key);
        assert_eq!(waiting.next::<LockResponse>(&mut world).unwrap().key, "m/a");
    }
}

#[test]
fn second_campaign_keeps_its_position_and_replaces_the_value() {
    const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
    let mut world = world_with_leases();
    let campaign = |lease, value| CampaignRequest { name: bytes("e"), lease, value: bytes(value) };
    let value = |world: &mut World, key| {
        world.range(&RangeRequest { key: bytes(key), ..Default::default() }).unwrap().kvs[0].value.clone()
    };
    for text in ["1", "2"] {
        let won: CampaignResponse = world.call(CAMPAIGN, &campaign(0xa, text)).unwrap();
        assert_eq!((won.leader.unwrap().rev, value(&mut world, "e/a")), (2, bytes(text)));
    }
    let _waiting = ["3", "4"].map(|text| start_pending_call(&mut world, CAMPAIGN, &campaign(0xb, text)));
    assert_eq!(value(&mut world, "e/b"), "4");
}

#[test]
fn waiter_keeps_its_position_through_an_outage() {
    let mut world = world_with_leases();
    world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    let mut waiting = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xb));
    world.stalled_requests = Some(Vec::new());
    world.execute(Access::Write, &encode_list(&[Operation::delete(b"m/a")])).unwrap();
    world.advance_time(Nanos::secs(10));
    assert_eq!((waiting.next::<LockResponse>(&mut world), waiting.failure()), (None, None));
    world.resume_requests();
    assert_eq!(waiting.next::<LockResponse>(&mut world).unwrap().key, "m/b");
}

#[test]
fn waiter_reopens_a_rejected_watch_unless_the_member_is_overloaded() {
    let mut world = world_with_leases();
    world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    let mut waiting = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xb));
    for (rejection, code) in [(Rejection::NotReady, None), (Rejection::OVERLOADED, Some(Code::ResourceExhausted))] {
        assert_eq!(world.reject_watches(&rejection), 1);
        world.run();
        world.advance_time(Nanos::secs(1));
        assert_eq!(waiting.next::<LockResponse>(&mut world), None);
        assert_eq!(waiting.failure().map(|(code, _)| code), code);
    }
    assert_eq!(world.store.get(b"m/b"), None);
}

/// The gateway's urgent session is reserved for lease keep-alives, so a lock request must use an ordinary session.
#[test]
fn lock_requests_leave_the_urgent_session_to_keep_alives() {
    let mut world = world_with_leases();
    world.put("a", "v");
    let (ordinary_connection, _) = world.last_store_request();
    world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    assert_eq!(world.last_store_request().0, ordinary_connection);
}

#[test]
fn delayed_release_deletes_a_newer_key_only_while_its_caller_waits() {
    for [resigns, is_cancelled, is_late] in (0..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0)) {
        let mut world = world_with_leases();
        let campaign = CampaignRequest { name: bytes("m"), lease: 0xa, value: bytes("") };
        let CampaignResponse { leader, .. } = world.call("/v3electionpb.Election/Campaign", &campaign).unwrap();
        world.stalled_requests = Some(Vec::new());
        let mut release = match resigns {
            true => start_pending_call(&mut world, "/v3electionpb.Election/Resign", &ResignRequest { leader }),
            false => start_pending_call(&mut world, "/v3lockpb.Lock/Unlock", &UnlockRequest { key: bytes("m/a") }),
        };
        if is_cancelled && !is_late {
            release.sender.send_reset(h2::Reason::CANCEL);
        }
        world.advance_time(Nanos::secs(is_late.into()));
        let delayed = world.stalled_requests.take();
        world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
        world.stalled_requests = delayed;
        world.resume_requests();
        assert_eq!(world.store.get(b"m/a").is_some(), is_cancelled || is_late);
        if is_cancelled && is_late {
            release.sender.send_reset(h2::Reason::CANCEL);
            world.run();
        }
        world.advance_time(Nanos::secs(1));
        assert_eq!(world.store.get(b"m/a").is_some(), is_cancelled);
    }
}

#[test]
fn a_cancelled_lock_call_tries_to_delete_its_key_for_ten_minutes() {
    let mut world = world_with_leases();
    world.call::<LockResponse>("/v3lockpb.Lock/Lock", &lock_request(0xa)).unwrap();
    let mut waiting = start_pending_call(&mut world, "/v3lockpb.Lock/Lock", &lock_request(0xb));
    world.stalled_requests = Some(Vec::new());
    waiting.sender.send_reset(h2::Reason::CANCEL);
    world.run();
    let sends_requests = [570, 10].map(|seconds| {
        world.advance_time(Nanos::secs(seconds));
        world.requests.clear();
        world.advance_time(Nanos::secs(25));
        !world.requests.is_empty()
    });
    assert_eq!(sends_requests, [true, false]);
}
