//! The interactive client in a pipe and on a terminal, and single commands with their exit codes.

use crate::fixture::{Cluster, IOS, TIMEOUT, assert_success, clean_environment, eventually, setsid_path};
use rustix::{
    process::{Pid, Signal, kill_process},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use std::{
    ffi::OsStr,
    fs::File,
    io::{BufRead, BufReader, Read, Write},
    os::unix::{ffi::OsStrExt, process::ExitStatusExt},
    path::Path,
    process::{Command, Stdio},
    sync::mpsc::{Receiver, channel},
    time::Instant,
};

/// Input lines and their expected responses.
const TRANSCRIPT: [(&str, &str); 12] = [
    ("update A 1", "OK"),
    ("get A", "1"),
    ("exists A", "true"),
    ("exists B", "false"),
    ("update B 2; get B", "OK; 2"),
    ("count", "2"),
    ("print", "A, 1\nB, 2\n"),
    ("delete A", "OK"),
    ("delete A", "OK"),
    ("get A", "key not found"),
    ("update A \"1; 2\"; get A", "OK; 1; 2"),
    ("update A 3;", SEMICOLON_ERROR),
];

const SEMICOLON_ERROR: &str = "Invalid command: the line ends with a semicolon; leave it out, or write \"3;\" with \
                               quotes if that is one word";

const GREETING: &str = concat!(
    "Ios ",
    env!("CARGO_PKG_VERSION"),
    ", interactive client. Type `exit` to leave.\n\
     `help` lists the commands, `help put` explains one. Tab completes keys too.\n"
);

fn one_member_cluster() -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster
}

/// Runs a command with `lines` as its standard input. Returns its standard output and exit code.
fn run_with_stdin(command: &mut Command, lines: &str) -> (String, Option<i32>) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), output.status.code())
}

#[test]
fn with_piped_input_only_the_responses_are_printed() {
    let cluster = one_member_cluster();
    let lines: String = TRANSCRIPT.iter().map(|(line, _)| format!("{line}\n")).collect();
    let expected_output: String = TRANSCRIPT.iter().map(|(_, response)| format!("{response}\n")).collect();
    assert_eq!(run_with_stdin(&mut cluster.command(&[]), &lines), (expected_output, Some(2)));
    let (stdout, code) = run_with_stdin(&mut cluster.command(&["repl"]), "count\nget B");
    assert_eq!((stdout.as_str(), code), ("2\n2\n", Some(0)), "the last line needs no newline");
}

#[test]
fn a_failed_line_of_piped_input_changes_the_exit_code() {
    let cluster = one_member_cluster();
    let run = |lines: &[u8]| {
        let mut child = cluster.command(&[]);
        let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(lines).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (text(output.stdout), text(output.stderr), output.status.code().unwrap())
    };
    let (stdout, stderr, code) = run(b"nonsense\n");
    assert!(stdout.starts_with("Invalid command: \"nonsense\" is not a command; `help` lists"), "{stdout}");
    assert_eq!((stderr.as_str(), code), ("ios: line 1 failed\n", 2));
    // Lines after an invalid one still run. Empty lines are ignored, and lines may end with CR LF.
    let (stdout, stderr, code) = run(b"update A\n\r\nupdate A 1\r\nget \xff\nget A\nexit\nupdate A 2\n");
    let responses: Vec<&str> = stdout.lines().collect();
    assert!(matches!(responses[..], [_, "OK", _, "1"]), "{stdout}");
    assert_eq!((stderr.as_str(), code), ("ios: 2 lines failed, starting with line 1\n", 2));
    let (stdout, _, code) = run(b"lock job -- echo 1; get A\nlock job -- echo 2\nleader job\n");
    assert_eq!((stdout.as_str(), code), ("Invalid command: this command needs a line of its own\n2\n", 2));
    assert_eq!(
        run(b"get A\nget B\n"),
        ("1\nkey not found\n".to_owned(), String::new(), 0),
        "a missing key is not an error"
    );
}

#[test]
fn the_transcript_in_a_terminal_has_greeting_prompt_and_responses() {
    let cluster = one_member_cluster();
    let mut terminal = Terminal::start(&cluster.command(&[]), cluster.root.path());
    assert_eq!(screen_text(&terminal.expect("Enter command: ")), format!("{GREETING}Enter command: "));
    for (line, response) in TRANSCRIPT {
        terminal.type_in(&format!("{line}\r"));
        terminal.expect(&format!("{line}\n{response}\nEnter command: "));
    }
    // Tab completes a command, and the up arrow recalls the previous line.
    terminal.type_in("cou\t\r");
    terminal.expect("count\n2\nEnter command: ");
    terminal.type_in("\u{1b}[A\r");
    terminal.expect("count\n2\nEnter command: ");
    // Ctrl-C interrupts a long-running command, and the prompt returns.
    terminal.type_in("watch A --from 1\r");
    terminal.expect("2 put A, 1\n");
    terminal.type_in("\u{3}");
    terminal.expect("Enter command: ");
    terminal.type_in("lock job -- echo \"the lock is held\"\r");
    terminal.expect("\nthe lock is held\nEnter command: ");
    terminal.type_in("help\r");
    // Waits for the next prompt. Before the prompt appears, the terminal driver would consume Ctrl-D itself.
    terminal.expect("exit: to leave the interactive client\n\nEnter command: ");
    terminal.type_in("\u{4}");
    assert_eq!(terminal.child.wait().unwrap().code(), Some(0));
    assert!(cluster.root.path().join(".ios_history").exists());
}

#[test]
fn undo_asks_for_confirmation_and_keeps_writes_made_during_the_prompt() {
    let cluster = one_member_cluster();
    cluster.ios(&["txn", "put a 1; put b 1"]);
    for (input, key, result) in [("\n", "c", "not done"), ("y\n", "b", "1 deleted, 1 left alone")] {
        let mut terminal = Terminal::start(&cluster.command(&["undo", "2", "--timeout", "15s"]), cluster.root.path());
        terminal.expect("2 to delete, 0 to leave alone\nWrite this? [y/N]");
        cluster.ios(&["put", key, "2"]);
        terminal.type_in(input);
        terminal.expect(result);
    }
    assert_eq!(cluster.ios(&["ls"]), "b, 2\nc, 2\n");
}

#[test]
fn undo_in_the_interactive_client_reuses_the_login_and_prompts_on_the_terminal() {
    let cluster = one_member_cluster();
    assert_eq!(run_with_stdin(&mut cluster.command(&["user", "add", "root"]), "secret\n").1, Some(0));
    cluster.ios(&["auth", "enable"]);
    let mut terminal = Terminal::start(&cluster.command(&["--user", "root", "--timeout", "15s"]), cluster.root.path());
    terminal.expect("Password: ");
    for (keystrokes, expected_text) in [
        ("secret\r", "Enter command: "),
        ("put k [1, 2]\r", "OK\nEnter command: "),
        ("undo\r", "k: \"[1, 2]\" -> absent\n0 to restore, 1 to delete, 0 to leave alone\nWrite this? [y/N]"),
        ("y\r", "1 deleted, 0 left alone; now at revision 3\nEnter command: "),
    ] {
        terminal.type_in(keystrokes);
        terminal.expect(expected_text);
    }
}

#[test]
fn every_command_of_ios_works_in_the_interactive_client_and_has_help() {
    let cluster = one_member_cluster();
    let run = |line: &str| run_with_stdin(&mut cluster.command(&["--timeout", "15s"]), line);
    for (line, expected_text) in [
        ("status", "leader"),
        ("ios member list", "LAST HEARD"),
        ("--timeout 20s cluster show", "quorum=majority"),
        ("SET a 1; del b", "OK; OK"),
        ("decr a", "0"),
        ("get a -o json", "\"value\":\"0\""),
        ("get missing -o json", "\"found\":false"),
        ("cas --absent b 1", "true"),
        ("keys *", "a\nb\n"),
        ("delete --all", "2"),
        ("help put", "--sequential"),
        ("help update", "--sequential"),
        ("help lease grant", "<TTL>"),
        ("help doctor", "Find current and imminent problems"),
        ("ls --help", "--keys-only"),
        ("help", "doctor"),
    ] {
        let (output, code) = run(line);
        assert!(output.contains(expected_text) && code == Some(0), "{line}: {code:?}, {output}");
    }
    // On a busy machine, `doctor` might report problems, and then exits with code 8.
    assert!(matches!(run("doctor"), (output, Some(0 | 8)) if !output.is_empty()));
    for (line, expected_text) in [
        ("staus", "did you mean status?"),
        ("help nonsense", "\"nonsense\" is not a command"),
        ("mget a b", "ios txn"),
        ("DEL a b", "delete A; delete B"),
        ("get a --sort-by=KEY", "order of the keys"),
        ("update a", "update takes 2 words"),
        ("member", "--help"),
        ("put a --file -", "name a file"),
        ("repl", "already"),
    ] {
        let (output, code) = run(line);
        assert!(output.starts_with("Invalid command: ") && output.contains(expected_text), "{line}: {output}");
        assert_eq!((output.lines().count(), code), (1, Some(2)), "{line}: {output}");
    }
}

#[test]
fn the_tab_key_completes_keys_directory_by_directory() {
    let cluster = one_member_cluster();
    let puts: String = (0..300).map(|number| format!("put conf/many/a{number:03} x; ")).collect();
    cluster.ios(&["txn", &format!("{puts}put conf/many/b y; put 'conf/two words' 2; put conf/zone z")]);
    let mut terminal = Terminal::start(&cluster.command(&[]), cluster.root.path());
    terminal.expect("Enter command: ");
    for (keystrokes, expected_text) in [
        ("get c\tz\t\r", "get conf/zone\nz\n"),
        ("count; exists conf/t\t\r", "count; exists \"conf/two words\"\n303; true\n"),
        // Completion fetches only the first keys below `conf/many/`, and their names all start with `a`. Completion
        // must not insert that `a`, because `conf/many/b` exists too.
        ("get conf/m\t\tb\r", "get conf/many/b\ny\n"),
        ("ls conf/zone --keys\t\r", "ls conf/zone --keys-only\nconf/zone\n\n"),
        ("vers\t\r", &format!("version\nios {}\n", env!("CARGO_PKG_VERSION"))),
    ] {
        terminal.type_in(keystrokes);
        terminal.expect(&format!("{expected_text}Enter command: "));
    }
    terminal.type_in("get conf/\t\t");
    terminal.expect("conf/zone");
}

#[test]
fn command_under_a_lock_gets_an_error_when_it_reads_the_terminal() {
    let cluster = one_member_cluster();
    let mut lock = cluster.command(&["lock"]);
    lock.args(["job", "--", "sh", "-c", "(read answer < /dev/tty) 2> /dev/null || echo there is no terminal"]);
    let mut terminal = Terminal::start(&lock, cluster.root.path());
    terminal.expect("there is no terminal\n");
    assert_eq!(terminal.child.wait().unwrap().code(), Some(0));
}

#[test]
fn ctrl_c_terminates_the_interactive_client_after_a_leader_command_has_finished() {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    command.args(["repl", "--endpoints", "127.0.0.1:1", "--timeout", "10ms"]);
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    client.stdin.as_mut().unwrap().write_all(b"leader job\nhelp\n").unwrap();
    let mut lines = BufReader::new(client.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("exit: to leave")), "`help` runs after `leader job` has ended");
    kill_process(Pid::from_child(&client), Signal::INT).unwrap();
    eventually("the client ends", || client.try_wait().unwrap().is_some());
    assert_eq!(client.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
}

#[test]
fn keys_and_values_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    let cluster = one_member_cluster();
    let key = &b"k\x1b]0;x\x07\xff"[..];
    let value = &b"v\x1b[2J\xc2\x9b\r\nforged"[..];
    let lease = cluster.ios(&["lease", "grant", "1h"]);
    let ios = |line: &str| {
        let mut command = cluster.command(&[]);
        command.args(line.split(' ').map(|argument| match argument {
            "KEY" => OsStr::from_bytes(key),
            "VALUE" => OsStr::from_bytes(value),
            "LEASE" => OsStr::new(lease.trim()),
            argument => OsStr::new(argument),
        }));
        command
    };
    assert_success(&ios("put KEY VALUE --lease LEASE").output().unwrap());
    assert_eq!(ios("ls").output().unwrap().stdout, [key, b", ", value, b"\n"].concat());
    assert_eq!(ios("get KEY --raw").output().unwrap().stdout, value);
    // From here on, `key` and `value` are the escaped forms. The escaped `value` stops before the newline.
    let key = r"k\x1b]0;x\x07\xff";
    let value = r"v\x1b[2J\u009b\r";
    for (line, expected_text) in [
        ("ls", format!("{key}, {value}\\nforged\n")),
        ("ls --keys-only", format!("{key}\n")),
        ("ls -o table", format!("{key}  {value}\\nforged ")),
        ("ls -o json", r#""v\u001b[2J\u009b\r\nforged""#.to_owned()),
        ("export", r"[2J\u009b".to_owned()),
        ("get KEY", format!("{value}\nforged\n")),
        ("get KEY --raw", format!("{value}\nforged")),
        ("watch --from 1", format!("put {key}, {value}\\nforged\n")),
        ("lease show LEASE", format!("left\n{key}\n")),
        ("txn ls", format!("{key}, {value}\n")),
        ("incr KEY", key.to_owned()),
        ("put k --file VALUE", format!("cannot read {value}")),
        ("exists k VALUE", "unexpected argument 'v".to_owned()),
    ] {
        let printed = Terminal::start(&ios(line), cluster.root.path()).expect(&expected_text);
        let printed = String::from_utf8(printed).unwrap().replace("\r\n", "");
        assert!(!printed.contains(char::is_control), "{line}: {printed:?}");
    }
    let mut terminal = Terminal::start(&ios("repl"), cluster.root.path());
    terminal.expect("Enter command: ");
    terminal.type_in("print\r");
    terminal.expect(&format!("{key}, {value}\n"));
}

/// A process that runs on its own pseudo-terminal. Its output is recorded.
struct Terminal {
    child: std::process::Child,
    keyboard: File,
    output_receiver: Receiver<Vec<u8>>,
    recorded_output: Vec<u8>,
}

impl Terminal {
    fn start(command: &Command, home: &Path) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let slave = || {
            let path = Path::new(OsStr::from_bytes(name.as_bytes()));
            File::options().read(true).write(true).open(path).unwrap()
        };
        // `setsid --ctty` makes the pseudo-terminal the child's controlling terminal, so that Ctrl-C sends a signal.
        let mut session = Command::new(setsid_path());
        session.arg("--ctty").arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => session.env(name, value),
                None => session.env_remove(name),
            };
        }
        session.env("TERM", "xterm").env("HOME", home).stdin(slave()).stdout(slave()).stderr(slave());
        let child = session.spawn().unwrap();
        let keyboard = File::from(master);
        let mut output = keyboard.try_clone().unwrap();
        let (sender, output_receiver) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(read) = output.read(&mut bytes) {
                if sender.send(bytes[..read].to_vec()).is_err() {
                    return;
                }
            }
        });
        Self { child, keyboard, output_receiver, recorded_output: Vec::new() }
    }

    fn type_in(&mut self, keystrokes: &str) {
        self.keyboard.write_all(keystrokes.as_bytes()).unwrap();
    }

    /// Waits until the screen shows this text, then returns and clears the recorded output.
    fn expect(&mut self, text: &str) -> Vec<u8> {
        let started_at = Instant::now();
        loop {
            let screen = screen_text(&self.recorded_output);
            if screen.contains(text) {
                return std::mem::take(&mut self.recorded_output);
            }
            let time_left = TIMEOUT.saturating_sub(started_at.elapsed());
            match self.output_receiver.recv_timeout(time_left) {
                Ok(bytes) => self.recorded_output.extend(bytes),
                Err(_) => panic!("expected {text:?} on the screen: {screen:?}"),
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The text that a terminal would show. Supports only the control sequences that the line editor uses: moving the
/// cursor within the last line, and erasing everything from the cursor onwards.
fn screen_text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut lines: Vec<Vec<char>> = vec![Vec::new()];
    let mut column = 0;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let line = lines.last_mut().expect("there is always a line");
        match character {
            '\u{1b}' if characters.next_if_eq(&'[').is_some() => {
                let mut digits = String::new();
                while let Some(digit) = characters.next_if(|c| !c.is_ascii_alphabetic()) {
                    digits.push(digit);
                }
                let count = digits.parse().unwrap_or(1);
                match characters.next() {
                    Some('C') => column += count,
                    Some('D') => column -= count,
                    Some('J' | 'K') => line.truncate(column),
                    // Colours and modes.
                    _ => {}
                }
            }
            '\u{7}' => {}
            '\r' => column = 0,
            '\n' => {
                column = 0;
                lines.push(Vec::new());
            }
            printed => {
                line.resize(line.len().max(column + 1), ' ');
                line[column] = printed;
                column += 1;
            }
        }
    }
    lines.into_iter().map(String::from_iter).collect::<Vec<_>>().join("\n")
}

#[test]
fn single_commands_report_their_outcome() {
    let cluster = Cluster::start(1, "[node]\nmax_request_bytes = \"4KiB\"\n");
    cluster.leader();
    let run = |arguments: &[&str]| {
        let output = cluster.command(arguments).output().unwrap();
        (String::from_utf8(output.stdout).unwrap(), output.status.code().unwrap())
    };
    let check = |arguments: &[&str], stdout: &str, code| {
        assert_eq!(run(arguments), (stdout.to_owned(), code), "{arguments:?}");
    };
    check(&["get", "a"], "", 3);
    check(&["exists", "a"], "false\n", 3);
    check(&["put", "a", "1"], "OK\n", 0);
    check(&["cas", "a", "0", "2"], "false\n", 3);
    check(&["cas", "a", "1", "2"], "true\n", 0);
    check(&["get", "a"], "2\n", 0);
    check(&["put", "b c", "with spaces"], "OK\n", 0);
    check(&["ls"], "a, 2\nb c, with spaces\n", 0);
    check(&["ls", "b"], "b c, with spaces\n", 0);
    let count_json = "{\"count\":2,\"operation\":\"count\",\"revision\":4}\n";
    check(&["count", "-o", "json"], count_json, 0);
    check(&["count", "-o", "simple", "--json"], count_json, 0);
    check(&["count", "--json", "-o", "simple"], "2\n", 0);
    check(&["delete", "a"], "OK\n", 0);
    check(&["delete", "a"], "OK\n", 0);
    check(&["version"], &format!("ios {}\n", env!("CARGO_PKG_VERSION")), 0);
    check(&["put", "a"], "", 2);
    let large = "x".repeat(100_000);
    check(&["put", &large, "v"], "", 4);
    let (table, code) = run(&["status"]);
    assert_eq!(code, 0, "{table}");
    assert!(table.lines().nth(1).is_some_and(|line| line.starts_with("n0") && line.contains("leader")), "{table}");
    let mut typo = cluster.command(&["staus"]);
    let stderr = String::from_utf8(typo.output().unwrap().stderr).unwrap();
    assert!(stderr.contains("'status'"), "{stderr}");
}

#[test]
fn transfer_command_moves_the_leadership() {
    let cluster = Cluster::start(3, "");
    let old_leader = cluster.leader();
    let new_leader = (old_leader + 1) % 3;
    let transfer = |arguments: &[&str]| {
        let output = cluster.command(&[&["transfer"], arguments].concat()).output().unwrap();
        (String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap(), output.status.code())
    };
    let result = transfer(&["--to", &old_leader.to_string()]);
    assert!(
        result.0.contains(&format!("leadership was not transferred: n{old_leader} leads already"))
            && result.1 == Some(4),
        "{result:?}"
    );
    let logs_caller =
        |line: &str| ["administration requested", "127.0.0.1:", "(ios)"].iter().all(|part| line.contains(part));
    eventually("the log identifies the caller", || cluster.log(old_leader).lines().any(logs_caller));
    let result = transfer(&["--to", "9"]);
    assert!(result.0.contains("n9 is not a member") && result.1 == Some(4), "{result:?}");
    cluster.ios(&["put", "k", "v"]);
    assert_eq!(transfer(&["--to", &new_leader.to_string()]), (format!("n{new_leader} leads\n"), Some(0)));
    assert_eq!(cluster.leader(), new_leader);
    // The endpoint of a single follower is enough, because the follower refers the client to the leader.
    let follower = cluster.client_address(old_leader).to_string();
    let result = transfer(&["--endpoints", &follower, "-o", "json"]);
    assert!(result.0.starts_with("{\"leader\":") && result.1 == Some(0), "{result:?}");
    assert_ne!(cluster.leader(), new_leader);
    assert_eq!(cluster.command(&["get", "k"]).output().unwrap().stdout, b"v\n");
}

#[test]
fn transfer_waits_for_an_election_until_the_timeout() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let [survivor, follower] = [1, 2].map(|offset| (leader + offset) % 3);
    [follower, leader].into_iter().for_each(|id| cluster.kill(id));
    let output = cluster.command(&["transfer", "--timeout", "300ms"]).output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");

    let requests = |cluster: &Cluster| cluster.log(survivor).matches("administration answered").count();
    let before = requests(&cluster);
    let mut transfer = cluster.command(&["transfer", "--timeout", "30s"]);
    let transfer = transfer.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the survivor refuses the transfer", || requests(&cluster) > before);
    [follower, leader].into_iter().for_each(|id| cluster.start_member(id));
    // The request reaches the new leader. Right after its election, a leader rejects transfers, which gives exit
    // code 4.
    let output = transfer.wait_with_output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 4)), "{output:?}");
}

#[test]
fn read_mode_decides_which_member_responds() {
    for (settings, expected_stdout) in [("[node]\nparticipant_read = true\n", "v\n"), ("", "")] {
        let cluster = Cluster::start(3, settings);
        cluster.leader();
        cluster.ios(&["put", "k", "v"]);
        let get = |read: &str| cluster.command(&["get", "k", "--read", read]).output().unwrap();
        assert_eq!(get("leader").stdout, b"v\n");
        let output = get("participant");
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected_stdout, "{stderr}");
        assert_eq!(
            stderr.contains("this member does not serve participant reads; participant_read = true"),
            expected_stdout.is_empty()
        );
        assert_eq!(output.status.code(), Some(if expected_stdout.is_empty() { 4 } else { 0 }));
        // Followers learn of the commit with the next heartbeat. Until then a stale read might not find the key.
        eventually("a stale read sees the write", || get("stale").stdout == b"v\n");
        assert_eq!(cluster.command(&["put", "k", "w", "--read", "stale"]).output().unwrap().status.code(), Some(2));
        assert_eq!(get("fresh").status.code(), Some(2));
    }
}

#[test]
fn an_unreachable_cluster_and_a_lost_quorum_have_different_exit_codes() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.kill(0);
    cluster.kill(1);
    let put = |cluster: &Cluster| {
        let output = cluster.command(&["put", "a", "1", "--timeout", "3s"]).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, stderr) = put(&cluster);
    // If the surviving member was still the leader when it got the request, the outcome is unknown (code 5).
    assert!([5, 6].contains(&code), "{stderr}");
    let output = cluster.command(&["status"]).output().unwrap();
    assert_eq!(output.status.code(), Some(8), "{}", String::from_utf8_lossy(&output.stdout));
    cluster.kill(2);
    let (code, stderr) = put(&cluster);
    assert_eq!(code, 6, "{stderr}");
    assert!(stderr.contains("not done: no member responded in time"), "{stderr}");
    assert_eq!(cluster.command(&["status"]).output().unwrap().status.code(), Some(6));
}

#[test]
fn bench_compares_a_put_with_a_synced_write() {
    let root = tempfile::tempdir().unwrap();
    let bench = |arguments: &[&str]| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        let output =
            command.arg("bench").args(arguments).args(["-o", "json", "--data"]).arg(root.path()).output().unwrap();
        assert_success(&output);
        let rows: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let rows = rows.as_array().unwrap().clone();
        rows.iter().for_each(|row| assert!(row["count"] == 50 && row["p50_ns"].as_u64().unwrap() > 0, "{row}"));
        rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(bench(&["put", "--nodes", "3", "--count", "50"]), ["put", "write+fdatasync"]);
    assert_eq!(bench(&["disk", "--count", "50"]), ["write+fdatasync"]);
    assert_eq!(bench(&["put", "--count", "50", "--persistence", "none"]), ["put", "write alone"]);
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0, "nothing is left behind");
}
