//! Helpers that build the ready-to-paste shell commands in messages.

use iosdb_server::Owner;
use std::{
    env,
    path::{Path, absolute},
};

/// The host name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// A command that shows which process listens on a local port.
pub fn find_listener_command(port: u16) -> String {
    format!("ss -ltnp 'sport = :{port}'")
}

/// Quotes an argument for a shell, if it needs quotes.
pub fn quoted(argument: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "%+,-./:=@_".contains(letter);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

/// The absolute form of `path` as a string; `None` if that form cannot be determined or is not UTF-8.
pub fn absolute_text(path: &Path) -> Option<String> {
    absolute(path).ok()?.to_str().map(str::to_owned)
}

/// The name by which a shell runs this binary: `ios` if `PATH` leads to it, and otherwise its full path.
pub fn program() -> String {
    let Ok(own_path) = env::current_exe() else { return "ios".to_owned() };
    let search_path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&search_path).map(|dir| dir.join("ios")).find(|program| program.is_file());
    let is_on_path = found.and_then(|found| found.canonicalize().ok()).is_some_and(|found| found == own_path);
    if is_on_path { "ios".to_owned() } else { own_path.display().to_string() }
}

/// A command that empties a data directory, and keeps the member's files in a new directory there.
pub fn move_aside_command(data: &str) -> String {
    let data = quoted(data.trim_end_matches('/'));
    format!("mv {data}/member \"$(mktemp -d {data}/old.{})\"", "X".repeat(4))
}

/// Wraps `command` so that root can run it as another user. That user needs no entry in `/etc/passwd`.
pub fn command_as_user(Owner { user, group }: Owner, command: &str) -> String {
    format!("setpriv --reuid={user} --regid={group} --clear-groups env {command}")
}

/// The command line of this process.
pub fn own_command() -> String {
    let arguments = env::args_os().skip(1).map(|argument| quoted(&argument.to_string_lossy()));
    [quoted(&program())].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}
