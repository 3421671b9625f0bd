//! The parts of gRPC that are the same for servers and clients: message prefixes, gzip, and error texts.

use crate::{
    error::{self, Code, Error},
    rejections::Limit,
};
use flate2::bufread::GzDecoder;
use http::HeaderMap;
use iosdb_core::Nanos;
use miniz_oxide::inflate::{
    TINFLStatus,
    core::{
        DecompressorOxide, decompress,
        inflate_flags::{TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY, TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF},
    },
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// The size in bytes of the prefix before each message: a compression flag, and the length.
pub(crate) const PREFIX_LENGTH: usize = 5;

/// The longest message that gRPC libraries accept.
pub(crate) const LENGTH_MAX: usize = i32::MAX as usize;
/// A compressed message may have this many deflate blocks, and one more for each KiB of output.
const SHORT_BLOCKS_MAX: usize = 16;
/// The protocol allows no more digits in `grpc-timeout`.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// The options that a client sets in the headers of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CallOptions {
    /// The client wants an error if this member has no leader.
    pub needs_leader: bool,
    /// With `ios-read: stale`, the call reads this member's own state, and can change nothing.
    pub is_stale: bool,
    /// How long the client waits; zero without a valid `grpc-timeout`.
    pub timeout: Nanos,
    /// Set if the call comes from etcd's Go client, whose rules for retries the gateway relies on.
    pub go_client: Option<GoClient>,
    /// For metrics: the digit `n`, if the header `client-api-version` is `3.n`. Other values are not kept, so that
    /// clients cannot create arbitrary series.
    pub minor_version: Option<u8>,
}

/// The version of etcd's Go client, which that client sends in the header `client-api-version`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GoClient {
    Before3_5,
    V3_5,
    Since3_6,
}

impl GoClient {
    fn parse(header: &[u8]) -> Self {
        match header {
            b"3.3" | b"3.4" => Self::Before3_5,
            b"3.5" => Self::V3_5,
            _ => Self::Since3_6,
        }
    }
}

impl CallOptions {
    pub fn new(headers: &HeaderMap, leader_header: &str) -> Self {
        let timeout = headers.get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
        let needs_leader = headers.get(leader_header).is_some_and(|value| value == "true");
        let is_stale = headers.get("ios-read").is_some_and(|value| value == "stale");
        let go_client = headers.get("client-api-version").map(|value| GoClient::parse(value.as_bytes()));
        let minor_version = match headers.get("client-api-version").map(|value| value.as_bytes()) {
            Some([b'3', b'.', digit @ b'0'..=b'9']) => Some(digit - b'0'),
            _ => None,
        };
        Self { needs_leader, is_stale, timeout: timeout.unwrap_or_default(), go_client, minor_version }
    }

    /// The error that rejects a call because of `cause`, if the call has had no effect. The Go client gets the only
    /// error after which it retries at another member, unless it has requested an error if there is no leader.
    pub fn rejection(&self, cause: Error) -> Error {
        let wants_cause = self.needs_leader && cause.text == error::NO_LEADER.text;
        if self.go_client.is_some() && !wants_cause {
            error::NO_CONNECTION
        } else {
            cause.with_kind(error::Kind::Rejected)
        }
    }
}

fn parse_timeout(text: &[u8]) -> Option<Nanos> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| digits.len() <= TIMEOUT_DIGITS_MAX)?;
    let unit = match unit {
        b'H' => Nanos::secs(3600),
        b'M' => Nanos::secs(60),
        b'S' => Nanos::secs(1),
        b'm' => Nanos::millis(1),
        b'u' => Nanos::micros(1),
        b'n' => Nanos(1),
        _ => return None,
    };
    Some(unit.times(str::from_utf8(digits).ok()?.parse().ok()?))
}

/// The prefix of a message with `length` bytes.
pub(crate) fn prefix(length: usize) -> [u8; PREFIX_LENGTH] {
    let length = u32::try_from(length).expect("messages are bounded below 4 GiB");
    let [a, b, c, d] = length.to_be_bytes();
    [0, a, b, c, d]
}

/// The length of the first message in `data`, including its prefix. Returns `None` if the prefix is still incomplete.
/// Fails if the message has more than `limit` bytes.
pub(crate) fn message_length(data: &[u8], limit: usize) -> Result<Option<usize>, Error> {
    let Some(([flag, length @ ..], _)) = data.split_first_chunk::<PREFIX_LENGTH>() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    match flag {
        2.. => Err(error::BAD_MESSAGE),
        _ if length > limit => Err(Error::message_too_long(length, limit)),
        _ => Ok(Some(PREFIX_LENGTH + length)),
    }
}

/// Whether the first message in `data` is compressed.
pub(crate) fn is_compressed(data: &[u8]) -> bool {
    data.first() == Some(&1)
}

/// Decompresses a message into `plain`. Fails as soon as the output exceeds `limit` bytes, regardless of the length
/// that the message declares.
pub(crate) fn gunzip(message: &[u8], limit: usize, plain: &mut Vec<u8>) -> Result<(), Error> {
    let failed =
        |reason| Error::with_text(Code::Internal, format!("grpc: failed to decompress the received message: {reason}"));
    let header = GzDecoder::new(message);
    let mut rest = header.header().map(|_| *header.get_ref()).ok_or_else(|| failed("invalid gzip header"))?;
    let flags = TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY;
    let mut state = DecompressorOxide::new();
    let mut length = 0;
    let mut blocks = 0;
    loop {
        let (status, read, written) = decompress(&mut state, rest, plain, length, flags);
        rest = &rest[read..];
        length += written;
        match status {
            _ if length > limit => {
                let text = format!("grpc: received message after decompression larger than max {limit}");
                return Err(Error::with_text(Code::ResourceExhausted, text).with_limit(Limit::MaxRequestBytes));
            }
            TINFLStatus::Done => break,
            TINFLStatus::HasMoreOutput => plain.resize((2 * length + 256).min(limit + 1), 0),
            // Limit the number of blocks, because a block of only ten bits takes as long to decode as a kilobyte of
            // output. Real compressors produce far longer blocks.
            TINFLStatus::BlockBoundary if blocks < SHORT_BLOCKS_MAX + length / 1024 => blocks += 1,
            TINFLStatus::BlockBoundary => return Err(failed("too many short blocks")),
            _ => return Err(failed("corrupt deflate stream")),
        }
    }
    plain.truncate(length);
    plain.shrink_to_fit();
    match rest.strip_prefix([crc32fast::hash(plain), length as u32].map(u32::to_le_bytes).as_flattened()) {
        Some([]) => Ok(()),
        // Trailing data, such as a second gzip stream, would be silently dropped.
        Some(_) => Err(error::BAD_MESSAGE),
        None => Err(failed("wrong checksum")),
    }
}

/// Percent-encodes `%` and every byte that is not printable ASCII, as gRPC does in the text of an error.
pub(crate) fn percent_encoded(text: &str) -> String {
    const ENCODED: AsciiSet = CONTROLS.add(b'%');
    utf8_percent_encode(text, &ENCODED).to_string()
}

/// Decodes percent-encoded text, from gRPC or from a URL. Returns `None` if the encoding is invalid.
pub fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    // The library keeps an invalid escape as it is. A client that forgets to encode `%` would then get the right key
    // for `50%off`, but a wrong one for `50%ad`, so it is better to reject the mistake where it can be detected.
    let begins_with_byte = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(begins_with_byte).then(|| percent_decode_str(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_empty_blocks_is_rejected() {
        let message = |repetitions| {
            [&[0x1f, 0x8b, 8][..], &[0; 7], &[2, 8, 0x20, 0x80, 0].repeat(repetitions), &[3], &[0; 9]].concat()
        };
        assert_eq!(
            [4, 5].map(|repetitions| gunzip(&message(repetitions), 100, &mut Vec::new()).is_ok()),
            [true, false]
        );
    }

    #[test]
    fn percent_decoding_round_trips_and_rejects_invalid_input() {
        assert_eq!(percent_decoded("a%2Fb%c3%a9+%ff%00").as_deref(), Some(&b"a/b\xc3\xa9+\xff\0"[..]));
        assert_eq!(percent_encoded("100 % é\n~\x7f"), "100 %25 %C3%A9%0A~%7F");
        for bad in ["%", "%2", "%g0", "%%20", "%2é"] {
            assert_eq!(percent_decoded(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_timeout_has_at_most_eight_digits() {
        assert_eq!([&b"00000001S"[..], b"000000001S"].map(parse_timeout), [Some(Nanos::secs(1)), None]);
    }
}
