//! Exhaustive search after Wing and Gong (1993): tries every operation that may come next, and remembers dead ends.
//!
//! This search needs nothing but the history, and is the reference for the checker's other algorithms (its *layers*).
//! A state of the search consists of the set of operations that have taken effect, and the contents of the store. If
//! several orders lead to the same state, the search continues from that state only once (Lowe 2017).

use super::{Illegal, Layer, Replay, model::Store};
use crate::history::{History, Outcome};
use std::collections::BTreeSet;

/// Maximum number of operations. Operations that are *not done* and reads with an unknown outcome do not count.
pub const OPERATIONS_MAX: usize = 24;

/// The reason why no order was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderError {
    /// No order exists.
    Illegal(Illegal),
    /// The search is too large.
    Undecided(String),
}

/// Finds an order whose replay gives the recorded replies. Tests compare the other layers with this result.
#[cfg(test)]
pub fn order(history: &History) -> Result<Vec<usize>, OrderError> {
    order_within(history, 200_000)
}

/// Finds an order whose replay gives the recorded replies. Visits at most `states_max` states.
pub fn order_within(history: &History, states_max: usize) -> Result<Vec<usize>, OrderError> {
    let operations = history.operations();
    let candidates: Vec<usize> = (0..operations.len())
        .filter(|id| match operations[*id].outcome {
            Outcome::Done { .. } => true,
            Outcome::Unknown => !operations[*id].is_read(),
            Outcome::NotDone => false,
        })
        .collect();
    if candidates.len() > OPERATIONS_MAX {
        return Err(OrderError::Undecided(format!(
            "{} operations are too many for an exhaustive search, whose limit is {OPERATIONS_MAX}",
            candidates.len()
        )));
    }
    let mut search = Search {
        replay: Replay::new(history),
        candidates,
        states_max,
        visited: BTreeSet::new(),
        order: Vec::new(),
        longest_order: Vec::new(),
    };
    match search.explore(0) {
        SearchResult::Order => Ok(search.order),
        SearchResult::OverBudget => {
            Err(OrderError::Undecided(format!("an exhaustive search went past {states_max} states")))
        }
        SearchResult::NoOrder => Err(OrderError::Illegal(search.illegal())),
    }
}

struct Search<'a> {
    replay: Replay<'a>,
    candidates: Vec<usize>,
    /// The maximum number of visited states.
    states_max: usize,
    /// Visited states: the operations that have taken effect, as a bit set over `candidates`, and the resulting store.
    visited: BTreeSet<(u32, Store)>,
    order: Vec<usize>,
    /// The longest order that could be replayed.
    longest_order: Vec<usize>,
}

enum SearchResult {
    Order,
    NoOrder,
    OverBudget,
}

impl Search<'_> {
    /// Continues the search after the operations in `taken`, a bit set over `candidates`, have taken effect.
    fn explore(&mut self, taken: u32) -> SearchResult {
        let operations = self.replay.history.operations();
        let remaining = (0..self.candidates.len()).filter(|position| taken >> position & 1 == 0);
        // An operation cannot come next if it begins after the end of another remaining operation.
        let deadline = remaining.clone().map(|position| operations[self.candidates[position]].deadline()).min();
        let Some(deadline) = deadline.filter(|deadline| *deadline != u64::MAX) else { return SearchResult::Order };
        if self.order.len() > self.longest_order.len() {
            self.longest_order.clone_from(&self.order);
        }
        if self.visited.len() >= self.states_max {
            return SearchResult::OverBudget;
        }
        if !self.visited.insert((taken, self.replay.store.clone())) {
            return SearchResult::NoOrder;
        }
        for position in remaining {
            let id = self.candidates[position];
            if operations[id].earliest() > deadline {
                continue;
            }
            let savepoint = self.replay.savepoint();
            if self.replay.step(id).is_ok() {
                self.order.push(id);
                match self.explore(taken | 1 << position) {
                    SearchResult::NoOrder => self.order.pop(),
                    found => return found,
                };
            }
            self.replay.roll_back_to(savepoint);
        }
        SearchResult::NoOrder
    }

    /// Builds the rejection. It lists the operations whose start and end times allow them to come directly after the
    /// longest order. The replay of each of them failed at that position.
    fn illegal(&self) -> Illegal {
        let operations = self.replay.history.operations();
        let remaining = || self.candidates.iter().copied().filter(|id| !self.longest_order.contains(id));
        let deadline = remaining().map(|id| operations[id].deadline()).min().unwrap_or(u64::MAX);
        let stuck = remaining().filter(|id| operations[*id].earliest() <= deadline).collect();
        let reason = format!("after the order {:?} none of these can be next", self.longest_order);
        Illegal { operations: stuck, reason, layer: Layer::Naive }
    }
}
