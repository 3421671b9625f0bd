//! Generates the faults of links: partitions of all shapes, clogs and message priorities. A *clogged* link holds back
//! its messages, and delivers them all at once when the clog ends.

use super::sampler::Sampler;
use crate::scenario::{
    Action, Cluster, Endpoint, FaultDuration, Flap, Order, RankedBy, Scenario,
    faults::{Clog, Cut, Isolate, Partition, PartitionGroups, Rerank},
};
use iosdb_core::{Nanos, NodeId, Time};

/// Generates a partition. With probability 1/16 it has no end of its own: it lasts until the liveness phase, the final
/// phase of a run, which heals only the links among the scenario's stable members. Any other partition is temporary,
/// and with probability 1/4 it occurs several times.
pub(crate) fn generate_partition(rng: &mut Sampler, nodes: u8, duration: Nanos) -> Action {
    let fault_duration = fault_duration(rng, duration);
    let mut endpoints: Vec<Endpoint> = (0..nodes).map(|node| Endpoint::Node(NodeId(node))).collect();
    for last in (1..endpoints.len()).rev() {
        endpoints.swap(last, rng.range(0, last as u64) as usize);
    }
    match rng.range(0, 8) {
        0 => Isolate { node: rng.fault_target(nodes), fault_duration }.into(),
        1 => Cut { links: vec![(endpoints[0], endpoints[1])], fault_duration }.into(),
        2 if nodes >= 3 => {
            // A bridge: the last node can reach both sides, which cannot reach each other.
            let middle = endpoints.len() / 2;
            endpoints.pop();
            let right = endpoints.split_off(middle);
            Partition { sides: PartitionGroups::new(vec![endpoints, right], false), fault_duration }.into()
        }
        3 if nodes >= 4 => Cut { links: links_outside_ring(rng, &endpoints), fault_duration }.into(),
        4..=5 => Cut { links: any_links(rng, &endpoints), fault_duration }.into(),
        shape => {
            let right = endpoints.split_off(rng.range(1, u64::from(nodes) - 1) as usize);
            Partition { sides: PartitionGroups::new(vec![endpoints, right], shape == 8), fault_duration }.into()
        }
    }
}

fn fault_duration(rng: &mut Sampler, duration: Nanos) -> FaultDuration {
    if rng.one_in(16) {
        return FaultDuration::default();
    }
    if !rng.one_in(4) {
        return Some(duration).into();
    }
    let times = rng.log_uniform(2, 16) as u32;
    let fault_time =
        Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, (duration.0 / u64::from(times)).max(Nanos::millis(4).0)));
    let gap = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, fault_time.0.max(Nanos::millis(2).0)));
    FaultDuration { time: Some(fault_time), flap: Some(Flap { times, gap }) }
}

/// All links except those of a ring, for the caller to cut. With probability 1/3 the ring is open (a chain).
/// Independently, with probability 1/3, the ring works in one direction only.
fn links_outside_ring(rng: &mut Sampler, endpoints: &[Endpoint]) -> Vec<(Endpoint, Endpoint)> {
    let is_chain = rng.one_in(3);
    let oneway = rng.one_in(3);
    let last = endpoints.len() - 1;
    let is_next =
        |sender: usize, receiver: usize| sender + 1 == receiver || !is_chain && (sender, receiver) == (last, 0);
    let in_ring = |sender: usize, receiver: usize| is_next(sender, receiver) || !oneway && is_next(receiver, sender);
    pairs(endpoints)
        .filter(|((sender, _), (receiver, _))| !in_ring(*sender, *receiver))
        .map(|((_, from), (_, to))| (from, to))
        .collect()
}

/// A random, non-empty set of directed links.
fn any_links(rng: &mut Sampler, endpoints: &[Endpoint]) -> Vec<(Endpoint, Endpoint)> {
    let sparsity = rng.range(2, 5);
    let mut links = vec![(endpoints[0], endpoints[1])];
    let others =
        pairs(endpoints).map(|((_, from), (_, to))| (from, to)).filter(|link| *link != (endpoints[0], endpoints[1]));
    links.extend(others.filter(|_| rng.one_in(sparsity)));
    links
}

/// All ordered pairs of different endpoints, with their positions.
fn pairs(endpoints: &[Endpoint]) -> impl Iterator<Item = ((usize, Endpoint), (usize, Endpoint))> {
    let numbered = || endpoints.iter().copied().enumerate();
    numbered().flat_map(move |from| numbered().filter(move |to| to.0 != from.0).map(move |to| (from, to)))
}

/// Clogs a few links, or all links to or from one member. Client links can be clogged too.
pub(crate) fn generate_clog(rng: &mut Sampler, cluster: &Cluster, duration: Nanos) -> Action {
    let fault_duration = fault_duration(rng, duration);
    let mut endpoints: Vec<Endpoint> = (0..cluster.nodes).map(|node| Endpoint::Node(NodeId(node))).collect();
    let hub = endpoints.swap_remove(rng.range(0, endpoints.len() as u64 - 1) as usize);
    let links = match rng.range(0, 4) {
        0 => endpoints.iter().map(|end| (hub, *end)).collect(),
        1 => endpoints.iter().map(|end| (*end, hub)).collect(),
        2 => {
            let client = Endpoint::Client(rng.range(0, u64::from(cluster.clients) - 1) as u8);
            if rng.coin() { vec![(hub, client)] } else { vec![(client, hub)] }
        }
        3 => {
            endpoints.push(hub);
            any_links(rng, &endpoints)
        }
        _ => vec![(hub, *rng.pick(&endpoints))],
    };
    Clog { links, fault_duration }.into()
}

/// Generates the scenario's message order: either one slow link, or random message priorities. Returns the actions that
/// change those priorities during the run, each with its time.
pub(crate) fn generate_message_order(rng: &mut Sampler, scenario: &mut Scenario) -> Vec<(Time, Action)> {
    let nodes = u64::from(scenario.cluster.nodes);
    let timeout = scenario.cluster.options.election_timeout.0;
    if rng.one_in(3) {
        let from = rng.range(0, nodes - 1);
        let to = (from + rng.range(1, nodes - 1)) % nodes;
        let delay = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, timeout));
        scenario.order = Order::SlowLink { from: NodeId(from as u8), to: NodeId(to as u8), delay };
        return Vec::new();
    }
    let ranked_by = if rng.coin() { RankedBy::Links } else { RankedBy::Nodes };
    scenario.order =
        Order::Priorities { ranked_by, step: Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, timeout / 3)) };
    (0..rng.range(0, 4)).map(|_| (Time(rng.uniform_nanos(0, scenario.run.0 * 9 / 10)), Rerank {}.into())).collect()
}

/// A limit on the messages in flight on a link.
pub(crate) fn generate_queue_capacity(rng: &mut Sampler) -> u32 {
    rng.log_uniform(1, 64) as u32
}
