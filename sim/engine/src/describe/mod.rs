//! How traces, stories, diagrams and violations write requests, answers, times and indexes.

mod fields;
mod store;
#[cfg(test)]
mod tests;

pub use fields::summarize;
pub use store::{reply_text, request_text};

use iosdb_core::backup::RESTORE_GAP;

/// No log of a simulated run has this many entries.
const LOG_LENGTH_MAX: u64 = 1 << 24;

/// A value in the text of a violation. The backticks keep it out of the violation's `property`.
pub fn cited(value: &dyn std::fmt::Debug) -> String {
    format!("`{}`", summarize(value))
}

/// A time of the run, rounded down to a millisecond.
pub fn clock(nanos: u64) -> String {
    format!("{}.{:03} s", nanos / 1_000_000_000, nanos / 1_000_000 % 1000)
}

/// A duration with two or three digits, and a unit as in a scenario.
pub fn duration(nanos: u64) -> String {
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1000, "us")];
    let (unit, name) = units.into_iter().find(|(unit, _)| nanos >= *unit).unwrap_or((1, "ns"));
    match (nanos / unit, nanos % unit * 10 / unit) {
        (whole @ ..10, tenths @ 1..) => format!("{whole}.{tenths}{name}"),
        (whole, _) => format!("{whole}{name}"),
    }
}

/// Shortens the durations in a text that quotes no client's data.
pub fn with_short_durations(text: &str) -> String {
    replace_words(text, |word| {
        let span: iosdb_core::Nanos = word.parse().ok()?;
        (word.len() > "1000ms".len() || word.ends_with("00us")).then(|| duration(span.0))
    })
}

/// Writes the fifth index after a restore as `1:5`, not as 4294967301. The text must quote no client's data.
pub fn with_short_indexes(text: &str) -> String {
    replace_words(text, |word| {
        let offset = word.parse::<u64>().ok()?.checked_sub(RESTORE_GAP)?;
        (offset < LOG_LENGTH_MAX && !word.starts_with('0')).then(|| format!("1:{offset}"))
    })
}

fn replace_words(text: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let is_separator = |it: char| !it.is_ascii_alphanumeric();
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

/// Puts quotes around an escaped key or value, unless it is plainly one word.
fn quoted(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-~".contains(it));
    if is_plain { text.to_string() } else { format!("\"{text}\"") }
}

/// Joins the parts that are not empty.
fn joined(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

fn transaction(conditions: &str, then: &str, otherwise: &str) -> String {
    if conditions.is_empty() && otherwise.is_empty() && !then.is_empty() {
        return then.to_string();
    }
    let conditions = if conditions.is_empty() { "true" } else { conditions };
    let then = if then.is_empty() { "nothing" } else { then };
    format!("if {conditions} then {then}{}{otherwise} end", if otherwise.is_empty() { "" } else { " else " })
}
