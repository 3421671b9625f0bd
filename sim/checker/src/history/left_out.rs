//! Some clients, such as those that use locks, are not recorded in a history. This module removes the effects of their
//! changes from the recorded outcomes.

use super::{CommandReply, Metadata, Outcome};

/// The changes that a history leaves out. They still affect the revisions and key counts in recorded outcomes, so those
/// numbers must be corrected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeftOutChanges {
    /// The number of changes before the history began.
    earlier: u64,
    /// The left-out revisions, in ascending order.
    runs: Vec<Run>,
    /// Pairs of a revision and the number of left-out keys that exist from that revision on.
    key_counts: Vec<(u64, u64)>,
}

/// Consecutive left-out revisions. One request can skip billions of them.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Run {
    first: u64,
    length: u64,
    /// The number of left-out revisions before this run.
    preceding: u64,
}

impl LeftOutChanges {
    /// Leaves out the first `earlier` changes, after which the store must be empty.
    pub fn first(earlier: u64) -> Self {
        Self { earlier, ..Self::default() }
    }

    /// Records a change to a key: whether it existed before, and whether it exists now. Revisions must not decrease.
    pub fn add(&mut self, revision: u64, existed: bool, exists: bool) {
        if self.runs.last().is_none_or(|run| run.first != revision) {
            self.add_revisions(revision, 1);
        }
        self.add_key(revision, existed, exists);
    }

    /// Leaves out `length` revisions from `first` on, without a change to any key.
    pub fn add_revisions(&mut self, first: u64, length: u64) {
        let preceding = self.runs.last().map_or(0, |run| run.preceding + run.length);
        self.runs.push(Run { first, length, preceding });
    }

    /// Like [`LeftOutChanges::add`], but for a revision that stays in the history because it also changes recorded
    /// keys.
    pub fn add_key(&mut self, revision: u64, existed: bool, exists: bool) {
        self.key_counts.push((revision, self.keys_at(revision) + u64::from(exists) - u64::from(existed)));
    }

    fn keys_at(&self, revision: u64) -> u64 {
        let count = self.key_counts.partition_point(|(other, _)| *other <= revision);
        self.key_counts[..count].last().map_or(0, |(_, keys)| *keys)
    }

    /// The number of left-out revisions up to and including `revision`.
    fn count_up_to(&self, revision: u64) -> u64 {
        let begun = &self.runs[..self.runs.partition_point(|run| run.first <= revision)];
        begun.last().map_or(0, |run| run.preceding + run.length.min(revision - run.first + 1))
    }

    /// Rewrites an outcome to what it would have been without the left-out changes.
    pub fn remove_from(&self, outcome: &mut Outcome) {
        let Outcome::Done { revision: Some(revision), answers: replies } = outcome else { return };
        let renumber = |revision: &mut u64| *revision -= self.earlier + self.count_up_to(*revision);
        let renumber_metadata = |metadata: &mut Metadata| {
            renumber(&mut metadata.created);
            renumber(&mut metadata.modified);
        };
        for reply in replies {
            match reply {
                CommandReply::Value { metadata, .. } => metadata.iter_mut().for_each(renumber_metadata),
                CommandReply::List { pairs, .. } => {
                    pairs.iter_mut().filter_map(|(.., metadata)| metadata.as_mut()).for_each(renumber_metadata);
                }
                CommandReply::Exists { modified, .. }
                | CommandReply::Written { modified }
                | CommandReply::Swapped { modified }
                | CommandReply::NotSwapped { modified } => modified.iter_mut().for_each(renumber),
                CommandReply::Count(count) => *count -= self.keys_at(*revision),
                CommandReply::Missing
                | CommandReply::Omitted
                | CommandReply::Deleted { .. }
                | CommandReply::Error(_)
                | CommandReply::Unrecorded => {}
            }
        }
        renumber(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_of_skipped_revisions_is_left_out() {
        let mut left_out = LeftOutChanges::default();
        left_out.add(2, false, true);
        left_out.add_revisions(5, 1 << 31);
        assert_eq!([1, 4, 5, 6, u64::MAX].map(|revision| left_out.count_up_to(revision)), [0, 1, 2, 3, (1 << 31) + 1]);
    }

    #[test]
    fn left_out_changes_are_removed_from_revisions_and_counts() {
        let mut left_out = LeftOutChanges::default();
        // Two keys are created at revision 2, and one is deleted at 4.
        left_out.add(2, false, true);
        left_out.add(2, false, true);
        left_out.add(4, true, false);
        let mut corrected = |revision| {
            let replies = vec![CommandReply::Count(5), CommandReply::Written { modified: Some(revision) }];
            let mut outcome = Outcome::Done { revision: Some(revision), answers: replies };
            left_out.remove_from(&mut outcome);
            let Outcome::Done { revision, answers: replies } = outcome else { panic!("{outcome:?}") };
            let [CommandReply::Count(count), CommandReply::Written { modified }] = replies[..] else {
                panic!("{replies:?}")
            };
            assert_eq!(revision, modified);
            (revision.unwrap(), count)
        };
        assert_eq!([1, 3, 5].map(&mut corrected), [(1, 5), (2, 3), (3, 4)]);
    }
}
