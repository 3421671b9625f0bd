//! Tests that the cluster's quota and history limit follow the voter with the least capacity. See
//! `core/node/src/configuration/capacity.rs`.

use iosdb_core::{
    Capacity, Configuration, ConfigurationSpec, Edit, Fault, Nanos, NodeEvent, NodeId, NodeSet, NodeStep, Options,
    Output, RamCluster, StepObserver, journal,
    message::{Admin, ClientRequest, ClientResponse},
    service::Costs,
};
use iosdb_store::{Operation, Store, encode_list};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

type Cluster = RamCluster<Store, Events>;

#[derive(Default)]
struct Events {
    /// The number of log entries that change the capacities and that `N0` has executed.
    entries: usize,
    fault: Option<Fault>,
}

impl StepObserver for Events {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Event(NodeEvent::CapacitiesBatch { .. }) if step.node == N0 => self.entries += 1,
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
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let options = Options { capacity: capacity(9000), snapshot_interval, ..Options::default() };
    let mut cluster =
        Cluster::formatted(Configuration::new(spec).unwrap(), options, Store::default(), Events::default());
    cluster.start_all();
    cluster.run_for(Nanos::secs(2));
    cluster
}

fn restart(cluster: &mut Cluster, id: NodeId, quota_bytes: u64) {
    if cluster.node(id).is_some() {
        cluster.stop(id);
    }
    cluster.options.capacity = capacity(quota_bytes);
    cluster.start(id).unwrap();
    cluster.run_for(Nanos::secs(3));
}

fn quotas(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes().map(|node| node.report().usage.state.limit).collect()
}

fn put(cluster: &mut Cluster, bytes: usize) {
    cluster.write(N0, encode_list(&[Operation::put(b"k", &vec![0; bytes])]).into());
}

/// Requests a membership change with `force`. The error is the text of the leader's rejection.
fn force_edit(cluster: &mut Cluster, edit: &Edit) -> Result<(), String> {
    let leader = cluster.node(N0).unwrap().status().leader.unwrap();
    let change = Box::new(cluster.node(leader).unwrap().membership().edited(edit).unwrap().unwrap());
    let response = cluster.request(leader, ClientRequest::new(1, Admin::ChangeMembers { change, force: true }));
    cluster.run_for(Nanos::secs(3));
    if let ClientResponse::Rejected { rejection, .. } = response.unwrap() { Err(rejection.to_string()) } else { Ok(()) }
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
    assert_eq!((status.view, status.last_index.0), (view, 3));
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
        force_edit(cluster, &Edit { remove: NodeSet::only(N2), ..Edit::default() }).unwrap();
        assert_eq!(quotas(cluster), [9000; 2]);
    }
}

#[test]
fn a_member_does_not_load_more_than_fits_into_its_machine() {
    let cluster = &mut cluster(1);
    put(cluster, 5000);
    cluster.run_for(Nanos::secs(2));
    cluster.stop(N0);
    cluster.options.opening_bytes_max = 1000;
    assert_eq!(cluster.start(N0), Err(iosdb_core::OpenError::TooSmall));
    cluster.options.opening_bytes_max = u64::MAX;
    assert_eq!(cluster.start(N0), Ok(()));
}

#[test]
fn a_full_cluster_promotes_only_a_learner_that_is_large_enough() {
    let cluster = &mut cluster(0);
    put(cluster, 10_000);
    let bootstrap = cluster.node(N0).unwrap().membership().bootstrapped.unwrap();
    cluster.replace_disk(N3, journal::format_to_join(N3, 100, &cluster.configuration, bootstrap).unwrap());
    cluster.options.memory_bytes_max = 5000;
    restart(cluster, N3, 1000);
    assert_eq!(cluster.observer.fault, Some(Fault::TooSmall));

    cluster.options.memory_bytes_max = u64::MAX;
    restart(cluster, N3, 8999);
    let add = Edit { add: NodeSet::only(N3), ..Edit::default() };
    assert!(force_edit(cluster, &add).unwrap_err().contains("n3 is too small"));
    assert_eq!(quotas(cluster), [9000; 4]);
    restart(cluster, N3, 9000);
    force_edit(cluster, &add).unwrap();
    assert!(cluster.node(N3).unwrap().votes());
}

/// A cluster with 5000 bytes of data, in which `N2` has restarted with a quota of only 1000 bytes (2000 with history).
fn cluster_with_small_member(snapshot_interval: u64, configure: fn(&mut Options)) -> Cluster {
    let mut cluster = cluster(snapshot_interval);
    put(&mut cluster, 5000);
    let options = cluster.options.clone();
    cluster.stop(N2);
    cluster.options.capacity = capacity(1000);
    configure(&mut cluster.options);
    cluster.start(N2).unwrap();
    cluster.run_for(Nanos::secs(3));
    cluster.options = options;
    cluster
}

/// The members that report that their capacity is ignored when the cluster's quota is chosen.
fn left_out_members(cluster: &Cluster) -> Vec<NodeId> {
    cluster
        .nodes()
        .map(|node| node.report())
        .filter(|report| report.is_left_out)
        .map(|report| report.status.node)
        .collect()
}

#[test]
fn a_small_member_is_left_out_only_while_the_others_hold_quorums_even_if_it_is_down() {
    for snapshot_interval in [0, 2] {
        let cluster = &mut cluster_with_small_member(snapshot_interval, |_| {});
        assert_eq!((quotas(cluster), left_out_members(cluster)), (vec![9000; 3], vec![N2]));
        cluster.stop(N2);
        for (id, own, lowest) in [(N0, 9000, 9000), (N1, 9000, 9000), (N1, 1500, 1000), (N1, 9000, 9000)] {
            restart(cluster, id, own);
            assert_eq!(quotas(cluster), [lowest; 2]);
        }
    }
}

#[test]
fn a_small_member_counts_again_below_its_quota_and_growth_does_not_leave_it_out() {
    let cluster = &mut cluster_with_small_member(0, |_| {});
    for (bytes, quota) in [(1500, 9000), (500, 1000), (1500, 1000)] {
        put(cluster, bytes);
        cluster.run_for(Nanos::secs(1));
        assert_eq!(quotas(cluster), [quota; 3]);
    }
}

#[test]
fn the_setting_of_a_small_member_counts() {
    let cluster = &mut cluster_with_small_member(0, |options| options.capacity.as_mut().unwrap().quota_setting = 7000);
    assert_eq!((quotas(cluster), left_out_members(cluster)), (vec![7000; 3], vec![N2]));
}

#[test]
fn a_small_member_stops_in_time_and_returns_with_its_disk() {
    let limits: [fn(&mut Options); 2] =
        [|options| options.memory_bytes_max = 12_000, |options| options.snapshot_bytes_max = 12_000];
    for limit in limits {
        let cluster = &mut cluster_with_small_member(0, limit);
        assert_eq!(cluster.observer.fault, None);
        put(cluster, 10_000);
        cluster.run_for(Nanos::secs(1));
        assert_eq!(cluster.observer.fault.take(), Some(Fault::TooSmall));
        restart(cluster, N2, 9000);
        assert_eq!((quotas(cluster), left_out_members(cluster)), (vec![9000; 3], vec![]));
        assert!(cluster.node(N2).unwrap().votes() && cluster.observer.fault.is_none());
    }
}
