//! Changes of the configuration: at any time, often close to each other or to an election. Some members crash just when
//! they enter the next epoch, and some are the last to hear that theirs is over.

use super::{draw::Draw, extend_timeouts, rare::has_long_timeouts};
use crate::{
    scenario::{
        Action, Condition, Delivery, End, EventKind, Flap, Lasting, Line, MessageKind, Override, Percent, Scenario,
        Target, Trigger, Who, check,
        faults::{Change, Crash, CrashAll, Members, Partition, Power, Reconfigure, Replace, Retry, Settings, Sides},
    },
    world::fault_budget::spares_somebody,
};
use iosdb_core::{
    Configuration, ConfigurationDraft, Epoch, NodeId, NodeSet, Participant, QuorumSpec, Setting, Span, Time, View,
};

pub(super) fn changes(draw: &mut Draw, scenario: &mut Scenario, calm: bool) {
    let is_scripted = !calm && draw.one_in(4) && outlived(draw, scenario);
    let may_stop_members = !has_long_timeouts(scenario);
    if !calm && draw.one_in(3) && may_stop_members {
        interrupted(draw, scenario);
    }
    let (run, timeout) = (scenario.run.0, scenario.cluster.options.election_timeout.0);
    let mut time = draw.time(run / 20, run * 8 / 10);
    for _ in 0..draw.range(1, 3) {
        let settings = settings(draw, scenario);
        let action = Change { node: target(draw, scenario), settings }.into();
        let condition = if draw.one_in(3) { elected(draw) } else { Condition::At(Time(time)) };
        scenario.plan.push(Line { condition, action });
        time = (time + draw.log_time(Span::millis(1).0, timeout * 4)).min(run * 9 / 10);
    }
    if !is_scripted {
        retried(draw, scenario);
    }
    if !calm && draw.coin() && may_stop_members {
        replaced(draw, scenario);
    }
    if scenario.cluster.nodes > 1 && draw.coin() && may_stop_members {
        resized(draw, scenario);
    }
    // Clients wait for each other in a narrow window.
    let window = scenario.cluster.window;
    let configurations = scenario.configurations().expect("every change fits");
    scenario.cluster.window = configurations.iter().map(Configuration::window).min().expect("at least the first one");
    extend_timeouts(scenario, false);
    scenario.cluster.window = window;
}

/// A single request often finds no leader, or is lost with one. So one operator retries until epoch 1 or 2.
fn retried(draw: &mut Draw, scenario: &mut Scenario) {
    let (run, timeout) = (scenario.run.0, scenario.cluster.options.election_timeout.0);
    let condition = Condition::At(Time(draw.time(run / 20, run / 3)));
    let until = Epoch(if draw.one_in(4) { 2 } else { 1 });
    let retry = Retry { until, every: Span(draw.log_time(timeout / 16, timeout / 2)).max(Retry::EVERY_MIN) };
    let action = Reconfigure { retry, settings: settings(draw, scenario) }.into();
    scenario.plan.push(Line { condition, action });
}

/// Members are added and removed, up to all of them. The operator tries again and again, and the wishes may overlap.
fn resized(draw: &mut Draw, scenario: &mut Scenario) {
    let nodes = scenario.cluster.nodes;
    scenario.cluster.spares = draw.range(0, u64::from(nodes).div_ceil(2).min(u64::from(nodes) - 1)) as u8;
    if check::problem(scenario).is_some() {
        // The quorums, or the core, need all machines from the beginning.
        scenario.cluster.spares = 0;
    }
    let all: NodeSet = scenario.cluster.members().into_iter().collect();
    let spares = all.difference(scenario.cluster.initial_members().into_iter().collect());
    let (run, timeout) = (scenario.run.0, scenario.cluster.options.election_timeout.0);
    let mut time = draw.time(run / 20, run / 3);
    for _ in 0..draw.range(1, 3) {
        let one = NodeId(draw.range(0, u64::from(nodes) - 1) as u8);
        let nodes = match draw.range(0, 3) {
            0 => all,
            1 if !spares.is_empty() => spares,
            2 => all.without(one),
            _ => all.iter().filter(|_| draw.coin()).collect::<NodeSet>().with(one),
        };
        let flap = Some(Flap { times: draw.range(10, 40) as u32, gap: Span(draw.log_time(timeout / 16, timeout / 2)) });
        let action = Members { nodes, lasting: Lasting { time: Some(Span::millis(1)), flap } }.into();
        scenario.plan.push(Line { condition: Condition::At(Time(time)), action });
        time = (time + draw.log_time(timeout / 2, timeout * 8)).min(run * 9 / 10);
    }
}

/// A member outside the core loses its disk, and gets a new one. The operator tries again until that has its vote.
fn replaced(draw: &mut Draw, scenario: &mut Scenario) {
    let core = scenario.core();
    // An old copy of a disk could not come back to a new one.
    let is_copied =
        |line: &Line, node| matches!(&line.action, Action::CopyDisk(copy) if named(copy.node) == Some(node));
    let stays = |node: &NodeId| core.contains(node) || scenario.plan.iter().any(|line| is_copied(line, *node));
    let outsiders: Vec<NodeId> = scenario.cluster.members().into_iter().filter(|node| !stays(node)).collect();
    if outsiders.is_empty() {
        return;
    }
    let (run, timeout) = (scenario.run.0, scenario.cluster.options.election_timeout);
    let (node, at) = (*draw.pick(&outsiders), draw.time(run / 20, run / 2));
    let flap = Some(Flap { times: 20, gap: timeout });
    let action = Replace { node, lasting: Lasting { time: Some(Span::millis(1)), flap } }.into();
    scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    if draw.one_in(3) {
        mistaken(draw, scenario, node, at);
    }
}

/// Answers to the lost disk of `node` arrive a second time, when nobody hears the questions of the new one.
fn mistaken(draw: &mut Draw, scenario: &mut Scenario, node: NodeId, lost: u64) {
    let Scenario { cluster, workload, overrides, plan, .. } = scenario;
    let timeout = cluster.options.election_timeout;
    cluster.options.participant = Participant::Forward;
    workload.reads = Percent(50);
    let effect = Delivery::Duplicate(Span(lost + draw.log_time(timeout.0, timeout.0 * 8)));
    let (to, kind) = (Some(End::Node(node)), Some(MessageKind::ReadIndex));
    overrides.push(Override::Message { from: None, to, kind, view: None, index: None, nth: None, effect });
    let others = cluster.members().into_iter().filter(|other| *other != node).map(End::Node);
    let sides = Sides { groups: vec![vec![End::Node(node)], others.collect()], oneway: true };
    for nth in 1..=3 {
        let condition = when(Who::Node(node), EventKind::Enters, nth, Span::ZERO);
        let lasting = Some(timeout.times(3)).into();
        plan.push(Line { condition, action: Partition { sides: sides.clone(), lasting }.into() });
    }
}

/// A member crashes when it enters an epoch, or soon after. Sometimes all members crash with it.
fn interrupted(draw: &mut Draw, scenario: &mut Scenario) {
    for _ in 0..draw.range(1, 3) {
        let delay = if draw.coin() { Span::ZERO } else { Span(draw.log_time(10_000, Span::millis(4).0)) };
        let condition = when(Who::Any, EventKind::Enters, draw.range(1, 5) as u32, delay);
        let back = Some(Span(draw.log_time(Span::millis(2).0, scenario.run.0 / 4)));
        let power = Power(!draw.one_in(3));
        let action = match draw.one_in(3) {
            true => CrashAll { power, back }.into(),
            false => Crash { node: Target::It, power, back }.into(),
        };
        scenario.plan.push(Line { condition, action });
    }
}

/// In the first epoch every member is a phase 1 quorum, so a participant confirms reads alone. One of them stores the
/// last entry of the epoch, and hears late that it is committed. Meanwhile the others go on writing without it.
/// Sometimes they compact their logs, and it learns the end of the epoch from a snapshot. Returns whether the
/// cluster allows this. If so, the change to epoch 1 should be the one planned here.
fn outlived(draw: &mut Draw, scenario: &mut Scenario) -> bool {
    if scenario.cluster.nodes < 3 || !suits(scenario, &QuorumSpec::AllIn) || !suits(scenario, &QuorumSpec::Majority) {
        return false;
    }
    let Scenario { cluster, workload, overrides, plan, .. } = scenario;
    (cluster.quorum, cluster.window) = (QuorumSpec::AllIn, 1);
    (cluster.options.participant_read, cluster.options.explicit_commit) = (true, false);
    cluster.clients = cluster.clients.max(cluster.nodes);
    (workload.reads, workload.participant) = (Percent(50), Percent(100));
    (workload.ops, workload.think) = (workload.ops.max(200), (Span::ZERO, Span::millis(4)));
    let (timeout, members) = (cluster.options.election_timeout.0, cluster.members());
    let settings = Settings { values: vec![Setting::Quorum(QuorumSpec::Majority)], level: None };
    let deaf = *draw.pick(&members);
    // The change comes when the clients are at work, and before the leader misses answers to delayed heartbeats.
    let after = Span(draw.time(timeout / 4, timeout * 3 / 4));
    let effect = Delivery::Delay(Span(draw.log_time(timeout / 4, timeout / 2)));
    let by_snapshot = draw.coin();
    if by_snapshot {
        (cluster.options.snapshot_interval, cluster.options.snapshot_block) = (draw.range(1, 4), 4096);
    }
    for leader in members.into_iter().filter(|node| *node != deaf) {
        let condition = when(Who::Node(leader), EventKind::OpensWindow, 1, after);
        plan.push(Line { condition, action: Change { node: Target::It, settings: settings.clone() }.into() });
        let next = Some(View { round: View::first_of(Epoch(1)).round + 1, node: leader });
        let late_kinds = [
            (MessageKind::Heartbeat, None),
            (MessageKind::HighWater, None),
            (MessageKind::Prepare, next),
            (MessageKind::Accept, next),
        ];
        let (from, to) = (Some(End::Node(leader)), Some(End::Node(deaf)));
        let late =
            |(kind, view)| Override::Message { from, to, kind: Some(kind), view, index: None, nth: None, effect };
        overrides.extend(late_kinds.map(late));
        if by_snapshot {
            let (kind, view) = (Some(MessageKind::Heartbeat), Some(View { round: 1, node: leader }));
            let effect = Delivery::Delay(Span(timeout * 2));
            overrides.insert(0, Override::Message { from, to, kind, view, index: None, nth: None, effect });
        }
    }
    true
}

fn when(who: Who, event: EventKind, nth: u32, delay: Span) -> Condition {
    Condition::Event(Trigger { who, event, index: None, view: None, peer: None, nth, before: false, delay })
}

/// Mostly the leader: the others refuse.
fn target(draw: &mut Draw, scenario: &Scenario) -> Target {
    if draw.one_in(3) { draw.node(scenario.cluster.nodes) } else { Target::Leader }
}

/// Soon after a leader has taken over.
fn elected(draw: &mut Draw) -> Condition {
    let delay = Span(draw.log_time(10_000, Span::millis(20).0));
    when(Who::Any, EventKind::OpensWindow, draw.range(1, 4) as u32, delay)
}

fn settings(draw: &mut Draw, scenario: &Scenario) -> Settings {
    let cluster = &scenario.cluster;
    let widest = if cluster.index_exclusivity { 32 } else { 64 };
    let window = draw.coin().then(|| if draw.one_in(4) { 1 } else { draw.log(1, widest) });
    let lease = cluster.lease.filter(|_| draw.coin()).map(|lease| draw.coin().then_some(lease));
    let quorum = draw.coin().then(|| quorum(draw, cluster.nodes)).filter(|quorum| suits(scenario, quorum));
    let level = draw.one_in(4).then_some(iosdb_core::NEWEST_LEVEL);
    let other = draw.one_in(3).then(|| other_setting(draw, scenario)).flatten();
    let values = [quorum.map(Setting::Quorum), window.map(Setting::Window), lease.map(Setting::Lease), other];
    Settings { values: values.into_iter().flatten().collect(), level }
}

/// A setting besides quorum system, window and lease.
fn other_setting(draw: &mut Draw, Scenario { cluster, workload, .. }: &Scenario) -> Option<Setting> {
    let may_forget = !workload.needs_whole_history();
    match draw.range(0, 3) {
        0 => Some(Setting::SessionTtl(cluster.session_ttl.times(draw.range(2, 4)))),
        1 => may_forget.then(|| Setting::HistoryBytes(draw.log(1, cluster.history_bytes.min(20_000)))),
        2 => (cluster.window <= 32).then_some(Setting::IndexExclusivity(!cluster.index_exclusivity)),
        _ => Some(Setting::ImplicitCommit(!cluster.implicit_commit)),
    }
}

fn quorum(draw: &mut Draw, nodes: u8) -> QuorumSpec {
    match draw.range(0, 6) {
        0 => QuorumSpec::Majority,
        1 => QuorumSpec::NonStrictMajority,
        2 => QuorumSpec::AllIn,
        3 => QuorumSpec::OneIn,
        _ => QuorumSpec::Fixed(draw.range(1, u64::from(nodes)) as i64),
    }
}

/// Whether the core could go on with this quorum system, and would survive the disks that forget.
fn suits(scenario: &Scenario, quorum: &QuorumSpec) -> bool {
    let members = scenario.cluster.members();
    let draft = ConfigurationDraft { members, quorum: quorum.clone(), ..ConfigurationDraft::default() };
    let configuration = Configuration::new(draft).expect("the sizes fit");
    let core: NodeSet = scenario.core().into_iter().collect();
    let quorums = configuration.quorums();
    let forgets = |line: &Line| match &line.action {
        Action::Lie(lie) => named(lie.node),
        Action::CopyDisk(copy) => named(copy.node),
        _ => None,
    };
    let liars: NodeSet = scenario.plan.iter().filter_map(forgets).collect();
    quorums.has_phase1_quorum(core) && quorums.has_phase2_quorum(core) && spares_somebody(&configuration, liars)
}

fn named(target: Target) -> Option<NodeId> {
    if let Target::Node(node) = target { Some(node) } else { None }
}
