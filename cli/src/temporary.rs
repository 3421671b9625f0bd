//! Temporary files and directories that are removed when they are dropped, and when a signal ends the process.

use crate::{exit::CommandError, output::notice, signals};
use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The paths of all [`TemporaryPath`] values. `None` until the signal handlers are installed.
static PATHS: Mutex<Option<Vec<PathBuf>>> = Mutex::new(None);

/// A path that is removed on drop or on a signal. A command that needs to handle stop signals itself must do so
/// through [`survive_reloads`].
pub struct TemporaryPath(PathBuf);

impl TemporaryPath {
    /// Creates `path` by calling `make`, which must fail if the path exists. If a signal arrives meanwhile, the cleanup
    /// waits until `make` has returned.
    pub fn create<T>(path: PathBuf, make: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<(Self, T)> {
        let mut paths = paths();
        if paths.is_none() {
            signals::handle(&[signals::STOP, signals::RELOAD].concat(), |signal| remove_and_exit(signal))
                .and_then(|()| signals::survive_file_size_limit())
                .map_err(|error| io::Error::other(error.message))?;
        }
        let paths = paths.get_or_insert_default();
        let made = make(&path)?;
        paths.push(path.clone());
        Ok((Self(path), made))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        let mut paths = paths();
        remove(&self.0);
        paths.get_or_insert_default().retain(|path| *path != self.0);
    }
}

fn paths() -> MutexGuard<'static, Option<Vec<PathBuf>>> {
    PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn remove(path: &Path) {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            notice(format_args!("ios: cannot remove {}: {error}", path.display()));
        }
        _ => {}
    }
}

/// Installs the signal handlers of a command that runs as a system service. From now on, reload signals are ignored,
/// and a stop signal calls `on_stop`. That callback must ensure that [`remove_and_exit`] is eventually called. Call
/// this function before creating the first [`TemporaryPath`].
pub fn survive_reloads(on_stop: impl Fn(i32) + Send + 'static) -> Result<(), CommandError> {
    // Mark the handlers as installed, so that `TemporaryPath::create` does not install its own.
    paths().get_or_insert_default();
    signals::survive_file_size_limit()?;
    signals::stop_service_with(on_stop)
}

pub fn remove_and_exit(signal: i32) -> ! {
    // The mutex stays locked until the exit, so no new temporary path can be created.
    let paths = paths();
    paths.iter().flatten().for_each(|path| remove(path));
    signals::exit_with_signal(signal)
}
