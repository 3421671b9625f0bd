//! Tests queries for the revision at a past time, while clocks are wrong and after their correction. A query may be
//! rejected as doubtful, but never gets a wrong reply. The simulator checks the times in batches under all other
//! faults.

use crate::fixture::*;
use iosdb_core::{
    Input, Nanos, NodeId, Revision, UnixTime,
    message::ReportedRole,
    service::{Costs, Service},
};
use iosdb_store::{ExecutionError, Operation, OperationReply, Reply, archive::BackupRequest};

const START: Nanos = Nanos::secs(1_900_000_000);
const STEP: Nanos = Nanos::millis(100);
/// The number of `STEP`s between a write and the times that are queried. It exceeds the error that the documentation
/// allows.
const MARGIN_STEPS: usize = 12;
/// In seconds.
const MONTH: i64 = 30 * 86_400;

struct Clocks {
    cluster: Cluster,
    /// The error of each member's clock, in seconds.
    clock_errors: Vec<i64>,
    /// True times, and the revision at each.
    true_revision_times: Vec<(UnixTime, Revision)>,
}

impl Clocks {
    fn new(members: u8, error: i64) -> Self {
        let cluster = formatted(members, options());
        let mut clocks = Self { cluster, clock_errors: vec![error; members.into()], true_revision_times: Vec::new() };
        clocks.cluster.ids().iter().for_each(|id| clocks.restart(id));
        clocks.write();
        clocks
    }

    fn true_time(&self) -> UnixTime {
        UnixTime::from_nanos(START.0 + self.cluster.now.0)
    }

    fn set_wall_clock_time(&mut self, id: NodeId) {
        let error = self.clock_errors[usize::from(id.0)] * 1_000_000_000;
        let unix_ns = (START.0 + self.cluster.now.0).saturating_add_signed(error);
        self.cluster.step(id, Input::TimeOfDay { unix_ns });
    }

    fn restart(&mut self, id: NodeId) {
        self.cluster.stop(id);
        self.cluster.start(id).unwrap();
        self.set_wall_clock_time(id);
    }

    fn run_for_margin(&mut self) {
        for _ in 0..MARGIN_STEPS {
            self.cluster.run_for(STEP);
            self.cluster.ids().iter().for_each(|id| self.set_wall_clock_time(id));
        }
    }

    fn write(&mut self) {
        assert!((0..40).any(|_| {
            self.run_for_margin();
            self.cluster.nodes().any(|node| node.status().role == ReportedRole::Leader)
        }));
        let revision = write(&mut self.cluster, Operation::put(b"key", b""));
        self.run_for_margin();
        self.true_revision_times.push((self.true_time(), revision));
    }

    fn check_responses(&mut self, must_respond: bool) {
        for &(time, revision) in &self.true_revision_times {
            let mut reply = Vec::new();
            leader(&mut self.cluster).service().query(&payload(Operation::RevisionAt { time }), &mut reply);
            match Reply::decode(&reply) {
                Ok(Reply::Outcomes(outcomes)) if outcomes[..] == [OperationReply::Number(revision.0.cast_signed())] => {
                }
                Ok(Reply::Rejected(ExecutionError::DoubtfulTime(_))) if !must_respond => {}
                reply => panic!("the revision at {time} was {revision}, not {reply:?}"),
            }
        }
    }
}

/// Queries must succeed if the wrong clocks were a minority, or if no member has restarted meanwhile.
#[test]
fn a_clock_that_is_wrong_for_a_while_does_not_move_the_past() {
    for case @ (members, wrong, error, restarts) in [
        (3, 1, 45, false),
        (3, 1, -MONTH, true),
        (5, 2, 4_000_000_000, true),
        (1, 1, -45, false),
        (1, 1, 4_000_000_000, false),
        (2, 1, MONTH, false),
        (3, 3, -1_800_000_000, false),
        (3, 2, -45, true),
        (3, 3, MONTH, true),
    ] {
        println!("{case:?}");
        let clocks = &mut Clocks::new(members, 0);
        let is_minority = 2 * wrong < members;
        let must_respond = is_minority || !restarts;
        let mut backup_time = UnixTime::UNKNOWN;
        for error in [error, 0] {
            clocks.clock_errors[..usize::from(wrong)].fill(error);
            if restarts {
                clocks.restart(N0);
            }
            (0..2).for_each(|_| clocks.write());
            if error != 0 {
                backup_time = clocks.true_time();
                let report = BackupRequest::Report { time: UnixTime(u64::MAX), warn_after: STEP };
                write(&mut clocks.cluster, Operation::Backup(report));
            }
            if must_respond || error == 0 {
                clocks.check_responses(is_minority || must_respond && error == 0);
            }
        }
        let now = clocks.true_time();
        write(&mut clocks.cluster, Operation::put(b"key", b""));
        let store = leader(&mut clocks.cluster).service();
        assert!(store.key_timestamp(b"key").unwrap().time.0.abs_diff(now.0) <= 1000, "the time of day stays wrong");
        assert!(!must_respond || store.usage().backup.unwrap().time.0.abs_diff(backup_time.0) <= 1000);
        audit(&mut clocks.cluster);
    }
}

#[test]
fn clocks_that_were_wrong_from_the_start_are_trusted_an_hour_after_their_correction() {
    for (members, error) in [(1, 45), (3, -45)] {
        let clocks = &mut Clocks::new(members, error);
        clocks.clock_errors.fill(0);
        (0..2).for_each(|_| clocks.write());
        // The hour passes while all members are down, which costs no steps.
        clocks.cluster.ids().iter().for_each(|id| clocks.cluster.stop(id));
        clocks.cluster.run_for(Nanos::secs(3600));
        clocks.cluster.ids().iter().for_each(|id| clocks.restart(id));
        clocks.write();
        clocks.check_responses(false);
        clocks.true_revision_times.clear();
        (0..2).for_each(|_| clocks.write());
        clocks.check_responses(true);
    }
}
