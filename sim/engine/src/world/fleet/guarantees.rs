//! The oracles for what users need after a disaster. They use only what clients observe, what the operator has done,
//! and which machines can reach each other. They never ask a member what it believes.
//!
//! A *family* is a cluster with everything that replaces it. `sim/recovery/` checks the same guarantees exhaustively.
//!
//! - After [`CONTACT_TIME`] in contact, two clusters of one family never both acknowledge writes, whoever has been
//!   resumed or removed. The time counts from the operator's latest decision. It is longer if only one of the two knows
//!   an address of the other.
//! - A member does not yield to a cluster against which it was resumed, or to a successor of that cluster, unless the
//!   operator has decided the other way too, or has left that cluster serving.
//! - A copy of a data directory that is forced to start elsewhere never joins its original, and a cluster yields only
//!   to one of its family.
//! - A healthy quorum acknowledges a write within [`SERVICE_TIME`].
//! - A takeover loses no acknowledged write while a quorum of the cluster is running and reachable, because the
//!   operator has accepted only the loss of members that are gone.
//! - After the operator has abandoned a cluster, revisions, which are the fencing tokens, stay above those of that
//!   cluster. Its watches cannot resume without an error. A cluster that keeps serving in contact with another one of
//!   its family gets above that one's revisions too.

use super::{machine_at, rules::keys_of, startup::Stage};
use crate::{coverage::CoveragePoint, oracle::Oracle, system_under_test::AnyService, world::World};
use iosdb_core::{
    ClusterId, Configuration, DataDirectoryId, Edit, Epoch, Nanos, NodeId, NodeSet, Revision, Time, View,
    recover::identity_in, service::Machine,
};
use std::collections::{BTreeMap, BTreeSet};

/// How long two clusters may both acknowledge writes while they can reach each other.
const CONTACT_TIME: Nanos = Nanos::secs(13);
/// The same, if the cluster that should yield cannot be told, so that the other one has to.
const ONE_SIDED_CONTACT_TIME: Nanos = Nanos::secs(27);
/// How long two machines must have had a link before each is expected to remember the other's address.
const ACQUAINTANCE_TIME: Nanos = Nanos::secs(3);
/// Two writes this close together count as simultaneous. Each leader writes once a second.
const OVERLAP_TIME: Nanos = Nanos::secs(2);
/// A cluster yields to one that keeps serving only after it has acknowledged at least this many writes beside it.
const SHARED_WRITES_MIN: usize = 6;
/// How long a healthy quorum may take to acknowledge a write. A half-open connection alone takes 5 s to time out.
const SERVICE_TIME: Nanos = Nanos::secs(12);
/// How long a quorum must have been running when a takeover is decided. That is nearly all of the takeover's query.
const QUERY_TIME: Nanos = Nanos::secs(2);

/// How the clusters of a run are related, and what the operator has decided about them.
#[derive(Default)]
pub(super) struct Lineage {
    clusters: BTreeMap<ClusterId, ClusterFacts>,
    abandonments: Vec<AbandonedCluster>,
    /// When the operator last removed or moved the member on each machine.
    removed_at: BTreeMap<NodeId, Time>,
    /// The disks that each cluster has removed or replaced.
    removed_disks: BTreeSet<(ClusterId, DataDirectoryId)>,
}

#[derive(Default)]
struct ClusterFacts {
    /// The clusters that it has replaced.
    ancestors: BTreeSet<ClusterId>,
    last_write: Option<LastWrite>,
}

/// The situation of a cluster when it last acknowledged a write.
struct LastWrite {
    acknowledged_at: Time,
    epoch: Epoch,
    configuration: Configuration,
    disks: BTreeMap<NodeId, DataDirectoryId>,
    /// The clusters that every quorum had been in contact with for [`CONTACT_TIME`].
    in_contact_with: BTreeSet<ClusterId>,
    /// The same for [`ONE_SIDED_CONTACT_TIME`].
    in_long_contact_with: BTreeSet<ClusterId>,
    /// Since when it has been acknowledging writes without a pause.
    serves_since: Time,
}

struct AbandonedCluster {
    cluster: Option<ClusterId>,
    /// The highest revision that it had acknowledged.
    revision: Revision,
    /// `None` for a restored cluster that has not begun yet.
    in_favor_of: Option<ClusterId>,
    /// The data directory that the operator has resumed.
    resumed_disk: DataDirectoryId,
    resumed_at: Time,
}

/// Where a data directory has been, and whom it has met. A copy of the directory inherits it.
#[derive(Clone, Default)]
pub(super) struct DirectoryContacts {
    /// The machine whose address the directory's member has.
    home: Option<NodeId>,
    /// The cluster that the directory belonged to when it was last open.
    cluster: Option<ClusterId>,
    /// The machines of fellow members, each with the last time at which there was a link to it.
    pub fellows: BTreeMap<NodeId, Time>,
    /// Whether the operator has forced it to start on another machine, and it has not taken its cluster over.
    is_test_copy: bool,
}

/// For how long conditions have held for a process. Each time is the start of the current uninterrupted period.
#[derive(Default)]
pub(super) struct ProcessContacts {
    /// The cluster of the directory, if the process was forced to start at another address.
    copy_of: Option<ClusterId>,
    /// The voters in the node's configuration.
    voter_disks: BTreeSet<(ClusterId, DataDirectoryId)>,
    linked_since: BTreeMap<NodeId, Time>,
    /// For each process of another cluster that runs at the address of a fellow, as its machine and incarnation.
    reachable_since: BTreeMap<(NodeId, u32, ClusterId), Time>,
    /// While this process and those that it can reach form a healthy quorum: these processes, and the time.
    healthy_since: Option<(Vec<(NodeId, u32)>, Time)>,
    /// While a quorum of the cluster that this process wants to take over is running and reachable.
    quorum_runs_since: Option<Time>,
    quarantined_since: Option<Time>,
}

/// Keeps the start time of each condition that still holds, and adds the new ones.
fn continue_periods<K: Ord>(periods: &mut BTreeMap<K, Time>, current: Vec<K>, now: Time) {
    let mut previous = std::mem::take(periods);
    for key in current {
        let since = previous.remove(&key).unwrap_or(now);
        periods.insert(key, since);
    }
}

impl Lineage {
    fn descends_from(&self, cluster: ClusterId, ancestor: ClusterId) -> bool {
        self.clusters.get(&cluster).is_some_and(|facts| facts.ancestors.contains(&ancestor))
    }

    fn are_related(&self, first: ClusterId, second: ClusterId) -> bool {
        let with_ancestors = |cluster: ClusterId| -> BTreeSet<ClusterId> {
            let ancestors = self.clusters.get(&cluster).into_iter().flat_map(|facts| &facts.ancestors);
            ancestors.copied().chain([cluster]).collect()
        };
        first != second && !with_ancestors(first).is_disjoint(&with_ancestors(second))
    }

    /// Whether the operator has decided against `loser` or one of its ancestors, in favor of `winner` or one of its.
    fn has_abandoned(&self, winner: ClusterId, loser: ClusterId) -> bool {
        self.last_abandoned_at(winner, loser).is_some()
    }

    fn last_abandoned_at(&self, winner: ClusterId, loser: ClusterId) -> Option<Time> {
        let is_winner = |favored: ClusterId| favored == winner || self.descends_from(winner, favored);
        let is_loser = |abandoned: ClusterId| abandoned == loser || self.descends_from(loser, abandoned);
        self.abandonments
            .iter()
            .filter(|known| known.cluster.is_some_and(is_loser) && known.in_favor_of.is_none_or(is_winner))
            .map(|known| known.resumed_at)
            .max()
    }

    fn last_write(&self, cluster: ClusterId) -> Option<&LastWrite> {
        self.clusters.get(&cluster)?.last_write.as_ref()
    }
}

impl World {
    // ---- What the operator does.

    pub(super) fn record_start(&mut self, machine_id: NodeId) {
        let image = &self.machine(machine_id).image;
        let contacts = &image.directory.contacts;
        if image.command.is_forced && contacts.home.is_some_and(|home| home != image.address) {
            self.driver(machine_id).contacts.copy_of = self.directory(machine_id).contacts.cluster;
            self.directory(machine_id).contacts.is_test_copy = true;
        }
    }

    pub(super) fn record_installation(&mut self, machine_id: NodeId) {
        let image = &self.machine(machine_id).image;
        let home = image.address;
        let is_clone = image.directory.metadata.as_ref().is_some_and(|metadata| metadata.cloned_from.is_some());
        let contacts = &mut self.directory(machine_id).contacts;
        contacts.home = Some(home);
        contacts.cluster = None;
        contacts.is_test_copy = is_clone;
    }

    pub(super) fn is_test_copy(&self, machine_id: NodeId) -> bool {
        self.machine(machine_id).image.directory.contacts.is_test_copy
    }

    /// The cluster that the directory on this machine belonged to when it was last open.
    pub(super) fn cluster_of_directory(&self, machine_id: NodeId) -> Option<ClusterId> {
        self.machine(machine_id).image.directory.contacts.cluster
    }

    pub(super) fn record_cluster(&mut self, machine_id: NodeId) {
        let Some(cluster) = self.cluster_at(machine_id) else { return };
        self.directory(machine_id).contacts.cluster = Some(cluster);
        let ancestors: Vec<_> = self.directory_history(machine_id).ancestors.iter().map(|(id, _)| *id).collect();
        self.fleet.lineage.clusters.entry(cluster).or_default().ancestors.extend(ancestors);
    }

    /// Notes which disks have left the configuration of the node on this machine.
    pub(super) fn record_voters(&mut self, machine_id: NodeId) {
        let Some((node, cluster)) = self.node_at(machine_id).zip(self.cluster_at(machine_id)) else { return };
        let current: BTreeSet<_> = node.membership().voters.values().map(|voter| (cluster, voter.nonce)).collect();
        let previous = std::mem::replace(&mut self.driver(machine_id).contacts.voter_disks, current.clone());
        self.fleet.lineage.removed_disks.extend(previous.difference(&current));
    }

    pub(super) fn record_removals(&mut self, leader: NodeId, edit: &Edit) {
        let now = self.now();
        let voters = self.node_at(leader).expect("a leader runs").membership().voters;
        for id in edit.remove.iter().chain(edit.moves.keys().copied()) {
            let machine_id = voters.get(&id).and_then(|voter| machine_at(&voter.addresses));
            self.fleet.lineage.removed_at.extend(machine_id.map(|machine_id| (machine_id, now)));
        }
    }

    pub(super) fn record_abandonment(&mut self, machine_id: NodeId, cluster: Option<ClusterId>) {
        let writes = self.fleet.ground_truth.writes.iter().filter(|write| write.cluster == cluster);
        let abandonment = AbandonedCluster {
            cluster,
            revision: writes.map(|write| write.revision).max().unwrap_or_default(),
            in_favor_of: self.machine(machine_id).image.directory.contacts.cluster,
            resumed_disk: self.directory_id_at(machine_id),
            resumed_at: self.now(),
        };
        self.fleet.lineage.abandonments.push(abandonment);
        self.directory(machine_id).history.has_followed_since_resume = false;
    }

    /// Whether the operator has decided against `other`, in favor of `cluster`.
    pub(super) fn has_abandoned(&self, cluster: Option<ClusterId>, other: Option<ClusterId>) -> bool {
        cluster.zip(other).is_some_and(|(cluster, other)| self.fleet.lineage.has_abandoned(cluster, other))
    }

    pub(super) fn are_related(&self, cluster: Option<ClusterId>, other: Option<ClusterId>) -> bool {
        cluster.zip(other).is_some_and(|(cluster, other)| self.fleet.lineage.are_related(cluster, other))
    }

    /// Whether the operator has resumed this directory, and no quorum has acknowledged a write since.
    pub(super) fn has_pending_resume(&self, machine_id: NodeId, cluster: ClusterId) -> bool {
        let lineage = &self.fleet.lineage;
        let last_write_at = lineage.last_write(cluster).map_or(Time::ZERO, |write| write.acknowledged_at);
        let is_pending = |known: &AbandonedCluster| {
            known.resumed_disk == self.directory_id_at(machine_id) && known.resumed_at > last_write_at
        };
        lineage.abandonments.iter().any(is_pending) && !self.directory_history(machine_id).has_followed_since_resume
    }

    pub(super) fn has_abandoned_any_cluster(&self) -> bool {
        !self.fleet.lineage.abandonments.is_empty()
    }

    /// A process that was paused has had no contact meanwhile.
    pub(super) fn forget_periods_of_contact(&mut self, machine_id: NodeId) {
        let contacts = &mut self.driver(machine_id).contacts;
        *contacts = ProcessContacts { copy_of: contacts.copy_of, ..ProcessContacts::default() };
    }

    // ---- Causes of quarantines and exits.

    /// Whether the member on this machine may go into quarantine because of the cluster `other`.
    pub(super) fn has_cause_to_yield(&mut self, machine_id: NodeId, other: Option<ClusterId>) -> bool {
        let Some(other) = other else { return false };
        // The other member may have sent its handshake before it has reported its bootstrap.
        self.machine_ids().for_each(|machine_id| self.record_cluster(machine_id));
        let lineage = &self.fleet.lineage;
        let Some(cluster) = self.cluster_at(machine_id) else {
            self.outcome.coverage.insert(CoveragePoint::RestoreMeetsLeader);
            let mut ancestors = self.directory_history(machine_id).ancestors.iter();
            return ancestors.any(|(ancestor, _)| *ancestor == other || lineage.are_related(*ancestor, other));
        };
        let is_successor = lineage.descends_from(cluster, other);
        let is_resumed = lineage.abandonments.iter().any(|known| {
            let is_against = |abandoned| {
                abandoned == other
                    || lineage.descends_from(other, abandoned) && !lineage.descends_from(cluster, abandoned)
            };
            known.resumed_disk == self.directory_id_at(machine_id) && known.cluster.is_some_and(is_against)
        });
        let is_expected_to_win = is_successor || is_resumed && !self.has_copy(Some(cluster));
        let has_lost = || {
            lineage.has_abandoned(other, cluster)
                || self.has_served_beside(cluster, other)
                || self.has_lost_survivor(machine_id)
        };
        let has_cause = lineage.are_related(cluster, other) && (!is_expected_to_win || has_lost());
        if has_cause && !is_successor && !lineage.descends_from(other, cluster) {
            self.outcome.coverage.insert(CoveragePoint::SuccessorsMeet);
        }
        has_cause
    }

    /// Whether the two clusters have acknowledged writes side by side for several seconds, so that one has to stop.
    fn has_served_beside(&self, cluster: ClusterId, other: ClusterId) -> bool {
        let writes = &self.fleet.ground_truth.writes;
        let times_of = |cluster| {
            writes.iter().filter(move |write| write.cluster == Some(cluster)).map(|write| write.acknowledged_at)
        };
        let is_shared = |time: &Time| times_of(other).any(|at| at.since(*time).max(time.since(at)) <= OVERLAP_TIME);
        times_of(cluster).filter(is_shared).count() >= SHARED_WRITES_MIN
    }

    /// Whether this directory's cluster comes from a takeover on a disk that the old cluster no longer lists.
    fn has_lost_survivor(&self, machine_id: NodeId) -> bool {
        let mut takeovers = self.directory_history(machine_id).ancestors.iter();
        takeovers.any(|takeover| self.fleet.lineage.removed_disks.contains(takeover))
    }

    pub(super) fn check_exit_after_move(&mut self, machine_id: NodeId) {
        let image = &self.machine(machine_id).image;
        let has_cause = image.command.is_forced && image.directory.contacts.home != Some(image.address);
        self.outcome.coverage.insert(CoveragePoint::MovedMemberExits);
        self.require(Oracle::Lifecycle, has_cause, || format!("{machine_id} exits, although it has not moved"));
    }

    // ---- Checks at each tick.

    pub(super) fn check_guarantees(&mut self, machine_id: NodeId) {
        self.track_running_quorum(machine_id);
        let Some(cluster) = self.cluster_at(machine_id) else { return };
        self.track_contacts(machine_id, cluster);
        if self.node_at(machine_id).is_some_and(|node| node.leader().is_some()) {
            self.directory(machine_id).history.has_followed_since_resume = true;
        }
        self.check_service(machine_id, cluster);
        let has_link = self.links_at(machine_id).is_some_and(|links| !links.linked_peers().is_empty());
        let has_joined_original = self.driver(machine_id).contacts.copy_of == Some(cluster) && has_link;
        self.require(Oracle::Lifecycle, !has_joined_original, || {
            format!("the copy on {machine_id} was forced to be a new cluster, but is connected to its original")
        });
    }

    fn is_at_own_address(&self, machine_id: NodeId) -> bool {
        let image = &self.machine(machine_id).image;
        image.address == machine_id && image.directory.contacts.home == Some(machine_id)
    }

    /// Whether the directory on `machine_id` has had a fellow member on `other`, which was not removed afterwards.
    pub(super) fn is_fellow(&self, machine_id: NodeId, other: NodeId) -> bool {
        let removed_at = self.fleet.lineage.removed_at.get(&other);
        let linked_at = self.machine(machine_id).image.directory.contacts.fellows.get(&other);
        // A removed member keeps its links for a while.
        linked_at.is_some_and(|linked_at| removed_at.is_none_or(|removed_at| *removed_at + CONTACT_TIME < *linked_at))
    }

    fn track_contacts(&mut self, machine_id: NodeId, cluster: ClusterId) {
        let now = self.now();
        let mut linked = Vec::new();
        let mut reachable = Vec::new();
        for other in self.machine_ids().filter(|other| *other != machine_id && self.are_connected(machine_id, *other)) {
            let Some(other_cluster) = self.cluster_at(other) else { continue };
            if other_cluster != cluster && self.is_fellow(machine_id, other) {
                reachable.push((other, self.incarnation_of(other), other_cluster));
            }
            let other_id = self.node_at(other).expect("it has a cluster").id();
            let link = self.linked_socket(machine_id, other_id).filter(|link| self.socket_machines(*link).1 == other);
            let is_admitted = self.node_at(machine_id).is_some_and(|node| node.is_linked(other_id));
            if link.is_some() && is_admitted && other_cluster == cluster && self.is_at_own_address(other) {
                linked.push(other);
            }
        }
        let is_quarantined = self.active_node(machine_id).is_none();
        let contacts = &mut self.driver(machine_id).contacts;
        contacts.quarantined_since = is_quarantined.then(|| contacts.quarantined_since.unwrap_or(now));
        continue_periods(&mut contacts.linked_since, linked, now);
        continue_periods(&mut contacts.reachable_since, reachable, now);
        let acquainted = contacts.linked_since.iter().filter(|(_, since)| now.since(**since) >= ACQUAINTANCE_TIME);
        let acquainted: Vec<_> = acquainted.map(|(other, _)| (*other, now)).collect();
        self.directory(machine_id).contacts.fellows.extend(acquainted);
    }

    /// Checks that the cluster acknowledges writes while this member belongs to a healthy quorum.
    fn check_service(&mut self, machine_id: NodeId, cluster: ClusterId) {
        let now = self.now();
        let healthy = self.healthy_quorum_around(machine_id, cluster);
        let healthy_since = &mut self.driver(machine_id).contacts.healthy_since;
        if healthy_since.as_ref().map(|(processes, _)| processes) != healthy.as_ref() {
            *healthy_since = healthy.map(|processes| (processes, now));
        }
        let Some((_, since)) = *healthy_since else { return };
        let last_write_at = self.fleet.lineage.last_write(cluster).map_or(Time::ZERO, |write| write.acknowledged_at);
        self.require(Oracle::Liveness, now.since(since.max(last_write_at)) < SERVICE_TIME, || {
            format!("{machine_id} belongs to a healthy quorum, which has acknowledged no write for {SERVICE_TIME}")
        });
    }

    /// The processes of the members that can all reach each other and this one, if they form both quorums.
    fn healthy_quorum_around(&self, machine_id: NodeId, cluster: ClusterId) -> Option<Vec<(NodeId, u32)>> {
        let is_exempt = self.may_have_lost_writes(Some(cluster)) || self.has_clone(Some(cluster));
        let node = self.active_node(machine_id).filter(|_| !is_exempt)?;
        let mut machines: Vec<NodeId> = Vec::new();
        let mut members = NodeSet::EMPTY;
        for other in [machine_id].into_iter().chain(self.machine_ids().filter(|other| *other != machine_id)) {
            let Some(other_node) = self.active_node(other) else { continue };
            let status = other_node.status();
            if status.cluster == Some(cluster)
                && status.view > View::ZERO
                && other_node.votes()
                && !other_node.is_unresolved_copy()
                && other_node.epoch() == node.epoch()
                && self.is_at_own_address(other)
                && machines.iter().all(|known| self.are_connected(*known, other))
            {
                machines.push(other);
                members.insert(status.node);
            }
        }
        let is_quorum = machines.contains(&machine_id) && node.configuration().quorums().has_both_quorums(members);
        is_quorum.then(|| machines.into_iter().map(|other| (other, self.incarnation_of(other))).collect())
    }

    /// During the query of a takeover, tracks whether the members that it can reach hold a quorum of the votes.
    fn track_running_quorum(&mut self, machine_id: NodeId) {
        let now = self.now();
        let Stage::Requesting(survivor) = &self.driver(machine_id).start.stage else { return };
        let cluster = survivor.handshake.cluster;
        let write = cluster.and_then(|cluster| self.fleet.lineage.last_write(cluster));
        let is_running = write.is_some_and(|write| {
            let members = self.machine_ids().filter_map(|other| self.running_voter(machine_id, other, write));
            write.configuration.quorums().has_both_quorums(members.collect())
        });
        let since = &mut self.driver(machine_id).contacts.quorum_runs_since;
        *since = is_running.then(|| since.unwrap_or(now));
    }

    /// The id of the voter on `other`, if it is running or starting, and the survivor knows it and can reach it.
    fn running_voter(&self, survivor: NodeId, other: NodeId, write: &LastWrite) -> Option<NodeId> {
        let driver = self.machine(other).driver.as_ref()?;
        let directory = &self.machine(other).image.directory;
        let identity = identity_in(&mut &self.processes[usize::from(other.0)].disk).ok()?;
        let is_up = driver.gate.is_some() || matches!(driver.start.stage, Stage::Opening);
        let is_known = self.is_fellow(survivor, other) && self.is_at_own_address(other);
        let is_voter = write.disks.get(&identity.node) == Some(&identity.directory_id)
            && identity.promised > View::ZERO
            && identity.promised.epoch() == write.epoch
            && !directory.history.is_retired
            && directory.metadata.as_ref()?.quarantine.is_none();
        let is_reachable = other == survivor || is_up && is_known && self.are_connected(survivor, other);
        (is_voter && is_reachable).then_some(identity.node)
    }

    /// Lets the contacts of a cluster begin now. A quorum that has waited for a copy could not serve, so it has had no
    /// reason to yield to another cluster yet.
    pub(super) fn restart_contacts(&mut self, cluster: ClusterId) {
        let now = self.now();
        for machine_id in self.machine_ids() {
            if self.cluster_at(machine_id) == Some(cluster) {
                self.driver(machine_id).contacts.reachable_since.values_mut().for_each(|since| *since = now);
            }
        }
    }

    // ---- Checks of takeovers, writes and watches.

    pub(super) fn check_loss_was_accepted(
        &mut self,
        machine_id: NodeId,
        cluster: ClusterId,
        state: &Machine<AnyService>,
    ) {
        let now = self.now();
        let keys = keys_of(state.service());
        let mut writes = self.fleet.ground_truth.writes.iter().filter(|write| write.cluster == Some(cluster));
        let loses_write = writes.any(|write| !keys.contains(write.key.as_bytes()));
        let quorum_runs_since = self.driver(machine_id).contacts.quorum_runs_since;
        let has_quorum = quorum_runs_since.is_some_and(|since| now.since(since) >= QUERY_TIME);
        let is_exempt = self.may_have_lost_writes(Some(cluster));
        self.require(Oracle::Lifecycle, !loses_write || !has_quorum || is_exempt, || {
            format!("the takeover of {machine_id} loses an acknowledged write, although a quorum is running")
        });
    }

    pub(super) fn check_guarantees_of_write(&mut self, machine_id: NodeId, revision: Revision) {
        let Some(cluster) = self.cluster_at(machine_id) else { return };
        self.check_fencing_token(machine_id, cluster, revision);
        let node = self.node_at(machine_id).expect("it has acknowledged the write");
        let configuration = node.configuration().clone();
        let disks = node.membership().voters.into_iter().map(|(id, voter)| (id, voter.nonce)).collect();
        let now = self.now();
        let lineage = &self.fleet.lineage;
        let in_contact_for = |time| {
            let others = lineage.clusters.keys().copied();
            others.filter(|other| self.is_every_quorum_in_contact(cluster, &configuration, *other, time)).collect()
        };
        let previous = lineage.last_write(cluster).filter(|write| now.since(write.acknowledged_at) <= OVERLAP_TIME);
        let write = LastWrite {
            acknowledged_at: now,
            epoch: node.epoch(),
            disks,
            in_contact_with: in_contact_for(CONTACT_TIME),
            in_long_contact_with: in_contact_for(ONE_SIDED_CONTACT_TIME),
            serves_since: previous.map_or(now, |write| write.serves_since),
            configuration,
        };
        self.check_revision_after_contact(machine_id, cluster, &write, revision);
        self.fleet.lineage.clusters.entry(cluster).or_default().last_write = Some(write);

        let lineage = &self.fleet.lineage;
        let has_rival = lineage.clusters.keys().any(|other| self.do_both_serve(cluster, *other));
        self.require(Oracle::Lifecycle, !has_rival, || {
            format!(
                "{machine_id} and another cluster with the same origin both acknowledge writes, after {CONTACT_TIME} \
                 in contact"
            )
        });
    }

    /// Whether the running members of `cluster` that have not been in contact with `other` for `time` form no quorum.
    fn is_every_quorum_in_contact(
        &self,
        cluster: ClusterId,
        configuration: &Configuration,
        other: ClusterId,
        time: Nanos,
    ) -> bool {
        let now = self.now();
        let mut out_of_contact = NodeSet::EMPTY;
        for machine_id in self.machine_ids().filter(|machine_id| self.cluster_at(*machine_id) == Some(cluster)) {
            let contacts = &self.machine(machine_id).driver.as_ref().expect("its node is open").contacts;
            let mut periods = contacts.reachable_since.iter().filter(|((.., reached), _)| *reached == other);
            if !periods.any(|(_, since)| now.since(*since) >= time) {
                out_of_contact.insert(self.node_at(machine_id).expect("it has a cluster").id());
            }
        }
        // A member that has crashed since it accepted the write no longer counts, so one member must be in contact.
        let running_count = self.machine_ids().filter(|id| self.cluster_at(*id) == Some(cluster)).count();
        out_of_contact.len() < running_count && !configuration.quorums().has_phase2_quorum(out_of_contact)
    }

    /// Whether `cluster`, which has just acknowledged a write, and `other` both serve although they are in contact.
    fn do_both_serve(&self, cluster: ClusterId, other: ClusterId) -> bool {
        let now = self.now();
        let lineage = &self.fleet.lineage;
        let (Some(own_write), Some(other_write)) = (lineage.last_write(cluster), lineage.last_write(other)) else {
            return false;
        };
        let decided_at = lineage.last_abandoned_at(cluster, other).max(lineage.last_abandoned_at(other, cluster));
        let is_decided_for = |time| decided_at.is_none_or(|decided_at| now.since(decided_at) >= time);
        if !lineage.are_related(cluster, other) || now.since(other_write.acknowledged_at) > OVERLAP_TIME {
            return false;
        }
        // A cluster cannot act on a contact that only the other side has. Between a cluster and its successor, the old
        // cluster must act. In all other cases either side may have to, so both need the contact.
        let is_old_cluster = lineage.descends_from(other, cluster)
            && !lineage.has_abandoned(cluster, other)
            && lineage.removed_disks.iter().all(|(removed_from, _)| *removed_from != cluster);
        let can_settle = own_write.in_contact_with.contains(&other)
            && (is_old_cluster || other_write.in_contact_with.contains(&cluster))
            && is_decided_for(CONTACT_TIME);
        let must_give_way = own_write.in_long_contact_with.contains(&other)
            && now.since(own_write.serves_since.max(other_write.serves_since)) >= ONE_SIDED_CONTACT_TIME
            && is_decided_for(ONE_SIDED_CONTACT_TIME);
        can_settle || must_give_way
    }

    /// Checks that `revision` is above the revisions of the related clusters that are in contact and in quarantine.
    fn check_revision_after_contact(
        &mut self,
        machine_id: NodeId,
        cluster: ClusterId,
        write: &LastWrite,
        revision: Revision,
    ) {
        let now = self.now();
        let contacts = &self.machine(machine_id).driver.as_ref().expect("it has acknowledged the write").contacts;
        let lasting = contacts.reachable_since.iter().filter(|((.., other), since)| {
            now.since(**since) >= CONTACT_TIME
                && self.fleet.lineage.are_related(cluster, *other)
                && write.in_contact_with.contains(other)
        });
        // A member in quarantine keeps its revision.
        let stopped = lasting.filter_map(|((other, incarnation, _), _)| {
            let quarantined_since = self.machine(*other).driver.as_ref()?.contacts.quarantined_since?;
            let has_lasted =
                *incarnation == self.incarnation_of(*other) && now.since(quarantined_since) >= CONTACT_TIME;
            self.node_at(*other).filter(|_| has_lasted).map(|node| node.status().revision)
        });
        let Some(highest) = stopped.max() else { return };
        self.require(Oracle::Lifecycle, revision > highest, || {
            format!(
                "{machine_id} issues the fencing token {revision}, in contact with a cluster that has had {highest}"
            )
        });
    }

    /// The highest revision of the clusters that were abandoned by resuming the directory on this machine.
    pub(super) fn revision_of_abandoned_cluster(&self, machine_id: NodeId) -> Option<Revision> {
        let cluster = self.cluster_at(machine_id).filter(|cluster| !self.has_copy(Some(*cluster)))?;
        let abandonments = self.fleet.lineage.abandonments.iter().filter(|abandonment| {
            abandonment.in_favor_of == Some(cluster) && abandonment.resumed_disk == self.directory_id_at(machine_id)
        });
        abandonments.map(|abandonment| abandonment.revision).max().filter(|revision| *revision > Revision(0))
    }

    /// Checks the revision of a write if the leader was resumed, or has a link to a member that was. Any other leader
    /// cannot know of the operator's decision.
    fn check_fencing_token(&mut self, machine_id: NodeId, cluster: ClusterId, revision: Revision) {
        let now = self.now();
        let driver = self.machine(machine_id).driver.as_ref().expect("it has acknowledged the write");
        let has_lasted = |since: Time| now.since(since) >= OVERLAP_TIME;
        let linked = driver.contacts.linked_since.iter().filter(|(_, since)| has_lasted(**since)).map(|(id, _)| *id);
        let floors = linked
            .chain([machine_id])
            .filter(|other| self.cluster_at(*other) == Some(cluster))
            .filter_map(|other| self.revision_of_abandoned_cluster(other));
        let Some(floor) = floors.max() else { return };
        self.outcome.coverage.insert(CoveragePoint::WriteAfterAbandonment);
        self.require(Oracle::Lifecycle, revision > floor, || {
            format!("{machine_id} issues the fencing token {revision}, after an abandoned cluster has issued {floor}")
        });
    }

    pub(super) fn report_resumed_watch(&mut self, machine_id: NodeId) {
        self.require(Oracle::Lifecycle, false, || {
            format!("{machine_id} lets a watch resume from a revision of an abandoned cluster")
        });
    }
}
