//! A link between two members: control messages and bulk data share one stream, and control messages have priority.
//!
//! A control frame goes to the socket at once. Bulk frames wait in an [`Outbox`], and leave in order, in *chunks*,
//! within a [send window](crate::flow_control::send_window). So a heartbeat waits behind at most one send window of
//! data. Sending that much takes about half a heartbeat interval and half a round trip. This bound holds no matter how
//! many batches are queued and how large the network's buffers are.
//!
//! A chunk has this layout:
//! ```text
//! byte  0     0xb6, which distinguishes a chunk from a control frame
//!       1     flags: 1 = requests an ack, 2 = the link has a backlog of bulk data, 4 = is an ack
//!       2..6  length, little-endian; in an ack, the low bits of its sender's clock in microseconds
//!       6..   the next bytes of the stream of bulk frames
//! ```
//! A chunk has no checksum. Corruption of a chunk is detected by the checksum of the frame in it.

use super::{FrameError, FrameReader, PayloadArena};
use crate::{
    flow_control::send_window::{Path, SendWindow},
    message::PeerMessage,
    options::Options,
    time::{Nanos, Time},
};
use alloc::collections::VecDeque;
use core::ops::Range;

const CHUNK_MAGIC: u8 = 0xb6;
const WANTS_ACK: u8 = 1;
const HAS_BACKLOG: u8 = 2;
const IS_ACK: u8 = 4;
const CHUNK_HEAD_LEN: usize = 6;

/// The maximum size of a chunk in bytes. The sender also requests an ack whenever it has sent this many bytes since its
/// last ack request.
const CHUNK_MAX: usize = 64 << 10;
/// The largest send window in bytes. If a link suddenly slows down, the next heartbeat may wait behind this many
/// bytes.
const WINDOW_MAX: u64 = 4 << 20;

/// The response to a chunk that requests an ack. It goes to the socket at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkAck {
    micros: u32,
}

impl ChunkAck {
    /// The ack for a chunk that arrived at the time `arrived`, by the receiver's clock.
    pub fn new(arrived: Time) -> Self {
        Self { micros: (arrived.0 / Nanos::micros(1).0) as u32 }
    }

    pub fn bytes(self) -> [u8; CHUNK_HEAD_LEN] {
        let [a, b, c, d] = self.micros.to_le_bytes();
        [CHUNK_MAGIC, IS_ACK, a, b, c, d]
    }
}

/// The bulk frames that wait for one link. `T` is the driver's handle of a frame.
#[derive(Clone, Debug)]
pub struct Outbox<T> {
    /// The queued frames, each with its length.
    frames: VecDeque<(T, usize)>,
    /// Bytes of the first frame that have been sent.
    offset: usize,
    queued_bytes: usize,
    bytes_max: usize,
    window: SendWindow,
    /// Bytes sent since the last ack request, and the time of that request.
    bytes_since_ack_request: u64,
    ack_requested_at: Time,
    ack_requests: u64,
    /// The peer's clock in its last ack, extended to 64 bits.
    peer_micros: u64,
}

/// The next bulk bytes to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk<T> {
    /// `None` if the chunk is empty, and only requests an ack.
    pub frame: Option<T>,
    /// The bytes of the frame in this chunk.
    pub range: Range<usize>,
    /// Whether this chunk completes the frame.
    pub is_last: bool,
    pub wants_ack: bool,
    /// Whether the link has a backlog of bulk data, so that other messages may be late. The backlog is either at the
    /// sender, where control messages overtake it, or in the network, where they wait behind it. The receiver reports a
    /// chunk with this flag as [`Input::Transferring`](crate::interface::Input::Transferring).
    pub has_backlog: bool,
}

impl<T> Chunk<T> {
    /// The head of the chunk, which is sent before the frame's bytes.
    pub fn head(&self) -> [u8; CHUNK_HEAD_LEN] {
        let flags = if self.wants_ack { WANTS_ACK } else { 0 } | if self.has_backlog { HAS_BACKLOG } else { 0 };
        let [a, b, c, d] = (self.range.len() as u32).to_le_bytes();
        [CHUNK_MAGIC, flags, a, b, c, d]
    }
}

impl<T: Clone> Outbox<T> {
    /// The outbox of a new connection.
    pub fn new(options: &Options) -> Self {
        let window_max = WINDOW_MAX.min(options.link_bytes as u64 / 4);
        let window = SendWindow::new(Path::Link, Nanos(options.heartbeat.0 / 2), options.election_timeout, window_max);
        Self {
            frames: VecDeque::new(),
            offset: 0,
            queued_bytes: 0,
            bytes_max: options.link_bytes,
            window,
            bytes_since_ack_request: 0,
            ack_requested_at: Time::ZERO,
            ack_requests: 0,
            peer_micros: 0,
        }
    }

    /// Bytes that have not been sent yet.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Queues a frame of `length` bytes. If the outbox would exceed [`Options::link_bytes`], drops the frame and
    /// returns false. An empty outbox takes any frame, because a peer may have admitted larger requests.
    #[must_use]
    pub fn push(&mut self, frame: T, length: usize) -> bool {
        let fits = self.queued_bytes + length <= self.bytes_max || self.frames.is_empty();
        if fits {
            self.frames.push_back((frame, length));
            self.queued_bytes += length;
        }
        fits
    }

    /// The next chunk that the send window permits. After each push and each ack, the driver calls this until it
    /// returns `None`.
    pub fn next(&mut self, now: Time) -> Option<Chunk<T>> {
        let (frame, length) = self.frames.front()?;
        let limit = self.window.limit(now);
        let free_bytes = limit.saturating_sub(self.window.in_flight() + self.bytes_since_ack_request) as usize;
        if free_bytes == 0 && self.bytes_since_ack_request == 0 {
            return None;
        }
        // Four acks per send window keep data flowing.
        let ack_interval_bytes = (limit as usize / 4).min(CHUNK_MAX);
        let range = self.offset..(self.offset + free_bytes.min(ack_interval_bytes)).min(*length);
        let frame = (free_bytes > 0).then(|| frame.clone());
        let is_last = range.end == *length;
        self.offset = if is_last { 0 } else { range.end };
        self.frames.pop_front_if(|_| is_last);
        self.queued_bytes -= range.len();
        self.bytes_since_ack_request += range.len() as u64;
        let wants_ack = range.len() == free_bytes
            || self.bytes_since_ack_request >= ack_interval_bytes as u64
            || now.since(self.ack_requested_at) >= self.window.target_delay();
        if wants_ack {
            self.ack_requests += 1;
            self.window.send(now, self.ack_requests, self.bytes_since_ack_request);
            self.bytes_since_ack_request = 0;
            self.ack_requested_at = now;
        }
        let has_data_waiting = !is_last || self.queued_bytes > free_bytes - range.len();
        // A burst that fits into the send window leaves the outbox at once, but then delays control messages in the
        // network's buffers.
        let has_data_in_network = self.window.has_long_queue();
        let has_backlog = has_data_waiting || has_data_in_network;
        Some(Chunk { frame, range, is_last, wants_ack, has_backlog })
    }

    /// Handles an ack. Returns whether bulk data is still queued or in flight. If so, the driver reports
    /// [`Input::Transferring`](crate::interface::Input::Transferring).
    pub fn on_ack(&mut self, now: Time, ack: ChunkAck) -> bool {
        let elapsed = ack.micros.wrapping_sub(self.peer_micros as u32).cast_signed();
        self.peer_micros = self.peer_micros.wrapping_add_signed(elapsed.into());
        if let Some(oldest_flight) = self.window.oldest_flight() {
            self.window.acknowledge(now, oldest_flight, Time(self.peer_micros.wrapping_mul(Nanos::micros(1).0)));
        }
        self.queued_bytes > 0 || self.window.in_flight() > 0
    }
}

/// One event in the bytes that arrive on a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Received {
    Message(PeerMessage),
    /// A chunk has fully arrived. Reported only if one of the flags below is set. The driver sends a [`ChunkAck`] if
    /// the chunk requests an ack.
    Chunk {
        wants_ack: bool,
        has_backlog: bool,
    },
    /// The peer has acknowledged a chunk. The driver calls [`Outbox::on_ack`].
    Ack(ChunkAck),
}

/// Separates control frames from bulk frames in the bytes of one link. It holds at most one unfinished frame of each
/// kind.
#[derive(Debug, Default)]
pub struct LinkReader {
    control: FrameReader<PeerMessage>,
    bulk: FrameReader<PeerMessage>,
    /// The head of the current chunk. Its first `head_len` bytes have arrived.
    head: [u8; CHUNK_HEAD_LEN],
    head_len: usize,
    /// Remaining bytes of the current chunk.
    chunk_bytes_left: usize,
}

impl LinkReader {
    /// Like [`FrameReader::read`]: consumes bytes up to the next event. After an error the link must be closed.
    pub fn read(&mut self, bytes: &mut &[u8], payloads: &mut PayloadArena) -> Result<Option<Received>, FrameError> {
        loop {
            let received = if self.head_len == CHUNK_HEAD_LEN && self.chunk_bytes_left == 0 {
                self.end_chunk()
            } else if bytes.is_empty() {
                return Ok(None);
            } else if self.head_len == CHUNK_HEAD_LEN {
                let mut part = &bytes[..self.chunk_bytes_left.min(bytes.len())];
                let offered_len = part.len();
                let message = self.bulk.read(&mut part, payloads)?;
                self.chunk_bytes_left -= offered_len - part.len();
                *bytes = &bytes[offered_len - part.len()..];
                message.map(Received::Message)
            } else if self.head_len > 0 || self.control.buffered_bytes() == 0 && bytes[0] == CHUNK_MAGIC {
                self.read_chunk_head(bytes)?;
                None
            } else {
                self.control.read(bytes, payloads)?.map(Received::Message)
            };
            if received.is_some() {
                return Ok(received);
            }
        }
    }

    fn read_chunk_head(&mut self, bytes: &mut &[u8]) -> Result<(), FrameError> {
        let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_HEAD_LEN - self.head_len));
        self.head[self.head_len..][..part.len()].copy_from_slice(part);
        self.head_len += part.len();
        *bytes = rest;
        if self.head_len == CHUNK_HEAD_LEN && self.head[1] != IS_ACK {
            let [_, flags, length @ ..] = self.head;
            self.chunk_bytes_left = u32::from_le_bytes(length) as usize;
            if flags > (WANTS_ACK | HAS_BACKLOG) || self.chunk_bytes_left > CHUNK_MAX {
                return Err(FrameError::Chunk);
            }
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Option<Received> {
        self.head_len = 0;
        let [_, flags, micros @ ..] = self.head;
        match flags {
            0 => None,
            IS_ACK => Some(Received::Ack(ChunkAck { micros: u32::from_le_bytes(micros) })),
            flags => Some(Received::Chunk { wants_ack: flags & WANTS_ACK != 0, has_backlog: flags & HAS_BACKLOG != 0 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        batch::{BatchBuilder, Command, Timestamp},
        ids::{Incarnation, Index, Sequence, SessionId, View},
        wire::Encoder,
    };
    use alloc::{vec, vec::Vec};

    fn entries(payload_len: usize) -> PeerMessage {
        let mut batch = BatchBuilder::default();
        let session = SessionId { index: Index(1), position: 0 };
        let payload = vec![CHUNK_MAGIC; payload_len].into();
        batch.push(&Command::Request { session, sequence: Sequence(1), acked: Sequence(0), payload });
        let entries = vec![(Index(1), batch.finish(Timestamp::without_leader(Time::ZERO)))];
        PeerMessage::Entries { nonce: (Incarnation(1), 1), leader_state: None, entries }
    }

    fn frame(message: &PeerMessage) -> Vec<u8> {
        Encoder::default().encode(message).unwrap().concat()
    }

    fn drain(outbox: &mut Outbox<Vec<u8>>, now: Time) -> Vec<u8> {
        let bytes = |chunk: Chunk<Vec<u8>>| [&chunk.head(), &chunk.frame.unwrap_or_default()[chunk.range]].concat();
        let empty = |chunk: Chunk<Vec<u8>>| Chunk { range: 0..0, ..chunk };
        core::iter::from_fn(|| outbox.next(now))
            .flat_map(|chunk| bytes(if chunk.frame.is_some() { chunk } else { empty(chunk) }))
            .collect()
    }

    #[test]
    fn heartbeat_overtakes_bulk_frames_which_stay_in_order() {
        let heartbeat =
            PeerMessage::Heartbeat { view: View::ZERO, number: 1, commit_index: Index(1), prefix: Default::default() };
        let bulk = [entries(1 << 20), entries(10), entries(100_000)];
        for chunk_len in [1, 7, 1 << 20] {
            let mut outbox = Outbox::new(&Options::default());
            let mut reader = LinkReader::default();
            for frame in bulk.iter().map(frame) {
                assert!(outbox.push(frame.clone(), frame.len()));
            }
            let mut now = Time::ZERO;
            let mut messages = Vec::new();
            let mut stream = [drain(&mut outbox, now), frame(&heartbeat)].concat();
            assert!(stream.len() < 40_000, "{} bytes before the first ack", stream.len());
            while !stream.is_empty() {
                now = now + Nanos::millis(300);
                for mut bytes in stream.chunks(chunk_len) {
                    while let Some(received) = reader.read(&mut bytes, &mut PayloadArena::default()).unwrap() {
                        match received {
                            Received::Message(message) => messages.push(message),
                            Received::Chunk { wants_ack: true, .. } => _ = outbox.on_ack(now, ChunkAck::new(now)),
                            _ => {}
                        }
                    }
                }
                stream = drain(&mut outbox, now);
            }
            assert_eq!((&messages[0], &messages[1..]), (&heartbeat, &bulk[..]));
        }
    }

    /// Simulates a link of `rate` bytes per second, on which one or both endpoints (`senders`) always have data. Its
    /// round trip changes from `millis[0]` to `millis[1]`. Returns, for the time after the windows have adapted, the
    /// lowest utilization of a direction in percent, and the longest wait of a control frame.
    fn simulate_saturated_link(senders: usize, rate: u64, millis: [u64; 2]) -> (u64, Nanos) {
        let phase = Nanos::millis(40 * millis[0].max(millis[1]).max(100));
        let [changed, adapted, end] = [1, 2, 4].map(|phases| Time::ZERO + phase.times(phases));
        let mut outboxes = [(); 2].map(|()| Outbox::new(&Options::default()));
        // What each endpoint has sent, with its time of arrival: an ack, or `None` for a chunk that requests one.
        let mut wires = [(); 2].map(|()| VecDeque::<(Time, Option<ChunkAck>)>::new());
        let mut now = Time::ZERO;
        let mut idle_at = [Time::ZERO; 2];
        let mut sent_bytes = [0; 2];
        let mut longest_wait = Nanos::ZERO;
        assert!(outboxes.iter_mut().take(senders).all(|outbox| outbox.push((), usize::MAX / 2)));
        while now < end {
            let one_way = Nanos::micros(500 * millis[usize::from(now >= changed)]);
            for side in 0..2 {
                match wires[1 - side].pop_front_if(|(arrival, _)| *arrival <= now) {
                    Some((_, Some(ack))) => _ = outboxes[side].on_ack(now, ack),
                    // 2^32 microseconds are about 4295 seconds. So with this offset, the clock in the acks wraps around
                    // during the run.
                    Some((_, None)) => wires[side]
                        .push_back((idle_at[side].max(now) + one_way, Some(ChunkAck::new(now + Nanos::secs(4283))))),
                    None => {}
                }
                while let Some(Chunk { range, wants_ack, .. }) = outboxes[side].next(now) {
                    idle_at[side] = idle_at[side].max(now) + Nanos(Nanos::secs(range.len() as u64).0 / rate);
                    wires[side].extend(wants_ack.then_some((idle_at[side] + one_way, None)));
                    if now >= adapted {
                        sent_bytes[side] += range.len() as u64;
                        longest_wait = longest_wait.max(idle_at[side].since(now));
                    }
                }
            }
            now = now.max(wires.iter().filter_map(|wire| Some(wire.front()?.0)).min().unwrap());
        }
        (
            100 * sent_bytes[0].min(sent_bytes[senders - 1]) / (rate * end.since(adapted).0 / Nanos::secs(1).0),
            longest_wait,
        )
    }

    #[test]
    fn a_link_is_filled_in_both_directions_at_any_round_trip() {
        for (rate, millis) in [(200_000, [1, 1]), (10_000_000, [150, 1]), (10_000_000, [1, 150]), (500_000, [1, 2000])]
        {
            for senders in [1, 2] {
                let (used, wait) = simulate_saturated_link(senders, rate, millis);
                assert!(
                    used >= [80, 55][senders - 1] && wait <= Nanos::millis(150 + 3 * millis[1]),
                    "{senders} at {millis:?}: {used} %, {wait}"
                );
            }
        }
    }

    /// Sends 30 kB in small frames, which fit into the initial send window. Returns whether the last chunk announces a
    /// backlog.
    fn send_burst(outbox: &mut Outbox<()>, now: Time) -> bool {
        let mut has_backlog = false;
        for _ in 0..6 {
            assert!(outbox.push((), 5000));
            let chunk = outbox.next(now).unwrap();
            assert!(chunk.is_last);
            has_backlog = chunk.has_backlog;
        }
        has_backlog
    }

    #[test]
    fn a_burst_that_fits_into_the_send_window_announces_a_backlog_only_on_a_slow_link() {
        for (burst_duration, is_slow) in [(Nanos::millis(1), false), (Nanos::millis(300), true)] {
            let mut outbox = Outbox::new(&Options::default());
            assert!(!send_burst(&mut outbox, Time::ZERO));
            let now = Time::ZERO + burst_duration;
            while outbox.on_ack(now, ChunkAck::new(now)) {}
            assert_eq!(send_burst(&mut outbox, now), is_slow);
        }
    }

    #[test]
    fn outbox_is_bounded_and_ignores_unsolicited_ack() {
        let mut outbox = Outbox::new(&Options::default());
        assert!(!outbox.on_ack(Time::ZERO, ChunkAck::new(Time::ZERO)));
        assert!(outbox.push((), Options::default().link_bytes) && !outbox.push((), 1));
    }

    #[test]
    fn invalid_chunk_is_rejected() {
        for head in
            [[CHUNK_MAGIC, 8, 0, 0, 0, 0], [CHUNK_MAGIC, IS_ACK | WANTS_ACK, 0, 0, 0, 0], [CHUNK_MAGIC, 0, 1, 0, 1, 0]]
        {
            let read = LinkReader::default().read(&mut &head[..], &mut PayloadArena::default());
            assert_eq!(read, Err(FrameError::Chunk));
        }
    }
}
