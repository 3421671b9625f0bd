//! The context of one step of the node (a [`Turn`]), and the queue that holds messages back until the disk has synced.
//!
//! A message that vouches for durable state (a promise, an acceptance, a candidacy) becomes an [`Effect`] with the
//! journal's current [`Ticket`]. The effect is performed once *all* records that were handed to the journal earlier are
//! durable. A single ordered queue is stricter than necessary, but simple. A promise, for instance, waits for every
//! acceptance journalled before it (H4).

use crate::{
    ids::{Digest, Index, NodeId, NodeSet, View},
    interface::{Ignored, Note, Output},
    journal::{Journal, Ticket},
    limits::Limit,
    message::PeerMessage,
    time::Time,
};
use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use rand_chacha::ChaCha8Rng;

/// Time, random numbers, the journal and the outputs of one step.
pub struct Turn<'a> {
    /// The time of this step.
    pub now: Time,
    /// The node's own random number generator, seeded by the driver.
    pub rng: &'a mut ChaCha8Rng,
    pub journal: &'a mut Journal,
    /// Actions for the driver to perform.
    pub out: &'a mut Vec<Output>,
}

impl Turn<'_> {
    /// Reports a trace event.
    #[inline(always)]
    pub fn note(&mut self, note: Note) {
        Output::put_note(self.out, note);
    }

    /// Reports that an input was ignored, and why.
    pub fn ignore(&mut self, why: Ignored) {
        self.note(Note::Ignored(why));
    }

    /// If `is_reached` is true, reports that `limit` was reached. Returns `is_reached`.
    #[inline(always)]
    pub(crate) fn at_limit(&mut self, limit: Limit, is_reached: bool) -> bool {
        if is_reached {
            Output::put_limit(self.out, limit);
        }
        is_reached
    }

    /// Sends a message at once. Use it only for messages that do not depend on unsynced state.
    pub fn send(&mut self, to: NodeSet, message: PeerMessage) {
        self.send_with(to, || message);
    }

    /// Like [`Turn::send`], for frequent messages: `message` is built directly in the output.
    #[inline(always)]
    pub fn send_with(&mut self, to: NodeSet, message: impl FnOnce() -> PeerMessage) {
        if !to.is_empty() {
            Output::put(self.out, || Output::Send { to, message: message() });
        }
    }
}

/// An action that waits until the earlier journal records are durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a message that vouches for durable state.
    Send {
        to: NodeId,
        /// Boxed to keep `Effect` small, because acceptances are far more frequent.
        message: Box<PeerMessage>,
    },
    /// Count an acceptance here, or report it to the replica that runs phase 2 for the index.
    Accepted {
        view: View,
        index: Index,
        digest: Digest,
        /// The replica that runs phase 2: the leader or its delegate.
        coordinator: NodeId,
    },
    /// Ask the peers to promise `view`, in which this node is a candidate.
    Candidacy { view: View },
    /// The bootstrap of the cluster is durable on this disk.
    Bootstrapped,
    /// Everything that was decided in the epoch is durable on this disk, and recorded as committed.
    EpochEnded,
    /// The next epoch is durable on this disk.
    EpochEntered,
}

/// Effects that wait for the disk, in the order in which they were caused.
#[derive(Clone, Debug, Default)]
pub struct WithheldEffects {
    queue: VecDeque<(Ticket, Effect)>,
}

impl WithheldEffects {
    /// Holds an effect back until everything handed to the journal so far is durable.
    #[inline(always)]
    pub fn push(&mut self, journal: &Journal, effect: impl FnOnce() -> Effect) {
        let ticket = journal.ticket();
        self.queue.extend(core::iter::once_with(|| (ticket, effect())));
    }

    /// Removes and returns the oldest effect, if its records are durable.
    pub fn pop(&mut self, journal: &Journal) -> Option<Effect> {
        let (ticket, _) = self.queue.front()?;
        journal.covers(*ticket).then(|| self.queue.pop_front().expect("the queue is not empty").1)
    }

    /// Whether an acceptance at or below `index` waits for the disk.
    pub fn holds_acceptance(&self, index: Index) -> bool {
        self.queue.iter().any(|(_, effect)| matches!(effect, Effect::Accepted { index: at, .. } if *at <= index))
    }

    /// Whether an outdated acceptance still waits for the disk. An acceptance is outdated if its view is lower than
    /// `current`, or if its index is at or below `committed`.
    pub fn holds_outdated_acceptance(&self, current: View, committed: Index) -> bool {
        self.queue.iter().any(|(_, effect)| match effect {
            Effect::Accepted { view, index, .. } => *view < current || *index <= committed,
            _ => false,
        })
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}
