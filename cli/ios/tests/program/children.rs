//! The lifetime of child processes: none outlives the lock that it runs under, or the `ios` command that started it.
//!
//! The *holder* is the `ios lock` process. The *guard* is its child process, which runs the user's command. A *job* is
//! a process that this command starts, or the command itself.

use crate::{
    fixture::{Cluster, IOS, assert_success, clean_environment, eventually, setsid_path},
    locking::{RunningCommand, command, exit_code_and_stderr, start_one_member, wait_for_lines},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::Write,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
};

/// Starts four jobs that ignore SIGTERM and leave the process group. Each appends its process id to `pids`.
const START_ESCAPING_JOBS: &str = r#"job='trap "" TERM; echo $$ >> pids; exec sleep 60'
    timeout 60 sh -c "$job" & "$setsid" sh -c "$job" & ("$setsid" sh -c "$job" &)
    timeout 60 sh -c 'sh -c "$0"; :' "$job" &
    until [ "$(cat pids 2> /dev/null | wc -l)" -ge 4 ]; do sleep 0.02; done"#;

/// Waits for `count` process ids in the file `pids`.
fn wait_for_pids(cluster: &Cluster, count: usize) -> Vec<Pid> {
    let lines = wait_for_lines(cluster, "pids", count);
    lines.iter().map(|line| Pid::from_raw(line.parse().unwrap()).unwrap()).collect()
}

fn is_running(pid: &Pid) -> bool {
    fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid())).is_ok_and(|stat| !stat.contains(") Z "))
}

/// The only child of a process.
fn child_of(parent: Pid) -> Pid {
    let stats =
        fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read_to_string(entry.ok()?.path().join("stat")).ok());
    let mut children = stats.filter(|stat| {
        stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)) == Some(&parent.as_raw_pid().to_string())
    });
    Pid::from_raw(children.next().unwrap().split(' ').next().unwrap().parse().unwrap()).unwrap()
}

/// Injects `fault` while a lock is held. Checks that the holder's jobs have all exited before the next holder starts.
fn assert_no_job_survives(fault: impl FnOnce(&mut Cluster, &RunningCommand)) -> (Cluster, RunningCommand) {
    let (mut cluster, _) = start_one_member();
    let script = format!("setsid='{}'; {START_ESCAPING_JOBS}; until [ -e end ]; do sleep 0.02; done", setsid_path());
    let holder = RunningCommand::start(&cluster, &["lock", "job", "--ttl", "3s", "--", "sh", "-c", &script]);
    wait_for_pids(&cluster, 4);
    let check = "for pid in $(cat pids); do kill -9 $pid && exit 1; done; exit 0";
    let mut next_holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", check]);
    next_holder.wait_for_notice("waiting");
    fault(&mut cluster, &holder);
    assert_eq!(next_holder.exit_code(), Some(0), "a job still runs after the next holder has started");
    (cluster, holder)
}

#[test]
fn lock_is_released_only_after_all_descendants_have_exited() {
    let finish_command =
        |cluster: &mut Cluster, _: &RunningCommand| fs::write(cluster.root.path().join("end"), "").unwrap();
    let (_cluster, mut holder) = assert_no_job_survives(finish_command);
    assert_eq!(holder.exit_code(), Some(0));
    assert!(holder.stderr().contains("terminating the processes that it left running"));
}

#[test]
fn descendants_are_killed_when_the_cluster_stops_responding() {
    let (_cluster, mut holder) = assert_no_job_survives(|cluster, holder| {
        cluster.signal(0, Signal::STOP);
        holder.wait_for_notice("the command was interrupted");
        cluster.signal(0, Signal::CONT);
    });
    assert_eq!(holder.exit_code(), Some(10));
}

#[test]
fn descendants_are_killed_when_the_holder_is_killed() {
    assert_no_job_survives(|_, holder| holder.signal(Signal::KILL));
}

#[test]
fn descendants_are_killed_when_the_holder_is_suspended() {
    let (_cluster, mut holder) = assert_no_job_survives(|_, holder| holder.signal(Signal::STOP));
    holder.signal(Signal::CONT);
    assert_eq!(holder.exit_code(), Some(10));
}

#[test]
fn descendants_are_killed_when_the_guard_is_killed() {
    let kill = |_: &mut Cluster, holder: &RunningCommand| kill_process(child_of(holder.pid()), Signal::KILL).unwrap();
    assert_eq!(assert_no_job_survives(kill).1.exit_code(), Some(128 + 9));
}

#[test]
fn command_is_killed_when_holder_and_guard_are_killed_together() {
    let (cluster, _) = start_one_member();
    let holder = RunningCommand::start(
        &cluster,
        &["lock", "job", "--", setsid_path(), "sh", "-c", "echo $$ > pids; exec sleep 60"],
    );
    let job = wait_for_pids(&cluster, 1)[0];
    holder.signal(Signal::STOP);
    kill_process(child_of(holder.pid()), Signal::KILL).unwrap();
    holder.signal(Signal::KILL);
    eventually("the command ends", || !is_running(&job));
}

#[test]
fn holder_that_cannot_refresh_its_lock_sends_sigterm_and_fails() {
    let (mut cluster, _) = start_one_member();
    let script = "trap 'echo > terminated; exit 0' TERM; echo > held; sleep 60 & wait";
    let mut holder = RunningCommand::start(
        &cluster,
        &["lock", "job", "--ttl", "3s", "--timeout", "200ms", "--", "sh", "-c", script],
    );
    wait_for_lines(&cluster, "held", 1);
    cluster.kill(0);
    assert_eq!(holder.exit_code(), Some(10));
    wait_for_lines(&cluster, "terminated", 1);
}

#[test]
fn holder_keeps_the_lock_and_reports_a_process_that_it_cannot_kill() {
    let (cluster, _) = start_one_member();
    // With this library preloaded, `kill` fails as it would for a process started by `sudo`.
    let source = "#include <errno.h>\nint kill(int pid, int signal) { errno = EPERM; return -1; }";
    fs::write(cluster.root.path().join("refuse.c"), source).unwrap();
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-o", "refuse.so", "refuse.c"]).current_dir(cluster.root.path());
    assert_success(&cc.output().unwrap());
    let mut lock = command(&cluster, &["lock", "job", "--ttl", "3s", "--", "sh", "-c", "sleep 60 & echo $! > pids"]);
    let mut holder =
        RunningCommand::spawn(lock.env("LD_PRELOAD", cluster.root.path().join("refuse.so")).stdout(Stdio::null()));
    let job = wait_for_pids(&cluster, 1)[0];
    holder.wait_for_notice(&format!(
        "keeping the lock, because these processes are still running after SIGKILL: sleep (pid {job})"
    ));
    assert_eq!(exit_code_and_stderr(&cluster, &["lock", "job", "--try", "--", "true"]).0, 9);
    cluster.ios(&["delete", "--prefix", "job/"]);
    assert_eq!(holder.exit_code(), Some(13));
    kill_process(job, Signal::KILL).unwrap();
}

#[test]
fn unrunnable_command_fails_before_waiting_for_the_lock() {
    // No member is running, so if `ios` started to wait for the lock, it would wait forever.
    let cluster = Cluster::prepare(1, "");
    let root = cluster.root.path();
    fs::write(root.join("plain"), "").unwrap();
    fs::write(root.join("my-job"), "#!/no/such/shell\n").unwrap();
    fs::set_permissions(root.join("my-job"), fs::Permissions::from_mode(0o755)).unwrap();
    for (program, code, reason) in [
        ("no-such-program", 127, "not found in PATH"),
        ("my-job", 127, "write ./my-job"),
        ("./my-job", 127, "/no/such/shell, the interpreter"),
        ("./plain", 126, "Permission denied"),
        ("/", 126, "not a regular file"),
    ] {
        for arguments in [["elect", "a", "b"], ["register", "a", "b"]] {
            let (actual_code, error) = exit_code_and_stderr(&cluster, &[&arguments[..], &["--", program]].concat());
            assert!(actual_code == code && error.contains(reason), "{program}: {actual_code}: {error}");
        }
    }
}

#[test]
fn a_waiting_ios_lock_runs_its_command_after_its_executable_and_working_directory_were_replaced() {
    let (cluster, _) = start_one_member();
    let holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", "echo > held; sleep 60"]);
    wait_for_lines(&cluster, "held", 1);
    let binary = cluster.root.path().join("ios");
    let directory = cluster.root.path().join("release");
    copy_binary(&binary);
    fs::create_dir(&directory).unwrap();
    let mut standby = Command::new(&binary);
    clean_environment(&mut standby);
    standby.args(command(&cluster, &["lock", "job", "--", "touch", "led"]).get_args()).current_dir(&directory);
    let mut standby = RunningCommand::spawn(&mut standby);
    standby.wait_for_notice("waiting");
    fs::remove_file(&binary).unwrap();
    fs::write(&binary, "another version").unwrap();
    fs::remove_dir(&directory).unwrap();
    fs::create_dir(&directory).unwrap();
    holder.signal(Signal::TERM);
    assert_eq!(standby.exit_code(), Some(0));
    assert!(directory.join("led").exists());
}

/// Copies the `ios` binary with `cp`. If this process opened the copy for writing, another test's child could inherit
/// the descriptor. A file that is open for writing cannot be executed (`ETXTBSY`).
fn copy_binary(destination: &Path) {
    assert_success(&Command::new("cp").arg(IOS).arg(destination).output().unwrap());
}

#[test]
fn watch_stops_its_command_but_not_a_daemon_from_an_earlier_run() {
    let (cluster, _) = start_one_member();
    for signal in [Signal::TERM, Signal::KILL] {
        let _ = fs::remove_file(cluster.root.path().join("pids"));
        let script = "timeout 60 sh -c 'echo $$ >> pids; exec sleep 60' & [ $IOS_EVENT = start ] || wait";
        let mut watch = RunningCommand::start(&cluster, &["watch", "conf/", "--exec", script]);
        wait_for_pids(&cluster, 1);
        cluster.ios(&["put", "conf/a", "1"]);
        let [daemon, job] = wait_for_pids(&cluster, 2)[..] else { panic!("expected two runs") };
        watch.signal(signal);
        assert_eq!(watch.exit_code(), None);
        eventually("the job ends", || !is_running(&job));
        assert!(is_running(&daemon));
        kill_process(daemon, Signal::KILL).unwrap();
    }
}

#[test]
fn command_is_killed_when_its_interactive_client_is_killed() {
    let (cluster, _) = start_one_member();
    fs::write(cluster.root.path().join("job"), "echo $$ > pids; exec sleep 60").unwrap();
    let mut client = RunningCommand::spawn(command(&cluster, &["repl"]).stdin(Stdio::piped()).stdout(Stdio::null()));
    client.0.stdin.as_ref().unwrap().write_all(b"lock job -- sh job\n").unwrap();
    let job = wait_for_pids(&cluster, 1)[0];
    client.signal(Signal::KILL);
    assert_eq!(client.exit_code(), None);
    eventually("the job ends", || !is_running(&job));
}

#[test]
fn a_command_gets_the_standard_input_and_no_descriptor_of_the_guard() {
    let (cluster, _) = start_one_member();
    let script = "cat; ls /proc/$$/fd";
    let run = |command: &mut Command| command.stdin(fs::File::open(cluster.config()).unwrap()).output().unwrap().stdout;
    let guarded = run(&mut command(&cluster, &["lock", "job", "--", "sh", "-c", script]));
    assert_eq!(String::from_utf8(guarded), String::from_utf8(run(Command::new("sh").args(["-c", script]))));
}

#[test]
fn output_filter_can_finish_after_the_command_has_exited() {
    let (cluster, _) = start_one_member();
    let script = "mkfifo pipe; (read line; sleep 0.1; echo $line > log) < pipe & exec > pipe; echo last";
    assert_eq!(exit_code_and_stderr(&cluster, &["lock", "job", "--", "sh", "-c", script]), (0, String::new()));
    assert_eq!(fs::read_to_string(cluster.root.path().join("log")).unwrap(), "last\n");
}
