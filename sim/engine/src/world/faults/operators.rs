//! Requests that no simulated client sends: operator requests, and invalid requests that a member must reject.

use super::{Fault, Occurrence};
use crate::{
    coverage::CoveragePoint,
    oracle::Oracle,
    oracles::Kind,
    outcome::Counter,
    scenario::{SizeLimits, faults::Inspect},
    world::{World, client::OperationRecord, client_driver::OPERATOR_CONNECTION, workload::WorldEvent},
};
use bytes::Bytes;
use iosdb_checker::history::Outcome;
use iosdb_core::{
    Index, Input, Nanos, NodeId, Sequence, SessionId,
    message::{Admin, Body, ClientRequest, ClientResponse, ReadMode, Rejection, RequestKey},
};
use iosdb_store::{Operation, encode_list};

/// The tag (request id) that all requests for a leadership transfer use.
pub(super) const TRANSFER_TAG: u64 = 0;
/// The tag of a read whose key is exactly as long as the limit allows.
const LONGEST_KEY_TAG: u64 = 14;
/// A session id that is never used, because sessions are registered at index 1 or later.
const UNUSED_SESSION: SessionId = SessionId { index: Index::ZERO, position: 0 };

impl Fault for Inspect {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &mut world.processes[usize::from(occurrence.node().0)];
        if !process.is_running() || process.paused {
            return false;
        }
        // A real member decides this from the statistics of its allocator, which a simulated one lacks.
        process.node.as_mut().expect("the member is running").defragment();
        world.outcome.counters.count(Counter::Inspections);
        let limits = world.scenario.cluster.size_limits;
        let mut requests = inspection_requests(limits);
        // With the default limits, these requests would have megabytes.
        if limits != SizeLimits::default() {
            requests.extend(requests_at_size_limits(limits));
        }
        requests.extend(world.duplicate_writes());
        for request in requests {
            world.send_operator_request(occurrence.node(), request);
        }
        world.notify_workloads(WorldEvent::Inspected(occurrence.node()));
        true
    }
}

/// Builds the requests of an inspection: queries about the member, and invalid requests. Their tags (request ids)
/// differ from the tags of leadership transfers and configuration changes.
fn inspection_requests(limits: SizeLimits) -> Vec<ClientRequest> {
    let session = UNUSED_SESSION;
    let long_key_read = encode_list(&[Operation::get(&vec![b'k'; limits.key_bytes + 1])]).into();
    vec![
        ClientRequest::new(1, Body::Hello),
        ClientRequest::new(2, Admin::Status),
        ClientRequest::new(3, Admin::Report),
        ClientRequest::new(4, Body::Members),
        ClientRequest::new(12, Admin::Membership),
        ClientRequest::new(13, Admin::ClusterQuery(iosdb_core::message::Topic::Top)),
        ClientRequest::new(5, Body::KeepAlive { session }),
        ClientRequest::new(6, Body::Close { session }),
        ClientRequest::new(7, Body::Read { mode: ReadMode::Leader, payload: Bytes::from_static(b"nonsense") }),
        ClientRequest::new(8, Body::Read { mode: ReadMode::Leader, payload: long_key_read }),
    ]
}

/// Builds a read of the longest valid key, a read that is too long as a whole, and a write whose value is too long.
fn requests_at_size_limits(limits: SizeLimits) -> [ClientRequest; 3] {
    let read = |tag, payload| ClientRequest::new(tag, Body::Read { mode: ReadMode::Stale, payload });
    let longest_key = vec![b'k'; limits.key_bytes];
    let reads = vec![Operation::get(&longest_key); limits.request_bytes / limits.key_bytes + 1];
    let long_write = Body::Write {
        session: UNUSED_SESSION,
        sequence: Sequence(1),
        acked: Sequence(0),
        timeout: Nanos::FOREVER,
        payload: encode_list(&[Operation::put(b"k", &vec![b'v'; limits.value_bytes + 1])]).into(),
    };
    [
        read(LONGEST_KEY_TAG, encode_list(&[Operation::get(&longest_key)]).into()),
        read(15, encode_list(&reads).into()),
        ClientRequest::new(0, long_write),
    ]
}

impl World {
    /// Sends an operator's request to a member. The operator ignores most responses, but the oracles still check them.
    pub fn send_operator_request(&mut self, node: NodeId, request: ClientRequest) {
        // A plan line triggered by an earlier request may have stopped the process.
        if !self.processes[usize::from(node.0)].is_running() {
            return;
        }
        let Some(request) = self.round_trip(request) else { return };
        self.observe_request(node, OPERATOR_CONNECTION, &request);
        self.emit(Kind::OperatorRequested);
        self.step_node(node, Input::Client { connection: OPERATOR_CONNECTION, request }, None);
    }

    /// Handles a response to the operator: records the outcome of a leadership transfer, or continues a backup. All of
    /// the operator's reads but one are invalid, so a read result is a violation.
    pub(in crate::world) fn on_operator_response(&mut self, node: NodeId, response: &ClientResponse) {
        let point = match response {
            // A service other than the store might accept the read.
            ClientResponse::Read { .. } if self.system_under_test.is_some() => return,
            ClientResponse::Read { tag: LONGEST_KEY_TAG, .. } => return,
            ClientResponse::Rejected {
                request: RequestKey::Tag(LONGEST_KEY_TAG),
                rejection: Rejection::TooLarge { .. },
            } => return self.report_violation(Oracle::Read, format!("{node} rejects a key that is within the limit")),
            // A member checks the size of a write before it proposes it, and the session only when it executes it.
            ClientResponse::Rejected {
                request: RequestKey::Write(UNUSED_SESSION, _),
                rejection: Rejection::Expired,
            } if self.system_under_test.is_none() => {
                return self.report_violation(Oracle::Model, format!("{node} admits a value that exceeds the limit"));
            }
            ClientResponse::Read { .. } => {
                return self.report_violation(Oracle::Read, format!("{node} evaluates an invalid read"));
            }
            ClientResponse::Done { tag: TRANSFER_TAG } => CoveragePoint::TransferDone,
            ClientResponse::Rejected { request: RequestKey::Tag(TRANSFER_TAG), rejection } => match rejection {
                Rejection::NoTransfer(_) => CoveragePoint::TransferRefused,
                Rejection::Deposed { .. } => CoveragePoint::TransferTimedOut,
                _ => return,
            },
            ClientResponse::Snapshot { .. } | ClientResponse::SnapshotBlock { .. } => {
                return self.notify_workloads(WorldEvent::SnapshotResponse { id: node, response });
            }
            _ => return,
        };
        self.outcome.coverage.insert(point);
    }

    /// Builds duplicates of the first and the last acknowledged write. Each duplicate must get the same reply as the
    /// original write, or be rejected.
    fn duplicate_writes(&self) -> Vec<ClientRequest> {
        let operations = self.history.operations().iter();
        let is_done = |operation: &iosdb_checker::history::Operation| matches!(operation.outcome, Outcome::Done { .. });
        let records = self.records.iter().zip(operations).filter(|(_, operation)| is_done(operation));
        let mut writes = records.filter_map(|(OperationRecord { key, request, .. }, _)| {
            let (session, sequence) = (*key)?;
            Some(ClientRequest::new(
                0,
                Body::Write {
                    session,
                    sequence,
                    acked: Sequence(0),
                    timeout: Nanos::FOREVER,
                    payload: request.clone(),
                },
            ))
        });
        let first = writes.next();
        let last = writes.last();
        first.into_iter().chain(last).collect()
    }
}
