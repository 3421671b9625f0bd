//! Directives (lines of a scenario file) of the form `name key=value ...`. Each directive sets the fields of a struct
//! that implements [`Record`]. One table per struct maps the keys to the fields. The table is used to parse and print
//! the directive, and to suggest a correction for a misspelled key.

use super::{Cluster, Disk, Focus, Links, LockRequestKind, Measure, Processor, Reach, Roles, Workload, parse::node};
use crate::scenario::faults::Writes;
use iosdb_core::{Delegate, Lease, Nanos, Participant, QuorumSpec, Seal};

/// The value of a `key=value` pair.
pub trait Value: PartialEq + Sized {
    /// Parses the value. The error says which values are valid.
    fn read(text: &str) -> Result<Self, String>;
    /// Formats the value so that [`Value::read`] accepts it.
    fn write(&self) -> String;
}

/// A number from 0 to 100.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Percent(pub u8);

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Value for $number {
            fn read(text: &str) -> Result<Self, String> {
                text.parse().map_err(|_| format!("\"{text}\" is not a whole number from 0 to {}", <$number>::MAX))
            }
            fn write(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

numbers!(u8, u32, u64, usize);

impl Value for Percent {
    fn read(text: &str) -> Result<Self, String> {
        let number = text.strip_suffix('%').and_then(|number| number.parse().ok());
        number.filter(|n| *n <= 100).map(Percent).ok_or_else(|| format!("\"{text}\" is not a percentage such as 30%"))
    }
    fn write(&self) -> String {
        format!("{}%", self.0)
    }
}

impl Value for Nanos {
    fn read(text: &str) -> Result<Self, String> {
        let as_in_configuration = iosdb_core::units::duration(text).ok().filter(|_| text != "0");
        text.parse().or_else(|error| as_in_configuration.ok_or_else(|| format!("\"{text}\": {error}")))
    }
    fn write(&self) -> String {
        self.to_string()
    }
}

/// An inclusive range; a single value is read as both the minimum and the maximum.
impl Value for (Nanos, Nanos) {
    fn read(text: &str) -> Result<Self, String> {
        let (low, high) = text.split_once("..").unwrap_or((text, text));
        let low = Nanos::read(low)?;
        let high = Nanos::read(high)?;
        if low > high { Err(format!("the range {text} begins above its end")) } else { Ok((low, high)) }
    }
    fn write(&self) -> String {
        if self.0 == self.1 { self.0.to_string() } else { format!("{}..{}", self.0, self.1) }
    }
}

impl Value for bool {
    fn read(text: &str) -> Result<Self, String> {
        match text {
            "on" => Ok(true),
            "off" => Ok(false),
            _ => Err(format!("\"{text}\" is neither on nor off")),
        }
    }
    fn write(&self) -> String {
        if *self { "on".into() } else { "off".into() }
    }
}

impl Value for Reach {
    fn read(text: &str) -> Result<Self, String> {
        let found = [Reach::All, Reach::One, Reach::Balancer].into_iter().find(|reach| reach.write() == text);
        found.ok_or_else(|| format!("\"{text}\" is not all, one or balancer"))
    }
    fn write(&self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Value for QuorumSpec {
    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|error| format!("{error}"))
    }
    fn write(&self) -> String {
        self.to_string()
    }
}

/// Implements [`Value`] for types that have their own `FromStr` and `Display`.
macro_rules! words {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn read(text: &str) -> Result<Self, String> {
                text.parse()
            }
            fn write(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

words!(Delegate, Participant);

impl Value for Option<Lease> {
    fn read(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(None),
            lease => lease.parse().map(Some).map_err(|error| format!("{error}")),
        }
    }
    fn write(&self) -> String {
        self.map_or("off".into(), |lease| lease.to_string())
    }
}

impl Value for Option<u64> {
    fn read(text: &str) -> Result<Self, String> {
        if text == "off" { Ok(None) } else { u64::read(text).map(Some) }
    }
    fn write(&self) -> String {
        self.map_or("off".into(), |number| number.write())
    }
}

/// `n0:preferred,n3:reader`, or `none`.
impl Value for Roles {
    fn read(text: &str) -> Result<Self, String> {
        let mut roles = Roles::new();
        for entry in text.split(',').filter(|_| text != "none") {
            let parts = entry.split_once(':');
            let (id, role) =
                parts.ok_or_else(|| format!("\"{entry}\" is not a member's role, such as n0:preferred"))?;
            if roles.insert(node(id)?, role.parse()?).is_some() {
                return Err(format!("{id} has two roles"));
            }
        }
        Ok(roles)
    }
    fn write(&self) -> String {
        let entries: Vec<String> = self.iter().map(|(id, role)| format!("{id}:{role}")).collect();
        if entries.is_empty() { "none".into() } else { entries.join(",") }
    }
}

impl Value for Seal {
    fn read(text: &str) -> Result<Self, String> {
        match text {
            "lazy" => Ok(Seal::Lazy),
            "eager" => Ok(Seal::Eager),
            _ => Err(format!("\"{text}\" is neither lazy nor eager")),
        }
    }
    fn write(&self) -> String {
        match self {
            Seal::Lazy => "lazy".into(),
            Seal::Eager => "eager".into(),
        }
    }
}

const FOCUS_NAMES: [(Focus, &str); 5] = [
    (Focus::None, "none"),
    (Focus::Leases, "leases"),
    (Focus::Quotas, "quotas"),
    (Focus::Transactions, "transactions"),
    (Focus::NewWatches, "new-watches"),
];

impl Value for Focus {
    fn read(text: &str) -> Result<Self, String> {
        let focus = FOCUS_NAMES.iter().find(|(_, name)| *name == text).map(|(focus, _)| *focus);
        focus.ok_or_else(|| format!("\"{text}\" is not one of {}", FOCUS_NAMES.map(|(_, name)| name).join(", ")))
    }
    fn write(&self) -> String {
        FOCUS_NAMES.iter().find(|(focus, _)| focus == self).expect("every focus has a name").1.into()
    }
}

impl Value for LockRequestKind {
    fn read(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("semaphore:").map(str::parse)) {
            ("lock", _) => Ok(LockRequestKind::Lock),
            ("election", _) => Ok(LockRequestKind::Election),
            ("contender", _) => Ok(LockRequestKind::Contender),
            ("lease", _) => Ok(LockRequestKind::Lease),
            (_, Some(Ok(permits @ 1..))) => Ok(LockRequestKind::Semaphore(permits)),
            _ => Err(format!(
                "\"{text}\" is not lock, election, lease, contender or semaphore:PERMITS (with 1 to 255 permits)"
            )),
        }
    }
    fn write(&self) -> String {
        match self {
            LockRequestKind::Lock => "lock".into(),
            LockRequestKind::Election => "election".into(),
            LockRequestKind::Semaphore(permits) => format!("semaphore:{permits}"),
            LockRequestKind::Lease => "lease".into(),
            LockRequestKind::Contender => "contender".into(),
        }
    }
}

/// A struct whose fields a directive sets by key.
pub trait Record: Default {
    const KEYS: &'static [&'static str];
    /// For each key, its text for `docs/reference/scenarios.md`. Empty for a key that few scenarios need.
    #[cfg(test)]
    const ABOUT: &'static [&'static str];
    /// Sets one field; `None` if there is no such key.
    fn set(&mut self, key: &str, text: &str) -> Option<Result<(), String>>;
    /// The value of one field; `None` if there is no such key.
    fn get(&self, key: &str) -> Option<String>;
    /// All fields that differ from the default, as `key=value` pairs in the order of [`Record::KEYS`].
    fn settings(&self) -> Vec<String>;
}

macro_rules! record {
    ($record:ty { $($key:literal => $($path:ident).+ $(, $about:literal)?;)* }) => {
        impl Record for $record {
            const KEYS: &'static [&'static str] = &[$($key),*];
            #[cfg(test)]
            const ABOUT: &'static [&'static str] = &[$(concat!($($about)?)),*];

            fn set(&mut self, key: &str, text: &str) -> Option<Result<(), String>> {
                Some(match key {
                    $($key => Value::read(text).map(|value| self.$($path).+ = value),)*
                    _ => return None,
                })
            }

            fn get(&self, key: &str) -> Option<String> {
                Some(match key {
                    $($key => self.$($path).+.write(),)*
                    _ => return None,
                })
            }

            fn settings(&self) -> Vec<String> {
                let default = Self::default();
                let mut pairs = Vec::new();
                $(if self.$($path).+ != default.$($path).+ {
                    pairs.push(format!("{}={}", $key, self.$($path).+.write()));
                })*
                pairs
            }
        }
    };
}

record! { Cluster {
    "nodes" => nodes, "The number of machines. You can also write `members=3`.";
    "roles" => roles, "The roles of members that are not ordinary voters, such as \
                       `n0:preferred,n2:tiebreaker,n3:reader`.";
    "quorum" => quorum, "[The quorum system](consistency.md#quorums).";
    "window" => window, "How many log entries the leader may replicate at the same time.";
    "clients" => clients, "The number of clients. If you omit it, the number grows to include every client that sends \
                           a request.";
    "known_members" => known_members;
    "reach" => reach;
    "quick_start" => quick_start;
    "lease" => lease, "The duration of the leader's lease and the clock drift that the lease assumes, such as \
                       `400ms/500ppm`.";
    "session_ttl" => session_ttl;
    "history_bytes" => history_bytes;
    "quota_bytes" => quota_bytes;
    "spares" => spares, "How many of the machines begin outside the cluster.";
    "restored" => restored;
    "drop_leases" => drops_leases;
    "upgrades" => upgrades;
    "wall_clocks" => wall_clocks;
    "clock_jumps" => has_clock_jumps, "Whether the time of day jumps at random on each machine, sometimes by months.";
    "capacities" => capacities;
    "upgraded_capacities" => upgraded_capacities;
    "varied" => is_varied, "Whether a member starts each time with a random mix of these settings and the defaults.";
    "client_retry" => client_retry, "How long a client waits for a reply before it tries another member.";
    "client_backoff" => client_backoff;
    "client_backoff_max" => client_backoff_max;
    "client_keep_alive" => client_keep_alive;
    "client_deadline" => client_deadline, "How long a client keeps trying a request before it gives up.";
    "heartbeat" => options.heartbeat, "The time between two heartbeats of the leader.";
    "election_timeout" => options.election_timeout, "The minimum time without a message from the leader before an \
                                        election starts.";
    "max_batch" => options.max_batch;
    "max_batch_bytes" => options.max_batch_bytes;
    "batch_interval" => options.batch_interval;
    "elect_at_bootstrap" => options.elect_at_bootstrap, "Whether `n0` starts the first election at once.";
    "explicit_commit" => options.explicit_commit;
    "thrifty" => options.thrifty;
    "delegate" => options.delegate;
    "participant" => options.participant;
    "participant_read" => options.participant_read;
    "queue_max" => options.queue_max;
    "reads_max" => options.reads_max;
    "slow_request" => options.slow_request;
    "link_bytes" => options.link_bytes;
    "catch_up_bytes" => options.catch_up_bytes;
    "log_bytes" => options.journal.log_bytes;
    "snapshot_interval" => options.snapshot_interval, "The number of log entries between two snapshots.";
    "snapshot_growth" => options.snapshot_growth;
    "length" => options.length;
    "length_bytes" => options.length_bytes;
    "snapshot_block" => options.snapshot_block;
    "scrub_pause" => options.scrub_pause;
    "check_replay" => options.check_replay;
    "segment_bytes" => options.journal.segment_bytes;
    "segment_records" => options.journal.segment_records;
    "seal" => options.journal.seal;
    "parity" => options.journal.has_parity;
    "seal_idle" => options.journal.seal_idle;
    "fetch_entries" => options.limits.fetch_entries;
    "fetch_bytes" => options.limits.fetch_bytes;
    "promise_entries" => options.limits.promise_entries;
    "promise_bytes" => options.limits.promise_bytes;
    "omitted_bytes" => options.limits.omitted_bytes;
    "resend_proposals" => options.limits.resend_proposals;
    "log_gap_entries" => options.limits.log_gap_entries;
    "withheld_effects" => options.limits.withheld_effects;
    "disk_backlog_bytes" => options.limits.disk_backlog_bytes;
    "compact_entries" => options.limits.compact_entries;
    "lease_heartbeats" => options.limits.lease_heartbeats;
    "queue_bytes" => options.limits.queue_bytes;
    "urgent_bytes" => options.limits.urgent_bytes;
    "snapshot_reads" => options.limits.snapshot_reads;
    "snapshot_keys_per_step" => options.limits.snapshot_keys_per_step;
    "snapshot_memory_bytes" => options.limits.snapshot_memory_bytes;
    "ready_read_bytes" => options.limits.ready_read_bytes;
    "slow_client_bytes" => options.limits.slow_client_bytes;
    "work_per_step" => options.limits.work_per_step;
    "watch_response_bytes" => options.limits.watch_response_bytes;
    "sessions" => options.limits.sessions;
    "log_memory_bytes" => options.limits.log_memory_bytes;
    "cached_reply_bytes" => options.limits.cached_reply_bytes;
    "batch_reply_bytes" => options.limits.batch_reply_bytes;
    "debt_work" => options.limits.debt_work;
    "ended_sessions" => options.limits.ended_sessions;
    "large_snapshot_bytes" => options.limits.large_snapshot_bytes;
    "key_bytes" => size_limits.key_bytes;
    "value_bytes" => size_limits.value_bytes;
    "request_bytes" => size_limits.request_bytes;
    "compacted_bytes" => size_limits.compacted_bytes;
    "reply_bytes" => store_limits.reply_bytes;
    "range_keys" => store_limits.range_keys;
    "request_keys" => store_limits.request_keys;
    "deletion_bytes" => store_limits.deletion_bytes;
    "expired_keys" => store_limits.expired_keys;
    "scanned_changes" => store_limits.scanned_changes;
    "authors" => store_limits.authors;
    "client_in_flight" => client_in_flight;
    "client_operations" => client_operations;
    "watch_credit" => watch_credit;
    "gateway_unread_bytes_max" => gateway_limits.unread_bytes_max;
    "gateway_watch_credit_bytes" => gateway_limits.watch_credit_bytes;
    "gateway_fragment_bytes" => gateway_limits.fragment_bytes;
    "gateway_refresh_batch_max" => gateway_limits.refresh_batch_max;
    "gateway_ended_watches_max" => gateway_limits.ended_watches_max;
    "gateway_work_per_turn" => gateway_limits.work_per_turn;
    "gateway_output_bytes_max" => gateway_limits.output_bytes_max;
    "gateway_session_requests_max" => gateway_limits.session_requests_max;
    "gateway_sessions_max" => gateway_limits.sessions_max;
    "gateway_calls_max" => gateway_limits.calls_max;
    "gateway_inbox_bytes_max" => gateway_limits.inbox_bytes_max;
    "gateway_reply_bytes_max" => gateway_limits.reply_bytes_max;
    "clock_comparison" => options.durations.clock_comparison;
    "local_rights" => options.durations.local_rights;
    "handover_wait" => options.durations.handover_wait;
    "idle_snapshot" => options.durations.idle_snapshot;
    "gateway_stall_timeout" => gateway_limits.stall_timeout;
    "gateway_wait_timeout" => gateway_limits.wait_timeout;
    "gateway_transaction_operations_max" => gateway_limits.transaction_operations_max;
    "gateway_lease_ttl_min" => gateway_limits.lease_ttl_min;
    "retention_time" => retention.time;
    "retention_small_bytes" => retention.small_bytes;
    "retention_store_bytes" => retention.store_bytes;
    "clients_max" => connection_limits.connections;
    "clients_memory" => connection_limits.memory;
    "clients_pool" => connection_limits.pool;
    "history_bytes_min" => connection_limits.history_bytes_min;
} }

record! { Links {
    "delay" => delay, "The time that a message takes.";
    "drop" => drop, "Lost messages, per million.";
    "duplicate" => duplicate, "Messages that arrive twice, per million.";
    "reorder" => reorder, "Messages that are overtaken, per million.";
    "late" => late, "Messages that arrive again after `late_by`, per million.";
    "late_by" => late_by;
    "damage" => corruption, "Corrupted messages, per million.";
    "queue" => queue;
    "bandwidth" => bandwidth, "The limit in bytes per second, such as `10Mbit` or `2MB`, or 0 for no limit.";
    "shared" => is_shared, "Whether the limit applies to all that a machine sends, instead of to each link.";
    "buffer" => buffer;
} }

record! { Disk {
    "sync" => has_syncs, "With `off`, a power loss undoes every write since the member started or first voted.";
    "latency" => latency, "The time that a write takes, including its sync.";
    "lost" => lost, "Unsynced writes that a power loss discards, per million.";
    "torn" => torn, "Of the remaining unsynced writes, how many per million are only partly written.";
    "slow" => slow, "Operations that take `slow_by` longer, per million.";
    "slow_by" => slow_by;
    "beyond" => has_unlimited_corruption, "Allows any amount of corruption that members can detect. Requires \
                                        `liveness off`.";
    "throughput" => throughput, "The limit in bytes per second, or 0 for no limit.";
} }

record! { Processor {
    "message" => message, "The CPU time that a member needs to process a message.";
    "throughput" => throughput, "The limit in bytes per second, or 0 for no limit.";
} }

record! { Measure {
    "from" => from, "When the measurement and the faults of `every` begin. With 0, the measurement begins when the \
                     first leader serves.";
    "outage" => outage, "A longer wait is [an outage](measurements.md#availability). With 0, the time depends on the \
                         links and disks.";
} }

record! { Writes {
    "writes" => writes;
    "value" => value;
    "over" => over;
} }

record! { Workload {
    "ops" => ops, "The total number of random requests, for all clients together.";
    "rate" => rate, "Requests per second, for all clients together. They then begin at random times, whether or not \
                     earlier ones have finished. `think` and `in_flight` do not apply, and `ops` is optional.";
    "keys" => keys, "The number of keys: `k0`, `k1` and so on.";
    "reads" => reads, "The percentage of requests that are reads.";
    "logged_reads" => logged_reads, "The percentage of reads that go through the log, like writes.";
    "participant" => participant;
    "stale" => stale;
    "deletes" => deletes;
    "cas" => cas;
    "multi" => multi;
    "value" => value, "The size of a value in bytes.";
    "think" => think_time, "A client's pause between requests.";
    "in_flight" => in_flight, "How many requests each client has pending at a time.";
    "burst" => burst, "How long each burst of requests lasts. Requires `quiet`.";
    "quiet" => quiet, "How long clients send no new requests after each burst.";
    "watches" => watches, "The number of watches that each client opens.";
    "lockers" => lockers, "The number of clients that compete for a lock, and write while they hold it.";
    "claim" => lock_kind;
    "nested_lock" => has_nested_lock;
    "observers" => observers;
    "claim_faults" => recipe_client_faults;
    "lease" => lease;
    "tokens" => tokens, "Whether the writes of lock holders carry fencing tokens.";
    "bank_clients" => bank_clients;
    "random_clients" => random_clients;
    "undo" => undo;
    "revert" => revert;
    "archive" => archive;
    "archive_faults" => archive_faults;
    "backup_keys" => backup_keys;
    "backup_requests" => backup_requests;
    "varied_arguments" => varies_arguments;
    "focus" => focus;
    "alarms" => alarms;
    "users" => users;
    "shared_keys" => shared_keys;
    "user_limits" => user_limits;
    "etcd_clients" => etcd.clients, "The number of clients that use the etcd API.";
    "etcd_calls" => etcd.calls;
    "etcd_watch_requests" => etcd.watch_requests;
    "etcd_lease_calls" => etcd.lease_calls;
    "etcd_lock_retries" => etcd.retries_locks;
    "etcd_lease_retries" => etcd.retries_leases;
    "etcd_rare_calls" => etcd.rare_calls;
    "etcd_encodings" => etcd.varies_encodings;
    "etcd_json" => etcd.uses_json;
    "etcd_members" => etcd.changes_members;
    "etcd_buffer" => etcd.buffer_bytes;
    "import" => import.changes;
    "import_other_writes" => import.other_writes;
    "import_losses" => import.losses;
    "import_faults" => import.faults;
    "import_compactions" => import.compactions;
} }
