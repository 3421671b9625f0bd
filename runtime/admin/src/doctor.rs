//! The logic of `ios doctor`: collects the problems and warnings of a whole cluster, each with its next step.

use crate::{
    Cluster,
    diagnosis::{Diagnostic, LastResort, format_duration, merge_cluster_wide},
    health::{ClusterHealth, TestCommitError},
    members::{PolledMember, from_overview, leader, observations, query_skipped_endpoints, statuses},
};
use iosdb_config::{ClusterFile, ConfigError};
use iosdb_core::{
    Nanos,
    diagnosis::{
        BlindSpot, ClusterSurvival, MEMBER_DOWN, Observations, describe_missing_leader, diagnose_cluster,
        diagnose_status,
    },
};
use iosdb_server::overview::{DoctorReport, Overview};
use serde_json::{Value, json};

/// Polls the members, makes a test commit, and returns the results with their diagnostics.
pub fn check(cluster: &Cluster) -> Result<(ClusterHealth, Vec<Diagnostic>), ConfigError> {
    let mut health = ClusterHealth::check(cluster)?;
    let silent_endpoints = query_skipped_endpoints(cluster, &mut health.members);
    let commit_error = health.test_commit_latency.as_ref().err().map(ToString::to_string);
    let mut diagnostics =
        all_diagnostics(&observations_with_config(cluster, &health.members), &health.members, commit_error);
    diagnostics.extend(unchecked_endpoints(&silent_endpoints));
    Ok((health, diagnostics))
}

fn observations_with_config<'a>(cluster: &Cluster, members: &'a [PolledMember]) -> Observations<'a> {
    let file = cluster.config.as_deref().and_then(|path| ClusterFile::load(path).ok());
    Observations { configured: file.map(|file| file.configuration), ..observations(members) }
}

/// A warning about given endpoints that do not respond, and that belong to no member in the report.
fn unchecked_endpoints(unchecked: &[String]) -> Option<Diagnostic> {
    if unchecked.is_empty() {
        return None;
    }
    let description =
        format!("these endpoints were not checked, because no member responded there: {}", unchecked.join(", "));
    let hint = "if a member should run at such an address, read its log, and check that `ios member ls` lists it. \
        Otherwise remove the address from --endpoints";
    Some(Diagnostic::new(MEMBER_DOWN, None, description, hint.into()).into_warning())
}

/// The diagnostics of `ios status`: those of the members, preceded by that of a permanently lost quorum.
pub fn status_diagnostics(cluster: &Cluster, members: &[PolledMember]) -> Vec<Diagnostic> {
    diagnose_status(&observations_with_config(cluster, members))
        .into_iter()
        .map(|problem| Diagnostic::of(problem, members))
        .collect()
}

/// What a member shows in its web console. Unlike `ios doctor`, this function makes no test commit, because viewing a
/// web page must not write to the cluster.
pub fn console_diagnostics(overview: &Overview) -> DoctorReport {
    let members = from_overview(overview);
    let observations = Observations { observer: Some(overview.own.status.node), ..observations(&members) };
    let commit_error = (!observations.has_leader()).then(|| describe_missing_leader(&observations));
    let diagnostics = all_diagnostics(&observations, &members, commit_error);
    // A member that only the others can reach is not in the observations, and must not count as a failure.
    let is_complete = overview.members.keys().all(|node| members.iter().any(|member| member.node == Some(*node)));
    let survival = ClusterSurvival::of(&observations).filter(|_| is_complete);
    let mut notes = Vec::new();
    if let Some(survival) = survival.filter(|survival| !survival.down.is_empty() && survival.commits()) {
        notes.extend(survival.leader.map(|leader| format!("{leader} leads, and writes are still committed")));
        notes.extend(survival.notes());
    }
    DoctorReport { diagnostics: diagnostics.iter().map(|diagnostic| to_json(diagnostic, &members)).collect(), notes }
}

fn all_diagnostics(
    observations: &Observations<'_>,
    members: &[PolledMember],
    commit_error: Option<String>,
) -> Vec<Diagnostic> {
    merge_cluster_wide(
        diagnose_cluster(observations, commit_error).into_iter().map(|problem| Diagnostic::of(problem, members)),
    )
}

/// The last line of `ios doctor`: the number of problems, and whether the cluster commits writes.
pub fn summary(
    diagnostics: &[Diagnostic],
    members: &[PolledMember],
    commit_latency: &Result<Nanos, TestCommitError>,
) -> String {
    let cluster_state = match (leader(members), commit_latency) {
        (Some(leader), Ok(latency)) => {
            format!("{} leads, and a commit took {}", leader.name(), format_duration(*latency))
        }
        _ if statuses(members).next().is_none() => "no member responds".to_owned(),
        (None, _) if matches!(observations(members).blind_spot(), Some(BlindSpot::Members(_))) => {
            "no leader can be reached from here".to_owned()
        }
        _ => "new writes cannot be committed".to_owned(),
    };
    let problem_summary = match diagnostics.len() {
        0 => "no problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        count => format!("{count} problems found"),
    };
    let checked = match members.len() {
        1 => "1 member checked".to_owned(),
        count => format!("{count} members checked"),
    };
    format!("{problem_summary}; {checked}; {cluster_state}")
}

pub fn to_json(diagnostic: &Diagnostic, members: &[PolledMember]) -> Value {
    let member = diagnostic.member.map(|position| &members[position]);
    json!({
        "name": diagnostic.name,
        "node": member.and_then(|member| member.node).map(|node| node.0),
        "address": member.map(|member| member.endpoint.clone()),
        "now": diagnostic.is_current,
        "what": diagnostic.description,
        "next_step": diagnostic.next_step,
        "commands": diagnostic.commands,
        "last_resorts": last_resorts_to_json(diagnostic.last_resorts()),
    })
}

pub fn last_resorts_to_json(last_resorts: &[LastResort]) -> Value {
    last_resorts.iter().map(|LastResort { text, commands }| json!({ "text": text, "commands": commands })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        diagnosis::{diagnose, last_resorts_section},
        sample::{member, unresponsive_member},
    };
    use expect_test::expect;
    use iosdb_core::{NodeId, message::ReportedRole};

    fn diagnostics_after(members: &[PolledMember], commit_latency: &Result<Nanos, TestCommitError>) -> Vec<Diagnostic> {
        all_diagnostics(&observations(members), members, commit_latency.as_ref().err().map(ToString::to_string))
    }

    fn no_leader_error(members: &[PolledMember]) -> TestCommitError {
        TestCommitError::NoLeader(describe_missing_leader(&observations(members)))
    }

    #[test]
    fn current_problems_come_first() {
        let members = [member(0, |report| report.host.is_durable = false), unresponsive_member(1)];
        let commit_latency =
            Err(TestCommitError::Leader { leader: "n0".to_owned(), error: iosdb_engine_client::MemberError::TimedOut });
        let diagnostics = diagnostics_after(&members, &commit_latency);
        let mut text: String = diagnostics.iter().map(|diagnostic| diagnostic.to_paragraph(&members) + "\n").collect();
        text.push_str(&(summary(&diagnostics, &members, &commit_latency) + "\n"));
        expect![[r#"
            error    cluster: new writes cannot be committed: n0, the leader, does not respond: timed out
                     start the stopped members listed below, until a quorum is running
            error    n1 at 127.0.0.1:8081: it is running, but does not respond to this machine (refused)
                     check that it listens on 127.0.0.1:8081 (run `ss -ltn` on its machine), and check the firewalls
            warning  n0 at 127.0.0.1:8080: it skips fsync, so a power loss destroys writes that it has acknowledged
                     remove `persistence` from [unsafe] in /c/ios.toml
                     then restart it:
                       kill 100 && ios serve --id 0 --config /c/ios.toml --data /d/n0
            3 problems found; 2 members checked; new writes cannot be committed
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn in_an_outage_the_takeover_comes_last_and_stands_alone() {
        let survivor = member(0, |report| {
            report.status.role = ReportedRole::PreCandidate;
            report.status.leader = None;
            report.status.reachable = vec![NodeId(0)];
        });
        let mut members = [survivor, unresponsive_member(1)];
        for member in &mut members {
            member.start.as_mut().unwrap().is_local = false;
        }
        let diagnostics = diagnostics_after(&members, &Err(no_leader_error(&members)));
        let mut text: String = diagnostics.iter().map(|diagnostic| diagnostic.to_paragraph(&members) + "\n").collect();
        text += &last_resorts_section(&diagnostics, &members).unwrap();
        expect![[r#"
            error    cluster: this machine cannot reach n1, which may still be serving. No leader is known here, and 1 of 2 members respond
                     first check the network to n1, which cannot be reached from here and may still be serving
                     then start the stopped members listed below, until a quorum is running
            error    n0 at 127.0.0.1:8080: it has no leader, and no connection to n1
                     first check the network to n1, which cannot be reached from here and may still be serving
                     then start the members that turn out to be stopped, because electing a leader needs a quorum
            error    n1 at 127.0.0.1:8081: it does not respond (refused)
                     if it is running, leave it running, and check the network
                     otherwise start it again on its machine, here:
                       ios serve --id 1 --config /c/ios.toml --data /d/n1
            LAST RESORT, only if the steps above cannot help. This can lose data.
                     cluster: only if too many members are permanently lost, and you have made sure that no client can still use n1, let n0 take over, which has the newest data of the members that respond (writes after revision 8 may be lost) on its machine, here:
                       kill 100
                       ios recover takeover /d/n0 --accept-loss --dead n1
                       ios serve --id 0 --config /c/ios.toml --data /d/n0"#]].assert_eq(&text);
    }

    #[test]
    fn unreachable_cluster_reports_only_member_down() {
        let members = [unresponsive_member(0)];
        let commit_latency = Err(no_leader_error(&members));
        let diagnostics = diagnostics_after(&members, &commit_latency);
        assert!(diagnostics.iter().all(|diagnostic| diagnostic.name == MEMBER_DOWN), "{diagnostics:?}");
        assert_eq!(
            summary(&diagnostics, &members, &commit_latency),
            "2 problems found; 1 member checked; no member responds"
        );
    }

    #[test]
    fn a_healthy_cluster_is_summarized_in_one_sentence() {
        let members = [member(0, |_| ()), member(1, |_| ())];
        let commit_latency = Ok(Nanos::millis(1));
        let text = summary(&diagnostics_after(&members, &commit_latency), &members, &commit_latency);
        assert_eq!(text, "no problems found; 2 members checked; n0 leads, and a commit took 1.0ms");
    }

    #[test]
    fn an_endpoint_that_was_not_checked_is_reported() {
        assert_eq!(unchecked_endpoints(&[]), None);
        let diagnostic = unchecked_endpoints(&["127.0.0.1:8081".to_owned()]).unwrap();
        assert!(diagnostic.description.ends_with("responded there: 127.0.0.1:8081"), "{diagnostic:?}");
    }

    #[test]
    fn without_a_quorum_the_status_offers_the_takeover_instead_of_a_replacement() {
        let survivor = member(0, |report| {
            report.status.role = ReportedRole::PreCandidate;
            report.status.leader = None;
            report.status.reachable = vec![NodeId(0)];
        });
        let mut members = [survivor, unresponsive_member(1)];
        members[1].start.as_mut().unwrap().is_blank = true;
        members[0].response.as_mut().unwrap().spec =
            Some(iosdb_core::ConfigurationSpec { members: vec![NodeId(0), NodeId(1)], ..Default::default() });
        assert!(last_resorts_section(&diagnose(&members), &members).unwrap().contains("--replace"));
        let text = last_resorts_section(&status_diagnostics(&crate::sample::cluster(), &members), &members).unwrap();
        assert!(text.contains("recover takeover") && !text.contains("--replace"), "{text}");
    }

    #[test]
    fn replacing_a_member_with_etcdctl_is_said_to_need_a_quorum() {
        let mut members = [member(1, |report| report.status.reachable = vec![NodeId(1)]), unresponsive_member(0)];
        let start = members[1].start.as_mut().unwrap();
        start.is_blank = true;
        start.startup_options.config = iosdb_core::message::StartupOptions::ETCD_FLAGS.to_owned();
        let text = last_resorts_section(&diagnose(&members), &members).unwrap();
        assert!(text.contains("member remove") && text.contains("steps for a takeover"), "{text}");
    }

    #[test]
    fn an_unknown_address_that_does_not_respond_suggests_endpoints() {
        let members = [PolledMember { node: None, start: None, ..unresponsive_member(0) }];
        assert!(diagnose(&members)[0].next_step.contains("--endpoints"));
    }
}
