//! Golden tests of the protocol: one script for each behaviour.
//!
//! A script (`*.txt` in this directory) starts with a sentence that states what must happen, followed by commands.
//! Below each command, indented, are *the command's effects* on the nodes: trace events, messages, replies and disk
//! operations in their text form. The test compares these lines with the actual ones.
//! `UPDATE_EXPECT=1 cargo test -p iosdb-core --test nodes` rewrites them; read every changed line before you commit it.
//!
//! The commands are listed in [`commands`]; the scripts themselves are the best introduction. Two checks apply even
//! with `UPDATE_EXPECT=1`: the command `expect` asserts a node's status, and [`batch_registry`] verifies in every
//! script that each index has at most one proposed batch per view, and at most one chosen batch.

mod backup;
mod cluster;
mod commands;
mod coverage;
mod disk;
mod forge;
mod batch_registry;
mod recover;
mod script;

use expect_test::expect_file;
use std::{fs, panic, path::PathBuf};

fn scripts() -> Vec<PathBuf> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let files = fs::read_dir(directory).expect("the scripts are beside this file");
    let paths = files.map(|entry| entry.expect("a readable directory").path());
    let mut scripts: Vec<_> = paths.filter(|path| path.extension().is_some_and(|name| name == "txt")).collect();
    scripts.sort();
    scripts
}

#[test]
fn scripts_match_recorded_output() {
    let mut failed = Vec::new();
    for path in scripts() {
        let text = fs::read_to_string(&path).expect("a readable script");
        let name = path.file_stem().expect("a script has a name").to_string_lossy().into_owned();
        let outcome = panic::catch_unwind(|| match script::run(&text) {
            Ok(actual) => expect_file![path].assert_eq(&actual),
            Err(error) => panic!("{name}: {error}"),
        });
        if outcome.is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "scripts whose output has changed: {}", failed.join(", "));
}

#[test]
fn invalid_script_reports_line_and_error() {
    for (script, expected_error) in [
        ("Nothing.\n\n> elect n0\n", "line 3: the first command must be `cluster`"),
        ("Nothing.\n\n> cluster nodes=3\n> dance n0\n", "line 4: there is no command `dance`"),
        ("Nothing.\n\n> cluster nodes=3\n> put n0\n", "line 4: `put` needs more arguments"),
        ("Nothing.\n\n> cluster nodes=3\n> deliver n0>n1 Accept\n", "line 4: no such message is in transit"),
        ("Nothing.\n\n> cluster nodes=3\n> expect n0 leader\n", "line 4: the status line does not satisfy"),
        ("> cluster nodes=3\n", "line 1: a script must start with a sentence that describes it"),
    ] {
        let error = script::run(script).expect_err(script);
        assert!(error.contains(expected_error), "{script}: {error}");
    }
}

#[test]
fn scripts_cover_every_trace_event_and_every_reason_to_ignore_an_input() {
    let text: String = scripts().iter().map(|path| fs::read_to_string(path).expect("a readable script")).collect();
    assert_eq!(coverage::unreported_events(&text), Vec::<String>::new());
}
