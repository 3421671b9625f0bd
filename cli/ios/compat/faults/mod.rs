//! Checks that `ios dev --faults` finds the bugs in the clients of `clients.py`, and finds none in correct clients.
//! `docs/recipes/testing.md` quotes the measured times, which `--nocapture` prints.

use crate::{
    etcd_clients::GO_EXAMPLE,
    fixture::{
        dev::dev_with_script,
        exit_code_and_output,
        pages::{marked_blocks, read_repository_file},
    },
    network::Network,
    pages::terminal::Terminal,
    tools::{require_success, search_path, tool},
};
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// For each buggy client: its name, the kind of fault that exposes its bug, and a part of its failure message.
const BUGGY_CLIENTS: [(&str, &str, &str); 5] = [
    ("retried_increment", "lost-reply", "the counter is"),
    ("ignored_compaction", "compacted-watch", "the mirror lacks"),
    ("forgotten_revision", "broken-watch", "the mirror lacks"),
    ("ignored_lease", "expired-lease", "has written after its successor"),
    ("stale_token", "expired-token", "keeps failing: etcdserver: invalid auth token"),
];
const REPOSITORY_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

struct FinishedRun {
    code: i32,
    /// Standard output, followed by standard error.
    printed: String,
    duration: Duration,
}

/// Runs `script` under `ios dev` with `options`.
fn run_under_dev(options: &str, script: &str) -> FinishedRun {
    let directory = tempfile::tempdir().unwrap();
    let started = Instant::now();
    let mut command = dev_with_script(directory.path(), options, script);
    command.env("PATH", search_path()).env("NODE_PATH", format!("{REPOSITORY_ROOT}/target/etcd3/node_modules"));
    let (code, printed) = exit_code_and_output(command.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(&directory));
    FinishedRun { code, printed, duration: started.elapsed() }
}

fn client_command(arguments: &str) -> String {
    format!("python3 {REPOSITORY_ROOT}/cli/ios/compat/faults/clients.py {arguments}")
}

fn assert_passes(options: &str, script: &str) {
    let FinishedRun { code, printed, .. } = run_under_dev(options, script);
    assert_eq!(code, 0, "{options} -- {script}\n{printed}");
}

/// Calls `run` for each case in a thread of its own, and returns the results in order.
fn run_in_parallel<T: Send, R: Send>(cases: impl IntoIterator<Item = T>, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    require_success(tool("python3").args(["-c", "import aetcd"]));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(cases.into_iter().map(|case| scope.spawn(|| run(case))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Calls `run` with the options for each of the seeds 1 to 10. Only five clusters run at a time, even across tests,
/// because more would overload two cores.
fn with_ten_seeds<R: Send>(run: impl Fn(&str) -> R + Sync) -> Vec<R> {
    static MACHINE: Mutex<()> = Mutex::new(());
    let _exclusive = MACHINE.lock();
    let run_two_seeds = |first: u8| [first, first + 5].map(|seed| run(&format!("--faults --seed {seed}")));
    run_in_parallel(1..=5, run_two_seeds).into_iter().flatten().collect()
}

#[test]
fn each_buggy_client_fails_under_its_fault_and_the_repaired_client_passes() {
    run_in_parallel(BUGGY_CLIENTS, |(name, kind, failure)| {
        let options = format!("-n 1 --faults={kind} --seed 1");
        let FinishedRun { code, printed, .. } = run_under_dev(&options, &client_command(&format!("{name} 60")));
        assert!(code == 1 && printed.contains(failure) && printed.contains(&format!("n0 {kind}: ")), "{printed}");
        assert_passes(&options, &client_command(&format!("{name} 8 repaired")));
    });
}

#[test]
fn release_the_default_faults_find_each_bug_within_30_seconds() {
    run_in_parallel(BUGGY_CLIENTS, |(name, ..)| assert_passes("", &client_command(&format!("{name} 20"))));
    for (name, _, failure) in BUGGY_CLIENTS {
        let runs = with_ten_seeds(|options| run_under_dev(options, &client_command(&format!("{name} 30"))));
        let failed_runs = runs.iter().filter(|run| run.code == 1 && run.printed.contains(failure));
        let seconds = Vec::from_iter(failed_runs.map(|run| run.duration.as_secs()));
        println!("{name} fails after these seconds: {seconds:?}");
        assert!(seconds.iter().filter(|seconds| **seconds < 30).count() >= 9, "{name}");
    }
}

#[test]
fn release_the_repaired_clients_pass_with_ten_seeds() {
    for (name, ..) in BUGGY_CLIENTS {
        let script = client_command(&format!("{name} 20 repaired"));
        with_ten_seeds(|options| assert_passes(options, &script));
    }
}

/// A lock holder may lose its lock, but it must report that, and must not work after its successor has begun.
#[test]
fn release_the_recipes_pass_with_ten_seeds() {
    let examples = format!("{REPOSITORY_ROOT}/docs/examples");
    let python = format!("python3 {examples}/python/example.py");
    let node = format!("node {examples}/node/example.js");
    for example in [python, node, GO_EXAMPLE.display().to_string()] {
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
    let [test, failure, crash, harness] = marked_blocks("docs/recipes/testing.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.write("test_counter.py", &test);
    terminal.run("ios dev -- pytest -q");
    let (command, shown) = failure.strip_prefix("$ ").unwrap().split_once('\n').unwrap();
    let printed = terminal.run(&format!("! {command}"));
    let line_suffixes = shown.lines().map(|line| line.split_once("s: ").map_or(line, |(_, after_time)| after_time));
    // The summary is not compared, because it depends on timing: during a slow run, a member also gets a fault.
    let is_deterministic =
        |suffix: &&str| !["...", "faults (", "to find"].iter().any(|start| suffix.starts_with(start));
    line_suffixes.filter(is_deterministic).for_each(|suffix| assert!(printed.contains(suffix), "{suffix}\n{printed}"));
    terminal.write("crash", &crash);
    terminal.run("ios dev -- sh -e crash");
    terminal.start_server(harness.trim());
    terminal.retry_until_success("ios status --endpoints 127.0.0.1:2379 | grep 'on purpose'");
}

#[test]
fn release_the_page_runs_go_test_and_cargo_test() {
    let [go, go_test, rust, cargo_test] = marked_blocks("docs/recipes/testing.md");
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    write("store_test.go", &go.replace("etcd/client/v3", "etcd/clientv3"));
    let dependency = read_repository_file("docs/recipes/rust-client.md")
        .split("```toml\n")
        .nth(1)
        .unwrap()
        .replace("../ios", REPOSITORY_ROOT);
    let package = "[package]\nname = 'example'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n";
    write("Cargo.toml", &format!("{package}{}", dependency.split("```").next().unwrap()));
    write("lib.rs", &rust);
    for command in [go_test, cargo_test] {
        let (options, test) = command.strip_prefix("ios dev ").unwrap().split_once(" -- ").unwrap();
        let variables = "export GOPATH=/usr/share/gocode GO111MODULE=off";
        assert_passes(options, &format!("{variables}; cd {}; {test}", directory.path().display()));
    }
}
