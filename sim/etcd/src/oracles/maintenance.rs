//! Checks the replies of etcd's `Cluster` and `Maintenance` services.

use super::{Context, EtcdCheck, Reason, Reply, Verdict, ensure, format_for_violation, or_check_failure, revision_of};
use iosdb_core::{Epoch, NodeId};
use iosdb_gateway::messages::etcdserverpb::{
    HashKvResponse, HashResponse, Member, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse,
    SnapshotResponse, StatusResponse,
};
use iosdb_sim::internals::{coverage::CoveragePoint, oracles::Event};

impl EtcdCheck {
    pub(super) fn check_member_list(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        linearizable: bool,
        reply: Reply<MemberListResponse>,
    ) -> Verdict {
        let MemberListResponse { header, members } = or_check_failure!(reply);
        let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id);
        let members_at_start = event.scenario.cluster.nodes - event.scenario.cluster.spares;
        let initial_ids = 1..=u64::from(members_at_start);
        let is_unchanged = event.ghost.last_epoch().0 == 0;
        ensure!(
            !is_unchanged || !linearizable || voters.eq(initial_ids),
            "the members are {}",
            format_for_violation(&members)
        );
        if linearizable { context.check_revision_is_fresh(revision_of(header)?) } else { Ok(()) }
    }

    /// A membership change may be rejected with many different messages, so only a successful reply is checked.
    pub(super) fn check_promotion(
        &mut self,
        event: &Event<'_>,
        node: NodeId,
        reply: Reply<MemberPromoteResponse>,
    ) -> Verdict {
        let Ok(MemberPromoteResponse { members, .. }) = reply else { return Ok(()) };
        event.tally().coverage.insert(CoveragePoint::EtcdMemberPromoted);
        self.check_changed_members(event, &members, node, true)
    }

    pub(super) fn check_removal(
        &mut self,
        event: &Event<'_>,
        node: NodeId,
        reply: Reply<MemberRemoveResponse>,
    ) -> Verdict {
        let Ok(MemberRemoveResponse { members, .. }) = reply else { return Ok(()) };
        event.tally().coverage.insert(CoveragePoint::EtcdMemberRemoved);
        self.check_changed_members(event, &members, node, false)
    }

    /// Checks `members`, the list in the reply to a membership change. `node` must be a voter in the list exactly if
    /// `is_voter` is true, and the voters must be the members of some chosen epoch.
    fn check_changed_members(
        &mut self,
        event: &Event<'_>,
        members: &[Member],
        node: NodeId,
        is_voter: bool,
    ) -> Verdict {
        // As in etcd, a member that was added as a voter is listed as one before it has started. Ids above those of the
        // machines belong to such reservations.
        let voters =
            members.iter().filter(|member| !member.is_learner && member.id <= u64::from(event.scenario.cluster.nodes));
        let voters: Vec<NodeId> = voters.map(|member| NodeId((member.id - 1) as u8)).collect();
        let epochs = event.ghost.epochs();
        let has_voters = |epoch| epochs.range_of(Epoch(epoch)).is_ok_and(|range| range.spec.members == voters);
        let is_chosen = (0..=epochs.last().0).any(has_voters);
        ensure!(
            is_chosen && voters.contains(&node) == is_voter,
            "after the change of {node}, the voters are {voters:?}"
        );
        Ok(())
    }

    pub(super) fn check_status(&mut self, event: &Event<'_>, floor: i64, reply: Reply<StatusResponse>) -> Verdict {
        let status: StatusResponse = or_check_failure!(reply);
        let revision = revision_of(status.header)?;
        ensure!(revision >= floor, "the status shows revision {revision}, although the member had to reach {floor}");
        let reports_no_leader = status.errors.iter().any(|error| Reason::of(error) == Reason::NoLeader);
        let is_valid_leader = status.leader <= u64::from(event.scenario.cluster.nodes);
        ensure!(
            is_valid_leader && reports_no_leader == (status.leader == 0),
            "the status is {}",
            format_for_violation(&status)
        );
        // etcd's tools divide by these sizes, so none of them may be 0.
        let has_sizes = (1..=status.db_size).contains(&status.db_size_in_use) && status.db_size_quota > 0;
        ensure!(has_sizes, "the status has a size that etcd never reports: {}", format_for_violation(&status));
        Ok(())
    }

    /// If the member knows a leader throughout the call, the snapshot must contain every write from before the call.
    pub(super) fn check_snapshot(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        remaining: &mut Option<u64>,
        reply: Reply<SnapshotResponse>,
    ) -> Verdict {
        let lacks_room = reply.as_ref().is_err_and(|failure| failure.is(Reason::NoRoomForBackup));
        if lacks_room && event.scenario.may_lack_room_for_backup() {
            return Ok(());
        }
        let SnapshotResponse { header, remaining_bytes, .. } = or_check_failure!(reply);
        let has_grown = remaining.replace(remaining_bytes).is_some_and(|before| before < remaining_bytes);
        ensure!(!has_grown, "a snapshot's `remaining_bytes` has grown");
        if self.had_leader(context) { context.check_revision_is_fresh(revision_of(header)?) } else { Ok(()) }
    }

    pub(super) fn check_latest_hash(&mut self, reply: Reply<HashResponse>) -> Verdict {
        // The gateway reads all pages at the first page's revision, which may be compacted meanwhile.
        if reply.as_ref().is_err_and(|failure| failure.is(Reason::Compacted)) && self.compacted > 0 {
            return Ok(());
        }
        let HashResponse { header, hash } = or_check_failure!(reply);
        self.check_hash(revision_of(header)?, hash)
    }

    pub(super) fn check_hash_kv(&mut self, revision: i64, reply: Reply<HashKvResponse>) -> Verdict {
        match reply {
            Ok(HashKvResponse { hash, hash_revision, .. }) => {
                ensure!(hash_revision == revision, "revision {hash_revision} is hashed instead of {revision}");
                self.check_hash(revision, hash)
            }
            Err(failure) if failure.is(Reason::FutureRevision) => Ok(()),
            Err(failure) if failure.is(Reason::Compacted) && revision < self.compacted => Ok(()),
            Err(failure) => failure.check(),
        }
    }

    /// Checks that the hash of a revision is always the same, whichever member reports it.
    fn check_hash(&mut self, revision: i64, hash: u32) -> Verdict {
        let first = *self.hashes.entry(revision).or_insert(hash);
        ensure!(hash == first, "revision {revision} has the hashes {first} and {hash}");
        Ok(())
    }
}
