//! The configuration of each epoch, worked out from the changes that are chosen, without the core's help.
//!
//! The ghost sees a change when an operator asks for it, and knows its batch by the digest.

use super::{Finding, quorum::Quorums};
use crate::oracle::Oracle;
use iosdb_core::{Batch, Change, Configuration, ConfigurationDraft, Digest, DiskNonce, Epoch, Index, Lease};
use std::collections::BTreeMap;

/// Every epoch that has begun, or is certain to begin.
#[derive(Clone, Debug)]
pub struct Epochs {
    /// One for each epoch, from epoch 0 on.
    stretches: Vec<Stretch>,
    /// The changes that operators have asked for.
    asked: BTreeMap<Digest, (Change, Configuration)>,
}

/// The stretch of the log that an epoch decides, and its rules.
#[derive(Clone, Debug)]
pub struct Stretch {
    pub first: Index,
    /// Known once the next change is chosen.
    pub last: Option<Index>,
    pub draft: ConfigurationDraft,
    /// The disk that votes for each member, in their order. Empty while these are the disks that bootstrapped the
    /// cluster.
    pub disks: Vec<DiskNonce>,
    pub quorums: Quorums,
}

impl Stretch {
    fn new(first: Index, configuration: &Configuration, disks: Vec<DiskNonce>) -> Self {
        let draft = configuration.draft().clone();
        Self { first, last: None, draft, disks, quorums: Quorums::new(configuration) }
    }

    pub fn lease(&self) -> Option<Lease> {
        self.draft.lease
    }
}

impl Epochs {
    pub fn new(genesis: &Configuration) -> Self {
        Self { stretches: vec![Stretch::new(Index(1), genesis, Vec::new())], asked: BTreeMap::new() }
    }

    /// An operator asks for a change.
    pub fn asked(&mut self, change: &Change) {
        if let Ok(configuration) = Configuration::new(change.draft.clone()) {
            self.asked.insert(Batch::change(change).digest(), (change.clone(), configuration));
        }
    }

    /// Whether this batch is a change, which has no log time.
    pub fn is_change(&self, digest: Digest) -> bool {
        self.asked.contains_key(&digest)
    }

    /// Everything up to `index` is chosen. `digest` is the batch at `index`.
    pub fn chosen(&mut self, index: Index, digest: Digest) {
        let Some((Change { epoch, disks, .. }, configuration)) = self.asked.get(&digest) else { return };
        let next = self.stretches.len();
        let ending = self.stretches.last_mut().expect("there is always one");
        // The entry belongs to the stretch before the last one if that has not ended yet.
        if epoch.0 as usize == next && index >= ending.first {
            let last = Index(index.0 + ending.draft.window - 1);
            ending.last = Some(last);
            let disks = if disks.is_empty() { &ending.disks } else { disks }.clone();
            self.stretches.push(Stretch::new(last.next(), configuration, disks));
        }
    }

    /// The last epoch.
    pub fn last(&self) -> Epoch {
        Epoch(self.stretches.len() as u32 - 1)
    }

    /// The stretch that decides `index`, which is chosen or the next to be.
    pub fn deciding(&self, index: Index) -> &Stretch {
        self.stretches.iter().rev().find(|stretch| stretch.first <= index).unwrap_or(&self.stretches[0])
    }

    /// The stretch of the last epoch.
    pub fn latest(&self) -> &Stretch {
        self.stretches.last().expect("there is always one")
    }

    /// The stretch of an epoch that some member names.
    pub fn of(&self, epoch: Epoch) -> Result<&Stretch, Finding> {
        let found = self.stretches.get(epoch.0 as usize);
        found.ok_or_else(|| (Oracle::Epoch, format!("epoch {epoch} is named, and no change to it is chosen")))
    }

    /// The stretch of an epoch in which some member proposes or accepts a batch at `index`, which it must decide.
    pub fn at(&self, epoch: Epoch, index: Index) -> Result<&Stretch, Finding> {
        let stretch = self.of(epoch)?;
        if index >= stretch.first && stretch.last.is_none_or(|last| index <= last) {
            return Ok(stretch);
        }
        let last = stretch.last.map_or("its end".to_string(), |last| last.to_string());
        let first = stretch.first;
        Err((Oracle::Epoch, format!("{index} is proposed in epoch {epoch}, which decides only {first} to {last}")))
    }
}
