//! Lists the holders and waiters of locks: recognizes the keys that take part in a lock, and sorts them into queues.

#[cfg(feature = "files")]
mod queues;

pub use crate::{
    reply::leases::{LeasePage, LeaseRow},
    request::leases::{LeaseCursor, LeaseQuery},
};
#[cfg(feature = "files")]
pub use queues::{LockListing, Participant, Queue};

use iosdb_core::LeaseId;

/// A [`LeaseRow`] includes at most this many bytes of its key's value.
pub const SHOWN_VALUE_BYTES_MAX: usize = 1024;
/// Separates the lease id from the number of permits in the key of a semaphore.
pub(crate) const PERMITS_SEPARATOR: &str = "-of-";
/// The longest suffix of a participant's key: a slash, a lease id with a possible minus sign, and the number of
/// permits.
const SUFFIX_BYTES_MAX: usize = 32;
/// The Python clients `etcd3` and `etcd3gw` hold a lock by creating one key below this prefix, with a lease.
const PYTHON_PREFIX: &[u8] = b"/locks/";

/// If `key` belongs to a holder or waiter of a lock, an election or a semaphore, returns `(name, permits)`: the name of
/// that lock, election or semaphore, and how many holders it allows at a time.
/// `lease` is the lease that the key is attached to.
pub fn lock_request_of(key: &[u8], lease: LeaseId) -> Option<(&[u8], u32)> {
    let parse_queue_key = || {
        let length = key.iter().rev().take(SUFFIX_BYTES_MAX).position(|byte| *byte == b'/')?;
        let (name, suffix) = key.split_at(key.len() - length - 1);
        let suffix = str::from_utf8(&suffix[1..]).ok()?;
        let (id, permits) = suffix.split_once(PERMITS_SEPARATOR).unwrap_or((suffix, "1"));
        // The id is usually hexadecimal. The Go client may add a minus sign, and the JavaScript client uses decimal.
        let is_lease = |radix| i128::from_str_radix(id, radix).is_ok_and(|id| id as u64 == lease.0);
        (is_lease(16) || is_lease(10)).then_some((name, permits.parse().ok()?))
    };
    parse_queue_key().or(key.starts_with(PYTHON_PREFIX).then_some((key, 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_locks_are_recognized_by_their_lease() {
        let parse = |key: &'static str, lease: i64| {
            let lock_request = lock_request_of(key.as_bytes(), LeaseId(lease.cast_unsigned()));
            lock_request.map(|(name, permits)| (str::from_utf8(name).unwrap(), permits))
        };
        assert_eq!(parse("a/b/1f", 31), Some(("a/b", 1)));
        assert_eq!(parse("a/1f-of-3", 31), Some(("a", 3)));
        assert_eq!([parse("a/-1f", -31), parse("a/ffffffffffffffe1", -31), parse("a/31", 31)], [Some(("a", 1)); 3]);
        assert_eq!(parse("/locks/a", 31), Some(("/locks/a", 1)));
        assert_eq!(["a/1e", "1f", "a/1f-of-", "a/", ""].map(|key| parse(key, 31)), [None; 5]);
    }

    #[test]
    fn a_key_with_a_long_suffix_is_no_lock_request() {
        let is_lock_request =
            |digits: usize| lock_request_of(alloc::format!("a/{:0digits$}", 7).as_bytes(), LeaseId(7)).is_some();
        assert_eq!([SUFFIX_BYTES_MAX - 1, SUFFIX_BYTES_MAX].map(is_lock_request), [true, false]);
    }
}
