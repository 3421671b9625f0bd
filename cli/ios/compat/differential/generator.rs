//! Generates random requests, which are sent to both etcd and Ios. The requests use only a few keys, values and leases,
//! so that they often conflict. Boundary values are frequent.

use bytes::Bytes;
use iosdb_gateway::messages::{
    authpb::Permission,
    etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
        compare::TargetUnion, request_op::Request,
    },
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const KEYS: [&[u8]; 18] = [
    b"\0",
    b"\0\0",
    b"a",
    b"a\0",
    b"a/",
    b"a/1",
    b"a/2",
    b"a/3",
    b"a0",
    b"b",
    b"b/1",
    b"b/2",
    b"c",
    b"d",
    b"e",
    b"a key that is longer than thirty-two bytes",
    b"\xff",
    b"\xff\xff",
];
const VALUES: [&[u8]; 6] = [b"", b"\0", b"1", b"10", b"2", b"\xff"];
const LEASES: [i64; 6] = [1, 2, 3, -1, i64::MIN, i64::MAX];
const EXTREME_INTEGERS: [i64; 8] = [-1, -2, i64::MIN, i64::MAX, i64::MAX - 1, (1 << 32) - 1, 1 << 32, (1 << 32) + 1];

pub struct Generator {
    rng: ChaCha8Rng,
    /// Whether etcd rejects unknown sort options. etcd 3.5 ignores an unknown order, and crashes on an unknown target.
    uses_unknown_sort_options: bool,
    /// The current revision of both servers.
    pub revision: i64,
    /// The revision at which both servers were last compacted.
    pub compacted_revision: i64,
}

pub fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

impl Generator {
    pub fn new(seed: u64, uses_unknown_sort_options: bool) -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(seed), uses_unknown_sort_options, revision: 1, compacted_revision: 0 }
    }

    pub fn random_below(&mut self, bound: i64) -> i64 {
        self.rng.random_range(0..bound)
    }

    pub fn one_in(&mut self, count: i64) -> bool {
        self.random_below(count) == 0
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    /// Returns the result of `generate` with probability 1/`count`, and the default value of `T` otherwise.
    fn sometimes<T: Default>(&mut self, count: i64, generate: impl FnOnce(&mut Self) -> T) -> T {
        if self.one_in(count) { generate(self) } else { T::default() }
    }

    /// One of the `count` values of an enum, or occasionally an unknown value.
    fn enum_value(&mut self, count: i64) -> i32 {
        if self.one_in(25) { self.pick(&[count as i32, -1, i32::MAX]) } else { self.random_below(count) as i32 }
    }

    fn sort_option(&mut self, count: i64) -> i32 {
        // Sample in either case, so that a seed gives the same requests for all releases of etcd.
        let option = self.enum_value(count);
        if self.uses_unknown_sort_options || (0..count).contains(&option.into()) { option } else { 0 }
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(150) { Bytes::new() } else { self.pick(&KEYS).into() }
    }

    fn range_end(&mut self) -> Bytes {
        match self.random_below(4) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            _ => self.key(),
        }
    }

    pub fn lease(&mut self) -> i64 {
        self.pick(&LEASES)
    }

    /// Generates a revision at either end of the history, within it, or far outside it.
    pub fn revision(&mut self) -> i64 {
        match self.random_below(10) {
            0 => self.pick(&EXTREME_INTEGERS),
            1 | 2 => self.compacted_revision - 1 + self.random_below(3),
            3 | 4 => self.revision - 1 + self.random_below(4),
            _ => self.revision - self.random_below((self.revision - self.compacted_revision).clamp(1, 40)),
        }
    }

    pub fn put(&mut self) -> PutRequest {
        let ignore_value = self.one_in(10);
        let ignore_lease = self.one_in(10);
        PutRequest {
            key: self.key(),
            value: self.sometimes(if ignore_value { 10 } else { 1 }, |this| this.pick(&VALUES).into()),
            lease: self.sometimes(if ignore_lease { 20 } else { 4 }, Self::lease),
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    pub fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit: self
                .sometimes(2, |this| if this.one_in(8) { this.pick(&EXTREME_INTEGERS) } else { this.random_below(8) }),
            revision: self.sometimes(4, Self::revision),
            sort_order: self.sometimes(2, |this| this.sort_option(3)),
            sort_target: self.sometimes(2, |this| this.sort_option(5)),
            serializable: self.one_in(4),
            keys_only: self.one_in(4),
            count_only: self.one_in(8),
            min_mod_revision: self.sometimes(10, Self::revision),
            max_mod_revision: self.sometimes(10, Self::revision),
            min_create_revision: self.sometimes(10, Self::revision),
            max_create_revision: self.sometimes(10, Self::revision),
        }
    }

    pub fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.sometimes(3, Self::range_end), prev_kv: self.one_in(2) }
    }

    fn compare(&mut self) -> Compare {
        let target = self.enum_value(5);
        let operand_kind = if self.one_in(10) { self.random_below(6) as i32 } else { target };
        let target_union = match operand_kind {
            0 => Some(TargetUnion::Version(if self.one_in(8) {
                self.pick(&EXTREME_INTEGERS)
            } else {
                self.random_below(4)
            })),
            1 => Some(TargetUnion::CreateRevision(self.sometimes(2, Self::revision))),
            2 => Some(TargetUnion::ModRevision(self.sometimes(2, Self::revision))),
            3 => Some(TargetUnion::Value(self.pick(&VALUES).into())),
            4 => Some(TargetUnion::Lease(self.sometimes(2, Self::lease))),
            _ => None,
        };
        let range_end = self.sometimes(3, Self::range_end);
        Compare { result: self.enum_value(4), target, key: self.key(), range_end, target_union }
    }

    pub fn transaction(&mut self) -> TxnRequest {
        let is_read_only = self.one_in(6);
        self.nested_transaction(2, is_read_only, &mut false)
    }

    /// `has_open_delete` is set once the transaction has a delete with an open-ended range. Later puts then avoid
    /// `ignore_value` and `ignore_lease`, which crash etcd if that delete has removed the put's key.
    fn nested_transaction(&mut self, depth_left: u32, is_read_only: bool, has_open_delete: &mut bool) -> TxnRequest {
        let compare = (0..self.random_below(3)).map(|_| self.compare()).collect();
        let mut branch = |this: &mut Self| {
            let length = this.random_below(5);
            let mut request = || match this.random_below(12) {
                0 | 1 if depth_left > 0 => {
                    Some(Request::RequestTxn(this.nested_transaction(depth_left - 1, is_read_only, has_open_delete)))
                }
                2 if this.one_in(30) => None,
                3..7 if !is_read_only => {
                    let put = this.put();
                    let without_ignore = PutRequest { ignore_value: false, ignore_lease: false, ..put.clone() };
                    Some(Request::RequestPut(if *has_open_delete { without_ignore } else { put }))
                }
                7 | 8 if !is_read_only => {
                    let delete = this.delete();
                    *has_open_delete |= delete.range_end == b"\0"[..];
                    Some(Request::RequestDeleteRange(delete))
                }
                _ => Some(Request::RequestRange(this.range())),
            };
            (0..length).map(|_| RequestOp { request: request() }).collect()
        };
        TxnRequest { compare, success: branch(self), failure: branch(self) }
    }

    /// A transaction that contains just one compare or one operation, in any branch and at any depth of nesting. That
    /// compare or operation alone decides whether the transaction is authorized.
    pub fn transaction_with_one_part(&mut self) -> TxnRequest {
        let request = match self.random_below(6) {
            0 => return TxnRequest { compare: vec![self.compare()], ..Default::default() },
            1 => Request::RequestRange(self.range()),
            2 => Request::RequestPut(self.put()),
            3 => Request::RequestDeleteRange(self.delete()),
            _ => Request::RequestTxn(self.transaction_with_one_part()),
        };
        let mut transaction = TxnRequest::default();
        if self.one_in(2) { &mut transaction.success } else { &mut transaction.failure }.push(operation(request));
        transaction
    }

    /// A random permission. Its `range_end` may be empty (a single key), `\0` (no upper bound), or any key, even one
    /// that sorts before `key`.
    pub fn permission(&mut self) -> Permission {
        let key = if self.one_in(4) { self.pick(&KEYS[..3]).into() } else { self.key() };
        Permission { perm_type: self.pick(&[0, 1, 2, 2]), key, range_end: self.range_end() }
    }

    pub fn watch(&mut self) -> WatchCreateRequest {
        WatchCreateRequest {
            key: if self.one_in(10) { Bytes::new() } else { self.key() },
            range_end: self.range_end(),
            start_revision: self.sometimes(2, Self::revision),
            progress_notify: self.one_in(4),
            filters: (0..self.pick(&[0, 0, 1, 2])).map(|_| self.enum_value(2)).collect(),
            prev_kv: self.one_in(2),
            watch_id: self.sometimes(3, Self::watch_id),
            fragment: self.one_in(4),
        }
    }

    pub fn watch_id(&mut self) -> i64 {
        self.pick(&[1, 2, 7, 50, -2, i64::MIN, i64::MAX])
    }
}
