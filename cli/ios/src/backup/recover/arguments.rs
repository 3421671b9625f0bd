//! The options of `ios recover`.

use crate::{
    backup::arguments::parse_cluster_id,
    exit::{CommandError, Exit},
    options::selection::select_members,
};
use clap::{Args, Subcommand};
use iosdb_core::{Addresses, ClusterId, NodeId, NodeSet, message::Decisions};
use std::{collections::BTreeMap, path::PathBuf};

#[derive(Subcommand, Clone, Debug)]
pub enum Recover {
    /// Turn a stopped member into a new single-member cluster, with the data that this member has
    ///
    /// The command first contacts all other members. It changes nothing if they have a leader or a quorum, if
    /// another member has already taken over, or if a cluster with the same origin is serving. The member's old files
    /// are kept.
    ///
    /// When a member of the old cluster contacts this member, the old member is quarantined: it stops serving clients.
    /// However, old members that are still running but cannot reach this member are not quarantined, and may keep
    /// accepting writes.
    #[command(before_help = "Example:\n  ios recover takeover /var/lib/ios --accept-loss --dead n0,n1")]
    Takeover {
        /// Data directory of the member with the newest data, which `ios doctor` names
        data: PathBuf,
        #[command(flatten)]
        loss: Loss,
    },
    /// Lift the quarantine of a member that conflicts with another cluster, for example after a takeover
    ///
    /// You do not have to stop the member. After this command, the member ignores the other cluster, which goes into
    /// quarantine when it hears of that. Stop the other cluster first, because its writes are given up.
    #[command(before_help = "Example:\n  ios recover resume /var/lib/ios")]
    Resume {
        /// Data directory of the member
        data: PathBuf,
        /// Make the member ignore the cluster with this id, which a takeover or a restore has created. Use this option
        /// if the member has never had contact with that cluster. The member must be stopped
        #[arg(long, value_name = "CLUSTER", value_parser = parse_cluster_id)]
        abandon: Option<ClusterId>,
        /// The highest revision that the abandoned cluster has reported, so that this cluster continues above it.
        /// Needed only if that revision has 16 digits, or if the takeover ran on a machine whose clock was ahead
        #[arg(long, requires = "abandon", value_parser = clap::value_parser!(u64).range(..Decisions::FLOOR_MAX.0))]
        revision: Option<u64>,
        /// With --abandon: continue even if the clock of this machine precedes the member's last write
        #[arg(long, requires = "abandon")]
        ignore_clock: bool,
    },
    /// Let a member vote with a copy of its data directory, although the copy may lack acknowledged writes
    ///
    /// A member that starts from a copy waits until enough other members have confirmed it. Use this command only if
    /// those members and the original directory are permanently lost. The cluster then gives up the writes that only
    /// they have, and skips to a much higher revision. You do not have to stop the member.
    #[command(before_help = "Example:\n  ios recover accept /var/lib/ios")]
    Accept {
        /// Data directory of the member
        data: PathBuf,
    },
    /// Prevent a stopped member from ever voting again, so that a new cluster can start from its data
    ///
    /// The data directory keeps its contents, but `ios serve` no longer starts on it. This cannot be undone.
    #[command(before_help = "Example:\n  ios recover seal /var/lib/ios --config ios.toml")]
    Seal {
        /// Data directory of the member
        data: PathBuf,
    },
    /// Show what the surviving data directories contain, and whether acknowledged writes are missing. Changes nothing
    #[command(before_help = "Example:\n  ios recover show /var/lib/ios n2/ --config ios.toml")]
    Show {
        /// Data directories of stopped members
        #[arg(required = true)]
        data: Vec<PathBuf>,
    },
    /// Combine the surviving data directories into a backup file, from which `ios restore` can create a new cluster
    ///
    /// If acknowledged writes may be missing, the command writes no file. It explains what may be missing, and how to
    /// continue.
    #[command(before_help = "Examples:\n  ios recover build /var/lib/ios --to recovered.ios --config ios.toml\n  \
                             ios recover build /var/lib/ios --to recovered.ios --config ios.toml --accept-loss \
                             --dead n0,n2")]
    Build(Build),
}

#[derive(Args, Clone, Debug)]
pub struct Build {
    /// The data directories of all surviving members, after `ios recover seal`. Name them all, because each may hold
    /// writes that the others lack
    #[arg(required = true)]
    pub data: Vec<PathBuf>,
    /// The file to write. It has the format of a backup
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    #[command(flatten)]
    pub loss: Loss,
}

#[derive(Args, Clone, Debug)]
pub struct Loss {
    /// Continue even though acknowledged writes may be missing
    #[arg(long)]
    pub accept_loss: bool,
    /// Declare that the data directories of these voters are permanently lost. List all such voters (n0,n2), or their
    /// zones. These voters must never be started again, or there will be two clusters
    #[arg(long, value_name = "MEMBER,...", value_delimiter = ',', requires = "accept_loss")]
    dead: Vec<String>,
}

impl Loss {
    /// The members that `--dead` names.
    pub fn dead_members(&self, members: &BTreeMap<NodeId, Addresses>) -> Result<NodeSet, CommandError> {
        let dead = self
            .dead
            .iter()
            .try_fold(NodeSet::EMPTY, |all, selector| Ok(all.union(select_members(selector, members)?)));
        dead.map_err(|reason: String| CommandError::new(Exit::Usage, format!("--dead: {reason}")))
    }
}
