//! Each rule fires when the service of a healthy cluster is made to look bad.

use super::*;
use crate::scenario::{Liveness, Scenario};
use iosdb_core::{Caller, Index, SessionId};

type Case = (&'static str, fn(&mut World, Time, NodeId, NodeId));

const QUESTION: ClientRequest = ClientRequest {
    tag: 9,
    caller: Caller::ANONYMOUS,
    body: Body::KeepAlive { session: SessionId { index: Index(1), position: 0 } },
};

/// A cluster of three that nothing has disturbed for ten seconds, its leader, and another member.
fn undisturbed() -> (World, NodeId, NodeId) {
    let scenario = Scenario { seed: 7, run: Span::secs(10), liveness: Liveness::Off, ..Scenario::default() };
    let mut world = World::default();
    assert_eq!(world.run(&scenario).violation, None);
    let leader = world.availability.office.0.expect("a healthy cluster has a leader");
    let other = world.processes.iter().map(|process| process.id).find(|id| *id != leader).expect("there are three");
    (world, leader, other)
}

fn statuses(world: &World) -> impl Iterator<Item = Status> {
    world.processes.iter().filter_map(|process| process.node.as_ref()).map(|node| node.status())
}

fn service(world: &mut World, id: NodeId) -> &mut Service {
    &mut world.availability.members[usize::from(id.0)]
}

/// The rules that hold only while nothing disturbs the core.
const IN_A_CORE: [Case; 4] = [
    ("nobody has led", |world, now, _, _| {
        world.availability.office.1 = Time::ZERO;
        world.check_leadership(now, &[]);
    }),
    ("has not followed its leader", |world, now, _, other| {
        service(world, other).followed = Time::ZERO;
        let others: Vec<Status> = statuses(world).filter(|status| status.node != other).collect();
        world.check_leadership(now, &others);
    }),
    ("but n0 has refused every Command", |world, now, _, _| {
        service(world, NodeId(0)).refusals[0] = Some(Refusals { first: Time::ZERO, last: now });
        world.availability.asked(NodeId(0), OPERATOR, &QUESTION, now);
        let response = ClientResponse::Refused { request: RequestKey::Tag(9), refusal: Refusal::NotReady };
        world.check_answer(NodeId(0), OPERATOR, &response);
    }),
    ("has not answered a request", |world, now, leader, _| {
        world.availability.asked(leader, OPERATOR, &QUESTION, Time::ZERO);
        world.check_answers(now);
    }),
];

#[test]
fn an_undisturbed_core_owes_a_leader_and_answers() {
    for (text, spoil) in IN_A_CORE {
        let (mut world, leader, other) = undisturbed();
        let now = world.now();
        spoil(&mut world, now, leader, other);
        let found = world.outcome.violation.take().expect(text);
        assert!(found.oracle == Oracle::Availability && found.text.contains(text), "{found}");

        let (mut world, leader, other) = undisturbed();
        (0..3).for_each(|id| world.availability.disturb(NodeId(id), now));
        spoil(&mut world, now, leader, other);
        assert_eq!(world.outcome.violation, None);
    }
}

#[test]
fn without_a_core_only_a_leader_may_let_requests_wait() {
    let (mut world, _, other) = undisturbed();
    let now = world.now();
    (0..3).for_each(|id| world.availability.disturb(NodeId(id), now));
    world.availability.asked(other, OPERATOR, &QUESTION, Time::ZERO);
    world.check_answers(now);
    let found = world.outcome.violation.take().expect("nobody answers");
    assert!(found.text.contains("does not lead, but has not answered"), "{found}");
}

#[test]
fn a_leader_that_cannot_serve_is_replaced_if_others_can() {
    let (mut world, leader, _) = undisturbed();
    let now = world.now();
    world.availability.disturb(leader, now);
    world.availability.asked(leader, OPERATOR, &QUESTION, Time::ZERO);
    world.check_answers(now);
    let found = world.outcome.violation.take().expect("nobody answers");
    assert!(found.text.contains("cannot serve, but others can"), "{found}");
}
