//! A pass over an ordered map in small steps, while the map keeps changing. Unlike a [capture](super::capture), a sweep
//! sees each value as it is when the sweep reaches it, and so needs no copies.

use crate::service::work::Work;
use alloc::collections::BTreeMap;
use core::ops::Bound;

/// The result of one step of a memory integrity check (a *scrub*). After `Intact`, the next step begins a new pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubResult {
    /// The budget is spent.
    Unfinished,
    Intact,
    Corrupt,
}

/// The progress of a pass. It is not part of the replicated state, so all sweeps compare as equal.
#[derive(Clone, Debug)]
pub struct Sweep<K> {
    /// The first and the last key that remain to be visited. The last key is fixed at the start of the pass, so that a
    /// growing map does not prolong the pass.
    remaining_range: Option<(K, K)>,
}

impl<K> Default for Sweep<K> {
    fn default() -> Self {
        Self { remaining_range: None }
    }
}

impl<K> PartialEq for Sweep<K> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<K> Eq for Sweep<K> {}

impl<K: Ord + Clone> Sweep<K> {
    pub fn has_begun(&self) -> bool {
        self.remaining_range.is_some()
    }

    /// Whether the pass in progress is going to visit this key.
    pub fn will_visit(&self, key: &K) -> bool {
        self.remaining_range.as_ref().is_some_and(|(first, last)| first <= key && key <= last)
    }

    /// Visits entries until `budget` is spent. `check` returns the work that an entry took, or `None` if it is corrupt.
    pub fn step<V>(
        &mut self,
        map: &BTreeMap<K, V>,
        budget: &mut Work,
        mut check: impl FnMut(&K, &V) -> Option<Work>,
    ) -> ScrubResult {
        let whole_range = || map.keys().next().cloned().zip(map.keys().next_back().cloned());
        let Some((first, last)) = self.remaining_range.take().or_else(whole_range) else { return ScrubResult::Intact };
        for (key, value) in map.range((Bound::Included(first), Bound::Unbounded)).take_while(|(key, _)| **key <= last) {
            if *budget == 0 {
                self.remaining_range = Some((key.clone(), last.clone()));
                return ScrubResult::Unfinished;
            }
            let Some(work) = check(key, value) else { return ScrubResult::Corrupt };
            *budget = budget.saturating_sub(work);
        }
        ScrubResult::Intact
    }
}
