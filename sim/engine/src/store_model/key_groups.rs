//! The keys that random requests and random etcd calls write. Each request stays within one group. No group's range
//! covers the queue of a lock, because deleting a lock holder's key would break the lock.

use iosdb_store::Keys;

#[derive(Clone, Copy)]
pub struct KeyGroup {
    /// At least five keys, in ascending order.
    pub keys: &'static [&'static [u8]],
    /// Where the group's range ends. As in etcd, a zero byte stands for no bound.
    pub end: &'static [u8],
}

impl KeyGroup {
    /// Some keys are prefixes or direct successors of others, and one is too long to be stored inline.
    pub const RANDOM: Self =
        Self { keys: &[b"~", b"~a", b"~a\0", b"~b", b"~b/a/key/of/more/than/thirty/two/bytes", b"~\xff"], end: b"\0" };
    pub const ETCD: Self = Self {
        keys: &[b"etcd/k0", b"etcd/k1", b"etcd/k2", b"etcd/k3", b"etcd/k4", b"etcd/k5", b"etcd/k6", b"etcd/k7"],
        end: b"etcd/l",
    };
    pub const PLAIN: Self = Self { keys: &[b"k0", b"k1", b"k2", b"k3", b"k4"], end: b"l" };
    pub const BANK: Self =
        Self { keys: &[b"account/0", b"account/1", b"account/2", b"account/3", b"account/4"], end: b"account0" };

    /// The range from `first` to the end of the group.
    pub fn starting_at(self, first: &[u8]) -> Keys<'_> {
        if self.end == b"\0" { Keys::From(first) } else { Keys::Between(first, self.end) }
    }
}
