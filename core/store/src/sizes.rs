//! The query that counts keys and their sizes, without returning their values. `ios du` uses it, and so does the web
//! console for its key tree and its search.
//!
//! ```text
//! query  prefix  cursor  limit u32  (00 depth u8 | 01 depth u8 | 02 | 03 text)
//! page   row*  row*  more u8  cursor
//! row    name  is_prefix u8  count u64  bytes u64
//! ```
//! Each page shows the state at the time when that page is read, so the sum of all pages is exact only while nobody
//! writes.

use crate::codec::{Codec, Cursor, List, push_bytes, push_words};
use alloc::vec::Vec;

/// The maximum number of keys in [`SizePage::largest`].
pub const LARGEST_KEYS_MAX: usize = 10;
/// The maximum length of the search text in [`Measure::Matches`].
pub const SEARCH_BYTES_MAX: usize = 256;

/// A request for one page of sizes of the keys that begin with `prefix`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeQuery<'a> {
    pub prefix: &'a [u8],
    pub measure: Measure<'a>,
    /// Empty for the first page; otherwise the cursor of the previous page.
    pub cursor: &'a [u8],
    /// The maximum number of rows in the page. Zero counts as one.
    pub limit: u32,
}

/// What a query counts, and in which rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Measure<'a> {
    /// One row for each prefix down to `depth` levels below the prefix of the query. Slashes separate the levels, as in
    /// a file path. Each key is counted in the row of its longest such prefix.
    Keys { depth: u8 },
    /// Like `Keys`, but counts the changes in the history. The size of a change is the length of its key plus the
    /// length of the value that the change replaced.
    History { depth: u8 },
    /// Like a directory listing: one row for each prefix one level below the prefix of the query, and one row for each
    /// key that is under none of those prefixes.
    Children,
    /// One row for each key that contains this text, ignoring ASCII case.
    Matches(&'a [u8]),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizePage<'a> {
    /// Sorted by name. A prefix may have a row in several pages.
    pub rows: List<'a, SizeRow<'a>>,
    /// The largest of the keys that are counted in `rows`, largest first. Empty for [`Measure::History`].
    pub largest: List<'a, SizeRow<'a>>,
    /// Where the next page begins, if there is one.
    pub cursor: Option<&'a [u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeRow<'a> {
    pub name: &'a [u8],
    pub is_prefix: bool,
    /// The number of keys or changes.
    pub count: u64,
    /// The total length of the counted keys and values, without the overhead in memory.
    pub bytes: u64,
}

/// The prefixes of `key` that end a level and are longer than `length`, shortest first. Each slash ends a level, except
/// a leading slash: in many stores, every key starts with one.
pub fn level_prefixes(key: &[u8], length: usize) -> impl Iterator<Item = &[u8]> {
    (length.max(1)..key.len()).filter(|index| key[*index] == b'/').map(|index| &key[..=index])
}

impl<'a> Codec<'a> for SizeQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.prefix);
        push_bytes(out, self.cursor);
        out.extend_from_slice(&self.limit.to_le_bytes());
        match self.measure {
            Measure::Keys { depth } => out.extend_from_slice(&[0, depth]),
            Measure::History { depth } => out.extend_from_slice(&[1, depth]),
            Measure::Children => out.push(2),
            Measure::Matches(text) => {
                out.push(3);
                push_bytes(out, text);
            }
        }
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let prefix = input.bytes()?;
        let cursor = input.bytes()?;
        let limit = input.u32()?;
        let measure = match input.u8()? {
            0 => Measure::Keys { depth: input.u8()? },
            1 => Measure::History { depth: input.u8()? },
            2 => Measure::Children,
            3 => Measure::Matches(input.bytes().filter(|text| text.len() <= SEARCH_BYTES_MAX)?),
            _ => return None,
        };
        Some(Self { prefix, measure, cursor, limit })
    }
}

impl<'a> Codec<'a> for SizePage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.rows.bytes());
        push_bytes(out, self.largest.bytes());
        out.push(self.cursor.is_some().into());
        push_bytes(out, self.cursor.unwrap_or_default());
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let rows = List::new(input.bytes()?);
        let largest = List::new(input.bytes()?);
        let page = Self { rows, largest, cursor: input.flag()?.then_some(input.bytes()?) };
        (rows.is_valid() && largest.is_valid()).then_some(page)
    }
}

impl<'a> Codec<'a> for SizeRow<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.name);
        out.push(self.is_prefix.into());
        push_words(out, [self.count, self.bytes]);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { name: input.bytes()?, is_prefix: input.flag()?, count: input.u64()?, bytes: input.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_search_text_is_invalid() {
        let is_valid = |length| {
            let text = alloc::vec![b'a'; length];
            let mut bytes = Vec::new();
            SizeQuery { prefix: b"", measure: Measure::Matches(&text), cursor: b"", limit: 1 }.encode(&mut bytes);
            SizeQuery::decode(&mut Cursor::new(&bytes)).is_some()
        };
        assert_eq!([SEARCH_BYTES_MAX, SEARCH_BYTES_MAX + 1].map(is_valid), [true, false]);
    }
}
