//! Changes of keys, in the form in which they are returned by watches and by reads of the history.
//!
//! ```text
//! page    change*  cursor u64  oldest u64  now u64
//! change  event  time u64  author  value length u32  previous length u32  compacted u8
//! ```
//! A cursor of 0 means that the page has no cursor.

use super::Pair;
use crate::{
    ChangeTimestamp,
    codec::{Codec, Cursor, List, encode_list, push_bytes, push_words},
};
use alloc::vec::Vec;
use iosdb_core::{Revision, UnixTime};

/// One change of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event<'a> {
    pub revision: Revision,
    /// The entry after the change. For a deletion it has no value, and of its metadata only `modified` is set.
    pub pair: Pair<'a>,
    pub deleted: bool,
    pub previous: Option<Pair<'a>>,
}

impl<'a> Codec<'a> for Event<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.revision.0]);
        self.pair.encode(out);
        out.push(u8::from(self.deleted));
        let previous = self.previous.map_or(Vec::new(), |pair| encode_list(&[pair]));
        push_bytes(out, &previous);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let revision = Revision(input.u64()?);
        let pair = Pair::decode(input)?;
        let deleted = input.flag()?;
        let previous = List::<Pair<'a>>::new(input.bytes()?);
        let previous = if previous.is_empty() { None } else { Some(previous.into_iter().next()??) };
        Some(Self { revision, pair, deleted, previous })
    }
}

/// A change with its time and author.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimestampedEvent<'a> {
    pub event: Event<'a>,
    pub timestamp: ChangeTimestamp<'a>,
    /// The full length of the value, before it was cut to the query's `value_bytes`.
    pub value_len: u32,
    pub previous_len: u32,
    /// Whether the change lies before the compacted revision. If so, the entry that it replaced is unknown. Such a
    /// change is returned only if the query names a single key, sets `newest_first`, and has no lowest revision. The
    /// change is then the last one returned.
    pub is_compacted: bool,
}

/// One page of the history, in reply to a [`ChangeQuery`](crate::ChangeQuery).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangePage<'a> {
    pub changes: List<'a, TimestampedEvent<'a>>,
    /// Where to continue, if more changes may follow. The work for a page is bounded, so even an empty page may have a
    /// cursor.
    pub cursor: Option<u64>,
    /// The oldest revision that is not compacted.
    pub oldest: Revision,
    /// The time of day of the last applied batch. This is
    /// [`UnixTime::UNKNOWN`] if no batch has had a time of day yet.
    pub now: UnixTime,
}

impl<'a> Codec<'a> for TimestampedEvent<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.event.encode(out);
        self.timestamp.encode(out);
        out.extend_from_slice([self.value_len, self.previous_len].map(u32::to_le_bytes).as_flattened());
        out.push(u8::from(self.is_compacted));
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let event = Event::decode(input)?;
        let timestamp = ChangeTimestamp::decode(input)?;
        Some(Self {
            event,
            timestamp,
            value_len: input.u32()?,
            previous_len: input.u32()?,
            is_compacted: input.flag()?,
        })
    }
}

impl<'a> Codec<'a> for ChangePage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.changes.bytes());
        push_words(out, [self.cursor.unwrap_or(0), self.oldest.0, self.now.0]);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self {
            changes: Some(List::new(input.bytes()?)).filter(|changes| changes.is_valid())?,
            cursor: Some(input.u64()?).filter(|cursor| *cursor > 0),
            oldest: Revision(input.u64()?),
            now: UnixTime(input.u64()?),
        })
    }
}
