//! `ios backup --follow` drives an [`ArchiveWriter`], the client that keeps an archive up to date. An archive consists
//! of bases (full backups) and segments (files of later changes). Each kind of task that the archive writer issues has
//! its own thread, so a slow task does not delay tasks of other kinds.

use crate::{
    durable::remove_unlocked_parts,
    error::{BackupError, RequestError, UsageError},
    input::is_encrypted,
    job::{BackupJob, Destination, copy_from_any_source, send_request},
    keys,
    location::Location,
    notice::Notice,
    target::Target,
    timeline::timeline_catalogs,
};
use bytes::Bytes;
use iosdb_client::Store;
use iosdb_core::{ClusterId, Nanos, UnixTime};
use iosdb_net::clock::{Clock, unix_ns};
use iosdb_store::{
    Operation, OperationReply,
    archive::{ArchiveOptions, ArchiveWriter, ArchiveWriterError, BackupRequest, Catalog, Object, Task, TaskResult},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread,
};

/// While a task keeps failing, a warning is printed at this interval.
const REMINDER_INTERVAL: Nanos = Nanos::secs(60);
/// The names of the threads, in the order of [`thread_index`].
const THREAD_NAMES: [&str; 6] = [
    "reading changes",
    "reporting to the cluster",
    "storing changes",
    "taking a base",
    "pruning",
    "reading files back",
];

fn thread_index(task: &Task) -> usize {
    match task {
        Task::Read(_) => 0,
        Task::Write(_) => 1,
        Task::Store(..) => 2,
        Task::TakeBase => 3,
        Task::Delete(_) => 4,
        Task::Verify(_) => 5,
    }
}

/// How often changes are written to the archive, and how long they are kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchiveSchedule {
    /// The interval at which new changes are stored.
    pub flush_every: Option<Nanos>,
    /// How far back a restore must be able to go. With `None`, nothing is deleted.
    pub keep_for: Option<Nanos>,
}

/// Performs the tasks of the archive writer. Each thread has its own clone.
#[derive(Clone)]
struct Worker {
    job: BackupJob,
    schedule: ArchiveSchedule,
    dir: Location,
    cluster: ClusterId,
    /// Whether another cluster has responded. Requests to the old one then fail as expected, and need no warning.
    is_replaced: Arc<AtomicBool>,
}

/// Keeps the archive in `dir` up to date until a value arrives in `signals`, and returns that value. A task that has
/// already begun continues in the background.
pub fn follow<S: Copy>(
    job: &BackupJob,
    dir: Location,
    schedule: ArchiveSchedule,
    signals: &Receiver<S>,
) -> Result<S, BackupError> {
    loop {
        if let Some(signal) = follow_cluster(job, dir.clone(), schedule, signals)? {
            return Ok(signal);
        }
    }
}

/// Writes the timeline of one cluster. Returns `None` once another cluster responds at the same addresses.
fn follow_cluster<S: Copy>(
    job: &BackupJob,
    dir: Location,
    schedule: ArchiveSchedule,
    signals: &Receiver<S>,
) -> Result<Option<S>, BackupError> {
    let catalog = prepare(job, &dir)?;
    (job.notify)(match catalog.segments.last() {
        Some(last) => Notice::ArchiveContinues { dir: &dir, revision: last.end.revision },
        None => Notice::ArchiveBegins { dir: &dir },
    });
    let worker = Worker { job: job.clone(), schedule, dir, cluster: catalog.cluster, is_replaced: Arc::default() };
    let (results, finished) = mpsc::channel();
    let threads = THREAD_NAMES.into_iter().map(|name| worker.clone().start(name, results.clone()));
    let threads = threads.collect::<Result<Vec<_>, _>>()?;
    let options = options(job, schedule);
    let mut clock = Clock::default();
    let mut archive_writer = ArchiveWriter::new(options, catalog, clock.now(), UnixTime::from_nanos(unix_ns()));
    let mut shutdown = None;
    loop {
        if let Ok(signal) = signals.try_recv() {
            archive_writer.drain();
            // After the first signal, the archive writer has until the timeout to store the last changes. A second
            // signal stops it at once.
            shutdown = Some((signal, clock.now() + if shutdown.is_none() { job.cluster.timeout } else { Nanos::ZERO }));
        }
        if let Some((signal, _)) =
            shutdown.filter(|(_, deadline)| archive_writer.is_drained() || clock.now() >= *deadline)
        {
            if !archive_writer.is_drained() {
                (job.notify)(Notice::NotDrained);
            }
            return Ok(Some(signal));
        }
        if threads.iter().any(|(_, thread)| thread.is_finished()) {
            return Err(BackupError::ThreadExited);
        }
        for task in archive_writer.poll(clock.now()) {
            // The send fails only if the thread has exited, which the next iteration of the outer loop detects.
            let _ = threads[thread_index(&task)].0.send(task);
        }
        let Ok((task, result)) = finished.recv_timeout(options.read_every.into()) else { continue };
        if matches!(result, Err(BackupError::OtherCluster)) && archive_writer.is_flushed() && shutdown.is_none() {
            return Ok(None);
        }
        if let Err(error) = archive_writer.finish(clock.now(), &task, result.ok()) {
            if let ArchiveWriterError::Diverged(_) = error {
                return Err(UsageError::Diverged { dir: worker.dir.to_string(), error }.into());
            }
            (job.notify)(Notice::WriterFailed { error });
        }
    }
}

fn options(job: &BackupJob, schedule: ArchiveSchedule) -> ArchiveOptions {
    let default = ArchiveOptions::default();
    let segment_every = schedule.flush_every.unwrap_or(default.segment_every);
    let warn_after = job.warn_after.unwrap_or(default.warn_after.max(segment_every.times(5)));
    // While the cluster is idle, only empty segments keep the archive current. They must be frequent enough that the
    // cluster does not warn about an overdue backup.
    let idle_max = if warn_after == Nanos::ZERO { Nanos::FOREVER } else { Nanos(warn_after.0 / 3) };
    ArchiveOptions {
        segment_every,
        empty_segment_every: default.empty_segment_every.min(idle_max).max(segment_every),
        base_every: job.every.unwrap_or(default.base_every),
        verify_every: if warn_after == Nanos::ZERO { default.verify_every } else { warn_after },
        keep_for: schedule.keep_for,
        warn_after,
        ..default
    }
}

/// Checks for mistakes that no retry would correct, and returns the catalog of this cluster's timeline.
fn prepare(job: &BackupJob, dir: &Location) -> Result<Catalog, BackupError> {
    keys::check(&job.recipients)?;
    if dir.is_standard_stream() || matches!(dir, Location::S3(_)) && !dir.is_directory() {
        return Err(UsageError::ArchiveInFile.into());
    }
    job.request_once(Operation::Backup(BackupRequest::Follow))?;
    let cluster = job.cluster_id()?;
    dir.make_directory()?;
    let timeline_catalogs = timeline_catalogs(&dir.list()?);
    let own_timeline = timeline_catalogs.iter().find(|timeline| timeline.cluster == cluster);
    if let Some(last) = timeline_catalogs.last()
        && own_timeline.is_none()
        && !has_ancestor(job, &timeline_catalogs)?
    {
        (job.notify)(Notice::UnrelatedArchive { dir, archived: last.cluster, actual: cluster });
    }
    // An unreadable base is ignored, because it must not keep the archive writer from taking a new one.
    let last_base = timeline_catalogs
        .iter()
        .rev()
        .find_map(|timeline| Some(Object::Base(*timeline.bases.last()?).name(timeline.cluster)));
    if job.recipients.is_empty() && last_base.is_some_and(|base| dir.join(&base).open().is_ok_and(is_encrypted)) {
        return Err(UsageError::EncryptedArchive(dir.to_string()).into());
    }
    if let Location::Local(directory) = dir {
        remove_unlocked_parts(directory, |name| Object::parse(name).is_some());
    }
    if timeline_catalogs.iter().any(|timeline| timeline.cluster != cluster) {
        (job.notify)(Notice::ForeignFilesKept { dir, cluster });
    }
    Ok(own_timeline.cloned().unwrap_or(Catalog::new(cluster, [])))
}

/// Whether the running cluster descends from the cluster of one of `timeline_catalogs`.
fn has_ancestor(job: &BackupJob, timeline_catalogs: &[Catalog]) -> Result<bool, BackupError> {
    for timeline in timeline_catalogs.iter().rev() {
        let reply = job.request_once(Operation::Backup(BackupRequest::IsAncestor(timeline.cluster)))?;
        let outcomes = reply.outcomes().map_err(|error| RequestError { error, connections: Default::default() })?;
        if outcomes == [OperationReply::Number(1)] {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Worker {
    /// Starts the thread for one kind of task. The channels stay short, because the archive writer issues no further
    /// task of a kind until the previous one has finished.
    fn start(
        self,
        name: &'static str,
        results: Sender<(Task, Result<TaskResult, BackupError>)>,
    ) -> Result<(Sender<Task>, thread::JoinHandle<()>), BackupError> {
        let (sender, tasks) = mpsc::channel();
        let work = move || {
            let mut connection = None;
            let mut clock = Clock::default();
            let mut next_reminder = None;
            for task in tasks {
                let result = self.perform(&task, &mut connection);
                if matches!(result, Err(BackupError::OtherCluster)) {
                    self.is_replaced.store(true, Ordering::Relaxed);
                }
                match &result {
                    Err(_)
                        if self.is_replaced.load(Ordering::Relaxed)
                            && matches!(task, Task::Read(_) | Task::Write(_) | Task::TakeBase) => {}
                    Ok(_) if next_reminder.take().is_some() => (self.job.notify)(Notice::TaskWorksAgain { name }),
                    Err(error) if next_reminder <= Some(clock.now()) => {
                        (self.job.notify)(Notice::TaskFails { name, error });
                        next_reminder = Some(clock.now() + REMINDER_INTERVAL);
                    }
                    _ => {}
                }
                if results.send((task, result)).is_err() {
                    break;
                }
            }
        };
        match thread::Builder::new().spawn(work) {
            Ok(thread) => Ok((sender, thread)),
            Err(error) => Err(BackupError::Io { action: "start", name: "a thread".to_owned(), error }),
        }
    }

    fn perform(&self, task: &Task, connection: &mut Option<Store>) -> Result<TaskResult, BackupError> {
        let mut done = TaskResult::default();
        let recipients = &self.job.recipients[..];
        match task {
            Task::Read(request) | Task::Write(request) => done.reply = Some(self.send_request(connection, *request)?),
            Task::Store(object, content) => {
                let target = Target::in_archive(self.dir.join(&object.name(self.cluster)));
                let mut writer = target.open()?.begin(recipients, None)?;
                writer.write(content)?;
                writer.finish(&self.job.checksums)?;
            }
            Task::TakeBase => {
                let copy = copy_from_any_source(&self.job, self.cluster, Destination::Base(&self.dir))?;
                let dir = &self.dir;
                let revision = copy.head.revision;
                (self.job.notify)(Notice::NewBase { dir, revision, bytes: copy.bytes });
                done.base = copy.point;
                // The segments before this base are never read back again, so their checksums can be dropped.
                self.job.checksums.lock().retain(|name, _| {
                    !matches!(
                        Object::parse(name),
                        Some((_, Object::Segment(segment))) if Some(segment.end) < copy.point
                    )
                });
                if self.schedule.keep_for.is_some() {
                    done.listed_objects = self.list();
                }
            }
            Task::Delete(object) => self.dir.join(&object.name(self.cluster)).delete()?,
            Task::Verify(object) => done.verdict = Some(self.job.verify(&self.dir.join(&object.name(self.cluster)))?),
        }
        Ok(done)
    }

    /// Lists this cluster's objects in the directory. A failure only causes a warning: if it made the task `TakeBase`
    /// fail, the archive writer would repeat that task and store another base.
    fn list(&self) -> Vec<Object> {
        let names = self.dir.list().unwrap_or_else(|error| {
            (self.job.notify)(Notice::NotListed { error });
            Vec::new()
        });
        let objects = names.iter().filter_map(|name| Object::parse(name));
        objects.filter(|(cluster, _)| *cluster == self.cluster).map(|(_, object)| object).collect()
    }

    /// Sends a request, and connects first if necessary. The cluster's id is checked once per connection, after the
    /// first reply. That is enough, because a client never switches to another cluster after its first reply.
    /// Its requests fail instead, so the id is also checked after a failure.
    fn send_request(&self, connection: &mut Option<Store>, request: BackupRequest) -> Result<Bytes, BackupError> {
        if let Some(connection) = connection {
            let result = send_request(connection, Operation::Backup(request));
            if result.is_err() && self.job.cluster_id().is_ok_and(|cluster| cluster != self.cluster) {
                return Err(BackupError::OtherCluster);
            }
            return Ok(result?.reply);
        }
        let new_connection = self.job.connect()?;
        let reply = send_request(&new_connection, Operation::Backup(request))?.reply;
        if self.job.cluster_id()? != self.cluster {
            return Err(BackupError::OtherCluster);
        }
        *connection = Some(new_connection);
        Ok(reply)
    }
}
