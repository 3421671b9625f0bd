//! Reads a file during recovery: in large chunks, skipping unreadable sectors.

use crate::interface::{FileId, ReadDisk};
use alloc::{vec, vec::Vec};

/// Number of bytes read at a time.
const CHUNK_BYTES: u64 = 16 << 10;
/// A failed read is split and retried, down to ranges of this many bytes.
const SECTOR_BYTES: u64 = 512;
/// Number of chunks kept in memory. Recovery alternates between two parts of a [segment](super::segment), its id table
/// and its data area, and a record may span two chunks.
const CACHED_CHUNKS: usize = 3;

/// A reader for one file of known length. It caches the chunks that it has read last.
pub(super) struct FileReader<'a> {
    disk: &'a mut dyn ReadDisk,
    file: FileId,
    length: u64,
    chunks: Vec<Chunk>,
    has_read_errors: bool,
}

struct Chunk {
    start: u64,
    bytes: Vec<u8>,
    /// Unreadable ranges, as start and end offsets in the file. They are filled with zeros in `bytes`.
    unreadable_ranges: Vec<(u64, u64)>,
}

/// The first offset of one of `magics` in `bytes`, among the offsets that are multiples of eight. Zeros are skipped
/// quickly, because a new file is mostly zeros.
fn find_in(bytes: &[u8], magics: [[u8; 4]; 2]) -> Option<usize> {
    const BLANK: [u8; 256] = [0; 256];
    let is_magic = |word: &[u8; 8]| word[..4] == magics[0] || word[..4] == magics[1];
    let find_in_chunk = |chunk: &[u8]| chunk.as_chunks().0.iter().position(is_magic);
    let mut chunks = bytes.chunks(BLANK.len()).enumerate().filter(|(_, chunk)| **chunk != BLANK[..chunk.len()]);
    chunks.find_map(|(chunk_number, chunk)| Some(chunk_number * BLANK.len() + find_in_chunk(chunk)? * 8))
}

impl<'a> FileReader<'a> {
    pub(super) fn new(disk: &'a mut dyn ReadDisk, file: FileId, length: u64) -> Self {
        Self { disk, file, length, chunks: Vec::with_capacity(CACHED_CHUNKS), has_read_errors: false }
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn has_read_errors(&self) -> bool {
        self.has_read_errors
    }

    /// Reads `length` bytes at `offset`, replacing the content of `into`. Returns false if any byte is unreadable.
    pub(super) fn read(&mut self, offset: u64, length: u64, into: &mut Vec<u8>) -> bool {
        into.clear();
        let Some(end) = offset.checked_add(length).filter(|end| *end <= self.length) else { return false };
        into.reserve(length as usize);
        let mut at = offset;
        while at < end {
            let chunk = self.chunk(at);
            let stop = end.min(chunk.start + chunk.bytes.len() as u64);
            if stop <= at || chunk.unreadable_ranges.iter().any(|(from, to)| *from < stop && at < *to) {
                return false;
            }
            into.extend_from_slice(&chunk.bytes[(at - chunk.start) as usize..(stop - chunk.start) as usize]);
            at = stop;
        }
        true
    }

    /// Finds the first occurrence of one of `magics` at or after `from` whose offset is a multiple of eight. Unreadable
    /// ranges are skipped.
    pub(super) fn find(&mut self, magics: [[u8; 4]; 2], from: u64) -> Option<u64> {
        let mut at = from.next_multiple_of(8);
        while at < self.length {
            let chunk = self.chunk(at);
            let bytes = &chunk.bytes[((at - chunk.start) as usize).min(chunk.bytes.len())..];
            match find_in(bytes, magics) {
                Some(position) => return Some(at + position as u64),
                None => at = chunk.start + CHUNK_BYTES,
            }
        }
        None
    }

    /// The chunk that contains offset `at`, from the cache or from the disk.
    fn chunk(&mut self, at: u64) -> &Chunk {
        let start = at - at % CHUNK_BYTES;
        if let Some(position) = self.chunks.iter().position(|chunk| chunk.start == start) {
            // The most recently used chunk is the last.
            self.chunks[position..].rotate_left(1);
        } else {
            if self.chunks.len() == CACHED_CHUNKS {
                self.chunks.remove(0);
            }
            let chunk = self.load(start);
            self.chunks.push(chunk);
        }
        self.chunks.last().expect("just pushed")
    }

    /// Reads the chunk at `start`. After a read error, bisects the range to find out which sectors are unreadable.
    fn load(&mut self, start: u64) -> Chunk {
        let length = CHUNK_BYTES.min(self.length - start);
        if let Ok(bytes) = self.disk.read(self.file, start, length as usize) {
            return Chunk { start, bytes, unreadable_ranges: Vec::new() };
        }
        self.has_read_errors = true;
        let mut chunk = Chunk { start, bytes: vec![0; length as usize], unreadable_ranges: Vec::new() };
        let mut pending = vec![(start, start + length)];
        while let Some((from, to)) = pending.pop() {
            match self.disk.read(self.file, from, (to - from) as usize) {
                Ok(bytes) if bytes.len() as u64 == to - from => {
                    chunk.bytes[(from - start) as usize..(to - start) as usize].copy_from_slice(&bytes);
                }
                _ if to - from <= SECTOR_BYTES => chunk.unreadable_ranges.push((from, to)),
                _ => {
                    let middle = from + ((to - from) / 2).next_multiple_of(SECTOR_BYTES);
                    pending.extend([(from, middle), (middle, to)]);
                }
            }
        }
        chunk
    }
}
