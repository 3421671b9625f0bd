//! Judges members by the measurements: the [`Standing`] of this member and of its peers, and which peers are fastest.

use super::{
    avoidance::AvoidedPeers,
    lag::{Position, Standing},
    thresholds::{CATCHING_UP_ELECTION_TIMEOUTS, REPORT_DELAY_TIMEOUTS, ROUND_TRIP_NOISE_DIVISOR, SILENT_HEARTBEATS},
};
use crate::{
    ids::{Index, NodeId, NodeSet},
    limits::Limits,
    quorum::MEMBERS_MAX,
    replica::{Replica, catch_up::peers::ring_distance, member::Member},
    time::{Nanos, Time},
};

/// The [slowness](Member::ranked_voters) of an avoided peer. It exceeds every measured one.
pub(crate) const AVOIDED: u32 = u32::MAX;

impl Member {
    // ---- Behind.

    /// The standing of this member after its latest input.
    #[inline]
    pub(crate) fn standing(&self) -> Standing {
        self.own_standing.get()
    }

    /// The standing of a member of the configuration, as its leader sees it. A new leader presumes that a member is
    /// current until it has had time to respond.
    pub(crate) fn standing_of(&self, peer: NodeId, now: Time) -> Standing {
        match self.peers.follower(peer) {
            _ if !self.is_responsive(peer, now) => Standing::Silent,
            Some(follower) if follower.state.needs_snapshot => Standing::CatchingUp,
            Some(_) => self.standing_by_report(peer),
            None => Standing::Current,
        }
    }

    /// The standing of `peer` when it last reported its commit index.
    pub(crate) fn standing_by_report(&self, peer: NodeId) -> Standing {
        let report = self.peers.get(peer).and_then(|peer| peer.commit_index);
        report.map_or(Standing::Silent, |(index, reported_at)| self.standing_at(peer, index, reported_at))
    }

    /// The standing of `peer`, if a message that arrived at `time` shows that its log is committed up to `index`.
    pub(crate) fn standing_at(&self, peer: NodeId, index: Index, time: Time) -> Standing {
        let timeouts = self.timeouts();
        let report_delay = self.peers.round_trip(peer) + timeouts.current.times(REPORT_DELAY_TIMEOUTS);
        Standing::of_lag(self.commit_times.lag(index, time - report_delay), timeouts)
    }

    /// Whether a learner has recently connected, or has needed old entries or a snapshot.
    #[inline]
    pub(crate) fn has_lagging_learner(&self, now: Time) -> bool {
        let recent = now - self.options.election_timeout.times(CATCHING_UP_ELECTION_TIMEOUTS);
        let is_lagging = |id| self.peers.get(id).is_some_and(|peer| peer.catching_up_at > recent);
        self.links.learner_ids().iter().any(is_lagging)
    }

    /// Whether a candidate with this commit index would need a snapshot from this member, or more entries than one
    /// `Promise` carries. This is a test of size, because nothing is committed during an election, so every lag grows.
    pub(crate) fn is_far_ahead_of(&self, commit_index: Index) -> bool {
        let Limits { promise_entries, promise_bytes, .. } = self.options.limits;
        let own_commit_index = self.commit_index();
        let bytes = |index| Some(self.log().committed(Index(index).next())?.bytes().len());
        commit_index < own_commit_index.minus(promise_entries as u64).max(self.log().base())
            || (commit_index.0..own_commit_index.0)
                .map(bytes)
                .sum::<Option<usize>>()
                .is_none_or(|bytes| bytes > promise_bytes)
    }

    // ---- Slow.

    /// Whether a member is likely to respond. A delegate sends no heartbeats, so it only checks its link.
    pub(crate) fn is_responsive(&self, peer: NodeId, now: Time) -> bool {
        self.links.is_verified(peer) && (!self.paxos.is_leader() || self.has_heard_follower(peer, now))
    }

    /// Whether this leader has recently heard from the voting disk of `peer`, or is too new to tell.
    pub(crate) fn has_heard_follower(&self, peer: NodeId, now: Time) -> bool {
        let Some(leader) = self.paxos.leader() else { return false };
        let heard_at = self.peers.follower(peer).map_or(leader.elected_at, |follower| follower.heard_at);
        now.since(heard_at) < self.options.heartbeat.times(SILENT_HEARTBEATS) + self.excused_silence(now)
    }

    /// The other voters that are responsive, the fastest first, each with its *slowness*: the base-2 logarithm of how
    /// many times slower it is than the fastest one. So differences below a factor of two are ignored, and so is a
    /// delay that hits all members alike. Ties are ordered by id, starting after this member's, so that different
    /// members prefer different peers.
    pub(crate) fn ranked_voters(
        &self,
        avoided: &AvoidedPeers,
        now: Time,
    ) -> impl Iterator<Item = (u32, NodeId)> + Clone + use<> {
        let voters = self.voters().without(self.id);
        let fastest = voters.iter().filter_map(|id| Some(self.peers.get(id)?.round_trip?.get())).min();
        let mut ranked = [(u32::MAX, u8::MAX, self.id); MEMBERS_MAX];
        let mut count = 0;
        for id in voters.iter().filter(|id| self.is_responsive(*id, now)) {
            let slowness = match fastest {
                _ if avoided.contains(id, now) => AVOIDED,
                Some(fastest) => self.slowness(id, fastest, now),
                None => 0,
            };
            ranked[count] = (slowness, ring_distance(id, self.id), id);
            count += 1;
        }
        ranked[..count].sort_unstable();
        ranked.into_iter().take(count).map(|(slowness, _, id)| (slowness, id))
    }

    fn slowness(&self, id: NodeId, fastest: Nanos, now: Time) -> u32 {
        // A heartbeat that is still unacknowledged shows early that a peer has become slow.
        let unacked = self.peers.get(id).and_then(|peer| peer.unacked_heartbeat).filter(|_| self.paxos.is_leader());
        let unacked_for = unacked.map_or(Nanos::ZERO, |(_, sent_at)| now.since(sent_at));
        let noise = Nanos((self.options.heartbeat.0 / ROUND_TRIP_NOISE_DIVISOR).max(1));
        let round_trip = self.peers.round_trip(id).max(unacked_for);
        ((round_trip + noise).0 / (fastest + noise).0).checked_ilog2().unwrap_or(0)
    }
}

impl Replica {
    /// Called after each input, with the index up to which the node has executed the log.
    #[inline]
    pub(crate) fn update_standing(&mut self, now: Time, applied: Index) {
        let member = &self.member;
        let commit_index = member.paxos.known_commit_index();
        let position = if member.paxos.is_leader() {
            Position::Leader
        } else if let Some(leader) = member.other_leader().filter(|leader| member.links.is_verified(*leader)) {
            Position::Follower {
                highest_chosen: member.paxos.highest_chosen().max(member.peers.commit_index(leader)).max(commit_index),
                needs_snapshot: applied < commit_index && self.catch_up.lacks_state(member),
            }
        } else {
            Position::Leaderless
        };
        let timeouts = member.timeouts();
        self.member.commit_times.record(commit_index, now, timeouts.current);
        let lag = if applied < commit_index { self.member.commit_times.lag(applied, now) } else { Nanos::ZERO };
        self.member.own_standing.update(now, position, applied, lag, timeouts);
    }

    /// The members that a leader reports as [not keeping up](crate::message::Report::lagging).
    pub(crate) fn lagging_members(&self, now: Time) -> NodeSet {
        let member = &self.member;
        let is_lagging = |id: &NodeId| match member.paxos.is_leader() {
            true => member.standing_of(*id, now) != Standing::Current,
            false => !member.is_responsive(*id, now),
        };
        member.other_members().iter().filter(is_lagging).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::tests::cluster, replica::peers::table::FollowerState};
    use alloc::vec::Vec;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const FIT: Option<FollowerState> =
        Some(FollowerState { needs_snapshot: false, is_repairing: false, can_lead: true });

    /// Sends heartbeat `number`, which N1 acknowledges after 20 ms, and N2 after `n2_millis`. Returns the ranking then.
    fn rank_after_heartbeat(member: &mut Member, number: u64, n2_millis: u64) -> Vec<(u32, NodeId)> {
        let sent_at = Time::ZERO + Nanos::secs(100) + Nanos::millis(200 * number);
        member.peers.heartbeat_sent([N1, N2].into_iter().collect(), number, sent_at);
        member.record_heartbeat_ack(N1, number, FIT, sent_at + Nanos::millis(20));
        member.record_heartbeat_ack(N2, number, FIT, sent_at + Nanos::millis(n2_millis));
        member.ranked_voters(&AvoidedPeers::default(), sent_at + Nanos::millis(n2_millis)).collect()
    }

    #[test]
    fn a_slow_acknowledgement_is_remembered_for_a_while() {
        cluster().take(0).with_test_context(|Replica { member, .. }, _| {
            member.peers.forget_followers();
            assert_eq!(rank_after_heartbeat(member, 1, 25), [(0, N1), (0, N2)]);
            assert_eq!(rank_after_heartbeat(member, 2, 180), [(0, N1), (3, N2)]);
            let slowness: Vec<u32> = (3..9).map(|number| rank_after_heartbeat(member, number, 20)[1].0).collect();
            assert_eq!(slowness, [3, 3, 3, 3, 0, 0]);
        });
    }

    #[test]
    fn an_unacknowledged_heartbeat_and_avoidance_lower_the_rank() {
        cluster().take(0).with_test_context(|Replica { member, .. }, _| {
            member.peers.forget_followers();
            rank_after_heartbeat(member, 1, 20);
            let sent_at = member.peers.follower(N1).unwrap().heard_at;
            member.peers.heartbeat_sent(NodeSet::only(N1), 2, sent_at);
            let now = sent_at + Nanos::millis(100);
            let mut avoided = AvoidedPeers::default();
            assert_eq!(Vec::from_iter(member.ranked_voters(&avoided, now)), [(0, N2), (2, N1)]);
            avoided.avoid(N2, now + Nanos(1));
            assert_eq!(Vec::from_iter(member.ranked_voters(&avoided, now)), [(2, N1), (AVOIDED, N2)]);
        });
    }

    #[test]
    fn a_follower_is_silent_after_a_few_heartbeats() {
        cluster().take(0).with_test_context(|Replica { member, .. }, _| {
            let end = member.peers.follower(N1).unwrap().heard_at + member.options.heartbeat.times(SILENT_HEARTBEATS);
            let standings = [end - Nanos(1), end].map(|now| member.standing_of(N1, now));
            assert_eq!(standings, [Standing::Current, Standing::Silent]);
        });
    }

    #[test]
    fn a_learner_counts_as_lagging_only_for_a_while() {
        let mut cluster = cluster();
        let id = NodeId(3);
        let bootstrap = cluster.node(NodeId(0)).unwrap().membership().bootstrapped.unwrap();
        cluster.replace_disk(id, crate::journal::format_to_join(id, 100, &cluster.configuration, bootstrap).unwrap());
        cluster.start(id).unwrap();
        cluster.settle();
        cluster.take(0).with_test_context(|Replica { member, .. }, context| {
            let end = context.now + member.options.election_timeout.times(CATCHING_UP_ELECTION_TIMEOUTS);
            assert_eq!([end - Nanos(1), end].map(|now| member.has_lagging_learner(now)), [true, false]);
        });
    }
}
