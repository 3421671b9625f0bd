//! Maintains a copy of the workspace's sources, so that mutants can be applied in the copy. All bugs use the same copy.
//!
//! A file is only written if its contents differ. Unchanged files thus keep their modification times, and cargo does
//! not compile their crates again.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// Directories that are not copied, because they contain no sources.
const SKIPPED_DIRECTORIES: [&str; 4] = ["target", "corpus", "artifacts", "mutants"];

/// Files that the root of a workspace must contain. They are copied too.
const MANIFESTS: [&str; 2] = ["Cargo.toml", "Cargo.lock"];

#[derive(Clone, Debug)]
pub struct WorkspaceCopy {
    root: PathBuf,
    scratch: PathBuf,
}

impl WorkspaceCopy {
    /// Creates the directory `scratch` if needed. It will hold the copy of the workspace `root`, but this call copies
    /// nothing yet.
    pub fn new(root: &Path, scratch: &Path) -> Result<Self, String> {
        if let Some(absent) = MANIFESTS.iter().find(|name| !root.join(name).is_file()) {
            return Err(format!("{} is not the root of the workspace: it has no {absent}", root.display()));
        }
        fs::create_dir_all(scratch).map_err(|error| format!("cannot make {}: {error}", scratch.display()))?;
        let scratch = scratch.canonicalize().map_err(|error| format!("{}: {error}", scratch.display()))?;
        Ok(Self { root: root.to_path_buf(), scratch })
    }

    pub fn scratch(&self) -> &Path {
        &self.scratch
    }

    /// Makes the copy equal to the workspace, except that the files in `edited` get the contents given there.
    pub fn sync_with_workspace(&self, edited: &BTreeMap<String, String>) -> Result<(), String> {
        self.copy(edited).map_err(|error| format!("cannot copy the tree to {}: {error}", self.scratch.display()))
    }

    fn copy(&self, edited: &BTreeMap<String, String>) -> io::Result<()> {
        for name in MANIFESTS {
            self.copy_file(Path::new(name), edited)?;
        }
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            if is_source_directory(&entry.file_name().to_string_lossy()) && is_parent_of_crates(&entry.path()) {
                self.copy_directory(Path::new(&entry.file_name()), edited)?;
            }
        }
        Ok(())
    }

    fn copy_directory(&self, dir: &Path, edited: &BTreeMap<String, String>) -> io::Result<()> {
        let copy = self.scratch.join(dir);
        fs::create_dir_all(&copy)?;
        let mut workspace_names = Vec::new();
        for entry in fs::read_dir(self.root.join(dir))? {
            let entry = entry?;
            let name = entry.file_name();
            let kind = entry.file_type()?;
            // Every subdirectory of `src` is a module, so it is copied even if its name is in `SKIPPED_DIRECTORIES`.
            let holds_modules = dir.ends_with("src");
            if kind.is_dir() && (holds_modules || is_source_directory(&name.to_string_lossy())) {
                self.copy_directory(&dir.join(&name), edited)?;
            } else if kind.is_file() {
                self.copy_file(&dir.join(&name), edited)?;
            }
            workspace_names.push(name);
        }
        // Files that no longer exist in the workspace must be removed from the copy. Otherwise cargo would still build
        // some of them, such as the files in `tests/`.
        for entry in fs::read_dir(&copy)? {
            let entry = entry?;
            if !workspace_names.contains(&entry.file_name()) && entry.file_type()?.is_file() {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn copy_file(&self, file: &Path, edited: &BTreeMap<String, String>) -> io::Result<()> {
        let wanted = match edited.iter().find(|(name, _)| Path::new(name) == file) {
            Some((_, text)) => text.clone().into_bytes(),
            None => fs::read(self.root.join(file))?,
        };
        let copy = self.scratch.join(file);
        if fs::read(&copy).is_ok_and(|current| current == wanted) {
            return Ok(());
        }
        fs::write(copy, wanted)
    }
}

fn is_parent_of_crates(directory: &Path) -> bool {
    let Ok(entries) = fs::read_dir(directory) else { return false };
    entries.flatten().any(|entry| entry.path().join("Cargo.toml").is_file())
}

fn is_source_directory(dir: &str) -> bool {
    !dir.starts_with('.') && !SKIPPED_DIRECTORIES.contains(&dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_changed_files_are_written_and_edits_are_undone() {
        let root = tempfile::tempdir().unwrap();
        let scratch = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for file in
            ["Cargo.toml", "Cargo.lock", "core/node/Cargo.toml", "core/node/src/mutants/a.rs", "core/node/src/b.rs"]
        {
            write(file, file);
        }
        write("core/node/target/c", "");
        write("docs/d", "");
        let tree = WorkspaceCopy::new(root.path(), scratch.path()).unwrap();
        tree.sync_with_workspace(&BTreeMap::new()).unwrap();
        let copy = |file: &str| scratch.path().join(file);
        let read = |file: &str| fs::read_to_string(copy(file)).unwrap();
        assert_eq!(read("core/node/src/mutants/a.rs"), "core/node/src/mutants/a.rs");
        assert!(!copy("core/node/target").exists() && !copy("docs").exists());

        let mtime = fs::metadata(copy("core/node/src/b.rs")).unwrap().modified().unwrap() - Duration::from_secs(9);
        fs::File::options().write(true).open(copy("core/node/src/b.rs")).unwrap().set_modified(mtime).unwrap();
        let edited = BTreeMap::from([("core/node/src/mutants/a.rs".to_string(), "bug".to_string())]);
        tree.sync_with_workspace(&edited).unwrap();
        assert_eq!(read("core/node/src/mutants/a.rs"), "bug");
        assert_eq!(
            fs::metadata(copy("core/node/src/b.rs")).unwrap().modified().unwrap(),
            mtime,
            "an unchanged file is not written again"
        );

        fs::remove_file(root.path().join("core/node/src/b.rs")).unwrap();
        tree.sync_with_workspace(&BTreeMap::new()).unwrap();
        assert_eq!(read("core/node/src/mutants/a.rs"), "core/node/src/mutants/a.rs");
        assert!(!copy("core/node/src/b.rs").exists());
        assert!(WorkspaceCopy::new(scratch.path(), root.path()).is_ok());
        assert!(
            WorkspaceCopy::new(&root.path().join("core/node"), scratch.path()).unwrap_err().contains("no Cargo.lock")
        );
    }
}
