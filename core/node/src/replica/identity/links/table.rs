//! What a replica knows about the disk (data directory) at the other end of each link. The handshake in [`super`] fills
//! in this table.

use crate::{
    configuration::{binary::BinaryInfo, capacity::Capacity, membership::Addresses},
    history::EpochConfiguration,
    ids::{ClusterId, DataDirectoryId, Epoch, Incarnation, NodeId, NodeSet, View},
    journal::Identity,
    message::{BootstrapInfo, Hello, LinkRejection, PeerStatus, StartupOptions, lineage::Start},
    options::NodeConfig,
    time::Time,
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

/// Maximum number of disks remembered for each member, including the one that votes.
const DISKS_REMEMBERED_MAX: usize = 4;

/// What this replica knows of its peers' disks and of the bootstrap.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    me: NodeId,
    pub(super) directory_id: DataDirectoryId,
    /// The highest [feature level](crate::configuration::feature_level) that this node supports.
    pub(super) feature_level: u32,
    pub(crate) binary: Option<BinaryInfo>,
    /// The [version](crate::service::Service::version) of this node's state.
    pub(crate) version: u32,
    /// The hash of the first configuration. For a restored cluster, the hash also covers the backup.
    pub(super) genesis: u64,
    /// Cluster id and disk ids, once handed to the journal.
    pub(super) bootstrap: Option<(ClusterId, Vec<DataDirectoryId>)>,
    /// Whether `bootstrap` is durable here.
    pub(super) is_bootstrap_durable: bool,
    pub(super) is_bootstrap_complete: bool,
    /// Members that have reported that the bootstrap is durable on their disk.
    pub(super) bootstrapped_members: NodeSet,
    /// Members under whose id an empty disk has connected instead of the listed one.
    pub(super) emptied_members: NodeSet,
    /// The latest rejection of this process: by which peer, why, and when.
    pub(super) rejection: Option<(NodeId, LinkRejection, Time)>,
    /// Whether this disk votes for its member in the present epoch.
    pub(super) votes: bool,
    /// Members whose voting disk is connected and has sent an accepted `Hello`.
    verified: NodeSet,
    /// Connected disks without a vote whose `Hello` was accepted.
    learners: NodeSet,
    /// Peers whose link is up, whether or not they have sent `Hello`.
    pub(super) connected: NodeSet,
    pub(super) members: NodeSet,
    /// Indexed by node id, up to the highest id that has been a member or has sent `Hello`.
    peers: Vec<PeerLink>,
}

#[derive(Clone, Debug)]
pub(super) struct PeerLink {
    /// The disk that votes under this id.
    voting_disk: Option<DataDirectoryId>,
    /// The disk that most recently sent a valid `Hello` on the link.
    linked_disk: Option<DataDirectoryId>,
    /// The latest start of each disk that this process has admitted.
    pub(super) incarnations: BTreeMap<DataDirectoryId, Start>,
    /// When the link to the voting disk last went down.
    went_down_at: Option<Time>,
    /// The highest feature level that the peer's binary supports.
    feature_level: Option<u32>,
    binary: Option<BinaryInfo>,
    /// The capacity in the latest `Hello`, with the disk that sent it.
    capacity: Option<(DataDirectoryId, Capacity)>,
    /// The settings that the peer was started with, if it has reported them. They are kept when the peer goes down,
    /// because that is when operators need them.
    pub(super) startup_options: Option<Box<StartupOptions>>,
    /// The addresses in the latest `Hello`, with the disk that sent it.
    addresses: Option<(DataDirectoryId, Box<Addresses>)>,
    /// The latest status report from the disk on the link, and when it arrived.
    status: Option<(Box<PeerStatus>, Time)>,
}

/// A peer of which nothing is known.
static UNKNOWN: PeerLink = PeerLink {
    voting_disk: None,
    linked_disk: None,
    incarnations: BTreeMap::new(),
    went_down_at: None,
    feature_level: None,
    binary: None,
    capacity: None,
    startup_options: None,
    addresses: None,
    status: None,
};

impl Links {
    /// The initial link state of a disk that is a voter or a learner in the epoch of `epoch_config`.
    pub(crate) fn new(config: &NodeConfig, identity: &Identity, epoch_config: &EpochConfiguration) -> Self {
        let members = epoch_config.configuration.quorums().members();
        let mut links = Self {
            me: config.node,
            directory_id: identity.directory_id,
            feature_level: config.options.level,
            binary: None,
            version: 1,
            genesis: identity.genesis,
            is_bootstrap_durable: identity.bootstrapped.is_some(),
            bootstrap: identity.bootstrapped.clone(),
            is_bootstrap_complete: identity.bootstrapped.is_some() && identity.promised > View::ZERO,
            bootstrapped_members: NodeSet::EMPTY,
            emptied_members: NodeSet::EMPTY,
            rejection: None,
            votes: true,
            verified: NodeSet::EMPTY,
            learners: NodeSet::EMPTY,
            connected: NodeSet::EMPTY,
            members,
            peers: Vec::new(),
        };
        match &identity.bootstrapped {
            Some((_, initial_disks)) if epoch_config.disks.is_empty() => links.enter(members, initial_disks),
            Some(_) => links.enter(members, &epoch_config.disks),
            None => links.peer_mut(config.node).voting_disk = Some(identity.directory_id),
        }
        links
    }

    // ---- Disks with and without a vote.

    /// Whether this disk votes in the present epoch.
    pub(crate) fn votes(&self) -> bool {
        self.votes
    }

    /// Whether the disk at the other end of the link votes in the present epoch.
    pub(crate) fn is_verified(&self, peer: NodeId) -> bool {
        self.verified.contains(peer)
    }

    /// The members whose voting disk has a link to this node.
    pub(crate) fn verified(&self) -> NodeSet {
        self.verified
    }

    /// Whether the other end of the link has sent a valid `Hello`.
    pub(crate) fn has_valid_hello(&self, peer: NodeId) -> bool {
        self.peers_with_valid_hello().contains(peer)
    }

    /// All peers that have sent a valid `Hello`.
    pub(crate) fn peers_with_valid_hello(&self) -> NodeSet {
        self.verified.union(self.learners)
    }

    /// The disk that votes for each member, in member order. Empty until all disks are known.
    pub(crate) fn voting_disks(&self) -> Vec<DataDirectoryId> {
        self.members.iter().map(|id| self.voting_disk(id)).collect::<Option<_>>().unwrap_or_default()
    }

    /// The disk that votes under this id.
    pub(crate) fn voting_disk(&self, id: NodeId) -> Option<DataDirectoryId> {
        self.peer(id).voting_disk
    }

    /// The id of this disk.
    pub(crate) fn directory_id(&self) -> DataDirectoryId {
        self.directory_id
    }

    /// The ids of the connected disks without a vote.
    pub(crate) fn learner_ids(&self) -> NodeSet {
        self.learners
    }

    /// The connected disks without a vote.
    pub(crate) fn learners(&self) -> impl Iterator<Item = (NodeId, DataDirectoryId)> {
        self.learners.iter().filter_map(|id| Some((id, self.peer(id).linked_disk?)))
    }

    /// When the link to the disk that votes under this id last went down.
    pub(crate) fn went_down_at(&self, id: NodeId) -> Option<Time> {
        self.peer(id).went_down_at
    }

    pub(crate) fn record_status(&mut self, from: NodeId, status: Box<PeerStatus>, now: Time) {
        self.peer_mut(from).status = Some((status, now));
    }

    /// The latest status report from the disk on the link, and when it arrived.
    pub(crate) fn status(&self, id: NodeId) -> Option<(&PeerStatus, Time)> {
        let PeerLink { status, linked_disk, .. } = self.peer(id);
        status
            .as_ref()
            .filter(|(status, _)| Some(status.disk) == *linked_disk)
            .map(|(status, reported_at)| (&**status, *reported_at))
    }

    /// Enters an epoch in which `disks` vote for `members`. If `disks` is empty, the members and their disks stay the
    /// same.
    pub(crate) fn enter(&mut self, members: NodeSet, disks: &[DataDirectoryId]) {
        if disks.is_empty() {
            return;
        }
        for id in self.members.union(members).iter() {
            let disk = disks.get(members.rank(id)).copied().filter(|_| members.contains(id));
            let peer = self.peer_mut(id);
            if peer.voting_disk != disk {
                peer.voting_disk = disk;
                peer.went_down_at = None;
                self.classify_link(id);
            }
        }
        self.members = members;
        self.votes = self.voting_disk(self.me) == Some(self.directory_id);
    }

    /// Classifies the disk at the other end of the link as a voter, a learner, or neither.
    fn classify_link(&mut self, id: NodeId) {
        let PeerLink { voting_disk: voter, linked_disk, .. } = self.peer(id);
        let is_known = linked_disk.is_some();
        let votes = linked_disk == voter;
        for (set, belongs) in [(&mut self.verified, is_known && votes), (&mut self.learners, is_known && !votes)] {
            *set = if belongs { set.with(id) } else { set.without(id) };
        }
    }

    /// Records a valid `Hello`. Returns whether the `Hello` binds the link to a new disk: the link was unbound, or
    /// bound to another disk.
    pub(super) fn record_hello(&mut self, from: NodeId, hello: &Hello) -> bool {
        let is_up = self.connected.contains(from);
        let is_bootstrapping = self.bootstrap.is_none();
        let peer = self.peer_mut(from);
        peer.feature_level = Some(hello.feature_levels.1);
        peer.binary.clone_from(&hello.binary);
        peer.capacity = hello.capacity.map(|capacity| (hello.directory_id, capacity));
        peer.addresses = hello
            .addresses
            .clone()
            .filter(|addresses| addresses.are_valid())
            .map(|addresses| (hello.directory_id, addresses));
        if is_bootstrapping {
            peer.voting_disk = Some(hello.directory_id);
        }
        peer.incarnations.insert(hello.directory_id, hello.start());
        let protected_disks = [peer.voting_disk, Some(hello.directory_id)];
        if peer.incarnations.len() > DISKS_REMEMBERED_MAX
            && let Some(old) = peer.incarnations.keys().copied().find(|disk| !protected_disks.contains(&Some(*disk)))
        {
            peer.incarnations.remove(&old);
        }
        let is_newly_bound = is_up && peer.linked_disk != Some(hello.directory_id);
        if is_newly_bound {
            peer.linked_disk = Some(hello.directory_id);
            self.classify_link(from);
        }
        is_newly_bound
    }

    /// Marks the link as unverified until the peer sends another `Hello`. Besides a reset of the link, the reason may
    /// be a message from `peer` that cannot have come from the disk recorded for this link. Such a message shows that a
    /// delayed `Hello` was mistaken for a current one.
    pub(crate) fn mark_unverified(&mut self, peer: NodeId) {
        self.peer_mut(peer).linked_disk = None;
        self.classify_link(peer);
    }

    /// Resets the link to `peer` after a disconnect or reconnect.
    pub(super) fn reset_link(&mut self, peer: NodeId, now: Time) {
        if self.verified.contains(peer) {
            self.peer_mut(peer).went_down_at = Some(now);
        }
        self.mark_unverified(peer);
    }

    /// Whether `hello` comes from a disk of this cluster that is not the voting disk of member `from`.
    pub(super) fn is_learner(&self, from: NodeId, hello: &Hello) -> bool {
        let joined = self.bootstrap.is_some() && hello.bootstrapped.is_some();
        joined && self.peer(from).voting_disk != Some(hello.directory_id)
    }

    // ---- The bootstrap.

    /// Whether the bootstrap is durable at every first member.
    pub(crate) fn is_bootstrap_complete(&self) -> bool {
        self.is_bootstrap_complete
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.bootstrap.as_ref().filter(|_| self.is_bootstrap_durable).map(|(cluster, _)| *cluster)
    }

    /// The bootstrap, once it is durable here.
    pub(crate) fn bootstrapped(&self) -> Option<BootstrapInfo> {
        let (cluster, disks) = self.bootstrap.clone().filter(|_| self.is_bootstrap_durable)?;
        Some(BootstrapInfo { cluster, disks, genesis: self.genesis })
    }

    // ---- Peers.

    pub(super) fn peer(&self, id: NodeId) -> &PeerLink {
        self.peers.get(usize::from(id.0)).unwrap_or(&UNKNOWN)
    }

    pub(super) fn peer_mut(&mut self, id: NodeId) -> &mut PeerLink {
        let position = usize::from(id.0);
        if self.peers.len() <= position {
            self.peers.resize(position + 1, UNKNOWN.clone());
        }
        &mut self.peers[position]
    }

    /// The latest incarnation seen of the disk that votes.
    pub(crate) fn incarnation(&self, peer: NodeId) -> Option<Incarnation> {
        Some(self.latest_start(peer, self.voting_disk(peer)?)?.incarnation)
    }

    pub(in crate::replica::identity) fn latest_start(&self, peer: NodeId, disk: DataDirectoryId) -> Option<Start> {
        self.peer(peer).incarnations.get(&disk).copied()
    }

    /// The disk at the other end of the link, once it is admitted.
    pub(crate) fn linked_disk(&self, peer: NodeId) -> Option<DataDirectoryId> {
        self.peer(peer).linked_disk
    }

    /// The process at the other end of the link, once it is admitted.
    pub(in crate::replica::identity) fn linked_start(&self, peer: NodeId) -> Option<(DataDirectoryId, Start)> {
        let disk = self.linked_disk(peer)?;
        Some((disk, self.latest_start(peer, disk)?))
    }

    /// The capacity that `disk` has announced, if it was the last to use the link to `id`.
    pub(crate) fn capacity(&self, id: NodeId, disk: DataDirectoryId) -> Option<Capacity> {
        self.peer(id).capacity.filter(|(sender, _)| *sender == disk).map(|(_, capacity)| capacity)
    }

    /// The addresses that the voting disk of `id` has announced.
    pub(crate) fn addresses(&self, id: NodeId) -> Option<&Addresses> {
        let PeerLink { addresses, voting_disk: voter, .. } = self.peer(id);
        addresses.as_ref().filter(|(sender, _)| Some(*sender) == *voter).map(|(_, addresses)| &**addresses)
    }

    /// The binary that the latest valid `Hello` under this id described.
    pub(crate) fn binary_of(&self, id: NodeId) -> Option<&BinaryInfo> {
        self.peer(id).binary.as_ref()
    }

    /// Whether the highest feature level that the peer has announced is below `level`.
    pub(crate) fn is_below_feature_level(&self, id: NodeId, level: u32) -> bool {
        self.peer(id).feature_level.is_some_and(|supported| supported < level)
    }

    /// The startup options of the other members that have reported theirs.
    pub(crate) fn member_startup_options(&self) -> impl Iterator<Item = (NodeId, &StartupOptions)> {
        self.members.iter().filter_map(|id| Some((id, self.peer(id).startup_options.as_deref()?)))
    }

    /// The reason to reject `hello`, if there is one.
    ///
    /// `level_min` is the feature level that a peer must support, and `epoch` the current epoch. Another disk may take
    /// over a member's link only if the voting disk has been disconnected since `absent_since` or earlier.
    /// `is_replacement` says that the sender is a confirmed copy, whose original may have had later incarnations.
    pub(super) fn link_rejection(
        &self,
        from: NodeId,
        hello: &Hello,
        (level_min, epoch, absent_since): (u32, Epoch, Time),
        is_replacement: bool,
    ) -> Option<LinkRejection> {
        let peer = self.peer(from);
        if hello.feature_levels.0 > self.feature_level || hello.feature_levels.1 < level_min {
            Some(LinkRejection::Version)
        } else if hello.genesis_hash != self.genesis {
            Some(LinkRejection::Genesis)
        } else if hello.node != from || !self.members.contains(from) && hello.bootstrapped.is_none() {
            Some(LinkRejection::NotAMember)
        } else if matches!((&self.bootstrap, &hello.bootstrapped), (Some(ours), Some(theirs)) if ours != theirs) {
            Some(LinkRejection::Cluster)
        } else if hello.bootstrapped.is_some()
            && hello.binary.as_ref().is_some_and(|binary| binary.version < self.version)
        {
            Some(LinkRejection::Outdated(self.version))
        } else if !is_replacement
            && peer.incarnations.get(&hello.directory_id).is_some_and(|known| hello.incarnation < known.incarnation)
        {
            Some(LinkRejection::Incarnation)
        } else if self.is_learner(from, hello) {
            let is_taken = self.verified.contains(from)
                || peer.went_down_at.is_some_and(|went_down_at| went_down_at > absent_since);
            is_taken.then_some(LinkRejection::Taken(epoch))
        } else if self.bootstrap.is_some() && peer.voting_disk != Some(hello.directory_id) {
            Some(LinkRejection::Disk)
        } else {
            None
        }
    }
}
