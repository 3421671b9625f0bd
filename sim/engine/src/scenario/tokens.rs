//! Splits a scenario line into words, and formats bytes as a word.

use super::{ClientId, command::split_command, faults};
use std::fmt::Write;

/// One word of a line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// The content of the word, with escapes resolved.
    pub bytes: Vec<u8>,
    /// Whether it was written in quotes; a quoted word is never a keyword.
    pub quoted: bool,
}

impl Token {
    /// The word as a keyword, number or name; `None` if it was quoted.
    pub fn unquoted(&self) -> Option<&str> {
        if self.quoted { None } else { std::str::from_utf8(&self.bytes).ok() }
    }

    /// The word as it could appear in a scenario file.
    pub fn to_text(&self) -> String {
        if self.quoted { quote(&self.bytes) } else { String::from_utf8_lossy(&self.bytes).into_owned() }
    }
}

/// Splits a line into words. A `#` at the beginning of a word starts a comment. A command of the interactive client
/// has its own rules for quotes, so it becomes one quoted word.
pub fn split(line: &str) -> Result<Vec<Token>, String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    let mut may_be_request = true;
    while !rest.is_empty() && !rest.starts_with('#') {
        let (word, after) = match rest.strip_prefix('"') {
            Some(after_quote) => quoted_token(after_quote)?,
            None => bare_word(rest)?,
        };
        let name = word.unquoted().unwrap_or_default();
        let is_request = may_be_request && ClientId::parse(name).is_some();
        let is_condition = !words.is_empty() || ["at", "after", "when", "before"].contains(&name);
        may_be_request &= is_condition && !is_request && !faults::NAMES.contains(&name);
        words.push(word);
        rest = after.trim_start();
        if is_request && !matches!(rest.split_whitespace().next(), Some("lock" | "unlock" | "propose" | "query")) {
            rest = push_command(rest, &mut words)?;
        }
    }
    Ok(words)
}

/// Takes a command, and an expected value that is quoted in a way that only the client knows. Returns the rest.
fn push_command<'l>(line: &'l str, words: &mut Vec<Token>) -> Result<&'l str, String> {
    let (command, rest) = split_command(line);
    words.push(Token { bytes: command.trim_end().into(), quoted: true });
    let value = rest.strip_prefix("expect ").map(str::trim_start).filter(|value| has_client_quotes(value.as_bytes()));
    let Some((value, rest)) = value.map(split_command) else { return Ok(rest) };
    words.push(Token { bytes: b"expect".into(), quoted: false });
    let values = iosdb_store::text::words(value.trim_end()).map_err(|error| error.0)?;
    words.extend(values.into_iter().map(|bytes| Token { bytes, quoted: true }));
    Ok(rest)
}

/// Whether a word begins with a single quote, or like JSON.
pub(super) fn has_client_quotes(word: &[u8]) -> bool {
    matches!(word, [b'\'' | b'{' | b'[', ..])
}

fn bare_word(text: &str) -> Result<(Token, &str), String> {
    let end = text.find(char::is_whitespace).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    if word.contains('"') {
        return Err(format!("a quote in the middle of {word}; quote the whole word, as in \"a \\\"b\\\"\""));
    }
    Ok((Token { bytes: word.as_bytes().to_vec(), quoted: false }, rest))
}

/// Parses the rest of a word after its opening quote.
fn quoted_token(text: &str) -> Result<(Token, &str), String> {
    let mut bytes = Vec::new();
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '"' => {
                let rest = &text[at + 1..];
                if !rest.is_empty() && !rest.starts_with(char::is_whitespace) {
                    return Err("a closing quote must end the word".into());
                }
                return Ok((Token { bytes, quoted: true }, rest));
            }
            '\\' => match chars.next().map(|(_, escape)| escape) {
                Some('x') => {
                    let digits: String = chars.by_ref().take(2).map(|(_, digit)| digit).collect();
                    let valid = digits.len() == 2 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
                    let byte = u8::from_str_radix(&digits, 16).ok().filter(|_| valid);
                    bytes.push(byte.ok_or("\\x needs two hexadecimal digits, as in \\x0a")?);
                }
                Some('n') => bytes.push(b'\n'),
                Some(plain @ ('"' | '\\')) => bytes.push(plain as u8),
                _ => return Err("a backslash must be followed by x, n, \\ or \"".into()),
            },
            char => bytes.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Err("a quoted word does not end on its line".into())
}

/// Formats a byte string as a word: unquoted if that is unambiguous, otherwise in quotes.
pub fn token_of(bytes: &[u8]) -> String {
    let needs_no_quotes = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\#;=".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.is_empty() && bytes.iter().all(needs_no_quotes) => text.to_string(),
        _ => quote(bytes),
    }
}

pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for byte in bytes {
        match byte {
            b'"' => text.push_str("\\\""),
            b'\\' => text.push_str("\\\\"),
            b'\n' => text.push_str("\\n"),
            b' '..=b'~' => text.push(char::from(*byte)),
            _ => write!(text, "\\x{byte:02x}").expect("writing to a string cannot fail"),
        }
    }
    text.push('"');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &[(&[u8], bool)]) {
        let words = split(line).unwrap();
        let expected: Vec<Token> =
            expected.iter().map(|(bytes, quoted)| Token { bytes: bytes.to_vec(), quoted: *quoted }).collect();
        assert_eq!(words, expected, "{line}");
    }

    #[test]
    fn split_handles_words_quotes_and_comments() {
        check("", &[]);
        check("  # all comment", &[]);
        check("at 1ms  put k#1 # tail", &[(b"at", false), (b"1ms", false), (b"put", false), (b"k#1", false)]);
        check(
            r#"put "" "\x00\xff a\"b\\" "\n""#,
            &[(b"put", false), (b"", true), (b"\x00\xff a\"b\\", true), (b"\n", true)],
        );
        check("put \"ü\"", &[(b"put", false), ("ü".as_bytes(), true)]);
        for bad in [r#""open"#, r#"a"b"#, r#""a"b"#, r#""\q""#, r#""\x0""#, r#""\x+1""#, r#""\"#, r#""\xü""#] {
            assert!(split(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn all_bytes_round_trip() {
        for byte in 0..=255u8 {
            for bytes in [vec![byte], vec![b'a', byte], vec![byte, b' ', byte]] {
                let words = split(&token_of(&bytes)).unwrap();
                assert_eq!(words.len(), 1, "{bytes:?}");
                assert_eq!(words[0].bytes, bytes);
            }
        }
        assert_eq!(token_of(b""), "\"\"");
        assert_eq!(token_of(b"0.12.1"), "0.12.1");
    }
}
