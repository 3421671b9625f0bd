//! Decides when a member takes a snapshot, and how far it then compacts its log.

use super::{CatchUp, retention::SILENCE_TIMEOUTS};
use crate::{
    ids::{Index, NodeSet},
    limits::Limit,
    log::ENTRY_BYTES,
    options::Options,
    replica::{Replica, member::Member, step_context::StepContext},
    time::Time,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Compaction {
    /// When a peer last requested an evicted batch.
    pub(super) evicted_served_at: Option<Time>,
    /// A peer or a client needs a snapshot of at least this index.
    requested_index: Index,
    /// The value of `Log::bytes_added` when the latest snapshot began, whether or not that snapshot is durable yet.
    bytes_at_latest_snapshot: u64,
    /// The value of `Log::bytes_added` when the latest durable snapshot began.
    bytes_at_durable_snapshot: u64,
    /// Everything up to this index is in a durable snapshot.
    pub(super) durable_index: Index,
    /// The log is to be compacted up to this index.
    compact_to: Index,
}

impl CatchUp {
    /// Records the need for a snapshot whose index is at least `min_index`.
    pub fn request_snapshot(&mut self, min_index: Index) {
        self.compaction.requested_index = self.compaction.requested_index.max(min_index);
    }

    /// Whether a snapshot of the state at `applied` is due. `state_bytes` is the current size of that state.
    #[inline]
    pub fn is_snapshot_due(&self, context: &StepContext, member: &Member, applied: Index, state_bytes: u64) -> bool {
        let journal = &context.journal;
        let (newest, length) = journal.snapshot().map_or((Index::ZERO, 0), |meta| (meta.index, meta.length));
        journal.can_write_snapshots()
            && !member.paxos.has_lost_state()
            && journal.partial_snapshot_index().is_none()
            && applied > newest
            && (self.wants_snapshot(member, context.now, newest, length, applied, state_bytes)
                || self.needs_disk_space(context, member, applied))
    }

    /// Whether the log has used half of its disk space. While a peer is copying the current snapshot, the threshold is
    /// all of the space.
    fn needs_disk_space(&self, context: &StepContext, member: &Member, applied: Index) -> bool {
        let Some(limit) = member.options.journal.log_bytes else { return false };
        context.journal.log_bytes() >= if self.is_snapshot_pinned(member) { limit } else { limit / 2 }
            && context.journal.can_shorten_log(applied)
    }

    /// Whether the snapshot and the log are being retained for a peer that is catching up. That ends once the extra log
    /// entries no longer fit into the spare memory.
    fn is_snapshot_pinned(&self, member: &Member) -> bool {
        self.retention.has_pin()
            && member.log().len().saturating_sub(member.options.length) < spare_memory_bytes(member) / ENTRY_BYTES
    }

    /// Records that a snapshot starts now. Later growth of the log is not covered by it.
    pub fn begin_snapshot(&mut self, member: &Member) {
        self.compaction.bytes_at_latest_snapshot = member.log().bytes_added();
    }

    fn wants_snapshot(
        &self,
        member: &Member,
        now: Time,
        snapshot_index: Index,
        snapshot_bytes: u64,
        applied: Index,
        state_bytes: u64,
    ) -> bool {
        let interval = member.options.snapshot_interval;
        // True if a multiple of the interval lies above `snapshot_index` and at or below `applied`.
        let by_count = interval > 0
            && applied.0 - applied.0 % interval > snapshot_index.0
            && snapshot_bytes <= member.options.limits.large_snapshot_bytes as u64;
        let growth_threshold = member.options.snapshot_growth;
        let log_growth = member.log().bytes_added() - self.compaction.bytes_at_durable_snapshot;
        // Estimates the size of the next snapshot. If the state is growing, that snapshot is larger than the last one,
        // and frees little space, because most of the log is live data.
        let next_snapshot_bytes = snapshot_bytes.max(state_bytes);
        let by_growth = growth_threshold > 0
            && log_growth >= growth_threshold.max(snapshot_bytes)
            && log_growth >= self.log_growth_allowance(member, now, next_snapshot_bytes);
        let by_request = snapshot_index < self.compaction.requested_index && self.compaction.requested_index <= applied;
        let is_needed = by_request || snapshot_index < member.log().base();
        // While a peer is catching up, keep the intact snapshot. A snapshot that a repair or a backup needs is
        // postponed only while the peer fetches blocks, not while it fetches the log after them.
        if snapshot_bytes > 0 && self.is_snapshot_pinned(member) && (self.retention.is_sending_blocks() || !is_needed) {
            return false;
        }
        is_log_half_full(member) && !self.wants_compaction(member) || by_count || by_growth || is_needed
    }

    /// How many bytes the log may grow by before a large snapshot of `length` bytes is taken.
    ///
    /// The snapshot is deferred longest while a peer is down or catching up. Taking a snapshot deletes the evicted
    /// batches from the disk, so that peer would have to fetch the whole state instead of those batches. If no peer is
    /// behind, each member has a different threshold, so that the members do not all write at once.
    fn log_growth_allowance(&self, member: &Member, now: Time, length: u64) -> u64 {
        let is_peer_behind =
            is_peer_unreachable(member) || is_transfer_recent(member, self.compaction.evicted_served_at, now);
        let rank = member.members().iter().position(|id| id == member.id).unwrap_or(0) as u64;
        match length {
            _ if length <= member.options.limits.large_snapshot_bytes as u64 => 0,
            _ if is_peer_behind => 2 * length,
            _ => length + length / 2 * rank / member.members().iter().count().max(1) as u64,
        }
    }

    /// Whether the log has reached its maximum length, so that no new commands are accepted.
    pub(crate) fn is_log_full(&self, member: &Member) -> bool {
        let (entries, bytes) = self.log_usage(member);
        entries >= member.options.length || bytes >= member.options.length_bytes
    }

    /// The number of entries and bytes in the log, excluding those that were retained only for a peer.
    pub fn log_usage(&self, member: &Member) -> (u64, u64) {
        let (entries, bytes) = self.retention.pinned_usage;
        (member.log().len().saturating_sub(entries), member.log().bytes().saturating_sub(bytes))
    }

    /// Records that everything up to `index` is in a durable snapshot, and schedules the compaction. Unless the log is
    /// half full, it keeps the entries since the previous snapshot and those that a peer is about to fetch, so that a
    /// peer which is slightly behind does not need a snapshot. Evicted batches are not kept, because the snapshot has
    /// replaced the journal segments that held them.
    pub fn compact_to(&mut self, member: &Member, index: Index) {
        self.compaction.bytes_at_durable_snapshot = self.compaction.bytes_at_latest_snapshot;
        let previous_snapshot_index = core::mem::replace(&mut self.compaction.durable_index, index);
        let unneeded = previous_snapshot_index.min(self.retention.fetched_through());
        let to = if is_log_half_full(member) { index } else { unneeded.max(member.log().last_evicted().min(index)) };
        self.compaction.compact_to = self.compaction.compact_to.max(to);
    }

    /// If the durable snapshot covers `index`, schedules the compaction of the log up to that snapshot and returns
    /// true.
    pub(super) fn compact_if_in_snapshot(&mut self, index: Index) -> bool {
        let Compaction { durable_index, compact_to, .. } = &mut self.compaction;
        if index <= *durable_index {
            *compact_to = *durable_index;
        }
        index <= *durable_index
    }

    /// Whether a scheduled compaction still has entries to remove.
    pub fn wants_compaction(&self, member: &Member) -> bool {
        member.log().base() < self.compaction.compact_to
    }
}

impl Replica {
    /// Removes a bounded number of entries that are in a durable snapshot.
    pub fn compact(&mut self, context: &mut StepContext) {
        let entries = self.member.log().len();
        let bytes = self.member.log().bytes();
        // Entries that are retained for a snapshot transfer do not count towards the limit of the log. That also
        // applies to the receiver of the snapshot, because it fetches the same long log and may become the next leader.
        if self.catch_up.is_snapshot_pinned(&self.member) || self.catch_up.snapshots.installed_from.is_some() {
            self.catch_up.retention.pinned_usage = (
                entries.saturating_sub(self.member.options.length / 2),
                bytes.saturating_sub(self.member.options.length_bytes / 2),
            );
        }
        if self.catch_up.wants_compaction(&self.member) {
            let last = self.member.log().base().plus(self.member.options.limits.compact_entries as u64);
            self.member.paxos.compact(self.catch_up.compaction.compact_to.min(last));
            context.report_if_at_limit(Limit::CompactEntries, self.catch_up.wants_compaction(&self.member));
            let exempt = &mut self.catch_up.retention.pinned_usage;
            exempt.0 = exempt.0.saturating_sub(entries - self.member.log().len());
            exempt.1 = exempt.1.saturating_sub(bytes - self.member.log().bytes());
        }
    }
}

/// Whether the missing batches below a proposal at `index` might not fit on the disk. If so, the member must close the
/// gap before it accepts the proposal, because until then no snapshot could free the journal segment of that proposal
/// or any later segment.
///
/// Waiting does not block progress: the leader repeats its lowest unchosen proposal, and all batches below that
/// proposal can be fetched.
#[inline]
pub(crate) fn is_gap_too_large(member: &Member, index: Index) -> bool {
    let has_gap = member.paxos.known_commit_index() > member.commit_index();
    let present = if has_gap { member.commit_index() } else { member.log().last() };
    let bytes = index.0.saturating_sub(present.next().0).saturating_mul(member.options.max_batch_bytes as u64);
    member.options.journal.log_bytes.is_some_and(|limit| bytes > limit / 2)
}

/// How many bytes of fetched batches fit on the disk. Acceptances beyond a large gap keep all later journal segments in
/// use until the gap is closed. If no space is left, only a peer's snapshot can free some.
pub(super) fn capacity_for_gap(context: &StepContext, member: &Member) -> usize {
    let free_bytes =
        if is_gap_too_large(member, member.log().last()) { context.journal.free_log_capacity() } else { u64::MAX };
    let can_free_space = context.journal.can_shorten_log(member.commit_index());
    usize::try_from(free_bytes).unwrap_or(usize::MAX).max(can_free_space.into())
}

/// The memory for log entries beyond the usual limits, while this member or a peer catches up. Until the capacity is
/// upgraded, there is room for a second copy of the state.
pub(super) fn spare_memory_bytes(member: &Member) -> u64 {
    let Options { capacity, upgraded_capacity, catch_up_bytes, .. } = member.options;
    let service_bytes = capacity.map_or(u64::MAX, |capacity| capacity.service_bytes);
    if upgraded_capacity.is_some() { service_bytes } else { service_bytes.min(catch_up_bytes) }
}

/// Whether a transfer still counts as in progress. `requested_at` is the time of its latest request.
pub(super) fn is_transfer_recent(member: &Member, requested_at: Option<Time>, now: Time) -> bool {
    requested_at.is_some_and(|requested_at| now.since(requested_at) < member.timeout().times(SILENCE_TIMEOUTS))
}

pub(super) fn is_peer_unreachable(member: &Member) -> bool {
    member.other_members().difference(member.reachable()) != NodeSet::EMPTY
}

fn is_log_half_full(member: &Member) -> bool {
    member.log().len() * 2 >= member.options.length || member.log().bytes() * 2 >= member.options.length_bytes
}
