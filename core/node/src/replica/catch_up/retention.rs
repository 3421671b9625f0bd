//! Decides how long a member retains its snapshot and its log for peers that are catching up.
//!
//! A peer that receives the snapshot *pins* it, together with the log above it. The pin lasts while the peer makes
//! progress: first through the blocks of the snapshot, and then through the log, for as long as its lag behind the
//! commit index shrinks. A pinned log may exceed the options `length` and `length_bytes`. Otherwise a transfer that
//! takes longer than the log is retained would restart forever, or the leader would reject commands because of one slow
//! member.
//!
//! A pin only delays a snapshot, so it cannot affect safety. The limits on disk space and memory override it.

use crate::{
    ids::{Index, NodeId},
    log::Log,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// Nothing is retained for a peer that has been silent for this many election timeouts.
pub(crate) const SILENCE_TIMEOUTS: u64 = 2;
/// A peer that waits for its disk or for a slow link makes no progress, but sends probes. Those keep its pin for this
/// many election timeouts.
const STANDSTILL_TIMEOUTS: u64 = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    pins: BTreeMap<NodeId, Pin>,
    /// The first index and the time of each peer's last fetch.
    fetches: BTreeMap<NodeId, (Index, Time)>,
    /// The number of entries and bytes of the log that were retained for a pin. Until they are compacted, they do not
    /// count towards the limits of the log.
    pub(super) pinned_usage: (u64, u64),
}

#[derive(Clone, Copy, Debug)]
struct Pin {
    /// The peer's progress: the index of the snapshot and the highest block requested. Once the peer fetches the log,
    /// it is the highest index requested and zero.
    position: (Index, u64),
    /// Set once the peer fetches the log: an earlier commit index, and how far the peer was behind it. When the peer
    /// passes that index, its lag must have shrunk, or the pin is removed.
    lag_checkpoint: Option<(Index, u64)>,
    advanced_at: Time,
    last_contact_at: Time,
}

impl Retention {
    pub(super) fn block_requested(&mut self, now: Time, peer: NodeId, snapshot: Index, number: u64) {
        let position = (snapshot, number);
        if self.pins.get(&peer).is_none_or(|pin| pin.position < position || pin.lag_checkpoint.is_some()) {
            self.pins.insert(peer, Pin { position, lag_checkpoint: None, advanced_at: now, last_contact_at: now });
        }
    }

    pub(super) fn batches_requested(&mut self, now: Time, peer: NodeId, first: Index, log: &Log) {
        self.fetches.insert(peer, (first, now));
        let Some(pin) = self.pins.get_mut(&peer).filter(|pin| pin.position.0 < first) else { return };
        pin.position = (first, 0);
        pin.advanced_at = now;
        pin.last_contact_at = now;
        let lag = log.commit_index().0.saturating_sub(first.0);
        match pin.lag_checkpoint {
            Some((goal, _)) if first <= goal => {}
            Some((_, earlier_lag)) if lag >= earlier_lag => _ = self.pins.remove(&peer),
            _ => pin.lag_checkpoint = Some((log.commit_index(), lag)),
        }
    }

    pub(super) fn record_probe(&mut self, now: Time, peer: NodeId) {
        self.pins.entry(peer).and_modify(|pin| pin.last_contact_at = now);
    }

    /// Forgets the peers that have fallen silent or make no progress.
    pub(super) fn expire(&mut self, now: Time, timeout: Nanos) {
        let is_recent = |time, timeouts| now.since(time) < timeout.times(timeouts);
        self.fetches.retain(|_, (_, time)| is_recent(*time, SILENCE_TIMEOUTS));
        self.pins.retain(|_, pin| {
            is_recent(pin.last_contact_at, SILENCE_TIMEOUTS) && is_recent(pin.advanced_at, STANDSTILL_TIMEOUTS)
        });
    }

    pub(super) fn has_pin(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Whether a peer with a pin is still fetching the blocks of the snapshot.
    pub(super) fn is_sending_blocks(&self) -> bool {
        self.pins.values().any(|pin| pin.lag_checkpoint.is_none())
    }

    /// All peers that fetch from this member have every batch up to the returned index.
    pub(super) fn fetched_through(&self) -> Index {
        self.fetches.values().map(|(first, _)| first.minus(1)).min().unwrap_or(Index::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_keep_a_pin_but_not_forever() {
        let pinned_for = |probes| {
            let mut retention = Retention::default();
            retention.block_requested(Time(0), NodeId(1), Index(9), 0);
            (1..100).find(|now| {
                if probes {
                    retention.record_probe(Time(*now), NodeId(1));
                }
                retention.expire(Time(*now), Nanos(1));
                !retention.has_pin()
            })
        };
        assert_eq!([false, true].map(pinned_for), [Some(SILENCE_TIMEOUTS), Some(STANDSTILL_TIMEOUTS)]);
    }
}
