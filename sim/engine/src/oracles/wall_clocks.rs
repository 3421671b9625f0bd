//! A part of the oracle `model`. The store model trusts the time of day in each batch, so this module checks that time:
//! - It is the true time while all clocks are correct, or once the leader has read correct clocks of a majority.
//! - If the time of day has jumped (a *step*) since the leader's previous batch, the batch reports that.

use super::{Event, Kind, Verdict};
use crate::oracle::Oracle;
use iosdb_core::{
    Digest, Index, Input, Nanos, NodeEvent, NodeId, NodeSet, Output, Time, Timestamp, UnixTime, View,
    message::PeerMessage,
};
use std::collections::BTreeMap;

/// The true time of day at the start of a run, in January 2027.
pub const START_UNIX_NS: Nanos = Nanos::secs(1_800_000_000);
/// The largest error of a clock that still counts as correct.
pub const JITTER: Nanos = Nanos::millis(40);
/// The longest round trip with which a reading of a peer's clock counts. A slower reading only bounds the clock's
/// error.
const FAST_ROUND_TRIP: Nanos = Nanos::millis(500);
/// A jump of at least this size must be reported. Jumps below [`UnixTime::TOLERANCE`] are not reported, and several of
/// them may lie between two batches, so this is much larger.
const ALWAYS_REPORTED_JUMP: Nanos = Nanos::secs(10);

#[derive(Debug, Default)]
pub struct ClockCheck {
    proposals: BTreeMap<Digest, Proposal>,
    /// How far each member's monotonic clock was ahead of the simulated time at its first step.
    first_offsets: BTreeMap<NodeId, i128>,
    /// The members whose monotonic clocks have ever drifted.
    drifted_clocks: NodeSet,
    /// The members in `drifted_clocks`, and the members whose time of day has ever been wrong.
    wrong_clocks: NodeSet,
    /// For each member, the peers whose clocks it has read within [`FAST_ROUND_TRIP`] since its start.
    peer_clocks_read: BTreeMap<NodeId, NodeSet>,
    applied: Index,
    /// The proposal and the time of day of the batch at `applied`, if that batch has a time.
    previous: Option<(Proposal, UnixTime)>,
}

/// The first proposal of a batch.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    view: View,
    local_time: Time,
    /// The true time, if the leader must know it.
    true_time: Option<UnixTime>,
}

impl ClockCheck {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::MemberStarting(id) => _ = self.peer_clocks_read.remove(&id),
            Kind::StepBegins { id, local_time, input: Input::Peer { from, message: PeerMessage::Clock(reading) } } => {
                let is_fast = |sent_at| sent_at <= local_time && local_time.since(sent_at) <= FAST_ROUND_TRIP;
                if reading.echo.is_some_and(is_fast) && event.cluster.node(id).is_some_and(|node| node.is_linked(*from))
                {
                    self.peer_clocks_read.entry(id).or_default().insert(*from);
                }
            }
            Kind::Stepped { id, local_time, unix_ns: Some(unix_ns), outputs } if event.scenario.cluster.wall_clocks => {
                let offset = i128::from(local_time.0) - i128::from(event.now.0);
                if self.first_offsets.entry(id).or_insert(offset).abs_diff(offset) > JITTER.0.into() {
                    self.drifted_clocks.insert(id);
                }
                if self.drifted_clocks.contains(id) || unix_ns.abs_diff(START_UNIX_NS.0 + event.now.0) > JITTER.0 {
                    self.wrong_clocks.insert(id);
                }
                if event.cluster.node(id).is_some_and(|node| node.service().store().is_some()) {
                    self.check_step(event, local_time, outputs)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_step(&mut self, event: &Event<'_>, local_time: Time, outputs: &[Output]) -> Verdict {
        let mut timestamp = None;
        for output in outputs {
            match *output {
                Output::Event(NodeEvent::Proposed { view, digest, .. }) => {
                    let true_time = self
                        .must_know_true_time(event, view)
                        .then(|| UnixTime::from_nanos(START_UNIX_NS.0 + event.now.0));
                    self.proposals.entry(digest).or_insert(Proposal { view, local_time, true_time });
                }
                Output::Event(NodeEvent::TimeOfDayBatch { ref batch }) => timestamp = batch.timestamp(),
                Output::Event(NodeEvent::Applied { index, digest, .. }) => {
                    let timestamp = timestamp.take();
                    if index > self.applied {
                        self.applied = index;
                        self.check_batch(event, digest, timestamp)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether the leader of `view` must know the true time of day.
    fn must_know_true_time(&self, event: &Event<'_>, view: View) -> bool {
        let correct = self
            .peer_clocks_read
            .get(&view.node)
            .copied()
            .unwrap_or_default()
            .with(view.node)
            .difference(self.wrong_clocks);
        let is_majority = |voters: NodeSet| 2 * voters.intersection(correct).len() > voters.len();
        self.wrong_clocks.is_empty()
            || !self.drifted_clocks.contains(view.node)
                && event.ghost.epochs().range_of(view.epoch()).is_ok_and(|epoch| is_majority(epoch.spec.voters()))
    }

    fn check_batch(&mut self, event: &Event<'_>, digest: Digest, timestamp: Option<Timestamp>) -> Verdict {
        let previous = self.previous.take();
        let has_time = event.ghost.epochs().has_timestamp(digest);
        let Some(&proposal) = self.proposals.get(&digest).filter(|_| has_time) else { return Ok(()) };
        let (time, has_clock_stepped) = timestamp
            .map_or((UnixTime::UNKNOWN, false), |timestamp| (timestamp.wall_clock_time, timestamp.has_clock_stepped));
        self.previous = time.is_known().then_some((proposal, time));
        let is_off = |expected: UnixTime, tolerance: Nanos| expected.since(time).max(time.since(expected)) > tolerance;
        let leader = proposal.view.node;
        let index = self.applied;
        if let Some(true_time) = proposal.true_time.filter(|true_time| is_off(*true_time, UnixTime::TOLERANCE)) {
            let text = format!("{leader} gives index {index} the time {time}, although most clocks show {true_time}");
            return event.violation(Oracle::Model, text);
        }
        if let Some((earlier, before)) = previous.filter(|(earlier, _)| earlier.view == proposal.view)
            && time.is_known()
            && !has_clock_stepped
            && is_off(before + proposal.local_time.since(earlier.local_time), ALWAYS_REPORTED_JUMP)
        {
            let text = format!("{leader} moves the time from {before} to {time} at index {index}, and reports no step");
            return event.violation(Oracle::Model, text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};

    #[test]
    fn a_batch_has_the_true_time_or_reports_a_step() {
        let fixture = Fixture::new("");
        let digest = Digest(1);
        let check = |true_time, has_clock_stepped| {
            let proposal = Proposal { view: View::default(), local_time: Time::ZERO, true_time };
            let proposals = [(digest, proposal)].into();
            let previous = Some((proposal, UnixTime(1)));
            let timestamp = Timestamp {
                wall_clock_time: UnixTime(45_000),
                has_clock_stepped,
                ..Timestamp::without_leader(Time::ZERO)
            };
            let mut check = ClockCheck { proposals, previous, ..ClockCheck::default() };
            violated_oracle_of(check.check_batch(&fixture.event(Kind::RunEnded), digest, Some(timestamp)))
        };
        assert_eq!([check(None, true), check(Some(UnixTime(45_500)), true)], [None; 2]);
        assert_eq!([check(None, false), check(Some(UnixTime(1)), true)], [Some(Oracle::Model); 2]);
    }
}
