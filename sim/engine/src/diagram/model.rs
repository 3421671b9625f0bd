//! The data model of the web page that shows a simulated run as a diagram. Times are in nanoseconds. Each member and
//! each client has a *lane* (its timeline in the diagram), and is identified by the number of that lane.

use crate::{
    explanation::{Overview, Sentence},
    world::timeline::Timeline,
};
use serde::Serialize;

/// All data of one page.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Diagram {
    /// The name of the scenario file.
    pub name: String,
    /// A summary of the run. Like `spans` and `cuts`, it covers the whole run, and not only the period in `shown`.
    pub overview: Overview,
    pub opens_on_overview: bool,
    /// The sentences that explain the period that is shown.
    pub story: Vec<Sentence>,
    /// The text of the scenario.
    pub scenario: String,
    pub lines: Vec<ScenarioLine>,
    /// Whether the scenario was generated from a seed. Its lines are random, so a line without an effect is not a
    /// mistake.
    pub is_generated: bool,
    /// The scenario's `run`: the latest time that a line may name.
    pub plan_ends: u64,
    pub timeline: Timeline,
    pub verdict: Verdict,
    /// The first and the last time shown.
    pub shown: (u64, u64),
    /// The time at which the run ended.
    pub ended: u64,
    /// A sentence that says which part of the run is omitted.
    pub left_out: Option<String>,
    /// First members, then clients.
    pub lanes: Vec<Lane>,
    /// The names of the views, in ascending order. Other fields refer to a view by its index in this list.
    pub views: Vec<String>,
    /// The kinds of messages. A message refers to its kind by an index into this list.
    pub kinds: Vec<Kind>,
    /// Messages, sorted by the time of sending.
    pub messages: Vec<Message>,
    /// The periods in which a lane is in some state, such as down or leading.
    pub spans: Vec<Span>,
    /// Events that happen at a single point in time.
    pub marks: Vec<Mark>,
    pub writes: Vec<Write>,
    pub operations: Vec<Operation>,
    /// The periods in which links lose or hold messages: the faults `partition`, `isolate`, `cut` and `clog`.
    pub cuts: Vec<Cut>,
}

/// A line of the plan, or an override.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ScenarioLine {
    /// The line number in the scenario's text, starting at 1.
    pub number: usize,
    /// The time at which the line's action was performed.
    pub at: Option<u64>,
    /// The reason why the line had no effect; `None` if it had one.
    pub no_effect: Option<&'static str>,
}

/// The result of the run.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Verdict {
    /// True if there is no violation.
    pub ok: bool,
    /// Whether the checker could not decide whether the history is linearizable.
    pub is_undecided: bool,
    pub text: String,
    /// The violated oracle.
    pub oracle: Option<&'static str>,
    /// The time of the violation.
    pub time: Option<u64>,
    /// What the scenario expected and what happened instead; `None` if its expectation was met.
    pub expected: Option<String>,
    pub digest: String,
    /// The number of events in the run.
    pub events: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Lane {
    /// For example `n0` or `c0`.
    pub name: String,
    /// Whether the lane belongs to a client, not to a member.
    pub client: bool,
    /// When the simulator healed the member. Its links to members that stay faulty may remain cut after that time.
    pub healed: Option<u64>,
}

/// A kind of message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Kind {
    /// The name used in scenarios.
    pub name: String,
    /// The group to which this kind belongs. The group determines the colour of the messages.
    pub family: &'static str,
}

/// A message with all its copies. There are several copies if the network duplicates the message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Message {
    /// The sender's lane.
    pub from: u8,
    /// The receiver's lane.
    pub to: u8,
    /// An index into [`Diagram::kinds`].
    pub kind: usize,
    /// An index into [`Diagram::views`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<usize>,
    /// The log index that the message is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The position of the message among those with the same link, kind and index, starting at 1. `set drop` selects
    /// messages by this number.
    pub nth: u32,
    pub sent: u64,
    pub text: String,
    /// The outcome of each copy.
    pub ends: Vec<CopyEnd>,
}

/// The outcome of one copy of a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CopyEnd {
    /// The time at which the copy arrived or was lost; the end of the run if it was still in flight.
    pub at: u64,
    #[serde(rename = "how")]
    pub outcome: CopyOutcome,
    /// The time at which the copy began to wait, because its receiver was paused or its link was clogged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<u64>,
    /// The reason for a loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "why")]
    pub reason: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyOutcome {
    /// Processed by its receiver.
    Taken,
    Lost,
    /// Still in flight when the run ended.
    Flying,
}

/// A state of a lane over a period of time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Span {
    pub lane: u8,
    #[serde(rename = "what")]
    pub state: LaneState,
    pub from: u64,
    pub to: u64,
    pub text: String,
    /// The view that the span refers to, as an index into [`Diagram::views`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LaneState {
    Down,
    /// The process is paused and handles no input.
    Paused,
    /// Has promised a view and follows its leader.
    Follows,
    /// Is a candidate and collects promises.
    Stands,
    /// Is the leader, according to its own trace events.
    Leads,
    /// Has a slow disk or slow links.
    Slow,
}

/// An event that happens at a single point in time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Mark {
    /// The event's lane; `None` for events of the whole cluster, which are drawn in the margin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lane: Option<u8>,
    pub at: u64,
    /// A label of one or a few words.
    #[serde(rename = "what")]
    pub name: &'static str,
    /// The importance of the event: 1 if it changes the course of the run, 2 if it shows progress, 3 if it is a detail.
    pub rank: u8,
    pub text: String,
    /// The log index that the event refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The view that the event refers to, as an index into [`Diagram::views`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<usize>,
}

/// A disk operation of a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Write {
    pub lane: u8,
    /// The time at which the write was submitted.
    pub from: u64,
    /// The time at which the write ended.
    pub to: u64,
    #[serde(rename = "how")]
    pub status: WriteStatus,
    /// The kind of disk operation, its file, and the [facts](iosdb_core::journal::Fact) that it makes durable.
    pub text: String,
    /// The first log index that the write refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum WriteStatus {
    Durable,
    Failed,
    /// The member went down before the operation was done, so its writes may be lost.
    #[serde(rename = "doubt")]
    UnsyncedWrite,
    /// Reported as done, but not synced.
    Cached,
    /// Still running when the run ended.
    Open,
}

/// A client operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Operation {
    pub lane: u8,
    /// The position of the operation among its client's operations, starting at 1.
    pub number: u32,
    pub from: u64,
    /// The time at which the operation ended; the end of the run if it was still pending.
    pub to: u64,
    #[serde(rename = "asked")]
    pub request: String,
    #[serde(rename = "answer")]
    pub reply: String,
    #[serde(rename = "how")]
    pub status: OperationStatus,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationStatus {
    Done,
    /// The operation certainly did not take effect.
    Refused,
    /// The outcome is unknown.
    Unknown,
    /// Still pending when the run ended.
    Open,
}

/// A period in which some links lose or hold all messages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Cut {
    pub from: u64,
    pub to: u64,
    /// The cause, usually a line of the scenario's fault plan.
    pub text: String,
    /// Pairs of sending and receiving lanes.
    pub links: Vec<(u8, u8)>,
}

/// Counts of the elements to draw; the page's self-test compares them with what it has drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, serde::Deserialize)]
pub struct Counts {
    /// Members and clients.
    pub lanes: usize,
    /// Copies of messages.
    pub arrows: usize,
    /// Lost copies of messages.
    pub crosses: usize,
    /// Periods in which a member was down.
    pub downs: usize,
    /// Periods in which a member or client was paused.
    pub pauses: usize,
    /// Periods in which a member led.
    pub leaders: usize,
    /// Periods in which links lost or held messages.
    pub cuts: usize,
    pub writes: usize,
    /// Disk operations that became durable.
    pub durable: usize,
    /// Events that happen at a single point in time.
    pub marks: usize,
    pub operations: usize,
    /// Lines that mark a violation.
    pub violations: usize,
}

impl Diagram {
    pub fn counts(&self) -> Counts {
        let ends = || self.messages.iter().flat_map(|message| &message.ends);
        let spans = |state: LaneState| self.spans.iter().filter(|span| span.state == state).count();
        Counts {
            lanes: self.lanes.len(),
            arrows: ends().count(),
            crosses: ends().filter(|end| end.outcome == CopyOutcome::Lost).count(),
            downs: spans(LaneState::Down),
            pauses: spans(LaneState::Paused),
            leaders: spans(LaneState::Leads),
            cuts: self.cuts.len(),
            writes: self.writes.len(),
            durable: self.writes.iter().filter(|write| write.status == WriteStatus::Durable).count(),
            marks: self.marks.len(),
            operations: self.operations.len(),
            violations: usize::from(self.verdict.time.is_some()),
        }
    }

    /// The number of messages, point events, disk operations and client operations.
    pub fn size(&self) -> usize {
        self.messages.len() + self.marks.len() + self.writes.len() + self.operations.len()
    }
}
