//! What members tell each other before a connection becomes a link. [`crate::lifecycle`] has the rules.

use crate::{
    configuration::address::Addresses,
    ids::{ClusterId, DataDirectoryId, Incarnation, Index, NodeId, NodeSet, Revision},
};
use alloc::{boxed::Box, string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The first message of both ends of a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Handshake {
    pub node: NodeId,
    pub addresses: Addresses,
    /// `None` until the sender has stored a bootstrap.
    pub cluster: Option<ClusterId>,
    pub ancestry: Ancestry,
    pub state: MemberState,
    /// The leader to which the sender has a link, or the sender itself if it leads.
    pub leader: Option<NodeId>,
    pub revision: Revision,
    /// The last index in the sender's log.
    pub last: Index,
    /// The members whose committed logs differ from that of the sender.
    pub forks: NodeSet,
    /// The voter that the sender's cluster has at the receiver's address. After a takeover, its disk is zero.
    pub expected: Option<(NodeId, DataDirectoryId, Addresses)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MemberState {
    #[default]
    Bootstrapping,
    Voter,
    Learner,
    /// In quarantine, for another reason than a takeover.
    Quarantined,
    TakenOver,
    TakingOver,
}

/// Where a cluster comes from. It is fixed when the cluster begins, and joiners inherit it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ancestry {
    /// etcd's `--initial-cluster-token`. An unknown token equals every token.
    pub token: Option<String>,
    /// The clusters that were taken over, newest first, each with the disk that took over.
    pub ancestors: Vec<(ClusterId, DataDirectoryId)>,
}

impl Ancestry {
    pub const TOKEN_BYTES_MAX: usize = 512;
    pub(crate) const ANCESTORS_MAX: usize = 8;

    pub fn is_valid_token(token: &str) -> bool {
        token.len() <= Self::TOKEN_BYTES_MAX && !token.contains(char::is_control)
    }

    pub(crate) fn has_other_token_than(&self, other: &Self) -> bool {
        self.token.is_some() && other.token.is_some() && self.token != other.token
    }

    pub(crate) fn descends_from(&self, cluster: Option<ClusterId>) -> bool {
        self.ancestors.iter().any(|(ancestor, _)| Some(*ancestor) == cluster)
    }
}

impl Handshake {
    /// Whether it is short and printable, so that it may be stored and shown.
    pub fn is_valid(&self) -> bool {
        self.node.0 < NodeId::LIMIT
            && self.addresses.are_valid()
            && self.expected.iter().all(|(id, _, addresses)| id.0 < NodeId::LIMIT && addresses.are_valid())
            && self.ancestry.token.as_deref().is_none_or(Ancestry::is_valid_token)
            && self.ancestry.ancestors.len() <= Ancestry::ANCESTORS_MAX
    }

    /// The sender's peer address; empty if it announces none.
    pub fn address(&self) -> &str {
        self.addresses.peer.as_deref().unwrap_or_default()
    }
}

/// Names the sender.
impl fmt::Display for Handshake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.node)?;
        self.addresses.peer.iter().try_for_each(|address| write!(f, " at {address}"))
    }
}

/// Why a member stays up, but has no links, does not vote, and serves no data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Quarantine {
    #[error("its data directory is an old copy or a clone, so it may have forgotten votes")]
    OldCopy,
    #[error("its log has forked from that of other members, and may hold the only copy of acknowledged writes")]
    Forked,
    #[error("it began empty, but {0} belongs to an older cluster that has a member at this address")]
    ClusterConflict(Box<Handshake>),
    #[error("{0} has taken its cluster over")]
    TakenOver(Box<Handshake>),
}

impl Quarantine {
    /// The mark in the identity of the disk, if no operator can lift this quarantine.
    pub fn mark(&self) -> Option<Incarnation> {
        match self {
            Self::OldCopy => Some(Incarnation::RETIRED),
            Self::Forked => Some(Incarnation::FORKED),
            Self::ClusterConflict(_) | Self::TakenOver(_) => None,
        }
    }

    pub fn of_mark(incarnation: Incarnation) -> Option<Self> {
        [Self::OldCopy, Self::Forked].into_iter().find(|reason| reason.mark() == Some(incarnation))
    }
}

/// How the cluster of a foreign member is related to this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// This cluster has taken it over.
    Ancestor,
    /// It has taken over this cluster, or the same cluster as this one.
    Rival,
    OtherToken,
    Unrelated,
}
