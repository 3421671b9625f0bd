//! Builds a candidate for a linearization order. It takes the order in which the cluster executed its log, and inserts
//! the reads that bypassed the log.
//!
//! A read reports the revision that it saw, so it belongs after the request that created this revision and before the
//! next change. The operations between two changes all see the same state. Their order only has to respect real time,
//! so they are sorted by start time. A stale read is treated as starting before everything else.

use super::Replay;
use crate::history::{History, Outcome};

/// Inserts each finished operation that is not in `executed` at the position that its revision implies. No other
/// order is tried; [`super::certify`] decides whether the result is valid.
pub fn order(history: &History, executed: &[usize]) -> Vec<usize> {
    let operations = history.operations();
    let mut reads = unlogged_reads(history, executed).into_iter().peekable();
    let mut replay = Replay::new(history);
    let mut order = Vec::with_capacity(operations.len());
    // The index in `order` of the first operation after the latest change.
    let mut group_start = 0;
    let by_begin = |id: &usize| operations[*id].earliest();
    for &id in executed {
        let old_revision = replay.store.revision();
        // A wrong result can be ignored here, because `certify` checks the whole order later and reports it.
        let _ = replay.step(id);
        if replay.store.revision() != old_revision {
            order.extend(
                std::iter::from_fn(|| reads.next_if(|(revision, _)| *revision <= old_revision)).map(|(_, id)| id),
            );
            order[group_start..].sort_by_key(by_begin);
            group_start = order.len() + 1;
        }
        order.push(id);
    }
    order.extend(reads.map(|(_, id)| id));
    order[group_start..].sort_by_key(by_begin);
    order
}

/// The completed operations that did not go through the log, as sorted pairs of (observed revision, operation).
fn unlogged_reads(history: &History, executed: &[usize]) -> Vec<(u64, usize)> {
    let mut logged = vec![false; history.operations().len()];
    executed.iter().for_each(|id| logged[*id] = true);
    let reads = history.operations().iter().enumerate().filter_map(|(id, operation)| match operation.outcome {
        Outcome::Done { revision, .. } if !logged[id] => Some((revision.unwrap_or(0), id)),
        _ => None,
    });
    let mut reads: Vec<_> = reads.collect();
    reads.sort_unstable();
    reads
}
