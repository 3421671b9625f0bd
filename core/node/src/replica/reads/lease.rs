//! Leader leases: a leader serves reads without contacting its peers, for a bounded time after a phase 2 quorum has
//! acknowledged its heartbeat. Leases are off by default, because they are the only feature whose safety depends on
//! clocks. They rely on the bound [`Lease::clock_error_ppm`](crate::configuration::Lease).
//!
//! # The rules
//! 1. A member that acknowledges a heartbeat *grants* a lease to the sender: for the lease's duration, the member
//!    promises only views of that sender. The member measures the duration on its own clock, from when it received the
//!    heartbeat. In that time it responds to no other node's `Prepare`, supports no other node's pre-vote, and starts
//!    no candidacy.
//! 2. A member that has just started may have granted a lease before the restart, and does not know to whom. So it
//!    promises no new view until one lease duration has passed since its start.
//! 3. A leader holds a lease once its window is open (it has committed and applied the batches that it recovered), and
//!    a phase 2 quorum (counting the leader) has acknowledged a heartbeat. It then serves reads alone for
//!    [`Lease::safe_duration`](crate::configuration::Lease::safe_duration), measured on its own clock from when it
//!    *sent* the heartbeat. It records a read index, as for other leader reads, and the read waits until that index is
//!    applied.
//! 4. A leader that transfers its leadership releases its leases, after it has stopped leading
//!    ([`crate::replica::election::transfer`]).
//!
//! # Why this is linearizable
//! The leader checks its clock once per read, after the read has arrived. **Claim**: while a lease of view v is valid,
//! the members that have promised a view above v contain no phase 1 quorum. So every batch that is chosen at the time
//! of the check was chosen in v or recovered by v's leader, and is not above the read index. If the leader uses
//! delegates, the read index is the highest proposed index, because a delegate may know before the leader that a batch
//! is chosen. Waiting for the index to be applied delays the read, but does not make its result stale.
//!
//! Suppose the claim is wrong, and take the first point in time at which those members contain a phase 1 quorum. That
//! quorum intersects the phase 2 quorum that acknowledged the heartbeat. (Phase 1 quorums need not intersect each
//! other, but each intersects every phase 2 quorum.) Take a member m of both quorums, and its first promise above v.
//! Member m acknowledged the heartbeat before that promise, because afterwards it would have rejected the heartbeat. If
//! m is the leader of v, or promised a later view of that leader, then v has no leader any more, and the lease of v is
//! void. Otherwise rule 1 delayed m's promise, for these reasons:
//! - Member m made the promise by responding to a `Prepare`, or by starting a candidacy itself. The only other way is
//!   to follow the leader of a higher view, which a grant does not prevent. But there was no such leader yet, because
//!   leading takes the promises of a phase 1 quorum.
//! - Member m remembers only its last grant, but between the acknowledgement and the promise it acknowledged heartbeats
//!   of v only. If it crashed in between, rule 2 applies.
//! - The grant had not been released. Only the leader of v releases the grant, and only after it has stopped leading.
//!   Member m accepts the release only while v is its highest promise, so a release cannot end a grant to a later view.
//!
//! So the whole duration passed on m's clock between receiving the heartbeat and promising a view above v. The
//! heartbeat was received after it was sent. By the bound on clock errors, more than the safe duration has then passed
//! on the leader's clock, so its lease was over: a contradiction. A member that acknowledged a later heartbeat counts
//! for an earlier one too, because its grant began later still.
//!
//! - *Crashes*: an acknowledgement implies a durable promise of v; the grant itself is in memory only. A leader that
//!   restarts leads none of its earlier views, and rule 2 binds it too.
//! - *Pauses*: a driver reads its clock after input has arrived, and the clock advances while the process or machine is
//!   suspended. A suspended leader finds its lease expired. A read that is evaluated late, or whose reply leaves late,
//!   still shows a state at least as new as the one required when the lease was checked. A suspended follower times its
//!   grant from when it read its clock, which is after the heartbeat was sent.
//! - *Late, lost and repeated messages*: acknowledgements carry the view and the heartbeat, and a heartbeat is timed
//!   from when it was sent. A heartbeat received late or twice only binds the member for longer than necessary.
//! - *A leader that moves to a higher view* does not lead until a phase 1 quorum has promised the new view, and it
//!   relies on nothing granted to the old one. Its followers may promise the new view at once, because their grants are
//!   to the same leader.
//! - *A leader that installs a snapshot*, or that a later view has overtaken, steps down first. Reads that its lease
//!   has confirmed, and that still wait for their index, are then rejected like all other reads.
//! - *Quorum reads* query a phase 1 quorum. They need no lease, and no lease hinders them. A quorum read that falls
//!   back to a leader read checks the lease at the time of the fallback, not at its arrival.
//! - *Clocks* have a limited resolution, and a driver makes each reading strictly later than the one before. So the
//!   time that the node sees may be ahead of the actual clock, by less than the transit time of a message.
//!
//! # What it costs
//! After a leader dies, no other is elected until the dead leader's lease has expired. If an election needs a member
//! that has just started, it also waits until that member has run for one lease duration. A leadership transfer has no
//! additional cost, because the leader releases its leases. A member that misses the release responds to the
//! successor's repeated `Prepare` once its own grant has expired.

use super::Reads;
use crate::{ids::NodeId, replica::member::Member, time::Time};
use alloc::collections::VecDeque;

/// The lease that this member has granted.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseGrants {
    /// When this incarnation started. The grants of earlier incarnations are unknown. `None` once the member has
    /// entered a new epoch, because no earlier incarnation has granted anything in that epoch.
    started_at: Option<Time>,
    /// The sender of the last heartbeat received, and when it arrived.
    last: Option<(NodeId, Time)>,
}

impl LeaseGrants {
    pub(super) fn new(started_at: Time) -> Self {
        Self { started_at: Some(started_at), last: None }
    }
}

/// The lease that a leader holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderLease {
    /// The heartbeats that no phase 2 quorum has acknowledged yet, and when they were sent.
    heartbeats: VecDeque<(u64, Time)>,
    /// When the leader sent the last heartbeat that a phase 2 quorum has acknowledged.
    since: Option<Time>,
}

impl LeaderLease {
    /// Records that a heartbeat is being sent.
    pub(super) fn heartbeat_sent(&mut self, number: u64, now: Time) {
        self.heartbeats.push_back((number, now));
    }

    pub(super) fn unacknowledged(&self) -> usize {
        self.heartbeats.len()
    }

    /// Renews the lease from the latest heartbeat that a quorum has acknowledged by now. A member that acknowledged one
    /// heartbeat counts for all earlier ones. `is_acknowledged` tells whether a phase 2 quorum has acknowledged a
    /// heartbeat.
    pub(super) fn renew(&mut self, is_acknowledged: impl Fn(u64) -> bool) {
        while let Some((_, sent_at)) = self.heartbeats.pop_front_if(|(number, _)| is_acknowledged(*number)) {
            self.since = Some(sent_at);
        }
    }

    pub(super) fn since(&self) -> Option<Time> {
        self.since
    }
}

impl Reads {
    /// Grants a lease to `leader`, whose heartbeat is about to be acknowledged.
    pub(crate) fn grant(&mut self, leader: NodeId, now: Time) {
        self.grants.last = Some((leader, now));
    }

    /// Ends the grant to `leader`, because that leader has released its lease.
    pub(crate) fn release(&mut self, leader: NodeId) {
        self.grants.last.take_if(|(grantee, _)| *grantee == leader);
    }

    /// Drops all grants, because a lease is valid only within its epoch.
    pub(crate) fn enter_epoch(&mut self) {
        self.grants = LeaseGrants::default();
    }

    /// The time before which this node must not promise a view of `candidate`, because another leader may hold a lease.
    pub(crate) fn promise_blocked_until(&self, member: &Member, candidate: NodeId) -> Time {
        let Some(lease) = member.paxos.configuration().lease() else { return Time::ZERO };
        let granted = self.grants.last.filter(|(leader, _)| *leader != candidate).map(|(_, granted_at)| granted_at);
        granted.max(self.grants.started_at).map_or(Time::ZERO, |granted_at| granted_at + lease.duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_the_sending_of_the_last_heartbeat_that_a_quorum_has_acknowledged() {
        let mut lease = LeaderLease::default();
        (1..=3).for_each(|number| lease.heartbeat_sent(number, Time(10 * number)));
        lease.renew(|_| false);
        assert_eq!(lease.since, None);
        lease.renew(|number| number <= 2);
        assert_eq!((lease.since, lease.unacknowledged()), (Some(Time(20)), 1));
    }
}
