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
    /// Copy the local state of one member, even if the cluster has no quorum. The latest writes may be missing
    #[arg(long)]
    pub stale: bool,
    /// Keep running and take a backup at this interval, each in a new file with the date in its name
    #[arg(long, value_name = "TIME", value_parser = span)]
    pub every: Option<Span>,
    /// Write a new file with the date in its name, then delete all such files except the newest N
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
    /// A file from `ios backup` or `etcdctl snapshot save`, or - for standard input. Use the same file for all members
    pub file: PathBuf,
    #[command(flatten)]
    pub member: MemberArguments,
    /// Leave out the leases and their keys, so that all locks are free at once. Use it for all members or for none
    #[arg(long)]
    pub drop_leases: bool,
}
