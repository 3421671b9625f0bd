//! Tests that each overload oracle fires.

use super::*;
use crate::oracles::fixture::{Fixture, violated_oracle_of};
use bytes::Bytes;
use iosdb_core::{BatchBuilder, Timestamp};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);

struct Run {
    fixture: Fixture,
    overload: Overload,
    violated: Option<Oracle>,
}

impl Run {
    fn emit(&mut self, kind: Kind<'_>) {
        self.violated = self.violated.or(violated_oracle_of(self.overload.observe(&self.fixture.event(kind))));
    }

    /// Lets `timeouts` election timeouts pass. The leader executes `goodput_bytes` between two samples.
    fn advance(&mut self, timeouts: u64, goodput_bytes: u64) {
        let interval = Nanos(self.fixture.scenario.cluster.options.election_timeout.0 / SAMPLES_PER_TIMEOUT);
        for _ in 0..timeouts * SAMPLES_PER_TIMEOUT {
            self.fixture.now = self.fixture.now + interval;
            self.overload.goodput_bytes += goodput_bytes;
            self.emit(Kind::LoadSample { has_fault: false });
        }
    }
}

/// A cluster with a settled leader, just after a small load.
fn loaded() -> Run {
    let fixture = Fixture::new("network bandwidth=100000 buffer=50000\nat 3s load\nrun 4s");
    let mut run = Run { overload: Overload::new(&fixture.scenario), fixture, violated: None };
    let node_event = &NodeEvent::WindowOpened { view: View { round: 1, node: N0 }, commit_index: Index::ZERO };
    run.emit(Kind::NodeEvent { id: N0, node_event });
    run.fixture.now = Time::ZERO + Nanos::secs(3);
    run.emit(Kind::LoadBegan(Writes { writes: 1, value: 1, over: Nanos::ZERO }));
    run
}

/// A proposal of one fixed request. Different values of `timestamp_time` give different batches.
fn accept(timestamp_time: u64) -> PeerMessage {
    let session = SessionId { index: Index(1), position: 0 };
    let payload = Bytes::from(vec![0; 20_000]);
    let mut batch = BatchBuilder::default();
    batch.push(&Command::Request { session, sequence: Sequence(9), acked: Sequence(0), payload });
    let batch = batch.finish(Timestamp::without_leader(Time(timestamp_time)));
    PeerMessage::Accept { view: View::ZERO, index: Index(9), batch, commit_index: Index::ZERO, coordinator: N0 }
}

#[test]
fn an_election_is_a_violation_unless_a_member_has_crashed() {
    for (crashes, verdict) in [(false, Some(Oracle::Stability)), (true, None)] {
        let mut run = loaded();
        if crashes {
            run.emit(Kind::MemberExiting(N1));
        }
        run.emit(Kind::NodeEvent { id: N0, node_event: &NodeEvent::Candidate { view: View { round: 9, node: N0 } } });
        assert_eq!(run.violated, verdict);
    }
}

#[test]
fn goodput_under_overload_must_reach_half_of_the_bottleneck_rate() {
    // The link moves 12,500 bytes between two samples.
    for (goodput_bytes, verdict) in [(7000, None), (5000, Some(Oracle::Goodput))] {
        let mut run = loaded();
        run.emit(Kind::LoadBegan(Writes { writes: 1000, value: 2000, over: Nanos::secs(10) }));
        run.advance(SETTLE_TIMEOUTS + MEASURED_TIMEOUTS + 1, goodput_bytes);
        assert_eq!(run.violated, verdict);
    }
}

#[test]
fn small_segments_on_slow_disks_are_a_bottleneck() {
    // Between two samples, the link moves 125,000 bytes, and the journal fills 51,200 bytes of small segments.
    let violation = Some(Oracle::Goodput);
    for (segment_bytes, goodput_bytes, verdict) in
        [(64 << 10, 30_000, None), (64 << 10, 20_000, violation), (64 << 20, 30_000, violation)]
    {
        let mut run = loaded();
        let resources = "network bandwidth=1000000\ndisk latency=10ms..20ms";
        run.fixture = Fixture::new(&format!("cluster segment_bytes={segment_bytes}\n{resources}"));
        run.emit(Kind::LoadBegan(Writes { writes: 10_000, value: 2000, over: Nanos::secs(10) }));
        run.advance(SETTLE_TIMEOUTS + MEASURED_TIMEOUTS + 1, goodput_bytes);
        assert_eq!(run.violated, verdict);
    }
}

#[test]
fn goodput_is_checked_again_once_a_fault_has_settled() {
    let mut run = loaded();
    // The members of a fixture have no leader to follow, so the leader must be a quorum by itself.
    run.fixture = Fixture::new("cluster nodes=1\ndisk throughput=100000");
    run.emit(Kind::LoadBegan(Writes { writes: 2000, value: 2000, over: Nanos::secs(20) }));
    run.emit(Kind::LoadSample { has_fault: true });
    run.advance(SETTLE_TIMEOUTS + MEASURED_TIMEOUTS + 1, 0);
    assert_eq!(run.violated, None);
    run.advance(SETTLE_TIMEOUTS, 0);
    assert_eq!(run.violated, Some(Oracle::Goodput));
}

#[test]
fn service_must_resume_within_a_bound_that_grows_with_the_backlog() {
    let mut run = loaded();
    // The bottleneck needs two election timeouts for this load.
    run.emit(Kind::LoadBegan(Writes { writes: 10, value: 10_000, over: Nanos::ZERO }));
    run.advance(RESUME_TIMEOUTS + 3, 0);
    assert_eq!(run.violated, None);
    run.advance(2, 0);
    assert_eq!(run.violated, Some(Oracle::Resumption));
}

#[test]
fn only_a_client_that_tries_one_address_at_a_time_may_wait_for_its_connect_timeout() {
    // The longest timeout is 16 election timeouts.
    for (quick_start, timeouts, verdict) in [
        ("off", RESUME_TIMEOUTS + 14, None),
        ("off", RESUME_TIMEOUTS + 18, Some(Oracle::Resumption)),
        ("on", RESUME_TIMEOUTS + 1, Some(Oracle::Resumption)),
    ] {
        let mut run = loaded();
        run.fixture.scenario.cluster.quick_start = quick_start == "on";
        run.fixture.scenario.cluster.client_retry = run.fixture.scenario.cluster.options.election_timeout.times(2);
        run.emit(Kind::ClientStepped { client: 0, outputs: &[ClientOutput::Connect { endpoint: EndpointId(0) }] });
        run.advance(timeouts, 0);
        assert_eq!(run.violated, verdict, "quick_start={quick_start} after {timeouts} timeouts");
    }
}

#[test]
fn a_request_must_not_enter_the_log_twice_or_be_resent_too_often() {
    let verdict_after = |times: &[u64]| {
        let mut run = loaded();
        times.iter().for_each(|time| run.emit(Kind::Sent { from: N0, to: N1, message: &accept(*time), bytes: 20_100 }));
        run.violated
    };
    assert_eq!(verdict_after(&[1, 1]), None);
    assert_eq!(verdict_after(&[1, 2]), Some(Oracle::Amplification));
    assert_eq!(verdict_after(&[1; 6]), Some(Oracle::Amplification));
}

#[test]
fn a_send_buffer_must_not_overflow() {
    let mut run = loaded();
    // The network's endpoint 3 is a client.
    for (link, verdict) in [((0, 3), None), ((0, 1), Some(Oracle::Memory))] {
        run.emit(Kind::SendBufferOverflowed { link, queued_bytes: 60_000, budget: 50_000 });
        assert_eq!(run.violated, verdict);
    }
}
