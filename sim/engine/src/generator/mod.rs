//! `generate(seed) -> Scenario`: random scenarios, by swarm testing (Groce et al. 2012).
//!
//! Each seed switches a random share of the kinds of faults off, so that some runs see many faults of a single kind and
//! others see many kinds together. Fault rates are sampled log-uniformly. Sizes and options favour tiny limits (a
//! window of 1, batches of 1, segments of a few KiB), because those tend to expose bookkeeping bugs.
//!
//! The generator uses `rand_chacha` with one sequence for each seed. `--seed N` reproduces a scenario only within one
//! git commit, whereas a scenario *file* does not depend on the generator.

mod buggify;
mod changes;
mod clients;
mod cluster;
mod coincidences;
mod combinations;
mod connection_limits;
mod contested_index;
mod copies;
mod faults;
mod focus;
mod sampler;
pub(crate) mod dry_run;
mod durations;
mod handovers;
mod held_faults;
mod import;
mod lifecycle;
mod limits;
mod links;
mod long;
mod lowered_limits;
mod operators;
mod other_options;
mod overload;
mod points;
mod profile;
mod protocol;
mod rare;
mod repairs;
mod roles;
mod setups;
mod single_faults;
mod slow;
mod spared_core;
mod split_quorums;
pub(crate) mod upgrades;
mod users;
mod zones;

use crate::{
    scenario::{Action, Cluster, ImportWorkload, Liveness, Order, Reach, Scenario, Workload},
    world::workload::Registry,
};
use changes::add_changes;
use cluster::{
    enable_pipelining, generate_clock_drifts, generate_cluster, generate_disk, generate_links, generate_workload,
    has_default_modes,
};
use contested_index::add_contested_index;
use faults::{
    add_late_replies, add_log_gap, add_lying_disk, add_random_faults, corrupt_segment, delete_file, enable_lease,
    exceed_fault_budget, generate_liveness, restore_old_disk_copy, wipe_non_stable_member,
};
use handovers::add_handovers;
use iosdb_core::{Nanos, Participant};
use links::generate_queue_capacity;
use overload::{add_burst, overloaded_scenario};
use points::plan_faults_at_points;
pub use profile::Profile;
use rare::add_rare_fault;
use repairs::add_repairs;
pub(crate) use sampler::Sampler;
use sampler::Substream;
use spared_core::spare_stable_members;

/// One seed out of this many has the default settings, unless its cluster is built for overload.
const DEFAULT_SETTINGS_ONE_IN: u64 = 12;
/// One seed out of this many has tight resources.
const OVERLOAD_ONE_IN: u64 = 10;
/// One seed out of this many is slow for its whole run.
const SLOW_ONE_IN: u64 = 80;
/// In one seed out of this many of the profile `service`, clients only poll while a lease runs out.
const POLLING_ONE_IN: u64 = 150;
/// One seed out of this many of the profiles `protocol` and `service` has roles.
const ROLES_ONE_IN: u64 = 4;

/// A longer backoff for clients. It makes runs cheaper, because during an election a client with the default backoff
/// causes more events than all members together.
const SLOW_BACKOFF: Nanos = Nanos::millis(50);

/// The scenario of a seed. It depends on `registry`, because some faults are aimed at the events of a dry run.
pub fn generate(registry: &Registry, profile: Profile, seed: u64) -> Scenario {
    let profile = profile.of_seed(seed);
    let mut scenario = scenario_without_roles(registry, profile, seed);
    if !scenario.is_fleet {
        operators::vary_arguments(&mut scenario);
    }
    let roles_rng = &mut Sampler::substream(seed, Substream::Roles);
    let is_ordinary = profile == Profile::Protocol || profile == Profile::Service;
    if is_ordinary {
        copies::add_copies(&mut scenario);
    } else if scenario.is_fleet {
        copies::add_fleet_copies(&mut scenario);
    }
    if (profile == Profile::Sites || is_ordinary && roles_rng.one_in(ROLES_ONE_IN)) && roles::allows_roles(&scenario) {
        roles::add_roles(roles_rng, &mut scenario);
        if profile == Profile::Sites || roles_rng.coin() {
            zones::lose_zone(roles_rng, &mut scenario);
        }
    }
    if profile == Profile::Protocol {
        held_faults::hold_faults(&mut scenario);
    }
    if is_ordinary {
        other_options::vary_other_options(&mut scenario);
    }
    debug_assert_eq!(crate::scenario::check::first_error(&scenario), None, "seed {seed}:\n{scenario}");
    Scenario { is_generated: true, ..dry_run::as_generated(scenario) }
}

fn scenario_without_roles(registry: &Registry, profile: Profile, seed: u64) -> Scenario {
    let mut rng = Sampler::new(seed);
    match profile {
        Profile::Sites => sites_scenario(registry, &mut rng, seed),
        Profile::Mixed => scenario_without_roles(registry, profile.of_seed(seed), seed),
        Profile::Import if registry.contains(ImportWorkload::NAME) => import::import_scenario(registry, &mut rng, seed),
        // A simulation of a user's own service cannot run an import.
        Profile::Protocol | Profile::Import => {
            let mut scenario = protocol::protocol_scenario(registry, &mut rng, seed);
            scenario.cluster.is_varied = is_varied(seed);
            setups::raise_level_without_old_member(&mut scenario);
            scenario
        }
        Profile::Service if Sampler::substream(seed, Substream::SlowCluster).one_in(SLOW_ONE_IN) => {
            slow::slow_scenario(&mut rng, seed)
        }
        Profile::Service if Sampler::substream(seed, Substream::Polling).one_in(POLLING_ONE_IN) => {
            setups::polling_scenario(&mut rng, seed)
        }
        Profile::Lifecycle => lifecycle::lifecycle_scenario(&mut rng, seed),
        Profile::Coincidence => coincidences::coincidence_scenario(&mut rng, seed),
        Profile::Long => long::long_scenario(&mut rng, seed),
        Profile::Slow => slow::slow_scenario(&mut rng, seed),
        Profile::Service => {
            let scenario = swarm_or_overload(registry, &mut rng, seed, false);
            Scenario { has_calm_phase: allows_calm_phase(&scenario) && rng.one_in(3), ..scenario }
        }
        Profile::Failover => protocol::failover_scenario(registry, &mut rng, seed),
        Profile::Beyond => {
            let mut scenario = swarm_or_overload(registry, &mut rng, seed, false);
            exceed_fault_budget(&mut rng, &mut scenario);
            scenario
        }
        Profile::Overload => swarm_or_overload(registry, &mut rng, seed, true),
        Profile::Calm => {
            let cluster = generate_cluster(&mut rng, seed);
            let run = Scenario::default().run;
            let workload = generate_workload(&mut rng, &cluster, run, 100);
            Scenario { cluster, workload, seed, run, ..Scenario::default() }
        }
        Profile::Perf => Scenario {
            cluster: Cluster { window: 64, clients: 8, ..Cluster::minimal() },
            workload: Workload {
                ops: 20_000,
                keys: 64,
                think_time: (Nanos::ZERO, Nanos::micros(100)),
                in_flight: 32,
                ..Workload::default()
            },
            seed,
            ..Scenario::default()
        },
    }
}

/// The profile `sites`, before it gets its roles. A third of its scenarios end with a calm phase, because only then
/// does an oracle require that a member with the best role leads.
fn sites_scenario(registry: &Registry, rng: &mut Sampler, seed: u64) -> Scenario {
    let is_service = rng.one_in(profile::SERVICE_ONE_IN);
    let service = is_service.then(|| swarm_or_overload(registry, rng, seed, false)).filter(roles::allows_roles);
    let scenario = service.unwrap_or_else(|| protocol::protocol_scenario(registry, rng, seed));
    Scenario { has_calm_phase: allows_calm_phase(&scenario) && rng.one_in(3), ..scenario }
}

/// Whether the scenario may have a calm phase, which ends a run with timed failovers and a long period without
/// faults.
fn allows_calm_phase(scenario: &Scenario) -> bool {
    scenario.liveness != Liveness::Off
        // After a load, the time to make progress depends on the backlog, not on election timeouts.
        && !scenario.plan.iter().any(|line| matches!(line.action, Action::Load(_)))
        // A denied write would be mistaken for the end of a failover.
        && !scenario.workload.users
        // Failovers are timed only with clients that can reach every member.
        && scenario.cluster.reach == Reach::All
}

fn swarm_or_overload(registry: &Registry, rng: &mut Sampler, seed: u64, needs_load: bool) -> Scenario {
    let mut substream = Sampler::substream(seed, Substream::Overload);
    let has_load = substream.one_in(OVERLOAD_ONE_IN) || needs_load;
    // A load comes either in a cluster that is built for it, or as a burst in any other scenario.
    let is_overloaded = has_load && substream.range(1, 6) <= if needs_load { 4 } else { 2 };
    let mut scenario = if is_overloaded { overloaded_scenario(rng, seed) } else { swarm_scenario(registry, rng, seed) };
    if !has_load {
        focus::choose_focus(&mut scenario);
    }
    let limits_rng = &mut Sampler::substream(seed, Substream::LoweredLimits);
    if !is_overloaded && has_default_settings(seed) {
        // Restore the default settings, because boundary values and targeted faults have changed some of them.
        scenario.cluster = scenario.cluster.with_default_settings();
    } else if !is_overloaded && limits_rng.one_in(3) {
        lowered_limits::lower_limits(limits_rng, &mut scenario);
        setups::repeat_write_of_forgotten_session(&mut scenario);
    }
    let memory_rng = &mut Sampler::substream(seed, Substream::SnapshotMemory);
    if !has_load && !has_default_settings(seed) && memory_rng.one_in(5) {
        lowered_limits::make_snapshots_short_of_memory(memory_rng, &mut scenario);
    }
    let sizes_rng = &mut Sampler::substream(seed, Substream::SizeLimits);
    if !has_load && !has_default_settings(seed) && sizes_rng.one_in(4) {
        lowered_limits::lower_size_limits(sizes_rng, &mut scenario);
    }
    let connections_rng = &mut Sampler::substream(seed, Substream::ConnectionLimits);
    if !has_load && !has_default_settings(seed) && connections_rng.one_in(8) {
        connection_limits::lower_connection_limits(connections_rng, &mut scenario);
    }
    if has_load && !is_overloaded {
        add_burst(&mut substream, &mut scenario);
    }
    users::add_users(&mut Sampler::substream(seed, Substream::Users), &mut scenario);
    operators::add_operators(&mut scenario);
    limit_reach(&mut Sampler::substream(seed, Substream::Reach), &mut scenario);
    let rng = &mut Sampler::substream(seed, Substream::Durations);
    durations::back_up_full_disks(rng, &mut scenario);
    if !has_default_settings(seed) {
        durations::shorten_durations(rng, &mut scenario);
    }
    if !is_overloaded {
        durations::stall_stream(rng, &mut scenario);
    }
    // The oracles compute their bounds under load from one set of options, so the members' options must not differ.
    scenario.cluster.is_varied = !has_load && !has_default_settings(seed) && is_varied(seed);
    scenario
}

/// Whether the members of this seed differ in their local options.
fn is_varied(seed: u64) -> bool {
    Sampler::substream(seed, Substream::VariedOptions).one_in(4)
}

fn has_default_settings(seed: u64) -> bool {
    Sampler::substream(seed, Substream::DefaultSettings).one_in(DEFAULT_SETTINGS_ONE_IN)
}

/// Sometimes puts the clients behind a load balancer or a forwarded port. The single member behind a port must
/// eventually hear from the leader, which is certain only if all members heal.
fn limit_reach(rng: &mut Sampler, scenario: &mut Scenario) {
    let heals_all = scenario.stable_members().len() == usize::from(scenario.cluster.nodes);
    let cluster = &mut scenario.cluster;
    if cluster.options.participant == Participant::Refer && cluster.quick_start && rng.coin() {
        cluster.reach = if heals_all && rng.coin() { Reach::One } else { Reach::Balancer };
    }
}

/// The kinds of faults that a seed may use.
pub(crate) struct FaultKinds {
    /// No faults at all.
    pub is_calm: bool,
    /// The leader has a lease, which is attacked.
    pub lease: bool,
    pub links: bool,
    pub client_links: bool,
    pub partitions: bool,
    /// Several leaders in a row fail in the middle of a broadcast.
    pub interrupted_leaders: bool,
    /// Crashes without a power loss.
    pub process_crashes: bool,
    /// Crashes with a power loss.
    pub power_losses: bool,
    pub crash_mid_step: bool,
    pub pauses: bool,
    /// Random disk operations are slow.
    pub slow_disks: bool,
    pub disk_errors: bool,
    pub full_disks: bool,
    /// Bit rot: data on a disk is corrupted.
    pub bit_rot: bool,
    /// A disk may be wiped, lie about syncs, or be replaced by an old copy.
    pub data_loss: bool,
    /// The configuration may change.
    pub changes: bool,
    /// Clocks run slightly fast or slow.
    pub clocks: bool,
    /// A member's disk or links are slow for a while.
    pub slow: bool,
    /// Clients pause, disconnect, close or crash.
    pub clients: bool,
    /// Links hold back their messages for a while, and then deliver them all at once.
    pub clogs: bool,
    /// This kind and the next two are never combined with a leader lease. A lease assumes that clocks do not jump, and
    /// the attacks on a lease need messages that arrive on time.
    pub clock_jumps: bool,
    /// Messages are delayed according to their priorities, or one link is slow.
    pub order: bool,
    /// Links have short queues.
    pub short_queues: bool,
}

/// A scenario with random settings and clients, and with a random subset of the kinds of faults.
fn swarm_scenario(registry: &Registry, rng: &mut Sampler, seed: u64) -> Scenario {
    let is_calm = rng.one_in(16);
    let has_lease = decide_on_lease(rng, seed) && !has_default_settings(seed);
    let kinds = choose_fault_kinds(
        rng,
        if is_calm { FaultChancesInEighths::NONE } else { FaultChancesInEighths::SERVICE },
        has_lease,
    );
    let mut cluster = generate_cluster(rng, seed);
    if has_default_settings(seed) {
        cluster = cluster.with_default_settings();
        // Only a few seeds use segments of the default size. Each start scans them, which triples the cost of a run.
        if rng.one_in(4) {
            cluster.options.journal = Default::default();
        }
    }
    let run = Nanos(rng.log_uniform_nanos(Nanos::millis(1000).0, Nanos::millis(2400).0));
    let ops = rng.log_uniform(25, 199);
    let mut scenario =
        Scenario { seed, workload: generate_workload(rng, &cluster, run, ops), run, cluster, ..Scenario::default() };
    generate_machines(rng, &kinds, &mut scenario);
    if rng.coin() {
        enable_pipelining(rng, &mut scenario);
    }
    limits::set_boundary_values(&mut Sampler::substream(seed, Substream::Limits), &mut scenario);
    clients::add_clients(seed, is_calm, &mut scenario);
    let cluster = &mut scenario.cluster;
    let upgrade_rng = &mut Sampler::substream(seed, Substream::Upgrades);
    cluster.upgrades = upgrade_rng.one_in(8);
    cluster.wall_clocks = !upgrade_rng.one_in(4);
    cluster.capacities = upgrade_rng.coin();
    cluster.upgraded_capacities = cluster.capacities && upgrade_rng.coin();
    if rng.coin() {
        cluster.client_backoff = SLOW_BACKOFF;
    }
    add_faults(registry, rng, &kinds, &mut scenario);
    let handover_rng = &mut Sampler::substream(seed, Substream::Handovers);
    if is_calm && !handover_rng.one_in(4) {
        handovers::add_planned_handover(handover_rng, &mut scenario);
    }
    scenario
}

/// Decides whether the cluster has leader leases. They are off by default, so a seed with the default modes has none.
fn decide_on_lease(rng: &mut Sampler, seed: u64) -> bool {
    rng.coin() && !has_default_modes(seed)
}

/// Generates the properties of links, disks and clocks.
fn generate_machines(rng: &mut Sampler, kinds: &FaultKinds, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout;
    scenario.network = generate_links(rng, timeout, kinds.links);
    scenario.client_network = generate_links(rng, timeout, kinds.client_links);
    scenario.disk = generate_disk(rng, timeout, kinds.slow_disks);
    if kinds.clocks {
        scenario.clocks = generate_clock_drifts(rng, scenario.cluster.nodes);
    }
}

/// Plans the faults and the changes of the configuration, and fits the timeouts to them.
fn add_faults(registry: &Registry, rng: &mut Sampler, kinds: &FaultKinds, scenario: &mut Scenario) {
    let seed = scenario.seed;
    let is_calm = kinds.is_calm;
    add_random_faults(rng, kinds, scenario);
    extend_timeouts(scenario, kinds.slow || kinds.order);
    if kinds.lease {
        enable_lease(rng, scenario);
    }
    scenario.liveness = generate_liveness(rng, &scenario.cluster);
    corrupt_messages(rng, kinds, scenario);
    let mut substream = Sampler::substream(seed, Substream::NonStableMember);
    if kinds.data_loss {
        wipe_non_stable_member(&mut substream, scenario);
        add_data_loss_faults(seed, scenario);
    }
    shorten_queues(rng, kinds, scenario);
    limits::keep_snapshots_short(scenario);
    match rng.range(0, 15) {
        0 if !is_calm => plan_faults_at_points(registry, rng, scenario),
        1 | 2 if !is_calm => add_late_replies(rng, scenario),
        _ => {}
    }
    if !is_calm {
        add_targeted_faults(registry, &mut substream, seed, scenario);
    }
    if scenario.order != Order::Independent {
        // The `order` directive delays messages for the whole run, so heartbeats alone would fill a tiny queue.
        scenario.network.queue = scenario.network.queue.max(4);
    }
    if kinds.changes || is_calm {
        plan_changes(seed, is_calm, scenario);
    }
}

/// The probabilities, in eighths, with which kinds of faults are enabled. They are kept low, because with many kinds at
/// once a cluster hardly ever has a leader, and most faults have no effect.
#[derive(Clone, Copy)]
struct FaultChancesInEighths {
    /// Crashes, power losses and partitions.
    main: u64,
    /// Faults that are aimed at the protocol or the journal, and changes of the configuration.
    targeted: u64,
    other: u64,
}

impl FaultChancesInEighths {
    const NONE: Self = Self { main: 0, targeted: 0, other: 0 };
    const SERVICE: Self = Self { main: 6, targeted: 3, other: 3 };
    const PROTOCOL: Self = Self { main: 6, targeted: 2, other: 1 };
}

fn choose_fault_kinds(
    rng: &mut Sampler,
    FaultChancesInEighths { main, targeted, other }: FaultChancesInEighths,
    lease: bool,
) -> FaultKinds {
    let mut is_on = |eighths| rng.range(1, 8) <= eighths;
    FaultKinds {
        is_calm: main == 0,
        lease,
        links: is_on(targeted),
        client_links: is_on(other),
        partitions: is_on(main),
        interrupted_leaders: is_on(targeted),
        process_crashes: is_on(main),
        power_losses: is_on(main),
        crash_mid_step: is_on(targeted),
        pauses: is_on(other),
        slow_disks: is_on(other),
        disk_errors: is_on(other) && is_on(4),
        full_disks: is_on(other) && is_on(4),
        bit_rot: is_on(targeted),
        data_loss: is_on(other * 3),
        changes: is_on(targeted + other + 1),
        clocks: is_on(other),
        slow: is_on(other),
        clients: is_on(other),
        clogs: is_on(other),
        clock_jumps: is_on(other) && !lease,
        order: is_on(other) && is_on(4) && !lease,
        short_queues: is_on(other) && !lease,
    }
}

/// Faults in which a disk loses far more than a record. Each kind uses a separate random sequence.
fn add_data_loss_faults(seed: u64, scenario: &mut Scenario) {
    add_lying_disk(&mut Sampler::substream(seed, Substream::LyingDisk), scenario);
    restore_old_disk_copy(&mut Sampler::substream(seed, Substream::OldDiskCopy), scenario);
    corrupt_segment(&mut Sampler::substream(seed, Substream::CorruptSegment), scenario);
    delete_file(&mut Sampler::substream(seed, Substream::DeletedFile), scenario);
}

/// Adds groups of faults that together produce a specific state. Each kind uses a separate random sequence. The rare
/// faults are added after the others, because some of them exclude other faults.
fn add_targeted_faults(registry: &Registry, rare_rng: &mut Sampler, seed: u64, scenario: &mut Scenario) {
    for (substream, one_in, add_faults) in [
        (Substream::Repairs, 12, &add_repairs as &dyn Fn(&mut Sampler, &mut Scenario)),
        (Substream::Handovers, 8, &add_handovers),
        (Substream::ContestedIndex, 40, &|rng, scenario| add_contested_index(registry, rng, scenario)),
        (Substream::LogGap, 16, &add_log_gap),
        (Substream::SplitQuorum, 2, &split_quorums::add_split_quorum),
        (Substream::SlowPeriod, 20, &slow::add_slow_period),
        (Substream::Buggify, 6, &buggify::buggify),
    ] {
        let mut rng = Sampler::substream(seed, substream);
        if rng.one_in(one_in) {
            add_faults(&mut rng, scenario);
        }
    }
    if rare_rng.one_in(8) {
        add_rare_fault(rare_rng, scenario);
    }
    // `spare_stable_members` removes the faults that would reach the stable members (those that must keep working),
    // so it comes last.
    let mut rng = Sampler::substream(seed, Substream::SparedStableMembers);
    if rng.one_in(24) && !rare::has_long_timeouts(scenario) {
        spare_stable_members(&mut rng, scenario);
    }
}

/// Plans changes of the configuration, or a combination of changes, transfers and repairs that overlap in time, or
/// neither. Changes are generated last, because they must be compatible with the rest of the scenario.
fn plan_changes(seed: u64, is_calm: bool, scenario: &mut Scenario) {
    let mut rng = Sampler::substream(seed, Substream::Changes);
    if rng.range(1, 16) <= 9 {
        add_changes(&mut rng, scenario, is_calm);
    } else if !is_calm && scenario.cluster.nodes > 1 && !rare::has_long_timeouts(scenario) && rng.one_in(3) {
        combinations::add_combinations(&mut rng, scenario);
    }
}

/// Limits the queues of links to a few messages.
fn shorten_queues(rng: &mut Sampler, kinds: &FaultKinds, scenario: &mut Scenario) {
    for network in [&mut scenario.network, &mut scenario.client_network] {
        if kinds.short_queues && rng.coin() {
            network.queue = generate_queue_capacity(rng);
        }
    }
}

/// Sometimes makes faulty links corrupt messages in transit.
fn corrupt_messages(rng: &mut Sampler, kinds: &FaultKinds, scenario: &mut Scenario) {
    for (has_link_faults, network) in
        [(kinds.links, &mut scenario.network), (kinds.client_links, &mut scenario.client_network)]
    {
        if has_link_faults && rng.one_in(6) {
            network.corruption = rng.log_uniform(500, 20_000) as u32;
        }
    }
}

/// Extends client timeouts. A client that retries before a reply can reach it makes no progress, even in a healthy
/// cluster. So the retry timeout must be at least twice the worst-case duration of an attempt, which consists of the
/// request, a replication round with a few syncs, and the reply. If the replication window is small, the clients wait
/// for each other. So the operation deadline and the session TTL must be long enough for every client to be served,
/// including one keep-alive per operation.
fn extend_timeouts(scenario: &mut Scenario, has_slow_links: bool) {
    let Scenario { network, client_network, disk, cluster, order, workload, .. } = scenario;
    let options = &cluster.options;
    let hop_ns = network.delay.1.0 + order.max_extra_delay().0;
    let attempt_ns = (client_network.delay.1.0 + hop_ns) * 2 + disk.latency.1.0 * 6 + options.batch_interval.0;
    // A batch of a few bytes holds a single request, whatever the maximum count is.
    let batch = if options.max_batch_bytes < 1024 { 1 } else { options.max_batch as u64 };
    // A gateway has two sessions, which count as two clients.
    let gateway_sessions = if workload.etcd.clients > 0 { 2 * u64::from(cluster.nodes) } else { 0 };
    let replication_rounds = (2 * (u64::from(cluster.clients) + gateway_sessions)).div_ceil(cluster.window * batch);
    cluster.client_retry = cluster.client_retry.max(Nanos(attempt_ns * 2));
    cluster.client_deadline =
        cluster.client_deadline.max(cluster.client_retry).max(Nanos(attempt_ns * (1 + replication_rounds)));
    // Sessions must outlast slow links: if the leader is not a stable member, its links can stay slow permanently.
    let ttl_min = if has_slow_links { Nanos::secs(2) } else { Nanos::ZERO };
    cluster.session_ttl = cluster.session_ttl.max(Nanos(attempt_ns * (1 + replication_rounds) * 2)).max(ttl_min);
}

#[cfg(test)]
pub(super) mod tests {
    use super::{dry_run::without_unregistered, *};
    use crate::{
        coverage::{
            CoverageCounts, CoveragePoint,
            lowered::{Cost, LOWERED},
        },
        outcome::Counter,
        scenario::{Line, check, fields::Record},
    };

    /// The scenario of a seed without its etcd clients, which only the tests of `iosdb-sim-etcd` can run.
    pub(crate) fn runnable_scenario(profile: Profile, seed: u64) -> Scenario {
        let registry = &Registry::default();
        without_unregistered(registry, generate(registry, profile, seed))
    }

    /// A scenario to which a test adds faults, with the default limits for the size of replies. Some faults add reads
    /// whose clients expect whole replies, so the generator lowers those limits only after it has added all faults. A
    /// test that adds more faults must therefore reset the limits.
    pub(super) fn with_default_reply_limits(seed: u64) -> Scenario {
        let registry = &Registry::default();
        let generated = without_unregistered(registry, scenario_without_roles(registry, Profile::Service, seed));
        let mut scenario = Scenario { is_generated: true, ..generated };
        for limit in LOWERED.iter().filter(|limit| matches!(limit.cost, Cost::ShortReplies)) {
            let default = Cluster::default().get(limit.key).unwrap();
            scenario.cluster.set(limit.key, &default).unwrap().unwrap();
        }
        scenario
    }

    /// Adds faults to a range of seeds, runs them, and checks how many runs reach each coverage point.
    pub(super) fn check_coverage_points(
        add_faults: fn(&mut Sampler, &mut Scenario),
        expected: &[(CoveragePoint, u64)],
    ) {
        check_coverage_points_in(150, add_faults, expected);
    }

    pub(super) fn check_coverage_points_in(
        seeds: u64,
        add_faults: fn(&mut Sampler, &mut Scenario),
        expected: &[(CoveragePoint, u64)],
    ) {
        let mut world = crate::world::World::default();
        let mut reached = CoverageCounts::default();
        for seed in 0..seeds {
            let mut scenario = with_default_reply_limits(seed);
            if scenario.cluster.nodes == 1 || rare::has_long_timeouts(&scenario) {
                continue;
            }
            add_faults(&mut Sampler::substream(seed, Substream::TestFaults), &mut scenario);
            assert_eq!(check::first_error(&scenario), None, "{scenario}");
            let outcome = world.run(&scenario);
            assert_eq!(outcome.violation, None, "{scenario}");
            reached.add(&outcome.coverage);
        }
        for (point, runs_min) in expected {
            let runs = reached.iter().find(|(name, _)| name == point.name()).map_or(0, |(_, runs)| runs);
            assert!(runs >= *runs_min, "{} in {runs} runs", point.name());
        }
    }

    #[test]
    fn generated_scenarios_are_valid_and_round_trip() {
        check_generated(5);
    }

    #[test]
    #[ignore = "nightly"]
    fn generated_scenarios_are_valid_and_round_trip_in_many_seeds() {
        check_generated(500);
    }

    #[test]
    fn most_seeds_have_the_default_modes() {
        check_default_modes(20);
    }

    #[test]
    #[ignore = "nightly"]
    fn most_seeds_have_the_default_modes_in_many_seeds() {
        check_default_modes(200);
    }

    fn check_default_modes(seeds: u64) {
        let with_default_modes = (0..seeds)
            .filter(|seed| generate(&Registry::default(), Profile::Mixed, *seed).cluster.has_default_modes())
            .count();
        assert!(2 * with_default_modes as u64 > seeds, "{with_default_modes} of {seeds}");
    }

    fn check_generated(seeds: u64) {
        for &(profile, ..) in Profile::ALL {
            for seed in 0..seeds {
                let scenario = generate(&Registry::default(), profile, seed);
                assert_eq!(check::first_error(&scenario), None, "seed {seed}:\n{scenario}");
                let disconnects =
                    |line: &Line| matches!(line.action, Action::Crash(_) | Action::CrashAll(_) | Action::Isolate(_));
                let has_disconnect = profile == Profile::Service && scenario.plan.iter().any(disconnects);
                assert!(!has_disconnect || !rare::has_long_timeouts(&scenario), "seed {seed}:\n{scenario}");
                let text = scenario.to_string();
                assert_eq!(text.parse(), Ok(scenario.clone()), "seed {seed}:\n{text}");
                assert_eq!(generate(&Registry::default(), profile, seed), scenario);
            }
        }
    }

    #[test]
    #[ignore = "nightly"]
    fn faults_at_dry_run_points_fire() {
        // A point is a protocol event that occurred in a dry run of the scenario without a fault plan.
        let mut world = crate::world::World::default();
        for seed in 0..40 {
            let rng = &mut Sampler::new(seed);
            let registry = &Registry::default();
            let mut scenario = without_unregistered(registry, swarm_scenario(registry, rng, seed));
            plan_faults_at_points(registry, rng, &mut scenario);
            assert!(world.run(&scenario).fired.contains(&true), "at least the first fault fires: {scenario}");
        }
    }

    #[test]
    #[ignore = "nightly"]
    fn a_third_of_all_seeds_commit_one_to_three_changes() {
        const SEEDS: u64 = 600;
        let mut world = crate::world::World::default();
        let changes =
            |seed| world.run(&runnable_scenario(Profile::Service, seed)).counters.get(Counter::ChangesCommitted);
        let runs = (0..SEEDS).map(changes).filter(|changes| (1..=3).contains(changes)).count() as u64;
        assert!(runs * 3 >= SEEDS, "{runs} of {SEEDS}");
    }

    #[test]
    #[ignore = "nightly"]
    fn the_beyond_profile_wipes_disks_and_does_not_require_liveness() {
        let scenarios: Vec<Scenario> = (0..100).map(|seed| runnable_scenario(Profile::Beyond, seed)).collect();
        let wipes = |scenario: &Scenario| scenario.plan.iter().any(|line| matches!(line.action, Action::WipeDisk(_)));
        assert!(scenarios.iter().any(wipes) && scenarios.iter().any(|scenario| !wipes(scenario)));
        assert!(
            scenarios
                .iter()
                .all(|scenario| scenario.disk.has_unlimited_corruption && scenario.liveness == Liveness::Off)
        );
        let mut world = crate::world::World::default();
        let mut sum = crate::outcome::Counters::default();
        for scenario in &scenarios[..40] {
            let outcome = world.run(scenario);
            assert_eq!(outcome.violation, None, "{scenario}");
            sum.merge(&outcome.counters);
        }
        use Counter::{BitRotOverBudget, CorruptEntriesFound, StartsFailedByCorruption};
        assert!(sum.get(StartsFailedByCorruption) > 0 && sum.get(CorruptEntriesFound) > 0, "members notice damage");
        assert_eq!(sum.get(BitRotOverBudget), 0, "this profile allows unlimited damage");
    }

    /// Settings and actions that must appear in the scenarios of a range of seeds.
    const EXPECTED_FRAGMENTS: &[&str] = &[
        "quorum=non-strict-majority",
        "quorum=all-in",
        "quorum=one-in",
        "quorum=fixed:",
        "quorum=weighted:",
        "quorum=grid:",
        "/transposed",
        "quorum=explicit:",
        "participant_read=on",
        "participant=forward",
        "delegate=",
        "delegate=forwarder",
        "thrifty=on",
        "stop ",
        "lease=",
        " participant=",
        " stale=",
        "window=1 ",
        "seal=eager",
        "max_batch=1 ",
        "drop=",
        "duplicate=",
        "reorder=",
        "late=",
        "damage=",
        "slow=",
        "clocks n",
        "crash all",
        "crash leader",
        " process",
        " power",
        "pause n",
        "pause c",
        "disconnect c",
        "crash c",
        "partition n",
        "oneway",
        "isolate",
        "cut n",
        "clog n",
        "clog c",
        " times=",
        "queue=",
        "order priorities links",
        "order priorities nodes",
        "order slow-link",
        "rerank",
        "reject leader",
        "echo ",
        "jump n",
        " date ",
        "set duplicate any>any Accepted ",
        "rot n",
        "wipe n",
        "mend n",
        "lie n",
        "copy n",
        "clone n",
        "restore n",
        " body ",
        " slot ",
        " identity ",
        " segment ",
        "skew n",
        " disk ",
        " links ",
        "fail n",
        "full n",
        " blocked",
        " misdirected",
        " missing",
        " unreadable",
        "before any",
        "before leader sends Accept",
        "when leader",
        "core=",
        "change leader",
        "reconfigure until=",
        "lease=off",
        "replace n",
        "replace auto",
        "upgrades=on",
        "wall_clocks=off",
        "capacities=off",
        "level=4",
        "users=on",
        "shared_keys=on",
        "spares=",
        "members n",
        "bandwidth=",
        "throughput=",
        "processor ",
        "load writes=",
        " over=",
        "narrow n",
        "claim=election",
        "claim=semaphore:",
        "claim=lease",
        "claim=contender",
        "random_clients=",
        "undo=on",
        "revert=on",
        "backup_keys=on",
        "backup_requests=",
        "drop_leases=on",
        "varied_arguments=on",
        "gateway_lease_ttl_min=",
        "archive_faults=on",
        "alarms=on",
        "quota_bytes=",
        "key_bytes=",
        "compacted_bytes=",
        "close c",
        "observers=",
        "claim_faults=on",
        "\ncalm\n",
        "etcd_calls=",
        "etcd_watch_requests=",
        "etcd_lease_calls=",
        "etcd_lock_retries=on",
        "etcd_json=on",
        "etcd_members=on",
        "etcd_buffer=",
    ];

    #[test]
    #[ignore = "nightly"]
    fn seeds_cover_all_sizes_quorum_systems_and_actions() {
        let scenarios: Vec<Scenario> =
            (0..500).map(|seed| generate(&Registry::default(), Profile::Service, seed)).collect();
        for nodes in 1..=7 {
            assert!(scenarios.iter().any(|scenario| scenario.cluster.nodes == nodes), "{nodes} nodes");
        }
        let text: String = scenarios.iter().map(Scenario::to_string).collect();
        let missing: Vec<_> = EXPECTED_FRAGMENTS.iter().filter(|fragment| !text.contains(**fragment)).collect();
        assert!(missing.is_empty(), "{missing:?} appear in no scenario of 500");
    }

    #[test]
    #[ignore = "nightly"]
    fn some_seeds_have_no_planned_event() {
        // Such a seed is rare, because even a seed without faults usually gets a handover or an operator's action.
        let has_empty_plan = |seed| generate(&Registry::default(), Profile::Service, seed).plan.is_empty();
        assert!((0..10_000).any(has_empty_plan));
    }
}
