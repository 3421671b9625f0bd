//! The last part of `docs/recipes/your-own-service.md`: a service other than the store runs on three real processes.

#[path = "../../../runtime/examples/replicated_counter.rs"]
mod example;

use crate::fixture::{Process, eventually, pages, unique_loopback_address};
use iosdb_client::driver::ask_status;
use iosdb_core::{Span, message::Role};
use std::{
    env,
    net::SocketAddr,
    process::{Command, Stdio},
};

const PAGE: &str = include_str!("../../../docs/recipes/your-own-service.md");
const EXAMPLE: &str = include_str!("../../../runtime/examples/replicated_counter.rs");
const BUGGY_EXAMPLE: &str = include_str!("../../../sim/engine/examples/counter.rs");
/// If this environment variable is set, the test process runs as a member. The variable has one item per line: three
/// hosts, and then the arguments of the example.
const MEMBER_VARIABLE: &str = "COUNTER_MEMBER";

/// Runs the example in a new process. The process executes this test program instead of the example's own binary,
/// because a filtered `cargo test` builds no examples.
fn start_member(hosts: &[String], arguments: &[&str]) -> Process {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "your_own_service::the_counter_survives_killed_members", "--nocapture"]);
    command.env(MEMBER_VARIABLE, format!("{}\n{}", hosts.join("\n"), arguments.join("\n")));
    Process::start(command.stdout(Stdio::null()))
}

fn leader(hosts: &[String]) -> usize {
    let leads = |host: &String| {
        let status = ask_status(SocketAddr::new(host.parse().unwrap(), 7200), Span::millis(500));
        status.is_ok_and(|status| status.role == Role::Leader)
    };
    let mut leader = None;
    eventually("a member leads", || {
        leader = hosts.iter().position(leads);
        leader.is_some()
    });
    leader.unwrap()
}

#[test]
fn the_counter_survives_killed_members() {
    if let Ok(words) = env::var(MEMBER_VARIABLE) {
        let words: Vec<&str> = words.lines().collect();
        let hosts: Vec<String> = words[..3].iter().map(ToString::to_string).collect();
        panic!("{:?}", example::run(&hosts, &words[3..]));
    }
    let (root, hosts) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| unique_loopback_address().to_string()));
    let (ids, data) = (["0", "1", "2"], [0, 1, 2].map(|id| format!("{}/n{id}", root.path().display())));
    let run = |arguments: &[&str]| example::run(&hosts, arguments).unwrap();
    let serve = |id: usize| Some(start_member(&hosts, &["serve", ids[id], &data[id]]));
    (0..3).for_each(|id| _ = run(&["init", ids[id], &data[id]]));
    let mut members = [0, 1, 2].map(serve);

    let steps = pages::transcript(PAGE);
    let calls = steps.iter().filter_map(|(line, answer)| Some((line.strip_prefix("$counter ")?, answer)));
    let calls: Vec<_> = calls.filter(|(line, _)| !line.starts_with("serve")).collect();
    assert_eq!(calls.len(), 4);
    // After each call, restart the member that was killed last, if any, and kill the current leader.
    for (line, answer) in calls {
        let arguments: Vec<&str> = line.split("  #").next().unwrap().split_whitespace().collect();
        assert_eq!(run(&arguments), answer.trim_end());
        let leader = leader(&hosts);
        (0..3).for_each(|id| members[id] = members[id].take().or_else(|| serve(id)));
        members[leader] = None;
    }

    let before = run(&["get"]);
    drop(members);
    let _members = [0, 1, 2].map(serve);
    assert_eq!(run(&["get"]), before);
}

/// The page contains the example program. Its diff shows exactly the lines in which the repaired counter differs from
/// the simulator's buggy counter.
#[test]
fn the_page_shows_the_example_and_its_repair() {
    let (_, program) = EXAMPLE.split_once("/// The settings of a member").unwrap();
    let (program, _) = program.split_once("\n#[allow(dead_code").unwrap();
    assert!(PAGE.contains(program), "copy runtime/examples/replicated_counter.rs into the page");

    let diff = pages::lines(PAGE, "diff");
    // The lines of the service in `file`, except those that the diff marks with `sign`.
    let common_lines = |file: &'static str, sign: char| {
        let service = file.lines().skip_while(|line| !line.starts_with("struct Counter"));
        let service = service.take_while(|line| !line.starts_with("pub fn") && !line.starts_with("/// The settings"));
        service.filter(|line| !diff.contains(&format!("{sign}{line}").as_str())).collect::<Vec<_>>()
    };
    assert_eq!(common_lines(BUGGY_EXAMPLE, '-'), common_lines(EXAMPLE, '+'));
}
