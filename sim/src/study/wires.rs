//! The simulated network of a performance study. Every machine is connected to one switch by an uplink and a downlink.
//! All of a machine's traffic with peers and clients shares these two links.
//!
//! ```text
//!   sender ── queue, transmission, latency ──> switch ── queue, transmission, latency ──> receiver
//!             (the sender's uplink)                      (the receiver's downlink)
//! ```
//!
//! The switch stores and forwards: a frame counts as sent only when its last bit is on the link. A broadcast of n
//! frames therefore takes n times as long to leave its sender as a single frame, which is the effect that the study
//! measures. Frames from one sender stay in order because both links have the same bandwidth. All arithmetic uses whole
//! nanoseconds, rounded up.

use iosdb_core::{Span, Time};

/// The capacity of a sender's buffer, as the time needed to send its contents. Frames that do not fit are lost.
pub const BACKLOG_MAX: Span = Span::secs(60);

const SECOND: u64 = 1_000_000_000;

/// The uplink and downlink of one machine.
#[derive(Clone, Copy, Debug)]
struct Wire {
    /// The time at which everything queued on the uplink will have been sent.
    uplink_free_at: Time,
    /// The time at which everything queued for this machine at the switch will have been sent.
    downlink_free_at: Time,
    /// The factor by which this machine's bandwidth is reduced and its latency increased.
    slowdown: u64,
}

/// All uplinks and downlinks, and the pairs of endpoints that cannot communicate.
#[derive(Debug)]
pub struct Wires {
    bits_per_second: u64,
    hop_latency: Span,
    wires: Vec<Wire>,
    /// For each ordered pair of endpoints, at its `pair_index`: whether frames in that direction are lost.
    cut: Vec<bool>,
}

impl Wires {
    /// Creates the endpoints, one per machine, each with an uplink and a downlink of the given bandwidth and latency.
    pub fn new(endpoints: usize, bits_per_second: u64, hop_latency: Span) -> Self {
        assert!(bits_per_second > 0, "the caller checks that the bandwidth is not zero");
        let wire = Wire { uplink_free_at: Time::ZERO, downlink_free_at: Time::ZERO, slowdown: 1 };
        Self { bits_per_second, hop_latency, wires: vec![wire; endpoints], cut: vec![false; endpoints * endpoints] }
    }

    /// Sends a frame. Returns the time of its arrival at the switch, or `None` if the sender's buffer is full.
    pub fn send(&mut self, now: Time, from: usize, bytes: u64) -> Option<Time> {
        let (transmit_time, hop_latency) = self.costs(from, bytes);
        let wire = &mut self.wires[from];
        if wire.uplink_free_at.since(now) > BACKLOG_MAX {
            return None;
        }
        wire.uplink_free_at = wire.uplink_free_at.max(now) + transmit_time;
        Some(wire.uplink_free_at + hop_latency)
    }

    /// Forwards a frame from the switch. Returns the time of its arrival at the receiver, or `None` if frames from
    /// `from` to `to` are lost.
    pub fn forward(&mut self, now: Time, from: usize, to: usize, bytes: u64) -> Option<Time> {
        if self.is_cut(from, to) {
            return None;
        }
        let (transmit_time, hop_latency) = self.costs(to, bytes);
        let wire = &mut self.wires[to];
        wire.downlink_free_at = wire.downlink_free_at.max(now) + transmit_time;
        Some(wire.downlink_free_at + hop_latency)
    }

    /// Cuts one direction: from now on, all frames from `from` to `to` are lost.
    pub fn cut(&mut self, from: usize, to: usize) {
        let pair = self.pair_index(from, to);
        self.cut[pair] = true;
    }

    /// Whether frames in this direction are lost.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[self.pair_index(from, to)]
    }

    /// Divides the bandwidth of an endpoint by `factor`, and multiplies its latency by the same factor.
    pub fn slow_down(&mut self, endpoint: usize, factor: u64) {
        self.wires[endpoint].slowdown = factor;
    }

    /// The transmission time of a frame on a link of this endpoint, and the link's propagation delay.
    fn costs(&self, endpoint: usize, bytes: u64) -> (Span, Span) {
        let slowdown = self.wires[endpoint].slowdown;
        let nanos = (bytes * 8 * SECOND).div_ceil(self.bits_per_second);
        (Span(nanos * slowdown), self.hop_latency.times(slowdown))
    }

    fn pair_index(&self, from: usize, to: usize) -> usize {
        from * self.wires.len() + to
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Links of 10 Mbit/s and 5 ms latency, on which transmitting 1250 bytes takes a millisecond.
    fn wires() -> Wires {
        Wires::new(4, 10_000_000, Span::millis(5))
    }

    fn ms(time: u64) -> Time {
        Time(time * 1_000_000)
    }

    #[test]
    fn frame_is_transmitted_and_delayed_on_both_links() {
        let mut wires = wires();
        let at_switch = wires.send(ms(0), 0, 1250).unwrap();
        assert_eq!(at_switch, ms(6));
        assert_eq!(wires.forward(at_switch, 0, 1, 1250), Some(ms(12)));
        assert_eq!(wires.send(ms(100), 0, 1), Some(Time(105_000_800)), "a byte takes 800 ns");
        assert_eq!(Wires::new(1, 3, Span::ZERO).send(ms(0), 0, 1), Some(Time(2_666_666_667)), "rounded up");
    }

    #[test]
    fn all_receivers_share_the_senders_uplink() {
        let mut wires = wires();
        let broadcast: Vec<_> = (1..4).map(|_| wires.send(ms(0), 0, 1250).unwrap()).collect();
        assert_eq!(broadcast, [ms(6), ms(7), ms(8)]);
        assert_eq!(wires.send(ms(1), 1, 1250), Some(ms(7)), "another sender has its own uplink");
        assert_eq!(wires.send(ms(50), 0, 1250), Some(ms(56)), "an idle link has no backlog");
    }

    #[test]
    fn all_senders_share_the_receivers_downlink() {
        let mut wires = wires();
        let arrivals: Vec<_> = (0..3).map(|from| wires.forward(ms(6), from, 3, 1250).unwrap()).collect();
        assert_eq!(arrivals, [ms(12), ms(13), ms(14)]);
        assert_eq!(wires.forward(ms(6), 3, 0, 1250), Some(ms(12)), "uplink and downlink are independent");
    }

    #[test]
    fn frames_of_one_pair_keep_their_order_whatever_their_sizes() {
        let mut wires = wires();
        let mut last = Time::ZERO;
        for bytes in [9000, 1, 500, 20, 1250] {
            let at_switch = wires.send(ms(0), 0, bytes).unwrap();
            let arrived = wires.forward(at_switch, 0, 1, bytes).unwrap();
            assert!(arrived > last);
            last = arrived;
        }
    }

    #[test]
    fn cut_is_one_way_and_slowdown_is_two_way() {
        let mut wires = wires();
        wires.cut(0, 1);
        assert_eq!(wires.forward(ms(6), 0, 1, 1250), None);
        assert_eq!(wires.forward(ms(6), 1, 0, 1250), Some(ms(12)));
        wires.slow_down(2, 10);
        assert_eq!(wires.send(ms(0), 2, 1250), Some(ms(60)));
        assert_eq!(wires.forward(ms(6), 0, 2, 1250), Some(ms(66)));
    }

    #[test]
    fn send_buffer_is_limited_to_one_minute() {
        let mut wires = wires();
        let one_minute_of_bytes = 75_000_000;
        assert!(
            wires.send(ms(0), 0, one_minute_of_bytes).is_some() && wires.send(ms(0), 0, one_minute_of_bytes).is_some()
        );
        assert_eq!(wires.send(ms(0), 0, 1), None);
        assert!(wires.send(ms(60_000), 0, 1).is_some());
    }
}
