//! The key-value store for Rust programs: plain keys and values, transactions and leases, and errors that say whether
//! an operation had no effect or may have had one.

use super::{Changes, DriverOptions, Election, Lease, Lock, PipelinedClient};
use bytes::Bytes;
use iosdb_core::{
    client::{Outcome, WhyNotDone, WhyUnknown},
    ids::{LeaseId, Revision},
    service::Access,
    time::Span,
};
use iosdb_store::{
    BadRequest, Brief, By, Found, Keys, List, Marks, Operation, Order, Outcome as Answer, Pair, Part, Problem, Range,
    Reply, Transaction, Watch,
    codec::encode_list,
    paging::{is_cut, rest},
    recipes::{Leader, Target},
    request::{check, encode},
};
use std::{fmt, io};

/// The key-value store of one cluster. Threads can share it by reference or in an `Arc`; each call waits only for its
/// own answer.
///
/// ```no_run
/// # use iosdb_core::time::Span;
/// # use iosdb_server::client::{Compare, Operation, Store, StoreError, Transaction};
/// # fn run(store: &Store) -> Result<(), StoreError> {
/// let lease = store.grant(Span::secs(10))?;
/// let free = Transaction::default()
///     .when(Compare::absent(b"leader"))
///     .then(Operation::put_with_lease(b"leader", b"me", lease))
///     .otherwise(Operation::get(b"leader"));
/// let result = store.commit(&free)?;
/// if !result.held {
///     println!("{:?} leads", result.entries[0].1);
/// }
/// for (key, value) in store.range(b"config/").limit(100).entries()? {
///     println!("{key:?} = {value:?}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Store {
    client: PipelinedClient,
    timeout: Span,
}

/// A value, and what else the store knows of its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    pub bytes: Vec<u8>,
    /// The revision at which the key was created.
    pub created: Revision,
    /// The revision of its last write.
    pub modified: Revision,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The lease that deletes the key, or [`LeaseId::NONE`].
    pub lease: LeaseId,
}

/// A key with its value.
pub type Entry = (Vec<u8>, Value);

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// Whether all conditions held, so that the operations of [`Transaction::then`] were executed, and not those of
    /// [`Transaction::otherwise`].
    pub held: bool,
    /// The revision of its writes, or the current revision if it changed nothing.
    pub revision: Revision,
    /// The entries that these operations read, in order.
    pub entries: Vec<Entry>,
}

/// The times and keys of a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseState {
    /// The lease ends after this time without a refresh.
    pub ttl: Span,
    /// The time left until the lease ends.
    pub left: Span,
    /// The keys that are deleted with the lease.
    pub keys: Vec<Vec<u8>>,
}

/// Why an operation failed. After [`StoreError::Unknown`] and [`StoreError::Ended`], a write may have taken effect.
#[derive(Debug)]
pub enum StoreError {
    /// It had no effect and never will, so it can safely be repeated.
    NotDone(WhyNotDone),
    /// It may have taken effect or may still do so, at most once. Read before repeating it, or write in a way that
    /// makes a repetition harmless.
    Unknown(WhyUnknown),
    /// The request is invalid and was not sent.
    Invalid(BadRequest),
    /// The store refused it and changed nothing.
    Refused(Problem),
    /// The request had to be repeated, and its result was too long to be kept. Only this brief form exists.
    Brief(Brief),
    /// A lock, a permit, leadership or a lease was not obtained, for this reason.
    NotObtained(String),
    /// This client does not hold the lock, or lead, any more.
    Lost,
    /// Unexpected answer: the cluster replicates another service than the key-value store.
    UnexpectedReply,
    /// The client's thread has ended. The outcome is unknown.
    Ended(io::Error),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::NotDone(why) => write!(f, "not done: {why}"),
            StoreError::Unknown(why) => write!(f, "outcome unknown: {why}"),
            StoreError::Invalid(why) => write!(f, "not done: {why}"),
            StoreError::Refused(why) => write!(f, "not done: {why}"),
            StoreError::Brief(brief) => write!(f, "{brief}"),
            StoreError::NotObtained(why) => write!(f, "not obtained: {why}"),
            StoreError::Lost => {
                f.write_str("not done: the lock or the leadership is lost, and another client may have it")
            }
            StoreError::UnexpectedReply => f.write_str("unexpected answer: is this a cluster with a key-value store?"),
            StoreError::Ended(error) => write!(f, "outcome unknown: {error}"),
        }
    }
}

impl std::error::Error for StoreError {}

impl Store {
    /// Creates a client of one cluster. `addresses` are client addresses of some of its members, as `host:port`; a
    /// single one is enough. It connects with the first call. Each call fails after `timeout`.
    pub fn new<A: ToString>(addresses: &[A], timeout: Span) -> io::Result<Self> {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        Ok(Self { client: PipelinedClient::start(&addresses, DriverOptions::default())?, timeout })
    }

    /// Reads a key. Returns `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Value>, StoreError> {
        self.one(Operation::get(key), |_, answer| match answer {
            Answer::Found(found) => Some(found.first().map(Value::of)),
            _ => None,
        })
    }

    /// Writes a key and returns the revision of the write.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<Revision, StoreError> {
        self.one(Operation::put(key, value), |revision, answer| match answer {
            Answer::Written { .. } => Some(revision),
            _ => None,
        })
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&self, key: &[u8]) -> Result<bool, StoreError> {
        self.one(Operation::delete(key), |_, answer| match answer {
            Answer::Deleted(found) => Some(found.count > 0),
            _ => None,
        })
    }

    /// Writes a key if its value is `expected`, or if it does not exist and `expected` is `None`. Returns whether it
    /// wrote.
    pub fn compare_and_set(&self, key: &[u8], expected: Option<&[u8]>, value: &[u8]) -> Result<bool, StoreError> {
        let transaction = Transaction::compare_and_set(key, expected, value);
        self.one(transaction.operation(), |_, answer| match answer {
            Answer::Branch { held, .. } => Some(held),
            _ => None,
        })
    }

    /// Adds to a key whose value is a whole number, and returns the sum. A missing key counts as 0.
    pub fn increment(&self, key: &[u8], by: i64) -> Result<i64, StoreError> {
        self.one(Operation::Increment { key, by }, |_, answer| match answer {
            Answer::Number(sum) => Some(sum),
            _ => None,
        })
    }

    /// Executes a transaction: all of one branch, or nothing. It is refused with [`Problem::TooLarge`] if what it reads
    /// does not fit into one reply.
    pub fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        let operations = [transaction.operation()];
        let (revision, reply) = self.execute(&operations)?;
        let answers = outcomes(&reply)?;
        let [Answer::Branch { held, .. }] = answers[..] else { return Err(StoreError::UnexpectedReply) };
        if is_cut(List::new(&encode_list(&operations)), &answers) {
            return Err(StoreError::Refused(Problem::TooLarge));
        }
        Ok(Committed { held, revision, entries: entries_read(&answers) })
    }

    /// Selects the keys that begin with `prefix`, to read or count them.
    pub fn range<'a>(&'a self, prefix: &'a [u8]) -> PrefixRange<'a> {
        PrefixRange { store: self, prefix, at: Revision(0), limit: u32::MAX }
    }

    /// Creates a lease that ends after `ttl` without a refresh. The shortest is 100 ms.
    pub fn grant(&self, ttl: Span) -> Result<LeaseId, StoreError> {
        self.one(Operation::Grant { lease: LeaseId::NONE, ttl }, |_, answer| match answer {
            Answer::Granted { lease, .. } => Some(lease),
            _ => None,
        })
    }

    /// Starts the time of a lease again. Returns false if the lease has ended.
    pub fn refresh(&self, lease: LeaseId) -> Result<bool, StoreError> {
        let leases = encode_list(&[lease]);
        self.one(Operation::Refresh { leases: List::new(&leases) }, |_, answer| match answer {
            Answer::Refreshed(ttls) => ttls.items().next().map(|ttl| ttl > Span::ZERO),
            _ => None,
        })
    }

    /// Ends a lease and deletes its keys. Returns false if it had ended before.
    pub fn revoke(&self, lease: LeaseId) -> Result<bool, StoreError> {
        let revoked = self.one(Operation::Revoke { lease }, |_, answer| (answer == Answer::Done).then_some(()));
        unless_ended(revoked).map(|revoked| revoked.is_some())
    }

    /// The state of a lease, or `None` if it has ended.
    pub fn lease(&self, lease: LeaseId) -> Result<Option<LeaseState>, StoreError> {
        unless_ended(self.one(Operation::ShowLease { lease, keys: true }, |_, answer| match answer {
            Answer::Lease { ttl, left, keys, .. } => {
                Some(LeaseState { ttl, left, keys: keys.items().map(<[u8]>::to_vec).collect() })
            }
            _ => None,
        }))
    }

    /// Creates a lease and refreshes it until the result is dropped. The shortest time to live is 100 ms. A client that
    /// disappears leaves the lease, and its keys, for this long.
    pub fn keep_lease(&self, ttl: Span) -> Result<Lease, StoreError> {
        Lease::claim(&self.client, None, ttl, self.timeout, self.timeout).map(|(lease, _)| lease)
    }

    /// The lock with this name. `ios lock` and `etcdctl lock` take the same locks.
    pub fn lock(&self, name: &[u8]) -> Lock<'_> {
        Lock::new(&self.client, Target::lock(name.to_vec()), self.timeout)
    }

    /// A lock that several clients, as many as there are permits, hold at a time. All must give the same number.
    ///
    /// # Panics
    /// [`Lock::acquire`] panics unless there are from 1 to 1000 permits.
    pub fn semaphore(&self, name: &[u8], permits: u32) -> Lock<'_> {
        Lock::new(&self.client, Target::semaphore(name.to_vec(), permits), self.timeout)
    }

    /// The election with this name. `ios elect` and `etcdctl elect` take part in the same elections.
    pub fn election(&self, name: &[u8]) -> Election<'_> {
        Election::new(self, self.lock(name))
    }

    /// The holder of the oldest key of an election.
    pub(super) fn leader(&self, name: &[u8]) -> Result<Option<Leader>, StoreError> {
        let (prefix, mut end) = ([name, b"/"].concat(), Vec::new());
        let order = Order { by: By::Created, descending: false };
        let first = Range { order, limit: 1, ..Range::new(Keys::with_prefix(&prefix, b"", &mut end)) };
        self.one(Operation::Range(first), |_, answer| match answer {
            Answer::Found(found) => Some(found.first().map(|pair| Leader::of(name, &pair)).transpose()),
            _ => None,
        })?
        .map_err(StoreError::NotObtained)
    }

    /// Forgets all states before a revision. They can no longer be read.
    pub fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        self.one(Operation::Compact { revision }, |_, answer| (answer == Answer::Done).then_some(()))
    }

    /// The changes of all keys that begin with `prefix`, starting at revision `from`; `None` starts with the first
    /// change after this call. To miss nothing, call this first, and then read the keys.
    pub fn changes(&self, prefix: &[u8], from: Option<Revision>) -> Result<Changes, StoreError> {
        let from = match from {
            Some(revision) => revision,
            None => self.execute(&[Operation::get(prefix)])?.0.next(),
        };
        let mut end = Vec::new();
        let watch = Watch::new(Keys::with_prefix(prefix, b"", &mut end));
        Ok(Changes::new(self.client.watch(watch.to_bytes(), from)))
    }

    /// Executes several operations atomically. Decode the reply with [`Reply::decode`]. If they only read, a range that
    /// does not fit into the reply ends early, with [`Found::more`].
    pub fn all(&self, operations: &[Operation<'_>]) -> Result<Bytes, StoreError> {
        self.execute(operations).map(|(_, reply)| reply)
    }

    fn execute(&self, operations: &[Operation<'_>]) -> Result<(Revision, Bytes), StoreError> {
        let request = encode(operations).map_err(StoreError::Invalid)?;
        let access = check(&request).map_err(StoreError::Invalid)?;
        self.send(access, request)
    }

    fn send(&self, access: Access, request: Bytes) -> Result<(Revision, Bytes), StoreError> {
        match self.client.call(access, request, self.timeout).map_err(StoreError::Ended)? {
            Outcome::Done { revision, reply } => Ok((revision, reply)),
            Outcome::NotDone { why } => Err(StoreError::NotDone(why)),
            Outcome::Unknown { why } => Err(StoreError::Unknown(why)),
        }
    }

    /// Ends the client's session. Without this, the cluster keeps it until it expires.
    pub fn close(self) {
        self.client.close(self.timeout);
    }

    fn one<T>(
        &self,
        operation: Operation<'_>,
        read: impl FnOnce(Revision, Answer<'_>) -> Option<T>,
    ) -> Result<T, StoreError> {
        let (revision, reply) = self.execute(&[operation])?;
        outcomes(&reply)?.pop().and_then(|answer| read(revision, answer)).ok_or(StoreError::UnexpectedReply)
    }
}

/// The keys with a prefix. A long result takes several requests, and shows one state of the store all the same.
#[derive(Clone, Copy, Debug)]
pub struct PrefixRange<'a> {
    store: &'a Store,
    prefix: &'a [u8],
    at: Revision,
    limit: u32,
}

impl PrefixRange<'_> {
    /// Reads the state as it was at this revision.
    #[must_use]
    pub fn at(self, revision: Revision) -> Self {
        Self { at: revision, ..self }
    }

    /// Returns at most this many keys, the first ones in order.
    #[must_use]
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Reads keys and values, in the order of the keys.
    pub fn entries(self) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::new();
        self.pages(Part::Entries, |found| entries.extend(found.pairs.items().map(entry)))?;
        Ok(entries)
    }

    /// Reads the keys in their order.
    pub fn keys(self) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut keys = Vec::new();
        self.pages(Part::Keys, |found| keys.extend(found.pairs.items().map(|pair| pair.key.to_vec())))?;
        Ok(keys)
    }

    /// The number of keys.
    pub fn count(self) -> Result<u64, StoreError> {
        let mut count = 0;
        self.pages(Part::Count, |found| count += found.count)?;
        Ok(count)
    }

    fn pages(self, part: Part, mut take: impl FnMut(&Found<'_>)) -> Result<(), StoreError> {
        let mut end = Vec::new();
        let keys = Keys::with_prefix(self.prefix, b"", &mut end);
        let range = Range { at: self.at, limit: self.limit, part, ..Range::new(keys) };
        let mut request = encode(&[Operation::Range(range)]).map_err(StoreError::Invalid)?;
        let mut first = None;
        loop {
            let (revision, reply) = self.store.send(Access::Read, request.clone())?;
            let answers = outcomes(&reply)?;
            let [Answer::Found(found)] = &answers[..] else { return Err(StoreError::UnexpectedReply) };
            take(found);
            match rest(&request, *first.get_or_insert(revision), &reply) {
                Some(next) => request = next,
                None => return Ok(()),
            }
        }
    }
}

impl Value {
    pub(super) fn of(pair: Pair<'_>) -> Self {
        let Marks { created, modified, version, lease } = pair.marks;
        Self { bytes: pair.value.to_vec(), created, modified, version, lease }
    }
}

fn entry(pair: Pair<'_>) -> Entry {
    (pair.key.to_vec(), Value::of(pair))
}

/// The entries that these operations have read, those in nested transactions included.
fn entries_read(answers: &[Answer<'_>]) -> Vec<Entry> {
    let entries = |answer: &Answer<'_>| match answer {
        Answer::Found(found) => found.pairs.items().map(entry).collect(),
        Answer::Branch { outcomes, .. } => entries_read(outcomes),
        _ => Vec::new(),
    };
    answers.iter().flat_map(entries).collect()
}

/// Returns `None` if the store refused a request because its lease has ended.
fn unless_ended<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Refused(Problem::NoLease(_))) => Ok(None),
        result => result.map(Some),
    }
}

/// The outcomes in a reply, one for each operation.
fn outcomes(reply: &[u8]) -> Result<Vec<Answer<'_>>, StoreError> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(outcomes)) => Ok(outcomes),
        Ok(Reply::Refused(problem)) => Err(StoreError::Refused(problem)),
        Ok(Reply::Brief(brief)) => Err(StoreError::Brief(brief)),
        Err(_) => Err(StoreError::UnexpectedReply),
    }
}
