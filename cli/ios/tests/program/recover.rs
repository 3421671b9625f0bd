//! `ios recover` on a real cluster that has lost its quorum. A surviving disk is first *sealed*, so that its member
//! never votes again.

use crate::fixture::{
    Cluster, IOS,
    backups::restore_cluster,
    clean_environment, eventually,
    pages::{marked_blocks, suggested_commands},
};
use rustix::process::Signal;
use std::{fs, process::Command};

const PAGE: &str = include_str!("../../../../docs/operations/disasters.md");

/// Runs a line in a shell, and returns its output and exit code.
fn run_shell(cluster: &Cluster, line: &str) -> (String, i32) {
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    let output = shell.args(["-c", &format!("exec 2>&1\n{line}")]).current_dir(cluster.root.path()).output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), output.status.code().unwrap())
}

/// Runs a line that must succeed.
fn run_ok(cluster: &Cluster, line: &str) -> String {
    let (printed, exit_code) = run_shell(cluster, line);
    assert_eq!(exit_code, 0, "{line}: {printed}");
    printed
}

fn recover(cluster: &Cluster, arguments: &str) -> (String, i32) {
    run_shell(cluster, &format!("{} recover {arguments} --config ios.toml", IOS))
}

/// The commands that the output of `ios` suggests as the next step.
fn suggested_next_commands(printed: &str) -> Vec<&str> {
    printed.lines().filter_map(|line| line.strip_prefix("  ")).collect()
}

#[test]
fn doctor_and_recovery_page_rebuild_a_cluster_from_one_disk() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "greeting", "hello"]);
    eventually("n2 has applied the write", || cluster.status(2).is_some_and(|status| status.revision.0 == 2));
    for id in 0..2 {
        cluster.kill(id);
        fs::remove_dir_all(cluster.data(id)).unwrap();
    }
    let blocks = marked_blocks::<4>("docs/operations/disasters.md");
    let page: Vec<&str> = blocks.iter().flat_map(|block| block.lines()).collect();
    let [seal, build, accept_loss, move_data, restore, _serve] = page[..] else {
        panic!("unexpected commands: {page:?}")
    };
    let directories = [0, 1, 2].map(|id| cluster.data(id));
    let data = |id: u8| directories[usize::from(id)].display().to_string();
    let config = cluster.config().display().to_string();
    // Adapts a command from the documentation page to member `id` of this test's cluster.
    let for_member = |id: u8, line: &str| {
        let line = line.replace("/var/lib/ios", &data(id)).replace("--id 0", &format!("--id {id}"));
        line.trim_start_matches("ios ").replace("--config ios.toml", &format!("--config {config}"))
    };

    let mut diagnostic = String::new();
    eventually("the doctor notices that a quorum is lost", || {
        let printed = cluster.command(&["doctor", "--timeout", "1s"]).output().unwrap().stdout;
        diagnostic = String::from_utf8(printed).unwrap();
        diagnostic.contains("the data of n0,n1 is gone")
    });
    let takeover = PAGE.lines().find(|line| line.starts_with("$ ios recover takeover")).unwrap();
    let takeover = for_member(2, takeover.trim_start_matches("$ "));
    let is_suggested = suggested_commands(&diagnostic).iter().any(|command| command.ends_with(&takeover));
    assert!(is_suggested, "the advice differs from the page: {diagnostic}");
    // `takeover.rs` tests that hint. This test follows the page's alternative procedure: seal, build and restore.
    cluster.kill(2);
    let [seal_command, build_command] = &[seal, build].map(|line| format!("{IOS} {}", for_member(2, line)));
    let printed = run_ok(&cluster, seal_command);
    assert!(printed.contains("n2 is sealed") && suggested_next_commands(&printed)[0].contains(&data(2)), "{printed}");
    let (printed, exit_code) = run_shell(&cluster, build_command);
    assert!(
        exit_code == 4 && printed.contains("acknowledged writes may be missing, because the original disks of n0,n1"),
        "{printed}"
    );
    assert!(!cluster.root.path().join("recovered.ios").exists());
    let documented = for_member(2, accept_loss);
    let suggested = suggested_next_commands(&printed)[0];
    assert!(
        suggested.ends_with(documented.split_once(&config).unwrap().1),
        "the advice differs from docs/operations/disasters.md: {printed}"
    );
    let printed = run_ok(&cluster, suggested);
    assert_eq!(suggested_next_commands(&printed).len(), 3, "a command for each member: {printed}");

    // The sealed member never starts again.
    let serve = for_member(2, &format!("{} serve --id 0 --config ios.toml --data /var/lib/ios", IOS));
    let (printed, exit_code) = run_shell(&cluster, &serve);
    assert!(exit_code == 10 && printed.contains("the data directory is sealed"), "{printed}");
    run_ok(&cluster, &for_member(2, move_data));
    for id in 0..3 {
        run_ok(&cluster, &format!("{} {}", IOS, for_member(id, restore)));
    }
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.leader();
    assert_eq!(cluster.ios(&["get", "greeting"]), "hello\n");
}

#[test]
fn disk_with_an_old_identity_file_can_be_recovered_only_with_accept_loss() {
    let mut cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(0);
    let identity = cluster.files_directory(0).join("identity");
    let old_identity = fs::read(&identity).unwrap();
    cluster.start_member(0);
    cluster.ios(&["put", "a", "2"]);
    // The journal writes its id slots while it is idle.
    std::thread::sleep(std::time::Duration::from_millis(300));
    cluster.ios(&["put", "a", "3"]);
    cluster.kill(0);
    fs::write(identity, old_identity).unwrap();
    let (printed, exit_code) = run_shell(&cluster, &format!("{IOS} fsck n0"));
    assert!(exit_code == 10 && printed.contains("the identity file is older than the log"), "{printed}");
    let (printed, _) = run_shell(&cluster, &format!("{IOS} serve --id 0 --config ios.toml --data n0"));
    assert!(printed.contains("If this is the only member") && printed.contains("ios recover"), "{printed}");
    assert_eq!(recover(&cluster, "seal n0").1, 0);
    let (printed, exit_code) = recover(&cluster, "build n0 --to new.ios");
    assert!(exit_code == 4 && printed.contains("acknowledged writes may be missing"), "{printed}");
    run_ok(&cluster, suggested_next_commands(&printed)[0]);
    assert_eq!(restore_cluster(1, &cluster.root.path().join("new.ios"), &[]).ios(&["get", "a"]), "3\n");
}

#[test]
fn incomplete_copy_is_reported_even_if_another_disk_is_missing() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    (0..10).for_each(|_| drop(cluster.ios(&["put", "a", &"1".repeat(9000)])));
    (0..3).for_each(|id| cluster.kill(id));
    run_ok(&cluster, &format!("cp -r n{leader} copy"));
    let (printed, _) = recover(&cluster, "show copy");
    assert!(printed.contains("were not given") && !printed.contains("corrupted"), "{printed}");
    run_ok(&cluster, "find copy -type f -size +100k -exec truncate -s 20000 {} +");
    let (printed, _) = recover(&cluster, "show copy");
    assert!(printed.contains("were not given") && printed.contains("copy is corrupted or incomplete"), "{printed}");
}

#[test]
fn a_recovered_file_has_the_date_of_its_data() {
    let mut cluster = Cluster::start(1, "");
    let now = || iosdb_store::files::backup::utc(iosdb_net::clock::unix_ns());
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(0);
    let killed_at = now();
    eventually("the next second begins", || now() > killed_at);
    run_ok(&cluster, &format!("{IOS} recover seal n0 --config ios.toml"));
    let (report, _) = recover(&cluster, "build n0 --to new.ios");
    let file: serde_json::Value =
        serde_json::from_str(&run_ok(&cluster, &format!("{IOS} backup inspect new.ios --json"))).unwrap();
    let time = file["time"].as_str().unwrap();
    assert!(*time <= *killed_at && time > "2025", "{time}, killed at {killed_at}: {report}");
}

#[test]
fn recover_suggests_restoring_a_backup_if_a_disk_has_no_usable_state() {
    let mut cluster =
        Cluster::start(1, "[node]\nsnapshot_interval = 5\n[journal]\nsegment_records = 16\nsegment_bytes = 65536");
    let snapshots = cluster.files_directory(0).join("snap");
    (0..50).for_each(|_| drop(cluster.ios(&["put", "a", "1"])));
    cluster.kill(0);
    fs::read_dir(snapshots).unwrap().for_each(|file| fs::remove_file(file.unwrap().path()).unwrap());
    let (printed, exit_code) = recover(&cluster, "build n0 --to new.ios");
    assert!(exit_code == 4 && printed.ends_with("Restore the newest backup instead\n"), "{printed}");
    assert!(run_shell(&cluster, &format!("{IOS} fsck n0")).0.contains("no other member can repair this"));
}

#[test]
fn recover_builds_a_state_only_from_sealed_disks_and_only_while_no_other_member_runs() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    let assert_rejected = |cluster: &Cluster, arguments: &str, expected_code: i32, reason: &str| {
        let (printed, exit_code) = recover(cluster, arguments);
        assert!(exit_code == expected_code && printed.contains(reason), "{arguments}: {exit_code}: {printed}");
        assert!(!cluster.root.path().join("new.ios").exists());
    };
    assert_rejected(&cluster, "show n1", 2, "is in use by another process");
    cluster.kill(2);
    cluster.leader();
    assert_rejected(&cluster, "seal n2", 4, "leads this cluster, so the cluster still has a quorum");
    cluster.kill(1);
    eventually("there is no leader, so a disk can be sealed", || recover(&cluster, "seal n1").1 == 0);
    assert_rejected(&cluster, "build n1 --to new.ios", 4, "--accept-loss --dead n0,n2");
    assert_rejected(&cluster, "build n1 --to new.ios --accept-loss --dead n0", 4, "--accept-loss --dead n0,n2");
    assert_rejected(&cluster, "build n1 --to new.ios --accept-loss --dead n0,n2", 4, "n0 at ");
    assert_rejected(&cluster, "build n1 --to new.ios --dead n0,n2", 2, "--accept-loss");
    cluster.kill(0);
    let (printed, _) = recover(&cluster, "show n0 n1");
    assert!(printed.contains("no acknowledged write is missing"), "{printed}");
    assert_rejected(&cluster, "build n0 n1 --to new.ios", 4, "the disk of n0 is not sealed");
    assert_eq!(recover(&cluster, "seal n0").1, 0);
    assert!(run_ok(&cluster, &format!("{IOS} inspect n0")).contains(", incarnation 1, sealed\n"));
    assert!(run_ok(&cluster, &format!("{IOS} fsck n0")).contains("nothing is wrong"));
    assert_rejected(&cluster, "build n0 n0 --to new.ios", 2, "copies of one disk of n0");
    let (printed, exit_code) = recover(&cluster, "build n0 n1 --to new.ios");
    assert!(exit_code == 0 && printed.contains("no acknowledged write is missing"), "{printed}");
    assert_eq!(restore_cluster(1, &cluster.root.path().join("new.ios"), &[]).ios(&["get", "a"]), "1\n");
}

/// A stopped single member that has the key `a` in its snapshot, and `b` after it.
fn stopped_after_a_snapshot(settings: &str) -> Cluster {
    let mut cluster = Cluster::start(1, settings);
    (0..4).for_each(|_| drop(cluster.ios(&["put", "a", "1"])));
    run_ok(&cluster, &format!("{IOS} backup old.ios --config ios.toml"));
    cluster.ios(&["put", "b", "2"]);
    cluster.signal(0, Signal::TERM);
    cluster.wait(0);
    cluster
}

#[test]
fn a_member_rebuilds_a_lost_snapshot_from_its_complete_log() {
    let mut cluster = stopped_after_a_snapshot("journal.segment_bytes = 65536\njournal.segment_records = 128\n");
    run_ok(&cluster, "rm n0/member/ios/snap/*");
    assert!(run_shell(&cluster, &format!("{IOS} fsck n0")).0.contains("nothing is lost"));
    assert!(recover(&cluster, "show n0").0.contains("no acknowledged write is missing"));
    cluster.start_member(0);
    assert_eq!(cluster.ios(&["get", "a"]) + &cluster.ios(&["get", "b"]), "1\n2\n");
    eventually("it writes a new snapshot", || run_shell(&cluster, "ls n0/member/ios/snap/*").1 == 0);
}

#[test]
fn intact_blocks_and_records_of_several_disks_are_combined() {
    for (deleted_directory, corrupted_directory) in [("log", "snap"), ("snap", "log")] {
        let settings = "[node]\nsnapshot_interval = 20\nsnapshot_block = 64\n\
                        [journal]\nsegment_bytes = 65536\nsegment_records = 128\n";
        let mut cluster = Cluster::start(2, settings);
        let values = ["x".repeat(40), "y".repeat(40)];
        cluster.ios(&["put", "a", &values[0]]);
        cluster.ios(&["put", "b", &values[1]]);
        while cluster.status(0).unwrap().applied.0 < 22 {
            cluster.ios(&["put", "c", "1"]);
        }
        eventually("both have a snapshot", || (0..2).all(|id| cluster.log(id).contains("took a snapshot")));
        (0..2).for_each(|id| cluster.kill(id));
        for (id, value) in (0..).zip(&values) {
            run_ok(&cluster, &format!("rm n{id}/member/ios/{deleted_directory}/*"));
            let (file, offset) = crate::inspect::find_text_in_files(
                &cluster.files_directory(id).join(corrupted_directory),
                &value.as_bytes()[..20],
            );
            let mut bytes = fs::read(&file).unwrap();
            bytes[offset] ^= 1;
            fs::write(file, bytes).unwrap();
            assert_eq!(recover(&cluster, &format!("seal n{id}")).1, 0);
        }
        let (printed, exit_code) = recover(&cluster, "build n0 n1 --to new.ios --accept-loss");
        assert_eq!(exit_code, 0, "{printed}");
        let keys = run_ok(&cluster, &format!("{IOS} export --archive new.ios"));
        assert!(values.iter().all(|value| keys.contains(value)), "{printed}{keys}");
    }
}

#[test]
fn all_keys_are_recovered_from_a_disk_without_its_identity_file() {
    for (corrupt_command, records) in [("rm n0/member/ios/identity", 4), ("echo noise > n0/member/ios/identity", 128)] {
        let cluster =
            stopped_after_a_snapshot(&format!("journal.segment_bytes = 65536\njournal.segment_records = {records}\n"));
        run_ok(&cluster, &format!("{corrupt_command}; find n0 | xargs touch -d 2001-01-01"));
        let (printed, exit_code) = run_shell(&cluster, &format!("{IOS} fsck n0"));
        assert!(exit_code == 10 && printed.contains("identity file"), "{printed}");
        assert_eq!(recover(&cluster, "seal n0").1, 0);
        let (printed, exit_code) = recover(&cluster, "build n0 --to new.ios");
        assert!(exit_code == 4 && printed.contains("writes after 20") && !printed.contains("2001-"), "{printed}");
        run_ok(&cluster, suggested_next_commands(&printed)[0]);
        let keys = run_ok(&cluster, &format!("{IOS} export --archive new.ios"));
        assert!(keys.contains(r#"{"keys":2}"#), "{printed}{keys}");
    }
}
