//! `ios diff`: the keys whose values differ between two states. The command reads only the changes between the two
//! states.

use super::{
    arguments::Diff,
    history::{time_text, to_json},
};
use crate::{
    connection::point_in_time,
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_cell, print_bytes, print_line, print_notice},
};
use iosdb_client::{PastChange, Store};
use iosdb_core::Revision;
use iosdb_store::{ChangeQuery, ExecutionError, Keys};
use std::collections::BTreeMap;

pub fn run(store: &Store, global: &Global, arguments: &Diff) -> Result<Exit, CommandError> {
    let from = arguments.from.revision(store)?;
    let to = point_in_time::resolve_revision(arguments.to, store)?;
    if to.is_some_and(|to| to < from) {
        return Err(CommandError::new(Exit::Usage, "--from must be older than --to"));
    }
    let mut range_end = Vec::new();
    let keys = Keys::with_prefix(arguments.prefix.required(arguments.prefix_argument.as_ref())?, b"", &mut range_end);
    let first = Revision(from.0.saturating_add(1));
    let mut last = to.unwrap_or(Revision(u64::MAX));
    // The last change of each key, with `previous` taken from its first change.
    let mut merged: BTreeMap<Vec<u8>, PastChange> = BTreeMap::new();
    for page in store.changes(ChangeQuery { first, last, ..ChangeQuery::new(keys) }) {
        let page = page?;
        last = page.last;
        for mut past in page.changes {
            if let Some(earlier) = merged.remove(&past.change.key) {
                past.change.previous = earlier.change.previous;
            }
            merged.insert(past.change.key.clone(), past);
        }
    }
    if to.unwrap_or(from) > last {
        return Err(CommandError::new(Exit::NotDone, format!("not done: {}", ExecutionError::FutureRevision(last))));
    }
    let mut count = 0;
    for past @ PastChange { change, author, .. } in merged.values() {
        let [old, new] = [&change.previous, &change.value].map(|value| value.as_ref().map(AsRef::as_ref));
        let action = match (old, new) {
            _ if old == new => continue,
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "updated",
        };
        count += 1;
        if global.output == Some(Format::Json) {
            print_line(to_json(past))?;
        } else {
            let key = format_cell(&change.key);
            let time = time_text(past);
            print_line(format_args!("{action} {key}  revision {}  {time}  {author}", change.revision))?;
            print_bytes(changed_lines(old, new).as_bytes())?;
        }
    }
    let keys = if count == 1 { "key differs" } else { "keys differ" };
    print_notice(format_args!("{count} {keys} between revisions {from} and {last}"));
    Ok(Exit::Ok)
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
        lines.extend(value[head..value.len() - tail].iter().map(|line| format!("{sign} {}\n", format_cell(line))));
    }
    lines
}
