//! Some clients, such as those that use locks, are not recorded in a history. This module removes the effects of their
//! changes from the recorded outcomes.

use super::{Answer, Metadata, Outcome};

/// The changes that a history leaves out. They still affect the revisions and key counts in recorded outcomes, so those
/// numbers must be corrected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeftOut {
    /// The revisions of these changes in ascending order, each with the number of left-out keys that exist at that
    /// revision.
    revisions: Vec<(u64, u64)>,
    /// The number of changes before the history began.
    earlier: u64,
}

impl LeftOut {
    /// Leaves out the first `earlier` changes, after which the store must be empty.
    pub fn first(earlier: u64) -> Self {
        Self { revisions: Vec::new(), earlier }
    }

    /// Records a change to a key: whether it existed before, and whether it exists now. Revisions must not decrease.
    pub fn add(&mut self, revision: u64, existed: bool, exists: bool) {
        let keys_before = self.revisions.last().map_or(0, |(_, keys)| *keys);
        let keys = keys_before + u64::from(exists) - u64::from(existed);
        match self.revisions.last_mut().filter(|(last, _)| *last == revision) {
            Some(last) => last.1 = keys,
            None => self.revisions.push((revision, keys)),
        }
    }

    /// The number of left-out revisions up to and including `revision`.
    fn count_up_to(&self, revision: u64) -> usize {
        self.revisions.partition_point(|(other, _)| *other <= revision)
    }

    /// Rewrites an outcome to what it would have been without the left-out changes.
    pub fn remove_from(&self, outcome: &mut Outcome) {
        let Outcome::Done { revision: Some(revision), answers } = outcome else { return };
        let renumber = |revision: &mut u64| *revision -= self.earlier + self.count_up_to(*revision) as u64;
        let renumber_metadata = |metadata: &mut Metadata| {
            renumber(&mut metadata.created);
            renumber(&mut metadata.modified);
        };
        for answer in answers {
            match answer {
                Answer::Value { metadata, .. } => metadata.iter_mut().for_each(renumber_metadata),
                Answer::List { pairs, .. } => {
                    pairs.iter_mut().filter_map(|(.., metadata)| metadata.as_mut()).for_each(renumber_metadata);
                }
                Answer::Exists { modified, .. }
                | Answer::Written { modified }
                | Answer::Swapped { modified }
                | Answer::NotSwapped { modified } => modified.iter_mut().for_each(renumber),
                Answer::Count(count) => {
                    *count -= self.count_up_to(*revision).checked_sub(1).map_or(0, |last| self.revisions[last].1);
                }
                Answer::Missing | Answer::Omitted | Answer::Deleted { .. } | Answer::Error(_) | Answer::Unrecorded => {}
            }
        }
        renumber(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn left_out_changes_are_removed_from_revisions_and_counts() {
        let mut left_out = LeftOut::default();
        // Two keys are created at revision 2, and one is deleted at 4.
        left_out.add(2, false, true);
        left_out.add(2, false, true);
        left_out.add(4, true, false);
        let mut corrected = |revision| {
            let answers = vec![Answer::Count(5), Answer::Written { modified: Some(revision) }];
            let mut outcome = Outcome::Done { revision: Some(revision), answers };
            left_out.remove_from(&mut outcome);
            let Outcome::Done { revision, answers } = outcome else { panic!("{outcome:?}") };
            let [Answer::Count(count), Answer::Written { modified }] = answers[..] else { panic!("{answers:?}") };
            assert_eq!(revision, modified);
            (revision.unwrap(), count)
        };
        assert_eq!([1, 3, 5].map(&mut corrected), [(1, 5), (2, 3), (3, 4)]);
    }
}
