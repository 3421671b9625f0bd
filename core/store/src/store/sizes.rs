//! Evaluates a [`SizeQuery`] by a scan of bounded length. An index of sizes would slow every write down.

use super::{Store, history::Position, key::Key};
use crate::{
    Cursor, LARGEST_KEYS_MAX, List, Measure, SizePage, SizeQuery, SizeRow, encode_list, level_prefixes,
    reply::ReplyWriter,
};
use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::Bound;
use iosdb_core::{
    Revision,
    service::word_bytes,
    work::{self, Work},
};

/// The work for one page of results is counted in units called visits. A key costs two visits, plus one for every
/// `KEY_BYTES_PER_VISIT` bytes of its length. So the limit on visits also bounds the length of the reply.
const KEY_BYTES_PER_VISIT: usize = 32;

/// A page that is being filled.
struct SizePageBuilder<'s> {
    query: SizeQuery<'s>,
    search: SubstringSearch,
    rows: Vec<SizeRow<'s>>,
    rows_max: usize,
    index_by_name: BTreeMap<&'s [u8], usize>,
    largest: Vec<SizeRow<'s>>,
    visits: usize,
    visits_max: usize,
}

impl Store {
    pub(super) fn read_sizes(&self, query: SizeQuery<'_>, writer: &mut ReplyWriter<'_>) {
        let mut tally = SizePageBuilder {
            query,
            search: SubstringSearch::new(if let Measure::Matches(text) = query.measure { text } else { b"" }),
            rows: Vec::new(),
            rows_max: (query.limit as usize).min(self.work_limits.range_keys).max(1),
            index_by_name: BTreeMap::new(),
            largest: Vec::new(),
            visits: 0,
            visits_max: self.work_limits.request_keys,
        };
        let cursor = match query.measure {
            Measure::History { .. } => self.tally_history(&mut tally),
            Measure::Keys { .. } | Measure::Children | Measure::Matches(_) => self.tally_keys(&mut tally),
        };
        writer.meter.charge(tally.visits as Work * work::VISIT);
        tally.rows.sort_unstable_by_key(|row| row.name);
        let rows = encode_list(&tally.rows);
        let largest = encode_list(&tally.largest);
        writer.write_sizes(SizePage {
            rows: List::new(&rows),
            largest: List::new(&largest),
            cursor: cursor.as_deref(),
        });
    }

    /// Adds keys to the page until it is full. Returns the first key that does not fit.
    fn tally_keys<'s>(&'s self, tally: &mut SizePageBuilder<'s>) -> Option<Vec<u8>> {
        let SizeQuery { prefix, cursor, .. } = tally.query;
        let entries = self.entries.range(Bound::Included(&Key::new(cursor.max(prefix))));
        let mut entries = entries.take_while(|(key, _)| key.as_slice().starts_with(prefix));
        let (next, _) = entries.find(|&(key, entry)| !tally.add(key.as_slice(), entry.value.len()))?;
        Some(next.as_slice().to_vec())
    }

    /// Adds changes to the page until it is full. Returns a cursor for the first change that does not fit: its
    /// revision, and its offset in that revision.
    fn tally_history<'s>(&'s self, tally: &mut SizePageBuilder<'s>) -> Option<Vec<u8>> {
        let history = &self.history;
        let mut cursor = Cursor::new(tally.query.cursor);
        let first = match (cursor.u64().map(Revision), cursor.u64()) {
            (Some(revision), Some(offset)) if revision >= history.compacted() => {
                Position(history.first_at(revision).0.saturating_add(offset))
            }
            _ => history.first(),
        };
        let (position, next) = history.range(first..history.end()).find(|&(_, change)| {
            !tally.add(change.key.as_slice(), change.before.as_ref().map_or(0, |entry| entry.value.len()))
        })?;
        Some(word_bytes([next.revision.0, position.0 - history.first_at(next.revision).0]).concat())
    }
}

impl<'s> SizePageBuilder<'s> {
    /// Counts a key or a change in its row. Returns false if the page is full. The first key or change of a page always
    /// fits.
    fn add(&mut self, key: &'s [u8], value_bytes: usize) -> bool {
        let is_first = self.visits == 0;
        self.visits += 2 + key.len() / KEY_BYTES_PER_VISIT;
        if self.visits > self.visits_max && !is_first {
            return false;
        }
        let Some((name, is_prefix)) = self.name_of_row(key) else { return true };
        let Some(row) = self.row(name, is_prefix) else { return false };
        let bytes = (key.len() + value_bytes) as u64;
        row.count += 1;
        row.bytes += bytes;
        let is_among_largest = self.largest.get(LARGEST_KEYS_MAX - 1).is_none_or(|last| last.bytes < bytes);
        if is_among_largest && !matches!(self.query.measure, Measure::History { .. }) {
            let rank = self.largest.partition_point(|other| other.bytes >= bytes);
            self.largest.insert(rank, SizeRow { name: key, is_prefix: false, count: 1, bytes });
            self.largest.truncate(LARGEST_KEYS_MAX);
        }
        true
    }

    /// The name of the row in which a key is counted, and whether that name is a prefix. `None` if the key does not
    /// match the query.
    fn name_of_row(&self, key: &'s [u8]) -> Option<(&'s [u8], bool)> {
        let SizeQuery { prefix, measure, .. } = self.query;
        let mut levels = level_prefixes(key, prefix.len());
        match measure {
            Measure::History { .. } if !key.starts_with(prefix) => None,
            Measure::Keys { depth } | Measure::History { depth } => {
                Some((levels.take(depth.into()).last().unwrap_or(prefix), true))
            }
            Measure::Children => Some(levels.next().map_or((key, false), |child| (child, true))),
            Measure::Matches(_) => self.search.occurs_in(key).then_some((key, false)),
        }
    }

    /// Finds or adds a row, unless the page is full.
    fn row(&mut self, name: &'s [u8], is_prefix: bool) -> Option<&mut SizeRow<'s>> {
        // Most keys belong to the same row as the key before them.
        if self.rows.last().is_none_or(|last| last.name != name) {
            if let Some(index) = self.index_by_name.get(name) {
                return self.rows.get_mut(*index);
            } else if self.rows.len() == self.rows_max {
                return None;
            }
            self.index_by_name.insert(name, self.rows.len());
            self.rows.push(SizeRow { name, is_prefix, count: 0, bytes: 0 });
        }
        self.rows.last_mut()
    }
}

/// A case-insensitive substring search (Knuth-Morris-Pratt). A user chooses both the text and the keys, so the search
/// must take linear time even in the worst case.
struct SubstringSearch {
    text: Vec<u8>,
    /// The failure function: `borders[i]` is the length of the longest proper prefix of `text[..=i]` that is also its
    /// suffix.
    borders: Vec<usize>,
}

impl SubstringSearch {
    fn new(text: &[u8]) -> Self {
        let mut search = Self { text: text.to_ascii_lowercase(), borders: Vec::from([0]) };
        let mut matched = 0;
        for byte in text.iter().skip(1) {
            matched = search.advance(matched, *byte);
            search.borders.push(matched);
        }
        search
    }

    /// The length of a partial match after one more byte.
    fn advance(&self, mut matched: usize, byte: u8) -> usize {
        let byte = byte.to_ascii_lowercase();
        while matched > 0 && self.text[matched] != byte {
            matched = self.borders[matched - 1];
        }
        matched + usize::from(self.text[matched] == byte)
    }

    fn occurs_in(&self, key: &[u8]) -> bool {
        let mut matched = 0;
        let mut bytes = key.iter();
        while matched < self.text.len() {
            let Some(byte) = bytes.next() else { return false };
            matched = self.advance(matched, *byte);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn a_search_finds_what_the_standard_library_finds() {
        let text_of = |number: u32| format!("{number:b}")[1..].replace('0', "a").replace('1', "B");
        for key in (1..512).map(text_of) {
            for text in (1..64).map(text_of) {
                let is_found = SubstringSearch::new(text.to_uppercase().as_bytes()).occurs_in(key.as_bytes());
                assert_eq!(is_found, key.contains(&text), "{text} in {key}");
            }
        }
    }
}
