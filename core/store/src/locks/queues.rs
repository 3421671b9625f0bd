//! Reads the keys of all locks, and sorts them into holders and waiters.

use super::{LeaseCursor, LeaseQuery, LeaseRow, lock_request_of};
use crate::{Author, Keys, List, Operation, OperationReply, ProgramName, Reply, ReplyError, encode_list};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use bytes::Bytes;
use core::ops::Bound;
use iosdb_core::{LeaseId, Revision, UnixTime};
use serde::Deserialize;

/// The encoded rows of one queue, ordered by their fencing token (the key's create revision) and key.
type Rows = BTreeMap<(Revision, Bytes), Vec<u8>>;

/// Collects the pages of a listing. A driver sends the result of [`LockListing::request`] as a read, passes the reply
/// to [`LockListing::on_reply`], and repeats these steps until `request` returns `None`. Each page may show a different
/// revision.
#[derive(Clone, Debug)]
pub struct LockListing {
    prefix: Vec<u8>,
    next: Option<(LeaseId, Vec<u8>)>,
    queues: BTreeMap<Bytes, Rows>,
}

/// A lock, an election or a semaphore.
pub struct Queue<'a> {
    pub name: &'a [u8],
    pub kind: &'static str,
    pub permits: u32,
    /// The number of holders. They are the first participants in the queue.
    pub holder_count: usize,
    rows: &'a Rows,
}

/// A holder or a waiter.
pub struct Participant<'a> {
    pub key: &'a [u8],
    /// The key's value. It is empty here if the stored value only holds `host`, `process` and `program`.
    pub value: &'a [u8],
    pub lease: LeaseId,
    pub token: Revision,
    /// When the participant joined the queue, or last changed its value.
    pub since: UnixTime,
    /// The author of the request that created the lease.
    pub owner: Author<'a>,
    /// The participant itself reports `host`, `process` and `program`. Nothing verifies them.
    pub host: Option<String>,
    pub process: Option<u32>,
    pub program: Option<String>,
}

/// The value that `ios lock` and `ios semaphore` write.
#[derive(Deserialize)]
struct Description {
    host: String,
    pid: u32,
    program: String,
}

impl LockListing {
    /// Starts a listing of the queues whose names begin with `prefix`.
    pub fn new(prefix: &[u8]) -> Self {
        Self { prefix: prefix.to_vec(), next: Some(Default::default()), queues: BTreeMap::new() }
    }

    pub fn request(&self) -> Option<Bytes> {
        let (lease, key) = self.next.as_ref()?;
        let mut end = Vec::new();
        let locks = Some(Keys::with_prefix(&self.prefix, b"", &mut end));
        let query = LeaseQuery { locks, from: LeaseCursor { lease: *lease, key } };
        Some(encode_list(&[Operation::DescribeLeases(query)]).into())
    }

    pub fn on_reply(&mut self, reply: &Bytes) -> Result<(), ReplyError> {
        let OperationReply::LeasePage(page) = Reply::only_outcome(reply)? else { return Err(ReplyError::Unexpected) };
        self.next = page.next.map(|next| (next.lease, next.key.to_vec()));
        for row in page.rows.items() {
            let pair = row.pair.ok_or(ReplyError::Unexpected)?;
            let (name, _) = lock_request_of(pair.key, row.lease).ok_or(ReplyError::Unexpected)?;
            // A prefix that extends beyond `NAME/` may match only some keys of that queue, so the queue is skipped.
            if name.starts_with(&self.prefix) || self.prefix.strip_suffix(b"/") == Some(name) {
                let rows = self.queues.entry(reply.slice_ref(name)).or_default();
                rows.insert((pair.metadata.created, reply.slice_ref(pair.key)), encode_list(&[row]));
            }
        }
        Ok(())
    }

    /// The queues in the order of their names, starting at the name `from`.
    pub fn queues(&self, from: &[u8]) -> impl Iterator<Item = Queue<'_>> {
        self.queues
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
            .map(|(name, rows)| Self::queue(name, rows))
    }

    fn queue<'a>(name: &'a [u8], rows: &'a Rows) -> Queue<'a> {
        let permits_of = |participant: &Participant<'_>| {
            lock_request_of(participant.key, participant.lease).map_or(1, |(_, permits)| permits)
        };
        let first = Participant::of(rows.values().next().expect("a queue has a participant"));
        let permits = permits_of(&first);
        let kind = match permits {
            1 if first.value.is_empty() || first.key == name => "lock",
            1 => "election",
            _ => "semaphore",
        };
        let is_holder = |participant: &Participant<'_>| permits_of(participant) == permits;
        let holder_count =
            rows.values().map(|row| Participant::of(row)).take(permits as usize).take_while(is_holder).count();
        Queue { name, kind, permits, holder_count, rows }
    }
}

impl<'a> Queue<'a> {
    /// The participants that hold no permit.
    pub fn waiters(&self) -> impl ExactSizeIterator<Item = Participant<'a>> + use<'a> {
        self.rows.values().skip(self.holder_count).map(|row| Participant::of(row))
    }

    /// The holders and then the waiters, in queue order.
    pub fn participants(&self) -> impl ExactSizeIterator<Item = Participant<'a>> + use<'a> {
        self.rows.values().map(|row| Participant::of(row))
    }
}

impl<'a> Participant<'a> {
    fn of(row: &'a [u8]) -> Self {
        let row: LeaseRow<'_> = List::new(row).items().next().expect("the row was encoded here");
        let pair = row.pair.expect("checked with the reply");
        let owner = row.granted.author;
        let (value, host, process, program) = match serde_json::from_slice(pair.value) {
            Ok(Description { host, pid, program }) => (&b""[..], Some(host), Some(pid), Some(program)),
            Err(_) => match owner.program().map(ProgramName::parse) {
                Some(name) => (pair.value, name.host.map(String::from), name.process, Some(name.program.into())),
                None => (pair.value, None, None, None),
            },
        };
        let key = pair.key;
        let token = pair.metadata.created;
        Self { key, value, lease: row.lease, token, since: row.written, owner, host, process, program }
    }
}
