//! The watches of the API servers. As in Kubernetes, each kind of object has a stream of its own.

use super::{
    Run,
    checker::{API_SERVERS, DeliveryErrors},
    objects::{ObjectKind, sent_at},
    reads,
};
use crate::{
    BoxError,
    etcd::{self, messages::*},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_stream::{StreamExt, wrappers::IntervalStream};
use tonic::client::Grpc;

/// The time between progress requests on one stream. An API server has four streams, so it sends ten requests per
/// second.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Outstanding events count as lost once no event has arrived for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Watches all changes to objects of one kind after `revision`, and never returns. If the stream closes, the watch
/// resumes at the next member.
pub async fn watch(run: Arc<Run>, api_server: usize, kind: ObjectKind, mut revision: i64) {
    for member in run.members.into_iter().cycle().skip(api_server + kind as usize) {
        // Ignore the error: the checker detects any lost or duplicated events.
        let _ = watch_at_member(&run, member, api_server, kind, &mut revision).await;
        run.stats().resumed_watches += 1;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Watches at one member until the stream closes or fails, and advances `revision` as events arrive.
async fn watch_at_member(
    run: &Run,
    member: SocketAddr,
    api_server: usize,
    kind: ObjectKind,
    revision: &mut i64,
) -> Result<(), BoxError> {
    let RangeRequest { key, range_end, .. } = kind.range();
    let create = Some(WatchCreateRequest { key, range_end, start_revision: *revision + 1, prev_kv: true });
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let progress = IntervalStream::new(ticks).map(|_| WatchRequest { create: None, progress: Some(()) });
    let requests = tokio_stream::once(WatchRequest { create, progress: None }).chain(progress);
    let mut grpc = Grpc::new(etcd::endpoint(member)?.connect().await?).max_decoding_message_size(usize::MAX);
    let mut responses = etcd::open::<_, WatchResponse>(&mut grpc, "/etcdserverpb.Watch/Watch", requests).await?;
    while let Some(response) = responses.message().await? {
        if response.canceled {
            // Skip the revisions that were compacted. The checker counts their events as lost.
            *revision = (response.compact_revision - 1).max(*revision);
            break;
        }
        if response.events.is_empty() && !response.created {
            *revision = response.header.revision.max(*revision);
        }
        let now = run.created_at.elapsed();
        let mut stats = run.stats();
        for event in &response.events {
            stats.checker.record_event(api_server, *revision, event);
            *revision = event.kv.mod_revision.max(*revision);
            if let Some(sent_at) = sent_at(&event.kv.value) {
                stats.watch_lag.record(now.saturating_sub(sent_at));
            }
        }
    }
    Ok(())
}

/// Waits for the last events, and returns how many events were lost or wrongly delivered for each API server.
pub async fn drain(run: &Run) -> Result<[DeliveryErrors; API_SERVERS], BoxError> {
    let revision = reads::current_revision(run).await?;
    let mut fewest_lost = u64::MAX;
    let mut progress_at = Instant::now();
    loop {
        let faults = run.stats().checker.delivery_errors(revision);
        let lost = faults.iter().map(|faults| faults.lost).sum();
        if lost < fewest_lost {
            fewest_lost = lost;
            progress_at = Instant::now();
        }
        if lost == 0 || progress_at.elapsed() > DRAIN_TIMEOUT {
            return Ok(faults);
        }
        sleep(RETRY_INTERVAL).await;
    }
}
