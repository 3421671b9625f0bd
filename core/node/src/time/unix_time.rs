//! The time of day. It is shown to users in the history of keys; no rule of the protocol depends on it.

use crate::time::Nanos;
use core::{
    fmt,
    ops::{Add, Sub},
    str::FromStr,
};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Milliseconds since 1970. Its text is RFC 3339 in UTC: `2026-12-28T11:40:05.250Z`, or in whole seconds with `{:.0}`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct UnixTime(pub u64);

const NANOS_PER_MILLI: u64 = 1_000_000;

impl UnixTime {
    pub const UNKNOWN: UnixTime = UnixTime(0);
    /// A clock that jumps by more than this has *stepped*. Smaller errors go unnoticed.
    pub const TOLERANCE: Nanos = Nanos::secs(1);

    pub const fn from_nanos(unix_ns: u64) -> Self {
        Self(unix_ns / NANOS_PER_MILLI)
    }

    pub const fn as_nanos(self) -> u64 {
        self.0.saturating_mul(NANOS_PER_MILLI)
    }

    #[inline]
    pub fn is_known(self) -> bool {
        self != Self::UNKNOWN
    }

    /// Adds `millis`, which may be negative. An unknown time stays unknown, and a known time stays known.
    pub fn shifted(self, millis: i64) -> Self {
        if self.is_known() { Self(self.0.saturating_add_signed(millis).max(1)) } else { self }
    }

    /// Whether this time precedes `other` by more than [`UnixTime::TOLERANCE`].
    pub fn is_clearly_before(self, other: UnixTime) -> bool {
        other.since(self) > Self::TOLERANCE
    }

    /// The time from `earlier` to `self`, or zero if that would be negative.
    pub fn since(self, earlier: UnixTime) -> Nanos {
        Nanos(NANOS_PER_MILLI).times(self.0.saturating_sub(earlier.0))
    }
}

/// The median of the voters' clocks, as one member sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterTime {
    pub time: UnixTime,
    /// The offset of this time from the member's monotonic clock, in nanoseconds.
    pub offset: i128,
    /// Whether the two clocks in the middle disagree, so that there is no majority for this time.
    pub is_disputed: bool,
}

impl Add<Nanos> for UnixTime {
    type Output = UnixTime;

    fn add(self, duration: Nanos) -> UnixTime {
        UnixTime(self.0.saturating_add(Self::from_nanos(duration.0).0))
    }
}

impl Sub<Nanos> for UnixTime {
    type Output = UnixTime;

    fn sub(self, duration: Nanos) -> UnixTime {
        UnixTime(self.0.saturating_sub(Self::from_nanos(duration.0).0))
    }
}

impl fmt::Display for UnixTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = Timestamp::from_millisecond(self.0.try_into().unwrap_or(i64::MAX)) else {
            // RFC 3339 ends with the year 9999.
            return write!(f, "{} ms after 1970", self.0);
        };
        if f.precision() == Some(0) { write!(f, "{time:.0}") } else { write!(f, "{time:.3}") }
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
        let time: Timestamp = text.parse().map_err(|_| ParseTimeError)?;
        time.as_millisecond().try_into().map(UnixTime).map_err(|_| ParseTimeError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn text_is_rfc_3339() {
        assert_eq!(UnixTime(951_827_696_789).to_string(), "2000-02-29T12:34:56.789Z");
        assert_eq!(UnixTime(4_107_542_400_000).to_string(), "2100-03-01T00:00:00.000Z");
        assert_eq!(alloc::format!("{:.0}", UnixTime(951_827_696_789)), "2000-02-29T12:34:56Z");
        assert_eq!(UnixTime(u64::MAX).to_string(), "18446744073709551615 ms after 1970");
        for time in (0..5000).map(|step| UnixTime(step * 9_876_543_211)) {
            assert_eq!(time.to_string().parse(), Ok(time));
        }
        for text in ["2001-09-09T01:46Z", "2001-09-09 07:16:00+05:30", "2001-09-08T23:46:00.000999999-02:00"] {
            assert_eq!(text.parse(), Ok(UnixTime(999_999_960_000)), "{text}");
        }
    }

    #[test]
    fn impossible_and_ambiguous_times_are_rejected() {
        let dates = ["2026-02-29T00:00Z", "2026-00-01T00:00Z", "1969-12-31T23:00Z", "1970-01-01T00:00+01:00"];
        for text in ["", "11:40Z", "2026-12-28T11:40", "2026-12-28T24:00Z", "2026-12-28T11:40Zé"].iter().chain(&dates)
        {
            assert_eq!(text.parse::<UnixTime>(), Err(ParseTimeError), "{text}");
        }
    }
}
