//! A data directory in memory, and the compact format in which a fuzzer's input describes one.
//!
//! The files consist mostly of zeros. So an input does not hold the full files, but lists the steps that build them:
//!
//! ```text
//! 00  file u8  size u32                 creates or replaces a file, filled with zeros
//! 01  offset u32  length u16  bytes     writes bytes to the most recently created file
//! 02  offset u32  length u32            makes a range of that file unreadable
//! ```
//! `file` is 0 for the identity file, n for segment n, and 128 + n for snapshot n. All integers are little-endian.
//! Values out of range are clamped; an unknown step ends the list.

use iosdb_core::{DiskAction, DiskError, DiskResult, FileId, ReadDisk};
use std::{collections::BTreeMap, ops::Range};

/// Maximum size of a file in an input, in bytes.
const FILE_BYTES_MAX: usize = 128 << 10;
/// Maximum number of files in an input, to bound the cost of processing the input.
const FILES_MAX: usize = 8;
/// The encoder ends a write step if at least this many consecutive zeros follow.
const ZERO_GAP_MIN: usize = 8;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Directory {
    files: BTreeMap<FileId, File>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct File {
    bytes: Vec<u8>,
    unreadable: Vec<Range<usize>>,
}

impl Directory {
    /// Decodes an input.
    pub fn decode(input: &[u8]) -> Self {
        let mut directory = Directory::default();
        let mut steps = StepReader { rest: input };
        let mut current_file = None;
        while let Some(kind) = steps.take(1) {
            if directory.apply_step(kind[0], &mut steps, &mut current_file).is_none() {
                break;
            }
        }
        directory
    }

    fn apply_step(&mut self, kind: u8, steps: &mut StepReader<'_>, current_file: &mut Option<FileId>) -> Option<()> {
        if kind == 0 {
            let id = file_id(steps.take(1)?[0]);
            let size = steps.take_u32()?.min(FILE_BYTES_MAX);
            if self.files.len() == FILES_MAX && !self.files.contains_key(&id) {
                return None;
            }
            self.files.insert(id, File { bytes: vec![0; size], unreadable: Vec::new() });
            *current_file = Some(id);
            return Some(());
        }
        let file = self.files.get_mut(&(*current_file)?)?;
        let start = steps.take_u32()?.min(file.bytes.len());
        match kind {
            1 => {
                let length = u16::from_le_bytes(steps.take(2)?.try_into().ok()?);
                let bytes = steps.take(usize::from(length).min(steps.rest.len()))?;
                let copy_len = bytes.len().min(file.bytes.len() - start);
                file.bytes[start..start + copy_len].copy_from_slice(&bytes[..copy_len]);
            }
            2 => {
                let end = start.saturating_add(steps.take_u32()?).min(file.bytes.len());
                file.unreadable.push(start..end);
            }
            _ => return None,
        }
        Some(())
    }

    /// Encodes this directory as an input.
    pub fn encode(&self) -> Vec<u8> {
        let mut input = Vec::new();
        for (id, file) in &self.files {
            input.extend([0, file_number(*id)]);
            input.extend((file.bytes.len() as u32).to_le_bytes());
            for run in non_zero_ranges(&file.bytes) {
                input.push(1);
                input.extend((run.start as u32).to_le_bytes());
                input.extend((run.len() as u16).to_le_bytes());
                input.extend(&file.bytes[run]);
            }
            for range in &file.unreadable {
                input.push(2);
                input.extend([range.start, range.len()].map(|n| (n as u32).to_le_bytes()).concat());
            }
        }
        input
    }

    /// Performs a disk operation of a node. Writing to a sector makes it readable again, as on a real disk.
    pub fn perform(&mut self, action: &DiskAction) -> DiskResult {
        match action {
            DiskAction::Create { file, size, head } => {
                let mut bytes = vec![0; *size as usize];
                bytes[..head.len()].copy_from_slice(head);
                self.files.insert(*file, File { bytes, unreadable: Vec::new() });
            }
            DiskAction::Reuse { file, old, head } => {
                let Some(File { mut bytes, unreadable }) = self.files.remove(old) else {
                    return DiskResult::Failed(DiskError::Io);
                };
                if !unreadable.is_empty() {
                    bytes.fill(0);
                }
                bytes[..head.len()].copy_from_slice(head);
                self.files.insert(*file, File { bytes, unreadable: Vec::new() });
            }
            DiskAction::Write { file, writes } => {
                let Some(file) = self.files.get_mut(file) else { return DiskResult::Failed(DiskError::Io) };
                for (offset, bytes) in writes {
                    let range = *offset as usize..*offset as usize + bytes.len();
                    // A write beyond the end extends the file, as on a real disk.
                    file.bytes.resize(file.bytes.len().max(range.end), 0);
                    file.bytes[range.clone()].copy_from_slice(bytes);
                    file.unreadable.retain(|bad| bad.end <= range.start || range.end <= bad.start);
                }
            }
            DiskAction::Remove { file } => drop(self.files.remove(file)),
            DiskAction::Read { file, offset, length, .. } => {
                let read = self.read(*file, *offset, *length as usize);
                return read.map_or_else(DiskResult::Failed, |bytes| DiskResult::Read(bytes.into()));
            }
        }
        DiskResult::Done
    }

    /// Mutable access to the contents of every file, so that the caller can corrupt them.
    pub fn contents(&mut self) -> impl Iterator<Item = (FileId, &mut Vec<u8>)> {
        self.files.iter_mut().map(|(id, file)| (*id, &mut file.bytes))
    }

    /// Makes a range of a file unreadable.
    pub fn make_unreadable(&mut self, file: FileId, range: Range<usize>) {
        self.files.get_mut(&file).expect("a file that exists").unreadable.push(range);
    }
}

impl ReadDisk for Directory {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        Ok(self.files.iter().map(|(id, file)| (*id, file.bytes.len() as u64)).collect())
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let file = self.files.get(&file).ok_or(DiskError::Io)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(file.bytes.len());
        let end = start.saturating_add(length).min(file.bytes.len());
        if file.unreadable.iter().any(|bad| bad.start < end && start < bad.end) {
            return Err(DiskError::Io);
        }
        Ok(file.bytes[start..end].to_vec())
    }
}

/// File numbers at or above this value denote snapshots.
const FIRST_SNAPSHOT_NUMBER: u8 = 128;

fn file_id(number: u8) -> FileId {
    match number {
        0 => FileId::Identity,
        segment @ 1..FIRST_SNAPSHOT_NUMBER => FileId::Segment(u64::from(segment)),
        snapshot => FileId::Snapshot(u64::from(snapshot - FIRST_SNAPSHOT_NUMBER)),
    }
}

fn file_number(id: FileId) -> u8 {
    match id {
        FileId::Identity => 0,
        FileId::Segment(number) => u8::try_from(number).expect("samples have few segments"),
        FileId::Snapshot(index) => {
            FIRST_SNAPSHOT_NUMBER + u8::try_from(index).expect("the snapshots in samples have low indexes")
        }
    }
}

/// The ranges of non-zero bytes. Ranges separated by only a few zeros are merged.
fn non_zero_ranges(bytes: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for offset in (0..bytes.len()).filter(|offset| bytes[*offset] != 0) {
        match runs.last_mut() {
            Some(run) if offset - run.end < ZERO_GAP_MIN && offset + 1 - run.start <= usize::from(u16::MAX) => {
                run.end = offset + 1
            }
            _ => runs.push(offset..offset + 1),
        }
    }
    runs
}

/// A reader for the part of an input that is not decoded yet.
struct StepReader<'a> {
    rest: &'a [u8],
}

impl<'a> StepReader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    fn take_u32(&mut self) -> Option<usize> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn directory_encoding_round_trips() {
        let mut directory = Directory::default();
        let head = Bytes::from_static(b"head\0\0and more\0\0\0\0\0\0\0\0\0\0tail");
        directory.perform(&DiskAction::Create { file: FileId::Identity, size: 100, head });
        directory.perform(&DiskAction::Create { file: FileId::Segment(3), size: 100_000, head: Bytes::new() });
        let writes = vec![(7, Bytes::from_static(b"x")), (9_000, Bytes::from(vec![1; 70_000]))];
        assert_eq!(directory.perform(&DiskAction::Write { file: FileId::Segment(3), writes }), DiskResult::Done);
        directory.make_unreadable(FileId::Segment(3), 50..60);
        let input = directory.encode();
        assert!(input.len() < 70_200, "{}", input.len());
        assert_eq!(Directory::decode(&input), directory);
        assert_eq!(directory.read(FileId::Segment(3), 40, 20), Err(DiskError::Io));
        assert_eq!(directory.read(FileId::Segment(3), 40, 10), Ok(vec![0; 10]));
        assert_eq!(directory.read(FileId::Identity, 98, 10), Ok(vec![0; 2]));
    }

    #[test]
    fn out_of_range_steps_are_clamped() {
        let input = [&[0, 1][..], &[255; 4], &[1], &200u32.to_le_bytes(), &[255; 2], b"abc"].concat();
        let mut directory = Directory::decode(&input);
        assert_eq!(directory.files(), Ok(vec![(FileId::Segment(1), FILE_BYTES_MAX as u64)]));
        assert_eq!(directory.read(FileId::Segment(1), 199, 5), Ok(b"\0abc\0".to_vec()));
        assert_eq!(Directory::decode(&[9]), Directory::default());
        assert_eq!(Directory::decode(&[1, 0, 0, 0, 0, 1, 0, 7]), Directory::default(), "a write without a file");
    }
}
