//! Members accept one batch in two views, and an `Accepted` of the first view arrives late. The acceptances of both
//! views together may add up to a quorum, although the batch is not chosen.

use super::{rare::when, sampler::Sampler};
use crate::scenario::{
    Delivery, Endpoint, EventKind, Line, MessageKind, NodeSelector, Override, Scenario, Target,
    faults::{Change, Isolate, Reject, Settings},
};
use iosdb_core::{Delegate, Nanos, NodeId, View};

/// The usual view of the first leader.
const FIRST_VIEW: Option<View> = Some(View { round: 1, node: NodeId(0) });

pub(super) fn add_split_quorum(rng: &mut Sampler, scenario: &mut Scenario) {
    let configuration = scenario.cluster.configuration().expect("generated clusters are valid");
    match (configuration.quorums().smallest_phase2_quorum(), scenario.cluster.options.delegate) {
        // With a quorum of at most two, the leader and any one other member already choose the batch.
        (..3, _) => {}
        (_, Delegate::Rotate(_)) => split_quorum_at_delegate(scenario),
        (quorum, _) if rng.one_in(6) => split_quorum_at_leader(rng, scenario, quorum),
        _ => {}
    }
}

/// One follower accepts the batch. Then the leader moves to its next view, in which too few others accept it.
fn split_quorum_at_leader(rng: &mut Sampler, scenario: &mut Scenario, quorum: usize) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let index = Some(rng.range(3, 6));
    scenario.overrides.push(delay_override(MessageKind::Accepted, None, FIRST_VIEW, index, timeout / 4));
    scenario.overrides.push(delay_override(MessageKind::Accept, Some(NodeId(1)), FIRST_VIEW, index, 100_000));
    for follower in 1..scenario.cluster.nodes {
        let accepts_in_next_view = (2..quorum).contains(&follower.into());
        let view = FIRST_VIEW.filter(|_| accepts_in_next_view);
        scenario.overrides.push(delay_override(MessageKind::Accept, Some(NodeId(follower)), view, index, timeout / 2));
    }
    let condition = when(NodeSelector::Any, EventKind::Proposes, index, 1, timeout / 16);
    scenario.plan.push(Line { condition, action: Reject { node: Target::TriggeringMember }.into() });
}

/// Two leaders delegate the same batch at index 1. The batch is a change of the configuration, because no other batch
/// can be delegated in two views: a recovered batch is not delegated, and every other new batch contains its view.
fn split_quorum_at_delegate(Scenario { cluster, plan, overrides, .. }: &mut Scenario) {
    let timeout = cluster.options.election_timeout.0;
    // Otherwise the entry that records the members' capacities would take index 1.
    cluster.capacities = false;
    cluster.options.elect_at_bootstrap = true;
    overrides.extend(
        [MessageKind::Accepted, MessageKind::Delegate]
            .map(|kind| delay_override(kind, None, FIRST_VIEW, None, timeout * 2)),
    );
    overrides.push(delay_override(MessageKind::Accept, None, None, Some(1), timeout));
    for nth in 1..=2 {
        let action = Change { node: Target::TriggeringMember, settings: Settings::default() }.into();
        plan.push(Line { condition: when(NodeSelector::Any, EventKind::OpensWindow, None, nth, 1_000), action });
    }
    let action = Isolate { node: Target::TriggeringMember, fault_duration: Some(Nanos(timeout * 2)).into() }.into();
    plan.push(Line { condition: when(NodeSelector::Any, EventKind::Proposes, Some(1), 1, timeout / 16), action });
}

fn delay_override(
    kind: MessageKind,
    to: Option<NodeId>,
    view: Option<View>,
    index: Option<u64>,
    nanos: u64,
) -> Override {
    let to = to.map(Endpoint::Node);
    let kind = Some(kind);
    let effect = Delivery::Delay(Nanos(nanos));
    Override::Message { from: None, to, kind, view, index, nth: None, effect }
}
