//! What an operator can do, and what can fail.

use crate::ids::{ClusterNumber, MachineId, MachineSet};
use std::fmt;

/// A command that needs a stopped member stops it first, and starts it afterwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Cuts these machines off from the others, and heals any earlier partition.
    Partition(MachineSet),
    Heal,
    Stop(MachineId),
    Pause(MachineId),
    /// Starts a member with the flags that it had last, or lets a paused one continue.
    Start(MachineId),
    /// `ios recover takeover`, repeated with `--accept-loss` if the command asks for that.
    TakeOver(MachineId),
    /// Restarts with `--force-new-cluster`, which then stays in the flags.
    Force(MachineId),
    /// The same for a directory that has come from another machine, under a new name.
    ForceRenamed(MachineId),
    /// Restarts without that flag.
    RemoveFlag(MachineId),
    Resume(MachineId),
    Abandon(MachineId, ClusterNumber),
    /// Lets the cluster that serves `at` a machine expect a `new` member, and starts that with an empty directory.
    Add {
        at: MachineId,
        new: MachineId,
    },
    /// Removes the member or the reservation with this address from the cluster that serves `at` a machine.
    Remove {
        at: MachineId,
        address: MachineId,
    },
    Wipe(MachineId),
    /// Moves a member, and tells its cluster the new address if that cluster serves.
    Move {
        from: MachineId,
        to: MachineId,
    },
    /// Copies a directory and its flags. The copy is not started.
    Copy {
        from: MachineId,
        to: MachineId,
    },
    /// Replaces the backup with one of the cluster that serves at this machine.
    BackUp(MachineId),
    /// Restores the backup `on` some or all of the `members` of a new cluster.
    Restore {
        on: MachineSet,
        members: MachineSet,
    },
    /// Replaces the file backups of all machines.
    SaveFiles,
    /// Puts directories back from their file backups.
    PutBack(MachineSet),
    /// `ios recover accept`.
    AcceptCopy(MachineId),
}

/// A selection of actions. The number of states grows about twentyfold with each step if all actions are possible, so a
/// search with fewer of them gets deeper. Each topic includes partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    Everything,
    Takeovers,
    /// The actions that are needed for a takeover in an abandoned cluster, which has the longest counterexample.
    Abandonments,
    Restores,
    Copies,
}

impl Topic {
    pub const ALL: [Self; 5] = [Self::Everything, Self::Takeovers, Self::Abandonments, Self::Restores, Self::Copies];

    pub fn name(self) -> &'static str {
        match self {
            Self::Everything => "everything",
            Self::Takeovers => "takeovers",
            Self::Abandonments => "abandonments",
            Self::Restores => "restores",
            Self::Copies => "copies",
        }
    }

    pub(crate) fn includes(self, action: Action) -> bool {
        use Action::*;
        let topics: &[Self] = match action {
            Partition(_) | Heal => return true,
            Stop(_) | Start(_) => return self != Self::Abandonments,
            TakeOver(_) | Resume(_) | Abandon(..) => &[Self::Takeovers, Self::Abandonments, Self::Restores],
            Add { .. } => &[Self::Takeovers, Self::Abandonments],
            Remove { .. } => &[Self::Takeovers],
            BackUp(_) | Restore { .. } => &[Self::Restores],
            Force(_) | ForceRenamed(_) | RemoveFlag(_) => &[Self::Copies],
            Wipe(_) | Move { .. } | Copy { .. } | SaveFiles | PutBack(_) | AcceptCopy(_) => &[Self::Copies],
            Pause(_) => &[],
        };
        self == Self::Everything || topics.contains(&self)
    }
}

impl Action {
    /// The same action on other machines.
    pub fn renamed(self, rename: impl Fn(MachineId) -> MachineId) -> Self {
        let rename_all = |machines: MachineSet| machines.iter().map(&rename).collect();
        match self {
            Self::Heal | Self::SaveFiles => self,
            Self::Partition(side) => Self::Partition(rename_all(side)),
            Self::Stop(machine) => Self::Stop(rename(machine)),
            Self::Pause(machine) => Self::Pause(rename(machine)),
            Self::Start(machine) => Self::Start(rename(machine)),
            Self::TakeOver(machine) => Self::TakeOver(rename(machine)),
            Self::Force(machine) => Self::Force(rename(machine)),
            Self::ForceRenamed(machine) => Self::ForceRenamed(rename(machine)),
            Self::RemoveFlag(machine) => Self::RemoveFlag(rename(machine)),
            Self::Resume(machine) => Self::Resume(rename(machine)),
            Self::Abandon(machine, cluster) => Self::Abandon(rename(machine), cluster),
            Self::Add { at, new } => Self::Add { at: rename(at), new: rename(new) },
            Self::Remove { at, address } => Self::Remove { at: rename(at), address: rename(address) },
            Self::Wipe(machine) => Self::Wipe(rename(machine)),
            Self::Move { from, to } => Self::Move { from: rename(from), to: rename(to) },
            Self::Copy { from, to } => Self::Copy { from: rename(from), to: rename(to) },
            Self::BackUp(machine) => Self::BackUp(rename(machine)),
            Self::Restore { on, members } => Self::Restore { on: rename_all(on), members: rename_all(members) },
            Self::PutBack(machines) => Self::PutBack(rename_all(machines)),
            Self::AcceptCopy(machine) => Self::AcceptCopy(rename(machine)),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition(side) => write!(f, "cut off {side}"),
            Self::Heal => write!(f, "heal the network"),
            Self::Stop(machine) => write!(f, "stop {machine}"),
            Self::Pause(machine) => write!(f, "pause {machine}"),
            Self::Start(machine) => write!(f, "start {machine}"),
            Self::TakeOver(machine) => write!(f, "take over on {machine}"),
            Self::Force(machine) => write!(f, "restart {machine} with --force-new-cluster"),
            Self::ForceRenamed(machine) => write!(f, "restart {machine} with --force-new-cluster and a new name"),
            Self::RemoveFlag(machine) => write!(f, "restart {machine} without --force-new-cluster"),
            Self::Resume(machine) => write!(f, "resume {machine}"),
            Self::Abandon(machine, cluster) => write!(f, "abandon {cluster} on {machine}"),
            Self::Add { at, new } => write!(f, "add an empty {new} to the cluster of {at}"),
            Self::Remove { at, address } => write!(f, "remove {address} from the cluster of {at}"),
            Self::Wipe(machine) => write!(f, "wipe {machine}"),
            Self::Move { from, to } => write!(f, "move the member on {from} to {to}"),
            Self::Copy { from, to } => write!(f, "copy the directory of {from} to {to}"),
            Self::BackUp(machine) => write!(f, "back up the cluster of {machine}"),
            Self::Restore { on, members } if on == members => write!(f, "restore the backup as a cluster of {on}"),
            Self::Restore { on, members } => write!(f, "restore the backup on {on}, for a cluster of {members}"),
            Self::SaveFiles => write!(f, "back up the files of all machines"),
            Self::PutBack(machines) => write!(f, "put the saved files back on {machines}"),
            Self::AcceptCopy(machine) => write!(f, "accept the copy on {machine}"),
        }
    }
}
