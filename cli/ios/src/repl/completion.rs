//! Tab completion in the interactive client: commands, their options, and the keys of the cluster.

use crate::{arguments::Arguments, process::output::is_unprintable};
use clap::{Command, CommandFactory};
use iosdb_client::Store;
use iosdb_store::{Keys, Part, text::COMMANDS};
use rustyline::{
    Context, Helper,
    completion::Completer,
    highlight::Highlighter,
    hint::{Hinter, HistoryHinter},
    validate::Validator,
};
use std::collections::BTreeSet;

/// The maximum number of keys that one request asks for. A completion also stops sending requests once it has this many
/// candidates.
const KEYS_MAX: u32 = 100;
/// The maximum number of requests for one completion. If a page of keys ends inside a directory, the next request skips
/// the rest of that directory. A directory is a key prefix that ends with a slash.
const REQUESTS_MAX: usize = 20;

/// Completes words, and suggests lines from the command history.
pub struct LineHelper {
    /// The first words of the store's commands.
    commands: Vec<&'static str>,
    /// The commands of `ios`.
    root: Command,
    /// A separate connection, used to look up keys.
    store: Store,
    hinter: HistoryHinter,
}

impl LineHelper {
    pub fn new(store: Store) -> Self {
        let commands = COMMANDS.iter().filter_map(|command| command.name.split(' ').next());
        let root = Arguments::command();
        Self { commands: commands.chain(["help", "exit"]).collect(), root, store, hinter: HistoryHinter::new() }
    }

    /// The completions of the word `partial`. `earlier_words` are the words before it in the same command.
    fn candidates(&self, earlier_words: &[String], partial: &str) -> BTreeSet<String> {
        let matching =
            |names: Vec<&str>| names.into_iter().filter(|name| name.starts_with(partial)).map(Into::into).collect();
        let Self { root, store, .. } = self;
        let mut words = earlier_words.iter().skip_while(|word| ["help", "ios"].contains(&word.as_str())).peekable();
        let Some(first) = words.next().map(|word| word.to_lowercase()) else {
            return matching(subcommands(root).chain(self.commands.iter().copied()).collect());
        };
        let Some(mut command) = root.find_subcommand(if first == "update" { "put" } else { &first }) else {
            return BTreeSet::new();
        };
        while let Some(subcommand) = words.peek().and_then(|word| command.find_subcommand(word)) {
            command = subcommand;
            _ = words.next();
        }
        if partial.starts_with("--") {
            let options = command.get_arguments().filter_map(|option| Some(format!("--{}", option.get_long()?)));
            return options.filter(|option| option.starts_with(partial)).collect();
        }
        match is_key_next(command, words) {
            true => matching_keys(store, partial),
            false => matching(subcommands(command).collect()),
        }
    }
}

/// The names of the subcommands of `command`, except for hidden ones and `repl`.
pub fn subcommands(command: &Command) -> impl Iterator<Item = &str> {
    command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "repl").map(Command::get_name)
}

/// Whether the next argument after `words` is a key or a prefix.
fn is_key_next<'w>(command: &Command, mut words: impl Iterator<Item = &'w String>) -> bool {
    let is_key = |argument: &clap::Arg| {
        argument.get_value_names().is_some_and(|names| names.iter().any(|name| name == "KEY" || name == "PREFIX"))
    };
    let mut positionals = command.get_positionals();
    while let Some(word) = words.next() {
        let Some(name) = word.strip_prefix("--") else {
            positionals.next();
            continue;
        };
        let is_named = |option: &&clap::Arg| option.get_long_and_visible_aliases().unwrap_or_default().contains(&name);
        if let Some(option) = command.get_arguments().find(is_named)
            && option.get_action().takes_values()
            && !option.is_require_equals_set()
            && words.next().is_none()
        {
            return is_key(option);
        }
    }
    positionals.next().is_some_and(is_key)
}

/// The keys that begin with `partial`. Each key is cut off after the first slash that follows `partial`, and is quoted
/// as the user would type it. Keys that cannot be typed are omitted. The result is empty if the cluster does not
/// respond.
fn matching_keys(store: &Store, partial: &str) -> BTreeSet<String> {
    let mut candidates = BTreeSet::new();
    let mut from = Vec::new();
    for _ in 0..REQUESTS_MAX {
        let Some((keys, more)) = read_key_page(store, partial.as_bytes(), &from) else { break };
        for key in &keys {
            let slash = key.iter().skip(partial.len()).position(|byte| *byte == b'/');
            let name = slash.map_or(&key[..], |slash| &key[..=partial.len() + slash]);
            candidates.extend(quote_for_typing(name, slash.is_none()));
            // `0` follows `/` in ASCII, so replacing the slash with `0` makes the next page start after the whole
            // directory.
            from = if slash.is_some() { [&name[..name.len() - 1], b"0"].concat() } else { [name, b"\0"].concat() };
        }
        if !more {
            return candidates;
        }
        if candidates.len() >= KEYS_MAX as usize {
            break;
        }
    }
    // The editor inserts the common prefix of all candidates, but keys that were not fetched might not share that
    // prefix. Adding `partial` itself as a candidate prevents the insertion.
    if !candidates.is_empty() {
        candidates.extend(if partial.is_empty() {
            Some(String::new())
        } else {
            quote_for_typing(partial.as_bytes(), false)
        });
    }
    candidates
}

/// One page of keys under `prefix`, starting at `from`. Also returns whether more keys follow.
fn read_key_page(store: &Store, prefix: &[u8], from: &[u8]) -> Option<(Vec<Vec<u8>>, bool)> {
    let range = store.select(Keys::with_prefix(prefix, from, &mut Vec::new())).limit(KEYS_MAX);
    let page = range.pages(Part::Keys).next()?.ok()?;
    Some((page.entries.into_iter().map(|(key, _)| key).collect(), page.next.is_some()))
}

/// A key as the user would type it, quoted if necessary. For a partial key, the closing quote is omitted.
fn quote_for_typing(key: &[u8], is_whole: bool) -> Option<String> {
    let key = str::from_utf8(key).ok().filter(|key| !key.contains(is_unprintable))?;
    let is_plain =
        !key.starts_with(['"', '\'', '-', '{', '[']) && !key.contains(|c: char| c.is_whitespace() || c == ';');
    if is_plain && !["", "else", "end"].contains(&key) {
        return Some(key.to_owned());
    }
    Some(format!("\"{}{}", key.replace('\\', "\\\\").replace('"', "\\\""), if is_whole { "\"" } else { "" }))
}

/// The last command of a line that the user is still typing.
#[derive(Debug, PartialEq)]
struct PartialLine {
    /// The finished words of the command.
    earlier_words: Vec<String>,
    /// The byte offset of the unfinished word.
    word_start: usize,
    /// The text of the unfinished word.
    partial_word: String,
}

fn split_partial_line(line: &str) -> PartialLine {
    let mut earlier_words = Vec::<String>::new();
    let mut start = 0;
    let mut word = String::new();
    let mut quote = None;
    let mut characters = line.char_indices().peekable();
    while let Some((offset, character)) = characters.next() {
        match (quote, character) {
            (Some('"'), '\\') => {
                word.push(characters.next_if(|(_, next)| ['"', '\\'].contains(next)).map_or('\\', |(_, next)| next));
            }
            (Some(open), _) if character == open => quote = None,
            (None, '"' | '\'') if offset == start => quote = Some(character),
            (None, ' ') => {
                let is_branch = ["then", "else"].contains(&&line[start..offset]) && line.contains("if ");
                if line[start..offset].ends_with(';') || is_branch {
                    earlier_words.clear();
                } else if offset > start {
                    earlier_words.push(word.clone());
                }
                start = offset + 1;
                word = String::new();
            }
            _ => word.push(character),
        }
    }
    PartialLine { earlier_words, word_start: start, partial_word: word }
}

impl Helper for LineHelper {}
impl Highlighter for LineHelper {}
impl Validator for LineHelper {}

impl Hinter for LineHelper {
    type Hint = String;

    fn hint(&self, line: &str, position: usize, context: &Context<'_>) -> Option<String> {
        self.hinter.hint(line, position, context)
    }
}

impl Completer for LineHelper {
    type Candidate = String;

    fn complete(&self, line: &str, position: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let PartialLine { earlier_words, word_start, partial_word } = split_partial_line(&line[..position]);
        Ok((word_start, self.candidates(&earlier_words, &partial_word).into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_store::text::words;

    #[test]
    fn a_completed_key_is_read_back_as_that_key() {
        for key in ["a/b", "two words", "\"quoted\" \\", "'", "--prefix", "a;", "a;get", "end", "", "\u{e9}\u{a0}"] {
            let line = format!("get {}", quote_for_typing(key.as_bytes(), true).unwrap());
            assert_eq!(words(&line).unwrap()[1], key.as_bytes(), "{line}");
            assert_eq!(
                split_partial_line(&format!("put a 1; {line}")),
                PartialLine { earlier_words: vec!["get".to_owned()], word_start: 13, partial_word: key.to_owned() },
                "{line}"
            );
        }
        assert_eq!((quote_for_typing(b"\x1b[2J", true), quote_for_typing(b"\xff", true)), (None, None));
    }

    #[test]
    fn keys_are_offered_only_where_a_command_takes_one() {
        let root = Arguments::command();
        let takes_key = |line: &str| {
            let words = split_partial_line(line).earlier_words;
            is_key_next(root.find_subcommand(&words[0]).unwrap(), words[1..].iter())
        };
        for line in ["get ", "del --prefix ", "ls --rev 3 ", "watch --key ", "if version(a) = 0 then incr "] {
            assert!(takes_key(line), "{line}");
        }
        for line in ["put k ", "get --at ", "compact ", "status "] {
            assert!(!takes_key(line), "{line}");
        }
    }
}
