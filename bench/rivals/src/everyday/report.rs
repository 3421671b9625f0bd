//! Collects the measurements, and prints them as Markdown.

use super::matrix::{Contender, Operation, Role, Row};
use crate::{
    BoxError,
    report::{format_rounded, median},
};
use std::{collections::BTreeMap, time::Duration};

/// etcd counts as faster if the median of Ios is higher by more than this percentage, and is higher in at least
/// [`ROUNDS_PERCENT`] of the rounds.
const NOISE_PERCENT: f64 = 5.0;
const ROUNDS_PERCENT: usize = 80;
const PROTOCOLS: [Contender; 2] = [Contender::Ios, Contender::IosAsEtcd];

#[derive(Default)]
pub struct Results {
    rows: BTreeMap<Row, [Cell; 3]>,
    /// For each measurement that has failed: the number of failures, and the first error.
    failures: BTreeMap<String, (usize, BoxError)>,
}

/// The values of each round. A failure counts as infinite, so that it never improves a median.
#[derive(Default)]
struct Cell(BTreeMap<u32, Vec<f64>>);

impl Cell {
    /// Returns the median over all rounds, or NaN if there are no values.
    fn median(&self) -> f64 {
        if self.0.is_empty() { f64::NAN } else { median(self.0.values().flatten().copied().collect()) }
    }

    fn loses_to(&self, other: &Cell) -> bool {
        let lost_rounds = self.0.iter().filter(|(round, values)| {
            other.0.get(round).is_some_and(|other_values| median(values.to_vec()) > median(other_values.to_vec()))
        });
        self.median() > other.median() * (1.0 + NOISE_PERCENT / 100.0)
            && lost_rounds.count() * 100 >= self.0.len() * ROUNDS_PERCENT
    }
}

impl Results {
    /// Adds a row, whose cells are reported as missing until they have values.
    pub fn expect(&mut self, row: Row) {
        self.rows.entry(row).or_default();
    }

    pub fn record(&mut self, row: Row, contender: Contender, round: u32, value: f64) {
        self.rows.entry(row).or_default()[contender as usize].0.entry(round).or_default().push(value);
    }

    pub fn record_time(&mut self, row: Row, contender: Contender, round: u32, outcome: Result<Duration, BoxError>) {
        self.record(row, contender, round, outcome.as_ref().map_or(f64::INFINITY, |time| time.as_secs_f64() * 1000.0));
        if let Err(error) = outcome {
            self.record_failure(format!("{row}, {contender}"), error);
        }
    }

    pub fn record_failure(&mut self, measurement: String, error: BoxError) {
        self.failures.entry(measurement).or_insert((0, error)).0 += 1;
    }

    pub fn problems(&self) -> Vec<String> {
        let failed = self
            .failures
            .iter()
            .map(|(measurement, (count, error))| format!("{measurement}: {count} failed; first: {error}"));
        let missing = self.rows.iter().filter(|(_, cells)| cells.iter().any(|cell| cell.0.is_empty()));
        failed.chain(missing.map(|(row, _)| format!("{row}: missing"))).collect()
    }

    pub fn markdown(&self, etcd: &str) -> String {
        let [native, as_etcd] = PROTOCOLS;
        let heading =
            |title: &str| format!("\n| {title} | {native} | {as_etcd} | {etcd} |\n| --- | --- | --- | --- |\n");
        let mut text = "## All medians\n".to_owned();
        let mut last_title = String::new();
        for row in self.rows.keys() {
            let (title, label) = match row {
                Row::Latency(condition, operation) => (condition.to_string(), operation.to_string()),
                _ => ("loopback, plain".to_owned(), row.to_string()),
            };
            if title != last_title {
                text += &heading(&title);
                last_title = title;
            }
            text += &self.format_row(&label, *row);
        }
        text += &format!(
            "\n## Where etcd wins beyond noise\nThe median of Ios is more than {NOISE_PERCENT} % higher, and it is \
             higher in at least {ROUNDS_PERCENT} % of the rounds.\n\n"
        );
        text += &markdown_list(self.losses());
        text += &format!("\n## Failed or missing\n{}", markdown_list(self.problems()));
        text + "\n## Summary\n" + &self.summary(heading)
    }

    /// Formats the summary table: the main operations under one condition (preferably at a follower), the rows for
    /// outages and idle members, and the geometric means.
    fn summary(&self, heading: impl Fn(&str) -> String) -> String {
        use Operation::*;
        let conditions = self.rows.keys().filter_map(|row| match row {
            Row::Latency(condition, _) => Some(*condition),
            _ => None,
        });
        let summary_condition = conditions.min_by_key(|condition| condition.role != Role::Follower);
        let mut text =
            heading(&summary_condition.map_or("loopback, plain".to_owned(), |condition| condition.to_string()));
        for &row in self.rows.keys() {
            match row {
                Row::Latency(condition, operation @ (Put | Read | Event | Refresh | Handover))
                    if Some(condition) == summary_condition =>
                {
                    text += &self.format_row(&operation.to_string(), row)
                }
                Row::Latency(..) | Row::Idle { has_lease: true, .. } => {}
                _ => text += &self.format_row(&row.to_string(), row),
            }
        }
        for (label, exempt) in [("refresh", &[Refresh][..]), ("refresh and login", &[Refresh, Login])] {
            if let [Some(native), Some(as_etcd)] = PROTOCOLS.map(|protocol| self.geometric_mean(protocol, exempt)) {
                let means = format!("{native:.2} | {as_etcd:.2} | 1");
                text += &format!("| all latencies on loopback but {label}: geometric mean | {means} |\n");
            }
        }
        text
    }

    /// Returns the geometric mean of the latency ratios to etcd on loopback. The result is NaN if a cell is missing,
    /// and `None` if no such latency was requested.
    fn geometric_mean(&self, contender: Contender, exempt: &[Operation]) -> Option<f64> {
        let rows = self.rows.keys().filter(|row| match row {
            Row::Latency(condition, operation) => condition.round_trip_ms == 0 && !exempt.contains(operation),
            _ => false,
        });
        let logarithms: Vec<f64> = rows.map(|row| self.ratio(*row, contender).ln()).collect();
        (!logarithms.is_empty()).then(|| (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp())
    }

    fn losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for &row in self.rows.keys() {
            let remark = if matches!(row, Row::Latency(_, Operation::Refresh)) { "exempt: " } else { "" };
            for protocol in PROTOCOLS {
                if self.cell(row, protocol).loses_to(self.cell(row, Contender::Etcd)) {
                    let [own, etcd] = [protocol, Contender::Etcd].map(|contender| self.format_cell(row, contender));
                    losses.push(format!("{remark}{row}, {protocol}: {own} against {etcd}"));
                }
            }
        }
        losses.sort();
        losses
    }

    fn format_row(&self, label: &str, row: Row) -> String {
        format!("| {label} | {} |\n", Contender::ALL.map(|contender| self.format_cell(row, contender)).join(" | "))
    }

    fn format_cell(&self, row: Row, contender: Contender) -> String {
        let cell = self.cell(row, contender);
        let ratio = self.ratio(row, contender);
        let mut text = match cell.median() {
            value if value.is_nan() => return "**missing**".to_owned(),
            f64::INFINITY => return "**failed**".to_owned(),
            value => format!("{} {}", format_rounded(value, 3), row.unit()),
        };
        if contender != Contender::Etcd && ratio.is_finite() {
            text += &format!(" ({})", format_rounded(ratio, 2));
        }
        match cell.0.values().flatten().filter(|value| value.is_infinite()).count() {
            0 => text,
            count => format!("{text}, **{count} failed**"),
        }
    }

    /// Returns the ratio of the contender's median to etcd's. It is NaN if etcd has no finite median, so that a failure
    /// of etcd does not make Ios look fast.
    fn ratio(&self, row: Row, contender: Contender) -> f64 {
        let etcd = self.cell(row, Contender::Etcd).median();
        if etcd.is_finite() { self.cell(row, contender).median() / etcd } else { f64::NAN }
    }

    fn cell(&self, row: Row, contender: Contender) -> &Cell {
        &self.rows[&row][contender as usize]
    }
}

fn markdown_list(items: Vec<String>) -> String {
    if items.is_empty() { "None.\n".to_owned() } else { format!("- {}\n", items.join("\n- ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::everyday::matrix::{Condition, Security};

    fn row(round_trip_ms: u64, operation: Operation) -> Row {
        Row::Latency(Condition { round_trip_ms, security: Security::Plain, rate: 10, role: Role::Leader }, operation)
    }

    /// Builds results in which Ios has the given values, and etcd takes 1 ms in every round.
    fn results(rows: &[(Row, [f64; 5])]) -> Results {
        let mut results = Results::default();
        for (row, values) in rows {
            for (round, value) in (1..).zip(values) {
                PROTOCOLS.into_iter().for_each(|protocol| results.record(*row, protocol, round, *value));
                results.record(*row, Contender::Etcd, round, 1.0);
            }
        }
        results
    }

    #[test]
    fn etcd_wins_only_by_a_clear_and_steady_margin() {
        let wins = |values| !results(&[(Row::Start, values)]).losses().is_empty();
        assert!(wins([1.1, 1.1, 0.5, 1.1, 1.1]));
        assert!(!wins([1.04; 5]) && !wins([2.0, 2.0, 2.0, 0.9, 0.9]));
    }

    #[test]
    fn mean_covers_loopback_without_refresh() {
        let results = results(&[
            (row(0, Operation::Put), [0.125; 5]),
            (row(0, Operation::Read), [2.0; 5]),
            (row(0, Operation::Refresh), [9.0; 5]),
            (row(30, Operation::Put), [9.0; 5]),
        ]);
        assert!(results.markdown("etcd").contains("but refresh: geometric mean | 0.50 | 0.50 | 1 |"));
    }

    #[test]
    fn failed_and_missing_operations_show() {
        let mut results = results(&[(row(0, Operation::Put), [0.5; 5])]);
        results.record_time(row(0, Operation::Put), Contender::Ios, 1, Err("refused".into()));
        results.expect(row(0, Operation::Read));
        let text = results.markdown("etcd");
        for part in ["0.500 ms (0.50), **1 failed**", "first: refused", "read | **missing**", "mean | NaN"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert_eq!(results.problems().len(), 2);
    }
}
