//! The members of a cluster as an operator sees them, and the changes that an operator asks for.
//!
//! Every change is a read-modify-write of the whole configuration: read the [`Membership`] of a member, apply an
//! [`Edit`], and send the resulting [`Change`] with the number of the next epoch. Each epoch number can be taken only
//! once, so only one of two concurrent changes succeeds. An edit that is repeated after it took effect is a no-op.
//! `ios member`, `ios cluster`, etcd's membership API and the simulator all make their changes through this module.

use crate::{
    configuration::{
        Change, Configuration, ConfigurationError, ConfigurationSpec, Lease, Reservation,
        binary::Versions,
        layout::Layout,
        role::{ConfiguredRole, Placement},
    },
    ids::{ClusterId, DataDirectoryId, Epoch, Index, NodeId, NodeSet},
    quorum::QuorumSpec,
    time::Nanos,
};
use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};
use serde::{Deserialize, Serialize};

pub use crate::configuration::address::Addresses;

/// The maximum number of reservations. It is limited because a member keeps at most this many links to learners.
const RESERVATIONS_MAX: usize = 8;
/// A member that the reporting node has not heard from for this long counts as down.
const SILENCE_MAX: Nanos = Nanos::secs(2);

/// The configuration under which a node votes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InForce {
    /// The number of this configuration. It starts at 0, and grows by one with each change.
    pub epoch: Epoch,
    /// The first log index that this configuration governs.
    pub first: Index,
    /// The members and the replicated settings.
    pub draft: ConfigurationSpec,
}

/// The values that were fixed when a cluster was bootstrapped. A new member needs these values in order to join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BootstrapInfo {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The ids of the data directories of the cluster's initial members, in member order.
    pub disks: Vec<DataDirectoryId>,
    /// The hash of the first configuration. For a restored cluster, the hash also covers the backup.
    pub genesis: u64,
}

/// The members and settings of a cluster as one node sees them: the configuration under which that node votes, and the
/// voters, learners and reservations that it knows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The node that reported this membership.
    pub node: NodeId,
    /// The leader, if the reporting node knows one.
    pub leader: Option<NodeId>,
    /// The commit index of the reporting node.
    pub commit_index: Index,
    /// The configuration under which the reporting node votes.
    pub in_force: InForce,
    /// The feature level of the cluster, which determines the kinds of entries that its log may contain.
    pub level: u32,
    /// The versions of the service in the cluster. `None` for a service without versions, such as the store.
    pub versions: Option<Versions>,
    /// Each member, with the data directory that holds its vote. Empty until the cluster is bootstrapped.
    pub voters: BTreeMap<NodeId, MembershipEntry>,
    /// The connected nodes that wait to be promoted to voters, keyed by the member id with which they joined.
    pub learners: BTreeMap<NodeId, MembershipEntry>,
    /// The ids that are reserved for members that have not been added yet.
    pub reservations: BTreeMap<NodeId, Reservation>,
    /// The cluster's bootstrap information, which a new member needs in order to join. `None` until the cluster is
    /// bootstrapped.
    pub bootstrapped: Option<BootstrapInfo>,
    /// The cluster's first configuration, which a new member also needs in order to join.
    pub genesis: ConfigurationSpec,
}

/// One voter or learner of a cluster, as the reporting node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MembershipEntry {
    /// The id of its data directory.
    pub nonce: DataDirectoryId,
    /// Its addresses and its zone.
    pub addresses: Addresses,
    /// The time since the reporting node last received a message from it. `None` if none has arrived since the
    /// reporting node started.
    pub silent: Option<Nanos>,
    /// The commit index that a learner has reported. Voters report none.
    pub commit_index: Option<Index>,
}

/// A replicated setting with its new value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Setting {
    /// The quorum system.
    Quorum(QuorumSpec),
    /// How many log indexes above the commit index may be in progress at the same time.
    Window(u64),
    /// The leader lease, which lets the leader serve reads without contacting a quorum. `None` turns it off.
    Lease(Option<Lease>),
    /// How long a client's session lives without activity. It may only grow, because clients keep their sessions alive
    /// according to the value that they got at registration.
    SessionTtl(Nanos),
    /// The maximum size in bytes of the history of past changes that the service keeps.
    HistoryBytes(u64),
}

impl Setting {
    /// Writes the value of this setting into `spec`.
    pub fn apply(&self, spec: &mut ConfigurationSpec) {
        match *self {
            Setting::Quorum(ref quorum) => spec.quorum = quorum.clone(),
            Setting::Window(window) => spec.window = window,
            Setting::Lease(lease) => spec.lease = lease,
            Setting::SessionTtl(ttl) => spec.session_ttl = ttl,
            Setting::HistoryBytes(bytes) => spec.history_bytes = bytes,
        }
    }
}

/// A change that an operator requests. All its parts take effect together.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Edit {
    /// The learners with these ids become members. An id that is already a member is ignored.
    pub add: NodeSet,
    /// For each of these ids, the learner with that id takes over the vote of the current member.
    pub replace: NodeSet,
    /// Members to remove, and reservations to cancel.
    pub remove: NodeSet,
    /// Creates or overwrites reservations. An id that is already a member is ignored.
    pub reserve: BTreeMap<NodeId, Reservation>,
    /// The members whose addresses change, each with its new addresses or zone. Values that are `None` or empty stay
    /// the same.
    pub moves: BTreeMap<NodeId, Addresses>,
    /// New roles of members. A member in `add` may be listed too; otherwise it gets the role of its reservation.
    pub roles: BTreeMap<NodeId, ConfiguredRole>,
    /// New values of replicated settings, which are applied in order.
    pub settings: Vec<Setting>,
    /// Raises the cluster to at least this feature level. The default, 0, changes nothing.
    pub level: u32,
}

/// The reason why an edit cannot be applied to a cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EditError {
    /// The cluster is still waiting for its initial members.
    #[error("the cluster is not bootstrapped yet, and bootstrap needs all members")]
    NotBootstrapped,
    /// The edit moves, replaces or gives a role to a member that does not exist.
    #[error("{0} is not a member")]
    NotAMember(NodeId),
    /// No learner with this id is connected.
    #[error(
        "no new disk waits for a vote as {0}. Check with `ios status` whether {0} already works. If it does not, run \
         this on its machine: ios serve --id {id} --config FILE --data DIR --join HOST:PORT (with the package: \
         systemctl restart ios)",
        id = .0.0
    )]
    NotJoined(NodeId),
    /// After the edit, these two members would both have this address.
    #[error("{0} and {1} would both have the address {2}")]
    SameAddress(NodeId, NodeId, String),
    /// The edit changes the members but keeps a quorum system that is specific to the current members.
    #[error(
        "the quorum system {0} depends on the current voters, so changing the voters needs a new quorum system; add \
         --quorum SYSTEM"
    )]
    NeedsNewQuorumSystem(QuorumSpec),
    /// The edit would exceed the maximum of 8 reservations.
    #[error("at most {RESERVATIONS_MAX} ids can be reserved; `ios member remove ID` cancels a reservation")]
    TooManyReservations,
    /// The configuration that results from the edit is invalid, or may not follow the current one.
    #[error("{0}")]
    Invalid(ConfigurationError),
}

/// The state of a change, as a membership shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeProgress {
    /// The change might still take effect.
    Pending,
    /// The change is in force, and the first entry of the new epoch is committed. So the new voters hold all earlier
    /// entries, and the members that have lost their votes may be switched off.
    Done,
    /// Another change has taken this change's epoch number, so this change never takes effect.
    Lost,
    /// The membership does not show whether this change took effect, usually because later changes have been made.
    Unknown,
}

impl Membership {
    /// The change that carries out `edit`, or `None` if the edit would change nothing.
    ///
    /// # Errors
    /// Fails if the edit cannot be applied to this membership. [`EditError`] lists the reasons.
    pub fn edited(&self, edit: &Edit) -> Result<Option<Change>, EditError> {
        let voters = self.edited_voters(edit)?;
        let unchanged = self.as_change();
        let mut change = self.change_to(&voters);
        change.reservations = self.edited_reservations(edit, &voters)?;
        let adds_voter = |reservation: &Reservation| reservation.promotes && reservation.role != ConfiguredRole::Reader;
        if change.reservations.values().flatten().any(adds_voter) && change.draft.quorum.describes_members() {
            return Err(EditError::NeedsNewQuorumSystem(change.draft.quorum));
        }
        if let Some(id) = edit.roles.keys().find(|id| !voters.contains_key(id)) {
            return Err(EditError::NotAMember(*id));
        }
        let added = self.reservations.iter().filter(|(id, _)| voters.contains_key(id) && !self.voters.contains_key(id));
        change.draft.set_roles(added.map(|(id, reservation)| (*id, reservation.role)).chain(edit.roles.clone()));
        edit.settings.iter().for_each(|setting| setting.apply(&mut change.draft));
        let sets_quorum = edit.settings.iter().any(|setting| matches!(setting, Setting::Quorum(_)));
        if change.draft.voters() != unchanged.draft.voters()
            && !sets_quorum
            && unchanged.draft.quorum.describes_members()
        {
            return Err(EditError::NeedsNewQuorumSystem(unchanged.draft.quorum));
        }
        change.level = change.level.max(edit.level);
        if change == unchanged {
            return Ok(None);
        }
        // Addresses in the log override those in the members' configuration files. So a change lists addresses only if
        // the edit alters the addresses or the set of members, or reserves an id, because the new member may have no
        // configuration file.
        let reserves = change.reservations.values().any(Option::is_some);
        if !reserves && (&change.draft.members, &change.addresses) == (&unchanged.draft.members, &unchanged.addresses) {
            change.addresses.clear();
            if change.disks == unchanged.disks {
                change.disks.clear();
            }
        }
        let checked = Configuration::new(unchanged.draft).and_then(|current| current.with_change(&change));
        checked.map(|_| Some(change)).map_err(EditError::Invalid)
    }

    /// A change that begins the next epoch with the current configuration, and lists all data directories and
    /// addresses.
    pub fn as_change(&self) -> Change {
        Change { draft: self.in_force.draft.clone(), ..self.change_to(&self.voters) }
    }

    /// The progress of a change that was sent to the leader, as far as this membership shows it.
    pub fn progress_of(&self, change: &Change) -> ChangeProgress {
        let InForce { epoch, first, .. } = self.in_force;
        match self.shows(change) {
            _ if epoch < change.epoch => ChangeProgress::Pending,
            true if self.commit_index >= first => ChangeProgress::Done,
            true => ChangeProgress::Pending,
            // A different feature level or address does not prove that the change is lost. A member that has lost its
            // snapshot knows neither the feature level nor the addresses until it is repaired.
            false if epoch == change.epoch && !self.has_settings_and_disks_of(change) => ChangeProgress::Lost,
            false => ChangeProgress::Unknown,
        }
    }

    /// Whether the configuration in force matches `change`. Addresses that `change` leaves out are not compared.
    pub fn shows(&self, change: &Change) -> bool {
        let addresses = self.as_change().addresses;
        let mut pairs = change.addresses.iter().zip(addresses);
        let has_addresses = pairs.all(|(wanted, shown)| shown.self_published_values().or(wanted).or(&shown) == shown);
        self.has_settings_and_disks_of(change)
            && has_addresses
            && self.level >= change.level
            && change.is_reflected_in(&self.reservations)
    }

    /// The role and the zone of a member, a reservation or a learner.
    pub fn placement(&self, id: NodeId) -> Placement {
        let reservation = self.reservations.get(&id);
        let entry_addresses = self.voters.get(&id).or(self.learners.get(&id)).map(|entry| &entry.addresses);
        let zone = reservation
            .map(|reserved| &reserved.addresses)
            .into_iter()
            .chain(entry_addresses)
            .find(|addresses| !addresses.zone.is_empty());
        let role = reservation.map_or(self.in_force.draft.role(id), |reserved| reserved.role);
        Placement { role, zone: zone.map(|addresses| addresses.zone.clone()).unwrap_or_default() }
    }

    /// Whether a single member forms the quorums. Adding a second voter to such a cluster has to be forced, because
    /// both voters are then needed for a quorum.
    pub fn has_one_voter(&self) -> bool {
        self.in_force.draft.voters().len() == 1
    }

    /// Describes how `change` would reduce the cluster's fault tolerance, by the rules of [`Layout`]. `None` if it
    /// would not.
    pub fn fault_tolerance_loss(&self, change: &Change) -> Option<String> {
        // Both layouts use the new zone labels, because relabeling does not move a machine. A change may list no
        // addresses, so the current ones serve as defaults.
        let current_addresses = self.voters.iter().map(|(id, entry)| (id, &entry.addresses));
        let addresses = current_addresses.chain(change.draft.members.iter().zip(&change.addresses));
        let zones: BTreeMap<_, _> = addresses.map(|(id, addresses)| (*id, addresses.zone.clone())).collect();
        let before = Layout::new(Configuration::new(self.in_force.draft.clone()).ok()?, zones.clone());
        let after = Layout::new(Configuration::new(change.draft.clone()).ok()?, zones);
        if let Some(regression) = after.describe_regression_from(&before) {
            return Some(regression);
        }
        let down = self.silent_voters();
        if after.survival(down).tolerated_failures() >= before.survival(down).tolerated_failures() {
            return None;
        }
        let names: Vec<String> = down.iter().map(|id| id.to_string()).collect();
        Some(format!("the cluster would survive fewer failures while {} does not respond", names.join(",")))
    }

    fn silent_voters(&self) -> NodeSet {
        let silent = self.voters.iter().filter(|(_, entry)| entry.silent.is_none_or(|silence| silence > SILENCE_MAX));
        silent.map(|(id, _)| *id).collect::<NodeSet>().without(self.node)
    }

    /// An unused id for a new member, or `None` if all ids are taken. The search starts at a higher id in each epoch,
    /// so that ids are not reused soon. Otherwise a late request for a removed member, or the old process of that
    /// member, could be confused with a successor that has the same id.
    pub fn free_id(&self) -> Option<NodeId> {
        let first = self.genesis.members.last().map_or(0, |last| u32::from(last.0) + 1) + self.in_force.epoch.0;
        let limit = u32::from(NodeId::LIMIT);
        (first..first + limit).map(|number| NodeId((number % limit) as u8)).find(|id| {
            !self.voters.contains_key(id) && !self.learners.contains_key(id) && !self.reservations.contains_key(id)
        })
    }

    fn has_settings_and_disks_of(&self, change: &Change) -> bool {
        let Change { draft: spec, disks, .. } = self.as_change();
        spec == change.draft && (change.disks.is_empty() || disks == change.disks)
    }

    fn change_to(&self, voters: &BTreeMap<NodeId, MembershipEntry>) -> Change {
        let mut spec = ConfigurationSpec { members: voters.keys().copied().collect(), ..self.in_force.draft.clone() };
        spec.roles.retain(|id, _| voters.contains_key(id));
        let (disks, addresses) = voters.values().map(|entry| (entry.nonce, entry.addresses.clone())).unzip();
        Change {
            epoch: self.in_force.epoch.next(),
            level: self.level,
            draft: spec,
            disks,
            addresses,
            reservations: BTreeMap::new(),
        }
    }

    /// The reservations that `edit` makes or cancels. `voters` are those after the edit.
    fn edited_reservations(
        &self,
        edit: &Edit,
        voters: &BTreeMap<NodeId, MembershipEntry>,
    ) -> Result<BTreeMap<NodeId, Option<Reservation>>, EditError> {
        let mut remaining: BTreeMap<_, _> = self.reservations.iter().chain(&edit.reserve).collect();
        remaining.retain(|id, _| !voters.contains_key(id) && edit.remove.iter().all(|removed| removed != **id));
        if remaining.len() > RESERVATIONS_MAX.max(self.reservations.len()) {
            return Err(EditError::TooManyReservations);
        }
        let reserved = remaining.iter().map(|(id, reservation)| (**id, &reservation.addresses));
        for (id, addresses) in reserved.clone() {
            let mut others = voters.iter().map(|(id, entry)| (*id, &entry.addresses)).chain(reserved.clone());
            if let Some((other, _)) =
                others.find(|(other, other_addresses)| *other != id && other_addresses.shares_peer_with(addresses))
            {
                return Err(EditError::SameAddress(other, id, addresses.peer.clone().unwrap_or_default()));
            }
        }
        let ids = self.reservations.keys().chain(edit.reserve.keys());
        let edited = ids.map(|id| (*id, remaining.get(id).copied().cloned()));
        Ok(edited.filter(|(id, new_reservation)| self.reservations.get(id) != new_reservation.as_ref()).collect())
    }

    fn edited_voters(&self, edit: &Edit) -> Result<BTreeMap<NodeId, MembershipEntry>, EditError> {
        if self.voters.is_empty() {
            return Err(EditError::NotBootstrapped);
        }
        let mut voters = self.voters.clone();
        let learner = |id| self.learners.get(&id).ok_or(EditError::NotJoined(id));
        for id in edit.replace.iter() {
            let old = voters.get_mut(&id).ok_or(EditError::NotAMember(id))?;
            let new = learner(id)?;
            // Only a different client address shows that the two data directories are on different machines. A
            // different peer address does not show that, because members might reach each other through proxies.
            let has_moved = new.addresses.client.is_some() && new.addresses.client != old.addresses.client;
            let addresses = if has_moved { new.addresses.or(&old.addresses) } else { old.addresses.clone() };
            *old = MembershipEntry { addresses, ..new.clone() };
        }
        for id in edit.add.iter().filter(|id| !self.voters.contains_key(id)) {
            let mut entry = learner(id)?.clone();
            if let Some(reservation) = self.reservations.get(&id) {
                entry.addresses = reservation.addresses.or(&entry.addresses);
            }
            voters.insert(id, entry);
        }
        voters.retain(|id, _| !edit.remove.contains(*id));
        for (id, new_addresses) in &edit.moves {
            let entry = voters.get_mut(id).ok_or(EditError::NotAMember(*id))?;
            entry.addresses = new_addresses.or(&entry.addresses);
        }
        // No two members may share an address. This check skips the addresses for etcd clients, which include the
        // client address of a member that was started with etcd's flags (and so has a name). Those might be local
        // addresses, which are the same on every machine.
        let addresses_of =
            |MembershipEntry { addresses: Addresses { peer, client, name, .. }, .. }: &MembershipEntry| {
                [peer.clone(), client.clone().filter(|_| name.is_none())].into_iter().flatten()
            };
        let has_new_addresses =
            |id: &NodeId| self.voters.get(id).is_none_or(|old| old.addresses != voters[id].addresses);
        let mut owners = BTreeMap::new();
        for (id, address) in voters.iter().flat_map(|(id, entry)| addresses_of(entry).map(|address| (*id, address))) {
            let other = owners.insert(address.clone(), id).filter(|other| *other != id);
            if let Some(other) = other.filter(|other| has_new_addresses(other) || has_new_addresses(&id)) {
                return Err(EditError::SameAddress(other, id, address));
            }
        }
        Ok(voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn membership_entry(directory_id: u8, host: u8) -> MembershipEntry {
        let addresses = Addresses { client: Some(format!("host{host}:1")), ..Addresses::default() };
        MembershipEntry { nonce: DataDirectoryId(directory_id.into()), addresses, silent: None, commit_index: None }
    }

    /// A membership with three voters, n0 to n2, and three learners: n1, n2 and n4. Learner n1 has the same address as
    /// voter n1, whereas learner n2 has a different address from voter n2.
    fn membership(quorum: &str) -> Membership {
        let members = vec![NodeId(0), NodeId(1), NodeId(2)];
        let spec = ConfigurationSpec { members, quorum: quorum.parse().unwrap(), ..Default::default() };
        Membership {
            node: NodeId(0),
            leader: None,
            commit_index: Index(9),
            in_force: InForce { epoch: Epoch(3), first: Index(5), draft: spec.clone() },
            level: 1,
            versions: None,
            voters: (0..3).map(|id| (NodeId(id), membership_entry(id, id))).collect(),
            learners: [
                (NodeId(1), membership_entry(11, 1)),
                (NodeId(2), membership_entry(12, 7)),
                (NodeId(4), membership_entry(14, 4)),
            ]
            .into(),
            reservations: BTreeMap::new(),
            bootstrapped: None,
            genesis: spec,
        }
    }

    fn only(id: u8) -> NodeSet {
        NodeSet::only(NodeId(id))
    }

    fn edit_with(setting: Setting) -> Edit {
        Edit { settings: vec![setting], ..Edit::default() }
    }

    #[test]
    fn a_change_lists_disks_and_addresses_only_if_the_edit_alters_them() {
        let parts = |change: Change| (change.disks.len(), change.addresses.len(), change.level);
        let parts_of = |edit| membership("majority").edited(&edit).unwrap().map(parts);
        assert_eq!(parts_of(edit_with(Setting::Window(7))), Some((0, 0, 1)));
        assert_eq!(parts_of(Edit { replace: only(1), ..Edit::default() }), Some((3, 0, 1)));
        assert_eq!(parts_of(Edit { replace: only(2), ..Edit::default() }), Some((3, 3, 1)), "n2 has a new address");
        assert_eq!(parts_of(Edit { level: 2, ..Edit::default() }), Some((0, 0, 2)));
        assert_eq!(parts_of(Edit { add: only(0), remove: only(9), level: 1, ..Edit::default() }), None, "a no-op");
    }

    #[test]
    fn members_are_added_and_removed_with_their_disks_and_addresses() {
        let before = membership("majority");
        let change = before.edited(&Edit { add: only(4), remove: only(0), ..Edit::default() }).unwrap().unwrap();
        assert_eq!((change.epoch, &change.draft.members), (Epoch(4), &vec![NodeId(1), NodeId(2), NodeId(4)]));
        assert_eq!(change.disks, [1, 2, 14].map(DataDirectoryId));
        assert_eq!(change.addresses[2].client.as_deref(), Some("host4:1"));
        assert!(!before.shows(&change));
    }

    #[test]
    fn a_loss_of_fault_tolerance_depends_on_which_members_respond() {
        let mut membership = membership("majority");
        membership.voters.values_mut().for_each(|entry| entry.silent = Some(Nanos::ZERO));
        let loss = |membership: &Membership, edit: Edit| {
            membership.fault_tolerance_loss(&membership.edited(&edit).unwrap().unwrap())
        };
        assert_eq!(
            loss(&membership, Edit { remove: only(1), ..Edit::default() }).unwrap(),
            "the cluster would survive no failure of a member, instead of 1"
        );

        // Making the reader n4 a voter instead of n2 is harmless, unless n4 is down.
        membership.voters.insert(NodeId(4), membership_entry(14, 4));
        membership.in_force.draft.members.push(NodeId(4));
        membership.in_force.draft.roles.insert(NodeId(4), ConfiguredRole::Reader);
        let roles = [(NodeId(2), ConfiguredRole::Reader), (NodeId(4), ConfiguredRole::Voter)].into();
        let swap = Edit { roles, ..Edit::default() };
        assert_eq!(
            loss(&membership, swap.clone()).unwrap(),
            "the cluster would survive fewer failures while n4 does not respond"
        );
        membership.voters.get_mut(&NodeId(4)).unwrap().silent = Some(SILENCE_MAX);
        assert_eq!(loss(&membership, swap), None);
    }

    #[test]
    fn a_role_comes_from_the_edit_or_the_reservation_and_leaves_with_its_member() {
        let mut membership = membership("grid:1x3");
        let addresses = Addresses { peer: Some("host4:2".into()), ..Addresses::default() };
        membership
            .reservations
            .insert(NodeId(4), Reservation { addresses, promotes: true, role: ConfiguredRole::Reader });
        membership.in_force.draft.set_roles([(NodeId(0), ConfiguredRole::Preferred)]);
        let roles =
            |edit| membership.edited(&edit).map(|change| change.map(|change| Vec::from_iter(change.draft.roles)));
        let n0 = (NodeId(0), ConfiguredRole::Preferred);
        let n4 = (NodeId(4), ConfiguredRole::Reader);
        assert_eq!(roles(Edit { add: only(4), ..Edit::default() }), Ok(Some(vec![n0, n4])), "the grid stays");
        assert_eq!(
            roles(Edit { remove: only(0), ..edit_with(Setting::Quorum(QuorumSpec::Majority)) }),
            Ok(Some(vec![]))
        );
        let assign_role = |id, role| Edit { roles: [(NodeId(id), role)].into(), ..Edit::default() };
        assert_eq!(roles(assign_role(0, ConfiguredRole::Voter)), Ok(Some(vec![])));
        assert_eq!(roles(assign_role(1, ConfiguredRole::Voter)), Ok(None));
        assert_eq!(roles(assign_role(4, ConfiguredRole::Voter)), Err(EditError::NotAMember(NodeId(4))));
        assert!(matches!(roles(assign_role(1, ConfiguredRole::Reader)), Err(EditError::NeedsNewQuorumSystem(_))));
    }

    #[test]
    fn only_a_named_member_may_repeat_a_client_address() {
        for name in [None, Some("b".to_string())] {
            let mut membership = membership("majority");
            let addresses = Addresses { name: name.clone(), ..membership_entry(0, 0).addresses };
            membership.learners.insert(NodeId(4), MembershipEntry { addresses, ..membership_entry(14, 4) });
            assert_eq!(membership.edited(&Edit { add: only(4), ..Edit::default() }).is_ok(), name.is_some());
        }
    }

    #[test]
    fn invalid_edit_reports_its_reason() {
        let error = |quorum, edit| membership(quorum).edited(&edit).unwrap_err().to_string();
        assert!(error("majority", Edit { add: only(5), ..Edit::default() }).contains("ios serve --id 5"));
        assert!(error("majority", Edit { replace: only(4), ..Edit::default() }).contains("n4 is not a member"));
        let moves = [(NodeId(0), membership_entry(0, 2).addresses)].into();
        assert!(error("majority", Edit { moves, ..Edit::default() }).contains("n0 and n2 would both have"));
        assert!(error("grid:1x3", Edit { add: only(4), ..Edit::default() }).contains("add --quorum"));
        assert!(error("fixed:3", Edit { remove: only(2), ..Edit::default() }).contains("impossible"));
        assert!(error("majority", edit_with(Setting::SessionTtl(Nanos::secs(1)))).contains("may only grow"));
    }
}
