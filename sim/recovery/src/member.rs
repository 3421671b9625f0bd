//! A member as the product's rules see it: its flags, its data directory with an abstract log, and its links.

use crate::ids::{ClusterNumber, DiskId, Era, MACHINES_MAX, MachineId, MachineSet, MetadataId};
use iosdb_core::{NodeId, NodeSet};

/// etcd's flags.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Flags {
    pub name: MachineId,
    /// `--initial-cluster`. A member's id is its position in this list.
    pub listed: MachineSet,
    /// `--initial-cluster-state existing`.
    pub joins: bool,
    /// `--force-new-cluster`.
    pub is_forced: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Voter {
    pub node: NodeId,
    pub disk: DiskId,
    pub address: MachineId,
    pub name: MachineId,
}

/// The part of the replicated state that the rules can see. The writes are in the ghost state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Log {
    /// `None` until the bootstrap.
    pub cluster: Option<ClusterNumber>,
    pub epoch: u8,
    /// Ordered by id, with the empty places last.
    voters: [Option<Voter>; MACHINES_MAX],
    /// The member that the cluster expects, and promotes as soon as it has caught up.
    pub reservation: Option<(NodeId, MachineId)>,
    /// The era of the current revision.
    pub era: Era,
    /// The era that began when copies last resumed. The cluster has given up the earlier writes that they lacked.
    pub resumed_in: Era,
}

impl Log {
    pub fn with_voters(self, voters: impl IntoIterator<Item = Voter>) -> Self {
        let mut voters = Vec::from_iter(voters);
        voters.sort_by_key(|voter| voter.node);
        assert!(voters.len() <= MACHINES_MAX, "each voter has an address of its own");
        Self { voters: std::array::from_fn(|position| voters.get(position).copied()), ..self }
    }

    /// The log of a cluster that the `listed` machines have yet to bootstrap.
    pub fn before_bootstrap(listed: MachineSet) -> Self {
        let voter = |(id, address)| Voter { node: NodeId(id), disk: DiskId::default(), address, name: address };
        Self::default().with_voters((0..).zip(listed.iter()).map(voter))
    }

    pub fn voters(&self) -> impl Iterator<Item = Voter> {
        self.voters.iter().map_while(|voter| *voter)
    }

    pub fn addresses(&self) -> MachineSet {
        self.voters().map(|voter| voter.address).collect()
    }

    pub fn lists(&self, disk: DiskId) -> bool {
        self.voters().any(|voter| voter.disk == disk)
    }

    pub fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters().count()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Standing {
    /// It is one of the cluster's initial members.
    Initial,
    /// It has joined a running cluster, and may have been promoted since.
    Joined,
    Removed,
}

/// Why the protocol has barred a disk from voting for ever.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Retirement {
    OldCopy,
    Forked,
}

/// What the marker of a directory shows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Marker {
    Original,
    Copy,
    /// `ios recover accept` has run on the copy.
    AcceptedCopy,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Directory {
    pub disk: DiskId,
    pub node: NodeId,
    pub log: Log,
    pub standing: Standing,
    /// Whether it has ever followed a leader.
    pub has_promised: bool,
    pub retirement: Option<Retirement>,
    pub marker: Marker,
    pub metadata: MetadataId,
}

impl Directory {
    pub fn votes(&self) -> bool {
        self.log.cluster.is_none() || self.log.lists(self.disk)
    }

    pub fn is_copy(&self) -> bool {
        self.marker != Marker::Original
    }

    /// The result of copying the files. Before its first leader, a cluster has no feature level that heeds the marker.
    pub fn copied(self) -> Self {
        Self { marker: if self.has_promised { Marker::Copy } else { Marker::Original }, ..self }
    }
}

/// What a copy learns from the voters to which it has links. The first two sets include the copy itself.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct CopyReplies {
    pub responding: NodeSet,
    pub copies: NodeSet,
    /// The other voters, if they have writes that all of those copies lack.
    pub ahead: NodeSet,
}

/// The result of `ios backup`. Its writes are in the ghost state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Backup {
    pub cluster: ClusterNumber,
    pub addresses: MachineSet,
    /// Stands for the ancestors in the header.
    pub ancestry: MetadataId,
}

/// All that a call into the rules may depend on, which makes it the key under which the result is cached.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    pub address: MachineId,
    pub name: MachineId,
    pub directory: Directory,
    pub leader: Option<NodeId>,
    pub linked_voters: NodeSet,
    /// The disk of the expected learner, if it has a link to this member.
    pub linked_learner: Option<DiskId>,
    /// The peers whose logs have differed from this one.
    pub forks: NodeSet,
    pub now: Era,
}
