//! The logic of `ios backup --follow`, without I/O.
//!
//! The [`ArchiveWriter`] hands [`Task`]s to its driver, at most one of each kind at a time, and the driver reports the
//! result of each. Tasks of different kinds run concurrently, so the writer keeps reading while a slow backup target
//! stores a segment, and keeps storing segments while a large base is copied.
//!
//! The [parent module](super) defines the terms *stream*, *position*, *base* and *segment*. To *seal* a segment is to
//! stop adding changes to it and to queue it for storing.

use super::{BackupRequest, Catalog, Object, Page, Period, Point, Verdict, verifier::Verifier};
use crate::{Codec, ExecutionError, OperationReply, Reply};
use alloc::{collections::VecDeque, vec::Vec};
use bytes::Bytes;
use core::mem;
use iosdb_core::{Nanos, Time, UnixTime};

/// The intervals and limits of an [`ArchiveWriter`].
#[derive(Clone, Copy, Debug)]
pub struct ArchiveOptions {
    /// The pause after a read that has reached the end of the stream.
    pub read_every: Nanos,
    /// The interval at which segments are sealed, and at which the writer reports its progress to the cluster.
    pub segment_every: Nanos,
    /// While the cluster is idle, an empty segment is stored at this interval, to record that nothing has changed.
    pub empty_segment_every: Nanos,
    pub base_every: Nanos,
    /// The interval at which the objects of the newest state are read back again.
    pub verify_every: Nanos,
    /// The delay before a failed task is repeated. For a base the delay doubles with each failure, because each attempt
    /// puts load on a member.
    pub retry_after: Nanos,
    /// How long old states remain restorable. With `None`, nothing is deleted.
    pub keep_for: Option<Nanos>,
    /// Members warn once the newest restorable state is older than this.
    pub warn_after: Nanos,
    /// A segment is sealed early when it reaches this size.
    pub segment_bytes: usize,
    /// Reading pauses while this many segments wait to be stored.
    pub queued_segments: usize,
}

impl Default for ArchiveOptions {
    fn default() -> Self {
        Self {
            read_every: Nanos::millis(50),
            segment_every: Nanos::secs(2),
            empty_segment_every: Nanos::secs(60),
            base_every: Nanos::secs(3600),
            verify_every: Nanos::secs(300),
            retry_after: Nanos::millis(500),
            keep_for: None,
            warn_after: Nanos::secs(300),
            segment_bytes: 8 << 20,
            queued_segments: 16,
        }
    }
}

/// Work for the driver. A failed task may have taken effect anyway, or may still do so later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    Read(BackupRequest),
    Write(BackupRequest),
    Store(Object, Bytes),
    /// Store a backup as [`Object::Base`]. Then, if [`ArchiveOptions::keep_for`] is set, list the archive's objects.
    TakeBase,
    Delete(Object),
    /// Read the object back.
    Verify(Object),
}

/// The result of a task that has succeeded.
#[derive(Default, Debug)]
pub struct TaskResult {
    /// The cluster's reply, if the task was a read or a write.
    pub reply: Option<Bytes>,
    pub base: Option<Point>,
    pub verdict: Option<Verdict>,
    /// The objects that [`Task::TakeBase`] has listed. Without this listing, the writer would not know of some objects
    /// and would never prune them: a base that was stored although its task failed, or a segment that arrived late from
    /// an earlier writer.
    pub listed_objects: Vec<Object>,
}

/// A problem to report to the operator. The writer continues, except after [`ArchiveWriterError::Diverged`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArchiveWriterError {
    /// The cluster no longer has the changes after this point.
    #[error(
        "the changes after {time} (revision {revision}) are compacted, so the archive has a gap until its next \
         base",
        time = .0.wall_clock_time(),
        revision = .0.revision
    )]
    ChangesCompacted(Point),
    /// The archive has changes up to this point, but the cluster has lost some of them. The cluster reuses their
    /// positions for new changes.
    #[error(
        "the archive has changes up to {time} (revision {revision}) that the cluster has lost, for example \
         because it was started from an old copy of its data. Keep this archive, and start a new one at \
         another path",
        time = .0.wall_clock_time(),
        revision = .0.revision
    )]
    Diverged(Point),
    #[error("the cluster has rejected the request for its changes: {0}")]
    Rejected(ExecutionError),
    #[error("the reply of the cluster does not continue the archive")]
    InvalidReply,
}

/// When each kind of task may begin; [`Time::NEVER`] while a task of that kind runs.
#[derive(Debug)]
struct Timers {
    read: Time,
    write: Time,
    store: Time,
    base: Time,
    delete: Time,
    verify: Time,
}

/// Reads the stream of changes from a cluster, and maintains the archive.
#[derive(Debug)]
pub struct ArchiveWriter {
    options: ArchiveOptions,
    /// The objects that are known to be stored.
    catalog: Catalog,
    verifier: Verifier,
    started_at: Time,
    /// The time of day at `started_at`.
    started_at_wall_clock: UnixTime,
    /// The time of the oldest base, before this writer has pruned any.
    oldest_time: Option<UnixTime>,
    timers: Timers,
    /// The segment that is being filled. `None` until the cluster has said where its stream ends.
    open_segment: Option<Period>,
    /// The encoded pages of `open_segment`.
    pages: Vec<u8>,
    /// When the previous segment was sealed.
    last_sealed_at: Time,
    was_last_segment_empty: bool,
    /// The sealed segments that wait to be stored, oldest first.
    sealed_segments: VecDeque<(Period, Bytes)>,
    /// New segments are useless until there is a base at this position or later.
    needs_base_from: Option<u64>,
    /// Whether the cluster may have diverged from the archive. A successful read clears this flag. No base is taken
    /// while it is set, so the archive gets no base from a diverged cluster.
    may_have_diverged: bool,
    /// The last base, if it is ahead of the segments. The first read starts there, only to detect a divergence.
    unverified_base: Option<Point>,
    /// Where the stream was left because the later changes were compacted. The cluster could not compare its changes
    /// with the archive then, so only its revision can still show a divergence.
    gap_start: Option<Point>,
    /// The position of the restorable state in the last report. `None` if that report failed or named no state.
    reported_position: Option<u64>,
    /// The end of the archive at the start, or at the last report. No earlier state is reported. Otherwise, while a
    /// restarted writer is still reading the archive back, the cluster would mistake the age of the base for the age of
    /// the last backup.
    report_floor: Option<Point>,
    next_periodic_base: Time,
    base_retry_delay: Nanos,
    /// How many more reads must reach the end of the stream before the shutdown. `None` until [`ArchiveWriter::drain`].
    reads_left: Option<u8>,
}

impl ArchiveWriter {
    /// Creates a writer that continues the archive with this catalog, which may be empty.
    pub fn new(options: ArchiveOptions, catalog: Catalog, now: Time, wall_clock_time: UnixTime) -> Self {
        let base = catalog.bases.last().copied();
        // Without segments, the stream starts at the first base. Starting at a later base would leave a gap.
        let last = catalog.segments.last().map(|segment| segment.end).or(catalog.bases.first().copied());
        let is_after_gap = |position: &u64| catalog.end().is_none_or(|end| end.position < *position);
        Self {
            options,
            started_at: now,
            started_at_wall_clock: wall_clock_time,
            oldest_time: None,
            timers: Timers { read: now, write: now, store: now, base: now, delete: now, verify: now },
            verifier: Verifier::default(),
            open_segment: last.map(|last| Period { start: last, end: last }),
            pages: Vec::new(),
            last_sealed_at: now,
            was_last_segment_empty: false,
            sealed_segments: VecDeque::new(),
            needs_base_from: last.map(|last| last.position).filter(is_after_gap),
            may_have_diverged: last.is_some(),
            unverified_base: base.filter(|base| last.is_some_and(|last| last.position < base.position)),
            gap_start: None,
            next_periodic_base: base
                .map_or(now, |base| now + options.base_every - wall_clock_time.since(base.wall_clock_time())),
            base_retry_delay: options.retry_after,
            reads_left: None,
            reported_position: None,
            report_floor: catalog.end(),
            catalog,
        }
    }

    /// Begins a graceful shutdown, which stores all changes that are committed by now.
    pub fn drain(&mut self) {
        // Two reads are needed, because the read in progress may have missed the last changes.
        self.reads_left = Some(2);
    }

    pub fn is_drained(&self) -> bool {
        self.reads_left == Some(0) && self.sealed_segments.is_empty() && !self.needs_base()
    }

    /// Whether all changes that were read are stored.
    pub fn is_flushed(&self) -> bool {
        self.pages.is_empty() && self.sealed_segments.is_empty()
    }

    fn needs_base(&self) -> bool {
        // A new base would not supersede an object that is ahead of the stream.
        let is_behind = |point| self.open_segment.is_some_and(|open_segment| point <= open_segment.end);
        self.needs_base_from.is_some() || self.verifier.broken_at.is_some_and(is_behind)
    }

    /// The tasks to begin. The driver calls this after each task, and at least every [`ArchiveOptions::read_every`].
    pub fn poll(&mut self, now: Time) -> Vec<Task> {
        if self.is_segment_due(now) {
            self.seal(now);
        }
        // Returns whether a task may begin now, and if so marks its kind as running.
        let try_begin = |timer: &mut Time| *timer <= now && mem::replace(timer, Time::NEVER) <= now;
        let mut tasks = Vec::new();
        if let Some(open_segment) = self.open_segment {
            let may_read = self.sealed_segments.len() < self.options.queued_segments && self.reads_left != Some(0);
            if may_read && try_begin(&mut self.timers.read) {
                let Point { position, time, .. } = self.unverified_base.unwrap_or(open_segment.end);
                tasks.push(Task::Read(BackupRequest::Read { position, time }));
            }
            let is_base_due = self.needs_base() || now >= self.next_periodic_base;
            if is_base_due && !self.may_have_diverged && try_begin(&mut self.timers.base) {
                tasks.push(Task::TakeBase);
            }
        }
        // A report is a write, so it also advances the time of an idle cluster. That lets the end time of the archive
        // advance too. To spare the members' disks, an idle cluster gets one report, just before each empty segment.
        let restorable = self.verifier.restorable.filter(|end| Some(*end) >= self.report_floor);
        let position = restorable.map(|end| end.position);
        let has_progress_to_report =
            !self.is_idle() || self.open_segment.is_none() || position != self.reported_position;
        let is_due = has_progress_to_report
            || now + self.options.segment_every >= self.last_sealed_at + self.options.empty_segment_every;
        if is_due && try_begin(&mut self.timers.write) {
            self.reported_position = position;
            self.report_floor = self.report_floor.max(restorable);
            let time = restorable.map_or(UnixTime::UNKNOWN, |end| end.time);
            let report = BackupRequest::Report { time, warn_after: self.options.warn_after };
            tasks.push(Task::Write(if self.open_segment.is_some() { report } else { BackupRequest::Follow }));
        }
        if let Some((segment, content)) = self.sealed_segments.front().filter(|_| try_begin(&mut self.timers.store)) {
            tasks.push(Task::Store(Object::Segment(*segment), content.clone()));
        }
        tasks.extend(self.next_to_prune(now).filter(|_| try_begin(&mut self.timers.delete)).map(Task::Delete));
        if try_begin(&mut self.timers.verify) {
            match self.verifier.next_to_verify(&self.catalog, now, self.options.verify_every) {
                Some(object) => tasks.push(Task::Verify(object)),
                None => self.timers.verify = now + self.options.retry_after,
            }
        }
        tasks
    }

    /// An object that has expired by both the cluster's clock and the local clock. Both are checked so that a single
    /// wrong clock cannot cause an early deletion.
    fn next_to_prune(&mut self, now: Time) -> Option<Object> {
        let keep_for = self.options.keep_for?;
        let end = self.open_segment?.end;
        // The lower bound ensures that a local clock that is far behind delays pruning, but does not prevent it
        // forever.
        let floor = *self.oldest_time.get_or_insert(self.catalog.bases.first()?.time);
        let local_time =
            self.started_at_wall_clock.shifted(end.shift.saturating_neg()).max(floor) + now.since(self.started_at);
        let time =
            self.catalog.time_of_base_aged(keep_for, local_time.min(end.time), self.options.base_every.times(2))?;
        self.verifier.next_to_prune(&self.catalog, time)
    }

    fn is_idle(&self) -> bool {
        // The first empty segment does not wait for `empty_segment_every`. That segment proves that the archive has all
        // changes with the same timestamp as the last stored change.
        self.was_last_segment_empty && self.pages.is_empty()
    }

    fn is_segment_due(&self, now: Time) -> bool {
        let interval = if self.is_idle() { self.options.empty_segment_every } else { self.options.segment_every };
        self.pages.len() >= self.options.segment_bytes
            || self.sealed_segments.is_empty() && now >= self.last_sealed_at + interval
    }

    fn seal(&mut self, now: Time) {
        let Some(open_segment) = self.open_segment.as_mut().filter(|period| period.start < period.end) else { return };
        let mut content = mem::take(&mut self.pages);
        self.last_sealed_at = now;
        self.was_last_segment_empty = content.is_empty();
        content.extend(Object::Segment(*open_segment).checksum(self.catalog.cluster, &content));
        self.sealed_segments.push_back((*open_segment, content.into()));
        open_segment.start = open_segment.end;
    }

    /// Records the result of a task. `done` is `None` if the task has failed.
    pub fn finish(&mut self, now: Time, task: &Task, done: Option<TaskResult>) -> Result<(), ArchiveWriterError> {
        let has_succeeded = done.is_some();
        let TaskResult { reply, base, verdict, listed_objects: listed } = done.unwrap_or_default();
        // A listing may contain an object that was pruned meanwhile. That object is then deleted a second time.
        self.catalog.extend(listed);
        match task {
            Task::Read(_) => self.on_read(now, reply.as_deref())?,
            Task::Write(_) => self.on_written(now, reply.as_deref())?,
            Task::Store(..) => self.on_stored(now, has_succeeded),
            Task::TakeBase => self.on_base(now, base),
            Task::Delete(object) => self.on_deleted(now, has_succeeded.then_some(*object)),
            Task::Verify(object) => self.on_verified(now, *object, verdict),
        }
        Ok(())
    }

    fn on_read(&mut self, now: Time, reply: Option<&[u8]>) -> Result<(), ArchiveWriterError> {
        self.timers.read = now + self.options.retry_after;
        self.may_have_diverged = true;
        let (Some(reply), Some(open_segment)) = (reply, &mut self.open_segment) else { return Ok(()) };
        let end = self.unverified_base.unwrap_or(open_segment.end);
        match decode_page(reply) {
            Ok(Some(_)) | Err(ArchiveWriterError::Rejected(ExecutionError::Compacted(_)))
                if self.unverified_base.is_some() =>
            {
                self.unverified_base = None;
                self.timers.read = now;
                Ok(())
            }
            Ok(Some(page)) if page.first == end.position => {
                if page.end.position > page.first {
                    page.encode(&mut self.pages);
                }
                open_segment.end = end.max(page.end);
                self.may_have_diverged = false;
                self.timers.read = if page.more { now } else { now + self.options.read_every };
                if let Some(reads_left) = self.reads_left.as_mut().filter(|_| !page.more) {
                    *reads_left -= 1;
                    self.seal(now);
                }
                Ok(())
            }
            Err(ArchiveWriterError::Rejected(ExecutionError::Compacted(_))) => {
                self.seal(now);
                let later_base = self.catalog.bases.last().filter(|base| base.position > end.position);
                self.open_segment = later_base.map(|base| Period { start: *base, end: *base });
                self.timers.read = now;
                self.may_have_diverged = false;
                self.gap_start = Some(end);
                Err(ArchiveWriterError::ChangesCompacted(end))
            }
            Err(ArchiveWriterError::Rejected(ExecutionError::TimeTooOld(_))) => Err(ArchiveWriterError::Diverged(end)),
            other => other.and(Err(ArchiveWriterError::InvalidReply)),
        }
    }

    fn on_written(&mut self, now: Time, reply: Option<&[u8]>) -> Result<(), ArchiveWriterError> {
        self.timers.write = now + self.options.segment_every;
        self.reported_position = reply.and(self.reported_position);
        if let Some(Page { end, .. }) = reply.map_or(Ok(None), decode_page)?.filter(|_| self.open_segment.is_none()) {
            if let Some(archived) = self.gap_start.filter(|archived| archived.revision > end.revision) {
                return Err(ArchiveWriterError::Diverged(archived));
            }
            self.open_segment = Some(Period { start: end, end });
            self.needs_base_from = Some(end.position);
        }
        Ok(())
    }

    fn on_stored(&mut self, now: Time, has_succeeded: bool) {
        self.timers.store = if has_succeeded { now } else { now + self.options.retry_after };
        if has_succeeded {
            self.catalog.segments.extend(self.sealed_segments.pop_front().map(|(segment, _)| segment));
        }
    }

    fn on_base(&mut self, now: Time, base: Option<Point>) {
        if let Some(base) = base {
            self.catalog.bases.insert(base);
            self.verifier.record(&self.catalog, Object::Base(base), None);
            self.needs_base_from.take_if(|position| *position <= base.position);
            self.next_periodic_base = now + self.options.base_every;
        }
        self.timers.base = now + self.base_retry_delay;
        self.base_retry_delay = self.base_retry_delay.times(2).min(self.options.retry_after.times(64));
    }

    fn on_verified(&mut self, now: Time, object: Object, verdict: Option<Verdict>) {
        self.timers.verify = if verdict.is_some() { now } else { now + self.options.retry_after };
        self.verifier.record(&self.catalog, object, verdict.map(|verdict| (now, verdict)));
        // Reset the backoff only when a base has been read back intact. Otherwise a target that corrupts every file
        // would be flooded with bases.
        if let (Object::Base(_), Some(Verdict::Intact)) = (object, verdict) {
            self.base_retry_delay = self.options.retry_after;
        }
    }

    fn on_deleted(&mut self, now: Time, deleted: Option<Object>) {
        self.timers.delete = now;
        match deleted {
            Some(Object::Base(base)) => _ = self.catalog.bases.remove(&base),
            Some(Object::Segment(segment)) => _ = self.catalog.segments.remove(&segment),
            None => self.timers.delete = now + self.options.segment_every,
        }
        if let Some(object) = deleted {
            self.verifier.record(&self.catalog, object, None);
        }
    }
}

/// Decodes the page in a reply. Returns `None` for a reply without a page, such as [`Reply::Summary`] for a retried
/// write.
fn decode_page(reply: &[u8]) -> Result<Option<Page<'_>>, ArchiveWriterError> {
    match Reply::decode(reply).map_err(|_| ArchiveWriterError::InvalidReply)? {
        Reply::Outcomes(outcomes) => {
            Ok(if let [OperationReply::Stream(page)] = outcomes[..] { Some(page) } else { None })
        }
        Reply::Rejected(error) => Err(ArchiveWriterError::Rejected(error)),
        Reply::Summary(_) => Ok(None),
    }
}
