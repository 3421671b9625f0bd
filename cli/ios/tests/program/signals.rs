//! Signal handling of long-running commands: ignored signals stay ignored, and the reload signals (SIGHUP, SIGUSR1,
//! SIGUSR2) do not stop `ios`.

use crate::{
    fixture::{Cluster, clean_environment, eventually, ignores_signal, setsid_path},
    locking::{RunningCommand, command, start_one_member, wait_for_lines},
};
use rustix::process::{Pid, Signal};
use std::process::{Command, Stdio};

/// Starts `ios` without a terminal, and with the listed `signals` ignored.
fn start_ignoring(cluster: &Cluster, signals: &str, arguments: &[&str]) -> RunningCommand {
    let ios = command(cluster, arguments);
    let mut launcher = Command::new(setsid_path());
    clean_environment(&mut launcher);
    launcher.args(["env", &format!("--ignore-signal={signals}")]).arg(ios.get_program()).args(ios.get_args());
    RunningCommand::spawn(launcher.current_dir(cluster.root.path()).stdout(Stdio::null()))
}

/// A *wrapper* is an `ios` command that runs another command, such as `ios lock NAME -- COMMAND`.
#[test]
fn ignored_signals_stay_ignored_for_the_wrapper_and_its_command() {
    let (cluster, _) = start_one_member();
    for (file, wrapper) in [
        ("lock", &["lock", "job", "--", "sh", "-c"][..]),
        ("register", &["register", "key", "value", "--", "sh", "-c"]),
        ("watch", &["watch", "conf/", "--exec"]),
    ] {
        let script = format!("echo $$ > {file}; exec sleep 60");
        let running = start_ignoring(&cluster, "HUP,INT,QUIT", &[wrapper, &[&script]].concat());
        let child = Pid::from_raw(wait_for_lines(&cluster, file, 1)[0].parse().unwrap()).unwrap();
        for signal in [Signal::HUP, Signal::INT, Signal::QUIT] {
            assert!(ignores_signal(running.pid(), signal) && ignores_signal(child, signal), "{file}: {signal:?}");
        }
        assert!(!ignores_signal(child, Signal::PIPE) && !ignores_signal(child, Signal::TERM), "{file}");
    }
    let mut holder = start_ignoring(&cluster, "CHLD", &["lock", "other", "--", "sh", "-c", "exit 42"]);
    assert_eq!(holder.exit_code(), Some(42));
}

#[test]
fn signals_that_are_not_ignored_reach_the_command() {
    let (cluster, _) = start_one_member();
    let script = "for s in HUP INT QUIT USR1 USR2 ALRM TERM; do trap \"echo $s >> got\" $s; done; echo ready > got
                  until [ -e end ]; do sleep 0.02; done 2> /dev/null; exit 42";
    let mut holder =
        RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", &format!("ulimit -c 0; {script}")]);
    let signals = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::TERM];
    for (line_count, signal) in (1..).zip(signals) {
        wait_for_lines(&cluster, "got", line_count);
        holder.signal(signal);
    }
    assert_eq!(wait_for_lines(&cluster, "got", 8).join(" "), "ready HUP INT QUIT USR1 USR2 ALRM TERM");
    std::fs::write(cluster.root.path().join("end"), "").unwrap();
    assert_eq!(holder.exit_code(), Some(42));
}

/// A *standby* is a candidate of `ios elect` that waits in the queue while another candidate leads.
#[test]
fn a_standby_survives_reload_signals_and_leaves_the_queue_on_sigterm() {
    let (cluster, _) = start_one_member();
    let _leader = RunningCommand::start(&cluster, &["elect", "job", "a", "--", "sh", "-c", "echo > held; sleep 60"]);
    wait_for_lines(&cluster, "held", 1);
    let mut standby = start_ignoring(&cluster, "PIPE", &["elect", "job", "b", "--", "true"]);
    standby.wait_for_notice("waiting");
    for (signal, name) in [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1"), (Signal::USR2, "SIGUSR2")] {
        standby.signal(signal);
        standby.wait_for_notice(&format!("{name} ignored"));
    }
    standby.signal(Signal::TERM);
    assert_eq!(standby.exit_code(), Some(128 + 15));
    assert_eq!(cluster.ios(&["count", "--prefix", "job/"]), "1\n");
}

#[test]
fn a_member_survives_reload_signals_and_stops_cleanly_on_sigquit() {
    let mut cluster = Cluster::prepare(1, "");
    cluster.start_member_with_setup(0, "trap '' INT");
    cluster.leader();
    assert!(ignores_signal(cluster.pid(0), Signal::INT));
    for (signal, name) in [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1"), (Signal::USR2, "SIGUSR2")] {
        cluster.signal(0, signal);
        eventually(name, || cluster.log(0).contains(&format!("{name} is ignored")));
    }
    cluster.ios(&["put", "a", "1"]);
    cluster.signal(0, Signal::QUIT);
    assert_eq!(cluster.wait(0), Some(0));
}

#[test]
fn a_series_of_backups_survives_sighup() {
    let (cluster, _) = start_one_member();
    cluster.ios(&["put", "a", "1"]);
    let mut series = start_ignoring(&cluster, "PIPE", &["backup", "--every", "1h", "ios.backup"]);
    let files = || std::fs::read_dir(cluster.root.path()).unwrap().map(|file| file.unwrap().file_name());
    eventually("there is a backup", || files().any(|name| name.to_string_lossy().contains("backup")));
    series.signal(Signal::HUP);
    series.wait_for_notice("SIGHUP ignored");
    series.signal(Signal::TERM);
    assert_eq!(series.exit_code(), None);
}
