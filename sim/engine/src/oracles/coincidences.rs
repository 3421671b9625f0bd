//! Finds the [coincidences](crate::coverage::coincidences) of a run. It checks nothing.
//!
//! Rare events are recorded when they happen. Whenever a piece of work ends or makes progress, it is paired with the
//! rare events of its member since it began. A workload does the same for the calls that wait in a gateway.

use super::{Event, Kind};
use crate::{
    coverage::{
        coincidences::{PendingWork, RareEvent},
        sometimes,
    },
    scenario::{GATEWAY_REQUEST_TIMEOUT, LOCK_QUEUE_PREFIX, Scenario},
};
use iosdb_core::{
    ConnectionId, Index, Input, LeaseId, Nanos, NodeEvent, NodeId, Output, StepDown, Time,
    journal::SnapshotMeta,
    message::{Admin, Body, ClientRequest, ClientResponse, PeerMessage, ReadMode, RequestKey},
};
use iosdb_store::{Keys, List, Operation, Watch};

/// The longest timeout of the product, which is that of an unused token.
const LONGEST_TIMEOUT: Nanos = Nanos::secs(600);

pub struct Coincidences(Vec<MemberWork>);

#[derive(Default)]
struct MemberWork {
    requests: Vec<PendingRequest>,
    /// The connections whose clients take no responses.
    blocked_connections: Vec<ConnectionId>,
    /// The last block that the member has served: the index of its snapshot, its number, and the time.
    served_block: Option<(Index, u64, Time)>,
    /// The feature level after the member's latest batch.
    level: Option<u32>,
    unavailable_since: Option<Time>,
    is_quarantined: bool,
}

struct PendingRequest {
    connection: ConnectionId,
    key: RequestKey,
    work: PendingWork,
    since: Time,
    /// The member that a write is forwarded to.
    leader: Option<NodeId>,
}

impl Coincidences {
    pub fn new(scenario: &Scenario) -> Self {
        Self((0..scenario.cluster.nodes).map(|_| MemberWork::default()).collect())
    }

    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) {
        match event.kind {
            Kind::Stepped { id, outputs, .. } => self.member(id).on_step(event, id, outputs),
            Kind::StepBegins { id, input: &Input::FlowControl { connection, open }, .. } => {
                self.member(id).on_flow_control(connection, open)
            }
            Kind::RequestReceived { id, connection, request } => {
                self.member(id).on_request(event, id, connection, request)
            }
            Kind::Replied { id, connection, response } => self.member(id).on_response(event, id, connection, response),
            Kind::Broadcast { from, message: PeerMessage::SnapshotChunk { meta, number, .. } } => {
                self.member(from).on_block(event, from, meta, *number)
            }
            Kind::ConnectionClosed { id, connection } => {
                self.member(id).end_requests(event, id, |request| request.connection == connection)
            }
            Kind::MemberExiting(id) => {
                self.member(id).end_requests(event, id, |_| true);
                *self.member(id) = MemberWork::default();
            }
            _ => {}
        }
    }

    fn member(&mut self, id: NodeId) -> &mut MemberWork {
        &mut self.0[usize::from(id.0)]
    }
}

impl MemberWork {
    #[inline]
    fn on_step(&mut self, event: &Event<'_>, id: NodeId, outputs: &[Output]) {
        for output in outputs {
            let Output::Event(node_event) = output else { continue };
            let rare_event = match *node_event {
                NodeEvent::StateDropped { .. } => RareEvent::DropsState,
                NodeEvent::Installed { .. } => RareEvent::ReplacesState,
                NodeEvent::SteppedDown { reason: StepDown::Transferred, .. } => RareEvent::HandsOver,
                NodeEvent::Entered { .. } => RareEvent::EntersEpoch,
                NodeEvent::Applied { level, .. } if self.level.replace(level).is_some_and(|old| old < level) => {
                    RareEvent::RaisesVersion
                }
                NodeEvent::LimitReached(_) | NodeEvent::DiskFull { .. } | NodeEvent::Shed => RareEvent::ReachesLimit,
                _ => continue,
            };
            event.tally().rare_events.record(id, rare_event, event.now);
        }
        let Some(node) = event.cluster.node(id) else { return };
        let was_quarantined = std::mem::replace(&mut self.is_quarantined, node.quarantine().is_some());
        if self.is_quarantined && !was_quarantined {
            event.tally().rare_events.record(id, RareEvent::Quarantine, event.now);
        }
        match (self.unavailable_since, node.unavailability().is_some()) {
            (None, true) => {
                self.unavailable_since = Some(event.now);
                event.tally().rare_events.record(id, RareEvent::BecomesUnavailable, event.now);
            }
            (Some(since), false) => {
                self.unavailable_since = None;
                let outage =
                    if event.scenario.workload.etcd.clients > 0 { event.now.since(since) } else { Nanos::ZERO };
                sometimes!(event.tally(), OutageOutlastsGateway, outage > GATEWAY_REQUEST_TIMEOUT);
                sometimes!(event.tally(), OutageOutlastsAllTimeouts, outage > LONGEST_TIMEOUT);
            }
            _ => {}
        }
    }

    fn on_flow_control(&mut self, connection: ConnectionId, is_open: bool) {
        self.blocked_connections.retain(|other| *other != connection);
        self.blocked_connections.extend((!is_open).then_some(connection));
    }

    fn on_block(&mut self, event: &Event<'_>, id: NodeId, meta: &SnapshotMeta, number: u64) {
        let previous_block = self.served_block.replace((meta.index, number, event.now));
        if let Some((index, previous_number, since)) = previous_block
            && (index, previous_number + 1) == (meta.index, number)
        {
            event.tally().record_pending_work(id, PendingWork::Download, since);
        }
    }

    fn on_request(&mut self, event: &Event<'_>, id: NodeId, connection: ConnectionId, request: &ClientRequest) {
        let key = request.key();
        let mut add =
            |work, leader| self.requests.push(PendingRequest { connection, key, work, since: event.now, leader });
        match &request.body {
            Body::Read { .. } if self.blocked_connections.contains(&connection) => add(PendingWork::HeldRead, None),
            Body::Read { mode: ReadMode::Leader | ReadMode::Participant, .. } => add(PendingWork::Read, None),
            Body::Write { payload, .. } => {
                let is_forwarded = event.member(id).led_view.is_none();
                let leader = if is_forwarded { event.leader() } else { None };
                if is_forwarded {
                    add(PendingWork::ForwardedWrite, leader);
                }
                if iosdb_store::is_refresh(payload) && refreshes_expiring_lease(event, id, payload) {
                    add(PendingWork::LateRefresh, leader);
                }
            }
            Body::Watch { payload, .. } if is_watch_of_lock(payload) => add(PendingWork::LockWaiter, None),
            Body::Unwatch => self.end_requests(event, id, |other| (other.connection, other.key) == (connection, key)),
            Body::Admin(Admin::SnapshotBlock { meta, number }) => self.on_block(event, id, meta, *number),
            _ => {}
        }
    }

    fn on_response(&mut self, event: &Event<'_>, id: NodeId, connection: ConnectionId, response: &ClientResponse) {
        let key = response.key();
        let is_its_request = |request: &PendingRequest| (request.connection, request.key) == (connection, key);
        match response {
            ClientResponse::Progress { .. } => {}
            ClientResponse::Events { from, next, payload, .. } => {
                let work = PendingWork::WatchInRevision;
                self.end_requests(event, id, |request| is_its_request(request) && request.work == work);
                if from == next && !payload.is_empty() {
                    self.requests.push(PendingRequest { connection, key, work, since: event.now, leader: None });
                }
            }
            _ => self.end_requests(event, id, is_its_request),
        }
    }

    fn end_requests(&mut self, event: &Event<'_>, id: NodeId, has_ended: impl Fn(&PendingRequest) -> bool) {
        for PendingRequest { work, since, leader, .. } in self.requests.extract_if(.., |request| has_ended(request)) {
            [id].into_iter().chain(leader).for_each(|member| event.tally().record_pending_work(member, work, since));
        }
    }
}

fn is_watch_of_lock(payload: &[u8]) -> bool {
    let first_key = |(Keys::One(key) | Keys::Between(key, _) | Keys::From(key))| key;
    Watch::from_bytes(payload).is_some_and(|watch| <[u8]>::starts_with(first_key(watch.keys), LOCK_QUEUE_PREFIX))
}

fn refreshes_expiring_lease(event: &Event<'_>, id: NodeId, payload: &[u8]) -> bool {
    let Some(node) = event.cluster.node(id) else { return false };
    let mut expiring = event.model().model.state().leases_expiring_by(node.leader_time() + event.election_timeouts(1));
    expiring.any(|(lease, ..)| {
        let refreshes_it = |leases: List<'_, LeaseId>| leases.items().any(|refreshed| refreshed == lease);
        List::new(payload)
            .items()
            .any(|operation| matches!(operation, Operation::Refresh { leases } if refreshes_it(leases)))
    })
}
