//! Commands on ranges of keys: `ios ls`, and `ios get`, `count` and `delete` with `--prefix`.

use super::{PAIR_HEADING, arguments::Selection, insert_bytes, insert_metadata, pair_row};
use crate::{
    connection::point_in_time::{self, PointInTime},
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{align_columns, format_cell, format_field, print_bytes, print_line, print_notice},
};
use iosdb_client::{Entry, Range, Store, StoreError};
use iosdb_core::Revision;
use iosdb_store::{Keys, Pair, Part};
use serde_json::{Map, Value};

/// Maximum number of keys in one delete request. The help text of `ios delete` quotes this number.
pub(super) const DELETE_BATCH_KEYS: u32 = 1000;

/// Prints keys and values, each page as soon as it arrives.
pub fn list(
    store: &Store,
    global: &Global,
    keys: Keys<'_>,
    &Selection { at, limit, keys_only, values_only }: &Selection,
) -> Result<Exit, CommandError> {
    let format = global.output.unwrap_or(Format::Simple);
    if values_only && format != Format::Simple {
        return Err(CommandError::new(Exit::Usage, "--values-only needs --output simple"));
    }
    let range = store
        .select(keys)
        .at(point_in_time::resolve_revision(at, store)?.unwrap_or_default())
        .limit(limit.unwrap_or(u32::MAX));
    let mut listing = Listing { values_only, ..Listing::new(format, keys_only) };
    let mut is_truncated = false;
    let mut revision = Revision(0);
    for page in range.pages(if keys_only { Part::Keys } else { Part::Entries }) {
        let page = page?;
        print_bytes(&listing.format_page(&page.entries))?;
        is_truncated = page.next.is_some();
        revision = page.revision;
    }
    print_bytes(&listing.format_end(is_truncated, revision))?;
    if is_truncated {
        print_notice("more keys follow; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

pub fn count(store: &Store, global: &Global, prefix: &[u8], at: Option<PointInTime>) -> Result<Exit, CommandError> {
    let (count, revision) =
        count_keys(store.range(prefix).at(point_in_time::resolve_revision(at, store)?.unwrap_or_default()))?;
    print_number(global, "count", prefix, count, revision)?;
    Ok(Exit::Ok)
}

/// The number of keys, and the revision at which they were counted.
pub(super) fn count_keys(range: Range) -> Result<(u64, Revision), StoreError> {
    range
        .pages(Part::Count)
        .try_fold((0, Revision(0)), |(sum, _), page| page.map(|page| (sum + page.count, page.revision)))
}

pub(super) fn print_number(
    global: &Global,
    name: &str,
    prefix: &[u8],
    number: u64,
    revision: Revision,
) -> Result<(), CommandError> {
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_line(number),
        Format::Table | Format::Wide => {
            let rows = [vec!["PREFIX".to_owned(), name.to_uppercase()], vec![format_cell(prefix), number.to_string()]];
            print_bytes(align_columns(&mut [0; 2], &rows).as_bytes())
        }
        Format::Json => {
            let mut object = Map::new();
            insert_bytes(&mut object, "prefix", prefix);
            object.insert(name.to_owned(), number.into());
            object.insert("revision".to_owned(), revision.0.into());
            print_line(Value::Object(object))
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

    pub(super) fn format_page(&mut self, entries: &[Entry]) -> Vec<u8> {
        let pairs = entries.iter().map(|(key, value)| Pair { key, value: &value.bytes, metadata: value.metadata() });
        let has_started = std::mem::replace(&mut self.has_started, true);
        match self.format {
            Format::Simple if self.values_only => {
                pairs.flat_map(|pair| [&*format_field(pair.value), b"\n"].concat()).collect()
            }
            Format::Simple if self.keys_only => {
                pairs.flat_map(|pair| [&*format_field(pair.key), b"\n"].concat()).collect()
            }
            Format::Simple => pairs
                .flat_map(|pair| [&*format_field(pair.key), b", ", &format_field(pair.value), b"\n"].concat())
                .collect(),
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
                let rows =
                    pairs.map(|found| pair_row(format_cell(found.key), format_cell(found.value), found.metadata));
                let mut rows: Vec<Vec<String>> = heading.into_iter().chain(rows).collect();
                if self.keys_only {
                    rows.iter_mut().for_each(|row| _ = row.remove(1));
                }
                align_columns(&mut self.widths, &rows).into_bytes()
            }
        }
    }

    /// The text that closes a list which was read at `revision`. `more` means that `--limit` truncated the list.
    pub(super) fn format_end(&self, more: bool, revision: Revision) -> Vec<u8> {
        match self.format {
            Format::Simple | Format::Table | Format::Wide => Vec::new(),
            Format::Json => format!("],\"more\":{more},\"revision\":{revision}}}\n").into_bytes(),
        }
    }
}
