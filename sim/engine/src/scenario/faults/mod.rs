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
    BitRotPart, Blocked, ClockShift, Component, Corruption, CrashKind, GroupElement, PartitionGroups, Ppm, Rate, Round,
    Writes,
};
pub use changes::{Retry, Settings};
pub use command_line::{CommandLine, Mode};

use super::{
    Call, ClientId, Command, CommandKind, Endpoint, FaultDuration, MessageKind, Scenario, Target,
    argument::Argument,
    assertion::{Expectation, LeaderExpectation},
    check,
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
    /// Lets time pass before the next line without a condition.
    "wait" Wait { time: Nanos }
        example "wait 1s"
    /// Asserts who leads.
    "expect leader" ExpectLeader { leaders: LeaderExpectation }
        example "expect leader any within=1s"

    /// Kills a node's process. With `power`, the machine loses power: unsynced writes may be lost, and no connection is
    /// closed. The node restarts after `for`.
    "crash" Crash { node: Target, crash_kind: CrashKind, restart_after: Option<Nanos> }
        example "crash leader power for=1s"
    /// Crashes the whole cluster at once.
    "crash all" CrashAll { crash_kind: CrashKind, restart_after: Option<Nanos> }
        example "crash all power for=100ms"
    /// Requests an orderly shutdown. A leader hands over its leadership first. `for` counts from the end of
    /// the shutdown.
    "stop" Stop { node: Target, restart_after: Option<Nanos> }
        example "stop leader for=1s"
    /// An operator tells a node to hand over its leadership. Without a second node, it chooses its successor.
    "transfer" Transfer { node: Target, to: Option<NodeId> }
        example "transfer leader"
    /// Starts a node that is down. A role means the member that had it when it went down.
    "restart" Restart { node: Target }
        example "crash leader\nrestart leader"
    /// Installs the new program, which the node runs from its next start on.
    "upgrade" Upgrade { node: Target }
        example "upgrade n0\nstop n0 for=10ms"
    /// Installs the old program: Ios with a lower level, and the old type of an upgrade of your own service. A node
    /// that is healed, or whose cluster has gone beyond that program, gets the new one.
    "downgrade" Downgrade { node: Target }
        example "downgrade n0\nstop n0 for=10ms"
    /// The node processes no input. Messages and disk completions wait, and time continues.
    "pause" Pause { node: Target, fault_duration: FaultDuration }
        example "pause leader for=1s"
    /// Ends a pause. A role means the member that had it then.
    "resume" Resume { node: Target }
        example "pause leader\nwait 2s\nresume leader"

    /// Messages from one group to another are lost from now on. Endpoints that are not in any group are not affected.
    /// With `oneway` after the groups, only messages to later groups are lost.
    "partition" Partition { sides: PartitionGroups, fault_duration: FaultDuration }
        example "partition leader follower c0 | rest for=1s"
    /// Cuts a node off from all other members and from clients, in both directions.
    "isolate" Isolate { node: Target, fault_duration: FaultDuration }
        example "isolate leader for=1s"
    /// Messages sent on these links are lost from now on. Shapes that groups cannot express (a ring, a chain, a random
    /// graph) are written as lists of links.
    "cut" Cut { links: Vec<(Endpoint, Endpoint)>, fault_duration: FaultDuration }
        example "cut n0>n1 n1>n2 for=100ms times=3 gap=50ms"
    /// Messages on these links wait, including those already in flight, and arrive in order and all at once when the
    /// clog ends. Opening connections and detecting broken ones are not affected.
    "clog" Clog { links: Vec<(Endpoint, Endpoint)>, fault_duration: FaultDuration }
        example "clog n0>n1 for=1s"
    /// Ends every partition, isolation, cut and clog.
    "heal" Heal {}
        example "isolate leader\nheal"
    /// Draws new priorities, which decide how long messages are delayed. Requires the directive `order priorities`.
    "rerank" Rerank {}
        example "order priorities links step=20ms\nrerank"

    /// Every operation of the `disk`, or every message on the `links` of the node, takes this much longer.
    "slow" SlowDown { node: Target, component: Component, delay: Nanos, fault_duration: FaultDuration }
        example "slow leader disk 40ms for=1s"
    /// The next disk operation that completes on the node fails with an I/O error. That operation's writes are
    /// readable, but no later sync makes them durable. The node stops itself; `for` counts from then.
    "fail" FailDisk { node: Target, restart_after: Option<Nanos> }
        example "fail leader for=1s\nc0 put k a"
    /// The node's disk has no space for a new file or a longer one. Creating a file fails and can leave a partial file.
    /// If several such faults overlap, the disk has space again as soon as one of them ends.
    ///
    /// With `blocked`, the disk accepts no writes at all, as after its directory was deleted or unmounted. The driver
    /// notifies the node, and operations in progress wait until the fault ends.
    "full" FillDisk { node: Target, blocked: Blocked, fault_duration: FaultDuration }
        example "full n0 for=1s"
    /// Damages durable bytes of a node, within the *fault budget*: only where the protocol promises to survive the
    /// damage. If the disk has no such bytes, the fault has no effect and does not count as
    /// fired. A node notices the damage only at its next start. Without `index`, the record is chosen at random.
    "rot" BitRot { node: Target, part: BitRotPart, index: Option<Index>, corruption: Corruption }
        example "c0 put k a\nwait 100ms\nrot n0 body bit"
    /// All unreadable bytes of a node become readable again. The next start may then recover other records than those
    /// that earlier starts relied on, so the fault budget treats this like damage.
    "mend" MakeReadable { node: Target }
        example "rot n0 identity unreadable\nmend n0"
    /// The machine loses power and its disk loses everything. The node must refuse to start from then on, so it cannot
    /// be a *stable member*: one that must make progress in the liveness phase. Before the cluster is bootstrapped,
    /// this fault has an effect only if the scenario sets `disk beyond=on`.
    "wipe" WipeDisk { node: Target }
        example "wipe n0"
    /// From now on the disk reports syncs that it does not perform, and a power loss in this incarnation of the node
    /// undoes every write made since the fault began. Allowed only if the quorums would still intersect as required
    /// without this member.
    "lie" FakeSyncs { node: Target }
        example "unsafe\nlie n0"
    /// Copies the node's data directory, as a program that reads its files would see it at that moment.
    "copy" CopyDisk { node: Target }
        example "copy leader"
    /// The machine loses power, the copy made by `copy` replaces the contents of its disk, and the node starts from
    /// that copy. This is allowed in two cases:
    ///
    /// - The restore is undetectable, and the quorums would still intersect as required without this member.
    /// - Every other running member knows a later incarnation of the node. The node then has to stop itself, so it
    ///   cannot be a stable member.
    "restore" RestoreDisk { node: Target }
        example "unsafe\nat 1s copy n0\nrestore n0"
    /// A second process starts from a copy of the running node's disk. It ends with the node at the latest.
    "clone" CloneMember { node: Target }
        example "at 1s clone n0"
    /// Sets the rate error of the node's clock, in parts per million.
    "skew" Skew { node: Target, ppm: Ppm }
        example "skew leader -400"

    /// A client processes no input.
    "pause cX" PauseClient { client: ClientId, fault_duration: FaultDuration }
        example "pause c0 for=1s"
    /// All connections of a client break. It opens new ones and continues.
    "disconnect" Disconnect { client: ClientId }
        example "disconnect c0"
    /// A client's process dies, and its pending operations end with an unknown outcome. A new process with a new
    /// session replaces it.
    "crash cX" CrashClient { client: ClientId }
        example "crash c0"
    /// A client's process ends in an orderly way: it completes its operations and closes its session. Then a new
    /// process replaces it.
    "close" CloseClient { client: ClientId }
        example "close c0"

    /// The clock of the node's machine jumps, and jumps the other way when the fault ends. The driver never passes a
    /// decreasing time to the node, neither here nor in `runtime`. After a jump backward the node's time stands still,
    /// apart from one nanosecond each time the clock is read, until the machine's clock has caught up.
    "jump" Jump { node: Target, shift: ClockShift, fault_duration: FaultDuration }
        example "jump leader -2s"
    /// The time of day on these machines is set wrong by this much. It is corrected when the fault ends.
    "date" SetDate { shift: ClockShift, nodes: NodeSet, fault_duration: FaultDuration }
        example "date -45s n0 n1 for=1s"

    /// An operator queries the status of a node, and sends it requests that it must refuse.
    "inspect" Inspect { node: Target }
        example "inspect leader"
    /// The node reports wrong hashes of its state, as if its memory were damaged.
    "miscount" ReportWrongHashes { node: Target, fault_duration: FaultDuration }
        example "miscount follower for=1s"
    /// A bit of a current or past value flips in the memory of the node. If the node stops, it is restarted.
    "flip" FlipBit { node: Target }
        example "c0 put k a\nflip leader"
    /// All nodes learn of a view with this round, so that the next leaders have views above it.
    "outbid" Outbid { round: Round }
        example "outbid 100"
    /// A leader is rejected, as by a peer that has promised a higher view in memory. If a quorum follows the leader, it
    /// moves to a view above that one, and keeps its requests.
    "reject" Reject { node: Target }
        example "reject leader"
    /// From now on, members get old messages of this kind again, once they have restarted or promised another view. The
    /// copies arrive just before new messages of the kind, so when the member is likely to wait for one.
    "echo" Echo { kind: MessageKind }
        example "echo Promise"
    /// An operator requests a configuration change at a node. Only a leader accepts it, and only if no other change is
    /// in progress.
    "change" Change { node: Target, settings: Settings }
        example "at 1s change leader quorum=all-in"
    /// The machine loses power and all data on its disk. An empty disk joins the cluster instead. At each repetition of
    /// the fault, an operator asks the leader to promote the new disk to voter. Without `times`, it never votes.
    "replace" Replace { node: Target, fault_duration: FaultDuration }
        example "replace n0 for=100ms times=5"
    /// Like `replace`, but the new disk asks for the vote itself, once the old disk has been silent that long.
    "replace auto" AutoReplace { node: Target, after: Nanos }
        example "at 1s replace auto n0 200ms"
    /// An operator moves the membership towards this set of machines, by one step at each repetition of the fault:
    /// spare machines join with empty disks, a leader that is to be removed hands over its leadership, and the change
    /// is requested. A change is requested only if the stable members would still form a quorum for each phase.
    "members" Members { nodes: NodeSet, fault_duration: FaultDuration }
        example "cluster members=4 spares=1\nmembers n1 n2 n3 for=100ms times=5"
    /// Repeats `change leader` until the cluster reaches the given epoch (through this change or any other), or until
    /// the faults end.
    "reconfigure" Reconfigure { retry: Retry, settings: Settings }
        example "reconfigure until=1 every=50ms window=4"

    /// Restarts a machine with another command line: `new`, `existing` or `auto`, and optionally machines, `token=N`,
    /// `opening=DURATION` (the time to read the directory), `moved` and `renamed` (a copy uses the address and the
    /// name of its own machine), `force` and `repeat`, in this order.
    "start" StartMember { node: Target, command: CommandLine }
        example "lifecycle\nstart n0 new n0 n1 token=7 force"
    /// Reserves an id for the machine, as `etcdctl member add` does. A voter at its address is removed instead.
    "add" AddMember { node: Target }
        example "lifecycle\ncluster members=4 spares=1\nat 3s add n3\nstart n3 existing"
    /// Like `add`, but the machine stays a learner, as with `etcdctl member add --learner`.
    "add-learner" AddLearner { node: Target }
        example "lifecycle\ncluster members=4 spares=1\nat 3s add-learner n3\nstart n3 existing"
    /// Ends the process, runs `ios recover takeover` with any loss accepted, and starts the member again.
    "takeover" TakeOver { node: Target }
        example "lifecycle\ntakeover n0"
    /// Saves the state on the machine's disk as a backup.
    "backup" SaveBackup { node: Target }
        example "lifecycle\nbackup leader"
    /// Puts that backup in place of the machine's directory, as `etcdutl snapshot restore` does.
    "unpack" UnpackBackup { node: Target }
        example "lifecycle\nbackup leader\nunpack n0"

    /// Clients take turns starting large writes, without waiting for earlier writes to finish. `c0` takes part only if
    /// it is the only client.
    "load" Load { writes: Writes }
        example "load writes=5 value=4000 over=1s"
    /// Throttles the node's disk, or each of its links to other members, to this many bytes per second.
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
        let name =
            found.ok_or_else(|| unknown_token("action", first, one_word_names().copied().collect::<Vec<_>>()))?;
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
            check::require(scenario.workload.ops == 0 || !request.name.starts_with(b"k"), || {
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
