//! Finds the id under which a member with an empty data directory joins a running cluster.

use crate::{
    configuration::membership::{Addresses, Membership},
    ids::NodeId,
};

/// How an empty member finds the id with which it joins a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Joiner {
    /// It knows its id. `is_linked` says whether a member hears a voter with that id.
    Id { id: NodeId, is_linked: bool },
    /// It takes the id that is reserved for its peer address, as with etcd's flags.
    Address(Addresses),
}

/// Why a joiner waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JoinBlocker {
    #[error("no member of a running cluster responds")]
    NoCluster,
    #[error("{0} still runs, with another data directory")]
    StillRuns(NodeId),
    #[error("the cluster expects no member at this address")]
    NotReserved,
    #[error("this member has already been bootstrapped, with other data")]
    AlreadyMember(NodeId),
}

impl Joiner {
    /// An outdated membership does no harm: the new disk is a learner, and only a change in the log gives it a vote.
    pub fn find_join_target<'r>(&self, memberships: &'r [Membership]) -> Result<(NodeId, &'r Membership), JoinBlocker> {
        let running = memberships.iter().filter(|membership| membership.bootstrapped.is_some());
        let membership = running
            .max_by_key(|membership| (membership.leader.is_some(), membership.in_force.epoch))
            .ok_or(JoinBlocker::NoCluster)?;
        match self {
            Self::Id { id, is_linked } if *is_linked || membership.learners.contains_key(id) => {
                Err(JoinBlocker::StillRuns(*id))
            }
            Self::Id { id, .. } => Ok((*id, membership)),
            Self::Address(own) => {
                let reserved =
                    membership.reservations.iter().find(|(_, reservation)| reservation.addresses.shares_peer_with(own));
                let voter = membership.voters.iter().find(|(_, disk)| disk.addresses.shares_peer_with(own));
                let target = reserved.filter(|(id, _)| id.0 < NodeId::LIMIT).map(|(id, _)| (*id, membership));
                target.ok_or(voter.map_or(JoinBlocker::NotReserved, |(id, _)| JoinBlocker::AlreadyMember(*id)))
            }
        }
    }
}
