//! Clients that watch all keys while faults are injected: one native client per member, and one client of etcd's
//! protocol.
//!
//! At the end these clients must have seen the same changes in the same order. Every acknowledged write must occur
//! exactly once among those changes.

use crate::{access::Access, etcd_client::FailoverClient, lock_rules::WatchedChanges};
use iosdb::exit::CommandError;
use iosdb_client::{Change, Store, StoreError, Value};
use iosdb_core::{LeaseId, Nanos, Revision, Time};
use iosdb_gateway::messages::mvccpb::{Event, event::EventType};
use iosdb_net::clock::{Clock, until};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::mpsc::{Receiver, channel},
};

/// This key is written last, to mark the end of the run. The clients stop when they see it.
const END_KEY: &[u8] = b"end";
const KEPT_VALUE_BYTES_MAX: usize = 64;
const TIMEOUT: Nanos = Nanos::secs(60);
/// A shorter timeout for a run that was aborted, because the cluster may then no longer respond.
const ABORTED_RUN_TIMEOUT: Nanos = Nanos::secs(10);

/// Changes with the times of their arrival.
type TimedChanges = Vec<(Change, Time)>;

#[derive(Debug)]
pub struct Watchers {
    /// Each client sends its number and its changes here after it has seen [`END_KEY`].
    results: Receiver<(usize, Result<TimedChanges, String>)>,
    access: Access,
}

/// Replaces a long value by its hash, so that the changes of a run of several hours fit into memory.
pub fn abridge(value: &[u8]) -> Vec<u8> {
    if value.len() <= KEPT_VALUE_BYTES_MAX {
        return value.to_vec();
    }
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value).to_le_bytes().into()
}

fn watch(store: &Store, first: Revision) -> Result<TimedChanges, StoreError> {
    let mut timed_changes = Vec::new();
    let mut clock = Clock::default();
    for change in store.watch_from("", first)? {
        let mut change = change?;
        change.value.iter_mut().for_each(|value| value.bytes = abridge(&value.bytes));
        timed_changes.push((change, clock.now()));
        if timed_changes.last().is_some_and(|(change, _)| change.key == END_KEY) {
            break;
        }
    }
    Ok(timed_changes)
}

/// Watches through etcd's protocol. After an error, the watch resumes at the next member, after the last complete
/// response.
fn watch_through_etcd(mut client: FailoverClient, first: Revision) -> Result<TimedChanges, String> {
    let mut timed_changes = TimedChanges::new();
    let mut clock = Clock::default();
    loop {
        let mut connection = client.connect(TIMEOUT).ok_or("no member responds")?;
        let next = timed_changes.last().map_or(first.0, |(change, _)| change.revision.0 + 1);
        if connection.watch(next.cast_signed()).is_err() {
            continue;
        }
        let mut events = Vec::new();
        while let Ok(response) = connection.next_watch_response(clock.now() + TIMEOUT) {
            let response = response.ok_or_else(|| format!("it was silent for {TIMEOUT}"))?;
            events.extend(response.events);
            if response.fragment {
                continue;
            }
            for change in events.drain(..).map(to_change) {
                let is_end = change.key == END_KEY;
                timed_changes.push((change, clock.now()));
                if is_end {
                    return Ok(timed_changes);
                }
            }
        }
    }
}

fn to_change(event: Event) -> Change {
    let is_put = event.r#type() == EventType::Put;
    let pair = event.kv.unwrap_or_default();
    let [created, modified] = [pair.create_revision, pair.mod_revision].map(|number| Revision(number.cast_unsigned()));
    let version = pair.version.cast_unsigned();
    let lease = LeaseId(pair.lease.cast_unsigned());
    let value = is_put.then(|| Value { bytes: abridge(&pair.value), created, modified, version, lease });
    Change { revision: modified, key: pair.key.to_vec(), value, previous: None }
}

impl Watchers {
    pub fn start(access: &Access, first: Revision) -> Result<Self, CommandError> {
        let (sender, results) = channel();
        for number in 0..=access.endpoints.len() {
            let access = access.for_client(number);
            let sender = sender.clone();
            let store = (number < access.endpoints.len()).then(|| access.store(TIMEOUT)).transpose()?;
            let work = move || {
                let result = match store {
                    Some(store) => watch(&store, first).map_err(|error| error.to_string()),
                    None => watch_through_etcd(FailoverClient::new(access), first),
                };
                // The receiver is gone only if the run has failed.
                drop(sender.send((number, result)));
            };
            let spawned = std::thread::Builder::new().name(format!("watcher-{number}")).spawn(work);
            spawned.map_err(|error| CommandError::system("start a thread", error))?;
        }
        Ok(Self { results, access: access.clone() })
    }

    /// Ends the watches. Returns their changes, or an error if a check fails. `write_once_keys` lists the keys
    /// that were written exactly once, by an acknowledged put.
    pub fn finish(self, write_once_keys: &[String], is_aborted: bool) -> Result<WatchedChanges, String> {
        let timeout = if is_aborted { ABORTED_RUN_TIMEOUT } else { TIMEOUT };
        let store = self.access.store(timeout).map_err(|error| error.to_string())?;
        store.put(END_KEY, b"").map_err(|error| format!("the watches cannot be ended: {error}"))?;
        let mut clock = Clock::default();
        let deadline = clock.now() + timeout;
        let mut per_watch = vec![Vec::new(); self.access.endpoints.len() + 1];
        for _ in 0..per_watch.len() {
            let result = self.results.recv_timeout(until(clock.now(), deadline));
            let (number, timed_changes) =
                result.map_err(|_| format!("a watch has not caught up {timeout} after the last write"))?;
            per_watch[number] = timed_changes.map_err(|error| format!("watch {number} has ended: {error}"))?;
        }
        let (changes, times): (Vec<Vec<Change>>, Vec<Vec<Time>>) =
            per_watch.into_iter().map(|timed_changes| timed_changes.into_iter().unzip()).unzip();
        compare_watches(&changes, write_once_keys)?;
        let earliest_arrival = |index: usize| times.iter().map(|times| times[index]).min().expect("there is a watch");
        let arrival_times = (0..changes[0].len()).map(earliest_arrival).collect();
        Ok(WatchedChanges { arrival_times, changes: changes.into_iter().next().expect("there is a watch") })
    }
}

fn compare_watches(per_watch: &[Vec<Change>], write_once_keys: &[String]) -> Result<(), String> {
    let first = per_watch.first().map_or(&[][..], Vec::as_slice);
    if let Some(pair) = first.windows(2).find(|pair| pair[0].revision > pair[1].revision) {
        return Err(format!("a watch got revision {} after {}", pair[1].revision, pair[0].revision));
    }
    for (number, changes) in per_watch.iter().enumerate() {
        let mismatch = first.iter().zip(changes).find(|(expected, actual)| expected != actual);
        if let Some((expected, actual)) = mismatch {
            return Err(format!("watch 0 got {expected:?}, but watch {number} got {actual:?}"));
        }
        if first.len() != changes.len() {
            return Err(format!("watch 0 got {} changes, but watch {number} got {}", first.len(), changes.len()));
        }
    }
    let mut changes_per_key: BTreeMap<&[u8], usize> = BTreeMap::new();
    first.iter().for_each(|change| *changes_per_key.entry(&change.key).or_default() += 1);
    match write_once_keys.iter().find(|key| changes_per_key.get(key.as_bytes()) != Some(&1)) {
        Some(key) => Err(format!("the watches do not show the acknowledged write of {key} exactly once")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_and_reordered_changes_are_found() {
        let change =
            |revision, key: &str| Change { revision: Revision(revision), key: key.into(), value: None, previous: None };
        let good = vec![change(2, "a"), change(3, "b"), change(3, "c"), change(4, "end")];
        let write_once_keys = ["b".to_owned(), "c".to_owned()];
        assert_eq!(compare_watches(&[good.clone(), good.clone()], &write_once_keys), Ok(()));
        assert!(compare_watches(std::slice::from_ref(&good), &["d".to_owned()]).unwrap_err().contains("write of d"));
        let compare_mutated = |mutate: fn(&mut Vec<Change>)| {
            let mut other = good.clone();
            mutate(&mut other);
            (
                compare_watches(&[good.clone(), other.clone()], &write_once_keys),
                compare_watches(&[other], &write_once_keys),
            )
        };
        assert!(compare_mutated(|changes| drop(changes.remove(1))).0.is_err());
        assert!(compare_mutated(|changes| changes.truncate(3)).0.unwrap_err().contains("4 changes"));
        let (differs, repeated) = compare_mutated(|changes| changes.insert(1, changes[1].clone()));
        assert!(differs.is_err() && repeated.unwrap_err().contains("exactly once"));
        assert!(compare_mutated(|changes| changes.swap(0, 1)).1.unwrap_err().contains("revision 2 after 3"));
    }
}
