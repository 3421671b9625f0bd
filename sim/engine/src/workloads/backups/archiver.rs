//! The driver of the real [`ArchiveWriter`], which keeps an archive of the run's cluster, as `ios backup --follow`
//! does.
//!
//! The writer runs in the process of the first client, and sends its requests through that client. The simulated
//! operator of the parent module copies the bases for it. With `archive_faults`, the writer also crashes without its
//! client, objects get lost, and storage operations are slow, fail before or after taking effect, or take effect after
//! a crash.
//!
//! In the liveness phase the archive must catch up, and the writer must report that to the cluster. It is then stopped.

use super::{
    Driver, State,
    archive_oracle::{Archive, ArchiveEvent},
};
use crate::{
    coverage::{CoveragePoint, sometimes},
    oracles::wall_clocks::START_UNIX_NS,
    scenario::Target,
    system_under_test::Random,
    workloads::ARCHIVE_IDS,
    world::{Phase, World, trace_event::TraceEvent, workload::Step},
};
use bytes::Bytes;
use iosdb_core::{
    Index, Nanos, Time, UnixTime,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId, Outcome},
    message::{AlarmKind, ReadMode},
};
use iosdb_store::{
    BackupFilter, Operation,
    archive::{ArchiveOptions, ArchiveWriter, BackupRequest, Object, Task, TaskResult, Verdict},
    encode_list,
};
use std::{collections::BTreeMap, mem};

const CLIENT: u8 = 0;
const FIRST_ID: u64 = ARCHIVE_IDS.start;
/// Copying a base fails if the member does not respond for this many election timeouts.
const BASE_TIMEOUTS: u64 = 2;

#[derive(Debug)]
pub struct Archiver {
    archive: Archive,
    options: ArchiveOptions,
    writer: ArchiveWriter,
    random: Random,
    stage: Stage,
    requests: BTreeMap<OperationId, Task>,
    pub requests_begun: u64,
    storage_tasks: Vec<Task>,
    /// The storage tasks of crashed writers, which may still take effect.
    orphaned_tasks: Vec<Task>,
    awaits_base: bool,
    /// The time in the last report that the cluster has acknowledged.
    last_reported_time: UnixTime,
    /// The position in the stream at which the newest lost object ended.
    lost_position: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Following,
    /// The archive must reach this steady time.
    CatchingUp(UnixTime),
    Stopping,
    Stopped,
}

fn generate_options(random: &mut Random, step: Nanos, has_faults: bool) -> ArchiveOptions {
    ArchiveOptions {
        read_every: Nanos(step.0 / 2),
        segment_every: step.times(1 + random.below(4)),
        empty_segment_every: step.times(6),
        base_every: step.times(if has_faults { *random.pick(&[8, 20, 100_000]) } else { 100_000 }),
        verify_every: step.times(10),
        retry_after: Nanos(step.0 / 4),
        keep_for: *random.pick(&[None, Some(step.times(20))]),
        segment_bytes: *random.pick(&[100, 1000, 1 << 20]),
        queued_segments: *random.pick(&[1, 4]),
        ..ArchiveOptions::default()
    }
}

/// Replaces the intervals and sizes for which [`generate_options`] has only a few values.
fn vary_options(random: &mut Random, step: Nanos, options: ArchiveOptions) -> ArchiveOptions {
    let mut quarter_steps = |low: u64, high: u64| Nanos(step.0 / 4 * (low + random.below(high - low + 1)));
    ArchiveOptions {
        read_every: quarter_steps(1, 8),
        empty_segment_every: options.segment_every + quarter_steps(0, 24),
        verify_every: quarter_steps(8, 48),
        retry_after: quarter_steps(1, 6),
        keep_for: options.keep_for.map(|_| quarter_steps(4, 100)),
        segment_bytes: options.segment_bytes / 2 + random.below(options.segment_bytes as u64) as usize,
        queued_segments: 1 + random.below(4) as usize,
        ..options
    }
}

fn new_writer(options: ArchiveOptions, archive: &Archive, now: Time) -> ArchiveWriter {
    ArchiveWriter::new(options, archive.catalog(), now, UnixTime::from_nanos(START_UNIX_NS.0 + now.0))
}

impl State {
    pub(super) fn is_archiving(&self) -> bool {
        self.archiver.as_ref().is_some_and(|archiver| archiver.stage != Stage::Stopped)
    }
}

/// A step that polls the archive writer. If it is a regular tick, it schedules the next tick.
#[derive(Debug)]
struct Poll {
    is_tick: bool,
}

impl Step for Poll {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (50, self.is_tick.into(), 0)
    }

    fn run(self: Box<Self>, world: &mut World) {
        Driver { world }.step_archiver(self.is_tick);
    }
}

impl Driver<'_> {
    pub(super) fn create_archiver(&mut self) {
        let step = self.world.scenario.workload.archive;
        let mut random = Random::new(self.world.choose, u8::MAX - 1, 0);
        if step == Nanos::ZERO || self.world.system_under_test.is_some() {
            return;
        }
        let workload = &self.world.scenario.workload;
        let mut options = ArchiveOptions::default();
        if !workload.has_bursts() {
            options = generate_options(&mut random, step, workload.archive_faults);
            if workload.varies_arguments {
                options = vary_options(&mut random, step, options);
            }
        }
        let archive = Archive { keep_for: options.keep_for, ..Archive::default() };
        self.state_mut().archiver = Some(Archiver {
            writer: new_writer(options, &archive, Time::ZERO),
            archive,
            options,
            random,
            stage: Stage::Following,
            requests: BTreeMap::new(),
            requests_begun: 0,
            storage_tasks: Vec::new(),
            orphaned_tasks: Vec::new(),
            awaits_base: false,
            last_reported_time: UnixTime::UNKNOWN,
            lost_position: 0,
        });
        self.world.schedule_step(self.world.now() + step, Poll { is_tick: true });
    }

    fn archiver(&mut self) -> &mut Archiver {
        self.state_mut().archiver.as_mut().expect("the run has an archive")
    }

    /// Passes an event to the oracle, if the run has an archive.
    pub(super) fn emit_archive_event(&mut self, archive_event: ArchiveEvent<'_>) {
        self.world.check(|State { archiver, archive_check, .. }, event| match archiver {
            Some(archiver) => archive_check.observe(event, &archiver.archive, archive_event),
            None => Ok(()),
        });
    }

    fn trace_archiver(&mut self, text: impl FnOnce() -> String) {
        if self.world.is_traced() {
            self.world.trace(TraceEvent::ClientActivity { client: CLIENT, label: "archive", text: text() });
        }
    }

    /// Decides at random whether to inject a fault, with a probability of 1 in `one_in`. Returns false outside the
    /// safety phase, and in runs without `archive_faults`.
    fn sample_archive_fault(&mut self, one_in: u64) -> bool {
        self.world.scenario.workload.archive_faults
            && self.world.phase == Phase::Safety
            && self.archiver().random.below(one_in) == 0
    }

    /// Polls the writer, either at a regular tick or because a task has finished.
    fn step_archiver(&mut self, is_tick: bool) {
        if !self.state().is_archiving() {
            return;
        }
        if is_tick {
            self.world.schedule_step(self.world.now() + self.world.scenario.workload.archive, Poll { is_tick });
        }
        let now = self.world.now();
        let client = &self.world.clients[usize::from(CLIENT)];
        if client.paused || client.close_deadline.is_some() {
            return;
        }
        if is_tick {
            self.inject_archive_faults();
            mem::take(&mut self.archiver().storage_tasks).into_iter().for_each(|task| self.begin_task(task));
        }
        if now > self.state().copy.active_at + self.world.election_timeouts(BASE_TIMEOUTS)
            && mem::take(&mut self.archiver().awaits_base)
        {
            self.finish_task(&Task::TakeBase, None);
        }
        let tasks = self.archiver().writer.poll(now);
        if tasks.is_empty() && matches!(self.world.phase, Phase::Liveness(_)) {
            self.advance_archive_stage();
        }
        tasks.into_iter().for_each(|task| self.begin_task(task));
    }

    /// In the liveness phase: waits for the archive to catch up, and then stops the writer.
    fn advance_archive_stage(&mut self) {
        let state = self.world.oracles.model.model.state();
        // The archive need not catch up in two cases: the corruption alarm rejects the writer's writes, and a leader
        // with permanent faults may never store a snapshot.
        let cannot_catch_up =
            state.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) || self.world.leader_may_be_cut_off();
        let time = state.steady_time();
        let Archiver { stage, writer, archive, last_reported_time: reported, lost_position, .. } = self.archiver();
        match *stage {
            _ if cannot_catch_up => *stage = Stage::Stopped,
            Stage::Following => *stage = Stage::CatchingUp(time),
            Stage::CatchingUp(time)
                if *reported >= time && archive.catalog().end().is_some_and(|end| end.position >= *lost_position) =>
            {
                *stage = Stage::Stopping;
                writer.drain();
                self.trace_archiver(|| "asks the archive's follower to stop".into());
                self.emit_archive_event(ArchiveEvent::Stopping);
            }
            Stage::Stopping if writer.is_drained() => {
                *stage = Stage::Stopped;
                self.emit_archive_event(ArchiveEvent::Stopped);
            }
            _ => {}
        }
    }

    fn inject_archive_faults(&mut self) {
        if self.sample_archive_fault(20) {
            self.restart_archiver(CLIENT);
        }
        if self.sample_archive_fault(4)
            && let Some(task) = self.archiver().orphaned_tasks.pop()
        {
            sometimes!(self.world.outcome, ArchiveLateSegment, matches!(task, Task::Store(..)));
            self.perform_storage_task(&task);
        }
        if self.sample_archive_fault(50) && !self.archiver().archive.objects.is_empty() {
            self.emit_archive_event(ArchiveEvent::Inspected);
            let Archiver { archive, random, lost_position, .. } = self.archiver();
            let object = *random.pick(&Vec::from_iter(archive.objects.keys().copied()));
            archive.objects.remove(&object);
            *lost_position = object.end().position.max(*lost_position);
            self.trace_archiver(|| format!("loses {} from its archive", describe(object)));
            self.emit_archive_event(ArchiveEvent::Lost);
        }
    }

    /// Restarts the writer, if it runs in this client's process.
    pub(super) fn restart_archiver(&mut self, client_id: u8) {
        if client_id != CLIENT || !self.state().is_archiving() {
            return;
        }
        let now = self.world.now();
        let archiver = self.archiver();
        archiver.writer = new_writer(archiver.options, &archiver.archive, now);
        archiver.orphaned_tasks.append(&mut archiver.storage_tasks);
        archiver.requests.clear();
        archiver.awaits_base = false;
        archiver.stage = Stage::Following;
        self.trace_archiver(|| "starts a new follower for its archive".into());
    }

    fn begin_task(&mut self, task: Task) {
        match task {
            Task::Read(request) => self.submit_for_archive(task, request, ExecutionMode::Read(ReadMode::Leader)),
            Task::Write(request) => self.submit_for_archive(task, request, ExecutionMode::Write),
            Task::TakeBase => {
                let members = self.world.scenario.cluster.members();
                let leader = self.world.resolve_target(Target::Leader, None);
                let any_member = *self.archiver().random.pick(&members);
                let source = leader.filter(|_| !self.sample_archive_fault(2)).unwrap_or(any_member);
                self.archiver().awaits_base = true;
                self.begin_backup(source);
            }
            _ if self.sample_archive_fault(4) => self.archiver().storage_tasks.push(task),
            _ if self.sample_archive_fault(20) => self.finish_task(&task, None),
            _ => {
                let done = self.perform_storage_task(&task);
                self.finish_task(&task, Some(done));
            }
        }
    }

    fn finish_task(&mut self, task: &Task, done: Option<TaskResult>) {
        let now = self.world.now();
        let done = done.filter(|_| !self.sample_archive_fault(20));
        if let Err(error) = self.archiver().writer.finish(now, task, done) {
            self.trace_archiver(|| format!("warns: {error}"));
            self.emit_archive_event(ArchiveEvent::Warned(&error));
        }
        self.world.schedule_step(self.world.now(), Poll { is_tick: false });
    }

    fn perform_storage_task(&mut self, task: &Task) -> TaskResult {
        let objects = &mut self.archiver().archive.objects;
        let mut done = TaskResult::default();
        match task {
            Task::Store(object, content) => self.store_object(*object, (content.clone(), Index::ZERO)),
            Task::Verify(object) => {
                done.verdict = Some(if objects.contains_key(object) { Verdict::Intact } else { Verdict::Lost });
            }
            Task::Delete(object) => {
                objects.remove(object);
                self.world.outcome.coverage.insert(CoveragePoint::ArchivePruned);
                self.trace_archiver(|| format!("prunes {}", describe(*object)));
            }
            other => unreachable!("{other:?} needs the cluster"),
        }
        done
    }

    fn store_object(&mut self, object: Object, content: (Bytes, Index)) {
        self.archiver().archive.objects.insert(object, content);
        self.trace_archiver(|| format!("archives {}", describe(object)));
        self.emit_archive_event(ArchiveEvent::Stored);
    }

    /// Stores a verified copy of a snapshot as a base, if the writer is waiting for one.
    pub(super) fn offer_base(&mut self, snapshot: &[u8], index: Index) {
        if !self.state().is_archiving() || !mem::take(&mut self.archiver().awaits_base) {
            return;
        }
        let mut filter = BackupFilter::default();
        let content = filter.feed(snapshot).expect("the copy has been read once");
        let base = filter.parts.point;
        if let Some(base) = base {
            self.store_object(Object::Base(base), (content.into(), index));
        }
        let Archive { objects, keep_for } = &self.archiver().archive;
        let listed = objects.keys().copied().filter(|_| keep_for.is_some()).collect();
        self.finish_task(&Task::TakeBase, Some(TaskResult { base, listed_objects: listed, ..TaskResult::default() }));
    }

    fn submit_for_archive(&mut self, task: Task, request: BackupRequest, execution_mode: ExecutionMode) {
        if let BackupRequest::Report { time, .. } = request {
            self.emit_archive_event(ArchiveEvent::ReportedRestorable(time));
        }
        let deadline = self.world.now() + self.world.scenario.cluster.client_deadline;
        let archiver = self.archiver();
        let operation = OperationId(FIRST_ID + archiver.requests_begun);
        archiver.requests_begun += 1;
        archiver.requests.insert(operation, task);
        let caller = Default::default();
        let payload = encode_list(&[Operation::Backup(request)]).into();
        let input = ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent: false };
        self.world.step_client(CLIENT, input);
    }

    /// If a client's output completes a request of the writer, passes the outcome to the writer and returns true.
    pub(super) fn pass_to_archiver(&mut self, output: &ClientOutput) -> bool {
        let ClientOutput::Complete { operation: operation @ OperationId(FIRST_ID..), outcome } = output else {
            return false;
        };
        let Some(task) = self.archiver().requests.remove(operation) else { return true };
        let reply = if let Outcome::Done { reply, .. } = outcome { Some(reply.clone()) } else { None };
        if let (Task::Write(BackupRequest::Report { time, .. }), Some(_)) = (&task, &reply) {
            self.archiver().last_reported_time = *time;
        }
        self.finish_task(&task, reply.map(|reply| TaskResult { reply: Some(reply), ..TaskResult::default() }));
        true
    }
}

fn describe(object: Object) -> String {
    match object {
        Object::Base(point) => format!("the base at position {}", point.position),
        Object::Segment(period) => {
            format!("the segment of positions {}..{}", period.start.position, period.end.position)
        }
    }
}
