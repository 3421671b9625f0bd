//! Keeps a restore for `ios etcd` from dropping writes that are in etcd's files, but not in the backup.

use super::etcd_data::ETCD_MEMBER_DIRECTORY;
use crate::{
    exit::{CommandError, Exit},
    process::output::{format_count, print_notice},
};
use iosdb_backup::{BackupError, etcd, file::Backup};
use iosdb_gateway::database::EtcdWrite;
use iosdb_server::DirectoryState;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// A message names at most this many writes.
const LISTED_WRITES_MAX: usize = 20;
/// A longer key is abbreviated.
const SHOWN_KEY_BYTES_MAX: usize = 200;

/// Fails if etcd's files in `data` have writes that `backup` lacks, or cannot be read. With `accepts_loss`, only warns.
pub fn check(data: &Path, state: DirectoryState, backup: &Backup, accepts_loss: bool) -> Result<(), CommandError> {
    let directory = data.display();
    let problem = match missing_writes(data, state, backup) {
        Ok(writes) if writes.is_empty() => return Ok(()),
        Ok(writes) => format!("etcd's files in {directory} have {}", describe(&writes)),
        Err(error) => format!("etcd's files in {directory} may have writes that the backup lacks, but {error}"),
    };
    if accepts_loss {
        print_notice(format_args!("warning: {problem}"));
        return Ok(());
    }
    let message = format!(
        "nothing was restored: {problem}\nTo keep all writes, start etcd again, stop every client that writes to it, \
         and restore a new snapshot on all members. To restore this backup anyway, add --accept-loss"
    );
    Err(CommandError::new(Exit::NotDone, message))
}

/// Fails if `wal`, a WAL outside of the data directory, has writes that never reached the database that the restore has
/// set aside. The restore could not check that, because it does not know etcd's flags.
pub fn check_separate_wal(data: &Path, wal: &Path) -> Result<(), String> {
    let Some(snap) = last_set_aside(data, "snap") else { return Ok(()) };
    let unapplied_writes = || -> Result<_, BackupError> {
        let Some(applied_index) = etcd::applied_index(&snap.join("db"))? else { return Ok(BTreeSet::new()) };
        etcd::logged_writes(wal, applied_index)
    };
    let problem = match unapplied_writes() {
        Ok(writes) if writes.is_empty() => return Ok(()),
        Ok(writes) => format!("has {}", describe(&writes)),
        Err(error) => format!("may have writes that the backup lacks, but {error}"),
    };
    Err(format!(
        "etcd's WAL in {} {problem}\nTo keep all writes, replace {ETCD_MEMBER_DIRECTORY}/snap by {}, start etcd, and \
         restore a new snapshot on all members. To start without them, move the WAL away",
        wal.display(),
        snap.display()
    ))
}

fn missing_writes(data: &Path, state: DirectoryState, backup: &Backup) -> Result<BTreeSet<EtcdWrite>, BackupError> {
    let member = data.join(ETCD_MEMBER_DIRECTORY);
    let mut snap = member.join("snap");
    let mut wal = member.join("wal");
    // A second restore replaces the backup of the first, which may have had more of etcd's writes.
    if state == DirectoryState::Backup {
        snap = last_set_aside(data, "snap").unwrap_or(snap);
        if !wal.exists() {
            wal = last_set_aside(data, "wal").unwrap_or(wal);
        }
    }
    etcd::writes_missing_from(&backup.state, backup.etcd_progress, &snap.join("db"), &wal)
}

/// The name under which a restore has last set etcd's directory `name` aside.
fn last_set_aside(data: &Path, name: &str) -> Option<PathBuf> {
    let member = data.join(ETCD_MEMBER_DIRECTORY);
    (1_u64..).map(|number| member.join(format!("etcd-{name}.old.{number}"))).take_while(|path| path.exists()).last()
}

fn describe(writes: &BTreeSet<EtcdWrite>) -> String {
    let shown = |key: &[u8]| key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii().to_string();
    let mut text = format!("{} that the backup lacks:", format_count(writes.len(), "write"));
    for write in writes.iter().take(LISTED_WRITES_MAX) {
        text += &match write {
            EtcdWrite::Put(key) => format!("\n  put {}", shown(key)),
            EtcdWrite::Delete(key) => format!("\n  delete {}", shown(key)),
            EtcdWrite::Access => "\n  a change of users or roles".to_owned(),
        };
    }
    if writes.len() > LISTED_WRITES_MAX {
        text += &format!("\n  and {} more", writes.len() - LISTED_WRITES_MAX);
    }
    text
}
