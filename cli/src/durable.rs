//! Makes the names of new files and directories survive a power loss. A sync of a file does not cover its name.

use std::{
    fs::{DirBuilder, File},
    io::{self, ErrorKind},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs the directory that contains `path`, unless that directory cannot be read and therefore not be synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(directory_of(path)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        directory => directory?.sync_all(),
    }
}

/// Creates a directory with this mode, less the umask. Fails if it exists, or if its parent is missing.
pub fn create_new_directory(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().mode(mode).create(path)?;
    sync_parent(path)
}

/// Like [`create_new_directory`], but the directory may exist.
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    match create_new_directory(path, mode) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        result => result,
    }
}

/// Creates the missing directories that lead to `path`.
pub fn create_ancestors(path: &Path) -> io::Result<()> {
    let ancestors: Vec<&Path> = path.ancestors().skip(1).filter(|it| it.file_name().is_some()).collect();
    ancestors.into_iter().rev().try_for_each(|directory| create_directory(directory, 0o777))
}
