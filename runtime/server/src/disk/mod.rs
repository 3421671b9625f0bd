//! Runs disk operations on background threads, so that the event loop never waits for the disk.
//!
//! There are four worker threads. Each performs one operation at a time, and wakes the event loop when that is
//! done. The journal worker performs group commits. The layout worker creates and removes files and writes snapshots.
//! They are separate because zeroing a segment takes hundreds of times as long as a group commit, and acknowledgements
//! must not wait for the zeroing. The identity worker writes the identity file. All members do that periodically, and
//! on a slow disk the two extra syncs would delay a group commit for so long that clients abandon their leases.
//!
//! While an operation on a file is outstanding, the next operation on that file goes to the same worker, so the
//! operations stay in order. The exception is the scrubber's reads, which need no order and run on the fourth worker.
//!
//! Some errors are transient, such as a read-only file system or a lack of file descriptors. A worker retries such an
//! operation until it succeeds. To the node this looks like a slow disk: the node acknowledges nothing meanwhile,
//! transfers leadership to a healthy member, and loses nothing. Another thread watches the data directory ([`watch`]).
//!
//! The event loop never performs an operation itself, although that would save tens of microseconds. If the disk hung,
//! the loop could neither transfer leadership, nor serve its clients through other members, nor report the failure.

mod persistence;
mod files;
mod direct;
mod sync_times;
mod health;
mod watch;

pub use files::Files;
pub use persistence::Persistence;
pub(crate) use sync_times::SyncTimes;

use crate::{
    directory::{AsideStore, Directory},
    metrics::{Counter, Gauge, Histogram, Registry, duration_histogram, seconds},
};
use health::DiskHealth;
use iosdb_core::{
    DiskAction, DiskResult, FileId, Nanos, OpId, ReadDisk, Time, diagnosis::conditions::STALL_TIMEOUT, message::Storage,
};
use iosdb_net::clock::Clock;
use mio::Waker;
use std::{
    collections::VecDeque,
    io, mem,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::JoinHandle,
    time::Duration,
};
use watch::{WatcherHandle, has_stalled};

/// Delay before a failed operation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

struct DiskJob {
    op: OpId,
    action: DiskAction,
    /// Where to set the member's files aside before the action.
    aside_store: Option<AsideStore>,
}

/// The result of an operation. For a write, it includes the duration.
type Completion = (OpId, DiskResult, Option<Nanos>);

/// The workers of a data directory and their outstanding operations.
///
/// The queues need no bound, because the journal limits the operations in progress: at most one group commit, one write
/// of the identity file, one preparation of a segment, one write of a snapshot block, one removal, and a few reads.
pub(crate) struct Disk {
    journal: Worker,
    identity: Worker,
    layout: Worker,
    scrub: Worker,
    completions: Receiver<Completion>,
    outstanding: Vec<(OpId, FileId, WorkerKind)>,
    health: Arc<DiskHealth>,
    times: SyncTimes,
    sync_duration: Histogram,
    snapshot_write_duration: Histogram,
    log_bytes: Counter,
    pending_operations: Gauge,
    watch: WatcherHandle,
    aside_store: AsideStore,
    /// Whether the next write of the identity file has to wait until the files are set aside.
    must_set_aside: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WorkerKind {
    Journal,
    Identity,
    Layout,
    Scrub,
}

struct Worker {
    /// The worker's job queue. Setting it to `None` makes the worker exit.
    jobs: Option<Sender<DiskJob>>,
    thread: Option<JoinHandle<()>>,
    /// When the worker's current operation began, as seen by the event loop.
    busy_since: Option<Time>,
}

impl Disk {
    /// Starts the workers and the watcher thread of a data directory. Each completed operation wakes the event loop
    /// through `waker`.
    pub(crate) fn start(
        directory: &mut Directory,
        persistence: Persistence,
        aside_bytes_max: u64,
        waker: &Arc<Waker>,
        registry: &Registry,
    ) -> io::Result<Self> {
        let (completion_sender, completions) = channel();
        let files = directory.files().map_err(|error| io::Error::other(error.to_string()))?;
        let existing_files = files.into_iter().map(|(file, _)| file).collect();
        let files = Files::in_directory(directory.directory_handle().clone(), persistence, existing_files);
        let worker = |name: &str| Worker::start(name, files.clone(), completion_sender.clone(), waker.clone());
        let mut scrub = worker("disk-scrub")?;
        // The scrub worker writes nothing, so a shutdown need not wait for its thread.
        scrub.thread = None;
        let help = "Time to write and sync a group commit of log records. Every write waits for it";
        let sync_duration = registry.declare("ios_disk_sync_duration_seconds", help, duration_histogram());
        let help = "The same as `ios_disk_sync_duration_seconds`";
        let sync_duration = registry.declare("etcd_disk_wal_fsync_duration_seconds", help, sync_duration);
        let help = "Time to write and sync a block of a snapshot. No request waits for it";
        let snapshot_write_duration =
            registry.declare("etcd_disk_backend_commit_duration_seconds", help, duration_histogram());
        let help = "The same as `etcd_disk_backend_commit_duration_seconds`";
        for name in ["etcd_snap_fsync_duration_seconds", "etcd_snap_db_fsync_duration_seconds"] {
            registry.add(name, help, snapshot_write_duration.clone());
        }
        let help = "The same as `ios_disk_sync_duration_seconds`, because Ios writes and syncs in one operation";
        registry.add("etcd_disk_wal_write_duration_seconds", help, sync_duration.clone());
        Ok(Self {
            log_bytes: registry.counter("etcd_disk_wal_write_bytes_total", "Bytes written to the log"),
            sync_duration,
            snapshot_write_duration,
            pending_operations: registry.gauge("ios_disk_operations_pending", "Disk operations in progress"),
            journal: worker("disk")?,
            identity: worker("disk-identity")?,
            layout: worker("disk-layout")?,
            scrub,
            watch: WatcherHandle::start(directory, files.health().clone(), waker.clone())?,
            completions,
            outstanding: Vec::new(),
            health: files.health().clone(),
            times: SyncTimes::default(),
            aside_store: directory.aside_store(aside_bytes_max),
            must_set_aside: false,
        })
    }

    /// Whether all writes are blocked. Blocked writes are retried until the data directory accepts them.
    pub fn is_blocked(&self) -> bool {
        self.health.is_blocked()
    }

    /// Whether the data directory accepts writes, and if not, the reason.
    pub fn storage(&self, now: Time) -> Storage {
        let workers = [&self.journal, &self.identity, &self.layout];
        let busy_since = workers.iter().filter_map(|worker| worker.busy_since).min();
        let is_stalled =
            busy_since.is_some_and(|since| has_stalled(now, since.max(self.health.state().chunk_synced_at)));
        match self.health.storage(now) {
            Storage::Writable if is_stalled => Storage::Silent,
            storage => storage,
        }
    }

    /// The files that were found deleted since the last call, and that the node can replace.
    pub fn missing_files(&self) -> impl Iterator<Item = FileId> {
        self.watch.missing.try_iter()
    }

    /// Keeps the current files of the member, before the next write of the identity file makes them obsolete.
    pub fn set_files_aside(&mut self) {
        self.must_set_aside = true;
    }

    /// Passes an operation to a worker.
    pub fn submit(&mut self, now: Time, op: OpId, action: DiskAction) {
        let file = action.file();
        let earlier_op = self.outstanding.iter().find(|(_, other, kind)| *other == file && *kind != WorkerKind::Scrub);
        let kind = match (earlier_op, &action) {
            (_, DiskAction::Read { from_device: true, .. }) => WorkerKind::Scrub,
            (Some((_, _, worker)), _) => *worker,
            (None, DiskAction::Write { file: FileId::Segment(_), .. }) => WorkerKind::Journal,
            (None, DiskAction::Write { file: FileId::Identity, .. }) => WorkerKind::Identity,
            (None, _) => WorkerKind::Layout,
        };
        if let DiskAction::Write { file: FileId::Segment(_), writes } = &action {
            self.log_bytes.inc_by(writes.iter().map(|(_, bytes)| bytes.len() as u64).sum());
        }
        self.outstanding.push((op, file, kind));
        self.pending_operations.set(self.outstanding.len() as u64);
        let writes_identity = matches!(action, DiskAction::Write { file: FileId::Identity, .. });
        let aside_store = (writes_identity && mem::take(&mut self.must_set_aside)).then(|| self.aside_store.clone());
        let worker = self.worker(kind);
        worker.busy_since.get_or_insert(now);
        let jobs = worker.jobs.as_ref().expect("a job queue is closed only when `Disk` is dropped");
        jobs.send(DiskJob { op, action, aside_store }).expect("a worker runs until its job queue is closed");
    }

    /// The next completed operation, if any.
    pub fn next_completion(&mut self, now: Time) -> Option<(OpId, DiskResult)> {
        let (op, result, duration) = self.completions.try_recv().ok()?;
        let position = self.outstanding.iter().position(|(other_op, _, _)| *other_op == op);
        let (_, file, kind) = self.outstanding.remove(position.expect("a completed operation was submitted"));
        match (duration, file) {
            (None, _) => {}
            (Some(duration), FileId::Snapshot(_)) => self.snapshot_write_duration.observe(seconds(duration)),
            (Some(duration), FileId::Identity | FileId::Segment(_)) => {
                self.times.record(duration);
                self.sync_duration.observe(seconds(duration));
            }
        }
        self.pending_operations.set(self.outstanding.len() as u64);
        let has_more = self.outstanding.iter().any(|(_, _, worker)| *worker == kind);
        self.worker(kind).busy_since = has_more.then_some(now);
        Some((op, result))
    }

    fn worker(&mut self, kind: WorkerKind) -> &mut Worker {
        match kind {
            WorkerKind::Journal => &mut self.journal,
            WorkerKind::Identity => &mut self.identity,
            WorkerKind::Layout => &mut self.layout,
            WorkerKind::Scrub => &mut self.scrub,
        }
    }

    /// Durations of group commits.
    pub fn sync_times(&self) -> &SyncTimes {
        &self.times
    }

    /// Expires old durations, so that slow group commits in the past no longer raise [`SyncTimes::p99`]. Call this
    /// method at least every few seconds.
    pub fn expire_latency_samples(&mut self, now: Time) {
        self.times.expire(now);
    }
}

impl Worker {
    fn start(name: &str, files: Files, completion_sender: Sender<Completion>, waker: Arc<Waker>) -> io::Result<Self> {
        let (jobs, queue) = channel::<DiskJob>();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let mut clock = Clock::default();
            let mut backlog = VecDeque::new();
            while let Some(DiskJob { op, action, aside_store }) = backlog.pop_front().or_else(|| queue.recv().ok()) {
                if let Some(store) = aside_store {
                    set_aside(&files, &store);
                }
                let started_at = clock.now();
                let Some(result) = perform_until_accepted(&files, &action, &queue, &mut backlog) else { return };
                let duration = matches!(action, DiskAction::Write { .. }).then(|| clock.now().since(started_at));
                // Delivery fails if the event loop has exited.
                let delivered = completion_sender.send((op, result, duration)).is_ok() && waker.wake().is_ok();
                if !delivered {
                    return;
                }
            }
        })?;
        Ok(Self { jobs: Some(jobs), thread: Some(thread), busy_since: None })
    }
}

/// A failure does not stop the member, because a fork is rare, and the cluster may need this member's vote.
fn set_aside(files: &Files, store: &AsideStore) {
    const PROBLEM: &str = "cannot compare this member's log with the snapshot that replaces it. If a member was \
        started from an old copy of its disk, the log may hold writes that the cluster has lost";
    let written_segment = files.health().state().written_segment;
    match store.add(written_segment) {
        Ok(path) => tracing::warn!("{PROBLEM}. The old files are kept in {}, and may be deleted", path.display()),
        Err(error) => tracing::warn!("{PROBLEM}. The old files cannot be kept: {error}"),
    }
}

/// Retries an operation until the operating system accepts it. Further jobs are collected in `backlog` meanwhile.
/// Returns `None` if the job queue was closed, which makes the worker exit.
fn perform_until_accepted(
    files: &Files,
    action: &DiskAction,
    queue: &Receiver<DiskJob>,
    backlog: &mut VecDeque<DiskJob>,
) -> Option<DiskResult> {
    loop {
        if let Ok(result) = files.attempt(action) {
            return Some(result);
        }
        match queue.recv_timeout(RETRY_INTERVAL) {
            Ok(job) => backlog.push_back(job),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return None,
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of that thread was already reported.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use iosdb_core::NodeId;
    use mio::{Events, Poll, Token};

    const SEGMENT: FileId = FileId::Segment(1);

    fn write(offset: u64, text: &'static [u8]) -> DiskAction {
        DiskAction::Write { file: SEGMENT, writes: vec![(offset, Bytes::from_static(text))] }
    }

    struct Fixture {
        root: tempfile::TempDir,
        _directory: Directory,
        poll: Poll,
        disk: Disk,
    }

    fn fixture() -> Fixture {
        let root = tempfile::tempdir().unwrap();
        crate::format(root.path(), NodeId(0), &iosdb_core::Configuration::new(Default::default()).unwrap()).unwrap();
        let mut directory = Directory::open(root.path()).unwrap();
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).unwrap());
        let disk = Disk::start(&mut directory, Persistence::Dsync, u64::MAX, &waker, &Registry::default()).unwrap();
        Fixture { root, _directory: directory, poll, disk }
    }

    impl Fixture {
        fn wait_for(&mut self, count: usize) -> Vec<(OpId, DiskResult)> {
            let mut events = Events::with_capacity(4);
            let mut completions = Vec::new();
            while completions.len() < count {
                self.poll.poll(&mut events, None).unwrap();
                completions.extend(std::iter::from_fn(|| self.disk.next_completion(Time::ZERO)));
            }
            completions
        }
    }

    #[test]
    fn operations_on_one_file_take_effect_in_order_whatever_their_kind() {
        let mut fixture = fixture();
        fixture.disk.submit(
            Time::ZERO,
            OpId(1),
            DiskAction::Create { file: SEGMENT, size: 4 << 20, head: Bytes::new() },
        );
        fixture.disk.submit(Time::ZERO, OpId(2), write(0, b"new"));
        fixture.disk.submit(Time::ZERO, OpId(3), write(1, b"o"));
        let completions = fixture.wait_for(3);
        assert_eq!(completions, [1, 2, 3].map(|op| (OpId(op), DiskResult::Done)));
        let bytes = std::fs::read(fixture.root.path().join("member/ios/log/00000001.seg")).unwrap();
        assert_eq!(&bytes[..4], b"now\0");
    }

    #[test]
    fn a_group_commit_does_not_wait_for_a_write_of_the_identity() {
        let mut fixture = fixture();
        for (op, file) in [(1, SEGMENT), (2, FileId::Identity)] {
            fixture.disk.submit(Time::ZERO, OpId(op), DiskAction::Create { file, size: 8, head: Bytes::new() });
        }
        fixture.wait_for(2);
        let mut identity_write = write(0, b"new");
        if let DiskAction::Write { file, .. } = &mut identity_write {
            *file = FileId::Identity;
        }
        fixture.disk.submit(Time::ZERO, OpId(3), identity_write);
        assert_eq!(fixture.disk.journal.busy_since, None);
        assert_eq!(fixture.wait_for(1), [(OpId(3), DiskResult::Done)]);
    }

    #[test]
    fn a_disk_has_stalled_when_an_operation_is_outstanding_for_ten_seconds() {
        let mut fixture = fixture();
        let long_ago = Time::ZERO;
        let now = Clock::default().now().max(long_ago + STALL_TIMEOUT);
        fixture.disk.submit(long_ago, OpId(1), DiskAction::Create { file: SEGMENT, size: 8, head: Bytes::new() });
        assert_eq!(fixture.disk.storage(now), Storage::Silent);
        fixture.wait_for(1);
        assert_eq!(fixture.disk.journal.busy_since.or(fixture.disk.layout.busy_since), None);
    }
}
