//! Tests that each availability rule fires. Each test runs a healthy cluster, and then falsifies the simulator's
//! records about that cluster.

use super::*;
use crate::scenario::{Liveness, Scenario};
use crate::world::client_driver::OPERATOR;
use iosdb_core::{Caller, Index, SessionId};

/// A part of the expected violation's text, and a function that provokes the violation. The function gets the world,
/// the current time, the leader and another member.
type Case = (&'static str, fn(&mut World, Time, NodeId, NodeId));

const REQUEST: ClientRequest = ClientRequest {
    tag: 9,
    caller: Caller::ANONYMOUS,
    body: Body::KeepAlive { session: SessionId { index: Index(1), position: 0 } },
};

/// Returns a three-member cluster that has run undisturbed for ten seconds, its leader, and another member.
fn undisturbed() -> (World, NodeId, NodeId) {
    let scenario = Scenario { seed: 7, run: Span::secs(10), liveness: Liveness::Off, ..Scenario::default() };
    let mut world = World::default();
    assert_eq!(world.run(&scenario).violation, None);
    let leader = world.availability.last_leader.0.expect("a healthy cluster has a leader");
    let other = world.processes.iter().map(|process| process.id).find(|id| *id != leader).expect("three members");
    (world, leader, other)
}

fn statuses(world: &World) -> impl Iterator<Item = Status> {
    world.processes.iter().filter_map(|process| process.node.as_ref()).map(|node| node.status())
}

fn activity(world: &mut World, id: NodeId) -> &mut MemberActivity {
    &mut world.availability.members[usize::from(id.0)]
}

/// The rules that apply only while there is an undisturbed *healthy set*: members that work, reach each other and
/// contain a quorum of each phase.
const HEALTHY_SET_RULES: [Case; 4] = [
    ("nobody has led", |world, now, _, _| {
        world.availability.last_leader.1 = Time::ZERO;
        world.check_leadership(now, &[]);
    }),
    ("has not followed its leader", |world, now, _, other| {
        activity(world, other).last_followed_at = Time::ZERO;
        let others: Vec<Status> = statuses(world).filter(|status| status.node != other).collect();
        world.check_leadership(now, &others);
    }),
    ("but n0 has refused every Command", |world, now, _, _| {
        activity(world, NodeId(0)).refusals[0] = Some(RefusalStreak { first: Time::ZERO, last: now });
        world.availability.on_request(NodeId(0), OPERATOR, &REQUEST, now);
        let response = ClientResponse::Refused { request: RequestKey::Tag(9), refusal: Refusal::NotReady };
        world.check_answer(NodeId(0), OPERATOR, &response);
    }),
    ("has not answered a request", |world, now, leader, _| {
        world.availability.on_request(leader, OPERATOR, &REQUEST, Time::ZERO);
        world.check_unanswered_requests(now);
    }),
];

#[test]
fn healthy_set_must_elect_a_leader_and_respond() {
    for (text, corrupt) in HEALTHY_SET_RULES {
        let (mut world, leader, other) = undisturbed();
        let now = world.now();
        corrupt(&mut world, now, leader, other);
        let found = world.outcome.violation.take().expect(text);
        assert!(found.oracle == Oracle::Availability && found.text.contains(text), "{found}");

        let (mut world, leader, other) = undisturbed();
        (0..3).for_each(|id| world.availability.disturb(NodeId(id), now));
        corrupt(&mut world, now, leader, other);
        assert_eq!(world.outcome.violation, None);
    }
}

#[test]
fn follower_must_respond_even_without_a_healthy_set() {
    let (mut world, _, other) = undisturbed();
    let now = world.now();
    (0..3).for_each(|id| world.availability.disturb(NodeId(id), now));
    world.availability.on_request(other, OPERATOR, &REQUEST, Time::ZERO);
    world.check_unanswered_requests(now);
    let found = world.outcome.violation.take().expect("an unanswered request is a violation");
    assert!(found.text.contains("does not lead, but has not answered"), "{found}");
}

#[test]
fn unresponsive_leader_must_be_replaced() {
    let (mut world, leader, _) = undisturbed();
    let now = world.now();
    world.availability.disturb(leader, now);
    world.availability.on_request(leader, OPERATOR, &REQUEST, Time::ZERO);
    world.check_unanswered_requests(now);
    let found = world.outcome.violation.take().expect("an unanswered request is a violation");
    assert!(found.text.contains("cannot serve, but others can"), "{found}");
}
