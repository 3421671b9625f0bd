//! The outcome of a fault, and the reasons why a run ends early.

use iosdb::exit::CommandError;
use iosdb_harness::LaunchError;

/// The outcome of an injected fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FaultOutcome {
    /// It took effect; the text is the proof.
    TookEffect(String),
    /// It had no effect this time; the text is the reason.
    NoEffect(String),
    /// It cannot be injected on this machine; the text is the reason.
    Skipped(String),
}

/// The reason why a run ends early.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunError {
    /// The cluster broke a promise.
    Violation(String),
    /// `ios-chaos` itself failed.
    Failed(CommandError),
    /// The user stopped the run.
    Stopped,
}

impl From<CommandError> for RunError {
    fn from(failure: CommandError) -> Self {
        RunError::Failed(failure)
    }
}

impl From<LaunchError> for RunError {
    fn from(error: LaunchError) -> Self {
        RunError::Failed(error.into())
    }
}

/// An error of the operating system. `doing` is the failed action, as in "list a directory".
pub fn failed(doing: &str, error: impl std::fmt::Display) -> RunError {
    RunError::Failed(CommandError::system(doing, error))
}
