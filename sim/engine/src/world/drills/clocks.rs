//! Sets the clocks of some members or of all to a wrong time of day, and corrects them later. Meanwhile a client
//! writes, and members restart. The drill then asks for the state at each true time.
//!
//! - An answer is never wrong.
//! - There is an answer if the wrong clocks were a minority, or if no member has restarted. The last backup then has
//!   its true age, too.
//! - After the correction, changes show the true time.
//! - If all clocks were wrong from the start, there are answers again for the times from an hour after the correction.

use super::{Drill, configuration_of, draw_options, encode};
use crate::subject::{AnyService, Random};
use iosdb_core::{
    Input, NodeId, QuorumSpec, Revision, Span, UnixTime,
    audit::{self, AuditResult, Inconsistency},
    message::Role,
    service::{Costs, Service},
};
use iosdb_store::{ExecutionError, Operation, OperationReply, Reply, archive::BackupRequest};

const START: Span = Span::secs(1_900_000_000);
const STEP: Span = Span::millis(100);
/// The time between a write and the moments that are asked for. It exceeds the error that the documentation allows.
const MARGIN_STEPS: usize = 12;
const ERRORS_IN_SECONDS: [i64; 6] = [45, -45, 30 * 86_400, -30 * 86_400, -1_800_000_000, 4_000_000_000];

struct Run {
    drill: Drill,
    /// The error of each member's clock, in seconds.
    errors: Vec<i64>,
    /// True times, and the revision at each.
    truth: Vec<(UnixTime, Revision)>,
}

pub(super) fn run(random: &mut Random) -> AuditResult {
    let members = *random.pick(&[1, 2, 3, 3, 5]);
    let drill = Drill::new(configuration_of(members, QuorumSpec::Majority), draw_options(random));
    let mut run = Run { drill, errors: vec![0; members.into()], truth: Vec::new() };
    if random.below(4) == 0 {
        return run.correct_for_good(*random.pick(&[45, -45]));
    }
    run.drill.cluster.ids().iter().try_for_each(|id| run.start(id))?;
    run.write()?;

    let (wrong, restarts) = (1 + random.below(members.into()) as u8, random.below(2) == 0);
    let must_answer = 2 * wrong < members || !restarts;
    let (leader, mut backup_time) = (run.drill.leader()?.id(), UnixTime::UNKNOWN);
    for error in [*random.pick(&ERRORS_IN_SECONDS), 0] {
        (0..wrong).for_each(|number| run.errors[usize::from((leader.0 + number) % members)] = error);
        if restarts && random.below(2) == 0 {
            run.drill.cluster.stop(leader);
            run.start(leader)?;
        }
        (0..2).try_for_each(|_| run.write())?;
        if error != 0 {
            backup_time = run.true_time();
            run.drill
                .write(&[Operation::Backup(BackupRequest::Report { time: UnixTime(u64::MAX), warn_after: STEP })])?;
        }
        if must_answer || error == 0 {
            run.check_answers(2 * wrong < members || must_answer && error == 0)?;
        }
    }

    let now = run.true_time();
    run.drill.write(&[Operation::put(b"key", b"")])?;
    let store = run.drill.leader()?.service().store().expect("the members of this drill run the store");
    let is_near = |time: Option<UnixTime>, truth: UnixTime| time.is_some_and(|time| time.0.abs_diff(truth.0) <= 1000);
    audit::require(is_near(store.key_stamp(b"key").map(|it| it.time), now), "the time of day stays wrong")?;
    let has_true_age = is_near(store.usage().backup.map(|it| it.time), backup_time);
    audit::require(has_true_age || !must_answer, "a wrong clock changes the age of a backup")?;
    run.drill.audit()
}

impl Run {
    /// The hour passes while all members are down, which costs no steps.
    fn correct_for_good(&mut self, error: i64) -> AuditResult {
        let ids = self.drill.cluster.ids();
        self.errors.fill(error);
        ids.iter().try_for_each(|id| self.start(id))?;
        self.write()?;
        self.errors.fill(0);
        (0..2).try_for_each(|_| self.write())?;
        ids.iter().for_each(|id| self.drill.cluster.stop(id));
        self.drill.cluster.run_for(Span::secs(3600));
        ids.iter().try_for_each(|id| self.start(id))?;
        self.write()?;
        self.check_answers(false)?;
        self.truth.clear();
        (0..2).try_for_each(|_| self.write())?;
        self.check_answers(true)
    }

    fn true_time(&self) -> UnixTime {
        UnixTime::from_nanos(START.0 + self.drill.cluster.now.0)
    }

    fn clock(&self, id: NodeId) -> u64 {
        (START.0 + self.drill.cluster.now.0).saturating_add_signed(self.errors[usize::from(id.0)] * 1_000_000_000)
    }

    fn start(&mut self, id: NodeId) -> AuditResult {
        self.drill.unix_ns = self.clock(id);
        self.drill.start(id, AnyService::default())
    }

    fn wait(&mut self) {
        for _ in 0..MARGIN_STEPS {
            self.drill.cluster.run_for(STEP);
            for id in self.drill.cluster.ids().iter() {
                self.drill.cluster.step(id, Input::TimeOfDay { unix_ns: self.clock(id) });
            }
        }
    }

    fn write(&mut self) -> AuditResult {
        let has_leader = |_| {
            self.wait();
            self.drill.cluster.nodes().any(|node| node.status().role == Role::Leader)
        };
        audit::require((0..super::ELECTION_TIMEOUTS_MAX).any(has_leader), "no member leads")?;
        let (revision, _) = self.drill.write(&[Operation::put(b"key", b"")])?;
        self.wait();
        self.truth.push((self.true_time(), revision));
        Ok(())
    }

    fn check_answers(&mut self, must_answer: bool) -> AuditResult {
        for &(time, revision) in &self.truth {
            let mut reply = Vec::new();
            self.drill.leader()?.service().query(&encode(&[Operation::RevisionAt { time }]), &mut reply);
            match Reply::decode(&reply) {
                Ok(Reply::Outcomes(it)) if it[..] == [OperationReply::Number(revision.0.cast_signed())] => {}
                Ok(Reply::Refused(ExecutionError::DoubtfulTime(_))) if !must_answer => {}
                reply => return Err(Inconsistency(format!("the revision at {time} was {revision}, not {reply:?}"))),
            }
        }
        Ok(())
    }
}
