//! Printing: results on stdout, notices on stderr, and the formatting of tables and durations.
//!
//! `println!` and `eprintln!` panic when a write fails. With the functions here, a closed pipe makes the command exit
//! silently, and a log file on a full disk does not stop a member.
//!
//! Keys and values may hold any bytes, and a terminal interprets some of them as control sequences. So all output to a
//! terminal is escaped here, whichever command prints it. Pipes and files get the exact bytes, except in tables and
//! notices: those are for people, and reach a terminal through `head` or `grep`.

pub use iosdb_admin::diagnosis::format_duration;

use crate::{
    exit::{CommandError, Exit},
    process::nonblocking_output,
};
use iosdb_config::shell_commands::with_runnable_commands;
use std::{
    borrow::Cow,
    fmt::Display,
    io::{self, ErrorKind, IsTerminal, Write},
    sync::OnceLock,
};
use unicode_width::UnicodeWidthStr;

/// A cell that is wider than this does not widen its column. Otherwise one long key would add its length to every row.
const PADDED_WIDTH_MAX: usize = 256;

static STDOUT_IS_TERMINAL: OnceLock<bool> = OnceLock::new();

/// Turns on escaping if stdout is a terminal. Unit tests do not call it, so their output is the same in
/// every environment.
pub fn detect_terminals() {
    STDOUT_IS_TERMINAL.get_or_init(|| io::stdout().is_terminal());
}

/// Whether a character is a control character, a Unicode line or paragraph separator, or a text direction control.
pub fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes unprintable characters and invalid UTF-8, in the syntax of a shell's `$'...'`. The characters in `exempt`
/// stay as they are. JSON output can contain unprintable characters from U+007F upwards, because JSON does not require
/// them to be escaped. These characters get a `\u` escape, so that the JSON stays valid.
fn escaped(bytes: &[u8], exempt: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if !is_unprintable(character) || exempt.contains(&character) => text.push(character),
                '\0'..' ' => text.extend((character as u8).escape_ascii().map(char::from)),
                _ => text.push_str(&format!("\\u{:04x}", u32::from(character))),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

fn escaped_on_terminal<'b>(bytes: &'b [u8], exempt: &[char]) -> Cow<'b, [u8]> {
    if STDOUT_IS_TERMINAL.get() == Some(&true) { escaped(bytes, exempt).into_bytes().into() } else { bytes.into() }
}

/// Formats a key or a value as a field of a line. On a terminal, line breaks are escaped too, so that the data cannot
/// fake a line of output.
pub fn format_field(bytes: &[u8]) -> Cow<'_, [u8]> {
    escaped_on_terminal(bytes, &[])
}

/// A key or a value as a cell of a table. It is escaped even if stdout is not a terminal.
pub fn format_cell(bytes: &[u8]) -> String {
    escaped(bytes, &[])
}

/// Prints bytes on stdout. On a broken pipe, the error has no message, so the command exits silently.
pub fn print_bytes(bytes: &[u8]) -> Result<(), CommandError> {
    write_stdout(&escaped_on_terminal(bytes, &['\n', '\t']))
}

/// The number of lines and columns of stdout, if it is a terminal. An unknown size counts as unlimited.
pub fn terminal_size() -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    Some([size.ws_row, size.ws_col].map(|count| if count == 0 { usize::MAX } else { count.into() }).into())
}

/// Replaces the content of the terminal, without flicker. Long lines are cut, because wrapping them would make the
/// terminal scroll.
pub fn redraw(text: &str) -> Result<(), CommandError> {
    let width = terminal_size().map_or(usize::MAX, |(_, columns)| columns - 1);
    let cut = |line: &str| format!("{}\x1b[K\n", cut_to_width(&escaped(line.as_bytes(), &[]), width));
    write_stdout(format!("\x1b[H{}\x1b[J", String::from_iter(text.lines().map(cut))).as_bytes())
}

/// The longest prefix of `text` that fits into `width` columns of a terminal.
fn cut_to_width(text: &str, width: usize) -> &str {
    // Prefixes are measured as a whole, because the width of a character can depend on its neighbors.
    let prefixes: Vec<&str> = text.char_indices().map(|(offset, _)| &text[..offset]).chain([text]).collect();
    prefixes[prefixes.partition_point(|prefix| prefix.width() <= width) - 1]
}

/// Appends spaces until `text` fills `width` columns of a terminal. The padding of `format!` counts characters instead,
/// although a character may take two columns, or none.
pub fn pad_to_width(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()))
}

fn write_stdout(bytes: &[u8]) -> Result<(), CommandError> {
    if let Some(stdout) = nonblocking_output::stdout() {
        stdout.push(bytes);
        return Ok(());
    }
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => CommandError::new(Exit::Error, ""),
        _ => CommandError::system("write to standard output", error),
    })
}

pub fn print_line(text: impl Display) -> Result<(), CommandError> {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Prints a human-readable line on stderr. Ignores errors: there is no other place to report them.
pub fn print_notice(text: impl Display) {
    let line = format!("{text}\n");
    let line = escaped(with_runnable_commands(&line).as_bytes(), &['\n', '\t']).into_bytes();
    match nonblocking_output::stderr() {
        Some(stderr) => stderr.push(&line),
        None => drop(io::stderr().lock().write_all(&line)),
    }
}

/// A table with a heading: left-aligned columns, two spaces apart.
pub fn format_table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let names: Vec<String> = heading.iter().map(|cell| (*cell).to_owned()).collect();
    align_columns(&mut vec![0; heading.len()], &[&[names], rows].concat())
}

/// A number of bytes, in the largest unit in which it is at least 1.
pub fn format_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1}{unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

/// A number with a noun that has a regular plural, such as "1 lease" or "2 leases".
pub fn format_count(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Like [`format_count`], followed by the verb that agrees with the count, such as "1 key was" or "2 keys were".
pub fn format_count_with_verb(count: impl Display, noun: &str, singular_verb: &str, plural_verb: &str) -> String {
    let count = count.to_string();
    let verb = if count == "1" { singular_verb } else { plural_verb };
    format!("{} {verb}", format_count(count, noun))
}

/// Rows of left-aligned columns, two spaces apart. Columns are at least `widths` wide; wider cells enlarge `widths`, so
/// that a table can be printed in several parts.
pub fn align_columns(widths: &mut [usize], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> =
        rows.iter().map(|row| row.iter().map(|text| format_cell(text.as_bytes())).collect()).collect();
    for (column, cell) in rows.iter().flat_map(|row| (0..).zip(row)) {
        if let width @ ..=PADDED_WIDTH_MAX = cell.width() {
            widths[column] = widths[column].max(width);
        }
    }
    let mut lines = String::new();
    for row in rows {
        let padded: Vec<String> = row.iter().zip(&*widths).map(|(cell, width)| pad_to_width(cell, *width)).collect();
        lines.push_str(padded.join("  ").trim_end());
        lines.push('\n');
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_json_stays_valid() {
        assert_eq!(escaped(b"\x1b[2J\0\r\n\xff\xc3", &[]), r"\x1b[2J\x00\r\n\xff\xc3");
        assert_eq!(escaped("\"\u{e9}\" \\ \u{65e5}\n".as_bytes(), &['\n']), "\"\u{e9}\" \\ \u{65e5}\n");
        let value = serde_json::Value::from("\u{1b}\u{7f}\u{9b}\u{202e}");
        let shown = escaped(value.to_string().as_bytes(), &[]);
        assert_eq!(shown, r#""\u001b\u007f\u009b\u202e""#);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).unwrap(), value);
    }

    #[test]
    fn columns_are_aligned_after_wide_and_combining_characters() {
        let rows = ["日本語", "e\u{301}", "abc"].map(|key| vec![key.to_owned(), "1".to_owned()]);
        assert_eq!(format_table(&["KEY", "N"], &rows), "KEY     N\n日本語  1\ne\u{301}       1\nabc     1\n");
    }

    #[test]
    fn a_line_is_cut_at_the_edge_of_the_terminal() {
        assert_eq!(
            [0, 1, 2, 3, 4, 5, 6].map(|width| cut_to_width("a日本", width)),
            ["", "a", "a", "a日", "a日", "a日本", "a日本"]
        );
        assert_eq!(cut_to_width("e\u{301}e\u{301}", 1), "e\u{301}");
    }

    #[test]
    fn a_table_has_no_control_characters_even_in_a_pipe() {
        assert_eq!(format_table(&["KEY"], &[vec!["\x1b[2J\r".to_owned()]]), "KEY\n\\x1b[2J\\r\n");
        assert_eq!(format_cell(b"a\nb"), r"a\nb");
    }

    #[test]
    fn a_long_cell_does_not_widen_its_column() {
        let key = "k".repeat(70_000);
        let rows = [vec![key.clone(), "1".to_owned()], vec!["a".to_owned(), "2".to_owned()]];
        assert_eq!(format_table(&["KEY", "VALUE"], &rows), format!("KEY  VALUE\n{key}  1\na    2\n"));
    }

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0, 1, 11].map(|count| format_count(count, "lease")), ["0 leases", "1 lease", "11 leases"]);
        assert_eq!(format_count_with_verb(1, "key", "was", "were"), "1 key was");
        assert_eq!(format_count_with_verb(2, "key", "was", "were"), "2 keys were");
    }
}
