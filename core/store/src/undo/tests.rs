//! Tests that plan and apply an undo, on a store that returns three keys per page. Undo under faults is tested in the
//! simulator.

use super::{
    Applier, EarlierState, Merge, Pattern, Planner, RevertOptions, RevertPlanner, Scope, Selection, Side, Step,
};
use crate::{ExecutionError, Keys, Limits, List, Operation, ReplyError, Store, WorkLimits, encode_list, text};
use alloc::{format, string::String, vec::Vec};
use bytes::Bytes;
use iosdb_core::{
    Index, LeaseId, Nanos, Revision, Time, UnixTime,
    service::{Access, ApplyContext, RequestError, Service, Timed, Watchable},
};

#[derive(Clone)]
struct Cluster(Store);

impl Cluster {
    /// A store that has granted the leases 7 and 8, and then executed `lines`. The first line gets revision 2.
    fn after(lines: &[&str]) -> Self {
        let limits = Limits { value_bytes_max: 10, ..Limits::default() };
        let mut cluster = Self(Store::with_work_limits(limits, WorkLimits { range_keys: 3, ..WorkLimits::DEFAULT }));
        cluster.0.set_wall_clock_time(UnixTime(1), None);
        for lease in [7, 8].map(LeaseId) {
            cluster.send_request(Access::Write, &encode_list(&[Operation::Grant { lease, ttl: Nanos::secs(9) }]));
        }
        cluster.run(lines);
        cluster
    }

    fn send_request(&mut self, access: Access, request: &[u8]) -> Bytes {
        let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
        let mut reply = Vec::new();
        match access {
            Access::Read => self.0.query(request, &mut reply),
            Access::Write => self.0.apply(&context, request, &mut reply),
        }
        reply.into()
    }

    fn run(&mut self, lines: &[&str]) {
        lines.iter().for_each(|line| _ = self.send_request(Access::Write, &text::parse_line(line).unwrap().1));
    }

    fn compact(&mut self) {
        self.send_request(Access::Write, &encode_list(&[Operation::Compact { revision: self.0.revision() }]));
    }

    fn plan(&mut self, scope: Scope) -> Result<Bytes, ReplyError> {
        let mut planner = Planner::new(Keys::ALL, scope);
        let mut steps = Vec::new();
        while let Some(request) = planner.request() {
            let reply = self.send_request(Access::Read, &request);
            steps.extend(planner.on_reply(self.0.revision(), &reply)?);
        }
        Ok(steps.into())
    }

    /// Sends the remaining requests of `applier`, and describes the result of each step.
    fn finish(&mut self, mut applier: Applier) -> String {
        while let Some((access, request)) = applier.request() {
            if let Err(RequestError::TooLarge { .. }) = self.0.check(access, &request) {
                applier.on_too_large();
            } else {
                let reply = self.send_request(access, &request);
                applier.on_reply(self.0.revision(), &reply).unwrap();
            }
        }
        show(applier.steps())
    }

    fn undo(&mut self, scope: Scope) -> String {
        let plan = self.plan(scope).unwrap();
        self.finish(Applier::new(&plan))
    }

    /// Reverts `patterns` to `archive`, or else to revision `to`. Describes the plan, the order of its writes, and the
    /// patterns without a match.
    fn revert(&mut self, patterns: &[&str], to: u64, mut archive: Option<Cluster>, missing_only: bool) -> [String; 3] {
        let included = patterns.iter().map(|pattern| Pattern::parse(pattern.as_bytes()).unwrap()).collect();
        let selection = Selection::new(included, alloc::vec![Pattern::prefix(b"r/events/")]);
        let earlier_state = if archive.is_some() { EarlierState::Archive } else { EarlierState::History(Revision(to)) };
        let mut planner =
            RevertPlanner::new(selection, earlier_state, RevertOptions { missing_only, with_leases: false });
        let mut plan = Vec::new();
        while let Some((side, request)) = planner.request() {
            let store = if side == Side::Source { archive.as_mut().unwrap() } else { &mut *self };
            let reply = store.send_request(Access::Read, &request);
            plan.extend(planner.on_reply(store.0.revision(), &reply).unwrap());
        }
        let unmatched: Vec<&str> = planner.unmatched_patterns().map(|position| patterns[position]).collect();
        let order = planner.into_write_order();
        let writes = order.single_transaction().unwrap().iter();
        let steps: Bytes = writes.flat_map(|write| &plan[write.location.clone()]).copied().collect();
        [show(List::new(&plan).items()), self.finish(Applier::for_one_transaction(&steps)), unmatched.join(" ")]
    }

    fn state(&self) -> String {
        let pairs = self.0.iter().map(|pair| format!("{}={}", pair.key.escape_ascii(), pair.value.escape_ascii()));
        pairs.collect::<Vec<_>>().join(" ")
    }
}

/// The scope from revision `first` to revision `last`. If `last` is 0, the scope ends at the current revision.
fn revisions(first: u64, last: u64) -> Scope {
    Scope { first: Revision(first), last: Revision(last), deletions_only: false, with_leases: false }
}

fn show<'a>(steps: impl Iterator<Item = Step<'a>>) -> String {
    steps.map(|step| format!("{} {}", step.action.name(), step.key.escape_ascii())).collect::<Vec<_>>().join(", ")
}

#[test]
fn undo_reverts_one_revision_and_leaves_newer_changes() {
    let mistake = "put a 2; delete b; put c 2; put d 2; delete e";
    let mut cluster =
        Cluster::after(&["put a 1; put b 1; put d 1; put e 1", mistake, "put d 3; put e 3; put f 3", "delete e"]);
    assert_eq!(cluster.undo(revisions(3, 3)), "restore a, restore b, delete c, conflict d, conflict e");
    assert_eq!((&*cluster.state(), cluster.0.revision()), ("a=1 b=1 d=3 f=3", Revision(6)));
    assert_eq!(cluster.undo(revisions(3, 3)), "conflict d, conflict e");
    assert_eq!(cluster.undo(revisions(3, 0)), "restore d, restore e, delete f");
    assert_eq!(cluster.state(), "a=1 b=1 d=1 e=1");
}

#[test]
fn changes_after_the_plan_are_conflicts_and_a_compaction_does_no_harm() {
    let mut cluster = Cluster::after(&["put a 1; put b 1; put c 1; put d 1", "put a 2; delete b; delete c; delete d"]);
    let plan = cluster.plan(revisions(3, 3)).unwrap();
    cluster.run(&["delete a; put b 3; put c 3", "delete c"]);
    cluster.compact();
    assert_eq!(cluster.finish(Applier::new(&plan)), "conflict a, conflict b, conflict c, restore d");
    assert_eq!(cluster.state(), "b=3 d=1");
    assert_eq!(cluster.plan(revisions(4, 4)), Err(ReplyError::Rejected(ExecutionError::Compacted(Revision(5)))));
    assert_eq!(cluster.plan(revisions(7, 7)), Err(ReplyError::Rejected(ExecutionError::FutureRevision(Revision(6)))));
}

#[test]
fn writes_of_the_undo_itself_are_no_conflicts_after_a_lost_or_summarized_reply() {
    for gets_summary in [false, true] {
        let mut cluster = Cluster::after(&["put a 1; put b 1", "delete a; delete b; put c 2"]);
        let mut applier = Applier::new(&cluster.plan(revisions(3, 3)).unwrap());
        cluster.run(&["put b 3"]);
        let reply = cluster.send_request(Access::Write, &applier.request().unwrap().1);
        let mut summary = Vec::new();
        if gets_summary {
            cluster.0.write_reply_summary(&reply, &mut summary);
            applier.on_reply(Revision(5), &summary).unwrap();
        }
        assert_eq!(cluster.finish(applier), "restore a, conflict b, delete c");
        assert_eq!(cluster.0.revision(), Revision(5));
    }
}

#[test]
fn deletions_only_restores_deleted_keys_to_their_last_value_and_keeps_other_writes() {
    let mut cluster =
        Cluster::after(&["put a 1; put b 1", "delete a", "put b 2; put c 2; put d 2", "delete b; delete c"]);
    assert_eq!(cluster.undo(Scope { deletions_only: true, ..revisions(3, 5) }), "restore a, restore b, restore c");
    assert_eq!(cluster.state(), "a=1 b=2 c=2 d=2");
}

#[test]
fn leased_keys_are_undone_only_on_request_and_locks_are_never_written() {
    let mut cluster = Cluster::after(&[
        "put a 1 --lease 7; put b 1 --lease 8; put l/7 1 --lease 7",
        "delete a; delete b; put c 2 --lease 7; delete l/7; put m/7-of-2 2 --lease 7",
    ]);
    assert_eq!(cluster.undo(revisions(3, 3)), "leased a, leased b, leased c, lock l/7, lock m/7-of-2");
    let plan = cluster.plan(Scope { with_leases: true, ..revisions(3, 3) }).unwrap();
    cluster.run(&["lease revoke 8"]);
    assert_eq!(cluster.finish(Applier::new(&plan)), "restore a, lease-ended b, delete c, lock l/7, lock m/7-of-2");
    assert_eq!(cluster.0.get(b"a").unwrap().1.lease, LeaseId(7));
}

#[test]
fn a_value_above_the_limit_does_not_block_other_keys() {
    let mut cluster = Cluster::after(&["put k1 1; put k2 more-than-ten-bytes; put k3 1", "delete --prefix k"]);
    assert_eq!(cluster.undo(revisions(3, 3)), "restore k1, too-large k2, restore k3");
}

#[test]
fn a_plan_from_a_merge_with_another_store_equals_the_plan_from_the_history() {
    let mut source =
        Cluster::after(&["put b 1; put c 1; put d 1 --lease 7; put m 1; put n 1 --lease 8; put o 1; put p 1"]);
    let mut cluster = source.clone();
    cluster.run(&["put a 2; put c 2; delete d; put e 2; put f 2; put g 2; delete m; put z 2", "lease revoke 8"]);
    let expected = cluster.plan(Scope { with_leases: true, ..revisions(3, 0) }).unwrap();
    let mut merge = Merge::new(Keys::ALL, Revision(2), true);
    let mut steps = Vec::new();
    while let Some((side, request)) = merge.request() {
        let store = if side == Side::Source { &mut source } else { &mut cluster };
        let reply = store.send_request(Access::Read, &request);
        steps.extend(merge.on_reply(store.0.revision(), &reply).unwrap());
    }
    assert_eq!(show(List::new(&steps).items()), show(List::new(&expected).items()));
    cluster.finish(Applier::new(&steps.into()));
    assert_eq!(cluster.state(), "b=1 c=1 d=1 m=1 o=1 p=1");
}

/// A store at revision 6 with the namespaces `a` and `b`, and the same store after a mistake in `a`.
fn before_and_after_a_mistake() -> (Cluster, Cluster) {
    let before = Cluster::after(&[
        "put r/ns/a 1; put r/ns/b 1",
        "put r/sets/a/x 1; put r/sets/b/x 1",
        "put r/pods/a/x 1; put r/events/a/x 1 --lease 7; put r/maps/a/kept 1; put r/maps/a/same 1",
        "put r/group/dbs/a/x 1",
        "put r/sets/a/x 2",
    ]);
    let mut after = before.clone();
    after.run(&[
        "delete r/ns/a; delete r/sets/a/x; delete r/pods/a/x; delete r/events/a/x; delete r/group/dbs/a/x",
        "delete r/sets/b/x; delete r/maps/a/kept",
        "put r/maps/a/kept 2; put r/apps/a/new 2; put r/maps/b/new 2",
    ]);
    (before, after)
}

#[test]
fn a_revert_of_missing_keys_restores_them_in_the_order_of_creation_and_can_be_repeated() {
    for uses_archive in [false, true] {
        let (before, mut cluster) = before_and_after_a_mistake();
        let archive = uses_archive.then_some(before);
        let patterns = ["r/*/a/", "r/ns/a", "r/maps/a/same", "r/apps/", "r/events/"];
        let [plan, writes, unmatched] = cluster.revert(&patterns, 6, archive.clone(), true);
        assert_eq!(
            plan,
            "restore r/group/dbs/a/x, exists r/maps/a/kept, restore r/ns/a, restore r/pods/a/x, restore r/sets/a/x"
        );
        assert_eq!(writes, "restore r/ns/a, restore r/sets/a/x, restore r/pods/a/x, restore r/group/dbs/a/x");
        assert_eq!(unmatched, "r/apps/ r/events/");
        assert_eq!(cluster.revert(&patterns[..2], 6, archive, true), ["exists r/maps/a/kept", "", ""]);
        assert_eq!(cluster.0.revision(), Revision(10));
    }
}

#[test]
fn a_full_revert_of_patterns_deletes_newer_keys_first_and_only_if_they_match() {
    for uses_archive in [false, true] {
        let (before, mut cluster) = before_and_after_a_mistake();
        let patterns = ["r/*ps/a/", "r/sets/a", "r/apps/", "s"];
        let [_, writes, unmatched] = cluster.revert(&patterns, 6, uses_archive.then_some(before), false);
        assert_eq!(writes, "delete r/apps/a/new, restore r/sets/a/x, restore r/maps/a/kept");
        assert_eq!(unmatched, "s");
    }
}

#[test]
fn a_revert_reaches_the_state_before_the_oldest_revision_of_the_history() {
    let mut cluster = Cluster::after(&["put a 1; put b 1", "delete a; put b 2; put c 1"]);
    cluster.compact();
    assert_eq!(cluster.clone().revert(&["a", "c"], 2, None, true)[2], "c", "it did not exist at revision 2");
    assert_eq!(cluster.revert(&["a", "b"], 2, None, false)[1..], ["restore a, restore b", ""]);
}

#[test]
fn a_key_that_appears_after_the_plan_of_one_transaction_is_kept() {
    let mut cluster = Cluster::after(&["put a 1; put b 1", "delete a; delete b"]);
    let applier = Applier::for_one_transaction(&cluster.plan(revisions(3, 3)).unwrap());
    cluster.run(&["put a 2"]);
    assert_eq!(cluster.finish(applier), "conflict a, restore b");
    assert_eq!(cluster.state(), "a=2 b=1");
}
