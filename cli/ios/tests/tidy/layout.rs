//! The rules for the directory tree that ARCHITECTURE.md describes.

use crate::{
    pages::{directory_of, resolve},
    rules::dependencies,
    tree::Tree,
};

/// A directory is a crate or a parent of crates, never both.
pub fn nested_crates(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for outer in crate_directories(tree) {
        for inner in crate_directories(tree).filter(|inner| *inner != outer && inner.starts_with(outer)) {
            problems.push(format!("{outer}: is a crate, so it must not contain the crate {inner}"));
        }
    }
    problems
}

/// A crate compiles only its own source files. Code that two crates need belongs in a crate that both depend on.
pub fn foreign_source_files(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for directory in crate_directories(tree) {
        for (path, text) in tree.files.iter().filter(|(path, _)| path.starts_with(directory)) {
            let sources = if path.ends_with("/Cargo.toml") {
                target_paths(text)
            } else if path.ends_with(".rs") {
                text.lines().filter_map(included_path).collect()
            } else {
                continue;
            };
            for source in sources {
                if !resolve(directory_of(path), source).starts_with(directory) {
                    problems.push(format!("{path}: compiles {source}, which is outside of its crate"));
                }
            }
        }
    }
    problems
}

/// The crates in `core/` depend only on each other, even in their tests.
pub fn dependencies_of_core(tree: &Tree) -> Vec<String> {
    let mut core_manifests = Vec::new();
    let mut other_packages = Vec::new();
    for (path, text) in tree.files_with_suffix("/Cargo.toml") {
        let manifest: toml::Table = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        if path.starts_with("core/") {
            core_manifests.push((path, manifest));
        } else {
            other_packages.push(manifest["package"]["name"].as_str().expect("a package has a name").to_owned());
        }
    }
    let mut problems = Vec::new();
    for (path, manifest) in &core_manifests {
        for (name, _) in dependencies(manifest).filter(|(name, _)| other_packages.contains(name)) {
            problems.push(format!("{path}: depends on {name}, which is not in core/"));
        }
    }
    problems
}

/// A module with submodules is `foo/mod.rs`, never `foo.rs` beside `foo/`.
pub fn module_files(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, _) in tree.files_with_suffix(".rs") {
        let directory = format!("{}/", path.trim_end_matches(".rs"));
        let next_path = tree.files.range(directory.clone()..).next();
        let has_directory = next_path.is_some_and(|(next_path, _)| next_path.starts_with(&directory));
        if has_directory {
            problems.push(format!("{path}: move it to {directory}mod.rs"));
        }
    }
    problems
}

/// The directory of each package, with a final slash.
fn crate_directories(tree: &Tree) -> impl Iterator<Item = &str> {
    tree.files_with_suffix("/Cargo.toml").map(|(path, _)| directory_of(path))
}

/// The file that a line of Rust compiles through a `path` attribute or through `include!`.
fn included_path(line: &str) -> Option<&str> {
    let line = line.trim_start();
    let (_, rest) = if line.starts_with("#[path") || line.starts_with("#[cfg_attr(") {
        line.split_once("path = \"")?
    } else {
        line.split_once(concat!("include", "!(\""))?
    };
    rest.split('"').next()
}

/// The source files that a manifest names for its targets. The paths of dependencies do not end in `.rs`.
fn target_paths(manifest: &str) -> Vec<&str> {
    let paths = manifest.lines().filter_map(|line| line.strip_prefix("path = \"")?.split('"').next());
    paths.filter(|path| path.ends_with(".rs")).collect()
}
