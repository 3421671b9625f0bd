//! Identifiers of members, views, log indexes, sessions and data directories. Each is a newtype, so that one kind of
//! number is never mistaken for another. Each has one text form for traces, golden scripts and reports.

use core::{fmt, num::ParseIntError, str::FromStr};
use serde::{Deserialize, Serialize};

/// The id of a member, from 0 to 63. A configuration change may give the id to a new member with another data
/// directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct NodeId(pub u8);

impl NodeId {
    /// One more than the largest id. The limit exists because sets of members are stored as 64-bit masks.
    pub const LIMIT: u8 = 64;
}

/// The id by which etcd's clients and dashboards know a member. They treat 0 as "no member".
pub fn member_id(node: NodeId) -> u64 {
    u64::from(node.0) + 1
}

/// The error for a number that is too large for a [`NodeId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("node id {}: ids go from 0 to {}", .0, NodeId::LIMIT - 1)]
pub struct ParseNodeIdError(pub u8);

/// Ids from peers, clients and disks are checked here, because sets and tables rely on the limit.
impl TryFrom<u8> for NodeId {
    type Error = ParseNodeIdError;

    fn try_from(id: u8) -> Result<Self, ParseNodeIdError> {
        if id < Self::LIMIT { Ok(NodeId(id)) } else { Err(ParseNodeIdError(id)) }
    }
}

/// A set of members, as a bit set. It iterates in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct NodeSet(u64);

impl NodeSet {
    pub const EMPTY: NodeSet = NodeSet(0);

    /// The set with exactly one node.
    pub fn only(node: NodeId) -> Self {
        Self::EMPTY.with(node)
    }

    /// This set with `node` added.
    #[must_use]
    pub fn with(self, node: NodeId) -> Self {
        assert!(node.0 < NodeId::LIMIT, "node ids end at {}", NodeId::LIMIT - 1);
        NodeSet(self.0 | 1 << node.0)
    }

    /// This set without `node`.
    #[must_use]
    pub fn without(self, node: NodeId) -> Self {
        NodeSet(self.0 & !Self::only(node).0)
    }

    /// Adds `node`. Returns true if it was not in the set before.
    pub fn insert(&mut self, node: NodeId) -> bool {
        let before = self.0;
        *self = self.with(node);
        self.0 != before
    }

    pub fn remove(&mut self, node: NodeId) {
        *self = self.without(node);
    }

    pub fn contains(self, node: NodeId) -> bool {
        node.0 < NodeId::LIMIT && self.0 >> node.0 & 1 == 1
    }

    #[must_use]
    pub fn intersection(self, other: NodeSet) -> Self {
        NodeSet(self.0 & other.0)
    }

    #[must_use]
    pub fn union(self, other: NodeSet) -> Self {
        NodeSet(self.0 | other.0)
    }

    /// The members of this set that `other` lacks.
    #[must_use]
    pub fn difference(self, other: NodeSet) -> Self {
        NodeSet(self.0 & !other.0)
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The number of members with a lower id than `node`. If `node` is in the set, this is its position.
    pub fn rank(self, node: NodeId) -> usize {
        (self.0 & ((1 << node.0) - 1)).count_ones() as usize
    }

    /// Every subset, the empty one first.
    pub fn subsets(self) -> impl Iterator<Item = NodeSet> {
        // This increments a binary counter that consists only of the members' bits.
        let next = move |last: &NodeSet| (*last != self).then(|| NodeSet(last.0.wrapping_sub(self.0) & self.0));
        core::iter::successors(Some(Self::EMPTY), next)
    }

    /// The members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            (rest != 0).then(|| {
                let lowest = rest.trailing_zeros() as u8;
                rest &= rest - 1;
                NodeId(lowest)
            })
        })
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        nodes.into_iter().fold(Self::EMPTY, Self::with)
    }
}

/// The number of a configuration, from 0. Each configuration governs one range of the log, with views of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(pub u32);

impl Epoch {
    pub const ZERO: Epoch = Epoch(0);

    #[must_use]
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

/// A numbered view (a term, in Raft), ordered by epoch, then round, then node. Only the member `node` may lead the
/// view, and it may become leader of that view only once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct View {
    /// The ballot number, which increases with each election attempt. The upper bits are the epoch, so that every
    /// comparison of views compares epochs first.
    pub round: u64,
    /// The only node that may lead this view.
    pub node: NodeId,
}

impl View {
    /// The view before any leader. Every node has promised it.
    pub const ZERO: View = View { round: 0, node: NodeId(0) };
    /// Number of bits in `round` below the epoch.
    const ROUND_BITS: u32 = 44;
    /// The highest epoch that a view can encode.
    pub const EPOCH_MAX: Epoch = Epoch((1 << (u64::BITS - Self::ROUND_BITS)) - 1);
    /// The highest round within an epoch that is accepted from a peer. No cluster reaches this limit, so a message with
    /// a higher round is corrupted or forged.
    pub const ROUND_MAX: u64 = 1 << 42;

    /// An epoch's initial view, before any leader. Every node that has entered the epoch has promised it.
    pub fn first_of(epoch: Epoch) -> View {
        View { round: u64::from(epoch.0) << Self::ROUND_BITS, node: NodeId(0) }
    }

    /// The epoch whose configuration governs this view.
    pub fn epoch(self) -> Epoch {
        Epoch((self.round >> Self::ROUND_BITS) as u32)
    }

    /// The round within the epoch.
    pub fn round_in_epoch(self) -> u64 {
        self.round & ((1 << Self::ROUND_BITS) - 1)
    }
}

/// The text form is `epoch:round.node`, as in `2:4.n1`. Epoch 0 is left out, as in `4.n1`.
impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.epoch() > Epoch::ZERO {
            write!(f, "{}:", self.epoch())?;
        }
        write!(f, "{}.{}", self.round_in_epoch(), self.node)
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A position in the log, starting at 1. `Index(0)` is before the first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Index(pub u64);

impl Index {
    /// Before the first index.
    pub const ZERO: Index = Index(0);
    /// Above every index of a log.
    pub const MAX: Index = Index(u64::MAX);

    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// The index `count` positions later, saturating.
    #[must_use]
    pub fn plus(self, count: u64) -> Index {
        Index(self.0.saturating_add(count))
    }

    /// The index `count` positions earlier, but at least `Index(0)`.
    #[must_use]
    pub fn minus(self, count: u64) -> Index {
        Index(self.0.saturating_sub(count))
    }
}

/// Identifies a batch: the 64-bit XXH3 hash of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Digest(pub u64);

impl Digest {
    /// The *log hash* after this batch, given the one before it. It identifies a committed prefix of the log, and is 0
    /// where a cluster's log begins.
    pub fn chain(self, log_hash: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.0.to_le_bytes(), log_hash)
    }
}

/// Counts the starts of a node on one data directory: one incarnation is one run of the member's process. The number is
/// durable before the first message of that run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Marks a data directory that the cluster has rejected, so that no node opens it again. No real count of starts is
    /// this high.
    pub const RETIRED: Incarnation = Incarnation(u64::MAX / 2 - 1);
    /// Like [`Self::RETIRED`], for a data directory that belongs to the stopped branch of a forked cluster.
    pub const FORKED: Incarnation = Incarnation(u64::MAX / 2 - 2);

    pub fn is_retired(self) -> bool {
        matches!(self, Self::RETIRED | Self::FORKED)
    }
}

/// The random id of a data directory, generated when the directory is formatted. It distinguishes data directories with
/// the same node id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DataDirectoryId(pub u128);

/// The id of a cluster: a hash of the initial configuration and of the [`DataDirectoryId`]s of all initial members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

/// A client's connection. The driver numbers connections and never reuses a number within one incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The lowest id of a *local* connection, whose client is in the member's own process (the HTTP server, for
    /// example) and cannot be referred to another member. Socket connections are numbered from zero and never reach
    /// this number.
    pub const FIRST_LOCAL: u64 = 1 << 63;

    /// Whether the client is in the member's own process.
    pub const fn is_local(self) -> bool {
        self.0 >= Self::FIRST_LOCAL
    }
}

/// The id of a session: the position in the log at which it was registered, unless it was [offered](Self::offered).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId {
    /// The index of the batch that registered it. In a cluster that was restored from a backup, this is the log index
    /// plus an offset, so that the values start at the restored cluster's first revision.
    pub index: Index,
    /// The position within that batch.
    pub position: u32,
}

impl SessionId {
    /// The bit of `position` that marks an offered id. It cannot occur in a real position, because no batch has this
    /// many commands.
    const OFFERED: u32 = 1 << 31;

    /// The `number`th session id that a member's process offers to clients after it has executed `index`. The position
    /// packs the node id (6 bits), the incarnation (16 bits) and `number` (9 bits). Returns `None` if a value does not
    /// fit.
    pub fn offered(index: Index, node: NodeId, incarnation: Incarnation, number: u32) -> Option<Self> {
        let incarnation = u32::from(u16::try_from(incarnation.0).ok()?);
        let position = Self::OFFERED | u32::from(node.0) << 25 | incarnation << 9 | number;
        (node.0 < 1 << 6 && number < 1 << 9).then_some(Self { index, position })
    }

    /// Whether a member offered this id. Such a session is opened by its first request instead of a registration.
    #[inline]
    pub fn is_offered(self) -> bool {
        self.position >= Self::OFFERED
    }
}

/// The number of a request within its session, starting at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sequence(pub u64);

/// The number of a disk operation within one incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpId(pub u64);

/// The version number of the service's state. It grows with every request that changes the state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision that follows this one. It saturates at `u64::MAX`.
    #[must_use]
    #[inline]
    pub fn next(self) -> Revision {
        Revision(self.0.saturating_add(1))
    }
}

/// The id of a lease on keys, as in etcd. Clients may choose the id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// The id 0, which means "no lease".
    pub const NONE: LeaseId = LeaseId(0);
}

/// Parses the text form, a hexadecimal number.
impl FromStr for LeaseId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(LeaseId)
    }
}

macro_rules! text_form {
    ($($type:ty: $self:ident => ($($form:tt)*);)*) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $self = self;
                write!(f, $($form)*)
            }
        }
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

text_form! {
    NodeId: id => ("n{}", id.0);
    Epoch: epoch => ("{}", epoch.0);
    Index: index => ("{}", index.0);
    Digest: digest => ("{:016x}", digest.0);
    Incarnation: incarnation => ("{}", incarnation.0);
    DataDirectoryId: id => ("{:032x}", id.0);
    ClusterId: cluster => ("{:032x}", cluster.0);
    ConnectionId: connection => ("#{}", connection.0);
    SessionId: session => ("{}/{}", session.index, session.position);
    Sequence: sequence => ("{}", sequence.0);
    OpId: op => ("op{}", op.0);
    Revision: revision => ("{}", revision.0);
    LeaseId: lease => ("{:x}", lease.0);
}

impl fmt::Display for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (position, node) in self.iter().enumerate() {
            write!(f, "{}{node}", if position == 0 { "" } else { " " })?;
        }
        f.write_str("}")
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies the request to which a response belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum RequestKey {
    /// A number chosen by the client.
    Tag(u64),
    /// A write, by its session and sequence number.
    Write(SessionId, Sequence),
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{string::ToString, vec::Vec};

    #[test]
    fn a_set_iterates_in_order_and_prints_its_members() {
        let set: NodeSet = [NodeId(5), NodeId(0), NodeId(63)].into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), [NodeId(0), NodeId(5), NodeId(63)]);
        assert_eq!(set.to_string(), "{n0 n5 n63}");
        assert!(!set.contains(NodeId(64)));
        assert_eq!(set.without(NodeId(5)).len(), 2);
    }

    #[test]
    fn a_set_has_every_subset_once() {
        let set = |nodes: &[u8]| nodes.iter().copied().map(NodeId).collect::<NodeSet>();
        let all: Vec<NodeSet> = set(&[1, 4, 63]).subsets().collect();
        let sets: [&[u8]; 8] = [&[], &[1], &[4], &[1, 4], &[63], &[1, 63], &[4, 63], &[1, 4, 63]];
        assert_eq!(all, sets.map(set));
        assert_eq!(NodeSet::EMPTY.subsets().collect::<Vec<_>>(), [NodeSet::EMPTY]);
    }

    #[test]
    fn views_order_by_epoch_then_round_then_node() {
        assert!(View { round: 1, node: NodeId(9) } < View { round: 2, node: NodeId(0) });
        assert!(View { round: 2, node: NodeId(0) } < View { round: 2, node: NodeId(1) });
        assert_eq!(View { round: 2, node: NodeId(1) }.to_string(), "2.n1");
        let later = View { round: View::first_of(Epoch(7)).round + 2, node: NodeId(1) };
        assert_eq!((later.epoch(), later.round_in_epoch(), later.to_string()), (Epoch(7), 2, "7:2.n1".into()));
        assert!(View { round: 2 * View::ROUND_MAX, node: NodeId(63) } < View::first_of(Epoch(1)));
    }
}
