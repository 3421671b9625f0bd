//! Tests that each check detects its problem, and that a healthy cluster has no diagnostics.

use super::*;
use crate::{
    dev,
    members::StartInfo,
    package,
    sample::{member, unresponsive_member},
};
use iosdb_core::{
    ClusterId, DataDirectoryId, Epoch, Index, Nanos, NodeId, UnixTime, View,
    diagnosis::{LastResort as Procedure, MEMBER_DOWN, Remedy, Step, check_names, conditions, diagnose_cluster},
    message::{Handshake, LastBackup, LinkRejection, ReportedRole, StartupOptions, Storage, Utilization},
};

/// Changes the report of the second member, and returns the diagnostics about that member as `(is_current, text)`.
fn diagnostics_after_change(change: impl FnOnce(&mut Report)) -> Vec<(bool, String)> {
    diagnostics_for(&[member(0, |_| ()), member(1, change)])
}

fn diagnostics_for(members: &[PolledMember]) -> Vec<(bool, String)> {
    let diagnostics = diagnose(members).into_iter();
    diagnostics
        .map(|diagnostic| {
            assert_eq!(diagnostic.member, Some(1), "{diagnostic:?}");
            (diagnostic.is_current, format!("{}: {}", diagnostic.description, all_steps(&diagnostic)))
        })
        .collect()
}

/// The safe steps of a diagnostic, and then its last resorts, in one line.
fn all_steps(diagnostic: &Diagnostic) -> String {
    let step = |text: &str, commands: &[String]| match commands {
        [] => text.to_owned(),
        _ => format!("{text}: {}", commands.join("; ")),
    };
    let last_resorts = diagnostic
        .last_resorts()
        .iter()
        .map(|last_resort| format!(" | {}", step(&last_resort.text, &last_resort.commands)));
    step(&diagnostic.next_step, &diagnostic.commands) + &last_resorts.collect::<String>()
}

#[track_caller]
fn check_error(expected: &str, change: impl FnOnce(&mut Report)) {
    check(true, expected, change);
}

#[track_caller]
fn check_warning(expected: &str, change: impl FnOnce(&mut Report)) {
    check(false, expected, change);
}

/// Checks that `change` causes exactly one diagnostic, whose text contains `expected`. `is_current` is true for a
/// current problem, and false for a warning.
#[track_caller]
fn check(is_current: bool, expected: &str, change: impl FnOnce(&mut Report)) {
    let diagnostics = diagnostics_after_change(change);
    assert!(
        matches!(&diagnostics[..], [(current, text)] if *current == is_current && text.contains(expected)),
        "{expected}: {diagnostics:?}"
    );
}

#[test]
fn healthy_cluster_has_no_diagnostics() {
    assert_eq!(diagnose(&[member(0, |_| ()), member(1, |_| ())]), []);
}

#[test]
fn a_member_that_catches_up_does_not_report_an_overdue_backup() {
    let with_old_backup = |is_catching_up| {
        move |report: &mut Report| {
            report.usage.backup = Some(LastBackup { time: UnixTime(1), overdue_at: Some(UnixTime(2)) });
            report.is_catching_up = is_catching_up;
            report.status.wall_clock_time = UnixTime(3);
        }
    };
    check_warning("a backup is overdue", with_old_backup(false));
    let diagnostics = diagnostics_after_change(with_old_backup(true));
    assert!(matches!(&diagnostics[..], [(_, text)] if text.contains("still catching up")), "{diagnostics:?}");
}

#[test]
fn every_condition_is_a_diagnostic_and_every_diagnostic_has_an_alert_with_a_runbook() {
    let names: Vec<&str> = check_names().map(|(name, _)| name).chain([MEMBER_DOWN]).collect();
    assert!(conditions::ALL.iter().all(|condition| names.contains(&condition.name)));
    for name in names {
        assert!(include_str!("../../../../deploy/alerts.yml").contains(&format!("runbook.md#{name}\n")), "{name}");
    }
}

#[test]
fn every_diagnostic_with_a_command_has_a_case_on_packaged_hosts() {
    let script = include_str!("../../../../deploy/debian/findings");
    let list = script.split_once("without_command=(").unwrap().1.split_once(')').unwrap().0;
    let mut members = [member(0, |_| ()), member(1, |_| ())];
    let startup_options = &mut members[1].start.as_mut().unwrap().startup_options;
    startup_options.start = package::RESTART.into();
    startup_options.config = package::CONFIG.into();
    startup_options.data = package::DATA.into();
    let has_case = |name: &str| script.contains(&format!("\ncase_{name}() {{"));
    for (name, is_simple) in check_names().filter(|(name, _)| !has_case(name)) {
        let subject = Subject::of(&members[1], &members);
        let Hint { text, commands, .. } = if is_simple { causes::hint(name, &subject) } else { Hint::default() };
        let is_exempt = list.split_whitespace().any(|exempt| exempt == name);
        assert!(is_exempt && commands.is_empty() && !text.contains("`ios "), "{name} needs a case");
    }
}

#[test]
fn every_simple_condition_has_a_hint() {
    for (name, _) in check_names().filter(|(_, is_simple)| *is_simple) {
        assert!(causes::CAUSES.iter().any(|(known, _)| *known == name), "{name}");
    }
}

/// The ways in which a member can have been started, including an unknown one.
fn all_start_infos() -> Vec<Option<StartInfo>> {
    let shell = member(1, |_| ()).start.unwrap().startup_options;
    let startup_options = |start: &str, stop: &str, config: &str| StartupOptions {
        start: start.into(),
        stop: stop.into(),
        config: config.into(),
        data: package::DATA.into(),
        ..shell.clone()
    };
    let pod = startup_options("kubectl -n db delete pod ios-1", "", package::CONFIG);
    let member_startup_options = [
        shell.clone(),
        dev::with_dev_commands(shell.clone(), NodeId(1), "/t/socket".as_ref()).unwrap(),
        startup_options(package::RESTART, package::STOP, package::CONFIG),
        startup_options("etcd --name a", "kill 101", StartupOptions::ETCD_FLAGS),
        startup_options("", "", StartupOptions::ETCD_FLAGS),
        startup_options("", "", package::CONFIG),
        StartupOptions { client: "ios-1.ios-members.db.svc:8080".into(), ..pod },
    ];
    let mut starts = vec![None];
    for startup_options in member_startup_options {
        for (is_local, is_blank) in [(true, false), (true, true), (false, false)] {
            starts.push(Some(StartInfo { startup_options: startup_options.clone(), is_local, is_blank }));
        }
    }
    starts
}

/// Reports that reach each branch of the remedies. They all have the fields that some remedies expect.
fn unhealthy_reports() -> Vec<Report> {
    let older = |expected| Box::new(Handshake { expected, ..Handshake::default() });
    let with_old_id = Some((NodeId(1), DataDirectoryId(1), Default::default()));
    let mut base = member(1, |_| ()).response.unwrap();
    base.quarantine = Some(Quarantine::OldCopy);
    base.rejection = Some((NodeId(0), LinkRejection::Disk));

    let mut reports = vec![Report { lag: None, ..base.clone() }];
    let mut add = |change: &dyn Fn(&mut Report)| {
        let mut report = base.clone();
        change(&mut report);
        reports.push(report);
    };
    for other in [older(None), older(with_old_id)] {
        add(&|report| report.quarantine = Some(Quarantine::ClusterConflict(other.clone())));
        add(&|report| report.quarantine = Some(Quarantine::TakenOver(other.clone())));
    }
    for rejection in
        [LinkRejection::Version, LinkRejection::Outdated(2), LinkRejection::Genesis, LinkRejection::Taken(Epoch(1))]
    {
        add(&|report| report.rejection = Some((NodeId(0), rejection)));
    }
    add(&|report| report.quarantine = Some(Quarantine::Forked));
    add(&|report| report.status.role = ReportedRole::Learner);
    add(&|report| report.status.cluster = Some(ClusterId(8)));
    add(&|report| report.status.members = vec![NodeId(0)]);
    add(&|report| {
        report.status.members = vec![NodeId(1)];
        report.lag = None;
    });
    reports
}

/// A cluster with a leader, one without, one whose bootstrap is incomplete, and a new one.
const CLUSTER_STATES: [fn(&mut Status); 4] = [
    |_| (),
    |status| *status = Status { role: ReportedRole::PreCandidate, leader: None, ..status.clone() },
    |status| *status = Status { role: ReportedRole::Bootstrapping, leader: None, view: View::ZERO, ..status.clone() },
    |status| *status = Status { role: ReportedRole::Bootstrapping, leader: None, cluster: None, ..status.clone() },
];

#[test]
fn no_diagnostic_lists_a_destructive_step_as_safe_or_chains_it() {
    let mut last_resort_count = 0;
    for_each_hint(all_start_infos(), |name, hint| {
        assert_eq!(last_resort::misplaced_step(&hint), None, "{name}");
        assert!(!hint.text.is_empty(), "{name} has no safe step");
        last_resort_count += hint.last_resorts.len();
    });
    assert!(last_resort_count > 0);
}

/// Checks that no hint contains any of the `forbidden` texts, for all members that are started in the selected way.
fn assert_no_hint_contains(is_selected: fn(&StartInfo) -> bool, forbidden: &[&str]) {
    let starts = Vec::from_iter(all_start_infos().into_iter().flatten().filter(is_selected).map(Some));
    assert!(!starts.is_empty());
    for_each_hint(starts, |name, hint| {
        let text = format!("{hint:?}");
        assert!(!forbidden.iter().any(|part| text.contains(part)), "{name}: {text}");
    });
}

#[test]
fn no_hint_for_a_member_of_ios_dev_starts_it_by_hand() {
    assert_no_hint_contains(|start| start.manager() == ProcessManager::Dev, &["ios serve", "kill ", "--replace"]);
}

#[test]
fn no_hint_for_a_member_with_the_flags_of_etcd_names_a_setting_of_the_file() {
    let keys = ["`memory`", "`length`", "`peer`", "clients_m", "max_state_bytes", "election_timeout", "listen_peer"];
    let others = ["ios serve", "ios.toml", "[tls]", "[unsafe]", "replace = ", "--join", "--id "];
    assert_no_hint_contains(StartInfo::has_etcd_flags, &[keys, others].concat());
}

#[test]
fn commands_for_another_machine_use_the_name_under_which_its_member_was_started() {
    for (start, expected) in [
        ("env -C /d ETCD_NAME=a /usr/bin/etcd --data-dir d", "/usr/bin/etcd"),
        ("env -C '/my data' 'ETCD_NAME=a b' '/my bin/etcd' '--data-dir=d'", "'/my bin/etcd'"),
        ("env -C /d ios etcd --data-dir /var/lib/etcd", "ios"),
    ] {
        let config = StartupOptions::ETCD_FLAGS.into();
        let startup_options = StartupOptions { start: start.into(), config, ..StartupOptions::default() };
        assert_eq!(StartInfo { startup_options, is_local: false, is_blank: false }.program(), expected);
    }
}

/// Remedies whose wording depends on the installation, and that the reports of [`unhealthy_reports`] do not provoke.
fn further_remedies() -> Vec<Remedy> {
    let moved = Step::MoveOrRevert { recorded: "a:1".into(), configured: "b:1".into() };
    let steps = [Step::CheckPort, Step::FreePort, Step::StartIfStopped, Step::RestartIfHung, Step::RemountOrRescue];
    let more_steps = [Step::CheckMemberIds, Step::ListenOnNetwork, Step::CorrectAddresses(Vec::new()), moved];
    let mut remedies = Vec::from_iter(steps.into_iter().chain(more_steps).map(Remedy::from));
    remedies.extend([
        Step::CompareInitialMembers { other: 0 }.into(),
        Step::StopOneLeader.into(),
        Step::Reserve { leader: NodeId(0) }.into(),
        Step::AddMember { needs_force: true }.into(),
        Remedy { may_need_format: true, ..Step::PutDirectoryBack.into() },
        Step::PutDirectoryBack.or_else(Procedure::Rejoin),
        Step::Remount.or_else(Procedure::StopAndRejoin),
        Step::RestoreIdentity { other: 0 }.or_else(Procedure::StopAndRejoin),
        Step::WaitForVote.or_else(Procedure::ReplaceVoter),
        Step::ConfirmCopy.or_else(Procedure::AcceptCopy { has_missing_voters: true }),
        Step::ReplaceOldCopies.or_else(Procedure::AcceptCopy { has_missing_voters: false }),
        Step::StartMembers.or_else(Procedure::TakeOver { survivor: 1 }),
    ]);
    remedies
}

/// Passes the name and the hint of every diagnostic to `check_hint`, for members that were started in these ways.
fn for_each_hint(starts: Vec<Option<StartInfo>>, mut check_hint: impl FnMut(&str, Hint)) {
    let mut check_problems = |problems: Vec<Problem>, members: &[PolledMember]| {
        for problem in problems.iter().filter(|problem| problem.member == Some(1)) {
            check_hint(problem.name, hint_for(problem, members));
        }
    };
    let problem =
        |name, remedy| Problem { name, member: Some(1), is_current: true, description: String::new(), remedy };
    for start in starts {
        let troubled = |report: Report| PolledMember { start: start.clone(), ..member(1, |own| *own = report) };
        let members = [member(0, |_| ()), troubled(member(1, |_| ()).response.unwrap())];
        let has_flags = uses_etcd_flags(&members[1], &members);
        let causes = causes::CAUSES.iter().map(|(name, _)| problem(name, Step::RemoveCause.into()));
        let further = further_remedies().into_iter().filter(|remedy| !(has_flags && remedy.may_need_format));
        check_problems(causes.chain(further.map(|remedy| problem("further", remedy))).collect(), &members);
        for set_state in CLUSTER_STATES {
            for mut report in unhealthy_reports() {
                set_state(&mut report.status);
                // A quarantine hides the other problems.
                for report in [report.clone(), Report { quarantine: None, ..report }] {
                    let members = [member(0, |other| set_state(&mut other.status)), troubled(report)];
                    check_problems(diagnose_cluster(&observations(&members), None), &members);
                }
            }
            let other = member(0, |report| {
                set_state(&mut report.status);
                report.status.reachable = vec![NodeId(0)];
            });
            let members = [other, PolledMember { start: start.clone(), ..unresponsive_member(1) }];
            check_problems(diagnose_cluster(&observations(&members), None), &members);
        }
    }
}

#[test]
fn members_of_a_chart_or_with_the_flags_of_etcd_get_no_hint_for_ios_serve() {
    let pod = "kubectl -n db delete pod ios-1";
    for (start, config, expected) in [
        (pod, package::CONFIG, "kubectl -n db logs ios-1"),
        ("", package::CONFIG, "start its container"),
        ("", StartupOptions::ETCD_FLAGS, "`etcdctl member add`"),
    ] {
        let mut members = [member(0, |report| report.status.reachable = vec![NodeId(0)]), unresponsive_member(1)];
        let start = start.into();
        let config = config.into();
        let client = "ios-1.ios-members.db.svc:8080".into();
        let startup_options = StartupOptions { start, config, client, ..StartupOptions::default() };
        members[1].start = Some(StartInfo { startup_options, is_local: false, is_blank: false });
        let hint = diagnostics_for(&members).remove(0).1;
        assert!(hint.contains(expected) && !hint.contains("ios serve") && !hint.contains("--join"), "{hint}");
    }
}

#[test]
fn a_full_quota_is_one_diagnostic() {
    let full = |report: &mut Report| report.usage.state = Utilization { used: 11, limit: 10 };
    let diagnostics = merge_cluster_wide(diagnose(&[member(0, full), member(1, full)]));
    assert!(matches!(diagnostics[..], [Diagnostic { name: "quota-exceeded", member: None, .. }]), "{diagnostics:?}");
}

#[test]
fn every_current_problem_comes_with_hint() {
    check_error("another cluster than n0", |report| report.status.cluster = Some(ClusterId(8)));
    check_error("waiting until all 2 members have been up once; missing: n0", |report| {
        report.status.cluster = None;
        report.status.reachable = vec![NodeId(1)];
    });
    check_error("it has no leader, although", |report| report.status.leader = None);
    check_error("no connection to n0: check the network between this member and n0", |report| {
        report.status.leader = None;
        report.status.reachable = vec![NodeId(1)];
    });
    check_error("ios member replace 1 --timeout 10m --endpoints", |report| report.status.role = ReportedRole::Learner);
    check_error("lost records", |report| {
        report.status.log_incomplete = true;
        report.scrub.unrepaired = Some("log".into());
    });
    check_error("lost records", |report| report.status.log_incomplete = true);
    check_error("until the repair is complete", |report| report.status.unreadable_entries = 1);
    check_error("it has no connection to n0", |report| report.status.reachable = vec![NodeId(1)]);
    check_warning("900 of at most 1000 requests", |report| {
        report.queued_commands = Utilization { used: 900, limit: 1000 }
    });
    check_error("it is in view 0.n1, while n0 leads view 1.n0", |report| {
        report.status.view = View { round: 0, node: NodeId(1) };
        report.status.leader = Some(NodeId(1));
    });
}

#[test]
fn lost_data_without_a_leader_points_to_recovery_only_if_all_members_are_linked() {
    for (lost_records, is_linked) in [(true, true), (true, false), (false, true), (false, false)] {
        let other = member(0, |report| {
            report.status.role = ReportedRole::PreCandidate;
            report.status.leader = None;
        });
        let damaged = member(1, |report| {
            report.status.log_incomplete = lost_records;
            report.lag = None;
            report.status.leader = None;
            report.status.reachable.retain(|node| is_linked || *node == NodeId(1));
        });
        let diagnostics: Vec<_> = diagnose(&[other, damaged]).iter().map(all_steps).collect();
        let mentions = |command| diagnostics.iter().any(|text| text.contains(command));
        assert!(mentions("ios recover") == is_linked && !mentions("--replace"), "{diagnostics:?}");
    }
}

#[test]
fn a_new_disk_without_a_leader_points_to_recovery_and_not_to_the_network() {
    let voter = member(0, |report| {
        report.status.leader = None;
        report.status.reachable = vec![NodeId(0)];
    });
    let new_disk = member(1, |report| {
        report.status.leader = None;
        report.status.role = ReportedRole::Learner;
    });
    let hints: Vec<_> = diagnose(&[voter, new_disk]).iter().map(all_steps).collect();
    assert!(hints.len() == 2 && hints.iter().all(|hint| hint.contains("ios recover")), "{hints:?}");
}

#[test]
fn no_recovery_is_advised_for_a_new_disk_while_a_voter_hangs_or_is_partitioned() {
    let partitioned = member(0, |report| {
        report.status.leader = None;
        report.status.reachable = vec![];
    });
    for voter in [unresponsive_member(0), partitioned] {
        let new_disk = member(1, |report| {
            report.status.leader = None;
            report.status.role = ReportedRole::Learner;
        });
        let diagnostics = diagnose(&[voter, new_disk]);
        assert!(diagnostics.iter().all(|diagnostic| !all_steps(diagnostic).contains("ios recover")), "{diagnostics:?}");
    }
}

#[test]
fn a_bootstrap_that_lacks_a_disk_points_to_recovery_unless_another_member_has_completed_it() {
    let waiting = |Report { status, .. }: &mut Report| {
        status.role = ReportedRole::Bootstrapping;
        status.view = View::ZERO;
        status.leader = None;
    };
    for (other, is_stuck) in [(unresponsive_member(0), true), (member(0, |_| ()), false)] {
        let diagnostics = diagnose(&[other, member(1, waiting)]);
        let diagnostic = diagnostics.iter().find(|diagnostic| diagnostic.name == "bootstrapping").unwrap();
        assert_eq!(all_steps(diagnostic).contains("ios recover"), is_stuck, "{diagnostics:?}");
        assert!(diagnostics.iter().all(|diagnostic| !all_steps(diagnostic).contains("--replace")), "{diagnostics:?}");
    }
}

#[test]
fn a_read_only_disk_is_repaired_before_a_recovery_is_advised() {
    let read_only = member(0, |report| {
        report.host.storage = Storage::ReadOnly;
        report.status.leader = None;
    });
    let corrupted = member(1, |report| {
        report.lag = None;
        report.status.leader = None;
    });
    let hints: Vec<_> = diagnose(&[read_only, corrupted]).iter().map(all_steps).collect();
    let mentions = |text| hints.iter().any(|hint| hint.contains(text));
    assert!(mentions("fix the disk problems first") && !mentions("ios recover"), "{hints:?}");
}

#[test]
fn learner_is_not_reported_as_a_partition() {
    let alone = |report: &mut Report| report.status.reachable = vec![NodeId(0)];
    let diagnostics =
        diagnostics_for(&[member(0, alone), member(1, |report| report.status.role = ReportedRole::Learner)]);
    assert!(matches!(&diagnostics[..], [(true, text)] if text.contains("has no vote yet")), "{diagnostics:?}");
}

#[test]
fn hint_for_storage_faults_says_whether_recovery_is_automatic() {
    for storage in [Storage::Full, Storage::ReadOnly, Storage::Silent, Storage::Shortage("no memory".to_owned())] {
        check_error("the member recovers automatically", |report| report.host.storage = storage);
    }
    check_error("no permission to write identity", |report| report.host.storage = Storage::Denied("identity".into()));
    let gone = |report: &mut Report| report.host.storage = Storage::Gone("identity was deleted".to_owned());
    check_error("let it rejoin with an empty directory", gone);
    let diagnostics = diagnose(&[member(0, gone), member(1, gone)]);
    assert!(diagnostics.iter().all(|diagnostic| diagnostic.next_step.starts_with("do not stop it")), "{diagnostics:?}");
}

#[test]
fn every_warning_comes_with_hint() {
    check_warning("[unsafe]", |report| report.host.is_durable = false);
    check_warning("take 30ms or longer", |report| report.host.sync_p99 = Nanos::millis(30));
    check_warning("512 MiB are free", |report| {
        report.host.disk = Utilization { used: (100 << 30) - (512 << 20), limit: 100 << 30 };
    });
    check_warning("950 of 1000 MiB of memory", |report| {
        report.host.memory = Utilization { used: 950 << 20, limit: 1000 << 20 };
    });
    check_warning("raise the hard limit to 4352", |report| {
        report.host.file_descriptors = Utilization { used: 4352, limit: 1024 };
    });
    check_warning("90 of at most 100 clients", |report| report.host.clients = Utilization { used: 90, limit: 100 });
    check_warning("its log holds 90 of at most 100 batches", |report| {
        report.log_entries = Utilization { used: 90, limit: 100 }
    });
    check_warning("9 unplanned elections in the last 10 minutes", |report| report.host.recent_elections = 9);
    check_warning("it runs 0.0.9, n0 runs 0.1.0", |report| report.host.version = "0.0.9".to_owned());
    let hint =
        "write client = \"127.0.0.1:8080\" for member 0 into /c/ios.toml. Then restart it: kill 101 && ios serve";
    check_warning(hint, |report| {
        report.client_addresses.insert(NodeId(0), "elsewhere:1".to_owned());
    });
}

#[test]
fn an_address_that_prevents_connections_is_a_current_problem() {
    let hint = "write client = \"127.0.0.1:8081\" for member 1 into /c/ios.toml";
    check_error(hint, |report| {
        report.client_addresses.insert(NodeId(1), "127.0.0.1:9999".to_owned());
    });
    let set_peer_port_of_n1 = |reporter: u8, port: u16, report: &mut Report| {
        report.host.peer_addresses.insert(NodeId(1), format!("127.0.0.1:{port}"));
        report.status.reachable = vec![NodeId(reporter)];
    };
    // Both members lack the connection, but there is only one cause, so only one diagnostic is reported.
    let diagnostics = diagnostics_for(&[
        member(0, |report| set_peer_port_of_n1(0, 1, report)),
        member(1, |report| set_peer_port_of_n1(1, 2, report)),
    ]);
    assert!(
        matches!(&diagnostics[..], [(true, text)] if text.contains("write peer = \"127.0.0.1:1\" for member 1")),
        "{diagnostics:?}"
    );
}

#[test]
fn hint_for_a_stopped_member_has_its_original_start_command() {
    let alone = |report: &mut Report| report.status.reachable = vec![NodeId(0)];
    let hint_after = |change: fn(&mut PolledMember)| {
        let mut members = [member(0, alone), unresponsive_member(1)];
        change(&mut members[1]);
        diagnostics_for(&members).remove(0).1
    };
    let command = "ios serve --id 1 --config /c/ios.toml --data /d/n1";
    assert_eq!(hint_after(|_| ()), format!("it does not respond (refused): start it again: {command}"));
    let elsewhere = hint_after(|member| member.start.as_mut().unwrap().is_local = false);
    assert!(
        elsewhere.contains(&format!("start it again on its machine, here: {command} | if its data is lost")),
        "{elsewhere}"
    );
    assert!(elsewhere.ends_with(&format!(": {command} --join 127.0.0.1:8080 --replace")), "{elsewhere}");
    let unknown = hint_after(|member| member.start = None);
    assert!(unknown.contains("`ios serve --id 1 --config FILE --data DIRECTORY`"), "{unknown}");
    assert!(unknown.contains("--id 1 --config FILE --data DIRECTORY --join 127.0.0.1:8080 --replace`"), "{unknown}");
    let blank = hint_after(|member| member.start.as_mut().unwrap().is_blank = true);
    assert!(blank.contains("/d/n1 is missing or empty: if the directory was moved"), "{blank}");
    assert!(blank.ends_with(&format!("{command} --join 127.0.0.1:8080 --replace")), "{blank}");
    let service = hint_after(|member| {
        let start = member.start.as_mut().unwrap();
        start.is_blank = true;
        start.startup_options.start = "systemctl restart ios".to_owned();
    });
    assert!(
        service.contains(": systemctl restart ios; ios member replace 1 --timeout 10m --endpoints 127.0.0.1:8081"),
        "{service}"
    );
    assert!(!service.contains("ios serve"), "`ios serve` would run as root, beside the service: {service}");
    let port_in_use = hint_after(|member| member.is_connected = true);
    assert!(port_in_use.ends_with(&format!("ss -ltnp 'sport = :8081'; {command}")), "{port_in_use}");
}

#[test]
fn hint_for_a_member_missing_during_bootstrap_is_to_run_init() {
    let bootstrap = |report: &mut Report| {
        report.status.reachable = vec![NodeId(0)];
        report.status.cluster = None;
    };
    let mut members = [member(0, bootstrap), unresponsive_member(1)];
    members[1].start = None;
    let hint = all_steps(diagnose(&members).iter().find(|diagnostic| diagnostic.member == Some(1)).unwrap());
    assert!(hint.contains("`ios init --id 1 ") && !hint.contains("--join"), "{hint}");
}

#[test]
fn hint_for_a_foreign_cluster_at_a_member_address_has_stop_and_start_commands() {
    let other_cluster = |report: &mut Report| report.status.cluster = Some(ClusterId(8));
    // A member of another cluster responds at member 1's address. Member 0 knows how the real member 1 was started.
    let mut members = [member(0, |_| ()), member(1, other_cluster)];
    let expected_options = members[1].start.clone().unwrap().startup_options;
    members[0].response.as_mut().unwrap().member_startup_options.insert(NodeId(1), expected_options);
    members[1].start.as_mut().unwrap().startup_options.stop = "kill 999".to_owned();
    assert!(diagnostics_for(&members)[0].1.ends_with("--replace"), "the same command would bring the same data back");
    members[1].start.as_mut().unwrap().startup_options.start = "ios serve --data /other".to_owned();
    let diagnostics = diagnostics_for(&members);
    assert!(
        diagnostics[0].1.ends_with("kill 999 && ios serve --id 1 --config /c/ios.toml --data /d/n1"),
        "{diagnostics:?}"
    );
}

#[test]
fn state_divergence_is_blamed_on_the_minority_or_on_both_sides_of_a_tie() {
    let members = [member(0, |_| ()), member(1, |report| report.status.state_hash = 2)];
    let diagnostics = diagnose(&members);
    assert_eq!(diagnostics.iter().map(|diagnostic| diagnostic.member).collect::<Vec<_>>(), [Some(0), Some(1)]);
    assert!(diagnostics[1].description.contains("differs from that of n0 at index 10"), "{diagnostics:?}");
    let diagnostics = diagnose(&[0, 1, 2].map(|id| member(id, |report| report.status.state_hash = u64::from(id % 2))));
    assert_eq!(diagnostics.iter().map(|diagnostic| diagnostic.member).collect::<Vec<_>>(), [Some(1)]);
}

#[test]
fn a_member_is_behind_by_time_and_not_by_the_number_of_entries() {
    let far_ahead = |report: &mut Report| report.status.commit_index = Index(20_000);
    let diagnostics_after = |seconds| {
        diagnostics_for(&[member(0, far_ahead), member(1, |report| report.behind_for = Nanos::secs(seconds))])
    };
    assert_eq!(diagnostics_after(2), []);
    let diagnostics = diagnostics_after(3);
    assert!(matches!(&diagnostics[..], [(true, text)] if text.contains("to serve reads for 3s")), "{diagnostics:?}");
}

#[test]
fn stopped_member_is_distinguished_from_unreachable_member() {
    let description = |reachable: Vec<NodeId>| {
        let mut diagnostics =
            diagnose(&[member(0, |report| report.status.reachable = reachable), unresponsive_member(1)]);
        assert_eq!((diagnostics.len(), diagnostics[0].member), (1, Some(1)), "only the silent member has a problem");
        diagnostics.remove(0).description
    };
    assert_eq!(description(vec![NodeId(0)]), "it does not respond (refused)");
    assert_eq!(
        description(vec![NodeId(0), NodeId(1)]),
        "it is running, but does not respond to this machine (refused)"
    );
}

#[test]
fn a_wrong_member_at_an_address_is_noticed() {
    let mut members = [member(0, |_| ()), member(1, |_| ())];
    members[1].endpoint = members[0].endpoint.clone();
    let diagnostics = diagnostics_for(&members);
    assert!(diagnostics[0].1.contains("127.0.0.1:8080 is the address of n0, but n1 responds"), "{diagnostics:?}");
}

#[test]
fn clock_skew_is_measured_against_the_median() {
    let mut members = [member(0, |_| ()), member(1, |_| ())];
    members[1].clock_offset_ns = -3_000_000_000;
    assert!(diagnostics_for(&members)[0].1.contains("its clock is 3.0s behind"));
    members[0].clock_offset_ns = members[1].clock_offset_ns;
    assert_eq!(diagnose(&members), []);
}

#[test]
fn a_loopback_address_is_reported_as_the_cause_of_missing_links() {
    let loopback = |report: &mut Report| report.host.loopback_peer_address = Some("127.0.1.1:8090".to_owned());
    check_warning("listen_peer = \"0.0.0.0:8090\"", loopback);
    check_error("on 127.0.1.1:8090, a loopback address", |report| {
        loopback(report);
        report.status.cluster = None;
        report.status.reachable = vec![NodeId(1)];
    });
}

#[test]
fn refused_connection_is_not_reported_as_a_hang() {
    let mut members = [member(0, |_| ()), unresponsive_member(1)];
    members[1].endpoint = "db1:8081".to_owned();
    let hint = diagnostics_for(&members).remove(0).1;
    assert!(hint.contains("`getent hosts db1`") && !hint.contains("restart"), "{hint}");
    members[1].is_connected = true;
    members[1].start.as_mut().unwrap().startup_options.start = "systemctl restart ios".to_owned();
    assert!(diagnostics_for(&members)[0].1.ends_with("restart it as root on its machine, here: systemctl restart ios"));
}
