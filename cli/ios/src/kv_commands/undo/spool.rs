//! Stores the pages of an undo plan: the first pages in memory, the rest in an unlinked temporary file.

use crate::exit::CommandError;
use bytes::Bytes;
use iosdb_store::undo::BATCH_BYTES_MAX;
use std::{fs::File, io::Write, ops::Range, os::unix::fs::FileExt};

/// A plan of up to this many bytes stays in memory, so it needs no writable temporary directory.
const MEMORY_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub struct Spool {
    /// The first pages.
    memory: Vec<u8>,
    /// The pages after those.
    file: Option<File>,
    /// The location of each page, counted from the start of the first one.
    pages: Vec<Range<usize>>,
}

impl Spool {
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.pages.last().map_or(0, |page| page.end)
    }

    pub fn push(&mut self, page: &[u8]) -> Result<(), CommandError> {
        let start = self.len();
        let end = start + page.len();
        if end <= MEMORY_BYTES_MAX {
            // If the previous page is smaller than a full batch of undo steps, the new page is appended to it. This
            // way, a small undo is applied as one atomic batch.
            let short_page = self.pages.pop_if(|last| last.len() < BATCH_BYTES_MAX);
            self.pages.push(short_page.map_or(start, |page| page.start)..end);
            self.memory.extend_from_slice(page);
            return Ok(());
        }
        let to_error = |error| CommandError::system("save the plan in $TMPDIR", error);
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile().map_err(to_error)?),
        };
        self.pages.push(start..end);
        file.write_all(page).map_err(to_error)
    }

    /// Reads a page, or a part of one.
    pub fn read(&self, location: Range<usize>) -> Result<Vec<u8>, CommandError> {
        if let Some(bytes) = self.memory.get(location.clone()) {
            return Ok(bytes.to_vec());
        }
        let file = self.file.as_ref().expect("a page that is not in memory was saved");
        let offset = (location.start - self.memory.len()) as u64;
        let mut bytes = vec![0; location.len()];
        file.read_exact_at(&mut bytes, offset).map_err(|error| CommandError::system("read the plan", error))?;
        Ok(bytes)
    }

    pub fn pages(&self) -> impl Iterator<Item = Result<Bytes, CommandError>> {
        self.pages.iter().map(|page| self.read(page.clone()).map(Bytes::from))
    }
}
