//! Where backups are kept: a local path, or a path in S3.

use crate::{
    durable,
    error::{BackupError, Defect, UsageError},
    s3::S3Path,
};
use iosdb_server::GuardedPath;
use rustix::fs::OFlags;
use std::{
    fmt,
    fs::{self, File},
    io::{self, ErrorKind, IsTerminal, Read},
    path::{Path, PathBuf},
};

/// A file or a directory. The local path `-` means standard input or standard output.
#[derive(Clone)]
pub enum Location {
    Local(PathBuf),
    S3(S3Path),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::S3(path) => path.fmt(f),
        }
    }
}

impl Location {
    pub fn of(path: &Path) -> Result<Self, UsageError> {
        let text = path.to_string_lossy();
        match text.strip_prefix("s3://") {
            Some(rest) => S3Path::parse(rest).map(Self::S3),
            None if text.contains("://") => Err(UsageError::UnknownScheme(text.into_owned())),
            None => Ok(Self::Local(path.to_owned())),
        }
    }

    pub fn is_standard_stream(&self) -> bool {
        matches!(self, Self::Local(path) if path.as_os_str() == "-")
    }

    /// Whether this location is a directory. S3 has no directories, so an S3 path counts as a directory unless it ends
    /// in `.backup` or `.base`.
    pub fn is_directory(&self) -> bool {
        match self {
            Self::Local(path) => path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/"),
            Self::S3(path) => ![".backup", ".base"].iter().any(|suffix| path.to_string().ends_with(suffix)),
        }
    }

    pub fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::S3(path) => Self::S3(path.join(name)),
        }
    }

    /// The last part of the path.
    pub(crate) fn name(&self) -> String {
        self.to_string().rsplit('/').next().unwrap_or_default().to_owned()
    }

    /// The name to use in errors about the file's content.
    pub(crate) fn input_name(&self) -> String {
        if self.is_standard_stream() { "standard input".to_owned() } else { self.to_string() }
    }

    pub(crate) fn error(&self, action: &'static str) -> impl Fn(io::Error) -> BackupError {
        move |error| BackupError::Io { action, name: self.to_string(), error }
    }

    pub(crate) fn defect_error(&self, defect: Defect) -> BackupError {
        BackupError::Defective { name: self.input_name(), defect }
    }

    pub(crate) fn read_error(&self) -> impl Fn(io::Error) -> BackupError + Copy {
        move |error| match error.kind() {
            ErrorKind::UnexpectedEof => self.defect_error(Defect::Truncated),
            ErrorKind::InvalidData | ErrorKind::InvalidInput => self.defect_error(Defect::Corrupted),
            _ => self.error("read")(error),
        }
    }

    /// Creates the directory if it is missing. Fails if its parent is missing too, because that can mean that a volume
    /// is not mounted.
    pub fn make_directory(&self) -> Result<(), BackupError> {
        match self {
            Self::Local(path) => durable::create_directory(path, 0o700).map_err(self.error("make the directory")),
            Self::S3(_) => Ok(()),
        }
    }

    /// The names in this directory.
    pub fn list(&self) -> Result<Vec<String>, BackupError> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let names = match self {
            Self::Local(path) => fs::read_dir(path).and_then(|entries| entries.map(name).collect()),
            Self::S3(path) => path.list(),
        };
        names.map_err(self.error("list"))
    }

    pub fn open(&self) -> Result<Box<dyn Read>, BackupError> {
        Ok(match self {
            _ if self.is_standard_stream() && io::stdin().is_terminal() => {
                return Err(UsageError::TerminalInput.into());
            }
            _ if self.is_standard_stream() => Box::new(io::stdin()),
            Self::Local(path) => {
                // The file is dropped from the page cache, because a cached copy would hide corruption on the disk.
                Box::new(open_file(path, OFlags::RDONLY).inspect(drop_from_cache).map_err(self.error("read"))?)
            }
            Self::S3(path) => Box::new(path.open().map_err(self.error("read"))?),
        })
    }

    /// Deletes the file. A missing file is not an error.
    pub fn delete(&self) -> Result<(), BackupError> {
        let result = match self {
            Self::Local(path) => fs::remove_file(path),
            Self::S3(path) => path.delete(),
        };
        result.or_else(
            |error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(self.error("delete")(error)) },
        )
    }
}

/// Opens a file by the rules of [`GuardedPath`]. For a file that a member restores from, such as `member/snap/db`,
/// these rules apply to every component of the path below the data directory.
pub(crate) fn open_file(path: &Path, flags: OFlags) -> io::Result<File> {
    let is_source = |path: &&Path| path.ends_with("member");
    let data = path.ancestors().take(3).find(is_source).and_then(Path::parent);
    data.map_or_else(|| GuardedPath::new(path), |data| GuardedPath::below(data, path))?.open(flags)
}

pub(crate) fn drop_from_cache(_file: &File) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed) {
        tracing::debug!(%error, "the backup stays in the page cache");
    }
}
