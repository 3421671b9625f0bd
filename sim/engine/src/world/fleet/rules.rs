//! The oracles of a fleet. They compare members with what the simulator knows of each directory.
//!
//! - A linearizable read sees all writes that its cluster has acknowledged or begun with. After a disk was copied, it
//!   sees at least those of its leader. No member drops a write that it has executed, and neither does its takeover.
//! - A takeover that loses a write has warned of that. It does not happen beside a leader or another takeover.
//! - Each quarantine has a cause, and lasts until it is lifted. In it, a node sends nothing and serves no data.
//! - An old site stops once it reaches its successor, and an empty member once an older cluster reaches it.
//! - No caller takes the place of a voter whose link works.

use super::{machine_at, startup::Stage};
use crate::{coverage::CoveragePoint, oracle::Oracle, system_under_test::AnyService, world::World};
use iosdb_core::{
    ClusterId, DataDirectoryId, Fault, NodeId, Output, Revision, Time, View,
    message::{ClientResponse, Quarantine},
    recover::identity_in,
    service::Machine,
};
use std::collections::{BTreeMap, BTreeSet};

/// Ticks in which a member without a link dials, and gets its answer.
const DIAL_TICKS: u32 = 8;

type Keys = BTreeSet<Vec<u8>>;

#[derive(Default)]
pub(super) struct Truth {
    /// The disks that were rolled back or cloned.
    pub copied_disks: BTreeSet<DataDirectoryId>,
    disks: BTreeSet<(ClusterId, DataDirectoryId)>,
    writes: Vec<Write>,
    highest_revision: Revision,
    /// Each cluster that was taken over, with the disk that did it.
    takeovers: Vec<(ClusterId, DataDirectoryId)>,
}

/// An acknowledged write.
struct Write {
    key: String,
    cluster: Option<ClusterId>,
    at: Time,
    process: (NodeId, u32),
}

/// What has happened to a directory. A copy takes it along.
#[derive(Clone, Default)]
pub(super) struct Past {
    began_empty: bool,
    /// The keys with which the cluster began, and the highest revision of any cluster until then.
    inherited: (Keys, Revision),
    ancestors: Vec<(ClusterId, DataDirectoryId)>,
    /// The keys that the member had executed a tick before its last one.
    held: Keys,
    is_retired: bool,
    pub was_forced: bool,
}

/// What the oracles remember of a process.
#[derive(Default)]
pub(super) struct Observed {
    keys: Keys,
    /// For how many ticks in a row each other process has been a reason to stop, or to refuse a takeover.
    objections: BTreeMap<(NodeId, u32, &'static str), u32>,
    /// The time of the latest write that a read has returned.
    pub served_at: Time,
}

impl Past {
    pub(super) fn of_joiner(&self) -> Self {
        Self { inherited: self.inherited.clone(), ancestors: self.ancestors.clone(), ..Self::default() }
    }
}

fn keys_of(service: &AnyService) -> Keys {
    service.store().expect("a fleet runs the store").iter().map(|pair| pair.key.to_vec()).collect()
}

impl World {
    fn demand(&mut self, oracle: Oracle, holds: bool, text: impl FnOnce() -> String) {
        self.outcome.checks.count(oracle);
        if !holds {
            self.report_violation(oracle, text());
        }
    }

    fn past(&self, at: NodeId) -> &Past {
        &self.machine(at).image.directory.past
    }

    pub(super) fn disk_at(&self, at: NodeId) -> DataDirectoryId {
        identity_in(&mut &self.processes[usize::from(at.0)].disk).expect("the machine has a disk").nonce
    }

    fn cluster_at(&self, at: NodeId) -> Option<ClusterId> {
        self.node_at(at)?.status().cluster
    }

    fn token_at(&self, at: NodeId) -> Option<&String> {
        self.machine(at).image.directory.metadata.as_ref()?.ancestry.token.as_ref()
    }

    /// Whether a disk of this cluster may have forgotten votes.
    fn has_copy(&self, cluster: Option<ClusterId>) -> bool {
        let Truth { disks, copied_disks, .. } = &self.fleet.truth;
        disks.iter().any(|(of, disk)| Some(*of) == cluster && copied_disks.contains(disk))
    }

    pub(super) fn record_disk(&mut self, at: NodeId) {
        self.fleet.truth.disks.extend(self.cluster_at(at).map(|cluster| (cluster, self.disk_at(at))));
    }

    pub(super) fn past_of_state(&self, state: Option<&Machine<AnyService>>) -> Past {
        let inherited = state.map(|state| (keys_of(state.service()), self.fleet.truth.highest_revision));
        Past { began_empty: state.is_none(), inherited: inherited.unwrap_or_default(), ..Past::default() }
    }

    pub(super) fn check_write(&mut self, at: NodeId, key: String, revision: Revision) {
        let is_new = revision > self.past(at).inherited.1;
        self.demand(Oracle::Restore, is_new, || format!("the restored cluster of {at} repeats a revision"));
        let write = Write { key, cluster: self.cluster_at(at), at: self.now(), process: (at, self.incarnation_of(at)) };
        self.fleet.truth.writes.push(write);
        self.fleet.truth.highest_revision = self.fleet.truth.highest_revision.max(revision);
    }

    pub(super) fn check_read(&mut self, at: NodeId, began: Time) {
        let node = self.node_at(at).expect("it has answered");
        let cluster = self.cluster_at(at);
        let leader = node.leader().and_then(|id| self.linked_socket(at, id)).map_or(at, |link| self.ends(link).1);
        let store = node.service().store().expect("a fleet runs the store");
        let has_copy = self.has_copy(cluster);
        let is_due = |it: &&Write| {
            it.cluster == cluster && it.at < began && (!has_copy || it.process == (leader, self.incarnation_of(leader)))
        };
        let mut writes = self.fleet.truth.writes.iter().filter(is_due);
        let keys = writes.clone().map(|it| it.key.as_bytes());
        let has_all =
            keys.chain(self.past(at).inherited.0.iter().map(Vec::as_slice)).all(|key| store.get(key).is_some());
        self.driver(at).observed.served_at = writes.next_back().map_or(Time::ZERO, |it| it.at);
        self.demand(Oracle::Lifecycle, has_all, || format!("{at} answers a read without an acknowledged write"));
    }

    pub(super) fn check_force(&mut self, at: NodeId) {
        let is_first = self.machine(at).image.command.is_forced && !self.past(at).was_forced;
        self.demand(Oracle::Lifecycle, is_first, || format!("{at} acts on a flag that was left in place"));
    }

    pub(super) fn check_seal(&mut self, at: NodeId) {
        self.check_objections(at, "takes over");
    }

    /// Returns the past of the new disk.
    pub(super) fn check_takeover(
        &mut self,
        at: NodeId,
        cluster: ClusterId,
        state: &Machine<AnyService>,
        warns: bool,
    ) -> Past {
        let keys = keys_of(state.service());
        let ancestor = (cluster, self.disk_at(at));
        let mut writes = self.fleet.truth.writes.iter().filter(|it| it.cluster == Some(cluster));
        let is_told = warns || self.has_copy(Some(cluster)) || writes.all(|it| keys.contains(it.key.as_bytes()));
        self.demand(Oracle::Lifecycle, is_told, || format!("the takeover of {at} loses a write without a warning"));
        let keeps_own = self.past(at).held.is_subset(&keys);
        self.demand(Oracle::Lifecycle, keeps_own, || format!("the takeover of {at} loses a write that its disk held"));
        self.fleet.truth.takeovers.push(ancestor);
        Past { ancestors: [&self.past(at).ancestors[..], &[ancestor]].concat(), ..self.past_of_state(Some(state)) }
    }

    pub(super) fn check_quarantine(&mut self, at: NodeId, reason: &Quarantine) {
        self.outcome.coverage.record_variant(reason);
        self.directory(at).past.is_retired |= reason.mark().is_some();
        let cluster = self.cluster_at(at);
        let (oracle, has_cause) = match reason {
            Quarantine::OldCopy => (Oracle::Copies, self.fleet.truth.copied_disks.contains(&self.disk_at(at))),
            Quarantine::Forked => (Oracle::Copies, self.has_copy(cluster)),
            Quarantine::ClusterConflict(other) => {
                let has_token = other.ancestry.token.as_ref().is_none_or(|token| Some(token) == self.token_at(at));
                (Oracle::Lifecycle, self.past(at).began_empty && other.cluster != cluster && has_token)
            }
            Quarantine::TakenOver(_) => {
                (Oracle::Lifecycle, self.fleet.truth.takeovers.iter().any(|(of, _)| Some(*of) == cluster))
            }
        };
        self.demand(oracle, has_cause, || format!("{at} is in quarantine without a cause: {reason}"));
    }

    pub(super) fn check_opened(&mut self, at: NodeId) {
        self.record_disk(at);
        if self.past(at).is_retired {
            self.demand(Oracle::Copies, self.active_node(at).is_none(), || format!("{at} runs on a retired disk"));
        }
        if self.active_node(at).is_some() {
            self.check_objections(at, "goes on");
        }
    }

    pub(super) fn check_stop(&mut self, at: NodeId, fault: &Fault) {
        self.outcome.coverage.record_variant(fault);
        let has_cause = match fault {
            Fault::Removed { .. } => true,
            Fault::Superseded { .. } => self.fleet.truth.copied_disks.contains(&self.disk_at(at)),
            _ => false,
        };
        self.demand(Oracle::Health, has_cause, || format!("{at} stops itself without a cause: {fault}"));
    }

    pub(super) fn check_silence(&mut self, at: NodeId, outputs: &[Output]) {
        let is_silent = outputs.iter().all(|output| match output {
            Output::Reply { response, .. } => matches!(response, ClientResponse::Rejected { .. }),
            other => !matches!(other, Output::Send { .. } | Output::Newcomer { .. }),
        });
        self.demand(Oracle::Lifecycle, is_silent, || format!("{at} sends or serves in quarantine"));
    }

    pub(super) fn check_replaced_link(&mut self, old: usize, new: usize) {
        let (at, incumbent) = self.ends(old);
        let caller = self.ends(new).1;
        let (Some(node), Some(other)) = (self.node_at(at), self.node_at(incumbent)) else { return };
        let works = caller != incumbent
            && self.linked_socket(incumbent, node.id()) == Some(old ^ 1)
            && !self.fleet.sockets[old].was_broken
            && node.status().reachable.contains(&other.id())
            && other.is_linked(node.id());
        self.outcome.coverage.insert(CoveragePoint::LinkReplaced);
        self.demand(Oracle::Lifecycle, !works, || {
            format!("{at} closes its working link to {incumbent} when {caller} calls")
        });
    }

    /// Called at each tick.
    pub(super) fn check_machine(&mut self, at: NodeId) {
        let others = self.machine_names().filter(|other| *other != at && self.are_connected(at, *other));
        let found: Vec<_> =
            others.filter_map(|it| Some((it, self.incarnation_of(it), self.objection(at, it)?))).collect();
        let objections = &mut self.driver(at).observed.objections;
        *objections = found.into_iter().map(|it| (it, objections.get(&it).unwrap_or(&0) + 1)).collect();
        let Some(node) = self.active_node(at) else { return };
        let keys = keys_of(node.service());
        let keeps_all = self.driver(at).observed.keys.is_subset(&keys);
        self.demand(Oracle::Lifecycle, keeps_all, || format!("{at} drops a write that it has executed"));
        self.directory(at).past.held = std::mem::replace(&mut self.driver(at).observed.keys, keys);
        self.check_objections(at, "goes on");
    }

    fn check_objections(&mut self, at: NodeId, verb: &str) {
        let objections = &self.driver(at).observed.objections;
        if let Some((&(other, _, why), _)) = objections.iter().find(|(_, ticks)| **ticks >= DIAL_TICKS) {
            self.report_violation(Oracle::Lifecycle, format!("{at} {verb}, although {other} is in reach and {why}"));
        }
    }

    /// The voter that the node of `from` knows at the address `to`, if nothing keeps it from dialing there.
    fn dialed_voter(&self, from: NodeId, to: NodeId) -> Option<DataDirectoryId> {
        let node = self.active_node(from)?;
        let driver = self.machine(from).driver.as_ref()?;
        let (id, _) = driver.peers.iter().find(|(id, (at, _))| *at == to && !driver.links.contains_key(id))?;
        let voter = node.membership().voters.remove(id).filter(|it| machine_at(&it.addresses) == Some(to))?;
        (!self.has_broken_socket(from, to)).then_some(voter.nonce)
    }

    fn has_broken_socket(&self, from: NodeId, to: NodeId) -> bool {
        self.sockets_of(from).iter().any(|it| self.ends(*it).1 == to && self.fleet.sockets[*it].broken_since.is_some())
    }

    fn objection(&self, at: NodeId, other: NodeId) -> Option<&'static str> {
        let stage_at = |at| self.machine(at).driver.as_ref().map(|driver| &driver.start.stage);
        if let Stage::Requesting(survivor) = stage_at(at)? {
            let is_asked = survivor.peers().values().any(|it| *it == other.to_string());
            let cluster = match stage_at(other)? {
                Stage::Requesting(rival) => rival.handshake.cluster,
                _ => self.processes[usize::from(other.0)].leading.and(self.cluster_at(other)),
            };
            let objects = is_asked && cluster == survivor.handshake.cluster && !self.has_broken_socket(at, other);
            return objects.then_some("leads or takes over");
        }
        let own = self.cluster_at(at);
        let theirs = self.node_at(other)?.status();
        let metadata = self.machine(at).image.directory.metadata.as_ref()?;
        if [None, own, metadata.dismissed].contains(&theirs.cluster) || metadata.quarantine.is_some() {
            return None;
        }
        if own.zip(self.dialed_voter(at, other)).is_some_and(|it| self.past(other).ancestors.contains(&it)) {
            return Some("has taken its cluster over");
        }
        let is_founder = match self.node_at(at) {
            Some(node) => own.is_none() || node.epoch().0 == 0 && node.configuration().members().len() == 1,
            None => true,
        };
        let replaces = self.past(at).began_empty
            && is_founder
            && self.machine(at).image.address == at
            && self.token_at(at) == self.token_at(other)
            && theirs.view > View::ZERO
            && self.dialed_voter(other, at).is_some_and(|voter| voter != self.disk_at(at));
        replaces.then_some("belongs to the cluster that this empty disk replaces")
    }
}
