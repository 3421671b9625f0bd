//! Clients that speak etcd's protocol, and the real gateway on each member.
//!
//! Real bytes cross the simulated links: gRPC over HTTP/2, and JSON over HTTP/1.1. Each etcd client belongs to one
//! of the simulated native clients, and shares that client's pauses, crashes and links. An etcd client's workload
//! operations go into the same history as those of native clients. All other calls of an etcd client write only keys
//! under `etcd/`, unless the scenario has `shared_keys`.
//!
//! | file | contents |
//! | --- | --- |
//! | [`gateways`] | the driver of a member's gateway |
//! | [`client_table`] | a gateway's connections in its member's client table |
//! | [`connections`] | byte streams on the simulated links |
//! | [`calls`], [`json`] | the driver of a client: calls and timeouts |
//! | [`unusual`] | invalid requests, and valid ones with unusual field values |
//! | [`tokens`] | logins |
//! | [`operations`] | workload operations, sent as etcd calls |
//! | [`kv`], [`watches`], [`leases`], [`maintenance`], [`alarms`] | random calls to each service |
//! | [`auth`], [`console`] | the same for the management of users, and for the services that Ios adds |

mod alarms;
mod auth;
mod calls;
mod client_table;
mod connections;
mod console;
mod gateways;
mod json;
mod kv;
mod leases;
mod maintenance;
mod operations;
mod tokens;
mod unusual;
mod watches;

use crate::oracles::{EtcdCheck, EtcdEvent, retention::RetentionCheck};
use iosdb_core::{Input, Nanos, NodeId, NodeSet, Time, connections::Calls};
use iosdb_sim::{
    Counter, Random, Scenario,
    internals::{
        choice::Stream,
        oracles::{Event, Verdict, WorkloadState},
        scenario::{EtcdWorkload, Focus},
        world::{
            Phase, World,
            event_queue::Handle,
            trace_event::MessageId,
            workload::{Step, Workload, WorldEvent},
        },
    },
};
use std::collections::BTreeMap;

/// The workload that runs etcd clients and gateways. Register it with `Registry::with`.
pub struct Etcd;

/// The gateways, the etcd clients, their connections, and their oracles.
struct State {
    gateways: BTreeMap<NodeId, gateways::SimGateway>,
    connections: Vec<connections::Connection>,
    clients: Vec<calls::EtcdClient>,
    check: EtcdCheck,
    retention: RetentionCheck,
}

/// Runs the gateways and the etcd clients of a world.
struct Driver<'w> {
    world: &'w mut World,
}

impl WorkloadState for State {
    fn observe(&mut self, event: &Event<'_>) -> Verdict {
        self.retention.observe(event).and(self.check.observe(event))
    }

    fn gateway_calls(&mut self, id: NodeId) -> Option<&mut dyn Calls> {
        Some(self.gateways.get_mut(&id)?)
    }
}

impl Workload for Etcd {
    fn name(&self) -> &'static str {
        EtcdWorkload::NAME
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        if scenario.workload.etcd.clients == 0 {
            return None;
        }
        Some(Box::new(State {
            gateways: BTreeMap::new(),
            connections: Vec::new(),
            clients: Vec::new(),
            check: EtcdCheck::new(scenario),
            retention: RetentionCheck::default(),
        }))
    }

    fn start(&self, world: &mut World) {
        Driver { world }.create_clients();
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        let mut driver = Driver { world };
        match event {
            WorldEvent::Sampled => driver.report_awaited_calls(),
            WorldEvent::SilenceEnded => driver.wake_gateways(),
            WorldEvent::BeforeCalmPhase => driver.remove_etcd_clients(),
            WorldEvent::MemberShutDown(id) => driver.stop_gateway(id),
            WorldEvent::MemberExiting { id, is_power_loss } => driver.drop_gateway(id, is_power_loss),
            WorldEvent::MemberResumed(id) | WorldEvent::MemberClockChanged(id) => driver.wake_gateway(id),
            WorldEvent::GatewayResponse { id, connection, response } => {
                driver.respond_to_gateway(id, connection, response.clone());
            }
            WorldEvent::GatewayConnectionClosed { id, connection } => driver.close_for_gateway(id, connection),
            WorldEvent::GatewayClientEvicted { id, connection } => driver.close_evicted_connection(id, connection),
            WorldEvent::ClientRestarted(client) => driver.restart_etcd_client(client),
            WorldEvent::ClientDisconnected(client) => driver.disconnect_etcd_client(client),
            WorldEvent::ClientResumed(client) => driver.wake_etcd_client(client),
            _ => {}
        }
    }

    fn owns_key(&self, key: &[u8]) -> bool {
        key.starts_with(b"etcd/")
    }

    /// Describes a lagging watch, or a call that still waits for a lock. Returns `None` while the leader is not one
    /// of the *stable* members, whose faults have ended. Such a leader may be cut off, and a gateway makes progress
    /// only if its member can reach the leader.
    fn unfinished_work(&self, world: &World) -> Option<String> {
        let state: &State = world.state();
        let unfinished = state.clients.iter().enumerate().find_map(|(id, client)| {
            if state.check.is_lagging(id as u8, executed_revision(world)) {
                Some(format!("c{id} still waits for a response on its etcd watch stream"))
            } else {
                client.pending_call_without_timeout().map(|path| format!("c{id} still waits in {path}"))
            }
        });
        unfinished.filter(|_| !world.leader_may_be_cut_off())
    }

    /// A gateway has a fixed request timeout, whatever the scenario. A call may wait for that whole timeout if the call
    /// uses a session or a leader from before the cluster healed. The retry may wait as long again, because the
    /// simulator crashes a member in the liveness phase.
    fn recovery_time(&self, world: &World) -> Nanos {
        if world.state::<State>().clients.is_empty() { Nanos::ZERO } else { iosdb_gateway::REQUEST_TIMEOUT.times(2) }
    }

    fn send_operation(&self, world: &mut World, position: usize) -> bool {
        Driver { world }.send_as_etcd_call(position)
    }

    fn awaits_operation(&self, world: &World, position: usize) -> bool {
        world.state::<State>().clients.iter().any(|client| client.awaits_operation(position))
    }

    fn change_members(&self, world: &mut World, add: NodeSet, remove: NodeSet) -> bool {
        Driver { world }.change_member_as_etcd_call(add, remove)
    }

    fn gateway_sizes(&self, world: &World, id: NodeId) -> Vec<(&'static str, usize)> {
        world.state::<State>().gateways.get(&id).map(gateways::SimGateway::sizes).unwrap_or_default()
    }

    fn close_gateway(&self, world: &mut World, id: NodeId) -> Vec<Input> {
        Driver { world }.abandon_gateway(id)
    }
}

/// The highest revision that any member has executed. An empty store is at revision 1.
fn executed_revision(world: &World) -> i64 {
    world.oracles.model.model.state().revision.0.cast_signed()
}

/// A scheduled event of a gateway, an etcd client, or a connection between them.
#[derive(Clone, Copy, Debug)]
enum EtcdStep {
    /// The oldest bytes in flight in one direction of a connection arrive.
    Segment {
        connection: usize,
        is_to_member: bool,
        link: (u8, u8),
        message_id: MessageId,
    },
    /// Both ends learn that a connection is broken.
    Reset {
        connection: usize,
    },
    GatewayIteration {
        node: NodeId,
    },
    ClientIteration {
        client: u8,
    },
    /// A client takes its `number`-th action of one kind.
    Action {
        client: u8,
        action_kind: ActionKind,
        number: u32,
    },
    /// A client retries a failed call that used `lease`.
    Retry {
        client: u8,
        lease: i64,
        call: leases::RetryableCall,
    },
}

/// The kinds of client actions. A scenario sets the number of actions of each kind.
#[derive(Clone, Copy, Debug)]
enum ActionKind {
    Calls = 1,
    Watches,
    Leases,
    RareCalls,
}

impl Step for EtcdStep {
    fn fingerprint(&self) -> (u64, u64, u64) {
        let detail = match *self {
            Self::Segment { connection, is_to_member, .. } => (connection as u64) << 3 | u64::from(is_to_member),
            Self::Reset { connection } => (connection as u64) << 3 | 2,
            Self::GatewayIteration { node } => u64::from(node.0) << 3 | 3,
            Self::ClientIteration { client } => u64::from(client) << 3 | 4,
            Self::Action { client, action_kind, .. } => u64::from(client) << 3 | (4 + action_kind as u64),
            Self::Retry { lease, .. } => lease.cast_unsigned(),
        };
        (64, detail, 0)
    }

    fn message(&self) -> Option<((u8, u8), MessageId)> {
        let Self::Segment { link, message_id, .. } = *self else { return None };
        Some((link, message_id))
    }

    fn run(self: Box<Self>, world: &mut World) {
        Driver { world }.process_etcd_step(*self);
    }
}

/// The next scheduled iteration of a gateway or a client.
#[derive(Clone, Copy, Default)]
struct Timer(Option<(Handle, Time)>);

impl Timer {
    /// Schedules `step` for `at`, unless the timer already fires at that time or earlier. Returns the new timer.
    #[must_use]
    fn scheduled_no_later_than(self, world: &mut World, at: Time, step: EtcdStep) -> Self {
        if self.is_due(at) {
            return self;
        }
        self.cancel(world);
        Self(Some((world.schedule_step(at, step), at)))
    }

    fn is_due(self, now: Time) -> bool {
        self.0.is_some_and(|(_, at)| at <= now)
    }

    fn cancel(self, world: &mut World) {
        if let Some((handle, _)) = self.0 {
            world.queue.cancel(handle);
        }
    }
}

impl Driver<'_> {
    fn state(&self) -> &State {
        self.world.state()
    }

    fn state_mut(&mut self) -> &mut State {
        self.world.state_mut()
    }

    fn etcd_client(&mut self, client: u8) -> &mut calls::EtcdClient {
        &mut self.state_mut().clients[usize::from(client)]
    }

    /// Passes an event to the oracles. Returns false if they report a violation.
    fn report_to_oracles(&mut self, etcd_event: EtcdEvent) -> bool {
        self.world.check(|state: &mut State, event| {
            state.retention.observe_etcd(&etcd_event);
            state.check.observe_etcd(event, &etcd_event)
        })
    }

    fn create_clients(&mut self) {
        let count = self.world.scenario.workload.etcd.clients.min(self.world.scenario.cluster.clients);
        self.world.outcome.counters.add(Counter::EtcdRuns, u64::from(count > 0));
        self.state_mut().clients.resize_with(usize::from(count), Default::default);
        for client in 0..count {
            for action_kind in [ActionKind::Calls, ActionKind::Watches, ActionKind::Leases, ActionKind::RareCalls] {
                self.schedule_etcd_action(client, action_kind, 1);
            }
        }
    }

    /// Removes all etcd clients. Without clients, the gateways stop running too. Called before the optional last part
    /// of a run, which measures failovers with native clients only.
    fn remove_etcd_clients(&mut self) {
        for client in std::mem::take(&mut self.state_mut().clients) {
            client.timer.cancel(self.world);
        }
    }

    fn process_etcd_step(&mut self, step: EtcdStep) {
        match step {
            EtcdStep::Segment { connection, is_to_member, message_id, .. } => {
                self.receive_segment(connection, is_to_member, message_id);
            }
            EtcdStep::Reset { connection } => self.reset_etcd_connection(connection),
            EtcdStep::GatewayIteration { node } => self.run_gateway_iteration(node),
            EtcdStep::ClientIteration { client } => self.run_etcd_client_iteration(client),
            EtcdStep::Action { .. } | EtcdStep::Retry { .. } if self.world.phase != Phase::Safety => {}
            EtcdStep::Retry { client, lease, call } => self.retry_lease_call(client, lease, call),
            EtcdStep::Action { client, action_kind, number } => {
                self.schedule_etcd_action(client, action_kind, number + 1);
                if !self.world.clients[usize::from(client)].paused {
                    self.take_etcd_action(client, action_kind, number);
                }
            }
        }
    }

    fn take_etcd_action(&mut self, client: u8, action_kind: ActionKind, number: u32) {
        let rng = &mut Random::new(self.world.choose, client, (action_kind as u32) << 24 | number);
        match action_kind {
            ActionKind::Calls if self.world.scenario.workload.alarms && rng.one_in(4) => {
                self.make_random_alarm_call(client, rng)
            }
            ActionKind::Calls if rng.below(5) == 0 => self.call_maintenance(client, rng),
            ActionKind::Calls => self.call_kv(client, rng),
            ActionKind::Watches => self.make_random_watch_request(client, rng),
            // A tenant is a client with restricted permissions. It uses leases and locks only if the scenario has
            // `shared_keys`.
            ActionKind::Leases if self.world.is_tenant(client) && !self.world.scenario.workload.shared_keys => {}
            // A `Lock` call without a lease gets one from the gateway. Only a run with quiet periods is long enough for
            // that lease to expire.
            ActionKind::Leases if self.world.scenario.workload.has_bursts() && rng.one_in(16) => {
                self.lock_without_lease(client, number)
            }
            ActionKind::Leases => self.make_random_lease_call(client, rng),
            ActionKind::RareCalls => match rng.below(8) {
                0..4 if self.world.scenario.workload.users && client == 0 => self.manage_users(rng),
                2..6 if self.world.scenario.workload.user_limits => self.call_as_limited_user(client, rng),
                0 | 1 | 6 => self.call_unusual(client, rng),
                _ => self.call_console(client, rng),
            },
        }
    }

    /// Schedules the client's `number`-th action of one kind, so that the actions are spread over the run. A third of
    /// them begin right after the previous action, so that calls overlap.
    fn schedule_etcd_action(&mut self, client: u8, action_kind: ActionKind, number: u32) {
        let workload = self.world.scenario.workload.etcd;
        let total = match action_kind {
            ActionKind::Calls => workload.calls,
            ActionKind::Watches => workload.watch_requests,
            ActionKind::Leases => workload.lease_calls,
            ActionKind::RareCalls => workload.rare_calls,
        };
        let actions_per_client = total.div_ceil(self.state().clients.len() as u32);
        if number <= actions_per_client {
            let (burst_count, burst_length) = self.world.scenario.workload.bursts(self.world.scenario.run);
            let mean_pause = burst_length.0 * burst_count / u64::from(actions_per_client);
            let rng_key = [u64::from(client), action_kind as u64, u64::from(number)];
            let mut pause = self
                .world
                .choose
                .between(0, mean_pause * 9 / 2, Stream::Etcd, &rng_key)
                .saturating_sub(mean_pause * 3 / 2);
            if let (ActionKind::Watches, Focus::NewWatches, 0) =
                (action_kind, self.world.scenario.workload.focus, pause)
            {
                // The request then arrives while the gateway reads the revision for the previous one.
                let round_trip = 2 * self.world.scenario.network.delay.1.0;
                pause = self.world.choose.between(0, round_trip, Stream::Etcd, &rng_key);
            }
            let at = self.world.scenario.workload.end_of_pause(self.world.now(), Nanos(pause));
            self.world.schedule_step(at, EtcdStep::Action { client, action_kind, number });
        }
    }
}
