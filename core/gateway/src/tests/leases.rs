//! Tests of leases and their keep-alive streams.

use super::{World, bytes, failure};
use crate::{
    Code,
    messages::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
        PutRequest, PutResponse, RangeRequest,
    },
};
use iosdb_core::Nanos;
use iosdb_store::{Store, WorkLimits};

fn grant(world: &mut World, ttl: i64, id: i64) -> Result<LeaseGrantResponse, super::CodeAndText> {
    world.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl, id })
}

fn time_to_live(world: &mut World, id: i64) -> LeaseTimeToLiveResponse {
    world.call("/etcdserverpb.Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: true }).unwrap()
}

fn put_with_lease(world: &mut World, key: &str, lease: i64) -> Result<PutResponse, super::CodeAndText> {
    world.call("/etcdserverpb.KV/Put", &PutRequest { key: bytes(key), lease, ..Default::default() })
}

#[test]
fn grant_chooses_an_id_and_raises_a_short_ttl() {
    let mut world = World::new();
    let chosen = grant(&mut world, 0, 0).unwrap();
    assert!(chosen.id > 0 && chosen.ttl == 1, "{chosen:?}");
    assert_eq!(chosen.header.unwrap().revision, 1, "a grant does not advance the revision");
    assert_eq!(grant(&mut world, 10, 7).unwrap().id, 7);
    assert_eq!(grant(&mut world, 10, 7), failure(Code::FailedPrecondition, "etcdserver: lease already exists"));
    assert_eq!(grant(&mut world, 9_000_000_001, 0), failure(Code::OutOfRange, "etcdserver: too large lease TTL"));
    let leases: LeaseLeasesResponse = world.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {}).unwrap();
    assert_eq!(leases.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [7, chosen.id]);
}

#[test]
fn keys_of_a_lease_are_deleted_at_one_revision() {
    let mut world = World::new();
    grant(&mut world, 10, 7).unwrap();
    ["a", "b", "c"].iter().for_each(|key| _ = put_with_lease(&mut world, key, 7).unwrap());
    // A write without a lease detaches the key.
    world.put("c", "v");
    let lease = time_to_live(&mut world, 7);
    assert_eq!((lease.ttl, lease.granted_ttl, lease.keys), (10, 10, vec![bytes("a"), bytes("b")]));
    world.advance_time(Nanos::secs(4));
    assert_eq!(time_to_live(&mut world, 7).ttl, 6);
    world.advance_time(Nanos::secs(6));
    // This write advances log time, as a tick would in a real cluster.
    world.execute(iosdb_core::service::Access::Write, &crate::sessions::empty_request()).unwrap();
    let expired = time_to_live(&mut world, 7);
    assert_eq!((expired.id, expired.ttl, expired.granted_ttl), (7, -1, 0));
    let all = RangeRequest { key: bytes("a"), range_end: bytes("\0"), ..Default::default() };
    let rest = world.range(&all).unwrap();
    assert_eq!((rest.count, rest.header.unwrap().revision), (1, 6));
    let not_found = "etcdserver: requested lease not found";
    assert_eq!(put_with_lease(&mut world, "a", 7), failure(Code::NotFound, not_found));
    let revoked = world.call::<LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id: 7 });
    assert_eq!(revoked, failure(Code::NotFound, not_found));
}

#[test]
fn keep_alive_of_an_expired_lease_returns_ttl_zero() {
    let mut world = World::new();
    grant(&mut world, 10, 7).unwrap();
    let mut stream = world.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]);
    world.advance_time(Nanos::secs(9));
    [7, 8, 7].iter().for_each(|id| stream.send(&LeaseKeepAliveRequest { id: *id }));
    let responses: Vec<(i64, i64)> = std::iter::from_fn(|| stream.next::<LeaseKeepAliveResponse>(&mut world))
        .map(|response| (response.id, response.ttl))
        .collect();
    assert_eq!(responses, [(7, 10), (8, 0), (7, 10)]);
    assert_eq!(time_to_live(&mut world, 7).ttl, 10);
    stream.close();
    assert_eq!(stream.next::<LeaseKeepAliveResponse>(&mut world), None);
    assert_eq!(stream.end, Some(Ok(())));
}

#[test]
fn keep_alive_does_not_wait_for_the_slow_refresh_of_another_lease() {
    let mut world = World::new();
    (1..=20).for_each(|id| assert!(grant(&mut world, 60, id).is_ok()));
    let mut stream = world.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]);
    // Opens the session for urgent requests.
    stream.send(&LeaseKeepAliveRequest { id: 1 });
    assert!(stream.next::<LeaseKeepAliveResponse>(&mut world).is_some());
    world.stalled_requests = Some(Vec::new());
    let ids: Vec<i64> = [1].into_iter().chain(1..=20).collect();
    let mut in_flight = Vec::new();
    for id in &ids {
        stream.send(&LeaseKeepAliveRequest { id: *id });
        assert_eq!(stream.next::<LeaseKeepAliveResponse>(&mut world), None);
        world.advance_time(Nanos::millis(300));
        in_flight.push(world.stalled_requests.as_ref().unwrap().len());
    }
    assert_eq!(in_flight[..4], [1, 1, 2, 3], "only a repeated keep-alive waits");
    assert_eq!(in_flight.last(), Some(&16));
    for (connection, request) in world.stalled_requests.take().unwrap().into_iter().rev() {
        world.handle(connection, request);
    }
    let responses = std::iter::from_fn(|| stream.next::<LeaseKeepAliveResponse>(&mut world));
    assert_eq!(responses.map(|response| response.id).collect::<Vec<_>>(), ids);
}

#[test]
fn long_list_of_leases_is_read_in_pages() {
    let mut world = World::new();
    // A reply of the store can hold eight ids.
    world.store = Store::with_work_limits(Default::default(), WorkLimits { reply_bytes: 64, ..WorkLimits::DEFAULT });
    (1..=20).for_each(|id| assert!(grant(&mut world, 10, id).is_ok()));
    let list: LeaseLeasesResponse = world.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {}).unwrap();
    assert!(list.leases.iter().map(|lease| lease.id).eq(1..=20), "{list:?}");
}
