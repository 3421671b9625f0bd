//! The identity file: the id of this data directory, the highest view promised, and which log segments and snapshot are
//! in use.
//!
//! The file has six slots of 4096 bytes, and each slot holds a copy of that state. An update writes slots 0 to 2 and
//! syncs, then slots 3 to 5 and syncs; only then does the node act on the update. Whenever a crash occurs, the three
//! slots that were not being written are equal, so two equal slots remain even if one of the three is corrupt. After a
//! complete update, the file survives the corruption of any four slots (H11).
//!
//! Each update has a counter. When the node opens the file, it considers the states that occur in at least two slots,
//! and picks the one with the highest counter. The next update uses a counter above that of *every* readable slot, so
//! that a single leftover slot of an interrupted update can never match a slot of a later update.
//!
//! After a crash, the second half may be torn, or in the page cache only. So at startup the node first [writes that
//! half again](restore_second_half), before the next update puts the first half at risk. The state found when opening
//! may still not be durable. Nothing relies on it until the first update of the new incarnation is durable.
//!
//! The counter is called the identity's *generation*. Every record in the log stores the generation that was durable
//! when the record was written. So if the identity file has lost an update, any record written after that update
//! reveals it.

use super::{
    Identity, JournalError, SnapshotMeta,
    block::{self, BLOCK_BYTES, DecodedBlock},
    manifest::{LostTail, SegmentEntry},
    seal,
};
use crate::{
    configuration::feature_level::FIRST_FEATURE_LEVEL,
    ids::{Epoch, NodeId, OpId},
    interface::{DiskAction, DiskError, FileId, Output, ReadDisk},
    message::SNAPSHOT_BLOCK_MAX,
    time::Time,
};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) const MAGIC: [u8; 4] = *b"ioNd";
/// Number of slots written by each of the two writes of an update.
const SLOTS_PER_HALF: usize = 3;
const SLOTS: usize = 2 * SLOTS_PER_HALF;
/// Size of the file in bytes.
pub(super) const FILE_BYTES: u64 = (SLOTS * BLOCK_BYTES) as u64;

/// The content of a slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct StoredIdentity {
    /// Grows with every update, so that the newest slots can be recognized.
    pub(super) generation: u64,
    pub(super) identity: Identity,
    /// The newest entries of the [manifest](super::manifest), ascending. Files with higher numbers are leftovers.
    pub(super) segments: Vec<SegmentEntry>,
    pub(super) lost_tail: Option<LostTail>,
    /// The oldest segment in use. Files with lower numbers are removed or reused.
    pub(super) oldest_segment: u64,
    /// The metadata of the snapshot in use. The snapshot replaces the log up to its index.
    pub(super) snapshot: Option<SnapshotMeta>,
    /// The highest [feature level](crate::configuration::feature_level) of any data that might be in the directory.
    pub(super) level: u32,
}

impl StoredIdentity {
    /// The newest segment in use; 0 if there is none yet.
    pub(super) fn newest_segment(&self) -> u64 {
        self.segments.last().map_or(0, |entry| entry.number)
    }

    /// Whether the values are in the range that a correct node writes. Counters must be far from overflow.
    fn is_plausible(&self) -> bool {
        let snapshot_index_or_length = self.snapshot.map_or(0, |meta| meta.index.0.max(meta.length));
        let block_bytes = self.snapshot.map_or(1, |meta| meta.block);
        let is_after_first_epoch = self.identity.promised.epoch() > Epoch::ZERO;
        self.generation.max(self.newest_segment()).max(self.identity.incarnation.0).max(snapshot_index_or_length)
            < u64::MAX / 2
            && is_after_first_epoch == self.identity.entered.is_some()
            && (1..=self.newest_segment().max(1)).contains(&self.oldest_segment)
            && (1..=SNAPSHOT_BLOCK_MAX).contains(&block_bytes)
    }
}

/// The operation that creates the identity file of a new directory. For a cluster restored from a backup, `snapshot`
/// holds the backup's state and must be durable.
pub(super) fn create(identity: Identity, snapshot: Option<SnapshotMeta>) -> DiskAction {
    let slot = block::encode(
        MAGIC,
        &StoredIdentity {
            generation: 1,
            identity,
            segments: Vec::new(),
            lost_tail: None,
            oldest_segment: 1,
            snapshot,
            level: FIRST_FEATURE_LEVEL,
        },
    );
    DiskAction::Create { file: FileId::Identity, size: FILE_BYTES, head: Bytes::from(slot.repeat(SLOTS)) }
}

/// Opens the identity file. `genesis` is the hash of the cluster's first configuration. Fails if the file belongs to
/// another node or configuration, or if the data directory is sealed. Also returns the write that must be durable
/// before the first update.
pub(super) fn open(
    node: NodeId,
    genesis: u64,
    files: &[(FileId, u64)],
    disk: &mut dyn ReadDisk,
) -> Result<(IdentityFile, DiskAction), JournalError> {
    if files.is_empty() {
        return Err(JournalError::NotFormatted);
    }
    if !files.iter().any(|(file, _)| *file == FileId::Identity) {
        return Err(JournalError::IdentityMissing);
    }
    let image = read(disk).map_err(JournalError::IdentityReadFailed)?;
    if seal::is_sealed(&image) {
        return Err(JournalError::Sealed);
    }
    let file = choose_valid_state(&image)?;
    let stored_identity = &file.stored.identity;
    if stored_identity.node != node {
        return Err(JournalError::ForeignNode { found: stored_identity.node, wanted: node });
    }
    if !stored_identity.has_genesis(genesis) {
        return Err(JournalError::ForeignGenesis { found: stored_identity.genesis, wanted: genesis });
    }

    let restoration = restore_second_half(&image, &file.stored);
    Ok((file, restoration))
}

/// The write that makes the three slots of the second half equal and durable. If two of these slots agree, they are
/// rewritten with the same bytes. Otherwise an update was interrupted in the second half, so `current` is durable in
/// the first half, and is written instead.
fn restore_second_half(image: &[u8], current: &StoredIdentity) -> DiskAction {
    let second_half = choose_valid_state(image.get(SLOTS_PER_HALF * BLOCK_BYTES..).unwrap_or_default());
    write_half(true, &block::encode(MAGIC, second_half.as_ref().map_or(current, |half| &half.stored)).into())
}

/// Reads the file. An unreadable slot counts as blank, unless all slots are unreadable.
pub(super) fn read(disk: &mut dyn ReadDisk) -> Result<Vec<u8>, DiskError> {
    let whole_file = disk.read(FileId::Identity, 0, FILE_BYTES as usize);
    let mut error = match whole_file {
        Ok(image) => return Ok(image),
        Err(error) => Some(error),
    };
    let mut image = Vec::with_capacity(FILE_BYTES as usize);
    for slot in 0..SLOTS {
        if let Ok(bytes) = disk.read(FileId::Identity, (slot * BLOCK_BYTES) as u64, BLOCK_BYTES) {
            image.extend_from_slice(&bytes);
            error = None;
        }
        image.resize((slot + 1) * BLOCK_BYTES, 0);
    }
    error.map_or(Ok(image), Err)
}

/// The identity that a node would open with, given the content of the file.
pub fn identity_of(image: &[u8]) -> Result<Identity, JournalError> {
    choose_valid_state(image).map(|file| file.stored.identity)
}

/// Whether an identity file was left by an interrupted attempt to format the directory. Such a file is empty, or all
/// zeros, or truncated with no two slots that agree.
pub fn is_unfinished(image: &[u8]) -> bool {
    let has_magic = image.iter().zip(MAGIC).all(|(byte, expected)| *byte == expected);
    let is_truncated = (image.len() as u64) < FILE_BYTES && has_magic;
    image.iter().all(|byte| *byte == 0) || is_truncated && choose_valid_state(image).is_err()
}

/// The positions of the corrupt slots of an identity file: those that equal no other slot. If they all lie in the same
/// half of the file, an interrupted update could be the cause, so no slot is reported.
pub fn corrupted_slots(image: &[u8]) -> Vec<usize> {
    let slots: Vec<&[u8]> = image.chunks(BLOCK_BYTES).collect();
    let is_unmatched = |slot: &usize| slots.iter().filter(|other| **other == slots[*slot]).count() == 1;
    let unmatched: Vec<usize> = (0..slots.len()).filter(is_unmatched).collect();
    let is_in_both_halves =
        unmatched.iter().any(|slot| *slot < SLOTS_PER_HALF) && unmatched.iter().any(|slot| *slot >= SLOTS_PER_HALF);
    if is_in_both_halves { unmatched } else { Vec::new() }
}

/// Whether a write to the identity file is the second half of an update.
pub(super) fn ends_update(writes: &[(u64, Bytes)]) -> bool {
    writes.iter().any(|(offset, _)| *offset >= (SLOTS_PER_HALF * BLOCK_BYTES) as u64)
}

/// The newest state on which two of the written slots agree.
pub(super) fn agreed_state(writes: &[(u64, Bytes)]) -> Option<StoredIdentity> {
    let slots = decode_slots(writes.iter().flat_map(|(_, bytes)| bytes.chunks(BLOCK_BYTES)));
    newest_agreed_state(&slots.into_iter().filter_map(plausible_state).collect::<Vec<_>>())
}

/// Decodes slots. A slot that equals the previous one, as most do, is not decoded again.
fn decode_slots<'a>(slots: impl Iterator<Item = &'a [u8]>) -> Vec<DecodedBlock<StoredIdentity>> {
    let mut blocks: Vec<DecodedBlock<StoredIdentity>> = Vec::with_capacity(SLOTS);
    let mut previous_slot: &[u8] = &[];
    for slot in slots {
        let block = match blocks.last() {
            Some(block) if core::ptr::eq(slot, previous_slot) || slot == previous_slot => block.clone(),
            _ => block::decode(MAGIC, slot),
        };
        blocks.push(block);
        previous_slot = slot;
    }
    blocks
}

/// Picks the valid state of an identity file: the newest on which two slots agree.
pub(super) fn choose_valid_state(image: &[u8]) -> Result<IdentityFile, JournalError> {
    let blocks = decode_slots(image.chunks(BLOCK_BYTES).take(SLOTS));
    let other_version = blocks
        .iter()
        .find_map(|block| if let DecodedBlock::OtherVersion(version) = block { Some(*version) } else { None });
    if let Some(version) = other_version {
        return Err(JournalError::OtherVersion { file: FileId::Identity, version });
    }
    let slots: Vec<StoredIdentity> = blocks.into_iter().filter_map(plausible_state).collect();
    let counter = slots.iter().map(|slot| slot.generation).max().unwrap_or(0);
    let stored = newest_agreed_state(&slots).ok_or(JournalError::IdentityUnreadable { readable: slots.len() })?;
    let durable = IdentityVersion::of(&stored, 0);
    Ok(IdentityFile { stored, counter, changes: 0, durable, is_dirty: false, update: None })
}

fn plausible_state(block: DecodedBlock<StoredIdentity>) -> Option<StoredIdentity> {
    if let DecodedBlock::Valid(stored) = block { Some(stored).filter(StoredIdentity::is_plausible) } else { None }
}

/// The state with the highest counter among those that occur in at least two slots.
fn newest_agreed_state(slots: &[StoredIdentity]) -> Option<StoredIdentity> {
    let paired = slots.iter().enumerate().filter(|(position, slot)| slots[..*position].contains(slot));
    paired.map(|(_, slot)| slot).max_by_key(|slot| slot.generation).cloned()
}

/// The identity in memory, and the update in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct IdentityFile {
    /// The state in memory, including changes that are not durable yet. Its counter is that of the last update started.
    pub(super) stored: StoredIdentity,
    /// The highest counter on the disk.
    counter: u64,
    /// Number of changes made in memory.
    changes: u64,
    pub(super) durable: IdentityVersion,
    /// Whether there is a change that should be written, although no ticket waits for it.
    pub(super) is_dirty: bool,
    update: Option<IdentityUpdate>,
}

/// What the journal may rely on once an update is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IdentityVersion {
    /// The number of changes that the update includes.
    changes: u64,
    pub(super) generation: u64,
    pub(super) oldest_segment: u64,
}

impl IdentityVersion {
    fn of(stored: &StoredIdentity, changes: u64) -> Self {
        Self { changes, generation: stored.generation, oldest_segment: stored.oldest_segment }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct IdentityUpdate {
    op: OpId,
    /// When the write of the current half was started.
    since: Time,
    version: IdentityVersion,
    /// The bytes that are written to each slot.
    slot: Bytes,
    is_second_half: bool,
}

impl IdentityFile {
    /// Registers a change that was just made, and returns its number for [`IdentityFile::is_durable`].
    pub(super) fn record_change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    /// The number of the newest change.
    pub(super) fn newest_change(&self) -> u64 {
        self.changes
    }

    /// Whether change number `change` is durable, so that the node may act on it.
    pub(super) fn is_durable(&self, change: u64) -> bool {
        self.durable.changes >= change
    }

    /// Whether an update should start: there are new changes, and no update is in progress.
    pub(super) fn wants_update(&self) -> bool {
        self.update.is_none() && (self.changes > self.durable.changes || self.is_dirty)
    }

    /// When the write in progress was started.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.update.as_ref().map(|update| update.since)
    }

    /// Starts an update with every change made so far.
    pub(super) fn start(&mut self, now: Time, op: OpId, out: &mut Vec<Output>) {
        assert!(self.update.is_none(), "one identity update at a time");
        self.is_dirty = false;
        self.counter += 1;
        self.stored.generation = self.counter;
        let slot = block::encode(MAGIC, &self.stored);
        let version = IdentityVersion::of(&self.stored, self.changes);
        let update = IdentityUpdate { op, since: now, version, slot: slot.into(), is_second_half: false };
        out.push(update.write());
        self.update = Some(update);
    }

    /// Whether `op` is the write in progress.
    pub(super) fn awaits(&self, op: OpId) -> bool {
        self.update.as_ref().is_some_and(|update| update.op == op)
    }

    /// Handles the completion of a write: starts the second half as operation `next`, or ends the update.
    pub(super) fn advance(&mut self, now: Time, next: OpId, out: &mut Vec<Output>) {
        let mut update = self.update.take().expect("an identity update is under way");
        if update.is_second_half {
            self.durable = update.version;
        } else {
            update.op = next;
            update.since = now;
            update.is_second_half = true;
            out.push(update.write());
            self.update = Some(update);
        }
    }
}

impl IdentityUpdate {
    fn write(&self) -> Output {
        Output::Disk { op: self.op, action: write_half(self.is_second_half, &self.slot) }
    }
}

fn write_half(is_second: bool, bytes: &Bytes) -> DiskAction {
    let first = if is_second { SLOTS_PER_HALF } else { 0 };
    let writes = (first..first + SLOTS_PER_HALF).map(|slot| ((slot * BLOCK_BYTES) as u64, bytes.clone())).collect();
    DiskAction::Write { file: FileId::Identity, writes }
}
