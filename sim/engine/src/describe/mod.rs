//! Formats requests, replies, times and indexes for traces, explanations, diagrams and violations.

mod fields;
mod store;
#[cfg(test)]
mod tests;

pub use fields::summarize;
pub use store::{reply_text, request_text};

use iosdb_core::backup::RESTORE_GAP;

/// No log of a simulated run has this many entries.
const LOG_LENGTH_MAX: u64 = 1 << 24;

/// Formats a value for the message of a violation. It is put in backticks, so that `Violation::property` omits it.
pub fn format_for_violation(value: &dyn std::fmt::Debug) -> String {
    format!("`{}`", summarize(value))
}

/// Formats a point in simulated time as seconds, rounded down to a millisecond.
pub fn format_time(nanos: u64) -> String {
    format!("{}.{:03} s", nanos / 1_000_000_000, nanos / 1_000_000 % 1000)
}

/// Formats a duration with at most three digits, and with a unit as in a scenario.
pub fn duration(nanos: u64) -> String {
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1000, "us")];
    let (unit, name) = units.into_iter().find(|(unit, _)| nanos >= *unit).unwrap_or((1, "ns"));
    match (nanos / unit, nanos % unit * 10 / unit) {
        (whole @ ..10, tenths @ 1..) => format!("{whole}.{tenths}{name}"),
        (whole, _) => format!("{whole}{name}"),
    }
}

/// Rounds the durations in a text. The text must not quote a client's data, which could be mistaken for a duration.
pub fn with_short_durations(text: &str) -> String {
    replace_words(text, |word| {
        let length: iosdb_core::Nanos = word.parse().ok()?;
        (word.len() > "1000ms".len() || word.ends_with("00us")).then(|| duration(length.0))
    })
}

/// Writes the fifth index after a restore as `1:5`, not as 4294967301. The text must not quote a client's data, which
/// could be mistaken for an index.
pub fn with_short_indexes(text: &str) -> String {
    replace_words(text, |word| {
        let offset = word.parse::<u64>().ok()?.checked_sub(RESTORE_GAP)?;
        (offset < LOG_LENGTH_MAX && !word.starts_with('0')).then(|| format!("1:{offset}"))
    })
}

/// Replaces the digests of batches and the hashes of states with letters. A reader only needs to see which of them are
/// equal, and that is hard with 16 hexadecimal digits.
#[derive(Default)]
pub struct DigestLetters {
    /// The digests in the order of their first occurrence.
    seen: Vec<String>,
}

impl DigestLetters {
    /// Writes the first digest as `A`, the second as `B`, and the 27th as `AA`. Quoted text is a client's data, and is
    /// left unchanged.
    pub fn replace(&mut self, text: &str) -> String {
        let mut parts: Vec<String> = text.split('"').map(str::to_string).collect();
        for unquoted in parts.iter_mut().step_by(2) {
            *unquoted = replace_words(unquoted, |word| is_digest(word).then(|| self.letters_for(word)));
        }
        parts.join("\"")
    }

    pub fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }

    fn letters_for(&mut self, digest: &str) -> String {
        let position = self.seen.iter().position(|seen| seen == digest).unwrap_or(self.seen.len());
        if position == self.seen.len() {
            self.seen.push(digest.to_string());
        }
        char::from(b'A' + (position % 26) as u8).to_string().repeat(position / 26 + 1)
    }
}

/// A word of 16 decimal digits does not count, because it is far more likely to be a revision or a timestamp.
fn is_digest(word: &str) -> bool {
    word.len() == 16
        && word.bytes().all(|byte| byte.is_ascii_hexdigit())
        && word.bytes().any(|byte| byte.is_ascii_lowercase())
}

/// Prepares the text of a violation for a reader: with short indexes, and with letters instead of digests.
pub fn readable_violation(text: &str) -> String {
    DigestLetters::default().replace(&with_short_indexes(text))
}

fn replace_words(text: &str, mut replace: impl FnMut(&str) -> Option<String>) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let mut result = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        result += replace(word).as_deref().unwrap_or(word);
        result += &part[word.len()..];
    }
    result
}

/// At most `length` characters of a text, and an ellipsis if there are more.
pub fn shortened(text: &str, length: usize) -> String {
    text.char_indices().nth(length).map_or_else(|| text.to_string(), |(end, _)| format!("{}…", &text[..end]))
}

/// Puts quotes around an escaped key or value, unless it is not empty and has only letters, digits and `/._-~`.
fn quoted(text: &str) -> String {
    let is_plain = !text.is_empty()
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-~".contains(character));
    if is_plain { text.to_string() } else { format!("\"{text}\"") }
}

/// Joins the parts that are not empty.
fn joined(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

/// Formats a transaction. One without conditions and without an `else` branch is shown as just its operations.
fn transaction(conditions: &str, then: &str, otherwise: &str) -> String {
    if conditions.is_empty() && otherwise.is_empty() && !then.is_empty() {
        return then.to_string();
    }
    let conditions = if conditions.is_empty() { "true" } else { conditions };
    let then = if then.is_empty() { "nothing" } else { then };
    format!("if {conditions} then {then}{}{otherwise} end", if otherwise.is_empty() { "" } else { " else " })
}
