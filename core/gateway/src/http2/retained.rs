//! Estimates the memory that `h2` keeps for a connection, apart from its open streams.
//!
//! `h2` does not report its memory, and a client can make it keep far more than the open streams need:
//! - Its tables of streams and frames never shrink.
//! - It remembers the streams that it has reset, in order to ignore their late frames.
//! - It collects an incomplete block of headers. And each entry in its table of earlier headers (HPACK) may keep a
//!   whole receive buffer alive.

use crate::authority::{FRAME_HEADER_LENGTH, RST_STREAM};

/// How many reset streams `h2` remembers. Its default is twice the limit on concurrent streams, which would take 55 MiB
/// for each connection. A client that sends more than 1024 frames on forgotten streams loses its connection.
pub(super) const RESET_STREAMS_MAX: usize = 2048;
const RESET_STREAM_BYTES: usize = 512;
/// The part of a stream's memory that remains allocated after the stream is closed.
const CLOSED_STREAM_BYTES: usize = 1 << 10;
/// An estimate of the most memory that the HPACK table can keep alive. It also cannot keep more than was received.
const RECEIVE_BUFFER_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct RetainedMemory {
    received_bytes: usize,
    /// The highest number of streams at the same time.
    peak_streams: usize,
    sent_resets: usize,
    /// The header of the current output frame, of which `header_length` bytes have been seen so far.
    header: [u8; FRAME_HEADER_LENGTH],
    header_length: usize,
    /// The number of output bytes that remain before the next frame begins.
    payload_bytes_left: usize,
}

impl RetainedMemory {
    /// Records `bytes` of input. `streams` is the number of streams, including those that this input may open.
    pub fn record_input(&mut self, bytes: usize, streams: usize) {
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        self.peak_streams = self.peak_streams.max(streams);
    }

    /// Counts the `RST_STREAM` frames in the output. This is the only way to find the resets that `h2` sends by itself.
    pub fn record_output(&mut self, mut output: &[u8]) {
        while self.sent_resets < RESET_STREAMS_MAX {
            let skipped = self.payload_bytes_left.min(output.len());
            self.payload_bytes_left -= skipped;
            output = &output[skipped..];
            let copied = (FRAME_HEADER_LENGTH - self.header_length).min(output.len());
            self.header[self.header_length..][..copied].copy_from_slice(&output[..copied]);
            self.header_length += copied;
            output = &output[copied..];
            if self.header_length < FRAME_HEADER_LENGTH {
                return;
            }
            let [high, middle, low, kind, ..] = self.header;
            self.header_length = 0;
            self.payload_bytes_left = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.sent_resets += usize::from(kind == RST_STREAM);
        }
    }

    pub fn bytes(&self, open_streams: usize) -> usize {
        self.received_bytes.min(RECEIVE_BUFFER_BYTES_MAX)
            + self.peak_streams.saturating_sub(open_streams) * CLOSED_STREAM_BYTES
            + self.sent_resets * RESET_STREAM_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resets_are_counted_however_the_output_is_split() {
        let reset = [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, 8];
        let data_with_the_bytes_of_a_reset = [&[0, 0, 13, 0, 0, 0, 0, 0, 1][..], &reset].concat();
        let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let output = [&reset[..], &data_with_the_bytes_of_a_reset, &empty_settings, &reset].concat();
        for length in 1..=output.len() {
            let mut memory = RetainedMemory::default();
            output.chunks(length).for_each(|chunk| memory.record_output(chunk));
            assert_eq!(memory.sent_resets, 2, "{length}");
        }
    }
}
