//! Runs the fragments of Rust in `docs/recipes/locks.md`, `docs/recipes/watching.md` and
//! `docs/recipes/rust-client.md`.

use crate::fixture::{Cluster, TIMEOUT, pages::claimed};
use iosdb_client::{ClientOptions, Leadership, Store, StoreError, Tls};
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

fn lead(store: &Store, schedule: impl Fn(&Leadership) -> Result<(), StoreError>) -> Result<(), StoreError> {
    let election = store.election("scheduler");
    let leadership = election.campaign("10.0.0.3:9000")?;
    while leadership.is_held() {
        schedule(&leadership)?;
    }
    Ok(())
}

#[test]
fn election_snippet_runs() {
    let [fragment] = claimed("docs/recipes/locks.md");
    assert_compiled(&fragment);
    let (cluster, store) = one_member();
    // The loop ends when the key of the leader is gone.
    lead(&store, |_| store.put("led", "yes").map(|_| _ = cluster.ios(&["delete", "--prefix", "scheduler/"]))).unwrap();
    assert_eq!(cluster.ios(&["get", "led"]), "yes\n");
}

fn follow(store: &Store, mut apply: impl FnMut(&[u8], Option<&[u8]>)) -> Result<(), StoreError> {
    // Start the watch before the first read, so that no change is missed.
    let changes = store.watch("conf/")?;
    for (key, value) in store.range("conf/").entries()? {
        apply(&key, Some(&value.bytes));
    }
    for change in changes {
        let change = change?;
        apply(&change.key, change.value.as_ref().map(|value| &value.bytes[..]));
    }
    Ok(())
}

#[test]
fn watch_snippet_runs() {
    let [fragment] = claimed("docs/recipes/watching.md");
    assert_compiled(&fragment);
    let (cluster, store) = one_member();
    store.put("conf/limit", "10").unwrap();
    let (sender, applied) = std::sync::mpsc::channel();
    std::thread::spawn(move || follow(&store, |_, value| _ = sender.send(value.map(<[u8]>::to_vec))));
    assert_eq!(applied.recv_timeout(TIMEOUT), Ok(Some(b"10".to_vec())));
    cluster.ios(&["delete", "conf/limit"]);
    assert_eq!(applied.recv_timeout(TIMEOUT), Ok(None));
}

fn connect([ca, certificate, key]: [&str; 3], address: &str) -> Result<Store, Box<dyn Error>> {
    let tls = Tls::with_certificate(ca, certificate, key)?;
    let store = Store::with_tls([address], Duration::from_secs(5), ClientOptions::default(), tls)?;
    Ok(store)
}

#[test]
fn tls_snippet_runs() {
    let [fragment] = claimed("docs/recipes/rust-client.md");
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
