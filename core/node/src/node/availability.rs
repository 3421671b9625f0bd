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
    interface::Output,
    message::Rejection,
    replica::{flow::admission::Request, peers::lag::Standing},
    service::Service,
    time::Time,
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

#[derive(Clone, Debug)]
pub(super) struct Availability {
    current: Option<Unavailability>,
    has_served: bool,
    standing: Standing,
}

impl Availability {
    pub fn starting(now: Time) -> Self {
        let current = Some(Unavailability { reason: Unavailable::Starting, since: now, has_backlog: false });
        Self { current, has_served: false, standing: Standing::Silent }
    }

    fn reason(&self) -> Option<Unavailable> {
        self.current.map(|period| period.reason)
    }

    /// The reason why the member does not forward writes although it has a leader.
    fn reason_to_reject_writes(&self) -> Option<Unavailable> {
        self.reason().filter(|_| matches!(self.standing, Standing::VeryLate | Standing::CatchingUp))
    }

    #[inline]
    fn update(&mut self, now: Time, standing: Standing, has_unapplied_entries: bool) {
        self.standing = standing;
        let reason = match standing {
            Standing::Current => {
                self.current = None;
                self.has_served = true;
                return;
            }
            Standing::Late | Standing::VeryLate => Unavailable::Lagging,
            Standing::CatchingUp => Unavailable::CatchingUp,
            Standing::Silent if self.has_served => Unavailable::NoLeader,
            Standing::Silent => Unavailable::Starting,
        };
        let since = self.current.map_or(now, |period| period.since);
        let has_backlog = has_unapplied_entries || standing != Standing::Silent;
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
    pub(super) fn update_availability(&mut self, out: &mut Vec<Output>) {
        self.replica.update_standing(self.now, self.applied);
        let member = &self.replica.member;
        let reaches_leader = member.paxos().is_leader() || member.forwarding_target().is_some();
        let standing = if self.participates() && reaches_leader { member.standing() } else { Standing::Silent };
        let previous_reason = self.availability.reason_to_reject_writes();
        self.availability.update(self.now, standing, self.applied < member.paxos().known_commit_index());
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

    #[test]
    fn a_period_of_unavailability_outlasts_changes_of_its_reason() {
        let mut availability = Availability::starting(Time(0));
        let steps = [
            (1, Standing::Silent, Some((Unavailable::Starting, 0)), false),
            (2, Standing::CatchingUp, Some((Unavailable::CatchingUp, 0)), true),
            (3, Standing::Current, None, false),
            (4, Standing::Late, Some((Unavailable::Lagging, 4)), false),
            (5, Standing::VeryLate, Some((Unavailable::Lagging, 4)), true),
            (6, Standing::Silent, Some((Unavailable::NoLeader, 4)), false),
        ];
        for (time, standing, expected, rejects_writes) in steps {
            availability.update(Time(time), standing, false);
            assert_eq!(availability.current.map(|period| (period.reason, period.since.0)), expected);
            assert_eq!(availability.reason_to_reject_writes().is_some(), rejects_writes, "at time {time}");
        }
    }

    #[test]
    fn a_member_without_a_leader_has_a_backlog_only_if_it_has_unapplied_entries() {
        let mut availability = Availability::starting(Time(0));
        for has_unapplied_entries in [false, true] {
            availability.update(Time(1), Standing::Silent, has_unapplied_entries);
            assert_eq!(availability.current.unwrap().has_backlog, has_unapplied_entries);
        }
    }
}
