//! `ios du`: shows how much space each key prefix uses. It sends two paginated size queries, one for the keys and one
//! for their history, and adds up the results.

use super::{cell, format_size, is_json, table, with_bytes_field};
use crate::{
    connection::with_store,
    exit::{CommandError, Exit},
    options::Global,
    process::output::{print_bytes, print_line},
};
use iosdb_client::Store;
use iosdb_store::{
    LARGEST_KEYS_MAX, Measure, Operation, OperationReply, SizeQuery, SizeRow, encode_list, level_prefixes,
};
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap};

#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    bytes: u64,
    changes: u64,
    history_bytes: u64,
}

#[derive(Default)]
struct SizeTotals {
    total: Size,
    prefixes: BTreeMap<Vec<u8>, Size>,
    largest: Vec<(Vec<u8>, u64)>,
}

pub fn run(global: &Global, prefix: &[u8], depth: u8, rows_max: usize) -> Result<Exit, CommandError> {
    let mut sums = SizeTotals::default();
    let measures = [Measure::Keys { depth }, Measure::History { depth }];
    with_store(global, |store| measures.into_iter().try_for_each(|measure| sums.scan(store, prefix, measure)))?;
    let mut prefixes = Vec::from_iter(sums.prefixes);
    prefixes.sort_by_key(|(_, size)| Reverse(size.bytes + size.history_bytes));
    let shown = prefixes.iter().take(rows_max);
    let largest = sums.largest.iter();
    if is_json(global) {
        let prefixes: Value = shown.map(|(prefix, size)| with_bytes_field(size.to_json(), "prefix", prefix)).collect();
        let largest: Value =
            largest.map(|(key, bytes)| with_bytes_field(json!({"bytes": bytes}), "key", key)).collect();
        print_line(json!({"total": sums.total.to_json(), "prefixes": prefixes, "largest": largest}))?;
    } else {
        let rows = [sums.total.to_row(b"(total)")].into_iter().chain(shown.map(|(prefix, size)| size.to_row(prefix)));
        let prefixes = table(&["KEYS", "BYTES", "CHANGES", "HISTORY", "PREFIX"], rows, 1 + prefixes.len());
        let rows = largest.map(|(key, bytes)| vec![format_size(*bytes), cell(key)]);
        print_bytes(format!("{prefixes}\n{}", table(&["BYTES", "LARGEST KEYS"], rows, sums.largest.len())).as_bytes())?;
    }
    Ok(Exit::Ok)
}

impl SizeTotals {
    fn scan(&mut self, store: &Store, prefix: &[u8], measure: Measure<'_>) -> Result<(), CommandError> {
        let mut next = Some(Vec::new());
        while let Some(cursor) = next {
            let query = SizeQuery { prefix, measure, cursor: &cursor, limit: u32::MAX };
            let response = store.send(encode_list(&[Operation::Sizes(query)]))?;
            let OperationReply::Sizes(page) = response.outcome()? else {
                return Err(CommandError::new(Exit::Error, "invalid response: it does not match the request"));
            };
            for row in page.rows.items() {
                self.total.add(measure, row);
                for level in level_prefixes(row.name, prefix.len()) {
                    self.prefixes.entry(level.to_vec()).or_default().add(measure, row);
                }
            }
            self.largest.extend(page.largest.items().map(|row| (row.name.to_vec(), row.bytes)));
            self.largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
            self.largest.truncate(LARGEST_KEYS_MAX);
            next = page.cursor.map(<[u8]>::to_vec);
        }
        Ok(())
    }
}

impl Size {
    fn add(&mut self, measure: Measure<'_>, row: SizeRow<'_>) {
        let (count, bytes) = match measure {
            Measure::History { .. } => (&mut self.changes, &mut self.history_bytes),
            _ => (&mut self.keys, &mut self.bytes),
        };
        *count += row.count;
        *bytes += row.bytes;
    }

    fn to_row(self, name: &[u8]) -> Vec<String> {
        let Self { keys, bytes, changes, history_bytes } = self;
        vec![keys.to_string(), format_size(bytes), changes.to_string(), format_size(history_bytes), cell(name)]
    }

    fn to_json(self) -> Value {
        json!({"keys": self.keys, "bytes": self.bytes, "changes": self.changes, "history_bytes": self.history_bytes})
    }
}
