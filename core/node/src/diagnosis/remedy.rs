//! What an operator should do about a problem. A remedy names a procedure, and leaves its commands to the caller,
//! because they depend on how the member is installed.

use crate::{
    ids::{NodeId, NodeSet},
    message::LinkRejection,
    time::unix_time::UnixTime,
};
use alloc::{string::String, vec::Vec};

/// The steps that solve one problem, in the order in which to try them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remedy {
    /// What the diagnosis could not see. The operator has to check that before all steps.
    pub blind_spot: Option<BlindSpot>,
    /// The step to take first. It cannot lose data.
    pub step: Step,
    /// Whether the member may never have run. If so, its empty directory has to be formatted or restored.
    pub may_need_format: bool,
    /// What to do if the step cannot help. These are alternatives, and the least harmful comes first.
    pub last_resorts: Vec<LastResort>,
}

impl From<Step> for Remedy {
    fn from(step: Step) -> Self {
        Self { blind_spot: None, step, may_need_format: false, last_resorts: Vec::new() }
    }
}

impl Step {
    /// A remedy with this step, and a last resort in case it does not help.
    pub fn or_else(self, last_resort: LastResort) -> Remedy {
        Remedy::from(self).or_else(last_resort)
    }
}

impl Remedy {
    #[must_use]
    pub fn or_else(mut self, last_resort: LastResort) -> Self {
        self.last_resorts.push(last_resort);
        self
    }
}

/// The part of a cluster that could not be examined, and that may be serving clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlindSpot {
    /// These members do not respond, and are not known to be stopped.
    Members(NodeSet),
    /// The cluster may have members that the diagnosis does not know, because no voter responds, or one is a copy.
    UnknownMembers,
    /// The cluster that has put the member in quarantine.
    OtherCluster,
}

/// A step that cannot lose data. Unless it says otherwise, it concerns the member of its problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Remove the cause on the member's machine. The name of the problem says which, such as `disk-full`, and the state
    /// of the cluster does not matter.
    RemoveCause,

    // A member that does not respond.
    /// Use the credentials or the TLS settings that the member requires.
    GetAccess,
    /// The endpoint is not the client address of a member.
    CorrectEndpoint,
    /// Another kind of port responds at the member's address. If the address is right, stop that process, and start the
    /// member.
    CheckPort,
    /// Stop the unknown process that listens at the member's address, and start the member.
    FreePort,
    Start,
    /// Find out on the member's machine whether it is running, and start it only if it is not.
    StartIfStopped,
    RestartIfHung,
    /// The member's peers can reach it, so check the network between it and the observer.
    CheckClientNetwork,
    /// The member does not respond on its link to `observer`. Check the network, before assuming that it hangs.
    CheckLinkFrom {
        observer: NodeId,
    },
    WaitForStart,
    /// Mount the disk of the member, which is running with an empty directory.
    MountDisk,
    /// Like `MountDisk`. If the disk is lost, let the member join, which needs a leader.
    MountDiskOrAwaitJoin {
        has_leader: bool,
    },
    /// Put the missing directory back, and start the member.
    PutDirectoryBack,
    KeepSealedDirectory,

    // A member that has lost its directory while it runs.
    /// The member then recovers by itself.
    Remount,
    /// Like `Remount`, but the member's memory may hold the last copy of the data, so take a backup from it.
    RemountOrRescue,

    // Consensus.
    /// Start the initial members that are missing.
    CompleteBootstrap,
    /// The member at position `other` has the address of an initial member, and runs in a cluster without this one.
    /// Find out which list of initial members is the intended one.
    CompareInitialMembers {
        other: usize,
    },
    /// Other initial members are in quarantine. Follow their remedies.
    ResolveQuarantinesFirst,
    /// Wait until the new disk has copied the data from the cluster of `leader`.
    WaitForCopy {
        leader: NodeId,
    },
    /// Start the member with its old disk if that still exists. Otherwise wait until the new disk gets the vote.
    WaitForVote,
    /// Tell the cluster of `leader` to expect the member.
    Reserve {
        leader: NodeId,
    },
    /// Make the learner a member. `needs_force` if the cluster has a single voter.
    AddMember {
        needs_force: bool,
    },
    /// The cluster has a leader, so check the network between the member and that leader.
    ReachLeader {
        leader: NodeId,
    },
    /// Check the network between the members that have no link, and start those that are stopped.
    CheckLinks,
    /// Start the members that are known to be stopped.
    StartQuorum,
    FixDisksFirst,
    /// An election may be in progress.
    WaitForElection,
    /// Keep every directory. Only a leader can repair lost data.
    KeepDataAndWait,
    /// The only member has lost data. Stop it, and keep its directory.
    StopAndKeepData,
    WaitForRepair,
    WaitForCatchUp,

    // Identities and addresses.
    /// The member belongs to another cluster than the member at position `other`, whose cluster expects one of its own
    /// members at this address. Start it with that member's configuration and directory.
    RestoreIdentity {
        other: usize,
    },
    /// Like `RestoreIdentity`, but the expected member has a command of its own. Stop this one, and run that command.
    StartExpectedMember {
        stop: String,
        start: String,
    },
    /// The endpoints belong to several clusters.
    SeparateClusters,
    /// The member and a copy of a member both lead. Stop the one that should not be running.
    StopOneLeader,
    /// Another member than the expected one responds at the address.
    CheckMemberIds,
    /// Write these addresses into the member's configuration, and restart it.
    CorrectAddresses(Vec<AddressCorrection>),
    /// The configurations disagree on the address of this member, and nothing shows which is right.
    FindAddress(NodeId),
    /// Tell the cluster the member's new address, or put the recorded one back into its configuration.
    MoveOrRevert {
        recorded: String,
        configured: String,
    },
    /// Make the member listen at an address that other machines can reach.
    ListenOnNetwork,

    // Quarantines, forks and rejected links.
    /// Stop this copy, and start the member with its original directory if that still exists.
    UseOriginalDirectory,
    /// The member's directory is a copy. Start the voters that it cannot reach, or start it with the original.
    ConfirmCopy,
    /// The copies are provably old. Start their members with the originals.
    ReplaceOldCopies,
    /// The member's directory may hold writes that no other member has.
    KeepDirectory,
    /// The member has begun a new cluster in place of an older one. Check whether its disk is mounted.
    FindOriginalDisk,
    /// An operator has decided for another cluster of the member's family.
    RedirectClients,
    /// No decision says which of two clusters of a family serves. Choose the one to keep.
    ChooseCluster,
    /// Stop the members whose logs have forked from that of the leader.
    StopForkedMembers,
    /// The log has forked, and there is no leader.
    KeepForkedDirectories,
    /// Remove the reason for which a peer rejects the member: its version, its configuration, a second process, or its
    /// directory.
    ResolveRejection(LinkRejection),
    /// Stop the foreign member, which belongs to a related cluster, and keep clients away from it.
    StopRelatedMember,
    /// Stop the foreign member, or correct its configuration.
    StopUnrelatedMember,
    /// The other cluster lists another member at the address of this new one.
    JoinOrIgnore,
    CorrectToken,

    // The whole cluster.
    /// Follow the remedies of the members.
    FixMembers,
    /// The cluster waits until its clocks have passed this time, at which its data was written.
    SetClocks(UnixTime),
    /// Start the stopped members, until a quorum is running.
    StartMembers,
    MountAllDisks,
    /// Keep every directory, and look for the lost disks.
    FindLostDisks,
    /// The member can rejoin only once the cluster has a leader.
    RecoverClusterFirst,
    /// The layout survives no failure. Use more voters than these.
    AddVoters {
        voters: NodeSet,
        quorum: String,
    },
}

/// A procedure that can lose data, or that permanently gives up a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LastResort {
    /// If the member's data is lost, let it join with an empty directory.
    Rejoin,
    /// Like `Rejoin`, for a member that is running, and whose directory may contain files.
    StopAndRejoin,
    /// Let the member join the cluster that has put it in quarantine, with an empty directory.
    JoinOtherCluster,
    /// Give the member's vote to its new disk.
    ReplaceVoter,
    /// Empty the directory of the initial member that differs from the others.
    EmptyDifferingMember,
    /// Delete keys that are no longer needed.
    DeleteKeys,
    /// Lift the member's quarantine, and so give up the cluster that has caused it.
    Resume,
    /// Let the member vote with its copy. That gives up the writes that only the originals and the missing voters have.
    AcceptCopy {
        has_missing_voters: bool,
    },
    /// Complete the recovery that has sealed the member's disk.
    ContinueRecovery,
    /// Form a new cluster from the disk of the member at position `survivor`.
    TakeOver {
        survivor: usize,
    },
    /// Take over on a member of the side of the fork whose writes are to be kept.
    ChooseFork,
    /// Form a new cluster from all remaining disks. The members in `lost` have no disk, or a new one.
    CombineDisks {
        lost: NodeSet,
    },
    /// Form a new cluster from what is left of the disks, or from a backup.
    Rebuild,
    /// Like `Rebuild`, for a cluster that has lost a disk before its first election.
    RebuildUnfinishedCluster,
    /// No member has ever served, and they do not agree on a cluster. Empty all directories, and start again.
    StartOver,
    RestoreBackup,
}

impl LastResort {
    /// Whether the procedure puts a new cluster in the place of the examined one. If that one is still serving, its
    /// writes are lost.
    pub(super) fn replaces_cluster(&self) -> bool {
        match self {
            Self::Rejoin
            | Self::StopAndRejoin
            | Self::JoinOtherCluster
            | Self::ReplaceVoter
            | Self::EmptyDifferingMember
            | Self::DeleteKeys
            | Self::Resume => false,
            Self::AcceptCopy { has_missing_voters } => *has_missing_voters,
            Self::ContinueRecovery
            | Self::TakeOver { .. }
            | Self::ChooseFork
            | Self::CombineDisks { .. }
            | Self::Rebuild
            | Self::RebuildUnfinishedCluster
            | Self::StartOver
            | Self::RestoreBackup => true,
        }
    }
}

/// The address that a configuration should have for a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressCorrection {
    pub kind: AddressKind,
    pub node: NodeId,
    pub address: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressKind {
    Peer,
    Client,
}

impl AddressKind {
    /// The key in `ios.toml`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Client => "client",
        }
    }
}
