//! Reads enough of etcd's write-ahead log to tell whether a member's database is up to date, and what it lacks.
//!
//! Each record is preceded by a 64-bit word that has the record's length in its low 56 bits, and is padded to a
//! multiple of 8 bytes. The last record is followed by zeros.

use super::{DatabaseError, EtcdWrite, INVALID_RECORD, decode};
use crate::messages::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest, request_op::Request};
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use serde_json::Value;
use std::io::{BufRead, Read};

const RECORD_BYTES_MAX: u64 = 256 << 20;
const ENTRY_RECORD: i64 = 2;
const REQUEST_ENTRY: i32 = 0;
/// The fields of etcd's `InternalRaftRequest` that change authentication, users or roles.
const ACCESS_FIELDS: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes, tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes, tag = "4")]
    data: Vec<u8>,
}

/// The fields of etcd's `InternalRaftRequest` that write keys. The revocation of a lease is left out, because etcd also
/// logs an expiry that way.
#[derive(Message)]
struct KeyRequest {
    #[prost(message, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, tag = "5")]
    delete: Option<DeleteRangeRequest>,
    #[prost(message, tag = "6")]
    transaction: Option<TxnRequest>,
}

#[derive(Message)]
struct MemberChange {
    #[prost(bytes, tag = "4")]
    json: Vec<u8>,
}

/// A summary of etcd's write-ahead log.
#[derive(Default, Debug)]
pub struct Wal {
    pub last_index: u64,
    /// The term of the last entry. It is 1 until the first election.
    pub last_term: u64,
    /// No entry above this index holds a request.
    pub last_request: u64,
    /// The names and peer URLs of the members at bootstrap, unless that part of the log is gone.
    pub initial_cluster: Vec<(String, String)>,
    /// The writes above `listed_after`, with their indexes. A transaction counts with both of its branches.
    pub writes: Vec<(u64, EtcdWrite)>,
    listed_after: Option<u64>,
}

impl Wal {
    /// A summary that also lists the writes above `index`.
    pub fn with_writes_after(index: u64) -> Self {
        Self { listed_after: Some(index), ..Self::default() }
    }

    /// Reads the next file of the log.
    pub fn read(&mut self, mut file: impl BufRead) -> Result<(), DatabaseError> {
        while !file.fill_buf()?.is_empty() {
            let mut word = [0; 8];
            let mut bytes = Vec::new();
            file.read_exact(&mut word)?;
            let length = u64::from_le_bytes(word) << 8 >> 8;
            if length == 0 {
                break;
            }
            file.by_ref().take(length.next_multiple_of(8).min(RECORD_BYTES_MAX)).read_to_end(&mut bytes)?;
            let record: Record = decode(bytes.get(..length as usize).ok_or(INVALID_RECORD)?)?;
            if record.kind == ENTRY_RECORD {
                self.append(decode(&record.data)?).ok_or(INVALID_RECORD)?;
            }
        }
        Ok(())
    }

    /// Records an entry. As in Raft, the entry replaces all entries from its index on. Returns `None` if it is invalid.
    fn append(&mut self, Entry { kind, term, index, data }: Entry) -> Option<()> {
        let is_request = kind == REQUEST_ENTRY && !data.is_empty();
        self.last_request = if is_request { index } else { self.last_request.min(index.checked_sub(1)?) };
        self.last_index = index;
        self.last_term = term;
        self.writes.truncate(self.writes.partition_point(|(logged_at, _)| *logged_at < index));
        if is_request && self.listed_after.is_some_and(|listed_after| index > listed_after) {
            self.writes.extend(writes_in(&data)?.into_iter().map(|write| (index, write)));
        }
        if term == 1 && kind != REQUEST_ENTRY {
            let member: Value = serde_json::from_slice(&decode::<MemberChange>(&data).ok()?.json).ok()?;
            for url in member["peerURLs"].as_array()? {
                self.initial_cluster.push((member["name"].as_str()?.into(), url.as_str()?.into()));
            }
        }
        Some(())
    }
}

/// The writes that a request may make. Returns `None` if it is invalid.
fn writes_in(request: &[u8]) -> Option<Vec<EtcdWrite>> {
    let mut fields = request;
    while !fields.is_empty() {
        let (tag, wire_type) = decode_key(&mut fields).ok()?;
        if ACCESS_FIELDS.contains(&tag) {
            return Some(vec![EtcdWrite::Access]);
        }
        skip_field(wire_type, tag, &mut fields, DecodeContext::default()).ok()?;
    }
    // Requests of the v2 API use the same tags with other types. They write none of the keys that Ios restores.
    let KeyRequest { put, delete, transaction } = decode(request).unwrap_or_default();
    let mut pending = Vec::from_iter(put.map(Request::RequestPut));
    pending.extend(delete.map(Request::RequestDeleteRange));
    pending.extend(transaction.map(Request::RequestTxn));
    let mut writes = Vec::new();
    while let Some(operation) = pending.pop() {
        match operation {
            Request::RequestRange(_) => {}
            Request::RequestPut(put) => writes.push(EtcdWrite::Put(put.key)),
            Request::RequestDeleteRange(delete) => writes.push(EtcdWrite::Delete(delete.key)),
            Request::RequestTxn(TxnRequest { success, failure, .. }) => {
                pending.extend(success.into_iter().chain(failure).filter_map(|operation| operation.request));
            }
        }
    }
    Some(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_listed_unless_they_are_applied_or_replaced() {
        let mut wal = Wal::with_writes_after(1);
        for (index, key) in [(1, "applied"), (2, "kept"), (3, "replaced"), (4, "cut off"), (3, "last")] {
            let put = Some(PutRequest { key: key.into(), ..Default::default() });
            let data = KeyRequest { put, ..Default::default() }.encode_to_vec();
            wal.append(Entry { kind: REQUEST_ENTRY, term: 2, index, data }).unwrap();
        }
        assert_eq!(wal.writes, [(2, EtcdWrite::Put("kept".into())), (3, EtcdWrite::Put("last".into()))]);
    }

    #[test]
    fn a_record_that_is_too_long_is_invalid() {
        let is_read = |length: u64| {
            // The record is one unknown field, whose tag and length take five bytes.
            let mut head = [&length.to_le_bytes()[..], &[0x12]].concat();
            prost::encoding::encode_varint(length - 5, &mut head);
            let zeros = vec![0; length as usize + 16];
            Wal::default().read(Read::chain(&head[..], &zeros[..])).is_ok()
        };
        assert_eq!([RECORD_BYTES_MAX, RECORD_BYTES_MAX + 1].map(is_read), [true, false]);
    }
}
