//! The load generator: one thread that simulates many clients over shared connections.
//!
//! *Closed loop.* Each client sends a request, waits for the response, pauses for the configured interval, and starts
//! again. So a slow server gets fewer requests.
//!
//! *Open loop.* Request `i` is due `i / rate` seconds after the start. An idle client then sends the request at once;
//! if all clients are busy, the request waits. Latency counts from the due time, so it includes this wait. A one-second
//! server stall thus affects every request due in that second, not only the few that were in flight: there is no
//! coordinated omission.
//!
//! Latency is measured for requests that are due in the *measurement window*, which begins after the warm-up.
//! Throughput counts requests that succeed within the window. If the window has a fixed duration, throughput also
//! counts requests that were due during the warm-up and succeed in the window. They make up for the requests that are
//! due in the window but succeed after its end.

use super::{
    cpu::{CpuTime, ServerProcesses},
    csv::CsvFiles,
    measurement::Measurement,
    schedule::Schedule,
    workload::{Length, RequestGenerator, Workload},
};
use crate::{
    connection::with_connection_errors,
    exit::{CommandError, Exit},
    options::client_tls::tls,
};
use bytes::Bytes;
use iosdb_client::driver::{Completion, Driver, DriverOptions};
use iosdb_core::{
    Nanos, Time,
    client::{ClientOptions, ExecutionMode, OperationId, Outcome},
    message::ReadMode,
};
use iosdb_net::clock::unix_ns;
use std::collections::VecDeque;

/// Clients per session. A session allows twice this many writes in flight, so one slow write does not block the others.
const CLIENTS_PER_SESSION: u32 = 32;
/// Timeout for closing the sessions at the end.
const CLOSE_TIMEOUT: Nanos = Nanos::millis(500);
/// Time between two updates of the progress bar.
const PROGRESS_INTERVAL: Nanos = Nanos::millis(100);

/// The parameters of one run.
pub struct Plan {
    pub clients: u32,
    /// Maximum number of connections, which all clients share.
    pub connections: u32,
    pub workload: Workload,
    /// Requests per second in an open loop; `None` for a closed loop.
    pub rate: Option<u64>,
    pub warm_up: Nanos,
    pub read: ReadMode,
    /// The timeout of each request.
    pub timeout: Nanos,
    /// The client addresses of the members.
    pub endpoints: Vec<String>,
    pub client: ClientOptions,
}

impl Plan {
    /// Returns the number of sessions, and the number of connections that the sessions share.
    pub fn session_and_connection_counts(&self) -> (u32, u32) {
        let connections = self.connections.min(self.clients);
        (self.clients.div_ceil(CLIENTS_PER_SESSION).max(connections), connections)
    }
}

/// A progress callback. It receives the amount done and the total, both in nanoseconds or both in requests.
pub type OnProgress<'a> = &'a mut dyn FnMut(u64, u64);

/// Runs one plan and returns its measurement. Each successful request is appended to `csv_files`.
pub fn run(
    plan: &Plan,
    servers: &ServerProcesses,
    csv_files: Option<&mut CsvFiles>,
    on_progress: OnProgress<'_>,
) -> Result<Measurement, CommandError> {
    let mut requests = RequestGenerator::new(&plan.workload);
    let driver = prepare_driver(plan, &mut requests)?;
    let mut generator = LoadGenerator::new(plan, driver, requests, servers, csv_files);
    generator.run(on_progress)?;
    close_sessions(generator.driver);
    Ok(generator.measurement)
}

/// Opens all sessions, and writes every key if the workload has reads.
///
/// For a read-only workload, the keys are written through a separate [`Driver`], because a write moves a client to the
/// leader. A client that never writes stays with a random member, as long as that member serves its reads.
fn prepare_driver(plan: &Plan, requests: &mut RequestGenerator) -> Result<Driver, CommandError> {
    let sessions = u64::from(plan.session_and_connection_counts().0);
    let mut driver = new_driver(plan)?;
    let keys = plan.workload.keys;
    match plan.workload.reads {
        0 => run_requests(plan, &mut driver, sessions, |number| (ExecutionMode::Write, requests.put(number % keys)))?,
        100 => {
            run_requests(plan, &mut driver, keys, |number| (ExecutionMode::Write, requests.put(number)))?;
            close_sessions(driver);
            driver = new_driver(plan)?;
            run_requests(plan, &mut driver, sessions, |_| (ExecutionMode::Read(plan.read), requests.next_request().1))?;
        }
        _ => {
            let puts = keys.max(sessions);
            run_requests(plan, &mut driver, puts, |number| (ExecutionMode::Write, requests.put(number % keys)))?;
        }
    }
    Ok(driver)
}

fn new_driver(plan: &Plan) -> Result<Driver, CommandError> {
    let (sessions, connections) = plan.session_and_connection_counts();
    let client = plan.client.clone();
    let options = DriverOptions { sessions: sessions as usize, connections: connections as usize, client };
    Driver::new(&plan.endpoints, options)
        .map(|driver| driver.with_tls(tls()).with_urgent(iosdb_store::is_refresh))
        .map_err(|error| CommandError::system("make a client", error))
}

fn close_sessions(mut driver: Driver) {
    let deadline = driver.now() + CLOSE_TIMEOUT;
    if let Err(error) = driver.close(deadline) {
        tracing::debug!(%error, "the sessions were not closed");
    }
}

/// Sends `count` requests, all of which must succeed.
fn run_requests(
    plan: &Plan,
    driver: &mut Driver,
    count: u64,
    mut request: impl FnMut(u64) -> (ExecutionMode, Bytes),
) -> Result<(), CommandError> {
    let concurrency = u64::from(plan.session_and_connection_counts().0 * CLIENTS_PER_SESSION);
    let mut submitted = 0;
    let mut completed = 0;
    while completed < count {
        while submitted < count && submitted - completed < concurrency {
            let deadline = driver.now() + plan.timeout;
            let (execution_mode, payload) = request(submitted);
            driver.submit(execution_mode, payload, deadline);
            submitted += 1;
        }
        driver.run_iteration(None).map_err(poll_error)?;
        let last_error = driver.completions().fold(None, |last_error, completion| {
            completed += 1;
            match completion.outcome {
                Outcome::Done { .. } => last_error,
                Outcome::NotDone { reason } => Some(CommandError::not_done(&reason)),
                Outcome::Unknown { reason } => Some(CommandError::unknown(&reason)),
            }
        });
        if let Some(last_error) = last_error {
            return Err(with_connection_errors(last_error, &driver.connection_errors()));
        }
    }
    Ok(())
}

/// The load generator during one run. It sends the requests that [`RequestGenerator`] makes.
struct LoadGenerator<'a> {
    plan: &'a Plan,
    driver: Driver,
    requests: RequestGenerator,
    servers: &'a ServerProcesses,
    csv_files: Option<&'a mut CsvFiles>,
    schedule: Schedule,
    pending: PendingRequests,
    phase: Phase,
    /// The offset from the driver's clock to Unix time, in nanoseconds.
    unix_offset_ns: u64,
    /// The number of sent requests that were due in the measurement window.
    sent_in_window: u64,
    measurement: Measurement,
}

#[derive(Clone, Copy)]
enum Phase {
    WarmUp {
        until: Time,
    },
    Measuring {
        since: Time,
        /// The CPU time that was used before the measurement window began.
        cpu_time: CpuTime,
    },
    /// The generator waits for the requests in flight, and sends no new ones.
    Draining {
        /// When the measurement window ended.
        window_end: Time,
    },
}

impl<'a> LoadGenerator<'a> {
    fn new(
        plan: &'a Plan,
        mut driver: Driver,
        requests: RequestGenerator,
        servers: &'a ServerProcesses,
        csv_files: Option<&'a mut CsvFiles>,
    ) -> Self {
        let begin = driver.now();
        Self {
            plan,
            driver,
            requests,
            servers,
            csv_files,
            schedule: Schedule::new(plan, begin),
            pending: PendingRequests::default(),
            phase: Phase::WarmUp { until: begin + plan.warm_up },
            unix_offset_ns: unix_ns().wrapping_sub(begin.0),
            sent_in_window: 0,
            measurement: Measurement::new(plan.clients),
        }
    }

    fn run(&mut self, on_progress: OnProgress<'_>) -> Result<(), CommandError> {
        let mut completions = Vec::new();
        let mut progress_at = Time::ZERO;
        loop {
            let now = self.driver.now();
            self.change_phase(now);
            while let Some(due) = self.next_due().filter(|due| *due <= now) {
                self.send_request(due, now);
            }
            if matches!(self.phase, Phase::Draining { .. }) && self.pending.in_flight == 0 {
                return Ok(());
            }
            if now >= progress_at {
                progress_at = now + PROGRESS_INTERVAL;
                let (done, total) = self.progress(now);
                on_progress(done, total);
            }
            let wake_at = [self.next_due(), self.phase_deadline(), Some(progress_at)].into_iter().flatten().min();
            self.driver.run_iteration(wake_at).map_err(poll_error)?;
            completions.extend(self.driver.completions());
            for completion in completions.drain(..) {
                self.handle_completion(completion)?;
            }
        }
    }

    /// The due time of the next request; `None` if all clients are busy or all requests have been sent.
    fn next_due(&self) -> Option<Time> {
        let all_sent = match (self.phase, self.plan.workload.length) {
            (Phase::Draining { .. }, _) => true,
            (Phase::Measuring { .. }, Length::Requests(count)) => self.sent_in_window >= count,
            _ => false,
        };
        if all_sent { None } else { self.schedule.next_due() }
    }

    fn phase_deadline(&self) -> Option<Time> {
        match (self.phase, self.plan.workload.length) {
            (Phase::WarmUp { until }, _) => Some(until),
            (Phase::Measuring { since, .. }, Length::Time(length)) => Some(since + length),
            _ => None,
        }
    }

    fn change_phase(&mut self, now: Time) {
        match (self.phase, self.plan.workload.length) {
            (Phase::WarmUp { until }, _) if now >= until => {
                self.schedule.skip_before(until);
                self.phase = Phase::Measuring { since: until, cpu_time: self.servers.cpu_time() };
            }
            (Phase::Measuring { since, cpu_time }, Length::Time(length)) if now >= since + length => {
                self.end_window(since, since + length, cpu_time);
            }
            (Phase::Measuring { since, cpu_time }, Length::Requests(count))
                if self.sent_in_window >= count && self.pending.in_flight == 0 =>
            {
                self.end_window(since, now, cpu_time);
            }
            _ => {}
        }
    }

    fn end_window(&mut self, since: Time, until: Time, cpu_time_at_start: CpuTime) {
        self.measurement.window = until.since(since);
        self.measurement.cpu_time = self.servers.cpu_time().since(cpu_time_at_start);
        self.measurement.unsent_requests = self.schedule.unsent_requests(until);
        self.phase = Phase::Draining { window_end: until };
    }

    fn send_request(&mut self, due: Time, now: Time) {
        self.schedule.record_send();
        let (is_read, request) = self.requests.next_request();
        let execution_mode = if is_read { ExecutionMode::Read(self.plan.read) } else { ExecutionMode::Write };
        let operation = self.driver.submit(execution_mode, request, now + self.plan.timeout);
        let number = match self.phase {
            Phase::Measuring { since, .. } if due >= since => {
                self.sent_in_window += 1;
                Some(self.sent_in_window)
            }
            _ => None,
        };
        self.pending.begin(operation, PendingRequest { due, is_read, number });
    }

    fn handle_completion(&mut self, completion: Completion) -> Result<(), CommandError> {
        let Some(request) = self.pending.end(completion.operation) else { return Ok(()) };
        self.schedule.record_completion(completion.at);
        let is_in_window = match self.phase {
            Phase::WarmUp { .. } => return Ok(()),
            Phase::Measuring { since, .. } => match self.plan.workload.length {
                Length::Time(length) => completion.at >= since && completion.at < since + length,
                Length::Requests(_) => request.number.is_some(),
            },
            Phase::Draining { window_end } => completion.at < window_end,
        };
        let succeeded = matches!(completion.outcome, Outcome::Done { .. });
        if succeeded && is_in_window {
            self.measurement.done_in_window += 1;
            self.measurement.bytes_in_window += (self.plan.workload.key_size + self.plan.workload.value_size) as u64;
        }
        let Some(number) = request.number else { return Ok(()) };
        let latency = completion.at.since(request.due);
        self.measurement.record(request.is_read, latency, &completion);
        if let Some(csv_files) = self.csv_files.as_mut().filter(|_| succeeded) {
            let start = request.due.0.wrapping_add(self.unix_offset_ns);
            let result = csv_files.append_request(start, number, latency, completion.attempts, request.is_read);
            result.map_err(|error| CommandError::system("write latency.csv", error))?;
        }
        Ok(())
    }

    fn progress(&self, now: Time) -> (u64, u64) {
        match (self.phase, self.plan.workload.length) {
            (Phase::WarmUp { .. }, _) => (0, 0),
            (Phase::Measuring { since, .. }, Length::Time(length)) => (now.since(since).0, length.0),
            (Phase::Measuring { .. }, Length::Requests(count)) => (self.measurement.finished_count(), count),
            (Phase::Draining { .. }, _) => (1, 1),
        }
    }
}

#[derive(Clone, Copy)]
struct PendingRequest {
    due: Time,
    is_read: bool,
    /// The request's number among the measured requests, from 1. `None` if it was due during the warm-up.
    number: Option<u64>,
}

/// The requests in flight, in a queue that starts at operation `first_operation`. Operations have consecutive ids
/// and finish in roughly that order, so the queue stays short.
#[derive(Default)]
struct PendingRequests {
    first_operation: u64,
    requests: VecDeque<Option<PendingRequest>>,
    in_flight: usize,
}

impl PendingRequests {
    fn begin(&mut self, operation: OperationId, request: PendingRequest) {
        if self.requests.is_empty() {
            self.first_operation = operation.0;
        }
        assert!(
            operation.0 == self.first_operation + self.requests.len() as u64,
            "operations are numbered without a gap"
        );
        self.requests.push_back(Some(request));
        self.in_flight += 1;
    }

    fn end(&mut self, operation: OperationId) -> Option<PendingRequest> {
        let offset = operation.0.checked_sub(self.first_operation)?;
        let request = self.requests.get_mut(offset as usize)?.take()?;
        self.in_flight -= 1;
        while let Some(None) = self.requests.front() {
            self.requests.pop_front();
            self.first_operation += 1;
        }
        Some(request)
    }
}

fn poll_error(error: std::io::Error) -> CommandError {
    CommandError::new(Exit::Error, format!("cannot wait for responses: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_requests_may_end_in_any_order() {
        let mut pending = PendingRequests::default();
        let request = |due| PendingRequest { due: Time(due), is_read: false, number: None };
        (7..10).for_each(|number| pending.begin(OperationId(number), request(number)));
        assert!(pending.end(OperationId(3)).is_none());
        for number in [8, 7, 9] {
            assert_eq!(pending.end(OperationId(number)).unwrap().due, Time(number));
            assert!(pending.end(OperationId(number)).is_none(), "a request ends only once");
        }
        assert_eq!((pending.in_flight, pending.requests.len()), (0, 0));
        pending.begin(OperationId(20), request(20));
        assert_eq!(pending.end(OperationId(20)).unwrap().due, Time(20));
    }
}
