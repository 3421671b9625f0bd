//! Transactions and their results. Conditions and operations are encoded when they are constructed, so they borrow
//! nothing.

use crate::entry::{Entry, LeaseInfo, entries, entry};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision};
use iosdb_store as store;
use iosdb_store::{Keys, List, OperationReply, Range, Relation, Target, encode_list};
use std::time::Duration;

/// A list of conditions and operations that is executed atomically by [`Store::commit`](crate::Store::commit).
///
/// ```
/// use iosdb_client::{Compare, Operation, Transaction};
///
/// let take_over = Transaction::new()
///     .when(Compare::absent("leader"))
///     .then(Operation::put("leader", "ada"))
///     .otherwise(Operation::get("leader"));
/// ```
#[derive(Clone, Default, Debug)]
#[must_use = "`Store::commit` executes a transaction"]
pub struct Transaction {
    compares: Vec<u8>,
    then: Vec<u8>,
    otherwise: Vec<u8>,
}

impl Transaction {
    /// An empty transaction. Without conditions, it always succeeds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition. All conditions must hold.
    pub fn when(mut self, condition: impl Into<Compare>) -> Self {
        self.compares.extend(condition.into().0);
        self
    }

    /// Adds an operation, or a nested transaction, that is executed if all conditions hold.
    pub fn then(mut self, operation: impl Into<Operation>) -> Self {
        self.then.extend(operation.into().0);
        self
    }

    /// Adds an operation, or a nested transaction, that is executed if any condition fails.
    pub fn otherwise(mut self, operation: impl Into<Operation>) -> Self {
        self.otherwise.extend(operation.into().0);
        self
    }

    pub(crate) fn operation(&self) -> store::Operation<'_> {
        let compares = List::new(&self.compares);
        let then = List::new(&self.then);
        store::Operation::If { compares, then, otherwise: List::new(&self.otherwise) }
    }
}

/// A condition of a [`Transaction`]. The version, revisions and lease of a missing key count as 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare(Vec<u8>);

impl Compare {
    /// The key exists.
    pub fn present(key: impl AsRef<[u8]>) -> Self {
        Self::version(key, Relation::Greater, 0)
    }

    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::version(key, Relation::Equal, 0)
    }

    /// The key has this value.
    pub fn equals(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::value(key, Relation::Equal, value)
    }

    /// Compares the key's value byte by byte. The condition fails if the key does not exist.
    pub fn value(key: impl AsRef<[u8]>, relation: Relation, value: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), relation, Target::Value(value.as_ref()))
    }

    /// Compares the number of writes since the key was created.
    pub fn version(key: impl AsRef<[u8]>, relation: Relation, version: u64) -> Self {
        Self::new(key.as_ref(), relation, Target::Version(version))
    }

    /// Compares the revision at which the key was created.
    pub fn created(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self::new(key.as_ref(), relation, Target::Created(revision))
    }

    /// Compares the revision of the key's last write.
    pub fn modified(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self::new(key.as_ref(), relation, Target::Modified(revision))
    }

    /// Compares the lease that the key is attached to.
    pub fn lease(key: impl AsRef<[u8]>, relation: Relation, lease: LeaseId) -> Self {
        Self::new(key.as_ref(), relation, Target::Lease(lease))
    }

    fn new(key: &[u8], relation: Relation, target: Target<'_>) -> Self {
        store::Compare { keys: Keys::One(key), relation, target }.into()
    }
}

impl From<store::Compare<'_>> for Compare {
    fn from(compare: store::Compare<'_>) -> Self {
        Self(encode_list(&[compare]))
    }
}

/// A read or a write, for a [`Transaction`], or for [`Store::execute`](crate::Store::execute).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation(Vec<u8>);

impl Operation {
    /// Reads one key.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        store::Operation::get(key.as_ref()).into()
    }

    /// Reads all keys that begin with `prefix`.
    pub fn get_prefix(prefix: impl AsRef<[u8]>) -> Self {
        store::Operation::Range(Range::new(Keys::with_prefix(prefix.as_ref(), b"", &mut Vec::new()))).into()
    }

    /// Writes a key, and detaches it from its lease.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put_with_lease(key, value, LeaseId::NONE)
    }

    /// Writes a key that is deleted when `lease` expires or is revoked.
    pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Self {
        store::Operation::put_with_lease(key.as_ref(), value.as_ref(), lease).into()
    }

    /// Creates a unique key that begins with `prefix`. Such keys sort in the order of their creation, so they can form
    /// a queue.
    pub fn put_sequential(prefix: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        store::Operation::PutSequential { prefix: prefix.as_ref(), value: value.as_ref(), lease: LeaseId::NONE }.into()
    }

    /// Deletes one key.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        store::Operation::delete(key.as_ref()).into()
    }

    /// Deletes all keys that begin with `prefix`.
    pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> Self {
        let mut end = Vec::new();
        let keys = Keys::with_prefix(prefix.as_ref(), b"", &mut end);
        store::Operation::Delete { keys, limit: u32::MAX, previous: false }.into()
    }

    /// Adds `amount` to the key's value, which must be a decimal number. A missing key counts as 0.
    pub fn increment(key: impl AsRef<[u8]>, amount: i64) -> Self {
        store::Operation::Increment { key: key.as_ref(), by: amount }.into()
    }
}

impl From<store::Operation<'_>> for Operation {
    fn from(operation: store::Operation<'_>) -> Self {
        Self(encode_list(&[operation]))
    }
}

impl From<Transaction> for Operation {
    fn from(transaction: Transaction) -> Self {
        transaction.operation().into()
    }
}

impl From<Operation> for Bytes {
    fn from(operation: Operation) -> Self {
        operation.0.into()
    }
}

/// The result of [`Store::execute`](crate::Store::execute).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Executed {
    /// The revision of the operation's writes, or the current revision if it changed nothing.
    pub revision: Revision,
    /// What the operation read or did.
    pub result: OperationResult,
}

/// The result of a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// Whether all conditions held. If not, the operations of [`Transaction::otherwise`] were executed.
    pub succeeded: bool,
    /// The revision of the transaction's writes, or the current revision if it changed nothing.
    pub revision: Revision,
    /// One result for each executed operation, in order.
    pub results: Vec<OperationResult>,
}

/// The result of one [`Operation`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OperationResult {
    /// The entries that a read has found.
    Found(Vec<Entry>),
    /// The result of a put.
    Written {
        /// The entry that was overwritten. It is set only if the put requested it, which needs an operation that is
        /// built with the crate `iosdb-store`.
        previous: Option<Entry>,
    },
    /// The result of a deletion.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The deleted entries. This is empty unless the deletion requested them.
        previous: Vec<Entry>,
    },
    /// The key's new value after an increment.
    Number(i64),
    /// The key that a sequential put has created.
    Created(Vec<u8>),
    /// The result of a nested transaction.
    Nested(Committed),
    /// A new lease.
    Granted {
        /// The id of the lease.
        lease: LeaseId,
        /// The time to live, which may be longer than the requested one.
        ttl: Duration,
    },
    /// The state of an existing lease.
    Lease(LeaseInfo),
    /// The operation has no result, as with a compaction or a revocation.
    Done,
}

impl OperationResult {
    pub(crate) fn from_reply(revision: Revision, outcome: &OperationReply<'_>) -> Option<Self> {
        Some(match outcome {
            OperationReply::Found(found) => Self::Found(entries(found).collect()),
            OperationReply::Written { previous } => Self::Written { previous: previous.map(entry) },
            OperationReply::Deleted(found) => Self::Deleted { count: found.count, previous: entries(found).collect() },
            OperationReply::Number(sum) => Self::Number(*sum),
            OperationReply::CreatedKey(key) => Self::Created(key.to_vec()),
            &OperationReply::Granted { lease, ttl } => Self::Granted { lease, ttl: ttl.into() },
            &OperationReply::Lease { ttl, left, keys, .. } => {
                let keys = keys.items().map(Vec::from).collect();
                Self::Lease(LeaseInfo { ttl: ttl.into(), remaining: left.into(), keys })
            }
            OperationReply::Done => Self::Done,
            other => Self::Nested(Committed::from_reply(revision, other)?),
        })
    }
}

impl Committed {
    /// The entries that the transaction has read, in order. Nested transactions are included.
    pub fn entries(&self) -> Vec<&Entry> {
        let mut collected = Vec::new();
        for result in &self.results {
            match result {
                OperationResult::Found(entries) => collected.extend(entries),
                OperationResult::Nested(nested) => collected.extend(nested.entries()),
                _ => {}
            }
        }
        collected
    }

    /// Returns `None` if the outcome is not that of a transaction.
    pub(crate) fn from_reply(revision: Revision, outcome: &OperationReply<'_>) -> Option<Self> {
        let OperationReply::Branch { succeeded, outcomes } = outcome else { return None };
        let to_result = |outcome| OperationResult::from_reply(revision, outcome);
        Some(Self { succeeded: *succeeded, revision, results: outcomes.iter().map(to_result).collect::<Option<_>>()? })
    }
}
