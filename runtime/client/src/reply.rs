//! The reply to an encoded request.

use crate::{
    error::StoreError,
    transaction::{Executed, OperationResult},
};
use bytes::Bytes;
use iosdb_core::{Revision, client::Outcome};
use iosdb_store::{OperationReply, Reply, ReplySummary};

/// The result of [`Store::send`](crate::Store::send).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedReply {
    /// For a read, the revision that it saw. For a write, the revision that it created.
    pub revision: Revision,
    /// An encoded [`Reply`], which may be a rejection.
    pub reply: Bytes,
}

impl EncodedReply {
    pub(crate) fn of(outcome: Outcome) -> Result<Self, StoreError> {
        let iosdb_engine_client::EncodedReply { revision, reply } = iosdb_engine_client::EncodedReply::of(outcome)?;
        Ok(Self { revision, reply })
    }

    /// Decodes the reply: one outcome for each operation.
    ///
    /// # Errors
    /// Returns [`StoreError::Refused`] if the store rejected the request, [`StoreError::ReplyLost`] if only a summary
    /// of the reply arrived, and [`StoreError::UnexpectedReply`] if the bytes are not a reply of the store.
    pub fn outcomes(&self) -> Result<Vec<OperationReply<'_>>, StoreError> {
        match Reply::decode(&self.reply) {
            Ok(Reply::Outcomes(outcomes)) => Ok(outcomes),
            Ok(Reply::Rejected(error)) => Err(StoreError::Refused(error)),
            Ok(Reply::Summary(summary)) => Err(StoreError::ReplyLost(summary)),
            Err(_) => Err(StoreError::UnexpectedReply),
        }
    }

    /// Decodes the reply to a single operation.
    ///
    /// # Errors
    /// Fails like [`EncodedReply::outcomes`], and with [`StoreError::UnexpectedReply`] unless there is exactly one
    /// outcome.
    pub fn outcome(&self) -> Result<OperationReply<'_>, StoreError> {
        let [outcome] = self.outcomes()?.try_into().map_err(|_| StoreError::UnexpectedReply)?;
        Ok(outcome)
    }

    /// Like [`EncodedReply::outcome`], but the result owns its bytes.
    ///
    /// # Errors
    /// Fails like [`EncodedReply::outcome`], and with [`StoreError::UnexpectedReply`] if [`OperationResult`] cannot
    /// represent the outcome.
    pub fn executed(&self) -> Result<Executed, StoreError> {
        let result = OperationResult::from_reply(self.revision, &self.outcome()?);
        Ok(Executed { revision: self.revision, result: result.ok_or(StoreError::UnexpectedReply)? })
    }

    /// Whether the request was executed, but [its results are lost](StoreError::ReplyLost).
    pub fn has_lost_results(&self) -> bool {
        matches!(self.outcomes(), Err(StoreError::ReplyLost(ReplySummary::Done { .. })))
    }
}
