//! Polls the machines as `ios doctor` and the web console do, to get the input of a diagnosis.
//!
//! The client address of a member is the name of its machine.

use super::machine_at;
use crate::world::World;
use iosdb_core::{
    Nanos, NodeId, NodeSet,
    diagnosis::{
        DirectoryState, Observation, Observations, Problem, Silence, SilenceCause, Step, describe_missing_leader,
        diagnose_cluster, newest_report,
    },
    message::{Report, StartupOptions},
};

/// The place from which a diagnosis is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Position {
    /// An operator who can log in to every machine.
    Everywhere,
    /// `ios doctor` on this machine, with the addresses of the initial members as its endpoints.
    Client(NodeId),
    /// The web console of the member on this machine, which reaches the others only through its links.
    Console(NodeId),
}

/// The responses to one poll.
pub(super) struct Poll {
    pub machines: Vec<PolledMachine>,
    observer: Option<NodeId>,
}

pub(super) struct PolledMachine {
    pub id: NodeId,
    pub response: Result<Report, Silence>,
    endpoint: String,
    member_id: Option<NodeId>,
    startup_options: StartupOptions,
}

impl Poll {
    fn observations(&self) -> Observations<'_> {
        let members = self.machines.iter().map(|machine| Observation {
            endpoint: &machine.endpoint,
            node: machine.member_id,
            response: machine.response.as_ref().map_err(Silence::clone),
            startup_options: Some(&machine.startup_options),
            latency: Nanos::ZERO,
            clock_offset_ns: 0,
        });
        Observations { members: members.collect(), observer: self.observer, configured: None }
    }

    /// The current problems, followed by the warnings.
    pub(super) fn diagnose(&self) -> Vec<Problem> {
        let observations = self.observations();
        let commit_error = (!observations.has_leader()).then(|| describe_missing_leader(&observations));
        diagnose_cluster(&observations, commit_error)
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> + Clone {
        self.machines.iter().filter_map(|machine| machine.response.as_ref().ok())
    }

    pub(super) fn report_of(&self, machine_id: NodeId) -> Option<&Report> {
        self.machines.iter().find(|machine| machine.id == machine_id)?.response.as_ref().ok()
    }

    /// The machine that `problem` is about.
    pub(super) fn subject_of(&self, problem: &Problem) -> Option<&PolledMachine> {
        problem.member.map(|position| &self.machines[position])
    }

    /// Whether the remedy of `problem` sends the operator to other machines: it cannot tell what runs there, or they
    /// belong to another cluster of the same origin.
    pub(super) fn refers_elsewhere(&self, problem: &Problem) -> bool {
        let is_unseen =
            |machine: &PolledMachine| machine.response.as_ref().is_err_and(|silence| silence.directory.is_none());
        problem.remedy.blind_spot.is_some()
            || matches!(problem.remedy.step, Step::RedirectClients | Step::StopRelatedMember)
            || self.subject_of(problem).is_some_and(is_unseen)
    }

    /// The machine of the leader, as `ios status` shows it.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leader = iosdb_core::diagnosis::leader(self.reports())?;
        let is_leader = |machine: &&PolledMachine| machine.response.as_ref().is_ok_and(|own| std::ptr::eq(own, leader));
        self.machines.iter().find(is_leader).map(|machine| machine.id)
    }
}

impl World {
    pub(super) fn poll(&mut self, position: Position) -> Poll {
        let endpoints: NodeSet = match position {
            Position::Everywhere => self.machine_ids().filter(|id| self.has_process(*id)).collect(),
            Position::Client(machine_id) => self.initial_machines().with(machine_id),
            Position::Console(machine_id) => NodeSet::only(machine_id),
        };
        let mut machines = Vec::from_iter(endpoints.iter().map(|id| self.poll_machine(position, id)));
        let listed: NodeSet = machines
            .iter()
            .filter(|machine| machine.response.is_ok())
            .flat_map(|machine| self.listed_by(machine.id))
            .collect();
        // Without any response, the operator has only the addresses that the cluster had at first.
        let is_lost = listed.is_empty() && position == Position::Everywhere;
        let further = if is_lost { self.initial_machines() } else { listed }.difference(endpoints);
        machines.extend(further.iter().map(|id| self.poll_machine(position, id)));
        machines.sort_by_key(|machine| machine.id);

        let reports = machines.iter().filter_map(|machine| machine.response.as_ref().ok());
        let addresses = newest_report(reports).map(|report| report.client_addresses.clone()).unwrap_or_default();
        for machine in machines.iter_mut().filter(|machine| machine.response.is_err()) {
            machine.member_id = addresses.iter().find(|(_, address)| **address == machine.endpoint).map(|(id, _)| *id);
        }
        machines.retain(|machine| machine.member_id.is_some() || addresses.is_empty());
        // As in `ios doctor`, the other addresses of a member that has responded are dropped.
        let responders = machines.iter().filter_map(|machine| machine.response.as_ref().ok());
        let own_cluster = newest_report(responders.clone()).map(|report| report.status.cluster);
        let responders = responders.filter(|report| Some(report.status.cluster) == own_cluster);
        let responded: NodeSet = responders.map(|report| report.status.node).collect();
        machines
            .retain(|machine| machine.response.is_ok() || machine.member_id.is_none_or(|id| !responded.contains(id)));
        let observer = match position {
            Position::Console(machine_id) => self.node_at(machine_id).map(|node| node.id()),
            _ => None,
        };
        Poll { machines, observer }
    }

    pub(super) fn initial_machines(&self) -> NodeSet {
        self.scenario.cluster.initial_members().into_iter().collect()
    }

    /// The machines of the members that the node on `machine_id` knows.
    fn listed_by(&self, machine_id: NodeId) -> Vec<NodeId> {
        let addresses = self.node_at(machine_id).map(|node| node.addresses()).unwrap_or_default();
        addresses.values().filter_map(machine_at).collect()
    }

    fn poll_machine(&mut self, position: Position, machine_id: NodeId) -> PolledMachine {
        let startup_options = StartupOptions {
            config: StartupOptions::ETCD_FLAGS.to_owned(),
            client: self.machine(machine_id).image.address.to_string(),
            ..StartupOptions::default()
        };
        let report = self.report_of(machine_id, &startup_options).filter(|_| self.is_in_reach(position, machine_id));
        PolledMachine {
            id: machine_id,
            endpoint: machine_id.to_string(),
            member_id: report.as_ref().map(|report| report.status.node),
            response: report.ok_or_else(|| self.silence_of(position, machine_id)),
            startup_options,
        }
    }

    fn is_in_reach(&self, position: Position, machine_id: NodeId) -> bool {
        match position {
            Position::Everywhere => true,
            Position::Client(own) | Position::Console(own) if own == machine_id => true,
            Position::Client(own) => self.are_connected(own, machine_id),
            Position::Console(own) => self.has_link(own, machine_id) && self.are_connected(own, machine_id),
        }
    }

    /// Whether the member on `own` believes that it has a link to the one on `other`.
    fn has_link(&self, own: NodeId, other: NodeId) -> bool {
        let nodes = self.node_at(own).zip(self.node_at(other));
        nodes.is_some_and(|(node, peer)| node.is_linked(peer.id()) && node.status().cluster == peer.status().cluster)
    }

    /// The report of the node on a machine, with the parts that a driver adds.
    fn report_of(&self, machine_id: NodeId, startup_options: &StartupOptions) -> Option<Report> {
        let node = self.node_at(machine_id)?;
        let mut report = node.report();
        self.machine(machine_id).driver.as_ref()?.gate.as_ref()?.complete_report(&mut report);
        report.client_addresses =
            node.addresses().into_iter().filter_map(|(id, addresses)| Some((id, addresses.peer?))).collect();
        report.host.peer_addresses.clone_from(&report.client_addresses);
        report.member_startup_options.insert(node.id(), startup_options.clone());
        report.host.is_durable = true;
        Some(report)
    }

    fn silence_of(&mut self, position: Position, machine_id: NodeId) -> Silence {
        let is_local = position == Position::Everywhere || position == Position::Client(machine_id);
        let directory = &self.machine(machine_id).image.directory;
        let is_blank = directory.metadata.is_none() && directory.backup.is_none();
        let has_open_link = matches!(position, Position::Console(own) if self.has_link(own, machine_id));
        let waits_to_join = self.machine(machine_id).driver.as_ref().is_some_and(|driver| driver.start.waits_to_join);
        let (cause, error) = match self.has_process(machine_id) {
            true if has_open_link => (SilenceCause::Unresponsive, "timed out"),
            true if !self.is_in_reach(position, machine_id) => (SilenceCause::Unreachable, "timed out"),
            true if is_blank || waits_to_join => (SilenceCause::WaitsWithoutData, "no data"),
            true => (SilenceCause::Starting, "not ready"),
            false if is_local => (SilenceCause::Stopped, "connection refused"),
            false => (SilenceCause::Unreachable, "connection refused"),
        };
        let directory = match is_blank {
            true => DirectoryState::Blank,
            false if !self.has_process(machine_id) && self.is_sealed(machine_id) => DirectoryState::Sealed,
            false => DirectoryState::Present,
        };
        Silence { cause, error: error.to_owned(), directory: is_local.then_some(directory) }
    }
}
