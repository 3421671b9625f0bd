//! Creates files and directories so that their names survive a power loss. Syncing a file does not persist its
//! directory entry, so the parent directory is synced too.

use iosdb_server::GuardedPath;
use rustix::{
    fs::{CWD, OFlags, RenameFlags, renameat_with},
    io::Errno,
};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs the directory that contains `path`. If that directory is unreadable, or its file system cannot sync a single
/// directory, all file systems are synced instead.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(directory_of(path)).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => {
            rustix::fs::sync();
            Ok(())
        }
        result => result,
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
    let ancestors: Vec<&Path> = path.ancestors().skip(1).filter(|ancestor| ancestor.file_name().is_some()).collect();
    ancestors.into_iter().rev().try_for_each(|directory| create_directory(directory, 0o777))
}

/// Renames a file, but fails with [`ErrorKind::AlreadyExists`] instead of replacing `new`. The caller syncs the
/// directory.
pub(crate) fn rename_to_new(old: &Path, new: &Path) -> io::Result<()> {
    match renameat_with(CWD, old, CWD, new, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, cannot check and rename in one step.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => match fs::symlink_metadata(new) {
            Ok(_) => Err(ErrorKind::AlreadyExists.into()),
            Err(error) if error.kind() == ErrorKind::NotFound => fs::rename(old, new),
            Err(error) => Err(error),
        },
        result => Ok(result?),
    }
}

/// Removes the files `NAME.PID.part` that killed processes have left behind, if `is_ours` accepts `NAME`. A process
/// that is still writing such a file holds a lock on it, so locked files are kept.
pub fn remove_unlocked_parts(directory: &Path, is_ours: impl Fn(&str) -> bool) {
    let is_unfinished = |name: &str| {
        name.strip_suffix(".part")
            .and_then(|name| name.rsplit_once('.'))
            .is_some_and(|(name, pid)| pid.parse::<u32>().is_ok() && is_ours(name))
    };
    // An unreadable directory is ignored here. The error surfaces when the backup is written.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if is_unfinished(&entry.file_name().to_string_lossy())
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Ok(file) = GuardedPath::new(&entry.path()).and_then(|path| path.open(OFlags::WRONLY))
            && file.try_lock().is_ok()
            && let Err(error) = fs::remove_file(entry.path())
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!("cannot remove the unfinished backup {}: {error}", entry.path().display());
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_directory_syncs_is_no_error() {
        assert_eq!(File::open("/proc").unwrap().sync_all().unwrap_err().kind(), ErrorKind::InvalidInput);
        sync_parent(Path::new("/proc/self")).unwrap();
        assert_eq!(sync_parent(Path::new("/proc/missing/file")).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
