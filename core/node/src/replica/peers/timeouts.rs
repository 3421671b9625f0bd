//! How long a member waits for its peers.
//!
//! The timeouts follow the fastest members that contain a quorum of each phase. So one slow member does not slow down
//! the others, and a slow leader is replaced only if a quorum is measurably faster. If all pongs are lost, the timeouts
//! return to `election_timeout`.

use super::{
    lag::Timeouts,
    table::Pace,
    thresholds::{AFTER_POSTPONEMENT_HEARTBEATS, OVERDUE_PERCENT, POSTPONEMENT_MAX_HEARTBEATS},
};
use crate::{
    ids::{NodeId, NodeSet},
    quorum::{MEMBERS_MAX, QuorumSystem},
    replica::member::Member,
    time::{Nanos, Time},
};
use alloc::vec::Vec;

/// The pace of the fastest members that contain a quorum of each phase, or of all `members` if they do not contain
/// both. It is zero if they lack a phase 2 quorum, because then no wait would be long enough to commit.
fn quorum_pace(mut members: Vec<(NodeId, Pace)>, quorums: &QuorumSystem) -> Pace {
    members.sort_by_key(|(_, pace)| pace.vote_time());
    let mut fastest = NodeSet::EMPTY;
    let mut pace = Pace::default();
    for (id, Pace { round_trip, sync }) in members {
        fastest.insert(id);
        pace = Pace { round_trip: pace.round_trip.max(round_trip), sync: pace.sync.max(sync) };
        if quorums.has_phase1_quorum(fastest) && quorums.has_phase2_quorum(fastest) {
            break;
        }
    }
    if quorums.has_phase2_quorum(fastest) { pace } else { Pace::default() }
}

/// When a response that may need `time` is overdue.
fn overdue_after(time: Nanos) -> Nanos {
    Nanos(time.times(OVERDUE_PERCENT).0 / 100)
}

impl Member {
    /// How long a peer may be silent. A response needs no sync, so slow disks do not delay the detection of a dead
    /// leader.
    pub(crate) fn response_timeout(&self) -> Nanos {
        self.options.election_timeout.max(self.peers.quorum_pace.round_trip.times(2))
    }

    /// How long a quorum may take to make a vote durable.
    pub(crate) fn vote_timeout(&self) -> Nanos {
        self.options.election_timeout.max(self.peers.quorum_pace.vote_time().times(2))
    }

    /// How long to wait for work that needs peers and their disks. At least `election_timeout`.
    pub fn timeout(&self) -> Nanos {
        // The leader may be further away than the fastest quorum.
        let leader = self.followed_leader.and_then(|leader| self.peers.get(leader));
        let leader_delay = leader.and_then(|leader| Some(leader.pong?.pause.max(leader.round_trip())));
        self.vote_timeout().max(leader_delay.map_or(Nanos::ZERO, |delay| delay.times(2)))
    }

    pub(super) fn timeouts(&self) -> Timeouts {
        Timeouts { current: self.timeout(), election: self.options.election_timeout }
    }

    /// How long a response of `peer` that needs no sync may take. The measurement may be old, so the timeout limits it.
    pub(crate) fn response_time_max(&self, peer: NodeId) -> Nanos {
        overdue_after(self.peers.round_trip(peer)).min(self.timeout())
    }

    /// How long to wait for the response of `peer` before a request is repeated, or goes to another peer.
    pub(crate) fn retry_timeout(&self, peer: NodeId) -> Nanos {
        self.retry_interval().max(self.response_time_max(peer))
    }

    /// How long the fastest phase 2 quorum may take to accept a proposal of this member. The timeout limits it, because
    /// followers give up on a leader that commits nothing.
    pub(crate) fn acceptance_time_max(&self) -> Nanos {
        let own_sync = self.peers.own_sync.unwrap_or_default().get();
        let mut vote_times = [(Nanos::ZERO, self.id); MEMBERS_MAX];
        let voters = self.voters().intersection(self.reachable());
        for (slot, id) in vote_times.iter_mut().zip(voters.iter()) {
            // Pings are rare while nothing is slow, and members usually have similar disks.
            let sync = self.peers.get(id).and_then(|peer| peer.pong?.sync).unwrap_or(own_sync);
            *slot = (Pace { round_trip: self.peers.round_trip(id), sync }.vote_time(), id);
        }
        let vote_times = &mut vote_times[..voters.len()];
        vote_times.sort_unstable();
        let mut fastest = NodeSet::EMPTY;
        let completes_quorum = |(_, id): &&(Nanos, NodeId)| {
            fastest.insert(*id);
            self.quorums().has_phase2_quorum(fastest)
        };
        let vote_time = vote_times.iter().find(completes_quorum).map_or(Nanos::ZERO, |(time, _)| *time);
        overdue_after(vote_time).min(self.vote_timeout())
    }

    /// The longest time between two heartbeats of a busy leader.
    pub(crate) fn heartbeat_gap_max(&self) -> Nanos {
        let heartbeat = self.options.heartbeat;
        let spare = self.options.election_timeout.0.saturating_sub(heartbeat.times(AFTER_POSTPONEMENT_HEARTBEATS).0);
        Nanos(spare).clamp(heartbeat, heartbeat.times(POSTPONEMENT_MAX_HEARTBEATS))
    }

    /// How much longer than usual followers may be silent, because this leader has recently postponed a heartbeat.
    pub(crate) fn excused_silence(&self, now: Time) -> Nanos {
        let gap = self.heartbeat_gap_max();
        let postponed_at = self.paxos.leader().and_then(|leader| leader.heartbeat_postponed_at);
        let is_recent = postponed_at.is_some_and(|time| now.since(time) < self.response_timeout() + gap);
        if is_recent { Nanos(gap.0 - self.options.heartbeat.0) } else { Nanos::ZERO }
    }

    /// Whether a linked member should have acknowledged a heartbeat by now.
    pub(crate) fn has_overdue_heartbeat(&self, now: Time) -> bool {
        let is_overdue = |id| {
            let unacked = self.peers.get(id).and_then(|peer| peer.unacked_heartbeat);
            unacked.is_some_and(|(_, sent_at)| now.since(sent_at) > self.response_time_max(id))
        };
        self.links.verified().iter().any(is_overdue)
    }

    /// Recomputes the pace of the fastest quorum. Returns whether any member is too slow for `election_timeout`.
    pub(super) fn update_timeouts(&mut self, now: Time) -> bool {
        self.peers.drop_expired_pongs(now);
        let voters = if self.votes() { self.reachable() } else { self.links.verified() };
        let voters = voters.difference(self.quorums().readers().without(self.id));
        let working = || self.peers.working_members(self.id).filter(|(id, _)| voters.contains(*id));
        let is_slow = working().any(|(_, pace)| pace.vote_time().times(2) > self.options.election_timeout);
        let pace = is_slow.then(|| quorum_pace(working().collect(), self.quorums()));
        self.peers.quorum_pace = pace.unwrap_or_default();
        is_slow
    }
}
