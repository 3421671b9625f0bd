//! File contents, stored as a map of the writes that produced them. The written bytes are shared, not copied. Bytes
//! that were never written read as zeros and cost neither memory nor time. This matters because files are created much
//! larger than their contents.

use bytes::Bytes;
use std::collections::BTreeMap;

/// The extents of a file: contiguous runs of written bytes, keyed by offset. No extent is empty, and no two overlap.
#[derive(Clone, Debug, Default)]
pub struct Extents {
    by_offset: BTreeMap<u64, Bytes>,
}

impl Extents {
    /// Writes `bytes` at `offset`, replacing the old bytes.
    pub fn write(&mut self, offset: u64, bytes: Bytes) {
        if !bytes.is_empty() {
            self.erase(offset, offset + bytes.len() as u64);
            self.by_offset.insert(offset, bytes);
        }
    }

    /// Sets the range `from..to` to zeros.
    pub fn erase(&mut self, from: u64, to: u64) {
        while let Some((start, bytes)) = self.by_offset.range(..to).next_back() {
            let end = *start + bytes.len() as u64;
            let start = *start;
            if end <= from {
                break;
            }
            let bytes = self.by_offset.remove(&start).expect("the range search has just found this extent");
            if start < from {
                self.by_offset.insert(start, bytes.slice(..(from - start) as usize));
            }
            if end > to {
                self.by_offset.insert(to, bytes.slice((to - start) as usize..));
            }
        }
    }

    /// A copy of `length` bytes starting at `offset`.
    pub fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = offset + length as u64;
        let mut copy = Vec::with_capacity(length);
        let preceding = self.by_offset.range(..offset).next_back();
        for (start, bytes) in preceding.into_iter().chain(self.by_offset.range(offset..end)) {
            let from = (*start).max(offset);
            let to = (*start + bytes.len() as u64).min(end);
            if from < to {
                copy.resize((from - offset) as usize, 0);
                copy.extend_from_slice(&bytes[(from - start) as usize..(to - start) as usize]);
            }
        }
        copy.resize(length, 0);
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the extents with a plain array for every way in which a later write can overlap, touch or miss an
    /// earlier one.
    #[test]
    fn later_writes_overwrite_earlier_ones() {
        const SIZE: usize = 7;
        let ranges = || (0..SIZE).flat_map(|from| (from..=SIZE).map(move |to| from..to));
        for (first, second, third) in ranges().flat_map(|a| {
            ranges()
                .flat_map(move |b| [(a.clone(), b.clone(), 0..0), (a.clone(), b.clone(), 2..5), (2..3, a.clone(), b)])
        }) {
            let mut extents = Extents::default();
            let mut plain = [0; SIZE];
            for (value, range) in [first, second, third].into_iter().enumerate() {
                let bytes = vec![value as u8 + 1; range.len()];
                plain[range.clone()].copy_from_slice(&bytes);
                extents.write(range.start as u64, bytes.into());
            }
            for range in ranges() {
                assert_eq!(extents.read(range.start as u64, range.len()), &plain[range.clone()], "{range:?}");
            }
            extents.erase(3, 5);
            plain[3..5].fill(0);
            assert_eq!(extents.read(0, SIZE), plain);
        }
    }
}
