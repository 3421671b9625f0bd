//! Everything that an API server does besides writes and watches: gets, counts, compactions and a list.

use super::{Run, objects::ObjectKind};
use crate::{
    BoxError,
    etcd::{RANGE, messages::*},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Status};

const KEYS_PER_PAGE: i64 = 10_000;
const COUNT_INTERVAL_SECONDS: u32 = 60;
const COMPACTION_INTERVAL_SECONDS: u32 = 300;
/// The first compaction finds no old versions to remove. It comes early, so that a run of ten minutes has time for a
/// second compaction.
const FIRST_COMPACTION_SECONDS: u32 = 120;

/// A request that reads the heartbeat of a Kubernetes node. Revision 0 means the current revision.
pub fn heartbeat_request(node: u64, revision: i64) -> RangeRequest {
    RangeRequest { key: ObjectKind::Heartbeat.key(node), revision, ..Default::default() }
}

async fn read_heartbeat(run: &Run, node: u64, revision: i64) -> Result<RangeResponse, Status> {
    let response: RangeResponse = run.client.call(RANGE, &heartbeat_request(node, revision)).await?;
    if response.kvs.len() == 1 { Ok(response) } else { Err(Status::data_loss("a heartbeat is missing")) }
}

pub async fn current_revision(run: &Run) -> Result<i64, Status> {
    Ok(read_heartbeat(run, 0, 0).await?.header.revision)
}

pub async fn get(run: Arc<Run>, node: u64, due_at: Instant) {
    let in_progress_at_start = run.stats().in_progress;
    match read_heartbeat(&run, node, 0).await {
        Ok(_) => run.stats().record_get(in_progress_at_start, due_at.elapsed()),
        Err(error) => run.stats().record_failure("gets that failed for good", error),
    }
}

/// Spawns the periodic tasks. When the run ends, each task finishes its current call and exits.
pub fn spawn_periodic(run: &Arc<Run>, start: Instant) -> JoinSet<()> {
    async fn checked(run: Arc<Run>, check: &'static str, task: impl Future<Output = Result<(), BoxError>>) {
        if let Err(error) = task.await {
            run.stats().record_failure(check, error);
        }
    }
    let mut tasks = JoinSet::new();
    tasks.spawn(checked(run.clone(), "failed counts", count_periodically(run.clone(), start)));
    tasks.spawn(checked(run.clone(), "failed compactions", compact_periodically(run.clone(), start)));
    tasks.spawn(checked(run.clone(), "failed lists", run_full_list(run.clone(), start)));
    tasks.spawn(checked(run.clone(), "failed reads of an old revision", read_old_revision(run.clone(), start)));
    tasks
}

/// Waits until `due_at`. Returns false without waiting if the run will be over by then.
async fn wait_unless_run_is_over(run: &Run, start: Instant, due_at: Instant) -> bool {
    let is_within = due_at.max(Instant::now()) < start + run.duration;
    if is_within {
        sleep_until(due_at).await;
    }
    is_within
}

async fn count_periodically(run: Arc<Run>, start: Instant) -> Result<(), BoxError> {
    let mut due_at = start + run.scaled_interval(COUNT_INTERVAL_SECONDS) / 2;
    while wait_unless_run_is_over(&run, start, due_at).await {
        for kind in ObjectKind::ALL {
            let request = RangeRequest { count_only: true, ..kind.range() };
            let RangeResponse { count, .. } = run.bulk_client.call(RANGE, &request).await?;
            if matches!(kind, ObjectKind::Heartbeat | ObjectKind::Node)
                && count != run.objects.of_kind(kind).len() as i64
            {
                return Err(format!("wrong count: {count} objects of the kind {kind:?}").into());
            }
        }
        due_at += run.scaled_interval(COUNT_INTERVAL_SECONDS);
    }
    Ok(())
}

/// Compacts periodically, each time to the revision that was current one period earlier, as Kubernetes does.
async fn compact_periodically(run: Arc<Run>, start: Instant) -> Result<(), BoxError> {
    let mut revision = run.stats().checker.revision();
    let mut due_at = start + run.scaled_interval(FIRST_COMPACTION_SECONDS);
    while wait_unless_run_is_over(&run, start, due_at).await {
        // With `physical`, the call lasts until the compaction is done. So the report can tell which gets overlap the
        // compaction.
        let request = CompactionRequest { revision, physical: true };
        revision = run.stats().checker.revision();
        due_at = Instant::now() + run.scaled_interval(COMPACTION_INTERVAL_SECONDS);
        run.stats().in_progress.compaction = true;
        let outcome = run.bulk_client.call::<_, ()>("/etcdserverpb.KV/Compact", &request).await;
        // Give the other members time to finish their compaction.
        sleep(Duration::from_secs(1)).await;
        run.stats().in_progress.compaction = false;
        // After a retry or an automatic compaction, the revision is compacted already.
        outcome.or_else(|error| if error.code() == Code::OutOfRange { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

async fn run_full_list(run: Arc<Run>, start: Instant) -> Result<(), BoxError> {
    sleep_until(start + run.duration * 3 / 10).await;
    let started_at = Instant::now();
    run.stats().in_progress.list = true;
    let outcome = list_all_kinds(&run).await;
    let mut stats = run.stats();
    stats.in_progress.list = false;
    stats.list_time = outcome.is_ok().then(|| started_at.elapsed());
    outcome
}

async fn list_all_kinds(run: &Run) -> Result<(), BoxError> {
    let mut revision = 0;
    for kind in ObjectKind::ALL {
        let mut request = RangeRequest { limit: KEYS_PER_PAGE, revision, ..kind.range() };
        let mut remaining_keys = None;
        loop {
            let page: RangeResponse = run.bulk_client.call(RANGE, &request).await?;
            if revision == 0 {
                revision = page.header.revision;
                request.revision = page.header.revision;
            }
            *remaining_keys.get_or_insert(page.count) -= page.kvs.len() as i64;
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat(),
                _ if remaining_keys == Some(0) => break,
                _ => {
                    let message = format!("the number of listed {kind:?} keys differs from the first page's count");
                    return Err(message.into());
                }
            }
        }
    }
    Ok(())
}

/// At the end of the run, reads a key at the revision that was current one compaction interval earlier.
async fn read_old_revision(run: Arc<Run>, start: Instant) -> Result<(), BoxError> {
    sleep_until(start + run.duration - run.scaled_interval(COMPACTION_INTERVAL_SECONDS)).await;
    let revision = run.stats().checker.revision();
    sleep_until(start + run.duration).await;
    read_heartbeat(&run, 0, revision).await?;
    run.stats().has_read_old_revision = true;
    Ok(())
}
