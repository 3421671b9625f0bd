//! Creates and formats a data directory in steps that tolerate a crash or power loss after any of them.
//!
//! The next attempt starts from the beginning and finds whatever the previous attempt left. Three rules make that work:
//! - Each step is idempotent.
//! - The directory entries of the data directory and of its ancestors are durable before the identity file exists. An
//!   earlier attempt may have created a directory but not synced its parent, so the parents of existing directories are
//!   synced too.
//! - The identity file is written under a temporary name and then renamed, so it appears atomically. Once it exists,
//!   the directory counts as formatted.

use super::{Folder, GuardedPath, IDENTITY, LOG, SNAPSHOTS};
use rustix::fs::{Mode, OFlags, RawMode};
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

/// The temporary name of the identity file.
pub(super) const TEMPORARY_IDENTITY: &str = "identity.new";

/// One idempotent step of formatting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Creates a directory with this mode, unless it exists. The umask applies.
    CreateDirectory(PathBuf, RawMode),
    /// Creates a private directory in the data directory, unless it exists.
    CreateSubdirectory(PathBuf),
    /// Makes the entries of a directory durable.
    Sync(PathBuf),
    /// Writes a file in the data directory, replacing an existing one, and makes its content durable.
    Write(PathBuf, Vec<u8>),
    /// Renames the file at the first path to the second.
    Rename(PathBuf, PathBuf),
}

/// The steps that create the directory at `path`, its missing ancestors and its subdirectories.
pub(super) fn directories(path: &Path) -> Vec<Step> {
    top_directory(path).into_iter().chain(subdirectories(path)).collect()
}

/// The steps that create the directory at `path` and its missing ancestors.
pub(super) fn top_directory(path: &Path) -> Vec<Step> {
    // Strip a trailing `.`, because no directory can be created with that name.
    let path: PathBuf = path.components().collect();
    let mut steps = Vec::new();
    let ancestors = path.ancestors().skip(1).filter_map(|it| Some((it, it.parent()?))).collect::<Vec<_>>();
    for (directory, parent) in ancestors.into_iter().rev() {
        steps.extend([Step::CreateDirectory(directory.to_owned(), 0o777), sync(parent)]);
    }
    steps.push(Step::CreateDirectory(path.clone(), 0o700));
    steps.extend(path.parent().map(sync));
    steps
}

/// The steps that create missing subdirectories. They need no sync of their own: no file is created in a subdirectory
/// until the subdirectory's name has been synced, either by [`mark`] or when the data directory is opened.
pub(super) fn subdirectories(path: &Path) -> [Step; 2] {
    [LOG, SNAPSHOTS].map(|name| Step::CreateSubdirectory(path.join(name)))
}

/// The steps that mark the directory with an empty temporary identity file, which shows that formatting has begun.
pub(super) fn mark(path: &Path) -> [Step; 2] {
    [Step::Write(path.join(TEMPORARY_IDENTITY), Vec::new()), sync(path)]
}

/// The steps that write the identity, which completes the formatting.
pub(super) fn identity(path: &Path, content: Vec<u8>) -> [Step; 3] {
    let unfinished = path.join(TEMPORARY_IDENTITY);
    [Step::Write(unfinished.clone(), content), Step::Rename(unfinished, path.join(IDENTITY)), sync(path)]
}

fn sync(directory: &Path) -> Step {
    let is_working_directory = directory.as_os_str().is_empty();
    Step::Sync(if is_working_directory { PathBuf::from(".") } else { directory.to_owned() })
}

impl Step {
    /// A verb and its object, for error messages.
    pub(super) fn describe(&self) -> (&'static str, &Path) {
        match self {
            Self::CreateDirectory(path, _) | Self::CreateSubdirectory(path) => ("make", path),
            Self::Sync(path) => ("sync", path),
            Self::Write(path, _) => ("write", path),
            Self::Rename(_, path) => ("make", path),
        }
    }

    pub(super) fn perform(&self) -> io::Result<()> {
        match self {
            Self::CreateDirectory(path, mode) => create_directory(path, GuardedPath::new(path), *mode),
            Self::CreateSubdirectory(path) => create_directory(path, in_data_directory(path), 0o700),
            Self::Sync(path) => match Folder::open(path).and_then(|directory| directory.handle().sync_all()) {
                // Some directories and file systems cannot be synced, for example a directory without read permission.
                Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                    Ok(())
                }
                result => result,
            },
            Self::Write(path, content) => {
                let mut file = in_data_directory(path)?.open(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
                file.write_all(content)?;
                file.sync_all()
            }
            Self::Rename(old, new) => fs::rename(old, new),
        }
    }
}

fn in_data_directory(path: &Path) -> io::Result<GuardedPath> {
    let (data, name) = path.parent().zip(path.file_name()).expect("the path ends with a name");
    Folder::open(data)?.locate(name)
}

/// A directory that exists is no error, even if its parent cannot be opened.
fn create_directory(path: &Path, guarded: io::Result<GuardedPath>, mode: RawMode) -> io::Result<()> {
    let created = guarded.and_then(|guarded| guarded.create_directory(Mode::from_raw_mode(mode)));
    created.or_else(|error| if path.is_dir() { Ok(()) } else { Err(error) })
}
