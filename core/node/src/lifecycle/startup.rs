//! Decides what a member does with its data directory before its node opens.
//!
//! The driver reads the directory, performs the next [`Step`], and repeats. Each step changes the directory atomically,
//! and a [`Startup`] only remembers what it has tried. So after a crash, the same intent goes on.

use super::Metadata;
use crate::{
    configuration::membership::{Addresses, Membership},
    ids::{NodeId, View},
    journal::Identity,
    message::{Ancestry, Handshake, Quarantine},
    time::unix_time::UnixTime,
};
use alloc::{boxed::Box, string::String, vec::Vec};
use core::mem::replace;

/// What the operator requests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Intent {
    pub when_empty: WhenEmpty,
    /// Reject a data directory that has finished its first start, so that nobody leaves `when_empty` in place.
    pub is_first_start: bool,
    /// `--initial-cluster-token`, if it is given.
    pub token: Option<String>,
    /// The token of a new cluster without that flag.
    pub default_token: Option<String>,
    /// Any text that stands for the members and settings of a new cluster. They may change until a bootstrap is stored.
    pub first_members: Option<String>,
    /// Whether this start has `--force-new-cluster`.
    pub forces_new_cluster: bool,
}

/// An empty directory may mean a new cluster or a lost disk, and only the operator knows which.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WhenEmpty {
    #[default]
    Refuse,
    Bootstrap,
    Restore,
    Join,
    /// `replace = "auto"`. Unlike `Join`, it never sets a disk aside.
    Rejoin,
}

/// What a data directory holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Contents {
    Empty,
    /// A state that a tool has put there, for a new cluster.
    Backup,
    /// The identity is `None` if it is corrupt.
    Disk(Option<Box<Identity>>, Box<Metadata>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Install an empty disk. Like the next two steps, it has the metadata to [complete](Metadata::of_cluster).
    Bootstrap(Metadata),
    Restore(Metadata),
    /// Request the cluster's membership. If the [`Joiner`] finds an id to join with, install a new data directory, and
    /// set any other aside.
    Join(Metadata),
    /// Pause before the next attempt.
    Wait,
    /// Take over as a [`Survivor`](super::Survivor) that accepts any loss, or report the rejection.
    TakeOver,
    /// Warn that `--force-new-cluster` is ignored, because the previous start had it too.
    IgnoreForce,
    /// Accept connections for as long as members need to dial, and pass the callers to [`Startup::heard`].
    Listen,
    Store(Metadata),
    /// Open the node. This is the last step.
    Start,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartRejection {
    #[error("is empty")]
    Empty,
    #[error("holds the data of a member already")]
    Occupied,
    #[error("holds a restored state, which begins a new cluster")]
    Backup,
}

#[derive(Clone, Debug, Default)]
pub struct Startup {
    intent: Intent,
    /// Whether the step for an empty directory was tried, since the last wait.
    has_tried: bool,
    has_handled_force: bool,
    callers: Option<Vec<Handshake>>,
}

impl Startup {
    pub fn new(intent: Intent) -> Self {
        Self { intent, ..Self::default() }
    }

    /// The result of [`Step::Listen`]: the valid handshakes of callers whose certificates match their addresses.
    pub fn heard(&mut self, callers: Vec<Handshake>) {
        self.callers = Some(callers);
    }

    pub fn next_step(&mut self, contents: &Contents, now: UnixTime) -> Result<Step, StartRejection> {
        match (contents, self.intent.when_empty) {
            (Contents::Disk(identity, metadata), _) => self.restart(identity.as_deref(), metadata, now),
            // The flags of a joiner list no members, or those of long ago. Each could begin a cluster of its own.
            (Contents::Backup, WhenEmpty::Bootstrap) => self.install(WhenEmpty::Restore, now),
            (Contents::Backup, _) => Err(StartRejection::Backup),
            (Contents::Empty, _) if replace(&mut self.has_tried, false) => Ok(Step::Wait),
            (Contents::Empty, when_empty) => self.install(when_empty, now),
        }
    }

    fn install(&mut self, when_empty: WhenEmpty, now: UnixTime) -> Result<Step, StartRejection> {
        self.has_tried = true;
        self.has_handled_force = true;
        let joined = Metadata { was_forced: self.intent.forces_new_cluster, ..Metadata::default() };
        let token = self.intent.token.clone().or(self.intent.default_token.clone());
        let first = Metadata { ancestry: Ancestry { token, ancestors: Vec::new() }, ..joined.clone() };
        match when_empty {
            WhenEmpty::Refuse => Err(StartRejection::Empty),
            WhenEmpty::Bootstrap => Ok(Step::Bootstrap(Metadata {
                founded_at: Some(now),
                first_members: self.intent.first_members.clone(),
                ..first
            })),
            WhenEmpty::Restore => Ok(Step::Restore(first)),
            WhenEmpty::Join | WhenEmpty::Rejoin => Ok(Step::Join(joined)),
        }
    }

    fn restart(
        &mut self,
        identity: Option<&Identity>,
        stored: &Metadata,
        now: UnixTime,
    ) -> Result<Step, StartRejection> {
        let Intent { when_empty, is_first_start, forces_new_cluster, .. } = self.intent;
        // A member promises a view before it serves.
        let has_served = identity.is_none_or(|identity| identity.promised > View::ZERO);
        // Such a disk holds nothing, and so must not bind the operator.
        let is_unused = stored.founded_at.is_some()
            && stored.quarantine.is_none()
            && identity.is_some_and(|identity| identity.bootstrapped.is_none());
        let is_corrected =
            self.intent.first_members.as_ref().zip(stored.first_members.as_ref()).is_some_and(|(new, old)| new != old);
        match when_empty {
            _ if self.has_tried => {}
            WhenEmpty::Bootstrap if is_unused && is_corrected => return self.install(when_empty, now),
            WhenEmpty::Join if is_unused || matches!(stored.quarantine, Some(Quarantine::ClusterConflict(_))) => {
                return self.install(when_empty, now);
            }
            _ if !is_first_start => {}
            WhenEmpty::Join if identity.is_some_and(Identity::awaits_vote) => {}
            // The driver keeps a data directory that is the one to install, and rejects any other.
            WhenEmpty::Bootstrap | WhenEmpty::Restore if !has_served => return self.install(when_empty, now),
            _ => return Err(StartRejection::Occupied),
        }
        if forces_new_cluster && has_served && !replace(&mut self.has_handled_force, true) {
            return Ok(if stored.was_forced { Step::IgnoreForce } else { Step::TakeOver });
        }

        // A rejected takeover uses the flag up too. Otherwise it would act at some later start, when peers are down.
        let mut metadata = Metadata { was_forced: forces_new_cluster, ..stored.clone() };
        let is_bootstrapped = identity.is_none_or(|identity| identity.bootstrapped.is_some());
        let is_own_token = !is_bootstrapped && metadata.ancestry.ancestors.is_empty();
        // A flag that was merely dropped lifts no quarantine.
        let token = self.intent.token.clone().or(self.intent.default_token.clone().filter(|_| is_unused));
        if is_own_token && token.is_some() && token != metadata.ancestry.token {
            metadata.ancestry.token = token;
            metadata.quarantine = None;
        }
        // etcd's flags keep saying "new" after the disk is lost, and may list no member that could object.
        let may_have_lost_disk = metadata.ancestry.token.is_some() && metadata.quarantine.is_none();
        if let Some(identity) =
            identity.filter(|identity| may_have_lost_disk && metadata.yields_to_older_cluster(identity, now))
        {
            let Some(callers) = &self.callers else { return Ok(Step::Listen) };
            let older = callers.iter().find(|caller| metadata.conflicts_with_existing_cluster(caller, identity, now));
            metadata.quarantine = older.map(|caller| Quarantine::ClusterConflict(Box::new(caller.clone())));
        }
        Ok(if metadata == *stored { Step::Start } else { Step::Store(metadata) })
    }
}

/// How an empty member finds the id with which it joins a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Joiner {
    /// It knows its id. `is_linked` says whether a member hears a voter with that id.
    Id { id: NodeId, is_linked: bool },
    /// It takes the id that is reserved for its peer address, as with etcd's flags.
    Address(Addresses),
}

/// Why a joiner waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JoinBlocker {
    #[error("no member of a running cluster answers")]
    NoCluster,
    #[error("{0} still runs, with another data directory")]
    StillRuns(NodeId),
    #[error("the cluster expects no member at this address")]
    NotReserved,
    #[error("this member has already been bootstrapped, with other data")]
    AlreadyMember(NodeId),
}

impl Joiner {
    /// An outdated membership does no harm: the new disk is a learner, and only a change in the log gives it a vote.
    pub fn find_join_target<'r>(&self, memberships: &'r [Membership]) -> Result<(NodeId, &'r Membership), JoinBlocker> {
        let running = memberships.iter().filter(|membership| membership.bootstrapped.is_some());
        let membership = running
            .max_by_key(|membership| (membership.leader.is_some(), membership.in_force.epoch))
            .ok_or(JoinBlocker::NoCluster)?;
        match self {
            Self::Id { id, is_linked } if *is_linked || membership.learners.contains_key(id) => {
                Err(JoinBlocker::StillRuns(*id))
            }
            Self::Id { id, .. } => Ok((*id, membership)),
            Self::Address(own) => {
                let reserved =
                    membership.reservations.iter().find(|(_, reservation)| reservation.addresses.shares_peer_with(own));
                let voter = membership.voters.iter().find(|(_, disk)| disk.addresses.shares_peer_with(own));
                let target = reserved.filter(|(id, _)| id.0 < NodeId::LIMIT).map(|(id, _)| (*id, membership));
                target.ok_or(voter.map_or(JoinBlocker::NotReserved, |(id, _)| JoinBlocker::AlreadyMember(*id)))
            }
        }
    }
}
