//! Stands in for `io_uring.rs`, which is used only on Linux for x86-64 and AArch64. This version batches nothing, so
//! every connection uses ordinary system calls.

use std::{io, os::fd::BorrowedFd};

pub const BATCH_MIN: usize = usize::MAX;
pub const BATCH_MAX: usize = usize::MAX;

#[derive(Debug)]
pub struct IoBatch;

pub struct BatchRead<'b> {
    pub result: io::Result<usize>,
    pub buffer: &'b [u8],
}

impl IoBatch {
    pub fn with_min(_: usize) -> Self {
        Self
    }

    pub fn send<'p>(&mut self, _: impl ExactSizeIterator<Item = Option<(BorrowedFd<'p>, &'p [u8])>>) {}

    pub fn sent(&self, _: usize) -> Option<io::Result<usize>> {
        None
    }

    pub fn receive<'s>(&mut self, _: impl ExactSizeIterator<Item = Option<BorrowedFd<'s>>>) {}

    pub fn received(&self, _: usize) -> Option<BatchRead<'_>> {
        None
    }
}
