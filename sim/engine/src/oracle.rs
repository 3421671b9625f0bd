//! Oracles: the properties that every run is checked for, under the names that scenarios and reports use.
//!
//! Each oracle states one property of the protocol (`docs/internals/protocol.md`) in terms of events visible outside a
//! node:
//! messages sent, bytes that became durable, replies, and trace events. Most oracles are implemented in
//! [`crate::oracles`] and check at every event. `linearizability`, `liveness` and `determinism` need a whole run and
//! are decided at its end.

use crate::describe::readable_violation;
use iosdb_core::Time;
use std::{fmt, str::FromStr};

macro_rules! oracles {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal, $about:literal,)*) => {
        /// A property that every run must have. Its text form is stable, because scenarios and reports rely on it.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Oracle {
            $(#[doc = $about] #[doc = ""] $(#[doc = $doc])* $name,)*
        }

        impl Oracle {
            /// All oracles, in the order of their discriminants.
            pub const ALL: &'static [Oracle] = &[$(Oracle::$name,)*];

            /// A one-line description of the property.
            pub fn about(self) -> &'static str {
                match self { $(Oracle::$name => $about,)* }
            }

            /// The stable name, as used in scenarios and reports.
            pub fn name(self) -> &'static str {
                match self { $(Oracle::$name => $text,)* }
            }
        }
    };
}

oracles! {
    Proposal = "proposal", "A leader proposes at most one batch for an index.",
    /// A node's promises never decrease, even across restarts, and each promise is durable before any message that
    /// relies on it is sent.
    Promise = "promise", "A vote is durable before it is sent, and is never taken back.",
    Acceptance = "acceptance", "A member accepts no entry from a view below its latest vote.",
    Durability = "durability", "An entry is on disk before it is acknowledged.",
    /// Every durable entry is recovered after a restart and reported in every promise, if only as an entry with
    /// unknown content. A cluster rebuilt from the disks of a phase 1 quorum has every chosen batch.
    Recovery = "recovery", "A restart finds every durable entry.",
    Agreement = "agreement", "A later leader never replaces a chosen entry.",
    /// A batch that a node treats as committed was really chosen, judging by the durable acceptances.
    Commit = "commit", "Every entry that a member commits is on the disks of a quorum.",
    Floor = "floor", "Every index up to a commit index is chosen.",
    /// A view is led only by its owner, in a single incarnation, and only with the promises of a phase 1 quorum.
    /// A candidacy follows a pre-vote or a handover, unless a leader renews its view. A leader steps down before it
    /// hands over.
    Leadership = "leadership", "A view has one leader, elected by a quorum.",
    Application = "application", "Members apply the log in order, and reach the same state.",
    /// An epoch has one configuration, and decides only its own range of the log. A member enters an epoch only when
    /// all earlier entries are durable on that member and known to be committed. Only the epoch's voters vote, and a
    /// new disk numbers its requests above those of the disk that it replaces.
    Epoch = "epoch", "Each configuration decides only its own part of the log.",
    /// No proposal is more than one window ahead of the chosen prefix. A new leader re-proposes nothing beyond its own
    /// window.
    Window = "window", "No proposal is more than a window ahead of the chosen prefix.",
    /// A node that serves a linearizable read has executed everything that any member had executed when the read
    /// arrived. The node must be one of these: a leader that a phase 2 quorum confirmed after the read arrived; a
    /// leader with a lease, while no phase 1 quorum has promised a higher view; or, for a quorum read, a member that
    /// has learned where the logs of a phase 1 quorum end. A member honours the leases that it has granted.
    Read = "read", "A linearizable read sees every write that was executed before the read began.",
    /// A request of a session takes effect once, and every reply to it carries the result of that execution. A closed
    /// session stays closed.
    Once = "once", "A repeated request takes effect once.",
    /// Log time never decreases, and never runs further ahead of real time than clock drift allows. It stands still
    /// while nothing can be committed.
    LogTime = "log-time", "The timestamps in the log never go back, and never run ahead of real time.",
    Bounds = "bounds", "Queues, batches and chunks stay within their limits.",
    /// The proved model (`docs/internals/protocol.md`) allows this run: each step of a member is an action whose guards
    /// hold.
    /// Checked only in scenarios with the directive `refinement`.
    Refinement = "refinement", "The proved model allows every step of the run.",
    /// A watch gets every event of its keys once and in order, with all events of a revision together. A progress
    /// notification never arrives ahead of the events that it covers. The watch ends only if compaction removes events
    /// that it has not yet received.
    Watch = "watch", "A watch gets each event once and in order.",
    /// A lock, an election or a semaphore never has more holders than it allows. A lease lasts at least as long as its
    /// holder believes. Fencing tokens increase, a release leaves no key behind, and observers see the leaders in
    /// order.
    Lock = "lock", "A lock has one holder, and a former holder cannot write after the next one.",
    /// The TTL is measured in real time, from when a member first knew that the grant or refresh was committed.
    Lease = "lease", "A lease or a session lasts for its full TTL after its refresh is committed.",
    /// An undo writes only the earlier state of the keys that it reverts, never overwrites a newer change, and reports
    /// correctly which keys it has written.
    Undo = "undo", "An undo restores the earlier state, and overwrites no newer change.",
    /// Checked in scenarios with the workload setting `import`. See `sim/etcd/src/import/oracle/mod.rs`.
    Import = "import", "An import from etcd keeps other clients' writes, copies no loss, and ends with equal stores.",
    /// The store agrees with a naive model that executes the same log. The oracle compares every reply, every rejection
    /// due to the quota or to an alarm, and the state of every member.
    Model = "model", "The store behaves like a simple reference implementation.",
    /// Nothing is executed, read or delivered unless the caller has the permission at that point of the log, and a
    /// caller that has the permission is never denied. A session and an empty lease serve only their owner, and a token
    /// is valid at every member.
    Permissions = "rights", "Users can do exactly what their permissions allow.",
    /// The clients' history is linearizable, including unknown outcomes, and an operation reported as "not done"
    /// never takes effect.
    Linearizability = "linearizability", "A single store could have given all replies that the clients received.",
    /// A reply through the gateway is what etcd's API specifies for the revision in its header. Unless the call is
    /// serializable, that revision is not older than the revision at the start of the call. A call fails only with an
    /// error that the state of the cluster justifies.
    Etcd = "etcd", "Replies to etcd's clients follow etcd's API.",
    /// A native client completes each operation by its deadline, sends requests only to members whose identity it has
    /// checked, and backs off after a failure or a rejection. It does not refresh, abandon or close its session early.
    Client = "client", "A client keeps its deadlines, and backs off after a failure.",
    /// `Layout::impact_of_losing` correctly predicts whether the cluster stays available without the zone, and whether
    /// a recovery from the other disks keeps every write.
    Survival = "survival", "The loss of a zone has the effect that `ios quorum` predicts.",
    /// A healthy, undisturbed part of the cluster has a leader and serves its clients, whatever happens to the other
    /// members. Every request on an open connection gets a response.
    Availability = "availability", "A healthy quorum has a leader and serves requests, whatever the other members do.",
    /// A reader starts no election. A leader hands over on its own initiative only to a member with a better role, and
    /// waits before it tries the same member again.
    Roles = "roles", "Without faults, the ready member with the best role leads, after few leadership transfers.",
    /// Within one or two election timeouts, a waiting client learns of the event that it awaits. This applies to a
    /// watch, a waiter that is next in line for a lock, an election or a semaphore, an observer of an election, the
    /// users of an expired lease, and an operator who has requested a configuration change.
    Wakeup = "wakeup", "A waiting client soon learns of the event that it awaits.",
    Liveness = "liveness", "After the faults have ended, all work finishes.",
    /// Load alone never causes an election, and never makes a session or lease expire while its owner refreshes it.
    /// With or without load, a member that hears its leader neither starts nor supports an election.
    Stability = "stability", "Load alone causes no election, and makes no lease expire.",
    /// Under steady overload, at least half of the bottleneck's capacity goes to writes that are executed in time.
    Goodput = "goodput", "Under overload, half of the capacity does useful work.",
    /// After an overload or a fault, service returns to normal within a small multiple of the time needed to clear the
    /// backlog.
    Resumption = "resumption", "After an overload or a fault, service is soon normal again.",
    Amplification = "amplification", "Bytes sent and logged stay in proportion to the requests.",
    Memory = "memory", "Buffers for peers and clients stay within their budget.",
    /// A member turns a client away only at its limit on connections, or if its memory is short even without the
    /// history beyond the guaranteed minimum. It serves no more connections than fit, and takes a connection from
    /// another address only if that has more than twice as many.
    Connections = "connections", "A member closes or rejects a connection only if it has no room for it.",
    /// Checked at the end of each quiet period of the workload, if that lasts more than ten minutes.
    Leak = "leak", "The memory and the work of an idle member do not grow with its uptime.",
    /// Every counter and table of a member equals the value recomputed from scratch. The member's disk has no leaked
    /// file, and its status report is true. A watch gets no events without flow-control credit.
    Audit = "audit", "A member's counters and tables equal those computed from scratch.",
    /// A backup has the keys and leases of its cluster. A restored cluster has them too, reuses no revision or id of
    /// the old cluster, and rejects the sessions, leases and watches of the old cluster.
    Restore = "restore", "A restored backup has the state of its cluster.",
    /// Once a change is reported as done, the cluster no longer needs any disk that the change has removed.
    Change = "change", "A rejected configuration change has no effect, and no change is reported as done too early.",
    Divergence = "divergence", "A member is told to stop only if a majority contradicts its state.",
    /// A member that runs on a copy of a data directory stops if the original responds, or if a peer has evidence of
    /// state that the copy has lost. No other member stops, and no acknowledged write is lost. If a copy forks the log,
    /// reads agree again once the two parts of the cluster can reach each other.
    Copies = "copies", "A member on a copied data directory stops as soon as the copy can be detected.",
    /// Checked in scenarios with the directive `lifecycle`. See `world/fleet/guarantees.rs` and `rules.rs` beside it.
    Lifecycle = "lifecycle", "No recovery loses a write without a warning, and no cluster is quarantined without \
                              cause.",
    /// Checked in scenarios with the directive `lifecycle`. See `world/fleet/advice.rs`.
    Advice = "advice", "The advice of `ios doctor` restores service, and never gives up a quorum that is serving.",
    Scrub = "scrub", "A running member finds and repairs its corrupted files.",
    /// With lazy seals, the second copy of a record's header is durable within five times `seal_idle` plus a few syncs.
    Seal = "seal", "Corruption of a record is detectable soon after it is written.",
    /// The oracle compares the snapshots of the members' stores byte by byte, and does not rely on the state hash. A
    /// store that is restored from such a snapshot agrees with the model, and the hash covers every part of it.
    Replicas = "replicas", "Members at one index have the same store, addresses and settings.",
    /// Checked if the leader shuts down or is told to transfer its leadership, while no member or link has a fault.
    Handover = "handover", "A planned change of the leader takes less than an election timeout.",
    Health = "health", "No member stops or panics without a fault that justifies it.",
    /// A message is unchanged after encoding and decoding, and a write keeps the identity of its caller.
    Encoding = "encoding", "A message is the same after encoding and decoding.",
    Determinism = "determinism", "The same scenario gives the same run.",
    Assertion = "assertion", "Each `expect` of a scenario holds, and each line of a script takes effect.",
}

impl Oracle {
    /// The number of oracles.
    pub const COUNT: usize = Oracle::ALL.len();

    /// Whether the oracle decides at the end of a run. The others report at the event that violates the property.
    pub fn decides_at_end_of_run(self) -> bool {
        matches!(self, Oracle::Linearizability | Oracle::Liveness | Oracle::Determinism)
    }
}

impl fmt::Display for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The error for a text that is not the name of an oracle.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "unknown oracle \"{0}\"; there are {all}",
    all = Oracle::ALL.iter().map(Oracle::to_string).collect::<Vec<_>>().join(", ")
)]
pub struct UnknownOracle(pub String);

impl FromStr for Oracle {
    type Err = UnknownOracle;

    fn from_str(text: &str) -> Result<Self, UnknownOracle> {
        Oracle::ALL.iter().copied().find(|oracle| oracle.name() == text).ok_or_else(|| UnknownOracle(text.to_string()))
    }
}

/// A violated property with its evidence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The oracle that detected the violation.
    pub oracle: Oracle,
    /// The simulated time at which the violation was detected.
    pub time: Time,
    /// One sentence that says what was observed, and which fact this observation contradicts.
    pub text: String,
}

impl Violation {
    /// A copy for people to read. Its text has short indexes, and capital letters instead of the digests of batches and
    /// states. Equal digests get the same letter.
    pub fn to_readable(&self) -> Self {
        Self { oracle: self.oracle, time: self.time, text: readable_violation(&self.text) }
    }

    /// Identifies the kind of violation: the text without run-specific words (members, views, indexes and contents), so
    /// that one defect gives the same string in every run.
    ///
    /// Empty for an oracle that checks a whole run, so that all violations of such an oracle count as the same defect.
    pub fn property(&self) -> String {
        if self.oracle.decides_at_end_of_run() {
            return String::new();
        }
        if self.oracle == Oracle::Assertion {
            // Keys and values distinguish one assertion from another, so only the names of members and clients are
            // removed.
            let is_name = |word: &&str| word.strip_prefix(['n', 'c']).is_some_and(|id| id.parse::<u8>().is_ok());
            return self.text.split([' ', '"']).filter(|word| !is_name(word)).collect::<Vec<_>>().join(" ");
        }
        let is_run_specific = |char: char| char.is_ascii_digit() || "{}[]()\"".contains(char);
        let outside_backticks = self.text.split('`').step_by(2);
        let words = outside_backticks.flat_map(str::split_whitespace).filter(|word| !word.contains(is_run_specific));
        words.collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.oracle, Time(self.time.0 / 1000 * 1000), self.text)
    }
}

/// The number of checks by each oracle. A run in which an oracle checked nothing proves nothing about that oracle's
/// property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checks([u64; Oracle::COUNT]);

impl Default for Checks {
    fn default() -> Self {
        Self([0; Oracle::COUNT])
    }
}

impl Checks {
    /// Counts one check by `oracle`.
    pub fn count(&mut self, oracle: Oracle) {
        self.0[oracle as usize] += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Checks) {
        for (count, other_count) in self.0.iter_mut().zip(&other.0) {
            *count += other_count;
        }
    }

    /// Adds 1 to the count of each oracle that has checked something in `run`, so that `self` counts runs, not checks.
    pub fn count_run(&mut self, run: &Checks) {
        run.iter().filter(|(_, count)| *count > 0).for_each(|(oracle, _)| self.count(oracle));
    }

    /// The number of checks by `oracle`.
    pub fn get(&self, oracle: Oracle) -> u64 {
        self.0[oracle as usize]
    }

    /// Every oracle, with its number of checks.
    pub fn iter(&self) -> impl Iterator<Item = (Oracle, u64)> + '_ {
        Oracle::ALL.iter().map(|oracle| (*oracle, self.get(*oracle)))
    }

    /// The number of checks by all oracles together.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_error_lists_all_names() {
        for (position, oracle) in Oracle::ALL.iter().enumerate() {
            assert_eq!(*oracle as usize, position);
            assert_eq!(oracle.to_string().parse(), Ok(*oracle));
        }
        let error = "agremeent".parse::<Oracle>().unwrap_err().to_string();
        assert!(error.contains("agreement") && error.contains("log-time"), "{error}");
    }

    #[test]
    fn checks_add_up() {
        let mut first = Checks::default();
        let mut second = Checks::default();
        first.count(Oracle::Promise);
        second.count(Oracle::Promise);
        second.count(Oracle::Window);
        first.add(&second);
        assert_eq!((first.get(Oracle::Promise), first.get(Oracle::Window), first.total()), (2, 1, 3));
    }
}
