//! Performs the operations of the table of costs with etcd's protocol.

use super::{Cluster, Kind, PASSWORD, PAUSE, Protocol, SETUP, TTL, check_time_left};
use crate::{
    client::ClientCall,
    messages::{
        etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion},
        v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest},
        v3lockpb::{LockRequest, LockResponse, UnlockRequest},
    },
};
use bytes::Bytes;
use iosdb_core::{ConnectionId, Nanos, NodeId, Time, message::ReadMode};
use iosdb_store::auth::ROOT;
use prost::Message;
use std::task::Poll;

const KEY: Bytes = Bytes::from_static(b"key");
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const LOCK: &str = "/v3lockpb.Lock/Lock";

pub struct Etcd {
    member: NodeId,
    connection: ConnectionId,
    token: Option<String>,
    lease: i64,
    granted_at: Time,
}

impl Protocol for Etcd {
    const NAME: &str = "etcd's";

    fn connect(cluster: &mut Cluster, member: NodeId, has_users: bool) -> Self {
        let connection = cluster.connect_etcd(member);
        let mut client = Self { member, connection, token: None, lease: 0, granted_at: cluster.now() };
        if has_users {
            client.perform(cluster, Kind::Login);
        }
        client.lease = client.grant(cluster);
        client.granted_at = cluster.now();
        client.perform(cluster, Kind::Put);
        client
    }

    fn perform(&mut self, cluster: &mut Cluster, kind: Kind) -> Time {
        let start = cluster.now();
        let id = self.lease;
        let put = pb::PutRequest { key: KEY, lease: id, ..Default::default() };
        let serializable = kind == Kind::Read(ReadMode::Stale);
        let get = pb::RangeRequest { key: KEY, serializable, ..Default::default() };
        match kind {
            Kind::Put | Kind::PutAfterIdling => self.call(cluster, PUT, put),
            Kind::FirstPut => {
                self.connection = cluster.connect_etcd(self.member);
                self.call(cluster, PUT, put)
            }
            Kind::Transaction => {
                let compare = vec![pb::Compare { key: "other".into(), ..Default::default() }];
                let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
                self.call(cluster, "/etcdserverpb.KV/Txn", pb::TxnRequest { compare, success, failure: Vec::new() })
            }
            Kind::Read(_) | Kind::LeaseRead => self.call(cluster, RANGE, get),
            Kind::Range => self.call(cluster, RANGE, pb::RangeRequest { range_end: "\0".into(), ..get }),
            Kind::TimeToLive => {
                let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                let pb::LeaseTimeToLiveResponse { ttl, .. } =
                    self.call(cluster, "/etcdserverpb.Lease/LeaseTimeToLive", request);
                check_time_left(Nanos::secs(ttl.unsigned_abs()), cluster.now().since(self.granted_at))
            }
            Kind::Grant => _ = self.grant(cluster),
            Kind::Refresh => self.call(cluster, "/etcdserverpb.Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id }),
            Kind::Event => return self.perform_watch_event(cluster),
            Kind::Handover => return self.perform_handover(cluster),
            Kind::Login => {
                let request = pb::AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
                let pb::AuthenticateResponse { token, .. } =
                    self.call(cluster, "/etcdserverpb.Auth/Authenticate", request);
                self.token = Some(token);
            }
        }
        start
    }
}

impl Etcd {
    fn open(&self, cluster: &mut Cluster, path: &str, request: impl Message) -> ClientCall {
        let token = self.token.as_deref().map(|token| ("token", token));
        let call = cluster.run_until(|cluster| cluster.etcd(self.connection).open(path, token.as_slice()).transpose());
        let mut call = call.unwrap();
        call.send(&request);
        call.close();
        call
    }

    pub fn call<R: Message + Default>(&self, cluster: &mut Cluster, path: &str, request: impl Message) -> R {
        next_reply(&mut self.open(cluster, path, request), cluster)
    }

    fn grant(&self, cluster: &mut Cluster) -> i64 {
        let request = pb::LeaseGrantRequest { ttl: (TTL.0 / Nanos::secs(1).0).cast_signed(), id: 0 };
        self.call::<pb::LeaseGrantResponse>(cluster, "/etcdserverpb.Lease/LeaseGrant", request).id
    }

    fn perform_watch_event(&mut self, cluster: &mut Cluster) -> Time {
        let request_union =
            Some(RequestUnion::CreateRequest(pb::WatchCreateRequest { key: KEY, ..Default::default() }));
        let watch = &mut self.open(cluster, "/etcdserverpb.Watch/Watch", pb::WatchRequest { request_union });
        next_reply::<()>(watch, cluster);
        cluster.run_for(PAUSE);
        let start = self.perform(cluster, Kind::Put);
        assert_eq!(next_reply::<pb::WatchResponse>(watch, cluster).events.len(), 1);
        start
    }

    fn perform_handover(&self, cluster: &mut Cluster) -> Time {
        let name = Bytes::from(format!("lock{}", cluster.next_id()));
        let lease = self.grant(cluster);
        let LockResponse { key, .. } = self.call(cluster, LOCK, LockRequest { name: name.clone(), lease });
        let waiter = &mut self.open(cluster, LOCK, LockRequest { name, lease: self.lease });
        cluster.run_for(PAUSE);
        let start = cluster.now();
        self.call::<()>(cluster, "/v3lockpb.Lock/Unlock", UnlockRequest { key });
        next_reply::<()>(waiter, cluster);
        start
    }
}

fn next_reply<R: Message + Default>(call: &mut ClientCall, cluster: &mut Cluster) -> R {
    let reply = cluster.run_until(|_| if let Poll::Ready(reply) = call.poll_next() { Some(reply) } else { None });
    reply.unwrap().expect("a call has a reply")
}

/// This test is here because it needs a real node. The other tests of elections use a fake node, which ignores the
/// credit of a watch.
#[test]
fn an_observer_gets_values_that_exceed_the_credit_of_its_watch() {
    let cluster = &mut SETUP.start(Kind::Put);
    let member = cluster.leader();
    let client = Etcd::connect(cluster, member, false);
    let campaign = CampaignRequest { name: KEY, lease: client.lease, value: Bytes::new() };
    let CampaignResponse { leader, .. } = client.call(cluster, "/v3electionpb.Election/Campaign", campaign);
    let observer = &mut client.open(cluster, "/v3electionpb.Election/Observe", LeaderRequest { name: KEY });
    next_reply::<()>(observer, cluster);
    for length in [10, 100_000, 20] {
        cluster.run_for(PAUSE);
        let proclaim = ProclaimRequest { leader: leader.clone(), value: vec![0; length].into() };
        client.call::<()>(cluster, "/v3electionpb.Election/Proclaim", proclaim);
        assert_eq!(next_reply::<LeaderResponse>(observer, cluster).kv.unwrap().value.len(), length);
    }
}
