//! The results of one run of the load generator.

use super::{cpu::CpuTime, report::new_latency_histogram};
use hdrhistogram::Histogram;
use iosdb_client::driver::Completion;
use iosdb_core::{Nanos, client::Outcome};

/// The measured requests of one run. Only successful requests count towards latency and throughput.
///
/// A request is *due* at the time when the load generator should send it. It may be sent later, if all clients are
/// busy.
pub struct Measurement {
    pub clients: u32,
    /// The length of the measurement window ("the window" below), which excludes the warm-up.
    pub window: Nanos,
    /// Latencies in nanoseconds of successful writes that were due in the window.
    pub put_latencies: Histogram<u64>,
    /// Latencies in nanoseconds of successful reads that were due in the window.
    pub get_latencies: Histogram<u64>,
    /// Requests that succeeded within the window, even if they were due before it.
    pub done_in_window: u64,
    /// The total size in bytes of the keys and values of the requests counted in `done_in_window`.
    pub bytes_in_window: u64,
    /// Requests due in the window that certainly had no effect.
    pub not_done: Failures,
    /// Requests due in the window whose outcome is unknown.
    pub unknown: Failures,
    /// Requests due in the window that were never sent, because all clients were busy.
    pub unsent_requests: u64,
    /// Requests due in the window that were sent more than once.
    pub retried_requests: u64,
    /// CPU time used in the window.
    pub cpu_time: CpuTime,
}

/// The number of requests that failed in one way, and the latest reason.
#[derive(Default)]
pub struct Failures {
    pub count: u64,
    pub last_reason: Option<String>,
}

impl Failures {
    fn add(&mut self, reason: impl ToString) {
        self.count += 1;
        self.last_reason = Some(reason.to_string());
    }
}

impl Measurement {
    pub fn new(clients: u32) -> Self {
        Self {
            clients,
            window: Nanos::ZERO,
            put_latencies: new_latency_histogram(),
            get_latencies: new_latency_histogram(),
            done_in_window: 0,
            bytes_in_window: 0,
            not_done: Failures::default(),
            unknown: Failures::default(),
            unsent_requests: 0,
            retried_requests: 0,
            cpu_time: CpuTime::default(),
        }
    }

    /// Records a finished request that was due in the window. `latency` is the time since it was due.
    pub fn record(&mut self, is_read: bool, latency: Nanos, completion: &Completion) {
        self.retried_requests += u64::from(completion.attempts > 1);
        match &completion.outcome {
            Outcome::Done { .. } => {
                let latencies = if is_read { &mut self.get_latencies } else { &mut self.put_latencies };
                latencies.saturating_record(latency.0);
            }
            Outcome::NotDone { reason } => self.not_done.add(reason),
            Outcome::Unknown { reason } => self.unknown.add(reason),
        }
    }

    /// The number of successful requests that were due in the window.
    pub fn done_count(&self) -> u64 {
        self.put_latencies.len() + self.get_latencies.len()
    }

    /// The number of finished requests that were due in the window, successful or not.
    pub fn finished_count(&self) -> u64 {
        self.done_count() + self.not_done.count + self.unknown.count
    }

    /// Latencies of writes and reads together.
    pub fn all_latencies(&self) -> Histogram<u64> {
        let mut all = self.put_latencies.clone();
        all.add(&self.get_latencies).expect("both have the same bounds");
        all
    }

    /// Successful requests per second.
    pub fn requests_per_second(&self) -> f64 {
        self.done_in_window as f64 / self.window_seconds()
    }

    /// Throughput of keys and values in kbit/s.
    pub fn kbps(&self) -> f64 {
        self.bytes_in_window as f64 * 8.0 / 1000.0 / self.window_seconds()
    }

    /// Microseconds of CPU time per successful request: of the load generator, and of the servers if known.
    pub fn cpu_us_per_request(&self) -> (f64, Option<f64>) {
        let per_request = |cpu_time: Nanos| cpu_time.0 as f64 / 1000.0 / self.done_in_window.max(1) as f64;
        (per_request(self.cpu_time.client), self.cpu_time.servers.map(per_request))
    }

    fn window_seconds(&self) -> f64 {
        self.window.0.max(1) as f64 / 1e9
    }
}
