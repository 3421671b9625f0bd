//! The argument of `--at`, `--from` and `--to`: a revision, a time or an age.

use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::output::print_notice,
};
use iosdb_admin::members;
use iosdb_backup::future_threshold;
use iosdb_client::{Executed, OperationResult, Store, StoreError};
use iosdb_core::{Revision, UnixTime, units};
use iosdb_net::clock::unix_ns;
use iosdb_store::{ExecutionError, Operation, archive::ReplayLimit};
use jiff::{SignedDuration, Timestamp, civil, tz::TimeZone};
use std::{fmt, str::FromStr};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PointInTime {
    Revision(Revision),
    Time(UnixTime),
    /// A time that was given without its date or its zone. See [`PointInTime::announce_assumptions`].
    Completed(UnixTime),
    /// A time that was given as an age, and computed with this machine's clock. See [`resolve_ages_by_cluster_clock`].
    Age(UnixTime),
}

impl PointInTime {
    fn parse(text: &str, now: UnixTime, zone: impl Fn() -> Result<TimeZone, String>) -> Result<Self, String> {
        if let Ok(revision) = text.parse() {
            Ok(PointInTime::Revision(Revision(revision)))
        } else if let Ok(age) = units::duration(text) {
            Ok(PointInTime::Age(now - age))
        } else if let Ok(time) = text.parse() {
            Ok(PointInTime::Time(time))
        } else if text == "now" {
            Ok(PointInTime::Age(now))
        } else {
            let time = parse_partial_time(text, to_timestamp(now).ok_or("this machine's clock is wrong")?, zone)?;
            Ok(PointInTime::Completed(UnixTime(time.as_millisecond().try_into().map_err(|_| "that is before 1970")?)))
        }
    }

    /// Tells the user which date and zone were assumed.
    pub fn announce_assumptions(self) {
        if let PointInTime::Completed(time) = self {
            let local = Some(format_local_time(time)).filter(|text| !text.ends_with('Z'));
            let local = local.map(|text| format!("{text} in this machine's time zone, which is "));
            print_notice(format_args!("the time means {}{time} (UTC)", local.unwrap_or_default()));
        }
    }

    /// The revision of the state at this point in time.
    pub fn revision(self, store: &Store) -> Result<Revision, CommandError> {
        let time = match self {
            PointInTime::Revision(revision) => return Ok(revision),
            PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) => time,
        };
        let (revision, current) = query_revision_at(store, time)?;
        let future = future_threshold();
        // If the next change after `revision` has a timestamp in the future, a clock was wrong. That change may really
        // be older than the requested time, so `revision` cannot be trusted.
        if revision < current && time < future && query_revision_at(store, future)?.0 == revision {
            let message = format!(
                "not done: the changes after revision {revision} have timestamps in the future; give a revision \
                 instead of a time, and see `ios doctor`"
            );
            return Err(CommandError::new(Exit::NotDone, message));
        }
        Ok(revision)
    }

    /// Where a list of changes begins: with the given revision, or with the first one after the given time.
    pub fn first_change(self, store: &Store) -> Result<Revision, CommandError> {
        match self {
            PointInTime::Revision(revision) => Ok(revision),
            PointInTime::Time(_) | PointInTime::Completed(_) | PointInTime::Age(_) => {
                self.revision(store).map(Revision::next)
            }
        }
    }
}

const EXPECTED_FORMS: &str = "expected a revision (17), an age (10m), a time in this machine's zone (14:33, \
                     2026-12-28, '2026-12-28 14:33:05'), or a time with its zone (14:33Z, 2026-12-28T14:33+01:00)";

fn to_timestamp(time: UnixTime) -> Option<Timestamp> {
    Timestamp::from_millisecond(time.0.try_into().ok()?).ok()
}

/// The time zone of this machine. It is UTC if none is configured, but an unknown zone in `TZ` is an error.
fn local_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match std::env::var_os("TZ") {
        Some(name) => Err(format!("the time zone TZ={} is unknown; add a zone, as in 14:33Z", name.display())),
        None => Ok(TimeZone::UTC),
    })
}

/// Formats a time for the user, with its offset, in the local zone that options such as `--to 14:33` assume.
pub fn format_local_time(time: UnixTime) -> String {
    let local = to_timestamp(time)
        .map(|time| time.to_zoned_datetime(TimeZone::system()))
        .filter(|zoned| zoned.offset().seconds() != 0);
    local.map_or_else(
        || time.to_string(),
        |zoned| format!("{:.3}", zoned.timestamp().display_with_offset(zoned.offset())),
    )
}

/// Parses a time that lacks its date, its zone, or both. Rejects it if it is ambiguous.
fn parse_partial_time(
    text: &str,
    now: Timestamp,
    zone: impl Fn() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    let text = if text.find(':') == Some(1) { format!("0{text}") } else { text.to_owned() };
    let colon = text.find(':').unwrap_or(text.len());
    let (text, zone) = match text[colon..].find(['Z', 'z', '+', '-']).map(|position| text.split_at(colon + position)) {
        None => (&*text, zone()?),
        Some((text, "Z" | "z")) => (text, TimeZone::UTC),
        Some((text, offset)) => {
            (text, jiff::fmt::temporal::DateTimeParser::new().parse_time_zone(offset).map_err(|_| EXPECTED_FORMS)?)
        }
    };
    // The parser would silently ignore a zone in any other position or form.
    if text.contains(['[', '+']) || text.matches('-').count() > 2 {
        return Err(EXPECTED_FORMS.to_owned());
    }
    let local: civil::DateTime = if colon == 2 {
        let now = zone.to_datetime(now);
        let today = now.date().to_datetime(text.parse().map_err(|_| EXPECTED_FORMS)?);
        let yesterday = today - SignedDuration::from_hours(24);
        // A time up to 30 minutes ahead means today, and one at least 12 hours ahead means yesterday.
        match today.duration_since(now).as_mins() {
            ..30 => today,
            720.. => yesterday,
            // This is often a time from another zone, and a revert to yesterday would undo a whole day of changes.
            _ => {
                return Err(format!(
                    "it is only {:.0} in that time zone, so this time is in the future; for yesterday, write \
                     {yesterday}, and for UTC, write {text}Z",
                    now.time()
                ));
            }
        }
    } else {
        text.parse().map_err(|_| EXPECTED_FORMS)?
    };
    let time = zone.to_ambiguous_timestamp(local).unambiguous();
    time.map_err(|_| {
        let earlier = zone.to_ambiguous_timestamp(local).earlier().unwrap_or(now);
        let example = earlier.display_with_offset(zone.to_offset(earlier));
        format!("the local time {local} is skipped or repeated by a clock change; add the time zone, as in {example}")
    })
}

impl From<PointInTime> for ReplayLimit {
    fn from(point: PointInTime) -> Self {
        match point {
            PointInTime::Revision(revision) => ReplayLimit::Revision(revision),
            PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) => ReplayLimit::Time(time),
        }
    }
}

/// Queries the cluster for the revision at `time`. Returns that revision and the current revision.
fn query_revision_at(store: &Store, time: UnixTime) -> Result<(Revision, Revision), CommandError> {
    match store.execute(Operation::RevisionAt { time }) {
        Ok(Executed { revision, result: OperationResult::Number(found) }) => {
            Ok((Revision(found.cast_unsigned()), revision))
        }
        Ok(_) => Err(StoreError::UnexpectedReply.into()),
        Err(error @ StoreError::Refused(ExecutionError::TimeTooOld(oldest))) if oldest.is_known() => {
            let hint = "To read older states from a backup, use --archive with get, export, history or revert";
            Err(CommandError::new(Exit::NotDone, format!("{error}\n{hint}")))
        }
        Err(error) => Err(error.into()),
    }
}

/// How many milliseconds the cluster's time is ahead of this machine's clock; zero if the two agree.
pub fn cluster_clock_offset_ms(global: &Global) -> Result<i64, CommandError> {
    let Some(cluster_time) = members::wall_clock_time(&global.cluster())? else {
        print_notice("warning: no member reported its time, so ages are measured with this machine's clock");
        return Ok(0);
    };
    let local_time = UnixTime::from_nanos(unix_ns());
    let agree = cluster_time.since(local_time).max(local_time.since(cluster_time)) <= UnixTime::TOLERANCE;
    Ok(if agree { 0 } else { cluster_time.0.wrapping_sub(local_time.0).cast_signed() })
}

/// Converts each age into a time by the cluster's clock, so that the result is right even if this machine's clock is
/// wrong.
pub fn resolve_ages_by_cluster_clock(
    global: &Global,
    points: [Option<&mut PointInTime>; 2],
) -> Result<(), CommandError> {
    for point in points.into_iter().flatten() {
        if let PointInTime::Age(time) = *point {
            *point = PointInTime::Time(time.shifted(cluster_clock_offset_ms(global)?));
        }
    }
    Ok(())
}

/// The revision of an option such as `--at`, if it is given.
pub fn resolve_revision(at: Option<PointInTime>, store: &Store) -> Result<Option<Revision>, CommandError> {
    at.map(|point| point.revision(store)).transpose()
}

/// An age is subtracted from the current time on this machine.
impl FromStr for PointInTime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, UnixTime::from_nanos(unix_ns()), local_zone)
    }
}

impl fmt::Display for PointInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PointInTime::Revision(revision) => revision.fmt(f),
            PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) => time.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_at(text: &str, now: &str) -> Result<PointInTime, String> {
        PointInTime::parse(text, now.parse().unwrap(), || Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()))
    }

    fn parse(text: &str) -> Result<PointInTime, String> {
        parse_at(text, "2026-12-28T12:00Z")
    }

    #[test]
    fn a_time_gets_the_local_zone_of_its_date() {
        for text in ["11:30", "11:30:00", "10:30Z", "5:30-05:00", "2026-12-28 11:30", "2026-12-28T11:30"] {
            assert_eq!(parse(text).unwrap().to_string(), "2026-12-28T10:30:00.000Z", "{text}");
        }
        assert_eq!(parse("2026-07-01").unwrap().to_string(), "2026-06-30T22:00:00.000Z");
        assert_eq!(parse_at("23:58", "2026-12-28T23:05Z").unwrap().to_string(), "2026-12-28T22:58:00.000Z");
        assert!(parse("17:00").unwrap_err().contains("2026-12-27T17:00"));
        assert!(parse("2026-10-25 02:30").unwrap_err().ends_with("02:30:00+02:00"));
    }

    #[test]
    fn a_bare_number_is_a_revision_and_a_number_with_a_unit_is_an_age() {
        assert_eq!(parse("90"), Ok(PointInTime::Revision(Revision(90))));
        for text in ["90m", "1h30m", "2026-12-28T11:30+01:00"] {
            assert_eq!(parse(text).unwrap().to_string(), "2026-12-28T10:30:00.000Z");
        }
        for text in ["", "-5", "1.5", "25:30", "10:30[UTC]", "1969-01-01", "yesterday"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
