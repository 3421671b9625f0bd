//! A real node on a [`Directory`]. The test decides when time advances and when the disk performs an operation.

use crate::directory::Directory;
use iosdb_core::{
    Node, NodeConfig, OpenError,
    configuration::{Configuration, ConfigurationDraft},
    ids::{NodeId, OpId},
    interface::{DiskAction, DiskResult, Fault, Input, Output},
    message::{ClientResponse, PeerMessage},
    options::{JournalOptions, Options, Seal},
    time::Time,
    wire::{Encoder, Framed, decode_frame},
};
use iosdb_store::Store;
use std::{collections::VecDeque, fmt::Debug, mem};

/// The configuration of a member. Segments are small, so that a few dozen records fill one, and snapshots are frequent.
pub fn config(node: u8, members: u8, seal: Seal) -> NodeConfig {
    let draft = ConfigurationDraft { members: (0..members).map(NodeId).collect(), window: 4, ..Default::default() };
    let configuration = Configuration::new(draft).expect("a legal configuration");
    let journal = JournalOptions { segment_bytes: 24 << 10, segment_records: 16, seal, ..JournalOptions::default() };
    let options =
        Options { max_batch_bytes: 4 << 10, snapshot_interval: 4, snapshot_block: 256, journal, ..Options::default() };
    NodeConfig { node: NodeId(node), configuration, options }
}

/// A node, its disk, and its pending outputs.
#[derive(Clone, Debug)]
pub struct Member {
    node: Node<Store>,
    disk: Directory,
    now: Time,
    operations: VecDeque<(OpId, DiskAction)>,
    sent: Vec<(NodeId, PeerMessage)>,
    replies: Vec<ClientResponse>,
    fault: Option<Fault>,
}

impl Member {
    pub fn open(config: NodeConfig, mut disk: Directory) -> Result<Self, OpenError> {
        let seed = u64::from(config.node.0);
        let node = Node::open(config, Store::default(), seed, Time::ZERO, &mut disk)?;
        Ok(Self {
            node,
            disk,
            now: Time::ZERO,
            operations: VecDeque::new(),
            sent: Vec::new(),
            replies: Vec::new(),
            fault: None,
        })
    }

    pub fn node(&self) -> &Node<Store> {
        &self.node
    }

    /// The reason why the node stopped itself, if it did. It then ignores all input.
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    /// Feeds one input. Every message that the node sends must fit a frame and survive encoding and decoding.
    pub fn feed(&mut self, input: Input) {
        let mut out = Vec::new();
        if self.fault.is_none() {
            self.node.step(self.now, input, &mut out);
        }
        for output in out {
            match output {
                Output::Send { to, message } => {
                    check_frame(&message);
                    self.sent.extend(to.iter().map(|to| (to, message.clone())));
                }
                Output::Reply { response, .. } => {
                    check_frame(&response);
                    self.replies.push(response);
                }
                Output::Disk { op, action } => self.operations.push_back((op, action)),
                Output::Fence(fault) => self.fault = Some(fault),
                Output::Close { .. } | Output::Note(_) | Output::Stopped => {}
            }
        }
    }

    /// Performs the oldest pending disk operation. Returns false if there is none.
    pub fn perform(&mut self) -> bool {
        let Some((op, action)) = self.operations.pop_front() else { return false };
        let result = self.disk.perform(&action);
        assert!(!matches!(result, DiskResult::Failed(_)), "{action:?} names no file");
        self.feed(Input::Disk { op, result });
        true
    }

    /// Ends a loop iteration: processes everything that is due at the current time, including the disk.
    pub fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            let due = self.fault.is_none() && self.node.deadline().is_some_and(|(time, _)| time <= self.now);
            if due {
                self.feed(Input::Wake);
            }
            if !self.perform() && !due {
                return;
            }
        }
        panic!("something is due for ever: {:?} at {:?}", self.node.deadline(), self.now);
    }

    /// Advances the time to the next deadline.
    pub fn pass_time(&mut self) {
        if let Some((time, _)) = self.node.deadline() {
            self.pass_time_until(time);
        }
    }

    /// Advances the time to `time`, unless it is later already.
    pub fn pass_time_until(&mut self, time: Time) {
        self.now = self.now.max(time);
        self.settle();
    }

    pub fn disk(&self) -> &Directory {
        &self.disk
    }

    /// Returns the messages sent since the last call.
    pub fn take_sent(&mut self) -> Vec<(NodeId, PeerMessage)> {
        mem::take(&mut self.sent)
    }

    /// Returns the replies to clients since the last call.
    pub fn take_replies(&mut self) -> Vec<ClientResponse> {
        mem::take(&mut self.replies)
    }
}

/// Far more iterations than opening a full directory takes.
const TURNS_MAX: usize = 10_000;

fn check_frame<M: Framed + PartialEq + Debug>(message: &M) {
    let frame = Encoder::default().encode(message).expect("every message of a node fits into a frame").concat();
    assert_eq!(decode_frame::<M>(&frame.into()).as_ref(), Ok(message));
}
