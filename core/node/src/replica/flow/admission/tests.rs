//! Tests of the admission queue, [`Backlog`]. With the default options, the target delay is 125 ms and the send window
//! is 32 KiB.

use super::*;
use crate::{
    batch::REQUEST_OVERHEAD,
    configuration::{Configuration, ConfigurationSpec},
    ids::{DataDirectoryId, Index, Sequence, SessionId},
    journal::{self, Journal},
    ram::disk::RamDisk,
};
use alloc::{vec, vec::Vec};
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};

const SESSION: SessionId = SessionId { index: Index(1), position: 0 };
const KIB: usize = 1 << 10;

fn at(millis: u64) -> Time {
    Time::ZERO + Nanos::millis(millis)
}

fn key(sequence: u64) -> RequestKey {
    RequestKey::Write(SESSION, Sequence(sequence))
}

/// An ordinary write of connection 1 that has no deadline, and takes `size` bytes in a batch.
fn write_request(sequence: u64, size: usize) -> Request {
    let payload = Bytes::from(vec![0; size - REQUEST_OVERHEAD]);
    let command = Command::Request { session: SESSION, sequence: Sequence(sequence), acked: Sequence(0), payload };
    let waiter = Waiter::Client { connection: ConnectionId(1), request: key(sequence), at: Time::ZERO };
    Request { waiter, caller: Caller::ANONYMOUS, command, deadline: Time::NEVER, is_urgent: false }
}

fn urgent(request: Request) -> Request {
    Request { is_urgent: true, ..request }
}

fn with_deadline(millis: u64, request: Request) -> Request {
    Request { deadline: at(millis), ..request }
}

fn of_other_connection(request: Request) -> Request {
    let key = request.waiter.write().unwrap();
    Request { waiter: Waiter::Client { connection: ConnectionId(2), request: key, at: Time::ZERO }, ..request }
}

struct Fixture {
    backlog: Backlog,
    options: Options,
    journal: Journal,
}

impl Fixture {
    /// A backlog in which these requests have arrived at time zero.
    fn new(requests: impl IntoIterator<Item = Request>) -> Self {
        let options = Options::default();
        let mut disk = RamDisk::default();
        let configuration = Configuration::new(ConfigurationSpec::default()).unwrap();
        journal::format(NodeId(0), DataDirectoryId(1), &configuration)
            .iter()
            .for_each(|action| drop(disk.perform(action)));
        let opened = Journal::open(NodeId(0), configuration.genesis_hash(), options.journal.clone(), &mut disk);
        let mut test = Self { backlog: Backlog::new(&options), options, journal: opened.unwrap().0 };
        requests.into_iter().for_each(|request| assert_eq!(test.admit(0, request), None));
        test
    }

    /// Runs `action` at the time `millis`. Returns the `retry_after` of each command that is rejected because of
    /// overload.
    fn run(&mut self, millis: u64, action: impl FnOnce(&mut Backlog, &mut StepContext, &Options)) -> Vec<Nanos> {
        let mut rng = ChaCha8Rng::seed_from_u64(0);
        let mut out = Vec::new();
        let mut context = StepContext { now: at(millis), rng: &mut rng, journal: &mut self.journal, out: &mut out };
        action(&mut self.backlog, &mut context, &self.options);
        let retry_after = |output| match output {
            Output::Reply {
                response: ClientResponse::Rejected { rejection: Rejection::Overloaded { retry_after }, .. },
                ..
            } => Some(retry_after),
            _ => None,
        };
        out.into_iter().filter_map(retry_after).collect()
    }

    /// Offers a request to the backlog. Returns its `retry_after` if it is rejected, and `None` if it is queued.
    fn admit(&mut self, millis: u64, request: Request) -> Option<Nanos> {
        self.run(millis, |backlog, context, options| backlog.admit(context, options, 0, request)).pop()
    }

    /// Takes one batch of ordinary commands. `number` identifies the batch. Returns how many commands it has.
    fn send_ordinary(&mut self, millis: u64, number: u64) -> usize {
        let mut capacity = BatchCapacity::new(usize::MAX, usize::MAX);
        let mut count = 0;
        self.run(millis, |backlog, context, options| {
            backlog.take_ordinary(context, options, number, &mut capacity, &|_, _| Nanos::ZERO, |_| count += 1);
        });
        count
    }

    fn send_urgent(&mut self, number: u64) {
        self.backlog.take_urgent(&self.options, number, &mut BatchCapacity::new(usize::MAX, usize::MAX), drop);
    }

    /// The lengths of the urgent queue and of the ordinary queue.
    fn queue_lengths(&self) -> (usize, usize) {
        (self.backlog.urgent.len(), self.backlog.ordinary.len())
    }
}

#[test]
fn urgent_bytes_are_limited_per_connection_and_in_flight() {
    let mut test = Fixture::new((1..=5).map(|sequence| urgent(write_request(sequence, 4 * KIB))));
    assert_eq!(test.queue_lengths(), (4, 1));
    test.admit(0, urgent(of_other_connection(write_request(6, 4 * KIB))));
    assert_eq!(test.queue_lengths(), (5, 1));
    test.send_urgent(7);
    test.admit(0, urgent(write_request(7, 4 * KIB)));
    assert_eq!(test.queue_lengths(), (2, 1), "sent commands do not count against the quota");
    for (number, may_send) in [(6, false), (7, true)] {
        test.backlog.acknowledge(at(0), number);
        assert_eq!(test.backlog.may_send_urgent(), may_send);
    }
}

#[test]
fn few_small_commands_bypass_a_congested_queue() {
    for (queued_bytes, millis, size, bypasses) in [
        (16_000, 126, 1000, true),
        (16_000, 125, 1000, false),
        (15_999, 126, 1000, false),
        (64 * KIB, 126, KIB - 1, true),
        (64 * KIB, 126, KIB, false),
    ] {
        let mut test = Fixture::new([write_request(1, queued_bytes)]);
        test.admit(millis, write_request(2, size));
        assert_eq!(test.queue_lengths().0 == 1, bypasses, "{size} bytes behind {queued_bytes} after {millis} ms");
    }
    let mut test = Fixture::new([write_request(0, 64 * KIB)]);
    (1..=17).for_each(|sequence| _ = test.admit(126, write_request(sequence, 50)));
    assert_eq!(test.queue_lengths(), (16, 2));
}

#[test]
fn small_payload_is_copied_only_if_it_has_to_wait() {
    let address = |request: &Request| request.command.clone().payload().unwrap().as_ptr();
    for (millis, size, is_copied) in [(126, 4 * KIB - 1, true), (126, 4 * KIB, false), (125, KIB, false)] {
        let mut test = Fixture::new([write_request(1, KIB)]);
        let request = write_request(2, size);
        test.admit(millis, request.clone());
        assert_eq!(address(&test.backlog.ordinary.back().unwrap().request) != address(&request), is_copied, "{size}");
    }
}

#[test]
fn command_is_rejected_if_the_delay_exceeds_half_its_timeout() {
    for (millis, request, retry_after) in [
        (125, with_deadline(126, write_request(2, KIB)), None),
        (300, with_deadline(900, write_request(2, KIB)), None),
        (300, with_deadline(899, write_request(2, KIB)), Some(150)),
        (300, with_deadline(301, urgent(write_request(2, KIB))), None),
        (2000, write_request(2, KIB), None),
        (2001, write_request(2, KIB), Some(500)),
    ] {
        let mut test = Fixture::new([write_request(1, KIB)]);
        assert_eq!(test.admit(millis, request), retry_after.map(Nanos::millis), "at {millis} ms");
    }
}

/// Two large writes may take an election timeout on a healthy path.
#[test]
fn only_a_path_slower_than_two_election_timeouts_gets_a_longer_queue() {
    for (latency, is_rejected) in [(1000, true), (1001, false)] {
        let mut test = Fixture::new([write_request(1, KIB)]);
        test.send_ordinary(0, 1);
        test.backlog.acknowledge(at(latency), 1);
        test.admit(latency, write_request(2, KIB));
        assert_eq!(test.admit(latency + 2001, write_request(3, KIB)).is_some(), is_rejected, "{latency} ms");
    }
}

#[test]
fn full_queue_rejects_and_urgent_commands_have_their_own_limit() {
    let mut test = Fixture::new([]);
    test.options.queue_max = 2;
    let rejections = [1, 2, 3].map(|sequence| test.admit(0, write_request(sequence, 50)));
    assert_eq!(rejections, [None, None, Some(Nanos::ZERO)]);
    assert_eq!([4, 5, 6].map(|sequence| test.admit(0, urgent(write_request(sequence, 50)))), rejections);
    for (mebibytes, is_queued_urgent, is_urgent, is_rejected) in
        [(63, false, false, false), (64, false, false, true), (72, false, true, false), (64, true, true, true)]
    {
        let queued = Request { is_urgent: is_queued_urgent, ..write_request(1, mebibytes << 20) };
        let mut test = Fixture::new([of_other_connection(queued)]);
        assert_eq!(
            test.admit(0, Request { is_urgent, ..write_request(2, 50) }).is_some(),
            is_rejected,
            "{mebibytes} MiB"
        );
    }
}

#[test]
fn queue_of_one_command_has_a_reserve_for_one_other_user() {
    let mut test = Fixture::new([]);
    test.options.queue_max = 1;
    let is_admitted = [(1, "ada"), (2, "ada"), (3, "bob"), (4, "bob"), (5, "eve")].map(|(sequence, user)| {
        let caller = Caller::ANONYMOUS.with_user(user).unwrap();
        test.admit(0, Request { caller, ..write_request(sequence, 50) }).is_none()
    });
    assert_eq!(is_admitted, [true, false, true, false, false]);
}

#[test]
fn command_expires_after_three_quarters_of_its_timeout() {
    let requests =
        [with_deadline(400, write_request(1, KIB)), write_request(2, KIB), with_deadline(400, write_request(3, KIB))];
    let mut test = Fixture::new(requests);
    assert_eq!(test.run(300, |backlog, context, _| backlog.expire(context)), []);
    assert_eq!(test.run(301, |backlog, context, _| backlog.expire_front(context)), [Nanos::millis(125)]);
    assert_eq!(test.run(301, |backlog, context, _| backlog.expire(context)), [Nanos::millis(125)]);
    assert_eq!([1, 2, 3].map(|sequence| test.backlog.has_write(key(sequence))), [false, true, false]);
    assert_eq!(test.backlog.bytes(), KIB);
}

#[test]
fn retry_keeps_the_queue_position_and_updates_the_deadline() {
    let mut test = Fixture::new([with_deadline(400, write_request(1, KIB)), write_request(2, KIB)]);
    let retry = of_other_connection(write_request(1, KIB));
    assert_eq!(test.backlog.replace_with_retry(key(1), &retry), Some(write_request(1, KIB).waiter));
    test.backlog.forget(ConnectionId(1));
    assert_eq!(test.send_ordinary(1000, 1), 1);
    assert_eq!(test.backlog.replace_with_retry(key(1), &retry), None);
    assert_eq!([1, 2].map(|sequence| test.backlog.has_write(key(sequence))), [true, false]);
    test.backlog.finish_waiter(&retry.waiter);
    assert!(!test.backlog.has_write(key(1)));
}

#[test]
fn four_batches_fill_the_send_window() {
    let mut test = Fixture::new((1..=2).map(|sequence| write_request(sequence, 4 * KIB)));
    assert!(!test.backlog.fills_a_batch(&test.options));
    (3..=10).for_each(|sequence| _ = test.admit(0, write_request(sequence, 4 * KIB)));
    assert!(test.backlog.fills_a_batch(&test.options));
    assert_eq!([1, 2, 3, 4, 5].map(|number| test.send_ordinary(0, number)), [2, 2, 2, 2, 0]);

    let mut test = Fixture::new([write_request(1, 64 * KIB)]);
    assert!(!test.backlog.fills_a_batch(&test.options));
    (2..=3).for_each(|sequence| _ = test.admit(0, write_request(sequence, 64 * KIB)));
    assert_eq!([1, 2, 3].map(|number| test.send_ordinary(0, number)), [1, 1, 0], "two flights of any size fit");
}

#[test]
fn flood_of_writes_does_not_starve_another_user() {
    let of_ada = |request| Request { caller: Caller::ANONYMOUS.with_user("ada").unwrap(), ..request };
    let mut test = Fixture::new((1..=1000).map(|sequence| write_request(sequence, KIB)));
    test.options.queue_max = 1000;
    assert!(test.admit(5000, write_request(1001, KIB)).is_some());
    assert_eq!(test.admit(5000, of_ada(write_request(2000, KIB))), None);
    let mut taken = Vec::new();
    test.run(5000, |backlog, context, options| {
        let take = |queued: QueuedRequest| taken.extend(queued.request.waiter.write());
        backlog.take_ordinary(context, options, 1, &mut BatchCapacity::new(5, usize::MAX), &|_, _| Nanos::ZERO, take);
    });
    assert_eq!(taken, [1, 2, 3, 4, 2000].map(key));
}

#[test]
fn only_the_writes_of_a_second_user_shorten_the_send_window() {
    let of_user = |user, request| Request { caller: Caller::ANONYMOUS.with_user(user).unwrap(), ..request };
    let next = || write_request(2, KIB);
    for (second, is_short) in [
        (of_user("ada", next()), false),
        (next(), false),
        (urgent(of_user("bob", next())), false),
        (of_user("bob", next()), true),
    ] {
        let mut test = Fixture::new([of_user("ada", write_request(1, 32 * KIB)), second]);
        test.send_ordinary(0, 1);
        test.backlog.acknowledge(at(1), 1);
        assert_eq!(test.backlog.send_window().capacity() < 1 << 20, is_short);
    }
}

#[test]
fn a_costly_command_ends_its_batch_and_the_turn_of_its_tenant() {
    let of_ada = Request { caller: Caller::ANONYMOUS.with_user("ada").unwrap(), ..write_request(99, REQUEST_OVERHEAD) };
    let mut test = Fixture::new((1..=50).map(|sequence| write_request(sequence, 60)).chain([of_ada]));
    let cost = |_: CallerRef<'_>, payload: &[u8]| if payload.is_empty() { Nanos::ZERO } else { COSTLY_BATCH_TIME };
    for (number, expected) in [(1, vec![key(1)]), (2, vec![key(99), key(2)])] {
        let mut taken = Vec::new();
        test.run(0, |backlog, context, options| {
            let take = |queued: QueuedRequest| taken.extend(queued.request.waiter.write());
            backlog.take_ordinary(context, options, number, &mut BatchCapacity::new(99, usize::MAX), &cost, take);
        });
        assert_eq!((taken, test.backlog.may_send_ordinary(at(0))), (expected, false));
        test.backlog.acknowledge(at(0), number);
    }
}
