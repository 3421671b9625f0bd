//! Rebuilds the state of a cluster that has lost its quorum permanently, from the surviving disks.
//!
//! The members that own the disks are stopped, and the disks are sealed: marked so that no member can start from them
//! ([`journal::seal`](crate::journal::seal)). Then each disk is read as if its member were starting, and each index is
//! decided by the rules that a candidate uses in phase 1 ([`choice`](crate::paxos::choice)), except the rule for
//! disks that ignore syncs. The result is a state like that of a backup. That state bootstraps a new cluster
//! ([`backup`](crate::node::backup)).
//!
//! # Why nothing acknowledged is lost
//! A sealed disk accepts nothing any more, as if it had promised a view above all others. Suppose that the members
//! without a sealed disk cannot form a phase 2 quorum. Then each phase 2 quorum includes a sealed disk. So recovery
//! finds everything that was ever chosen, and the rest of the old cluster chooses nothing more, even if it still runs.
//!
//! This argument holds for each epoch in turn. The next epoch begins only when all entries of the current epoch are
//! chosen, and recovery then finds those entries too. After those entries, the quorums of the next epoch apply. A
//! sealed disk that has not entered the next epoch has accepted nothing in that epoch, and never will. If a member has
//! had several disks, only the disk that votes in an epoch counts for that epoch.
//!
//! A disk must be sealed before it is read. Otherwise it could accept a batch after the read, and that batch would be
//! missing. So [`Recovery::finish`] returns no state if one of the disks was not sealed when it was read.
//!
//! # When acknowledged writes can be lost
//! If the missing disks could form a phase 2 quorum, only entries that are known to be committed can be recovered with
//! certainty. An operator may declare that the missing disks are lost. The missing disks then count as disks that hold
//! nothing ([`Recovery::declare_lost`]), and a corrupted disk counts as if it had never held the records that it cannot
//! identify. Execution stops at the first index whose batch is missing or might be outdated. So the result is a state
//! that the cluster has been in, or was about to reach, but the latest acknowledged writes might be missing.
//!
//! # Copies and forks
//! A retired disk never votes again, so it needs no seal. However, another copy of that disk may have voted, so it is
//! treated as a log that has lost records. So is a [recognized copy](crate::copies), whose original may have gone on
//! voting. Disks whose committed logs differ are never combined.

use crate::{
    NodeConfig, OpenError,
    batch::Batch,
    configuration::Configuration,
    history::{ConfigurationHistory, EpochConfiguration},
    ids::{ClusterId, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, NodeSet, View},
    interface::{DiskError, FileId, ReadDisk},
    journal::{Identity, Journal, JournalError, Recovered, RecoveredEntry, UnsealedDisk, identity_of, salvage},
    message::PromiseEntry,
    node::replay::{RecordedHashes, StateReplay},
    options::Options,
    paxos::choice::{PromiseReply, RequiredReports, pick, rules_out_later_entries},
    quorum::QuorumSystem,
    service::{Machine, Service},
    time::unix_time::UnixTime,
};
use alloc::{collections::BTreeMap, vec, vec::Vec};

/// Recovery assumes that no disk has ignored a sync. Tolerating such a disk would require reports from a phase 1
/// quorum, and the surviving disks might not form one.
const REQUIRED_REPORTS: RequiredReports = RequiredReports::OneOfEachPhase2Quorum;

/// The content of one disk whose member is stopped.
#[derive(Clone, Debug)]
pub struct SurvivingDisk<S> {
    pub identity: Identity,
    /// Whether the disk was sealed or retired when it was read.
    pub is_sealed: bool,
    /// Whether the identity file is lost. In that case `identity` is a guess, and its cluster id is a placeholder.
    pub is_identity_lost: bool,
    /// Whether the data directory is a [copy](crate::copies). Only the driver can tell, so it sets this field.
    pub is_copy: bool,
    /// The complete phase 1 reply that the member would send.
    promise: PromiseReply,
    /// The state that results from reading the disk. If the snapshot is lost, this is the state before index 1.
    state: (Machine<S>, ConfigurationHistory),
    recorded: RecordedHashes,
    /// The committed batches that a lost snapshot covered, as far as the log still has them.
    lost_snapshot_batches: BTreeMap<Index, Batch>,
    log: CommittedLog,
}

/// What identifies the committed log of a disk.
#[derive(Clone, Debug, Default)]
struct CommittedLog {
    base: Index,
    /// The [log hash](Digest::chain) after each index from `base` to the first gap.
    hashes: Vec<u64>,
    /// The committed batches that are in memory, also those after a gap.
    digests: BTreeMap<Index, Digest>,
    /// Whether the member has stopped because of a fork.
    is_forked: bool,
}

impl CommittedLog {
    fn new(Recovered { base, base_hash, evicted, entries, .. }: &Recovered, is_forked: bool) -> Self {
        let committed = entries.iter().filter(|entry| entry.committed);
        let digests: BTreeMap<_, _> =
            committed.filter_map(|entry| Some((entry.index, entry.accepted.as_ref()?.1.digest()))).collect();
        let rest = (evicted.len() as u64 + 1..).map_while(|offset| digests.get(&base.plus(offset)).copied());
        let mut hashes = vec![*base_hash];
        for (position, digest) in evicted.iter().map(|batch| batch.location.digest()).chain(rest).enumerate() {
            hashes.push(digest.chain(hashes[position]));
        }
        Self { base: *base, hashes, digests, is_forked }
    }

    /// Whether the logs differ. Logs that have no index in common cannot be compared, and count as conflicting if one
    /// of them is known to have forked.
    fn conflicts_with(&self, other: &Self) -> bool {
        let first = self.base.max(other.base);
        let [ours, theirs] = [self, other].map(|log| log.hashes.iter().skip((first.0 - log.base.0) as usize));
        ours.zip(theirs).next_back().map_or(self.is_forked || other.is_forked, |(ours, theirs)| ours != theirs)
            || self.digests.iter().any(|(index, ours)| other.digests.get(index).is_some_and(|theirs| ours != theirs))
    }
}

impl<S: Service> SurvivingDisk<S> {
    /// The state of a disk that was restored from a backup, and whose cluster has not started. `None` for any other
    /// disk, and if the snapshot is corrupt.
    pub fn into_restored_state(self) -> Option<Machine<S>> {
        let (state, _) = self.state;
        (self.identity.bootstrapped.is_none() && state.origin().is_waiting()).then_some(state)
    }

    /// Reads a disk, sealed or not. `genesis` is the configuration with which the cluster was bootstrapped.
    pub fn read(
        genesis: &Configuration,
        options: &Options,
        service: S,
        disk: &mut dyn ReadDisk,
    ) -> Result<Self, OpenError> {
        let mut disk = UnsealedDisk::new(disk);
        let is_sealed = disk.is_sealed();
        let stored_identity = identity_in(&mut disk);
        let is_identity_lost = stored_identity.as_ref().is_err_and(JournalError::is_identity_lost);
        let is_outdated = salvage::is_snapshot_superseded(&mut disk);
        let (mut identity, mut disk) = match stored_identity {
            Ok(identity) if is_outdated => {
                let guess = salvage::guess_identity(&mut disk, identity.genesis);
                (identity, guess.ok_or(OpenError::Journal(JournalError::IdentityOutdated))?.1)
            }
            Ok(identity) => (identity, disk),
            Err(error) if is_identity_lost => {
                salvage::guess_identity(&mut disk, genesis.genesis_hash()).ok_or(OpenError::Journal(error))?
            }
            Err(error) => return Err(OpenError::Journal(error)),
        };
        let config = NodeConfig { node: identity.node, configuration: genesis.clone(), options: options.clone() };
        let mut replay = StateReplay::new(&config, service, false)?;
        replay.has_peers = false;
        let (journal, recovered) =
            Journal::open_with(config.node, genesis.genesis_hash(), config.options.journal, &mut disk, &mut replay)
                .map_err(OpenError::Journal)?;
        if journal.feature_level() > options.level {
            return Err(OpenError::FeatureLevel(journal.feature_level()));
        }
        if let Some(index) = recovered.divergence {
            return Err(OpenError::Diverged(index));
        }
        let log = CommittedLog::new(&recovered, identity.incarnation == Incarnation::FORKED);
        let state = (replay.machine, replay.history);
        let mut reply = promise_reply_of(recovered);
        reply.has_lost_state = state.0.applied() < reply.compacted_through;
        if is_identity_lost {
            let disks = genesis
                .members()
                .iter()
                .map(|id| if *id == identity.node { identity.directory_id } else { DataDirectoryId(0) });
            identity.bootstrapped = Some((ClusterId(identity.directory_id.0), disks.collect()));
        }
        let is_retired = identity.incarnation.is_retired();
        if is_identity_lost || is_outdated || is_retired {
            doubt_every_index(&mut reply);
        }
        let mut covered = BTreeMap::new();
        if reply.has_lost_state {
            covered.extend(
                salvage::committed_batches(&mut disk).take_while(|(index, _)| *index <= reply.compacted_through),
            );
        }
        let recorded = if options.check_replay { replay.recorded_hashes } else { RecordedHashes::default() };
        let is_sealed = is_sealed || is_retired;
        Ok(Self {
            identity,
            is_sealed,
            is_identity_lost,
            is_copy: false,
            promise: reply,
            state,
            recorded,
            lost_snapshot_batches: covered,
            log,
        })
    }

    /// The index up to which all entries are committed, according to this disk.
    pub fn commit_index(&self) -> Index {
        self.promise.commit_index
    }

    /// Whether the disk lacks a snapshot or records that it once had, or cannot show that it has them all.
    pub fn is_corrupted(&self) -> bool {
        let PromiseReply { has_lost_state, lost_through, compacted_through, entries, .. } = &self.promise;
        *has_lost_state || lost_through > compacted_through || entries.values().any(|entry| entry.unknown.is_some())
    }

    /// Whether the log may lack uncommitted records, so that no election can rely on it.
    pub fn is_log_incomplete(&self) -> bool {
        self.promise.lost_through > self.promise.commit_index
    }

    /// The time of day of the newest batch that has one, or else that of the state.
    pub fn last_write_time(&self) -> Option<UnixTime> {
        let timestamps = self.promise.entries.values().rev().filter_map(|entry| entry.accepted.as_ref()?.1.timestamp());
        let time_of_state = self.state.0.service().wall_clock_time();
        timestamps
            .map(|timestamp| timestamp.wall_clock_time)
            .chain(time_of_state)
            .find(|time| *time != UnixTime::UNKNOWN)
    }

    /// The last index on the disk.
    pub fn last(&self) -> Index {
        self.promise.end.minus(1)
    }
}

fn doubt_every_index(reply: &mut PromiseReply) {
    reply.lost_through = Index::MAX;
    reply.entries.values_mut().for_each(|entry| entry.certain = false);
}

/// Builds a phase 1 reply that reports all entries that were not executed while the disk was read.
fn promise_reply_of(
    Recovered { identity, base, evicted, entries, commit_index, lost_through, .. }: Recovered,
) -> PromiseReply {
    let compacted_through = base.plus(evicted.len() as u64);
    let last = entries.last().map_or(compacted_through, |entry| entry.index);
    let end = if lost_through < Index::MAX { last.max(lost_through) } else { last }.next();
    let report = |RecoveredEntry { index, accepted, committed, unknown, certain }| {
        (index, PromiseEntry { index, accepted, omitted: None, committed, unknown, certain })
    };
    let entries = entries.into_iter().map(report).collect();
    let before_epoch = identity.entered.map_or(Index::ZERO, |epoch| epoch.first.minus(1));
    let commit_index = commit_index.max(compacted_through).max(before_epoch);
    PromiseReply {
        covered_until: end,
        end,
        compacted_through,
        commit_index,
        lost_through,
        has_lost_state: false,
        entries,
        is_complete: true,
    }
}

/// The identity of a disk whose member is stopped.
pub fn identity_in(disk: &mut dyn ReadDisk) -> Result<Identity, JournalError> {
    let files = disk.files().map_err(JournalError::ListFailed)?;
    let length = files.iter().find(|(file, _)| *file == FileId::Identity).map(|(_, length)| *length as usize);
    let image = UnsealedDisk::new(disk).read(FileId::Identity, 0, length.ok_or(JournalError::IdentityMissing)?);
    let image = image.map_err(|error: DiskError| JournalError::IdentityReadFailed(error))?;
    identity_of(&image)
}

/// The reason why no state can be recovered from a set of disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// This disk has never been part of a running cluster.
    #[error("the disk of {0} has never been part of a running cluster, so it holds no writes to recover")]
    NotBootstrapped(NodeId),
    /// This disk belongs to a different cluster than the first disk.
    #[error("the disk of {0} belongs to a different cluster than the first disk")]
    OtherCluster(NodeId),
    #[error("the disk of {0} has lost its identity, and no other disk knows it: pass it alone, or leave it out")]
    Unidentified(NodeId),
    /// One disk of this member was added twice, or together with a copy of it.
    #[error("two directories are copies of one disk of {0}: pass only the most recently used one")]
    DuplicateDisk(NodeId),
    #[error(
        "the log has forked, and the disks of {0} and {1} may each hold acknowledged writes that the other lacks. \
         Recover each side separately: see `ios recover --help`"
    )]
    Forked(NodeId, NodeId),
    /// This disk was not sealed when it was read.
    #[error(
        "the disk of {0} is not sealed: its member could start again, and the writes that it then accepts would \
        be lost"
    )]
    NotSealed(NodeId),
    #[error("{}", OpenError::ReplayDiffers(*.0))]
    ReplayDiffers(Index),
    /// No disk has either an intact snapshot or a log that starts at the first index.
    #[error("no disk has an intact snapshot, or a log that starts at index 1. Restore the newest backup instead")]
    NoState,
    #[error(
        "this binary cannot read the state or a command. The data is intact: run the binary that the members ran last"
    )]
    Unreadable,
}

/// Decides and executes the log of a cluster from the surviving disks.
#[derive(Clone, Debug)]
pub struct Recovery<S> {
    /// The cluster's id, and the disks that voted in its first epoch, ordered by member.
    bootstrapped: Option<(ClusterId, Vec<DataDirectoryId>)>,
    /// The data directories that the identities of the added disks name as voters.
    known_disks: Vec<DataDirectoryId>,
    /// The phase 1 reply of every added disk, whether or not it votes.
    disks: BTreeMap<DataDirectoryId, PromiseReply>,
    lost_snapshot_batches: BTreeMap<Index, Batch>,
    logs: Vec<(NodeId, CommittedLog)>,
    /// The replies of the disks that vote in `epoch`, and an empty reply for each disk that is declared lost.
    voters: BTreeMap<NodeId, PromiseReply>,
    /// The epoch for which `voters` were selected; `None` if they must be selected before the next index.
    epoch: Option<Epoch>,
    /// The members whose disks are declared lost. `Some` once the operator has accepted a loss, even if no disk is
    /// missing.
    declared_lost: Option<NodeSet>,
    unsealed: NodeSet,
    /// Initially the snapshot with the highest index, then the state after each decided index.
    state: Option<(Machine<S>, ConfigurationHistory)>,
    /// The state hashes that were recorded on the disk from which `state` comes.
    recorded: RecordedHashes,
    /// One past the last index on any disk.
    end: Index,
    /// The highest commit index on any disk. Every entry up to it was chosen before the last disk was sealed.
    known_commit_index: Index,
}

impl<S: Service> Default for Recovery<S> {
    fn default() -> Self {
        Self {
            bootstrapped: None,
            known_disks: Vec::new(),
            disks: BTreeMap::new(),
            lost_snapshot_batches: BTreeMap::new(),
            logs: Vec::new(),
            voters: BTreeMap::new(),
            epoch: None,
            declared_lost: None,
            unsealed: NodeSet::EMPTY,
            state: None,
            recorded: RecordedHashes::default(),
            end: Index::ZERO,
            known_commit_index: Index::ZERO,
        }
    }
}

impl<S: Service> Recovery<S> {
    /// Adds a disk. All disks must be added before anything is executed, and those without an identity last.
    pub fn add(&mut self, mut disk: SurvivingDisk<S>) -> Result<(), RecoveryError> {
        if disk.is_copy {
            doubt_every_index(&mut disk.promise);
        }
        let node = disk.identity.node;
        let directory_id = disk.identity.directory_id;
        let bootstrapped = disk.identity.bootstrapped.ok_or(RecoveryError::NotBootstrapped(node))?;
        if disk.is_identity_lost && self.bootstrapped.is_some() {
            if !self.known_disks.contains(&directory_id) {
                return Err(RecoveryError::Unidentified(node));
            }
        } else if self.bootstrapped.get_or_insert_with(|| bootstrapped.clone()).0 != bootstrapped.0 {
            return Err(RecoveryError::OtherCluster(node));
        }
        if self.disks.contains_key(&directory_id) {
            return Err(RecoveryError::DuplicateDisk(node));
        }
        if let Some((other_node, _)) = self.logs.iter().find(|(_, log)| log.conflicts_with(&disk.log)) {
            return Err(RecoveryError::Forked(*other_node, node));
        }
        self.logs.push((node, disk.log));
        self.known_disks.extend(
            bootstrapped.1.into_iter().chain(disk.identity.entered.into_iter().flat_map(|entered| entered.disks)),
        );
        if !disk.is_sealed {
            self.unsealed.insert(node);
        }
        self.end = self.end.max(disk.promise.end);
        self.known_commit_index = self.known_commit_index.max(disk.promise.commit_index);
        let applied = disk.state.0.applied();
        let is_usable = !disk.promise.has_lost_state || disk.lost_snapshot_batches.contains_key(&Index(1));
        if is_usable && Some(applied) > self.state().map(Machine::applied) {
            self.state = Some(disk.state);
            self.recorded = disk.recorded;
        }
        self.lost_snapshot_batches.extend(disk.lost_snapshot_batches);
        self.disks.insert(directory_id, disk.promise);
        Ok(())
    }

    /// Executes the next index, if it is decided. The results of the other methods are final once this method has
    /// returned `None`.
    pub fn execute_next(&mut self) -> Option<(Index, Digest)> {
        self.select_voters();
        let (machine, history) = self.state.as_mut()?;
        let index = machine.applied().next();
        if index >= self.end {
            return None;
        }
        // A disk knows which of its batches are committed, even if it has no vote.
        let mut entries = self.disks.values().filter_map(|reply| reply.entries.get(&index));
        let committed = entries.find(|entry| entry.committed).and_then(|entry| entry.accepted.as_ref());
        let batch = match committed.map(|(_, batch)| batch).or(self.lost_snapshot_batches.get(&index)) {
            Some(batch) => batch.clone(),
            None => {
                let quorums = history.epoch_after(machine.applied()).configuration.quorums();
                let batch = pick(index, quorums, REQUIRED_REPORTS, self.known_commit_index, &self.voters, None)
                    .batch()?
                    .clone();
                if self.declared_lost.is_some() && !is_uncontested(&self.disks, index, batch.digest()) {
                    return None;
                }
                batch
            }
        };
        machine.apply(index, &batch, &mut vec![], &mut vec![]);
        machine.update_configuration(history, &batch);
        self.recorded.check(index, machine.state_hash());
        Some((index, batch.digest()))
    }

    /// Selects the replies of the disks that vote in the epoch of the next index.
    fn select_voters(&mut self) {
        let (Some((machine, history)), Some((_, initial_disks))) = (&self.state, &self.bootstrapped) else { return };
        let EpochConfiguration { epoch, configuration, disks, .. } = history.epoch_after(machine.applied());
        if self.epoch.replace(*epoch) == Some(*epoch) {
            return;
        }
        let disks = if disks.is_empty() { initial_disks } else { disks };
        let voter_reply = |(node, disk): (&NodeId, &DataDirectoryId)| {
            let is_declared_lost = self.declared_lost.is_some_and(|lost| lost.contains(*node));
            let empty = || is_declared_lost.then(|| PromiseReply { is_complete: true, ..PromiseReply::default() });
            let mut reply = self.disks.get(disk).cloned().or_else(empty)?;
            // Ignore the records that the disk cannot identify. Otherwise a corrupted disk would block a decision that
            // is possible without that disk.
            if self.declared_lost.is_some() {
                reply.lost_through = Index::ZERO;
            }
            Some((*node, reply))
        };
        self.voters = configuration.members().iter().zip(disks).filter_map(voter_reply).collect();
    }

    /// Whether the state has every acknowledged write: everything that the disks hold is executed, and the missing
    /// disks cannot have chosen any later entry.
    pub fn is_complete(&self) -> bool {
        let Some((machine, _)) = &self.state else { return false };
        let has_no_later_entries =
            self.quorums().is_some_and(|quorums| rules_out_later_entries(quorums, REQUIRED_REPORTS, &self.voters));
        machine.applied().next() >= self.end && self.declared_lost.is_none() && has_no_later_entries
    }

    /// The members that vote on the next index, and whose disks have been neither added nor declared lost.
    pub fn missing_voters(&self) -> NodeSet {
        let accounted_for: NodeSet = self.voters.keys().copied().collect();
        self.quorums().map_or(NodeSet::EMPTY, |quorums| quorums.voters().difference(accounted_for))
    }

    /// Accepts the loss of acknowledged writes. From now on, the missing disks of these members count as empty disks,
    /// and records that a corrupted disk cannot identify count as never written.
    pub fn declare_lost(&mut self, members: NodeSet) {
        self.declared_lost = Some(self.declared_lost.unwrap_or(NodeSet::EMPTY).union(members));
        self.epoch = None;
    }

    /// Executes everything that the disks hold, and declares the missing disks lost in order to do so. Returns the
    /// members that were declared lost. The loop is needed because different disks may be missing in each epoch.
    pub fn execute_without_missing(&mut self) -> NodeSet {
        loop {
            self.declare_lost(self.missing_voters());
            while self.execute_next().is_some() {}
            if self.missing_voters().is_empty() {
                return self.declared_lost.unwrap_or_default();
            }
        }
    }

    /// The state after the last executed index.
    pub fn state(&self) -> Option<&Machine<S>> {
        self.state.as_ref().map(|(machine, _)| machine)
    }

    /// The cluster that the disks belong to. `None` before the first disk is added.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.bootstrapped.as_ref().map(|(cluster, _)| *cluster)
    }

    /// Returns the state, as the initial state of a new cluster.
    pub fn finish(self) -> Result<(Machine<S>, ConfigurationHistory), RecoveryError> {
        match (self.unsealed.iter().next(), self.recorded.differs_at) {
            (Some(node), _) => Err(RecoveryError::NotSealed(node)),
            _ if self.state().is_some_and(Machine::is_corrupt) => Err(RecoveryError::Unreadable),
            (None, Some(index)) => Err(RecoveryError::ReplayDiffers(index)),
            (None, None) => self.state.ok_or(RecoveryError::NoState),
        }
    }

    fn quorums(&self) -> Option<&QuorumSystem> {
        let (machine, history) = self.state.as_ref()?;
        Some(history.epoch_after(machine.applied()).configuration.quorums())
    }
}

/// Whether some disk holds the batch with `digest` at `index`, and no disk suggests that another batch has replaced it.
/// Disks without a vote count too, because their committed batches are executed.
///
/// The batch is contested by a record of a different batch at `index` whose payload is lost. It is also contested by a
/// batch of a higher view at this or a later index, because the leader of that view might have decided otherwise. A
/// committed batch that was fetched has no recorded view, so its view might be higher. If a corrupted record at `index`
/// is marked as committed, its digest alone decides the result.
fn is_uncontested(disks: &BTreeMap<DataDirectoryId, PromiseReply>, index: Index, digest: Digest) -> bool {
    let entries_at_index = || disks.values().filter_map(|reply| reply.entries.get(&index));
    let acceptances = entries_at_index().filter_map(|entry| entry.accepted.as_ref());
    let Some(view) = acceptances.filter(|(_, batch)| batch.digest() == digest).map(|(view, _)| *view).max() else {
        return false;
    };
    let corrupted_records = || entries_at_index().filter_map(|entry| entry.unknown);
    if let Some(committed) = corrupted_records().find(|record| record.committed) {
        return committed.digest == digest;
    }
    let may_be_newer = |entry: &PromiseEntry| {
        let other_view = entry.accepted.as_ref().map_or(View::ZERO, |(view, _)| *view);
        other_view > view || entry.committed && other_view == View::ZERO
    };
    corrupted_records().all(|record| record.digest == digest)
        && !disks.values().flat_map(|reply| reply.entries.range(index..)).any(|(_, entry)| may_be_newer(entry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Unknown;

    fn view(round: u64) -> View {
        View { round, node: NodeId(0) }
    }

    fn entry(index: u64, view: View, committed: bool) -> PromiseEntry {
        let index = Index(index);
        let accepted = Some((view, Batch::noop()));
        PromiseEntry { index, accepted, omitted: None, committed, unknown: None, certain: true }
    }

    /// Whether `others`, on a second disk, contest a batch that was accepted at index 1 in view 1.
    fn is_contested_by(others: &[PromiseEntry]) -> bool {
        let reply = |entries: &[PromiseEntry]| PromiseReply {
            entries: entries.iter().map(|entry| (entry.index, entry.clone())).collect(),
            ..PromiseReply::default()
        };
        let disks = [(DataDirectoryId(1), reply(&[entry(1, view(1), false)])), (DataDirectoryId(2), reply(others))];
        !is_uncontested(&disks.into(), Index(1), Batch::noop().digest())
    }

    #[test]
    fn logs_conflict_if_they_differ_or_a_forked_one_cannot_be_compared() {
        let log =
            |base, hashes: &[u64]| CommittedLog { base: Index(base), hashes: hashes.into(), ..Default::default() };
        for is_forked in [false, true] {
            let own_log = CommittedLog { is_forked, ..log(0, &[0, 1, 2]) };
            assert!(own_log.conflicts_with(&log(1, &[1, 7, 8])) && log(2, &[7]).conflicts_with(&own_log));
            assert!(!own_log.conflicts_with(&log(1, &[1, 2, 3])));
            assert_eq!(own_log.conflicts_with(&log(5, &[5])), is_forked);
        }
        let after_gap = |digest| CommittedLog { digests: [(Index(9), Digest(digest))].into(), ..log(0, &[0]) };
        assert!(after_gap(1).conflicts_with(&after_gap(2)) && !after_gap(1).conflicts_with(&after_gap(1)));
    }

    #[test]
    fn a_later_batch_of_a_higher_or_unknown_view_contests_an_acceptance() {
        assert!(is_contested_by(&[entry(2, view(2), false)]) && is_contested_by(&[entry(2, View::ZERO, true)]));
        assert!(!is_contested_by(&[entry(2, view(1), false)]) && !is_contested_by(&[entry(2, view(1), true)]));
        assert!(!is_contested_by(&[entry(1, view(2), false)]), "the same batch, accepted again");
    }

    #[test]
    fn a_corrupted_record_contests_or_confirms_an_acceptance() {
        let corrupted = |digest, committed| {
            let unknown = Some(Unknown { view: View::ZERO, digest, committed });
            PromiseEntry { accepted: None, unknown, ..entry(1, View::ZERO, false) }
        };
        let same_digest = Batch::noop().digest();
        let other_digest = Digest(7);
        let fetched = || entry(2, View::ZERO, true);
        assert!(
            is_contested_by(&[corrupted(other_digest, false)]) && is_contested_by(&[corrupted(other_digest, true)])
        );
        assert!(
            !is_contested_by(&[corrupted(same_digest, false)])
                && is_contested_by(&[corrupted(same_digest, false), fetched()])
        );
        assert!(!is_contested_by(&[corrupted(same_digest, true), fetched()]));
    }
}
