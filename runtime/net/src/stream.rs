//! A TCP connection that carries frames, decoded into messages.

use crate::{
    pipe::{Pipe, PipeError},
    read_buffer::ReadBuffer,
};
use iosdb_core::{
    Nanos,
    wire::{Encoded, FrameError, FrameReader, Framed},
};
use mio::net::TcpStream;
use std::io;

/// The interval at which a client is told that a slow request or response is still being transferred, so that the
/// client does not time out.
pub const PROGRESS_INTERVAL: Nanos = Nanos::millis(200);

/// A connection and the decoder for its incoming frames.
#[derive(Debug)]
pub struct Stream<M> {
    pipe: Pipe,
    reader: FrameReader<M>,
}

/// Why a connection can no longer be used.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The TCP connection was closed, or has failed.
    #[error(transparent)]
    Pipe(#[from] PipeError),
    /// The other end sent an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

impl<M: Framed> Stream<M> {
    /// Wraps a connection that is established, or being established.
    pub fn new(pipe: Pipe) -> Self {
        Self { pipe, reader: FrameReader::default() }
    }

    pub fn pipe(&self) -> &Pipe {
        &self.pipe
    }

    /// Returns the socket, so that the caller can register it with a `mio::Poll`.
    pub fn socket(&mut self) -> &mut TcpStream {
        self.pipe.socket()
    }

    pub fn finish_connect(&self) -> io::Result<bool> {
        self.pipe.finish_connect()
    }

    /// Records a readiness event from the poll.
    pub fn record_readiness(&mut self, event: &mio::event::Event) {
        self.pipe.record_readiness(event);
    }

    /// Whether data may be available.
    pub fn is_readable(&self) -> bool {
        self.pipe.is_readable()
    }

    /// Bytes waiting to be sent.
    pub fn queued_bytes(&self) -> usize {
        self.pipe.queued_bytes()
    }

    /// Passes each received message to `consume`. Stops after the number of bytes that one connection may read per
    /// iteration of the event loop.
    pub fn read(&mut self, read_buffer: &mut ReadBuffer, mut consume: impl FnMut(M)) -> Result<(), StreamError> {
        let Self { pipe, reader } = self;
        pipe.read_with_budget(&mut { usize::MAX }, &mut read_buffer.scratch, |mut bytes| {
            while let Some(message) = reader.read(&mut bytes, &mut read_buffer.payloads)? {
                consume(message);
            }
            Ok(())
        })
    }

    pub fn push(&mut self, frame: Encoded<'_>) {
        self.pipe.push(frame);
    }

    /// Sends as much as the socket accepts.
    pub fn flush(&mut self) -> Result<(), StreamError> {
        Ok(self.pipe.flush()?)
    }
}
