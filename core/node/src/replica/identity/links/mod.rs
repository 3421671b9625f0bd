//! The handshake of every link (`Hello`), and the bootstrap of the cluster.
//!
//! A disk (a data directory) is identified by its random nonce, not by the node id written on it. An emptied or
//! replaced directory with a known id has forgotten its promises and must not vote (H12). So every link starts with
//! `Hello`, and all other messages are ignored until the peer's disk and incarnation have been verified.
//! [`super::copies`] tells a disk from its copies.
//!
//! # Bootstrapping
//! The cluster id is a hash of the first configuration and of the disk nonces of its members, the *first members*.
//! Bootstrapping takes two steps, so that two sets of disks can never start under the same node ids:
//! 1. A member that has a link to every member, or receives the full list, persists the list and the cluster id.
//! 2. A member becomes *complete* once *every* member has reported that it has persisted the same list and id. A
//!    `Hello` from a member that is already complete is also enough. A complete member starts the protocol.
//!
//! A listed disk may be lost before it reports. An empty disk that calls under its id then counts in its place, if the
//! members that have reported form both quorums. The empty disk gets no vote.
//!
//! A bootstrapped disk never joins another cluster. Completeness need not be stored. Only a complete node makes a
//! promise above [`View::ZERO`], so such a promise proves completeness after a restart. A node without such a promise
//! has not voted yet, and can safely repeat step 2.
//!
//! # Disks without a vote
//! In each epoch one disk votes for each member: at first the disk that took part in the bootstrap, later the disk that
//! a configuration change names. A disk of the same cluster without a vote is a *learner*: either a disk that was
//! removed, or a new disk that has joined. A new disk may join under any id, even that of a lost disk. Unlike an
//! emptied directory, a disk that has joined knows the cluster id and the bootstrap's list of nonces. A learner follows
//! the log and serves log entries to peers ([`crate::replica::membership::learners`]). A link belongs to the disk that
//! last sent `Hello` on it, and votes that arrive on the link count only if that disk has a vote.
//!
//! # Why a vote is never attributed to the wrong disk
//! - *Within an epoch* a member id maps to one disk. Other disks send no votes in that epoch, because each knows the
//!   configuration of its own epoch, and enters an epoch only with the configuration recorded in the log.
//! - *Across epochs* promises, acceptances and acknowledgements carry their view, and so the epoch. Answers without a
//!   view carry their request's number. That number includes the epoch, so no late answer to the old disk matches a
//!   request of the new disk ([`Replica::rebase_request_numbers`]).
//! - *Each end* of a link decides by its own epoch which disks vote. If the epochs differ, the end that is behind
//!   learns of a later view, and catches up before it votes again.
//! - *A late `Hello`* of the old disk may make a link appear to belong to that disk. Then votes of the new disk are
//!   ignored until the next handshake, but every vote that is counted was really sent.

use super::{PeerEvidence, copies::judge_sender};
use crate::{
    configuration::{binary::BinaryInfo, capacity::Capacity, feature_level, membership::Addresses},
    history::EpochConfiguration,
    ids::{ClusterId, DataDirectoryId, Epoch, Incarnation, NodeId, NodeSet, View},
    interface::{Fault, Ignored, NodeEvent},
    journal::Identity,
    message::{
        BootstrapInfo, Hello, LinkRejection, PeerMessage, PeerStatus, Quarantine, StartupOptions, lineage::Start,
    },
    options::NodeConfig,
    paxos::AfterSync,
    replica::{
        Replica,
        election::timer::Evidence,
        member::Member,
        step_context::{Effect, StepContext},
    },
    time::Time,
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

/// Maximum number of disks remembered for each member, including the one that votes.
const DISKS_REMEMBERED_MAX: usize = 4;

/// What this replica knows of its peers' disks and of the bootstrap.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    me: NodeId,
    nonce: DataDirectoryId,
    /// The highest [feature_level] that this node supports.
    level: u32,
    pub(crate) program: Option<BinaryInfo>,
    /// The [version](crate::service::Service::version) of this node's state.
    pub(crate) version: u32,
    /// The hash of the first configuration. For a restored cluster, the hash also covers the backup.
    genesis: u64,
    /// Cluster id and disk nonces, once handed to the journal.
    bootstrap: Option<(ClusterId, Vec<DataDirectoryId>)>,
    /// Whether `bootstrap` is durable here.
    is_bootstrap_durable: bool,
    is_bootstrap_complete: bool,
    /// Members that have reported that the bootstrap is durable on their disk.
    bootstrapped_members: NodeSet,
    /// Members for which an empty disk has called in place of the listed one.
    emptied_members: NodeSet,
    /// The latest refusal of this process by a peer.
    rejection: Option<(NodeId, LinkRejection, Time)>,
    /// Whether this disk votes for its member in the present epoch.
    votes: bool,
    /// Members whose voting disk is connected and has sent an accepted `Hello`.
    verified: NodeSet,
    /// Connected disks without a vote whose `Hello` was accepted.
    learners: NodeSet,
    /// Peers whose link is up, whether or not they have sent `Hello`.
    connected: NodeSet,
    members: NodeSet,
    /// Indexed by node id, up to the highest id that has been a member or has sent `Hello`.
    peers: Vec<Peer>,
}

#[derive(Clone, Debug)]
struct Peer {
    /// The disk that votes under this id.
    voter: Option<DataDirectoryId>,
    /// The disk that most recently sent a valid `Hello` on the link.
    linked_disk: Option<DataDirectoryId>,
    /// The latest start of each disk that this process has admitted.
    incarnations: BTreeMap<DataDirectoryId, Start>,
    /// The last time that the peer may have been behind: when it connected, or when it fetched old entries.
    lagged_at: Time,
    /// When the link to the voting disk last went down.
    went_down_at: Option<Time>,
    /// The highest level that the peer's binary supports.
    level: Option<u32>,
    program: Option<BinaryInfo>,
    /// The capacity in the latest `Hello`, with the disk that sent it.
    capacity: Option<(DataDirectoryId, Capacity)>,
    /// The settings that the peer was started with, if it has reported them. They are kept when the peer goes down,
    /// because that is when operators need them.
    startup_options: Option<Box<StartupOptions>>,
    /// The addresses in the latest `Hello`, with the disk that sent it.
    addresses: Option<(DataDirectoryId, Box<Addresses>)>,
    /// The latest status report from the disk on the link, and when it arrived.
    status: Option<(Box<PeerStatus>, Time)>,
}

/// A peer of which nothing is known.
static UNKNOWN: Peer = Peer {
    voter: None,
    linked_disk: None,
    incarnations: BTreeMap::new(),
    lagged_at: Time::ZERO,
    went_down_at: None,
    level: None,
    program: None,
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
            nonce: identity.nonce,
            level: config.options.level,
            program: None,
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
            None => links.peer_mut(config.node).voter = Some(identity.nonce),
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
    pub(crate) fn is_known(&self, peer: NodeId) -> bool {
        self.known().contains(peer)
    }

    /// All peers that have sent a valid `Hello`.
    pub(crate) fn known(&self) -> NodeSet {
        self.verified.union(self.learners)
    }

    /// The disk that votes for each member, in member order. Empty until all disks are known.
    pub(crate) fn disks(&self) -> Vec<DataDirectoryId> {
        self.members.iter().map(|id| self.voter(id)).collect::<Option<_>>().unwrap_or_default()
    }

    /// The disk that votes under this id.
    pub(crate) fn voter(&self, id: NodeId) -> Option<DataDirectoryId> {
        self.peer(id).voter
    }

    /// The nonce of this disk.
    pub(crate) fn nonce(&self) -> DataDirectoryId {
        self.nonce
    }

    /// The ids of the connected disks without a vote.
    pub(crate) fn learner_ids(&self) -> NodeSet {
        self.learners
    }

    /// The connected disks without a vote.
    pub(crate) fn learners(&self) -> impl Iterator<Item = (NodeId, DataDirectoryId)> {
        self.learners.iter().filter_map(|id| Some((id, self.peer(id).linked_disk?)))
    }

    /// Records that a peer asked for old entries, so its disk is not up to date.
    pub(crate) fn record_lag(&mut self, peer: NodeId, now: Time) {
        self.peer_mut(peer).lagged_at = now;
    }

    /// When the disk on the link last fetched old entries, or connected.
    pub(crate) fn lagged_at(&self, peer: NodeId) -> Time {
        self.peer(peer).lagged_at
    }

    /// When the link to the disk that votes under this id last went down.
    pub(crate) fn went_down_at(&self, id: NodeId) -> Option<Time> {
        self.peer(id).went_down_at
    }

    /// Stores a status report, unless it is a late report from a disk that is no longer on this link.
    pub(crate) fn record_status(&mut self, from: NodeId, status: Box<PeerStatus>, now: Time) {
        let peer = self.peer_mut(from);
        if peer.linked_disk == Some(status.disk) {
            peer.status = Some((status, now));
        }
    }

    /// The latest status report from the disk on the link, and when it arrived.
    pub(crate) fn status(&self, id: NodeId) -> Option<(&PeerStatus, Time)> {
        let Peer { status, linked_disk, .. } = self.peer(id);
        status.as_ref().filter(|(status, _)| Some(status.disk) == *linked_disk).map(|(it, at)| (&**it, *at))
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
            if peer.voter != disk {
                (peer.voter, peer.went_down_at) = (disk, None);
                self.classify(id);
            }
        }
        self.members = members;
        self.votes = self.voter(self.me) == Some(self.nonce);
    }

    /// Classifies the disk at the other end of the link as a voter, a learner, or neither.
    fn classify(&mut self, id: NodeId) {
        let Peer { voter, linked_disk, .. } = self.peer(id);
        let (is_known, votes) = (linked_disk.is_some(), linked_disk == voter);
        for (set, belongs) in [(&mut self.verified, is_known && votes), (&mut self.learners, is_known && !votes)] {
            *set = if belongs { set.with(id) } else { set.without(id) };
        }
    }

    /// Records a valid `Hello`. Returns whether the `Hello` binds the link to a new disk: the link was unbound, or
    /// bound to another disk.
    fn record_hello(&mut self, from: NodeId, hello: &Hello, now: Time) -> bool {
        let (is_up, is_bootstrapping) = (self.connected.contains(from), self.bootstrap.is_none());
        let peer = self.peer_mut(from);
        peer.level = Some(hello.levels.1);
        peer.program.clone_from(&hello.program);
        peer.capacity = hello.capacity.map(|capacity| (hello.nonce, capacity));
        peer.addresses = hello.addresses.clone().filter(|it| it.are_valid()).map(|it| (hello.nonce, it));
        if is_bootstrapping {
            peer.voter = Some(hello.nonce);
        }
        peer.incarnations.insert(hello.nonce, hello.start());
        let protected_disks = [peer.voter, Some(hello.nonce)];
        if peer.incarnations.len() > DISKS_REMEMBERED_MAX
            && let Some(old) = peer.incarnations.keys().copied().find(|disk| !protected_disks.contains(&Some(*disk)))
        {
            peer.incarnations.remove(&old);
        }
        let is_newly_bound = is_up && peer.linked_disk != Some(hello.nonce);
        if is_newly_bound {
            (peer.linked_disk, peer.lagged_at) = (Some(hello.nonce), now);
            self.classify(from);
        }
        is_newly_bound
    }

    /// Marks the link as unverified until the peer sends another `Hello`. Besides a reset of the link, the reason may
    /// be a message from `peer` that cannot have come from the disk recorded for this link. Such a message shows that a
    /// delayed `Hello` was mistaken for a current one.
    pub(crate) fn unverify(&mut self, peer: NodeId) {
        self.peer_mut(peer).linked_disk = None;
        self.classify(peer);
    }

    /// Resets the link to `peer` after a disconnect or reconnect.
    fn unlink(&mut self, peer: NodeId, now: Time) {
        if self.verified.contains(peer) {
            self.peer_mut(peer).went_down_at = Some(now);
        }
        self.unverify(peer);
    }

    /// Whether `hello` comes from a disk of this cluster that is not the voting disk of member `from`.
    fn is_learner(&self, from: NodeId, hello: &Hello) -> bool {
        let joined = self.bootstrap.is_some() && hello.bootstrapped.is_some();
        joined && self.peer(from).voter != Some(hello.nonce)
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

    fn peer(&self, id: NodeId) -> &Peer {
        self.peers.get(usize::from(id.0)).unwrap_or(&UNKNOWN)
    }

    fn peer_mut(&mut self, id: NodeId) -> &mut Peer {
        let position = usize::from(id.0);
        if self.peers.len() <= position {
            self.peers.resize(position + 1, UNKNOWN.clone());
        }
        &mut self.peers[position]
    }

    /// The latest incarnation seen of the disk that votes.
    pub(crate) fn incarnation(&self, peer: NodeId) -> Option<Incarnation> {
        Some(self.latest_start(peer, self.voter(peer)?)?.incarnation)
    }

    pub(super) fn latest_start(&self, peer: NodeId, disk: DataDirectoryId) -> Option<Start> {
        self.peer(peer).incarnations.get(&disk).copied()
    }

    /// The disk at the other end of the link, once it is admitted.
    pub(crate) fn linked_disk(&self, peer: NodeId) -> Option<DataDirectoryId> {
        self.peer(peer).linked_disk
    }

    /// The process at the other end of the link, once it is admitted.
    pub(super) fn linked_start(&self, peer: NodeId) -> Option<(DataDirectoryId, Start)> {
        let disk = self.linked_disk(peer)?;
        Some((disk, self.latest_start(peer, disk)?))
    }

    /// The capacity that `disk` has announced, if it was the last to use the link to `id`.
    pub(crate) fn capacity(&self, id: NodeId, disk: DataDirectoryId) -> Option<Capacity> {
        self.peer(id).capacity.filter(|(sender, _)| *sender == disk).map(|(_, capacity)| capacity)
    }

    /// The addresses that the voting disk of `id` has announced.
    pub(crate) fn addresses(&self, id: NodeId) -> Option<&Addresses> {
        let Peer { addresses, voter, .. } = self.peer(id);
        addresses.as_ref().filter(|(sender, _)| Some(*sender) == *voter).map(|(_, addresses)| &**addresses)
    }

    /// The program in the latest valid `Hello` under this id.
    pub(crate) fn binary_of(&self, id: NodeId) -> Option<&BinaryInfo> {
        self.peer(id).program.as_ref()
    }

    /// Whether the peer has announced a highest supported level below `level`.
    pub(crate) fn is_older_than(&self, id: NodeId, level: u32) -> bool {
        self.peer(id).level.is_some_and(|supported| supported < level)
    }

    /// The start-up settings of the other members that have reported theirs.
    pub(crate) fn member_startup_options(&self) -> impl Iterator<Item = (NodeId, &StartupOptions)> {
        self.members.iter().filter_map(|id| Some((id, self.peer(id).startup_options.as_deref()?)))
    }

    /// The reason to refuse `hello`, if there is one.
    ///
    /// `level_min` is the level of the cluster, and `epoch` the current epoch. Another disk may take over a member's
    /// link only if the voting disk has been disconnected since `absent_since` or earlier.
    fn link_rejection(
        &self,
        from: NodeId,
        hello: &Hello,
        (level_min, epoch, absent_since): (u32, Epoch, Time),
    ) -> Option<LinkRejection> {
        let peer = self.peer(from);
        if hello.levels.0 > self.level || hello.levels.1 < level_min {
            Some(LinkRejection::Version)
        } else if hello.genesis != self.genesis {
            Some(LinkRejection::Genesis)
        } else if hello.node != from || !self.members.contains(from) && hello.bootstrapped.is_none() {
            Some(LinkRejection::NotAMember)
        } else if matches!((&self.bootstrap, &hello.bootstrapped), (Some(ours), Some(theirs)) if ours != theirs) {
            Some(LinkRejection::Cluster)
        } else if hello.bootstrapped.is_some() && hello.program.as_ref().is_some_and(|it| it.version < self.version) {
            Some(LinkRejection::Outdated(self.version))
        } else if peer.incarnations.get(&hello.nonce).is_some_and(|known| hello.incarnation < known.incarnation) {
            Some(LinkRejection::Incarnation)
        } else if self.is_learner(from, hello) {
            let is_taken = self.verified.contains(from)
                || peer.went_down_at.is_some_and(|went_down_at| went_down_at > absent_since);
            is_taken.then_some(LinkRejection::Taken(epoch))
        } else if self.bootstrap.is_some() && peer.voter != Some(hello.nonce) {
            Some(LinkRejection::Disk)
        } else {
            None
        }
    }
}

pub(super) fn reason_to_reject(
    context: &StepContext,
    member: &Member,
    from: NodeId,
    hello: &Hello,
) -> Option<LinkRejection> {
    // The journal has the level of a change as soon as this member accepts that change.
    let level_min = context.journal.feature_level().max(member.log().history().feature_level());
    let requirements = (level_min, member.paxos.epoch(), context.now - member.options.heartbeat);
    member.links.link_rejection(from, hello, requirements).or_else(|| judge_sender(context, hello))
}

impl Member {
    /// Refusals and status reports are repeated. One that arrived before this time no longer holds.
    pub(crate) fn repeated_since(&self, now: Time) -> Time {
        now - self.timeout().max(self.retry_interval()).times(3)
    }

    /// A member that currently refuses this one.
    pub(crate) fn rejection(&self, now: Time) -> Option<(NodeId, LinkRejection)> {
        let (by, why, at) = self.links.rejection?;
        let is_admitted_since = self.links.status(by).is_some_and(|(_, reported_at)| reported_at > at);
        (at >= self.repeated_since(now) && !is_admitted_since).then_some((by, why))
    }
}

impl PeerEvidence {
    /// Repeats `Hello` on links whose peer has not answered.
    pub(crate) fn retry_hello(&mut self, context: &mut StepContext, member: &Member) {
        let silent = member.links.connected.difference(member.links.known());
        // A peer may have mistaken a delayed `Hello` of the old disk for a current one. If this disk votes, its votes
        // reveal that mistake to the peer. A learner sends no votes, so it repeats its `Hello` on every link.
        let targets = if member.is_running() && member.votes() { silent } else { member.links.connected };
        if !targets.is_empty() {
            self.send_hello(context, member, targets, true);
        }
    }

    fn send_hello(&mut self, context: &mut StepContext, member: &Member, to: NodeSet, wants_response: bool) {
        let hello = self.hello(context, member, wants_response);
        context.send(to, PeerMessage::Hello(hello));
    }

    pub(super) fn hello(&self, context: &StepContext, member: &Member, wants_response: bool) -> Box<Hello> {
        Box::new(Hello {
            levels: (feature_level::FIRST_FEATURE_LEVEL, member.links.level),
            node: member.id,
            nonce: member.links.nonce,
            incarnation: member.incarnation,
            bootstrapped: member.links.bootstrap.clone().filter(|_| member.links.is_bootstrap_durable),
            complete: member.links.is_bootstrap_complete,
            genesis: member.links.genesis,
            answer: wants_response,
            capacity: member.options.capacity,
            lineage: context.journal.identity().lineage.clone(),
            recovered: self.copies.recovered,
            has_syncs: member.options.has_syncs,
            prefix: member.log().prefix(),
            addresses: member.named_addresses().cloned().map(Box::new),
            program: member.links.program.clone(),
        })
    }
}

impl Replica {
    /// Starts the protocol. Called once the journal has made this incarnation durable.
    pub fn start(&mut self, context: &mut StepContext) {
        self.bootstrap(context, None);
        self.complete_bootstrap(context, false);
        self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, true);
        self.await_leader(context);
    }

    /// Sets the election timer, so that an existing leader or candidate has time to make contact. The only voter
    /// campaigns at once. So does the first member with the best role in a new cluster. If there is a leader after all,
    /// the pre-vote fails.
    fn await_leader(&mut self, context: &mut StepContext) {
        self.election.observe(context, Evidence::WaitBegan);
        let first = self.member.members().iter().min_by_key(|id| self.member.role_of(*id));
        let is_first = self.member.promised() == View::ZERO && first == Some(self.member.id);
        if self.member.voters().without(self.member.id).is_empty() || is_first && self.member.options.elect_at_bootstrap
        {
            self.election.observe(context, Evidence::NoLeader);
        }
    }

    /// Records that a link came up or went down. `sends_hello` is false until [`Replica::start`], which sends `Hello`
    /// itself.
    pub fn link(&mut self, context: &mut StepContext, peer: NodeId, up: bool, sends_hello: bool) {
        if !self.member.is_peer(peer) {
            return context.ignore(Ignored::NotAMember);
        }
        // The peer may have restarted.
        self.peer_evidence.link_reset(context, &self.member, peer);
        self.member.links.unlink(peer, context.now);
        self.member.paces.forget(peer);
        self.catch_up.link_reset(peer);

        if up {
            self.member.links.connected.insert(peer);
            if sends_hello {
                self.peer_evidence.send_hello(context, &self.member, NodeSet::only(peer), true);
            }
        } else {
            self.member.links.connected.remove(peer);
            if self.member.followed_leader == Some(peer) {
                self.election.observe(context, Evidence::LinkBroke);
            }
        }
    }

    pub(crate) fn hello_received(&mut self, context: &mut StepContext, from: NodeId, hello: &Hello) {
        if let Some(why) = reason_to_reject(context, &self.member, from, hello) {
            if why == LinkRejection::Disk {
                self.member.links.emptied_members.insert(from);
                self.complete_bootstrap(context, false);
            }
            if matches!(why, LinkRejection::OldCopy | LinkRejection::Incarnation)
                && self.member.links.voter(from) == Some(hello.nonce)
            {
                self.peer_evidence.rejected_copies.insert(from);
            }
            context.emit_event(NodeEvent::LinkRejected { peer: from, why });
            let (nonce, incarnation) = (hello.nonce, hello.incarnation);
            return context.send_to(from, PeerMessage::Refused { nonce, incarnation, why });
        }
        if self.member.links.bootstrap.is_none() && !self.member.members().contains(from) {
            // Only the first members take part in the bootstrap. The sender is a learner, and will repeat its `Hello`.
            return context.ignore(Ignored::NotRunning);
        }
        if let Some((_, nonces)) = &hello.bootstrapped
            && self.member.links.bootstrap.is_none()
            && nonces.get(self.member.links.members.rank(self.member.id)) != Some(&self.member.links.nonce)
        {
            // The cluster was bootstrapped with another disk under this node's id.
            self.member.links.unverify(from);
            return self.member.links.rejection = Some((from, LinkRejection::Disk, context.now));
        }
        if self.detect_fork(context, from, Some(hello.nonce), hello.prefix) {
            return;
        }
        if let Some(why) = self.peer_evidence.judge_self(context, &self.member, hello) {
            return self.accused(context, hello, why);
        }
        self.peer_evidence.known_forks.remove(from);
        let is_learner = self.member.links.is_learner(from, hello);
        let is_newly_bound = self.member.links.record_hello(from, hello, context.now);
        if is_newly_bound {
            context.emit_event(NodeEvent::Verified { peer: from, incarnation: hello.incarnation });
        }
        if is_learner {
            // Nothing to record: a learner's `Hello` does not count towards the bootstrap.
        } else if hello.bootstrapped.is_some() {
            self.bootstrap(context, hello.bootstrapped.clone());
            self.member.links.bootstrapped_members.insert(from);
        } else {
            self.bootstrap(context, None);
        }
        self.peer_evidence.observe_hello(context, &self.member, hello);
        self.complete_bootstrap(context, hello.complete);
        if self.member.paxos.has_recovered() {
            self.update_capacities();
        }
        if hello.answer {
            self.peer_evidence.send_hello(context, &self.member, NodeSet::only(from), false);
        }
        // The start-up settings must follow this node's `Hello`. That `Hello` has been sent by now: either before the
        // peer's `Hello` arrived, or just now in reply.
        if is_newly_bound && let Some(startup_options) = &self.member.options.startup_options {
            context.send_to(from, PeerMessage::Launched(startup_options.clone()));
        }
    }

    /// Stores a peer's start-up settings. The protocol does not depend on them, so a lost message only means that
    /// operators miss some advice.
    pub(crate) fn startup_options_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        startup_options: Box<StartupOptions>,
    ) {
        if !startup_options.is_printable() {
            return context.ignore(Ignored::OutOfRange);
        }
        self.member.links.peer_mut(from).startup_options = Some(startup_options);
    }

    /// Step 1 of the bootstrap: persists the list of nonces and the cluster id. Does nothing unless all are connected,
    /// or a bootstrapped member has sent the list (`received`).
    fn bootstrap(&mut self, context: &mut StepContext, received: Option<(ClusterId, Vec<DataDirectoryId>)>) {
        if self.member.links.bootstrap.is_some() {
            return;
        }
        let seen_disks = Some(self.member.links.disks()).filter(|_| self.member.reachable() == self.member.members());
        let Some(nonces) = received.as_ref().map(|(_, nonces)| nonces.clone()).or(seen_disks) else { return };
        if nonces.len() != self.member.members().len() {
            return context.ignore(Ignored::OutOfRange);
        }
        let cluster = self.member.paxos.configuration().cluster_id(&nonces);
        if let Some((claimed, _)) = received
            && claimed != cluster
        {
            return context.ignore(Ignored::NotAMember);
        }
        self.member.links.enter(self.member.members(), &nonces);
        self.member.links.bootstrap = Some((cluster, nonces.clone()));
        context.journal.record_bootstrap(cluster, nonces);
        self.withheld.push(context.journal, AfterSync::new(Effect::Bootstrapped));
    }

    pub(crate) fn bootstrap_durable(&mut self, context: &mut StepContext) {
        self.member.links.is_bootstrap_durable = true;
        self.member.links.bootstrapped_members.insert(self.member.id);
        self.complete_bootstrap(context, false);
        self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, true);
    }

    /// Step 2 of the bootstrap.
    fn complete_bootstrap(&mut self, context: &mut StepContext, peer_is_complete: bool) {
        if self.member.links.is_bootstrap_complete || !self.member.links.is_bootstrap_durable {
            return;
        }
        self.member.links.bootstrapped_members.insert(self.member.id);
        let Links { bootstrapped_members: stored, emptied_members, votes, .. } = self.member.links;
        let are_all_known = stored.union(emptied_members) == self.member.members();
        if peer_is_complete || votes && are_all_known && self.member.quorums().has_both_quorums(stored) {
            self.member.links.is_bootstrap_complete = true;
            let cluster = self.member.links.cluster().expect("the bootstrap is durable here");
            context.emit_event(NodeEvent::Bootstrapped { cluster });
            self.await_leader(context);
            self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, false);
        }
    }

    pub(crate) fn link_rejection_received(
        &mut self,
        context: &mut StepContext,
        by: NodeId,
        nonce: DataDirectoryId,
        incarnation: Incarnation,
        why: LinkRejection,
    ) {
        if (nonce, incarnation) != (self.member.links.nonce, self.member.incarnation) {
            return context.ignore(Ignored::OtherIncarnation);
        }
        // Operators act on a reported rejection. Only a learner expects one from an id that it does not know, because
        // its list of members may be outdated.
        if self.member.votes() && !self.member.members().contains(by) && !self.member.links.is_known(by) {
            return context.ignore(Ignored::NotAMember);
        }
        let is_from_voter = self.member.is_accepted_voter(by);
        let lacks_version = |version| self.member.links.program.as_ref().is_some_and(|own| own.version < version);
        match why {
            LinkRejection::Clone if is_from_voter => self.retire(Quarantine::OldCopy),
            LinkRejection::Outdated(version) if is_from_voter && lacks_version(version) => {
                self.stop_with_fault(Fault::Outdated { version })
            }
            LinkRejection::Incarnation if is_from_voter => self.stop_with_fault(Fault::Superseded { by }),
            // A refusal proves nothing, and the peer counts no vote of this process. `Hello` is repeated.
            _ => {
                self.member.links.rejection = Some((by, why, context.now));
                context.emit_event(NodeEvent::LinkRejected { peer: by, why });
            }
        }
    }
}

#[cfg(test)]
mod tests;
