//! The *trailer* of a round (a group commit): parity from which recovery restores the round if it is damaged.
//!
//! A record is acknowledged as soon as its round is synced, but only a later write shows that the sync has completed.
//! If the member crashes in between, recovery cannot tell corruption of that round from a torn write, because a write
//! may be torn anywhere. Parity makes the distinction unnecessary. A restored record is byte for byte the one that was
//! written, since it matches the checksum and the digest in its header. So keeping it is right in both cases: either it
//! was acknowledged, or the crash might as well have let the write complete. A trailer never turns a torn write into an
//! error, and needs no sync of its own.
//!
//! The trailer is part of the round's write. It begins at the first sector boundary after the records, so that the loss
//! of one sector never affects both. These are its fields, each after its byte offset:
//!
//! ```text
//!  0 magic      4 crc of bytes 8 to 64      8 tag of the file      24 segment      32 generation
//! 40 offset of the round     48 end of the round          56 first ordinal     60 number of records
//! 64 the crc of each sector's part of the round, padded to 8 bytes      then the parity, at most one sector
//! ```
//! The parity is the XOR of those parts. It restores any damage within one sector. In several sectors, it restores one
//! flipped bit each, or a few bytes each if they are at different offsets within their sectors. It is stored in reverse
//! order, so that it never looks like a record.
//!
//! A trailer needs no [feature level](crate::configuration::feature_level). Each record states its own position, so
//! every version of Ios skips the bytes between records.

use super::record::{ALIGN, Header};
use alloc::vec::Vec;
use core::ops::Range;
use crc32fast::Hasher;

pub(super) const TRAILER_MAGIC: [u8; 4] = *b"ioPy";
/// Size in bytes of the fields before the checksums of the sectors.
pub(super) const TRAILER_HEAD_BYTES: usize = 64;
const SECTOR_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = 4;
/// Damage in several sectors is restored if it affects at most this many words of the parity. The search takes time in
/// proportion to the cube of this number.
const SCATTERED_WORDS_MAX: usize = 16;
const WORD_BYTES: usize = ALIGN as usize;

/// The XOR of sectors. Each byte is at its offset within the sector, which is called its *column*.
type Parity = [u8; SECTOR_BYTES];

/// The head of a trailer, which describes its round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Trailer {
    pub(super) tag: u128,
    pub(super) segment: u64,
    pub(super) generation: u64,
    /// The offsets of the round's records in the file.
    pub(super) round: Range<u64>,
    pub(super) ordinals: Range<u32>,
}

/// The size in bytes of the trailer for a round at these offsets, including the zeros before it.
pub(super) fn trailer_bytes(round: &Range<u64>) -> u64 {
    padding_bytes(round.end) + TRAILER_HEAD_BYTES as u64 + checksums_bytes(round) + parity_bytes(round)
}

/// The number of zeros between records that end at this offset and their trailer.
pub(super) fn padding_bytes(records_end: u64) -> u64 {
    records_end.next_multiple_of(SECTOR_BYTES as u64) - records_end
}

fn checksums_bytes(round: &Range<u64>) -> u64 {
    let sectors = round.end.div_ceil(SECTOR_BYTES as u64) - round.start / SECTOR_BYTES as u64;
    (sectors * CHECKSUM_BYTES as u64).next_multiple_of(ALIGN)
}

fn parity_bytes(round: &Range<u64>) -> u64 {
    (round.end - round.start).min(SECTOR_BYTES as u64)
}

impl Trailer {
    /// The trailer for the round that consists of these records. `None` if there are none.
    pub(super) fn of(headers: &[Header]) -> Option<Self> {
        let first = headers.first()?;
        let last = headers.last()?;
        Some(Self {
            tag: first.tag,
            segment: first.segment,
            generation: first.generation,
            round: first.offset..last.end(),
            ordinals: first.ordinal..last.ordinal + 1,
        })
    }

    /// The offset of the trailer's head.
    pub(super) fn start(&self) -> u64 {
        self.round.end + padding_bytes(self.round.end)
    }

    /// The offset after the trailer.
    pub(super) fn end(&self) -> u64 {
        self.round.end + trailer_bytes(&self.round)
    }

    /// Writes the whole trailer into `out`, which has [`trailer_bytes`] zeros. `chunks` are the bytes of the round.
    pub(super) fn encode<'a>(&self, chunks: impl Iterator<Item = &'a [u8]>, out: &mut [u8]) {
        let (head, body) = out[padding_bytes(self.round.end) as usize..].split_at_mut(TRAILER_HEAD_BYTES);
        head[..4].copy_from_slice(&TRAILER_MAGIC);
        head[8..24].copy_from_slice(&self.tag.to_le_bytes());
        head[24..32].copy_from_slice(&self.segment.to_le_bytes());
        head[32..40].copy_from_slice(&self.generation.to_le_bytes());
        head[40..48].copy_from_slice(&self.round.start.to_le_bytes());
        head[48..56].copy_from_slice(&self.round.end.to_le_bytes());
        head[56..60].copy_from_slice(&self.ordinals.start.to_le_bytes());
        head[60..64].copy_from_slice(&(self.ordinals.end - self.ordinals.start).to_le_bytes());
        let crc = crc32fast::hash(&head[8..]);
        head[4..8].copy_from_slice(&crc.to_le_bytes());

        let (checksums, stored_parity) = body.split_at_mut(checksums_bytes(&self.round) as usize);
        let mut checksums = checksums.as_chunks_mut().0.iter_mut();
        let mut parity = self.sum_sectors(chunks, |checksum| {
            *checksums.next().expect("there is a checksum for each sector") = checksum.to_le_bytes();
        });
        parity.rotate_left(self.first_column());
        stored_parity.copy_from_slice(&parity[..stored_parity.len()]);
        stored_parity.reverse();
    }

    /// Decodes the head at the start of `bytes`. The caller must check that it belongs where it was read.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let head: &[u8; TRAILER_HEAD_BYTES] = bytes.first_chunk()?;
        let u32_at = |at: usize| head[at..].first_chunk().copied().map(u32::from_le_bytes);
        let u64_at = |at: usize| head[at..].first_chunk().copied().map(u64::from_le_bytes);
        if head[..4] != TRAILER_MAGIC || u32_at(4)? != crc32fast::hash(&head[8..]) {
            return None;
        }
        let trailer = Self {
            tag: u128::from_le_bytes(*head[8..].first_chunk()?),
            segment: u64_at(24)?,
            generation: u64_at(32)?,
            round: u64_at(40)?..u64_at(48)?,
            ordinals: u32_at(56)?..u32_at(56)?.checked_add(u32_at(60)?)?,
        };
        (!trailer.round.is_empty() && trailer.round.end < u64::MAX / 2).then_some(trailer)
    }

    /// Undoes the damage in `round` as far as possible. `body` is the rest of the trailer after its head. Both may hold
    /// anything, so the caller must verify the resulting records.
    pub(super) fn restore(&self, round: &mut [u8], body: &[u8]) {
        let (checksums, stored_parity) = body.split_at(checksums_bytes(&self.round) as usize);
        let expected_checksum = |sector: usize| u32::from_le_bytes(checksums.as_chunks().0[sector]);
        let mut damaged_sectors = Vec::new();
        let mut sector = 0;
        // What remains after both parities have canceled out is the XOR of the damage in all sectors.
        let mut damage = self.sum_sectors([&*round].into_iter(), |checksum| {
            if checksum != expected_checksum(sector) {
                damaged_sectors.push(sector);
            }
            sector += 1;
        });
        for (byte, column) in stored_parity.iter().rev().zip(self.first_column()..) {
            damage[column % SECTOR_BYTES] ^= byte;
        }
        let Some(last_damaged) = damaged_sectors.pop() else { return };
        for sector in damaged_sectors {
            let (part, damage) = self.part_of_sector(sector, round, &mut damage);
            let checksum = expected_checksum(sector);
            if let Some(own) = find_own_damage(part, damage, checksum) {
                xor(&mut part[own.clone()], &damage[own.clone()]);
                damage[own].fill(0);
            } else if let Some((offset, bit)) = find_flipped_bit(part, checksum) {
                part[offset] ^= bit;
                damage[offset] ^= bit;
            } else {
                return;
            }
        }
        let (part, damage) = self.part_of_sector(last_damaged, round, &mut damage);
        xor(part, damage);
    }

    fn first_column(&self) -> usize {
        (self.round.start % SECTOR_BYTES as u64) as usize
    }

    /// Returns the parity of the round, and passes the checksum of each sector's part to `take_checksum`.
    fn sum_sectors<'a>(&self, chunks: impl Iterator<Item = &'a [u8]>, mut take_checksum: impl FnMut(u32)) -> Parity {
        let mut parity = [0; SECTOR_BYTES];
        let mut column = self.first_column();
        let unused_hasher = Hasher::new();
        let mut hasher = unused_hasher.clone();
        for mut chunk in chunks {
            while !chunk.is_empty() {
                let (piece, rest) = chunk.split_at(chunk.len().min(SECTOR_BYTES - column));
                xor(&mut parity[column..column + piece.len()], piece);
                hasher.update(piece);
                chunk = rest;
                column = (column + piece.len()) % SECTOR_BYTES;
                if column == 0 {
                    take_checksum(core::mem::replace(&mut hasher, unused_hasher.clone()).finalize());
                }
            }
        }
        if column != 0 {
            take_checksum(hasher.finalize());
        }
        parity
    }

    /// The bytes of the round that are in one of its sectors, and the same columns of `parity`.
    fn part_of_sector<'a>(
        &self,
        sector: usize,
        round: &'a mut [u8],
        parity: &'a mut Parity,
    ) -> (&'a mut [u8], &'a mut [u8]) {
        let start = (sector * SECTOR_BYTES).saturating_sub(self.first_column());
        let end = ((sector + 1) * SECTOR_BYTES - self.first_column()).min(round.len());
        let column = (self.first_column() + start) % SECTOR_BYTES;
        (&mut round[start..end], &mut parity[column..column + end - start])
    }
}

/// `damage` is that of several sectors. Finds the range of it that turns `part` into bytes with this checksum.
fn find_own_damage(part: &[u8], damage: &[u8], checksum: u32) -> Option<Range<usize>> {
    let is_damaged = |start: &usize| damage[*start..].iter().take(WORD_BYTES).any(|byte| *byte != 0);
    let words: Vec<usize> = (0..damage.len()).step_by(WORD_BYTES).filter(is_damaged).collect();
    if words.len() > SCATTERED_WORDS_MAX {
        return None;
    }
    for (position, &first) in words.iter().enumerate() {
        let mut candidate = part.to_vec();
        for &start in &words[position..] {
            let end = (start + WORD_BYTES).min(part.len());
            xor(&mut candidate[start..end], &damage[start..end]);
            if crc32fast::hash(&candidate) == checksum {
                return Some(first..end);
            }
        }
    }
    None
}

/// Finds the offset and the mask of the bit that turns `part` into bytes with this checksum. That needs no parity, so
/// it also works where the damage of two sectors overlaps.
fn find_flipped_bit(part: &[u8], checksum: u32) -> Option<(usize, u8)> {
    let mut candidate = part.to_vec();
    let mut bits = (0..part.len()).flat_map(|offset| (0..8).map(move |shift| (offset, 1 << shift)));
    bits.find(|&(offset, bit)| {
        candidate[offset] ^= bit;
        let matches = crc32fast::hash(&candidate) == checksum;
        candidate[offset] ^= bit;
        matches
    })
}

/// Both slices have the same length. Wide integers keep this fast in builds without optimization too.
fn xor(target: &mut [u8], source: &[u8]) {
    let (target_words, target_rest) = target.as_chunks_mut();
    let (source_words, source_rest) = source.as_chunks();
    for (target, source) in target_words.iter_mut().zip(source_words) {
        *target = (u128::from_ne_bytes(*target) ^ u128::from_ne_bytes(*source)).to_ne_bytes();
    }
    for (target, source) in target_rest.iter_mut().zip(source_rest) {
        *target ^= source;
    }
}
