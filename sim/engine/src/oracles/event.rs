//! The events that oracles observe.

use super::{
    Verdict,
    availability::Availability,
    health::Injected,
    message_budget::Progress,
    model_check::ModelCheck,
    view::{ClusterView, Member},
};
use crate::{
    choice::Chooser,
    coverage::Coverage,
    oracle::{Checks, Oracle, Violation},
    oracles::ghost::Ghost,
    outcome::Counters,
    scenario::{Action, Scenario, faults::Writes},
};
use bytes::Bytes;
use iosdb_core::{
    Capacity, Change, ConnectionId, Fault, Index, Input, Nanos, NodeConfig, NodeEvent, NodeId, NodeSet, OpenError,
    Output, Time,
    client::{self, ClientInput, ClientOutput},
    journal::Recovered,
    message::{ClientRequest, ClientResponse, PeerMessage, Quarantine},
};
use iosdb_store::recipes::End;
use std::cell::{RefCell, RefMut};

/// Something that has happened, and a read-only view of the run at that moment.
#[derive(Clone, Copy)]
pub struct Event<'a> {
    pub kind: Kind<'a>,
    pub now: Time,
    /// Whether faults may still be injected.
    pub is_safety_phase: bool,
    pub scenario: &'a Scenario,
    pub cluster: &'a dyn ClusterView,
    pub ghost: &'a Ghost,
    pub earlier: Earlier<'a>,
    pub tally: &'a RefCell<Tally>,
}

/// The oracles that others build on. Each is present once it has observed the event itself.
#[derive(Clone, Copy, Default)]
pub struct Earlier<'a> {
    pub model: Option<&'a ModelCheck>,
    pub availability: Option<&'a Availability>,
}

/// What the oracles have checked and seen. It goes into the report, and no verdict depends on it.
#[derive(Default)]
pub struct Tally {
    pub checks: Checks,
    pub counters: Counters,
    pub coverage: Coverage,
}

/// A `link` is a pair of the network's endpoints: members first, then clients. `local_time` is on the member's clock.
#[derive(Clone, Copy)]
#[rustfmt::skip]
pub enum Kind<'a> {
    // ---- The run.
    /// The cluster starts from a backup in which `requests` have taken effect. Its log continues after `index`.
    Restored { index: Index, requests: &'a [Bytes] },
    /// Comes a few times in each election timeout. `has_backlog` says whether bytes of a load might be queued.
    Sample { has_backlog: bool },
    /// A quiet period of the workload is about to end. The member's gateway has these sizes.
    Rested { id: NodeId, gateway: &'a [(&'static str, usize)] },
    /// A part of the liveness phase begins.
    WorkBegan(&'a Progress),
    WorkDone(&'a Progress),
    RepairPolled { stable: NodeSet, is_overdue: bool },
    /// After the loss of a zone, a recovery from copies of the other disks has rebuilt the state up to `applied`.
    RebuiltWithout { lost: NodeSet, applied: Index },
    /// The run is over, without a violation so far.
    Ended,

    // ---- Members.
    Starts(NodeId),
    /// `is_expected` says whether the damage that was injected explains what the member has found.
    Opened { id: NodeId, recovered: &'a Recovered, is_expected: bool },
    OpenFailed { id: NodeId, error: &'a OpenError, is_expected: bool },
    RejectedCopyOpened(NodeId),
    Quarantined { id: NodeId, reason: &'a Quarantine, is_rolled_back: bool },
    Fenced { id: NodeId, fault: &'a Fault, injected: Injected },
    ShutDown(NodeId),
    Pauses(NodeId),
    /// The member's process is about to end.
    Stops(NodeId),
    /// A fault hits the member, or has just ended.
    Disturbed(NodeId),
    /// A pause or a slowdown of the member begins or ends.
    Slowed(NodeId),
    /// The bytes of a disk operation take this long, even if the fault that limits the disk ends meanwhile.
    DiskQueued { id: NodeId, delay: Nanos },
    /// A clone of the member `id` greets `peer`.
    CloneGreets { id: NodeId, peer: NodeId, started_at: Time, is_admitted: bool },
    /// A clone of the member `id` has stopped because of a message from `peer`. `is_voter` is true if `peer` is a voter
    /// in the clone's configuration.
    CloneStops { id: NodeId, peer: NodeId, is_voter: bool },
    CapacityAnnounced { id: NodeId, capacity: &'a Capacity },
    StepBegins { id: NodeId, local_time: Time, input: &'a Input },
    /// A crash may yet drop any of the outputs. `unix_ns` is the time of day that the member was told.
    Stepped { id: NodeId, local_time: Time, unix_ns: Option<u64>, outputs: &'a [Output] },
    NodeEvent { id: NodeId, node_event: &'a NodeEvent },
    /// The first member has executed this change of the store.
    Changed(&'a iosdb_store::Event<'a>),
    /// Time for the checks that are too costly for every event.
    Audited { id: NodeId, config: &'a NodeConfig, was_ever_corrupted: bool },
    /// The run is over, and all clients have left. `inputs` tell the node so. The gateway still has these sizes.
    ClientsLeft { id: NodeId, local_time: Time, inputs: &'a [Input], gateway: &'a [(&'static str, usize)] },
    Rotted(NodeId),
    DiskSubmitted { id: NodeId, latency: Nanos },
    /// A disk of limited throughput reads or writes a part of a snapshot.
    SnapshotOnDisk { id: NodeId, bytes: u64 },

    // ---- Links.
    /// Comes once for all receivers, before `Sent`.
    Broadcast { from: NodeId, message: &'a PeerMessage },
    Sent { from: NodeId, to: NodeId, message: &'a PeerMessage, bytes: u64 },
    /// The network has decided when the message arrives, if at all.
    Routed { from: NodeId, to: NodeId, message: &'a PeerMessage, arrives_at: Option<Time>, is_link_full: bool },
    Received { to: NodeId, message: &'a PeerMessage, bytes: u64 },
    LinkDisturbed { from: NodeId, to: NodeId, until: Time },
    /// The member sends or receives a piece of a large message.
    BulkMoved(NodeId),
    Buffered { link: (u8, u8), drained_at: Time },
    Overflowed { link: (u8, u8), queued_bytes: u64, budget: u64 },

    // ---- Requests.
    RequestSent { to: NodeId, bytes: u64 },
    /// Like `Routed`, in either direction. `connections` is the number of connections opened so far.
    ClientFrameRouted { client: u8, member: NodeId, arrives_at: Option<Time>, connections: u64 },
    Requested { id: NodeId, connection: ConnectionId, request: &'a ClientRequest },
    /// An operator's request arrives, directly or through a gateway.
    OperatorRequested,
    ChangeRequested(&'a Change),
    Replied { id: NodeId, connection: ConnectionId, response: &'a ClientResponse },
    /// The member learns that the connection is closed.
    ConnectionClosed { id: NodeId, connection: ConnectionId },

    // ---- Clients.
    ClientRestarted(u8),
    ClientDisturbed { client: u8, until: Time },
    ClientStepBegins { client: u8, input: &'a ClientInput },
    ClientStepped { client: u8, outputs: &'a [ClientOutput] },
    /// `position` is in the history. `is_readable` is false for a reply that cannot be decoded.
    OperationEnded { position: usize, outcome: &'a client::Outcome, is_readable: bool },
    /// A client of either protocol stops waiting for an operation, for whatever reason.
    WaitEnded { position: usize, is_done: bool },

    // ---- Workloads.
    /// An operator has copied a whole snapshot of the member.
    BackupCopied(NodeId),
    /// A client's lock, leadership, permit or observation of an election has ended.
    RecipeEnded { client: u8, end: &'a End },
    /// The kind of the event in a workload's own check. Other oracles never see it.
    Workload,

    // ---- Load.
    LoadBegan(Writes),
    /// A throttle begins or ends.
    RateChanged,
    /// Any fault of the plan begins or ends.
    FaultActed(&'a Action),
    /// `has_fault`: a fault other than a throttle or a stopped member is in effect.
    LoadSample { has_fault: bool },
    ProbeBegan,
}

impl<'a> Event<'a> {
    #[cold]
    pub fn violation(&self, oracle: Oracle, text: String) -> Verdict {
        Err(Violation { oracle, time: self.now, text })
    }

    pub fn count(&self, oracle: Oracle) {
        self.tally().checks.count(oracle);
    }

    pub fn tally(&self) -> RefMut<'a, Tally> {
        self.tally.borrow_mut()
    }

    pub fn choose(&self) -> Chooser {
        Chooser::new(self.scenario.seed)
    }

    /// The duration of `count` election timeouts.
    pub fn timeouts(&self, count: u64) -> Nanos {
        self.scenario.cluster.options.election_timeout.times(count)
    }

    pub fn member(&self, id: NodeId) -> Member<'a> {
        self.cluster.member(id)
    }

    /// All machines, spares included.
    pub fn members(&self) -> impl Iterator<Item = Member<'a>> {
        (0..self.scenario.cluster.nodes).map(|id| self.member(NodeId(id)))
    }

    /// The member that leads the highest view.
    pub fn leader(&self) -> Option<NodeId> {
        self.members().filter_map(|member| Some((member.leading?, member.id))).max().map(|(_, id)| id)
    }

    /// Zero while the member is down.
    pub fn applied(&self, id: NodeId) -> Index {
        self.cluster.node(id).map_or(Index::ZERO, |node| node.applied())
    }

    pub fn model(&self) -> &'a ModelCheck {
        self.earlier.model.expect("an oracle comes after those that it builds on")
    }

    pub fn availability(&self) -> &'a Availability {
        self.earlier.availability.expect("an oracle comes after those that it builds on")
    }
}
