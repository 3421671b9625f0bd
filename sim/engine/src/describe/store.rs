//! Formats requests and replies of the store in the syntax of its [text commands](iosdb_store::text). Operations and
//! options that this syntax lacks are written in the same style.

use super::{duration, fields::command, joined, quoted, shortened, summarize, transaction};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{Compare, Keys, List, Operation, Part, Put, PutLease, Range, Relation, Target, text::format_reply};

/// Keys and values with more characters than this are truncated.
const DATA_CHARS_MAX: usize = 40;

pub fn request_text(request: &[u8]) -> String {
    format_operations(List::new(request))
}

/// Formats a reply as the interactive client prints it, but on one line.
pub fn reply_text(request: &[u8], reply: &[u8]) -> String {
    let (Ok(text) | Err(text)) = format_reply(request, reply);
    let escaped = |line: &[u8]| line.escape_ascii().to_string().replace("\\\"", "\"").replace("\\'", "'");
    let text = joined(text.split(|byte| *byte == b'\n').map(escaped), " | ");
    if text.is_empty() { "nothing".into() } else { text }
}

fn format_data(bytes: &[u8]) -> String {
    quoted(&shortened(&bytes.escape_ascii().to_string(), DATA_CHARS_MAX))
}

fn format_operations(list: List<'_, Operation<'_>>) -> String {
    joined(list.into_iter().map_while(|decoded| decoded).map(format_operation), "; ")
}

fn format_option(is_set: bool, text: impl std::fmt::Display) -> String {
    if is_set { format!(" --{text}") } else { String::new() }
}

fn format_operation(operation: Operation<'_>) -> String {
    let with_lease = |lease| format_option(lease != LeaseId::NONE, format!("lease {lease}"));
    match operation {
        Operation::Range(request) => format_range(request),
        Operation::Put(Put { key, value, lease, previous }) => {
            let lease = if let PutLease::To(lease) = lease { with_lease(lease) } else { " --lease keep".into() };
            let value = value.map_or("--keep-value".into(), format_data);
            format!("put {} {value}{lease}{}", format_data(key), format_option(previous, "previous"))
        }
        Operation::Delete { keys, limit, previous } => {
            let limit = format_option(limit != u32::MAX, format!("limit {limit}"));
            format!("delete {}{limit}{}", format_key_range(keys, "--"), format_option(previous, "previous"))
        }
        Operation::Increment { key, by } => format!("incr {} {by}", format_data(key)),
        Operation::PutSequential { prefix, value, lease } => {
            format!("put {} {} --sequential{}", format_data(prefix), format_data(value), with_lease(lease))
        }
        Operation::If { compares, then, otherwise } => {
            let conditions = joined(compares.into_iter().map_while(|decoded| decoded).map(format_condition), " and ");
            transaction(&conditions, &format_operations(then), &format_operations(otherwise))
        }
        Operation::Grant { lease, ttl } => format!("lease grant {}{}", duration(ttl.0), with_lease(lease)),
        Operation::Refresh { leases } => {
            format!("lease refresh {}", joined(leases.items().map(|lease| lease.to_string()), " "))
        }
        Operation::Revoke { lease } => format!("lease revoke {lease}"),
        Operation::ShowLease { lease, .. } => format!("lease show {lease}"),
        Operation::Leases { from } => {
            format!("lease ls{}", format_option(from != LeaseId::NONE, format!("from {from}")))
        }
        Operation::Compact { revision } => format!("compact {revision}"),
        other => command(&other),
    }
}

fn format_range(Range { keys, at, limit, order, part, modified, created, continuation }: Range<'_>) -> String {
    let default_range = Range::new(keys);
    [
        format!("{} {}", if part == Part::Count { "count" } else { "get" }, format_key_range(keys, "--")),
        format_option(at != Revision(0), format!("at {at}")),
        format_option(limit != default_range.limit, format!("limit {limit}")),
        format_option(part == Part::Keys, "keys-only"),
        format_option(order.by != default_range.order.by, format!("sort-by {}", summarize(&order.by))),
        format_option(order.descending, "descending"),
        format_option(modified != default_range.modified, format!("modified {}..{}", modified.0, modified.1)),
        format_option(created != default_range.created, format!("created {}..{}", created.0, created.1)),
        format_option(continuation.is_some(), "continue"),
    ]
    .concat()
}

/// Formats a range of keys. `dashes` precedes the keyword `prefix`: it is `--` in a command, and empty in a condition.
fn format_key_range(keys: Keys<'_>, dashes: &str) -> String {
    match keys {
        Keys::One(key) => format_data(key),
        _ if keys == Keys::with_prefix(keys.first(), b"", &mut Vec::new()) => {
            format!("{dashes}prefix {}", format_data(keys.first()))
        }
        Keys::Between(from, to) => format!("{}..{}", format_data(from), format_data(to)),
        Keys::From(from) => format!("{}..", format_data(from)),
    }
}

fn format_condition(Compare { keys, relation, target }: Compare<'_>) -> String {
    let (field, operand) = match target {
        Target::Value(value) => ("value", format_data(value)),
        Target::Version(version) => ("version", version.to_string()),
        Target::Created(revision) => ("created", revision.to_string()),
        Target::Modified(revision) => ("modified", revision.to_string()),
        Target::Changed(revision) => ("changed", revision.to_string()),
        Target::Lease(lease) => ("lease", lease.to_string()),
    };
    let relation = match relation {
        Relation::Equal => "=",
        Relation::NotEqual => "!=",
        Relation::Less => "<",
        Relation::Greater => ">",
    };
    format!("{field}({}) {relation} {operand}", format_key_range(keys, ""))
}
