//! The service `Maintenance`. Ios has nothing to defragment, so `Defragment` does nothing. `Snapshot` sends a
//! [database of etcd](crate::database), and `Alarm` is in [`super::alarms`].

use super::{OperationResult, alarms, cluster::local_report, encode_request, only_result};
use crate::{
    calls::Call,
    database::{Layout, Writer},
    error::{self, Error},
    messages::etcdserverpb::{
        DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
        MoveLeaderRequest, MoveLeaderResponse, SnapshotResponse, StatusRequest, StatusResponse,
    },
    status::member_id,
};
use bytes::Bytes;
use iosdb_core::{
    Index, Nanos, NodeId, Revision,
    client::ExecutionMode,
    journal::SnapshotMeta,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot, ReadMode, Rejection},
    work,
};
use iosdb_store::{
    Keys, Operation, Range,
    files::backup::{Checksum, Head},
};

/// Delay before a request to this member is retried.
const RETRY_DELAY: Nanos = Nanos::millis(20);
/// How long a transfer of leadership waits for a leader that is completing its election or a configuration change.
const TRANSFER_RETRY_TIMEOUT: Nanos = Nanos::secs(3);
/// Maximum bytes of snapshot data in one message. This is far below the 4 MiB that gRPC clients accept by default.
const BLOB_BYTES_MAX: usize = 1 << 20;
/// A snapshot gets at least this much memory to sort its keys.
const SORT_BYTES_MIN: usize = 1 << 20;

pub async fn status(call: &Call, _: StatusRequest) -> Result<StatusResponse, Error> {
    call.wait_for_revision_floor().await?;
    Ok(call.with_member_status(|member| {
        let status = &member.status;
        let no_leader = status.leader.is_none().then(|| error::NO_LEADER.text.into_owned());
        let size = member.usage.database_bytes().cast_signed();
        // A limit of 0 means that there is no quota. etcd never reports 0, so clients may divide by the value.
        let quota = match member.usage.state.limit {
            0 => i64::MAX,
            limit => limit.try_into().unwrap_or(i64::MAX),
        };
        StatusResponse {
            header: call.header(status.revision),
            version: call.version().to_string(),
            db_size: size,
            leader: status.leader.map_or(0, member_id),
            raft_index: status.commit_index.0,
            raft_term: member.term(),
            raft_applied_index: status.applied.0,
            errors: no_leader.into_iter().chain(alarms::errors(member)).collect(),
            db_size_in_use: size,
            is_learner: member.is_learner(),
            storage_version: call.version().cluster_version().to_string(),
            db_size_quota: quota,
            downgrade_info: call.version().is_at_least_3_6().then(Default::default),
        }
    }))
}

/// Does nothing. As in etcd, the reply has no header.
pub async fn defragment(_: &Call, _: DefragmentRequest) -> Result<DefragmentResponse, Error> {
    Ok(DefragmentResponse::default())
}

/// Transfers leadership. The target may be the current leader. As in etcd, the reply has no header.
pub async fn move_leader(call: &Call, transfer: MoveLeaderRequest) -> Result<MoveLeaderResponse, Error> {
    let members = call.with_member_status(|member| member.status.members.clone());
    let target = members.into_iter().find(|node| member_id(*node) == transfer.target_id);
    let target: NodeId = target.ok_or(error::BAD_TRANSFEREE)?;
    if call.with_member_status(|member| member.status.node == target && member.status.leader == Some(target)) {
        return Ok(MoveLeaderResponse::default());
    }
    let deadline = call.now() + TRANSFER_RETRY_TIMEOUT;
    loop {
        match call.request_cluster_change(Admin::Transfer { to: Some(target) }).await? {
            ClientResponse::Done { .. } => return Ok(MoveLeaderResponse::default()),
            ClientResponse::Rejected { rejection: Rejection::NotReady, .. } if call.now() < deadline => {
                call.sleep(RETRY_DELAY).await;
            }
            ClientResponse::Rejected { rejection: Rejection::NotLeader { .. }, .. } => return Err(error::NOT_LEADER),
            ClientResponse::Rejected { rejection, .. } => return Err(rejection.into()),
            _ => return Err(error::UNEXPECTED_REPLY),
        }
    }
}

/// Hashes all keys at a revision, reading this member's own state in pages. All members that have that revision
/// compute the same hash. Revision 0 means the current one.
///
/// Returns the hash, the hashed revision and the current revision.
async fn hash_at(call: &Call, mut at: Revision) -> Result<(u32, Revision, Revision), Error> {
    call.wait_for_local_state().await?;
    let mut hash = crc32fast::Hasher::new();
    // Hash a constant first: the CRC of empty input is 0, which clients treat as a missing hash.
    hash.update(b"keys");
    let mut from = Bytes::new();
    loop {
        let range = Range { at, ..Range::new(Keys::From(&from)) };
        let (current, reply) =
            call.execute(ExecutionMode::Read(ReadMode::Stale), encode_request(Operation::Range(range))).await?;
        if at == Revision(0) {
            at = current;
        }
        let OperationResult::Found(found) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
        for pair in found.pairs.items() {
            let metadata = pair.metadata;
            for number in
                [metadata.created.0, metadata.modified.0, metadata.version, metadata.lease.0, pair.key.len() as u64]
            {
                hash.update(&number.to_le_bytes());
            }
            hash.update(pair.key);
            hash.update(pair.value);
        }
        if !found.more {
            return Ok((hash.finalize(), at, current));
        }
        from = reply.slice_ref(found.next);
    }
}

pub async fn hash(call: &Call, _: HashRequest) -> Result<HashResponse, Error> {
    // Put the hashed revision in the header, not the current one: the response has no other field for it.
    let (hash, at, _) = hash_at(call, Revision(0)).await?;
    Ok(HashResponse { header: call.header(at), hash })
}

pub async fn hash_kv(call: &Call, query: HashKvRequest) -> Result<HashKvResponse, Error> {
    let (hash, at, current) = hash_at(call, Revision(query.revision.max(0).cast_unsigned())).await?;
    let compacted = call.with_member_status(|member| member.oldest_revision);
    Ok(HashKvResponse {
        header: call.header(current),
        hash,
        // etcd reports -1 until the first compaction. A 0 would be omitted from the JSON response.
        compact_revision: if compacted == Revision(0) { -1 } else { compacted.0.cast_signed() },
        hash_revision: at.0.cast_signed(),
    })
}

/// Sends a backup of this member's state, which includes every write that was acknowledged before the call. If there is
/// no leader, the backup contains only what this member has applied, and is marked as stale. That way, data can be
/// saved even from a cluster without a quorum. A member that has a leader but stays behind it rejects the call.
pub async fn snapshot(call: &Call) -> Result<(), Error> {
    call.next_message().await.ok_or(error::MISSING_REQUEST)?;
    let current = call.snapshot_revision().await.map_err(|error| call.snapshot_error(error))?;
    if call.with_member_status(|member| member.status.leader.is_none() && member.status.applied == Index(0)) {
        return Err(error::NO_LEADER);
    }
    let snapshot = durable_snapshot(call, current.unwrap_or_default()).await?;
    let (cluster, member, unix_ns) =
        call.with_member_status(|member| (member.status.cluster, member.status.node, member.unix_ns));
    let head = Head::new(cluster.ok_or(error::NO_LEADER)?, member, unix_ns, snapshot.revision, snapshot.meta.index);
    let head = Head { is_stale: current.is_none(), ..head }.with_family_of(&*local_report(call).await?);
    // The memory of all clients shrinks when the store is full, and half of a reply's limit still fits then.
    let sort_bytes_max = (call.limits().reply_bytes_max / 2).max(SORT_BYTES_MIN);
    let writer = || Writer::new(head.clone(), call.version(), sort_bytes_max);
    let mut remaining_bytes = 0;
    let count = async |pages: Vec<u8>| remaining_bytes += pages.len() as u64;
    let layout = convert_snapshot(call, snapshot.meta, writer().for_measuring(), count).await?;
    remaining_bytes += layout.first_pages.len() as u64;
    if layout.non_bcrypt_hashes > 0 {
        let users = layout.non_bcrypt_hashes;
        tracing::warn!(
            users,
            "if this snapshot is restored into etcd, etcd cannot verify some of the passwords; see \
            the setting `bcrypt_cost`"
        );
    }
    let header = call.header(snapshot.revision);
    let mut checksum = Checksum::default();
    let storage_version = call.version().cluster_version().to_string();
    let response =
        |blob, remaining_bytes| SnapshotResponse { header, remaining_bytes, blob, version: storage_version.clone() };
    let mut send = async |pages: Vec<u8>| {
        checksum.add(&pages);
        call.charge_memory(pages.len());
        let mut pages = Bytes::from(pages);
        while !pages.is_empty() {
            let blob = pages.split_to(pages.len().min(BLOB_BYTES_MAX));
            call.release_memory(blob.len());
            remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            call.send(&response(blob, remaining_bytes)).await;
        }
    };
    send(layout.first_pages).await;
    convert_snapshot(call, snapshot.meta, writer(), send).await?;
    call.send(&response(checksum.end().into(), 0)).await;
    Ok(())
}

/// Converts a snapshot with `writer`, and passes all pages except the first ones to `send`.
async fn convert_snapshot(
    call: &Call,
    meta: SnapshotMeta,
    mut writer: Writer,
    mut send: impl AsyncFnMut(Vec<u8>),
) -> Result<Layout, Error> {
    let mut charged_bytes = 0;
    let mut update_memory = |writer: &Writer| {
        call.release_memory(charged_bytes);
        charged_bytes = writer.sort_bytes();
        call.charge_memory(charged_bytes);
    };
    while writer.needs_pass() {
        for number in 0..meta.blocks() {
            // Read the block only when the client can take it. Otherwise the block would sit in memory.
            call.wait_for_capacity().await;
            let pages = writer.block(&snapshot_block(call, meta, number).await?);
            update_memory(&writer);
            send(pages.map_err(|_| error::UNEXPECTED_REPLY)?).await;
        }
        writer.end_pass().map_err(|_| error::UNEXPECTED_REPLY)?;
        while let Some(pages) = writer.write_sorted_rows() {
            update_memory(&writer);
            call.charge_work(work::cost_of_sending(pages.len())).await;
            send(pages).await;
        }
    }
    let (layout, last_pages) = writer.finish();
    send(last_pages).await;
    Ok(layout)
}

/// Waits until this member has a snapshot at `revision` or later. The member keeps that snapshot until the call ends.
async fn durable_snapshot(call: &Call, revision: Revision) -> Result<DurableSnapshot, Error> {
    let mut index_min = None;
    let mut last_written = None;
    let mut deadline = call.now() + call.limits().wait_timeout;
    while call.now() < deadline {
        let (member_revision, applied) =
            call.with_member_status(|member| (member.status.revision, member.status.applied));
        if member_revision >= revision && applied > Index(0) {
            let above = *index_min.get_or_insert(applied);
            match call.request_download(above).await? {
                ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => return Ok(*snapshot),
                ClientResponse::Snapshot { written, .. } if last_written.replace(written) != Some(written) => {
                    deadline = call.now() + call.limits().wait_timeout;
                }
                ClientResponse::Snapshot { .. } => {}
                ClientResponse::Rejected { rejection, .. } => return Err(rejection.into()),
                _ => return Err(error::UNEXPECTED_REPLY),
            }
        }
        call.sleep(RETRY_DELAY).await;
    }
    Err(call.snapshot_error(error::SNAPSHOT_STALLED))
}

async fn snapshot_block(call: &Call, meta: SnapshotMeta, number: u64) -> Result<Bytes, Error> {
    loop {
        match call.query_node(|tag| ClientRequest::new(tag, Admin::SnapshotBlock { meta, number })).await? {
            ClientResponse::SnapshotBlock { payload, .. } => return Ok(payload),
            ClientResponse::Rejected { rejection: Rejection::Overloaded { .. }, .. } => call.sleep(RETRY_DELAY).await,
            ClientResponse::Rejected { rejection, .. } => return Err(rejection.into()),
            _ => return Err(error::SNAPSHOT_DROPPED),
        }
    }
}
