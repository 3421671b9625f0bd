//! Single commands: from their words to an operation.

use super::VERBS;
use crate::{
    ids::{LeaseId, Revision},
    service::{
        application::Invalid,
        store::{Attach, Keys, List, Operation, Part, Put, Range, Transaction, codec::Item},
    },
    units::duration_or_seconds,
};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::str::FromStr;

/// A word of a command.
pub(super) struct Word<'l> {
    pub bytes: Cow<'l, [u8]>,
    /// Whether it is always data, and never the name of an option.
    pub is_quoted: bool,
}

/// The options of a command, with their defaults.
struct Options<'w> {
    prefix: Option<&'w [u8]>,
    at: Revision,
    limit: u32,
    part: Part,
    lease: Attach,
    is_sequential: bool,
}

/// The names of the options that a command accepts.
fn options_of(command: &[u8]) -> &'static [&'static [u8]] {
    match command {
        b"get" | b"ls" => &[b"--prefix", b"--at", b"--limit", b"--keys-only"],
        b"count" => &[b"--prefix", b"--at"],
        b"delete" => &[b"--prefix", b"--limit"],
        b"put" | b"update" => &[b"--lease", b"--sequential"],
        _ => &[],
    }
}

impl<'w> Options<'w> {
    /// Takes the options out of the words after a command.
    fn take(command: &[u8], words: &mut Vec<&'w Word<'_>>) -> Result<Self, Invalid> {
        let mut options = Options {
            prefix: None,
            at: Revision(0),
            limit: u32::MAX,
            part: Part::Entries,
            lease: Attach::To(LeaseId::NONE),
            is_sequential: false,
        };
        let known = options_of(command);
        let is_option = |word: &&Word<'_>| !word.is_quoted && known.contains(&&*word.bytes);
        while let Some(position) = words.iter().position(is_option) {
            let name = words.remove(position);
            let mut value = || match words.get(position) {
                Some(_) => Ok(&*words.remove(position).bytes),
                None => {
                    let name = String::from_utf8_lossy(&name.bytes);
                    Err(Invalid(format!("{name} needs a word after it; write \"{name}\" with quotes if it is data")))
                }
            };
            match &*name.bytes {
                b"--prefix" => options.prefix = Some(value()?),
                b"--at" => options.at = Revision(number(value()?)?),
                b"--limit" => options.limit = number(value()?)?,
                b"--keys-only" => options.part = Part::Keys,
                b"--lease" => {
                    let id = value()?;
                    options.lease = if id == b"keep" { Attach::Keep } else { Attach::To(lease(id)?) };
                }
                _ => options.is_sequential = true,
            }
        }
        Ok(options)
    }
}

/// Appends the operation of one command to a request.
pub(super) fn push_command(request: &mut Vec<u8>, words: &[Word<'_>]) -> Result<(), Invalid> {
    let Some((name, arguments)) = words.split_first() else {
        return Err(Invalid("there is no command where one is expected".to_string()));
    };
    let mut arguments: Vec<&Word<'_>> = arguments.iter().collect();
    let options = Options::take(&name.bytes, &mut arguments)?;
    let arguments: Vec<&[u8]> = arguments.iter().map(|word| &*word.bytes).collect();
    let Options { prefix, at, limit, part, lease: attach, is_sequential } = options;
    let mut end = Vec::new();
    let mut push = |operation: Operation<'_>| operation.encode(request);
    match (&*name.bytes, &arguments[..], prefix) {
        (b"get", &[key], None) if (limit, part) == (u32::MAX, Part::Entries) => {
            push(Operation::Range(Range { at, ..Range::new(Keys::One(key)) }));
        }
        (b"get", &[_], None) => return Err(Invalid("--limit and --keys-only belong to get --prefix".to_string())),
        (b"get" | b"ls", &[], Some(prefix)) | (b"ls", &[prefix], None) => {
            push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::with_prefix(prefix, b"", &mut end)) }));
        }
        (b"print" | b"ls", &[], None) => push(Operation::Range(Range { at, limit, part, ..Range::new(Keys::ALL) })),
        (b"count", &[], prefix) => {
            let keys = Keys::with_prefix(prefix.unwrap_or_default(), b"", &mut end);
            push(Operation::Range(Range { at, part: Part::Count, ..Range::new(keys) }));
        }
        (b"exists", &[key], None) => push(Operation::count(Keys::One(key))),
        (b"update" | b"put", &[prefix, value], None) if is_sequential => match attach {
            Attach::To(lease) => push(Operation::PutSequential { prefix, value, lease }),
            Attach::Keep => return Err(Invalid("a new key has no lease to keep".to_string())),
        },
        (b"update" | b"put", &[key, value], None) => {
            push(Operation::Put(Put { key, value: Some(value), lease: attach, previous: false }));
        }
        (b"delete", &[key], None) => push(Operation::Delete { keys: Keys::One(key), limit, previous: false }),
        (b"delete", &[], Some(prefix)) => {
            push(Operation::Delete { keys: Keys::with_prefix(prefix, b"", &mut end), limit, previous: false });
        }
        (b"cas", &[key, old, value], None) => push(Transaction::compare_and_set(key, Some(old), value).operation()),
        (b"incr", &[key], None) => push(Operation::Increment { key, by: 1 }),
        (b"incr", &[key, by], None) => push(Operation::Increment { key, by: number(by)? }),
        (b"lease", arguments, None) => push_lease(request, arguments)?,
        (b"compact", &[revision], None) => push(Operation::Compact { revision: Revision(number(revision)?) }),
        _ => return Err(misused(&String::from_utf8_lossy(&name.bytes), arguments.len())),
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
        [b"show", id] => Operation::ShowLease { lease: lease(id)?, keys: true }.encode(request),
        [b"ls"] => Operation::Leases { from: LeaseId::NONE }.encode(request),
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
