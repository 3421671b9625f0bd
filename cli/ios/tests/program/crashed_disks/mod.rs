//! This version opens the disks of simulated members that crashed while they ran an earlier version.
//!
//! The recorded disks never change. If a test here fails, a change has broken a guarantee of
//! `docs/internals/formats.md`.

mod check;

use crate::fixture::{IOS, assert_success};
use check::misread_disks;
use serde_json::Value;
use std::{fs, path::Path, process::Command};

/// Unpacks the named disks, or all if `names` is empty.
fn unpack(names: &[&str]) -> tempfile::TempDir {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frozen/crashed-disks/level-2.tar.gz");
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    assert_success(&tar.arg("-xzf").arg(archive).args(names).current_dir(&directory).output().unwrap());
    directory
}

#[test]
fn the_recorded_disks_open_to_their_expected_state() {
    assert_eq!(misread_disks(IOS.as_ref(), unpack(&[]).path()), Vec::<String>::new());
}

#[test]
fn the_check_notices_a_missing_record_and_a_wrong_value() {
    let problems_with = |falsify: fn(&mut Value)| {
        let directory = unpack(&["107-torn-tail"]);
        let file = directory.path().join("107-torn-tail/expected.json");
        let mut expected: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        falsify(&mut expected);
        fs::write(file, expected.to_string()).unwrap();
        misread_disks(IOS.as_ref(), directory.path()).concat()
    };
    let problems = problems_with(|expected| expected["last"]["min"] = 1000.into());
    assert!(problems.contains("but was synced up to 1000"), "{problems}");
    let problems = problems_with(|expected| expected["states"][0]["keys"][0]["value"] = "ff".into());
    assert!(problems.contains("the keys"), "{problems}");
    // On this disk, all states after the first belong to the uncommitted tail.
    let problems = problems_with(|expected| {
        for state in &mut expected["states"].as_array_mut().unwrap()[1..] {
            state["keys"][0]["value"] = "ff".into();
        }
    });
    assert!(problems.contains("the recovered keys"), "{problems}");
}
