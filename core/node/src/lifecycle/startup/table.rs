//! The startup table: what a member does for each state of its data directory and each request of its operator.

use super::{Contents, StartRejection};
use crate::{ids::View, message::Quarantine};

/// What a data directory holds, as far as the start depends on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DirectoryState {
    Empty,
    /// A backup that a tool has put there, and that is not installed yet.
    Backup,
    /// A disk that began empty, and has stored no bootstrap. It holds nothing, so it must not bind the operator.
    Unused,
    /// A disk with the state of a backup, which has stored no bootstrap.
    Restored,
    /// A disk that began empty, and is in quarantine because an existing cluster has a member at its address.
    Conflicting,
    /// A disk of an initial member that has not promised a view yet, and is in none of the states above.
    Bootstrapping,
    /// A disk that has joined a running cluster, and has not promised a view yet.
    Joining,
    /// A disk that has joined a running cluster, has followed its log, and has never had a vote.
    Learner,
    /// Any other disk. That includes a disk whose identity is corrupt, because it may have voted.
    Member,
}

/// One thing that the operator requests. A start may have several requests, such as `Bootstrap` and `TakeOver`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    Restart,
    /// Begin a new cluster if the directory is empty. Like `Join` and `Rejoin`, this may stay in the flags for ever.
    Bootstrap,
    Join,
    Rejoin,
    /// Begin a new cluster, and fail if the directory belongs to one.
    BootstrapOnce,
    RestoreOnce,
    JoinOnce,
    /// The list of initial members differs from that of the previous start.
    ChangeMembers,
    /// `--force-new-cluster`, with the name or the peer address of the stored member.
    TakeOver,
    /// The same, but the previous start had the flag too.
    LeftoverForce,
    /// `--force-new-cluster`, with another name and another peer address.
    Clone,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// The request has no effect on this directory. Go on with the next request, and then start.
    Continue,
    Reject(StartRejection),
    /// Install an empty disk. If the directory has a disk, the driver replaces an unused one, keeps one that is the
    /// disk to install, and rejects any other.
    Bootstrap,
    /// The same, with the state of the backup.
    Restore,
    Join,
    /// Restore the disk's own state again, with other members.
    ChangeRestoredMembers,
    TakeOver,
    IgnoreForce,
    Clone,
}

pub(super) fn classify(contents: &Contents) -> DirectoryState {
    let (identity, metadata) = match contents {
        Contents::Empty => return DirectoryState::Empty,
        Contents::Backup => return DirectoryState::Backup,
        Contents::Disk(identity, metadata) => (identity, metadata),
    };
    if matches!(metadata.quarantine, Some(Quarantine::ClusterConflict(_))) {
        return DirectoryState::Conflicting;
    }
    let Some(identity) = identity else { return DirectoryState::Member };
    // A member promises a view before it serves.
    let has_promised = identity.promised > View::ZERO;
    if identity.awaits_vote() {
        if has_promised { DirectoryState::Learner } else { DirectoryState::Joining }
    } else if has_promised {
        DirectoryState::Member
    } else if identity.bootstrapped.is_some() || metadata.is_made_from_survivor() {
        DirectoryState::Bootstrapping
    } else if metadata.founded_at.is_some() {
        DirectoryState::Unused
    } else {
        DirectoryState::Restored
    }
}

/// The table. No arm has a wildcard for the state, so a new state does not compile until each request handles it.
pub(super) fn action_for(state: DirectoryState, request: Request) -> Action {
    use DirectoryState::{Backup, Bootstrapping, Conflicting, Empty, Joining, Learner, Member, Restored, Unused};
    match (request, state) {
        // The flags of a joiner list no members, or those of long ago, so each could begin a cluster of its own. Only
        // a bootstrap may therefore use a backup.
        (Request::Bootstrap | Request::BootstrapOnce, Backup) => Action::Restore,
        (Request::Restart | Request::Join | Request::Rejoin | Request::RestoreOnce | Request::JoinOnce, Backup) => {
            Action::Reject(StartRejection::Backup)
        }

        (Request::Restart, Empty) => Action::Reject(StartRejection::Empty),
        (Request::Bootstrap, Empty) => Action::Bootstrap,
        (Request::Rejoin, Empty) => Action::Join,
        (
            Request::Restart | Request::Bootstrap | Request::Rejoin,
            Unused | Restored | Conflicting | Bootstrapping | Joining | Learner | Member,
        ) => Action::Continue,

        (Request::Join | Request::JoinOnce, Empty | Unused | Conflicting) => Action::Join,
        (Request::Join, Restored | Bootstrapping | Joining | Learner | Member) => Action::Continue,
        (Request::JoinOnce, Joining | Learner) => Action::Continue,
        (Request::JoinOnce, Restored | Bootstrapping | Member) => Action::Reject(StartRejection::Occupied),

        // A first start may be repeated until the member has served.
        (Request::BootstrapOnce, Empty | Unused | Restored | Conflicting | Bootstrapping) => Action::Bootstrap,
        (Request::RestoreOnce, Empty | Unused | Restored | Conflicting | Bootstrapping) => Action::Restore,
        (Request::BootstrapOnce | Request::RestoreOnce, Joining | Learner | Member) => {
            Action::Reject(StartRejection::Occupied)
        }

        (Request::ChangeMembers, Unused) => Action::Bootstrap,
        (Request::ChangeMembers, Restored) => Action::ChangeRestoredMembers,
        (Request::ChangeMembers, Empty | Backup | Conflicting | Bootstrapping | Joining | Learner | Member) => {
            Action::Continue
        }

        (Request::TakeOver, Learner | Member) => Action::TakeOver,
        (Request::LeftoverForce, Learner | Member) => Action::IgnoreForce,
        (Request::Clone, Learner | Member) => Action::Clone,
        (
            Request::TakeOver | Request::LeftoverForce | Request::Clone,
            Empty | Backup | Unused | Restored | Conflicting | Bootstrapping | Joining,
        ) => Action::Continue,
    }
}
