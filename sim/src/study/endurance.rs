//! Endurance test: one cluster commits a million requests, and neither the cost of a commit nor the disk and memory
//! usage is allowed to grow.
//!
//! The run is divided into ten intervals of equal work. The test checks the deterministic figures: latency in
//! simulated time, disk usage, and the numbers of events, messages, bytes and disk operations per commit. It checks
//! memory as well, because a leak is visible even on a busy host. Processor time is only printed, because it depends on
//! the host's load.

use super::{
    findings::Finding,
    meter::Figures,
    run::MeasuredRun,
    setup::{Conditions, Fault, MODES, Setup},
};
use iosdb_core::{Span, Time};
use iosdb_sim::{Counter, Outcome};
use std::fmt::Write;

/// The number of intervals in a run.
const INTERVALS: u64 = 10;
/// The permitted relative growth of a figure from the first to the last interval. Some growth is expected, because
/// session ids and log indexes take more bytes as the cluster ages.
const GROWTH_MAX: f64 = 0.05;
/// Size of a log segment in bytes; small, so that a failure to delete segments is noticed early.
const SEGMENT_BYTES: u64 = 128 << 10;
/// The permitted growth in disk usage, in bytes. Usage fluctuates as snapshots and segments are created and removed.
const DISK_SLACK: u64 = 4 * SEGMENT_BYTES;
/// The permitted growth in memory after the first interval, in bytes. Some growth is expected, because allocators keep
/// freed memory, and usage reaches its peak late in the run.
const MEMORY_SLACK: u64 = 16 << 20;

/// The resources that this process has used so far. A field is `None` if the operating system does not report it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Processor time in nanoseconds.
    pub cpu_nanos: Option<u64>,
    /// The peak of resident memory, in bytes. The current size swings by more than [`MEMORY_SLACK`].
    pub memory: Option<u64>,
}

/// One tenth of the run.
#[derive(Clone, PartialEq, Debug)]
pub struct Interval {
    pub figures: Figures,
    /// The number of simulator events processed.
    pub events: u64,
    /// The number of snapshots taken by all members.
    pub snapshots: u64,
    /// The bytes used on the fullest disk at the end.
    pub disk: u64,
    /// Processor time used during this interval, in nanoseconds.
    pub cpu_nanos: Option<u64>,
    /// The peak of resident memory so far, in bytes.
    pub memory: Option<u64>,
}

/// The setup of the test: three members, one request per batch, with the network and disks of a data centre.
pub fn setup(snapshot_interval: u64, seed: u64) -> Setup {
    let conditions = Conditions {
        bits_per_second: 10_000_000_000,
        hop_latency: Span::micros(20),
        sync: Span::micros(100),
        clients: 32,
        payload: 64,
        snapshot_interval,
        segment: (SEGMENT_BYTES, 512),
        ..Conditions::default()
    };
    Setup { nodes: 3, phase2_size: 2, mode: MODES[0], fault: Fault::None, conditions, seed }
}

/// Runs a cluster for this many commits, in intervals. `usage` is called at the start and after each interval.
pub fn run(setup: &Setup, commits: u64, usage: &dyn Fn() -> Usage) -> Vec<Interval> {
    let mut run = MeasuredRun::warm_up(setup);
    let counts = |outcome: &Outcome| (outcome.events, outcome.counters.get(Counter::SnapshotsTaken));
    let mut before = usage();
    let mut intervals = Vec::new();
    for nth in 0..INTERVALS {
        let requests = commits * (nth + 1) / INTERVALS - commits * nth / INTERVALS;
        let (events_before, snapshots_before) = counts(run.bench.outcome());
        let figures = run.measure(Time::NEVER, requests);
        let after = usage();
        let cpu_nanos = after.cpu_nanos.zip(before.cpu_nanos).map(|(after, before)| after.saturating_sub(before));
        let (events, snapshots) = counts(run.bench.outcome());
        let (events, snapshots, disk) = (events - events_before, snapshots - snapshots_before, run.bench.disk_bytes());
        intervals.push(Interval { figures, events, snapshots, disk, cpu_nanos, memory: after.memory });
        before = after;
    }
    intervals
}

/// A figure that is printed for every interval, and compared between the first and the last.
struct Column {
    name: &'static str,
    value: fn(&Interval) -> f64,
}

const COLUMNS: [Column; 5] = [
    Column { name: "events", value: |it| it.figures.per_commit(it.events) },
    Column { name: "messages", value: |it| it.figures.per_commit(it.figures.messages) },
    Column { name: "leader out B", value: |it| it.figures.per_commit(it.figures.leader_sent_bytes) },
    Column { name: "disk ops", value: |it| it.figures.per_commit(it.figures.disk_operations) },
    Column { name: "p99 us", value: |it| it.figures.latency[2].0 as f64 / 1e3 },
];

/// Compares the last interval with the first.
pub fn findings(intervals: &[Interval]) -> Vec<Finding> {
    let [first, .., last] = intervals else { return Vec::new() };
    let mut findings: Vec<Finding> = COLUMNS
        .iter()
        .map(|Column { name, value }| {
            let (before, after) = (value(first), value(last));
            let claim = format!("{name}: at most {:.0} % more in the last tenth than in the first", GROWTH_MAX * 100.0);
            Finding {
                claim,
                measured: format!("{before:.2} and {after:.2}"),
                holds: after <= before * (1.0 + GROWTH_MAX),
            }
        })
        .collect();
    let disk = ("disk", Some(first.disk), Some(last.disk), DISK_SLACK);
    let memory = ("memory", first.memory, last.memory, MEMORY_SLACK);
    for (name, before, after, slack) in [disk, memory] {
        let (Some(before), Some(after)) = (before, after) else { continue };
        findings.push(Finding {
            claim: format!("{name}: at most {:.1} MiB more after the last tenth than after the first", mib(slack)),
            measured: format!("{:.1} and {:.1} MiB", mib(before), mib(after)),
            holds: after <= before + slack,
        });
    }
    findings.push(Finding {
        claim: "every tenth took snapshots, and no request failed".into(),
        measured: format!("{} snapshots", intervals.iter().map(|interval| interval.snapshots).sum::<u64>()),
        holds: intervals.iter().all(|interval| interval.snapshots > 0 && interval.figures.failed == 0),
    });
    findings
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// All intervals as a table, followed by the findings.
pub fn text(intervals: &[Interval], findings: &[Finding]) -> String {
    let mut text = format!("{:>8}{:>9}", "tenth", "commits");
    COLUMNS.iter().for_each(|column| text += &format!("{:>14}", column.name));
    text += &format!("{:>11}{:>10}{:>12}{:>10}\n", "snapshots", "disk MiB", "memory MiB", "CPU us");
    for (nth, interval) in (1..).zip(intervals) {
        let _ = write!(text, "{nth:>8}{:>9}", interval.figures.commits);
        COLUMNS.iter().for_each(|column| text += &format!("{:>14.2}", (column.value)(interval)));
        let shown = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.2}"));
        let cpu_micros = interval.cpu_nanos.map(|nanos| interval.figures.per_commit(nanos) / 1e3);
        let (disk, memory) = (mib(interval.disk), shown(interval.memory.map(mib)));
        let _ = writeln!(text, "{:>11}{disk:>10.2}{memory:>12}{:>10}", interval.snapshots, shown(cpu_micros));
    }
    text += "\nEvents, messages, bytes, disk operations and processor time are per commit.\n\n";
    for finding in findings {
        let verdict = if finding.holds { "holds" } else { "FAILS" };
        let _ = writeln!(text, "{verdict}  {}: {}", finding.claim, finding.measured);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A short run. Its 99th percentile of latency depends on a few random delays, so it cannot be checked.
    fn short_run(snapshot_interval: u64) -> Vec<Interval> {
        run(&setup(snapshot_interval, 1), 20_000, &Usage::default)
    }

    #[test]
    #[ignore = "nightly"]
    fn cost_per_commit_does_not_grow_when_snapshots_are_taken() {
        let intervals = short_run(100);
        let findings = findings(&intervals);
        let holds = |finding: &Finding| finding.holds || finding.claim.starts_with("p99");
        assert!(findings.iter().all(holds), "{}", text(&intervals, &findings));
        assert_eq!(intervals, short_run(100), "the same setup gives the same result");
    }

    #[test]
    #[ignore = "nightly"]
    fn the_99th_percentile_of_latency_does_not_grow() {
        let intervals = run(&setup(10_000, 1), 100_000, &Usage::default);
        let findings = findings(&intervals);
        assert!(findings.iter().all(|finding| finding.holds), "{}", text(&intervals, &findings));
    }

    #[test]
    #[ignore = "nightly"]
    fn growth_without_snapshots_is_reported() {
        let intervals = short_run(0);
        let findings = findings(&intervals);
        let fails = |name: &str| findings.iter().any(|finding| finding.claim.starts_with(name) && !finding.holds);
        assert!(fails("disk") && fails("every tenth"), "{}", text(&intervals, &findings));
        assert!(!fails("events"), "{}", text(&intervals, &findings));
    }

    #[test]
    #[ignore = "nightly"]
    fn growing_memory_is_reported() {
        let mut intervals = short_run(100);
        for (nth, interval) in (0..).zip(&mut intervals) {
            interval.memory = Some(nth * MEMORY_SLACK / 8);
        }
        assert!(findings(&intervals).iter().any(|finding| finding.claim.starts_with("memory") && !finding.holds));
    }
}
