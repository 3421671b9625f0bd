//! `ios repl`: the interactive client.
//!
//! On a terminal it has line editing, history and completion. In a pipe it is a filter: one response for each command,
//! without greeting or prompt.

mod completion;
mod programs;

use crate::{
    arguments::Arguments,
    connection::{self, explain_timeout, with_store},
    exit::{CommandError, Exit},
    options::Global,
    process::output::{self, print_bytes, print_line},
};
use bytes::Bytes;
use clap::CommandFactory;
use completion::LineHelper;
use iosdb_client::Store;
use iosdb_core::{Nanos, service::Access};
use iosdb_store::{
    split_rewrites,
    text::{self, COMMANDS, CommandInfo},
};
use programs::{Interrupts, ParsedLine, Program};
use rustyline::{CompletionType, Config, Editor, error::ReadlineError, history::FileHistory};
use std::{
    io::{self, BufRead, IsTerminal, Read},
    path::PathBuf,
};

const PROMPT: &str = "Enter command: ";
const HISTORY_FILE_NAME: &str = ".ios_history";
/// The maximum length of a piped line, in bytes. This is more than a request can hold.
const LINE_BYTES_MAX: u64 = 8 << 20;
/// Timeout for each page of keys during tab completion. The line cannot be edited meanwhile.
const COMPLETION_TIMEOUT: Nanos = Nanos::secs(2);

/// Runs until the input ends. With piped input, the exit code is the most severe code of any line. On a terminal, the
/// exit code does not depend on the results of the lines.
pub fn run(global: &Global) -> Result<Exit, CommandError> {
    with_store(global, |store| {
        let mut interpreter = Interpreter { global, store, interrupts: Interrupts::install()? };
        if io::stdin().is_terminal() { run_on_terminal(&mut interpreter) } else { run_piped(&mut interpreter) }
    })
}

struct Interpreter<'a> {
    global: &'a Global,
    store: &'a Store,
    interrupts: Interrupts,
}

enum LineOutcome {
    /// The line has succeeded, or was empty.
    Done,
    /// The line failed, and the reason has been printed.
    Failed(Exit),
    /// `exit`, or the end of the input.
    End,
}

impl Interpreter<'_> {
    /// Runs the commands of a line and prints their results.
    fn run_line(&mut self, input_line: &str) -> Result<LineOutcome, CommandError> {
        // A leading `ios` is ignored, so that people can paste the commands that Ios suggests.
        let input_line = input_line.strip_prefix("ios ").unwrap_or(input_line);
        let (first_word, rest) = input_line.trim().split_once(' ').unwrap_or((input_line.trim(), ""));
        let parsed = text::parse_line(input_line);
        let non_request = match (first_word.to_lowercase().as_str(), rest.trim()) {
            ("", _) => return Ok(LineOutcome::Done),
            ("exit" | "quit", "") => return Ok(LineOutcome::End),
            ("help" | "?", "" | "help" | "exit" | "quit") => Some(ParsedLine::Help(help_text())),
            ("help" | "?", "if") => programs::parse_as_program("txn --help", false),
            ("help" | "?", command) => programs::parse_as_program(&format!("{command} --help"), false),
            _ => programs::parse_as_program(input_line.trim(), parsed.is_ok()),
        };
        match non_request {
            Some(ParsedLine::Help(text)) => return print_line(text).map(|()| LineOutcome::Done),
            Some(ParsedLine::Invalid(message)) => {
                return print_line(message).map(|()| LineOutcome::Failed(Exit::Usage));
            }
            Some(ParsedLine::Program(program)) => return self.run_program(&program),
            None => {}
        }
        let (access, request) = match parsed {
            Ok(parsed) => parsed,
            Err(invalid) => return print_line(invalid).map(|()| LineOutcome::Failed(Exit::Usage)),
        };
        let mut text = Vec::new();
        let mut outcome = LineOutcome::Done;
        for part in split_rewrites(&request) {
            if text.pop_if(|end| *end == b'\n').is_some() {
                text.extend_from_slice(b"; ");
            }
            outcome = self.execute(part, (access == Access::Read).then_some(input_line.trim()), &mut text)?;
            if matches!(outcome, LineOutcome::Failed(_)) {
                break;
            }
        }
        print_bytes(&text).map(|()| outcome)
    }

    fn run_program(&self, program: &Program) -> Result<LineOutcome, CommandError> {
        let exit = program.run(self.global, &self.interrupts)?;
        Ok(if exit == Exit::Ok { LineOutcome::Done } else { LineOutcome::Failed(exit) })
    }

    /// Executes one request and appends its result to `text`, with a line end. Prints long results page by page. If the
    /// request writes nothing, `read_only_line` is the input line that it came from.
    fn execute(
        &mut self,
        mut request: Bytes,
        read_only_line: Option<&str>,
        text: &mut Vec<u8>,
    ) -> Result<LineOutcome, CommandError> {
        let mut revision = None;
        loop {
            let response = match self.store.send(request.clone()) {
                Ok(response) => response,
                Err(error) => {
                    let error = explain_timeout(self.store, error.into());
                    text.extend(error.message.bytes().chain(*b"\n"));
                    return Ok(LineOutcome::Failed(error.exit));
                }
            };
            let revision = *revision.get_or_insert(response.revision);
            if let Some(page) = text::page(&request, revision, &response.reply) {
                text.extend_from_slice(&page.text);
                print_bytes(&std::mem::take(text))?;
                request = page.next;
                continue;
            }
            let (formatted, outcome) = match text::format_reply(&request, &response.reply) {
                Ok(formatted) => (formatted, LineOutcome::Done),
                // If the result does not fit into one reply, as can happen for `lease ls`, the line runs as an `ios`
                // command instead, which reads all pages.
                Err(formatted) => {
                    match read_only_line
                        .filter(|_| response.outcomes().is_ok())
                        .and_then(|input_line| programs::parse_as_program(input_line, false))
                    {
                        Some(ParsedLine::Program(program)) => return self.run_program(&program),
                        _ => (formatted, LineOutcome::Failed(Exit::Error)),
                    }
                }
            };
            text.extend_from_slice(&formatted);
            text.push(b'\n');
            return Ok(outcome);
        }
    }
}

fn greeting() -> String {
    format!(
        "Ios {}, interactive client. Type `exit` to leave.\n\
         `help` lists the commands, `help put` explains one. Tab completes keys too.",
        env!("CARGO_PKG_VERSION")
    )
}

fn help_text() -> String {
    let mut text: String = COMMANDS.iter().map(describe_command).collect();
    text += "    a; b; c: several commands as one atomic request\n    \
             if version(a) = 0 then put a 1 else get a: commands under conditions\n    \
             \"two words\": quoted text is one argument, and so is JSON\n    \
             undo: to take back your last change; `history` shows the revisions of others\n\
             Every command of ios works too, with its options, on a line of its own. Ctrl-C stops such a command:\n";
    let root = Arguments::command();
    let is_listed = |name: &str| COMMANDS.iter().any(|command| command.name == name);
    let others: Vec<&str> = completion::subcommands(&root).filter(|name| !is_listed(name)).collect();
    text.extend(others.chunks(9).map(|names| format!("    {}\n", names.join(", "))));
    text + "    help [command]: to explain a command and its options, or to show this text\n    \
            exit: to leave the interactive client\n"
}

fn describe_command(command: &CommandInfo) -> String {
    let space = if command.arguments.is_empty() { "" } else { " " };
    format!("    {}{space}{}: {}\n", command.name, command.arguments, command.description)
}

/// Runs every line of piped input, and continues after a line fails.
fn run_piped(interpreter: &mut Interpreter<'_>) -> Result<Exit, CommandError> {
    let mut input = io::stdin().lock();
    let mut worst_exit = Exit::Ok;
    let mut failures = 0;
    let mut first_failed_line = 0;
    for number in 1.. {
        let mut input_line = Vec::new();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut input_line);
        let length = read.map_err(|error| CommandError::system("read standard input", error))?;
        if length as u64 == LINE_BYTES_MAX {
            return Err(CommandError::new(Exit::Usage, format!("line {number} is longer than {LINE_BYTES_MAX} bytes")));
        }
        let outcome = match String::from_utf8(input_line) {
            _ if length == 0 => LineOutcome::End,
            Ok(input_line) => interpreter.run_line(&input_line)?,
            Err(_) => {
                print_line("Invalid command: the line is not UTF-8; `ios put KEY --file FILE` writes any bytes")?;
                LineOutcome::Failed(Exit::Usage)
            }
        };
        match outcome {
            LineOutcome::Done => {}
            LineOutcome::End => break,
            LineOutcome::Failed(exit) => {
                // An unknown outcome counts as the most severe failure, because the caller must not overlook it.
                worst_exit =
                    if [worst_exit, exit].contains(&Exit::Unknown) { Exit::Unknown } else { worst_exit.max(exit) };
                first_failed_line = if failures == 0 { number } else { first_failed_line };
                failures += 1;
            }
        }
    }
    match failures {
        0 => {}
        1 => output::print_notice(format_args!("ios: line {first_failed_line} failed")),
        _ => output::print_notice(format_args!("ios: {failures} lines failed, starting with line {first_failed_line}")),
    }
    Ok(worst_exit)
}

fn run_on_terminal(interpreter: &mut Interpreter<'_>) -> Result<Exit, CommandError> {
    let to_error = |error: ReadlineError| CommandError::system("use the terminal", error);
    let config = Config::builder().completion_type(CompletionType::List).auto_add_history(true).build();
    let mut editor: Editor<LineHelper, FileHistory> = Editor::with_config(config).map_err(to_error)?;
    let completion_options = Global { timeout: COMPLETION_TIMEOUT, ..interpreter.global.clone() };
    editor.set_helper(Some(LineHelper::new(connection::open_store(&completion_options)?)));
    let history = history_file();
    if let Some(history) = &history {
        // Fails on the first use, when there is no history yet.
        let _ = editor.load_history(history);
    }
    print_line(greeting())?;
    loop {
        match editor.readline(PROMPT) {
            Ok(input_line) => {
                if matches!(interpreter.run_line(&input_line)?, LineOutcome::End) {
                    break;
                }
            }
            Err(ReadlineError::Interrupted) => output::print_notice("(to exit, type `exit` or press Ctrl-D)"),
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(to_error(error)),
        }
    }
    if let Some(history) = &history
        && let Err(error) = editor.save_history(history)
    {
        output::print_notice(format_args!("ios: cannot save the history to {}: {error}", history.display()));
    }
    Ok(Exit::Ok)
}

fn history_file() -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(HISTORY_FILE_NAME))
}
