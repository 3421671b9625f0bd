//! Checks that there is no import cycle among the top-level modules of a crate, or among the files of the replica.

use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The directory in which even the individual files must form layers.
const LAYERED_DIRECTORY: &str = "core/node/src/replica/";

/// For each module, the other modules that it uses.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Reports import cycles, because modules in a cycle cannot be understood one at a time. Imports in tests are ignored.
pub fn import_cycles(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (root, root_text) in tree.files_with_suffix("/src/lib.rs").chain(tree.files_with_suffix("/src/main.rs")) {
        let src_dir = &root[..=root.rfind('/').expect("a crate root is in a directory")];
        problems.extend(describe_cycles(src_dir, &imports(tree, src_dir, root_text)));
    }
    problems.extend(describe_cycles(LAYERED_DIRECTORY, &file_imports(tree, LAYERED_DIRECTORY)));
    problems
}

fn describe_cycles(directory: &str, imports: &Imports) -> Vec<String> {
    let cycles = imports.keys().filter_map(|module| shortest_cycle(imports, module));
    // Reports each cycle once, at its alphabetically first module.
    let cycles = cycles.filter(|cycle| cycle.iter().min() == cycle.first());
    cycles.map(|cycle| format!("{directory}: import cycle {}", cycle.join(" -> "))).collect()
}

/// The imports between the files in `directory`, which is a top-level module of its crate.
///
/// A file may import a type from an enclosing module in order to add methods to it. Such an `impl` block is a part of
/// the type's definition that is kept next to its topic, so that import does not count.
fn file_imports<'a>(tree: &'a Tree, directory: &'a str) -> Imports<'a> {
    let top_module = directory.trim_end_matches('/').rsplit('/').next().expect("a split has a last part");
    let mut modules = BTreeMap::new();
    for (path, text) in tree.files_with_suffix(".rs") {
        let Some(file) = path.strip_prefix(directory).filter(|file| !file.contains("tests")) else { continue };
        let mut module = vec![top_module];
        module.extend(file.trim_end_matches(".rs").split('/').filter(|segment| *segment != "mod"));
        modules.insert(module, (file, text));
    }
    let mut imports = Imports::new();
    for (module, (file, text)) in &modules {
        let tokens = tokens(text);
        for path in paths(&tokens) {
            let path = absolute_path(module, &path);
            // The longest prefix that names a module is the file that is imported from.
            let Some(length) = (1..=path.len()).rfind(|length| modules.contains_key(&path[..*length])) else {
                continue;
            };
            let (used_module, item) = path.split_at(length);
            let is_extended = |name: &&str| tokens.windows(3).any(|window| window == ["impl", *name, "{"]);
            let extends_enclosing_type = module.starts_with(used_module) && item.first().is_some_and(is_extended);
            if used_module != module && !extends_enclosing_type {
                imports.entry(*file).or_default().insert(modules[used_module].0);
            }
        }
    }
    imports
}

/// All paths with at least two segments, in `use` declarations and elsewhere. Groups in braces are expanded.
fn paths<'a>(tokens: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut paths = Vec::new();
    let mut rest = tokens;
    while let [first, tail @ ..] = rest {
        if rest.starts_with(&["pub", "(", "in"]) {
            // The path in a visibility imports nothing.
            rest = &rest[rest.iter().position(|token| *token == ")").unwrap_or(rest.len())..];
        } else if is_word(first) && tail.starts_with(&[":", ":"]) {
            rest = read_path(rest, Vec::new(), &mut paths);
        } else {
            rest = tail;
        }
    }
    paths
}

/// Reads the path or group that continues `prefix` at the start of `tokens`. Returns the tokens after it.
fn read_path<'t, 'a>(tokens: &'t [&'a str], mut prefix: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'t [&'a str] {
    match tokens {
        ["{", members @ ..] => {
            let mut rest = members;
            loop {
                rest = match rest {
                    [] => return rest,
                    ["}", after @ ..] => return after,
                    [",", after @ ..] | ["as", _, after @ ..] => after,
                    _ => read_path(rest, prefix.clone(), paths),
                };
            }
        }
        [segment, ":", ":", rest @ ..] => {
            prefix.push(segment);
            read_path(rest, prefix, paths)
        }
        [segment, rest @ ..] => {
            prefix.push(segment);
            paths.push(prefix);
            rest
        }
        [] => tokens,
    }
}

/// The path from the crate root that `path` stands for in `module`.
fn absolute_path<'a>(module: &[&'a str], path: &[&'a str]) -> Vec<&'a str> {
    let mut absolute = module.to_vec();
    for segment in path {
        match *segment {
            "crate" => absolute.clear(),
            "super" => _ = absolute.pop(),
            "self" => {}
            name => absolute.push(name),
        }
    }
    absolute
}

/// The imports between the top-level modules of the crate in `src_dir`. `root_text` is the text of its root file.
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
        let mut open_braces = 0;
        let mut is_path_start = true;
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
    let mut paths = VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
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

#[test]
fn files_of_the_replica_may_import_upward_only_the_types_that_they_extend() {
    let cycles_with = |part: &str| {
        import_cycles(&Tree::synthetic(&[
            ("core/node/src/replica/mod.rs", "use part::Part;\npub struct Replica(Part);\n"),
            ("core/node/src/replica/member.rs", "use super::part::state::State;\n"),
            ("core/node/src/replica/part/mod.rs", "use super::member::Member;\n"),
            ("core/node/src/replica/part/state.rs", part),
        ]))
    };
    assert_eq!(cycles_with("use crate::{ids::View, replica::Replica};\nimpl Replica {}\n"), [""; 0]);
    assert_eq!(
        cycles_with("use crate::{ids::View, replica::{member::Member as Me}};\n"),
        ["core/node/src/replica/: import cycle member.rs -> part/state.rs -> member.rs"]
    );
    assert_eq!(
        cycles_with("fn f() { super::helper() }\n"),
        ["core/node/src/replica/: import cycle member.rs -> part/state.rs -> part/mod.rs -> member.rs"]
    );
}
