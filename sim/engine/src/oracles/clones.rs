//! The oracle `copies`, as far as it concerns clones: second processes that run with a copy of a member's data
//! directory.
//!
//! A peer that is in contact with the original member must reject the clone. The clone must exit if that peer is a
//! voter, and only then. The oracle `health` checks that no other process exits.

use super::{Event, Kind};
use crate::oracle::{Oracle, Violation};

/// Undisturbed members must reject a clone within this many election timeouts. A challenge takes one round trip.
const REJECTION_TIMEOUTS: u64 = 3;

pub struct Clones;

impl Clones {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        if let Kind::CloneStops { id, peer, is_voter: false } = event.kind {
            return event.violation(Oracle::Copies, format!("{peer} has stopped a process of {id}, but is no voter"));
        }
        let Kind::CloneHandshake { id, peer, started_at, is_admitted } = event.kind else { return Ok(()) };
        let since = event.now - event.election_timeouts(REJECTION_TIMEOUTS);
        let healthy = event.availability().healthy_set(since);
        if !healthy.contains(id) || !healthy.contains(peer) {
            return Ok(());
        }
        event.count_check(Oracle::Copies);
        if is_admitted || started_at <= since {
            return event
                .violation(Oracle::Copies, format!("a clone of {id} is not stopped, although {peer} hears {id}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};
    use iosdb_core::{Nanos, NodeId, Time};

    #[test]
    fn healthy_members_must_reject_a_clone_in_time() {
        let mut fixture = Fixture::new("");
        fixture.now = Time::ZERO + Nanos::secs(60);
        let check = |started_at, is_admitted| {
            let kind = Kind::CloneHandshake { id: NodeId(0), peer: NodeId(1), started_at, is_admitted };
            violated_oracle_of(Clones.observe(&fixture.event(kind)))
        };
        assert_eq!(check(fixture.now, false), None);
        assert_eq!([check(fixture.now, true), check(Time::ZERO, false)], [Some(Oracle::Copies); 2]);
    }

    #[test]
    fn only_a_voter_may_stop_a_clone() {
        let fixture = Fixture::new("");
        let check = |is_voter| {
            let kind = Kind::CloneStops { id: NodeId(0), peer: NodeId(1), is_voter };
            violated_oracle_of(Clones.observe(&fixture.event(kind)))
        };
        assert_eq!([check(true), check(false)], [None, Some(Oracle::Copies)]);
    }
}
