//! Tests that the oracle reports a violation if and only if a rule for locks, elections or semaphores is broken.

use super::*;
use crate::oracles::fixture::{Fixture, violated_oracle_of};
use iosdb_core::{LeaseId, Time};
use iosdb_store::{Metadata, Pair};

const LOCK_VIOLATION: Option<Oracle> = Some(Oracle::Lock);

fn fence(token: u64) -> Fence {
    Fence { key: Bytes::from(format!("lock/{token}")), token: Revision(token) }
}

fn holding(token: u64, until: Time) -> LockOwnership {
    LockOwnership { lease: LeaseId(token), fence: Some(fence(token)), until }
}

/// Reports a write of a key that was created at the revision `token`, or its deletion if `value` is `None`.
fn change(run: &mut Run, key: &[u8], token: u64, value: Option<&str>) {
    let revision = Revision(token);
    let metadata = Metadata { created: revision, modified: revision, version: 1, lease: LeaseId(token) };
    let pair = Pair { key, value: value.unwrap_or_default().as_bytes(), metadata };
    run.emit(Kind::StoreChanged(&Change { revision, pair, deleted: value.is_none(), previous: None }));
}

struct Run {
    fixture: Fixture,
    log: LockLog,
    violated: Option<Oracle>,
}

impl Run {
    fn report(&mut self, lock_event: LockEvent<'_>) {
        let verdict = self.log.observe_client(&self.fixture.event(Kind::Workload), lock_event);
        self.violated = self.violated.or(violated_oracle_of(verdict));
    }

    fn emit(&mut self, kind: Kind<'_>) {
        self.violated = self.violated.or(violated_oracle_of(self.log.observe(&self.fixture.event(kind))));
    }
}

/// Returns the oracle that reports a violation in these events, if one does.
fn violated_oracle(kind: LockRequestKind, events: impl FnOnce(&mut Run)) -> Option<Oracle> {
    let mut run = Run { fixture: Fixture::new(""), log: LockLog::new(LOCK_NAME), violated: None };
    run.fixture.scenario.workload.lock_kind = kind;
    events(&mut run);
    run.violated
}

#[test]
fn lock_has_one_holder_and_growing_tokens() {
    let two_lock_requests = |until, token| {
        violated_oracle(LockRequestKind::Lock, |run| {
            run.report(LockEvent::Held { client: 0, holding: &holding(5, until) });
            run.report(LockEvent::Held { client: 1, holding: &holding(token, Time::NEVER) });
        })
    };
    assert_eq!(two_lock_requests(Time::ZERO, 6), None);
    assert_eq!(two_lock_requests(Time::NEVER, 6), LOCK_VIOLATION, "two holders");
    assert_eq!(two_lock_requests(Time::ZERO, 5), LOCK_VIOLATION, "the same token again");
}

#[test]
fn semaphore_has_no_more_holders_than_permits() {
    let held_by = |clients: u8| {
        violated_oracle(LockRequestKind::Semaphore(2), |run| {
            (0..clients).for_each(|client_id| {
                run.report(LockEvent::Held {
                    client: client_id,
                    holding: &holding(9 - u64::from(client_id), Time::NEVER),
                })
            });
        })
    };
    assert_eq!((held_by(2), held_by(3)), (None, LOCK_VIOLATION));
}

#[test]
fn key_exists_until_the_holders_deadline() {
    let deleted = |until| {
        violated_oracle(LockRequestKind::Lock, |run| {
            run.report(LockEvent::Held { client: 0, holding: &holding(5, until) });
            change(run, b"lock/5", 5, None);
        })
    };
    assert_eq!((deleted(Time::ZERO), deleted(Time::NEVER)), (None, LOCK_VIOLATION));
}

#[test]
fn key_is_gone_after_an_acknowledged_release() {
    let released = |last_value| {
        violated_oracle(LockRequestKind::Lock, |run| {
            [Some(""), last_value].into_iter().for_each(|value| change(run, b"lock/5", 5, value));
            run.report(LockEvent::Released { client: 0, fence: &fence(5) });
        })
    };
    assert_eq!((released(None), released(Some(""))), (None, LOCK_VIOLATION));
}

#[test]
fn guarded_writes_and_proclaimed_values_never_decrease() {
    for key in [GUARDED_KEY, b"lock/5"] {
        let written = |values: [&str; 2]| {
            violated_oracle(LockRequestKind::Election, |run| {
                values.into_iter().for_each(|value| change(run, key, 5, Some(value)))
            })
        };
        assert_eq!((written(["5", "6"]), written(["6", "5"])), (None, LOCK_VIOLATION));
    }
}

#[test]
fn observer_reports_real_leaders_in_order() {
    let observed = |tokens: &[u64], is_stale: bool| {
        violated_oracle(LockRequestKind::Election, |run| {
            run.report(LockEvent::ObserverBegan(0));
            for (token, value) in [(5, Some("0")), (6, Some("0")), (7, Some("0")), (5, None)] {
                change(run, &fence(token).key, token, value);
            }
            for token in tokens {
                run.report(LockEvent::LeaderObserved {
                    client: 0,
                    leader: Some(&Leader { fence: fence(*token), value: "0".into() }),
                });
            }
            assert_eq!(run.log.has_stale_observer(), is_stale);
        })
    };
    assert_eq!((observed(&[5], true), observed(&[5, 6], false)), (None, None));
    assert_eq!(observed(&[6, 5], false), LOCK_VIOLATION, "an earlier leader");
    assert_eq!(observed(&[7], true), LOCK_VIOLATION, "a candidate that never led");
}

#[test]
fn nested_key_is_neither_ahead_nor_the_leader() {
    let nested = Fence { key: "lock/1f/4".into(), token: Revision(4) };
    let after_nested_key = |lock_event: LockEvent<'_>| {
        violated_oracle(LockRequestKind::Election, |run| {
            run.report(LockEvent::ObserverBegan(0));
            change(run, &nested.key, 4, Some("0"));
            run.report(lock_event);
        })
    };
    assert_eq!(after_nested_key(LockEvent::Held { client: 0, holding: &holding(5, Time::NEVER) }), None);
    assert_eq!(after_nested_key(LockEvent::Waiting { client: 0, predecessor: b"lock/1f" }), None);
    assert_eq!(after_nested_key(LockEvent::Waiting { client: 0, predecessor: &nested.key }), LOCK_VIOLATION);
    let leader = Leader { fence: nested.clone(), value: "0".into() };
    assert_eq!(after_nested_key(LockEvent::LeaderObserved { client: 0, leader: Some(&leader) }), LOCK_VIOLATION);
}
