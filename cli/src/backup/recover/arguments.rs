//! The options of `ios recover`.

use crate::options::node;
use clap::{Args, Subcommand};
use iosdb_core::NodeId;
use std::path::PathBuf;

#[derive(Subcommand, Clone, Debug)]
pub enum Recover {
    /// Prevent a stopped member from ever voting again, so that a new cluster can start from its data
    ///
    /// The data directory keeps its content, but `ios serve` refuses to use it. This cannot be undone.
    #[command(before_help = "Example:\n  ios recover seal /var/lib/ios --config ios.toml")]
    Seal {
        /// Data directory of the member
        data: PathBuf,
    },
    /// Show what the surviving disks hold, and whether acknowledged writes are missing. Changes nothing
    #[command(before_help = "Example:\n  ios recover show /var/lib/ios n2/ --config ios.toml")]
    Show {
        /// Data directories of stopped members
        #[arg(required = true)]
        data: Vec<PathBuf>,
    },
    /// Write the state of the cluster to a file, from which `ios restore` can bootstrap a new cluster
    ///
    /// If acknowledged writes may be missing, the command says so, writes nothing, and prints how to continue.
    #[command(before_help = "Examples:\n  ios recover build /var/lib/ios --to recovered.ios --config ios.toml\n  \
                             ios recover build /var/lib/ios --to recovered.ios --config ios.toml --accept-loss \
                             --dead n0,n2")]
    Build(Build),
}

#[derive(Args, Clone, Debug)]
pub struct Build {
    /// Data directories of all surviving members, after `ios recover seal`. Each may hold writes that the others lack
    #[arg(required = true)]
    pub data: Vec<PathBuf>,
    /// The file to write. It has the format of a backup
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Continue even though acknowledged writes may be missing
    #[arg(long)]
    pub accept_loss: bool,
    /// All members whose disks are lost for good, such as n0,n2. If one of them comes back, there are two clusters
    #[arg(long, value_name = "MEMBER,...", value_delimiter = ',', value_parser = node, requires = "accept_loss")]
    pub dead: Vec<NodeId>,
}
