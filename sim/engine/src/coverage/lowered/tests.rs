//! Checks each limit in the source of the core, the store and the gateway: either `sim covers` counts the runs that
//! reach the limit, or docs/testing/simulator.md says why those runs are not counted.

use super::{GATEWAY_PREFIX, LOWERED};
use crate::scenario::{Cluster, fields::Record};
use iosdb_core::Limit;
use std::{collections::BTreeSet, fs, path::Path};

/// A numeric constant is a limit if its name has several words, and one of those words is in this list.
const LIMIT_WORDS: &[&str] =
    &["MAX", "MIN", "LIMIT", "BYTES", "SIZE", "ENTRIES", "KEYS", "PER", "QUOTA", "BUDGET", "CREDIT", "CAPACITY"];

/// The names of the limits that a source file declares before its tests.
fn declared_limits(source: &str) -> impl Iterator<Item = &str> {
    source.lines().take_while(|line| *line != "mod tests {").filter_map(|line| {
        let (name, rest) = line.split_once("const ")?.1.split_once(": ")?;
        let is_number = ["usize", "u64", "u32", "u16", "u8", "Span", "Work"].contains(&rest.split_once(" =")?.0);
        (is_number && name.contains('_') && name.split('_').any(|word| LIMIT_WORDS.contains(&word))).then_some(name)
    })
}

/// Adds each limit that is declared in `folder` or its subfolders to `found`, as `module::NAME`.
fn collect_limits(folder: &Path, found: &mut BTreeSet<String>) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            collect_limits(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let module = if path.ends_with("mod.rs") { folder } else { &path }.file_stem().unwrap().display();
            let source = fs::read_to_string(&path).unwrap();
            found.extend(declared_limits(&source).map(|name| format!("{module}::{name}")));
        }
    }
}

/// The parts of a Markdown text that are between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[test]
fn every_limit_constant_is_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut declared = BTreeSet::new();
    for folder in ["core/src", "core/store/src", "runtime/gateway/src"] {
        collect_limits(&root.join(folder), &mut declared);
    }
    let document = fs::read_to_string(root.join("docs/testing/simulator.md")).unwrap();
    let section = document.split("\n## ").find(|section| section.starts_with("Constants that")).unwrap();
    let is_constant = |span: &&str| span.split_once("::").is_some_and(|(_, name)| name == name.to_uppercase());
    let listed: BTreeSet<String> = code_spans(section).filter(is_constant).map(String::from).collect();
    let unlisted: Vec<_> = declared.difference(&listed).collect();
    assert!(unlisted.is_empty(), "add these to `Limits`, `WorkLimits` or docs/testing/simulator.md: {unlisted:?}");
    let stale: Vec<_> = listed.difference(&declared).collect();
    assert!(stale.is_empty(), "docs/testing/simulator.md names constants that no longer exist: {stale:?}");
    for goal in section.lines().filter(|line| line.starts_with('|')).filter_map(|row| code_spans(row).last()) {
        assert!(crate::coverage::all().any(|(name, _)| name == goal), "{goal} is not a coverage goal");
    }
}

#[test]
fn a_new_limit_constant_is_found() {
    let source = "pub(super) const NEW_MAX: usize = 1;\nconst TAG: u64 = 1;\nmod tests {\nconst OWN_MAX: u64 = 1;";
    assert_eq!(declared_limits(source).collect::<Vec<_>>(), ["NEW_MAX"]);
}

#[test]
fn the_generator_lowers_every_field_of_the_limits() {
    let store_limits = format!("{:?}", Cluster::default().store_limits);
    let store_fields = store_limits.split(' ').filter_map(|word| word.strip_suffix(':'));
    let gateway_limits = format!("{:?}", Cluster::default().gateway_limits);
    let gateway_fields = gateway_limits.split(' ').filter_map(|word| word.strip_suffix(':'));
    // `docs/testing/simulator.md` names the tests that cover these fields instead.
    let not_lowered = ["progress_interval", "transaction_operations_max", "message_bytes_max", "request_memory_max"];
    let gateway_keys: Vec<String> = gateway_fields
        // Timeouts are shortened with the other durations.
        .filter(|field| !not_lowered.contains(field) && !field.ends_with("_timeout"))
        .map(|field| [GATEWAY_PREFIX, field].concat())
        .collect();
    let store_fields = store_fields.filter(|field| *field != "request_work");
    let core_fields = Limit::ALL.iter().map(|limit| limit.name());
    for field in core_fields.chain(store_fields).chain(gateway_keys.iter().map(String::as_str)) {
        assert!(Cluster::KEYS.contains(&field) && LOWERED.iter().any(|limit| limit.key == field), "{field}");
    }
}
