//! Requests that no client library builds. Some are invalid, and must get etcd's error. Others are valid, but have
//! unusual field values.
//!
//! At most one part of a request is changed, so the expected error does not depend on the order in which the gateway
//! validates the parts.

use super::{
    Driver,
    calls::{Method, Timeout},
    json::CROSS_ORIGIN_HEADERS,
    kv::KEY_COUNT,
    watches::WATCH,
};
use crate::oracles::{Query, Reason};
use bytes::Bytes;
use iosdb_core::Nanos;
use iosdb_gateway::messages::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, MemberAddRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, compare::TargetUnion, request_op::Request,
    watch_request::RequestUnion,
};
use iosdb_sim::{Random, internals::store_model::KeyGroup};

/// A number that none of etcd's enums uses.
const UNKNOWN_VARIANT: i32 = 9;

/// The expected error, if the mutation has made the request invalid.
type ExpectedRejection = Option<Reason>;

/// Mutates one part of a valid request. Returns the expected error, if the request is now invalid.
pub(super) fn make_unusual(request: &mut Request, rng: &mut Random) -> ExpectedRejection {
    match request {
        Request::RequestRange(range) => mutate_range(range, rng),
        Request::RequestTxn(transaction) => mutate_transaction(transaction, rng),
        Request::RequestDeleteRange(delete) => clear_key(&mut delete.key),
        Request::RequestPut(put) if rng.one_in(3) => {
            put.ignore_value = true;
            put.value = "v".into();
            Some(Reason::ValueProvided)
        }
        Request::RequestPut(put) if rng.one_in(2) => {
            put.ignore_lease = true;
            put.lease = 1;
            Some(Reason::LeaseProvided)
        }
        Request::RequestPut(put) => clear_key(&mut put.key),
    }
}

fn clear_key(key: &mut Bytes) -> ExpectedRejection {
    key.clear();
    Some(Reason::EmptyKey)
}

fn mutate_range(range: &mut RangeRequest, rng: &mut Random) -> ExpectedRejection {
    match rng.below(10) {
        0 => return clear_key(&mut range.key),
        1 => {
            range.sort_target = UNKNOWN_VARIANT;
            return Some(Reason::InvalidSort);
        }
        2 => {
            range.sort_order = UNKNOWN_VARIANT;
            return Some(Reason::InvalidSort);
        }
        3 => range.limit = -1,
        4 => {
            range.min_mod_revision = -1;
            range.max_create_revision = -(rng.below(2) as i64);
        }
        5..7 => range.revision = -1 - rng.below(2) as i64,
        _ => {
            range.sort_order = 0;
            range.sort_target = 1 + rng.below(4) as i32;
        }
    }
    None
}

fn mutate_compare(compare: &mut Compare, rng: &mut Random) -> ExpectedRejection {
    match (rng.below(6), &mut compare.target_union) {
        (0, _) => return clear_key(&mut compare.key),
        (1, _) => compare.target = UNKNOWN_VARIANT,
        (2 | 3, Some(TargetUnion::Version(number) | TargetUnion::ModRevision(number) | TargetUnion::Lease(number))) => {
            *number = -1;
        }
        _ => compare.result = UNKNOWN_VARIANT,
    }
    None
}

fn mutate_transaction(transaction: &mut TxnRequest, rng: &mut Random) -> ExpectedRejection {
    let TxnRequest { compare, success, failure } = transaction;
    if !compare.is_empty() && rng.one_in(2) {
        let position = rng.below(compare.len() as u64) as usize;
        return mutate_compare(&mut compare[position], rng);
    }
    let branch = if rng.one_in(4) { failure } else { success };
    if branch.is_empty() {
        branch.push(RequestOp { request: None });
        return Some(Reason::KeyNotFound);
    }
    let position = rng.below(branch.len() as u64) as usize;
    let copy = branch[position].clone();
    let request = branch[position].request.as_mut()?;
    let second_write = match (&*request, rng.below(5)) {
        (Request::RequestPut(put), 0) => Request::RequestPut(put.clone()),
        (Request::RequestPut(put), 1) => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: put.key.clone(), ..Default::default() })
        }
        (Request::RequestPut(_), 2) => Request::RequestTxn(TxnRequest { failure: vec![copy], ..Default::default() }),
        _ => return make_unusual(request, rng),
    };
    branch.push(RequestOp { request: Some(second_write) });
    Some(Reason::DuplicateKey)
}

fn key(number: u64) -> Bytes {
    KeyGroup::ETCD.keys[number as usize].into()
}

fn transaction_of(requests: impl IntoIterator<Item = Request>) -> Request {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    Request::RequestTxn(TxnRequest { success, ..Default::default() })
}

impl Driver<'_> {
    /// Sends an invalid watch, a request from a foreign web page, an oversized transaction, or a transaction whose put
    /// may overlap its deletions.
    pub(super) fn call_unusual(&mut self, client: u8, rng: &mut Random) {
        let number = rng.below(KEY_COUNT);
        let value = self.etcd_client(client).unique_value(client);
        let put = Request::RequestPut(PutRequest { key: key(number), value, ..Default::default() });
        let ranges = [0; 2].map(|_| rng.below(KEY_COUNT)).map(|first| first..first + rng.below(3));
        let deletions = ranges.iter().map(|range| {
            Request::RequestDeleteRange(DeleteRangeRequest {
                key: key(range.start),
                range_end: key(range.end),
                prev_kv: false,
            })
        });
        match rng.below(8) {
            0 => self.call_invalid_watch(client, rng),
            1 => {
                let headers = *rng.pick(&CROSS_ORIGIN_HEADERS);
                let method = |path| Method { headers, is_json: true, ..Method::unary(path) };
                self.send_kv(client, &put, method, Query::Invalid(Reason::Browser), |_, _| {});
            }
            2 if rng.one_in(4) => {
                let read = Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() });
                self.call_at_operation_limit(client, read, rng);
            }
            // As in etcd, a nested transaction may delete a key that an earlier one puts.
            2..4 => {
                let request = transaction_of([transaction_of([put]), transaction_of(deletions)]);
                self.call_kv_method(client, request, Method::unary, |_, _| {});
            }
            _ if ranges.iter().any(|range| range.contains(&number)) => {
                let request = transaction_of(deletions.chain([put]));
                self.send_kv(client, &request, Method::unary, Query::Invalid(Reason::DuplicateKey), |_, _| {});
            }
            _ => self.call_kv_method(client, transaction_of(deletions.chain([put])), Method::unary, |_, _| {}),
        }
    }

    /// Sends a transaction that repeats `read` once more than the limit allows. With `varied_arguments`, the excess may
    /// be in any of the transaction's three lists, or the transaction may be exactly at the limit.
    fn call_at_operation_limit(&mut self, client: u8, read: Request, rng: &mut Random) {
        let limit = self.world.scenario.cluster.gateway_limits.transaction_operations_max;
        let variant = if self.world.scenario.workload.varies_arguments { rng.below(5) } else { 0 };
        let operations = vec![RequestOp { request: Some(read) }; limit + 1];
        let transaction = match variant {
            0 => TxnRequest { success: operations, ..Default::default() },
            1 => TxnRequest { failure: operations, ..Default::default() },
            2 => {
                let compare = Compare { key: key(0), ..Default::default() };
                TxnRequest { compare: vec![compare; limit + 1], ..Default::default() }
            }
            _ => {
                let transaction = TxnRequest { failure: operations[1..].to_vec(), ..Default::default() };
                return self.call_kv_method(client, Request::RequestTxn(transaction), Method::unary, |_, _| {});
            }
        };
        let query = Query::Invalid(Reason::TooManyOperations);
        self.send_kv(client, &Request::RequestTxn(transaction), Method::unary, query, |_, _| {});
    }

    /// Requests a watch that starts at a negative revision, or whose range is empty.
    fn call_invalid_watch(&mut self, client: u8, rng: &mut Random) {
        let (start_revision, end) = *rng.pick(&[(-1, 2), (0, 1), (0, 0)]);
        let create = WatchCreateRequest { key: key(1), range_end: key(end), start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let method = Method { timeout: Timeout::After(Nanos::millis(200)), ..Method::unary(WATCH) };
        self.call::<WatchResponse>(client, method, &[request], Query::InvalidWatch);
    }

    /// Sends an invalid request to a service other than `KV`.
    pub(super) fn call_invalid(&mut self, client: u8, rng: &mut Random) {
        if rng.one_in(4) {
            let method = Method::unary("/etcdserverpb.Lease/LeaseGrant");
            let ttl = 9_000_000_001;
            return self.call::<()>(
                client,
                method,
                &[LeaseGrantRequest { ttl, id: 0 }],
                Query::Invalid(Reason::TtlTooLarge),
            );
        }
        let (url, reason) = *rng.pick(&[
            ("host:1", Reason::InvalidUrls),
            ("http://host", Reason::InvalidUrls),
            ("http://0.0.0.0:1", Reason::UnspecifiedHost),
            ("http://999.1.1.1:1", Reason::InvalidIp),
        ]);
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: false };
        self.call::<()>(client, Method::unary("/etcdserverpb.Cluster/MemberAdd"), &[request], Query::Invalid(reason));
    }
}
