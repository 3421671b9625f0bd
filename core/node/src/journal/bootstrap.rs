//! Formats the data directory of an initial member when a cluster is restored from a backup.
//!
//! Each member of such a cluster starts with the same snapshot. If one member had a different backup, or none, the logs
//! would begin at different indexes, and the members would agree on nothing. To prevent that, a hash of the backup (the
//! *origin*) forms the upper half of the data directory's random id. The origin is also included in the
//! *genesis hash*, which otherwise covers only the cluster's first configuration. Members with different genesis hashes
//! reject each other's links, and without links they cannot bootstrap a cluster.

use super::{Identity, identity, snapshot::SnapshotBuilder};
use crate::{
    configuration::Configuration,
    ids::{DataDirectoryId, Index, NodeId},
    interface::DiskAction,
    service::hash_words,
};

/// The genesis hash of a data directory that has this id and was restored from a backup.
fn genesis_hash(configuration_hash: u64, directory_id: DataDirectoryId) -> u64 {
    hash_words([configuration_hash, (directory_id.0 >> 64) as u64])
}

/// Whether `genesis` is the genesis hash of a restored data directory with this configuration and id.
pub(super) fn is_restored(genesis: u64, configuration_hash: u64, directory_id: DataDirectoryId) -> bool {
    genesis == genesis_hash(configuration_hash, directory_id)
}

/// The id of a data directory that joins a restored cluster. Its upper half, the origin, is taken from
/// `initial_directory_id`: the id of one of that cluster's initial members.
pub(super) fn joining_directory_id(initial_directory_id: DataDirectoryId, random: u128) -> DataDirectoryId {
    DataDirectoryId(initial_directory_id.0 >> 64 << 64 | random >> 64)
}

/// Produces the disk operations that format a data directory with the state of a backup. Call
/// [`RestoreFormatter::begin`], then [`RestoreFormatter::block`] for each block, then [`RestoreFormatter::finish`].
/// Each operation must be durable before the next one starts.
#[derive(Clone, Debug)]
pub struct RestoreFormatter {
    identity: Identity,
    builder: SnapshotBuilder,
}

impl RestoreFormatter {
    /// Returns the formatter, and the operation that creates the snapshot file. `random` distinguishes this data
    /// directory from all others with the same `origin`. The snapshot holds the state after applying `index`, in blocks
    /// of `block_bytes` bytes.
    pub fn begin(
        node: NodeId,
        (origin, random): (u64, u64),
        configuration: &Configuration,
        (index, state_hash): (Index, u64),
        block_bytes: u32,
    ) -> (Self, DiskAction) {
        let directory_id = DataDirectoryId(u128::from(origin) << 64 | u128::from(random));
        let identity = Identity::blank(node, directory_id, genesis_hash(configuration.genesis_hash(), directory_id));
        let (builder, create) = SnapshotBuilder::begin(&identity, index, (state_hash, 0), block_bytes, None);
        (Self { identity, builder }, create)
    }

    /// The identity that the data directory will have.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The operation that writes the next block of the snapshot.
    pub fn block(&mut self, data: &[u8]) -> DiskAction {
        self.builder.append(data)
    }

    /// The operation that creates the identity. Until it completes, the directory counts as not formatted.
    pub fn finish(self) -> DiskAction {
        identity::create(self.identity, Some(self.builder.meta()))
    }
}
