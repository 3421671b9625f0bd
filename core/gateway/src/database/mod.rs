//! Reads and writes etcd's database, which is a [bbolt file](bolt). An etcd snapshot is such a file followed by its
//! SHA-256 hash.
//!
//! | bucket | key | value |
//! | --- | --- | --- |
//! | `key` | a revision and a counter; then `t` for a deletion | `KeyValue` |
//! | `lease` | an id | [`Lease`] |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev`, `consistent_index`, `storageVersion` | a revision, a log index or a version |
//! | `auth` | `authEnabled`, `authRevision` | a byte, a number |
//! | `authUsers`, `authRoles` | a name | `User`, `Role` |
//! | `members`, `alarm`, `cluster` | an id; an `AlarmMember`; `clusterVersion` | JSON; nothing; a version |
//! | `iosHead` | `head`, `digest` | the first line of a [backup](iosdb_store::files::backup); a [`Digest`] |
//! | `iosParts` | a counter | that backup's parts, except for its entries |
//! | `iosKeys` | a counter | the [`Provenance`](iosdb_store::Provenance) of the entries |
//!
//! Ios adds the last three buckets, so that a restore of its own snapshot loses nothing. If etcd runs on the file, it
//! keeps these buckets but does not update them. So they are used only if the digest still matches the other buckets.

mod access;
mod bolt;
mod comparison;
mod inventory;
mod reader;
mod sorter;
mod wal;
mod writer;

pub use access::{Account, AuthState};
pub use bolt::{MAGIC_END, is_database};
pub use comparison::{Comparison, EtcdProgress, EtcdWrite};
pub use inventory::{Inventory, LargestEntry};
pub use reader::{Database, State};
pub use wal::Wal;
pub use writer::{Layout, Writer};

use std::io;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const KEYS: &str = "key";
const LEASES: &str = "lease";
const META: &str = "meta";
const AUTH: &str = "auth";
const USERS: &str = "authUsers";
const ROLES: &str = "authRoles";
const IOS_HEAD: &str = "iosHead";
const IOS_PARTS: &str = "iosParts";
const IOS_KEYS: &str = "iosKeys";

const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";
const HEAD: &[u8] = b"head";
const DIGEST: &[u8] = b"digest";

/// Why a database cannot be read. Each message continues a sentence that begins with the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("is cut off: its end is missing")]
    CutOff,
    #[error("is corrupted: {0}")]
    Corrupted(&'static str),
    #[error("cannot move to Ios: {0}")]
    Unsupported(String),
    #[error("cannot be read: {0}")]
    Io(io::Error),
}

impl From<io::Error> for DatabaseError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::CutOff } else { Self::Io(error) }
    }
}

const INVALID_RECORD: DatabaseError = DatabaseError::Corrupted("a record is invalid");

fn decode<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, DatabaseError> {
    M::decode(bytes).map_err(|_| INVALID_RECORD)
}

#[derive(prost::Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_seconds: i64,
}

/// A hash of the rows that hold etcd's state. It does not depend on the order in which the rows are added.
#[derive(Default)]
struct Digest(u64);

impl Digest {
    const BUCKETS: [&str; 5] = [KEYS, LEASES, AUTH, USERS, ROLES];

    /// Adds a row to the hash. Empty rows are ignored, because `etcdutl snapshot restore --bump-revision` adds one.
    fn add(&mut self, bucket: &str, key: &[u8], value: &[u8]) {
        if Self::BUCKETS.contains(&bucket) && !value.is_empty() {
            let hash = [bucket.as_bytes(), key, value].iter().fold(0, |seed, bytes| xxh3_64_with_seed(bytes, seed));
            self.0 = self.0.wrapping_add(hash);
        }
    }
}
