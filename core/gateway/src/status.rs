//! The part of the member's state that the gateway can read without sending the node a request.

pub use iosdb_core::member_id;

use iosdb_core::{
    Revision, Unavailability,
    message::{ReportedRole, Status, Storage, Usage},
    permissions::AuthStatus,
};

/// The state of the member, which the driver passes to every [iteration](crate::Gateway::run_iteration).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    pub status: Status,
    /// Set while the member cannot serve writes and linearizable reads.
    pub unavailability: Option<Unavailability>,
    /// The oldest available revision. Changes before it are compacted.
    pub oldest_revision: Revision,
    pub usage: Usage,
    /// The [bytes for the state and its history](iosdb_core::Capacity::service_bytes) that this member has at its
    /// feature level. `None` if there is no limit.
    pub capacity_bytes: Option<u64>,
    pub auth: AuthStatus,
    /// See [`Node::state_age`](iosdb_core::Node::state_age).
    pub state_age: iosdb_core::Nanos,
    pub storage: Storage,
    /// The wall-clock time in nanoseconds since 1970.
    pub unix_ns: u64,
}

impl MemberStatus {
    /// The Raft term that is reported to etcd clients: a number that grows with each view. A view is a pair of a round
    /// number and a node id. Node ids are below 64, so the id fits into the low six bits.
    ///
    /// The high bits of the round count the changes of the configuration. After 2^14 of them the term stays at its
    /// maximum, because it must never fall.
    pub(crate) fn term(&self) -> u64 {
        self.status.view.round.saturating_mul(1 << 6) | u64::from(self.status.view.node.0)
    }

    /// Whether the member is a learner. As in etcd, a learner rejects calls that need the leader.
    pub(crate) fn is_learner(&self) -> bool {
        self.status.role == ReportedRole::Learner
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.status.cluster.map_or(0, |cluster| cluster.0 as u64)
    }
}
