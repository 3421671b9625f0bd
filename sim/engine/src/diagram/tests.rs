//! Tests of the diagram: its data matches the run, the page is safe HTML, and its size is limited.

use super::{
    model::{CopyOutcome, Diagram, LaneState},
    *,
};
use crate::{
    generator::{Profile, tests::runnable_scenario},
    world::trace_event::TraceEvent,
};

const SCENARIO_WITH_MARKUP: &str = "ios-scenario 1
# A story with a </script> in it.
#
# And a second paragraph.
expect ok
cluster nodes=3 clients=2
seed 7
network delay=1ms..5ms drop=20000 duplicate=20000
workload ops=30 keys=3
at 400ms crash n1 power for=100ms
at 600ms partition n0 n1 | n2 c0 for=200ms
at 700ms pause n2 for=50ms
at 900ms c0 put \"</script><!--\" \"<b>&\\x00\"
run 1500ms
";

fn diagram_of(text: &str, window: Window) -> Diagram {
    let scenario: Scenario = text.parse().expect("the scenario is well formed");
    diagram(&mut World::default(), "a.ios", text, &scenario, window).0
}

#[test]
fn every_message_is_delivered_lost_or_in_flight() {
    check_messages(Profile::Protocol, 1);
}

#[test]
#[ignore = "nightly"]
fn every_message_is_delivered_lost_or_in_flight_in_many_seeds() {
    check_messages(Profile::Service, 8);
}

fn check_messages(profile: Profile, seeds: u64) {
    for seed in 0..seeds {
        let scenario = runnable_scenario(profile, seed);
        let (counts, outcome) = World::default().run_with_listener(&scenario, [0; 3], |counts, _, event| match event {
            TraceEvent::Sent { .. } => counts[0] += 1,
            TraceEvent::Delivered { .. } => counts[1] += 1,
            TraceEvent::Lost { .. } => counts[2] += 1,
            _ => {}
        });
        let (diagram, drawn_outcome) =
            diagram(&mut World::default(), "", "", &scenario, Window { events_max: usize::MAX, ..Window::default() });
        assert_eq!(outcome, drawn_outcome, "seed {seed}: drawing does not affect the run");
        let ends = |copy_outcome| {
            diagram.messages.iter().flat_map(|message| &message.ends).filter(|end| end.outcome == copy_outcome).count()
        };
        assert_eq!([diagram.messages.len(), ends(CopyOutcome::Taken), ends(CopyOutcome::Lost)], counts, "seed {seed}");
        for message in &diagram.messages {
            assert!(!message.ends.is_empty() && message.ends.iter().all(|end| end.at <= diagram.ended), "{message:?}");
            assert!(message.ends.iter().all(|end| end.at >= message.sent), "{message:?}");
            assert!(message.ends.iter().all(|end| end.held.is_none_or(|held| held <= end.at)), "{message:?}");
        }
    }
}

#[test]
fn faults_and_leaders_are_spans_of_their_lanes() {
    let diagram = diagram_of(SCENARIO_WITH_MARKUP, Window::default());
    let names: Vec<&str> = diagram.lanes.iter().map(|lane| lane.name.as_str()).collect();
    assert_eq!(names, ["n0", "n1", "n2", "c0", "c1"]);
    let counts = diagram.counts();
    // There are five periods of downtime: each of the three members was down before its first start, one member lost
    // power later, and one member crashed at the end. The simulator pauses each client twice.
    assert_eq!((counts.downs, counts.pauses, counts.cuts), (5, 5, 1), "{counts:?}");
    assert!(counts.leaders > 0 && counts.crosses > 0 && counts.operations > 30, "{counts:?}");
    let cut = &diagram.cuts[0];
    assert_eq!((cut.from, cut.to, cut.links.len()), (600_000_000, 800_000_000, 8));
    let down = diagram.spans.iter().find(|span| span.text == "power lost").expect("n1 loses power");
    assert_eq!((down.lane, down.from, down.to), (1, 400_000_000, 500_000_000));
    for span in &diagram.spans {
        assert!(span.from <= span.to && span.to <= diagram.ended, "{span:?}");
        let must_not_overlap = |other: &&model::Span| {
            span.state == LaneState::Down
                && other.state != LaneState::Down
                && other.state != LaneState::Slow
                && other.lane == span.lane
        };
        for other in diagram.spans.iter().filter(must_not_overlap) {
            assert!(other.to <= span.from || span.to <= other.from, "{other:?} while {span:?}");
        }
    }
    assert!(diagram.writes.iter().all(|write| write.from <= write.to));
    assert!(diagram.story.iter().any(|sentence| sentence.at == down.from && sentence.text.contains("n1 loses power")));
    assert_eq!((diagram.lines[0].number, diagram.lines[0].at), (10, Some(down.from)));
    assert_eq!((diagram.left_out, counts.violations), (None, 0));
}

#[test]
fn an_entry_is_durable_only_if_the_disk_has_synced_it() {
    let states = |setup: &str| {
        let text = format!("cluster members=1\n{setup}\nat 1s c0 put k a\nat 1.1s crash n0 power\nliveness off");
        let Timeline { changes, batches, .. } = diagram_of(&text, Window::default()).timeline;
        let states = changes.into_iter().filter_map(|change| match change.part {
            Part::Entry(_, entry) if batches[&entry.batch] == ["put k a"] => {
                let flags = [(entry.durable, " durable"), (entry.committed, " committed"), (entry.lost, " lost")];
                Some(
                    flags.iter().filter(|(is_set, _)| *is_set).fold("entry".to_string(), |text, (_, flag)| text + flag),
                )
            }
            Part::Key(key, value) => Some(format!("{key}={}", value.unwrap_or_default())),
            _ => None,
        });
        states.collect::<Vec<_>>().join(", ")
    };
    // As in Raft, a member may forget that an entry is committed.
    assert_eq!(states(""), "entry, entry durable, k=a, entry durable committed, k=, entry durable");
    assert_eq!(states("unsafe\ndisk sync=off"), "entry, k=a, entry committed, k=, entry committed lost");
}

#[test]
fn entries_of_the_protocol_itself_are_labelled_as_internal() {
    let batches = diagram_of("c0 put k a\nliveness off", Window::default()).timeline.batches;
    let labels: BTreeSet<&str> = batches.values().flatten().map(String::as_str).collect();
    assert!(labels.contains("(internal)") && !labels.contains("(capacities)"), "{labels:?}");
}

#[test]
fn a_violation_is_shown_with_its_time() {
    let text = SCENARIO_WITH_MARKUP.replace("run 1500ms", "run 950ms\nliveness within=1ms");
    let diagram = diagram_of(&text, Window::default());
    assert_eq!((diagram.verdict.oracle, diagram.verdict.time), (Some("liveness"), Some(951_000_000)));
    assert_eq!((diagram.counts().violations, diagram.ended), (1, 951_000_000));
    assert!(diagram.verdict.expected.is_some(), "the scenario expects no violation");
}

#[test]
fn values_are_escaped_in_html() {
    let diagram = diagram_of(SCENARIO_WITH_MARKUP, Window::default());
    let page = html(&diagram);
    assert!(diagram.operations.iter().any(|operation| operation.request.contains("</script><!--")));
    assert_eq!((page.matches("</script").count(), page.matches("<!--").count()), (2, 0));
    let (_, rest) = page.split_once("id=\"data\">").expect("the page has data");
    let (json, _) = rest.split_once("</script>").expect("the data element is closed");
    let data: serde_json::Value = serde_json::from_str(json).expect("the data is JSON");
    assert_eq!(data["scenario"].as_str(), Some(SCENARIO_WITH_MARKUP));
    for reference in ["http:", "https:", "url(", "@import", " src="] {
        assert!(!page.contains(reference), "{reference} refers to an external resource");
    }
    assert_eq!(page, html(&diagram_of(SCENARIO_WITH_MARKUP, Window::default())), "the same run yields the same page");
}

#[test]
fn page_size_is_limited_and_truncation_is_reported() {
    let whole = diagram_of(SCENARIO_WITH_MARKUP, Window::default());
    let truncated = diagram_of(SCENARIO_WITH_MARKUP, Window { events_max: 100, ..Window::default() });
    assert!(truncated.size() <= 100 && truncated.size() > 50, "{}", truncated.size());
    let left_out = truncated.left_out.as_deref().expect("the omission is reported");
    let numbers = format!("{} of {} events are left out", whole.size() - truncated.size(), whole.size());
    assert!(left_out.contains(&numbers) && left_out.contains("100 events at most"), "{left_out}");
    assert_eq!((truncated.shown.0, &truncated.overview), (0, &whole.overview));
    let failing = SCENARIO_WITH_MARKUP.replace("run 1500ms", "run 950ms\nliveness within=1ms");
    let failing = diagram_of(&failing, Window { events_max: 100, ..Window::default() });
    assert!(failing.shown.0 > 0 && failing.shown.1 == failing.ended, "the events before a violation are kept");
    assert!(truncated.opens_on_overview && !failing.opens_on_overview);

    let part = diagram_of(SCENARIO_WITH_MARKUP, Window { from: 650_000_000, to: 750_000_000, ..Window::default() });
    assert_eq!(part.shown, (650_000_000, 750_000_000));
    assert!(part.left_out.expect("the omission is reported").contains("asked for"));
    assert!(part.marks.iter().all(|mark| (650_000_000..=750_000_000).contains(&mark.at)));
    let roles =
        part.timeline.changes.iter().filter(|change| change.at < part.shown.0 && matches!(change.part, Part::Role(..)));
    assert_eq!(roles.count(), 3, "each member has one role when the window begins");
    assert_eq!(part.cuts.len(), 1, "a fault that overlaps the window is included");
}
