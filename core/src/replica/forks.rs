//! Forks: two members have committed different batches at one index. That takes a disk that forgets unnoticed, such as
//! an old copy that met no [witness](super::copies). Each side may then hold the only copy of acknowledged writes.
//!
//! `Hello`, `Prepare`, `Fetch`, and both directions of every exchange that confirms a read carry the sender's
//! [`Prefix`]. The end that is not behind compares it with its own log before it acts. If they differ, it processes
//! nothing more from that link, and repeats `Forked`, so that the other end does the same. So no read is confirmed
//! across a fork, and neither side fetches entries or a snapshot over its own writes. A prefix that ends in the
//! compacted part of the log cannot be compared.
//!
//! A member stops if the only leader that it hears is on the other side. A side that has a leader goes on.
//!
//! A committed prefix never changes. So without a fork no comparison fails, however late a message is.

use super::{Replica, turn::Turn};
use crate::{
    ids::{NodeId, NodeSet},
    interface::{Fault, Ignored, Note},
    message::{PeerMessage, Prefix},
};

impl Replica {
    /// Whether the log of `peer` contradicts this one. If so, the link is given up until it reconnects.
    #[inline]
    pub(super) fn detect_fork(&mut self, turn: &mut Turn, peer: NodeId, Prefix { index, hash }: Prefix) -> bool {
        let Some(hash) = self.log.hash_at(index).filter(|own| *own != hash) else { return false };
        self.forks.insert(peer, Prefix { index, hash });
        self.links.unverify(peer);
        self.report_forks(turn);
        true
    }

    pub(super) fn report_forks(&self, turn: &mut Turn) {
        for (peer, prefix) in &self.forks {
            turn.note(Note::StateDiffers { from: *peer, index: prefix.index });
            turn.send(NodeSet::only(*peer), PeerMessage::Forked(*prefix));
        }
    }

    #[cold]
    pub(super) fn receive_across_fork(&mut self, turn: &mut Turn, from: NodeId, message: &PeerMessage, fork: Prefix) {
        let leads = matches!(message, PeerMessage::Heartbeat { view, .. } if *view >= self.promised);
        if leads && (self.followed_leader == Some(from) || self.misses_leader(turn.now)) {
            self.stop_with_fault(Fault::Divergence { index: fork.index });
        }
        turn.ignore(Ignored::Unverified);
    }
}
