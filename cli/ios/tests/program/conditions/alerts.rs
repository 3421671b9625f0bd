//! A condition is a problem that a member reports in the metric `ios_condition`. These tests check that every condition
//! has a Prometheus alert, and that every alert has a section in the runbook. `cli/ios/compat/prometheus.rs` evaluates
//! the alerts.

use crate::fixture::pages::{alert_name, read_repository_file};

#[test]
fn every_alert_links_to_its_section_of_the_runbook() {
    let rules = read_repository_file("deploy/alerts.yml");
    let runbook = read_repository_file("docs/operations/runbook.md");
    let sections: Vec<&str> = runbook.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let rules: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert_eq!(rules.len(), sections.len());
    for (rule, name) in rules.into_iter().zip(sections) {
        assert!(rule.starts_with(&format!("{}\n", alert_name(name))), "{name}: {rule}");
        assert!(rule.contains(&format!("runbook: docs/operations/runbook.md#{name}\n")), "{name}: {rule}");
    }
}

#[test]
fn every_condition_has_an_alert() {
    let rules = read_repository_file("deploy/alerts.yml");
    for condition in iosdb_core::diagnosis::conditions::ALL {
        let alert = alert_name(condition.name);
        let name = condition.name;
        let rule = rules.split("- alert: ").find(|rule| rule.starts_with(&format!("{alert}\n"))).expect(name);
        assert!(rule.contains(&format!("ios_condition{{name=\"{name}\"}} == 1")), "{rule}");
    }
}
