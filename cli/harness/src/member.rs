//! One member: its files and its process.

use crate::error::LaunchError;
use iosdb_client::{
    Tls,
    driver::{Target, query_report, query_status},
};
use iosdb_core::{
    Nanos,
    message::{Report, Status},
};
use iosdb_net::child::{self, Purpose};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    ffi::OsString,
    fs::{self, File},
    net::SocketAddr,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

const STATUS_TIMEOUT: Nanos = Nanos::millis(500);
/// These variables set the addresses of a single member. If several members inherited them, the members' addresses
/// would collide.
const ADDRESS_VARIABLES: [&str; 5] = ["IOS_LISTEN_PEER", "IOS_LISTEN_CLIENT", "IOS_HTTP", "IOS_ETCD", "IOS_METRICS"];
/// Members do not inherit this variable, which may name the certificate authority of another cluster.
const AUTHORITY_VARIABLE: &str = "IOS_CACERT";

/// The process of one member. Dropping this value kills the process. Changes to the path fields apply from the
/// next start.
#[derive(Debug)]
pub struct MemberProcess {
    pub id: u8,
    /// The address at which the member serves clients.
    pub client: SocketAddr,
    /// The certificates with which [`MemberProcess::status`] connects.
    pub tls: Option<Tls>,
    pub config: PathBuf,
    pub data: PathBuf,
    /// Every run of the member appends its log to this file.
    pub log_file: PathBuf,
    /// The path of `ios`.
    pub binary: PathBuf,
    /// A prefix for the command line, such as `nsenter` with its arguments. That command must replace itself with
    /// `ios`. The prefix may be empty.
    pub wrapper: Vec<OsString>,
    child: Option<Child>,
    /// The length of the log file in bytes at the last start.
    log_offset: usize,
}

impl MemberProcess {
    /// A member whose files are in `root`. This touches no file and starts no process.
    pub fn new(binary: &Path, root: &Path, id: u8, client: SocketAddr) -> Self {
        let [config, data, log_file] =
            ["ios.toml", &format!("n{id}"), &format!("n{id}.log")].map(|name| root.join(name));
        let binary = binary.to_owned();
        let wrapper = Vec::new();
        Self { id, client, tls: None, config, data, log_file, binary, wrapper, child: None, log_offset: 0 }
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command_line = self.wrapper.iter().map(Path::new).chain([self.binary.as_path()]);
        let mut command = child::command(command_line.next().expect("the program is a word"), Purpose::Helper);
        command.args(command_line).args([subcommand, "--id", &self.id.to_string()]);
        command.arg("--config").arg(&self.config).arg("--data").arg(&self.data);
        ADDRESS_VARIABLES.into_iter().chain([AUTHORITY_VARIABLE]).for_each(|name| _ = command.env_remove(name));
        command
    }

    /// Formats the data directory for a new cluster.
    pub fn format(&self) -> Result<(), LaunchError> {
        let failed = |cause: &str| LaunchError::cannot(format_args!("format {}", self.data.display()), cause);
        let output = self.command("init").output().map_err(|error| failed(&error.to_string()))?;
        if output.status.success() { Ok(()) } else { Err(failed(String::from_utf8_lossy(&output.stderr).trim())) }
    }

    /// This member's `ios serve` command. Callers can adjust it and pass it to [`MemberProcess::spawn`].
    pub fn serve_command(&self) -> Command {
        let mut command = self.command("serve");
        command.arg("--until-eof");
        command
    }

    /// Starts the member with extra options and environment. Terminal signals, such as Ctrl-C, do not reach it.
    pub fn start(&mut self, options: &[&str], environment: &[(&str, OsString)]) -> Result<(), LaunchError> {
        let mut command = self.serve_command();
        self.spawn(command.args(["--log", "info"]).args(options).envs(environment.iter().cloned()).process_group(0))
    }

    /// Starts `command` as the process of this member. Panics if the member is already running.
    pub fn spawn(&mut self, command: &mut Command) -> Result<(), LaunchError> {
        assert!(self.child.is_none(), "n{} is already running", self.id);
        let log = File::options().create(true).append(true).open(&self.log_file);
        let log = log.map_err(|error| LaunchError::cannot(format_args!("write {}", self.log_file.display()), error))?;
        self.log_offset = log.metadata().map_or(0, |file| file.len() as usize);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(child.map_err(|error| LaunchError::cannot(format_args!("start n{}", self.id), error))?);
        Ok(())
    }

    /// The process id. `None` before the start, and after `exit_status`, `stop` or `kill` has reaped the process.
    pub fn pid(&self) -> Option<Pid> {
        self.child.as_ref().map(Pid::from_child)
    }

    pub fn signal(&self, signal: Signal) -> Result<(), LaunchError> {
        let pid = self.pid().ok_or_else(|| LaunchError(format!("n{} is not running", self.id)))?;
        kill_process(pid, signal).map_err(|error| LaunchError::cannot(format_args!("signal n{}", self.id), error))
    }

    /// If the process has exited, reaps it and returns its exit status. Then the member can be started again.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Fails if the process has exited, unless `exit_status`, `stop` or `kill` has already reported that.
    pub(crate) fn check(&mut self) -> Result<(), LaunchError> {
        let status = self.child.as_mut().and_then(|child| child.try_wait().ok()?);
        status.map_or(Ok(()), |status| Err(self.exit_error(status)))
    }

    pub(crate) fn exit_error(&self, status: ExitStatus) -> LaunchError {
        LaunchError(format!("n{} has ended ({}): {}", self.id, describe_exit(status), self.last_log_line()))
    }

    /// Stops the process gracefully and waits for it. Returns `None` if it is not running.
    pub fn stop(&mut self) -> Option<ExitStatus> {
        // `wait` closes the member's standard input, which tells it to stop.
        self.child.take()?.wait().ok()
    }

    /// Kills the process and waits for it. Returns `None` if it is not running.
    pub fn kill(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.kill().ok()?;
        self.stop()
    }

    /// The member's status, or `None` if it is not running or does not respond.
    pub fn status(&self) -> Option<Status> {
        self.child.as_ref()?;
        query_status(self.target(), STATUS_TIMEOUT).ok()
    }

    /// The member's report, or `None` if it does not respond.
    pub fn report(&self) -> Option<Report> {
        query_report(self.target(), STATUS_TIMEOUT).ok()
    }

    pub fn target(&self) -> Target {
        Target { address: self.client.into(), tls: self.tls.clone() }
    }

    /// The text that the member has written to its log file since the last start.
    pub fn log(&self) -> String {
        let contents = fs::read(&self.log_file).unwrap_or_default();
        String::from_utf8_lossy(contents.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    /// The last log line that reports a fatal error, or the very last line if there is no such error.
    pub fn last_log_line(&self) -> String {
        let log = self.log();
        let error = log.lines().rfind(|line| line.starts_with("ios: "));
        error.or(log.lines().last()).unwrap_or("nothing in its log").to_owned()
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        // `stop` would hang on a paused process, which cannot notice that its standard input was closed.
        self.kill();
    }
}

/// The exit code or signal of a process, as text.
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown reason".to_owned(),
    }
}
