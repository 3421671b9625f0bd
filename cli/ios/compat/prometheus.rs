//! Checks a real member's metrics and the alert rules with Prometheus's own tools.

use crate::{
    etcd_import::Etcd,
    fixture::{
        Cluster, Process, assert_success,
        http::{NOT_COUNTERS_IN_ETCD, complete_metrics, exchange, get, send_request},
        pages::alert_name,
        unique_loopback_address,
    },
    tools::tool,
};
use serde_json::json;
use std::{
    fs::{self, File},
    net::SocketAddr,
    path::Path,
};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/alerts.yml");

/// A running Prometheus that scrapes once per second. The process is killed when this value is dropped.
pub struct Prometheus {
    address: SocketAddr,
    _process: Process,
}

impl Prometheus {
    /// `jobs` is the YAML list for `scrape_configs`.
    pub fn start(directory: &Path, jobs: &str) -> Self {
        let config = format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{jobs}");
        fs::write(directory.join("prometheus.yml"), config).unwrap();
        let address = SocketAddr::from((unique_loopback_address(), 9090));
        let mut command = tool("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=error"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(directory);
        Self { address, _process: Process::start(&mut command) }
    }

    /// Returns the query result as JSON, or an error text while Prometheus is still starting.
    pub fn query(&self, expression: &str) -> String {
        get(self.address, &format!("/api/v1/query?query={expression}")).1
    }
}

/// Converts the samples on a metrics page into constant time series for the member `instance`.
fn constant_series(instance: u8, page: &str) -> Vec<(String, String)> {
    let samples = page.lines().filter(|line| line.starts_with("ios_") && !line.contains("_bucket"));
    samples.map(|line| line.rsplit_once(' ').unwrap()).map(|(name, value)| series(instance, name, value)).collect()
}

/// A time series of the member `instance` for `promtool`. `values` is a constant, or uses promtool's notation
/// `a+bxN`: start at `a`, then add `b`, `N` times.
fn series(instance: u8, name: &str, values: &str) -> (String, String) {
    let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
    let values = if values.contains('x') { values.to_owned() } else { format!("{values}+0x70") };
    (format!("{name}{{job=\"ios\",instance=\"n{instance}\",{labels}"), values)
}

/// Asserts that after 65 minutes `alert` is firing if and only if `fires` is true. Each time series has one sample per
/// minute.
fn assert_alert(alert: &str, series: &[(String, String)], fires: bool) {
    let input: Vec<_> = series.iter().map(|(series, values)| json!({"series": series, "values": values})).collect();
    let expression = format!("group(ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}})");
    let samples = if fires { json!([{"labels": "{}", "value": 1}]) } else { json!([]) };
    let test = json!({"expr": expression, "eval_time": "65m", "exp_samples": samples});
    let tests = json!([{"interval": "1m", "input_series": input, "promql_expr_test": [test]}]);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [RULES], "tests": tests}).to_string()).unwrap();
    assert_success(&tool("promtool").args(["test", "rules"]).arg(file.path()).output().unwrap());
}

#[test]
fn alerts_fire_when_members_differ() {
    for (alert, metric, normal, abnormal) in [
        ("IosOtherCluster", "ios_cluster_info{cluster_id=\"a\"}", "1", ("ios_cluster_info{cluster_id=\"b\"}", "1")),
        ("IosVersionsDiffer", "ios_build_info{version=\"1\"}", "1", ("ios_build_info{version=\"2\"}", "1")),
        ("IosAddressesDiffer", "ios_addresses_checksum", "7", ("ios_addresses_checksum", "8")),
        ("IosStateDiffers", "ios_state_mismatches_total", "0", ("ios_state_mismatches_total", "0+0x60 1+0x10")),
        ("IosStaleView", "ios_view", "7", ("ios_view", "6")),
        ("IosBehind", "ios_applied_index", "9000", ("ios_applied_index", "1")),
        ("IosClockOff", "ios_time_seconds", "0+60x70", ("ios_time_seconds", "2+60x70")),
        ("IosMemberDown", "up", "1", ("up", "0")),
    ] {
        let with_second_member = |(name, values)| {
            let common = [("ios_has_leader", "1"), ("ios_members", "2"), ("ios_commit_index", "9000")];
            let common = common.into_iter().map(|(name, value)| series(1, name, value));
            common.chain([series(0, metric, normal), series(1, name, values)]).collect::<Vec<_>>()
        };
        assert_alert(alert, &with_second_member((metric, normal)), false);
        assert_alert(alert, &with_second_member(abnormal), true);
    }
    for (failures, members, fires) in [("0", "3", true), ("1", "3", false), ("0", "1", false)] {
        let metrics = [("ios_failures_survived", failures), ("ios_members", members), ("etcd_server_is_leader", "1")];
        assert_alert("IosNoFailureSurvived", &metrics.map(|(name, value)| series(0, name, value)), fires);
    }
    for (id, fires) in [("0", true), ("1", false)] {
        assert_alert("IosOtherMember", &[series(0, "ios_member_id", "0"), series(1, "ios_member_id", id)], fires);
    }
}

#[test]
fn the_old_view_of_a_learner_raises_no_alert() {
    for (learner, fires) in [("0", true), ("1", false)] {
        let behind = [("ios_view", "6"), ("ios_has_leader", "1"), ("ios_condition{name=\"learner\"}", learner)];
        let mut members = behind.map(|(name, value)| series(1, name, value)).to_vec();
        members.push(series(0, "ios_view", "7"));
        assert_alert("IosStaleView", &members, fires);
    }
}

fn metrics_of_a_member() -> String {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    get(cluster.http_address(0), "/metrics").1
}

/// This test sets each condition's metric by hand. `cli/ios/tests/program/conditions` tests that members set the
/// metric.
#[test]
fn each_alert_fires_only_while_its_condition_holds() {
    let page = metrics_of_a_member();
    for condition in iosdb_core::diagnosis::conditions::ALL {
        let metric = format!("ios_condition{{name=\"{}\"}} ", condition.name);
        let sample = page.lines().find(|line| line.starts_with(&metric)).expect(&metric);
        for value in [0, 1] {
            let page = page.replace(sample, &format!("{metric}{value}"));
            assert_alert(&alert_name(condition.name), &constant_series(0, &page), value == 1);
        }
    }
}

#[test]
fn promtool_accepts_metrics_and_rules() {
    let page = tempfile::NamedTempFile::new().unwrap();
    // `promtool` allows the suffix `_total` only for counters.
    let rename = |text: String, name: &&str| text.replace(name, name.trim_end_matches("_total"));
    fs::write(&page, NOT_COUNTERS_IN_ETCD.iter().fold(complete_metrics(), rename)).unwrap();
    let output = tool("promtool").args(["check", "metrics"]).stdin(File::open(&page).unwrap()).output().unwrap();
    assert_success(&output);
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_success(&tool("promtool").args(["check", "rules", RULES]).output().unwrap());
}

/// The metrics that cannot be compared with a new etcd 3.5: they are newer, or their labels depend on ids or on past
/// events. Each has the names of its labels, as etcd 3.7.1 shows them.
const RECORDED_FROM_ETCD: [(&str, &[&str]); 11] = [
    ("etcd_debugging_server_alarms", &["alarm_type", "server_id"]),
    ("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", &[]),
    ("etcd_debugging_server_watch_send_loop_progress_duration_seconds", &[]),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", &[]),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", &[]),
    ("etcd_network_known_peers", &["Local", "Remote"]),
    ("etcd_server_apply_duration_seconds", &["op", "success", "version"]),
    ("etcd_server_healthchecks_total", &["name", "status", "type"]),
    ("etcd_server_learner_promote_failures", &["Reason"]),
    ("etcd_server_range_duration_seconds", &["success"]),
    ("etcd_server_request_duration_seconds", &["success", "type"]),
];

/// Whether a series has the name and the labels of a metric in [`RECORDED_FROM_ETCD`].
fn is_recorded(series: &str) -> bool {
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let name = name.trim_end_matches("_sum").trim_end_matches("_count");
    let labels: Vec<&str> = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect();
    RECORDED_FROM_ETCD.contains(&(name, labels.as_slice()))
}

/// Alerts select series by name and labels, so the names and labels must be spelled as in etcd.
#[test]
fn etcd_compatible_series_exist_in_etcd() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    for path in ["kv/put", "lease/keepalive", "lease/revoke", "maintenance/snapshot"] {
        send_request(cluster.etcd_address(0), &format!("POST /v3/{path}"), "", b"{}");
    }
    let etcd = Etcd::start(unique_loopback_address(), cluster.root.path());
    // Use HTTP/1.0 to avoid chunked encoding, which could split a line.
    let [ios_page, etcd_page] = [cluster.etcd_address(0), etcd.address.parse().unwrap()]
        .map(|address| exchange(address, b"GET /metrics HTTP/1.0\r\n\r\n"));
    // Skip incomparable metrics: histogram buckets differ, and by default etcd does not export call durations.
    let is_comparable = |line: &&str| !line.contains("_bucket") && !line.contains("_handling_seconds");
    let samples = ios_page.lines().filter(|line| line.starts_with("etcd_") || line.starts_with("grpc_"));
    let series: Vec<&str> = samples.filter(is_comparable).map(|line| line.rsplit_once(' ').unwrap().0).collect();
    // The values of labels with an id or a version differ.
    let is_known = |series: &str| match series.split_once('=') {
        Some((start, _)) if start.ends_with("_id") || start.ends_with("_version") => {
            etcd_page.contains(&format!("\n{start}="))
        }
        _ => etcd_page.contains(&format!("\n{series} ")),
    };
    let unknown: Vec<_> = series.iter().filter(|series| !is_known(series) && !is_recorded(series)).collect();
    assert!(unknown.is_empty() && series.len() > 20, "{unknown:?} of {series:?}");
}
