//! Durations and sizes in human-readable form: in options, environment variables, `ios.toml` and text commands.
//!
//! The parser is in the core because the store's text commands need it too. It uses no library because the core has no
//! floats. Scenario files do not use this parser. They keep the stricter text form of [`Nanos`], which has one spelling
//! for each unit.

use crate::time::Nanos;

/// The names of a unit, and its size in nanoseconds or bytes.
type Unit = (&'static [&'static str], u64);

const SECOND: u64 = 1_000_000_000;

/// Time units are case-sensitive, because `M` means a month in some other programs.
const TIME_UNITS: [Unit; 8] = [
    (&["w", "week", "weeks"], 7 * 24 * 3600 * SECOND),
    (&["d", "day", "days"], 24 * 3600 * SECOND),
    (&["h", "hour", "hours"], 3600 * SECOND),
    (&["m", "min", "minute", "minutes"], 60 * SECOND),
    (&["s", "sec", "second", "seconds"], SECOND),
    (&["ms"], 1_000_000),
    (&["us", "\u{b5}s"], 1_000),
    (&["ns"], 1),
];

/// Size units are case-insensitive. The short names have the same meaning as in Kubernetes.
const SIZE_UNITS: [Unit; 9] = [
    (&["", "B", "byte", "bytes"], 1),
    (&["kB", "k"], 1_000),
    (&["MB", "M"], 1_000_000),
    (&["GB", "G"], 1_000_000_000),
    (&["TB", "T"], 1_000_000_000_000),
    (&["KiB", "Ki"], 1 << 10),
    (&["MiB", "Mi"], 1 << 20),
    (&["GiB", "Gi"], 1 << 30),
    (&["TiB", "Ti"], 1 << 40),
];

/// Why a text cannot be parsed as a duration or as a size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnitError {
    #[error("a duration is a number and a unit, such as 500ms, 90s, 5m, 1h30m or 1d")]
    NotDuration,
    #[error("a size is a number of bytes, or a number and a unit, such as 16MB or 2GiB")]
    NotSize,
    /// The number of nanoseconds or bytes does not fit in 64 bits.
    #[error("the number is too large")]
    TooLarge,
}

/// Parses a duration, such as `90s`, `1.5h` or `1h30m`. Larger units come first. Only `0` may omit the unit.
pub fn duration(text: &str) -> Result<Nanos, UnitError> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Nanos::ZERO);
    }
    let mut units = TIME_UNITS.iter();
    let mut sum = 0_u64;
    loop {
        let (number, after) = Decimal::parse_prefix(rest).ok_or(UnitError::NotDuration)?;
        let (name, after) = split_while(after, char::is_alphabetic);
        let (_, unit) = units.find(|(names, _)| names.contains(&name)).ok_or(UnitError::NotDuration)?;
        sum = number.times(*unit).and_then(|part| sum.checked_add(part)).ok_or(UnitError::TooLarge)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(Nanos(sum));
        }
    }
}

/// Like [`duration`], but a number without a unit means seconds, as it does for `sleep` and `etcdctl`. Commands are
/// parsed with this function. Settings are not: they require a unit, because in etcd's settings a number without a unit
/// means milliseconds.
pub fn duration_or_seconds(text: &str) -> Result<Nanos, UnitError> {
    match Decimal::parse_prefix(text.trim()) {
        Some((number, "")) => number.times(SECOND).map(Nanos).ok_or(UnitError::TooLarge),
        _ => duration(text),
    }
}

/// Parses a number of bytes, such as `4096`, `16MB` (powers of 1000) or `1.5 GiB` (powers of 1024).
pub fn size(text: &str) -> Result<u64, UnitError> {
    let (number, name) = Decimal::parse_prefix(text.trim()).ok_or(UnitError::NotSize)?;
    let matches_name = |(names, _): &&Unit| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    match SIZE_UNITS.iter().find(matches_name) {
        Some((_, unit)) if *unit > 1 || number.fraction.is_empty() => number.times(*unit).ok_or(UnitError::TooLarge),
        _ => Err(UnitError::NotSize),
    }
}

/// The digits of a number before and after its decimal point.
struct Decimal<'t> {
    whole: &'t str,
    fraction: &'t str,
}

impl<'t> Decimal<'t> {
    /// Maximum number of digits after the point, so that the product with any unit fits in 128 bits.
    const FRACTION_DIGITS_MAX: usize = 18;

    /// The number at the start of `text`, and the text after it without leading spaces.
    fn parse_prefix(text: &'t str) -> Option<(Self, &'t str)> {
        let (number, rest) = split_while(text, |c| c.is_ascii_digit() || c == '.');
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let is_valid = !whole.is_empty() && !number.ends_with('.') && !fraction.contains('.');
        (is_valid && fraction.len() <= Self::FRACTION_DIGITS_MAX)
            .then_some((Self { whole, fraction }, rest.trim_start()))
    }

    /// This number multiplied by `unit`, or `None` on overflow. The result is rounded up, so that a tiny value does not
    /// become zero: a value of zero turns some settings off.
    fn times(&self, unit: u64) -> Option<u64> {
        let numerator: u128 = if self.fraction.is_empty() { 0 } else { self.fraction.parse().ok()? };
        let scaled_fraction = (numerator * u128::from(unit)).div_ceil(10_u128.pow(self.fraction.len() as u32));
        self.whole.parse::<u64>().ok()?.checked_mul(unit)?.checked_add(scaled_fraction.try_into().ok()?)
    }
}

fn split_while(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn durations_have_units_from_nanoseconds_to_weeks() {
        for (text, expected) in [
            ("0", Nanos::ZERO),
            ("500ms", Nanos::millis(500)),
            ("90s", Nanos::secs(90)),
            ("5m", Nanos::secs(300)),
            ("5 min", Nanos::secs(300)),
            ("1h30m", Nanos::secs(5400)),
            ("1h 0m 1s", Nanos::secs(3601)),
            ("1d", Nanos::secs(86_400)),
            ("2w", Nanos::secs(1_209_600)),
            ("98.9ms", Nanos::micros(98_900)),
            ("0.1ns", Nanos(1)),
            ("18446744073709551615ns", Nanos(u64::MAX)),
        ] {
            assert_eq!((duration(text), duration_or_seconds(text)), (Ok(expected), Ok(expected)), "{text}");
            assert_eq!(duration(&expected.to_string()), Ok(expected));
        }
        for text in ["", "ms", "-1s", "+1s", "5M", "1m30", "30m1h", "1s1s", "1.s", ".5s", "1.2.3s", "1,5s", "1e3s"] {
            assert_eq!(duration_or_seconds(text), Err(UnitError::NotDuration), "{text}");
        }
        for text in ["99999999999999999999s", "213504d", "213503d24h", "18446744074"] {
            assert_eq!(duration_or_seconds(text), Err(UnitError::TooLarge), "{text}");
        }
    }

    #[test]
    fn a_number_without_a_unit_means_seconds_only_in_commands() {
        assert_eq!((duration_or_seconds("60"), duration("60")), (Ok(Nanos::secs(60)), Err(UnitError::NotDuration)));
        assert_eq!(duration_or_seconds("0.25"), Ok(Nanos::millis(250)));
    }

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("64 bytes", 64),
            ("16MB", 16_000_000),
            ("16mb", 16_000_000),
            ("512 KiB", 512 << 10),
            ("1.5 MiB", 3 << 19),
            ("256Mi", 256 << 20),
            ("2GiB", 2 << 30),
            ("0.999999999999999999TiB", 1 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MB", "-1", "1.5", "16MBit", "1GB2MB", "1,5GB", "5s"] {
            assert_eq!(size(text), Err(UnitError::NotSize), "{text}");
        }
        assert_eq!(size("16777216TiB"), Err(UnitError::TooLarge));
    }

    #[test]
    fn a_fraction_has_at_most_eighteen_digits() {
        assert_eq!(duration("0.500000000000000000s"), Ok(Nanos::millis(500)));
        assert_eq!(duration("0.5000000000000000000s"), Err(UnitError::NotDuration));
    }
}
