//! Tests that thrifty mode and delegates save bandwidth and time. No oracle would notice if they stayed correct but
//! lost their benefit.

use super::{World, resources::message_bytes, scheduled::Scheduled, trace_event::TraceEvent};
use crate::scenario::{Scenario, Target};
use iosdb_core::{Nanos, Time};
use std::collections::BTreeMap;

const PUTS: usize = 200;
const VALUE_BYTES: usize = 2000;

fn scenario(settings: &str, fault: &str) -> Scenario {
    let text = format!(
        "cluster {settings}\nnetwork delay=2ms..3ms\n\
         workload ops={PUTS} value={VALUE_BYTES} reads=0% deletes=0% cas=0% multi=0% think=1ms..5ms\n\
         {fault}\nrun 4s\nliveness off\n"
    );
    text.parse().unwrap()
}

/// The bytes that the leader of nine members sends to the others, as a multiple of the bytes that clients write.
fn copies_from_the_leader(settings: &str) -> f64 {
    let mut world = World::default();
    world.reset(&scenario(&format!("members=9 {settings}"), ""));
    world.begin_run();
    let mut bytes = 0;
    while let Some(item) = world.queue.take(Time(world.scenario.run.0)) {
        if let Scheduled::Deliver { from, message, .. } = &item
            && world.resolve_target(Target::Leader, None) == Some(*from)
        {
            bytes += message_bytes(message);
        }
        world.process_item(item);
    }
    assert_eq!(world.outcome.violation, None);
    bytes as f64 / (PUTS * VALUE_BYTES) as f64
}

/// The highest latency of a put with four delegates. The first half of the puts is ignored, because during that time
/// the cluster elects a leader and that leader measures its peers.
fn longest_put(fault: &str) -> Nanos {
    let record = |(began, latencies): &mut (BTreeMap<u8, Time>, Vec<Nanos>), now: Time, event: &TraceEvent| match event
    {
        TraceEvent::OperationBegan { client, .. } => _ = began.insert(*client, now),
        TraceEvent::OperationEnded { client, reason: None, .. } => latencies.push(now.since(began[client])),
        _ => {}
    };
    let scenario = scenario("members=5 delegate=4", fault);
    let ((_, latencies), outcome) = World::default().run_with_listener(&scenario, Default::default(), record);
    assert_eq!((outcome.violation, latencies.len()), (None, PUTS));
    assert!(outcome.fired.iter().all(|fired| *fired));
    latencies.into_iter().skip(PUTS / 2).max().unwrap()
}

#[test]
fn a_thrifty_leader_sends_each_value_only_to_a_quorum() {
    let [to_all, thrifty] = ["thrifty=off", "thrifty=on"].map(copies_from_the_leader);
    assert!((8.0..9.0).contains(&to_all) && (4.0..5.0).contains(&thrifty), "{to_all} and {thrifty} copies");
}

#[test]
fn a_leader_with_delegates_sends_each_value_once() {
    let copies = copies_from_the_leader("delegate=8");
    assert!((1.0..2.0).contains(&copies), "{copies} copies");
}

#[test]
fn a_slow_delegate_does_not_delay_writes() {
    // The delay is too short for a retry, so only the ranking by round trip avoids this delegate.
    let [healthy, slow] = ["", "when any leads in=10ms slow follower links 8ms"].map(longest_put);
    assert!(slow < healthy + Nanos::millis(8), "{slow} with a slow delegate, {healthy} without");
}
