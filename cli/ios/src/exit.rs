//! Exit codes and user-facing errors. Each error has an exit code for scripts and a message for stderr.

use iosdb_admin::access::access_hint;
use iosdb_client::{ExecutionError, MemberError, MemberErrors, ReplySummary, StoreError, Unreachable};
use iosdb_core::{
    Fault, OpenError,
    client::{WhyNotDone, WhyUnknown},
    message::Rejection,
};
use iosdb_harness::LaunchError;
use iosdb_server::ServerError;
use iosdb_store::ReplyError;
use std::{fmt, process::ExitCode};

/// Exit codes. Scripts rely on the numbers, so they never change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Exit {
    Ok = 0,
    /// Any failure without a code of its own.
    Error = 1,
    /// The command line or the configuration is wrong.
    Usage = 2,
    /// The key does not exist, or the condition is false.
    False = 3,
    /// The operation has not taken effect and never will.
    NotDone = 4,
    /// The operation may have taken effect.
    Unknown = 5,
    /// No member responded, or there is no leader with a quorum.
    Unreachable = 6,
    /// The cluster responds, but has a problem.
    Unhealthy = 8,
    /// A lock was not acquired, because others hold it.
    LockNotAcquired = 9,
    /// A member stopped because its disk failed.
    Disk = 10,
    /// A member stopped because of a bug: a broken invariant or a panic.
    Invariant = 11,
    /// A member stopped because its state differs from that of other members.
    Divergence = 12,
    /// The user gave `ios` a command to run, and a process of that command is still running after SIGKILL.
    StillRunning = 13,
    /// The user's command cannot be started. Codes 126 and 127 mean the same as in shells.
    CannotRun = 126,
    CommandNotFound = 127,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// The error of a command: its exit code and message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct CommandError {
    pub exit: Exit,
    /// Empty if nothing should be printed, for example after a broken pipe.
    pub message: String,
    pub cause: Option<Cause>,
}

/// The causes of an error for which a command adds a hint to the message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// The client's TLS settings do not match those of the cluster. Holds the hint.
    Tls(&'static str),
    /// Authentication or authorization has failed.
    Denied,
    /// A request has timed out, and the message does not list the failed connections yet.
    Timeout,
}

impl Cause {
    pub fn of_member_error(error: &MemberError) -> Option<Self> {
        match error {
            MemberError::Refused(rejection) => Self::of_rejection(rejection),
            _ => access_hint(error).map(Self::Tls),
        }
    }

    fn of_rejection(rejection: &Rejection) -> Option<Self> {
        matches!(rejection, Rejection::Denied(_)).then_some(Self::Denied)
    }
}

impl CommandError {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), cause: None }
    }

    /// Records the cause of `errors`, unless a cause is already known. A cluster that denies a request is not
    /// unreachable, so the denial replaces such an error.
    pub fn caused_by<'e>(self, errors: impl IntoIterator<Item = &'e MemberError>) -> Self {
        let errors = Vec::from_iter(errors);
        match errors.iter().find(|error| error.is_denial()) {
            Some(denial) if self.exit == Exit::Unreachable => {
                Self { exit: Exit::NotDone, message: format!("not done: {denial}"), cause: Some(Cause::Denied) }
            }
            _ => Self { cause: self.cause.or(errors.into_iter().filter_map(Cause::of_member_error).min()), ..self },
        }
    }

    pub fn is_denial(&self) -> bool {
        self.cause == Some(Cause::Denied)
    }

    /// The error for a cluster that cannot be reached. The message begins with `prefix`.
    pub fn unreachable(prefix: &str, unreachable: impl Into<Unreachable>) -> Self {
        let unreachable = unreachable.into();
        Self::new(Exit::Unreachable, format!("{prefix}{unreachable}")).caused_by(unreachable.errors())
    }

    /// The error for endpoints whose errors are all [permanent](MemberError::is_permanent).
    pub fn misconfigured(errors: &MemberErrors) -> Self {
        let is_wrong_port = |error: &MemberError| matches!(error, MemberError::WrongPort(_));
        let describe = |(endpoint, error): &(String, MemberError)| {
            format!("{endpoint}{} {error}", if is_wrong_port(error) { " is" } else { ":" })
        };
        let mut message = errors.0.iter().map(describe).collect::<Vec<_>>().join("; ");
        if errors.errors().any(is_wrong_port) {
            message += ". Specify the `client` address of a member with --endpoints";
        }
        Self::new(Exit::Unreachable, message).caused_by(errors.errors())
    }

    /// An operating system error, formatted as "cannot {action}: {error}".
    pub fn system(action: &str, error: impl fmt::Display) -> Self {
        Self::new(Exit::Error, format!("cannot {action}: {error}"))
    }

    /// The error for a member that could not start.
    pub fn server(error: ServerError) -> Self {
        let exit = match &error {
            ServerError::Directory(_) | ServerError::NoAddress(_) | ServerError::Tls(_) => Exit::Usage,

            ServerError::Open { error: OpenError::Journal(_), .. } => Exit::Disk,
            ServerError::Open { error: OpenError::Diverged(_), .. } => Exit::Divergence,
            ServerError::Open { .. } | ServerError::Insecure { .. } | ServerError::Configuration(_) => Exit::Usage,
            // This is not `Exit::Usage`, because trying again can help, for example once a host name resolves.
            ServerError::Listen(_) | ServerError::System { .. } => Exit::Error,
        };
        Self::new(exit, error.to_string())
    }

    /// The error for a member that stopped itself because of a fault.
    pub fn from_fault(fault: &Fault) -> Self {
        let exit = match fault {
            Fault::Disk { .. } => Exit::Disk,
            Fault::State { .. } | Fault::Memory => Exit::Divergence,

            Fault::TooSmall | Fault::Outdated { .. } => Exit::Usage,
            Fault::Superseded { .. } => Exit::Disk,
            // The exit code is 0, so that service managers do not restart a removed member.
            Fault::Removed { .. } => Exit::Ok,
        };
        Self::new(exit, fault.to_string())
    }

    /// The error for an operation that has not taken effect and never will.
    pub fn not_done(reason: &WhyNotDone) -> Self {
        let is_unreachable = match reason {
            WhyNotDone::Deadline { last: None } | WhyNotDone::OtherCluster(_) => true,
            WhyNotDone::Deadline { last: Some(last) } => {
                matches!(
                    last,
                    Rejection::NotLeader { .. } | Rejection::NotReady | Rejection::NoData | Rejection::Deposed { .. }
                )
            }
            _ => false,
        };
        let exit = if is_unreachable { Exit::Unreachable } else { Exit::NotDone };
        let cause = match reason {
            WhyNotDone::Refused(rejection) | WhyNotDone::Deadline { last: Some(rejection) } => {
                Cause::of_rejection(rejection)
            }
            _ => None,
        };
        Self { exit, message: format!("not done: {reason}"), cause }
    }

    /// Converts the error of a request that only prepares an operation, such as the lease grant before a put. Even if
    /// the outcome of that request is unknown, the operation itself was not done.
    pub fn into_preparation_error(self) -> Self {
        match self.exit {
            Exit::Unknown => Self::new(Exit::Unreachable, "not done: the cluster did not respond in time"),
            _ => self,
        }
    }

    /// The error for an operation that might have taken effect.
    pub fn unknown(reason: &WhyUnknown) -> Self {
        Self::new(
            Exit::Unknown,
            format!("outcome unknown: {reason}; the operation may have taken effect, or may still do so"),
        )
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        let with_exit = |exit| Self::new(exit, error.to_string());
        let timeout = |error: Self| Self { cause: error.cause.or(Some(Cause::Timeout)), ..error };
        match &error {
            StoreError::NotDone(reason @ WhyNotDone::Deadline { .. }) => timeout(Self::not_done(reason)),
            StoreError::NotDone(reason) => Self::not_done(reason),
            StoreError::Unknown(reason) => timeout(Self::unknown(reason)),
            StoreError::Refused(error @ ExecutionError::LeaseNotFound(_)) => Self::new(Exit::False, error.to_string()),
            StoreError::Unreachable(errors) => with_exit(Exit::Unreachable).caused_by(errors.errors()),
            StoreError::Misconfigured(errors) => Self::misconfigured(errors),
            StoreError::Invalid(_) => with_exit(Exit::Usage),
            StoreError::Refused(_) | StoreError::ReplyLost(ReplySummary::Refused) => with_exit(Exit::NotDone),
            _ => with_exit(Exit::Error),
        }
    }
}

impl From<ReplyError> for CommandError {
    fn from(error: ReplyError) -> Self {
        match error {
            ReplyError::Rejected(error) => Self::new(Exit::NotDone, format!("not done: {error}")),
            ReplyError::Unexpected => Self::new(Exit::Error, "invalid response: it does not match the request"),
        }
    }
}

impl From<LaunchError> for CommandError {
    fn from(error: LaunchError) -> Self {
        Self::new(Exit::Error, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::permissions::Denial;

    #[test]
    fn no_response_and_a_rejection_have_different_exit_codes() {
        let exit = |reason| CommandError::not_done(&reason).exit;
        assert_eq!(exit(WhyNotDone::Deadline { last: None }), Exit::Unreachable);
        assert_eq!(exit(WhyNotDone::Deadline { last: Some(Rejection::NotReady) }), Exit::Unreachable);
        assert_eq!(exit(WhyNotDone::Deadline { last: Some(Rejection::OVERLOADED) }), Exit::NotDone);
        assert_eq!(exit(WhyNotDone::Refused(Rejection::TooLarge { limit: 1, actual: 2 })), Exit::NotDone);
    }

    #[test]
    fn cause_does_not_depend_on_the_text() {
        let error = |rejection| CommandError::not_done(&WhyNotDone::Refused(rejection));
        assert!(error(Rejection::Denied(Denial::Forbidden)).is_denial());
        assert!(!error(Rejection::Invalid(Denial::Forbidden.to_string())).is_denial());
    }
}
