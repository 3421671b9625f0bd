//! The time of day. It is shown to users in the history of keys; no rule of the protocol depends on it.

use crate::time::Span;
use core::{fmt, ops::Sub, str::FromStr};
use serde::{Deserialize, Serialize};

/// Milliseconds since 1970. Its text is RFC 3339 in UTC: `2026-12-28T11:40:05.250Z`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct UnixTime(pub u64);

const NANOS_PER_MILLI: u64 = 1_000_000;
const MILLIS_PER_DAY: u64 = 24 * 3600 * 1000;
/// The calendar repeats after 400 years, which have this many days.
const DAYS_PER_ERA: u64 = 146_097;

impl UnixTime {
    pub const UNKNOWN: UnixTime = UnixTime(0);

    pub const fn from_nanos(unix_ns: u64) -> Self {
        Self(unix_ns / NANOS_PER_MILLI)
    }

    #[inline]
    pub fn is_known(self) -> bool {
        self != Self::UNKNOWN
    }

    /// The time from `earlier` to `self`, or zero if that would be negative.
    pub fn since(self, earlier: UnixTime) -> Span {
        Span(NANOS_PER_MILLI).times(self.0.saturating_sub(earlier.0))
    }
}

impl Sub<Span> for UnixTime {
    type Output = UnixTime;

    fn sub(self, span: Span) -> UnixTime {
        UnixTime(self.0.saturating_sub(Self::from_nanos(span.0).0))
    }
}

fn month_lengths(year: u64) -> [u64; 12] {
    let is_leap = year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

fn year_length(year: u64) -> u64 {
    month_lengths(year).iter().sum()
}

impl fmt::Display for UnixTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (days, seconds, millis) = (self.0 / MILLIS_PER_DAY, self.0 % MILLIS_PER_DAY / 1000, self.0 % 1000);
        let (mut year, mut month, mut day) = (1970 + days / DAYS_PER_ERA * 400, 0, days % DAYS_PER_ERA);
        while let Some(rest) = day.checked_sub(year_length(year)) {
            (year, day) = (year + 1, rest);
        }
        while let Some(rest) = day.checked_sub(month_lengths(year)[month]) {
            (month, day) = (month + 1, rest);
        }
        let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
        write!(f, "{year}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", month + 1, day + 1)
    }
}

/// The error for text that is not a time of day.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a time needs a date and a time zone, as in 2026-12-28T11:40Z or 2026-12-28T12:40:05+01:00")]
pub struct ParseTimeError;

/// RFC 3339, with optional seconds. The zone is required: if the parser guessed the zone wrongly, reverting keys to the
/// parsed time would miss the intended time by hours.
impl FromStr for UnixTime {
    type Err = ParseTimeError;

    fn from_str(text: &str) -> Result<Self, ParseTimeError> {
        parse(text).map(UnixTime).ok_or(ParseTimeError)
    }
}

fn parse(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let local = parse_days(date)? * MILLIS_PER_DAY + parse_clock(clock)?;
    match zone.split_at(1) {
        ("+", offset) => local.checked_sub(parse_clock(offset)?),
        ("-", offset) => Some(local + parse_clock(offset)?),
        (_, rest) => rest.is_empty().then_some(local),
    }
}

/// The days from 1970 to `YYYY-MM-DD`.
fn parse_days(date: &str) -> Option<u64> {
    let (year, rest) = date.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let (year, month) =
        (parse_below(year, 10_000).filter(|year| *year >= 1970)?, parse_below(month, 13)?.checked_sub(1)? as usize);
    let day = parse_below(day, month_lengths(year)[month] + 1)?.checked_sub(1)?;
    Some((1970..year).map(year_length).chain(month_lengths(year).into_iter().take(month)).sum::<u64>() + day)
}

/// Converts `HH:MM`, `HH:MM:SS` or `HH:MM:SS.FRACTION` to milliseconds.
fn parse_clock(clock: &str) -> Option<u64> {
    let (hour, rest) = clock.split_once(':')?;
    let (minute, rest) = rest.split_once(':').unwrap_or((rest, "0"));
    let (second, fraction) = rest.split_once(['.', ',']).unwrap_or((rest, "0"));
    let millis = parse_below(fraction, 1_000_000_000)? * 1000 / 10_u64.checked_pow(fraction.len() as u32)?;
    Some(((parse_below(hour, 24)? * 60 + parse_below(minute, 60)?) * 60 + parse_below(second, 60)?) * 1000 + millis)
}

fn parse_below(digits: &str, limit: u64) -> Option<u64> {
    digits.parse().ok().filter(|number| *number < limit && !digits.starts_with('+'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn text_is_rfc_3339() {
        assert_eq!(UnixTime(951_827_696_789).to_string(), "2000-02-29T12:34:56.789Z");
        assert_eq!(UnixTime(4_107_542_400_000).to_string(), "2100-03-01T00:00:00.000Z");
        for time in (0..5000).map(|step| UnixTime(step * 9_876_543_211)) {
            assert_eq!(time.to_string().parse(), Ok(time));
        }
        for text in ["2001-09-09T01:46Z", "2001-09-09 07:16:00+05:30", "2001-09-08T23:46:00.000999999-02:00"] {
            assert_eq!(text.parse(), Ok(UnixTime(999_999_960_000)), "{text}");
        }
    }

    #[test]
    fn impossible_and_ambiguous_times_are_refused() {
        let dates = ["2026-02-29T00:00Z", "2026-00-01T00:00Z", "1969-12-31T23:00Z", "1970-01-01T00:00+01:00"];
        for text in ["", "11:40Z", "2026-12-28T11:40", "2026-12-28T24:00Z", "2026-12-28T11:40Zé"].iter().chain(&dates)
        {
            assert_eq!(text.parse::<UnixTime>(), Err(ParseTimeError), "{text}");
        }
    }
}
