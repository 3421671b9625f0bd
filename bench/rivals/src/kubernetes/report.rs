//! The measurements of a run, and the table of the results.

use super::checker::{API_SERVERS, Checker, DeliveryErrors};
use crate::{load::latency_histogram, report::format_rounded};
use hdrhistogram::Histogram;
use std::{collections::BTreeMap, fmt::Display, time::Duration};
use tokio::time::Instant;

pub const MIB: u64 = 1 << 20;
pub const FAILED_WRITES: &str = "writes that failed for good";

/// Two histograms of latencies: one for the whole run, and one for the time since the last sample.
pub struct Latencies {
    all: Histogram<u64>,
    recent: Histogram<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { all: latency_histogram(), recent: latency_histogram() }
    }
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        self.all.saturating_record(latency.as_nanos() as u64);
        self.recent.saturating_record(latency.as_nanos() as u64);
    }

    pub fn take_recent_p99_ms(&mut self) -> f64 {
        let p99 = quantile_ms(&self.recent, 0.99);
        self.recent.reset();
        p99
    }
}

fn quantile_ms(histogram: &Histogram<u64>, quantile: f64) -> f64 {
    if histogram.is_empty() { f64::NAN } else { histogram.value_at_quantile(quantile) as f64 / 1e6 }
}

/// Which expensive calls are in progress. There are two kinds: listing all objects, and compacting the history.
#[derive(Clone, Copy, Default)]
pub struct ExpensiveCalls {
    pub list: bool,
    pub compaction: bool,
}

#[derive(Default)]
pub struct Stats {
    pub checker: Checker,
    /// For each check that has failed: the number of failures, and the cause of the first one.
    failures: BTreeMap<&'static str, (u64, String)>,
    pub write_count: u64,
    pub put_bytes: u64,
    /// The number of Kubernetes Event objects written, which are attached to leases. These are not watch events.
    pub leased_events: u64,
    pub writes: Latencies,
    pub watch_lag: Latencies,
    pub resumed_watches: u64,
    pub in_progress: ExpensiveCalls,
    gets: Latencies,
    gets_during_list: Latencies,
    gets_during_compaction: Latencies,
    pub list_time: Option<Duration>,
    pub has_read_old_revision: bool,
    pub leader: usize,
    term: Option<u64>,
    pub elections: u64,
    /// The leader was killed, and has no successor yet.
    pub is_election_expected: bool,
    /// A member that has not responded since its restart, and the time of the restart.
    pub restarted: Option<(usize, Instant)>,
    pub restart_time: Option<Duration>,
    pub peak_memory: [u64; 3],
    pub history_bytes: [Option<u64>; 3],
}

impl Stats {
    /// Ends the preload, whose last revision is `revision`.
    pub fn begin_load(&mut self, revision: i64) {
        self.checker = Checker::new(revision);
        self.writes = Latencies::default();
    }

    pub fn record_failure(&mut self, check: &'static str, cause: impl Display) {
        let first = || {
            eprintln!("{check}: {cause}");
            (0, cause.to_string())
        };
        self.failures.entry(check).or_insert_with(first).0 += 1;
    }

    pub fn record_writes(&mut self, count: u64, bytes: u64, latency: Duration) {
        self.write_count += count;
        self.put_bytes += bytes;
        self.writes.record(latency);
    }

    /// Records a get. `before` names the expensive calls that were in progress when the get was sent.
    pub fn record_get(&mut self, before: ExpensiveCalls, latency: Duration) {
        self.gets.record(latency);
        if before.list || self.in_progress.list {
            self.gets_during_list.record(latency);
        }
        if before.compaction || self.in_progress.compaction {
            self.gets_during_compaction.record(latency);
        }
    }

    /// Records that a member claims to lead. Any increase of the term counts as a single election, because Ios skips
    /// term numbers.
    pub fn record_leader(&mut self, member: usize, term: u64) {
        if Some(term) <= self.term {
            return;
        }
        self.leader = member;
        if self.term.replace(term).is_some() {
            self.elections += 1;
            if !std::mem::take(&mut self.is_election_expected) {
                self.record_failure("elections without a kill", format!("member {member} leads in term {term}"));
            }
        }
    }
}

/// The totals of a phase: the preload, or the load.
pub struct PhaseCost {
    pub seconds: f64,
    pub writes: f64,
    pub put_bytes: f64,
    pub elections: u64,
    pub servers_cpu_us: f64,
    pub client_cpu_us: f64,
    /// Bytes written, according to the per-process I/O counters.
    pub written_bytes: f64,
    /// Bytes written, according to the block device's counter.
    pub disk_bytes: f64,
}

/// The write amplification during these phases: the bytes that one member wrote, divided by the bytes that clients put.
/// Returns two values: the first from the per-process counters, the second from the block device's counter.
fn write_amplification(phases: &[&PhaseCost]) -> Vec<f64> {
    let sum = |bytes: fn(&PhaseCost) -> f64| phases.iter().copied().map(bytes).sum::<f64>();
    [sum(|cost| cost.written_bytes), sum(|cost| cost.disk_bytes)]
        .map(|bytes| bytes / 3.0 / sum(|cost| cost.put_bytes))
        .into()
}

/// The measurements at one point in time. The percentiles cover the time since the previous sample.
pub struct Sample {
    pub second: f64,
    pub writes: u64,
    pub p99_ms: f64,
    pub lag_p99_ms: f64,
    pub memory: [u64; 3],
    pub history_bytes: [Option<u64>; 3],
}

/// The results of one system.
pub struct SystemResults {
    pub title: String,
    pub preload: PhaseCost,
    pub load: PhaseCost,
    pub samples: Vec<Sample>,
    pub stats: Stats,
    /// For each API server, the counts of its watch events that were lost, duplicated, reordered or wrong.
    pub events: [DeliveryErrors; API_SERVERS],
    pub retries: usize,
    pub object_bytes: u64,
}

impl SystemResults {
    /// A line for each check that has failed.
    pub fn failures(&self) -> impl Iterator<Item = String> {
        let calls =
            self.stats.failures.iter().map(|(check, (count, cause))| format!("{check}: {count}; first: {cause}"));
        let events = self.events.iter().enumerate().filter(|(_, faults)| **faults != DeliveryErrors::default());
        calls.chain(events.map(|(api_server, faults)| format!("events of API server {api_server}: {faults:?}")))
    }

    /// For each member, the highest value in these samples, in MiB.
    fn peak_mib(samples: &[Sample], bytes: fn(&Sample, usize) -> Option<u64>) -> Vec<f64> {
        (0..3).map(|member| mib(samples.iter().filter_map(|sample| bytes(sample, member)).max())).collect()
    }

    fn last_sample(&self) -> &[Sample] {
        &self.samples[self.samples.len() - 1..]
    }
}

fn mib(bytes: Option<u64>) -> f64 {
    bytes.map_or(f64::NAN, |bytes| bytes as f64 / MIB as f64)
}

fn seconds(time: Option<Duration>) -> Vec<f64> {
    vec![time.map_or(f64::NAN, |time| time.as_secs_f64())]
}

fn percentiles(latencies: &Latencies) -> Vec<f64> {
    [0.5, 0.99, 0.999].map(|quantile| quantile_ms(&latencies.all, quantile)).into()
}

/// A row: its heading, and its values for a system. NaN stands for a missing value.
type Row = (&'static str, fn(&SystemResults) -> Vec<f64>);

const COUNTS: [Row; 9] = [
    (FAILED_WRITES, |outcome| vec![outcome.stats.failures.get(FAILED_WRITES).map_or(0, |failure| failure.0) as f64]),
    ("lost events, for each API server", |outcome| outcome.events.map(|faults| faults.lost as f64).into()),
    ("duplicated events", |outcome| outcome.events.map(|faults| faults.duplicated as f64).into()),
    ("reordered events", |outcome| outcome.events.map(|faults| faults.reordered as f64).into()),
    ("wrong events", |outcome| outcome.events.map(|faults| faults.wrong as f64).into()),
    ("elections: preload, load", |outcome| vec![outcome.preload.elections as f64, outcome.load.elections as f64]),
    ("old revision is readable (1: yes)", |outcome| vec![f64::from(outcome.stats.has_read_old_revision)]),
    ("retries of calls", |outcome| vec![outcome.retries as f64]),
    ("retries of watches", |outcome| vec![outcome.stats.resumed_watches as f64]),
];

const MEASUREMENTS: [Row; 20] = [
    ("preload, s", |outcome| vec![outcome.preload.seconds]),
    ("writes/s", |outcome| vec![outcome.load.writes / outcome.load.seconds]),
    ("writes: p50, p99, p99.9, ms", |outcome| percentiles(&outcome.stats.writes)),
    ("watch lag: p50, p99, p99.9, ms", |outcome| percentiles(&outcome.stats.watch_lag)),
    ("gets: p99.9, ms", |outcome| vec![quantile_ms(&outcome.stats.gets.all, 0.999)]),
    ("the same during the list", |outcome| vec![quantile_ms(&outcome.stats.gets_during_list.all, 0.999)]),
    ("the same during compactions", |outcome| vec![quantile_ms(&outcome.stats.gets_during_compaction.all, 0.999)]),
    ("list, s", |outcome| seconds(outcome.stats.list_time)),
    ("restart, s", |outcome| seconds(outcome.stats.restart_time)),
    ("servers' CPU time for a write, us", |outcome| vec![outcome.load.servers_cpu_us / outcome.load.writes]),
    ("load generator's time for a write, us", |outcome| vec![outcome.load.client_cpu_us / outcome.load.writes]),
    ("objects at the end, MiB", |outcome| vec![mib(Some(outcome.object_bytes))]),
    ("peak RSS of each member, with the preload, MiB", |outcome| {
        outcome.stats.peak_memory.map(|peak| mib(Some(peak))).into()
    }),
    ("highest sampled RSS under load, MiB", |outcome| {
        SystemResults::peak_mib(&outcome.samples, |sample, member| Some(sample.memory[member]))
    }),
    ("final RSS, MiB", |outcome| {
        SystemResults::peak_mib(outcome.last_sample(), |sample, member| Some(sample.memory[member]))
    }),
    ("peak history, MiB", |outcome| {
        SystemResults::peak_mib(&outcome.samples, |sample, member| sample.history_bytes[member])
    }),
    ("final history, MiB", |outcome| {
        SystemResults::peak_mib(outcome.last_sample(), |sample, member| sample.history_bytes[member])
    }),
    ("bytes written for a byte put, preload: by process, by disk", |outcome| write_amplification(&[&outcome.preload])),
    ("the same under load", |outcome| write_amplification(&[&outcome.load])),
    ("the same for both", |outcome| write_amplification(&[&outcome.preload, &outcome.load])),
];

/// A Markdown table with a column for each system. With two systems, an extra column has the ratios of their values.
pub fn table(outcomes: &[SystemResults]) -> String {
    let cell = |values: Vec<f64>, digits| {
        let format = |value: &f64| if value.is_finite() { format_rounded(*value, digits) } else { "-".to_owned() };
        values.iter().map(format).collect::<Vec<_>>().join("; ")
    };
    let mut headings: Vec<&str> = outcomes.iter().map(|outcome| outcome.title.as_str()).collect();
    headings.extend((outcomes.len() == 2).then_some("ratio"));
    let mut text = format!("| | {} |\n|{}\n", headings.join(" | "), " --- |".repeat(1 + headings.len()));
    for (rows, is_count) in [(&COUNTS[..], true), (&MEASUREMENTS[..], false)] {
        for (heading, values) in rows {
            let mut cells: Vec<_> =
                outcomes.iter().map(|outcome| cell(values(outcome), if is_count { 1 } else { 3 })).collect();
            if let [ios, etcd] = outcomes {
                let ratios = values(ios).into_iter().zip(values(etcd)).map(|(ios, etcd)| ios / etcd);
                cells.push(if is_count { String::new() } else { cell(ratios.collect(), 2) });
            }
            text.push_str(&format!("| {heading} | {} |\n", cells.join(" | ")));
        }
    }
    text
}
