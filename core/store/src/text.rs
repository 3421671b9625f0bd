//! The store's text commands, the same in the interactive client, in pipes and over HTTP.
//!
//! ```text
//! update greeting hello; get greeting
//! update greeting "hello, world"
//! update user '{"name": "Ada"}'
//! ```
//! A line contains commands, separated by a semicolon and a space. They form one atomic request, and their results are
//! joined in the same way. If any command is malformed, none of the line is executed.
//!
//! # Transactions
//! ```text
//! if version(a) = 0 then put a 1 else get a
//! if value(owner) = me and modified(prefix config/) < 70 then put job done; delete owner
//! ```
//! ```text
//! if         "if" condition { "and" condition } "then" commands [ "else" commands ] [ "end" ]
//! condition  field "(" [ "prefix" ] key ")" relation value
//! field      value | version | created | modified | lease
//! relation   = | != | < | >
//! ```
//! A condition on a prefix must hold for every key that begins with it. A missing key has no value, and all its numbers
//! are 0. All conditions are evaluated before anything is written. `if` extends to the end of the line; `end` ends it
//! earlier. Its branches may hold further transactions, and `else` belongs to the nearest `if`.
//!
//! # Words
//! Words are separated by spaces. A word that starts with a quote ends with the next quote of the same kind, and may
//! contain any character. Within double quotes, a backslash escapes a quote or a backslash. Within single quotes it has
//! no special meaning. Quotes inside a word that starts with another character belong to the word, so `{"name":"Ada"}`
//! needs no quotes around it.
//!
//! A typing error must not become data. So some words are accepted only in quotes: the empty word, words that end with
//! a semicolon, words with invisible characters, such as a tab or a carriage return, and, within a transaction, `else`
//! and `end`.
//!
//! Options, such as `--prefix`, are typed as in the same commands of `ios`. In quotes they are data.
//! `set`, `del`, `rm` and `list` are other names of `put`, `delete` and `ls`.

mod commands;
mod parser;

use super::{Brief, Found, Keys, List, Operation, Outcome, Pair, Part, Range, Reply, Revision, paging, request};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use commands::Word;
pub use commands::is_option;
use core::fmt;
use iosdb_core::{service::Access, time::Span};

/// The error for a line that is not a command, with advice. Nothing in the line is executed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Invalid(pub String);

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invalid command: {}", self.0)
    }
}

impl core::error::Error for Invalid {}

/// A text command, for help and completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verb {
    /// The first word of the command.
    pub name: &'static str,
    /// Its arguments, such as `[key] [value]`.
    pub arguments: &'static str,
    /// A description for users.
    pub meaning: &'static str,
}

/// The first part of a result that is longer than one reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The text for users.
    pub text: Vec<u8>,
    /// The request for the rest, in the same state.
    pub next: Bytes,
}

/// The commands, in the order in which the interactive client lists them.
pub const VERBS: &[Verb] = &[
    Verb { name: "get", arguments: "[key]", meaning: "to return the value of a given key" },
    Verb { name: "exists", arguments: "[key]", meaning: "to test if a given key is present" },
    Verb {
        name: "update",
        arguments: "[key] [value]",
        meaning: "to set the value of a given key, if key already exists then overwrite",
    },
    Verb { name: "delete", arguments: "[key]", meaning: "to remove a key value pair if present" },
    Verb { name: "count", arguments: "", meaning: "to return the number of keys" },
    Verb { name: "print", arguments: "", meaning: "to return all key value pairs" },
    Verb { name: "put", arguments: "[key] [value]", meaning: "the same as update" },
    Verb {
        name: "cas",
        arguments: "[key] [old] [new]",
        meaning: "to set the value of a given key to new if it is old",
    },
    Verb {
        name: "incr",
        arguments: "[key]",
        meaning: "to add 1, or the number after the key, to a value that is a number",
    },
    Verb { name: "ls", arguments: "[prefix]", meaning: "to return the pairs whose key has the prefix, or all" },
    Verb { name: "lease grant", arguments: "[ttl]", meaning: "to create a lease, such as for 10s, and return its id" },
    Verb { name: "lease refresh", arguments: "[id]", meaning: "to start the time of a lease again" },
    Verb { name: "lease revoke", arguments: "[id]", meaning: "to end a lease and delete its keys" },
    Verb { name: "lease show", arguments: "[id]", meaning: "to return the time that is left, and the keys" },
    Verb { name: "lease ls", arguments: "", meaning: "to return the ids of all leases" },
    Verb { name: "compact", arguments: "[revision]", meaning: "to forget all states before a revision" },
];

/// Parses a line, with or without its line end, into a request, and tells whether it only reads.
pub fn parse_line(line: &str) -> Result<(Access, Bytes), Invalid> {
    let line = line.strip_suffix('\n').unwrap_or(line);
    let line = line.strip_suffix('\r').unwrap_or(line);
    let mut request = Vec::new();
    parser::parse(line, &mut request)?;
    finish(request)
}

/// Parses one command into a request, and tells whether it only reads. Its words are already separate and may contain
/// any bytes. None of them is an option.
pub fn parse_words(words: &[&[u8]]) -> Result<(Access, Bytes), Invalid> {
    let words: Vec<Word<'_>> = words.iter().map(|word| Word { bytes: Cow::Borrowed(*word), is_quoted: true }).collect();
    let mut request = Vec::new();
    commands::push_command(&mut request, &words)?;
    finish(request)
}

/// Splits a line with one command into words, by the same rules, for commands that are no requests.
pub fn words(line: &str) -> Result<Vec<Vec<u8>>, Invalid> {
    parser::words(line)
}

fn finish(request: Vec<u8>) -> Result<(Access, Bytes), Invalid> {
    let access = request::check(&request).map_err(|error| Invalid(error.to_string()))?;
    Ok((access, Bytes::from(request)))
}

/// Formats the reply to a request as text for users. A refusal, and a result that did not fit into the reply, are
/// returned as an error. Writes of the same request have taken effect in the second case.
pub fn format_reply(request: &[u8], reply: &[u8]) -> Result<Vec<u8>, Vec<u8>> {
    let outcomes = match Reply::decode(reply) {
        Ok(Reply::Outcomes(outcomes)) => outcomes,
        Ok(Reply::Refused(problem)) => return Err(format!("error: {problem}").into_bytes()),
        Ok(Reply::Brief(brief @ Brief::Done { .. })) => return Ok(brief.to_string().into_bytes()),
        Ok(Reply::Brief(brief)) => return Err(format!("error: {brief}").into_bytes()),
        Err(bad) => return Err(format!("error: {bad}").into_bytes()),
    };
    let mut is_whole = true;
    let text = format_outcomes(List::new(request), &outcomes, &mut is_whole);
    if is_whole { Ok(text) } else { Err(text) }
}

/// If a reply contains only the first part of a range: that part as text, and the request for the rest.
pub fn page(request: &[u8], revision: Revision, reply: &[u8]) -> Option<Page> {
    let next = paging::rest(request, revision, reply)?;
    let Some(Some(Operation::Range(range))) = List::new(request).into_iter().next() else { return None };
    let Ok(Reply::Outcomes(outcomes)) = Reply::decode(reply) else { return None };
    let [Outcome::Found(found)] = &outcomes[..] else { return None };
    Some(Page { text: format_pairs(range.part, found), next })
}

/// Joins the results of several operations. Clears `is_whole` if one of them is incomplete.
fn format_outcomes(operations: List<'_, Operation<'_>>, outcomes: &[Outcome<'_>], is_whole: &mut bool) -> Vec<u8> {
    let both = operations.into_iter().flatten().zip(outcomes);
    both.map(|(operation, outcome)| format_outcome(&operation, outcome, is_whole)).collect::<Vec<_>>().join(&b"; "[..])
}

fn format_outcome(operation: &Operation<'_>, outcome: &Outcome<'_>, is_whole: &mut bool) -> Vec<u8> {
    match (operation, outcome) {
        (Operation::Range(range), Outcome::Found(found)) => format_found(range, found, is_whole),
        (Operation::Delete { keys: Keys::Between(..) | Keys::From(_), .. }, Outcome::Deleted(found)) => {
            found.count.to_string().into_bytes()
        }
        (_, Outcome::Number(number)) => number.to_string().into_bytes(),
        (_, Outcome::Named(key)) => key.to_vec(),
        (Operation::If { then, otherwise, .. }, Outcome::Branch { held, outcomes }) => {
            let text = held.to_string().into_bytes();
            if is_compare_and_set(*otherwise) || outcomes.is_empty() {
                return text;
            }
            let branch = format_outcomes(if *held { *then } else { *otherwise }, outcomes, is_whole);
            [&text, &b"; "[..], &branch].concat()
        }
        (_, Outcome::Granted { lease, .. }) => lease.to_string().into_bytes(),
        (_, Outcome::Refreshed(ttls)) => match ttls.items().next() {
            Some(Span::ZERO) | None => b"lease not found".to_vec(),
            Some(ttl) => ttl.to_string().into_bytes(),
        },
        (_, Outcome::Lease { ttl, left, keys, .. }) => {
            let text = format!("{} of {ttl} left", Span::millis(left.0 / 1_000_000)).into_bytes();
            keys.items().fold(text, |text, key| [&text, &b"\n"[..], key].concat())
        }
        (_, Outcome::Leases { leases, more }) => {
            *is_whole &= !more;
            leases.items().flat_map(|lease| format!("{lease}\n").into_bytes()).collect()
        }
        // Deleting an absent key succeeds too.
        _ => b"OK".to_vec(),
    }
}

/// Whether this is the second branch of [`Transaction::compare_and_set`](super::Transaction::compare_and_set). Its
/// result is only whether the value was written.
fn is_compare_and_set(otherwise: List<'_, Operation<'_>>) -> bool {
    let is_key =
        |operation| matches!(operation, Some(Operation::Range(Range { keys: Keys::One(_), part: Part::Keys, .. })));
    otherwise.into_iter().next().is_some_and(is_key)
}

fn format_found(range: &Range<'_>, found: &Found<'_>, is_whole: &mut bool) -> Vec<u8> {
    let is_cut = found.more && found.count < u64::from(range.limit);
    *is_whole &= !is_cut;
    let mut text = match (range.part, range.keys, found.first()) {
        (Part::Count, Keys::One(_), _) => return (found.count > 0).to_string().into_bytes(),
        (_, Keys::One(_), Some(pair)) => return pair.value.to_vec(),
        (_, Keys::One(_), None) if is_cut => {
            return b"error: the value does not fit into this reply; get it by itself".to_vec();
        }
        (_, Keys::One(_), None) => return b"key not found".to_vec(),
        (Part::Count, ..) => found.count.to_string().into_bytes(),
        (part, ..) => format_pairs(part, found),
    };
    if is_cut {
        text.extend_from_slice(b"error: there are more, which do not fit into this reply; name a longer prefix");
    }
    text
}

/// Each pair, or key, is followed by a line end, even the last one.
fn format_pairs(part: Part, found: &Found<'_>) -> Vec<u8> {
    let line = |pair: Pair<'_>| match part {
        Part::Keys => [pair.key, b"\n"].concat(),
        _ => [pair.key, b", ", pair.value, b"\n"].concat(),
    };
    found.pairs.items().flat_map(line).collect()
}

#[cfg(test)]
mod tests;
