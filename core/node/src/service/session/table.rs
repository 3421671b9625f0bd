//! The session table: open sessions, their expiry, and an incremental hash over all of them.

use super::{
    offers::EndedSessions,
    replies::{Payload, Replies},
};
use crate::{
    audit::{self, AuditResult},
    caller::fair::{Shares, Tenant},
    ids::{Revision, Sequence, SessionId},
    limits::Limits,
    service::{
        ScrubResult, Sweep,
        capture::{Capture, Captured},
        hash_words,
        work::{self, Work},
    },
    time::{Nanos, Time},
};
use alloc::collections::{BTreeMap, BTreeSet};
use core::{num::NonZeroU64, ops::Bound};

/// The open sessions.
///
/// - `expiry_queue` has one entry for each session. The entry's time is no later than the session's expiry. Requests
///   are far more frequent than expiries, so an entry is rescheduled only when it is due, not on every request.
/// - `hash_sum` is the sum of the sessions' hashes, and `cached_bytes` is the total size of their long replies. A
///   reply is *long* if it is not stored inline and needs an allocation of its own ([`Payload::Shared`]).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sessions {
    ttl: Nanos,
    by_id: BTreeMap<SessionId, Session>,
    expiry_queue: BTreeSet<(Time, SessionId)>,
    pub ended: EndedSessions,
    /// The number of sessions of each owner.
    sessions_per_owner: Shares,
    hash_sum: u64,
    cached_bytes: usize,
    /// The snapshot in progress.
    capture: Option<Capture<SessionId, Session>>,
    sweep: Sweep<SessionId>,
}

/// A session as it was when the snapshot started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CapturedSession {
    id: SessionId,
    pub is_intact: bool,
    pub owner: Option<NonZeroU64>,
    last_active: Time,
    replies: Replies,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    /// The id of the user who may use the session, or `NonZeroU64::MAX` for a session that the members use. `None`
    /// until an identified caller uses the session.
    owner: Option<NonZeroU64>,
    replies: Replies,
    /// Log time of the last request.
    last_active: Time,
    /// When to check whether this session has expired: the time of its entry in `Sessions::expiry_queue`.
    expiry_check_at: Time,
    hash: u64,
}

impl Session {
    fn rehash(&mut self, id: SessionId) {
        self.hash = self.compute_hash(id, self.replies.fingerprint());
    }

    fn is_intact(&self, id: SessionId) -> bool {
        self.hash == self.compute_hash(id, self.replies.fingerprint()) && self.replies.audit().is_ok()
    }

    fn compute_hash(&self, id: SessionId, replies_hash: u64) -> u64 {
        let hash =
            hash_words([id.index.0, u64::from(id.position), self.last_active.0, self.replies.acked().0, replies_hash]);
        self.owner.map_or(hash, |owner| hash_words([hash, owner.get()]))
    }
}

impl CapturedSession {
    /// The session's id, the log time of its last request, and the sequence number up to which its client has
    /// acknowledged the replies.
    pub fn head(&self) -> (SessionId, Time, Sequence) {
        (self.id, self.last_active, self.replies.acked())
    }

    /// The first cached reply with a sequence number above `after`.
    pub fn reply(&self, after: Sequence) -> Option<(Sequence, Revision, &Payload)> {
        self.replies.next_cached(after)
    }
}

impl Sessions {
    pub fn new(ttl: Nanos) -> Self {
        Self {
            ttl,
            by_id: BTreeMap::new(),
            expiry_queue: BTreeSet::new(),
            ended: EndedSessions::new(&Limits::DEFAULT),
            sessions_per_owner: Shares::default(),
            hash_sum: 0,
            cached_bytes: 0,
            capture: None,
            sweep: Sweep::default(),
        }
    }

    /// Sets the session lifetime. The times in `expiry_queue` are lower bounds, so they stay valid as long as the
    /// lifetime only grows.
    pub fn set_ttl(&mut self, ttl: Nanos) {
        assert!(ttl >= self.ttl || self.by_id.is_empty(), "the lifetime of open sessions only grows");
        self.ttl = ttl;
    }

    pub fn ttl(&self) -> Nanos {
        self.ttl
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// The number of open sessions that belong to `owner`.
    pub fn count_owned_by(&self, owner: NonZeroU64) -> usize {
        self.sessions_per_owner.of(Tenant(owner.get()))
    }

    /// Closes every session whose lifetime is over at log time `now`.
    pub fn expire(&mut self, now: Time, mut on_expired: impl FnMut(SessionId)) {
        while let Some(&(check_at, id)) = self.expiry_queue.first()
            && check_at <= now
        {
            let session = self.by_id.get_mut(&id).expect("an entry of `expiry_queue` belongs to an open session");
            let expires = session.last_active + self.ttl;
            if expires <= now {
                self.close(id);
                on_expired(id);
            } else {
                session.expiry_check_at = expires;
                self.expiry_queue.remove(&(check_at, id));
                self.expiry_queue.insert((expires, id));
            }
        }
    }

    pub fn register(&mut self, id: SessionId, now: Time) {
        self.save_for_snapshot(id);
        let check_at = now + self.ttl;
        let mut session =
            Session { owner: None, replies: Replies::new(), last_active: now, expiry_check_at: check_at, hash: 0 };
        session.rehash(id);
        self.hash_sum = self.hash_sum.wrapping_add(session.hash);
        self.expiry_queue.insert((check_at, id));
        let replaced = self.by_id.insert(id, session);
        assert!(replaced.is_none(), "session {id} registered twice");
    }

    pub fn close(&mut self, id: SessionId) {
        self.save_for_snapshot(id);
        if let Some(session) = self.by_id.remove(&id) {
            self.hash_sum = self.hash_sum.wrapping_sub(session.hash);
            self.cached_bytes -= session.replies.shared_bytes();
            if let Some(owner) = session.owner {
                self.sessions_per_owner.subtract(Tenant(owner.get()), 1);
            }
            self.expiry_queue.remove(&(session.expiry_check_at, id));
            if id.is_offered() {
                self.ended.insert(id);
            }
        }
    }

    /// Assigns an unowned session to `owner`. Returns false if the session belongs to someone else.
    pub fn try_assign_owner(&mut self, id: SessionId, owner: NonZeroU64) -> bool {
        if let Some(current_owner) = self.by_id.get(&id).and_then(|session| session.owner) {
            return current_owner == owner;
        }
        self.save_for_snapshot(id);
        if let Some(session) = self.by_id.get_mut(&id) {
            self.hash_sum = self.hash_sum.wrapping_sub(session.hash);
            session.owner = Some(owner);
            self.sessions_per_owner.add(Tenant(owner.get()), 1);
            session.rehash(id);
            self.hash_sum = self.hash_sum.wrapping_add(session.hash);
        }
        true
    }

    /// Keeps a session alive. Returns false if it is not open.
    pub fn touch(&mut self, id: SessionId, now: Time) -> bool {
        self.with_replies(id, now, |_, _| ()).is_some()
    }

    /// Keeps a session alive, and calls `update` with two arguments: this session's replies, and the total size of the
    /// long replies of all sessions. Returns `None` if the session is not open.
    pub fn with_replies<T>(
        &mut self,
        id: SessionId,
        now: Time,
        update: impl FnOnce(&mut Replies, usize) -> T,
    ) -> Option<T> {
        self.save_for_snapshot(id);
        let session = self.by_id.get_mut(&id)?;
        let hash_before = session.hash;
        let bytes_before = session.replies.shared_bytes();
        session.last_active = now;
        let result = update(&mut session.replies, self.cached_bytes);
        session.rehash(id);
        self.hash_sum = self.hash_sum.wrapping_sub(hash_before).wrapping_add(session.hash);
        self.cached_bytes = self.cached_bytes - bytes_before + session.replies.shared_bytes();
        Some(result)
    }

    pub fn replies(&self, id: SessionId) -> Option<&Replies> {
        self.by_id.get(&id).map(|session| &session.replies)
    }

    /// The log time at which an open session expires, unless it sends another request.
    pub fn expiry(&self, id: SessionId) -> Option<Time> {
        self.by_id.get(&id).map(|session| session.last_active + self.ttl)
    }

    /// No session expires before this log time.
    pub fn next_expiry(&self) -> Option<Time> {
        self.expiry_queue.first().map(|&(check_at, _)| check_at)
    }

    pub fn fingerprint(&self) -> u64 {
        self.hash_sum.wrapping_add(self.ended.fingerprint())
    }

    pub fn scrub(&mut self, budget: &mut Work) -> ScrubResult {
        self.sweep.step(&self.by_id, budget, |id, session| {
            let is_intact = session.is_intact(*id) && self.expiry_queue.contains(&(session.expiry_check_at, *id));
            is_intact.then(|| 2 * work::SEARCH + work::cost_of_comparing(session.replies.shared_bytes()))
        })
    }

    // ---- Snapshots.

    pub fn snapshot_begin(&mut self) {
        self.capture = Some(Capture::begin());
    }

    pub fn snapshot_end(&mut self) {
        self.capture = None;
    }

    /// Copies the next session into `copy`, as it was when the snapshot started. The copy is cheap, because it shares
    /// the bytes of long replies with the original.
    pub fn snapshot_next(&mut self, copy: &mut Option<CapturedSession>) -> Captured {
        let Some(capture) = &mut self.capture else { return Captured::End };
        let first = |from: Bound<&SessionId>| self.by_id.range((from, Bound::Unbounded)).next();
        let captured = capture.step(first, |id, session| {
            let Session { owner, last_active, replies, .. } = session.clone();
            *copy = Some(CapturedSession { id: *id, is_intact: session.is_intact(*id), owner, last_active, replies });
        });
        if captured == Captured::End {
            self.capture = None;
        }
        captured
    }

    /// Restores a session from a snapshot. `mark` is the sequence number up to which the client has acknowledged the
    /// replies. Returns false if `id` is not above the ids of all sessions restored so far.
    pub fn restore(&mut self, id: SessionId, last_active: Time, mark: Sequence) -> bool {
        if self.by_id.last_key_value().is_some_and(|(last, _)| *last >= id) {
            return false;
        }
        let check_at = last_active + self.ttl;
        let mut session =
            Session { owner: None, replies: Replies::new(), last_active, expiry_check_at: check_at, hash: 0 };
        session.replies.acknowledge(mark);
        session.rehash(id);
        self.hash_sum = self.hash_sum.wrapping_add(session.hash);
        self.expiry_queue.insert((check_at, id));
        self.by_id.insert(id, session);
        true
    }

    /// Restores a reply of the most recently restored session. Returns false if the reply is invalid for that session.
    pub fn restore_reply(&mut self, sequence: Sequence, revision: Revision, reply: &[u8], bytes_max: usize) -> bool {
        let free_bytes = bytes_max - self.cached_bytes;
        let Some((id, last_active)) = self.by_id.last_key_value().map(|(id, session)| (*id, session.last_active))
        else {
            return false;
        };
        let is_valid =
            self.with_replies(id, last_active, |replies, _| replies.restore(sequence, revision, reply, free_bytes));
        is_valid.unwrap_or(false)
    }

    /// Saves a session for the snapshot in progress, before it changes.
    fn save_for_snapshot(&mut self, id: SessionId) {
        if let Some(capture) = &mut self.capture {
            capture.save_original(&id, || self.by_id.get(&id).cloned());
        }
    }

    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        let mut hash_sum = 0_u64;
        let mut cached_bytes = 0;
        for (id, session) in &self.by_id {
            session.replies.audit()?;
            hash_sum = hash_sum.wrapping_add(session.compute_hash(*id, session.replies.fingerprint()));
            cached_bytes += session.replies.shared_bytes();
            audit::require(session.expiry_check_at <= session.last_active + self.ttl, "a session would expire late")?;
        }
        audit::require(has_snapshot || self.capture.is_none(), "sessions are saved for a snapshot that has ended")?;
        let expiry_queue = self.by_id.iter().map(|(id, session)| (session.expiry_check_at, *id)).collect();
        audit::compare("expiry queue of sessions", &self.expiry_queue, &expiry_queue)?;
        let owners = self.by_id.values().filter_map(|session| Some((Tenant(session.owner?.get()), 1)));
        audit::compare("sessions of each owner", &self.sessions_per_owner, &owners.collect())?;
        audit::compare("bytes of cached replies", self.cached_bytes, cached_bytes)?;
        audit::compare("hash of sessions", self.hash_sum, hash_sum)
    }
}
