//! Reads a snapshot of etcd, or the database in the data directory of a stopped member.

use crate::{
    error::{BackupError, Defect, io_error},
    input::{self, Decryption},
    location::{Location, open_file},
};
use iosdb_core::{ClusterId, service::Machine};
use iosdb_gateway::database::{
    Database, DatabaseError, EtcdProgress, EtcdWrite, Inventory, MAGIC_END, State, Wal, is_database,
};
use iosdb_store::Store;
use rustix::fs::OFlags;
use std::{
    collections::BTreeSet,
    fs::{File, TryLockError},
    io::{self, BufReader, Cursor, Read, Seek},
    os::unix::fs::FileExt,
    path::Path,
};

/// The cluster id in the header of a state that was read from etcd, whose files contain no such id.
pub const CLUSTER: ClusterId = ClusterId(0);
/// The path of the database in the directory `member` of a data directory.
pub const DATABASE: &str = "snap/db";
/// The size limit of a snapshot that is piped, compressed or encrypted. Such a snapshot is read into memory, because
/// its pages have to be accessed in random order.
const STREAM_BYTES_MAX: u64 = 8 << 30;

/// Reads the state from `content`, the decoded content of `file`. Also returns the size of the content.
pub(crate) fn read(
    file: &Location,
    content: impl Read,
    empty: Machine<Store>,
) -> Result<(State, EtcdProgress, u64), BackupError> {
    if let Some(plain) = open_plain(file)? {
        let bytes = plain.metadata().map_err(file.error("read"))?.len();
        let mut database = open_verified(file, plain, member_directory(file))?;
        let progress = database.progress().map_err(database_error(file))?;
        return Ok((database.state(empty).map_err(database_error(file))?, progress, bytes));
    }
    let mut buffer = Vec::new();
    let bytes = content.take(STREAM_BYTES_MAX).read_to_end(&mut buffer).map_err(file.read_error())? as u64;
    if bytes == STREAM_BYTES_MAX {
        return Err(file.defect_error(Defect::StreamTooLong));
    }
    let mut database = open_verified(file, Cursor::new(buffer), None)?;
    let progress = database.progress().map_err(database_error(file))?;
    Ok((database.state(empty).map_err(database_error(file))?, progress, bytes))
}

/// Measures a snapshot without holding its data in memory. If it is piped or compressed, it is first copied to a file
/// from `create_temporary`.
pub fn inventory(file: &Location, create_temporary: fn() -> io::Result<File>) -> Result<Inventory, BackupError> {
    if file.is_directory() {
        return Err(file.defect_error(Defect::NotOfEtcd));
    }
    if let Some(plain) = open_plain(file)? {
        return open_verified(file, plain, member_directory(file))?.inventory().map_err(database_error(file));
    }
    let mut content = input::open(file, &Decryption::default())?;
    let mut start = Vec::new();
    content.by_ref().take(MAGIC_END as u64).read_to_end(&mut start).map_err(file.read_error())?;
    if !is_database(&start) {
        return Err(file.defect_error(Defect::NotOfEtcd));
    }
    let mut copy = create_temporary().map_err(file.error("copy to TMPDIR"))?;
    io::copy(&mut start.as_slice().chain(content), &mut copy).map_err(file.error("copy to TMPDIR"))?;
    open_verified(file, copy, None)?.inventory().map_err(database_error(file))
}

/// Opens and locks `file` if it is a local database that is neither compressed nor encrypted.
fn open_plain(file: &Location) -> Result<Option<File>, BackupError> {
    let Location::Local(path) = file else { return Ok(None) };
    if !path.is_file() || file.is_standard_stream() {
        return Ok(None);
    }
    let plain = open_file(path, OFlags::RDONLY).map_err(file.error("read"))?;
    let mut start = [0; MAGIC_END];
    if plain.read_exact_at(&mut start, 0).is_ok() && is_database(&start) {
        lock(file, plain).map(Some)
    } else {
        Ok(None)
    }
}

/// The directory `member`, if `file` is the database in a data directory with a WAL.
fn member_directory(file: &Location) -> Option<&Path> {
    let Location::Local(path) = file else { return None };
    path.ancestors().nth(2).filter(|member| path.ends_with(DATABASE) && member.join("wal").exists())
}

/// Takes a shared lock on the database. This fails if etcd has it open, and keeps etcd from opening it afterwards.
pub fn lock(file: &Location, database: File) -> Result<File, BackupError> {
    match database.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(file.defect_error(Defect::EtcdIsRunning)),
        // If the file system does not support locks, etcd cannot be running on it.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(database),
    }
}

/// Opens a database that is complete: it has a valid checksum, or it has all writes of the WAL in `member`.
fn open_verified<F: Read + Seek>(
    file: &Location,
    content: F,
    member: Option<&Path>,
) -> Result<Database<F>, BackupError> {
    let mut database = Database::open(content).map_err(database_error(file))?;
    if !database.verify().map_err(database_error(file))? {
        let wal = member
            .map(|member| read_wal(&member.join("wal"), Wal::default()))
            .transpose()?
            .filter(|wal| wal.last_index > 0);
        let logged = wal.ok_or_else(|| file.defect_error(Defect::NoChecksum))?.last_request;
        let applied = database.applied_index().map_err(database_error(file))?;
        if applied < logged {
            return Err(file.defect_error(Defect::BehindWal { applied, logged }));
        }
    }
    Ok(database)
}

/// If `etcdutl snapshot restore` has created the directory `member`, and no cluster has run on it since, returns the
/// member names and peer URLs that the restore was given.
pub fn restored_cluster(member: &Path, wal: &Path) -> Option<Vec<(String, String)>> {
    let Wal { last_index, last_term, initial_cluster, .. } = read_wal(wal, Wal::default()).ok()?;
    // Only a restore takes a snapshot before the first election. Any other snapshot may have come from a leader.
    let mut snapshots = Location::Local(member.join("snap")).list().ok()?;
    snapshots.retain(|name| name.ends_with(".snap"));
    (last_term == 1 && snapshots == [format!("{last_term:016x}-{last_index:016x}.snap")]).then_some(initial_cluster)
}

/// The writes that `backup` lacks in the database and the WAL of a stopped member. Either of them may be missing.
/// `backup_progress` is `None` unless the backup is a snapshot of etcd.
pub fn writes_missing_from(
    backup: &Machine<Store>,
    backup_progress: Option<EtcdProgress>,
    database: &Path,
    wal: &Path,
) -> Result<BTreeSet<EtcdWrite>, BackupError> {
    let file = Location::Local(database.to_owned());
    let Some(mut database) = open_unverified(&file)? else {
        return logged_writes(wal, backup_progress.map_or(0, |progress| progress.applied_index));
    };
    let comparison = database.compare(backup.service(), backup.revision(), backup_progress);
    let mut comparison = comparison.map_err(database_error(&file))?;
    comparison.missing_writes.extend(logged_writes(wal, comparison.last_index)?);
    Ok(comparison.missing_writes)
}

/// The last index of etcd's log that a member's database reflects. `None` if there is no database.
pub fn applied_index(database: &Path) -> Result<Option<u64>, BackupError> {
    let file = Location::Local(database.to_owned());
    open_unverified(&file)?.map(|mut database| database.applied_index().map_err(database_error(&file))).transpose()
}

/// The writes above the index `after` in the WAL in `dir`, if that directory exists.
pub fn logged_writes(dir: &Path, after: u64) -> Result<BTreeSet<EtcdWrite>, BackupError> {
    if !dir.try_exists().map_err(io_error("read", dir))? {
        return Ok(BTreeSet::new());
    }
    Ok(read_wal(dir, Wal::with_writes_after(after))?.writes.into_iter().map(|(_, write)| write).collect())
}

/// Opens the database of a member, which may be behind its WAL. Returns `None` if `file` is not a database.
fn open_unverified(file: &Location) -> Result<Option<Database<File>>, BackupError> {
    open_plain(file)?.map(|plain| Database::open(plain).map_err(database_error(file))).transpose()
}

fn read_wal(dir: &Path, mut wal: Wal) -> Result<Wal, BackupError> {
    let mut names = Location::Local(dir.to_owned()).list()?;
    names.sort();
    for path in names.iter().filter(|name| name.ends_with(".wal")).map(|name| dir.join(name)) {
        let file = open_file(&path, OFlags::RDONLY).map_err(io_error("read", &path))?;
        wal.read(BufReader::new(file)).map_err(database_error(&Location::Local(path)))?;
    }
    Ok(wal)
}

fn database_error(file: &Location) -> impl Fn(DatabaseError) -> BackupError {
    |error| BackupError::Database { name: file.input_name(), error }
}
