//! The incarnation that identifies a process in its requests to the leader. [`super::learners`] explains why a learner
//! cannot use its ordinary incarnation.

use crate::{ids::Incarnation, replica::member::Member, service::hash_words};

/// Set in the incarnation that identifies the requests of a learner.
const LEARNER_BIT: u64 = 1 << 63;

/// Returns `incarnation` if it comes from the request of a learner. Such incarnations are hashes, so unlike those of
/// voters they have no order.
pub(crate) fn as_learner(incarnation: Incarnation) -> Option<Incarnation> {
    (incarnation.0 & LEARNER_BIT != 0).then_some(incarnation)
}

impl Member {
    /// Identifies this process in the requests that it sends to the leader for its clients.
    pub(crate) fn sender_incarnation(&self) -> Incarnation {
        if self.links.votes() {
            return self.incarnation;
        }
        let disk = self.links.directory_id().0;
        Incarnation(hash_words([disk as u64, (disk >> 64) as u64, self.incarnation.0]) | LEARNER_BIT)
    }
}
