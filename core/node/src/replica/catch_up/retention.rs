//! What a member keeps for peers that catch up.
//!
//! A peer that receives the snapshot *pins* it, and with it the log above it. The pin lasts while the peer advances:
//! first through the blocks, and then through the log for as long as it gains on the commit index. A pinned log may
//! exceed `length` and `length_bytes`. Otherwise a transfer that takes longer than the log lasts would start again for
//! ever, or the leader would refuse commands for the sake of one slow member.
//!
//! A pin only delays a snapshot, so it cannot affect safety. The budgets of disk and memory overrule it.

use crate::{
    ids::{Index, NodeId},
    log::Log,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// A peer that has been silent for this many timeouts needs nothing any more.
pub(crate) const SILENCE_TIMEOUTS: u64 = 2;
/// A peer that waits for its disk or for a thin link sends probes. Those keep its pin for this many timeouts.
const STANDSTILL_TIMEOUTS: u64 = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    pins: BTreeMap<NodeId, Pin>,
    /// The first index and the time of each peer's last fetch.
    fetches: BTreeMap<NodeId, (Index, Time)>,
    /// The entries and bytes of the log that were kept for a pin. Until they are compacted, they fill no limit.
    pub(super) exempt: (u64, u64),
}

#[derive(Clone, Copy, Debug)]
struct Pin {
    /// The index of the snapshot and the highest block requested, and later the highest index requested.
    position: (Index, u64),
    /// Once the peer fetches the log: an earlier commit index, and how far the peer was behind it.
    lap: Option<(Index, u64)>,
    advanced_at: Time,
    heard_at: Time,
}

impl Retention {
    pub(super) fn block_requested(&mut self, now: Time, peer: NodeId, snapshot: Index, number: u64) {
        let position = (snapshot, number);
        if self.pins.get(&peer).is_none_or(|pin| pin.position < position || pin.lap.is_some()) {
            self.pins.insert(peer, Pin { position, lap: None, advanced_at: now, heard_at: now });
        }
    }

    pub(super) fn batches_requested(&mut self, now: Time, peer: NodeId, first: Index, log: &Log) {
        self.fetches.insert(peer, (first, now));
        let Some(pin) = self.pins.get_mut(&peer).filter(|pin| pin.position.0 < first) else { return };
        pin.position = (first, 0);
        pin.advanced_at = now;
        pin.heard_at = now;
        let lag = log.commit_index().0.saturating_sub(first.0);
        match pin.lap {
            Some((goal, _)) if first <= goal => {}
            Some((_, earlier_lag)) if lag >= earlier_lag => _ = self.pins.remove(&peer),
            _ => pin.lap = Some((log.commit_index(), lag)),
        }
    }

    pub(super) fn probed(&mut self, now: Time, peer: NodeId) {
        self.pins.entry(peer).and_modify(|pin| pin.heard_at = now);
    }

    /// Forgets the peers that have fallen silent or stand still.
    pub(super) fn expire(&mut self, now: Time, timeout: Nanos) {
        let is_recent = |at, timeouts| now.since(at) < timeout.times(timeouts);
        self.fetches.retain(|_, (_, at)| is_recent(*at, SILENCE_TIMEOUTS));
        self.pins.retain(|_, pin| {
            is_recent(pin.heard_at, SILENCE_TIMEOUTS) && is_recent(pin.advanced_at, STANDSTILL_TIMEOUTS)
        });
    }

    pub(super) fn has_pin(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Whether a peer with a pin has not reached the log yet.
    pub(super) fn is_sending_blocks(&self) -> bool {
        self.pins.values().any(|pin| pin.lap.is_none())
    }

    /// The peers that fetch here have all batches up to this index.
    pub(super) fn fetched_through(&self) -> Index {
        self.fetches.values().map(|(first, _)| first.minus(1)).min().unwrap_or(Index::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_keep_a_pin_but_not_for_ever() {
        let pinned_for = |probes| {
            let mut retention = Retention::default();
            retention.block_requested(Time(0), NodeId(1), Index(9), 0);
            (1..100).find(|now| {
                if probes {
                    retention.probed(Time(*now), NodeId(1));
                }
                retention.expire(Time(*now), Nanos(1));
                !retention.has_pin()
            })
        };
        assert_eq!([false, true].map(pinned_for), [Some(SILENCE_TIMEOUTS), Some(STANDSTILL_TIMEOUTS)]);
    }
}
