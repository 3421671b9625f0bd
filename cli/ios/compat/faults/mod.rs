//! `ios dev --faults` finds the bugs of `clients.py`, and none in correct programs. `docs/recipes/testing.md` has the
//! figures, which `--nocapture` prints.

use crate::{
    etcd_clients::GO_PROGRAM,
    fixture::{
        code_and_text,
        dev::with_script,
        pages::{claimed, read},
    },
    network::Network,
    pages::terminal::Terminal,
    tools::{require, search_path, tool},
};
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// Each program, the kind of fault that shows its bug, and the words of its failure.
const BUGS: [(&str, &str, &str); 5] = [
    ("retried_increment", "lost-reply", "the counter is"),
    ("ignored_compaction", "compacted-watch", "the mirror lacks"),
    ("forgotten_revision", "broken-watch", "the mirror lacks"),
    ("ignored_lease", "expired-lease", "has written after its successor"),
    ("stale_token", "expired-token", "keeps failing: etcdserver: invalid auth token"),
];
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The exit code, the output, and the time that the run takes.
fn run(options: &str, script: &str) -> (i32, String, Duration) {
    let directory = tempfile::tempdir().unwrap();
    let started = Instant::now();
    let mut command = with_script(directory.path(), options, script);
    command.env("PATH", search_path()).env("NODE_PATH", format!("{ROOT}/target/etcd3/node_modules"));
    let (code, printed) = code_and_text(command.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(&directory));
    (code, printed, started.elapsed())
}

fn client(arguments: &str) -> String {
    format!("python3 {ROOT}/cli/ios/compat/faults/clients.py {arguments}")
}

fn assert_passes(options: &str, script: &str) {
    let (code, printed, _) = run(options, script);
    assert_eq!(code, 0, "{options} -- {script}\n{printed}");
}

fn side_by_side<T: Send, R: Send>(cases: impl IntoIterator<Item = T>, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    require(tool("python3").args(["-c", "import aetcd"]));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(cases.into_iter().map(|case| scope.spawn(|| run(case))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// More than five clusters at a time are too much for two cores.
fn with_ten_seeds<R: Send>(run: impl Fn(&str) -> R + Sync) -> Vec<R> {
    static MACHINE: Mutex<()> = Mutex::new(());
    let _alone = MACHINE.lock();
    let with_context = |first: u8| [first, first + 5].map(|seed| run(&format!("--faults --seed {seed}")));
    side_by_side(1..=5, with_context).into_iter().flatten().collect()
}

#[test]
fn each_bug_fails_by_its_kind_and_its_twin_does_not() {
    side_by_side(BUGS, |(name, kind, failure)| {
        let options = format!("-n 1 --faults={kind} --seed 1");
        let (code, printed, _) = run(&options, &client(&format!("{name} 60")));
        assert!(code == 1 && printed.contains(failure) && printed.contains(&format!("n0 {kind}: ")), "{printed}");
        assert_passes(&options, &client(&format!("{name} 8 repaired")));
    });
}

#[test]
fn release_the_default_faults_find_each_bug_within_30_seconds() {
    side_by_side(BUGS, |(name, ..)| assert_passes("", &client(&format!("{name} 20"))));
    for (name, _, failure) in BUGS {
        let runs = with_ten_seeds(|options| run(options, &client(&format!("{name} 30"))));
        let found = runs.iter().filter(|(code, printed, _)| *code == 1 && printed.contains(failure));
        let seconds = Vec::from_iter(found.map(|(.., time)| time.as_secs()));
        println!("{name} fails after these seconds: {seconds:?}");
        assert!(seconds.iter().filter(|seconds| **seconds < 30).count() >= 9, "{name}");
    }
}

#[test]
fn release_the_repaired_twins_pass_with_ten_seeds() {
    for (name, ..) in BUGS {
        let script = client(&format!("{name} 20 repaired"));
        with_ten_seeds(|options| assert_passes(options, &script));
    }
}

/// A holder may lose its lock, but must say so, and must not work after its successor has begun.
#[test]
fn release_the_recipes_pass_with_ten_seeds() {
    let examples = format!("{ROOT}/docs/examples");
    let python = format!("python3 {examples}/python/example.py");
    let node = format!("node {examples}/node/example.js");
    for example in [python, node, GO_PROGRAM.display().to_string()] {
        let script = format!(
            "hold() {{ until {example} lock job 8 >> steps 2> errors$1; do grep ' lost' errors$1 || exit; done; }}
            {example} config app/ > seen &
            hold 1 & first=$!
            hold 2 & second=$!
            for value in $(seq 20); do ios put app/a $value > /dev/null; sleep 1; done
            wait $first && wait $second || {{ cat errors*; exit 1; }}
            sort -c -s -n -k 2,2 steps
            [ $(grep -c 'step 7' steps) -ge 2 ]
            timeout 20 sh -c 'until [ \"$(tail -n 1 seen)\" = app/a=20 ]; do sleep 0.2; done'"
        );
        with_ten_seeds(|options| assert_passes(options, &script));
    }
}

#[test]
fn the_page_finds_its_bug() {
    let [test, failure, crash, harness] = claimed("docs/recipes/testing.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.write("test_counter.py", &test);
    terminal.run("ios dev -- pytest -q");
    let (command, shown) = failure.strip_prefix("$ ").unwrap().split_once('\n').unwrap();
    let printed = terminal.run(&format!("! {command}"));
    let ends = shown.lines().map(|line| line.split_once("s: ").map_or(line, |(_, after_time)| after_time));
    // The summary depends on time: a slow run also meets a fault of a member.
    let is_certain = |end: &&str| !["...", "faults (", "to find"].iter().any(|start| end.starts_with(start));
    ends.filter(is_certain).for_each(|end| assert!(printed.contains(end), "{end}\n{printed}"));
    terminal.write("crash", &crash);
    terminal.run("ios dev -- sh -e crash");
    terminal.start_server(harness.trim());
    terminal.wait_for("ios status --endpoints 127.0.0.1:2379 | grep 'on purpose'");
}

#[test]
fn release_the_page_runs_go_test_and_cargo_test() {
    let [go, go_test, rust, cargo_test] = claimed("docs/recipes/testing.md");
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    write("store_test.go", &go.replace("etcd/client/v3", "etcd/clientv3"));
    let dependency = read("docs/recipes/rust-client.md").split("```toml\n").nth(1).unwrap().replace("../ios", ROOT);
    let package = "[package]\nname = 'example'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n";
    write("Cargo.toml", &format!("{package}{}", dependency.split("```").next().unwrap()));
    write("lib.rs", &rust);
    for command in [go_test, cargo_test] {
        let (options, test) = command.strip_prefix("ios dev ").unwrap().split_once(" -- ").unwrap();
        let variables = "export GOPATH=/usr/share/gocode GO111MODULE=off";
        assert_passes(options, &format!("{variables}; cd {}; {test}", directory.path().display()));
    }
}
