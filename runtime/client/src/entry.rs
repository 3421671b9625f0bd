//! The result types for keys and leases. They own their bytes.

use iosdb_core::{LeaseId, Revision};
use iosdb_store::{Event, Metadata, Pair, RangeResult};
use std::{borrow::Cow, time::Duration};

/// A value with the metadata of its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The value itself.
    pub bytes: Vec<u8>,
    /// The revision at which the key was created.
    pub created: Revision,
    /// The revision of the key's last write.
    pub modified: Revision,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
}

/// A key with its value.
pub type Entry = (Vec<u8>, Value);

/// A write or a deletion of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The revision at which the change was made.
    pub revision: Revision,
    /// The key that was written or deleted.
    pub key: Vec<u8>,
    /// The new value; `None` if the key was deleted.
    pub value: Option<Value>,
    /// The value before the change. `None` if it was not requested, if the key did not exist, or if compaction has
    /// removed that value.
    pub previous: Option<Value>,
}

impl Change {
    pub(crate) fn of(Event { revision, pair, deleted, previous }: Event<'_>) -> Self {
        let value = (!deleted).then(|| Value::from_pair(pair));
        Self { revision, key: pair.key.to_vec(), value, previous: previous.map(Value::from_pair) }
    }
}

/// The part of a range that one request has read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The revision at which all pages are read.
    pub revision: Revision,
    /// With `Part::Keys` the values have no bytes, and with `Part::Count` there are no entries.
    pub entries: Vec<Entry>,
    /// The number of keys that this page covers.
    pub count: u64,
    /// The key at which the range continues. On the last page, it is set only if the limit has cut the range short.
    pub next: Option<Vec<u8>>,
}

/// What the cluster knows about a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseInfo {
    /// The lease expires if it is not refreshed for this long.
    pub ttl: Duration,
    /// The time until the lease expires.
    pub remaining: Duration,
    /// The keys that are deleted with the lease.
    pub keys: Vec<Vec<u8>>,
}

/// What a client knows about its own lease or lock. The client stops relying on a lease before the cluster expires it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseState {
    /// The lease is held for at least this long, and longer if the next refresh succeeds.
    Held(Duration),
    /// The lease is still held for this long, but the cluster does not respond. Work that needs the lease should finish
    /// soon.
    AtRisk(Duration),
    /// Another client might hold the lease or lock now. Immediately stop the work that needs it.
    Lost,
}

impl Value {
    /// The value as text. Bytes that are not UTF-8 become replacement characters.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes)
    }

    /// The revisions, the version and the lease of the key, without the value.
    pub fn metadata(&self) -> Metadata {
        Metadata { created: self.created, modified: self.modified, version: self.version, lease: self.lease }
    }

    pub(crate) fn from_pair(pair: Pair<'_>) -> Self {
        let Pair { value, metadata, .. } = pair;
        let created = metadata.created;
        let modified = metadata.modified;
        Self { bytes: value.to_vec(), created, modified, version: metadata.version, lease: metadata.lease }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn entries(found: &RangeResult<'_>) -> impl Iterator<Item = Entry> {
    found.pairs.items().map(entry)
}

pub(crate) fn entry(pair: Pair<'_>) -> Entry {
    (pair.key.to_vec(), Value::from_pair(pair))
}
