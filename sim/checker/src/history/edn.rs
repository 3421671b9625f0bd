//! A parser for EDN, the data notation of Clojure, limited to what histories use: nil, booleans, numbers, strings,
//! keywords, symbols, vectors, lists, sets, maps, tags (ignored), comments and discarded forms (`#_`).
//! A *form* is Clojure's term for one written value.
//!
//! The input is untrusted: the parser never panics, and its nesting depth is limited. EDN has no length fields, so the
//! input cannot request a large allocation.

use super::text::HistoryError;

/// Maximum nesting depth.
const DEPTH_MAX: usize = 64;

/// A parsed value.
#[derive(Clone, PartialEq, Debug)]
pub enum Edn {
    Nil,
    Bool(bool),
    /// A number as written; only integers are ever evaluated.
    Number(String),
    /// A string or a character.
    Text(String),
    /// A keyword without its colon.
    Keyword(String),
    Symbol(String),
    /// A vector, list or set.
    Items(Vec<Edn>),
    /// A map, with its pairs in the order in which they are written.
    Map(Vec<(Edn, Edn)>),
}

impl Edn {
    /// The value for a keyword in a map.
    pub fn get(&self, keyword: &str) -> Option<&Edn> {
        let Edn::Map(pairs) = self else { return None };
        pairs.iter().find(|(key, _)| matches!(key, Edn::Keyword(name) if name == keyword)).map(|(_, value)| value)
    }

    /// The items of a vector, list or set.
    pub fn items(&self) -> Option<&[Edn]> {
        match self {
            Edn::Items(items) => Some(items),
            _ => None,
        }
    }

    /// The value as text. Strings are returned without quotes.
    pub fn content(&self) -> String {
        match self {
            Edn::Nil => "nil".into(),
            Edn::Bool(value) => value.to_string(),
            Edn::Number(text) | Edn::Text(text) | Edn::Symbol(text) => text.clone(),
            Edn::Keyword(name) => format!(":{name}"),
            Edn::Items(items) => format!("[{}]", items.iter().map(Edn::content).collect::<Vec<_>>().join(" ")),
            Edn::Map(pairs) => {
                let pairs: Vec<String> =
                    pairs.iter().map(|(key, value)| format!("{} {}", key.content(), value.content())).collect();
                format!("{{{}}}", pairs.join(", "))
            }
        }
    }
}

/// Parses forms one at a time.
pub struct Reader<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Reader<'a> {
    /// Parses `text`, whose first line has the number `line`.
    pub fn new(text: &'a str, line: usize) -> Self {
        Self { rest: text, line }
    }

    /// The current line number.
    pub fn line(&self) -> usize {
        self.line
    }

    /// The next form; `None` at the end of the text.
    pub fn read(&mut self) -> Result<Option<Edn>, HistoryError> {
        self.skip(0)?;
        if self.rest.is_empty() { Ok(None) } else { self.read_form(0).map(Some) }
    }

    /// Enters a vector or list if one begins here, so that its forms can be read one by one. Returns the bracket
    /// that will close it.
    pub fn enter_sequence(&mut self) -> Result<Option<char>, HistoryError> {
        self.skip(0)?;
        Ok(match self.rest.as_bytes().first() {
            Some(b'[') => {
                self.advance(1);
                Some(']')
            }
            Some(b'(') => {
                self.advance(1);
                Some(')')
            }
            _ => None,
        })
    }

    /// Leaves the entered vector or list if its closing bracket `close` comes next. Returns whether it did.
    pub fn leave_sequence(&mut self, close: char) -> Result<bool, HistoryError> {
        self.skip(0)?;
        let is_at_close = self.rest.starts_with(close);
        if is_at_close {
            self.advance(1);
        } else if self.rest.is_empty() {
            return Err(self.invalid(format!("expected `{close}`, found the end")));
        }
        Ok(is_at_close)
    }

    fn invalid(&self, reason: String) -> HistoryError {
        HistoryError { line: self.line, reason }
    }

    /// Consumes this many bytes and returns them. The new position must be a character boundary.
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (consumed, rest) = self.rest.split_at(bytes);
        self.line += consumed.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
        consumed
    }

    /// Skips whitespace, commas, comments and discarded forms.
    fn skip(&mut self, depth: usize) -> Result<(), HistoryError> {
        loop {
            let blank = |c: char| c.is_whitespace() || c == ',' || c == '\u{feff}';
            let blanks = self.rest.len() - self.rest.trim_start_matches(blank).len();
            self.advance(blanks);
            if self.rest.starts_with(';') {
                let end = self.rest.find('\n').unwrap_or(self.rest.len());
                self.advance(end);
            } else if self.rest.starts_with("#_") {
                if depth > DEPTH_MAX {
                    return Err(self.invalid(format!("forms are nested deeper than {DEPTH_MAX}")));
                }
                self.advance(2);
                self.skip(depth + 1)?;
                self.read_form(depth + 1)?;
            } else {
                return Ok(());
            }
        }
    }

    fn read_form(&mut self, depth: usize) -> Result<Edn, HistoryError> {
        if depth > DEPTH_MAX {
            return Err(self.invalid(format!("forms are nested deeper than {DEPTH_MAX}")));
        }
        let Some(first) = self.rest.chars().next() else {
            return Err(self.invalid("expected a value, found the end".into()));
        };
        match first {
            '[' => self.items(']', depth).map(Edn::Items),
            '(' => self.items(')', depth).map(Edn::Items),
            '{' => self.map(depth),
            '"' => self.read_string(),
            '#' if self.rest.starts_with("#{") => {
                self.advance(1);
                self.items('}', depth).map(Edn::Items)
            }
            // A tag, which is ignored.
            '#' => {
                self.advance(1);
                self.read_token();
                self.skip(depth + 1)?;
                self.read_form(depth + 1)
            }
            '\\' => {
                self.advance(1);
                let length = self.rest.chars().next().map_or(0, char::len_utf8);
                let mut text = self.advance(length).to_string();
                text.push_str(self.read_token());
                Ok(Edn::Text(text))
            }
            ']' | ')' | '}' => Err(self.invalid(format!("expected a value, found `{first}`"))),
            _ => Ok(self.read_atom()),
        }
    }

    fn items(&mut self, close: char, depth: usize) -> Result<Vec<Edn>, HistoryError> {
        self.advance(1);
        let mut items = Vec::new();
        while !self.leave_at_depth(close, depth)? {
            items.push(self.read_form(depth + 1)?);
        }
        Ok(items)
    }

    fn leave_at_depth(&mut self, close: char, depth: usize) -> Result<bool, HistoryError> {
        self.skip(depth)?;
        self.leave_sequence(close)
    }

    fn map(&mut self, depth: usize) -> Result<Edn, HistoryError> {
        let line = self.line;
        let mut items = self.items('}', depth)?.into_iter();
        let mut pairs = Vec::new();
        while let Some(key) = items.next() {
            let Some(value) = items.next() else {
                let reason = format!("the map has the key {} without a value", key.content());
                return Err(HistoryError { line, reason });
            };
            pairs.push((key, value));
        }
        Ok(Edn::Map(pairs))
    }

    fn read_string(&mut self) -> Result<Edn, HistoryError> {
        let start_line = self.line;
        let mut text = String::new();
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.advance(at + 1);
                    return Ok(Edn::Text(text));
                }
                '\\' => match chars.next() {
                    Some((_, 'n')) => text.push('\n'),
                    Some((_, 't')) => text.push('\t'),
                    Some((_, 'r')) => text.push('\r'),
                    Some((_, c)) => text.push(c),
                    None => break,
                },
                c => text.push(c),
            }
        }
        Err(HistoryError { line: start_line, reason: "a string begins here and does not end".into() })
    }

    /// Consumes the text up to the next delimiter, and returns that text.
    fn read_token(&mut self) -> &'a str {
        let is_delimiter = |c: char| c.is_whitespace() || ",;\"[](){}".contains(c);
        let end = self.rest.find(is_delimiter).unwrap_or(self.rest.len());
        self.advance(end)
    }

    fn read_atom(&mut self) -> Edn {
        let token = self.read_token();
        match token {
            "nil" => Edn::Nil,
            "true" => Edn::Bool(true),
            "false" => Edn::Bool(false),
            _ => match token.strip_prefix(':') {
                Some(name) => Edn::Keyword(name.into()),
                None if token.trim_start_matches(['-', '+']).starts_with(|c: char| c.is_ascii_digit()) => {
                    Edn::Number(token.into())
                }
                None => Edn::Symbol(token.into()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, HistoryError> {
        let mut reader = Reader::new(text, 1);
        let mut forms = Vec::new();
        while let Some(form) = reader.read()? {
            forms.push(form.content());
        }
        Ok(forms)
    }

    #[test]
    fn forms_are_read() {
        let text = "; a comment\n{:a [1 -2 nil], \"k\" #{x}} #_ (gone #_ too) #inst \"2020\" \\a true \"q\\\"\\n\" :b";
        let forms = read(text).unwrap();
        assert_eq!(forms, ["{:a [1 -2 nil], k [x]}", "2020", "a", "true", "q\"\n", ":b"]);
    }

    #[test]
    fn errors_report_their_line() {
        let deep = "[".repeat(100_000);
        for (text, line, expected) in [
            ("[1\n2", 2, "found the end"),
            ("\n]", 2, "found `]`"),
            ("[1)", 1, "found `)`"),
            ("{:a}", 1, "without a value"),
            ("\n\"abc\n", 2, "does not end"),
            ("#_", 1, "found the end"),
            (&*deep, 1, "nested deeper"),
            ("#a #b", 1, "found the end"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.line == line && error.reason.contains(expected), "{text:.20}: {error}");
        }
        assert!(read(&"#_ ".repeat(100_000)).is_err() && read(&"#a ".repeat(100_000)).is_err());
    }
}
