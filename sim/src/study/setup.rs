//! The parameters of a measured run: the cluster, its conditions, and the fault.

use iosdb_core::{ConfigurationDraft, Delegate, JournalOptions, MEMBERS_MAX, Options, Participant, QuorumSpec, Span};
use iosdb_sim::internals::scenario::Cluster;

/// A replication mode: how phase 2 is distributed over the members.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    pub name: &'static str,
    /// A description for the report.
    pub about: &'static str,
    /// The factor by which the leader's outgoing bytes per commit may grow between the smallest and the largest
    /// cluster. `None` for modes in which the leader broadcasts all batches itself.
    pub growth_max: Option<f64>,
    /// Applies the mode to the settings of a member.
    set: fn(&mut Options),
}

/// All modes. To study another mode, add it here.
pub const MODES: [Mode; 4] = [
    Mode {
        name: "simple",
        about: "the leader sends every batch to every member",
        growth_max: None,
        set: |options| options.thrifty = false,
    },
    Mode {
        name: "thrifty",
        about: "the leader sends every batch to a phase 2 quorum, and to the other members only after a timeout",
        growth_max: None,
        set: |options| options.thrifty = true,
    },
    Mode {
        name: "delegated",
        about: "the leader sends every batch to one delegate, chosen round-robin, which broadcasts it",
        growth_max: Some(1.5),
        set: |options| options.delegate = Delegate::Rotate(MEMBERS_MAX as u8),
    },
    Mode {
        name: "forwarder",
        about: "members forward their clients' requests to the leader and broadcast the resulting batches; commits \
                are announced at once, because a member must apply a batch before it answers",
        // Higher than for `delegated`, because the leader still broadcasts the batches of its own clients.
        growth_max: Some(2.0),
        set: |options| {
            options.delegate = Delegate::Forwarder;
            options.participant = Participant::Forward;
            options.explicit_commit = true;
        },
    },
];

impl PartialEq for Mode {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Mode {}

/// The fault that occurs when the measurement begins. `L` is the leader at that time, and `a`, `b`... are the members
/// that come after it in the order of ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    None,
    /// L's process dies; its peers and clients are notified.
    LeaderKilled,
    /// L's machine loses power; nobody is notified.
    LeaderSilent,
    /// All links between members are cut, except those of `a`. So `a` is a *hub*, the only member that reaches all
    /// others.
    QuorumLost,
    /// Like `QuorumLost`, but the link between L and the hub is cut too, so L reaches no member.
    Constrained,
    /// Only links between neighbours remain: L-a-b-...
    Chained,
    /// Two halves of the cluster cannot reach each other, but one member in the middle reaches both. With five
    /// members, `b` is that bridge: L a | b | c d.
    Bridge,
    /// All messages from L to members are lost.
    LeaderMute,
    /// All messages from members to L are lost.
    LeaderDeaf,
    /// The machine of follower `a` loses power.
    FollowerDead,
    /// Follower `a` has a tenth of the bandwidth, ten times the network latency, and a disk that is ten times slower.
    FollowerSlow,
}

/// The slowdown factor of a slow follower.
pub const SLOWDOWN_FACTOR: u64 = 10;

impl Fault {
    /// Faults that can depose the leader.
    pub const OUTAGES: [Fault; 8] = [
        Fault::LeaderKilled,
        Fault::LeaderSilent,
        Fault::QuorumLost,
        Fault::Constrained,
        Fault::Chained,
        Fault::Bridge,
        Fault::LeaderMute,
        Fault::LeaderDeaf,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Fault::None => "none",
            Fault::LeaderKilled => "leader killed",
            Fault::LeaderSilent => "leader without power",
            Fault::QuorumLost => "quorum lost but for a hub",
            Fault::Constrained => "leader cut off, a hub left",
            Fault::Chained => "chained",
            Fault::Bridge => "bridge",
            Fault::LeaderMute => "leader mute (one-way)",
            Fault::LeaderDeaf => "leader deaf (one-way)",
            Fault::FollowerDead => "follower dead",
            Fault::FollowerSlow => "follower slow",
        }
    }

    /// Whether messages from one member to another are lost. `from` and `to` count from the leader: L is 0, `a` is 1,
    /// and so on.
    pub fn cuts(self, from: u8, to: u8, nodes: u8) -> bool {
        let bridge = nodes / 2;
        match self {
            Fault::QuorumLost => from != 1 && to != 1,
            Fault::Constrained => from == 0 || to == 0 || from != 1 && to != 1,
            Fault::Chained => from.abs_diff(to) > 1,
            Fault::Bridge => from != bridge && to != bridge && (from < bridge) != (to < bridge),
            Fault::LeaderMute => from == 0,
            Fault::LeaderDeaf => to == 0,
            _ => false,
        }
    }
}

/// Parameters that all runs of a study share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conditions {
    /// Bandwidth of each machine's uplink and downlink.
    pub bits_per_second: u64,
    /// One-way latency between a machine and the switch.
    pub hop_latency: Span,
    /// Average duration of a disk operation.
    pub sync: Span,
    /// The number of clients. Each always has one request pending.
    pub clients: u8,
    /// Size in bytes of the value that each request writes.
    pub payload: usize,
    /// Maximum number of requests in a batch.
    pub batch: usize,
    /// The number of batches between two snapshots.
    pub snapshot_interval: u64,
    /// Maximum size of a log segment in bytes, and its maximum number of records.
    pub segment: (u64, u32),
    /// The duration of the measurement.
    pub duration: Span,
}

impl Default for Conditions {
    /// The conditions of the Flexible Paxos paper's evaluation, with a disk added.
    fn default() -> Self {
        Self {
            bits_per_second: 10_000_000,
            hop_latency: Span::millis(5),
            sync: Span::micros(500),
            clients: 10,
            payload: 464,
            batch: 1,
            snapshot_interval: Options::default().snapshot_interval,
            segment: (4 << 20, 8 << 10),
            duration: Span::secs(10),
        }
    }
}

/// All parameters of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setup {
    /// The number of members.
    pub nodes: u8,
    /// The size of a phase 2 quorum. A phase 1 quorum has the smallest size that intersects every phase 2 quorum.
    pub phase2_size: u8,
    pub mode: Mode,
    pub fault: Fault,
    pub conditions: Conditions,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Setup {
    /// The largest cluster that can be studied.
    pub const NODES_MAX: u8 = MEMBERS_MAX as u8;

    /// The size of a majority. Larger phase 2 quorums are not studied, because they have no advantage.
    pub fn majority(nodes: u8) -> u8 {
        nodes / 2 + 1
    }

    pub fn cluster(&self) -> Cluster {
        let options = self.options();
        Cluster {
            nodes: self.nodes,
            quorum: QuorumSpec::Fixed(i64::from(self.phase2_size)),
            window: ConfigurationDraft::default().window,
            // Keep the store's revision history small, so that it fills up soon and the run reaches its steady state.
            history_bytes: 1 << 16,
            clients: self.conditions.clients,
            // Clients are spread evenly over the members. If members forward requests, a client stays with its member.
            known_members: 1,
            client_retry: options.election_timeout,
            // Longer than any run.
            client_deadline: Span::secs(3600),
            options,
            ..Cluster::default()
        }
    }

    /// The settings of every member.
    pub fn options(&self) -> Options {
        let (segment_bytes, segment_records) = self.conditions.segment;
        let journal = JournalOptions { segment_bytes, segment_records, ..JournalOptions::default() };
        let mut options = Options {
            max_batch: self.conditions.batch,
            snapshot_interval: self.conditions.snapshot_interval,
            journal,
            // Only a mode whose clients wait at followers pays for announcements.
            explicit_commit: false,
            participant: Participant::Redirect,
            elect_at_bootstrap: false,
            scrub_pause: Span::ZERO,
            ..Options::default()
        };
        (self.mode.set)(&mut options);
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs of members that can communicate in both directions.
    fn connected_pairs(fault: Fault, nodes: u8) -> String {
        let letter = |position: u8| char::from(b"Labcdefgh"[usize::from(position)]);
        let mut text = String::new();
        for from in 0..nodes {
            for to in from + 1..nodes {
                if !fault.cuts(from, to, nodes) && !fault.cuts(to, from, nodes) {
                    text += &format!("{}{} ", letter(from), letter(to));
                }
            }
        }
        text.trim_end().to_string()
    }

    #[test]
    fn partial_partitions_keep_the_expected_links() {
        assert_eq!(connected_pairs(Fault::None, 3), "La Lb ab");
        assert_eq!(connected_pairs(Fault::QuorumLost, 5), "La ab ac ad");
        assert_eq!(connected_pairs(Fault::Constrained, 5), "ab ac ad");
        assert_eq!(connected_pairs(Fault::Chained, 5), "La ab bc cd");
        assert_eq!(connected_pairs(Fault::Bridge, 5), "La Lb ab bc bd cd");
        assert_eq!(connected_pairs(Fault::LeaderMute, 3), "ab");
        assert!(Fault::LeaderDeaf.cuts(1, 0, 3) && !Fault::LeaderDeaf.cuts(0, 1, 3));
    }
}
