//! Tests that each overload oracle fires. Each test stops a healthy run midway, and then imitates a faulty cluster.

use super::*;
use bytes::Bytes;
use iosdb_core::{BatchBuilder, Index, Stamp};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);

/// A world with a settled leader, just after a small load.
fn loaded() -> World {
    let text = "ios-scenario 1\nnetwork bandwidth=100000 buffer=50000\nat 3s load\nrun 3500ms\nliveness off\n";
    let mut world = World::default();
    assert_eq!(world.run(&text.parse().unwrap()).violation, None);
    world
}

fn violated_oracle(world: &World) -> Option<Oracle> {
    world.outcome.violation.as_ref().map(|violation| violation.oracle)
}

/// Lets `timeouts` election timeouts pass while the members do nothing. The overload oracles sample the cluster several
/// times per timeout, and `before_sample` runs before each sample.
fn advance_idle(world: &mut World, timeouts: u64, mut before_sample: impl FnMut(&mut World)) {
    for _ in 0..timeouts * SAMPLES_PER_TIMEOUT {
        let next = world.now() + Span(world.timeouts(1).0 / SAMPLES_PER_TIMEOUT);
        while world.queue.take(next).is_some() {}
        world.queue.skip_to(next);
        before_sample(world);
        world.check_overload();
    }
}

/// A proposal of one fixed request. Different values of `stamp_time` give different batches.
fn accept(stamp_time: u64) -> PeerMessage {
    let (session, payload) = (SessionId { index: Index(1), position: 0 }, Bytes::from(vec![0; 20_000]));
    let mut batch = BatchBuilder::default();
    batch.push(&Command::Request { session, sequence: Sequence(9), acked: Sequence(0), payload });
    let batch = batch.finish(Stamp::without_leader(Time(stamp_time)));
    PeerMessage::Accept { view: View::ZERO, index: Index(9), batch, commit_index: Index::ZERO, coordinator: N0 }
}

#[test]
fn an_election_is_a_violation_unless_a_member_has_crashed() {
    for (crashes, verdict) in [(false, Some(Oracle::Stability)), (true, None)] {
        let mut world = loaded();
        if crashes {
            world.crash(N1, false, None);
        }
        world.check_overload_note(N0, &Note::Candidate { view: View { round: 9, node: N0 } });
        assert_eq!(violated_oracle(&world), verdict);
    }
}

#[test]
fn goodput_under_overload_must_reach_half_of_the_bottleneck_rate() {
    // The link moves 12,500 bytes between two samples.
    for (goodput_bytes, verdict) in [(7000, None), (5000, Some(Oracle::Goodput))] {
        let mut world = loaded();
        world.observe_load(Writes { writes: 1000, value: 2000, over: Span::secs(10) });
        advance_idle(&mut world, RAMP_TIMEOUTS + MEASURED_TIMEOUTS + 1, |world| {
            world.overload.goodput_bytes += goodput_bytes
        });
        assert_eq!(violated_oracle(&world), verdict);
    }
}

#[test]
fn service_must_resume_within_a_bound_that_grows_with_the_backlog() {
    let mut world = loaded();
    // The bottleneck needs two election timeouts for this load.
    world.observe_load(Writes { writes: 10, value: 10_000, over: Span::ZERO });
    advance_idle(&mut world, RESUME_TIMEOUTS + 3, |_| {});
    assert_eq!(violated_oracle(&world), None);
    advance_idle(&mut world, 2, |_| {});
    assert_eq!(violated_oracle(&world), Some(Oracle::Resumption));
}

#[test]
fn a_request_must_not_enter_the_log_twice_or_be_resent_too_often() {
    let verdict_after = |times: &[u64]| {
        let mut world = loaded();
        times.iter().for_each(|time| world.check_traffic(N0, N1, &accept(*time)));
        violated_oracle(&world)
    };
    assert_eq!(verdict_after(&[1, 1]), None);
    assert_eq!(verdict_after(&[1, 2]), Some(Oracle::Amplification));
    assert_eq!(verdict_after(&[1; 6]), Some(Oracle::Amplification));
}

#[test]
fn a_send_buffer_must_not_overflow() {
    let mut world = loaded();
    let drained_at = world.buffer_frame((0, 1), 60_000).unwrap();
    // At 100,000 bytes per second, the buffer drains in 60 hundredths of a second.
    assert_eq!((drained_at.since(world.now()).0 / 10_000_000, violated_oracle(&world)), (60, None));
    assert_eq!((world.buffer_frame((0, 1), 1), violated_oracle(&world)), (None, Some(Oracle::Memory)));
}
