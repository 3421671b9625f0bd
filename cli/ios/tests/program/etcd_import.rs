//! Tests of `ios import --etcd`. The source is another Ios cluster, because Ios speaks etcd's protocol too.
//! One test runs the example in `docs/start/moving-from-etcd.md`.

use crate::fixture::{
    Cluster, eventually,
    import::{ADDRESSES, Import, ImportOutput, PAGE, current_revision, one_member_cluster},
    pages::transcript,
    unique_loopback_address,
};
use iosdb_client::{Operation, Store, Transaction};
use iosdb_core::{LeaseId, Nanos};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

fn source_url(cluster: &Cluster) -> String {
    format!("http://{}", cluster.etcd_address(0))
}

#[test]
fn import_copies_keys_changes_and_leases() {
    let source_cluster = one_member_cluster();
    let target_cluster = one_member_cluster();
    let store = Store::new(source_cluster.client_addresses(), Duration::from_secs(20)).unwrap();
    for thousand in 0..3 {
        let keys: Vec<Vec<u8>> = (0..1000).map(|key| format!("many/{thousand}/{key:04}").into_bytes()).collect();
        // A thousand of these values do not fit into one reply.
        for batch in keys.chunks(500) {
            let puts = batch.iter().map(|key| Operation::put(key, [b'v'; 2500]));
            store.commit(&puts.fold(Transaction::new(), Transaction::then)).unwrap();
        }
    }
    // `store` keeps this lease alive in the source cluster. The import must keep the copied lease alive in the target.
    let ttl = Nanos::secs(4);
    let refreshed_lease = store.grant_with_keep_alive(ttl.into()).unwrap();
    store.put_with_lease("kept", "1", refreshed_lease.id()).unwrap();
    let mut import = Import::start(&target_cluster, &source_url(&source_cluster), &[]);
    import.expect("3001 keys are copied");
    let copied_at = Instant::now();
    assert!(current_revision(&target_cluster) > current_revision(&source_cluster) + 1_000_000);

    let short_lease = source_cluster.ios(&["lease", "grant", "1s"]).trim().to_owned();
    source_cluster.ios(&["put", "ending", "1", "--lease", &short_lease]);
    eventually("a key is copied", || target_cluster.ios(&["count"]) == "3002\n");
    source_cluster.ios(&["txn", "put many/0/0000 new; delete many/1/0000"]);
    source_cluster.ios(&["delete", "--prefix", "many/2/"]);
    eventually("the changes are copied, and the lease has expired", || target_cluster.ios(&["count"]) == "2000\n");
    eventually("an unrefreshed lease would have expired", || copied_at.elapsed() > Duration::from_nanos(ttl.0));
    assert_eq!(target_cluster.ios(&["lease", "show", &refreshed_lease.id().to_string()]).lines().last(), Some("kept"));
    // Compare the stores while the import still runs, because nobody refreshes the copied lease after it has exited.
    let keys = |cluster: &Cluster| cluster.ios(&["export"]).lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(keys(&source_cluster), keys(&target_cluster));

    let ImportOutput { code, stdout, .. } = import.interrupt();
    let expected_output = format!(
        "safe to switch: both stores have the same 2000 keys and 1 lease, as of revision {} of etcd",
        current_revision(&source_cluster)
    );
    assert_eq!((code, stdout.trim()), (Some(0), &*expected_output));
    // A client that reads from the target at a revision of the source gets an error, and must read again.
    let old_read = target_cluster
        .command(&["get", "kept", "--at", &current_revision(&source_cluster).to_string()])
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&old_read.stderr).contains("compacted"));
}

#[test]
fn an_interrupted_import_can_be_restarted() {
    let source_cluster = one_member_cluster();
    let target_cluster = one_member_cluster();
    source_cluster.ios(&["txn", "put a 1; put b 1; put c 1"]);
    let source = source_url(&source_cluster);
    let mut import = Import::start(&target_cluster, &source, &[]);
    import.expect("3 keys are copied");
    drop(import);
    source_cluster.ios(&["txn", "put a 2; delete b"]);
    let rejected_import = Import::start(&target_cluster, &source, &[]).wait();
    assert!(
        rejected_import.code == Some(4) && rejected_import.notices.contains("Ios has 3 keys; to import"),
        "{rejected_import:?}"
    );
    let mut import = Import::start(&target_cluster, &source, &["--replace", "--json"]);
    import.expect("2 keys are copied");
    assert_eq!(target_cluster.ios(&["ls"]), "a, 2\nc, 1\n");

    // Clients must not switch over while the source still gets writes.
    let should_stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !should_stop.load(Ordering::Relaxed) {
                source_cluster.ios(&["incr", "n"]);
            }
        });
        let output = import.interrupt();
        should_stop.store(true, Ordering::Relaxed);
        assert!(output.code == Some(4) && output.notices.contains("clients are still writing to etcd"), "{output:?}");
    });
    let mut import = Import::start(&target_cluster, &source, &["--replace", "--json"]);
    import.expect("3 keys are copied");
    let ImportOutput { code, stdout, .. } = import.interrupt();
    let summary: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(
        (code, &summary["keys"], &summary["etcd_revision"]),
        (Some(0), &3.into(), &current_revision(&source_cluster).into())
    );
}

#[test]
fn import_errors_state_their_cause() {
    let target_cluster = one_member_cluster();
    let run_import = |source: &str| {
        let output = target_cluster.command(&["import", "--etcd", source]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let unused_host = unique_loopback_address();
    for (source, expected_code, text) in [
        (format!("http://{unused_host}:1"), 6, "etcd: Connection refused"),
        (format!("https://{unused_host}:1"), 2, "needs --etcd-cacert"),
        (format!("ftp://{unused_host}:1"), 2, "begins with http:// or https://"),
        ("nowhere".to_owned(), 2, "is not an address"),
        // The peer port speaks another protocol.
        (format!("http://{}", target_cluster.peer_address(0)), 6, "etcd: "),
    ] {
        let (code, stderr) = run_import(&source);
        assert!(code == Some(expected_code) && stderr.contains(text), "{source}: {code:?} {stderr}");
    }
}

#[test]
fn migration_page_import_works() {
    let source_cluster = one_member_cluster();
    let target_cluster = one_member_cluster();
    let leases = [(); 2].map(|()| source_cluster.ios(&["lease", "grant", "60s"]).trim().to_owned());
    source_cluster.ios(&["put", "a", "1", "--lease", &leases[0]]);
    source_cluster.ios(&["put", "b", "1", "--lease", &leases[1]]);
    source_cluster.ios(&["put", "c", "1"]);
    let [(command, printed)] = &transcript(PAGE)[..] else { panic!("expected exactly one command") };
    let command = command.replace(ADDRESSES[0], &source_cluster.etcd_address(0).to_string());
    let command = command.strip_suffix(" --config ios.toml").expect("the command selects the Ios cluster");
    let (notices, expected_stdout) = printed.split_once("^C\n").expect("Ctrl-C is pressed");
    let (first_notice, last_notice) = notices.trim_end().split_once('\n').expect("there are two notices");
    let mut import = Import::run(&mut target_cluster.command(&command.split(' ').skip(1).collect::<Vec<_>>()));
    import.expect(first_notice);
    source_cluster.ios(&["put", "c", "2"]);
    import.expect(last_notice);
    let output = import.interrupt();
    assert_eq!((output.code, &*output.stdout), (Some(0), expected_stdout));
}

#[test]
fn import_respects_the_request_limit_and_reports_an_oversized_key() {
    let source_cluster = one_member_cluster();
    let target_cluster = Cluster::start(1, "[node]\nmax_request_bytes = \"256KiB\"\n");
    target_cluster.leader();
    let store = Store::new(source_cluster.client_addresses(), Duration::from_secs(20)).unwrap();
    (0..10).for_each(|key| _ = store.put(key.to_string(), vec![b'v'; 200_000]).unwrap());
    let mut import = Import::start(&target_cluster, &source_url(&source_cluster), &[]);
    import.expect("10 keys are copied");
    store.put("long", vec![b'v'; 300_000]).unwrap();
    let ImportOutput { code, notices, .. } = import.wait();
    assert!(code == Some(4) && notices.contains("\"long\" cannot be copied"), "{notices}");
}

/// An import that has copied the keys `a`, `b` and `c`, with its source and its target.
fn following_import() -> (Import, Cluster, Cluster) {
    let source = one_member_cluster();
    let target = one_member_cluster();
    source.ios(&["txn", "put a 1; put b 1; put c 1"]);
    let mut import = Import::start(&target, &source_url(&source), &[]);
    import.expect("press Ctrl-C");
    (import, source, target)
}

fn compact(cluster: &Cluster) {
    cluster.ios(&["compact", &current_revision(cluster).to_string()]);
}

#[test]
fn an_import_keeps_what_another_client_writes_and_stops() {
    for (change, reason, expected_keys) in [
        ("put b mine", "wrote \"b\"", "a, 1\nb, mine\nc, 1\n"),
        ("delete b", "deleted \"b\"", "a, 1\nc, 1\n"),
        ("put new mine", "wrote \"new\"", "a, 1\nb, 1\nc, 1\nnew, mine\n"),
    ] {
        let (import, source, target) = following_import();
        // The import gets the change of its source before it has a reason to look at Ios.
        import.while_suspended(|| {
            target.ios(&["txn", change]);
            source.ios(&["txn", "put b 2; put new 2"]);
        });
        import.expect_conflict(reason);
        assert_eq!(target.ios(&["ls"]), expected_keys);
    }
}

#[test]
fn an_import_notices_another_client_after_both_stores_are_compacted() {
    for (change, reason, expected_keys) in [
        ("put new mine", "wrote \"new\"", "a, 1\nb, 1\nc, 1\nnew, mine\n"),
        ("delete b", "the stores differ in \"b\"", "a, 1\nc, 1\n"),
    ] {
        let (import, source, target) = following_import();
        import.while_suspended(|| {
            target.ios(&["txn", change]);
            // The expiry of a lease makes the newest change one that the import tolerates.
            target.ios(&["put", "ending", "1", "--ttl", "500ms"]);
            eventually("the lease expires", || target.ios(&["ls"]) == expected_keys);
            compact(&target);
            compact(&source);
        });
        import.expect_conflict(reason);
        assert_eq!(target.ios(&["ls"]), expected_keys);
    }
}

#[test]
fn an_import_repairs_a_lease_that_has_expired_only_in_ios() {
    let (import, source, target) = following_import();
    let store = Store::new(source.client_addresses(), Duration::from_secs(20)).unwrap();
    let lease = store.grant_with_keep_alive(Duration::from_secs(4)).unwrap();
    store.put_with_lease("leased", "1", lease.id()).unwrap();
    eventually("the key is copied", || target.ios(&["count"]) == "4\n");
    import.while_suspended(|| {
        eventually("the lease expires in Ios", || target.ios(&["count"]) == "3\n");
        store.put_with_lease("leased", "2", lease.id()).unwrap();
    });
    eventually("the key is copied again", || target.ios(&["ls", "leased"]) == "leased, 2\n");
    let output = import.interrupt();
    assert!(output.code == Some(0) && output.stdout.contains("the same 4 keys"), "{output:?}");
}

#[test]
fn a_resumed_import_keeps_what_was_written_between_the_runs() {
    let (import, source, target) = following_import();
    assert_eq!(import.interrupt().code, Some(0));
    let resume = |options: &[&str]| Import::start(&target, &source_url(&source), options);
    target.ios(&["delete", "b"]);
    resume(&["--replace"]).expect_conflict("deleted \"b\"");
    target.ios(&["put", "a", "mine"]);
    target.ios(&["put", "new", "mine"]);
    compact(&target);
    resume(&["--replace"]).expect_conflict("wrote \"new\"");
    // Now no key shows that there has been an import.
    target.ios(&["put", "c", "mine"]);
    compact(&target);
    resume(&["--replace"]).expect_conflict("no earlier import");
    assert_eq!(target.ios(&["ls"]), "a, mine\nc, mine\nnew, mine\n");

    for options in [&["--replace", "--accept-loss"][..], &["--replace"]] {
        resume(options).expect("3 keys are copied");
        assert_eq!(target.ios(&["ls"]), "a, 1\nb, 1\nc, 1\n");
    }
    let other_source = one_member_cluster();
    Import::start(&target, &source_url(&other_source), &["--replace"]).expect_conflict("the cluster id of etcd");
}

#[test]
fn keys_that_no_import_has_written_are_replaced_only_if_the_loss_is_accepted() {
    let source = one_member_cluster();
    let target = one_member_cluster();
    // The key is too long for a condition of its own.
    let long_key = "k".repeat(70_000);
    source.ios(&["put", &long_key, "1"]);
    target.ios(&["put", "old", "1"]);
    Import::start(&target, &source_url(&source), &["--replace"]).expect_conflict("no earlier import");
    assert_eq!(target.ios(&["ls"]), "old, 1\n");
    for options in [&["--replace", "--accept-loss"][..], &["--replace"]] {
        Import::start(&target, &source_url(&source), options).expect("1 key is copied");
        assert!(target.ios(&["ls"]) == format!("{long_key}, 1\n"));
    }
}

#[test]
fn an_import_does_not_use_the_lease_of_another_client() {
    let source = one_member_cluster();
    let target = one_member_cluster();
    for cluster in [&source, &target] {
        let grant = iosdb_store::Operation::Grant { lease: LeaseId(7), ttl: Nanos::secs(600) };
        Store::new(cluster.client_addresses(), Duration::from_secs(20)).unwrap().execute(grant).unwrap();
    }
    Import::start(&target, &source_url(&source), &[]).expect_conflict("already exists in Ios");
}

#[test]
fn an_import_keeps_a_role_that_was_changed_while_it_ran() {
    let (import, source, target) = following_import();
    for cluster in [&source, &target] {
        cluster.ios(&["role", "add", "app"]);
    }
    let output = import.interrupt();
    assert!(output.code == Some(4) && output.notices.contains("would overwrite [\"app\"]"), "{output:?}");
}

#[test]
fn an_export_keeps_what_another_client_writes_to_etcd() {
    for (change, expected_keys) in [("put new mine", "a, 1\nnew, mine\n"), ("delete a", "")] {
        let source = one_member_cluster();
        let target = one_member_cluster();
        source.ios(&["put", "a", "1"]);
        let store = Store::new(target.client_addresses(), Duration::from_secs(20)).unwrap();
        let mut watch = store.watch("a").unwrap();
        let export = Import::run(&mut source.command(&["export", "--etcd", &source_url(&target)]));
        watch.next().unwrap().unwrap();
        // The export waits a second between its first two passes.
        export.while_suspended(|| _ = target.ios(&["txn", change]));
        export.expect_conflict("another client has changed");
        assert_eq!(target.ios(&["ls"]), expected_keys);
    }
}
