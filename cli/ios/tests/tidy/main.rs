//! Tidiness as a test: the tree follows the rules of CONTRIBUTING.md, and everything that the documentation refers to
//! exists.
//!
//! Rules check a [`Tree`], which maps paths to file contents, so each rule can be tested on a synthetic tree.

mod blocks;
mod cycles;
mod faults;
mod guarantees;
mod layout;
mod model;
mod pages;
mod rules;
mod rule_tests;
mod stops;
mod tree;

use tree::Tree;

#[test]
fn the_tree_is_tidy() {
    let tree = Tree::of_this_workspace();
    assert!(tree.files.len() > 50, "the workspace was not found");
    let problems: Vec<String> = rules::ALL.iter().flat_map(|rule| rule(&tree)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
