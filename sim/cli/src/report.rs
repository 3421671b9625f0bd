//! Reports: of a single run as text, and of a campaign (the combined runs of a sweep) as text and JSON.

use crate::overview::describe_activity;
use iosdb_sim::{
    Counter, Oracle, Outcome, Scenario,
    internals::{
        CounterKind, FailoverTimes, MessageCounts, action_names, coverage,
        sweep::{Campaign, Shard},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt::{self, Write},
    ops::Range,
};

/// The name of the counter of runs in which a line of the scenario had no effect ([`Campaign::runs_with_idle_lines`]).
pub const IDLE_RUNS: &str = "runs_with_idle_lines";
const ACTION_PREFIX: &str = "action_";
const OUTSIDE_PREFIX: &str = "outside_";

/// The report of one run: faults, events, checks, and the verdict.
pub fn run(name: &str, scenario: &Scenario, outcome: &Outcome) -> String {
    let mut text = String::new();
    write_header(&mut text, name, scenario).expect("writing to a string cannot fail");
    for (position, line) in scenario.plan.iter().enumerate() {
        // Every line of the plan is listed, even a line that had no effect. The list stays short, because the generated
        // workload is not part of the plan.
        let status = if outcome.fired.get(position).copied().unwrap_or(false) { "did " } else { "not " };
        writeln!(text, "  {status} {line}").expect("writing to a string cannot fail");
    }
    for (position, entry) in scenario.overrides.iter().enumerate() {
        let status = if outcome.overrides_used.get(position).copied().unwrap_or(false) { "did " } else { "not " };
        writeln!(text, "  {status} {entry}").expect("writing to a string cannot fail");
    }
    write_counts(&mut text, outcome, false).expect("writing to a string cannot fail");
    let coverage_points: Vec<String> = outcome.coverage.names().filter(|name| !name.contains('=')).collect();
    text += &format!("reaches {}\n", coverage_points.join(" "));
    let verdict = match &outcome.violation {
        None => "ok".to_string(),
        Some(violation) => format!("VIOLATION of {violation}"),
    };
    write!(
        text,
        "verdict {verdict}\n        {} events, {} operations, {} checks, {} of simulated time, digest {:016x}\n",
        outcome.events,
        outcome.operations,
        outcome.checks.total(),
        format_seconds(outcome.end_time.0),
        outcome.digest,
    )
    .expect("writing to a string cannot fail");
    text
}

fn write_header(text: &mut String, name: &str, scenario: &Scenario) -> fmt::Result {
    let cluster = &scenario.cluster;
    writeln!(
        text,
        "{name}: {} nodes, quorum {}, window {}, {} clients, {} generated operations, seed {}",
        cluster.nodes, cluster.quorum, cluster.window, cluster.clients, scenario.workload.ops, scenario.seed
    )?;
    let settings = scenario.to_string();
    for line in settings.lines().filter(|line| {
        ["network ", "client-network ", "disk ", "clocks "].iter().any(|directive| line.starts_with(directive))
    }) {
        writeln!(text, "  {line}")?;
    }
    Ok(())
}

/// Formats nanoseconds as seconds with millisecond precision.
fn format_seconds(nanos: u64) -> String {
    format!("{}.{:03} s", nanos / 1_000_000_000, nanos / 1_000_000 % 1000)
}

fn write_counts(text: &mut String, outcome: &Outcome, show_zeros: bool) -> fmt::Result {
    let Outcome { counters, sent, checks, .. } = outcome;
    for (kind, title) in
        [(CounterKind::Fault, "injected"), (CounterKind::Protocol, "happened"), (CounterKind::Client, "clients")]
    {
        let of_kind = counters.iter().filter(|(counter, count)| counter.kind() == kind && (show_zeros || *count > 0));
        write_columns(text, title, of_kind.map(|(counter, count)| (counter.name(), count)))?;
    }
    write_columns(text, "sent", sent.iter().filter(|(_, count)| show_zeros || *count > 0))?;
    write_columns(
        text,
        "checks",
        checks.iter().filter(|(_, count)| show_zeros || *count > 0).map(|(oracle, n)| (oracle.name(), n)),
    )
}

/// Writes the names with their counts, three to a line.
fn write_columns<'a>(text: &mut String, title: &str, pairs: impl Iterator<Item = (&'a str, u64)>) -> fmt::Result {
    let cells: Vec<String> = pairs.map(|(name, count)| format!("{name:<24}{count:>9}")).collect();
    if cells.is_empty() {
        return writeln!(text, "{title:<9} nothing");
    }
    for (row, chunk) in cells.chunks(3).enumerate() {
        writeln!(text, "{:<9} {}", if row == 0 { title } else { "" }, chunk.join("   "))?;
    }
    Ok(())
}

/// A failed run of a campaign.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ViolationRecord {
    pub seed: u64,
    pub oracle: String,
    /// The scenario file that reproduces the failure.
    pub scenario: String,
    /// The shrunk scenario that fails in the same way, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub small: Option<String>,
}

impl fmt::Display for ViolationRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let small = self.small.as_ref().map_or_else(String::new, |small| format!(", and shrunk to {small}"));
        write!(f, "{}{small}", self.scenario)
    }
}

/// The JSON report of a campaign. Its keys are stable.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    /// The number of runs.
    pub clusters: u64,
    /// The number of simulator events processed.
    pub events: u64,
    /// The number of client operations started.
    pub operations: u64,
    /// Failed runs, sorted by seed.
    pub violations: Vec<ViolationRecord>,
    /// Counts by name: every [`Counter`], `sent_KIND` for the messages of each kind, `check_ORACLE` for the checks by
    /// each oracle, and `runs_check_ORACLE` for the runs in which that oracle checked something. The oracle
    /// `refinement` adds `action_NAME` for each action of the proved model. It also adds `outside_REASON`, which counts
    /// the runs, events or reads that the model does not cover for that reason.
    pub counters: BTreeMap<String, u64>,
    /// The number of runs that reached each [`iosdb_sim::internals::coverage::CoveragePoint`], by its name. Also the
    /// number of runs in which two features occurred together, under the key `FIRST+SECOND`.
    #[serde(default)]
    pub marks: BTreeMap<String, u64>,
    /// Histograms of the times of failovers, in hundredths of an election timeout.
    #[serde(default)]
    pub failovers: FailoverTimes,
    /// The range of seeds, as `A..B`.
    pub seeds: String,
    /// The shard, as `K/M`; merged shards as `K+L/M`.
    pub shard: String,
    /// The wall-clock duration in seconds. A merged report has the longest duration of its parts.
    pub wall_s: f64,
    /// Events per real second, summed over all threads.
    pub events_per_s: f64,
    /// The combined digest of all runs, in hexadecimal. It does not depend on the order of runs.
    pub digest: String,
}

/// The percentiles of one measurement, in election timeouts.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Percentiles {
    pub median: f64,
    pub p99: f64,
}

impl Percentiles {
    pub fn of(times: &FailoverTimes, name: &str) -> Option<Self> {
        let timeouts = |percent| times.percentile(name, percent).map(|hundredths| hundredths as f64 / 100.0);
        Some(Self { median: timeouts(50)?, p99: timeouts(99)? })
    }
}

impl Summary {
    /// Builds the report of a campaign. `violations` lists the failed runs, each with the file to which it was saved.
    pub fn new(
        campaign: &Campaign,
        seeds: &Range<u64>,
        shard: Shard,
        wall_s: f64,
        violations: Vec<ViolationRecord>,
    ) -> Self {
        let counters = campaign.counters.iter().map(|(counter, count)| (counter.name().to_string(), count));
        let counters = counters.chain([(IDLE_RUNS.to_string(), campaign.runs_with_idle_lines)]);
        let sent = campaign.sent.iter().map(|(kind, count)| (sent_counter_name(kind), count));
        let checks = campaign.checks.iter().map(|(oracle, count)| (check_counter_name(oracle), count));
        let checked_runs = campaign.checked_runs.iter().map(|(oracle, runs)| (checked_runs_name(oracle), runs));
        let steps = campaign.model_steps.actions.iter().map(|(name, count)| (format!("{ACTION_PREFIX}{name}"), *count));
        let outside =
            campaign.model_steps.outside.iter().map(|(name, count)| (format!("{OUTSIDE_PREFIX}{name}"), *count));
        Self {
            clusters: campaign.runs,
            events: campaign.events,
            operations: campaign.operations,
            violations,
            counters: counters.chain(sent).chain(checks).chain(checked_runs).chain(steps).chain(outside).collect(),
            marks: campaign.coverage.iter().chain(campaign.pairs.iter()).collect(),
            failovers: campaign.failovers.clone(),
            seeds: format!("{}..{}", seeds.start, seeds.end),
            shard: format!("{}/{}", shard.index, shard.of),
            wall_s,
            events_per_s: rate(campaign.events, wall_s),
            digest: format!("{:016x}", campaign.digest),
        }
    }

    /// Adds `chunk`, the report of further seeds of the same shard. The two sets of seeds ran one after the other, so
    /// their durations add up.
    pub fn append(&mut self, chunk: &Summary) -> Result<(), String> {
        self.wall_s += chunk.wall_s;
        self.add_results(chunk)?;
        self.events_per_s = rate(self.events, self.wall_s);
        Ok(())
    }

    /// Merges the reports of shards of one campaign.
    pub fn merge(parts: Vec<Summary>) -> Result<Summary, String> {
        let mut parts = parts.into_iter();
        let mut whole = parts.next().ok_or("there are no reports to merge")?;
        for part in parts {
            whole.add_shard(part)?;
        }
        let (mut shards, total) = parse_shards(&whole.shard)?;
        shards.sort_unstable();
        if let Some(duplicate) = shards.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("shard {}/{total} is given twice", duplicate[0]));
        }
        whole.shard = if shards.len() as u64 == total {
            "0/1".into()
        } else {
            let names: Vec<String> = shards.iter().map(u64::to_string).collect();
            format!("{}/{total}", names.join("+"))
        };
        whole.violations.sort_by_key(|violation| violation.seed);
        whole.events_per_s = rate(whole.events, whole.wall_s);
        Ok(whole)
    }

    fn add_shard(&mut self, other: Summary) -> Result<(), String> {
        if self.seeds != other.seeds {
            return Err(format!("seeds {} and {} are different campaigns", self.seeds, other.seeds));
        }
        let (own_shards, own_total) = parse_shards(&self.shard)?;
        let (other_shards, other_total) = parse_shards(&other.shard)?;
        if own_total != other_total {
            return Err(format!("shards {} and {} divide the seeds differently", self.shard, other.shard));
        }
        let all: Vec<String> = own_shards.iter().chain(&other_shards).map(u64::to_string).collect();
        self.shard = format!("{}/{own_total}", all.join("+"));
        self.wall_s = self.wall_s.max(other.wall_s);
        self.add_results(&other)
    }

    fn add_results(&mut self, other: &Summary) -> Result<(), String> {
        self.clusters += other.clusters;
        self.events += other.events;
        self.operations += other.operations;
        self.violations.extend(other.violations.iter().cloned());
        self.failovers.merge(&other.failovers);
        for (own_counts, other_counts) in [(&mut self.counters, &other.counters), (&mut self.marks, &other.marks)] {
            for (name, count) in other_counts {
                *own_counts.entry(name.clone()).or_default() += count;
            }
        }
        self.digest = format!("{:016x}", parse_digest(&self.digest)?.wrapping_add(parse_digest(&other.digest)?));
        Ok(())
    }

    /// The percentage of runs in which an oracle checked something.
    pub fn checked_percent(&self, oracle: Oracle) -> f64 {
        let runs = self.counters.get(&checked_runs_name(oracle)).copied().unwrap_or(0);
        100.0 * runs as f64 / self.clusters.max(1) as f64
    }

    pub fn count(&self, name: &str) -> u64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    /// The tables of all counters, for the verbose report.
    fn tables(&self) -> String {
        let count = |name: &str| self.count(name);
        let mut text = String::new();
        let mut table = |title: &str, names: &mut dyn Iterator<Item = (&'static str, String)>| {
            let pairs: Vec<_> = names.map(|(name, key)| (name, count(&key))).collect();
            write_columns(&mut text, title, pairs.into_iter()).expect("writing to a string cannot fail");
        };
        for (kind, title) in
            [(CounterKind::Fault, "injected"), (CounterKind::Protocol, "happened"), (CounterKind::Client, "clients")]
        {
            let of_kind = Counter::ALL.iter().filter(|counter| counter.kind() == kind);
            table(title, &mut of_kind.map(|counter| (counter.name(), counter.name().to_string())));
        }
        table("sent", &mut MessageCounts::default().iter().map(|(kind, _)| (kind, sent_counter_name(kind))));
        table("checks", &mut Oracle::ALL.iter().map(|oracle| (oracle.name(), check_counter_name(*oracle))));
        if count(&check_counter_name(Oracle::Refinement)) > 0 {
            for (title, prefix) in [("model", ACTION_PREFIX), ("outside", OUTSIDE_PREFIX)] {
                let pairs = self.counters.iter().filter_map(|(key, count)| Some((key.strip_prefix(prefix)?, *count)));
                write_columns(&mut text, title, pairs).expect("writing to a string cannot fail");
            }
        }
        for (row, (name, samples)) in self.failovers.counts().enumerate() {
            let Some(Percentiles { median, p99 }) = Percentiles::of(&self.failovers, name) else { continue };
            let title = if row == 0 { "failover" } else { "" };
            text +=
                &format!("{title:<9} {name:<24}median {median:.2}, p99 {p99:.2} election timeouts ({samples} runs)\n");
        }
        text
    }

    /// The report as text.
    pub fn text(&self, is_verbose: bool) -> String {
        let mut text = format!(
            "seeds {}, shard {}: {} clusters, {} events, {} operations\n",
            self.seeds, self.shard, self.clusters, self.events, self.operations
        );
        if is_verbose {
            text += &self.tables();
        } else {
            let checks =
                Oracle::ALL.iter().map(|oracle| self.count(&check_counter_name(*oracle))).filter(|count| *count > 0);
            text += &describe_activity(&|counter| self.count(counter.name()), self.operations);
            text += &format!(
                "checked {} checks of {} properties; -v lists all counters\n",
                checks.clone().sum::<u64>(),
                checks.count()
            );
        }
        for violation in &self.violations {
            let ViolationRecord { seed, oracle, .. } = violation;
            writeln!(text, "seed {seed}: VIOLATION of {oracle}, saved as {violation}")
                .expect("writing to a string cannot fail");
        }
        writeln!(
            text,
            "verdict {}\n        {:.1} s, {:.0} events/s, {:.0} clusters/s, digest {}",
            if self.violations.is_empty() { "ok".into() } else { format!("{} VIOLATIONS", self.violations.len()) },
            self.wall_s,
            self.events_per_s,
            rate(self.clusters, self.wall_s),
            self.digest
        )
        .expect("writing to a string cannot fail");
        text
    }
}

fn sent_counter_name(kind: &str) -> String {
    format!("sent_{kind}")
}

fn check_counter_name(oracle: Oracle) -> String {
    format!("check_{}", oracle.name().replace('-', "_"))
}

fn checked_runs_name(oracle: Oracle) -> String {
    format!("runs_{}", check_counter_name(oracle))
}

fn rate(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { (count as f64 / seconds).round() } else { 0.0 }
}

fn parse_digest(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| format!("\"{text}\" is not a digest"))
}

/// Parses `K+L/M` into the shard indexes K and L, and the total number of shards M.
fn parse_shards(text: &str) -> Result<(Vec<u64>, u64), String> {
    let parsed = text.split_once('/').and_then(|(indexes, of)| {
        let indexes: Option<Vec<u64>> = indexes.split('+').map(|index| index.parse().ok()).collect();
        Some((indexes?, of.parse().ok()?))
    });
    parsed.ok_or_else(|| format!("\"{text}\" is not a shard such as 0/2"))
}

/// The coverage goals, counters and actions of the model that no run in these reports has reached, with their
/// descriptions. The coverage points in `LIFETIMES` must also be reached in a report of long runs, in which the oracle
/// `leak` was checked. They are listed as `long:NAME` otherwise.
pub fn unreached_goals(reports: &[Summary]) -> Vec<(String, &'static str)> {
    let counters = Counter::ALL.iter().filter(|counter| counter.should_occur());
    let counters = counters.map(|counter| (counter.name().to_string(), counter.about()));
    let actions = action_names().map(|name| (format!("{ACTION_PREFIX}{name}"), "An action of the proved model."));
    let long_reports = || reports.iter().filter(|report| report.checked_percent(Oracle::Leak) > 0.0);
    let is_missed_by_long_runs = |point: &coverage::CoveragePoint| {
        long_reports().all(|report| report.marks.get(point.name()).is_none_or(|runs| *runs == 0))
    };
    let lifetimes = coverage::LIFETIMES.into_iter().filter(is_missed_by_long_runs);
    let lifetimes = lifetimes.map(|point| (format!("long:{}", point.name()), point.about()));
    coverage::all()
        .chain(counters)
        .chain(actions)
        .filter(|(name, _)| !is_reached(reports, name))
        .chain(lifetimes)
        .collect()
}

/// Whether some run has reached the coverage goal, or raised the counter, with this name.
fn is_reached(reports: &[Summary], name: &str) -> bool {
    let count_in = |report: &Summary| report.marks.get(name).or(report.counters.get(name)).copied();
    reports.iter().any(|report| count_in(report).is_some_and(|count| count > 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::Time;
    use iosdb_sim::{
        Violation,
        internals::{
            Runner, expectation_mismatch, first_ineffective_line,
            scenario::Expect,
            sweep::Sweep,
            world::{TriggerPoint, workload::Registry},
        },
    };

    /// A runner that returns `fake_outcome` instead of simulating anything.
    struct FakeRunner;

    impl Runner for FakeRunner {
        fn run(&mut self, scenario: &Scenario) -> Outcome {
            fake_outcome(scenario)
        }

        fn trigger_points(&mut self, _: &Scenario) -> Vec<TriggerPoint> {
            Vec::new()
        }

        fn trace(&mut self, _: &Scenario) -> Vec<String> {
            Vec::new()
        }

        fn registry(&self) -> Registry {
            Registry::default()
        }
    }

    fn fake_outcome(scenario: &Scenario) -> Outcome {
        let mut outcome = Outcome { events: 10, operations: 2, digest: scenario.seed, ..Outcome::default() };
        outcome.counters.count(Counter::Pauses);
        outcome.checks.count(Oracle::Commit);
        outcome
    }

    fn summary(shard: Shard) -> Summary {
        let sweep = Sweep { source: iosdb_sim::internals::Profile::Calm.into(), seeds: 0..9, shard, jobs: 1 };
        let campaign = sweep.run(&|| FakeRunner, &|| false, &|_| {});
        let scenario = format!("seed-{}.ios", shard.index);
        let violation = ViolationRecord { seed: shard.index, oracle: "window".into(), scenario, small: None };
        Summary::new(&campaign, &sweep.seeds, shard, 2.0, vec![violation])
    }

    #[test]
    fn shards_merge_in_any_order_and_mismatches_are_rejected() {
        let parts: Vec<Summary> = [2, 0, 1].into_iter().map(|index| summary(Shard { index, of: 3 })).collect();
        let joined = Summary::merge(parts.clone()).unwrap();
        let whole = summary(Shard::ALL_SEEDS);
        assert_eq!((&joined.digest, joined.clusters, joined.events), (&whole.digest, 9, 90));
        assert_eq!((joined.shard.as_str(), &joined.counters), ("0/1", &whole.counters));
        assert_eq!(joined.violations.iter().map(|violation| violation.seed).collect::<Vec<_>>(), [0, 1, 2]);

        let partial = Summary::merge(parts[..2].to_vec()).unwrap();
        assert_eq!(partial.shard, "0+2/3");
        assert_eq!(Summary::merge(vec![partial.clone(), parts[2].clone()]), Ok(joined));
        assert!(Summary::merge(vec![partial, parts[0].clone()]).unwrap_err().contains("shard 2/3 is given twice"));
        assert!(Summary::merge(vec![whole.clone(), parts[0].clone()]).unwrap_err().contains("divide"));
        let other = Summary { seeds: "0..8".into(), ..whole.clone() };
        assert!(Summary::merge(vec![whole, other]).unwrap_err().contains("different campaigns"));
        assert!(Summary::merge(Vec::new()).is_err());
    }

    #[test]
    fn json_round_trips_with_stable_keys() {
        let summary = summary(Shard::ALL_SEEDS);
        let json = serde_json::to_string(&summary).unwrap();
        assert_eq!(serde_json::from_str::<Summary>(&json).unwrap(), summary);
        let value: serde_json::Value = serde_json::from_str(&json).unwrap();
        let mut keys: Vec<&str> = value.as_object().unwrap().keys().map(String::as_str).collect();
        keys.sort_unstable();
        assert_eq!(
            keys.join(" "),
            "clusters counters digest events events_per_s failovers marks operations seeds shard violations wall_s"
        );
        assert_eq!(value["violations"][0]["oracle"], "window");
        assert_eq!(value["counters"]["pauses"], 9);
        assert_eq!(value["counters"]["check_commit"], 9);
        assert_eq!([Oracle::Commit, Oracle::Lock].map(|oracle| summary.checked_percent(oracle)), [100.0, 0.0]);
        assert_eq!(value["counters"]["crashes_power"], 0);
        assert_eq!(value["events_per_s"], 45.0);
        let text = summary.text(true);
        assert!(text.contains("VIOLATION of window, saved as seed-0.ios") && text.contains("crashes_power"), "{text}");
    }

    #[test]
    fn expectations_and_ineffective_lines_are_checked() {
        let text = "ios-scenario 1\nat 1ms heal\nwhen any leads nth=9 heal\nset drop any>any Accept\n";
        let scenario: Scenario = text.parse().unwrap();
        let mut outcome = fake_outcome(&scenario);
        outcome.fired = vec![true, true];
        outcome.overrides_used = vec![true];
        assert_eq!(
            (expectation_mismatch(&scenario, &outcome), first_ineffective_line(&scenario, &outcome)),
            (None, None)
        );
        outcome.overrides_used[0] = false;
        assert!(first_ineffective_line(&scenario, &outcome).unwrap().contains("set drop any>any Accept"));
        outcome.fired[1] = false;
        assert!(first_ineffective_line(&scenario, &outcome).unwrap().contains("when any leads nth=9"));

        let failing = Scenario { expect: Expect::Violation(Oracle::Window), ..scenario };
        assert!(expectation_mismatch(&failing, &outcome).unwrap().contains("nothing was violated"));
        for (oracle, holds) in [(Oracle::Window, true), (Oracle::Commit, false)] {
            outcome.violation = Some(Violation { oracle, time: Time(1_002_003), text: "seen".into() });
            assert_eq!(expectation_mismatch(&failing, &outcome).is_none(), holds);
            assert_eq!(first_ineffective_line(&failing, &outcome), None);
        }
        let report = run("name", &failing, &outcome);
        assert!(
            report.contains("not  when any leads") && report.contains("VIOLATION of commit at 1002us: seen"),
            "{report}"
        );
    }
}
