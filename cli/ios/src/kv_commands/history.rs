//! `ios history`: the changes of a key or a prefix, with their times and authors.

use super::{
    arguments::History,
    operations::{OperationId, widen_key_bounds},
    watch,
};
use crate::{
    connection::point_in_time,
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{align_columns, format_cell, print_bytes, print_notice},
};
use iosdb_client::{Author, Change, PastChange, Store};
use iosdb_core::Revision;
use iosdb_store::{ChangeQuery, Keys};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, VecDeque},
    os::unix::ffi::OsStrExt,
};

/// The number of entries without `--limit` or `--from`. The help text of `--limit` quotes this number.
const DEFAULT_LIMIT: u32 = 100;
/// The table shows at most this many bytes of a value.
const SHOWN_VALUE_BYTES_MAX: u32 = 60;
/// An operation with more changes than this is summarized in a single row.
const LISTED_CHANGES_MAX: usize = 5;
/// At most this many entries are held back while older changes of an operation may still arrive. Beyond that, the
/// operation is printed early, and its remaining changes get a second row.
const WAITING_ENTRIES_MAX: usize = 100_000;

/// The changes of one operation, or a single change if the format does not group them.
struct Entry {
    id: OperationId,
    /// The newest changes. At most [`LISTED_CHANGES_MAX`] + 1 are kept, which is enough to tell that there are too many
    /// to list.
    newest_changes: Vec<PastChange>,
    /// The number of changes of each kind, such as "create".
    counts_by_kind: BTreeMap<&'static str, u64>,
    /// The lowest and the highest changed key.
    keys: [Vec<u8>; 2],
}

impl Entry {
    fn rows(&self, format: Format) -> Vec<Vec<String>> {
        if self.newest_changes.len() <= LISTED_CHANGES_MAX {
            return self.newest_changes.iter().map(|past| change_row(past, &self.id.author, format)).collect();
        }
        let [lowest, highest] = &self.keys;
        let prefix = &lowest[..lowest.iter().zip(highest).take_while(|(a, b)| a == b).count()];
        vec![vec![
            self.newest_changes[0].change.revision.to_string(),
            time_text(&self.newest_changes[0]),
            self.id.author.to_string(),
            Vec::from_iter(self.counts_by_kind.keys().copied()).join("+"),
            format!("{}...", format_cell(prefix)),
            format!("({} keys)", Vec::from_iter(self.counts_by_kind.values().map(u64::to_string)).join("+")),
        ]]
    }
}

/// Groups changes into entries and prints them, newest first.
pub(super) struct Printer<'a> {
    arguments: &'a History,
    format: Format,
    widths: [usize; 6],
    /// The entries that are not printed yet, because the first of them may still grow.
    pending_entries: VecDeque<Entry>,
    /// How many more entries `--limit` allows.
    remaining_entries: u32,
    /// Whether a change was left out because of `--limit`.
    is_limited: bool,
    /// Whether a printed row summarizes several changes.
    has_summary: bool,
    /// True until the first change is printed.
    pub is_empty: bool,
}

impl<'a> Printer<'a> {
    pub fn new(global: &Global, arguments: &'a History) -> Self {
        Self {
            arguments,
            format: global.output.unwrap_or(Format::Table),
            widths: [0; 6],
            pending_entries: VecDeque::new(),
            remaining_entries: arguments.limit.unwrap_or(if arguments.from.is_some() {
                u32::MAX
            } else {
                DEFAULT_LIMIT
            }),
            is_limited: false,
            has_summary: false,
            is_empty: true,
        }
    }

    /// Builds the query over all revisions. The caller must still apply `--from` and `--to`.
    pub fn query(&self, range_end: &'a mut Vec<u8>) -> Result<ChangeQuery<'a>, CommandError> {
        let History { prefix, key, .. } = self.arguments;
        Ok(ChangeQuery {
            keys: match (prefix.of(key.as_ref())?, key) {
                (None, Some(key)) => Keys::One(key.as_bytes()),
                (prefix, _) => Keys::with_prefix(prefix.unwrap_or_default(), b"", range_end),
            },
            first: Revision(0),
            last: Revision(u64::MAX),
            newest_first: true,
            cursor: None,
            limit: u32::MAX,
            value_bytes: if self.format == Format::Table { SHOWN_VALUE_BYTES_MAX } else { u32::MAX },
            previous: self.format == Format::Json,
        })
    }

    /// Whether the limit is reached and all entries are printed, so that older changes would add nothing.
    pub fn is_full(&self) -> bool {
        self.remaining_entries == 0 && self.pending_entries.is_empty()
    }

    /// Takes the next older changes, and prints the entries that are complete.
    pub fn add(&mut self, changes: &[PastChange]) -> Result<(), CommandError> {
        let is_grouped = self.format == Format::Table;
        // The positions of the entries that may still grow.
        let mut open_entries = Vec::from_iter(0..self.pending_entries.len());
        for past in changes {
            let id = OperationId::of(past);
            let key = &past.change.key;
            if self.arguments.author.as_ref().is_some_and(|name| !author_matches(&id.author, name)) {
                continue;
            }
            open_entries
                .retain(|position| is_grouped && self.pending_entries[*position].id.first <= past.change.revision);
            match open_entries.iter().find(|position| self.pending_entries[**position].id.is_same_operation(&id)) {
                Some(position) => {
                    let entry = &mut self.pending_entries[*position];
                    entry
                        .newest_changes
                        .extend((entry.newest_changes.len() <= LISTED_CHANGES_MAX).then(|| past.clone()));
                    *entry.counts_by_kind.entry(change_kind(past)).or_default() += 1;
                    widen_key_bounds(&mut entry.keys, key);
                }
                None if self.remaining_entries == 0 => self.is_limited = true,
                None => {
                    let newest = vec![past.clone()];
                    let counts = [(change_kind(past), 1)].into();
                    open_entries.push(self.pending_entries.len());
                    self.pending_entries.push_back(Entry {
                        id,
                        newest_changes: newest,
                        counts_by_kind: counts,
                        keys: [key.clone(), key.clone()],
                    });
                    self.remaining_entries -= 1;
                }
            }
        }
        let Some(oldest) = changes.last() else { return Ok(()) };
        let complete = self
            .pending_entries
            .iter()
            .take_while(|entry| !is_grouped || entry.id.first > oldest.change.revision)
            .count();
        self.print(complete.max(self.pending_entries.len().saturating_sub(WAITING_ENTRIES_MAX)))
    }

    /// Prints the remaining entries.
    pub fn finish(&mut self) -> Result<(), CommandError> {
        self.print(self.pending_entries.len())?;
        if std::mem::take(&mut self.has_summary) {
            print_notice("-o wide lists each key, and `ios undo REVISION` undoes a whole operation");
            let History { from, to, prefix, key, .. } = self.arguments;
            if from.is_some() || to.is_some() || key.is_some() || prefix.of(None)?.is_some() {
                print_notice(
                    "each row counts only the changes that you selected; the operation may have changed more keys",
                );
            }
        }
        Ok(())
    }

    fn print(&mut self, count: usize) -> Result<(), CommandError> {
        let format = self.format;
        let entries = Vec::from_iter(self.pending_entries.drain(..count));
        let is_first = count > 0 && std::mem::take(&mut self.is_empty);
        if format == Format::Json {
            return print_bytes(
                entries
                    .iter()
                    .map(|entry| to_json(&entry.newest_changes[0]).to_string() + "\n")
                    .collect::<String>()
                    .as_bytes(),
            );
        }
        self.has_summary |= entries.iter().any(|entry| entry.newest_changes.len() > LISTED_CHANGES_MAX);
        let heading = ["REVISION", "TIME", "AUTHOR", "CHANGE", "KEY", "VALUE"].map(str::to_owned).to_vec();
        let heading = (is_first && format != Format::Simple).then_some(heading);
        let rows: Vec<_> = heading.into_iter().chain(entries.iter().flat_map(|entry| entry.rows(format))).collect();
        print_bytes(align_columns(&mut self.widths, &rows).as_bytes())
    }
}

/// Whether `name` is the author's user or address. If the author has no user, `name` may also match whole words of the
/// program name, such as the login or the host.
fn author_matches(author: &Author, name: &str) -> bool {
    let words = |text: &str| format!(" {} ", text.replace(['@', '/', '[', ']', '(', ')'], " "));
    let Author::Client { user, address, program } = author else {
        return words(&author.to_string()).contains(&words(name));
    };
    user.as_deref() == Some(name)
        || address.is_some_and(|address| name.parse() == Ok(address))
        || user.is_none() && program.as_ref().is_some_and(|program| words(program).contains(&words(name)))
}

pub fn run(store: &Store, global: &Global, arguments: &History) -> Result<Exit, CommandError> {
    let mut range_end = Vec::new();
    let mut printer = Printer::new(global, arguments);
    let query = ChangeQuery {
        first: arguments.from.map_or(Ok(Revision(0)), |from| from.first_change(store))?,
        last: point_in_time::resolve_revision(arguments.to, store)?.unwrap_or(Revision(u64::MAX)),
        ..printer.query(&mut range_end)?
    };
    let mut is_limited = false;
    let mut oldest = Revision(0);
    for page in store.changes(query) {
        let page = page.map_err(CommandError::from).map_err(|mut error| {
            if query.keys == Keys::ALL && error.is_denial() {
                error.message += "; if you have permission to read only some keys, add --prefix PREFIX";
            }
            error
        })?;
        printer.add(&page.changes)?;
        is_limited = page.more || printer.is_limited;
        oldest = page.oldest;
        if printer.is_full() {
            break;
        }
    }
    printer.finish()?;
    let is_empty = printer.is_empty;
    if is_empty {
        let is_directory = matches!(query.keys, Keys::One([.., b'/']));
        print_notice(if is_directory {
            "no change found; to include all keys that start with this key, add --prefix"
        } else {
            "no change found"
        });
    }
    if is_limited {
        print_notice("there may be older changes; raise --limit to see them");
    } else if query.first < oldest {
        print_notice(format_args!("the history before revision {oldest} is compacted"));
    }
    Ok(if is_empty { Exit::False } else { Exit::Ok })
}

pub(super) fn time_text(change: &PastChange) -> String {
    change.unix_time().map_or_else(|| "-".to_owned(), point_in_time::format_local_time)
}

fn change_kind(past: &PastChange) -> &'static str {
    past.change.value.as_ref().map_or("delete", |value| if value.version == 1 { "create" } else { "update" })
}

fn change_row(past: &PastChange, author: &Author, format: Format) -> Vec<String> {
    let PastChange { change: Change { revision, key, value, .. }, value_len, .. } = past;
    let author = match author {
        Author::Client { user: Some(user), address: Some(address), program } if format == Format::Wide => {
            format!("{user} at {address} {:?}", program.as_deref().unwrap_or_default())
        }
        _ => author.to_string(),
    };
    let bytes = value.as_ref().map_or(&[][..], |value| &value.bytes);
    let mut value = format_cell(bytes);
    if bytes.len() < *value_len as usize {
        value += &format!("... ({value_len} bytes)");
    }
    vec![revision.to_string(), time_text(past), author, change_kind(past).to_owned(), format_cell(key), value]
}

/// The JSON object that `ios watch` prints for a change, plus the time and the author of the change.
pub(super) fn to_json(past: &PastChange) -> Value {
    let mut object = watch::change_json(&past.change);
    object["time"] = past.unix_time().map(|time| time.to_string()).into();
    object["author"] = match &past.author {
        Author::Unknown => Value::Null,
        Author::LeaseExpiry => json!({"lease_expiry": true}),
        Author::Client { user, address, program } => {
            json!({"user": user, "address": address, "program": program, "verified": user.is_some()})
        }
    };
    if past.is_compacted {
        object["compacted"] = true.into();
    }
    object
}
