//! A request to a service other than the store. Only that service knows what the request's arguments mean.

use super::{
    parse::Tokens,
    tokens::{Token, format_token},
};
use iosdb_core::service::Access;
use std::fmt;

/// The maximum number of arguments. It bounds the depth of recursion, because each argument may be a level of nesting.
const ARGUMENTS_MAX: usize = 128;

/// `propose WORDS` or `query WORDS`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    pub access: Access,
    pub arguments: Vec<Vec<u8>>,
}

impl Call {
    /// Parses a call. Returns `None` if the next token is neither `propose` nor `query`.
    pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Option<Self>, String> {
        let access = match () {
            () if rest.take("propose") => Access::Write,
            () if rest.take("query") => Access::Read,
            () => return Ok(None),
        };
        let mut arguments = Vec::new();
        while !rest.is_at_end() && !rest.peek().is_some_and(|token| begins_assertion(token.as_bytes())) {
            arguments.push(rest.next_token("a value")?.bytes.clone());
        }
        if arguments.len() > ARGUMENTS_MAX {
            return Err(format!("a request has at most {ARGUMENTS_MAX} words"));
        }
        Ok(Some(Self { access, arguments }))
    }
}

fn begins_assertion(token: &[u8]) -> bool {
    token == b"expect" || token.starts_with(b"within=")
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.access == Access::Write { "propose" } else { "query" })?;
        self.arguments.iter().try_for_each(|argument| {
            let is_plain = argument.split(|byte| *byte == b'=').all(|part| format_token(part).as_bytes() == part);
            write!(
                f,
                " {}",
                Token { bytes: argument.clone(), quoted: !is_plain || begins_assertion(argument) }.to_text()
            )
        })
    }
}
