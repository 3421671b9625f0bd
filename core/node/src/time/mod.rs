//! Time, as supplied by the driver: integer nanoseconds with saturating arithmetic. A value prints in the largest unit
//! that needs no fraction.

pub(crate) mod unix_time;

use core::{
    fmt,
    ops::{Add, Sub},
    str::FromStr,
    time::Duration,
};
use serde::{Deserialize, Serialize};

/// A point in time on the driver's monotonic clock, or a log time, in nanoseconds from an arbitrary start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Time(pub u64);

/// A duration in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Nanos(pub u64);

/// The log time of the applied state, and the earliest log times at which something in it could expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Expiries {
    pub log_time: Time,
    /// The earliest expiry of a session. Nobody waits for a session to expire, so a failover may delay that.
    pub session: Option<Time>,
    pub service: Option<Time>,
}

impl Expiries {
    /// Nothing expires before this log time.
    #[inline]
    pub fn next(&self) -> Time {
        Time::earlier(self.session, self.service).unwrap_or(Time::NEVER)
    }
}

impl Time {
    pub const ZERO: Time = Time(0);
    /// Later than any deadline.
    pub const NEVER: Time = Time(u64::MAX);

    /// The earlier of two optional times; `None` only if both are `None`.
    #[inline]
    pub fn earlier(first: Option<Time>, second: Option<Time>) -> Option<Time> {
        match (first, second) {
            (Some(first), Some(second)) => Some(first.min(second)),
            (first, second) => first.or(second),
        }
    }

    /// The time since `earlier`, or zero if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Time) -> Nanos {
        Nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Nanos {
    pub const ZERO: Nanos = Nanos(0);
    /// Longer than any run. It is the timeout of requests that never time out.
    pub const FOREVER: Nanos = Nanos(u64::MAX);

    #[inline]
    pub const fn micros(micros: u64) -> Nanos {
        Nanos(micros.saturating_mul(1_000))
    }

    #[inline]
    pub const fn millis(millis: u64) -> Nanos {
        Nanos(millis.saturating_mul(1_000_000))
    }

    #[inline]
    pub const fn secs(secs: u64) -> Nanos {
        Nanos(secs.saturating_mul(1_000_000_000))
    }

    /// This duration multiplied by `factor`, saturating.
    #[must_use]
    #[inline]
    pub const fn times(self, factor: u64) -> Nanos {
        Nanos(self.0.saturating_mul(factor))
    }
}

/// A duration of more than 584 years becomes [`Nanos::FOREVER`].
impl From<Duration> for Nanos {
    fn from(duration: Duration) -> Nanos {
        u64::try_from(duration.as_nanos()).map_or(Nanos::FOREVER, Nanos)
    }
}

impl From<Nanos> for Duration {
    fn from(nanos: Nanos) -> Duration {
        Duration::from_nanos(nanos.0)
    }
}

impl Add<Nanos> for Time {
    type Output = Time;
    #[inline]
    fn add(self, duration: Nanos) -> Time {
        Time(self.0.saturating_add(duration.0))
    }
}

impl Sub<Nanos> for Time {
    type Output = Time;
    #[inline]
    fn sub(self, duration: Nanos) -> Time {
        Time(self.0.saturating_sub(duration.0))
    }
}

impl Add for Nanos {
    type Output = Nanos;
    #[inline]
    fn add(self, other: Nanos) -> Nanos {
        Nanos(self.0.saturating_add(other.0))
    }
}

/// Units, the largest first.
const UNITS: [(&str, u64); 4] = [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)];

impl fmt::Display for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, unit) =
            UNITS.into_iter().find(|(_, unit)| self.0.is_multiple_of(*unit)).expect("every span is a multiple of 1 ns");
        write!(f, "{}{name}", self.0 / unit)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Nanos(self.0), f)
    }
}

impl fmt::Debug for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for text that is not a duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a duration is a whole number and a unit, such as 50ms; units are s, ms, us, ns")]
pub struct ParseNanosError;

impl FromStr for Nanos {
    type Err = ParseNanosError;
    fn from_str(text: &str) -> Result<Nanos, ParseNanosError> {
        let digit_count = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, name) = text.split_at(digit_count);
        let number: u64 = number.parse().map_err(|_| ParseNanosError)?;
        let (_, unit) = UNITS.into_iter().find(|(unit_name, _)| *unit_name == name).ok_or(ParseNanosError)?;
        number.checked_mul(unit).map(Nanos).ok_or(ParseNanosError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_duration_that_is_too_long_to_represent_lasts_forever() {
        assert_eq!([Nanos::micros, Nanos::millis, Nanos::secs].map(|unit| unit(u64::MAX / 2)), [Nanos::FOREVER; 3]);
    }

    #[test]
    fn a_duration_prints_in_the_largest_whole_unit_and_parses_back() {
        for (duration, text) in [
            (Nanos::ZERO, "0s"),
            (Nanos::millis(50), "50ms"),
            (Nanos::millis(2000), "2s"),
            (Nanos(1_500), "1500ns"),
            (Nanos::micros(7), "7us"),
        ] {
            assert_eq!(duration.to_string(), text);
            assert_eq!(text.parse(), Ok(duration));
        }
        for bad in ["", "5", "ms", "-1ms", "1.5s", "5m", "99999999999999999999s", "18446744073709551615s"] {
            assert_eq!(bad.parse::<Nanos>(), Err(ParseNanosError), "{bad}");
        }
    }
}
