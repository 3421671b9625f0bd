//! The writes of the benchmark: first the preload, which creates the initial objects, then a steady stream of updates.

use super::{
    Rate, Run,
    objects::{Object, ObjectKind},
    reads,
    report::FAILED_WRITES,
};
use crate::{BoxError, etcd::messages::*};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep_until},
};

/// The number of objects in one transaction of the preload. etcd allows 128 operations and 1.5 MiB.
const PRELOAD_BATCH_OBJECTS: usize = 100;
const CONCURRENT_BATCHES: usize = 8;
const CLOSED_LOOP_CLIENTS: u32 = 256;
/// Bounds the memory of the open loop. If a write has to wait because of this limit, the wait counts as latency.
const MAX_IN_FLIGHT: u32 = 4096;
/// The number of pods whose lifecycles are interleaved.
const ACTIVE_PODS: usize = 500;

#[derive(Clone, Copy, PartialEq)]
enum PodStep {
    Put,
    Event,
    Delete,
}

/// The lifecycle of a pod. The last step creates its successor, so the number of pods stays the same.
const POD_LIFE: [PodStep; 11] = {
    use PodStep::*;
    [Put, Event, Put, Event, Put, Event, Put, Event, Put, Delete, Put]
};

pub async fn preload(run: &Arc<Run>) -> Result<(), BoxError> {
    let mut tasks = JoinSet::new();
    for kind in ObjectKind::ALL {
        let count = run.objects.of_kind(kind).len();
        for first in (0..count).step_by(PRELOAD_BATCH_OBJECTS) {
            if tasks.len() == CONCURRENT_BATCHES {
                tasks.join_next().await.expect("there are tasks")??;
            }
            tasks.spawn(create_batch(run.clone(), kind, first..count.min(first + PRELOAD_BATCH_OBJECTS)));
        }
    }
    tasks.join_all().await.into_iter().collect()
}

async fn create_batch(run: Arc<Run>, kind: ObjectKind, ids: Range<usize>) -> Result<(), BoxError> {
    let started_at = Instant::now();
    let puts = ids.clone().map(|id| put(kind.key(id as u64), kind.value(id as u64, 0, Duration::ZERO), 0));
    // The compare fails if an earlier, unacknowledged attempt already created the batch.
    let (Ok(revision) | Err(KeyValue { mod_revision: revision, .. })) =
        compare_and_swap(&run, &guarded_txn(kind.key(ids.start as u64), 0, puts.collect())).await?;
    for object in &run.objects.of_kind(kind)[ids.clone()] {
        object.lock().await.revision = revision;
    }
    run.stats().record_writes(ids.len() as u64, ids.len() as u64 * kind.bytes(), started_at.elapsed());
    Ok(())
}

/// Grants the lease that all Kubernetes `Event` objects share. The lease must outlast the run, because its expiry would
/// delete many keys at one revision, whereas the checker expects one watch event for each revision.
pub async fn grant_lease(run: &Run) -> Result<i64, BoxError> {
    let request = LeaseGrantRequest { ttl: 3600 + run.duration.as_secs() as i64 };
    let granted: LeaseGrantResponse = run.client.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
    Ok(granted.id)
}

/// Sends writes and gets for the duration of the run, and waits for their responses.
pub async fn generate_load(run: &Arc<Run>, start: Instant, lease: i64) -> Result<(), BoxError> {
    let heartbeat_share = f64::from(run.options.heartbeats) / 100.0;
    // A node sends a heartbeat every 10 seconds. Its Node object is updated once per 30 heartbeats.
    let node_share = if run.options.no_node_objects { 0.0 } else { heartbeat_share / 30.0 };
    let rate = run.options.rate.unwrap_or(Rate::PerSecond(run.options.nodes as f64 / 10.0 / heartbeat_share));
    let limit = if matches!(rate, Rate::Highest) { CLOSED_LOOP_CLIENTS } else { MAX_IN_FLIGHT };
    let in_flight = Arc::new(Semaphore::new(limit as usize));
    // A fixed seed gives all systems the same sequence.
    let mut rng = fastrand::Rng::with_seed(1);
    let mut write_counts = [0; 4];
    let mut woke_at = start;
    let mut tasks = JoinSet::new();
    for number in 0_u64.. {
        let permit = in_flight.clone().acquire_owned().await?;
        let due_at = match rate {
            Rate::PerSecond(rate) => start + Duration::from_secs_f64(number as f64 / rate),
            Rate::Highest => Instant::now(),
        };
        if due_at > Instant::now() {
            sleep_until(due_at).await;
            woke_at = Instant::now();
        }
        if start.elapsed() >= run.duration {
            break;
        }
        // Do not count the timer's own delay, about a millisecond, as server latency.
        let due_at = due_at.max(woke_at);
        let kind = match rng.f64() {
            share if share < heartbeat_share => ObjectKind::Heartbeat,
            share if share < heartbeat_share + node_share => ObjectKind::Node,
            _ => ObjectKind::Pod,
        };
        let write = Write { kind, sequence_number: write_counts[kind as usize], is_stale: rng.u8(..100) == 0, lease };
        write_counts[kind as usize] += 1;
        if number % 20 == 0 {
            tasks.spawn(reads::get(run.clone(), rng.u64(..run.options.nodes), due_at));
        }
        let run = run.clone();
        tasks.spawn(async move {
            match write.perform(&run).await {
                Ok(bytes) => run.stats().record_writes(1, bytes, due_at.elapsed()),
                Err(error) => run.stats().record_failure(FAILED_WRITES, error),
            }
            drop(permit);
        });
        while tasks.try_join_next().transpose()?.is_some() {}
    }
    tasks.join_all().await;
    Ok(())
}

struct Write {
    kind: ObjectKind,
    /// The number of earlier writes of this kind. This number selects the object to write.
    sequence_number: usize,
    /// Whether the first compare uses a wrong revision on purpose, as if an API server's cache were out of date.
    is_stale: bool,
    lease: i64,
}

impl Write {
    /// Returns the number of bytes put.
    async fn perform(&self, run: &Run) -> Result<u64, BoxError> {
        let objects = run.objects.of_kind(self.kind);
        if self.kind != ObjectKind::Pod {
            return self
                .send(run, self.kind, &mut *objects[self.sequence_number % objects.len()].lock().await, PodStep::Put)
                .await;
        }
        let index = (self.sequence_number / (ACTIVE_PODS * POD_LIFE.len()) * ACTIVE_PODS
            + self.sequence_number % ACTIVE_PODS)
            % objects.len();
        let mut pod = objects[index].lock().await;
        // Stagger the pods' steps for a steady mix. No pod starts at the last step (create), because all are preloaded.
        let step = POD_LIFE[(pod.version as usize + index % (POD_LIFE.len() - 1)) % POD_LIFE.len()];
        if step == PodStep::Event {
            pod.version += 1;
            let mut event = Object { id: self.sequence_number as u64, ..Default::default() };
            return self.send(run, ObjectKind::Event, &mut event, step).await;
        }
        let bytes = self.send(run, ObjectKind::Pod, &mut pod, step).await?;
        if step == PodStep::Delete {
            pod.id += objects.len() as u64;
        }
        Ok(bytes)
    }

    async fn send(&self, run: &Run, kind: ObjectKind, object: &mut Object, step: PodStep) -> Result<u64, BoxError> {
        object.version += 1;
        let key = kind.key(object.id);
        let operation = if step == PodStep::Delete {
            RequestOp { delete: Some(DeleteRangeRequest { key: key.clone() }), ..Default::default() }
        } else {
            let value = kind.value(object.id, object.version, run.created_at.elapsed());
            put(key.clone(), value, if step == PodStep::Event { self.lease } else { 0 })
        };
        let mut request = guarded_txn(key.clone(), (object.revision - i64::from(self.is_stale)).abs(), vec![operation]);
        let revision = loop {
            let current = match compare_and_swap(run, &request).await? {
                Ok(revision) => break revision,
                Err(current) => current,
            };
            // An earlier, unacknowledged attempt may have been applied.
            if request.success[0].put.as_ref().map_or(current.mod_revision == 0, |put| put.value == current.value) {
                break current.mod_revision;
            }
            if current.mod_revision != object.revision {
                let detail = format!("revision {} instead of {}", current.mod_revision, object.revision);
                run.stats().record_failure("objects that differ from their last acknowledged write", detail);
            }
            if request.compare[0].mod_revision.replace(current.mod_revision) == Some(current.mod_revision) {
                return Err("a compare failed although the revision matched".into());
            }
        };
        object.revision = if step == PodStep::Delete { 0 } else { revision };
        let mut stats = run.stats();
        stats.checker.record_write(revision, &key);
        stats.leased_events += u64::from(step == PodStep::Event);
        Ok(if step == PodStep::Delete { 0 } else { kind.bytes() })
    }
}

fn put(key: Vec<u8>, value: Vec<u8>, lease: i64) -> RequestOp {
    RequestOp { put: Some(PutRequest { key, value, lease }), ..Default::default() }
}

/// A transaction that runs `success` if `key` was last modified at `revision`, and otherwise reads `key`.
fn guarded_txn(key: Vec<u8>, revision: i64, success: Vec<RequestOp>) -> TxnRequest {
    let range = Some(RangeRequest { key: key.clone(), ..Default::default() });
    let compare = vec![Compare { target: MOD_REVISION, key, mod_revision: Some(revision) }];
    TxnRequest { compare, success, failure: vec![RequestOp { range, ..Default::default() }] }
}

/// Returns the revision of the write. If the compare fails, the inner error is the key's current entry, or an empty
/// entry if the key does not exist.
async fn compare_and_swap(run: &Run, request: &TxnRequest) -> Result<Result<i64, KeyValue>, BoxError> {
    let mut response: TxnResponse = run.client.call("/etcdserverpb.KV/Txn", request).await?;
    if response.succeeded {
        return Ok(Ok(response.header.revision));
    }
    let mut range =
        response.responses.pop().and_then(|operation| operation.range).ok_or("an answer lacks its range")?;
    Ok(Err(range.kvs.pop().unwrap_or_default()))
}
