//! Tracks whether this member can serve the requests that need the leader: writes and linearizable reads.
//!
//! A follower responds to such a request only after it has applied the log up to the request's index. So a follower
//! that is far behind cannot respond in time, although it has a leader. If it forwarded a write anyway, the client
//! would time out without knowing whether the write was executed. The follower therefore rejects the request before
//! forwarding it, and names the leader. The client can then safely retry at another member.
//!
//! A follower that is merely [lagging](Unavailable::Lagging) makes two exceptions, because its client may be unable to
//! reach any other member. It forwards writes for as long as their responses are slow, but not too slow for a typical
//! client. It always forwards renewals of leases and sessions, because a late response may still keep a lease alive.
//!
//! # Why it is safe
//! Nothing here affects what is proposed or chosen. A request that is rejected with [`Rejection::NotLeader`] has never
//! left this member, so it is never executed. A request that was already forwarded gets [`Rejection::Deposed`], which
//! means that its outcome is unknown. The client retries it in the same session, which executes it at most once.

use super::Node;
use crate::{
    batch::Command,
    ids::{Index, NodeId},
    interface::Output,
    message::{PeerMessage, Rejection},
    replica::flow::admission::Request,
    service::Service,
    time::{Nanos, Time},
};
use alloc::vec::Vec;

/// The reason why a member cannot serve writes and linearizable reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unavailable {
    /// The member has no leader, and has not served at any time since it started.
    Starting,
    /// The member has lost its leader. Either an election is in progress, or the member is cut off from a quorum.
    NoLeader,
    /// The member has a leader, but has not caught up since it started, was cut off, or needed a snapshot.
    CatchingUp,
    /// The member had caught up, but now takes longer than its timeout to apply committed entries.
    Lagging,
}

/// A period in which a member cannot serve writes and linearizable reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unavailability {
    /// The current reason. It may change during the period.
    pub reason: Unavailable,
    /// When the period began, on the member's clock.
    pub since: Time,
    /// Whether the member knows of committed entries that it has not applied. This distinguishes a member that has only
    /// lost its leader from one that has fallen behind as well.
    pub has_backlog: bool,
}

/// How a member's applied index compares with the commit index that the member knows of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ApplyProgress {
    /// The member has just applied a commit index in time.
    InTime,
    /// Committed entries wait to be applied, but not for longer than the timeout.
    Pending,
    /// A read would time out.
    Late,
    /// The client of a write would probably time out as well.
    VeryLate,
}

/// What a member knows about itself after an input.
#[derive(Clone, Copy, Debug)]
enum MemberState {
    Leaderless { progress: ApplyProgress },
    Leader,
    Follower { progress: ApplyProgress, needs_snapshot: bool },
}

#[derive(Clone, Debug)]
pub(super) struct Availability {
    current: Option<Unavailability>,
    has_served: bool,
    /// Whether the member may have missed a long part of the log. It then has to show that it is up to date, instead of
    /// being presumed up to date until it is late.
    must_catch_up: bool,
    is_very_late: bool,
    /// How far the log was known to be chosen when the member found its leader. A member that must catch up has to
    /// apply at least this much. The commit index alone is not enough, because the first message from the leader may
    /// lack it: `Chosen` has none, and a new leader advertises none until it has recovered.
    catch_up_index: Index,
    /// The end of each peer's committed log, as last reported by that peer. Indexed by node id.
    reported_commit_indexes: [Index; NodeId::LIMIT as usize],
}

impl Availability {
    pub fn starting(now: Time) -> Self {
        let current = Some(Unavailability { reason: Unavailable::Starting, since: now, has_backlog: false });
        Self {
            current,
            has_served: false,
            must_catch_up: true,
            is_very_late: false,
            catch_up_index: Index::ZERO,
            reported_commit_indexes: [Index::ZERO; NodeId::LIMIT as usize],
        }
    }

    /// Records how far the sender's log is committed, if `message` says so. The message has not been validated, so the
    /// report may be false. Each heartbeat of the `leader` therefore corrects a [`Self::catch_up_index`] that is too
    /// high, which would otherwise keep the member unavailable.
    #[inline]
    pub fn observe(&mut self, from: NodeId, message: &PeerMessage, leader: Option<NodeId>) {
        let prefix = match message {
            PeerMessage::Hello(hello) => &hello.prefix,
            PeerMessage::Heartbeat { prefix, .. } => prefix,
            _ => return,
        };
        if let Some(reported) = self.reported_commit_indexes.get_mut(usize::from(from.0)) {
            *reported = prefix.index;
        }
        if leader == Some(from) {
            self.catch_up_index = self.catch_up_index.min(prefix.index);
        }
    }

    /// Called after each input in which the member has a leader. Returns `progress`, except that the member is not in
    /// time before it has applied what was chosen when it found the leader.
    #[inline]
    fn progress_under(
        &mut self,
        leader: NodeId,
        progress: ApplyProgress,
        applied: Index,
        highest_chosen: Index,
    ) -> ApplyProgress {
        if matches!(self.reason(), Some(Unavailable::Starting | Unavailable::NoLeader)) {
            self.catch_up_index = highest_chosen.max(self.reported_commit_indexes[usize::from(leader.0)]);
        }
        if progress == ApplyProgress::InTime && applied < self.catch_up_index {
            ApplyProgress::Pending
        } else {
            progress
        }
    }

    fn reason(&self) -> Option<Unavailable> {
        self.current.map(|period| period.reason)
    }

    /// The reason why the member does not forward writes although it has a leader.
    fn reason_to_reject_writes(&self) -> Option<Unavailable> {
        match self.reason()? {
            Unavailable::CatchingUp => Some(Unavailable::CatchingUp),
            Unavailable::Lagging if self.is_very_late => Some(Unavailable::Lagging),
            Unavailable::Lagging | Unavailable::Starting | Unavailable::NoLeader => None,
        }
    }

    #[inline]
    fn update(&mut self, now: Time, position: MemberState, timeout: impl FnOnce() -> Nanos) {
        if let Some(Unavailability { reason: Unavailable::NoLeader, since, .. }) = self.current
            && now.since(since) > timeout()
        {
            self.must_catch_up = true;
        }
        match position {
            MemberState::Leader | MemberState::Follower { progress: ApplyProgress::InTime, .. } => {
                self.must_catch_up = false
            }
            MemberState::Follower { needs_snapshot: true, .. } => self.must_catch_up = true,
            MemberState::Leaderless { .. } | MemberState::Follower { .. } => {}
        }
        self.is_very_late = matches!(position, MemberState::Follower { progress: ApplyProgress::VeryLate, .. });
        let reason = match position {
            MemberState::Leaderless { .. } if self.has_served => Unavailable::NoLeader,
            MemberState::Leaderless { .. } => Unavailable::Starting,
            MemberState::Follower { .. } if self.must_catch_up => Unavailable::CatchingUp,
            MemberState::Follower { progress: ApplyProgress::Late | ApplyProgress::VeryLate, .. } => {
                Unavailable::Lagging
            }
            MemberState::Leader | MemberState::Follower { .. } => {
                self.current = None;
                self.has_served = true;
                return;
            }
        };
        let since = self.current.map_or(now, |period| period.since);
        let has_backlog = !matches!(position, MemberState::Leaderless { progress: ApplyProgress::InTime });
        self.current = Some(Unavailability { reason, since, has_backlog });
    }
}

impl<S: Service> Node<S> {
    /// Why and since when this member cannot serve writes and linearizable reads, or `None` if it can.
    pub fn unavailability(&self) -> Option<Unavailability> {
        self.availability.current
    }

    pub(super) fn unavailable_reason(&self) -> Option<Unavailable> {
        self.availability.reason()
    }

    /// Called after each input. If the member has just fallen behind, its waiting clients are sent to the leader.
    #[inline]
    pub(super) fn update_availability(&mut self, out: &mut Vec<Output>, progress: ApplyProgress) {
        let member = &self.replica.member;
        let position = if !self.participates() {
            MemberState::Leaderless { progress }
        } else if member.paxos().is_leader() {
            MemberState::Leader
        } else if let Some(leader) = member.forwarding_target() {
            let highest_chosen = member.paxos().highest_chosen();
            let progress = self.availability.progress_under(leader, progress, self.applied, highest_chosen);
            MemberState::Follower { progress, needs_snapshot: self.replica.catch_up.lacks_state(member) }
        } else {
            MemberState::Leaderless { progress }
        };
        let previous_reason = self.availability.reason_to_reject_writes();
        self.availability.update(self.now, position, || member.timeout());
        let reason = self.availability.reason_to_reject_writes();
        if reason.is_some() && reason != previous_reason {
            let keeps_urgent = reason == Some(Unavailable::Lagging);
            self.with_context(out, |replica, context| {
                replica.forwards.redirect_clients(context, &replica.member, keeps_urgent)
            });
        }
    }

    /// Whether this member has a leader, but is too far behind to respond in time.
    #[inline]
    pub(super) fn is_behind(&self) -> bool {
        matches!(self.availability.reason(), Some(Unavailable::CatchingUp | Unavailable::Lagging))
    }

    /// Whether this member is too far behind to forward `request`.
    #[inline]
    pub(super) fn is_too_far_behind_for(&self, request: &Request) -> bool {
        let Some(reason) = self.availability.reason_to_reject_writes() else { return false };
        let is_renewal = request.is_urgent && !matches!(request.command, Command::Register);
        !(is_renewal && reason == Unavailable::Lagging)
    }

    /// The rejection that sends a client to the leader.
    pub(super) fn redirect_rejection(&self) -> Rejection {
        Rejection::NotLeader { leader: self.replica.member.leader() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Nanos = Nanos(10);
    const LEADERLESS: MemberState = MemberState::Leaderless { progress: ApplyProgress::InTime };
    const IN_TIME: MemberState = MemberState::Follower { progress: ApplyProgress::InTime, needs_snapshot: false };
    const PENDING: MemberState = MemberState::Follower { progress: ApplyProgress::Pending, needs_snapshot: false };
    const LATE: MemberState = MemberState::Follower { progress: ApplyProgress::Late, needs_snapshot: false };

    /// Runs a member that starts at time 0 through `steps`. Each step has a time, a position, and the expected reason.
    fn check(steps: &[(u64, MemberState, Option<Unavailable>)]) -> Availability {
        let mut availability = Availability::starting(Time(0));
        for (time, position, expected) in steps {
            availability.update(Time(*time), *position, || TIMEOUT);
            assert_eq!(availability.reason(), *expected, "at time {time}");
        }
        availability
    }

    #[test]
    fn restarted_member_is_unavailable_until_it_applies_a_commit_index_in_time() {
        let availability = check(&[
            (1, LEADERLESS, Some(Unavailable::Starting)),
            (2, PENDING, Some(Unavailable::CatchingUp)),
            (20, LATE, Some(Unavailable::CatchingUp)),
        ]);
        assert_eq!(availability.current.unwrap().since, Time(0));
        check(&[(2, PENDING, Some(Unavailable::CatchingUp)), (3, IN_TIME, None), (4, PENDING, None)]);
    }

    #[test]
    fn lagging_member_forwards_writes_until_it_is_very_late() {
        let lagging = Some(Unavailable::Lagging);
        let very_late = MemberState::Follower { progress: ApplyProgress::VeryLate, needs_snapshot: false };
        assert_eq!(check(&[(1, IN_TIME, None), (20, LATE, lagging)]).reason_to_reject_writes(), None);
        assert_eq!(check(&[(1, IN_TIME, None), (50, very_late, lagging)]).reason_to_reject_writes(), lagging);
    }

    #[test]
    fn member_serves_at_once_after_a_short_election_but_not_after_a_partition() {
        let leaderless = (5, LEADERLESS, Some(Unavailable::NoLeader));
        check(&[(1, IN_TIME, None), leaderless, (15, PENDING, None)]);
        check(&[(1, IN_TIME, None), leaderless, (16, PENDING, Some(Unavailable::CatchingUp))]);
        check(&[(1, IN_TIME, None), leaderless, (16, MemberState::Leader, None)]);
    }

    #[test]
    fn lagging_member_still_has_a_backlog_after_it_loses_its_leader() {
        let late_and_leaderless = MemberState::Leaderless { progress: ApplyProgress::Late };
        for (position, has_backlog) in [(LEADERLESS, false), (late_and_leaderless, true)] {
            let availability = check(&[(1, IN_TIME, None), (20, position, Some(Unavailable::NoLeader))]);
            assert_eq!(availability.current.unwrap().has_backlog, has_backlog);
        }
    }

    #[test]
    fn member_that_falls_behind_is_lagging_until_it_needs_a_snapshot() {
        let needs_snapshot = MemberState::Follower { progress: ApplyProgress::Late, needs_snapshot: true };
        check(&[
            (1, IN_TIME, None),
            (20, LATE, Some(Unavailable::Lagging)),
            (30, needs_snapshot, Some(Unavailable::CatchingUp)),
            (40, LATE, Some(Unavailable::CatchingUp)),
            (50, IN_TIME, None),
        ]);
    }
}
