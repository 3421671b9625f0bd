//! The keys with which `age` encrypts and decrypts backups.

use crate::{
    error::{BackupError, Defect, UsageError},
    location::Location,
};
use age::{DecryptError, Decryptor, EncryptError, Encryptor, IdentityFile, stream::StreamWriter};
use age_core::format::{FileKey, Stanza};
use iosdb_core::service::backup_file::{HEAD_STANZA, Head};
use std::{
    fmt, fs,
    io::{self, BufReader, Read, Write},
    path::Path,
    sync::Arc,
};

/// A public key.
#[derive(Clone)]
pub struct Recipient(Arc<dyn age::Recipient + Send + Sync>);

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recipient")
    }
}

impl Recipient {
    pub fn parse(text: &str) -> Result<Self, UsageError> {
        #[expect(deprecated, reason = "the `age-keygen` of most systems makes only these keys")]
        let classic = text.parse::<age::x25519::Recipient>().ok().map(|key| Self(Arc::new(key)));
        let post_quantum = text.parse::<age::pq::Recipient>().ok().map(|key| Self(Arc::new(key)));
        classic.or(post_quantum).ok_or(UsageError::NotARecipient)
    }
}

/// A recipient that also writes the first line of a backup into the header of the encrypted file: see
/// [`crate::occupant`]. It wraps a real recipient, because `age` requires the same labels from all recipients.
struct RecipientWithHead {
    recipient: Recipient,
    head: Head,
}

impl age::Recipient for RecipientWithHead {
    #[expect(clippy::disallowed_types, reason = "the trait requires it")]
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, std::collections::HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = self.recipient.0.wrap_file_key(file_key)?;
        // The line is a valid argument, because it consists of printable ASCII without spaces. The addresses of the
        // members stay encrypted.
        let args = vec![self.head.clone().with_family([], &[]).line().trim_end().to_owned()];
        stanzas.push(Stanza { tag: HEAD_STANZA.to_owned(), args, body: Vec::new() });
        Ok((stanzas, labels))
    }
}

fn encryptor(recipients: &[Recipient]) -> Result<Encryptor, EncryptError> {
    Encryptor::with_recipients(recipients.iter().map(|recipient| &*recipient.0 as &dyn age::Recipient))
}

/// Fails for a mix of key types that `age` rejects.
pub fn check(recipients: &[Recipient]) -> Result<(), UsageError> {
    let result = if recipients.is_empty() { Ok(()) } else { encryptor(recipients).map(drop) };
    result.map_err(|error| UsageError::Recipients(io::Error::other(error)))
}

/// A writer that encrypts if there are recipients.
pub enum Output<W> {
    Plain(W),
    Encrypted(Box<StreamWriter<W>>),
}

impl<W: Write> Output<W> {
    /// `head` is the header of the backup that will be written, or `None` for a segment.
    pub fn new(sink: W, recipients: &[Recipient], head: Option<&Head>) -> io::Result<Self> {
        let mut recipients = recipients.to_vec();
        let Some(first) = recipients.first_mut() else { return Ok(Self::Plain(sink)) };
        if let Some(head) = head {
            *first = Recipient(Arc::new(RecipientWithHead { recipient: first.clone(), head: head.clone() }));
        }
        Ok(Self::Encrypted(encryptor(&recipients).map_err(io::Error::other)?.wrap_output(sink)?.into()))
    }

    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(sink) => sink.write_all(bytes),
            Self::Encrypted(output) => output.write_all(bytes),
        }
    }

    pub fn finish(self) -> io::Result<W> {
        match self {
            Self::Plain(sink) => Ok(sink),
            Self::Encrypted(output) => output.finish(),
        }
    }
}

/// The secret keys in a file from `age-keygen`.
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    pub fn read(path: &Path) -> Result<Self, UsageError> {
        let read = || IdentityFile::from_buffer(&fs::read(path)?[..])?.into_identities().map_err(io::Error::other);
        read().map(Self).map_err(|error| UsageError::Identities { path: path.to_owned(), error })
    }
}

pub fn decrypt(
    file: &Location,
    input: Box<dyn Read>,
    identities: Option<&Identities>,
) -> Result<Box<dyn Read>, BackupError> {
    let identities = identities.ok_or_else(|| UsageError::NoIdentity(file.input_name()))?;
    let keys = identities.0.iter().map(|identity| &**identity as &dyn age::Identity);
    match Decryptor::new_buffered(BufReader::new(input)).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(reader) => Ok(Box::new(reader)),
        Err(DecryptError::NoMatchingKeys) => Err(UsageError::WrongIdentity(file.input_name()).into()),
        Err(DecryptError::Io(error)) => Err(file.read_error()(error)),
        Err(_) => Err(file.defect_error(Defect::Corrupted)),
    }
}
