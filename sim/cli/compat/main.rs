//! Tests the HTML page of `sim diagram` in a real browser: the page draws all of its data, and its event handlers are
//! fast.
//!
//! If the URL ends in `#selftest`, the page tests itself. It shows all events and counts the drawn elements. Then it
//! times zooming, filtering and searching, and writes the results into its own DOM.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests about processes, in real time")]

mod play;

use chromium::Browser;
use iosdb_sim::{
    Scenario,
    internals::{
        diagram::{Counts, Diagram, Window, diagram, html},
        world::World,
    },
};

/// The maximum duration of an event handler in milliseconds.
const HANDLER_MAX_MS: f64 = 50.0;

const BUSY_SCENARIO: &str = "ios-scenario 1
# Every kind of event that can be drawn, and at least five thousand events in total.
expect ok
cluster nodes=5 clients=3
seed 7
network delay=1ms..5ms drop=20000 duplicate=20000
workload ops=120 keys=5 in_flight=2
at 400ms crash n1 power for=100ms
at 600ms partition n0 n1 | n2 n3 n4 for=200ms
at 700ms pause n3 for=50ms
at 900ms cut n0>n2 for=50ms
at 950ms c0 put \"</script>\" \"<b>&\"
run 2s
";

const FAILING_SCENARIO: &str = "ios-scenario 1
expect violation liveness
cluster nodes=3 clients=1
seed 1
at 20ms crash n1 process
run 100ms
liveness within=1ms
";

#[derive(serde::Deserialize)]
struct SelfTestResult {
    /// The numbers of elements drawn on a time axis that shortens idle periods.
    #[serde(rename = "even")]
    idle_shortened: Counts,
    /// The numbers of elements drawn on a linear time axis.
    linear: Counts,
    /// The median duration of each event handler in milliseconds.
    measured: std::collections::BTreeMap<String, f64>,
    events: usize,
}

fn draw(text: &str) -> Diagram {
    let scenario: Scenario = text.parse().expect("the scenario is well formed");
    diagram(&mut World::default(), "test.ios", text, &scenario, Window::default()).0
}

#[test]
fn browser_draws_all_events() {
    for (text, min_events) in [(BUSY_SCENARIO, 5_000), (FAILING_SCENARIO, 50)] {
        let diagram = draw(text);
        let result = run_self_test(&html(&diagram));
        assert!(diagram.size() >= min_events, "{} events", diagram.size());
        assert_eq!(result.events, diagram.size());
        assert_eq!(result.idle_shortened, diagram.counts(), "with idle time shortened");
        assert_eq!(result.linear, diagram.counts(), "on a linear time axis");
    }
}

/// The prefix `timed_` marks a test that measures time. `.ci/run` runs such tests in a separate step.
#[test]
fn timed_handlers_of_a_large_page_are_fast() {
    let page = html(&draw(BUSY_SCENARIO));
    let is_fast = |_| {
        let measured = run_self_test(&page).measured;
        println!("medians in ms: {measured:?}");
        ["zoom", "filter", "search", "pan", "point"].iter().all(|handler| measured[*handler] < HANDLER_MAX_MS)
    };
    // Other load on the machine may slow down the handlers in one attempt, but is unlikely to do so in all three.
    assert!((0..3).any(is_fast), "a handler takes {HANDLER_MAX_MS} ms or more");
}

/// Runs the page's self-test in the browser and returns its results.
fn run_self_test(page: &str) -> SelfTestResult {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let file = dir.path().join("page.html");
    std::fs::write(&file, page).expect("the page can be written");
    let mut browser = Browser::open(&format!("file://{}#selftest", file.display()));
    browser.wait("selftest");
    browser.expect("#n0", "n0");
    assert_eq!(browser.run("save.checkVisibility()"), false, "a file offers nothing that needs the server");
    serde_json::from_value(browser.run("JSON.parse(selftest.textContent)")).expect("the self-test has a result")
}
