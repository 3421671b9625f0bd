//! The table of faults: their syntax in a scenario.
//!
//! A row has the name of a fault, then its arguments, which parse, print and check themselves ([`Argument`]). A new row
//! does not compile until its effect is implemented in `world/faults/`. `generator/single_faults.rs` puts faults into
//! random scenarios.

mod arguments;
mod changes;
mod command_line;
mod rules;

pub use arguments::{
    BitRotPart, Blocked, ClockShift, Component, CopiedFiles, Corruption, CrashKind, GroupElement, PartitionGroups, Ppm,
    Rate, Round, Writes,
};
pub use changes::{Retry, Settings};
pub use command_line::{CommandLine, Mode};

use super::{
    Call, ClientId, Command, CommandKind, Endpoint, FaultDuration, MessageKind, Scenario, Target,
    argument::Argument,
    assertion::{Expectation, LeaderExpectation},
    check,
    hints::hint_for_guess,
    operation::LockAction,
    parse::{Tokens, unknown_token},
};
use bytes::Bytes;
use iosdb_core::{Index, Nanos, NodeId, NodeSet};
use std::fmt;

macro_rules! faults {
    ($(
        $(#[doc = $doc:literal])+ $name:literal $fault:ident { $($field:ident: $argument:ty),* }
        example $example:literal
    )*) => {
        $(
            $(#[doc = $doc])+
            #[derive(Clone, PartialEq, Eq, Debug)]
            pub struct $fault { $(pub $field: $argument,)* }

            impl From<$fault> for Action {
                fn from(fault: $fault) -> Self {
                    Action::$fault(fault)
                }
            }
        )*

        /// An action of the plan.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Action {
            /// `cX COMMAND`: a client begins an operation now, in addition to those it has in flight.
            Client { client: u8, command: Command, expect: Option<Expectation> },
            /// `cX lock NAME` or `cX unlock NAME`.
            Lock { client: u8, request: LockAction, expect: Option<Expectation> },
            /// `cX propose COMMAND` or `cX query QUERY`, for a service other than the store.
            Call { client: u8, call: Call, expect: Option<Expectation> },
            $($fault($fault),)*
        }

        /// The names of all faults.
        pub(crate) const NAMES: &[&str] = &[$($name,)*];

        /// The name of each fault, an example, and the text for `docs/reference/scenarios.md`.
        #[cfg(test)]
        pub(super) const TABLE: &[(&str, &str, &str)] = &[$(($name, $example, concat!($($doc),+)),)*];

        /// Reads the arguments of the fault with this name.
        fn read_fault(name: &str, rest: &mut Tokens<'_>) -> Result<Action, String> {
            match name {
                $($name => Ok($fault { $($field: Argument::read(rest)?,)* }.into()),)*
                other => unreachable!("{other} is not in the table"),
            }
        }

        impl Action {
            /// The name and arguments of a fault; `None` for a client's operation.
            fn parts(&self) -> Option<(&'static str, Vec<&dyn Argument>)> {
                match self {
                    Action::Client { .. } | Action::Lock { .. } | Action::Call { .. } => None,
                    $(Action::$fault($fault { $($field,)* }) => {
                        let arguments: Vec<&dyn Argument> = vec![$($field,)*];
                        Some(($name, arguments))
                    })*
                }
            }
        }
    };
}

// A second word in a name selects one of several faults with the same first word; `cX` stands for any client.
faults! {
    /// Waits before the next line that has no condition.
    "wait" Wait { time: Nanos }
        example "wait 1s"
    /// Asserts which member is the leader.
    "expect leader" ExpectLeader { leaders: LeaderExpectation }
        example "expect leader any within=1s"

    /// Kills a member's process. With `power`, the machine loses power instead, so unsynced writes may be lost and
    /// connections are not closed. With `for`, the member restarts after that time.
    "crash" Crash { node: Target, crash_kind: CrashKind, restart_after: Option<Nanos> }
        example "crash leader power for=1s"
    /// Crashes the whole cluster at once.
    "crash all" CrashAll { crash_kind: CrashKind, restart_after: Option<Nanos> }
        example "crash all power for=100ms"
    /// Shuts a member down gracefully. A leader first transfers its leadership. With `for`, the member restarts that
    /// long after the shutdown has finished.
    "stop" Stop { node: Target, restart_after: Option<Nanos> }
        example "stop leader for=1s"
    /// Tells the leader to transfer its leadership. If you do not name a second member, the leader chooses its
    /// successor.
    "transfer" Transfer { node: Target, to: Option<NodeId> }
        example "transfer leader"
    /// Starts a member that is down. Here, `leader` or `follower` means the member that had this role when it went
    /// down.
    "restart" Restart { node: Target }
        example "crash leader\nrestart leader"
    /// Installs the new version. The member runs it from its next start.
    "upgrade" Upgrade { node: Target }
        example "upgrade n0\nstop n0 for=10ms"
    /// Installs the old version: Ios with a lower feature level and, if you test an upgrade of your own service, its
    /// old type. The member gets the new version again when the simulator ends its faults, or when the cluster no
    /// longer supports the old version.
    "downgrade" Downgrade { node: Target }
        example "downgrade n0\nstop n0 for=10ms"
    /// Freezes a member, as SIGSTOP does. Its messages and disk results wait, while time continues.
    "pause" Pause { node: Target, fault_duration: FaultDuration }
        example "pause leader for=1s"
    /// Ends a pause. Here, `leader` or `follower` means the member that had this role when it was paused.
    "resume" Resume { node: Target }
        example "pause leader\nwait 2s\nresume leader"

    /// Drops all messages between the groups. Members and clients that are in no group are not affected. With `oneway`
    /// after the groups, only messages from a group to a group on its right are dropped.
    "partition" Partition { sides: PartitionGroups, fault_duration: FaultDuration }
        example "partition leader follower c0 | rest for=1s"
    /// Cuts a member off from all other members and from clients, in both directions.
    "isolate" Isolate { node: Target, fault_duration: FaultDuration }
        example "isolate leader for=1s"
    /// Drops all messages on these one-way links. Use it for partitions that groups cannot express, such as a ring or a
    /// chain.
    "cut" Cut { links: Vec<(Endpoint, Endpoint)>, fault_duration: FaultDuration }
        example "cut n0>n1 n1>n2 for=100ms times=3 gap=50ms"
    /// Holds back the messages on these links, including messages in flight. When the fault ends, they arrive all at
    /// once and in order. Opening connections and detecting broken ones are not affected.
    "clog" Clog { links: Vec<(Endpoint, Endpoint)>, fault_duration: FaultDuration }
        example "clog n0>n1 for=1s"
    /// Ends every partition, isolation, cut and clog.
    "heal" Heal {}
        example "isolate leader\nheal"
    /// Keeps the faults as they are until the simulator ends them: no fault begins or ends, and no member restarts.
    /// Clients still send their requests.
    "hold" Hold {}
        example "isolate leader for=10ms\nhold"
    /// Chooses new random priorities, which determine how long messages are delayed. Requires the directive `order
    /// priorities`.
    "rerank" Rerank {}
        example "order priorities links step=20ms\nrerank"

    /// Adds this delay to every operation of the member's `disk`, or to every message on the member's `links`.
    "slow" SlowDown { node: Target, component: Component, delay: Nanos, fault_duration: FaultDuration }
        example "slow leader disk 40ms for=1s"
    /// Makes the member's next disk operation fail with an I/O error. That operation's writes are readable, but no
    /// later sync makes them durable. The member stops itself. With `for`, it restarts that long after it has stopped.
    "fail" FailDisk { node: Target, restart_after: Option<Nanos> }
        example "fail leader for=1s\nc0 put k a"
    /// Fills the member's disk, so that no file can be created or extended. Creating a file fails and can leave a
    /// partial file.
    /// If several such faults overlap, the disk has space again as soon as one of them ends.
    ///
    /// With `blocked`, the disk accepts no writes at all, as after its directory was deleted or unmounted. The member
    /// is notified, and operations in progress wait until the fault ends.
    "full" FillDisk { node: Target, blocked: Blocked, fault_duration: FaultDuration }
        example "full n0 for=1s"
    /// Corrupts data on a member's disk. The simulator corrupts only data whose loss the protocol promises to survive,
    /// a limit that is called the *fault budget*. If the disk has no such data, the fault has no effect. The member
    /// notices the corruption when it next reads the data, for example at its next start. Without `index`, the record
    /// is chosen at random.
    "rot" BitRot { node: Target, part: BitRotPart, index: Option<Index>, corruption: Corruption }
        example "c0 put k a\nwait 100ms\nrot n0 body bit"
    /// Makes all unreadable bytes of a member readable again. The next start may then recover different records than
    /// earlier starts did, so the fault budget treats this fault like corruption.
    "mend" MakeReadable { node: Target }
        example "rot n0 identity unreadable\nmend n0"
    /// Cuts the machine's power and erases its disk. The member must refuse to start from then on. So it cannot be a
    /// *stable member*, which is a member that has to recover after the faults end. Before the cluster is bootstrapped,
    /// this fault has an effect only if the scenario sets `disk beyond=on`.
    "wipe" WipeDisk { node: Target }
        example "wipe n0"
    /// Makes the disk report syncs that it does not perform. If the power fails before the member's next restart, every
    /// write since the start of this fault is lost. Allowed only if the quorums would still intersect as required
    /// without this member.
    "lie" FakeSyncs { node: Target }
        example "unsafe\nlie n0"
    /// Copies the member's data directory, as `cp` would see it at that time. `restore` uses the copy.
    "copy" CopyDisk { node: Target }
        example "copy leader"
    /// Cuts the machine's power, and starts the member from the copy that `copy` has made. This is allowed in two
    /// cases. In the first case, the restore is undetectable, and the quorums would still intersect as required without
    /// this member. In the second case, every other running member knows of a later start of the member. The member
    /// then has to stop itself, so it cannot be a stable member.
    /// With `files`, the files are copied back instead of the whole disk. A member of a cluster at the newest feature
    /// level then recognizes the copy, so this is also allowed wherever `move` is.
    "restore" RestoreDisk { node: Target, files: CopiedFiles }
        example "unsafe\nat 1s copy n0\nrestore n0"
    /// Starts a second process from a copy of a running member's disk. The clone exits when the original does, or
    /// earlier. With `files`, which needs the line `lifecycle`, the clone recognizes that it is a copy.
    "clone" CloneMember { node: Target, files: CopiedFiles }
        example "at 1s clone n0"
    /// Kills a member, moves its data directory to another file system, and starts it again. The directory lacks
    /// nothing, but the member treats it as a copy. Allowed if the cluster is at the newest feature level, and can
    /// repair one more corrupted disk.
    "move" MoveDisk { node: Target }
        example "cluster capacities=on upgraded_capacities=on\nat 1s move n0"
    /// Makes the member's clock run fast or slow, by this many parts per million.
    "skew" Skew { node: Target, ppm: Ppm }
        example "skew leader -400"

    /// Freezes a client.
    "pause cX" PauseClient { client: ClientId, fault_duration: FaultDuration }
        example "pause c0 for=1s"
    /// Breaks all connections of a client. The client reconnects and continues.
    "disconnect" Disconnect { client: ClientId }
        example "disconnect c0"
    /// Kills a client's process, so its pending operations end with an unknown outcome. A new process with a new
    /// session replaces it.
    "crash cX" CrashClient { client: ClientId }
        example "crash c0"
    /// Shuts a client down gracefully. The client completes its operations and closes its session. Then a new
    /// process replaces it.
    "close" CloseClient { client: ClientId }
        example "close c0"

    /// Makes the clock of the member's machine jump, and jump the other way when the fault ends. As on a real server,
    /// the member never sees time go back. After a jump backward, the member's time stands still,
    /// apart from one nanosecond each time the clock is read, until the machine's clock has caught up.
    "jump" Jump { node: Target, shift: ClockShift, fault_duration: FaultDuration }
        example "jump leader -2s"
    /// Shifts the time of day on these machines by this much, until the fault ends.
    "date" SetDate { shift: ClockShift, nodes: NodeSet, fault_duration: FaultDuration }
        example "date -45s n0 n1 for=1s"

    /// Queries a member's status, lets it defragment its memory, and sends it requests that it must reject.
    "inspect" Inspect { node: Target }
        example "inspect leader"
    /// Makes the member report wrong hashes of its state, as if its memory were corrupted.
    "miscount" ReportWrongHashes { node: Target, fault_duration: FaultDuration }
        example "miscount follower for=1s"
    /// Flips a bit of a current or past value in the member's memory. If the member stops, it is restarted.
    "flip" FlipBit { node: Target }
        example "c0 put k a\nflip leader"
    /// Tells all members of a view with this round number, so that later leaders have higher views.
    "outbid" Outbid { round: Round }
        example "outbid 100"
    /// Sends the leader a rejection, as if a peer had promised a higher view in memory. If a quorum still follows the
    /// leader, the leader moves to an even higher view and keeps its pending requests.
    "reject" Reject { node: Target }
        example "reject leader"
    /// Delivers old messages of this kind again to members that have since restarted or promised another view. Each
    /// copy arrives just before a new message of the same kind, when the member is likely to be waiting for such a
    /// message.
    "echo" Echo { kind: MessageKind }
        example "echo Promise"
    /// Requests a configuration change at a member. Only a leader accepts the request, and only if no other change is
    /// in progress.
    "change" Change { node: Target, settings: Settings }
        example "at 1s change leader quorum=all-in"
    /// Cuts the machine's power and replaces its disk. The member rejoins with an empty disk. At each repetition of the
    /// fault, an operator asks the leader to make the member a voter again. Without `times`, the member never votes
    /// again.
    "replace" Replace { node: Target, fault_duration: FaultDuration }
        example "replace n0 for=100ms times=5"
    /// Works like `replace`, but the member itself asks to become a voter, once its old disk has been silent for this
    /// long.
    "replace auto" AutoReplace { node: Target, after: Nanos }
        example "at 1s replace auto n0 200ms"
    /// Changes the membership to these machines, by one step at each repetition of the fault. Spare machines join with
    /// empty disks, a leader that is to be removed transfers its leadership, and then the change is requested. A change
    /// is requested only if the stable members would still form a quorum for each phase.
    "members" Members { nodes: NodeSet, fault_duration: FaultDuration }
        example "cluster members=4 spares=1\nmembers n1 n2 n3 for=100ms times=5"
    /// Repeats `change leader` until the cluster reaches the given epoch (through this change or any other), or until
    /// the faults end.
    "reconfigure" Reconfigure { retry: Retry, settings: Settings }
        example "reconfigure until=1 every=50ms window=4"

    /// Restarts a machine with another command line. The mode `new`, `existing` or `auto` comes first. These options
    /// may follow, in this order: a list of machines, `token=N`, `opening=DURATION` (how long it takes to read the data
    /// directory), `moved` and `renamed` (a copied directory uses the address or the name of its new machine), `force`
    /// and `repeat` (`force` applies even if the previous start had it too).
    "start" StartMember { node: Target, command: CommandLine }
        example "lifecycle\nstart n0 new n0 n1 token=7 force"
    /// Reserves an id for the machine, as `etcdctl member add` does. If a voter already has the machine's address, that
    /// voter is removed instead.
    "add" AddMember { node: Target }
        example "lifecycle\ncluster members=4 spares=1\nat 3s add n3\nstart n3 existing"
    /// Works like `add`, but the machine stays a learner, as with `etcdctl member add --learner`.
    "add-learner" AddLearner { node: Target }
        example "lifecycle\ncluster members=4 spares=1\nat 3s add-learner n3\nstart n3 existing"
    /// Stops the member, runs `ios recover takeover` and accepts any data loss, and starts the member again.
    "takeover" TakeOver { node: Target }
        example "lifecycle\ntakeover n0"
    /// Saves the state on the machine's disk as a backup.
    "backup" SaveBackup { node: Target }
        example "lifecycle\nbackup leader"
    /// Replaces the machine's data directory with the saved backup, as `etcdutl snapshot restore` does.
    "unpack" UnpackBackup { node: Target }
        example "lifecycle\nbackup leader\nunpack n0"
    /// Disconnects the machine from the first of its two networks for the rest of the run. Its connections in that
    /// network are reset, so the members must use their second peer URLs.
    "lose-network" LoseNetwork { node: Target }
        example "lifecycle\nlose-network n0"

    /// Overloads the cluster. The clients take turns starting large writes, without waiting for earlier writes to
    /// finish. `c0` takes part only if
    /// it is the only client.
    "load" Load { writes: Writes }
        example "load writes=5 value=4000 over=1s"
    /// Throttles the member's disk, or each of its links to other members, to this many bytes per second.
    "narrow" Throttle { node: Target, component: Component, to: Rate, fault_duration: FaultDuration }
        example "narrow leader links 50000 for=1s"
}

impl Action {
    pub(crate) fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let first = rest.next("an action")?;
        if let Some(ClientId(client)) = ClientId::parse(first) {
            if let Some(call) = Call::read(rest)? {
                return Ok(Action::Call { client, call, expect: Expectation::read(rest)? });
            }
            return Ok(match LockAction::read(rest)? {
                Some(request) => Action::Lock { client, request, expect: Expectation::read(rest)? },
                None => {
                    let command = Command::parse(&String::from_utf8_lossy(&rest.next_token("a command")?.bytes))?;
                    Action::Client { client, command, expect: Expectation::read(rest)? }
                }
            });
        }
        let second = rest.peek().unwrap_or_default();
        check::require(first != "expect" || second == "leader", || {
            "expected \"expect leader ...\", or a request as in \"c0 get k expect a\"".into()
        })?;
        check::require(!rest.contains("for"), || "a duration is written as for=1s".into())?;
        let matches_both_words = |name: &&&str| match name.split_once(' ') {
            Some((first_word, "cX")) => first_word == first && ClientId::parse(second).is_some(),
            Some((first_word, second_word)) => first_word == first && second_word == second,
            None => false,
        };
        let one_word_names = || NAMES.iter().filter(|name| !name.contains(' '));
        let found = NAMES.iter().find(matches_both_words).or_else(|| one_word_names().find(|name| **name == first));
        let Some(name) = found else {
            let known: Vec<&str> = one_word_names().copied().collect();
            return Err(hint_for_guess(first).unwrap_or_else(|| unknown_token("action", first, known)));
        };
        if name.split_once(' ').is_some_and(|(_, second_word)| second_word == second) {
            rest.take(second);
        }
        read_fault(name, rest)
    }

    /// Checks that everything the action refers to exists. `has_trigger` says whether the action's line waits for a
    /// protocol event.
    pub(crate) fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        rules::check_mode(self, scenario)?;
        self.client().map_or(Ok(()), |client| check::client(scenario, client))?;
        if let Action::Lock { request, .. } = self {
            check::require(!scenario.workload.has_operations() || !request.name.starts_with(b"k"), || {
                "the workload uses the names that begin with k".into()
            })?;
        }
        self.expectation().map_or(Ok(()), |expectation| expectation.check(self))?;
        if let Action::Client { command, .. } = self {
            return command.check(scenario, self);
        }
        let Some((_, arguments)) = self.parts() else { return Ok(()) };
        arguments.iter().try_for_each(|argument| argument.check(scenario, has_trigger))?;
        rules::check(self, scenario)
    }

    /// The client that sends a request, if the action is one.
    pub fn client(&self) -> Option<u8> {
        match self {
            Action::Client { client, .. } | Action::Lock { client, .. } | Action::Call { client, .. } => Some(*client),
            _ => None,
        }
    }

    /// The encoded watch that the action begins, if any.
    pub(crate) fn watch(&self) -> Option<&Bytes> {
        match self {
            Action::Client { command: Command { kind: CommandKind::Watch { watch, .. }, .. }, .. } => Some(watch),
            _ => None,
        }
    }

    pub(crate) fn expectation(&self) -> Option<&Expectation> {
        match self {
            Action::Client { expect, .. } | Action::Lock { expect, .. } | Action::Call { expect, .. } => {
                expect.as_ref()
            }
            _ => None,
        }
    }

    /// Whether the action has the keyword `leader` or `follower` in place of a member.
    pub(crate) fn targets_by_role(&self) -> bool {
        match self {
            Action::Partition(Partition { sides, .. }) => sides
                .groups
                .iter()
                .flatten()
                .any(|party| matches!(party, GroupElement::Leader | GroupElement::Follower)),
            // These refer to the member that had the role when it stopped.
            Action::Restart(_) | Action::Resume(_) => false,
            other => matches!(other.target(), Some(Target::Leader | Target::Follower)),
        }
    }

    /// The time until the fault ends by itself for the last time; zero if it never does.
    pub(crate) fn total_duration(&self) -> Nanos {
        self.parts()
            .and_then(|(_, arguments)| arguments.iter().map(|argument| argument.total_duration()).max())
            .unwrap_or(Nanos::ZERO)
    }

    /// The member that the action applies to, if there is one.
    pub fn target(&self) -> Option<Target> {
        self.parts().and_then(|(_, arguments)| arguments.iter().find_map(|argument| argument.target()))
    }

    /// Whether the action empties the disk of its target.
    pub(crate) fn empties_disk(&self) -> bool {
        matches!(self, Action::WipeDisk(_) | Action::Replace(_) | Action::AutoReplace(_))
    }

    /// How long the fault lasts, if it ends automatically.
    pub(crate) fn fault_duration(&self) -> Option<FaultDuration> {
        self.parts().and_then(|(_, arguments)| arguments.iter().find_map(|argument| argument.fault_duration()))
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.parts()) {
            (Action::Call { client, call, .. }, _) => write!(f, "c{client} {call}"),
            (Action::Lock { client, request, .. }, _) => write!(f, "c{client} {request}"),
            (Action::Client { client, command, .. }, _) => write!(f, "c{client} {command}"),
            (_, Some((name, arguments))) => {
                f.write_str(name.trim_end_matches(" cX"))?;
                arguments.iter().try_for_each(|argument| argument.write(f))
            }
            (_, None) => Ok(()),
        }?;
        self.expectation().map_or(Ok(()), |expectation| write!(f, " {expectation}"))
    }
}
