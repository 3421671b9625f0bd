//! Offered sessions, which save a new client the commit of a registration.
//!
//! A member offers the id of a session to each new connection, and on request. An offer needs no state. The first write
//! or keep-alive with that id opens the session, in the same log entry.
//!
//! # Why no request is executed twice
//! - *An id has one client.* It consists of the member's applied index, id and incarnation, and a counter. A member
//!   offers ids only at indexes of an epoch in which its data directory votes, so two data directories of one member
//!   use different indexes.
//! - *An id is opened at most once.* While its session is open, the id is in the session table. After the session has
//!   been closed or has expired, [`EndedSessions`] blocks the id for ever. So all copies of a request that could be
//!   executed reach the same session, which executes only the first.
//!
//! An id that was never used may be blocked too, once many sessions with later ids have been closed or have expired. A
//! request with such an id gets `Expired`. If the client has sent no other copy, it registers a session and sends the
//! request again.

use crate::{
    ids::SessionId,
    interface::Output,
    limits::{Limit, Limits},
    service::hash_words,
};
use alloc::{collections::BTreeSet, vec::Vec};

/// The highest ids of offered sessions that have been closed or have expired. Once the set is full, all ids below its
/// lowest id are blocked too, because they might have been dropped from the set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EndedSessions {
    limit: usize,
    ids: BTreeSet<SessionId>,
    hash_sum: u64,
}

impl EndedSessions {
    pub fn new(limits: &Limits) -> Self {
        Self { limit: limits.ended_sessions, ids: BTreeSet::new(), hash_sum: 0 }
    }

    /// Whether a session with this id must not be opened, because it has been open before, or might have been.
    pub fn check_blocked(&self, id: SessionId, out: &mut Vec<Output>) -> bool {
        let is_forgotten = self.ids.len() == self.limit && Some(&id) < self.ids.first();
        if is_forgotten {
            Output::emit_limit_reached(out, Limit::EndedSessions);
        }
        is_forgotten || self.ids.contains(&id)
    }

    pub fn insert(&mut self, id: SessionId) {
        if self.ids.insert(id) {
            self.hash_sum = self.hash_sum.wrapping_add(hash(id));
        }
        if self.ids.len() > self.limit
            && let Some(lowest) = self.ids.pop_first()
        {
            self.hash_sum = self.hash_sum.wrapping_sub(hash(lowest));
        }
    }

    pub fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.ids.iter().copied()
    }

    pub fn is_intact(&self) -> bool {
        self.ids().map(hash).fold(0, u64::wrapping_add) == self.hash_sum
    }

    pub fn fingerprint(&self) -> u64 {
        self.hash_sum
    }
}

fn hash(id: SessionId) -> u64 {
    hash_words([id.index.0, u64::from(id.position)])
}
