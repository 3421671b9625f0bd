//! Direct I/O, which bypasses the page cache (`O_DIRECT`): writes whole blocks from aligned memory.
//!
//! The journal appends records where the previous ones ended, usually in mid-block. So each group commit rewrites
//! the last block of the previous group commit. This module keeps that block's content in memory.
//!
//! *Why rewriting a block damages no durable record.* A crash may leave any part of a write undone. But a rewritten
//! block contains every earlier byte unchanged. So the old bytes survive a torn rewrite, whether it is torn between
//! sectors or within one. Only new records can be torn, and those were not acknowledged.
//!
//! One risk remains: if power fails while a disk rewrites a sector, the sector may become unreadable, together with the
//! old records in it. Recovery recognizes a damaged record by its id slot, which is a second copy of the record's
//! header, and repairs the record from peers. But the newest records have no id slots yet, so recovery mistakes their
//! damage for a torn write. The setting `seal = "eager"` prevents this mistake: it makes a record's id slot durable
//! before the record is acknowledged. Writes through the page cache have the same risk, because they rewrite whole
//! pages.

use crate::directory::Folder;
use bytes::Bytes;
use iosdb_core::FileId;
use std::{fs::File, io, os::unix::fs::FileExt};

/// Alignment of offsets, lengths and memory. A device with larger blocks refuses the first read.
const BLOCK_BYTES: usize = 4096;
/// Maximum bytes written with one system call.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// Number of partly filled blocks kept in memory. A journal file needs two: the block in which its records end, and the
/// block in which its id slots end.
const PARTIAL_BLOCKS_MAX: usize = 2;

/// A file written in whole blocks.
#[derive(Debug)]
pub(super) struct DirectFile {
    file: File,
    /// The file's length when it was opened, rounded down to whole blocks. Data beyond this length is written through
    /// the page cache instead.
    length: u64,
    buffer: AlignedBuffer,
    /// Offset and content of the partly filled blocks at the ends of the most recent writes, newest last.
    partial_blocks: Vec<(u64, [u8; BLOCK_BYTES])>,
}

impl DirectFile {
    /// Opens a file. Fails if the system or the device does not support `O_DIRECT`.
    pub(super) fn open(folder: &Folder, id: FileId) -> io::Result<Self> {
        let file = open(folder, id)?;
        let length = file.metadata()?.len();
        let mut buffer = AlignedBuffer::new(WRITE_BYTES_MAX);
        // Some devices report unsupported alignment only on the first read or write.
        file.read_at(&mut buffer.bytes()[..BLOCK_BYTES], 0)?;
        Ok(Self { file, length: length - length % BLOCK_BYTES as u64, buffer, partial_blocks: Vec::new() })
    }

    /// Whether all writes lie within the file's whole blocks.
    pub(super) fn has_room_for(&self, writes: &[(u64, Bytes)]) -> bool {
        writes.iter().all(|write| end(write) <= self.length)
    }

    /// Drops the kept partial blocks. Call this before a write through the page cache, because that write may change
    /// those blocks in the file.
    pub(super) fn evict(&mut self) {
        self.partial_blocks.clear();
    }

    /// Performs `run`, a list of writes in which each write begins where the previous one ends. `buffered` is the same
    /// file, opened without `O_DIRECT`. It is used to read the rest of a block that the run covers only in part. That
    /// block is usually in the page cache, because a new file is first filled with zeros, and an old file is read
    /// before it is reused.
    pub(super) fn write_run(&mut self, buffered: &File, run: &[(u64, Bytes)]) -> io::Result<()> {
        let (begin, end) = (run[0].0, end(&run[run.len() - 1]));
        let (first_block, last_block) = (begin - begin % BLOCK_BYTES as u64, end - end % BLOCK_BYTES as u64);
        let head = if begin > first_block { self.read_block(buffered, first_block)? } else { [0; BLOCK_BYTES] };
        let mut tail = if end > last_block { self.read_block(buffered, last_block)? } else { [0; BLOCK_BYTES] };
        self.partial_blocks.retain(|(at, _)| !(first_block..=last_block).contains(at));

        let image = self.buffer.bytes();
        let (mut at, mut filled) = (first_block, (begin - first_block) as usize);
        image[..filled].copy_from_slice(&head[..filled]);
        for (_, bytes) in run {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let (fitting, overflow) = rest.split_at(rest.len().min(WRITE_BYTES_MAX - filled));
                image[filled..filled + fitting.len()].copy_from_slice(fitting);
                (filled, rest) = (filled + fitting.len(), overflow);
                if filled == WRITE_BYTES_MAX {
                    self.file.write_all_at(image, at)?;
                    (at, filled) = (at + WRITE_BYTES_MAX as u64, 0);
                }
            }
        }
        if end > last_block {
            let (tail_start, used_in_block) = ((last_block - at) as usize, (end - last_block) as usize);
            image[filled..tail_start + BLOCK_BYTES].copy_from_slice(&tail[used_in_block..]);
            tail.copy_from_slice(&image[tail_start..tail_start + BLOCK_BYTES]);
            self.partial_blocks.push((last_block, tail));
            filled = tail_start + BLOCK_BYTES;
        }
        if self.partial_blocks.len() > PARTIAL_BLOCKS_MAX {
            self.partial_blocks.remove(0);
        }
        self.file.write_all_at(&image[..filled], at)
    }

    /// Reads a block from the kept partial blocks, or else through the page cache.
    fn read_block(&self, buffered: &File, at: u64) -> io::Result<[u8; BLOCK_BYTES]> {
        if let Some((_, block)) = self.partial_blocks.iter().find(|(offset, _)| *offset == at) {
            return Ok(*block);
        }
        let mut block = [0; BLOCK_BYTES];
        buffered.read_exact_at(&mut block, at)?;
        Ok(block)
    }
}

fn end((offset, bytes): &(u64, Bytes)) -> u64 {
    offset + bytes.len() as u64
}

#[cfg(target_os = "linux")]
fn open(folder: &Folder, id: FileId) -> io::Result<File> {
    use rustix::fs::OFlags;
    folder.file(id, OFlags::RDWR | OFlags::DIRECT)
}

#[cfg(not(target_os = "linux"))]
fn open(_: &Folder, _: FileId) -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "O_DIRECT is only used on Linux"))
}

/// Waits until the device has answered a read.
pub(super) fn read_first_block(folder: &Folder, id: FileId) -> io::Result<()> {
    open(folder, id)?.read_at(AlignedBuffer::new(BLOCK_BYTES).bytes(), 0).map(drop)
}

/// Reads past the page cache. The result is shorter than `length` only at the end of the file.
#[cfg(target_os = "linux")]
pub(super) fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
    match fcntl_setfl(file, OFlags::DIRECT).map_err(io::Error::from).and_then(|()| read_blocks(file, offset, length)) {
        // The file system has no direct I/O, or has larger blocks. Dropping the cached pages has the same effect.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            fcntl_setfl(file, OFlags::empty())?;
            fadvise(file, 0, None, Advice::DontNeed)?;
            read_blocks(file, offset, length)
        }
        result => result,
    }
}

/// Other systems may answer from their cache.
#[cfg(not(target_os = "linux"))]
pub(super) fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    read_blocks(file, offset, length)
}

fn read_blocks(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let skipped = (offset % BLOCK_BYTES as u64) as usize;
    let (start, end) = (offset - skipped as u64, skipped + length);
    let (mut buffer, mut filled) = (AlignedBuffer::new(end.next_multiple_of(BLOCK_BYTES)), 0);
    while filled < end {
        match file.read_at(&mut buffer.bytes()[filled..], start + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Bytes::from(buffer.memory).slice(buffer.padding + skipped..buffer.padding + filled.clamp(skipped, end)))
}

/// Memory aligned to [`BLOCK_BYTES`].
#[derive(Debug)]
struct AlignedBuffer {
    memory: Vec<u8>,
    padding: usize,
    length: usize,
}

impl AlignedBuffer {
    fn new(length: usize) -> Self {
        let memory = vec![0; length + BLOCK_BYTES];
        let address = memory.as_ptr().addr();
        Self { padding: address.next_multiple_of(BLOCK_BYTES) - address, memory, length }
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.padding..self.padding + self.length]
    }
}
