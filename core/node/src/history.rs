//! The configurations that result from the changes in a log, and the range of indexes that each configuration governs.

use crate::{
    batch::Batch,
    configuration::{Change, Configuration, Reservation, address::Addresses, feature_level},
    ids::{DataDirectoryId, Epoch, Index, NodeId},
    outline::Outline,
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The configurations that follow from the committed batches observed so far, which form a *prefix* of the log. The
/// current configuration governs the prefix's last index. The next configuration is known too if the prefix contains
/// the change that introduces it.
///
/// The end of epoch e is set by the first change to epoch e + 1 that is committed in e. If that change is at index i,
/// and e's window is W, then the last index of e is i + W - 1. Other changes in e have no effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigurationHistory {
    current: EpochConfiguration,
    next: Option<EpochConfiguration>,
    /// Empty below [`feature_level::COPIES_FEATURE_LEVEL`], because earlier versions cannot read it from a snapshot.
    pub(crate) outline: Outline,
}

/// The configuration of one epoch, and the first index that it governs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochConfiguration {
    pub epoch: Epoch,
    /// The first index that this epoch governs.
    pub first: Index,
    /// The [feature_level] of the cluster, which limits the kinds of entries that its log may hold.
    pub level: u32,
    pub configuration: Configuration,
    /// The id of the data directory with which each member votes, in the order of the members. Empty as long as all
    /// members vote with the data directories that the cluster was bootstrapped with.
    pub disks: Vec<DataDirectoryId>,
    /// The addresses of each member, in the order of the members. Empty until a change sets them.
    pub addresses: Vec<Addresses>,
    /// The node ids that are reserved for future members. An id loses its reservation when it becomes a member.
    pub reservations: BTreeMap<NodeId, Reservation>,
}

impl EpochConfiguration {
    /// The first epoch of every log.
    pub fn genesis(configuration: Configuration) -> Self {
        let epoch = Epoch::ZERO;
        let first = Index::ZERO.next();
        let level = feature_level::FIRST_FEATURE_LEVEL;
        Self {
            epoch,
            first,
            level,
            configuration,
            disks: Vec::new(),
            addresses: Vec::new(),
            reservations: BTreeMap::new(),
        }
    }

    /// The epoch that `change` introduces, with `first` as its first index. `None` if the change may not follow `self`.
    fn followed_by(&self, change: Change, first: Index) -> Option<EpochConfiguration> {
        let configuration = self.configuration.with_change(&change).ok()?;
        let Change { epoch, level, disks, addresses, .. } = change;
        let disks = if disks.is_empty() { self.disks.clone() } else { disks };
        let addresses = if addresses.is_empty() { self.addresses.clone() } else { addresses };
        let mut reservations = self.reservations.clone();
        for (id, reservation) in change.reservations {
            match reservation {
                Some(reservation) => reservations.insert(id, reservation),
                None => reservations.remove(&id),
            };
        }
        reservations.retain(|id, _| !configuration.members().contains(id));
        let level = level.max(self.level);
        Some(EpochConfiguration { epoch, first, level, configuration, disks, addresses, reservations })
    }

    /// Whether this epoch has all the values that `change` sets.
    pub fn is_result_of(&self, change: &Change) -> bool {
        (self.epoch, self.configuration.spec()) == (change.epoch, &change.draft)
            && self.level >= change.level
            && (change.disks.is_empty() || self.disks == change.disks)
            && (change.addresses.is_empty() || self.addresses == change.addresses)
            && change.is_reflected_in(&self.reservations)
    }

    fn as_change(&self) -> Change {
        let Self { epoch, level, configuration, disks, addresses, reservations, .. } = self.clone();
        let reservations = reservations.into_iter().map(|(id, reservation)| (id, Some(reservation))).collect();
        Change { epoch, level, draft: configuration.spec().clone(), disks, addresses, reservations }
    }
}

impl ConfigurationHistory {
    /// The history of an empty log.
    pub fn new(genesis: Configuration) -> Self {
        Self { current: EpochConfiguration::genesis(genesis), next: None, outline: Outline::default() }
    }

    /// Extends the prefix by the committed batch at `index`.
    #[inline]
    pub fn observe(&mut self, index: Index, batch: &Batch) {
        if self.next.is_some() || batch.is_change() || batch.feature_level() > self.current.level {
            self.observe_change(index, batch);
        }
        if self.feature_level() >= feature_level::COPIES_FEATURE_LEVEL {
            self.outline.observe(index, batch);
        }
    }

    #[cold]
    fn observe_change(&mut self, index: Index, batch: &Batch) {
        if let Some(next) = self.next.take_if(|next| next.first <= index) {
            self.current = next;
        }
        if !batch.is_change() {
            // A start entry or a skip entry raises the level without a new epoch.
            for epoch in [Some(&mut self.current), self.next.as_mut()].into_iter().flatten() {
                epoch.level = epoch.level.max(batch.feature_level());
            }
        }
        if self.next.is_none()
            && let Some(change) = batch.as_change()
            && change.epoch == self.current.epoch.next()
        {
            self.next = self.current.followed_by(change, index.plus(self.current.configuration.window()));
        }
    }

    /// If a new epoch begins right after `last`, returns that epoch's configuration. `last` is the prefix's last index.
    #[inline]
    pub fn new_configuration_after(&self, last: Index) -> Option<&Configuration> {
        self.next.as_ref().filter(|next| next.first == last.next()).map(|next| &next.configuration)
    }

    /// The epoch to which the index after the prefix belongs. `last` is the last index of the prefix.
    #[inline]
    pub fn epoch_after(&self, last: Index) -> &EpochConfiguration {
        self.next.as_ref().filter(|next| next.first == last.next()).unwrap_or(&self.current)
    }

    /// The reservations of `epoch`, or of the nearest epoch that the history has.
    pub fn reservations_in(&self, epoch: Epoch) -> &BTreeMap<NodeId, Reservation> {
        &self.next.as_ref().filter(|next| next.epoch <= epoch).unwrap_or(&self.current).reservations
    }

    /// The last index of `epoch`, if this prefix determines it. If `epoch` is two or more epochs before the current
    /// one, the result is only an upper bound.
    #[inline]
    pub fn end_of(&self, epoch: Epoch) -> Option<Index> {
        let later_epoch = if self.current.epoch > epoch { Some(&self.current) } else { self.next.as_ref() };
        later_epoch.filter(|later| later.epoch > epoch).map(|later| later.first.minus(1))
    }

    /// The history as stored in a snapshot. Each *part* describes one epoch: the epoch's first index, and its
    /// configuration in the form of a [`Change`].
    pub fn snapshot_parts(&self) -> Vec<(Index, Change)> {
        let epochs = [Some(&self.current), self.next.as_ref()].into_iter().flatten();
        epochs.map(|epoch| (epoch.first, epoch.as_change())).collect()
    }

    /// The latest configuration that the prefix determines.
    pub fn latest(&self) -> &Configuration {
        &self.next.as_ref().unwrap_or(&self.current).configuration
    }

    /// The [feature_level] of the cluster in the latest epoch that the prefix determines.
    pub fn feature_level(&self) -> u32 {
        self.next.as_ref().unwrap_or(&self.current).level
    }

    /// The history of a new cluster, whose first configuration is the latest one in `parts`.
    pub fn from_latest_part(parts: Vec<(Index, Change)>) -> Option<ConfigurationHistory> {
        let (_, Change { draft: spec, .. }) = parts.into_iter().last()?;
        Configuration::new(spec).ok().map(Self::new)
    }

    /// Rebuilds a history from the parts in a snapshot. Returns `None` if a cluster whose first configuration is
    /// `genesis` cannot have produced these parts.
    pub fn from_parts(genesis: &Configuration, parts: Vec<(Index, Change)>) -> Option<ConfigurationHistory> {
        let genesis = EpochConfiguration::genesis(genesis.clone());
        let mut epochs = parts.into_iter().map(|(first, change)| match change.epoch {
            Epoch::ZERO => {
                let is_known_level = (genesis.level..=feature_level::NEWEST_FEATURE_LEVEL).contains(&change.level);
                let started = EpochConfiguration { level: change.level, ..genesis.clone() };
                (is_known_level && first == genesis.first && change == started.as_change()).then_some(started)
            }
            _ => genesis.followed_by(change, first).filter(|_| first > genesis.first),
        });
        let current = epochs.next()??;
        let next = epochs.next().map_or(Some(None), |next| next.map(Some))?;
        let is_ordered = next.as_ref().is_none_or(|next| next.first > current.first);
        (is_ordered && epochs.next().is_none()).then_some(Self { current, next, outline: Outline::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{ConfigurationError, ConfigurationSpec};
    use alloc::{string::ToString, vec};

    /// The history of a log of `length` batches. `changes` lists the batches that change the window, each as (index,
    /// epoch, window). All other batches are no-ops.
    fn history(changes: &[(u64, u32, u64)], length: u64) -> ConfigurationHistory {
        let spec = |window| ConfigurationSpec { window, ..Default::default() };
        let mut history = ConfigurationHistory::new(Configuration::new(spec(4)).unwrap());
        for index in 1..=length {
            let change = changes.iter().find(|(change_index, ..)| *change_index == index);
            let batch =
                change.map(|(_, epoch, window)| Batch::change(&Change::of_settings(Epoch(*epoch), spec(*window))));
            history.observe(Index(index), &batch.unwrap_or(Batch::noop()));
        }
        history
    }

    #[test]
    fn next_epoch_begins_one_window_after_the_first_change_that_introduces_it() {
        let changes = [(3, 2, 9), (5, 1, 2), (6, 1, 7), (7, 2, 8), (10, 2, 1)];
        let check = |length, (epoch, first, window), end| {
            let history = history(&changes, length);
            let EpochConfiguration { epoch: actual_epoch, first: actual_first, configuration, .. } =
                history.epoch_after(Index(length));
            assert_eq!(
                (actual_epoch.0, actual_first.0, configuration.window()),
                (epoch, first, window),
                "after {length}"
            );
            assert_eq!(history.end_of(*actual_epoch), end, "after {length}");
            let genesis = Configuration::new(ConfigurationSpec { window: 4, ..Default::default() }).unwrap();
            assert_eq!(ConfigurationHistory::from_parts(&genesis, history.snapshot_parts()), Some(history));
        };
        check(4, (0, 1, 4), None);
        check(5, (0, 1, 4), Some(Index(8)));
        check(7, (0, 1, 4), Some(Index(8)));
        check(8, (1, 9, 2), None);
        check(9, (1, 9, 2), None);
        check(10, (1, 9, 2), Some(Index(11)));
        check(11, (2, 12, 1), None);
        assert_eq!(history(&changes, 12).end_of(Epoch(0)), Some(Index(11)), "an upper bound for the end of epoch 0");
    }

    #[test]
    fn invalid_specs_and_a_foreign_genesis_are_rejected() {
        let genesis = Configuration::new(ConfigurationSpec::default()).unwrap();
        let error = |spec, disks: &[u128]| {
            let disks: Vec<DataDirectoryId> = disks.iter().copied().map(DataDirectoryId).collect();
            genesis.with_spec(spec, &disks).unwrap_err().to_string()
        };
        assert!(error(ConfigurationSpec { window: 0, ..Default::default() }, &[1]).contains("window 0"));
        assert!(error(ConfigurationSpec::default(), &[1, 2]).contains("each member needs a disk"));
        let parts = |spec| {
            let change = Change::of_settings(Epoch::ZERO, spec);
            ConfigurationHistory::from_parts(&genesis, vec![(Index(1), change)])
        };
        assert!(parts(ConfigurationSpec::default()).is_some());
        assert_eq!(parts(ConfigurationSpec { window: 9, ..Default::default() }), None, "foreign genesis");
    }

    #[test]
    fn disks_and_level_are_kept_until_a_change_sets_new_ones() {
        let mut history = history(&[], 4);
        for (epoch, disks, expected) in [(1, vec![], vec![]), (2, vec![7], vec![7]), (3, vec![], vec![7])] {
            let last = history.epoch_after(Index(u64::MAX - 1)).first.0 + 9 * epoch;
            let disks = disks.into_iter().map(DataDirectoryId).collect();
            let spec = ConfigurationSpec { window: 4, ..Default::default() };
            let level = if epoch == 2 { 2 } else { 1 };
            history.observe(
                Index(last),
                &Batch::change(&Change { level, disks, ..Change::of_settings(Epoch(epoch as u32), spec) }),
            );
            let expected: Vec<DataDirectoryId> = expected.into_iter().map(DataDirectoryId).collect();
            let level = if epoch > 1 { 2 } else { 1 };
            assert_eq!((&history.epoch_after(Index(last + 3)).disks, history.feature_level()), (&expected, level));
        }
    }

    #[test]
    fn a_membership_change_needs_disks_and_addresses_and_later_changes_keep_them() {
        let mut history = history(&[], 4);
        let spec = ConfigurationSpec { members: vec![NodeId(3), NodeId(5)], window: 4, ..Default::default() };
        let disks = vec![DataDirectoryId(3), DataDirectoryId(5)];
        let addresses = vec![Addresses::default(); 2];
        let change = Change { disks, addresses, ..Change::of_settings(Epoch(1), spec.clone()) };
        let error = |change: Change| history.latest().with_change(&change).unwrap_err();
        assert_eq!(error(Change { level: 9, ..change.clone() }), ConfigurationError::FeatureLevel(9));
        assert_eq!(error(Change { addresses: vec![], ..change.clone() }), ConfigurationError::Addresses);
        assert_eq!(error(Change { disks: vec![], ..change.clone() }), ConfigurationError::Disks);
        let other_application = ConfigurationSpec { application: "counter".to_string(), ..spec.clone() };
        assert_eq!(error(Change { draft: other_application, ..change.clone() }), ConfigurationError::OtherApplication);
        let genesis = history.latest().clone();
        history.observe(Index(5), &Batch::change(&change));
        history.observe(Index(9), &Batch::change(&Change::of_settings(Epoch(2), spec)));
        assert!(history.epoch_after(Index(12)).is_result_of(&Change { epoch: Epoch(2), ..change }));
        assert_eq!(ConfigurationHistory::from_parts(&genesis, history.snapshot_parts()), Some(history));
    }
}
