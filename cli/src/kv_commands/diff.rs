//! `ios diff`: the keys whose values differ between two states. The command reads only the changes between the two
//! states.

use super::{
    arguments::Diff,
    history::{read_pages, time_text, to_json},
};
use crate::{
    connection::Connection,
    exit::{CommandError, Exit},
    moment,
    options::{Format, Global},
    output::{cell, data, line, notice},
};
use iosdb_core::Revision;
use iosdb_store::{ChangeQuery, Codec, Cursor, ExecutionError, Keys, StampedEvent, encode_list};
use std::collections::BTreeMap;

pub fn run(connection: &mut Connection, global: &Global, arguments: &Diff) -> Result<Exit, CommandError> {
    let (from, to) = (arguments.from.revision(connection)?, moment::resolve(arguments.to, connection)?.map(Revision));
    if to.is_some_and(|to| to < from) {
        return Err(CommandError::new(Exit::Usage, "--from must be older than --to"));
    }
    let mut range_end = Vec::new();
    let keys = Keys::with_prefix(arguments.prefix.required(arguments.prefix_argument.as_ref())?, b"", &mut range_end);
    let (first, last) = (Revision(from.0.saturating_add(1)), to.unwrap_or(Revision(u64::MAX)));
    // Maps each key to one encoded event that sums up all changes of the key. This event is the last change, with
    // `previous` taken from the first change.
    let mut merged: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    let end = read_pages(connection, ChangeQuery { first, last, ..ChangeQuery::new(keys) }, |changes| {
        for mut change in changes.iter().copied() {
            let key = change.event.pair.key.to_vec();
            if let Some(earlier) = merged.get(&key) {
                change.event.previous = decode(earlier).event.previous;
            }
            let encoded = encode_list(&[change]);
            merged.insert(key, encoded);
        }
        Ok(())
    })?;
    if to.unwrap_or(from) > end.last {
        return Err(CommandError::new(
            Exit::NotDone,
            format!("not done: {}", ExecutionError::FutureRevision(end.last)),
        ));
    }
    let mut count = 0;
    for change @ StampedEvent { event, stamp, .. } in merged.values().map(|encoded| decode(encoded)) {
        let (old, new) = (event.previous.map(|pair| pair.value), (!event.deleted).then_some(event.pair.value));
        let verb = match (old, new) {
            _ if old == new => continue,
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "updated",
        };
        count += 1;
        if global.output == Some(Format::Json) {
            line(to_json(&change))?;
        } else {
            let (key, time) = (cell(event.pair.key), time_text(stamp.time));
            line(format_args!("{verb} {key}  revision {}  {time}  {}", event.revision, stamp.author))?;
            data(changed_lines(old, new).as_bytes())?;
        }
    }
    let keys = if count == 1 { "key differs" } else { "keys differ" };
    notice(format_args!("{count} {keys} between revisions {from} and {}", end.last));
    Ok(Exit::Ok)
}

fn decode(encoded: &[u8]) -> StampedEvent<'_> {
    StampedEvent::decode(&mut Cursor::new(encoded)).expect("this command has encoded the event itself")
}

/// Formats the old lines with `-` and the new lines with `+`. Leading and trailing lines that both values share are
/// left out.
fn changed_lines(old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let [old, new]: [Vec<&[u8]>; 2] =
        [old, new].map(|value| value.into_iter().flat_map(|value| value.split(|byte| *byte == b'\n')).collect());
    let head = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(old, new)| old == new).count();
    let mut lines = String::new();
    for (sign, value) in [('-', old), ('+', new)] {
        lines.extend(value[head..value.len() - tail].iter().map(|line| format!("{sign} {}\n", cell(line))));
    }
    lines
}
