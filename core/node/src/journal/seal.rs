//! The seal of a data directory: a mark that prevents its member from ever voting again. It is unrelated to the seal of
//! a group commit.
//!
//! A cluster that has lost its quorum permanently is rebuilt from the surviving data directories ([`crate::recover`]).
//! If their members could vote afterwards, the old cluster might keep running beside the new one. So the identity file
//! is replaced by a sealed one, which every version of Ios refuses to open. Its slots have another magic number. One
//! operation replaces the file, so sealing is atomic. A seal is permanent.

use super::{
    JournalError,
    block::BLOCK_BYTES,
    identity::{self, FILE_BYTES, choose_valid_state},
};
use crate::interface::{DiskAction, DiskError, FileId, ReadDisk};
use alloc::vec::Vec;

const MAGIC: [u8; 4] = *b"ioSl";

/// Returns the operation that seals a data directory, or `None` if it is sealed already. Its member must be down.
pub fn seal(disk: &mut dyn ReadDisk) -> Result<Option<DiskAction>, JournalError> {
    let exists = disk.files().map_err(JournalError::ListFailed)?.iter().any(|(file, _)| *file == FileId::Identity);
    let mut image = if exists { identity::read(disk).map_err(JournalError::IdentityReadFailed)? } else { Vec::new() };
    if is_sealed(&image) {
        return Ok(None);
    }
    image.resize(FILE_BYTES as usize, 0);
    match choose_valid_state(&image) {
        Ok(_) => replace_magic(&mut image, identity::MAGIC, MAGIC),
        Err(error) if error.is_identity_lost() => image[..MAGIC.len()].copy_from_slice(&MAGIC),
        Err(error) => return Err(error),
    }
    Ok(Some(DiskAction::Create { file: FileId::Identity, size: image.len() as u64, head: image.into() }))
}

/// Whether this is the content of a sealed identity file.
pub(super) fn is_sealed(image: &[u8]) -> bool {
    image.chunks(BLOCK_BYTES).any(|slot| slot.starts_with(&MAGIC))
}

fn replace_magic(image: &mut [u8], old: [u8; 4], new: [u8; 4]) {
    for slot in image.chunks_mut(BLOCK_BYTES).filter(|slot| slot.starts_with(&old)) {
        slot[..4].copy_from_slice(&new);
    }
}

/// Reads a disk as it was before it was sealed. A disk without a seal is read unchanged.
pub struct UnsealedDisk<'d> {
    disk: &'d mut dyn ReadDisk,
    /// The identity file with the seal removed; `None` if the disk is not sealed.
    identity: Option<Vec<u8>>,
}

impl<'d> UnsealedDisk<'d> {
    pub fn new(disk: &'d mut dyn ReadDisk) -> Self {
        let mut identity = identity::read(disk).ok().filter(|image| is_sealed(image));
        if let Some(image) = &mut identity {
            replace_magic(image, MAGIC, identity::MAGIC);
        }
        Self { disk, identity }
    }

    /// Reads `disk` with another identity file.
    pub(super) fn with_identity(disk: &'d mut dyn ReadDisk, image: Vec<u8>) -> Self {
        Self { disk, identity: Some(image) }
    }

    pub fn is_sealed(&self) -> bool {
        self.identity.is_some()
    }
}

impl ReadDisk for UnsealedDisk<'_> {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        let mut files = self.disk.files()?;
        if self.identity.is_some() {
            files.retain(|(file, _)| *file != FileId::Identity);
            files.insert(0, (FileId::Identity, FILE_BYTES));
        }
        Ok(files)
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        match &self.identity {
            Some(image) if file == FileId::Identity => {
                let start = usize::try_from(offset).unwrap_or(usize::MAX).min(image.len());
                Ok(image[start..start.saturating_add(length).min(image.len())].to_vec())
            }
            _ => self.disk.read(file, offset, length),
        }
    }
}
