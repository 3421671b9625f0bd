//! The alert rules, evaluated by Prometheus' own tool, and their sections in the runbook.

use crate::fixture::{assert_success, is_required};
use serde_json::json;
use std::{fs, path::Path, process::Command};

pub fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

/// `IosDiskFull` for `disk-full`.
pub fn alert_of(name: &str) -> String {
    name.split('-').fold("Ios".to_owned(), |alert, word| alert + &word[..1].to_uppercase() + &word[1..])
}

/// The samples of a page of metrics as series of the member `instance` that stay constant.
pub fn constant_series(instance: u8, page: &str) -> Vec<(String, String)> {
    let samples = page.lines().filter(|line| line.starts_with("ios_") && !line.contains("_bucket"));
    samples.map(|line| line.rsplit_once(' ').unwrap()).map(|(name, value)| series(instance, name, value)).collect()
}

fn series(instance: u8, name: &str, values: &str) -> (String, String) {
    let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
    let values = if values.contains('x') { values.to_owned() } else { format!("{values}+0x70") };
    (format!("{name}{{job=\"ios\",instance=\"n{instance}\",{labels}"), values)
}

/// Checks whether an alert fires after these series, which have one value a minute, went on for over an hour.
pub fn assert_alert(alert: &str, series: &[(String, String)], fires: bool) {
    let input: Vec<_> = series.iter().map(|(series, values)| json!({"series": series, "values": values})).collect();
    let expression = format!("group(ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}})");
    let samples = if fires { json!([{"labels": "{}", "value": 1}]) } else { json!([]) };
    let test = json!({"expr": expression, "eval_time": "65m", "exp_samples": samples});
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/alerts.yml");
    let tests = json!([{"interval": "1m", "input_series": input, "promql_expr_test": [test]}]);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [rules], "tests": tests}).to_string()).unwrap();
    match Command::new("promtool").args(["test", "rules"]).arg(file.path()).output() {
        Ok(output) => assert_success(&output),
        Err(error) => assert!(!is_required("IOS_PROMTOOL_REQUIRED"), "promtool: {error}"),
    }
}

#[test]
fn every_alert_links_to_its_section_of_the_runbook() {
    let (rules, runbook) = (read("deploy/alerts.yml"), read("docs/runbook.md"));
    let sections: Vec<&str> = runbook.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let rules: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert_eq!(rules.len(), sections.len());
    for (rule, name) in rules.into_iter().zip(sections) {
        assert!(rule.starts_with(&format!("{}\n", alert_of(name))), "{name}: {rule}");
        assert!(rule.contains(&format!("runbook: docs/runbook.md#{name}\n")), "{name}: {rule}");
    }
}

#[test]
fn every_condition_has_an_alert() {
    let rules = read("deploy/alerts.yml");
    for condition in iosdb_server::conditions::ALL {
        let (alert, name) = (alert_of(condition.name), condition.name);
        let rule = rules.split("- alert: ").find(|rule| rule.starts_with(&format!("{alert}\n"))).expect(name);
        assert!(rule.contains(&format!("ios_condition{{name=\"{name}\"}} == 1")), "{rule}");
    }
}

#[test]
fn alerts_compare_the_members() {
    for (alert, own, normal, odd) in [
        ("IosOtherCluster", "ios_cluster_info{cluster_id=\"a\"}", "1", ("ios_cluster_info{cluster_id=\"b\"}", "1")),
        ("IosVersionsDiffer", "ios_build_info{version=\"1\"}", "1", ("ios_build_info{version=\"2\"}", "1")),
        ("IosAddressesDiffer", "ios_addresses_checksum", "7", ("ios_addresses_checksum", "8")),
        ("IosStateDiffers", "ios_state_mismatches_total", "0", ("ios_state_mismatches_total", "0+0x60 1+0x10")),
        ("IosStaleView", "ios_view", "7", ("ios_view", "6")),
        ("IosBehind", "ios_applied_index", "9000", ("ios_applied_index", "1")),
        ("IosClockOff", "ios_time_seconds", "0+60x70", ("ios_time_seconds", "2+60x70")),
        ("IosMemberDown", "up", "1", ("up", "0")),
    ] {
        let with = |(name, values)| {
            let rest = [("ios_has_leader", "1"), ("ios_members", "2"), ("ios_commit_index", "9000")];
            let rest = rest.into_iter().map(|(name, value)| series(1, name, value));
            rest.chain([series(0, own, normal), series(1, name, values)]).collect::<Vec<_>>()
        };
        assert_alert(alert, &with((own, normal)), false);
        assert_alert(alert, &with(odd), true);
    }
    for (id, fires) in [("0", true), ("1", false)] {
        assert_alert("IosOtherMember", &[series(0, "ios_member_id", "0"), series(1, "ios_member_id", id)], fires);
    }
}
