//! The data directory of a node: its lock, its layout, and the checks before it is used.
//!
//! ```text
//! LOCK                      locked (flock) by the process that uses the directory; holds its pid
//! identity                  which node, disk and cluster this is, in several copies
//! identity.new              the identity's temporary name while the directory is being formatted
//! genesis                   the configuration that the cluster was bootstrapped with; its hash is in the identity
//! initial-cluster           the members that `ios etcd` was given at its first start, and a checksum
//! space                     the most disk space that the member has found at a start
//! events                    what has happened to the member, for `ios events`
//! JOINING                   marker: this directory has joined a running cluster, and has not voted yet
//! DISPLACED                 marker: an older cluster has a member at this address; holds the commands to rejoin
//! log/00000001.seg          segments of the journal
//! snap/000000000001.snap    snapshots
//! ```
//! A directory is *blank* (it holds no data), *formatted* (it has an `identity`), or *foreign* (it holds other
//! files). Only a directory that is blank, or was formatted but never used, can be formatted ([`formatting`]). Only a
//! formatted directory can be opened. All other cases are refused with advice on what to do. The journal defines the
//! content of the files. A *disk* is one formatted directory, with its own random id.
//!
//! Directories and files are created with permissions for their owner only. If other users can read an existing
//! directory, the member uses it but logs a warning. Root may work in the directory of another user:
//! see [`GuardedPath`].

mod folder;
mod formatting;
mod guarded;
mod owner;
mod space;
#[cfg(test)]
mod tests;

pub(crate) use folder::Folder;
pub use guarded::GuardedPath;
pub use owner::Owner;

use formatting::Step;
use iosdb_core::{
    Configuration, DiskError, FileId, NodeId, ReadDisk, Span, UnixTime,
    journal::{Identity, identity_of, is_unfinished},
    recover::identity_in,
};
use rustix::{
    fs::{Access, AtFlags, CWD, FlockOperation, OFlags, accessat, flock},
    io::Errno,
};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

const LOCK: &str = "LOCK";
const IDENTITY: &str = "identity";
const GENESIS: &str = "genesis";
const INITIAL_CLUSTER: &str = "initial-cluster";
const SPACE: &str = "space";
pub(crate) const EVENTS: &str = "events";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snap";
const DISPLACED: &str = "DISPLACED";
const JOINING: &str = "JOINING";
/// What a member may create before the directory is formatted.
const NAMES_WHILE_BLANK: [&str; 9] =
    [LOCK, GENESIS, INITIAL_CLUSTER, SPACE, EVENTS, LOG, SNAPSHOTS, JOINING, formatting::TEMPORARY_IDENTITY];
/// How long to wait for a lock that another process holds. That process might be about to exit, as in
/// `kill PID && ios serve ...`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before retrying an operation that failed for lack of resources.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A data directory that this process has locked. Dropping it releases the lock.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    folder: Folder,
    /// The locked file. `None` if the directory was opened read-only and has no lock file.
    _lock: Option<File>,
    /// The file that was read last. It stays open because the kernel tracks read-ahead for each open file.
    last_read: Option<(FileId, File)>,
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("data directory {0} does not exist. {NO_DATA_ADVICE}")]
    Missing(PathBuf),
    /// The directory exists, but was never formatted.
    #[error("data directory {0} is empty. {NO_DATA_ADVICE}")]
    Blank(PathBuf),
    /// The directory already belongs to a node.
    #[error(
        "data directory {0} holds a member's data already. Formatting would destroy that data; start the \
         member without formatting"
    )]
    Formatted(PathBuf),
    /// The directory holds files that do not belong to a node.
    #[error(
        "directory {path} holds \"{found}\", which does not belong to a member; choose an empty or a new directory"
    )]
    Foreign {
        path: PathBuf,
        /// One of these files.
        found: String,
    },
    #[error(
        "data directory {path} is in use by another process{}, and two processes on one directory would corrupt it. \
         Stop the other process first{}",
        pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default(),
        pid.map(|pid| format!(": kill {pid}")).unwrap_or_default()
    )]
    Locked {
        path: PathBuf,
        /// The process id from the lock file, if it has one.
        pid: Option<u32>,
    },
    #[error(
        "an older cluster has a member at this peer URL, but {path} began empty, and would serve a separate cluster. \
         Check --data-dir, and whether its disk is mounted. If the data is lost, run:\n{commands}\
         Then set the --initial-cluster that this prints and --initial-cluster-state=existing, move {path} away, and \
         start.\nIf their quorum is lost for good, run `etcdctl snapshot save` at one of the others, stop them, and \
         use `etcdutl snapshot restore`. That may lack the last writes: see `ios recover --help`.\n\
         To use the separate cluster after all, stop the old members, and delete {path}/{DISPLACED}"
    )]
    Displaced { path: PathBuf, commands: String },
    /// A system call failed.
    #[error(
        "cannot {operation} {path}: {error}{}",
        advice_for(path, error).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Unusable {
        /// The file or directory concerned.
        path: PathBuf,
        /// The attempted action, as a verb for the message.
        operation: &'static str,
        error: io::Error,
    },
}

/// Advice for a directory without data. A cluster refuses a member that returns with a newly formatted directory.
const NO_DATA_ADVICE: &str = "If this member has served before, check the path and whether the disk is mounted: a \
    cluster refuses a member that returns with an empty directory. Only a member of a new cluster starts with --init";

/// Advice for an error at `path`, if there is any.
fn advice_for(path: &Path, error: &io::Error) -> Option<String> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        StorageFull | QuotaExceeded => Some("free some space there, and try again".to_owned()),
        ReadOnlyFilesystem => Some("mount it writable, or choose another directory".to_owned()),
        NotFound | NotADirectory => Some("check the path".to_owned()),
        PermissionDenied if error.raw_os_error().is_some() => owner::explain_denial(path),
        _ => None,
    }
}

impl Directory {
    /// Opens and locks a formatted directory.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        check_formatted(path)?;
        // Directories created by the first version of Ios have no subdirectory for snapshots. The sync also makes the
        // name of the identity file durable, in case the process that wrote the file was killed before its own sync.
        perform(formatting::subdirectories(path).into_iter().chain([Step::Sync(path.to_owned())]))?;
        let directory = Self::lock(path)?;
        directory.check_access(Access::READ_OK | Access::WRITE_OK)?;
        Ok(directory)
    }

    /// Checks the permissions of all files up front, because the journal would treat an unreadable file as damaged.
    /// Other errors are left to the journal: a member can start on a read-only file system, for example.
    fn check_access(&self, access: Access) -> Result<(), DirectoryError> {
        let mut paths = vec![self.path.clone(), self.path.join(IDENTITY)];
        for directory in [LOG, SNAPSHOTS] {
            let names = names_in(&self.folder, directory).unwrap_or_default();
            let files = names.iter().filter_map(|name| parse_file_name(directory, name));
            paths.push(self.path.join(directory));
            paths.extend(files.map(|file| self.path.join(file.to_string())));
        }
        let check = |path: &Path, access| match accessat(CWD, path, access, AtFlags::EACCESS) {
            Err(error @ Errno::ACCESS) => Err(unusable(path, "open")(error.into())),
            _ => Ok(()),
        };
        [GENESIS, INITIAL_CLUSTER].iter().try_for_each(|name| check(&self.path.join(name), Access::READ_OK))?;
        paths.iter().try_for_each(|path| check(path, access))
    }

    /// Opens a formatted directory without changing it, even on a read-only file system. Its member cannot run
    /// meanwhile.
    pub fn open_to_read(path: &Path) -> Result<Self, DirectoryError> {
        check_formatted(path)?;
        let folder = open_folder(path)?;
        let lock = match folder.named_file(LOCK, OFlags::RDONLY) {
            Ok(lock) => Some(lock),
            // Without a lock file there is no writer, because every writer creates that file first.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(unusable(&path.join(LOCK), "open")(error)),
        };
        if let Some(lock) = &lock {
            lock_file(path, lock, FlockOperation::NonBlockingLockShared, LOCK_TIMEOUT)?;
        }
        let directory = Self::with_lock(path, folder, lock);
        directory.check_access(Access::READ_OK)?;
        Ok(directory)
    }

    /// The genesis configuration of this directory's cluster. `configured` is the configuration that the member was
    /// started with. After the bootstrap, the `genesis` file takes precedence over `configured`. So `configured` may
    /// list the current members and settings instead of the initial ones. Only the field `application` must be the
    /// same in both. If that field differs, `configured` is returned.
    pub fn genesis(&mut self, configured: &Configuration) -> Configuration {
        let identity = identity_in(self);
        let is_usable = |recorded: &Configuration| {
            let hash_matches = match identity {
                Ok(identity) => identity.bootstrapped.is_some() && identity.has_genesis(recorded.genesis_hash()),
                Err(error) => error.is_identity_lost(),
            };
            hash_matches && recorded.draft().application == configured.draft().application
        };
        self.recorded_genesis().filter(is_usable).unwrap_or_else(|| configured.clone())
    }

    /// Records the genesis configuration, unless the directory already has it. A file left by a torn write counts as
    /// absent.
    pub fn record_genesis(&self, genesis: &Configuration) -> Result<(), DirectoryError> {
        if self.recorded_genesis().as_ref() == Some(genesis) {
            // The process that wrote the file may have been killed before its sync. The directory needs no sync here,
            // because it is synced when it is opened or formatted.
            let synced = retry_on_shortage(|| self.folder.named_file(GENESIS, OFlags::RDONLY)?.sync_all());
            return synced.map_err(unusable(&self.path.join(GENESIS), "sync"));
        }
        perform([Step::Write(self.path.join(GENESIS), genesis.encode()), Step::Sync(self.path.clone())])
    }

    /// Stores etcd's `--initial-cluster` in a blank directory, which stays blank.
    pub fn record_initial_cluster(path: &Path, text: &str) -> Result<(), DirectoryError> {
        perform(formatting::directories(path))?;
        let _locked = Self::lock(path)?;
        if !Self::has_only_sources(path)? {
            return Err(DirectoryError::Formatted(path.to_owned()));
        }
        let content = format!("{text}\n{}\n", crc32fast::hash(text.as_bytes()));
        perform([Step::Write(path.join(INITIAL_CLUSTER), content.into()), Step::Sync(path.to_owned())])
    }

    /// The text of [`Directory::record_initial_cluster`]. `None` if it is missing or damaged.
    pub fn initial_cluster(&self) -> Option<String> {
        let content = retry_on_shortage(|| self.folder.read_text(INITIAL_CLUSTER)).ok()?;
        let (text, checksum) = content.trim_end().rsplit_once('\n')?;
        (checksum.parse() == Ok(crc32fast::hash(text.as_bytes()))).then(|| text.to_owned())
    }

    /// The time since [`Directory::record_initial_cluster`].
    pub(crate) fn initial_cluster_age(&self) -> Option<Span> {
        let written = u64::try_from(self.folder.locate(INITIAL_CLUSTER).ok()?.stat().ok()?.st_mtime).ok()?;
        Some(Span::secs(iosdb_net::clock::unix_seconds().saturating_sub(written)))
    }

    pub(crate) fn mark_displaced(&self, commands: &str) -> Result<(), DirectoryError> {
        perform([Step::Write(self.path.join(DISPLACED), commands.into()), Step::Sync(self.path.clone())])
    }

    /// Fails if the member has given way to an older cluster.
    pub fn check_not_displaced(path: &Path) -> Result<(), DirectoryError> {
        match retry_on_shortage(|| Folder::open(path)?.read_text(DISPLACED)) {
            Ok(commands) => Err(DirectoryError::Displaced { path: path.to_owned(), commands }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(unusable(&path.join(DISPLACED), "read")(error)),
        }
    }

    /// Whether the `genesis` file is unreadable, or does not match the hash in the identity. A missing file is not
    /// damage, because the file is written at the first start.
    pub fn has_damaged_genesis(&self, identity: &Identity) -> bool {
        let is_intact = self.recorded_genesis().is_some_and(|recorded| identity.has_genesis(recorded.genesis_hash()));
        !is_intact && self.path.join(GENESIS).exists()
    }

    fn recorded_genesis(&self) -> Option<Configuration> {
        Configuration::decode(&retry_on_shortage(|| self.folder.read(GENESIS)).ok()?)
    }

    /// Creates the directory if necessary and locks it. Call [`Directory::format`] next. The directory must be
    /// blank, or formatted but never used. In the second case, it must have been formatted for the same `node` and
    /// `genesis_hash`.
    pub fn create(path: &Path, node: NodeId, genesis_hash: u64) -> Result<Self, DirectoryError> {
        // No other member knows the disk id of a directory that was never used, so it is safe to format it again. The
        // process that formatted it might have died before it could report success.
        let may_format = |contents: &Contents| match contents {
            Contents::Missing | Contents::Blank => true,
            Contents::Unused(identity) => (identity.node, identity.genesis) == (node, genesis_hash),
            Contents::Used | Contents::Foreign(_) => false,
        };
        match contents(path)? {
            Contents::Foreign(found) => return Err(DirectoryError::Foreign { path: path.to_owned(), found }),
            contents if !may_format(&contents) => return Err(DirectoryError::Formatted(path.to_owned())),
            _ => {}
        }
        perform(formatting::directories(path))?;
        let locked = Self::lock(path)?;
        // Another process may have formatted it between the check and the lock.
        if may_format(&contents(path)?) { Ok(locked) } else { Err(DirectoryError::Formatted(path.to_owned())) }
    }

    /// Marks a directory returned by [`Directory::create`] as being formatted. If formatting is interrupted, the
    /// directory then still counts as blank, even if it already holds a snapshot.
    pub fn begin_format(&self) -> Result<(), DirectoryError> {
        perform(formatting::mark(&self.path))
    }

    /// Marks a directory returned by [`Directory::create`] as a disk that has not voted yet. The mark is written
    /// before the identity, so a crash cannot leave such a disk unmarked.
    pub fn begin_joining(&self) -> Result<(), DirectoryError> {
        perform([Step::Write(self.path.join(JOINING), Vec::new()), Step::Sync(self.path.clone())])
    }

    /// Whether the directory has the mark set by [`Directory::begin_joining`].
    pub fn is_joining(path: &Path) -> bool {
        path.join(JOINING).exists()
    }

    /// Durably removes the mark set by [`Directory::begin_joining`]. This is safe while the member runs.
    pub fn end_joining(path: &Path) -> Result<(), DirectoryError> {
        let mark = path.join(JOINING);
        fs::remove_file(&mark).map_err(unusable(&mark, "remove"))?;
        perform([Step::Sync(path.to_owned())])
    }

    /// Formats a directory returned by [`Directory::create`]. `content` is the content of the identity file.
    pub fn format(&self, content: Vec<u8>) -> Result<(), DirectoryError> {
        perform(formatting::identity(&self.path, content))
    }

    /// What a directory may hold before `ios etcd` restores it: the folder of etcd, that folder after it was set aside,
    /// and a backup. These are foreign files until [`Directory::record_initial_cluster`].
    pub const RESTORE_SOURCES: [&str; 3] = ["member", "member.etcd", "restored.backup"];

    /// Creates the directory for [`Directory::RESTORE_SOURCES`], unless it exists.
    pub fn create_for_sources(path: &Path) -> Result<(), DirectoryError> {
        perform(formatting::top_directory(path))
    }

    /// Reads the identity without the lock, so the member may be running.
    pub fn peek_identity(path: &Path) -> Option<Identity> {
        identity_of(&Folder::open(path).ok()?.read(IDENTITY).ok()?).ok()
    }

    /// Whether the directory is blank, apart from [`Directory::RESTORE_SOURCES`].
    pub fn has_only_sources(path: &Path) -> Result<bool, DirectoryError> {
        Ok(matches!(contents_except(path, &Self::RESTORE_SOURCES)?, Contents::Missing | Contents::Blank))
    }

    /// Whether the path does not exist, or holds no data.
    pub fn is_blank(path: &Path) -> Result<bool, DirectoryError> {
        Ok(matches!(contents(path)?, Contents::Missing | Contents::Blank))
    }

    /// Locks the directory for removal, regardless of its contents. Fails at once if another process uses the
    /// directory.
    pub fn lock_for_removal(path: &Path) -> Result<Self, DirectoryError> {
        Self::lock_within(path, Duration::ZERO)
    }

    fn with_lock(path: &Path, folder: Folder, lock: Option<File>) -> Self {
        Self { path: path.to_owned(), folder, _lock: lock, last_read: None }
    }

    fn lock(path: &Path) -> Result<Self, DirectoryError> {
        Self::lock_within(path, LOCK_TIMEOUT)
    }

    fn lock_within(path: &Path, timeout: Duration) -> Result<Self, DirectoryError> {
        let lock_path = path.join(LOCK);
        let folder = open_folder(path)?;
        let lock = retry_on_shortage(|| match folder.named_file(LOCK, OFlags::RDWR | OFlags::CREATE) {
            // On a read-only file system a member can still start, and waits until it can write.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => folder.named_file(LOCK, OFlags::RDONLY),
            result => result,
        });
        let lock = lock.map_err(unusable(&lock_path, "open"))?;
        lock_file(path, &lock, FlockOperation::NonBlockingLockExclusive, timeout)?;
        // The pid is purely informational. The file is emptied first, so that a failed write leaves no stale pid.
        if lock.set_len(0).and_then(|()| writeln!(&lock, "{}", std::process::id())).is_err() {
            tracing::debug!(path = %lock_path.display(), "cannot write the pid to the lock file");
        }
        Ok(Self::with_lock(path, folder, Some(lock)))
    }

    /// Whether all users may access the directory. Group permissions do not count, because container orchestrators
    /// use them to give a container access to its volume.
    pub fn is_open_to_all(path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|directory| directory.mode() & 0o007 != 0)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// When the journal was last written, as far as the file system tells.
    pub(crate) fn last_write(&self) -> UnixTime {
        let names = names_in(&self.folder, LOG).unwrap_or_default();
        let files = names.iter().filter_map(|name| self.folder.stat(parse_file_name(LOG, name)?).ok());
        let seconds = files.filter_map(|file| u64::try_from(file.st_mtime).ok()).max();
        UnixTime(seconds.unwrap_or(0).saturating_mul(1000))
    }

    /// The handle through which the directory's files are opened.
    pub(crate) fn folder(&self) -> &Folder {
        &self.folder
    }
}

fn open_folder(path: &Path) -> Result<Folder, DirectoryError> {
    retry_on_shortage(|| Folder::open(path)).map_err(unusable(path, "open"))
}

/// Fails if a member's name leads to something that root must not open. Each later access checks again, but the journal
/// would take that refusal for damage.
fn check_links(path: &Path, folder: &Folder) -> Result<(), DirectoryError> {
    let names = NAMES_WHILE_BLANK.into_iter().chain([IDENTITY]).chain(Directory::RESTORE_SOURCES).map(str::to_owned);
    let files = [LOG, SNAPSHOTS].into_iter().flat_map(|directory| {
        let names = names_in(folder, directory).unwrap_or_default();
        names.into_iter().filter_map(|name| Some(parse_file_name(directory, &name)?.to_string()))
    });
    names.chain(files).try_for_each(|name| {
        retry_on_shortage(|| folder.locate(&name)?.check()).map_err(unusable(&path.join(&name), "open"))
    })
}

fn check_formatted(path: &Path) -> Result<(), DirectoryError> {
    match contents(path)? {
        Contents::Missing => Err(DirectoryError::Missing(path.to_owned())),
        Contents::Blank => Err(DirectoryError::Blank(path.to_owned())),
        Contents::Foreign(found) => Err(DirectoryError::Foreign { path: path.to_owned(), found }),
        Contents::Unused(_) | Contents::Used => Ok(()),
    }
}

fn perform(steps: impl IntoIterator<Item = Step>) -> Result<(), DirectoryError> {
    for step in steps {
        let (operation, path) = step.describe();
        retry_on_shortage(|| step.perform()).map_err(unusable(path, operation))?;
    }
    Ok(())
}

/// Retries an action while the system lacks memory or file handles. Such errors do not indicate a disk fault.
#[expect(clippy::disallowed_methods, reason = "at startup, sleeping delays no other work and no deadline")]
fn retry_on_shortage<T>(mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for attempt in 0_u32.. {
        match action() {
            Err(error) if is_shortage(&error) => {
                if attempt.is_multiple_of(100) {
                    tracing::warn!(%error, "the system lacks resources to open the data directory; trying again");
                }
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
    unreachable!("the loop ends only by returning")
}

/// Whether the system lacks a resource that other processes may release.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS, Errno::AGAIN, Errno::INTR];
    Errno::from_io_error(error).is_some_and(|error| shortages.contains(&error))
}

/// Locks `lock`, the lock file of the directory at `path`. If another process holds the lock, tries for at most
/// `timeout`.
#[expect(clippy::disallowed_methods, reason = "at startup, sleeping delays no other work and no deadline")]
fn lock_file(path: &Path, mut lock: &File, mode: FlockOperation, timeout: Duration) -> Result<(), DirectoryError> {
    const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
    let mut remaining = timeout;
    loop {
        match flock(lock, mode) {
            Err(Errno::WOULDBLOCK) if !remaining.is_zero() => {
                thread::sleep(LOCK_POLL_INTERVAL);
                remaining = remaining.saturating_sub(LOCK_POLL_INTERVAL);
            }
            Err(Errno::WOULDBLOCK) => break,
            result => return result.map_err(|error| unusable(&path.join(LOCK), "lock")(error.into())),
        }
    }
    let mut text = String::new();
    let pid = lock.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
    Err(DirectoryError::Locked { path: path.to_owned(), pid })
}

/// Returns a function that turns an I/O error of `operation` on `path` into [`DirectoryError::Unusable`].
fn unusable(path: &Path, operation: &'static str) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |error| DirectoryError::Unusable { path, operation, error }
}

enum Contents {
    Missing,
    /// An empty directory, or the remains of an interrupted attempt to format one.
    Blank,
    /// A formatted directory without a journal segment. No node has sent a message from this directory, because a node
    /// creates a segment before its first message.
    Unused(Identity),
    /// A directory that a node has used. It may be damaged.
    Used,
    /// Unrelated files, with the name of one of them.
    Foreign(String),
}

fn contents(path: &Path) -> Result<Contents, DirectoryError> {
    contents_except(path, if path.join(INITIAL_CLUSTER).exists() { &Directory::RESTORE_SOURCES } else { &[] })
}

fn contents_except(path: &Path, ignored: &[&str]) -> Result<Contents, DirectoryError> {
    let folder = match retry_on_shortage(|| Folder::open(path)) {
        Ok(folder) => folder,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::Missing),
        Err(error) => return Err(unusable(path, "read data directory")(error)),
    };
    let names = names_in(&folder, ".").map_err(unusable(path, "read data directory"))?;
    check_links(path, &folder)?;
    let mut data_file = None;
    for directory in [LOG, SNAPSHOTS] {
        match names_in(&folder, directory) {
            Ok(names) => data_file = data_file.or(names.into_iter().next().map(|name| format!("{directory}/{name}"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(unusable(&path.join(directory), "read")(error)),
        }
    }
    if names.iter().any(|name| name == IDENTITY) {
        if data_file.is_some() {
            return Ok(Contents::Used);
        }
        // If the identity cannot be read, the directory counts as used, so that it is not formatted.
        let Ok(content) = retry_on_shortage(|| folder.read(IDENTITY)) else { return Ok(Contents::Used) };
        return Ok(match identity_of(&content) {
            Ok(identity) => Contents::Unused(identity),
            Err(_) if is_unfinished(&content) => Contents::Blank,
            Err(_) => Contents::Used,
        });
    }
    // An interrupted attempt to restore a backup leaves a snapshot, and nothing in the log.
    let was_interrupted = names.iter().any(|name| name == formatting::TEMPORARY_IDENTITY);
    data_file.take_if(|file| was_interrupted && file.starts_with(SNAPSHOTS));
    if data_file
        .as_ref()
        .and_then(|file| file.split_once('/'))
        .is_some_and(|(folder, name)| parse_file_name(folder, name).is_some())
    {
        // A member has lost its identity file.
        return Ok(Contents::Used);
    }
    // The root of a file system contains `lost+found`.
    let known_names = [&NAMES_WHILE_BLANK[..], &["lost+found"], ignored].concat();
    let foreign = names.into_iter().find(|name| !known_names.contains(&name.as_str()));
    Ok(foreign.or(data_file).map_or(Contents::Blank, Contents::Foreign))
}

/// The names of a directory's entries, sorted. Hidden ones are left out: the home of a service's user has files such as
/// `.profile`, and a crash of root may leave a file that it was about to hand over.
fn names_in(folder: &Folder, directory: &str) -> io::Result<Vec<String>> {
    let mut names = retry_on_shortage(|| folder.locate(directory)?.list())?;
    names.retain(|name| !name.starts_with('.'));
    Ok(names)
}

impl Directory {
    /// Closes the file that was read last. While a file is open, removing it frees no disk space.
    pub(crate) fn finish_reading(&mut self) {
        self.last_read = None;
    }

    fn open_for_reading(&mut self, id: FileId) -> io::Result<&File> {
        let file = match self.last_read.take().filter(|(last, _)| *last == id) {
            Some((_, file)) => file,
            None => retry_on_shortage(|| self.folder.file(id, OFlags::RDONLY))?,
        };
        Ok(&self.last_read.insert((id, file)).1)
    }
}

impl ReadDisk for Directory {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        let mut files = Vec::new();
        if let Ok(stat) = retry_on_shortage(|| self.folder.stat(FileId::Identity)) {
            files.push((FileId::Identity, stat.st_size as u64));
        }
        for directory in [LOG, SNAPSHOTS] {
            let names = match names_in(&self.folder, directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                names => names.map_err(|error| disk_error(&error))?,
            };
            for file in names.iter().filter_map(|name| parse_file_name(directory, name)) {
                let stat = retry_on_shortage(|| self.folder.stat(file)).map_err(|error| disk_error(&error))?;
                files.push((file, stat.st_size as u64));
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let file = self.open_for_reading(file).map_err(|error| disk_error(&error))?;
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            // A lack of memory must not be mistaken for damaged data.
            match retry_on_shortage(|| file.read_at(&mut bytes[filled..], offset + filled as u64)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) => return Err(disk_error(&error)),
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }
}

/// Parses a file name as printed by [`FileId`].
fn parse_file_name(directory: &str, name: &str) -> Option<FileId> {
    let number: u64 = name.split_once('.')?.0.parse().ok()?;
    let files = [FileId::Segment(number), FileId::Snapshot(number)];
    files.into_iter().find(|file| file.to_string() == format!("{directory}/{name}"))
}

/// Maps a system error to the cases that the core distinguishes.
pub(crate) fn disk_error(error: &io::Error) -> DiskError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::Full,
        io::ErrorKind::ReadOnlyFilesystem => DiskError::ReadOnly,
        io::ErrorKind::FileTooLarge => DiskError::TooLarge,
        _ => DiskError::Io,
    }
}
