//! Faults in the content of messages between members: a member reports wrong hashes of its state (`ReportWrongHashes`),
//! all members hear of a view with a very high round number (`Outbid`), or a leader hears of a higher promise
//! (`Reject`).

use super::{Fault, Occurrence};
use crate::{
    outcome::Counter,
    scenario::faults::{Outbid, Reject, ReportWrongHashes},
    world::{World, trace_event::FaultText},
};
use iosdb_core::{Input, NodeId, View, message::PeerMessage};

impl Fault for ReportWrongHashes {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        world.processes[usize::from(node.0)].impairment.reports_wrong_hashes = true;
        world.outcome.counters.count(Counter::WrongStateHashes);
        world.trace_member_fault(node, || FaultText {
            label: "wrong hash",
            trace: "reports wrong hashes of its state".into(),
            explanation: format!("{node} begins to report wrong hashes of its state, as if its memory were corrupted."),
        });
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.processes[usize::from(occurrence.node().0)].impairment.reports_wrong_hashes = false;
        true
    }
}

impl World {
    /// Whether `node` is a leader, and a `ReportWrongHashes` fault has hit any member earlier in the run.
    pub(in crate::world) fn leads_after_miscount(&self, node: NodeId) -> bool {
        self.processes[usize::from(node.0)].led_view.is_some()
            && self.outcome.counters.get(Counter::WrongStateHashes) > 0
    }

    /// Corrupts the state hash in a message if its sender, `node`, has the `ReportWrongHashes` fault.
    pub(in crate::world) fn corrupt_state_hash(&self, node: NodeId, message: &mut PeerMessage) {
        if self.processes[usize::from(node.0)].impairment.reports_wrong_hashes
            && let PeerMessage::HeartbeatAck { checkpoint: Some(checkpoint), .. } = message
        {
            checkpoint.1 ^= 1;
        }
    }
}

impl Fault for Outbid {
    /// Sends each member a forged reply to a pre-vote, which claims that the sender has promised a view with the
    /// fault's round. Such a reply is only a hint, and changes no promise.
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let nodes = world.processes.len() as u8;
        if nodes == 1 {
            return false;
        }
        for node in (0..nodes).map(NodeId) {
            let from = NodeId((node.0 + 1) % nodes);
            let process = &world.processes[usize::from(node.0)];
            if process.is_running() && !process.paused {
                let promised = View { round: self.round.0, node: from };
                let message = PeerMessage::PreVoteReply {
                    view: View::ZERO,
                    missing_leader: false,
                    is_far_ahead: false,
                    promised,
                };
                world.step_node(node, Input::Peer { from, message }, None);
            }
        }
        world.outcome.counters.count(Counter::ViewsOutbid);
        true
    }
}

impl Fault for Reject {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        let members = world.ghost().last_members().to_vec();
        let process = &world.processes[usize::from(node.0)];
        let is_linked = |peer: &&NodeId| process.links[usize::from(peer.0)].is_some();
        let peer = members.iter().find(is_linked);
        let (Some(view), Some(&from), false) = (process.led_view, peer, process.paused) else { return false };
        let promised = View { round: view.round + 1, node: from };
        world.outcome.counters.count(Counter::LeadersRejected);
        world.trace_member_fault(node, || FaultText {
            label: "rejected",
            trace: format!("hears of a promise of {promised}"),
            explanation: format!("{node} hears that {from} has promised {promised}."),
        });
        world.step_node(node, Input::Peer { from, message: PeerMessage::Reject { view, promised } }, None);
        true
    }
}
