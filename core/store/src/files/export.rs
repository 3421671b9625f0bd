//! The format of `ios export`: keys and values as lines of JSON.
//!
//! ```text
//! {"cluster":"5a0c...","format":"ios-export-1","prefix":"","revision":42}
//! {"key":"greeting","value":"hello"}
//! {"key_hex":"ff00","lease":"70000","ttl_ns":10000000000,"value":"a"}
//! {"keys":2}
//! ```
//! Keys are in order, and the last line proves that the file is complete. Bytes that are not UTF-8 are written in
//! hexadecimal.

use crate::Pair;
use alloc::{
    borrow::ToOwned,
    format,
    string::{String, ToString},
};
use iosdb_core::{ClusterId, LeaseId, Nanos, Revision};
use serde_json::{Map, Value, json};

/// The name of this format, in the first line.
pub const FORMAT: &str = "ios-export-1";

/// The first line of an export.
pub fn first_line(cluster: ClusterId, revision: Revision, prefix: &[u8]) -> String {
    let mut head = Map::new();
    insert_bytes(&mut head, "prefix", prefix);
    head.insert("format".to_owned(), FORMAT.into());
    head.insert("cluster".to_owned(), cluster.to_string().into());
    head.insert("revision".to_owned(), revision.0.into());
    format!("{}\n", Value::Object(head))
}

/// The line of a key. `ttl` is the TTL of the key's lease.
pub fn line(pair: Pair<'_>, ttl: Option<Nanos>) -> String {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", pair.key);
    insert_bytes(&mut object, "value", pair.value);
    if let Some(ttl) = ttl
        && pair.metadata.lease != LeaseId::NONE
    {
        object.insert("lease".to_owned(), pair.metadata.lease.to_string().into());
        object.insert("ttl_ns".to_owned(), ttl.0.into());
    }
    format!("{}\n", Value::Object(object))
}

/// The last line of an export, with the number of keys.
pub fn last_line(key_count: u64) -> String {
    format!("{}\n", json!({"keys": key_count}))
}

/// Inserts bytes as a string under `name`, or in hexadecimal under `{name}_hex` if they are not UTF-8.
pub fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_hex"), hex::encode(bytes).into()),
    };
}
