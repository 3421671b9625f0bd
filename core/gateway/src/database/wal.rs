//! Reads enough of etcd's write-ahead log to tell whether a member's database is up to date.
//!
//! Each record is preceded by a 64-bit word that has the record's length in its low 56 bits, and is padded to a
//! multiple of 8 bytes. The last record is followed by zeros.

use super::{DatabaseError, INVALID_RECORD, decode};
use prost::Message;
use serde_json::Value;
use std::io::{BufRead, Read};

const RECORD_BYTES_MAX: u64 = 256 << 20;
const ENTRY_RECORD: i64 = 2;
const REQUEST_ENTRY: i32 = 0;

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
}

impl Wal {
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
        if term == 1 && kind != REQUEST_ENTRY {
            let member: Value = serde_json::from_slice(&decode::<MemberChange>(&data).ok()?.json).ok()?;
            for url in member["peerURLs"].as_array()? {
                self.initial_cluster.push((member["name"].as_str()?.into(), url.as_str()?.into()));
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
