//! The logic of `ios doctor`: collects the problems and warnings of a whole cluster, each with its next step.

use crate::{
    Cluster,
    diagnosis::{Diagnostic, LastResort, MEMBER_DOWN, diagnose, format_duration, hint::Hint, merge_cluster_wide},
    health::{ClusterHealth, TestCommitError, no_leader_error},
    lost_quorum::{lost_quorum, takeover},
    members::{PolledMember, from_overview, leader, query_skipped_endpoints, statuses},
    survival::ClusterSurvival,
};
use iosdb_config::ConfigError;
use iosdb_core::{Nanos, message::Quarantine};
use iosdb_server::{
    conditions::{COMMITS_STALLED, LEARNER, NO_LEADER, QUARANTINED},
    overview::Overview,
};
use serde_json::{Value, json};

const RECOVER_FIRST_HINT: &str = "recover the cluster first. This member can join once the cluster has a leader";

/// Polls the members, makes a test commit, and returns the results with their diagnostics.
pub fn check(cluster: &Cluster) -> Result<(ClusterHealth, Vec<Diagnostic>), ConfigError> {
    let mut health = ClusterHealth::check(cluster)?;
    let silent_endpoints = query_skipped_endpoints(cluster, &mut health.members);
    let quorum_loss = if health.test_commit_latency.is_err() { lost_quorum(cluster, &health.members) } else { None };
    let mut diagnostics = all_diagnostics(&health.members, &health.test_commit_latency, quorum_loss);
    diagnostics.extend(unchecked_endpoints(&silent_endpoints));
    Ok((health, diagnostics))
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
    with_quorum_loss(diagnose(members), lost_quorum(cluster, members))
}

/// Replacing a member needs a quorum. So if the quorum is lost, the recovery of the cluster is the only last resort.
fn with_quorum_loss(diagnostics: Vec<Diagnostic>, quorum_loss: Option<Diagnostic>) -> Vec<Diagnostic> {
    let Some(quorum_loss) = quorum_loss else { return diagnostics };
    let member_diagnostics = diagnostics.into_iter().map(|diagnostic| match diagnostic.name {
        name if name == QUARANTINED.name => {
            Diagnostic::new(name, diagnostic.member, diagnostic.description, RECOVER_FIRST_HINT.into())
        }
        _ => diagnostic.without_last_resorts(),
    });
    [quorum_loss].into_iter().chain(member_diagnostics).collect()
}

/// The diagnostics that a member shows in its web console. Unlike `ios doctor`, this function makes no test commit,
/// because viewing a web page must not write to the cluster.
pub fn console_diagnostics(overview: &Overview) -> Vec<Value> {
    let members = from_overview(overview);
    let has_leader =
        statuses(&members).any(|status| status.leader.is_some_and(|leader_id| status.reachable.contains(&leader_id)));
    let commit_latency = if has_leader { Ok(Nanos::ZERO) } else { Err(no_leader_error(&members)) };
    all_diagnostics(&members, &commit_latency, None).iter().map(|diagnostic| to_json(diagnostic, &members)).collect()
}

/// All diagnostics in order: a failed test commit, other current problems, then warnings. `quorum_loss` is the
/// diagnostic for a permanently lost quorum, if there is one.
fn all_diagnostics(
    members: &[PolledMember],
    commit_latency: &Result<Nanos, TestCommitError>,
    quorum_loss: Option<Diagnostic>,
) -> Vec<Diagnostic> {
    let is_taken_over = leader(members).is_none()
        && members.iter().any(|member| matches!(member.quarantine(), Some(Quarantine::TakenOver(_))));
    // If the quorum is lost for good, it does not help to start members or to replace disks.
    let is_redundant = |diagnostic: &Diagnostic| {
        is_taken_over && diagnostic.name == MEMBER_DOWN
            || quorum_loss.is_some() && [MEMBER_DOWN, NO_LEADER.name, LEARNER.name].contains(&diagnostic.name)
    };
    let mut member_diagnostics =
        merge_cluster_wide(diagnose(members).into_iter().filter(|diagnostic| !is_redundant(diagnostic)));
    for diagnostic in
        member_diagnostics.iter_mut().filter(|diagnostic| quorum_loss.is_some() && diagnostic.name == QUARANTINED.name)
    {
        let hint = RECOVER_FIRST_HINT.into();
        *diagnostic = Diagnostic::new(diagnostic.name, diagnostic.member, diagnostic.description.clone(), hint);
    }
    let commit_error = commit_latency.as_ref().err().filter(|_| !is_taken_over);
    let no_commit = quorum_loss.or_else(|| commit_error.map(|error| no_commit_diagnostic(members, error)));
    let fragility =
        ClusterSurvival::of(members).filter(|_| commit_latency.is_ok()).and_then(|situation| situation.diagnostic());
    let mut diagnostics: Vec<Diagnostic> = no_commit.into_iter().chain(member_diagnostics).chain(fragility).collect();
    diagnostics.sort_by_key(|diagnostic| !diagnostic.is_current);
    diagnostics
}

fn no_commit_diagnostic(members: &[PolledMember], error: &TestCommitError) -> Diagnostic {
    let name = match leader(members) {
        Some(_) => COMMITS_STALLED.name,
        None if statuses(members).next().is_none() => MEMBER_DOWN,
        None => NO_LEADER.name,
    };
    let may_be_stopped = |member: &PolledMember| {
        member.response.is_err()
            && !member.waits_without_data()
            && !member.has_wrong_port()
            && member.access_error().is_none()
    };
    if !members.iter().any(may_be_stopped) {
        let hint = "fix the problems listed below. If none are listed, read the logs of the members";
        return Diagnostic::new(name, None, error.to_string(), hint.into());
    }
    let mut hint = Hint::from("start the stopped members listed below, until a quorum is running");
    if leader(members).is_none() {
        let recovery = takeover(members).unwrap_or_else(|| "follow `ios recover --help`".into());
        hint = hint.with_last_resort(recovery.prefixed_with("only if too many members are permanently lost,"));
    }
    Diagnostic::new(name, None, error.to_string(), hint)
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
        diagnosis::last_resorts_section,
        sample::{member, unresponsive_member},
    };
    use expect_test::expect;
    use iosdb_core::{NodeId, message::ReportedRole};

    #[test]
    fn current_problems_come_first() {
        let members = [member(0, |report| report.host.is_durable = false), unresponsive_member(1)];
        let commit_latency =
            Err(TestCommitError::Leader { leader: "n0".to_owned(), error: iosdb_engine_client::MemberError::TimedOut });
        let diagnostics = all_diagnostics(&members, &commit_latency, None);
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
        let diagnostics = all_diagnostics(&members, &Err(no_leader_error(&members)), None);
        let mut text: String = diagnostics.iter().map(|diagnostic| diagnostic.to_paragraph(&members) + "\n").collect();
        text += &last_resorts_section(&diagnostics, &members).unwrap();
        expect![[r#"
            error    cluster: new writes cannot be committed: there is no leader, and 1 of 2 members respond
                     start the stopped members listed below, until a quorum is running
            error    n0 at 127.0.0.1:8080: it has no leader, and no connection to n1
                     start the stopped members, because electing a leader needs a quorum
                     if they are already running, check the network between the members
            error    n1 at 127.0.0.1:8081: it does not respond (refused)
                     start it again on its machine, here:
                       ios serve --id 1 --config /c/ios.toml --data /d/n1
            LAST RESORT, only if the steps above cannot help. This can lose data.
                     n1 at 127.0.0.1:8081: if its data is lost, let it rejoin with an empty directory on its machine, here:
                       ios serve --id 1 --config /c/ios.toml --data /d/n1 --join 127.0.0.1:8080 --replace
                     cluster: only if too many members are permanently lost, let n0 take over, because it has the newest data (writes after revision 8 may be lost) on its machine, here:
                       kill 100
                       ios recover takeover /d/n0 --accept-loss --dead n1
                       ios serve --id 0 --config /c/ios.toml --data /d/n0"#]].assert_eq(&text);
    }

    #[test]
    fn unreachable_cluster_reports_only_member_down() {
        let members = [unresponsive_member(0)];
        let commit_latency = Err(TestCommitError::NoResponse);
        let diagnostics = all_diagnostics(&members, &commit_latency, None);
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
        let text = summary(&all_diagnostics(&members, &commit_latency, None), &members, &commit_latency);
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
        let last_resorts =
            |quorum_loss| last_resorts_section(&with_quorum_loss(diagnose(&members), quorum_loss), &members).unwrap();
        assert!(last_resorts(None).contains("--replace"));
        let text = last_resorts(Some(no_commit_diagnostic(&members, &no_leader_error(&members))));
        assert!(text.contains("recover takeover") && !text.contains("--replace"), "{text}");
    }

    #[test]
    fn replacing_a_member_with_etcdctl_is_said_to_need_a_quorum() {
        let mut members = [member(1, |report| report.status.reachable = vec![NodeId(1)]), unresponsive_member(0)];
        let start = members[1].start.as_mut().unwrap();
        start.is_local = false;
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
