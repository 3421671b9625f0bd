//! The interface between the world and its workloads.
//!
//! A *workload* is a kind of simulated client, together with the oracles that check what it receives. It has three
//! parts:
//! - A [`Workload`] has no data. The world calls it at the start and the end of a run, and for each [`WorldEvent`].
//! - A [`WorkloadState`] holds the clients and oracles of one run.
//! - Each [`Step`] is an item that the workload has put into the event queue.
//!
//! The world stores the state, and the workload borrows it with [`World::state_mut`]. The reason is that calls are
//! reentrant: a workload steps a node, and the node's reply reaches the same workload before that step returns.
//!
//! The oracles of a workload see all events of the world in [`WorkloadState::observe`]. The workload passes them what
//! its own clients receive by calling [`World::check`].

use super::{
    World,
    event_queue::{Handle, SchedulingClass},
    scheduled::{IncarnationNumber, Scheduled},
    trace_event::MessageId,
};
use crate::{
    oracles::WorkloadState,
    scenario::{Action, Scenario, assertion::Observed},
};
use iosdb_core::{
    Caller, ConnectionId, Input, Nanos, NodeId, NodeSet, Time, client::ClientOutput, message::ClientResponse,
};
use std::{any::Any, fmt::Debug};

/// A kind of simulated client. Apart from `name`, `create` and `owns_key`, the world calls a workload only in runs for
/// which `create` has returned a state.
pub trait Workload: Sync {
    /// The name by which [`Scenario::required_workloads`] refers to the workload.
    fn name(&self) -> &'static str;

    /// Returns `None` if the scenario does not use the workload.
    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>>;

    /// Schedules the first steps. The members and the native clients exist by now.
    fn start(&self, _world: &mut World) {}

    /// Called for each event of the world.
    fn on_event(&self, _world: &mut World, _event: WorldEvent<'_>) {}

    /// Called after a run without a violation, for the last checks.
    fn finish(&self, _world: &mut World) {}

    /// Whether only this workload writes the key. The history for the linearizability check omits such keys. The world
    /// calls this for all registered workloads.
    fn owns_key(&self, _key: &[u8]) -> bool {
        false
    }

    // ---- For the liveness phase.

    /// Whether the workload still sends new requests. The members only have to catch up once it has stopped.
    fn is_sending(&self, _world: &World) -> bool {
        false
    }

    /// The number of requests so far that are not in the history. The limit on the number of messages must allow for
    /// them.
    fn extra_requests(&self, _world: &World) -> u64 {
        0
    }

    /// Describes the work that must finish before the liveness phase can end.
    fn unfinished_work(&self, _world: &World) -> Option<String> {
        None
    }

    /// The additional time that the workload needs in the liveness phase.
    fn recovery_time(&self, _world: &World) -> Nanos {
        Nanos::ZERO
    }

    // ---- For workloads that use the native clients.

    /// Handles an output of a native client. Returns false if it does not belong to a request or watch of the workload.
    fn on_client_output(&self, _world: &mut World, _client: u8, _output: &ClientOutput) -> bool {
        false
    }

    /// Whether the workload has a watch that must end before the client reports that it is closed.
    fn has_open_watch(&self, _world: &World, _client: u8) -> bool {
        false
    }

    /// The caller of a write, if it matters to the workload. Otherwise, the world chooses one.
    fn caller_of_write(&self, _world: &World, _request: &[u8]) -> Option<Caller> {
        None
    }

    // ---- For workloads that run lines of the plan.

    /// Runs the line at this position of the plan, and returns whether it had an effect. Returns `None` if the workload
    /// does not handle this kind of action.
    fn run_line(&self, _world: &mut World, _line: usize, _action: &Action) -> Option<bool> {
        None
    }

    /// What the watch of a line has received so far. `None` if the workload does not know that watch.
    fn observed_watch_output(&self, _world: &World, _line: usize) -> Option<Observed> {
        None
    }

    /// Whether a watch of the client has not yet received all of its events.
    fn has_lagging_watch(&self, _world: &World, _client: u8) -> bool {
        false
    }

    // ---- For workloads that speak another protocol than the native one.

    /// Sends the operation at this position of the history. Returns false to leave that to the native client.
    fn send_operation(&self, _world: &mut World, _position: usize) -> bool {
        false
    }

    /// Whether the workload has sent the operation at this position of the history, and still waits for its outcome.
    fn awaits_operation(&self, _world: &World, _position: usize) -> bool {
        false
    }

    /// Requests a membership change of the plan. Returns false to leave that to the simulated operator.
    fn change_members(&self, _world: &mut World, _add: NodeSet, _remove: NodeSet) -> bool {
        false
    }

    /// The sizes of the tables in a member's gateway, for the oracles that look for leaks.
    fn gateway_sizes(&self, _world: &World, _id: NodeId) -> Vec<(&'static str, usize)> {
        Vec::new()
    }

    /// Closes all connections of a member's gateway when the run is over. Returns its last inputs for the node.
    fn close_gateway(&self, _world: &mut World, _id: NodeId) -> Vec<Input> {
        Vec::new()
    }
}

/// Something that has happened in the world, and to which a workload may react. In contrast, an
/// [`Event`](crate::oracles::Event) goes to oracles, which cannot change the run.
#[derive(Clone, Copy, Debug)]
#[rustfmt::skip]
pub enum WorldEvent<'a> {
    /// The oracles of progress have just sampled the cluster.
    Sampled,
    /// Clients must now finish their work. For example, they release their locks.
    WorkMustEnd,
    /// The stable members have repaired themselves, so clients may send requests again.
    SilenceEnded,
    /// The calm phase is about to begin. It measures failovers with native clients only.
    BeforeCalmPhase,
    /// The calm phase has begun, and the native clients run again.
    CalmPhaseBegan,

    /// The node has completed an orderly shutdown. `MemberExiting` follows.
    MemberShutDown(NodeId),
    /// The member's process is about to exit.
    MemberExiting { id: NodeId, is_power_loss: bool },
    MemberResumed(NodeId),
    /// The member's clock has jumped or changed its rate, so deadlines on that clock are due at other times.
    MemberClockChanged(NodeId),
    /// The simulated operator has sent the requests of an `inspect` line to the member.
    Inspected(NodeId),
    /// The node has sent the operator the description or a block of a snapshot.
    SnapshotResponse { id: NodeId, response: &'a ClientResponse },
    /// The node responds on a connection of its gateway.
    GatewayResponse { id: NodeId, connection: ConnectionId, response: &'a ClientResponse },
    /// The node closes a connection of its gateway.
    GatewayConnectionClosed { id: NodeId, connection: ConnectionId },
    /// The member's client table has evicted a client of the gateway.
    GatewayClientEvicted { id: NodeId, connection: ConnectionId },

    /// A new process of the client is ready for requests, at the start of the run or after a restart.
    ClientStarted(u8),
    /// The client begins an orderly shutdown. `ClientExiting` follows once it is closed.
    ClientClosing(u8),
    /// The client's process exits. The oracles have not been told yet.
    ClientExiting(u8),
    /// The client has a new process, so the requests of the old one will never complete.
    ClientRestarted(u8),
    /// All connections of the client break.
    ClientDisconnected(u8),
    ClientResumed(u8),
    /// A response is about to be passed to the native client.
    ResponseArriving { client: u8, connection: ConnectionId },
}

/// An item that a workload has put into the event queue.
pub trait Step: Debug {
    /// Identifies the step in the run's digest: a number for its kind that no other item uses, and two details.
    fn fingerprint(&self) -> (u64, u64, u64);

    /// The link and the id of the message, if the step is the arrival of one. It then waits while the link is clogged.
    fn message(&self) -> Option<((u8, u8), MessageId)> {
        None
    }

    /// The client and its incarnation, if the step belongs to the process of a native client. Such a step waits while
    /// the client is paused, and is dropped if the process has exited.
    fn client(&self) -> Option<(u8, IncarnationNumber)> {
        None
    }

    /// Executes the step when it is due.
    fn run(self: Box<Self>, world: &mut World);
}

/// The workloads that a world can run, in the order in which it calls them. The default has those of the store.
#[derive(Clone)]
pub struct Registry(pub(crate) Vec<&'static dyn Workload>);

impl Registry {
    /// Adds a workload. It is called before those that are already registered.
    #[must_use]
    pub fn with(mut self, workload: &'static dyn Workload) -> Self {
        self.0.insert(0, workload);
        self
    }

    /// The name of a workload that the scenario needs, and that is not registered.
    fn first_missing_workload(&self, scenario: &Scenario) -> Option<&'static str> {
        scenario.required_workloads().find(|name| !self.contains(name))
    }

    pub(super) fn owns_key(&self, key: &[u8]) -> bool {
        self.0.iter().any(|workload| workload.owns_key(key))
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|workload| workload.name() == name)
    }
}

/// The registered workloads, and the state of those that the current run uses.
#[derive(Default)]
pub(super) struct Workloads {
    pub registry: Registry,
    active: Vec<&'static dyn Workload>,
    pub states: Vec<Box<dyn WorkloadState>>,
}

impl Workloads {
    pub fn new(registry: Registry) -> Self {
        Self { registry, ..Self::default() }
    }

    pub fn reset(&mut self, scenario: &Scenario) {
        self.active.clear();
        self.states.clear();
        for workload in &self.registry.0 {
            if let Some(state) = workload.create(scenario) {
                self.active.push(*workload);
                self.states.push(state);
            }
        }
    }

    /// The workloads of the current run.
    pub fn iter(&self) -> impl Iterator<Item = &'static dyn Workload> {
        self.active.iter().copied()
    }
}

pub(super) fn find_state<S: WorkloadState>(states: &mut [Box<dyn WorkloadState>]) -> &mut S {
    let found = states.iter_mut().find_map(|state| (&mut **state as &mut dyn Any).downcast_mut());
    found.expect("the run uses the workload")
}

impl World {
    pub fn registry(&self) -> &Registry {
        &self.workloads.registry
    }

    /// The state of a workload. Panics if the run does not use the workload.
    pub fn state<S: WorkloadState>(&self) -> &S {
        let mut states = self.workloads.states.iter();
        states.find_map(|state| (&**state as &dyn Any).downcast_ref()).expect("the run uses the workload")
    }

    /// Like [`World::state`], but mutable.
    pub fn state_mut<S: WorkloadState>(&mut self) -> &mut S {
        find_state(&mut self.workloads.states)
    }

    /// Schedules a step of a workload.
    pub fn schedule_step(&mut self, due_at: Time, step: impl Step + 'static) -> Handle {
        self.queue.put(due_at, SchedulingClass::Ready, Scheduled::Workload(Box::new(step)))
    }

    /// A client with its current incarnation, for [`Step::client`].
    pub fn client_process(&self, client: u8) -> (u8, IncarnationNumber) {
        (client, self.clients[usize::from(client)].incarnation)
    }

    /// Panics if the run needs a workload that is not registered, because the run would otherwise pass without testing
    /// anything. Reporting a violation is not enough, because a scenario may expect one.
    pub(super) fn check_required_workloads(&self) {
        if let Some(name) = self.workloads.registry.first_missing_workload(&self.scenario) {
            panic!(
                "the scenario needs the workload {name}, which is not registered in this simulator; \
                 replay it with the `sim` binary"
            );
        }
    }

    pub(super) fn notify_workloads(&mut self, event: WorldEvent<'_>) {
        self.for_each_workload(|workload, world| workload.on_event(world, event));
    }

    pub(super) fn for_each_workload(&mut self, mut call: impl FnMut(&dyn Workload, &mut World)) {
        for position in 0..self.workloads.active.len() {
            call(self.workloads.active[position], self);
        }
    }

    /// Offers a task to one workload after the other, until one accepts it. Returns false if none does.
    pub(super) fn offer_to_workloads(&mut self, mut accept: impl FnMut(&dyn Workload, &mut World) -> bool) -> bool {
        (0..self.workloads.active.len()).any(|position| accept(self.workloads.active[position], self))
    }

    /// Lets the first workload that handles `action` run it. Returns whether the line had an effect.
    pub(super) fn run_line_in_workload(&mut self, line: usize, action: &Action) -> bool {
        let mut positions = 0..self.workloads.active.len();
        let has_effect = positions.find_map(|position| self.workloads.active[position].run_line(self, line, action));
        has_effect.expect("a workload runs each line that the world does not")
    }

    pub(super) fn gateway_sizes(&self, id: NodeId) -> Vec<(&'static str, usize)> {
        self.workloads.iter().flat_map(|workload| workload.gateway_sizes(self, id)).collect()
    }
}
