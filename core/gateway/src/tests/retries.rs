//! Tests that the retries of one user's requests do not delay other users.

use super::World;
use crate::{
    ids::{HttpOrigin, HttpRequestId, RequestId},
    sessions::empty_request,
};
use iosdb_core::{
    Caller, ConnectionId, Input, Nanos,
    client::ExecutionMode,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Rejection},
};

const FLOOD_READS: usize = 20_000;
/// The budget pays for 512 retries, and the last turn of a session may add 64.
const RETRIES_PER_ITERATION_MAX: usize = 512 + 64;
/// Longer than the first backoff, and shorter than any timeout.
const RETRY_DELAY: Nanos = Nanos::millis(100);

type Read = (ConnectionId, ClientRequest);

/// Starts reads of a user, and returns them as the node gets them.
fn start_reads(world: &mut World, user: &str, count: usize) -> Vec<Read> {
    let caller = Caller::ANONYMOUS.with_user(user).unwrap();
    let id = HttpRequestId(HttpOrigin::ReadinessCheck(RequestId(0)));
    for _ in 0..count {
        world.gateway.execute(world.now, id, caller.clone(), ExecutionMode::Read(ReadMode::Leader), empty_request());
    }
    run_iteration(world)
}

/// Returns the reads that the node gets in this iteration.
fn run_iteration(world: &mut World) -> Vec<Read> {
    let mut inputs = Vec::new();
    world.gateway.run_iteration(world.now, world.member());
    world.gateway.take_inputs(&mut inputs);
    let as_read = |input| match input {
        Input::Client { connection, request } if matches!(request.body, Body::Read { .. }) => (connection, request),
        other => panic!("{other:?}"),
    };
    inputs.into_iter().map(as_read).collect()
}

fn reject<'r>(world: &mut World, reads: impl IntoIterator<Item = &'r Read>) {
    for (connection, request) in reads {
        let rejection = Rejection::RateLimited { limit: 1000, retry_after: Nanos::millis(1) };
        let response = ClientResponse::Rejected { request: request.key(), rejection };
        world.gateway.on_node_response(world.now, *connection, response);
    }
}

/// Runs the gateway until it is idle, checks the size of each iteration, and returns all retries.
fn remaining_retries(world: &mut World) -> Vec<Read> {
    let mut retries = Vec::new();
    loop {
        let reads = run_iteration(world);
        assert!(reads.len() <= RETRIES_PER_ITERATION_MAX, "{} retries in one iteration", reads.len());
        retries.extend(reads);
        if !world.gateway.is_active() {
            return retries;
        }
    }
}

#[test]
fn retries_are_spread_over_many_iterations_and_users_take_turns() {
    let world = &mut World::new();
    let flood = start_reads(world, "eve", FLOOD_READS);
    let single = start_reads(world, "ada", 1);
    reject(world, flood.iter().chain(&single));
    world.now = world.now + RETRY_DELAY;
    let retries = remaining_retries(world);
    assert_eq!(retries.len(), FLOOD_READS + 1);
    let position = retries.iter().position(|retry| *retry == single[0]).unwrap();
    assert!(position <= 64, "{position} retries of the flood came first");
}

#[test]
fn retries_that_a_response_starts_wait_for_the_budget_too() {
    let world = &mut World::new();
    let flood = start_reads(world, "eve", FLOOD_READS);
    reject(world, flood.iter().step_by(2));
    world.now = world.now + RETRY_DELAY;
    // A session that handles a response also handles its expired timers.
    reject(world, flood.iter().skip(1).step_by(2));
    assert_eq!(remaining_retries(world).len(), FLOOD_READS / 2);
}

#[test]
fn a_retry_is_not_sent_on_a_connection_that_the_node_has_closed() {
    let world = &mut World::new();
    let reads = start_reads(world, "eve", 2);
    reject(world, &reads[..1]);
    world.now = world.now + RETRY_DELAY;
    reject(world, &reads[1..]);
    let (closed, _) = reads[0];
    world.gateway.on_node_close(world.now, closed);
    let mut retries = remaining_retries(world);
    world.now = world.now + RETRY_DELAY;
    retries.extend(remaining_retries(world));
    assert_eq!(Vec::from_iter(retries.iter().map(|(connection, _)| *connection == closed)), [false, false]);
}
