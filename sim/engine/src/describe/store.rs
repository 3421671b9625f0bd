//! Requests and replies of the store in the words of its [text commands](iosdb_store::text). What those cannot say is
//! written in their style.

use super::{duration, fields::command, joined, quoted, shortened, summarize, transaction};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{Compare, Keys, List, Operation, Part, Put, PutLease, Range, Relation, Target, text::format_reply};

/// Longer keys and values are cut.
const WORD_CHARS_MAX: usize = 40;

pub fn request_text(request: &[u8]) -> String {
    operations(List::new(request))
}

/// What the interactive client prints, on one line.
pub fn reply_text(request: &[u8], reply: &[u8]) -> String {
    let (Ok(text) | Err(text)) = format_reply(request, reply);
    let escaped = |line: &[u8]| line.escape_ascii().to_string().replace("\\\"", "\"").replace("\\'", "'");
    let text = joined(text.split(|byte| *byte == b'\n').map(escaped), " | ");
    if text.is_empty() { "nothing".into() } else { text }
}

fn word(bytes: &[u8]) -> String {
    quoted(&shortened(&bytes.escape_ascii().to_string(), WORD_CHARS_MAX))
}

fn operations(list: List<'_, Operation<'_>>) -> String {
    joined(list.into_iter().map_while(|it| it).map(operation), "; ")
}

fn option(is_set: bool, text: impl std::fmt::Display) -> String {
    if is_set { format!(" --{text}") } else { String::new() }
}

fn operation(operation: Operation<'_>) -> String {
    let with_lease = |lease| option(lease != LeaseId::NONE, format!("lease {lease}"));
    match operation {
        Operation::Range(it) => range(it),
        Operation::Put(Put { key, value, lease, previous }) => {
            let lease = if let PutLease::To(lease) = lease { with_lease(lease) } else { " --lease keep".into() };
            let value = value.map_or("--keep-value".into(), word);
            format!("put {} {value}{lease}{}", word(key), option(previous, "previous"))
        }
        Operation::Delete { keys, limit, previous } => {
            let limit = option(limit != u32::MAX, format!("limit {limit}"));
            format!("delete {}{limit}{}", interval(keys, "--"), option(previous, "previous"))
        }
        Operation::Increment { key, by } => format!("incr {} {by}", word(key)),
        Operation::PutSequential { prefix, value, lease } => {
            format!("put {} {} --sequential{}", word(prefix), word(value), with_lease(lease))
        }
        Operation::If { compares, then, otherwise } => {
            let conditions = joined(compares.into_iter().map_while(|it| it).map(condition), " and ");
            transaction(&conditions, &operations(then), &operations(otherwise))
        }
        Operation::Grant { lease, ttl } => format!("lease grant {}{}", duration(ttl.0), with_lease(lease)),
        Operation::Refresh { leases } => {
            format!("lease refresh {}", joined(leases.items().map(|lease| lease.to_string()), " "))
        }
        Operation::Revoke { lease } => format!("lease revoke {lease}"),
        Operation::ShowLease { lease, .. } => format!("lease show {lease}"),
        Operation::Leases { from } => format!("lease ls{}", option(from != LeaseId::NONE, format!("from {from}"))),
        Operation::Compact { revision } => format!("compact {revision}"),
        other => command(&other),
    }
}

fn range(Range { keys, at, limit, order, part, modified, created, continuation }: Range<'_>) -> String {
    let usual = Range::new(keys);
    [
        format!("{} {}", if part == Part::Count { "count" } else { "get" }, interval(keys, "--")),
        option(at != Revision(0), format!("at {at}")),
        option(limit != usual.limit, format!("limit {limit}")),
        option(part == Part::Keys, "keys-only"),
        option(order.by != usual.order.by, format!("sort-by {}", summarize(&order.by))),
        option(order.descending, "descending"),
        option(modified != usual.modified, format!("modified {}..{}", modified.0, modified.1)),
        option(created != usual.created, format!("created {}..{}", created.0, created.1)),
        option(continuation.is_some(), "continue"),
    ]
    .concat()
}

/// A command has `dashes` before the word `prefix`, and a condition has none.
fn interval(keys: Keys<'_>, dashes: &str) -> String {
    match keys {
        Keys::One(key) => word(key),
        _ if keys == Keys::with_prefix(keys.first(), b"", &mut Vec::new()) => {
            format!("{dashes}prefix {}", word(keys.first()))
        }
        Keys::Between(from, to) => format!("{}..{}", word(from), word(to)),
        Keys::From(from) => format!("{}..", word(from)),
    }
}

fn condition(Compare { keys, relation, target }: Compare<'_>) -> String {
    let (field, operand) = match target {
        Target::Value(value) => ("value", word(value)),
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
    format!("{field}({}) {relation} {operand}", interval(keys, ""))
}
