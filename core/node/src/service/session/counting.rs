//! Decides whether a leader's timestamp may advance log time. Such a timestamp is said to *count*.
//!
//! A leader computes its timestamps as the log time after executing `base_index`, plus the time elapsed on its own
//! clock. `base_index` is the leader's commit index when it begins to issue timestamps. The leader does not know the
//! timestamps that another leader issued after that index.
//!
//! Suppose that two leaders have started from the same log time, and that one of them has been running for a long time
//! without followers. If the log then contained batches of both leaders and every timestamp counted, the isolated
//! leader's timestamp would make log time jump. A session registered under the other leader would then be charged for
//! time that passed before the session existed, and could expire too early (H17).
//!
//! So a timestamp counts only if every batch between `base_index` and the timestamp's own batch comes from the
//! timestamp's leader. After an election, the recovered part of the log may mix batches of several earlier leaders. Log
//! time stands still in that part, and resumes with the timestamps of the new leader. A timestamp always counts if its
//! leader is still the leader when it executes the batch.
//!
//! With this rule, the difference in log time between two batches never exceeds the time that passed between their
//! proposals.

use crate::{
    batch::Timestamp,
    ids::{Index, View},
};
use serde::{Deserialize, Serialize};

/// Decides whether a timestamp advances log time. To do so, it remembers the view and index of the last batch that had
/// a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimestampFilter {
    view: View,
    index: Index,
    /// Whether the timestamp of the batch at `index` counted.
    counts: bool,
}

impl TimestampFilter {
    /// The state before the first batch.
    pub const ZERO: TimestampFilter = TimestampFilter { view: View::ZERO, index: Index::ZERO, counts: true };

    /// Records the timestamp of the batch at `index`, and returns whether it counts.
    pub(super) fn observe(&mut self, index: Index, timestamp: &Timestamp) -> bool {
        let counts = if timestamp.view == self.view { self.counts } else { self.index <= timestamp.base_index };
        *self = Self { view: timestamp.view, index, counts };
        counts
    }

    /// Includes this state in the hash of the whole state.
    pub(super) fn hash_with(&self, state: u64) -> u64 {
        let Self { view, index, counts } = *self;
        crate::service::hash_words([state, view.round, u64::from(view.node.0), index.0, u64::from(counts)])
    }
}
