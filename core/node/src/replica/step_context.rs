//! The context of one step of the node (a [`StepContext`]), and the actions that wait until the disk has synced.

use super::member::Member;
use crate::{
    ids::{ConnectionId, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, Output},
    journal::Journal,
    limits::Limit,
    message::{ClientResponse, PeerMessage, Rejection, RequestKey},
    paxos::{Acceptance, Campaign, Recorder, SyncQueue},
    time::Time,
};
use alloc::{boxed::Box, vec::Vec};
use rand_chacha::ChaCha8Rng;

/// Time, random numbers, the journal and the outputs of one step.
pub struct StepContext<'a> {
    /// The time of this step.
    pub now: Time,
    /// The node's own random number generator, seeded by the driver.
    pub rng: &'a mut ChaCha8Rng,
    pub journal: &'a mut Journal,
    /// Actions for the driver to perform.
    pub out: &'a mut Vec<Output>,
}

impl StepContext<'_> {
    /// Reports a trace event.
    #[inline(always)]
    pub fn emit_event(&mut self, node_event: NodeEvent) {
        Output::emit_event(self.out, node_event);
    }

    /// Reports that an input was ignored, and why.
    pub fn ignore(&mut self, reason: Ignored) {
        self.emit_event(NodeEvent::Ignored(reason));
    }

    /// If `is_reached` is true, reports that `limit` was reached. Returns `is_reached`.
    #[inline(always)]
    pub(super) fn report_if_at_limit(&mut self, limit: Limit, is_reached: bool) -> bool {
        if is_reached {
            Output::emit_limit_reached(self.out, limit);
        }
        is_reached
    }

    /// Sends a message at once. Use it only for messages that do not depend on unsynced state.
    pub fn send(&mut self, to: NodeSet, message: PeerMessage) {
        self.send_with(to, || message);
    }

    pub fn send_to(&mut self, to: NodeId, message: PeerMessage) {
        self.send(NodeSet::only(to), message);
    }

    /// Like [`StepContext::send`], for frequent messages: `message` is built directly in the output.
    #[inline(always)]
    pub fn send_with(&mut self, to: NodeSet, message: impl FnOnce() -> PeerMessage) {
        if !to.is_empty() {
            Output::emit_with(self.out, || {
                let message = message();
                let is_vote = matches!(message, PeerMessage::Promise(_) | PeerMessage::Accepted { .. });
                assert!(!is_vote, "a vote waits for the disk");
                Output::Send { to, message }
            });
        }
    }
}

impl Recorder for StepContext<'_> {
    fn journal(&mut self) -> &mut Journal {
        self.journal
    }

    #[inline(always)]
    fn emit_event(&mut self, node_event: NodeEvent) {
        StepContext::emit_event(self, node_event);
    }
}

/// An action that waits until the earlier journal records are durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a message that promises or reports durable state.
    Send {
        to: NodeId,
        /// Boxed to keep `Effect` small, because acceptances are far more frequent.
        message: Box<PeerMessage>,
    },
    /// Acknowledge a heartbeat that arrived before the promise of its view was durable.
    AcknowledgeHeartbeat { view: View, number: u64 },
    /// Count an acceptance here, or report it to the replica that runs phase 2 for the index.
    Accepted {
        acceptance: Acceptance,
        /// The replica that runs phase 2: the leader or its delegate.
        coordinator: NodeId,
    },
    /// Ask the peers to promise the view in which this node is a candidate.
    Candidacy(Campaign),
    /// The bootstrap of the cluster is durable on this disk.
    Bootstrapped,
    /// Everything that was decided in the epoch is durable on this disk, and recorded as committed.
    EpochEnded,
    /// The next epoch is durable on this disk.
    EpochEntered,
    /// A copy of a data directory has made up for everything that it may have lacked, and that is durable.
    CopyResolved,
}

pub type WithheldEffects = SyncQueue<Effect>;

impl WithheldEffects {
    /// Whether an acceptance at or below `index` waits for the disk.
    pub fn holds_acceptance(&self, index: Index) -> bool {
        self.any(|effect| matches!(effect, Effect::Accepted { acceptance, .. } if acceptance.proposal().index <= index))
    }

    /// Whether an outdated acceptance still waits for the disk. An acceptance is outdated if its view is lower than
    /// `current`, or if its index is at or below `committed`.
    pub fn holds_outdated_acceptance(&self, current: View, committed: Index) -> bool {
        self.any(|effect| match effect {
            Effect::Accepted { acceptance, .. } => {
                let proposal = acceptance.proposal();
                proposal.view < current || proposal.index <= committed
            }
            _ => false,
        })
    }

    #[inline]
    pub(super) fn is_full(&self, context: &mut StepContext, member: &Member) -> bool {
        context.report_if_at_limit(Limit::WithheldEffects, self.len() >= member.options.limits.withheld_effects)
    }
}

/// Whether too many bytes are waiting for the disk.
#[inline]
pub(super) fn is_backlogged(context: &mut StepContext, member: &Member) -> bool {
    context.report_if_at_limit(
        Limit::DiskBacklogBytes,
        context.journal.backlog() > member.options.limits.disk_backlog_bytes,
    )
}

/// Replies to a client's command whose only result is success or a rejection, such as a request for a transfer.
pub(crate) fn respond(
    context: &mut StepContext,
    (connection, tag): (ConnectionId, u64),
    result: Result<(), Rejection>,
) {
    let response = match result {
        Ok(()) => ClientResponse::Done { tag },
        Err(rejection) => ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection },
    };
    context.out.push(Output::Reply { connection, response });
}
