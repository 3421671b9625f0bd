//! The handshake that members exchange before a connection becomes a link. [`crate::lifecycle`] has the rules.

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
    /// The sender's cluster; `None` until the sender has durably stored the cluster's bootstrap.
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
    /// The voter that the sender's cluster expects at the receiver's address. After a takeover, its [`DataDirectoryId`]
    /// is zero.
    pub expected: Option<(NodeId, DataDirectoryId, Addresses)>,
}

/// The lifecycle state of the sender of a [`Handshake`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MemberState {
    #[default]
    Bootstrapping,
    Voter,
    Learner,
    /// In quarantine, for a reason other than a takeover.
    Quarantined,
    TakenOver,
    TakingOver,
}

/// The origin of a cluster. It is fixed when the cluster is created, and members that join later inherit it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ancestry {
    /// etcd's `--initial-cluster-token`. An unknown token equals every token.
    pub token: Option<String>,
    /// The clusters that were taken over, newest first, each with the data directory on which the takeover ran.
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
    /// Whether the ids are in range, and the texts are short and printable, so that the handshake may be stored and
    /// shown.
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

/// The reason why a member is in quarantine: it stays up, but has no links, does not vote, and serves no data.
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
    /// The special incarnation that records this quarantine in the identity file, if the quarantine is permanent.
    /// `None` if an operator can lift it.
    pub fn marker_incarnation(&self) -> Option<Incarnation> {
        match self {
            Self::OldCopy => Some(Incarnation::RETIRED),
            Self::Forked => Some(Incarnation::FORKED),
            Self::ClusterConflict(_) | Self::TakenOver(_) => None,
        }
    }

    /// The inverse of [`Quarantine::marker_incarnation`].
    pub fn from_marker_incarnation(incarnation: Incarnation) -> Option<Self> {
        [Self::OldCopy, Self::Forked].into_iter().find(|reason| reason.marker_incarnation() == Some(incarnation))
    }
}

/// How another cluster is related to this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// This cluster has taken over the other cluster.
    Ancestor,
    /// The other cluster has taken over this cluster, or both have taken over the same cluster.
    Rival,
    OtherToken,
    Unrelated,
}
