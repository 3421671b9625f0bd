//! Client operations: written by hand, or generated as a workload.

use super::{
    check,
    fields::{Percent, Value},
    parse::{Tokens, unknown_token},
    tokens::format_token,
};
use crate::{
    choice::{Chooser, Stream},
    store_model::random_key,
};
use bytes::Bytes;
use iosdb_checker::history;
use iosdb_core::{Nanos, Time, message::ReadMode};
use iosdb_store::{Keys, Watch};
use std::fmt;

/// `lock NAME [ttl=TIME]`, or `unlock NAME`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockAction {
    pub name: Vec<u8>,
    /// `None` for `unlock`.
    pub ttl: Option<Nanos>,
}

impl LockAction {
    const DEFAULT_TTL: Nanos = Nanos::secs(3);
    const TTL_MIN: Nanos = Nanos::millis(100);

    /// Parses a lock action. Returns `None` if the next token is neither `lock` nor `unlock`.
    pub(super) fn read(rest: &mut Tokens<'_>) -> Result<Option<Self>, String> {
        let is_lock = rest.take("lock");
        if !is_lock && !rest.take("unlock") {
            return Ok(None);
        }
        let name = rest.next_token("the name of a lock")?.bytes.clone();
        check::require(!name.is_empty(), || "a lock needs a name".into())?;
        check::require(name != b"lock" && !name.starts_with(b"lock/"), || {
            "a lock needs a name other than \"lock\", which the workload uses".into()
        })?;
        let ttl = match is_lock.then(|| rest.take_key_value()).flatten() {
            Some(("ttl", time)) => Nanos::read(time)?,
            Some((key, _)) => return Err(unknown_token("key", key, ["ttl"])),
            None => Self::DEFAULT_TTL,
        };
        check::time(ttl)?;
        check::require(ttl >= Self::TTL_MIN, || format!("ttl={ttl} is below {}", Self::TTL_MIN))?;
        Ok(Some(Self { name, ttl: is_lock.then_some(ttl) }))
    }
}

impl fmt::Display for LockAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.ttl.is_some() { "lock" } else { "unlock" }, format_token(&self.name))?;
        self.ttl.filter(|ttl| *ttl != Self::DEFAULT_TTL).map_or(Ok(()), |ttl| write!(f, " ttl={ttl}"))
    }
}

/// A request that the history records: a single command, or several that take effect atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The read mode; always [`ReadMode::Leader`] for writes.
    pub mode: ReadMode,
    /// The commands, in the order of their execution. There is at least one.
    pub commands: Vec<StoreCommand>,
}

/// A command of the store that the linearizability checker understands.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StoreCommand {
    Get(Vec<u8>),
    /// `put KEY VALUE`.
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    Exists(Vec<u8>),
    /// `count`: the number of keys.
    Count,
    /// One page of the keys that begin with `prefix`, starting at the key `from`.
    List {
        prefix: Vec<u8>,
        limit: u32,
        from: Vec<u8>,
        keys_only: bool,
    },
    /// Writes if the key does not exist.
    Absent(Vec<u8>, Vec<u8>),
    /// `cas KEY EXPECTED NEW`: writes if the current value equals the expected one.
    Cas(Vec<u8>, Vec<u8>, Vec<u8>),
}

impl Operation {
    /// An operation that only the leader is allowed to serve.
    pub fn served_by_leader(commands: Vec<StoreCommand>) -> Self {
        Self { mode: ReadMode::Leader, commands }
    }

    /// Whether two of the operation's commands can write the same key.
    fn writes_a_key_twice(&self) -> bool {
        let keys: Vec<_> = self.commands.iter().filter_map(StoreCommand::written_key).collect();
        (1..keys.len()).any(|position| keys[..position].contains(&keys[position]))
    }

    /// Whether the operation changes nothing, so that it can be sent as a read.
    pub fn is_read(&self) -> bool {
        self.commands.iter().all(|store_command| {
            matches!(
                store_command,
                StoreCommand::Get(_) | StoreCommand::Exists(_) | StoreCommand::Count | StoreCommand::List { .. }
            )
        })
    }
}

impl StoreCommand {
    /// The key that the command can write, if any.
    fn written_key(&self) -> Option<&[u8]> {
        match self {
            StoreCommand::Put(key, _)
            | StoreCommand::Delete(key)
            | StoreCommand::Absent(key, _)
            | StoreCommand::Cas(key, ..) => Some(key),
            StoreCommand::Get(_) | StoreCommand::Exists(_) | StoreCommand::Count | StoreCommand::List { .. } => None,
        }
    }

    /// Converts the command for the linearizability checker.
    pub(crate) fn to_history(&self) -> history::StoreCommand {
        let data = |bytes: &Vec<u8>| history::Data::from(bytes.as_slice());
        match self {
            StoreCommand::Get(key) => history::StoreCommand::Get { key: data(key) },
            StoreCommand::Put(key, value) => history::StoreCommand::Put { key: data(key), value: data(value) },
            StoreCommand::Delete(key) => history::StoreCommand::Delete { key: data(key) },
            StoreCommand::Exists(key) => history::StoreCommand::Exists { key: data(key) },
            StoreCommand::Count => history::StoreCommand::Count,
            StoreCommand::List { prefix, limit, from, keys_only } => history::StoreCommand::List {
                prefix: data(prefix),
                limit: *limit,
                from: data(from),
                keys_only: *keys_only,
            },
            StoreCommand::Absent(key, value) => {
                history::StoreCommand::Cas { key: data(key), expected: None, value: data(value) }
            }
            StoreCommand::Cas(key, expected, value) => {
                history::StoreCommand::Cas { key: data(key), expected: Some(data(expected)), value: data(value) }
            }
        }
    }
}

impl fmt::Display for StoreCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreCommand::Get(key) => write!(f, "get {}", format_token(key)),
            StoreCommand::Put(key, value) => write!(f, "put {} {}", format_token(key), format_token(value)),
            StoreCommand::Delete(key) => write!(f, "delete {}", format_token(key)),
            StoreCommand::Exists(key) => write!(f, "exists {}", format_token(key)),
            StoreCommand::Count => f.write_str("count"),
            StoreCommand::List { prefix, limit, from, keys_only } => {
                let option = if *keys_only { " --keys-only" } else { "" };
                write!(f, "ls {} --limit {limit}{option} (from {})", format_token(prefix), format_token(from))
            }
            StoreCommand::Absent(key, value) => {
                write!(f, "if version({0}) = 0 then put {0} {1} end", format_token(key), format_token(value))
            }
            StoreCommand::Cas(key, old, new) => {
                write!(f, "cas {} {} {}", format_token(key), format_token(old), format_token(new))
            }
        }
    }
}

/// A generated workload: operations spread evenly over the clients. Each share is a probability that applies to each
/// operation independently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Workload {
    /// The total number of operations. With a `rate`, zero means that they continue until the end of the run.
    pub ops: u32,
    /// If not zero, the clients together begin this many operations per second, without waiting for earlier ones.
    pub rate: u32,
    /// The number of keys.
    pub keys: u32,
    /// The share of reads.
    pub reads: Percent,
    /// The share of leader reads that go through the log.
    pub logged_reads: Percent,
    /// The share of participant reads among reads.
    pub participant: Percent,
    /// The share of stale reads among the reads that are not participant reads.
    pub stale: Percent,
    /// The share of deletions among writes.
    pub deletes: Percent,
    /// The share of compare-and-set among writes.
    pub cas: Percent,
    /// Among writes, the share of requests that have several commands.
    pub multi: Percent,
    /// The minimum size of a value in bytes. Values are unique, so the history shows which write a read has seen.
    pub value: u32,
    /// The pause of a client between two operations.
    pub think_time: (Nanos, Nanos),
    /// If not zero, clients work for this long, then start no operation for the duration `quiet`, and so on.
    pub burst: Nanos,
    /// The length of the quiet period after each burst.
    pub quiet: Nanos,
    /// The maximum number of concurrent operations of a client, up to 64.
    pub in_flight: u8,
    /// The number of watches that each client holds.
    pub watches: u8,
    /// The number of lockers: clients that compete for a lock, an election or a semaphore.
    pub lockers: u8,
    /// What the lockers compete for.
    pub lock_kind: LockRequestKind,
    /// Whether every third locker and observer uses a name that is nested in the name of the others. It has no effect
    /// on a lease or a contender.
    pub has_nested_lock: bool,
    /// The number of clients that observe the current holder, if there are lockers.
    pub observers: u8,
    /// Whether the clients that run recipes (lockers and observers) get faults of their own: clock errors, early
    /// timeouts, rejected values and compacted watches.
    pub recipe_client_faults: bool,
    /// If not zero, the first holder of the lock keeps it for the whole run, on a lease with this TTL.
    pub lease: Nanos,
    /// Whether lock holders attach their fencing tokens to their writes.
    pub tokens: bool,
    /// The number of clients that transfer money between accounts.
    pub bank_clients: u8,
    /// The number of clients that send random requests, chosen from all operations of the store.
    pub random_clients: u8,
    /// Whether the first client and the random clients undo changes and list locks.
    pub undo: bool,
    /// With `undo`: whether half of the undos are reverts with patterns, as `ios revert` makes them.
    pub revert: bool,
    /// If not zero, the first client writes an archive, and polls for changes at this interval. All other intervals of
    /// its archive writer are derived from this one. With `burst`, they have their default values.
    pub archive: Nanos,
    /// Whether the archive writer and its storage have faults of their own. The writer then also takes full backups
    /// often.
    pub archive_faults: bool,
    /// Whether the backup of a restored cluster has keys and leases, and comes from a cluster with an archive.
    pub backup_keys: bool,
    /// The number of random requests that the cluster had executed before that backup was taken.
    pub backup_requests: u32,
    /// Whether the seed also chooses arguments that are otherwise fixed: the keys of an undo, the intervals of an
    /// archive, the addresses in a configuration change, the TTLs, timeouts and client versions of etcd calls, and
    /// whether bit rot in a snapshot hits its header.
    pub varies_arguments: bool,
    /// The feature to which most random requests, or most random etcd calls, are devoted.
    pub focus: Focus,
    /// Whether random requests and random etcd calls raise and clear alarms.
    pub alarms: bool,
    /// Whether the first client turns authentication on, and changes the permissions of the others. If the cluster is
    /// restored, its backup already contains users.
    pub users: bool,
    /// Whether random requests and random etcd calls also write the keys of other clients, and etcd's locks join the
    /// queue of the lockers.
    pub shared_keys: bool,
    /// Whether, with `users`, the first client also sets limits, quotas of prefixes, and a short lifetime of tokens.
    pub user_limits: bool,
    /// The clients that speak etcd's protocol.
    pub etcd: EtcdWorkload,
    /// The live import from etcd.
    pub import: ImportWorkload,
}

/// A live import from a model of etcd, whose keys are as many as [`Workload::keys`]. Each field is a number of
/// incidents, which happen at random times within [`ImportWorkload::DURATION`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ImportWorkload {
    /// The transactions of etcd, and the grants and expiries of its leases. If there are none, no import runs.
    pub changes: u32,
    /// The writes of another client to the imported keys.
    pub other_writes: u32,
    /// The restarts of etcd without its data, from an older backup, or as another cluster.
    pub losses: u32,
    /// The kills of the import, the lost connections to etcd, and the harmless restarts of etcd.
    pub faults: u32,
    /// The compactions of either store.
    pub compactions: u32,
}

impl ImportWorkload {
    /// The name under which `iosdb-sim-etcd` registers this workload.
    pub const NAME: &str = "import";
    /// It does not depend on the length of the run, so that the shrinker can shorten a run without moving an incident.
    pub const DURATION: Nanos = Nanos::secs(3);

    pub fn is_enabled(&self) -> bool {
        self.changes > 0
    }
}

/// Clients that speak etcd's protocol, through the gateways of the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EtcdWorkload {
    /// The number of etcd clients. They have the lowest client ids, and send their operations as etcd calls.
    pub clients: u8,
    /// The total number of extra calls that the etcd clients make besides their operations. These calls have random
    /// options, and go to etcd's services `KV`, `Cluster` and `Maintenance`.
    pub calls: u32,
    /// The total number of requests on watch streams.
    pub watch_requests: u32,
    /// The total number of calls to the services for leases, locks and elections.
    pub lease_calls: u32,
    /// Whether a client whose `Lock` or `Campaign` has failed reconnects, and calls again with the same lease.
    pub retries_locks: bool,
    /// Whether a client also reconnects and retries after a failed keep-alive, revocation or release, and contends for
    /// the lock again once it has released it.
    pub retries_leases: bool,
    /// The total number of rarely used calls, such as those that manage users, and those of the services that Ios adds.
    pub rare_calls: u32,
    /// Whether some calls are compressed, or are JSON over HTTP/2, or come from a browser.
    pub varies_encodings: bool,
    /// Whether some calls use JSON over HTTP/1.1 instead of gRPC.
    pub uses_json: bool,
    /// Whether most membership changes of a `members` fault are sent by the first etcd client, as `Cluster` calls.
    pub changes_members: bool,
    /// If not zero, this many bytes is the limit on each of these: a stream's flow control window, a stream's unread
    /// replies, a watch's credit (its own flow control window), and the size of a fragment of a watch response.
    pub buffer_bytes: u32,
}

impl EtcdWorkload {
    /// The name under which `iosdb-sim-etcd` registers its workload.
    pub const NAME: &str = "etcd";

    /// The number of calls that may write keys without being recorded in the clients' history.
    pub fn unrecorded_calls(&self) -> u64 {
        if self.clients > 0 { [self.calls, self.lease_calls, self.rare_calls].map(u64::from).iter().sum() } else { 0 }
    }
}

/// A feature whose bugs need several of its requests in a row. An even mix of all requests seldom produces those.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Focus {
    None,
    /// Random clients grant leases with different TTLs, and refresh them together.
    Leases,
    /// Random clients set quotas near the current usage of a prefix, and write several keys at once.
    Quotas,
    /// etcd clients send transactions that delete ranges, and read between their writes.
    Transactions,
    /// etcd clients create watches in quick succession, from the current revision.
    NewWatches,
}

/// What lockers compete for: `lock`, `election`, `semaphore:PERMITS`, `lease` or `contender`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockRequestKind {
    /// A lock with a single holder.
    Lock,
    /// A lock whose holder also publishes values, like etcd's `Proclaim`.
    Election,
    /// A semaphore with this many permits.
    Semaphore(u8),
    /// Only a lease, which excludes nobody.
    Lease,
    /// A lock that the client acquires the way etcd's `Lock` call does, with a lease that is kept alive separately.
    Contender,
}

impl LockRequestKind {
    /// The number of clients that may hold a key of the lock, election or semaphore at once.
    pub fn permits(self) -> u8 {
        if let LockRequestKind::Semaphore(permits) = self { permits } else { 1 }
    }
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            ops: 0,
            rate: 0,
            keys: 4,
            reads: Percent(30),
            logged_reads: Percent(0),
            participant: Percent(0),
            stale: Percent(0),
            deletes: Percent(5),
            cas: Percent(10),
            multi: Percent(5),
            value: 8,
            think_time: (Nanos::millis(1), Nanos::millis(20)),
            in_flight: 1,
            watches: 0,
            lockers: 0,
            lock_kind: LockRequestKind::Lock,
            has_nested_lock: false,
            observers: 0,
            recipe_client_faults: false,
            lease: Nanos::ZERO,
            tokens: true,
            bank_clients: 0,
            random_clients: 0,
            undo: false,
            revert: false,
            archive: Nanos::ZERO,
            archive_faults: false,
            backup_keys: false,
            backup_requests: 0,
            varies_arguments: false,
            alarms: false,
            users: false,
            shared_keys: false,
            user_limits: false,
            focus: Focus::None,
            burst: Nanos::ZERO,
            quiet: Nanos::ZERO,
            etcd: EtcdWorkload::default(),
            import: ImportWorkload::default(),
        }
    }
}

impl Workload {
    /// [`Workload::logged_reads`] in generated scenarios, and in the liveness phase of every run.
    pub(crate) const LOGGED_READS_IN_TESTS: Percent = Percent(10);

    /// Whether clients begin any operation of the workload.
    pub fn has_operations(&self) -> bool {
        self.ops > 0 || self.is_open_loop()
    }

    /// Whether operations begin at a fixed rate, and not when earlier ones have ended.
    pub fn is_open_loop(&self) -> bool {
        self.rate > 0
    }

    /// Whether clients alternate between bursts and quiet periods.
    pub fn has_bursts(&self) -> bool {
        self.burst > Nanos::ZERO
    }

    /// The number of bursts in a run, and the length of each. A run without quiet periods is one burst.
    pub fn bursts(&self, run: Nanos) -> (u64, Nanos) {
        if self.has_bursts() { (run.0.div_ceil((self.burst + self.quiet).0), self.burst) } else { (1, run) }
    }

    /// The time at which a client's pause ends, if it begins at `now`. Quiet periods do not count towards the pause.
    pub fn end_of_pause(&self, now: Time, pause: Nanos) -> Time {
        if !self.has_bursts() {
            return now + pause;
        }
        let burst = self.burst.0;
        let period = (self.burst + self.quiet).0;
        let worked = now.0 / period * burst + (now.0 % period).min(burst) + pause.0;
        Time((worked / burst).saturating_mul(period)) + Nanos(worked % burst)
    }

    /// The number of operations that belong to `client`.
    pub fn operation_count(&self, client: u8, clients: u8) -> u32 {
        let clients = u32::from(clients);
        let client = u32::from(client);
        let total = if self.ops == 0 && self.is_open_loop() { check::OPERATIONS_MAX } else { self.ops };
        if client >= clients { 0 } else { total / clients + u32::from(client < total % clients) }
    }

    /// The `number`-th generated operation of a client, counted from 1.
    pub fn operation(&self, chooser: Chooser, client: u8, number: u32) -> Operation {
        let choice_key = |decision: u64| [u64::from(client), u64::from(number), decision];
        let roll = |decision| chooser.between(0, 99, Stream::Operation, &choice_key(decision));
        let store_command =
            |position: u64, is_read: bool| self.store_command(chooser, client, number, position, is_read);
        if roll(0) < u64::from(self.reads.0) {
            let mode = match () {
                () if roll(3) < u64::from(self.participant.0) => ReadMode::Participant,
                () if roll(4) < u64::from(self.stale.0) => ReadMode::Stale,
                () => ReadMode::Leader,
            };
            return Operation { mode, commands: vec![store_command(0, true)] };
        }
        if roll(1) >= u64::from(self.multi.0) {
            return Operation::served_by_leader(vec![store_command(0, false)]);
        }
        let count = chooser.between(2, 4, Stream::Operation, &choice_key(2));
        let mut operation = Operation::served_by_leader(Vec::new());
        for position in 0..count {
            operation.commands.push(store_command(position, roll(10 + position) < 40));
            if operation.writes_a_key_twice() {
                let key =
                    operation.commands.pop().as_ref().and_then(StoreCommand::written_key).unwrap_or_default().to_vec();
                operation.commands.push(StoreCommand::Get(key));
            }
        }
        operation
    }

    /// The request of a client's `number`-th watch.
    pub fn watch(&self, chooser: Chooser, client: u8, number: u8) -> Bytes {
        let sample = |high, decision| {
            chooser.between(0, high, Stream::Watch, &[u64::from(client), u64::from(number), decision, 0, 0])
        };
        let has_random_keys = self.random_clients > 0 && sample(2, 6) > 0;
        let generate_key = |decision| match has_random_keys {
            true => random_key(sample(u32::MAX.into(), decision)).to_vec(),
            false => format!("k{}", sample(u64::from(self.keys.max(1)) - 1, decision)).into_bytes(),
        };
        let first = generate_key(0);
        let end = generate_key(1);
        let keys = match sample(3, 2) {
            0 => Keys::ALL,
            1 => Keys::From(&first),
            2 if first < end => Keys::Between(&first, &end),
            _ => Keys::One(&first),
        };
        let previous = sample(1, 3) == 0;
        let no_puts = sample(9, 4) == 0;
        let no_deletes = sample(9, 5) == 0;
        Watch { keys, previous, no_puts, no_deletes, stale: has_random_keys && sample(4, 7) == 0 }.to_bytes()
    }

    /// The time before a client's `number`-th generated operation. It counts from the end of an earlier operation, or
    /// in an open loop from the beginning of the previous one.
    pub fn pause(&self, chooser: Chooser, client: u8, clients: u8, number: u32) -> Nanos {
        let key = [u64::from(client), u64::from(number)];
        match Nanos::secs(clients.into()).0.checked_div(self.rate.into()) {
            Some(mean) => chooser.exponential(Nanos(mean), Stream::ThinkTime, &key),
            None => chooser.duration(self.think_time, Stream::ThinkTime, &key),
        }
    }

    fn store_command(&self, chooser: Chooser, client: u8, number: u32, position: u64, is_read: bool) -> StoreCommand {
        let sample = |low, high, decision: u64| {
            chooser.between(low, high, Stream::Operation, &[u64::from(client), u64::from(number), position, decision])
        };
        let key = format!("k{}", sample(0, u64::from(self.keys.max(1)) - 1, 0)).into_bytes();
        if is_read {
            return match sample(0, 19, 1) {
                0 | 1 => StoreCommand::Count,
                2 | 3 => StoreCommand::Exists(key),
                // A `list` operation involves all keys, which makes histories expensive to check. So most runs have
                // none.
                4 if chooser.chance(250_000, Stream::Operation, &[u64::MAX]) => {
                    let prefix = if sample(0, 1, 5) == 0 { b"k".to_vec() } else { b"k1".to_vec() };
                    StoreCommand::List {
                        prefix,
                        limit: sample(0, 5, 6) as u32,
                        from: key,
                        keys_only: sample(0, 1, 7) == 0,
                    }
                }
                _ => StoreCommand::Get(key),
            };
        }
        let roll = sample(0, 99, 2);
        let deletes = u64::from(self.deletes.0);
        let cas = u64::from(self.cas.0);
        let value = self.padded(format!("{client}.{number}.{position}"));
        if roll < deletes {
            StoreCommand::Delete(key)
        } else if roll < deletes + cas && sample(0, 7, 5) == 0 {
            StoreCommand::Absent(key, value)
        } else if roll < deletes + cas {
            StoreCommand::Cas(key, self.guess_expected_value(chooser, client, number, position), value)
        } else {
            StoreCommand::Put(key, value)
        }
    }

    /// Guesses the expected value for a compare-and-set: a value that some client might have written recently. If the
    /// expected value never matched, compare-and-set would test nothing.
    fn guess_expected_value(&self, chooser: Chooser, client: u8, number: u32, position: u64) -> Vec<u8> {
        let sample = |high, decision: u64| {
            chooser.between(0, high, Stream::Operation, &[u64::from(client), u64::from(number), position, decision])
        };
        let writer = sample(u64::from(client) + 1, 3);
        let operations_ago = 1 + sample(3, 4);
        self.padded(format!("{writer}.{}.0", u64::from(number).saturating_sub(operations_ago).max(1)))
    }

    fn padded(&self, text: String) -> Vec<u8> {
        let mut value = text.into_bytes();
        value.resize(value.len().max(self.value as usize), b'.');
        value
    }
}
