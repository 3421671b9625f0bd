//! The commands of `ios` in the interactive client. A line that is not a store request, such as `status` or `watch`,
//! runs as a process of its own, exactly as `ios` with the same arguments would in a shell. Ctrl-C stops that process
//! and returns to the prompt.

use super::completion::subcommands;
use crate::{
    arguments::{Arguments, Command, spellings},
    children,
    exit::{CommandError, Exit},
    kv_commands::arguments::{KvCommand, LeaseCommand},
    options::Global,
    process::signals,
};
use clap::{CommandFactory, error::ErrorKind};
use iosdb_config::closest_name;
use iosdb_net::child::Purpose;
use iosdb_store::text::{self, COMMANDS, InvalidCommand};
use rustix::process::Signal;
use signal_hook::consts::SIGINT;
use std::{
    collections::BTreeSet,
    ffi::OsString,
    io::{self, IsTerminal},
    os::unix::{ffi::OsStringExt, process::ExitStatusExt},
    process::{ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A line that is not handled as a text command of the store.
pub enum ParsedLine {
    Program(Box<Program>),
    Help(String),
    /// The error, ready to be printed.
    Invalid(String),
}

/// A valid command line of `ios`, which can be run as a child process.
pub struct Program {
    words: Vec<OsString>,
    command: Command,
}

/// Parses a line as a command of `ios`. `is_request` tells whether the line is also a valid request of the store.
/// Returns `None` to leave the line to the store's parser, which yields either a request or an error.
pub fn parse_as_program(line: &str, is_request: bool) -> Option<ParsedLine> {
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    let first = first.to_lowercase();
    // If a line has an option that is unknown to the store's parser, the command-line parser gets the line. Otherwise
    // the `--all` in `delete --all` would count as a key. The command `update` is exempt: it treats all words as data,
    // as it did in the Go prototype.
    let is_cli_option = |word: &str| word.starts_with("--") && !text::is_option(first.as_bytes(), word.as_bytes());
    let cli_options: BTreeSet<&[u8]> = rest.split(' ').filter(|word| is_cli_option(word)).map(str::as_bytes).collect();
    // A `--word` inside quotes is only part of a longer argument, so it is not an option.
    let contains_option = |words: Vec<Vec<u8>>| words.iter().any(|word| cli_options.contains(&word[..]));
    let has_option = first != "update" && !cli_options.is_empty() && text::words(line).is_ok_and(contains_option);
    if is_request && !has_option {
        return None;
    }
    let root = Arguments::command();
    let name = root.find_subcommand(&first).map(clap::Command::get_name);
    let is_command = first == "if" || COMMANDS.iter().any(|command| command.name == name.unwrap_or(&first));
    if !is_command && name.is_none() && !spellings::is_foreign_command(first.as_bytes()) && !first.starts_with('-') {
        let suggestion = closest_name(&first, subcommands(&root))
            .map_or(String::new(), |closest| format!("did you mean {closest}? "));
        let error = InvalidCommand(format!("{first:?} is not a command; {suggestion}`help` lists the commands"));
        // A line with several commands is left to the store's parser, whose error says which command is wrong.
        return (!is_request && !line.contains(';')).then(|| ParsedLine::Invalid(error.to_string()));
    }
    let words: Vec<OsString> = match text::words(line) {
        Ok(words) => words.into_iter().map(OsString::from_vec).collect(),
        Err(invalid) => return (!is_command && !is_request).then(|| ParsedLine::Invalid(invalid.to_string())),
    };
    match Arguments::parse_from(&[&["ios".into()], &words[..]].concat(), &[]) {
        Ok(arguments) => Some(program(words, arguments.command)),
        Err(help) if !help.use_stderr() => Some(ParsedLine::Help(help.to_string().trim_end().to_owned())),
        Err(_) if is_request || first == "if" => None,
        // Errors in the store's own commands are left to the store's parser. The next arm handles `etcdctl` and
        // `redis-cli` commands, for which the command-line parser has better hints.
        Err(_) if !has_option && COMMANDS.iter().any(|command| command.name == first) => None,
        Err(error) => Some(ParsedLine::Invalid(format_on_one_line(&error))),
    }
}

fn program(words: Vec<OsString>, command: Option<Command>) -> ParsedLine {
    let invalid = |reason: &str| ParsedLine::Invalid(InvalidCommand(reason.to_owned()).to_string());
    match command {
        None | Some(Command::Repl) => invalid("you are already in the interactive client"),
        Some(Command::Kv(KvCommand::Put { file: Some(file), .. })) if file.as_os_str() == "-" => {
            invalid("the interactive client reads its commands from standard input; name a file instead of -")
        }
        Some(command) => ParsedLine::Program(Box::new(Program { words, command })),
    }
}

/// Formats a command-line error and its tips as one line, without the usage text. When the client reads from a pipe,
/// each input line must get exactly one line as its response.
fn format_on_one_line(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return InvalidCommand("a subcommand is missing; add --help to list the subcommands".to_owned()).to_string();
    }
    let text = error.to_string();
    let parts = text.trim_start_matches("error: ").split("\n\n");
    let parts = parts.take_while(|part| !part.starts_with("Usage:") && !part.starts_with("For more information"));
    let parts: Vec<String> = parts.map(|part| part.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    InvalidCommand(parts.join("; ")).to_string()
}

/// The handling of Ctrl-C, which reaches both the interactive client and its child process. Ctrl-C terminates the
/// client only while no child process runs.
pub struct Interrupts {
    /// Whether the next SIGINT terminates the client.
    exits_client: Arc<AtomicBool>,
}

impl Interrupts {
    /// Handles Ctrl-C from now on. Call this function only once, because removing a handler does not restore the
    /// default action.
    pub fn install() -> Result<Self, CommandError> {
        let exits_client = Arc::new(AtomicBool::new(true));
        if !signals::is_ignored(SIGINT) {
            signal_hook::flag::register_conditional_default(SIGINT, exits_client.clone())
                .map_err(|error| CommandError::system("handle signals", error))?;
        }
        Ok(Self { exits_client })
    }
}

impl Program {
    /// Runs the command against the cluster of the interactive client, unless the command's own options select another
    /// cluster.
    pub fn run(&self, global: &Global, interrupts: &Interrupts) -> Result<Exit, CommandError> {
        let to_error = |error| CommandError::system("run the command", error);
        let ios = children::program::own_path()?;
        let mut process =
            children::program::command_tied_to_parent(ios.as_os_str(), Signal::TERM, Purpose::Continuation)?;
        process.args(self.inherited_options(global)).args(&self.words);
        // Do not pass on the login if the line selects another cluster or user.
        if !self.has_any_option(&["--config", "--endpoints", "--user"]) {
            process.envs(global.login.variables());
        }
        process.envs(global.tls.variables());
        // A command may prompt for input on a terminal, but must not consume the next lines of a pipe.
        if !io::stdin().is_terminal() {
            process.stdin(Stdio::null());
        }
        interrupts.exits_client.store(false, Ordering::Release);
        let status = process.status();
        interrupts.exits_client.store(true, Ordering::Release);
        status.map(|status| exit_of_program(&self.command, status)).map_err(to_error)
    }

    /// Whether the line has one of these options.
    fn has_any_option(&self, names: &[&str]) -> bool {
        let mut options = self.words.iter().take_while(|word| *word != "--").filter_map(|word| word.to_str());
        options.any(|word| names.contains(&word.split('=').next().unwrap_or_default()))
    }

    /// The interactive client's global options, except for those that the line sets itself.
    fn inherited_options(&self, global: &Global) -> Vec<OsString> {
        let endpoints = Some(global.endpoints.join(",")).filter(|endpoints| !endpoints.is_empty());
        // The read mode is not passed to `txn`, because a transaction that writes would reject it.
        let reads = self.command.accepts_read_mode() && !matches!(self.command, Command::Kv(KvCommand::Txn { .. }));
        let all: [(&[&str], Option<OsString>); 5] = [
            (&["--config"], global.config.clone().map(Into::into)),
            (&["--endpoints", "--config"], endpoints.map(Into::into)),
            (&["--timeout", "--command-timeout"], Some(global.timeout.to_string().into())),
            (&["--read", "--consistency"], global.read.filter(|_| reads).map(|mode| mode.to_string().into())),
            (&["--log", "--debug"], global.log.clone().map(Into::into)),
        ];
        let inherited = all.into_iter().filter(|(names, _)| !self.has_any_option(names));
        inherited.filter_map(|(names, value)| Some([names[0].into(), value?])).flatten().collect()
    }
}

/// Maps the exit status of a command to the result of its line. When the lines come from a pipe, their results decide
/// the client's own exit code.
fn exit_of_program(command: &Command, status: ExitStatus) -> Exit {
    use {Command::Kv, KvCommand::Lease};
    let is_long_running =
        matches!(command, Command::Locking(_) | Kv(KvCommand::Watch(_) | Lease(LeaseCommand::Keep { .. })));
    let known = [Exit::Usage, Exit::NotDone, Exit::Unknown, Exit::Unreachable, Exit::Unhealthy];
    match children::exit_code(status) {
        0 => Exit::Ok,
        // Ctrl-C is the normal way to stop a long-running command. For any other command, Ctrl-C counts as a failure.
        _ if is_long_running && status.signal() == Some(SIGINT) => Exit::Ok,
        // Locking commands, such as `lock`, may run a program of the user. The exit code may be that program's, so it
        // is not interpreted.
        _ if matches!(command, Command::Locking(_)) => Exit::Error,
        // As with store requests, "key not found" is a normal result and not an error.
        code if code == Exit::False as i32 => Exit::Ok,
        code => known.into_iter().find(|exit| *exit as i32 == code).unwrap_or(Exit::Error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use signal_hook::consts::SIGKILL;

    fn program(line: &str) -> Option<Box<Program>> {
        match parse_as_program(line, text::parse_line(line).is_ok())? {
            ParsedLine::Program(program) => Some(program),
            ParsedLine::Help(text) | ParsedLine::Invalid(text) => panic!("{line}: {text}"),
        }
    }

    #[test]
    fn ctrl_c_is_success_only_for_long_running_commands() {
        let outcome = |line, status| exit_of_program(&program(line).unwrap().command, ExitStatus::from_raw(status));
        assert_eq!((outcome("watch", SIGINT), outcome("watch", SIGKILL)), (Exit::Ok, Exit::Error));
        assert_eq!((outcome("backup file", SIGINT), outcome("decr k", 5 << 8)), (Exit::Error, Exit::Unknown));
    }

    #[test]
    fn options_are_distinguished_from_data() {
        for line in ["delete --all", "cas --absent k v", "ls --json", "get k -o json", "put k --file f"] {
            assert!(program(line).is_some(), "{line}");
        }
        for line in ["delete '--all'", "update k --help", "put k --1", "get a --prefix", "put k 'a --help b'"] {
            assert!(program(line).is_none(), "{line}");
        }
    }
}
