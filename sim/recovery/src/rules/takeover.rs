//! Calls the rules for a takeover.

use super::{
    Rules,
    node::{cluster_id, endpoint_of, revision_in},
};
use crate::{
    hashing::Map,
    ids::{MachineSet, MetadataId},
    member::Member,
};
use iosdb_core::{
    Index, Nanos, NodeSet,
    lifecycle::{Metadata, NodeState, RecoveredDisk, Survivor, TakeoverRejection},
    service::Machine,
};

/// The result of a takeover that was not rejected.
#[derive(Clone, Copy)]
pub struct Successor {
    pub metadata: MetadataId,
    /// Whether `ios recover takeover` needs `--accept-loss`.
    pub needs_acceptance: bool,
    /// Whether the operator is told that the disk has every write that its own cluster has acknowledged.
    pub claims_every_write: bool,
    /// The machines from which the survivor has received a handshake.
    pub responders: MachineSet,
}

pub(super) type Cache = Map<(Member, Vec<Member>, bool), Option<Successor>>;

impl Rules {
    /// Reads the directory of a stopped member. `None` if it has no cluster.
    pub(super) fn survivor_of(&self, member: &Member) -> Option<Survivor<()>> {
        let directory = &member.directory;
        let node = self.node_of(member);
        let is_retired = directory.retirement.is_some();
        // As in `iosdb_core::recover`: a disk has every chosen write if the others cannot choose one without it.
        let voters = directory.log.voters().filter(|voter| voter.disk != directory.disk);
        let others: NodeSet = voters.map(|voter| voter.node).collect();
        let is_complete =
            !is_retired && !directory.is_copy() && !node.configuration().quorums().has_phase2_quorum(others);
        let disk = RecoveredDisk {
            identity: node.identity().clone(),
            is_identity_lost: false,
            is_sealed: is_retired,
            is_incomplete: is_retired,
            is_log_incomplete: is_retired,
            cluster: cluster_id(directory.log.cluster?),
            missing: (!is_complete).then_some(others),
            certain: Index::ZERO,
            last: Index::ZERO,
            written: None,
            state: Machine::new((), Nanos::FOREVER),
            revision: revision_in(directory.log.era),
            latest: node.configuration().spec().clone(),
            addresses: node.addresses(),
        };
        let mut metadata = self.metadata(directory.metadata).clone();
        // The server prefers the configured address, because the directory may have come from another machine.
        if let Some(own) = metadata.addresses.get_mut(&directory.node) {
            own.peer = Some(endpoint_of(member.address));
        }
        Survivor::of_recovered(disk, &node.genesis, metadata).ok()
    }

    /// Takes over on the stopped `member`, and accepts any loss. `peers` are the running members in reach. `None` if
    /// the takeover is rejected.
    pub fn take_over(&mut self, member: Member, peers: Vec<Member>, is_forced: bool) -> Option<Successor> {
        let key = (member, peers, is_forced);
        if let Some(successor) = self.takeover_cache.get(&key) {
            return *successor;
        }
        let successor = self.decide_takeover(&member, &key.1, is_forced);
        self.takeover_cache.insert(key, successor);
        successor
    }

    fn decide_takeover(&mut self, member: &Member, peers: &[Member], is_forced: bool) -> Option<Successor> {
        let survivor = self.survivor_of(member)?;
        let received = self.query(member.address, &survivor.handshake, &survivor.probes(), peers);
        let (responders, handshakes): (Vec<_>, Vec<_>) = received.into_iter().unzip();
        let needs_acceptance = match survivor.check(&handshakes, None) {
            Ok(()) => false,
            Err(TakeoverRejection::Loss(dead)) => survivor.check(&handshakes, Some(dead)).is_ok().then_some(true)?,
            Err(_) => return None,
        };
        let claims_every_write = survivor.missing.is_none();
        let (_, _, metadata) = survivor.into_successor();
        let metadata = self.store(Metadata { was_forced: is_forced, ..metadata });
        Some(Successor { metadata, needs_acceptance, claims_every_write, responders: responders.into_iter().collect() })
    }
}
