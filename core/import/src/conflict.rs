//! The reasons for which an import stops to protect data.

use crate::authorship::Change;
use alloc::{string::String, vec::Vec};
use bytes::Bytes;
use iosdb_core::LeaseId;

#[derive(PartialEq, Eq, Debug)]
pub enum Conflict {
    /// Another client has made this change in Ios.
    OtherWriter(Change),
    /// Ios has keys, and no import has left a trace in it.
    NoPreviousRun,
    /// A lease of etcd has the same id as a lease that another client was granted in Ios.
    OtherLease {
        lease: LeaseId,
        author: String,
    },
    /// Users or roles have changed in Ios, and the import would overwrite those with these names.
    UsersChanged {
        names: Vec<String>,
    },
    OtherCluster {
        from: u64,
        to: u64,
    },
    RevisionFell {
        store: &'static str,
        from: u64,
        to: u64,
    },
    LogIndexFell {
        from: u64,
        to: u64,
    },
    /// etcd claims that `key` has not changed since before it was copied, but the stores differ.
    OtherValue {
        key: Bytes,
    },
    /// Ios has `key`, and nothing shows that this etcd ever had it.
    UnknownKey {
        key: Bytes,
    },
    /// Both stores have `key`, and etcd's history lacks the value that Ios has.
    UnknownValue {
        key: Bytes,
    },
}
