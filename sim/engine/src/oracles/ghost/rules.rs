//! The individual invariants. Each function counts its check and describes the contradiction that it finds.
//!
//! A parameter named `action` is the verb for that description, such as "acknowledges".

use super::{Ghost, PropertyViolation, epochs::EpochRange};
use crate::oracle::Oracle;
use iosdb_core::{
    Digest, Epoch, Incarnation, Index, Lease, Nanos, NodeId, NodeSet, View,
    journal::{EnteredEpoch, Identity, SnapshotMeta},
};

impl Ghost {
    /// Checks and records an acceptance that has become durable.
    pub(super) fn check_acceptance(
        &mut self,
        node: NodeId,
        view: View,
        index: Index,
        digest: Digest,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Agreement);
        self.checks.count(Oracle::Acceptance);
        self.checks.count(Oracle::Epoch);
        let is_new = self.log.accept(node, view, index, digest)?;
        let member = self.member(node);
        member.accepted = member.accepted.max(index);
        let promise_sent = member.promise_sent;
        let entered_epoch = member.promised.epoch();
        if view.epoch() > entered_epoch {
            return Err((
                Oracle::Epoch,
                format!(
                    "{node} accepts index {index} in view {view}, but has durably entered only epoch {entered_epoch}"
                ),
            ));
        }
        if is_new && view < promise_sent {
            return Err((
                Oracle::Acceptance,
                format!(
                    "{node} accepts batch {digest} at index {index} in view {view}, after it has promised view \
                     {promise_sent}"
                ),
            ));
        }
        Ok(())
    }

    /// Checks that a promise is durable when it is sent, or when a message that relies on it is sent. `message_kind`
    /// names that message in the text of the violation.
    pub(super) fn check_promise_durable(
        &mut self,
        node: NodeId,
        view: View,
        message_kind: &str,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Promise);
        if !self.is_voter(node, view.epoch())? {
            return Err((
                Oracle::Epoch,
                format!("{node} sends {message_kind} of {view}, but its disk has no vote in that epoch"),
            ));
        }
        self.member(node).check_promise_durable(view, message_kind)
    }

    /// Whether the current data directory of `node` votes in this epoch.
    pub(super) fn is_voter(&self, node: NodeId, epoch: Epoch) -> Result<bool, PropertyViolation> {
        let member = &self.members[usize::from(node.0)];
        let EpochRange { spec, disks, .. } = self.log.epochs().range_of(epoch)?;
        let Some(position) = spec.members.iter().position(|id| *id == node) else { return Ok(false) };
        // If the epoch lists no data directories, or this directory has not announced its id yet, the directory votes
        // only if it took part in the bootstrap. A directory that joined later is not listed in any epoch until it has
        // announced its id.
        Ok(disks
            .get(position)
            .zip(member.directory_id)
            .map_or(!member.has_joined, |(voting_id, own_id)| own_id == *voting_id))
    }

    /// Checks that a member may exit permanently. A phase 2 quorum of `epoch` must hold everything before `epoch`, and
    /// the member's data directory must have no vote in `epoch`.
    pub(super) fn check_removal(&mut self, node: NodeId, epoch: Epoch) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Epoch);
        let first = self.log.epochs().range_of(epoch)?.first;
        if self.is_voter(node, epoch)? {
            return Err((Oracle::Epoch, format!("{node} leaves but has a vote in epoch {epoch}")));
        }
        if self.log.prefix() < first {
            return Err((Oracle::Epoch, format!("{node} leaves before epoch {epoch} has chosen its first entry")));
        }
        Ok(())
    }

    /// Checks that a removed data directory does not regain its vote in `epoch`. The member with that directory might
    /// have exited permanently, so no later epoch may count on its vote.
    fn check_no_removed_disk_votes(&self, epoch: Epoch) -> Result<(), PropertyViolation> {
        let previous = Epoch(epoch.0 - 1);
        for node in self.machines.iter().filter(|node| self.members[usize::from(node.0)].directory_id.is_some()) {
            let votes = |epoch| self.is_voter(node, epoch) == Ok(true);
            let promise_sent = self.members[usize::from(node.0)].promise_sent;
            if votes(epoch) && !votes(previous) && promise_sent > View::ZERO && promise_sent.epoch() < previous {
                return Err((
                    Oracle::Epoch,
                    format!("the disk of {node} was removed, and votes again in epoch {epoch}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks an acceptance that `node` relies on. The acceptance must be durable. If the batch is chosen, any other
    /// durable record of the same batch suffices.
    pub(super) fn check_acceptance_durable(
        &mut self,
        node: NodeId,
        action: &str,
        view: View,
        index: Index,
        digest: Digest,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Durability);
        if self.log.has_accepted_in_view(node, view, index, digest)
            || self.log.chosen(index) == Some(digest) && self.holds_batch(node, index, digest)
        {
            return Ok(());
        }
        Err((
            Oracle::Durability,
            format!(
                "{node} {action} batch {digest} at index {index} in view {view}, but the batch is not durable on its \
                 disk"
            ),
        ))
    }

    /// Whether `node` holds this batch durably, in any view.
    pub(super) fn holds_batch(&mut self, node: NodeId, index: Index, digest: Digest) -> bool {
        self.log.holds_batch(node, index, digest) || self.member(node).committed(index) == Some(digest)
    }

    /// Checks that a batch is really chosen when `node` treats it as committed.
    pub(super) fn check_chosen(
        &mut self,
        node: NodeId,
        action: &str,
        index: Index,
        digest: Digest,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Commit);
        match self.log.chosen(index) {
            Some(chosen) if chosen == digest => Ok(()),
            Some(chosen) => Err((
                Oracle::Commit,
                format!("{node} {action} batch {digest} at index {index}, but batch {chosen} is chosen there"),
            )),
            None => Err((
                Oracle::Commit,
                format!("{node} {action} batch {digest} at index {index}, but nothing is chosen there"),
            )),
        }
    }

    /// Checks that `commit_index` is within the chosen prefix. `usage` says where `node` uses it, for the text of the
    /// violation.
    pub(super) fn check_commit_index(
        &mut self,
        node: NodeId,
        usage: &str,
        commit_index: Index,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Floor);
        let prefix = self.log.prefix();
        if commit_index <= prefix {
            return Ok(());
        }
        Err((
            Oracle::Floor,
            format!(
                "{node} ({usage}) has commit index {commit_index}, but the log is chosen only up to index {prefix}"
            ),
        ))
    }

    /// Checks a snapshot that has become durable. It must cover a chosen prefix and hold the state that executing this
    /// prefix produces on every member. All snapshots of an index must also have the same bytes. Equal state hashes are
    /// not enough: the hash does not cover a pending configuration, and the receiver of a snapshot may get its first
    /// part from one member and the rest from another. The exception is a snapshot that was taken while memory was
    /// short: it must have the same parts, but may have another order. `meta` describes the snapshot.
    pub(super) fn check_snapshot(&mut self, node: NodeId, meta: SnapshotMeta) -> Result<(), PropertyViolation> {
        let SnapshotMeta { index, state_hash, .. } = meta;
        self.check_commit_index(node, "snapshot", index)?;
        self.check_state_hash(node, "has a snapshot of", index, state_hash)?;
        if self.member(node).begun_snapshot == (index, true) {
            self.reordered_snapshots.push(meta);
        }
        let is_ordered = |meta: &SnapshotMeta| !self.reordered_snapshots.contains(meta);
        let differs_from = |other: &SnapshotMeta| {
            let has_other_bytes = other.block == meta.block && other.checksum != meta.checksum;
            other.length != meta.length || has_other_bytes && is_ordered(other) && is_ordered(&meta)
        };
        let known = self.snapshot_metas.entry(index).or_default();
        if known.iter().all(differs_from) {
            known.push(meta);
        }
        if known.len() > self.snapshot_encodings {
            return Err((
                Oracle::Application,
                format!("{node} has a snapshot of {index} that differs from another snapshot of that index"),
            ));
        }
        let member = self.member(node);
        member.snapshot = member.snapshot.max(index);
        Ok(())
    }

    /// Checks a state hash that `node` has or offers. It must equal the hash after executing the log up to `index`.
    pub(super) fn check_state_hash(
        &mut self,
        node: NodeId,
        action: &str,
        index: Index,
        state_hash: u64,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Application);
        match self.log.outcome(index) {
            Some(outcome) if outcome.state_hash == state_hash => Ok(()),
            Some(outcome) => Err((
                Oracle::Application,
                format!(
                    "{node} {action} state {state_hash:016x} at index {index}, but executing the log gives state \
                     {:016x}",
                    outcome.state_hash
                ),
            )),
            None => Err((
                Oracle::Application,
                format!("{node} {action} a state at index {index}, which no member has executed"),
            )),
        }
    }

    /// Checks a snapshot up to `index` that `node` relies on. The snapshot must be durable.
    pub(super) fn check_snapshot_durable(
        &mut self,
        node: NodeId,
        action: &str,
        index: Index,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Durability);
        let durable = self.member(node).snapshot;
        if index <= durable {
            return Ok(());
        }
        Err((
            Oracle::Durability,
            format!("{node} {action} a log compacted up to {index}; its snapshot ends at {durable}"),
        ))
    }

    pub(super) fn check_view_owner(&mut self, node: NodeId, view: View, action: &str) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Leadership);
        if view.node == node {
            return Ok(());
        }
        Err((Oracle::Leadership, format!("{node} {action} {view}, a view of {}", view.node)))
    }

    /// Checks that `view` belongs to `node`, and that only one incarnation of `node` acts as its candidate or leader.
    pub(super) fn check_leader(&mut self, node: NodeId, view: View, action: &str) -> Result<(), PropertyViolation> {
        self.check_view_owner(node, view, action)?;
        let incarnation = self.member(node).volatile.start_count;
        let first = *self.leader_incarnations.entry(view).or_insert(incarnation);
        if first == incarnation {
            return Ok(());
        }
        Err((
            Oracle::Leadership,
            format!("{node} {action} {view} as incarnation {incarnation}, after incarnation {first} led it"),
        ))
    }

    /// Checks that a leader has the durable promises of a phase 1 quorum. These promises cover every index at which the
    /// leader may propose.
    pub(super) fn check_phase1_quorum(&mut self, node: NodeId, view: View) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Leadership);
        let promised: NodeSet =
            self.machines.iter().filter(|id| self.members[usize::from(id.0)].highest_promise_ever >= view).collect();
        if self.log.epochs().range_of(view.epoch())?.quorums.is_phase1_quorum(promised) {
            return Ok(());
        }
        Err((Oracle::Leadership, format!("{node} leads view {view}, which only {promised} have promised durably")))
    }

    /// Checks an identity record that has become durable. If it enters a new epoch, the member must hold every batch
    /// before that epoch, and must have recorded these batches as committed.
    pub(super) fn check_epoch_entry(&mut self, node: NodeId, identity: &Identity) -> Result<(), PropertyViolation> {
        let epoch = identity.promised.epoch();
        if epoch <= self.member(node).promised.epoch() {
            return Ok(());
        }
        self.checks.count(Oracle::Epoch);
        let EpochRange { first, spec, disks, .. } = self.log.epochs().range_of(epoch)?.clone();
        let entered = identity.entered.as_deref().map(|EnteredEpoch { first, spec, disks, .. }| (first, spec, disks));
        self.check_no_removed_disk_votes(epoch)?;
        if entered != Some((&first, &spec, &disks)) {
            return Err((Oracle::Epoch, format!("{node} enters epoch {epoch} with the wrong configuration")));
        }
        let snapshot = self.member(node).snapshot;
        let recorded = self.member(node).recorded_commit_index;
        if snapshot.max(recorded).next() < first {
            return Err((
                Oracle::Epoch,
                format!("{node} enters epoch {epoch} at {first}, and has recorded only {recorded} as committed"),
            ));
        }
        for index in (snapshot.next().0..first.0).map(Index) {
            if !self.log.chosen(index).is_some_and(|chosen| self.holds_batch(node, index, chosen)) {
                return Err((
                    Oracle::Epoch,
                    format!("{node} enters epoch {epoch} at {first}, but lacks entry {index}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks that the incarnation in which `node` sends a message is durable.
    pub(super) fn check_incarnation(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Promise);
        let durable = self.member(node).incarnation;
        if incarnation <= durable {
            return Ok(());
        }
        Err((Oracle::Promise, format!("{node} sends as incarnation {incarnation}; only {durable} is durable")))
    }

    pub(super) fn check_bound(
        &mut self,
        node: NodeId,
        name: &str,
        length: usize,
        limit: usize,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Bounds);
        if length <= limit {
            return Ok(());
        }
        Err((Oracle::Bounds, format!("{node}: {name} holds {length}, but its limit is {limit}")))
    }

    /// Checks that a leader may rely on its lease for a read that has just arrived. Two conditions must hold. First,
    /// no other leader has been elected yet. Second, a phase 2 quorum is still bound by the lease, even with the worst
    /// permitted clock error.
    pub(super) fn check_lease_read(&mut self, node: NodeId, index: Index) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Read);
        let no_lease = || (Oracle::Read, format!("{node} relies on a lease that it cannot have"));
        let view = self.members[usize::from(node.0)].volatile.last_led_view.ok_or_else(no_lease)?;
        let epoch_range = self.log.epochs().range_of(view.epoch())?;
        let lease = epoch_range.lease().ok_or_else(no_lease)?;
        let quorums = &epoch_range.quorums;
        // Once all indexes of this epoch are committed, the next epoch may be active. The lease does not bind the
        // voters of the next epoch.
        if epoch_range.last.is_some_and(|last| self.members[usize::from(node.0)].volatile.applied >= last) {
            return Err((
                Oracle::Read,
                format!("{node} relies on a lease of {view}, but has executed that view's whole epoch"),
            ));
        }
        let event_number = self.event_count;
        self.members[usize::from(node.0)].volatile.lease_used_at = Some(event_number);
        // Promises in later epochs do not count. A member that has entered a later epoch knows that this epoch is over.
        // In that case, the read waits for the epoch's last index, and is then confirmed again.
        let has_promised_higher = |id: &NodeId| {
            let promised = self.members[usize::from(id.0)].promised;
            promised > view && promised.epoch() == view.epoch()
        };
        let promised_higher: NodeSet = self.machines.iter().filter(has_promised_higher).collect();
        if quorums.is_phase1_quorum(promised_higher) {
            return Err((
                Oracle::Read,
                format!("{node} relies on a lease of {view}; {promised_higher} have promised higher views"),
            ));
        }
        let duration = min_lease_duration(lease);
        let is_bound = |id: &NodeId| {
            let grant = self.lease_grants.get(&(*id, node));
            *id == node
                || grant.is_some_and(|(acked_view, granted_at)| {
                    *acked_view == view && self.now.since(*granted_at) <= duration
                })
        };
        let bound_members: NodeSet = self.machines.iter().filter(is_bound).collect();
        if quorums.is_phase2_quorum(bound_members) {
            return self.check_index_is_current(node, index, self.highest_executed);
        }
        Err((
            Oracle::Read,
            format!(
                "{node} relies on a lease of {view}; only {bound_members} are certain to honour it, \
                 for {duration} after a heartbeat"
            ),
        ))
    }
}

/// The minimum real time for which a lease binds the follower that granted it. The worst case is a follower's clock
/// that runs as fast as the lease's error bound allows.
fn min_lease_duration(lease: Lease) -> Nanos {
    let real = u128::from(lease.duration.0) * 1_000_000 / (1_000_000 + u128::from(lease.clock_error_ppm));
    Nanos(real as u64)
}
