//! Edge cases that random requests miss: a new store, values around each limit, TTLs, and large revisions. Whatever the
//! seed, these cases trigger each difference listed in `docs/reference/etcd.md`.

use super::{
    Comparison, GRANT, PUT, RANGE, TXN, all_keys,
    generator::operation,
    watches::{PROGRESS_REQUEST, Stream},
};
use crate::fixture::eventually;
use bytes::Bytes;
use iosdb_gateway::{
    Code,
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
        LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
        TxnRequest, TxnResponse, WatchCreateRequest, request_op::Request,
    },
    messages::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest},
    messages::v3lockpb::{LockRequest, UnlockRequest},
};
use prost::Message;
use std::mem;

/// etcd's default for `--max-request-bytes`: 1.5 MiB.
const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The largest gRPC message that etcd accepts by default: 2 MiB.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// The ID of a lease that does not expire during the test. `check_large_revision` revokes it.
const LONG_LEASE: i64 = 10;

fn put(key: &str, value_length: usize) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![b'v'; value_length].into(), ..Default::default() }
}

fn get(revision: i64) -> RequestOp {
    operation(Request::RequestRange(RangeRequest { key: "a".into(), revision, ..Default::default() }))
}

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..Default::default() }
}

fn nested_txn(success: Vec<RequestOp>) -> RequestOp {
    operation(Request::RequestTxn(txn(success)))
}

pub fn watch_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { range_end: "\0".into(), start_revision, prev_kv: true, ..Default::default() }
}

impl Comparison {
    /// Starts watches on the key `idle`, and returns their streams (for Ios and for etcd). The rest of the test uses
    /// new streams. The key stays unchanged until [`Comparison::end_idle_streams`] checks the watches.
    pub fn begin_idle_streams(&mut self) -> [Stream; 2] {
        self.streams.iter_mut().for_each(|stream| stream.send(&PROGRESS_REQUEST));
        for progress_notify in [false, true] {
            self.create_watch(&WatchCreateRequest { key: "idle".into(), progress_notify, ..Default::default() });
        }
        self.watches.clear();
        let idle = mem::replace(&mut self.streams, self.servers.each_mut().map(Stream::open));
        self.create_watch(&watch_all(0));
        idle
    }

    /// Changes the key `idle`, and compares the events and progress reports of the watches that were idle until now.
    pub fn end_idle_streams(&mut self, idle: [Stream; 2]) {
        self.streams = idle;
        self.streams[0]
            .wait(&mut self.servers[0], "a progress notification", |stream| stream.progress_notifications > 0);
        self.put_plain("idle", "", 0);
        for (stream, server) in self.streams.iter_mut().zip(&mut self.servers) {
            stream.wait(server, "the events of idle watches", |stream| stream.has_events_for(2));
        }
        self.compare_events();
        if self.streams[1].progress_notifications < self.streams[0].progress_notifications {
            self.record_difference("periodic progress");
        }
        if self.streams[1].progress_revision < self.streams[0].progress_revision {
            self.record_difference("requested progress");
        }
    }

    /// Tests reads, compactions and a watch at the first revisions of a new store.
    pub fn check_first_compaction(&mut self) {
        [-2, -1, 1, 2].into_iter().for_each(|revision| self.transaction(&txn(vec![get(revision)])));
        [-1, 0].into_iter().for_each(|revision| self.compact(revision));
        let repeated_compaction = self.call::<CompactionResponse>("KV/Compact", &CompactionRequest::default());
        if repeated_compaction[0].is_ok() != repeated_compaction[1].is_ok() {
            self.record_difference("compaction at 0");
        }
        self.put_plain("barrier", "", 0);
        self.await_and_compare_events();
        self.compact(self.generator.revision);
        self.create_watch(&watch_all(self.generator.revision));
        self.await_and_compare_events();
    }

    /// Tests a put that has two errors at once, an unknown sort order, and the order of keys with equal values in a
    /// range sorted by value.
    pub fn check_errors_and_ties(&mut self) {
        let [ios, etcd] = self.call::<RangeResponse>(RANGE, &RangeRequest { sort_order: 3, ..all_keys() });
        assert_eq!(ios.as_ref().unwrap_err().text, "etcdserver: invalid sort option");
        if self.etcd_minor == 5 && etcd.is_ok() {
            self.record_difference("an unknown sort order");
        } else {
            self.assert_same(&"an unknown sort order", &ios, &etcd);
        }
        self.put(&PutRequest { ignore_value: true, lease: 99, ..put("missing", 0) });
        (0..40).for_each(|number| self.put_plain(&format!("tie/{number}"), &format!("{}", number * 7 % 3), 0));
        self.range(&RangeRequest { sort_order: 2, sort_target: 4, ..all_keys() });
        self.delete(&DeleteRangeRequest { key: "tie/".into(), range_end: "tie0".into(), prev_kv: true });
    }

    /// Tests invalid requests to the services `Lock` and `Election`, which must not succeed or write a key.
    pub fn check_invalid_recipes(&mut self) {
        // Without a lease in the request, etcd would grant one.
        let leader = || Some(LeaderKey { lease: 99, ..Default::default() });
        self.compare_error("/v3lockpb.Lock/Lock", LockRequest { name: "l".into(), lease: 99 });
        self.compare_error("/v3lockpb.Lock/Unlock", UnlockRequest::default());
        self.compare_error("/v3electionpb.Election/Proclaim", ProclaimRequest { leader: leader(), value: "v".into() });
        self.compare_error("/v3electionpb.Election/Resign", ResignRequest { leader: leader() });
    }

    fn compare_error(&mut self, method: &str, request: impl Message) {
        let requests = [request];
        let [ios, etcd] = self.servers.each_mut().map(|server| server.call::<()>(method, &requests));
        self.assert_same(&method, &ios, &Err(etcd.unwrap_err()));
    }

    pub fn check_lease_ttls(&mut self) {
        let century = 100 * 365 * 24 * 3600;
        for ttl in [i64::MIN, -1, 0, 1, 2, century, century + 1, 9_000_000_000, 9_000_000_001, i64::MAX] {
            let request = LeaseGrantRequest { ttl, id: 0 };
            let mut granted = self.call::<LeaseGrantResponse>(GRANT, &request);
            for (granted, server) in granted.iter().flatten().zip(&mut self.servers) {
                // Errors are ignored: a short lease may have expired already.
                let _ =
                    server.call::<LeaseRevokeResponse>("Lease/LeaseRevoke", &[LeaseRevokeRequest { id: granted.id }]);
            }
            if let [Ok(ios), Ok(etcd)] = &mut granted {
                if ios.id > 0 && mem::replace(&mut ios.id, etcd.id) != etcd.id {
                    self.record_difference("chosen lease ids");
                }
                if ios.ttl == century && etcd.ttl > century {
                    self.record_difference("longest lease");
                    ios.ttl = etcd.ttl;
                }
            }
            self.assert_same(&request, &granted[0], &granted[1]);
        }
        self.call_expecting_equal::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { ttl: 5000, id: LONG_LEASE });
        self.call_expecting_equal::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { ttl: 4000, id: 11 });
        self.compare_leases();
        self.call_expecting_equal::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { ttl: 4, id: 12 });
        let attach = |key| operation(Request::RequestPut(PutRequest { lease: 12, ..put(key, 1) }));
        self.transaction(&txn(vec![attach("short/2"), attach("short/1")]));
        let leased_key = [RangeRequest { key: "short/1".into(), ..Default::default() }];
        for server in &mut self.servers {
            eventually("the lease ends", || server.call::<RangeResponse>(RANGE, &leased_key).unwrap()[0].count == 0);
        }
        self.await_and_compare_events();
    }

    /// Checks that exactly one of the two servers rejects `transaction`. The transaction must not change any key.
    fn check_over_limit(&mut self, name: &'static str, transaction: &TxnRequest) {
        let results = self.call::<TxnResponse>(TXN, transaction);
        let codes = results.map(|result| result.err().map(|error| error.code));
        assert!(
            matches!(codes, [None, Some(Code::InvalidArgument)] | [Some(Code::InvalidArgument), None]),
            "{name}: {codes:?}"
        );
        self.record_difference(name);
    }

    pub fn check_limits(&mut self) {
        let in_untaken_branch =
            |put| TxnRequest { failure: vec![operation(Request::RequestPut(put))], ..Default::default() };
        self.put(&put(&"k".repeat(100_000), 1));
        self.put(&put("long", REQUEST_BYTES_MAX - 100));
        self.check_over_limit("size of a request", &in_untaken_branch(put("long", REQUEST_BYTES_MAX)));
        let overhead = put("long", REQUEST_BYTES_MAX).encoded_len() - REQUEST_BYTES_MAX;
        for length in [REQUEST_BYTES_MAX + 1, MESSAGE_BYTES_MAX - overhead, MESSAGE_BYTES_MAX - overhead + 1] {
            self.call_expecting_equal::<PutResponse>(PUT, &put("long", length));
        }
        for count in [126, 127, 128, 129] {
            let compare = vec![Compare { key: "a".into(), ..Default::default() }; count];
            self.transaction(&TxnRequest { compare, ..Default::default() });
            self.transaction(&TxnRequest { failure: vec![get(0); count], ..Default::default() });
            self.transaction(&txn(vec![get(0); count]));
            self.transaction(&txn(vec![nested_txn(vec![get(0); count])]));
        }
        let deep = |depth| txn((1..depth).fold(vec![get(0)], |inner, _| vec![nested_txn(inner)]));
        [15, 16].into_iter().for_each(|depth| self.transaction(&deep(depth)));
        self.check_over_limit("size of a transaction", &deep(17));
        let wide = |width| txn(vec![nested_txn(vec![nested_txn(vec![get(0); width]); width]); width]);
        self.transaction(&wide(16));
        self.check_over_limit("size of a transaction", &wide(32));
    }

    /// Tests one revision that deletes many large keys. The previous key-value pairs (`prev_kv`) in its events add up
    /// to several times the store's size limit for one reply.
    pub fn check_large_revision(&mut self) {
        self.await_and_compare_events();
        self.watches.clone().into_iter().filter(|id| *id != 0).for_each(|id| self.cancel_watch(id));
        for number in 0..12 {
            self.put(&PutRequest { lease: LONG_LEASE, ..put(&format!("large/{number}"), 600_000) });
        }
        self.create_watch(&WatchCreateRequest { fragment: true, key: Bytes::from("large/"), ..watch_all(0) });
        self.call_expecting_equal::<LeaseRevokeResponse>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: LONG_LEASE });
        self.await_and_compare_events();
    }
}
