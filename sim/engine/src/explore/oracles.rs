//! The oracles of the state-space search. They check a single state, not the path that led to it. That is enough,
//! because a state also records every batch that each member has ever accepted.

use super::member::{ExploredMember, Finding};
use crate::oracle::Oracle;
use iosdb_core::{Digest, Index, NodeId, NodeSet, QuorumSystem, View};
use std::collections::BTreeMap;

/// Returns the first violated property, if any. `quorums` holds the quorum system of each epoch.
pub fn first_violation(members: &[&ExploredMember], quorums: &[QuorumSystem]) -> Option<Finding> {
    if let Some(finding) = members.iter().find_map(|member| member.finding.clone()) {
        return Some(finding);
    }
    let mut acceptors: BTreeMap<(Index, View, Digest), NodeSet> = BTreeMap::new();
    for member in members {
        for accepted in &member.history.accepted {
            acceptors.entry(*accepted).or_default().insert(member.id());
        }
    }
    let mut chosen: BTreeMap<Index, (View, Digest)> = BTreeMap::new();
    for ((index, view, digest), nodes) in &acceptors {
        if !quorums[view.epoch().0 as usize].has_phase2_quorum(*nodes) {
            continue;
        }
        let (first_view, known_digest) = *chosen.entry(*index).or_insert((*view, *digest));
        if known_digest != *digest {
            let text = format!(
                "at index {index}, view {first_view} has chosen {known_digest}, but view {view} has chosen {digest}"
            );
            return Some((Oracle::Agreement, text));
        }
    }
    let committed = members.iter().flat_map(|member| member.history.committed.iter().map(|batch| (member.id(), batch)));
    let is_not_chosen =
        |index: &Index, digest: &Digest| chosen.get(index).is_none_or(|(_, chosen_digest)| chosen_digest != digest);
    let found = committed.into_iter().find(|(_, (index, digest))| is_not_chosen(index, digest));
    let finding = found.map(|(node, (index, digest))| {
        (Oracle::Commit, format!("{node} has committed {digest} at index {index}, but no quorum has accepted it"))
    });
    finding.or_else(|| different_states(members))
}

/// Looks for two members whose states differ after they have executed the same index.
fn different_states(members: &[&ExploredMember]) -> Option<Finding> {
    let mut states: BTreeMap<Index, (NodeId, u64)> = BTreeMap::new();
    for member in members {
        for (index, state) in &member.history.executed {
            let (first_node, first_state) = *states.entry(*index).or_insert((member.id(), *state));
            if first_state != *state {
                let node = member.id();
                let text = format!(
                    "after index {index}, {node} has state {state:016x}, but {first_node} has state {first_state:016x}"
                );
                return Some((Oracle::Application, text));
            }
        }
    }
    None
}
