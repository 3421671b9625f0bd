//! The state of a leader in its view.

use super::flow::log_clock::LogClock;
use crate::{
    batch::{Batch, Timestamp},
    configuration::capacity::Capacities,
    ids::{Incarnation, Index, NodeId, View},
    time::{
        Nanos, Time,
        unix_time::{ClusterTime, UnixTime},
    },
};
use alloc::collections::BTreeMap;

/// State that only a leader has.
#[derive(Clone, Debug, Default)]
pub struct Leader {
    pub(super) view: View,
    /// When this node became the leader.
    pub(super) elected_at: Time,
    /// Whether the members that had promised by `elected_at` contain a phase 2 quorum.
    pub(super) was_elected_by_phase2_quorum: bool,
    /// The number of the last heartbeat sent.
    pub(super) last_heartbeat: u64,
    pub(super) next_heartbeat_at: Time,
    pub(super) acks: BTreeMap<NodeId, Ack>,
    /// The nonce of each follower's latest forwarded message. Two kinds of message are tracked separately: the `bool`
    /// in the key is false for ordinary commands, and true for urgent commands and configuration changes.
    /// Each process of a learner is tracked separately too: see [`super::membership::sender_incarnation::as_learner`].
    pub(super) last_forward_nonces: BTreeMap<(NodeId, Option<Incarnation>, bool), (Incarnation, u64)>,
    /// The leader fills the log up to this index, with empty batches if no requests wait. For example, a replica may
    /// need these indexes to be committed before it can complete the repair of its log.
    pub(super) fill_until: Index,
    /// Set while this leader's disk is stalled and the others cannot commit without it. The leader then rejects
    /// commands.
    pub(super) is_disk_stalled: bool,
    /// A start entry or a skip entry, to be proposed before the window opens.
    pub(super) start_batch: Option<Batch>,
    /// Whether a [skip entry](Batch::skip) has been the `start_batch` in this view.
    pub(super) has_skipped: bool,
    /// When this leader may propose a raise of the revision again, in case the last one was rejected when executed.
    pub(super) next_revision_raise_at: Time,
    /// A change of the configuration, to be proposed next.
    pub(super) pending_change: Option<Batch>,
    /// The capacities in force at the end of this leader's log. Known once the window is open.
    pub(super) capacities: Capacities,
    /// Changed capacities, to be proposed before any request.
    pub(super) pending_capacities: Option<Capacities>,
    /// The size of the service's state. A new voter must have enough memory for it.
    pub(super) state_bytes: u64,
    /// The member that takes over the leadership. While it is set, nothing new is proposed.
    pub(super) successor: Option<NodeId>,
    /// The source of log time. It starts to run when the window opens.
    pub(super) clock: LogClock,
    /// The commit index when this leader began to issue log time.
    pub(super) timestamp_base_index: Index,
    /// The time of day for the next batches.
    pub(super) wall_clock_time: Option<ClusterTime>,
    /// Whether the next batch must report that the time of day has jumped.
    pub(super) has_clock_stepped: bool,
    /// Two earlier values of the commit index with their times, sampled at least an election timeout apart.
    commit_index_samples: [Option<(Index, Time)>; 2],
}

/// The last heartbeat acknowledgement of one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ack {
    /// The number of the acknowledged heartbeat.
    pub(super) number: u64,
    /// When the acknowledgement arrived.
    pub(super) received_at: Time,
    /// When the leader last heard from the follower: the arrival of this acknowledgement, or of later bulk data.
    pub(super) last_contact_at: Time,
    /// Whether the follower waits for a snapshot, and so cannot lead.
    pub(super) lacks_state: bool,
    /// Whether the follower lacks its state, or any part of its log.
    pub(super) is_repairing: bool,
    /// Whether the follower would take over now.
    pub(super) can_lead: bool,
    pub(super) reported_commit_index: Index,
}

impl Leader {
    pub(super) fn new(view: View, was_elected_by_phase2_quorum: bool, now: Time) -> Self {
        Self { view, elected_at: now, was_elected_by_phase2_quorum, ..Self::default() }
    }

    /// Samples the commit index, unless the last sample is more recent than `interval`.
    pub(super) fn sample_commit_index(&mut self, commit_index: Index, now: Time, interval: Nanos) {
        let [_, last] = self.commit_index_samples;
        if last.is_none_or(|(_, sampled_at)| now.since(sampled_at) >= interval) {
            self.commit_index_samples = [last, Some((commit_index, now))];
        }
    }

    /// Whether there is a sample of the commit index that is at least an election timeout old.
    pub(super) fn has_commit_index_sample(&self) -> bool {
        self.commit_index_samples[0].is_some()
    }

    /// The commit index as it was at least an election timeout ago.
    pub(super) fn earlier_commit_index(&self) -> Option<Index> {
        self.commit_index_samples[0].map(|(committed, _)| committed)
    }

    /// Like [`Self::earlier_commit_index`], but for a new leader it returns the commit index at its election.
    pub(super) fn oldest_commit_index_sample(&self) -> Option<Index> {
        self.commit_index_samples[0].or(self.commit_index_samples[1]).map(|(committed, _)| committed)
    }

    /// Whether `index` was committed at least an election timeout ago.
    pub(super) fn committed_a_timeout_ago(&self, index: Index) -> bool {
        self.earlier_commit_index().is_some_and(|committed| index <= committed)
    }

    /// Raises the field `fill_until` to `until`, if that is higher.
    pub(super) fn raise_fill_until(&mut self, until: Option<Index>) {
        self.fill_until = self.fill_until.max(until.unwrap_or(Index::ZERO));
    }

    /// Issues log time for a batch proposed now.
    pub(super) fn timestamp(&mut self, now: Time) -> Timestamp {
        Timestamp {
            time: self.clock.timestamp(now),
            view: self.view,
            base_index: self.timestamp_base_index,
            wall_clock_time: self.wall_clock_time.map_or(UnixTime::UNKNOWN, |cluster_time| cluster_time.time),
            has_clock_stepped: core::mem::take(&mut self.has_clock_stepped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_commit_index_is_at_least_one_interval_old() {
        let mut leader = Leader::new(View::ZERO, true, Time::ZERO);
        // Each sample uses the time as its commit index, so `expected` shows when the sample was taken.
        for (now, expected) in [(5, None), (14, None), (15, Some(5)), (24, Some(5)), (25, Some(15))] {
            leader.sample_commit_index(Index(now), Time(now), Nanos(10));
            assert_eq!(
                (leader.earlier_commit_index(), leader.has_commit_index_sample()),
                (expected.map(Index), expected.is_some())
            );
        }
        assert!(leader.committed_a_timeout_ago(Index(15)) && !leader.committed_a_timeout_ago(Index(16)));
    }
}
