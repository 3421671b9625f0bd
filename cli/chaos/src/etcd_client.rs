//! Sends the workload's requests over etcd's protocol, and translates the responses for the history.

use crate::access::Access;
use bytes::Bytes;
use iosdb::EtcdClient;
use iosdb_checker::history::{CommandReply, Data, Metadata, Outcome, StoreCommand, store::change_count};
use iosdb_core::{Nanos, Revision};
use iosdb_gateway::{
    client::CallError,
    messages::{
        etcdserverpb::{
            Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
            RequestOp, ResponseHeader, TxnRequest, TxnResponse,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
            response_op::Response,
        },
        mvccpb::KeyValue,
    },
};
use iosdb_net::clock::Clock;
use iosdb_store::Keys;
use std::time::Duration;

/// As the start of a range, this is the first possible key. As the end of a range, it means no upper bound.
const UNBOUNDED: Bytes = Bytes::from_static(b"\0");
/// A client moves to the next member after this many calls. Otherwise all clients would end up at the member that has
/// gone longest without a fault.
const CALLS_PER_MEMBER: u64 = 200;
const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// A gRPC client that uses one member at a time, and moves to the next member after an error or many calls.
pub struct FailoverClient {
    access: Access,
    call_count: u64,
    connection: Option<EtcdClient>,
    clock: Clock,
}

impl FailoverClient {
    pub fn new(access: Access) -> Self {
        Self { access, call_count: 0, connection: None, clock: Clock::default() }
    }

    /// Sends a request at most once, because etcd's protocol cannot detect a duplicate. The protocol also does not
    /// guarantee that a failed call had no effect, so the outcome of such a call is unknown.
    pub fn call(&mut self, commands: &[StoreCommand], is_serializable: bool, timeout: Nanos) -> Outcome {
        let Some(mut connection) = self.connection.take().or_else(|| self.connect(timeout)) else {
            return Outcome::NotDone;
        };
        connection.set_timeout(timeout);
        let Ok((header, responses)) = send(&mut connection, commands, is_serializable) else {
            return Outcome::Unknown;
        };
        self.call_count += 1;
        self.connection = (!self.call_count.is_multiple_of(CALLS_PER_MEMBER)).then_some(connection);
        let revision = to_change_count(header.unwrap_or_default().revision);
        let replies =
            commands.iter().zip(&responses).map(|(command, response)| to_command_reply(command, revision, response));
        Outcome::Done { revision: Some(revision), answers: replies.collect() }
    }

    /// Connects to the next member that responds to a linearizable read. Without that read, an outage would fill the
    /// history with writes whose outcome is unknown, and the checker would have to try all of them.
    pub fn connect(&mut self, timeout: Nanos) -> Option<EtcdClient> {
        let deadline = self.clock.now() + timeout;
        while self.clock.now() < deadline {
            self.access.endpoints.rotate_left(1);
            if let Ok(mut connection) = self.access.etcd()
                && connection.revision().is_ok()
            {
                return Some(connection);
            }
            #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
            std::thread::sleep(RECONNECT_DELAY);
        }
        None
    }
}

/// Sends the `commands` of one request. A single command uses its own gRPC method, and several commands are sent as one
/// transaction. Returns one response per command.
fn send(
    connection: &mut EtcdClient,
    commands: &[StoreCommand],
    is_serializable: bool,
) -> Result<(Option<ResponseHeader>, Vec<Response>), CallError> {
    let requests: Vec<Request> = commands.iter().map(|command| to_etcd_request(command, is_serializable)).collect();
    Ok(match &requests[..] {
        [Request::RequestRange(range)] => {
            let response: RangeResponse = connection.call("/etcdserverpb.KV/Range", range)?;
            (response.header, vec![Response::ResponseRange(response)])
        }
        [Request::RequestPut(put)] => {
            let response: PutResponse = connection.call("/etcdserverpb.KV/Put", put)?;
            (response.header, vec![Response::ResponsePut(response)])
        }
        [Request::RequestDeleteRange(delete)] => {
            let response: DeleteRangeResponse = connection.call("/etcdserverpb.KV/DeleteRange", delete)?;
            (response.header, vec![Response::ResponseDeleteRange(response)])
        }
        [Request::RequestTxn(transaction)] => {
            let response: TxnResponse = connection.call("/etcdserverpb.KV/Txn", transaction)?;
            (response.header, vec![Response::ResponseTxn(response)])
        }
        _ => {
            let transaction = TxnRequest { success: to_txn_branch(requests), ..Default::default() };
            let response: TxnResponse = connection.call("/etcdserverpb.KV/Txn", &transaction)?;
            (response.header, response.responses.into_iter().filter_map(|operation| operation.response).collect())
        }
    })
}

fn to_txn_branch(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

fn to_etcd_request(command: &StoreCommand, serializable: bool) -> Request {
    let range = |key: &Bytes| RangeRequest { key: key.clone(), serializable, ..Default::default() };
    let exists = |key: &Data| Request::RequestRange(RangeRequest { keys_only: true, ..range(&key.0) });
    let put = |key: &Data, value: &Data| {
        Request::RequestPut(PutRequest { key: key.0.clone(), value: value.0.clone(), ..Default::default() })
    };
    match command {
        StoreCommand::Get { key } => Request::RequestRange(range(&key.0)),
        StoreCommand::Exists { key } => exists(key),
        StoreCommand::Count => {
            Request::RequestRange(RangeRequest { range_end: UNBOUNDED, count_only: true, ..range(&UNBOUNDED) })
        }
        StoreCommand::List { prefix, limit, from, keys_only } => {
            let range_end = match Keys::with_prefix(&prefix.0, &from.0, &mut Vec::new()) {
                Keys::Between(_, end) => Bytes::copy_from_slice(end),
                _ => UNBOUNDED,
            };
            let from_first_key = range(&prefix.max(from).0);
            Request::RequestRange(RangeRequest {
                range_end,
                limit: i64::from(*limit),
                keys_only: *keys_only,
                ..from_first_key
            })
        }
        StoreCommand::Put { key, value } => put(key, value),
        StoreCommand::Delete { key } => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: key.0.clone(), ..Default::default() })
        }
        StoreCommand::Cas { key, expected, value } => {
            let (target, operand) = match expected {
                Some(expected) => (CompareTarget::Value, TargetUnion::Value(expected.0.clone())),
                None => (CompareTarget::Version, TargetUnion::Version(0)),
            };
            let compare = Compare {
                key: key.0.clone(),
                result: CompareResult::Equal.into(),
                target: target.into(),
                target_union: Some(operand),
                ..Default::default()
            };
            let success = to_txn_branch([put(key, value)]);
            let failure = to_txn_branch([exists(key)]);
            Request::RequestTxn(TxnRequest { compare: vec![compare], success, failure })
        }
        StoreCommand::Append { .. } => unreachable!("the store has no append operation, so the load generates none"),
    }
}

/// Translates a response. If the response does not fit the command, the reply is an error, which the checker rejects.
/// `revision` has already been converted by [`to_change_count`].
fn to_command_reply(command: &StoreCommand, revision: u64, response: &Response) -> CommandReply {
    let modified = |range: &RangeResponse| range.kvs.first().map(|pair| to_change_count(pair.mod_revision));
    let mismatch = || CommandReply::Error(format!("the response does not fit the request: {response:?}"));
    match (command, response) {
        (StoreCommand::Get { .. }, Response::ResponseRange(range)) => match range.kvs.first() {
            Some(pair) => CommandReply::Value { value: Data(pair.value.clone()), metadata: Some(to_metadata(pair)) },
            None => CommandReply::Missing,
        },
        (StoreCommand::Exists { .. }, Response::ResponseRange(range)) => {
            CommandReply::Exists { there: range.count > 0, modified: modified(range) }
        }
        (StoreCommand::Count, Response::ResponseRange(range)) => CommandReply::Count(range.count.cast_unsigned()),
        (StoreCommand::List { .. }, Response::ResponseRange(range)) => {
            let pair = |pair: &KeyValue| (Data(pair.key.clone()), Data(pair.value.clone()), Some(to_metadata(pair)));
            CommandReply::List { pairs: range.kvs.iter().map(pair).collect(), more: range.more }
        }
        (StoreCommand::Put { .. }, Response::ResponsePut(_)) => CommandReply::Written { modified: Some(revision) },
        (StoreCommand::Delete { .. }, Response::ResponseDeleteRange(delete)) => {
            CommandReply::Deleted { found: delete.deleted > 0 }
        }
        (StoreCommand::Cas { .. }, Response::ResponseTxn(transaction)) => {
            match (transaction.succeeded, transaction.responses.first().and_then(|first| first.response.as_ref())) {
                (true, Some(Response::ResponsePut(_))) => CommandReply::Swapped { modified: Some(revision) },
                (false, Some(Response::ResponseRange(range))) => CommandReply::NotSwapped { modified: modified(range) },
                _ => mismatch(),
            }
        }
        _ => mismatch(),
    }
}

fn to_metadata(pair: &KeyValue) -> Metadata {
    let created = to_change_count(pair.create_revision);
    let modified = to_change_count(pair.mod_revision);
    Metadata { created, modified, version: pair.version.cast_unsigned() }
}

/// Converts a revision to the number of changes up to that revision. The checker's history records this number instead
/// of the revision.
fn to_change_count(revision: i64) -> u64 {
    change_count(Revision(revision.cast_unsigned()))
}
