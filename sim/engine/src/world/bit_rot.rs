//! Bit rot: corrupts bytes on a disk. The fault budget (`fault_budget/`) allows only corruption that the protocol
//! promises to survive. This module also tells the ghost, the simulator's record of the truth, what each disk holds
//! durably.

use super::{
    World,
    disk::SECTOR_BYTES,
    fault_budget::{BitRotTarget, SNAPSHOT_BIT_ROT_BYTES, SNAPSHOT_HEADER_BYTES},
    trace_event::FaultText,
};
use crate::{
    choice::Stream,
    coverage::sometimes,
    oracle::Oracle,
    oracles::Kind,
    outcome::Counter,
    scenario::{
        argument::Keyword,
        faults::{BitRotPart, Corruption},
    },
};
use iosdb_core::{DiskAction, FileId, NodeId, ReadDisk, Timer, journal::Fact};

impl World {
    /// Corrupts durable bytes of a node's disk, if the fault budget allows. Returns whether anything was corrupted.
    pub(super) fn inject_bit_rot(
        &mut self,
        id: NodeId,
        part: BitRotPart,
        index: Option<u64>,
        corruption: Corruption,
    ) -> bool {
        let (record, file, (offset, length)) =
            match self.budget.choose_bit_rot_target(self.choose, id, part, index, corruption) {
                BitRotTarget::Nothing => return false,
                BitRotTarget::Forbidden => {
                    self.outcome.counters.count(Counter::BitRotOverBudget);
                    return false;
                }
                BitRotTarget::Bytes(record, file, extent) => (record, file, extent),
                BitRotTarget::Segment(file) => {
                    (None, file, (0, self.processes[usize::from(id.0)].disk.durable_length(file)))
                }
                BitRotTarget::Snapshot(file) => (None, file, self.choose_snapshot_extent(id, file)),
            };
        let (offset, length) =
            if corruption == Corruption::Unreadable { align_to_sectors(offset, length) } else { (offset, length) };
        if !self.corrupt_extent(id, part, file, (offset, length), corruption) {
            return false;
        }
        if corruption == Corruption::Bit && self.budget.record_bit_flip(id, (file, offset, length)) {
            self.ghost().on_disk_made_readable();
        }
        sometimes!(self.outcome, NewestRecordCorrupted, self.budget.is_newest_sealed_eagerly(id, record));
        sometimes!(self.outcome, UnsealedRecordCorrupted, self.budget.relies_on_parity(id, record));
        self.emit(Kind::DiskCorrupted(id));
        self.budget.record_bit_rot(id, record, part, (file, offset, length));
        sometimes!(self.outcome, ReliesOnRepairedCopy, self.budget.relies_on_repairs());
        self.trace_member_fault(id, || {
            let part = part.word();
            let corruption = corruption.word();
            FaultText {
                label: "rots",
                trace: format!("{file} rots: {part} {corruption}"),
                explanation: format!("Bit rot corrupts the {file} of {id} (part: {part}, kind: {corruption})."),
            }
        });
        self.outcome.counters.count(match part {
            BitRotPart::Body => Counter::BitRotInBody,
            BitRotPart::Slot => Counter::BitRotInSlot,
            BitRotPart::Identity => Counter::BitRotInIdentity,
            BitRotPart::Snapshot => Counter::BitRotInSnapshot,
            BitRotPart::Segment => Counter::BitRotInSegment,
        });
        true
    }

    /// Chooses the offset and the length of the bytes to corrupt in a snapshot.
    fn choose_snapshot_extent(&self, id: NodeId, file: FileId) -> (u64, u64) {
        let length = self.processes[usize::from(id.0)].disk.durable_length(file).saturating_sub(SNAPSHOT_HEADER_BYTES);
        let hits_header = self.choose.chance(250_000, Stream::BitRot, &[u64::from(id.0), length, 1]);
        if hits_header && self.scenario.workload.varies_arguments {
            return (0, SNAPSHOT_BIT_ROT_BYTES);
        }
        let position = self.choose.between(0, length.saturating_sub(1), Stream::BitRot, &[u64::from(id.0), length]);
        (SNAPSHOT_HEADER_BYTES + position, SNAPSHOT_BIT_ROT_BYTES.min(length - position.min(length)))
    }

    /// Makes all bytes of a node's disk readable, if the fault budget allows. Returns whether any were unreadable.
    pub(super) fn make_readable(&mut self, id: NodeId) -> bool {
        if !self.budget.may_make_readable(id) || !self.processes[usize::from(id.0)].disk.make_readable() {
            return false;
        }
        self.emit(Kind::DiskCorrupted(id));
        self.budget.mark_corrupted(id);
        self.ghost().on_disk_made_readable();
        self.outcome.counters.count(Counter::DisksMadeReadable);
        self.trace_member_fault(id, || FaultText {
            label: "readable again",
            trace: "disk is readable again".into(),
            explanation: format!("The unreadable bytes of {id} are readable again."),
        });
        true
    }

    /// Corrupts `extent`, an offset and a length in `file`. Returns whether that changed anything.
    fn corrupt_extent(
        &mut self,
        id: NodeId,
        part: BitRotPart,
        file: FileId,
        extent: (u64, u64),
        corruption: Corruption,
    ) -> bool {
        let choose = self.choose;
        let (offset, length) = extent;
        let is_down = !self.processes[usize::from(id.0)].is_running();
        let disk = &mut self.processes[usize::from(id.0)].disk;
        let mut bytes = disk.read_durable(file, offset, length as usize);
        let random_bits = |position: u64| choose.u64(Stream::BitRot, &[u64::from(id.0), offset, length, position]);
        match corruption {
            Corruption::Bit => flip_bit(&mut bytes, random_bits(0)),
            Corruption::Zero => bytes.fill(0),
            Corruption::RandomBytes => {
                for (position, chunk) in bytes.chunks_mut(8).enumerate() {
                    // Never all zeros, because that is a separate kind of corruption.
                    let noise = (random_bits(position as u64 + 1) | 1).to_le_bytes();
                    chunk.copy_from_slice(&noise[..chunk.len()]);
                }
            }
            Corruption::OlderVersion => bytes = disk.read_earlier_version(file, offset, bytes.len()),
            Corruption::Misdirected if part == BitRotPart::Segment => {
                let files = disk.files().expect("a simulated directory can be listed");
                let (source_file, _) = files[random_bits(0) as usize % files.len()];
                let length = bytes.len();
                bytes = disk.read_durable(source_file, 0, length);
                bytes.resize(length, 0);
            }
            Corruption::Misdirected => {
                let Some((source_offset, source_length)) =
                    self.budget.misdirection_source(choose, id, part, file, extent)
                else {
                    return false;
                };
                let source_bytes = disk.read_durable(file, source_offset, source_length.min(length) as usize);
                bytes[..source_bytes.len()].copy_from_slice(&source_bytes);
            }
            Corruption::Unreadable => return disk.make_unreadable(file, offset, length),
            Corruption::Missing => return is_down && disk.delete(file),
        }
        disk.corrupt(file, offset, &bytes)
    }

    /// Tells the ghost which facts, such as an accepted batch, a completed disk operation has made durable. Returns
    /// whether any of these facts is a log record.
    pub(super) fn on_durable(&mut self, id: NodeId, action: &DiskAction) -> bool {
        let now = self.now();
        match action {
            DiskAction::Remove { file: FileId::Segment(_) } => self.outcome.counters.count(Counter::SegmentsRemoved),
            DiskAction::Reuse { .. } => self.outcome.counters.count(Counter::SegmentsReused),
            _ => {}
        }
        // Check directly that the node does not discard a file that it still needs. A crash would reveal that mistake
        // only until the next write of the identity file, and few runs have a crash in that short interval.
        if let DiskAction::Remove { file } | DiskAction::Reuse { old: file, .. } = action
            && let Some(index) = self.budget.needed_index_in(id, *file)
        {
            let text = format!("{id} gives up {file} before a durable snapshot covers index {index}");
            self.report_violation(Oracle::Durability, text);
        }
        let facts = self.budget.record_durable(id, action);
        if self.is_traced() {
            self.trace_durable(id, &facts);
        }
        self.emit(Kind::Durable { id, facts: &facts });
        let is_record =
            |fact: &Fact| matches!(fact, Fact::Accepted { .. } | Fact::Committed { .. } | Fact::CommitIndex { .. });
        let has_records = facts.iter().any(is_record);
        for fact in facts {
            self.cover_durable(id, &fact);
            let was_chosen = self.is_traced() && self.is_chosen(id, &fact);
            self.tell_ghost(id, |ghost, member| ghost.on_durable(now, member, &fact));
            if self.is_traced() && !was_chosen && self.is_chosen(id, &fact) {
                self.trace_chosen(&fact);
            }
        }
        has_records
    }

    /// Called when a node with a corrupted disk has finished a group commit. If the node reports that its log and state
    /// are complete, the fault budget counts its disk as clean again. The repairs are durable by then, because a group
    /// commit writes all waiting records and no other disk operation is pending.
    ///
    /// A disk still counts as corrupted while it has unsynced writes of an earlier process. Those writes may hold the
    /// only intact copies of some records. The repair would then rely on data that a power loss can remove.
    pub(super) fn observe_repair(&mut self, id: NodeId) {
        let process = &self.processes[usize::from(id.0)];
        let has_work_left = process.paused
            || process.disk.has_unsynced_writes()
            || process.disk.in_flight().next().is_some()
            || matches!(process.deadline, Some((_, Timer::EndOfIteration)));
        let Some(node) = process.node.as_ref().filter(|node| !has_work_left && !node.lacks_snapshot()) else { return };
        let status = node.status();
        if status.unreadable_entries == 0 && !status.log_incomplete && status.applied == status.commit_index {
            self.budget.record_repair(id);
        }
    }
}

/// The range of whole sectors that contains these bytes.
fn align_to_sectors(offset: u64, length: u64) -> (u64, u64) {
    let from = offset / SECTOR_BYTES * SECTOR_BYTES;
    (from, (offset + length).next_multiple_of(SECTOR_BYTES) - from)
}

fn flip_bit(bytes: &mut [u8], bits: u64) {
    let bit = bits % (bytes.len() as u64 * 8).max(1);
    if let Some(byte) = bytes.get_mut((bit / 8) as usize) {
        *byte ^= 1 << (bit % 8);
    }
}
