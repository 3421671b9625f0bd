//! A pass over an ordered map in small steps, while the map keeps changing. Unlike a [capture](super::capture), a sweep
//! sees each value as it is when its turn comes, and so saves nothing.

use crate::service::work::Work;
use alloc::collections::BTreeMap;
use core::ops::Bound;

/// The result of one step of a check of memory. After `Intact`, the next step begins a new pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// The budget is spent.
    Unfinished,
    Intact,
    Corrupt,
}

/// The progress of a pass. It is not part of any state, so all sweeps are equal.
#[derive(Clone, Debug)]
pub struct Sweep<K> {
    /// The first and the last key that are still to visit. The last is fixed, so a growing map does not prolong a pass.
    rest: Option<(K, K)>,
}

impl<K> Default for Sweep<K> {
    fn default() -> Self {
        Self { rest: None }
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
        self.rest.is_some()
    }

    /// Whether the pass in progress is going to visit this key.
    pub fn is_ahead(&self, key: &K) -> bool {
        self.rest.as_ref().is_some_and(|(first, last)| first <= key && key <= last)
    }

    /// Visits rows until `budget` is spent. `check` returns the work that a row took, or `None` if it is corrupt.
    pub fn step<V>(
        &mut self,
        map: &BTreeMap<K, V>,
        budget: &mut Work,
        mut check: impl FnMut(&K, &V) -> Option<Work>,
    ) -> Scrubbed {
        let whole = || map.keys().next().cloned().zip(map.keys().next_back().cloned());
        let Some((first, last)) = self.rest.take().or_else(whole) else { return Scrubbed::Intact };
        for (key, value) in map.range((Bound::Included(first), Bound::Unbounded)).take_while(|(key, _)| **key <= last) {
            if *budget == 0 {
                self.rest = Some((key.clone(), last.clone()));
                return Scrubbed::Unfinished;
            }
            let Some(work) = check(key, value) else { return Scrubbed::Corrupt };
            *budget = budget.saturating_sub(work);
        }
        Scrubbed::Intact
    }
}
