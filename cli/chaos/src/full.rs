//! `ios-chaos full`: three members with default settings, each in a cgroup, do everything that needs memory at once
//! while their data is at its quota.
//!
//! Writers overwrite every key, round after round. Meanwhile backups force snapshots, readers scan all keys, and
//! watchers hardly ever read. One member misses a whole round, so it has to catch up by snapshot. No member may be
//! killed, and in the end each member must have the last value of every key.

use crate::{cgroup::Cgroup, costly::peak_memory};
use clap::Args;
use iosdb::{
    TempDir,
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::print_line,
    own_path,
};
use iosdb_chaos::pause;
use iosdb_client::{Operation, Part, ReadMode, Store, StoreError, Transaction};
use iosdb_core::{Nanos, Time, units};
use iosdb_harness::{Addresses, LocalCluster, MemberProcess, unique_loopback_address};
use iosdb_net::clock::Clock;
use serde_json::{Value, json};
use std::{
    io,
    ops::Range,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

const START_TIMEOUT: Nanos = Nanos::secs(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const WRITERS: usize = 4;
const READERS: usize = 3;
const WATCHERS: usize = 30;
/// A transaction has about this many bytes, unless it has only one key.
const TRANSACTION_BYTES: usize = 256 << 10;
const TRANSACTION_KEYS_MAX: usize = 500;
const KEY_BYTES: usize = 16;
/// What the quota counts for each key, in addition to the key and its value.
const KEY_OVERHEAD_BYTES: usize = 200;
/// The run fails if the member has not caught up after this many rounds.
const ROUNDS_MAX: u8 = 50;
/// What a member logs when it replaces its state without a second copy.
const STATE_DROPPED: &str = "in place of the old data";
const SNAPSHOT_TAKEN: &str = "took a snapshot";
const INSTALLED: &str = "installed a peer's snapshot";

#[derive(Args, Clone, Debug)]
pub struct FullOptions {
    /// Memory of each member's cgroup
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = units::size)]
    memory: u64,
    /// Size of each value
    #[arg(long, value_name = "SIZE", default_value = "4096", value_parser = units::size)]
    value: u64,
    /// The binary that the members run [default: this binary]
    #[arg(long, value_name = "PATH")]
    ios: Option<PathBuf>,
    /// Directory for the data of the temporary cluster; a subdirectory is created and removed
    #[arg(long, value_name = "DIR", default_value = ".")]
    data: PathBuf,
}

/// The keys that fill the quota. In round `n`, every byte of each value is `n`.
#[derive(Clone, Copy)]
struct Dataset {
    key_count: usize,
    value_bytes: usize,
}

/// What the threads in the background have achieved.
#[derive(Default)]
struct Background {
    is_over: AtomicBool,
    backups: AtomicU64,
    scanned_keys: AtomicU64,
    slowest_write_ms: AtomicU64,
}

fn now() -> Time {
    Clock::default().now()
}

fn violation(message: impl ToString) -> CommandError {
    CommandError::new(Exit::Unhealthy, message.to_string())
}

pub fn run(global: &Global, options: &FullOptions) -> Result<Exit, CommandError> {
    let binary = options.ios.clone().map_or_else(own_path, Ok)?;
    let groups = (0..3).map(|id| Cgroup::create(&format!("n{id}"), options.memory)).collect::<io::Result<Vec<_>>>();
    let groups = groups.map_err(|error| CommandError::system("create a cgroup, which needs root", error))?;
    let directory = TempDir::create(&options.data)?;
    let addresses = [(); 3].map(|()| Addresses::on_host(unique_loopback_address()));
    let mut cluster = LocalCluster::prepare(&binary, directory.path(), "", &addresses)?;
    for id in cluster.ids() {
        start(cluster.get_mut(id), &groups)?;
    }
    cluster.await_leader(START_TIMEOUT)?;
    let store = Store::new(cluster.endpoints(), REQUEST_TIMEOUT).map_err(violation)?;
    let quota = settled_quota(&cluster)?;
    let value_bytes = options.value.max(1) as usize;
    let dataset = Dataset { key_count: quota as usize / (KEY_OVERHEAD_BYTES + KEY_BYTES + value_bytes), value_bytes };

    let background = Background::default();
    let endpoints = cluster.endpoints();
    let backup_file = directory.path().join("full.backup");
    let rounds = dataset.write_round(&store, 0, &background).map_err(violation).and_then(|()| {
        thread::scope(|scope| {
            scope.spawn(|| take_backups(&binary, &endpoints, &backup_file, &background));
            for endpoint in endpoints.iter().cycle().take(READERS) {
                scope.spawn(|| scan_all_keys(endpoint, &background));
            }
            for endpoint in endpoints.iter().cycle().take(WATCHERS) {
                scope.spawn(|| watch_slowly(endpoint, &background));
            }
            let rounds = overwrite_while_one_member_lags(&mut cluster, &groups, (&store, dataset), &background);
            background.is_over.store(true, Relaxed);
            rounds
        })
    });
    // A member that was killed explains any other failure.
    cluster.check()?;
    let (last_round, lagging) = rounds?;
    for member in cluster.members() {
        dataset.verify(member, last_round)?;
    }

    let peak_mib: Vec<_> = cluster.members().iter().filter_map(peak_memory).map(|bytes| bytes >> 20).collect();
    let report = json!({
        "quota_bytes": quota,
        "keys": dataset.key_count,
        "rounds": last_round,
        "backups": background.backups.load(Relaxed),
        "scanned_keys": background.scanned_keys.load(Relaxed),
        "dropped_states": cluster.get(lagging).log().matches(STATE_DROPPED).count(),
        "slowest_write_ms": background.slowest_write_ms.load(Relaxed),
        "peak_mib": peak_mib,
    });
    print_report(global, options.memory, &report)?;
    Ok(Exit::Ok)
}

fn print_report(global: &Global, memory: u64, report: &Value) -> Result<(), CommandError> {
    if global.output == Some(Format::Json) {
        return print_line(report);
    }
    let quota = report["quota_bytes"].as_u64().unwrap_or(0);
    print_line(format!(
        "quota: {} MiB, {} % of the memory, filled with {} keys\n\
         overwrites of every key: {}; backups: {}; keys read: {}\n\
         snapshots loaded in place of the old data: {}\n\
         slowest write: {} ms\n\
         peak memory of the members: {} MiB",
        quota >> 20,
        quota * 100 / memory,
        report["keys"],
        report["rounds"],
        report["backups"],
        report["scanned_keys"],
        report["dropped_states"],
        report["slowest_write_ms"],
        report["peak_mib"],
    ))
}

fn start(member: &mut MemberProcess, groups: &[Cgroup]) -> Result<(), CommandError> {
    let mut command = groups[usize::from(member.id)].wrap(&member.serve_command());
    Ok(member.spawn(command.process_group(0))?)
}

/// The cluster's quota, once all members have announced their capacity.
fn settled_quota(cluster: &LocalCluster) -> Result<u64, CommandError> {
    pause(Nanos::secs(2));
    let report = cluster.get(0).report().ok_or_else(|| violation("a member does not report its quota"))?;
    Ok(report.usage.state.limit)
}

/// Returns the number of the last round, and the member that has lagged.
fn overwrite_while_one_member_lags(
    cluster: &mut LocalCluster,
    groups: &[Cgroup],
    (store, dataset): (&Store, Dataset),
    background: &Background,
) -> Result<(u8, u8), CommandError> {
    let lagging = (cluster.await_leader(START_TIMEOUT)? + 1) % 3;
    cluster.get_mut(lagging).kill();
    let snapshot_counts = |cluster: &LocalCluster| {
        let others = cluster.members().iter().filter(|member| member.id != lagging);
        others.map(|member| member.log().matches(SNAPSHOT_TAKEN).count()).collect::<Vec<_>>()
    };
    let counts_before = snapshot_counts(cluster);
    let mut is_restarted = false;
    for round in 1..ROUNDS_MAX {
        let has_installed = cluster.get(lagging).log().contains(INSTALLED);
        dataset.write_round(store, round, background).map_err(violation)?;
        if has_installed && is_restarted {
            return Ok((round, lagging));
        }
        // A member keeps the log since its previous snapshot, and its first one may have begun before the kill.
        let is_compacted = snapshot_counts(cluster).iter().zip(&counts_before).all(|(now, before)| *now >= before + 3);
        if !is_restarted && is_compacted {
            start(cluster.get_mut(lagging), groups)?;
            is_restarted = true;
        }
        if is_restarted {
            cluster.check()?;
        }
    }
    Err(violation(format!("no member has caught up by snapshot in {ROUNDS_MAX} rounds")))
}

impl Dataset {
    fn key(number: usize) -> String {
        format!("{number:0KEY_BYTES$}")
    }

    /// Writes all keys. The writers start at the highest keys, which a snapshot reaches last.
    fn write_round(self, store: &Store, round: u8, background: &Background) -> Result<(), StoreError> {
        let keys_per_transaction = (TRANSACTION_BYTES / self.value_bytes).clamp(1, TRANSACTION_KEYS_MAX);
        let firsts: Vec<usize> = (0..self.key_count).step_by(keys_per_transaction).rev().collect();
        let write_share = |writer: usize| {
            firsts.iter().skip(writer).step_by(WRITERS).try_for_each(|&first| {
                self.write(store, first..self.key_count.min(first + keys_per_transaction), round, background)
            })
        };
        thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write_share(writer))).collect();
            writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
        })
    }

    fn write(self, store: &Store, keys: Range<usize>, round: u8, background: &Background) -> Result<(), StoreError> {
        let value = vec![round; self.value_bytes];
        let transaction =
            keys.fold(Transaction::new(), |transaction, key| transaction.then(Operation::put(Self::key(key), &value)));
        let started_at = now();
        store.commit(&transaction)?;
        background.slowest_write_ms.fetch_max(now().since(started_at).0 / 1_000_000, Relaxed);
        Ok(())
    }

    /// Checks that a member's own state has the values of `round`. The member may still be catching up.
    fn verify(self, member: &MemberProcess, round: u8) -> Result<(), CommandError> {
        let store = Store::new([member.client], REQUEST_TIMEOUT).map_err(violation)?.with_read_mode(ReadMode::Stale);
        let expected_value = vec![round; self.value_bytes];
        let count_current_keys = || {
            let mut count = 0;
            for page in store.range("").pages(Part::Entries) {
                count += page?.entries.iter().filter(|(_, value)| value.bytes == expected_value).count();
            }
            Ok::<usize, StoreError>(count)
        };
        let deadline = now() + START_TIMEOUT;
        loop {
            match count_current_keys() {
                Ok(count) if count == self.key_count => return Ok(()),
                result if now() >= deadline => {
                    let id = member.id;
                    return Err(violation(format!("n{id} should have {} new values: {result:?}", self.key_count)));
                }
                _ => pause(Nanos::secs(1)),
            }
        }
    }
}

/// Takes backups from one member after the other, so that each of them keeps taking snapshots.
fn take_backups(binary: &Path, endpoints: &[String], file: &Path, background: &Background) {
    for endpoint in endpoints.iter().cycle().take_while(|_| !background.is_over.load(Relaxed)) {
        // The backup does not replace an existing file.
        let _ = std::fs::remove_file(file);
        let mut command = Command::new(binary);
        command.arg0("ios").args(["--endpoints", endpoint, "--timeout", "2s", "backup"]).arg(file);
        match command.output() {
            Ok(output) if output.status.success() => drop(background.backups.fetch_add(1, Relaxed)),
            failure => {
                tracing::info!(endpoint, ?failure, "a backup failed, which is expected if its member is behind");
                pause(Nanos::secs(1));
            }
        }
    }
}

/// Reads all keys again and again. A scan fails if its revision is compacted, or if its member is down.
fn scan_all_keys(endpoint: &str, background: &Background) {
    let Ok(store) = Store::new([endpoint], Duration::from_secs(2)) else { return };
    while !background.is_over.load(Relaxed) {
        for page in store.with_read_mode(ReadMode::Stale).range("").pages(Part::Entries).map_while(Result::ok) {
            background.scanned_keys.fetch_add(page.entries.len() as u64, Relaxed);
        }
        pause(Nanos::millis(100));
    }
}

/// Watches all keys, and reads one batch of events in each second. A watch fails once it falls behind the history.
fn watch_slowly(endpoint: &str, background: &Background) {
    let Ok(store) = Store::new([endpoint], Duration::from_secs(2)) else { return };
    let mut watch = None;
    while !background.is_over.load(Relaxed) {
        watch = watch.or_else(|| store.watch("").ok());
        watch.take_if(|watch| matches!(watch.next_batch(Duration::from_millis(10)), Some(Err(_))));
        pause(Nanos::secs(1));
    }
}
