//! Tests a rolling upgrade from this release to a synthetic next one. See
//! `core/node/src/configuration/feature_level.rs`.

use iosdb_core::{
    Batch, Change, DiskAction, FileId, Input, NEWEST_FEATURE_LEVEL as OLD, Nanos, NodeId, NodeStep, OpenError, Options,
    Output, RamCluster, SYNTHETIC_FEATURE_LEVEL as NEW, StepObserver, journal,
    message::{Admin, ClientRequest, ClientResponse, PeerMessage, ReportedRole},
};
use iosdb_store::Store;

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

type Cluster = RamCluster<Store, DiskLog>;

/// The disk operations of `N1`.
#[derive(Default)]
struct DiskLog(Vec<DiskAction>);

impl StepObserver for DiskLog {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            if let Output::Disk { action, .. } = output
                && step.node == N1
            {
                self.0.push(action.clone());
            }
        }
    }
}

/// Restarts a member with a binary that supports feature levels up to `level`.
fn restart(cluster: &mut Cluster, id: NodeId, level: u32) -> Result<(), OpenError> {
    cluster.stop(id);
    cluster.options.level = level;
    cluster.start(id)?;
    cluster.run_for(Nanos::secs(2));
    Ok(())
}

fn leader(cluster: &Cluster) -> NodeId {
    let leads = |id: &NodeId| cluster.node(*id).is_some_and(|node| node.status().role == ReportedRole::Leader);
    cluster.ids().iter().find(leads).unwrap()
}

/// Sends a change to the leader. The error is the text of its rejection.
fn request(cluster: &mut Cluster, change: &Change) -> Result<(), String> {
    let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: false });
    match cluster.request(leader(cluster), request).unwrap() {
        ClientResponse::Rejected { rejection, .. } => Err(rejection.to_string()),
        _ => Ok(()),
    }
}

/// If this action writes to the identity file, returns the feature level that it records. That file holds copies of one
/// record in fixed-size slots, and the feature level is the last byte of the record.
fn recorded_feature_level(action: &DiskAction) -> Option<u32> {
    let DiskAction::Write { file: FileId::Identity, writes } = action else { return None };
    let (_, slot) = writes.first()?;
    let length = u32::from_le_bytes(slot[12..16].try_into().unwrap()) as usize;
    Some(slot[16 + length - 1].into())
}

/// Whether `action` writes `batch` to the log.
fn writes_to_log(action: &DiskAction, batch: &Batch) -> bool {
    let DiskAction::Write { file: FileId::Segment(_), writes } = action else { return false };
    writes.iter().any(|(_, bytes)| bytes.windows(batch.bytes().len()).any(|part| part == batch.bytes()))
}

#[test]
fn a_member_can_be_downgraded_until_the_level_is_raised() {
    let genesis = RamCluster::new(3, Store::default()).configuration;
    let options = Options { snapshot_interval: 8, length: 160, ..Options::default() };
    let cluster = &mut Cluster::formatted(genesis.clone(), options, Store::default(), DiskLog::default());
    cluster.start_all();
    assert!(cluster.elect(N0));
    let status = cluster.node(N0).unwrap().status();
    let membership = cluster.node(N0).unwrap().membership();
    let change = Change { level: NEW, ..membership.as_change() };
    let batch = Batch::change(&change);

    // An old binary does not accept the change, and a leader does not propose it while any member is old.
    let view = status.view;
    let index = status.commit_index.next();
    let commit_index = status.commit_index;
    let message = PeerMessage::Accept { view, index, batch: batch.clone(), commit_index, coordinator: N0 };
    cluster.step(N1, Input::Peer { from: N0, message });
    for (id, level, old) in [(N1, NEW, N0), (N0, NEW, N2), (N1, OLD, N1), (N2, NEW, N1)] {
        restart(cluster, id, level).unwrap();
        let reason = request(cluster, &change).unwrap_err();
        assert!(reason.contains(&format!("{old} runs a version that is too old")), "{reason}");
    }
    restart(cluster, N1, NEW).unwrap();
    assert!(
        !cluster
            .observer
            .0
            .iter()
            .any(|action| writes_to_log(action, &batch) || recorded_feature_level(action) == Some(NEW))
    );

    // The identity file is updated in two halves. Both record the new feature level before the change is written to the
    // log.
    request(cluster, &change).unwrap();
    cluster.run_for(Nanos::secs(2));
    let written = &cluster.observer.0;
    let position = written.iter().position(|action| writes_to_log(action, &batch)).expect("the change is written");
    assert_eq!(written[..position].iter().filter(|action| recorded_feature_level(action) == Some(NEW)).count(), 2);
    assert_eq!(restart(cluster, N1, OLD), Err(OpenError::FeatureLevel(NEW)));

    // On an empty disk, an old binary gets no link to the leader. A new binary learns the feature level from a
    // snapshot.
    cluster.run_for(Nanos::secs(2));
    (0..400).for_each(|_| _ = cluster.register(leader(cluster)));
    cluster.observer.0.clear();
    cluster.replace_disk(N1, journal::format_to_join(N1, 9, &genesis, membership.bootstrapped.unwrap()).unwrap());
    for level in [OLD, NEW] {
        restart(cluster, N1, level).unwrap();
        assert_eq!(cluster.node(N0).unwrap().is_linked(N1), level == NEW);
    }
    assert_eq!(cluster.node(N1).unwrap().membership().level, NEW);
    assert!(!cluster.observer.0.iter().any(|action| writes_to_log(action, &batch)));
    assert_eq!(restart(cluster, N1, OLD), Err(OpenError::FeatureLevel(NEW)));
}
