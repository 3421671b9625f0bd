//! The abstract state of a cluster: the protocol state without member ids, exact numbers and times. The guided
//! generation of scenarios uses the abstract state to recognise new situations.
//!
//! A member's *standing* says whether the member is running, which view it leads, which view it has promised, and in
//! which view it last accepted a batch at the first unchosen index. Each view is reduced to its *rank*: the number of
//! higher views among all current promises.
//!
//! A *step* is an event that a member reports about itself. An abstract state has three parts: the kind of step, the
//! standing of the member that takes the step, and the standings of the other members, whose order is ignored. So a run
//! reaches a new state when a deposed leader still runs, or when a batch is accepted in two views and chosen in none.
//! The tenth request at a healthy leader reaches no new state. The abstraction is coarse on purpose: if nearly every
//! state were new, novelty could not guide the search.

use super::{World, plan::ProtocolEvent, process::Process};
use crate::{choice::mix, oracles::ghost::Ghost};
use iosdb_core::View;

/// Ranks are capped at this value. The highest view has rank 0.
const RANK_MAX: u64 = 2;
/// Stands for the absence of a rank.
const NO_RANK: u64 = RANK_MAX + 1;

impl World {
    /// A hash of the abstract state just before `event`. Returns `None` if the event is not a step. Messages, outputs
    /// and disk operations do not count as steps, because they are too frequent.
    pub(super) fn abstract_state(&self, event: &ProtocolEvent) -> Option<u64> {
        if !event.kind.is_trace_event() {
            return None;
        }
        let ghost = self.ghost.as_ref()?;
        let mut promises: Vec<View> = self.processes.iter().map(|process| ghost.promised(process.id)).collect();
        promises.sort_unstable();
        promises.dedup();
        let (stepping, mut others): (Vec<_>, Vec<_>) = self
            .processes
            .iter()
            .map(|process| (process.id == event.node, standing(process, ghost, &promises)))
            .partition(|(is_stepping, _)| *is_stepping);
        others.sort_unstable();
        let step = mix(u64::from(event.kind.position()));
        let standings = stepping.into_iter().chain(others).map(|(_, standing)| standing);
        Some(standings.fold(step, |state, standing| mix(state.rotate_left(5) ^ standing)))
    }
}

/// A member's standing as a small number. `promises` are the distinct views that any member has promised, ascending.
fn standing(process: &Process, ghost: &Ghost, promises: &[View]) -> u64 {
    let rank = |view: View| {
        let higher = promises.iter().rev().take_while(|other| **other > view).count() as u64;
        higher.min(RANK_MAX)
    };
    let run_state = match &process.node {
        None => 0,
        Some(_) if process.paused => 1,
        Some(_) if !process.is_running() => 2,
        Some(_) => 3,
    };
    let accepted = ghost.last_accepted_view(process.id, ghost.chosen_prefix().next());
    let parts =
        [process.leading.map_or(NO_RANK, rank), rank(ghost.promised(process.id)), accepted.map_or(NO_RANK, rank)];
    parts.into_iter().fold(run_state, |bits, part| bits << 2 | part)
}
