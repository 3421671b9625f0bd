//! Tests that need no cluster. They check that the crate has few dependencies, short examples, and helpful errors for
//! beginners.

use iosdb_client::{Effect, MemberError, Store, StoreError, WrongPort};
use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::TcpListener,
    process::Command,
    time::Duration,
};

/// Maximum number of crates in a program that uses this client and tokio's macros, including the program itself.
const CRATES_MAX: usize = 45;

#[test]
fn program_that_uses_tokio_needs_few_crates() {
    // The dev-dependencies of this crate match the dependencies of such a program.
    let arguments = "tree --offline -p iosdb-client --features tokio -e normal,build,dev --prefix none";
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments.split(' ')).current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = cargo.env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let crates: BTreeSet<Vec<&str>> = tree.lines().map(|line| line.split(' ').take(2).collect()).collect();
    let has_crate = |name| crates.iter().any(|name_and_version| name_and_version[0] == name);
    assert!(has_crate("tokio-macros") && crates.len() < CRATES_MAX, "{} crates:\n{tree}", crates.len() + 1);
    assert!(!["iosdb-server", "iosdb-gateway", "iosdb-checker", "rustls"].into_iter().any(has_crate), "{tree}");
}

#[test]
fn guide_shows_both_examples_and_they_are_short() {
    let guide = include_str!("../../../docs/recipes/rust-client.md");
    for example in [
        include_str!("../../../examples/client/src/lock_and_watch.rs"),
        include_str!("../../../examples/client/src/lock_and_watch_tokio.rs"),
    ] {
        assert!(example.lines().count() <= 30);
        let (_header, code) = example.split_once("\n\n").unwrap();
        assert!(guide.contains(&format!("```rust\n{code}```")), "docs/recipes/rust-client.md lacks:\n{code}");
    }
}

#[test]
fn blocking_and_async_store_have_the_same_methods() {
    fn methods(sources: &[&'static str]) -> Vec<&'static str> {
        let impls = sources.iter().flat_map(|source| source.split("\nimpl ").skip(1));
        // `RunningRecipe` and `Progress` are private types.
        let public = impls.filter(|block| !block.starts_with("RunningRecipe") && !block.starts_with("Progress"));
        let declared = |line: &'static str| line.strip_prefix("    pub fn ").or(line.strip_prefix("    pub async fn "));
        let names = public.flat_map(str::lines).filter_map(declared).filter_map(|rest| rest.split(['(', '<']).next());
        // `next` is left out, because the blocking types get it from `Iterator`.
        names.filter(|name| *name != "next").collect()
    }
    let blocking = methods(&[
        include_str!("../src/blocking/store.rs"),
        include_str!("../src/blocking/range.rs"),
        include_str!("../src/blocking/locks.rs"),
    ]);
    let asynchronous = methods(&[
        include_str!("../src/asynchronous/store.rs"),
        include_str!("../src/asynchronous/range.rs"),
        include_str!("../src/asynchronous/watch.rs"),
        include_str!("../src/asynchronous/locks.rs"),
        include_str!("../src/asynchronous/elections.rs"),
    ]);
    assert!(blocking.contains(&"campaign"));
    assert_eq!(blocking, asynchronous);
}

#[test]
fn invalid_arguments_are_errors_and_do_not_panic() {
    let timeout = Duration::MAX;
    let message = |addresses: &[&str]| Store::new(addresses, timeout).unwrap_err().to_string();
    assert!(message(&[]).contains("no address"));
    assert!(message(&["localhost"]).contains("\"localhost\" is not HOST:PORT"));
    assert!(message(&["http://localhost:2379"]).contains("is not HOST:PORT"));
    assert!(message(&["https://localhost:2379"]).contains("create the client with `with_tls`"));
    let store = Store::new(["[::1]:1"], timeout).unwrap();
    assert!(matches!(store.semaphore("pool", 0).acquire(), Err(StoreError::Invalid(_))));
}

#[test]
fn timeout_error_includes_the_address_that_refuses_connections() {
    let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = Store::new([closed_port], Duration::from_secs(1)).unwrap().put("a", "1").unwrap_err();
    assert_eq!(error.effect(), Effect::NotDone);
    let error: Box<dyn std::error::Error + Send + Sync> = error.into();
    assert!(error.to_string().contains(&format!("{closed_port}: Connection refused")), "{error}");
}

#[test]
fn wrong_port_fails_every_call_without_waiting_for_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = Store::new([listener.local_addr().unwrap()], Duration::from_secs(600)).unwrap();
    for _ in 0..2 {
        std::thread::scope(|scope| {
            let put = scope.spawn(|| store.put("a", "1"));
            let (mut socket, _) = listener.accept().unwrap();
            assert!(socket.read(&mut [0; 1024]).unwrap() > 0);
            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
            let Err(StoreError::Misconfigured(errors)) = put.join().unwrap() else { panic!("another result") };
            assert!(matches!(errors.0[..], [(_, MemberError::WrongPort(WrongPort::Http))]), "{errors}");
        });
    }
}

#[test]
fn store_without_a_cluster_can_only_be_read() {
    let store = Store::from_state(iosdb_store::Store::default());
    assert_eq!(store.get("a").unwrap(), None);
    for error in [store.put("a", "1").err(), store.watch("a").err(), store.lock("a").acquire().err()] {
        assert!(matches!(error, Some(StoreError::Invalid(_))), "{error:?}");
    }
}
