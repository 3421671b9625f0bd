//! The messages of an import that has stopped to protect data.

use crate::kv_commands::etcd::abbreviated_key;
use iosdb_import::Conflict;
use std::fmt;

const REPLACED_ETCD_HINT: &str = "etcd may have been emptied, restored or replaced, so the keys in Ios are kept. \
    Check that the address belongs to the right etcd. To replace the keys in Ios anyway";

/// Words a conflict for the operator.
pub struct Explanation<'c>(pub &'c Conflict);

impl fmt::Display for Explanation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the import has stopped, because ")?;
        match self.0 {
            Conflict::NoPreviousRun => write!(
                f,
                "Ios has keys that no earlier import is known to have written, so they are kept. If your applications \
                 have switched to Ios, do not import again. To replace those keys anyway"
            ),
            Conflict::OtherWriter(change) => write!(
                f,
                "another client has written to Ios: {} {} {:?} at revision {}. The changes of other clients are kept, \
                 and Ios may lack the latest changes of etcd. If your applications have switched to Ios, do not import \
                 again. Otherwise, stop that client. To discard what it wrote",
                change.author,
                if change.is_deletion { "deleted" } else { "wrote" },
                abbreviated_key(&change.key),
                change.revision
            ),
            Conflict::OtherLease { lease, author } => {
                return write!(
                    f,
                    "the lease {lease} of etcd already exists in Ios, where it was granted to {author}. Stop that \
                     client, revoke its lease in Ios, and repeat the command with --replace"
                );
            }
            Conflict::UsersChanged { names } => {
                return write!(
                    f,
                    "users or roles were changed in Ios while it ran, and copying those of etcd would overwrite \
                     {names:?}. No user or role was copied. Make the same changes in etcd if you need them, and repeat \
                     the command with --replace"
                );
            }
            Conflict::OtherCluster { from, to } => {
                write!(f, "the cluster id of etcd has changed from {from:x} to {to:x}. {REPLACED_ETCD_HINT}")
            }
            Conflict::RevisionFell { store, from, to } => write!(
                f,
                "the revision of {store} has fallen from {from} to {to}. {store} may have been emptied, restored or \
                 replaced, so no further key is changed. Check which store has the right data. To make Ios equal to \
                 etcd anyway"
            ),
            Conflict::LogIndexFell { from, to } => {
                write!(f, "the Raft index of etcd has fallen from {from} to {to}. {REPLACED_ETCD_HINT}")
            }
            Conflict::OtherValue { key } => write!(
                f,
                "the stores differ in {:?}, although etcd reports no change of that key since it was copied. Another \
                 client may have changed it in Ios, or {REPLACED_ETCD_HINT}",
                abbreviated_key(key)
            ),
            Conflict::UnknownKey { key } => write!(
                f,
                "it would delete {:?} from Ios, but etcd shows no sign of ever having had that key. \
                 {REPLACED_ETCD_HINT}",
                abbreviated_key(key)
            ),
            Conflict::UnknownValue { key } => write!(
                f,
                "it would overwrite {:?} in Ios, but etcd shows no sign of ever having had its current value. \
                 {REPLACED_ETCD_HINT}",
                abbreviated_key(key)
            ),
        }?;
        f.write_str(", repeat the command with --replace --accept-loss")
    }
}
