//! Progress reports and warnings, which do not abort a backup.

use crate::{BackupError, Location};
use iosdb_admin::backup::KeptBackup;
use iosdb_core::{ClusterId, Revision, UnixTime};
use iosdb_store::archive::ArchiveWriterError;
use std::{fmt, sync::Arc};

/// Receives the notices, on any thread.
pub type NoticeHandler = Arc<dyn Fn(Notice<'_>) + Send + Sync>;

pub enum Notice<'a> {
    ArchiveBegins { dir: &'a Location },
    ArchiveContinues { dir: &'a Location, revision: Revision },
    NewBase { dir: &'a Location, revision: Revision, bytes: u64 },
    TaskFails { name: &'a str, error: &'a BackupError },
    TaskWorksAgain { name: &'a str },
    WriterFailed { error: ArchiveWriterError },
    NotListed { error: BackupError },
    FileLost { error: BackupError },
    NotDrained,
    NotRecorded { error: BackupError },
    ForeignFilesKept { dir: &'a Location, cluster: ClusterId },
    UnrelatedArchive { dir: &'a Location, archived: ClusterId, actual: ClusterId },
    LaterBackupKept { name: &'a str },
    NewerBackupKept { name: &'a str },
    BackupNotUsed { name: &'a str, revision: Revision },
    PreviousBackupKept(&'a KeptBackup),
    StaleBackup { file: &'a Location, since: UnixTime },
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ArchiveBegins { dir } => write!(f, "{dir}: the archive begins"),
            Self::ArchiveContinues { dir, revision } => {
                write!(f, "{dir}: the archive continues after revision {revision}")
            }
            Self::NewBase { dir, revision, bytes } => {
                write!(f, "{dir}: new base at revision {revision}, {bytes} bytes")
            }
            Self::TaskFails { name, error } => write!(f, "warning: {name} fails, and is tried again: {error}"),
            Self::TaskWorksAgain { name } => write!(f, "{name} works again"),
            Self::WriterFailed { error } => write!(f, "warning: {error}"),
            Self::NotListed { error } => {
                write!(f, "warning: {error}. Files of failed uploads may remain for longer than --keep-for")
            }
            Self::FileLost { error } => {
                write!(f, "warning: {error}. Check the storage; `ios backup inspect` shows what can be restored")
            }
            Self::NotDrained => {
                write!(f, "warning: the archive may lack the last changes; start this command again to add them")
            }
            Self::NotRecorded { error } => {
                write!(f, "warning: the backup is complete, but the cluster has not recorded it: {error}")
            }
            Self::UnrelatedArchive { dir, archived, actual } => write!(
                f,
                "warning: {dir} holds the archive of the cluster {archived}, but this cluster is {actual}, which was \
                 not restored from it. Both are kept, and a restore has to choose one with --timeline. If this cluster \
                 has lost its data, restore it with --timeline {archived}"
            ),
            Self::ForeignFilesKept { dir, cluster } => write!(
                f,
                "{dir}: only the files of this cluster, {cluster}, are pruned. Delete the files of other clusters \
                 when you no longer need them"
            ),
            Self::LaterBackupKept { name } => {
                write!(f, "warning: {name} has a later date than the new backup, so it is kept. Check the clock")
            }
            Self::NewerBackupKept { name } => write!(
                f,
                "warning: {name} has a higher revision than the next backup, so both are kept. The cluster may have \
                 lost changes. Delete that file once you no longer need it"
            ),
            Self::BackupNotUsed { name, revision } => {
                write!(f, "{name} is not used: the archive goes beyond this backup's revision {revision}")
            }
            Self::PreviousBackupKept(kept) => write!(f, "warning: {kept}"),
            Self::StaleBackup { file, since } => write!(
                f,
                "warning: {} may be stale, because it was taken without a quorum. Writes after {since:.0} may be \
                 missing. Check whether another backup or member has a higher revision",
                file.input_name()
            ),
        }
    }
}
