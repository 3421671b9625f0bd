//! Tests of reads at earlier revisions. In addition, the simulator checks the replies to random requests against the
//! model in `sim/engine/src/store_model/`.

use super::*;

/// All keys with their entries at this revision, as text.
fn state(store: &Store, revision: Revision) -> String {
    let mut reply = Vec::new();
    let range = Range { at: revision, ..Range::new(Keys::ALL) };
    store.query(&encode(&[Operation::Range(range)]).unwrap(), &mut reply);
    show(&reply)
}

#[test]
fn old_revisions_of_a_hot_key_are_found_quickly_and_correctly() {
    let mut harness = Harness::default();
    let last = 5_000;
    for value in 0..last {
        let at = ApplyContext { index: Index(value), position: 0, log_time: Time::ZERO, caller: Default::default() };
        harness.store.apply(&at, &encode(&[put(b"k", value.to_string().as_bytes())]).unwrap(), &mut Vec::new());
    }
    for value in (0..last).step_by(37).chain([last - 1]) {
        let revision = value + 2;
        assert_eq!(state(&harness.store, Revision(revision)), format!("k={value}@2.{revision}.{}", value + 1));
    }
}

#[test]
fn a_count_at_a_revision_ignores_the_changes_of_its_own_request() {
    let mut harness = Harness::default();
    let count = Operation::Range(Range { at: Revision(1), part: Part::Count, ..Range::new(Keys::ALL) });
    let before = harness.run_one(count);
    assert!(show(&harness.run(&[put(b"k", b"v"), count])).ends_with(&format!("; {before}")));
}
