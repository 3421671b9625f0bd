//! The stream of changes, which a backup client reads from the store. This file has that client's requests, and the
//! encoding of the stream in replies and in segments (the archive's files of changes).
//!
//! ```text
//! segment  page*  checksum u64                      the checksum also covers the name of the segment
//! page     first_position u64  end  more u8  records
//! end      position u64  time u64  revision u64  shift i64
//! record   revision  time  author_number  [author]  change
//! change   00 key value lease                        put
//!          01 key                                    delete
//!          02 lease ttl owner next_lease_id          grant a lease
//!          03 lease                                  remove a lease
//!          04 auth_request                           change users or roles
//!          05                                        raise the revision
//!          06 shift                                  a step of the clocks
//! ```
//! All times are [steady times](crate::Calendar).
//! Numbers and lengths in a record are varints. Revision and time are deltas from the previous record of the page.
//! Authors are numbered within a page. The first record that uses a number also contains the author itself.

use crate::{
    Author, ChangeTimestamp,
    auth::AuthRequest,
    codec::{Codec, Cursor, push_bytes, push_numbers, push_words},
};
use alloc::vec::Vec;
use core::num::NonZeroU64;
use iosdb_core::{ClusterId, LeaseId, Nanos, Revision, UnixTime};

/// A request of a client that takes backups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupRequest {
    /// Makes the store record its changes in the stream from now on. The reply is an empty [`Page`] at the end of the
    /// stream.
    Follow,
    /// Reads the [`Page`] that begins at the [`Point`] with this position and time. Fails with
    /// [`TimeTooOld`](crate::ExecutionError::TimeTooOld) if the store had not reached `position` by `time`. In that
    /// case, the caller got its point from changes that the cluster has since lost.
    Read { position: u64, time: UnixTime },
    /// Reports that a backup holds the state as of `time`. A time in the future means now. Members warn when this
    /// backup becomes older than `warn_after`. A `warn_after` of zero disables the warning.
    Report { time: UnixTime, warn_after: Nanos },
    /// The reply is the number 1 if this cluster is among the store's [ancestors](crate::Store::ancestors), or else 0.
    IsAncestor(ClusterId),
}

impl Codec<'_> for BackupRequest {
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Follow => out.push(0),
            Self::Read { position, time } => push_numbers(out, 1, [position, time.0]),
            Self::Report { time, warn_after } => push_numbers(out, 2, [time.0, warn_after.0]),
            Self::IsAncestor(ClusterId(id)) => push_numbers(out, 3, [id as u64, (id >> 64) as u64]),
        }
    }

    fn decode(input: &mut Cursor<'_>) -> Option<Self> {
        match input.u8()? {
            0 => Some(Self::Follow),
            1 => Some(Self::Read { position: input.u64()?, time: UnixTime(input.u64()?) }),
            2 => Some(Self::Report { time: UnixTime(input.u64()?), warn_after: Nanos(input.u64()?) }),
            3 => Some(Self::IsAncestor(ClusterId(u128::from(input.u64()?) | u128::from(input.u64()?) << 64))),
            _ => None,
        }
    }
}

/// A position between two changes of the stream, with the time and the revision at that position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Point {
    /// The position of the next change.
    pub position: u64,
    /// The changes before this point were made no later than this time, and those after it no earlier.
    pub time: UnixTime,
    /// The last revision that is complete. A point may lie between two changes of the next revision.
    pub revision: Revision,
    /// The time of day minus `time`, in milliseconds.
    pub shift: i64,
}

impl Point {
    pub fn wall_clock_time(self) -> UnixTime {
        self.time.shifted(self.shift)
    }
}

impl Codec<'_> for Point {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.position, self.time.0, self.revision.0, self.shift.cast_unsigned()]);
    }

    fn decode(input: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            position: input.u64()?,
            time: UnixTime(input.u64()?),
            revision: Revision(input.u64()?),
            shift: input.u64()?.cast_signed(),
        })
    }
}

/// Consecutive changes. The client that writes the archive stores them without decoding them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Page<'a> {
    /// The position of the first change.
    pub first: u64,
    pub end: Point,
    /// Whether the store has further changes.
    pub more: bool,
    pub(crate) records: &'a [u8],
}

impl<'a> Codec<'a> for Page<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.first]);
        self.end.encode(out);
        out.push(self.more.into());
        push_bytes(out, self.records);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { first: input.u64()?, end: Point::decode(input)?, more: input.flag()?, records: input.bytes()? })
    }
}

pub(crate) struct Record<'a> {
    /// The revision of the store after the request that made the change.
    pub revision: Revision,
    pub timestamp: ChangeTimestamp<'a>,
    pub change: StreamChange<'a>,
}

/// A change in the stream. Tokens, alarms and lease refreshes are left out, because a restore does not use them.
#[derive(Clone, Copy)]
pub(crate) enum StreamChange<'a> {
    Put {
        key: &'a [u8],
        value: &'a [u8],
        lease: LeaseId,
    },
    Delete {
        key: &'a [u8],
    },
    Grant {
        lease: LeaseId,
        ttl: Nanos,
        owner: Option<NonZeroU64>,
        id_counter: u64,
    },
    /// The deletions of the lease's keys follow as separate records.
    EndLease {
        lease: LeaseId,
    },
    Auth(AuthRequest<'a>),
    RaiseRevision,
    Step {
        shift: i64,
    },
}

fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn push_slice(out: &mut Vec<u8>, bytes: &[u8]) {
    push_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes a number or a slice, which are encoded as in `postcard`.
fn take<'a, T: serde::Deserialize<'a>>(input: &mut Cursor<'a>) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(input.rest()).ok()?;
    *input = Cursor::new(rest);
    Some(value)
}

impl<'a> Codec<'a> for StreamChange<'a> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Put { key, value, lease } => {
                out.push(0);
                push_slice(out, key);
                push_slice(out, value);
                push_varint(out, lease.0);
            }
            Self::Delete { key } => {
                out.push(1);
                push_slice(out, key);
            }
            Self::Grant { lease, ttl, owner, id_counter } => {
                out.push(2);
                for number in [lease.0, ttl.0, owner.map_or(0, NonZeroU64::get), id_counter] {
                    push_varint(out, number);
                }
            }
            Self::EndLease { lease } => {
                out.push(3);
                push_varint(out, lease.0);
            }
            Self::Auth(request) => {
                out.push(4);
                request.encode(out);
            }
            Self::RaiseRevision => out.push(5),
            Self::Step { shift } => push_numbers(out, 6, [shift.cast_unsigned()]),
        }
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(match input.u8()? {
            0 => Self::Put { key: take(input)?, value: take(input)?, lease: LeaseId(take(input)?) },
            1 => Self::Delete { key: take(input)? },
            2 => {
                let [lease, ttl, owner, id_counter]: [u64; 4] = take(input)?;
                Self::Grant { lease: LeaseId(lease), ttl: Nanos(ttl), owner: NonZeroU64::new(owner), id_counter }
            }
            3 => Self::EndLease { lease: LeaseId(take(input)?) },
            4 => Self::Auth(AuthRequest::decode(input)?),
            5 => Self::RaiseRevision,
            6 => Self::Step { shift: input.u64()?.cast_signed() },
            _ => return None,
        })
    }
}

/// Encodes the records of a page.
#[derive(Default)]
pub(crate) struct RecordWriter {
    pub bytes: Vec<u8>,
    /// The revision and the time of the previous record.
    previous: [u64; 2],
    /// The number of authors in this page so far.
    authors: u64,
}

impl RecordWriter {
    /// Begins a record, and returns the number of its author. `author` is `None` if the author has no number in this
    /// page yet. In that case the caller must append the author next. In either case, the caller then appends the
    /// change.
    #[inline]
    pub fn begin(&mut self, revision: Revision, time: UnixTime, author: Option<u64>) -> u64 {
        let number = author.unwrap_or(self.authors);
        self.authors += u64::from(author.is_none());
        push_varint(&mut self.bytes, revision.0.wrapping_sub(self.previous[0]));
        push_varint(&mut self.bytes, time.0.wrapping_sub(self.previous[1]));
        push_varint(&mut self.bytes, number);
        self.previous = [revision.0, time.0];
        number
    }
}

impl<'a> Page<'a> {
    /// One item for each position of the page; `None` for an invalid record.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, Option<Record<'a>>)> + use<'a> {
        let mut from = Cursor::new(self.records);
        let mut authors = Vec::new();
        let mut revision = 0_u64;
        let mut time = 0_u64;
        let mut next = move || {
            revision = revision.wrapping_add(take(&mut from)?);
            time = time.wrapping_add(take(&mut from)?);
            let number: usize = take(&mut from)?;
            if number == authors.len() {
                authors.push(Author::decode(&mut from)?);
            }
            let timestamp = ChangeTimestamp { time: UnixTime(time), author: *authors.get(number)? };
            Some(Record { revision: Revision(revision), timestamp, change: StreamChange::decode(&mut from)? })
        };
        (self.first..self.end.position).map(move |position| (position, next()))
    }
}
