//! The error type of this crate.

use std::fmt;

/// A sentence for the user: what has failed, and why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LaunchError(pub(crate) String);

impl LaunchError {
    pub(crate) fn cannot(action: impl fmt::Display, cause: impl fmt::Display) -> Self {
        Self(format!("cannot {action}: {cause}"))
    }
}

impl fmt::Display for LaunchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for LaunchError {}
