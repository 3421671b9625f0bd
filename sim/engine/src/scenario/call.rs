//! A request to a service other than the store. Only that service knows what its words mean.

use super::{
    parse::Tokens,
    tokens::{Token, token_of},
};
use iosdb_core::service::Access;
use std::fmt;

/// Each word may be a level of nesting.
const WORDS_MAX: usize = 128;

/// `propose WORDS` or `query WORDS`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    pub access: Access,
    pub words: Vec<Vec<u8>>,
}

impl Call {
    /// Returns `None` for another kind of request.
    pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Option<Self>, String> {
        let access = match () {
            () if rest.take("propose") => Access::Write,
            () if rest.take("query") => Access::Read,
            () => return Ok(None),
        };
        let mut words = Vec::new();
        while !rest.is_at_end() && !rest.peek().is_some_and(|word| begins_assertion(word.as_bytes())) {
            words.push(rest.word("a value")?.bytes.clone());
        }
        if words.len() > WORDS_MAX {
            return Err(format!("a request has at most {WORDS_MAX} words"));
        }
        Ok(Some(Self { access, words }))
    }
}

fn begins_assertion(word: &[u8]) -> bool {
    word == b"expect" || word.starts_with(b"within=")
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.access == Access::Write { "propose" } else { "query" })?;
        self.words.iter().try_for_each(|word| {
            let is_plain = word.split(|byte| *byte == b'=').all(|part| token_of(part).as_bytes() == part);
            write!(f, " {}", Token { bytes: word.clone(), quoted: !is_plain || begins_assertion(word) }.to_text())
        })
    }
}
