//! Measures round trips and syncs (`Ping`, `Pong`), and derives the timeouts from them.
//!
//! The *pace* of a member is its round-trip time from this member, and the duration of its syncs. A sync in progress
//! counts with the time that it has taken so far, so a timeout grows before it expires. The timeouts follow the fastest
//! members that contain a quorum of each phase. So one slow member does not slow down the others, and a slow leader is
//! replaced only if a quorum is measurably faster.
//!
//! Members ping often while something is slow or stuck, so the timeouts shrink as soon as the cluster is fast again.
//! They ping rarely under load, and never in a fast, idle cluster.
//!
//! # Why it is safe
//! A measurement changes only timeouts, and the safety of votes, reads and leases does not depend on those. No
//! measurement is stored on disk. A duplicated or reordered `Pong` is ignored. If all pongs are lost, the timeouts
//! return to `election_timeout`.

use super::{
    peer_paces::Pace,
    timer::{BULK_GRACE_TIMEOUTS, ElectionEvent},
};
use crate::{
    ids::{NodeId, NodeSet},
    interface::Ignored,
    message::{PeerMessage, Ping},
    quorum::QuorumSystem,
    replica::{
        Replica,
        member::{Member, Role},
        step_context::StepContext,
    },
    time::{Nanos, Time},
};
use alloc::vec::Vec;

/// A round trip or a sync that takes more than this many election timeouts counts as a failure, not as slowness. The
/// limit is high because the log and the identity record share a disk, so a sync of 5 s may first have to wait for
/// another one.
const SLOWNESS_MAX: u64 = 24;
/// If something is slow, a member pings this many times per election timeout. Otherwise it pings once in this many
/// election timeouts.
const PING_FACTOR: u64 = 4;

/// The pace of the fastest members that contain a quorum of each phase, or of all `members` if they do not contain
/// both. It is zero if they lack a phase 2 quorum, because then no wait would be long enough to commit.
fn quorum_pace(mut members: Vec<(NodeId, Pace)>, quorums: &QuorumSystem) -> Pace {
    members.sort_by_key(|(_, pace)| pace.vote_timeout());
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

impl Member {
    /// How long a peer may be silent. A response needs no sync, so slow disks do not delay the detection of a dead
    /// leader.
    pub(crate) fn response_timeout(&self) -> Nanos {
        self.options.election_timeout.max(self.paces.quorum.response_timeout())
    }

    /// How long a quorum may take to make a vote durable.
    pub(super) fn vote_timeout(&self) -> Nanos {
        self.options.election_timeout.max(self.paces.quorum.vote_timeout())
    }

    /// How long bulk data counts as contact with a peer.
    pub(crate) fn bulk_grace_period(&self) -> Nanos {
        self.options.election_timeout.times(BULK_GRACE_TIMEOUTS)
    }

    /// How long to wait for work that needs peers and their disks. At least `election_timeout`.
    pub fn timeout(&self) -> Nanos {
        // The leader may be further away than the fastest quorum.
        let leader = self.followed_leader.and_then(|leader| self.paces.peers.get(&leader));
        self.vote_timeout().max(leader.map_or(Nanos::ZERO, |leader| leader.delay().times(2)))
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
        self.member.paces.own_pause.record(context.now, timeout.times(2), pause);
        self.measure_own_sync(context);
        let is_slow = self.update_timeouts(context.now);
        let uncommitted = Some(self.member.commit_index().next()).filter(|index| *index <= self.member.log().last());
        let is_unchanged = core::mem::replace(&mut self.member.paces.first_uncommitted, uncommitted) == uncommitted;
        let is_stuck = self.member.followed_leader.is_none() || uncommitted.is_some() && is_unchanged;
        let interval = context.now.since(self.member.paces.pinged_at);
        if (is_slow || is_stuck) && interval.times(PING_FACTOR) >= timeout
            || interval >= timeout.times(PING_FACTOR) && self.waiting_connections().next().is_some()
        {
            self.ping_peers(context);
        }
    }

    pub(crate) fn ping_peers(&mut self, context: &mut StepContext) {
        self.member.paces.pinged_at = context.now;
        let is_candidate = matches!(self.member.paxos.role(), Role::Candidate(_));
        let ping = Ping { incarnation: self.member.incarnation, sent: context.now, is_candidate };
        context.send(self.member.links.verified(), PeerMessage::Ping(ping));
    }

    fn measure_own_sync(&mut self, context: &StepContext) {
        let timeout = self.member.options.election_timeout;
        match context.journal.sync_time(context.now, timeout.times(SLOWNESS_MAX)) {
            Some(sample) => self.member.paces.own_sync.get_or_insert_default().record(context.now, timeout, sample),
            None => self.member.paces.own_sync = None,
        }
    }

    /// Recomputes the pace of the fastest quorum. Returns whether any member is too slow for `election_timeout`.
    fn update_timeouts(&mut self, now: Time) -> bool {
        self.member.paces.peers.retain(|_, peer| now < peer.expires_at);
        let voters = if self.member.votes() { self.member.reachable() } else { self.member.links.verified() };
        let voters = voters.difference(self.member.quorums().readers().without(self.member.id));
        let working = || self.member.paces.working_members(self.member.id).filter(|(id, _)| voters.contains(*id));
        let is_slow = working().any(|(_, pace)| pace.vote_timeout() > self.member.options.election_timeout);
        let pace = is_slow.then(|| quorum_pace(working().collect(), self.member.quorums()));
        self.member.paces.quorum = pace.unwrap_or_default();
        is_slow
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
                pause: self.member.paces.own_pause.get(),
                sync: self.member.paces.own_sync.map(|sync| sync.get()),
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
        let is_new = self.member.paces.peers.get(&from).is_none_or(|peer| peer.acked_ping_sent_at < ping.sent);
        let is_own = ping.incarnation == self.member.incarnation && ping.sent <= self.member.paces.pinged_at;
        if !is_new || !is_own || round_trip.max(sync.unwrap_or_default()) > timeout.times(SLOWNESS_MAX) {
            return context.ignore(Ignored::Unsolicited);
        }
        let peer = self.member.paces.peers.entry(from).or_default();
        peer.round_trip.record(context.now, timeout, context.now.since(ping.sent));
        peer.pause = pause;
        peer.sync = sync;
        peer.acked_ping_sent_at = ping.sent;
        // Allow an extra round trip, because one lost packet stalls a TCP connection for about that long.
        peer.expires_at = context.now + round_trip + timeout.times(2);
        self.update_timeouts(context.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::ConnectionId, message::RequestKey, node::tests::cluster, replica::election::peer_paces::Paces};

    #[test]
    fn a_peer_with_a_very_slow_sync_counts_as_failed() {
        cluster().take(0).with_test_context(|replica, context| {
            let limit = replica.member.options.election_timeout.times(SLOWNESS_MAX);
            let ping = Ping { incarnation: replica.member.incarnation, sent: context.now, is_candidate: false };
            for (sync, is_measured) in [(limit, true), (limit + Nanos(1), false)] {
                replica.member.paces = Paces { pinged_at: context.now, ..Paces::default() };
                replica.pong_received(context, NodeId(1), ping, Nanos::ZERO, Some(sync));
                assert_eq!(replica.member.paces.peers.contains_key(&NodeId(1)), is_measured);
            }
        });
    }

    #[test]
    fn only_the_oldest_reads_of_a_slow_cluster_count_as_pending() {
        let mut node = cluster().take(0);
        (1..=257).for_each(|tag| assert!(node.request_read(tag).is_empty()));
        node.with_test_context(|replica, _| {
            replica.member.paces.quorum.sync = replica.member.options.election_timeout;
            assert_eq!([256, 257].map(|tag| replica.is_pending(ConnectionId(1), RequestKey::Tag(tag))), [true, false]);
        });
    }
}
