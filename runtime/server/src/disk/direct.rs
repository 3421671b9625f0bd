//! Reads that bypass the page cache (`O_DIRECT`), and so test the device. They read whole blocks into aligned memory.

use crate::directory::DirectoryHandle;
use bytes::Bytes;
use iosdb_core::FileId;
use std::{fs::File, io, os::unix::fs::FileExt};

/// Alignment of offsets, lengths and memory. On a device with larger blocks, the first read fails.
const BLOCK_BYTES: usize = 4096;

#[cfg(target_os = "linux")]
fn open(directory_handle: &DirectoryHandle, id: FileId) -> io::Result<File> {
    use rustix::fs::OFlags;
    directory_handle.file(id, OFlags::RDWR | OFlags::DIRECT)
}

#[cfg(not(target_os = "linux"))]
fn open(_: &DirectoryHandle, _: FileId) -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "O_DIRECT is only used on Linux"))
}

/// Reads the first block of a file from the device, and so blocks until the device has responded.
pub(super) fn read_first_block(directory_handle: &DirectoryHandle, id: FileId) -> io::Result<()> {
    open(directory_handle, id)?.read_at(AlignedBuffer::new(BLOCK_BYTES).bytes(), 0).map(drop)
}

/// Reads without the page cache. The result is shorter than `length` only at the end of the file.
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

/// On other systems, the read may be served from the cache.
#[cfg(not(target_os = "linux"))]
pub(super) fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    read_blocks(file, offset, length)
}

fn read_blocks(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let skipped = (offset % BLOCK_BYTES as u64) as usize;
    let start = offset - skipped as u64;
    let end = skipped + length;
    let mut buffer = AlignedBuffer::new(end.next_multiple_of(BLOCK_BYTES));
    let mut filled = 0;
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
