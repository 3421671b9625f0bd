//! The files of the workspace, as a map from path to content.

use std::{collections::BTreeMap, fs, path::Path};

/// The text of each file, keyed by its `/`-separated path relative to the root.
#[derive(Clone, Default)]
pub struct Tree {
    /// Rust, Markdown and TOML files, scenarios, `.txt` files (such as golden scripts), `.ci/run` and `Cargo.lock` are
    /// stored with their text. All other files are stored as empty strings.
    pub files: BTreeMap<String, String>,
}

/// Generated directories, which the rules ignore.
pub const GENERATED_DIRECTORIES: [&str; 6] = [".git", "target", "failing", "artifacts", "corpus", "coverage"];

impl Tree {
    /// The tree this test was built from.
    pub fn of_this_workspace() -> Self {
        let root = &Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut tree = Tree::default();
        tree.read(root, "");
        tree
    }

    fn read(&mut self, dir: &Path, prefix: &str) {
        for entry in fs::read_dir(dir).expect("a directory of the workspace can be listed") {
            let entry = entry.expect("a directory of the workspace can be listed");
            let name = entry.file_name().into_string().expect("file names in the workspace are UTF-8");
            let path = format!("{prefix}{name}");
            if entry.path().is_dir() {
                if !GENERATED_DIRECTORIES.contains(&name.as_str()) {
                    self.read(&entry.path(), &format!("{path}/"));
                }
            } else {
                let text = if has_stored_text(&path) { fs::read_to_string(entry.path()) } else { Ok(String::new()) };
                self.files.insert(path, text.expect("these files are text"));
            }
        }
    }

    /// A tree built from `(path, text)` pairs.
    pub fn synthetic(files: &[(&str, &str)]) -> Self {
        let files = files.iter().map(|(path, text)| (path.to_string(), text.to_string())).collect();
        Tree { files }
    }

    /// The files whose path ends with `suffix`.
    pub fn files_with_suffix(&self, suffix: &str) -> impl Iterator<Item = (&str, &str)> {
        self.files
            .iter()
            .filter(move |(path, _)| path.ends_with(suffix))
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }
}

/// Whether the text of a file is stored in [`Tree::files`].
fn has_stored_text(path: &str) -> bool {
    [".rs", ".md", ".toml", ".ios", ".txt"].iter().any(|suffix| path.ends_with(suffix))
        || [".ci/run", "Cargo.lock"].contains(&path)
}
