//! Generates scenarios with finite resources, and with load that exceeds them.
//!
//! Sizes are scaled down, so that these seeds cost about as much as others: the bottleneck moves 48 to 128 KiB in an
//! election timeout, and one value is up to half of that amount.

use super::{
    choose_fault_kinds,
    clients::add_clients,
    cluster::{generate_cluster, generate_links},
    faults::add_random_faults,
    sampler::Sampler,
};
use crate::choice::round_to_two_digits;
use crate::scenario::{
    Action, ClientId, Cluster, Condition, Disk, FaultDuration, Flap, Line, Links, Liveness, Processor, Scenario,
    Target, Workload,
    faults::{Component, Crash, CrashAll, CrashKind, Disconnect, Load, Members, Rate, Throttle, Writes},
};
use iosdb_core::{Nanos, NodeId, Options, QuorumSpec, Time};

/// The maximum number of writes in a steady load. It is exceeded only if the values cannot be made any larger.
const WRITES_MAX: u64 = 250;

/// The sizes and the timeout of one seed.
#[derive(Clone, Copy)]
struct LoadScale {
    timeout: Nanos,
    /// Bytes that the bottleneck moves in an election timeout.
    capacity_bytes: u64,
    value_bytes: u64,
}

impl LoadScale {
    fn generate(rng: &mut Sampler, timeout: Nanos) -> Self {
        let capacity_bytes = rng.log_uniform(48 << 10, 128 << 10);
        Self {
            timeout,
            capacity_bytes,
            value_bytes: round_to_two_digits(rng.log_uniform(capacity_bytes / 16, capacity_bytes / 2)),
        }
    }

    /// The rate of the bottleneck, in bytes per second.
    fn rate(self) -> u64 {
        round_to_two_digits(self.capacity_bytes * 1_000_000_000 / self.timeout.0)
    }

    /// A load that keeps the bottleneck busy for `timeouts` election timeouts. The starts of its writes are spread
    /// across the duration `over`.
    fn load(self, timeouts: u64, over: Nanos) -> Action {
        let writes = (self.capacity_bytes * timeouts / self.value_bytes) as u32;
        Load { writes: Writes { writes, value: self.value_bytes as u32, over } }.into()
    }
}

fn line_at(time: Nanos, action: Action) -> Line {
    Line { condition: Condition::At(Time(time.0)), action }
}

/// A scenario whose load exceeds the cluster's resources. Its faults come early, and a steady load outlasts them.
pub(super) fn overloaded_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    let cluster = cluster_for_overload(rng, seed);
    let timeout = cluster.options.election_timeout;
    let mut scale = LoadScale::generate(rng, timeout);
    let delay = Nanos(rng.log_uniform_nanos(50_000, timeout.0 / 100));
    let network = Links { delay: (delay, delay.times(2)), ..Links::default() };
    let mut scenario = Scenario {
        seed,
        client_network: network.clone(),
        network,
        disk: Disk { latency: (Nanos(delay.0 / 2), delay), ..Disk::default() },
        workload: Workload { ops: 12, think_time: (Nanos::ZERO, timeout.times(4)), ..Workload::default() },
        liveness: Liveness::StableMembers { nodes: Vec::new(), within: timeout.times(200).max(Nanos::secs(30)) },
        cluster,
        ..Scenario::default()
    };
    add_clients(seed, true, &mut scenario);
    // A load that is rejected would overload nothing, so alarms and quotas are off. They are combined with load only in
    // the bursts of `add_burst`.
    scenario.workload.alarms = false;
    scenario.cluster.quota_bytes = u64::MAX;
    if scenario.workload.lockers > 0 {
        scenario.workload.lease = timeout.times(rng.range(8, 12));
    }
    limit_links_or_disks(rng, scale, &mut scenario);
    let begin = timeout.times(rng.range(5, 6));
    if rng.one_in(3) {
        scenario.run = begin + timeout.times(4);
        add_usual_faults(rng, &mut scenario);
    } else {
        let midway = begin + Nanos(rng.uniform_nanos(timeout.0 / 4, timeout.0 * 3));
        add_fault_under_load(rng, scale, midway, &mut scenario);
    }
    let (load, load_timeouts) = if rng.one_in(6) {
        let timeouts = rng.log_uniform(2, 8);
        (scale.load(timeouts, Nanos::ZERO), timeouts)
    } else {
        let (timeouts, excess) = if scenario.plan.is_empty() { (11, rng.log_uniform(2, 10)) } else { (22, 2) };
        // The cost of a run grows with the number of writes.
        let value_min = (scale.capacity_bytes * timeouts * excess / WRITES_MAX).min(scale.capacity_bytes / 2);
        scale.value_bytes = scale.value_bytes.max(round_to_two_digits(value_min));
        (scale.load(timeouts * excess, timeout.times(timeouts)), timeouts)
    };
    widen_etcd_buffers(scale, &mut scenario);
    scenario.plan.push(line_at(begin, load));
    scenario.run = begin + timeout.times(load_timeouts + 28);
    scenario
}

/// A cluster with any replication mode, whose window, queues, log and timeouts are large enough for the load.
fn cluster_for_overload(rng: &mut Sampler, seed: u64) -> Cluster {
    let generated = generate_cluster(rng, seed);
    let Options { heartbeat, election_timeout, explicit_commit, thrifty, participant, delegate, .. } =
        generated.options;
    let mut cluster = Cluster {
        nodes: *rng.pick(&[3, 3, 3, 4, 5]),
        window: rng.log_uniform(8, 64),
        clients: rng.range(2, 5) as u8,
        session_ttl: election_timeout.times(rng.range(12, 24)),
        client_retry: election_timeout.times(rng.range(1, 2)),
        client_deadline: election_timeout.times(rng.range(8, 12)),
        ..Cluster::minimal()
    };
    if rng.one_in(8) {
        cluster.quorum = QuorumSpec::Fixed(rng.range(2, cluster.nodes.into()) as i64);
    }
    let options = &mut cluster.options;
    options.elect_at_bootstrap = generated.options.elect_at_bootstrap;
    options.heartbeat = heartbeat;
    options.election_timeout = election_timeout;
    options.explicit_commit = explicit_commit;
    options.thrifty = thrifty;
    options.participant = participant;
    options.delegate = if rng.coin() { delegate } else { options.delegate };
    options.max_batch_bytes = rng.log_uniform(4 << 10, 64 << 10) as usize;
    options.snapshot_block = rng.log_uniform(4 << 10, 8 << 10) as u32;
    options.journal.segment_bytes = 256 << 10;
    if rng.one_in(3) {
        options.snapshot_growth = rng.log_uniform(64 << 10, 256 << 10);
    }
    cluster
}

/// Makes either the links or the disks the bottleneck. The other resources are often limited too.
fn limit_links_or_disks(rng: &mut Sampler, scale: LoadScale, scenario: &mut Scenario) {
    let rate = scale.rate();
    let mut higher_rate = |factor| if rng.coin() { rate * rng.log_uniform(factor, 4 * factor) } else { 0 };
    let other_rate = higher_rate(2);
    let processor_rate = higher_rate(16);
    scenario.client_network.bandwidth = higher_rate(16);
    if processor_rate > 0 {
        scenario.processor = Processor { message: Nanos(scale.timeout.0 / 2000), throughput: processor_rate };
    }
    (scenario.network.bandwidth, scenario.disk.throughput) =
        if rng.one_in(3) { (other_rate, rate) } else { (rate, other_rate) };
    scenario.network.buffer = round_to_two_digits(scale.capacity_bytes * 16);
}

/// Sometimes adds one fault in the middle of the load.
fn add_fault_under_load(rng: &mut Sampler, scale: LoadScale, midway: Nanos, scenario: &mut Scenario) {
    let timeout = scale.timeout;
    let nodes = scenario.cluster.nodes;
    let crash_kind = CrashKind::power_loss_if(rng.coin());
    let duration = Nanos(rng.log_uniform_nanos(timeout.0, timeout.0 * 8));
    let action = match rng.range(0, 10) {
        0 => Crash { node: Target::Leader, crash_kind, restart_after: rng.coin().then_some(duration) }.into(),
        1 => Crash { node: rng.fault_target(nodes), crash_kind, restart_after: Some(duration) }.into(),
        2 => CrashAll { crash_kind, restart_after: Some(timeout) }.into(),
        3 => {
            // At the reduced rate, a value still gets through within an election timeout.
            let component = *rng.pick(&[Component::Disk, Component::Links]);
            let to = Rate(scale.rate() * rng.range(5, 8) / 10);
            Throttle { node: rng.fault_target(nodes), component, to, fault_duration: Some(duration).into() }.into()
        }
        4 if nodes > 3 && scenario.cluster.quorum == QuorumSpec::Majority => {
            scenario.cluster.spares = 1;
            let fault_duration =
                FaultDuration { time: Some(Nanos::millis(1)), flap: Some(Flap { times: 30, gap: timeout }) };
            Members { nodes: (0..nodes).map(NodeId).collect(), fault_duration }.into()
        }
        // The client retries all its pending writes.
        5 => Disconnect { client: ClientId(1) }.into(),
        // One follower falls far behind the others, which remain a healthy quorum.
        6 if scenario.cluster.quorum == QuorumSpec::Majority => {
            let to = Rate(scale.rate() / rng.range(4, 10));
            let fault_duration = Some(timeout.times(rng.range(10, 18))).into();
            Throttle { node: Target::Follower, component: Component::Links, to, fault_duration }.into()
        }
        _ => return,
    };
    scenario.plan.push(line_at(midway, action));
}

fn add_usual_faults(rng: &mut Sampler, scenario: &mut Scenario) {
    let mut kinds = choose_fault_kinds(rng, super::FaultChancesInEighths::SERVICE, false);
    // These two kinds of faults are rare here. They last for the whole run, so the overload oracles cannot check such a
    // run.
    kinds.links = rng.one_in(5);
    kinds.order = rng.one_in(8);
    let Links { bandwidth, buffer, delay, .. } = scenario.network;
    let faulty = generate_links(rng, scenario.cluster.options.election_timeout, kinds.links);
    scenario.network = Links { bandwidth, buffer, delay, ..faulty };
    add_random_faults(rng, &kinds, scenario);
    super::extend_timeouts(scenario, kinds.slow || kinds.order);
}

/// Adds a burst of large values to any scenario, and throttles the links or disks of some members during the burst.
pub(super) fn add_burst(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout;
    let scale = LoadScale::generate(rng, timeout);
    let scale = LoadScale { value_bytes: scale.value_bytes.min(8000), ..scale };
    let begin = Nanos(rng.uniform_nanos(run / 10, run * 6 / 10));
    let component = *rng.pick(&[Component::Disk, Component::Links, Component::Links]);
    let duration = Nanos(rng.uniform_nanos(run / 10, run / 2));
    for node in scenario.cluster.members() {
        if !rng.one_in(3) {
            let throttle = Throttle {
                node: Target::Node(node),
                component,
                to: Rate(scale.rate()),
                fault_duration: Some(duration).into(),
            };
            scenario.plan.push(line_at(begin, throttle.into()));
        }
    }
    let timeouts = rng.range(1, 2);
    let over = if rng.coin() { Nanos::ZERO } else { duration };
    scenario.plan.push(line_at(begin, scale.load(timeouts, over)));
    // The burst enlarges the state, and a snapshot of that state must still fit in a small number of blocks.
    let options = &mut scenario.cluster.options;
    options.snapshot_block = options.snapshot_block.max((scale.capacity_bytes * timeouts / 32) as u32);
    options.length_bytes = options.length_bytes.max(scale.value_bytes * 4);
    widen_etcd_buffers(scale, scenario);
}

/// A value must pass through a stream in a few round trips, or watches take too long to catch up.
fn widen_etcd_buffers(scale: LoadScale, Scenario { workload, .. }: &mut Scenario) {
    if workload.etcd.buffer_bytes > 0 {
        workload.etcd.buffer_bytes = workload.etcd.buffer_bytes.max(scale.value_bytes as u32);
    }
}
