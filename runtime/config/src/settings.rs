//! The table of all settings. It drives the parser, the suggestions for unknown keys, `ios config show`,
//! `ios cluster set`, `ios cluster show` and the reference in `docs/reference/configuration.md`.
//!
//! To add a setting, add a field with its default to the struct that uses it, and a row here. Then `UPDATE_EXPECT=1
//! cargo test -p iosdb-config reference` rewrites the reference.

use super::{
    ClusterFile, DISK_MIN, MemberConfig, Replace,
    memory::MEMORY_MIN,
    values::{self, ValueType, boolean, choice, duration, number, parsed, path, size},
};
use iosdb_core::{ConfigurationSpec, ConfiguredRole, Seal, Setting as Change};
use iosdb_server::{Persistence, THREADS_MAX};
use toml::de::DeValue;

/// The parsed values of all settings, before they are validated together.
#[derive(Default)]
pub(super) struct SettingsBuilder {
    pub file: ClusterFile,
    pub cluster: ConfigurationSpec,
    /// The `[[member]]` that is being read.
    pub member: MemberConfig,
}

/// A row of the table.
pub(super) struct Setting {
    pub section: &'static str,
    pub key: &'static str,
    /// Whether any release may change or remove the setting. All others keep their names and meanings.
    pub is_advanced: bool,
    #[cfg(test)]
    pub description: &'static str,
    /// The valid values, for the sentence "... must be {expected}".
    pub expected: fn(&SettingsBuilder) -> String,
    /// Stores a value in the builder. The error is a detail to append to the "must be" sentence, and can be empty.
    pub read: fn(&mut SettingsBuilder, &DeValue<'_>) -> Result<(), String>,
    /// The value as TOML. `None` if the key must be omitted, as for an optional setting that is not set.
    pub write: fn(&SettingsBuilder) -> Option<String>,
    /// Builds the change that applies the value to a running cluster. `None` if the setting cannot be changed at run
    /// time.
    pub change: Option<fn(&SettingsBuilder) -> Change>,
}

/// Each row is a doc comment followed by `promised` or `advanced`, and `key: type => field of SettingsBuilder;`. If a
/// row ends in `, Change::X;`, its setting can also be changed with `ios cluster set`.
macro_rules! settings {
    ($(
        [$section:literal]
        $($(#[doc = $doc:literal])+ $tier:ident $key:ident: $type:expr => $($field:ident).+ $(, $change:path)?;)+
    )+) => {
        pub(super) static SETTINGS: &[Setting] = &[$($(Setting {
            section: $section,
            key: stringify!($key),
            is_advanced: settings!(@is_advanced $tier),
            #[cfg(test)]
            description: concat!($($doc),+),
            expected: |builder| ValueType::expected(&$type, &builder.$($field).+),
            read: |builder, value| $type.read(value).map(|value| builder.$($field).+ = value),
            write: |builder| $type.write(&builder.$($field).+),
            change: settings!(@change $($field).+ $(, $change)?),
        },)+)+];
    };
    (@is_advanced promised) => { false };
    (@is_advanced advanced) => { true };
    (@change $($field:ident).+) => { None };
    (@change $($field:ident).+, $change:path) => { Some(|builder| $change(Clone::clone(&builder.$($field).+))) };
}

settings! {
    ["cluster"]
    /// The quorum system, which defines the sets of members that can elect a leader and commit a write. Members with
    /// the role "reader" are not part of any quorum.
    promised quorum: parsed("a quorum system in quotes, such as \"majority\"") => cluster.quorum, Change::Quorum;
    /// The maximum number of log entries that the leader replicates at the same time. For example, with a window of 64,
    /// the leader proposes entry 100 only when all entries up to 36 are committed.
    advanced window: number() => cluster.window, Change::Window;
    /// Enables leader leases, which let the leader serve reads for a limited time without contacting a quorum. This is
    /// safe only if no member's clock runs fast or slow by more than the given error, in parts per million (ppm).
    /// Leader leases are unrelated to the leases of keys.
    promised lease: values::lease() => cluster.lease, Change::Lease;
    /// The session of a native client (`ios` or the Rust client) expires after this long without a request. The time is
    /// measured by the timestamps in the replicated log. In a running cluster, this value can only be raised.
    advanced session_ttl: duration() => cluster.session_ttl, Change::SessionTtl;
    /// A hard limit on the size of the history: above this many bytes, the store discards its oldest revisions. By
    /// default, `history_time` and `memory` in `[node]` cause a compaction long before the history reaches this limit.
    advanced history_bytes: size() => cluster.history_bytes, Change::HistoryBytes;

    ["member"]
    /// The member's id, which never changes.
    promised id: values::member_id() => member.id;
    /// The member's site, such as a data center or an availability zone. Ios assumes that the members of one zone may
    /// fail together.
    promised zone: values::zone().optional() => member.zone;
    /// Whether the member counts in quorums, and whether it should become the leader. The default is "voter". To change
    /// the role in a running cluster, use `ios member set`.
    promised role: choice(&ConfiguredRole::ALL.map(|role| (role.name(), role))).optional() => member.role;
    /// The address at which the other members reach this member.
    promised peer: values::address() => member.peer;
    /// The address at which clients reach this member. It serves the native protocol, gRPC and HTTP.
    promised client: values::address() => member.client;
    /// An additional address with the same protocols as `client`.
    advanced http: values::address().optional() => member.http;
    /// An additional address with the same protocols as `client`. It is advertised to etcd clients.
    advanced etcd: values::address().optional() => member.etcd;
    /// An address that serves only health checks and metrics, without TLS.
    promised metrics: values::address().optional() => member.metrics;
    /// The local address on which the member listens for other members. The default is `peer`.
    promised listen_peer: values::address().optional() => member.listen.peer;
    /// The local address on which the member listens for clients. The default is `client`.
    promised listen_client: values::address().optional() => member.listen.client;
    /// The local address on which the member listens for HTTP. The default is `http`.
    advanced listen_http: values::address().optional() => member.listen.http;
    /// The local address on which the member listens for etcd clients. The default is `etcd`.
    advanced listen_etcd: values::address().optional() => member.listen.etcd;
    /// The local address on which the member listens for health checks and metrics. The default is `metrics`.
    promised listen_metrics: values::address().optional() => member.listen.metrics;

    ["node"]
    /// What happens after a member has lost its data directory. With "auto", a member that starts with an empty
    /// directory rejoins the running cluster, and becomes a voter again automatically. `--init` is then rejected. The
    /// default is "manual", because a wrong path or an unmounted disk also looks like a lost directory. With "auto",
    /// such a mistake would permanently exclude the intact old directory from voting.
    promised replace: choice(&[("manual", Replace::Manual), ("auto", Replace::Auto)]) => file.replace;
    /// With `replace = "auto"`: how long to wait before a member with a new data directory may vote. A quorum of the
    /// other members must have had no contact with the member's old data directory for this long.
    promised replace_after: duration() => file.replace_after;
    /// Lets `--force-new-cluster` take effect even if the member was also started with that flag last time. This is for
    /// cluster managers such as Pacemaker, which pass the flag only after they have fenced the other members. A
    /// takeover is still rejected if the other members have a leader or a quorum. Leave this setting off if somebody
    /// might forget to remove the flag from a unit file.
    promised repeat_force_new_cluster: boolean() => file.repeat_force_new_cluster;
    /// After a restore, a takeover, an abandoned takeover or a start from copies of the data directories, the cluster
    /// derives its next revision from the clock. It waits while the clock precedes the time that is recorded in the
    /// data. With this setting it does not wait, so revisions and fencing tokens may be lower than those that clients
    /// have seen. Use it on all members, for one start, if the recorded time is wrong.
    advanced ignore_clock: boolean() => file.options.ignore_clock;
    /// Additional hosts whose peer certificates this member accepts, whichever member presents them. With TLS, you need
    /// this setting if all other members have moved or were replaced while this member was down, because this member
    /// does not know their new hosts. List those hosts here. Remove the setting when the member has caught up.
    advanced admit_hosts: values::names().optional() => file.admit_hosts;
    /// The etcd version that this member reports to etcd clients. With 3.6 or later, the response of `/version` has the
    /// field `storage`, the response of the `Status` call has the field `downgradeInfo`, and snapshots in etcd's format
    /// are marked with this storage version. Note that etcd 3.6 cannot start from a snapshot with version 3.7.
    promised etcd_version: parsed("a version of etcd in quotes, such as \"3.5.30\"") => file.etcd_version;
    /// Hashes new passwords with bcrypt at this cost, so that etcd can verify them if you migrate back to etcd. Without
    /// this setting, and for passwords of more than 72 bytes, Ios uses Argon2id.
    promised bcrypt_cost: number().within(crate::BCRYPT_COSTS, "4 to 14").optional() => file.bcrypt_cost;
    /// The total memory that this member may use, even under attack or while it receives a snapshot. The storage quota
    /// and the other limits are derived from this budget. The default is 7/8 of the memory of the machine or the
    /// container. In a container with more than 1.3 GiB, the default is the container's limit, minus 1/32 of that limit
    /// and another 128 MiB.
    promised memory: size().within(MEMORY_MIN.., "a size of at least \"128MiB\"").optional() => file.memory;
    /// The total disk space that this member may use. The storage quota is at most a fifth of this value. By default,
    /// the member measures the available space at every start, as the free space plus the size of its own files. It
    /// uses the largest value that it has measured so far.
    promised disk: size().within(DISK_MIN.., "a size of at least \"64MiB\"").optional() => file.disk;
    /// How long old revisions can be read and watched before they are compacted automatically. Ios compacts earlier if
    /// `memory` runs short. However, revisions are not compacted because of their age while the whole history is
    /// smaller than both 256 MiB and a sixteenth of `memory`. With zero, Ios compacts only when memory runs short.
    promised history_time: duration() => file.history_time;
    /// The number of worker threads that handle client connections: sockets, TLS, HTTP/2 and protobuf. Each thread gets
    /// an equal share of `clients_max` and `clients_memory`. With zero, the member's main thread handles the
    /// connections too. That uses the least CPU time in total.
    promised threads: number().within(0..=THREADS_MAX, "a whole number from 0 to 32") => file.limits.threads;
    /// The maximum number of client connections, for all protocols and addresses together. The default is derived from
    /// `memory`, and is at most 16384.
    promised clients_max: number().within(1..=1_000_000, "a whole number from 1 to 1000000").optional()
        => file.clients_max;
    /// The memory budget of all client connections together, for incomplete requests and unsent responses. The default
    /// is derived from `memory`, and is at most 1 GiB.
    promised clients_memory: size().within(4 << 20.., "a size of at least \"4MiB\"").optional() => file.clients_memory;
    /// The idle timeout of the native protocol: a connection without traffic for this long is closed. Zero means never.
    advanced clients_idle: duration() => file.limits.idle;
    /// The maximum number of etcd calls in progress per worker thread (see `threads`). A watch stream or a keep-alive
    /// stream counts as one call.
    advanced calls_max: number().within(1..=1_000_000, "a whole number from 1 to 1000000") => file.limits.calls;
    /// The largest value that a client may write, like etcd's `--max-request-bytes`. A whole request may be 512 KiB
    /// larger than this. Set this limit on all members.
    promised max_request_bytes: size().within(1 << 10..=crate::REQUEST_BYTES_MAX, "a size from \"1KiB\" to \"10MiB\"")
        => file.limits.request_bytes;
    /// The maximum number of compares in an etcd transaction, and of operations in each branch, like etcd's
    /// `--max-txn-ops`.
    promised max_txn_ops: number().within(1..=crate::TXN_OPS_MAX, "a whole number from 1 to 10000")
        => file.limits.transaction_operations;
    /// The storage quota. While keys and values take more bytes than this, the member rejects requests that add data.
    /// Deletions, leases and reads still work. The default is derived from `memory` and the size of the disk. The
    /// lowest quota of all voters applies to the whole cluster.
    promised max_state_bytes: size().optional() => file.max_state_bytes;
    /// Whether the leader tells the followers immediately when a batch of writes is committed. With false, the
    /// followers learn of the commit from the leader's next message.
    advanced explicit_commit: boolean() => file.options.explicit_commit;
    /// With "on", the leader sends each batch of writes only to enough members for a quorum, which reduces its network
    /// traffic. It sends the batch to the other members only if that quorum does not respond in time.
    advanced thrifty: choice(&[("on", true), ("off", false)]) => file.options.thrifty;
    /// Reduces the leader's network traffic: the leader sends each batch of writes to one member, which sends it on to
    /// the others. With "forwarder", that member is the follower that received the writes from its clients. With a
    /// number, that many members take turns. With "none", the leader sends to all members itself.
    advanced delegate: parsed("\"none\", \"forwarder\", or the number of members that take turns, such as \"2\"")
        => file.options.delegate;
    /// What a follower does when a native client (`ios` or the Rust client) sends it a write or a read that needs the
    /// leader. With "refer", the follower forwards the request and invites the client to reconnect to the leader. With
    /// "forward", it only forwards the request. With "redirect", it rejects the request. Requests over HTTP are always
    /// forwarded.
    advanced participant: parsed("\"refer\", \"forward\" or \"redirect\"") => file.options.participant;
    /// Whether this member serves reads with `--read participant`. For such a read, the member contacts a quorum of the
    /// members instead of the leader.
    advanced participant_read: boolean() => file.options.participant_read;
    /// The maximum number of requests in one batch. The leader groups write requests into batches, and each batch
    /// becomes one log entry.
    advanced max_batch: number() => file.options.max_batch;
    /// The maximum payload of one batch. A larger request gets a batch of its own.
    advanced max_batch_bytes: size() => file.options.max_batch_bytes;
    /// The minimum time for which a leader holds a batch open for more requests. With zero, the leader waits only if it
    /// expects more requests from clients that were recently active. It then waits for at most 1 ms, or for at most 4
    /// ms if recent batches were large.
    advanced batch_interval: duration() => file.options.batch_interval;
    /// The maximum number of write requests that wait to be replicated. Further requests are rejected as overloaded.
    /// However, the queue may grow by another eighth for users who have few requests in it, so that one user cannot
    /// block all others. Renewals of leases and sessions are counted separately.
    advanced queue_max: number() => file.options.queue_max;
    /// The maximum number of reads in a queue. A linearizable read waits until a quorum has confirmed it and the member
    /// has applied enough of the log. The limit applies separately to three queues: waiting leader reads, waiting
    /// participant reads, and reads that are ready to be served.
    advanced reads_max: number() => file.options.reads_max;
    /// Requests that take at least this long are logged, with the time spent in each phase. Zero turns this logging
    /// off.
    advanced slow_request: duration() => file.options.slow_request;
    /// A snapshot is taken after this many batches, unless the last snapshot is larger than 32 MiB. With zero, only
    /// `snapshot_growth` and `length` cause snapshots.
    advanced snapshot_interval: number() => file.options.snapshot_interval;
    /// How many bytes the log must grow before the member takes another snapshot. The log must also have grown by the
    /// size of the last snapshot and, if the stored data exceeds 32 MiB, by the size of that data. This keeps the
    /// restart time and the log size proportional to the data, and the cost of snapshots proportional to the writes. A
    /// compaction also triggers a snapshot if it discards at least this many bytes, and at least half as much as the
    /// remaining data. With zero, neither log growth nor a compaction triggers a snapshot.
    advanced snapshot_growth: size() => file.options.snapshot_growth;
    /// The maximum number of batches in the log. At half of this limit, a snapshot is taken. At the limit, the leader
    /// rejects writes as overloaded until a snapshot is complete. Choose a limit that is high enough for all batches
    /// that are written while a snapshot is being sent to another member. Otherwise a newer snapshot replaces the
    /// snapshot being sent, and the transfer starts again.
    advanced length: number() => file.options.length;
    /// Like `length`, but in bytes. It bounds disk space and restart time. A limit below four times the size of the
    /// state causes extra snapshots.
    advanced length_bytes: size() => file.options.length_bytes;
    /// Snapshots are encoded, written and sent in blocks of this size.
    advanced snapshot_block: size() => file.options.snapshot_block;
    /// The pause between two steps of the scrubber, a background task that checks files and memory for corruption. A
    /// step reads 256 KiB. Zero turns the scrubber off, and new snapshots are then not read back for verification.
    advanced scrub_pause: duration() => file.options.scrub_pause;

    ["tls"]
    /// The certificate that this member presents at its `client`, `http` and `etcd` addresses, followed by any
    /// intermediate certificates, as PEM. In all paths of this table, `{id}` stands for the member's id, and a relative
    /// path starts from the directory of the configuration file.
    promised certificate: path().optional() => file.tls.certificate;
    /// The private key of `certificate`, as PEM.
    promised key: path().optional() => file.tls.key;
    /// The certificate authorities (CAs) for clients, as PEM. If this is set, a client that uses TLS needs a
    /// certificate from one of these CAs.
    promised client_ca: path().optional() => file.tls.client_ca;
    /// With "require", the default, clients must use TLS. With "accept" or "prefer", the member also serves any client
    /// without TLS. Use these two values while you turn on TLS in a running cluster. The member list that etcd clients
    /// receive has `http://` URLs with "accept", and `https://` URLs with "prefer".
    promised clients: values::tls_mode().optional() => file.tls.clients;
    /// The certificate that this member presents to other members, as PEM. It must be valid for the host of the
    /// member's `peer` address, and allow both server and client authentication.
    promised peer_certificate: path().optional() => file.tls.peer_certificate;
    /// The private key of `peer_certificate`, as PEM.
    promised peer_key: path().optional() => file.tls.peer_key;
    /// The certificate authorities of the members, as PEM.
    promised peer_ca: path().optional() => file.tls.peer_ca;
    /// The common names that are allowed in the certificate of a member. This is required if `peer_ca` and `client_ca`
    /// share a CA. A client cannot log in as a user with a certificate that has one of these names.
    promised peer_names: values::names().optional() => file.tls.peer_names;
    /// With "require", the default, other members must use TLS. With "accept" or "prefer", the `peer` address also
    /// serves anyone without TLS. Use these two values while you turn on TLS in a running cluster. This member connects
    /// to other members without TLS with "accept", and with TLS with "prefer".
    promised peers: values::tls_mode().optional() => file.tls.peers;
    /// Certificate revocation lists, as PEM or DER. A revoked certificate is rejected, and its open connections are
    /// closed.
    promised revoked: path().optional() => file.tls.revoked;
    /// Allows the member to accept connections and passwords from other machines without TLS. Anyone in the network can
    /// then read the traffic. If a `peer` address does not require TLS, anyone can also read and write all data.
    promised insecure: boolean() => file.tls.insecure;

    ["timing"]
    /// The interval between the heartbeats of a leader.
    promised heartbeat: duration() => file.options.heartbeat;
    /// How long a follower waits for a silent leader before it starts an election. A random delay of up to the same
    /// length is added. If the connection to the leader has closed, the follower waits only for a quarter of this
    /// timeout or for two heartbeats, whichever is longer. Members automatically wait longer while the network or the
    /// disks are slow.
    promised election_timeout: duration() => file.options.election_timeout;

    ["journal"]
    /// The journal (the write-ahead log) consists of segment files. This is the size of each file, including its header
    /// and its id table, which holds a second copy of the header of each record.
    advanced segment_bytes: size() => file.options.journal.segment_bytes;
    /// The maximum number of records in one segment. This is also the number of slots in the segment's id table,
    /// because each record needs one slot.
    advanced segment_records: number() => file.options.journal.segment_records;
    /// With "lazy", a record is acknowledged as soon as its data is synced, and its slot in the id table is written
    /// later. With "eager", the record is acknowledged only after its slot is synced too. That costs a second sync, but
    /// lets recovery locate corruption even in the newest records.
    advanced seal: choice(&[("lazy", Seal::Lazy), ("eager", Seal::Eager)]) => file.options.journal.seal;
    /// With `seal = "lazy"`: the pending slots of the id table are written once the journal has been idle for this
    /// long. If the journal is never idle, the slots wait four times as long, and are then written together with the
    /// next records.
    advanced seal_idle: duration() => file.options.journal.seal_idle;

    ["unsafe"]
    /// Records are written without a sync, so acknowledged writes do not survive a power loss.
    advanced persistence: choice(&[("none", Persistence::None)]) => file.persistence;
}

/// The environment variable for a key of a section.
pub(super) fn env_var_name(section: &str, key: &str) -> String {
    format!("IOS_{section}_{key}").to_uppercase()
}

/// The names of the sections, in the order of the table.
pub(super) fn sections() -> Vec<&'static str> {
    let mut sections: Vec<_> = SETTINGS.iter().map(|setting| setting.section).collect();
    sections.dedup();
    sections
}

pub(super) fn in_section(section: &str) -> impl Iterator<Item = &'static Setting> + Clone {
    SETTINGS.iter().filter(move |setting| setting.section == section)
}

impl Setting {
    /// Sets the value in `builder`. The error is a complete message.
    pub fn set(&self, builder: &mut SettingsBuilder, value: &DeValue<'_>) -> Result<(), String> {
        (self.read)(builder, value).map_err(|reason| {
            let colon = if reason.is_empty() { "" } else { ": " };
            format!("{} in [{}] must be {}{colon}{reason}", self.key, self.section, (self.expected)(builder))
        })
    }

    /// Like [`Self::set`], for the text of an environment variable or a command-line argument. The text is a TOML
    /// value, or a string without quotes.
    pub fn set_text(&self, builder: &mut SettingsBuilder, text: &str) -> Result<(), String> {
        let unquoted = DeValue::String(text.into());
        let Ok(value) = DeValue::parse(text) else { return self.set(builder, &unquoted) };
        match (self.read)(builder, value.get_ref()) {
            // An empty reason means that the type is wrong, such as the number `60` for a duration. Reading the value
            // again as a string gives an error that explains the problem.
            Err(reason) if reason.is_empty() => self.set(builder, &unquoted),
            _ => self.set(builder, value.get_ref()),
        }
    }

    /// The environment variable that overrides this setting.
    pub fn env_var_name(&self) -> String {
        env_var_name(self.section, self.key)
    }
}

/// The keys that `ios cluster set` takes, separated by commas.
pub fn changeable_keys() -> String {
    SETTINGS.iter().filter(|setting| setting.change.is_some()).map(|setting| setting.key).collect::<Vec<_>>().join(", ")
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidChange {
    #[error("expected SETTING=VALUE, such as window=128")]
    Syntax,
    #[error("{0} cannot be changed while the cluster runs; only these settings can: {keys}", keys = changeable_keys())]
    Unchangeable(String),
    /// The text says which values the setting takes.
    #[error("{0}")]
    Value(String),
}

/// Parses an argument of `ios cluster set`. The argument may have spaces and quotes, as in `ios.toml`.
pub fn parse_change(text: &str) -> Result<Change, InvalidChange> {
    let (key, value) = text.split_once('=').ok_or(InvalidChange::Syntax)?;
    let key = key.trim();
    let mut builder = SettingsBuilder::default();
    let Some((setting, change)) =
        SETTINGS.iter().filter(|setting| setting.key == key).find_map(|setting| Some((setting, setting.change?)))
    else {
        return Err(InvalidChange::Unchangeable(key.to_owned()));
    };
    setting.set_text(&mut builder, value.trim()).map(|()| change(&builder)).map_err(InvalidChange::Value)
}

/// The keys of `[cluster]`, with their values in `cluster` as TOML.
pub fn cluster_values(cluster: &ConfigurationSpec) -> Vec<(&'static str, String)> {
    let builder = SettingsBuilder { cluster: cluster.clone(), ..SettingsBuilder::default() };
    in_section("cluster").filter_map(|setting| Some((setting.key, (setting.write)(&builder)?))).collect()
}
