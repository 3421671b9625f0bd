//! Decodes and encodes requests and replies of the real store.
//!
//! No other code of the checker uses the store, and this module uses only the store's encoding. The meaning of requests
//! is defined independently in [`crate::linearize::model`].
//!
//! An empty store is at revision 1, but a history begins at revision 0. [`change_count`] converts the store's
//! revisions to those of a history.

use super::{CommandReply, Metadata, Outcome, StoreCommand};
use bytes::Bytes;
use iosdb_core::{Revision, backup::RESTORE_GAP};
use iosdb_store as store;
use iosdb_store::{
    BadRequest, Codec, DecodeReplyError, Keys, Operation, Part, Range, RangeResult, Reply, Transaction, check,
};

/// Encodes a request. Fails for a request that the store would reject as malformed, such as one that writes a key
/// twice. No history may contain such a request.
pub fn encode_request(commands: &[StoreCommand]) -> Result<Bytes, BadRequest> {
    let mut request = Vec::new();
    for command in commands {
        let mut range_end = Vec::new();
        let operation = match command {
            StoreCommand::Get { key } => Operation::get(&key.0),
            StoreCommand::Exists { key } => {
                Operation::Range(Range { part: Part::Keys, ..Range::new(Keys::One(&key.0)) })
            }
            StoreCommand::Count => Operation::count(Keys::ALL),
            StoreCommand::List { prefix, limit, from, keys_only } => {
                let part = if *keys_only { Part::Keys } else { Part::Entries };
                let keys = Keys::with_prefix(&prefix.0, &from.0, &mut range_end);
                Operation::Range(Range { limit: *limit, part, ..Range::new(keys) })
            }
            StoreCommand::Put { key, value } => Operation::put(&key.0, &value.0),
            // The store has no append operation.
            StoreCommand::Append { .. } => return Err(BadRequest::Malformed),
            StoreCommand::Delete { key } => Operation::delete(&key.0),
            StoreCommand::Cas { key, expected, value } => {
                let expected = expected.as_ref().map(|expected| &expected.0[..]);
                Transaction::compare_and_set(&key.0, expected, &value.0).operation().encode(&mut request);
                continue;
            }
        };
        operation.encode(&mut request);
    }
    check(&request)?;
    Ok(Bytes::from(request))
}

/// The number of changes up to a revision. After a restore from a backup, the revisions of a simulated cluster are
/// offset by a multiple of [`RESTORE_GAP`]. That offset is removed.
pub fn change_count(revision: Revision) -> u64 {
    revision.0.saturating_sub(1) % RESTORE_GAP
}

/// Decodes the reply to `request`, which was executed at `revision`, into the outcome of the operation.
pub fn decode_outcome(request: &[StoreCommand], revision: Revision, reply: &[u8]) -> Result<Outcome, DecodeReplyError> {
    let revision = change_count(revision);
    let replies = match Reply::decode(reply)? {
        Reply::Outcomes(outcomes) if outcomes.len() == request.len() => {
            let replies =
                request.iter().zip(&outcomes).map(|(command, outcome)| convert_response(command, revision, outcome));
            replies.collect::<Option<_>>().ok_or(DecodeReplyError)?
        }
        Reply::Outcomes(_) => return Err(DecodeReplyError),
        Reply::Rejected(error) => vec![CommandReply::Error(error.to_string())],
        // A retry gets only a summary if the original reply was too long to cache. A summary has no results that could
        // be checked.
        Reply::Summary(_) => return Ok(Outcome::Unknown),
    };
    Ok(Outcome::Done { revision: Some(revision), answers: replies })
}

fn convert_response(
    command: &StoreCommand,
    revision: u64,
    outcome: &store::OperationReply<'_>,
) -> Option<CommandReply> {
    Some(match (command, outcome) {
        (StoreCommand::Get { .. }, store::OperationReply::Found(found)) => match found.first() {
            Some(pair) => {
                CommandReply::Value { value: pair.value.into(), metadata: Some(convert_metadata(&pair.metadata)) }
            }
            None if found.more => CommandReply::Omitted,
            None => CommandReply::Missing,
        },
        (StoreCommand::Exists { .. }, store::OperationReply::Found(found)) if found.more => CommandReply::Omitted,
        (StoreCommand::Exists { .. }, store::OperationReply::Found(found)) => {
            CommandReply::Exists { there: found.count > 0, modified: modified(found) }
        }
        (StoreCommand::Count, store::OperationReply::Found(found)) => CommandReply::Count(found.count),
        (StoreCommand::List { .. }, store::OperationReply::Found(found)) => {
            let pairs = found
                .pairs
                .items()
                .map(|pair| (pair.key.into(), pair.value.into(), Some(convert_metadata(&pair.metadata))));
            CommandReply::List { pairs: pairs.collect(), more: found.more }
        }
        (StoreCommand::Put { .. }, store::OperationReply::Written { .. }) => {
            CommandReply::Written { modified: Some(revision) }
        }
        (StoreCommand::Delete { .. }, store::OperationReply::Deleted(found)) => {
            CommandReply::Deleted { found: found.count > 0 }
        }
        (StoreCommand::Cas { .. }, store::OperationReply::Branch { succeeded: true, .. }) => {
            CommandReply::Swapped { modified: Some(revision) }
        }
        (StoreCommand::Cas { .. }, store::OperationReply::Branch { succeeded: false, outcomes }) => match &outcomes[..]
        {
            [store::OperationReply::Found(found)] => CommandReply::NotSwapped { modified: modified(found) },
            _ => return None,
        },
        _ => return None,
    })
}

fn modified(found: &RangeResult<'_>) -> Option<u64> {
    found.first().map(|pair| convert_metadata(&pair.metadata).modified)
}

fn convert_metadata(metadata: &store::Metadata) -> Metadata {
    Metadata {
        created: change_count(metadata.created),
        modified: change_count(metadata.modified),
        version: metadata.version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Data;

    #[test]
    fn invalid_request_or_reply_is_an_error() {
        assert_eq!(encode_request(&[]), Err(BadRequest::Empty));
        let append = StoreCommand::Append { key: Data::from("k"), value: Data::from("v") };
        assert_eq!(encode_request(&[append]), Err(BadRequest::Malformed));
        assert!(decode_outcome(&[StoreCommand::Count], Revision(1), &[9]).is_err());
        assert!(
            decode_outcome(&[StoreCommand::Count], Revision(1), &[0]).is_err(),
            "a reply needs one outcome per verb"
        );
    }
}
