//! The store's text commands. They are the same in the interactive client, in pipes and over HTTP.
//!
//! ```text
//! update greeting hello; get greeting
//! update greeting "hello, world"
//! update user '{"name": "Ada"}'
//! ```
//! A line contains commands, separated by a semicolon and a space. They form one atomic request, and their results are
//! joined by the same separator. If any command is malformed, nothing in the line is executed.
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
//! A condition on a prefix must hold for every key that begins with it. A missing key has no value, and its other
//! fields are 0. All conditions are evaluated before anything is written. A transaction extends to its `end`, or to the
//! end of the line if it has no `end`. Its branches may contain nested transactions, and `else` belongs to the nearest
//! `if`.
//!
//! # Words
//! Words are separated by spaces. A word that starts with a quote ends with the next quote of the same kind, and may
//! contain any character. Within double quotes, a backslash escapes a quote or a backslash. Within single quotes a
//! backslash has no special meaning. In a word that does not start with a quote, quotes are ordinary characters. A word
//! that starts with `{` or `[` includes everything up to the matching bracket, so `{"name": "Ada"}` needs no quotes.
//!
//! So that a typing error is not stored as a key or a value, these words are accepted only in quotes:
//! - the empty word;
//! - words that end with a semicolon;
//! - words with invisible characters, such as a tab or a carriage return;
//! - `else` and `end` within a transaction.
//!
//! Options, such as `--prefix`, are the same as in the corresponding `ios` commands. A quoted word is never
//! an option.
//! `set` is an alias of `put`, `del` and `rm` are aliases of `delete`, and `list` is an alias of `ls`.

mod commands;
mod parser;

use crate::{List, Operation, OperationReply, Part, Reply, ReplySummary, paging, request};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
pub use commands::{COMMANDS, CommandInfo, is_option};
use commands::{Token, format_outcomes, format_pairs};
use iosdb_core::{Revision, service::Access};

/// The error for an invalid line, with a hint on how to fix it. Nothing in the line is executed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("Invalid command: {0}")]
pub struct InvalidCommand(pub String);

/// The first part of a result that is longer than one reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The text for users.
    pub text: Vec<u8>,
    /// The request for the rest of the result, at the same revision.
    pub next: Bytes,
}

/// Parses a line into a request, and also returns whether the request is read-only. A final line break is optional.
pub fn parse_line(line: &str) -> Result<(Access, Bytes), InvalidCommand> {
    let line = line.strip_suffix('\n').unwrap_or(line);
    let line = line.strip_suffix('\r').unwrap_or(line);
    let mut request = Vec::new();
    parser::parse(line, &mut request)?;
    check_request(request)
}

/// Parses one command into a request, and also returns whether the request is read-only. The arguments may contain any
/// bytes, and none is treated as an option.
pub fn parse_arguments(arguments: &[&[u8]]) -> Result<(Access, Bytes), InvalidCommand> {
    let tokens: Vec<Token<'_>> =
        arguments.iter().map(|argument| Token { bytes: Cow::Borrowed(*argument), is_quoted: true }).collect();
    let mut request = Vec::new();
    commands::push_command(&mut request, &tokens)?;
    check_request(request)
}

/// Splits a line with one command into words, by this module's quoting rules. Used for commands that are not store
/// requests.
pub fn words(line: &str) -> Result<Vec<Vec<u8>>, InvalidCommand> {
    parser::words(line)
}

/// Splits a line before the first word outside quotes and JSON for which `is_match` holds. Used to embed commands in
/// another text. Malformed words are skipped, so that [`parse_line`] reports them later.
pub fn split_before(line: &str, is_match: impl Fn(&str) -> bool) -> (&str, &str) {
    line.split_at(parser::find_token(line, &is_match))
}

fn check_request(request: Vec<u8>) -> Result<(Access, Bytes), InvalidCommand> {
    let access = request::check(&request).map_err(|error| InvalidCommand(error.to_string()))?;
    Ok((access, Bytes::from(request)))
}

/// Formats the reply to a request as text for users. Returns an error if the request was rejected, or if a result did
/// not fit into the reply. In the second case, the request's writes have taken effect.
pub fn format_reply(request: &[u8], reply: &[u8]) -> Result<Vec<u8>, Vec<u8>> {
    let outcomes = match Reply::decode(reply) {
        Ok(Reply::Outcomes(outcomes)) => outcomes,
        Ok(Reply::Rejected(error)) => return Err(format!("error: {error}").into_bytes()),
        Ok(Reply::Summary(summary @ ReplySummary::Done { .. })) => return Ok(summary.to_string().into_bytes()),
        Ok(Reply::Summary(summary)) => return Err(format!("error: {summary}").into_bytes()),
        Err(error) => return Err(format!("error: {error}").into_bytes()),
    };
    let mut is_complete = true;
    let text = format_outcomes(List::new(request), &outcomes, &mut is_complete);
    if is_complete { Ok(text) } else { Err(text) }
}

/// If a reply contains only the first part of a range, returns that part as text, and the request for the rest.
pub fn page(request: &[u8], revision: Revision, reply: &[u8]) -> Option<Page> {
    let next = paging::next_page(request, revision, reply)?;
    let Some(Some(Operation::Range(range))) = List::new(request).into_iter().next() else { return None };
    let Ok(Reply::Outcomes(outcomes)) = Reply::decode(reply) else { return None };
    let [OperationReply::Found(found)] = &outcomes[..] else { return None };
    // The counts of pages cannot be joined as text.
    (range.part != Part::Count).then(|| Page { text: format_pairs(range.part, found), next })
}

#[cfg(test)]
mod tests;
