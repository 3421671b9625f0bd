//! The report of the overload test: the results of each step (a period of constant offered load), and the verdict.

use super::load::Audit;
use iosdb::{
    bench::{measurement::Measurement, report::times_json},
    exit::CommandError,
    options::{Format, Global},
    output::{columns, data, format_span, line},
};
use iosdb_core::Span;
use serde_json::{Value, json};

/// The minimum goodput at the highest load, as a fraction of the best step's goodput.
const GOODPUT_SHARE_MIN: f64 = 0.8;
/// Each refresh of the test's lease must take less than this, even under overload.
const REFRESH_LATENCY_MAX: Span = Span::secs(1);
/// At most this share of a step's writes may have an unknown outcome. An overloaded cluster must refuse writes, not let
/// them time out.
const UNKNOWN_SHARE_MAX: f64 = 0.05;

#[derive(Clone, Copy, Debug, Default)]
pub struct RefreshStats {
    pub latency_max: Span,
    /// Refreshes that got no answer, or found that the lease had ended.
    pub failed: u64,
}

pub struct Step {
    /// The offered load, as a multiple of the capacity.
    pub load: f64,
    /// The offered load in writes per second.
    pub offered_per_second: u64,
    pub writes: Measurement,
    pub refreshes: RefreshStats,
    pub elections: u64,
}

impl Step {
    /// A quantile of the latency of successful writes; `None` if there were none.
    pub fn latency(&self, quantile: f64) -> Option<Span> {
        (!self.writes.puts.is_empty()).then(|| Span(self.writes.puts.value_at_quantile(quantile)))
    }

    fn row(&self) -> Vec<String> {
        let latency = |quantile| self.latency(quantile).map_or("-".to_owned(), format_span);
        vec![
            format!("{}x", self.load),
            self.offered_per_second.to_string(),
            format!("{:.1}", self.writes.per_second()),
            latency(0.5),
            latency(0.99),
            self.writes.not_done.count.to_string(),
            self.writes.unknown.count.to_string(),
            format_span(self.refreshes.latency_max),
            self.elections.to_string(),
        ]
    }

    fn json(&self) -> Value {
        json!({
            "load": self.load,
            "offered_per_second": self.offered_per_second,
            "goodput_per_second": self.writes.per_second(),
            "window_ns": self.writes.window.0,
            "latency": times_json("put", &self.writes.puts),
            "not_done": self.writes.not_done.count,
            "not_done_last": self.writes.not_done.last_reason,
            "unknown": self.writes.unknown.count,
            "unknown_last": self.writes.unknown.last_reason,
            "slowest_refresh_ns": self.refreshes.latency_max.0,
            "failed_refreshes": self.refreshes.failed,
            "elections": self.elections,
        })
    }
}

pub struct Report {
    /// A description of the bottleneck and the load, with which the printed report begins.
    pub setup: String,
    /// The capacity in writes per second, measured with a closed loop.
    pub capacity: f64,
    /// The steps, in order of increasing load.
    pub steps: Vec<Step>,
    pub audit: Audit,
}

impl Report {
    /// The goodput at the highest load, as a fraction of the best step's goodput.
    fn goodput_share(&self) -> f64 {
        let best = self.steps.iter().map(|step| step.writes.done_in_window).max().unwrap_or(0);
        self.steps.last().map_or(0, |step| step.writes.done_in_window) as f64 / best.max(1) as f64
    }

    /// A sentence for each rule that the cluster broke.
    pub fn violations(&self) -> Vec<&'static str> {
        let all = |holds: fn(&Step) -> bool| self.steps.iter().all(holds);
        let has_few_unknown =
            |step: &Step| step.writes.unknown.count as f64 <= UNKNOWN_SHARE_MAX * step.writes.finished() as f64;
        let rules = [
            (self.goodput_share() >= GOODPUT_SHARE_MIN, "goodput fell at the highest load"),
            (
                all(|step| step.refreshes.latency_max < REFRESH_LATENCY_MAX),
                "a refresh of the lease took a second or more",
            ),
            (all(|step| step.refreshes.failed == 0), "a refresh of the lease failed"),
            (all(|step| step.elections == 0), "the load caused an election"),
            (all(has_few_unknown), "too many writes have an unknown outcome"),
            (
                self.audit.refused_but_unknown == 0,
                "a write that was refused at its only attempt was reported as unknown",
            ),
            (self.audit.not_done_but_written == 0, "a write that was reported as not done took effect"),
            (self.audit.done_but_missing == 0, "a write that was reported as done is missing"),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, message)| message).collect()
    }

    pub fn print(&self, global: &Global) -> Result<(), CommandError> {
        if global.output == Some(Format::Json) {
            return line(self.json());
        }
        let heading =
            ["LOAD", "OFFERED/s", "GOODPUT/s", "p50", "p99", "NOT DONE", "UNKNOWN", "SLOWEST REFRESH", "ELECTIONS"];
        let text = format!(
            "{}: the capacity is {:.1} writes per second\n{}\
             goodput at the highest load: {:.0} % of the best (limit: {:.0} %)\n\
             read back: {} writes reported as not done took effect, {} writes reported as done are missing\n",
            self.setup,
            self.capacity,
            columns(&heading, &self.steps.iter().map(Step::row).collect::<Vec<_>>()),
            100.0 * self.goodput_share(),
            100.0 * GOODPUT_SHARE_MIN,
            self.audit.not_done_but_written,
            self.audit.done_but_missing,
        );
        data(text.as_bytes())
    }

    fn json(&self) -> Value {
        json!({
            "capacity_per_second": self.capacity,
            "steps": self.steps.iter().map(Step::json).collect::<Vec<_>>(),
            "goodput_share": self.goodput_share(),
            "not_done_but_written": self.audit.not_done_but_written,
            "done_but_missing": self.audit.done_but_missing,
            "refused_but_unknown": self.audit.refused_but_unknown,
            "violations": self.violations(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the report of a good run, lets `corrupt` change the last step or the audit, and returns the violations.
    fn violations(corrupt: fn(&mut Step, &mut Audit)) -> String {
        let step = |load, done_in_window| {
            let writes = Measurement { done_in_window, ..Measurement::new(0) };
            Step { load, offered_per_second: 1, writes, refreshes: RefreshStats::default(), elections: 0 }
        };
        let (mut last, mut audit) = (step(10.0, 80), Audit::default());
        corrupt(&mut last, &mut audit);
        let report = Report { setup: String::new(), capacity: 1.0, steps: vec![step(1.0, 100), last], audit };
        report.violations().join("; ")
    }

    #[test]
    fn each_broken_rule_is_reported() {
        assert_eq!(violations(|_, _| {}), "");
        assert!(violations(|step, _| step.writes.done_in_window = 79).starts_with("goodput fell"));
        assert!(violations(|step, _| step.refreshes.latency_max = Span::secs(1)).ends_with("a second or more"));
        assert!(violations(|step, _| step.refreshes.failed = 1).ends_with("lease failed"));
        assert!(violations(|step, _| step.elections = 1).ends_with("an election"));
        assert!(violations(|step, _| step.writes.unknown.count = 1).ends_with("unknown outcome"));
        assert!(violations(|_, audit| audit.refused_but_unknown = 1).ends_with("reported as unknown"));
        assert!(violations(|_, audit| audit.not_done_but_written = 1).ends_with("took effect"));
        assert!(violations(|_, audit| audit.done_but_missing = 1).ends_with("is missing"));
    }
}
