//! Tests of the work limits, with small requests that cause much work.

use super::*;
use iosdb_core::{
    BatchBuilder, Command, Sequence,
    service::{CommandResult, Machine},
};

const DELETE_ALL: Operation<'_> = Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false };

/// A hundred keys of `length` bytes with values of the same length.
fn filled_store(length: usize, request_work: Work) -> Harness {
    let mut harness = Harness::default();
    let keys: Vec<_> = (1..=100).map(|key| vec![key; length]).collect();
    harness.run(&keys.iter().map(|key| Operation::put(key, key)).collect::<Vec<_>>());
    harness.store.work_limits.request_work = request_work;
    harness
}

#[test]
fn long_keys_and_values_count_against_the_limit_of_a_write() {
    let compares =
        encode_list(&[Compare { keys: Keys::ALL, relation: Relation::NotEqual, target: Target::Value(&[0; 4000]) }]);
    let compare = Operation::If { compares: List::new(&compares), then: List::new(b""), otherwise: List::new(b"") };
    let sort = Range { limit: 1, order: Order { by: SortBy::Value, descending: false }, ..Range::new(Keys::ALL) };
    for operation in [DELETE_ALL, compare, Operation::Range(sort)] {
        let is_rejected =
            |length| show(&filled_store(length, 150_000).run(&[Operation::AllowLarge, operation])) == TOO_LARGE;
        assert_eq!([1, 4000].map(is_rejected), [false, true], "{operation:?}");
    }
}

#[test]
fn a_range_hashes_only_the_values_that_it_pays_for() {
    // Corrupt the second value, so that `is_corrupt` reveals whether the read has hashed it.
    let key = [2; 4000];
    let is_hashed = |range: Range<'_>, reply_bytes| {
        let mut store = filled_store(4000, 100_000_000).store;
        store.entries.get_mut(&key, xxh3_64(&key)).unwrap().1.value = [0; 4000].into();
        store.work_limits.reply_bytes = reply_bytes;
        store.query(&encode_list(&[Operation::Range(range)]), &mut Vec::new());
        store.is_corrupt()
    };
    let sorted = |sort_by, range| Range { order: Order { by: sort_by, descending: false }, ..range };
    for range in [Range::new(Keys::ALL), sorted(SortBy::Version, Range::new(Keys::ALL))] {
        assert_eq!([10_000, 20_000].map(|bytes| is_hashed(range, bytes)), [false, true]);
    }
    let by_value = |keys| sorted(SortBy::Value, Range { part: Part::Count, ..Range::new(keys) });
    assert_eq!([Keys::One(&key), Keys::ALL].map(|keys| is_hashed(by_value(keys), 20_000)), [false, true]);
}

#[test]
fn a_read_that_is_out_of_work_continues_at_its_revision() {
    let mut harness = filled_store(4000, 100_000);
    let mut counts = Vec::new();
    let range = Range { part: Part::Keys, ..Range::new(Keys::ALL) };
    let mut next = encode(&[Operation::Range(range)]).ok();
    while let Some(request) = next {
        let mut reply = Vec::new();
        harness.store.query(&request, &mut reply);
        let Ok(OperationReply::Found(found)) = Reply::only_outcome(&reply) else { panic!("{}", show(&reply)) };
        counts.push(found.count);
        next = next_page(&request, harness.store.revision(), &reply);
        harness.run(&[Operation::delete(&[100; 4000])]);
    }
    assert!(counts.len() > 5 && counts.iter().sum::<u64>() == 100, "{counts:?}");
}

#[test]
fn a_lease_takes_no_more_keys_than_one_request_could_delete() {
    let mut harness = filled_store(1, 10_000);
    let lease = LeaseId(1);
    harness.run(&[Operation::Grant { lease, ttl: TTL_MIN }]);
    for key in 1..=20 {
        let put = Put { key: &[key], value: None, lease: PutLease::To(lease), previous: false };
        assert_eq!(show(&harness.run(&[Operation::AllowLarge, Operation::Put(put)])) == TOO_LARGE, key > 15);
    }
    harness.log_time = Time::ZERO + TTL_MIN;
    harness.store.work_limits.request_work = 0;
    harness.run(&[Operation::Compact { revision: Revision(2) }]);
    assert_eq!((harness.store.len(), harness.store.oldest_revision()), (85, Revision(2)), "neither is ever refused");
}

#[test]
fn the_work_of_a_write_does_not_depend_on_compacted_deletions() {
    let work = |compacted_bytes_max| {
        let mut harness = filled_store(1, 1_000_000);
        harness.store.limits.compacted_bytes_max = compacted_bytes_max;
        for operation in [DELETE_ALL, put(b"a", b""), Operation::Compact { revision: Revision(4) }] {
            harness.run(&[operation]);
        }
        harness.store.free_garbage();
        let before = harness.store.work();
        harness.run(&[put(b"b", b""), Operation::Range(Range { at: Revision(4), ..Range::new(Keys::ALL) })]);
        harness.store.work() - before
    };
    assert_eq!(work(0), work(u64::MAX));
}

#[test]
fn a_batch_of_puts_that_keep_a_large_value_is_bounded() {
    let mut harness = Harness::default();
    harness.run(&[Operation::put(b"k", &vec![0; 1 << 20])]);
    let mut machine = Machine::new(harness.store, Nanos::secs(10));
    let mut apply = |index, commands: &[Command]| {
        let mut batch = BatchBuilder::default();
        let mut results = Vec::new();
        commands.iter().for_each(|command| batch.push(command));
        let batch = batch.finish(iosdb_core::Timestamp::without_leader(Time::ZERO));
        machine.apply(Index(index), &batch, &mut Vec::new(), &mut results);
        results
    };
    let CommandResult::Registered { session, .. } = apply(1, &[Command::Register])[0] else { panic!("no session") };
    let put =
        encode(&[Operation::Put(Put { key: b"k", value: None, lease: PutLease::Keep, previous: false })]).unwrap();
    let request =
        |number| Command::Request { session, sequence: Sequence(number), acked: Sequence(0), payload: put.clone() };
    let puts: Vec<_> = (1..=30).map(request).collect();
    let count_rejected =
        |index| apply(index, &puts).iter().filter(|result| **result == CommandResult::Overloaded).count();
    assert_eq!([2, 3, 4].map(count_rejected), [20, 10, 0]);
}

#[test]
fn a_request_with_a_long_dry_run_is_expected_to_reach_the_limit() {
    let store = filled_store(4000, 100_000_000).store;
    let compares =
        encode_list(&[Compare { keys: Keys::ALL, relation: Relation::NotEqual, target: Target::Value(&[0; 4000]) }]);
    let compare = Operation::If { compares: List::new(&compares), then: List::new(b""), otherwise: List::new(b"") };
    // A unit of work is expected to take 12 ns.
    let work = |count: u64| store.request_time(Default::default(), &encode_list(&vec![compare; count as usize])).0 / 12;
    let count = cost::DRY_RUN_WORK_MAX / work(1);
    assert_eq!([work(count), work(count + 1)], [count * work(1), 100_000_000]);
}
