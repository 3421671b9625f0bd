//! Calls the rules for the start of a process.

use super::{
    Rules,
    node::{addresses_of, configuration_of, time_in},
};
use crate::{
    ids::{Era, MachineId, MetadataId},
    member::{Backup, Flags, Log, Member},
};
use iosdb_core::{
    Addresses, Configuration, NodeId,
    lifecycle::{Contents, Intent, Joiner, Metadata, NodeState, Startup, Step, WhenEmpty},
};
use std::collections::BTreeMap;

/// What the driver has to do next.
pub enum StartStep {
    /// Install an empty disk.
    Bootstrap(MetadataId),
    /// Install a disk with the backup that is in the directory.
    Restore(MetadataId),
    /// Install an empty disk for the cluster that has this log.
    Join {
        node: NodeId,
        log: Log,
        metadata: MetadataId,
    },
    TakeOver,
    /// Turn the disk into a separate cluster with this metadata.
    Clone(MetadataId),
    Store(MetadataId),
    /// Start again once something else has changed.
    Wait,
    Exit,
    Open,
}

/// A process whose node is not open yet.
pub struct Start {
    startup: Startup,
    address: MachineId,
    flags: Flags,
    now: Era,
}

fn listed_members(flags: Flags) -> BTreeMap<NodeId, Addresses> {
    let log = Log::before_bootstrap(flags.listed);
    log.voters().map(|voter| (voter.node, addresses_of(voter.address, voter.name))).collect()
}

impl Start {
    pub fn new(address: MachineId, flags: Flags, now: Era) -> Self {
        let startup = Startup::new(Intent {
            when_empty: if flags.joins { WhenEmpty::Join } else { WhenEmpty::Bootstrap },
            default_token: Some("etcd-cluster".into()),
            first_members: Some(flags.listed.to_string()),
            listed_members: listed_members(flags),
            own_addresses: addresses_of(address, flags.name),
            forces_new_cluster: flags.is_forced,
            ..Intent::default()
        });
        Self { startup, address, flags, now }
    }

    /// `own` is the member in the directory, if there is one. `peers` are the running members in reach.
    pub fn next_step(
        &mut self,
        rules: &mut Rules,
        own: Option<Member>,
        backup: Option<&Backup>,
        peers: &[Member],
    ) -> StartStep {
        let contents = match &own {
            Some(own) => Contents::Disk(
                Some(Box::new(rules.node_of(own).identity().clone())),
                Box::new(rules.metadata(own.directory.metadata).clone()),
            ),
            None if backup.is_some() => Contents::Backup,
            None => Contents::Empty,
        };
        loop {
            let Ok(step) = self.startup.next_step(&contents, time_in(self.now)) else { return StartStep::Exit };
            match step {
                Step::Bootstrap(metadata) => return StartStep::Bootstrap(self.for_listed_members(rules, metadata)),
                Step::Restore(metadata) => {
                    let origin = rules.origin_of(backup.expect("only a backup is restored"));
                    return StartStep::Restore(self.for_listed_members(rules, metadata.of_backup(origin)));
                }
                Step::Join(metadata) => {
                    if let Some(step) = self.find_cluster(rules, metadata, peers) {
                        return step;
                    }
                }
                Step::TakeOver => return StartStep::TakeOver,
                Step::Clone(metadata, addresses) => {
                    if let Some(survivor) = own.and_then(|own| rules.survivor_of(&own)) {
                        let (_, _, metadata) = survivor.into_clone(metadata, addresses);
                        return StartStep::Clone(rules.store(metadata));
                    }
                }
                Step::Listen => {
                    let greetings = rules.greetings_at(self.address, peers);
                    self.startup.heard(greetings.into_iter().map(|(_, greeting)| greeting).collect());
                }
                Step::Query(own, probes) => {
                    let responses = rules.query(self.address, &own, &probes, peers);
                    self.startup.heard(responses.into_iter().map(|(_, response)| response).collect());
                }
                Step::Store(metadata) => return StartStep::Store(rules.store(metadata)),
                Step::Wait => return StartStep::Wait,
                Step::Start => return StartStep::Open,
                Step::IgnoreForce | Step::IgnoreMemberList(_) => {}
                Step::ChangeRestoredMembers(_) => unreachable!("no action changes the list of an existing directory"),
            }
        }
    }

    fn for_listed_members(&self, rules: &mut Rules, metadata: Metadata) -> MetadataId {
        let members = listed_members(self.flags);
        rules.store(metadata.of_cluster(&configuration_of(members.keys().copied()), members))
    }

    fn find_cluster(&self, rules: &mut Rules, metadata: Metadata, peers: &[Member]) -> Option<StartStep> {
        let listed = peers.iter().filter(|peer| self.flags.listed.contains(peer.address));
        let nodes = Vec::from_iter(listed.map(|peer| rules.node_of(peer)).filter(|node| node.quarantine.is_none()));
        let memberships = Vec::from_iter(nodes.iter().map(NodeState::membership));
        let own = addresses_of(self.address, self.flags.name);
        let (node, membership) = Joiner::Address(own.clone()).find_join_target(&memberships).ok()?;
        let source = &nodes[memberships.iter().position(|candidate| candidate == membership)?];
        let genesis = Configuration::new(membership.genesis.clone()).expect("a member has a valid configuration");
        let voters = membership.voters.iter().map(|(id, voter)| (*id, voter.addresses.clone()));
        let metadata = rules.store(metadata.of_cluster(&genesis, voters.chain([(node, own)]).collect()));
        Some(StartStep::Join { node, log: source.member.directory.log, metadata })
    }
}
