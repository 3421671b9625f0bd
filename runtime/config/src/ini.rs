//! A parser for INI files, which the Go prototype used for configurations and workloads.
//!
//! ```ini
//! [section]             ; names of sections and keys are case-insensitive
//! key = value           # comments begin with ; or #
//! key = "a; b \" c"     ; quoted values may contain ; and #, and the escapes \" \\ \n \t
//! key                   ; the same as key = true
//! ```
//! An unknown name is an error, whose message suggests the most similar known name. A key that is set twice is an error
//! too (the prototype silently used the last value), except in sections that are lists.

use super::ConfigError;
use crate::spelling::closest_name;
use std::str::Chars;

/// An allowed section and its allowed keys.
pub struct SectionKeys {
    pub section: &'static str,
    pub keys: &'static [&'static str],
    /// Whether its keys may be repeated.
    pub is_list: bool,
}

impl SectionKeys {
    /// A section in which each key may be set once.
    pub const fn unique(section: &'static str, keys: &'static [&'static str]) -> Self {
        Self { section, keys, is_list: false }
    }

    /// A section in which keys may be repeated.
    pub const fn list(section: &'static str, keys: &'static [&'static str]) -> Self {
        Self { section, keys, is_list: true }
    }
}

/// A key with its value and position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IniEntry<'f> {
    file: &'f str,
    /// The 1-based line number.
    pub line: usize,
    /// The section's name, spelled as in [`SectionKeys`].
    pub section: &'static str,
    /// The key's name, spelled as in [`SectionKeys`].
    pub key: &'static str,
    /// `None` for a key without `=`.
    value: Option<String>,
}

/// Parses `text`. `file` is the file name that errors show; `known` lists the allowed sections and keys.
pub fn read<'f>(file: &'f str, text: &str, known: &[SectionKeys]) -> Result<Vec<IniEntry<'f>>, ConfigError> {
    let mut entries: Vec<IniEntry<'f>> = Vec::new();
    let mut section: Option<&SectionKeys> = None;
    for (line_text, line) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
        let invalid = |message| ConfigError { file: file.to_owned(), line: Some(line), message };
        let line_text = line_text.trim();
        if line_text.starts_with('[') {
            section = Some(find_section(line_text, known).map_err(invalid)?);
        } else if !line_text.is_empty() && !line_text.starts_with([';', '#']) {
            let (key, value) = split_key_value(line_text).map_err(invalid)?;
            let section =
                section.ok_or_else(|| invalid(format!("\"{key}\" must come after [{}]", known[0].section)))?;
            let key = find_key(key, section).map_err(invalid)?;
            let duplicate = entries.iter().find(|entry| entry.section == section.section && entry.key == key);
            if let Some(duplicate) = duplicate.filter(|_| !section.is_list) {
                return Err(invalid(format!(
                    "{key} in [{}] is already set in line {}",
                    section.section, duplicate.line
                )));
            }
            entries.push(IniEntry { file, line, section: section.section, key, value });
        }
    }
    Ok(entries)
}

/// The names of all sections in `text`, known or not.
pub fn sections(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix('['))
        .map(|rest| rest.split(']').next().unwrap_or(rest).trim())
}

fn find_section<'k>(text: &str, known: &'k [SectionKeys]) -> Result<&'k SectionKeys, String> {
    let (name, rest) = text[1..].split_once(']').ok_or_else(|| format!("\"{text}\" has no closing ]"))?;
    if !rest.trim().is_empty() && !rest.trim_start().starts_with([';', '#']) {
        return Err(format!("\"{}\" is not allowed after [{name}]", rest.trim()));
    }
    let name = name.trim();
    known.iter().find(|known| known.section.eq_ignore_ascii_case(name)).ok_or_else(|| {
        let hint = hint(name, known.iter().map(|known| known.section));
        format!("unknown section [{name}]; {hint}")
    })
}

fn find_key(key: &str, section: &SectionKeys) -> Result<&'static str, String> {
    section.keys.iter().find(|known| known.eq_ignore_ascii_case(key)).copied().ok_or_else(|| {
        let hint = hint(key, section.keys.iter().copied());
        format!("unknown key \"{key}\" in [{}]; {hint}", section.section)
    })
}

/// Suggests the nearest known name, or lists all of them.
fn hint<'k>(name: &str, known: impl Iterator<Item = &'k str> + Clone) -> String {
    match closest_name(name, known.clone()) {
        Some(closest) => format!("did you mean \"{closest}\"?"),
        None => format!("known here: {}", known.collect::<Vec<_>>().join(", ")),
    }
}

/// Splits a line into key and value. The value is `None` for a key without `=`.
fn split_key_value(text: &str) -> Result<(&str, Option<String>), String> {
    let key_end = text.find(['=', ';', '#']).unwrap_or(text.len());
    let key = text[..key_end].trim();
    if key.is_empty() || key.contains(char::is_whitespace) {
        return Err(format!("\"{text}\" is neither [section] nor key = value"));
    }
    match text[key_end..].strip_prefix('=') {
        Some(rest) => parse_value(rest).map(|value| (key, Some(value))),
        None => Ok((key, None)),
    }
}

/// Parses the text after `=`, and removes quotes and comments.
fn parse_value(text: &str) -> Result<String, String> {
    let mut value = String::new();
    // The length of the value without trailing whitespace. Quoted whitespace is kept.
    let mut trimmed_len = 0;
    let mut in_quotes = false;
    let mut rest = text.trim_start().chars();
    while let Some(character) = rest.next() {
        match character {
            '"' => in_quotes = !in_quotes,
            ';' | '#' if !in_quotes => break,
            '\\' => value.push(parse_escape(&mut rest)?),
            other => value.push(other),
        }
        if in_quotes || !character.is_whitespace() {
            trimmed_len = value.len();
        }
    }
    if in_quotes {
        return Err("unclosed quote".to_owned());
    }
    value.truncate(trimmed_len);
    Ok(value)
}

fn parse_escape(rest: &mut Chars<'_>) -> Result<char, String> {
    match rest.next() {
        Some(character @ ('"' | '\\')) => Ok(character),
        Some('n') => Ok('\n'),
        Some('t') => Ok('\t'),
        Some(other) => Err(format!("unknown escape \\{other}; write \\\\ for a backslash")),
        None => Err("a \\ at the end does not continue the line; write the value on one line".to_owned()),
    }
}

impl IniEntry<'_> {
    /// An error about this entry, with its line.
    pub fn error(&self, message: impl Into<String>) -> ConfigError {
        ConfigError { file: self.file.to_owned(), line: Some(self.line), message: message.into() }
    }

    /// An error about this entry's value. `expected` describes valid values.
    pub fn invalid_value(&self, expected: &str) -> ConfigError {
        let found = self.value.as_ref().map_or("but has no value".to_owned(), |value| format!("not \"{value}\""));
        self.error(format!("{} in [{}] must be {expected}, {found}", self.key, self.section))
    }

    /// The value, which must not be empty.
    pub fn text(&self) -> Result<&str, ConfigError> {
        self.value.as_deref().filter(|value| !value.is_empty()).ok_or_else(|| self.invalid_value("some text"))
    }

    /// The value as a whole number from `min` to `max`.
    pub fn number(&self, min: i64, max: i64) -> Result<i64, ConfigError> {
        let number = self.value.as_ref().and_then(|value| value.parse::<i64>().ok());
        let number = number.filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| self.invalid_value(&format!("a whole number from {min} to {max}")))
    }

    /// The value as a boolean; a key without a value is true.
    pub fn boolean(&self) -> Result<bool, ConfigError> {
        match self.value.as_ref().map(|value| value.to_ascii_lowercase()).as_deref() {
            None | Some("true" | "yes" | "on" | "1") => Ok(true),
            Some("false" | "no" | "off" | "0") => Ok(false),
            Some(_) => Err(self.invalid_value("true or false")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    const KNOWN: [SectionKeys; 2] =
        [SectionKeys::unique("one", &["Size", "maxBatch"]), SectionKeys::list("many", &["address"])];

    fn check(text: &str, expected: Expect) {
        let text = match read("x.conf", text, &KNOWN) {
            Ok(entries) => entries.iter().fold(String::new(), |text, entry| {
                text + &format!("{} {}.{} = {:?}\n", entry.line, entry.section, entry.key, entry.value)
            }),
            Err(error) => error.to_string(),
        };
        expected.assert_eq(&text);
    }

    #[test]
    fn names_are_case_insensitive_and_values_may_be_quoted() {
        check(
            "\u{feff}; a comment\r\n[ONE] # another\r\n\tSIZE = strict majority ; so it is\nMaxbatch\n[Many]\n\
             address=a\nAddress = \" b;\\\"c\\\\ \" \naddress =\n",
            expect![[r#"
                3 one.Size = Some("strict majority")
                4 one.maxBatch = None
                6 many.address = Some("a")
                7 many.address = Some(" b;\"c\\ ")
                8 many.address = Some("")
            "#]],
        );
    }

    #[test]
    fn errors_name_the_line() {
        check("[none]", expect!["x.conf:1: unknown section [none]; did you mean \"one\"?"]);
        check("[other]", expect!["x.conf:1: unknown section [other]; known here: one, many"]);
        check("[one", expect![[r#"x.conf:1: "[one" has no closing ]"#]]);
        check("[one] size = 3", expect![[r#"x.conf:1: "size = 3" is not allowed after [one]"#]]);
        check("size = 3\n[one]", expect![[r#"x.conf:1: "size" must come after [one]"#]]);
        check("[one]\nmaxbach = 3", expect![[r#"x.conf:2: unknown key "maxbach" in [one]; did you mean "maxBatch"?"#]]);
        check("[one]\nsize = 3\nSize = 4", expect!["x.conf:3: Size in [one] is already set in line 2"]);
        check("[one]\nsize = \"3", expect!["x.conf:2: unclosed quote"]);
        check("[one]\nsize = \\x", expect![[r#"x.conf:2: unknown escape \x; write \\ for a backslash"#]]);
        check(
            "[one]\nsize = 3 \\",
            expect![[r#"x.conf:2: a \ at the end does not continue the line; write the value on one line"#]],
        );
        check("[one]\nsize 3", expect![[r#"x.conf:2: "size 3" is neither [section] nor key = value"#]]);
    }

    #[test]
    fn invalid_values_are_reported() {
        let entry = |value: Option<&str>| {
            let value = value.map(str::to_owned);
            IniEntry { file: "x.conf", line: 9, section: "one", key: "Size", value }
        };
        assert_eq!(entry(Some("-1")).number(-1, 3), Ok(-1));
        let message = entry(Some("4")).number(-1, 3).unwrap_err().to_string();
        assert_eq!(message, "x.conf:9: Size in [one] must be a whole number from -1 to 3, not \"4\"");
        assert_eq!(
            entry(None).number(0, 3).unwrap_err().message,
            "Size in [one] must be a whole number from 0 to 3, but has no value"
        );
        assert_eq!([Some("YES"), Some("off"), None].map(|text| entry(text).boolean()), [Ok(true), Ok(false), Ok(true)]);
        assert_eq!(
            entry(Some("maybe")).boolean().unwrap_err().message,
            "Size in [one] must be true or false, not \"maybe\""
        );
        assert_eq!(entry(Some("")).text().unwrap_err().message, "Size in [one] must be some text, not \"\"");
    }
}
