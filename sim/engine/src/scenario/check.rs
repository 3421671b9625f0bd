//! Validation of scenarios: everything that they refer to exists, and every number is within its bounds.

use super::{
    CLIENTS_MAX, Cluster, Condition, Endpoint, EventKind, Focus, ImportWorkload, Line, Links, Liveness, Measure,
    MessageKind, NODES_MAX, NodeSelector, Override, QUEUE_MAX, Scenario, SizeLimits, Trigger, Workload,
};
use iosdb_core::{
    Configuration, ConfigurationError, ConfigurationSpec, Nanos, NodeId, NodeSet, QuorumError, QuorumSpec, Time,
};

/// The location of a validation error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location {
    /// The directive with this name.
    Directive(&'static str),
    /// The plan line at this position, counted from 0.
    Plan(usize),
    /// The override at this position, counted from 0.
    Override(usize),
}

/// The upper limit of any duration in a scenario. It bounds the cost of a run.
pub const TIME_MAX: Nanos = Nanos::secs(3600);
/// The shortest period of a timer. With a shorter one, a run has so many events that it seems to hang.
const PERIOD_MIN: Nanos = Nanos::millis(1);
/// The maximum number of operations in a generated workload.
pub const OPERATIONS_MAX: u32 = 1_000_000;
/// The maximum number of keys in a generated workload. It also limits the size of a key or value in bytes, and the
/// number of writes in a `load` fault.
pub const KEYS_MAX: u32 = 1 << 16;
/// The maximum number of occurrences of a repeated fault.
pub const REPETITIONS_MAX: u32 = 1000;
/// The valid range of a bandwidth or throughput limit, in bytes per second.
const RATES: std::ops::RangeInclusive<u64> = 1000..=1 << 40;
/// The valid range of the store's limits on the sizes of keys, values and requests, in bytes.
const SIZE_LIMITS: std::ops::RangeInclusive<usize> = 1024..=2 << 20;
/// The largest rate error of a clock (how much it runs fast or slow), in parts per million.
pub const SKEW_PPM_MAX: i32 = 100_000;
/// The largest rate error of a clock in a scenario with the directive `unsafe`. A clock must still advance.
const UNSAFE_SKEW_PPM_MAX: i32 = 999_000;
/// The hint at the end of an error about a setting or fault that needs the directive `unsafe`.
pub(crate) const ADD_UNSAFE: &str = "add the line \"unsafe\" to see what happens";

impl Cluster {
    /// The machines that bootstrap the cluster.
    pub fn initial_members(&self) -> Vec<NodeId> {
        (0..self.nodes.saturating_sub(self.spares)).map(NodeId).collect()
    }

    /// All machines, including the spare ones.
    pub fn members(&self) -> Vec<NodeId> {
        (0..self.nodes).map(NodeId).collect()
    }

    /// The configuration that the cluster is bootstrapped with, or the reason why it is invalid.
    pub fn configuration(&self) -> Result<Configuration, String> {
        let members = self.initial_members();
        let spec = ConfigurationSpec {
            roles: self.roles.clone().into_iter().filter(|(id, _)| members.contains(id)).collect(),
            members,
            quorum: self.quorum.clone(),
            window: self.window,
            lease: self.lease,
            session_ttl: self.session_ttl,
            history_bytes: self.history_bytes,
            ..ConfigurationSpec::default()
        };
        match Configuration::new(spec.clone()) {
            Err(ConfigurationError::Quorum(QuorumError::Disjoint { phase1, phase2, .. }))
                if !phase1.is_empty() && !phase2.is_empty() =>
            {
                require(self.is_unsafe, || {
                    format!(
                        "the phase 1 quorum {phase1} and the phase 2 quorum {phase2} do not intersect; {ADD_UNSAFE}"
                    )
                })?;
                Configuration::new(ConfigurationSpec { quorum: QuorumSpec::Majority, ..spec })
                    .and_then(|safe| safe.with_unsafe_quorums(self.quorum.clone()))
            }
            checked => checked,
        }
        .map_err(|error| error.to_string())
    }
}

/// The first validation error of a scenario, if any.
pub fn first_error(scenario: &Scenario) -> Option<(Location, String)> {
    check_directives(scenario)
        .map_err(|(name, message)| (Location::Directive(name), message))
        .and_then(|()| {
            scenario.plan.iter().enumerate().try_for_each(|(position, line)| {
                check_plan_line(scenario, line).map_err(|message| (Location::Plan(position), message))
            })
        })
        .and_then(|()| {
            scenario.overrides.iter().enumerate().try_for_each(|(position, entry)| {
                check_override(scenario, entry).map_err(|message| (Location::Override(position), message))
            })
        })
        .and_then(|()| check_liveness(scenario).map_err(|message| (Location::Directive("liveness"), message)))
        .err()
}

pub(crate) fn require(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}

fn check_directives(scenario: &Scenario) -> Result<(), (&'static str, String)> {
    let in_directive = |name| move |message| (name, message);
    check_cluster(&scenario.cluster).map_err(in_directive("cluster"))?;
    scenario.cluster.roles.keys().try_for_each(|id| member(scenario, *id)).map_err(in_directive("cluster"))?;
    check_lifecycle(scenario).map_err(in_directive("lifecycle"))?;
    check_links(&scenario.network).map_err(in_directive("network"))?;
    check_links(&scenario.client_network).map_err(in_directive("client-network"))?;
    scenario.sites.check(scenario)?;
    check_order(scenario).map_err(in_directive("order"))?;
    check_disk(scenario).map_err(in_directive("disk"))?;
    time(scenario.processor.message).and(rate(scenario.processor.throughput)).map_err(in_directive("processor"))?;
    check_clocks(scenario).map_err(in_directive("clocks"))?;
    check_workload(scenario).map_err(in_directive("workload"))?;
    require(scenario.run > Nanos::ZERO, || "a run must be longer than zero".into()).map_err(in_directive("run"))?;
    time(scenario.run).map_err(in_directive("run"))?;
    check_measure(scenario).map_err(in_directive("measure"))
}

fn check_measure(scenario: &Scenario) -> Result<(), String> {
    let Measure { from, outage } = scenario.measure;
    time(from).and(time(outage))?;
    // A script lasts until its lines have finished.
    require(from < scenario.run || scenario.is_script(), || {
        format!("the run ends at {}, before from={from}", scenario.run)
    })
}

/// Rejects the settings that a run with the directive `lifecycle` would ignore.
fn check_lifecycle(scenario: &Scenario) -> Result<(), String> {
    let Scenario { cluster, network, .. } = scenario;
    let is_plain = cluster.quorum == QuorumSpec::Majority
        && !(cluster.is_unsafe || cluster.restored || cluster.upgrades || scenario.has_calm_phase)
        && *network == Links { delay: network.delay, ..Links::default() }
        && (scenario.order, scenario.processor.clone()) == Default::default()
        && scenario.sites.round_trips.is_empty()
        && scenario.sites.syncs.is_empty()
        && scenario.clocks.is_empty()
        && scenario.overrides.is_empty();
    require(is_plain || !scenario.is_fleet, || {
        "\"lifecycle\" allows only majorities, settings of members and disks, and the delay of the network".into()
    })?;
    // The other kinds of clients could delete the keys of the probes, or keep the probes from writing.
    let Workload { random_clients, undo, revert, archive, alarms, users, shared_keys, etcd, import, .. } =
        scenario.workload;
    let has_other_clients = random_clients > 0 || archive > Nanos::ZERO || etcd.changes_members || import.is_enabled();
    require(!scenario.is_fleet || !(has_other_clients || undo || revert || alarms || users || shared_keys), || {
        "\"lifecycle\" allows only plain operations, watches, locks, the bank, and etcd clients with their own keys"
            .into()
    })
}

fn check_etcd_clients(scenario: &Scenario) -> Result<(), String> {
    let etcd = scenario.workload.etcd;
    require(etcd.calls.max(etcd.watch_requests).max(etcd.lease_calls).max(etcd.rare_calls) <= OPERATIONS_MAX, || {
        format!("etcd_calls, etcd_watch_requests, etcd_lease_calls or etcd_rare_calls is above {OPERATIONS_MAX}")
    })?;
    // The credit is the flow control window of a watch. With a window of 1 byte, a gateway would grant new credit after
    // every response, even after an empty one.
    require(scenario.cluster.gateway_limits.watch_credit_bytes >= 2, || {
        "gateway_watch_credit_bytes is below 2".into()
    })?;
    require(scenario.cluster.gateway_limits.output_bytes_max >= 1, || "gateway_output_bytes_max is 0".into())?;
    require(etcd.buffer_bytes <= 1 << 20, || "etcd_buffer is above 1 MiB".into())
}

fn check_import(Scenario { cluster, workload, .. }: &Scenario) -> Result<(), String> {
    /// The model of etcd replays its whole history for each read.
    const INCIDENTS_MAX: u32 = 1000;
    let ImportWorkload { changes, other_writes, losses, faults, compactions } = workload.import;
    require([changes, other_writes, losses, faults, compactions].iter().all(|count| *count <= INCIDENTS_MAX), || {
        format!("import, or a setting that begins with import_, is above {INCIDENTS_MAX}")
    })?;
    // Without wall clocks, changes have no authors. The other settings would give the cluster revisions or callers
    // that the workload does not expect.
    let can_import = cluster.clients >= 2 && cluster.wall_clocks && !cluster.restored && !workload.users;
    require(changes == 0 || can_import && !workload.has_operations(), || {
        "import needs two clients, wall_clocks=on, restored=off, users=off and ops=0".into()
    })
}

fn check_cluster(cluster: &Cluster) -> Result<(), String> {
    require((1..=NODES_MAX).contains(&cluster.nodes), || {
        format!("nodes={} is not within 1 to {NODES_MAX}", cluster.nodes)
    })?;
    require(cluster.spares < cluster.nodes, || format!("spares={} leaves no member", cluster.spares))?;
    require(cluster.clients <= CLIENTS_MAX, || format!("clients={} is above {CLIENTS_MAX}", cluster.clients))?;
    require((1..=NODES_MAX).contains(&cluster.known_members), || {
        format!("known_members={} is not within 1 to {NODES_MAX}", cluster.known_members)
    })?;
    let configuration = cluster.configuration()?;
    cluster.options.check().map_err(|error| error.to_string())?;
    cluster.options.check_for(&configuration).map_err(|error| error.to_string())?;
    require(cluster.options.journal.segment_bytes <= 64 << 20, || {
        "segment_bytes: at most 67108864, because simulated disks are in memory".into()
    })?;
    // An inspection builds requests of these sizes.
    let SizeLimits { key_bytes, value_bytes, request_bytes, .. } = cluster.size_limits;
    for (name, bytes) in [("key_bytes", key_bytes), ("value_bytes", value_bytes), ("request_bytes", request_bytes)] {
        require(SIZE_LIMITS.contains(&bytes), || format!("{name}={bytes} is not within {SIZE_LIMITS:?}"))?;
    }
    require(key_bytes < request_bytes / 2, || "key_bytes must be less than half of request_bytes".into())?;
    require(cluster.client_retry > Nanos::ZERO, || "client_retry must be longer than zero".into())?;
    let backoff_max = cluster.client_options().backoff_max;
    require((Nanos(1)..=backoff_max).contains(&cluster.client_backoff), || {
        format!("client_backoff is not within 1ns to {backoff_max}")
    })?;
    cluster.client_options().check().map_err(|error| error.to_string())?;
    require(cluster.client_deadline >= cluster.client_retry, || {
        "client_deadline must not be below client_retry".into()
    })?;
    let options = &cluster.options;
    for (name, period) in [
        ("heartbeat", options.heartbeat),
        ("scrub_pause", options.scrub_pause),
        ("clock_comparison", options.durations.clock_comparison),
    ] {
        let is_off = name == "scrub_pause" && period == Nanos::ZERO;
        require(is_off || period >= PERIOD_MIN, || format!("{name}={period} is shorter than {PERIOD_MIN}"))?;
    }
    [cluster.client_deadline, cluster.session_ttl, options.election_timeout, options.journal.seal_idle]
        .into_iter()
        .try_for_each(time)
}

pub(crate) fn time(duration: Nanos) -> Result<(), String> {
    require(duration <= TIME_MAX, || format!("{duration} exceeds the maximum for a time in a scenario, {TIME_MAX}"))
}

pub(crate) fn rate(rate: u64) -> Result<(), String> {
    require(rate == 0 || RATES.contains(&rate), || format!("{rate} bytes per second are not within {RATES:?}"))
}

fn per_million(name: &str, chance: u32) -> Result<(), String> {
    require(chance <= 1_000_000, || format!("{name}={chance} is above 1000000; the unit is parts per million"))
}

fn range(name: &str, (low, high): (Nanos, Nanos)) -> Result<(), String> {
    require(low <= high, || format!("{name}={low}..{high} begins above its end"))?;
    time(high)
}

fn check_links(links: &Links) -> Result<(), String> {
    range("delay", links.delay)?;
    range("late_by", links.late_by)?;
    per_million("drop", links.drop)?;
    per_million("duplicate", links.duplicate)?;
    per_million("reorder", links.reorder)?;
    per_million("late", links.late)?;
    per_million("damage", links.corruption)?;
    rate(links.bandwidth)?;
    require((1..=QUEUE_MAX).contains(&links.queue), || format!("queue={} is not within 1 to {QUEUE_MAX}", links.queue))
}

fn check_order(scenario: &Scenario) -> Result<(), String> {
    let (slow_link, delay) = scenario.order.link_and_delay();
    slow_link.map_or(Ok(()), |(from, to)| link(scenario, Some(from), Some(to)))?;
    time(delay)
}

fn check_disk(scenario: &Scenario) -> Result<(), String> {
    let disk = &scenario.disk;
    range("latency", disk.latency)?;
    range("slow_by", disk.slow_by)?;
    per_million("lost", disk.lost)?;
    per_million("torn", disk.torn)?;
    per_million("slow", disk.slow)?;
    rate(disk.throughput)?;
    require(disk.has_syncs || scenario.cluster.is_unsafe, || format!("sync=off can lose writes; {ADD_UNSAFE}"))?;
    require(!disk.has_unlimited_corruption || scenario.liveness == Liveness::Off, || {
        "beyond=on allows more disk corruption than the protocol survives, so it needs \"liveness off\"".into()
    })
}

fn check_clocks(scenario: &Scenario) -> Result<(), String> {
    for (position, (node, ppm)) in scenario.clocks.iter().enumerate() {
        member(scenario, *node)?;
        skew(scenario, *ppm)?;
        let previous = position.checked_sub(1).map(|previous| scenario.clocks[previous].0);
        require(previous.is_none_or(|previous| previous < *node), || format!("the clock of {node} is set twice"))?;
    }
    Ok(())
}

pub(crate) fn skew(scenario: &Scenario, ppm: i32) -> Result<(), String> {
    let max = if scenario.cluster.is_unsafe { UNSAFE_SKEW_PPM_MAX } else { SKEW_PPM_MAX };
    require((-max..=max).contains(&ppm), || {
        format!("a clock's rate error is at most {SKEW_PPM_MAX} ppm, or {UNSAFE_SKEW_PPM_MAX} with \"unsafe\"")
    })
}

fn check_workload(scenario: &Scenario) -> Result<(), String> {
    let workload = &scenario.workload;
    let is_period = |period| (Nanos::secs(1)..=TIME_MAX).contains(&period);
    let periods = [workload.burst, workload.quiet];
    require(periods == [Nanos::ZERO; 2] || periods.into_iter().all(is_period), || {
        format!("burst and quiet must be set together, and each must be within 1s to {TIME_MAX}")
    })?;
    require(workload.ops <= OPERATIONS_MAX, || format!("ops={} is above {OPERATIONS_MAX}", workload.ops))?;
    let total = u128::from(workload.rate) * u128::from(scenario.run.0) / u128::from(Nanos::secs(1).0);
    require(workload.ops > 0 || total <= OPERATIONS_MAX.into(), || {
        format!(
            "rate={} gives {total} operations in {}, but the limit is {OPERATIONS_MAX}",
            workload.rate, scenario.run
        )
    })?;
    require(!workload.has_operations() || scenario.cluster.clients > 0, || {
        "operations need at least one client".into()
    })?;
    require((1..=KEYS_MAX).contains(&workload.keys), || {
        format!("keys={} is not within 1 to {KEYS_MAX}", workload.keys)
    })?;
    require((1..=64).contains(&workload.in_flight), || "in_flight is not within 1 to 64".into())?;
    require(workload.value <= KEYS_MAX, || format!("value={} is above {KEYS_MAX}", workload.value))?;
    let (has_clients, needed) = match workload.focus {
        Focus::None => (true, ""),
        Focus::Leases | Focus::Quotas => (workload.random_clients > 0, "random_clients"),
        Focus::Transactions => (workload.etcd.clients > 0 && workload.etcd.calls > 0, "etcd_clients and etcd_calls"),
        Focus::NewWatches => {
            (workload.etcd.clients > 0 && workload.etcd.watch_requests > 0, "etcd_clients and etcd_watch_requests")
        }
    };
    require(has_clients, || format!("this focus needs {needed}"))?;
    let limits_keys = scenario.cluster.store_limits.request_keys < iosdb_store::WorkLimits::DEFAULT.request_keys;
    require(!limits_keys || workload.multi.0 == 0 || !workload.has_operations(), || {
        "a lowered request_keys needs multi=0%, because the check of linearizability does not model that limit".into()
    })?;
    require(workload.deletes.0 + workload.cas.0 <= 100, || "deletes and cas add up to more than 100%".into())?;
    check_etcd_clients(scenario)?;
    check_import(scenario)?;
    let can_archive =
        scenario.cluster.wall_clocks && scenario.cluster.clients > 0 && workload.archive >= Nanos::millis(10);
    require(workload.archive == Nanos::ZERO || can_archive, || {
        "archive needs at least 10ms, a client, and wall_clocks=on".into()
    })?;
    time(workload.archive)?;
    time(workload.lease)?;
    range("think", workload.think_time)
}

/// Validates the liveness phase. Its *core* is the set of stable members, whose faults end when that phase begins.
fn check_liveness(scenario: &Scenario) -> Result<(), String> {
    let Liveness::StableMembers { nodes, within } = &scenario.liveness else { return Ok(()) };
    time(*within)?;
    require(!scenario.cluster.is_unsafe, || "with \"unsafe\", no member has to recover: remove this line".into())?;
    require(nodes.is_sorted_by(|a, b| a < b), || "a member is listed twice in core=".into())?;
    nodes.iter().try_for_each(|node| member(scenario, *node))?;
    let core: NodeSet = scenario.stable_members().into_iter().collect();
    let configurations = scenario.configurations()?;
    let mut quorum_systems = configurations.iter().map(Configuration::quorums);
    require(quorum_systems.all(|quorums| quorums.has_phase1_quorum(core) && quorums.has_phase2_quorum(core)), || {
        format!("the stable members {core} (liveness core=...) must contain a phase 1 and a phase 2 quorum")
    })
}

impl Scenario {
    /// The stable members, whose faults end when the liveness phase begins; empty if the scenario has no such phase.
    pub fn stable_members(&self) -> Vec<NodeId> {
        match &self.liveness {
            Liveness::Off => Vec::new(),
            Liveness::StableMembers { nodes, .. } if nodes.is_empty() => self.cluster.members(),
            Liveness::StableMembers { nodes, .. } => nodes.clone(),
        }
    }
}

fn check_plan_line(scenario: &Scenario, line: &Line) -> Result<(), String> {
    match &line.condition {
        Condition::Next => {}
        Condition::At(at) => {
            require(*at <= Time(scenario.run.0), || format!("{at} is after the end of the run, {}", scenario.run))?;
        }
        Condition::After { client: name, operation } => {
            client(scenario, *name)?;
            require(*operation >= 1, || "operations of a client are counted from 1".into())?;
        }
        Condition::Event(trigger) => check_trigger(scenario, trigger)?,
    }
    let has_trigger = matches!(line.condition, Condition::Event(_));
    line.action.check(scenario, has_trigger)
}

fn check_trigger(scenario: &Scenario, trigger: &Trigger) -> Result<(), String> {
    if let NodeSelector::Node(node) = trigger.selector {
        member(scenario, node)?;
    }
    if let Some(peer) = trigger.peer {
        member(scenario, peer)?;
        let between_members = match trigger.event {
            EventKind::Sends(kind) => kind != MessageKind::Response,
            EventKind::Receives(kind) => kind != MessageKind::Request,
            _ => false,
        };
        require(between_members, || "to= and from= apply only to messages between members".into())?;
    }
    if let EventKind::Sends(MessageKind::Request) | EventKind::Receives(MessageKind::Response) = trigger.event {
        return Err("members receive Requests and send Responses, not the other way round".into());
    }
    require(trigger.nth >= 1, || "nth is counted from 1".into())?;
    time(trigger.delay)
}

fn check_override(scenario: &Scenario, entry: &Override) -> Result<(), String> {
    match entry {
        Override::Message { from, to, nth, effect, .. } => {
            link(scenario, *from, *to)?;
            require(*nth != Some(0), || "nth is counted from 1".into())?;
            match effect {
                super::Delivery::Delay(duration) | super::Delivery::Duplicate(duration) => time(*duration),
                super::Delivery::Drop => Ok(()),
            }
        }
        Override::Sync { node, nth, effect } => {
            member(scenario, *node)?;
            require(*nth >= 1, || "nth is counted from 1".into())?;
            if let super::SyncEffect::Latency(duration) = effect { time(*duration) } else { Ok(()) }
        }
    }
}

pub(crate) fn link(scenario: &Scenario, from: Option<Endpoint>, to: Option<Endpoint>) -> Result<(), String> {
    from.map_or(Ok(()), |end| endpoint(scenario, end))?;
    to.map_or(Ok(()), |end| endpoint(scenario, end))?;
    if let (Some(from), Some(to)) = (from, to) {
        require(from != to, || format!("{from} has no link to itself"))?;
        let both_clients = matches!((from, to), (Endpoint::Client(_), Endpoint::Client(_)));
        require(!both_clients, || format!("clients have no links to each other, so there is no {from}>{to}"))?;
    }
    Ok(())
}

pub(crate) fn endpoint(scenario: &Scenario, end: Endpoint) -> Result<(), String> {
    match end {
        Endpoint::Node(node) => member(scenario, node),
        Endpoint::Client(name) => client(scenario, name),
    }
}

pub(crate) fn member(scenario: &Scenario, node: NodeId) -> Result<(), String> {
    let nodes = scenario.cluster.nodes;
    require(node.0 < nodes, || format!("there is no {node}: the cluster has {nodes} members, counted from n0"))
}

pub(crate) fn client(scenario: &Scenario, client: u8) -> Result<(), String> {
    let clients = scenario.cluster.clients;
    require(client < clients, || format!("there is no c{client}: the cluster has {clients} clients, counted from c0"))
}
