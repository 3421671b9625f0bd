//! How much replicated state a member has memory and disk space for.
//!
//! Every member holds the whole state, so the smallest voter limits the cluster. These limits decide the results of
//! writes, so all members and every replay must agree on them. They therefore travel through the log:
//! 1. Each member announces its [`Capacity`] in `Hello`.
//! 2. The leader proposes the [`Capacities`] of all voters whenever they differ from those in its log. That entry comes
//!    before any further request. It starts no epoch, and so needs no election.
//! 3. From that entry on, the state obeys the lowest value of each limit.
//!
//! A voter that is down keeps its row, because it has to hold the state when it returns. A removed one loses it.

use crate::ids::NodeId;
use alloc::{collections::BTreeMap, vec::Vec};
use serde::{Deserialize, Serialize};

/// The limits of the replicated state that fit into one member's memory and [disk](crate::Options::fit_disk).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Capacity {
    /// Above this [size](crate::service::Costs::size), the service refuses to grow.
    pub quota_bytes: u64,
    /// The service's state and its history together.
    pub service_bytes: u64,
    /// Lowers [`Limits::sessions`](crate::Limits::sessions).
    pub sessions: u32,
    /// Lowers both [`Limits::cached_reply_bytes`](crate::Limits::cached_reply_bytes) and
    /// [`Limits::batch_reply_bytes`](crate::Limits::batch_reply_bytes).
    pub reply_bytes: u32,
}

impl Capacity {
    pub const UNLIMITED: Self =
        Self { quota_bytes: u64::MAX, service_bytes: u64::MAX, sessions: u32::MAX, reply_bytes: u32::MAX };
}

/// The capacity of each voter that has announced one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Capacities(pub BTreeMap<NodeId, Capacity>);

impl Capacities {
    /// The capacity of the cluster: the lowest value of each limit.
    pub fn lowest(&self) -> Option<Capacity> {
        self.0.values().copied().reduce(|one, other| Capacity {
            quota_bytes: one.quota_bytes.min(other.quota_bytes),
            service_bytes: one.service_bytes.min(other.service_bytes),
            sessions: one.sessions.min(other.sessions),
            reply_bytes: one.reply_bytes.min(other.reply_bytes),
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("plain values encode")
    }

    /// `None` unless `bytes` are exactly the result of [`Capacities::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes::<Self>(bytes).ok().filter(|capacities| capacities.encode() == bytes)
    }
}
