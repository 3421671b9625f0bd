//! Snapshot encoding: the whole replicated state as a stream of bytes, produced in small steps while new batches are
//! applied. A [`Restorer`] rebuilds the state from such a stream.
//!
//! ```text
//! stream   part, part, part, ...                     cut into blocks of a fixed size
//! part     a 4-byte length, then that many bytes
//! ```
//! The first part is the *head*: the index, the log time, the configuration at that index, and the next configuration
//! if it is already logged. Each configuration includes the ids of its members' data directories and their addresses,
//! if a configuration change has specified them. The head is followed by the [outline](crate::outline) of the log, if
//! there is one, by the sessions with their replies, and then by the service's parts.
//!
//! The stream depends only on the state at its index. So replicas that take a snapshot at the same index produce the
//! same bytes, and a transfer started by one of them can be finished by another. Two different
//! [binaries](crate::BinaryInfo) may encode a state differently. The checksums of their snapshots then differ, so no
//! transfer mixes them. The same holds for a snapshot that was [reordered](super::Costs::reorder_snapshot).
//!
//! A received stream may come from a corrupted disk or a faulty peer. A part is processed only once it is complete, and
//! the state is used only if its hash is the expected one. Every part contributes to that hash, except for the
//! outline and the configurations that follow the cluster's first configuration. Those are covered by the snapshot's
//! checksum.

use super::{
    Captured, Machine, Service,
    session::{PartTag, TimestampFilter},
};
use crate::{
    configuration::{Change, Configuration, ConfigurationSpec},
    history::ConfigurationHistory,
    ids::Index,
    outline::Outline,
    time::Time,
};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The highest counter value accepted from a snapshot. No cluster reaches this value, and a counter that starts at it
/// cannot overflow in practice.
pub const SNAPSHOT_COUNTER_MAX: u64 = u64::MAX / 2;
/// A backup can be restored if its counters are below this limit, which leaves the restored cluster room to count on.
/// Clients can raise a revision to 2^62, so the limit must be well above that.
pub(crate) const RESTORED_COUNTER_LIMIT: u64 = SNAPSHOT_COUNTER_MAX / 4 * 3;
/// Maximum bytes of one part. The largest parts hold a key with its value, or a session's cached reply.
pub const SNAPSHOT_PART_MAX: usize = 64 << 20;

/// The first part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Head {
    index: Index,
    log_time: Time,
    timestamp_filter: TimestampFilter,
    /// The configurations, each with the first index that it governs.
    configurations: Vec<(Index, Change)>,
}

impl Head {
    fn encode<S: Service>(machine: &Machine<S>, history: &ConfigurationHistory) -> Vec<u8> {
        let index = machine.applied();
        let log_time = machine.log_time();
        let timestamp_filter = machine.timestamp_filter();
        let head = Self { index, log_time, timestamp_filter, configurations: history.snapshot_parts() };
        postcard::to_vec(&head).expect("plain values encode")
    }

    fn read(part: &[u8]) -> Result<Self, SnapshotError> {
        let (head, rest) = postcard::take_from_bytes::<Self>(part).map_err(|_| SnapshotError)?;
        let epochs = || head.configurations.iter().map(|(_, change)| change.epoch);
        let is_in_range = [head.index.0, head.log_time.0].iter().all(|count| *count <= SNAPSHOT_COUNTER_MAX)
            && epochs().all(|epoch| epoch.0 <= u32::MAX / 2)
            && epochs().is_sorted_by(|previous, next| previous.next() == *next);
        if is_in_range && rest.is_empty() { Ok(head) } else { Err(SnapshotError) }
    }
}

fn read_outline(encoded: &[u8], index: Index) -> Result<Outline, SnapshotError> {
    let (outline, rest) = postcard::take_from_bytes::<Outline>(encoded).map_err(|_| SnapshotError)?;
    if outline.is_valid_at(index) && rest.is_empty() { Ok(outline) } else { Err(SnapshotError) }
}

/// Produces the snapshot of a [`Machine`]. The machine itself remembers which keys are already in the snapshot, so each
/// call must pass the same machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshotter {
    index: Index,
    state_hash: u64,
    /// Encoded bytes that have not been returned yet.
    stream: Vec<u8>,
    /// Whether the last part has been encoded.
    has_ended: bool,
}

/// The error for an invalid snapshot: it is malformed or incomplete, or its index or hash is not the expected one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the snapshot is invalid")]
pub struct SnapshotError;

impl Snapshotter {
    /// Starts a snapshot of the current state, in constant time. `history` is the configuration history up to this
    /// state.
    pub fn begin<S: Service>(machine: &mut Machine<S>, history: &ConfigurationHistory) -> Self {
        machine.snapshot_begin();
        let index = machine.applied();
        let head = Head::encode(machine, history);
        let mut stream = Vec::new();
        push_part(&mut stream, |part| {
            part.extend_from_slice(&head);
            Captured::Returned
        });
        if !history.outline.is_empty() {
            push_part(&mut stream, |part| {
                part.push(PartTag::Outline as u8);
                postcard::to_extend(&history.outline, part).expect("plain values encode");
                Captured::Returned
            });
        }
        Self { index, state_hash: machine.state_hash(), stream, has_ended: false }
    }

    /// The last index in the snapshot.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Hash of the state in the snapshot.
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }

    /// Passes the next `size` bytes to `consume`, or fewer at the end of the stream. Returns `None` if another call is
    /// needed to fill the block, or if the stream has ended.
    pub fn block<S: Service, R>(
        &mut self,
        machine: &mut Machine<S>,
        size: usize,
        consume: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        for _ in 0..machine.limits().snapshot_keys_per_step {
            if self.has_ended || self.stream.len() >= size {
                break;
            }
            self.has_ended = push_part(&mut self.stream, |part| machine.snapshot_next(part)) == Captured::End;
        }
        let length = self.stream.len().min(size);
        if length == 0 || length < size && !self.has_ended {
            return None;
        }
        let result = consume(&self.stream[..length]);
        // The buffer is reused for the next block, because a new buffer would be reallocated several times as it grows.
        self.stream.drain(..length);
        Some(result)
    }

    /// Whether the whole stream has been returned.
    pub fn is_finished(&self) -> bool {
        self.has_ended && self.stream.is_empty()
    }
}

/// Appends a part with its length, unless `make` produces no part.
fn push_part(stream: &mut Vec<u8>, make: impl FnOnce(&mut Vec<u8>) -> Captured) -> Captured {
    let start = stream.len();
    stream.extend_from_slice(&[0; 4]);
    let captured = make(stream);
    if captured == Captured::Returned {
        let length = u32::try_from(stream.len() - start - 4).expect("parts are below 4 GiB");
        stream[start..start + 4].copy_from_slice(&length.to_le_bytes());
    } else {
        stream.truncate(start);
    }
    captured
}

/// Builds a new state from a snapshot, leaving the current state untouched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restorer<S> {
    machine: Machine<S>,
    /// The first configuration of the cluster. `None` if the snapshot may come from any cluster.
    genesis: Option<Configuration>,
    /// Set once the head has been read.
    history: Option<ConfigurationHistory>,
    /// Received bytes that do not form a whole part yet.
    stream: Vec<u8>,
}

impl<S: Service> Restorer<S> {
    /// Starts an empty state of the same kind as `machine`, for a cluster with the first configuration `genesis`.
    pub fn begin(machine: &Machine<S>, genesis: &Configuration) -> Self {
        let machine = machine.blank(Index::ZERO, Time::ZERO, TimestampFilter::ZERO);
        Self { genesis: Some(genesis.clone()), ..Self::begin_foreign(machine) }
    }

    /// Starts with an empty state, and accepts a snapshot of any cluster.
    pub fn begin_foreign(machine: Machine<S>) -> Self {
        Self { machine, genesis: None, history: None, stream: Vec::new() }
    }

    /// The latest configuration of the cluster that took the snapshot, once the head has been restored.
    pub fn configuration(&self) -> Option<&ConfigurationSpec> {
        self.history.as_ref().map(|history| history.latest().spec())
    }

    /// The part of the service that has been restored so far.
    pub(crate) fn service(&self) -> &S {
        self.machine.service()
    }

    /// Restores the next bytes of the stream.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.stream.extend_from_slice(bytes);
        let mut consumed_bytes = 0;
        while let Some((length, rest)) = self.stream[consumed_bytes..].split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > SNAPSHOT_PART_MAX {
                return Err(SnapshotError);
            }
            let Some(part) = rest.get(..length) else { break };
            if let Some(history) = &mut self.history {
                if let Some(encoded) = part.strip_prefix(&[PartTag::Outline as u8]) {
                    history.outline = read_outline(encoded, self.machine.applied())?;
                } else if !self.machine.restore(part) {
                    return Err(SnapshotError);
                }
            } else {
                let head = Head::read(part)?;
                let history = match &self.genesis {
                    Some(genesis) => ConfigurationHistory::from_parts(genesis, head.configurations),
                    None => ConfigurationHistory::from_latest_part(head.configurations),
                };
                let history = self.history.insert(history.ok_or(SnapshotError)?);
                self.machine = self.machine.blank(head.index, head.log_time, head.timestamp_filter);
                self.machine.configure_from(history);
            }
            consumed_bytes += 4 + length;
        }
        self.stream.drain(..consumed_bytes);
        Ok(())
    }

    /// Returns the state of a backup, if it is complete and has the expected index. There is no state hash to compare,
    /// because a backup omits some parts of the snapshot. The caller verifies the backup's bytes instead.
    pub fn finish_backup(self, index: Index) -> Result<Machine<S>, SnapshotError> {
        let state_hash = self.machine.state_hash();
        self.finish(index, state_hash).map(|(machine, _)| machine)
    }

    /// Returns the restored state and the configurations at its index. Fails unless the state is complete and has the
    /// expected index and hash.
    pub fn finish(self, index: Index, state_hash: u64) -> Result<(Machine<S>, ConfigurationHistory), SnapshotError> {
        let is_expected = self.machine.applied() == index && self.machine.state_hash() == state_hash;
        let history = self.history.filter(|_| is_expected && self.stream.is_empty());
        history.map(|history| (self.machine, history)).ok_or(SnapshotError)
    }
}

#[cfg(test)]
mod tests;
