//! The service `History`: who changed a key, and when.

use super::{OperationResult, encode_request, only_result};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::iospb::{self, HistoryChange, HistoryRequest, HistoryResponse, RevisionRequest, RevisionResponse},
};
use bytes::Bytes;
use iosdb_core::{Revision, UnixTime, client::ExecutionMode, message::ReadMode};
use iosdb_store::{Author, ChangeQuery, Keys, Operation, TimestampedEvent};

// The comments in `history.proto` repeat these numbers.
const DEFAULT_PAGE_LEN: u32 = 100;
const PAGE_LEN_MAX: u32 = 1000;
const DEFAULT_VALUE_BYTES: u32 = 4096;

const READ: ExecutionMode = ExecutionMode::Read(ReadMode::Leader);

pub async fn list(call: &Call, arguments: HistoryRequest) -> Result<HistoryResponse, Error> {
    let mut range_end = Vec::new();
    let query = ChangeQuery {
        keys: if arguments.prefix {
            Keys::with_prefix(&arguments.key, b"", &mut range_end)
        } else {
            Keys::One(&arguments.key)
        },
        first: Revision(0),
        last: Revision(arguments.before_revision.wrapping_sub(1)),
        newest_first: true,
        cursor: Some(arguments.cursor).filter(|cursor| *cursor > 0),
        limit: if arguments.limit == 0 { DEFAULT_PAGE_LEN } else { arguments.limit.min(PAGE_LEN_MAX) },
        value_bytes: if arguments.value_bytes == 0 { DEFAULT_VALUE_BYTES } else { arguments.value_bytes },
        previous: true,
    };
    let (revision, reply) = call.execute(READ, encode_request(Operation::Changes(query))).await?;
    call.charge_reply(reply.len())?;
    let OperationResult::Changes(page) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    Ok(HistoryResponse {
        changes: page.changes.items().map(|event| to_history_change(&reply, &event)).collect(),
        more: page.cursor.is_some(),
        cursor: page.cursor.unwrap_or(0),
        oldest_revision: page.oldest.0,
        revision: revision.0,
    })
}

pub async fn revision(call: &Call, arguments: RevisionRequest) -> Result<RevisionResponse, Error> {
    let time = UnixTime(arguments.time_ms.max(0).cast_unsigned());
    let (_, reply) = call.execute(READ, encode_request(Operation::RevisionAt { time })).await?;
    let OperationResult::Number(revision) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    Ok(RevisionResponse { revision: revision.cast_unsigned() })
}

fn to_history_change(reply: &Bytes, change: &TimestampedEvent<'_>) -> HistoryChange {
    let &TimestampedEvent { event, timestamp, value_len, previous_len, is_compacted } = change;
    HistoryChange {
        revision: event.revision.0,
        time_ms: timestamp.time.0.cast_signed(),
        author: to_author_message(timestamp.author),
        key: reply.slice_ref(event.pair.key),
        deleted: event.deleted,
        created: event.pair.metadata.version == 1,
        value: reply.slice_ref(event.pair.value),
        size: value_len,
        prev_value: event.previous.map_or_else(Bytes::new, |previous| reply.slice_ref(previous.value)),
        prev_size: previous_len,
        lease: event.previous.filter(|_| event.deleted).unwrap_or(event.pair).metadata.lease.0.cast_signed(),
        compacted: is_compacted,
    }
}

pub(super) fn to_author_message(author: Author<'_>) -> Option<iospb::Author> {
    (author != Author::Unknown).then(|| iospb::Author {
        user: author.user().unwrap_or_default().to_owned(),
        address: author.address().map_or_else(String::new, |address| address.to_string()),
        program: author.program().unwrap_or_default().to_owned(),
        verified: author.user().is_some(),
        lease_expiry: author == Author::LeaseExpiry,
    })
}
