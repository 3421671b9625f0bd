//! Random calls to etcd's services `Cluster`, `Maintenance`, `Auth` and `Health`, and their checks.
//!
//! Only a scenario's plan changes the membership. So a random call that asks for a membership change names an unknown
//! member, and must be refused.

use super::{
    calls::{Context, Failure, Method, Timeout, Verdict, brief},
    ensure,
    kv::revision_of,
    or_check_failure,
    reason::Reason,
};
use crate::{choice::Stream, coverage::Mark, subject::Random, world::World};
use iosdb_core::{Epoch, NodeId, NodeSet, Span};
use iosdb_gateway::messages::etcdserverpb::{
    HashKvRequest, HashKvResponse, HashResponse, Member, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MoveLeaderRequest, SnapshotResponse, StatusResponse,
};
use prost::Message;
use std::{cell::Cell, fmt::Debug};

/// The timeout of a membership change that the scenario plans. It equals the default timeout of `etcdctl`.
const CHANGE_TIMEOUT: Span = Span::secs(5);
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

/// Accepts any reply, and any failure that `Failure::check` allows.
fn accept(_: &mut World, _: &Context, reply: Result<(), Failure>) -> Verdict {
    reply.or_else(|failure| failure.check())
}

impl World {
    pub(super) fn call_maintenance(&mut self, client: u8, random: &mut Random) {
        let (id, peer_ur_ls) = (UNKNOWN_MEMBER, vec![UNKNOWN_PEER.to_owned()]);
        match random.below(16) {
            0 => self.call_expecting_refusal(
                client,
                "/etcdserverpb.Cluster/MemberAdd",
                MemberAddRequest { peer_ur_ls, is_learner: false },
            ),
            1 => self.call_expecting_refusal(client, "/etcdserverpb.Cluster/MemberRemove", MemberRemoveRequest { id }),
            2 => {
                self.call_expecting_refusal(client, "/etcdserverpb.Cluster/MemberPromote", MemberPromoteRequest { id })
            }
            3 => self.call_expecting_refusal(
                client,
                "/etcdserverpb.Cluster/MemberUpdate",
                MemberUpdateRequest { id, peer_ur_ls },
            ),
            4 => self.call_member_list(client, random.one_in(2)),
            5 => self.call_move_leader(client, random),
            6 => self.call_status(client),
            7 => self.call_snapshot(client),
            8 => self.list_alarms(client),
            9 => self.call(client, Method::stream("/grpc.health.v1.Health/Watch"), &[()], accept),
            10 => self.call(client, Method::unary("/etcdserverpb.Maintenance/Hash"), &[()], |world, _, reply| {
                // The gateway reads all pages at the first page's revision, which may be compacted meanwhile.
                if reply.as_ref().is_err_and(|failure| failure.is(Reason::Compacted)) && world.etcd.compacted > 0 {
                    return Ok(());
                }
                let HashResponse { header, hash } = or_check_failure!(reply);
                world.check_hash(revision_of(header)?, hash)
            }),
            11..14 => {
                let revision = self.request_generator(client, random).revision();
                self.call_hash_kv(client, revision);
            }
            _ => self.call(client, Method::unary(SIMPLE_METHODS[random.below(5) as usize]), &[()], accept),
        }
    }

    /// Requests a change of an unknown member, and checks that it is refused.
    fn call_expecting_refusal(&mut self, client: u8, path: &'static str, request: impl Message + Debug) {
        self.call(client, Method::unary(path), &[request], |_, _, reply| match reply {
            Ok(()) => Err("a request to change an unknown member has succeeded".to_owned()),
            Err(Failure::Error(Reason::UnknownMember, _)) => Ok(()),
            Err(failure) => failure.check(),
        });
    }

    /// Lets the first etcd client promote a member of `add` or remove a member of `remove`. Returns false if no call is
    /// made. In that case the simulated operator must request the change instead.
    pub(in crate::world) fn change_member_as_etcd_call(&mut self, add: NodeSet, remove: NodeSet) -> bool {
        let can_use_etcd = self.scenario.workload.etcd.changes_members && !self.etcd.clients.is_empty();
        let Some(node) = add.iter().chain(remove.iter()).next() else { return false };
        if !can_use_etcd || self.clients[0].paused || !self.choose.chance(875_000, Stream::Etcd, &[self.now().0, 0]) {
            return false;
        }
        let id = u64::from(node.0) + 1;
        let method = |path| Method { timeout: Timeout::After(CHANGE_TIMEOUT), ..Method::unary(path) };
        // A change may be refused with many different messages, so only a successful reply is checked.
        if add.contains(node) {
            self.call(
                0,
                method("/etcdserverpb.Cluster/MemberPromote"),
                &[MemberPromoteRequest { id }],
                move |world, _, reply| {
                    let Ok(MemberPromoteResponse { members, .. }) = reply else { return Ok(()) };
                    world.outcome.marks.insert(Mark::EtcdMemberPromoted);
                    world.check_changed_members(&members, node, true)
                },
            );
        } else {
            self.call(
                0,
                method("/etcdserverpb.Cluster/MemberRemove"),
                &[MemberRemoveRequest { id }],
                move |world, _, reply| {
                    let Ok(MemberRemoveResponse { members, .. }) = reply else { return Ok(()) };
                    world.outcome.marks.insert(Mark::EtcdMemberRemoved);
                    world.check_changed_members(&members, node, false)
                },
            );
        }
        true
    }

    /// Checks `members`, the list in the reply to a membership change. `node` must be a voter in the list exactly if
    /// `is_voter` is true, and the voters must be the members of some chosen epoch.
    fn check_changed_members(&mut self, members: &[Member], node: NodeId, is_voter: bool) -> Verdict {
        let voters = members.iter().filter(|member| !member.is_learner);
        let voters: Vec<NodeId> = voters.map(|member| NodeId((member.id - 1) as u8)).collect();
        let epochs = self.ghost().epochs();
        let has_voters = |epoch| epochs.range_of(Epoch(epoch)).is_ok_and(|it| it.draft.members == voters);
        let is_chosen = (0..=epochs.last().0).any(has_voters);
        ensure!(
            is_chosen && voters.contains(&node) == is_voter,
            "after the change of {node}, the voters are {voters:?}"
        );
        Ok(())
    }

    fn call_member_list(&mut self, client: u8, linearizable: bool) {
        let method = Method::unary("/etcdserverpb.Cluster/MemberList");
        self.call(client, method, &[MemberListRequest { linearizable }], move |world, context, reply| {
            let MemberListResponse { header, members } = or_check_failure!(reply);
            let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id);
            let members_at_start = world.scenario.cluster.nodes - world.scenario.cluster.spares;
            let initial_ids = 1..=u64::from(members_at_start);
            let is_unchanged = world.last_epoch().0 == 0;
            ensure!(!is_unchanged || !linearizable || voters.eq(initial_ids), "the members are {}", brief(&members));
            if linearizable { context.check_fresh(revision_of(header)?) } else { Ok(()) }
        });
    }

    /// Accepts any result, because a leadership transfer may be refused with many different messages. The protocol's
    /// oracles check the transfer itself.
    fn call_move_leader(&mut self, client: u8, random: &mut Random) {
        let request = MoveLeaderRequest { target_id: 1 + random.below(u64::from(self.scenario.cluster.nodes)) };
        self.call(
            client,
            Method::unary("/etcdserverpb.Maintenance/MoveLeader"),
            &[request],
            |_, _, _: Result<(), _>| Ok(()),
        );
    }

    fn call_status(&mut self, client: u8) {
        self.call(client, Method::unary("/etcdserverpb.Maintenance/Status"), &[()], |world, _, reply| {
            let status: StatusResponse = or_check_failure!(reply);
            let reports_no_leader = status.errors.iter().any(|error| Reason::of(error) == Reason::NoLeader);
            let is_valid_leader = status.leader <= u64::from(world.scenario.cluster.nodes);
            ensure!(is_valid_leader && reports_no_leader == (status.leader == 0), "the status is {}", brief(&status));
            Ok(())
        });
    }

    /// Downloads a snapshot. If the member knows a leader throughout the call, the snapshot must contain every write
    /// from before the call.
    fn call_snapshot(&mut self, client: u8) {
        let remaining = Cell::new(u64::MAX);
        self.call(client, Method::stream("/etcdserverpb.Maintenance/Snapshot"), &[()], move |world, context, reply| {
            let SnapshotResponse { header, remaining_bytes, .. } = or_check_failure!(reply);
            ensure!(remaining.replace(remaining_bytes) >= remaining_bytes, "a snapshot's `remaining_bytes` has grown");
            if world.had_leader(context) { context.check_fresh(revision_of(header)?) } else { Ok(()) }
        });
    }

    fn call_hash_kv(&mut self, client: u8, revision: i64) {
        let method = Method::unary("/etcdserverpb.Maintenance/HashKV");
        self.call(client, method, &[HashKvRequest { revision }], move |world, _, reply| match reply {
            Ok(HashKvResponse { hash, hash_revision, .. }) => {
                ensure!(hash_revision == revision, "revision {hash_revision} is hashed instead of {revision}");
                world.check_hash(revision, hash)
            }
            Err(failure) if failure.is(Reason::FutureRevision) => Ok(()),
            Err(failure) if failure.is(Reason::Compacted) && revision < world.etcd.compacted => Ok(()),
            Err(failure) => failure.check(),
        });
    }

    /// Checks that the hash of a revision is always the same, whichever member reports it.
    fn check_hash(&mut self, revision: i64, hash: u32) -> Verdict {
        let first = *self.etcd.hashes.entry(revision).or_insert(hash);
        ensure!(hash == first, "revision {revision} has the hashes {first} and {hash}");
        Ok(())
    }
}
