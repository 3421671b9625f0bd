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

pub(super) use gateways::is_gateway;

use super::{
    Phase, World,
    event_queue::{Class, EventQueue, Handle},
    scheduled::Scheduled,
    trace_event::MessageId,
};
use crate::{choice::Stream, outcome::Counter, subject::Random};
use iosdb_core::{NodeId, Span, Time};
use std::collections::BTreeMap;

/// Whether this key is reserved for the etcd calls that are not recorded in the history.
pub(super) fn is_etcd_key(key: &[u8]) -> bool {
    key.starts_with(b"etcd/")
}

/// The gateways, the etcd clients, and their connections.
#[derive(Default)]
pub(super) struct Etcd {
    gateways: BTreeMap<NodeId, gateways::SimGateway>,
    connections: Vec<connections::Connection>,
    clients: Vec<calls::EtcdClient>,
}

/// A scheduled event of a gateway, an etcd client, or a connection between them.
#[derive(Clone, Copy, Debug)]
pub enum EtcdStep {
    /// The oldest bytes in flight in one direction of a connection arrive.
    Segment {
        connection: usize,
        is_to_member: bool,
        message_id: MessageId,
    },
    /// Both ends learn that a connection is broken.
    Reset {
        connection: usize,
    },
    GatewayTurn {
        node: NodeId,
    },
    ClientTurn {
        client: u8,
    },
    /// A client takes its `number`-th action of one kind.
    Action {
        client: u8,
        activity: Activity,
        number: u32,
    },
    /// A client repeats a call with this lease that has failed.
    Retry {
        client: u8,
        lease: i64,
        call: leases::Repeatable,
    },
}

/// The kinds of client actions. A scenario sets the number of actions of each kind.
#[derive(Clone, Copy, Debug)]
pub enum Activity {
    Calls = 1,
    Watches,
    Leases,
    RareCalls,
}

impl EtcdStep {
    pub fn fingerprint(self) -> u64 {
        match self {
            Self::Segment { connection, is_to_member, .. } => (connection as u64) << 3 | u64::from(is_to_member),
            Self::Reset { connection } => (connection as u64) << 3 | 2,
            Self::GatewayTurn { node } => u64::from(node.0) << 3 | 3,
            Self::ClientTurn { client } => u64::from(client) << 3 | 4,
            Self::Action { client, activity, .. } => u64::from(client) << 3 | (4 + activity as u64),
            Self::Retry { lease, .. } => lease.cast_unsigned(),
        }
    }
}

/// The next scheduled turn of a gateway or a client.
#[derive(Default)]
struct Timer(Option<(Handle, Time)>);

impl Timer {
    /// Schedules `step` for `at`, unless it is already scheduled for an earlier time.
    fn set(&mut self, queue: &mut EventQueue<Scheduled>, at: Time, step: EtcdStep) {
        if self.0.is_none_or(|(_, scheduled_at)| at < scheduled_at) {
            self.cancel(queue);
            self.0 = Some((queue.put(at, Class::Ready, Scheduled::Etcd(step)), at));
        }
    }

    fn is_due(&self, now: Time) -> bool {
        self.0.is_some_and(|(_, at)| at <= now)
    }

    fn cancel(&mut self, queue: &mut EventQueue<Scheduled>) {
        if let Some((handle, _)) = self.0.take() {
            queue.cancel(handle);
        }
    }
}

impl World {
    pub(super) fn create_etcd_clients(&mut self) {
        let count = self.scenario.workload.etcd.clients.min(self.scenario.cluster.clients);
        self.outcome.counters.add(Counter::EtcdRuns, u64::from(count > 0));
        self.etcd.clients.resize_with(usize::from(count), Default::default);
        for client in 0..count {
            for activity in [Activity::Calls, Activity::Watches, Activity::Leases, Activity::RareCalls] {
                self.schedule_etcd_action(client, activity, 1);
            }
        }
    }

    /// Ends all etcd clients. Without clients, the gateways stop running too. Called before the optional last part of a
    /// run (`calm.rs`), which measures failovers with native clients only.
    pub(super) fn end_etcd_clients(&mut self) {
        for mut client in std::mem::take(&mut self.etcd.clients) {
            client.timer.cancel(&mut self.queue);
        }
    }

    pub(super) fn process_etcd_step(&mut self, step: EtcdStep) {
        match step {
            EtcdStep::Segment { connection, is_to_member, message_id } => {
                self.receive_segment(connection, is_to_member, message_id);
            }
            EtcdStep::Reset { connection } => self.reset_etcd_connection(connection),
            EtcdStep::GatewayTurn { node } => self.turn_gateway(node),
            EtcdStep::ClientTurn { client } => self.run_etcd_client_turn(client),
            EtcdStep::Action { .. } | EtcdStep::Retry { .. } if self.phase != Phase::Safety => {}
            EtcdStep::Retry { client, lease, call } => self.retry(client, lease, call),
            EtcdStep::Action { client, activity, number } => {
                self.schedule_etcd_action(client, activity, number + 1);
                if !self.clients[usize::from(client)].paused {
                    self.take_etcd_action(client, activity, number);
                }
            }
        }
    }

    fn take_etcd_action(&mut self, client: u8, activity: Activity, number: u32) {
        let random = &mut Random::new(self.choose, client, (activity as u32) << 24 | number);
        match activity {
            Activity::Calls if self.scenario.workload.alarms && random.one_in(4) => self.use_alarms(client, random),
            Activity::Calls if random.below(5) == 0 => self.call_maintenance(client, random),
            Activity::Calls => self.call_kv(client, random),
            Activity::Watches => self.use_watch_stream(client, random),
            // A tenant is a client with restricted rights. It uses leases and locks only among shared keys.
            Activity::Leases if self.is_tenant(client) && !self.scenario.workload.shared_keys => {}
            // Only a quiet period outlasts the lease that such a call gets.
            Activity::Leases if self.scenario.workload.has_bursts() && random.one_in(16) => {
                self.lock_without_lease(client, number)
            }
            Activity::Leases => self.use_lease(client, random),
            Activity::RareCalls => match random.below(8) {
                0..4 if self.scenario.workload.users && client == 0 => self.manage_users(random),
                2..6 if self.scenario.workload.user_limits => self.call_as_limited_user(client, random),
                0 | 1 | 6 => self.call_unusual(client, random),
                _ => self.call_console(client, random),
            },
        }
    }

    /// Spreads the actions over the run. A third of them begin right after the previous action, so that calls overlap.
    fn schedule_etcd_action(&mut self, client: u8, activity: Activity, number: u32) {
        let workload = self.scenario.workload.etcd;
        let total = match activity {
            Activity::Calls => workload.calls,
            Activity::Watches => workload.watch_requests,
            Activity::Leases => workload.lease_calls,
            Activity::RareCalls => workload.rare_calls,
        };
        let actions_per_client = total.div_ceil(self.etcd.clients.len() as u32);
        if number <= actions_per_client {
            let (bursts, burst) = self.scenario.workload.bursts(self.scenario.run);
            let mean = burst.0 * bursts / u64::from(actions_per_client);
            let rng_key = [u64::from(client), activity as u64, u64::from(number)];
            let pause = self.choose.between(0, mean * 9 / 2, Stream::Etcd, &rng_key).saturating_sub(mean * 3 / 2);
            let at = self.scenario.workload.end_of_pause(self.now(), Span(pause));
            self.queue.put(at, Class::Ready, Scheduled::Etcd(EtcdStep::Action { client, activity, number }));
        }
    }

    /// The additional time that etcd clients get in the liveness phase. A gateway has a fixed request timeout, whatever
    /// the scenario. A call may wait for that whole timeout if the call uses a session or a leader from before the
    /// cluster healed. The retry may wait as long again, because the simulator crashes a member in the liveness phase.
    pub(super) fn etcd_recovery_time(&self) -> Span {
        if self.etcd.clients.is_empty() { Span::ZERO } else { iosdb_gateway::REQUEST_TIMEOUT.times(2) }
    }

    /// Describes a lagging watch, or a call that still waits for a lock. Returns `None` while the leader is not one
    /// of the *stable* members, whose faults have ended. Such a leader may be cut off, and a gateway makes progress
    /// only if its member can reach the leader.
    pub(super) fn unfinished_etcd_work(&self) -> Option<String> {
        let unfinished = self.etcd.clients.iter().enumerate().find_map(|(id, client)| {
            if self.oracles.etcd.is_lagging(id as u8, self.executed_revision()) {
                Some(format!("c{id} still waits for a response on its etcd watch stream"))
            } else {
                client.waiting_call().map(|path| format!("c{id} still waits in {path}"))
            }
        });
        unfinished.filter(|_| !self.leader_may_be_cut_off())
    }

    /// The highest revision that any member has executed. An empty store is at revision 1.
    fn executed_revision(&self) -> i64 {
        self.oracles.model.model.state().revision.0.cast_signed()
    }

    fn etcd_client(&mut self, client: u8) -> &mut calls::EtcdClient {
        &mut self.etcd.clients[usize::from(client)]
    }
}
