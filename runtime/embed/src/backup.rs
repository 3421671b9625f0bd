//! Writes and reads the backup files of a replicated type. They have the format of `ios backup`, without encryption.

use crate::error::Error;
use flate2::{Compression, bufread::MultiGzDecoder, write::GzEncoder};
use iosdb_admin::{
    Cluster,
    backup::{self, CopyError, Occupant, RestoredBackup, Sha256, SnapshotSource, not_a_snapshot},
    durable::{directory_of, remove_unlocked_parts},
};
use iosdb_core::{
    ClusterId, Configuration, Revision,
    service::{
        Machine,
        backup_file::{Encoder, HEAD_MAX, Head},
    },
};
use iosdb_engine_client::driver::find_cluster;
use iosdb_typed::{StateMachine, Typed};
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// A backup is synced after this many bytes. Syncing the whole file at once would stall the member, which may use the
/// same disk.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

/// Copies the state of a member that has reached `revision` to `path`. The copy is written to a temporary file, which
/// is renamed only when it is durable and has passed `check`. So a bad copy never replaces an earlier backup.
/// An earlier backup that the new one does not supersede is [kept](backup::install).
pub(crate) fn take(
    access: &Cluster,
    revision: Revision,
    path: &Path,
    check: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let path = &fs::canonicalize(path).unwrap_or(path.to_owned());
    if occupant_of(path).map_err(write_error(path))? == Occupant::NotABackup {
        return Err(Error::Backup(format!("{} exists and is not a backup. Choose another name", path.display())));
    }
    let cluster = find_cluster(&access.endpoints, access.tls.as_ref(), access.timeout)
        .map_err(|error| Error::Backup(format!("no backup was taken: {error}")))?;
    remove_unlocked_parts(directory_of(path), |name| path.file_name() == Some(name.as_ref()));
    let temporary_path =
        path.with_added_extension(format!("{}.part", iosdb_net::random().map_err(write_error(path))? as u32));
    backup::copy_from_any(access, cluster, Some(revision), |source| {
        copy(source, access, cluster, &temporary_path, path, &check)
            .inspect_err(|_| _ = fs::remove_file(&temporary_path))
    })
}

fn copy(
    source: &SnapshotSource,
    access: &Cluster,
    cluster: ClusterId,
    temporary_path: &Path,
    path: &Path,
    check: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), CopyError<Error>> {
    let fatal = |error| CopyError::Fatal(write_error(path)(error));
    let file = File::options().write(true).create_new(true).mode(0o600).open(temporary_path).map_err(fatal)?;
    // The lock keeps `remove_unlocked_parts` from deleting the file. An error is ignored: if the file system does not
    // support locks, that function cannot lock the file either.
    _ = file.try_lock();
    let (snapshot, head) = source.begin(access, cluster)?;
    let (mut encoder, line) = Encoder::<(), Sha256>::begin(&head);
    let mut output = GzEncoder::new(&file, Compression::fast());
    let mut unsynced = 0;
    let mut write = |bytes: &[u8]| -> io::Result<()> {
        output.write_all(bytes)?;
        unsynced += bytes.len() as u64;
        if unsynced >= SYNC_INTERVAL_BYTES {
            unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    };
    write(&line).map_err(fatal)?;
    snapshot.for_each_block(|block| write(&encoder.block(block).map_err(not_a_snapshot)?).map_err(fatal))?;
    write(&encoder.finish().map_err(not_a_snapshot)?).map_err(fatal)?;
    output.finish().and_then(File::sync_all).map_err(fatal)?;
    check(temporary_path).map_err(CopyError::Fatal)?;
    if let Some(kept) = backup::install(temporary_path, path, &head, occupant_of).map_err(fatal)? {
        tracing::warn!("{kept}");
    }
    Ok(())
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Backup(format!("cannot write {}: {error}", path.display()))
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut input = BufReader::new(File::open(path)?);
    Ok(if input.fill_buf()?.starts_with(GZIP_MAGIC) { Box::new(MultiGzDecoder::new(input)) } else { Box::new(input) })
}

fn occupant_of(path: &Path) -> io::Result<Occupant> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Occupant::Missing),
        metadata => metadata?,
    };
    if !metadata.is_file() {
        return Ok(Occupant::NotABackup);
    }
    if metadata.len() == 0 {
        return Ok(Occupant::Empty);
    }
    let mut line = Vec::new();
    let read = BufReader::new(open(path)?.take(HEAD_MAX as u64)).read_until(b'\n', &mut line);
    Ok(read.map_or(Occupant::NotABackup, |_| Occupant::of_first_line(&line)))
}

pub(crate) fn read<M: StateMachine>(
    path: &Path,
    configuration: &Configuration,
) -> Result<(Head, Machine<Typed<M>>), Error> {
    let name = path.display();
    let input = open(path).map_err(|error| Error::Backup(format!("cannot read {name}: {error}")))?;
    let restored = backup::read(input, configuration, Typed::<M>::default());
    let RestoredBackup { head, state, .. } = restored.map_err(|reason| Error::Backup(format!("{name} {reason}")))?;
    if head.is_stale {
        tracing::warn!("{name} was taken without a quorum, so it may lack writes after revision {}", head.revision);
    }
    match state.service().failure() {
        Some(reason) => Err(Error::Invalid(format!("{name}: {reason}"))),
        None => Ok((head, state)),
    }
}
