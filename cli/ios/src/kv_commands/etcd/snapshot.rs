//! Downloads a snapshot of a running etcd.
//!
//! A snapshot is the cheapest way to measure all of etcd's data: etcd only streams its file, as for a backup. For each
//! page of a range, in contrast, etcd counts all remaining keys, and builds the whole reply in memory.

use super::{CopyError, EtcdClient};
use crate::{
    exit::{CommandError, Exit},
    process::temp_dir::large_file,
};
use iosdb_gateway::database::{Database, DatabaseError};
use std::{fs::File, io::Write};

/// Stores a snapshot in a temporary file without a name, verifies it, and calls `read` on it.
pub(super) fn read_snapshot<T>(
    etcd: &mut EtcdClient,
    read: impl FnOnce(&mut Database<File>) -> Result<T, DatabaseError>,
) -> Result<T, CopyError> {
    let unwritable = |error| CopyError::Fatal(CommandError::system("keep a snapshot of etcd in TMPDIR", error));
    let mut file = large_file().map_err(unwritable)?;
    etcd.snapshot(|bytes| file.write_all(bytes).map_err(unwritable))?;
    let result = Database::open(file)
        .and_then(|mut database| if database.verify()? { read(&mut database) } else { Err(DatabaseError::CutOff) });
    result.map_err(|error| CopyError::Fatal(CommandError::new(Exit::NotDone, format!("the snapshot of etcd {error}"))))
}
