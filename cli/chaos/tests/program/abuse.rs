//! `ios-chaos abuse`: its report and its exit code.

use crate::{assert_success, ios_chaos};
use serde_json::Value;

#[test]
#[ignore = "nightly"]
fn report_measures_the_slowdown_caused_by_abusive_clients() {
    let root = tempfile::tempdir().unwrap();
    let abuse = |options: &[&str]| {
        let mut command = ios_chaos("abuse --turns 1 --seconds 3", root.path());
        command.args(options);
        command
    };
    // Generous limits, because the machine may be busy with other tests.
    let mut command = abuse(&["--idle", "300", "--garbage", "40", "--etcd", "60"]);
    command.args(["--rate", "200", "--at-most", "1000", "--timeout", "20s", "-o", "json", "--data"]).arg(root.path());
    let output = command.output().unwrap();
    assert_success(&output);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["idle_held"], &report["violations"]), (&300.into(), &Value::Array(Vec::new())), "{report}");
    let number = |name: &str| report[name].as_u64().unwrap();
    assert!(number("garbage_closed") >= 10 && number("etcd_garbage_closed") >= 10, "{report}");
    assert!((1..number("memory_bytes_at_most")).contains(&number("memory_bytes")), "{report}");
    assert!(report["turns"][0]["with"]["count"].as_u64() > Some(500), "{report}");
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0, "nothing is left behind");

    // A slowdown above the limit is an error with its own exit code.
    let mut command =
        abuse(&["--idle", "0", "--garbage", "0", "--deaf", "0", "--etcd", "0", "--at-most", "0", "--timeout", "20s"]);
    let output = command.arg("--data").arg(root.path()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(8) && stderr.contains("slow down other clients too much"), "{stderr}");
}
