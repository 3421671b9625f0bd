//! How each type of setting is written in TOML, and which values it accepts.

use iosdb_core::{
    configuration::{Lease, NoLease},
    options::{Delegate, Participant, Seal, Thrifty},
    quorum::QuorumSpec,
    time::Span,
    units,
};
use iosdb_gateway::Version;
use iosdb_server::disk::Persistence;
use std::{fmt, path::PathBuf};
use toml::de::DeValue;

/// A type that can be read from and written as a TOML value.
pub trait TomlValue: Sized {
    /// A description of valid values for errors: "... must be {EXPECTED}".
    const EXPECTED: &'static str;

    /// The error is a detail to append to the description of valid values, or empty.
    fn read(value: &DeValue<'_>) -> Result<Self, String>;

    /// The value as TOML; `None` if only a missing key has this meaning.
    fn write(&self) -> Option<String>;
}

/// `text` as a TOML string, with quotes and escapes.
pub fn quoted(text: impl fmt::Display) -> Option<String> {
    Some(toml::Value::String(text.to_string()).to_string())
}

/// Reads a string that must be one of `words`, and returns its meaning.
pub fn one_of<T: Copy>(value: &DeValue<'_>, words: &[(&str, T)]) -> Result<T, String> {
    let text = value.as_str().ok_or_else(String::new)?;
    match words.iter().find(|(word, _)| *word == text) {
        Some((_, meaning)) => Ok(*meaning),
        None => Err(format!("\"{text}\" is unknown")),
    }
}

fn integer(value: &DeValue<'_>) -> Result<i128, String> {
    let number = value.as_integer().ok_or_else(String::new)?;
    i128::from_str_radix(&number.as_str().replace('_', ""), number.radix()).map_err(|error| error.to_string())
}

macro_rules! integer_setting {
    ($($type:ty: $expected:literal;)*) => {$(
        impl TomlValue for $type {
            const EXPECTED: &'static str = $expected;
            fn read(value: &DeValue<'_>) -> Result<Self, String> {
                let number = integer(value)?;
                number.try_into().map_err(|_| format!("{number} is out of range"))
            }
            fn write(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )*};
}

integer_setting! {
    u8: "a whole number from 0 to 255";
    u32: "a whole number, not negative";
    u64: "a whole number, not negative";
    usize: "a whole number, not negative";
}

impl TomlValue for bool {
    const EXPECTED: &'static str = "true or false";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_bool().ok_or_else(String::new)
    }
    fn write(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl TomlValue for String {
    const EXPECTED: &'static str = "a text in quotes";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_str().map(str::to_owned).ok_or_else(String::new)
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

impl TomlValue for Span {
    const EXPECTED: &'static str = "a duration in quotes, such as \"50ms\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = value.as_str().ok_or_else(String::new)?;
        units::duration(text).map_err(|error| format!("\"{text}\": {error}"))
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

/// A setting that counts bytes.
pub struct Size<T>(pub T);

impl<T: TomlValue + TryFrom<u64>> TomlValue for Size<T> {
    const EXPECTED: &'static str = "a size, such as 4096 or \"16MB\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let Some(text) = value.as_str() else { return T::read(value).map(Size) };
        let bytes = units::size(text).map_err(|error| format!("\"{text}\": {error}"))?;
        T::try_from(bytes).map(Size).map_err(|_| format!("\"{text}\" is out of range"))
    }
    fn write(&self) -> Option<String> {
        self.0.write()
    }
}

impl TomlValue for QuorumSpec {
    const EXPECTED: &'static str = "a quorum system in quotes, such as \"majority\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_str().ok_or_else(String::new)?.parse().map_err(|error| format!("{error}"))
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

impl TomlValue for Persistence {
    const EXPECTED: &'static str = "\"dsync\", \"odsync\" or \"direct\" (\"none\" only in [unsafe])";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        if let Some(mode) = value.as_str().and_then(Persistence::in_place_of) {
            return Err(format!("use \"{mode}\" instead, which is as safe"));
        }
        let durable = Persistence::ALL.into_iter().filter(|(_, persistence)| *persistence != Persistence::None);
        one_of(value, &durable.collect::<Vec<_>>())
    }
    fn write(&self) -> Option<String> {
        if *self == Persistence::None { None } else { quoted(self.name()) }
    }
}

/// Records are written without a sync, so acknowledged writes do not survive a power loss.
pub struct UnsafePersistence(pub Persistence);

impl TomlValue for UnsafePersistence {
    const EXPECTED: &'static str = "\"none\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        one_of(value, &[("none", Persistence::None)]).map(UnsafePersistence)
    }
    fn write(&self) -> Option<String> {
        if self.0 == Persistence::None { quoted("none") } else { None }
    }
}

impl TomlValue for Thrifty {
    const EXPECTED: &'static str = "\"auto\", \"on\" or \"off\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        // Older files have a boolean here.
        match value.as_bool() {
            Some(true) => Ok(Thrifty::On),
            Some(false) => Ok(Thrifty::Off),
            None => value.as_str().ok_or_else(String::new)?.parse(),
        }
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

impl TomlValue for Delegate {
    const EXPECTED: &'static str = "\"none\", \"forwarder\", or the number of members that take turns, such as \"2\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_str().ok_or_else(String::new)?.parse()
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

impl TomlValue for Participant {
    const EXPECTED: &'static str = "\"redirect\" or \"forward\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_str().ok_or_else(String::new)?.parse()
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

impl TomlValue for Seal {
    const EXPECTED: &'static str = "\"lazy\" or \"eager\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        one_of(value, &[("lazy", Seal::Lazy), ("eager", Seal::Eager)])
    }
    fn write(&self) -> Option<String> {
        quoted(match self {
            Seal::Lazy => "lazy",
            Seal::Eager => "eager",
        })
    }
}

/// The setting `replace`: who decides that an empty data directory takes the place of a lost disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replace {
    Manual,
    Auto,
}

impl TomlValue for Replace {
    const EXPECTED: &'static str = "\"manual\" or \"auto\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        one_of(value, &[("manual", Replace::Manual), ("auto", Replace::Auto)])
    }
    fn write(&self) -> Option<String> {
        quoted(match self {
            Replace::Manual => "manual",
            Replace::Auto => "auto",
        })
    }
}

/// The setting `lease`; `None` is written as `"off"`.
pub struct LeaseSetting(pub Option<Lease>);

impl TomlValue for LeaseSetting {
    const EXPECTED: &'static str = "\"off\", or a duration and a maximum clock error, such as \"300ms/500ppm\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        match value.as_str().ok_or_else(String::new)? {
            "off" => Ok(LeaseSetting(None)),
            text => text.parse().map(|lease| LeaseSetting(Some(lease))).map_err(|error: NoLease| error.to_string()),
        }
    }
    fn write(&self) -> Option<String> {
        self.0.as_ref().map_or_else(|| quoted("off"), quoted)
    }
}

/// The path of a file; a missing one is not written.
pub struct OptionalPath(pub Option<PathBuf>);

impl TomlValue for OptionalPath {
    const EXPECTED: &'static str = "the path of a file in quotes";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        String::read(value).map(|path| OptionalPath(Some(path.into())))
    }
    fn write(&self) -> Option<String> {
        self.0.as_ref().and_then(|path| quoted(path.display()))
    }
}

impl TomlValue for Version {
    const EXPECTED: &'static str = "a version of etcd in quotes, such as \"3.5.30\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        String::read(value)?.parse()
    }
    fn write(&self) -> Option<String> {
        quoted(self)
    }
}

/// The setting `clients_max`: the most connections from clients.
pub struct ClientsMax(pub usize);

impl TomlValue for ClientsMax {
    const EXPECTED: &'static str = "a whole number from 1 to 1000000";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        match usize::read(value)? {
            number @ 1..=1_000_000 => Ok(ClientsMax(number)),
            number => Err(format!("{number} is out of range")),
        }
    }
    fn write(&self) -> Option<String> {
        self.0.write()
    }
}

/// The setting `clients_memory`: bytes buffered for all clients. The minimum leaves room for one large answer.
pub struct ClientsMemory(pub usize);

impl TomlValue for ClientsMemory {
    const EXPECTED: &'static str = "a size of at least \"4MiB\"";
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        match Size::<usize>::read(value)?.0 {
            bytes if bytes < 4 << 20 => Err(format!("{bytes} is too small")),
            bytes => Ok(ClientsMemory(bytes)),
        }
    }
    fn write(&self) -> Option<String> {
        self.0.write()
    }
}

/// The setting `max_state_bytes`. `None` stands for a part of the machine's memory.
pub struct StateMax(pub Option<u64>);

impl TomlValue for StateMax {
    const EXPECTED: &'static str = Size::<u64>::EXPECTED;
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        Size::read(value).map(|Size(bytes)| StateMax(Some(bytes)))
    }
    fn write(&self) -> Option<String> {
        self.0.map(|bytes| bytes.to_string())
    }
}
