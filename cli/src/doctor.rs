//! `ios doctor`: prints the problems and warnings of a cluster, each with its next step.

use crate::{
    diagnosis::{Finding, MEMBER_DOWN, diagnose},
    exit::{CommandError, Exit},
    health::{ClusterHealth, why_no_leader},
    members::{PolledMember, from_overview, leader, statuses},
    options::{Format, Global},
    output::{format_span, line},
    recover::advice::lost_quorum,
};
use iosdb_core::Span;
use iosdb_server::{
    conditions::{COMMITS_STALLED, NO_LEADER},
    overview::Overview,
};
use serde_json::{Value, json};

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let ClusterHealth { members, commit } = ClusterHealth::check(global)?;
    let quorum_loss = if commit.is_err() { lost_quorum(global, &members) } else { None };
    let findings = all_findings(&members, &commit, quorum_loss);
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(Value::from_iter(findings.iter().map(|finding| to_json(finding, &members))))?,
        Format::Simple => findings.iter().map(|finding| finding.to_line(&members)).try_for_each(line)?,
        Format::Table | Format::Wide => {
            findings.iter().map(|finding| finding.paragraph(&members)).try_for_each(line)?;
            line(summary(&findings, &members, &commit))?;
        }
    }
    Ok(if commit.is_err() {
        Exit::Unreachable
    } else if findings.is_empty() {
        Exit::Ok
    } else {
        Exit::Unhealthy
    })
}

/// The findings that a member shows in its web console. Unlike `ios doctor`, this function makes no test commit,
/// because viewing a web page must not write to the cluster.
pub fn examine(overview: &Overview) -> Vec<Value> {
    let members = from_overview(overview);
    let has_leader = statuses(&members).any(|status| status.leader.is_some_and(|it| status.reachable.contains(&it)));
    let commit = if has_leader { Ok(Span::ZERO) } else { Err(why_no_leader(&members)) };
    all_findings(&members, &commit, None).iter().map(|finding| to_json(finding, &members)).collect()
}

/// All findings in order: a failed test commit, other current problems, then warnings. `quorum_loss` is the finding
/// about a permanently lost quorum, if there is one.
fn all_findings(members: &[PolledMember], commit: &Result<Span, String>, quorum_loss: Option<Finding>) -> Vec<Finding> {
    let may_be_stopped =
        |member: &PolledMember| member.answer.is_err() && !member.has_wrong_port() && member.access_error().is_none();
    let no_commit_finding = |why: &String| Finding {
        name: match leader(members) {
            Some(_) => COMMITS_STALLED.name,
            None if statuses(members).next().is_none() => MEMBER_DOWN,
            None => NO_LEADER.name,
        },
        member: None,
        is_current: true,
        description: why.clone(),
        next_step: if members.iter().any(may_be_stopped) {
            "start the stopped members below until a quorum runs; if too many disks are lost for good, see \
             `ios recover --help`"
        } else {
            "solve the problems below; if there are none, see the logs of the members"
        }
        .to_owned(),
        commands: Vec::new(),
    };
    // If the quorum is lost for good, no disk can be replaced. So the findings about members with a lost disk are
    // left out.
    let has_lost_disk =
        |member: &PolledMember| member.answer.is_err() && member.start.as_ref().is_some_and(|start| start.is_blank);
    let is_redundant = |finding: &Finding| {
        quorum_loss.is_some() && finding.member.is_some_and(|position| has_lost_disk(&members[position]))
    };
    let member_findings: Vec<Finding> =
        diagnose(members).into_iter().filter(|finding| !is_redundant(finding)).collect();
    let no_commit = quorum_loss.or_else(|| commit.as_ref().err().map(no_commit_finding));
    let mut findings: Vec<Finding> = no_commit.into_iter().chain(member_findings).collect();
    findings.sort_by_key(|finding| !finding.is_current);
    findings
}

fn summary(findings: &[Finding], members: &[PolledMember], commit: &Result<Span, String>) -> String {
    let cluster_state = match (leader(members), commit) {
        (Some(leader), Ok(latency)) => format!("{} leads, and a commit took {}", leader.name(), format_span(*latency)),
        _ if statuses(members).next().is_none() => "none answers".to_owned(),
        _ => "nothing is committed".to_owned(),
    };
    let problem_summary = match findings.len() {
        0 => "no problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        count => format!("{count} problems found"),
    };
    format!("{problem_summary}; members asked: {}; {cluster_state}", members.len())
}

fn to_json(finding: &Finding, members: &[PolledMember]) -> Value {
    let member = finding.member.map(|position| &members[position]);
    json!({
        "name": finding.name,
        "node": member.and_then(|member| member.node).map(|node| node.0),
        "address": member.map(|member| member.endpoint.clone()),
        "now": finding.is_current,
        "what": finding.description,
        "next_step": finding.next_step,
        "commands": finding.commands,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::sample::{member, silent};
    use expect_test::expect;

    #[test]
    fn current_problems_come_first() {
        let members = [member(0, |report| report.host.durable = false), silent(1)];
        let commit = Err("nothing is committed: n0, the leader, does not answer".to_owned());
        let findings = all_findings(&members, &commit, None);
        let mut text: String = findings.iter().map(|finding| finding.paragraph(&members) + "\n").collect();
        text.push_str(&(summary(&findings, &members, &commit) + "\n"));
        expect![[r#"
            wrong  cluster: nothing is committed: n0, the leader, does not answer
                   start the stopped members below until a quorum runs; if too many disks are lost for good, see `ios recover --help`
            wrong  n1 at 127.0.0.1:8081: it runs, but does not answer from here (refused)
                   check that it listens on 127.0.0.1:8081 (`ss -ltn` there), and check the firewalls
            soon   n0 at 127.0.0.1:8080: a power loss destroys writes that it has acknowledged
                   if [unsafe] in /c/ios.toml has `forget`, leave the member running and set up a new cluster; otherwise remove `persistence` from [unsafe], then restart it:
                     kill 100 && ios serve --id 0 --config /c/ios.toml --data /d/n0
            3 problems found; members asked: 2; nothing is committed
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn unreachable_cluster_reports_only_member_down() {
        let (members, commit) = ([silent(0)], Err("no member answers".to_owned()));
        let findings = all_findings(&members, &commit, None);
        assert!(findings.iter().all(|finding| finding.name == MEMBER_DOWN), "{findings:?}");
        assert_eq!(summary(&findings, &members, &commit), "2 problems found; members asked: 1; none answers");
    }

    #[test]
    fn a_healthy_cluster_is_summarized_in_one_sentence() {
        let members = [member(0, |_| ()), member(1, |_| ())];
        let commit = Ok(Span::millis(1));
        let text = summary(&all_findings(&members, &commit, None), &members, &commit);
        assert_eq!(text, "no problems found; members asked: 2; n0 leads, and a commit took 1.0ms");
    }
}
