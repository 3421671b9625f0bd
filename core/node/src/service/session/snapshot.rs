//! Encodes the sessions and the service into the parts of a snapshot, and restores them.

use super::{Machine, SnapshotStage, TimestampFilter};
use crate::{
    configuration::capacity::Capacities,
    ids::{Index, Revision, Sequence, SessionId},
    service::{
        Service,
        capture::Captured,
        origin::{Origin, RESTORE_GAP, RestoredLeases},
        word_bytes,
    },
    time::Time,
};
use alloc::vec::Vec;
use core::num::NonZeroU64;

/// The first byte of each part of a snapshot.
#[derive(Clone, Copy)]
pub(crate) enum PartTag {
    Session = 1,
    Reply = 2,
    Service = 3,
    Origin = 4,
    Ended = 5,
    Capacities = 6,
    Outline = 7,
}

/// The kind of a snapshot part.
pub enum SnapshotPart<'a> {
    /// A session, or one of its replies.
    Session,
    /// The capacities of the voters.
    Capacities,
    /// The outline of the log up to the snapshot.
    Outline,
    /// A part of the service, with its bytes.
    Service(&'a [u8]),
    Other,
}

/// Determines the kind of any snapshot part except the first, which is the snapshot's head.
pub fn classify_snapshot_part(part: &[u8]) -> SnapshotPart<'_> {
    match part.split_first() {
        Some((tag, _)) if *tag == PartTag::Session as u8 || *tag == PartTag::Reply as u8 => SnapshotPart::Session,
        Some((tag, _)) if *tag == PartTag::Ended as u8 => SnapshotPart::Session,
        Some((tag, _)) if *tag == PartTag::Capacities as u8 => SnapshotPart::Capacities,
        Some((tag, _)) if *tag == PartTag::Outline as u8 => SnapshotPart::Outline,
        Some((tag, rest)) if *tag == PartTag::Service as u8 => SnapshotPart::Service(rest),
        _ => SnapshotPart::Other,
    }
}

fn push_words<const N: usize>(part: &mut Vec<u8>, words: [u64; N]) {
    part.extend_from_slice(word_bytes(words).as_flattened());
}

/// Splits `bytes` into its first `N` little-endian integers and the remaining bytes.
fn split_words<const N: usize>(mut bytes: &[u8]) -> Option<([u64; N], &[u8])> {
    let mut words = [0; N];
    for word in &mut words {
        let (first, rest) = bytes.split_first_chunk()?;
        *word = u64::from_le_bytes(*first);
        bytes = rest;
    }
    Some((words, bytes))
}

impl<S: Service> Machine<S> {
    /// Starts a snapshot of the current state, in constant time.
    pub fn snapshot_begin(&mut self) {
        self.is_corrupt |= !self.are_side_tables_intact();
        self.sessions.snapshot_begin();
        self.captured_ended_sessions = self.sessions.ended.ids().collect();
        self.captured_capacities = Some(self.capacities.clone()).filter(|capacities| !capacities.is_empty());
        self.service.snapshot_begin();
        self.snapshot_stage = SnapshotStage::Sessions;
        if self.origin != Origin::Empty {
            self.snapshot_stage = SnapshotStage::Origin(self.origin);
        }
    }

    /// Appends the next part of the snapshot, like [`Service::snapshot_next`].
    pub fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        match core::mem::replace(&mut self.snapshot_stage, SnapshotStage::Idle) {
            SnapshotStage::Idle => Captured::End,
            SnapshotStage::Origin(origin) => {
                part.push(PartTag::Origin as u8);
                push_words(part, origin.to_words());
                self.snapshot_stage = SnapshotStage::Sessions;
                Captured::Returned
            }
            SnapshotStage::Sessions => {
                if let Some(capacities) = self.captured_capacities.take() {
                    part.push(PartTag::Capacities as u8);
                    part.extend(capacities.encode());
                    self.snapshot_stage = SnapshotStage::Sessions;
                    return Captured::Returned;
                }
                if let Some(id) = self.captured_ended_sessions.pop() {
                    part.push(PartTag::Ended as u8);
                    push_words(part, [id.index.0, u64::from(id.position)]);
                    self.snapshot_stage = SnapshotStage::Sessions;
                    return Captured::Returned;
                }
                let mut captured_session = None;
                let captured = self.sessions.snapshot_next(&mut captured_session);
                let next = if captured == Captured::End { SnapshotStage::Service } else { SnapshotStage::Sessions };
                self.snapshot_stage = captured_session.map_or(next, |session| {
                    self.is_corrupt |= !session.is_intact;
                    let (id, last_active, mark) = session.head();
                    part.push(PartTag::Session as u8);
                    let owner = session.owner.map_or(0, NonZeroU64::get);
                    push_words(part, [id.index.0, u64::from(id.position), last_active.0, mark.0, owner]);
                    SnapshotStage::Replies(session, mark)
                });
                if captured == Captured::End { Captured::Skipped } else { captured }
            }
            SnapshotStage::Replies(session, after) => {
                let Some((sequence, revision, payload)) = session.reply(after) else {
                    self.snapshot_stage = SnapshotStage::Sessions;
                    return Captured::Skipped;
                };
                part.push(PartTag::Reply as u8);
                push_words(part, [sequence.0, revision.0]);
                part.extend_from_slice(payload.bytes());
                self.snapshot_stage = SnapshotStage::Replies(session, sequence);
                Captured::Returned
            }
            SnapshotStage::Service => {
                let start = part.len();
                part.push(PartTag::Service as u8);
                let captured = self.service.snapshot_next(part);
                if captured != Captured::End {
                    self.snapshot_stage = SnapshotStage::Service;
                }
                if captured != Captured::Returned {
                    part.truncate(start);
                }
                captured
            }
        }
    }

    /// Aborts the current snapshot, if there is one.
    pub fn snapshot_end(&mut self) {
        self.sessions.snapshot_end();
        self.captured_ended_sessions.clear();
        self.captured_capacities = None;
        self.service.snapshot_end();
        self.snapshot_stage = SnapshotStage::Idle;
    }

    /// An empty state with the given log time and timestamp filter, ready to restore a snapshot taken at `applied`.
    pub fn blank(&self, applied: Index, log_time: Time, timestamp_filter: TimestampFilter) -> Self {
        Self {
            applied,
            log_time,
            timestamp_filter,
            ..Self::new(self.service.blank(), self.sessions.ttl()).with_limits(self.limits)
        }
    }

    /// The state of a member that has dropped its data: see [`Service::without_data`].
    pub(crate) fn without_data(&self) -> Self {
        Self::new(self.service.without_data(), self.sessions.ttl()).with_limits(self.limits)
    }

    /// Converts the state of a backup into the initial state of a new cluster, which then waits for its start entry
    /// (see [`Origin::Waiting`]). All sessions are dropped.
    pub fn prepare_restore(mut self, leases: RestoredLeases) -> Self {
        self.snapshot_end();
        self.service.set_capacity(None);
        let highest_session_index = match self.origin {
            Origin::Waiting { highest } => highest,
            origin => origin.session_index(self.applied).0,
        };
        let origin = Origin::Waiting { highest: self.service.prepare_restore(leases).max(highest_session_index) };
        // View numbers restart in the new cluster, so an old view must not decide which timestamps count.
        let applied = Index(self.applied.0 + RESTORE_GAP);
        let log_time = self.log_time;
        let timestamp_filter = TimestampFilter::ZERO;
        Self {
            applied,
            log_time,
            timestamp_filter,
            origin,
            ..Self::new(self.service, self.sessions.ttl()).with_limits(self.limits)
        }
    }

    /// Restores one part of a snapshot; parts must come in order. Returns false if the part is invalid.
    pub fn restore(&mut self, part: &[u8]) -> bool {
        let Some((tag, rest)) = part.split_first() else { return false };
        match *tag {
            tag if tag == PartTag::Session as u8 => match split_words(rest) {
                Some(([index, position, last_active, mark, owner], [])) => {
                    u32::try_from(position).is_ok_and(|position| {
                        let id = SessionId { index: Index(index), position };
                        // A client may acknowledge any number, so any mark is valid.
                        id.index <= self.origin.session_index(self.applied)
                            && self.sessions.len() < self.limits.sessions
                            && self.sessions.restore(id, Time(last_active), Sequence(mark))
                            && NonZeroU64::new(owner).is_none_or(|owner| self.sessions.try_assign_owner(id, owner))
                    })
                }
                _ => false,
            },
            tag if tag == PartTag::Reply as u8 => split_words(rest).is_some_and(|([sequence, revision], reply)| {
                self.sessions.restore_reply(
                    Sequence(sequence),
                    Revision(revision),
                    reply,
                    self.limits.cached_reply_bytes,
                )
            }),
            tag if tag == PartTag::Ended as u8 => match split_words(rest) {
                Some(([index, position], [])) => u32::try_from(position)
                    .map(|position| self.sessions.ended.insert(SessionId { index: Index(index), position }))
                    .is_ok(),
                _ => false,
            },
            tag if tag == PartTag::Origin as u8 => match split_words(rest) {
                Some((words, [])) => {
                    Origin::from_words(words, self.applied).map(|origin| self.origin = origin).is_some()
                }
                _ => false,
            },
            tag if tag == PartTag::Capacities as u8 => {
                Capacities::decode(rest).map(|capacities| self.set_capacities(capacities)).is_some()
            }
            tag if tag == PartTag::Service as u8 => self.service.restore(rest),
            _ => false,
        }
    }
}
