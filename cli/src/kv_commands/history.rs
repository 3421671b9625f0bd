//! `ios history`: the changes of a key or a prefix, with their times and authors.

use super::{arguments::History, watch};
use crate::{
    connection::moment,
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{aligned, cell, data, notice},
};
use iosdb_client::{Author, Change, PastChange, Store};
use iosdb_core::Revision;
use iosdb_store::{ChangeQuery, Keys};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;

/// The help text of `--limit` quotes this number.
const DEFAULT_LIMIT: u32 = 100;
/// The table shows at most this many bytes of a value.
const SHOWN_BYTES: u32 = 60;

pub(super) struct Printer {
    format: Format,
    widths: [usize; 6],
    /// True until the first change is printed.
    pub is_empty: bool,
}

impl Printer {
    pub fn new(global: &Global) -> Self {
        Self { format: global.output.unwrap_or(Format::Table), widths: [0; 6], is_empty: true }
    }

    /// Builds the query for `arguments`, over all revisions. The caller must still apply `--from` and `--to`.
    pub fn query<'a>(
        &self,
        arguments: &'a History,
        range_end: &'a mut Vec<u8>,
    ) -> Result<ChangeQuery<'a>, CommandError> {
        Ok(ChangeQuery {
            keys: match arguments.prefix.of(arguments.key.as_ref())? {
                Some(prefix) => Keys::with_prefix(prefix, b"", range_end),
                None => Keys::One(arguments.key.as_deref().unwrap_or_default().as_bytes()),
            },
            first: Revision(0),
            last: Revision(u64::MAX),
            newest_first: true,
            cursor: None,
            limit: arguments.limit.unwrap_or(if arguments.from.is_some() { u32::MAX } else { DEFAULT_LIMIT }),
            value_bytes: if self.format == Format::Table { SHOWN_BYTES } else { u32::MAX },
            previous: self.format == Format::Json,
        })
    }

    pub fn print(&mut self, changes: &[PastChange]) -> Result<(), CommandError> {
        let format = self.format;
        let is_first = !changes.is_empty() && std::mem::take(&mut self.is_empty);
        if format == Format::Json {
            return data(
                &changes.iter().flat_map(|change| format!("{}\n", to_json(change)).into_bytes()).collect::<Vec<_>>(),
            );
        }
        let heading = ["REVISION", "TIME", "AUTHOR", "CHANGE", "KEY", "VALUE"].map(str::to_owned).to_vec();
        let heading = Some(heading).filter(|_| is_first && format != Format::Simple);
        let rows: Vec<_> = heading.into_iter().chain(changes.iter().map(|change| row(change, format))).collect();
        data(aligned(&mut self.widths, &rows).as_bytes())
    }
}

pub fn run(store: &Store, global: &Global, arguments: &History) -> Result<Exit, CommandError> {
    let (mut printer, mut range_end) = (Printer::new(global), Vec::new());
    let query = ChangeQuery {
        first: arguments.from.map_or(Ok(Revision(0)), |from| from.first_change(store))?,
        last: moment::resolve(arguments.to, store)?.unwrap_or(Revision(u64::MAX)),
        ..printer.query(arguments, &mut range_end)?
    };
    let (mut is_limited, mut oldest) = (false, Revision(0));
    for page in store.changes(query) {
        let page = page?;
        printer.print(&page.changes)?;
        (is_limited, oldest) = (page.more, page.oldest);
    }
    let is_empty = printer.is_empty;
    if is_empty {
        let is_folder = matches!(query.keys, Keys::One([.., b'/']));
        notice(if is_folder {
            "no change found; to include all keys that start with this key, add --prefix"
        } else {
            "no change found"
        });
    }
    if is_limited {
        notice("older changes may follow; raise --limit to see them");
    } else if query.first < oldest {
        notice(format_args!("the history before revision {oldest} is compacted"));
    }
    Ok(if is_empty { Exit::False } else { Exit::Ok })
}

pub(super) fn time_text(change: &PastChange) -> String {
    change.unix_time().map_or_else(|| "-".to_owned(), moment::local_text)
}

fn row(past: &PastChange, format: Format) -> Vec<String> {
    let PastChange { change: Change { revision, key, value, .. }, author, value_len, .. } = past;
    let author = match author {
        Author::Client { user: Some(user), address: Some(address), program } if format == Format::Wide => {
            format!("{user} at {address} {:?}", program.as_deref().unwrap_or_default())
        }
        _ => author.to_string(),
    };
    let (verb, bytes) = match value {
        None => ("delete", &[][..]),
        Some(value) => (if value.version == 1 { "create" } else { "update" }, &value.bytes[..]),
    };
    let mut value = cell(bytes);
    if bytes.len() < *value_len as usize {
        value += &format!("... ({value_len} bytes)");
    }
    vec![revision.to_string(), time_text(past), author, verb.to_owned(), cell(key), value]
}

/// The JSON object that `ios watch` prints for a change, plus the time and the author of the change.
pub(super) fn to_json(past: &PastChange) -> Value {
    let mut object = watch::json(&past.change);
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
