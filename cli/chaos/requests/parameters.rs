//! The keys, the lease and the revisions that hostile states create and that requests refer to.

use argon2::{Argon2, Params, PasswordHasher};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::Keys;
use std::sync::LazyLock;

pub const PREFIX: &str = "eve/s/";
const END: &str = "eve/s0";
pub const RANGE: Keys<'static> = Keys::Between(PREFIX.as_bytes(), END.as_bytes());
pub const LEASE: LeaseId = LeaseId(1);
/// The largest payload. It is below the size limits of a request, even in base64.
pub const BYTES_MAX: usize = 1_400_000;
pub const PASSWORD: &str = "password";

/// The cheapest possible hash of [`PASSWORD`], because the search starts hundreds of members.
pub static HASH: LazyLock<String> = LazyLock::new(|| {
    let hasher = Argon2::from(Params::new(8, 1, 1, None).expect("these are the lowest costs"));
    hasher.hash_password_with_salt(PASSWORD.as_bytes(), &[0; 16]).expect("the password is short").to_string()
});

/// A key of a state. Every state has the key 0.
pub fn key(number: usize) -> String {
    format!("{PREFIX}{number:058}")
}

/// What requests need to know about the current state, in order to target it.
#[derive(Clone, Debug, Default)]
pub struct StateParameters {
    /// The size of the state. Requests grow with it.
    pub size: usize,
    /// The oldest revision of the state that can be read.
    pub(crate) first_revision: Revision,
    pub(crate) last_revision: Revision,
    /// The filler for all free text in a request: a value, a name or a new key.
    pub(crate) filler: String,
}

impl StateParameters {
    pub fn new(size: usize) -> Self {
        Self { size, filler: "w".to_owned(), ..Self::default() }
    }

    /// How often one request repeats a part of `bytes` bytes.
    pub(crate) fn repeat_count(&self, bytes: usize) -> usize {
        (self.size / 16).min(BYTES_MAX / bytes.max(1)).max(1)
    }

    /// Replaces the placeholders in repetition `number` of a template. `<KEY>` is a key of the state, and `<NEW>` is a
    /// key that need not exist. `encode_bytes` encodes the placeholders that stand for bytes.
    pub(crate) fn fill_template(&self, template: &str, number: usize, encode_bytes: fn(&str) -> String) -> String {
        let value = |name: &str| match name {
            "KEY" => encode_bytes(&key(number)),
            "NEW" => encode_bytes(&format!("eve/{}{number}", self.filler)),
            "PREFIX" => encode_bytes(PREFIX),
            "END" => encode_bytes(END),
            "LOCK" => encode_bytes(PREFIX.trim_end_matches('/')),
            "VALUE" => encode_bytes(&self.filler),
            "WORD" => self.filler.clone(),
            "BCRYPT" => encode_bytes(&format!("$2a$04${}", ".".repeat(53))),
            "PASSWORD" => PASSWORD.to_owned(),
            "LEASE" => LEASE.0.to_string(),
            "FIRST" => self.first_revision.0.to_string(),
            "SECOND" => (self.first_revision.0 + 1).to_string(),
            "LAST" => self.last_revision.0.to_string(),
            _ => panic!("{template} has the unknown placeholder {name}"),
        };
        let parts = template.split(['<', '>']).enumerate();
        parts.map(|(index, part)| if index % 2 == 0 { part.to_owned() } else { value(part) }).collect()
    }
}
