//! The keys with which `age` encrypts and decrypts backups.

use crate::exit::{CommandError, Exit};
use age::{Encryptor, IdentityFile};
use std::{fmt, fs, io, path::Path, sync::Arc};

/// A public key.
#[derive(Clone)]
pub struct Recipient(Arc<dyn age::Recipient + Send + Sync>);

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recipient")
    }
}

impl Recipient {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        #[expect(deprecated, reason = "the `age-keygen` of most systems makes only these keys")]
        let classic = text.parse::<age::x25519::Recipient>().ok().map(|key| Self(Arc::new(key)));
        let post_quantum = text.parse::<age::pq::Recipient>().ok().map(|key| Self(Arc::new(key)));
        classic.or(post_quantum).ok_or("expected a public key of age, such as `age-keygen` prints: age1...")
    }
}

/// An encryptor for one file; `None` without recipients.
pub fn encryptor(recipients: &[Recipient]) -> Result<Option<Encryptor>, CommandError> {
    let keys = recipients.iter().map(|recipient| &*recipient.0 as &dyn age::Recipient);
    let encryptor = (!recipients.is_empty()).then(|| Encryptor::with_recipients(keys)).transpose();
    encryptor.map_err(|error| CommandError::new(Exit::Usage, format!("--recipient: {error}")))
}

/// The secret keys in a file from `age-keygen`.
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    pub fn read(path: &Path) -> io::Result<Self> {
        IdentityFile::from_buffer(&fs::read(path)?[..])?.into_identities().map(Self).map_err(io::Error::other)
    }

    pub fn iter(&self) -> impl Iterator<Item = &dyn age::Identity> {
        self.0.iter().map(|identity| &**identity as &dyn age::Identity)
    }
}
