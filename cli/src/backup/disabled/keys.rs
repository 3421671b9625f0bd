//! Takes the place of `keys.rs` in a build without encryption. Every key is refused, so the types of keys have no
//! values, and nothing is written in plaintext by mistake.

use super::{NO_EXTRAS, input::invalid, location::Location};
use crate::exit::{CommandError, Exit};
use std::{
    io::{self, Read, Write},
    path::Path,
};

#[derive(Clone, Debug)]
pub enum Recipient {}

impl Recipient {
    pub fn parse(_: &str) -> Result<Self, &'static str> {
        Err(NO_EXTRAS)
    }
}

pub fn check(_: &[Recipient]) -> Result<(), CommandError> {
    Ok(())
}

pub struct Output<W>(W);

impl<W: Write> Output<W> {
    pub fn new(sink: W, _: &[Recipient]) -> io::Result<Self> {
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
    pub fn read(_: &Path) -> io::Result<Self> {
        Err(io::Error::other(NO_EXTRAS))
    }
}

pub fn decrypt(file: &Location, _: Box<dyn Read>, _: Option<&Identities>) -> Result<Box<dyn Read>, CommandError> {
    Err(CommandError { exit: Exit::Usage, ..invalid(file, &format!("is encrypted, but {NO_EXTRAS}")) })
}
