//! Tests that the oracle reports a violation if and only if a rule for locks, elections or semaphores is broken.

use super::*;
use crate::scenario::{Scenario, Workload};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{Event, Metadata, Pair, recipes::Leader};

const LOCK_VIOLATION: Option<Oracle> = Some(Oracle::Lock);

fn fence(token: u64) -> Fence {
    Fence { key: Bytes::from(format!("lock/{token}")), token: Revision(token) }
}

fn holding(token: u64, until: Time) -> Holding {
    Holding { lease: LeaseId(token), fence: Some(fence(token)), until }
}

/// Reports a write of a key that was created at the revision `token`, or its deletion if `value` is `None`.
fn change(world: &mut World, key: &[u8], token: u64, value: Option<&str>) {
    let revision = Revision(token);
    let metadata = Metadata { created: revision, modified: revision, version: 1, lease: LeaseId(token) };
    let pair = Pair { key, value: value.unwrap_or_default().as_bytes(), metadata };
    world.check_claim_change(&Event { revision, pair, deleted: value.is_none(), previous: None });
}

/// Runs these events in a new world. Returns the oracle that reports a violation, if one does.
fn violated_oracle(claim: ClaimKind, events: impl FnOnce(&mut World)) -> Option<Oracle> {
    let mut world = World::default();
    world.reset(&Scenario { workload: Workload { claim, ..Workload::default() }, ..Scenario::default() });
    world.begin();
    events(&mut world);
    world.outcome.violation.map(|violation| violation.oracle)
}

#[test]
fn lock_has_one_holder_and_growing_tokens() {
    let two_claims = |until, token| {
        violated_oracle(ClaimKind::Lock, |world| {
            world.check_holder(0, holding(5, until));
            world.check_holder(1, holding(token, Time::NEVER));
        })
    };
    assert_eq!(two_claims(Time::ZERO, 6), None);
    assert_eq!(two_claims(Time::NEVER, 6), LOCK_VIOLATION, "two holders");
    assert_eq!(two_claims(Time::ZERO, 5), LOCK_VIOLATION, "the same token again");
}

#[test]
fn semaphore_has_no_more_holders_than_permits() {
    let held_by = |clients: u8| {
        violated_oracle(ClaimKind::Semaphore(2), |world| {
            (0..clients).for_each(|client_id| {
                _ = world.check_holder(client_id, holding(9 - u64::from(client_id), Time::NEVER))
            });
        })
    };
    assert_eq!((held_by(2), held_by(3)), (None, LOCK_VIOLATION));
}

#[test]
fn key_exists_until_the_holders_deadline() {
    let deleted = |until| {
        violated_oracle(ClaimKind::Lock, |world| {
            world.check_holder(0, holding(5, until));
            change(world, b"lock/5", 5, None);
        })
    };
    assert_eq!((deleted(Time::ZERO), deleted(Time::NEVER)), (None, LOCK_VIOLATION));
}

#[test]
fn key_is_gone_after_an_acknowledged_release() {
    let released = |last_value| {
        violated_oracle(ClaimKind::Lock, |world| {
            [Some(""), last_value].into_iter().for_each(|value| change(world, b"lock/5", 5, value));
            world.check_released(0, &fence(5));
        })
    };
    assert_eq!((released(None), released(Some(""))), (None, LOCK_VIOLATION));
}

#[test]
fn guarded_writes_and_proclaimed_values_never_decrease() {
    for key in [GUARDED_KEY, b"lock/5"] {
        let written = |values: [&str; 2]| {
            violated_oracle(ClaimKind::Election, |world| {
                values.into_iter().for_each(|value| change(world, key, 5, Some(value)))
            })
        };
        assert_eq!((written(["5", "6"]), written(["6", "5"])), (None, LOCK_VIOLATION));
    }
}

#[test]
fn observer_reports_real_leaders_in_order() {
    let observed = |tokens: &[u64], is_stale: bool| {
        violated_oracle(ClaimKind::Election, |world| {
            world.claim_log.begin_observing(0);
            for (token, value) in [(5, Some("0")), (6, Some("0")), (7, Some("0")), (5, None)] {
                change(world, &fence(token).key, token, value);
            }
            for token in tokens {
                world.check_observed(0, Some(Leader { fence: fence(*token), value: "0".into() }));
            }
            assert_eq!(world.claim_log.has_stale_observer(), is_stale);
        })
    };
    assert_eq!((observed(&[5], true), observed(&[5, 6], false)), (None, None));
    assert_eq!(observed(&[6, 5], false), LOCK_VIOLATION, "an earlier leader");
    assert_eq!(observed(&[7], true), LOCK_VIOLATION, "a candidate that never led");
}
