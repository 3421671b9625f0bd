//! The probes of a fleet: each machine sends requests to its own node, so every cluster and both sides of a partition
//! get some. The oracles of the fleet judge the responses.

use super::FleetStep;
use crate::{
    outcome::Counter,
    scenario::check::OPERATIONS_MAX,
    world::{
        World,
        trace_event::{Origin, TraceEvent},
    },
};
use iosdb_checker::history::Outcome;
use iosdb_core::{
    ConnectionId, Input, Nanos, NodeId, Sequence, Time,
    message::{Body, ClientRequest, ClientResponse, ReadMode},
};
use iosdb_store::{Keys, Operation, Watch, encode_list};

const WATCH_CREDIT_BYTES: u32 = 1000;
/// Each probe has its own connection. Their ids are far above those of the scenario's clients.
const FIRST_CONNECTION: u64 = 1 << 40;
/// Only probes write keys with this prefix, and nobody deletes them.
pub const PROBE_PREFIX: &str = "probe/";

pub fn is_probe(connection: ConnectionId) -> bool {
    connection.0 >= FIRST_CONNECTION && !connection.is_local()
}

impl World {
    /// Sends a read to the node. If the node leads or is in quarantine, also registers a session, in order to write a
    /// new key.
    pub(super) fn read_and_write(&mut self, machine_id: NodeId) {
        let Some(node) = self.node_at(machine_id) else { return };
        let is_quarantined = node.quarantine().is_some();
        let leads = node.leader() == Some(node.id());
        let mode = match self.fleet.probe_count % 2 {
            _ if is_quarantined => ReadMode::Stale,
            0 if self.scenario.cluster.options.participant_read => ReadMode::Participant,
            _ => ReadMode::Leader,
        };
        let payload = encode_list(&[Operation::get(PROBE_PREFIX.as_bytes())]).into();
        self.begin_probe(machine_id, Body::Read { mode, payload });
        if leads || is_quarantined {
            self.begin_probe(machine_id, Body::Register);
        }
        // A client of the abandoned cluster resumes its watch here.
        if let Some(seen) = self.revision_of_abandoned_cluster(machine_id) {
            let payload = Watch::new(Keys::ALL).to_bytes();
            self.begin_probe(machine_id, Body::Watch { from: seen.next(), credit: WATCH_CREDIT_BYTES, payload });
        }
    }

    fn begin_probe(&mut self, machine_id: NodeId, body: Body) {
        self.fleet.probe_count += 1;
        self.outcome.operations += 1;
        self.send_probe_request(machine_id, ConnectionId(FIRST_CONNECTION + self.fleet.probe_count), body);
    }

    pub(super) fn send_probe_request(&mut self, machine_id: NodeId, connection: ConnectionId, body: Body) {
        // A line of the plan may have stopped the node during the previous probe.
        if self.node_at(machine_id).is_some() {
            let request = ClientRequest::new(self.now().0, body);
            self.observe_request(machine_id, connection, &request);
            self.step_node(machine_id, Input::Client { connection, request }, None);
        }
    }

    pub(in crate::world) fn on_probe_response(
        &mut self,
        machine_id: NodeId,
        connection: ConnectionId,
        response: &ClientResponse,
    ) {
        let number = connection.0 - FIRST_CONNECTION;
        let key = format!("{PROBE_PREFIX}{number}");
        if let ClientResponse::Registered { .. } | ClientResponse::Written { .. } | ClientResponse::Read { .. } =
            response
        {
            self.check_acknowledgement(machine_id);
        }
        match *response {
            ClientResponse::Registered { session, .. } => {
                let write = Body::Write {
                    session,
                    sequence: Sequence(1),
                    acked: Sequence(0),
                    timeout: Nanos::FOREVER,
                    payload: encode_list(&[Operation::put(key.as_bytes(), b"v")]).into(),
                };
                let step = FleetStep::ProbeRequest { connection, body: Box::new(write) };
                return self.schedule_fleet_step(Nanos::ZERO, machine_id, step);
            }
            ClientResponse::Written { revision, .. } => {
                self.trace_write(OPERATIONS_MAX + number as u32, format!("put {key} v, at {machine_id}"));
                self.check_write(machine_id, key, revision);
                self.check_guarantees_of_write(machine_id, revision);
            }
            ClientResponse::Read { tag, .. } => self.check_read(machine_id, Time(tag)),
            ClientResponse::Events { .. } => return self.report_resumed_watch(machine_id),
            ClientResponse::Rejected { .. } => return self.outcome.counters.count(Counter::AllNotDone),
            _ => return,
        }
        self.outcome.counters.count(Counter::AllReplied);
    }

    fn trace_write(&mut self, number: u32, request: String) {
        if self.scenario.cluster.clients > 0 {
            let client = 0;
            let outcome = Outcome::Done { revision: None, answers: Vec::new() };
            self.trace(TraceEvent::OperationBegan {
                client,
                number,
                request,
                origin: Origin::Workload,
                needs_quorum: true,
            });
            self.trace(TraceEvent::OperationEnded { client, number, outcome, reason: Some("OK".into()) });
        }
    }
}
