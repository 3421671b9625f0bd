//! Temporary files and directories that are removed when they are dropped, and when a signal ends the process.

use crate::output::notice;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM},
    iterator::Signals,
    low_level::emulate_default_handler,
};
use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
};

/// The paths of all [`Temporary`] values. `None` until the thread for signals runs.
static PATHS: Mutex<Option<Vec<PathBuf>>> = Mutex::new(None);

/// Only for commands that do not handle signals themselves.
pub struct Temporary(PathBuf);

impl Temporary {
    /// `make` creates the path, and must fail if it exists. A signal waits until it has returned.
    pub fn create<T>(path: PathBuf, make: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<(Self, T)> {
        let mut paths = paths();
        if paths.is_none() {
            remove_at_signals()?;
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

impl Drop for Temporary {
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

fn remove_at_signals() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM].into_iter().filter(|it| !is_ignored(*it)))?;
    let end = move || {
        let Some(signal) = signals.forever().next() else { return };
        // The lock stays held, so nothing new is created.
        let paths = paths();
        paths.iter().flatten().for_each(|path| remove(path));
        drop(emulate_default_handler(signal));
        std::process::exit(128 + signal);
    };
    thread::Builder::new().name("signals".to_owned()).spawn(end).map(drop)
}

/// Whether the parent has made this process ignore a signal, as `nohup` does.
fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}
