//! `ios top`: the busiest clients and prefixes.

use super::{
    cell,
    cluster_query::{ClusterQueryClient, describe_missing, missing_to_json, report_missing},
    format_size, is_json, table, with_bytes_field,
};
use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::{
        output::{format_duration, print_bytes, print_line, redraw, terminal_size},
        signals,
    },
};
use iosdb_core::{Nanos, message::Topic};
use iosdb_gateway::messages::iospb::{TopClient, TopPrefix, TopResponse, Traffic};
use serde_json::{Value, json};

const TRAFFIC_HEADING: [&str; 7] = ["REQ/S", "WRITE/S", "ERR/S", "IN/S", "OUT/S", "MEAN", "MAX"];
/// The number of terminal lines that the live display reserves for its title, headings and other text around the rows.
const RESERVED_LINES: usize = 8;

/// Keeps redrawing the tables if `interval` is set, stdout is a terminal and the format is not JSON. Otherwise prints
/// once.
pub fn run(global: &Global, interval: Option<Nanos>, rows_max: usize) -> Result<Exit, CommandError> {
    let mut client = ClusterQueryClient::new(global)?;
    let top: TopResponse = client.send_request(Topic::Top)?;
    match interval.filter(|_| terminal_size().is_some()) {
        _ if is_json(global) => print_line(to_json(&top, rows_max))?,
        Some(interval) => return keep_redrawing(client, top, interval, rows_max),
        None => print_bytes(format_tables(&top, rows_max).as_bytes())?,
    }
    Ok(report_missing(&top.missing))
}

#[expect(clippy::disallowed_methods, reason = "the command has nothing else to wait for")]
fn keep_redrawing(
    mut client: ClusterQueryClient,
    first: TopResponse,
    interval: Nanos,
    rows_max: usize,
) -> Result<Exit, CommandError> {
    signals::exit_on_stop()?;
    let mut response = Ok(first);
    loop {
        let text = match response {
            Ok(top) => {
                let lines = terminal_size().map_or(usize::MAX, |(lines, _)| lines);
                let rows_per_table = lines.saturating_sub(RESERVED_LINES + top.missing.len()) / 2;
                let missing: String = top.missing.iter().map(|member| describe_missing(member) + "\n").collect();
                format!("{missing}\n{}", format_tables(&top, rows_max.min(rows_per_table.max(1))))
            }
            Err(CommandError { exit: Exit::Unreachable, message, .. }) => message.replace("; ", "\n"),
            Err(error) => return Err(error),
        };
        redraw(&format!("Traffic of all members in the last 5 to 10 seconds. Press Ctrl-C to quit.\n{text}"))?;
        std::thread::sleep(interval.into());
        response = client.send_request(Topic::Top);
    }
}

fn format_tables(TopResponse { clients, prefixes, .. }: &TopResponse, rows_max: usize) -> String {
    let client = |TopClient { user, address, program, traffic, members, operation, key }: &TopClient| {
        let recent = if key.is_empty() { cell(operation) } else { format!("{operation} {}", cell(key)) };
        [&[user, address, program].map(cell)[..], &traffic_cells(*traffic), &[members.join(","), recent]].concat()
    };
    let prefix = |TopPrefix { prefix, traffic }: &TopPrefix| [&[cell(prefix)][..], &traffic_cells(*traffic)].concat();
    let heading = [&["USER", "ADDRESS", "PROGRAM"][..], &TRAFFIC_HEADING, &["AT", "RECENT"]].concat();
    let clients = table(&heading, clients.iter().take(rows_max).map(client), clients.len());
    let heading = [&["PREFIX"][..], &TRAFFIC_HEADING].concat();
    format!("{clients}\n{}", table(&heading, prefixes.iter().take(rows_max).map(prefix), prefixes.len()))
}

/// The cells under [`TRAFFIC_HEADING`]. `traffic` holds rates per minute, but the cells show rates per second.
fn traffic_cells(traffic: Option<Traffic>) -> Vec<String> {
    let traffic = traffic.unwrap_or_default();
    // Rates below 10 per second (600 per minute) get one decimal place, except for zero.
    let rate = |rate| format!("{:.*}", usize::from((1..600).contains(&rate)), per_second(rate));
    let sizes = [traffic.received_bytes, traffic.sent_bytes].map(|bytes| format_size(bytes.div_ceil(60)));
    let latencies =
        [traffic.mean_latency_us, traffic.max_latency_us].map(|us| format_duration(Nanos(us.saturating_mul(1000))));
    [&[traffic.requests, traffic.writes, traffic.errors].map(rate)[..], &sizes, &latencies].concat()
}

/// Converts a rate per minute to a rate per second, rounded to two decimals.
fn per_second(per_minute: u64) -> f64 {
    (per_minute as f64 / 0.6).round() / 100.0
}

fn to_json(top: &TopResponse, rows_max: usize) -> Value {
    let clients = top.clients.iter().take(rows_max).map(|client| {
        let TopClient { user, address, program, traffic, members, operation, key } = client;
        let object =
            json!({"user": user, "address": address, "program": program, "members": members, "operation": operation});
        with_traffic(with_bytes_field(object, "key", key), *traffic)
    });
    let prefix = |entry: &TopPrefix| with_traffic(with_bytes_field(json!({}), "prefix", &entry.prefix), entry.traffic);
    let prefixes = Value::from_iter(top.prefixes.iter().take(rows_max).map(prefix));
    json!({"clients": Value::from_iter(clients), "prefixes": prefixes, "missing": missing_to_json(&top.missing)})
}

fn with_traffic(mut object: Value, traffic: Option<Traffic>) -> Value {
    let traffic = traffic.unwrap_or_default();
    object["requests_per_second"] = per_second(traffic.requests).into();
    object["writes_per_second"] = per_second(traffic.writes).into();
    object["errors_per_second"] = per_second(traffic.errors).into();
    object["received_bytes_per_second"] = per_second(traffic.received_bytes).into();
    object["sent_bytes_per_second"] = per_second(traffic.sent_bytes).into();
    object["mean_latency_us"] = traffic.mean_latency_us.into();
    object["max_latency_us"] = traffic.max_latency_us.into();
    object
}
