//! Faults in the content of messages between members: wrong state hashes, and views with a very high round.

use super::{Fault, Miscount, Occurrence, Outbid};
use crate::{
    generator::Random,
    outcome::Counter,
    scenario::{Lasting, Scenario, argument::Argument, check, parse::Words},
    world::{World, trace_event::FaultText},
};
use iosdb_core::{
    ids::{NodeId, View},
    interface::Input,
    message::PeerMessage,
    time::Time,
};
use std::fmt;

impl Fault for Miscount {
    /// Until the member heals, because members only compare their states at every 64th index.
    fn generate(random: &mut Random<'_>) {
        if random.draw.one_in(6) {
            let at = Time(random.draw.time(0, random.scenario.run.0 / 2));
            let node = random.draw.node(random.scenario.cluster.nodes);
            random.add(at, Miscount { node, lasting: Lasting::default() });
        }
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        world.processes[usize::from(node.0)].impairment.miscounts = true;
        world.outcome.counters.count(Counter::StatesMiscounted);
        world.describe(node, || FaultText {
            label: "wrong hash",
            trace: "reports wrong hashes of its state".into(),
            story: format!("{node} begins to report wrong hashes of its state, as if its memory were damaged."),
        });
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.processes[usize::from(occurrence.node().0)].impairment.miscounts = false;
        true
    }
}

impl World {
    /// Whether a member leads, and another one has reported wrong hashes.
    pub(in crate::world) fn leads_miscounting(&self, node: NodeId) -> bool {
        self.processes[usize::from(node.0)].leading.is_some()
            && self.outcome.counters.get(Counter::StatesMiscounted) > 0
    }

    /// Replaces the state hash in a message of a member that miscounts.
    pub(in crate::world) fn miscount(&self, node: NodeId, message: &mut PeerMessage) {
        if self.processes[usize::from(node.0)].impairment.miscounts
            && let PeerMessage::HeartbeatAck { checkpoint: Some(checkpoint), .. } = message
        {
            checkpoint.1 ^= 1;
        }
    }
}

/// The round of a view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Round(pub u64);

/// Members ignore views with a higher round than [`View::ROUND_MAX`]. This leaves enough rounds for a run.
const ROUND_MAX: u64 = View::ROUND_MAX - (1 << 20);

impl Argument for Round {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let text = rest.next("the round of a view")?;
        text.parse().map(Round).map_err(|_| format!("\"{text}\" is not the round of a view"))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.0)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::require(self.0 <= ROUND_MAX, || format!("round {} is above {ROUND_MAX}", self.0))
    }
}

impl Fault for Outbid {
    /// Just below a power of two, so that the next views are on both sides of it.
    fn generate(random: &mut Random<'_>) {
        if random.draw.one_in(8) {
            let bits = *random.draw.pick(&[7, 8, 14, 16, 31, 32, 40]);
            let at = Time(random.draw.time(0, random.scenario.run.0 / 2));
            let round = Round((1 << bits) - random.draw.range(1, 3));
            random.add(at, Outbid { round });
        }
    }

    /// A forged answer to a pre-vote: it is only a hint, and changes no promise.
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let nodes = world.processes.len() as u8;
        if nodes == 1 {
            return false;
        }
        for node in (0..nodes).map(NodeId) {
            let from = NodeId((node.0 + 1) % nodes);
            let process = &world.processes[usize::from(node.0)];
            if process.runs() && !process.paused {
                let promised = View { round: self.round.0, node: from };
                let message = PeerMessage::PreVoteReply { view: View::ZERO, missing_leader: false, promised };
                world.feed(node, Input::Peer { from, message }, None);
            }
        }
        world.outcome.counters.count(Counter::ViewsOutbid);
        true
    }
}
