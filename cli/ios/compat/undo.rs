//! Tests undo with a million keys, which takes too long for the default run of `.ci/run`.

use crate::fixture::undo::delete_and_undo_with_a_failover;

#[test]
fn timed_a_million_deleted_keys_come_back() {
    delete_and_undo_with_a_failover(1_000_000, 8);
}
