//! Detects corruption of a node's memory, by checking the data against its hashes.
//!
//! A node that finds corruption drops all outputs of that step, and stops. That is equivalent to a crash just before
//! the step, which is always safe. So the corruption reaches no client, peer or finalized snapshot, and the next start
//! reads the intact files.
//!
//! - A batch is checked before it is executed or sent, because a receiver computes the digest anew, and would notice
//!   nothing.
//! - Counters and sums are covered by the hash of the state, which must not change between two batches.
//! - Sessions and the service check what they put into a snapshot. The service may also check what it reads.
//! - The [scrubber](super::scrubber) visits all of these in the background.

use super::Node;
use crate::{
    ids::Index,
    interface::Output,
    message::PeerMessage,
    service::{
        ScrubResult, Service,
        work::{self, Work},
    },
};

#[derive(Clone, Debug)]
pub(super) struct MemoryChecks {
    /// The hash of the state after the last batch.
    pub state_hash: u64,
    is_corrupt: bool,
    stage: MemoryCheckStage,
}

/// What the scrubber's pass over memory checks next.
#[derive(Clone, Copy, Debug)]
enum MemoryCheckStage {
    Sessions,
    Service,
    /// The batch at this index, and then those below it.
    Log(Index),
}

impl MemoryChecks {
    pub fn new(state_hash: u64) -> Self {
        Self { state_hash, is_corrupt: false, stage: MemoryCheckStage::Sessions }
    }
}

impl<S: Service> Node<S> {
    /// Whether the step that has produced `outputs` has encountered corruption.
    #[inline]
    pub(super) fn has_found_corruption(&self, outputs: &[Output]) -> bool {
        let is_corrupt = |output: &Output| matches!(output, Output::Send { message, .. } if has_corrupt_batch(message));
        self.memory_checks.is_corrupt || self.machine.is_corrupt() || outputs.iter().any(is_corrupt)
    }

    pub(super) fn check_state_hash(&mut self) {
        self.memory_checks.is_corrupt |= self.machine.state_hash() != self.memory_checks.state_hash;
    }

    /// Returns whether the batch at `index` may be executed.
    pub(super) fn check_before_execution(&mut self, index: Index) -> bool {
        self.check_state_hash();
        self.memory_checks.is_corrupt |=
            self.replica.member.log().committed(index).is_some_and(|batch| !batch.is_intact());
        !self.memory_checks.is_corrupt
    }

    /// Continues the pass over memory. Returns whether the pass is complete.
    pub(super) fn scrub_memory(&mut self, mut budget: Work) -> bool {
        self.check_state_hash();
        let log = self.replica.member.log();
        while budget > 0 && !self.memory_checks.is_corrupt {
            let (scrubbed, next) = match self.memory_checks.stage {
                MemoryCheckStage::Sessions => (self.machine.scrub_sessions(&mut budget), MemoryCheckStage::Service),
                MemoryCheckStage::Service => {
                    (self.machine.service_mut().scrub(&mut budget), MemoryCheckStage::Log(log.last()))
                }
                MemoryCheckStage::Log(index) if index <= log.last_evicted() => {
                    self.memory_checks.stage = MemoryCheckStage::Sessions;
                    return true;
                }
                MemoryCheckStage::Log(index) => {
                    let batch = log.at(index).accepted.as_ref().map(|(_, batch)| batch);
                    let bytes = batch.map_or(0, |batch| batch.bytes().len());
                    budget = budget.saturating_sub(2 * work::VISIT + work::cost_of_comparing(bytes));
                    let is_intact = batch.is_none_or(|batch| batch.is_intact());
                    (
                        if is_intact { ScrubResult::Intact } else { ScrubResult::Corrupt },
                        MemoryCheckStage::Log(Index(index.0 - 1)),
                    )
                }
            };
            match scrubbed {
                ScrubResult::Unfinished => break,
                ScrubResult::Intact => self.memory_checks.stage = next,
                ScrubResult::Corrupt => self.memory_checks.is_corrupt = true,
            }
        }
        false
    }

    /// Lets the simulator corrupt the state. The node treats any change as corruption.
    #[doc(hidden)]
    pub fn service_to_corrupt(&mut self) -> &mut S {
        self.machine.service_mut()
    }
}

fn has_corrupt_batch(message: &PeerMessage) -> bool {
    message.try_map_payloads(&mut |batch| batch.is_intact().then_some(()).ok_or(())).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Input, Nanos, NodeId, NodeSet, RamCluster, batch::Batch};
    use alloc::vec;

    #[test]
    fn a_corrupted_batch_is_neither_executed_nor_kept_nor_sent() {
        let follower = NodeId(1);
        let corrupted = Batch::start(crate::backup::StartEntry { unix_ns: 1, first: 0, level: 1 }).with_flipped_bit();
        for is_committed in [false, true] {
            let mut cluster = RamCluster::new(3, ());
            let node = cluster.member(follower).node.as_mut().unwrap();
            let index = node.status().last_index.next();
            let view = node.status().view;
            let message = PeerMessage::Batches { batches: vec![(index, corrupted.clone())] };
            assert!(node.has_found_corruption(&[Output::Send { to: NodeSet::only(NodeId(2)), message }]));
            let from = NodeId(0);
            let batch = corrupted.clone();
            let commit_index = Index::ZERO;
            let accept = PeerMessage::Accept { view, index, batch, commit_index, coordinator: from };
            let chosen = is_committed.then(|| PeerMessage::Chosen { view, index, digest: corrupted.digest() });
            for message in [accept].into_iter().chain(chosen) {
                cluster.step(follower, Input::Peer { from, message });
            }
            assert_eq!(cluster.node(follower).is_none(), is_committed);
            cluster.run_for(Nanos::secs(6));
            assert!(cluster.node(follower).is_none());
        }
    }
}
