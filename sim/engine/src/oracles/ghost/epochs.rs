//! The configuration of each epoch, derived from the chosen changes, independently of the code in `core/`.
//!
//! The ghost sees a change when an operator requests it, and later recognises the change's batch by its digest.

use super::{PropertyViolation, quorum::Quorums};
use crate::oracle::Oracle;
use iosdb_core::{
    Batch, Change, Configuration, ConfigurationSpec, DataDirectoryId, Digest, Epoch, Index, Lease,
    NEWEST_FEATURE_LEVEL, PREVIOUS_FEATURE_LEVEL,
};
use std::{collections::BTreeMap, sync::LazyLock};

/// Epoch 0, and every later epoch that a chosen change begins, even if no member has entered that epoch yet.
#[derive(Clone, Debug)]
pub struct Epochs {
    /// One range per epoch, starting at epoch 0.
    ranges: Vec<EpochRange>,
    /// The changes that operators have requested, by the digest of their batch.
    requested: BTreeMap<Digest, (Change, Configuration)>,
}

/// The range of indexes that an epoch decides, and its configuration.
#[derive(Clone, Debug)]
pub struct EpochRange {
    pub first: Index,
    /// The last index; `None` until the next change is chosen.
    pub last: Option<Index>,
    pub spec: ConfigurationSpec,
    /// For each member, in member order, the id of the data directory with which it votes. Empty as long as all members
    /// vote with the directories with which the cluster was bootstrapped.
    pub disks: Vec<DataDirectoryId>,
    pub quorums: Quorums,
    /// The digest of the change that has begun the epoch; `None` for the first epoch.
    pub change_digest: Option<Digest>,
}

impl EpochRange {
    fn new(first: Index, configuration: &Configuration, disks: Vec<DataDirectoryId>) -> Self {
        let spec = configuration.spec().clone();
        Self { first, last: None, spec, disks, quorums: Quorums::new(configuration), change_digest: None }
    }

    pub fn lease(&self) -> Option<Lease> {
        self.spec.lease
    }
}

impl Epochs {
    pub fn new(genesis: &Configuration) -> Self {
        Self { ranges: vec![EpochRange::new(Index(1), genesis, Vec::new())], requested: BTreeMap::new() }
    }

    /// Records a change that an operator has requested.
    pub fn on_change_requested(&mut self, change: &Change) {
        if let Ok(configuration) = Configuration::new(change.draft.clone()) {
            self.requested.insert(Batch::change(change).digest(), (change.clone(), configuration));
        }
    }

    /// Whether this batch is a change of the configuration. Such a batch carries no log time.
    pub fn is_change(&self, digest: Digest) -> bool {
        self.requested.contains_key(&digest)
    }

    /// Whether this batch has a timestamp. No-ops, changes and the start entry of a new cluster have none.
    pub fn has_timestamp(&self, digest: Digest) -> bool {
        static UNTIMED: LazyLock<Vec<Digest>> = LazyLock::new(|| {
            let starts = (PREVIOUS_FEATURE_LEVEL..=NEWEST_FEATURE_LEVEL).map(Batch::start_of_new_cluster);
            starts.chain([Batch::noop()]).map(|batch| batch.digest()).collect()
        });
        !UNTIMED.contains(&digest) && !self.is_change(digest)
    }

    /// If this batch is a change: the epoch that the change would begin.
    pub fn epoch_begun_by(&self, digest: Digest) -> Option<Epoch> {
        self.requested.get(&digest).map(|(change, _)| change.epoch)
    }

    /// Called when everything up to `index` is chosen. `digest` identifies the batch at `index`. If that batch is a
    /// valid change, a new epoch begins.
    pub fn on_chosen(&mut self, index: Index, digest: Digest) {
        let Some((Change { epoch, disks, .. }, configuration)) = self.requested.get(&digest) else { return };
        let next_epoch = self.ranges.len();
        let previous = self.ranges.last_mut().expect("epoch 0 always has a range");
        // A change at an index before `previous.first` belongs to an even earlier epoch, so it cannot end `previous`.
        if epoch.0 as usize == next_epoch && index >= previous.first {
            let last = Index(index.0 + previous.spec.window - 1);
            previous.last = Some(last);
            let disks = if disks.is_empty() { &previous.disks } else { disks }.clone();
            self.ranges
                .push(EpochRange { change_digest: Some(digest), ..EpochRange::new(last.next(), configuration, disks) });
        }
    }

    /// The last epoch.
    pub fn last(&self) -> Epoch {
        Epoch(self.ranges.len() as u32 - 1)
    }

    /// The range that contains `index`. The index must be chosen, or be the next one to be chosen.
    pub fn range_at_index(&self, index: Index) -> &EpochRange {
        self.ranges.iter().rev().find(|epoch_range| epoch_range.first <= index).unwrap_or(&self.ranges[0])
    }

    /// The range of the last epoch.
    pub fn last_range(&self) -> &EpochRange {
        self.ranges.last().expect("epoch 0 always has a range")
    }

    /// The range of an epoch that a member refers to. It is a violation if no change to that epoch is chosen.
    pub fn range_of(&self, epoch: Epoch) -> Result<&EpochRange, PropertyViolation> {
        let epoch_range = self.ranges.get(epoch.0 as usize);
        epoch_range.ok_or_else(|| (Oracle::Epoch, format!("epoch {epoch} is used, but no change to it is chosen")))
    }

    /// The range of an epoch in which a member proposes or accepts a batch. It is a violation if the range does not
    /// contain `index`.
    pub fn checked_range(&self, epoch: Epoch, index: Index) -> Result<&EpochRange, PropertyViolation> {
        let epoch_range = self.range_of(epoch)?;
        if index >= epoch_range.first && epoch_range.last.is_none_or(|last| index <= last) {
            return Ok(epoch_range);
        }
        let last = epoch_range.last.map_or("its end".to_string(), |last| last.to_string());
        let first = epoch_range.first;
        Err((Oracle::Epoch, format!("{index} is proposed in epoch {epoch}, which decides only {first} to {last}")))
    }
}
