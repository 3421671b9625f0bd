//! Random calls of etcd's `KV` service.

use super::{Driver, calls::Method, executed_revision, unusual::make_unusual};
use crate::oracles::{Failure, Query, Reply, kv::header_of};
use bytes::Bytes;
use iosdb_gateway::messages::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeStreamResponse,
    RequestOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use iosdb_sim::{
    Random,
    internals::{scenario::Focus, store_model::KeyGroup, workloads::generate_key_group},
};

/// The number of keys that random calls write.
pub(super) const KEY_COUNT: u64 = 5;

/// Generates the random parts of one request.
pub(super) struct RequestGenerator<'a> {
    pub rng: &'a mut Random,
    /// The highest revision that any member has executed.
    pub executed: i64,
    /// The store is compacted at least up to this revision.
    pub compacted: i64,
    group: KeyGroup,
    /// The start and the end of a range that includes the keys of the lock's queue.
    lock_queue_range: (&'static str, &'static str),
    value: Bytes,
    lease: i64,
    /// The keys that the operations generated so far do not write. etcd rejects a transaction that writes a key twice.
    unwritten_keys: Vec<u64>,
}

impl RequestGenerator<'_> {
    fn key(&self, number: u64) -> Bytes {
        Bytes::from_static(self.group.keys.get(number as usize).unwrap_or(&self.group.end))
    }

    /// A random `(key, range_end)`. The range may cover keys that this module writes, keys of other workloads, or both.
    pub fn keys(&mut self) -> (Bytes, Bytes) {
        let first = self.rng.below(KEY_COUNT);
        match self.rng.below(8) {
            0 => ("\0".into(), "\0".into()),
            1 => ("k".into(), "l".into()),
            2 => ("k0".into(), Bytes::new()),
            3 => (self.lock_queue_range.0.into(), self.lock_queue_range.1.into()),
            4 => (self.key(first), "\0".into()),
            5 => {
                let end = first + 1 + self.rng.below(3);
                (self.key(first), self.key(end))
            }
            _ => (self.key(first), Bytes::new()),
        }
    }

    /// A recent revision, or a revision that differs from the compacted revision by at most 1.
    pub fn revision(&mut self) -> i64 {
        let is_near_compaction = self.compacted > 0 && self.rng.one_in(3);
        let (base, spread) = if is_near_compaction { (self.compacted + 1, 3) } else { (self.executed, 8) };
        (base - self.rng.below(spread) as i64).clamp(1, self.executed.max(1))
    }

    /// Returns a random revision with a probability of 1 in `one_in`, and otherwise 0, which means "not set".
    fn revision_or_zero(&mut self, one_in: u64) -> i64 {
        if self.rng.one_in(one_in) { self.revision() } else { 0 }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.keys();
        let sort_order = self.rng.below(3) as i32;
        RangeRequest {
            key,
            range_end,
            limit: if self.rng.one_in(2) { self.rng.below(4) as i64 } else { 0 },
            revision: self.revision_or_zero(3),
            sort_order,
            sort_target: if sort_order == 0 { 0 } else { self.rng.below(5) as i32 },
            serializable: self.rng.one_in(4),
            keys_only: self.rng.one_in(4),
            count_only: self.rng.one_in(8),
            min_mod_revision: self.revision_or_zero(10),
            max_mod_revision: self.revision_or_zero(10),
            min_create_revision: self.revision_or_zero(10),
            max_create_revision: self.revision_or_zero(10),
        }
    }

    /// Generates a range, put, delete or transaction. `depth` is the number of enclosing transactions.
    fn operation(&mut self, depth: u32) -> Request {
        let kind = self.rng.below(10);
        if kind < 3 && depth < 2 && (depth == 0 || kind == 0) {
            return Request::RequestTxn(self.transaction(depth + 1));
        }
        if kind < 5 || self.unwritten_keys.is_empty() {
            let mut range = self.range();
            if depth == 0 && self.rng.one_in(10) {
                range.revision = self.executed + 1 + self.rng.below(2) as i64;
            }
            return Request::RequestRange(range);
        }
        let number = self.unwritten_keys.swap_remove(self.rng.below(self.unwritten_keys.len() as u64) as usize);
        let key = self.key(number);
        let prev_kv = self.rng.one_in(2);
        if kind == 5 {
            let range_end = if depth == 0 && self.rng.one_in(2) { self.group.end.into() } else { Bytes::new() };
            return Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv });
        }
        let ignore_value = self.rng.one_in(10);
        let ignore_lease = self.rng.one_in(10);
        let value = if ignore_value { Bytes::new() } else { self.value.clone() };
        let lease = if !ignore_lease && self.rng.one_in(2) { self.lease } else { 0 };
        Request::RequestPut(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
    }

    fn transaction(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let mut branch = |length_max: u64| {
            let length = self.rng.below(length_max + 1);
            (0..length).map(|_| RequestOp { request: Some(self.operation(depth)) }).collect()
        };
        TxnRequest { compare, success: branch(4), failure: branch(2) }
    }

    /// A transaction that changes a run of neighboring keys at each step, and may read after each step.
    fn transaction_with_reads(&mut self) -> TxnRequest {
        let mut steps = Vec::new();
        let mut first = 0;
        while first < KEY_COUNT {
            let end = (first + 1 + self.rng.below(3)).min(KEY_COUNT);
            let prev_kv = self.rng.one_in(2);
            let step = if self.rng.one_in(3) {
                let delete = DeleteRangeRequest { key: self.key(first), range_end: self.key(end), prev_kv };
                vec![Request::RequestDeleteRange(delete)]
            } else {
                let put = |key| PutRequest { key, value: self.value.clone(), prev_kv, ..PutRequest::default() };
                (first..end).map(|number| Request::RequestPut(put(self.key(number)))).collect()
            };
            steps.insert(self.rng.below(steps.len() as u64 + 1) as usize, step);
            first = end;
        }
        for step in &mut steps {
            step.extend(self.rng.one_in(2).then(|| Request::RequestRange(self.range())));
        }
        let success = steps.into_iter().flatten().map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.keys();
        let target = match self.rng.below(5) {
            0 => TargetUnion::Version(self.rng.below(3) as i64),
            1 => TargetUnion::CreateRevision(self.revision_or_zero(2)),
            2 => TargetUnion::ModRevision(self.revision_or_zero(2)),
            3 => TargetUnion::Lease(*self.rng.pick(&[0, self.lease])),
            _ => TargetUnion::Value(self.value.clone()),
        };
        Compare { range_end, result: self.rng.below(4) as i32, ..compare_equal(key, target) }
    }
}

/// A `Compare` that tests one field of the key for equality. `operand` gives the field and the expected value.
pub(super) fn compare_equal(key: Bytes, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    let result = CompareResult::Equal.into();
    let target_union = Some(operand);
    Compare { result, target: target.into(), key, range_end: Bytes::new(), target_union }
}

impl Driver<'_> {
    pub(super) fn request_generator<'a>(&mut self, client: u8, rng: &'a mut Random) -> RequestGenerator<'a> {
        let executed = executed_revision(self.world);
        let compacted = self.state().check.compacted;
        let state = self.etcd_client(client);
        let value = state.unique_value(client);
        let lease = state.lease_holder.lease;
        let unwritten_keys = (0..KEY_COUNT).collect();
        let group = generate_key_group(&self.world.scenario, KeyGroup::ETCD, rng);
        let lock_queue_range = ("etcd/", if self.world.scenario.workload.shared_keys { "m" } else { "etcd0" });
        RequestGenerator { rng, executed, compacted, group, lock_queue_range, value, lease, unwritten_keys }
    }

    pub(super) fn call_kv(&mut self, client: u8, rng: &mut Random) {
        let is_focused = self.world.scenario.workload.focus == Focus::Transactions && rng.one_in(2);
        let mut generator = self.request_generator(client, rng);
        if generator.rng.one_in(10) {
            return self.call_compact(client, generator.revision());
        }
        let mut request =
            if is_focused { Request::RequestTxn(generator.transaction_with_reads()) } else { generator.operation(0) };
        if rng.one_in(20) {
            return self.call_invalid(client, rng);
        }
        // `make_unusual` mutates one part of the request. Writes are mutated less often than other requests, because a
        // mutated write is invalid, and a run needs valid writes.
        let is_write = matches!(request, Request::RequestPut(_) | Request::RequestDeleteRange(_));
        match rng.one_in(if is_write { 10 } else { 3 }).then(|| make_unusual(&mut request, rng)).flatten() {
            Some(reason) => self.send_kv(client, &request, Method::unary, Query::Invalid(reason), |_, _| {}),
            None => match request {
                Request::RequestRange(range) if rng.one_in(4) => self.call_range_stream(client, range),
                request => self.call_kv_method(client, request, Method::unary, |_, _| {}),
            },
        }
    }

    fn call_range_stream(&mut self, client: u8, range: RangeRequest) {
        let RangeRequest { key, range_end, limit, revision, serializable, keys_only, count_only, .. } = range;
        let range =
            RangeRequest { key, range_end, limit, revision, serializable, keys_only, count_only, ..Default::default() };
        let query = Query::RangeStream(Request::RequestRange(range.clone()));
        self.call::<RangeStreamResponse>(client, Method::stream("/etcdserverpb.KV/RangeStream"), &[range], query);
    }

    /// Sends `request` to the matching `KV` method. Then passes the revision and the reply, or
    /// the failure, to `finish`.
    pub(super) fn call_kv_method(
        &mut self,
        client: u8,
        request: Request,
        method: impl FnOnce(&'static str) -> Method,
        finish: impl Fn(&mut Driver<'_>, Result<(i64, Response), Failure>) + 'static,
    ) {
        let with_revision =
            |mut response| (header_of(&mut response).take().expect("a valid reply has a header").revision, response);
        let then = move |driver: &mut Driver<'_>, reply: Reply<Response>| finish(driver, reply.map(with_revision));
        self.send_kv(client, &request, method, Query::Kv(request.clone()), then);
    }

    pub(super) fn send_kv(
        &mut self,
        client: u8,
        request: &Request,
        method: impl FnOnce(&'static str) -> Method,
        query: Query,
        then: impl Fn(&mut Driver<'_>, Reply<Response>) + 'static,
    ) {
        macro_rules! call {
            ($path:literal, $message:ident, $wrap:path) => {
                self.call_then(client, method($path), std::slice::from_ref($message), query, move |driver, reply| {
                    then(driver, reply.map($wrap))
                })
            };
        }
        match request {
            Request::RequestRange(range) => call!("/etcdserverpb.KV/Range", range, Response::ResponseRange),
            Request::RequestPut(put) => call!("/etcdserverpb.KV/Put", put, Response::ResponsePut),
            Request::RequestDeleteRange(delete) => {
                call!("/etcdserverpb.KV/DeleteRange", delete, Response::ResponseDeleteRange)
            }
            Request::RequestTxn(transaction) => call!("/etcdserverpb.KV/Txn", transaction, Response::ResponseTxn),
        }
    }

    fn call_compact(&mut self, client: u8, revision: i64) {
        let method = Method::unary("/etcdserverpb.KV/Compact");
        let request = CompactionRequest { revision, physical: false };
        self.call::<CompactionResponse>(client, method, &[request], Query::Compact(revision));
    }
}
