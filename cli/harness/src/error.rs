//! The error type of this crate.

use std::fmt;

/// An error with a message for the user that says what has failed, and why.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct LaunchError(pub(crate) String);

impl LaunchError {
    pub(crate) fn cannot(action: impl fmt::Display, cause: impl fmt::Display) -> Self {
        Self(format!("cannot {action}: {cause}"))
    }
}
