//! Turns the frames of a client into messages.
//!
//! `tungstenite` validates and unmasks frames, and joins fragments. It allocates the length that a frame announces,
//! never shrinks its buffers, and does not tell what they hold. So it is given only complete frames, and its state is
//! dropped after each message. That way a client has to send every byte that it makes the member hold.

use crate::transport::Pipe;
use std::io::{self, Cursor, Read, Write};
use tungstenite::{
    Error, Message,
    error::CapacityError,
    protocol::{
        Role, WebSocketConfig, WebSocketContext,
        frame::{FrameHeader, coding::OpCode},
    },
};

/// The size of the shortest frame header.
const HEADER_BYTES_MIN: usize = 2;
/// The longest payload of a ping, a pong or a close frame, by RFC 6455.
const CONTROL_BYTES_MAX: usize = 125;
/// The initial size of the library's buffer, and how much the library copies at a time.
const READ_BYTES: usize = 1 << 10;

/// A complete frame.
pub(super) struct ReceivedFrame {
    /// The size of the frame, with its header.
    pub bytes: usize,
    /// The message that the frame completes. `None` for a fragment that is not the last one.
    pub message: Option<Message>,
}

#[derive(Default)]
pub(super) struct FrameReader {
    /// The bytes of the current frame that have arrived.
    frame: Vec<u8>,
    /// The library's state, while it holds the first fragments of a message.
    fragments: Option<WebSocketContext>,
    /// The payload bytes in `fragments`.
    fragment_bytes: usize,
}

impl FrameReader {
    /// Whether a frame or a message has begun, and is not complete.
    pub fn is_receiving(&self) -> bool {
        !self.frame.is_empty() || self.fragments.is_some()
    }

    /// The bytes of the incomplete message that have arrived.
    pub fn received_bytes(&self) -> usize {
        self.frame.len() + self.fragment_bytes
    }

    /// Bytes in memory. Fragments count twice, because the library also keeps the buffer into which it has read them.
    pub fn buffered_bytes(&self) -> usize {
        self.frame.len() + 2 * self.fragment_bytes
    }

    /// Takes the bytes of at most one frame from `pipe`. Returns `None` if that frame is still incomplete. Fails as
    /// soon as a header shows that its message is longer than `message_max`.
    pub fn read(&mut self, pipe: &Pipe, message_max: usize) -> Result<Option<ReceivedFrame>, Error> {
        let Some((header, payload_bytes)) = self.fill_frame(pipe, message_max)? else { return Ok(None) };
        let frame = std::mem::take(&mut self.frame);
        let is_fragmented = self.fragments.is_some();
        let mut context = self.fragments.take().unwrap_or_else(|| {
            let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
            WebSocketContext::new(Role::Server, Some(config.max_frame_size(None).max_message_size(None)))
        });
        let message = match context.read(&mut FrameSource(&frame)) {
            Ok(message) => Some(message),
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => return Err(error),
        };
        match header.opcode {
            OpCode::Data(_) if header.is_final => self.fragment_bytes = 0,
            OpCode::Data(_) => {
                self.fragment_bytes += payload_bytes;
                self.fragments = Some(context);
            }
            OpCode::Control(_) => self.fragments = is_fragmented.then_some(context),
        }
        Ok(Some(ReceivedFrame { bytes: frame.len(), message }))
    }

    /// Moves bytes from `pipe` to the current frame. Once it is complete, returns its header and its payload's length.
    fn fill_frame(&mut self, pipe: &Pipe, message_max: usize) -> Result<Option<(FrameHeader, usize)>, Error> {
        loop {
            let mut cursor = Cursor::new(&self.frame);
            let missing_bytes = match FrameHeader::parse(&mut cursor)? {
                None => HEADER_BYTES_MIN.saturating_sub(self.frame.len()).max(1),
                Some((header, length)) => {
                    let size = usize::try_from(length).unwrap_or(usize::MAX);
                    match header.opcode {
                        OpCode::Control(_) if size > CONTROL_BYTES_MAX => {
                            return Err(tungstenite::error::ProtocolError::ControlFrameTooBig.into());
                        }
                        OpCode::Data(_) if size > message_max.saturating_sub(self.fragment_bytes) => {
                            return Err(CapacityError::MessageTooLong { size, max_size: message_max }.into());
                        }
                        _ => {}
                    }
                    match cursor.position() as usize + size - self.frame.len() {
                        0 => return Ok(Some((header, size))),
                        missing_bytes => missing_bytes,
                    }
                }
            };
            if pipe.unread_bytes() == 0 {
                return Ok(None);
            }
            let _ = pipe.read(missing_bytes, |bytes| self.frame.extend_from_slice(bytes));
        }
    }
}

/// One frame, as the library's socket. What the library writes is discarded: it would respond to every ping at once,
/// even while the client does not read.
struct FrameSource<'a>(&'a [u8]);

impl Read for FrameSource<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.0.read(buffer) }
    }
}

impl Write for FrameSource<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
