//! The part of the oracle `change` that concerns upgrades. `docs/reference/compatibility.md` promises that the leader
//! refuses to raise the feature level while it knows that a member has an older binary, even if that member is down.

use super::{Event, Kind, Verdict};
use crate::oracle::Oracle;
use iosdb_core::{
    Input, NodeEvent, NodeId, Output,
    message::{Admin, Body, ClientResponse, PeerMessage, RequestKey},
};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct FeatureLevels {
    /// For each running member and each of its peers: the highest level in the latest handshake from that peer. There
    /// is no entry unless the member has accepted that handshake.
    known_levels: BTreeMap<(NodeId, NodeId), u32>,
    step: Option<Step>,
}

/// The input of the current step, if it concerns this oracle.
#[derive(Clone, Copy)]
enum Step {
    Handshake {
        from: NodeId,
        level: u32,
    },
    /// The leader must reject the request with this tag, because of `old_member`.
    ForbiddenChange {
        tag: u64,
        old_member: NodeId,
    },
}

impl FeatureLevels {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::MemberStarting(id) => self.known_levels.retain(|(member, _), _| *member != id),
            Kind::StepBegins { id, input, .. } => self.step = self.classify(event, id, input),
            Kind::Stepped { id, outputs, .. } if self.step.is_some() => return self.end_step(event, id, outputs),
            _ => {}
        }
        Ok(())
    }

    #[inline]
    fn classify(&self, event: &Event<'_>, id: NodeId, input: &Input) -> Option<Step> {
        match input {
            Input::Peer { from, message: PeerMessage::Hello(hello) } => {
                Some(Step::Handshake { from: *from, level: hello.feature_levels.1 })
            }
            Input::Client { request, .. } => {
                let Body::Admin(Admin::ChangeMembers { change, .. }) = &request.body else { return None };
                let member = event.member(id);
                let node = member.node.filter(|_| member.led_view.is_some() && !member.is_stopping)?;
                // A member may be downgraded after the level has been raised.
                let is_raise = change.level > node.membership().level;
                let is_older = |peer: &NodeId| {
                    let has_old_binary = event.member(*peer).max_feature_level < change.level;
                    has_old_binary && self.known_levels.get(&(id, *peer)).is_some_and(|level| *level < change.level)
                };
                let old_member = change.draft.members.iter().copied().find(is_older).filter(|_| is_raise)?;
                Some(Step::ForbiddenChange { tag: request.tag, old_member })
            }
            _ => None,
        }
    }

    fn end_step(&mut self, event: &Event<'_>, id: NodeId, outputs: &[Output]) -> Verdict {
        // The link to the member's own disk may still be up when another disk is rejected in its place.
        let is_rejection = |output: &Output| matches!(output, Output::Event(NodeEvent::LinkRejected { .. }));
        match self.step.take() {
            Some(Step::Handshake { from, level })
                if event.cluster.node(id).is_some_and(|node| node.is_linked(from))
                    && !outputs.iter().any(is_rejection) =>
            {
                self.known_levels.insert((id, from), level);
            }
            Some(Step::Handshake { from, .. }) => _ = self.known_levels.remove(&(id, from)),
            Some(Step::ForbiddenChange { tag, old_member }) => {
                event.count_check(Oracle::Change);
                let is_accepted = |output: &Output| match output {
                    Output::Reply { response, .. } => {
                        response.key() == RequestKey::Tag(tag) && !matches!(response, ClientResponse::Rejected { .. })
                    }
                    _ => false,
                };
                if outputs.iter().any(is_accepted) {
                    let text = format!("{id} raises the feature level, although {old_member} has an older binary");
                    return event.violation(Oracle::Change, text);
                }
            }
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};
    use iosdb_core::{Change, ConnectionId, Epoch, SYNTHETIC_FEATURE_LEVEL, Time, message::ClientRequest};

    #[test]
    fn a_leader_must_not_raise_the_level_above_that_of_a_known_member() {
        let fixture = Fixture::new("");
        let id = fixture.leader;
        let spec = fixture.nodes[0].configuration().spec().clone();
        let change = Box::new(Change { level: SYNTHETIC_FEATURE_LEVEL + 1, ..Change::of_settings(Epoch(1), spec) });
        let connection = ConnectionId(1);
        let request = ClientRequest::new(7, Admin::ChangeMembers { change, force: false });
        let input = &Input::Client { connection, request };
        let outputs = &[Output::Reply { connection, response: ClientResponse::Done { tag: 7 } }];
        let check = |is_known: bool| {
            let mut oracle = FeatureLevels::default();
            oracle.known_levels.extend(is_known.then_some(((id, NodeId(1)), SYNTHETIC_FEATURE_LEVEL)));
            let local_time = Time::ZERO;
            oracle.observe(&fixture.event(Kind::StepBegins { id, local_time, input })).unwrap();
            violated_oracle_of(oracle.observe(&fixture.event(Kind::Stepped { id, local_time, unix_ns: None, outputs })))
        };
        assert_eq!([true, false].map(check), [Some(Oracle::Change), None]);
    }
}
