//! The argument of `--at`, `--from` and `--to`: a revision, a time or an age.

use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::output::notice,
};
use iosdb_backup::future;
use iosdb_client::{Executed, OperationResult, Store, StoreError};
use iosdb_core::{Revision, UnixTime, units};
use iosdb_net::clock::unix_ns;
use iosdb_operator::members;
use iosdb_store::{ExecutionError, Operation, archive::Until};
use std::{fmt, str::FromStr};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    Revision(Revision),
    Time(UnixTime),
    /// The time that an age means by this machine's clock. See [`count_ages_by_cluster`].
    Age(UnixTime),
}

impl Moment {
    fn parse(text: &str, now: UnixTime) -> Result<Self, String> {
        if let Ok(revision) = text.parse() {
            Ok(Moment::Revision(Revision(revision)))
        } else if let Ok(age) = units::duration(text) {
            Ok(Moment::Age(now - age))
        } else {
            let explain = |error| format!("expected a revision such as 17, an age such as 10m, or a time; {error}");
            text.parse().map(Moment::Time).map_err(explain)
        }
    }

    /// The revision of the state at this moment.
    pub fn revision(self, store: &Store) -> Result<Revision, CommandError> {
        let time = match self {
            Moment::Revision(revision) => return Ok(revision),
            Moment::Time(time) | Moment::Age(time) => time,
        };
        let ((revision, current), future) = (search(store, time)?, future());
        // If the next change after `revision` has a timestamp in the future, a clock was wrong. That change may really
        // be older than the requested moment, so `revision` cannot be trusted.
        if revision < current && time < future && search(store, future)?.0 == revision {
            let why = format!(
                "not done: the changes after revision {revision} have timestamps in the future; give a revision \
                 instead of a time, and see `ios doctor`"
            );
            return Err(CommandError::new(Exit::NotDone, why));
        }
        Ok(revision)
    }

    /// Where a list of changes begins: with the given revision, or with the first one after the given time.
    pub fn first_change(self, store: &Store) -> Result<Revision, CommandError> {
        match self {
            Moment::Revision(revision) => Ok(revision),
            Moment::Time(_) | Moment::Age(_) => self.revision(store).map(Revision::next),
        }
    }
}

impl From<Moment> for Until {
    fn from(moment: Moment) -> Self {
        match moment {
            Moment::Revision(revision) => Until::Revision(revision),
            Moment::Time(time) | Moment::Age(time) => Until::Time(time),
        }
    }
}

/// Asks the cluster for the revision at `time`. Returns that revision and the current revision.
fn search(store: &Store, time: UnixTime) -> Result<(Revision, Revision), CommandError> {
    match store.execute(Operation::RevisionAt { time }) {
        Ok(Executed { revision, result: OperationResult::Number(found) }) => {
            Ok((Revision(found.cast_unsigned()), revision))
        }
        Ok(_) => Err(StoreError::UnexpectedReply.into()),
        Err(error @ StoreError::Refused(ExecutionError::TimeTooOld(oldest))) if oldest.is_known() => {
            let advice = "To reach older states, use --archive with get, export, history or revert";
            Err(CommandError::new(Exit::NotDone, format!("{error}\n{advice}")))
        }
        Err(error) => Err(error.into()),
    }
}

/// How many milliseconds the cluster's time is ahead of this machine's clock; zero if the two agree.
pub fn clock_error(global: &Global) -> Result<i64, CommandError> {
    let Some(theirs) = members::time_of_day(&global.cluster())? else {
        notice("warning: no member tells its time, so ages rely on this machine's clock");
        return Ok(0);
    };
    let ours = UnixTime::from_nanos(unix_ns());
    let agree = theirs.since(ours).max(ours.since(theirs)) <= UnixTime::TOLERANCE;
    Ok(if agree { 0 } else { theirs.0.wrapping_sub(ours.0).cast_signed() })
}

/// Makes ages independent of this machine's clock.
pub fn count_ages_by_cluster(global: &Global, moments: [Option<&mut Moment>; 2]) -> Result<(), CommandError> {
    for moment in moments.into_iter().flatten() {
        if let Moment::Age(time) = *moment {
            *moment = Moment::Time(time.shifted(clock_error(global)?));
        }
    }
    Ok(())
}

/// The revision of an option such as `--at`, if it is given.
pub fn resolve(at: Option<Moment>, store: &Store) -> Result<Option<Revision>, CommandError> {
    at.map(|moment| moment.revision(store)).transpose()
}

/// An age is subtracted from the current time on this machine.
impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, UnixTime::from_nanos(unix_ns()))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Revision(revision) => revision.fmt(f),
            Moment::Time(time) | Moment::Age(time) => time.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_is_a_revision_and_a_number_with_a_unit_is_an_age() {
        let parse = |text| Moment::parse(text, "2026-12-28T12:00Z".parse().unwrap());
        assert_eq!(parse("90"), Ok(Moment::Revision(Revision(90))));
        for text in ["90m", "1h30m", "2026-12-28T11:30+01:00"] {
            assert_eq!(parse(text).unwrap().to_string(), "2026-12-28T10:30:00.000Z");
        }
        for text in ["", "-5", "1.5", "10:30", "2026-12-28T10:30", "yesterday"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
