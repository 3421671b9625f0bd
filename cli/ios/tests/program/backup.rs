//! `ios backup` and `ios restore` with real members and files.

use crate::{
    fixture::{
        Cluster, IOS, TextOutput, assert_success,
        backups::{decompressed, delete_a_secret, has_no_secret, restore_cluster, unformatted_cluster},
        clean_environment, decode_output, eventually,
        pages::{code_block_lines, transcript},
    },
    locking::RunningCommand,
};
use iosdb_core::backup::LONG_REVISION_MIN;
use rustix::{
    process::{Pid, Signal, kill_process},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::{fs::symlink, process::ExitStatusExt},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

const PAGE: &str = include_str!("../../../../docs/operations/backup.md");

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn ios(cluster: &Cluster, arguments: &[&str]) -> TextOutput {
    decode_output(cluster.command(arguments).args(["--timeout", "15s"]).output().unwrap())
}

fn back_up(cluster: &Cluster, options: &[&str]) -> PathBuf {
    let file = cluster.root.path().join("all.ios");
    cluster.ios(&[&["backup", path_str(&file)], options].concat());
    file
}

/// Restores a member of `cluster`, whose data directory must not hold data yet.
fn restore(cluster: &Cluster, id: u8, file: &Path, options: &[&str]) -> TextOutput {
    let mut command = cluster.command(&["restore", path_str(file), "--id", &id.to_string()]);
    decode_output(command.arg("--data").arg(cluster.data(id)).args(options).output().unwrap())
}

/// Takes a lock once, and returns its fencing token.
fn next_fencing_token(cluster: &Cluster) -> u64 {
    let mut command = cluster.command(&["lock", "job"]);
    let output = command.args(["--", "sh", "-c", "echo $IOS_LOCK_TOKEN"]).output().unwrap();
    assert_success(&output);
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

#[test]
fn restore_suggests_starting_the_member_only_if_it_is_not_running() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.ios(&["put", "a", "1"]);
    let file = back_up(&old_cluster, &[]);
    let mut new_cluster = unformatted_cluster(2);
    new_cluster.start_member_with_setup(0, "export IOS_NODE_REPLACE=auto");
    eventually("n0 waits for its data", || new_cluster.log(0).contains("this member waits"));
    eventually("n0 listens for clients", || std::net::TcpStream::connect(new_cluster.client_address(0)).is_ok());
    let TextOutput { stderr: stderr_while_waiting, .. } = restore(&new_cluster, 0, &file, &[]);
    assert!(
        stderr_while_waiting.contains("continues by itself") && !stderr_while_waiting.contains("start this member"),
        "{stderr_while_waiting}"
    );
    let TextOutput { stderr: stderr_while_stopped, .. } = restore(&new_cluster, 1, &file, &[]);
    assert!(stderr_while_stopped.contains("start this member: "), "{stderr_while_stopped}");
    new_cluster.start_member(1);
    new_cluster.leader();
    assert_eq!(new_cluster.ios(&["get", "a"]), "1\n");
}

#[test]
fn restored_cluster_continues_above_old_revisions_and_tokens() {
    let old_cluster = Cluster::start_with_default_segments(3, "");
    old_cluster.leader();
    old_cluster.ios(&["put", "a", "1"]);
    old_cluster.ios(&["put", "a", "2"]);
    let token_before_backup = next_fencing_token(&old_cluster);
    let file = back_up(&old_cluster, &[]);
    // The old cluster keeps running.
    old_cluster.ios(&["put", "a", "3"]);
    let last_old_token = next_fencing_token(&old_cluster);
    assert!(last_old_token > token_before_backup);

    // The new cluster can have different members from the old one.
    let new_cluster = restore_cluster(5, &file, &[]);
    assert_eq!(new_cluster.ios(&["get", "a"]), "2\n");
    let TextOutput { stderr, code: exit_code, .. } =
        ios(&new_cluster, &["watch", "--from", &token_before_backup.to_string()]);
    assert!(exit_code != 0 && stderr.contains("compacted"), "{stderr}");
    let first_new_token = next_fencing_token(&new_cluster);
    assert!(first_new_token > last_old_token + (1 << 32) && first_new_token < LONG_REVISION_MIN, "{first_new_token}");
    let clusters = [&old_cluster, &new_cluster].map(|cluster| cluster.status(0).unwrap().cluster.unwrap());
    assert_ne!(clusters[0], clusters[1]);
}

#[test]
fn watch_exits_when_its_cluster_is_replaced_by_a_restore() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let file = back_up(&cluster, &[]);
    let mut watches = [&["watch", "a"][..], &["watch", "a", "--exec", "true"]]
        .map(|arguments| RunningCommand::start(&cluster, arguments));
    watches.iter().for_each(|watch| watch.wait_for_notice("watching from"));
    (0..3).for_each(|id| cluster.kill(id));
    for id in 0..3 {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        assert_eq!(restore(&cluster, id, &file, &[]).code, 0);
        cluster.start_member(id);
    }
    for watch in &mut watches {
        assert_eq!(watch.exit_code(), Some(6));
        assert!(watch.stderr().contains("until it is restarted"));
    }
}

/// Grants a lease, and returns its id in hexadecimal.
fn grant_lease(cluster: &Cluster) -> String {
    cluster.ios(&["lease", "grant", "1000s"]).trim().to_owned()
}

#[test]
fn tokens_increase_and_lease_ids_differ_across_repeated_restores() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.leader();
    let lease_ids = std::cell::RefCell::new(std::collections::BTreeSet::new());
    let use_cluster = |cluster: &Cluster| {
        let lease = grant_lease(cluster);
        assert!(lease_ids.borrow_mut().insert(lease.clone()), "the lease id {lease} is issued twice");
        next_fencing_token(cluster)
    };
    let save = |cluster: &Cluster, name: &str| {
        use_cluster(cluster);
        let file = old_cluster.root.path().join(name);
        cluster.ios(&["backup", path_str(&file)]);
        file
    };
    let older_backup = save(&old_cluster, "older");
    let newer_backup = save(&old_cluster, "newer");
    let mut last = use_cluster(&old_cluster);
    let mut assert_increased = |cluster: &Cluster| {
        let next = use_cluster(cluster);
        assert!(next > last && next < LONG_REVISION_MIN, "{next} after {last}");
        last = use_cluster(cluster);
    };
    // The cluster `standby` is restored first but started last. Its first revision must depend on the time of its
    // start, not on the time of the restore. The cluster `drill` stands for a rehearsal of a restore.
    let mut standby = unformatted_cluster(1);
    assert_eq!(restore(&standby, 0, &older_backup, &[]).code, 0);
    let restored = restore_cluster(1, &newer_backup, &[]);
    let drill_backup = save(&restored, "drill");
    assert_increased(&restored);
    for file in [&older_backup, &drill_backup, &drill_backup] {
        assert_increased(&restore_cluster(1, file, &[]));
    }
    standby.start_member(0);
    standby.leader();
    assert_increased(&standby);

    // A restarted member continues from the stored revision, and does not derive a new one from the clock.
    let revision = standby.status(0).unwrap().revision.0;
    standby.kill(0);
    standby.start_member(0);
    standby.leader();
    assert!((revision..revision + 10).contains(&next_fencing_token(&standby)));
}

#[test]
fn an_export_that_is_imported_into_an_empty_cluster_lowers_no_fencing_token() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.ios(&["put", "a", "1"]);
    let export = old_cluster.root.path().join("export");
    fs::write(&export, old_cluster.ios(&["export"])).unwrap();
    old_cluster.ios(&["put", "a", "2"]);
    let old_token = (0..3).map(|_| next_fencing_token(&old_cluster)).max().unwrap();

    let new_cluster = Cluster::start(1, "");
    assert_eq!(new_cluster.ios(&["import", path_str(&export)]), "1 key written\n");
    let new_token = next_fencing_token(&new_cluster);
    assert!((old_token + 1..LONG_REVISION_MIN).contains(&new_token), "{old_token}, then {new_token}");
    let TextOutput { stderr, .. } = ios(&new_cluster, &["get", "a", "--at", &old_token.to_string()]);
    assert!(stderr.contains("compacted"), "{stderr}");

    // A store that has keys, and the exported cluster itself, keep their history.
    new_cluster.ios(&["import", path_str(&export)]);
    assert_eq!(new_cluster.ios(&["get", "a", "--at", &new_token.to_string()]), "1\n");
    old_cluster.ios(&["delete", "a"]);
    old_cluster.ios(&["import", path_str(&export)]);
    assert_eq!(old_cluster.ios(&["get", "a", "--at", &old_token.to_string()]), "2\n");
}

#[test]
fn a_backup_whose_revision_is_ahead_of_the_clock_is_restored_with_a_warning() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.leader();
    let export = old_cluster.root.path().join("export");
    let future_revision = 1_u64 << 52;
    fs::write(
        &export,
        old_cluster.ios(&["export"]).replace("\"revision\":1", &format!("\"revision\":{future_revision}")),
    )
    .unwrap();
    old_cluster.ios(&["import", path_str(&export)]);
    let file = back_up(&old_cluster, &[]);
    let mut new_cluster = unformatted_cluster(1);
    let TextOutput { stderr, code: exit_code, .. } = restore(&new_cluster, 0, &file, &[]);
    assert!(exit_code == 0 && stderr.contains("warning: the clock of this machine"), "{stderr}");
    new_cluster.start_member(0);
    new_cluster.leader();
    assert!((future_revision + (1 << 32)..1 << 53).contains(&next_fencing_token(&new_cluster)));
    eventually("the member warns too", || new_cluster.log(0).contains("the clock of this machine"));
}

#[test]
fn keys_with_leases_are_restored_under_new_lease_ids_unless_they_are_dropped() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.leader();
    let lease = grant_lease(&old_cluster);
    old_cluster.ios(&["put", "plain", "1"]);
    old_cluster.ios(&["put", "leased", "1", "--lease", &lease]);
    let file = back_up(&old_cluster, &[]);
    assert!(old_cluster.ios(&["backup", "inspect", path_str(&file)]).contains("leases    1, with 1 key\n"));

    let new_cluster = restore_cluster(1, &file, &[]);
    assert_eq!(new_cluster.ios(&["get", "leased"]), "1\n");
    assert_ne!(ios(&new_cluster, &["lease", "revoke", &lease]).code, 0, "the old lease id must be invalid");
    let line: serde_json::Value = serde_json::from_str(new_cluster.ios(&["export"]).lines().nth(1).unwrap()).unwrap();
    assert_eq!((&line["key"], &line["ttl_ns"]), (&"leased".into(), &1_000_000_000_000_u64.into()));
    new_cluster.ios(&["lease", "revoke", line["lease"].as_str().unwrap()]);
    assert_eq!(new_cluster.ios(&["ls"]), "plain, 1\n");

    assert_eq!(restore_cluster(1, &file, &["--drop-leases"]).ios(&["ls"]), "plain, 1\n");
    let TextOutput { stderr, .. } = restore(&unformatted_cluster(1), 0, &file, &["--drop-leases"]);
    assert!(stderr.contains("1 lease with 1 key is left out"), "{stderr}");
}

#[test]
fn a_corrupted_or_incomplete_file_is_rejected_wherever_the_corruption_is() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let file = back_up(&cluster, &[]);
    let compressed = fs::read(&file).unwrap();
    let intact = decompressed(&file);
    assert_eq!(intact.len() % 512, 32);
    let corrupted_file = cluster.root.path().join("corrupted.ios");
    let assert_rejected = |content: &[u8], reason: &str, case: &str| {
        fs::write(&corrupted_file, content).unwrap();
        let TextOutput { stderr, code: exit_code, .. } =
            ios(&cluster, &["backup", "inspect", path_str(&corrupted_file)]);
        assert!(exit_code == 4 && stderr.contains(reason), "{case}: {stderr}");
    };
    // The first line of a backup is its header. The length includes the newline.
    let header_length = intact.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let end = intact.len();
    for offset in [
        0,
        header_length / 2,
        header_length - 2,
        header_length,
        header_length + 4,
        header_length + 60,
        (header_length + end) / 2,
        end - 33,
        end - 32,
        end - 1,
    ] {
        let mut content = intact.clone();
        content[offset] ^= 1;
        assert_rejected(&content, " is ", &format!("byte {offset} of {end}"));
    }
    for length in [0, 1, header_length - 1, header_length, header_length + 1, end - 200, end - 33, end - 32, end - 1] {
        assert_rejected(&intact[..length], " is ", &format!("{length} of {end} bytes"));
    }
    for offset in [0, 20, compressed.len() - 5, compressed.len() - 1] {
        let mut content = compressed.clone();
        content[offset] ^= 0xff;
        assert_rejected(&content, " is ", &format!("compressed byte {offset}"));
        assert_rejected(&compressed[..offset], " is ", &format!("{offset} compressed bytes"));
    }
    assert_rejected(&[&intact[..], b"\n"].concat(), "is corrupted", "one byte more");
    assert_rejected(cluster.ios(&["export"]).as_bytes(), "with `ios import`", "an export");
    let TextOutput { stderr, code: exit_code, .. } = ios(&cluster, &["import", path_str(&file)]);
    assert!(exit_code == 4 && stderr.contains("see `ios restore --help`"), "{stderr}");

    // Restoring a corrupted file creates no data directory.
    let new_cluster = unformatted_cluster(1);
    fs::write(&corrupted_file, &intact[..end - 1]).unwrap();
    let TextOutput { stderr, code: exit_code, .. } = restore(&new_cluster, 0, &corrupted_file, &[]);
    assert!(
        exit_code == 4 && stderr.contains("is cut off: its end is missing") && !new_cluster.data(0).exists(),
        "{stderr}"
    );
    // A backup may overwrite only another backup.
    let TextOutput { stderr, code: exit_code, .. } = ios(&cluster, &["backup", path_str(&cluster.config())]);
    assert!(exit_code == 2 && stderr.contains("exists and is not a backup"), "{stderr}");
}

#[test]
fn members_with_different_initial_states_do_not_bootstrap() {
    let old_cluster = Cluster::start(1, "");
    old_cluster.leader();
    old_cluster.ios(&["put", "a", "1"]);
    let first_backup = old_cluster.root.path().join("first.ios");
    fs::rename(back_up(&old_cluster, &[]), &first_backup).unwrap();
    old_cluster.ios(&["put", "a", "2"]);
    let second_backup = back_up(&old_cluster, &[]);

    // The last member is either restored from a different backup, or formatted with `ios init`.
    for is_restored in [true, false] {
        let mut new_cluster = unformatted_cluster(3);
        assert_eq!([0, 1].map(|id| restore(&new_cluster, id, &first_backup, &[]).code), [0, 0]);
        let TextOutput { stderr, code: exit_code, .. } = restore(&new_cluster, 0, &second_backup, &[]);
        assert!(
            exit_code == 2 && stderr.contains("holds a member's data already, so nothing was restored"),
            "{stderr}"
        );
        if is_restored {
            assert_eq!(restore(&new_cluster, 2, &second_backup, &[]).code, 0);
        } else {
            let init =
                new_cluster.command(&["init", "--id", "2"]).arg("--data").arg(new_cluster.data(2)).output().unwrap();
            assert_success(&init);
        }
        new_cluster.start_member(0);
        new_cluster.start_member(2);
        let rejection = "they were not all restored from the same backup";
        eventually("a member is refused", || [0, 2].iter().any(|id| new_cluster.log(*id).contains(rejection)));
        [0, 2].iter().for_each(|id| new_cluster.kill(*id));

        // The mistake can be corrected, because the cluster has not bootstrapped.
        fs::remove_dir_all(new_cluster.data(2)).unwrap();
        assert_eq!(restore(&new_cluster, 2, &first_backup, &[]).code, 0);
        (0..3).for_each(|id| new_cluster.start_member(id));
        new_cluster.leader();
        assert_eq!(new_cluster.ios(&["get", "a"]), "1\n");
    }
}

#[test]
fn a_backup_holds_all_acknowledged_writes_whichever_member_dies() {
    let mut cluster = Cluster::start_with_default_segments(3, "");
    let leader = cluster.leader();
    let value = "x".repeat(100_000);
    for key in 0..100 {
        cluster.ios(&["put", &key.to_string(), &value]);
    }
    cluster.kill(leader);
    let file = back_up(&cluster, &[]);
    let keys = |file: &Path| -> u64 {
        let TextOutput { stdout: text, stderr, .. } = ios(&cluster, &["backup", "inspect", path_str(file), "--json"]);
        let summary: serde_json::Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{stderr}"));
        summary["keys"].as_u64().unwrap()
    };
    assert_eq!(keys(&file), 100);
    cluster.start_member(leader);
    cluster.leader();
    cluster.ios(&["put", "last", "1"]);

    // Kill the member that is sending the backup. The first line of the backup names that member.
    let file = cluster.root.path().join("other.ios");
    let mut command = cluster.command(&["backup", path_str(&file), "--timeout", "20s"]);
    let mut backup = command.stdout(Stdio::null()).spawn().unwrap();
    let partial_file = file.with_file_name(format!("other.ios.{}.part", backup.id()));
    let mut sender = None;
    eventually("the backup begins or ends", || {
        let mut line = String::new();
        let read = fs::File::open(&partial_file)
            .and_then(|partial_file| BufReader::new(flate2::read::GzDecoder::new(partial_file)).read_line(&mut line));
        let header: Option<serde_json::Value> = read.ok().and_then(|_| serde_json::from_str(&line).ok());
        sender = header.and_then(|header| header["member"].as_u64());
        sender.is_some() || backup.try_wait().unwrap().is_some()
    });
    if let Some(sender) = sender {
        cluster.kill(sender as u8);
    }
    assert!(backup.wait().unwrap().success());
    let TextOutput { stdout: text, .. } = ios(&cluster, &["backup", "inspect", path_str(&file), "--json"]);
    assert!(text.contains("\"keys\":101"), "{text}");
    let names = fs::read_dir(cluster.root.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.into_iter().all(|name| !name.to_string_lossy().ends_with(".part")));
}

#[test]
fn stale_backup_works_without_a_quorum() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    eventually("n2 has applied the put", || cluster.status(2).is_some_and(|status| status.revision.0 == 2));
    cluster.kill(0);
    cluster.kill(1);
    let file = cluster.root.path().join("stale.ios");
    let TextOutput { stderr, code: exit_code, .. } =
        decode_output(cluster.command(&["backup", path_str(&file), "--timeout", "1s"]).output().unwrap());
    assert!(exit_code == 6 && stderr.contains("With --stale, a backup needs no quorum"), "{exit_code}: {stderr}");
    assert!(!file.exists());
    cluster.ios(&["backup", path_str(&file), "--stale"]);
    assert_eq!(restore_cluster(1, &file, &[]).ios(&["get", "a"]), "1\n");
}

#[test]
fn a_series_of_backups_keeps_the_newest_ones() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let dir = cluster.root.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let names = || {
        let names = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(".ios")).collect();
        names.sort();
        names
    };
    let file = dir.join("all.ios");
    let mut command = cluster.command(&["backup", path_str(&file), "--every", "1s", "--keep", "2"]);
    let mut series = command.stdout(Stdio::null()).spawn().unwrap();
    eventually("there are two backups", || names().len() == 2);
    let first = names();
    eventually("newer ones take their place", || names().len() == 2 && names()[0] > first[1]);
    series.kill().unwrap();
    series.wait().unwrap();
    let last = names().pop().unwrap();
    cluster.ios(&["backup", path_str(&file), "--keep", "1"]);
    assert!(names().len() == 1 && names()[0] >= last, "{:?}", names());
}

#[test]
fn a_new_backup_is_kept_although_others_have_later_dates() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let (output, exit_code) = shell(
        &cluster,
        "mkdir series; cd series; IOS backup b --keep 1; id=$(ls | cut -d- -f3); \
         touch b-20010101T000000Z-$id b-29990101T000000Z-$id; IOS backup b --keep 1; \
         test ! -e b-20010101T000000Z-$id; test -e b-29990101T000000Z-$id; IOS backup inspect b-20*",
    );
    assert!(exit_code == 0 && output.contains("has a later date"), "{output}");
}

#[test]
fn a_corrupted_backup_does_not_count_as_kept() {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    let (output, exit_code) = shell(
        &cluster,
        "mkdir series; cd series; IOS backup b --keep 2; id=$(ls | cut -d- -f3); mv b-* b-20010101T000000Z-$id; \
         head -c 100 b-2001* > b-20020101T000000Z-$id; IOS backup b --keep 2; IOS backup inspect b-2001*",
    );
    assert!(exit_code == 0 && output.contains("is cut off"), "{output}");
}

fn file_names(directory: &Path) -> Vec<String> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Runs a shell command line in the cluster's directory, and returns its output and exit code. In the line, `IOS`
/// stands for the binary under test.
fn shell(cluster: &Cluster, line: &str) -> (String, i32) {
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    shell.env("IOS_CONFIG", cluster.config()).env("IOS_TIMEOUT", "20s").current_dir(cluster.root.path());
    // A failure of `ios` must fail the script, even inside a pipeline. `sh` might lack `pipefail`, so a marker file
    // records the failure.
    let script = format!("IOS() {{ '{IOS}' \"$@\" || ! touch failed; }}; rm -f failed\n{line}\ntest ! -e failed");
    let TextOutput { stdout: output, stderr, code: exit_code } =
        decode_output(shell.args(["-ec", &script]).output().unwrap());
    (output + &stderr, exit_code)
}

#[test]
fn a_backup_holds_no_deleted_value() {
    let mut cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    delete_a_secret(&cluster);
    assert!(has_no_secret(&back_up(&cluster, &[])));
    cluster.kill(0);
    let (output, exit_code) = shell(&cluster, "IOS recover seal n0; IOS recover build n0 --to - > recovered");
    let recovered = cluster.root.path().join("recovered");
    assert!(exit_code == 0 && has_no_secret(&recovered), "{output}");
    assert_eq!(restore_cluster(1, &recovered, &[]).ios(&["ls"]), "a, 1\n");
}

#[test]
fn backups_go_through_streams_and_links() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let root = cluster.root.path();
    fs::create_dir(root.join("directory")).unwrap();
    symlink("directory/real", root.join("link")).unwrap();
    for line in [
        "IOS backup - | IOS backup inspect -",
        "IOS backup /dev/stdout | IOS backup inspect /dev/stdin",
        "IOS backup /dev/stdout --json > redirected; IOS backup inspect redirected",
        "mkfifo pipe; IOS backup pipe & IOS backup inspect pipe; wait $!; test -p pipe",
        "IOS backup made/; IOS backup made; IOS restore made --id 0 --data newest; IOS backup inspect made",
        "touch empty; IOS backup empty; IOS backup inspect empty",
        "IOS backup link; IOS backup link; test -L link; IOS backup inspect directory/real",
        "IOS backup - | tee piped | IOS restore - --id 0 --data new; IOS backup inspect piped",
    ] {
        let (output, exit_code) = shell(&cluster, line);
        assert!(exit_code == 0 && output.contains("complete and intact"), "{line}: {output}");
    }
    for (line, reason) in [
        ("IOS backup missing/directory/", "cannot make the directory"),
        ("IOS backup gs://bucket", "neither a local path nor"),
        ("IOS backup - --follow", "Specify a directory"),
        ("IOS backup - --keep 1", "not a stream"),
        ("ln -s loop loop; IOS backup loop", "a loop of symbolic links"),
        ("IOS backup /dev/full", "No space left"),
        ("IOS backup inspect directory", "Give the path of a backup file"),
        ("head -c 200 piped | IOS backup inspect -", "standard input is cut off"),
    ] {
        let (output, exit_code) = shell(&cluster, line);
        assert!(exit_code != 0 && output.contains(reason), "{line}: {output}");
    }
    assert!(file_names(root).iter().all(|name| !name.starts_with('-') && !name.ends_with(".part")));
}

#[test]
fn interrupted_backup_leaves_no_partial_file() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = "x".repeat(100_000);
    (0..30).for_each(|key| drop(cluster.ios(&["put", &key.to_string(), &value])));
    let dir = cluster.root.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let file = dir.join("all.ios");
    let has_partial_file = || file_names(&dir).iter().any(|name| name.ends_with(".part"));
    for signal in [Signal::TERM, Signal::KILL] {
        let mut command = cluster.command(&["backup", path_str(&file), "--every", "1s"]);
        let mut backup = command.stdout(Stdio::null()).spawn().unwrap();
        let send = |signal| kill_process(Pid::from_child(&backup), signal).unwrap();
        eventually("the command is paused in the middle of a backup", || {
            send(Signal::CONT);
            (0..1000).any(|_| has_partial_file()) && {
                send(Signal::STOP);
                has_partial_file()
            }
        });
        send(signal);
        send(Signal::CONT);
        assert_eq!(backup.wait().unwrap().signal(), Some(signal.as_raw()));
        assert!(signal == Signal::KILL || !has_partial_file(), "{:?}", file_names(&dir));
    }
    fs::write(dir.join("all-20260101T000000Z.ios.1.part"), "left by a power failure").unwrap();
    fs::write(dir.join("film.1.part"), "written by another program").unwrap();
    cluster.ios(&["backup", path_str(&file), "--keep", "1"]);
    let remaining = file_names(&dir);
    assert!(remaining.len() == 2 && remaining.contains(&"film.1.part".to_owned()), "{remaining:?}");
}

/// Runs the commands of `docs/operations/backup.md` in order. The first part of the page takes a backup, and the second
/// part restores a cluster from it.
#[test]
fn backup_page_commands_work() {
    let old_cluster = Cluster::start(3, "");
    old_cluster.leader();
    let root = tempfile::tempdir().unwrap();
    let run = |cluster: &Cluster, command: &str| {
        let mut shell = Command::new("sh");
        clean_environment(&mut shell);
        let path = format!("{}:{}", Path::new(IOS).parent().unwrap().display(), std::env::var("PATH").unwrap());
        shell.env("PATH", path).env("IOS_CONFIG", cluster.config()).env("IOS_TIMEOUT", "20s");
        let output = shell.args(["-c", &format!("exec 2>&1\n{command}")]).current_dir(root.path()).output().unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8(output.stdout).unwrap()
    };
    // Ids, dates and sizes differ between runs, so words with digits are left out of the comparison. Single
    // digits, such as the revisions, are compared.
    let is_stable = |word: &&str| !word.contains(|letter: char| letter.is_ascii_digit()) || word.len() == 1;
    let stable_words = |text: &str| text.split_whitespace().filter(is_stable).collect::<Vec<_>>().join(" ");
    for (command, expected) in transcript(PAGE) {
        assert_eq!(stable_words(&run(&old_cluster, &command)), stable_words(&expected), "{command}");
    }

    let mut new_cluster = unformatted_cluster(3);
    fs::copy(new_cluster.config(), root.path().join("ios.toml")).unwrap();
    let commands: Vec<&str> =
        code_block_lines(PAGE, "sh").into_iter().filter(|line| line.starts_with("ios ")).collect();
    let [periodic_backup, restore, _serve, ..] = commands[..] else {
        panic!("the page has unexpected commands: {commands:?}")
    };
    for id in 0..3 {
        let line =
            restore.replace("--id 0", &format!("--id {id}")).replace("/var/lib/ios", path_str(&new_cluster.data(id)));
        run(&new_cluster, &line);
        new_cluster.start_member(id);
    }
    new_cluster.leader();
    assert_eq!(new_cluster.ios(&["get", "greeting"]), "hello\n");
    let periodic_backup = periodic_backup.replace("/var/backups/ios/", "");
    let help_arguments = periodic_backup.split_whitespace().skip(1).chain(["--help"]);
    assert_success(&Command::new(IOS).args(help_arguments).output().unwrap());
}

/// A cluster whose backup is too large for [`run_with_size_limit`].
fn cluster_with_large_value() -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "large", &(0..20_000).map(|number| number.to_string()).collect::<String>()]);
    cluster
}

/// Runs `ios` with the arguments of `command`, under a limit on the size of the files that it writes (`ulimit -f`).
fn run_with_size_limit(command: &Command) -> Output {
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    shell.args(["-c", r#"ulimit -c 0; ulimit -f 20; exec "$0" "$@""#, IOS]).args(command.get_args()).output().unwrap()
}

#[test]
fn a_backup_beyond_the_file_size_limit_fails_and_leaves_no_file() {
    let cluster = cluster_with_large_value();
    let directory = tempfile::tempdir().unwrap();
    let TextOutput { stderr, code: exit_code, .. } =
        decode_output(run_with_size_limit(&cluster.command(&["backup", path_str(&directory.path().join("x"))])));
    assert!(exit_code == 1 && stderr.contains("File too large"), "{exit_code}: {stderr}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn a_backup_is_not_written_to_a_terminal_that_is_named_by_its_path() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let TextOutput { stderr, code: exit_code, .. } =
        ios(&cluster, &["backup", ptsname(&terminal, Vec::new()).unwrap().to_str().unwrap()]);
    assert!(exit_code == 2 && stderr.contains("is a terminal"), "{exit_code}: {stderr}");
    cluster.ios(&["backup", "/dev/null"]);
}

#[test]
fn waiting_lock_leader_and_register_commands_exit_when_their_cluster_is_replaced_by_a_restore() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let file = back_up(&cluster, &[]);
    let holder = RunningCommand::start(&cluster, &["lock", "job", "--", "sh", "-c", "echo held >&2; exec sleep 100"]);
    holder.wait_for_notice("held");
    let service = "trap 'echo stopped >&2; exit' TERM; echo started >&2; sleep 100 & wait";
    let mut waiting = [
        (&["lock", "job", "--", "true"][..], "is ahead"),
        (&["leader", "nobody", "--watch"], "there is no leader"),
        (&["register", "web", "here", "--ttl", "3s", "--", "sh", "-c", service], "started"),
    ]
    .map(|(arguments, notice)| {
        let running =
            RunningCommand::start(&cluster, &[&arguments[..1], &["--timeout", "3s"], &arguments[1..]].concat());
        running.wait_for_notice(notice);
        running
    });
    (0..3).for_each(|id| cluster.kill(id));
    for id in 0..3 {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        assert_eq!(restore(&cluster, id, &file, &[]).code, 0);
        cluster.start_member(id);
    }
    for running in &mut waiting {
        assert_eq!(running.exit_code(), Some(6));
        assert!(running.stderr().lines().last().unwrap().contains("until it is restarted"));
    }
    assert!(waiting[2].stderr().contains("stopped\n"));
}

#[test]
fn member_suggests_repeating_an_interrupted_restore() {
    let old_cluster = cluster_with_large_value();
    let mut new_cluster = unformatted_cluster(1);
    let file = back_up(&old_cluster, &[]);
    let data = new_cluster.data(0);
    let interrupted = run_with_size_limit(&new_cluster.command(&[
        "restore",
        path_str(&file),
        "--id",
        "0",
        "--data",
        path_str(&data),
    ]));
    assert!(!interrupted.status.success());
    let TextOutput { stderr, code: exit_code, .. } =
        ios(&new_cluster, &["serve", "--id", "0", "--data", path_str(&data)]);
    assert!(
        exit_code == 2 && stderr.contains("`ios restore` again") && !stderr.contains("--init"),
        "{exit_code}: {stderr}"
    );
    assert_eq!(restore(&new_cluster, 0, &file, &[]).code, 0);
    new_cluster.start_member(0);
    assert_eq!(new_cluster.ios(&["get", "large"]), old_cluster.ios(&["get", "large"]));
}

#[test]
fn stale_backup_after_a_crash_contains_the_last_write_of_an_idle_cluster() {
    let mut cluster = Cluster::start(3, "");
    let survivor = (cluster.leader() + 1) % 3;
    cluster.ios(&["put", "a", "1"]);
    let written_at = std::time::Instant::now();
    eventually("the log is quiet", || written_at.elapsed().as_secs() >= 5);
    (0..3).for_each(|id| cluster.kill(id));
    cluster.start_member(survivor);
    eventually("the survivor has the write", || cluster.status(survivor).is_some_and(|status| status.revision.0 == 2));
    assert_eq!(restore_cluster(1, &back_up(&cluster, &["--stale"]), &[]).ios(&["get", "a"]), "1\n");
}

#[test]
fn the_backup_of_an_empty_cluster_is_restored() {
    let old_cluster = Cluster::start(3, "");
    old_cluster.leader();
    let new_cluster = restore_cluster(1, &back_up(&old_cluster, &[]), &[]);
    new_cluster.ios(&["put", "a", "1"]);
    assert_eq!(new_cluster.ios(&["count"]), "1\n");
}
