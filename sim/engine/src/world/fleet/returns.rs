//! The oracle for members that return after a takeover. A member returns when it starts, when it continues after a
//! pause, and when it hears from a peer after a silence. If it can reach a successor of its cluster from then on, it
//! acknowledges no write and no linearizable read.

use super::machine_at;
use crate::{coverage::CoveragePoint, oracle::Oracle, world::World};
use iosdb_core::{Nanos, NodeId, NodeSet, Time};

/// The shortest pause or silence after which a member counts as returning.
const ABSENCE_TIME: Nanos = Nanos::secs(3);

#[derive(Default)]
pub(super) struct ProcessReturns {
    /// When the node last got a message from a peer.
    heard_at: Option<Time>,
    /// When the process was last seen running.
    ran_at: Time,
    /// The processes of successors that have been in reach ever since a return, each as its machine and incarnation.
    successors: Vec<(NodeId, u32)>,
}

impl World {
    pub(super) fn record_return(&mut self, machine_id: NodeId) {
        let now = self.now();
        let successors = self.successors_in_reach(machine_id);
        if !successors.is_empty() {
            self.outcome.coverage.insert(CoveragePoint::MemberReturnsAfterTakeover);
        }
        let returns = &mut self.driver(machine_id).returns;
        returns.successors = successors;
        returns.ran_at = now;
    }

    /// Called before a node gets a message from a peer.
    pub(super) fn record_peer_message(&mut self, machine_id: NodeId) {
        let now = self.now();
        let heard_at = self.driver(machine_id).returns.heard_at.replace(now);
        if heard_at.is_some_and(|heard_at| now.since(heard_at) < ABSENCE_TIME) {
            return;
        }
        // A member that is a quorum by itself has not been absent.
        let node = self.node_at(machine_id).expect("it gets a message");
        if !node.configuration().quorums().has_phase2_quorum(NodeSet::only(node.id())) {
            self.record_return(machine_id);
        }
    }

    /// Called when a paused process continues.
    pub(in crate::world) fn record_end_of_pause(&mut self, machine_id: NodeId) {
        let now = self.now();
        self.forget_periods_of_contact(machine_id);
        if now.since(self.driver(machine_id).returns.ran_at) >= ABSENCE_TIME {
            self.record_return(machine_id);
        }
    }

    /// Forgets the successors that are out of reach. Called at each tick, and when an attempt to connect fails.
    pub(super) fn track_successors(&mut self, machine_id: NodeId) {
        let now = self.now();
        self.driver(machine_id).returns.ran_at = now;
        if !self.driver(machine_id).returns.successors.is_empty() {
            let in_reach = self.successors_in_reach(machine_id);
            self.driver(machine_id).returns.successors.retain(|successor| in_reach.contains(successor));
        }
    }

    /// Called when a node acknowledges a write or a linearizable read.
    pub(super) fn check_acknowledgement(&mut self, machine_id: NodeId) {
        self.track_successors(machine_id);
        let successor = self.driver(machine_id).returns.successors.first().map(|(other, _)| *other);
        self.require(Oracle::Lifecycle, successor.is_none(), || {
            let other = successor.expect("the check has failed");
            format!("{machine_id} returns and acknowledges a request, although its successor on {other} is in reach")
        });
    }

    /// The processes that run a successor of this member's cluster at an address that the member knows. There are none
    /// once the operator has decided against a cluster, because the member may then have to serve.
    fn successors_in_reach(&self, machine_id: NodeId) -> Vec<(NodeId, u32)> {
        let (Some(node), Some(cluster)) = (self.active_node(machine_id), self.cluster_at(machine_id)) else {
            return Vec::new();
        };
        let is_known = |other: NodeId| {
            let mut peers = node.addresses().into_iter().filter(|(id, _)| *id != node.id());
            peers.any(|(_, addresses)| machine_at(&addresses) == Some(other))
                || node.votes() && self.is_fellow(machine_id, other)
        };
        let is_successor = |other: &NodeId| {
            self.directory_history(*other).ancestors.iter().any(|(ancestor, _)| *ancestor == cluster)
                && self.active_node(*other).is_some_and(|other| other.status().cluster.is_some())
                && self.are_connected(machine_id, *other)
                && is_known(*other)
                && !self.has_abandoned_any_cluster()
        };
        self.machine_ids().filter(is_successor).map(|other| (other, self.incarnation_of(other))).collect()
    }
}
