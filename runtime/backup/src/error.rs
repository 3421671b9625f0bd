//! The errors of taking or reading a backup. They name files and directories as the user would write them.

use iosdb_admin::backup::SnapshotSourceError;
use iosdb_client::{MemberError, MemberErrors, Rejection, StoreError, Unreachable, WhyNotDone};
use iosdb_config::ConfigError;
use iosdb_core::{ClusterId, Revision};
use iosdb_gateway::database::DatabaseError;
use iosdb_store::{
    archive::{ArchiveWriterError, NotRestorable, Period, ReplayLimit},
    files::backup::FORMAT,
};
use std::{
    io,
    path::{Path, PathBuf},
};

const NO_EXTRAS: &str =
    "this build has neither S3 nor encryption. For both, run: cargo build --release --features backup-extras";
const ROLE_HINT: &str = ". A backup needs the role ios:backup";

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("{name} {defect}")]
    Defective { name: String, defect: Defect },
    #[error("{name} {error}")]
    Database { name: String, error: DatabaseError },
    #[error("{dir} lacks {}: {reason}. {}", describe_state(*at), coverage_hint(dir, reason))]
    Uncovered { dir: String, at: Option<ReplayLimit>, reason: NotRestorable },
    #[error(
        "{dir} lacks {}, which lies between two timelines: no cluster was archived from {gap}. Specify one of these \
         two revisions",
        describe_state(*at)
    )]
    BetweenTimelines { dir: String, at: Option<ReplayLimit>, gap: Period },
    #[error("{error}. This file has the changes from {period}")]
    Segment { error: Box<BackupError>, period: Period },
    #[error("cannot {action} {name}: {error}")]
    Io { action: &'static str, name: String, error: io::Error },
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("{0}. With --stale, a backup needs no quorum: it copies the current state of one member")]
    NoRevision(RequestError),
    #[error("no backup was taken: {0}")]
    Unreachable(#[from] Unreachable),
    #[error("no backup was taken: {0}{ROLE_HINT}")]
    Denied(MemberError),
    #[error("another cluster responds at these addresses")]
    OtherCluster,
    #[error("no backup was taken: none of the members that respond has reached revision {0}")]
    NoSource(Revision),
    #[error("no backup was taken: {0}")]
    CopiesFailed(MemberErrors),
    /// A member has failed during a copy to a stream, which cannot be rewound.
    #[error("the backup is cut off: {member}: {error}. Run the command again")]
    StreamCutOff { member: String, error: io::Error },
    #[error("a thread of the continuous backup has exited")]
    ThreadExited,
}

/// An error in the caller's arguments or configuration. A retry cannot fix it.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    #[error(transparent)]
    Config(ConfigError),
    #[error("{NO_EXTRAS}")]
    NoExtras,
    #[error("{0} is encrypted, but {NO_EXTRAS}")]
    EncryptedWithoutExtras(String),

    #[error("{0} is neither a local path nor s3://BUCKET/PATH")]
    UnknownScheme(String),
    #[error("s3://{path}: {reason}")]
    S3 { path: String, reason: S3ConfigError },
    #[error("standard input is a terminal. Specify a backup file, or pipe one in")]
    TerminalInput,
    #[error("{0} is a terminal, and a backup is binary. Specify a file, or redirect the output")]
    TerminalOutput(PathBuf),
    #[error("{0} is a directory. Specify a file in it, such as {example}", example = .0.join("ios.backup").display())]
    Directory(PathBuf),
    #[error("{0} exists and is not a backup. Choose another name")]
    WouldOverwrite(PathBuf),
    #[error("{0} is a loop of symbolic links")]
    LinkLoop(PathBuf),
    #[error("{0} holds no archive, and no file ios-DATE-CLUSTER.backup. Give the path of a backup file")]
    EmptyDirectory(String),
    #[error("{0} holds nothing of the cluster {1}. `ios backup inspect {0}` shows its clusters")]
    NoTimeline(String, ClusterId),
    #[error("{name} has format {format}, and this version of Ios reads {FORMAT} only. Use the version that wrote it")]
    OtherFormat { name: String, format: String },
    #[error("{name} comes from a cluster that runs the service {theirs}; this binary runs {ours}")]
    OtherService { name: String, theirs: String, ours: String },
    #[error("--every and --keep write files with a date in the name. Specify a file, not a stream")]
    SeriesInStream,

    #[error("--follow writes many files, and lists them to resume. Specify a directory or s3://BUCKET/PATH")]
    ArchiveInFile,
    #[error("{0} holds an encrypted archive. Specify --recipient, or follow into a new path")]
    EncryptedArchive(String),
    #[error("{dir}: {error}")]
    Diverged { dir: String, error: ArchiveWriterError },

    #[error("expected a public key of age, such as `age-keygen` prints: age1...")]
    NotARecipient,
    #[error("--recipient: {0}")]
    Recipients(io::Error),
    #[error("--identity {path}: {error}")]
    Identities { path: PathBuf, error: io::Error },
    #[error("{0} is encrypted. Specify its key with --identity FILE")]
    NoIdentity(String),
    #[error("{0} is encrypted for another key, which is not given by --identity")]
    WrongIdentity(String),
}

#[derive(Debug, thiserror::Error)]
pub enum S3ConfigError {
    #[error("expected s3://BUCKET/PATH")]
    NoBucket,
    #[error("no part of the path may be empty, `.` or `..`")]
    Path,
    #[error("{0}")]
    NoCredentials(String),
    #[error("{0}")]
    Profile(String),
    #[error("AWS_CA_BUNDLE or ca_bundle names {path}: {error}")]
    Bundle { path: String, error: io::Error },
    #[error("AWS_S3_ADDRESSING_STYLE or addressing_style is {0:?}; expected auto, path or virtual")]
    Style(String),
    /// The value is not shown, because it may hold a password.
    #[error("HTTPS_PROXY, HTTP_PROXY or ALL_PROXY is invalid; expected http://HOST:PORT")]
    Proxy,
    #[error("this machine trusts no certificate authority; install ca-certificates, or set AWS_CA_BUNDLE")]
    NoAuthorities,
    #[error("AWS_ENDPOINT_URL must begin with https:// or http://")]
    Scheme,
    #[error("{url}: {error}")]
    Url { url: String, error: io::Error },
}

/// What is wrong with the content of a file or a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Defect {
    #[error("is corrupted: its content does not match its checksum")]
    Corrupted,
    #[error("is cut off: its end is missing")]
    Truncated,
    #[error("is not a backup, or its beginning is corrupted")]
    NotABackup,
    #[error("is an export. Write its keys into a running cluster with `ios import`")]
    Export,
    #[error("does not hold the state that its name says")]
    Misnamed,
    #[error(
        "has a wrong date, so it may not be the newest backup. Check the clock, or specify the path of a backup \
        file"
    )]
    Misdated,
    #[error("has a higher revision than the backup with the latest date. Specify the path of the file that you want")]
    AheadOfLast,
    #[error("is not encrypted, although a key was given. If you know who wrote it, add --allow-unencrypted")]
    NotEncrypted,
    #[error("holds only revision {0}. Specify that revision, or use an archive from `ios backup --follow`")]
    OnlyRevision(Revision),
    #[error("mixes the files of the clusters {0} and {1}. Choose one with --timeline ID")]
    TwoClusters(ClusterId, ClusterId),
    #[error("has no usable base")]
    NoBase,
    #[error("belongs to a running etcd. Take a snapshot with `etcdctl snapshot save`, and stop etcd")]
    EtcdIsRunning,
    #[error(
        "has no checksum. Either it is cut off, or it is an etcd database without its WAL, and the WAL may have newer \
         writes. Restore a file from `etcdctl snapshot save`, or member/snap/db in the data directory of a stopped \
         etcd"
    )]
    NoChecksum,
    #[error(
        "may lack writes: it ends at index {applied}, and the WAL of etcd at {logged}. Start etcd again, and restore a \
         file from `etcdctl snapshot save`"
    )]
    BehindWal { applied: u64, logged: u64 },
    #[error("is too large to be read into memory. Unpack it into a local file first")]
    StreamTooLong,
    #[error("is neither a file of `etcdctl snapshot save` nor a data directory of etcd")]
    NotOfEtcd,
}

/// A request to the cluster has failed.
#[derive(Debug, thiserror::Error)]
#[error(
    "{error}{}{}",
    connections.lines().map(|line| format!("; {line}")).collect::<String>(),
    if self.is_denial() { ROLE_HINT } else { "" }
)]
pub struct RequestError {
    pub error: StoreError,
    /// The failed connections, if the request has timed out.
    pub connections: MemberErrors,
}

impl RequestError {
    pub(crate) fn is_denial(&self) -> bool {
        use WhyNotDone::{Deadline, Refused};
        matches!(
            self.error,
            StoreError::NotDone(Refused(Rejection::Denied(_)) | Deadline { last: Some(Rejection::Denied(_)) })
        )
    }
}

impl From<ConfigError> for BackupError {
    fn from(error: ConfigError) -> Self {
        UsageError::Config(error).into()
    }
}

impl From<SnapshotSourceError> for BackupError {
    fn from(reason: SnapshotSourceError) -> Self {
        match reason {
            SnapshotSourceError::Config(error) => error.into(),
            SnapshotSourceError::Denied(error) => Self::Denied(error),
            SnapshotSourceError::NoSource(revision) => Self::NoSource(revision),
            SnapshotSourceError::CopiesFailed(errors) => Self::CopiesFailed(errors),
        }
    }
}

pub(crate) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |error| BackupError::Io { action, name: path.display().to_string(), error }
}

fn describe_state(at: Option<ReplayLimit>) -> String {
    match at {
        None => "the newest state".to_owned(),
        Some(ReplayLimit::Revision(revision)) => format!("the state at {revision}"),
        Some(ReplayLimit::Time(time)) => format!("the state at {time}"),
    }
}

fn coverage_hint(dir: &str, reason: &NotRestorable) -> String {
    match reason {
        NotRestorable::Gap(Period { start, .. }) => format!("The last state before the gap is --at {}", start.revision),
        _ => format!("`ios backup inspect {dir}` shows what it covers"),
    }
}
