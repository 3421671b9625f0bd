//! `ios history`: the changes of a key or a prefix, with their times and authors.

use super::{arguments::History, outcome_of, watch};
use crate::{
    connection::Connection,
    exit::{CommandError, Exit},
    moment,
    options::{Format, Global},
    output::{aligned, cell, data, notice},
};
use iosdb_core::{Revision, UnixTime, service::Access};
use iosdb_store::{Author, ChangePage, ChangeQuery, Keys, Operation, OperationReply, Stamp, StampedEvent, encode_list};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;

/// The help text of `--limit` quotes this number.
const DEFAULT_LIMIT: u32 = 100;
/// The table shows at most this many bytes of a value.
const SHOWN_BYTES: u32 = 60;

/// The result of [`read_pages`]: how far it has read, and the state of the history according to the last page.
pub(super) struct End {
    /// The highest revision that was read.
    pub last: Revision,
    /// The history before this revision is compacted.
    oldest: Revision,
    /// Whether the cluster records the times and authors of changes.
    has_times: bool,
    /// Whether reading stopped at the query's limit. If so, there may be more changes.
    is_limited: bool,
}

/// Reads up to `query.limit` changes, page by page. Changes made after the first page was read are left out.
pub(super) fn read_pages(
    connection: &mut Connection,
    mut query: ChangeQuery<'_>,
    mut on_page: impl FnMut(&[StampedEvent<'_>]) -> Result<(), CommandError>,
) -> Result<End, CommandError> {
    loop {
        let answer = connection.ask(Access::Read, encode_list(&[Operation::Changes(query)]).into())?;
        let OperationReply::Changes(ChangePage { changes, cursor, oldest, now }) = outcome_of(&answer.reply)? else {
            return Err(CommandError::new(Exit::Error, "invalid answer: not a list of changes"));
        };
        let changes: Vec<_> = changes.items().collect();
        on_page(&changes)?;
        let (last, limit) = (query.last.min(answer.revision), query.limit.saturating_sub(changes.len() as u32));
        if cursor.is_none() || limit == 0 {
            return Ok(End { last, oldest, has_times: now.is_known(), is_limited: cursor.is_some() });
        }
        query = ChangeQuery { last, limit, cursor, ..query };
    }
}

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

    pub fn print(&mut self, changes: &[StampedEvent<'_>]) -> Result<(), CommandError> {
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

pub fn run(connection: &mut Connection, global: &Global, arguments: &History) -> Result<Exit, CommandError> {
    let (mut printer, mut range_end) = (Printer::new(global), Vec::new());
    let query = ChangeQuery {
        first: arguments.from.map_or(Ok(Revision(0)), |from| from.first_change(connection))?,
        last: Revision(moment::resolve(arguments.to, connection)?.unwrap_or(u64::MAX)),
        ..printer.query(arguments, &mut range_end)?
    };
    let end = read_pages(connection, query, |changes| printer.print(changes))?;
    let is_empty = printer.is_empty;
    if is_empty {
        let is_folder = matches!(query.keys, Keys::One([.., b'/']));
        notice(if is_folder {
            "no change found; to include all keys that start with this key, add --prefix"
        } else {
            "no change found"
        });
    } else if !end.has_times {
        notice("this cluster records no times and authors yet; to start recording them, run: ios cluster upgrade");
    }
    if end.is_limited {
        notice("older changes may follow; raise --limit to see them");
    } else if query.first < end.oldest {
        notice(format_args!("the history before revision {} is compacted", end.oldest));
    }
    Ok(if is_empty { Exit::False } else { Exit::Ok })
}

pub(super) fn time_text(time: UnixTime) -> String {
    if time.is_known() { time.to_string() } else { "-".to_owned() }
}

fn row(
    &StampedEvent { event, stamp: Stamp { time, author }, value_len, .. }: &StampedEvent<'_>,
    format: Format,
) -> Vec<String> {
    let author = match author {
        Author::Client { user: Some(user), address: Some(address), program } if format == Format::Wide => {
            format!("{user} at {address} {:?}", program.unwrap_or_default())
        }
        _ => author.to_string(),
    };
    let change = match event.pair.metadata.version {
        _ if event.deleted => "delete",
        1 => "create",
        _ => "update",
    };
    let [key, mut value] = [event.pair.key, event.pair.value].map(cell);
    if event.pair.value.len() < value_len as usize {
        value += &format!("... ({value_len} bytes)");
    }
    vec![event.revision.to_string(), time_text(time), author, change.to_owned(), key, value]
}

/// The JSON object that `ios watch` prints for a change, plus the time and the author of the change.
pub(super) fn to_json(
    &StampedEvent { event, stamp: Stamp { time, author }, is_compacted, .. }: &StampedEvent<'_>,
) -> Value {
    let mut object = watch::json(&event);
    object["time"] = time.is_known().then(|| time.to_string()).into();
    object["author"] = match author {
        Author::Unknown => Value::Null,
        Author::LeaseExpiry => json!({"lease_expiry": true}),
        Author::Client { user, address, program } => {
            json!({"user": user, "address": address, "program": program, "verified": user.is_some()})
        }
    };
    if is_compacted {
        object["compacted"] = true.into();
    }
    object
}
