//! Messages that are too long to be held in memory.
//!
//! Both gRPC messages and nested protobuf messages are length-prefixed. So the key ranges in a long message are read
//! twice: first to measure their encoded length, and then to send them at the client's pace.

use super::long_ranges::RangePages;
use crate::{calls::Call, error::Error, grpc, messages::mvccpb::KeyValue, rejections::Limit, transport::ReplyPart};
use iosdb_core::LeaseId;
use prost::{
    Message,
    encoding::{self, WireType},
};

/// How the key-value pairs of a range are encoded in a message. `tag` is the protobuf field number.
#[derive(Clone, Copy)]
pub(super) enum PairEncoding {
    Pairs {
        tag: u32,
    },
    /// Only the keys that are attached to this lease.
    KeysOf {
        tag: u32,
        lease: LeaseId,
    },
}

impl PairEncoding {
    fn encoded_len(self, pairs: &[KeyValue]) -> usize {
        match self {
            Self::Pairs { tag } => encoding::message::encoded_len_repeated(tag, pairs),
            Self::KeysOf { .. } => self.encode(pairs).len(),
        }
    }

    fn encode(self, pairs: &[KeyValue]) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Pairs { tag } => {
                out.reserve_exact(self.encoded_len(pairs));
                encoding::message::encode_repeated(tag, pairs, &mut out);
            }
            Self::KeysOf { tag, lease } => {
                let attached = pairs.iter().filter(|pair| pair.lease == lease.0.cast_signed());
                attached.for_each(|pair| encoding::bytes::encode(tag, &pair.key, &mut out));
            }
        }
        out
    }
}

enum Chunk {
    Encoded(Vec<u8>),
    /// A placeholder for a range, which is read again when the message is sent. `length` is its encoded length.
    Unread {
        pages: Box<RangePages>,
        items: PairEncoding,
        length: usize,
    },
}

/// An encoded message with placeholders for its ranges. Fields must be added in field number order.
#[derive(Default)]
pub(super) struct LongMessage {
    chunks: Vec<Chunk>,
    length: usize,
}

impl LongMessage {
    /// A message that begins with the fields that are set in `fields`.
    pub fn new(fields: &impl Message) -> Self {
        let mut message = Self::default();
        message.add_fields(fields);
        message
    }

    pub fn add_fields(&mut self, fields: &impl Message) {
        self.add_encoded(fields.encode_to_vec());
    }

    fn add_encoded(&mut self, bytes: Vec<u8>) {
        self.length += bytes.len();
        self.chunks.push(Chunk::Encoded(bytes));
    }

    /// Adds a range, and reads it once to measure its encoded length. Returns the copy of `pages` that did this
    /// read, which has no pages left.
    pub async fn add_range(
        &mut self,
        call: &Call,
        pages: RangePages,
        items: PairEncoding,
    ) -> Result<RangePages, Error> {
        let mut measured = pages.clone();
        let mut length = 0;
        while let Some(pairs) = measured.next(call).await? {
            length += items.encoded_len(&pairs);
            check_length(self.length + length)?;
        }
        if length > 0 {
            self.length += length;
            self.chunks.push(Chunk::Unread { pages: Box::new(pages), items, length });
        }
        Ok(measured)
    }

    /// Adds a message as the field with the number `tag`.
    pub fn add_message(&mut self, tag: u32, message: Self) -> Result<(), Error> {
        let mut prefix = Vec::new();
        encoding::encode_key(tag, WireType::LengthDelimited, &mut prefix);
        encoding::encode_varint(message.length as u64, &mut prefix);
        self.add_encoded(prefix);
        self.length += message.length;
        self.chunks.extend(message.chunks);
        check_length(self.length)
    }

    pub async fn send(self, call: &Call) -> Result<(), Error> {
        check_length(self.length)?;
        let mut total = Some(self.length);
        let mut send = async |part: Vec<u8>| {
            if part.is_empty() {
                return;
            }
            match total.take() {
                Some(total) if total == part.len() => return call.reply_part(ReplyPart::Whole(part.into())),
                Some(total) => call.reply_part(ReplyPart::First(part.into(), total)),
                None => call.reply_part(ReplyPart::Next(part.into())),
            }
            call.wait_for_capacity().await;
        };
        // Coalesce short chunks into one send.
        let mut unsent = Vec::new();
        for chunk in self.chunks {
            match chunk {
                Chunk::Encoded(bytes) => unsent.extend(bytes),
                Chunk::Unread { mut pages, items, length } => {
                    send(std::mem::take(&mut unsent)).await;
                    let mut sent_bytes = 0;
                    while let Some(part) = pages.next(call).await?.map(|pairs| items.encode(&pairs)) {
                        sent_bytes += part.len();
                        send(part).await;
                    }
                    assert_eq!(sent_bytes, length, "two reads of one revision have the same result");
                }
            }
            if unsent.len() >= call.limits().unread_bytes_max {
                send(std::mem::take(&mut unsent)).await;
            }
        }
        send(unsent).await;
        Ok(())
    }
}

fn check_length(length: usize) -> Result<(), Error> {
    if length > grpc::LENGTH_MAX { Err(Error::reply_too_long(Limit::ReplyBytes, grpc::LENGTH_MAX)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_two_gibibytes_is_rejected() {
        assert_eq!([(2 << 30) - 1, 2 << 30].map(|length| check_length(length).is_ok()), [true, false]);
    }
}
