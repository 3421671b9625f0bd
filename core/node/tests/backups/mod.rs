//! Tests which writes a member's backup includes, and how many extra syncs that costs.

use iosdb_core::{
    Capacity, Configuration, ConfigurationSpec, FileId, Nanos, NodeId, NodeStep, Options, Output, RamCluster, Revision,
    StepObserver,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_store::{Operation, Store, encode_list};

const N0: NodeId = NodeId(0);

type Cluster = RamCluster<Store, SegmentActionCounter>;

/// Counts the disk actions on the log segments of `N0`.
struct SegmentActionCounter(usize);

impl StepObserver for SegmentActionCounter {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            if let Output::Disk { action, .. } = output {
                self.0 += usize::from(step.node == N0 && matches!(action.file(), FileId::Segment(_)));
            }
        }
    }
}

fn cluster() -> Cluster {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { capacity: Some(Capacity::UNLIMITED), scrub_pause: Nanos::ZERO, ..Options::default() };
    let mut cluster =
        Cluster::formatted(Configuration::new(spec).unwrap(), options, Store::default(), SegmentActionCounter(0));
    cluster.start_all();
    cluster.run_for(Nanos::secs(2));
    cluster
}

fn put(cluster: &mut Cluster) {
    cluster.write(N0, encode_list(&[Operation::put(b"k", b"v")]).into());
}

fn revision_of_backup(cluster: &mut Cluster, id: NodeId) -> Revision {
    let request = ClientRequest::new(1, Admin::Snapshot { above: cluster.node(id).unwrap().status().applied });
    cluster.request(id, request.clone());
    cluster.run_for(Nanos::secs(1));
    match cluster.request(id, request) {
        Some(ClientResponse::Snapshot { snapshot: Some(snapshot), .. }) => snapshot.revision,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_crashed_survivor_has_the_last_write_of_a_quiet_log() {
    for survivor in [N0, NodeId(2)] {
        let cluster = &mut cluster();
        put(cluster);
        cluster.run_for(Nanos::secs(2));
        cluster.ids().iter().for_each(|id| cluster.stop(id));
        cluster.start(survivor).unwrap();
        assert_eq!(revision_of_backup(cluster, survivor), Revision(2));
    }
}

#[test]
fn only_the_last_of_many_writes_costs_extra_syncs() {
    let syncs_in = |cluster: &mut Cluster, duration| {
        cluster.observer.0 = 0;
        cluster.run_for(duration);
        cluster.observer.0
    };
    let cluster = &mut cluster();
    for _ in 0..10 {
        put(cluster);
        assert_eq!(syncs_in(cluster, Nanos::millis(500)), 1, "the seal");
    }
    assert_eq!(syncs_in(cluster, Nanos::secs(5)), 2, "the commit index and its seal");
    let last = |cluster: &Cluster| cluster.node(N0).unwrap().status().last_index.0 as usize;
    let before = last(cluster);
    let syncs = syncs_in(cluster, Nanos::secs(100));
    assert!(syncs > 0 && syncs == 2 * (last(cluster) - before), "{syncs}: each tick and its seal");
}

#[test]
fn an_empty_cluster_gives_a_backup() {
    assert_eq!(revision_of_backup(&mut cluster(), NodeId(2)), Revision(1));
}
