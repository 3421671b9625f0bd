//! One scan of the store's history of changes, shared by all watches that are far behind.
//!
//! After a failover, thousands of watches resume at old revisions, and most of them have missed nothing. If each watch
//! scanned the history by itself, the work would be the number of watches times the number of changes. Instead such
//! watches are *parked*. A single shared scan looks up each change in the index of watched keys. A parked watch
//! advances with the scan until a change affects the watch. From there the watch reads its events as usual.

use super::{WatchId, Watches};
use crate::{
    audit::{self, AuditResult},
    ids::{ConnectionId, Revision},
    service::Service,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

const FIRST_ID: WatchId = (ConnectionId(0), 0);

#[derive(Clone, Debug, Default)]
pub(super) struct SharedScan {
    /// The parked watches, each with the next revision that it needs.
    parked: BTreeSet<(Revision, WatchId)>,
    /// The revision at which the scan resumes. The scan reaches the end of the history before it starts again, so
    /// watches that arrive with older revisions do not delay the others.
    position: Revision,
}

impl SharedScan {
    pub fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    pub fn insert(&mut self, next: Revision, id: WatchId) {
        self.parked.insert((next, id));
    }

    pub fn remove(&mut self, next: Revision, id: WatchId) {
        self.parked.remove(&(next, id));
    }

    pub fn audit(&self, parked: impl Iterator<Item = (Revision, WatchId)>) -> AuditResult {
        audit::compare("parked watches", &self.parked, &parked.collect())
    }
}

impl Watches {
    /// Scans the next chunk of the history.
    pub(super) fn advance_scan<S: Service>(&mut self, service: &S) {
        let SharedScan { parked, position } = &mut self.scan;
        let Some(&(from, _)) = parked.range((*position, FIRST_ID)..).next().or(parked.first()) else { return };
        // For each watch, the first change in this chunk that affects it.
        let mut first_changes = BTreeMap::new();
        let is_no_longer_in_memory = from < service.oldest_in_memory();
        let end = if is_no_longer_in_memory {
            service.oldest_in_memory()
        } else {
            let mut search = self.index.search();
            service.scan_changes(from, &mut |revision, key| {
                search.find(key, &mut |id| _ = first_changes.insert(id, revision))
            })
        };
        *position = end;
        let scanned_watches: Vec<_> = parked.extract_if((from, FIRST_ID)..(end, FIRST_ID), |_| true).collect();
        for (next, id) in scanned_watches {
            let watch = self.watches.get_mut(&id).expect("only existing watches are parked");
            // If the changes that a watch needs are no longer in memory, the watch does not advance. The watch then
            // gets a refusal the next time that it tries to read events.
            let first_change = if is_no_longer_in_memory { Some(next) } else { first_changes.get(&id).copied() };
            watch.next = first_change.map_or(end, |revision| revision.max(next));
            if first_change.is_none() && end <= service.revision() {
                self.scan.insert(end, id);
                continue;
            }
            watch.is_behind = first_change.is_some();
            (watch.is_catching_up, watch.may_scan_in_vain, watch.is_parked) = (watch.is_behind, false, false);
            self.enqueue(id);
        }
    }
}
