//! Single commands: from their words to an operation.

use super::{Invalid, VERBS};
use crate::{Attach, Keys, List, Operation, Part, Put, Range, Transaction, codec::Item};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::str::FromStr;
use iosdb_core::{
    ids::{LeaseId, Revision},
    units::duration_or_seconds,
};

/// A word of a command.
pub(super) struct Word<'l> {
    pub bytes: Cow<'l, [u8]>,
    /// Whether it is always data, and never the name of an option.
    pub is_quoted: bool,
}

/// Other names of commands, as in `etcdctl`, `redis-cli` and shells. `ios` has the same ones.
const ALIASES: [(&[u8], &[u8]); 5] =
    [(b"set", b"put"), (b"del", b"delete"), (b"rm", b"delete"), (b"list", b"ls"), (b"compaction", b"compact")];

/// The name by which a command is listed. Case does not count.
fn canonical(name: &[u8]) -> &[u8] {
    let names = VERBS.iter().filter_map(|verb| verb.name.split(' ').next()).map(str::as_bytes);
    let mut all = names.map(|name| (name, name)).chain(ALIASES);
    all.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or(name, |(_, meaning)| meaning)
}

/// The options of a command, with their defaults.
struct Options {
    /// Whether the key stands for all keys that begin with it.
    is_prefix: bool,
    at: Revision,
    limit: u32,
    part: Part,
    lease: Attach,
    is_sequential: bool,
}

/// Whether a command takes this word as an option, if it is not in quotes.
pub fn is_option(command: &[u8], word: &[u8]) -> bool {
    let known: &[&[u8]] = match canonical(command) {
        b"get" | b"ls" => &[b"--prefix", b"--at", b"--rev", b"--limit", b"--keys-only"],
        b"count" => &[b"--prefix", b"--at", b"--rev"],
        b"delete" => &[b"--prefix", b"--limit"],
        b"put" | b"update" => &[b"--lease", b"--sequential"],
        _ => &[],
    };
    known.contains(&split_option(word).0)
}

/// The name of an option, and its value if it is written as `--name=value`.
fn split_option(word: &[u8]) -> (&[u8], Option<&[u8]>) {
    word.iter().position(|byte| *byte == b'=').map_or((word, None), |at| (&word[..at], Some(&word[at + 1..])))
}

impl Options {
    /// Separates the words after a command into options and arguments.
    fn take<'w>(command: &[u8], words: &'w [Word<'_>]) -> Result<(Self, Vec<&'w [u8]>), Invalid> {
        let mut options = Options {
            is_prefix: false,
            at: Revision(0),
            limit: u32::MAX,
            part: Part::Entries,
            lease: Attach::To(LeaseId::NONE),
            is_sequential: false,
        };
        let (mut words, mut arguments) = (words.iter(), Vec::new());
        while let Some(word) = words.next() {
            if word.is_quoted || !is_option(command, &word.bytes) {
                arguments.push(&*word.bytes);
                continue;
            }
            let (name, attached) = split_option(&word.bytes);
            let shown = name.escape_ascii();
            let mut value = || {
                attached.or_else(|| words.next().map(|word| &*word.bytes)).ok_or_else(|| {
                    Invalid(format!("{shown} needs a word after it; write \"{shown}\" with quotes if it is data"))
                })
            };
            match name {
                b"--prefix" => {
                    options.is_prefix = true;
                    arguments.extend(attached);
                }
                b"--at" | b"--rev" => options.at = Revision(number(value()?)?),
                b"--limit" => options.limit = number(value()?)?,
                b"--lease" => {
                    let id = value()?;
                    options.lease = if id == b"keep" { Attach::Keep } else { Attach::To(lease(id)?) };
                }
                _ if attached.is_some() => return Err(Invalid(format!("{shown} takes no value"))),
                b"--keys-only" => options.part = Part::Keys,
                _ => options.is_sequential = true,
            }
        }
        Ok((options, arguments))
    }
}

/// Appends the operation of one command to a request.
pub(super) fn push_command(request: &mut Vec<u8>, words: &[Word<'_>]) -> Result<(), Invalid> {
    let Some((name, arguments)) = words.split_first() else {
        return Err(Invalid("there is no command where one is expected".to_string()));
    };
    let name = canonical(&name.bytes);
    let (options, arguments) = Options::take(name, arguments)?;
    let Options { is_prefix, at, limit, part, lease: attach, is_sequential } = options;
    let mut end = Vec::new();
    let mut push = |operation: Operation<'_>| operation.encode(request);
    match (name, &arguments[..], is_prefix) {
        (b"get", &[key], false) if (limit, part) == (u32::MAX, Part::Entries) => {
            push(Operation::Range(Range { at, ..Range::new(Keys::One(key)) }));
        }
        (b"get", &[_], false) => return Err(Invalid("--limit and --keys-only belong to get --prefix".to_string())),
        (b"get", &[prefix], true) | (b"ls", &[prefix], _) => {
            push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::with_prefix(prefix, b"", &mut end)) }));
        }
        (b"print" | b"ls", &[], _) => push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::ALL) })),
        (b"count", &[], _) | (b"count", &[_], true) => {
            let keys = Keys::with_prefix(arguments.first().copied().unwrap_or_default(), b"", &mut end);
            push(Operation::Range(Range { at, part: Part::Count, ..Range::new(keys) }));
        }
        (b"exists", &[key], false) => push(Operation::count(Keys::One(key))),
        (b"update" | b"put", &[prefix, value], false) if is_sequential => match attach {
            Attach::To(lease) => push(Operation::PutSequential { prefix, value, lease }),
            Attach::Keep => return Err(Invalid("a new key has no lease to keep".to_string())),
        },
        (b"update" | b"put", &[key, value], false) => {
            push(Operation::Put(Put { key, value: Some(value), lease: attach, previous: false }));
        }
        (b"delete", &[key], false) => push(Operation::Delete { keys: Keys::One(key), limit, previous: false }),
        (b"delete", &[] | &[b""], true) => {
            return Err(Invalid("an empty prefix matches every key; to delete all keys: ios delete --all".to_string()));
        }
        (b"delete", &[prefix], true) => {
            push(Operation::Delete { keys: Keys::with_prefix(prefix, b"", &mut end), limit, previous: false });
        }
        (b"cas", &[key, old, value], false) => push(Transaction::compare_and_set(key, Some(old), value).operation()),
        (b"incr", &[key], false) => push(Operation::Increment { key, by: 1 }),
        (b"incr", &[key, by], false) => push(Operation::Increment { key, by: number(by)? }),
        (b"lease", arguments, false) => push_lease(request, arguments)?,
        (b"compact", &[revision], false) => push(Operation::Compact { revision: Revision(number(revision)?) }),
        (_, _, true) => return Err(Invalid(format!("--prefix takes one word, not {}", arguments.len()))),
        _ => return Err(misused(&String::from_utf8_lossy(name), arguments.len())),
    }
    Ok(())
}

/// Appends the operation of a command that begins with `lease`.
fn push_lease(request: &mut Vec<u8>, arguments: &[&[u8]]) -> Result<(), Invalid> {
    match *arguments {
        [b"grant", ttl] => {
            let ttl = duration_or_seconds(&String::from_utf8_lossy(ttl))
                .map_err(|error| Invalid(format!("\"{}\": {error}", ttl.escape_ascii())))?;
            Operation::Grant { lease: LeaseId::NONE, ttl }.encode(request);
        }
        [b"refresh", id] => {
            let mut leases = Vec::new();
            lease(id)?.encode(&mut leases);
            Operation::Refresh { leases: List::new(&leases) }.encode(request);
        }
        [b"revoke", id] => Operation::Revoke { lease: lease(id)? }.encode(request),
        [b"show" | b"timetolive", id] => Operation::ShowLease { lease: lease(id)?, keys: true }.encode(request),
        [b"ls" | b"list"] => Operation::Leases { from: LeaseId::NONE }.encode(request),
        [] => return Err(misused("lease", 0)),
        [verb, ..] => {
            return Err(misused(&format!("lease {}", String::from_utf8_lossy(verb)), arguments.len() - 1));
        }
    }
    Ok(())
}

/// A whole number.
pub(super) fn number<T: FromStr>(word: &[u8]) -> Result<T, Invalid> {
    parse(word, "not a whole number, or too large")
}

/// The id of a lease, as `lease grant` returns it.
pub(super) fn lease(word: &[u8]) -> Result<LeaseId, Invalid> {
    parse(word, "not the id of a lease")
}

fn parse<T: FromStr>(word: &[u8], problem: &str) -> Result<T, Invalid> {
    let parsed = str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    parsed.ok_or_else(|| Invalid(format!("\"{}\" is {problem}", word.escape_ascii())))
}

/// The error for a command that cannot be parsed, with advice.
fn misused(name: &str, given: usize) -> Invalid {
    let Some(verb) = VERBS.iter().find(|verb| verb.name == name) else {
        let names: Vec<&str> = VERBS.iter().map(|verb| verb.name).collect();
        return Invalid(format!("there is no {name:?}; the commands are {}", names.join(", ")));
    };
    let taken = verb.arguments.split_whitespace().count();
    if taken == 0 {
        return Invalid(format!("{name} takes no words after it"));
    }
    let hint = if given > taken { "put a word with spaces in quotes" } else { "an empty word is written \"\"" };
    let words = if taken == 1 { "word" } else { "words" };
    Invalid(format!("{name} takes {taken} {words}, {}, not {given}; {hint}", verb.arguments))
}
