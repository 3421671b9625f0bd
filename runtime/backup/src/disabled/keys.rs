//! Replaces `keys.rs` in a build without encryption. Every key is rejected, so the key types have no values, and a
//! backup that should be encrypted is never written in plaintext by mistake.

use crate::{
    error::{BackupError, UsageError},
    location::Location,
};
use iosdb_store::files::backup::Head;
use std::{
    io::{self, Read, Write},
    path::Path,
};

#[derive(Clone, Debug)]
pub enum Recipient {}

impl Recipient {
    pub fn parse(_: &str) -> Result<Self, UsageError> {
        Err(UsageError::NoExtras)
    }
}

pub fn check(_: &[Recipient]) -> Result<(), UsageError> {
    Ok(())
}

pub struct Output<W>(W);

impl<W: Write> Output<W> {
    pub fn new(sink: W, _: &[Recipient], _: Option<&Head>) -> io::Result<Self> {
        Ok(Self(sink))
    }

    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    pub fn finish(self) -> io::Result<W> {
        Ok(self.0)
    }
}

pub enum Identities {}

impl Identities {
    pub fn read(_: &Path) -> Result<Self, UsageError> {
        Err(UsageError::NoExtras)
    }
}

pub fn decrypt(file: &Location, _: Box<dyn Read>, _: Option<&Identities>) -> Result<Box<dyn Read>, BackupError> {
    Err(UsageError::EncryptedWithoutExtras(file.input_name()).into())
}
