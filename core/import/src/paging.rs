//! The ranges with which an import and an export read the keys of etcd.

use crate::options::Limits;
use bytes::Bytes;
use iosdb_gateway::{client::CallError, messages::etcdserverpb::RangeRequest};

/// The first possible key. As the end of a range, the same bytes mean that the range has no upper bound.
pub const FIRST_KEY: Bytes = Bytes::from_static(b"\0");

/// The smallest possible key after `key`.
pub fn key_after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Requests whether `key` existed at `revision`. The revision 0 is the current one.
pub fn count_request(key: &Bytes, revision: i64) -> RangeRequest {
    RangeRequest { key: key.clone(), revision, count_only: true, ..Default::default() }
}

/// Chooses the number of keys in a page. It is halved when a reply is too large, and grows back afterwards.
pub struct Pager {
    keys: i64,
    keys_max: i64,
}

impl Default for Pager {
    fn default() -> Self {
        Self::new(Limits::default().page_keys)
    }
}

impl Pager {
    pub fn new(keys_max: i64) -> Self {
        Self { keys: keys_max, keys_max }
    }

    /// Requests the page of keys at `revision` that starts at `from`.
    pub fn request(&self, from: &Bytes, revision: i64) -> RangeRequest {
        RangeRequest { key: from.clone(), range_end: FIRST_KEY, limit: self.keys, revision, ..Default::default() }
    }

    /// Adapts the size to the result of a request. Returns true if the request must be repeated with a smaller page.
    pub fn shrink_after(&mut self, error: Option<&CallError>) -> bool {
        let must_shrink = error.is_some_and(CallError::is_too_long) && self.keys > 1;
        self.keys = if must_shrink { self.keys / 2 } else { self.keys_max.min(self.keys * 2) };
        must_shrink
    }
}
