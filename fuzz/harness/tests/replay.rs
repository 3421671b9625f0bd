//! Runs every fuzz target on the stable toolchain. The inputs are the files committed in `corpus/`, the samples that
//! the current code generates, and a fixed number of mutations of both.

use fuzz::{TARGETS, Target, mutation::Mutator};
use std::{fs, panic, path::Path};

const SEED: u64 = 0x105;

fn target(name: &str) -> Target {
    TARGETS.into_iter().find(|target| target.name == name).expect("a target of this name")
}

/// The file name and content of each committed input of a target, sorted by file name.
fn committed_inputs(target: Target) -> Vec<(String, Vec<u8>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus").join(target.name);
    let files = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut inputs: Vec<_> = files
        .map(|file| {
            let file = file.expect("a readable directory");
            let bytes = fs::read(file.path()).expect("a readable file");
            (file.file_name().into_string().expect("a file name in UTF-8"), bytes)
        })
        .collect();
    inputs.sort();
    inputs
}

fn replay(name: &str) {
    let target = target(name);
    replay_with_mutations(target, target.mutation_count / 20);
}

#[test]
#[ignore = "nightly"]
fn every_target_survives_all_its_mutations() {
    TARGETS.into_iter().for_each(|target| replay_with_mutations(target, target.mutation_count));
}

fn replay_with_mutations(target: Target, mutation_count: u32) {
    let mut corpus = committed_inputs(target);
    corpus.extend((target.samples)().into_iter().map(|(name, bytes)| (format!("current sample {name}"), bytes)));
    for (name, bytes) in &corpus {
        run(target, name, bytes);
    }
    let mut mutator = Mutator::new(SEED, corpus.into_iter().map(|(_, bytes)| bytes).collect());
    for number in 0..mutation_count {
        run(target, &format!("generated input {number}"), &mutator.next_input());
    }
}

fn run(target: Target, name: &str, bytes: &[u8]) {
    if panic::catch_unwind(|| (target.check)(bytes)).is_err() {
        let hex = hex::encode(bytes);
        panic!("{} failed on {name}; to save the input: echo {hex} | xxd -r -p > corpus/{0}/NAME", target.name);
    }
}

#[test]
fn peer_frame() {
    replay("peer_frame");
}

#[test]
fn client_frame() {
    replay("client_frame");
}

#[test]
fn conversation() {
    replay("conversation");
}

#[test]
fn etcd_connection() {
    replay("etcd_connection");
}

#[test]
fn etcd_websocket() {
    replay("etcd_websocket");
}

#[test]
fn etcd_database() {
    replay("etcd_database");
}

#[test]
fn service_request() {
    replay("service_request");
}

#[test]
fn journal_image() {
    replay("journal_image");
}

#[test]
fn scenario_text() {
    replay("scenario_text");
}

#[test]
fn snapshot_stream() {
    replay("snapshot_stream");
}

/// Compares only file names: some samples depend on the behaviour of nodes, so a committed sample can differ from the
/// currently generated one.
#[test]
fn every_sample_has_a_committed_file() {
    for target in TARGETS {
        let corpus = committed_inputs(target);
        for (name, _) in (target.samples)() {
            assert!(
                corpus.iter().any(|(file, _)| file == name),
                "corpus/{}/{name} is missing; run: cargo run -p fuzz --example corpus",
                target.name
            );
        }
    }
}

#[test]
fn every_target_has_a_libfuzzer_entry() {
    let manifest = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../cargo-fuzz/Cargo.toml")).unwrap();
    for target in TARGETS {
        let entry = format!("path = \"fuzz_targets/{}.rs\"", target.name);
        assert!(manifest.contains(&entry), "{} is missing in cargo-fuzz/Cargo.toml", target.name);
    }
}
