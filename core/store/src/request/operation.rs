//! The operations of a request, and their encoding.
//!
//! ```text
//! request    operation+
//! operation  01  flags u8  keys  [at u64] [limit u32] [order u8] [continuation u64]
//!                [modified u64 u64] [created u64 u64]        range
//!            02  flags u8  key  [value]  [lease u64]         put
//!            03  flags u8  keys  [limit u32]                 delete
//!            04  key  by i64                                 increment
//!            05  prefix  value  lease u64                    put sequential
//!            06  compares  operations  operations            if, then, else: three lists
//!            07  lease u64  ttl u64                          grant a lease
//!            08  list of u64                                 refresh leases
//!            09  lease u64                                   revoke a lease
//!            0a  lease u64  keys u8                          show a lease
//!            0b  from u64                                    list leases
//!            0c  revision u64                                compact
//!            0d  revision u64                                raise the revision
//!            0e                                              allow rewrites
//!            0f  member u64  kind u8  active u8              raise or clear an alarm
//!            10                                              allow a large request
//!            11  list of bytes                               a request about users
//!            12  query                                       read the history
//!            13  time u64                                    find the revision of a time
//!            18  query                                       plan an undo
//!            19  query                                       describe leases, or the keys of locks
//!            20  query                                       measure sizes
//!            1c  kind u8  u64*                               a request about backups
//! keys       00 key | 01 from to | 02 from
//! compare    keys  relation u8  target u8  (value | u64)
//! ```
//! Tags are shown in hexadecimal. Keys, values and lists are encoded as a length (u32) and that many bytes. Integers
//! are little-endian. `flags` say which optional fields follow.

use super::{Compare, Keys, Part, Put, PutLease, Range, arguments::pack_flags, leases::LeaseQuery, undo::PlanQuery};
use crate::{
    ChangeQuery,
    auth::AuthRequest,
    codec::{Codec, Cursor, List, push_bytes, push_numbers, push_tagged, push_words},
    stream::BackupRequest,
};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Nanos, Revision, UnixTime, message::Alarm};

/// An operation of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation<'a> {
    Range(Range<'a>),
    Put(Put<'a>),
    /// Deletes the given keys. Keys that do not exist are ignored.
    Delete {
        keys: Keys<'a>,
        /// Maximum number of keys to delete. The lowest keys are deleted first.
        limit: u32,
        /// Whether to return the deleted entries.
        previous: bool,
    },
    /// Adds `by` to the key's value, which must be a signed 64-bit decimal number. An absent key counts as 0.
    Increment {
        key: &'a [u8],
        by: i64,
    },
    /// Creates a unique key. It consists of the prefix, the revision (16 hexadecimal digits), and the operation's
    /// position among the executed operations of its request (4 hexadecimal digits).
    PutSequential {
        prefix: &'a [u8],
        value: &'a [u8],
        lease: LeaseId,
    },
    /// Executes `then` if all compares hold, `otherwise` if not. All compares of a request are evaluated on the state
    /// as it was before the request.
    If {
        compares: List<'a, Compare<'a>>,
        then: List<'a, Operation<'a>>,
        otherwise: List<'a, Operation<'a>>,
    },
    /// Creates a lease. With [`LeaseId::NONE`] the store chooses the id.
    Grant {
        lease: LeaseId,
        ttl: Nanos,
    },
    /// Gives each of these leases its full TTL again.
    Refresh {
        leases: List<'a, LeaseId>,
    },
    /// Revokes a lease and deletes its keys.
    Revoke {
        lease: LeaseId,
    },
    /// Returns a lease's granted and remaining TTL, and its keys if `keys` is set.
    ShowLease {
        lease: LeaseId,
        keys: bool,
    },
    /// Returns the ids of all leases, starting at `from`.
    Leases {
        from: LeaseId,
    },
    /// Measures the size of the keys with a given prefix, or the size of their history. This operation must be sent as
    /// a read, so it never enters the log.
    Sizes(crate::SizeQuery<'a>),
    /// Returns a page of leases with their owners.
    DescribeLeases(LeaseQuery<'a>),
    /// Returns a page of an undo plan: the writes that would revert the selected changes.
    PlanUndo(PlanQuery<'a>),
    /// Discards the history before this revision. Older states can no longer be read or watched.
    Compact {
        revision: Revision,
    },
    /// Raises the store's revision, so that the next change gets a revision above `revision`. Used to continue the
    /// revisions of another store.
    RaiseRevision {
        revision: Revision,
    },
    /// Allows later operations in this request to change a key that the request has already changed. Each change
    /// produces an event. This exists because etcd accepts some transactions that put and delete the same key.
    AllowRewrites,
    /// Lifts the [limits](crate::WorkLimits) on how many keys the later operations in this request may compare, delete,
    /// or attach to a lease. The limit on its work stays.
    AllowLarge,
    /// Raises or clears an alarm. The revision does not change.
    Alarm {
        alarm: Alarm,
        is_active: bool,
    },
    /// Reads or changes users, roles or tokens. The revision does not change.
    Auth(AuthRequest<'a>),
    /// Reads the stream of changes for an archive, or tells the cluster how recent its latest backup is. The revision
    /// does not change.
    Backup(BackupRequest),
    /// Returns a page of the history.
    Changes(ChangeQuery<'a>),
    /// Returns the revision that the store had at this time of day.
    RevisionAt {
        time: UnixTime,
    },
}

impl<'a> Operation<'a> {
    pub const fn get(key: &'a [u8]) -> Self {
        Operation::Range(Range::new(Keys::One(key)))
    }

    pub const fn put(key: &'a [u8], value: &'a [u8]) -> Self {
        Operation::put_with_lease(key, value, LeaseId::NONE)
    }

    /// Writes a key that is deleted when the lease expires or is revoked.
    pub const fn put_with_lease(key: &'a [u8], value: &'a [u8], lease: LeaseId) -> Self {
        Operation::Put(Put { key, value: Some(value), lease: PutLease::To(lease), previous: false })
    }

    pub const fn delete(key: &'a [u8]) -> Self {
        Operation::Delete { keys: Keys::One(key), limit: u32::MAX, previous: false }
    }

    /// An operation that counts the keys in an interval.
    pub const fn count(keys: Keys<'a>) -> Self {
        Operation::Range(Range { part: Part::Count, ..Range::new(keys) })
    }

    /// The first operation of `request`, if it is an auth operation.
    #[inline]
    pub fn auth_of(request: &'a [u8]) -> Option<AuthRequest<'a>> {
        AuthRequest::decode(&mut Cursor::new(request.strip_prefix(&[AUTH])?))
    }

    /// The operation of `request`, if it is of a kind that can start a TTL. Such an operation is alone in its request.
    #[inline]
    pub(crate) fn decode_if_it_starts_a_ttl(request: &'a [u8]) -> Option<Self> {
        match request.first() {
            Some(&(GRANT | REFRESH | AUTH)) => Self::decode(&mut Cursor::new(request)),
            _ => None,
        }
    }

    /// Whether the first operation of `request` is [`Operation::Sizes`].
    #[inline]
    pub fn is_size_query(request: &[u8]) -> bool {
        request.first() == Some(&SIZES)
    }

    /// Whether the operation can change the store.
    pub fn writes(&self) -> bool {
        match self {
            Operation::Range(_) | Operation::ShowLease { .. } | Operation::Leases { .. } => false,
            Operation::Changes(_) | Operation::RevisionAt { .. } => false,
            Operation::If { then, otherwise, .. } => {
                [then, otherwise].iter().any(|list| list.into_iter().flatten().any(|operation| operation.writes()))
            }
            Operation::Sizes(_) => false,
            Operation::DescribeLeases(_) | Operation::PlanUndo(_) => false,
            Operation::Auth(request) => request.writes(),
            Operation::Backup(BackupRequest::Read { .. } | BackupRequest::IsAncestor(_)) => false,
            _ => true,
        }
    }

    /// The operation's name, for error messages.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Range(_) => "range",
            Operation::Put(_) => "put",
            Operation::Delete { .. } => "delete",
            Operation::Increment { .. } => "increment",
            Operation::PutSequential { .. } => "sequential put",
            Operation::If { .. } => "transaction",
            Operation::Grant { .. } => "lease grant",
            Operation::Refresh { .. } => "lease refresh",
            Operation::Revoke { .. } => "lease revocation",
            Operation::ShowLease { .. } => "lease query",
            Operation::Sizes(_) => "size query",
            Operation::Leases { .. } | Operation::DescribeLeases(_) => "lease list",
            Operation::PlanUndo(_) => "plan of an undo",
            Operation::Compact { .. } => "compaction",
            Operation::RaiseRevision { .. } => "raise of the revision",
            Operation::AllowRewrites => "permission to rewrite",
            Operation::AllowLarge => "permission to be large",
            Operation::Alarm { .. } => "change of an alarm",
            Operation::Auth(_) => "request about users",
            Operation::Backup(_) => "request about backups",
            Operation::Changes(_) => "read of the history",
            Operation::RevisionAt { .. } => "search for a time",
        }
    }

    /// A key that the operation changes or reads, if there is one. For an interval of keys, this is the longer of the
    /// two bounds.
    pub(crate) fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Operation::Range(Range { keys, .. }) | Operation::Delete { keys, .. } => Some(keys.longest_bound()),
            Operation::Changes(query) => Some(query.keys.longest_bound()),
            Operation::PutSequential { prefix, .. } => Some(prefix),
            Operation::Sizes(query) => Some(query.prefix),
            Operation::If { then, .. } => then.into_iter().next()??.key(),
            _ => self.written_key(),
        }
    }

    /// The key that the operation writes or creates. The quota, alarms and size limits use this method and
    /// [`Operation::value`] to recognise a write. The `match` has no wildcard arm, so that each new operation must be
    /// classified explicitly.
    #[inline]
    pub(crate) fn written_key(&self) -> Option<&'a [u8]> {
        use Operation::{
            Alarm, AllowLarge, AllowRewrites, Auth, Compact, Delete, Grant, If, Increment, Leases, Put, PutSequential,
            RaiseRevision, Range, Refresh, Revoke, ShowLease,
        };
        match *self {
            Put(put) => Some(put.key),
            Increment { key, .. } => Some(key),
            Operation::Sizes(_) => None,
            // The key of a sequential put is new, and is not known until the put is executed.
            Range(_) | Delete { .. } | PutSequential { .. } | If { .. } | AllowRewrites | AllowLarge => None,
            Operation::DescribeLeases(_) | Operation::PlanUndo(_) => None,
            Grant { .. } | Refresh { .. } | Revoke { .. } | ShowLease { .. } | Leases { .. } => None,
            Compact { .. } | RaiseRevision { .. } | Alarm { .. } | Auth(_) | Operation::Backup(_) => None,
            Operation::Changes(_) | Operation::RevisionAt { .. } => None,
        }
    }

    /// The value that a put or a sequential put carries. `None` for other operations, and for a put that keeps the
    /// key's current value.
    pub(crate) fn value(&self) -> Option<&'a [u8]> {
        match *self {
            Operation::Put(Put { value, .. }) => value,
            Operation::PutSequential { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Whether the operation must be the only one in its request, because it concerns the store as a whole rather than
    /// keys.
    pub(crate) fn must_be_alone(&self) -> bool {
        use Operation::{Alarm, Auth, Compact, Grant, Leases, RaiseRevision, Refresh, Revoke, ShowLease};
        matches!(
            self,
            Grant { .. }
                | Refresh { .. }
                | Revoke { .. }
                | Operation::Sizes(_)
                | ShowLease { .. }
                | Leases { .. }
                | Operation::DescribeLeases(_)
                | Operation::PlanUndo(_)
                | Compact { .. }
                | RaiseRevision { .. }
                | Alarm { .. }
                | Operation::Backup(_)
                | Auth(_)
                | Operation::Changes(_)
                | Operation::RevisionAt { .. }
        )
    }
}

impl AuthRequest<'_> {
    /// Encodes a store request that consists of this operation alone.
    pub fn to_bytes(self) -> bytes::Bytes {
        crate::encode_list(&[Operation::Auth(self)]).into()
    }
}

const RANGE: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const INCREMENT: u8 = 4;
const PUT_SEQUENTIAL: u8 = 5;
const IF: u8 = 6;
const GRANT: u8 = 7;
const REFRESH: u8 = 8;
const REVOKE: u8 = 9;
const SHOW_LEASE: u8 = 10;
const LEASES: u8 = 11;
const COMPACT: u8 = 12;
const RAISE_REVISION: u8 = 13;
const ALLOW_REWRITES: u8 = 14;
const ALARM: u8 = 15;
const ALLOW_LARGE: u8 = 16;
const AUTH: u8 = 17;
const CHANGES: u8 = 18;
const REVISION_AT: u8 = 19;
const PLAN_UNDO: u8 = 24;
const DESCRIBE_LEASES: u8 = 25;
const SIZES: u8 = 32;
const BACKUP: u8 = 28;

mod delete_flags {
    pub const LIMIT: u8 = 1;
    pub const PREVIOUS: u8 = 2;
    pub const ALL: u8 = 3;
}

impl<'a> Codec<'a> for Operation<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Operation::Range(range) => push_tagged(out, RANGE, &range),
            Operation::Put(put) => push_tagged(out, PUT, &put),
            Operation::Delete { keys, limit, previous } => {
                let is_limited = limit != u32::MAX;
                let flags = pack_flags([(delete_flags::LIMIT, is_limited), (delete_flags::PREVIOUS, previous)]);
                out.extend_from_slice(&[DELETE, flags]);
                keys.encode(out);
                if is_limited {
                    out.extend_from_slice(&limit.to_le_bytes());
                }
            }
            Operation::Increment { key, by } => {
                out.push(INCREMENT);
                push_bytes(out, key);
                out.extend_from_slice(&by.to_le_bytes());
            }
            Operation::PutSequential { prefix, value, lease } => {
                out.push(PUT_SEQUENTIAL);
                push_bytes(out, prefix);
                push_bytes(out, value);
                push_words(out, [lease.0]);
            }
            Operation::If { compares, then, otherwise } => {
                out.push(IF);
                push_bytes(out, compares.bytes());
                push_bytes(out, then.bytes());
                push_bytes(out, otherwise.bytes());
            }
            Operation::Grant { lease, ttl } => push_numbers(out, GRANT, [lease.0, ttl.0]),
            Operation::Refresh { leases } => {
                out.push(REFRESH);
                push_bytes(out, leases.bytes());
            }
            Operation::Revoke { lease } => push_numbers(out, REVOKE, [lease.0]),
            Operation::ShowLease { lease, keys } => {
                push_numbers(out, SHOW_LEASE, [lease.0]);
                out.push(u8::from(keys));
            }
            Operation::Leases { from } => push_numbers(out, LEASES, [from.0]),
            Operation::Sizes(query) => push_tagged(out, SIZES, &query),
            Operation::DescribeLeases(query) => push_tagged(out, DESCRIBE_LEASES, &query),
            Operation::PlanUndo(query) => push_tagged(out, PLAN_UNDO, &query),
            Operation::Compact { revision } => push_numbers(out, COMPACT, [revision.0]),
            Operation::RaiseRevision { revision } => push_numbers(out, RAISE_REVISION, [revision.0]),
            Operation::Changes(query) => {
                out.push(CHANGES);
                query.encode(out);
            }
            Operation::RevisionAt { time } => push_numbers(out, REVISION_AT, [time.0]),
            Operation::AllowRewrites => out.push(ALLOW_REWRITES),
            Operation::AllowLarge => out.push(ALLOW_LARGE),
            Operation::Auth(request) => {
                out.push(AUTH);
                request.encode(out);
            }
            Operation::Backup(request) => push_tagged(out, BACKUP, &request),
            Operation::Alarm { alarm, is_active } => {
                out.push(ALARM);
                alarm.encode(out);
                out.push(u8::from(is_active));
            }
        }
    }

    #[inline]
    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(match input.u8()? {
            RANGE => Operation::Range(Range::decode(input)?),
            PUT => Operation::Put(Put::decode(input)?),
            DELETE => {
                let flags = input.u8().filter(|flags| flags & !delete_flags::ALL == 0)?;
                let keys = Keys::decode(input)?;
                let limit = if flags & delete_flags::LIMIT != 0 { input.u32()? } else { u32::MAX };
                Operation::Delete { keys, limit, previous: flags & delete_flags::PREVIOUS != 0 }
            }
            INCREMENT => Operation::Increment { key: input.bytes()?, by: input.u64()?.cast_signed() },
            PUT_SEQUENTIAL => {
                Operation::PutSequential { prefix: input.bytes()?, value: input.bytes()?, lease: LeaseId(input.u64()?) }
            }
            IF => Operation::If {
                compares: List::new(input.bytes()?),
                then: List::new(input.bytes()?),
                otherwise: List::new(input.bytes()?),
            },
            GRANT => Operation::Grant { lease: LeaseId(input.u64()?), ttl: Nanos(input.u64()?) },
            REFRESH => Operation::Refresh { leases: List::new(input.bytes()?) },
            REVOKE => Operation::Revoke { lease: LeaseId(input.u64()?) },
            SHOW_LEASE => Operation::ShowLease { lease: LeaseId(input.u64()?), keys: input.flag()? },
            LEASES => Operation::Leases { from: LeaseId(input.u64()?) },
            SIZES => Operation::Sizes(Codec::decode(input)?),
            DESCRIBE_LEASES => Operation::DescribeLeases(LeaseQuery::decode(input)?),
            PLAN_UNDO => Operation::PlanUndo(PlanQuery::decode(input)?),
            COMPACT => Operation::Compact { revision: Revision(input.u64()?) },
            RAISE_REVISION => Operation::RaiseRevision { revision: Revision(input.u64()?) },
            CHANGES => Operation::Changes(ChangeQuery::decode(input)?),
            REVISION_AT => Operation::RevisionAt { time: UnixTime(input.u64()?) },
            ALLOW_REWRITES => Operation::AllowRewrites,
            ALLOW_LARGE => Operation::AllowLarge,
            BACKUP => Operation::Backup(BackupRequest::decode(input)?),
            AUTH => Operation::Auth(AuthRequest::decode(input)?),
            ALARM => Operation::Alarm { alarm: Alarm::decode(input)?, is_active: input.flag()? },
            _ => return None,
        })
    }
}

/// Whether a request only refreshes leases.
#[inline]
pub fn is_refresh(request: &[u8]) -> bool {
    let refreshes = |operation| matches!(operation, Some(Operation::Refresh { .. }));
    request.first() == Some(&REFRESH) && List::new(request).into_iter().all(refreshes)
}
