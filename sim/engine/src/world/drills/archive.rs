//! Tests continuous backup under faults.
//!
//! An archive consists of *objects*: *bases* (full backups) and *segments* (files of later changes). The [`Follower`]
//! is the client that writes the archive; it is not a member. Its *tasks* are the requests and storage operations that
//! it asks its driver to perform.
//!
//! The follower runs while another client changes keys, leases and users. Members and the follower crash, the clock
//! jumps, and the history is compacted. Tasks are delayed, fail before or after they take effect, or take effect after
//! their follower has crashed. The drill checks the guarantees of `docs/operations/backup.md`:
//!
//! - A restore to a given moment is either refused, or yields exactly the keys, leases, users, times and authors of
//!   that moment. That also holds if one object of the archive is missing. A damaged segment is refused.
//! - Once the faults end, the archive reaches the newest state, and the follower reports that to the cluster.
//! - After the loss of an object, the running follower makes the newest state restorable again.
//! - Every moment from the first base to the end of the archive can be restored, except for moments older than
//!   `keep_for`. This does not hold if compaction has *outrun* the follower: removed changes before they were read.

use super::{
    Drill, configuration_of, durable_options, encode,
    restore::{Contents, lease_users},
};
use crate::{
    coverage::{Coverage, Mark},
    subject::{AnyService, Random},
    world::users::{SETUP, certified},
};
use bytes::Bytes;
use iosdb_core::{
    CallerRef, ClusterId, Configuration, ConfigurationDraft, DEFAULT_HISTORY_BYTES, Index, Input, LeaseId, NodeId,
    QuorumSpec, Revision, Span, Time, UnixTime,
    audit::{self, AuditResult, Inconsistency},
    backup::{Restoration, RestoredLeases},
    message::{Body, ClientRequest, ClientResponse, ReadMode},
    service::{ApplyContext, Machine, Restorer, Service},
};
use iosdb_store::{
    BackupFilter, Codec, Keys, Limits, List, Operation, Store, WorkLimits,
    archive::{
        BackupRequest, Catalog, Done, FollowError, FollowOptions, Follower, Object, Plan, Point, Replay, Task,
        Uncovered, Until, Verdict,
    },
    auth::AuthRequest,
    encode_list,
};
use std::collections::BTreeMap;

const CLUSTER: ClusterId = ClusterId(1);
const STEP: Span = Span::millis(20);
const FAULTY_STEPS: u64 = 120;
const CALM_STEPS_MAX: u64 = 400;
const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];

/// The parts of a store that a restore must preserve.
#[derive(PartialEq, Eq, Debug)]
struct Truth {
    revision: Revision,
    contents: Contents,
    lease_users: Vec<[bool; 2]>,
    stamps: Vec<u8>,
}

impl Truth {
    fn of(store: &Store) -> Self {
        let (key_stamps, mut stamps) = (store.iter().filter_map(|pair| store.key_stamp(pair.key)), Vec::new());
        key_stamps.chain(store.leases().map(|lease| store.lease_stamp(lease))).for_each(|it| it.encode(&mut stamps));
        Self { revision: store.revision(), contents: Contents::of(store), lease_users: lease_users(store), stamps }
    }
}

struct Run<'a> {
    drill: Drill,
    random: &'a mut Random,
    marks: &'a mut Coverage,
    /// The empty store with which a member starts.
    blank: Store,
    options: FollowOptions,
    follower: Follower,
    /// Each task that has begun, with its result once it has taken effect.
    tasks: Vec<(Task, Option<Done>)>,
    /// The tasks of crashed followers that may still take effect.
    orphaned_tasks: Vec<Task>,
    /// The content of each object, and for a base its log index.
    objects: BTreeMap<Object, (Bytes, Index)>,
    /// For each steady time, the last state that the store had at that time.
    truth: BTreeMap<UnixTime, Truth>,
    first_base: Option<Point>,
    /// Whether compaction has removed changes before the follower read them.
    was_outrun: bool,
    /// The number of requests so far that change users or roles.
    auth_requests: usize,
}

pub(super) fn run(random: &mut Random, marks: &mut Coverage) -> AuditResult {
    let mut run = Run::start(random, marks)?;
    for _ in 0..FAULTY_STEPS {
        run.step(true)?;
    }
    let last_fault = Some(run.store()?.calendar().now());
    let mut steps = 0..CALM_STEPS_MAX;
    while run.reported()? <= last_fault || !run.has_caught_up() {
        audit::require(steps.next().is_some(), "an archive does not catch up after the faults")?;
        run.step(false)?;
    }
    let reported = run.reported()?;
    audit::require(reported <= run.catalog().end().map(|end| end.time), "a follower reports more than it has stored")?;
    run.check_moments(!run.was_outrun)?;
    run.check_lost_object()?;
    run.check_repair()?;
    run.drill.audit()
}

/// Formats the disks with a state that already has a user.
fn restore_with_user(drill: &mut Drill, mut store: Store) {
    store.set_time_of_day(UnixTime::from_nanos(drill.unix_ns), None);
    let at = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
    store.apply(&at, &SETUP[0].to_bytes(), &mut Vec::new());
    let configuration = drill.cluster.configuration.clone();
    let state = Machine::new(AnyService::Store(store), configuration.session_ttl());
    for id in drill.cluster.ids().iter() {
        let restoration = Restoration::new(id, &configuration, state.clone(), RestoredLeases::Keep, id.0.into());
        drill.cluster.replace_disk(id, restoration.expect("the counters of a new state cannot overflow"));
    }
}

impl<'a> Run<'a> {
    fn start(random: &'a mut Random, marks: &'a mut Coverage) -> Result<Self, Inconsistency> {
        let history_bytes = *random.pick(&[4000, DEFAULT_HISTORY_BYTES, DEFAULT_HISTORY_BYTES]);
        let draft = ConfigurationDraft { history_bytes, ..configuration_of(3, QuorumSpec::Majority).draft().clone() };
        let mut drill =
            Drill::new(Configuration::new(draft).expect("any history size is valid"), durable_options(random));
        drill.unix_ns = 1_900_000_000_000_000_000;
        let limits = Limits { compacted_bytes_max: *random.pick(&[0, 1 << 20, 1 << 20]), ..Limits::default() };
        let work_limits = WorkLimits { scanned_changes: *random.pick(&[3, 8, 1000]), ..WorkLimits::DEFAULT };
        let blank = Store::with_work_limits(limits, work_limits);
        if random.below(3) > 0 {
            restore_with_user(&mut drill, blank.clone());
        }
        drill.cluster.ids().iter().try_for_each(|id| drill.start(id, AnyService::Store(blank.clone())))?;
        let options = FollowOptions {
            read_every: STEP,
            segment_every: STEP.times(1 + random.below(8)),
            empty_segment_every: STEP.times(10),
            base_every: STEP.times(*random.pick(&[30, 100, 100_000])),
            verify_every: STEP.times(20),
            retry_after: STEP,
            keep_for: *random.pick(&[None, Some(STEP.times(60))]),
            segment_bytes: *random.pick(&[1, 300, 1 << 20]),
            queued_segments: *random.pick(&[1, 4]),
            ..FollowOptions::default()
        };
        let follower =
            Follower::new(options, Catalog::new(CLUSTER, []), Time::ZERO, UnixTime::from_nanos(drill.unix_ns));
        let (tasks, orphaned_tasks, objects, truth, first_base, was_outrun, auth_requests) = Default::default();
        Ok(Self {
            drill,
            random,
            marks,
            blank,
            options,
            follower,
            tasks,
            orphaned_tasks,
            objects,
            truth,
            first_base,
            was_outrun,
            auth_requests,
        })
    }

    fn store(&mut self) -> Result<&Store, Inconsistency> {
        Ok(self.drill.leader()?.service().store().expect("the members of this drill run the store"))
    }

    /// The steady time of the last backup that the cluster knows.
    fn reported(&mut self) -> Result<Option<UnixTime>, Inconsistency> {
        let store = self.store()?;
        Ok(store.usage().backup.map(|backup| backup.time.shifted(-store.calendar().shift())))
    }

    fn catalog(&self) -> Catalog {
        Catalog::new(CLUSTER, self.objects.keys().copied())
    }

    /// True if the archive has no gaps. Also true if compaction has outrun the follower, because a gap may then be
    /// permanent. Other gaps are temporary: they exist while a base is ahead of the segments.
    fn has_caught_up(&self) -> bool {
        self.was_outrun || self.catalog().gaps().is_empty()
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Runs one step, and records the final state in `truth` under the store's steady time. The clock is set only at
    /// the start of a step. If several steps end with the same steady time, the last state is kept.
    fn step(&mut self, has_faults: bool) -> AuditResult {
        let clock_steps = if has_faults { *self.random.pick(&[-1, 0, 1, 1, 2, 3]) } else { 1 };
        let clock_steps = if has_faults && self.one_in(30) { *self.random.pick(&[-3000, 3000]) } else { clock_steps };
        self.drill.unix_ns = self.drill.unix_ns.saturating_add_signed(clock_steps * STEP.0.cast_signed());
        for id in self.drill.cluster.ids().iter() {
            self.drill.cluster.step(id, Input::TimeOfDay { unix_ns: self.drill.unix_ns });
        }
        self.drill.cluster.settle();
        if has_faults {
            self.write()?;
            self.crash()?;
        }
        self.drill.cluster.run_for(STEP);
        self.tasks.extend(self.follower.poll(self.drill.cluster.now).into_iter().map(|task| (task, None)));
        for (task, mut done) in std::mem::take(&mut self.tasks) {
            if done.is_none() && !(has_faults && self.one_in(2)) {
                done = Some(self.perform(&task)?);
            }
            if has_faults && self.one_in(10) {
                self.finish(&task, None)?;
            } else if done.is_none() || has_faults && self.one_in(4) {
                self.tasks.push((task, done));
            } else {
                self.finish(&task, done)?;
            }
        }
        let store = self.store()?;
        let (time, truth) = (store.calendar().now(), Truth::of(store));
        self.truth.insert(time, truth);
        Ok(())
    }

    fn crash(&mut self) -> AuditResult {
        if self.one_in(40) {
            let id = NodeId(self.random.below(3) as u8);
            self.drill.cluster.stop(id);
            self.drill.start(id, AnyService::Store(self.blank.clone()))?;
        }
        if self.one_in(25) {
            let unfinished = self.tasks.drain(..).filter(|(_, done)| done.is_none()).map(|(task, _)| task);
            self.orphaned_tasks.extend(unfinished.filter(|task| matches!(task, Task::Store(..) | Task::Delete(_))));
            let time_of_day = UnixTime::from_nanos(self.drill.unix_ns);
            self.follower = Follower::new(self.options, self.catalog(), self.drill.cluster.now, time_of_day);
        }
        if self.one_in(5)
            && let Some(task) = self.orphaned_tasks.pop()
        {
            if let Task::Store(..) = task {
                self.marks.insert(Mark::ArchiveLateSegment);
            }
            self.perform(&task)?;
        }
        Ok(())
    }

    fn write(&mut self) -> AuditResult {
        let store = self.store()?;
        let (revision, has_users) = (store.revision(), store.auth_status().revision > 0);
        let leases: Vec<LeaseId> = store.leases().chain([LeaseId::NONE]).collect();
        let (key, other, lease) = (*self.random.pick(&KEYS), *self.random.pick(&KEYS), *self.random.pick(&leases));
        let (text, refreshed) = (self.random.below(1000).to_string(), encode_list(&[lease]));
        let put = Operation::put_with_lease(key, text.as_bytes(), lease);
        let delete = Operation::Delete { keys: Keys::From(other), limit: u32::MAX, previous: false };
        let operations = match self.random.below(16) {
            0 => vec![delete],
            1 => vec![Operation::AllowRewrites, put, delete, put],
            // This request is rolled back if the two keys are equal.
            2 | 3 => vec![put, Operation::Increment { key: other, by: 1 }],
            4 | 5 => vec![Operation::Grant { lease: LeaseId::NONE, ttl: STEP.times(self.random.below(50)) }],
            6 => vec![Operation::Refresh { leases: List::new(&refreshed) }],
            7 => vec![Operation::Revoke { lease }],
            8 => vec![Operation::Compact { revision }],
            9 => vec![Operation::RaiseRevision { revision: Revision(revision.0 + self.random.below(3)) }],
            10..13 if has_users => {
                self.auth_requests += 1;
                let set_password = AuthRequest::SetPassword { name: "ada", password: Some(&text) };
                vec![Operation::Auth(SETUP.get(self.auth_requests).copied().unwrap_or(set_password))]
            }
            _ => vec![put],
        };
        self.drill.caller = certified(0).with_program(format!("program-{}", self.random.below(10)));
        self.drill.write(&operations).map(drop)
    }

    fn perform(&mut self, task: &Task) -> Result<Done, Inconsistency> {
        let mut done = Done::default();
        match task {
            Task::Read(request) | Task::Write(request) => done.reply = self.ask(*request)?,
            Task::Store(object, content) => _ = self.objects.insert(*object, (content.clone(), Index::ZERO)),
            Task::TakeBase => {
                let ((blocks, index), mut filter) = (self.drill.copy_snapshot()?, BackupFilter::default());
                let content =
                    filter.feed(&blocks.concat()).map_err(|_| Inconsistency("a snapshot is invalid".into()))?;
                done.base = filter.point();
                self.objects.extend(done.base.map(|base| (Object::Base(base), (content.into(), index))));
                self.first_base = self.first_base.or(done.base);
                done.listed = self.objects.keys().copied().filter(|_| self.options.keep_for.is_some()).collect();
            }
            Task::Verify(object) => {
                done.verdict = Some(if self.objects.contains_key(object) { Verdict::Intact } else { Verdict::Lost });
            }
            Task::Delete(object) => {
                self.marks.insert(Mark::ArchivePruned);
                self.objects.remove(object);
            }
        }
        Ok(done)
    }

    /// Sends a request of the follower to the cluster. A read goes to a random member, because all members must
    /// serve the same stream of changes.
    fn ask(&mut self, request: BackupRequest) -> Result<Option<Bytes>, Inconsistency> {
        let operation = Operation::Backup(request);
        let payload = encode(&[operation]);
        self.marks.record_operations(List::new(&payload));
        if operation.writes() {
            return Ok(Some(self.drill.write(&[operation])?.1));
        }
        let read = ClientRequest::new(1, Body::Read { mode: ReadMode::Stale, payload }).by(certified(0));
        let response = self.drill.cluster.request(NodeId(self.random.below(3) as u8), read);
        let Some(ClientResponse::Read { payload, .. }) = response else { return Ok(None) };
        self.marks.record_reply(&payload);
        Ok(Some(payload))
    }

    fn finish(&mut self, task: &Task, done: Option<Done>) -> AuditResult {
        let result = self.follower.finish(self.drill.cluster.now, task, done);
        self.was_outrun |= matches!(result, Err(FollowError::Outrun(_)));
        let is_broken = matches!(result, Err(FollowError::InvalidReply | FollowError::Diverged(_)));
        audit::require(!is_broken, "a reply to the follower is invalid or does not continue the stream of changes")
    }

    // ---- Checks.

    /// The state that the plan's base and segments produce. `None` if one of these objects is refused.
    fn replay(&self, plan: &Plan) -> Option<Machine<Store>> {
        let (content, index) = &self.objects[&Object::Base(plan.base)];
        let mut restorer = Restorer::begin_foreign(Machine::new(Store::default(), Span::FOREVER));
        let mut state = restorer.feed(content).and_then(|()| restorer.finish_backup(*index)).ok()?;
        let mut replay = Replay::begin(state.service_mut(), plan, None)?;
        plan.segments.iter().try_for_each(|it| replay.apply(*it, &self.objects[&Object::Segment(*it)].0)).ok()?;
        Some(state)
    }

    /// Restores a random sample of the moments in `truth`, and compares the states. With `must_be_complete`, the
    /// archive may not refuse a moment that it should still cover.
    fn check_moments(&mut self, must_be_complete: bool) -> AuditResult {
        let (catalog, now) = (self.catalog(), self.store()?.calendar().now());
        let kept_from = self.first_base.map(|base| base.time).max(self.options.keep_for.map(|span| now - span));
        let restorable_times = kept_from..catalog.end().map(|end| end.time);
        for (time, truth) in self.truth.iter().filter(|_| self.random.below(3) == 0).collect::<Vec<_>>() {
            for until in [Until::Time(*time), Until::Revision(truth.revision)] {
                let plan = match catalog.plan(Some(until)) {
                    Ok(plan) => plan,
                    Err(why) if must_be_complete && restorable_times.contains(&Some(*time)) => {
                        return Err(Inconsistency(format!("an archive lacks {until:?}: {why}")));
                    }
                    Err(why) => {
                        if self.was_outrun && matches!(why, Uncovered::Gap(_)) {
                            self.marks.insert(Mark::ArchiveGap);
                        }
                        continue;
                    }
                };
                let state = self.replay(&plan).ok_or_else(|| Inconsistency("an archive cannot be replayed".into()))?;
                let found = Truth::of(state.service());
                match until {
                    Until::Time(_) => audit::compare("state from an archive", &found, truth)?,
                    // Leases and users can change without a new revision, so only the keys are compared.
                    Until::Revision(_) => {
                        audit::compare("keys from an archive", &found.contents.entries, &truth.contents.entries)?
                    }
                }
                state.prepare_restore(RestoredLeases::Keep).audit(false)?;
                if plan.segments.len() > 1 {
                    self.marks.insert(Mark::ArchiveReplayed);
                }
            }
        }
        Ok(())
    }

    /// Removes one object, and checks that no restore yields a wrong state. If the object is a segment, also checks
    /// that a damaged copy of it is refused.
    fn check_lost_object(&mut self) -> AuditResult {
        let object = *self.random.pick(&self.objects.keys().copied().collect::<Vec<_>>());
        let mut content = self.objects.remove(&object).expect("the object was picked from this map").0.to_vec();
        let offset = self.random.below(content.len() as u64) as usize;
        content[offset] ^= 1;
        if let Object::Segment(segment) = object {
            audit::require(Replay::verify(CLUSTER, segment, &content).is_err(), "a damaged segment is accepted")?;
        }
        self.check_moments(false)
    }

    fn check_repair(&mut self) -> AuditResult {
        let (lost_at, mut steps) = (Some(self.store()?.calendar().now()), 0..CALM_STEPS_MAX);
        while self.catalog().end().map(|end| end.time) <= lost_at {
            audit::require(steps.next().is_some(), "a follower does not notice that its archive has lost an object")?;
            self.step(false)?;
        }
        Ok(())
    }
}
