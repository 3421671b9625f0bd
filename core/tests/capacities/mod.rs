//! The quota and the history follow the smallest voter. See `core/src/configuration/capacity.rs`.

use iosdb_core::{
    Capacity, Configuration, ConfigurationDraft, Edit, Fault, NodeId, NodeSet, NodeStep, Note, Options, Output,
    RamCluster, Span, StepObserver, journal,
    message::{Admin, ClientRequest, ClientResponse},
    service::Costs,
};
use iosdb_store::{Operation, Store, encode_list};

const N0: NodeId = NodeId(0);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

type Cluster = RamCluster<Store, Events>;

#[derive(Default)]
struct Events {
    /// The entries with capacities that `N0` has executed.
    entries: usize,
    fault: Option<Fault>,
}

impl StepObserver for Events {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Note(Note::Resized { .. }) if step.node == N0 => self.entries += 1,
                Output::Fence(fault) => self.fault = Some(fault.clone()),
                _ => {}
            }
        }
    }
}

fn capacity(quota_bytes: u64) -> Option<Capacity> {
    Some(Capacity { quota_bytes, service_bytes: 2 * quota_bytes, ..Capacity::UNLIMITED })
}

/// Three members with a quota of 9000 bytes. `N0` leads.
fn cluster(snapshot_interval: u64) -> Cluster {
    let draft = ConfigurationDraft { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { capacity: capacity(9000), snapshot_interval, ..Options::default() };
    let mut cluster =
        Cluster::formatted(Configuration::new(draft).unwrap(), options, Store::default(), Events::default());
    cluster.start_all();
    cluster.run_for(Span::secs(2));
    cluster
}

fn restart(cluster: &mut Cluster, id: NodeId, quota_bytes: u64) {
    if cluster.node(id).is_some() {
        cluster.stop(id);
    }
    cluster.options.capacity = capacity(quota_bytes);
    cluster.start(id).unwrap();
    cluster.run_for(Span::secs(3));
}

fn quotas(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes().map(|node| node.report().usage.state.limit).collect()
}

fn put(cluster: &mut Cluster, bytes: usize) {
    cluster.write(N0, encode_list(&[Operation::put(b"k", &vec![0; bytes])]).into());
}

/// The error is the text of the leader's refusal.
fn edit(cluster: &mut Cluster, edit: &Edit) -> Result<(), String> {
    let leader = cluster.node(N0).unwrap().status().leader.unwrap();
    let change = Box::new(cluster.node(leader).unwrap().roster().edited(edit).unwrap().unwrap());
    let response = cluster.request(leader, ClientRequest::new(1, Admin::ChangeMembers { change, force: true }));
    cluster.run_for(Span::secs(3));
    if let ClientResponse::Refused { refusal, .. } = response.unwrap() { Err(refusal.to_string()) } else { Ok(()) }
}

#[test]
fn the_quota_follows_a_member_without_an_election_or_idle_writes() {
    let cluster = &mut cluster(0);
    let view = cluster.node(N0).unwrap().status().view;
    for (own, lowest, entries) in [(9000, 9000, 1), (3000, 3000, 2), (3000, 3000, 2), (20_000, 9000, 3)] {
        restart(cluster, N2, own);
        assert_eq!((quotas(cluster), cluster.observer.entries), (vec![lowest; 3], entries));
    }
    let status = cluster.node(N0).unwrap().status();
    assert_eq!((status.view, status.last.0), (view, 3));
}

#[test]
fn a_member_that_is_down_limits_the_cluster_until_it_is_removed() {
    for snapshot_interval in [0, 2] {
        let cluster = &mut cluster(snapshot_interval);
        restart(cluster, N2, 3000);
        cluster.stop(N2);
        (0..20).for_each(|_| put(cluster, 1000));
        (0..2).for_each(|id| restart(cluster, NodeId(id), 9000));
        assert_eq!(quotas(cluster), [3000; 2]);
        for store in cluster.nodes().map(|node| node.service()) {
            assert!((5000..=6000).contains(&(store.size() + store.history_size())));
        }
        edit(cluster, &Edit { remove: NodeSet::only(N2), ..Edit::default() }).unwrap();
        assert_eq!(quotas(cluster), [9000; 2]);
    }
}

#[test]
fn a_full_cluster_promotes_only_a_learner_that_is_large_enough() {
    let cluster = &mut cluster(0);
    put(cluster, 10_000);
    let bootstrap = cluster.node(N0).unwrap().roster().bootstrapped.unwrap();
    cluster.replace_disk(N3, journal::format_to_join(N3, 100, &cluster.configuration, bootstrap).unwrap());
    cluster.options.learner_bytes_max = 5000;
    restart(cluster, N3, 1000);
    assert_eq!(cluster.observer.fault, Some(Fault::TooSmall));

    cluster.options.learner_bytes_max = u64::MAX;
    restart(cluster, N3, 8999);
    let add = Edit { add: NodeSet::only(N3), ..Edit::default() };
    assert!(edit(cluster, &add).unwrap_err().contains("n3 is too small"));
    assert_eq!(quotas(cluster), [9000; 4]);
    restart(cluster, N3, 9000);
    edit(cluster, &add).unwrap();
    assert!(cluster.node(N3).unwrap().votes());
}
