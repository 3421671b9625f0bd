//! Frame encoding: from a message to the bytes to send.

use super::{
    HEAD_LEN,
    frame::{FrameError, Head, checksum},
    payload::Framed,
};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use core::{convert::Infallible, iter};
use postcard::ser_flavors::Flavor;

/// Encodes messages into chunks, to be written one after the other. One encoder serves all links of a driver: a
/// broadcast is encoded once, and each link's queue gets reference-counted clones of the chunks.
#[derive(Debug)]
pub struct Encoder {
    /// Everything in a frame except large payloads. Finished chunks are split off, so one allocation serves many
    /// frames.
    scratch: BytesMut,
    /// The finished chunks of the current frame.
    chunks: Vec<Bytes>,
}

/// The bytes of one frame.
#[derive(Clone, Copy, Debug)]
pub enum Encoded<'e> {
    /// One slice of the encoder's buffer. Copying a short frame is cheaper than making a reference-counted chunk of it.
    Contiguous(&'e [u8]),
    /// Several chunks, to be written one after the other.
    Chunks(&'e [Bytes]),
}

/// Bytes of one scratch allocation.
const SCRATCH_LEN: usize = 16 << 10;
/// Free bytes reserved before each frame is encoded: enough for any header that contains no list.
const FRAME_RESERVE_BYTES: usize = 512;
/// Most headers fit into this many bytes. They are first encoded on the stack, which is faster than appending byte by
/// byte.
const SHORT_HEADER_MAX: usize = 64;
/// Payloads up to this size are copied into the scratch buffer. That is cheaper than another entry in a vectored write.
const COPIED_PAYLOAD_MAX: usize = 256;

impl Default for Encoder {
    fn default() -> Self {
        Self { scratch: BytesMut::with_capacity(SCRATCH_LEN), chunks: Vec::new() }
    }
}

impl Encoder {
    /// Encodes one frame. The chunks are valid until the next call. Fails if the message is over [`Framed::FRAME_MAX`].
    /// The replica keeps peer messages below that limit, and the service keeps replies below it. Only a client's
    /// request can exceed it.
    pub fn encode<M: Framed>(&mut self, message: &M) -> Result<&[Bytes], FrameError> {
        self.encode_frame(message)?;
        Ok(self.finish_chunks())
    }

    /// Like [`Encoder::encode`], for a message with one recipient.
    pub fn encode_for_one_recipient<M: Framed>(&mut self, message: &M) -> Result<Encoded<'_>, FrameError> {
        self.encode_frame(message)?;
        Ok(if self.chunks.is_empty() {
            Encoded::Contiguous(&self.scratch)
        } else {
            Encoded::Chunks(self.finish_chunks())
        })
    }

    fn finish_chunks(&mut self) -> &[Bytes] {
        if !self.scratch.is_empty() {
            self.chunks.push(self.scratch.split().freeze());
        }
        &self.chunks
    }

    /// Encodes one frame, replacing the previous frame in the encoder.
    fn encode_frame<M: Framed>(&mut self, message: &M) -> Result<(), FrameError> {
        self.chunks.clear();
        self.scratch.clear();
        let mut payloads = Payloads::default();
        let header = message.to_header(&mut |payload| payloads.push(payload));
        let payload_len = payloads.iter().fold(0, |sum: usize, payload| sum.saturating_add(payload.len()));
        // Lengths in the header have 32 bits, so the total payload length is checked before the header is encoded.
        Head::check_lengths::<M>(0, payload_len, M::FRAME_MAX)?;

        self.scratch.reserve(FRAME_RESERVE_BYTES);
        self.scratch.extend_from_slice(&[0; HEAD_LEN]);
        let mut stack_buffer = [0; SHORT_HEADER_MAX];
        match postcard::to_slice(&header, &mut stack_buffer) {
            Ok(bytes) => self.scratch.extend_from_slice(bytes),
            Err(_) => {
                postcard::serialize_with_flavor(&header, BufferWriter(&mut self.scratch))
                    .expect("headers are plain data");
            }
        }
        let header_len = self.scratch.len() - HEAD_LEN;
        Head::check_lengths::<M>(header_len, payload_len, M::FRAME_MAX)?;

        // Small payloads at the front are copied before the checksum is computed, so that a contiguous frame can be
        // hashed in a single call.
        let mut payloads = payloads.iter().peekable();
        while let Some(payload) = payloads.next_if(|payload| payload.len() <= COPIED_PAYLOAD_MAX) {
            self.scratch.extend_from_slice(payload);
        }
        let body_checksum = if payloads.peek().is_none() {
            checksum(&[&self.scratch[HEAD_LEN..]])
        } else {
            let rest = payloads.clone().map(|payload| &payload[..]);
            checksum(&iter::once(&self.scratch[HEAD_LEN..]).chain(rest).collect::<Vec<_>>())
        };
        let head_bytes = Head { kind: M::KIND, header_len, payload_len, body_checksum }.encode();
        self.scratch[..HEAD_LEN].copy_from_slice(&head_bytes);
        payloads.for_each(|payload| self.append_payload(payload));
        Ok(())
    }

    fn append_payload(&mut self, payload: &Bytes) {
        if payload.len() <= COPIED_PAYLOAD_MAX {
            return self.scratch.extend_from_slice(payload);
        }
        if !self.scratch.is_empty() {
            self.chunks.push(self.scratch.split().freeze());
        }
        self.chunks.push(payload.clone());
    }
}

/// The payloads of one message. Most messages have at most one, which needs no allocation.
#[derive(Default)]
struct Payloads<'m> {
    first: Option<&'m Bytes>,
    rest: Vec<&'m Bytes>,
}

impl<'m> Payloads<'m> {
    fn push(&mut self, payload: &'m Bytes) {
        match self.first {
            None => self.first = Some(payload),
            Some(_) => self.rest.push(payload),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &'m Bytes> + Clone {
        self.first.into_iter().chain(self.rest.iter().copied())
    }
}

/// Lets `postcard` append to the buffer.
struct BufferWriter<'a>(&'a mut BytesMut);

impl Flavor for BufferWriter<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.extend_from_slice(&[byte]);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}
