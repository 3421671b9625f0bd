//! Replaces the module `s3` in a build without S3. Every S3 path is rejected, so these types have no values.

use crate::error::UsageError;
use std::{convert::Infallible, fmt, io};

#[derive(Clone)]
pub struct S3Path(Infallible);

impl fmt::Display for S3Path {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {}
    }
}

impl S3Path {
    pub fn parse(_: &str) -> Result<Self, UsageError> {
        Err(UsageError::NoExtras)
    }

    pub fn join(&self, _: &str) -> Self {
        match self.0 {}
    }

    pub fn with_name(&self, _: &str) -> Self {
        match self.0 {}
    }

    pub fn list(&self) -> io::Result<Vec<String>> {
        match self.0 {}
    }

    pub fn open(&self) -> io::Result<io::Empty> {
        match self.0 {}
    }

    pub fn delete(&self) -> io::Result<()> {
        match self.0 {}
    }
}

pub struct Upload(Infallible);

impl Upload {
    pub fn new(path: S3Path) -> Self {
        match path.0 {}
    }

    pub fn write(&mut self, _: &[u8]) -> io::Result<()> {
        match self.0 {}
    }

    pub fn finish(self) -> io::Result<u64> {
        match self.0 {}
    }
}
