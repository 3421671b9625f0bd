//! A shell into which a test types the code blocks of a documentation page.

use crate::{
    fixture::{IOS, Process, clean_environment, doctor::LOAD_DIAGNOSTICS, eventually_within},
    network::Network,
    tools::{search_path, tool},
};
use std::{
    fs,
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Commands that contain one of these strings run until they are stopped, so they count as servers here. A person would
/// run them in a second terminal.
const SERVER_COMMANDS: [&str; 6] = ["ios dev", "ios serve", "ios watch", " --follow ", " --every ", "curl -N"];
/// These commands only read. They are repeated until they print what the page shows, because a test enters commands
/// much faster than a person, so that background processes may not have caught up yet.
const READ_ONLY_COMMANDS: [&str; 8] =
    ["ios ls", "ios get", "ios count", "ios status", "ios doctor", "ios member ls", "cat ", "psql "];
/// Commands that contain one of these strings print times, ids or log indexes. So their numbers are not compared.
const COMMANDS_WITH_VARYING_OUTPUT: [&str; 9] =
    ["ios status", "ios doctor", "ios member", "ios history", "ios diff", "ios watch", "/v3/", "curl -i", "ios backup"];
/// In commands, these paths are replaced by paths inside the terminal's temporary directory.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/var/lib", "/var/backups/ios", "/usr/local/bin"];
/// The timeout of every wait. It must cover the slowest step: Patroni creating a new database on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// A command after which members wait longer before they start an election.
pub const SLOW_ELECTIONS: &str = "export IOS_TIMING_ELECTION_TIMEOUT=3s";

/// A `bash` in an empty directory. The shell has its own PID namespace, so all its descendants are killed when it
/// exits.
pub struct Terminal {
    shell: Process,
    directory: TempDir,
    command_count: usize,
}

impl Terminal {
    /// A terminal on the machine where the test runs. The test must have [entered](Network::enter) a network.
    pub fn open(_: &Network) -> Self {
        Self::start(tool("unshare"), &[])
    }

    /// Like [`Terminal::open`], for a user without privileges.
    pub fn open_as_nobody(_: &Network) -> Self {
        Self::start(tool("unshare"), &["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"])
    }

    pub fn open_on(network: &Network, machine: usize) -> Self {
        Self::start(network.command(machine, "unshare"), &[])
    }

    fn start(mut unshare: Command, wrapper: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let root = directory.path();
        fs::set_permissions(root, fs::Permissions::from_mode(0o777)).unwrap();
        for dir in SYSTEM_DIRECTORIES {
            fs::create_dir_all(root.join(&dir[1..])).unwrap();
        }
        let bin_directory = root.join("usr/local/bin");
        fs::write(bin_directory.join("ios"), "").unwrap();
        clean_environment(&mut unshare);
        unshare.env("PATH", format!("{}:{}", bin_directory.display(), search_path().display()));
        unshare.env("HOME", root).env("TMPDIR", root).env("no_proxy", "*").env("NO_PROXY", "*");
        unshare.env("IOS_TIMEOUT", "20s").env("ETCDCTL_DIAL_TIMEOUT", "20s").env("ETCDCTL_COMMAND_TIMEOUT", "20s");
        // The mount makes `ios` reachable for users who may not enter its real directory. The outer `sh` does not
        // `exec` the wrapper, because `--kill-child` stops working for a process that changes its user.
        let script = format!("mount --bind \"$0\" usr/local/bin/ios && {} bash; exit", wrapper.join(" "));
        unshare.args(["--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", &script, IOS]);
        let shell = Process::start(unshare.current_dir(root).stdin(Stdio::piped()));
        let mut terminal = Self { shell, directory, command_count: 0 };
        // On a real terminal, curl would show no progress meter. Here its output goes to a file, so turn the meter off.
        terminal.run("echo no-progress-meter > .curlrc");
        terminal
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name.trim_start_matches('/'))
    }

    /// Writes an executable file.
    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Returns the exit code of a command, and the file that gets its output.
    fn execute(&mut self, command: &str) -> (i32, PathBuf) {
        self.command_count += 1;
        let [output, code] = ["output", "code"].map(|name| self.path(&format!(".{name}-{}", self.command_count)));
        let command = SYSTEM_DIRECTORIES.iter().fold(command.to_owned(), |command, dir| {
            command.replace(&format!(" {dir}"), &format!(" {}", self.path(dir).display()))
        });
        let input = self.shell.0.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} </dev/null >{} 2>&1; echo $? >{}", output.display(), code.display()).unwrap();
        eventually_within(COMMAND_TIMEOUT, &format!("`{command}` ends"), || {
            read_without_retry_notices(&code).ends_with('\n')
        });
        (read_without_retry_notices(&code).trim().parse().unwrap(), output)
    }

    /// Runs a command that must succeed, and returns its standard output and error.
    pub fn run(&mut self, command: &str) -> String {
        let (code, output) = self.execute(command);
        assert_eq!(code, 0, "{command}\n{}", read_without_retry_notices(&output));
        read_without_retry_notices(&output)
    }

    /// Repeats a command until it succeeds.
    pub fn retry_until_success(&mut self, command: &str) {
        eventually_within(COMMAND_TIMEOUT, command, || self.execute(command).0 == 0);
    }

    /// Starts a command in the background, and returns the file that gets its output. `$!` is its process id.
    pub fn start_server(&mut self, command: &str) -> PathBuf {
        let command = command.split(" # ").next().unwrap().trim_end_matches([' ', '&']);
        let (_, output) = self.execute(&format!("{command} &"));
        if command.starts_with("ios dev") {
            eventually_within(COMMAND_TIMEOUT, "`ios dev` is ready", || {
                read_without_retry_notices(&output).contains("ready:")
            });
        }
        output
    }

    pub fn start_cluster(&mut self) {
        self.start_server("ios dev -n 3");
        self.run("ios health --wait");
    }

    /// Makes n0 the leader, as on the pages. With [`SLOW_ELECTIONS`], n0 stays the leader even on a busy machine.
    pub fn elect_n0(&mut self) {
        // The transfer fails if n0 leads already.
        self.run("ios health --wait");
        self.retry_until_success("ios transfer --to 0; ios status | grep '^n0 .* leader'");
        self.run("ios health --wait");
    }

    /// Types a code block. A block that begins with `$ ` is a transcript: each command must print the lines that follow
    /// it. In any other block, each command must succeed.
    pub fn type_block(&mut self, block: &str) {
        let block = block.replace("\\\n", " ");
        let Some(transcript) = block.strip_prefix("$ ") else {
            let mut lines = block.lines();
            while let Some(command) = lines.next() {
                if command.ends_with("; do") {
                    let body: Vec<&str> = lines.by_ref().take_while(|line| *line != "done").collect();
                    self.run(&format!("(set -e; {command}\n{}\ndone)", body.join("\n")));
                } else if is_server(command) {
                    self.start_server(command);
                } else {
                    self.run(command);
                }
            }
            return;
        };
        let mut running = Vec::new();
        for step in transcript.split("\n$ ") {
            let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
            let server_output = is_server(command).then(|| self.start_server(command));
            self.expect(command, expected, server_output.as_deref());
            running.extend(server_output.map(|output| (command, expected, output)));
        }
        // Compare the output of background commands again, because they print nothing at first. Otherwise a page that
        // omits such a command's output would pass on most runs, and fail only if the command starts quickly.
        for (command, expected, output) in running {
            self.expect(command, expected, Some(&output));
        }
    }

    /// Compares the output of a command with the page. Runs the command, unless it is already running in the
    /// background. In that case `server_output` is the file with its output.
    fn expect(&mut self, command: &str, expected: &str, server_output: Option<&Path>) {
        let started = Instant::now();
        let is_repeatable = server_output.is_some() || READ_ONLY_COMMANDS.iter().any(|read| command.starts_with(read));
        let varies = COMMANDS_WITH_VARYING_OUTPUT.iter().any(|part| command.contains(part));
        loop {
            let (code, output) = server_output.map_or_else(|| self.execute(command), |output| (0, output.to_owned()));
            let printed = read_without_retry_notices(&output);
            let shown = expected_output_under_load(expected, &printed);
            // A command may fail only if the page shows its output, because then the failure is intended.
            if output_matches(&words_by_line(&shown, varies), &words_by_line(&printed, varies))
                && (code == 0 || !expected.is_empty())
            {
                return;
            }
            let may_retry = is_repeatable && started.elapsed() < COMMAND_TIMEOUT;
            assert!(may_retry, "`{command}` exits with {code}, and prints:\n{printed}\nThe page shows:\n{expected}");
            thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if thread::panicking() {
            let tails = "for file in .output-* *.log; do [ ! -s $file ] || tail -v -n 5 $file; done | tail -n 60 >&2";
            let _ = tool("sh").args(["-c", tails]).current_dir(&self.directory).status();
        }
        // The shell exits when its input is closed, and `unshare` waits for all other processes. So no process writes a
        // file while the directory is being deleted.
        drop(self.shell.0.stdin.take());
        if !thread::panicking() {
            self.shell.wait_for_exit();
        }
    }
}

/// The text of a file, without the retry notices that `ios lock` and `ios register` print on a busy machine.
fn read_without_retry_notices(path: &Path) -> String {
    let is_retry = |line: &str| line.contains("trying again") || line.ends_with(" is registered again\n");
    let bytes = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_inclusive('\n').filter(|line| !is_retry(line)).collect()
}

fn is_server(command: &str) -> bool {
    let ends_by_itself = command.contains("ios dev") && (command.contains(" fault ") || command.contains(" -- "));
    command.ends_with(" &") || !ends_by_itself && SERVER_COMMANDS.iter().any(|part| command.contains(part))
}

/// Returns the expected output, which is normally `page`. But under the load of other tests, `ios doctor` may report
/// extra diagnostics. If `printed` has such a diagnostic, the result allows further diagnostics and a different summary
/// line.
fn expected_output_under_load(page: &str, printed: &str) -> String {
    if !LOAD_DIAGNOSTICS.iter().any(|diagnostic| printed.contains(diagnostic)) {
        return page.to_owned();
    }
    let diagnostics =
        page.trim_end().rsplit_once('\n').map_or(String::new(), |(diagnostics, _)| format!("{diagnostics}\n"));
    format!("...\n{}...", diagnostics.replace("\nnote ", "\n...\nnote "))
}

/// The words of each line. With `numbers_vary`, every word that contains a digit becomes "0", and double quotes also
/// separate words, so that the values in JSON are masked one by one.
fn words_by_line(text: &str, numbers_vary: bool) -> Vec<Vec<&str>> {
    let parts = |line| str::split(line, |letter: char| letter.is_whitespace() || (numbers_vary && letter == '"'));
    // The id of a data directory has eight hexadecimal digits, which can all be letters.
    let is_id = |word: &str| word.len() == 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_number = |word: &str| {
        word.contains(|letter: char| letter.is_ascii_digit()) || is_id(word.trim_end_matches([',', '.', ':', ';']))
    };
    let mask = |word| if numbers_vary && is_number(word) { "0" } else { word };
    text.trim_end().lines().map(|line| parts(line).filter(|word| !word.is_empty()).map(mask).collect()).collect()
}

/// Whether the lines are the same. The line `...` on a page stands for any number of lines.
fn output_matches(page: &[Vec<&str>], printed: &[Vec<&str>]) -> bool {
    match page.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line[..] == ["..."] => {
            (0..=printed.len()).any(|skip| output_matches(rest, &printed[skip..]))
        }
        Some((line, rest)) => printed.first() == Some(line) && output_matches(rest, &printed[1..]),
    }
}

#[test]
fn output_must_match_the_page() {
    let fits = |page, printed, varies| output_matches(&words_by_line(page, varies), &words_by_line(printed, varies));
    assert!(fits("a\n...\nd 1", "a\nb\nc\nd  1\n", false) && fits("took 1ms", "took 25ms", true));
    assert!(fits("disk 91e2f6b3 or 0c55d1aa,", "disk dbdeacee or fbeedbac,", true));
    assert!(!fits("took 1ms", "took 25ms", false) && !fits("took 1ms", "took long", true));
    let busy = "its disk is slow\nn2 is down\n2 problems";
    let fits_busy = |page| {
        output_matches(&words_by_line(&expected_output_under_load(page, busy), false), &words_by_line(busy, false))
    };
    assert!(fits_busy("no problems") && fits_busy("n2 is down\n1 problem") && !fits_busy("n1 is down\n1 problem"));
    assert!(!fits("a", "a\nb", false) && !fits("a\nb", "a", false) && !fits("...\nb", "a\nc", false));
}

#[test]
#[should_panic(expected = "exits with 1")]
fn a_silent_failure_in_a_transcript_fails_the_test() {
    Terminal::open(&Network::enter()).type_block("$ echo a\na\n$ false\n");
}
