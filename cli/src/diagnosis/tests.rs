//! Every check finds its problem, and none finds one in a healthy cluster.

use super::{
    sample::{member, silent},
    *,
};
use iosdb_core::{ClusterId, Index, NodeId, View, message::Filled};

/// The findings about the second member after a change to its report. The first value is true for a present problem.
fn said_of(change: impl FnOnce(&mut Report)) -> Vec<(bool, String)> {
    said(&[member(0, |_| ()), member(1, change)])
}

fn said(members: &[Member]) -> Vec<(bool, String)> {
    let findings = diagnose(members).into_iter();
    findings
        .map(|finding| {
            assert_eq!(finding.member, Some(1), "{finding:?}");
            (finding.now, format!("{}: {}", finding.what, finding.advice()))
        })
        .collect()
}

#[track_caller]
fn check(now: bool, words: &str, change: impl FnOnce(&mut Report)) {
    let said = said_of(change);
    assert!(matches!(&said[..], [(at, one)] if *at == now && one.contains(words)), "{words}: {said:?}");
}

#[test]
fn nothing_is_wrong_with_a_healthy_cluster() {
    assert_eq!(diagnose(&[member(0, |_| ()), member(1, |_| ())]), []);
}

#[test]
fn every_condition_is_a_finding_and_every_finding_has_an_alert_with_a_runbook() {
    let names: Vec<&str> = CAUSES.iter().chain(OTHERS).map(Check::name).chain([MEMBER_DOWN]).collect();
    assert!(conditions::ALL.iter().all(|condition| names.contains(&condition.name)));
    for name in names {
        assert!(include_str!("../../../deploy/alerts.yml").contains(&format!("runbook.md#{name}\n")), "{name}");
    }
}

#[test]
fn every_present_problem_comes_with_advice() {
    check(true, "another cluster than n0", |report| report.status.cluster = Some(ClusterId(8)));
    check(true, "waiting until all 2 members have been up once; missing: n0", |report| {
        (report.status.cluster, report.status.reachable) = (None, vec![NodeId(1)]);
    });
    check(true, "it knows no leader, although", |report| report.status.leader = None);
    check(true, "no link to n0: start the stopped members", |report| {
        (report.status.leader, report.status.reachable) = (None, vec![NodeId(1)]);
    });
    check(true, "`ios member replace 1 --endpoints 127.0.0.1:8080`", |report| report.status.role = Role::Learner);
    check(true, "lost records", |report| report.status.log_incomplete = true);
    check(true, "--data /d/n1 --join 127.0.0.1:8080 --replace`", |report| report.status.unknown = 1);
    check(true, "it has no link to n0", |report| report.status.reachable = vec![NodeId(1)]);
    check(false, "900 of at most 1000 requests", |report| report.queued = Filled { used: 900, limit: 1000 });
    check(true, "it is in view 0.n1, while n0 leads view 1.n0", |report| {
        (report.status.view, report.status.leader) = (View { round: 0, node: NodeId(1) }, Some(NodeId(1)));
    });
}

#[test]
fn a_disk_without_a_vote_is_not_taken_for_a_broken_network() {
    let alone = |report: &mut Report| report.status.reachable = vec![NodeId(0)];
    let said = said(&[member(0, alone), member(1, |report| report.status.role = Role::Learner)]);
    assert!(matches!(&said[..], [(true, one)] if one.contains("has no vote yet")), "{said:?}");
}

#[test]
fn a_member_that_stores_nothing_says_whether_it_returns_by_itself() {
    for storage in [Storage::Full, Storage::ReadOnly, Storage::Silent, Storage::Shortage("no memory".to_owned())] {
        check(true, "the member continues by itself", |report| report.host.storage = storage);
    }
    check(true, "no permission to write identity", |report| report.host.storage = Storage::Denied("identity".into()));
    let gone = |report: &mut Report| report.host.storage = Storage::Gone("identity was deleted".to_owned());
    check(true, "let an empty directory take its place", gone);
    let all = diagnose(&[member(0, gone), member(1, gone)]);
    assert!(all.iter().all(|finding| finding.next_step.starts_with("do not stop it")), "{all:?}");
}

#[test]
fn every_future_problem_comes_with_advice() {
    check(false, "[unsafe]", |report| report.host.durable = false);
    check(false, "takes 30ms or longer", |report| report.host.sync_p99 = Span::millis(30));
    check(false, "512 MiB are free", |report| {
        report.host.disk = Filled { used: (100 << 30) - (512 << 20), limit: 100 << 30 };
    });
    check(false, "950 of 1000 MiB of memory", |report| {
        report.host.memory = Filled { used: 950 << 20, limit: 1000 << 20 };
    });
    check(false, "raise the hard limit to 4352", |report| {
        report.host.files = Filled { used: 4352, limit: 1024 };
    });
    check(false, "90 of at most 100 clients", |report| report.host.clients = Filled { used: 90, limit: 100 });
    check(false, "its log holds 90 of at most 100 batches", |report| report.kept = Filled { used: 90, limit: 100 });
    check(false, "9 unplanned elections in the last 10 minutes", |report| report.host.views_lately = 9);
    check(false, "it runs 0.0.9, n0 runs 0.1.0", |report| report.host.version = "0.0.9".to_owned());
    let next =
        "write client = \"127.0.0.1:8080\" for member 0 into /c/ios.toml, then restart it: kill 101 && ios serve";
    check(false, next, |report| {
        report.client_addresses.insert(NodeId(0), "elsewhere:1".to_owned());
    });
}

#[test]
fn an_address_that_prevents_connections_is_a_present_problem() {
    let next = "write client = \"127.0.0.1:8081\" for member 1 into /c/ios.toml";
    check(true, next, |report| {
        report.client_addresses.insert(NodeId(1), "127.0.0.1:9999".to_owned());
    });
    let peers = |id: u8, port: u16, report: &mut Report| {
        report.host.peer_addresses.insert(NodeId(1), format!("127.0.0.1:{port}"));
        report.status.reachable = vec![NodeId(id)];
    };
    // The other member has no connection either. The cause is the same, so it is reported once.
    let said = said(&[member(0, |report| peers(0, 1, report)), member(1, |report| peers(1, 2, report))]);
    assert!(
        matches!(&said[..], [(true, one)] if one.contains("write peer = \"127.0.0.1:1\" for member 1")),
        "{said:?}"
    );
}

#[test]
fn a_member_that_is_down_is_started_as_it_was() {
    let alone = |report: &mut Report| report.status.reachable = vec![NodeId(0)];
    let said = |change: fn(&mut Member)| {
        let mut members = [member(0, alone), silent(1)];
        change(&mut members[1]);
        said(&members).remove(0).1
    };
    let command = "ios serve --id 1 --config /c/ios.toml --data /d/n1";
    assert_eq!(said(|_| ()), format!("it does not answer (refused): start it again: {command}"));
    let elsewhere = said(|member| member.start.as_mut().unwrap().is_here = false);
    assert!(elsewhere.contains("start it again on its machine, here (if its data is lost, "), "{elsewhere}");
    assert!(elsewhere.ends_with(&format!("`{command} --join 127.0.0.1:8080 --replace`): {command}")), "{elsewhere}");
    let unknown = said(|member| member.start = None);
    assert!(unknown.contains("`ios serve --id 1 --config FILE --data DIRECTORY`"), "{unknown}");
    assert!(unknown.contains("--id 1 --config FILE --data DIRECTORY --join 127.0.0.1:8080 --replace`"), "{unknown}");
    let blank = said(|member| member.start.as_mut().unwrap().is_blank = true);
    assert!(blank.contains("/d/n1 is missing or empty: if the directory was moved"), "{blank}");
    assert!(blank.ends_with(&format!("{command} --join 127.0.0.1:8080 --replace")), "{blank}");
    let service = said(|member| {
        let start = member.start.as_mut().unwrap();
        (start.is_blank, start.launch.start) = (true, "systemctl restart ios".to_owned());
    });
    assert!(
        service.contains(": systemctl restart ios && ios member replace 1 --endpoints 127.0.0.1:8080"),
        "{service}"
    );
    assert!(!service.contains("ios serve"), "root would leave its files in the directory: {service}");
    let taken = said(|member| member.is_connected = true);
    assert!(taken.ends_with(&format!("ss -ltnp 'sport = :8081'; {command}")), "{taken}");
}

#[test]
fn a_member_that_the_bootstrap_waits_for_is_formatted_and_does_not_join() {
    let bootstrap = |report: &mut Report| (report.status.reachable, report.status.cluster) = (vec![NodeId(0)], None);
    let mut members = [member(0, bootstrap), silent(1)];
    members[1].start = None;
    let said = diagnose(&members).iter().find(|finding| finding.member == Some(1)).unwrap().advice();
    assert!(said.contains("`ios init --id 1 ") && !said.contains("--join"), "{said}");
}

#[test]
fn a_new_cluster_at_the_address_of_a_member_is_to_be_replaced_by_that_member() {
    let alone = |report: &mut Report| report.status.cluster = Some(ClusterId(8));
    // The other members know the member that was at this address before.
    let mut members = [member(0, |_| ()), member(1, alone)];
    let rightful = members[1].start.clone().unwrap().launch;
    members[0].answer.as_mut().unwrap().launches.insert(NodeId(1), rightful);
    members[1].start.as_mut().unwrap().launch.stop = "kill 999".to_owned();
    let said = said(&members);
    assert!(said[0].1.ends_with("kill 999 && ios serve --id 1 --config /c/ios.toml --data /d/n1"), "{said:?}");
}

#[test]
fn two_members_in_different_states_are_both_named() {
    let members = [member(0, |_| ()), member(1, |report| report.status.state_hash = 2)];
    let findings = diagnose(&members);
    assert_eq!(findings.iter().map(|finding| finding.member).collect::<Vec<_>>(), [Some(0), Some(1)]);
    assert!(findings[1].what.contains("differs from that of n0 at index 10"), "{findings:?}");
}

#[test]
fn a_member_is_behind_when_others_are_far_ahead() {
    let far = |report: &mut Report| report.status.commit_index = Index(20_000);
    let said = said(&[member(0, far), member(1, |report| report.status.applied = Index(9))]);
    assert!(matches!(&said[..], [(true, one)] if one.contains("19991 entries behind")), "{said:?}");
}

#[test]
fn a_stopped_member_is_distinguished_from_one_that_only_we_cannot_reach() {
    let words = |reachable: Vec<NodeId>| {
        let mut findings = diagnose(&[member(0, |report| report.status.reachable = reachable), silent(1)]);
        assert_eq!((findings.len(), findings[0].member), (1, Some(1)), "nothing is wrong with the other one");
        findings.remove(0).what
    };
    assert_eq!(words(vec![NodeId(0)]), "it does not answer (refused)");
    assert_eq!(words(vec![NodeId(0), NodeId(1)]), "it runs, but does not answer from here (refused)");
}

#[test]
fn a_wrong_member_at_an_address_is_noticed() {
    let mut members = [member(0, |_| ()), member(1, |_| ())];
    members[1].endpoint = members[0].endpoint.clone();
    let said = said(&members);
    assert!(said[0].1.contains("127.0.0.1:8080 is the address of n0, but n1 answers"), "{said:?}");
}

#[test]
fn the_clock_that_differs_from_most_is_wrong_even_if_it_is_ours() {
    let mut members = [member(0, |_| ()), member(1, |_| ())];
    members[1].ahead_ns = -3_000_000_000;
    assert!(said(&members)[0].1.contains("its clock is 3.0s behind"));
    members[0].ahead_ns = members[1].ahead_ns;
    assert_eq!(diagnose(&members), []);
}

#[test]
fn a_member_on_a_loopback_address_is_the_cause_of_its_missing_links() {
    let loopback = |report: &mut Report| report.host.loopback = Some("127.0.1.1:8090".to_owned());
    check(false, "listen_peer = \"0.0.0.0:8090\"", loopback);
    check(true, "on 127.0.1.1:8090, a loopback address", |report| {
        loopback(report);
        (report.status.cluster, report.status.reachable) = (None, vec![NodeId(1)]);
    });
}

#[test]
fn a_member_that_refuses_connections_is_not_said_to_hang() {
    let mut members = [member(0, |_| ()), silent(1)];
    members[1].endpoint = "db1:8081".to_owned();
    let advice = said(&members).remove(0).1;
    assert!(advice.contains("`getent hosts db1`") && !advice.contains("restart"), "{advice}");
    members[1].is_connected = true;
    members[1].start.as_mut().unwrap().launch.start = "systemctl restart ios".to_owned();
    assert!(said(&members)[0].1.ends_with("restart it: systemctl restart ios"));
}
