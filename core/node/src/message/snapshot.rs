//! A snapshot's metadata, which members and clients use to copy the snapshot.

use crate::ids::Index;
use serde::{Deserialize, Serialize};

/// The maximum size of a snapshot block in bytes. It is limited because a block is sent in the header of a message.
pub const SNAPSHOT_BLOCK_MAX: u32 = 512 << 10;

/// The metadata that identifies a snapshot. With the length and the checksum, a reader can
/// verify that a copy of the snapshot is complete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last log index that the snapshot covers.
    pub index: Index,
    /// Hash of the state in the snapshot.
    pub state_hash: u64,
    /// The [log hash](crate::Digest::chain) after `index`.
    pub log_hash: u64,
    /// The block size: how many bytes of the snapshot stream each block holds. The last block may hold fewer.
    pub block: u32,
    /// The length of the whole snapshot stream in bytes.
    pub length: u64,
    /// Checksum over all blocks in order.
    pub checksum: u64,
}

impl SnapshotMeta {
    /// Number of blocks.
    pub fn blocks(&self) -> u64 {
        self.length.div_ceil(u64::from(self.block.max(1)))
    }

    /// How many bytes of the snapshot stream are in the block with this `number`.
    pub fn bytes_of(&self, number: u64) -> usize {
        let remaining = self.length.saturating_sub(number.saturating_mul(u64::from(self.block)));
        remaining.min(u64::from(self.block)) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn a_block_above_the_limit_is_no_valid_option() {
        let check =
            |snapshot_block| Options { snapshot_block, ..Options::default() }.check().map_err(|error| error.name);
        assert_eq!([SNAPSHOT_BLOCK_MAX, SNAPSHOT_BLOCK_MAX + 1].map(check), [Ok(()), Err("snapshot_block")]);
    }
}
