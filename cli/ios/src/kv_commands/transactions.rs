//! `ios txn`: runs one line of commands as one atomic request. The line has the syntax of the interactive client.

use super::{insert_bytes, insert_metadata, outcome_error, show_final_revision, show_revision};
use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
};
use iosdb_client::Store;
use iosdb_core::service::Access;
use iosdb_store::{List, OperationReply, Pair, text};
use serde_json::{Map, Value, json};

pub fn run(store: &Store, global: &Global, input_line: &str) -> Result<Exit, CommandError> {
    let (access, request) =
        text::parse_line(input_line).map_err(|invalid| CommandError::new(Exit::Usage, invalid.to_string()))?;
    if access == Access::Write && global.read.is_some() {
        return Err(CommandError::new(Exit::Usage, "--read applies only to transactions that write nothing"));
    }
    let response = store.send(request.clone())?;
    let outcomes = response.outcomes().map_err(outcome_error)?;
    match outcomes[..] {
        // The reply to a lease revocation does not say whether keys were deleted, so the revision is always shown.
        [OperationReply::Done] => show_final_revision(global, response.revision),
        _ => show_revision(global, response.revision, outcomes.iter().any(has_changed)),
    }
    let exit = if outcomes.iter().all(conditions_held) { Exit::Ok } else { Exit::False };
    if global.output == Some(Format::Json) {
        if iosdb_store::is_truncated(List::new(&request), &outcomes) {
            let message = "the results do not fit into one reply; read fewer keys in one transaction, or add --limit";
            return Err(CommandError::new(Exit::Error, message));
        }
        let results: Vec<Value> = outcomes.iter().map(result_to_json).collect();
        let object = json!({"operation": "transaction", "revision": response.revision.0, "results": results});
        return print_line(object).map(|()| exit);
    }
    let mut text = text::format_reply(&request, &response.reply)
        .map_err(|text| CommandError::new(Exit::Error, String::from_utf8_lossy(&text)))?;
    text.push(b'\n');
    if matches!(global.output, Some(Format::Table | Format::Wide)) {
        text = format_table(&["RESULT"], &[vec![String::from_utf8_lossy(&text).trim_end().to_owned()]]).into_bytes();
    }
    print_bytes(&text).map(|()| exit)
}

fn has_changed(outcome: &OperationReply<'_>) -> bool {
    match outcome {
        OperationReply::Written { .. } | OperationReply::Number(_) | OperationReply::CreatedKey(_) => true,
        OperationReply::Deleted(found) => found.count > 0,
        OperationReply::Branch { outcomes, .. } => outcomes.iter().any(has_changed),
        _ => false,
    }
}

/// Whether the conditions of a transaction held. True for other operations, which have no conditions.
fn conditions_held(outcome: &OperationReply<'_>) -> bool {
    !matches!(outcome, OperationReply::Branch { succeeded: false, .. })
}

/// The result of one operation as JSON.
fn result_to_json(outcome: &OperationReply<'_>) -> Value {
    match outcome {
        OperationReply::Found(found) => json!({
            "count": found.count,
            "pairs": found.pairs.items().map(pair_to_json).collect::<Vec<_>>(),
            "more": found.more,
        }),
        OperationReply::Written { .. } => json!({"written": true}),
        OperationReply::Deleted(found) => json!({"deleted": found.count}),
        OperationReply::Number(number) => json!({"value": number}),
        OperationReply::CreatedKey(key) => bytes_object("created_key", key),
        OperationReply::Branch { succeeded, outcomes } => {
            json!({"held": succeeded, "results": outcomes.iter().map(result_to_json).collect::<Vec<_>>()})
        }
        OperationReply::LeasePage(_) | OperationReply::UndoPlan(_) => json!({}),
        OperationReply::Granted { lease, ttl } => json!({"lease": lease.to_string(), "ttl_ns": ttl.0}),
        OperationReply::Refreshed(ttls) => json!({"ttls_ns": ttls.items().map(|ttl| ttl.0).collect::<Vec<_>>()}),
        OperationReply::Lease { lease, ttl, left, keys, rest } => {
            let keys: Vec<Value> = keys.items().map(|key| bytes_object("key", key)).collect();
            let more = rest.is_some();
            json!({"lease": lease.to_string(), "ttl_ns": ttl.0, "left_ns": left.0, "keys": keys, "more": more})
        }
        OperationReply::Leases { leases, more } => {
            json!({"leases": leases.items().map(|lease| lease.to_string()).collect::<Vec<_>>(), "more": more})
        }
        OperationReply::Done
        | OperationReply::Sizes(_)
        | OperationReply::Auth(_)
        | OperationReply::Stream(_)
        | OperationReply::Changes(_) => {
            json!({})
        }
    }
}

fn pair_to_json(pair: Pair<'_>) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", pair.key);
    insert_bytes(&mut object, "value", pair.value);
    insert_metadata(&mut object, pair.metadata);
    Value::Object(object)
}

/// A JSON object with one field that holds `bytes`, as text or in hexadecimal.
pub(super) fn bytes_object(name: &str, bytes: &[u8]) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, name, bytes);
    Value::Object(object)
}
