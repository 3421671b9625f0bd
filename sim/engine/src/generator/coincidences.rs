//! The profile `coincidence`: a member does something rare while one kind of work is pending there.
//!
//! Each seed takes one [pair](crate::coverage::coincidences) of a rare event and a kind of work. It provokes the event
//! at one member, keeps that member busy with the work, and stretches the moment with a slow disk or slow links. There
//! are no other faults, because those would mostly drive the clients away from the member.

use super::{
    FaultChancesInEighths, SLOW_BACKOFF, changes, choose_fault_kinds, clients,
    cluster::{generate_cluster, generate_workload},
    combinations::add,
    extend_timeouts, generate_machines, limits,
    rare::when,
    sampler::Sampler,
};
use crate::{
    coverage::coincidences::{PendingWork, RareEvent},
    scenario::{
        Action, ClientId, Cluster, Command, Endpoint, EtcdWorkload, EventKind, Line, MessageKind, NodeSelector,
        Percent, Reach, Scenario, Target,
        faults::{
            Blocked, Change, Component, FillDisk, Inspect, Partition, PartitionGroups, PauseClient, Settings, SlowDown,
            Stop, Transfer,
        },
    },
};
use iosdb_core::{Nanos, NodeId, Participant, QuorumSpec, SYNTHETIC_FEATURE_LEVEL};

const ELECTION_TIMEOUT: Nanos = Nanos::millis(200);
const TIMEOUT: u64 = ELECTION_TIMEOUT.0;
/// The clients work for this long.
const BUSY_TIME: Nanos = ELECTION_TIMEOUT.times(12);

/// Enough for every reply of the workload, but not for the events of a large revision.
const REPLY_BYTES: usize = 1024;

/// Outages that outlast timeouts, each with its weight: those of native clients and of the gateway's requests; those of
/// sessions, waiters and local permissions; and those of streams and tokens, which are the longest.
const LONG_OUTAGES: [(Nanos, u64); 3] = [(Nanos::secs(8), 7), (Nanos::secs(70), 2), (Nanos::secs(620), 1)];

/// Where and when the rare event is provoked.
#[derive(Clone, Copy)]
struct Moment {
    member: NodeId,
    at: u64,
}

pub(super) fn coincidence_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    // Consecutive seeds take the pairs in turn, so that even a short sweep has each pair equally often.
    let kinds_of_work = PendingWork::ALL.len() as u64;
    let work = PendingWork::ALL[(seed % kinds_of_work) as usize];
    let rare_event = RareEvent::ALL[(seed / kinds_of_work % RareEvent::ALL.len() as u64) as usize];
    if rare_event == RareEvent::Quarantine {
        return fleet_with_quarantine(rng, seed, work);
    }
    let mut scenario = busy_cluster(rng, seed);
    // n0 wins the first election. The clients begin at n0, n1 and n2, and the first of them use etcd's API.
    let member = NodeId(if rare_event == RareEvent::HandsOver { 0 } else { rng.range(0, 2) as u8 });
    let moment = Moment { member, at: rng.uniform_nanos(3 * TIMEOUT, 5 * TIMEOUT) };
    arrange_work(rng, work, moment, &mut scenario);
    provoke(rng, rare_event, moment, &mut scenario);
    extend_timeouts(&mut scenario, true);
    limits::keep_snapshots_short(&mut scenario);
    if work == PendingWork::Download {
        scenario.cluster.options.snapshot_block = 64;
    }
    scenario
}

fn busy_cluster(rng: &mut Sampler, seed: u64) -> Scenario {
    let is_ordinary = |cluster: &Cluster| matches!(cluster.nodes, 3 | 5) && cluster.quorum == QuorumSpec::Majority;
    let cluster = std::iter::repeat_with(|| generate_cluster(rng, seed)).find(is_ordinary);
    let default = Cluster::default();
    let mut cluster = Cluster {
        clients: 4,
        known_members: default.known_members,
        quick_start: true,
        window: rng.log_uniform(8, 64),
        session_ttl: default.session_ttl,
        client_backoff: SLOW_BACKOFF,
        // Clients that are patient, or that can reach only one member, stay there.
        reach: if rng.one_in(4) { Reach::All } else { Reach::One },
        client_retry: ELECTION_TIMEOUT.times(rng.log_uniform(1, 8)),
        client_deadline: default.client_deadline,
        wall_clocks: rng.coin(),
        capacities: rng.coin(),
        ..cluster.expect("the iterator of samples is infinite")
    };
    let options = &mut cluster.options;
    options.heartbeat = Nanos(TIMEOUT / 4);
    options.election_timeout = ELECTION_TIMEOUT;
    options.elect_at_bootstrap = true;
    options.scrub_pause = Nanos::ZERO;
    options.max_batch = options.max_batch.max(8);
    options.max_batch_bytes = options.max_batch_bytes.max(1024);
    options.queue_max = options.queue_max.max(64);
    options.snapshot_interval = rng.range(8, 24);
    options.participant = *rng.pick(&[Participant::Forward, Participant::Refer]);
    let ops = rng.range(120, 200);
    let mut workload = generate_workload(rng, &cluster, BUSY_TIME, ops);
    workload.value = workload.value.min(16);
    workload.keys = workload.keys.min(8);
    workload.stale = Percent(0);
    workload.in_flight = 2;
    workload.think_time = (Nanos::ZERO, Nanos::millis(BUSY_TIME.0 / 1_000_000 * 16 / ops));
    workload.shared_keys = true;
    if rng.coin() {
        let calls = rng.range(8, 24) as u32;
        workload.etcd = EtcdWorkload { clients: rng.range(1, 3) as u8, calls, ..EtcdWorkload::default() };
    }
    let mut scenario = Scenario { seed, cluster, workload, run: BUSY_TIME, ..Scenario::default() };
    let no_faults = choose_fault_kinds(rng, FaultChancesInEighths::NONE, false);
    generate_machines(rng, &no_faults, &mut scenario);
    scenario.client_network.delay = (Nanos::micros(200), Nanos::millis(2));
    scenario
}

/// A fleet in which n2 takes over behind a partition, and n0 goes into quarantine when it heals. n1 crashes just
/// before, because a cluster with a leader would first skip revisions, which stops the simulated clients.
fn fleet_with_quarantine(rng: &mut Sampler, seed: u64, work: PendingWork) -> Scenario {
    let text = format!(
        "lifecycle
        seed {seed}
        cluster nodes=4 spares=1 clients=4 window=8 reach=one participant=forward scrub_pause=0s snapshot_block=64
        network delay=1ms..5ms
        disk latency=20ms..{}ms
        workload ops=320 keys=4 think=0s..200ms etcd_clients={} etcd_calls=24
        at 3500ms partition n2 | n0 n1
        at 3500ms takeover n2
        at 6500ms crash n1
        at {}ms heal
        run 8500ms",
        rng.range(30, 60),
        rng.range(1, 3),
        rng.range(7100, 7400),
    );
    let mut scenario: Scenario = text.parse().expect("the lines are valid");
    scenario.cluster.client_backoff = SLOW_BACKOFF;
    let moment = Moment { member: NodeId(0), at: Nanos::millis(6800).0 };
    arrange_work(rng, work, moment, &mut scenario);
    scenario
}

/// Makes it likely that this kind of work is pending at the member at the moment.
fn arrange_work(rng: &mut Sampler, work: PendingWork, moment: Moment, scenario: &mut Scenario) {
    let Scenario { cluster, workload, .. } = scenario;
    let has_etcd_clients = workload.etcd.clients > 0;
    match work {
        PendingWork::Read => workload.reads = Percent(70),
        PendingWork::HeldRead => {
            // A gateway takes the responses to the reads of its clients at once.
            workload.etcd = EtcdWorkload::default();
            pause_reader(moment, scenario);
        }
        PendingWork::ForwardedWrite => workload.reads = Percent(10),
        PendingWork::WatchInRevision => {
            // Each part of a large revision waits until the client has consumed the previous one.
            cluster.store_limits.reply_bytes = REPLY_BYTES;
            cluster.options.limits.watch_response_bytes = REPLY_BYTES;
            cluster.watch_credit = 1;
            cluster.history_bytes = cluster.history_bytes.max(64 << 10);
            workload.etcd.calls = 0;
            workload.etcd.watch_requests = if has_etcd_clients { 16 } else { 0 };
            pause_watch_in_revision(rng, moment, scenario);
        }
        PendingWork::LockWaiter | PendingWork::LateRefresh => {
            workload.lockers = 4;
            clients::choose_lock_kind(rng, true, workload);
            workload.lockers = workload.lockers.min(cluster.clients);
            workload.etcd.lease_calls = if has_etcd_clients { 32 } else { 0 };
            workload.etcd.retries_locks = has_etcd_clients;
            if work == PendingWork::LateRefresh {
                // A lease is refreshed after a third of its TTL, and then has at most an election timeout left.
                let timeout = cluster.options.election_timeout.0;
                workload.lease = Nanos(rng.uniform_nanos(timeout, timeout * 3 / 2));
            }
        }
        PendingWork::Download => {
            workload.etcd.rare_calls = if has_etcd_clients { 48 } else { 0 };
            add_backups(rng, moment, scenario);
        }
    }
}

fn request(client: u8, text: &str) -> Action {
    Action::Client { client, command: Command::parse(text).expect("the command is valid"), expect: None }
}

/// The client that begins at the member sends reads, and stops taking responses before they arrive. It continues as
/// soon as the member has dropped its state, if that happens.
fn pause_reader(Moment { member, at }: Moment, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout;
    let pause = |duration| PauseClient { client: ClientId(member.0), fault_duration: Some(duration).into() };
    for text in ["stale get k0", "get k1"] {
        add(scenario, at - timeout.0, request(member.0, text));
    }
    add(scenario, at - timeout.0 + 1_000, pause(timeout.times(8)));
    let condition = when(NodeSelector::Node(member), EventKind::DropsState, None, 1, 0);
    scenario.plan.push(Line { condition, action: pause(Nanos::micros(1)).into() });
}

/// The client that begins at the member watches some keys, and is paused just before one request writes them all.
fn pause_watch_in_revision(rng: &mut Sampler, Moment { member, at }: Moment, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout;
    // Only a stale watch stays at a member that has lost its leader.
    let watch = if rng.one_in(4) { "watch large/" } else { "stale watch large/" };
    add(scenario, at - 2 * timeout.0, request(member.0, watch));
    let pause = PauseClient { client: ClientId(member.0), fault_duration: Some(timeout.times(8)).into() };
    add(scenario, at - timeout.0, pause);
    let puts: Vec<String> = (0..4).map(|key| format!("put large/{key} {}", "v".repeat(REPLY_BYTES / 2))).collect();
    add(scenario, at - timeout.0, request(3, &puts.join("; ")));
}

/// Starts a backup of the member before the moment, and another when the member asks for a snapshot. Half of all
/// backups pause before their last block.
fn add_backups(rng: &mut Sampler, Moment { member, at }: Moment, scenario: &mut Scenario) {
    let node = Target::Node(member);
    add(scenario, rng.uniform_nanos(at - 2 * TIMEOUT, at - TIMEOUT), Inspect { node });
    let condition = when(NodeSelector::Node(member), EventKind::Sends(MessageKind::SnapshotAsk), None, 1, 1_000);
    scenario.plan.push(Line { condition, action: Inspect { node }.into() });
}

fn provoke(rng: &mut Sampler, rare_event: RareEvent, moment: Moment, scenario: &mut Scenario) {
    let Moment { member, at } = moment;
    let node = Target::Node(member);
    for slowdown in slowdowns(rng, member, scenario) {
        if matches!(rare_event, RareEvent::DropsState | RareEvent::ReplacesState) {
            let condition = when(NodeSelector::Node(member), EventKind::ReceivesSnapshot, None, 1, 1_000);
            scenario.plan.push(Line { condition, action: slowdown });
        } else {
            add(scenario, at - TIMEOUT / 2, slowdown);
        }
    }
    match rare_event {
        RareEvent::DropsState | RareEvent::ReplacesState => {
            // The others soon take a snapshot that the member lacks, so even a short outage ends with a transfer.
            scenario.cluster.options.snapshot_interval = 4;
            if rare_event == RareEvent::DropsState {
                scenario.cluster.options.limits.snapshot_memory_bytes = 256;
            }
            let outage = Nanos(rng.uniform_nanos(TIMEOUT, 4 * TIMEOUT));
            cut_off_from_peers(scenario, moment, outage);
        }
        RareEvent::BecomesUnavailable if rng.one_in(3) => {
            let weighted = LONG_OUTAGES.iter().flat_map(|(outage, weight)| (0..*weight).map(|_| *outage));
            let outage = *rng.pick(&weighted.collect::<Vec<_>>());
            scenario.run = BUSY_TIME + outage;
            scenario.workload.etcd.clients = scenario.workload.etcd.clients.max(member.0 + 1);
            cut_off_from_peers(scenario, moment, outage);
            if rng.coin() {
                // No member is left with a quorum.
                for other in 1..=scenario.cluster.nodes / 2 {
                    let member = NodeId((member.0 + other) % scenario.cluster.nodes);
                    cut_off_from_peers(scenario, Moment { member, at }, outage);
                }
            }
        }
        RareEvent::BecomesUnavailable => {
            let outage = Nanos(rng.uniform_nanos(2 * TIMEOUT, 5 * TIMEOUT));
            cut_off_from_peers(scenario, moment, outage);
        }
        RareEvent::HandsOver if rng.one_in(3) => {
            add(scenario, at, Stop { node, restart_after: Some(ELECTION_TIMEOUT) })
        }
        RareEvent::HandsOver => add(scenario, at, Transfer { node, to: None }),
        RareEvent::EntersEpoch => {
            let settings = changes::generate_settings(rng, scenario);
            add(scenario, at, Change { node: Target::Leader, settings });
            changes::size_timeouts_for_all_epochs(scenario);
        }
        RareEvent::RaisesVersion => {
            let settings = Settings { level: Some(SYNTHETIC_FEATURE_LEVEL), ..Settings::default() };
            add(scenario, at, Change { node: Target::Leader, settings });
        }
        RareEvent::ReachesLimit => {
            let fault_duration = Some(Nanos(rng.uniform_nanos(TIMEOUT, 4 * TIMEOUT))).into();
            add(scenario, at - TIMEOUT, FillDisk { node, blocked: Blocked(false), fault_duration });
        }
        RareEvent::Quarantine => unreachable!("only a fleet has quarantines with clients"),
    }
}

/// Slows the member's disk, its links, or all disks, so that work waits at the member for longer.
fn slowdowns(rng: &mut Sampler, member: NodeId, scenario: &Scenario) -> Vec<Action> {
    let (members, component) = match rng.range(0, 2) {
        0 => (vec![member], Component::Disk),
        1 => (vec![member], Component::Links),
        _ => (scenario.cluster.members(), Component::Disk),
    };
    let delay = Nanos(rng.log_uniform_nanos(TIMEOUT / 16, TIMEOUT / 2));
    let fault_duration = Some(ELECTION_TIMEOUT.times(rng.range(2, 4))).into();
    members.into_iter().map(|id| SlowDown { node: Target::Node(id), component, delay, fault_duration }.into()).collect()
}

/// Partitions a member from the other members. Its clients can still reach it.
fn cut_off_from_peers(scenario: &mut Scenario, Moment { member, at }: Moment, outage: Nanos) {
    let others = scenario.cluster.members().into_iter().filter(|other| *other != member).map(Endpoint::Node).collect();
    let sides = PartitionGroups::new(vec![vec![Endpoint::Node(member)], others], false);
    add(scenario, at, Partition { sides, fault_duration: Some(outage).into() });
}
