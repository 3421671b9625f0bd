//! Runs the solver `z3` as a child process, sends it commands, and reads its responses.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, ErrorKind, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

/// The maximum work for one satisfiability check, in the solver's own units. Unlike a timeout, this limit does not
/// depend on the machine's load.
const WORK_MAX: u64 = 100_000_000;

const MISSING_SOLVER_MESSAGE: &str = "the solver z3 is not in PATH. On Debian: `sudo apt-get install z3`. Elsewhere: \
                       `brew install z3` or `pip install z3-solver`";

pub struct Solver {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Solver {
    pub fn start() -> Result<Self, String> {
        let started = Command::new("z3").arg("-in").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = started.map_err(|error| match error.kind() {
            ErrorKind::NotFound => MISSING_SOLVER_MESSAGE.to_owned(),
            _ => format!("cannot start z3: {error}"),
        })?;
        let input = process.stdin.take().expect("stdin is piped");
        let output = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let mut solver = Self { process, input, output };
        // Make the solver exit on a command that it does not understand. By default it would skip the command.
        solver.send("(set-option :error-behavior immediate-exit)").map(|()| solver)
    }

    /// Sends commands that have no response.
    pub fn send(&mut self, commands: &str) -> Result<(), String> {
        writeln!(self.input, "{commands}").map_err(|error| format!("cannot write to z3: {error}"))
    }

    /// Sends a command and returns its response. An `echo` after the command marks where the response ends.
    fn send_request(&mut self, command: &str) -> Result<String, String> {
        self.send(&format!("{command} (echo \"end\")"))?;
        let mut response = String::new();
        for line in (&mut self.output).lines() {
            match line.map_err(|error| format!("cannot read from z3: {error}"))?.as_str() {
                "end" | "\"end\"" => return Ok(response),
                line => response += line,
            }
        }
        Err(format!("z3 has stopped: {response}"))
    }

    /// Whether the assertions so far are satisfiable. Returns an error if the solver gives up.
    pub fn is_satisfiable(&mut self) -> Result<bool, String> {
        match self
            .send_request(&format!("(set-option :rlimit {WORK_MAX}) (check-sat) (set-option :rlimit 0)"))?
            .as_str()
        {
            "sat" => Ok(true),
            "unsat" => Ok(false),
            response => Err(format!("z3 answers `{response}`")),
        }
    }

    /// The Boolean constants among `names` that are true in the last solution.
    pub fn true_propositions_among(&mut self, names: &[String]) -> Result<BTreeSet<String>, String> {
        let response = self.send_request(&format!("(get-value ({}))", names.join(" ")))?;
        Ok(response.split(['(', ')']).filter_map(|pair| pair.strip_suffix(" true")).map(str::to_owned).collect())
    }
}

impl Drop for Solver {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
