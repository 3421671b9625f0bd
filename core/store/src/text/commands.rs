//! Single commands: their help text, how their tokens become an operation, and how the result is formatted.

use super::InvalidCommand;
use crate::{
    Keys, List, Operation, OperationReply, Pair, Part, Put, PutLease, Range, RangeResult, Transaction, codec::Codec,
};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::str::FromStr;
use iosdb_core::{LeaseId, Nanos, Revision, units::duration_or_seconds};

/// A text command, for help and completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandInfo {
    /// The first word of the command.
    pub name: &'static str,
    /// Its arguments, such as `[key] [value]`.
    pub arguments: &'static str,
    /// The help text for users.
    pub description: &'static str,
}

/// The commands, in the order in which the interactive client lists them.
pub const COMMANDS: &[CommandInfo] = &[
    CommandInfo { name: "get", arguments: "[key]", description: "to return the value of a given key" },
    CommandInfo { name: "exists", arguments: "[key]", description: "to test if a given key is present" },
    CommandInfo {
        name: "update",
        arguments: "[key] [value]",
        description: "to set the value of a given key, if key already exists then overwrite",
    },
    CommandInfo { name: "delete", arguments: "[key]", description: "to remove a key value pair if present" },
    CommandInfo { name: "count", arguments: "", description: "to return the number of keys" },
    CommandInfo { name: "print", arguments: "", description: "to return all key value pairs" },
    CommandInfo { name: "put", arguments: "[key] [value]", description: "the same as update" },
    CommandInfo {
        name: "cas",
        arguments: "[key] [old] [new]",
        description: "to set a given key to [new] if its current value is [old]",
    },
    CommandInfo {
        name: "incr",
        arguments: "[key]",
        description: "to increase a numeric value by 1, or by an amount given after the key",
    },
    CommandInfo {
        name: "ls",
        arguments: "[prefix]",
        description: "to return the pairs whose key has the prefix, or all pairs if no prefix is given",
    },
    CommandInfo {
        name: "lease grant",
        arguments: "[ttl]",
        description: "to create a lease with a time to live such as 10s, and return its id",
    },
    CommandInfo { name: "lease refresh", arguments: "[id]", description: "to reset the time to live of a lease" },
    CommandInfo { name: "lease revoke", arguments: "[id]", description: "to end a lease and delete its keys" },
    CommandInfo {
        name: "lease show",
        arguments: "[id]",
        description: "to return the remaining time and the keys of a lease",
    },
    CommandInfo { name: "lease ls", arguments: "", description: "to return the ids of all leases" },
    CommandInfo { name: "compact", arguments: "[revision]", description: "to discard the history before a revision" },
];

/// A word of a command, after its quotes and escapes are removed.
pub(super) struct Token<'l> {
    pub bytes: Cow<'l, [u8]>,
    /// Whether the word was quoted. A quoted word is always data, never the name of an option.
    pub is_quoted: bool,
}

/// Aliases of commands, as in `etcdctl`, `redis-cli` and shells. The `ios` command line has the same aliases.
const ALIASES: [(&[u8], &[u8]); 5] =
    [(b"set", b"put"), (b"del", b"delete"), (b"rm", b"delete"), (b"list", b"ls"), (b"compaction", b"compact")];

/// Resolves a command name or alias to the name in [`COMMANDS`]. The lookup is case-insensitive.
fn canonical_name(name: &[u8]) -> &[u8] {
    let names = COMMANDS.iter().filter_map(|command| command.name.split(' ').next()).map(str::as_bytes);
    let mut all = names.map(|name| (name, name)).chain(ALIASES);
    all.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or(name, |(_, resolved)| resolved)
}

/// The options of a command. An option that was not given has its default value.
struct Options {
    /// Whether the key stands for all keys that begin with it.
    is_prefix: bool,
    /// The revision at which to read, from `--at` or `--rev`. Zero means the current revision.
    at: Revision,
    limit: u32,
    part: Part,
    lease: PutLease,
    is_sequential: bool,
}

/// Whether `text`, when unquoted, is an option of `command`.
pub fn is_option(command: &[u8], text: &[u8]) -> bool {
    let known: &[&[u8]] = match canonical_name(command) {
        b"get" | b"ls" => &[b"--prefix", b"--at", b"--rev", b"--limit", b"--keys-only"],
        b"count" => &[b"--prefix", b"--at", b"--rev"],
        b"delete" => &[b"--prefix", b"--limit"],
        b"put" | b"update" => &[b"--lease", b"--sequential"],
        _ => &[],
    };
    known.contains(&split_option(text).0)
}

/// The name of an option, and its value if it is written as `--name=value`.
fn split_option(text: &[u8]) -> (&[u8], Option<&[u8]>) {
    text.iter()
        .position(|byte| *byte == b'=')
        .map_or((text, None), |offset| (&text[..offset], Some(&text[offset + 1..])))
}

impl Options {
    /// Separates the tokens after a command's name into options and arguments.
    fn parse<'w>(command: &[u8], tokens: &'w [Token<'_>]) -> Result<(Self, Vec<&'w [u8]>), InvalidCommand> {
        let mut options = Options {
            is_prefix: false,
            at: Revision(0),
            limit: u32::MAX,
            part: Part::Entries,
            lease: PutLease::To(LeaseId::NONE),
            is_sequential: false,
        };
        let mut tokens = tokens.iter();
        let mut arguments = Vec::new();
        while let Some(token) = tokens.next() {
            if token.is_quoted || !is_option(command, &token.bytes) {
                arguments.push(&*token.bytes);
                continue;
            }
            let (name, inline_value) = split_option(&token.bytes);
            let escaped_name = name.escape_ascii();
            let mut value = || {
                inline_value.or_else(|| tokens.next().map(|token| &*token.bytes)).ok_or_else(|| {
                    InvalidCommand(format!(
                        "{escaped_name} needs a word after it; write \"{escaped_name}\" with quotes if it is data"
                    ))
                })
            };
            match name {
                b"--prefix" => {
                    options.is_prefix = true;
                    arguments.extend(inline_value);
                }
                b"--at" | b"--rev" => options.at = Revision(parse_number(value()?)?),
                b"--limit" => options.limit = parse_number(value()?)?,
                b"--lease" => {
                    let id = value()?;
                    options.lease = if id == b"keep" { PutLease::Keep } else { PutLease::To(parse_lease_id(id)?) };
                }
                _ if inline_value.is_some() => return Err(InvalidCommand(format!("{escaped_name} takes no value"))),
                b"--keys-only" => options.part = Part::Keys,
                _ => options.is_sequential = true,
            }
        }
        Ok((options, arguments))
    }
}

/// Appends the operation of one command to a request.
pub(super) fn push_command(request: &mut Vec<u8>, tokens: &[Token<'_>]) -> Result<(), InvalidCommand> {
    let Some((name, arguments)) = tokens.split_first() else {
        return Err(InvalidCommand("there is no command where one is expected".to_string()));
    };
    let name = canonical_name(&name.bytes);
    let (options, arguments) = Options::parse(name, arguments)?;
    let Options { is_prefix, at, limit, part, lease: put_lease, is_sequential } = options;
    let mut end = Vec::new();
    let mut push = |operation: Operation<'_>| operation.encode(request);
    match (name, &arguments[..], is_prefix) {
        (b"get", &[key], false) if (limit, part) == (u32::MAX, Part::Entries) => {
            push(Operation::Range(Range { at, ..Range::new(Keys::One(key)) }));
        }
        (b"get", &[_], false) => {
            return Err(InvalidCommand("--limit and --keys-only require get --prefix".to_string()));
        }
        (b"get", &[prefix], true) | (b"ls", &[prefix], _) => {
            push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::with_prefix(prefix, b"", &mut end)) }));
        }
        (b"print" | b"ls", &[], _) => push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::ALL) })),
        (b"count", &[], _) | (b"count", &[_], true) => {
            let keys = Keys::with_prefix(arguments.first().copied().unwrap_or_default(), b"", &mut end);
            push(Operation::Range(Range { at, part: Part::Count, ..Range::new(keys) }));
        }
        (b"exists", &[key], false) => push(Operation::count(Keys::One(key))),
        (b"update" | b"put", &[prefix, value], false) if is_sequential => match put_lease {
            PutLease::To(lease) => push(Operation::PutSequential { prefix, value, lease }),
            PutLease::Keep => return Err(InvalidCommand("a new key has no lease to keep".to_string())),
        },
        (b"update" | b"put", &[key, value], false) => {
            push(Operation::Put(Put { key, value: Some(value), lease: put_lease, previous: false }));
        }
        (b"delete", &[key], false) => push(Operation::Delete { keys: Keys::One(key), limit, previous: false }),
        (b"delete", &[] | &[b""], true) => {
            return Err(InvalidCommand(
                "an empty prefix matches every key; to delete all keys: ios delete --all".to_string(),
            ));
        }
        (b"delete", &[prefix], true) => {
            push(Operation::Delete { keys: Keys::with_prefix(prefix, b"", &mut end), limit, previous: false });
        }
        (b"cas", &[key, old, value], false) => push(Transaction::compare_and_set(key, Some(old), value).operation()),
        (b"incr", &[key], false) => push(Operation::Increment { key, by: 1 }),
        (b"incr", &[key, delta], false) => push(Operation::Increment { key, by: parse_number(delta)? }),
        (b"lease", arguments, false) => push_lease(request, arguments)?,
        (b"compact", &[revision], false) => push(Operation::Compact { revision: Revision(parse_number(revision)?) }),
        (_, _, true) => return Err(InvalidCommand(format!("--prefix takes one word, not {}", arguments.len()))),
        _ => return Err(usage_error(&String::from_utf8_lossy(name), arguments.len())),
    }
    Ok(())
}

/// Appends the operation of a command that begins with `lease`.
fn push_lease(request: &mut Vec<u8>, arguments: &[&[u8]]) -> Result<(), InvalidCommand> {
    match *arguments {
        [b"grant", ttl] => {
            let ttl = duration_or_seconds(&String::from_utf8_lossy(ttl))
                .map_err(|error| InvalidCommand(format!("\"{}\": {error}", ttl.escape_ascii())))?;
            Operation::Grant { lease: LeaseId::NONE, ttl }.encode(request);
        }
        [b"refresh", id] => {
            let mut leases = Vec::new();
            parse_lease_id(id)?.encode(&mut leases);
            Operation::Refresh { leases: List::new(&leases) }.encode(request);
        }
        [b"revoke", id] => Operation::Revoke { lease: parse_lease_id(id)? }.encode(request),
        [b"show" | b"timetolive", id] => {
            Operation::ShowLease { lease: parse_lease_id(id)?, keys: true }.encode(request)
        }
        [b"ls" | b"list"] => Operation::Leases { from: LeaseId::NONE }.encode(request),
        [] => return Err(usage_error("lease", 0)),
        [subcommand, ..] => {
            return Err(usage_error(&format!("lease {}", String::from_utf8_lossy(subcommand)), arguments.len() - 1));
        }
    }
    Ok(())
}

/// Parses a whole number.
pub(super) fn parse_number<T: FromStr>(text: &[u8]) -> Result<T, InvalidCommand> {
    parse(text, "not a whole number, or too large")
}

/// Parses the id of a lease, in the form in which `lease grant` returns it.
pub(super) fn parse_lease_id(text: &[u8]) -> Result<LeaseId, InvalidCommand> {
    parse(text, "not the id of a lease")
}

fn parse<T: FromStr>(text: &[u8], problem: &str) -> Result<T, InvalidCommand> {
    let parsed = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| InvalidCommand(format!("\"{}\" is {problem}", text.escape_ascii())))
}

/// The error for a command that cannot be parsed, with a hint on how to fix it.
fn usage_error(name: &str, argument_count: usize) -> InvalidCommand {
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        let names: Vec<&str> = COMMANDS.iter().map(|command| command.name).collect();
        return InvalidCommand(format!("{name:?} is not a command; the commands are {}", names.join(", ")));
    };
    let expected = command.arguments.split_whitespace().count();
    if expected == 0 {
        return InvalidCommand(format!("{name} takes no words after it"));
    }
    let hint =
        if argument_count > expected { "quote any word that contains spaces" } else { "for an empty word, write \"\"" };
    let noun = if expected == 1 { "word" } else { "words" };
    InvalidCommand(format!("{name} takes {expected} {noun}, {}, not {argument_count}; {hint}", command.arguments))
}

/// Formats and joins the results of several operations. Clears `is_complete` if any result is incomplete.
pub(super) fn format_outcomes(
    operations: List<'_, Operation<'_>>,
    outcomes: &[OperationReply<'_>],
    is_complete: &mut bool,
) -> Vec<u8> {
    let paired = operations.into_iter().flatten().zip(outcomes);
    paired
        .map(|(operation, outcome)| format_outcome(&operation, outcome, is_complete))
        .collect::<Vec<_>>()
        .join(&b"; "[..])
}

fn format_outcome(operation: &Operation<'_>, outcome: &OperationReply<'_>, is_complete: &mut bool) -> Vec<u8> {
    match (operation, outcome) {
        (Operation::Range(range), OperationReply::Found(found)) => format_found(range, found, is_complete),
        (Operation::Delete { keys: Keys::Between(..) | Keys::From(_), .. }, OperationReply::Deleted(found)) => {
            found.count.to_string().into_bytes()
        }
        (_, OperationReply::Number(number)) => number.to_string().into_bytes(),
        (_, OperationReply::CreatedKey(key)) => key.to_vec(),
        (Operation::If { then, otherwise, .. }, OperationReply::Branch { succeeded, outcomes }) => {
            let text = succeeded.to_string().into_bytes();
            if is_compare_and_set(*otherwise) || outcomes.is_empty() {
                return text;
            }
            let branch = format_outcomes(if *succeeded { *then } else { *otherwise }, outcomes, is_complete);
            [&text, &b"; "[..], &branch].concat()
        }
        (_, OperationReply::Granted { lease, .. }) => lease.to_string().into_bytes(),
        (_, OperationReply::Refreshed(ttls)) => match ttls.items().next() {
            Some(Nanos::ZERO) | None => b"lease not found".to_vec(),
            Some(ttl) => ttl.to_string().into_bytes(),
        },
        (_, OperationReply::Lease { ttl, left, keys, rest, .. }) => {
            *is_complete &= rest.is_none();
            let text = format!("{} of {ttl} left", Nanos::millis(left.0 / 1_000_000)).into_bytes();
            let error = rest.map(|_| &b"error: more keys follow; `ios lease show` lists all"[..]);
            [&text[..]].into_iter().chain(keys.items()).chain(error).collect::<Vec<_>>().join(&b'\n')
        }
        (_, OperationReply::Leases { leases, more }) => {
            *is_complete &= !more;
            let error = if *more { "error: more leases follow; `ios lease ls` lists all" } else { "" };
            leases.items().flat_map(|lease| format!("{lease}\n").into_bytes()).chain(error.bytes()).collect()
        }
        // Deleting an absent key succeeds too.
        _ => b"OK".to_vec(),
    }
}

/// Whether a transaction was made by [`Transaction::compare_and_set`], judging by its else branch `otherwise`. The
/// result of such a transaction shows only whether the value was written.
fn is_compare_and_set(otherwise: List<'_, Operation<'_>>) -> bool {
    let is_keys_only_get =
        |operation| matches!(operation, Some(Operation::Range(Range { keys: Keys::One(_), part: Part::Keys, .. })));
    otherwise.into_iter().next().is_some_and(is_keys_only_get)
}

fn format_found(range: &Range<'_>, found: &RangeResult<'_>, is_complete: &mut bool) -> Vec<u8> {
    let is_truncated = found.more && found.count < u64::from(range.limit);
    *is_complete &= !is_truncated;
    let mut text = match (range.part, range.keys, found.first()) {
        (Part::Count, Keys::One(_), _) => return (found.count > 0).to_string().into_bytes(),
        (_, Keys::One(_), Some(pair)) => return pair.value.to_vec(),
        (_, Keys::One(_), None) if is_truncated => {
            return b"error: the value does not fit into this reply; read it separately".to_vec();
        }
        (_, Keys::One(_), None) => return b"key not found".to_vec(),
        (Part::Count, ..) if is_truncated => return b"error: too many keys for one reply; use `ios count`".to_vec(),
        (Part::Count, ..) => found.count.to_string().into_bytes(),
        (part, ..) => format_pairs(part, found),
    };
    if is_truncated {
        text.extend_from_slice(b"error: the remaining keys do not fit into this reply; use a longer prefix");
    }
    text
}

/// Formats pairs, or only their keys. Every line ends with a line break, including the last one.
pub(super) fn format_pairs(part: Part, found: &RangeResult<'_>) -> Vec<u8> {
    let line = |pair: Pair<'_>| match part {
        Part::Keys => [pair.key, b"\n"].concat(),
        _ => [pair.key, b", ", pair.value, b"\n"].concat(),
    };
    found.pairs.items().flat_map(line).collect()
}
