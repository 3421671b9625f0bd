//! The answer to an encoded request.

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
    /// An encoded [`Reply`], which may be a refusal.
    pub reply: Bytes,
}

impl EncodedReply {
    pub(crate) fn of(outcome: Outcome) -> Result<Self, StoreError> {
        let iosdb_engine_client::EncodedReply { revision, reply } = iosdb_engine_client::EncodedReply::of(outcome)?;
        Ok(Self { revision, reply })
    }

    /// Decodes the reply: one outcome for each operation.
    pub fn outcomes(&self) -> Result<Vec<OperationReply<'_>>, StoreError> {
        match Reply::decode(&self.reply) {
            Ok(Reply::Outcomes(outcomes)) => Ok(outcomes),
            Ok(Reply::Rejected(error)) => Err(StoreError::Refused(error)),
            Ok(Reply::Summary(brief)) => Err(StoreError::ReplyLost(brief)),
            Err(_) => Err(StoreError::UnexpectedReply),
        }
    }

    /// Decodes the reply to a single operation.
    pub fn outcome(&self) -> Result<OperationReply<'_>, StoreError> {
        let [outcome] = self.outcomes()?.try_into().map_err(|_| StoreError::UnexpectedReply)?;
        Ok(outcome)
    }

    /// Like [`EncodedReply::outcome`], but the result owns its bytes.
    pub fn executed(&self) -> Result<Executed, StoreError> {
        let result = OperationResult::from_reply(self.revision, &self.outcome()?);
        Ok(Executed { revision: self.revision, result: result.ok_or(StoreError::UnexpectedReply)? })
    }

    /// Whether the request was executed, but [its results are lost](StoreError::ReplyLost).
    pub fn has_lost_results(&self) -> bool {
        matches!(self.outcomes(), Err(StoreError::ReplyLost(ReplySummary::Done { .. })))
    }
}
