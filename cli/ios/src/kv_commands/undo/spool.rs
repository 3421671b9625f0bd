//! Stores the pages of an undo plan: the first pages in memory, the rest in an unlinked temporary file.

use crate::exit::CommandError;
use bytes::Bytes;
use iosdb_store::undo::BATCH_BYTES_MAX;
use std::{fs::File, io::Write, os::unix::fs::FileExt};

/// A plan of up to this many bytes stays in memory, so it needs no writable temporary directory.
const MEMORY_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub struct Spool {
    total_bytes: usize,
    memory_pages: Vec<Bytes>,
    file: Option<File>,
    /// The length of each page in the file.
    file_page_lengths: Vec<usize>,
}

impl Spool {
    pub fn is_empty(&self) -> bool {
        self.total_bytes == 0
    }

    pub fn push(&mut self, page: Bytes) -> Result<(), CommandError> {
        self.total_bytes += page.len();
        if self.total_bytes <= MEMORY_BYTES_MAX {
            // If the previous page is smaller than a full batch of undo steps, the new page is appended to it. This
            // way, a small undo is applied as one atomic batch.
            let short_page = self.memory_pages.pop_if(|last| last.len() < BATCH_BYTES_MAX).unwrap_or_default();
            self.memory_pages.push([short_page, page].concat().into());
            return Ok(());
        }
        let to_error = |error| CommandError::system("save the plan in $TMPDIR", error);
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile().map_err(to_error)?),
        };
        self.file_page_lengths.push(page.len());
        file.write_all(&page).map_err(to_error)
    }

    pub fn pages(&self) -> impl Iterator<Item = Result<Bytes, CommandError>> {
        let mut offset = 0;
        let saved = self.file_page_lengths.iter().map(move |length| {
            let file = self.file.as_ref().expect("a page was saved");
            let mut page = vec![0; *length];
            file.read_exact_at(&mut page, offset).map_err(|error| CommandError::system("read the plan", error))?;
            offset += *length as u64;
            Ok(page.into())
        });
        self.memory_pages.iter().cloned().map(Ok).chain(saved)
    }
}
