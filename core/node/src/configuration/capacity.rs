//! How much replicated state a member has memory and disk space for.
//!
//! Every member holds the whole state, so the smallest voter limits the cluster. These limits decide the results of
//! writes, so all members and every replay must agree on them. They therefore travel through the log:
//! 1. Each member announces its [`Capacity`] in `Hello`.
//! 2. The leader proposes the [`Capacities`] of all voters whenever they differ from those in its log. That entry comes
//!    before any further request. It starts no epoch, and so needs no election.
//! 3. From that entry on, the state obeys the lowest value of each limit.
//!
//! A voter that is down keeps its entry in [`Capacities`], because it has to hold the state when it returns. The entry
//! of a removed voter is dropped.
//!
//! A voter that cannot hold the present state is *left out*, provided that the other voters contain a phase 1 and a
//! phase 2 quorum. The capacity of that voter then limits neither the state nor the history, and the voter stops before
//! they outgrow its capacity. The quota keeps the state within the capacity of each voter that is not left out, so
//! growth of the state alone never causes a voter to be left out.

use crate::{configuration::binary::BinaryInfo, ids::NodeId};
use alloc::{collections::BTreeMap, vec::Vec};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The ceiling exceeds the quota by a sixteenth of the quota, and by at least this many bytes.
const HEADROOM_BYTES_MIN: u64 = 2 << 20;
/// However small the quota is, it leaves this much to the history. That is enough for two writes of the default maximum
/// size, so that a single write does not cancel every watch.
const HISTORY_BYTES_MIN: u64 = 4 << 20;
/// The reserve is a sixteenth of the quota, and at least this many bytes.
const RESERVE_BYTES_MIN: u64 = 256 << 10;

/// The limits of the replicated state that fit into one member's memory and [disk](crate::Options::fit_to_disk_space).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "EncodedCapacity", into = "EncodedCapacity")]
pub struct Capacity {
    /// Above this [size](crate::service::Costs::size), the service rejects writes that would grow the state.
    pub quota_bytes: u64,
    /// The maximum bytes of the service's state and its history together.
    pub service_bytes: u64,
    /// Lowers [`Limits::sessions`](crate::Limits::sessions).
    pub sessions: u32,
    /// Lowers both [`Limits::cached_reply_bytes`](crate::Limits::cached_reply_bytes) and
    /// [`Limits::batch_reply_bytes`](crate::Limits::batch_reply_bytes).
    pub reply_bytes: u32,
    /// The quota that an operator has set, or `u64::MAX`. It counts even if the member is left out.
    pub quota_setting: u64,
    /// Whether the cluster's state may outgrow this member's capacity. Only the leader sets this flag.
    pub is_left_out: bool,
}

/// How a service may divide its capacity. A member derives its quota from its memory by these rules.
impl Capacity {
    /// However large the state is, the history may take `service_bytes` divided by this.
    pub const HISTORY_DIVISOR: u64 = 16;
    /// Two further tables, such as tokens, may each take `service_bytes` divided by this.
    pub const TABLE_DIVISOR: u64 = 32;

    /// The size that the state may reach when several concurrent writes exceed the quota together.
    #[inline]
    pub fn ceiling(quota: u64) -> u64 {
        quota.saturating_add((quota / 16).max(HEADROOM_BYTES_MIN))
    }

    /// The bytes beyond the ceiling that are reserved for writes that must succeed even when the state is full.
    #[inline]
    pub fn reserve(quota: u64) -> u64 {
        (quota / 16).max(RESERVE_BYTES_MIN)
    }

    /// The smallest `service_bytes` of a capacity with this quota.
    pub fn service_bytes_for(quota: u64) -> u64 {
        let state = Self::ceiling(quota).saturating_add(Self::reserve(quota));
        state.saturating_add(state.div_ceil(Self::HISTORY_DIVISOR - 1))
    }

    /// The history that neither this quota nor the member's clients displace.
    pub fn history_bytes_min(quota: u64) -> u64 {
        (Self::service_bytes_for(quota) / Self::HISTORY_DIVISOR).max(HISTORY_BYTES_MIN)
    }

    /// The most bytes that a service with such a capacity holds, apart from users, roles and compacted history.
    pub fn memory_for(quota: u64) -> u64 {
        let service_bytes = Self::service_bytes_for(quota);
        service_bytes.saturating_add(service_bytes / Self::TABLE_DIVISOR * 2)
    }
}

impl Capacity {
    pub const UNLIMITED: Self = Self {
        quota_bytes: u64::MAX,
        service_bytes: u64::MAX,
        sessions: u32::MAX,
        reply_bytes: u32::MAX,
        quota_setting: u64::MAX,
        is_left_out: false,
    };

    /// Whether this member cannot hold a state of `state_bytes`. A member that is left out stays too small until the
    /// state is within its quota, so that writes are not blocked when its quota counts again.
    pub(crate) fn is_too_small_for(&self, state_bytes: u64) -> bool {
        state_bytes > self.quota_bytes && (self.is_left_out || state_bytes > self.service_bytes)
    }

    /// The limits that this member imposes on the cluster.
    fn effective_limits(self) -> Self {
        if self.is_left_out { Self { quota_bytes: self.quota_setting, service_bytes: u64::MAX, ..self } } else { self }
    }
}

/// The stored form of a [`Capacity`]: four varints. `quota_setting` (inverted) and `is_left_out` are stored in the
/// upper halves of the first and the third number, which are zero by default. So logs and snapshots from before those
/// fields existed keep their meaning and their hashes.
type EncodedCapacity = (u128, u64, u64, u32);

impl From<Capacity> for EncodedCapacity {
    fn from(capacity: Capacity) -> Self {
        let quotas = u128::from(!capacity.quota_setting) << 64 | u128::from(capacity.quota_bytes);
        (
            quotas,
            capacity.service_bytes,
            u64::from(capacity.is_left_out) << 32 | u64::from(capacity.sessions),
            capacity.reply_bytes,
        )
    }
}

impl From<EncodedCapacity> for Capacity {
    fn from((quotas, service_bytes, sessions, reply_bytes): EncodedCapacity) -> Self {
        let quota_setting = !(quotas >> 64) as u64;
        let quota_bytes = quotas as u64;
        let is_left_out = sessions >> 32 != 0;
        let sessions = sessions as u32;
        Self { quota_bytes, service_bytes, sessions, reply_bytes, quota_setting, is_left_out }
    }
}

/// The capacity of each voter that has announced one, and the [`BinaryInfo`] of each member that has announced one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Capacities(pub BTreeMap<NodeId, Capacity>, pub BTreeMap<NodeId, BinaryInfo>);

impl Capacities {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty() && self.1.is_empty()
    }

    /// The hash of the encoded form, or zero if both tables are empty.
    pub(crate) fn hash(&self) -> u64 {
        if self.is_empty() { 0 } else { xxh3_64(&self.encode()) }
    }

    /// The capacity of the cluster: the lowest value of each limit.
    pub fn lowest(&self) -> Option<Capacity> {
        self.0.values().copied().map(Capacity::effective_limits).reduce(|lowest, other| Capacity {
            quota_bytes: lowest.quota_bytes.min(other.quota_bytes),
            service_bytes: lowest.service_bytes.min(other.service_bytes),
            sessions: lowest.sessions.min(other.sessions),
            reply_bytes: lowest.reply_bytes.min(other.reply_bytes),
            ..Capacity::UNLIMITED
        })
    }

    pub(crate) fn leaves_out(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|capacity| capacity.is_left_out)
    }

    /// The quota of each voter whose quota limits the cluster.
    pub(crate) fn quotas(&self) -> BTreeMap<NodeId, u64> {
        let counted = self.0.iter().filter(|(_, capacity)| !capacity.is_left_out || capacity.quota_setting < u64::MAX);
        counted.map(|(id, capacity)| (*id, capacity.effective_limits().quota_bytes)).collect()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = if self.1.is_empty() { postcard::to_vec(&self.0) } else { postcard::to_vec(&(&self.0, &self.1)) };
        bytes.expect("plain values encode")
    }

    /// `None` unless `bytes` are exactly the result of [`Capacities::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (capacities, binaries) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self(capacities, postcard::from_bytes(binaries).unwrap_or_default()))
            .filter(|capacities| capacities.encode() == bytes)
    }
}
