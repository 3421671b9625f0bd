//! Tests of how requests and responses become the rows of `ios top`.

use super::*;
use bytes::Bytes;
use iosdb_core::{
    Caller, ConnectionId, Nanos, NodeId, Revision, Time,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Rejection},
};
use iosdb_gateway::messages::iospb::{TopResponse, Traffic};
use iosdb_store::{Keys, Operation, Reply, encode};

/// Decodes the store's requests, which these tests use as examples.
const STORE_DESCRIBER: PayloadDescriber =
    PayloadDescriber { request: summarize, is_rejection: Reply::is_rejection, ..PayloadDescriber::OPAQUE };

fn summarize(request: &[u8]) -> Option<Summary<'_>> {
    let iosdb_store::Summary { operation, keys } = iosdb_store::Summary::of_request(request)?;
    let is_range = matches!(keys, Some(Keys::Between(..) | Keys::From(_)));
    Some(Summary { operation, key: keys.map(|keys| keys.first()), is_range })
}

fn at(ms: u64) -> Time {
    Time::ZERO + Nanos::millis(ms)
}

/// Counts a request and its response on the connection of `port`. The response is sent at the time 2 ms. It is
/// `rejection` if one is given, and otherwise a read result of 10 bytes.
fn serve(meter: &mut Meter, (user, port): (&str, u16), operation: Operation<'_>, rejection: Option<Rejection>) {
    let caller = Caller::from_address(([10, 0, 0, 7], port).into()).with_user(user).unwrap();
    let body = Body::Read { mode: ReadMode::Leader, payload: encode(&[operation]).unwrap() };
    let connection = ConnectionId(port.into());
    let request = ClientRequest::new(1, body).with_caller(caller);
    meter.count_request(connection, &request);
    let response = match rejection {
        Some(rejection) => ClientResponse::Rejected { request: request.key(), rejection },
        None => ClientResponse::Read { tag: 1, revision: Revision(1), payload: Bytes::from_static(&[0; 10]) },
    };
    meter.count_response(at(2), connection, &response, |_| None);
}

/// The merged result of a cluster in which each member reports the counts of `meter`. The result has rates per minute,
/// so at 6 s they are ten times the counts.
fn top_of(meter: &mut Meter, now: Time, member_count: u8) -> TopResponse {
    let part = top::encode_reply(&meter.totals(now), &Viewer::new(CallerRef::default(), &|_| true, STORE_DESCRIBER));
    let parts = (0..member_count).map(|id| (NodeId(id), Ok(part.clone()))).collect();
    TopResponse::decode(&top::merge(parts)[..]).unwrap()
}

#[test]
fn connections_and_members_add_up_and_old_requests_are_forgotten() {
    let meter = &mut Meter::new(at(0), 1, STORE_DESCRIBER);
    let rejections = [None, Some(Rejection::OVERLOADED), Some(Rejection::NotLeader { leader: Some(NodeId(1)) })];
    (1..)
        .zip(rejections)
        .for_each(|(port, rejection)| serve(meter, ("ada", port), Operation::get(b"/a/b/c"), rejection));
    let TopResponse { clients, prefixes, .. } = top_of(meter, at(6000), 2);
    let received_bytes = 60 * 13;
    let mean_latency_us = 2000;
    let max_latency_us = 2000;
    let traffic = Traffic {
        requests: 60,
        writes: 0,
        errors: 20,
        received_bytes,
        sent_bytes: 200,
        mean_latency_us,
        max_latency_us,
    };
    assert_eq!((clients.len(), clients[0].traffic, clients[0].members.join(" ")), (1, Some(traffic), "n0 n1".into()));
    assert_eq!((prefixes.len(), &prefixes[0].prefix[..], prefixes[0].traffic), (1, &b"/a/b/"[..], Some(traffic)));
    assert_eq!(top_of(meter, at(10_000), 2), TopResponse::default());
    serve(meter, ("ada", 1), Operation::get(b"k"), None);
    assert_eq!(top_of(meter, at(20_000), 2), TopResponse::default());
}

#[test]
fn a_flood_is_estimated_and_a_quiet_client_beside_it_is_exact() {
    let meter = &mut Meter::new(at(0), 1, STORE_DESCRIBER);
    for number in 0..64_000 {
        let key = format!("jobs/{number}/state");
        let rejection = (number % 2 == 0).then_some(Rejection::OVERLOADED);
        serve(meter, ("flood", 1), Operation::get(key.as_bytes()), rejection);
    }
    serve(meter, ("quiet", 2), Operation::get(b"k"), Some(Rejection::NotReady));
    let TopResponse { clients, prefixes, .. } = top_of(meter, at(6000), 1);
    let [flood, quiet, jobs] = [clients[0].traffic, clients[1].traffic, prefixes[0].traffic].map(Option::unwrap);
    assert_eq!((flood.requests, quiet.requests, quiet.errors), (640_000, 10, 10));
    assert_eq!(prefixes[0].prefix, "jobs/");
    assert!(flood.errors.abs_diff(320_000) < 32_000 && jobs.requests.abs_diff(640_000) < 64_000, "{flood:?} {jobs:?}");
}

#[test]
fn a_range_request_counts_as_the_heaviest_request() {
    let meter = &mut Meter::new(at(0), 1, STORE_DESCRIBER);
    for operation in [Operation::get(b"a"), Operation::count(Keys::From(b"b\n")), Operation::get(b"c")] {
        serve(meter, ("ada", 1), operation, None);
    }
    assert_eq!(meter.take_heaviest_request().unwrap().escaped_key().unwrap(), r"b\n");
    assert!(meter.take_heaviest_request().is_none());
}
