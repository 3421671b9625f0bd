//! Draws a run as a space-time diagram: an HTML page with a lane for each member and client, time running down, and all
//! messages between them.
//!
//! The trace of the run ([`crate::world::trace_event`]) is converted to plain data ([`model`]) here. The page
//! (`page.html`, `page.css`, the scripts) contains that data, draws the visible part, and needs no network, font or
//! second file. The data can contain arbitrary bytes from clients, so it must never be parsed as markup: it is embedded
//! as JSON without any `<`, and the script only ever sets text.
//!
//! The size of a page is limited. If a run does not fit, its beginning is left out, because any violation is at the
//! end. The page then says which part is omitted.

pub mod model;

mod build;
mod labels;
#[cfg(test)]
mod tests;
mod text;

use crate::{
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

/// How many log entries, of all members together, are kept from before the part that is shown.
const EARLIER_ENTRIES_MAX: usize = 500;

/// The part of a run to show: a time window and a limit on the number of events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// Hides everything that ended before this time, in nanoseconds.
    pub from: u64,
    /// Hides everything that began after this time, in nanoseconds.
    pub to: u64,
    /// Shows at most this many events, keeping the latest.
    pub events_max: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self { from: 0, to: u64::MAX, events_max: SHOWN_EVENTS_MAX }
    }
}

/// Runs a scenario and converts it to a diagram. `name` and `text` are the name and contents of the scenario file.
pub fn diagram(world: &mut World, name: &str, text: &str, scenario: &Scenario, window: Window) -> (Diagram, Outcome) {
    let builder = Builder::new(name, text, scenario);
    let ((builder, outcome), timeline) =
        world.with_timeline(|world| world.listen(scenario, builder, Builder::on_event));
    let mut diagram = Diagram { timeline, ..builder.finish(scenario, &outcome) };
    for write in &mut diagram.writes {
        if write.how == WriteStatus::Durable && diagram.timeline.false_syncs.contains(&(write.lane, write.to)) {
            write.how = WriteStatus::Cached;
        }
    }
    trim_to_window(&mut diagram, window);
    (diagram, outcome)
}

/// Removes everything outside the time window, and the oldest events in excess of `window.events_max`.
fn trim_to_window(diagram: &mut Diagram, window: Window) {
    let total = diagram.size();
    let (mut from, to) = (window.from, window.to.min(diagram.ended));
    retain_between(diagram, from, to);
    let events_in_window = diagram.size();
    if events_in_window > window.events_max {
        let mut ends = end_times(diagram);
        ends.sort_unstable_by_key(|end| std::cmp::Reverse(*end));
        from = ends[window.events_max] + 1;
        retain_between(diagram, from, to);
    }
    diagram.shown = (from.min(to), to);
    trim_timeline(&mut diagram.timeline, from, to);
    let (omitted, format_millis) = (total - diagram.size(), |nanos: u64| format!("{:.3} ms", nanos as f64 / 1e6));
    if omitted > 0 {
        let why = if diagram.size() < events_in_window {
            format!("a page shows {} events at most, and keeps the latest ones", window.events_max)
        } else {
            "only this period was asked for".to_string()
        };
        diagram.left_out = Some(format!(
            "Showing {} to {} of {}; {omitted} of {total} events are left out: {why}. \
             `sim diagram` has --from, --to and --most.",
            format_millis(from),
            format_millis(to),
            format_millis(diagram.ended)
        ));
    }
}

/// Keeps the changes between two times, and those that make up the state at the first.
fn trim_timeline(Timeline { changes, batches, .. }: &mut Timeline, from: u64, to: u64) {
    let (mut roles, mut snapshots, mut entries, mut keys) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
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

/// The end time of every event.
fn end_times(diagram: &Diagram) -> Vec<u64> {
    let messages = diagram.messages.iter().map(model::Message::end_time);
    let marks = diagram.marks.iter().map(|mark| mark.at);
    let writes = diagram.writes.iter().map(|write| write.to);
    let operations = diagram.operations.iter().map(|operation| operation.to);
    messages.chain(marks).chain(writes).chain(operations).collect()
}

/// Removes everything that ended before `from` or began after `to`.
fn retain_between(diagram: &mut Diagram, from: u64, to: u64) {
    diagram.messages.retain(|message| message.end_time() >= from && message.sent <= to);
    diagram.marks.retain(|mark| (from..=to).contains(&mark.at));
    diagram.writes.retain(|write| write.to >= from && write.from <= to);
    diagram.operations.retain(|operation| operation.to >= from && operation.from <= to);
    diagram.spans.retain(|span| span.to >= from && span.from <= to);
    diagram.story.retain(|sentence| (from..=to).contains(&sentence.at));
    diagram.cuts.retain(|cut| cut.to >= from && cut.from <= to);
}

/// Renders the complete page from a [`Diagram`]. Given only its `name` and `scenario`, the page asks the server of
/// `sim play` for the rest.
pub fn html(diagram: &impl Serialize) -> String {
    const PAGE: &str = include_str!("page.html");
    let data = serde_json::to_string(diagram).expect("all keys of a diagram are strings");
    let parts = [
        ("/*STYLE*/", include_str!("page.css").to_string()),
        ("/*DATA*/", escape_markup(&data)),
        ("/*SCRIPT*/", [include_str!("page.js"), include_str!("moment.js"), include_str!("play.js")].concat()),
    ];
    // A single pass from front to back, so that a placeholder inside an inserted part is not replaced.
    let mut page = String::with_capacity(data.len() + 64 * 1024);
    let mut rest = PAGE;
    for (placeholder, part) in parts {
        let (before, after) =
            rest.split_once(placeholder).expect("the template has a place for each part, in this order");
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
