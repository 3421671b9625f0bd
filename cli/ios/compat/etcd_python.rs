//! Runs the test suites of Python etcd clients against Ios.

use crate::{
    fixture::{Cluster, clean_environment},
    tools::{require_success, tool},
};
use std::process::{Command, Output};

/// The tests that are known to fail, with reasons. `cli/ios/compat/etcd-suites/run` uses the same list.
const KNOWN_FAILURES: &str = include_str!("etcd-suites/exceptions");

fn python(arguments: &[&str]) -> Command {
    let mut command = tool("python3");
    command.args(arguments);
    clean_environment(&mut command);
    command
}

/// Returns the root directory (`sys.prefix`) of the Python installation that has the clients and their tests. Panics if
/// the clients or their tests are missing.
fn require_installation() -> String {
    let script = "import aetcd, etcd3gw.tests, oslotest, pytest_asyncio, sys; print(sys.prefix)";
    require_success(&mut python(&["-c", script])).trim().to_owned()
}

/// Runs the tests at `location` except for those in `skipped` and the known failures.
fn run_suite(suite: &str, skipped: &[&str], mut pytest: Command, location: &[&str]) {
    let known_failures = KNOWN_FAILURES.lines().filter_map(|line| line.strip_prefix(suite)?.split_whitespace().next());
    let skipped: Vec<&str> = skipped.iter().copied().chain(known_failures).collect();
    pytest.args(["-k", &format!("not ({})", skipped.join(" or "))]).args(location);
    let Output { status, stdout, .. } = pytest.output().unwrap();
    let printed = String::from_utf8_lossy(&stdout);
    assert!(status.success() && printed.contains("passed"), "{printed}");
}

const PYTEST: [&str; 7] = ["-m", "pytest", "-q", "-p", "no:cacheprovider", "-o", "addopts="];

/// etcd3gw, OpenStack's etcd client, speaks JSON, and its tests connect only to `localhost`. Two slow tests of watches
/// are skipped.
#[test]
fn the_tests_of_etcd3gw_pass() {
    require_installation();
    // A test in `cli/ios/tests/program/startup.rs` also derives its port from the process id. Its port is one lower
    // than the port here, so the two tests do not collide.
    let port = 10_001 + std::process::id() % 10_000;
    let mut cluster = Cluster::prepare_with_config(1, |addresses| {
        let host = addresses[0];
        format!("[[member]]\nid = 0\npeer = \"{host}:7100\"\nclient = \"{host}:7200\"\netcd = \"127.0.0.1:{port}\"\n")
    });
    cluster.start_member(0);
    cluster.leader();
    let mut pytest = python(&PYTEST);
    pytest.env("TOOZ_TEST_ETCD_PORT", port.to_string()).env("TOOZ_TEST_HTTP_URL", format!("http://localhost:{port}"));
    pytest.current_dir(cluster.root.path());
    run_suite("etcd3gw", &["huge_payload", "watch_prefix"], pytest, &["--pyargs", "etcd3gw.tests"]);
}

/// aetcd uses gRPC. Slow tests of watches and locks are skipped. So is `test_auth`, which needs port 2379.
#[test]
fn the_tests_of_aetcd_pass() {
    let python_prefix = require_installation();
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let mut pytest = python(&PYTEST);
    pytest.env("TEST_ETCD_HTTP_URL", format!("http://{}", cluster.etcd_address(0))).current_dir(cluster.root.path());
    let tests = format!("{python_prefix}/aetcd-1.0.0/tests/integration");
    run_suite("aetcd", &["watch_key", "lock_expire", "lock_refresh", "test_auth"], pytest, &[&tests]);
}
