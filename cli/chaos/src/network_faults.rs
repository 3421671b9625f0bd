//! Network faults. They are injected by the relay, a proxy that carries all traffic between the members. The relay's
//! counters prove that a fault took effect.

use crate::{
    outcome::{FaultOutcome, RunError},
    test_cluster::{TestCluster, no_effect, took_effect},
};
use iosdb_core::Nanos;
use iosdb_harness::relay::{Delivery, LinkConditions};
use rand::{RngExt, seq::SliceRandom};

/// Shortest and longest duration of a network fault.
const FAULT_DURATION: (Nanos, Nanos) = (Nanos::millis(500), Nanos::millis(4000));
/// Shortest and longest duration of `stall`. It stays short because the whole cluster is unavailable meanwhile.
const STALL_DURATION: (Nanos, Nanos) = (Nanos::millis(200), Nanos::millis(1500));
/// The bandwidth of a narrow link, in bytes per second. The workload needs more than this.
const NARROW_LINK_RATE: u64 = 100_000;

/// Splits the members into two groups that cannot communicate.
pub fn partition(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let mut ids: Vec<u8> = cluster.members.ids().collect();
    ids.shuffle(&mut cluster.rng);
    let (first_group, second_group) = ids.split_at(cluster.rng.random_range(1..ids.len()));
    let cut = first_group
        .iter()
        .flat_map(|first| second_group.iter().flat_map(|second| [(*first, *second), (*second, *first)]))
        .collect();
    let first_group = member_names(first_group);
    let second_group = member_names(second_group);
    cut_links(cluster, cut, &format!("between {first_group} and {second_group}"))
}

/// Cuts one direction: all messages from one member, or all messages to it.
pub fn one_way(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let others = cluster.members.ids().filter(|other| *other != id);
    let is_outbound = cluster.rng.random_bool(0.5);
    let cut = others.map(|other| if is_outbound { (id, other) } else { (other, id) }).collect();
    let victim = cluster.describe_member(id);
    cut_links(cluster, cut, &if is_outbound { format!("from {victim}") } else { format!("to {victim}") })
}

/// Holds back or drops all bytes on the links in `cut` for a while. `description` names those links in the report.
fn cut_links(cluster: &mut TestCluster, cut: Vec<(u8, u8)>, description: &str) -> Result<FaultOutcome, RunError> {
    let drops_bytes = cluster.rng.random_bool(0.5);
    let delivery = if drops_bytes { Delivery::Drop } else { Delivery::Hold };
    let before = cluster.relay.stats();
    cut.iter()
        .for_each(|(from, to)| cluster.relay.set(*from, *to, LinkConditions { delivery, ..LinkConditions::default() }));
    let duration = cluster.wait_between(FAULT_DURATION.0, FAULT_DURATION.1);
    cluster.relay.heal();
    let duration = duration?;
    let after = cluster.relay.stats();
    let bytes = (after.dropped_bytes - before.dropped_bytes) + (after.held_bytes - before.held_bytes);
    let effect = if drops_bytes { "lost" } else { "held" };
    if bytes == 0 {
        no_effect(format!("nothing was sent {description}"))
    } else {
        took_effect(format!("{bytes} bytes {effect} {description} in {duration}"))
    }
}

/// Holds back all bytes on all links for a while.
pub fn stall(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let before = cluster.relay.stats().held_bytes;
    set_all_links(cluster, |_| LinkConditions { delivery: Delivery::Hold, ..LinkConditions::default() });
    let duration = cluster.wait_between(STALL_DURATION.0, STALL_DURATION.1);
    cluster.relay.heal();
    let duration = duration?;
    let bytes = cluster.relay.stats().held_bytes - before;
    if bytes == 0 {
        no_effect("nothing was sent")
    } else {
        took_effect(format!("{bytes} bytes held everywhere for {duration}"))
    }
}

/// Slows down all links for a while.
pub fn slow_network(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let before = cluster.relay.stats().delayed_chunks;
    slow_all_links(cluster);
    let duration = cluster.wait_between(FAULT_DURATION.0, FAULT_DURATION.1);
    cluster.relay.heal();
    let duration = duration?;
    let chunks = cluster.relay.stats().delayed_chunks - before;
    if chunks == 0 {
        no_effect("nothing was sent")
    } else {
        took_effect(format!("{chunks} chunks delayed in {duration}"))
    }
}

/// Gives each link a random delay and jitter, and limits the bandwidth of about half of the links.
pub fn slow_all_links(cluster: &mut TestCluster) {
    set_all_links(cluster, |cluster| LinkConditions {
        delay: Nanos::millis(cluster.rng.random_range(1..=30)),
        jitter: Nanos::millis(cluster.rng.random_range(0..=30)),
        bytes_per_second: cluster.rng.random_bool(0.5).then_some(NARROW_LINK_RATE),
        ..LinkConditions::default()
    });
}

fn set_all_links(cluster: &mut TestCluster, mut conditions_for_link: impl FnMut(&mut TestCluster) -> LinkConditions) {
    for from in cluster.members.ids() {
        for to in cluster.members.ids().filter(|to| *to != from) {
            let conditions = conditions_for_link(cluster);
            cluster.relay.set(from, to, conditions);
        }
    }
}

/// Closes the connections of random pairs of members, one pair after the other.
pub fn reset(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let before = cluster.relay.reset_count();
    let ids = cluster.members.ids();
    for _ in 0..cluster.rng.random_range(3..12) {
        let first = cluster.rng.random_range(ids.clone());
        let second = (first + cluster.rng.random_range(1..ids.end)) % ids.end;
        cluster.relay.reset(first, second);
        cluster.wait_between(Nanos::millis(20), Nanos::millis(300))?;
    }
    match cluster.relay.reset_count() - before {
        0 => no_effect("there were no connections"),
        broken => took_effect(format!("{broken} connections broken")),
    }
}

fn member_names(ids: &[u8]) -> String {
    let mut ids: Vec<String> = ids.iter().map(|id| format!("n{id}")).collect();
    ids.sort();
    ids.join("+")
}
