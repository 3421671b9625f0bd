//! Operations on files and whole directories, with errors that name the path.

use crate::outcome::{RunError, system_error};
use std::{
    fs,
    path::{Path, PathBuf},
};

pub fn read(path: &Path) -> Result<Vec<u8>, RunError> {
    fs::read(path).map_err(|error| system_error(&format!("read {}", path.display()), error))
}

pub fn write(path: &Path, bytes: impl AsRef<[u8]>) -> Result<(), RunError> {
    fs::write(path, bytes).map_err(|error| system_error(&format!("write {}", path.display()), error))
}

pub fn remove_directory(path: &Path) -> Result<(), RunError> {
    fs::remove_dir_all(path).map_err(|error| system_error(&format!("remove {}", path.display()), error))
}

/// The paths in a directory, sorted by name.
pub fn list_directory(directory: &Path) -> Result<Vec<PathBuf>, RunError> {
    let list_error = |error| system_error(&format!("list {}", directory.display()), error);
    let entries = fs::read_dir(directory).map_err(list_error)?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(list_error)?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Copies a directory recursively.
pub fn copy_directory(from: &Path, to: &Path) -> Result<(), RunError> {
    fs::create_dir_all(to).map_err(|error| system_error(&format!("make {}", to.display()), error))?;
    for path in list_directory(from)? {
        let target = to.join(path.file_name().unwrap_or_default());
        if path.is_dir() {
            copy_directory(&path, &target)?;
        } else {
            fs::copy(&path, &target).map_err(|error| system_error(&format!("copy {}", path.display()), error))?;
        }
    }
    Ok(())
}

/// The total size of all files below a directory, in bytes.
pub fn directory_size(directory: &Path) -> Result<u64, RunError> {
    let mut size = 0;
    for path in list_directory(directory)? {
        size += match path.is_dir() {
            true => directory_size(&path)?,
            false => fs::metadata(&path).map_err(|error| system_error("measure a file", error))?.len(),
        };
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_complete() {
        let root = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| root.path().join(name));
        fs::create_dir_all(from.join("log")).unwrap();
        fs::write(from.join("identity"), "four").unwrap();
        fs::write(from.join("log/1.seg"), "sixsix").unwrap();
        copy_directory(&from, &to).unwrap();
        assert_eq!((directory_size(&from), directory_size(&to)), (Ok(10), Ok(10)));
        assert_eq!(list_directory(&to).unwrap(), [to.join("identity"), to.join("log")]);
        assert_eq!(fs::read_to_string(to.join("log/1.seg")).unwrap(), "sixsix");
        assert!(matches!(list_directory(&root.path().join("absent")), Err(RunError::Failed(_))));
    }
}
