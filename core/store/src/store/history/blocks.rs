//! An index that finds the changes for a watch without visiting the changes of other keys.
//!
//! The history is divided into aligned blocks of three sizes. A block is *sorted* once reads have scanned it so often
//! that sorting costs no more than those scans did. From then on, a binary search finds the changes for any interval of
//! keys. So the index costs writes nothing, and a single reader very little. Blocks ignore the boundaries of revisions,
//! so they serve one large revision as well as many small ones.
//!
//! The index is a cache, and not a part of the replicated state.

use super::{Change, History, Position};
use crate::{Watch, WorkLimits};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use iosdb_core::work::{self, Meter, Work};

/// A block with more matches is searched in smaller blocks, because the reader may accept only a few events.
const MATCHES_MAX: usize = 64;

/// The blocks that reads have scanned, by their first position and the base-2 logarithm of their size.
pub(super) type Blocks = BTreeMap<(u64, u32), Block>;

#[derive(Clone, Debug)]
pub(super) enum Block {
    Unsorted {
        scan_count: u32,
    },
    /// The offsets of the writes and those of the deletions, each in the order of their keys.
    Sorted([Box<[u16]>; 2]),
    /// The keys are so long that sorting them would hold up other work.
    TooCostly,
}

/// The positions that a watch must visit, in order. They include all of its events. They also include the start of each
/// block, so that the reader can stop between two searches.
pub(in crate::store) struct Candidates<'w> {
    watch: &'w Watch<'w>,
    /// The base-2 logarithms of the block sizes, in descending order.
    levels: [u32; 3],
    sort_work_max: Work,
    /// The remaining matches in the last block, in descending order.
    matches: Vec<Position>,
    /// Where to continue after `matches`.
    position: u64,
}

impl<'w> Candidates<'w> {
    pub fn new(watch: &'w Watch<'w>, Position(position): Position, limits: &WorkLimits) -> Self {
        // The sizes are derived from a limit that the simulator lowers, so that it exercises the index too. By default
        // they are 16384, 1024 and 64.
        let top = limits.scanned_changes.clamp(4, u16::MAX.into()).ilog2() + 1;
        let levels = [top, top * 5 / 7, top * 3 / 7];
        Self { watch, levels, sort_work_max: limits.request_work / 4, matches: Vec::new(), position }
    }

    pub fn next(&mut self, history: &mut History, meter: &Meter) -> Option<Position> {
        if let Some(position) = self.matches.pop() {
            return Some(position);
        }
        let start = self.position;
        let end = history.end;
        self.position += 1;
        for level in
            self.levels.into_iter().filter(|level| start.trailing_zeros() >= *level && start + (1 << level) <= end)
        {
            history.record_block_scan(start, level, self.sort_work_max, meter);
            if let Some(matches) = history.search_block(start, level, self.watch, meter) {
                self.matches = matches;
                self.position = start + (1 << level);
                break;
            }
        }
        (start < end).then_some(Position(start))
    }
}

impl Change {
    /// The work of comparing the key with another one.
    pub fn comparing_work(&self) -> Work {
        work::SKIP + work::cost_of_comparing(self.key.as_slice().len())
    }
}

impl History {
    /// Counts a scan of a block, and sorts the block if that has become worthwhile. A sort costs about `level` scans.
    fn record_block_scan(&mut self, start: u64, level: u32, work_max: Work, meter: &Meter) {
        meter.charge(work::VISIT);
        match self.blocks.entry((start, level)).or_insert(Block::Unsorted { scan_count: 0 }) {
            Block::Unsorted { scan_count } if *scan_count < level => *scan_count += 1,
            Block::Unsorted { .. } => {
                let block = self.sort_block(start, level, work_max, meter);
                self.blocks.insert((start, level), block);
            }
            Block::Sorted(_) | Block::TooCostly => {}
        }
    }

    fn sort_block(&self, start: u64, level: u32, work_max: Work, meter: &Meter) -> Block {
        let changes = || self.range(Position(start)..Position(start + (1 << level))).map(|(_, change)| change);
        let work = Work::from(level) * changes().map(Change::comparing_work).sum::<Work>();
        if work > work_max {
            return Block::TooCostly;
        }
        meter.charge(work);
        Block::Sorted([false, true].map(|is_deletion| {
            let of_kind = changes().zip(0..=u16::MAX).filter(|(change, _)| change.is_deletion == is_deletion);
            let mut keys: Vec<_> = of_kind.map(|(change, offset)| (&change.key, offset)).collect();
            keys.sort_unstable();
            keys.iter().map(|(_, offset)| *offset).collect()
        }))
    }

    /// The positions of a watch's events after the start of a block, in descending order. `None` if the block is not
    /// sorted, or has too many of them.
    fn search_block(&self, start: u64, level: u32, watch: &Watch<'_>, meter: &Meter) -> Option<Vec<Position>> {
        let Block::Sorted([writes, deletions]) = &self.blocks[&(start, level)] else { return None };
        let position = |offset: &u16| Position(start + u64::from(*offset));
        let key = |offset: &u16| {
            let change = self.in_memory(position(offset)).expect("the block is in memory");
            meter.charge(change.comparing_work());
            change.key.as_slice()
        };
        let mut matches = Vec::new();
        for (offsets, _) in
            [(writes, watch.no_puts), (deletions, watch.no_deletes)].iter().filter(|(_, is_left_out)| !is_left_out)
        {
            let rest = &offsets[offsets.partition_point(|offset| key(offset) < watch.keys.first())..];
            let found = rest.iter().take_while(|offset| watch.keys.contains(key(offset)));
            matches.extend(found.filter(|offset| **offset > 0).take(MATCHES_MAX + 1).map(position));
        }
        matches.sort_unstable_by(|left, right| right.cmp(left));
        (matches.len() <= MATCHES_MAX).then_some(matches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Keys, store::key::Key};
    use iosdb_core::Revision;

    #[test]
    fn a_block_with_many_matches_is_left_to_smaller_blocks() {
        let found = |matches: usize| {
            let mut history = History::default();
            let meter = Meter::default();
            for offset in 0..128 {
                let key = Key::new(if (1..=matches).contains(&offset) { b"a" } else { b"b" });
                history.push(Revision(1), key, None, false, Default::default());
            }
            (0..8).for_each(|_| history.record_block_scan(0, 7, Work::MAX, &meter));
            history.search_block(0, 7, &Watch::new(Keys::One(b"a")), &meter).map(|positions| positions.len())
        };
        assert_eq!([MATCHES_MAX, MATCHES_MAX + 1].map(found), [Some(MATCHES_MAX), None]);
    }
}
