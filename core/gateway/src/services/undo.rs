//! The service `Undo`, which reverts keys to an earlier state. A call repeatedly plans one page of steps and applies
//! that page. When its time is up, the call returns a cursor from which the client can continue.

use crate::{
    calls::Call,
    error::{self, Code, Error},
    messages::iospb::{RevertRequest, UndoRequest, UndoResponse, UndoStep},
};
use bytes::Bytes;
use iosdb_core::{Nanos, Revision, Time, service::Access};
use iosdb_store::{
    Keys,
    undo::{Applier, BATCH_BYTES_MAX, Counts, Planner, Scope, Step},
};

/// Once a call has run for this long, it begins no further page.
const CALL_TIME: Nanos = Nanos::millis(300);
/// A response lists at most this many written keys, and at most this many keys that are left alone.
const LISTED_STEPS_MAX: u64 = 100;
/// A listed key or value is truncated to this many bytes.
const LISTED_BYTES_MAX: usize = 4 << 10;
/// The [`Applier`] needs at most this multiple of a page's size as memory, for its list of steps and its request.
const MEMORY_FACTOR: usize = 4;

pub async fn undo(call: &Call, request: UndoRequest) -> Result<UndoResponse, Error> {
    let first = positive_revision(request.revision)?;
    let mut end = Vec::new();
    let last = if request.last_revision == 0 { first } else { positive_revision(request.last_revision)? };
    if last < first {
        return Err(Error::with_text(Code::InvalidArgument, "`last_revision` is below `revision`"));
    }
    let keys = match request.prefix || request.key.is_empty() {
        true => Keys::with_prefix(&request.key, &request.cursor, &mut end),
        false => Keys::One(&request.key),
    };
    let scope = Scope { first, last, deletions_only: request.deleted, with_leases: request.with_leases };
    run_undo(call, Planner::new(keys, scope), request.dry_run).await
}

pub async fn revert(call: &Call, request: RevertRequest) -> Result<UndoResponse, Error> {
    if request.prefix.is_empty() {
        return Err(Error::with_text(Code::InvalidArgument, "`prefix` is missing"));
    }
    let last = Revision(request.last_revision.cast_unsigned());
    let scope = Scope { last, ..Scope::after(positive_revision(request.to_revision)?, request.with_leases) };
    let planner = Planner::new(Keys::with_prefix(&request.prefix, &request.cursor, &mut Vec::new()), scope);
    run_undo(call, planner, request.dry_run).await
}

fn positive_revision(number: i64) -> Result<Revision, Error> {
    let revision = (number > 0).then_some(Revision(number.cast_unsigned()));
    revision.ok_or_else(|| Error::with_text(Code::InvalidArgument, "a revision is missing, or below 1"))
}

async fn run_undo(call: &Call, mut planner: Planner, is_dry_run: bool) -> Result<UndoResponse, Error> {
    let deadline = call.now() + CALL_TIME;
    let mut counts = Counts::default();
    let mut steps = Vec::new();
    let mut last_write = None;
    while planner.cursor().is_some() && call.now() < deadline {
        let page = read_page(call, &mut planner, deadline).await?;
        // A short undo request can cause large writes, so the call reserves memory as a large request would.
        let reserved_bytes =
            if is_dry_run { 0 } else { (MEMORY_FACTOR * page.len()).min(call.limits().message_bytes_max) };
        call.charge_request(reserved_bytes)?;
        let mut applier = Applier::new(&page);
        while !is_dry_run && let Some((access, request)) = applier.request() {
            match call.execute(access.into(), request).await {
                Ok((revision, reply)) => applier.on_reply(revision, &reply)?,
                Err(error) if error.kind == error::Kind::RequestTooLarge => applier.on_too_large(),
                Err(error) => return Err(error),
            }
        }
        for step in applier.steps() {
            counts.add(step.action);
            let steps_of_kind = if step.action.writes() { counts.written() } else { counts.skipped_count() };
            if steps_of_kind <= LISTED_STEPS_MAX {
                let step = listed_step(step);
                call.charge_memory(step.key.len() + step.value.len());
                steps.push(step);
            }
        }
        last_write = applier.revision().or(last_write);
        call.release_request(reserved_bytes);
        call.release_memory(page.len());
    }
    Ok(UndoResponse {
        restored: counts.restored.cast_signed(),
        deleted: counts.deleted.cast_signed(),
        conflicts: counts.conflicts.cast_signed(),
        leased: counts.leased.cast_signed(),
        too_large: counts.too_large.cast_signed(),
        steps,
        revision: last_write.unwrap_or_default().0.cast_signed(),
        last_revision: planner.scope().last.0.cast_signed(),
        more: planner.cursor().is_some(),
        cursor: Bytes::copy_from_slice(planner.cursor().unwrap_or_default()),
    })
}

/// Reads steps until they fill a batch, and charges their memory to the call.
async fn read_page(call: &Call, planner: &mut Planner, deadline: Time) -> Result<Bytes, Error> {
    let mut page = Vec::new();
    while let Some(request) = planner.request().filter(|_| page.len() < BATCH_BYTES_MAX && call.now() < deadline) {
        let (revision, reply) = call.execute(Access::Read.into(), request).await?;
        let steps = planner.on_reply(revision, &reply)?;
        call.charge_reply(steps.len())?;
        page.extend_from_slice(&steps);
    }
    Ok(page.into())
}

fn listed_step(Step { key, action, wanted, .. }: Step<'_>) -> UndoStep {
    let truncated = |bytes: &[u8]| Bytes::copy_from_slice(&bytes[..bytes.len().min(LISTED_BYTES_MAX)]);
    let value = wanted.map_or(&b""[..], |content| content.value);
    UndoStep {
        key: truncated(key),
        action: action.name().to_owned(),
        why: action.skip_reason().unwrap_or_default().to_owned(),
        value: truncated(value),
        size: value.len() as i64,
    }
}
