//! Decides whether a new backup may replace a file, and keeps an earlier backup that it must not destroy.
//!
//! A scheduled job writes to the same name every time, also after its cluster has lost its data. The earlier backup may
//! then be the only copy. It gets a name of its own, so the job still succeeds, and nothing is lost.

use crate::durable::{rename_to_new, sync_parent};
use iosdb_core::service::backup_file::{Head, other_format};
use std::{
    fmt, fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// What is stored under the name that a new backup is about to get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Occupant {
    Missing,
    /// An empty file, such as `mktemp` creates.
    Empty,
    Backup(Head),
    /// A backup whose cluster and revision cannot be read, for example because it has another format.
    OpaqueBackup,
    NotABackup,
}

impl Occupant {
    /// Classifies a file that is not empty by the first line of its decompressed content.
    pub fn of_first_line(line: &[u8]) -> Self {
        match Head::parse(line) {
            Some(head) => Self::Backup(head),
            None if other_format(line).is_some() => Self::OpaqueBackup,
            None => Self::NotABackup,
        }
    }

    /// Whether this is a backup that may have data which the backup `new` lacks.
    pub fn must_be_kept(&self, new: &Head) -> bool {
        match self {
            Self::Backup(old) => !new.supersedes(old),
            Self::OpaqueBackup => true,
            Self::Missing | Self::Empty | Self::NotABackup => false,
        }
    }

    /// The names under which the backup `name` can be kept, in order of preference. None of them belongs to a series,
    /// so the file is never pruned. The extension stays, because in S3 it distinguishes a file from a directory.
    pub fn kept_names(&self, name: &str) -> impl Iterator<Item = String> + use<> {
        let path = Path::new(name);
        let stem = path.file_stem().unwrap_or_default().display();
        let prefix = match self {
            Self::Backup(head) => format!("{stem}.kept-{}-{}", head.cluster, head.revision),
            _ => format!("{stem}.kept"),
        };
        let suffix = path.extension().map_or(String::new(), |extension| format!(".{}", extension.display()));
        (1_u64..).map(move |number| match number {
            1 => format!("{prefix}{suffix}"),
            _ => format!("{prefix}.{number}{suffix}"),
        })
    }
}

/// An earlier backup that has a new name, because the new backup does not supersede it. Displays as a warning.
#[derive(Debug)]
pub struct KeptBackup {
    /// Where the earlier backup is now.
    pub location: String,
    pub old: Occupant,
    pub new: Head,
}

impl fmt::Display for KeptBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { location, old, new } = self;
        write!(f, "the previous backup is kept as {location}, because ")?;
        match old {
            Occupant::Backup(old) if old.cluster != new.cluster => {
                write!(f, "it is of the cluster {}, and the new one is of {}", old.cluster, new.cluster)?;
            }
            Occupant::Backup(old) => write!(
                f,
                "it has a later state (revision {}, index {}) than the new one (revision {}, index {})",
                old.revision, old.index, new.revision, new.index
            )?,
            _ => f.write_str("its cluster and its revision are unknown")?,
        }
        f.write_str(". If data was lost, restore that file. Otherwise, delete it when you no longer need it")
    }
}

/// The error for a file that has appeared at the target while the backup was being copied.
pub fn not_a_backup() -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, "it exists and is not a backup. Choose another name")
}

/// Durably renames the complete backup `temporary`, whose header is `head`, to `path`. `inspect` classifies the file
/// at a path. That happens only now, because the copy takes long, and another job may have written to `path` meanwhile.
pub fn install(
    temporary: &Path,
    path: &Path,
    head: &Head,
    inspect: impl Fn(&Path) -> io::Result<Occupant>,
) -> io::Result<Option<KeptBackup>> {
    let mut kept = None;
    loop {
        match inspect(path)? {
            Occupant::NotABackup => return Err(not_a_backup()),
            Occupant::Missing => match rename_to_new(temporary, path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                result => break result?,
            },
            old if old.must_be_kept(head) => {
                let location = move_aside(path, &old)?.display().to_string();
                kept = Some(KeptBackup { location, old, new: head.clone() });
            }
            _ => break fs::rename(temporary, path)?,
        }
    }
    sync_parent(path)?;
    Ok(kept)
}

/// Durably renames the backup at `path` to an unused name, and returns that name.
fn move_aside(path: &Path, old: &Occupant) -> io::Result<PathBuf> {
    for name in old.kept_names(&path.file_name().unwrap_or_default().to_string_lossy()) {
        let new_path = path.with_file_name(name);
        match rename_to_new(path, &new_path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => return result.and_then(|()| sync_parent(path)).map(|()| new_path),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}
