//! The oracle `divergence`: a leader tells a member to stop only if that member has reported a wrong hash, and a
//! majority of the voters has had the right one at that index or later. An earlier agreement says nothing about the
//! leader's state.

use super::{Event, Kind, Verdict};
use crate::oracle::Oracle;
use iosdb_core::{Index, Input, NodeId, NodeSet, message::PeerMessage};
use std::collections::BTreeMap;

/// What each leader has heard from each member.
#[derive(Default)]
pub struct Divergence(BTreeMap<(NodeId, NodeId), Reports>);

#[derive(Default)]
struct Reports {
    /// The highest index with a right hash.
    agreed: Index,
    /// The members that were not readers at the last wrong hash.
    differed_among: Option<NodeSet>,
}

impl Divergence {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::StepBegins {
                id,
                input: Input::Peer { from, message: PeerMessage::HeartbeatAck { checkpoint: Some(checkpoint), .. } },
                ..
            } => {
                let reports = self.0.entry((id, *from)).or_default();
                if event.ghost.outcome(checkpoint.0).is_some_and(|it| it.state_hash == checkpoint.1) {
                    reports.agreed = reports.agreed.max(checkpoint.0);
                } else {
                    reports.differed_among = event.cluster.node(id).map(|node| node.configuration().spec().voters());
                }
            }
            Kind::Sent { from, to, message: PeerMessage::Diverged { index, .. }, .. } => {
                event.count(Oracle::Divergence);
                let others = self.0.iter().filter(|((leader, _), it)| *leader == from && it.agreed >= *index);
                let agreeing = others.map(|((_, member), _)| *member).collect::<NodeSet>().with(from);
                let voters = self.0.get(&(from, to)).and_then(|it| it.differed_among);
                if voters.is_none_or(|voters| 2 * agreeing.intersection(voters).len() <= voters.len()) {
                    let text = format!("{from} tells {to} to stop, but no majority contradicts its state at {index}");
                    return event.violation(Oracle::Divergence, text);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated};

    #[test]
    fn an_earlier_agreement_does_not_count() {
        let fixture = Fixture::new("");
        let [from, to, other] = [0, 1, 2].map(NodeId);
        let message = &PeerMessage::Diverged { index: Index(128), state_hash: 0 };
        let check = |agreed| {
            let wrong = Reports { agreed: Index::ZERO, differed_among: Some([from, to, other].into_iter().collect()) };
            let right = Reports { agreed: Index(agreed), differed_among: None };
            let mut oracle = Divergence([((from, to), wrong), ((from, other), right)].into());
            violated(oracle.observe(&fixture.event(Kind::Sent { from, to, message, bytes: 0 })))
        };
        assert_eq!([64, 128].map(check), [Some(Oracle::Divergence), None]);
    }
}
