//! The final check of a run: whether the clients' history is linearizable.
//!
//! First the checker tries the order in which requests took effect, as the ghost saw it. If this order respects real
//! time, and replaying it on the model gives the responses that the clients received, the history is linearizable. This
//! proof is cheap. If the replay fails, the checker searches for an order, using only the clients' observations. A few
//! percent of the runs skip the replay, and also search without the revisions in the responses, because those would
//! reveal the order.

use super::{Event, Kind, Verdict, view::Origin};
use crate::{
    choice::Stream,
    describe::format_for_violation,
    oracle::{Oracle, Violation},
    outcome::Counter,
    system_under_test::{ClientOperation, ServiceUnderTest, Step},
};
use iosdb_checker::{
    Illegal, Verdict as Checked, check, check_with_linearization_order,
    history::{self, CommandReply},
    picture, search,
};
use iosdb_core::{Index, NodeEvent, NodeId, Output, Time, client::ExecutionMode, service::Service};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Probability, per million, that a run is checked without knowledge of the execution order.
const BLACK_BOX_PPM: u32 = 30_000;
/// The step limit of the search without revisions, because a longer search would cost more than the run itself. If the
/// limit is reached, the check with revisions decides alone.
const SEARCH_STEPS_MAX: u64 = 50_000;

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
        let verdict = if event.choose().chance(BLACK_BOX_PPM, Stream::Sample, &[2]) {
            match search(event.cluster.history(), SEARCH_STEPS_MAX) {
                illegal @ Checked::Illegal(_) => illegal,
                searched => {
                    event.tally().counters.add(Counter::Searched, searched.is_ok().into());
                    check(event.cluster.history())
                }
            }
        } else {
            let executed = self.execution_order(event);
            check_with_linearization_order(event.cluster.history(), &executed)
        };
        match verdict {
            Checked::Ok { .. } => {}
            Checked::Illegal(illegal) => {
                let text = match event.scenario.is_handwritten() {
                    true => describe_briefly(event, &illegal),
                    false => illegal.describe(event.cluster.history()),
                };
                return event.violation(Oracle::Linearizability, text);
            }
            Checked::Unknown { .. } => event.tally().counters.count(Counter::Undecided),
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

    /// The operations that took effect, in log order. Each is given by its position in the history.
    fn execution_order(&self, event: &Event<'_>) -> Vec<usize> {
        let executed = executed_writes(event).into_iter().map(|(_, position)| position);
        if !event.scenario.has_unrecorded_writes() {
            return executed.collect();
        }
        let records = event.cluster.records();
        let outside = (0..records.len()).filter(|position| matches!(records[*position].origin, Origin::Outside(_)));
        // The sort is stable, so a write from outside the history stays before the operations that only saw its
        // revision.
        let mut order: Vec<usize> = outside.chain(executed).collect();
        order.sort_by_cached_key(|position| match records[*position].origin {
            Origin::Outside(revision) => Some(revision),
            _ => Some(event.model().writes.get(&records[*position].key?)?.result.as_ref()?.0),
        });
        order
    }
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
    use crate::oracles::fixture::{Fixture, violated_oracle_of};
    use history::{Data, Metadata, Outcome, StoreCommand};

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
}
