//! Runs a program under `strace`, and parses the system calls that it made.

use crate::{fixture::clean_environment, tools::tool};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
};

/// The calls that change or sync files, and those that end a thread. A `?` marks a call that some architectures lack.
const TRACED_CALLS: &str = "trace=openat,lseek,write,writev,pwrite64,ftruncate,fallocate,fsync,fdatasync,\
                            ?mkdir,mkdirat,?rename,?renameat,renameat2,?unlink,unlinkat,exit,exit_group";
/// Delays each `fdatasync`, and thus each group commit, by 2 ms. A reply that wrongly does not wait for its sync then
/// arrives before the sync ends.
const SLOW_SYNCS: &str = "inject=fdatasync:delay_enter=2000";

/// A system call that has not failed.
pub struct SystemCall {
    pub thread: u32,
    pub name: String,
    arguments: String,
    /// The return value. Zero for a call that does not return, such as `exit`.
    pub result: usize,
    /// `began_at` and `ended_at` are byte positions in the trace. `strace` stops a thread while it prints that thread's
    /// call, so if one call causes another, the cause has the lower position.
    pub began_at: usize,
    pub ended_at: usize,
}

/// A command that runs `command` under `strace`, and writes its system calls to the file `trace`.
pub fn traced_command(command: &Command, trace: &Path) -> Command {
    let mut strace = tool("strace");
    clean_environment(&mut strace);
    // `-y` prints the path of each file descriptor, and `-xx` prints all paths and data in hexadecimal.
    strace.args(["-f", "--seccomp-bpf", "-qq", "-y", "-xx", "-s", "16777216"]);
    strace.args(["-e", "signal=none", "-e", TRACED_CALLS, "-e", SLOW_SYNCS, "-o"]).arg(trace);
    strace.arg(command.get_program()).args(command.get_args());
    strace
}

/// Returns the calls in the order in which they ended. `position` is the byte position at which `trace` begins.
pub fn parse(trace: &str, mut position: usize) -> Vec<SystemCall> {
    let mut calls = Vec::new();
    let mut unfinished = BTreeMap::new();
    for line in trace.lines() {
        let line_start = position;
        let ended_at = position + line.len();
        position = ended_at + 1;
        let (thread, text) = line.split_once(' ').expect("a line begins with a thread id");
        let thread = thread.parse().unwrap();
        let text = text.trim_start();
        if let Some(head) = text.strip_suffix(" <unfinished ...>") {
            unfinished.insert(thread, (line_start, head));
            continue;
        }
        let (began_at, text) = match text.strip_prefix("<... ").and_then(|rest| rest.split_once(" resumed>")) {
            Some((_, tail)) => unfinished.remove(&thread).map(|(at, head)| (at, format!("{head}{tail}"))).unwrap(),
            None => (line_start, text.to_owned()),
        };
        // A call has no result if the process exits during it.
        let Some((call, result)) = text.rsplit_once(" = ") else { continue };
        let (name, arguments) = call.trim_end().trim_end_matches(')').split_once('(').unwrap();
        let result = if name.starts_with("exit") { "0" } else { result.split(['<', ' ']).next().unwrap() };
        if let Ok(result) = result.parse() {
            calls.push(SystemCall {
                thread,
                name: name.into(),
                arguments: arguments.into(),
                result,
                began_at,
                ended_at,
            });
        }
    }
    calls
}

impl SystemCall {
    /// The file descriptor in the first argument, and the path of its file.
    pub fn descriptor(&self) -> (usize, PathBuf) {
        let (number, rest) = self.arguments.split_once('<').expect("the first argument is a file descriptor");
        (number.parse().unwrap(), decode_path(rest.split_once('>').unwrap().0))
    }

    /// The path arguments. Each is resolved against the directory descriptor that precedes it, if any.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        let mut directory = PathBuf::new();
        for argument in self.arguments.split(", ") {
            if let Some((_, path)) = argument.split_once('<') {
                directory = decode_path(path.split_once('>').unwrap().0);
            } else if argument.starts_with('"') {
                paths.push(directory.join(decode_path(argument.trim_matches('"'))));
            }
        }
        paths
    }

    /// The bytes that the call has written.
    pub fn written_bytes(&self) -> Vec<u8> {
        let mut data = self.arguments.split('"').skip(1).step_by(2).map(decode).collect::<Vec<_>>().concat();
        data.truncate(self.result);
        data
    }

    /// The numeric argument at `index`, counted from the end: 0 is the last argument.
    pub fn number_from_end(&self, index: usize) -> usize {
        self.arguments.rsplit(", ").nth(index).unwrap().parse().unwrap()
    }

    pub fn has_flag(&self, flag: &str) -> bool {
        self.arguments.split([',', ' ', '|']).any(|word| word == flag)
    }
}

/// Decodes text such as `\x69\x6f`.
fn decode(text: &str) -> Vec<u8> {
    let digit = |letter: u8| if letter <= b'9' { letter - b'0' } else { letter - b'a' + 10 };
    text.as_bytes().as_chunks().0.iter().map(|&[_, _, high, low]| digit(high) << 4 | digit(low)).collect()
}

fn decode_path(text: &str) -> PathBuf {
    String::from_utf8_lossy(&decode(text)).into_owned().into()
}
