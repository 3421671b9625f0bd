//! A read of the history: the changes of some keys with their times and authors, page by page.
//!
//! A query is encoded as these fields:
//! ```text
//! keys | first u64 | last u64 | cursor u64 | limit u32 | value_bytes u32 | newest_first u8 | previous u8
//! ```
//! A cursor of 0 stands for none.

use super::Keys;
use crate::codec::{Codec, Cursor, push_words};
use alloc::vec::Vec;
use iosdb_core::Revision;

/// Selects the changes that a read of the history returns. Start with [`ChangeQuery::new`], and override the fields
/// that you need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeQuery<'a> {
    /// The keys whose changes are returned.
    pub keys: Keys<'a>,
    /// The lowest revision, inclusive. The read fails if that revision is compacted. With 0, the read includes the
    /// oldest retained change.
    pub first: Revision,
    /// The highest revision, inclusive. It may be above the current revision.
    pub last: Revision,
    /// Whether the changes are returned from the newest to the oldest, rather than from the oldest to the newest.
    pub newest_first: bool,
    /// Where to continue: the cursor that was returned with the previous page. A cursor is valid at every member.
    pub cursor: Option<u64>,
    /// Maximum number of changes in the page.
    pub limit: u32,
    /// Values are truncated to this number of bytes.
    pub value_bytes: u32,
    /// With each change, also return the key's entry as it was before that change.
    pub previous: bool,
}

impl<'a> ChangeQuery<'a> {
    /// All retained changes of these keys, oldest first, with whole values and previous entries.
    pub const fn new(keys: Keys<'a>) -> Self {
        let first = Revision(0);
        let last = Revision(u64::MAX);
        let limit = u32::MAX;
        let value_bytes = u32::MAX;
        Self { keys, first, last, newest_first: false, cursor: None, limit, value_bytes, previous: true }
    }
}

impl<'a> Codec<'a> for ChangeQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.keys.encode(out);
        push_words(out, [self.first.0, self.last.0, self.cursor.unwrap_or(0)]);
        out.extend_from_slice([self.limit, self.value_bytes].map(u32::to_le_bytes).as_flattened());
        out.extend([self.newest_first, self.previous].map(u8::from));
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self {
            keys: Keys::decode(input)?,
            first: Revision(input.u64()?),
            last: Revision(input.u64()?),
            cursor: Some(input.u64()?).filter(|cursor| *cursor > 0),
            limit: input.u32()?,
            value_bytes: input.u32()?,
            newest_first: input.flag()?,
            previous: input.flag()?,
        })
    }
}
