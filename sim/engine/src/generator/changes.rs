//! Generates configuration changes. They come at any time, often close to each other or to an election. Some members
//! crash just when they enter the next epoch, and some learn late that their epoch has ended.

use super::{cluster::has_default_modes, extend_timeouts, rare::has_long_timeouts, sampler::Sampler};
use crate::{
    scenario::{
        Action, Condition, Delivery, Endpoint, EventKind, FaultDuration, Flap, Line, MessageKind, NodeSelector,
        Override, Percent, Scenario, Target, Trigger, check,
        faults::{
            Change, Crash, CrashAll, CrashKind, Members, Partition, PartitionGroups, Reconfigure, Replace, Retry,
            Settings,
        },
    },
    world::fault_budget::quorums_share_reliable_disk,
};
use iosdb_core::{
    Configuration, ConfigurationSpec, Epoch, Nanos, NodeId, NodeSet, Participant, QuorumSpec, Setting, Time, View,
};

/// Adds configuration changes to the plan. A calm scenario is one that gets no faults.
pub(super) fn add_changes(rng: &mut Sampler, scenario: &mut Scenario, is_calm: bool) {
    let has_late_epoch_end =
        !is_calm && !has_default_modes(scenario.seed) && rng.coin() && delay_epoch_end(rng, scenario);
    let may_stop_members = !has_long_timeouts(scenario);
    if !is_calm && rng.one_in(3) && may_stop_members {
        crash_on_new_epoch(rng, scenario);
    }
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let mut time = rng.uniform_nanos(run / 20, run * 8 / 10);
    for _ in 0..rng.range(1, 3) {
        let settings = generate_settings(rng, scenario);
        let action = Change { node: pick_change_target(rng, scenario), settings }.into();
        let condition = if rng.one_in(3) { after_election(rng) } else { Condition::At(Time(time)) };
        scenario.plan.push(Line { condition, action });
        time = (time + rng.log_uniform_nanos(Nanos::millis(1).0, timeout * 4)).min(run * 9 / 10);
    }
    if !has_late_epoch_end {
        add_retried_change(rng, scenario);
    }
    if !is_calm && rng.coin() && may_stop_members {
        replace_disk(rng, scenario);
    }
    if scenario.cluster.nodes > 1 && rng.coin() && may_stop_members {
        resize_cluster(rng, scenario);
    }
    size_timeouts_for_all_epochs(scenario);
}

/// Sizes the timeouts for the smallest window of any epoch. When only few log indexes may be in progress, clients must
/// wait for each other.
pub(super) fn size_timeouts_for_all_epochs(scenario: &mut Scenario) {
    let initial_window = scenario.cluster.window;
    let configurations = scenario.configurations().expect("every planned change is valid");
    scenario.cluster.window =
        configurations.iter().map(Configuration::window).min().expect("epoch 0 has a configuration");
    extend_timeouts(scenario, false);
    scenario.cluster.window = initial_window;
}

/// A single change request often finds no leader, or is lost when the leader fails. So an operator retries until the
/// cluster reaches epoch 1 or 2.
fn add_retried_change(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let condition = Condition::At(Time(rng.uniform_nanos(run / 20, run / 3)));
    let until = Epoch(if rng.one_in(4) { 2 } else { 1 });
    let retry = Retry { until, every: Nanos(rng.log_uniform_nanos(timeout / 16, timeout / 2)).max(Retry::EVERY_MIN) };
    let action = Reconfigure { retry, settings: generate_settings(rng, scenario) }.into();
    scenario.plan.push(Line { condition, action });
}

/// Adds and removes members, possibly replacing all of them. The operator retries each membership change, and several
/// of these changes can overlap.
fn resize_cluster(rng: &mut Sampler, scenario: &mut Scenario) {
    let nodes = scenario.cluster.nodes;
    scenario.cluster.spares = rng.range(0, u64::from(nodes).div_ceil(2).min(u64::from(nodes) - 1)) as u8;
    if check::first_error(scenario).is_some() {
        // The quorum system or the set of stable members needs all machines from the beginning.
        scenario.cluster.spares = 0;
    }
    let all: NodeSet = scenario.cluster.members().into_iter().collect();
    let spares = all.difference(scenario.cluster.initial_members().into_iter().collect());
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let mut time = rng.uniform_nanos(run / 20, run / 3);
    for _ in 0..rng.range(1, 3) {
        let picked = NodeId(rng.range(0, u64::from(nodes) - 1) as u8);
        let new_members = match rng.range(0, 3) {
            0 => all,
            1 if !spares.is_empty() => spares,
            2 => all.without(picked),
            _ => all.iter().filter(|_| rng.coin()).collect::<NodeSet>().with(picked),
        };
        let flap = Some(Flap {
            times: rng.range(10, 40) as u32,
            gap: Nanos(rng.log_uniform_nanos(timeout / 16, timeout / 2)),
        });
        let action =
            Members { nodes: new_members, fault_duration: FaultDuration { time: Some(Nanos::millis(1)), flap } }.into();
        scenario.plan.push(Line { condition: Condition::At(Time(time)), action });
        time = (time + rng.log_uniform_nanos(timeout / 2, timeout * 8)).min(run * 9 / 10);
    }
}

/// A member loses its disk, and gets a new one. The operator retries until the member is a voter again. The stable
/// members, which must make progress in the liveness phase, are exempt.
fn replace_disk(rng: &mut Sampler, scenario: &mut Scenario) {
    let stable = scenario.stable_members();
    // A member whose disk is copied is exempt, because the copy cannot be restored onto a new disk.
    let is_copied =
        |line: &Line, node| matches!(&line.action, Action::CopyDisk(copy) if explicit_node(copy.node) == Some(node));
    let is_exempt = |node: &NodeId| stable.contains(node) || scenario.plan.iter().any(|line| is_copied(line, *node));
    let non_stable_members: Vec<NodeId> =
        scenario.cluster.members().into_iter().filter(|node| !is_exempt(node)).collect();
    if non_stable_members.is_empty() {
        return;
    }
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout;
    let node = *rng.pick(&non_stable_members);
    let at = rng.uniform_nanos(run / 20, run / 2);
    let flap = Some(Flap { times: 20, gap: timeout });
    let action =
        Replace { node: Target::Node(node), fault_duration: FaultDuration { time: Some(Nanos::millis(1)), flap } }
            .into();
    scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    if rng.one_in(3) {
        replay_replies_to_old_disk(rng, scenario, node, at);
    }
}

/// Replies that `node` got with its old disk arrive a second time, after that disk was replaced. Meanwhile a one-way
/// partition drops the new requests of `node`.
fn replay_replies_to_old_disk(rng: &mut Sampler, scenario: &mut Scenario, node: NodeId, lost_at: u64) {
    let Scenario { cluster, workload, overrides, plan, .. } = scenario;
    let timeout = cluster.options.election_timeout;
    cluster.options.participant = Participant::Forward;
    workload.reads = Percent(50);
    let effect = Delivery::Duplicate(Nanos(lost_at + rng.log_uniform_nanos(timeout.0, timeout.0 * 8)));
    let to = Some(Endpoint::Node(node));
    let kind = Some(MessageKind::ReadIndex);
    overrides.push(Override::Message { from: None, to, kind, view: None, index: None, nth: None, effect });
    let others = cluster.members().into_iter().filter(|other| *other != node).map(Endpoint::Node);
    let sides = PartitionGroups::new(vec![vec![Endpoint::Node(node)], others.collect()], true);
    for nth in 1..=3 {
        let condition = when(NodeSelector::Node(node), EventKind::Enters, nth, Nanos::ZERO);
        let fault_duration = Some(timeout.times(3)).into();
        plan.push(Line { condition, action: Partition { sides: sides.clone(), fault_duration }.into() });
    }
}

/// A member crashes when it enters an epoch, or soon after. Sometimes all members crash with it.
fn crash_on_new_epoch(rng: &mut Sampler, scenario: &mut Scenario) {
    for _ in 0..rng.range(1, 3) {
        let delay = if rng.coin() { Nanos::ZERO } else { Nanos(rng.log_uniform_nanos(10_000, Nanos::millis(4).0)) };
        let condition = when(NodeSelector::Any, EventKind::Enters, rng.range(1, 5) as u32, delay);
        let restart_after = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, scenario.run.0 / 4)));
        let crash_kind = CrashKind::power_loss_if(!rng.one_in(3));
        let action = match rng.one_in(3) {
            true => CrashAll { crash_kind, restart_after }.into(),
            false => Crash { node: Target::TriggeringMember, crash_kind, restart_after }.into(),
        };
        scenario.plan.push(Line { condition, action });
    }
}

/// Makes a member learn late that its epoch has ended. In the first epoch each member alone is a phase 1 quorum, so any
/// member can confirm a read without asking others. One member stores the last entry of the epoch, and learns late that
/// the entry is committed. Meanwhile the others go on writing without that member. Sometimes they compact their logs,
/// and the member learns the end of the epoch from a snapshot.
///
/// Returns whether this case was planned; the cluster's settings may rule it out. If it was planned, the caller should
/// not add a retried change, because that change could start epoch 1 too early.
fn delay_epoch_end(rng: &mut Sampler, scenario: &mut Scenario) -> bool {
    if scenario.cluster.nodes < 3
        || !is_viable_quorum(scenario, &QuorumSpec::AllIn)
        || !is_viable_quorum(scenario, &QuorumSpec::Majority)
    {
        return false;
    }
    let Scenario { cluster, workload, overrides, plan, .. } = scenario;
    cluster.quorum = QuorumSpec::AllIn;
    cluster.window = 1;
    cluster.options.participant_read = true;
    cluster.options.explicit_commit = false;
    cluster.clients = cluster.clients.max(cluster.nodes);
    workload.reads = Percent(50);
    workload.participant = Percent(100);
    workload.ops = workload.ops.max(200);
    workload.think_time = (Nanos::ZERO, Nanos::millis(4));
    let timeout = cluster.options.election_timeout.0;
    let members = cluster.members();
    let settings = Settings { values: vec![Setting::Quorum(QuorumSpec::Majority)], ..Settings::default() };
    let lagging_member = *rng.pick(&members);
    // The change comes while the clients are active, and before delayed heartbeats make the leader time out.
    let after = Nanos(rng.uniform_nanos(timeout / 4, timeout * 3 / 4));
    let effect = Delivery::Delay(Nanos(rng.log_uniform_nanos(timeout / 4, timeout / 2)));
    let by_snapshot = rng.coin();
    if by_snapshot {
        cluster.options.snapshot_interval = rng.range(1, 4);
        cluster.options.snapshot_block = 4096;
    }
    for leader in members.into_iter().filter(|node| *node != lagging_member) {
        let condition = when(NodeSelector::Node(leader), EventKind::OpensWindow, 1, after);
        plan.push(Line {
            condition,
            action: Change { node: Target::TriggeringMember, settings: settings.clone() }.into(),
        });
        let next_view = Some(View { round: View::first_of(Epoch(1)).round + 1, node: leader });
        let delayed_messages = [
            (MessageKind::Heartbeat, None),
            (MessageKind::HighWater, None),
            (MessageKind::Prepare, next_view),
            (MessageKind::Accept, next_view),
        ];
        let from = Some(Endpoint::Node(leader));
        let to = Some(Endpoint::Node(lagging_member));
        let delay_override =
            |(kind, view)| Override::Message { from, to, kind: Some(kind), view, index: None, nth: None, effect };
        overrides.extend(delayed_messages.map(delay_override));
        if by_snapshot {
            let kind = Some(MessageKind::Heartbeat);
            let view = Some(View { round: 1, node: leader });
            let effect = Delivery::Delay(Nanos(timeout * 2));
            overrides.insert(0, Override::Message { from, to, kind, view, index: None, nth: None, effect });
        }
    }
    true
}

fn when(selector: NodeSelector, event: EventKind, nth: u32, delay: Nanos) -> Condition {
    Condition::Event(Trigger { selector, event, index: None, view: None, peer: None, nth, before: false, delay })
}

/// The member that receives a change request: usually the leader, because other members reject changes.
fn pick_change_target(rng: &mut Sampler, scenario: &Scenario) -> Target {
    if rng.one_in(3) { rng.fault_target(scenario.cluster.nodes) } else { Target::Leader }
}

/// A condition that fires soon after a leader has taken over.
fn after_election(rng: &mut Sampler) -> Condition {
    let delay = Nanos(rng.log_uniform_nanos(10_000, Nanos::millis(20).0));
    when(NodeSelector::Any, EventKind::OpensWindow, rng.range(1, 4) as u32, delay)
}

/// Generates the settings that a configuration change sets.
pub(super) fn generate_settings(rng: &mut Sampler, scenario: &Scenario) -> Settings {
    let cluster = &scenario.cluster;
    let window = rng.coin().then(|| if rng.one_in(4) { 1 } else { rng.log_uniform(1, 64) });
    let lease = cluster.lease.filter(|_| rng.coin()).map(|lease| rng.coin().then_some(lease));
    let members = cluster.nodes - cluster.spares;
    let quorum = rng.coin().then(|| generate_quorum(rng, members)).filter(|quorum| is_viable_quorum(scenario, quorum));
    let feature_level = rng.one_in(if cluster.upgrades { 2 } else { 4 }).then_some(iosdb_core::SYNTHETIC_FEATURE_LEVEL);
    let other = rng.one_in(3).then(|| generate_other_setting(rng, scenario));
    let values = [quorum.map(Setting::Quorum), window.map(Setting::Window), lease.map(Setting::Lease), other];
    Settings { values: values.into_iter().flatten().collect(), roles: None, level: feature_level }
}

/// Generates a setting other than the quorum system, the window and the lease.
fn generate_other_setting(rng: &mut Sampler, Scenario { cluster, .. }: &Scenario) -> Setting {
    if rng.coin() {
        Setting::SessionTtl(cluster.session_ttl.times(rng.range(2, 4)))
    } else {
        Setting::HistoryBytes(rng.log_uniform(1, cluster.history_bytes.min(20_000)))
    }
}

fn generate_quorum(rng: &mut Sampler, nodes: u8) -> QuorumSpec {
    match rng.range(0, 6) {
        0 => QuorumSpec::Majority,
        1 => QuorumSpec::NonStrictMajority,
        2 => QuorumSpec::AllIn,
        3 => QuorumSpec::OneIn,
        _ => QuorumSpec::Fixed(rng.range(1, u64::from(nodes)) as i64),
    }
}

/// Whether this quorum system lets the stable members make progress, and lets the cluster survive the planned losses of
/// synced data.
fn is_viable_quorum(scenario: &Scenario, quorum: &QuorumSpec) -> bool {
    let members = scenario.cluster.members();
    let spec = ConfigurationSpec { members, quorum: quorum.clone(), ..ConfigurationSpec::default() };
    let configuration = Configuration::new(spec).expect("the quorum system is valid for these members");
    let stable: NodeSet = scenario.stable_members().into_iter().collect();
    let quorums = configuration.quorums();
    let member_that_loses_data = |line: &Line| match &line.action {
        Action::FakeSyncs(lie) => explicit_node(lie.node),
        Action::CopyDisk(copy) => explicit_node(copy.node),
        _ => None,
    };
    let lying_disks: NodeSet = scenario.plan.iter().filter_map(member_that_loses_data).collect();
    quorums.has_phase1_quorum(stable)
        && quorums.has_phase2_quorum(stable)
        && quorums_share_reliable_disk(&configuration, lying_disks)
}

fn explicit_node(target: Target) -> Option<NodeId> {
    if let Target::Node(node) = target { Some(node) } else { None }
}
