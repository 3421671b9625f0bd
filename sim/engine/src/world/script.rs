//! Runs what only people write: lines that follow each other, and assertions.
//!
//! A line that takes time leaves a [`Wait`]. When that is over, the line's assertion is checked, and the next line gets
//! its turn if it has no condition. Every wait has a deadline, and the safety phase lasts until the last one is over.

use super::{World, client::Origin, trace_event::TraceEvent};
use crate::{
    oracle::Oracle,
    outcome::first_ineffective_line,
    scenario::{
        Action, Condition, Operation, Target, Verb,
        assertion::{Expected, Leaders},
        check::TIME_MAX,
        words::word_of,
    },
};
use iosdb_checker::history::{self, Outcome};
use iosdb_core::{NodeId, Span, Time};
use std::{collections::BTreeSet, mem};

/// How long a line without a condition waits for a leader, in election timeouts.
const ELECTION_TIMEOUTS: u64 = 20;
/// How long the run goes on after a line, in election timeouts, so that the cluster can react.
const REACTION_TIMEOUTS: u64 = 4;
/// The number of keys that are read at the end of an unsafe run.
const FINAL_READS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Script {
    /// False in every run of a seed.
    pub is_active: bool,
    waits: Vec<Wait>,
    /// The earliest end of the safety phase.
    ends_at: Time,
    /// The member that led when a fault last named a role.
    earlier_leader: Option<NodeId>,
    needs_final_reads: bool,
}

struct Wait {
    /// The position in the plan; `None` for a request that the simulator adds.
    line: Option<usize>,
    deadline: Time,
    awaited: Awaited,
}

enum Awaited {
    /// The line is next, and has not acted yet.
    Turn {
        needs_leader: bool,
    },
    Deadline,
    Leader(Leaders),
    Operation {
        client: u8,
        number: u32,
        outcome: Option<Outcome>,
    },
}

impl Script {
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
            needs_final_reads: is_unsafe && self.subject.is_none(),
            ..Script::default()
        };
        self.give_turn(0);
    }

    fn wait(&mut self, line: Option<usize>, limit: Span, awaited: Awaited) {
        self.script.waits.push(Wait { line, deadline: self.now() + limit, awaited });
    }

    fn give_turn(&mut self, line: usize) {
        if let Some(next) = self.scenario.plan.get(line).filter(|next| next.condition == Condition::Next) {
            let needs_leader = line == 0 || next.action.names_role();
            self.wait(Some(line), self.timeouts(ELECTION_TIMEOUTS), Awaited::Turn { needs_leader });
        }
    }

    /// Makes a line wait for the operation that the client begins next.
    pub(super) fn await_operation(&mut self, line: Option<usize>, client: u8) {
        if self.script.is_active {
            let number = self.clients[usize::from(client)].operations_begun + 1;
            self.wait(line, self.time_limit(line), Awaited::Operation { client, number, outcome: None });
        }
    }

    /// How long a line waits for its request.
    pub(super) fn time_limit(&self, line: Option<usize>) -> Span {
        let within = line.and_then(|line| self.scenario.plan[line].action.expectation()?.within);
        within.unwrap_or(self.scenario.cluster.client_deadline)
    }

    /// `leader` led just before the line acted.
    pub(super) fn on_line_performed(&mut self, line: usize, leader: Option<NodeId>) {
        let action = &self.scenario.plan[line].action;
        if let Some(why) = self.outcome.skipped.get(&line).filter(|_| self.scenario.is_script()) {
            return self.report_violation(Oracle::Assertion, format!("\"{action}\" has no effect: {why}"));
        }
        if action.names_role() {
            self.script.earlier_leader = leader;
        }
        self.script.ends_at = self.script.ends_at.max(self.now() + action.length() + self.timeouts(REACTION_TIMEOUTS));
        match action {
            Action::Wait(wait) => self.wait(Some(line), wait.time, Awaited::Deadline),
            Action::ExpectLeader(it) => {
                self.wait(Some(line), it.leaders.within.unwrap_or(Span::ZERO), Awaited::Leader(it.leaders))
            }
            request if request.client().is_some() => {}
            _ => self.give_turn(line + 1),
        }
    }

    /// The entry of the history for an operation. A request for a lock has none.
    fn recorded(&self, client: u8, number: u32) -> Option<&history::Operation> {
        let position = self.records.iter().rposition(|it| (it.client, it.number) == (client, number))?;
        self.history.operations().get(position)
    }

    pub(super) fn on_awaited_operation_ended(&mut self, client_id: u8, ended: u32, is_done: bool) {
        let result = self.recorded(client_id, ended).map_or_else(|| lock_outcome(is_done), |it| it.outcome.clone());
        for wait in &mut self.script.waits {
            if let Awaited::Operation { client, number, outcome } = &mut wait.awaited
                && (*client, *number) == (client_id, ended)
            {
                *outcome = Some(result.clone());
            }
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

    /// Called at [`Script::deadline`], after all events of that time. Returns whether the safety phase goes on.
    pub(super) fn on_script_deadline(&mut self) -> bool {
        let now = self.now();
        self.script.ends_at = self.script.ends_at.max(now);
        if let Some(position) = self.script.waits.iter().position(|wait| wait.deadline <= now) {
            self.end_wait(position);
        } else if !self.script.waits.is_empty() {
            self.report_violation(Oracle::Assertion, format!("the script takes longer than {TIME_MAX}"));
        } else if mem::take(&mut self.script.needs_final_reads) {
            self.read_planned_keys();
        } else {
            self.script.is_active = false;
            if self.scenario.is_script()
                && let Some(text) = first_ineffective_line(&self.scenario, &self.outcome)
            {
                self.report_violation(Oracle::Assertion, format!("a line {text}"));
            }
        }
        self.script.is_active || self.outcome.violation.is_some()
    }

    /// Without these reads, a lost write could pass unnoticed.
    fn read_planned_keys(&mut self) {
        let keys: BTreeSet<Vec<u8>> = self.scenario.planned_keys().map(<[u8]>::to_vec).collect();
        for key in keys.into_iter().take(FINAL_READS_MAX) {
            self.await_operation(None, 0);
            self.submit_operation(0, Operation::by_leader(vec![Verb::Get(key)]), Origin::Plan);
        }
    }

    fn has_happened(&self, awaited: &Awaited) -> bool {
        let leader = self.resolve(Target::Leader, None);
        match awaited {
            Awaited::Turn { needs_leader } => !needs_leader || leader.is_some(),
            Awaited::Deadline => false,
            Awaited::Leader(leaders) => leaders.holds(leader, self.script.earlier_leader),
            Awaited::Operation { outcome, .. } => outcome.is_some(),
        }
    }

    fn end_wait(&mut self, position: usize) {
        self.script.ends_at = self.script.ends_at.max(self.now());
        let Wait { line: Some(line), awaited, .. } = self.script.waits.remove(position) else { return };
        let action = self.scenario.plan[line].action.clone();
        match (&awaited, action.expectation()) {
            (Awaited::Turn { .. }, _) => return self.run_plan_line(line, None),
            (Awaited::Leader(_), _) => {
                let leader = self.resolve(Target::Leader, None).map_or("no member".into(), |id| id.to_string());
                self.conclude(&action, self.has_happened(&awaited), &format!("{leader} leads"));
            }
            (Awaited::Operation { client, number, outcome }, Some(expectation)) => {
                let (holds, mut fact) = (expectation.result.holds(outcome.as_ref()), describe(outcome.as_ref()));
                if !holds && let Some(write) = self.missed_write(*client, *number, &expectation.result) {
                    fact += &format!(", although \"{write}\" was acknowledged before");
                }
                self.conclude(&action, holds, &fact);
            }
            _ => {}
        }
        self.give_turn(line + 1);
    }

    fn conclude(&mut self, assertion: &Action, holds: bool, fact: &str) {
        self.outcome.checks.count(Oracle::Assertion);
        match holds {
            true => self.trace(TraceEvent::Remark(format!("As expected, {fact}."))),
            false => self.report_violation(Oracle::Assertion, format!("\"{assertion}\" is false: {fact}")),
        }
    }

    /// The last acknowledged write before a read of its key, if it justifies the expectation. A violation names it, so
    /// shrinking keeps it. Otherwise every lost write would shrink to a read of a key that nobody has written.
    fn missed_write(&self, client: u8, number: u32, expected: &Expected) -> Option<Verb> {
        let read = self.recorded(client, number)?;
        let history::Verb::Get { key } = read.request.last()? else { return None };
        let mut earlier = self.history.operations().iter().rev().filter(|it| it.deadline() < read.began.event);
        let (write, _) = earlier.find_map(|operation| {
            let Outcome::Done { answers, .. } = &operation.outcome else { return None };
            operation.request.iter().zip(answers).find(|(verb, answer)| verb.key() == Some(key) && answer.changed())
        })?;
        match (write, expected) {
            (history::Verb::Put { value, .. } | history::Verb::Cas { value, .. }, Expected::Value(expected)) => {
                (value.0 == *expected).then(|| Verb::Put(key.0.to_vec(), expected.clone()))
            }
            (history::Verb::Delete { .. }, Expected::Missing) => Some(Verb::Delete(key.0.to_vec())),
            _ => None,
        }
    }
}

pub(super) fn lock_outcome(is_done: bool) -> Outcome {
    if is_done {
        Outcome::Done { revision: None, answers: vec![history::Answer::Unrecorded] }
    } else {
        Outcome::NotDone
    }
}

fn describe(outcome: Option<&Outcome>) -> String {
    match outcome.map(Expected::of) {
        None | Some(Expected::Fail) => "the request has no answer in time".into(),
        Some(Expected::Ok) => "the request is acknowledged".into(),
        Some(Expected::NotDone) => "the request is not done".into(),
        Some(Expected::Unknown) => "the client gives up, and the outcome is unknown".into(),
        Some(Expected::Missing) => "the key is missing".into(),
        Some(Expected::Value(value)) => format!("the answer is \"{}\"", word_of(&value).trim_matches('"')),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Oracle, world::run};

    #[test]
    fn true_assertions_pass() {
        for text in [
            "cluster members=5\npartition leader follower c0 | rest\nc0 put k a expect fail\nexpect leader new",
            "at 1s c0 put k a\nat 1s partition leader | rest for=1s\nat 2s c0 get k expect a",
            "c0 lock x\nc1 lock x expect fail within=1s\nc1 lock y expect ok\nc0 unlock x\nc1 lock x expect ok",
            "c0 lock x ttl=1s\ncrash c0\nc1 lock x expect ok\nc1 put k a\nc1 count expect 1",
            "c0 put account/a 1\nc0 put guarded 2\nc0 put guarded 1\nc1 count expect 2",
            "unsafe\ndisk sync=off\nc0 put k a\ncrash all for=1s\nc1 get k expect a",
        ] {
            let outcome = run(&text.parse().unwrap());
            assert_eq!(outcome.violation, None, "{text}");
            assert_eq!(outcome.checks.get(Oracle::Assertion), text.matches("expect").count() as u64, "{text}");
        }
    }

    #[test]
    fn false_assertions_and_idle_lines_are_violations() {
        for (text, fact) in [
            ("c0 put k a\nc0 get k expect b", "the answer is \"a\""),
            ("c0 put k a expect fail", "is acknowledged"),
            ("c0 put k a within=1ms", "no answer in time"),
            ("c0 cas k a b expect ok", "the answer is \"false\""),
            ("pause c0\nc0 get k expect missing", "no answer in time"),
            ("crash leader power\nexpect leader within=10ms", "no member leads"),
            ("crash follower\nexpect leader new within=1s", " leads"),
            ("restart n0", "the member is running"),
            ("lie n0", "add the line \"unsafe\""),
            ("c0 unlock x", "has not asked for the lock"),
            ("after c0.1 c1 get k expect a", "never happened"),
        ] {
            let violation = run(&text.parse().unwrap()).violation.expect(text);
            assert!(violation.oracle == Oracle::Assertion && violation.text.contains(fact), "{text}: {violation}");
        }
    }

    #[test]
    fn an_unsafe_run_fails_without_an_assertion() {
        for (lines, oracle) in [
            ("c0 put k a\ncrash all power for=1s", Oracle::Linearizability),
            ("c0 lock x ttl=60s\ncrash all power for=1s\nc1 lock x", Oracle::Lock),
            ("c0 lock x ttl=60s\ncrash all power for=1s\nc1 get k", Oracle::Read),
        ] {
            let violation = run(&format!("unsafe\ndisk sync=off\n{lines}").parse().unwrap()).violation.expect(lines);
            assert_eq!(violation.oracle, oracle, "{violation}");
        }
    }
}
