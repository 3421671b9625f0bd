//! Runs the [commands](Command) of a plan.
//!
//! The history cannot express leases, conditions or increments. Such requests are checked like random ones: the oracle
//! `model` checks each reply, `read` that it is recent, and `watch` each event. The history gets their changes.

use super::{Phase, World, client::Origin, scheduled::Scheduled, trace_event::TraceEvent, watches::WatchStep};
use crate::{
    scenario::{
        Action, Command, CommandKind,
        assertion::{Expected, Observed},
    },
    words::reply_text,
};
use bytes::Bytes;
use iosdb_checker::history;
use iosdb_core::{
    LeaseId, Span, Time,
    client::{ClientInput, ExecutionMode, OperationId, Outcome, WatchEnd, WatchId},
    message::ReadMode,
    service::Access,
};
use iosdb_store::{Event, List, OperationReply, Reply};
use std::collections::BTreeMap;

/// With the position of its line, the id of the later refreshes of a `lease keep`. They have no number.
const FIRST_REFRESH_ID: u64 = 1 << 32;
/// The pause of `ios lease keep` after a refresh without an answer.
const REFRESH_RETRY: Span = Span::millis(100);

#[derive(Default)]
pub(super) struct Commands {
    pending: BTreeMap<(u8, OperationId), Pending>,
    leases: BTreeMap<String, LeaseId>,
    /// The request of each `lease keep`, by its line.
    refreshes: BTreeMap<usize, Bytes>,
    watches: BTreeMap<(u8, WatchId), PlannedWatch>,
    /// The outcome of opening each watch, by its line.
    openings: BTreeMap<usize, Observed>,
}

struct Pending {
    line: usize,
    request: Bytes,
    sent_at: Time,
}

struct PlannedWatch {
    line: usize,
    /// The lines that `ios watch` prints, without their revisions.
    events: Vec<Vec<u8>>,
    refusal: Option<String>,
}

impl Commands {
    /// What the watch of a line has received so far; `None` if it has not begun.
    pub(super) fn watched(&self, line: usize) -> Option<Observed> {
        let Some(watch) = self.watches.values().find(|watch| watch.line == line) else {
            return self.openings.get(&line).cloned();
        };
        Some(match &watch.refusal {
            Some(why) => Observed { text: format!("error: {why}").into(), ..Expected::NotDone.into() },
            None => Observed { text: watch.events.join(&b" | "[..]), ..Expected::value(watch.events.len()).into() },
        })
    }
}

impl World {
    /// Returns false if the command names a lease that is not granted yet.
    pub(super) fn submit_command(&mut self, line: usize, client: u8, command: Command) -> bool {
        if let CommandKind::Recorded(operation) = command.kind {
            self.await_operation(Some(line), client);
            self.submit_operation(client, operation, Origin::Plan);
            return true;
        }
        let Ok((access, request)) = command.request(&|name| self.commands.leases.get(name).copied()) else {
            return false;
        };
        let number = self.begin_unrecorded(line, client, &command, command.mode != ReadMode::Stale);
        let mode = if access == Access::Read { ExecutionMode::Read(command.mode) } else { ExecutionMode::Write };
        self.send_command(line, (client, OperationId(number.into())), mode, request);
        true
    }

    /// Gives a number to an operation that is not in the history, and makes its line wait for it.
    pub(super) fn begin_unrecorded(&mut self, line: usize, client: u8, text: &dyn ToString, needs_quorum: bool) -> u32 {
        self.await_operation(Some(line), client);
        self.clients[usize::from(client)].operations_begun += 1;
        let (number, request) = (self.clients[usize::from(client)].operations_begun, text.to_string());
        self.trace(TraceEvent::OperationBegan { client, number, request, origin: Origin::Plan, needs_quorum });
        number
    }

    /// `why` is the answer, or the reason why there is none.
    pub(super) fn end_unrecorded(&mut self, client: u8, number: u32, observed: &Observed, why: String) {
        let outcome = match observed.result {
            Expected::NotDone => history::Outcome::NotDone,
            Expected::Unknown => history::Outcome::Unknown,
            _ => history::Outcome::Done { revision: None, answers: Vec::new() },
        };
        self.trace(TraceEvent::OperationEnded { client, number, outcome, why: Some(why) });
        self.script.on_operation_ended(client, number, observed);
        self.after_operation(client, number, Origin::Plan, observed.is_ok);
    }

    fn send_command(
        &mut self,
        line: usize,
        (client, operation): (u8, OperationId),
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) {
        let sent_at = self.now();
        self.commands.pending.insert((client, operation), Pending { line, request: payload.clone(), sent_at });
        let deadline = sent_at + self.time_limit(Some(line)).max(self.scenario.cluster.client_deadline);
        let (caller, is_urgent) = (Default::default(), iosdb_store::is_refresh(&payload));
        self.step_client(
            client,
            ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent },
        );
    }

    /// The next refresh of a `lease keep`. After the safety phase, all leases must be able to expire.
    pub(super) fn refresh_lease(&mut self, client: u8, line: usize) {
        if let Some(request) = self.commands.refreshes.remove(&line).filter(|_| self.phase == Phase::Safety) {
            let operation = OperationId(FIRST_REFRESH_ID + line as u64);
            self.send_command(line, (client, operation), ExecutionMode::Write, request);
        }
    }

    /// Does nothing if the operation is not that of a command.
    pub(super) fn complete_command(&mut self, client: u8, operation: OperationId, outcome: &Outcome) {
        let Some(pending) = self.commands.pending.remove(&(client, operation)) else { return };
        let Action::Client { command, .. } = self.scenario.plan[pending.line].action.clone() else {
            unreachable!("only a command is pending here")
        };
        let (observed, mut why) = match outcome {
            Outcome::Done { reply, .. } => {
                (Observed::of_reply(&pending.request, reply), reply_text(&pending.request, reply))
            }
            Outcome::NotDone { why } => (Expected::NotDone.into(), why.to_string()),
            Outcome::Unknown { why } => (Expected::Unknown.into(), why.to_string()),
        };
        if let (Some(name), Some(OperationReply::Granted { lease, .. })) = (command.lease_name, last_reply(outcome)) {
            self.commands.leases.insert(name, lease);
        }
        let process = (client, self.clients[usize::from(client)].incarnation);
        if matches!(command.kind, CommandKind::Watch { .. }) {
            let no_events = Observed { text: Vec::new(), ..Expected::value(0).into() };
            self.commands.openings.insert(pending.line, if observed.is_ok { no_events } else { observed.clone() });
        }
        match (command.kind, outcome) {
            (CommandKind::Keep, _) => {
                let delay = self.refresh_delay(pending.sent_at, outcome);
                self.commands.refreshes.insert(pending.line, pending.request);
                self.schedule_after(delay, Scheduled::Refresh { client: process, line: pending.line });
            }
            (CommandKind::Watch { from, .. }, Outcome::Done { revision, .. }) => {
                let from = from.unwrap_or(revision.next());
                why = format!("watching from revision {from}");
                let step = WatchStep::BeginPlanned { line: pending.line, from };
                self.schedule_after(Some(Span::ZERO), Scheduled::Watch { client: process, step });
            }
            (_, Outcome::Done { revision, .. }) if observed.is_ok => why += &format!(" @ revision {revision}"),
            _ => {}
        }
        if let Ok(number) = u32::try_from(operation.0) {
            self.fold_digest(u64::from(number) << 8 | u64::from(client));
            self.end_unrecorded(client, number, &observed, why);
        }
    }

    /// As in `ios lease keep`. `None` if the lease has ended.
    fn refresh_delay(&self, sent_at: Time, outcome: &Outcome) -> Option<Span> {
        let Some(OperationReply::Refreshed(ttls)) = last_reply(outcome) else { return Some(REFRESH_RETRY) };
        let ttl = ttls.items().next().filter(|ttl| *ttl > Span::ZERO)?;
        Some((sent_at + Span(ttl.0 / 3)).max(self.now()).since(self.now()))
    }

    /// Ends the commands of a client whose process has died.
    pub(super) fn drop_commands(&mut self, client: u8) {
        let dropped: Vec<_> = self.commands.pending.keys().copied().filter(|(owner, _)| *owner == client).collect();
        for key @ (_, OperationId(id)) in dropped {
            self.commands.pending.remove(&key);
            if let Ok(number) = u32::try_from(id) {
                self.end_unrecorded(client, number, &Expected::Unknown.into(), "the client crashed".into());
            }
        }
    }

    /// Returns the request of the line's watch.
    pub(super) fn begin_planned_watch(&mut self, line: usize, client: u8, id: WatchId) -> Bytes {
        self.commands.watches.insert((client, id), PlannedWatch { line, events: Vec::new(), refusal: None });
        self.scenario.plan[line].action.watch().expect("the line has a watch").clone()
    }

    /// Returns false if the watch is one of the workload.
    pub(super) fn on_planned_events(&mut self, client: u8, id: WatchId, payload: &[u8]) -> bool {
        let Some(watch) = self.commands.watches.get_mut(&(client, id)) else { return false };
        let printed = |Event { pair, deleted, .. }: Event<'_>| match deleted {
            true => [b"delete ", pair.key].concat(),
            false => [b"put ", pair.key, b", ", pair.value].concat(),
        };
        watch.events.extend(List::new(payload).items().map(printed));
        for event in List::<Event<'_>>::new(payload).items() {
            let text = format!("{} @ revision {}", printed(event).escape_ascii(), event.revision);
            self.trace(TraceEvent::Remark(format!("The watch of c{client} prints: {text}.")));
        }
        true
    }

    /// Returns false if the watch is one of the workload.
    pub(super) fn on_planned_watch_ended(&mut self, client: u8, id: WatchId, why: &WatchEnd) -> bool {
        let Some(watch) = self.commands.watches.get_mut(&(client, id)) else { return false };
        if let WatchEnd::Refused(refusal) = why {
            watch.refusal = Some(refusal.to_string());
            self.trace(TraceEvent::Remark(format!("The watch of c{client} ends: {refusal}.")));
        }
        true
    }
}

fn last_reply(outcome: &Outcome) -> Option<OperationReply<'_>> {
    let Outcome::Done { reply, .. } = outcome else { return None };
    let Ok(Reply::Outcomes(mut outcomes)) = Reply::decode(reply) else { return None };
    outcomes.pop()
}
