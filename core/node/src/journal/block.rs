//! A checksummed value in a disk block of 4096 bytes, used for the headers of files and for each copy ("slot") of
//! the data in the identity file.
//!
//! ```text
//! magic 4   crc 4   version 4   length 4   postcard encoding   zeros
//!                   <--------- crc covers these ------------->
//! ```
//! The first four fields have the same layout in every version of the format, so a block of another version is never
//! mistaken for a corrupt one.

use super::FORMAT_VERSION;
use alloc::{vec, vec::Vec};
use serde::{Serialize, de::DeserializeOwned};

/// Size of a block in bytes: the largest write that a disk might perform atomically.
pub(super) const BLOCK_BYTES: usize = 4096;

/// Size in bytes of the fields before the encoded value: magic, crc, version and length.
const FRAME_HEADER_BYTES: usize = 16;

/// The result of decoding a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum DecodedBlock<T> {
    Valid(T),
    /// Valid, but of another version of the format.
    OtherVersion(u32),
    /// Corrupt, torn, or lacking the expected magic number.
    Bad,
}

/// Encodes `value` into a block.
pub(super) fn encode<T: Serialize>(magic: [u8; 4], value: &T) -> Vec<u8> {
    let mut block = vec![0; BLOCK_BYTES];
    let length =
        postcard::to_slice(value, &mut block[FRAME_HEADER_BYTES..]).expect("plain values encode into a block").len();
    block[..4].copy_from_slice(&magic);
    block[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    block[12..FRAME_HEADER_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    let crc = crc32fast::hash(&block[8..FRAME_HEADER_BYTES + length]);
    block[4..8].copy_from_slice(&crc.to_le_bytes());
    block
}

/// Decodes a block. The input may be arbitrary bytes.
pub(super) fn decode<T: DeserializeOwned>(magic: [u8; 4], block: &[u8]) -> DecodedBlock<T> {
    let u32_at = |offset: usize| {
        block.get(offset..offset + 4).map_or(0, |field| u32::from_le_bytes(field.try_into().expect("four bytes")))
    };
    let end = FRAME_HEADER_BYTES.saturating_add(u32_at(12) as usize);
    if block.len() != BLOCK_BYTES
        || block[..4] != magic
        || end > BLOCK_BYTES
        || crc32fast::hash(&block[8..end]) != u32_at(4)
    {
        return DecodedBlock::Bad;
    }
    if u32_at(8) != FORMAT_VERSION {
        return DecodedBlock::OtherVersion(u32_at(8));
    }
    match postcard::take_from_bytes(&block[FRAME_HEADER_BYTES..end]) {
        Ok((value, [])) => DecodedBlock::Valid(value),
        _ => DecodedBlock::Bad,
    }
}
