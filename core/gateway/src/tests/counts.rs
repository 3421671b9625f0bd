//! Tests of the counts for metrics that depend on exact times.

use super::{CONNECTION, World, limits::put};
use crate::{Limits, messages::etcdserverpb::RangeRequest};
use iosdb_core::{ConnectionId, Nanos};

#[test]
fn a_slow_read_is_counted_even_if_its_client_gives_up() {
    for (millis, slow_reads) in [(400, 0), (500, 1)] {
        let mut world = World::new();
        world.stalled_requests = Some(Vec::new());
        let mut call = world.open("/etcdserverpb.KV/Range", &[]);
        call.send(&RangeRequest { key: "k".into(), ..Default::default() });
        call.close();
        world.run();
        world.advance_time(Nanos::millis(millis));
        world.gateway.disconnect(CONNECTION);
        let counts = world.gateway.call_counts().services;
        assert_eq!((counts.slow_reads, counts.failed_reads), (slow_reads, 0));
    }
}

#[test]
fn the_wait_for_a_watcher_that_does_not_read_is_timed() {
    let watcher = ConnectionId(9);
    let mut world = World::new();
    world.set_limits(Limits { output_bytes_max: 1000, unread_bytes_max: 1000, ..Limits::default() });
    world.run();
    world.gateway.connect(watcher);
    let body = r#"{"create_request": {"key": "aw=="}}"#;
    let request = format!("POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    world.gateway.receive(watcher, request.as_bytes());
    world.run();
    (0..5).for_each(|_| put(&mut world, "k", 2000));
    world.advance_time(Nanos::secs(2));
    while !world.gateway.take_output(watcher).is_empty() {
        world.run();
    }
    let counts = world.gateway.call_counts().services;
    assert_eq!((counts.sent_events, counts.event_sends.sum_ns()), (5, u128::from(Nanos::secs(2).0)));
    assert_eq!((counts.control_sends.count(), counts.control_sends.sum_ns()), (1, 0));
}
