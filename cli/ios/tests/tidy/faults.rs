//! Checks the page that lists the faults of the Go prototype. Here a fault is a bug, not an injected failure. Every row
//! must list tests that exist, and every test named after a fault must be listed.

use crate::tree::Tree;

/// The page that lists the faults.
pub const PAGE: &str = "docs/internals/prototype-faults.md";
/// Number of faults on the page. They all stay listed, because a fixed fault could come back.
pub const FAULT_COUNT: usize = 23;

/// The table row of one fault. The row lists the regression tests. To check those tests, the fault was reintroduced
/// on purpose, and the row says how.
struct Row<'a> {
    number: &'a str,
    tests: Vec<&'a str>,
    reintroduction: &'a str,
}

/// Checks that the tests on the page exist, and that the page lists every test named after a fault.
pub fn prototype_faults(tree: &Tree) -> Vec<String> {
    let page = tree.files.get(PAGE).map_or("", String::as_str);
    let rows: Vec<Row> = page.lines().filter_map(parse_row).collect();
    let mut problems = Vec::new();
    if rows.iter().map(|row| row.number.to_string()).ne((1..=FAULT_COUNT).map(|number| number.to_string())) {
        problems.push(format!("{PAGE}: does not have one row for each of the {FAULT_COUNT} faults, in their order"));
    }
    for Row { number, tests, reintroduction } in &rows {
        if tests.is_empty() {
            problems.push(format!("{PAGE}: fault {number} has no regression test"));
        }
        let missing = tests.iter().filter(|test| !exists(tree, test));
        problems.extend(missing.map(|test| format!("{PAGE}: fault {number} lists {test}, which does not exist")));
        let edited_file = backticked(reintroduction).next().filter(|file| tree.files.contains_key(*file));
        if edited_file.is_none() {
            problems.push(format!("{PAGE}: fault {number} does not say in which file it was reintroduced"));
        }
    }
    for (number, test) in named_after_faults(tree) {
        if !rows.iter().any(|row| row.number == number && row.tests.contains(&test.as_str())) {
            problems.push(format!("{PAGE}: {test} is named after fault {number}, whose row does not list it"));
        }
    }
    problems
}

/// Parses `| number | fault | tests | how it was reintroduced, and what failed |`.
fn parse_row(line: &str) -> Option<Row<'_>> {
    let cells: Vec<&str> = line.strip_prefix('|')?.strip_suffix('|')?.split(" | ").map(str::trim).collect();
    let [number, _, tests, reintroduction] = cells[..] else { return None };
    number.parse::<usize>().ok()?;
    Some(Row { number, tests: backticked(tests).collect(), reintroduction })
}

pub fn backticked(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Whether a test exists. `test` is either the path of a file, or `path::name` for a test in that file.
pub fn exists(tree: &Tree, test: &str) -> bool {
    match test.split_once("::") {
        Some((path, name)) => tree.files.get(path).is_some_and(|text| has_test(text, name)),
        None => tree.files.contains_key(test),
    }
}

/// Whether `source` has a function with this name, and `#[test]` is one of its attributes.
fn has_test(source: &str, name: &str) -> bool {
    source.split_once(&format!("fn {name}()")).is_some_and(|(before, _)| {
        let mut attributes = before.trim_end().lines().rev().map(str::trim).take_while(|line| line.starts_with("#["));
        attributes.any(|attribute| attribute == "#[test]")
    })
}

/// The scripts, scenarios and tests whose names begin with the number of a fault, as `(fault number, test)`.
fn named_after_faults(tree: &Tree) -> Vec<(String, String)> {
    let mut named = Vec::new();
    for (path, text) in &tree.files {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        if matches!(dir, "scenarios/prototype" | "core/node/tests/golden") {
            named.extend(fault_number(name).map(|number| (number, path.clone())));
        }
        for line in text.lines().filter(|_| path.ends_with(".rs")) {
            let name = line.strip_prefix("fn ").and_then(|rest| rest.split_once('(')).map(|(name, _)| name);
            named.extend(name.and_then(|name| Some((fault_number(name)?, format!("{path}::{name}")))));
        }
    }
    named
}

/// The fault number in a name such as `f07_...` or `f07-...`.
fn fault_number(name: &str) -> Option<String> {
    let (digits, rest) = name.strip_prefix('f')?.split_at_checked(2)?;
    rest.strip_prefix(['_', '-'])?;
    digits.parse::<usize>().ok().map(|number| number.to_string())
}
