//! Checks the evidence that a leader needs before it proposes, queues forwarded commands, confirms reads or transfers
//! leadership.

use super::{EpochRange, Process, PropertyViolation};
use crate::oracle::Oracle::{self, Leadership, Once, Read, Recovery, Window};
use iosdb_core::{
    ConnectionId, Incarnation, Index, Nanos, NodeEvent, NodeId, NodeSet, Output, StepDown, Time, View,
    message::{Admin, Body, ClientRequest, ClientResponse, PeerMessage},
};
use std::collections::{BTreeMap, BTreeSet};

type Nonce = (Incarnation, u64);

#[derive(Debug, Default)]
pub(super) struct LeaderChecks {
    /// The latest view that the process has led.
    view: View,
    stage: Stage,
    /// When each round of that view's heartbeats was sent.
    rounds: BTreeMap<u64, Time>,
    /// For each follower: when the latest round that it has acknowledged was sent.
    acknowledged: BTreeMap<NodeId, Time>,
    /// For each request for a read index: when it first arrived, and the promised view in its latest copy.
    index_requests: BTreeMap<(NodeId, Nonce), (Time, View)>,
    /// The connection and the tag of each request for a leadership transfer.
    transfer_requests: BTreeSet<(ConnectionId, u64)>,
    /// The sender and nonce of the latest `Forward`, and the view to which it is addressed.
    forward: ((NodeId, Nonce), View),
    queued_forwards: BTreeSet<(NodeId, Nonce)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    RecoveringUntil(Index),
    Serving,
    #[default]
    SteppedDown,
}

impl LeaderChecks {
    pub(super) fn on_request(&mut self, connection: ConnectionId, request: &ClientRequest) {
        if let Body::Admin(Admin::Transfer { .. }) = request.body {
            self.transfer_requests.insert((connection, request.tag));
        } else {
            self.transfer_requests.remove(&(connection, request.tag));
        }
    }

    pub(super) fn on_message(&mut self, now: Time, from: NodeId, message: &PeerMessage) {
        match *message {
            PeerMessage::HeartbeatAck { view, number, .. } if view == self.view => {
                if let Some(&sent_at) = self.rounds.get(&number) {
                    let latest = self.acknowledged.entry(from).or_default();
                    *latest = sent_at.max(*latest);
                }
            }
            PeerMessage::ReadIndexAsk { nonce, promised, .. } => {
                self.index_requests.entry((from, nonce)).or_insert((now, promised)).1 = promised;
            }
            PeerMessage::Forward { nonce, ref forward_options, .. } => {
                self.forward = ((from, nonce), forward_options.view);
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn on_output(
        &mut self,
        process: &Process,
        output: &Output,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        match output {
            Output::Event(node_event) => self.on_node_event(process, node_event, epoch),
            Output::Send { to, message } => self.on_send(process, *to, message, epoch),
            Output::Reply { connection, response: ClientResponse::Done { tag } }
                if self.transfer_requests.remove(&(*connection, *tag)) =>
            {
                process.require(process.led_view > self.view, Leadership, || {
                    format!("reports a handover as done, but has heard of no leader after {}", self.view)
                })
            }
            _ => Ok(()),
        }
    }

    fn on_node_event(
        &mut self,
        process: &Process,
        node_event: &NodeEvent,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        let commit_index = process.commit_index;
        match *node_event {
            NodeEvent::Leading { view, recovered } => {
                self.view = view;
                self.stage = Stage::RecoveringUntil(recovered);
                self.rounds.clear();
                self.acknowledged.clear();
                self.queued_forwards.clear();
            }
            NodeEvent::WindowOpened { view, .. } => {
                let has_recovered = matches!(self.stage, Stage::RecoveringUntil(last) if last <= commit_index);
                process.require(has_recovered, Leadership, || {
                    format!("opens the window of {view} before it has committed its recovered range")
                })?;
                self.stage = Stage::Serving;
            }
            // The last leader of an epoch is exempt: it campaigns in the next epoch, whether or not it has followers.
            NodeEvent::SteppedDown { view, reason: StepDown::Renewed }
                if epoch.last.is_none_or(|last| commit_index < last) =>
            {
                let followers = self.followers_since(process, Time::ZERO);
                process.require(epoch.quorums.is_phase2_quorum(followers), Leadership, || {
                    format!("moves above {view} without a pre-vote, but only {followers} have followed it")
                })?;
            }
            NodeEvent::SteppedDown { .. } | NodeEvent::Promised { .. } => self.stage = Stage::SteppedDown,
            NodeEvent::Proposed { view, index, .. } => {
                self.require_leading(process, view, "proposes")?;
                let limit = commit_index.plus(epoch.spec.window);
                process.require(index <= limit, Window, || format!("proposes {index}; its window ends at {limit}"))?;
            }
            NodeEvent::Installed { index, .. } if index > commit_index => {
                process.require(self.stage == Stage::SteppedDown, Leadership, || {
                    format!("installs a snapshot of {index} while it leads {}", self.view)
                })?;
            }
            // A `Forward` must be queued at most once, because otherwise a command that was rejected as overloaded
            // could still take effect.
            NodeEvent::ForwardQueued { from, .. } => {
                self.require_leading(process, self.forward.1, "queues forwarded commands")?;
                let is_new = self.queued_forwards.insert(self.forward.0);
                process.require(is_new, Once, || format!("queues the commands of one message of {from} twice"))?;
            }
            NodeEvent::ReadQueued { .. } => self.require_serving(process, Read, "picks a read index")?,
            NodeEvent::LeaseRead { .. } => {
                self.require_serving(process, Read, "relies on a lease")?;
                process.require(self.has_lease(process, epoch), Read, || {
                    format!("relies on a lease of {}, but no quorum has acknowledged a recent heartbeat", self.view)
                })?;
            }
            _ => {}
        }
        Ok(())
    }

    fn on_send(
        &mut self,
        process: &Process,
        to: NodeSet,
        message: &PeerMessage,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        match *message {
            PeerMessage::Heartbeat { view, number, .. } => {
                self.rounds.entry(number).or_insert(process.now);
                self.require_leading(process, view, "sends a heartbeat")
            }
            PeerMessage::Entries { leader_state: Some(ref leading), .. } => {
                self.require_serving(process, Recovery, "bounds a repair")?;
                process.require(leading.1 >= process.commit_index, Recovery, || {
                    format!("bounds a repair by {}, but has committed up to {}", leading.1, process.commit_index)
                })
            }
            PeerMessage::Transfer { view } | PeerMessage::Released { view } => {
                let has_stopped = view < self.view || view == self.view && self.stage == Stage::SteppedDown;
                process.require(has_stopped, Leadership, || format!("hands over {view} before it has stepped down"))
            }
            PeerMessage::ReadIndex { nonce, index: Some(_), .. } => to.iter().try_for_each(|reader| {
                self.require_serving(process, Read, "sends a read index")?;
                let is_confirmed = self.index_requests.get(&(reader, nonce)).is_some_and(|&(arrived_at, promised)| {
                    let followers = self.followers_since(process, arrived_at);
                    let followers = if promised == self.view { followers.with(reader) } else { followers };
                    epoch.quorums.is_phase2_quorum(followers) || self.has_lease(process, epoch)
                });
                process.require(is_confirmed, Read, || {
                    format!("sends {reader} a read index that no quorum has confirmed since the request")
                })
            }),
            _ => Ok(()),
        }
    }

    fn require_leading(&self, process: &Process, view: View, action: &str) -> Result<(), PropertyViolation> {
        let leads = view == self.view && self.stage != Stage::SteppedDown;
        process.require(leads, Leadership, || format!("{action} in {view}, which it does not lead"))
    }

    fn require_serving(&self, process: &Process, oracle: Oracle, action: &str) -> Result<(), PropertyViolation> {
        process
            .require(self.stage == Stage::Serving, oracle, || format!("{action}, but is no leader with an open window"))
    }

    /// The leader, and the members that have acknowledged a round that was sent at `time` or later.
    fn followers_since(&self, process: &Process, time: Time) -> NodeSet {
        let followers = self.acknowledged.iter().filter(|(_, sent_at)| **sent_at >= time);
        followers.map(|(node, _)| *node).chain([process.node]).collect()
    }

    /// Whether a phase 2 quorum is still bound by the lease, even if the leader's clock is as slow as the configuration
    /// allows and the followers' clocks are as fast.
    fn has_lease(&self, process: &Process, epoch: &EpochRange) -> bool {
        epoch.lease().is_some_and(|lease| {
            let error_ppm = u128::from(lease.clock_error_ppm);
            let safe_duration = u128::from(lease.duration.0) * (1_000_000 - error_ppm) / (1_000_000 + error_ppm);
            epoch.quorums.is_phase2_quorum(self.followers_since(process, process.now - Nanos(safe_duration as u64)))
        })
    }
}
