//! Translates a [`Member`] of the model into the core's types.

use crate::{
    ids::{ClusterNumber, DiskId, Era, MachineId},
    member::{Directory, Member, Retirement, Standing},
};
use iosdb_core::{
    Addresses, ClusterId, Configuration, ConfigurationSpec, ConfiguredRole, DataDirectoryId, Epoch, Incarnation, Index,
    Lineage, Membership, MembershipEntry, Nanos, NodeId, Reservation, Revision, UnixTime, View,
    backup::RevisionClock,
    journal::{EnteredEpoch, Identity},
    lifecycle::{Metadata, NodeState},
    message::{BootstrapInfo, InForce, Quarantine, Report, ReportedRole, Status},
};
use std::{collections::BTreeMap, rc::Rc};

/// The beginning of 2027, at which the revision clock is plausible.
const FIRST_ERA_START: Nanos = Nanos::secs(1_798_761_600);
const ERA_DURATION: Nanos = Nanos::secs(600);

/// A time after every write of `era`, and before the next era.
pub fn time_in(era: Era) -> UnixTime {
    UnixTime::from_nanos(start_of(era) + ERA_DURATION.0 / 2)
}

fn start_of(era: Era) -> u64 {
    FIRST_ERA_START.0 + ERA_DURATION.0 * u64::from(era.0)
}

/// The revision of a cluster in `era`. A cluster that has begun empty counts from 1.
pub fn revision_in(era: Era) -> Revision {
    if era == Era(0) { Revision(1) } else { Revision(RevisionClock::Short.first_number(0, start_of(era))) }
}

pub fn cluster_id(cluster: ClusterNumber) -> ClusterId {
    ClusterId(u128::from(cluster.0) + 1)
}

pub fn cluster_number(id: ClusterId) -> ClusterNumber {
    ClusterNumber(id.0 as u8 - 1)
}

fn directory_id(disk: DiskId) -> DataDirectoryId {
    DataDirectoryId(u128::from(disk.machine.0) << 8 | u128::from(disk.serial))
}

pub fn endpoint_of(machine: MachineId) -> String {
    format!("{machine}:2380")
}

pub fn machine_at(endpoint: &str) -> MachineId {
    let number = endpoint.strip_prefix('m').and_then(|rest| rest.strip_suffix(":2380")?.parse().ok());
    MachineId(number.expect("every address comes from `endpoint_of`"))
}

pub fn addresses_of(address: MachineId, name: MachineId) -> Addresses {
    Addresses { peer: Some(endpoint_of(address)), name: Some(name.to_string()), ..Addresses::default() }
}

pub fn configuration_of(members: impl Iterator<Item = NodeId>) -> Configuration {
    Configuration::new(ConfigurationSpec { members: members.collect(), ..ConfigurationSpec::default() })
        .expect("a majority suits any members")
}

/// A node whose state comes from the abstract log.
pub struct AbstractNode {
    pub member: Member,
    pub genesis: Rc<Configuration>,
    configuration: Rc<Configuration>,
    identity: Identity,
    addresses: BTreeMap<NodeId, Addresses>,
    pub quarantine: Option<Quarantine>,
}

impl AbstractNode {
    pub fn new(member: Member, metadata: &Metadata, genesis: Rc<Configuration>) -> Self {
        let Directory { log, node, retirement, .. } = member.directory;
        let members = || log.voters().map(|voter| voter.node);
        let has_initial_members = members().eq(genesis.members().iter().copied());
        let configuration = if has_initial_members { genesis.clone() } else { Rc::new(configuration_of(members())) };
        let mut addresses =
            BTreeMap::from_iter(log.voters().map(|voter| (voter.node, addresses_of(voter.address, voter.name))));
        // Until the first change of the membership, a member takes its own address from its flags.
        if let Some(own) = addresses.get_mut(&node).filter(|_| log.epoch == 0) {
            *own = addresses_of(member.address, member.name);
        }
        let quarantine = match retirement {
            Some(Retirement::OldCopy) => Some(Quarantine::OldCopy),
            Some(Retirement::Forked) => Some(Quarantine::Forked),
            None => metadata.quarantine.clone(),
        };
        let incarnation = quarantine.as_ref().and_then(Quarantine::marker_incarnation).unwrap_or(Incarnation(1));
        let identity = identity_of(&member.directory, incarnation, &genesis, &configuration);
        Self { member, genesis, configuration, identity, addresses, quarantine }
    }

    fn role(&self) -> ReportedRole {
        let Member { directory, leader, .. } = &self.member;
        if self.quarantine.is_some() {
            ReportedRole::Quarantined
        } else if directory.log.cluster.is_none() {
            ReportedRole::Bootstrapping
        } else if !directory.votes() {
            ReportedRole::Learner
        } else if *leader == Some(directory.node) {
            ReportedRole::Leader
        } else {
            ReportedRole::Follower
        }
    }
}

fn identity_of(
    directory: &Directory,
    incarnation: Incarnation,
    genesis: &Configuration,
    configuration: &Configuration,
) -> Identity {
    let log = &directory.log;
    // The rules only count the initial disks, and look for their own among them.
    let initial_disk = |id: &NodeId| match directory.standing {
        Standing::Initial if *id == directory.node => directory_id(directory.disk),
        _ => directory_id(DiskId::default()),
    };
    let initial_disks = genesis.members().iter().map(initial_disk).collect();
    let entered = (log.epoch > 0 && directory.has_promised).then(|| EnteredEpoch {
        first: Index(1),
        spec: configuration.spec().clone(),
        disks: log.voters().map(|voter| directory_id(voter.disk)).collect(),
        is_removed: directory.standing == Standing::Removed,
    });
    let first_view = View::first_of(Epoch(log.epoch.into()));
    Identity {
        node: directory.node,
        directory_id: directory_id(directory.disk),
        incarnation,
        promised: if directory.has_promised { View { round: first_view.round + 1, ..first_view } } else { View::ZERO },
        genesis: 0,
        bootstrapped: log.cluster.map(|cluster| (cluster_id(cluster), initial_disks)),
        entered: entered.map(Box::new),
        lineage: Lineage::default(),
    }
}

impl NodeState for AbstractNode {
    fn id(&self) -> NodeId {
        self.identity.node
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn status(&self) -> Status {
        let log = &self.member.directory.log;
        Status {
            node: self.id(),
            incarnation: self.identity.incarnation,
            cluster: log.cluster.map(cluster_id),
            role: self.role(),
            view: self.identity.promised,
            leader: self.member.leader,
            members: self.configuration.members().to_vec(),
            reachable: self.member.linked_voters.with(self.id()).iter().collect(),
            revision: revision_in(log.era),
            ..Status::default()
        }
    }

    fn report(&self) -> Report {
        Report {
            status: self.status(),
            quarantine: self.quarantine.clone(),
            forks: self.member.forks.iter().collect(),
            lag: Some(0),
            ..Report::default()
        }
    }

    fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    fn membership(&self) -> Membership {
        let log = &self.member.directory.log;
        let entry = |disk, addresses| MembershipEntry {
            nonce: directory_id(disk),
            addresses,
            silent: None,
            commit_index: None,
        };
        let voters = log.voters().filter(|_| log.cluster.is_some());
        let learner = log.reservation.zip(self.member.linked_learner);
        let reservation = |(id, address)| {
            (id, Reservation { addresses: addresses_of(address, address), promotes: true, role: ConfiguredRole::Voter })
        };
        let bootstrapped = self.identity.bootstrapped.clone();
        Membership {
            node: self.id(),
            leader: self.member.leader,
            commit_index: Index(1),
            in_force: InForce {
                epoch: Epoch(log.epoch.into()),
                first: Index(1),
                draft: self.configuration.spec().clone(),
            },
            level: iosdb_core::NEWEST_FEATURE_LEVEL,
            versions: None,
            voters: voters.map(|voter| (voter.node, entry(voter.disk, self.addresses[&voter.node].clone()))).collect(),
            learners: BTreeMap::from_iter(
                learner.map(|((id, address), disk)| (id, entry(disk, addresses_of(address, address)))),
            ),
            reservations: BTreeMap::from_iter(log.reservation.map(reservation)),
            bootstrapped: bootstrapped.map(|(cluster, disks)| BootstrapInfo { cluster, disks, genesis: 0 }),
            genesis: self.genesis.spec().clone(),
        }
    }

    fn addresses(&self) -> BTreeMap<NodeId, Addresses> {
        self.addresses.clone()
    }

    fn are_addresses_logged(&self) -> bool {
        self.member.directory.log.epoch > 0
    }

    fn is_bootstrap_complete(&self) -> bool {
        self.member.directory.log.cluster.is_some()
    }

    fn votes(&self) -> bool {
        self.member.directory.votes()
    }

    fn is_catching_up(&self) -> bool {
        !self.votes() && !self.member.directory.has_promised
    }

    fn is_linked(&self, peer: NodeId) -> bool {
        let learner = self.member.linked_learner.and(self.member.directory.log.reservation);
        self.member.linked_voters.contains(peer) || learner.is_some_and(|(id, _)| id == peer)
    }

    fn quarantine(&self) -> Option<&Quarantine> {
        self.quarantine.as_ref()
    }

    fn can_raise_revision(&self) -> bool {
        true
    }
}
