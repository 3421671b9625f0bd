//! Makes the requests of Go clients acceptable to `h2`, the HTTP/2 library.
//!
//! Clients of etcd before 3.5.5 send names such as `http://10.0.0.1:2379` or `#initially=[10.0.0.1:2379]` as the
//! `:authority` of a request. Such a name is not a valid authority. Servers in Go accept it, but `h2` rejects the
//! request. So a filter replaces an invalid authority by a constant before `h2` sees it. A valid authority is kept,
//! because the checks for [browsers](crate::browsers) read it.
//!
//! An HTTP/2 frame has this layout:
//! ```text
//! frame  length u24  type u8  flags u8  stream u32  payload
//! ```
//! The filter changes only frames that begin a request. It also records whether a request was cancelled.
//!
//! The headers are compressed (HPACK). A field is sent either in full, or as an index into a table of earlier fields
//! that both sides keep. So only the first request of a connection spells out the authority. The constant is never
//! longer than the authority that it replaces, so the server's table fills no faster than the client's. Thus the server
//! evicts no field before the client does, and every index has the same meaning for both.

use bytes::{Buf, BufMut, BytesMut};
use http::uri::Authority;
use std::ops::Range;

/// Length of the connection preface, which precedes the first frame.
const PREFACE_LENGTH: usize = 24;
pub(crate) const FRAME_HEADER_LENGTH: usize = 9;
/// Maximum length of a frame's payload. Longer frames are invalid, because this server never raises the limit.
const PAYLOAD_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
/// The highest bit of a stream number is reserved.
const STREAM_MASK: u32 = u32::MAX >> 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of the name `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The encoded replacement of an invalid authority: a length and a letter.
const REPLACEMENT_AUTHORITY: [u8; 2] = [1, b'h'];
/// The part of HPACK's Huffman code (RFC 7541, appendix B) that host names need. Each row is a run of consecutive
/// codes: their length in bits, the first code, and the characters that they encode.
const HUFFMAN_CODES: [(u32, u32, &[u8]); 5] = [
    (5, 0x00, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (13, 0x1ffb, b"[]"),
];

/// Filters the received bytes of one connection.
#[derive(Debug)]
pub(crate) struct AuthorityFilter {
    /// How many of the next bytes pass through unchanged.
    passthrough_bytes: usize,
    /// The received part of an incomplete frame.
    frame: BytesMut,
    /// A `RST_STREAM` frame has arrived since the last [`AuthorityFilter::take_reset_flag`].
    has_reset: bool,
    /// Counts the frames for which `h2` visits every stream.
    pub expensive_frames: usize,
    /// Counts the frames that may open a stream.
    pub new_streams: usize,
    /// Counts the resets of streams that were opened since [`AuthorityFilter::begin_burst`].
    pub early_resets: usize,
    /// The highest stream that a frame has opened so far, and the highest before the current burst.
    last_stream: u32,
    last_stream_before_burst: u32,
}

impl Default for AuthorityFilter {
    fn default() -> Self {
        Self {
            passthrough_bytes: PREFACE_LENGTH,
            frame: BytesMut::new(),
            has_reset: false,
            expensive_frames: 0,
            new_streams: 0,
            early_resets: 0,
            last_stream: 0,
            last_stream_before_burst: 0,
        }
    }
}

impl AuthorityFilter {
    /// Filters received bytes, and appends the result to `out`.
    pub fn process(&mut self, mut bytes: &[u8], out: &mut BytesMut) {
        while !bytes.is_empty() {
            if self.passthrough_bytes > 0 {
                let (unchanged, rest) = bytes.split_at(self.passthrough_bytes.min(bytes.len()));
                out.extend_from_slice(unchanged);
                self.passthrough_bytes -= unchanged.len();
                bytes = rest;
                continue;
            }
            let missing = self.frame_length().unwrap_or(FRAME_HEADER_LENGTH) - self.frame.len();
            let (part, rest) = bytes.split_at(missing.min(bytes.len()));
            self.frame.extend_from_slice(part);
            bytes = rest;
            let Some(length) = self.frame_length() else { continue };
            let kind = self.frame[3];
            // Only the frames that the filter needs are buffered here. Header frames are among them, also because `h2`
            // decodes headers only when their frame is complete. If `h2` buffered such a frame itself, the work of
            // decoding the whole frame would be attributed to its last byte.
            if !matches!(kind, HEADERS | CONTINUATION | RST_STREAM) || length > FRAME_HEADER_LENGTH + PAYLOAD_MAX {
                self.expensive_frames += usize::from(matches!(kind, SETTINGS | GOAWAY));
                self.passthrough_bytes = length - self.frame.len();
                out.extend_from_slice(&self.frame);
                self.frame.clear();
            } else if self.frame.len() == length {
                let stream = (&self.frame[5..]).get_u32() & STREAM_MASK;
                if kind == HEADERS {
                    self.last_stream = self.last_stream.max(stream);
                    self.new_streams += 1;
                    replace_authority(&self.frame, out);
                } else {
                    self.has_reset |= kind == RST_STREAM;
                    self.early_resets += usize::from(kind == RST_STREAM && stream > self.last_stream_before_burst);
                    out.extend_from_slice(&self.frame);
                }
                self.frame.clear();
            }
        }
    }

    /// Starts to count [`AuthorityFilter::early_resets`] anew.
    pub fn begin_burst(&mut self) {
        self.early_resets = 0;
        self.last_stream_before_burst = self.last_stream;
    }

    /// Whether a `RST_STREAM` frame has arrived since the last call.
    pub fn take_reset_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_reset)
    }

    /// The length of the frame including its header, once the header has arrived.
    fn frame_length(&self) -> Option<usize> {
        let [a, b, c, ..] = *self.frame.first_chunk::<FRAME_HEADER_LENGTH>()?;
        Some(FRAME_HEADER_LENGTH + u32::from_be_bytes([0, a, b, c]) as usize)
    }
}

/// Appends a `HEADERS` frame to `out`, with [`REPLACEMENT_AUTHORITY`] instead of its authority if the authority is
/// invalid.
fn replace_authority(frame: &[u8], out: &mut BytesMut) {
    let value = header_block(frame).and_then(|header_block| find_authority(frame, header_block));
    let Some(value) = value.filter(|value| !is_valid_authority(&frame[value.clone()])) else {
        return out.extend_from_slice(frame);
    };
    let length = frame.len() - FRAME_HEADER_LENGTH - value.len() + REPLACEMENT_AUTHORITY.len();
    out.extend_from_slice(&(length as u32).to_be_bytes()[1..]);
    out.put(&frame[3..value.start]);
    out.put(&REPLACEMENT_AUTHORITY[..]);
    out.put(&frame[value.end..]);
}

/// Whether `value`, an HPACK string with its length prefix, is an authority that `h2` accepts.
fn is_valid_authority(value: &[u8]) -> bool {
    let Some((_, offset)) = decode_integer(value, 0, 7) else { return false };
    let text = if value[0] & 0x80 == 0 { Some(value[offset..].to_vec()) } else { huffman_decoded(&value[offset..]) };
    text.is_some_and(|text| Authority::try_from(text).is_ok())
}

/// Decodes Huffman-coded text. Returns `None` if it has a character that is not in [`HUFFMAN_CODES`].
fn huffman_decoded(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut code = 0u32;
    let mut length = 0;
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| u32::from(byte >> shift & 1))) {
        code = code << 1 | bit;
        length += 1;
        let mut rows = HUFFMAN_CODES.iter().filter(|(bits, ..)| *bits == length);
        if let Some(letter) = rows.find_map(|(_, first, letters)| letters.get(code.checked_sub(*first)? as usize)) {
            text.push(*letter);
            code = 0;
            length = 0;
        } else if length >= 13 {
            // No code in `HUFFMAN_CODES` is longer than 13 bits.
            return None;
        }
    }
    // The last byte is padded with ones.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

/// The position of the header block in a frame.
fn header_block(frame: &[u8]) -> Option<Range<usize>> {
    let flags = frame[4];
    let mut start = FRAME_HEADER_LENGTH;
    let mut end = frame.len();
    if flags & PADDED != 0 {
        end = end.checked_sub(usize::from(*frame.get(start)?))?;
        start += 1;
    }
    if flags & PRIORITY != 0 {
        // Skip the stream dependency (4 bytes) and the weight (1 byte).
        start += 5;
    }
    (start <= end).then_some(start..end)
}

/// The position of the authority's value, including its length prefix. `None` if the value is empty, or if the field is
/// sent as an index into the table of earlier fields.
fn find_authority(frame: &[u8], header_block: Range<usize>) -> Option<Range<usize>> {
    let mut offset = header_block.start;
    let bytes = &frame[..header_block.end];
    loop {
        let kind = *bytes.get(offset)?;
        // The high bits select the representation: indexed, literal with indexing, table size update, or plain
        // literal. An integer begins in the remaining `bits` bits.
        let bits = match kind {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let name_index;
        (name_index, offset) = decode_integer(bytes, offset, bits)?;
        if matches!(bits, 7 | 5) {
            continue;
        }
        if name_index == 0 {
            offset = end_of_string(bytes, offset)?;
        }
        let end = end_of_string(bytes, offset)?;
        if name_index == AUTHORITY_INDEX {
            return (end > offset + 1).then_some(offset..end);
        }
        offset = end;
    }
}

/// Decodes an integer that begins in the low `bits` bits of `bytes[at]`. Returns the integer and the position after it.
fn decode_integer(bytes: &[u8], mut offset: usize, bits: u32) -> Option<(usize, usize)> {
    let prefix_max = (1 << bits) - 1;
    let mut number = usize::from(*bytes.get(offset)?) & prefix_max;
    offset += 1;
    if number < prefix_max {
        return Some((number, offset));
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(*bytes.get(offset)?);
        offset += 1;
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((number, offset));
        }
    }
    None
}

/// The position after the length-prefixed HPACK string that begins at `bytes[at]`. `None` if the string is incomplete.
fn end_of_string(bytes: &[u8], offset: usize) -> Option<usize> {
    let (length, offset) = decode_integer(bytes, offset, 7)?;
    Some(offset + length).filter(|end| *end <= bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1][..], payload].concat()
    }

    /// The output of the filter, which must not depend on how the input is split.
    fn filtered(bytes: &[u8]) -> Vec<u8> {
        let results = (1..=bytes.len()).map(|length| {
            let mut filter = AuthorityFilter::default();
            let mut out = BytesMut::new();
            bytes.chunks(length).for_each(|chunk| filter.process(chunk, &mut out));
            out.to_vec()
        });
        let mut results: Vec<Vec<u8>> = results.collect();
        results.dedup();
        assert_eq!(results.len(), 1);
        results.remove(0)
    }

    #[test]
    fn only_the_authority_of_a_request_is_replaced() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        // The fields are a method, a literal name and value, the authority, and one more field.
        let fields = |authority: &[u8]| [&[0x83, 0x40, 1, b'a', 2, b'b', b'c', 0x41][..], authority, &[0x84]].concat();
        let original = fields(b"\x0ahttp://a:1");
        let replaced = fields(&REPLACEMENT_AUTHORITY);
        let other_frames = [frame(0, 0, &original), frame(RST_STREAM, 0, &[0, 0, 0, 8])].concat();
        for (flags, head, tail) in [
            (0, &b""[..], &b""[..]),
            (PADDED, &[2], &[0, 0]),
            (PRIORITY, &[0; 5], b""),
            (PADDED | PRIORITY, &[1, 0, 0, 0, 0, 0], &[0]),
        ] {
            let request = |fields: &[u8]| frame(HEADERS, flags, &[head, fields, tail].concat());
            let all = |fields| [&preface[..], &other_frames, &request(fields), &other_frames].concat();
            assert_eq!(filtered(&all(&original)), all(&replaced));
        }
    }

    #[test]
    fn valid_authority_is_kept() {
        // The second valid authority is an example from RFC 7541.
        let example = b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(huffman_decoded(&example[1..]).unwrap(), b"www.example.com");
        for value in [&b"\x0a[::1]:2379"[..], example] {
            let bytes = [&[b'x'; PREFACE_LENGTH][..], &frame(HEADERS, 0, &[&[0x41], value].concat())].concat();
            assert_eq!(filtered(&bytes), bytes);
        }
        let url = b"\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        assert_eq!(huffman_decoded(&url[1..]).unwrap(), b"https://www.example.com");
        assert!(!is_valid_authority(url) && !is_valid_authority(b"\x82\xff\xff"));
    }

    #[test]
    fn empty_or_malformed_headers_pass_unchanged() {
        let blocks: [&[u8]; 5] = [b"", &[0x41], &[0x41, 0], &[0x41, 0x7f, 0xff, 0xff, 0xff], &[0x41, 9, b'a']];
        for header_block in blocks {
            for flags in [0, PADDED, PRIORITY] {
                let bytes = [&[b'x'; PREFACE_LENGTH][..], &frame(HEADERS, flags, header_block)].concat();
                assert_eq!(filtered(&bytes), bytes, "{header_block:?}");
            }
        }
    }

    #[test]
    fn an_oversized_frame_is_not_buffered() {
        let passed_bytes = |length: usize| {
            let header = [&(length as u32).to_be_bytes()[1..], &[HEADERS, 0, 0, 0, 0, 1]].concat();
            let mut out = BytesMut::new();
            AuthorityFilter::default().process(&[&[0; PREFACE_LENGTH][..], &header, b"x"].concat(), &mut out);
            out.len() - PREFACE_LENGTH
        };
        assert_eq!([PAYLOAD_MAX, PAYLOAD_MAX + 1].map(passed_bytes), [0, FRAME_HEADER_LENGTH + 1]);
    }
}
