//! The legal results of opening a crashed disk.
//!
//! Everything that was synced must be there. A write that the crash has interrupted was never acknowledged, so a binary
//! may keep or drop its records: one that knows the parity of a group commit restores some that another one drops.
//! The bounds therefore come from the ghost, and the keys from the store's model. The disk itself is never read.

use super::{Crash, World};
use crate::{oracles::ghost::Ghost, store_model::Entry};
use iosdb_core::{Digest, Index, View, journal::Fact};
use serde_json::{Value, json};

/// How far a log reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reach {
    /// The end of the prefix that the log shows to be committed.
    pub committed: Index,
    pub last: Index,
}

impl Reach {
    /// The reach of a log that is committed up to `commit_index`, and also has these facts.
    pub(super) fn of(commit_index: Index, facts: &[Fact]) -> Self {
        let commit_indexes = facts.iter().filter_map(|fact| match fact {
            Fact::CommitIndex { index } => Some(*index),
            Fact::Snapshot(meta) => Some(meta.index),
            _ => None,
        });
        let mut committed = commit_indexes.fold(commit_index, Index::max);
        while facts.iter().any(|fact| matches!(fact, Fact::Committed { index, .. } if *index == committed.next())) {
            committed = committed.next();
        }
        let last = facts.iter().filter_map(BatchRecord::of).map(|record| record.index).fold(committed, Index::max);
        Self { committed, last }
    }
}

struct BatchRecord {
    index: Index,
    digest: Digest,
    /// `None` for a batch that was fetched as committed.
    view: Option<View>,
}

impl BatchRecord {
    fn of(fact: &Fact) -> Option<Self> {
        match *fact {
            Fact::Accepted { view, index, digest } => Some(Self { index, digest, view: Some(view) }),
            Fact::Committed { index, digest } => Some(Self { index, digest, view: None }),
            _ => None,
        }
    }
}

/// Whether executing the uncommitted batches must give states that the run has had too. That is so if they were written
/// in order, without a gap, in one view, and were all chosen in the end.
fn is_tail_predictable(ghost: &Ghost, committed: Index, facts: &[Fact]) -> bool {
    let tail: Vec<BatchRecord> =
        facts.iter().filter_map(BatchRecord::of).filter(|record| record.index > committed).collect();
    tail.iter().zip(committed.next().0..).all(|(record, index)| {
        record.index == Index(index) && record.view == tail[0].view && ghost.chosen(record.index) == Some(record.digest)
    })
}

impl World {
    /// `None` if the model lacks one of the legal states, or if a client could not read it.
    pub(super) fn expectation(&self, crash: &Crash) -> Option<Value> {
        let ghost = self.ghost_ref();
        let Crash { durable, unsynced, .. } = crash;
        let written = [&durable.tail[..], unsynced].concat();
        let least = Reach::of(durable.commit_index, &durable.tail);
        let most = Reach::of(durable.commit_index, &written);
        let has_executed_tail =
            is_tail_predictable(ghost, least.committed, &written) && most.last <= self.oracles.model.last_index();
        let end = if has_executed_tail { most.last } else { most.committed };
        let states = (least.committed.0..=end.0).map(|index| self.expected_state(ghost, Index(index)));
        Some(json!({
            "member": crash.id.0,
            "machines": self.scenario.cluster.nodes,
            "cluster_version": crash.feature_level,
            "promised": { "round": durable.promised.round, "member": durable.promised.node.0 },
            "committed": { "min": least.committed.0, "max": most.committed.0 },
            "last": { "min": least.last.0, "max": most.last.0 },
            "has_predictable_tail": has_executed_tail,
            "states": states.collect::<Option<Vec<Value>>>()?,
        }))
    }

    fn expected_state(&self, ghost: &Ghost, index: Index) -> Option<Value> {
        let state_hash = ghost.outcome(index)?.state_hash;
        let model = &self.oracles.model;
        let state = model.states_during((index, index)).next()?;
        let awaits_start_entry =
            self.scenario.cluster.restored && model.restored_revision.is_none_or(|first| state.revision < first);
        if awaits_start_entry || state.users.status.is_enabled {
            return None;
        }
        let key_json = |Entry { key, value, metadata }: &Entry| {
            json!({
                "key": hex::encode(key),
                "value": hex::encode(value),
                "created": metadata.created.0,
                "modified": metadata.modified.0,
                "version": metadata.version,
                "lease": metadata.lease.0,
            })
        };
        let keys: Vec<Value> = state.entries().map(key_json).collect();
        Some(json!({ "index": index.0, "revision": state.revision.0, "state_hash": state_hash, "keys": keys }))
    }
}
