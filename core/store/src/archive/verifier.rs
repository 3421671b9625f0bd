//! Decides which objects the [`ArchiveWriter`](super::ArchiveWriter) reads back, and what follows from the results.
//!
//! An object's name in the catalog does not prove that a restore would work. So the objects that are needed to restore
//! the newest state are read back after they are stored, and again periodically. The oldest base that would remain
//! after a pruning is also read back, before anything older is deleted.

use super::{Catalog, Object, Point};
use alloc::collections::BTreeMap;
use iosdb_core::{Nanos, Time, UnixTime};

/// The result of reading a file back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Intact,
    /// The file exists, but this process cannot verify it, for example because another process has encrypted it.
    Unknown,
    /// The file is missing or corrupted.
    Lost,
}

#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// When each object was last read back, and with which result.
    results: BTreeMap<Object, (Time, Verdict)>,
    /// The oldest base that pruning must keep.
    retained_base: Option<Point>,
    /// The newest state whose objects were all read back.
    pub restorable: Option<Point>,
    /// The end of the first object that may make a restore of the newest state fail. If there is such an object, only a
    /// new base makes the newest state restorable again.
    pub broken_at: Option<Point>,
}

impl Verifier {
    fn verdict(&self, object: Object) -> Option<Verdict> {
        self.results.get(&object).map(|(_, verdict)| *verdict)
    }

    /// Records the result of reading `object` back, and recomputes `restorable` and `broken_at`. `result` is `None` if
    /// the object was stored again, was deleted, or could not be read.
    pub fn record(&mut self, catalog: &Catalog, object: Object, result: Option<(Time, Verdict)>) {
        match result {
            Some(result) => self.results.insert(object, result),
            None => self.results.remove(&object),
        };
        self.restorable = None;
        self.broken_at = None;
        for object in catalog.newest_objects() {
            match (object, self.verdict(object)) {
                (_, None) => break,
                // An unverifiable segment after an intact base comes from a second writer, which verifies it itself.
                (_, Some(Verdict::Intact)) | (Object::Segment(_), Some(Verdict::Unknown)) => {
                    self.restorable = Some(object.end());
                }
                _ => {
                    self.restorable = None;
                    self.broken_at = Some(object.end());
                    break;
                }
            }
        }
    }

    /// The next object to read back. Those that were never read come first.
    pub fn next_to_verify(&self, catalog: &Catalog, now: Time, interval: Nanos) -> Option<Object> {
        let read_at = |object: &Object| self.results.get(object).map(|(time, _)| *time);
        let kept_base = self.retained_base.filter(|base| catalog.superseded_by(*base).is_some()).map(Object::Base);
        let next = catalog.newest_objects().chain(kept_base).min_by_key(read_at)?;
        read_at(&next).is_none_or(|time| now.since(time) >= interval).then_some(next)
    }

    /// The next object to prune: one that is not needed to restore any state at `time` or later.
    pub fn next_to_prune(&mut self, catalog: &Catalog, time: UnixTime) -> Option<Object> {
        let old_bases = catalog.bases.iter().copied().take_while(|base| base.time <= time);
        let base = old_bases.filter(|base| self.verdict(Object::Base(*base)) != Some(Verdict::Lost)).last()?;
        if self.retained_base.replace(base) != Some(base) {
            // Verify the base again before relying on it, because an earlier result may be days old.
            self.record(catalog, Object::Base(base), None);
        }
        self.restorable.and(self.verdict(Object::Base(base))).and(catalog.superseded_by(base))
    }
}
