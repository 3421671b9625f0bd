//! Reduces a snapshot to the current state, which is all that a restore uses.
//!
//! A snapshot also contains the service's history and the cached replies of sessions. Both may be far larger than the
//! state, and may hold values that were deleted on purpose.

use super::{SNAPSHOT_PART_MAX, SnapshotError, SnapshotPart, classify_snapshot_part};
use alloc::vec::Vec;

/// Chooses the parts of a service's snapshot that belong in a backup. The parts are passed in the order of the
/// snapshot.
pub trait BackupPartFilter {
    fn should_keep(&mut self, part: &[u8]) -> bool;
}

/// Keeps all parts.
impl BackupPartFilter for () {
    fn should_keep(&mut self, _part: &[u8]) -> bool {
        true
    }
}

/// Filters the bytes of a [snapshot](super::Snapshotter), which is a sequence of length-prefixed *parts*,
/// and keeps only the parts that belong in a backup. Buffers at most one incomplete part.
#[derive(Default, Debug)]
pub struct BackupFilter<P> {
    /// Received bytes that do not form a whole part yet.
    pending: Vec<u8>,
    /// Whether the head (the first part of the snapshot) has been consumed.
    has_head: bool,
    pub parts: P,
}

impl<P: BackupPartFilter> BackupFilter<P> {
    /// Consumes the next bytes of the snapshot, and returns the next bytes of the backup.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<u8>, SnapshotError> {
        self.pending.extend_from_slice(bytes);
        let mut output = Vec::new();
        let mut consumed = 0;
        while let Some((length, rest)) = self.pending[consumed..].split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            if !(1..=SNAPSHOT_PART_MAX).contains(&length) {
                return Err(SnapshotError);
            }
            let Some(part) = rest.get(..length) else { break };
            let is_kept = !core::mem::replace(&mut self.has_head, true)
                || match classify_snapshot_part(part) {
                    SnapshotPart::Session | SnapshotPart::Capacities | SnapshotPart::Outline => false,
                    SnapshotPart::Service(part) => self.parts.should_keep(part),
                    SnapshotPart::Other => true,
                };
            if is_kept {
                output.extend_from_slice(&self.pending[consumed..consumed + 4 + length]);
            }
            consumed += 4 + length;
        }
        self.pending.drain(..consumed);
        Ok(output)
    }

    /// Returns the last bytes of the backup: a part of length 0, which marks the end.
    pub fn finish(self) -> Result<[u8; 4], SnapshotError> {
        if self.has_head && self.pending.is_empty() { Ok([0; 4]) } else { Err(SnapshotError) }
    }
}
