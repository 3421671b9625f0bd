//! Starts members as child processes, for `ios dev`, `ios-chaos` and `ios bench`.
//!
//! A child stops when its parent ends, even by a crash: its standard input is a pipe from the parent, and `ios serve
//! --until-eof` stops at its end.

use crate::{children::program, exit::Failure};
use std::{
    ffi::OsString,
    fs::File,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
};

#[derive(Clone, Copy, Debug)]
pub struct StartOptions<'a> {
    pub id: u8,
    pub config: &'a Path,
    pub data: &'a Path,
    /// The file to which its log is appended.
    pub log: &'a Path,
    /// The value of `--log`.
    pub level: &'a str,
    /// Further options of `ios serve`, such as `--init`.
    pub options: &'a [&'a str],
    /// Keeps signals of the terminal, such as Ctrl-C, away from the member.
    pub own_process_group: bool,
    /// Additional environment variables.
    pub environment: &'a [(&'static str, OsString)],
}

pub fn start(start: StartOptions<'_>) -> Result<Child, Failure> {
    let StartOptions { id, config, data, log, level, options, own_process_group, environment } = start;
    let file = File::options().create(true).append(true).open(log);
    let file = file.map_err(|error| Failure::system(&format!("write {}", log.display()), error))?;
    let mut command = Command::new(program::own_path()?);
    command.args(["serve", "--until-eof", "--id", &id.to_string(), "--log", level]);
    command.args(options);
    command.arg("--config").arg(config).arg("--data").arg(data);
    if own_process_group {
        command.process_group(0);
    }
    // These variables set the addresses of a single member. Inherited by several members, they would collide.
    ["IOS_HTTP", "IOS_ETCD", "IOS_METRICS", "IOS_LISTEN_PEER", "IOS_LISTEN_CLIENT"]
        .into_iter()
        .for_each(|name| _ = command.env_remove(name));
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(file).spawn();
    spawned.map_err(|error| Failure::system("start a member", error))
}

/// The exit code or signal of a process, as text.
pub fn how_it_ended(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown reason".to_owned(),
    }
}

/// The error with which a member has ended, without the advice below it, or else the last line of its log.
pub fn last_message(log: &str) -> &str {
    let error = log.lines().rfind(|line| line.starts_with("ios: "));
    error.or(log.lines().last()).unwrap_or("nothing in its log")
}
