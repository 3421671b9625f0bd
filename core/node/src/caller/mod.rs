//! The caller of a request: user, network address and program.
//!
//! The member that holds the connection fills in the user and the address, so a client cannot forge them. The program
//! name comes from the client, and nothing verifies it. A [`Caller`] is created once per connection, and shared by its
//! requests. A caller has the same encoding in memory as in a [batch](crate::batch), so applying a write can borrow a
//! [`CallerRef`] from the batch's bytes. The encoding is:
//!
//! ```text
//! length u8, then IP address and port (0, 6 or 18 bytes)     length u8, then the user     the program
//! ```
//! The encoding of the anonymous caller is empty. The user field has two forms: a bare name from a certificate, or a
//! tag for the kind of [`Principal`] followed by that principal's data. The first byte tells the forms apart, because
//! tags are control characters, which names cannot contain.

pub mod fair;
pub mod permissions;

use crate::caller::fair::Tenant;
use alloc::{string::String, sync::Arc, vec::Vec};
use core::{
    fmt,
    net::{IpAddr, SocketAddr},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The sender of a request. A clone allocates nothing. The default is anonymous.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>", into = "Vec<u8>")]
pub struct Caller(Option<Arc<[u8]>>);

/// A borrowed [`Caller`].
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct CallerRef<'a>(&'a [u8]);

/// The authenticated identity of a caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Principal<'a> {
    /// The caller has presented no credentials.
    Nobody,
    /// The name in a verified certificate.
    Certified(&'a str),
    /// A user authenticated by password or token. `version` is the version of the user's password at the login. The
    /// service no longer accepts this principal once the password has another version.
    LoggedIn { name: &'a str, version: u64 },
    /// The caller has presented a wrong password or token. This overrides a valid certificate.
    Rejected,
    /// A member's own process.
    Member,
}

// The tags that begin an encoded principal. `RELAYED` is a bit that is combined with another tag: see
// `Caller::as_relayed`.
const CERTIFIED: u8 = 1;
const LOGGED_IN: u8 = 2;
const REJECTED: u8 = 3;
const MEMBER: u8 = 4;
const RELAYED: u8 = 8;

/// A user name with its password. The `Debug` output omits the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The name of the user.
    pub user: String,
    /// The user's password, in plain text.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The error for a user name that is too long or has control characters. Such a name is not truncated, because the
/// result might be another user's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a user name has at most {} bytes, and no control characters", Caller::USER_MAX)]
pub struct UserNameError;

impl Caller {
    pub const ANONYMOUS: Caller = Caller(None);
    /// Maximum length of a user name, in bytes.
    pub const USER_MAX: usize = 160;
    /// Maximum length of a program name, in bytes.
    pub const PROGRAM_MAX: usize = 64;

    /// A caller with an address, but no user or program.
    pub fn from_address(address: SocketAddr) -> Self {
        let mut bytes = match address.ip().to_canonical() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        bytes.extend_from_slice(&address.port().to_le_bytes());
        Self::from_parts([&bytes, &[], &[]])
    }

    /// The caller of the requests that a member makes for itself.
    pub fn member() -> Self {
        Self::ANONYMOUS.as_member()
    }

    /// This caller as [`Principal::Member`]. A member uses the result for the internal requests with which it checks
    /// this caller's password or token. The address is kept, so those requests count against the fair share of that
    /// address.
    #[must_use]
    pub fn as_member(&self) -> Self {
        self.with_principal(&[&[MEMBER]])
    }

    /// This caller, with a certificate for `user`.
    pub fn with_user(&self, user: &str) -> Result<Self, UserNameError> {
        Self::check_user(user).map(|()| self.with_principal(&[user.as_bytes()]))
    }

    /// This caller as [`Principal::LoggedIn`].
    pub fn with_login(&self, user: &str, version: u64) -> Result<Self, UserNameError> {
        Self::check_user(user).map(|()| self.with_principal(&[&[LOGGED_IN], &version.to_le_bytes(), user.as_bytes()]))
    }

    /// This caller as [`Principal::Rejected`].
    #[must_use]
    pub fn with_rejected_credentials(&self) -> Self {
        self.with_principal(&[&[REJECTED]])
    }

    /// Checks that `user` is a valid user name: at most [`Caller::USER_MAX`] bytes, without control characters.
    pub fn check_user(user: &str) -> Result<(), UserNameError> {
        if user.len() > Self::USER_MAX || user.contains(char::is_control) { Err(UserNameError) } else { Ok(()) }
    }

    /// This caller, marked as relayed: a member's gateway sends the caller's request in a session that the member owns.
    #[must_use]
    pub(crate) fn as_relayed(&self) -> Self {
        match self.borrowed().split_principal_tag() {
            (0, _) => self.clone(),
            (kind, rest) => self.with_principal(&[&[kind | RELAYED], rest]),
        }
    }

    fn with_principal(&self, principal: &[&[u8]]) -> Self {
        let [address, _, program] = self.borrowed().parts();
        Self::from_parts([address, &principal.concat(), program])
    }

    /// This caller with the name of its program. The name appears in logs and terminals, so it is truncated to
    /// [`Caller::PROGRAM_MAX`] bytes, and each byte that is not printable ASCII becomes `?`.
    #[must_use]
    pub fn with_program(&self, name: impl AsRef<[u8]>) -> Self {
        let printable = |byte: &u8| if matches!(byte, b' '..=b'~') { *byte } else { b'?' };
        let program: Vec<u8> = name.as_ref().iter().take(Self::PROGRAM_MAX).map(printable).collect();
        let [address, user, _] = self.borrowed().parts();
        Self::from_parts([address, user, &program])
    }

    #[inline]
    pub fn borrowed(&self) -> CallerRef<'_> {
        CallerRef(self.0.as_deref().unwrap_or_default())
    }

    fn from_parts([address, user, program]: [&[u8]; 3]) -> Self {
        if address.is_empty() && user.is_empty() && program.is_empty() {
            return Self::ANONYMOUS;
        }
        Self(Some([&[address.len() as u8], address, &[user.len() as u8], user, program].concat().into()))
    }
}

impl<'a> CallerRef<'a> {
    pub fn principal(self) -> Principal<'a> {
        let (kind, rest) = self.split_principal_tag();
        let logged_in = |(version, name): (&[u8; 8], &'a [u8])| {
            Some(Principal::LoggedIn { name: non_empty_str(name)?, version: u64::from_le_bytes(*version) })
        };
        let principal = match kind & !RELAYED {
            0 => Some(Principal::Nobody),
            CERTIFIED => non_empty_str(rest).map(Principal::Certified),
            LOGGED_IN => rest.split_first_chunk().and_then(logged_in),
            MEMBER => Some(Principal::Member),
            _ => None,
        };
        principal.unwrap_or(Principal::Rejected)
    }

    /// The name of the authenticated user.
    pub fn user(self) -> Option<&'a str> {
        match self.principal() {
            Principal::Certified(name) | Principal::LoggedIn { name, .. } => Some(name),
            Principal::Nobody | Principal::Rejected | Principal::Member => None,
        }
    }

    /// The tenant that this caller's requests count against: the user if authenticated, or else the IP address.
    #[inline]
    pub fn tenant(self) -> Tenant {
        let address_tenant = || self.address().map(|address| Tenant::of_address(address.ip()));
        self.user().map(Tenant::of_user).or_else(address_tenant).unwrap_or_default()
    }

    /// A hash of all parts except the port, so it is the same for all connections of a program. `None` for a caller
    /// without an address.
    #[inline]
    pub fn hash_without_port(self, seed: u64) -> Option<u64> {
        let (length, rest) = self.0.split_first()?;
        let (address, names) = rest.split_at_checked(usize::from(*length))?;
        let (ip, _) = address.split_last_chunk::<2>()?;
        Some(xxh3_64_with_seed(names, xxh3_64_with_seed(ip, seed)))
    }

    /// Whether this caller's request is sent in a member's session, rather than in a session of the caller's own user.
    pub(crate) fn is_in_session_of_member(self) -> bool {
        let (kind, _) = self.split_principal_tag();
        kind == MEMBER || kind & RELAYED != 0
    }

    /// Whether both callers have the same authenticated identity, and so may receive each other's replies.
    pub(crate) fn has_same_principal(self, other: CallerRef<'_>) -> bool {
        self.split_principal_tag() == other.split_principal_tag()
    }

    /// Splits the encoded principal into its tag (0 if unauthenticated) and the remaining bytes.
    fn split_principal_tag(self) -> (u8, &'a [u8]) {
        match self.parts()[1] {
            [] => (0, &[]),
            [kind @ ..b' ', rest @ ..] => (*kind, rest),
            name => (CERTIFIED, name),
        }
    }

    /// The client's address, as seen by the member that holds the connection.
    pub fn address(self) -> Option<SocketAddr> {
        let (ip, port) = self.parts()[0].split_last_chunk()?;
        let ip = <[u8; 4]>::try_from(ip).map(IpAddr::from).or(<[u8; 16]>::try_from(ip).map(IpAddr::from));
        Some(SocketAddr::new(ip.ok()?, u16::from_le_bytes(*port)))
    }

    /// The program name that the client reports. It is not authenticated.
    pub fn program(self) -> Option<&'a str> {
        non_empty_str(self.parts()[2])
    }

    /// The parts that identify this caller as the author of a change: the raw bytes of the IP address, the user's name
    /// and the program, without validation. The port is left out, so the result is the same for all connections of one
    /// client.
    #[inline]
    pub fn author_bytes(self) -> [&'a [u8]; 3] {
        let [address, _, program] = self.parts();
        let (kind, rest) = self.split_principal_tag();
        let user = match kind & !RELAYED {
            CERTIFIED => rest,
            LOGGED_IN => rest.get(size_of::<u64>()..).unwrap_or_default(),
            _ => &[],
        };
        [&address[..address.len().saturating_sub(size_of::<u16>())], user, program]
    }

    #[inline]
    pub fn is_anonymous(self) -> bool {
        self.0.is_empty()
    }

    pub fn to_caller(self) -> Caller {
        Caller((!self.is_anonymous()).then(|| self.0.into()))
    }

    /// Wraps the bytes of a caller that were read from a batch. All methods tolerate arbitrary bytes, so decoding a
    /// batch need not validate its callers.
    #[inline]
    pub(crate) fn from_bytes(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The encoded form: at most 255 bytes.
    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// The encoded address, principal and program. A part that is missing or malformed is empty.
    fn parts(self) -> [&'a [u8]; 3] {
        let split = |bytes: &'a [u8]| {
            let (length, rest) = bytes.split_first()?;
            rest.split_at_checked(usize::from(*length))
        };
        let (address, rest) = split(self.0).unwrap_or_default();
        let (user, program) = split(rest).unwrap_or_default();
        [address, user, program]
    }
}

fn non_empty_str(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.is_empty())
}

impl TryFrom<Vec<u8>> for Caller {
    type Error = &'static str;

    fn try_from(bytes: Vec<u8>) -> Result<Self, Self::Error> {
        if bytes.len() <= u8::MAX.into() { Ok(CallerRef(&bytes).to_caller()) } else { Err("the caller is too long") }
    }
}

impl From<Caller> for Vec<u8> {
    fn from(caller: Caller) -> Self {
        caller.borrowed().0.to_vec()
    }
}

/// `user@address (program)`, without the parts that are unknown.
impl fmt::Display for CallerRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.user(), self.address()) {
            (Some(user), Some(address)) => write!(f, "{user}@{address}")?,
            (Some(user), None) => f.write_str(user)?,
            (None, Some(address)) => write!(f, "{address}")?,
            (None, None) if self.principal() == Principal::Member => f.write_str("a member")?,
            (None, None) => f.write_str("anonymous")?,
        }
        self.program().map_or(Ok(()), |program| write!(f, " ({program})"))
    }
}

impl fmt::Debug for CallerRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.borrowed(), f)
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn caller_at(address: &str) -> Caller {
        Caller::from_address(address.parse().unwrap())
    }

    #[test]
    fn address_user_and_program_can_be_read_back() {
        let ada = caller_at("10.0.0.7:4100").with_program("ios").with_user("ada").unwrap();
        assert_eq!(ada.to_string(), "ada@10.0.0.7:4100 (ios)");
        assert_eq!(caller_at("[::ffff:10.0.0.7]:1"), caller_at("10.0.0.7:1"));
        assert_eq!(caller_at("[fe80::1]:9").to_string(), "[fe80::1]:9");
        assert_eq!(Caller::ANONYMOUS.with_program(""), Caller::ANONYMOUS);
    }

    #[test]
    fn lengths_are_bounded_and_a_user_is_never_shortened() {
        let longest =
            caller_at("[fe80::1]:9").with_user(&"u".repeat(Caller::USER_MAX)).unwrap().with_program([0x1b; 999]);
        assert!(longest.borrowed().bytes().len() <= 255);
        assert_eq!(longest.borrowed().program(), Some(&*"?".repeat(Caller::PROGRAM_MAX)));
        assert_eq!(longest.with_user(&"u".repeat(Caller::USER_MAX + 1)), Err(UserNameError));
        assert_eq!(longest.with_user("a\nb"), Err(UserNameError));
        let name = "u".repeat(Caller::USER_MAX);
        let relayed = longest.with_login(&name, 7).unwrap().as_relayed();
        assert_eq!(Caller::try_from(Vec::from(relayed.clone())), Ok(relayed.clone()));
        assert_eq!(relayed.borrowed().principal(), Principal::LoggedIn { name: &name, version: 7 });
        assert_eq!(longest.as_relayed().borrowed().principal(), Principal::Certified(&name));
        assert_eq!(longest.with_rejected_credentials().as_relayed().borrowed().principal(), Principal::Rejected);
    }

    #[test]
    fn a_tenant_is_a_user_or_else_an_ip_address() {
        let tenant = |caller: Caller| caller.borrowed().tenant();
        let ada = tenant(caller_at("10.0.0.7:1").with_user("ada").unwrap());
        assert_eq!(tenant(caller_at("10.0.0.8:2").with_login("ada", 3).unwrap().as_relayed()), ada);
        assert_ne!(tenant(caller_at("10.0.0.7:1").with_user("bob").unwrap()), ada);
        assert_eq!(
            tenant(caller_at("10.0.0.7:1").with_rejected_credentials()),
            tenant(caller_at("10.0.0.7:2").with_program("ios").as_member())
        );
        assert_ne!(tenant(caller_at("10.0.0.7:1")), tenant(caller_at("10.0.0.8:1")));
    }

    #[test]
    fn malformed_bytes_have_no_parts() {
        for bytes in [&[9][..], &[1, 1, 7], &[0, 1, 0xff, 0xff]] {
            assert_eq!(CallerRef::from_bytes(bytes).to_string(), "anonymous");
        }
    }
}
