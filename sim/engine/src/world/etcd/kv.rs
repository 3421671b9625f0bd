//! Random calls of the service `KV`, and the check of its replies.
//!
//! Three rules together amount to linearizability. For a reply with revision R:
//! - If the reply reports a change, it must match the model's reply in the state at R - 1. The store's changes at R
//!   must be exactly the changes that the model makes.
//! - Any other reply must match the model's reply in the state at R.
//! - In both cases, that state must include every revision that any member had executed before the call began. The log
//!   is executed in order, so a later call cannot take effect before those revisions.

use super::{
    calls::{Context, Failure, Method, Verdict, brief},
    ensure,
    model::{Execution, entry_of},
    reason::Reason,
    unusual::{check_rejected, make_unusual},
};
use crate::{
    coverage::{Mark, sometimes},
    outcome::Counter,
    store_model::{Change, KeyGroup},
    subject::Random,
    world::World,
};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_gateway::messages::{
    etcdserverpb::{
        CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
        RangeStreamResponse, RequestOp, ResponseHeader, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::event::EventType,
};
use std::{cell::RefCell, rc::Rc};

/// The number of keys that random calls write.
const KEY_COUNT: u64 = 5;

/// Generates the random parts of one request.
pub(super) struct RequestGenerator<'a> {
    pub random: &'a mut Random,
    /// The highest revision that any member has executed.
    pub executed: i64,
    /// The store is compacted at least up to this revision.
    pub compacted: i64,
    group: KeyGroup,
    /// The start and the end of a range that covers the queue of the lock.
    around_queue: (&'static str, &'static str),
    value: Bytes,
    lease: i64,
    /// The keys that the operations generated so far do not write. etcd refuses a transaction that writes a key twice.
    unwritten_keys: Vec<u64>,
}

impl RequestGenerator<'_> {
    fn key(&self, number: u64) -> Bytes {
        Bytes::from_static(self.group.keys.get(number as usize).unwrap_or(&self.group.end))
    }

    /// A random `(key, range_end)`. The range may cover keys that this module writes, keys of other workloads, or both.
    pub fn keys(&mut self) -> (Bytes, Bytes) {
        let first = self.random.below(KEY_COUNT);
        match self.random.below(8) {
            0 => ("\0".into(), "\0".into()),
            1 => ("k".into(), "l".into()),
            2 => ("k0".into(), Bytes::new()),
            3 => (self.around_queue.0.into(), self.around_queue.1.into()),
            4 => (self.key(first), "\0".into()),
            5 => {
                let end = first + 1 + self.random.below(3);
                (self.key(first), self.key(end))
            }
            _ => (self.key(first), Bytes::new()),
        }
    }

    /// A recent revision, or a revision that differs from the compacted revision by at most 1.
    pub fn revision(&mut self) -> i64 {
        let is_near_compaction = self.compacted > 0 && self.random.one_in(3);
        let (base, spread) = if is_near_compaction { (self.compacted + 1, 3) } else { (self.executed, 8) };
        (base - self.random.below(spread) as i64).clamp(1, self.executed.max(1))
    }

    fn revision_or_zero(&mut self, one_in: u64) -> i64 {
        if self.random.one_in(one_in) { self.revision() } else { 0 }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.keys();
        let sort_order = self.random.below(3) as i32;
        RangeRequest {
            key,
            range_end,
            limit: if self.random.one_in(2) { self.random.below(4) as i64 } else { 0 },
            revision: self.revision_or_zero(3),
            sort_order,
            sort_target: if sort_order == 0 { 0 } else { self.random.below(5) as i32 },
            serializable: self.random.one_in(4),
            keys_only: self.random.one_in(4),
            count_only: self.random.one_in(8),
            min_mod_revision: self.revision_or_zero(10),
            max_mod_revision: self.revision_or_zero(10),
            min_create_revision: self.revision_or_zero(10),
            max_create_revision: self.revision_or_zero(10),
        }
    }

    fn operation(&mut self, depth: u32) -> Request {
        let kind = self.random.below(10);
        if kind < 3 && depth < 2 && (depth == 0 || kind == 0) {
            return Request::RequestTxn(self.transaction(depth + 1));
        }
        if kind < 5 || self.unwritten_keys.is_empty() {
            let mut range = self.range();
            if depth == 0 && self.random.one_in(10) {
                range.revision = self.executed + 1 + self.random.below(2) as i64;
            }
            return Request::RequestRange(range);
        }
        let number = self.unwritten_keys.swap_remove(self.random.below(self.unwritten_keys.len() as u64) as usize);
        let key = self.key(number);
        let prev_kv = self.random.one_in(2);
        if kind == 5 {
            let range_end = if depth == 0 && self.random.one_in(2) { self.group.end.into() } else { Bytes::new() };
            return Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv });
        }
        let (ignore_value, ignore_lease) = (self.random.one_in(10), self.random.one_in(10));
        let value = if ignore_value { Bytes::new() } else { self.value.clone() };
        let lease = if !ignore_lease && self.random.one_in(2) { self.lease } else { 0 };
        Request::RequestPut(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
    }

    fn transaction(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let mut branch = |length_max: u64| {
            let length = self.random.below(length_max + 1);
            (0..length).map(|_| RequestOp { request: Some(self.operation(depth)) }).collect()
        };
        TxnRequest { compare, success: branch(4), failure: branch(2) }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.keys();
        let target = match self.random.below(5) {
            0 => TargetUnion::Version(self.random.below(3) as i64),
            1 => TargetUnion::CreateRevision(self.revision_or_zero(2)),
            2 => TargetUnion::ModRevision(self.revision_or_zero(2)),
            3 => TargetUnion::Lease(*self.random.pick(&[0, self.lease])),
            _ => TargetUnion::Value(self.value.clone()),
        };
        Compare { range_end, result: self.random.below(4) as i32, ..equals(key, target) }
    }
}

/// A `Compare` that tests one field of the key for equality. `operand` gives the field and the expected value.
pub(super) fn equals(key: Bytes, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    let (result, target_union) = (CompareResult::Equal.into(), Some(operand));
    Compare { result, target: target.into(), key, range_end: Bytes::new(), target_union }
}

/// The ranges, puts and deletions of a request, in all branches.
fn leaves(request: &Request) -> Vec<&Request> {
    let Request::RequestTxn(TxnRequest { success, failure, .. }) = request else { return vec![request] };
    success.iter().chain(failure).filter_map(|operation| operation.request.as_ref()).flat_map(leaves).collect()
}

/// The ranges, puts and deletions that were executed, with their responses.
fn executed_leaves<'a>(request: &'a Request, response: &'a Response) -> Vec<(&'a Request, &'a Response)> {
    let (Request::RequestTxn(transaction), Response::ResponseTxn(reply)) = (request, response) else {
        return vec![(request, response)];
    };
    let branch = if reply.succeeded { &transaction.success } else { &transaction.failure };
    let pairs = branch
        .iter()
        .zip(&reply.responses)
        .filter_map(|(request_op, response_op)| request_op.request.as_ref().zip(response_op.response.as_ref()));
    pairs.flat_map(|(request, response)| executed_leaves(request, response)).collect()
}

fn is_serializable(request: &Request) -> bool {
    let leaves = leaves(request);
    !leaves.is_empty() && leaves.iter().all(|leaf| matches!(leaf, Request::RequestRange(range) if range.serializable))
}

fn header_of(response: &mut Response) -> &mut Option<ResponseHeader> {
    match response {
        Response::ResponseRange(range) => &mut range.header,
        Response::ResponsePut(put) => &mut put.header,
        Response::ResponseDeleteRange(delete) => &mut delete.header,
        Response::ResponseTxn(transaction) => &mut transaction.header,
    }
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> Result<i64, String> {
    header.map(|header| header.revision).ok_or_else(|| "the reply has no header".to_owned())
}

impl World {
    pub(super) fn request_generator<'a>(&mut self, client: u8, random: &'a mut Random) -> RequestGenerator<'a> {
        let (executed, compacted, state) = (self.executed_revision(), self.etcd.compacted, self.etcd_client(client));
        let (value, lease, unwritten_keys) = (state.unique_value(client), state.holder.lease, (0..KEY_COUNT).collect());
        let group = self.draw_key_group(KeyGroup::ETCD, random);
        let around_queue = ("etcd/", if self.scenario.workload.shared_keys { "m" } else { "etcd0" });
        RequestGenerator { random, executed, compacted, group, around_queue, value, lease, unwritten_keys }
    }

    pub(super) fn call_kv(&mut self, client: u8, random: &mut Random) {
        let mut generator = self.request_generator(client, random);
        if generator.random.one_in(10) {
            return self.call_compact(client, generator.revision());
        }
        let mut request = generator.operation(0);
        if random.one_in(20) {
            return self.call_invalid(client, random);
        }
        // `make_unusual` mutates one part of the request. Writes are mutated less often than other requests, because a
        // mutated write is invalid, and a run needs valid writes.
        let is_write = matches!(request, Request::RequestPut(_) | Request::RequestDeleteRange(_));
        match random.one_in(if is_write { 10 } else { 3 }).then(|| make_unusual(&mut request, random)).flatten() {
            Some(text) => self.send_kv(client, &request, Method::unary, move |_, _, reply| check_rejected(text, reply)),
            None => match request {
                Request::RequestRange(range) if random.one_in(4) => self.call_range_stream(client, range),
                request => self.call_kv_method(client, request, Method::unary, |_, _| {}),
            },
        }
    }

    /// The chunks of `RangeStream` must add up to the reply of `Range`, and only the last chunk may set fields other
    /// than `kvs`.
    fn call_range_stream(&mut self, client: u8, range: RangeRequest) {
        let RangeRequest { key, range_end, limit, revision, serializable, keys_only, count_only, .. } = range;
        let range =
            RangeRequest { key, range_end, limit, revision, serializable, keys_only, count_only, ..Default::default() };
        // `pairs` collects the entries of the chunks, and is `None` after the last chunk.
        let (request, pairs) = (Request::RequestRange(range.clone()), RefCell::new(Some(Vec::new())));
        let check = move |world: &mut World, context: &Context, reply: Result<RangeStreamResponse, Failure>| {
            let mut chunk = match reply {
                Ok(reply) => reply.range_response.ok_or("a chunk is empty")?,
                Err(Failure::Unknown(Reason::CallEnded, _)) if pairs.borrow().is_none() => return Ok(()),
                Err(failure) => return world.check_kv_failure(context, &request, &failure),
            };
            let mut kvs = pairs.take().ok_or("a chunk follows the last one")?;
            ensure!(kvs.is_empty() || !chunk.kvs.is_empty(), "a chunk without keys follows one with keys");
            kvs.append(&mut chunk.kvs);
            let Some(header) = chunk.header.take() else {
                pairs.replace(Some(kvs));
                ensure!(chunk == RangeResponse::default(), "a chunk before the last has {}", brief(&chunk));
                return Ok(());
            };
            let response = Response::ResponseRange(RangeResponse { kvs, ..chunk });
            world.check_kv_reply(context, &request, header.revision, &response)
        };
        self.call(client, Method::stream("/etcdserverpb.KV/RangeStream"), &[range], check);
    }

    /// Sends `request` to the matching `KV` method, and checks the reply. Then passes the revision and the reply, or
    /// the failure, to `finish`.
    pub(super) fn call_kv_method(
        &mut self,
        client: u8,
        request: Request,
        method: impl FnOnce(&'static str) -> Method,
        finish: impl Fn(&mut World, Result<(i64, Response), Failure>) + 'static,
    ) {
        let request = Rc::new(request);
        let sent = request.clone();
        let check = move |world: &mut World, context: &Context, reply: Result<Response, Failure>| {
            let result = match reply {
                Ok(mut response) => {
                    let revision = revision_of(header_of(&mut response).take())?;
                    world.check_kv_reply(context, &sent, revision, &response).map(|()| Ok((revision, response)))
                }
                Err(failure) => world.check_kv_failure(context, &sent, &failure).map(|()| Err(failure)),
            };
            finish(world, result.map_err(|why| format!("{why}, for {}", brief(&sent)))?);
            Ok(())
        };
        self.send_kv(client, &request, method, check);
    }

    fn send_kv(
        &mut self,
        client: u8,
        request: &Request,
        method: impl FnOnce(&'static str) -> Method,
        check: impl Fn(&mut World, &Context, Result<Response, Failure>) -> Verdict + 'static,
    ) {
        macro_rules! call {
            ($path:literal, $message:ident, $wrap:path) => {
                self.call(client, method($path), std::slice::from_ref($message), move |world, context, reply| {
                    check(world, context, reply.map($wrap))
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

    fn check_kv_reply(&mut self, context: &Context, request: &Request, revision: i64, response: &Response) -> Verdict {
        let (mut has_written, is_linearizable) = (false, !is_serializable(request));
        for pair in executed_leaves(request, response) {
            if let (Request::RequestRange(RangeRequest { limit: 0, .. }), Response::ResponseRange(range)) = pair {
                sometimes!(
                    self.outcome,
                    EtcdRangePaged,
                    range.kvs.len() > self.scenario.cluster.store_limits.range_keys
                );
            }
            match pair {
                (Request::RequestRange(RangeRequest { revision: at @ 1.., .. }), _) => {
                    ensure!(*at <= revision, "a read of revision {at} succeeds at revision {revision}");
                    ensure!(
                        !is_linearizable || *at >= context.compacted,
                        "a read of the compacted revision {at} succeeds"
                    );
                }
                (Request::RequestRange(RangeRequest { revision: at @ ..-1, .. }), _) => {
                    ensure!(!matches!(request, Request::RequestTxn(_)), "a transaction reads revision {at}");
                }
                (Request::RequestPut(put), _) => {
                    has_written = true;
                    self.check_lease_exists(context, put.lease)?;
                }
                (_, Response::ResponseDeleteRange(delete)) => has_written |= delete.deleted > 0,
                _ => {}
            }
        }
        let base = revision - i64::from(has_written);
        if is_linearizable {
            context.check_fresh(base)?;
        }
        let revisions = &self.etcd.revisions;
        let mut execution = Execution::new(revisions, base);
        let mut expected = execution
            .execute(request)
            .ok_or("a put with ignore_value or ignore_lease succeeds for a key that does not exist")?;
        *header_of(&mut expected) = None;
        ensure!(
            *response == expected,
            "the reply at revision {revision} is {}, not {}",
            brief(response),
            brief(&expected)
        );
        let changes = revisions.events(base + 1, revision).iter().map(|event| {
            (entry_of(event).key.clone(), Some(entry_of(event).clone()).filter(|_| event.r#type() == EventType::Put))
        });
        let changes = changes.collect();
        ensure!(execution.writes == changes, "revision {revision} has the changes {}", brief(&changes));
        Ok(())
    }

    /// An error carries no revision, so the check accepts an error whose cause existed at any time during the call.
    fn check_kv_failure(&mut self, context: &Context, request: &Request, failure: &Failure) -> Verdict {
        let oldest_allowed = if is_serializable(request) { 0 } else { context.executed };
        // A compaction does not make a read of the current revision fail. But such a read can get the error `COMPACTED`
        // if the member installs a snapshot, which replaces the member's history, or if the history overflows.
        let has_installed = self.outcome.counters.get(Counter::Installs) > 0;
        let has_overflowed = failure.is(Reason::Compacted) && self.has_history_overflowed(oldest_allowed);
        let oldest_revision_read = |requested| match requested {
            1.. => requested,
            _ if has_installed || has_overflowed => oldest_allowed,
            _ => i64::MAX,
        };
        let is_too_large = matches!(failure, Failure::Refused(Reason::TooLarge, _));
        ensure!(
            !is_too_large || !matches!(request, Request::RequestRange(_)),
            "a range is refused as too large, instead of being read in pages"
        );
        for leaf in leaves(request) {
            match leaf {
                Request::RequestRange(_) if failure.is(Reason::ReplyTooLong) && self.limits_etcd_replies() => {
                    return Ok(());
                }
                Request::RequestRange(range)
                    if failure.is(Reason::Compacted) && oldest_revision_read(range.revision) < self.etcd.compacted =>
                {
                    self.outcome.marks.insert(Mark::EtcdReadCompacted);
                    return Ok(());
                }
                // In a transaction, etcd compares a negative revision with the compacted revision (initially -1).
                Request::RequestRange(range @ RangeRequest { revision: ..0, .. })
                    if failure.is(Reason::Compacted)
                        && matches!(request, Request::RequestTxn(_))
                        && (range.revision < -1 || self.etcd.compacted > 0) =>
                {
                    return Ok(());
                }
                Request::RequestRange(range)
                    if failure.is(Reason::FutureRevision) && range.revision > oldest_allowed =>
                {
                    return Ok(());
                }
                Request::RequestPut(put) if failure.is(Reason::LeaseNotFound) && put.lease != 0 => {
                    return self.check_lease_ended(put.lease);
                }
                Request::RequestPut(put)
                    if failure.is(Reason::KeyNotFound) && (put.ignore_value || put.ignore_lease) =>
                {
                    let is_missing = |at| self.etcd.revisions.entries(&put.key, b"", at).next().is_none();
                    if (context.executed..=self.executed_revision()).any(is_missing) {
                        return Ok(());
                    }
                }
                _ => {}
            }
        }
        failure.check()
    }

    /// Whether the changes from the revision `first` on exceed the `history_bytes` of some epoch.
    fn has_history_overflowed(&self, first: i64) -> bool {
        let changes = self.oracles.model.model.changes_in(Revision(first.cast_unsigned()), Revision(u64::MAX));
        let bytes: u64 = changes.iter().map(Change::history_bytes).sum();
        let configurations = self.scenario.configurations().expect("the scenario has been checked");
        configurations.iter().any(|configuration| configuration.history_bytes() < bytes)
    }

    fn call_compact(&mut self, client: u8, revision: i64) {
        let (method, request) =
            (Method::unary("/etcdserverpb.KV/Compact"), CompactionRequest { revision, physical: false });
        self.call(
            client,
            method,
            &[request],
            move |world, context, reply: Result<CompactionResponse, _>| match reply {
                Ok(reply) => {
                    ensure!(revision > context.compacted, "revision {revision} is compacted twice");
                    ensure!(revision <= world.etcd.compacted, "revision {revision} is not compacted");
                    context.check_fresh(revision_of(reply.header)?)
                }
                Err(failure) if failure.is(Reason::Compacted) && revision <= world.etcd.compacted => Ok(()),
                Err(failure) if failure.is(Reason::FutureRevision) && revision > context.executed => Ok(()),
                Err(failure) => failure.check(),
            },
        );
    }
}
