//! The options of `ios backup` and `ios restore`.

use crate::options::{MemberArguments, span};
use clap::{Args, Subcommand, value_parser};
use iosdb_core::Span;
use std::path::PathBuf;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    /// The file to write, a pipe, or - for standard output. An old backup is replaced once the new one is complete
    #[arg(required = true)]
    pub file: Option<PathBuf>,
    /// Take what one member has, even if the cluster has no quorum. The last writes may be missing
    #[arg(long)]
    pub stale: bool,
    /// Go on, and take another backup after each such time, as a new file with its date in the name
    #[arg(long, value_name = "TIME", value_parser = span)]
    pub every: Option<Span>,
    /// Write a new file with its date in the name, then delete the oldest of these files but N
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum BackupCommand {
    /// Check every byte of a backup, and show what it holds
    #[command(before_help = "Example:\n  ios backup inspect ios.backup")]
    Inspect {
        /// The backup, or - for standard input
        file: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
pub struct Restore {
    /// The backup, of `ios backup` or `etcdctl snapshot save`, or - for standard input. All members need the same
    pub file: PathBuf,
    #[command(flatten)]
    pub member: MemberArguments,
    /// Leave out the leases and their keys, so that all locks are free at once. All members need the same choice
    #[arg(long)]
    pub drop_leases: bool,
}
