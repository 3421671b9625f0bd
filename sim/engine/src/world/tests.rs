//! Tests of whole runs: determinism, a healthy cluster, and the effect of each fault.
//!
//! Faults happen in the *safety phase* of a run. Then the faults of the *stable* members end. These members must repair
//! themselves in the *silent phase*, which has no client traffic, and must serve clients in the *liveness phase*.

use super::{trace_event::MessageId, workload::WorldEvent, *};
use crate::{
    choice::mix,
    generator::{Profile, tests::runnable_scenario},
    scenario::{Cluster, Liveness, Workload, fields::Record},
};
use iosdb_core::{
    ClusterId, ConnectionId, DataDirectoryId, DiskError, Fault, FileId, Incarnation, Index, Nanos, NodeSet, Output,
    QuorumSpec, Revision,
    journal::SnapshotMeta,
    message::{Admin, Body, ClientRequest, ClientResponse, DurableSnapshot, Hello, PeerMessage, ReadMode},
};

/// A scenario with 40 operations and no faults.
fn fault_free_scenario() -> Scenario {
    Scenario { seed: 7, workload: Workload { ops: 40, ..Workload::default() }, ..Scenario::default() }
}

#[test]
fn a_healthy_cluster_elects_one_leader_and_replies_to_every_client() {
    let outcome = run(&fault_free_scenario());
    assert_eq!(outcome.violation, None);
    let get = |counter| outcome.counters.get(counter);
    // There is a second election if the member that crashes in the liveness phase was the leader.
    assert!((1..=2).contains(&get(Counter::ViewChanges)));
    assert_eq!((get(Counter::StepDowns), get(Counter::OutcomeUnknown)), (0, 0));
    // The 40 generated operations, plus two per client in the liveness phase.
    assert_eq!((outcome.operations, get(Counter::Replied)), (44, 44));
}

#[test]
fn a_lowered_range_limit_is_no_violation() {
    // The first seed has a rejected request with a write and a range, and the second a page that ends early.
    for seed in [1, 3] {
        let text = "cluster range_keys=1\nworkload ops=300 reads=70% multi=60% think=0s..1ms\nliveness off\n";
        assert_eq!(run(&Scenario { seed, ..text.parse().unwrap() }).violation, None, "seed {seed}");
    }
}

#[test]
#[should_panic(expected = "needs the workload etcd, which is not registered")]
fn a_scenario_fails_if_its_workload_is_not_registered() {
    World::default().run(&"workload etcd_clients=1".parse().unwrap());
}

#[test]
fn runs_with_upgrades_have_clusters_of_every_feature_level() {
    let scenario: Scenario =
        "cluster upgrades=on upgraded_capacities=on\nworkload ops=1\nliveness off\nrun 500ms".parse().unwrap();
    let mut levels = std::collections::BTreeSet::new();
    for seed in 0..32 {
        let mut world = World::default();
        assert_eq!(world.run(&Scenario { seed, ..scenario.clone() }).violation, None);
        levels.insert(world.processes[0].node.as_ref().unwrap().membership().level);
    }
    assert!(
        levels.iter().copied().eq(iosdb_core::FIRST_FEATURE_LEVEL..=iosdb_core::NEWEST_FEATURE_LEVEL),
        "{levels:?}"
    );
}

#[test]
fn reused_world_is_deterministic() {
    let text = "workload ops=10 watches=1 lockers=1 random_clients=1 archive=100ms\n\
                at 200ms crash leader power for=50ms\nrun 400ms";
    let scenario = text.parse().unwrap();
    let mut world = World::default();
    assert_eq!(world.run(&scenario), world.run(&scenario));
}

#[test]
#[ignore = "nightly"]
fn reused_world_is_deterministic_in_many_seeds() {
    let mut world = World::default();
    for seed in 0..6 {
        let scenario = runnable_scenario(Profile::Service, seed);
        let first = run(&scenario);
        assert_eq!(first, world.run(&scenario), "seed {seed} in a reused world");
    }
}

#[test]
fn tracing_does_not_change_the_run_and_accounts_for_messages() {
    let untraced = run(&fault_free_scenario());
    let (traced, trace) = trace_of(&fault_free_scenario());
    assert_eq!(traced, untraced);
    let count = |wanted: fn(&TraceEvent) -> bool| trace.iter().filter(|event| wanted(event)).count() as u64;
    let sent = count(|event| matches!(event, TraceEvent::Sent { .. }));
    let delivered = count(|event| matches!(event, TraceEvent::Delivered { .. }));
    let lost = count(|event| matches!(event, TraceEvent::Lost { .. }));
    assert!(sent > 300 && delivered + lost <= sent && sent - delivered - lost < 50, "{sent}, {delivered}, {lost}");
    assert_eq!(count(|event| matches!(event, TraceEvent::OperationBegan { .. })), traced.operations);
    assert_eq!(count(|event| matches!(event, TraceEvent::OperationEnded { .. })), traced.operations);
    assert!(count(|event| matches!(event, TraceEvent::Chosen { .. })) > 10);
}

#[test]
#[ignore = "nightly"]
fn trace_of_faulty_runs_is_ordered_and_does_not_change_them() {
    for seed in 0..12 {
        let scenario = runnable_scenario(Profile::Service, seed);
        let (traced, trace) = trace_of(&scenario);
        assert_eq!(traced, run(&scenario), "seed {seed}");
        let mut sent = std::collections::BTreeSet::new();
        for event in &trace {
            match event {
                TraceEvent::Sent { message_id, .. } => assert!(sent.insert(*message_id), "{event} twice"),
                TraceEvent::Delivered { message_id }
                | TraceEvent::Lost { message_id, .. }
                | TraceEvent::HeldByPause { message_id } => {
                    assert!(sent.contains(message_id), "{event}, but it was never sent");
                }
                _ => assert!(!event.to_string().is_empty()),
            }
        }
    }
}

/// Runs a scenario and collects its trace.
fn trace_of(scenario: &Scenario) -> (Outcome, Vec<TraceEvent>) {
    let (trace, outcome) =
        World::default().run_with_listener(scenario, Vec::new(), |all, _, event: &TraceEvent| all.push(event.clone()));
    (outcome, trace)
}

#[test]
fn the_advice_keeps_the_original_cluster_after_a_takeover_was_abandoned() {
    // When the plan ends, the abandoned takeover of n0 still has a leader, and the original cluster has none yet.
    let text = "
        lifecycle
        seed 270108003359
        at 4072ms partition n0 | rest
        when n0 steps-down takeover n0
        when any applies index=4294967303 heal
        at 10s resume n2
        at 10440ms resume n1
        at 11175ms crash n2 power for=50ms
        run 11570ms";
    let (outcome, trace) = trace_of(&text.parse().unwrap());
    assert_eq!(outcome.violation, None);
    let joins = trace.iter().filter_map(|event| match event {
        TraceEvent::Remark(text) => text.strip_prefix("+ The operator lets ")?.split(' ').next(),
        _ => None,
    });
    assert_eq!(Vec::from_iter(joins), ["n0"]);
}

#[test]
fn different_seeds_give_different_digests() {
    let mut scenario = fault_free_scenario();
    let first = run(&scenario).digest;
    scenario.seed = mix(scenario.seed);
    assert_ne!(first, run(&scenario).digest);
}

/// Runs a scenario with the given plan lines. Their times and counts are chosen for the minimal cluster.
fn run_plan(lines: &str) -> Outcome {
    run(&scenario_with_plan(lines))
}

fn scenario_with_plan(lines: &str) -> Scenario {
    let settings = Cluster::minimal().settings().join(" ");
    let text = format!("cluster clients=1 {settings}\nseed 3\nworkload ops=30\n{lines}\nrun 2s\n");
    text.parse().unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Runs the plan lines. Asserts that no oracle is violated, that every line has an effect, and that the counters have
/// the given values.
fn check(lines: &str, counters: &[(Counter, u64)]) -> Outcome {
    let outcome = run_plan(lines);
    assert_eq!(outcome.violation, None, "{lines}");
    assert!(outcome.fired.iter().all(|fired| *fired), "{lines}: {:?}", outcome.fired);
    for (counter, expected) in counters {
        assert_eq!(outcome.counters.get(*counter), *expected, "{lines}: {}", counter.name());
    }
    outcome
}

#[test]
fn crash_between_outputs_drops_the_remaining_outputs() {
    use Counter::{CrashesMidStep, PowerLosses, Restarts};
    let before = "before any sends Accept nth=1 crash it power for=50ms";
    check(before, &[(PowerLosses, 1), (CrashesMidStep, 1), (Restarts, 1)]);
    check("when any receives Accept nth=3 crash it power for=50ms", &[(CrashesMidStep, 1), (Restarts, 1)]);
}

#[test]
fn each_kind_of_fault_is_injected_and_counted() {
    use Counter::*;
    check("at 1200ms crash leader process for=100ms", &[(ProcessCrashes, 1), (Restarts, 1)]);
    check("at 1200ms crash all power for=10ms", &[(PowerLosses, 3), (Restarts, 3)]);
    check("at 1200ms pause leader for=600ms", &[(Pauses, 1)]);
    check("at 1200ms pause n1 for=10ms times=3 gap=5ms", &[(Pauses, 3)]);
    check("at 1200ms isolate leader for=600ms", &[(Partitions, 1)]);
    check("at 1200ms partition n0 | n1 n2 oneway for=500ms", &[(PartitionsOneWay, 1)]);
    check("at 1200ms fail leader for=100ms", &[(DiskErrors, 1), (Fenced, 1), (Restarts, 1)]);
    check("at 1200ms skew n1 400", &[(ClocksSkewed, 1)]);
    check("at 1200ms slow n1 links 20ms for=100ms", &[(LinksSlow, 1)]);
    check("at 1200ms cut n0>n1 n1>n2 n2>n0 for=100ms", &[(PartitionsPartial, 1)]);
    check("at 1200ms isolate n1 for=10ms times=5 gap=20ms", &[(Partitions, 1), (PartitionsRepeated, 4)]);
    check("at 1200ms clog n0>n1 for=100ms times=2 gap=1ms", &[(LinksClogged, 1), (PartitionsRepeated, 1)]);
    check("order priorities links step=3ms\nat 1200ms rerank\nat 1300ms rerank", &[(PrioritiesChanged, 2)]);
    check("at 1200ms jump n1 5s", &[(ClockJumpsForward, 1)]);
    check("at 1200ms jump n1 -50ms for=20ms times=3 gap=30ms", &[(ClockJumpsForward, 3), (ClockJumpsBackward, 3)]);
    check("at 1200ms crash c0", &[(ClientCrashes, 1)]);
    check("at 1200ms disconnect c0", &[(ClientDisconnects, 1)]);
    check("at 1200ms pause c0 for=300ms", &[(ClientPauses, 1)]);
}

#[test]
fn reconfigure_retries_until_the_target_epoch() {
    let once = run_plan("at 1ms change leader window=2");
    assert_eq!(once.counters.get(Counter::ChangesCommitted), 0, "there is no leader yet");
    check("at 1ms reconfigure until=1 every=50ms window=2", &[(Counter::ChangesCommitted, 1)]);
    check("at 1ms reconfigure until=3 every=50ms window=2", &[(Counter::ChangesCommitted, 3)]);
}

#[test]
fn a_clogged_link_delivers_in_order_as_soon_as_the_clog_ends() {
    // The links of n0 are clogged from 1200 to 1300 ms. These links carry traffic no matter which member leads,
    // because the leader sends to both other members.
    let text = "ios-scenario 1\nexpect ok\ncluster clients=1\nseed 3\nworkload ops=30\n\
                at 1200ms clog n0>n1 n1>n0 n0>n2 n2>n0 c0>n0 n0>c0 for=100ms\nrun 2s\n";
    let mut sent = Vec::new();
    let mut stuck = Vec::new();
    let mut delivered = Vec::new();
    let scenario = text.parse().unwrap();
    let (events, outcome) =
        World::default()
            .run_with_listener(&scenario, Vec::new(), |all, time, event: &TraceEvent| all.push((time, event.clone())));
    assert_eq!(outcome.violation, None);
    for (time, event) in events {
        match event {
            TraceEvent::Sent { message_id, from, to, .. } => sent.push((message_id, (from, to))),
            TraceEvent::HeldByClog { message_id } => stuck.push(message_id),
            TraceEvent::Delivered { message_id } if stuck.contains(&message_id) => {
                assert_eq!(time, Time(1_300_000_000));
                delivered.push(message_id);
            }
            _ => {}
        }
    }
    assert!(delivered.len() > 3, "{delivered:?}");
    assert_eq!(outcome.counters.get(Counter::MessagesClogged), stuck.len() as u64);
    let on_link = |messages: &[MessageId], link| -> Vec<MessageId> {
        let link_of = |message_id: &MessageId| {
            sent.iter().find(|(id, _)| id == message_id).expect("every delivered message was sent").1
        };
        messages.iter().copied().filter(|message_id| link_of(message_id) == link).collect()
    };
    for (_, link) in &sent {
        assert!(on_link(&delivered, *link).is_sorted(), "{link:?}");
    }
}

#[test]
fn a_clog_holds_messages_until_a_heal_or_the_end_of_the_safety_phase() {
    let baseline = check("at 1200ms heal", &[(Counter::MessagesClogged, 0)]);
    let healed = check("at 1200ms clog n0>n1 n1>n0\nat 1300ms heal", &[(Counter::LinksClogged, 1)]);
    let unhealed = check("at 1200ms clog n0>n1 n1>n0", &[(Counter::LinksClogged, 1)]);
    let stuck = |outcome: &Outcome| outcome.counters.get(Counter::MessagesClogged);
    assert!(0 < stuck(&healed) && stuck(&healed) < stuck(&unhealed));
    assert_ne!(baseline.digest, healed.digest);
}

#[test]
fn link_overflow_drops_messages() {
    let lines = "network queue=1";
    let outcome = check(lines, &[(Counter::MessagesDropped, 0)]);
    assert!(outcome.counters.get(Counter::MessagesOverflowed) > 0);
}

#[test]
fn forward_clock_jump_starts_a_pre_vote_and_backward_jump_delays_it() {
    let pre_votes = |lines: &str| check(&format!("liveness off\n{lines}"), &[]).counters.get(Counter::PreVotes);
    let baseline = pre_votes("at 1200ms heal");
    // A forward jump starts a pre-vote at once, and the timer then restarts from the new clock time.
    assert!(pre_votes("at 1200ms jump n0 2s\nat 1200ms jump n1 2s\nat 1200ms jump n2 2s") > baseline);
    // All links between members are cut. A backward jump freezes each clock, so fewer pre-votes start during the cut.
    let cut = "at 1200ms cut n0>n1 n1>n0 n0>n2 n2>n0 n1>n2 n2>n1 for=600ms";
    let freeze_clocks: String = (0..3).map(|node| format!("\nat 1200ms jump n{node} -700ms")).collect();
    assert!(pre_votes(&format!("{cut}{freeze_clocks}")) < pre_votes(cut));
}

#[test]
fn a_clock_jump_in_a_one_member_cluster_moves_log_time_and_expires_sessions() {
    let expired_sessions = |line: &str, liveness: &str| {
        let text = format!(
            "ios-scenario 1\ncluster nodes=1 session_ttl=1s\nseed 3\nworkload ops=30 think=0s..200ms\n{line}\nrun 2s\n\
             liveness {liveness}\n"
        );
        let outcome = run(&text.parse().unwrap());
        assert_eq!(outcome.violation, None, "{line}");
        outcome.counters.get(Counter::SessionsExpired)
    };
    for (line, expired) in [("at 1200ms heal", 0), ("at 1200ms jump n0 30s", 2), ("at 1200ms jump n0 -30s", 0)] {
        assert_eq!(expired_sessions(line, "off"), expired, "{line}");
        // With a liveness phase, every session expires, even after a backward jump has frozen the clock: the end of the
        // safety phase restores the clock, and the sessions expire in the silent phase.
        assert!(expired_sessions(line, "within=20s") >= 2, "{line}");
    }
}

#[test]
fn corrupt_record_is_detected_at_restart_and_repaired_from_peers() {
    use Counter::*;
    let lines = "at 1500ms rot n1 body index=2 bit\nat 1501ms crash n1 power for=50ms";
    check(lines, &[(BitRotInBody, 1), (CorruptEntriesFound, 1), (EntriesRepaired, 1)]);
    let lines =
        "at 1500ms rot n1 body index=2 whole\nat 1500ms rot n1 slot index=2 whole\nat 1501ms crash n1 power for=50ms";
    check(lines, &[(BitRotInBody, 1), (BitRotInSlot, 1), (IncompleteLogsFound, 1), (IncompleteLogsRepaired, 1)]);
}

#[test]
fn misdirected_writes_and_unreadable_sectors_are_detected() {
    use Counter::*;
    let lines = "at 1500ms rot n1 body index=2 misdirected\nat 1501ms crash n1 power for=50ms";
    check(lines, &[(BitRotInBody, 1), (CorruptEntriesFound, 1), (EntriesRepaired, 1)]);
    let lines = "at 1500ms rot n1 body index=2 unreadable\nat 1501ms crash n1 power for=50ms";
    check(lines, &[(BitRotInBody, 1), (IncompleteLogsFound, 0), (CorruptEntriesFound, 1), (EntriesRepaired, 1)]);
    // Without parity, the records of several group commits share a sector.
    let mut scenario = scenario_with_plan(lines);
    scenario.cluster.options.journal.has_parity = false;
    let outcome = run(&scenario);
    assert_eq!((&outcome.violation, outcome.counters.get(IncompleteLogsFound)), (&None, 0));
    let found = outcome.counters.get(CorruptEntriesFound);
    let repaired = outcome.counters.get(EntriesRepaired);
    assert!(found > 1 && repaired == found, "a sector holds more than one record");
    let lines = "at 1500ms rot n1 identity unreadable\nat 1501ms crash n1 power for=50ms";
    check(lines, &[(BitRotInIdentity, 1), (StartsFailedByCorruption, 0), (Restarts, 1)]);
}

#[test]
fn a_completely_corrupted_log_file_is_repaired_from_peers() {
    use Counter::{BitRotInSegment, IncompleteLogsFound, IncompleteLogsRepaired};
    for corruption in ["whole", "zero", "unreadable"] {
        let lines = format!("at 1200ms rot n1 segment {corruption}\nat 1210ms crash n1 process for=50ms");
        check(&lines, &[(BitRotInSegment, 1), (IncompleteLogsFound, 1), (IncompleteLogsRepaired, 1)]);
    }
}

#[test]
fn a_log_file_that_is_readable_again_needs_no_second_repair() {
    use Counter::{DisksMadeReadable, IncompleteLogsFound};
    let lines = "at 1200ms rot n1 segment unreadable\nat 1210ms crash n1 process for=50ms\n\
                 at 1900ms mend n1\nat 1900ms crash n1 process for=50ms";
    check(lines, &[(DisksMadeReadable, 1), (IncompleteLogsFound, 1)]);
}

#[test]
fn an_old_copy_is_rejected_once_peers_have_seen_a_later_incarnation() {
    use Counter::{OldCopiesDetectable, OldCopiesOverBudget, OldCopiesRejected, StartsFailedByCorruption};
    let liveness = "liveness core=n0,n1 within=20s";
    let copy = "at 1200ms copy n2";
    let restarts = ["at 1300ms crash n2 process for=10ms", "at 1450ms crash n2 power for=10ms"];
    let restore = "at 1600ms restore n2";
    let lines = [liveness, copy, restarts[0], restarts[1], restore].join("\n");
    check(&lines, &[(OldCopiesDetectable, 1), (OldCopiesRejected, 1), (StartsFailedByCorruption, 1)]);
    // After one restart, the copy reuses the latest incarnation. Only its token differs.
    let lines = [liveness, copy, restarts[0], restore].join("\n");
    check(&lines, &[(OldCopiesOverBudget, 0), (OldCopiesRejected, 1), (StartsFailedByCorruption, 1)]);
}

#[test]
fn no_disk_is_lost_before_the_first_promise_is_durable() {
    // n1 is the first candidate. If the power loss undoes its promise, the bootstrap needs n2's disk again.
    for loss in ["wipe n2", "replace n2 for=1ms"] {
        let faults = format!("when n1 promises {loss}\nwhen n1 promises crash all power for=10ms");
        let outcome = run_plan(&format!("liveness core=n0,n1 within=20s\n{faults}"));
        assert_eq!((outcome.violation, outcome.fired), (None, vec![false, true]), "{loss}");
    }
}

#[test]
fn detects_start_from_rejected_old_copy() {
    let (mut world, n0) = started_world();
    world.terminate_process(n0, false, None);
    world.processes[0].disk_version = lying_disk::DiskVersion::Rejected;
    world.start_member(n0);
    assert_eq!(violated_oracle(&world), Some(Oracle::Health));
}

#[test]
fn a_full_disk_still_accepts_writes_to_allocated_space() {
    use Counter::*;
    // Segments are small, so n1 soon needs a new segment. It falls behind, and catches up once there is space.
    let counters_of = |lines: &str| {
        let cluster = "cluster clients=2 segment_records=16 segment_bytes=700000 snapshot_interval=4";
        let text = format!(
            "ios-scenario 1\nexpect ok\n{cluster}\nseed 3\nworkload ops=400 think=1ms..5ms\n{lines}\nrun 3s\n\
             liveness within=5s\n"
        );
        let outcome = run(&text.parse().unwrap_or_else(|error| panic!("{error}\n{text}")));
        assert_eq!(outcome.violation, None, "{lines}");
        outcome.counters
    };
    let counters = counters_of("at 1200ms full n1 for=1200ms");
    assert!(counters.get(DiskFullErrors) > 1 && counters.get(Fenced) == 0, "{counters:?}");
    // A leader without space for new entries steps down.
    let counters = counters_of("at 1200ms full leader for=2s");
    assert!(counters.get(ViewChanges) >= 2 && counters.get(Fenced) == 0);
    // A member that is asked to stop does not wait for space, and comes back when space is free again.
    let counters = counters_of("at 1200ms full n1 for=1500ms\nat 1900ms stop n1 for=300ms");
    assert!(counters.get(Stops) == 1 && counters.get(Restarts) > 0);
    // Each incarnation begins with a segment of its own, and waits until there is space for it.
    let counters = counters_of("at 1200ms full n1 for=600ms\nat 1300ms crash n1 process for=10ms");
    assert!(counters.get(DiskFullErrors) > 1 && counters.get(Fenced) == 0 && counters.get(Restarts) == 1);
    // A `blocked` disk stores nothing at all. The cluster resumes when the fault ends.
    for nodes in [&["n1"][..], &["leader"], &["n0", "n1", "n2"]] {
        let lines: Vec<_> = nodes.iter().map(|node| format!("at 1200ms full {node} blocked for=1s")).collect();
        assert_eq!(counters_of(&lines.join("\n")).get(Fenced), 0);
    }
}

#[test]
fn detects_missed_liveness_deadline() {
    // The stable members are healed, but their links cannot deliver a reply in so short a time.
    let mut scenario = fault_free_scenario();
    scenario.liveness = Liveness::StableMembers { nodes: Vec::new(), within: Nanos::micros(10) };
    let violation = run(&scenario).violation.expect("the deadline is too short for any response");
    assert_eq!(violation.oracle, Oracle::Liveness);
}

#[test]
fn detects_stable_members_that_do_not_converge() {
    // All client operations are done, but one stable member has lost its state.
    let mut world = World::default();
    assert_eq!(world.run(&fault_free_scenario()).violation, None);
    world.liveness.settles_at = Some(world.now());
    assert!(world.poll_liveness_phase());
    lose_member_state(&mut world);
    assert!(!world.poll_liveness_phase());
    world.advance_phase();
    assert_eq!(violated_oracle(&world), Some(Oracle::Liveness));
}

/// One stable member loses its state.
fn lose_member_state(world: &mut World) {
    let member = world.budget.stable_members().iter().next().expect("there is at least one stable member");
    world.processes[usize::from(member.0)].node = None;
}

#[test]
fn detects_repairs_that_are_still_pending_after_the_silent_phase() {
    let after_silence = |change: fn(&mut World)| {
        let mut world = World::default();
        assert_eq!(world.run(&fault_free_scenario()).violation, None);
        world.phase = Phase::Silence(world.now());
        change(&mut world);
        world.advance_phase();
        (world.oracles.repairs.are_done(), violated_oracle(&world))
    };
    assert!(after_silence(|_| {}).0);
    assert_eq!(after_silence(lose_member_state), (false, Some(Oracle::Liveness)));
    // The sessions live for a minute. If the silent phase is long, they must have expired by its end.
    let (repaired, oracle) = after_silence(|world| {
        world.scenario.liveness = Liveness::StableMembers { nodes: Vec::new(), within: Nanos::secs(3600) }
    });
    assert_eq!((repaired, oracle), (false, Some(Oracle::Liveness)));
}

#[test]
fn detects_unrestorable_backup() {
    let (mut world, id) = started_world();
    world.workloads.reset(&"workload archive=1s".parse().unwrap());
    world.notify_workloads(WorldEvent::Inspected(id));
    let tag = crate::workloads::backups::FIRST_TAG + 1;
    let meta = SnapshotMeta { index: Index(9), state_hash: 7, log_hash: 0, block: 64, length: 3, checksum: 0 };
    let snapshot = Some(Box::new(DurableSnapshot { meta, revision: Revision(1) }));
    let response = &ClientResponse::Snapshot { tag, snapshot, written: 0 };
    world.notify_workloads(WorldEvent::SnapshotResponse { id, response });
    assert_eq!(violated_oracle(&world), None);
    let response = &ClientResponse::SnapshotBlock { tag, payload: bytes::Bytes::from_static(b"bad") };
    world.notify_workloads(WorldEvent::SnapshotResponse { id, response });
    assert_eq!(violated_oracle(&world), Some(Oracle::Restore));
}

/// A world in which nothing has happened except that n0 has started.
fn started_world() -> (World, NodeId) {
    let mut world = World::default();
    world.reset(&fault_free_scenario());
    world.begin_run();
    world.start_member(NodeId(0));
    assert_eq!(world.outcome.violation, None);
    (world, NodeId(0))
}

fn violated_oracle(world: &World) -> Option<Oracle> {
    world.outcome.violation.as_ref().map(|violation| violation.oracle)
}

#[test]
fn only_a_disk_error_justifies_fencing() {
    let disk = Fault::Disk { file: FileId::Identity, error: DiskError::Io };
    let other = Fault::State { index: Index(1) };
    for (has_disk_failed, fault, expected) in
        [(true, disk.clone(), None), (false, disk, Some(Oracle::Health)), (true, other, Some(Oracle::Health))]
    {
        let (mut world, n0) = started_world();
        world.processes[0].restart_after_disk_error = has_disk_failed.then_some(None);
        assert!(!world.perform_node_output(n0, world.processes[0].incarnation, Output::Fence(fault)));
        assert_eq!(violated_oracle(&world), expected);
    }
    let (mut world, n0) = started_world();
    world.perform_node_output(n0, world.processes[0].incarnation, Output::Stopped);
    assert_eq!(violated_oracle(&world), Some(Oracle::Health));
}

#[test]
fn node_opens_with_one_corrupted_identity_slot_but_not_with_six() {
    for (slots, expected) in [(1, None), (6, Some(Oracle::Health))] {
        let (mut world, n0) = started_world();
        world.terminate_process(n0, false, None);
        for slot in 0..slots {
            assert!(world.processes[0].disk.corrupt(FileId::Identity, slot * 4096, &[0xff; 4096]));
        }
        world.start_member(n0);
        assert_eq!(violated_oracle(&world), expected);
    }
}

#[test]
fn detects_failed_encoding_round_trip() {
    // A message that lists 2^20 disks is too large for a frame.
    for (disks, expected) in [(3, None), (1 << 20, Some(Oracle::Encoding))] {
        let (mut world, n0) = started_world();
        world.transit.encoder = Some(Encoder::default());
        let directory_id = DataDirectoryId(u128::MAX);
        let incarnation = Incarnation(1);
        let bootstrapped = Some((ClusterId(1), vec![directory_id; disks]));
        let hello = Hello {
            feature_levels: (1, 1),
            node: n0,
            directory_id,
            incarnation,
            bootstrapped,
            is_bootstrap_complete: false,
            genesis_hash: 1,
            wants_reply: true,
            capacity: None,
            lineage: Default::default(),
            recovered_votes: iosdb_core::RecoveredVotes::NONE,
            prefix: Default::default(),
            has_syncs: true,
            addresses: None,
            binary: None,
        };
        let to = NodeSet::only(NodeId(1));
        let message = PeerMessage::Hello(Box::new(hello));
        world.perform_node_output(n0, world.processes[0].incarnation, Output::Send { to, message });
        assert_eq!(violated_oracle(&world), expected);
        assert_eq!(world.outcome.checks.get(Oracle::Encoding), 1);
    }
}

#[test]
fn messages_of_clients_are_encoded_and_decoded_too() {
    // The larger payload fits in neither a request frame nor a response frame.
    for (bytes, expected) in [(3, None), (33 << 20, Some(Oracle::Encoding))] {
        let payload = bytes::Bytes::from(vec![7; bytes]);
        let connected = || {
            let (mut world, n0) = started_world();
            world.transit.encoder = Some(Encoder::default());
            let node = (n0, world.processes[0].incarnation);
            world.connections.push(SimConnection {
                client: (0, 1),
                endpoint: 0,
                node,
                is_broken: false,
                is_closed: false,
                table_id: None,
                is_evicted: false,
                caller: None,
            });
            (world, node, ConnectionId(0))
        };
        let (mut world, (n0, incarnation), connection) = connected();
        let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: payload.clone() };
        world.perform_node_output(n0, incarnation, Output::Reply { connection, response });
        assert_eq!((violated_oracle(&world), world.outcome.checks.get(Oracle::Encoding)), (expected, 1));
        let (mut world, _, connection) = connected();
        world.send_request(connection, ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload }));
        assert_eq!((violated_oracle(&world), world.outcome.checks.get(Oracle::Encoding)), (expected, 1));
    }
}

#[test]
fn detects_corrupted_frame_that_decodes() {
    let request = ClientRequest::new(1, Admin::Status);
    let frame = Encoder::default().encode(&request).unwrap().concat();
    let mut world = World::default();
    for bits in 0..4000 {
        world.check_corrupted_frame(&request, mix(bits));
    }
    assert_eq!(violated_oracle(&world), None);
    world.check_undecodable::<ClientRequest>(frame);
    assert_eq!((violated_oracle(&world), world.outcome.checks.get(Oracle::Encoding)), (Some(Oracle::Encoding), 4001));
}

#[test]
fn members_reconnect_after_corrupted_frames() {
    let text = "ios-scenario 1\nseed 5\nnetwork delay=1ms..2ms damage=10000\n\
                client-network delay=1ms..2ms damage=20000\nworkload ops=300 think=1ms..10ms\nrun 3s\n";
    let scenario = text.parse().unwrap();
    let (outcome, trace) = trace_of(&scenario);
    assert_eq!(outcome.violation, None);
    let count = |wanted: fn(&TraceEvent) -> bool| trace.iter().filter(|event| wanted(event)).count();
    let corrupted = count(|event| matches!(event, TraceEvent::Lost { reason: trace_event::Loss::Corrupted, .. }));
    assert_eq!(outcome.counters.get(Counter::FramesCorrupted), corrupted as u64);
    assert!(corrupted > 20, "{corrupted} frames");
    assert!(count(|event| matches!(event, TraceEvent::LinkChanged { up: false, .. })) > 10, "links break");
    assert!(count(|event| matches!(event, TraceEvent::ConnectionBroken { .. })) > 0, "connections break");
    assert!(outcome.counters.get(Counter::Replied) > 200, "clients reconnect and get answers");
}

#[test]
#[ignore = "nightly"]
fn swarm_seeds_inject_every_kind_of_fault() {
    let mut counters = crate::outcome::Counters::default();
    let mut world = World::default();
    let mut never_injected = Vec::new();
    for seed in 0..2000 {
        let outcome = world.run(&runnable_scenario(Profile::Service, seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        counters.merge(&outcome.counters);
        let faults = counters.iter().filter(|(counter, _)| counter.kind() == crate::outcome::CounterKind::Fault);
        never_injected = faults.filter(|(_, count)| *count == 0).map(|(counter, _)| counter.name()).collect();
        if never_injected.is_empty() {
            return;
        }
    }
    panic!("never injected: {never_injected:?}");
}

/// Covers clusters of one to seven members, and every pair of quorum sizes with Q1 + Q2 > n. For each pair, the
/// test runs a scenario of the profile `Swarm` that was generated for the same cluster size.
#[test]
#[ignore = "nightly"]
fn every_legal_pair_of_quorum_sizes_survives_a_swarm_of_faults() {
    let mut world = World::default();
    let mut scenarios = (0..20_000).map(|seed| runnable_scenario(Profile::Service, seed));
    for nodes in 1..=7_u8 {
        let pairs = (1..=nodes).flat_map(|q2| (nodes + 1 - q2..=nodes).map(move |q1| (q2, q1)));
        for (q2, q1) in pairs {
            let with_pair = |mut scenario: Scenario| {
                let Liveness::StableMembers { within, .. } = scenario.liveness else { return None };
                let weights = vec![1; usize::from(nodes)];
                let phase2 = u32::from(q2);
                let phase1 = u32::from(q1);
                scenario.cluster.quorum = QuorumSpec::Weighted { weights, phase2, phase1 };
                scenario.liveness = Liveness::StableMembers { nodes: Vec::new(), within };
                // Readers have no weight, so the pair does not fit a scenario that has any.
                let has_size = (scenario.cluster.nodes, scenario.cluster.spares) == (nodes, 0);
                (has_size && crate::scenario::check::first_error(&scenario).is_none()).then_some(scenario)
            };
            let scenario = scenarios.find_map(with_pair).expect("some seed fits each pair");
            let outcome = world.run(&scenario);
            assert_eq!(outcome.violation, None, "n = {nodes}, Q2 = {q2}, Q1 = {q1}, seed {}", scenario.seed);
        }
    }
}

/// The first leader's clock runs slow and its followers' clocks run fast. That leader is partitioned off together with
/// a reading client, while another client writes through the next leader. If the clock errors are within the lease's
/// bound, no read is stale. If the errors exceed the bound, some read is stale, and the checker finds it.
#[test]
#[ignore = "nightly"]
fn lease_is_safe_only_within_its_clock_error_bound() {
    let mut first_leader_faults = String::new();
    for (node, others) in [("n0", "n1 n2"), ("n1", "n0 n2"), ("n2", "n0 n1")] {
        first_leader_faults += &format!(
            "when {node} leads view=1.{node} skew {node} -100000\n\
             when {node} leads view=1.{node} in=500ms partition {node} c0 | {others} c1\n"
        );
    }
    for (clock_bound, is_safe) in [("100000ppm", true), ("0ppm", false)] {
        let mut lease_reads = 0;
        let mut stale_runs = 0;
        for seed in 0..80 {
            let text = format!(
                "ios-scenario 1\ncluster clients=2 lease=3s/{clock_bound} client_retry=100ms client_deadline=300ms \
                 heartbeat=100ms election_timeout=3s window=8 quick_start=off wall_clocks=off capacities=off \
                 elect_at_bootstrap=off explicit_commit=off participant=redirect scrub_pause=0s\n\
                 seed {seed}\nclocks n0=100000 n1=100000 n2=100000\n\
                 workload ops=2000 keys=1 reads=100% think=10ms..30ms\n{first_leader_faults}\
                 when any leads nth=2 crash c1\nwhen any leads nth=2 in=1ms c1 put k1 x\n\
                 when any leads nth=2 in=120ms crash c0\nrun 9s\n"
            );
            let outcome = run(&text.parse().unwrap());
            lease_reads += outcome.counters.get(Counter::LeaseReads);
            if let Some(violation) = outcome.violation {
                assert_eq!((violation.oracle, is_safe), (Oracle::Read, false), "seed {seed}: {}", violation.text);
                stale_runs += 1;
            }
        }
        assert!(lease_reads > 1_000, "{clock_bound}: {lease_reads} reads by lease");
        assert_eq!(stale_runs > 0, !is_safe, "{clock_bound}: {stale_runs} runs in which a read misses a write");
    }
}

/// A leader that is paused for longer than its lease must not use that lease for reads afterwards.
#[test]
fn lease_of_paused_leader_expires() {
    let lines = "clocks n0=300\nwhen any leads in=600ms pause it for=700ms";
    let text = format!(
        "ios-scenario 1\ncluster lease=300ms/500ppm heartbeat=20ms election_timeout=300ms client_retry=200ms\nseed 3\n\
         workload ops=900 keys=2 reads=80% think=1ms..5ms in_flight=4\n{lines}\nrun 4s\n"
    );
    let outcome = run(&text.parse().unwrap());
    assert_eq!(outcome.violation, None);
    assert!(outcome.counters.get(Counter::LeaseReads) > 0 && outcome.counters.get(Counter::ReadsAfterLeaseExpiry) > 0);
}

#[test]
fn runs_refine_the_proved_model_and_the_refinement_check_does_not_change_them() {
    check_refinement(Profile::Protocol, 2);
}

#[test]
#[ignore = "nightly"]
fn runs_refine_the_proved_model_and_the_refinement_check_does_not_change_them_in_many_seeds() {
    check_refinement(Profile::Service, 10);
}

fn check_refinement(profile: Profile, seeds: u64) {
    for seed in 0..seeds {
        let scenario = runnable_scenario(profile, seed);
        let checked = run(&format!("{scenario}refinement on\n").parse().unwrap());
        assert_eq!((checked.violation, checked.digest), (None, run(&scenario).digest), "seed {seed}");
        // A disk that is rolled back ends the check early.
        let may_end_early = [" restore ", " lie "].iter().any(|fault| scenario.to_string().contains(fault));
        assert!(
            checked.model_steps.actions["accept"] > 0 || may_end_early || checked.counters.get(Counter::Accepted) == 0,
            "seed {seed}"
        );
    }
}

#[test]
fn a_send_buffer_drains_at_the_bandwidth_and_reports_an_overflow() {
    let mut world = World::default();
    world.reset(&"ios-scenario 1\nnetwork bandwidth=100000 buffer=50000\nat 3s load\nrun 4s\n".parse().unwrap());
    world.begin_run();
    assert_eq!((world.buffer_frame((0, 1), 60_000), violated_oracle(&world)), (Some(Time(600_000_000)), None));
    assert_eq!((world.buffer_frame((0, 1), 1), violated_oracle(&world)), (None, Some(Oracle::Memory)));
}

#[test]
fn held_faults_do_not_end_and_later_ones_do_not_begin() {
    let run_with = |line: &str| {
        let text =
            format!("at 1s crash n2 for=500ms\n{line}\nat 2s crash n1\nat 2s c0 put k a\nrun 3s\nliveness off\n");
        let counters = run(&text.parse().unwrap()).counters;
        (counters.get(Counter::ProcessCrashes), counters.get(Counter::Restarts), counters.get(Counter::Replied))
    };
    assert_eq!(run_with("at 1200ms hold"), (1, 0, 1));
    assert_eq!(run_with("").0, 2);
}
