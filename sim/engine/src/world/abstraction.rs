//! The abstract state of a cluster: the protocol state without names, numbers and times. Guided generation uses it to
//! recognise new situations.
//!
//! A member's *position* says whether the member is running, which view it leads, which view it has promised, and in
//! which view it last accepted a batch at the first unchosen index. Each view is reduced to its *rank*: the number of
//! higher views among all current promises.
//!
//! Two moments have the same abstract state if a member in the same position takes the same kind of step, and the other
//! members have the same positions, in any order. So a deposed leader that still runs is a new state, and so is a batch
//! accepted in two views and chosen in none. The tenth request at a healthy leader is not a new state. The abstraction
//! is coarse on purpose: if nearly every state were new, novelty could not guide the search.

use super::{World, plan::ProtocolEvent, process::Process};
use crate::{choice::mix, ghost::Ghost};
use iosdb_core::View;

/// Ranks are capped at this value. The highest view has rank 0.
const LAST_RANK: u64 = 2;
/// Stands for the absence of a rank.
const NONE: u64 = LAST_RANK + 1;

impl World {
    /// A hash of the state in which a member is about to take a step. `None` for messages, which are too frequent.
    pub(super) fn abstract_state(&self, event: &ProtocolEvent) -> Option<u64> {
        if !event.kind.is_step() {
            return None;
        }
        let ghost = self.ghost.as_ref()?;
        let mut promises: Vec<View> = self.processes.iter().map(|process| ghost.promised(process.id)).collect();
        promises.sort_unstable();
        promises.dedup();
        let (stepping, mut others): (Vec<_>, Vec<_>) = self
            .processes
            .iter()
            .map(|process| (process.id == event.node, position(process, ghost, &promises)))
            .partition(|(is_stepping, _)| *is_stepping);
        others.sort_unstable();
        let step = mix(u64::from(event.kind.position()));
        let positions = stepping.into_iter().chain(others).map(|(_, position)| position);
        Some(positions.fold(step, |state, position| mix(state.rotate_left(5) ^ position)))
    }
}

/// A member's position as a small number. `promises` are the distinct views that any member has promised, ascending.
fn position(process: &Process, ghost: &Ghost, promises: &[View]) -> u64 {
    let rank = |view: View| {
        let higher = promises.iter().rev().take_while(|other| **other > view).count() as u64;
        higher.min(LAST_RANK)
    };
    let run_state = match &process.node {
        None => 0,
        Some(_) if process.paused => 1,
        Some(_) if !process.is_running() => 2,
        Some(_) => 3,
    };
    let accepted = ghost.last_accepted_view(process.id, ghost.chosen_prefix().next());
    let parts = [process.leading.map_or(NONE, rank), rank(ghost.promised(process.id)), accepted.map_or(NONE, rank)];
    parts.into_iter().fold(run_state, |position, part| position << 2 | part)
}
