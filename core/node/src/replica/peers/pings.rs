//! Measures round trips and syncs, with `Ping` and `Pong`. A leader's heartbeats measure round trips too.
//!
//! A sync in progress counts with the time that it has taken so far, so a timeout grows before it expires. Members ping
//! often while something is slow or stuck, so the timeouts shrink as soon as the cluster is fast again. They ping
//! rarely under load, and never in a fast, idle cluster. A duplicated or reordered `Pong` is ignored.

use super::{
    table::{FollowerState, Pong},
    thresholds::SLOWNESS_MAX_ELECTION_TIMEOUTS,
};
use crate::{
    ids::NodeId,
    interface::Ignored,
    message::{PeerMessage, Ping},
    replica::{
        Replica,
        election::timer::ElectionEvent,
        member::{Member, Role},
        step_context::StepContext,
    },
    time::{Nanos, Time},
};

/// If something is slow, a member pings this many times per election timeout. Otherwise it pings once in this many
/// election timeouts.
const PING_FACTOR: u64 = 4;

impl Member {
    fn slowness_max(&self) -> Nanos {
        self.options.election_timeout.times(SLOWNESS_MAX_ELECTION_TIMEOUTS)
    }

    fn record_round_trip(&mut self, peer: NodeId, round_trip: Nanos, now: Time) {
        let period = self.options.election_timeout;
        self.peers.entry(peer).round_trip.get_or_insert_default().record(now, period, round_trip);
    }

    /// Records that `peer` has acknowledged heartbeat `number`. `state` is `None` if a later acknowledgement has
    /// overtaken this one, which may then describe a state that the follower no longer has.
    pub(crate) fn record_heartbeat_ack(&mut self, peer: NodeId, number: u64, state: Option<FollowerState>, now: Time) {
        if let Some(round_trip) = self.peers.heartbeat_acked(peer, number, state, now)
            && round_trip <= self.slowness_max()
        {
            self.record_round_trip(peer, round_trip, now);
        }
    }
}

impl Replica {
    /// Updates the timeouts, and pings the members if that is due. `lateness` is how late the retry timer has fired.
    pub(crate) fn measure_pace(&mut self, context: &mut StepContext, lateness: Nanos) {
        let timeout = self.member.options.election_timeout;
        // A late timer shows that this process is being throttled. Round trips would not show that, because processes
        // that are throttled together respond quickly whenever they run. A pause of two election timeouts or more is an
        // outage.
        let is_throttled = (self.member.options.heartbeat..timeout.times(2)).contains(&lateness);
        let pause = if is_throttled { lateness + self.member.retry_interval() } else { Nanos::ZERO };
        self.member.peers.own_pause.record(context.now, timeout.times(2), pause);
        self.measure_own_sync(context);
        let is_slow = self.member.update_timeouts(context.now);
        let uncommitted = Some(self.member.commit_index().next()).filter(|index| *index <= self.member.log().last());
        let is_unchanged = core::mem::replace(&mut self.member.peers.first_uncommitted, uncommitted) == uncommitted;
        let is_stuck = self.member.followed_leader.is_none() || uncommitted.is_some() && is_unchanged;
        let interval = context.now.since(self.member.peers.pinged_at);
        if (is_slow || is_stuck) && interval.times(PING_FACTOR) >= timeout
            || interval >= timeout.times(PING_FACTOR) && self.waiting_connections().next().is_some()
        {
            self.ping_peers(context);
        }
    }

    pub(crate) fn ping_peers(&mut self, context: &mut StepContext) {
        self.member.peers.pinged_at = context.now;
        let is_candidate = matches!(self.member.paxos.role(), Role::Candidate(_));
        let ping = Ping { incarnation: self.member.incarnation, sent: context.now, is_candidate };
        context.send(self.member.links.verified(), PeerMessage::Ping(ping));
    }

    fn measure_own_sync(&mut self, context: &StepContext) {
        let timeout = self.member.options.election_timeout;
        match context.journal.sync_time(context.now, self.member.slowness_max()) {
            Some(sample) => self.member.peers.own_sync.get_or_insert_default().record(context.now, timeout, sample),
            None => self.member.peers.own_sync = None,
        }
    }

    pub(crate) fn ping_received(&mut self, context: &mut StepContext, from: NodeId, ping: Ping) {
        if ping.is_candidate && matches!(self.member.paxos.role(), Role::Follower) {
            self.election.observe(context, ElectionEvent::CandidateContact);
        }
        self.measure_own_sync(context);
        context.send_to(
            from,
            PeerMessage::Pong {
                ping,
                pause: self.member.peers.own_pause.get(),
                sync: self.member.peers.own_sync.map(|sync| sync.get()),
            },
        );
    }

    pub(crate) fn pong_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        ping: Ping,
        pause: Nanos,
        sync: Option<Nanos>,
    ) {
        let round_trip = context.now.since(ping.sent).max(pause);
        let timeout = self.member.options.election_timeout;
        let latest = self.member.peers.get(from).and_then(|peer| peer.pong);
        let is_new = latest.is_none_or(|latest| latest.ping_sent_at < ping.sent);
        let is_own = ping.incarnation == self.member.incarnation && ping.sent <= self.member.peers.pinged_at;
        if !is_new || !is_own || round_trip.max(sync.unwrap_or_default()) > self.member.slowness_max() {
            return context.ignore(Ignored::Unsolicited);
        }
        self.member.record_round_trip(from, context.now.since(ping.sent), context.now);
        // Allow an extra round trip, because one lost packet stalls a TCP connection for about that long.
        let expires_at = context.now + round_trip + timeout.times(2);
        self.member.peers.entry(from).pong = Some(Pong { pause, sync, ping_sent_at: ping.sent, expires_at });
        self.member.update_timeouts(context.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::ConnectionId, message::RequestKey, node::tests::cluster, replica::peers::table::Peers};

    #[test]
    fn a_peer_with_a_very_slow_sync_counts_as_failed() {
        cluster().take(0).with_test_context(|replica, context| {
            let limit = replica.member.slowness_max();
            let ping = Ping { incarnation: replica.member.incarnation, sent: context.now, is_candidate: false };
            for (sync, is_measured) in [(limit, true), (limit + Nanos(1), false)] {
                replica.member.peers = Peers::default();
                replica.member.peers.pinged_at = context.now;
                replica.pong_received(context, NodeId(1), ping, Nanos::ZERO, Some(sync));
                assert_eq!(replica.member.peers.entry(NodeId(1)).pong.is_some(), is_measured);
            }
        });
    }

    #[test]
    fn only_the_oldest_reads_of_a_slow_cluster_count_as_pending() {
        let mut node = cluster().take(0);
        (1..=257).for_each(|tag| assert!(node.request_read(tag).is_empty()));
        node.with_test_context(|replica, _| {
            replica.member.peers.quorum_pace.sync = replica.member.options.election_timeout;
            assert_eq!([256, 257].map(|tag| replica.is_pending(ConnectionId(1), RequestKey::Tag(tag))), [true, false]);
        });
    }
}
