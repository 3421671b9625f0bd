//! Rebuilds the replicated state while a node opens.
//!
//! # A replay is checked
//! At startup, the node executes the log again. If the binary has changed, the result may differ from the state that
//! clients have seen. Comparing members would not reveal that, because all of them would arrive at the same wrong
//! state. So with [`check_replay`](crate::Options::check_replay), each commit record contains the hash of the member's
//! state. The committed log is executed while the node opens, which writes nothing. A different hash fails the opening,
//! so the previous binary finds its directory unchanged.
//!
//! A hash describes a committed prefix of the log, which no crash or later view changes. So a deterministic service
//! never fails the check, and a lost or repeated record only moves the last index that is checked. A batch whose
//! execution has panicked has no hash, so a fixed binary may execute it.

use super::{Node, NodeConfig, OpenError};
use crate::{
    batch::Batch,
    history::ConfigurationHistory,
    ids::{Index, Revision},
    interface::{NodeEvent, Output, ReadDisk},
    journal::{Replay, SnapshotMeta, StateHash, salvage},
    service::{CommandResult, Machine, Service, snapshot::Restorer},
};
use alloc::{collections::VecDeque, vec::Vec};

/// The state hashes of a member's earlier runs, which a replay has not reached yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordedHashes {
    pending: VecDeque<StateHash>,
    /// The first index at which the replay has produced a different hash.
    pub differs_at: Option<Index>,
}

impl RecordedHashes {
    /// Compares the state after `index`. Calls come in ascending order.
    pub fn check(&mut self, index: Index, hash: u64) {
        while let Some(recorded) = self.pending.pop_front_if(|recorded| recorded.index <= index) {
            if recorded.index == index && recorded.hash != hash {
                self.differs_at.get_or_insert(index);
            }
        }
    }
}

/// The replicated state of a node that is opening. The journal feeds it the snapshot and the committed batches.
pub(crate) struct StateReplay<S> {
    restorer: Option<Restorer<S>>,
    pub machine: Machine<S>,
    pub history: ConfigurationHistory,
    /// The revision of the snapshot.
    pub snapshot_revision: Revision,
    /// The corrupt snapshot, if its state was rebuilt from the log.
    pub rebuilt_snapshot: Option<SnapshotMeta>,
    /// The trace events of the executed batches; `None` if they are discarded to save memory.
    pub trace: Option<Vec<Output>>,
    pub recorded_hashes: RecordedHashes,
    /// Whether peers can repair a corrupt snapshot and resend the log after it. This is false in disaster recovery,
    /// which therefore keeps the batches after a corrupt snapshot in memory.
    pub has_peers: bool,
    bytes_max: u64,
    /// Whether the replay was abandoned because the state exceeded `bytes_max`.
    pub is_too_large: bool,
}

impl<S: Service> StateReplay<S> {
    pub fn new(config: &NodeConfig, mut service: S, keeps_trace: bool) -> Result<Self, OpenError> {
        config.options.check().map_err(OpenError::Option)?;
        let genesis = &config.configuration;
        service.configure(genesis);
        let blank = Machine::new(service, genesis.session_ttl()).with_limits(config.options.limits);
        Ok(Self {
            restorer: Some(Restorer::begin(&blank, genesis)),
            snapshot_revision: blank.revision(),
            machine: blank,
            history: ConfigurationHistory::new(genesis.clone()),
            trace: keeps_trace.then(Vec::new),
            rebuilt_snapshot: None,
            recorded_hashes: RecordedHashes::default(),
            has_peers: true,
            bytes_max: config.options.opening_bytes_max,
            is_too_large: false,
        })
    }

    /// Checks whether the state still fits into `bytes_max`. If not, sets `is_too_large`, and returns false from then
    /// on.
    fn check_size(&mut self) -> bool {
        let services = self.restorer.iter().map(Restorer::service).chain([self.machine.service()]);
        self.is_too_large |=
            services.map(|service| service.size() + service.history_size()).sum::<u64>() > self.bytes_max;
        !self.is_too_large
    }

    /// A new, empty state, as before index 1. Must be called before anything has been restored.
    fn empty_machine(&self) -> Machine<S> {
        let genesis = &self.history.epoch_after(Index::ZERO).configuration;
        let mut service = self.machine.service().blank();
        service.configure(genesis);
        Machine::new(service, genesis.session_ttl()).with_limits(*self.machine.limits())
    }
}

impl<S: Service> Replay for StateReplay<S> {
    fn block(&mut self, block: &[u8]) -> bool {
        self.restorer.as_mut().is_some_and(|restorer| restorer.feed(block).is_ok()) && self.check_size()
    }

    fn finish_snapshot(&mut self, meta: &SnapshotMeta) -> bool {
        let restored = self.restorer.take().and_then(|restorer| restorer.finish(meta.index, meta.state_hash).ok());
        let Some((machine, history)) = restored else { return false };
        self.snapshot_revision = machine.revision();
        self.machine = machine;
        self.history = history;
        true
    }

    fn snapshot_lost(&mut self, disk: &mut dyn ReadDisk) {
        self.restorer = None;
        if self.is_too_large {
            return;
        }
        let mut machine = self.empty_machine();
        let mut history = self.history.clone();
        let meta = salvage::replay_from_start(disk, |index, batch| {
            execute_batch((&mut machine, &mut history), index, batch, &mut Vec::new(), &mut Vec::new());
        });
        self.rebuilt_snapshot = meta.filter(|meta| meta.state_hash == machine.state_hash());
        if self.rebuilt_snapshot.is_some() {
            self.machine = machine;
            self.history = history;
        }
    }

    fn may_vote(&self) -> bool {
        self.has_peers
    }

    fn expect(&mut self, state: StateHash) {
        self.recorded_hashes.pending.push_back(state);
        self.recorded_hashes.check(self.machine.applied(), self.machine.state_hash());
    }

    fn spill(&mut self, index: Index, batch: &Batch, held_bytes: usize) -> bool {
        if held_bytes <= self.machine.limits().log_memory_bytes {
            return false;
        }
        // A corrupt snapshot leaves a gap between the state and the log, so the batch cannot be executed. It may still
        // be evicted from memory if peers can resend it.
        if index != self.machine.applied().next() || !self.check_size() {
            return self.has_peers;
        }
        let mut discarded = Vec::new();
        let out = self.trace.as_mut().unwrap_or(&mut discarded);
        let hash = execute_batch((&mut self.machine, &mut self.history), index, batch, out, &mut Vec::new());
        self.recorded_hashes.check(index, hash);
        true
    }
}

impl<S: Service> Node<S> {
    /// Executes the rest of the committed log, if it has hashes to compare.
    pub(super) fn check_replay(mut self, mut recorded: RecordedHashes) -> Result<Self, OpenError> {
        if !recorded.pending.is_empty() {
            let mut outputs = Vec::new();
            self.execute(&mut outputs);
            for output in &outputs {
                if let Output::Event(NodeEvent::Applied { index, state_hash, .. }) = *output {
                    recorded.check(index, state_hash);
                }
            }
            self.opening_events.append(&mut outputs);
        }
        // Ignore the difference if the service has failed. That failure stops the node at its first step, with a better
        // explanation.
        match recorded.differs_at.filter(|_| !self.machine.is_corrupt()) {
            Some(index) if self.config.options.check_replay => return Err(OpenError::ReplayDiffers(index)),
            // Without `check_replay`, the new state is accepted. A snapshot then replaces the records with the old
            // hashes.
            Some(_) => self.replica.catch_up.request_snapshot(self.applied),
            None => {}
        }
        Ok(self)
    }
}

/// Executes the committed batch at `index`. Returns the hash of the resulting state.
#[inline]
pub(super) fn execute_batch<S: Service>(
    (machine, history): (&mut Machine<S>, &mut ConfigurationHistory),
    index: Index,
    batch: &Batch,
    out: &mut Vec<Output>,
    replies: &mut Vec<CommandResult>,
) -> u64 {
    machine.apply(index, batch, out, replies);
    machine.update_configuration(history, batch);
    let digest = batch.digest();
    let log_time = machine.log_time();
    let state_hash = machine.state_hash();
    let level = history.feature_level();
    Output::emit_event(out, NodeEvent::Applied { index, digest, log_time, state_hash, level });
    state_hash
}
