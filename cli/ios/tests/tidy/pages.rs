//! The rules for documentation pages: every file and section that they mention exists, and the site lists each page.

use crate::tree::{GENERATED_DIRECTORIES, Tree};

/// The heading of the section of ARCHITECTURE.md that says where to add new code.
const RECIPES_HEADING: &str = "\n## Recipes";

/// The table of contents of the site.
pub const SUMMARY: &str = "docs/SUMMARY.md";

/// Every file or directory that a page mentions or links to exists.
pub fn referenced_files(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (page, text) in tree.files_with_suffix(".md") {
        let dir = directory_of(page);
        for mentioned in backticked(text).filter(|mentioned| is_path(tree, mentioned)) {
            if !exists(tree, mentioned) && !exists(tree, &format!("{dir}{mentioned}")) {
                problems.push(format!("{page}: mentions {mentioned}, which does not exist"));
            }
        }
        for (target, _) in link_targets(text).filter(|(target, _)| !target.is_empty()) {
            if !exists(tree, &resolve(dir, target)) {
                problems.push(format!("{page}: links to {target}, which does not exist"));
            }
        }
    }
    problems
}

/// Every `#section` in a link is a heading of the linked page.
pub fn anchors(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (page, text) in tree.files_with_suffix(".md") {
        for (target, anchor) in link_targets(text).filter(|(_, anchor)| !anchor.is_empty()) {
            let linked = if target.is_empty() { page.to_owned() } else { resolve(directory_of(page), target) };
            if tree.files.get(&linked).is_some_and(|text| !heading_anchors(text).any(|heading| heading == anchor)) {
                problems.push(format!("{page}: links to #{anchor}, which is not a heading of {linked}"));
            }
        }
    }
    problems
}

/// The table of contents lists every page in `docs/`. An unlisted page would be missing from the site.
pub fn listed_pages(tree: &Tree) -> Vec<String> {
    let summary = tree.files.get(SUMMARY).map_or("", String::as_str);
    let listed: Vec<String> = link_targets(summary).map(|(target, _)| resolve("docs/", target)).collect();
    let pages = tree.files_with_suffix(".md").map(|(page, _)| page).filter(|page| page.starts_with("docs/"));
    let unlisted = pages.filter(|page| *page != SUMMARY && !listed.iter().any(|other| other == page));
    unlisted.map(|page| format!("{SUMMARY}: does not list {page}")).collect()
}

/// Checks the recipes in ARCHITECTURE.md. A recipe lists files, each followed by names that must occur in that file.
pub fn recipes(tree: &Tree) -> Vec<String> {
    let page = tree.files.get("ARCHITECTURE.md").map_or("", String::as_str);
    let Some((_, recipes)) = page.split_once(RECIPES_HEADING) else {
        return vec![format!("ARCHITECTURE.md: lacks the section `{}`", RECIPES_HEADING.trim())];
    };
    let mut problems = Vec::new();
    for row in recipes.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| ")) {
        let Some((_, locations)) = row.trim_matches([' ', '|']).split_once(" | ") else { continue };
        let mut file = None;
        for name in backticked(locations) {
            if exists(tree, name) {
                file = tree.files.get(name).map(|text| (name, text));
            } else if let Some((path, text)) = file
                && !text.contains(name)
            {
                problems.push(format!("ARCHITECTURE.md: refers to `{name}` in {path}, which does not contain it"));
            }
        }
    }
    problems
}

/// The parts of `text` that are enclosed in backticks.
pub fn backticked(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Whether a text is meant as a path in this tree: it begins with a top-level directory. Paths in generated directories
/// do not count.
fn is_path(tree: &Tree, text: &str) -> bool {
    let Some((dir, rest)) = text.split_once('/') else { return false };
    let is_generated = text.split('/').any(|part| GENERATED_DIRECTORIES.contains(&part));
    !rest.contains(|c: char| "*<>{}: \n".contains(c)) && !is_generated && exists(tree, &format!("{dir}/"))
}

/// Whether `path` is a file or a directory in the tree.
fn exists(tree: &Tree, path: &str) -> bool {
    let dir = format!("{}/", path.trim_end_matches('/'));
    tree.files.contains_key(path)
        || tree.files.range(dir.clone()..).next().is_some_and(|(key, _)| key.starts_with(&dir))
}

/// The directory of a page, with a final slash unless it is the root.
pub fn directory_of(page: &str) -> &str {
    &page[..page.rfind('/').map_or(0, |slash| slash + 1)]
}

/// The anchors that mdBook and GitHub make from the headings of a page.
fn heading_anchors(text: &str) -> impl Iterator<Item = String> {
    let prose = text.split("```").step_by(2).flat_map(str::lines);
    prose.filter(|line| line.starts_with('#')).map(|heading| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "")
    })
}

/// The file and the anchor of each link within the tree. A link is `[text](file#anchor)` or `[text]: file`. The file or
/// the anchor may be empty.
fn link_targets(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let reference_style = text.lines().filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    let internal = inline.chain(reference_style).filter(|target| !target.contains("://"));
    internal.map(|target| target.split_once('#').unwrap_or((target, "")))
}

/// Resolves the link `target` of a page in `dir` to a path relative to the root.
pub fn resolve(dir: &str, target: &str) -> String {
    let mut path: Vec<&str> = dir.split_terminator('/').collect();
    for part in target.split('/') {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path.join("/")
}
