//! Fatal faults: the reasons why a node stops itself.

use super::{DiskError, FileId};
use crate::{
    ids::{Epoch, Incarnation, Index, NodeId},
    message::LinkRefusal,
};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The reason why a node stopped itself. Its text tells the operator what to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fault {
    /// A disk operation failed, so it is unknown what is durable.
    Disk { file: FileId, error: DiskError },
    /// The peer `by` refused the connection from this node.
    Refused { by: NodeId, why: LinkRefusal },
    /// Two different batches are committed at one index.
    Divergence { index: Index },
    /// This node's state differs from the state of so many members that no majority can agree with this node.
    State {
        /// The states differ after applying this index.
        index: Index,
    },
    /// A configuration change has removed this member's disk from the cluster, and the voters of `epoch` no longer need
    /// its data.
    Removed { epoch: Epoch },
    /// This member has no room for the cluster's state and history.
    TooSmall,
    /// Data in memory does not match its checksum.
    Memory,
}

impl Fault {
    /// The mark that the disk gets, if no member may start from it again.
    pub(crate) fn disk_mark(&self) -> Option<Incarnation> {
        match self {
            Fault::Refused { why, .. } if why.retires_disk() => Some(Incarnation::RETIRED),
            Fault::Divergence { .. } => Some(Incarnation::FORKED),
            _ => None,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Disk { file, error } => write!(
                f,
                "writing {file} failed: {error}. It is uncertain what reached the disk, so this member stops; any \
                 others go on without it. Check the disk, then start this member again"
            ),
            Fault::Refused { by, why } => {
                write!(f, "{by} refuses this member: {why}. {}", advice_for(*why))
            }
            Fault::Divergence { index } => write!(
                f,
                "the log of this member differs from that of others up to index {index}. Probably a member ran on \
                 an old copy of its disk. This data directory may hold the only copy of acknowledged writes: keep it, \
                 and leave this member stopped. `ios recover --help` says how to save those writes"
            ),
            Fault::State { index } => write!(
                f,
                "the data of this member differs from that of other members after index {index}, and no majority \
                 agrees with it. It stops before clients read wrong data. Check the memory of its machine, keep its \
                 data directory, and report this as a fault of Ios. The others go on without this member"
            ),
            Fault::Memory => f.write_str(
                "data in the memory of this member does not match its checksum. It stops before the damage reaches a \
                 snapshot or a backup. Check the memory of its machine, then start it again with the same directory",
            ),
            Fault::TooSmall => f.write_str(
                "this member is too small for the data and the history of its cluster, so it stops before it runs out \
                 of memory or disk space. Raise `memory` or the limit of its container, or `disk` or the size of its \
                 volume, then start it again",
            ),
            Fault::Removed { epoch } => write!(
                f,
                "this member was removed from its cluster, which goes on without it in epoch {epoch}. Its data \
                 directory may be deleted"
            ),
        }
    }
}

/// Advice to the operator of a member that was refused.
fn advice_for(why: LinkRefusal) -> &'static str {
    match why {
        LinkRefusal::Version => "Install the same version of Ios for all members",
        LinkRefusal::Genesis | LinkRefusal::Stranger | LinkRefusal::Cluster => {
            "Give all members the same configuration, then start this member again. To add this member to a running \
             cluster, delete its data directory, and run `ios serve` with `--join HOST:PORT` in place of `--init`"
        }
        LinkRefusal::InUse | LinkRefusal::Clone => {
            "Leave this machine stopped. For a second cluster with the same data, use `ios backup` and `ios restore`"
        }
        LinkRefusal::Disk | LinkRefusal::Incarnation | LinkRefusal::OldCopy => {
            "Start this member with the data directory that it used last. If that directory is lost, move the \
             current one aside, and run `ios serve` as before, with `--join HOST:PORT --replace` and the client \
             address of a running member"
        }
        LinkRefusal::Taken(_) => {
            "To replace that other directory, first stop the process that uses it. If the current directory has itself \
             been replaced, delete it"
        }
    }
}
