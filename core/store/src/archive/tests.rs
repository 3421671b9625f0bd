//! Tests of object names, boundary cases and forged segments. The simulator tests how an archive is written and
//! replayed under faults.

use super::*;
use crate::{Codec, Operation, OperationReply, Reply, Store, auth::AuthRequest, encode_list};
use alloc::vec::Vec;
use iosdb_core::{
    CallerRef, ClusterId, Index, LeaseId, Nanos, Revision, Time, UnixTime,
    service::{ApplyContext, Service, Timed, Watchable},
};

const CLUSTER: ClusterId = ClusterId(7);

fn point(number: u64) -> Point {
    Point { position: number, time: UnixTime(number * 1000), revision: Revision(number), shift: 0 }
}

fn period(start: u64, end: u64) -> Period {
    Period { start: point(start), end: point(end) }
}

fn catalog(bases: &[u64], segments: &[(u64, u64)]) -> Catalog {
    let segments = segments.iter().map(|(start, end)| Object::Segment(period(*start, *end)));
    Catalog::new(CLUSTER, bases.iter().map(|base| Object::Base(point(*base))).chain(segments))
}

#[test]
fn only_names_in_the_exact_format_are_parsed_as_objects() {
    let name = "00000000000000000000000000000007_0000000001000-1-1_0000000002000-2-2.segment";
    assert_eq!(Object::parse(name), Some((CLUSTER, Object::Segment(period(1, 2)))));
    for (old, new) in [(".segment", ".segment.12.part"), (".segment", ".base"), ("-2-2", "-2-0"), ("-1-1", "-1-01")] {
        assert_eq!(Object::parse(&name.replace(old, new)), None, "{new}");
    }
}

#[test]
fn a_point_in_time_in_a_gap_cannot_be_restored() {
    let catalog = catalog(&[2, 8], &[(1, 3), (3, 5), (3, 4), (6, 9), (10, 11)]);
    assert_eq!(catalog.restorable_periods(), [period(2, 5), period(8, 9)]);
    assert_eq!(catalog.gaps(), [period(5, 8), period(9, 11)]);
    let base_at = |millis| catalog.plan(Some(ReplayLimit::Time(UnixTime(millis)))).map(|plan| plan.base.position);
    assert_eq!(base_at(1999), Err(NotRestorable::BeginsAt(point(2))));
    assert_eq!([2000, 4999, 8000].map(base_at), [Ok(2), Ok(2), Ok(8)]);
    assert_eq!([5000, 7999].map(base_at), [Err(NotRestorable::Gap(period(5, 8))); 2]);
    assert_eq!(
        catalog.plan(None),
        Err(NotRestorable::Gap(period(9, 11))),
        "an older state is no fallback for the newest"
    );
}

/// The tasks of a writer that keeps states restorable for ten seconds. All tasks succeed, and `verdict` gives the
/// result for each object that the writer reads back.
fn tasks(catalog: Catalog, local_seconds: u64, verdict: impl Fn(Object) -> Option<Verdict>) -> Vec<Task> {
    let options = ArchiveOptions { keep_for: Some(Nanos::secs(10)), segment_every: Nanos::ZERO, ..Default::default() };
    let mut writer = ArchiveWriter::new(options, catalog, Time::ZERO, UnixTime(local_seconds * 1000));
    let mut tasks = Vec::new();
    for _ in 0..9 {
        for task in writer.poll(Time::ZERO) {
            let verdict = if let Task::Verify(object) = task { verdict(object) } else { None };
            writer.finish(Time::ZERO, &task, Some(TaskResult { verdict, ..TaskResult::default() })).unwrap();
            tasks.push(task);
        }
    }
    tasks
}

#[test]
fn pruning_and_reports_rely_only_on_objects_that_were_read_back() {
    let prunes_and_reports = |suspect, verdict| {
        let verdict = |object| if object == suspect { verdict } else { Some(Verdict::Intact) };
        let tasks = tasks(catalog(&[1, 5, 12], &[(1, 15)]), 15, verdict);
        let report = BackupRequest::Report { time: point(15).time, warn_after: ArchiveOptions::default().warn_after };
        [Task::Delete(Object::Base(point(1))), Task::Write(report)].map(|task| tasks.contains(&task))
    };
    let [kept_base, newest_base] = [5, 12].map(|base| Object::Base(point(base)));
    assert_eq!(prunes_and_reports(kept_base, Some(Verdict::Unknown)), [true, true]);
    assert_eq!(prunes_and_reports(newest_base, Some(Verdict::Unknown)), [false, false]);
    for verdict in [None, Some(Verdict::Lost)] {
        assert_eq!(prunes_and_reports(kept_base, verdict), [false, true]);
        assert_eq!(prunes_and_reports(newest_base, verdict), [false, false]);
        assert_eq!(prunes_and_reports(Object::Segment(period(1, 15)), verdict), [false, false]);
    }
}

#[test]
fn a_restarted_writer_does_not_move_the_last_backup_into_the_past() {
    let tasks = tasks(catalog(&[1], &[(1, 5), (5, 9), (9, 15)]), 15, |_| Some(Verdict::Intact));
    let mut times = Vec::from_iter(tasks.into_iter().filter_map(|task| match task {
        Task::Write(BackupRequest::Report { time, .. }) => Some(time),
        _ => None,
    }));
    times.dedup();
    assert_eq!(times, [UnixTime::UNKNOWN, point(15).time]);
}

#[test]
fn a_base_is_pruned_only_if_it_is_old_by_both_the_cluster_clock_and_the_local_clock() {
    let prunes = |cluster_seconds: u64, local_seconds: u64| {
        let catalog = catalog(&[1, 5], &[(1, cluster_seconds)]);
        tasks(catalog, local_seconds, |_| Some(Verdict::Intact)).contains(&Task::Delete(Object::Base(point(1))))
    };
    assert_eq!([prunes(15, 15), prunes(14, 9999), prunes(9999, 14)], [true, false, false]);
}

#[test]
fn a_leap_of_all_clocks_does_not_age_the_bases() {
    let aged = |age| catalog(&[1, 5, 9], &[]).time_of_base_aged(Nanos::secs(age), point(9999).time, Nanos::secs(8));
    assert_eq!([12, 13, 17].map(aged), [Some(point(5).time), Some(point(1).time), None]);
}

#[test]
fn names_show_whether_a_time_is_doubtful() {
    let resolve = |shifts: [i64; 3], future| {
        let bases =
            [10, 20, 30].into_iter().zip(shifts).map(|(number, shift)| Object::Base(Point { shift, ..point(number) }));
        let catalog = Catalog::new(CLUSTER, bases.map(|base| Object::parse(&base.name(CLUSTER)).unwrap().1));
        catalog.resolve(ReplayLimit::Time(point(25).time), point(future).time)
    };
    assert_eq!(resolve([0, -9000, 0], 30), Ok(ReplayLimit::Time(point(25).time)));
    assert_eq!(resolve([-2000; 3], 30), Ok(ReplayLimit::Time(point(27).time)));
    assert_eq!(resolve([0, 9000, 9000], 30), Err(NotRestorable::Ambiguous([10, 20].map(Revision))));
    assert_eq!(resolve([0; 3], 29), Err(NotRestorable::Ambiguous([20, 30].map(Revision))));
}

/// Found by seed 71020365. The writer stored a base, believed that this had failed, and stored a second base. Then it
/// crashed before it had stored any segment.
#[test]
fn an_archive_without_segments_verifies_its_last_base_and_continues_from_its_first_base() {
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
    // The closure resumes the archive from a cluster that made its eighth change at `time`. It returns the position and
    // the result of each of the writer's first two reads.
    let resume = |time| {
        let mut store = Store::default();
        store.set_wall_clock_time(UnixTime(1000), None);
        store.apply(&context, &encode_list(&[Operation::Backup(BackupRequest::Follow)]), &mut Vec::new());
        for change in 1..=8 {
            store.set_wall_clock_time(UnixTime(if change < 8 { 1000 } else { time }), None);
            store.apply(&context, &encode_list(&[Operation::put(b"key", b"value")]), &mut Vec::new());
        }
        let mut writer =
            ArchiveWriter::new(ArchiveOptions::default(), catalog(&[3, 8], &[]), Time::ZERO, UnixTime(time));
        [Time::ZERO, Time::ZERO + Nanos::secs(1)].map(|now| {
            let task = writer.poll(now).remove(0);
            let mut reply = Vec::new();
            let Task::Read(read @ BackupRequest::Read { position, .. }) = task else { panic!("not a read") };
            store.query(&encode_list(&[Operation::Backup(read)]), &mut reply);
            (
                position,
                writer.finish(now, &task, Some(TaskResult { reply: Some(reply.into()), ..TaskResult::default() })),
            )
        })
    };
    assert_eq!(resume(8000), [(8, Ok(())), (3, Ok(()))]);
    assert_eq!(resume(9000)[0], (8, Err(ArchiveWriterError::Diverged(point(8)))));
}

#[test]
fn an_archive_is_not_continued_from_a_cluster_that_has_lost_changes() {
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
    // The archive ends at time 2000, after two changes. The closure resumes the archive from a store that has made
    // `changes` at `time`. It returns the result of the first read, and whether a base is taken.
    let resume = |time, changes: &[Operation<'_>]| {
        let mut store = Store::default();
        let mut reply = Vec::new();
        store.set_wall_clock_time(UnixTime(time), None);
        for operation in [Operation::Backup(BackupRequest::Follow)].iter().chain(changes) {
            store.apply(&context, &encode_list(&[*operation]), &mut Vec::new());
        }
        let mut writer =
            ArchiveWriter::new(ArchiveOptions::default(), catalog(&[], &[(1, 2)]), Time::ZERO, UnixTime(time));
        let mut tasks = writer.poll(Time::ZERO);
        let Task::Read(read) = tasks[0] else { panic!("not a read") };
        store.query(&encode_list(&[Operation::Backup(read)]), &mut reply);
        let result = writer.finish(
            Time::ZERO,
            &tasks[0],
            Some(TaskResult { reply: Some(reply.into()), ..TaskResult::default() }),
        );
        tasks.extend(writer.poll(Time::ZERO));
        (result, tasks.contains(&Task::TakeBase))
    };
    let put = Operation::put_with_lease(b"key", b"value", LeaseId::NONE);
    let grant = Operation::Grant { lease: LeaseId::NONE, ttl: Nanos::secs(1) };
    let diverged = (Err(ArchiveWriterError::Diverged(point(2))), false);
    for changes in [&[put, put][..], &[put, grant], &[grant, put, grant]] {
        assert_eq!(resume(2000, changes), (Ok(()), true));
        assert_eq!(resume(2001, changes), diverged);
    }
    assert_eq!(resume(2001, &[put]), diverged);
    assert!(matches!(resume(2000, &[put]).0, Err(ArchiveWriterError::Rejected(_))), "this member only lags");
}

#[test]
fn an_archive_is_not_continued_after_a_gap_if_the_revision_has_fallen() {
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
    // The archive ends at revision 5. The closure resumes it from a store that has made `requests` requests with ten
    // changes each, and no longer has those changes. It returns the first error after the gap.
    let resume = |requests| {
        let mut store = Store::default();
        store.set_wall_clock_time(UnixTime(1000), None);
        let keys = [b"0", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8", b"9"];
        for _ in 0..requests {
            store.apply(&context, &encode_list(&keys.map(|key| Operation::put(key, b"value"))), &mut Vec::new());
        }
        store.apply(&context, &encode_list(&[Operation::Backup(BackupRequest::Follow)]), &mut Vec::new());
        let mut writer = ArchiveWriter::new(ArchiveOptions::default(), catalog(&[5], &[]), Time::ZERO, point(5).time);
        let mut errors = Vec::new();
        for now in [Time::ZERO, Time::ZERO + Nanos::secs(10)] {
            for task in writer.poll(now) {
                let mut reply = Vec::new();
                match task {
                    Task::Read(read) => store.query(&encode_list(&[Operation::Backup(read)]), &mut reply),
                    Task::Write(write) => store.apply(&context, &encode_list(&[Operation::Backup(write)]), &mut reply),
                    _ => continue,
                }
                let result = TaskResult { reply: Some(reply.into()), ..TaskResult::default() };
                errors.extend(writer.finish(now, &task, Some(result)).err());
            }
        }
        assert_eq!(errors[0], ArchiveWriterError::ChangesCompacted(point(5)));
        errors.get(1).cloned()
    };
    assert_eq!(resume(3), Some(ArchiveWriterError::Diverged(point(5))));
    assert_eq!(resume(4), None);
}

/// Returns a store to use as a base, the period of the later changes, and an encoded page with those changes. The page
/// has each kind of change.
fn base_and_page() -> (Store, Period, Vec<u8>) {
    let mut store = Store::default();
    let lease = LeaseId(5);
    store.set_wall_clock_time(UnixTime(1000), None);
    let base = store.clone();
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
    for operation in [
        Operation::Backup(BackupRequest::Follow),
        Operation::Grant { lease, ttl: Nanos::secs(1) },
        Operation::put_with_lease(b"key", b"value", lease),
        Operation::Auth(AuthRequest::AddRole { name: "role" }),
        Operation::RaiseRevision { revision: Revision(9) },
        Operation::Revoke { lease },
    ] {
        store.apply(&context, &encode_list(&[operation]), &mut Vec::new());
    }
    let mut reply = Vec::new();
    let mut bytes = Vec::new();
    let read = BackupRequest::Read { position: 0, time: UnixTime(1000) };
    store.query(&encode_list(&[Operation::Backup(read)]), &mut reply);
    let Ok(Reply::Outcomes(outcomes)) = Reply::decode(&reply) else { panic!("rejected") };
    let OperationReply::Stream(page) = outcomes[0] else { panic!("not a page") };
    page.encode(&mut bytes);
    (base, Period { start: Point { position: 0, ..point(1) }, end: page.end }, bytes)
}

#[test]
fn the_format_of_a_page_is_stable() {
    let hex = hex::encode(base_and_page().2);
    let lines: Vec<_> = hex.as_bytes().chunks(80).map(|line| str::from_utf8(line).unwrap()).collect();
    expect_test::expect![[r#"
        00000000000000000600000000000000e8030000000000000a000000000000000000000000000000
        007c00000001e807000000000000000000000000000002058094ebdc030000010001000000000000
        0000000000000000036b65790576616c756505000002000000000000000000000000000406000000
        0a04726f6c6507000300000000000000000000000000050100040000000000000000000000000003
        0500000101036b6579"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn a_forged_segment_with_a_valid_checksum_causes_no_panic() {
    let (base, segment, page) = base_and_page();
    let until = ReplayLimit::Revision(Revision(u64::MAX));
    let plan = Plan { cluster: CLUSTER, base: segment.start, segments: [segment].into(), until };
    let replay = |page: &[u8]| {
        let mut store = base.clone();
        let content = [page, &Object::Segment(segment).checksum(CLUSTER, page)].concat();
        Replay::begin(&mut store, &plan, None).unwrap().apply(segment, &content).map(|()| store.revision())
    };
    assert_eq!(replay(&page), Ok(Revision(10)));
    for offset in 0..page.len() {
        assert_eq!(replay(&page[..offset]), Err(CorruptedSegment));
        for byte in (0..24).chain([0x7f, 0x80, 0xff]) {
            _ = replay(&[&page[..offset], &[byte], &page[offset + 1..]].concat());
        }
    }
}
