//! Tests of whole runs with etcd clients. `iosdb-sim` tests the same properties without them.

mod describe;

use crate::Etcd;
use iosdb_sim::{
    Counter, Oracle, Scenario,
    internals::{
        Profile,
        diagram::{CopyOutcome, Window, diagram},
        generate, narrate,
        world::{World, trace_event::TraceEvent, workload::Registry},
    },
};
use std::collections::BTreeSet;

fn world() -> World {
    World::new(Registry::default().with(&Etcd))
}

fn parse(lines: &str) -> Scenario {
    format!("ios-scenario 1\n{lines}\n").parse().unwrap()
}

/// Checks that the outcome of a run is not changed by reusing a world, tracing, drawing a diagram or checking
/// refinement.
fn check_observers_change_nothing(reused: &mut World, scenario: &Scenario) {
    let outcome = world().run(scenario);
    assert_eq!(outcome.violation, None, "{scenario}");
    let (trace, traced_outcome) =
        reused.run_with_listener(scenario, Vec::new(), |trace, _, event| trace.push(event.clone()));
    assert_eq!(traced_outcome, outcome, "{scenario}");
    let mut sent = BTreeSet::new();
    let mut delivered_count = 0;
    let mut lost_count = 0;
    for event in &trace {
        delivered_count += usize::from(matches!(event, TraceEvent::Delivered { .. }));
        lost_count += usize::from(matches!(event, TraceEvent::Lost { .. }));
        match event {
            TraceEvent::Sent { message_id, .. } => assert!(sent.insert(*message_id), "{event} twice"),
            TraceEvent::Delivered { message_id }
            | TraceEvent::Lost { message_id, .. }
            | TraceEvent::HeldByPause { message_id } => {
                assert!(sent.contains(message_id), "{event} before it was sent");
            }
            _ => {}
        }
    }
    let (diagram, diagram_outcome) =
        diagram(reused, "", "", scenario, Window { events_max: usize::MAX, ..Window::default() });
    assert_eq!((diagram_outcome, diagram.messages.len()), (traced_outcome, sent.len()), "{scenario}");
    let ends = || diagram.messages.iter().flat_map(|message| &message.ends);
    assert_eq!(ends().filter(|end| end.outcome == CopyOutcome::Taken).count(), delivered_count, "{scenario}");
    assert_eq!(ends().filter(|end| end.outcome == CopyOutcome::Lost).count(), lost_count, "{scenario}");
    for message in &diagram.messages {
        assert!(!message.ends.is_empty(), "{message:?}");
        assert!(message.ends.iter().all(|end| (message.sent..=diagram.ended).contains(&end.at)), "{message:?}");
        assert!(message.ends.iter().all(|end| end.held.is_none_or(|held| held <= end.at)), "{message:?}");
    }
    let refined_outcome = reused.run(&format!("{scenario}refinement on\n").parse().unwrap());
    assert_eq!((refined_outcome.violation, refined_outcome.digest), (None, outcome.digest), "{scenario}");
}

#[test]
fn observing_a_run_does_not_change_it() {
    let scenario = parse(
        "workload ops=10 etcd_clients=2 etcd_calls=6 etcd_watch_requests=4 etcd_lease_calls=6 etcd_json=on\n\
         at 300ms crash leader power for=50ms\nrun 600ms",
    );
    check_observers_change_nothing(&mut world(), &scenario);
}

#[test]
#[ignore = "nightly"]
fn observing_generated_runs_does_not_change_them() {
    let registry = world().registry().clone();
    let scenarios = (0..).map(|seed| generate(&registry, Profile::Service, seed));
    let reused = &mut world();
    for scenario in scenarios.filter(|scenario| scenario.workload.etcd.clients > 0).take(12) {
        check_observers_change_nothing(reused, &scenario);
    }
}

/// A gateway's deadlines are on its member's clock. If its timer ignored a jump, the oracle `availability` would blame
/// the gateway for sleeping past a deadline.
#[test]
fn a_clock_jump_fires_the_timers_of_a_gateway() {
    let jumps: String = (0..3).map(|member| format!("at 2050ms jump n{member} 10s\n")).collect();
    let scenario = parse(&format!(
        "client-network delay=10us\nworkload ops=0 etcd_clients=1\nat 500ms partition n0 | n1 | n2\n\
         at 2s c0 put k v\n{jumps}run 3s\nliveness off"
    ));
    let (ends, outcome) = world().run_with_listener(&scenario, Vec::new(), |ends, time, event| {
        if matches!(event, TraceEvent::OperationEnded { .. }) {
            ends.push(time.0 / 1_000_000);
        }
    });
    assert_eq!(outcome.violation, None);
    assert_eq!(ends, [2050], "the call must fail in the millisecond in which its timeout passes");
}

#[test]
fn a_long_run_shows_the_latest_etcd_calls() {
    let scenario = parse("workload ops=40 etcd_clients=1\nat 1900ms c0 put last v\nrun 2s\nliveness off");
    let explanation = narrate(&mut world(), "a test", &scenario, None).text;
    let mut rest = explanation.as_str();
    for part in ["operations completed", " (etcd ", ") -> ", "c0 put last v", "ends: ok"] {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing or out of order:\n{explanation}")).1;
    }
}

#[test]
fn the_overview_counts_calls_as_the_summary_does() {
    let faults: String = (1..4).map(|second| format!("at {second}s crash all power for=10ms\n")).collect();
    let scenario =
        parse(&format!("workload ops=20 think=0s..400ms etcd_clients=1 etcd_calls=20\n{faults}at 3s crash c0\nrun 4s"));
    let (diagram, outcome) = diagram(&mut world(), "", "", &scenario, Window::default());
    let periods = diagram.overview.periods;
    let sums = [0, 1, 2].map(|outcome_kind| periods.iter().map(|period| period.ends[outcome_kind]).sum::<u64>());
    let [replied, not_done] = [Counter::AllReplied, Counter::AllNotDone].map(|counter| outcome.counters.get(counter));
    assert_eq!(sums, [replied, not_done, outcome.operations - replied - not_done]);
}

#[test]
#[ignore = "nightly"]
fn the_overview_of_a_run_with_etcd_calls_stays_short() {
    let faults: String = (1..20).map(|second| format!("at {second}s crash all power for=10ms\n")).collect();
    let workload = "workload ops=60 think=0s..1s lockers=1 etcd_clients=1 etcd_calls=20";
    let explanation =
        narrate(&mut world(), "a test", &parse(&format!("{workload}\n{faults}at 3s crash c0\nrun 20s")), None);
    assert!(explanation.text.lines().count() <= 33 && explanation.suggested_period.is_some(), "{}", explanation.text);
}

#[test]
fn an_assertion_of_the_plan_sees_the_outcome_of_an_etcd_call() {
    let lines = "workload ops=30 watches=1 etcd_clients=1\nc0 delete --prefix k\nc0 put z 1; get z expect \"OK; 1\"";
    let outcome = world().run(&lines.parse().unwrap());
    assert_eq!((outcome.violation, outcome.checks.get(Oracle::Assertion)), (None, 1));
}
