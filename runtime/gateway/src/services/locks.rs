//! The service `Lock`: a lock for clients without a recipe of their own. It excludes `etcdctl lock` and `ios lock`.

use super::{outcome, queue, request};
use crate::{
    calls::Call,
    error::Error,
    messages::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use iosdb_core::client::Ask;
use iosdb_store::Operation;

pub async fn lock(call: &Call, lock: LockRequest) -> Result<LockResponse, Error> {
    let (revision, place) = queue::enter(call, &lock.name, lock.lease, b"").await?;
    Ok(LockResponse { header: call.header(revision), key: place.key })
}

pub async fn unlock(call: &Call, unlock: UnlockRequest) -> Result<UnlockResponse, Error> {
    let (revision, reply) = call.execute(Ask::Write, request(Operation::delete(&unlock.key))).await?;
    outcome(&reply)?;
    Ok(UnlockResponse { header: call.header(revision) })
}
