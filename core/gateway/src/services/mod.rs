//! The services of etcd, and those that Ios adds: one function for each method.

mod alarms;
mod auth;
mod cluster;
mod elections;
pub(crate) mod health;
mod identity;
mod history;
mod holders;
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
mod usage;
mod undo;
mod watches;

use crate::{
    calls::{AuthRequirement, Call, CallFuture, translation_work},
    error::{self, Error},
    messages::mvccpb::KeyValue,
};
use bytes::Bytes;
use iosdb_core::permissions::ClusterPermission;
use iosdb_store::{Keys, Operation, OperationReply as OperationResult, Pair, Reply, encode_list};
use prost::Message;

pub(crate) use transactions::is_valid;

pub(crate) type Serve = fn(Call) -> CallFuture;

const ANYONE: AuthRequirement = AuthRequirement::Nothing;
const OPTIONAL: AuthRequirement = AuthRequirement::Optional;
const STORE: AuthRequirement = AuthRequirement::Store;
const DEFERRED: AuthRequirement = AuthRequirement::Deferred;
const USER: AuthRequirement = AuthRequirement::Permission(ClusterPermission::User);
const MONITOR: AuthRequirement = AuthRequirement::Permission(ClusterPermission::Monitor);
const BACKUP: AuthRequirement = AuthRequirement::Permission(ClusterPermission::Backup);
const OPERATE: AuthRequirement = AuthRequirement::Permission(ClusterPermission::Operate);
const ROOT: AuthRequirement = AuthRequirement::Permission(ClusterPermission::Root);

macro_rules! methods {
    ($($path:literal: $need:ident => $serve:ident($function:path),)*) => {
        /// The paths of all gRPC methods that are served.
        pub const METHODS: &[&str] = &[$($path,)*];

        /// Returns the required authorization and the handler for the method at `path`, for both gRPC and JSON.
        pub(crate) fn find(path: &str) -> Option<(AuthRequirement, Serve)> {
            match path {
                $($path => Some(($need, |call| Box::pin($serve(call, $function)))),)*
                _ => None,
            }
        }

        /// Whether the method at `path` sends or receives many messages.
        pub(crate) fn is_stream(path: &str) -> bool {
            match path {
                $($path => stringify!($serve) == "stream",)*
                _ => false,
            }
        }
    };
}

methods! {
    "/etcdserverpb.KV/Range": STORE => long_unary(kv::range),
    "/etcdserverpb.KV/RangeStream": STORE => stream(kv::range_stream),
    "/etcdserverpb.KV/Put": STORE => long_unary(kv::put),
    "/etcdserverpb.KV/DeleteRange": STORE => long_unary(kv::delete),
    "/etcdserverpb.KV/Txn": STORE => transaction(kv::transaction),
    "/etcdserverpb.KV/Compact": ROOT => unary(kv::compact),
    "/etcdserverpb.Watch/Watch": DEFERRED => stream(watches::watch),
    "/etcdserverpb.Lease/LeaseGrant": STORE => unary(leases::grant),
    "/etcdserverpb.Lease/LeaseRevoke": STORE => unary(leases::revoke),
    "/etcdserverpb.Lease/LeaseKeepAlive": DEFERRED => stream(leases::keep_alive),
    "/etcdserverpb.Lease/LeaseTimeToLive": STORE => long_unary(leases::time_to_live),
    "/etcdserverpb.Lease/LeaseLeases": STORE => long_unary(leases::list),
    "/etcdserverpb.Cluster/MemberList": USER => unary(cluster::members),
    "/etcdserverpb.Cluster/MemberAdd": OPERATE => unary(cluster::add),
    "/etcdserverpb.Cluster/MemberRemove": OPERATE => unary(cluster::remove),
    "/etcdserverpb.Cluster/MemberUpdate": OPERATE => unary(cluster::update),
    "/etcdserverpb.Cluster/MemberPromote": OPERATE => unary(cluster::promote),
    "/etcdserverpb.Maintenance/Status": USER => unary(maintenance::status),
    "/etcdserverpb.Maintenance/Alarm": USER => unary(alarms::alarm),
    "/etcdserverpb.Maintenance/Defragment": OPERATE => unary(maintenance::defragment),
    "/etcdserverpb.Maintenance/Hash": ROOT => unary(maintenance::hash),
    "/etcdserverpb.Maintenance/HashKV": ROOT => unary(maintenance::hash_kv),
    "/etcdserverpb.Maintenance/Snapshot": BACKUP => stream(maintenance::snapshot),
    "/etcdserverpb.Maintenance/MoveLeader": OPERATE => unary(maintenance::move_leader),
    "/etcdserverpb.Auth/AuthDisable": ROOT => unary(auth::disable),
    "/etcdserverpb.Auth/AuthStatus": OPTIONAL => unary(auth::status),
    "/grpc.health.v1.Health/Check": ANYONE => unary(health::check),
    "/grpc.health.v1.Health/List": ANYONE => unary(health::list),
    "/grpc.health.v1.Health/Watch": ANYONE => stream(health::watch),
    "/v3lockpb.Lock/Lock": DEFERRED => recipe(locks::lock),
    "/v3lockpb.Lock/Unlock": DEFERRED => recipe(locks::unlock),
    "/v3electionpb.Election/Campaign": DEFERRED => recipe(elections::campaign),
    "/v3electionpb.Election/Proclaim": DEFERRED => recipe(elections::proclaim),
    "/v3electionpb.Election/Leader": DEFERRED => recipe(elections::leader),
    "/v3electionpb.Election/Observe": DEFERRED => stream(elections::observe),
    "/v3electionpb.Election/Resign": DEFERRED => recipe(elections::resign),
    "/etcdserverpb.Auth/Authenticate": ANYONE => unary(auth::authenticate),
    "/iospb.Identity/WhoAmI": USER => unary(identity::who_am_i),
    "/etcdserverpb.Auth/AuthEnable": ROOT => unary(auth::enable),
    "/etcdserverpb.Auth/UserAdd": ROOT => unary(auth::add_user),
    "/etcdserverpb.Auth/UserGet": STORE => unary(auth::user),
    "/etcdserverpb.Auth/UserList": ROOT => unary(auth::users),
    "/etcdserverpb.Auth/UserDelete": ROOT => unary(auth::delete_user),
    "/etcdserverpb.Auth/UserChangePassword": ROOT => unary(auth::change_password),
    "/etcdserverpb.Auth/UserGrantRole": ROOT => unary(auth::grant_role),
    "/etcdserverpb.Auth/UserRevokeRole": ROOT => unary(auth::revoke_role),
    "/etcdserverpb.Auth/RoleAdd": ROOT => unary(auth::add_role),
    "/etcdserverpb.Auth/RoleGet": STORE => unary(auth::role),
    "/etcdserverpb.Auth/RoleList": ROOT => unary(auth::roles),
    "/etcdserverpb.Auth/RoleDelete": ROOT => unary(auth::delete_role),
    "/etcdserverpb.Auth/RoleGrantPermission": ROOT => unary(auth::grant_permission),
    "/etcdserverpb.Auth/RoleRevokePermission": ROOT => unary(auth::revoke_permission),
    "/iospb.History/Changes": STORE => unary(history::list),
    "/iospb.History/Revision": STORE => unary(history::revision),
    "/iospb.Usage/Du": STORE => unary(usage::du),
    "/iospb.Usage/Search": STORE => unary(usage::search),
    "/iospb.Undo/Undo": STORE => unary(undo::undo),
    "/iospb.Undo/Revert": STORE => unary(undo::revert),
    "/iospb.Holders/Locks": STORE => unary(holders::locks),
    "/iospb.Holders/Leases": STORE => unary(holders::leases),
    // The simulator calls all methods above this line.
    "/iospb.Usage/Top": USER => unary(usage::top),
    "/iospb.Usage/Clients": USER => unary(usage::clients),
    "/iospb.Events/Recent": MONITOR => unary(usage::events),
}

/// Whether a method needs no authentication. Each such method takes one short message.
pub(crate) fn is_public(path: &str) -> bool {
    find(path).is_some_and(|(requirement, _)| requirement.is_public())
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

/// Serves a unary method of the services `Lock` and `Election`. etcd implements them with a client of its own, and
/// passes on that client's errors with their texts, but with the code `UNKNOWN`. Errors that make clients retry at
/// another member keep their code here.
async fn recipe<Q: Message + Default, R: Message>(
    call: Call,
    serve: impl AsyncFnOnce(&Call, Q) -> Result<R, Error>,
) -> Result<(), Error> {
    let result = async {
        call.check_credentials().await?;
        unary(call, serve).await
    };
    result.await.map_err(|error| match error.kind {
        error::Kind::Denied | error::Kind::LeaseNotFound => Error { code: error::Code::Unknown, ..error },
        _ => error,
    })
}

/// Serves a unary method whose reply may be long. The handler sends the reply itself, so it can send it in parts.
async fn long_unary<Q: Message + Default>(
    call: Call,
    serve: impl AsyncFnOnce(&Call, Q) -> Result<(), Error>,
) -> Result<(), Error> {
    serve(&call, decode(call.request().await?)?).await
}

/// Like [`long_unary`], but reserves memory for the decoded transaction first. An encoded operation can
/// be as short as two bytes, but takes over a hundred bytes once it is decoded.
async fn transaction<Q: Message + Default>(
    call: Call,
    serve: impl AsyncFnOnce(&Call, Q) -> Result<(), Error>,
) -> Result<(), Error> {
    let request = call.request().await?;
    let bytes = transactions::decoded_bytes(&request)?;
    call.charge_request(bytes)?;
    call.charge_work(translation_work(bytes)).await;
    serve(&call, decode(request)?).await
}

/// Serves a method that sends or receives many messages.
async fn stream(call: Call, serve: impl AsyncFnOnce(&Call) -> Result<(), Error>) -> Result<(), Error> {
    serve(&call).await
}

fn decode<Q: Message + Default>(message: Bytes) -> Result<Q, Error> {
    Q::decode(message).map_err(|_| error::BAD_MESSAGE)
}

// ---- Translation between the messages of etcd and those of the store.

/// Encodes a request with one operation.
fn encode_request(operation: Operation<'_>) -> Bytes {
    encode_list(&[operation]).into()
}

/// The keys from `key` to `range_end`, as etcd defines them: an empty end selects only `key`, and the end `\0` selects
/// all keys from `key` on.
fn key_range<'a>(key: &'a [u8], range_end: &'a [u8]) -> Keys<'a> {
    match range_end {
        b"" => Keys::One(key),
        b"\0" => Keys::From(key),
        _ => Keys::Between(key, range_end),
    }
}

/// The result of each operation in a reply of the store. A retried request gets a [`Reply::Summary`], without results,
/// if the original reply was too long for the session to cache. Such a request is reported as timed out.
fn decode_reply(reply: &Bytes) -> Result<Vec<OperationResult<'_>>, Error> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(results)) => Ok(results),
        Ok(Reply::Rejected(cause)) => Err(cause.into()),
        Ok(Reply::Summary(_)) => Err(error::TIMED_OUT),
        Err(_) => Err(error::UNEXPECTED_REPLY),
    }
}

/// The result of a request with one operation.
fn only_result(reply: &Bytes) -> Result<OperationResult<'_>, Error> {
    decode_reply(reply)?.pop().ok_or(error::UNEXPECTED_REPLY)
}

/// A key-value pair in etcd's form. Key and value share the memory of the reply.
fn to_key_value(reply: &Bytes, pair: Pair<'_>) -> KeyValue {
    KeyValue {
        key: reply.slice_ref(pair.key),
        create_revision: pair.metadata.created.0.cast_signed(),
        mod_revision: pair.metadata.modified.0.cast_signed(),
        version: pair.metadata.version.cast_signed(),
        value: reply.slice_ref(pair.value),
        lease: pair.metadata.lease.0.cast_signed(),
    }
}
