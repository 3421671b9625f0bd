//! `ios lock` and related commands against real members. Nobody else gets a lock while the holder's command runs.

use crate::fixture::{Cluster, assert_success, backups::restore_cluster, eventually, pages::transcript};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread::sleep,
    time::Duration,
};

/// A running `ios` command, and the file that receives its standard error. Dropping it kills the process.
pub struct RunningCommand(pub Child, tempfile::NamedTempFile);

impl RunningCommand {
    pub fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        Self::spawn(command(cluster, arguments).stdout(Stdio::null()))
    }

    pub fn spawn(command: &mut Command) -> Self {
        let stderr = tempfile::NamedTempFile::new().unwrap();
        Self(command.stderr(stderr.reopen().unwrap()).spawn().unwrap(), stderr)
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    pub fn stderr(&self) -> String {
        fs::read_to_string(self.1.path()).unwrap()
    }

    /// Waits until standard error contains this text.
    pub fn wait_for_notice(&self, text: &str) {
        eventually(text, || self.stderr().contains(text));
    }

    /// Waits until the process exits. Returns `None` if a signal has killed it.
    pub fn exit_code(&mut self) -> Option<i32> {
        eventually("the process ends", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        if std::thread::panicking() {
            eprintln!("standard error of process {}:\n{}", self.0.id(), self.stderr());
        }
    }
}

/// Builds an `ios` command that runs in the cluster's directory. `--config` is inserted right after the first argument,
/// because the option must come before any `--`.
pub fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = cluster.command(&arguments[..1]);
    command.args(&arguments[1..]).current_dir(cluster.root.path());
    command
}

/// Runs a command to completion, and returns its exit code and standard error.
pub fn exit_code_and_stderr(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let mut running = RunningCommand::start(cluster, arguments);
    (running.exit_code().expect("the command is not killed by a signal"), running.stderr())
}

/// Waits until a file in the cluster's directory has at least `count` lines, and returns them all.
pub fn wait_for_lines(cluster: &Cluster, file: &str, count: usize) -> Vec<String> {
    let read = || fs::read_to_string(cluster.root.path().join(file)).unwrap_or_default();
    eventually(&format!("{file} has {count} lines"), || read().matches('\n').count() >= count);
    read().lines().map(str::to_owned).collect()
}

/// Runs a command that must succeed, and returns its standard output.
fn stdout_of(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = command(cluster, arguments).output().unwrap();
    assert_success(&output);
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a one-member cluster. Also returns the path of a scratch file for commands to write to.
pub fn start_one_member() -> (Cluster, PathBuf) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let file = cluster.root.path().join("written");
    (cluster, file)
}

fn file_size(file: &PathBuf) -> u64 {
    fs::metadata(file).map_or(0, |file| file.len())
}

#[test]
fn lock_passes_a_token_to_its_command_and_returns_the_exit_code() {
    let (cluster, _) = start_one_member();
    let echo = |name: &str| stdout_of(&cluster, &["lock", "job", "--", "sh", "-c", &format!("echo ${name}")]);
    let token = || echo("IOS_LOCK_TOKEN").trim().parse::<u64>().unwrap();
    assert!(token() < token());
    assert!(echo("IOS_CONFIG").contains("ios.toml"), "the command must reach the cluster of its lock");
    let lock_key = echo("IOS_LOCK_KEY");
    assert!(lock_key.starts_with("job/"), "{lock_key}");
    assert_eq!(RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", "exit 42"]).exit_code(), Some(42));
    assert_eq!(cluster.ios(&["ls", "job/"]), "", "the lock leaves no key behind");
}

#[test]
fn command_of_a_killed_or_suspended_holder_has_exited_when_the_next_holder_starts() {
    let (cluster, file) = start_one_member();
    for signal in [Signal::KILL, Signal::STOP] {
        let _ = fs::remove_file(&file);
        let write = format!("while :; do echo >> {}; sleep 0.01; done", file.display());
        let holder = RunningCommand::start(&cluster, &["lock", "job", "--ttl", "1s", "--", "sh", "-c", &write]);
        eventually("the command runs", || file_size(&file) > 0);
        holder.signal(signal);
        let measure = format!("wc -c < {0}; sleep 0.3; wc -c < {0}", file.display());
        let sizes = stdout_of(&cluster, &["lock", "job", "--", "sh", "-c", &measure]);
        let [before, after] = sizes.lines().collect::<Vec<_>>()[..] else { panic!("{sizes}") };
        assert_eq!(before, after, "after {signal:?}, the command still runs");
    }
}

#[test]
fn lock_wait_times_out() {
    let (cluster, file) = start_one_member();
    let script = format!("echo > {}; sleep 60", file.display());
    let mut holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", &script]);
    eventually("the lock is held", || file_size(&file) > 0);
    assert_eq!(RunningCommand::start(&cluster, &["lock", "job", "--wait", "100ms", "--", "true"]).exit_code(), Some(9));
    // The signal terminates the command, and the lock is released at once.
    holder.signal(Signal::TERM);
    assert_eq!(holder.exit_code(), Some(128 + 15));
    assert_eq!(RunningCommand::start(&cluster, &["lock", "job", "--wait", "5s", "--", "true"]).exit_code(), Some(0));
}

#[test]
fn sigterm_terminates_a_suspended_command() {
    let (cluster, file) = start_one_member();
    let script = format!("echo $$ > {}; kill -STOP 0; sleep 60", file.display());
    let mut holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", &script]);
    eventually("the command is stopped", || {
        let pid = fs::read_to_string(&file).unwrap_or_default();
        let state = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        state.contains(") T ")
    });
    holder.signal(Signal::TERM);
    eventually("`ios lock` ends", || holder.0.try_wait().unwrap().is_some());
    assert_eq!(holder.exit_code(), Some(128 + 15));
}

#[test]
fn command_is_terminated_when_its_lock_is_lost() {
    let (cluster, file) = start_one_member();
    let script = format!("echo > {}; sleep 60", file.display());
    let mut holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", &script]);
    eventually("the lock is held", || file_size(&file) > 0);
    cluster.ios(&["delete", "--prefix", "job/"]);
    assert_eq!(holder.exit_code(), Some(10));
}

#[test]
fn leader_command_prints_the_winners_value_and_a_semaphore_has_several_holders() {
    let (cluster, file) = start_one_member();
    assert_eq!(RunningCommand::start(&cluster, &["leader", "scheduler"]).exit_code(), Some(3));
    let _leader = RunningCommand::start(&cluster, &["elect", "scheduler", "host-1", "--", "sleep", "60"]);
    eventually("there is a leader", || {
        let output = cluster.command(&["leader", "scheduler"]).output().unwrap();
        output.stdout == b"host-1\n"
    });
    let script = format!("echo >> {}; sleep 60", file.display());
    let start = || RunningCommand::start(&cluster, &["semaphore", "pool", "--permits", "2", "--", "sh", "-c", &script]);
    let _holders = [start(), start(), start()];
    eventually("two commands hold a permit", || file_size(&file) == 2);
}

#[test]
fn held_lock_and_unreachable_cluster_have_different_exit_codes() {
    let (mut cluster, _) = start_one_member();
    let attempts = [&["--try"][..], &["--wait", "0s"], &["--wait", "1ms"]];
    let codes = |cluster: &Cluster, timeout: &str| {
        attempts.map(|wait| {
            exit_code_and_stderr(cluster, &[&["lock", "job", "--timeout", timeout], wait, &["--", "true"]].concat()).0
        })
    };
    assert_eq!(codes(&cluster, "15s"), [0; 3]);
    let _holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", "echo > held; sleep 60"]);
    wait_for_lines(&cluster, "held", 1);
    assert_eq!(codes(&cluster, "15s"), [9; 3]);
    let result = exit_code_and_stderr(&cluster, &["lock", "job", "--try", "--conflict-exit-code", "75", "--", "true"]);
    assert_eq!(result, (75, String::new()));
    let result =
        exit_code_and_stderr(&cluster, &["lock", "job", "--wait", "100ms", "--conflict-exit-code", "0", "--", "true"]);
    assert_eq!(result, (0, String::new()));
    let mut waiter =
        RunningCommand::start(&cluster, &["lock", "job", "--wait", "3s", "--timeout", "200ms", "--", "true"]);
    waiter.wait_for_notice("waiting");
    cluster.kill(0);
    assert_eq!(codes(&cluster, "200ms"), [6; 3]);
    assert_eq!(waiter.exit_code(), Some(6));
}

#[test]
fn a_job_runs_once_per_period_and_failed_runs_do_not_count() {
    let (cluster, _) = start_one_member();
    let start = |period, script| {
        RunningCommand::start(&cluster, &["lock", "job", "--once-per", period, "--", "sh", "-c", script])
    };
    assert_eq!(start("1d", "exit 1").exit_code(), Some(1));
    assert_eq!(start("1d", "kill -9 $$").exit_code(), Some(128 + 9));
    assert_eq!(cluster.ios(&["lease", "ls"]), "", "a failed run leaves no lease behind");
    let mut hosts = [(); 3].map(|()| start("1d", "echo >> runs"));
    let mut codes = hosts.each_mut().map(|host| host.exit_code().unwrap());
    codes.sort_unstable();
    assert_eq!((codes, wait_for_lines(&cluster, "runs", 1).len()), ([0, 3, 3], 1));
    assert_eq!(
        exit_code_and_stderr(&cluster, &["lock", "job", "--try", "--", "true"]).0,
        0,
        "a finished run holds no lock"
    );
    let hint = hosts.iter().map(RunningCommand::stderr).find(|text| text.contains("not run")).unwrap();
    cluster.ios(&["delete", hint.split_once("ios delete ").unwrap().1.trim()]);
    assert_eq!(start("500ms", "true").exit_code(), Some(0));
    eventually("the next period begins", || start("500ms", "true").exit_code() == Some(0));
}

#[test]
fn a_shorter_period_applies_at_once() {
    let (cluster, _) = start_one_member();
    let code = |period| exit_code_and_stderr(&cluster, &["lock", "job", "--once-per", period, "--", "true"]).0;
    assert_eq!((code("7d"), code("1d")), (0, 3));
    eventually("the shorter period is over", || code("200ms") == 0);
}

#[test]
fn a_period_ends_on_time_after_an_outage_and_after_a_restore() {
    let (mut cluster, backup) = start_one_member();
    let run = |cluster: &Cluster, name, period, script| {
        exit_code_and_stderr(cluster, &["lock", name, "--once-per", period, "--", "sh", "-c", script]).0
    };
    assert_eq!(run(&cluster, "daily", "1d", "true"), 0);
    // The period counts from the start of the run, so less than half of it has to pass after the run.
    assert_eq!(run(&cluster, "frequent", "8s", "sleep 4"), 0);
    cluster.ios(&["backup", backup.to_str().unwrap()]);
    cluster.kill(0);
    sleep(Duration::from_millis(3300));
    cluster.start_member(0);
    cluster.leader();
    assert_eq!(run(&cluster, "frequent", "8s", "true"), 0, "after an outage");
    assert_eq!(run(&cluster, "daily", "1d", "true"), 3);
    cluster.kill(0);

    let restored = restore_cluster(1, &backup, &[]);
    assert_eq!(run(&restored, "frequent", "8s", "true"), 0, "after a restore");
    assert_eq!(run(&restored, "daily", "1d", "true"), 3);
}

#[test]
fn nested_names_have_their_own_holders() {
    let (cluster, _) = start_one_member();
    let hold = |arguments: &[&str]| {
        let holder =
            RunningCommand::start(&cluster, &[arguments, &["--", "sh", "-c", "echo held >&2; sleep 600"]].concat());
        eventually("the command waits or runs", || !holder.stderr().is_empty());
        assert_eq!(holder.stderr(), "held\n", "{arguments:?}");
        holder
    };
    let _nested = [hold(&["elect", "scheduler/eu", "eu"]), hold(&["semaphore", "scheduler/1f", "--permits", "3"])];
    assert_eq!(exit_code_and_stderr(&cluster, &["leader", "scheduler"]).0, 3);
    assert_eq!(exit_code_and_stderr(&cluster, &["lock", "scheduler", "--try", "--", "true"]).0, 0);
    assert_eq!(
        exit_code_and_stderr(&cluster, &["semaphore", "scheduler", "--permits", "2", "--try", "--", "true"]).0,
        0
    );

    let _outer = hold(&["elect", "scheduler", "global"]);
    let _later = [hold(&["lock", "scheduler/us"]), hold(&["lock", "scheduler/eu/west"])];
    assert_eq!(cluster.ios(&["leader", "scheduler"]), "global\n");
    assert_eq!(cluster.ios(&["leader", "scheduler/eu"]), "eu\n");
    let (code, error) = exit_code_and_stderr(&cluster, &["lock", "scheduler", "--try", "--", "true"]);
    assert!(code == 9 && error.contains("is ahead: global"), "{code}: {error}");
    let listing = cluster.ios(&["lock", "ls", "-o", "simple"]);
    assert_eq!(listing.matches(", holds, ").count(), 5, "{listing}");
}

#[test]
fn lock_value_identifies_the_holder_but_omits_the_arguments_of_its_command() {
    let (cluster, _) = start_one_member();
    for arguments in [&["lock", "job"][..], &["semaphore", "pool", "--permits", "2"]] {
        let holder = RunningCommand::start(&cluster, &[arguments, &["--", "sh", "-c", "sleep 60", "secret"]].concat());
        eventually("the lock or permit is held", || exit_code_and_stderr(&cluster, &["leader", arguments[1]]).0 == 0);
        let text = cluster.ios(&["leader", arguments[1]]);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((&value["pid"], &value["program"]), (&holder.0.id().into(), &"sh".into()));
        assert_eq!(value["host"], rustix::system::uname().nodename().to_str().unwrap());
        assert!(value["started"].as_str().unwrap().ends_with('Z') && !text.contains("secret"), "{text}");
    }
}

#[test]
fn mismatched_permit_count_is_an_error() {
    let (cluster, _) = start_one_member();
    let script = "echo > held; sleep 60";
    let _holder = RunningCommand::start(&cluster, &["semaphore", "x", "--permits", "1", "--", "sh", "-c", script]);
    wait_for_lines(&cluster, "held", 1);
    let (code, error) = exit_code_and_stderr(&cluster, &["semaphore", "x", "--permits", "5", "--", "true"]);
    assert!(code == 4 && error.contains("permits is 1 for the holder"), "{code}: {error}");
}

#[test]
fn lock_name_that_is_a_prefix_of_other_keys_is_rejected_without_hint_to_delete_them() {
    let (cluster, _) = start_one_member();
    cluster.ios(&["put", "deploy/version", "7"]);
    for arguments in [&["lock", "deploy", "--", "true"][..], &["leader", "deploy"]] {
        let (code, error) = exit_code_and_stderr(&cluster, arguments);
        assert!(code == 4 && error.contains("\"deploy.lock\"") && !error.contains("delete"), "{code}: {error}");
    }
    assert_eq!(exit_code_and_stderr(&cluster, &["lock", "deploy.lock", "--", "true"]).0, 0);
    assert_eq!(cluster.ios(&["get", "deploy/version"]), "7\n");
}

#[test]
fn elections_page_transcripts_match() {
    let (cluster, _) = start_one_member();
    let mut candidates = Vec::new();
    let (_, section) = include_str!("../../../../docs/recipes/locks.md").split_once("## Elections").unwrap();
    for (command, expected_output) in transcript(section) {
        let arguments: Vec<&str> = command.split(' ').collect();
        match arguments[..] {
            ["ios", "elect", name, value, "--", "./scheduler", "&"] => {
                assert_eq!(expected_output, "");
                // A short lease, so that the test is fast.
                let candidate = ["elect", name, value, "--ttl", "2s", "--", "sleep", "60"];
                candidates.push(RunningCommand::start(&cluster, &candidate));
            }
            ["kill", "-9", "%1"] => candidates[0].signal(Signal::KILL),
            ["ios", "leader", name] => eventually(&format!("{expected_output} leads"), || {
                cluster.command(&["leader", name]).output().unwrap().stdout == expected_output.as_bytes()
            }),
            ["ios", "leader", name, "--watch"] => {
                let mut command = cluster.command(&["leader", name, "--watch"]);
                let mut watcher = RunningCommand::spawn(command.stdout(Stdio::piped()));
                let mut lines = BufReader::new(watcher.0.stdout.take().unwrap()).lines();
                expected_output.lines().for_each(|line| assert_eq!(lines.next().unwrap().unwrap(), line));
            }
            _ => panic!("{command}"),
        }
    }
}
