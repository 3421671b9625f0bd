//! The services of etcd: one function for each method.

mod alarms;
mod cluster;
mod elections;
pub(crate) mod health;
mod kv;
mod leases;
mod locks;
mod long_messages;
mod long_ranges;
mod maintenance;
mod ranges;
mod large_writes;
mod recipes;
mod transactions;
mod watches;

use crate::{
    calls::{Call, CallFuture},
    error::{self, Error},
    messages::{
        etcdserverpb::{AuthDisableRequest, AuthDisableResponse, AuthStatusRequest, AuthStatusResponse},
        mvccpb::KeyValue,
    },
};
use bytes::Bytes;
use iosdb_store::{Keys, Operation, OperationReply as OperationResult, Pair, Reply, encode_list};
use prost::Message;

macro_rules! methods {
    ($($path:literal => $serve:ident($function:path),)*) => {
        /// The paths of all gRPC methods that are served.
        pub const METHODS: &[&str] = &[$($path,)*];

        /// Returns the function that serves the gRPC method at `path`.
        pub(crate) fn find(path: &str) -> Option<fn(Call) -> CallFuture> {
            match path {
                $($path => Some(|call| Box::pin($serve(call, $function))),)*
                _ => None,
            }
        }
    };
}

methods! {
    "/etcdserverpb.KV/Range" => long_unary(kv::range),
    "/etcdserverpb.KV/RangeStream" => long_unary(kv::range_stream),
    "/etcdserverpb.KV/Put" => long_unary(kv::put),
    "/etcdserverpb.KV/DeleteRange" => long_unary(kv::delete),
    "/etcdserverpb.KV/Txn" => long_unary(kv::transaction),
    "/etcdserverpb.KV/Compact" => unary(kv::compact),
    "/etcdserverpb.Watch/Watch" => stream(watches::watch),
    "/etcdserverpb.Lease/LeaseGrant" => unary(leases::grant),
    "/etcdserverpb.Lease/LeaseRevoke" => unary(leases::revoke),
    "/etcdserverpb.Lease/LeaseKeepAlive" => stream(leases::keep_alive),
    "/etcdserverpb.Lease/LeaseTimeToLive" => long_unary(leases::time_to_live),
    "/etcdserverpb.Lease/LeaseLeases" => long_unary(leases::list),
    "/etcdserverpb.Cluster/MemberList" => unary(cluster::members),
    "/etcdserverpb.Cluster/MemberAdd" => unary(cluster::add),
    "/etcdserverpb.Cluster/MemberRemove" => unary(cluster::remove),
    "/etcdserverpb.Cluster/MemberUpdate" => unary(cluster::update),
    "/etcdserverpb.Cluster/MemberPromote" => unary(cluster::promote),
    "/etcdserverpb.Maintenance/Status" => unary(maintenance::status),
    "/etcdserverpb.Maintenance/Alarm" => unary(alarms::alarm),
    "/etcdserverpb.Maintenance/Defragment" => unary(maintenance::defragment),
    "/etcdserverpb.Maintenance/Hash" => unary(maintenance::hash),
    "/etcdserverpb.Maintenance/HashKV" => unary(maintenance::hash_kv),
    "/etcdserverpb.Maintenance/Snapshot" => stream(maintenance::snapshot),
    "/etcdserverpb.Maintenance/MoveLeader" => unary(maintenance::move_leader),
    "/etcdserverpb.Auth/AuthDisable" => unary(auth_disable),
    "/etcdserverpb.Auth/AuthStatus" => unary(auth_status),
    "/grpc.health.v1.Health/Check" => unary(health::check),
    "/grpc.health.v1.Health/List" => unary(health::list),
    "/grpc.health.v1.Health/Watch" => stream(health::watch),
    "/v3lockpb.Lock/Lock" => unary(locks::lock),
    "/v3lockpb.Lock/Unlock" => unary(locks::unlock),
    "/v3electionpb.Election/Campaign" => unary(elections::campaign),
    "/v3electionpb.Election/Proclaim" => unary(elections::proclaim),
    "/v3electionpb.Election/Leader" => unary(elections::leader),
    "/v3electionpb.Election/Observe" => stream(elections::observe),
    "/v3electionpb.Election/Resign" => unary(elections::resign),
}

/// The error for a method that is not served.
pub(crate) fn refusal(path: &str) -> Error {
    match path.rsplit_once('/') {
        Some(("/etcdserverpb.Auth", _)) => error::AUTH_NOT_ENABLED,
        _ => error::UNKNOWN_METHOD,
    }
}

/// Serves a method with one request and one reply.
async fn unary<Q: Message + Default, R: Message>(
    call: Call,
    serve: impl AsyncFnOnce(&Call, Q) -> Result<R, Error>,
) -> Result<(), Error> {
    let reply = serve(&call, decode(call.request().await?)?).await?;
    call.reply(&reply);
    Ok(())
}

/// Serves a method with one request, which sends its reply itself.
async fn long_unary<Q: Message + Default>(
    call: Call,
    serve: impl AsyncFnOnce(&Call, Q) -> Result<(), Error>,
) -> Result<(), Error> {
    serve(&call, decode(call.request().await?)?).await
}

/// Serves a method that sends or receives many messages.
async fn stream(call: Call, serve: impl AsyncFnOnce(&Call) -> Result<(), Error>) -> Result<(), Error> {
    call.mark_as_stream();
    serve(&call).await
}

fn decode<Q: Message + Default>(message: Bytes) -> Result<Q, Error> {
    Q::decode(message).map_err(|_| error::BAD_MESSAGE)
}

/// Authentication is always off, so there is nothing to do.
async fn auth_disable(call: &Call, _: AuthDisableRequest) -> Result<AuthDisableResponse, Error> {
    Ok(AuthDisableResponse { header: call.local_header() })
}

async fn auth_status(call: &Call, _: AuthStatusRequest) -> Result<AuthStatusResponse, Error> {
    Ok(AuthStatusResponse { header: call.local_header(), enabled: false, auth_revision: 1 })
}

// ---- Translation between the messages of etcd and those of the store.

/// Encodes a request with one operation.
fn request(operation: Operation<'_>) -> Bytes {
    encode_list(&[operation]).into()
}

/// The keys from `key` to `range_end`, as etcd defines them: an empty end selects only `key`, and the end `\0` selects
/// all keys from `key` on.
fn keys<'a>(key: &'a [u8], range_end: &'a [u8]) -> Keys<'a> {
    match range_end {
        b"" => Keys::One(key),
        b"\0" => Keys::From(key),
        _ => Keys::Between(key, range_end),
    }
}

/// The result of each operation in a reply of the store. If the reply was lost and the session no longer stores a copy,
/// the request counts as timed out.
fn results(reply: &Bytes) -> Result<Vec<OperationResult<'_>>, Error> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(results)) => Ok(results),
        Ok(Reply::Refused(cause)) => Err(cause.into()),
        Ok(Reply::Brief(_)) => Err(error::TIMED_OUT),
        Err(_) => Err(error::UNEXPECTED_REPLY),
    }
}

/// The result of a request with one operation.
fn only_result(reply: &Bytes) -> Result<OperationResult<'_>, Error> {
    results(reply)?.pop().ok_or(error::UNEXPECTED_REPLY)
}

/// A key-value pair in etcd's form. Key and value share the memory of the reply.
fn key_value(reply: &Bytes, pair: Pair<'_>) -> KeyValue {
    KeyValue {
        key: reply.slice_ref(pair.key),
        create_revision: pair.metadata.created.0.cast_signed(),
        mod_revision: pair.metadata.modified.0.cast_signed(),
        version: pair.metadata.version.cast_signed(),
        value: reply.slice_ref(pair.value),
        lease: pair.metadata.lease.0.cast_signed(),
    }
}
