//! The outcome of a fault, and the reasons why a run ends early.

use iosdb::exit::CommandError;
use iosdb_harness::LaunchError;

/// The outcome of an injected fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FaultOutcome {
    /// The fault took effect; the text is the proof.
    TookEffect(String),
    /// The fault had no effect this time; the text is the reason.
    NoEffect(String),
    /// The fault cannot be injected on this machine; the text is the reason.
    Skipped(String),
}

/// The reason why a run ends early.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunError {
    /// The cluster violated a guarantee.
    Violation(String),
    /// `ios-chaos` itself failed.
    Failed(CommandError),
    /// The user stopped the run.
    Stopped,
}

impl From<CommandError> for RunError {
    fn from(error: CommandError) -> Self {
        RunError::Failed(error)
    }
}

impl From<LaunchError> for RunError {
    fn from(error: LaunchError) -> Self {
        RunError::Failed(error.into())
    }
}

/// Wraps an operating system error. `action` is the failed action, as in "list a directory".
pub fn system_error(action: &str, error: impl std::fmt::Display) -> RunError {
    RunError::Failed(CommandError::system(action, error))
}

pub fn violation(reason: impl ToString) -> RunError {
    RunError::Violation(reason.to_string())
}

/// Returns a violation with `message` unless `condition` is true.
pub fn ensure(condition: bool, message: impl ToString) -> Result<(), RunError> {
    if condition { Ok(()) } else { Err(violation(message)) }
}
