//! Reduces a history that is not linearizable to a few operations that contradict each other.
//!
//! Every step *weakens* some operations, which only removes constraints. A weakened operation that changed nothing is
//! left out. A weakened operation that changed something gets an unknown outcome, so it might have taken effect at any
//! time after it began. If the weaker history is not linearizable, neither is the original. A write with an unknown
//! outcome is left out too if it makes no difference to the remaining operations ([`super::unseen`]). The remaining
//! contradiction therefore holds for the whole history, whatever the other operations do.
//!
//! The search in [`super::blackbox`] checks each step. At the end, the exhaustive search in [`super::naive`], which is
//! an independent implementation, confirms the contradiction.
//!
//! The result depends on the order in which operations are weakened. Several orders are tried, and the smallest result
//! is used.

use super::{
    Illegal, Layer,
    blackbox::{self, Method, OrderError},
    naive,
    unseen::leave_out_unseen,
};
use crate::history::{CommandReply, History, Operation, Outcome};

/// The budget of one attempt, in search steps.
const STEPS_MAX: u64 = 20_000;
/// The budget of all attempts together, measured in operations processed.
const WORK_MAX: usize = 1_000_000;
/// The maximum number of states that the naive search may visit.
const STATES_MAX: usize = 20_000;

/// Finds a small set of operations that contradict each other. `blamed` lists the operations at which the search for a
/// linearization failed, and `layer` names the algorithm that found the violation.
pub fn shrink(history: &History, blamed: &[usize], layer: Layer) -> Illegal {
    let deadline = blamed.iter().map(|id| history.operations()[*id].deadline()).max().unwrap_or(u64::MAX);
    let mut base = Reduction::new(history);
    base.try_change(|inclusions| {
        let begins_later = |id: &usize| history.operations()[*id].earliest() > deadline;
        (0..inclusions.len()).filter(begins_later).for_each(|id| inclusions[id] = Inclusion::LeftOut)
    });
    // Try to weaken all operations that end after the point of failure: the contradiction rarely needs them.
    base.try_change(|inclusions| weaken(history, inclusions, |operation| operation.deadline() > deadline));
    let mut smallest: Option<Reduction<'_>> = None;
    for order in [WeakenFirst::Earliest, WeakenFirst::Latest, WeakenFirst::Reads, WeakenFirst::Writes] {
        let mut reduction = Reduction { history, inclusions: base.inclusions.clone(), work: base.work };
        reduction.reduce(order);
        base.work = reduction.work;
        if smallest.as_ref().is_none_or(|smallest| reduction.size() < smallest.size()) {
            smallest = Some(reduction);
        }
    }
    smallest.unwrap_or(base).finish(layer)
}

/// Which operations are weakened first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WeakenFirst {
    Earliest,
    Latest,
    Reads,
    Writes,
}

/// How much of an operation the reduced history keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Inclusion {
    /// The complete operation.
    Complete,
    /// The operation is kept, but with an unknown outcome.
    Unknown,
    /// The operation is left out.
    LeftOut,
}

/// The inclusion of a weakened operation: `Unknown` if it may have changed the store, otherwise `LeftOut`.
fn weakened_inclusion(operation: &Operation) -> Inclusion {
    match &operation.outcome {
        Outcome::Done { answers: replies, .. }
            if replies.iter().any(|reply| reply.changed() || *reply == CommandReply::Unrecorded) =>
        {
            Inclusion::Unknown
        }
        _ => Inclusion::LeftOut,
    }
}

fn weaken(history: &History, inclusions: &mut [Inclusion], is_selected: impl Fn(&Operation) -> bool) {
    for (inclusion, operation) in inclusions.iter_mut().zip(history.operations()) {
        if *inclusion == Inclusion::Complete && is_selected(operation) {
            *inclusion = weakened_inclusion(operation);
        }
    }
}

/// A history that is being reduced, with the current inclusion of each operation.
struct Reduction<'h> {
    history: &'h History,
    inclusions: Vec<Inclusion>,
    /// The work done so far, which [`WORK_MAX`] limits.
    work: usize,
}

impl<'h> Reduction<'h> {
    fn new(history: &'h History) -> Self {
        let inclusion = |operation: &Operation| match operation.outcome {
            Outcome::Done { .. } => Inclusion::Complete,
            Outcome::Unknown if !operation.is_read() => Inclusion::Unknown,
            Outcome::Unknown | Outcome::NotDone => Inclusion::LeftOut,
        };
        Self { history, inclusions: history.operations().iter().map(inclusion).collect(), work: 0 }
    }

    /// Weakens as many operations as possible, first in large groups, then one by one.
    fn reduce(&mut self, order: WeakenFirst) {
        let history = self.history;
        let mut chunk_size = self.inclusions.len().next_power_of_two();
        while chunk_size > 0 && self.work < WORK_MAX {
            let mut whole: Vec<usize> =
                (0..self.inclusions.len()).filter(|id| self.inclusions[*id] == Inclusion::Complete).collect();
            let is_write = |id: &usize| weakened_inclusion(&history.operations()[*id]) == Inclusion::Unknown;
            match order {
                WeakenFirst::Earliest => {}
                WeakenFirst::Latest => whole.reverse(),
                WeakenFirst::Reads => whole.sort_by_key(is_write),
                WeakenFirst::Writes => whole.sort_by_key(|id| !is_write(id)),
            }
            for chunk in whole.chunks(chunk_size) {
                if self.work < WORK_MAX {
                    self.try_change(|inclusions| {
                        chunk.iter().for_each(|id| inclusions[*id] = weakened_inclusion(&history.operations()[*id]))
                    });
                }
            }
            chunk_size /= 2;
        }
    }

    /// The size of the contradiction: the number of operations and, to break ties, how many have a known outcome.
    fn size(&self) -> (usize, usize) {
        let count = |inclusion: Inclusion| self.inclusions.iter().filter(|other| **other == inclusion).count();
        (count(Inclusion::Complete) + count(Inclusion::Unknown), count(Inclusion::Complete))
    }

    /// Applies `change` to the inclusions, and keeps the result only if the operations still contradict each other.
    fn try_change(&mut self, change: impl FnOnce(&mut [Inclusion])) {
        let mut inclusions = self.inclusions.clone();
        change(&mut inclusions);
        leave_out_unseen(self.history, &mut inclusions);
        self.work +=
            inclusions.iter().filter(|inclusion| **inclusion != Inclusion::LeftOut).count() + inclusions.len() / 8;
        if inclusions != self.inclusions && is_illegal(&self.build(&inclusions).0) {
            self.inclusions = inclusions;
        }
    }

    /// The reduced history, and the numbers that its operations have in the original history.
    fn build(&self, inclusions: &[Inclusion]) -> (History, Vec<usize>) {
        let kept_ids: Vec<usize> = (0..inclusions.len()).filter(|id| inclusions[*id] != Inclusion::LeftOut).collect();
        let unknown = |id: &usize| inclusions[*id] == Inclusion::Unknown;
        (self.history.weakened(&kept_ids, &kept_ids.iter().map(unknown).collect::<Vec<_>>()), kept_ids)
    }

    /// Confirms the contradiction with the naive search, and describes it.
    fn finish(self, layer: Layer) -> Illegal {
        let (shrunk, operations) = self.build(&self.inclusions);
        let unknown_count = self.inclusions.iter().filter(|inclusion| **inclusion == Inclusion::Unknown).count();
        let conclusion = match naive::order_within(&shrunk, STATES_MAX) {
            Err(naive::OrderError::Illegal(_)) => "no order of these operations explains their replies",
            Err(naive::OrderError::Undecided(_)) => {
                "no order of these operations explains their replies, according to the search alone"
            }
            Ok(order) => panic!("a search found no order, yet there is {order:?} of\n{shrunk}"),
        };
        let caveat = match unknown_count {
            0 => String::new(),
            _ => format!(", even if {unknown_count} of them took effect at any time after they began, or never"),
        };
        Illegal { operations, reason: format!("{conclusion}{caveat}, whatever the others do"), layer }
    }
}

fn is_illegal(history: &History) -> bool {
    matches!(blackbox::order(history, Method::Any, STEPS_MAX), Err(OrderError::Illegal(..)))
}
