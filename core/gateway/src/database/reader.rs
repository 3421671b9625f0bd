//! Reads the current state from an etcd database, without its history.

use super::{
    AuthState, COMPACTIONS, DIGEST, DatabaseError, Digest, HEAD, INVALID_RECORD, IOS_HEAD, IOS_KEYS, IOS_PARTS, KEYS,
    LEASES, Lease, META, bolt::Reader, decode,
};
use crate::messages::mvccpb::KeyValue;
use bytes::Bytes;
use iosdb_core::{
    ConfigurationSpec, LeaseId, Nanos, Revision,
    service::{Machine, Restorer},
};
use iosdb_store::{
    Limits, Metadata, Pair, Provenance, Store,
    files::backup::{Head, other_format},
};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Seek, SeekFrom},
};

pub struct Database<F>(pub(super) Reader<F>);

pub struct State {
    pub machine: Machine<Store>,
    /// The backup header and the configuration of the Ios cluster that wrote the file. `None` if etcd has written or
    /// changed the file.
    pub origin: Option<(Head, ConfigurationSpec)>,
}

impl<F: Read + Seek> Database<F> {
    pub fn open(file: F) -> Result<Self, DatabaseError> {
        Reader::open(file).map(Self)
    }

    /// Verifies the checksum of a snapshot. Returns false if there is none, as in the database of a member.
    pub fn verify(&mut self) -> Result<bool, DatabaseError> {
        let file = self.0.file();
        let length = file.seek(SeekFrom::End(0))?;
        // The size of a database is a multiple of 512 bytes, and a snapshot appends a SHA-256 hash of 32 bytes.
        match length % 512 {
            0 => return Ok(false),
            1..32 => return Err(DatabaseError::CutOff),
            _ => file.rewind()?,
        }
        let mut hash = Sha256::new();
        let mut chunk = Vec::new();
        let mut content = file.take(length - 32);
        while content.by_ref().take(1 << 18).read_to_end(&mut chunk)? > 0 {
            hash.update(chunk.drain(..));
        }
        content.into_inner().take(32).read_to_end(&mut chunk)?;
        let mismatch = DatabaseError::Corrupted("its content does not match its checksum");
        (hash.finalize()[..] == chunk).then_some(true).ok_or(mismatch)
    }

    /// The last index of etcd's log that the database reflects.
    pub fn applied_index(&mut self) -> Result<u64, DatabaseError> {
        self.meta_number(b"consistent_index")
    }

    pub fn access(&mut self) -> Result<AuthState, DatabaseError> {
        AuthState::read(&mut self.0)
    }

    /// Loads the database into `machine`, which must be empty.
    pub fn state(&mut self, mut machine: Machine<Store>) -> Result<State, DatabaseError> {
        let (revision, keys) = self.keys()?;
        if let Some(head) = self.current_head()? {
            return self.load_ios_state(machine, Head { revision, ..head }, keys);
        }
        let store = machine.service_mut();
        let mut leases = BTreeSet::new();
        store.load_revision(revision).ok_or(INVALID_RECORD)?;
        self.access()?.load_into(store)?;
        self.0.scan(LEASES, &mut |_, row| {
            let Lease { id, ttl_seconds } = decode(row)?;
            let ttl = Nanos::secs(ttl_seconds.clamp(1, u32::MAX.into()).cast_unsigned());
            leases.insert(id);
            store.load_lease(LeaseId(id.cast_unsigned()), ttl).ok_or(INVALID_RECORD)
        })?;
        for row in keys.into_values() {
            // As in etcd, a key whose lease is missing is kept.
            let lease = if leases.contains(&row.lease) { row.lease } else { 0 };
            load_row(store, &KeyValue { lease, ..row }, &Provenance::default())?;
        }
        Ok(State { machine, origin: None })
    }

    /// Loads a file that Ios wrote and that etcd has not changed, including the state in the buckets that Ios added.
    fn load_ios_state(
        &mut self,
        machine: Machine<Store>,
        head: Head,
        mut keys: BTreeMap<Bytes, KeyValue>,
    ) -> Result<State, DatabaseError> {
        let mut restorer = Restorer::begin_foreign(machine);
        self.0.scan(IOS_PARTS, &mut |_, parts| restorer.feed(parts).map_err(|_| INVALID_RECORD))?;
        let configuration = restorer.configuration().cloned().ok_or(INVALID_RECORD)?;
        let mut machine = restorer.finish_backup(head.index).map_err(|_| INVALID_RECORD)?;
        if head.revision != machine.revision() {
            machine.service_mut().load_revision(head.revision).ok_or(INVALID_RECORD)?;
        }
        // The provenances are in the order of the file's rows, which is not always the order of the keys.
        let mut rows = Vec::with_capacity(keys.len());
        self.0.scan(KEYS, &mut |_, value| {
            rows.extend(keys.remove(&decode::<KeyValue>(value)?.key));
            Ok(())
        })?;
        let mut rows = rows.into_iter();
        self.0.scan(IOS_KEYS, &mut |_, provenances| {
            let mut provenances = provenances.as_chunks().0.iter();
            provenances.try_for_each(|provenance| {
                load_row(machine.service_mut(), &rows.next().ok_or(INVALID_RECORD)?, provenance)
            })
        })?;
        rows.next().map_or(Ok(State { machine, origin: Some((head, configuration)) }), |_| Err(INVALID_RECORD))
    }

    /// The backup header that Ios wrote into the file. `None` if there is none, or if etcd has changed the state since.
    fn current_head(&mut self) -> Result<Option<Head>, DatabaseError> {
        let Some(line) = self.0.get(IOS_HEAD, HEAD)? else { return Ok(None) };
        let mut digest = Digest::default();
        for bucket in Digest::BUCKETS {
            self.0.scan(bucket, &mut |key, value| {
                digest.add(bucket, key, value);
                Ok(())
            })?;
        }
        if self.0.get(IOS_HEAD, DIGEST)?.ok_or(INVALID_RECORD)? != digest.0.to_be_bytes() {
            return Ok(None);
        }
        if let Some(format) = other_format(&line) {
            return Err(DatabaseError::Unsupported(format!("it has format {format}. Use the version that wrote it")));
        }
        Head::parse(&line).map(Some).ok_or(INVALID_RECORD)
    }

    /// The current revision, and the latest row of every key that is not deleted.
    fn keys(&mut self) -> Result<(Revision, BTreeMap<Bytes, KeyValue>), DatabaseError> {
        let mut keys = BTreeMap::new();
        let revision = self.scan_changes(|row, is_deletion| {
            if is_deletion {
                keys.remove(&row.key);
            } else {
                keys.insert(row.key.clone(), row);
            }
        })?;
        Ok((revision, keys))
    }

    /// Visits all changes of keys, oldest first, and says of each whether it is a deletion. Returns the revision.
    pub(super) fn scan_changes(&mut self, mut visit: impl FnMut(KeyValue, bool)) -> Result<Revision, DatabaseError> {
        // A compaction may have removed the newest rows, so the revision is at least that of the last compaction.
        let [finished, scheduled] = COMPACTIONS.map(|key| self.meta_number(key));
        let mut revision = finished?.max(scheduled?).max(1);
        let exists = self.0.scan(KEYS, &mut |position, value| {
            revision = revision.max(decode_number(position)?);
            let row: KeyValue = decode(value)?;
            // A position has 17 bytes: the revision, `_` and a counter. The suffix `t` marks a deletion.
            match position.get(17..) {
                // `etcdutl snapshot restore --bump-revision` leaves such an empty row.
                Some(b"") if value.is_empty() => {}
                Some(b"") => visit(row, false),
                Some(b"t") => visit(row, true),
                _ => return Err(INVALID_RECORD),
            }
            Ok(())
        })?;
        exists.then_some(Revision(revision)).ok_or(DatabaseError::Corrupted("it lacks etcd's bucket of keys"))
    }

    fn meta_number(&mut self, key: &[u8]) -> Result<u64, DatabaseError> {
        self.0.get(META, key)?.map_or(Ok(0), |value| decode_number(&value))
    }
}

pub(super) fn decode_number(bytes: &[u8]) -> Result<u64, DatabaseError> {
    bytes.first_chunk().copied().map(u64::from_be_bytes).ok_or(INVALID_RECORD)
}

fn load_row(store: &mut Store, row: &KeyValue, provenance: &Provenance) -> Result<(), DatabaseError> {
    let KeyValue { key, value, .. } = row;
    let limit = Limits::highest().value_bytes_max;
    if key.len().max(value.len()) > limit {
        let name = key[..key.len().min(200)].escape_ascii();
        return Err(DatabaseError::Unsupported(format!("the key \"{name}\" or its value exceeds {limit} bytes")));
    }
    let [created, modified, version, lease] =
        [row.create_revision, row.mod_revision, row.version, row.lease].map(i64::cast_unsigned);
    let metadata =
        Metadata { created: Revision(created), modified: Revision(modified), version, lease: LeaseId(lease) };
    store.load_entry(Pair { key, value, metadata }, provenance).ok_or(INVALID_RECORD)
}
