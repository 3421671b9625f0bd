//! The types of settings: which values each accepts, and how a value is written in TOML.

use iosdb_core::{Lease, Nanos, NodeId, check_zone, units};
use iosdb_net::tls::TlsMode;
use std::{fmt::Display, ops::RangeBounds, path::PathBuf, str::FromStr};
use toml::de::DeValue;

type Reader<T> = Box<dyn Fn(&DeValue<'_>) -> Result<T, String>>;
type Writer<T> = Box<dyn Fn(&T) -> Option<String>>;

/// The type of a setting that is stored as a `T`. The fields mean the same as the fields of the same names in
/// [`Setting`](super::settings::Setting).
pub(super) struct ValueType<T> {
    expected: String,
    read: Reader<T>,
    write: Writer<T>,
}

impl<T: 'static> ValueType<T> {
    fn new(
        expected: &str,
        read: impl Fn(&DeValue<'_>) -> Result<T, String> + 'static,
        write: impl Fn(&T) -> Option<String> + 'static,
    ) -> Self {
        Self { expected: expected.to_owned(), read: Box::new(read), write: Box::new(write) }
    }

    /// Describes the valid values. The parameter `_field` exists only so that the compiler can infer `T`.
    pub fn expected(&self, _field: &T) -> String {
        self.expected.clone()
    }

    pub fn read(&self, value: &DeValue<'_>) -> Result<T, String> {
        (self.read)(value)
    }

    pub fn write(&self, value: &T) -> Option<String> {
        (self.write)(value)
    }

    /// Makes the setting optional: its field is `None` unless the key is given.
    pub fn optional(self) -> ValueType<Option<T>> {
        let Self { expected, read, write } = self;
        ValueType::new(&expected, move |value| read(value).map(Some), move |value| write(value.as_ref()?))
    }

    /// Restricts the value to `range`. Use this method for fields that the core does not validate.
    pub fn within(self, range: impl RangeBounds<T> + 'static, expected: &str) -> Self
    where
        T: PartialOrd + Display,
    {
        let check = move |value| if range.contains(&value) { Ok(value) } else { Err(out_of_range(value)) };
        Self::new(expected, move |value| (self.read)(value).and_then(&check), self.write)
    }
}

/// `text` as a TOML string, with quotes and escapes.
pub fn quoted(text: impl Display) -> String {
    // TOML uses the escapes of JSON, but also forbids the character DEL.
    serde_json::Value::String(text.to_string()).to_string().replace('\x7f', "\\u007f")
}

/// Converts a TOML value from [`ValueType::write`] to JSON.
pub fn to_json(toml: &str) -> serde_json::Value {
    serde_json::from_str(toml).unwrap_or_else(|_| toml.into())
}

fn as_string(value: &impl Display) -> Option<String> {
    Some(quoted(value))
}

fn as_literal(value: &impl Display) -> Option<String> {
    Some(value.to_string())
}

fn out_of_range(value: impl Display) -> String {
    format!("{value} is out of range")
}

fn string<'v>(value: &'v DeValue<'_>) -> Result<&'v str, String> {
    value.as_str().ok_or_else(String::new)
}

fn integer<T: TryFrom<i128>>(value: &DeValue<'_>) -> Result<T, String> {
    let number = value.as_integer().ok_or_else(String::new)?;
    let number = i128::from_str_radix(&number.as_str().replace('_', ""), number.radix());
    let number = number.map_err(|error| error.to_string())?;
    number.try_into().map_err(|_| out_of_range(number))
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

pub(super) fn number<T: TryFrom<i128> + Display + 'static>() -> ValueType<T> {
    ValueType::new("a whole number, not negative", integer, as_literal)
}

pub(super) fn size<T: TryFrom<i128> + Display + 'static>() -> ValueType<T> {
    let read = |value: &DeValue<'_>| {
        let Some(text) = value.as_str() else { return integer(value) };
        let bytes = units::size(text).map_err(|error| format!("\"{text}\": {error}"))?;
        T::try_from(bytes.into()).map_err(|_| out_of_range(quoted(text)))
    };
    ValueType::new("a size, such as 4096 or \"16MB\"", read, as_literal)
}

pub(super) fn duration() -> ValueType<Nanos> {
    let parse = |text: &str| units::duration(text).map_err(|error| format!("\"{text}\": {error}"));
    ValueType::new("a duration in quotes, such as \"50ms\"", move |value| parse(string(value)?), as_string)
}

pub(super) fn boolean() -> ValueType<bool> {
    ValueType::new("true or false", |value| value.as_bool().ok_or_else(String::new), as_literal)
}

/// A string that is parsed as a `T`.
pub(super) fn parsed<T: FromStr<Err: Display> + Display + 'static>(expected: &str) -> ValueType<T> {
    ValueType::new(expected, |value| parse(string(value)?), as_string)
}

/// A string that must be one of the names in `choices`.
pub(super) fn choice<T: Copy + PartialEq + 'static>(choices: &[(&'static str, T)]) -> ValueType<T> {
    let expected: Vec<_> = choices.iter().map(|(name, _)| quoted(name)).collect();
    let by_name = choices.to_vec();
    let by_value = choices.to_vec();
    let read = move |value: &DeValue<'_>| {
        let text = string(value)?;
        by_name
            .iter()
            .find(|choice| choice.0 == text)
            .map(|choice| choice.1)
            .ok_or_else(|| format!("\"{text}\" is unknown"))
    };
    ValueType::new(&expected.join(" or "), read, move |value| {
        as_string(&by_value.iter().find(|choice| choice.1 == *value)?.0)
    })
}

pub(super) fn path() -> ValueType<PathBuf> {
    let write = |path: &PathBuf| as_string(&path.display());
    ValueType::new("the path of a file in quotes", |value| string(value).map(PathBuf::from), write)
}

/// A list of one or more names.
pub(super) fn names() -> ValueType<Vec<String>> {
    let read = |value: &DeValue<'_>| {
        let items = value.as_array().filter(|items| !items.is_empty()).ok_or_else(String::new)?;
        let name =
            |item: &DeValue<'_>| Some(string(item)?.to_owned()).filter(|text| !text.is_empty()).ok_or_else(String::new);
        items.iter().map(|item| name(item.get_ref())).collect()
    };
    let write = |names: &Vec<String>| Some(serde_json::Value::from(names.clone()).to_string());
    ValueType::new("a list of one or more names in quotes, such as [\"a\", \"b\"]", read, write)
}

pub(super) fn tls_mode() -> ValueType<TlsMode> {
    choice(&[("accept", TlsMode::Accept), ("prefer", TlsMode::Prefer), ("require", TlsMode::Require)])
}

pub(super) fn address() -> ValueType<String> {
    parsed("\"host:port\"")
}

pub(super) fn zone() -> ValueType<String> {
    ValueType::new("a name in quotes, such as \"west\"", |value| parse_zone(string(value)?), as_string)
}

/// Checks the name of a zone. Commands accept a zone wherever they accept members, so the name must not look like a
/// member's id.
pub fn parse_zone(text: &str) -> Result<String, String> {
    check_zone(text)?;
    match text.strip_prefix('n').unwrap_or(text).parse::<u64>() {
        Ok(_) => Err(format!("\"{text}\" would be taken for a member; write a name such as \"zone-{text}\"")),
        Err(_) => Ok(text.to_owned()),
    }
}

/// A member id: a number, or a name such as `"n2"`.
pub(super) fn member_id() -> ValueType<NodeId> {
    let read = |value: &DeValue<'_>| match value.as_str() {
        Some(name) => name.strip_prefix('n').unwrap_or(name).parse().map(NodeId).map_err(|_| String::new()),
        None => integer(value).map(NodeId),
    };
    ValueType::new(&format!("a whole number from 0 to {}", NodeId::LIMIT - 1), read, |id| as_literal(&id.0))
}

pub(super) fn lease() -> ValueType<Option<Lease>> {
    let read = |value: &DeValue<'_>| Some(string(value)?).filter(|text| *text != "off").map(parse).transpose();
    let write = |lease: &Option<Lease>| Some(lease.map_or(quoted("off"), quoted));
    ValueType::new("\"off\", or a duration and a maximum clock error, such as \"300ms/500ppm\"", read, write)
}
