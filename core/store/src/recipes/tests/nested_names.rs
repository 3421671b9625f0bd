//! Tests that a name is independent of the names that are nested in it.

use super::*;
use crate::{Limits, WorkLimits};

/// The lease of the keys that the tests write directly.
const LEASE: LeaseId = LeaseId(7);

impl Harness {
    /// A store in which `count` names that are nested in `a` have a holder. It keeps no compacted history.
    fn with_nested_holders(count: u32, work_limits: WorkLimits) -> Self {
        let limits = Limits { compacted_bytes_max: 0, ..Limits::default() };
        let mut harness = Self { store: Store::with_work_limits(limits, work_limits), ..Self::new() };
        harness.apply_directly(Operation::Grant { lease: LEASE, ttl: Nanos::secs(900) });
        for number in 0..count {
            harness.hold(&format!("a/{number:x}"));
        }
        harness
    }

    /// Writes the key of another participant of `name`.
    fn hold(&mut self, name: &str) -> &mut Self {
        self.apply_directly(Operation::put_with_lease(format!("{name}/7").as_bytes(), name.as_bytes(), LEASE))
    }

    /// Starts a recipe and responds to its requests. Returns its part of the script.
    fn run(&mut self, recipe: impl Recipe + 'static) -> String {
        let client = self.clients.len();
        self.clear_transcript().start(recipe).respond_to_all(client);
        core::mem::take(&mut self.transcript)
    }

    /// Returns whether a new participant gets a permit at once. If it does not, it must wait for a key of its own name.
    fn acquires(&mut self, target: Target) -> bool {
        let prefix = format!("Waiting {{ predecessor: b\"{}/", target.name.escape_ascii());
        let script = self.run(new_request(Some(target), self.clients.len() as u64));
        let waits = script.split_once(&prefix).is_some_and(|(_, rest)| !rest.contains('/'));
        assert_ne!(script.contains("held until"), waits, "{script}");
        !waits
    }
}

/// The default limits, limits that need several pages, and limits that reject a sorted read of all keys.
fn work_limits() -> [WorkLimits; 3] {
    let default = WorkLimits::DEFAULT;
    [default, WorkLimits { range_keys: 1, ..default }, WorkLimits { range_keys: 5, request_keys: 10, ..default }]
}

#[test]
fn each_name_has_its_own_holder_in_either_order() {
    let mut names = ["a", "a/b", "a/b/c", "a/", "a/1f", "a/1f-of-2", "ab"];
    for _ in 0..2 {
        let mut harness = Harness::new();
        for is_first_round in [true, false] {
            for name in names {
                assert_eq!(harness.acquires(Target::lock(name)), is_first_round, "{name}");
            }
        }
        names.reverse();
    }
}

#[test]
fn nested_keys_neither_use_permits_nor_hide_holders() {
    for limits in work_limits() {
        let mut harness = Harness::with_nested_holders(30, limits);
        for (attempt, is_free) in [true, true, false].into_iter().enumerate() {
            assert_eq!(harness.acquires(Target::semaphore("a", 2)), is_free);
            (0..4).for_each(|number| _ = harness.hold(&format!("a/{attempt}-{number}")));
        }
        harness.release(0).respond_to_all(0).clear_transcript().deliver_events(2).respond_to_all(2);
        assert!(harness.transcript.contains("held until"), "{}", harness.transcript);
    }
}

#[test]
fn a_permit_conflict_is_found_behind_nested_keys() {
    let mut harness = Harness::with_nested_holders(3, WorkLimits::DEFAULT);
    harness.hold("a").hold("a/x").hold("a/y").hold("a/z");
    let script = harness.run(new_request(Some(Target::semaphore("a", 2)), 1));
    assert!(script.contains("the number of permits is 1 for the holder \\\"a/7\\\""), "{script}");
}

#[test]
fn data_under_a_nested_name_is_ignored() {
    let mut harness = Harness::new();
    harness.apply_directly(Operation::put(b"a/b/version", b"7"));
    assert!(harness.run(Observer::new(b"a")).contains("Leader(None)"));
    assert!(harness.acquires(Target::lock("a")));
}

#[test]
fn an_observer_reports_only_the_leaders_of_its_name() {
    for limits in work_limits() {
        let mut harness = Harness::with_nested_holders(30, limits);
        assert!(harness.run(Observer::new(b"a")).contains("Leader(None)"));
        harness.hold("a/b").deliver_events(0);
        assert!(harness.clients[0].requests.is_empty(), "a nested candidate causes no read");
        harness.hold("a").deliver_events(0).respond_to_all(0);
        assert!(harness.transcript.ends_with("the leader is a/7 with a\n"), "{}", harness.transcript);
    }
}

#[test]
fn all_pages_of_a_scan_show_one_revision() {
    let mut harness = Harness::with_nested_holders(3, WorkLimits { range_keys: 1, ..WorkLimits::DEFAULT });
    harness.hold("a").start(Observer::new(b"a")).respond(0).respond(0);
    // The next leader's key is on a page that was already read. The election is never without a leader.
    harness.apply_directly(Operation::put_with_lease(b"a/+", b"next", LEASE)).apply_directly(Operation::delete(b"a/7"));
    harness.respond_to_all(0).deliver_events(0).respond_to_all(0);
    assert!(!harness.transcript.contains("Leader(None)"), "{}", harness.transcript);
    assert!(harness.transcript.ends_with("the leader is a/+ with next\n"), "{}", harness.transcript);
}

#[test]
fn a_scan_starts_again_if_its_revision_is_gone() {
    let mut harness = Harness::with_nested_holders(3, WorkLimits { range_keys: 1, ..WorkLimits::DEFAULT });
    harness.start(new_request(Some(Target::lock("a")), 1)).respond(0).respond(0).respond(0);
    harness.start(Observer::new(b"a")).respond(1).respond(1);
    let revision = harness.hold("b").hold("c").store.revision();
    harness.apply_directly(Operation::Compact { revision });
    harness.clear_transcript().respond_to_all(0).respond_to_all(1);
    let script = &harness.transcript;
    assert_eq!(script.matches("read 1000 of a/..a0").count(), 2, "{script}");
    assert!(script.contains("held until") && script.contains("the leader is a/3384"), "{script}");
}
