//! Workload operations, sent as etcd calls. They use the same keys as the operations of native clients, and are
//! recorded in the same history.

use super::{
    Driver,
    calls::{Method, Timeout},
    kv::compare_equal,
};
use crate::oracles::Failure;
use bytes::Bytes;
use iosdb_checker::history::{CommandReply, Data, Metadata, Outcome, StoreCommand, store::change_count};
use iosdb_core::{Nanos, Revision};
use iosdb_gateway::messages::{
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare::TargetUnion, request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};
use iosdb_sim::{
    Counter,
    internals::{
        oracles::Kind,
        world::{
            client::{OperationRecord, Origin},
            trace_event::TraceEvent,
        },
    },
};

/// The timeout of an operation that is part of a load or of the liveness phase. It exceeds the gateway's own timeout.
const LONG_TIMEOUT: Nanos = Nanos::secs(8);

/// The `user-agent` header for the operation at this position in the history. The gateway passes the header on to the
/// node, so the simulator can match each write to its session and sequence number.
pub(super) fn user_agent_for_position(position: usize) -> String {
    format!("operation/{position}")
}

/// The inverse of [`user_agent_for_position`].
pub(super) fn position_in_user_agent(agent: &str) -> Option<usize> {
    agent.strip_prefix("operation/")?.parse().ok()
}

fn branch(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

/// The etcd request for one command of an operation, or `None` if etcd has no such request.
fn request_of(command: &StoreCommand, serializable: bool) -> Option<Request> {
    let get = |key: &Data| RangeRequest { key: key.0.clone(), serializable, ..Default::default() };
    let put = |key: &Data, value: &Data| {
        Request::RequestPut(PutRequest { key: key.0.clone(), value: value.0.clone(), ..Default::default() })
    };
    Some(match command {
        _ if command.key().is_some_and(|key| key.0.is_empty()) => return None,
        StoreCommand::Get { key } => Request::RequestRange(get(key)),
        StoreCommand::Exists { key } => Request::RequestRange(RangeRequest { keys_only: true, ..get(key) }),
        StoreCommand::Count => {
            Request::RequestRange(RangeRequest { range_end: "\0".into(), count_only: true, ..get(&"\0".into()) })
        }
        StoreCommand::List { prefix, limit: limit @ 1.., from, keys_only } => {
            let (last_byte, leading_bytes) = prefix.0.split_last()?;
            let range_end = Bytes::from([leading_bytes, &[last_byte.checked_add(1)?]].concat());
            let limit = i64::from(*limit);
            let keys_only = *keys_only;
            Request::RequestRange(RangeRequest { range_end, limit, keys_only, ..get(prefix.max(from)) })
        }
        StoreCommand::Put { key, value } => put(key, value),
        StoreCommand::Delete { key } => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: key.0.clone(), ..Default::default() })
        }
        StoreCommand::Cas { key, expected, value } => {
            let operand = expected
                .as_ref()
                .map_or(TargetUnion::CreateRevision(0), |expected| TargetUnion::Value(expected.0.clone()));
            Request::RequestTxn(TxnRequest {
                compare: vec![compare_equal(key.0.clone(), operand)],
                success: branch([put(key, value)]),
                failure: branch([Request::RequestRange(get(key))]),
            })
        }
        _ => return None,
    })
}

/// The reply that the history records for this etcd response, or `None` if the response has the wrong type. The history
/// stores each revision as a [`change_count`], and `revision` is already in that form.
fn command_reply_of(command: &StoreCommand, revision: u64, response: &Response) -> Option<CommandReply> {
    let changes_at = |revision: i64| change_count(Revision(revision.cast_unsigned()));
    let metadata = |entry: &KeyValue| {
        let version = entry.version.cast_unsigned();
        Some(Metadata { created: changes_at(entry.create_revision), modified: changes_at(entry.mod_revision), version })
    };
    let modified = |entries: &[KeyValue]| entries.first().map(|entry| changes_at(entry.mod_revision));
    Some(match (command, response) {
        (StoreCommand::Get { .. }, Response::ResponseRange(range)) => {
            range.kvs.first().map_or(CommandReply::Missing, |entry| CommandReply::Value {
                value: Data(entry.value.clone()),
                metadata: metadata(entry),
            })
        }
        (StoreCommand::Exists { .. }, Response::ResponseRange(range)) => {
            CommandReply::Exists { there: range.count > 0, modified: modified(&range.kvs) }
        }
        (StoreCommand::Count, Response::ResponseRange(range)) => CommandReply::Count(range.count.cast_unsigned()),
        (StoreCommand::List { .. }, Response::ResponseRange(range)) => {
            let pair = |entry: &KeyValue| (Data(entry.key.clone()), Data(entry.value.clone()), metadata(entry));
            CommandReply::List { pairs: range.kvs.iter().map(pair).collect(), more: range.more }
        }
        (StoreCommand::Put { .. }, Response::ResponsePut(_)) => CommandReply::Written { modified: Some(revision) },
        (StoreCommand::Delete { .. }, Response::ResponseDeleteRange(delete)) => {
            CommandReply::Deleted { found: delete.deleted > 0 }
        }
        (StoreCommand::Cas { .. }, Response::ResponseTxn(reply)) => match reply.responses.first()?.response.as_ref()? {
            Response::ResponseRange(range) => CommandReply::NotSwapped { modified: modified(&range.kvs) },
            _ => CommandReply::Swapped { modified: Some(revision) },
        },
        _ => return None,
    })
}

fn outcome_of(commands: &[StoreCommand], revision: i64, response: &Response) -> Outcome {
    let revision = change_count(Revision(revision.cast_unsigned()));
    let responses = match response {
        Response::ResponseTxn(reply) if commands.len() > 1 => {
            reply.responses.iter().filter_map(|operation| operation.response.as_ref()).collect()
        }
        _ => vec![response],
    };
    let to_reply = |(command, response)| {
        command_reply_of(command, revision, response)
            .unwrap_or_else(|| CommandReply::Error("a response of the wrong type".into()))
    };
    Outcome::Done { revision: Some(revision), answers: commands.iter().zip(responses).map(to_reply).collect() }
}

impl Driver<'_> {
    /// Sends the operation at this position of the history through a gateway. Returns false if the native client has to
    /// send it instead. That happens, for example, in the liveness phase if the leader is not a stable member (one
    /// whose faults have ended). A gateway may be cut off from such a leader, but a native client can always reach it.
    pub(super) fn send_as_etcd_call(&mut self, position: usize) -> bool {
        let OperationRecord { client, origin, .. } = self.world.records[position];
        let timeout = match origin {
            _ if usize::from(client) >= self.state().clients.len() => return false,
            Origin::Plan | Origin::Workload => Timeout::ClientDeadline,
            Origin::Load => Timeout::After(LONG_TIMEOUT),
            Origin::Liveness if !self.world.leader_may_be_cut_off() => Timeout::After(LONG_TIMEOUT),
            _ => return false,
        };
        let operation = &self.world.history.operations()[position];
        let requests: Option<Vec<_>> =
            operation.request.iter().map(|command| request_of(command, operation.stale)).collect();
        let request = match requests {
            None => return false,
            Some(mut requests) if requests.len() == 1 => requests.remove(0),
            Some(requests) => Request::RequestTxn(TxnRequest { success: branch(requests), ..Default::default() }),
        };
        let method = |path| Method { timeout, position: Some(position), ..Method::unary(path) };
        self.call_kv_method(client, request, method, move |driver, reply| {
            driver.complete_etcd_operation(position, reply)
        });
        true
    }

    /// Records the outcome of the operation at this position in the history.
    fn complete_etcd_operation(&mut self, position: usize, reply: Result<(i64, Response), Failure>) {
        let OperationRecord { client, number, origin, .. } = self.world.records[position];
        self.world.clients[usize::from(client)].pending.retain(|other| *other != position);
        let is_denied = reply.as_ref().is_err_and(Failure::is_denial);
        let (counter, outcome, reason) = match reply {
            Ok((revision, response)) => {
                let outcome = outcome_of(&self.world.history.operations()[position].request, revision, &response);
                (Counter::Replied, self.world.change_log.without_other_workloads(outcome), None)
            }
            Err(Failure::Rejected(_, message) | Failure::Error(_, message)) => {
                (Counter::NotDone, Outcome::NotDone, Some(message))
            }
            Err(Failure::Unknown(_, message)) => (Counter::OutcomeUnknown, Outcome::Unknown, Some(message)),
        };
        self.world.outcome.counters.count(counter);
        self.world.emit(Kind::WaitEnded { position, is_done: counter == Counter::Replied });
        let needs_no_retry = counter == Counter::Replied || is_denied;
        if self.world.is_traced() {
            self.world.trace(TraceEvent::OperationEnded { client, number, outcome: outcome.clone(), reason });
        }
        self.world.history.end(self.world.now().0, position, outcome);
        self.world.on_operation_completed(client, number, origin, needs_no_retry);
    }
}
