//! Checks the events of watches.
//!
//! After the benchmark has loaded the initial keys, each revision changes exactly one watched key. So each simulated
//! Kubernetes API server must see each revision exactly once, on one of its watches. This check also covers writes
//! whose responses were lost.

use crate::etcd::messages::Event;
use std::hash::{DefaultHasher, Hash, Hasher};

pub const API_SERVERS: usize = 3;

/// Counts of incorrectly delivered events for one API server.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DeliveryErrors {
    pub lost: u64,
    pub duplicated: u64,
    /// Events that arrived after a later event or progress notification on the same watch.
    pub reordered: u64,
    /// Events that lack `prev_kv` although the key existed, and events whose key is not the key that was written at
    /// their revision.
    pub wrong: u64,
}

/// The write of one revision, and the events that the API servers received for it.
#[derive(Clone, Default)]
struct RevisionRecord {
    /// The hash of the key written at this revision; `None` if the write was not acknowledged.
    written_key: Option<u32>,
    /// The hash of the key in the event that each API server got.
    seen_keys: [Option<u32>; API_SERVERS],
}

#[derive(Default)]
pub struct Checker {
    /// The revision after which the watches start.
    base: i64,
    revisions: Vec<RevisionRecord>,
    faults: [DeliveryErrors; API_SERVERS],
}

impl Checker {
    pub fn new(base: i64) -> Self {
        Self { base, ..Default::default() }
    }

    /// The highest revision of any write or event.
    pub fn revision(&self) -> i64 {
        self.base + self.revisions.len() as i64
    }

    pub fn record_write(&mut self, revision: i64, key: &[u8]) {
        // A revision has only one event. So if two writes got the same revision, the event of one write is lost.
        if self.entry(revision).and_then(|entry| entry.written_key.replace(hash(key))).is_some() {
            self.faults.iter_mut().for_each(|faults| faults.lost += 1);
        }
    }

    /// Records an event. `watch_revision` is the revision that the watch had reached before this event.
    pub fn record_event(&mut self, api_server: usize, watch_revision: i64, event: &Event) {
        let entry = self.entry(event.kv.mod_revision);
        let is_new = entry.is_some_and(|entry| entry.seen_keys[api_server].replace(hash(&event.kv.key)).is_none());
        let faults = &mut self.faults[api_server];
        faults.duplicated += u64::from(!is_new);
        faults.reordered += u64::from(is_new && event.kv.mod_revision <= watch_revision);
        faults.wrong += u64::from(event.kv.version != 1 && event.prev_kv.is_none());
    }

    /// Counts the incorrectly delivered events of each API server. `final_revision` is the store's last revision.
    pub fn delivery_errors(&self, final_revision: i64) -> [DeliveryErrors; API_SERVERS] {
        std::array::from_fn(|api_server| {
            let mut faults = self.faults[api_server];
            faults.lost += (final_revision - self.revision()).max(0) as u64;
            for RevisionRecord { written_key, seen_keys } in &self.revisions {
                faults.lost += u64::from(seen_keys[api_server].is_none());
                faults.wrong +=
                    u64::from(written_key.zip(seen_keys[api_server]).is_some_and(|(written, seen)| written != seen));
            }
            faults
        })
    }

    fn entry(&mut self, revision: i64) -> Option<&mut RevisionRecord> {
        let index = usize::try_from(revision - self.base - 1).ok()?;
        self.revisions.resize(self.revisions.len().max(index + 1), RevisionRecord::default());
        self.revisions.get_mut(index)
    }
}

fn hash(key: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::messages::KeyValue;

    fn update(mod_revision: i64, key: &'static str) -> Event {
        let kv = KeyValue { key: key.into(), mod_revision, version: 2, ..Default::default() };
        Event { kv, prev_kv: Some(KeyValue::default()) }
    }

    /// Counts the lost, duplicated, reordered and wrong events of one watch. There are writes at revisions 11 to 13,
    /// and only the first was acknowledged.
    fn check(events: &[Event]) -> [u64; 4] {
        let mut checker = Checker::new(10);
        let mut watch_revision = 10;
        checker.record_write(11, b"a");
        for event in events {
            checker.record_event(0, watch_revision, event);
            watch_revision = watch_revision.max(event.kv.mod_revision);
        }
        let [DeliveryErrors { lost, duplicated, reordered, wrong }, other, _] = checker.delivery_errors(13);
        assert_eq!(other, DeliveryErrors { lost: 3, ..Default::default() }, "each API server needs its own events");
        [lost, duplicated, reordered, wrong]
    }

    fn check_revisions(revisions: &[i64]) -> [u64; 4] {
        check(&revisions.iter().map(|revision| update(*revision, "a")).collect::<Vec<_>>())
    }

    #[test]
    fn each_revision_once_and_in_order_passes() {
        assert_eq!(check_revisions(&[11, 12, 13]), [0; 4]);
    }

    #[test]
    fn lost_events_are_found_anywhere() {
        for revisions in [[12, 13], [11, 13], [11, 12]] {
            assert_eq!(check_revisions(&revisions), [1, 0, 0, 0]);
        }
    }

    #[test]
    fn duplicated_and_reordered_events_are_found() {
        assert_eq!(check_revisions(&[11, 12, 11, 13]), [0, 1, 0, 0]);
        assert_eq!(check_revisions(&[10, 11, 12, 13]), [0, 1, 0, 0]);
        assert_eq!(check_revisions(&[11, 13, 12]), [0, 0, 1, 0]);
    }

    #[test]
    fn wrong_key_and_missing_prev_kv_are_detected() {
        assert_eq!(
            check(&[update(11, "b"), Event { prev_kv: None, ..update(12, "a") }, update(13, "a")]),
            [0, 0, 0, 2]
        );
    }

    #[test]
    fn two_writes_with_one_revision_lose_an_event() {
        let mut checker = Checker::new(10);
        checker.record_write(11, b"a");
        checker.record_write(11, b"b");
        checker.record_event(0, 10, &update(11, "b"));
        assert_eq!(checker.delivery_errors(11)[0].lost, 1);
    }
}
