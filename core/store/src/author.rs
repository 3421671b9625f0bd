//! Who made a change, and when.

use crate::codec::{Codec, Cursor, push_bytes, push_words};
use alloc::vec::Vec;
use core::{fmt, net::IpAddr};
use iosdb_core::{CallerRef, UnixTime};

/// The time and author of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeTimestamp<'a> {
    /// The cluster's time of day. It decreases from one change to the next only if the clocks were set back.
    pub time: UnixTime,
    pub author: Author<'a>,
}

impl ChangeTimestamp<'_> {
    /// The timestamp of a change that was made before any batch had a time of day.
    pub const UNKNOWN: Self = ChangeTimestamp { time: UnixTime::UNKNOWN, author: Author::Unknown };
}

/// Who made a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Author<'a> {
    Unknown,
    /// The cluster itself has deleted the key, because the key's lease expired.
    LeaseExpiry,
    Client {
        /// Verified by a password, a token or a certificate.
        user: Option<&'a str>,
        address: Option<IpAddr>,
        /// The name that the client gives itself. Nothing verifies it.
        program: Option<&'a str>,
    },
}

impl<'a> Author<'a> {
    pub fn of(caller: CallerRef<'a>) -> Self {
        Self::from_parts(caller.author_bytes())
    }

    /// The inverse of [`CallerRef::author_bytes`]. Omits any part that is invalid or has control characters. Such
    /// characters could manipulate a terminal.
    pub(crate) fn from_parts([address, user, program]: [&'a [u8]; 3]) -> Self {
        let text =
            |bytes| str::from_utf8(bytes).ok().filter(|text| !text.is_empty() && !text.contains(char::is_control));
        let ip = <[u8; 4]>::try_from(address).map(IpAddr::from).or(<[u8; 16]>::try_from(address).map(IpAddr::from));
        match (text(user), ip.ok(), text(program)) {
            (None, None, None) => Author::Unknown,
            (user, address, program) => Author::Client { user, address, program },
        }
    }

    /// Calls `consume` with the bytes of the address, the user and the program, as [`Author::from_parts`] expects them.
    pub(crate) fn with_parts<T>(self, consume: impl FnOnce([&[u8]; 3]) -> T) -> T {
        let [user, program] = [self.user(), self.program()].map(|text| text.unwrap_or_default().as_bytes());
        match self.address() {
            Some(IpAddr::V4(ip)) => consume([&ip.octets(), user, program]),
            Some(IpAddr::V6(ip)) => consume([&ip.octets(), user, program]),
            None => consume([&[], user, program]),
        }
    }

    pub fn user(self) -> Option<&'a str> {
        if let Author::Client { user, .. } = self { user } else { None }
    }

    pub fn address(self) -> Option<IpAddr> {
        if let Author::Client { address, .. } = self { address } else { None }
    }

    pub fn program(self) -> Option<&'a str> {
        if let Author::Client { program, .. } = self { program } else { None }
    }
}

/// Prints the user's name. A client without a user prints as `10.0.0.7 "ios ada@web1" (unverified)`. The quotes keep a
/// client from posing as a user.
impl fmt::Display for Author<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Author::Unknown => f.write_str("(unknown)"),
            Author::LeaseExpiry => f.write_str("(lease expired)"),
            Author::Client { user: Some(user), .. } => f.write_str(user),
            Author::Client { user: None, address, program } => {
                address.iter().try_for_each(|address| write!(f, "{address} "))?;
                program.iter().try_for_each(|program| write!(f, "{program:?} "))?;
                f.write_str("(unverified)")
            }
        }
    }
}

impl<'a> Codec<'a> for Author<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self == Author::LeaseExpiry));
        if *self != Author::LeaseExpiry {
            self.with_parts(|parts| parts.iter().for_each(|part| push_bytes(out, part)));
        }
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        if input.flag()? {
            return Some(Author::LeaseExpiry);
        }
        let parts = [input.bytes()?, input.bytes()?, input.bytes()?];
        Some(Self::from_parts(parts)).filter(|author| author.with_parts(|valid| valid == parts))
    }
}

impl<'a> Codec<'a> for ChangeTimestamp<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.time.0]);
        self.author.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(ChangeTimestamp { time: UnixTime(input.u64()?), author: Author::decode(input)? })
    }
}

/// The parts of the name that a client gives itself, such as `ios[4711] ada@web1`. If a name has any other form,
/// `program` is the whole name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProgramName<'a> {
    pub program: &'a str,
    pub process: Option<u32>,
    pub login: Option<&'a str>,
    pub host: Option<&'a str>,
}

impl<'a> ProgramName<'a> {
    pub fn parse(name: &'a str) -> Self {
        let login_and_host =
            name.rsplit_once(' ').and_then(|(rest, login_and_host)| Some((rest, login_and_host.rsplit_once('@')?)));
        let (rest, (login, host)) = login_and_host.unwrap_or((name, ("", "")));
        let program_and_id = rest.strip_suffix(']').and_then(|rest| rest.rsplit_once('['));
        let (program, process) =
            program_and_id.and_then(|(program, id)| Some((program, id.parse::<u32>().ok()?))).unzip();
        let [login, host] = [login, host].map(|text| Some(text).filter(|text| !text.is_empty()));
        Self { program: program.unwrap_or(rest), process, login, host }
    }
}

impl fmt::Display for ProgramName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.program)?;
        self.process.iter().try_for_each(|process| write!(f, "[{process}]"))?;
        match (self.login, self.host) {
            (None, None) => Ok(()),
            (login, host) => write!(f, " {}@{}", login.unwrap_or_default(), host.unwrap_or_default()),
        }
    }
}
