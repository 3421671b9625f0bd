//! The state that a replica keeps while it moves from one epoch to the next. The rules are in [`super`].

use crate::{
    ids::{Index, NodeId, View},
    time::Time,
};

/// A replica's progress from its epoch to the next one.
#[derive(Clone, Debug)]
pub(crate) struct Epochs {
    /// The commit index in the journal record that ends this epoch. Set only while that record is being written.
    pub(super) recording_end: Option<Index>,
    /// Whether the identity that records the new epoch is still waiting to become durable.
    pub(super) is_entering: bool,
    /// Whether this data directory had a vote in an earlier epoch and has none now.
    pub(in crate::replica) is_removed: bool,
    /// The time at which this member will stop, if it has been removed.
    pub(super) leaves_at: Option<Time>,
    /// For a learner that uses the id of a member: since when the voters have admitted it, without any sign of that
    /// member's old data directory.
    pub(super) unopposed_since: Option<Time>,
    /// The latest view of a later epoch seen in a peer's message.
    pub(in crate::replica) latest_view: View,
    /// The latest `Prepare` of a later epoch: its sender, its view, and the first index that it requests.
    pub(super) deferred_prepare: Option<(NodeId, View, Index)>,
}

impl Epochs {
    pub(in crate::replica) fn new(is_removed: bool) -> Self {
        Self {
            recording_end: None,
            is_entering: false,
            is_removed,
            leaves_at: None,
            unopposed_since: None,
            latest_view: View::ZERO,
            deferred_prepare: None,
        }
    }
}
