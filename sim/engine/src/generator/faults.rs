//! Generates the faults of a seed: the lines of its plan, and attacks on leader leases. Also chooses the leader lease,
//! and the *stable* members, whose faults end for the liveness phase.

use super::{
    FaultKinds, links::generate_message_order, rare::when, sampler::Sampler, single_faults::add_single_faults,
};
use crate::{
    choice::round_to_two_digits,
    scenario::{
        Action, Cluster, Condition, Delivery, Endpoint, EventKind, Line, Liveness, MessageKind, NodeSelector, Override,
        Percent, Scenario, Target, Trigger,
        faults::{
            BitRot, BitRotPart, CopiedFiles, CopyDisk, Corruption, Crash, CrashAll, CrashKind, FakeSyncs, Isolate,
            MakeReadable, Partition, PartitionGroups, Pause, Ppm, RestoreDisk, Skew, WipeDisk,
        },
    },
    world::fault_budget::quorums_share_reliable_disk,
};
use iosdb_core::{Index, Lease, Nanos, NodeId, NodeSet, Options, Time, View};

/// Enables a leader lease whose bound on clock error equals the worst drift of the scenario's clocks. That drift is
/// often far worse than that of real hardware.
pub(super) fn enable_lease(rng: &mut Sampler, scenario: &mut Scenario) {
    let worst_ppm = if rng.coin() { rng.log_uniform(1_000, 100_000) as i32 } else { 100_000 };
    if rng.coin() {
        let nodes = (0..scenario.cluster.nodes).map(NodeId);
        scenario.clocks = nodes.map(|node| (node, *rng.pick(&[-worst_ppm, worst_ppm, worst_ppm / 2]))).collect();
    }
    let Options { heartbeat, election_timeout, .. } = scenario.cluster.options;
    let mut duration = rng.log_uniform_nanos(heartbeat.0 * 2, election_timeout.0 * 2);
    if rng.coin() && scenario.cluster.nodes > 1 {
        add_lease_attack(rng, scenario, worst_ppm);
        // The attack is most dangerous if the lease expires just when the election timers of the other members fire.
        if rng.coin() {
            duration = round_to_two_digits(rng.range(election_timeout.0 * 9 / 10, election_timeout.0 * 11 / 10));
        }
    }
    let planned_skews = scenario.plan.iter().filter_map(|line| match &line.action {
        Action::Skew(skew) => Some(skew.ppm.0),
        _ => None,
    });
    let errors = scenario.clocks.iter().map(|(_, ppm)| *ppm).chain(planned_skews).map(i32::unsigned_abs);
    let clock_error_ppm = errors.max().unwrap_or(0);
    let duration = Nanos(duration.max(heartbeat.0 * 2));
    scenario.cluster.lease = Some(Lease { duration, clock_error_ppm });
}

/// An attack on the lease. Each new leader gets a slow clock while all others run fast, and is later cut off. Clients
/// continue on both sides: one reads from the old leader, and others write through the next leader. Some of the
/// leader's peers restart when the partition begins, and forget the leases they granted. Meanwhile a member that lost
/// contact with the leader earlier is waiting for the votes of those peers.
fn add_lease_attack(rng: &mut Sampler, scenario: &mut Scenario, worst_ppm: i32) {
    let Scenario { cluster, workload, run, plan, clocks, .. } = scenario;
    let timeout = cluster.options.election_timeout.0;
    let nodes = cluster.members();
    *clocks = nodes.iter().map(|node| (*node, worst_ppm)).collect();
    let splits_clients = cluster.clients > 1 || rng.coin();
    for leader in &nodes {
        let mut add_line = |delay: u64, action: Action| {
            let selector = NodeSelector::Node(*leader);
            let event = EventKind::Leads;
            let delay = Nanos(delay);
            let trigger =
                Trigger { selector, event, index: None, view: None, peer: None, nth: 1, before: false, delay };
            plan.push(Line { condition: Condition::Event(trigger), action });
        };
        add_line(0, Skew { node: Target::TriggeringMember, ppm: Ppm(-worst_ppm) }.into());
        let mut others: Vec<NodeId> = nodes.iter().copied().filter(|node| node != leader).collect();
        let mut sides = [vec![Endpoint::Node(*leader)], others.iter().copied().map(Endpoint::Node).collect::<Vec<_>>()];
        if splits_clients {
            sides[0].push(Endpoint::Client(0));
            sides[1].extend((1..cluster.clients).map(Endpoint::Client));
        }
        let at = rng.log_uniform_nanos(timeout / 8, timeout * 2);
        let duration = Some(Nanos(rng.log_uniform_nanos(timeout, timeout * 4)));
        if rng.coin() {
            let successor = others.swap_remove(rng.range(0, others.len() as u64 - 1) as usize);
            let groups = vec![vec![Endpoint::Node(*leader)], vec![Endpoint::Node(successor)]];
            add_line(
                at - at / 2,
                Partition { sides: PartitionGroups::new(groups, false), fault_duration: duration.into() }.into(),
            );
            let is_power_loss = rng.coin();
            for other in others {
                let downtime = Some(Nanos(rng.log_uniform_nanos(50_000, 2_000_000)));
                add_line(
                    at,
                    Crash {
                        node: Target::Node(other),
                        crash_kind: CrashKind::power_loss_if(is_power_loss),
                        restart_after: downtime,
                    }
                    .into(),
                );
            }
        }
        let sides = PartitionGroups::new(sides.into(), rng.one_in(4));
        add_line(at, Partition { sides, fault_duration: duration.into() }.into());
    }
    workload.reads = Percent(*rng.pick(&[50, 90, 98]));
    workload.ops = 200;
    let pace = run.0 * u64::from(cluster.clients) * u64::from(workload.in_flight) / 200;
    workload.think_time = (Nanos::ZERO, Nanos(round_to_two_digits(pace.max(10))));
}

/// Chooses the stable members, whose faults end for the liveness phase: either all members, or a minimal set that
/// contains a quorum of each phase.
pub(super) fn generate_liveness(rng: &mut Sampler, cluster: &Cluster) -> Liveness {
    let within = Nanos::secs(30);
    let mut stable = cluster.members();
    if rng.coin() {
        // An empty `nodes` list means that all members are stable.
        return Liveness::StableMembers { nodes: Vec::new(), within };
    }
    let configuration = cluster.configuration().expect("generated clusters are valid");
    let quorums = configuration.quorums();
    for _ in 0..cluster.nodes {
        let candidate = rng.range(0, stable.len() as u64 - 1) as usize;
        let rest: NodeSet =
            stable.iter().enumerate().filter(|(at, _)| *at != candidate).map(|(_, node)| *node).collect();
        if quorums.has_phase1_quorum(rest) && quorums.has_phase2_quorum(rest) {
            stable.remove(candidate);
        }
    }
    Liveness::StableMembers { nodes: stable, within }
}

/// Collects random faults at random times.
pub(crate) struct RandomFaults<'a> {
    pub rng: &'a mut Sampler,
    pub kinds: &'a FaultKinds,
    pub scenario: &'a Scenario,
    lines: Vec<(Time, Action)>,
}

impl RandomFaults<'_> {
    /// Adds one fault.
    pub fn add(&mut self, at: Time, fault: impl Into<Action>) {
        self.lines.push((at, fault.into()));
    }

    /// If `is_enabled` is set, adds between one and `count_max` faults. Each is created by a call of `fault`, which is
    /// given a random duration.
    pub fn add_several(
        &mut self,
        is_enabled: bool,
        count_max: u64,
        mut fault: impl FnMut(&mut Sampler, &Cluster, Nanos) -> Action,
    ) {
        let run = self.scenario.run.0;
        for _ in 0..if is_enabled { self.rng.range(1, count_max) } else { 0 } {
            // Bootstrap needs every member, so a fault during it often leaves a run without a leader.
            let earliest = if self.rng.one_in(4) { 0 } else { run / 8 };
            let at = Time(self.rng.uniform_nanos(earliest, run * 9 / 10));
            let duration = Nanos(self.rng.log_uniform_nanos(Nanos::millis(2).0, run / 2));
            self.lines.push((at, fault(self.rng, &self.scenario.cluster, duration)));
        }
    }
}

/// Adds random faults of the enabled `kinds` to the scenario's plan.
pub(super) fn add_random_faults(rng: &mut Sampler, kinds: &FaultKinds, scenario: &mut Scenario) {
    let nodes = scenario.cluster.nodes;
    let mut random_faults = RandomFaults { rng, kinds, scenario, lines: Vec::new() };
    if !kinds.is_calm {
        add_single_faults(&mut random_faults);
    }
    let mut lines = random_faults.lines;
    if kinds.order && nodes > 1 {
        lines.extend(generate_message_order(rng, scenario));
    }
    lines.sort_by_key(|(at, _)| *at);
    scenario.plan.extend(lines.into_iter().map(|(at, action)| Line { condition: Condition::At(at), action }));
    if kinds.crash_mid_step {
        for _ in 0..rng.range(1, 4) {
            scenario.plan.push(crash_mid_step(rng, scenario.run));
        }
    }
    if kinds.power_losses {
        for _ in 0..rng.range(1, 3) {
            scenario.plan.push(power_loss_mid_write(rng, scenario));
        }
        for _ in 0..if scenario.cluster.options.snapshot_interval > 0 { rng.range(0, 2) } else { 0 } {
            scenario.plan.push(power_loss_mid_snapshot(rng, scenario));
        }
    }
    if kinds.interrupted_leaders && nodes > 1 {
        interrupt_leaders(rng, scenario);
    }
    if kinds.bit_rot {
        for _ in 0..rng.range(1, 4) {
            add_bit_rot(rng, scenario);
        }
    }
}

/// Picks one of about `count` occurrences of a frequent event. The first occurrences are rarely picked, because they
/// belong to the bootstrap.
fn pick_nth_event(rng: &mut Sampler, count: u64) -> u32 {
    (if rng.one_in(6) { rng.log_uniform(1, count * 4) } else { rng.range(count / 5, count) }) as u32
}

/// A crash at a protocol event, in the middle of the node's step.
fn crash_mid_step(rng: &mut Sampler, run: Nanos) -> Line {
    let is_client_kind = |kind: &MessageKind| matches!(kind, MessageKind::Request | MessageKind::Response);
    let peer_kinds: Vec<MessageKind> =
        MessageKind::NAMES.map(|(kind, _)| kind).into_iter().filter(|kind| !is_client_kind(kind)).collect();
    let event = match rng.range(0, 9) {
        0 => EventKind::Sends(*rng.pick(&peer_kinds)),
        1 => EventKind::Receives(*rng.pick(&peer_kinds)),
        2..=4 => EventKind::Outputs,
        _ => rng.pick(&EventKind::NAMES).0,
    };
    let trigger = Trigger {
        selector: if rng.one_in(3) { NodeSelector::Leader } else { NodeSelector::Any },
        event,
        index: None,
        view: None,
        peer: None,
        nth: if event == EventKind::Outputs { pick_nth_event(rng, 1500) } else { rng.log_uniform(1, 30) as u32 },
        before: rng.coin(),
        delay: if rng.one_in(4) { Nanos(rng.log_uniform_nanos(10_000, 10_000_000)) } else { Nanos::ZERO },
    };
    let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, run.0 / 4)));
    Line {
        condition: Condition::Event(trigger),
        action: Crash {
            node: Target::TriggeringMember,
            crash_kind: CrashKind::power_loss_if(rng.coin()),
            restart_after: downtime,
        }
        .into(),
    }
}

/// A power loss during a disk operation. Only at such a time can writes be lost or torn.
fn power_loss_mid_write(rng: &mut Sampler, scenario: &Scenario) -> Line {
    let trigger = Trigger {
        selector: if rng.one_in(3) { NodeSelector::Leader } else { NodeSelector::Any },
        event: EventKind::Writes,
        index: None,
        view: None,
        peer: None,
        nth: pick_nth_event(rng, 100),
        before: false,
        delay: Nanos(rng.log_uniform_nanos(1_000, scenario.disk.latency.1.0)),
    };
    let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, scenario.run.0 / 4)));
    Line {
        condition: Condition::Event(trigger),
        action: Crash { node: Target::TriggeringMember, crash_kind: CrashKind::PowerLoss, restart_after: downtime }
            .into(),
    }
}

/// A power loss while a snapshot replaces part of the log. The replacement takes several disk operations.
fn power_loss_mid_snapshot(rng: &mut Sampler, scenario: &Scenario) -> Line {
    use EventKind::{BeginsSnapshot, Installs, ReceivesSnapshot, TakesSnapshot};
    let event = *rng.pick(&[BeginsSnapshot, BeginsSnapshot, TakesSnapshot, ReceivesSnapshot, Installs]);
    let nth = rng.log_uniform(1, 15) as u32;
    power_loss_at(rng, scenario, event, nth)
}

/// A power loss within a few disk operations after the `nth` event of this kind, at the member that reports it.
pub(super) fn power_loss_at(rng: &mut Sampler, scenario: &Scenario, event: EventKind, nth: u32) -> Line {
    let trigger = Trigger {
        selector: NodeSelector::Any,
        event,
        index: None,
        view: None,
        peer: None,
        nth,
        before: false,
        delay: Nanos(rng.log_uniform_nanos(1_000, scenario.disk.latency.1.0 * 8)),
    };
    let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, scenario.run.0 / 4)));
    Line {
        condition: Condition::Event(trigger),
        action: Crash { node: Target::TriggeringMember, crash_kind: CrashKind::PowerLoss, restart_after: downtime }
            .into(),
    }
}

/// Several leaders in a row fail in the middle of a broadcast, and come back later. Each can leave a different batch at
/// the same index, held by few members. This is why phase 1 must pick the batch of the highest view.
pub(super) fn interrupt_leaders(rng: &mut Sampler, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let mut nth = 0;
    for _ in 0..rng.range(2, 8) {
        nth += rng.log_uniform(1, 32) as u32;
        let trigger = Trigger {
            selector: NodeSelector::Leader,
            event: EventKind::Sends(MessageKind::Accept),
            index: None,
            view: None,
            peer: None,
            nth,
            before: true,
            delay: Nanos::ZERO,
        };
        let duration = Some(Nanos(rng.log_uniform_nanos(timeout, timeout * 4)));
        let action = match rng.range(0, 3) {
            0 => Crash {
                node: Target::TriggeringMember,
                crash_kind: CrashKind::power_loss_if(rng.coin()),
                restart_after: duration,
            }
            .into(),
            1 => Pause { node: Target::TriggeringMember, fault_duration: duration.into() }.into(),
            _ => Isolate { node: Target::TriggeringMember, fault_duration: duration.into() }.into(),
        };
        scenario.plan.push(Line { condition: Condition::Event(trigger), action });
    }
}

/// The `Accept` messages for one index are late, and the leader is cut off once a later index is chosen. The next
/// leader must fill the gap, while the old one still has a batch there, and clients that wait for it.
pub(super) fn add_log_gap(rng: &mut Sampler, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let index = rng.range(4, 12);
    let effect = Delivery::Delay(Nanos(rng.log_uniform_nanos(timeout * 2, timeout * 4)));
    for node in scenario.cluster.members() {
        let kind = Some(MessageKind::Accept);
        let view = Some(View { round: 1, node });
        scenario.overrides.push(Override::Message {
            from: None,
            to: None,
            kind,
            view,
            index: Some(index),
            nth: None,
            effect,
        });
    }
    let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout * 2, timeout * 3))).into();
    let condition = when(NodeSelector::Any, EventKind::Chooses, Some(index + 1), 1, 0);
    scenario.plan.push(Line { condition, action: Isolate { node: Target::TriggeringMember, fault_duration }.into() });
}

/// Sometimes wipes the disk of a non-stable member. That member never votes again.
pub(super) fn wipe_non_stable_member(rng: &mut Sampler, scenario: &mut Scenario) {
    let stable = scenario.stable_members();
    let non_stable_members: Vec<NodeId> =
        scenario.cluster.members().into_iter().filter(|node| !stable.contains(node)).collect();
    if !non_stable_members.is_empty() && rng.one_in(4) {
        let node = *rng.pick(&non_stable_members);
        let at = Time(rng.uniform_nanos(0, scenario.run.0 * 9 / 10));
        scenario.plan.push(Line { condition: Condition::At(at), action: WipeDisk { node: Target::Node(node) }.into() });
    }
}

/// Sometimes makes one member's disk lie about syncs until a power loss. This happens once or twice in the run. A
/// member's disk may lie only if every phase 1 quorum intersects every phase 2 quorum in some other member.
pub(super) fn add_lying_disk(rng: &mut Sampler, scenario: &mut Scenario) {
    let configuration = scenario.cluster.configuration().expect("generated clusters are valid");
    let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    if !quorums_share_reliable_disk(&configuration, NodeSet::EMPTY.with(node)) || rng.one_in(4) {
        return;
    }
    let timeout = scenario.cluster.options.election_timeout.0;
    for _ in 0..rng.range(1, 2) {
        let lie_at = rng.uniform_nanos(scenario.run.0 / 10, scenario.run.0 * 8 / 10);
        let power_loss_at = (lie_at + rng.log_uniform_nanos(Nanos::millis(1).0, timeout * 8)).min(scenario.run.0);
        let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, timeout * 4)));
        let crash =
            Crash { node: Target::Node(node), crash_kind: CrashKind::PowerLoss, restart_after: downtime }.into();
        let lie = FakeSyncs { node: Target::Node(node) }.into();
        for (at, action) in [(lie_at, lie), (power_loss_at, crash)] {
            scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
        }
    }
}

/// Copies a member's disk and restores the copy later. There are two cases:
/// - The copy is restored in the same incarnation, so the other members may miss the restore. This is done only if
///   every phase 1 quorum intersects every phase 2 quorum in some other member.
/// - The copy is restored in a later incarnation. The other members have then seen the newer incarnations, and
///   reject the member. So this is done only to a non-stable member.
pub(super) fn restore_old_disk_copy(rng: &mut Sampler, scenario: &mut Scenario) {
    let stable = scenario.stable_members();
    let configuration = scenario.cluster.configuration().expect("generated clusters are valid");
    let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    let undetectable = quorums_share_reliable_disk(&configuration, NodeSet::only(node)) && rng.coin();
    if rng.coin() || !undetectable && stable.contains(&node) {
        return;
    }
    let run = scenario.run.0;
    let target = Target::Node(node);
    let mut add_line = |at: u64, action: Action| {
        scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    };
    let copied_at = rng.uniform_nanos(run / 10, run * 6 / 10);
    add_line(copied_at, CopyDisk { node: target }.into());
    let mut at = copied_at;
    let gap = |rng: &mut Sampler| rng.log_uniform_nanos(Nanos::millis(1).0, run / 8);
    for _ in 0..if undetectable { 0 } else { rng.range(1, 3) } {
        at += gap(rng);
        let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(50).0)));
        add_line(
            at,
            Crash { node: target, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: downtime }.into(),
        );
    }
    add_line(at + Nanos::millis(60).0 + gap(rng), RestoreDisk { node: target, files: CopiedFiles(false) }.into());
}

/// Adds more corruption than the protocol promises to survive, on any member. The corruption is detected soon after.
/// The run then continues, to see whether a member serves wrong data.
pub(super) fn exceed_fault_budget(rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.disk.has_unlimited_corruption = true;
    scenario.liveness = Liveness::Off;
    for _ in 0..rng.range(2, 8) {
        if rng.one_in(5) {
            let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
            let at = Time(rng.uniform_nanos(scenario.run.0 / 10, scenario.run.0));
            scenario
                .plan
                .push(Line { condition: Condition::At(at), action: WipeDisk { node: Target::Node(node) }.into() });
        } else {
            add_bit_rot(rng, scenario);
        }
    }
    if rng.coin() {
        let at = Time(rng.uniform_nanos(scenario.run.0 / 2, scenario.run.0 * 9 / 10));
        let action =
            CrashAll { crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: Some(Nanos::millis(5)) }.into();
        scenario.plan.push(Line { condition: Condition::At(at), action });
    }
}

/// Makes leaders fail repeatedly, and delivers every message of one kind twice. The second copy is delayed by about the
/// length of a failover. If a member did not check which request a reply belongs to, it would mistake such a copy for
/// the reply to another request.
pub(super) fn add_late_replies(rng: &mut Sampler, scenario: &mut Scenario) {
    use MessageKind::{Accepted, Chosen, Entries, HeartbeatAck, HighWater, PreVoteReply, Promise, Reject};
    let kind = *rng.pick(&[
        Accepted,
        Accepted,
        Accepted,
        Promise,
        Reject,
        Chosen,
        Entries,
        HeartbeatAck,
        HighWater,
        PreVoteReply,
    ]);
    let timeout = scenario.cluster.options.election_timeout.0;
    let copy_delay = Nanos(rng.log_uniform_nanos(timeout / 2, timeout * 4));
    scenario.overrides.push(Override::Message {
        from: None,
        to: None,
        kind: Some(kind),
        view: None,
        index: None,
        nth: None,
        effect: Delivery::Duplicate(copy_delay),
    });
    if scenario.cluster.nodes > 1 {
        scenario.run = scenario.run.max(Nanos(timeout * 10));
        interrupt_leaders(rng, scenario);
    }
}

/// Sometimes corrupts a whole log file shortly before its node restarts. If the corruption makes the file unreadable,
/// the file may become readable again later.
pub(super) fn corrupt_segment(rng: &mut Sampler, scenario: &mut Scenario) {
    if !rng.one_in(8) {
        return;
    }
    let node = Target::Node(NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8));
    let at = Time(rng.uniform_nanos(scenario.run.0 / 10, scenario.run.0 * 8 / 10));
    let crash_at = at + Nanos(rng.log_uniform_nanos(10_000, Nanos::millis(50).0));
    let corruption = *rng.pick(&[
        Corruption::RandomBytes,
        Corruption::Zero,
        Corruption::Unreadable,
        Corruption::Misdirected,
        Corruption::OlderVersion,
    ]);
    let rot = BitRot { node, part: BitRotPart::Segment, index: None, corruption }.into();
    let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, Nanos::millis(200).0)));
    for (at, action) in [
        (at, rot),
        (crash_at, Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: downtime }.into()),
    ] {
        scenario.plan.push(Line { condition: Condition::At(at), action });
    }
    if corruption == Corruption::Unreadable && rng.coin() {
        let at = Time(rng.uniform_nanos(crash_at.0.min(scenario.run.0), scenario.run.0));
        for action in [
            MakeReadable { node }.into(),
            Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: downtime }.into(),
        ] {
            scenario.plan.push(Line { condition: Condition::At(at), action });
        }
    }
}

/// Sometimes deletes a log file or the snapshot of a member while that member is down.
pub(super) fn delete_file(rng: &mut Sampler, scenario: &mut Scenario) {
    if !rng.one_in(12) {
        return;
    }
    let node = Target::Node(NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8));
    let at = Time(rng.uniform_nanos(scenario.run.0 / 4, scenario.run.0 * 8 / 10));
    let restart_after = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, Nanos::millis(200).0)));
    let crash = Crash { node, crash_kind: CrashKind::power_loss_if(true), restart_after };
    let part = *rng.pick(&[BitRotPart::Segment, BitRotPart::Segment, BitRotPart::Snapshot]);
    let deletion = BitRot { node, part, index: None, corruption: Corruption::Missing };
    for (at, action) in [(at, crash.into()), (at + Nanos::millis(1), deletion.into())] {
        scenario.plan.push(Line { condition: Condition::At(at), action });
    }
}

/// Corrupts parts of a node's disk. The corruption is found by the scrubber, or by recovery after a crash that follows
/// soon.
fn add_bit_rot(rng: &mut Sampler, scenario: &mut Scenario) {
    use BitRotPart::{Body, Identity, Slot, Snapshot};
    use Corruption::{Bit, Misdirected, OlderVersion, RandomBytes, Unreadable, Zero};
    let node = Target::Node(NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8));
    let at = Time(rng.uniform_nanos(scenario.run.0 / 10, scenario.run.0 * 8 / 10));
    let crash_at = at + Nanos(rng.log_uniform_nanos(10_000, Nanos::millis(50).0));
    for _ in 0..rng.log_uniform(1, 6) {
        let part = *rng.pick(&[Body, Body, Body, Slot, Identity, Snapshot]);
        let corruption = *rng.pick(&[Bit, Bit, RandomBytes, Zero, Misdirected, Unreadable, OlderVersion]);
        let index = if matches!(part, Body | Slot) && rng.coin() { Some(Index(rng.log_uniform(1, 64))) } else { None };
        let action = BitRot { node, part, index, corruption }.into();
        scenario.plan.push(Line { condition: Condition::At(at), action });
    }
    if scenario.cluster.options.scrub_pause != Nanos::ZERO && rng.coin() {
        return;
    }
    let downtime = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, Nanos::millis(200).0)));
    let action = Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: downtime }.into();
    scenario.plan.push(Line { condition: Condition::At(crash_at), action });
}
