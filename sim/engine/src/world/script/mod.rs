//! Runs *scripts*: handwritten scenarios whose lines run one after the other, and may have assertions.
//!
//! A line that takes time adds a [`Wait`]. When the wait is over, the line's assertion is checked, and the next line
//! runs unless it has a condition of its own. Every wait has a deadline, and the safety phase lasts until the last wait
//! is over.

use super::{World, client::Origin, trace_event::TraceEvent};
use crate::{
    oracle::Oracle,
    outcome::{Counter, first_ineffective_line},
    scenario::{
        Action, Condition, Endpoint, Line, Operation, StoreCommand, Target,
        assertion::{Expected, LeaderExpectation, Observed},
        check::TIME_MAX,
        faults::{GroupElement, Jump, SetDate},
        tokens::quote,
    },
};
use iosdb_checker::history::{self, Outcome};
use iosdb_core::{Nanos, NodeId, Time};
use std::{collections::BTreeSet, mem};

/// A time limit, in election timeouts. It applies when a line without a condition waits for a leader, and when the end
/// of the run waits for a watch or a final read.
const ELECTION_TIMEOUTS: u64 = 20;
/// How long the run continues after a line, in election timeouts, so that the cluster can react.
const REACTION_TIMEOUTS: u64 = 4;
/// The maximum number of keys that are read at the end of an unsafe run.
const FINAL_READS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Script {
    /// Whether a script is running. It is false for every scenario that is generated from a seed.
    pub is_active: bool,
    waits: Vec<Wait>,
    /// The earliest end of the safety phase.
    ends_at: Time,
    /// The member that led when a fault last named a role.
    earlier_leader: Option<NodeId>,
    needs_final_reads: bool,
    /// The members that faults have hit, each with the role by which the line named it.
    faulted_members: Vec<(Target, NodeId)>,
    /// The lines whose effect comes later or never, each with its [`World::effect_count`] at the time when it ran.
    late_effects: Vec<(usize, u64)>,
    /// The lines of the watches whose assertions are checked at the end, each with its client.
    watches: Vec<(usize, u8)>,
    /// The lines of the watches that have had their time to catch up. They are checked last, because they may get more
    /// events while the script waits for another watch.
    awaited_watches: Vec<usize>,
}

struct Wait {
    /// The position in the plan; `None` for a request that the simulator adds.
    line: Option<usize>,
    deadline: Time,
    awaited: Awaited,
}

enum Awaited {
    /// The line is the next one, and has not run yet.
    NextLine {
        needs_leader: bool,
    },
    Deadline,
    Leader(LeaderExpectation),
    /// The time limit of a watch. Later lines do not wait for it.
    Watch,
    /// At the end of the run: the watches of this client have received all their events. That can take time, because
    /// the client may first have to notice that its member is down.
    CaughtUp(u8),
    Operation {
        client: u8,
        number: u32,
        outcome: Option<Observed>,
    },
}

impl Script {
    /// The time until which a line waits for this operation; zero if no line does.
    pub(super) fn deadline_of(&self, client_id: u8, operation_number: u32) -> Time {
        let awaits_operation = |wait: &&Wait| match wait.awaited {
            Awaited::Operation { client, number, .. } => (client, number) == (client_id, operation_number),
            _ => false,
        };
        self.waits.iter().find(awaits_operation).map_or(Time::ZERO, |wait| wait.deadline)
    }

    pub(super) fn on_operation_ended(&mut self, client_id: u8, operation_number: u32, observed: &Observed) {
        for wait in &mut self.waits {
            if let Awaited::Operation { client, number, outcome } = &mut wait.awaited
                && (*client, *number) == (client_id, operation_number)
            {
                *outcome = Some(observed.clone());
            }
        }
    }

    /// The next time at which a wait or the safety phase ends.
    pub(super) fn deadline(&self) -> Time {
        self.waits.iter().map(|wait| wait.deadline).min().unwrap_or(self.ends_at).min(Time(TIME_MAX.0))
    }
}

impl World {
    pub(super) fn begin_script(&mut self) {
        let is_unsafe = self.scenario.cluster.is_unsafe;
        self.script = Script {
            is_active: is_unsafe || self.scenario.is_script(),
            ends_at: Time(self.scenario.run.0),
            needs_final_reads: is_unsafe && self.system_under_test.is_none(),
            ..Script::default()
        };
        self.queue_next_line(0);
    }

    /// Resolves the target of an action with [`World::intended_member`], and remembers which member a role referred to.
    pub(super) fn resolve_action_target(
        &mut self,
        action: &Action,
        target: Target,
        triggering_node: Option<NodeId>,
    ) -> Option<NodeId> {
        let id = self.intended_member(action, target, triggering_node)?;
        self.script.faulted_members.extend(action.targets_by_role().then_some((target, id)));
        Some(id)
    }

    /// Like [`World::resolve_target`], but `restart leader` refers to the member that `crash leader` has hit, and
    /// likewise for `resume` and `pause`.
    pub(super) fn intended_member(
        &self,
        action: &Action,
        target: Target,
        triggering_node: Option<NodeId>,
    ) -> Option<NodeId> {
        let is_intended = |(role, id): &&(Target, NodeId)| {
            let process = &self.processes[usize::from(id.0)];
            *role == target
                && match action {
                    Action::Restart(_) => !process.is_running(),
                    Action::Resume(_) => process.paused,
                    _ => false,
                }
        };
        let victim = self.script.faulted_members.iter().rfind(is_intended).map(|(_, id)| *id);
        victim.or_else(|| self.resolve_target(target, triggering_node))
    }

    /// The reason why a fault of a script would change nothing, although it can be injected. Generated scenarios are
    /// not checked, because they may contain such faults.
    pub(super) fn reason_fault_is_redundant(
        &self,
        action: &Action,
        triggering_node: Option<NodeId>,
    ) -> Option<&'static str> {
        if !self.script.is_active || !self.scenario.is_script() {
            return None;
        }
        let is_client = |party: &GroupElement| matches!(party, GroupElement::Named(Endpoint::Client(_)));
        let slows = |line: &Line| matches!(&line.action, Action::SlowDown(slow) if slow.delay > Nanos::ZERO);
        match action {
            Action::Replace(_) | Action::Members(_) => None,
            _ if action.fault_duration().is_some_and(|duration| duration.time == Some(Nanos::ZERO)) => {
                Some("its duration is zero")
            }
            Action::Heal(_) if !self.network.has_blocks() => Some("no link is cut or clogged"),
            Action::Partition(partition) if partition.sides.groups.iter().flatten().all(is_client) => {
                Some("clients have no links to each other")
            }
            Action::SlowDown(_) if !self.scenario.plan.iter().any(slows) => Some("its delay is zero"),
            Action::Jump(Jump { shift, .. }) | Action::SetDate(SetDate { shift, .. })
                if shift.distance == Nanos::ZERO =>
            {
                Some("its delay is zero")
            }
            Action::Skew(skew) => {
                let process = &self.processes[usize::from(self.resolve_target(skew.node, triggering_node)?.0)];
                (process.clock_skew_ppm == i64::from(skew.ppm.0)).then_some("the clock has this rate already")
            }
            _ => None,
        }
    }

    /// For an action that only requests something, such as a leadership transfer: a count that changes when the request
    /// takes effect.
    fn effect_count(&self, action: &Action) -> Option<u64> {
        match action {
            Action::Transfer(_) => Some(self.outcome.counters.get(Counter::Transfers)),
            Action::FailDisk(_) => Some(self.outcome.counters.get(Counter::DiskErrors)),
            Action::Change(_) | Action::Members(_) | Action::Reconfigure(_) => Some(self.last_epoch().0.into()),
            _ => None,
        }
    }

    pub(super) fn await_effect(&mut self, line: usize) {
        let action = &self.scenario.plan[line].action;
        let leader = self.resolve_target(Target::Leader, None);
        if !matches!(action, Action::Transfer(transfer) if transfer.to == leader) {
            self.script.late_effects.extend(self.effect_count(action).map(|count| (line, count)));
        }
    }

    fn record_missing_effects(&mut self) {
        for (line, before) in mem::take(&mut self.script.late_effects) {
            if self.effect_count(&self.scenario.plan[line].action) == Some(before) {
                self.outcome.fired[line] = false;
                self.outcome.skipped.entry(line).or_insert("it was rejected, or had not happened when the run ended");
            }
        }
    }

    fn add_wait(&mut self, line: Option<usize>, limit: Nanos, awaited: Awaited) {
        self.script.waits.push(Wait { line, deadline: self.now() + limit, awaited });
    }

    /// Makes `line` the next to run, unless it has a condition of its own.
    fn queue_next_line(&mut self, line: usize) {
        if let Some(next) = self.scenario.plan.get(line).filter(|next| next.condition == Condition::Next) {
            let needs_leader = line == 0 || next.action.targets_by_role();
            self.add_wait(Some(line), self.election_timeouts(ELECTION_TIMEOUTS), Awaited::NextLine { needs_leader });
        }
    }

    /// Makes a line wait for the operation that the client begins next.
    pub(super) fn await_operation(&mut self, line: Option<usize>, client: u8) {
        if self.script.is_active {
            let number = self.clients[usize::from(client)].operations_begun + 1;
            self.add_wait(line, self.time_limit(line), Awaited::Operation { client, number, outcome: None });
        }
    }

    /// How long a line waits for its request.
    pub fn time_limit(&self, line: Option<usize>) -> Nanos {
        let Some(line) = line else {
            return self.election_timeouts(ELECTION_TIMEOUTS)
                + self.scenario.cluster.lease.map_or(Nanos::ZERO, |lease| lease.duration);
        };
        let within = self.scenario.plan[line].action.expectation().and_then(|expectation| expectation.within);
        within.unwrap_or(self.scenario.cluster.client_deadline)
    }

    /// Called after a line has run. Starts the wait that the line needs, or moves on to the next line. `leader` is the
    /// member that led just before the line ran.
    pub(super) fn on_line_performed(&mut self, line: usize, leader: Option<NodeId>) {
        let action = &self.scenario.plan[line].action;
        if let Some(reason) = self.outcome.skipped.get(&line).filter(|_| self.scenario.is_script()) {
            return self.report_violation(Oracle::Assertion, format!("\"{action}\" has no effect: {reason}"));
        }
        if action.targets_by_role() {
            self.script.earlier_leader = leader;
        }
        self.script.ends_at =
            self.script.ends_at.max(self.now() + action.total_duration() + self.election_timeouts(REACTION_TIMEOUTS));
        match action {
            Action::Wait(wait) => self.add_wait(Some(line), wait.time, Awaited::Deadline),
            Action::ExpectLeader(assertion) => self.add_wait(
                Some(line),
                assertion.leaders.within.unwrap_or(Nanos::ZERO),
                Awaited::Leader(assertion.leaders),
            ),
            Action::Client { client, expect: Some(expectation), .. } if action.watch().is_some() => {
                match expectation.within {
                    Some(limit) => self.add_wait(Some(line), limit, Awaited::Watch),
                    None => self.script.watches.push((line, *client)),
                }
            }
            request if request.client().is_some() => {}
            _ => self.queue_next_line(line + 1),
        }
    }

    /// The entry of the history for an operation, if it has one.
    fn history_entry(&self, client: u8, number: u32) -> Option<&history::Operation> {
        let position = self.records.iter().rposition(|record| (record.client, record.number) == (client, number))?;
        self.history.operations().get(position)
    }

    pub(super) fn on_recorded_operation_ended(&mut self, client: u8, number: u32) {
        if let Some(observed) =
            self.history_entry(client, number).map(|operation| Observed::of_history(&operation.outcome))
        {
            self.script.on_operation_ended(client, number, &observed);
        }
    }

    /// Ends the waits whose event has happened.
    pub(super) fn advance_script(&mut self) {
        while self.outcome.violation.is_none()
            && let Some(position) = self.script.waits.iter().position(|wait| self.has_happened(&wait.awaited))
        {
            self.end_wait(position);
        }
    }

    /// Called at [`Script::deadline`], after all events of that time. Returns whether the safety phase continues.
    pub(super) fn on_script_deadline(&mut self) -> bool {
        let now = self.now();
        self.script.ends_at = self.script.ends_at.max(now);
        if let Some(position) = self.script.waits.iter().position(|wait| wait.deadline <= now) {
            self.end_wait(position);
        } else if !self.script.waits.is_empty() {
            self.report_violation(Oracle::Assertion, format!("the script takes longer than {TIME_MAX}"));
        } else if let Some((line, client)) = self.script.watches.pop() {
            self.add_wait(Some(line), self.election_timeouts(ELECTION_TIMEOUTS), Awaited::CaughtUp(client));
        } else if let Some(line) = self.script.awaited_watches.pop() {
            self.report_watch_assertion(line);
        } else if mem::take(&mut self.script.needs_final_reads) {
            self.read_planned_keys();
        } else {
            self.script.is_active = false;
            self.record_missing_effects();
            if self.scenario.is_script()
                && let Some(text) = first_ineffective_line(&self.scenario, &self.outcome)
            {
                self.report_violation(Oracle::Assertion, format!("a line {text}"));
            }
        }
        self.script.is_active || self.outcome.violation.is_some()
    }

    /// Heals the cluster and reads the keys of the plan. Without these reads, a lost write could pass unnoticed.
    fn read_planned_keys(&mut self) {
        let keys: BTreeSet<Vec<u8>> = self.scenario.planned_keys().map(<[u8]>::to_vec).collect();
        if !keys.is_empty() {
            self.plan.clear();
            self.heal_nodes(
                self.processes.iter().filter(|process| !process.is_spare).map(|process| process.id).collect(),
            );
            self.resume_client(0);
        }
        for key in keys.into_iter().take(FINAL_READS_MAX) {
            self.await_operation(None, 0);
            self.submit_operation(0, Operation::served_by_leader(vec![StoreCommand::Get(key)]), Origin::Plan);
        }
    }

    fn has_happened(&self, awaited: &Awaited) -> bool {
        let leader = self.resolve_target(Target::Leader, None);
        match awaited {
            Awaited::NextLine { needs_leader } => !needs_leader || leader.is_some(),
            Awaited::Deadline | Awaited::Watch => false,
            Awaited::CaughtUp(client) => {
                !self.workloads.iter().any(|workload| workload.has_lagging_watch(self, *client))
            }
            Awaited::Leader(leaders) => leaders.holds(leader, self.script.earlier_leader),
            Awaited::Operation { outcome, .. } => outcome.is_some(),
        }
    }

    fn end_wait(&mut self, position: usize) {
        self.script.ends_at = self.script.ends_at.max(self.now());
        let Wait { line, awaited, .. } = self.script.waits.remove(position);
        let Some(line) = line else {
            if !matches!(awaited, Awaited::Operation { outcome: Some(Observed { is_ok: true, .. }), .. }) {
                self.report_violation(
                    Oracle::Liveness,
                    "the cluster serves no reads, although all machines and links work again".into(),
                );
            }
            return;
        };
        let action = self.scenario.plan[line].action.clone();
        match (&awaited, action.expectation()) {
            (Awaited::NextLine { .. }, _) => return self.run_plan_line(line, None),
            (Awaited::Watch, _) => return self.report_watch_assertion(line),
            (Awaited::CaughtUp(_), _) => return self.script.awaited_watches.push(line),
            (Awaited::Leader(_), _) => {
                let leader = self.resolve_target(Target::Leader, None).map_or("no member".into(), |id| id.to_string());
                self.report_assertion(&action, self.has_happened(&awaited), &format!("{leader} leads"));
            }
            (Awaited::Operation { client, number, outcome }, Some(expectation)) if action.watch().is_none() => {
                let holds = expectation.result.holds(outcome.as_ref());
                let mut fact = describe(outcome.as_ref());
                if !holds && let Some(write) = self.missed_write(*client, *number, &expectation.result) {
                    fact += &format!(", although \"{write}\" was acknowledged earlier");
                }
                self.report_assertion(&action, holds, &fact);
            }
            _ => {}
        }
        self.queue_next_line(line + 1);
    }

    fn report_watch_assertion(&mut self, line: usize) {
        let action = self.scenario.plan[line].action.clone();
        let observed = self.workloads.iter().find_map(|workload| workload.observed_watch_output(self, line));
        let holds = action.expectation().is_none_or(|expectation| expectation.result.holds(observed.as_ref()));
        let fact = match observed {
            None => "the watch has not begun".into(),
            Some(Observed { text, .. }) if text.is_empty() => "the watch has printed nothing".into(),
            Some(Observed { text, .. }) => format!("the watch has printed {}", quote(&text)),
        };
        self.report_assertion(&action, holds, &fact);
    }

    /// Reports the result of an assertion. `fact` describes what was observed.
    fn report_assertion(&mut self, assertion: &Action, holds: bool, fact: &str) {
        self.outcome.checks.count(Oracle::Assertion);
        match holds {
            true => self.trace(TraceEvent::Remark(format!("As expected, {fact}."))),
            false => self.report_violation(Oracle::Assertion, format!("\"{assertion}\" is false: {fact}")),
        }
    }

    /// The last write to a key that was acknowledged before a read of that key began, if that write justifies the
    /// expectation. The violation names the write, so that shrinking keeps it. Otherwise every lost write would shrink
    /// to a read of a key that nobody has written.
    fn missed_write(&self, client: u8, number: u32, expected: &Expected) -> Option<StoreCommand> {
        let read = self.history_entry(client, number)?;
        let history::StoreCommand::Get { key } = read.request.last()? else { return None };
        let mut earlier =
            self.history.operations().iter().rev().filter(|operation| operation.deadline() < read.began.event);
        let (write, _) = earlier.find_map(|operation| {
            let Outcome::Done { answers, .. } = &operation.outcome else { return None };
            operation.request.iter().zip(answers).find(|(command, reply)| command.key() == Some(key) && reply.changed())
        })?;
        match (write, expected) {
            (
                history::StoreCommand::Put { value, .. } | history::StoreCommand::Cas { value, .. },
                Expected::Value(expected),
            ) => (value.0 == *expected).then(|| StoreCommand::Put(key.0.to_vec(), expected.clone())),
            (history::StoreCommand::Delete { .. }, Expected::Missing) => Some(StoreCommand::Delete(key.0.to_vec())),
            _ => None,
        }
    }
}

fn describe(observed: Option<&Observed>) -> String {
    let Some(Observed { result, text, .. }) = observed else { return "the request has no reply in time".into() };
    match (result, &text[..]) {
        (Expected::Ok, b"OK") => "the request is acknowledged".into(),
        (Expected::NotDone, b"") => "the request fails without effect".into(),
        (Expected::Unknown, b"") => "the client gives up, and the outcome is unknown".into(),
        (Expected::Missing, _) => "the key is missing".into(),
        (Expected::Value(value), b"OK") => format!("the reply is {}", quote(value)),
        _ => format!("the reply is {}", quote(text)),
    }
}

#[cfg(test)]
mod tests;
