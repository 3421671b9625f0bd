//! The restore drill. A new cluster is restored from a backup that was taken during the simulated run. A client of that
//! cluster writes, takes a second backup, and writes more. The second backup is restored twice, and each time the
//! client of the previous cluster tries to use the restored one. The drill checks these guarantees of
//! `docs/operations/backup.md`:
//!
//! - A backup contains no old value of an overwritten key, either in the history or in a cached reply.
//! - Members with different states do not form a cluster. No member serves a read before the cluster has started.
//! - Every key has its old value, revisions and version. Keys of expired or dropped leases are gone.
//! - Each lease has a new id, its old keys, and its full time to live. Leases still expire, and no alarm remains.
//! - Users, passwords, roles and the owners of leases match the backup.
//! - Revisions, lease ids and session ids are higher than any that earlier clusters have issued, including those issued
//!   after the backup was taken.
//! - The old session has expired, old leases cannot be refreshed, and old revisions are compacted.

use super::{Drill, POLL_INTERVAL, configuration_of, draw_options, encode};
use crate::{
    oracles::backup::{Backup, Contents, filter_backup, first_outcome, lease_times, query},
    subject::{AnyService, Random},
    world::users::certified,
};
use iosdb_core::{
    ClusterId, Index, LeaseId, NodeId, QuorumSpec, Revision, Sequence, SessionId, Span, Time,
    audit::{self, AuditResult, Inconsistency},
    backup::{Restoration, RestoredLeases},
    message::{Alarm, AlarmKind, Body, ClientRequest, ClientResponse, ReadMode, Refusal},
    rights::Action,
    service::{ApplyContext, Machine, Rights, Service, StampFilter, Watchable},
};
use iosdb_store::{ExecutionError, Keys, Metadata, Operation, OperationReply, Range, Reply, Store, TTL_MIN, Watch};

/// The time of the first restore, in microseconds since 1970: later than any clock of the run.
const FIRST_RESTORE_MICROS: u64 = 1_900_000_000_000_000;
const MICROS_BETWEEN_RESTORES: u64 = 60_000_000;
/// Two wrong times for a restore: an implausible one, and a plausible one that is earlier than the first restore.
const WRONG_CLOCK_MICROS: [u64; 2] = [0, FIRST_RESTORE_MICROS - MICROS_BETWEEN_RESTORES];
const LONG_TTL: Span = Span::secs(3600);

/// What the client knows of earlier clusters.
#[derive(Default)]
struct OldClient {
    clusters: Vec<ClusterId>,
    session: Option<(SessionId, Sequence)>,
    revision: Revision,
    /// The highest number that those clusters have issued as a revision, a lease id or a session id.
    highest_number: u64,
}

/// One pair of flags per lease, in order. The flags say which of the two users in `TENANTS` may use that lease.
fn lease_users(store: &Store) -> Vec<[bool; 2]> {
    // Only the verdict on an empty lease shows its owner.
    // Low limits may refuse a deletion of all keys at once.
    let (keys, mut store) = (Vec::from_iter(store.iter().map(|pair| pair.key.to_vec())), store.clone());
    let at = ApplyContext { index: Index::ZERO, position: 0, log_time: Time::ZERO, caller: Default::default() };
    keys.iter().for_each(|key| store.apply(&at, &encode(&[Operation::delete(key)]), &mut Vec::new()));
    let may_use = |lease, client| {
        let request = encode(&[Operation::Revoke { lease }]);
        store.authorize(certified(client).borrowed(), Action::Request(&request)).is_ok()
    };
    store.leases().map(|lease| [1, 2].map(|client| may_use(lease, client))).collect()
}

fn run(mut backup: Backup, random: &mut Random) -> AuditResult {
    let revision = backup.state.revision();
    let mut old_client = OldClient { revision, highest_number: revision.0, ..OldClient::default() };
    for generation in 0..3 {
        // Only the time of day keeps two restores of one backup from issuing the same revisions and ids. With a wrong
        // clock that guarantee is lost, so the drill makes no further restore afterwards.
        let is_clock_wrong = generation == 1 && random.below(3) == 0 || revision.0 >= FIRST_RESTORE_MICROS;
        let micros = if is_clock_wrong {
            *random.pick(&WRONG_CLOCK_MICROS)
        } else {
            FIRST_RESTORE_MICROS + generation * MICROS_BETWEEN_RESTORES
        };
        let leases = *random.pick(&[RestoredLeases::Keep, RestoredLeases::Keep, RestoredLeases::Drop]);
        let mut drill = restore(&backup, leases, micros, random)?;
        let mut contents = check_contents(&mut drill, &backup.contents, leases, &old_client)?;
        if let (RestoredLeases::Keep, Some(old)) = (leases, backup.state.service().store()) {
            audit::compare("users of the restored leases", lease_users(store_of(&mut drill)?), lease_users(old))?;
        }
        check_old_client(&mut drill, &backup.contents, &old_client)?;
        for lease in std::mem::take(&mut contents.leases).into_keys() {
            drill.write(&[Operation::Revoke { lease }])?;
        }
        contents.remove_keys_of_missing_leases();
        if generation == 0 {
            backup = write_and_back_up(&mut drill, &mut contents)?;
        }
        write_after_backup(&mut drill, &mut contents, &mut old_client)?;
        if is_clock_wrong {
            break;
        }
    }
    Ok(())
}

/// Restores a cluster of one to three members, and waits until it has started.
fn restore(backup: &Backup, leases: RestoredLeases, micros: u64, random: &mut Random) -> Result<Drill, Inconsistency> {
    let configuration = configuration_of(1 + random.below(3) as u8, QuorumSpec::Majority);
    let mut drill = Drill::new(configuration.clone(), draw_options(random));
    drill.unix_ns = micros * 1000;
    let members = drill.cluster.ids();
    let mut restore_member = |drill: &mut Drill, id: NodeId, leases| {
        let restoration = Restoration::new(id, &configuration, backup.state.clone(), leases, random.below(u64::MAX));
        let restoration = restoration.ok_or_else(|| Inconsistency("a backup is refused".into()))?;
        // The stamp filter, which decides whether a batch advances log time, must not remember a view of the old
        // cluster. Such a bug would rarely show: log time would stop only if the first view of the new cluster equalled
        // the remembered view. So the drill checks the filter directly.
        audit::compare("stamp filter of a restored state", restoration.state().stamp_filter(), StampFilter::ZERO)?;
        drill.cluster.stop(id);
        drill.cluster.replace_disk(id, restoration);
        Ok::<(), Inconsistency>(())
    };
    if members.len() == 2 && !backup.contents.leases.is_empty() {
        restore_member(&mut drill, NodeId(0), RestoredLeases::Keep)?;
        restore_member(&mut drill, NodeId(1), RestoredLeases::Drop)?;
        drill.start_all()?;
        drill.run_for_timeouts(3);
        let is_refused = drill.cluster.nodes().all(|node| node.status().cluster.is_none());
        audit::require(is_refused, "members with different states form a cluster")?;
    }
    members.iter().try_for_each(|id| restore_member(&mut drill, id, leases))?;
    drill.start_all()?;
    if drill.cluster.node(NodeId(0)).is_some_and(|node| node.origin().is_waiting()) {
        let read = Body::Read { mode: ReadMode::Stale, payload: encode(&[Operation::get(b"key")]) };
        let response = drill.cluster.request(NodeId(0), ClientRequest::new(1, read));
        let is_refused = refusal(response) == Some(Refusal::NotReady);
        audit::require(is_refused, "a restored cluster serves a read before it has started")?;
    }
    let revision = drill.leader()?.status().revision;
    if random.below(2) == 0 {
        // A restart at a later time of day must not change the revision at which the cluster has started.
        members.iter().for_each(|id| drill.cluster.stop(id));
        drill.unix_ns += 1_000_000_000;
        drill.start_all()?;
        audit::compare("revision after a restart", drill.leader()?.status().revision, revision)?;
    }
    Ok(drill)
}

fn refusal(response: Option<ClientResponse>) -> Option<Refusal> {
    let Some(ClientResponse::Refused { refusal, .. }) = response else { return None };
    Some(refusal)
}

fn store_of(drill: &mut Drill) -> Result<&Store, Inconsistency> {
    Ok(drill.leader()?.service().store().expect("the members of this drill run the store"))
}

/// Checks the keys and leases of a cluster that has just started, and returns them.
fn check_contents(
    drill: &mut Drill,
    old: &Contents,
    leases: RestoredLeases,
    old_client: &OldClient,
) -> Result<Contents, Inconsistency> {
    let store = store_of(drill)?;
    let (found, mut expected) = (Contents::of(store), old.clone());
    if leases == RestoredLeases::Drop {
        expected.leases.clear();
        expected.remove_keys_of_missing_leases();
    }
    audit::compare("restored keys", store.len(), expected.entries.len())?;
    audit::require(found == expected.with_lease_ids_of(&found), "the restored contents differ from the backup")?;
    audit::require(store.revision().0 > old_client.highest_number, "a restored cluster repeats a revision")?;
    for (lease, ttl) in &found.leases {
        audit::require(
            lease.0 > old_client.highest_number && !old.leases.contains_key(lease),
            "a lease has an old id",
        )?;
        // Log time passes only between an election and the next poll, and there are at most two elections.
        let has_full_ttl = lease_times(store, *lease).is_some_and(|(_, left)| left + POLL_INTERVAL.times(2) >= *ttl);
        audit::require(has_full_ttl, "a restored lease lacks its full time to live")?;
    }
    Ok(found)
}

/// Checks that the client of the previous cluster can no longer use its session, its leases or its last revision.
fn check_old_client(drill: &mut Drill, old: &Contents, old_client: &OldClient) -> AuditResult {
    let cluster = drill.leader()?.status().cluster;
    audit::require(cluster.is_some_and(|id| !old_client.clusters.contains(&id)), "a restored cluster has an old id")?;
    let store = store_of(drill)?;
    audit::require(old.leases.keys().all(|lease| lease_times(store, *lease).is_none()), "an old lease id is valid")?;
    let read = query(store, Operation::Range(Range { at: old_client.revision, ..Range::new(Keys::ALL) }));
    let is_compacted = matches!(Reply::decode(&read), Ok(Reply::Refused(ExecutionError::Compacted(_))));
    audit::require(is_compacted, "an old revision can be read")?;
    let watch =
        Body::Watch { from: old_client.revision.next(), credit: 1000, payload: Watch::new(Keys::ALL).to_bytes() };
    let is_compacted = matches!(refusal(drill.request(watch).ok()), Some(Refusal::Compacted { .. }));
    audit::require(is_compacted, "a watch continues from an old revision")?;
    // Open the new session first, so that a reused session id is detected.
    drill.write(&[Operation::get(b"key")])?;
    let is_new = drill.session.is_some_and(|(session, _)| session.index.0 > old_client.highest_number);
    audit::require(is_new, "a restored cluster repeats a session id")?;
    let Some((session, _)) = old_client.session else { return Ok(()) };
    audit::compare(
        "answer to an old session",
        refusal(drill.request(Body::KeepAlive { session }).ok()),
        Some(Refusal::Expired),
    )
}

fn put(drill: &mut Drill, contents: &mut Contents, key: &[u8], value: &[u8], lease: LeaseId) -> AuditResult {
    let (revision, _) = drill.write(&[Operation::put_with_lease(key, value, lease)])?;
    let (created, version) = contents.entries.get(key).map_or((revision, 0), |(_, it)| (it.created, it.version));
    let metadata = Metadata { created, modified: revision, version: version + 1, lease };
    contents.entries.insert(key.to_vec(), (value.to_vec(), metadata));
    Ok(())
}

fn grant(drill: &mut Drill, contents: &mut Contents, ttl: Span) -> Result<LeaseId, Inconsistency> {
    let (_, reply) = drill.write(&[Operation::Grant { lease: LeaseId::NONE, ttl }])?;
    let Some(OperationReply::Granted { lease, .. }) = first_outcome(&reply) else {
        return Err(Inconsistency("a lease is refused".into()));
    };
    contents.leases.insert(lease, ttl);
    Ok(lease)
}

/// Writes keys, leases, history and an alarm, and takes a backup.
fn write_and_back_up(drill: &mut Drill, contents: &mut Contents) -> Result<Backup, Inconsistency> {
    let (first, second) = (grant(drill, contents, LONG_TTL)?, grant(drill, contents, LONG_TTL.times(2))?);
    grant(drill, contents, LONG_TTL.times(3))?;
    for (key, lease) in [(&b"lock/a"[..], second), (b"lock/b", first), (b"lock/c", second)] {
        put(drill, contents, key, b"holder", lease)?;
    }
    put(drill, contents, b"drill", b"overwritten", LeaseId::NONE)?;
    put(drill, contents, b"drill", b"value", LeaseId::NONE)?;
    // Let part of the leases' TTL elapse.
    drill.run_for_timeouts(1);
    let alarm = Alarm { member: 0, kind: AlarmKind::NoSpace };
    drill.write(&[Operation::Alarm { alarm, is_active: true }])?;

    let (blocks, index) = drill.copy_snapshot()?;
    drill.write(&[Operation::Alarm { alarm, is_active: false }])?;
    let blank = Machine::new(AnyService::default(), drill.cluster.configuration.session_ttl());
    let state = filter_backup(blocks.iter().map(|block| &block[..]), index, blank)?;
    let backup = Backup { state, contents: contents.clone() };
    backup.check().map(|()| backup)
}

/// Issues more revisions and a lease id, which no later cluster may repeat. Checks that overwritten entries can still
/// be read at their old revision.
fn write_after_backup(drill: &mut Drill, contents: &mut Contents, old_client: &mut OldClient) -> AuditResult {
    let (revision, before) = (store_of(drill)?.revision(), contents.entries.clone());
    let lease = grant(drill, contents, TTL_MIN)?;
    audit::require(lease.0 > old_client.highest_number, "a restored cluster repeats a lease id")?;
    drill.run_for_timeouts(1);
    audit::require(lease_times(store_of(drill)?, lease).is_none(), "a lease of a restored cluster does not expire")?;
    contents.leases.remove(&lease);
    for key in [&b"new"[..]].into_iter().chain(before.keys().take(4).map(Vec::as_slice)) {
        // The key may lie under a prefix whose quota permits no growth.
        let value = vec![b'+'; before.get(key).map_or(16, |(value, _)| value.len())];
        put(drill, contents, key, &value, LeaseId::NONE)?;
    }
    let store = store_of(drill)?;
    audit::require(Contents::of(store) == *contents, "a restored cluster executes writes wrongly")?;
    for (key, (value, metadata)) in &before {
        let reply = query(store, Operation::Range(Range { at: revision, ..Range::new(Keys::One(key)) }));
        let Some(OperationReply::Found(found)) = first_outcome(&reply) else {
            return Err(Inconsistency("a revision of the restored cluster cannot be read".into()));
        };
        let is_right = found.first().is_some_and(|pair| (pair.value, pair.metadata) == (value, *metadata));
        audit::require(is_right, "the history of a restored cluster is wrong")?;
    }
    let status = drill.leader()?.status();
    old_client.clusters.extend(status.cluster);
    (old_client.session, old_client.revision) = (drill.session, status.revision);
    old_client.highest_number =
        status.revision.0.max(lease.0).max(drill.session.map_or(0, |(session, _)| session.index.0));
    drill.audit()
}

/// The low limit refuses a deletion of all keys at once.
#[test]
fn a_backup_with_users_and_leases_is_restored() {
    for seed in 0..6 {
        let lines = "cluster request_keys=2\nworkload random_clients=4 users=on\nat 1s inspect leader\nliveness off";
        let mut world = crate::world::World::default();
        assert_eq!(world.run(&format!("seed {seed}\n{lines}").parse().unwrap()).violation, None);
        let backup = world.oracles.backups.latest.take().expect("an inspection takes a backup");
        assert_eq!(run(backup, &mut Random::new(world.choose, 0, 0)), Ok(()), "seed {seed}");
    }
}
