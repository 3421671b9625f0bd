//! The session table: open sessions, their expiry, and an incremental hash over all of them.

use super::replies::{Payload, Replies};
use crate::{
    ids::{Revision, Sequence, SessionId},
    service::{
        capture::{Capture, Captured},
        hash_words,
    },
    time::{Span, Time},
};
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound;

/// Maximum number of open sessions. Each takes about 4 KiB if its reply window is full of short replies.
pub const SESSIONS_MAX: usize = 1 << 16;

/// Maximum bytes of long replies cached across all sessions.
pub const CACHED_REPLY_BYTES_MAX: usize = 64 << 20;

/// The open sessions.
///
/// - `due` has one entry for each session, at or before its expiry. Requests are far more frequent than expiries, so an
///   entry is rescheduled only when its time is reached, not on every request.
/// - `sum` is the sum of the sessions' hashes, and `kept_bytes` is the total size of their long replies in bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sessions {
    ttl: Span,
    open: BTreeMap<SessionId, Session>,
    due: BTreeSet<(Time, SessionId)>,
    sum: u64,
    kept_bytes: usize,
    /// The snapshot in progress.
    capture: Option<Capture<SessionId, Session>>,
}

/// A session as it was when the snapshot started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CapturedSession {
    id: SessionId,
    active: Time,
    replies: Replies,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    replies: Replies,
    /// Log time of the last request.
    active: Time,
    /// The time of its entry in `Sessions::due`.
    due: Time,
    hash: u64,
}

impl Session {
    fn rehash(&mut self, id: SessionId) {
        self.hash = self.hash_as(id, self.replies.fingerprint());
    }

    fn hash_as(&self, id: SessionId, replies: u64) -> u64 {
        hash_words([id.index.0, u64::from(id.position), self.active.0, self.replies.mark().0, replies])
    }
}

impl CapturedSession {
    /// The session's id, the log time of its last request, and its acknowledged mark.
    pub fn head(&self) -> (SessionId, Time, Sequence) {
        (self.id, self.active, self.replies.mark())
    }

    /// The first cached reply with a sequence number above `after`.
    pub fn reply(&self, after: Sequence) -> Option<(Sequence, Revision, &Payload)> {
        self.replies.next_kept(after)
    }
}

impl Sessions {
    pub fn new(ttl: Span) -> Self {
        Self { ttl, open: BTreeMap::new(), due: BTreeSet::new(), sum: 0, kept_bytes: 0, capture: None }
    }

    /// Sets the session lifetime. The times in `due` are lower bounds, so they stay valid as long as the lifetime only
    /// grows.
    pub fn set_ttl(&mut self, ttl: Span) {
        assert!(ttl >= self.ttl || self.open.is_empty(), "the lifetime of open sessions only grows");
        self.ttl = ttl;
    }

    pub fn ttl(&self) -> Span {
        self.ttl
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Closes every session whose lifetime is over at log time `now`.
    pub fn expire(&mut self, now: Time, mut expired: impl FnMut(SessionId)) {
        while let Some(&(due, id)) = self.due.first()
            && due <= now
        {
            let session = self.open.get_mut(&id).expect("an entry of `due` belongs to an open session");
            let expires = session.active + self.ttl;
            if expires <= now {
                self.close(id);
                expired(id);
            } else {
                session.due = expires;
                self.due.remove(&(due, id));
                self.due.insert((expires, id));
            }
        }
    }

    /// Opens a session. Returns false if there are too many.
    pub fn register(&mut self, id: SessionId, now: Time) -> bool {
        if self.open.len() >= SESSIONS_MAX {
            return false;
        }
        self.save_for_snapshot(id);
        let due = now + self.ttl;
        let mut session = Session { replies: Replies::new(), active: now, due, hash: 0 };
        session.rehash(id);
        self.sum = self.sum.wrapping_add(session.hash);
        self.due.insert((due, id));
        let before = self.open.insert(id, session);
        assert!(before.is_none(), "session {id} registered twice");
        true
    }

    pub fn close(&mut self, id: SessionId) {
        self.save_for_snapshot(id);
        if let Some(session) = self.open.remove(&id) {
            self.sum = self.sum.wrapping_sub(session.hash);
            self.kept_bytes -= session.replies.shared_bytes();
            self.due.remove(&(session.due, id));
        }
    }

    /// Keeps a session alive. Returns false if it is not open.
    pub fn touch(&mut self, id: SessionId, now: Time) -> bool {
        self.with(id, now, |_, _| ()).is_some()
    }

    /// Keeps a session alive, and passes its replies to `work`, with the number of bytes still free for long replies.
    pub fn with<T>(&mut self, id: SessionId, now: Time, work: impl FnOnce(&mut Replies, usize) -> T) -> Option<T> {
        self.save_for_snapshot(id);
        let session = self.open.get_mut(&id)?;
        let (hash_before, bytes_before) = (session.hash, session.replies.shared_bytes());
        session.active = now;
        let result = work(&mut session.replies, CACHED_REPLY_BYTES_MAX - self.kept_bytes);
        session.rehash(id);
        self.sum = self.sum.wrapping_sub(hash_before).wrapping_add(session.hash);
        self.kept_bytes = self.kept_bytes - bytes_before + session.replies.shared_bytes();
        Some(result)
    }

    pub fn replies(&self, id: SessionId) -> Option<&Replies> {
        self.open.get(&id).map(|session| &session.replies)
    }

    /// No session expires before this log time.
    pub fn next_expiry(&self) -> Option<Time> {
        self.due.first().map(|&(due, _)| due)
    }

    pub fn fingerprint(&self) -> u64 {
        self.sum
    }

    // ---- Snapshots.

    pub fn snapshot_begin(&mut self) {
        self.capture = Some(Capture::begin());
    }

    pub fn snapshot_end(&mut self) {
        self.capture = None;
    }

    /// Copies the next session into `taken`, as it was when the snapshot started. The copy is cheap, because long
    /// replies are shared.
    pub fn snapshot_next(&mut self, taken: &mut Option<CapturedSession>) -> Captured {
        let Some(capture) = &mut self.capture else { return Captured::End };
        let first = |from: Bound<&SessionId>| self.open.range((from, Bound::Unbounded)).next();
        let captured = capture.step(first, |id, session| {
            *taken = Some(CapturedSession { id: *id, active: session.active, replies: session.replies.clone() });
        });
        if captured == Captured::End {
            self.capture = None;
        }
        captured
    }

    /// Restores a session from a snapshot. Returns false if there are too many, or they are out of order.
    pub fn restore(&mut self, id: SessionId, active: Time, mark: Sequence) -> bool {
        let in_order = self.open.last_key_value().is_none_or(|(last, _)| *last < id);
        if !in_order || self.open.len() >= SESSIONS_MAX {
            return false;
        }
        let due = active + self.ttl;
        let mut session = Session { replies: Replies::new(), active, due, hash: 0 };
        session.replies.acknowledge(mark);
        session.rehash(id);
        self.sum = self.sum.wrapping_add(session.hash);
        self.due.insert((due, id));
        self.open.insert(id, session);
        true
    }

    /// Restores a reply of the most recently restored session. Returns false if the reply is invalid for that session.
    pub fn restore_reply(&mut self, sequence: Sequence, revision: Revision, reply: &[u8]) -> bool {
        let room = CACHED_REPLY_BYTES_MAX - self.kept_bytes;
        let Some((id, active)) = self.open.last_key_value().map(|(id, session)| (*id, session.active)) else {
            return false;
        };
        let kept = self.with(id, active, |replies, _| replies.restore(sequence, revision, reply, room));
        kept.unwrap_or(false)
    }

    /// Saves a session for the snapshot in progress, before it changes.
    fn save_for_snapshot(&mut self, id: SessionId) {
        if let Some(capture) = &mut self.capture {
            capture.keep(&id, || self.open.get(&id).cloned());
        }
    }

    #[cfg(test)]
    pub fn fingerprint_from_scratch(&self) -> u64 {
        let mut sum = 0_u64;
        let mut kept_bytes = 0;
        for (id, session) in &self.open {
            let (replies, bytes) = session.replies.recomputed();
            sum = sum.wrapping_add(session.hash_as(*id, replies));
            kept_bytes += bytes;
            assert!(self.due.contains(&(session.due, *id)) && session.due <= session.active + self.ttl);
        }
        assert_eq!((self.due.len(), self.kept_bytes), (self.open.len(), kept_bytes));
        sum
    }
}
