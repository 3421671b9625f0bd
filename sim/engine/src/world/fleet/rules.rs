//! The oracles of a fleet that concern single members. They compare the behavior of members with what the simulator
//! knows about each data directory. [`super::guarantees`] has the oracles that concern whole clusters.
//!
//! - A linearizable read sees all writes that its cluster has acknowledged or started with. If a
//!   [copy](super::copies) excuses a loss, the read sees at least the writes that its leader has acknowledged. No
//!   member drops a write that it has executed, not even in a takeover, unless it has set its files aside.
//! - A takeover that loses a write of its cluster, or that completes a resume, has warned about the loss. A takeover
//!   does not happen while a leader of the family, or another takeover of the same cluster, is reachable.
//! - Each quarantine has a cause, and lasts until it is lifted. A node in quarantine sends nothing and serves no data.
//! - A member of a cluster that was taken over stops once it reaches the successor cluster. A member that was
//!   bootstrapped on an empty disk stops once it is reached by the older cluster in which that machine had a vote.
//! - An incoming connection never replaces the working link to a voter.

use super::{PROBE_PREFIX, copies::Copies, is_probe, machine_at, startup::Stage};
use crate::{coverage::CoveragePoint, oracle::Oracle, system_under_test::AnyService, world::World};
use iosdb_core::{
    ClusterId, DataDirectoryId, Fault, NodeId, Output, Revision, Time, View,
    message::{ClientResponse, Quarantine},
    recover::identity_in,
    service::Machine,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

/// The number of ticks that a member without a link needs to dial a peer and get the response.
const DIAL_TICKS: u32 = 8;

type Keys = BTreeSet<Vec<u8>>;

/// What the simulator knows about the whole fleet. A ghost knows only one cluster.
#[derive(Default)]
pub(super) struct GroundTruth {
    pub copies: Copies,
    pub disks: BTreeSet<(ClusterId, DataDirectoryId)>,
    pub writes: Vec<AcknowledgedWrite>,
    highest_revision: Revision,
}

/// An acknowledged write.
pub(super) struct AcknowledgedWrite {
    pub key: String,
    pub cluster: Option<ClusterId>,
    pub revision: Revision,
    pub acknowledged_at: Time,
    process: (NodeId, u32),
}

/// The history of a data directory. A copy of the directory inherits it.
#[derive(Clone, Default)]
pub(super) struct DirectoryHistory {
    began_empty: bool,
    /// The keys with which the cluster started, and the highest revision of any cluster until then.
    inherited: (Keys, Revision),
    pub ancestors: Vec<(ClusterId, DataDirectoryId)>,
    /// The keys that the member's store held at the last tick but one.
    held_keys: Keys,
    pub is_retired: bool,
    pub was_forced: bool,
    pub has_followed_since_resume: bool,
}

/// What the oracles remember of a process.
#[derive(Default)]
pub(super) struct ProcessObservations {
    keys: Keys,
    /// The other processes whose presence obliges this one to stop or to reject a takeover. Each key is the machine,
    /// its incarnation and the reason. Each value is the number of consecutive ticks for which that has been so.
    reasons_to_stop: BTreeMap<(NodeId, u32, &'static str), u32>,
    /// The time of the latest write that a read has returned.
    pub served_at: Time,
    /// If the process has resumed from a copy: the highest revision that its cluster had acknowledged by then.
    pub revision_floor: Option<Revision>,
    /// Whether the process has set its files aside, which excuses one drop of writes.
    has_set_files_aside: bool,
}

impl DirectoryHistory {
    /// The history of an empty disk that joins the cluster of this directory.
    pub(super) fn for_joining_member(&self) -> Self {
        Self { inherited: self.inherited.clone(), ancestors: self.ancestors.clone(), ..Self::default() }
    }
}

/// The keys that probes have written.
pub(super) fn keys_of(service: &AnyService) -> Keys {
    let pairs = service.store().expect("a fleet runs the store").iter();
    pairs.filter(|pair| pair.key.starts_with(PROBE_PREFIX.as_bytes())).map(|pair| pair.key.to_vec()).collect()
}

impl World {
    /// Counts a check of `oracle`, and reports a violation unless `holds` is true.
    pub(super) fn require(&mut self, oracle: Oracle, holds: bool, text: impl FnOnce() -> String) {
        self.outcome.checks.count(oracle);
        if !holds {
            self.report_violation(oracle, text());
        }
    }

    pub(super) fn directory_history(&self, machine_id: NodeId) -> &DirectoryHistory {
        &self.machine(machine_id).image.directory.history
    }

    pub(super) fn directory_id_at(&self, machine_id: NodeId) -> DataDirectoryId {
        identity_in(&mut &self.processes[usize::from(machine_id.0)].disk).expect("the machine has a disk").directory_id
    }

    pub(super) fn cluster_at(&self, machine_id: NodeId) -> Option<ClusterId> {
        self.node_at(machine_id)?.status().cluster
    }

    fn token_at(&self, machine_id: NodeId) -> Option<&String> {
        self.machine(machine_id).image.directory.metadata.as_ref()?.ancestry.token.as_ref()
    }

    pub(super) fn record_disk(&mut self, machine_id: NodeId) {
        self.record_cluster(machine_id);
        self.fleet
            .ground_truth
            .disks
            .extend(self.cluster_at(machine_id).map(|cluster| (cluster, self.directory_id_at(machine_id))));
    }

    pub(super) fn initial_directory_history(&self, state: Option<&Machine<AnyService>>) -> DirectoryHistory {
        let inherited = state.map(|state| (keys_of(state.service()), self.fleet.ground_truth.highest_revision));
        DirectoryHistory {
            began_empty: state.is_none(),
            inherited: inherited.unwrap_or_default(),
            ..DirectoryHistory::default()
        }
    }

    pub(super) fn check_write(&mut self, machine_id: NodeId, key: String, revision: Revision) {
        let is_new = revision > self.directory_history(machine_id).inherited.1;
        self.require(Oracle::Restore, is_new, || format!("the restored cluster of {machine_id} repeats a revision"));
        self.check_revision_after_resuming(machine_id, revision);
        let write = AcknowledgedWrite {
            key,
            cluster: self.cluster_at(machine_id),
            revision,
            acknowledged_at: self.now(),
            process: (machine_id, self.incarnation_of(machine_id)),
        };
        self.fleet.ground_truth.writes.push(write);
        self.fleet.ground_truth.highest_revision = self.fleet.ground_truth.highest_revision.max(revision);
    }

    /// Checks that the node that has replied to a read holds every write that was acknowledged before the read `began`.
    pub(super) fn check_read(&mut self, machine_id: NodeId, began: Time) {
        let node = self.node_at(machine_id).expect("it has responded");
        let cluster = self.cluster_at(machine_id);
        let leader = node
            .leader()
            .and_then(|id| self.linked_socket(machine_id, id))
            .map_or(machine_id, |link| self.socket_machines(link).1);
        let store = node.service().store().expect("a fleet runs the store");
        let may_lack_writes = self.may_have_lost_writes(cluster);
        let must_be_visible = |write: &&AcknowledgedWrite| {
            write.cluster == cluster
                && write.acknowledged_at < began
                && (!may_lack_writes || write.process == (leader, self.incarnation_of(leader)))
        };
        let mut writes = self.fleet.ground_truth.writes.iter().filter(must_be_visible);
        let keys = writes.clone().map(|write| write.key.as_bytes());
        let has_all = keys
            .chain(self.directory_history(machine_id).inherited.0.iter().map(Vec::as_slice))
            .all(|key| store.get(key).is_some());
        self.driver(machine_id).observed.served_at =
            writes.next_back().map_or(Time::ZERO, |write| write.acknowledged_at);
        self.require(Oracle::Lifecycle, has_all, || {
            format!("{machine_id} responds to a read without an acknowledged write")
        });
    }

    /// Checks that a member acts on `--force-new-cluster` only at the first start with that flag.
    pub(super) fn check_force_new_cluster(&mut self, machine_id: NodeId) {
        let command = self.machine(machine_id).image.command;
        let is_first =
            command.is_forced && (command.repeats_takeover || !self.directory_history(machine_id).was_forced);
        self.require(Oracle::Lifecycle, is_first, || format!("{machine_id} acts on a flag that was left in place"));
    }

    pub(super) fn check_seal(&mut self, machine_id: NodeId) {
        self.check_reasons_to_stop(machine_id, "takes over");
    }

    /// Checks that a takeover loses no write of its own disk, and no acknowledged write without a warning. Returns the
    /// history of the new disk.
    pub(super) fn check_takeover(
        &mut self,
        machine_id: NodeId,
        cluster: ClusterId,
        state: &Machine<AnyService>,
        warns: bool,
    ) -> DirectoryHistory {
        let keys = keys_of(state.service());
        let ancestor = (cluster, self.directory_id_at(machine_id));
        let mut writes = self.fleet.ground_truth.writes.iter().filter(|write| write.cluster == Some(cluster));
        let is_loss_accounted_for = warns
            || self.may_have_lost_writes(Some(cluster))
            || writes.all(|write| keys.contains(write.key.as_bytes()));
        self.require(Oracle::Lifecycle, is_loss_accounted_for, || {
            format!("the takeover of {machine_id} loses a write without a warning")
        });
        self.require(Oracle::Lifecycle, warns || !self.has_pending_resume(machine_id, cluster), || {
            format!("the takeover of {machine_id} gives up another cluster without a warning")
        });
        let keeps_own_writes = self.directory_history(machine_id).held_keys.is_subset(&keys);
        self.require(Oracle::Lifecycle, keeps_own_writes, || {
            format!("the takeover of {machine_id} loses a write that its disk held")
        });
        DirectoryHistory {
            ancestors: [&self.directory_history(machine_id).ancestors[..], &[ancestor]].concat(),
            ..self.initial_directory_history(Some(state))
        }
    }

    pub(super) fn check_quarantine(&mut self, machine_id: NodeId, reason: &Quarantine) {
        self.outcome.coverage.record_variant(reason);
        self.directory(machine_id).history.is_retired |= reason.marker_incarnation().is_some();
        let cluster = self.cluster_at(machine_id);
        let (oracle, has_cause) = match reason {
            Quarantine::OldCopy => {
                (Oracle::Copies, self.fleet.ground_truth.copies.old.contains(&self.directory_id_at(machine_id)))
            }
            Quarantine::Forked => (Oracle::Copies, self.may_have_lost_writes(cluster)),
            Quarantine::ClusterConflict(other) => {
                let has_token =
                    other.ancestry.token.as_ref().is_none_or(|token| Some(token) == self.token_at(machine_id));
                (
                    Oracle::Lifecycle,
                    self.directory_history(machine_id).began_empty && other.cluster != cluster && has_token,
                )
            }
            Quarantine::TakenOver(other) => (Oracle::Lifecycle, self.has_cause_to_yield(machine_id, other.cluster)),
        };
        self.require(oracle, has_cause, || format!("{machine_id} is in quarantine without a cause: {reason}"));
    }

    pub(super) fn check_opened(&mut self, machine_id: NodeId) {
        self.record_disk(machine_id);
        if self.directory_history(machine_id).is_retired {
            self.require(Oracle::Copies, self.active_node(machine_id).is_none(), || {
                format!("{machine_id} runs on a retired disk")
            });
        }
        if self.active_node(machine_id).is_some() {
            self.check_reasons_to_stop(machine_id, "goes on");
        }
    }

    pub(super) fn check_stop(&mut self, machine_id: NodeId, fault: &Fault) {
        self.outcome.coverage.record_variant(fault);
        let has_cause = match fault {
            Fault::Removed { .. } => true,
            Fault::Superseded { .. } => self.fleet.ground_truth.copies.old.contains(&self.directory_id_at(machine_id)),
            _ => false,
        };
        self.require(Oracle::Health, has_cause, || format!("{machine_id} stops itself without a cause: {fault}"));
    }

    pub(super) fn check_silence(&mut self, machine_id: NodeId, outputs: &[Output]) {
        let is_silent = outputs.iter().all(|output| match output {
            Output::Reply { connection, response } if is_probe(*connection) => {
                matches!(response, ClientResponse::Rejected { .. })
            }
            // Other clients also ask the member about itself, and end their watches.
            Output::Reply { response, .. } => !matches!(
                response,
                ClientResponse::Registered { .. }
                    | ClientResponse::Written { .. }
                    | ClientResponse::Read { .. }
                    | ClientResponse::Events { .. }
            ),
            other => !matches!(other, Output::Send { .. } | Output::Newcomer { .. }),
        });
        self.require(Oracle::Lifecycle, is_silent, || format!("{machine_id} sends or serves in quarantine"));
    }

    /// Checks that the link on socket `old`, which is about to be replaced by socket `new`, no longer works.
    pub(super) fn check_replaced_link(&mut self, old: usize, new: usize) {
        let (machine_id, incumbent) = self.socket_machines(old);
        let caller = self.socket_machines(new).1;
        let (Some(node), Some(other)) = (self.node_at(machine_id), self.node_at(incumbent)) else { return };
        let works = caller != incumbent
            && self.linked_socket(incumbent, node.id()) == Some(old ^ 1)
            && !self.fleet.sockets[old].was_broken
            && node.status().reachable.contains(&other.id())
            && other.is_linked(node.id());
        self.outcome.coverage.insert(CoveragePoint::LinkReplaced);
        self.require(Oracle::Lifecycle, !works, || {
            format!("{machine_id} closes its working link to {incumbent} when {caller} calls")
        });
    }

    /// Records that the member keeps the files with its writes, although a snapshot replaces them.
    pub(super) fn record_files_set_aside(&mut self, machine_id: NodeId) {
        self.driver(machine_id).observed.has_set_files_aside = true;
        self.directory(machine_id).history.held_keys.clear();
    }

    /// Called at each tick.
    pub(super) fn check_machine(&mut self, machine_id: NodeId) {
        let others = self.machine_ids().filter(|other| *other != machine_id && self.are_connected(machine_id, *other));
        let current_objections: Vec<_> = others
            .filter_map(|other| Some((other, self.incarnation_of(other), self.reason_to_stop(machine_id, other)?)))
            .collect();
        let reasons_to_stop = &mut self.driver(machine_id).observed.reasons_to_stop;
        *reasons_to_stop = current_objections
            .into_iter()
            .map(|reason_to_stop| (reason_to_stop, reasons_to_stop.get(&reason_to_stop).unwrap_or(&0) + 1))
            .collect();
        let Some(node) = self.active_node(machine_id) else { return };
        let keys = keys_of(node.service());
        let may_have_forked = self.may_have_lost_writes(self.cluster_at(machine_id));
        let observed = &mut self.driver(machine_id).observed;
        let keeps_all =
            observed.keys.is_subset(&keys) || may_have_forked && mem::take(&mut observed.has_set_files_aside);
        self.require(Oracle::Lifecycle, keeps_all, || format!("{machine_id} drops a write that it has executed"));
        self.directory(machine_id).history.held_keys = mem::replace(&mut self.driver(machine_id).observed.keys, keys);
        self.check_reasons_to_stop(machine_id, "goes on");
    }

    /// Reports a violation if this process has ignored a reason to stop for `DIAL_TICKS` ticks. `action` describes what
    /// the process does instead.
    fn check_reasons_to_stop(&mut self, machine_id: NodeId, action: &str) {
        let reasons_to_stop = &self.driver(machine_id).observed.reasons_to_stop;
        if let Some((&(other, _, reason), _)) = reasons_to_stop.iter().find(|(_, ticks)| **ticks >= DIAL_TICKS) {
            self.report_violation(
                Oracle::Lifecycle,
                format!("{machine_id} {action}, although {other} is in reach and {reason}"),
            );
        }
    }

    /// The disk of the voter that the node on machine `from` expects at the address `to`, if nothing prevents the node
    /// from dialing that address.
    fn dialed_voter(&self, from: NodeId, to: NodeId) -> Option<DataDirectoryId> {
        let node = self.active_node(from)?;
        let is_dialed = |id: NodeId| id != node.id() && self.linked_socket(from, id).is_none();
        let mut voters = node.membership().voters.into_iter();
        let (_, voter) = voters.find(|(id, voter)| is_dialed(*id) && machine_at(&voter.addresses) == Some(to))?;
        (!self.has_broken_socket(from, to)).then_some(voter.nonce)
    }

    fn has_broken_socket(&self, from: NodeId, to: NodeId) -> bool {
        self.sockets_of(from)
            .iter()
            .any(|socket| self.socket_machines(*socket).1 == to && self.fleet.sockets[*socket].broken_since.is_some())
    }

    /// The reason why the process on `other` obliges this process to stop or to reject a takeover, if there is one.
    fn reason_to_stop(&self, machine_id: NodeId, other: NodeId) -> Option<&'static str> {
        let stage_at = |machine_id| self.machine(machine_id).driver.as_ref().map(|driver| &driver.start.stage);
        if let Stage::Requesting(survivor) = stage_at(machine_id)? {
            let is_queried = survivor.probes().iter().any(|probe| probe.peer.address == other.to_string());
            let own_cluster = survivor.handshake.cluster;
            let is_rival = match stage_at(other)? {
                Stage::Requesting(rival) => rival.handshake.cluster == own_cluster,
                _ => {
                    let led = self.processes[usize::from(other.0)].led_view.and(self.cluster_at(other));
                    led == own_cluster || self.are_related(led, own_cluster)
                }
            };
            let objects = is_queried && is_rival && !self.has_broken_socket(machine_id, other);
            return objects.then_some("leads or takes over");
        }
        let own_cluster = self.cluster_at(machine_id);
        let other_status = self.node_at(other)?.status();
        let metadata = self.machine(machine_id).image.directory.metadata.as_ref()?;
        if [None, own_cluster, metadata.dismissed].contains(&other_status.cluster) || metadata.quarantine.is_some() {
            return None;
        }
        if own_cluster
            .zip(self.dialed_voter(machine_id, other))
            .is_some_and(|ancestor| self.directory_history(other).ancestors.contains(&ancestor))
            && !self.has_abandoned(own_cluster, other_status.cluster)
        {
            return Some("has taken its cluster over");
        }
        let is_newly_bootstrapped = match self.node_at(machine_id) {
            Some(node) => own_cluster.is_none() || node.epoch().0 == 0 && node.configuration().members().len() == 1,
            None => true,
        };
        let replaces = self.directory_history(machine_id).began_empty
            && is_newly_bootstrapped
            && self.machine(machine_id).image.address == machine_id
            && !matches!(stage_at(machine_id)?, Stage::Opening)
            && self.token_at(machine_id) == self.token_at(other)
            && other_status.view > View::ZERO
            && self.dialed_voter(other, machine_id).is_some_and(|voter| voter != self.directory_id_at(machine_id));
        replaces.then_some("belongs to the cluster that this empty disk replaces")
    }
}
