//! Checks that `core/node/src/paxos/` matches the proved model, and that it contains no policy, such as timeouts,
//! options or limits.

use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};

const MODEL: &str = include_str!("../../../../sim/proof/protocol.model");
const PAGE: &str = "core/node/src/paxos/mod.rs";
const GUARDS_PAGE: &str = "docs/internals/guards.md";

/// The names in backticks in a table cell.
fn names(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// Where the table of actions in `page` disagrees with `model` or with the code.
fn problems(tree: &Tree, page: &str, model: &str) -> Vec<String> {
    let mut unlisted: BTreeSet<&str> =
        model.lines().filter_map(|line| line.strip_prefix("action ")?.split('(').next()).collect();
    let rows = page.lines().skip_while(|line| !line.starts_with("//! | action |")).skip(2);
    let mut problems = Vec::new();
    for row in rows.take_while(|line| line.starts_with("//! |")) {
        let [_, actions, file, functions, _] = row.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("a row has three cells: {row}");
        };
        problems.extend(
            names(actions).filter(|action| !unlisted.remove(action)).map(|action| format!("{action} is no action")),
        );
        if file != "the environment" {
            let code = tree.files.get(&format!("core/node/src/{}", file.trim_matches('`'))).map_or("", String::as_str);
            let functions = names(if functions.contains('`') { functions } else { actions });
            let missing = functions.filter(|name| !code.contains(&format!("fn {name}(")));
            problems.extend(missing.map(|name| format!("{file} has no function {name}")));
        }
    }
    problems.extend(unlisted.iter().map(|action| format!("{action} is not in the table")));
    problems
}

#[test]
fn each_action_of_the_model_has_a_function_or_belongs_to_the_environment() {
    let tree = Tree::of_this_workspace();
    let page = &tree.files[PAGE];
    assert_eq!(problems(&tree, page, MODEL), [""; 0], "in {PAGE}");
    let renamed = MODEL.replace("action lead(", "action rule(");
    assert_eq!(problems(&tree, page, &renamed), ["lead is no action", "rule is not in the table"]);
    let moved = page.replace("`log.rs`", "`ids.rs`");
    assert_eq!(problems(&tree, &moved, MODEL), ["`ids.rs` has no function extend_prefix"]);
}

/// The guards of the model, each as `action.guard`.
fn guards(model: &str) -> BTreeSet<String> {
    let mut guards = BTreeSet::new();
    let mut action = "";
    for line in model.lines() {
        if let Some((name, _)) = line.strip_prefix("action ").and_then(|rest| rest.split_once('(')) {
            action = name;
        } else if let Some((guard, _)) =
            line.trim_start().strip_prefix("require ").and_then(|rest| rest.split_once(':'))
        {
            guards.insert(format!("{action}.{guard}"));
        }
    }
    guards
}

/// The text of the function with this name. It ends at the first closing brace that is indented like its `fn`.
fn function<'a>(code: &'a str, name: &str) -> Option<&'a str> {
    let position = code.find(&format!("fn {name}("))?;
    let text = &code[code[..position].rfind('\n').map_or(0, |newline| newline + 1)..];
    let indentation = &text[..text.len() - text.trim_start().len()];
    Some(text.split_once(&format!("\n{indentation}}}"))?.0)
}

/// Whether the type, assertion or function that a row names in `location` exists and fits the row's `kind`.
fn is_enforced_at(tree: &Tree, guard: &str, kind: &str, location: &str) -> bool {
    let [file, item] = names(location).collect::<Vec<_>>()[..] else { return false };
    let Some(code) = tree.files.get(&format!("core/node/src/{file}")) else { return false };
    let guard_name = guard.rsplit('.').next().unwrap_or(guard);
    // The message of an assertion lists the names of its guards before a colon.
    let names_guard = |message: &str| message.split([':', ',']).any(|name| name.trim() == guard_name);
    match kind {
        "type" => [' ', '<', '('].iter().any(|next| code.contains(&format!("struct {item}{next}"))),
        "assertion" => function(code, item)
            .is_some_and(|text| text.contains("assert!(") && text.split('"').skip(1).step_by(2).any(names_guard)),
        "check" => function(code, item).is_some(),
        _ => false,
    }
}

/// Where the table of guards in `page` disagrees with `model` or with the code.
fn guard_problems(tree: &Tree, page: &str, model: &str) -> Vec<String> {
    let mut unlisted = guards(model);
    let mut counts = BTreeMap::new();
    let mut problems = Vec::new();
    let rows = page.lines().skip_while(|line| !line.starts_with("| guard |")).skip(2);
    for row in rows.take_while(|line| line.starts_with('|')) {
        let [_, guard, kind, location, explanation, _] = row.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("a row has four cells: {row}");
        };
        let guard = guard.trim_matches('`');
        if !unlisted.remove(guard) {
            problems.push(format!("{guard} is not a guard, or is listed twice"));
        }
        if explanation.is_empty() {
            problems.push(format!("{guard} has no explanation"));
        }
        if kind != "not checkable" && !is_enforced_at(tree, guard, kind, location) {
            problems.push(format!("{guard}: there is no such {kind} at {location}"));
        }
        *counts.entry(kind).or_insert(0) += 1;
    }
    problems.extend(unlisted.iter().map(|guard| format!("{guard} is not in the table")));
    for (kind, count) in counts {
        if !page.contains(&format!("\n| {kind} | {count} |")) {
            problems.push(format!("the number for \"{kind}\" must be {count}"));
        }
    }
    problems
}

#[test]
fn each_guard_of_the_model_is_enforced_or_listed_as_not_checkable() {
    let tree = Tree::of_this_workspace();
    let page = &tree.files[GUARDS_PAGE];
    assert_eq!(guard_problems(&tree, page, MODEL), [""; 0], "in {GUARDS_PAGE}");

    let renamed = MODEL.replace("require only_once:", "require once:");
    let expected = ["lead.only_once is not a guard, or is listed twice", "lead.once is not in the table"];
    assert_eq!(guard_problems(&tree, page, &renamed), expected);

    // This function has an assertion, but for another guard.
    let moved = page.replace("`take_index`", "`campaign`");
    let expected = ["propose.follows_phase1: there is no such assertion at `paxos/proposer.rs`: `campaign`"];
    assert_eq!(guard_problems(&tree, &moved, MODEL), expected);
}

#[test]
fn paxos_does_not_depend_on_time_or_options() {
    let tree = Tree::of_this_workspace();
    let files =
        tree.files.iter().filter(|(path, _)| path.starts_with("core/node/src/paxos/") && !path.contains("tests"));
    for (path, text) in files {
        let policy = ["Time", "Nanos", "Options", "Limit"].into_iter().find(|name| text.contains(name));
        assert_eq!(policy, None, "{path}: that belongs into core/node/src/replica/");
    }
}
