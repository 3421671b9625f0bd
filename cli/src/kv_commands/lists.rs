//! Commands on ranges of keys: `ios ls`, and `ios get`, `count` and `delete` with `--prefix`.
//!
//! A reply has a bounded size, so these commands paginate, and read all pages at the same revision.

use super::{
    PAIR_HEADING, arguments::Selection, has_lost_results, insert_bytes, insert_metadata, outcome_of, pair_row,
};
use crate::{
    connection::Connection,
    exit::{CommandError, Exit},
    moment::{self, Moment},
    options::{Format, Global},
    output::{aligned, cell, data, field, line, notice},
};
use bytes::Bytes;
use iosdb_core::{Revision, service::Access};
use iosdb_store::{Found, Keys, Operation, OperationReply, Pair, Part, Range, encode, next_page};
use serde_json::{Map, Value};

/// Maximum number of keys in one delete request. The help text of `ios delete` quotes this number.
pub(super) const DELETE_BATCH_KEYS: u32 = 1000;

/// Reads a range of keys page by page.
pub(super) struct Pages {
    /// The request for the next page, or `None` after the last page.
    next: Option<Bytes>,
    /// The revision at which all pages are read. If no revision was requested, this is 0 until the first page arrives.
    pub(super) revision: Revision,
}

impl Pages {
    /// Pages of the keys under `prefix`, read at revision `at`, or at the current revision if `at` is `None`.
    pub(super) fn new(prefix: &[u8], at: Option<u64>, limit: Option<u32>, part: Part) -> Result<Self, CommandError> {
        Self::of(Keys::with_prefix(prefix, b"", &mut Vec::new()), at, limit, part)
    }

    fn of(keys: Keys<'_>, at: Option<u64>, limit: Option<u32>, part: Part) -> Result<Self, CommandError> {
        let revision = Revision(at.unwrap_or(0));
        let range = Range { at: revision, limit: limit.unwrap_or(u32::MAX), part, ..Range::new(keys) };
        let request =
            encode(&[Operation::Range(range)]).map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
        Ok(Self { next: Some(request), revision })
    }

    /// Reads the next page, or returns `None` after the last one.
    pub(super) fn next(&mut self, connection: &mut Connection) -> Result<Option<Bytes>, CommandError> {
        let Some(request) = self.next.take() else { return Ok(None) };
        let answer = connection.ask(Access::Read, request.clone())?;
        if self.revision == Revision::default() {
            self.revision = answer.revision;
        }
        self.next = next_page(&request, self.revision, &answer.reply);
        Ok(Some(answer.reply))
    }
}

pub(super) fn found_in(reply: &[u8]) -> Result<Found<'_>, CommandError> {
    match outcome_of(reply)? {
        OperationReply::Found(found) | OperationReply::Deleted(found) => Ok(found),
        _ => Err(CommandError::new(Exit::Error, "invalid answer: not a list")),
    }
}

/// Prints keys and values, each page as soon as it arrives.
pub fn list(
    connection: &mut Connection,
    global: &Global,
    keys: Keys<'_>,
    &Selection { at, limit, keys_only, values_only }: &Selection,
) -> Result<Exit, CommandError> {
    let format = global.output.unwrap_or(Format::Simple);
    if values_only && format != Format::Simple {
        return Err(CommandError::new(Exit::Usage, "--values-only needs --output simple"));
    }
    let at = moment::resolve(at, connection)?;
    let mut pages = Pages::of(keys, at, limit, if keys_only { Part::Keys } else { Part::Entries })?;
    let mut listing = Listing { values_only, ..Listing::new(format, keys_only) };
    let mut is_truncated = false;
    while let Some(reply) = pages.next(connection)? {
        let found = found_in(&reply)?;
        data(&listing.page(found.pairs.items()))?;
        is_truncated = found.more;
    }
    data(&listing.end(is_truncated, pages.revision))?;
    if is_truncated {
        notice("more keys follow; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

pub fn count(
    connection: &mut Connection,
    global: &Global,
    prefix: &[u8],
    at: Option<Moment>,
) -> Result<Exit, CommandError> {
    let mut pages = Pages::new(prefix, moment::resolve(at, connection)?, None, Part::Count)?;
    let mut count = 0;
    while let Some(reply) = pages.next(connection)? {
        count += found_in(&reply)?.count;
    }
    print_number(global, "count", prefix, count, pages.revision)?;
    Ok(Exit::Ok)
}

/// Deletes `keys`, in several requests if necessary. `on_deleted` is called after each request, with the number of
/// deleted keys and the revision.
pub(super) fn delete_keys(
    connection: &mut Connection,
    keys: Keys<'_>,
    mut on_deleted: impl FnMut(u64, Revision),
) -> Result<Revision, CommandError> {
    let request = encode(&[Operation::Delete { keys, limit: DELETE_BATCH_KEYS, previous: false }]);
    let request = request.expect("one operation is a valid request");
    loop {
        let answer = connection.ask(Access::Write, request.clone())?;
        let (count, more) = deleted_in(&answer.reply)?;
        on_deleted(count, answer.revision);
        if !more {
            return Ok(answer.revision);
        }
    }
}

/// The number of keys that one request has deleted, and whether more keys remain to be deleted.
pub(super) fn deleted_in(reply: &[u8]) -> Result<(u64, bool), CommandError> {
    if has_lost_results(reply) {
        // The reply to a retry lacks its results only if they were too large for the reply cache. The reply to a delete
        // is that large only if it holds the key at which to continue. So the request must have deleted the maximum
        // number of keys.
        return Ok((DELETE_BATCH_KEYS.into(), true));
    }
    found_in(reply).map(|found| (found.count, found.more))
}

pub(super) fn print_number(
    global: &Global,
    name: &str,
    prefix: &[u8],
    number: u64,
    revision: Revision,
) -> Result<(), CommandError> {
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => line(number),
        Format::Table | Format::Wide => {
            let rows = [vec!["PREFIX".to_owned(), name.to_uppercase()], vec![cell(prefix), number.to_string()]];
            data(aligned(&mut [0; 2], &rows).as_bytes())
        }
        Format::Json => {
            let mut object = Map::new();
            insert_bytes(&mut object, "prefix", prefix);
            object.insert(name.to_owned(), number.into());
            object.insert("revision".to_owned(), revision.0.into());
            line(Value::Object(object))
        }
    }
}

/// Formats a list page by page.
pub(super) struct Listing {
    format: Format,
    keys_only: bool,
    values_only: bool,
    has_started: bool,
    /// Widths of the columns so far. Later pages may need wider ones.
    widths: [usize; 5],
}

impl Listing {
    pub(super) fn new(format: Format, keys_only: bool) -> Self {
        Self { format, keys_only, values_only: false, has_started: false, widths: [0; 5] }
    }

    pub(super) fn page<'p>(&mut self, pairs: impl Iterator<Item = Pair<'p>>) -> Vec<u8> {
        let has_started = std::mem::replace(&mut self.has_started, true);
        match self.format {
            Format::Simple if self.values_only => {
                pairs.flat_map(|pair| [&*field(pair.value), b"\n"].concat()).collect()
            }
            Format::Simple if self.keys_only => pairs.flat_map(|pair| [&*field(pair.key), b"\n"].concat()).collect(),
            Format::Simple => {
                pairs.flat_map(|pair| [&*field(pair.key), b", ", &field(pair.value), b"\n"].concat()).collect()
            }
            Format::Json => {
                let mut text =
                    if has_started { String::new() } else { "{\"operation\":\"list\",\"pairs\":[".to_owned() };
                for (position, Pair { key, value, metadata }) in pairs.enumerate() {
                    let mut object = Map::new();
                    insert_bytes(&mut object, "key", key);
                    if !self.keys_only {
                        insert_bytes(&mut object, "value", value);
                    }
                    insert_metadata(&mut object, metadata);
                    let comma = if has_started || position > 0 { "," } else { "" };
                    text.push_str(&format!("{comma}{}", Value::Object(object)));
                }
                text.into_bytes()
            }
            Format::Table | Format::Wide => {
                let heading = (!has_started).then(|| PAIR_HEADING.map(str::to_owned).to_vec());
                let rows = pairs.map(|found| pair_row(cell(found.key), cell(found.value), found.metadata));
                let mut rows: Vec<Vec<String>> = heading.into_iter().chain(rows).collect();
                if self.keys_only {
                    rows.iter_mut().for_each(|row| _ = row.remove(1));
                }
                aligned(&mut self.widths, &rows).into_bytes()
            }
        }
    }

    /// The text that closes a list which was read at `revision`. `more` means that `--limit` truncated the list.
    pub(super) fn end(&self, more: bool, revision: Revision) -> Vec<u8> {
        match self.format {
            Format::Simple | Format::Table | Format::Wide => Vec::new(),
            Format::Json => format!("],\"more\":{more},\"revision\":{revision}}}\n").into_bytes(),
        }
    }
}
