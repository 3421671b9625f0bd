//! Requests that no client library builds. Some are invalid, and must get etcd's error. Others are valid, but have
//! unusual field values.
//!
//! At most one part of a request is changed, so the expected error does not depend on the order in which the gateway
//! validates the parts.

use super::calls::Method;
use crate::{
    oracles::etcd::{Question, Reason},
    subject::Random,
    world::World,
};
use bytes::Bytes;
use iosdb_gateway::messages::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, MemberAddRequest, RangeRequest, RequestOp, TxnRequest,
    compare::TargetUnion, request_op::Request,
};

/// A number that none of etcd's enums uses.
const UNKNOWN_VARIANT: i32 = 9;

/// The expected error, if the mutation has made the request invalid.
type Rejection = Option<Reason>;

/// Mutates one part of a valid request. Returns the expected error, if the request is now invalid.
pub(super) fn make_unusual(request: &mut Request, random: &mut Random) -> Rejection {
    match request {
        Request::RequestRange(range) => mutate_range(range, random),
        Request::RequestTxn(transaction) => mutate_transaction(transaction, random),
        Request::RequestDeleteRange(delete) => clear(&mut delete.key),
        Request::RequestPut(put) if random.one_in(3) => {
            (put.ignore_value, put.value) = (true, "v".into());
            Some(Reason::ValueProvided)
        }
        Request::RequestPut(put) if random.one_in(2) => {
            (put.ignore_lease, put.lease) = (true, 1);
            Some(Reason::LeaseProvided)
        }
        Request::RequestPut(put) => clear(&mut put.key),
    }
}

fn clear(key: &mut Bytes) -> Rejection {
    key.clear();
    Some(Reason::EmptyKey)
}

fn mutate_range(range: &mut RangeRequest, random: &mut Random) -> Rejection {
    match random.below(10) {
        0 => return clear(&mut range.key),
        1 => {
            range.sort_target = UNKNOWN_VARIANT;
            return Some(Reason::InvalidSort);
        }
        2 => range.sort_order = UNKNOWN_VARIANT,
        3 => range.limit = -1,
        4 => (range.min_mod_revision, range.max_create_revision) = (-1, -(random.below(2) as i64)),
        5..7 => range.revision = -1 - random.below(2) as i64,
        _ => (range.sort_order, range.sort_target) = (0, 1 + random.below(4) as i32),
    }
    None
}

fn mutate_compare(compare: &mut Compare, random: &mut Random) -> Rejection {
    match (random.below(6), &mut compare.target_union) {
        (0, _) => return clear(&mut compare.key),
        (1, _) => compare.target = UNKNOWN_VARIANT,
        (2 | 3, Some(TargetUnion::Version(number) | TargetUnion::ModRevision(number) | TargetUnion::Lease(number))) => {
            *number = -1;
        }
        _ => compare.result = UNKNOWN_VARIANT,
    }
    None
}

fn mutate_transaction(transaction: &mut TxnRequest, random: &mut Random) -> Rejection {
    let TxnRequest { compare, success, failure } = transaction;
    if !compare.is_empty() && random.one_in(2) {
        let position = random.below(compare.len() as u64) as usize;
        return mutate_compare(&mut compare[position], random);
    }
    let branch = if random.one_in(4) { failure } else { success };
    if branch.is_empty() {
        branch.push(RequestOp { request: None });
        return Some(Reason::KeyNotFound);
    }
    let position = random.below(branch.len() as u64) as usize;
    let (copy, request) = (branch[position].clone(), branch[position].request.as_mut()?);
    let second_write = match (&*request, random.below(5)) {
        (Request::RequestPut(put), 0) => Request::RequestPut(put.clone()),
        (Request::RequestPut(put), 1) => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: put.key.clone(), ..Default::default() })
        }
        (Request::RequestPut(_), 2) => Request::RequestTxn(TxnRequest { failure: vec![copy], ..Default::default() }),
        _ => return make_unusual(request, random),
    };
    branch.push(RequestOp { request: Some(second_write) });
    Some(Reason::DuplicateKey)
}

impl World {
    /// Sends an invalid request to a service other than `KV`.
    pub(super) fn call_invalid(&mut self, client: u8, random: &mut Random) {
        if random.one_in(4) {
            let (method, ttl) = (Method::unary("/etcdserverpb.Lease/LeaseGrant"), 9_000_000_001);
            return self.call::<()>(
                client,
                method,
                &[LeaseGrantRequest { ttl, id: 0 }],
                Question::Invalid(Reason::TtlTooLarge),
            );
        }
        let (url, reason) = *random.pick(&[
            ("host:1", Reason::InvalidUrls),
            ("http://host", Reason::InvalidUrls),
            ("http://0.0.0.0:1", Reason::UnspecifiedHost),
            ("http://999.1.1.1:1", Reason::InvalidIp),
        ]);
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: false };
        self.call::<()>(
            client,
            Method::unary("/etcdserverpb.Cluster/MemberAdd"),
            &[request],
            Question::Invalid(reason),
        );
    }
}
