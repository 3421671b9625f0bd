//! Rejects retired terms in the names and the text of all files.
//!
//! Only terms that are wrong in every context are listed here. Reviewers judge the other words of the table in
//! `docs/internals/style.md`.

use crate::tree::Tree;
use std::collections::BTreeSet;

struct Term {
    /// The spellings, in lower case and with at most two words. The first one names the term.
    forms: &'static [&'static str],
    replacement: &'static str,
}

const RETIRED_TERMS: [Term; 7] = [
    Term { forms: &["roster", "rosters"], replacement: "\"membership\" or \"member list\"" },
    Term { forms: &["stranger", "strangers"], replacement: "\"unauthenticated client\"" },
    Term { forms: &["mend", "mends", "mended", "mending"], replacement: "\"fix\" or \"repair\"" },
    Term { forms: &["planted"], replacement: "\"mutant\" or \"injected\"" },
    Term { forms: &["folder", "folders", "subfolder", "subfolders"], replacement: "\"directory\"" },
    Term { forms: &["way back", "ways back"], replacement: "\"recovery procedure\" or \"rollback\"" },
    Term { forms: &["processor time", "processor times"], replacement: "\"CPU time\"" },
];

/// Allows a term in one file, for example because it is part of a frozen format.
struct Exception {
    path: &'static str,
    /// The first form of a term, or [`EVERY_TERM`].
    term: &'static str,
    reason: &'static str,
}

const EVERY_TERM: &str = "*";

const EXCEPTIONS: &[Exception] = &[
    Exception { path: "cli/ios/tests/tidy/terms.rs", term: EVERY_TERM, reason: "defines and tests this rule" },
    Exception { path: "docs/internals/style.md", term: EVERY_TERM, reason: "lists the retired terms" },
    Exception {
        path: "runtime/client/src/lib.rs",
        term: "roster",
        reason: "an alias in the frozen API of iosdb-client",
    },
    Exception {
        path: "runtime/engine-client/src/operator.rs",
        term: "roster",
        reason: "deprecated methods in the frozen API of iosdb-client",
    },
    Exception { path: "sim/cli/src/main.rs", term: "planted", reason: "the former name of a command" },
    Exception { path: "sim/engine/src/scenario/parse.rs", term: "roster", reason: "scenario syntax" },
    Exception { path: "docs/reference/scenarios.md", term: "mend", reason: "scenario syntax" },
    Exception { path: "scenarios/disks/log-file-is-readable-again.ios", term: "mend", reason: "scenario syntax" },
    Exception { path: "sim/engine/src/generator/mod.rs", term: "mend", reason: "scenario syntax" },
    Exception { path: "sim/engine/src/outcome.rs", term: "mend", reason: "scenario syntax" },
    Exception { path: "sim/engine/src/scenario/faults/mod.rs", term: "mend", reason: "scenario syntax" },
    Exception { path: "sim/engine/src/scenario/tests/mod.rs", term: "mend", reason: "scenario syntax" },
    Exception { path: "sim/engine/src/world/tests.rs", term: "mend", reason: "scenario syntax" },
];

/// Reports each use of a retired term that no exception allows, and each exception that allows nothing.
fn retired_terms(tree: &Tree, exceptions: &[Exception]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut used_exceptions = BTreeSet::new();
    for (path, text) in &tree.files {
        let text = tree.other_texts.get(path).unwrap_or(text);
        let in_path = find_terms(path).into_iter().map(|(_, term)| (format!("{path} (file name)"), term));
        let in_text = find_terms(text).into_iter().map(|(line, term)| (format!("{path}:{line}"), term));
        for (location, term) in in_path.chain(in_text) {
            let name = term.forms[0];
            let applies =
                |exception: &Exception| exception.path == path && [name, EVERY_TERM].contains(&exception.term);
            if let Some(index) = exceptions.iter().position(applies) {
                used_exceptions.insert(index);
            } else {
                problems.push(format!("{location}: \"{name}\" is a retired term; write {}", term.replacement));
            }
        }
    }
    for (index, Exception { path, term, reason }) in exceptions.iter().enumerate() {
        if !used_exceptions.contains(&index) {
            problems.push(format!("{path}: the exception for \"{term}\" ({reason}) is no longer needed; remove it"));
        }
    }
    problems
}

/// The retired terms in `text`, each with the number of the line on which it ends.
fn find_terms(text: &str) -> Vec<(usize, &'static Term)> {
    // Most files contain no term. Searching for substrings is much faster than splitting them into words.
    let lower_case = text.to_ascii_lowercase();
    let mut candidates = Vec::new();
    for term in &RETIRED_TERMS {
        for form in term.forms.iter().filter(|form| form.split(' ').all(|word| lower_case.contains(word))) {
            let (first_word, last_word) = form.split_once(' ').unwrap_or(("", form));
            candidates.push((first_word, last_word, term));
        }
    }
    let mut found = Vec::new();
    for (first_word, last_word, term) in candidates {
        let is_word_at =
            |start, word: &str| is_word_boundary(text, start) && is_word_boundary(text, start + word.len());
        for (start, _) in lower_case.match_indices(last_word).filter(|(start, word)| is_word_at(*start, word)) {
            // The words of a phrase may be separated by a line break and a comment marker, or be parts of a name.
            let before = lower_case[..start].trim_end_matches([' ', '\t', '\n', '_', '-', '/', '!', '#', '*', '\\']);
            let has_first_word =
                before.ends_with(first_word) && is_word_at(before.len() - first_word.len(), first_word);
            if first_word.is_empty() || has_first_word {
                found.push((text[..start].matches('\n').count() + 1, term));
            }
        }
    }
    found.sort_by_key(|(line, _)| *line);
    found
}

/// Whether a word can begin or end at this byte offset. The parts of snake_case and CamelCase names count as words.
fn is_word_boundary(text: &str, offset: usize) -> bool {
    let (before, after) = text.as_bytes().split_at(offset);
    let (Some(previous), Some(next)) = (before.last(), after.first()) else { return true };
    if !previous.is_ascii_alphabetic() || !next.is_ascii_alphabetic() {
        return true;
    }
    let follows_escape = before.ends_with(b"\\n") || before.ends_with(b"\\t");
    let is_capitalized = after.get(1).is_some_and(u8::is_ascii_lowercase);
    follows_escape || next.is_ascii_uppercase() && (previous.is_ascii_lowercase() || is_capitalized)
}

fn check_file(path: &str, text: &str) -> Vec<String> {
    retired_terms(&Tree::synthetic(&[(path, text)]), &[])
}

#[test]
fn the_workspace_has_no_retired_terms() {
    let problems = retired_terms(&Tree::of_this_workspace(), EXCEPTIONS);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn every_form_is_rejected_with_its_replacement() {
    for term in &RETIRED_TERMS {
        let expected = format!("a.md:2: \"{}\" is a retired term; write {}", term.forms[0], term.replacement);
        for form in term.forms {
            assert_eq!(check_file("a.md", &format!("# Title\nThe {form}.\n")), [expected.as_str()]);
        }
    }
}

#[test]
fn terms_are_found_in_names_and_across_lines() {
    for text in [
        "fn poll_roster()",
        "struct DisksMended;",
        "struct TLSStranger;",
        "const FOLDERS_MAX",
        "enum WayBack",
        "processor_time",
        "/// the way\n    /// back",
        "# Processor\n# time",
        "\"a\\nfolder\"",
    ] {
        assert_eq!(check_file("a.rs", text).len(), 1, "{text}");
    }
    assert_eq!(check_file("a/roster.rs", "").len(), 1);
}

#[test]
fn scripts_are_checked() {
    let mut tree = Tree::synthetic(&[("deploy/site", "")]);
    tree.other_texts.insert("deploy/site".to_owned(), "# Copies the folder.".to_owned());
    assert_eq!(retired_terms(&tree, &[]).len(), 1);
}

#[test]
fn similar_words_are_accepted() {
    let text = "amend, recommended, trimEnd, AMEND, halfway back, this way. Back then, a processor timer";
    assert_eq!(check_file("a.md", text), Vec::<String>::new());
}

#[test]
fn an_exception_allows_one_term_in_one_file_and_must_be_needed() {
    let exceptions = [Exception { path: "a.md", term: "folder", reason: "frozen" }];
    let check = |files| retired_terms(&Tree::synthetic(files), &exceptions);
    assert_eq!(check(&[("a.md", "folders")]), Vec::<String>::new());
    assert_eq!(check(&[("a.md", "folder roster"), ("b.md", "folder")]).len(), 2);
    assert_eq!(check(&[("a.md", "")]), ["a.md: the exception for \"folder\" (frozen) is no longer needed; remove it"]);
}
