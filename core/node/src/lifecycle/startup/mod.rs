//! Decides what a member does with its data directory before its node opens.
//!
//! The driver reads the directory, performs the next [`Step`], and repeats. Each step changes the directory atomically,
//! and a [`Startup`] only remembers what it has tried. So after a crash, the same intent continues where it stopped.
//!
//! A start has two parts. First, each request of the operator is looked up in the [`table`]. Then the member records
//! its flags, makes sure that starting cannot harm another cluster, and opens its node.

mod table;
#[cfg(test)]
mod tests;

use super::{JoinBlocker, Metadata, Probe};
use crate::{
    configuration::{Configuration, ConfigurationSpec, membership::Addresses},
    ids::NodeId,
    journal::Identity,
    message::{Ancestry, Handshake, Quarantine},
    quorum::QuorumSpec,
    time::unix_time::UnixTime,
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    string::String,
    vec::Vec,
};
use table::{Action, DirectoryState, Request, action_for, classify};

/// What the operator requests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Intent {
    pub when_empty: WhenEmpty,
    /// Reject a data directory that has finished its first start, so that nobody leaves `when_empty` in place.
    pub is_first_start: bool,
    /// `--initial-cluster-token`, if it is given.
    pub token: Option<String>,
    /// The token of a new, empty cluster without that flag.
    pub default_token: Option<String>,
    /// Any text that stands for the members and settings of a new cluster. They may change until a bootstrap is stored.
    pub first_members: Option<String>,
    /// The members that the flags or the configuration file list.
    pub listed_members: BTreeMap<NodeId, Addresses>,
    /// This member's name and addresses, as the flags or the configuration file give them.
    pub own_addresses: Addresses,
    /// Whether the flags have neither a name nor a peer address, so that `own_addresses` holds only defaults.
    pub has_default_addresses: bool,
    /// Whether this start has `--force-new-cluster`.
    pub forces_new_cluster: bool,
    /// Whether that flag takes effect even if the previous start had it too.
    pub repeats_takeover: bool,
}

/// An empty directory may mean a new cluster or a lost disk, and only the operator knows which.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WhenEmpty {
    #[default]
    Refuse,
    Bootstrap,
    /// Restore a backup from outside the directory. This always counts as a first start.
    Restore,
    Join,
    /// `replace = "auto"`. Unlike `Join`, it never sets a disk aside.
    Rejoin,
}

/// What a data directory holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Contents {
    Empty,
    /// A state that a tool has put there, for a new cluster.
    Backup,
    /// The identity is `None` if it is corrupt.
    Disk(Option<Box<Identity>>, Box<Metadata>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Install an empty disk. Like the next two steps, it has the metadata to [complete](Metadata::of_cluster).
    Bootstrap(Metadata),
    Restore(Metadata),
    /// Request the cluster's membership. If the [`Joiner`](super::Joiner) finds an id to join with, install a new data
    /// directory, and set any other aside.
    Join(Metadata),
    /// Pause before the next attempt.
    Wait,
    /// Restore the disk's own state again, with this metadata and the configuration in it.
    ChangeRestoredMembers(Metadata),
    /// Warn that the changed list of members is ignored.
    IgnoreMemberList(MemberListRejection),
    /// Take over as a [`Survivor`](super::Survivor) that accepts any loss, or report the rejection.
    TakeOver,
    /// Warn that `--force-new-cluster` is ignored, because the previous start had it too.
    IgnoreForce,
    /// Turn the disk into [a separate cluster](super::Survivor::into_clone) with this metadata and these addresses.
    Clone(Metadata, Addresses),
    /// Accept connections for as long as members need to dial, and pass the callers to [`Startup::heard`].
    Listen,
    /// Like `Listen`, but also respond with this handshake, and dial these addresses.
    Query(Box<Handshake>, Vec<Probe>),
    Store(Metadata),
    /// Open the node. This is the last step.
    Start,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartRejection {
    #[error("is empty")]
    Empty,
    #[error("holds the data of a member already")]
    Occupied,
    #[error("holds a restored backup, which can only start a new cluster")]
    Backup,
    /// `--force-new-cluster` has had no effect, and the directory may be a copy that must not join its original.
    #[error("belongs to a member with another peer address, and no new cluster was forced")]
    Moved,
}

/// Why a restored member ignores a changed list of members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemberListRejection {
    #[error("it names a member that the backup was not restored for")]
    UnknownMember,
    #[error("it must keep this member, and at least {0} of the members that the backup was restored for")]
    TooFew(usize),
    #[error("the remaining members cannot form a cluster with their configured roles")]
    InvalidRoles,
}

#[derive(Clone, Debug, Default)]
pub struct Startup {
    intent: Intent,
    /// The requests that have not been looked up yet. `None` before the first step, and after each wait.
    requests: Option<VecDeque<Request>>,
    callers: Option<Vec<Handshake>>,
    /// Whether a join has been blocked during this start.
    is_join_blocked: bool,
    /// Whether a running cluster has reported that it has no member at this member's address.
    is_unknown_to_cluster: bool,
}

impl Startup {
    pub fn new(intent: Intent) -> Self {
        Self { intent, ..Self::default() }
    }

    /// The result of [`Step::Listen`] or [`Step::Query`]: the valid handshakes, without those of callers whose
    /// certificates do not match their addresses.
    pub fn heard(&mut self, callers: Vec<Handshake>) {
        self.callers = Some(callers);
    }

    /// The result of a [`Step::Join`] that has queried the other members, and has installed nothing.
    pub fn record_join_blocker(&mut self, blocker: JoinBlocker) {
        self.is_join_blocked = true;
        self.is_unknown_to_cluster |= blocker == JoinBlocker::NotReserved;
    }

    pub fn next_step(&mut self, contents: &Contents, now: UnixTime) -> Result<Step, StartRejection> {
        let state = classify(contents);
        let requests = self.requests.get_or_insert_with(|| self.intent.requests(contents));
        while let Some(request) = requests.pop_front() {
            let action = action_for(state, request);
            if matches!(action, Action::Bootstrap | Action::Restore | Action::Join) {
                // The remaining requests were meant for the previous contents, not for the new disk.
                requests.clear();
            }
            if let Some(step) = self.intent.step_for(action, contents, now)? {
                return Ok(step);
            }
        }
        if let Contents::Disk(identity, stored) = contents {
            let step = self.prepare_to_open(state, identity.as_deref(), stored, now)?;
            if matches!(step, Step::Store(_)) || !self.waits_to_join(state) {
                return Ok(step);
            }
        }
        // Only a join can fail without an error. It is repeated after a pause.
        self.requests = None;
        Ok(Step::Wait)
    }

    /// Whether a member with a disk repeats a blocked join. An open node never tries to join again, so the member opens
    /// its node only if the disk may still be of use. That is so for an unused disk, unless the cluster runs without
    /// this member: some tools change the flags to "existing" while the bootstrap still needs the disk.
    fn waits_to_join(&self, state: DirectoryState) -> bool {
        match state {
            DirectoryState::Conflicting => self.is_join_blocked,
            DirectoryState::Unused => self.is_unknown_to_cluster,
            _ => false,
        }
    }

    /// The steps that remain when all requests are handled.
    fn prepare_to_open(
        &self,
        state: DirectoryState,
        identity: Option<&Identity>,
        stored: &Metadata,
        now: UnixTime,
    ) -> Result<Step, StartRejection> {
        // If the directory still has other members, the flag has had no effect. At a new address the directory may be
        // a copy, and opening its node would make it join the original cluster.
        let has_peers = stored.addresses.len() > 1;
        if self.intent.forces_new_cluster && has_peers && self.intent.has_moved(identity, stored) {
            // The flag is used up, or a supervisor's restart would take over as soon as the peers are down.
            let metadata = Metadata { was_forced: true, ..stored.clone() };
            return if stored.was_forced { Err(StartRejection::Moved) } else { Ok(Step::Store(metadata)) };
        }
        let mut metadata = self.intent.recorded_in(state, identity, stored);
        // etcd's flags keep saying "new" after the disk is lost, and may list no member that could object.
        if let Some(identity) = identity
            && metadata.ancestry.token.is_some()
            && metadata.quarantine.is_none()
            && metadata.yields_to_older_cluster(identity, now)
        {
            let Some(callers) = &self.callers else { return Ok(Step::Listen) };
            let older = callers.iter().find(|caller| metadata.conflicts_with_existing_cluster(caller, identity, now));
            metadata.quarantine = older.map(|caller| Quarantine::ClusterConflict(Box::new(caller.without_details())));
        }
        if let Some(identity) = identity.filter(|_| state == DirectoryState::Restored) {
            let members = self.intent.addresses_of_restored_members(identity.node, &metadata);
            if let Some(probes) = metadata.prepare_restore_in_place(identity.node, &members) {
                let Some(responses) = &self.callers else {
                    return Ok(Step::Query(Box::new(metadata.starting_handshake(identity)), probes));
                };
                metadata.check_restore_in_place(identity.node, &members, responses, now);
            }
        }
        Ok(if metadata == *stored { Step::Start } else { Step::Store(metadata) })
    }
}

impl Intent {
    /// The requests of this start, in the order in which they are looked up.
    fn requests(&self, contents: &Contents) -> VecDeque<Request> {
        let mut requests = VecDeque::from([match (self.when_empty, self.is_first_start) {
            (WhenEmpty::Refuse, _) => Request::Restart,
            (WhenEmpty::Bootstrap, false) => Request::Bootstrap,
            (WhenEmpty::Bootstrap, true) => Request::BootstrapOnce,
            (WhenEmpty::Restore, _) => Request::RestoreOnce,
            (WhenEmpty::Join, false) => Request::Join,
            (WhenEmpty::Join, true) => Request::JoinOnce,
            (WhenEmpty::Rejoin, _) => Request::Rejoin,
        }]);
        let Contents::Disk(identity, stored) = contents else { return requests };
        if self.has_other_members_than(stored) {
            requests.push_front(Request::ChangeMembers);
        }
        if self.forces_new_cluster {
            let identity = identity.as_deref();
            // Guides for etcd often run `--force-new-cluster` once without any other flag on the real survivor, and
            // then start the member as usual. That must be a takeover, or the old members would never yield.
            let is_clone =
                !self.has_default_addresses && self.has_moved(identity, stored) && self.is_renamed(identity, stored);
            requests.push_back(if is_clone {
                Request::Clone
            } else if stored.was_forced && !self.repeats_takeover {
                Request::LeftoverForce
            } else {
                Request::TakeOver
            });
        }
        requests
    }

    fn has_other_members_than(&self, stored: &Metadata) -> bool {
        // A restored member ignores the list of its first start, which may well be incomplete. For example, kubeadm's
        // first manifest lists only its own member. So only a later change of the list is the operator's decision.
        let is_comparable = !stored.restored_members.is_empty()
            || self.when_empty == WhenEmpty::Bootstrap && stored.first_members.is_some();
        is_comparable && self.first_members.is_some() && self.first_members != stored.first_members
    }

    /// Whether the peer address in the flags is new for this directory. The address that the cluster has recorded may
    /// differ from the flags although nothing has moved, for example if one is a host name and the other an IP address.
    /// So the flags of the previous start count too.
    fn has_moved(&self, identity: Option<&Identity>, stored: &Metadata) -> bool {
        let Some(peer) = &self.own_addresses.peer else { return false };
        let is_elsewhere = |recorded: &Addresses| {
            recorded.peer.is_some()
                && !recorded.shares_peer_with(&self.own_addresses)
                && stored.advertised_peer.as_ref() != Some(peer)
        };
        match identity {
            Some(identity) => stored.established_addresses(identity.node).is_some_and(is_elsewhere),
            // Without an identity, the directory may belong to any of the members.
            None => !stored.addresses.is_empty() && stored.addresses.values().all(is_elsewhere),
        }
    }

    fn is_renamed(&self, identity: Option<&Identity>, stored: &Metadata) -> bool {
        let Some(name) = &self.own_addresses.name else { return false };
        let has_other_name = |recorded: &Addresses| recorded.name.as_ref().is_some_and(|recorded| recorded != name);
        match identity {
            Some(identity) => stored.established_addresses(identity.node).is_some_and(has_other_name),
            None => stored.addresses.values().all(has_other_name),
        }
    }

    /// The step that performs `action`, if it needs one.
    fn step_for(&self, action: Action, contents: &Contents, now: UnixTime) -> Result<Option<Step>, StartRejection> {
        let new_metadata = |token: Option<&String>| Metadata {
            ancestry: Ancestry { token: token.cloned(), ancestors: Vec::new() },
            was_forced: self.forces_new_cluster,
            advertised_peer: self.own_addresses.peer.clone(),
            ..Metadata::default()
        };
        let token_or_default = self.token.as_ref().or(self.default_token.as_ref());
        Ok(match action {
            Action::Continue => None,
            Action::Reject(rejection) => return Err(rejection),
            Action::Bootstrap => Some(Step::Bootstrap(Metadata {
                founded_at: Some(now),
                first_members: self.first_members.clone(),
                ..new_metadata(token_or_default)
            })),
            // `etcdctl member add` prints no token, so often only some members have the flag. The others then learn
            // the token from their peers, as a joining member does.
            Action::Restore => Some(Step::Restore(new_metadata(self.token.as_ref()))),
            Action::Join => Some(Step::Join(new_metadata(None))),
            Action::ChangeRestoredMembers => {
                let Contents::Disk(Some(identity), stored) = contents else { unreachable!("the state is `Restored`") };
                match self.with_listed_members(identity.node, stored) {
                    Ok(metadata) if metadata.genesis == stored.genesis => None,
                    Ok(metadata) => Some(Step::ChangeRestoredMembers(metadata)),
                    Err(rejection) => Some(Step::IgnoreMemberList(rejection)),
                }
            }
            Action::TakeOver => Some(Step::TakeOver),
            Action::IgnoreForce => Some(Step::IgnoreForce),
            Action::Clone => Some(Step::Clone(new_metadata(token_or_default), self.own_addresses.clone())),
        })
    }

    /// The metadata of a restored member whose cluster has only the listed members. They keep their ids and addresses.
    ///
    /// The list must keep a majority of the members of the restore, and not only of the previous list. Any two such
    /// lists then share a member. That member stores only one bootstrap, so at most one of the lists begins a cluster.
    fn with_listed_members(&self, own_id: NodeId, stored: &Metadata) -> Result<Metadata, MemberListRejection> {
        let mut members = BTreeMap::new();
        for (listed_id, listed) in &self.listed_members {
            // With etcd's flags, ids are positions in the list, so only the names identify the members.
            let is_listed = |(id, restored): &(&NodeId, &Addresses)| match (&listed.name, &restored.name) {
                (Some(listed_name), Some(restored_name)) => listed_name == restored_name,
                _ => listed_id == *id,
            };
            let found = stored.restored_members.iter().find(is_listed);
            let (id, addresses) = found.ok_or(MemberListRejection::UnknownMember)?;
            members.insert(*id, addresses.clone());
        }
        let majority = stored.restored_members.len() / 2 + 1;
        if members.len() < majority || !members.contains_key(&own_id) {
            return Err(MemberListRejection::TooFew(majority));
        }
        let genesis = Configuration::decode(&stored.genesis).ok_or(MemberListRejection::InvalidRoles)?;
        if members.keys().eq(genesis.members()) {
            return Ok(stored.clone());
        }
        let mut spec = ConfigurationSpec {
            members: members.keys().copied().collect(),
            quorum: QuorumSpec::Majority,
            ..genesis.spec().clone()
        };
        spec.roles.retain(|id, _| members.contains_key(id));
        let configuration = Configuration::new(spec).map_err(|_| MemberListRejection::InvalidRoles)?;
        Ok(stored.clone().of_cluster(&configuration, members))
    }

    /// The initial members of a restored cluster. `ios restore` leaves their addresses to the configuration file.
    fn addresses_of_restored_members(&self, own_id: NodeId, stored: &Metadata) -> BTreeMap<NodeId, Addresses> {
        let members =
            Configuration::decode(&stored.genesis).map_or_else(Vec::new, |genesis| genesis.members().to_vec());
        let addresses_of = |id: &NodeId| {
            let own = (*id == own_id).then_some(&self.own_addresses);
            let mut candidates = stored.addresses.get(id).into_iter().chain(own).chain(self.listed_members.get(id));
            candidates.find(|addresses| addresses.peer.is_some()).cloned().unwrap_or_default()
        };
        members.iter().map(|id| (*id, addresses_of(id))).collect()
    }

    /// The stored metadata, with what the next start must know about this one.
    fn recorded_in(&self, state: DirectoryState, identity: Option<&Identity>, stored: &Metadata) -> Metadata {
        let mut metadata = stored.clone();
        // A rejected takeover uses the flag up too. Otherwise it would act at some later start, when peers are down.
        metadata.was_forced = self.forces_new_cluster;
        // A copy for which the operator has forgotten the flag must still count as moved at its next start.
        if self.has_moved(identity, stored) && self.is_renamed(identity, stored) {
            let established = identity.and_then(|identity| stored.established_addresses(identity.node));
            metadata.addresses_before_move = established.cloned();
        } else {
            metadata.addresses_before_move = None;
            metadata.advertised_peer.clone_from(&self.own_addresses.peer);
        }
        if state == DirectoryState::Restored {
            metadata.first_members.clone_from(&self.first_members);
            if metadata.restored_members.is_empty()
                && let Some(genesis) = Configuration::decode(&stored.genesis)
            {
                let addresses_of = |id: &NodeId| (*id, stored.addresses.get(id).cloned().unwrap_or_default());
                metadata.restored_members = genesis.members().iter().map(addresses_of).collect();
            }
        }

        // The token may be corrected until a bootstrap is stored. Only an explicit, different token lifts the
        // quarantine. Omitting the flag does not.
        let is_bootstrapped = identity.is_none_or(|identity| identity.bootstrapped.is_some());
        let default_token = self.default_token.as_ref().filter(|_| state == DirectoryState::Unused);
        let token = self.token.as_ref().or(default_token);
        let may_change_token = !is_bootstrapped && !stored.is_made_from_survivor();
        if may_change_token && token.is_some() && token != stored.ancestry.token.as_ref() {
            metadata.ancestry.token = token.cloned();
            metadata.quarantine.take_if(|reason| matches!(reason, Quarantine::ClusterConflict(_)));
        }
        metadata
    }
}
