//! The grammar of command lines: words, quotes, semicolons, and `if ... then ... else ...`.

use super::{
    COMMANDS, InvalidCommand,
    commands::{Token, parse_lease_id, parse_number, push_command},
};
use crate::{
    Compare, Keys, List, Operation, Relation, Target,
    codec::Codec,
    request::{BadRequest, DEPTH_MAX},
};
use alloc::{
    borrow::Cow,
    format,
    string::{String, ToString},
    vec::Vec,
};
use iosdb_core::Revision;

const FIELDS: [&str; 5] = ["value", "version", "created", "modified", "lease"];
const RELATIONS: [(&str, Relation); 4] =
    [("=", Relation::Equal), ("!=", Relation::NotEqual), ("<", Relation::Less), (">", Relation::Greater)];
/// An error message shows at most this many characters of an unexpected word.
const SHOWN_CHARS_MAX: usize = 40;

/// A line, and the part of it that is not parsed yet.
pub(super) struct Parser<'l> {
    line: &'l str,
    /// The unparsed rest of the line. It never begins with a space.
    rest: &'l str,
    /// The number of transactions that enclose the next command.
    depth: usize,
    /// Whether a search for a closing bracket has failed. No further searches are made in this line, which keeps the
    /// parsing time linear.
    is_unbalanced: bool,
}

/// A position in a line, represented by the text before it. The characters are counted only for an error, which keeps
/// the parsing time linear.
#[derive(Clone, Copy)]
struct Position<'l>(&'l str);

/// The token that ends a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Terminator {
    /// A semicolon, and then another command.
    Semicolon,
    Else,
    End,
    EndOfLine,
}

/// Parses a line into the operations of one request.
pub(super) fn parse(line: &str, request: &mut Vec<u8>) -> Result<(), InvalidCommand> {
    let mut parser = Parser { line, rest: "", depth: 0, is_unbalanced: false };
    parser.advance_to(line);
    parser.parse_commands(request).map(drop)
}

/// Splits a line into words. The line must hold only one command.
pub(super) fn words(line: &str) -> Result<Vec<Vec<u8>>, InvalidCommand> {
    let mut parser = Parser { line, rest: "", depth: 0, is_unbalanced: false };
    parser.advance_to(line);
    let mut tokens: Vec<Token<'_>> = Vec::new();
    loop {
        match parser.take_terminator(tokens.last())? {
            None => tokens.extend(parser.take_token()?),
            Some(Terminator::EndOfLine) => {
                return Ok(tokens.into_iter().map(|token| token.bytes.into_owned()).collect());
            }
            Some(_) => return Err(InvalidCommand("this command needs a line of its own".to_string())),
        }
    }
}

/// The offset of the first word that matches, or the length of the line.
pub(super) fn find_token(line: &str, is_match: &dyn Fn(&str) -> bool) -> usize {
    let mut parser = Parser { line, rest: "", depth: 0, is_unbalanced: false };
    parser.advance_to(line);
    loop {
        let (text, after) = parser.rest.split_once(' ').unwrap_or((parser.rest, ""));
        if text.is_empty() || is_match(text.strip_suffix(';').unwrap_or(text)) {
            return parser.position().0.len();
        }
        if !matches!(parser.take_token(), Ok(Some(_))) {
            // Do not search for closing brackets again, because repeated searches would take quadratic time.
            parser.is_unbalanced |= text.starts_with(['{', '[']);
            parser.advance_to(after);
        }
    }
}

impl<'l> Parser<'l> {
    fn advance_to(&mut self, rest: &'l str) {
        self.rest = rest.trim_start_matches(' ');
    }

    /// The position of the next word in the line.
    fn position(&self) -> Position<'l> {
        Position(&self.line[..self.line.len() - self.rest.len()])
    }

    /// Parses commands up to the end of the line or the end of the enclosing branch.
    fn parse_commands(&mut self, request: &mut Vec<u8>) -> Result<Terminator, InvalidCommand> {
        loop {
            let terminator = self.parse_command(request)?;
            if terminator != Terminator::Semicolon {
                return Ok(terminator);
            }
        }
    }

    fn parse_command(&mut self, request: &mut Vec<u8>) -> Result<Terminator, InvalidCommand> {
        let position = self.position();
        if self.take("if") {
            return self.parse_transaction(position, request);
        }
        let mut tokens = Vec::new();
        let terminator = loop {
            if let Some(terminator) = self.take_terminator(tokens.last())? {
                break terminator;
            }
            tokens.extend(self.take_token()?);
        };
        push_command(request, &tokens).map_err(|InvalidCommand(reason)| {
            let hint = match terminator {
                Terminator::Else => "; to write the word else, put it in quotes",
                Terminator::End => "; to write the word end, put it in quotes",
                Terminator::Semicolon | Terminator::EndOfLine => "",
            };
            error_at(position, format!("{reason}{hint}"))
        })?;
        Ok(terminator)
    }

    /// Consumes and returns the terminator if the command ends here. `last` is the command's last word so far.
    fn take_terminator(&mut self, last: Option<&Token<'_>>) -> Result<Option<Terminator>, InvalidCommand> {
        if let Some(rest) = self.rest.strip_prefix(';').filter(|rest| rest.is_empty() || rest.starts_with(' ')) {
            self.advance_to(rest);
            if self.rest.is_empty() {
                let last = last.map_or(Cow::Borrowed(""), |token| String::from_utf8_lossy(&token.bytes));
                return Err(InvalidCommand(format!(
                    "the line ends with a semicolon; leave it out, or write \"{last};\" with quotes if that is one word"
                )));
            }
            return Ok(Some(Terminator::Semicolon));
        }
        if self.rest.is_empty() {
            return Ok(Some(Terminator::EndOfLine));
        }
        for (keyword, terminator) in [("else", Terminator::Else), ("end", Terminator::End)] {
            if self.depth > 0 && self.is_next(keyword) {
                if last.is_none() {
                    return Err(self.unexpected_token_error("a command"));
                }
                self.take(keyword);
                return Ok(Some(terminator));
            }
        }
        Ok(None)
    }

    /// Parses a transaction after its `if`. `position` is the position of the `if`.
    fn parse_transaction(
        &mut self,
        position: Position<'_>,
        request: &mut Vec<u8>,
    ) -> Result<Terminator, InvalidCommand> {
        if self.depth == DEPTH_MAX {
            return Err(error_at(position, BadRequest::TooDeep.to_string()));
        }
        let mut compares = Vec::new();
        let mut then = Vec::new();
        let mut otherwise = Vec::new();
        loop {
            self.parse_condition(&mut compares)?;
            if self.take("then") {
                break;
            }
            if !self.take("and") {
                return Err(self.unexpected_token_error("\"and\" or \"then\""));
            }
        }
        self.depth += 1;
        let mut terminator = self.parse_commands(&mut then)?;
        if terminator == Terminator::Else {
            terminator = self.parse_commands(&mut otherwise)?;
        }
        self.depth -= 1;
        let operation =
            Operation::If { compares: List::new(&compares), then: List::new(&then), otherwise: List::new(&otherwise) };
        operation.encode(request);
        match terminator {
            Terminator::Else if self.depth == 0 => {
                Err(error_at(position, "this \"if\" has a second \"else\"".to_string()))
            }
            Terminator::End => {
                let end = Token { bytes: Cow::Borrowed(b"end"), is_quoted: false };
                self.take_terminator(Some(&end))?
                    .ok_or_else(|| self.unexpected_token_error("a semicolon or the end of the line"))
            }
            terminator => Ok(terminator),
        }
    }

    /// Parses a condition, such as `version(a) = 0` or `modified(prefix a/) < 7`.
    fn parse_condition(&mut self, compares: &mut Vec<u8>) -> Result<(), InvalidCommand> {
        let Some((field, rest)) = self.rest.split_once('(').filter(|(field, _)| FIELDS.contains(field)) else {
            let fields = FIELDS.join(", ");
            return Err(self
                .unexpected_token_error(&format!("a condition, such as version(KEY) = 0 (the fields are {fields})")));
        };
        self.advance_to(rest);
        let is_prefix = self.take("prefix");
        let key = self.parse_key()?;
        let Some(rest) = self.rest.strip_prefix(')') else {
            return Err(self.unexpected_token_error("\")\" after the key"));
        };
        self.advance_to(rest);
        let after_symbol = self.rest.trim_start_matches(['=', '!', '<', '>']);
        let symbol = &self.rest[..self.rest.len() - after_symbol.len()];
        let Some((_, relation)) = RELATIONS.into_iter().find(|(name, _)| *name == symbol) else {
            return Err(self.unexpected_token_error("=, !=, < or >"));
        };
        self.advance_to(after_symbol);
        let position = self.position();
        if self.rest.is_empty() || ["and", "then"].into_iter().any(|keyword| self.is_next(keyword)) {
            return Err(self.unexpected_token_error("a value"));
        }
        let value = self.take_token()?.ok_or_else(|| self.unexpected_token_error("a value"))?;
        let value = &*value.bytes;
        let with_position = |InvalidCommand(reason)| error_at(position, reason);
        let target = match field {
            "value" => Target::Value(value),
            "version" => Target::Version(parse_number(value).map_err(with_position)?),
            "created" => Target::Created(Revision(parse_number(value).map_err(with_position)?)),
            "modified" => Target::Modified(Revision(parse_number(value).map_err(with_position)?)),
            _ => Target::Lease(parse_lease_id(value).map_err(with_position)?),
        };
        let mut end = Vec::new();
        let keys = if is_prefix { Keys::with_prefix(key.as_bytes(), b"", &mut end) } else { Keys::One(key.as_bytes()) };
        Compare { keys, relation, target }.encode(compares);
        Ok(())
    }

    /// Parses the key of a condition. Consumes neither of the parentheses around it.
    fn parse_key(&mut self) -> Result<Cow<'l, str>, InvalidCommand> {
        if self.rest.starts_with(['"', '\'']) {
            let (key, rest) = quoted_text(self.rest)?;
            self.advance_to(rest);
            return Ok(Cow::Owned(key));
        }
        let key = &self.rest[..self.rest.find([' ', ')']).unwrap_or(self.rest.len())];
        check_visible(key)?;
        if key.is_empty() {
            return Err(self.unexpected_token_error("a key"));
        }
        self.advance_to(&self.rest[key.len()..]);
        Ok(Cow::Borrowed(key))
    }

    /// Whether the next word is `keyword`, unquoted.
    fn is_next(&self, keyword: &str) -> bool {
        self.rest.strip_prefix(keyword).is_some_and(|rest| {
            let rest = rest.strip_prefix(';').unwrap_or(rest);
            rest.is_empty() || rest.starts_with(' ')
        })
    }

    /// Consumes the next word if it is `keyword`.
    fn take(&mut self, keyword: &str) -> bool {
        let is_next = self.is_next(keyword);
        if is_next {
            self.advance_to(&self.rest[keyword.len()..]);
        }
        is_next
    }

    /// Takes the next word. Returns `None` if a semicolon that separates commands comes next instead.
    fn take_token(&mut self) -> Result<Option<Token<'l>>, InvalidCommand> {
        let is_quoted = self.rest.starts_with(['"', '\'']);
        let bracketed = if self.is_unbalanced { None } else { bracketed_len(self.rest) };
        self.is_unbalanced = bracketed.is_none();
        let (text, rest) =
            if is_quoted { quoted_token(self.rest)? } else { unquoted_token(self.rest, bracketed.unwrap_or(0))? };
        self.advance_to(rest);
        Ok(text.map(|text| Token { bytes: into_byte_cow(text), is_quoted }))
    }

    fn unexpected_token_error(&self, expected: &str) -> InvalidCommand {
        let text = self.rest.split(' ').next().unwrap_or_default();
        let found: String = text.chars().take(SHOWN_CHARS_MAX).collect();
        let actual = if text.is_empty() { "but the line ends".to_string() } else { format!("not \"{found}\"") };
        error_at(self.position(), format!("expected {expected}, {actual}"))
    }
}

/// An error about the word at `position`. The position is omitted for the first word of a line.
fn error_at(position: Position<'_>, reason: String) -> InvalidCommand {
    let column = position.0.chars().count() + 1;
    InvalidCommand(if column == 1 { reason } else { format!("at character {column}: {reason}") })
}

fn into_byte_cow(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

/// Fails if an unquoted word contains a control character or whitespace.
fn check_visible(text: &str) -> Result<(), InvalidCommand> {
    match text.chars().find(|character| character.is_control() || character.is_whitespace()) {
        None => Ok(()),
        Some('\n') => Err(InvalidCommand(
            "this is more than one line; send the lines separately, or join them with \"; \"".to_string(),
        )),
        Some(invisible) => Err(InvalidCommand(format!(
            "the character {invisible:?} is not a space; if it is part of the word, quote the word"
        ))),
    }
}

/// The length of the JSON object or array that begins `text`: zero without one, and `None` if it is not closed.
fn bracketed_len(text: &str) -> Option<usize> {
    if !text.starts_with(['{', '[']) {
        return Some(0);
    }
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut bytes = text.bytes().enumerate();
    while let Some((offset, byte)) = bytes.next() {
        match (is_in_string, byte) {
            (_, b'"') => is_in_string = !is_in_string,
            (true, b'\\') => _ = bytes.next(),
            (false, b'{' | b'[') => depth += 1,
            (false, b'}' | b']') if depth == 1 => return Some(offset + 1),
            (false, b'}' | b']') => depth -= 1,
            (false, b';') => break,
            _ => {}
        }
    }
    None
}

/// Parses an unquoted word at the start of `rest`, whose first `bracketed` bytes are taken as they are. Returns the
/// word and the text after it. The word is `None` if `rest` begins with the semicolon that separates commands.
fn unquoted_token(rest: &str, bracketed: usize) -> Result<(Option<Cow<'_, str>>, &str), InvalidCommand> {
    let whole_token = &rest[..rest[bracketed..].find(' ').map_or(rest.len(), |space| bracketed + space)];
    let text = whole_token.strip_suffix(';').unwrap_or(whole_token);
    check_visible(&text[bracketed..])?;
    let begins_command =
        |(_, after): (&str, &str)| COMMANDS.iter().any(|command| command.name.split(' ').next() == Some(after));
    if text.ends_with(';') || text.rsplit_once(';').is_some_and(begins_command) {
        return Err(InvalidCommand(format!(
            "commands are separated by one semicolon and a space; write \"{whole_token}\" with quotes if that is one \
             word"
        )));
    }
    let after = &rest[text.len()..];
    Ok(((!text.is_empty()).then_some(Cow::Borrowed(text)), after))
}

/// Parses a quoted word at the start of `rest`. Returns the word and the text after it.
fn quoted_token(rest: &str) -> Result<(Option<Cow<'_, str>>, &str), InvalidCommand> {
    let (text, after) = quoted_text(rest)?;
    let trailing = after.strip_prefix(';').unwrap_or(after);
    if !trailing.is_empty() && !trailing.starts_with(' ') {
        let quoted = &rest[..rest.len() - after.len()];
        return Err(InvalidCommand(format!("a word ends with its closing quote, but more text follows {quoted}")));
    }
    Ok((Some(Cow::Owned(text)), after))
}

/// Parses a text in quotes at the start of `rest`. Returns the text, and the rest after the closing quote.
fn quoted_text(rest: &str) -> Result<(String, &str), InvalidCommand> {
    let quote = rest.chars().next().expect("the text starts with a quote");
    let mut text = String::new();
    let mut characters = rest.char_indices().skip(1).peekable();
    while let Some((offset, character)) = characters.next() {
        if character == quote {
            return Ok((text, &rest[offset + 1..]));
        }
        let escaped = characters.next_if(|(_, next)| quote == '"' && character == '\\' && ['"', '\\'].contains(next));
        text.push(escaped.map_or(character, |(_, next)| next));
    }
    Err(InvalidCommand(format!("the quote {quote} is not closed")))
}
