//! Tests in which `strace` makes a member's system calls fail or wait, or `faketime` gives a member a wrong clock.

use crate::{
    fixture::{
        Cluster, Process, clean_environment,
        doctor::{SLOW_ELECTIONS, doctor_diagnostics, run_with_json_output, slowest_phase},
        eventually, exit_code_and_output,
        http::get,
    },
    tools::{faketime_library, tool},
};
use iosdb_client::driver::query_report;
use iosdb_core::Nanos;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs::{self, File},
    process::{Child, Stdio},
};

/// `strace` makes all writes fail as on a read-only file system.
#[test]
fn cluster_survives_a_read_only_file_system_of_one_member() {
    let cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let pid = cluster.pid(leader).as_raw_nonzero().to_string();
    let mut strace = tool("strace");
    strace.args(["-f", "-p", &pid, "-e", "trace=pwrite64", "-e", "inject=pwrite64:error=EROFS"]);
    let mut strace = strace.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let is_traced = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
        !status.contains("TracerPid:\t0\n")
    };
    let tasks = || fs::read_dir(format!("/proc/{pid}/task")).unwrap().map_while(Result::ok);
    eventually("strace is attached to all threads", || tasks().all(is_traced));
    assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");
    eventually("the member logs the problem", || cluster.log(leader).contains("its file system is read-only"));
    // On SIGTERM `strace` detaches, and writes succeed again.
    kill_process(Pid::from_child(&strace), Signal::TERM).unwrap();
    strace.wait().unwrap();
    let health = || cluster.command(&["health", "--timeout", "1s"]).output().unwrap();
    eventually("the cluster is healthy again", || health().status.success());
    assert_eq!(cluster.ios(&["get", "still"]), "here\n");
}

/// `strace` slows down all reads of the `identity` file, so that the member starts as slowly as with a large state.
#[test]
fn starting_member_is_live_but_not_ready() {
    let cluster = Cluster::prepare(1, "");
    let client = cluster.client_address(0);
    let http = cluster.http_address(0);
    // Killing `strace` would not stop the member. So the member runs with `--until-eof`, and the test stops it by
    // closing its stdin.
    let serve = cluster.command(&["serve", "--until-eof"]);
    let mut strace = tool("strace");
    clean_environment(&mut strace);
    strace.args(["-f", "-o", "/dev/null", "-e", "trace=pread64", "-e", "inject=pread64:delay_enter=500000", "-P"]);
    strace.arg(cluster.files_directory(0).join("identity")).arg(serve.get_program()).args(serve.get_args());
    strace
        .arg("--data")
        .arg(cluster.data(0))
        .stdin(Stdio::piped())
        .stderr(File::create(cluster.root.path().join("n0.log")).unwrap());
    let member = strace.spawn().unwrap();
    let mut member = Process(member);
    assert_eq!(get(http, "/livez"), (200, "ok\n".to_owned()));
    let (code, text) = get(http, "/readyz");
    assert!(code == 503 && text.contains("opening"), "{code} {text}");
    // Retry, because the member binds its client address later than its HTTP address.
    eventually("the member refuses native clients", || {
        query_report(client, Nanos::secs(20)).unwrap_err().to_string() == "the member is still starting"
    });
    eventually("the member is ready", || get(http, "/readyz").0 == 200);
    query_report(client, Nanos::secs(20)).unwrap();
    drop(member.0.stdin.take());
    assert_eq!(member.wait_for_exit().0, Some(0));
}

/// Uses `strace` to slow down the syncs of a running member.
struct SlowDisk(Child);

impl SlowDisk {
    fn attach_to(pid: Pid) -> Self {
        let delay = "inject=fdatasync:delay_enter=600000";
        let pid = pid.as_raw_nonzero().to_string();
        let mut command = tool("strace");
        command.args(["-f", "-p", &pid, "-e", "trace=fdatasync", "-e", delay, "-o", "/dev/null"]);
        Self(command.stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // SIGTERM makes `strace` detach, and the member keeps running.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

#[test]
fn a_slow_disk_is_reported_by_the_log_and_by_the_doctor() {
    // The threshold is a generous 500 ms, because the machine's real disk may be slow briefly.
    let cluster = Cluster::start(1, &format!("{SLOW_ELECTIONS}[node]\nslow_request = \"500ms\"\n"));
    cluster.leader();
    cluster.ios(&["put", "a", "0"]);
    assert_eq!(slowest_phase(&cluster, 0), None);
    let disk = SlowDisk::attach_to(cluster.pid(0));
    eventually("a slow request is blamed on the disk", || {
        cluster.ios(&["put", "a", "1"]);
        slowest_phase(&cluster, 0).as_deref() == Some("sync")
    });
    let reports_slow_disk =
        |diagnostic: &Value| diagnostic["what"].as_str().unwrap().contains("its disk is slow: 1% of syncs take");
    eventually("the doctor finds the disk slow", || {
        let (reported, code) = run_with_json_output(&cluster, &["doctor"]);
        code == 8 && reported.iter().any(reports_slow_disk)
    });
    drop(disk);
}

#[test]
fn doctor_finds_a_wrong_clock() {
    let mut cluster = Cluster::prepare(3, SLOW_ELECTIONS);
    cluster.start_member_with_setup(1, &format!("export LD_PRELOAD={} FAKETIME=+3600s", faketime_library().display()));
    [0, 2].into_iter().for_each(|id| cluster.start_member(id));
    eventually("every member knows the leader", || {
        (0..3).all(|id| cluster.status(id).is_some_and(|status| status.leader.is_some()))
    });
    if cluster.leader() == 1 {
        cluster.ios(&["transfer", "--to", "0"]);
        eventually("every member knows the new leader", || {
            (0..3).all(|id| cluster.status(id).and_then(|status| status.leader).is_some_and(|leader| leader.0 == 0))
        });
    }
    let reported = doctor_diagnostics(&cluster);
    assert!(matches!(&reported[..], [(Some(1), message)] if message.contains("its clock is")), "{reported:?}");
    // Timestamps use the median of the voters' clocks, so the two correct clocks outvote the leader's wrong one.
    cluster.ios(&["transfer", "--to", "1"]);
    cluster.ios(&["put", "k", "1"]);
    eventually("the change is in the past", || {
        cluster.command(&["get", "k", "--at", "0s"]).output().unwrap().stdout == b"1\n"
    });
    // Stop the member gracefully: if it is killed, `faketime` leaves shared memory behind.
    cluster.signal(1, Signal::TERM);
    cluster.wait(1);
}

#[test]
fn commands_do_not_derive_a_revision_from_a_clock_that_has_been_reset() {
    let with_reset_clock = |cluster: &Cluster, arguments: &[&str]| {
        let mut command = cluster.command(arguments);
        command.env("LD_PRELOAD", faketime_library()).env("FAKETIME", "-2d").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        exit_code_and_output(&mut command)
    };
    let needs_override = |cluster: &Cluster, arguments: &[&str]| {
        let (code, text) = with_reset_clock(cluster, arguments);
        assert!(code == 4 && text.contains("the clock of this machine shows"), "{text}");
        let (code, text) = with_reset_clock(cluster, &[arguments, &["--ignore-clock"]].concat());
        assert_eq!(code, 0, "{text}");
    };
    let mut old_cluster = Cluster::start(1, "");
    old_cluster.ios(&["put", "a", "1"]);
    let export = old_cluster.root.path().join("export");
    fs::write(&export, old_cluster.ios(&["export"])).unwrap();
    let new_cluster = Cluster::start(1, "");
    new_cluster.leader();
    needs_override(&new_cluster, &["import", export.to_str().unwrap()]);

    old_cluster.signal(0, Signal::TERM);
    old_cluster.wait(0);
    let other = new_cluster.status(0).unwrap().cluster.unwrap().to_string();
    needs_override(&old_cluster, &["recover", "resume", old_cluster.data(0).to_str().unwrap(), "--abandon", &other]);
}
