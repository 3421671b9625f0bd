//! The formats are frozen: this version reads what earlier versions wrote, and still prints their JSON fields.
//!
//! The script `cli/ios/tests/frozen/record` writes a directory of sample files once for each release.
//! `UPDATE_EXPECT` does not touch these files. If a test here fails, a change has broken a guarantee of
//! `docs/internals/formats.md`.

use crate::fixture::{
    Cluster, IOS, assert_success, backups::unformatted_cluster, clean_environment, exit_code_and_output,
    http::exchange_bytes,
};
use iosdb_core::{
    Caller, Index, Revision, Time, UnixTime,
    service::{Access, ApplyContext, Service, Timed, Watchable},
    wire,
};
use iosdb_store::Store;
use serde_json::Value;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
};

/// The recorded directories. Version 1.0.0-rc.3 has written `level-1`, and the first binary of level 2 `level-2`.
fn recorded_directories() -> impl Iterator<Item = PathBuf> {
    let frozen = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frozen");
    ["level-1", "level-2", "1.0.0-rc.4"].map(|name| frozen.join(name)).into_iter()
}

/// An `ios` command that runs as the user `root`. Its arguments are `line`, split at spaces.
fn root_command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
    command.envs([("IOS_USER", "root"), ("IOS_PASSWORD", "marker"), ("IOS_TIMEOUT", "20s")]);
    command.current_dir(&cluster.root);
    command
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_success(&output);
    String::from_utf8(output.stdout).unwrap()
}

/// Copies a directory, and decompresses its files.
fn unpack(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            unpack(&from, &to);
        } else {
            let mut content = flate2::read::GzDecoder::new(File::open(from).unwrap());
            io::copy(&mut content, &mut File::create(to.with_extension("")).unwrap()).unwrap();
        }
    }
}

/// What a comparison of JSON values covers.
#[derive(Clone, Copy, PartialEq)]
enum Compare {
    /// The names, types and values of fields.
    Values,
    /// Only the names and types of fields.
    TypesOnly,
}

/// The first difference that a script which parses the JSON could notice. `new` may have additional fields.
fn first_json_difference(old: &Value, new: &Value, mode: Compare) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(name, old)| match new.get(name) {
            Some(new) => Some(format!(".{name}{}", first_json_difference(old, new, mode)?)),
            None => Some(format!(".{name} is missing")),
        }),
        (Value::Array(old), Value::Array(new)) if mode == Compare::TypesOnly || old.len() == new.len() => {
            old.iter().zip(new).find_map(|(old, new)| Some(format!("[]{}", first_json_difference(old, new, mode)?)))
        }
        _ if old == new => None,
        (Value::Null, _) | (_, Value::Null) if mode == Compare::TypesOnly => None,
        _ if mode == Compare::TypesOnly && std::mem::discriminant(old) == std::mem::discriminant(new) => None,
        _ => Some(format!(" was {old}, and is {new}")),
    }
}

fn json_values(text: &str) -> Value {
    serde_json::Deserializer::from_str(text).into_iter::<Value>().map(Result::unwrap).collect()
}

/// Runs the commands of a transcript, and compares their JSON output with the recorded output.
fn replay_transcript(cluster: &Cluster, transcript: &Path, mode: Compare) {
    for step in fs::read_to_string(transcript).unwrap().split("$ ios ").skip(1) {
        let (line, old) = step.split_once('\n').unwrap();
        let output = root_command(cluster, &format!("{line} --output json")).output().unwrap();
        assert!(!output.stdout.is_empty(), "ios {line}: {}", String::from_utf8_lossy(&output.stderr));
        let new = json_values(str::from_utf8(&output.stdout).unwrap());
        assert_eq!(first_json_difference(&json_values(old), &new, mode), None, "{}: ios {line}", transcript.display());
    }
}

/// Checks the keys, their values and their TTLs. Lease ids are ignored, because a restore or an import changes them.
fn assert_has_the_keys(cluster: &Cluster, dir: &Path) {
    let keys = |export: &str| {
        let mut lines = json_values(export.split_once('\n').unwrap().1);
        lines.as_array_mut().unwrap().iter_mut().for_each(|line| _ = line.as_object_mut().unwrap().remove("lease"));
        lines
    };
    // Wait until the member has started. `ios count` waits for that, but `ios export` does not.
    stdout_of(&mut root_command(cluster, "count"));
    let old = fs::read_to_string(dir.join("export.jsonl")).unwrap();
    assert_eq!(
        first_json_difference(&keys(&old), &keys(&stdout_of(&mut root_command(cluster, "export"))), Compare::Values),
        None
    );
}

fn assert_has_the_users(cluster: &Cluster) {
    for user in ["a", "b"] {
        let get = |key: &str| exit_code_and_output(root_command(cluster, &format!("get {key}")).env("IOS_USER", user));
        assert_eq!(get(&format!("{user}/number")), (0, "9\n".to_owned()));
        assert!(get("other").1.contains("permission denied"));
    }
}

#[test]
fn data_directories_open_and_json_keeps_its_fields() {
    for dir in recorded_directories() {
        let mut cluster = unformatted_cluster(1);
        unpack(&dir.join("data"), &cluster.data(0));
        std::os::unix::fs::symlink(dir.join("archive"), cluster.root.path().join("archive")).unwrap();
        assert_success(&root_command(&cluster, "fsck").arg(cluster.data(0)).output().unwrap());
        cluster.start_member(0);
        assert_has_the_keys(&cluster, &dir);
        assert_has_the_users(&cluster);
        replay_transcript(&cluster, &dir.join("state.txt"), Compare::Values);
        replay_transcript(&cluster, &dir.join("output.txt"), Compare::TypesOnly);
    }
}

#[test]
fn backups_and_archives_are_restored() {
    for dir in recorded_directories() {
        let encrypted = cfg!(feature = "backup-extras").then_some("backup.age --identity age-identity");
        for source in ["backup", "archive"].into_iter().chain(encrypted) {
            let mut cluster = unformatted_cluster(1);
            let mut restore = root_command(&cluster, &format!("restore {source}"));
            stdout_of(restore.arg("--data").arg(cluster.data(0)).current_dir(&dir));
            cluster.start_member(0);
            assert_has_the_keys(&cluster, &dir);
            assert_has_the_users(&cluster);
        }
    }
}

/// The files in `unreleased/` have the formats that preceded the first release.
#[test]
fn files_of_another_format_are_rejected_and_not_taken_for_corruption() {
    let cluster = unformatted_cluster(1);
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frozen/unreleased");
    let assert_rejected = |line: &str, path: &Path, reason: &str| {
        let arguments: Vec<_> = line.split(' ').chain(path.to_str()).collect();
        let (code, text) = exit_code_and_output(cluster.command(&arguments).current_dir(&cluster.root));
        assert!(code != 0 && text.contains(reason) && !text.contains("corrupted"), "ios {line}: {text}");
    };
    for line in ["restore --data restored", "backup inspect"] {
        for source in ["backup", "archive"] {
            assert_rejected(line, &dir.join(source), "has format ios-backup-2");
        }
    }
    let data = cluster.data(0);
    let old_layout = cluster.root.path().join("old");
    unpack(&dir.join("data"), &old_layout);
    assert_rejected("serve --init --data", &old_layout, "`ios export` of that version");
    unpack(&dir.join("data"), &cluster.files_directory(0));
    let identity = fs::read(cluster.files_directory(0).join("identity")).unwrap();
    for line in ["serve --data", "serve --init --data", "fsck", "recover seal"] {
        assert_rejected(line, &data, "has format 8");
    }
    assert!(fs::read(cluster.files_directory(0).join("identity")).unwrap() == identity);
}

#[test]
fn client_or_peer_with_another_wire_version_receives_the_version_of_the_member() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let mut head = [0; wire::HEAD_LEN];
    head[..2].copy_from_slice(&[wire::MAGIC, wire::VERSION - 1]);
    for address in [cluster.client_address(0), cluster.peer_address(0)] {
        assert!(exchange_bytes(address, &head).starts_with(&[wire::MAGIC, wire::VERSION]));
    }
}

#[test]
fn exports_are_imported() {
    for dir in recorded_directories() {
        let cluster = Cluster::start(1, "");
        cluster.leader();
        cluster.ios(&["import", dir.join("export.jsonl").to_str().unwrap()]);
        assert_has_the_keys(&cluster, &dir);
    }
}

#[test]
fn configuration_files_keep_their_meaning() {
    for dir in recorded_directories() {
        let file = dir.join("ios.toml");
        let mut show = Command::new(IOS);
        clean_environment(&mut show);
        let shown = stdout_of(show.args(["config", "show"]).arg(&file));
        let parse = |text: &str| serde_json::to_value(text.parse::<toml::Table>().unwrap()).unwrap();
        assert_eq!(
            first_json_difference(&parse(&fs::read_to_string(file).unwrap()), &parse(&shown), Compare::Values),
            None
        );
    }
}

/// Requests and replies must not change, because they appear in stored logs and in the messages of older clients.
/// Fingerprints (hashes of the state) must not change, because members of different versions compare them during an
/// upgrade.
#[test]
fn requests_of_the_store_keep_their_replies_and_fingerprints() {
    let mut store = Store::default();
    let caller = Caller::ANONYMOUS;
    let steps = include_str!("../frozen/requests.txt").split("\n\n").skip(1);
    for (step, index) in steps.zip(1..) {
        let [name, request, recorded] = step.trim_end().splitn(3, '\n').collect::<Vec<_>>()[..] else {
            panic!("{step}")
        };
        let (kind, request) = request.split_once(' ').unwrap();
        let request = hex::decode(request).unwrap();
        let mut reply = Vec::new();
        let context =
            ApplyContext { index: Index(index), position: 0, log_time: Time(index), caller: caller.borrowed() };
        store.set_wall_clock_time(UnixTime(1_800_000_000_000 + index), None);
        store.advance(&context);
        match kind {
            "write" => {
                store.check(Access::Write, &request).map(|()| store.apply(&context, &request, &mut reply)).unwrap()
            }
            "read" => store.check(Access::Read, &request).map(|()| store.query(&request, &mut reply)).unwrap(),
            "watch" => _ = store.events(&request, Revision(2).into(), usize::MAX, &mut reply),
            _ => panic!("{step}"),
        }
        assert_eq!(
            format!("reply {}\nfingerprint {:016x}", hex::encode(&reply), store.fingerprint()),
            recorded,
            "{name}"
        );
    }
}

#[test]
fn the_comparison_notices_changed_fields_and_allows_new_ones() {
    let compare = |new, mode| first_json_difference(&json_values(r#"{"a":[{"b":1}]}"#), &json_values(new), mode);
    assert_eq!(compare(r#"{"a":[{"b":1,"c":2}],"d":3}"#, Compare::Values), None);
    assert_eq!(compare(r#"{"a":[{"b":2}]}"#, Compare::TypesOnly), None);
    assert_eq!(compare(r#"{"a":[{"b":2}]}"#, Compare::Values).unwrap(), "[].a[].b was 1, and is 2");
    assert_eq!(compare(r#"{"a":[{"b":"1"}]}"#, Compare::TypesOnly).unwrap(), "[].a[].b was 1, and is \"1\"");
    assert_eq!(compare(r#"{"a":[{"c":1}]}"#, Compare::TypesOnly).unwrap(), "[].a[].b is missing");
    assert!(compare(r#"{"a":[]}"#, Compare::Values).is_some());
}
