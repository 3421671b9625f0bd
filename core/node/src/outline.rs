//! The outline of a log: a short summary by which two logs can be compared after their entries are compacted.
//!
//! A log consists of *runs*. A run is a sequence of batches that one leader has timestamped in one view, a sequence of
//! no-ops, or a single entry of another kind. The outline lists the index and the digest of the first batch of each
//! recent run. A leader proposes one batch for each index, and timestamps batches only once it knows the whole log
//! before them. So two logs that share the beginning of a run are equal for as long as both stay in that run, and a
//! fork begins a run in at least one of them.
//!
//! The outline depends only on the committed batches. So logs without a fork never have contradicting outlines.

use crate::{
    batch::Batch,
    ids::{Digest, Index, View},
};
use alloc::collections::VecDeque;
use serde::{Deserialize, Serialize};

/// An election adds one to three runs, so a member can be compared after it has missed about a hundred elections.
const RUNS_MAX: usize = 256;

/// The recent runs of a committed log. It may omit any number of the oldest runs, but no later one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Outline {
    /// The index and the digest of the first batch of each run, in ascending order.
    runs: VecDeque<(Index, Digest)>,
    /// The last index that was observed, and the kind of its run.
    last: Option<(Index, RunKind)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum RunKind {
    Timestamped(View),
    NoOps,
    Single,
}

/// The result of comparing two committed logs, up to the end of the shorter one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogComparison {
    /// One log is a prefix of the other.
    Consistent,
    /// The logs have different batches at some index.
    Forked,
    /// Too little is known about one of the logs.
    Unknown,
}

impl Outline {
    /// Extends the log by the committed batch at `index`.
    #[inline]
    pub fn observe(&mut self, index: Index, batch: &Batch) {
        let kind = match batch.timestamp() {
            Some(timestamp) => RunKind::Timestamped(timestamp.view),
            None if batch.is_noop() => RunKind::NoOps,
            None => RunKind::Single,
        };
        let previous = self.last.replace((index, kind)).filter(|(last, _)| last.next() == index);
        if previous.is_none() {
            self.runs.clear();
        }
        // Without the previous batch, it is unknown whether this one continues a run.
        if kind == RunKind::Single || previous.is_some_and(|(_, previous_kind)| previous_kind != kind) {
            if self.runs.len() == RUNS_MAX {
                self.runs.pop_front();
            }
            self.runs.push_back((index, batch.digest()));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// Whether this can be the outline of a log that ends at `index`.
    pub fn is_valid_at(&self, index: Index) -> bool {
        self.last.is_some_and(|(last, _)| last == index)
            && self.runs.len() <= RUNS_MAX
            && self.runs.iter().is_sorted_by(|(first, _), (second, _)| first < second)
            && self.runs.back().is_none_or(|(first, _)| *first <= index)
    }

    pub(crate) fn compare(&self, other: &Self) -> LogComparison {
        let (Some((own_first, own_last)), Some((other_first, other_last))) = (self.range(), other.range()) else {
            return LogComparison::Unknown;
        };
        let shared = own_first.max(other_first)..=own_last.min(other_last);
        let is_shared = |(index, _): &&(Index, Digest)| shared.contains(index);
        if shared.is_empty() {
            LogComparison::Unknown
        } else if self.runs.iter().filter(is_shared).eq(other.runs.iter().filter(is_shared)) {
            LogComparison::Consistent
        } else {
            LogComparison::Forked
        }
    }

    /// The first and the last index that the listed runs cover.
    fn range(&self) -> Option<(Index, Index)> {
        Some((self.runs.front()?.0, self.last?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::{LogComparison::*, *};
    use crate::{
        batch::{BatchBuilder, Timestamp},
        ids::NodeId,
        time::Time,
    };
    use alloc::{format, string::String};

    /// The outline of a log with one character for each batch: `!` is a start entry, `.` a no-op, a digit a tick of the
    /// view with that round, and `?` a batch that is not observed.
    fn outline(log: &str) -> Outline {
        let mut outline = Outline::default();
        for (index, symbol) in (1..).zip(log.chars()) {
            let batch = match symbol {
                '?' => continue,
                '!' => Batch::start_of_new_cluster(3),
                '.' => Batch::noop(),
                digit => {
                    let view = View { round: digit.to_digit(10).unwrap().into(), node: NodeId(0) };
                    BatchBuilder::default().finish(Timestamp { view, ..Timestamp::without_leader(Time(index)) })
                }
            };
            outline.observe(Index(index), &batch);
        }
        outline
    }

    #[test]
    fn logs_are_compared_where_both_outlines_are_complete() {
        for (first, second, expected) in [
            ("!111", "!11111..22", Consistent),
            ("!111..2", "!111..2", Consistent),
            ("!1111", "!111222", Forked),
            ("!112", "!11333", Forked),
            ("!11..22", "!11.222", Forked),
            ("!1122", "??11223", Forked),
            ("!11122", "??11223", Consistent),
            ("!111", "??11122", Unknown),
            ("!11?1", "!11112", Unknown),
            ("", "!111", Unknown),
        ] {
            assert_eq!(outline(first).compare(&outline(second)), expected, "{first} and {second}");
            assert_eq!(outline(second).compare(&outline(first)), expected, "{second} and {first}");
        }
    }

    #[test]
    fn only_recent_runs_are_kept() {
        let log = |pairs| format!("!{}", String::from("12").repeat(pairs));
        let long = outline(&log(RUNS_MAX));
        assert!(long.is_valid_at(Index(2 * RUNS_MAX as u64 + 1)));
        assert!(!long.is_valid_at(Index(2 * RUNS_MAX as u64)));
        assert_eq!(outline(&log(RUNS_MAX / 2)).compare(&long), Unknown);
        assert_eq!(outline(&log(RUNS_MAX / 2 + 1)).compare(&long), Consistent);
    }
}
