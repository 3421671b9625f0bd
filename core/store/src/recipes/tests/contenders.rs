//! Tests of several calls of etcd's `Lock` that share one lease, and therefore one key.

use super::*;
use crate::recipes::contender::ContenderState::{Queued, Won};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

const LEASE: LeaseId = LeaseId(7);
const UNLOCK: Operation<'_> = Operation::delete(b"m/holder");

fn contender() -> Contender {
    Contender::new("m".into(), Bytes::new(), LEASE)
}

/// A store in which the lease exists, and another client holds the lock `m`.
fn held_lock() -> Harness {
    let mut harness = Harness::new();
    harness
        .apply_directly(Operation::Grant { lease: LEASE, ttl: Nanos::secs(900) })
        .apply_directly(Operation::put(b"m/holder", b""));
    harness
}

#[test]
fn creator_leaves_the_queue_even_if_it_has_become_first() {
    let mut harness = held_lock();
    harness.start(contender()).respond_to_all(0).release(0).apply_directly(UNLOCK).respond_to_all(0);
    assert!(harness.keys().is_empty());
}

#[test]
fn retry_keeps_its_queue_position_until_it_is_cancelled_itself() {
    let mut harness = held_lock();
    harness.start(contender()).respond_to_all(0).release(0).start(contender()).respond_to_all(1).respond_to_all(0);
    assert_eq!(harness.keys(), ["m/7", "m/holder"]);
    assert_eq!(harness.release(1).respond_to_all(1).keys(), ["m/holder"]);
}

#[test]
fn retry_queues_again_if_the_cleanup_overtakes_its_write() {
    let mut harness = held_lock();
    harness
        .start(contender())
        .respond_to_all(0)
        .release(0)
        .start(contender())
        .respond(1)
        .respond_to_all(0)
        .respond_to_all(1);
    assert_eq!(harness.keys(), ["m/7", "m/holder"]);
}

#[test]
fn retry_leaves_the_queue_if_it_is_cancelled_during_its_write() {
    let mut harness = held_lock();
    harness.start(contender()).respond_to_all(0).release(0).start(contender()).respond(1).respond(1).release(1);
    assert_eq!(harness.respond_to_all(1).respond_to_all(0).keys(), ["m/holder"]);
}

/// What can happen next, in any order.
enum Pending {
    Input(usize, RecipeInput),
    Request(usize, OperationId, Bytes),
    Unlock,
}

/// Runs three calls, their cancellations and the unlock of the holder. Returns how many calls have won.
fn run_in_random_order(seed: u64) -> usize {
    let mut harness = held_lock();
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut calls = [contender(), contender(), contender()];
    let mut wins = [None; 3];
    let mut pending = Vec::from_iter((0..3).map(|call| Pending::Input(call, RecipeInput::Wake)));
    pending.push(Pending::Unlock);
    while !pending.is_empty() {
        let mut random_below = |limit: usize| rng.next_u32() as usize % limit;
        match pending.swap_remove(random_below(pending.len())) {
            Pending::Unlock => _ = harness.apply_directly(UNLOCK),
            Pending::Request(call, request, payload) => {
                let outcome = if random_below(8) == 0 {
                    pending.push(Pending::Request(call, request, payload));
                    Outcome::Unknown { reason: WhyUnknown::Deadline }
                } else {
                    Outcome::Done { reply: harness.execute(&payload), revision: harness.store.revision() }
                };
                pending.push(Pending::Input(call, RecipeInput::Outcome { request, outcome }));
            }
            Pending::Input(call, input) => {
                let mut out = Vec::new();
                harness.now = harness.now + Nanos::secs(1);
                calls[call].step(harness.now, input, &mut out);
                pending.extend(out.into_iter().filter_map(|output| match output {
                    RecipeOutput::Submit { request, payload, .. } => Some(Pending::Request(call, request, payload)),
                    RecipeOutput::Watch { watch, .. } => Some(Pending::Input(call, RecipeInput::WatchEnded { watch })),
                    _ => None,
                }));
                if let Won(fence) = calls[call].state() {
                    wins[call] = Some(fence.token);
                }
                if matches!(calls[call].state(), Queued | Won(_)) && random_below(4) == 0 {
                    pending.push(Pending::Input(call, RecipeInput::Release));
                }
            }
        }
        let oldest = harness.store.iter().map(|pair| pair.metadata.created).min();
        assert!(wins.iter().all(|win| win.is_none() || *win == oldest), "seed {seed}: a winner has lost its key");
    }
    wins.iter().flatten().count()
}

#[test]
fn winner_keeps_its_key_in_any_order_of_writes_and_cancellations() {
    let mut runs_by_winners = [0; 4];
    (0..3000).for_each(|seed| runs_by_winners[run_in_random_order(seed)] += 1);
    assert!(runs_by_winners.iter().all(|runs| *runs > 30), "{runs_by_winners:?}");
}
