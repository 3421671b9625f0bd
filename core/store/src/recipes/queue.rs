//! Separates the queue of a name from the queues of *nested* names.
//!
//! The key of a participant is `NAME/ID`, and the id never contains a slash. So a key with a further slash, such as
//! `scheduler/eu/1f`, belongs to a nested name (`scheduler/eu`), whatever the parts of that name look like. The store
//! cannot filter such keys out of a range. A recipe first reads only the few oldest or newest keys under `NAME/`, which
//! is enough unless nested keys are among them. Otherwise it reads the whole queue with a [`QueueScan`].

use crate::{ExecutionError, Keys, Operation, Pair, Part, Range, RangeResult, codec::encode_list};
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision};

/// The number of keys in a page of a scan.
const PAGE_KEYS: u32 = 1000;

/// The prefix of the keys of all participants.
pub(super) fn prefix_of(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// If `key`, which is under `name/`, belongs to a nested name, returns the key up to the next slash.
fn nested_name<'k>(name: &[u8], key: &'k [u8]) -> Option<&'k [u8]> {
    let start = name.len() + 1;
    let length = key.get(start..)?.iter().position(|byte| *byte == b'/')?;
    Some(&key[..start + length])
}

/// Whether `key`, which is under `name/`, belongs to a nested name.
pub(super) fn is_nested(name: &[u8], key: &[u8]) -> bool {
    nested_name(name, key).is_some()
}

/// A key in a queue.
#[derive(Clone, Debug)]
pub(super) struct QueueEntry {
    pub key: Bytes,
    pub created: Revision,
    pub lease: LeaseId,
}

impl QueueEntry {
    pub fn of(pair: Pair<'_>) -> Self {
        Self { key: Bytes::copy_from_slice(pair.key), created: pair.metadata.created, lease: pair.metadata.lease }
    }
}

/// Reads a whole queue page by page, in the order of the keys. All pages show the same revision.
#[derive(Clone, Debug)]
pub(super) struct QueueScan {
    name: Bytes,
    /// The key at which the next page starts.
    from: Vec<u8>,
    /// The revision of the first page, once that page has arrived.
    revision: Option<Revision>,
    entries: Vec<QueueEntry>,
}

/// The result of a [`QueueScan`].
pub(super) struct ScannedQueue {
    pub revision: Revision,
    /// The keys of the queue, oldest first.
    pub entries: Vec<QueueEntry>,
}

impl QueueScan {
    pub fn new(name: Bytes) -> Self {
        Self { name, from: Vec::new(), revision: None, entries: Vec::new() }
    }

    /// Whether a new scan can get past this rejection of a read of the queue. A sorted read is too large if there are
    /// too many keys under `NAME/`, and the revision of a scan may be compacted between two pages.
    pub fn can_recover_from(error: &ExecutionError, is_scanning: bool) -> bool {
        match error {
            ExecutionError::TooLarge => !is_scanning,
            ExecutionError::Compacted(_) => is_scanning,
            _ => false,
        }
    }

    /// The read of the next page.
    pub fn request(&self) -> Bytes {
        let prefix = prefix_of(&self.name);
        let mut end = Vec::new();
        let page = Range {
            at: self.revision.unwrap_or(Revision(0)),
            continuation: self.revision.map(|_| 0),
            limit: PAGE_KEYS,
            part: Part::Keys,
            ..Range::new(Keys::with_prefix(&prefix, &self.from, &mut end))
        };
        encode_list(&[Operation::Range(page)]).into()
    }

    /// Processes a page from a reply with this `revision`. Returns the queue after the last page.
    pub fn on_page(&mut self, revision: Revision, page: &RangeResult<'_>) -> Option<ScannedQueue> {
        let revision = *self.revision.get_or_insert(revision);
        self.entries.extend(page.pairs.items().filter(|pair| !is_nested(&self.name, pair.key)).map(QueueEntry::of));
        if page.more {
            self.from = match nested_name(&self.name, page.next) {
                // The byte `0` follows `/` in ASCII, so this skips the remaining keys of the nested name.
                Some(nested) => [nested, b"0"].concat(),
                None => page.next.to_vec(),
            };
            return None;
        }
        let mut entries = core::mem::take(&mut self.entries);
        entries.sort_by_key(|entry| entry.created);
        Some(ScannedQueue { revision, entries })
    }
}
