//! Tests of the oracle `wakeup`. The oracle must report a waiter that is not woken up, but only while the waiter's
//! *path* is healthy: the client, its connections, and the members at their ends.

use super::*;
use iosdb_core::message::ClientResponse;

/// Runs a healthy cluster. After the first two seconds, discards the scheduled items that `is_lost` selects. The oracle
/// does not learn of these losses, so they look like lost wake-ups. Returns the text of the violation.
fn violation_text(lines: &str, is_lost: fn(&World, &Scheduled) -> bool) -> Option<String> {
    let text = format!("ios-scenario 1\nseed 5\n{lines}\nrun 8s\nliveness off\n");
    let mut world = World::default();
    world.reset(&text.parse().unwrap());
    world.begin_run();
    while world.outcome.violation.is_none()
        && let Some(item) = world.queue.take(Time(world.scenario.run.0))
    {
        if world.now() < Time(Nanos::secs(2).0) || !is_lost(&world, &item) {
            world.process_item(item);
        }
        world.sample_if_due();
    }
    assert!(world.tally.get_mut().checks.get(Oracle::Wakeup) > 0);
    world
        .outcome
        .violation
        .inspect(|violation| assert_eq!(violation.oracle, Oracle::Wakeup, "{violation}"))
        .map(|violation| violation.text)
}

/// The clients' timeouts are longer than the run, so they never notice that a watch has gone silent.
const CLUSTER: &str = "cluster clients=3 heartbeat=10ms election_timeout=100ms client_retry=20s client_deadline=20s";
const WATCHES: &str = "workload ops=400 keys=2 watches=2 think=10ms..50ms";

fn is_watch_response(_: &World, item: &Scheduled) -> bool {
    matches!(item, Scheduled::Response { response: ClientResponse::Events { .. }, .. })
}

#[test]
fn a_waiting_client_must_be_woken_up() {
    for (workload, expected) in [
        (WATCHES, "has an event"),
        ("workload lockers=3", "its lock request is next in line"),
        ("workload lockers=3 claim=semaphore:2", "its lock request is next in line"),
        ("workload lockers=1 claim=election observers=1", "the election has changed"),
    ] {
        let lines = format!("{CLUSTER}\n{workload}");
        assert_eq!(violation_text(&lines, |_, _| false), None);
        let text = violation_text(&lines, is_watch_response).expect(workload);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_client_on_a_disturbed_path_may_wait() {
    let clog = "at 2s clog n0>c0 n1>c0 n2>c0";
    assert_eq!(violation_text(&format!("{CLUSTER}\n{WATCHES}\n{clog}"), |_, _| false), None);
}

#[test]
fn an_idle_leader_must_revoke_an_expired_lease() {
    // In the second run, the cluster's single member gets no input after two seconds, not even from its timer.
    let lines = "cluster nodes=1 heartbeat=10ms election_timeout=100ms\nworkload lockers=1 claim=lease lease=1s\n\
                 at 1900ms pause c0\nat 2s c1 get k\nat 3s c1 get k\nat 4s c1 get k\nat 5s c1 get k";
    assert_eq!(violation_text(lines, |_, _| false), None);
    let text = violation_text(lines, |_, _| true).expect("a lease that is not ended in time is a violation");
    assert!(text.contains("a lease had to expire"), "{text}");
}
