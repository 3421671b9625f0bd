//! The state of a leader in its view.

use super::flow::{
    control::{ControlEntry, ControlQueue},
    log_clock::LogClock,
};
use crate::{
    batch::{Batch, Timestamp},
    configuration::capacity::Capacities,
    ids::{Incarnation, Index, NodeId, View},
    time::{
        Time,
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
    pub(super) heartbeat_sent_at: Time,
    pub(super) heartbeat_postponed_at: Option<Time>,
    pub(super) next_heartbeat_at: Time,
    /// The number of the latest heartbeat that each follower has acknowledged.
    pub(super) acks: BTreeMap<NodeId, u64>,
    /// The nonce of each follower's latest forwarded message. Two kinds of message are tracked separately: the `bool`
    /// in the key is false for ordinary commands, and true for urgent commands and configuration changes.
    /// Each process of a learner is tracked separately too: see [`super::membership::sender_incarnation::as_learner`].
    pub(super) last_forward_nonces: BTreeMap<(NodeId, Option<Incarnation>, bool), (Incarnation, u64)>,
    pub(super) control: ControlQueue,
    /// Set while this leader's disk is stalled and the others cannot commit without it. The leader then rejects
    /// commands.
    pub(super) is_disk_stalled: bool,
    /// Whether a [skip entry](Batch::skip) has been queued in this view.
    pub(super) has_skipped: bool,
    /// The capacities in force at the end of this leader's log. Known once the window is open.
    pub(super) capacities: Capacities,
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
}

impl Leader {
    pub(super) fn new(view: View, was_elected_by_phase2_quorum: bool, now: Time) -> Self {
        Self { view, elected_at: now, was_elected_by_phase2_quorum, ..Self::default() }
    }

    /// The capacities that will be in force once the queued ones are proposed.
    pub(super) fn latest_capacities(&self) -> &Capacities {
        self.control.capacities().unwrap_or(&self.capacities)
    }

    /// Takes the first control entry, and returns its batch for `index`.
    pub(super) fn take_control_batch(&mut self, index: Index, now: Time) -> Batch {
        match self.control.take_first(now) {
            Some(ControlEntry::Batch(batch)) => batch,
            Some(ControlEntry::Capacities(capacities)) => {
                self.capacities = capacities;
                Batch::capacities(self.timestamp(now), &self.capacities)
            }
            Some(ControlEntry::Requests(requests)) => requests.batch(index, self.timestamp(now)),
            Some(ControlEntry::AnyUntil(_) | ControlEntry::Any) | None => unreachable!("no control entry is ready"),
        }
    }

    /// Issues log time for a batch proposed now.
    pub(super) fn timestamp(&mut self, now: Time) -> Timestamp {
        Timestamp {
            time: self.clock.timestamp(now),
            view: self.view,
            base_index: self.timestamp_base_index,
            wall_clock_time: self.wall_clock_time.map_or(UnixTime::UNKNOWN, |cluster_time| cluster_time.time),
            has_clock_stepped: self.control.take_clock_step(),
        }
    }
}
