//! The plan of a scenario: faults and client operations, each with the condition that triggers it. Also defines the
//! overrides of random decisions.

use super::{ClientId, EventKind, MessageKind, parse::node};
use crate::scenario::Action;
use iosdb_core::{Nanos, NodeId, Time, View};

/// One line of the plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// When the action is performed.
    pub condition: Condition,
    /// The fault, request or assertion.
    pub action: Action,
}

/// The condition under which a line acts. Each line acts at most once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// No condition is written: the previous line of the plan has finished.
    Next,
    /// `at TIME`.
    At(Time),
    /// `when WHO EVENT ...` or `before WHO EVENT ...`.
    Event(Trigger),
    /// `after cX.N`: the N-th operation of client X has completed. The operation got a reply or was rejected, or the
    /// client gave up. Operations are counted from 1, in the order in which they start.
    After {
        client: u8,
        /// The operation's number, from 1.
        operation: u32,
    },
}

/// A protocol event that a line waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trigger {
    pub selector: NodeSelector,
    pub event: EventKind,
    /// Matches only this index.
    pub index: Option<u64>,
    /// Matches only this view.
    pub view: Option<View>,
    /// For messages: matches only this receiver (`sends`) or sender (`receives`). A broadcast counts once for each
    /// receiver.
    pub peer: Option<NodeId>,
    /// Selects the n-th event that matches all other fields, counted from 1.
    pub nth: u32,
    /// True for `before`: the line acts before the message is handed to the network, the input is processed, or the
    /// disk operation begins. False for `when`: the line acts right after the event, before the node's next output.
    ///
    /// If the action stops the node, the remaining outputs of its step are never performed.
    pub before: bool,
    /// The delay between event and action (`in=TIME`). With zero, the action happens in the middle of the node's step.
    pub delay: Nanos,
}

/// The member whose event triggers a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeSelector {
    Node(NodeId),
    Any,
    /// A member that leads when the event occurs, according to its own trace events (from `Leading` to `SteppedDown`).
    Leader,
}

/// An endpoint of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Endpoint {
    Node(NodeId),
    Client(u8),
}

impl Endpoint {
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        match ClientId::parse(name) {
            Some(client) => Ok(Endpoint::Client(client.0)),
            None => node(name).map(Endpoint::Node).map_err(|_| format!("\"{name}\" is neither a node nor a client")),
        }
    }
}

/// A decision that the scenario fixes, so that the simulator does not make it at random. An override applies only in
/// the safety phase, which is the first phase of a run, when faults are injected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Override {
    /// `set delay|drop|duplicate FROM>TO KIND ...`: sets the outcome of matching messages.
    Message {
        /// Any sender if absent.
        from: Option<Endpoint>,
        /// Any receiver if absent.
        to: Option<Endpoint>,
        /// Any kind of message if absent.
        kind: Option<MessageKind>,
        /// Matches only this view.
        view: Option<View>,
        /// Matches only this index.
        index: Option<u64>,
        /// Selects the n-th message that matches all other fields, counted from 1. If absent, all matching messages are
        /// selected.
        nth: Option<u32>,
        effect: Delivery,
    },
    /// `set sync NODE nth=K ...`: sets the outcome of one disk operation of a node.
    Sync {
        node: NodeId,
        /// Selects the node's n-th disk operation, counted from 1 over the whole run, across restarts.
        nth: u32,
        effect: SyncEffect,
    },
}

/// The outcome of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// The message takes exactly this long, even if that breaks the FIFO order of its link.
    Delay(Nanos),
    Drop,
    /// The message arrives as usual. A copy arrives too, and the copy takes this long.
    Duplicate(Nanos),
}

/// The outcome of a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncEffect {
    /// The operation takes exactly this long.
    Latency(Nanos),
    /// If the machine loses power during the operation, none of its writes reach the disk.
    Lost,
    /// If the machine loses power during the operation, all of its writes reach the disk.
    Persisted,
    /// If the machine loses power during the operation, each of its writes is torn.
    Torn,
}
