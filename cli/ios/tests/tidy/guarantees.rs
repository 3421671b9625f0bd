//! Checks that each guarantee of the README has a row that names its oracles and tests, and that those exist.

use crate::{
    faults::{backticked, exists},
    tree::Tree,
};

pub const PAGE: &str = "docs/internals/guarantees.md";
const ORACLES: &str = "sim/engine/src/oracle.rs";

pub fn checked_guarantees(tree: &Tree) -> Vec<String> {
    let text = |path: &str| tree.files.get(path).map_or("", String::as_str);
    let promised = bold_items(text("README.md"), "- **");
    let rows = bold_items(text(PAGE), "| **");
    let mut problems = Vec::new();
    if promised.iter().map(|(name, _)| name).ne(rows.iter().map(|(name, _)| name)) {
        problems.push(format!("{PAGE}: does not have one row for each guarantee of README.md, in their order"));
    }
    for (name, cells) in rows {
        if backticked(cells).next().is_none() {
            problems.push(format!("{PAGE}: nothing checks \"{name}\""));
        }
        let is_known = |check: &&str| text(ORACLES).contains(&format!(" = \"{check}\",")) || exists(tree, check);
        let unknown = backticked(cells).filter(|check| !is_known(check));
        problems.extend(unknown.map(|check| format!("{PAGE}: `{check}` is neither an oracle nor a test")));
    }
    problems
}

/// The lines of the section "Guarantees" that begin with `prefix`, split where their bold name ends.
fn bold_items<'a>(page: &'a str, prefix: &str) -> Vec<(&'a str, &'a str)> {
    let section = page.split("\n## ").find(|section| section.starts_with("Guarantees\n")).unwrap_or("");
    section.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once("**")).collect()
}
