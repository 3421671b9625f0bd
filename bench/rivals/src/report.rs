//! The report: a table of medians, and optionally all runs.

use crate::load::{Load, Metrics};
use serde_json::{Value, json};
use std::fs;

/// The result of one run.
pub struct Run {
    pub load: Load,
    /// The round that the run belongs to, counted from 1. A round runs every system once with the same load.
    pub round: u32,
    pub system: String,
    pub metrics: Metrics,
    /// Bytes written to the disk per put, if known.
    pub written_bytes: Option<f64>,
}

/// A column: its heading, its unit, and its value for a run.
type Column = (&'static str, &'static str, fn(&Run) -> f64);

const COLUMNS: [Column; 6] = [
    ("operations/s", "", |run| run.metrics.per_second),
    ("p50", " ms", |run| run.metrics.p50_us / 1000.0),
    ("p99", " ms", |run| run.metrics.p99_us / 1000.0),
    ("servers' CPU time", " us", |run| run.metrics.servers_cpu_us),
    ("written to disk", " B", |run| run.written_bytes.unwrap_or(f64::NAN)),
    ("load generator's time", " us", |run| run.metrics.client_cpu_us),
];

/// A Markdown table with a row for each system and load. The first system is the reference. Each value of another
/// system is followed, in parentheses, by its ratio to the reference.
pub fn table(loads: &[Load], systems: &[&str], runs: &[Run]) -> String {
    let headings = COLUMNS.map(|(heading, ..)| heading).join(" | ");
    let mut text = format!("| load | system | {headings} |\n|{}\n", " --- |".repeat(2 + COLUMNS.len()));
    for load in loads {
        let mut load_label = load.to_string();
        let runs_of =
            |system: &str| runs.iter().filter(|run| run.load == *load && run.system == system).collect::<Vec<_>>();
        let reference = runs_of(systems[0]);
        for system in systems {
            let system_runs = runs_of(system);
            if system_runs.is_empty() {
                continue;
            }
            let cells = COLUMNS.map(|(_, unit, metric)| {
                let values: Vec<f64> =
                    system_runs.iter().map(|run| metric(run)).filter(|value| value.is_finite()).collect();
                if values.is_empty() {
                    return "-".to_owned();
                }
                let value = format!("{}{unit}", format_rounded(median(values), 3));
                // Ratios are computed per round, because within a round both systems ran under the same conditions.
                let round_ratios = system_runs.iter().filter_map(|run| {
                    let other = reference.iter().find(|other| other.round == run.round)?;
                    Some(metric(run) / metric(other))
                });
                let ratios: Vec<f64> = round_ratios.filter(|ratio| ratio.is_finite()).collect();
                if system == &systems[0] || ratios.is_empty() {
                    value
                } else {
                    format!("{value} ({})", format_rounded(median(ratios), 2))
                }
            });
            text.push_str(&format!("| {} | {system} | {} |\n", std::mem::take(&mut load_label), cells.join(" | ")));
        }
    }
    text
}

/// The text below the table, which describes the rounds and the machine.
pub fn legend(rounds: u32, seconds: u64, reference: &str) -> String {
    format!(
        "Medians of {rounds} rounds of {seconds} s each. In brackets: the ratio to \"{reference}\" in the same round. \
         Times and bytes are for one operation. {}",
        describe_machine()
    )
}

pub fn describe_machine() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let names: Vec<&str> = cpuinfo.lines().filter(|line| line.starts_with("model name")).collect();
    let name = names.first().and_then(|line| line.split_once(": ")).map_or("unknown model", |(_, name)| name);
    format!("{} processors ({name}), shared by the servers and the load generator.", names.len())
}

/// All runs as tab-separated text with a heading.
pub fn tsv(runs: &[Run]) -> String {
    let mut text = String::new();
    for run in runs {
        let fields = fields(run);
        let fields = fields.as_object().expect("the value is an object");
        if text.is_empty() {
            text = fields.keys().map(String::as_str).collect::<Vec<_>>().join("\t") + "\n";
        }
        let values = fields.values().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        text.push_str(&(values.collect::<Vec<_>>().join("\t") + "\n"));
    }
    text
}

/// All runs as JSON.
pub fn json(runs: &[Run]) -> String {
    format!("{:#}\n", Value::from_iter(runs.iter().map(fields)))
}

fn fields(run: &Run) -> Value {
    let Metrics { per_second, p50_us, p99_us, servers_cpu_us, client_cpu_us } = run.metrics;
    json!({
        "load": run.load.to_string(),
        "round": run.round,
        "system": run.system,
        "operations_per_second": per_second,
        "p50_us": p50_us,
        "p99_us": p99_us,
        "servers_us_per_operation": servers_cpu_us,
        "bytes_written_per_operation": run.written_bytes,
        "load_generator_us_per_operation": client_cpu_us,
    })
}

/// The median. For an even number of values, it is the mean of the two middle ones.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0
}

/// Formats a number with `digits` significant digits. The integer part is always printed in full, with commas
/// between thousands. At most three decimals are printed.
pub fn format_rounded(number: f64, digits: i32) -> String {
    let integer_digits = if number > 0.0 { number.log10().floor() as i32 + 1 } else { 1 };
    let text = format!("{number:.*}", (digits - integer_digits).clamp(0, 3) as usize);
    let integer_len = text.find('.').unwrap_or(text.len());
    let mut grouped = String::new();
    for (position, digit) in text.char_indices() {
        if position > 0 && position < integer_len && (integer_len - position) % 3 == 0 {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_to_significant_digits() {
        let text = [1_234_567.8, 123.4, 12.34, 1.234, 0.1234, 0.01234, 0.0].map(|number| format_rounded(number, 3));
        assert_eq!(text, ["1,234,568", "123", "12.3", "1.23", "0.123", "0.012", "0.00"]);
    }

    #[test]
    fn ratios_are_computed_within_a_round() {
        let load: Load = "64".parse().unwrap();
        let metrics = |value| Metrics {
            per_second: value,
            p50_us: value,
            p99_us: value,
            servers_cpu_us: value,
            client_cpu_us: value,
        };
        let run = |round, system: &str, value| Run {
            load,
            round,
            system: system.to_owned(),
            metrics: metrics(value),
            written_bytes: None,
        };
        let mut runs = vec![run(1, "a", 100.0), run(2, "a", 1000.0), run(3, "a", 200.0)];
        runs.extend([run(1, "b", 50.0), run(2, "b", 500.0), run(3, "b", 400.0)]);
        let table = table(&[load], &["a", "b", "c"], &runs);
        let rows: Vec<&str> = table.lines().skip(2).collect();
        assert!(rows[0].starts_with("| put, 64 clients | a | 200 | 0.200 ms |"), "{table}");
        assert!(rows[1].starts_with("|  | b | 400 (0.50) |"), "{table}");
        assert_eq!(rows.len(), 2, "c has no runs, so it gets no row");
        assert_eq!(tsv(&runs).lines().count(), 7);
        assert_eq!(serde_json::from_str::<Value>(&json(&runs)).unwrap()[3]["system"], "b");
    }
}
