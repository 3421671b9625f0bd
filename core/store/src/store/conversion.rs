//! The state as plain records, for a conversion to or from the files of another store.

use super::{
    ENTRY_OVERHEAD_BYTES, Entry, History, Key, LEASE_ATTACHMENT_BYTES, Position, Store, TTL_MAX, TTL_MIN,
    leases::{Expiry, LEASE_BYTES, deletion_work},
    snapshot::{ENTRY, LEASE},
    users,
};
use crate::{
    Codec, Cursor, Metadata, Pair,
    auth::{AuthError, AuthRequest, Permission},
    watch::deletion_bytes,
};
use alloc::{collections::BTreeSet, string::String, vec::Vec};
use iosdb_core::{LeaseId, Nanos, Revision, permissions::AuthStatus, service::SNAPSHOT_COUNTER_MAX, work::Work};
use xxhash_rust::xxh3::xxh3_64;

/// The data of an entry that etcd has no counterpart for: the position, time and author of its last change. Zeros mean
/// unknown.
pub type Provenance = [u8; 15];

/// A part of the store's snapshot that etcd's data model has too.
pub enum Record<'a> {
    Lease { id: LeaseId, ttl: Nanos },
    Entry(Pair<'a>, Provenance),
    Auth(AuthStatus),
    User { name: String, password_hash: Option<String>, roles: BTreeSet<String> },
    Role { name: String, permissions: Vec<Permission> },
}

impl<'a> Record<'a> {
    /// Decodes a part of a snapshot. Returns `None` for a part that has no counterpart in etcd.
    pub fn of(part: &'a [u8]) -> Option<Self> {
        let mut part = Cursor::new(part);
        match part.u8()? {
            LEASE => Some(Self::Lease { id: LeaseId(part.u64()?), ttl: Nanos(part.u64()?) }),
            ENTRY => {
                let key = part.bytes()?;
                let metadata = Metadata::decode(&mut part)?;
                let provenance = part.array()?;
                Some(Self::Entry(Pair { key, metadata, value: part.rest() }, provenance))
            }
            tag => users::decode_record(tag, part.rest()),
        }
    }
}

/// The sizes that a store charges, for estimates about data that is not in a store.
impl Store {
    /// What a lease without keys adds to [`Store::bytes`].
    pub const LEASE_BYTES: u64 = LEASE_BYTES;

    /// What an entry adds to [`Store::bytes`], if its key and value together have `length` bytes.
    pub fn entry_bytes(length: usize, has_lease: bool) -> u64 {
        let attachment_bytes = if has_lease { LEASE_ATTACHMENT_BYTES } else { 0 };
        ENTRY_OVERHEAD_BYTES + attachment_bytes + length as u64
    }

    /// What `key` adds to the cost of deleting the keys of its lease: bytes of watch events, and work. A lease takes no
    /// keys beyond the [limits](crate::WorkLimits) `deletion_bytes` and `request_work`.
    pub fn deletion_cost(key: &[u8]) -> (usize, Work) {
        (deletion_bytes(key), deletion_work(key))
    }
}

/// These methods build the state of a backup. They bypass the log and the history, so no member may call them. Each
/// returns `None` if its input is invalid.
impl Store {
    /// Raises the revision. All older revisions count as compacted.
    pub fn load_revision(&mut self, revision: Revision) -> Option<()> {
        (self.revision.0..=SNAPSHOT_COUNTER_MAX).contains(&revision.0).then(|| {
            self.revision = revision;
            // Entries of unknown provenance have the position 0.
            self.history = History::new(Position(self.history.end().0.max(1)), revision);
        })
    }

    /// Leases must come in the order of their ids.
    pub fn load_lease(&mut self, lease: LeaseId, ttl: Nanos) -> Option<()> {
        let ttl = ttl.clamp(TTL_MIN, TTL_MAX);
        self.leases.is_valid_next_id(lease).then(|| self.leases.grant(lease, Expiry { ttl, end: self.log_time + ttl }))
    }

    /// Entries must come after the revision and their leases.
    pub fn load_entry(&mut self, Pair { key, value, metadata }: Pair<'_>, provenance: &Provenance) -> Option<()> {
        if metadata.created.max(metadata.modified) > self.revision || metadata.version > SNAPSHOT_COUNTER_MAX {
            return None;
        }
        let mut provenance = Cursor::new(provenance);
        let key_hash = xxh3_64(key);
        let change = Position(provenance.u64()?);
        let timestamp = self.timestamps.decode(&mut provenance)?;
        self.restore_entry(Key::new(key), key_hash, Entry::new(key_hash, value.into(), metadata, change, timestamp))
    }

    /// `request` must change a user or a role, or enable authentication.
    pub fn load_auth(&mut self, request: AuthRequest<'_>) -> Result<(), AuthError> {
        self.users.change(request)
    }
}
