//! An in-memory disk that performs every operation instantly. It is meant for examples, benchmarks, and the tests of
//! programs that embed Ios. It injects no faults; the simulator has its own disk.

use crate::interface::{DiskAction, DiskError, DiskResult, FileId, ReadDisk};
use alloc::{collections::BTreeMap, vec, vec::Vec};

/// A disk whose operations take no time.
pub trait InstantDisk: ReadDisk + Default {
    fn perform(&mut self, action: &DiskAction) -> DiskResult;
}

impl InstantDisk for RamDisk {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        RamDisk::perform(self, action)
    }
}

/// An in-memory disk that stores the content of each file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RamDisk {
    files: BTreeMap<FileId, Vec<u8>>,
}

impl RamDisk {
    /// Performs an action. Writing to a file that does not exist fails, as on a real disk.
    pub fn perform(&mut self, action: &DiskAction) -> DiskResult {
        match action {
            DiskAction::Create { file, size, head } => {
                let mut content = vec![0; *size as usize];
                content[..head.len()].copy_from_slice(head);
                self.files.insert(*file, content);
            }
            DiskAction::Reuse { file, old, head } => {
                let Some(mut content) = self.files.remove(old) else { return DiskResult::Failed(DiskError::Io) };
                content[..head.len()].copy_from_slice(head);
                self.files.insert(*file, content);
            }
            DiskAction::Write { file, writes } => {
                let Some(content) = self.files.get_mut(file) else { return DiskResult::Failed(DiskError::Io) };
                for (offset, bytes) in writes {
                    let start = *offset as usize;
                    let end = *offset as usize + bytes.len();
                    if end > content.len() {
                        content.resize(end, 0);
                    }
                    content[start..end].copy_from_slice(bytes);
                }
            }
            DiskAction::Remove { file } => {
                self.files.remove(file);
            }
            DiskAction::Read { file, offset, length, .. } => {
                return match self.read(*file, *offset, *length as usize) {
                    Ok(bytes) => DiskResult::Read(bytes.into()),
                    Err(error) => DiskResult::Failed(error),
                };
            }
        }
        DiskResult::Done
    }
}

impl ReadDisk for RamDisk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        Ok(self.files.iter().map(|(file, content)| (*file, content.len() as u64)).collect())
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let content = self.files.get(&file).ok_or(DiskError::Io)?;
        let start = (offset as usize).min(content.len());
        let end = start.saturating_add(length).min(content.len());
        Ok(content[start..end].to_vec())
    }
}
