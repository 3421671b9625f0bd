//! Compares the archive, and clusters that are restored from it or from a backup, with what the watches received.

use crate::{
    files::remove_directory,
    lock_rules::WatchedChanges,
    outcome::{FaultOutcome, RunError, ensure, violation},
    process_faults::kill_member,
    test_cluster::{RESPONSE_TIMEOUT, TestCluster, took_effect},
    versions::Version,
    watchers::abridge,
};
use iosdb_client::{Change, Operation, Value};
use iosdb_core::{LeaseId, Nanos, Revision, Time, UnixTime};
use iosdb_harness::describe_exit;
use iosdb_net::clock::unix_ns;
use rand::seq::IndexedRandom;
use rustix::process::Signal;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// How far the recorded time of a change may be from its arrival at a watch, which an outage can delay.
const TIME_ERROR_MAX_MILLIS: i64 = 30_000;
/// When both of a leader's clocks jump, the leader mistakes that for a pause until it has compared clocks with the
/// other members again, so its timestamps are wrong for a while. The affected changes reach a watch within this time,
/// even after an election.
const CLOCK_JUMP_GRACE: Nanos = Nanos::secs(5);

pub fn kill_archiver(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let exit = describe_exit(cluster.deployment().stop_archiver(Signal::KILL)?);
    let downtime = cluster.wait_between(Nanos::millis(100), Nanos::secs(4))?;
    cluster.deployment().start_archiver()?;
    took_effect(format!("the archiver ended with {exit}, and was down for {downtime}"))
}

/// Takes a backup under load, and later restores the cluster from it. The archiver keeps running.
pub fn restore_backup(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let before = current_revision(cluster)?;
    let backup = parse_json(&cluster.ios("backup ios.backup -o json")?)?;
    let revision = Revision(backup["revision"].as_u64().unwrap_or(0));
    ensure(revision >= before, format!("a backup that began after revision {before} is older: {backup}"))?;
    cluster.await_responses()?;
    cluster.finish_load(false)?;
    let changes = check_archive(cluster)?;
    let proof = restore(cluster, "ios.backup", &changes, revision)?;
    restart_load_on_empty_store(cluster).and_then(|()| took_effect(proof))
}

/// Restores the cluster to a random revision in the archive. The archiver is stopped meanwhile.
pub fn restore_archive(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    cluster.finish_load(false)?;
    let changes = check_archive(cluster)?;
    cluster.deployment().stop_archiver(Signal::TERM)?;
    let revision = changes.choose(&mut cluster.rng).expect("the last write is a change").revision;
    let proof = restore(cluster, &format!("archive --at {revision}"), &changes, revision)?;
    cluster.deployment().start_archiver()?;
    restart_load_on_empty_store(cluster).and_then(|()| took_effect(proof))
}

/// Destroys the cluster, restores it from `source`, and checks that it has the state at `revision`. Returns a
/// description of the result for the report.
fn restore(
    cluster: &mut TestCluster,
    source: &str,
    changes: &[Change],
    revision: Revision,
) -> Result<String, RunError> {
    let old_revision = current_revision(cluster)?;
    cluster.members.ids().try_for_each(|id| kill_member(cluster, id))?;
    for id in cluster.members.ids() {
        remove_directory(&cluster.members.get(id).data)?;
        cluster.ios(&format!("restore {source} --id {id} --data n{id}"))?;
        if let Some(versions) = &mut cluster.versions {
            // A restored cluster gets the highest cluster version that all of its members support. So one of them has
            // to run the previous binary, or that binary could never start again.
            versions.required = (id + 1 == cluster.members.ids().end).then_some(Version::Previous);
        }
        cluster.start(id)?;
    }
    if let Some(versions) = &mut cluster.versions {
        versions.required = None;
    }
    cluster.ios("health --wait")?;
    ensure(current_revision(cluster)? > old_revision, "the revision has not grown at a restore")?;
    let expected = unleased_keys_at(changes, revision);
    let store = cluster.access.store(RESPONSE_TIMEOUT)?;
    // Retry, because the restored keys that have a lease must expire first.
    cluster.retry(|_| {
        let mut restored = BTreeMap::from_iter(store.range("").entries().map_err(violation)?);
        restored.values_mut().for_each(|value| value.bytes = abridge(&value.bytes));
        match restored.keys().chain(expected.keys()).find(|key| restored.get(*key) != expected.get(*key)) {
            Some(key) => Err(violation(format!("{source} does not restore {} as at {revision}", key.escape_ascii()))),
            None => Ok(()),
        }
    })?;
    Ok(format!("{} keys are as at revision {revision}; the archive had all {} changes", expected.len(), changes.len()))
}

/// The keys without a lease at `revision`.
fn unleased_keys_at(changes: &[Change], revision: Revision) -> BTreeMap<Vec<u8>, Value> {
    let mut state = BTreeMap::new();
    for Change { key, value, .. } in changes.iter().take_while(|change| change.revision <= revision) {
        match value.as_ref().filter(|value| value.lease == LeaseId::NONE) {
            Some(value) => state.insert(key.clone(), value.clone()),
            None => state.remove(key),
        };
    }
    state
}

/// Empties the restored store, because the checker expects a history to begin with an empty store. Then starts new
/// clients.
fn restart_load_on_empty_store(cluster: &mut TestCluster) -> Result<(), RunError> {
    // The restore may have brought back an old password.
    cluster.deployment().change_password()?;
    cluster.access.store(RESPONSE_TIMEOUT)?.range("").delete().map_err(violation)?;
    start_load(cluster)
}

/// Starts the clients once the archive has caught up, so that the archive must contain all their changes.
pub fn start_load(cluster: &mut TestCluster) -> Result<(), RunError> {
    let start = current_revision(cluster)?;
    await_archived(cluster, start)?;
    cluster.await_agreement()?;
    Ok(cluster.start_load(start)?)
}

fn current_revision(cluster: &TestCluster) -> Result<Revision, RunError> {
    let read = cluster.access.store(RESPONSE_TIMEOUT)?.execute(Operation::get(b"any"));
    Ok(read.map_err(violation)?.revision)
}

/// Waits until the archive reaches `revision`. `ios backup inspect` also fails if the archive has a gap or a corrupted
/// file.
fn await_archived(cluster: &mut TestCluster, revision: Revision) -> Result<(), RunError> {
    cluster.retry(|cluster| {
        let summary = parse_json(&cluster.ios("backup inspect archive -o json")?)?;
        let end = summary["archive"]["covers"][0]["to"]["revision"].as_u64();
        ensure(end >= Some(revision.0), format!("the archive does not reach revision {revision}: {summary}"))
    })
}

/// Checks that the archive has exactly the changes of the load that has just finished, and returns them.
pub fn check_archive(cluster: &mut TestCluster) -> Result<Vec<Change>, RunError> {
    let watched = cluster.finished_loads.last().expect("a load has finished").watched.clone().map_err(violation)?;
    let [first, last] = [0, watched.changes.len() - 1].map(|at| watched.changes[at].revision);
    await_archived(cluster, last)?;
    let history = cluster.ios(&format!("history --prefix= --archive archive --from {first} --to {last} -o json"))?;
    let origin = unix_ns() - cluster.now().0;
    compare_with_watched(&history, &watched, |arrival| {
        let follows_jump = cluster.clock_jumps.iter().any(|jump| (*jump..*jump + CLOCK_JUMP_GRACE).contains(&arrival));
        (!follows_jump).then_some(UnixTime((origin + arrival.0) / 1_000_000))
    })?;
    Ok(watched.changes)
}

/// Compares the archive's `history` with the changes that the watches received. `wall_clock_time` converts the arrival
/// time of a change, and returns `None` if the change's timestamp must not be checked.
fn compare_with_watched(
    history: &str,
    watched: &WatchedChanges,
    wall_clock_time: impl Fn(Time) -> Option<UnixTime>,
) -> Result<(), RunError> {
    let mut archived = BTreeMap::new();
    for line in history.lines() {
        let change = parse_json(line)?;
        let value = change["value"].as_str().map(|value| abridge(value.as_bytes()));
        let time = change["time"].as_str().unwrap_or_default().to_owned();
        archived.insert((change["revision"].as_u64(), change["key"].as_str().map(Vec::from)), (value, time));
    }
    for (Change { revision, key, value, .. }, arrival) in watched.changes.iter().zip(&watched.arrival_times) {
        let name = format!("the change of {} at revision {revision}", key.escape_ascii());
        let change = archived.get(&(Some(revision.0), Some(key.clone())));
        let (archived_value, time) = change.ok_or_else(|| violation(format!("the archive lacks {name}")))?;
        let is_equal = archived_value.as_ref() == value.as_ref().map(|value| &value.bytes);
        ensure(is_equal, format!("the archive has another value for {name}"))?;
        let Some(seen) = wall_clock_time(*arrival) else { continue };
        let [earliest, latest] = [-1, 1].map(|sign| seen.shifted(sign * TIME_ERROR_MAX_MILLIS).to_string());
        ensure((earliest..latest).contains(time), format!("the archive dates {name} {time}, not near {seen}"))?;
    }
    ensure(history.lines().count() == watched.changes.len(), "the archive has changes that no watch has received")
}

fn parse_json(text: &str) -> Result<Json, RunError> {
    serde_json::from_str(text).map_err(|error| violation(format!("`ios` has printed no JSON ({error}): {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_extra_altered_and_misdated_changes_are_found() {
        let deletion = Change { revision: Revision(2), key: "k".into(), value: None, previous: None };
        let watched = WatchedChanges { changes: vec![deletion], arrival_times: vec![Time::ZERO] };
        let verdict = |history: &str| {
            format!("{:?}", compare_with_watched(history, &watched, |_| Some(UnixTime(1_798_761_600_000))))
        };
        let good = r#"{"key":"k","revision":2,"time":"2027-01-01T00:00:01.000Z"}"#;
        assert_eq!(verdict(good), "Ok(())");
        assert!(verdict("").contains("lacks the change of k"));
        assert!(verdict(&[good, good].join("\n")).contains("no watch"));
        assert!(verdict(&good.replace('{', r#"{"value":"v","#)).contains("another value"));
        assert!(verdict(&good.replace(":01.", ":45.")).contains("dates"));
    }
}
