//! The wire format: it frames and encodes messages, without any I/O.
//!
//! A frame carries one message and has three parts: a fixed-size prefix with lengths and checksums (the *head*), the
//! message's fields (the *header*), and a payload area. All integers of the head are little-endian:
//!
//! ```text
//! byte  0      0xb5, so that other protocols, such as HTTP, are rejected at the first byte
//!       1      version of this layout
//!       2      kind: 1 peer message, 2 client request, 3 client response
//!       3      zero
//!       4..8   length of the header
//!       8..12  length of the payload area
//!      12..16  checksum of header and payload area: the low half of their 64-bit XXH3
//!      16..20  checksum of the preceding 16 bytes, computed in the same way
//!      20..    header: the message in `postcard`, each payload replaced by its length
//!              payload area: the payloads in the order of the message's fields
//! ```
//!
//! The head is used only after its checksum is verified, and nothing is allocated unless the lengths in the head are
//! within the reader's limits. Even then, the reader allocates memory only for bytes that have arrived, so a sender
//! cannot waste the receiver's memory by merely announcing a large frame.
//!
//! Payloads are not serialized and need no extra copy: received payloads are slices of one buffer, and sent payloads
//! are the same reference-counted [`Bytes`](bytes::Bytes) that the journal and the log hold.
//!
//! Every error closes the link. A frame that cannot be decoded is not skipped: versions are negotiated by `Hello`, so
//! only a broken sender produces such a frame. New variants are only added at the end of a message enum.
//!
//! Between members, frames with bulk data travel in chunks: see [`Outbox`].
//!
//! The format deliberately has no compression, no encryption (a driver may run the link over TLS), and no
//! resynchronization after corruption (the link is reopened instead).

mod encoder;
mod frame;
#[cfg(test)]
mod golden;
mod link;
mod payload;
#[cfg(test)]
pub(crate) mod samples;
#[cfg(test)]
mod tests;

pub use encoder::{Encoded, Encoder};
pub use frame::{FrameError, FrameReader, Kind, PayloadArena, checksum, decode_frame};
pub use link::{Chunk, ChunkAck, LinkReader, Outbox, Received};
pub use payload::Framed;

/// First byte of every frame. No UTF-8 text starts with it.
pub const MAGIC: u8 = 0xb5;
/// Version of the frame layout and of the messages in it.
pub const VERSION: u8 = 12;
/// The size in bytes of the head, the fixed-size prefix of every frame.
pub const HEAD_LEN: usize = 20;
