//! Temporary files and directories that are removed when they are dropped, and when a signal terminates the process.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The paths of all [`TemporaryPath`] values.
static LIVE_PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// A path that is removed on drop, or by [`remove_all`].
pub struct TemporaryPath(PathBuf);

impl TemporaryPath {
    /// Creates `path` by calling `make`, which must fail if the path exists. If a signal arrives meanwhile, the cleanup
    /// waits until `make` has returned.
    pub fn create<T>(path: PathBuf, make: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<(Self, T)> {
        let mut paths = paths();
        let created = make(&path)?;
        paths.push(path.clone());
        Ok((Self(path), created))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        let mut paths = paths();
        remove(&self.0);
        paths.retain(|path| *path != self.0);
    }
}

fn paths() -> MutexGuard<'static, Vec<PathBuf>> {
    LIVE_PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn remove(path: &Path) {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::error!("cannot remove {}: {error}", path.display());
        }
        _ => {}
    }
}

/// Removes all temporary paths, for a process that is about to exit without dropping them. No path can be created or
/// dropped while the returned guard lives.
#[must_use]
pub fn remove_all() -> impl Sized {
    let paths = paths();
    paths.iter().for_each(|path| remove(path));
    paths
}
