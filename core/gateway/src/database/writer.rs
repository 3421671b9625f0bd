//! Turns a snapshot of Ios into a snapshot of etcd, block by block.
//!
//! etcd stores each key under the revision of its last write, and builds its index from these revisions. Ios orders its
//! entries by key, so they have to be [sorted](super::sorter). A state that is larger than the memory for sorting takes
//! several passes over the snapshot. All revisions before the snapshot's are marked as compacted.

use super::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, COMPACTIONS, DIGEST, Digest, HEAD, IOS_HEAD, IOS_KEYS, IOS_PARTS, KEYS, LEASES,
    Lease, META, ROLES, USERS,
    bolt::{BucketBuilder, PageWriter},
    sorter::{Row, RowKey, Sorter},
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
    Nanos, Revision,
    permissions::AuthStatus,
    service::{SnapshotError, SnapshotPart, classify_snapshot_part},
};
use iosdb_store::{BackupFilter, Pair, Provenance, Record, files::backup::Head};
use prost::Message;
use std::{collections::BTreeMap, mem};

/// etcd expects these buckets to exist even if they are empty.
const BUCKETS: [&str; 7] = ["alarm", "cluster", "members", "members_removed", LEASES, USERS, ROLES];
/// One call of [`Writer::write_sorted_rows`] writes about this many bytes.
const STEP_BYTES: usize = 256 << 10;
/// The provenances of the entries are stored in rows of about this size.
const PROVENANCE_ROW_BYTES: usize = 30 << 10;

/// Produces all pages of the database except the two meta pages at its start, which depend on all other pages. So
/// streaming a database takes two writers, of which the first only [measures](Writer::for_measuring) the [`Layout`].
///
/// As long as the writer [needs a pass](Writer::needs_pass), give it every [block](Writer::block), call
/// [`Writer::end_pass`], and then call [`Writer::write_sorted_rows`] until it returns `None`.
pub struct Writer {
    head: Head,
    version: Version,
    is_measuring: bool,
    /// `None` after the last pass.
    pass: Option<Pass>,
    sorter: Sorter,
    pages: PageWriter,
    buckets: BTreeMap<&'static str, BucketBuilder>,
    digest: Digest,
    /// The revision of the last row in the bucket of keys.
    last_revision: Revision,
    /// The provenances of the last rows, which are not stored yet.
    provenances: Vec<u8>,
    provenance_rows: u64,
    /// A key that the store does not have. It consists of zeros.
    unused_key: Vec<u8>,
    auth: AuthStatus,
    non_bcrypt_hashes: usize,
}

/// The progress of one pass over the snapshot.
#[derive(Default)]
struct Pass {
    /// The first pass writes everything that needs no sorting, so a repeated pass looks only at entries.
    is_repeated: bool,
    filter: BackupFilter,
    parts: u64,
}

/// The information that is known only when a [`Writer`] has finished.
pub struct Layout {
    pub first_pages: Vec<u8>,
    /// The number of users whose password etcd cannot verify.
    pub non_bcrypt_hashes: usize,
}

impl Writer {
    /// The database claims to have been written by this `version` of etcd. The writer holds at most `sort_bytes_max` of
    /// entries. That limit does not affect the pages.
    pub fn new(head: Head, version: Version, sort_bytes_max: usize) -> Self {
        Self {
            head,
            version,
            is_measuring: false,
            pass: Some(Pass::default()),
            sorter: Sorter::new(sort_bytes_max),
            pages: PageWriter::default(),
            buckets: BUCKETS.map(|name| (name, BucketBuilder::default())).into(),
            digest: Digest::default(),
            last_revision: Revision(0),
            provenances: Vec::new(),
            provenance_rows: 0,
            unused_key: vec![0],
            auth: AuthStatus::default(),
            non_bcrypt_hashes: 0,
        }
    }

    /// Makes the writer put zeros in place of the entries. That gives the same layout in fewer passes.
    #[must_use]
    pub fn for_measuring(self) -> Self {
        Self { is_measuring: true, ..self }
    }

    pub fn needs_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// The memory of the entries that wait to be written.
    pub fn sort_bytes(&self) -> usize {
        self.sorter.bytes()
    }

    /// Converts the next block of the Ios snapshot. Returns the pages that this block completes.
    pub fn block(&mut self, block: &[u8]) -> Result<Vec<u8>, SnapshotError> {
        let mut pass = self.pass.take().ok_or(SnapshotError)?;
        let whole_parts = pass.filter.feed(block)?;
        let mut rest = &whole_parts[..];
        let mut other_parts = Vec::new();
        while let Some(length) = rest.first_chunk() {
            let part = rest.split_off(..4 + u32::from_le_bytes(*length) as usize).ok_or(SnapshotError)?;
            let record = match classify_snapshot_part(&part[4..]) {
                // The first part has no tag.
                SnapshotPart::Service(part) if pass.parts > 0 => Record::of(part),
                _ => None,
            };
            match record {
                Some(Record::Entry(pair, provenance)) => self.sort_entry(pair, provenance, pass.parts),
                _ if pass.is_repeated => {}
                record => {
                    other_parts.extend_from_slice(part);
                    record.into_iter().for_each(|record| self.write_record(record));
                }
            }
            pass.parts += 1;
        }
        if !other_parts.is_empty() {
            self.put(IOS_PARTS, pass.parts.to_be_bytes(), other_parts);
        }
        self.pass = Some(pass);
        Ok(mem::take(&mut self.pages.unsent))
    }

    /// Call this after the last block of each pass.
    pub fn end_pass(&mut self) -> Result<(), SnapshotError> {
        self.pass.take().ok_or(SnapshotError)?.filter.finish()?;
        self.pass = self.sorter.end_pass().then(|| Pass { is_repeated: true, ..Pass::default() });
        Ok(())
    }

    /// Writes some of the entries that the last pass has collected, and returns the pages that they complete. Returns
    /// `None` if no entry is left.
    pub fn write_sorted_rows(&mut self) -> Option<Vec<u8>> {
        if self.sorter.bytes() == 0 {
            return None;
        }
        while self.pages.unsent.len() < STEP_BYTES
            && let Some((key, Row { mut content, length, provenance })) = self.sorter.pop()
        {
            content.resize(length, 0);
            self.put(KEYS, key.to_bytes(), content);
            self.last_revision = key.revision;
            self.provenances.extend_from_slice(&provenance);
            if self.provenances.len() >= PROVENANCE_ROW_BYTES {
                self.write_provenances();
            }
        }
        Some(mem::take(&mut self.pages.unsent))
    }

    /// Completes the database, after the last pass. Returns its layout and its last pages.
    pub fn finish(mut self) -> (Layout, Vec<u8>) {
        if !self.provenances.is_empty() {
            self.write_provenances();
        }
        let revision_key = RowKey { revision: self.head.revision, counter: 0 }.to_bytes();
        if self.last_revision < self.head.revision {
            // `etcdutl` takes the revision from the last row, so there has to be one at the snapshot's revision.
            let deleted = KeyValue { key: mem::take(&mut self.unused_key).into(), ..KeyValue::default() };
            self.put(KEYS, [&revision_key[..], b"t"].concat(), deleted.encode_to_vec());
        }
        COMPACTIONS.into_iter().for_each(|key| self.put(META, key, revision_key.clone()));
        if self.version.is_at_least_3_6() {
            self.put(META, "storageVersion", self.version.cluster_version().to_string());
        }
        self.put(AUTH, AUTH_ENABLED, [u8::from(self.auth.is_enabled)]);
        self.put(AUTH, AUTH_REVISION, (self.auth.revision + 1).to_be_bytes());
        self.put(IOS_HEAD, DIGEST, self.digest.0.to_be_bytes());
        self.put(IOS_HEAD, HEAD, self.head.line());
        let layout = Layout { first_pages: self.pages.finish(self.buckets), non_bcrypt_hashes: self.non_bcrypt_hashes };
        (layout, self.pages.unsent)
    }

    /// `counter` must be different for each entry, and the same in each pass.
    fn sort_entry(&mut self, Pair { key, value, metadata }: Pair<'_>, provenance: Provenance, counter: u64) {
        if key.starts_with(&self.unused_key) && key.iter().all(|byte| *byte == 0) {
            self.unused_key.resize(key.len() + 1, 0);
        }
        let row_key = RowKey { revision: metadata.modified, counter };
        if !self.sorter.accepts(row_key) {
            return;
        }
        let entry = KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: metadata.created.0.cast_signed(),
            mod_revision: metadata.modified.0.cast_signed(),
            version: metadata.version.cast_signed(),
            value: Bytes::copy_from_slice(value),
            lease: metadata.lease.0.cast_signed(),
        };
        let content = if self.is_measuring { Vec::new() } else { entry.encode_to_vec() };
        self.sorter.insert(row_key, Row { content, length: entry.encoded_len(), provenance });
    }

    fn write_provenances(&mut self) {
        let provenances = mem::take(&mut self.provenances);
        self.put(IOS_KEYS, self.provenance_rows.to_be_bytes(), provenances);
        self.provenance_rows += 1;
    }

    fn write_record(&mut self, record: Record<'_>) {
        match record {
            // Entries are written when they are sorted.
            Record::Entry(..) => {}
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::{Database, decode};
    use iosdb_core::{
        ClusterId, Configuration, ConfigurationHistory, ConfigurationSpec, NodeId,
        service::{Machine, Snapshotter},
    };
    use iosdb_store::{Metadata, Store};
    use std::io::Cursor;

    const REVISION: Revision = Revision(500);

    fn empty_machine() -> Machine<Store> {
        Machine::new(Store::default(), Nanos::secs(1))
    }

    /// 3,000 keys, whose revisions repeat and are unrelated to their order. The first key is a zero byte.
    fn filled_machine() -> Machine<Store> {
        let mut machine = empty_machine();
        machine.service_mut().load_revision(REVISION).unwrap();
        for number in 0..3000_u64 {
            let key = if number == 0 { "\0".to_owned() } else { format!("{number:04}") };
            let modified = Revision(2 + number * 37 % 400);
            let metadata = Metadata { created: Revision(2), modified, version: 1, ..Metadata::default() };
            let mut provenance = Provenance::default();
            provenance[0] = number as u8;
            let pair = Pair { key: key.as_bytes(), value: &vec![1; number as usize % 300], metadata };
            machine.service_mut().load_entry(pair, &provenance).unwrap();
        }
        machine
    }

    fn snapshot_of(machine: &mut Machine<Store>) -> Vec<u8> {
        let spec = ConfigurationSpec { members: [NodeId(0)].into_iter().collect(), ..Default::default() };
        let mut snapshotter =
            Snapshotter::begin(machine, &ConfigurationHistory::new(Configuration::new(spec).unwrap()));
        let mut snapshot = Vec::new();
        while !snapshotter.is_finished() {
            snapshot.extend(snapshotter.block(machine, 4096, <[u8]>::to_vec).into_iter().flatten());
        }
        machine.snapshot_end();
        snapshot
    }

    fn convert(snapshot: &[u8], mut writer: Writer) -> (Layout, Vec<u8>) {
        let mut pages = Vec::new();
        while writer.needs_pass() {
            for block in snapshot.chunks(4096) {
                pages.extend(writer.block(block).unwrap());
            }
            writer.end_pass().unwrap();
            pages.extend(std::iter::from_fn(|| writer.write_sorted_rows()).flatten());
        }
        let (layout, last_pages) = writer.finish();
        (layout, [pages, last_pages].concat())
    }

    #[test]
    fn each_row_is_stored_under_its_own_revision_however_many_passes_it_takes() {
        let mut machine = filled_machine();
        let snapshot = snapshot_of(&mut machine);
        let head = Head::new(ClusterId(1), NodeId(0), 0, REVISION, machine.applied());
        let writer = |sort_bytes_max| Writer::new(head.clone(), Version::default(), sort_bytes_max);
        let (layout, _) = convert(&snapshot, writer(100_000).for_measuring());
        let (_, pages) = convert(&snapshot, writer(100_000));
        assert!(pages == convert(&snapshot, writer(usize::MAX)).1);

        let mut database = Database::open(Cursor::new([layout.first_pages, pages].concat())).unwrap();
        let mut rows = Vec::new();
        let mut add_row = |key: &[u8], value: &[u8]| {
            rows.push((i64::from_be_bytes(*key.first_chunk().unwrap()), decode::<KeyValue>(value)?));
            Ok(())
        };
        database.0.scan(KEYS, &mut add_row).unwrap();
        let (last_revision, deletion) = rows.pop().unwrap();
        assert_eq!((last_revision, &deletion.key[..]), (500, &b"\0\0"[..]));
        assert_eq!(rows.iter().filter(|(revision, entry)| *revision == entry.mod_revision).count(), 3000);
        let state = database.state(empty_machine()).unwrap();
        assert!(state.origin.is_some() && state.machine.state_hash() == machine.state_hash());
    }
}
