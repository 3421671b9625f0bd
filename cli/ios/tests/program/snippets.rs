//! Runs the fragments of Rust in `docs/recipes/locks.md`, `docs/recipes/watching.md` and
//! `docs/recipes/rust-client.md`.

use crate::fixture::{Cluster, TIMEOUT, pages::marked_blocks};
use iosdb_client::{ClientOptions, Entry, Operation, Store, StoreError, Tls, Transaction};
use std::{error::Error, time::Duration};

/// Asserts that a function in this file contains the fragment, which proves that the fragment compiles.
fn assert_compiled(fragment: &str) {
    let indented: String = fragment.lines().map(|line| format!("    {line}\n")).collect();
    assert!(include_str!("snippets.rs").contains(&indented), "snippets.rs lacks:\n{indented}");
}

fn one_member() -> (Cluster, Store) {
    let cluster = Cluster::start(1, "");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    (cluster, store)
}

fn lead(store: &Store, schedule: impl Fn() -> String) -> Result<(), StoreError> {
    let election = store.election("scheduler");
    let leadership = election.campaign("10.0.0.3:9000")?;
    while leadership.is_held() {
        let plan = Operation::put("plan", schedule());
        store.commit(&Transaction::new().when(leadership.condition()).then(plan))?;
    }
    Ok(())
}

#[test]
fn election_snippet_runs() {
    let [fragment] = marked_blocks("docs/recipes/locks.md");
    assert_compiled(&fragment);
    let (cluster, store) = one_member();
    // The loop in `lead` exits when the leader's key is deleted.
    lead(&store, || match store.get("plan").unwrap() {
        None => "in time".to_owned(),
        Some(_) => format!("late, after {:?}", store.range("scheduler/").delete()),
    })
    .unwrap();
    assert_eq!(cluster.ios(&["get", "plan"]), "in time\n");
}

fn follow(store: &Store, mut apply: impl FnMut(Vec<Entry>)) -> Result<(), StoreError> {
    loop {
        // Start the watch before the read, so that no change is missed.
        let mut changes = store.watch("conf/")?;
        apply(store.range("conf/").entries()?);
        // A change and a compaction both lead to a new read.
        changes.next();
    }
}

#[test]
fn watch_snippet_runs() {
    let [fragment] = marked_blocks("docs/recipes/watching.md");
    assert_compiled(&fragment);
    let (mut cluster, store) = one_member();
    store.put("conf/limit", "10").unwrap();
    let (sender, applied) = std::sync::mpsc::channel();
    std::thread::spawn(move || follow(&store, |entries| _ = sender.send(entries.len())));
    assert_eq!(applied.recv_timeout(TIMEOUT), Ok(1));
    cluster.kill(0);
    cluster.start_member(0);
    cluster.ios(&["delete", "conf/limit"]);
    assert_eq!(applied.recv_timeout(TIMEOUT), Ok(0));
}

fn connect([ca, certificate, key]: [&str; 3], address: &str) -> Result<Store, Box<dyn Error>> {
    let tls = Tls::with_certificate(ca, certificate, key)?;
    let store = Store::with_tls([address], Duration::from_secs(5), ClientOptions::default(), tls)?;
    Ok(store)
}

#[test]
fn tls_snippet_runs() {
    let [fragment] = marked_blocks("docs/recipes/rust-client.md");
    let fragment = fragment.replace(r#""ca.crt", "billing.crt", "billing.key""#, "ca, certificate, key");
    assert_compiled(&fragment.replace(r#""https://10.0.0.1:7200""#, "address"));
    let mut cluster = Cluster::prepare(1, "");
    let table = cluster.command(&["tls", "init"]).current_dir(&cluster.root).output().unwrap().stdout;
    cluster.edit_config(|text| text + str::from_utf8(&table).unwrap());
    let files = ["tls/trust/ca.crt", "tls/users/root.crt", "tls/users/root.key"];
    cluster.use_tls(files);
    cluster.start_member(0);
    cluster.leader();
    let paths = files.map(|file| cluster.root.path().join(file).display().to_string());
    let store = connect(paths.each_ref().map(String::as_str), &format!("https://{}", cluster.client_address(0)));
    assert_eq!(store.unwrap().get("billing/total").unwrap(), None);
}
