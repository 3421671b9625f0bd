//! Lowers some [limits](crate::coverage::lowered), so that a short run reaches them. A third of the scenarios that
//! are not built for overload get low limits. Some of these scenarios also disable retries or snapshots, because both
//! can hide a bug that occurs at a limit.

use super::{combinations::add, rare, sampler::Sampler};
use crate::{
    coverage::lowered::{Cost, GATEWAY_PREFIX, LOWERED},
    scenario::{
        Action, ClientId, Cluster, Command, Delivery, Endpoint, EventKind, GatewayLimits, Order, Override, Percent,
        Scenario, Target,
        faults::{CloseClient, CrashClient, Inspect, Isolate, Partition, PartitionGroups, Pause, PauseClient},
        fields::Record,
    },
};
use iosdb_core::{Configuration, Limits, Nanos, Options};
use iosdb_store::WorkLimits;

/// The maximum link delay at which one round trip per entry or event still fits into the liveness phase. That is the
/// phase after the faults have ended, in which the cluster must make progress.
const FAST_DELAY_MAX: Nanos = Nanos::millis(3);
/// The widest window that can be retransmitted one proposal at a time within the liveness phase.
const NARROW_WINDOW_MAX: u64 = 8;
/// The most concurrent operations that can be served one at a time without starving a client.
const FEW_OPERATIONS_MAX: u32 = 32;
/// An upper bound on the bytes that an etcd client puts into the gateway's inbox when it resumes all its watches.
const RESUME_BYTES_MAX: u64 = 460;

/// Lowers each limit with probability one half, unless the low value would stall this scenario or fail its checks.
/// Call this function only after the rest of the scenario has been generated.
pub(super) fn lower_limits(rng: &mut Sampler, scenario: &mut Scenario) {
    let configurations = scenario.configurations().expect("every planned change is valid");
    if configurations.len() == 1 && scenario.cluster.spares == 0 && rng.coin() {
        remove_retries(rng, scenario);
    }
    if rng.one_in(3) {
        remove_snapshots(&mut scenario.cluster.options);
    }
    let has_short_replies = rng.range(1, 5) <= 2;
    if has_short_replies {
        use_random_requests(scenario);
    }
    let window = configurations.iter().map(Configuration::window).max().expect("epoch 0 has a configuration");
    let session_ttl = configurations.iter().map(Configuration::session_ttl).fold(Nanos::ZERO, Nanos::max);
    for limit in LOWERED {
        let Scenario { cluster, workload, .. } = &*scenario;
        let operations = (u32::from(cluster.clients) * u32::from(workload.in_flight)).min(workload.ops);
        let is_affordable = match limit.cost {
            _ if limit.key.starts_with(GATEWAY_PREFIX) && workload.etcd.clients == 0 => false,
            Cost::Nothing => true,
            Cost::RoundTrips => has_fast_links(scenario),
            Cost::Retransmissions => window <= NARROW_WINDOW_MAX,
            Cost::Rejections => operations <= FEW_OPERATIONS_MAX,
            Cost::SessionExpiry if workload.etcd.clients > 0 && operations > FEW_OPERATIONS_MAX => false,
            Cost::SessionExpiry => cluster.session_ttl.max(session_ttl) <= Nanos::secs(2),
            Cost::WatchRoundTrips => scenario.client_network.delay.1 <= FAST_DELAY_MAX && workload.lockers == 0,
            Cost::ShortReplies => has_short_replies,
            Cost::RejectedCalls => operations <= FEW_OPERATIONS_MAX,
            Cost::Sessions => configurations.iter().all(|configuration| configuration.window() >= NARROW_WINDOW_MAX),
            Cost::Segments => scenario.client_network.queue == Scenario::default().client_network.queue,
        };
        let offset = match limit.key {
            "log_gap_entries" => window,
            "sessions" => u64::from(cluster.clients) + gateway_sessions(scenario) - 1,
            "gateway_calls_max" => 2 * u64::from(workload.etcd.clients.max(1)) - 1,
            "gateway_inbox_bytes_max" if workload.etcd.watch_requests > 0 => RESUME_BYTES_MAX - limit.values.start(),
            _ => 0,
        };
        if is_affordable && rng.coin() {
            let value = offset + rng.log_uniform(*limit.values.start(), *limit.values.end());
            scenario.cluster.set(limit.key, &value.to_string()).expect("a known key").expect("a valid value");
        }
    }
    lower_dependent_limits(&mut scenario.cluster);
    let options = &mut scenario.cluster.options;
    if options.limits.large_snapshot_bytes < Limits::DEFAULT.large_snapshot_bytes {
        // Only the growth of the log makes a large snapshot due. By default, the two sizes are equal too.
        options.snapshot_growth = options.snapshot_growth.min(options.limits.large_snapshot_bytes as u64);
    }
    add_faults_that_reach_limits(rng, scenario);
}

/// The number of sessions that all gateways together may keep alive if `sessions_max` is 1. Each gateway has a second
/// session for urgent requests.
fn gateway_sessions(Scenario { cluster, workload, .. }: &Scenario) -> u64 {
    if workload.etcd.clients == 0 { 0 } else { 2 * u64::from(cluster.nodes) }
}

/// Some limits are reached only if another limit is low too.
fn lower_dependent_limits(Cluster { options: Options { limits, .. }, store_limits, gateway_limits, .. }: &mut Cluster) {
    if limits.omitted_bytes < Limits::DEFAULT.omitted_bytes {
        // `omitted_bytes` is reached only if two other limits are low too. With a high `promise_bytes`, promises would
        // omit hardly any batch. With a high `fetch_bytes`, a candidate would fetch all omitted batches before it needs
        // them.
        limits.promise_bytes = limits.promise_bytes.min(limits.omitted_bytes);
        limits.fetch_bytes = limits.fetch_bytes.min(limits.omitted_bytes);
    }
    if limits.disk_backlog_bytes < Limits::DEFAULT.disk_backlog_bytes {
        // With a low backlog limit, every fetch waits for the retry timer. Keep fetches large, or catching up takes too
        // long.
        limits.fetch_entries = Limits::DEFAULT.fetch_entries;
        limits.fetch_bytes = Limits::DEFAULT.fetch_bytes;
    }
    if store_limits.reply_bytes < WorkLimits::DEFAULT.reply_bytes {
        // A revision is fragmented only if its events exceed both `reply_bytes` and `watch_response_bytes`.
        limits.watch_response_bytes = limits.watch_response_bytes.min(store_limits.reply_bytes);
    }
    let default = GatewayLimits::default();
    if gateway_limits.session_requests_max < default.session_requests_max {
        // Each session needs keep-alives, and a scenario's timeouts leave time to keep only a few sessions alive.
        gateway_limits.sessions_max = gateway_limits.sessions_max.min(3);
    } else if gateway_limits.sessions_max < default.sessions_max {
        gateway_limits.session_requests_max = 2 * gateway_limits.sessions_max;
        gateway_limits.sessions_max = 1;
    }
}

/// Some limits, however low, are reached only after a particular fault.
fn add_faults_that_reach_limits(rng: &mut Sampler, scenario: &mut Scenario) {
    let limits = scenario.cluster.options.limits;
    let default = Limits::DEFAULT;
    let run = scenario.run.0;
    if has_fast_links(scenario) && scenario.cluster.initial_members().len() >= 3 && !rng.one_in(4) {
        add_lagging_minority(rng, scenario);
    }
    if limits.sessions < default.sessions {
        abandon_sessions(rng, scenario);
    }
    if limits.ended_sessions < default.ended_sessions {
        close_sessions(rng, scenario);
    }
    let may_lose_messages = !rare::has_long_timeouts(scenario);
    if limits.cached_reply_bytes < default.cached_reply_bytes && may_lose_messages {
        lose_responses(rng, scenario);
    }
    if limits.snapshot_reads < default.snapshot_reads && may_lose_messages {
        add_concurrent_backups(rng, scenario);
    }
    if limits.slow_client_bytes < default.slow_client_bytes {
        // The client stops reading responses while its read requests are in flight.
        let at = rng.uniform_nanos(run / 4, run * 3 / 4);
        let command = Command::parse("get k0").expect("the command is valid");
        (0..3).for_each(|_| add(scenario, at, Action::Client { client: 0, command: command.clone(), expect: None }));
        add(scenario, at + 1_000, PauseClient { client: ClientId(0), fault_duration: Some(Nanos::millis(50)).into() });
    }
}

/// Leaves members too little memory for a second copy of their state, and lets a minority fall behind, so that it has
/// to catch up by snapshot. Some members then lose power while they have no state.
///
/// A snapshot that is being taken needs memory of its own only for values that are compacted meanwhile, so the history
/// is often short. Only feature level 2 can reorder such a snapshot.
pub(super) fn make_snapshots_short_of_memory(rng: &mut Sampler, scenario: &mut Scenario) {
    let cluster = &mut scenario.cluster;
    cluster.options.limits.snapshot_memory_bytes = rng.log_uniform(256, 8192) as usize;
    if !rng.one_in(4) {
        cluster.capacities = true;
        cluster.upgraded_capacities = true;
    }
    if rng.coin() {
        cluster.history_bytes = cluster.history_bytes.min(rng.log_uniform(200, 2000));
    }
    if rare::has_long_timeouts(scenario) {
        return;
    }
    if has_fast_links(scenario) && scenario.cluster.initial_members().len() >= 3 {
        add_lagging_minority(rng, scenario);
    }
    if rng.coin() {
        let power_loss = super::faults::power_loss_at(rng, scenario, EventKind::DropsState, 1);
        scenario.plan.push(power_loss);
    }
}

/// Lowers the store's limits on sizes. The requests of the workloads still fit, and an inspection then sends requests
/// on both sides of each limit.
pub(super) fn lower_size_limits(rng: &mut Sampler, scenario: &mut Scenario) {
    let workload_value_bytes = u64::from(scenario.workload.value);
    let limits = &mut scenario.cluster.size_limits;
    limits.key_bytes = rng.log_uniform(1 << 10, 4 << 10) as usize;
    limits.value_bytes = (workload_value_bytes + rng.log_uniform(4 << 10, 8 << 10)) as usize;
    limits.request_bytes = 8 * limits.value_bytes + rng.range(0, 4 << 10) as usize;
    if rng.coin() {
        limits.compacted_bytes = rng.log_uniform(1, 8 << 10);
    }
    let node = Target::Node(*rng.pick(&scenario.cluster.initial_members()));
    add(scenario, rng.uniform_nanos(scenario.run.0 / 4, scenario.run.0), Inspect { node });
}

/// Clients crash until their abandoned sessions fill the session table, and keep out other clients and the gateways.
fn abandon_sessions(rng: &mut Sampler, scenario: &mut Scenario) {
    let first = rng.uniform_nanos(scenario.run.0 / 8, scenario.run.0 / 2);
    let count = gateway_sessions(scenario);
    add(scenario, first, CrashClient { client: ClientId(0) });
    if count > 0 {
        scenario.cluster.gateway_limits.sessions_max = 1;
    }
    let clients = u64::from(scenario.cluster.clients);
    let period = scenario.cluster.session_ttl.0.min(scenario.run.0 / 2);
    for nth in 0..2 * count {
        add(
            scenario,
            first + rng.uniform_nanos(period / 8, period),
            CrashClient { client: ClientId((nth % clients) as u8) },
        );
    }
}

/// Clients close their sessions, while other clients still hold older offers for a session.
fn close_sessions(rng: &mut Sampler, scenario: &mut Scenario) {
    for nth in 0..4 {
        let at = rng.uniform_nanos(scenario.run.0 / 8, scenario.run.0 * 3 / 4);
        add(scenario, at, CloseClient { client: ClientId(nth % scenario.cluster.clients) });
    }
}

/// A minority is cut off, and falls behind. Then one of two things happens:
/// - The partition heals in one direction first, so the minority hears of new entries before it can fetch old ones.
/// - The partition heals while the leader is paused, so a member of the minority may become a candidate.
fn add_lagging_minority(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let members = scenario.cluster.initial_members();
    let (minority, majority) = members.split_at((members.len() - 1) / 2);
    let groups = [minority, majority].map(|group| group.iter().copied().map(Endpoint::Node).collect()).to_vec();
    let partition = |oneway, duration| Partition {
        sides: PartitionGroups::new(groups.clone(), oneway),
        fault_duration: Some(Nanos(duration)).into(),
    };
    let at = rng.uniform_nanos(run / 20, run / 3);
    let lag = rng.uniform_nanos(run / 8, run / 3);
    if rng.coin() {
        add(scenario, at, partition(false, lag));
        add(scenario, at, partition(true, lag + rng.log_uniform_nanos(timeout / 16, timeout)));
    } else {
        add(scenario, at, partition(false, lag + timeout));
        add(scenario, at + lag, Pause { node: Target::Leader, fault_duration: Some(Nanos(timeout * 4)).into() });
    }
}

/// Two backups read the leader's snapshot at the same time. Each of the three [`Inspect`] faults starts a backup. The
/// first backup only makes the leader take the snapshot, and the other two overlap. The leader is isolated meanwhile,
/// so that no new entry makes the snapshot too old.
fn add_concurrent_backups(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let at = rng.uniform_nanos(run / 2, run * 3 / 4);
    add(scenario, at, Isolate { node: Target::Leader, fault_duration: Some(Nanos(timeout / 2)).into() });
    for delay in [timeout / 16, timeout * 3 / 8, timeout * 3 / 8 + 1_000] {
        add(scenario, at + delay, Inspect { node: Target::Leader });
    }
}

/// For a while, requests arrive but responses do not. Clients then retry writes that have taken effect.
fn lose_responses(rng: &mut Sampler, scenario: &mut Scenario) {
    let members = scenario.cluster.members().into_iter().map(Endpoint::Node).collect();
    let clients = (0..scenario.cluster.clients).map(Endpoint::Client).collect();
    let sides = PartitionGroups::new(vec![members, clients], true);
    let run = scenario.run.0;
    let fault_duration = Some(Nanos(run / 16)).into();
    add(scenario, rng.uniform_nanos(run / 8, run * 3 / 4), Partition { sides, fault_duration });
}

/// Stops clients from retrying, and from asking for the progress of their watches. Such requests would hide a bug in
/// which a member forgets a read or a watch when it reaches a limit.
fn remove_retries(rng: &mut Sampler, scenario: &mut Scenario) {
    rare::set_long_timeouts(rng, scenario);
    scenario.workload.watches = scenario.workload.watches.max(2);
}

/// Turns periodic snapshots off, so that a lagging member catches up by fetching entries.
fn remove_snapshots(options: &mut Options) {
    let Options { length, length_bytes, .. } = Options::default();
    options.snapshot_interval = 0;
    options.snapshot_growth = 0;
    options.length = length;
    options.length_bytes = length_bytes;
}

/// Changes the workload so that only random requests, random etcd calls and locks reach the limits of the store. Only
/// they tolerate shortened replies and rejections. Every other operation writes one short value.
pub(super) fn use_random_requests(scenario: &mut Scenario) {
    let Scenario { cluster, workload, .. } = scenario;
    if workload.etcd.clients == 0 || workload.random_clients > 0 {
        workload.random_clients = cluster.clients.min(4);
    }
    if workload.etcd.clients > 0 {
        workload.etcd.calls = workload.etcd.calls.max(160);
        cluster.store_limits.range_keys = 1;
    }
    cluster.quota_bytes = u64::MAX;
    workload.reads = Percent(0);
    workload.multi = Percent(0);
    workload.value = workload.value.min(16);
    workload.watches = workload.watches.max(3);
    super::limits::keep_snapshots_short(scenario);
}

fn has_fast_links(scenario: &Scenario) -> bool {
    let is_delay = |entry: &Override| matches!(entry, Override::Message { effect: Delivery::Delay(_), .. });
    scenario.network.delay.1 <= FAST_DELAY_MAX
        && scenario.order == Order::Independent
        && !scenario.overrides.iter().any(is_delay)
        && !scenario.plan.iter().any(|line| matches!(line.action, Action::SlowDown(_)))
}
