//! Decoding of untrusted bytes, and lists of encoded items.

use alloc::vec::Vec;
use core::{fmt, marker::PhantomData};
use iosdb_core::{
    LeaseId, Nanos,
    message::{Alarm, AlarmKind},
    service::word_bytes,
};

/// The bytes left to decode. A length prefix is accepted only if that many bytes follow.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.rest)
    }

    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Decodes a byte that must be 0 or 1.
    pub fn flag(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    /// Decodes a 32-bit length, and takes that many bytes.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()? as usize;
        let (bytes, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(bytes)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*array)
    }
}

/// Appends the length of `bytes`, and then `bytes`.
pub fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    // A client encodes a request before it checks the size, so it must get as far as rejecting one of 4 GiB.
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    // A few short fields usually follow, so reserve capacity for them too. Otherwise `out` would be reallocated for
    // those fields, which would copy `bytes` a second time.
    out.reserve(size_of::<u32>() + bytes.len() + 4 * size_of::<u64>());
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Appends 64-bit integers.
pub fn push_words<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    out.extend_from_slice(word_bytes(words).as_flattened());
}

/// Appends a tag byte, followed by 64-bit integers.
pub fn push_numbers<const N: usize>(out: &mut Vec<u8>, tag: u8, numbers: [u64; N]) {
    out.push(tag);
    push_words(out, numbers);
}

pub fn push_tagged<'a>(out: &mut Vec<u8>, tag: u8, item: &impl Codec<'a>) {
    out.push(tag);
    item.encode(out);
}

/// A part of a request or reply that encodes and decodes itself. Decoding borrows keys and values.
pub trait Codec<'a>: Sized {
    fn encode(&self, out: &mut Vec<u8>);

    /// Returns `None` if the bytes are invalid.
    fn decode(input: &mut Cursor<'a>) -> Option<Self>;
}

impl<'a> Codec<'a> for &'a [u8] {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        input.bytes()
    }
}

impl<'a, T: Codec<'a>> Codec<'a> for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        if input.flag()? { T::decode(input).map(Some) } else { Some(None) }
    }
}

impl Codec<'_> for Nanos {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.0]);
    }

    fn decode(input: &mut Cursor<'_>) -> Option<Self> {
        input.u64().map(Nanos)
    }
}

impl<'a> Codec<'a> for LeaseId {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.0]);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        input.u64().map(LeaseId)
    }
}

impl<'a> Codec<'a> for Alarm {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.member]);
        out.push(self.kind as u8);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let member = input.u64()?;
        Some(Alarm { member, kind: *[AlarmKind::NoSpace, AlarmKind::Corrupt].get(usize::from(input.u8()?))? })
    }
}

/// A list of encoded items, decoded lazily, so that a nested list needs no allocation.
pub struct List<'a, T> {
    bytes: &'a [u8],
    item: PhantomData<fn() -> T>,
}

impl<'a, T: Codec<'a>> List<'a, T> {
    /// Wraps encoded items without validating them. The iterator yields `None` in place of an invalid item.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, item: PhantomData }
    }

    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether all items are valid.
    pub fn is_valid(self) -> bool {
        self.into_iter().all(|item| item.is_some())
    }

    /// The items of a list that is known to be valid.
    pub fn items(self) -> impl Iterator<Item = T> + Clone {
        self.into_iter().map(|item| item.expect("checked when the list was decoded"))
    }
}

/// Encodes the items of a list.
pub fn encode_list<'a, T: Codec<'a>>(items: &[T]) -> Vec<u8> {
    let mut bytes = Vec::new();
    items.iter().for_each(|item| item.encode(&mut bytes));
    bytes
}

/// An iterator over the items of a list. It ends after the first invalid item.
pub struct ListIter<'a, T> {
    cursor: Cursor<'a>,
    item: PhantomData<fn() -> T>,
}

impl<'a, T: Codec<'a>> Iterator for ListIter<'a, T> {
    type Item = Option<T>;

    #[inline]
    fn next(&mut self) -> Option<Option<T>> {
        if self.cursor.is_empty() {
            return None;
        }
        let item = T::decode(&mut self.cursor);
        if item.is_none() {
            self.cursor.rest();
        }
        Some(item)
    }
}

impl<T> Clone for ListIter<'_, T> {
    fn clone(&self) -> Self {
        Self { cursor: self.cursor.clone(), item: PhantomData }
    }
}

impl<'a, T: Codec<'a>> IntoIterator for List<'a, T> {
    type Item = Option<T>;
    type IntoIter = ListIter<'a, T>;

    fn into_iter(self) -> ListIter<'a, T> {
        ListIter { cursor: Cursor::new(self.bytes), item: PhantomData }
    }
}

impl<T> Clone for List<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for List<'_, T> {}

impl<T> PartialEq for List<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl<T> Eq for List<'_, T> {}

impl<'a, T: Codec<'a> + fmt::Debug> fmt::Debug for List<'a, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.into_iter().map_while(|item| item)).finish()
    }
}
