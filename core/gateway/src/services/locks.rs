//! etcd's service `Lock`, for clients that do not implement locking themselves. Its locks are compatible with those of
//! `etcdctl lock` and `ios lock`.

use super::{OperationResult, encode_request, only_result, recipes::RecipeDriver};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, client::ExecutionMode};
use iosdb_store::{
    Compare, Keys, Operation, Relation, Target, Transaction,
    recipes::{Contender, ContenderState, Fence},
};

/// If the client specifies no lease, one is granted with this TTL.
const DEFAULT_TTL: Nanos = Nanos::secs(60);

pub async fn lock(call: &Call, lock: LockRequest) -> Result<LockResponse, Error> {
    let lease = lease_or_grant(call, lock.lease).await?;
    let (revision, fence) = acquire(call, Contender::new(lock.name, Bytes::new(), lease)).await?;
    Ok(LockResponse { header: call.header(revision), key: fence.key })
}

/// Waits until `contender` has won the lock or the election. Returns the current revision, and a [`Fence`] with the
/// contender's key.
///
/// Once the contender's key might have been created, a request that times out or finds no leader is retried. So the
/// caller keeps its position in the queue through an outage.
pub(super) async fn acquire(call: &Call, contender: Contender) -> Result<(Revision, Fence), Error> {
    let mut driver = RecipeDriver::start(call, contender);
    loop {
        let result = driver.next_result().await?;
        match (driver.recipe.state().clone(), result) {
            (ContenderState::Won(fence), Ok((revision, _))) => return Ok((revision, fence)),
            (ContenderState::Queued, _) => {}
            (ContenderState::Lost, _) => return Err(error::SESSION_EXPIRED),
            (_, result) => return Err(result.err().unwrap_or(error::UNEXPECTED_REPLY)),
        }
    }
}

pub(super) async fn lease_or_grant(call: &Call, lease: i64) -> Result<LeaseId, Error> {
    if lease != 0 {
        return Ok(LeaseId(lease.cast_unsigned()));
    }
    let (_, reply) = call
        .execute(ExecutionMode::Write, encode_request(Operation::Grant { lease: LeaseId::NONE, ttl: DEFAULT_TTL }))
        .await?;
    let OperationResult::Granted { lease, .. } = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    Ok(lease)
}

pub async fn unlock(call: &Call, unlock: UnlockRequest) -> Result<UnlockResponse, Error> {
    check_holder_key(&unlock.key)?;
    let revision = release(call, &unlock.key, Operation::delete(&unlock.key)).await?;
    Ok(UnlockResponse { header: call.header(revision) })
}

/// Rejects the empty key, with the code that etcd's services `Lock` and `Election` use.
pub(super) fn check_holder_key(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() { Err(Error { code: error::Code::Unknown, ..error::EMPTY_KEY }) } else { Ok(()) }
}

/// Executes the `deletion` of a holder's key, and returns the current revision.
///
/// An attempt may be delayed for so long that its caller has given up and has acquired the lock again, which rewrites
/// the key. The delayed attempt must not delete that key. So each attempt deletes the key only if it was not modified
/// after the latest revision that this member knows. If this member lags, the condition can also fail for the key that
/// the caller wants to release. So a call that is still waiting makes another attempt with a newer revision. After an
/// outage, it first pauses for about as long as the outage lasted, because the client may have cancelled the call, and
/// the cancellation may still be delayed by TCP's retransmission backoff.
pub(super) async fn release(call: &Call, key: &[u8], deletion: Operation<'_>) -> Result<Revision, Error> {
    let (mut known_revision, timeout) =
        call.with_member_status(|member| (member.status.revision, member.status.timeout));
    let late_at = call.now() + timeout;
    let deadline = call.request_deadline();
    loop {
        let is_not_newer =
            Compare { keys: Keys::One(key), relation: Relation::Less, target: Target::Modified(known_revision.next()) };
        match write_if(call, is_not_newer, deletion).await? {
            (revision, true) => return Ok(revision),
            _ if call.now() >= deadline => return Err(error::TIMED_OUT),
            (revision, false) => known_revision = revision,
        }
        call.sleep(call.now().since(late_at)).await;
    }
}

/// Returns the current revision, and whether the condition held.
pub(super) async fn write_if(
    call: &Call,
    condition: Compare<'_>,
    write: Operation<'_>,
) -> Result<(Revision, bool), Error> {
    let transaction = Transaction::default().when(condition).then(write);
    let (revision, reply) = call.execute(ExecutionMode::Write, encode_request(transaction.operation())).await?;
    let OperationResult::Branch { succeeded, .. } = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    Ok((revision, succeeded))
}
