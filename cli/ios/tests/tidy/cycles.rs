//! The rule that the top-level modules of a crate have no import cycle.

use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// For each top-level module, the other top-level modules that it uses.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Reports import cycles, because modules in a cycle cannot be understood one at a time. Imports in tests are ignored.
pub fn import_cycles(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (root, root_text) in tree.files_with_suffix("/src/lib.rs").chain(tree.files_with_suffix("/src/main.rs")) {
        let src_dir = &root[..=root.rfind('/').expect("a crate root is in a directory")];
        let imports = imports(tree, src_dir, root_text);
        let cycles = imports.keys().filter_map(|module| shortest_cycle(&imports, module));
        // Reports each cycle once, at its alphabetically first module.
        let cycles = cycles.filter(|cycle| cycle.iter().min() == cycle.first());
        problems.extend(cycles.map(|cycle| format!("{src_dir}: import cycle {}", cycle.join(" -> "))));
    }
    problems
}

fn imports<'a>(tree: &'a Tree, src_dir: &str, root_text: &'a str) -> Imports<'a> {
    let top_module = |file: &'a str| file.split(['/', '.']).next().expect("a split has a first part");
    let files = tree.files_with_suffix(".rs").filter_map(|(path, text)| Some((path.strip_prefix(src_dir)?, text)));
    let is_module = |file: &str| !file.contains("tests") && !["lib.rs", "main.rs"].contains(&file);
    let files: Vec<(&str, &str)> = files.filter(|(file, _)| is_module(file)).collect();
    // Maps each name at the crate root to its top-level module. Such a name is either a re-export or the module
    // itself.
    let mut owners = BTreeMap::new();
    for statement in tokens(root_text).split(|token| *token == ";") {
        let Some(position) = statement.iter().position(|token| *token == "use") else { continue };
        let mut words = statement[position + 1..].iter().copied().filter(|word| is_word(word) && *word != "crate");
        let module = words.next().unwrap_or_default();
        owners.extend(words.map(|name| (name, module)));
    }
    let mut imports: Imports = files.iter().map(|(file, _)| (top_module(file), BTreeSet::new())).collect();
    owners.extend(imports.keys().map(|module| (*module, *module)));
    for (file, text) in files {
        let depth = file.matches('/').count() + usize::from(!file.ends_with("/mod.rs"));
        let used = names_from_root(&tokens(text), depth).into_iter().filter_map(|name| owners.get(name).copied());
        imports.entry(top_module(file)).or_default().extend(used.filter(|used| *used != top_module(file)));
    }
    imports
}

fn is_word(token: &str) -> bool {
    token.starts_with(|letter: char| letter.is_alphanumeric() || letter == '_')
}

/// The words and single punctuation marks of a file, excluding comment lines and the trailing test module.
fn tokens(text: &str) -> Vec<&str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut tokens = Vec::new();
    for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let mut start = 0;
        for (position, separator) in line.match_indices(|letter: char| !letter.is_alphanumeric() && letter != '_') {
            tokens.extend([&line[start..position], separator]);
            start = position + separator.len();
        }
        tokens.push(&line[start..]);
    }
    tokens.retain(|token| !token.trim().is_empty());
    tokens
}

/// Finds the paths that start at the crate root. For each path, returns the first segment after the root. `tokens` come
/// from a module `depth` levels below the root.
fn names_from_root<'a>(tokens: &[&'a str], depth: usize) -> Vec<&'a str> {
    let prefixes = [vec!["crate", ":", ":"], ["super", ":", ":"].repeat(depth)];
    let mut names = Vec::new();
    for start in 0..tokens.len() {
        let Some(path) = prefixes.iter().find_map(|prefix| tokens[start..].strip_prefix(&prefix[..])) else { continue };
        let (mut open_braces, mut is_path_start) = (0, true);
        for token in path {
            match *token {
                "{" => open_braces += 1,
                "}" => open_braces -= 1,
                name if is_path_start => names.push(name),
                _ => {}
            }
            if open_braces == 0 {
                break;
            }
            is_path_start = open_braces == 1 && ["{", ","].contains(token);
        }
    }
    names
}

/// The shortest import cycle through `start`, if there is one.
fn shortest_cycle<'a>(imports: &Imports<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
    while let Some(path) = paths.pop_front() {
        for next in imports.get(path[path.len() - 1]).into_iter().flatten().filter(|next| seen.insert(**next)) {
            let extended = [&path[..], &[*next]].concat();
            if *next == start {
                return Some(extended);
            }
            paths.push_back(extended);
        }
    }
    None
}

#[test]
fn cycles_are_found_through_use_groups_super_paths_and_reexports() {
    let tree = Tree::synthetic(&[
        ("x/src/lib.rs", "mod a;\nmod b;\nmod c;\npub use a::{A, inner::Inner};\n"),
        ("x/src/a.rs", "use crate::{d::{c, e}, b::B};\n// crate::c\n#[cfg(test)]\nmod tests { use crate::c; }\n"),
        ("x/src/b/deep.rs", "use super::a;\nfn f() { super::super::c::f() }\n"),
        ("x/src/c/mod.rs", "use super::Inner;\n"),
        ("x/src/c/tests.rs", "use crate::b;\n"),
    ]);
    assert_eq!(import_cycles(&tree), ["x/src/: import cycle a -> b -> c -> a"]);
}
