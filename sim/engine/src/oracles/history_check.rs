//! The final check of a run: whether the clients' history is linearizable.
//!
//! In every run, the checker verifies the order in which requests took effect, as the ghost saw it. If this order
//! respects real time, and replaying it on the model gives the responses that the clients received, the history is
//! linearizable. That takes a single pass, so the history of a correct cluster is always decided. Only if the replay
//! fails does the checker look for another order, or for a few operations that contradict each other. That search may
//! exhaust its budget, and the run is then *undecided*.
//!
//! A few percent of the runs also get a *blind* search, which knows neither the log nor the revisions in the responses.
//! It is a second opinion that does not depend on the ghost. It can reject a history, but need not finish.

use super::{Event, Kind, Verdict, view::Origin};
use crate::{
    choice::Stream,
    describe::format_for_violation,
    oracle::{Oracle, Violation},
    outcome::Counter,
    system_under_test::{ClientOperation, ServiceUnderTest, Step},
};
use iosdb_checker::{
    Illegal, Layer, Verdict as Checked, check_with_linearization_order,
    history::{self, CommandReply},
    picture, search,
};
use iosdb_core::{Index, NodeEvent, NodeId, Output, Time, client::ExecutionMode, service::Service};
use iosdb_store::Reply;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Probability, per million, that a run gets a blind search.
const BLIND_SEARCH_PPM: u32 = 30_000;
/// The step limit of the blind search, because a longer search would cost more than the run itself.
const BLIND_SEARCH_STEPS_MAX: u64 = 50_000;

pub struct HistoryCheck {
    /// The service that the members run, if it is not the store.
    pub system_under_test: Option<Arc<ServiceUnderTest>>,
    /// The version to which the leader has raised the new cluster, before any request of a client.
    pub first_version: Option<u32>,
}

impl HistoryCheck {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            Kind::RunEnded => self.check_history(event),
            Kind::Stepped { id, outputs, .. } if self.system_under_test.is_some() && self.first_version.is_none() => {
                self.record_first_version(event, id, outputs);
                Ok(())
            }
            Kind::OperationEnded { position, outcome, is_readable: false } => {
                let client = event.cluster.records()[position].client;
                let text = format!(
                    "c{client} got a reply that the store cannot have produced: {}",
                    format_for_violation(&outcome)
                );
                event.violation(Oracle::Linearizability, text)
            }
            _ => Ok(()),
        }
    }

    /// Only a leader can use a session in the batch that opens it, because no client knows its id by then.
    fn record_first_version(&mut self, event: &Event<'_>, id: NodeId, outputs: &[Output]) {
        for output in outputs {
            if let Output::Event(NodeEvent::Executed { index, session, .. }) = output
                && session.index == *index
            {
                self.first_version = event.cluster.node(id).map(|node| node.service().version());
            }
        }
    }

    /// Checks the history of a run that has no other violation.
    fn check_history(&self, event: &Event<'_>) -> Verdict {
        event.count_check(Oracle::Linearizability);
        if let Some(system_under_test) = &self.system_under_test {
            return self.check_system_under_test(event, system_under_test);
        }
        check_log_order(event, &execution_order(event))?;
        if event.choose().chance(BLIND_SEARCH_PPM, Stream::Sample, &[2]) {
            search_blindly(event)?;
        }
        Ok(())
    }

    /// Compares all responses with the model of the service, if the service has a model.
    fn check_system_under_test(&self, event: &Event<'_>, system_under_test: &ServiceUnderTest) -> Verdict {
        let operations = event.cluster.history().operations().iter().zip(event.cluster.records());
        let calls = operations.map(|(operation, record)| ClientOperation {
            client: record.client,
            number: record.number,
            is_read: record.execution_mode != ExecutionMode::Write,
            request: &record.request,
            text: operation.request[0].key().map_or(&[], |key| &key.0),
            began: operation.began.event,
            ended: operation.deadline(),
            reply: match &operation.outcome {
                history::Outcome::Done { answers, .. } => answers.first().map(reply_of),
                history::Outcome::NotDone | history::Outcome::Unknown => None,
            },
            is_rejected: operation.outcome == history::Outcome::NotDone,
        });
        if let Err(text) =
            system_under_test.check(&calls.collect::<Vec<_>>(), &executed_steps(event), self.first_version)
        {
            return event.violation(Oracle::Linearizability, text);
        }
        Ok(())
    }
}

/// Checks a history of the store, given the positions of the operations that took effect, in log order.
fn check_log_order(event: &Event<'_>, executed: &[usize]) -> Verdict {
    match check_with_linearization_order(event.cluster.history(), executed) {
        Checked::Ok { layer: Layer::ReportedOrder, .. } => {}
        Checked::Ok { .. } => event.tally().counters.count(Counter::Reordered),
        Checked::Illegal(illegal) => return report_illegal(event, &illegal),
        Checked::Unknown { .. } => event.tally().counters.count(Counter::Undecided),
    }
    Ok(())
}

fn search_blindly(event: &Event<'_>) -> Verdict {
    match search(event.cluster.history(), BLIND_SEARCH_STEPS_MAX) {
        Checked::Ok { .. } => event.tally().counters.count(Counter::Searched),
        Checked::Illegal(illegal) => return report_illegal(event, &illegal),
        Checked::Unknown { .. } => {}
    }
    Ok(())
}

fn report_illegal(event: &Event<'_>, illegal: &Illegal) -> Verdict {
    let text = match event.scenario.is_handwritten() {
        true => describe_briefly(event, illegal),
        false => illegal.describe(event.cluster.history()),
    };
    event.violation(Oracle::Linearizability, text)
}

/// The operations on the store that took effect, in log order. Each is given by its position in the history.
///
/// A request that the store rejects, for example because of a limit, is in the log but takes no effect. The checker's
/// model does not know those limits, so the request is left out. The oracle `model` checks that the rejection is right.
fn execution_order(event: &Event<'_>) -> Vec<usize> {
    let records = event.cluster.records();
    let result_of = |position: usize| event.model().writes.get(&records[position].key?)?.result.as_ref();
    let is_rejected =
        |position| result_of(position).is_some_and(|(_, reply)| matches!(Reply::decode(reply), Ok(Reply::Rejected(_))));
    let logged = executed_writes(event).into_iter().map(|(_, position)| position);
    let executed = logged.filter(|position| !is_rejected(*position));
    if !event.scenario.has_unrecorded_writes() {
        return executed.collect();
    }
    let outside = (0..records.len()).filter(|position| matches!(records[*position].origin, Origin::Outside(_)));
    // The sort is stable, so a write from outside the history stays before the operations that only saw its revision.
    let mut order: Vec<usize> = outside.chain(executed).collect();
    order.sort_by_cached_key(|position| match records[*position].origin {
        Origin::Outside(revision) => Some(revision),
        _ => result_of(*position).map(|(revision, _)| *revision),
    });
    order
}

/// For each write that has been executed, in log order: its log index, and its position in the history.
fn executed_writes(event: &Event<'_>) -> Vec<(Index, usize)> {
    let keyed =
        event.cluster.records().iter().enumerate().filter_map(|(position, record)| Some((record.key?, position)));
    let by_key: BTreeMap<_, usize> = keyed.collect();
    let order = event.ghost.execution_order();
    order
        .iter()
        .filter_map(|request| Some((request.index, *by_key.get(&(request.session, request.sequence))?)))
        .collect()
}

/// What the service has executed, in log order: each advance of log time, and each write.
fn executed_steps(event: &Event<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut writes = executed_writes(event).into_iter().peekable();
    let mut previous_time = Time::ZERO;
    for (index, log_time) in event.ghost.log_times() {
        if std::mem::replace(&mut previous_time, log_time) < log_time {
            steps.push(Step { index, write: None, log_time });
        }
        while let Some((_, position)) = writes.next_if(|(write_index, _)| *write_index == index) {
            steps.push(Step { index, write: Some(position), log_time });
        }
    }
    steps
}

/// Describes a non-linearizable history in one line. Operations have the same names as in the explanation of a run.
fn describe_briefly(event: &Event<'_>, illegal: &Illegal) -> String {
    let describe = |position: &usize| {
        let record = &event.cluster.records()[*position];
        let operation = &event.cluster.history().operations()[*position];
        let revision = match operation.outcome {
            history::Outcome::Done { revision: Some(revision), .. } => format!(" @ revision {revision}"),
            _ => String::new(),
        };
        format!("c{}.{} ({}{revision})", record.client, record.number, picture::label(operation))
    };
    let operations: Vec<String> = BTreeSet::from_iter(&illegal.operations).into_iter().map(describe).collect();
    format!("no single store could have given these replies: {}", operations.join(", "))
}

fn reply_of(reply: &CommandReply) -> &[u8] {
    match reply {
        CommandReply::Value { value, .. } => &value.0,
        other => unreachable!("{other:?} is not a reply of this service"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        choice::Chooser,
        oracles::fixture::{Fixture, violated_oracle_of},
        scenario::Scenario,
        world::World,
    };
    use history::{Data, History, Metadata, Outcome, StoreCommand};

    #[test]
    fn history_check_detects_unwritten_value() {
        for (value, expected) in [("a", None), ("b", Some(Oracle::Linearizability))] {
            let mut fixture = Fixture::new("");
            let data = |text: &str| Data(text.to_string().into());
            let put = fixture.history.invoke(1, 0, vec![StoreCommand::Put { key: data("k"), value: data("a") }]);
            let replies = vec![CommandReply::Written { modified: Some(1) }];
            fixture.history.end(2, put, Outcome::Done { revision: Some(1), answers: replies });
            let get = fixture.history.invoke(3, 0, vec![StoreCommand::Get { key: data("k") }]);
            let metadata = Some(Metadata { created: 1, modified: 1, version: 1 });
            let replies = vec![CommandReply::Value { value: data(value), metadata }];
            fixture.history.end(4, get, Outcome::Done { revision: Some(1), answers: replies });
            let verdict =
                HistoryCheck { system_under_test: None, first_version: None }.observe(&fixture.event(Kind::RunEnded));
            assert_eq!(violated_oracle_of(verdict), expected);
            assert_eq!(fixture.tally.borrow().checks.get(Oracle::Linearizability), 1);
        }
    }

    /// Records a linearizable history that is too hard for a search, and returns the order of its writes. Half of the
    /// deletions with an unknown outcome take effect, and only the last read shows which.
    fn record_ambiguous_history(history: &mut History) -> Vec<usize> {
        const KEYS: u64 = 40;
        let key = |number: u64| Data(format!("k{number:02}").into());
        let mut order = Vec::new();
        for number in 1..=KEYS {
            let put = history.invoke(0, 0, vec![StoreCommand::Put { key: key(number), value: key(number) }]);
            let answers = vec![CommandReply::Written { modified: Some(number) }];
            history.end(0, put, Outcome::Done { revision: Some(number), answers });
            order.push(put);
        }
        for number in 1..=KEYS {
            let delete = history.invoke(0, number, vec![StoreCommand::Delete { key: key(number) }]);
            if number.is_multiple_of(2) {
                order.push(delete);
            }
        }
        let get = history.invoke(0, 0, vec![StoreCommand::Get { key: key(0) }]);
        history.end(0, get, Outcome::Done { revision: Some(KEYS + KEYS / 4), answers: vec![CommandReply::Missing] });
        let list = history.invoke(0, 0, vec![StoreCommand::list("k", 100)]);
        let pair =
            |number| (key(number), key(number), Some(Metadata { created: number, modified: number, version: 1 }));
        let answers = vec![CommandReply::List { pairs: (1..=KEYS).step_by(2).map(pair).collect(), more: false }];
        history.end(0, list, Outcome::Done { revision: Some(KEYS + KEYS / 2), answers });
        order
    }

    #[test]
    fn only_a_history_that_the_log_does_not_explain_can_be_undecided() {
        let mut fixture = Fixture::new("");
        let order = record_ambiguous_history(&mut fixture.history);
        let event = fixture.event(Kind::RunEnded);
        let undecided_count = || fixture.tally.borrow().counters.get(Counter::Undecided);
        assert_eq!(check_log_order(&event, &order), Ok(()));
        assert_eq!(search_blindly(&event), Ok(()));
        assert_eq!(undecided_count(), 0);
        assert_eq!(check_log_order(&event, &order[1..]), Ok(()));
        assert_eq!(undecided_count(), 1);
    }

    #[test]
    fn the_log_explains_a_history_with_rejected_writes_in_every_run() {
        // The reply to the second request would be too long, so the store rejects that request, including its put.
        let long_value = "v".repeat(200);
        let lines = format!(
            "cluster reply_bytes=100\nworkload ops=0\nat 200ms c0 put k {long_value}\nat 300ms c0 put a 1; get k\n\
             run 400ms\nliveness off"
        );
        let scenario: Scenario = lines.parse().unwrap();
        let is_searched = |seed: &u64| Chooser::new(*seed).chance(BLIND_SEARCH_PPM, Stream::Sample, &[2]);
        let searched_seed = (0..).find(is_searched).unwrap();
        for seed in [searched_seed, searched_seed + 1] {
            let mut world = World::default();
            let outcome = world.run(&Scenario { seed, ..scenario.clone() });
            assert_eq!(outcome.violation, None);
            assert!(world.history().operations().iter().any(|operation| operation.outcome == Outcome::NotDone));
            let counts = [Counter::Reordered, Counter::Undecided, Counter::Searched]
                .map(|counter| outcome.counters.get(counter));
            assert_eq!(counts, [0, 0, u64::from(is_searched(&seed))]);
        }
    }
}
