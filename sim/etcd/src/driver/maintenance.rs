//! Random calls of etcd's `Cluster`, `Maintenance`, `Auth` and `Health` services.
//!
//! Only a scenario's plan may change the membership. So a random call that requests a membership change names an
//! unknown member, and must be rejected.

use super::{
    Driver,
    calls::{Method, Timeout},
};
use crate::oracles::{Query, Reason};
use iosdb_core::{Nanos, NodeSet};
use iosdb_gateway::messages::etcdserverpb::{
    HashKvRequest, HashKvResponse, HashResponse, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MoveLeaderRequest, SnapshotResponse, StatusResponse,
};
use iosdb_sim::{Random, internals::choice::Stream};
use prost::Message;
use std::fmt::Debug;

/// The timeout of a membership change that the scenario plans. It equals the default timeout of `etcdctl`.
const CHANGE_TIMEOUT: Nanos = Nanos::secs(5);
const UNKNOWN_MEMBER: u64 = 99;
const UNKNOWN_PEER: &str = "http://unknown:2380";
/// Methods that take an empty request. Only the header of their reply is checked.
const SIMPLE_METHODS: [&str; 5] = [
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Auth/AuthDisable",
    "/etcdserverpb.Auth/AuthStatus",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/List",
];

impl Driver<'_> {
    pub(super) fn call_maintenance(&mut self, client: u8, rng: &mut Random) {
        let id = UNKNOWN_MEMBER;
        let peer_ur_ls = vec![UNKNOWN_PEER.to_owned()];
        match rng.below(16) {
            0 => self.call::<()>(
                client,
                Method::unary("/etcdserverpb.Cluster/MemberAdd"),
                &[MemberAddRequest::default()],
                Query::Invalid(Reason::InvalidUrls),
            ),
            1 => {
                self.call_expecting_rejection(client, "/etcdserverpb.Cluster/MemberRemove", MemberRemoveRequest { id })
            }
            2 => self.call_expecting_rejection(
                client,
                "/etcdserverpb.Cluster/MemberPromote",
                MemberPromoteRequest { id },
            ),
            3 => self.call_expecting_rejection(
                client,
                "/etcdserverpb.Cluster/MemberUpdate",
                MemberUpdateRequest { id, peer_ur_ls },
            ),
            4 => self.call_member_list(client, rng.one_in(2)),
            5 => self.call_move_leader(client, rng),
            6 => self.call_status(client),
            7 => self.call_snapshot(client),
            8 => self.list_alarms(client),
            9 => self.call::<()>(client, Method::stream("/grpc.health.v1.Health/Watch"), &[()], Query::Other),
            10 => {
                self.call::<HashResponse>(client, Method::unary("/etcdserverpb.Maintenance/Hash"), &[()], Query::Hash)
            }
            11..14 => {
                let revision = self.request_generator(client, rng).revision();
                self.call_hash_kv(client, revision);
            }
            _ => self.call::<()>(client, Method::unary(SIMPLE_METHODS[rng.below(5) as usize]), &[()], Query::Other),
        }
    }

    /// Sends a request about [`UNKNOWN_MEMBER`], which must fail with "member not found".
    fn call_expecting_rejection(&mut self, client: u8, path: &'static str, request: impl Message + Debug) {
        self.call::<()>(client, Method::unary(path), &[request], Query::Invalid(Reason::UnknownMember));
    }

    /// Lets the first etcd client promote a member of `add` or remove a member of `remove`. Returns false if no call is
    /// made. In that case the simulated operator must request the change instead.
    pub(super) fn change_member_as_etcd_call(&mut self, add: NodeSet, remove: NodeSet) -> bool {
        let can_use_etcd = self.world.scenario.workload.etcd.changes_members && !self.state().clients.is_empty();
        let Some(node) = add.iter().chain(remove.iter()).next() else { return false };
        if !can_use_etcd
            || self.world.clients[0].paused
            || !self.world.choose.chance(875_000, Stream::Etcd, &[self.world.now().0, 0])
        {
            return false;
        }
        let id = u64::from(node.0) + 1;
        let method = |path| Method { timeout: Timeout::After(CHANGE_TIMEOUT), ..Method::unary(path) };
        if add.contains(node) {
            let method = method("/etcdserverpb.Cluster/MemberPromote");
            self.call::<MemberPromoteResponse>(0, method, &[MemberPromoteRequest { id }], Query::Promote(node));
        } else {
            let method = method("/etcdserverpb.Cluster/MemberRemove");
            self.call::<MemberRemoveResponse>(0, method, &[MemberRemoveRequest { id }], Query::Remove(node));
        }
        true
    }

    fn call_member_list(&mut self, client: u8, linearizable: bool) {
        let method = Method::unary("/etcdserverpb.Cluster/MemberList");
        let query = Query::ListMembers { linearizable };
        self.call::<MemberListResponse>(client, method, &[MemberListRequest { linearizable }], query);
    }

    fn call_move_leader(&mut self, client: u8, rng: &mut Random) {
        let request = MoveLeaderRequest { target_id: 1 + rng.below(u64::from(self.world.scenario.cluster.nodes)) };
        self.call::<()>(client, Method::unary("/etcdserverpb.Maintenance/MoveLeader"), &[request], Query::MoveLeader);
    }

    fn call_status(&mut self, client: u8) {
        let method = Method::unary("/etcdserverpb.Maintenance/Status");
        self.call::<StatusResponse>(client, method, &[()], Query::Status);
    }

    fn call_snapshot(&mut self, client: u8) {
        let method = Method::stream("/etcdserverpb.Maintenance/Snapshot");
        self.call::<SnapshotResponse>(client, method, &[()], Query::Snapshot);
    }

    fn call_hash_kv(&mut self, client: u8, revision: i64) {
        let method = Method::unary("/etcdserverpb.Maintenance/HashKV");
        self.call::<HashKvResponse>(client, method, &[HashKvRequest { revision }], Query::HashKv(revision));
    }
}
