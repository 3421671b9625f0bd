//! Copies the state of a running cluster to a target.
//!
//! A backup holds every write that was acknowledged before the command began. The command gets the current revision by
//! a linearizable read, then requests a snapshot from a member that has reached that revision. It prefers followers,
//! to keep load off the leader. If the member fails during the copy, the command retries with another member, unless
//! the target is a stream.

use crate::{
    error::{BackupError, RequestError, UsageError},
    keys::{self, Recipient},
    location::Location,
    notice::{Notice, NoticeHandler},
    occupant,
    series::{DIRECTORY_SERIES, Storage, dated_path, delete_oldest},
    target::{Checksums, OpenTarget, StoredFile, Target, Writer, remove_abandoned},
};
use iosdb_admin::{
    Cluster,
    backup::{self, SnapshotCopy, SnapshotSource, not_a_snapshot},
};
use iosdb_client::{ClientOptions, EncodedReply, MemberErrors, Store, StoreError, WhyNotDone, driver::find_cluster};
use iosdb_core::{ClusterId, Nanos, Revision, UnixTime};
use iosdb_store::{
    Operation, Transaction,
    archive::{BackupRequest, Object, Point},
    encode_list,
    files::backup::{Encoder, Head},
};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The delay before a failed backup of a series (`--every`) is retried. If the interval of the series is shorter, that
/// interval is used instead.
pub const SERIES_RETRY_DELAY: Nanos = Nanos::secs(60);
/// The default of `--warn-after` without `--every`. The value suits a daily backup job.
const WARN_AFTER: Nanos = Nanos::secs(48 * 3600);
/// How many bytes at the start of a backup are searched for its [`Point`], the backup's position in the stream of
/// changes. If the backup has a point, it is encoded within these bytes.
const POINT_WITHIN_BYTES: usize = 1 << 20;
/// Timeout for closing a session. It can be short, because a session that stays open expires by itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Which cluster is backed up, and how.
#[derive(Clone)]
pub struct BackupJob {
    pub cluster: Cluster,
    pub client: ClientOptions,
    /// The public keys to encrypt for. If there are none, files are not encrypted.
    pub recipients: Vec<Recipient>,
    /// Copies the state of one member without a quorum. The latest writes may be missing, so the backup is marked
    /// as stale.
    pub stale: bool,
    /// The interval at which the caller takes backups, or `--follow` takes bases. Each gets a file of its own.
    pub every: Option<Nanos>,
    /// How many backups of a series are kept. Older ones are deleted.
    pub keep: Option<u32>,
    /// The age of the last backup at which the cluster warns, or zero for no warning. The default depends on `every`.
    pub warn_after: Option<Nanos>,
    pub notify: NoticeHandler,
    /// The checksums of the files that this job has written, for verifying them later. Start with the default.
    pub checksums: Checksums,
}

/// A complete and durable backup.
pub struct CompletedBackup {
    /// The path of the backup. In a series, it includes the date.
    pub path: PathBuf,
    pub target: Target,
    pub head: Head,
    /// The length of the stored file.
    pub bytes: u64,
}

impl BackupJob {
    /// Takes one backup into a file, a directory or a stream.
    pub fn take(&self, path: &Path) -> Result<CompletedBackup, BackupError> {
        keys::check(&self.recipients)?;
        let series = series_path_of(self, path)?.inspect(|series| remove_abandoned(series));
        // The target is checked first, so that a wrong file name is reported even if the cluster is down.
        let single_file = series.is_none().then(|| Target::of(path));
        let single_file = single_file.transpose()?;
        let cluster = self.cluster_id()?;
        let destination = match &single_file {
            Some(target) => Destination::Plain(target),
            None => Destination::Series(series.as_deref().unwrap_or(path)),
        };
        let CopiedSnapshot { head, bytes, .. } = copy_from_any_source(self, cluster, destination)?;
        let path = series
            .as_ref()
            .map_or(path.to_owned(), |series_path| dated_path(series_path, &head.time, cluster, head.revision));
        let target = single_file.map_or_else(|| Target::in_series(&path), Ok)?;
        if let Some(file) = target.location() {
            self.read_back(&file)?;
        }
        if let Some((series, keep)) = series.zip(self.keep) {
            let storage = Storage { read_head: &occupant::head_of, verify: &|file| self.verify(file) };
            delete_oldest(&series, (&path, &head), keep as usize, &storage, &*self.notify)?;
        }
        if !self.stale {
            report_to_cluster(self);
        }
        Ok(CompletedBackup { path, target, head, bytes })
    }

    pub(crate) fn cluster_id(&self) -> Result<ClusterId, BackupError> {
        Ok(find_cluster(&self.cluster.addresses()?, self.cluster.tls.as_ref(), self.cluster.timeout)?)
    }

    pub(crate) fn connect(&self) -> Result<Store, BackupError> {
        let Self { cluster, client, .. } = self;
        let store = Store::with_tls(cluster.addresses()?, cluster.timeout.into(), client.clone(), cluster.tls.clone());
        Ok(store.map_err(|error| RequestError { error, connections: MemberErrors::default() })?)
    }

    /// Sends one operation in a session of its own.
    pub(crate) fn request_once(&self, operation: Operation<'_>) -> Result<EncodedReply, BackupError> {
        let store = self.connect()?;
        let result = send_request(&store, operation);
        store.with_timeout(CLOSE_TIMEOUT).close();
        Ok(result?)
    }
}

pub(crate) fn send_request(store: &Store, operation: Operation<'_>) -> Result<EncodedReply, RequestError> {
    store.send(encode_list(&[operation])).map_err(|error| {
        let is_timeout = matches!(error, StoreError::NotDone(WhyNotDone::Deadline { .. }) | StoreError::Unknown(_));
        RequestError {
            error,
            connections: if is_timeout { store.connection_errors() } else { MemberErrors::default() },
        }
    })
}

/// Tells the cluster that a backup has just been taken. The backup is valid even if this report fails.
fn report_to_cluster(job: &BackupJob) {
    let default_warn_after = job.every.map_or(WARN_AFTER, |every| every.times(2) + SERIES_RETRY_DELAY.times(5));
    let request = BackupRequest::Report {
        // The store caps this at its own time of day, so the maximum means "now".
        time: UnixTime(u64::MAX),
        warn_after: job.warn_after.unwrap_or(default_warn_after),
    };
    if let Err(error) = job.request_once(Operation::Backup(request)) {
        (job.notify)(Notice::NotRecorded { error });
    }
}

/// If the backup belongs to a series, returns the path of the series, which is the backup's path without the date.
fn series_path_of(job: &BackupJob, path: &Path) -> Result<Option<PathBuf>, BackupError> {
    let location = Location::of(path)?;
    if location.is_directory() {
        return location.make_directory().map(|()| Some(path.join(DIRECTORY_SERIES)));
    }
    let is_series = job.every.is_some() || job.keep.is_some();
    // An existing file under the undated name is fine: a series never overwrites it.
    if is_series && !path.is_file() && Target::of(path)?.is_stream() {
        return Err(UsageError::SeriesInStream.into());
    }
    Ok(is_series.then(|| path.to_owned()))
}

#[derive(Clone, Copy)]
pub(crate) enum Destination<'a> {
    Plain(&'a Target),
    /// A new file of the series with this path. Its name is derived from the backup's header.
    Series(&'a Path),
    /// A new base (a full backup) in the archive in this directory. The name of a base contains its [`Point`], so the
    /// name is known only after the copy has begun.
    Base(&'a Location),
}

pub(crate) struct CopiedSnapshot {
    pub head: Head,
    pub point: Option<Point>,
    /// The length of the stored file.
    pub bytes: u64,
}

type CopyError = backup::CopyError<BackupError>;

impl From<BackupError> for CopyError {
    fn from(error: BackupError) -> Self {
        Self::Fatal(error)
    }
}

/// Copies a snapshot from a member that has reached the current revision. With `--stale`, any member will do.
pub(crate) fn copy_from_any_source(
    job: &BackupJob,
    cluster: ClusterId,
    destination: Destination<'_>,
) -> Result<CopiedSnapshot, BackupError> {
    let revision = if job.stale { None } else { Some(current_revision(job)?) };
    // Opening a pipe blocks until it has a reader, so the target is opened before the timeout starts.
    let mut open_target = match destination {
        Destination::Plain(target) => Some(target.open()?),
        Destination::Series(_) | Destination::Base(_) => None,
    };
    backup::copy_from_any(&job.cluster, cluster, revision, |source| {
        copy_from(job, cluster, source, (destination, &mut open_target))
    })
}

/// The current revision, obtained by a linearizable read.
fn current_revision(job: &BackupJob) -> Result<Revision, BackupError> {
    match job.request_once(Transaction::default().operation()) {
        Err(BackupError::Request(error)) if !error.is_denial() => Err(BackupError::NoRevision(error)),
        result => Ok(result?.revision),
    }
}

/// Copies the snapshot of `source`. Uses `unused_target` if the target is already open, and opens it otherwise.
fn copy_from(
    job: &BackupJob,
    cluster: ClusterId,
    source: &SnapshotSource,
    (destination, unused_target): (Destination<'_>, &mut Option<OpenTarget>),
) -> Result<CopiedSnapshot, CopyError> {
    let (mut copy, head) = source.begin(&job.cluster, cluster)?;
    let (mut encoder, mut first_bytes) = Encoder::begin(&head);
    let target = match destination {
        Destination::Plain(target) => target,
        Destination::Series(path) => &Target::in_series(&dated_path(path, &head.time, cluster, head.revision))?,
        Destination::Base(dir) => &loop {
            if let Some(point) = encoder.parts().point {
                break Target::in_archive(dir.join(&Object::Base(point).name(cluster)));
            }
            let block = copy.next_block()?.filter(|_| first_bytes.len() < POINT_WITHIN_BYTES);
            let block = block.ok_or_else(|| io::Error::other("its snapshot is older than the archive"))?;
            first_bytes.extend(encoder.block(&block).map_err(not_a_snapshot)?);
        },
    };
    let open_target = unused_target.take().map_or_else(|| target.open(), Ok)?;
    let mut writer = open_target.begin(&job.recipients, Some(&head))?;
    writer.write(&first_bytes)?;
    let point = encoder.parts().point;
    match write_backup(job, copy, encoder, writer) {
        Ok(bytes) => Ok(CopiedSnapshot { head, point, bytes }),
        // A stream cannot be rewound for a retry.
        Err(CopyError::Member(error)) if target.is_stream() => {
            Err(BackupError::StreamCutOff { member: source.name(), error }.into())
        }
        Err(error) => Err(error),
    }
}

fn write_backup(
    job: &BackupJob,
    copy: SnapshotCopy,
    mut encoder: Encoder,
    mut writer: Writer,
) -> Result<u64, CopyError> {
    copy.for_each_block(|block| Ok::<_, CopyError>(writer.write(&encoder.block(block).map_err(not_a_snapshot)?)?))?;
    writer.write(&encoder.finish().map_err(not_a_snapshot)?)?;
    let StoredFile { bytes, kept } = writer.finish(&job.checksums)?;
    if let Some(kept) = &kept {
        (job.notify)(Notice::PreviousBackupKept(kept));
    }
    Ok(bytes)
}
