//! What happens around an import: the source changes and fails, and another client writes to the cluster.
//!
//! The time and the content of an incident depend only on the seed, its kind and its number. So if the shrinker lowers
//! the count of one kind, the other incidents stay as they are.

use super::{
    Driver, IMPORTER, KEY_PREFIX, OTHER_CLIENT, State,
    oracle::Loss,
    source::{Source, Write},
};
use bytes::Bytes;
use iosdb_core::{Nanos, Time};
use iosdb_sim::{
    Random,
    internals::{
        scenario::ImportWorkload,
        world::{Phase, World, workload::Step},
    },
};
use iosdb_store::{Operation, encode_list};
use std::collections::BTreeSet;

/// The first key of the random decisions for the first kind of incident. It is no client's id.
const RANDOM_KEY: u8 = u8::MAX - 16;

/// The shortest TTL that etcd has, so that a lease can expire in the cluster while the import is stalled.
const LEASE_TTL_SECONDS: i64 = 1;

pub struct Surroundings {
    pub is_source_up: bool,
    /// Whether the operator has stopped the clients of the source. Its leases may still expire.
    pub are_clients_stopped: bool,
    /// The source is down until this time.
    restarts_at: Time,
    backup: Option<Source>,
    /// The last number that was used for a value or a lease.
    last_number: i64,
}

impl Default for Surroundings {
    fn default() -> Self {
        Self { is_source_up: true, are_clients_stopped: false, restarts_at: Time::ZERO, backup: None, last_number: 0 }
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    SourceChange,
    OtherWrite,
    Loss,
    Fault,
    Compaction,
    SourceStarts,
    /// A client of the source writes the key that the other client has just changed in the cluster.
    CompetingWrite,
    /// A client of the source writes during the cutover.
    LateWrite,
}

#[derive(Debug)]
struct Incident {
    kind: Kind,
    number: u32,
}

impl Incident {
    /// Returns the time of the incident, and the source of its other decisions.
    fn sample(&self, world: &World) -> (Time, Random) {
        let mut random = Random::new(world.choose, RANDOM_KEY + self.kind as u8, self.number);
        let time = match self.kind {
            // The source has some keys before the import begins.
            Kind::SourceChange if self.number < 4 => Time::ZERO,
            _ => Time(random.below(ImportWorkload::DURATION.0)),
        };
        (time, random)
    }
}

impl Step for Incident {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (111, self.kind as u64, self.number.into())
    }

    fn run(self: Box<Self>, world: &mut World) {
        if world.phase != Phase::Safety {
            return;
        }
        let (_, mut random) = self.sample(world);
        let mut driver = Driver { world };
        match self.kind {
            Kind::SourceChange => driver.change_source(&mut random),
            Kind::OtherWrite => driver.write_as_other_client(&mut random, self.number),
            Kind::Loss => driver.lose_data(&mut random),
            Kind::Fault => driver.inject_fault(&mut random),
            Kind::Compaction => driver.compact(&mut random),
            Kind::CompetingWrite => {
                let (_, mut random) = Incident { kind: Kind::OtherWrite, number: self.number }.sample(driver.world);
                let key = driver.sample_key(&mut random);
                driver.put_in_source(key, 1);
            }
            Kind::LateWrite => {
                let key = driver.sample_key(&mut random);
                driver.put_in_source(key, 1);
            }
            Kind::SourceStarts => {
                let now = driver.world.now();
                let surroundings = &mut driver.state().surroundings;
                surroundings.is_source_up = now >= surroundings.restarts_at;
            }
        }
    }
}

impl Driver<'_> {
    pub(super) fn plan_incidents(&mut self) {
        let ImportWorkload { changes, other_writes, losses, faults, compactions } = self.world.scenario.workload.import;
        for (kind, count) in [
            (Kind::SourceChange, changes),
            (Kind::OtherWrite, other_writes),
            (Kind::Loss, losses),
            (Kind::Fault, faults),
            (Kind::Compaction, compactions),
        ] {
            for number in 0..count {
                let incident = Incident { kind, number };
                let (time, _) = incident.sample(self.world);
                self.world.schedule_step(time, incident);
            }
        }
    }

    fn trace_source(&mut self, text: impl FnOnce() -> String) {
        self.world.trace_client_action(IMPORTER, "etcd", text);
    }

    fn sample_key(&self, random: &mut Random) -> Bytes {
        format!("{KEY_PREFIX}{}", random.below(self.world.scenario.workload.keys.into())).into()
    }

    fn next_number(&mut self) -> i64 {
        self.state().surroundings.last_number += 1;
        self.state().surroundings.last_number
    }

    /// Changes the source. Other members of etcd may do so even while the import cannot connect to its member.
    fn change_source(&mut self, random: &mut Random) {
        let first_change = self.state().source.changes().len();
        let leases: Vec<i64> = self.state().source.leases.keys().copied().collect();
        match random.below(16) {
            0 if !leases.is_empty() => self.state().source.end_lease(*random.pick(&leases)),
            _ if self.state().surroundings.are_clients_stopped => return,
            1 => {
                let lease = self.next_number();
                self.state().source.grant(lease, LEASE_TTL_SECONDS);
            }
            _ => {
                let count = *random.pick(&[1, 1, 1, 2, 4]);
                let keys: BTreeSet<Bytes> = (0..count).map(|_| self.sample_key(random)).collect();
                let writes = keys.into_iter().map(|key| self.sample_write(random, key, &leases)).collect();
                self.state().source.write(writes);
            }
        }
        let now = self.world.now();
        let State { source, surroundings, check, .. } = self.state();
        check.on_source_changes(now, source, first_change);
        if random.one_in(8) {
            surroundings.backup = Some(source.clone());
        }
        if self.world.is_traced() {
            let changes = self.state().source.changes()[first_change..].to_vec();
            for change in changes {
                let key = change.key.escape_ascii();
                let value = change.value.escape_ascii();
                let action =
                    if change.value.is_empty() { format!("delete {key}") } else { format!("put {key} {value}") };
                self.trace_source(|| {
                    format!("has an etcd that executes `{action}` at revision {}", change.mod_revision)
                });
            }
        }
        self.wake_importer();
    }

    fn sample_write(&mut self, random: &mut Random, key: Bytes, leases: &[i64]) -> Write {
        if random.one_in(4) {
            return Write::deletion(key);
        }
        let lease = if !leases.is_empty() && random.one_in(3) { *random.pick(leases) } else { 0 };
        Write { key, value: format!("v{}", self.next_number()).into(), lease }
    }

    fn write_as_other_client(&mut self, random: &mut Random, number: u32) {
        let key = self.sample_key(random);
        let value = format!("other{number}");
        self.send_as_other_client(match random.below(4) {
            0 => Operation::delete(&key),
            // A key that the source never has.
            1 => Operation::put(b"imported/new", value.as_bytes()),
            _ => Operation::put(&key, value.as_bytes()),
        });
        if random.one_in(4) {
            self.compact_cluster();
        }
        if random.one_in(2) {
            let due_at = self.world.now() + Nanos::millis(random.below(30));
            self.world.schedule_step(due_at, Incident { kind: Kind::CompetingWrite, number });
        }
    }

    /// Stops the clients of the source. The operator sometimes overlooks all of them, or one that writes once more.
    pub(super) fn stop_source_clients(&mut self, run_number: u32) {
        let mut random = Random::new(self.world.choose, RANDOM_KEY - 1, run_number);
        self.state().surroundings.are_clients_stopped = !random.one_in(4);
        if random.one_in(3) {
            let due_at = self.world.now() + Nanos::millis(random.below(300));
            self.world.schedule_step(due_at, Incident { kind: Kind::LateWrite, number: run_number });
        }
    }

    fn send_as_other_client(&mut self, operation: Operation<'_>) {
        let client = &self.world.clients[usize::from(OTHER_CLIENT)];
        if !client.paused && client.close_deadline.is_none() {
            let id = self.next_operation_id();
            self.submit(OTHER_CLIENT, id, encode_list(&[operation]).into());
        }
    }

    fn compact(&mut self, random: &mut Random) {
        if random.one_in(3) {
            return self.compact_cluster();
        }
        let State { source, check, .. } = self.state();
        source.compact(source.revision - *random.pick(&[0, 0, 3]));
        check.on_source_compacted();
        let revision = source.compacted;
        self.trace_source(|| format!("has an etcd that compacts revision {revision}"));
    }

    fn compact_cluster(&mut self) {
        let revision = self.world.oracles.model.model.state().revision;
        self.send_as_other_client(Operation::Compact { revision });
    }

    fn inject_fault(&mut self, random: &mut Random) {
        match random.below(3) {
            0 => self.world.crash_client(IMPORTER),
            1 => self.stop_source(random),
            _ => {
                self.trace_source(|| "loses its connection to etcd".into());
                self.break_connection();
            }
        }
    }

    fn stop_source(&mut self, random: &mut Random) {
        let restarts_at = self.world.now() + Nanos::millis(*random.pick(&[0, 30, 300]));
        let surroundings = &mut self.state().surroundings;
        surroundings.is_source_up = false;
        surroundings.restarts_at = surroundings.restarts_at.max(restarts_at);
        self.world.schedule_step(restarts_at, Incident { kind: Kind::SourceStarts, number: 0 });
        self.trace_source(|| format!("cannot reach etcd until {restarts_at}"));
        self.break_connection();
    }

    /// Restarts the source without some or all of its data. Its clients often take it past its old revision before the
    /// import can connect again.
    fn lose_data(&mut self, random: &mut Random) {
        self.stop_source(random);
        let now = self.world.now();
        let State { source, surroundings, check, .. } = self.state();
        let old_revision = source.revision;
        let (loss, new_source) = match (random.below(6), &surroundings.backup) {
            (0, _) => (Loss::Replaced, Source::new(source.cluster + 1)),
            (3.., Some(backup)) => (Loss::Restored, backup.restored()),
            _ => (Loss::Emptied, Source::new(source.cluster)),
        };
        *source = new_source;
        if loss != Loss::Restored {
            surroundings.backup = None;
        }
        check.on_source_loss(now, source, loss);
        let revision = source.revision;
        self.trace_source(|| format!("has an etcd that restarts at revision {revision}: {loss:?}"));
        if random.one_in(2) {
            // This is enough to pass the old Raft index too.
            let key = self.sample_key(random);
            self.put_in_source(key, 2 * old_revision + 4);
            if random.one_in(3) {
                self.compact(random);
            }
        }
    }

    /// Writes one key `count` times, even if the operator believes that all clients are stopped.
    fn put_in_source(&mut self, key: Bytes, count: i64) {
        let first_change = self.state().source.changes().len();
        for _ in 0..count {
            let value = format!("v{}", self.next_number()).into();
            self.state().source.write(vec![Write { key: key.clone(), value, lease: 0 }]);
        }
        let now = self.world.now();
        let State { source, check, .. } = self.state();
        check.on_source_changes(now, source, first_change);
        let revision = source.revision;
        self.trace_source(|| format!("has an etcd that writes {} up to revision {revision}", key.escape_ascii()));
        self.wake_importer();
    }
}
