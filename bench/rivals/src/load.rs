//! Defines the benchmark's workloads, and measures them. The rules are those of `ios bench run`: a closed loop, in
//! which each client waits for a response before it sends the next request. Latency covers all requests started during
//! the measurement; throughput counts the responses received during the measurement.

use crate::{
    BoxError,
    servers::{Servers, cpu_time_us},
};
use hdrhistogram::Histogram;
use std::{
    fmt,
    str::FromStr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

/// Number of keys. Each key is 16 bytes long. Both numbers are the defaults of `ios bench run`.
pub const KEYS: u64 = 10_000;
/// The value of every put.
pub const VALUE: [u8; 64] = [b'v'; 64];
/// Warm-up time before the measurement.
pub const WARM_UP: Duration = Duration::from_secs(1);
/// How long to wait for outstanding responses after the measurement has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of clients that together write every key once, before the measurement. They share one connection.
const FILL_CLIENTS: u32 = 64;

/// The kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// A put to a key that might not exist yet.
    Fill,
    /// A put to an existing key.
    Put,
    /// A linearizable get.
    Get,
}

/// The kind of request, and the number of clients and connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    pub kind: RequestKind,
    pub clients: u32,
    /// The number of connections, at most the number of clients.
    pub connections: u32,
}

impl FromStr for Load {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, numbers) = match text.strip_prefix("get:") {
            Some(rest) => (RequestKind::Get, rest),
            None => (RequestKind::Put, text),
        };
        let (clients, connections) = numbers.split_once('/').unwrap_or((numbers, numbers));
        match (clients.parse(), connections.parse()) {
            (Ok(clients @ 1..=1024), Ok(connections)) if (1..=clients).contains(&connections) => {
                Ok(Self { kind, clients, connections })
            }
            _ => Err("expected CLIENTS or CLIENTS/CONNECTIONS, as in 64, 256/4 or get:256/4; at most 1024".to_owned()),
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind == RequestKind::Get { "get" } else { "put" };
        match (self.clients, self.connections) {
            (1, _) => write!(f, "{kind}, 1 client"),
            (clients, connections) if clients == connections => write!(f, "{kind}, {clients} clients"),
            (clients, connections) => write!(f, "{kind}, {clients} clients over {connections} connections"),
        }
    }
}

/// The results of one run. Times are in microseconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Metrics {
    /// Completed requests per second.
    pub per_second: f64,
    /// The median latency.
    pub p50_us: f64,
    /// The 99th percentile of the latency.
    pub p99_us: f64,
    /// CPU time of all servers per request.
    pub servers_cpu_us: f64,
    /// CPU time of the load generator per request.
    pub client_cpu_us: f64,
}

/// An empty histogram of nanoseconds: from 100 ns to ten minutes, with three significant digits.
pub fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 600_000_000_000, 3).expect("the bounds are valid")
}

/// Hands out keys and records responses. All clients of a run share it.
#[derive(Clone)]
pub struct Meter(Arc<Mutex<MeterState>>);

struct MeterState {
    /// Keys that have not been written yet. They are handed out in order. Once this range is empty, keys are chosen at
    /// random until the run ends.
    keys_to_fill: std::ops::Range<u64>,
    starts_at: Instant,
    ends_at: Instant,
    latencies: Histogram<u64>,
    response_count: u64,
}

impl Meter {
    fn new(keys_to_fill: std::ops::Range<u64>, starts_at: Instant, duration: Duration) -> Self {
        Self(Arc::new(Mutex::new(MeterState {
            keys_to_fill,
            starts_at,
            ends_at: starts_at + duration,
            latencies: latency_histogram(),
            response_count: 0,
        })))
    }

    /// The key of the next request, or `None` if it is time to stop.
    pub fn next_key(&self, now: Instant) -> Option<u64> {
        let mut state = self.state();
        state.keys_to_fill.next().or_else(|| (now < state.ends_at).then(|| fastrand::u64(0..KEYS)))
    }

    /// Records a response to a request that was sent at `started_at`.
    pub fn record_response(&self, started_at: Instant, now: Instant) {
        let mut state = self.state();
        let window = state.starts_at..state.ends_at;
        if window.contains(&started_at) {
            state.latencies.saturating_record((now - started_at).as_nanos() as u64);
        }
        state.response_count += u64::from(window.contains(&now));
    }

    fn state(&self) -> MutexGuard<'_, MeterState> {
        self.0.lock().expect("no thread panics while it holds this lock")
    }
}

/// Connects without sending a request, to test whether a server accepts clients.
pub async fn probe<P: Future<Output = Result<(), BoxError>>>(
    run_connection: impl Fn(RequestKind, u32, Meter) -> P,
) -> Result<(), BoxError> {
    run_connection(RequestKind::Get, 1, Meter::new(0..0, Instant::now(), Duration::ZERO)).await
}

/// Writes every key once.
pub async fn write_all_keys<P: Future<Output = Result<(), BoxError>>>(
    run_connection: impl Fn(RequestKind, u32, Meter) -> P,
) -> Result<(), BoxError> {
    run_connection(RequestKind::Fill, FILL_CLIENTS, Meter::new(0..KEYS, Instant::now(), Duration::ZERO)).await
}

/// Measures one load. `run_connection` runs all clients of the connection with the given number.
pub async fn measure<P>(
    load: Load,
    duration: Duration,
    servers: &Servers,
    run_connection: impl Fn(usize, RequestKind, u32, Meter) -> P,
) -> Result<Metrics, BoxError>
where
    P: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let starts_at = Instant::now() + WARM_UP;
    let meter = Meter::new(0..0, starts_at, duration);
    let mut connections = JoinSet::new();
    for number in 0..load.connections {
        let clients = load.clients / load.connections + u32::from(number < load.clients % load.connections);
        connections.spawn(run_connection(number as usize, load.kind, clients, meter.clone()));
    }
    sleep_until(starts_at).await;
    let before = [servers.usage()?.cpu_us, cpu_time_us("self")?];
    sleep_until(starts_at + duration).await;
    let after = [servers.usage()?.cpu_us, cpu_time_us("self")?];
    let join_all = async {
        while let Some(joined) = connections.join_next().await {
            joined??;
        }
        Ok::<(), BoxError>(())
    };
    timeout(DRAIN_TIMEOUT, join_all).await.map_err(|_| "timed out waiting for the last answers")??;
    let state = meter.state();
    if state.response_count == 0 {
        return Err("no request was answered".into());
    }
    let response_count = state.response_count as f64;
    Ok(Metrics {
        per_second: response_count / duration.as_secs_f64(),
        p50_us: state.latencies.value_at_quantile(0.5) as f64 / 1000.0,
        p99_us: state.latencies.value_at_quantile(0.99) as f64 / 1000.0,
        servers_cpu_us: (after[0] - before[0]) as f64 / response_count,
        client_cpu_us: (after[1] - before[1]) as f64 / response_count,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_are_parsed_and_printed() {
        let round_trip = |text: &str| text.parse::<Load>().map(|load| load.to_string());
        assert_eq!(round_trip("1").unwrap(), "put, 1 client");
        assert_eq!(round_trip("64").unwrap(), "put, 64 clients");
        assert_eq!(round_trip("get:256/4").unwrap(), "get, 256 clients over 4 connections");
        for invalid in ["", "0", "4/5", "4/0", "get:", "2000", "put:1"] {
            assert!(round_trip(invalid).unwrap_err().contains("256/4"), "{invalid}");
        }
    }

    #[test]
    fn latency_uses_the_request_time_and_throughput_the_response_time() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let meter = Meter::new(0..1, at(100), Duration::from_millis(100));
        assert_eq!(meter.next_key(at(500)), Some(0), "fill keys are handed out even after the run ends");
        assert!(meter.next_key(at(199)).is_some() && meter.next_key(at(200)).is_none());
        for (started_at, now) in [(50, 90), (50, 110), (150, 160), (190, 210)] {
            meter.record_response(at(started_at), at(now));
        }
        let state = meter.state();
        assert_eq!((state.latencies.len(), state.response_count), (2, 2));
        assert_eq!(state.latencies.value_at_quantile(0.5) / 100_000, 100);
    }

    #[tokio::test]
    async fn probe_sends_no_request() {
        let run_connection = async |_, clients, meter: Meter| {
            assert_eq!((clients, meter.next_key(Instant::now())), (1, None));
            Ok(())
        };
        probe(run_connection).await.unwrap();
    }
}
