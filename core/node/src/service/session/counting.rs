//! Decides whether a leader's timestamp (*stamp*) may advance log time. Such a stamp is said to *count*.
//!
//! A leader computes its stamps as the log time after executing `base_index`, plus the time elapsed on its own clock.
//! `base_index` is the leader's commit index when it begins to issue stamps. The leader does not know the stamps that
//! another leader issued after that index.
//!
//! Suppose that two leaders have started from the same log time, and that one of them has been running for a long time
//! without followers. If the log then contained batches of both leaders and every stamp counted, the isolated leader's
//! stamp would make log time jump. A session registered under the other leader would then be charged for time that
//! passed before the session existed, and could expire too early (H17).
//!
//! So a stamp counts only if every batch between `base_index` and the stamp's own batch comes from the stamp's leader.
//! After an election, the recovered part of the log may mix batches of several earlier leaders. Log time stands still
//! in that part, and resumes with the stamps of the new leader. A stamp always counts if its leader is still in office
//! when it executes the batch.
//!
//! With this rule, the difference in log time between two batches never exceeds the time that passed between their
//! proposals.

use crate::{
    batch::Timestamp,
    ids::{Index, View},
};
use serde::{Deserialize, Serialize};

/// Decides whether a stamp advances log time. To do so, it remembers the view and index of the last stamped batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimestampFilter {
    view: View,
    index: Index,
    /// Whether the stamp of the batch at `index` counted.
    counts: bool,
}

impl TimestampFilter {
    /// The state before the first batch.
    pub const ZERO: TimestampFilter = TimestampFilter { view: View::ZERO, index: Index::ZERO, counts: true };

    /// Records the stamp of the batch at `index`, and returns whether it counts.
    pub(super) fn counts(&mut self, index: Index, timestamp: &Timestamp) -> bool {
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
