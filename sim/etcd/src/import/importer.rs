//! The driver of the real [`Import`], and the operator who runs it.
//!
//! Each run of the import is one process of the first client, so a crash of that client kills it. The operator begins
//! the cutover at a random time, and starts another run after each one that has ended, however it has ended.

use super::{Driver, IMPORTER, State};
use bytes::Bytes;
use iosdb_checker::history::store::change_count;
use iosdb_core::{
    Caller, Nanos, Revision, Time,
    backup::{RESTORE_GAP, RevisionClock},
    client::{OperationId, Outcome},
};
use iosdb_gateway::client::CallError;
use iosdb_import::{
    Clocks, Conflict, EncodedReply, Error, ExistingKeys, Failure, Import, Limits, Notice, Options, Output, Request,
    Response, Summary,
};
use iosdb_sim::{
    Random, Scenario,
    internals::{
        choice::Chooser,
        coverage::{CoveragePoint, sometimes},
        oracles::callers::anonymous_caller,
        world::{Phase, World, workload::Step},
    },
};
use iosdb_store::{Operation, encode_list};
use std::collections::BTreeMap;

/// The first key of the random decisions in this file. It is no client's id.
const RANDOM_KEY: u8 = u8::MAX - 2;

pub struct Importer {
    pub limits: Limits,
    run: Option<Run>,
    runs_begun: u32,
    /// Whether a run has met a conflict since the last one that succeeded.
    has_met_conflict: bool,
    /// The wall clock of the last run, as a revision.
    clock_reading: Revision,
}

struct Run {
    import: Import,
    random: Random,
    existing_keys: ExistingKeys,
    caller: Option<Caller>,
    is_connected: bool,
    /// The position of the watch in the changes of the source. `None` if its start is compacted.
    watch: Option<usize>,
    /// Counts the waits. A step that was scheduled for an earlier wait is ignored.
    wait_number: u64,
    awaited: Awaited,
}

/// What must happen before the import continues.
enum Awaited {
    Nothing,
    /// The request is on its way to the source.
    Arrival(Request),
    /// A change of the source, the loss of the connection, or the deadline.
    WatchResponse(Time),
    /// The loss of the connection, or the deadline.
    Deadline(Time),
    /// The outcomes of these requests to the cluster.
    Outcomes {
        outcomes: BTreeMap<OperationId, Option<Outcome>>,
        are_grants: bool,
    },
    /// The result is on its way to the import.
    Delivery(Result<Response, Error>),
}

impl Importer {
    pub fn new(scenario: &Scenario) -> Self {
        let mut random = Random::new(Chooser::new(scenario.seed), RANDOM_KEY, 0);
        let default = Limits::default();
        let limits = Limits {
            poll_interval: Nanos::millis(*random.pick(&[30, 100, 300, 1000])),
            quiet_period: Nanos::millis(*random.pick(&[10, 50, 150])),
            reconnect_delay: Nanos::millis(*random.pick(&[10, 50, 200])),
            page_keys: *random.pick(&[1, 3, default.page_keys]),
            batch_writes: *random.pick(&[1, 2, default.batch_writes]),
            batch_bytes: *random.pick(&[150, default.batch_bytes]),
        };
        Self { limits, run: None, runs_begun: 0, has_met_conflict: false, clock_reading: Revision(0) }
    }
}

#[derive(Debug)]
struct ProcessStep {
    process: (u8, u32),
    task: Task,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    Start,
    /// Ends the wait with this number, if it is over.
    Advance(u64),
    BeginCutover,
    Exit,
}

impl Step for ProcessStep {
    fn fingerprint(&self) -> (u64, u64, u64) {
        let task = match self.task {
            Task::Start => 0,
            Task::BeginCutover => 1,
            Task::Exit => 2,
            Task::Advance(number) => 3 + number,
        };
        (110, self.process.1.into(), task)
    }

    fn client(&self) -> Option<(u8, u32)> {
        Some(self.process)
    }

    fn run(self: Box<Self>, world: &mut World) {
        // A step that has waited for a paused process may outlive it.
        if world.phase != Phase::Safety || world.client_process(IMPORTER) != self.process {
            return;
        }
        let mut driver = Driver { world };
        match self.task {
            Task::Start => driver.start_run(),
            Task::Advance(number) => driver.advance(number),
            Task::BeginCutover => driver.begin_cutover(),
            Task::Exit => driver.world.crash_client(IMPORTER),
        }
    }
}

fn connection_lost() -> Error {
    CallError::unavailable("the connection is lost").into()
}

impl Driver<'_> {
    fn importer(&mut self) -> &mut Importer {
        &mut self.state().importer
    }

    fn run(&mut self) -> &mut Run {
        self.importer().run.as_mut().expect("the import runs")
    }

    fn schedule(&mut self, delay: Nanos, task: Task) {
        let process = self.world.client_process(IMPORTER);
        self.world.schedule_step(self.world.now() + delay, ProcessStep { process, task });
    }

    fn trace(&mut self, text: impl FnOnce() -> String) {
        self.world.trace_client_action(IMPORTER, "import", text);
    }

    // ---- The operator.

    pub(super) fn plan_run(&mut self) {
        let incarnation = self.world.client_process(IMPORTER).1;
        let mut random = Random::new(self.world.choose, RANDOM_KEY - 1, incarnation);
        let delay_ms = *random.pick(&[0, 0, 20, 100, 300]);
        self.schedule(Nanos::millis(delay_ms), Task::Start);
    }

    pub(super) fn abort_run(&mut self) {
        self.importer().run = None;
    }

    fn start_run(&mut self) {
        if self.world.clients[usize::from(IMPORTER)].close_deadline.is_some() {
            return;
        }
        if !self.state().surroundings.is_source_up {
            return self.schedule(Nanos::millis(20), Task::Start);
        }
        self.importer().runs_begun += 1;
        let mut random = Random::new(self.world.choose, RANDOM_KEY, self.importer().runs_begun);
        let importer = self.importer();
        let existing_keys = if importer.runs_begun == 1 || random.one_in(16) {
            ExistingKeys::Reject
        } else if importer.has_met_conflict && random.one_in(3) {
            ExistingKeys::Discard
        } else {
            ExistingKeys::Replace
        };
        let options = Options { existing_keys, login: None, limits: importer.limits };
        self.set_wall_clock();
        self.trace(|| format!("starts an import (existing keys: {existing_keys:?})"));
        self.state().surroundings.are_clients_stopped = false;
        self.state().check.on_run_started();
        let (import, output) = Import::start(self.clocks(), options);
        self.importer().run = Some(Run {
            import,
            random,
            existing_keys,
            caller: None,
            is_connected: true,
            watch: None,
            wait_number: 0,
            awaited: Awaited::Nothing,
        });
        self.perform(output);
    }

    /// The import derives the cluster's next revision from its wall clock. The clients' history counts revisions modulo
    /// [`RESTORE_GAP`], and lists each one that it omits. So the clock must make that count rise, but only a little.
    fn set_wall_clock(&mut self) {
        let ahead = u64::from(self.world.scenario.workload.import.other_writes) + 10;
        let count = change_count(self.world.oracles.model.model.state().revision) + ahead;
        self.importer().clock_reading = Revision(16 * RESTORE_GAP + 1 + count);
    }

    fn clocks(&mut self) -> Clocks {
        let ticks = RevisionClock::SHORT_EPOCH_TICKS + self.importer().clock_reading.0;
        Clocks { now: self.world.now(), unix_ns: ticks * RevisionClock::SHORT_TICK_NANOS }
    }

    fn begin_cutover(&mut self) {
        let now = self.world.now();
        let State { importer, check, .. } = self.state();
        let Some(run) = &mut importer.run else { return };
        run.import.begin_cutover();
        check.on_cutover(now);
        let run_number = importer.runs_begun;
        self.stop_source_clients(run_number);
        self.trace(|| "begins the cutover".into());
    }

    fn end_run(&mut self, result: Result<Summary, Failure>) {
        let lingering_ms = *self.run().random.pick(&[0, 50]);
        self.importer().run = None;
        self.trace(|| format!("ends the import: {result:?}"));
        match result {
            Ok(summary) => {
                self.world.outcome.coverage.insert(CoveragePoint::ImportSafeToSwitch);
                self.importer().has_met_conflict = false;
                self.world.check(|state: &mut State, event| state.check.on_safe_to_switch(event, &summary));
            }
            Err(Failure { error: Error::Conflict(conflict), .. }) => {
                sometimes!(self.world.outcome, ImportMetOtherWriter, matches!(conflict, Conflict::OtherWriter(_)));
                sometimes!(self.world.outcome, ImportMetUnknownKey, matches!(conflict, Conflict::UnknownKey { .. }));
                self.importer().has_met_conflict = true;
                self.world.check(|state: &mut State, event| state.check.on_conflict(event, &conflict));
            }
            Err(_) => {}
        }
        self.schedule(Nanos::millis(lingering_ms), Task::Exit);
    }

    // ---- The requests of the import.

    fn perform(&mut self, output: Output) {
        let request = match output {
            Output::Request(request) => request,
            Output::Finished(result) => return self.end_run(result),
        };
        let now = self.world.now();
        match request {
            Request::Connect | Request::Call { .. } | Request::Watch { .. } => {
                let latency = self.sample_latency();
                self.wait_for(Awaited::Arrival(request), latency);
            }
            Request::NextWatchResponse { timeout } => self.wait_for(Awaited::WatchResponse(now + timeout), Nanos::ZERO),
            Request::Wait(duration) => self.wait_for(Awaited::Deadline(now + duration), Nanos::ZERO),
            Request::Sleep(duration) => self.wait_for(Awaited::Delivery(Ok(Response::Done)), duration),
            Request::ReadAccess => unreachable!("the model of etcd has no users"),
            Request::CheckQuota => self.deliver(Ok(Response::Done)),
            Request::SetProgram(program) => {
                self.run().caller = Some(anonymous_caller(IMPORTER).with_program(&program));
                // The import has now looked at both stores, so it is too late to accept any further loss.
                if self.run().existing_keys == ExistingKeys::Discard {
                    self.state().check.on_loss_accepted();
                }
                self.deliver(Ok(Response::Done));
            }
            Request::Send(request) => self.send(vec![request], false),
            Request::Grant(leases) => {
                let encode = |(lease, ttl)| encode_list(&[Operation::Grant { lease, ttl }]).into();
                self.send(leases.into_iter().map(encode).collect(), true);
            }
            Request::Notify(notice) => {
                self.on_notice(&notice);
                self.deliver(Ok(Response::Done));
            }
        }
    }

    fn on_notice(&mut self, notice: &Notice) {
        self.trace(|| format!("reports {notice:?}"));
        if let Notice::Copied { .. } = notice {
            let run = self.run();
            let is_resumed = run.existing_keys == ExistingKeys::Replace;
            let delay = Nanos::millis(run.random.below(1500));
            sometimes!(self.world.outcome, ImportResumed, is_resumed);
            self.schedule(delay, Task::BeginCutover);
        }
    }

    /// The time that a message between the import and the source takes.
    fn sample_latency(&mut self) -> Nanos {
        let random = &mut self.run().random;
        let micros_max = if random.one_in(50) { 100_000 } else { 2000 };
        Nanos::micros(100 + random.below(micros_max))
    }

    fn wait_for(&mut self, awaited: Awaited, delay: Nanos) {
        let run = self.run();
        run.awaited = awaited;
        run.wait_number += 1;
        let number = run.wait_number;
        self.schedule(delay, Task::Advance(number));
    }

    fn deliver(&mut self, result: Result<Response, Error>) {
        self.wait_for(Awaited::Delivery(result), Nanos::ZERO);
    }

    fn deliver_from_source(&mut self, result: Result<Response, Error>) {
        let latency = self.sample_latency();
        self.wait_for(Awaited::Delivery(result), latency);
    }

    fn advance(&mut self, wait_number: u64) {
        let now = self.world.now();
        let Some(run) = self.importer().run.as_mut().filter(|run| run.wait_number == wait_number) else { return };
        let is_connected = run.is_connected;
        match std::mem::replace(&mut run.awaited, Awaited::Nothing) {
            Awaited::Arrival(request) => {
                let result = self.serve(request);
                self.deliver_from_source(result);
            }
            Awaited::WatchResponse(_) | Awaited::Deadline(_) if !is_connected => self.deliver(Err(connection_lost())),
            Awaited::WatchResponse(deadline) => match self.poll_watch() {
                Ok(Response::Watched(None)) if now < deadline => {
                    self.wait_for(Awaited::WatchResponse(deadline), deadline.since(now));
                }
                result => self.deliver_from_source(result),
            },
            Awaited::Deadline(deadline) if now < deadline => {
                self.wait_for(Awaited::Deadline(deadline), deadline.since(now));
            }
            Awaited::Deadline(_) => self.deliver(Ok(Response::Done)),
            Awaited::Delivery(result) => {
                let clocks = self.clocks();
                let output = self.run().import.step(clocks, result);
                self.perform(output);
            }
            Awaited::Nothing | Awaited::Outcomes { .. } => unreachable!("no step is scheduled in this state"),
        }
    }

    // ---- The connection to the source.

    fn serve(&mut self, request: Request) -> Result<Response, Error> {
        let State { source, surroundings, importer, .. } = self.state();
        let run = importer.run.as_mut().expect("the import runs");
        match request {
            Request::Connect if surroundings.is_source_up => run.is_connected = true,
            _ if !run.is_connected => return Err(connection_lost()),
            Request::Call { path, messages } => {
                let replies = messages.into_iter().map(|message| source.call(path, message));
                return Ok(Response::Messages(replies.collect::<Result<_, _>>()?));
            }
            Request::Watch { start_revision } => {
                run.watch = (start_revision >= source.compacted).then(|| source.first_change_from(start_revision));
            }
            other => unreachable!("{other:?} is not for the source"),
        }
        Ok(Response::Done)
    }

    fn poll_watch(&mut self) -> Result<Response, Error> {
        let State { source, importer, .. } = self.state();
        let run = importer.run.as_mut().expect("the import runs");
        let position = run.watch.as_mut().ok_or_else(CallError::compacted)?;
        let response = source.watch_response(*position, *run.random.pick(&[1, 2, 100]))?;
        *position += response.as_ref().map_or(0, |response| response.events.len());
        Ok(Response::Watched(response))
    }

    /// Lets a waiting import see what has happened to the source.
    pub(super) fn wake_importer(&mut self) {
        if let Some(Run { awaited: Awaited::WatchResponse(_) | Awaited::Deadline(_), wait_number, .. }) =
            self.importer().run
        {
            self.schedule(Nanos::ZERO, Task::Advance(wait_number));
        }
    }

    pub(super) fn break_connection(&mut self) {
        if let Some(run) = &mut self.importer().run {
            run.is_connected = false;
        }
        self.wake_importer();
    }

    // ---- The client of the cluster.

    fn send(&mut self, requests: Vec<Bytes>, are_grants: bool) {
        if requests.is_empty() {
            return self.deliver(Ok(Response::Granted(Vec::new())));
        }
        let operations: Vec<OperationId> = requests.iter().map(|_| self.next_operation_id()).collect();
        let outcomes = operations.iter().map(|operation| (*operation, None)).collect();
        self.run().awaited = Awaited::Outcomes { outcomes, are_grants };
        let caller = self.run().caller.clone();
        for (operation, request) in operations.into_iter().zip(requests) {
            self.state().import_writes.extend(caller.clone().map(|caller| (request.clone(), caller)));
            self.submit(IMPORTER, operation, request);
        }
    }

    pub(super) fn on_outcome(&mut self, operation: OperationId, outcome: &Outcome) {
        let Some(Run { awaited: Awaited::Outcomes { outcomes, are_grants }, .. }) = &mut self.importer().run else {
            return;
        };
        let Some(slot) = outcomes.get_mut(&operation) else { return };
        *slot = Some(outcome.clone());
        if outcomes.values().any(Option::is_none) {
            return;
        }
        let mut replies = std::mem::take(outcomes).into_values().flatten().map(into_reply);
        let result = if *are_grants {
            Ok(Response::Granted(replies.map(|reply| reply?.outcome().map(drop)).collect()))
        } else {
            replies.next().expect("one request was sent").map(Response::Reply)
        };
        self.deliver(result);
    }
}

fn into_reply(outcome: Outcome) -> Result<EncodedReply, Error> {
    match outcome {
        Outcome::Done { revision, reply } => Ok(EncodedReply { revision, reply }),
        Outcome::NotDone { reason } => Err(Error::NotDone(reason)),
        Outcome::Unknown { reason } => Err(Error::NoReply(reason.to_string().into())),
    }
}
