//! Converts the trace of a run to the data of a diagram: lanes, arrows and spans.

use super::{
    Window,
    labels::{Label, client_event_label, message_family, node_event_label},
    model::{
        CopyEnd, CopyOutcome, Cut, Diagram, Kind, Lane, LaneState, Mark, Message, Operation, OperationStatus, Span,
        Verdict, Write, WriteStatus,
    },
    text::Commentary,
};
use crate::{
    describe::{duration, readable_violation, with_short_durations, with_short_indexes},
    explanation::{Overview, RunHistory},
    outcome::{Outcome, expectation_mismatch},
    scenario::{Action, Endpoint, MessageKind, Scenario, faults::Component},
    world::{
        network::BlockId,
        scheduled::IncarnationNumber,
        timeline::Timeline,
        trace_event::{MessageId, Reply, TraceEvent},
    },
};
use iosdb_checker::history::Outcome as CommandReply;
use iosdb_core::{Index, Nanos as Length, NodeEvent, NodeId, NodeSet, OpId, Time, View, journal::Fact};
use std::collections::BTreeMap;

/// Maximum number of characters in a displayed text. A longer text is truncated, and a suffix says how many characters
/// are missing.
const TEXT_CHARS_MAX: usize = 240;

/// Receives the trace events of a run.
pub struct Builder {
    nodes: u8,
    diagram: Diagram,
    commentary: Commentary,
    run_history: RunHistory,
    /// The part of the run to show. When the page is full, the end of the window is set to that time.
    window: Window,
    /// When each message, mark, write and operation of the run began, shown or not.
    pub start_times: Vec<u64>,
    /// How many messages of a kind each link has carried. The count is kept for each log index, and the total under
    /// `None`.
    sent: BTreeMap<(Endpoint, Endpoint, MessageKind, Option<Index>), u32>,
    /// The copies in flight of each message. An entry stays, because the fault `echo` delivers old messages again.
    in_flight: BTreeMap<MessageId, InFlightMessage>,
    /// The position of each kind of message in `diagram.kinds`.
    kinds: BTreeMap<MessageKind, usize>,
    views: Vec<View>,
    members: Vec<MemberState>,
    /// For each paused lane, the time at which its pause began.
    paused_since: BTreeMap<u8, u64>,
    /// Disk operations that have not ended, each with its position in `diagram.writes`.
    writes: BTreeMap<(NodeId, IncarnationNumber, OpId), usize>,
    /// Client operations that have not ended, by (client, number), each with its position in `diagram.operations`.
    operations: BTreeMap<(u8, u32), usize>,
    /// The cuts (blocked network links) that have not ended, numbered in the order in which they began.
    cuts: BTreeMap<u64, OpenCut>,
    /// The plan line that caused each cut.
    cut_causes: BTreeMap<BlockId, String>,
    /// The text of the latest action in the plan, which is the scenario's list of faults and other actions.
    latest_action: String,
    /// The start time and added delay of each current slowdown. The key's flag is true for a disk, false for links.
    slowdowns: BTreeMap<(NodeId, bool), (u64, Length)>,
}

struct InFlightMessage {
    /// The position of the message in `diagram.messages`.
    position: usize,
    /// How many copies are still in flight.
    copies: u8,
    /// The times at which copies began to wait for a paused receiver or on a clogged link, oldest first.
    held_since: Vec<u64>,
}

struct OpenCut {
    block: BlockId,
    from: u64,
    text: String,
    links: Vec<(u8, u8)>,
}

/// The states that a member is in, each with the time at which it began.
#[derive(Default)]
struct MemberState {
    down: Option<(u64, String)>,
    /// The view that the member has promised. A candidate or a leader has promised its own view.
    follows: Option<(u64, View)>,
    candidate: Option<(u64, View)>,
    leads: Option<(u64, View)>,
}

impl Builder {
    /// Creates a builder for one run. `name` and `text` are the name and contents of the scenario file.
    pub fn new(name: &str, text: &str, scenario: &Scenario, window: Window) -> Self {
        let nodes = scenario.cluster.nodes;
        let clients = scenario.cluster.clients;
        let lane = |name: String, client| Lane { name, client, healed: None };
        let members = (0..nodes).map(|node| lane(NodeId(node).to_string(), false));
        let not_started = || MemberState { down: Some((0, "not started yet".to_string())), ..MemberState::default() };
        Self {
            nodes,
            diagram: Diagram {
                name: name.to_string(),
                overview: Overview::default(),
                opens_on_overview: false,
                story: Vec::new(),
                lines: Vec::new(),
                is_generated: scenario.is_generated && !scenario.is_script(),
                plan_ends: scenario.run.0,
                timeline: Timeline::default(),
                scenario: text.to_string(),
                verdict: Verdict {
                    ok: true,
                    is_undecided: false,
                    text: String::new(),
                    oracle: None,
                    time: None,
                    expected: None,
                    digest: String::new(),
                    events: 0,
                },
                shown: (0, 0),
                ended: 0,
                left_out: None,
                lanes: members.chain((0..clients).map(|client| lane(format!("c{client}"), true))).collect(),
                views: Vec::new(),
                kinds: Vec::new(),
                messages: Vec::new(),
                spans: Vec::new(),
                marks: Vec::new(),
                writes: Vec::new(),
                operations: Vec::new(),
                cuts: Vec::new(),
            },
            commentary: Commentary::new(scenario),
            run_history: RunHistory::new(scenario),
            window,
            start_times: Vec::new(),
            sent: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            kinds: BTreeMap::new(),
            views: Vec::new(),
            members: (0..nodes).map(|_| not_started()).collect(),
            paused_since: BTreeMap::new(),
            writes: BTreeMap::new(),
            operations: BTreeMap::new(),
            cuts: BTreeMap::new(),
            cut_causes: BTreeMap::new(),
            latest_action: String::new(),
            slowdowns: BTreeMap::new(),
        }
    }

    /// Processes one event.
    pub fn on_event(&mut self, now: Time, event: &TraceEvent) {
        let at = now.0;
        self.commentary.on_event(now, event);
        self.run_history.on_event(now, event);
        match event {
            TraceEvent::Sent { .. }
            | TraceEvent::Duplicated { .. }
            | TraceEvent::Lost { .. }
            | TraceEvent::HeldByPause { .. }
            | TraceEvent::HeldByClog { .. }
            | TraceEvent::Delivered { .. } => self.on_message_event(at, event),
            TraceEvent::DiskSubmitted { .. } | TraceEvent::Synced { .. } | TraceEvent::SyncFailed { .. } => {
                self.on_disk_event(at, event)
            }
            TraceEvent::OperationBegan { .. } | TraceEvent::OperationEnded { .. } => self.on_operation_event(at, event),
            TraceEvent::Started { .. }
            | TraceEvent::Crashed { .. }
            | TraceEvent::Fenced { .. }
            | TraceEvent::Stopped { .. } => {
                self.on_incarnation_event(at, event);
            }
            TraceEvent::Paused { endpoint } => drop(self.paused_since.entry(self.lane(*endpoint)).or_insert(at)),
            TraceEvent::Resumed { endpoint } => self.end_pause(at, self.lane(*endpoint)),
            TraceEvent::NodeEvent { node, node_event } => self.on_node_event(at, *node, node_event),
            TraceEvent::ClientEvent { client, client_event } => {
                let lane = self.nodes + client;
                if let Some(label) = client_event_label(client_event) {
                    self.add_label(at, Some(lane), label);
                }
            }
            _ => self.on_fault_event(at, event),
        }
    }

    /// Completes the diagram at the end of the run.
    pub fn finish(mut self, scenario: &Scenario, outcome: &Outcome) -> Diagram {
        let end =
            outcome.violation.as_ref().map_or(outcome.end_time, |violation| violation.time.max(outcome.end_time)).0;
        for message in std::mem::take(&mut self.in_flight).into_values() {
            let ends = &mut self.diagram.messages[message.position].ends;
            let flying = CopyEnd {
                at: end,
                outcome: CopyOutcome::Flying,
                held: message.held_since.first().copied(),
                reason: None,
            };
            ends.resize(ends.len() + usize::from(message.copies), flying);
        }
        for node in 0..self.nodes {
            self.end_view_states(end, NodeId(node));
            if let Some((from, text)) = self.members[usize::from(node)].down.take() {
                self.add_span(node, LaneState::Down, (from, end), text, None);
            }
        }
        for (lane, since) in std::mem::take(&mut self.paused_since) {
            self.add_span(lane, LaneState::Paused, (since, end), "paused".to_string(), None);
        }
        for node in 0..self.nodes {
            for is_disk in [false, true] {
                self.end_slowdown(end, NodeId(node), is_disk);
            }
        }
        self.close_cuts(end, |_| true);
        self.diagram
            .writes
            .iter_mut()
            .filter(|write| write.status == WriteStatus::Open)
            .for_each(|write| write.to = end);
        self.diagram.operations.iter_mut().filter(|op| op.status == OperationStatus::Open).for_each(|op| op.to = end);
        self.diagram.ended = end;
        self.diagram.shown = (self.window.from.min(end), self.window.to.min(end));
        self.diagram.verdict = verdict(scenario, outcome);
        self.sort_views();
        self.diagram.spans.sort_by_key(|span| (span.from, span.lane, span.to));
        self.diagram.lines = self.commentary.lines(&self.diagram.scenario, outcome);
        self.diagram.story = self.commentary.explanation();
        self.diagram.overview = self.run_history.overview(0..u64::MAX, end);
        self.diagram
    }

    /// Records that an event begins at `at`, and returns whether the page shows it. Events that are not shown are never
    /// stored, because a run can have millions.
    fn record_and_check_shown(&mut self, at: u64) -> bool {
        self.start_times.push(at);
        let is_full = self.diagram.size() >= self.window.events_max;
        if is_full {
            self.window.to = self.window.to.min(at);
        }
        !is_full && (self.window.from..=self.window.to).contains(&at)
    }

    fn lane(&self, endpoint: Endpoint) -> u8 {
        match endpoint {
            Endpoint::Node(node) => node.0,
            Endpoint::Client(client) => self.nodes + client,
        }
    }

    /// The position of a view in `views`; a new view is appended. These positions are provisional: `sort_views`
    /// replaces them at the end of the run.
    fn view_position(&mut self, view: View) -> usize {
        if let Some(position) = self.views.iter().rposition(|known| *known == view) {
            return position;
        }
        self.views.push(view);
        self.views.len() - 1
    }

    fn sort_views(&mut self) {
        let mut order: Vec<usize> = (0..self.views.len()).collect();
        order.sort_by_key(|position| self.views[*position]);
        let mut new_positions = vec![0; order.len()];
        order.iter().enumerate().for_each(|(new, old)| new_positions[*old] = new);
        self.diagram.views = order.iter().map(|position| self.views[*position].to_string()).collect();
        let messages = self.diagram.messages.iter_mut().map(|message| &mut message.view);
        let spans = self.diagram.spans.iter_mut().map(|span| &mut span.view);
        let marks = self.diagram.marks.iter_mut().map(|mark| &mut mark.view);
        messages.chain(spans).chain(marks).flatten().for_each(|view| *view = new_positions[*view]);
    }

    fn on_message_event(&mut self, at: u64, event: &TraceEvent) {
        match event {
            TraceEvent::Sent { message_id, from, to, fields, text } => {
                let position = self.diagram.messages.len();
                let kinds = &mut self.diagram.kinds;
                let kind = *self.kinds.entry(fields.kind).or_insert_with(|| {
                    kinds.push(Kind { name: fields.kind.to_string(), family: message_family(fields.kind) });
                    kinds.len() - 1
                });
                let mut count = |index| {
                    *self.sent.entry((*from, *to, fields.kind, index)).and_modify(|count| *count += 1).or_insert(1)
                };
                let nth_of_kind = count(None);
                let nth = fields.index.map_or(nth_of_kind, |index| count(Some(index)));
                if !self.record_and_check_shown(at) {
                    return;
                }
                let message = Message {
                    nth,
                    from: self.lane(*from),
                    to: self.lane(*to),
                    kind,
                    view: fields.view.map(|view| self.view_position(view)),
                    index: fields.index.map(|index| index.0),
                    sent: at,
                    text: truncated(&with_short_indexes(text)),
                    ends: Vec::new(),
                };
                self.diagram.messages.push(message);
                self.in_flight.insert(*message_id, InFlightMessage { position, copies: 1, held_since: Vec::new() });
            }
            TraceEvent::Duplicated { message_id, copies } => {
                if let Some(message) = self.in_flight.get_mut(message_id) {
                    message.copies = *copies;
                }
            }
            TraceEvent::HeldByPause { message_id } | TraceEvent::HeldByClog { message_id } => {
                if let Some(message) = self.in_flight.get_mut(message_id) {
                    message.held_since.push(at);
                }
            }
            TraceEvent::Delivered { message_id } => self.end_copy(*message_id, at, CopyOutcome::Taken, None),
            TraceEvent::Lost { message_id, reason } => {
                self.end_copy(*message_id, at, CopyOutcome::Lost, Some(reason.to_string()))
            }
            other => unreachable!("{other:?} is not a message event"),
        }
    }

    /// Records that one copy of a message has arrived or was lost.
    fn end_copy(&mut self, id: MessageId, at: u64, outcome: CopyOutcome, reason: Option<String>) {
        let Some(message) = self.in_flight.get_mut(&id) else { return };
        let held = if message.held_since.is_empty() { None } else { Some(message.held_since.remove(0)) };
        self.diagram.messages[message.position].ends.push(CopyEnd { at, outcome, held, reason });
        message.copies = message.copies.saturating_sub(1);
    }

    fn on_disk_event(&mut self, at: u64, event: &TraceEvent) {
        let (key, status) = match event {
            TraceEvent::DiskSubmitted { node, incarnation, op, file, work, facts } => {
                if !self.record_and_check_shown(at) {
                    return;
                }
                let mut text = format!("{work} {file}");
                facts.iter().for_each(|fact| text.push_str(&format!("; {fact}")));
                let index = facts.iter().find_map(|fact| match fact {
                    Fact::Accepted { index, .. } | Fact::Committed { index, .. } => Some(index.0),
                    _ => None,
                });
                self.writes.insert((*node, *incarnation, *op), self.diagram.writes.len());
                let lane = node.0;
                let text = truncated(&with_short_indexes(&text));
                self.diagram.writes.push(Write { lane, from: at, to: at, status: WriteStatus::Open, text, index });
                return;
            }
            TraceEvent::Synced { node, incarnation, op } => ((*node, *incarnation, *op), WriteStatus::Durable),
            TraceEvent::SyncFailed { node, incarnation, op, .. } => ((*node, *incarnation, *op), WriteStatus::Failed),
            other => unreachable!("{other:?} is not a disk event"),
        };
        if let Some(position) = self.writes.remove(&key) {
            let write = &mut self.diagram.writes[position];
            write.to = at;
            write.status = status;
        }
    }

    fn on_operation_event(&mut self, at: u64, event: &TraceEvent) {
        match event {
            TraceEvent::OperationBegan { client, number, request, .. } => {
                if !self.record_and_check_shown(at) {
                    return;
                }
                self.operations.insert((*client, *number), self.diagram.operations.len());
                self.diagram.operations.push(Operation {
                    lane: self.nodes + client,
                    number: *number,
                    from: at,
                    to: at,
                    request: truncated(request),
                    reply: "the run ended first".to_string(),
                    status: OperationStatus::Open,
                });
            }
            TraceEvent::OperationEnded { client, number, outcome, reason } => {
                let Some(position) = self.operations.remove(&(*client, *number)) else { return };
                let operation = &mut self.diagram.operations[position];
                operation.to = at;
                operation.reply = truncated(&Reply(outcome, reason.as_deref()).to_string());
                operation.status = match outcome {
                    CommandReply::Done { .. } => OperationStatus::Done,
                    CommandReply::NotDone => OperationStatus::Refused,
                    CommandReply::Unknown => OperationStatus::Unknown,
                };
            }
            other => unreachable!("{other:?} is not an operation"),
        }
    }

    fn on_incarnation_event(&mut self, at: u64, event: &TraceEvent) {
        let (node, text) = match event {
            TraceEvent::Started { node, incarnation } => {
                if let Some((from, text)) = self.members[usize::from(node.0)].down.take() {
                    self.add_span(node.0, LaneState::Down, (from, at), text, None);
                }
                return self.add_mark(at, Some(node.0), "starts", 1, format!("start number {incarnation}"));
            }
            TraceEvent::Crashed { node, lost_power: true } => (*node, "power lost".to_string()),
            TraceEvent::Crashed { node, lost_power: false } => (*node, "process crashed".to_string()),
            TraceEvent::Fenced { node, fault } => (*node, format!("stopped itself: {fault}")),
            TraceEvent::Stopped { node } => (*node, "stopped cleanly".to_string()),
            other => unreachable!("{other:?} neither begins nor ends an incarnation"),
        };
        self.end_view_states(at, node);
        self.end_pause(at, node.0);
        for (key, position) in std::mem::take(&mut self.writes) {
            if key.0 == node {
                let write = &mut self.diagram.writes[position];
                write.to = at;
                write.status = WriteStatus::UnsyncedWrite;
            } else {
                self.writes.insert(key, position);
            }
        }
        self.add_mark(at, Some(node.0), "down", 1, text.clone());
        self.members[usize::from(node.0)].down = Some((at, text));
    }

    /// Ends all spans of a member that belong to a view: its promise, its candidacy and its leadership.
    fn end_view_states(&mut self, at: u64, node: NodeId) {
        let member = &mut self.members[usize::from(node.0)];
        let ended = [
            (LaneState::Follows, member.follows.take(), "has promised"),
            (LaneState::Stands, member.candidate.take(), "candidate for"),
            (LaneState::Leads, member.leads.take(), "leads"),
        ];
        for (state, start_and_view, text) in ended {
            if let Some((from, view)) = start_and_view {
                let position = self.view_position(view);
                self.add_span(node.0, state, (from, at), format!("{text} {view}"), Some(position));
            }
        }
    }

    fn end_pause(&mut self, at: u64, lane: u8) {
        if let Some(from) = self.paused_since.remove(&lane) {
            self.add_span(lane, LaneState::Paused, (from, at), "paused".to_string(), None);
        }
    }

    /// Adds a mark for a member's trace event and updates the member's state.
    fn on_node_event(&mut self, at: u64, node: NodeId, node_event: &NodeEvent) {
        self.add_label(at, Some(node.0), node_event_label(node_event));
        let member = &mut self.members[usize::from(node.0)];
        let follows = match node_event {
            NodeEvent::Opened { promised, .. } => Some(*promised),
            NodeEvent::Promised { view } | NodeEvent::Candidate { view } => Some(*view),
            _ => None,
        };
        let new_view = follows.filter(|view| member.follows.is_none_or(|(_, previous_view)| previous_view != *view));
        if let Some(view) = new_view {
            let previous = member.follows.replace((at, view));
            let candidacy = member.candidate.take_if(|(_, candidacy)| *candidacy != view);
            self.end_view_state(at, node, LaneState::Follows, previous, "has promised");
            self.end_view_state(at, node, LaneState::Stands, candidacy, "candidate for");
        }
        let member = &mut self.members[usize::from(node.0)];
        match node_event {
            NodeEvent::Candidate { view } => member.candidate = Some((at, *view)),
            NodeEvent::Leading { view, .. } => {
                let candidacy = member.candidate.take();
                member.leads = Some((at, *view));
                self.end_view_state(at, node, LaneState::Stands, candidacy, "candidate for");
            }
            NodeEvent::SteppedDown { view, .. } => {
                let leadership = member.leads.take_if(|(_, leadership)| leadership == view);
                let candidacy = member.candidate.take_if(|(_, candidacy)| candidacy == view);
                self.end_view_state(at, node, LaneState::Leads, leadership, "leads");
                self.end_view_state(at, node, LaneState::Stands, candidacy, "candidate for");
            }
            _ => {}
        }
    }

    /// Adds a bar to the node's lane for a state that belongs to a view, such as leading, and that ends at `at`. Does
    /// nothing if `start_and_view` is `None`, which means that the node was not in that state.
    fn end_view_state(
        &mut self,
        at: u64,
        node: NodeId,
        state: LaneState,
        start_and_view: Option<(u64, View)>,
        text: &str,
    ) {
        if let Some((from, view)) = start_and_view {
            let position = self.view_position(view);
            self.add_span(node.0, state, (from, at), format!("{text} {view}"), Some(position));
        }
    }

    fn on_fault_event(&mut self, at: u64, event: &TraceEvent) {
        match event {
            TraceEvent::PlanAction { action, target, .. } => {
                self.latest_action = truncated(&with_short_durations(&action.to_string()));
                let lane = match action {
                    // Client operations are drawn separately.
                    Action::Client { .. } | Action::Lock { .. } | Action::Call { .. } => return,
                    // An isolation is drawn as a cut.
                    Action::Isolate(_) => None,
                    _ => target.map(|node| node.0),
                };
                self.add_mark(at, lane, "plan", 1, self.latest_action.clone());
            }
            TraceEvent::NoEffect { .. } => {
                self.add_mark(at, None, "in vain", 2, format!("{}: no effect", self.latest_action))
            }
            TraceEvent::CutOff { block, links } | TraceEvent::Clogged { block, links } => {
                let links = links.iter().map(|(from, to)| (self.lane(*from), self.lane(*to))).collect();
                // A recurring cut is labelled with the line that first caused it.
                let text = self.cut_causes.entry(*block).or_insert_with(|| self.latest_action.clone()).clone();
                let cut = OpenCut { block: *block, from: at, text, links };
                self.cuts.insert(self.cuts.last_key_value().map_or(0, |(last, _)| last + 1), cut);
            }
            TraceEvent::CutEnded { block: Some(block) } | TraceEvent::ClogEnded { block } => {
                self.close_cuts(at, |cut| cut.block == *block)
            }
            TraceEvent::CutEnded { block: None } => self.close_cuts(at, |_| true),
            TraceEvent::Healed { nodes } => {
                self.heal(at, *nodes);
                self.add_mark(at, None, "healed", 1, event.to_string());
            }
            TraceEvent::Slowed { node, component, delay } => {
                let is_disk = *component == Component::Disk;
                self.end_slowdown(at, *node, is_disk);
                if *delay != Length::ZERO {
                    self.slowdowns.insert((*node, is_disk), (at, *delay));
                }
            }
            TraceEvent::Fault { node, text } => self.add_mark(at, Some(node.0), text.label, 1, event.to_string()),
            TraceEvent::StartRejected { node, .. } => {
                self.add_mark(at, Some(node.0), "refuses to start", 1, event.to_string())
            }
            TraceEvent::PowerLost { node, .. } => self.add_mark(at, Some(node.0), "unsynced", 2, event.to_string()),
            TraceEvent::OutputsDropped { node, .. } => {
                self.add_mark(at, Some(node.0), "cut short", 2, event.to_string())
            }
            TraceEvent::Chosen { view, index, .. } => {
                let text = format!("{index} is chosen in {view}");
                let index = Some(*index);
                let view = Some(*view);
                self.add_label(at, None, Label { name: "chosen", rank: 2, text, index, view });
            }
            TraceEvent::ClientCrashed { client } => {
                self.end_pause(at, self.nodes + client);
                self.add_mark(at, Some(self.nodes + client), "crashes", 1, event.to_string());
            }
            TraceEvent::ClientActivity { client, label, .. } => {
                self.add_mark(at, Some(self.nodes + client), label, 2, event.to_string());
            }
            TraceEvent::Disconnected { client } => {
                self.add_mark(at, Some(self.nodes + client), "disconnected", 1, event.to_string());
            }
            TraceEvent::Connected { client, .. } | TraceEvent::ConnectionBroken { client, .. } => {
                self.add_mark(at, Some(self.nodes + client), "link", 3, event.to_string());
            }
            TraceEvent::LinkChanged { node, .. } => self.add_mark(at, Some(node.0), "link", 3, event.to_string()),
            _ => {}
        }
    }

    /// Ends the cuts and slowdowns that healing the members in `healed` removes, and records when they were healed.
    fn heal(&mut self, at: u64, healed: NodeSet) {
        let member_count = self.nodes;
        let is_healed = |lane: u8| lane >= member_count || healed.contains(NodeId(lane));
        self.close_cuts(at, |cut| {
            cut.links.iter().all(|(a, b)| *a >= member_count || *b >= member_count || is_healed(*a) && is_healed(*b))
        });
        for (node, is_disk) in healed.iter().flat_map(|node| [(node, false), (node, true)]) {
            self.end_slowdown(at, node, is_disk);
        }
        healed.iter().for_each(|node| _ = self.diagram.lanes[usize::from(node.0)].healed.get_or_insert(at));
    }

    fn end_slowdown(&mut self, at: u64, node: NodeId, is_disk: bool) {
        if let Some((from, delay)) = self.slowdowns.remove(&(node, is_disk)) {
            let text = format!("{} slower by {}", if is_disk { "disk" } else { "links" }, duration(delay.0));
            self.add_span(node.0, LaneState::Slow, (from, at), text, None);
        }
    }

    fn close_cuts(&mut self, to: u64, has_ended: impl Fn(&OpenCut) -> bool) {
        for (key, cut) in std::mem::take(&mut self.cuts) {
            if has_ended(&cut) {
                let OpenCut { from, text, links, .. } = cut;
                self.diagram.cuts.push(Cut { from, to, text, links });
            } else {
                self.cuts.insert(key, cut);
            }
        }
    }

    fn add_mark(&mut self, at: u64, lane: Option<u8>, name: &'static str, rank: u8, text: String) {
        self.add_label(at, lane, Label { name, rank, text, index: None, view: None });
    }

    fn add_label(&mut self, at: u64, lane: Option<u8>, label: Label) {
        if !self.record_and_check_shown(at) {
            return;
        }
        let Label { name, rank, text, index, view } = label;
        let view = view.map(|view| self.view_position(view));
        let text = truncated(&with_short_indexes(text.trim()));
        let index = index.map(|index| index.0);
        self.diagram.marks.push(Mark { lane, at, name, rank, text, index, view });
    }

    fn add_span(&mut self, lane: u8, state: LaneState, (from, to): (u64, u64), text: String, view: Option<usize>) {
        self.diagram.spans.push(Span { lane, state, from, to, text, view });
    }
}

fn verdict(scenario: &Scenario, outcome: &Outcome) -> Verdict {
    let violation = outcome.violation.as_ref();
    let text = match violation {
        Some(violation) => readable_violation(&violation.text),
        None if outcome.is_undecided() => "undecided whether the history is linearizable".to_string(),
        None => "all checks passed".to_string(),
    };
    Verdict {
        ok: violation.is_none(),
        is_undecided: outcome.is_undecided(),
        text,
        oracle: violation.map(|violation| violation.oracle.name()),
        time: violation.map(|violation| violation.time.0),
        expected: expectation_mismatch(scenario, outcome),
        digest: format!("{:016x}", outcome.digest),
        events: outcome.events,
    }
}

/// Truncates a text to `TEXT_CHARS_MAX` characters. Descriptions of entries and snapshots can be arbitrarily long.
fn truncated(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{} … and {} more characters", &text[..end], text[end..].chars().count()),
        None => text.to_string(),
    }
}
