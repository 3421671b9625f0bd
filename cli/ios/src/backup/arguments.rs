//! The options of `ios backup` and `ios restore`.

use crate::{
    connection::point_in_time::PointInTime,
    exit::CommandError,
    options::{MemberArguments, parse_duration_or_zero, parse_positive_duration},
    process::output::print_notice,
};
use clap::{Args, Subcommand, value_parser};
use iosdb_backup::{Archive, BackupError, Decryption, Identities, Recipient, parse_cluster};
use iosdb_core::{ClusterId, Nanos};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    /// A file, a directory, s3://BUCKET/PATH, or - for standard output. An existing file is replaced only when the new
    /// backup is complete
    #[arg(required = true, value_name = "TARGET")]
    pub file: Option<PathBuf>,
    /// Back up the local state of one member, even if the cluster has no quorum. The latest writes may be missing
    #[arg(long)]
    pub stale: bool,
    /// Keep running and take a backup at this interval, each in a new file. With --follow, the default is 1h
    #[arg(long, value_name = "TIME", value_parser = parse_positive_duration)]
    pub every: Option<Nanos>,
    /// Keep only the newest N backups, and delete older backups. The name of each backup file then includes its date
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Keep running and store every change in an archive, so that `ios restore --at` can restore any point in time
    #[arg(long, conflicts_with_all = ["stale", "keep"])]
    pub follow: bool,
    /// With --follow: keep enough files to restore any point in time within this period, such as 7d. Files that are no
    /// longer needed are deleted
    #[arg(long, value_name = "TIME", value_parser = parse_positive_duration, requires = "follow")]
    pub keep_for: Option<Nanos>,
    /// With --follow: store new changes at this interval, by default 2s
    #[arg(long, value_name = "TIME", value_parser = parse_positive_duration, requires = "follow")]
    pub flush_every: Option<Nanos>,
    /// Encrypt the backup with this public key from `age-keygen`. May be repeated
    #[arg(long, value_name = "KEY", value_parser = Recipient::parse)]
    pub recipient: Vec<Recipient>,
    /// Make the cluster raise a warning when its latest backup is older than this; 0 turns the warning off. The default
    /// is 2 days for a single backup, two intervals plus 5 minutes with --every, and normally 5 minutes with --follow
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, conflicts_with = "stale")]
    pub warn_after: Option<Nanos>,
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum BackupCommand {
    /// Verify a backup or an archive completely, and show what it contains and which periods are missing
    #[command(before_help = "Example:\n  ios backup inspect ios.backup")]
    Inspect {
        /// A file, a directory, s3://BUCKET/PATH, or - for standard input
        #[arg(value_name = "TARGET")]
        file: PathBuf,
        #[command(flatten)]
        identity: Identity,
    },
}

#[derive(Args, Clone, Debug)]
pub struct Restore {
    /// A backup from `ios backup` or `etcdctl snapshot save`, or - for standard input. Use the same backup for all
    /// members
    #[arg(value_name = "TARGET")]
    pub file: PathBuf,
    /// Restore an archive as it was at this revision, time or age. By default, its newest state is restored
    #[arg(long, value_name = "WHEN")]
    pub at: Option<PointInTime>,
    #[command(flatten)]
    pub identity: Identity,
    #[command(flatten)]
    pub member: MemberArguments,
    /// Do not restore leases and their keys, so that all locks are free immediately. Use this option either for all
    /// members or for none
    #[arg(long)]
    pub drop_leases: bool,
    /// Prepare the data directory for `ios etcd`. The member list then comes from the flags of `ios etcd`. If the
    /// directory holds the files of a stopped etcd, they are moved to member/etcd-snap.old.1 and member/etcd-wal.old.1
    #[arg(long, requires = "data", conflicts_with = "drop_leases")]
    pub for_etcd: bool,
    /// With --for-etcd: restore even if etcd's files in the directory have writes that the backup lacks, or cannot be
    /// read
    #[arg(long, requires = "for_etcd")]
    pub accept_loss: bool,
    /// Restore even if the data exceeds the quota, which depends on this machine's memory, disk space and settings. The
    /// cluster then rejects writes that add data, until you have deleted enough keys
    #[arg(long, env = crate::quota::IGNORE_VARIABLE)]
    pub ignore_quota: bool,
}

#[derive(Args, Clone, Debug, Default)]
pub struct Identity {
    /// Decrypt the backup with the secret key in this file, as written by `age-keygen`
    #[arg(long, value_name = "FILE", env = "IOS_IDENTITY")]
    identity: Option<PathBuf>,
    /// With --identity: also read files that are not encrypted
    #[arg(long)]
    allow_unencrypted: bool,
    /// If the directory holds backups of several clusters, read only the backups of the cluster with this id
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub timeline: Option<ClusterId>,
}

pub(super) fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    parse_cluster(text).ok_or("expected the id of a cluster, as `ios backup inspect` or `ios inspect` prints it")
}

impl Identity {
    /// Opens a backup or an archive, and decrypts it with the keys from `--identity`.
    pub fn open(&self, target: &Path) -> Result<Archive, CommandError> {
        let identities = self.identity.as_deref().map(Identities::read).transpose().map_err(BackupError::from)?;
        let decryption = Decryption { identities, allow_unencrypted: self.allow_unencrypted };
        Ok(Archive::open(target, self.timeline, decryption, Arc::new(|event| print_notice(event)))?)
    }
}
