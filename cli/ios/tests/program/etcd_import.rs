//! Tests of `ios import --etcd`. The source is another Ios cluster, because Ios speaks etcd's protocol too.
//! One test runs the example in `docs/start/moving-from-etcd.md`.

use crate::fixture::{
    Cluster, eventually,
    import::{ADDRESSES, Import, ImportOutput, PAGE, cluster, revision},
    pages::transcript,
    unique_loopback_address,
};
use iosdb_client::{Operation, Store, Transaction};
use iosdb_core::Nanos;
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

fn source_of(cluster: &Cluster) -> String {
    format!("http://{}", cluster.etcd_address(0))
}

#[test]
fn import_copies_keys_changes_and_leases() {
    let from = cluster();
    let to = cluster();
    let store = Store::new(from.client_addresses(), Duration::from_secs(20)).unwrap();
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
    let kept_lease = store.grant_with_keep_alive(ttl.into()).unwrap();
    store.put_with_lease("kept", "1", kept_lease.id()).unwrap();
    let mut import = Import::start(&to, &source_of(&from), &[]);
    import.expect("3001 keys are copied");
    let copied_at = Instant::now();
    assert!(revision(&to) > revision(&from) + 1_000_000);

    let short_lease = from.ios(&["lease", "grant", "1s"]).trim().to_owned();
    from.ios(&["put", "ending", "1", "--lease", &short_lease]);
    eventually("a key is copied", || to.ios(&["count"]) == "3002\n");
    from.ios(&["txn", "put many/0/0000 new; delete many/1/0000"]);
    from.ios(&["delete", "--prefix", "many/2/"]);
    eventually("the changes are copied, and the lease has expired", || to.ios(&["count"]) == "2000\n");
    eventually("an unrefreshed lease would have expired", || copied_at.elapsed() > Duration::from_nanos(ttl.0));
    assert_eq!(to.ios(&["lease", "show", &kept_lease.id().to_string()]).lines().last(), Some("kept"));
    // Nobody refreshes the copied lease after the import has ended.
    let keys = |cluster: &Cluster| cluster.ios(&["export"]).lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(keys(&from), keys(&to));

    let ImportOutput { code, answer, .. } = import.end();
    let expected_response = format!(
        "safe to switch: both stores have the same 2000 keys and 1 leases, as of revision {} of etcd",
        revision(&from)
    );
    assert_eq!((code, answer.trim()), (Some(0), &*expected_response));
    // A client that reads from the target at a revision of the source gets an error, and must read again.
    let old_read = to.command(&["get", "kept", "--at", &revision(&from).to_string()]).output().unwrap();
    assert!(String::from_utf8_lossy(&old_read.stderr).contains("compacted"));
}

#[test]
fn an_interrupted_import_can_be_restarted() {
    let from = cluster();
    let to = cluster();
    from.ios(&["txn", "put a 1; put b 1; put c 1"]);
    let source = source_of(&from);
    let mut import = Import::start(&to, &source, &[]);
    import.expect("3 keys are copied");
    drop(import);
    from.ios(&["txn", "put a 2; delete b"]);
    let refused = Import::start(&to, &source, &[]).wait();
    assert!(refused.code == Some(4) && refused.notices.contains("Ios has 3 keys; to import"), "{refused:?}");
    let mut import = Import::start(&to, &source, &["--replace", "--json"]);
    import.expect("2 keys are copied");
    assert_eq!(to.ios(&["ls"]), "a, 2\nc, 1\n");

    // Clients must not switch over while the source still gets writes.
    let should_stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !should_stop.load(Ordering::Relaxed) {
                from.ios(&["incr", "n"]);
            }
        });
        let ended = import.end();
        should_stop.store(true, Ordering::Relaxed);
        assert!(ended.code == Some(4) && ended.notices.contains("programs still write to etcd"), "{ended:?}");
    });
    let mut import = Import::start(&to, &source, &["--replace", "--json"]);
    import.expect("3 keys are copied");
    let ImportOutput { code, answer, .. } = import.end();
    let summary: serde_json::Value = serde_json::from_str(&answer).unwrap();
    assert_eq!((code, &summary["keys"], &summary["etcd_revision"]), (Some(0), &3.into(), &revision(&from).into()));
}

#[test]
fn import_errors_state_their_cause() {
    let to = cluster();
    let run_import = |source: &str| {
        let output = to.command(&["import", "--etcd", source]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let unused_host = unique_loopback_address();
    for (source, expected_code, text) in [
        (format!("http://{unused_host}:1"), 6, "etcd: Connection refused"),
        (format!("https://{unused_host}:1"), 2, "needs --etcd-cacert"),
        (format!("ftp://{unused_host}:1"), 2, "begins with http:// or https://"),
        ("nowhere".to_owned(), 2, "is not an address"),
        // The peer port speaks another protocol.
        (format!("http://{}", to.peer_address(0)), 6, "etcd: "),
    ] {
        let (code, printed) = run_import(&source);
        assert!(code == Some(expected_code) && printed.contains(text), "{source}: {code:?} {printed}");
    }
}

#[test]
fn migration_page_import_works() {
    let from = cluster();
    let to = cluster();
    let leases = [(); 2].map(|()| from.ios(&["lease", "grant", "60s"]).trim().to_owned());
    from.ios(&["put", "a", "1", "--lease", &leases[0]]);
    from.ios(&["put", "b", "1", "--lease", &leases[1]]);
    from.ios(&["put", "c", "1"]);
    let [(command, printed)] = &transcript(PAGE)[..] else { panic!("expected exactly one command") };
    let command = command.replace(ADDRESSES[0], &from.etcd_address(0).to_string());
    let command = command.strip_suffix(" --config ios.toml").expect("the command selects the Ios cluster");
    let (notices, answer) = printed.split_once("^C\n").expect("Ctrl-C is pressed");
    let (first, last) = notices.trim_end().split_once('\n').expect("there are two notices");
    let mut import = Import::run(&mut to.command(&command.split(' ').skip(1).collect::<Vec<_>>()));
    import.expect(first);
    from.ios(&["put", "c", "2"]);
    import.expect(last);
    let ended = import.end();
    assert_eq!((ended.code, &*ended.answer), (Some(0), answer));
}

#[test]
fn import_respects_the_request_limit_and_reports_an_oversized_key() {
    let from = cluster();
    let to = Cluster::start(1, "[node]\nmax_request_bytes = \"256KiB\"\n");
    to.leader();
    let store = Store::new(from.client_addresses(), Duration::from_secs(20)).unwrap();
    (0..10).for_each(|key| _ = store.put(key.to_string(), vec![b'v'; 200_000]).unwrap());
    let mut import = Import::start(&to, &source_of(&from), &[]);
    import.expect("10 keys are copied");
    store.put("long", vec![b'v'; 300_000]).unwrap();
    let ImportOutput { code, notices, .. } = import.wait();
    assert!(code == Some(4) && notices.contains("\"long\" cannot be copied"), "{notices}");
}
