//! Helpers that build the ready-to-paste shell commands in messages.

use iosdb_server::Owner;
use std::{
    borrow::Cow,
    env,
    path::{Path, PathBuf, absolute},
    sync::LazyLock,
};

/// The host name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// A command that shows which process listens on a local port.
pub fn find_listener_command(port: u16) -> String {
    if cfg!(target_os = "macos") {
        return format!("lsof -nP -iTCP:{port} -sTCP:LISTEN");
    }
    format!("ss -ltnp 'sport = :{port}'")
}

/// Quotes an argument for a shell, if it needs quotes.
pub fn quoted(argument: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(argument).expect("only a NUL byte can be rejected").into_owned()
}

/// The absolute form of `path` as a string; `None` if that form cannot be determined or is not UTF-8.
pub fn absolute_text(path: &Path) -> Option<String> {
    absolute(path).ok()?.to_str().map(str::to_owned)
}

/// The name by which a shell runs this binary: `ios` if `PATH` leads to it, and otherwise its full path.
pub fn program() -> String {
    name_in_shell("ios")
}

/// Returns `name` if `PATH` leads to this binary under that name, and otherwise the full path of this binary.
fn name_in_shell(name: &str) -> String {
    let Ok(own_path) = env::current_exe() else { return name.to_owned() };
    let found = find_in_path(name).and_then(|found| found.canonicalize().ok());
    if found.is_some_and(|found| found == own_path) { name.to_owned() } else { own_path.display().to_string() }
}

fn find_in_path(name: &str) -> Option<PathBuf> {
    let search_path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&search_path).map(|directory| directory.join(name)).find(|program| program.is_file())
}

/// What to type in place of `ios`, if this binary was started as `etcd` and no `ios` is installed. The binary accepts
/// the commands of `ios` under both names.
static REPLACEMENT_FOR_IOS: LazyLock<Option<String>> = LazyLock::new(|| {
    let is_named_etcd = env::args_os().next().is_some_and(|name| Path::new(&name).ends_with("etcd"));
    if !is_named_etcd || find_in_path("ios").is_some() {
        return None;
    }
    // The name is also inserted into lines of a JSON log, where these characters would need escaping.
    let needs_escaping = |letter: char| letter.is_control() || matches!(letter, '"' | '\\');
    Some(quoted(&name_in_shell("etcd"))).filter(|name| !name.contains(needs_escaping))
});

/// Rewrites the `ios` commands in a message so that they can be run, even if this binary is installed only as `etcd`.
pub fn with_runnable_commands(message: &str) -> Cow<'_, str> {
    match &*REPLACEMENT_FOR_IOS {
        Some(program) => replace_program(message, program).into(),
        None => message.into(),
    }
}

/// Replaces `ios` where it begins a command: at the start of a line, or after a backtick, a colon or `&&`.
fn replace_program(message: &str, program: &str) -> String {
    let mut result = String::new();
    let mut rest = message;
    while let Some((before, after)) = rest.split_once("ios ") {
        result += before;
        let preceding = result.trim_end_matches(' ');
        let follows_separator = result.ends_with(' ') && preceding.ends_with([':', '&']);
        let begins_command = preceding.is_empty() || preceding.ends_with('\n') || result.ends_with('`');
        rest = after;
        if !(begins_command || follows_separator) || !after.starts_with(|letter: char| letter.is_ascii_lowercase()) {
            result += "ios ";
        } else if let Some(flags) = after.strip_prefix("etcd").filter(|_| program.ends_with("etcd")) {
            result += program;
            rest = flags;
        } else {
            result += &format!("{program} ");
        }
    }
    result + rest
}

/// A command that empties a data directory, and keeps the member's files in a new directory there.
pub fn move_aside_command(data: &str) -> String {
    let data = quoted(data.trim_end_matches('/'));
    format!("mv {data}/member \"$(mktemp -d {data}/old.{})\"", "X".repeat(4))
}

/// Wraps `command` so that root can run it as another user. That user needs no entry in `/etc/passwd`.
pub fn command_as_user(Owner { user, group }: Owner, command: &str) -> String {
    if cfg!(target_os = "macos") {
        return format!("sudo -u '#{user}' env {command}");
    }
    format!("setpriv --reuid={user} --regid={group} --clear-groups env {command}")
}

/// The command line of this process.
pub fn own_command() -> String {
    let arguments = env::args_os().skip(1).map(|argument| quoted(&argument.to_string_lossy()));
    [quoted(&program())].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_net::child::{self, Purpose};

    #[test]
    fn a_shell_reads_a_quoted_argument_unchanged() {
        for argument in ["", "a b", "it's", "\"$HOME\" `id` !1", "a\\", "~", "{a,b}", "*", "two\nlines", "日本"] {
            let script = format!("printf '[%s]' {}", quoted(argument));
            let output = child::command("sh", Purpose::Helper).args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{argument}]"), "{script}");
        }
    }

    #[test]
    fn quoting_is_also_right_for_zsh_and_fish() {
        // zsh replaces `=ls` by the path of that program. fish treats a backslash in single quotes as an escape.
        assert_eq!(quoted("=ls"), "'=ls'");
        assert_eq!(quoted(r"a\"), r#""a\\""#);
        assert_eq!(quoted("/var/lib/ios-1.0"), "/var/lib/ios-1.0");
    }

    #[test]
    fn only_commands_get_the_name_of_the_binary() {
        for (message, expected) in [
            ("see `ios doctor` and `ios etcd --help`", "see `etcd doctor` and `etcd --help`"),
            ("ios init && ios status", "etcd init && etcd status"),
            ("run:\n  ios du\nor: ios top", "run:\n  etcd du\nor: etcd top"),
        ] {
            assert_eq!(replace_program(message, "etcd"), expected);
        }
        for message in ["kubectl exec p -- ios init", "journalctl -u ios -n 20", "chown ios:ios data", "the radios are"]
        {
            assert_eq!(replace_program(message, "etcd"), message);
        }
    }
}
