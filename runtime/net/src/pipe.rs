//! A non-blocking TCP connection with a send queue and optional TLS. Small chunks of data are coalesced, so that they
//! are sent with few system calls.
//!
//! Events are edge-triggered: `is_readable` and `is_writable` stay set after an event until a system call returns
//! `WouldBlock`. A read that does not fill its buffer also clears `is_readable`.

use crate::{tls::Session, tls_error::TlsError};
use bytes::{Bytes, BytesMut};
use iosdb_core::wire::Encoded;
use mio::{Interest, Registry, Token, net::TcpStream};
use rustix::net::sockopt;
use std::{
    collections::VecDeque,
    io::{self, IoSlice, Read, Write},
    mem,
    net::Shutdown,
    time::Duration,
};

/// Maximum number of chunks in one vectored write.
const IOVECS_MAX: usize = 64;
/// Chunks up to this size are copied into one buffer, which is cheaper than an `iovec` for each chunk.
const COALESCE_MAX: usize = 1 << 10;
/// Once all data is sent, the buffer for small chunks is freed if its capacity exceeds this.
const RETAINED_MAX: usize = 8 << 10;
/// Maximum bytes read from one connection in one call, so that a busy connection cannot starve others.
const READ_PER_CALL_MAX: usize = 256 << 10;
/// The first byte of a TLS handshake. No other protocol on the ports of Ios begins with this byte.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// A connection. Its owner reads and writes plaintext, with or without TLS.
#[derive(Debug)]
pub struct Pipe {
    socket: TcpStream,
    /// If false, `socket` holds a Unix socket, which is read and written in the same way, but lacks the TCP options.
    is_tcp: bool,
    /// With TLS, the queues below hold encrypted bytes.
    tls: Option<Box<Session>>,
    /// Whether TLS is optional and the first byte, which selects TLS or plaintext, has not arrived yet.
    is_tls_undecided: bool,
    is_readable: bool,
    is_writable: bool,
    /// The peer has closed its sending direction. Earlier data may still be unread.
    is_read_closed: bool,
    queue: VecDeque<Bytes>,
    /// Small chunks, copied into one buffer. They are sent after the chunks in `queue`.
    coalesced: BytesMut,
    /// Total bytes in `queue` and `coalesced`.
    queued_bytes: usize,
    /// How many bytes of the first chunk in `queue` have been sent. They occupy memory until the whole chunk is sent.
    sent_bytes_of_first_chunk: usize,
}

/// Why a connection can no longer be used.
#[derive(Debug, thiserror::Error)]
pub enum PipeError {
    /// The other end closed it.
    #[error("closed by the other end")]
    Closed,
    /// A system call failed.
    #[error("{0}")]
    Io(io::Error),
    /// The other end has violated the TLS protocol, or the session has used up its keys. An alert that tells the other
    /// end is in the send queue, or has been sent.
    #[error("{0}")]
    Tls(TlsError),
}

impl Pipe {
    /// Wraps a connection that is established, or being established.
    pub fn new(socket: TcpStream) -> Self {
        let queue = VecDeque::new();
        let coalesced = BytesMut::new();
        Self {
            socket,
            is_tcp: true,
            tls: None,
            is_tls_undecided: false,
            is_readable: false,
            is_writable: false,
            is_read_closed: false,
            queue,
            coalesced,
            queued_bytes: 0,
            sent_bytes_of_first_chunk: 0,
        }
    }

    pub(crate) fn unix(socket: mio::net::UnixStream) -> Self {
        Self { is_tcp: false, ..Self::new(std::os::fd::OwnedFd::from(socket).into()) }
    }

    pub fn is_tcp(&self) -> bool {
        self.is_tcp
    }

    /// Turns on TLS. Call it before anything is read or queued. During the handshake, the owner must call
    /// [`Pipe::flush`] after each read.
    pub fn with_tls(self, session: Session) -> Self {
        Self { tls: Some(Box::new(session)), ..self }
    }

    /// Like [`Pipe::with_tls`], but uses TLS only if the other side begins with a TLS handshake. Nothing may be
    /// queued before the other side has sent something.
    pub(crate) fn with_optional_tls(self, session: Session) -> Self {
        Self { is_tls_undecided: true, ..self.with_tls(session) }
    }

    /// The TLS session, which knows the protocol and the identity of the other end.
    pub fn tls(&mut self) -> Option<&mut Session> {
        self.tls.as_deref_mut()
    }

    /// Whether the TLS handshake is in progress, in which case the next read may be CPU-intensive.
    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Registers the socket with a poll. Pass the poll's events to [`Pipe::record_readiness`].
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.socket, token, Interest::READABLE | Interest::WRITABLE)
    }

    /// The raw socket. Using it bypasses TLS and the send queue.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    /// Returns whether the connection is established, and if so sets `TCP_NODELAY`. An error means that the attempt
    /// to connect has failed.
    pub fn finish_connect(&self) -> io::Result<bool> {
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }
        match self.socket.peer_addr() {
            Ok(_) => self.set_nodelay().map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Turns off Nagle's algorithm, so that small messages are sent at once.
    pub(crate) fn set_nodelay(&self) -> io::Result<()> {
        if self.is_tcp { self.socket.set_nodelay(true) } else { Ok(()) }
    }

    /// Turns on TCP keepalive: after `idle` without data the system probes the other end every second. The
    /// connection breaks after five unanswered probes, or after the time set by [`Pipe::set_timeout`].
    pub fn keep_alive(&self, idle: Duration) -> io::Result<()> {
        if !self.is_tcp {
            return Ok(());
        }
        sockopt::set_socket_keepalive(&self.socket, true)?;
        sockopt::set_tcp_keepidle(&self.socket, idle)?;
        sockopt::set_tcp_keepintvl(&self.socket, Duration::from_secs(1))?;
        Ok(sockopt::set_tcp_keepcnt(&self.socket, 5)?)
    }

    /// Sets `TCP_USER_TIMEOUT`: the connection breaks if the other end acknowledges neither data nor keepalive probes
    /// for this long. Does nothing on systems other than Linux.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.is_tcp {
            sockopt::set_tcp_user_timeout(&self.socket, timeout.as_millis() as u32)?;
        }
        #[cfg(not(target_os = "linux"))]
        let _ = timeout;
        Ok(())
    }

    /// Records a readiness event from the poll.
    pub fn record_readiness(&mut self, event: &mio::event::Event) {
        self.is_read_closed |= event.is_read_closed() || event.is_error();
        self.is_readable |= event.is_readable() || self.is_read_closed;
        self.is_writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    /// Whether data may be available.
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Whether the peer has closed its sending direction. Earlier data may still be unread.
    pub fn is_read_closed(&self) -> bool {
        self.is_read_closed
    }

    /// Bytes waiting to be sent.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes + self.tls.as_ref().map_or(0, |tls| tls.unsent())
    }

    /// Reads once into `scratch`. Returns the number of bytes, or `None` if no data is available.
    fn read(&mut self, scratch: &mut [u8]) -> Result<Option<usize>, PipeError> {
        while self.is_readable {
            match self.socket.read(scratch) {
                Ok(0) => return Err(PipeError::Closed),
                Ok(length) => {
                    // A short read has drained the socket, and new data will cause another event. But if the end of the
                    // stream was already reported, no event follows, so the socket stays readable until a read
                    // returns 0.
                    self.is_readable = self.is_read_closed || length == scratch.len();
                    return Ok(Some(length));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(PipeError::Io(error)),
            }
        }
        Ok(None)
    }

    /// Passes available data to `consume`, and subtracts the number of bytes read from `budget`. Stops after about
    /// `budget` or `READ_PER_CALL_MAX` bytes, whichever is less.
    pub fn read_with_budget<E: From<PipeError>>(
        &mut self,
        budget: &mut usize,
        scratch: &mut [u8],
        mut consume: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let stop_at = budget.saturating_sub(READ_PER_CALL_MAX);
        while *budget > stop_at
            && let Some(length) = self.read(scratch)?
        {
            *budget = budget.saturating_sub(length);
            self.deliver(&scratch[..length], &mut consume)?;
        }
        Ok(())
    }

    /// Passes the plaintext of received bytes to `consume`.
    #[inline]
    fn deliver<E: From<PipeError>>(
        &mut self,
        bytes: &[u8],
        consume: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if mem::take(&mut self.is_tls_undecided) && bytes.first() != Some(&TLS_HANDSHAKE_BYTE) {
            self.tls = None;
        }
        let Some(tls) = &mut self.tls else { return consume(bytes) };
        // If the client has disconnected while its ClientHello waited to be read, skip the handshake, which would only
        // delay other connections.
        if self.is_read_closed && !tls.has_received_data() && bytes.first() == Some(&TLS_HANDSHAKE_BYTE) {
            return Err(PipeError::Closed.into());
        }
        let mut result = Ok(());
        let decrypted = tls.receive(bytes, |plaintext| {
            if result.is_ok() {
                result = consume(plaintext);
            }
        });
        self.queue_encrypted();
        result.and(decrypted.map_err(|error| PipeError::Tls(error).into()))
    }

    /// Moves encrypted bytes from the TLS session to the send queue.
    fn queue_encrypted(&mut self) {
        if let Some(output) = self.tls.as_mut().map(|tls| tls.take_output()).filter(|output| !output.is_empty()) {
            self.queued_bytes += output.len();
            self.queue.push_back(output.into());
        }
    }

    /// Queues one frame.
    pub fn push(&mut self, frame: Encoded<'_>) {
        match frame {
            Encoded::Contiguous(bytes) => self.push_copy(bytes),
            Encoded::Chunks(chunks) => self.push_chunks(chunks),
        }
    }

    pub fn push_chunks(&mut self, chunks: &[Bytes]) {
        for chunk in chunks {
            if chunk.len() <= COALESCE_MAX || self.tls.is_some() {
                self.push_copy(chunk);
            } else {
                self.enqueue_coalesced();
                self.queued_bytes += chunk.len();
                self.queue.push_back(chunk.clone());
            }
        }
    }

    fn push_copy(&mut self, bytes: &[u8]) {
        if let Some(tls) = &mut self.tls {
            return tls.send(bytes);
        }
        self.queued_bytes += bytes.len();
        self.coalesced.extend_from_slice(bytes);
    }

    /// Moves the coalesced small chunks to the end of the queue.
    fn enqueue_coalesced(&mut self) {
        if !self.coalesced.is_empty() {
            self.queue.push_back(mem::take(&mut self.coalesced).freeze());
        }
    }

    /// Sends as much as the socket accepts. If TLS has failed, this sends the alert, and then returns the error.
    pub fn flush(&mut self) -> Result<(), PipeError> {
        self.queue_encrypted();
        while self.is_writable && self.queued_bytes > 0 {
            match self.write() {
                Ok(0) => return Err(PipeError::Closed),
                Ok(written) => self.discard_sent(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_writable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(PipeError::Io(error)),
            }
        }
        self.tls.as_ref().map_or(Ok(()), |tls| tls.check_failure()).map_err(PipeError::Tls)
    }

    /// Makes one write system call. Most responses are a single chunk, which is cheaper to send with a plain write than
    /// with a vectored one.
    fn write(&mut self) -> io::Result<usize> {
        if self.queue.is_empty() {
            return self.socket.write(&self.coalesced);
        }
        self.enqueue_coalesced();
        let mut slices = [IoSlice::new(&[]); IOVECS_MAX];
        let count = self.queue.len().min(IOVECS_MAX);
        for (slice, bytes) in slices.iter_mut().zip(&self.queue) {
            *slice = IoSlice::new(bytes);
        }
        self.socket.write_vectored(&slices[..count])
    }

    /// The memory that the send queue holds, in bytes. A chunk is freed only when all of it is sent.
    pub fn held_bytes(&self) -> usize {
        self.queued_bytes() + self.sent_bytes_of_first_chunk
    }

    /// Queues the `close_notify` alert, if TLS is in use. Nothing may be queued afterwards, and whatever arrives over
    /// TLS is discarded.
    pub fn finish(&mut self) {
        self.tls.iter_mut().for_each(|tls| tls.close());
        self.queue_encrypted();
    }

    /// Closes the sending direction. The other end may still send.
    pub fn shut_down(&self) -> io::Result<()> {
        self.socket.shutdown(Shutdown::Write)
    }

    fn discard_sent(&mut self, mut written: usize) {
        self.queued_bytes -= written;
        if self.queued_bytes == 0 {
            self.sent_bytes_of_first_chunk = 0;
            self.queue.clear();
            self.coalesced.clear();
            if self.coalesced.capacity() > RETAINED_MAX {
                self.coalesced = BytesMut::new();
            }
            return;
        }
        // If we advanced `coalesced` in place, it would under-report its capacity, and the check above might keep a
        // buffer larger than `RETAINED_MAX`. Therefore the buffer moves to the queue, where it is freed once sent.
        self.enqueue_coalesced();
        while let Some(front) = self.queue.front_mut() {
            if front.len() > written {
                bytes::Buf::advance(front, written);
                self.sent_bytes_of_first_chunk += written;
                return;
            }
            written -= front.len();
            self.sent_bytes_of_first_chunk = 0;
            self.queue.pop_front();
        }
    }
}
