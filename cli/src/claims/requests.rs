//! Store requests that the claim commands (`ios lock`, `ios elect` and others) share, and the mapping from store errors
//! to exit codes.

use crate::exit::{CommandError, Exit};
use iosdb_client::{BriefReply, ExecutionError, LeaseId, Store, StoreError};
use iosdb_core::Span;

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        let exit = match &error {
            StoreError::NotDone(why) => return CommandError::not_done(why),
            StoreError::Unknown(why) => return CommandError::unknown(why),
            StoreError::Refused(error @ ExecutionError::LeaseNotFound(_)) => {
                return CommandError::new(Exit::False, error.to_string());
            }
            StoreError::Unreachable(errors) => {
                return CommandError::new(Exit::Unreachable, error.to_string()).caused_by(errors.errors());
            }
            StoreError::Invalid(_) => Exit::Usage,
            StoreError::Refused(_) | StoreError::ReplyLost(BriefReply::Refused) => Exit::NotDone,
            _ => Exit::Error,
        };
        CommandError::new(exit, error.to_string())
    }
}

/// Fails if a different cluster now answers at the client's addresses. Without this check, the client would wait
/// forever for the original cluster.
pub fn check_cluster(store: &Store) -> Result<(), CommandError> {
    // Any key will do: the read only tests whether the original cluster still answers at another address.
    match store.seems_replaced().then(|| store.get("-").map_err(CommandError::from)) {
        Some(Err(error)) if error.exit == Exit::Unreachable => Err(error),
        _ => Ok(()),
    }
}

/// Grants the lease that a following write will use. A failure is reported as "the write was not done".
pub fn grant(store: &Store, ttl: Span) -> Result<LeaseId, CommandError> {
    store.grant(ttl.into()).map_err(|error| CommandError::from(error).into_preparation_error())
}
