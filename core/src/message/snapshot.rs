//! The description of a snapshot that members and clients use to copy it.

use crate::ids::Index;
use serde::{Deserialize, Serialize};

/// The maximum size of a snapshot block in bytes. It is limited because a block is sent in the header of a message.
pub const SNAPSHOT_BLOCK_MAX: u32 = 512 << 10;

/// Identifies a snapshot and proves that it is complete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SnapshotSeal {
    /// The last index in the snapshot.
    pub index: Index,
    /// Hash of the state in it.
    pub state_hash: u64,
    /// Bytes of the stream in each block but the last.
    pub block: u32,
    /// Bytes of the whole stream.
    pub length: u64,
    /// Checksum over all blocks in order.
    pub checksum: u64,
}

impl SnapshotSeal {
    /// Number of blocks.
    pub fn blocks(&self) -> u64 {
        self.length.div_ceil(u64::from(self.block.max(1)))
    }

    /// Bytes of the stream in block `number`.
    pub fn bytes_of(&self, number: u64) -> usize {
        let left = self.length.saturating_sub(number.saturating_mul(u64::from(self.block)));
        left.min(u64::from(self.block)) as usize
    }
}
