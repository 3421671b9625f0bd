//! Prints measurements as tables or as JSON.

use super::{background::BackgroundResult, cpu::ServerProcesses, load::Plan, measurement::Measurement};
use crate::{
    exit::CommandError,
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
};
use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// The percentiles to print, each with its label.
const QUANTILES: [(&str, f64); 5] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)];

/// A histogram for durations from 100 ns to one minute, with a precision of 0.1 %.
pub fn new_latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 60_000_000_000, 3).expect("the bounds are valid")
}

/// Prints one row per histogram.
pub fn print_latencies(global: &Global, rows: &[(&str, &Histogram<u64>)]) -> Result<(), CommandError> {
    if global.output == Some(Format::Json) {
        return print_line(Value::from_iter(rows.iter().map(|(name, times)| latency_json(name, times))));
    }
    print_bytes(latency_table(rows).as_bytes())
}

/// Prints the result of `ios bench run`.
pub fn print_run(
    global: &Global,
    plan: &Plan,
    servers: &ServerProcesses,
    measurement: &Measurement,
    background: Option<&BackgroundResult>,
) -> Result<(), CommandError> {
    if global.output == Some(Format::Json) {
        let mut run = run_json(plan, servers, measurement);
        if let Some(BackgroundResult { watches, leases, event_latency, missing_events }) = background {
            run["beside"] = json!({
                "watches": watches,
                "leases": leases,
                "events_missing": missing_events,
                "events_after_answer": latency_json("event", event_latency),
            });
        }
        return print_line(run);
    }
    let mut rows = vec![("put", &measurement.put_latencies), ("get", &measurement.get_latencies)];
    rows.extend(background.map(|background| ("from put response to watch event", &background.event_latency)));
    rows.retain(|(_, times)| !times.is_empty());
    let mut text = latency_table(&rows);
    let mut add_line = |sentence: String| {
        text.push_str(&sentence);
        text.push('\n');
    };
    add_line(format!(
        "{:.0} requests per second, {:.0} kbit/s of keys and values, in {:.3} s",
        measurement.requests_per_second(),
        measurement.kbps(),
        measurement.window.0 as f64 / 1e9
    ));
    let not_done = &measurement.not_done;
    let unknown = &measurement.unknown;
    add_line(format!("done {}, not done {}, unknown {}", measurement.done_count(), not_done.count, unknown.count));
    for (outcome, failures) in [("not done", not_done), ("unknown", unknown)] {
        if let Some(reason) = &failures.last_reason {
            add_line(format!("latest reason for \"{outcome}\": {reason}"));
        }
    }
    if measurement.retried_requests > 0 {
        add_line(format!("sent more than once: {}", measurement.retried_requests));
    }
    if measurement.unsent_requests > 0 {
        add_line(format!(
            "{} requests were due but never sent, because all {} clients were busy; use more --clients",
            measurement.unsent_requests, measurement.clients
        ));
    }
    if let Some(BackgroundResult { watches, leases, missing_events, .. }) = background {
        add_line(format!(
            "background load: {watches} watches and {leases} leases; events that did not arrive: {missing_events}"
        ));
    }
    add_line(format!("CPU time per request: {}", describe_cpu_time(servers, measurement)));
    print_bytes(text.as_bytes())
}

/// Prints the result of `ios bench sweep`: one row per run.
pub fn print_sweep(
    global: &Global,
    servers: &ServerProcesses,
    runs: &[(Plan, Measurement)],
) -> Result<(), CommandError> {
    if global.output == Some(Format::Json) {
        return print_line(Value::from_iter(
            runs.iter().map(|(plan, measurement)| run_json(plan, servers, measurement)),
        ));
    }
    let mut heading = vec!["CLIENTS", "DONE/s", "kbit/s"];
    let quantile_headings = QUANTILES.map(|(name, _)| format!("{name} us"));
    heading.extend(quantile_headings.iter().map(String::as_str));
    heading.extend(["NOT DONE", "UNKNOWN", "SERVERS us", "CLIENT us"]);
    let rows: Vec<Vec<String>> = runs.iter().map(|(_, measurement)| sweep_row(measurement)).collect();
    print_bytes(format_table(&heading, &rows).as_bytes())
}

fn sweep_row(measurement: &Measurement) -> Vec<String> {
    let all = measurement.all_latencies();
    let (client_us, servers_us) = measurement.cpu_us_per_request();
    let mut row = vec![measurement.clients.to_string()];
    row.extend([measurement.requests_per_second(), measurement.kbps()].map(|number| format!("{number:.0}")));
    row.extend(QUANTILES.map(|(_, quantile)| (all.value_at_quantile(quantile) / 1000).to_string()));
    row.extend([measurement.not_done.count, measurement.unknown.count].map(|count| count.to_string()));
    row.push(servers_us.map_or_else(|| "not known".to_owned(), |us| format!("{us:.1}")));
    row.push(format!("{client_us:.1}"));
    row
}

/// The CPU time per request. The servers' time is known only if they run on this machine.
fn describe_cpu_time(servers: &ServerProcesses, measurement: &Measurement) -> String {
    let (client_us, servers_us) = measurement.cpu_us_per_request();
    let ServerProcesses { found_members, member_count: members, .. } = servers;
    let describe = |us| format!("{us:.1} us ({found_members} of {members} members are on this machine)");
    let servers_text = servers_us.map_or("not known".to_owned(), describe);
    format!("servers {servers_text}, load generator {client_us:.1} us")
}

/// A table of percentiles in microseconds, one row per histogram.
fn latency_table(rows: &[(&str, &Histogram<u64>)]) -> String {
    let mut heading = vec!["TIMES IN us", "COUNT"];
    heading.extend(QUANTILES.map(|(name, _)| name));
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|(name, times)| {
            let mut row = vec![(*name).to_owned(), times.len().to_string()];
            row.extend(QUANTILES.map(|(_, quantile)| (times.value_at_quantile(quantile) / 1000).to_string()));
            row
        })
        .collect();
    format_table(&heading, &rows)
}

/// The count, the mean and the percentiles of one histogram. Times are in nanoseconds.
fn latency_json(name: &str, times: &Histogram<u64>) -> Value {
    let mut row = json!({"name": name, "count": times.len(), "mean_ns": times.mean() as u64});
    for (label, quantile) in QUANTILES {
        row[format!("{label}_ns")] = times.value_at_quantile(quantile).into();
    }
    row
}

fn run_json(plan: &Plan, servers: &ServerProcesses, measurement: &Measurement) -> Value {
    let (sessions, connections) = plan.session_and_connection_counts();
    let (client_us, servers_us) = measurement.cpu_us_per_request();
    let servers_found = json!({"found": servers.found_members, "members": servers.member_count});
    json!({
        "clients": measurement.clients,
        "sessions": sessions,
        "connections": connections,
        "reads_percent": plan.workload.reads,
        "rate": plan.rate,
        "window_ns": measurement.window.0,
        "done": measurement.done_count(),
        "not_done": measurement.not_done.count,
        "not_done_last": measurement.not_done.last_reason,
        "unknown": measurement.unknown.count,
        "unknown_last": measurement.unknown.last_reason,
        "sent_again": measurement.retried_requests,
        "behind": measurement.unsent_requests,
        "done_in_window": measurement.done_in_window,
        "per_second": measurement.requests_per_second(),
        "kbps": measurement.kbps(),
        "latency": [latency_json("put", &measurement.put_latencies), latency_json("get", &measurement.get_latencies)],
        "client_us_per_request": client_us,
        "servers_us_per_request": servers_us,
        "servers_found": servers_found,
    })
}
