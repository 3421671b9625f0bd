//! Tests of `iosdb-embed`, of `iosdb-typed` and of typed simulations, through their public APIs.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests wait, and make a user's mistakes")]

mod added_fields;
mod digests;
mod engine;
mod handle;
mod mistakes;
mod page;
mod upgrades;
mod verification;
mod waiting;

use iosdb_embed::{Config, Error, Member, Start, StateMachine};
use iosdb_harness::{Addresses, configuration, unique_loopback_address};
use std::{fs, path::PathBuf, thread, time::Duration};

/// A temporary directory with an `ios.toml` and the data directories of one cluster.
struct Site {
    root: tempfile::TempDir,
    config: Config,
}

impl Site {
    fn new(members: u8, settings: &str) -> Self {
        let addresses: Vec<_> = (0..members).map(|_| Addresses::on_host(unique_loopback_address())).collect();
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("ios.toml");
        fs::write(&path, configuration(settings, &addresses)).unwrap();
        let timeout = Duration::from_secs(60);
        Self { root, config: Config { timeout, join_timeout: timeout, ..Config::load(path).unwrap() } }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn start<M: StateMachine + Send + 'static>(&self, id: u8, start: Start) -> Result<Member<M>, Error> {
        Member::start(&self.config, id, self.path(&format!("n{id}")), start)
    }
}

/// Repeats `attempt` until it returns a value, for about a minute.
#[track_caller]
fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let mut attempts = (0..3000).inspect(|_| thread::sleep(Duration::from_millis(20)));
    attempts.find_map(|_| attempt()).expect("it never happens")
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, expected: &str) -> Error {
    let Err(error) = result else { panic!("no error says: {expected}") };
    assert!(error.to_string().contains(expected), "{error}");
    error
}

fn transfer(from: u64, to: u64, amount: u64) -> bank::Order {
    bank::Order::Transfer { from, to, amount }
}
