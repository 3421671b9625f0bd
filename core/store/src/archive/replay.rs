//! Applies the segments of an archive (its files of changes), one by one, to a store that was read from a base (a full
//! backup).

use super::{Object, Page, Period, Plan, ReplayLimit};
use crate::{Keys, List, Store, stream::StreamChange};
use iosdb_core::ClusterId;

/// A segment does not match its checksum, or its changes do not follow on from the store's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CorruptedSegment;

/// Executes a [`Plan`] on a store.
#[derive(Debug)]
pub struct Replay<'a> {
    store: &'a mut Store,
    cluster: ClusterId,
    until: ReplayLimit,
    /// The position of the next change in the stream of changes.
    position: u64,
    /// Whether the replay has reached a change beyond `until`. The plan may still list further segments, because the
    /// changes of one revision can span several segments. Those further segments are skipped.
    has_ended: bool,
    /// The keys whose history is kept. See [`Replay::begin`].
    history_of: Option<Keys<'a>>,
}

impl<'a> Replay<'a> {
    /// Starts a replay. `store` must be freshly read from the base of the plan; otherwise the result is `None`.
    ///
    /// If `history_of` names keys, the store keeps their history, up to its own limit `history_bytes`, and ignores
    /// changes of all other keys. If `history_of` is `None`, the store applies all changes and keeps no history.
    pub fn begin(store: &'a mut Store, plan: &Plan, history_of: Option<Keys<'a>>) -> Option<Self> {
        let is_base = store.begin_replay(plan.base).is_some();
        is_base.then_some(Self {
            store,
            cluster: plan.cluster,
            until: plan.until,
            position: plan.base.position,
            has_ended: false,
            history_of,
        })
    }

    /// The pages of a segment, if it matches its checksum.
    pub fn verify(cluster: ClusterId, segment: Period, content: &[u8]) -> Result<List<'_, Page<'_>>, CorruptedSegment> {
        let (pages, checksum) = content.split_last_chunk().ok_or(CorruptedSegment)?;
        let is_intact = *checksum == Object::Segment(segment).checksum(cluster, pages);
        if is_intact { Ok(List::new(pages)) } else { Err(CorruptedSegment) }
    }

    /// Applies the next segment of the plan. After an error, the store must not be used.
    pub fn apply(&mut self, segment: Period, content: &[u8]) -> Result<(), CorruptedSegment> {
        if self.has_ended {
            return Ok(());
        }
        for page in Self::verify(self.cluster, segment, content)? {
            for (position, record) in page.ok_or(CorruptedSegment)?.records() {
                let mut record = record.filter(|_| position <= self.position).ok_or(CorruptedSegment)?;
                if position < self.position {
                    continue;
                }
                if !self.until.includes(record.timestamp.time, record.revision) {
                    self.has_ended = true;
                    return Ok(());
                }
                if let StreamChange::Put { key, .. } | StreamChange::Delete { key } = record.change
                    && self.history_of.is_some_and(|keys| !keys.contains(key))
                {
                    record.change = StreamChange::RaiseRevision;
                }
                self.store.replay(&record, self.history_of.is_some()).ok_or(CorruptedSegment)?;
                self.position += 1;
            }
        }
        if self.position >= segment.end.position { Ok(()) } else { Err(CorruptedSegment) }
    }
}
