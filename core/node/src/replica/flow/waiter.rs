//! The recipient of a command's result, and the reports that a leader sends to a follower that has
//! [forwarded](super::forwarding) the command.

use crate::{
    batch::Command,
    ids::{ConnectionId, Digest, Incarnation, Index, NodeId, NodeSet},
    interface::Output,
    message::{ForwardOutcome, PeerMessage, Rejection, RequestKey},
    options::{Delegate, Options},
    replica::step_context::StepContext,
    time::Time,
};

/// How many of the latest outputs [`report_rejection`] searches for a preceding `Forwarded` message, into which it can
/// merge a rejection.
const MERGE_LOOKBACK_OUTPUTS: usize = 64;

/// The recipient of a command's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A client that is connected to this node.
    Client {
        connection: ConnectionId,
        request: RequestKey,
        /// When the request arrived.
        at: Time,
    },
    /// A follower that forwarded the command and replies to its client itself.
    Forwarder {
        node: NodeId,
        /// Identifies the `Forward` message.
        nonce: (Incarnation, u64),
        /// Position of the command in that message.
        position: u32,
        /// The session and sequence number, if the command is a write.
        write: Option<RequestKey>,
    },
}

impl Waiter {
    /// Whether this waiter is a client that might be waiting for `command`. Only writes have an id that can be
    /// compared, so a client that waits for another kind of command matches every command that is not a write.
    pub(super) fn matches_command(&self, command: &Command<&[u8]>) -> bool {
        self.connection().is_some() && self.write() == command.write_key()
    }

    /// The session and sequence number, if the command is a write.
    #[inline]
    pub(super) fn write(&self) -> Option<RequestKey> {
        match *self {
            Waiter::Client { request: request @ RequestKey::Write(..), .. } => Some(request),
            Waiter::Client { .. } => None,
            Waiter::Forwarder { write, .. } => write,
        }
    }

    /// For a forwarded command: the follower, its `Forward` message, and the command's position in that message.
    pub(super) fn forward_origin(&self) -> Option<(NodeId, (Incarnation, u64), u32)> {
        match *self {
            Waiter::Forwarder { node, nonce, position, .. } => Some((node, nonce, position)),
            Waiter::Client { .. } => None,
        }
    }

    /// Whether this is a client that can follow a redirect. A [local](ConnectionId::is_local) client cannot.
    pub fn can_follow_redirect(&self) -> bool {
        self.connection().is_some_and(|connection| !connection.is_local())
    }

    /// The client's connection, unless the command was forwarded.
    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        match self {
            Waiter::Client { connection, .. } => Some(*connection),
            Waiter::Forwarder { .. } => None,
        }
    }
}

/// Tells the followers at which index and position their forwarded commands are proposed. `waiters` has one entry for
/// each command of the batch at `index`, starting at `batch_position`.
#[inline]
pub(super) fn report_positions<'a>(
    context: &mut StepContext,
    (index, digest): (Index, Digest),
    mut batch_position: u32,
    waiters: impl Iterator<Item = &'a Waiter>,
) {
    let mut waiters = waiters.peekable();
    while let Some(waiter) = waiters.next() {
        let mut count = 1;
        if let Waiter::Forwarder { node, nonce, position: first, .. } = *waiter {
            while waiters.next_if(|next| next.forward_origin() == Some((node, nonce, first + count))).is_some() {
                count += 1;
            }
            let outcome = ForwardOutcome::Proposed { index, digest, batch_position, first, count };
            context.send_to(node, PeerMessage::Forwarded { nonce, outcome });
        }
        batch_position += count;
    }
}

/// Reports to a follower that the command at `position` of its message is rejected. Adjacent commands share one
/// message.
pub(super) fn report_rejection(
    context: &mut StepContext,
    node: NodeId,
    nonce: (Incarnation, u64),
    position: u32,
    rejection: &Rejection,
) {
    let outcome = |first, count| match *rejection {
        Rejection::Overloaded { retry_after } => ForwardOutcome::Overloaded { first, count, retry_after },
        Rejection::Invalid(ref reason) => ForwardOutcome::Invalid { first, count, reason: reason.as_str().into() },
        _ => ForwardOutcome::Rejected { first, count },
    };
    let to = NodeSet::only(node);
    if let Some(Output::Send { to: last_to, message: PeerMessage::Forwarded { nonce: last_nonce, outcome: last } }) =
        context.out.iter_mut().rev().take(MERGE_LOOKBACK_OUTPUTS).find(|output| !matches!(output, Output::Event(_)))
        && let (first, count) = last.range()
        && (*last_to, *last_nonce, first + count) == (to, nonce, position as usize)
        && *last == outcome(first as u32, count as u32)
    {
        *last = outcome(first as u32, count as u32 + 1);
    } else {
        context.send(to, PeerMessage::Forwarded { nonce, outcome: outcome(position, 1) });
    }
}

/// The follower that forwarded the command, if commands from different followers must go into separate batches.
pub(super) fn batch_origin_of(options: &Options, waiter: Waiter) -> Option<NodeId> {
    match options.delegate {
        Delegate::Forwarder => waiter.forward_origin().map(|(node, ..)| node),
        Delegate::None | Delegate::Rotate(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{interface::Ignored, node::tests::cluster};

    #[test]
    fn rejections_are_not_merged_across_many_events() {
        let mut node = cluster().take(0);
        for (events, messages) in [(MERGE_LOOKBACK_OUTPUTS - 1, 1), (MERGE_LOOKBACK_OUTPUTS, 2)] {
            node.with_test_context(|_, context| {
                report_rejection(context, NodeId(1), (Incarnation(1), 1), 0, &Rejection::OVERLOADED);
                (0..events).for_each(|_| context.ignore(Ignored::Unsolicited));
                report_rejection(context, NodeId(1), (Incarnation(1), 1), 1, &Rejection::OVERLOADED);
                assert_eq!(context.out.len(), events + messages);
            });
        }
    }
}
