//! The part of `sim covers` that checks that the oracles of progress do not excuse too much.

use crate::report::Summary;
use iosdb_sim::internals::{Profile, coverage::CoveragePoint, oracles::Exemption};

/// The least share of the seeds of the profile `protocol` in which the rule for elections is armed.
const ARMED_PERCENT_MIN: f64 = 70.0;

/// Returns a table, and whether every exemption stays within its cap. Only the profiles `protocol` and `service` count,
/// because most others are built around one of the exemptions. Of several reports of one profile, the largest counts.
pub fn table(reports: &[Summary]) -> (String, bool) {
    let [protocol, service] = [Profile::Protocol, Profile::Service].map(|profile| {
        let of_profile = reports.iter().filter(|report| report.profile.as_deref() == Some(profile.name()));
        of_profile.max_by_key(|report| report.clusters)
    });
    let mut text = format!("{:<18}{:>10}{:>10}{:>7}\n", "excused time", "protocol", "service", "cap");
    let mut is_within_caps = true;
    for exemption in Exemption::ALL {
        let shares = [protocol, service].map(|report| report.map(|report| report.excused_percent(*exemption)));
        let cap = exemption.cap_percent();
        let is_too_frequent = shares.iter().flatten().any(|share| *share > cap.into());
        is_within_caps &= !is_too_frequent;
        let verdict = if is_too_frequent { "TOO FREQUENT. " } else { "" };
        let [protocol, service] = shares.map(|share| share.map_or("no report".into(), |share| format!("{share:.1} %")));
        let name = exemption.name();
        text += &format!("{name:<18}{protocol:>10}{service:>10}{cap:>5} %  {verdict}{}\n", exemption.about());
    }
    let Some(protocol) = protocol else { return (text, is_within_caps) };
    let armed_runs = protocol.marks.get(CoveragePoint::ElectionRuleArmed.name()).copied().unwrap_or(0);
    let armed = 100.0 * armed_runs as f64 / protocol.clusters.max(1) as f64;
    let verdict = if armed < ARMED_PERCENT_MIN { "  TOO RARE" } else { "" };
    text += &format!("the rule for elections is armed in {armed:.1} % of the seeds of protocol{verdict}\n");
    (text, is_within_caps && armed >= ARMED_PERCENT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(armed_runs: u64, bootstrap_ms: u64) -> Summary {
        Summary {
            profile: Some("protocol".into()),
            clusters: 100,
            marks: [("election_rule_armed".into(), armed_runs)].into(),
            counters: [("observed_ms".into(), 1000), ("excused_ms_bootstrap".into(), bootstrap_ms)].into(),
            ..Summary::default()
        }
    }

    #[test]
    fn a_frequent_exemption_or_a_rarely_armed_rule_fails() {
        assert!(table(&[report(90, 10)]).1);
        for (report, problem) in [(report(90, 900), "TOO FREQUENT"), (report(20, 10), "TOO RARE")] {
            let (text, has_passed) = table(&[report]);
            assert!(!has_passed && text.contains(problem), "{text}");
        }
    }

    #[test]
    fn a_small_report_does_not_hide_a_large_one() {
        let (text, has_passed) = table(&[Summary { clusters: 1, ..report(1, 10) }, report(20, 10)]);
        assert!(!has_passed && text.contains("no report"), "{text}");
    }
}
