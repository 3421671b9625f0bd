//! Tests of shrinking, with a fake world and with the real simulator.

use super::*;
use crate::{
    generator::{Profile, generate},
    scenario::{Action, Endpoint, Line, Liveness},
};
use iosdb_core::{Nanos, NodeId, Time};

/// A fake simulator. Instead of running a scenario, it asks the given function which violation to report, if any.
struct FakeRunner(fn(&Scenario) -> Option<Violation>);

impl Runner for FakeRunner {
    fn run(&mut self, scenario: &Scenario) -> Outcome {
        Outcome {
            events: 100,
            violation: (self.0)(scenario),
            fired: vec![true; scenario.plan.len()],
            overrides_used: vec![true; scenario.overrides.len()],
            ..Outcome::default()
        }
    }

    fn trigger_points(&mut self, _: &Scenario) -> Vec<TriggerPoint> {
        Vec::new()
    }

    fn trace(&mut self, _: &Scenario) -> Vec<String> {
        Vec::new()
    }

    fn registry(&self) -> Registry {
        Registry::default()
    }
}

fn violation(oracle: Oracle, text: &str) -> Option<Violation> {
    Some(Violation { oracle, time: Time(50_000_000), text: text.into() })
}

fn read(text: &str) -> Scenario {
    format!("ios-scenario 1\n{text}\n").parse().unwrap()
}

fn text(scenario: &Scenario) -> String {
    scenario.to_string().lines().skip(1).collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "nightly"]
fn irrelevant_lines_are_removed() {
    let mut world = FakeRunner(|scenario| {
        let cut = scenario.plan.iter().any(|line| matches!(line.action, Action::Cut(_)));
        let crash = scenario.plan.iter().any(|line| matches!(line.action, Action::CrashAll(_)));
        let small_window = scenario.cluster.window <= 4;
        (cut && crash && small_window).then(|| violation(Oracle::Window, "n1 went beyond 17")).flatten()
    });
    let before = read(
        "cluster nodes=5 window=3 clients=4 thrifty=on\nseed 77\nnetwork drop=4321\nclocks n1=7\nworkload ops=90\n\
         at 12345us crash n0 power for=3ms\nat 22345us cut n4>n3\nat 33345us crash all power\nat 40ms isolate n1\n\
         run 500ms\nliveness core=n0,n1,n2 within=9s",
    );
    let shrunk = shrink(&before, SHRINK_BUDGET_EVENTS, &mut world).unwrap();
    let after = "expect violation window\ncluster window=3\nseed 0\nat 20ms cut n2>n1\nat 30ms crash all power\n\
                 run 51ms";
    assert_eq!(text(&shrunk.scenario), after);
    assert_eq!((shrunk.original_size.lines, shrunk.size.lines, shrunk.is_budget_exhausted), (13, 7, false));
    assert!(shrunk.explanation("seed 77").ends_with("Shrunk from 13 lines of seed 77."));
}

#[test]
#[ignore = "nightly"]
fn irrelevant_links_are_removed() {
    let mut world = FakeRunner(|scenario| {
        let link = (Endpoint::Node(NodeId(2)), Endpoint::Node(NodeId(0)));
        let cut = |line: &Line| matches!(&line.action, Action::Cut(cut) if cut.links.contains(&link));
        scenario.plan.iter().any(cut).then(|| violation(Oracle::Window, "n1 went beyond 17")).flatten()
    });
    let before = read(
        "order priorities links step=4ms\nat 10ms cut n0>n1 n2>n0 n1>n2 for=2ms times=3 gap=1ms\n\
         at 20ms rerank\nrun 500ms",
    );
    let shrunk = shrink(&before, SHRINK_BUDGET_EVENTS, &mut world).unwrap();
    assert_eq!(text(&shrunk.scenario).lines().nth(2), Some("at 10ms cut n2>n0 for=2ms"));
    assert_eq!(shrunk.size.lines, 5, "{}", shrunk.scenario);
}

#[test]
#[ignore = "nightly"]
fn a_violation_of_another_property_is_reported_and_not_pursued() {
    let mut world = FakeRunner(|scenario| match scenario.plan.len() {
        2.. => violation(Oracle::Commit, "n1 commits 5, which nobody has accepted"),
        1 => violation(Oracle::Commit, "n1 commits 5 twice"),
        _ => violation(Oracle::Health, "an assertion failed"),
    });
    let before = read("at 1ms crash n0 power\nat 2ms crash n1 power\nat 3ms crash n2 power\nrun 500ms");
    let shrunk = shrink(&before, SHRINK_BUDGET_EVENTS, &mut world).unwrap();
    assert_eq!(shrunk.scenario.plan.len(), 2);
    assert!(shrunk.violation.text.contains("nobody"));
    assert_eq!(shrunk.other_violations.keys().copied().collect::<Vec<_>>(), [Oracle::Health]);
}

#[test]
fn exhausted_budget_stops_shrinking_and_is_reported() {
    let mut world = FakeRunner(|_| violation(Oracle::Window, "too far"));
    let scenario = generate(&Default::default(), Profile::Service, 3);
    let shrunk = shrink(&scenario, 500, &mut world).unwrap();
    assert!(shrunk.is_budget_exhausted && shrunk.runs <= 4, "{} runs", shrunk.runs);
    assert_eq!(shrink(&scenario, SHRINK_BUDGET_EVENTS, &mut FakeRunner(|_| None)).map(|shrunk| shrunk.runs), None);
}

#[test]
#[ignore = "nightly"]
fn liveness_time_limit_is_not_shrunk() {
    // With too short a time limit any run fails, and such a failure says nothing about the original defect.
    let mut world = FakeRunner(|scenario| match scenario.liveness {
        Liveness::StableMembers { within, .. } if within <= Nanos::millis(9345) => {
            violation(Oracle::Liveness, "not done")
        }
        _ => None,
    });
    let shrunk =
        shrink(&read("seed 5\nrun 500ms\nliveness core=n0,n1 within=9345ms"), SHRINK_BUDGET_EVENTS, &mut world)
            .unwrap();
    assert_eq!(text(&shrunk.scenario), "expect violation liveness\nseed 0\nrun 2ms\nliveness core=n0,n1 within=9345ms");
}

#[test]
fn a_real_run_shrinks_to_a_file_that_fails_in_the_same_way() {
    // No member can respond within a microsecond. The shrinker searches no other seeds for a handwritten script.
    let lines = "expect violation liveness\nworkload ops=4\ncrash n1 for=8ms\nwait 20ms\nliveness within=1us";
    check_real_run_shrinks(&read(lines), 20_000);
}

#[test]
#[ignore = "nightly"]
fn a_larger_real_run_shrinks_to_a_file_that_fails_in_the_same_way() {
    let before = read(
        "expect violation liveness\ncluster nodes=5 clients=3\nworkload ops=60\nat 100ms crash n1 process for=80ms\n\
         at 200ms pause leader for=50ms\nat 900ms c0 put a b\nrun 905ms\nliveness within=1us",
    );
    check_real_run_shrinks(&before, 1_000_000);
}

fn check_real_run_shrinks(before: &Scenario, budget_events: u64) {
    let mut world = World::default();
    let shrunk = shrink(before, budget_events, &mut world).unwrap();
    assert!(shrunk.size.lines <= 7, "{}", shrunk.scenario);
    let reparsed: Scenario = shrunk.scenario.with_explanation(&shrunk.explanation("a test")).parse().unwrap();
    assert_eq!(reparsed, shrunk.scenario);
    assert_eq!(world.run(&reparsed).violation, Some(shrunk.violation));
    let repeated = shrink(before, budget_events, &mut World::default()).unwrap();
    assert_eq!(repeated.scenario, reparsed, "shrinking is deterministic");
}

#[test]
fn the_time_of_a_line_is_replaced_by_a_trigger_on_the_preceding_event() {
    let scenario = read("at 300ms c0 put a b\nat 700ms crash n0 process\nat 800ms heal\nrun 1s");
    let mut world = World::default();
    let trigger_points = Runner::trigger_points(&mut world, &scenario);
    assert!(trigger_points.windows(2).all(|pair| pair[0].time <= pair[1].time && pair[0].number + 1 == pair[1].number));
    assert!(
        trigger_points::event_triggered_lines(&scenario, 0, &trigger_points).is_empty(),
        "the time of an operation is not replaced"
    );
    let lines: Vec<String> =
        trigger_points::event_triggered_lines(&scenario, 1, &trigger_points).iter().map(ToString::to_string).collect();
    assert!(lines[0].starts_with("when n0 ") && lines[0].ends_with(" crash n0 process"), "{lines:?}");
    let replaced: Scenario = scenario.to_string().replace("at 700ms crash n0 process", &lines[0]).parse().unwrap();
    let outcome = world.run(&replaced);
    assert_eq!(outcome.fired, [true; 3], "the triggering event occurs again");
}

#[test]
#[ignore = "nightly"]
fn tiny_candidates_are_tiny_and_valid() {
    let original =
        Scenario { expect: Expect::Violation(Oracle::Commit), ..generate(&Default::default(), Profile::Service, 3) };
    let candidates: Vec<Candidate> =
        (0..100).filter_map(|number| passes::tiny_candidate(&Default::default(), &original, number)).collect();
    assert!(candidates.len() > 70, "{} of 100", candidates.len());
    for scenario in candidates.iter().map(|candidate| candidate.read().expect("tiny drafts are valid")) {
        let Scenario { cluster, workload, run, expect, .. } = &scenario;
        assert!(
            cluster.nodes <= 3 && cluster.clients <= 2 && workload.ops <= 10 && run.0 <= 1_000_000_000,
            "{scenario}"
        );
        assert_eq!((expect, &scenario.liveness), (&original.expect, &Liveness::Off));
    }
}

#[test]
fn an_expected_disruption_keeps_its_faults() {
    for assertion in ["c0 put k a expect fail", "c0 put k a expect unknown", "expect leader none", "expect leader new"]
    {
        let text = format!("cluster members=5\ncrash follower\ncrash follower\n{assertion}\nc1 get k");
        let scenario: Scenario = text.parse().unwrap();
        let shrunk = shrink(&scenario, SHRINK_BUDGET_EVENTS, &mut World::default()).unwrap().scenario;
        assert_eq!((shrunk.cluster.nodes, &shrunk.plan[..]), (5, &scenario.plan[..3]), "{assertion}");
    }
}
