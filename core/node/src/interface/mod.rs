//! The interface between a node and its driver: [`Input`]s and [`Output`]s.
//!
//! A driver feeds inputs and performs outputs. It may perform outputs of different kinds in any order; only
//! [`Output::Disk`] operations must keep their order among themselves. The driver may crash between any two outputs,
//! because the core holds back everything that depends on state that is not durable yet. All types here can be
//! serialised, so that a live node can record its inputs and the simulator can replay them.

mod disk;
mod fault;
mod last_round;
mod node_event;

pub use disk::{DiskAction, DiskError, DiskResult, FileId, ReadDisk};
pub use fault::Fault;
pub use last_round::LastRound;
pub use node_event::{Ignored, Learned, NodeEvent, StepDown, Timer};

use crate::{
    caller::{CallerRef, permissions::Denial},
    ids::{ConnectionId, NodeId, NodeSet, OpId, Revision},
    limits::Limit,
    message::{ClientRequest, ClientResponse, Hello, PeerMessage, Quarantine, lineage::Start},
};
use alloc::{boxed::Box, vec::Vec};
use serde::{Deserialize, Serialize};

/// An event that the driver reports to the node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Input {
    /// A message arrived. Messages may be lost, repeated, reordered or very late.
    Peer {
        /// The sender, as identified by the link's `Hello`.
        from: NodeId,
        message: PeerMessage,
    },
    /// A link to a peer came up or went down.
    Link { peer: NodeId, up: bool },
    /// A client sent a request.
    Client { connection: ConnectionId, request: ClientRequest },
    /// Backpressure: the buffer of responses for a client is full, or has drained again. While the buffer is full, the
    /// node holds back the client's reads. Limiting the requests would not be enough, because a short query may have a
    /// long result. A driver that never sends this input must queue every response itself.
    FlowControl {
        connection: ConnectionId,
        /// Whether the client can take more responses.
        open: bool,
    },
    /// A client's connection was closed.
    ClientClosed { connection: ConnectionId },
    /// A disk operation completed.
    Disk { op: OpId, result: DiskResult },
    /// The time returned by [`crate::Node::deadline`] has come.
    Wake,
    /// Shut down: complete what is in progress, then return [`Output::Stopped`].
    Shutdown,
    /// The disk has begun to reject all writes, or has begun to accept writes again. Pending operations complete only
    /// once the disk accepts writes, which may never happen. A driver sends this input as soon as it notices a problem,
    /// such as a deleted data directory, because the node itself would notice only with its next write.
    DiskBlocked {
        /// Whether the disk rejects writes.
        blocked: bool,
    },
    /// A snapshot, or a segment that is no longer written, has disappeared. The node replaces it. Without this input,
    /// the scrubber notices later.
    FileMissing { file: FileId },
    /// Bulk data is moving on the link to a peer, and may delay other messages. The
    /// [`Outbox`](crate::wire::Outbox) tells the driver when to report this.
    Transferring { peer: NodeId },
    /// The time of day, in nanoseconds since 1970. A driver sends this input before the other inputs of each loop
    /// iteration. The input causes no output. A leader uses this time for the timestamps of its batches, and a cluster
    /// that was restored from a backup derives its first revision from it.
    TimeOfDay { unix_ns: u64 },
    /// A `Hello` has arrived on a new connection from a member that already has a link. The driver keeps the existing
    /// link, and holds the new connection until the node decides with [`Output::Newcomer`].
    Newcomer(Box<Hello>),
    /// Enters (`Some`) or leaves (`None`) quarantine, as decided by the [`Gate`](crate::lifecycle::Gate).
    Quarantine(Option<Quarantine>),
    /// As leader, the node accepts no write until the revision is at least this high. The value is that of
    /// [`Metadata::revision_floor`](crate::lifecycle::Metadata::revision_floor).
    RevisionFloor(Revision),
    /// From now on, the node confirms no write and no linearizable read while it has a
    /// [pending search](crate::Node::pending_search) for a cluster that has taken its own over. The first search begins
    /// at once. A driver with [`Links`](crate::links::Links) sends this input before any request or message.
    EnableSuccessorSearch,
    /// The links have completed the search with this number. Pass a quarantine that the search has caused first.
    SuccessorSearchEnded { number: u64 },
    /// An operator accepts that the [copy](crate::Options::is_copy) on which the node runs may lack acknowledged
    /// writes.
    AcceptCopy,
}

/// An action that the node asks its driver to perform.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Output {
    /// Send a message to each of these peers.
    Send {
        /// Never contains the node itself.
        to: NodeSet,
        message: PeerMessage,
    },
    /// Send a response to a client.
    Reply { connection: ConnectionId, response: ClientResponse },
    /// Close a client's connection.
    Close { connection: ConnectionId, reason: CloseReason },
    /// Perform a disk operation and report its result. Operations on one file must take effect in the order given.
    Disk {
        /// Identifies the operation in [`Input::Disk`].
        op: OpId,
        action: DiskAction,
    },
    /// A trace event, for logs, metrics and the simulator's checks.
    Event(NodeEvent),
    /// Stop the process at once (fail-stop), because the node cannot safely continue, and report the fault. No output
    /// follows.
    Fence(Fault),
    /// The node has shut down. No output follows.
    Stopped,
    /// The decision about the connection that the driver holds for this `start` of `peer`, after [`Input::Newcomer`].
    /// If there is a `rejection`, send it on that connection. Otherwise make that connection the link, and deliver its
    /// `Hello`.
    Newcomer { peer: NodeId, start: Start, rejection: Option<Box<PeerMessage>> },
}

impl Output {
    /// Reports, for the audit log, that a caller was denied access.
    #[cold]
    pub(crate) fn emit_denial(out: &mut Vec<Output>, caller: CallerRef<'_>, denial: &Denial, request: &str) {
        out.push(Output::Event(NodeEvent::Denied {
            caller: caller.to_caller(),
            denial: denial.clone(),
            request: request.into(),
        }));
    }

    /// Appends the output that `make` builds.
    ///
    /// With `push`, the compiler builds the output on the stack first, in case the vector cannot grow. The generated
    /// code then copies the output into the vector. The loads of this copy are wider than the stores that have just
    /// written the output. That defeats the CPU's store-to-load forwarding, so the CPU stalls several times for each
    /// request. This function avoids that: the space is reserved first, and the output is built in place.
    #[inline(always)]
    pub(crate) fn emit_with(out: &mut Vec<Output>, make: impl FnOnce() -> Output) {
        out.extend(core::iter::once_with(make));
    }

    /// Appends a trace event.
    #[inline(always)]
    pub(crate) fn emit_event(out: &mut Vec<Output>, node_event: NodeEvent) {
        Self::emit_with(out, || Output::Event(node_event));
    }

    /// Emits [`NodeEvent::LimitReached`]. The function is cold, because a node rarely reaches a default limit.
    #[cold]
    pub(crate) fn emit_limit_reached(out: &mut Vec<Output>, limit: Limit) {
        out.push(Output::Event(NodeEvent::LimitReached(limit)));
    }
}

/// The reason why a client's connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum CloseReason {
    /// The node shuts down.
    Stopping,
}
