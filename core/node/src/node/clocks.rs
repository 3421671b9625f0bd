//! The cluster's time of day: the median of the voters' clocks, so that a minority of wrong clocks has no effect.
//!
//! Each clock is stored as its *offset* from this member's monotonic clock. The offset is constant until somebody sets
//! the clock. So two members compare their clocks only when they connect, when one of the clocks is adjusted, and
//! rarely otherwise. Every member compares its clock with its peers, because a new leader needs the median for its
//! first batch. Nothing waits for a comparison, and no timer wakes a member for one.
//!
//! A comparison takes three messages, so that each of the two members measures a round trip. A reading with a short
//! round trip is accurate. A reading with a long one only gives bounds for the offset. The estimate is then moved into
//! those bounds, unless it comes from a newer reading. A lost message is repeated. Nothing is durable, and no view or
//! vote depends on a reading.

use crate::{
    ids::{NodeId, NodeSet},
    interface::Output,
    message::{ClockReading, PeerMessage},
    time::{
        Nanos, Time,
        unix_time::{ClusterTime, UnixTime},
    },
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The largest error of a reading that counts as accurate. The error of a reading is half of its round trip.
const ACCURACY: Nanos = Nanos::millis(250);
/// A member compares its clock again once the clock's offset has changed by this much.
const OFFSET_CHANGE_MIN: Nanos = Nanos::millis(100);
/// A reading with a longer round trip is ignored, because it may not show the present state of the clock.
const ROUND_TRIP_MAX: Nanos = Nanos::secs(5);
const RETRY_INTERVAL: Nanos = Nanos::secs(1);
/// A longer time between two readings of this member's clock may be a jump of the monotonic clock, which invalidates
/// the offsets of all peers. This member's own offset does not reveal that jump if the time of day has jumped too.
const READING_GAP_MAX: Nanos = Nanos::secs(2);

/// The estimate of one member's time-of-day clock. All values are in nanoseconds of this member's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    offset: i128,
    /// When the clock last stepped, or its member started.
    steady_since: i128,
    /// When this member requested the reading.
    requested_at: i128,
}

fn differ_by_more_than(left: i128, right: i128, tolerance: Nanos) -> bool {
    left.abs_diff(right) > tolerance.0.into()
}

#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    /// The latest reading of this member's clock; zero if the driver gives none.
    pub unix_ns: u64,
    own: Clock,
    /// This member's offset at the time when it last restarted all comparisons.
    last_announced_offset: i128,
    /// A reading is kept after its link goes down, so that a member that is down can still break a tie.
    peers: BTreeMap<NodeId, Clock>,
    next_comparison: BTreeMap<NodeId, Time>,
}

impl Clocks {
    pub fn set(&mut self, now: Time, unix_ns: u64) {
        let offset = i128::from(unix_ns) - i128::from(now.0);
        if differ_by_more_than(offset, self.own.offset, UnixTime::TOLERANCE) {
            self.own.steady_since = now.0.into();
        }
        if differ_by_more_than(offset, self.last_announced_offset, OFFSET_CHANGE_MIN)
            || differ_by_more_than(unix_ns.into(), self.unix_ns.into(), READING_GAP_MAX)
        {
            self.last_announced_offset = offset;
            self.next_comparison.clear();
        }
        self.unix_ns = unix_ns;
        self.own.offset = offset;
    }

    /// Begins the comparisons that are due.
    pub fn compare(&mut self, now: Time, peers: NodeSet, out: &mut Vec<Output>) {
        for peer in peers.iter() {
            if self.next_comparison.get(&peer).is_none_or(|due| *due <= now) {
                self.send(now, peer, None, out);
                self.next_comparison.insert(peer, now + RETRY_INTERVAL);
            }
        }
    }

    /// Handles a reading from a peer, and responds if the peer requests that. After an accurate reading, the next
    /// comparison follows after `interval`.
    pub fn receive(&mut self, now: Time, from: NodeId, reading: &ClockReading, interval: Nanos, out: &mut Vec<Output>) {
        let mut pause = RETRY_INTERVAL;
        if let Some(sent) = reading.echo.filter(|sent| *sent <= now && now.since(*sent) <= ROUND_TRIP_MAX) {
            let unix_ns = i128::from(reading.unix_ns);
            let requested_at = i128::from(sent.0);
            let responded_at = i128::from(now.0);
            let read_at = responded_at - (responded_at - requested_at) / 2;
            let clock =
                |offset| Clock { offset, steady_since: read_at - i128::from(reading.steady_for.0), requested_at };
            let known = self.peers.get(&from).unwrap_or(&self.own);
            if now.since(sent) <= ACCURACY.times(2) {
                self.peers.insert(from, clock(unix_ns - read_at));
                pause = interval;
            } else if known.requested_at <= requested_at {
                self.peers.insert(from, clock(known.offset.clamp(unix_ns - responded_at, unix_ns - requested_at)));
            }
        }
        self.next_comparison.insert(from, now + pause);
        if reading.sent.is_some() {
            self.send(now, from, Some(reading), out);
        }
    }

    fn send(&self, now: Time, to: NodeId, request: Option<&ClockReading>, out: &mut Vec<Output>) {
        let reading = ClockReading {
            unix_ns: (i128::from(now.0) + self.own.offset) as u64,
            steady_for: now.since(Time(self.own.steady_since as u64)),
            sent: request.is_none_or(|request| request.echo.is_none()).then_some(now),
            echo: request.and_then(|request| request.sent),
        };
        out.push(Output::Send { to: NodeSet::only(to), message: PeerMessage::Clock(reading.into()) });
    }

    /// The median of the voters' clocks. If two clocks are in the middle, the one that has run longer without a step
    /// counts.
    pub fn median(&self, me: NodeId, voters: NodeSet) -> ClusterTime {
        let clocks = || voters.iter().filter_map(|id| if id == me { Some(&self.own) } else { self.peers.get(&id) });
        let differs_from_own = |clock: &Clock| differ_by_more_than(clock.offset, self.own.offset, ACCURACY);
        let mut offset = self.own.offset;
        let mut is_disputed = false;
        if clocks().any(differs_from_own) {
            let mut clocks: Vec<_> = clocks().collect();
            clocks.sort_by_key(|clock| clock.offset);
            let low = clocks[(clocks.len() - 1) / 2];
            let high = clocks[clocks.len() / 2];
            let median = if low.steady_since <= high.steady_since { low } else { high };
            is_disputed = differ_by_more_than(low.offset, high.offset, UnixTime::TOLERANCE);
            offset = if differs_from_own(median) { median.offset } else { offset };
        }
        let unix_ns = (i128::from(self.unix_ns) + offset - self.own.offset).clamp(0, u64::MAX.into());
        ClusterTime { time: UnixTime::from_nanos(unix_ns as u64), offset, is_disputed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_both_own_clocks_is_outvoted_after_one_round_trip() {
        let mut clocks = Clocks::default();
        let voters = (0..3).map(NodeId).collect::<NodeSet>();
        let unix_ns = Nanos::secs(1_800_000_000).0;
        for jump in [Nanos::ZERO, Nanos::secs(21)] {
            let now = Time::ZERO + jump;
            let mut out = Vec::new();
            clocks.set(now, unix_ns + jump.0);
            clocks.compare(now, voters.without(NodeId(0)), &mut out);
            let reading = ClockReading { unix_ns, steady_for: Nanos::ZERO, sent: None, echo: Some(now) };
            for output in out {
                let Output::Send { to, .. } = output else { continue };
                to.iter().for_each(|peer| clocks.receive(now, peer, &reading, Nanos::secs(30), &mut Vec::new()));
            }
            assert_eq!(clocks.median(NodeId(0), voters).time, UnixTime::from_nanos(unix_ns));
        }
    }

    #[test]
    fn distant_members_outvote_a_wrong_clock_and_leave_a_right_one() {
        let now = Time::ZERO + Nanos::secs(2);
        let unix_ns = Nanos::secs(1_800_000_000).0;
        for (error, remaining_error) in [(0, 0), (Nanos::secs(3600).0, Nanos::secs(1).0)] {
            let mut clocks = Clocks::default();
            clocks.set(now, unix_ns + error);
            let peer_unix_ns = unix_ns - Nanos::secs(1).0;
            let reading =
                ClockReading { unix_ns: peer_unix_ns, steady_for: Nanos::ZERO, sent: None, echo: Some(Time::ZERO) };
            (1..3).for_each(|peer| clocks.receive(now, NodeId(peer), &reading, Nanos::secs(30), &mut Vec::new()));
            let median = clocks.median(NodeId(0), (0..3).map(NodeId).collect());
            assert_eq!(median.time, UnixTime::from_nanos(unix_ns + remaining_error));
        }
    }

    #[test]
    fn a_very_late_reading_is_ignored() {
        for (delay, readings) in [(ROUND_TRIP_MAX, 1), (ROUND_TRIP_MAX + Nanos(1), 0)] {
            let reading = ClockReading { unix_ns: 1, steady_for: Nanos::ZERO, sent: None, echo: Some(Time::ZERO) };
            let mut clocks = Clocks::default();
            clocks.receive(Time::ZERO + delay, NodeId(1), &reading, Nanos::secs(30), &mut Vec::new());
            assert_eq!(clocks.peers.len(), readings);
        }
    }

    #[test]
    fn a_comparison_is_due_after_its_interval_or_after_a_step_of_the_clock() {
        let is_due = |(elapsed, step): (Nanos, Nanos)| {
            let mut clocks = Clocks::default();
            let mut out = Vec::new();
            let reading = ClockReading { unix_ns: 0, steady_for: Nanos::ZERO, sent: None, echo: Some(Time::ZERO) };
            clocks.receive(Time::ZERO, NodeId(1), &reading, Nanos::secs(1), &mut out);
            clocks.set(Time::ZERO + elapsed, elapsed.0 + step.0);
            clocks.compare(Time::ZERO + elapsed, NodeSet::only(NodeId(1)), &mut out);
            !out.is_empty()
        };
        let cases = [(999, 0), (1000, 0), (0, 99), (0, 101)]
            .map(|(elapsed, step)| (Nanos::millis(elapsed), Nanos::millis(step)));
        assert_eq!(cases.map(is_due), [false, true, false, true]);
    }

    #[test]
    fn a_clock_has_stepped_if_it_moves_by_more_than_the_tolerance() {
        let now = Time::ZERO + Nanos::secs(5);
        for (step, steady_since) in [(UnixTime::TOLERANCE.0, 0), (UnixTime::TOLERANCE.0 + 1, now.0)] {
            let mut clocks = Clocks::default();
            clocks.set(now, now.0 + step);
            assert_eq!(clocks.own.steady_since, i128::from(steady_since));
        }
    }
}
