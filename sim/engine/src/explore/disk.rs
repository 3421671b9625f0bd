//! A member's disk during state-space exploration: the operations that have taken effect, in order.
//!
//! A disk is copied with every step and read only after a crash, so it does not store the files. It stores a shared
//! list of operations, which is cheap to copy.

use iosdb_core::{
    Digest, DiskAction, Index, RamDisk, View,
    journal::{Fact, durable_extents},
};
use std::{collections::BTreeMap, sync::Arc};

/// The content of a disk.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    last: Option<Arc<CompletedOperation>>,
    pub summary: Summary,
}

#[derive(Debug)]
struct CompletedOperation {
    previous: Option<Arc<CompletedOperation>>,
    action: DiskAction,
}

/// The durable protocol state that a restart recovers. Equal summaries lead to equal restarts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    promised: Option<View>,
    /// For each index, the last acceptance that was stored before the index was known to be committed. A restart
    /// ignores any later acceptance at that index.
    accepted: BTreeMap<Index, (View, Digest)>,
    committed: BTreeMap<Index, Digest>,
    commit_index: Index,
}

impl Disk {
    /// Records that an operation has become durable. Returns the journal facts, such as promises and acceptances, that
    /// are durable as a result.
    pub fn perform(&mut self, action: DiskAction) -> Vec<Fact> {
        let facts: Vec<Fact> = durable_extents(&action).into_iter().map(|extent| extent.fact).collect();
        self.last = Some(Arc::new(CompletedOperation { previous: self.last.take(), action }));
        for fact in &facts {
            self.summary.add(fact);
        }
        facts
    }

    /// The files, as a restart reads them.
    pub fn files(&self) -> RamDisk {
        let performed = std::iter::successors(self.last.as_deref(), |last| last.previous.as_deref());
        let actions: Vec<&DiskAction> = performed.map(|performed| &performed.action).collect();
        let mut files = RamDisk::default();
        for action in actions.into_iter().rev() {
            files.perform(action);
        }
        files
    }
}

impl Summary {
    fn add(&mut self, fact: &Fact) {
        match fact {
            Fact::Identity(identity) => self.promised = Some(identity.promised),
            Fact::Accepted { index, .. }
                if self.committed.contains_key(index)
                    || *index <= self.commit_index && self.accepted.contains_key(index) => {}
            Fact::Accepted { view, index, digest } => {
                self.accepted.insert(*index, (*view, *digest));
            }
            Fact::Committed { index, digest } => {
                self.committed.insert(*index, *digest);
            }
            Fact::CommitIndex { index } => self.commit_index = self.commit_index.max(*index),
            _ => {}
        }
    }
}
