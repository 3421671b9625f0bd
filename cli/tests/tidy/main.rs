//! Tidiness as a test: the tree follows the rules of CONTRIBUTING.md, and everything that pages name exists.
//!
//! Rules look at a [`Tree`], which is text by path, so that each of them can be shown to fire on a tree made up for it.

mod circles;
mod faults;
mod pages;
mod rules;
mod rule_tests;
mod tree;

use tree::Tree;

#[test]
fn the_tree_is_tidy() {
    let tree = Tree::of_this_workspace();
    assert!(tree.files.len() > 50, "the workspace was not found");
    let problems: Vec<String> = rules::ALL.iter().flat_map(|rule| rule(&tree)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
