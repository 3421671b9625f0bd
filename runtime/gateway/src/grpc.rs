//! The parts of gRPC that are the same for servers and clients: message prefixes, gzip, and error texts.

use crate::{
    error::{self, Code, Error},
    refusals::Limit,
};
use flate2::bufread::GzDecoder;
use std::io::Read;

/// The size in bytes of the prefix before each message: a compression flag, and the length.
pub(crate) const PREFIX_LENGTH: usize = 5;

/// The longest message that gRPC libraries accept.
pub(crate) const LENGTH_MAX: usize = i32::MAX as usize;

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
    let mut decoder = GzDecoder::new(message).take(limit as u64 + 1);
    match decoder.read_to_end(plain) {
        // Reject trailing data, such as a second gzip stream, which would otherwise be silently dropped.
        Ok(length) if length <= limit && !decoder.get_ref().get_ref().is_empty() => Err(error::BAD_MESSAGE),
        Ok(length) if length <= limit => Ok(()),
        Ok(_) => {
            let text = format!("grpc: received message after decompression larger than max {limit}");
            Err(Error::with_text(Code::ResourceExhausted, text).at(Limit::MaxRequestBytes))
        }
        Err(why) => {
            Err(Error::with_text(Code::Internal, format!("grpc: failed to decompress the received message: {why}")))
        }
    }
}

/// Percent-encodes `%` and every byte that is not printable ASCII, as gRPC does in the text of an error.
pub(crate) fn percent_encoded(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte {
            b'%' | ..b' ' | 0x7f.. => encoded.push_str(&format!("%{byte:02X}")),
            _ => encoded.push(char::from(byte)),
        }
    }
    encoded
}

/// Decodes percent-encoded text, from gRPC or from a URL. Returns `None` if the encoding is invalid.
pub fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                (digit()? << 4 | digit()?) as u8
            }
            other => other,
        });
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_decoding_round_trips_and_rejects_invalid_input() {
        assert_eq!(percent_decoded("a%2Fb%c3%a9+%ff%00").as_deref(), Some(&b"a/b\xc3\xa9+\xff\0"[..]));
        assert_eq!(percent_encoded("100 % é\n"), "100 %25 %C3%A9%0A");
        for bad in ["%", "%2", "%g0"] {
            assert_eq!(percent_decoded(bad), None, "{bad}");
        }
    }
}
