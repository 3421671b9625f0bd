//! The rules for pages: everything that they name exists, and the two that all readers begin with are short.

use crate::tree::{LEFT_OUT, Tree};

/// Pages with a largest size in bytes.
const SHORT: [(&str, usize); 2] = [("README.md", 8 << 10), ("ARCHITECTURE.md", 12 << 10)];

/// The part of ARCHITECTURE.md that says where to add something.
const RECIPES: &str = "\n## Recipes";

/// Longer pages are not read to their end.
pub fn short_pages(tree: &Tree) -> Vec<String> {
    let sizes = SHORT.iter().map(|(page, most)| (page, most, tree.files.get(*page).map_or(0, String::len)));
    let long = sizes.filter(|(_, most, size)| size > most);
    long.map(|(page, most, size)| format!("{page}: {size} bytes, more than {most}; move something to docs/")).collect()
}

/// A page that names a file or folder, or links to a file, names one that exists.
pub fn named_files(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (page, text) in tree.ending(".md") {
        let folder = page.rsplit_once('/').map_or(String::new(), |(folder, _)| format!("{folder}/"));
        for quoted in quoted(text).filter(|quoted| is_path(tree, quoted)) {
            if !exists(tree, quoted) && !exists(tree, &format!("{folder}{quoted}")) {
                problems.push(format!("{page}: names {quoted}, which does not exist"));
            }
        }
        for target in link_targets(text).filter(|target| !target.is_empty() && !target.contains("://")) {
            if !exists(tree, &resolve(&folder, target)) {
                problems.push(format!("{page}: links to {target}, which does not exist"));
            }
        }
    }
    problems
}

/// Each recipe names files, and after a file the items in it that its reader has to find.
pub fn recipes(tree: &Tree) -> Vec<String> {
    let page = tree.files.get("ARCHITECTURE.md").map_or("", String::as_str);
    let Some((_, recipes)) = page.split_once(RECIPES) else {
        return vec![format!("ARCHITECTURE.md: lacks the section `{}`", RECIPES.trim())];
    };
    let mut problems = Vec::new();
    for row in recipes.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| ")) {
        let Some((_, locations)) = row.trim_matches([' ', '|']).split_once(" | ") else { continue };
        let mut file = None;
        for name in quoted(locations) {
            if exists(tree, name) {
                file = tree.files.get(name).map(|text| (name, text));
            } else if let Some((path, text)) = file
                && !text.contains(name)
            {
                problems.push(format!("ARCHITECTURE.md: sends readers to `{name}` in {path}, which is not there"));
            }
        }
    }
    problems
}

/// The texts between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Whether a text is meant as a path in this tree: it begins with one of the root's folders. What is made while the
/// project is built or run is not in the tree.
fn is_path(tree: &Tree, text: &str) -> bool {
    let Some((folder, rest)) = text.split_once('/') else { return false };
    let is_made = text.split('/').any(|part| LEFT_OUT.contains(&part));
    !rest.contains(|c: char| "*<>{}: \n".contains(c)) && !is_made && exists(tree, &format!("{folder}/"))
}

/// Whether there is such a file, or such a folder.
fn exists(tree: &Tree, path: &str) -> bool {
    let folder = format!("{}/", path.trim_end_matches('/'));
    tree.files.contains_key(path)
        || tree.files.range(folder.clone()..).next().is_some_and(|(at, _)| at.starts_with(&folder))
}

/// The targets of links in a page, `[text](target)` or `[text]: target`, without the section within the target.
fn link_targets(text: &str) -> impl Iterator<Item = &str> {
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let listed = text.lines().filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    inline.chain(listed).filter_map(|target| target.split('#').next())
}

/// Resolves the link `target` of a page in `folder` to a path from the root.
fn resolve(folder: &str, target: &str) -> String {
    let mut path: Vec<&str> = folder.split_terminator('/').collect();
    for part in target.split('/') {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path.join("/")
}
