//! Long replies that differ only in their headers share their memory until they are sent.
//!
//! Many clients often read or watch the same long value, and some read their replies slowly or never. A copy for each
//! client would need new memory from the operating system, which zeroes that memory first. A virtual machine may also
//! have to get the memory from its host. That takes milliseconds, during which no client is served.
//!
//! Sharing affects only speed: the memory limits count each reply in full.

use bytes::Bytes;
use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

/// The minimum size in bytes of a shared reply. Shorter replies fit into HTTP/2's initial flow control window, so they
/// rarely wait to be sent.
const SHARED_BYTES_MIN: usize = 64 << 10;
/// Maximum number of different replies in the cache.
const CACHE_CAPACITY: usize = 64;
/// A new reply is first compared with the cached ones by a prefix of this many bytes. Only the newest cached reply that
/// matches is then compared in full. The prefix holds the reply's first key and the revisions of that key.
const PREFIX_LENGTH: usize = 512;
/// The protobuf tag of field 1. In etcd's replies, that field is the header.
const HEADER_TAG: u8 = 0x0a;

/// The bodies of recent long replies, oldest first. Each body is freed as soon as no connection needs it.
#[derive(Default)]
pub(crate) struct ReplyBodyCache(VecDeque<Weak<Bytes>>);

struct Body(Arc<Bytes>);

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl ReplyBodyCache {
    /// Splits a message into its header and its body. The body may share its memory with other replies. If the message
    /// is too short to be shared, or has no short header, the first part is empty and the second is the whole message.
    pub fn split(&mut self, mut message: Bytes) -> (Vec<u8>, Bytes) {
        if message.len() < SHARED_BYTES_MIN {
            return (Vec::new(), message);
        }
        let header_length = match message[..] {
            [HEADER_TAG, length @ ..0x80, ..] => 2 + usize::from(length),
            _ => 0,
        };
        // Copy the header, because a slice would keep the whole message in memory.
        let header = message.split_to(header_length).to_vec();
        let body = self.find(&message).unwrap_or_else(|| self.insert(message));
        (header, Bytes::from_owner(Body(body)))
    }

    fn find(&self, body: &[u8]) -> Option<Arc<Bytes>> {
        let is_similar =
            |cached: &Arc<Bytes>| cached.len() == body.len() && cached[..PREFIX_LENGTH] == body[..PREFIX_LENGTH];
        let is_equal = |cached: &Arc<Bytes>| cached.as_ptr() == body.as_ptr() || cached[..] == *body;
        self.0.iter().rev().filter_map(Weak::upgrade).find(is_similar).filter(is_equal)
    }

    fn insert(&mut self, body: Bytes) -> Arc<Bytes> {
        self.0.retain(|cached| cached.strong_count() > 0);
        if self.0.len() == CACHE_CAPACITY {
            self.0.pop_front();
        }
        let body = Arc::new(body);
        self.0.push_back(Arc::downgrade(&body));
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{
        etcdserverpb::{RangeResponse, ResponseHeader},
        mvccpb::KeyValue,
    };
    use prost::Message;

    /// Splits a reply whose value ends with the byte `last`, checks that nothing is lost, and returns the body.
    fn split_body(shared: &mut ReplyBodyCache, revision: i64, last: u8) -> Bytes {
        let value = [&[b'v'; SHARED_BYTES_MIN][..], &[last]].concat().into();
        let header = Some(ResponseHeader { revision, ..Default::default() });
        let kvs = vec![KeyValue { value, ..Default::default() }];
        let message = RangeResponse { header, kvs, ..Default::default() }.encode_to_vec();
        let (header, body) = shared.split(message.clone().into());
        assert!([&header[..], &body].concat() == message);
        body
    }

    #[test]
    fn only_replies_with_equal_bodies_share_their_memory() {
        let shared = &mut ReplyBodyCache::default();
        let first = split_body(shared, 1, 0);
        assert_eq!(split_body(shared, 1 << 40, 0).as_ptr(), first.as_ptr());
        assert_ne!(split_body(shared, 1, 1).as_ptr(), first.as_ptr());
    }

    #[test]
    fn cache_is_bounded_and_keeps_no_reply_alive() {
        let shared = &mut ReplyBodyCache::default();
        let unsent: Vec<_> = (0..2 * CACHE_CAPACITY as u8).map(|last| split_body(shared, 1, last)).collect();
        assert_eq!(shared.0.len(), CACHE_CAPACITY);
        drop(unsent);
        assert!(shared.0.iter().all(|cached| cached.upgrade().is_none()));
    }
}
