//! A cluster of real nodes, each of which uses an in-memory [`Directory`] as its disk.

use crate::directory::Directory;
use iosdb_core::{
    Configuration, ConfigurationSpec, DiskAction, DiskResult, Envelope, InstantDisk, JournalOptions, NodeConfig,
    NodeId, NodeSet, NodeStep, Options, Output, RamCluster, Seal, StepObserver,
    wire::{Encoder, Framed, decode_frame},
};
use iosdb_store::Store;
use std::fmt::Debug;

pub type Cluster = RamCluster<Store, SentMessages, Directory>;

/// The configuration of a member. Snapshots are frequent, and journal segments are so small that a few dozen records
/// fill one.
pub fn config(node: u8, member_count: u8, seal: Seal) -> NodeConfig {
    let spec = ConfigurationSpec {
        members: (0..member_count).map(NodeId).collect(),
        window: 4,
        history_bytes: 256 << 20,
        ..Default::default()
    };
    let configuration = Configuration::new(spec).expect("a legal configuration");
    let journal = JournalOptions { segment_bytes: 24 << 10, segment_records: 16, seal, ..JournalOptions::default() };
    let options =
        Options { max_batch_bytes: 4 << 10, snapshot_interval: 4, snapshot_block: 256, journal, ..Options::default() };
    NodeConfig { node: NodeId(node), configuration, options }
}

/// Creates a cluster whose disks are formatted and whose nodes have not started.
pub fn formatted_cluster(member_count: u8, seal: Seal) -> Cluster {
    let NodeConfig { configuration, options, .. } = config(0, member_count, seal);
    Cluster::formatted(configuration, options, Store::default(), SentMessages::default())
}

/// Advances the time to the node's next deadline, and lets the node perform all due work. Its messages are not
/// delivered.
pub fn advance_time(cluster: &mut Cluster, id: NodeId) {
    if let Some((time, _)) = cluster.node(id).and_then(|node| node.deadline()) {
        cluster.finish_iteration(id);
        cluster.fire_timers(time.max(cluster.now), NodeSet::only(id));
    }
}

/// An observer that collects the messages that nodes send. It also asserts that each message and each client reply
/// fits into a frame and survives encoding and decoding.
#[derive(Clone, Debug, Default)]
pub struct SentMessages(pub Vec<Envelope>);

impl StepObserver for SentMessages {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Send { to, message } => {
                    check_frame(message);
                    self.0.extend(to.iter().map(|to| Envelope { from: step.node, to, message: message.clone() }));
                }
                Output::Reply { response, .. } => check_frame(response),
                _ => {}
            }
        }
    }
}

impl InstantDisk for Directory {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let result = Directory::perform(self, action);
        let is_read = matches!(action, DiskAction::Read { .. });
        assert!(is_read || !matches!(result, DiskResult::Failed(_)), "{action:?} refers to a missing file");
        result
    }
}

fn check_frame<M: Framed + PartialEq + Debug>(message: &M) {
    let frame = Encoder::default().encode(message).expect("every message of a node fits into a frame").concat();
    assert_eq!(decode_frame::<M>(&frame.into()).as_ref(), Ok(message));
}
