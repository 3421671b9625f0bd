//! Draws a run as a space-time diagram: an HTML page with a lane for each member and client, time running down, and all
//! messages between them.
//!
//! The trace of the run ([`crate::world::trace_event`]) is converted to plain data ([`model`]) here. The page
//! (`page.html`, `page.css`, the scripts) contains that data, draws the visible part, and needs no network, font or
//! second file. The data can contain arbitrary bytes from clients, so it must never be parsed as markup: it is embedded
//! as JSON without any `<`, and the script only ever sets text.
//!
//! The size of a page is limited. It always has the overview of the whole run. If the events do not fit, it has the
//! first ones, or those before a violation. The page then says which part is omitted.

pub mod model;

mod build;
mod labels;
#[cfg(test)]
mod tests;
mod text;

use crate::{
    describe::format_time,
    explanation::is_short,
    outcome::Outcome,
    scenario::Scenario,
    world::{
        World,
        timeline::{Part, Timeline},
    },
};
use build::Builder;
use model::{Diagram, WriteStatus};
use serde::Serialize;
use std::collections::BTreeSet;

/// The default limit on the total number of messages, point events, disk operations and client operations on a page.
/// This limit corresponds to about five megabytes, a size that every browser still scrolls smoothly.
pub const SHOWN_EVENTS_MAX: usize = 20_000;

/// The maximum number of log entries, of all members together, that are kept from the time before the window.
const EARLIER_ENTRIES_MAX: usize = 500;

/// The part of a run to show: a time window and a limit on the number of events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// Hides everything that began before this time, in nanoseconds.
    pub from: u64,
    /// Hides everything that began after this time, in nanoseconds.
    pub to: u64,
    /// Shows at most this many events: the first ones, or the last ones of a failing run if `from` is zero.
    pub events_max: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self { from: 0, to: u64::MAX, events_max: SHOWN_EVENTS_MAX }
    }
}

/// Runs a scenario and converts it to a diagram. `name` and `text` are the name and contents of the scenario file.
pub fn diagram(world: &mut World, name: &str, text: &str, scenario: &Scenario, window: Window) -> (Diagram, Outcome) {
    let mut run = |window| {
        let builder = Builder::new(name, text, scenario, window);
        world.with_timeline(|world| world.run_with_listener(scenario, builder, Builder::on_event))
    };
    let ((mut builder, mut outcome), mut timeline) = run(window);
    let total = builder.start_times.len();
    // A failing run with too many events is run again with a later window, so that the page shows the events that lead
    // up to the violation.
    let last_omitted_at =
        builder.start_times.iter().rev().filter(|at| **at <= window.to).nth(window.events_max).copied();
    if let Some(at) = last_omitted_at.filter(|_| outcome.violation.is_some() && window.from == 0) {
        ((builder, outcome), timeline) = run(Window { from: at + 1, ..window });
    }
    let mut diagram = Diagram { timeline, ..builder.finish(scenario, &outcome) };
    for write in &mut diagram.writes {
        if write.status == WriteStatus::Durable && diagram.timeline.false_syncs.contains(&(write.lane, write.to)) {
            write.status = WriteStatus::Cached;
        }
    }
    let is_long = total > window.events_max || !is_short(scenario, &diagram.story);
    // A failing run opens on its failure instead.
    diagram.opens_on_overview = is_long && diagram.verdict.ok && window.from == 0;
    trim_to_shown(&mut diagram, window, total);
    (diagram, outcome)
}

/// Trims the explanation and the timeline to the period that is shown, and adds a sentence that says how many of the
/// `total` events are left out.
fn trim_to_shown(diagram: &mut Diagram, window: Window, total: usize) {
    let (from, to) = diagram.shown;
    diagram.story.retain(|sentence| (from..=to).contains(&sentence.at));
    trim_timeline(&mut diagram.timeline, from, to);
    let omitted = total - diagram.size();
    if omitted > 0 {
        let reason = if from > window.from || diagram.size() == window.events_max {
            format!("a page shows {} events at most", window.events_max)
        } else {
            "only this period was asked for".to_string()
        };
        diagram.left_out = Some(format!(
            "The diagram covers the time from {} to {}, and the run ends at {}. {omitted} of {total} events are left \
             out: {reason}. To see other events, run `sim diagram` with --from, --to or --most.",
            format_time(from),
            format_time(to),
            format_time(diagram.ended)
        ));
    }
}

/// Keeps the changes between `from` and `to`, and those earlier changes that determine the state at `from`.
fn trim_timeline(Timeline { changes, batches, .. }: &mut Timeline, from: u64, to: u64) {
    let mut roles = BTreeSet::new();
    let mut snapshots = BTreeSet::new();
    let mut entries = BTreeSet::new();
    let mut keys = BTreeSet::new();
    changes.reverse();
    changes.retain(|change| match &change.part {
        _ if change.at >= from => change.at <= to,
        Part::Role(..) => roles.insert(change.member),
        Part::Snapshot(_) => snapshots.insert(change.member),
        Part::Entry(index, _) => entries.len() < EARLIER_ENTRIES_MAX && entries.insert((change.member, *index)),
        Part::Key(key, value) => keys.insert((change.member, key.clone())) && value.is_some(),
    });
    changes.reverse();
    let used = changes.iter().filter_map(|change| match &change.part {
        Part::Entry(_, entry) => batches.remove_entry(&entry.batch),
        _ => None,
    });
    *batches = used.collect();
}

/// Renders the complete page from a [`Diagram`]. If `diagram` has only the fields `name` and `scenario`, the page
/// requests the rest from the server of `sim play`.
pub fn html(diagram: &impl Serialize) -> String {
    const PAGE: &str = include_str!("page.html");
    let data = serde_json::to_string(diagram).expect("all keys of a diagram are strings");
    let parts = [
        ("/*STYLE*/", include_str!("page.css").to_string()),
        ("/*DATA*/", escape_markup(&data)),
        (
            "/*SCRIPT*/",
            [include_str!("page.js"), include_str!("moment.js"), include_str!("overview.js"), include_str!("play.js")]
                .concat(),
        ),
    ];
    // A single pass from front to back, so that a placeholder inside an inserted part is not replaced.
    let mut page = String::with_capacity(data.len() + 64 * 1024);
    let mut rest = PAGE;
    for (placeholder, part) in parts {
        let (before, after) =
            rest.split_once(placeholder).expect("the template has a placeholder for each part, in this order");
        page.push_str(before);
        page.push_str(&part);
        rest = after;
    }
    page + rest
}

/// Escapes JSON so that an HTML parser finds no markup in it.
fn escape_markup(json: &str) -> String {
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}
