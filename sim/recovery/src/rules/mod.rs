//! Calls the product's rules. No other module uses the lifecycle types of the core, so a change to the mechanism is
//! followed here. These files decide nothing: like a driver, they only translate arguments and results.
//!
//! The rules are pure functions, and most members occur in many states. So the results are cached.

mod copies;
mod diagnosis;
mod gate;
mod node;
mod startup;
mod takeover;

pub use diagnosis::{Advice, Examined};
pub use gate::{Dial, Duration};
pub use startup::{Start, StartStep};
pub use takeover::Successor;

use crate::{
    hashing::Map,
    ids::{ClusterNumber, Era, MetadataId},
    member::{Backup, Directory, Member},
};
use iosdb_core::{Configuration, Revision, backup::BackupOrigin, lifecycle::Metadata, message::Quarantine};
use node::{AbstractNode, cluster_id, cluster_number, endpoint_of, revision_in, time_in};
use std::rc::Rc;

#[derive(Default)]
pub struct Rules {
    /// Indexed by [`MetadataId`]. Each has its first configuration, already decoded.
    metadata: Vec<(Metadata, Rc<Configuration>)>,
    metadata_ids: Map<Vec<u8>, MetadataId>,
    gate_cache: gate::Cache,
    takeover_cache: takeover::Cache,
    diagnosis_cache: diagnosis::Cache,
}

impl Rules {
    fn metadata(&self, id: MetadataId) -> &Metadata {
        &self.metadata[id.0 as usize].0
    }

    fn store(&mut self, metadata: Metadata) -> MetadataId {
        *self.metadata_ids.entry(metadata.encode()).or_insert_with(|| {
            let genesis = Configuration::decode(&metadata.genesis).expect("the metadata has the first configuration");
            self.metadata.push((metadata, Rc::new(genesis)));
            MetadataId(self.metadata.len() as u32 - 1)
        })
    }

    /// Like [`Rules::store`], but faster if nothing has changed.
    fn update(&mut self, previous: MetadataId, metadata: Metadata) -> MetadataId {
        if metadata == *self.metadata(previous) { previous } else { self.store(metadata) }
    }

    fn node_of(&self, member: &Member) -> AbstractNode {
        let (metadata, genesis) = &self.metadata[member.directory.metadata.0 as usize];
        AbstractNode::new(*member, metadata, genesis.clone())
    }

    /// Whether the directory is in a quarantine that an operator may lift.
    pub fn is_quarantined(&self, directory: &Directory) -> bool {
        self.metadata(directory.metadata).quarantine.is_some()
    }

    /// The cluster that has caused such a quarantine, as the member names it to its operator.
    pub fn winner_of(&self, directory: &Directory) -> Option<ClusterNumber> {
        match self.metadata(directory.metadata).quarantine.as_ref()? {
            Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other) => other.cluster.map(cluster_number),
            Quarantine::OldCopy | Quarantine::Forked => None,
        }
    }

    /// Whether a leader with this directory must raise the revision before it accepts a write.
    pub fn must_raise_revision(&self, directory: &Directory) -> bool {
        let floor = self.metadata(directory.metadata).revision_floor();
        floor.is_some_and(|floor| revision_in(directory.log.era) < floor)
    }

    /// What a backup remembers of the metadata in `directory`.
    pub fn ancestry_of(&mut self, directory: &Directory) -> MetadataId {
        let Metadata { genesis, ancestry, .. } = self.metadata(directory.metadata).clone();
        self.store(Metadata { genesis, ancestry, ..Metadata::default() })
    }

    fn origin_of(&self, backup: &Backup) -> BackupOrigin {
        let ancestors = self.metadata(backup.ancestry).ancestry.ancestors.iter().map(|(cluster, _)| *cluster);
        let clusters = [cluster_id(backup.cluster)].into_iter().chain(ancestors).collect();
        BackupOrigin { clusters, peers: backup.addresses.iter().map(endpoint_of).collect() }
    }

    /// `ios recover resume`.
    pub fn resume(&mut self, directory: &Directory) -> MetadataId {
        let mut metadata = self.metadata(directory.metadata).clone();
        metadata.resume();
        self.store(metadata)
    }

    /// `ios recover resume --abandon`.
    pub fn abandon(&mut self, directory: &Directory, cluster: ClusterNumber, now: Era) -> MetadataId {
        let mut metadata = self.metadata(directory.metadata).clone();
        metadata.abandon(cluster_id(cluster), Revision(0), time_in(now));
        self.store(metadata)
    }
}
