//! The seeds that a report covers.

use iosdb_sim::internals::sweep::Shard;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The seeds of one shard from `start` up to, but excluding, `end`.
///
/// With M shards, the seeds of a sweep form rounds of M seeds, one for each shard. A span consists of whole rounds, so
/// that consecutive seeds of a shard give adjacent spans.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Span {
    shard: u64,
    start: u64,
    end: u64,
}

/// A set of seeds of one sweep. The spans are sorted, and do not overlap.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SeedSet(Vec<Span>);

impl SeedSet {
    /// The set of all seeds of a sweep that is not divided into shards.
    pub fn all(seeds: &Range<u64>) -> Self {
        Self(vec![Span { shard: 0, start: seeds.start, end: seeds.end }])
    }

    /// Adds `new_seeds`, which belong to `shard` of the sweep of `seeds` and are not in the set yet.
    pub fn insert(&mut self, new_seeds: &[u64], shard: Shard, seeds: &Range<u64>) {
        for seed in new_seeds {
            let start = seed - shard.index;
            self.0.push(Span { shard: shard.index, start, end: start.saturating_add(shard.of).min(seeds.end) });
        }
        self.join_adjacent_spans();
    }

    /// Adds the seeds of other shards.
    pub fn extend(&mut self, other: &SeedSet) {
        self.0.extend(&other.0);
        self.join_adjacent_spans();
    }

    fn join_adjacent_spans(&mut self) {
        self.0.sort_unstable();
        self.0.dedup_by(|next, previous| {
            let is_adjacent = previous.shard == next.shard && previous.end == next.start;
            if is_adjacent {
                previous.end = next.end;
            }
            is_adjacent
        });
    }

    /// The ranges in which the set lacks the seeds of `shard`. `Shard::count` and `Shard::seed` apply to each.
    pub fn gaps(&self, shard: Shard, seeds: &Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut start = seeds.start;
        for span in self.0.iter().filter(|span| span.shard == shard.index) {
            gaps.push(start..span.start);
            start = span.end;
        }
        gaps.push(start..seeds.end);
        gaps.retain(|gap| shard.count(gap) > 0);
        gaps
    }

    /// The number of seeds in a set that was read from a file. `None` if the set is malformed, or has seeds outside the
    /// shards `indexes` of `total`.
    pub fn checked_len(&self, indexes: &[u64], total: u64, seeds: &Range<u64>) -> Option<u64> {
        let is_boundary = |seed: u64| seeds.contains(&seed) && (seed - seeds.start).is_multiple_of(total);
        let is_valid = |span: &Span| {
            indexes.contains(&span.shard)
                && span.start < span.end
                && is_boundary(span.start)
                && (is_boundary(span.end) || span.end == seeds.end)
        };
        let is_sorted = self.0.windows(2).all(|pair| (pair[0].shard, pair[0].end) <= (pair[1].shard, pair[1].start));
        if !is_sorted || !self.0.iter().all(is_valid) {
            return None;
        }
        Some(self.0.iter().map(|span| Shard { index: span.shard, of: total }.count(&(span.start..span.end))).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_exactly_the_seeds_that_were_not_inserted() {
        let cases = [(3..20, Shard { index: 2, of: 3 }), (0..6, Shard::ALL_SEEDS)];
        let at_the_end = (u64::MAX - 9..u64::MAX, Shard { index: 0, of: 4 });
        for (seeds, shard) in cases.into_iter().chain([at_the_end]) {
            let list = |range: &Range<u64>| -> Vec<u64> {
                (0..shard.count(range)).map(|position| shard.seed(range, position)).collect()
            };
            let all = list(&seeds);
            for subset in 0..1 << all.len() {
                let is_inserted = |seed: &u64| subset >> all.binary_search(seed).unwrap() & 1 == 1;
                let (inserted, missing): (Vec<u64>, Vec<u64>) = all.iter().copied().partition(is_inserted);
                let mut set = SeedSet::default();
                inserted.iter().rev().for_each(|seed| set.insert(&[*seed], shard, &seeds));
                assert_eq!(set.gaps(shard, &seeds).iter().flat_map(list).collect::<Vec<_>>(), missing);
                assert_eq!(set.checked_len(&[shard.index], shard.of, &seeds), Some(inserted.len() as u64));
                assert!(!missing.is_empty() || set.0.len() == 1, "{set:?}");
            }
        }
    }

    #[test]
    fn a_malformed_set_has_no_length() {
        let len = |spans: &[(u64, u64, u64)]| {
            let spans = spans.iter().map(|&(shard, start, end)| Span { shard, start, end });
            SeedSet(spans.collect()).checked_len(&[0], 2, &(10..21))
        };
        assert_eq!(len(&[(0, 10, 14), (0, 16, 21)]), Some(5));
        for spans in [&[(1, 10, 14)][..], &[(0, 8, 14)], &[(0, 11, 14)], &[(0, 14, 12)], &[(0, 10, 14), (0, 12, 16)]] {
            assert_eq!(len(spans), None, "{spans:?}");
        }
    }
}
