//! Tests of automatic compaction, which is triggered by the age of revisions or by memory use.

use super::{World, limits::put};
use crate::{CompactionCause, Gateway, Limits, Retention};
use iosdb_core::{Nanos, service::Watchable};

fn world_with(retention: Retention) -> World {
    let mut world = World::new();
    world.gateway = Gateway::new("http", Limits::default(), 1).with_retention(retention);
    world.gateway.connect(super::CONNECTION);
    world
}

/// Overwrites one key once a second. Each version takes about 1,000 bytes of history.
fn write_for(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        put(world, "k", 840);
        world.advance_time(Nanos::secs(1));
    }
}

fn retained_revisions(world: &World) -> u64 {
    world.store.revision().0 - world.store.oldest_revision().0
}

#[test]
fn old_revisions_are_compacted_unless_the_history_is_small() {
    let mut world = world_with(Retention { time: Nanos::secs(10), small_bytes: 50_000, ..Retention::default() });
    write_for(&mut world, 50);
    assert_eq!(world.store.oldest_revision().0, 0);
    write_for(&mut world, 2);
    assert!((10..=12).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
    assert_eq!([CompactionCause::Age, CompactionCause::Memory].map(|cause| world.gateway.compactions(cause)), [1, 0]);
}

#[test]
fn a_number_of_revisions_outlives_the_retention_time() {
    let mut world =
        world_with(Retention { time: Nanos::secs(2), revisions: 9, small_bytes: 0, ..Retention::default() });
    write_for(&mut world, 20);
    assert_eq!(retained_revisions(&world), 9);
}

#[test]
fn history_is_limited_to_the_memory_that_the_current_state_leaves_free() {
    let mut world = world_with(Retention { time: Nanos::ZERO, store_bytes: 100_000, ..Retention::default() });
    write_for(&mut world, 300);
    assert!((85..=100).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
    put(&mut world, "large", 60_000);
    write_for(&mut world, 1);
    assert!((30..=40).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
    assert_eq!(world.gateway.compactions(CompactionCause::Age), 0);
}

#[test]
fn history_is_limited_to_the_memory_that_the_clients_leave_free() {
    let mut world = world_with(Retention { time: Nanos::ZERO, store_bytes: 100_000, ..Retention::default() });
    write_for(&mut world, 80);
    world.gateway.limit_history(40_000);
    world.advance_time(Nanos::secs(1));
    assert!((30..=40).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
    world.gateway.limit_history(u64::MAX);
    write_for(&mut world, 40);
    assert!(retained_revisions(&world) >= 70, "{}", retained_revisions(&world));
}

#[test]
fn a_quota_bounds_the_history_but_leaves_it_a_minimum() {
    const MIB: u64 = 1 << 20;
    let mut world = world_with(Retention { quota_bytes: Some(10 * MIB), ..Retention::default() });
    let overwrite = |world: &mut World| {
        for _ in 0..30 {
            put(world, "k", MIB as usize / 2);
            world.advance_time(Nanos::secs(1));
        }
    };
    overwrite(&mut world);
    assert!((13..=16).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
    for key in 0..10 {
        put(&mut world, &key.to_string(), MIB as usize);
    }
    overwrite(&mut world);
    assert!((6..=7).contains(&retained_revisions(&world)), "{}", retained_revisions(&world));
}

#[test]
fn a_full_store_keeps_a_sixteenth_of_a_large_quota_for_the_history() {
    let quota = 1 << 30;
    let retention = Retention { quota_bytes: Some(quota), store_bytes: 100 * quota, ..Retention::default() };
    // A compaction shrinks the history to 7/8 of its limit.
    assert!((quota / 16..quota / 8).contains(&(retention.history_bytes_max(quota) / 8 * 7)));
    let small_memory = Retention { store_bytes: quota / 2, ..retention };
    assert_eq!(small_memory.history_bytes_max(0), quota / 2);
}

#[test]
fn nothing_is_proposed_while_a_compaction_is_in_flight_or_there_is_no_leader() {
    let mut world = world_with(Retention { store_bytes: 10_000, ..Retention::default() });
    world.run();
    world.requests.clear();
    world.leader = None;
    write_for(&mut world, 20);
    assert!(world.requests.is_empty());
    world.leader = Some(iosdb_core::NodeId(1));
    world.stalled_requests = Some(Vec::new());
    write_for(&mut world, 3);
    assert_eq!(world.stalled_requests.unwrap().len(), 1);
}
