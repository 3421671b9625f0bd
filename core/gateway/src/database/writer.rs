//! Turns a snapshot of Ios into a snapshot of etcd, block by block.
//!
//! etcd sorts its rows by revision, but Ios sorts its entries by key. So all rows are stored under the snapshot's
//! revision, and older revisions are marked as compacted. Clients still see each key's true revisions, because etcd
//! reads them from the row's value. The exception is a range with `keys_only` in etcd 3.7, which reads only its index.

use super::{
    AUTH, AUTH_ENABLED, COMPACTIONS, DIGEST, Digest, HEAD, IOS_HEAD, IOS_KEYS, IOS_PARTS, KEYS, LEASES, Lease, META,
    ROLES, USERS,
    bolt::{BucketBuilder, PageWriter},
};
use crate::{
    Version,
    messages::{
        authpb::{Role, User, UserAddOptions},
        mvccpb::KeyValue,
    },
};
use bytes::Bytes;
use iosdb_core::{
    Nanos,
    permissions::AuthStatus,
    service::{SnapshotError, SnapshotPart, classify_snapshot_part},
};
use iosdb_store::{BackupFilter, Pair, Record, files::backup::Head};
use prost::Message;
use std::{collections::BTreeMap, mem};

/// etcd expects these buckets to exist even if they are empty.
const BUCKETS: [&str; 7] = ["alarm", "cluster", "members", "members_removed", LEASES, USERS, ROLES];

/// Produces all pages of the database except the two meta pages at its start, which depend on all other pages. So
/// streaming a database takes two passes, of which the first only computes the [`Layout`]. This works because the same
/// blocks always give the same pages.
pub struct Writer {
    head: Head,
    version: Version,
    filter: BackupFilter,
    pages: PageWriter,
    buckets: BTreeMap<&'static str, BucketBuilder>,
    digest: Digest,
    parts: u64,
    keys: u64,
    auth: AuthStatus,
    non_bcrypt_hashes: usize,
}

/// The information that is known only after a complete pass of the [`Writer`].
pub struct Layout {
    pub first_pages: Vec<u8>,
    /// The number of users whose password etcd cannot verify.
    pub non_bcrypt_hashes: usize,
}

impl Writer {
    /// The database claims to have been written by this `version` of etcd.
    pub fn new(head: Head, version: Version) -> Self {
        let buckets = BUCKETS.map(|name| (name, BucketBuilder::default())).into();
        let filter = BackupFilter::default();
        let pages = PageWriter::default();
        let digest = Digest::default();
        let auth = AuthStatus::default();
        Self { head, version, filter, pages, buckets, digest, parts: 0, keys: 0, auth, non_bcrypt_hashes: 0 }
    }

    /// Converts the next block of the Ios snapshot. Returns the pages that this block completes.
    pub fn block(&mut self, block: &[u8]) -> Result<Vec<u8>, SnapshotError> {
        let whole_parts = self.filter.feed(block)?;
        let mut rest = &whole_parts[..];
        let mut other_parts = Vec::new();
        let mut provenances = Vec::new();
        while let Some(length) = rest.first_chunk() {
            let part = rest.split_off(..4 + u32::from_le_bytes(*length) as usize).ok_or(SnapshotError)?;
            let record = match classify_snapshot_part(&part[4..]) {
                // The first part has no tag.
                SnapshotPart::Service(part) if self.parts > 0 => Record::of(part),
                _ => None,
            };
            match &record {
                Some(Record::Entry(_, provenance)) => provenances.extend_from_slice(provenance),
                _ => other_parts.extend_from_slice(part),
            }
            record.into_iter().for_each(|record| self.write_record(record));
            self.parts += 1;
        }
        for (bucket, bytes) in [(IOS_PARTS, other_parts), (IOS_KEYS, provenances)] {
            if !bytes.is_empty() {
                self.put(bucket, self.parts.to_be_bytes(), bytes);
            }
        }
        Ok(mem::take(&mut self.pages.unsent))
    }

    /// Completes the database. Returns its layout and its last pages.
    pub fn finish(mut self) -> Result<(Layout, Vec<u8>), SnapshotError> {
        mem::take(&mut self.filter).finish()?;
        if self.keys == 0 {
            // `etcdutl` takes the revision from the last row, so there has to be one.
            let deleted = KeyValue { key: Bytes::from_static(b"\0"), ..KeyValue::default() };
            self.put(KEYS, [&self.revision_key(0)[..], b"t"].concat(), deleted.encode_to_vec());
        }
        COMPACTIONS.into_iter().for_each(|key| self.put(META, key, self.revision_key(0)));
        if self.version.is_at_least_3_6() {
            self.put(META, "storageVersion", self.version.cluster_version().to_string());
        }
        self.put(AUTH, AUTH_ENABLED, [u8::from(self.auth.is_enabled)]);
        self.put(AUTH, "authRevision", (self.auth.revision + 1).to_be_bytes());
        self.put(IOS_HEAD, DIGEST, self.digest.0.to_be_bytes());
        self.put(IOS_HEAD, HEAD, self.head.line());
        let layout = Layout { first_pages: self.pages.finish(self.buckets), non_bcrypt_hashes: self.non_bcrypt_hashes };
        Ok((layout, self.pages.unsent))
    }

    fn write_record(&mut self, record: Record<'_>) {
        match record {
            Record::Entry(Pair { key, value, metadata }, _) => {
                let row = KeyValue {
                    key: Bytes::copy_from_slice(key),
                    create_revision: metadata.created.0.cast_signed(),
                    mod_revision: metadata.modified.0.cast_signed(),
                    version: metadata.version.cast_signed(),
                    value: Bytes::copy_from_slice(value),
                    lease: metadata.lease.0.cast_signed(),
                };
                self.put(KEYS, self.revision_key(self.keys), row.encode_to_vec());
                self.keys += 1;
            }
            Record::Lease { id, ttl } => {
                let row = Lease { id: id.0.cast_signed(), ttl_seconds: ttl.0.div_ceil(Nanos::secs(1).0).cast_signed() };
                self.put(LEASES, id.0.to_be_bytes(), row.encode_to_vec());
            }
            Record::Auth(status) => self.auth = status,
            Record::User { name, password_hash, roles } => {
                self.non_bcrypt_hashes += password_hash.iter().filter(|hash| !hash.starts_with("$2")).count();
                let row = User {
                    name: name.clone().into(),
                    options: Some(UserAddOptions { no_password: password_hash.is_none() }),
                    password: password_hash.unwrap_or_default().into(),
                    roles: roles.into_iter().collect(),
                };
                self.put(USERS, name, row.encode_to_vec());
            }
            Record::Role { name, permissions } => {
                let key_permission = permissions.into_iter().map(Into::into).collect();
                self.put(ROLES, name.clone(), Role { name: name.into(), key_permission }.encode_to_vec());
            }
        }
    }

    fn put(&mut self, bucket: &'static str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let key = key.into();
        let value = value.into();
        self.digest.add(bucket, &key, &value);
        self.buckets.entry(bucket).or_default().push(&mut self.pages, (key, value));
    }

    /// The key of a row in etcd's bucket of keys: the snapshot's revision, and `counter` as the sub-revision.
    fn revision_key(&self, counter: u64) -> Vec<u8> {
        [&self.head.revision.0.to_be_bytes()[..], b"_", &counter.to_be_bytes()].concat()
    }
}
