//! Checks that each guarantee of the README has a row that names its oracles and tests, and that those exist. The
//! same goes for the promises of the reference pages.

use crate::{
    faults::{backticked, exists},
    tree::Tree,
};

pub const PAGE: &str = "docs/internals/guarantees.md";
const ORACLES: &str = "sim/engine/src/oracle.rs";
const PROMISES_TITLE: &str = "Promises and their checks";
/// The list of promises must refer to every section of these pages, so that a new section is not forgotten.
const PROMISING_PAGES: [&str; 3] = ["consistency.md", "faults.md", "limits.md"];

pub fn checked_guarantees(tree: &Tree) -> Vec<String> {
    let text = |path: &str| tree.files.get(path).map_or("", String::as_str);
    let promised = bold_items(text("README.md"), "- **");
    let rows = bold_items(text(PAGE), "| **");
    let mut problems = Vec::new();
    if promised.iter().map(|(name, _)| name).ne(rows.iter().map(|(name, _)| name)) {
        problems.push(format!("{PAGE}: does not have one row for each guarantee of README.md, in their order"));
    }
    let promises = section(text(PAGE), PROMISES_TITLE);
    for (name, cells) in rows.into_iter().chain(table_rows(promises)) {
        if backticked(cells).next().is_none() {
            problems.push(format!("{PAGE}: nothing checks \"{name}\""));
        }
        let is_known = |check: &&str| text(ORACLES).contains(&format!(" = \"{check}\",")) || exists(tree, check);
        let unknown = backticked(cells).filter(|check| !is_known(check));
        problems.extend(unknown.map(|check| format!("{PAGE}: `{check}` is neither an oracle nor a test")));
    }
    for page in PROMISING_PAGES {
        let lines = text(&format!("docs/reference/{page}")).lines();
        let titles = lines.filter_map(|line| line.strip_prefix("## ").or(line.strip_prefix("### ")));
        for title in titles.filter(|title| !promises.contains(&format!("(../reference/{page}#{})", anchor(title)))) {
            problems.push(format!("{PAGE}: \"{PROMISES_TITLE}\" has no link to the section \"{title}\" of {page}"));
        }
    }
    problems
}

fn anchor(title: &str) -> String {
    title.to_lowercase().replace(' ', "-").replace(|char: char| !char.is_alphanumeric() && char != '-', "")
}

fn section<'a>(page: &'a str, title: &str) -> &'a str {
    page.split("\n## ").find(|section| section.lines().next() == Some(title)).unwrap_or("")
}

/// The rows of all tables without their headers, split after the first cell.
fn table_rows(section: &str) -> impl Iterator<Item = (&str, &str)> {
    let rows = section.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" |"));
    rows.filter(|(first_cell, _)| !["promise", "---"].contains(first_cell))
}

/// The lines of the section "Guarantees" that begin with `prefix`, split where their bold name ends.
fn bold_items<'a>(page: &'a str, prefix: &str) -> Vec<(&'a str, &'a str)> {
    section(page, "Guarantees").lines().filter_map(|line| line.strip_prefix(prefix)?.split_once("**")).collect()
}
