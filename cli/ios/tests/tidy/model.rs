//! `core/node/src/paxos/` stays beside its proof, and apart from policy.

use crate::tree::Tree;
use std::collections::BTreeSet;

const MODEL: &str = include_str!("../../../../sim/proof/protocol.model");
const PAGE: &str = "core/node/src/paxos/mod.rs";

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
        problems.extend(names(actions).filter(|it| !unlisted.remove(it)).map(|it| format!("{it} is no action")));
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

#[test]
fn paxos_knows_no_time_and_no_options() {
    let tree = Tree::of_this_workspace();
    let files =
        tree.files.iter().filter(|(path, _)| path.starts_with("core/node/src/paxos/") && !path.contains("tests"));
    for (path, text) in files {
        let policy = ["Time", "Nanos", "Options", "Limit"].into_iter().find(|name| text.contains(name));
        assert_eq!(policy, None, "{path}: that belongs into core/node/src/replica/");
    }
}
