//! Measures lag in time. The *lag* of an index is how long this member has known that a later index is committed. The
//! lag of this member is that of its applied index, and the lag of a peer is that of the peer's commit index.

use super::thresholds::{CUT_OFF_TIMEOUTS, LATE_TIMEOUTS, VERY_LATE_ELECTION_TIMEOUTS};
use crate::{
    ids::Index,
    time::{Nanos, Time},
};
use alloc::collections::VecDeque;

/// The commit index is sampled at most this often per timeout.
const SAMPLES_PER_TIMEOUT: u64 = 4;
/// The samples cover a longer time than any threshold, so it does no harm that a longer lag is underestimated.
const SAMPLES_MAX: usize = 48;

/// How well a member keeps up with its leader, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Standing {
    Current,
    /// A read would time out.
    Late,
    /// The client of a write would probably time out as well.
    VeryLate,
    /// It has started, was cut off or needs a snapshot, and has not been current since.
    CatchingUp,
    /// The leader and the member do not hear from each other.
    Silent,
}

/// The timeouts in which a lag is graded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) current: Nanos,
    pub(crate) election: Nanos,
}

impl Standing {
    pub(super) fn of_lag(lag: Nanos, timeouts: Timeouts) -> Self {
        let late = timeouts.current.times(LATE_TIMEOUTS);
        if lag <= late {
            Standing::Current
        } else if lag <= late + timeouts.election.times(VERY_LATE_ELECTION_TIMEOUTS) {
            Standing::Late
        } else {
            Standing::VeryLate
        }
    }
}

/// When this member learned that each index is committed.
#[derive(Clone, Debug)]
pub(crate) struct CommitTimes {
    /// The commit index that the member found on its disk. Those entries may have any age.
    recovered: Index,
    /// In ascending order of both the index and the time.
    samples: VecDeque<(Index, Time)>,
}

impl CommitTimes {
    pub(crate) fn new(recovered: Index) -> Self {
        Self { recovered, samples: VecDeque::new() }
    }

    #[inline]
    pub(super) fn record(&mut self, commit_index: Index, now: Time, timeout: Nanos) {
        let is_due = match self.samples.back() {
            Some(&(index, time)) => commit_index > index && now.since(time).times(SAMPLES_PER_TIMEOUT) >= timeout,
            None => commit_index > self.recovered,
        };
        if is_due {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((commit_index, now));
        }
    }

    /// The lag that a member at `index` had at `time`.
    #[inline]
    pub(super) fn lag(&self, index: Index, time: Time) -> Nanos {
        if index < self.recovered {
            return Nanos::FOREVER;
        }
        let later = self.samples.iter().rev().take_while(|(sampled, _)| *sampled > index);
        later.last().map_or(Nanos::ZERO, |(_, learned_at)| time.since(*learned_at))
    }

    /// The highest index that is known to have been committed for at least `age`.
    pub(crate) fn committed_for(&self, age: Nanos, now: Time) -> Option<Index> {
        self.samples.iter().rfind(|(_, learned_at)| now.since(*learned_at) >= age).map(|(index, _)| *index)
    }
}

/// What a member knows about itself after an input.
#[derive(Clone, Copy, Debug)]
pub(super) enum Position {
    Leaderless,
    Leader,
    Follower {
        /// How far the log is known to be chosen. The commit index alone is not enough, because the first message from
        /// a leader may lack it: `Chosen` has none, and a new leader advertises none until it has recovered.
        highest_chosen: Index,
        needs_snapshot: bool,
    },
}

/// The standing of this member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnStanding {
    standing: Standing,
    /// Since when the standing has been [`Standing::Silent`].
    silent_since: Time,
    /// Set while the member may have missed a long part of the log. It does not know when those entries were
    /// committed, so it is not current before it has applied this index.
    catch_up_index: Option<Index>,
    late_since: Option<Time>,
    has_been_current: bool,
}

impl OwnStanding {
    pub(crate) fn starting(now: Time) -> Self {
        Self {
            standing: Standing::Silent,
            silent_since: now,
            catch_up_index: Some(Index::ZERO),
            late_since: None,
            has_been_current: false,
        }
    }

    pub(crate) fn get(&self) -> Standing {
        self.standing
    }

    /// For how long the member has been late without a break.
    pub(crate) fn late_for(&self, now: Time) -> Nanos {
        self.late_since.map_or(Nanos::ZERO, |since| now.since(since))
    }

    /// Whether the member has been current at any time since it started, with at least one entry applied.
    pub(crate) fn has_been_current(&self) -> bool {
        self.has_been_current
    }

    /// Called for each heartbeat of the leader. An earlier report may have been false, and would then keep the member
    /// catching up for ever.
    pub(crate) fn limit_catch_up(&mut self, leader_commit_index: Index) {
        self.catch_up_index = self.catch_up_index.map(|index| index.min(leader_commit_index));
    }

    #[inline]
    pub(super) fn update(&mut self, now: Time, position: Position, applied: Index, lag: Nanos, timeouts: Timeouts) {
        let by_lag = Standing::of_lag(lag, timeouts);
        self.late_since = (by_lag != Standing::Current).then(|| self.late_since.unwrap_or(now));
        let was_silent = self.standing == Standing::Silent;
        self.standing = match position {
            Position::Leaderless => {
                if !was_silent {
                    self.silent_since = now;
                }
                Standing::Silent
            }
            Position::Leader => {
                self.catch_up_index = None;
                Standing::Current
            }
            Position::Follower { highest_chosen, needs_snapshot } => {
                let was_cut_off = || now.since(self.silent_since) > timeouts.current.times(CUT_OFF_TIMEOUTS);
                if was_silent && (self.catch_up_index.is_some() || was_cut_off()) {
                    self.catch_up_index = Some(highest_chosen);
                } else if needs_snapshot {
                    self.catch_up_index.get_or_insert(highest_chosen);
                }
                self.catch_up_index.take_if(|index| applied >= *index && by_lag == Standing::Current);
                if self.catch_up_index.is_some() { Standing::CatchingUp } else { by_lag }
            }
        };
        self.has_been_current |= self.standing == Standing::Current && applied > Index::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::{Position::Leaderless, Standing::*, *};

    const TIMEOUTS: Timeouts = Timeouts { current: Nanos(100), election: Nanos(100) };
    const FOLLOWER: Position = Position::Follower { highest_chosen: Index(10), needs_snapshot: false };

    /// Runs a member that starts at time 0. Each step has a time, a position, the applied index, its lag, and the
    /// expected standing.
    fn check(steps: &[(u64, Position, u64, u64, Standing)]) -> OwnStanding {
        let mut own = OwnStanding::starting(Time(0));
        for &(time, position, applied, lag, expected) in steps {
            own.update(Time(time), position, Index(applied), Nanos(lag), TIMEOUTS);
            assert_eq!(own.get(), expected, "at time {time}");
        }
        own
    }

    #[test]
    fn lag_is_the_time_since_a_later_index_was_known_to_be_committed() {
        let mut times = CommitTimes::new(Index(1000));
        (1001..=2000).for_each(|now| times.record(Index(now), Time(now), TIMEOUTS.current));
        let lag = |index| times.lag(Index(index), Time(2000));
        assert_eq!([2000, 1900, 1500, 999].map(lag), [Nanos(0), Nanos(99), Nanos(499), Nanos::FOREVER]);
        assert_eq!(times.committed_for(Nanos(100), Time(2000)), Some(Index(1876)));
    }

    #[test]
    fn a_lag_beyond_the_samples_is_still_very_late() {
        let mut times = CommitTimes::new(Index::ZERO);
        (1..=9000).for_each(|now| times.record(Index(now), Time(now), TIMEOUTS.current));
        assert_eq!(times.samples.len(), SAMPLES_MAX);
        assert_eq!(Standing::of_lag(times.lag(Index(1), Time(9000)), TIMEOUTS), VeryLate);
    }

    #[test]
    fn a_lengthened_timeout_counts_only_once_before_a_member_is_very_late() {
        let timeouts = Timeouts { current: Nanos(50), election: Nanos(10) };
        assert_eq!([50, 51, 80, 81].map(|lag| Standing::of_lag(Nanos(lag), timeouts)), [Current, Late, Late, VeryLate]);
    }

    #[test]
    fn a_restarted_member_catches_up_until_it_has_what_was_chosen_and_is_not_late() {
        let steps =
            [(1, Leaderless, 0, 0, Silent), (2, FOLLOWER, 9, 0, CatchingUp), (3, FOLLOWER, 10, 101, CatchingUp)];
        let own = check(&steps);
        assert_eq!((own.has_been_current(), own.late_for(Time(10))), (false, Nanos(7)));
        assert!(check(&[(2, FOLLOWER, 9, 0, CatchingUp), (3, FOLLOWER, 10, 100, Current)]).has_been_current());
    }

    #[test]
    fn a_member_is_current_after_a_short_election_but_not_after_a_partition() {
        let later = Position::Follower { highest_chosen: Index(20), needs_snapshot: false };
        for (time, position, expected) in
            [(105, later, Current), (106, later, CatchingUp), (106, Position::Leader, Current)]
        {
            check(&[(1, FOLLOWER, 10, 0, Current), (5, Leaderless, 10, 0, Silent), (time, position, 10, 0, expected)]);
        }
    }

    #[test]
    fn a_member_that_falls_behind_is_late_until_it_needs_a_snapshot() {
        let needs_snapshot = Position::Follower { highest_chosen: Index(20), needs_snapshot: true };
        check(&[
            (1, FOLLOWER, 10, 0, Current),
            (200, FOLLOWER, 10, 150, Late),
            (300, needs_snapshot, 10, 250, CatchingUp),
            (400, FOLLOWER, 20, 150, CatchingUp),
            (500, FOLLOWER, 30, 0, Current),
        ]);
    }
}
