//! The TCP connection of a link between members. Control frames are queued for the socket at once. Bulk frames wait in
//! an [`iosdb_core::wire::Outbox`], and are sent in chunks, so that they delay control frames only briefly.

use bytes::Bytes;
use iosdb_core::{
    Options, Time, View,
    message::{ClusterQueryMessage, PeerMessage},
    wire::{ChunkAck, Encoded, Encoder, FrameError, LinkReader, Outbox, Received},
};
use iosdb_net::{Pipe, ReadBuffer, StreamError};
use std::sync::Arc;

/// Maximum number of bytes queued for the socket. At most one send window of these bytes is bulk data.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// A connection that has sent more bytes than this without completing a Hello is closed.
const HELLO_BYTES_MAX: usize = (10 << 10) + 10 * iosdb_core::BinaryInfo::NAMES_MAX;

/// An event for the node.
pub(super) enum StreamEvent {
    Message(PeerMessage),
    /// A bulk transfer on the link is making progress, and is not complete yet.
    Transferring,
}

impl StreamEvent {
    pub(super) fn as_cluster_query(&self) -> Option<&ClusterQueryMessage> {
        if let Self::Message(PeerMessage::ClusterQuery(message)) = self { Some(message) } else { None }
    }
}

pub(super) struct PeerStream {
    pub(super) pipe: Pipe,
    /// How many bytes the last [`PeerStream::read`] has read.
    pub(super) last_read_bytes: usize,
    bytes_before_hello: usize,
    unsent_bytes_max: usize,
    reader: LinkReader,
    /// The queued bulk frames, each as a list of buffers.
    outbox: Outbox<Arc<[Bytes]>>,
}

impl PeerStream {
    pub(super) fn new(pipe: Pipe, options: &Options) -> Self {
        Self {
            pipe,
            last_read_bytes: 0,
            bytes_before_hello: 0,
            unsent_bytes_max: UNSENT_BYTES_MAX.min(options.link_bytes / 2),
            reader: LinkReader::default(),
            outbox: Outbox::new(options),
        }
    }

    /// Queues a control frame for the socket. Returns false if the queue is full.
    pub(super) fn push_control(&mut self, chunks: &[Bytes]) -> bool {
        let has_capacity = self.pipe.queued_bytes() < self.unsent_bytes_max;
        if has_capacity {
            self.pipe.push_chunks(chunks);
        }
        has_capacity
    }

    /// Queues a short message, unless the queue is full.
    pub(super) fn push_message(&mut self, message: &PeerMessage) {
        self.push_control(Encoder::default().encode(message).expect("a short message fits into a frame"));
    }

    /// Responds to a client that has connected to the peer port by mistake, before the connection is closed. The
    /// response is an arbitrary peer message: from the kind of the frame, the client can tell that it used the wrong
    /// port. If the connection were closed silently, the port would look to the client like a proxy whose member is
    /// down. In the same way, a member with another version of the frame format learns this member's version.
    pub(super) fn reject(&mut self) {
        let message = PeerMessage::PreVote { view: View::ZERO, commit_index: Default::default() };
        if let Ok(chunks) = Encoder::default().encode(&message) {
            self.pipe.push_chunks(chunks);
            // If this fails, the client only sees that the connection is closed.
            let _ = self.pipe.flush();
        }
    }

    /// Queues a bulk frame. Returns false if the queue is full.
    pub(super) fn push_bulk(&mut self, now: Time, chunks: &Arc<[Bytes]>) -> bool {
        let length = chunks.iter().map(Bytes::len).sum();
        let has_capacity = self.pipe.queued_bytes() < self.unsent_bytes_max && self.outbox.push(chunks.clone(), length);
        self.release_bulk(now);
        has_capacity
    }

    /// Queues as much bulk data for the socket as the send window permits.
    fn release_bulk(&mut self, now: Time) {
        while let Some(chunk) = self.outbox.next(now) {
            self.pipe.push(Encoded::Contiguous(&chunk.head()));
            let mut to_skip = chunk.range.start;
            let mut remaining = chunk.range.len();
            for buffer in chunk.frame.as_deref().unwrap_or_default() {
                let start = to_skip.min(buffer.len());
                let length = remaining.min(buffer.len() - start);
                self.pipe.push_chunks(&[buffer.slice(start..start + length)]);
                to_skip -= start;
                remaining -= length;
            }
        }
    }

    /// Reads from the socket, and appends the resulting events to `events`. One call reads at most as many bytes as a
    /// connection may read in one iteration of the event loop.
    ///
    /// A peer that is not identified yet must begin with a whole message, not with a chunk of bulk data. Otherwise an
    /// unknown sender could send chunks until the acknowledgements for them fill the send queue.
    pub(super) fn read(
        &mut self,
        now: Time,
        mut is_identified: bool,
        buffer: &mut ReadBuffer,
        events: &mut Vec<StreamEvent>,
    ) -> Result<(), StreamError> {
        let Self { pipe, reader, outbox, bytes_before_hello, .. } = self;
        let mut acks_to_send = 0;
        let mut transfer_reported = false;
        let mut budget = usize::MAX;
        let scratch = if is_identified { &mut buffer.scratch[..] } else { &mut buffer.scratch[..HELLO_BYTES_MAX] };
        let read = pipe.read_with_budget(&mut budget, scratch, |mut bytes| {
            let length = bytes.len();
            while let Some(received) = reader.read(&mut bytes, &mut buffer.payloads)? {
                let is_transferring = match received {
                    Received::Message(message) => {
                        is_identified |= matches!(message, PeerMessage::Hello(_));
                        events.push(StreamEvent::Message(message));
                        false
                    }
                    _ if !is_identified => return Err(StreamError::Frame(FrameError::Chunk)),
                    Received::Chunk { wants_ack, has_backlog } => {
                        acks_to_send += usize::from(wants_ack);
                        has_backlog
                    }
                    Received::Ack(ack) => outbox.on_ack(now, ack),
                };
                if is_transferring && !std::mem::replace(&mut transfer_reported, true) {
                    events.push(StreamEvent::Transferring);
                }
            }
            *bytes_before_hello += if is_identified { 0 } else { length };
            if *bytes_before_hello > HELLO_BYTES_MAX {
                let limit = HELLO_BYTES_MAX as u64;
                let actual = *bytes_before_hello as u64;
                return Err(StreamError::Frame(FrameError::TooLarge { limit, actual }));
            }
            Ok(())
        });
        self.last_read_bytes = usize::MAX - budget;
        // A correct peer waits for the acknowledgements of its chunks, so the send queue can exceed this limit only if
        // the peer reads nothing.
        if self.pipe.queued_bytes() < 4 * self.unsent_bytes_max {
            (0..acks_to_send).for_each(|_| self.pipe.push(Encoded::Contiguous(&ChunkAck::new(now).bytes())));
            self.release_bulk(now);
        }
        read
    }
}
