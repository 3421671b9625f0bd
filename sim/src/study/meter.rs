//! Counters of a measured run, and the figures computed from them.

use iosdb_core::{Span, Time};
use iosdb_sim::internals::scenario::MessageKind;
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Meter {
    /// The start of the measurement; nothing is counted before it.
    started_at: Option<Time>,
    /// Bytes sent and received by each member, including traffic with clients.
    sent: Vec<u64>,
    received: Vec<u64>,
    /// The number and total size of messages between members, by kind.
    kinds: BTreeMap<MessageKind, (u64, u64)>,
    disk_operations: u64,
    latencies: Vec<Span>,
    last_answer_at: Time,
    longest_gap: Span,
    failed: u64,
}

/// The figures of a run. All of them cover the measured time only.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Figures {
    /// The number of requests answered. The study counts each answered request as one commit.
    pub commits: u64,
    pub duration: Span,
    /// Median, 90th and 99th percentile of the time from the start of a request to its answer.
    pub latency: [Span; 3],
    /// The number of messages between members.
    pub messages: u64,
    /// The number and total size of messages between members, by kind.
    pub kinds: BTreeMap<MessageKind, (u64, u64)>,
    /// Bytes sent and received by the member with the most traffic.
    pub busiest_member_bytes: u64,
    /// Bytes sent by the leader.
    pub leader_sent_bytes: u64,
    /// The number of disk operations of all members.
    pub disk_operations: u64,
    /// The longest time without an answered request.
    pub longest_gap: Span,
    /// The number of requests that ended as not done or unknown.
    pub failed: u64,
    /// The number of times that a member became leader.
    pub elections: u64,
    /// A hash over the whole run; equal runs have equal digests.
    pub digest: u64,
}

impl Figures {
    /// Requests per second.
    pub fn throughput(&self) -> f64 {
        self.commits as f64 * 1e9 / self.duration.0 as f64
    }

    /// A count divided by the number of answered requests.
    pub fn per_commit(&self, count: u64) -> f64 {
        count as f64 / self.commits.max(1) as f64
    }
}

impl Meter {
    pub fn new(members: usize) -> Self {
        Self {
            started_at: None,
            sent: vec![0; members],
            received: vec![0; members],
            kinds: BTreeMap::new(),
            disk_operations: 0,
            latencies: Vec::new(),
            last_answer_at: Time::ZERO,
            longest_gap: Span::ZERO,
            failed: 0,
        }
    }

    /// The number of requests answered so far.
    pub fn answered(&self) -> u64 {
        self.latencies.len() as u64
    }

    /// Starts the measurement.
    pub fn begin(&mut self, now: Time) {
        self.started_at = Some(now);
        self.last_answer_at = now;
    }

    /// Counts bytes that a member sends. Does nothing if the sender is a client.
    pub fn count_sent(&mut self, from: usize, bytes: u64) {
        if let Some(sent) = self.sent.get_mut(from).filter(|_| self.started_at.is_some()) {
            *sent += bytes;
        }
    }

    /// Counts bytes that a member receives. Does nothing if the receiver is a client.
    pub fn count_received(&mut self, to: usize, bytes: u64) {
        if let Some(received) = self.received.get_mut(to).filter(|_| self.started_at.is_some()) {
            *received += bytes;
        }
    }

    pub fn count_message(&mut self, kind: MessageKind, bytes: u64) {
        if self.started_at.is_some() {
            let (messages, total_bytes) = self.kinds.entry(kind).or_default();
            *messages += 1;
            *total_bytes += bytes;
        }
    }

    /// Counts a disk operation of any kind.
    pub fn count_disk_operation(&mut self) {
        self.disk_operations += u64::from(self.started_at.is_some());
    }

    /// Records the answer to a request that started at `began`.
    pub fn count_answer(&mut self, began: Time, now: Time) {
        if self.started_at.is_some() {
            self.latencies.push(now.since(began));
            self.longest_gap = self.longest_gap.max(now.since(self.last_answer_at));
            self.last_answer_at = now;
        }
    }

    /// Counts a request that ended as not done or unknown.
    pub fn count_failure(&mut self) {
        self.failed += u64::from(self.started_at.is_some());
    }

    /// Computes the figures. `leader` is the leader at the start of the measurement.
    pub fn finish(mut self, now: Time, leader: usize, elections: u64, digest: u64) -> Figures {
        self.latencies.sort_unstable();
        let traffic = |member: usize| self.sent[member] + self.received[member];
        Figures {
            commits: self.latencies.len() as u64,
            duration: now.since(self.started_at.expect("a run ends after measuring began")),
            latency: [50, 90, 99].map(|percent| percentile(&self.latencies, percent)),
            messages: self.kinds.values().map(|(messages, _)| messages).sum(),
            busiest_member_bytes: (0..self.sent.len()).map(traffic).max().unwrap_or(0),
            leader_sent_bytes: self.sent[leader],
            kinds: self.kinds,
            disk_operations: self.disk_operations,
            longest_gap: self.longest_gap.max(now.since(self.last_answer_at)),
            failed: self.failed,
            elections,
            digest,
        }
    }
}

/// The nearest-rank percentile of sorted values; zero if there are no values.
fn percentile(sorted: &[Span], percent: usize) -> Span {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(Span::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_observed_values() {
        let hundred: Vec<Span> = (1..=100).map(Span).collect();
        assert_eq!([50, 90, 99].map(|percent| percentile(&hundred, percent).0), [50, 90, 99]);
        assert_eq!(percentile(&hundred[..1], 99), Span(1));
        assert_eq!(percentile(&hundred[..10], 99), Span(10));
        assert_eq!(percentile(&[], 50), Span::ZERO);
    }

    #[test]
    fn warm_up_is_not_counted_and_the_longest_gap_may_follow_the_last_answer() {
        let mut meter = Meter::new(2);
        meter.count_sent(0, 99);
        meter.count_answer(Time(0), Time(5));
        meter.begin(Time(100));
        for at in [110, 115] {
            meter.count_answer(Time(105), Time(at));
        }
        for (from, bytes) in [(0, 7), (1, 5), (2, 1000)] {
            meter.count_sent(from, bytes);
        }
        meter.count_received(1, 4);
        let figures = meter.finish(Time(200), 0, 0, 1);
        assert_eq!((figures.commits, figures.longest_gap, figures.duration), (2, Span(85), Span(100)));
        assert_eq!((figures.busiest_member_bytes, figures.leader_sent_bytes), (9, 7));
        assert_eq!(figures.latency, [Span(5), Span(10), Span(10)]);
    }
}
