//! The remedy for a member that waits because its data directory is a copy.

use super::{LastResort, Remedy, Step, observations::Subject};

/// Accepting the copy gives up the writes that only the missing voters have, and is useless without a quorum.
pub(super) fn copied_directory(subject: &Subject<'_>) -> Remedy {
    let copy = subject.report.copy.clone().unwrap_or_default();
    let step =
        if copy.missing.is_empty() && !copy.ahead.is_empty() { Step::ReplaceOldCopies } else { Step::ConfirmCopy };
    if copy.can_accept {
        step.or_else(LastResort::AcceptCopy { has_missing_voters: !copy.missing.is_empty() })
    } else {
        step.into()
    }
}
