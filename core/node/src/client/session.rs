//! The client's view of its session: sequence numbers, the highest number up to which all are finished (`acked`),
//! and when the session was last active.

use super::{interface::IN_FLIGHT_LIMIT, operations::Tag};
use crate::{
    configuration::SESSION_TTL_MIN,
    ids::{Sequence, SessionId},
    time::{Nanos, Time},
};
use alloc::{collections::VecDeque, vec::Vec};

/// An open session.
///
/// - Every sequence number at or below `acked` is finished; `acked + 1` is not.
/// - `in_flight` has one slot for each sequence number assigned above `acked`. The slot holds the operation's tag
///   until the operation is finished.
#[derive(Clone, Debug)]
pub(super) struct Session {
    id: SessionId,
    ttl: Nanos,
    /// A lower bound on the time at which the cluster last saw the session.
    last_active: Time,
    /// Whether an overloaded node has rejected or queued a write since the session was last idle.
    is_throttled: bool,
    /// Whether the session was offered, and no request has succeeded in it yet.
    is_tentative: bool,
    acked: Sequence,
    in_flight: VecDeque<Option<Tag>>,
    /// One bit for each slot of `in_flight`, set for an urgent write.
    urgent_slots: u64,
}

impl Session {
    /// Creates a session that was requested at `sent_at` and opened at `now`. The session expires if `ttl` passes
    /// without a request. The last activity is taken to be `sent_at` or `now - ttl / 2`, whichever is later. So the
    /// client can use the session for a while even if the response was slow. Otherwise a client with a slow connection
    /// could never write.
    pub fn new(id: SessionId, ttl: Nanos, sent_at: Time, now: Time) -> Self {
        let ttl = ttl.max(SESSION_TTL_MIN);
        let last_active = sent_at.max(now - Nanos(ttl.0 / 2));
        Self {
            id,
            ttl,
            last_active,
            is_throttled: false,
            is_tentative: id.is_offered(),
            acked: Sequence(0),
            in_flight: VecDeque::new(),
            urgent_slots: 0,
        }
    }

    pub fn id(&self) -> SessionId {
        self.id
    }

    pub fn acked(&self) -> Sequence {
        self.acked
    }

    /// Whether another sequence number may be assigned: it must be within `in_flight_max` of `acked`. A tentative
    /// session allows only one write in flight.
    pub fn has_capacity(&self, in_flight_max: usize) -> bool {
        self.in_flight.len() < if self.is_tentative { 1 } else { in_flight_max.min(IN_FLIGHT_LIMIT) }
    }

    pub fn is_tentative(&self) -> bool {
        self.is_tentative
    }

    /// How many of the sequence numbers above `acked` went to urgent writes.
    pub fn urgent_count(&self) -> usize {
        self.urgent_slots.count_ones() as usize
    }

    /// Assigns the next sequence number.
    pub fn assign_sequence(&mut self, tag: Tag, is_urgent: bool) -> Sequence {
        assert!(self.has_capacity(IN_FLIGHT_LIMIT), "the caller has checked `has_capacity`");
        self.urgent_slots |= u64::from(is_urgent) << self.in_flight.len();
        self.in_flight.push_back(Some(tag));
        Sequence(self.acked.0 + self.in_flight.len() as u64)
    }

    /// Finishes a sequence number, and advances `acked` over all consecutive finished numbers.
    pub fn finish(&mut self, sequence: Sequence) {
        let pending_operation = self.position(sequence).and_then(|position| self.in_flight[position].take());
        assert!(pending_operation.is_some(), "a sequence is finished once");
        while let Some(None) = self.in_flight.front() {
            self.in_flight.pop_front();
            self.urgent_slots >>= 1;
            self.acked.0 += 1;
        }
    }

    pub fn pending_operation(&self, sequence: Sequence) -> Option<Tag> {
        self.in_flight[self.position(sequence)?]
    }

    /// The position in `in_flight` of a sequence number above `acked`.
    fn position(&self, sequence: Sequence) -> Option<usize> {
        let distance = usize::try_from(sequence.0.checked_sub(self.acked.0)?).ok()?;
        distance.checked_sub(1).filter(|position| *position < self.in_flight.len())
    }

    pub fn in_flight(&self) -> impl Iterator<Item = Tag> {
        self.in_flight.iter().copied().flatten()
    }

    pub fn into_in_flight(self) -> Vec<Tag> {
        self.in_flight.into_iter().flatten().collect()
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Records a response to a request of this session that was sent at `sent_at`: the cluster saw the session then or
    /// later.
    pub fn record_activity(&mut self, sent_at: Time) {
        self.last_active = self.last_active.max(sent_at);
        self.is_tentative = false;
        // The session stays throttled until it is idle: the response to a delayed write only proves activity at the
        // time when the write was sent, and the next write may be delayed just as long.
        self.is_throttled &= !self.is_idle();
    }

    pub fn mark_throttled(&mut self) {
        self.is_throttled = true;
    }

    pub fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// The time at which `percent` percent of the TTL will have passed since the last activity.
    pub fn keep_alive_at(&self, percent: u8) -> Time {
        self.last_active + Nanos(self.ttl.0 / 100 * u64::from(percent))
    }

    /// From this time on, the session might expire before a newly sent request is executed. The last quarter of the TTL
    /// is the safety margin.
    pub fn may_expire_at(&self) -> Time {
        self.last_active + Nanos(self.ttl.0 / 4 * 3)
    }

    pub fn may_have_expired(&self, now: Time) -> bool {
        now >= self.may_expire_at()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Index;

    fn session() -> Session {
        Session::new(SessionId { index: Index(1), position: 0 }, Nanos::secs(10), Time::ZERO, Time::ZERO)
    }

    #[test]
    fn acked_advances_only_over_consecutive_finished_sequences() {
        let mut session = session();
        for tag in 1..=64 {
            session.assign_sequence(Tag(tag), false);
        }
        assert!(!session.has_capacity(64));
        for finished in 2..=64 {
            session.finish(Sequence(finished));
            assert_eq!((session.acked(), session.has_capacity(64)), (Sequence(0), false));
        }
        session.finish(Sequence(1));
        assert_eq!((session.acked(), session.is_idle()), (Sequence(64), true));
        assert_eq!(session.assign_sequence(Tag(65), false), Sequence(65));
    }

    #[test]
    fn acked_is_correct_for_every_order_of_finishing_five_sequences() {
        for order in 0..120u64 {
            let mut session = session();
            let mut digits = order;
            let mut pending = (1..=5).collect::<Vec<u64>>();
            for tag in 1..=5 {
                session.assign_sequence(Tag(tag), false);
            }
            while !pending.is_empty() {
                let choice = digits % pending.len() as u64;
                digits /= pending.len() as u64;
                session.finish(Sequence(pending.remove(choice as usize)));
                let expected = pending.iter().min().map_or(5, |first| first - 1);
                assert_eq!(session.acked(), Sequence(expected), "order {order}, pending {pending:?}");
            }
        }
    }

    #[test]
    fn session_with_a_late_registration_response_is_usable_for_a_quarter_of_ttl() {
        let late = Time::ZERO + Nanos::secs(60);
        let session = Session::new(session().id(), Nanos::secs(10), Time::ZERO, late);
        assert_eq!(session.may_expire_at(), late + Nanos::millis(2500));
    }

    #[test]
    fn too_short_ttl_is_raised_to_the_minimum() {
        let session = Session::new(session().id(), Nanos::ZERO, Time::ZERO, Time::ZERO);
        assert!(!session.may_have_expired(Time::ZERO) && session.may_have_expired(Time::ZERO + SESSION_TTL_MIN));
    }
}
