//! Tests the format and the values of `/metrics` on a real member. Also checks the metric names that the alerts, the
//! dashboard and the manual use.

use crate::{
    fixture::http::{NOT_COUNTERS_IN_ETCD, complete_metrics, get},
    http::start_one_member,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Whether a name is valid in Prometheus.
fn is_valid_name(name: &str) -> bool {
    let mut letters = name.chars();
    let starts_with_letter = letters.next().is_some_and(|letter| letter.is_ascii_lowercase());
    starts_with_letter && letters.all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_')
}

/// Validates a sample line and splits it into name, labels and value.
pub fn parse_sample(line: &str) -> (&str, &str, f64) {
    let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("not a sample: {line}"));
    let value = value.parse().unwrap_or_else(|_| panic!("the value is not a number: {line}"));
    let Some((name, labels)) = series.split_once('{') else { return (series, "", value) };
    let labels = labels.strip_suffix('}').unwrap_or_else(|| panic!("the labels lack a closing brace: {line}"));
    for label in labels.split(',') {
        let (label_name, text) = label.split_once('=').unwrap_or_else(|| panic!("malformed label: {line}"));
        let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).expect("a quoted value");
        // Lowercase first, because etcd's labels `To` and `From` are capitalized.
        assert!(is_valid_name(&label_name.to_ascii_lowercase()) && !text.contains(['"', '\\']), "{line}");
    }
    (name, labels, value)
}

/// The type and the samples of each metric family, by name. The key of a sample is its name suffix (such as `_count`)
/// followed by its labels.
type Families = BTreeMap<String, (String, BTreeMap<String, f64>)>;

/// Parses the text of `/metrics`, and checks the format of every line.
fn parse_metrics(page: &str) -> Families {
    let mut families = Families::new();
    let mut current = String::new();
    assert!(page.ends_with('\n'));
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, text) = help.split_once(' ').unwrap();
            let has_known_prefix =
                ["ios_", "process_", "etcd_", "grpc_", "os_fd_"].iter().any(|prefix| name.starts_with(prefix));
            assert!(is_valid_name(name) && has_known_prefix && text.ends_with('.'), "{line}");
            let kind = lines.next().unwrap().strip_prefix(&format!("# TYPE {name} ")).expect("TYPE follows HELP");
            assert!(["gauge", "counter", "histogram"].contains(&kind), "{line}: {kind}");
            assert_eq!(
                kind == "counter",
                name.ends_with("_total") && !NOT_COUNTERS_IN_ETCD.contains(&name),
                "{name} is a {kind}"
            );
            current = name.to_owned();
            let previous = families.insert(current.clone(), (kind.to_owned(), BTreeMap::new()));
            assert!(previous.is_none(), "{name} appears twice");
            continue;
        }
        let (name, labels, value) = parse_sample(line);
        let (kind, samples) = families.get_mut(&current).expect("a family header precedes its samples");
        let suffix =
            name.strip_prefix(&current).unwrap_or_else(|| panic!("{line} appears among the samples of {current}"));
        let is_valid_suffix =
            if kind == "histogram" { ["_bucket", "_sum", "_count"].contains(&suffix) } else { suffix.is_empty() };
        assert!(is_valid_suffix, "{line}");
        assert!(samples.insert(format!("{suffix}{labels}"), value).is_none(), "{line} appears twice");
    }
    families
}

#[test]
fn metrics_are_well_formed_and_change_with_load() {
    let (cluster, address) = start_one_member();
    let (code, page) = get(address, "/metrics");
    assert_eq!(code, 200);
    let before = parse_metrics(&page);
    for (name, (kind, samples)) in &before {
        // Some etcd-compatible metrics have no samples until there is a peer or a gRPC call.
        // `manual_lists_all_metrics` checks those metrics.
        let is_etcd_metric = name.starts_with("etcd_") || name.starts_with("grpc_");
        assert!(!samples.is_empty() || kind == "counter" || is_etcd_metric, "{name} has no samples");
    }
    // Sends requests over HTTP and over the native protocol.
    for value in 0..5 {
        assert_eq!(get(address, &format!("/request/update/A/{value}")).0, 200);
    }
    assert_eq!(cluster.ios(&["put", "A", "6"]), "OK\n");
    assert_eq!(cluster.ios(&["get", "A"]), "6\n");
    let after = parse_metrics(&get(address, "/metrics").1);
    let increase = |name: &str, sample_key: &str| {
        let value = |families: &Families| families[name].1.get(sample_key).copied().unwrap_or_default();
        value(&after) - value(&before)
    };
    assert_eq!(increase("ios_revision", ""), 6.0);
    assert!(increase("ios_commit_index", "") >= 6.0);
    assert!(increase("ios_events_total", "event=\"executed\"") >= 6.0);
    assert!(increase("ios_disk_sync_duration_seconds", "_count") >= 5.0);
    assert_eq!(after["ios_role"].1["role=\"leader\""], 1.0);
    assert_eq!(after["ios_role"].1["role=\"follower\""], 0.0);
    assert_eq!(after["ios_http_responses_total"].1["code=\"200\""], 6.0);
    // The gateway reads the cluster's revision once after the start, which may happen after the first scrape.
    for (kind, expected) in [("write", 6.0..=6.0), ("read", 1.0..=2.0)] {
        let count = increase("ios_request_duration_seconds", &format!("_countkind=\"{kind}\""));
        assert!(expected.contains(&count), "{count} requests of the kind {kind}");
        assert_eq!(
            increase("ios_request_duration_seconds", &format!("_bucketkind=\"{kind}\",le=\"+Inf\"")),
            count,
            "{kind}"
        );
        assert!(increase("ios_request_duration_seconds", &format!("_sumkind=\"{kind}\"")) > 0.0, "{kind}");
    }
    for name in
        ["ios_disk_free_bytes", "process_resident_memory_bytes", "process_open_fds", "process_start_time_seconds"]
    {
        assert!(after[name].1[""] > 0.0, "{name}");
    }
}

/// The manual is `docs/operations/monitoring.md`. `UPDATE_EXPECT=1` rewrites the table at its end.
#[test]
fn manual_lists_all_metrics() {
    const HEADER: &str = "| metric | type | meaning |\n| --- | --- | --- |\n";
    let page = complete_metrics();
    let row = |(name, (kind, samples)): (String, (String, BTreeMap<String, f64>))| {
        let help = page.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} "))).unwrap();
        let series = samples.keys().next().unwrap_or_else(|| panic!("{name} has no samples"));
        let labels = series.trim_start_matches("_bucket").split(',').filter_map(|label| label.split_once('='));
        let labels: Vec<_> =
            labels.filter(|(label, _)| *label != "le").map(|(label, _)| format!("`{label}`")).collect();
        let separator = if labels.is_empty() { "" } else { " by " };
        format!("| `{name}` | {kind}{separator}{} | {help} |\n", labels.join(", "))
    };
    let rows: String = parse_metrics(&page).into_iter().map(row).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/monitoring.md");
    let manual = fs::read_to_string(&path).unwrap();
    let (prose, _) = manual.split_once(HEADER).expect("the manual has the table");
    expect_test::expect_file![path].assert_eq(&format!("{prose}{HEADER}{rows}"));
}

/// The metric names that occur in `text`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("ios_") || word.starts_with("process_")).collect()
}

#[test]
fn alerts_and_dashboard_use_metrics_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let page = complete_metrics();
    let families = parse_metrics(&page);
    let exists = |name: &str| {
        let is_histogram_series = |suffix: &str| {
            name.strip_suffix(suffix)
                .and_then(|family| families.get(family))
                .is_some_and(|(kind, _)| kind == "histogram")
        };
        families.get(name).is_some_and(|(kind, _)| kind != "histogram")
            || ["_bucket", "_sum", "_count"].iter().any(|suffix| is_histogram_series(suffix))
    };
    for (path, min_used) in [("deploy/alerts.yml", 10), ("deploy/dashboard.json", 10)] {
        let text = read(path);
        let used = metric_names(&text);
        let unknown: Vec<_> = used.iter().filter(|name| !exists(name)).collect();
        assert!(unknown.is_empty() && used.len() >= min_used, "{path}: {unknown:?} of {used:?}");
    }
    serde_json::from_str::<serde_json::Value>(&read("deploy/dashboard.json")).unwrap();
}
