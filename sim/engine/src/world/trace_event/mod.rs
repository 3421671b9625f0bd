//! The trace of a run: a stream of typed events in the order in which they happen.
//!
//! A trace has two kinds of reader. Code matches on the variants, for example to draw a diagram or to explain the run.
//! It follows a message by its [`MessageId`], and a disk operation by its number. People read the lines that
//! [`TraceEvent`] prints. The trace shows what the nodes believe, and also facts that no node knows, such as the time
//! at which a batch is chosen.
//!
//! ```text
//! Sent ──┬─> Delivered                       once for each copy that arrives,
//!        ├─> HeldByPause ─> Delivered        if it waits for a paused receiver,
//!        ├─> HeldByClog ──> Delivered        if it waits on a clogged (stalled) link,
//!        ├─> Lost                            if it is lost on the way, or its receiver is down,
//!        └─> (nothing)                       if it is still on its way when the run ends
//!
//! DiskSubmitted ──┬─> Synced, Durable              a disk operation succeeds,
//!                 ├─> SyncFailed                   fails,
//!                 └─> Crashed / Fenced / Stopped   or never ends; PowerLost reports the outcome of unsynced writes
//! ```
//!
//! Events are only constructed when a run is traced, and tracing never influences a run.

use super::{disk::CrashCorruption, network::BlockId, scheduled::IncarnationNumber};
use crate::{
    oracle::Violation,
    scenario::{Action, Endpoint, event::MessageFields, faults::Component},
};
use iosdb_checker::history::Outcome;
use iosdb_core::{
    Digest, DiskError, Fault, FileId, Index, Nanos, NodeEvent, NodeId, NodeSet, OpId, Time, View, client::ClientEvent,
    journal::Fact,
};

mod display;

pub use super::client::Origin;
pub use display::Reply;

/// Receives the events of a trace, each with its time.
pub type Listener = Box<dyn FnMut(Time, &TraceEvent)>;

/// Identifies one message of a run, including all its copies. A broadcast is one message for each receiver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct MessageId(pub u32);

/// Why a message does not arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// When the message was sent, its link was blocked by a partition, an isolation or a cut.
    CutOff,
    /// Dropped at random or by the scenario.
    Dropped,
    /// Its link was at capacity.
    LinkFull,
    /// It arrived at a member that was down.
    ReceiverDown,
    /// It arrived on a connection that one end had closed, or at another incarnation of the member.
    ConnectionClosed,
    /// The queue of its paused receiver was full.
    ReceiverFull,
    /// Its bytes changed on the way, so the receiver closed the connection.
    Corrupted,
}

/// Describes the start or the end of a fault that affects a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FaultText {
    /// One or a few words for a diagram.
    pub label: &'static str,
    /// The text for a line of the trace. It is printed after the member's name.
    pub trace: String,
    /// A sentence for the explanation, which describes the run in prose.
    pub explanation: String,
}

/// The kind of a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskOperationKind {
    Create,
    /// A write together with its sync.
    Write,
    Remove,
    Read,
}

/// One trace event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TraceEvent {
    // ---- Messages.
    /// A message was handed to the network.
    Sent {
        message_id: MessageId,
        from: Endpoint,
        to: Endpoint,
        fields: MessageFields,
        text: String,
    },
    /// The network will deliver several copies of the message.
    Duplicated {
        message_id: MessageId,
        /// The total number of copies.
        copies: u8,
    },
    /// The message, or this copy of it, never arrives.
    Lost {
        message_id: MessageId,
        reason: Loss,
    },
    /// The message arrived at a paused receiver and is queued there.
    HeldByPause {
        message_id: MessageId,
    },
    /// The message waits at the receiving end of a clogged link.
    HeldByClog {
        message_id: MessageId,
    },
    /// The receiver processes the message.
    Delivered {
        message_id: MessageId,
    },

    // ---- Members and their machines.
    Started {
        node: NodeId,
        /// The member's incarnation, from 1.
        incarnation: IncarnationNumber,
    },
    /// A member refuses to start because of the contents of its disk.
    StartRejected {
        node: NodeId,
        reason: String,
    },
    /// An injected fault crashed a member.
    Crashed {
        node: NodeId,
        /// True if the machine lost power. Otherwise only the process died, and everything it had written stays
        /// readable.
        lost_power: bool,
    },
    /// What a power loss did to the unsynced writes. This event follows `Crashed`.
    PowerLost {
        node: NodeId,
        crash_corruption: CrashCorruption,
    },
    /// A member stopped ("fenced") itself, because it detected a fault.
    Fenced {
        node: NodeId,
        fault: Fault,
    },
    /// A member shut down cleanly, as requested.
    Stopped {
        node: NodeId,
    },
    /// A member or a client is paused.
    Paused {
        endpoint: Endpoint,
    },
    Resumed {
        endpoint: Endpoint,
    },
    /// A member was woken by its deadline or by the end of a loop iteration.
    Woken {
        node: NodeId,
        /// True if the end of a loop iteration woke the member, false if its deadline did.
        is_end_of_iteration: bool,
    },
    /// A member learns that its link to a peer works or is broken.
    LinkChanged {
        /// The member that is notified.
        node: NodeId,
        peer: NodeId,
        up: bool,
    },
    /// A member reports a trace event of its own: a promise, an acceptance, a commit, a change of leader. This is what
    /// the member believes, which need not be true.
    NodeEvent {
        node: NodeId,
        node_event: NodeEvent,
    },
    /// A batch is in fact chosen: a phase 2 quorum has it on durable storage, whether or not any member knows yet.
    Chosen {
        view: View,
        index: Index,
        digest: Digest,
    },
    /// A member was stopped in the middle of a step, so its remaining outputs are never performed.
    OutputsDropped {
        node: NodeId,
        /// The number of outputs that were dropped.
        outputs: usize,
    },

    // ---- Disks.
    /// A disk operation was submitted. Its writes are not durable yet.
    DiskSubmitted {
        node: NodeId,
        incarnation: IncarnationNumber,
        /// Unique within one incarnation.
        op: OpId,
        file: FileId,
        work: DiskOperationKind,
        /// The facts, such as promises and acceptances, that the written bytes contain.
        facts: Vec<Fact>,
    },
    /// A disk operation succeeded; its writes are durable.
    Synced {
        node: NodeId,
        incarnation: IncarnationNumber,
        op: OpId,
    },
    /// A disk operation failed.
    SyncFailed {
        node: NodeId,
        incarnation: IncarnationNumber,
        op: OpId,
        error: DiskError,
    },
    /// The facts of a write are now durable, so they survive any crash of the member. This event follows `Synced`.
    Durable {
        node: NodeId,
        facts: Vec<Fact>,
    },

    // ---- Faults.
    /// A line of the fault plan is executed. The next events show its effects.
    PlanAction {
        /// The line's position in the plan.
        line: usize,
        action: Action,
        /// The member that the action applies to.
        target: Option<NodeId>,
    },
    /// The action of the preceding `PlanAction` had no effect.
    NoEffect {
        reason: &'static str,
        /// The line's position in the plan.
        line: usize,
    },
    /// Links are cut: messages sent along them are lost.
    CutOff {
        /// Identifies this blockage of links, so that `CutEnded` can refer to it.
        block: BlockId,
        /// Pairs of sender and receiver.
        links: Vec<(Endpoint, Endpoint)>,
    },
    /// A cut has ended.
    CutEnded {
        /// The cut that ended; `None` if all cuts ended.
        block: Option<BlockId>,
    },
    /// Links are clogged: messages on them wait.
    Clogged {
        /// Identifies this blockage of links, so that `ClogEnded` can refer to it.
        block: BlockId,
        /// Pairs of sender and receiver.
        links: Vec<(Endpoint, Endpoint)>,
    },
    /// A clog has ended.
    ClogEnded {
        block: BlockId,
    },
    /// The priorities that decide the order of messages have changed.
    PrioritiesChanged {
        /// The links that have an extra delay, each with that delay.
        delays: Vec<((Endpoint, Endpoint), Nanos)>,
    },
    /// A fault of a member took effect or ended. This variant describes the fault only as text; a fault that programs
    /// must recognise has its own variant.
    Fault {
        node: NodeId,
        text: FaultText,
    },
    /// A member's disk or links are slower by the given time; the time is zero when the slowdown ends.
    Slowed {
        node: NodeId,
        component: Component,
        delay: Nanos,
    },
    /// The phase with faults (the safety phase) is over: no more faults are injected into these members. The links
    /// among these members work, and so do the links of all clients.
    Healed {
        nodes: NodeSet,
    },

    // ---- Clients.
    /// A client begins an operation.
    OperationBegan {
        client: u8,
        /// The operation's number within the client, from 1. The numbers of recipes, and of workloads other than the
        /// main one, are above [`OPERATIONS_MAX`](crate::scenario::check::OPERATIONS_MAX).
        number: u32,
        /// The request as text.
        request: String,
        origin: Origin,
        /// Whether the operation depends on a quorum, so that a reply shows that the cluster works and a long wait
        /// shows that it does not. It is false for a stale read, and for a call that waits for a lock.
        needs_quorum: bool,
    },
    /// An operation has completed, as far as the client knows.
    OperationEnded {
        client: u8,
        number: u32,
        outcome: Outcome,
        /// If the outcome is not `Done`, the reason. If it is `Done` but contains no replies, the reply as text.
        reason: Option<String>,
    },
    /// A client reports a trace event of its own, for example that it retries or tries another member.
    ClientEvent {
        client: u8,
        client_event: ClientEvent,
    },
    /// A client opens a connection to a member.
    Connecting {
        client: u8,
        node: NodeId,
    },
    /// A client's connection attempt has succeeded.
    Connected {
        client: u8,
        node: NodeId,
    },
    ConnectionBroken {
        client: u8,
        node: NodeId,
    },
    /// A client obtains, uses or loses a lock, a leadership or a semaphore permit. The variant also reports that a
    /// client observes the leader of an election, or uses a stream of etcd's protocol.
    ClientActivity {
        client: u8,
        /// A word or two for diagrams.
        label: &'static str,
        /// The rest of a sentence that begins with the client's name.
        text: String,
    },
    /// A client's process died and a new one replaces it. The outcome of its pending operations is unknown.
    ClientCrashed {
        client: u8,
    },
    /// All connections of a client break.
    Disconnected {
        client: u8,
    },

    /// A comment of the simulator on the run, such as the result of an assertion.
    Remark(String),

    // ---- The end.
    /// An oracle was violated. This is the last event of a trace.
    Violated(Violation),
}
