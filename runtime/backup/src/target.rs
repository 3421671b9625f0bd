//! The target of a backup: a stream, an object in S3, or a file that has a temporary name until it is complete.

use crate::{
    durable::{directory_of, remove_unlocked_parts, sync_parent},
    error::{BackupError, Defect, UsageError, io_error},
    keys::{Output, Recipient},
    location::{Location, drop_from_cache, open_file},
    occupant,
    s3::{S3Path, Upload},
    series::SeriesFile,
    temporary::TemporaryPath,
};
use flate2::{Compression, CrcReader, CrcWriter, write::GzEncoder};
use iosdb_admin::backup::{KeptBackup, Occupant, install};
use iosdb_server::GuardedPath;
use iosdb_store::files::backup::Head;
use rustix::fs::OFlags;
use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::{self, IsTerminal, Write},
    os::{
        fd::AsFd,
        unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Bytes that are written between two syncs. Syncing the whole file at once would stall a member that uses the same
/// disk.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
/// The longest chain of symbolic links that Linux follows.
const LINKS_MAX: usize = 40;

pub enum Target {
    /// A regular file, which may not exist yet. The path is not a symbolic link. If it holds a backup that the new one
    /// does not supersede, that backup is kept under another name.
    File(PathBuf),
    /// A file whose name this program has chosen. A service has to read it, so root hands it over to the owner of its
    /// directory. Other backups stay with root, because they hold all data, and their directory may be anybody's.
    ServiceFile(PathBuf),
    /// A pipe or a character device.
    Stream(PathBuf),
    Stdout,
    /// Like `File`, in S3.
    Object(S3Path),
    /// An object whose name contains the cluster and the revision, so it can only replace a copy of the same data.
    GeneratedObject(S3Path),
}

impl Target {
    /// Classifies a path. Fails if the path names something that a backup must not overwrite. Also removes the `.part`
    /// files that were left behind when earlier backups to this path were killed.
    pub fn of(path: &Path) -> Result<Self, BackupError> {
        if let Location::S3(object) = Location::of(path)? {
            return Ok(Self::Object(object));
        }
        let invalid = |usage_error: fn(PathBuf) -> UsageError| Err(usage_error(path.to_owned()).into());
        let existing = fs::metadata(path).ok();
        if path.as_os_str() == "-" || existing.as_ref().is_some_and(is_stdout) {
            return if io::stdout().is_terminal() { invalid(UsageError::TerminalOutput) } else { Ok(Self::Stdout) };
        }
        let guarded_path = checked_path(path)?;
        let is_directory_name = path.file_name().is_none() || path.as_os_str().as_encoded_bytes().ends_with(b"/");
        match existing {
            existing if is_directory_name || existing.as_ref().is_some_and(Metadata::is_dir) => {
                invalid(UsageError::Directory)
            }
            Some(existing)
                if !guarded_path.is_guarded()
                    && (existing.file_type().is_fifo() || existing.file_type().is_char_device()) =>
            {
                Ok(Self::Stream(path.to_owned()))
            }
            Some(existing) if !existing.is_file() => invalid(UsageError::WouldOverwrite),
            _ => {
                let file = follow_links(path)?;
                if occupant::of_file(&file).map_err(io_error("write", path))? == Occupant::NotABackup {
                    return invalid(UsageError::WouldOverwrite);
                }
                remove_abandoned(&file);
                Ok(Self::File(file))
            }
        }
    }

    /// The target for a backup in a series. `path` contains its cluster and its revision.
    pub(crate) fn in_series(path: &Path) -> Result<Self, BackupError> {
        Ok(match Self::of(path)? {
            Self::Object(object) => Self::GeneratedObject(object),
            target => target,
        })
    }

    pub(crate) fn in_archive(location: Location) -> Self {
        match location {
            Location::Local(path) => Self::ServiceFile(path),
            Location::S3(object) => Self::GeneratedObject(object),
        }
    }

    /// Where the backup can be read back. `None` for a stream.
    pub(crate) fn location(&self) -> Option<Location> {
        match self {
            Self::File(path) | Self::ServiceFile(path) => Some(Location::Local(path.clone())),
            Self::Object(object) | Self::GeneratedObject(object) => Some(Location::S3(object.clone())),
            Self::Stream(_) | Self::Stdout => None,
        }
    }

    pub fn is_stream(&self) -> bool {
        matches!(self, Self::Stream(_) | Self::Stdout)
    }

    /// Opens the target for writing. For a pipe, this blocks until it has a reader.
    pub(crate) fn open(&self) -> Result<OpenTarget, BackupError> {
        let (sink, location) = Sink::open(self)?;
        Ok(OpenTarget { sink, location, may_hold_backup: matches!(self, Self::File(_) | Self::Object(_)) })
    }
}

fn checked_path(path: &Path) -> Result<GuardedPath, BackupError> {
    GuardedPath::new(path)
        .and_then(|guarded_path| guarded_path.check().map(|()| guarded_path))
        .map_err(io_error("write", path))
}

/// The end of the chain of symbolic links that begins at `path`.
fn follow_links(path: &Path) -> Result<PathBuf, BackupError> {
    let mut file = path.to_owned();
    for _ in 0..LINKS_MAX {
        let guarded_path = checked_path(&file)?;
        match fs::read_link(&file) {
            // A guarded path is never followed. If an attacker has created a link there since the check, the backup
            // replaces that link.
            Ok(next) if !guarded_path.is_guarded() => file = directory_of(&file).join(next),
            _ => return Ok(file),
        }
    }
    Err(UsageError::LinkLoop(path.to_owned()).into())
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Whether standard output goes to this file, as it does for `/dev/stdout`.
fn is_stdout(file: &Metadata) -> bool {
    stdout()
        .and_then(|stdout| stdout.metadata())
        .is_ok_and(|stdout_metadata| (stdout_metadata.dev(), stdout_metadata.ino()) == (file.dev(), file.ino()))
}

/// The CRC-32 of the files that this process has written, by file name.
#[derive(Clone, Default)]
pub struct Checksums(Arc<Mutex<BTreeMap<String, u32>>>);

impl Checksums {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes a backup or a segment of an archive. The data is compressed with gzip, and then encrypted if there are
/// recipients (public keys). Dropping the writer before [`Writer::finish`] removes the unfinished file.
pub(crate) struct Writer {
    compressor: GzEncoder<Vec<u8>>,
    output: Output<CrcWriter<Sink>>,
    location: Location,
    /// The header of the new backup, if the target may hold an earlier backup that has to be compared with it.
    replacing_head: Option<Head>,
}

/// A target to which nothing has been written yet.
pub(crate) struct OpenTarget {
    sink: Sink,
    location: Location,
    may_hold_backup: bool,
}

/// A file that is complete and durable.
pub(crate) struct StoredFile {
    pub bytes: u64,
    pub kept: Option<KeptBackup>,
}

enum Sink {
    File(FileWriter),
    Object(Upload),
}

impl OpenTarget {
    /// Begins the backup with the header `head`, or a segment if there is none.
    pub fn begin(self, recipients: &[Recipient], head: Option<&Head>) -> Result<Writer, BackupError> {
        let Self { sink, location, may_hold_backup } = self;
        let output = Output::new(CrcWriter::new(sink), recipients, head).map_err(location.error("write"))?;
        let compressor = GzEncoder::new(Vec::new(), Compression::fast());
        Ok(Writer { compressor, output, location, replacing_head: head.filter(|_| may_hold_backup).cloned() })
    }
}

impl Writer {
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.compressor
            .write_all(bytes)
            .and_then(|()| self.compressor.flush())
            .expect("the compressor writes to memory");
        self.flush_compressed()
    }

    /// Makes the file durable under its name, and adds it to `checksums`.
    pub fn finish(mut self, checksums: &Checksums) -> Result<StoredFile, BackupError> {
        self.compressor.try_finish().expect("the compressor writes to memory");
        self.flush_compressed()?;
        let sink = self.output.finish().map_err(self.location.error("write"))?;
        let checksum = sink.crc().sum();
        checksums.lock().insert(self.location.name(), checksum);
        match sink.into_inner() {
            Sink::File(file) => file.finish(self.replacing_head.as_ref(), checksum),
            Sink::Object(upload) => {
                let kept = match (&self.location, &self.replacing_head) {
                    (Location::S3(object), Some(head)) => occupant::keep_object(object, head),
                    _ => Ok(None),
                };
                let kept = kept.map_err(self.location.error("write"))?;
                Ok(StoredFile { bytes: upload.finish().map_err(self.location.error("write"))?, kept })
            }
        }
    }

    fn flush_compressed(&mut self) -> Result<(), BackupError> {
        self.output.write_all(&std::mem::take(self.compressor.get_mut())).map_err(self.location.error("write"))
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.write(bytes)?,
            Self::Object(upload) => upload.write(bytes)?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct FileWriter {
    file: File,
    /// The path of the target, for error messages and for the final rename.
    path: PathBuf,
    /// The temporary name that the file has until it is complete. `None` for a stream.
    temporary_file: Option<TemporaryPath>,
    written_bytes: u64,
}

impl Sink {
    fn open(target: &Target) -> Result<(Self, Location), BackupError> {
        let (file, path, temporary_file) = match target {
            Target::Object(object) | Target::GeneratedObject(object) => {
                return Ok((Self::Object(Upload::new(object.clone())), Location::S3(object.clone())));
            }
            Target::Stdout => (stdout(), Path::new("to standard output"), None),
            Target::Stream(path) => {
                // The only way to tell whether a device is a terminal is to open it first.
                let file = open_file(path, OFlags::WRONLY | OFlags::NOCTTY);
                if file.as_ref().is_ok_and(File::is_terminal) {
                    return Err(UsageError::TerminalOutput(path.to_owned()).into());
                }
                (file, path.as_path(), None)
            }
            Target::File(path) | Target::ServiceFile(path) => {
                let mut name = path.clone().into_os_string();
                name.push(format!(".{}.part", std::process::id()));
                let create = |part: &Path| match target {
                    Target::ServiceFile(_) => open_file(part, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL),
                    _ => File::options().write(true).create_new(true).mode(0o600).open(part),
                };
                let (temporary_file, file) =
                    TemporaryPath::create(name.into(), create).map_err(io_error("make", path))?;
                // The lock protects the file from `remove_abandoned`. A file system without locks is harmless:
                // `remove_abandoned` then cannot lock the file either, and removes nothing.
                if let Err(error) = file.try_lock() {
                    tracing::debug!(%error, "the unfinished backup is not locked");
                }
                (Ok(file), path.as_path(), Some(temporary_file))
            }
        };
        let file = file.map_err(io_error("write", path))?;
        let writer = FileWriter { file, path: path.to_owned(), temporary_file, written_bytes: 0 };
        Ok((Self::File(writer), Location::Local(path.to_owned())))
    }
}

impl FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        let before = self.written_bytes;
        self.written_bytes += bytes.len() as u64;
        if self.temporary_file.is_some() && before / SYNC_INTERVAL_BYTES < self.written_bytes / SYNC_INTERVAL_BYTES {
            self.file.sync_data()?;
            // Keeps a large backup from evicting a member's files from the page cache.
            drop_from_cache(&self.file);
        }
        Ok(())
    }

    /// Syncs the backup if it is a file, and gives a temporary file its final name. `checksum` is the CRC-32 of the
    /// written bytes. For `replacing_head`, see [`Writer`].
    fn finish(self, replacing_head: Option<&Head>, checksum: u32) -> Result<StoredFile, BackupError> {
        // Standard output may be a plain file too.
        if self.file.metadata().is_ok_and(|file| file.is_file()) {
            self.file.sync_all().map_err(io_error("write", &self.path))?;
        }
        let mut kept = None;
        match (self.temporary_file.as_ref().map(TemporaryPath::path), replacing_head) {
            (Some(temporary), Some(head)) => {
                // The caller reads the backup back only after the rename, which is too late for the previous backup.
                if self.path.exists() {
                    verify_checksum(&Location::Local(temporary.to_owned()), checksum)?;
                }
                kept = install(temporary, &self.path, head, occupant::of_file).map_err(io_error("make", &self.path))?;
            }
            (Some(temporary), None) => {
                fs::rename(temporary, &self.path).map_err(io_error("make", &self.path))?;
                sync_parent(&self.path).map_err(io_error("sync", directory_of(&self.path)))?;
            }
            (None, _) => {}
        }
        Ok(StoredFile { bytes: self.written_bytes, kept })
    }
}

/// Fails unless the bytes in `file` have this CRC-32.
fn verify_checksum(file: &Location, checksum: u32) -> Result<(), BackupError> {
    let mut content = CrcReader::new(file.open()?);
    io::copy(&mut content, &mut io::sink()).map_err(file.read_error())?;
    if content.crc().sum() == checksum { Ok(()) } else { Err(file.defect_error(Defect::Corrupted)) }
}

/// Removes the `.part` files of processes that were killed while writing `path` or another backup of the same series,
/// that is, a file with the same name plus a date. The file of a running backup is kept, because its process holds a
/// lock on the file.
pub fn remove_abandoned(path: &Path) {
    remove_unlocked_parts(directory_of(path), |name| {
        path.file_name() == Some(name.as_ref()) || SeriesFile::parse(path, name).is_some()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrelated_file_is_not_overwritten_and_partial_backup_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("thesis.tex");
        fs::write(&path, b"precious").unwrap();
        assert!(matches!(Target::of(&path), Err(BackupError::Usage(UsageError::WouldOverwrite(_)))));
        let path = root.path().join("all.ios");
        let mut writer = Target::of(&path).unwrap().open().unwrap().begin(&[], None).unwrap();
        writer.write(b"half of it").unwrap();
        remove_abandoned(&path);
        assert!(!path.exists() && fs::read_dir(root.path()).unwrap().count() == 2, "a running backup keeps its file");
        drop(writer);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
