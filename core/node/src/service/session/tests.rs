//! Tests of exactly-once execution: duplicates, the acknowledged mark, expiry by log time, and limits. The tests
//! apply whole batches. The *mark* of a session is the highest `acked` sequence number that its client has sent.
//!
//! The prefixes `f19` and `f20` of test names refer to the numbered faults in `docs/internals/prototype-faults.md`.

use super::*;
use crate::service::Captured;
use crate::{
    batch::{BatchBuilder, Timestamp},
    ids::{NodeId, View},
    service::tape::RecordingService,
};
use alloc::vec;
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

const TTL: Nanos = Nanos(100);

/// A state machine to which tests apply batches at consecutive indexes.
/// Tests refer to a session by its position in `sessions`.
struct Harness {
    machine: Machine<RecordingService>,
    index: u64,
    sessions: Vec<SessionId>,
    events: Vec<NodeEvent>,
}

impl Harness {
    /// A log whose first batches open `session_count` sessions at log time zero.
    fn new(session_count: usize) -> Self {
        let mut log = Self {
            machine: Machine::new(RecordingService::default(), TTL),
            index: 0,
            sessions: vec![],
            events: vec![],
        };
        for _ in 0..session_count {
            log.register(0);
        }
        log
    }

    fn register(&mut self, time: u64) {
        let results = self.apply(time, &[Command::Register]);
        let [CommandResult::Registered { session, ttl: TTL }] = results[..] else { panic!("{results:?}") };
        assert_eq!(session, SessionId { index: Index(self.index), position: 0 });
        self.sessions.push(session);
    }

    fn apply(&mut self, time: u64, commands: &[Command]) -> Vec<CommandResult> {
        self.apply_timestamped(Timestamp::without_leader(Time(time)), commands)
    }

    fn apply_timestamped(&mut self, timestamp: Timestamp, commands: &[Command]) -> Vec<CommandResult> {
        let mut batch = BatchBuilder::default();
        commands.iter().for_each(|command| batch.push(command));
        self.apply_batch(&batch.finish(timestamp))
    }

    fn apply_batch(&mut self, batch: &Batch) -> Vec<CommandResult> {
        self.index += 1;
        let mut out = vec![];
        let mut results = vec![];
        self.machine.apply(Index(self.index), batch, &mut out, &mut results);
        assert_eq!(results.len(), batch.len(), "one answer per command");
        assert_eq!(self.machine.audit(true), Ok(()));
        self.events = out
            .into_iter()
            .map(|output| match output {
                Output::Event(node_event) => node_event,
                other => panic!("the machine outputs only trace events: {other:?}"),
            })
            .collect();
        results
    }

    fn request(&self, session: usize, sequence: u64, acked: u64) -> Command {
        self.long_request(session, sequence, acked, 0)
    }

    /// A request whose reply is padded with `padding_hundreds` times 100 bytes.
    fn long_request(&self, session: usize, sequence: u64, acked: u64, padding_hundreds: u8) -> Command {
        let payload = Bytes::copy_from_slice(&[padding_hundreds, session as u8, sequence as u8]);
        let session = self.sessions[session];
        Command::Request { session, sequence: Sequence(sequence), acked: Sequence(acked), payload }
    }

    fn apply_one(&mut self, command: Command) -> CommandResult {
        self.apply(self.machine.log_time().0, &[command]).remove(0)
    }

    fn executed_count(&self) -> usize {
        self.machine.service().0.len()
    }
}

/// The expected result of the `nth` executed request. `first` is false if the result is for a duplicate of that
/// request.
fn expected_reply(nth: u64, first: bool) -> CommandResult {
    CommandResult::Reply {
        revision: Revision(nth),
        payload: Bytes::copy_from_slice(&nth.to_le_bytes()),
        is_first_execution: first,
    }
}

#[test]
fn a_repeated_request_gets_the_first_reply_and_executes_once() {
    let mut log = Harness::new(1);
    let request = log.request(0, 1, 0);
    assert_eq!(log.apply(0, &[request.clone(), request.clone()]), [expected_reply(1, true), expected_reply(1, false)]);
    let session = log.sessions[0];
    let sequence = Sequence(1);
    let executed = NodeEvent::Executed { index: Index(2), position: 0, session, sequence };
    assert_eq!(log.events, [executed, NodeEvent::Repeated { session, sequence }]);
    let second = log.request(0, 2, 0);
    assert_eq!(log.apply(0, &[second, request]), [expected_reply(2, true), expected_reply(1, false)]);
    assert_eq!(log.executed_count(), 2);
}

#[test]
fn replies_of_any_length_are_repeated_byte_for_byte() {
    let mut log = Harness::new(1);
    for (sequence, padding_hundreds) in [(1, 0), (2, 1), (3, 0), (4, 255)] {
        let request = log.long_request(0, sequence, 0, padding_hundreds);
        let results = log.apply(0, &[request.clone(), request.clone()]);
        let later_result = log.apply_one(request);
        let payload = |result: &CommandResult| match result {
            CommandResult::Reply { payload, .. } => payload.clone(),
            other => panic!("{other:?}"),
        };
        assert_eq!(payload(&results[0]).len(), 8 + usize::from(padding_hundreds) * 100);
        assert_eq!((payload(&results[0]), payload(&results[0])), (payload(&results[1]), payload(&later_result)));
    }
}

#[test]
fn a_window_of_requests_executes_in_any_order_and_each_once() {
    let mut log = Harness::new(1);
    let window = IN_FLIGHT_MAX as u64;
    // 5 is coprime to 64, so every sequence number comes up once, in a shuffled order.
    let order: Vec<u64> = (0..window).map(|step| step * 5 % window + 1).collect();
    for (nth, &sequence) in (1..).zip(&order) {
        let request = log.request(0, sequence, 0);
        assert_eq!(log.apply_one(request), expected_reply(nth, true));
    }
    for (nth, &sequence) in (1..).zip(&order) {
        let request = log.request(0, sequence, 0);
        assert_eq!(log.apply_one(request), expected_reply(nth, false));
    }
    let out_of_window = log.request(0, window + 1, 0);
    assert_eq!(log.apply_one(out_of_window), CommandResult::OutOfWindow);
    let after_ack = log.request(0, window + 1, 1);
    assert_eq!(log.apply_one(after_ack), expected_reply(window + 1, true));
    assert_eq!(log.executed_count(), IN_FLIGHT_MAX + 1);
}

#[test]
fn acked_sequence_is_stale_and_mark_never_decreases() {
    let mut log = Harness::new(1);
    for (sequence, acked, expected) in [
        (1, 0, expected_reply(1, true)),
        (0, 0, CommandResult::Stale),
        (3, 1, expected_reply(2, true)),
        (1, 0, CommandResult::Stale),
        // Acknowledging 2, which never arrived, abandons that request.
        (4, 2, expected_reply(3, true)),
        (2, 0, CommandResult::Stale),
        (3, 0, expected_reply(2, false)),
        (66, 0, expected_reply(4, true)),
        (67, 0, CommandResult::OutOfWindow),
        // Although the request is rejected, the mark moves to 5, and the cached replies up to 5 are dropped.
        (70, 5, CommandResult::OutOfWindow),
        (4, 0, CommandResult::Stale),
        (69, 0, expected_reply(5, true)),
    ] {
        let request = log.request(0, sequence, acked);
        assert_eq!(log.apply_one(request), expected, "sequence {sequence}, acked {acked}");
    }
}

#[test]
fn invalid_request_affects_only_its_session() {
    let mut log = Harness::new(2);
    let cached = log.request(1, 1, 0);
    log.apply_one(cached.clone());
    for (sequence, acked, expected) in [
        (u64::MAX, 0, CommandResult::OutOfWindow),
        (0, 0, CommandResult::Stale),
        (5, 5, CommandResult::Stale),
        (6, 9, CommandResult::Stale),
        (10, 9, expected_reply(2, true)),
        (u64::MAX, u64::MAX - 1, expected_reply(3, true)),
        (u64::MAX, 0, expected_reply(3, false)),
        (u64::MAX, u64::MAX, CommandResult::Stale),
        (1, 0, CommandResult::Stale),
    ] {
        let request = log.request(0, sequence, acked);
        assert_eq!(log.apply_one(request), expected, "sequence {sequence}, acked {acked}");
    }
    assert_eq!(log.apply_one(cached), expected_reply(1, false));
    log.sessions.push(SessionId { index: Index(u64::MAX), position: u32::MAX });
    let unknown_session_request = log.request(2, 1, 0);
    assert_eq!(log.apply_one(unknown_session_request), CommandResult::Expired);
    assert_eq!(log.executed_count(), 3);
}

#[test]
fn sessions_expire_by_log_time_alone() {
    let mut log = Harness::new(3);
    assert_eq!(log.machine.expiries().session, Some(Time(100)));
    let keep_alive = Command::KeepAlive { session: log.sessions[1] };
    let request = log.request(2, 1, 0);
    log.apply(50, &[keep_alive, request]);
    // Neither an older timestamp nor a no-op advances log time.
    log.apply(20, &[]);
    log.apply_batch(&Batch::noop());
    assert_eq!((log.machine.log_time(), log.machine.sessions()), (Time(50), 3));
    log.apply(99, &[]);
    assert_eq!((log.machine.sessions(), log.events.len()), (3, 0));
    // A request comes too late if its own batch advances log time to the session's expiry.
    let late = Command::KeepAlive { session: log.sessions[0] };
    assert_eq!(log.apply(100, &[late]), [CommandResult::Expired]);
    assert_eq!(log.events, [NodeEvent::Expired { session: log.sessions[0] }]);
    assert_eq!(log.machine.expiries().session, Some(Time(150)));
    let renewed_request = log.request(1, 1, 0);
    let expired_request = log.request(0, 1, 0);
    assert_eq!(log.apply(149, &[renewed_request, expired_request]), [expected_reply(2, true), CommandResult::Expired]);
    log.apply(150, &[]);
    assert_eq!(log.events, [NodeEvent::Expired { session: log.sessions[2] }]);
    log.apply(u64::MAX, &[]);
    assert_eq!((log.machine.sessions(), log.machine.expiries().session), (0, None));
    log.register(u64::MAX);
    assert_eq!(log.apply(u64::MAX, &[]), []);
    assert_eq!(log.machine.sessions(), 0, "at the maximum log time, sessions expire without an endless loop");
}

#[test]
fn a_longer_session_ttl_applies_to_open_sessions() {
    let mut log = Harness::new(1);
    let configuration = Configuration::new(Default::default()).unwrap();
    log.machine.configure(&configuration);
    log.apply(configuration.session_ttl().0 - 1, &[]);
    assert_eq!(log.machine.sessions(), 1);
    log.apply(configuration.session_ttl().0, &[]);
    assert_eq!(log.machine.sessions(), 0);
}

/// A timestamp from the leader of `round`, which had executed the log up to `base_index` when it began to issue
/// timestamps.
fn timestamp(round: u64, base_index: u64, time: u64) -> Timestamp {
    Timestamp {
        time: Time(time),
        view: View { round, node: NodeId(1) },
        base_index: Index(base_index),
        wall_clock_time: UnixTime::UNKNOWN,
        has_clock_stepped: false,
    }
}

#[test]
fn timestamp_of_concurrent_leader_does_not_age_sessions() {
    for (first_round, other_round) in [(2, 1), (1, 2)] {
        let mut log = Harness::new(0);
        assert!(matches!(
            log.apply_timestamped(timestamp(first_round, 0, 10), &[Command::Register])[..],
            [CommandResult::Registered { .. }]
        ));
        // The other leader started counting from the same log time, but earlier in real time, so its timestamps are
        // ahead. Its batches are applied, but their timestamps do not advance log time.
        assert_eq!(log.apply_timestamped(timestamp(other_round, 0, 500), &[]), []);
        assert_eq!(log.apply_timestamped(timestamp(other_round, 0, 700), &[]), []);
        assert_eq!((log.machine.log_time(), log.machine.sessions()), (Time(10), 1));
        log.apply_timestamped(timestamp(3, 3, 109), &[]);
        assert_eq!((log.machine.log_time(), log.machine.sessions()), (Time(109), 1));
        log.apply_timestamped(timestamp(3, 3, 110), &[]);
        assert_eq!(log.machine.sessions(), 0);
    }
}

#[test]
fn a_rejected_request_keeps_its_session_alive() {
    let mut log = Harness::new(1);
    let stale = log.request(0, 0, 0);
    let out_of_window = log.request(0, 1000, 0);
    log.apply(60, &[stale]);
    log.apply(120, &[out_of_window]);
    log.apply(219, &[]);
    assert_eq!(log.machine.sessions(), 1);
    log.apply(220, &[]);
    assert_eq!(log.machine.sessions(), 0);
}

#[test]
fn a_closed_session_is_gone_and_may_be_closed_again() {
    let mut log = Harness::new(2);
    let before_close = log.machine.clone();
    let close = Command::Close { session: log.sessions[1] };
    assert_eq!(log.apply(0, &[close.clone(), close]), [CommandResult::Done, CommandResult::Done]);
    let request = log.request(1, 1, 0);
    let keep_alive = Command::KeepAlive { session: log.sessions[1] };
    assert_eq!(log.apply(0, &[request, keep_alive]), [CommandResult::Expired, CommandResult::Expired]);
    assert_eq!((log.machine.sessions(), log.events.len()), (1, 0));
    assert_ne!(log.machine.state_hash(), before_close.state_hash());
}

#[test]
fn snapshot_parts_are_classified_and_an_aborted_snapshot_leaves_nothing_behind() {
    let mut log = Harness::new(1);
    log.apply_one(log.request(0, 1, 0));
    log.machine.origin = Origin::Waiting { highest: 1 };
    let before = log.machine.clone();
    log.machine.snapshot_begin();
    log.machine.snapshot_end();
    assert_eq!(log.machine, before);
    log.machine.snapshot_begin();
    let mut part = vec![];
    let mut kinds = vec![];
    while log.machine.snapshot_next(&mut part) != Captured::End {
        kinds.extend((!part.is_empty()).then(|| match classify_snapshot_part(&part) {
            SnapshotPart::Session => "session",
            SnapshotPart::Service(_) => "service",
            SnapshotPart::Capacities | SnapshotPart::Outline | SnapshotPart::Other => "other",
        }));
        part.clear();
    }
    assert_eq!(kinds, ["other", "session", "session"]);
}

#[test]
fn a_snapshot_part_without_a_known_tag_is_invalid() {
    let mut log = Harness::new(0);
    assert!(!log.machine.restore(&[]) && !log.machine.restore(&[0xff]));
}

#[test]
fn full_session_table_rejects_registration_without_eviction() {
    let mut log = Harness::new(1);
    let mut batch = BatchBuilder::default();
    (0..Limits::DEFAULT.sessions).for_each(|_| batch.push(&Command::Register));
    let results = log.apply_batch(&batch.finish(Timestamp::without_leader(Time(0))));
    assert_eq!(results.iter().filter(|result| **result == CommandResult::Overloaded).count(), 1);
    assert_eq!((results.last(), log.machine.sessions()), (Some(&CommandResult::Overloaded), Limits::DEFAULT.sessions));
    assert_eq!(CommandResult::Overloaded.rejection(), Some(Rejection::OVERLOADED));
    let request = log.request(0, 1, 0);
    assert_eq!(log.apply_one(request), expected_reply(1, true));
    log.apply(100, &[]);
    log.register(100);
}

#[test]
fn reply_over_cache_limit_is_cached_as_a_summary() {
    let mut sessions = Sessions::new(TTL);
    let id = SessionId { index: Index(1), position: 0 };
    sessions.register(id, Time(0));
    let long_reply = vec![7; Limits::DEFAULT.cached_reply_bytes - 10];
    sessions.with_replies(id, Time(0), |session, _| {
        session.insert(Sequence(1), Revision(1), &long_reply, long_reply.len() + 10, |_| ())
    });
    sessions.with_replies(id, Time(0), |session, cached_bytes| {
        let free_bytes = Limits::DEFAULT.cached_reply_bytes - cached_bytes;
        assert_eq!(free_bytes, 10);
        session.insert(Sequence(2), Revision(2), &[0; 39], free_bytes, |summary| summary.extend_from_slice(b"brief"));
        session.insert(Sequence(3), Revision(2), &[0; 38], free_bytes, |_| panic!("short replies are always cached"));
        let cached = |sequence| match session.look_up(Sequence(sequence)) {
            Lookup::Cached(cached) => cached.clone(),
            _ => panic!("{sequence} is cached in some form"),
        };
        assert_eq!((cached(2).revision(), cached(2).payload().bytes()), (Revision(2), &b"brief"[..]));
        assert_eq!(cached(3).payload().bytes(), [0; 38]);
    });
    assert_eq!(sessions.audit(false), Ok(()));
    sessions.with_replies(id, Time(0), |session, _| session.acknowledge(Sequence(1)));
    sessions.with_replies(id, Time(0), |_, cached_bytes| assert_eq!(cached_bytes, 0));
    assert_eq!(sessions.audit(false), Ok(()));
}

#[test]
fn the_replies_of_one_batch_are_bounded() {
    let mut log = Harness::new(60);
    let mut batch = BatchBuilder::default();
    for sequence in 1..=30 {
        (0..60).for_each(|session| batch.push(&log.long_request(session, sequence, 0, 255)));
    }
    let batch = batch.finish(Timestamp::without_leader(Time(0)));
    let results = log.apply_batch(&batch);
    let admitted_count = Limits::DEFAULT.batch_reply_bytes / 25_508 + 1;
    assert_eq!(log.executed_count(), admitted_count);
    assert!(
        results[..admitted_count]
            .iter()
            .all(|result| matches!(result, CommandResult::Reply { is_first_execution: true, .. }))
    );
    assert!(results[admitted_count..].iter().all(|result| *result == CommandResult::Overloaded));
    // A rejected request was not executed, and may be retried.
    log.apply_batch(&batch);
    assert_eq!(log.executed_count(), 2 * admitted_count);
}

#[test]
#[should_panic(expected = "batch 1 comes after batch 1")]
fn no_batch_is_applied_twice() {
    let mut machine = Machine::new(RecordingService::default(), TTL);
    for _ in 0..2 {
        machine.apply(Index(1), &Batch::noop(), &mut vec![], &mut vec![]);
    }
}

/// A batch of random commands: mostly valid requests, with duplicates, late copies and nonsense.
fn random_batch(rng: &mut ChaCha8Rng, sessions: &[SessionId], clock: &mut u64) -> Batch {
    if rng.next_u32().is_multiple_of(16) {
        return Batch::noop();
    }
    *clock += u64::from(rng.next_u32() % 12);
    let time = clock.saturating_sub(u64::from(rng.next_u32() % 20));
    let mut batch = BatchBuilder::default();
    for _ in 0..rng.next_u32() % 8 {
        let pick = rng.next_u32() as usize % (sessions.len() + 1);
        let session = sessions.get(pick).copied().unwrap_or(SessionId { index: Index(999), position: 0 });
        let kind = rng.next_u32() % 32;
        batch.push(&match kind {
            0..=2 => Command::Register,
            3 => Command::Close { session },
            4 => Command::KeepAlive { session },
            _ => {
                let sequence = if kind == 5 { rng.next_u64() } else { u64::from(rng.next_u32() % 80) };
                let acked = if kind == 6 { rng.next_u64() } else { sequence.saturating_sub(rng.next_u64() % 70) };
                let payload = Bytes::copy_from_slice(&[kind as u8 % 2, rng.next_u32() as u8]);
                Command::Request { session, sequence: Sequence(sequence), acked: Sequence(acked), payload }
            }
        });
    }
    let round = u64::from(rng.next_u32() % 3);
    let base_index = u64::from(rng.next_u32() % 300);
    batch.finish(timestamp(round, base_index, time))
}

#[test]
fn same_batches_give_same_state_and_hash() {
    for seed in 0..20 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut machine = Machine::new(RecordingService::default(), TTL);
        let mut other_machine = Machine::new(RecordingService::default(), TTL);
        let mut sessions = vec![];
        let mut clock = 0;
        let mut hashes = vec![];
        for index in (1..=300).map(Index) {
            let batch = random_batch(&mut rng, &sessions, &mut clock);
            let mut out = vec![];
            let mut results = vec![];
            machine.apply(index, &batch, &mut out, &mut results);
            let mut other_out = vec![];
            let mut other_results = vec![];
            let decoded = Batch::decode(Bytes::copy_from_slice(batch.bytes())).unwrap();
            other_machine.apply(index, &decoded, &mut other_out, &mut other_results);
            assert_eq!((&machine, &out, &results), (&other_machine, &other_out, &other_results));
            assert_eq!(machine.audit(false), Ok(()));
            assert_eq!(machine.state_hash(), other_machine.state_hash());
            hashes.push(machine.state_hash());
            sessions.extend(results.iter().filter_map(|result| match result {
                CommandResult::Registered { session, .. } => Some(*session),
                _ => None,
            }));
            sessions.drain(..sessions.len().saturating_sub(6));
        }
        hashes.sort_unstable();
        hashes.dedup();
        assert!(hashes.len() > 200, "the hash changes with the state: {} values", hashes.len());
        assert!(machine.revision() > Revision(100), "the batches execute requests: {}", machine.revision());
    }
}

#[test]
fn f19_lowest_sequence_number_is_not_treated_as_duplicate() {
    let mut log = Harness::new(2);
    for session in [0, 1] {
        let request = log.request(session, 1, 0);
        assert_eq!(
            log.apply_one(request),
            expected_reply(1 + session as u64, true),
            "the lowest sequence number executes"
        );
    }
    // Zero is the acknowledged mark of a client that has received no reply. So a request with sequence number zero is
    // stale, and is not executed.
    let request = log.request(0, 0, 0);
    assert_eq!(log.apply_one(request), CommandResult::Stale);
    let request = log.request(0, 2, 0);
    assert_eq!(log.apply_one(request), expected_reply(3, true));
}

#[test]
fn f20_session_ids_are_unique_and_replies_are_not_shared() {
    let mut log = Harness::new(1);
    let first = log.request(0, 1, 0);
    assert_eq!(log.apply_one(first), expected_reply(1, true));
    // More sessions are registered: one in a batch of its own, two in a shared batch, and one after all earlier
    // sessions have expired.
    log.register(0);
    log.apply(0, &[Command::Register, Command::Register]).iter().for_each(|result| match result {
        CommandResult::Registered { session, .. } => log.sessions.push(*session),
        other => panic!("{other:?}"),
    });
    log.register(1_000);
    let mut ids = log.sessions.clone();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 5, "{:?}", log.sessions);
    let request = log.request(4, 1, 0);
    assert_eq!(
        log.apply_one(request),
        expected_reply(2, true),
        "a new session does not get another session's cached reply"
    );
    let request = log.request(0, 1, 0);
    assert_eq!(log.apply_one(request), CommandResult::Expired);
}

fn add_offered_session(log: &mut Harness) -> usize {
    log.sessions.extend(SessionId::offered(Index(log.index), NodeId(1), crate::ids::Incarnation(1), 0));
    log.sessions.len() - 1
}

#[test]
fn an_offered_session_is_opened_once_however_many_end_after_it() {
    let mut log = Harness::new(0);
    for nth in 1..=1100 {
        let session = add_offered_session(&mut log);
        let request = log.request(session, 1, 0);
        let close = Command::Close { session: log.sessions[session] };
        assert_eq!(
            log.apply(0, &[request.clone(), request.clone(), close, request]),
            [expected_reply(nth, true), expected_reply(nth, false), CommandResult::Done, CommandResult::Expired]
        );
    }
    let expiring = add_offered_session(&mut log);
    assert_eq!(log.apply_one(log.request(expiring, 1, 0)), expected_reply(1101, true));
    let copies: Vec<Command> = (0..=expiring).map(|session| log.request(session, 1, 0)).collect();
    assert!(log.apply(TTL.0, &copies).iter().all(|result| *result == CommandResult::Expired));
}

#[test]
fn an_id_from_the_future_opens_no_session() {
    let mut log = Harness::new(0);
    let session = add_offered_session(&mut log);
    log.sessions[session].index = Index(1);
    assert_eq!(log.apply_one(log.request(session, 1, 0)), CommandResult::Expired);
}
