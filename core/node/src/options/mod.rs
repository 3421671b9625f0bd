//! Local settings of one node: timing, batching, journal layout and limits. The members of a cluster may use different
//! values, except for a few fields of [`Limits`]. Cluster-wide settings are in [`crate::configuration`].

pub(crate) mod disk_budget;

use crate::{
    configuration::{Configuration, capacity::Capacity, feature_level, membership::Addresses},
    ids::NodeId,
    limits::{Durations, Limits},
    message::StartupOptions,
    quorum::MEMBERS_MAX,
    time::Nanos,
};
use alloc::{boxed::Box, collections::BTreeMap, format, string::String};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};

pub use crate::{
    journal::{JournalOptions, Seal},
    message::SNAPSHOT_BLOCK_MAX,
};

/// The configuration of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    pub node: NodeId,
    /// The initial configuration of the cluster. It must be the same on every member.
    pub configuration: Configuration,
    /// Settings that apply to this node only.
    pub options: Options,
}

/// The local settings of a node. [`Options::check`] validates them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Options {
    /// Interval between a leader's heartbeats.
    pub heartbeat: Nanos,
    /// How long a follower waits for a silent leader before it starts an election. A random delay of up to the same
    /// length is added. If the link to the leader broke, the follower waits only for a quarter of this timeout or two
    /// heartbeats, whichever is longer. Members wait longer by themselves while links or disks are slow.
    pub election_timeout: Nanos,
    /// Whether the first member of a new cluster campaigns as soon as the bootstrap is complete. Only simulations turn
    /// it off, so that any member may be the first leader.
    pub elect_at_bootstrap: bool,
    /// Maximum number of requests in one batch.
    pub max_batch: usize,
    /// Maximum payload bytes in one batch. A single larger request gets a batch of its own.
    pub max_batch_bytes: usize,
    /// The minimum time for which a leader holds a batch open for more requests. With zero, only the adaptive batching
    /// delay applies: the leader waits only for clients that were recently active, and for at most 4 ms.
    pub batch_interval: Nanos,
    /// Whether the leader announces each commit at once, unless a proposal that carries the commit is sent in the same
    /// loop iteration. Without this option, the clients of a follower wait for the next proposal or heartbeat.
    pub explicit_commit: bool,
    /// Whether a batch is sent only to a quorum at first, and to the other members if the quorum does not respond in
    /// time.
    pub thrifty: bool,
    /// Which members run phase 2 on behalf of this node while it is the leader.
    pub delegate: Delegate,
    /// What this node does, as a follower, with requests that need the leader: commands and leader reads. Requests from
    /// clients in its own process, such as HTTP requests, are always forwarded.
    pub participant: Participant,
    /// Whether this node serves quorum reads, which involve no leader.
    pub participant_read: bool,
    /// Maximum number of requests that wait to be proposed. Further ones are rejected as overloaded, except for [a
    /// reserve](crate::caller::fair::has_capacity) for other tenants. Urgent commands are counted separately.
    pub queue_max: usize,
    /// Requests that take at least this long are reported, with the time spent in each phase. Zero turns the reports
    /// off.
    pub slow_request: Nanos,
    /// Maximum number of reads in each of three groups: waiting leader reads, waiting quorum reads, and all reads that
    /// are ready to be served. A read counts as waiting until it is confirmed and enough of the log is applied.
    pub reads_max: usize,
    /// Approximate memory limit for all watches, in bytes. Further watches are rejected.
    pub watch_memory: usize,
    /// Maximum bytes of bulk data that wait for one peer. Send windows stay within half of this.
    pub link_bytes: usize,
    /// A snapshot is taken after this many batches, unless the last snapshot is larger than 32 MiB. If the value is
    /// zero, only `snapshot_growth` and `length` cause snapshots.
    pub snapshot_interval: u64,
    /// A snapshot is also taken if either condition below holds. The value is in bytes. Zero turns both conditions off.
    /// - The log has grown by this many bytes since the last snapshot, and by at least the size of that snapshot. If
    ///   the state exceeds 32 MiB, the log must also have grown by the state's size. As a result, the log on disk and
    ///   the work of a restart stay proportional to the state, and the cost of snapshots stays proportional to the
    ///   writes.
    /// - A compaction has discarded this many bytes of history, and at least half as many bytes as remain in the state.
    pub snapshot_growth: u64,
    /// Maximum number of batches in the log. At half the limit, a snapshot is taken regardless of the interval. At the
    /// limit, the leader rejects new commands as overloaded until a snapshot is done. Batches that are kept for a peer
    /// that receives a snapshot do not count.
    pub length: u64,
    /// Maximum bytes of batches in the log, enforced in the same way as `length`. The default is so high that only the
    /// disk limits the log. The log grows to the size of the state between two snapshots, so a lower default would not
    /// suit large states.
    pub length_bytes: u64,
    /// Bytes of a snapshot that are encoded, written and sent in one step.
    pub snapshot_block: u32,
    /// The pause between two steps of the scrubber, which checks files and memory. Zero turns it off, and new snapshots
    /// are then not read back.
    pub scrub_pause: Nanos,
    /// The highest feature level that this node supports. Only simulations of upgrades change it.
    pub level: u32,
    /// The layout of the journal's files.
    pub journal: JournalOptions,
    /// Bounds that no deployment needs to change.
    pub limits: Limits,
    pub durations: Durations,
    /// How much replicated state fits into this member. `None` puts no limit on the cluster.
    pub capacity: Option<Capacity>,
    /// The capacity from [feature level 2](crate::configuration::feature_level) on. It may be too large for a second
    /// copy of the state, which the snapshots of level 1 need. If it is set, a new cluster starts above level 1.
    pub upgraded_capacity: Option<Capacity>,
    /// The cluster does not limit its data to the capacity of a learner, nor to that of a voter that is [left
    /// out](Capacity::is_left_out). So such a member stops once its state and history take more than this many
    /// bytes of memory.
    pub memory_bytes_max: u64,
    /// The bytes of memory for log entries beyond the usual limits, while this member or a peer catches up.
    pub catch_up_bytes: u64,
    /// A member whose data the cluster does not limit also stops once its state and history take more than this many
    /// bytes, because its disk has to hold two snapshots.
    pub snapshot_bytes_max: u64,
    /// The addresses of the members, this one included. Addresses that a configuration change specifies take
    /// precedence over these. The node does not use addresses itself: it only reports them to others.
    pub addresses: BTreeMap<NodeId, Addresses>,
    /// False if the driver reports writes as durable without a sync. Then peers do not expect a later incarnation to
    /// remember what this one has written.
    pub has_syncs: bool,
    /// For a service whose `apply` may change between two runs. The member records hashes of its state, does not start
    /// if the replay of its log yields different hashes, and takes a snapshot at a clean shutdown. Without this option,
    /// the member accepts the result of such a replay permanently.
    pub check_replay: bool,
    /// A learner with the id of a voter requests that voter's vote once the voter's old data directory has been silent
    /// for this long. With `None`, the learner waits for an operator.
    pub replace_after: Option<Nanos>,
    /// Whether the cluster was created by a takeover. While it has one member, that member reports all `addresses` to
    /// clients. Otherwise a client with the old endpoints would mistake it for an unrelated cluster.
    pub is_successor: bool,
    /// Whether a leader derives a revision from its clock even if that precedes the time that is recorded in the state.
    pub ignore_clock: bool,
    /// Whether the data directory is a [copy](crate::copies), which may lack votes of its original. The driver passes
    /// this at every start, until the node reports [`NodeEvent::CopyResolved`](crate::NodeEvent::CopyResolved).
    pub is_copy: bool,
    /// A node does not open if its state and history take more than this many bytes, because the operating system would
    /// kill it.
    pub opening_bytes_max: u64,
    /// How this node was started. The driver may omit this information. If it is present, other members receive it and
    /// show it to operators.
    pub startup_options: Option<Box<StartupOptions>>,
}

/// Which members run phase 2 for a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Delegate {
    /// No delegates: the leader sends every batch to all members itself.
    #[default]
    None,
    /// This many members other than the leader act as the delegate, in rotation.
    Rotate(u8),
    /// The delegate is the follower that forwarded the requests. The leader runs phase 2 itself for requests from its
    /// own clients.
    Forwarder,
}

/// What a follower does with commands and leader reads from its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Participant {
    /// The follower rejects the request, and names the leader. Clients must be able to reach every member.
    Redirect,
    /// The follower forwards a command to the leader, and replies once it has executed the command. For a read, it
    /// requests a read index from the leader, and replies once it has executed the log up to that index.
    Forward,
    /// Like `Forward`, but the follower also names the leader to a client that keeps sending such requests. The client
    /// moves there if it can.
    #[default]
    Refer,
}

impl fmt::Display for Delegate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Delegate::None => f.write_str("none"),
            Delegate::Rotate(nodes) => write!(f, "{nodes}"),
            Delegate::Forwarder => f.write_str("forwarder"),
        }
    }
}

impl FromStr for Delegate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Delegate::None),
            "forwarder" => Ok(Delegate::Forwarder),
            _ => match text.parse() {
                Ok(nodes) if (1..=MEMBERS_MAX as u8).contains(&nodes) => Ok(Delegate::Rotate(nodes)),
                _ => Err(format!("must be none, forwarder, or a member count from 1 to {MEMBERS_MAX}, not {text}")),
            },
        }
    }
}

impl fmt::Display for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Participant::Redirect => "redirect",
            Participant::Forward => "forward",
            Participant::Refer => "refer",
        })
    }
}

impl FromStr for Participant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "redirect" => Ok(Participant::Redirect),
            "forward" => Ok(Participant::Forward),
            "refer" => Ok(Participant::Refer),
            _ => Err(format!("must be refer, forward or redirect, not {text}")),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat: Nanos::millis(50),
            election_timeout: Nanos::millis(500),
            elect_at_bootstrap: true,
            max_batch: 1024,
            max_batch_bytes: 1 << 20,
            batch_interval: Nanos::ZERO,
            explicit_commit: true,
            thrifty: false,
            delegate: Delegate::None,
            participant: Participant::Refer,
            participant_read: false,
            queue_max: 64 * 1024,
            slow_request: Nanos::millis(100),
            reads_max: 64 * 1024,
            watch_memory: 256 << 20,
            link_bytes: 64 << 20,
            snapshot_interval: 100_000,
            snapshot_growth: 32 << 20,
            length: 4_000_000,
            length_bytes: 1 << 40,
            snapshot_block: 256 << 10,
            scrub_pause: Nanos::millis(100),
            level: feature_level::NEWEST_FEATURE_LEVEL,
            journal: JournalOptions::default(),
            limits: Limits::DEFAULT,
            durations: Durations::default(),
            capacity: None,
            upgraded_capacity: None,
            memory_bytes_max: u64::MAX,
            catch_up_bytes: u64::MAX,
            snapshot_bytes_max: u64::MAX,
            addresses: BTreeMap::new(),
            has_syncs: true,
            check_replay: false,
            replace_after: None,
            is_successor: false,
            ignore_clock: false,
            is_copy: false,
            opening_bytes_max: u64::MAX,
            startup_options: None,
        }
    }
}

/// An option with an invalid value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("option {name}: {why}")]
pub struct OptionError {
    /// The name as in `ios.toml`.
    pub name: &'static str,
    /// Why the value is invalid, stated as the rule that it must follow.
    pub why: &'static str,
}

impl Options {
    /// Whether a leader selects members by latency, for thrifty sends or delegation.
    pub fn selects_members_by_latency(&self) -> bool {
        self.thrifty || self.delegate != Delegate::None
    }

    /// Whether a request that took this long is reported as slow.
    #[inline]
    pub fn is_slow(&self, duration: Nanos) -> bool {
        duration >= self.slow_request && self.slow_request > Nanos::ZERO
    }

    /// Checks every value against its bounds.
    pub fn check(&self) -> Result<(), OptionError> {
        let rules = [
            ("heartbeat", self.heartbeat > Nanos::ZERO, "must be longer than zero"),
            (
                "election_timeout",
                self.election_timeout >= self.heartbeat.times(2),
                "must be at least two heartbeats, or healthy leaders are deposed",
            ),
            ("election_timeout", self.election_timeout <= Nanos::secs(3600), "must be at most an hour"),
            ("max_batch", (1..=1 << 20).contains(&self.max_batch), "must be from 1 to 1048576"),
            ("max_batch_bytes", (1..=16 << 20).contains(&self.max_batch_bytes), "must be from 1 byte to 16 MiB"),
            ("batch_interval", self.batch_interval < self.election_timeout, "must be below the election timeout"),
            ("delegate", self.delegate != Delegate::Rotate(0), "must be none, forwarder, or at least 1 member"),
            ("queue_max", self.queue_max >= 1, "must be at least 1"),
            ("reads_max", self.reads_max >= 1, "must be at least 1"),
            ("link_bytes", self.link_bytes >= 1 << 20, "must be at least 1 MiB"),
            ("length", self.length >= 1, "must be at least 1"),
            ("length_bytes", self.length_bytes >= 1, "must be at least 1"),
            (
                "snapshot_block",
                (64..=SNAPSHOT_BLOCK_MAX).contains(&self.snapshot_block),
                "must be from 64 bytes to 512 KiB",
            ),
            ("scrub_pause", self.scrub_pause <= Nanos::secs(3600), "must be at most an hour"),
            (
                "level",
                (feature_level::PREVIOUS_FEATURE_LEVEL..=feature_level::SYNTHETIC_FEATURE_LEVEL).contains(&self.level),
                "must be a known level",
            ),
            ("limits", self.limits.are_valid(), "each limit must be from 1 to its default value"),
            ("journal.segment_records", self.journal.segment_records >= 4, "must be at least 4"),
            ("journal.segment_records", self.journal.segment_records <= 1 << 24, "must be at most 16777216"),
            (
                "journal.segment_bytes",
                self.journal.segment_bytes >= crate::journal::segment_bytes_min(self.journal.segment_records),
                "must be large enough for header, id table and 4 KiB of records",
            ),
            ("journal.segment_bytes", self.journal.segment_bytes <= 4 << 30, "must be at most 4 GiB"),
            (
                "client",
                self.addresses.len() <= MEMBERS_MAX && self.addresses.values().all(Addresses::are_valid),
                "must list at most 16 addresses, each of at most 261 printable ASCII characters without spaces",
            ),
            (
                "launch",
                self.startup_options.as_ref().is_none_or(|startup_options| startup_options.is_printable()),
                "must be at most 8 KiB, without control characters",
            ),
        ];
        match rules.into_iter().find(|(_, holds, _)| !holds) {
            Some((name, _, reason)) => Err(OptionError { name, why: reason }),
            None => Ok(()),
        }
    }

    /// The time between a leader's heartbeats. That is normally `heartbeat`. If the leader's lease is so short that it
    /// would lapse between two such heartbeats, the time is half the lease instead. [`Options::check_for`] rejects such
    /// a `heartbeat`, but a later configuration change can still introduce a lease that is too short for the
    /// `heartbeat` of some members.
    pub fn heartbeat_for(&self, configuration: &Configuration) -> Nanos {
        let short_lease =
            configuration.lease().map(|lease| lease.safe_duration()).filter(|lease| *lease <= self.heartbeat);
        short_lease.map_or(self.heartbeat, |lease| Nanos(lease.0 / 2))
    }

    /// Checks the values against the cluster-wide configuration.
    pub fn check_for(&self, configuration: &Configuration) -> Result<(), OptionError> {
        if self.heartbeat_for(configuration) != self.heartbeat {
            let reason = "must be short enough to renew a lease before it expires";
            return Err(OptionError { name: "heartbeat", why: reason });
        }
        Ok(())
    }
}
