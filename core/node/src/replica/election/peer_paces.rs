//! The measured round trips and sync durations of the members. [`super::pace`] measures them and derives the timeouts.

use crate::{
    ids::{Index, NodeId},
    replica::recent_max::RecentMax,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace {
    pub(super) round_trip: Nanos,
    pub(super) sync: Nanos,
}

impl Pace {
    /// Twice the time of a response that needs no sync.
    pub(super) fn response_timeout(self) -> Nanos {
        self.round_trip.times(2)
    }

    /// Twice the time of a vote, which takes a round trip and two syncs.
    pub(super) fn vote_timeout(self) -> Nanos {
        (self.round_trip + self.sync.times(2)).times(2)
    }
}

/// The measurements of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerPace {
    pub(super) round_trip: RecentMax,
    /// The peer's longest recent pause. The peer already reports a recent maximum, so the value is kept out of
    /// `round_trip`, where it would be remembered twice as long.
    pub(super) pause: Nanos,
    /// The duration of the peer's syncs; `None` if its disk has failed.
    pub(super) sync: Option<Nanos>,
    /// When this member sent the newest ping to which the peer has responded.
    pub(super) acked_ping_sent_at: Time,
    /// Unless another `Pong` arrives, these measurements are dropped at this time.
    pub(super) expires_at: Time,
}

impl PeerPace {
    pub(super) fn delay(&self) -> Nanos {
        self.round_trip.get().max(self.pause)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Paces {
    /// The pace of the fastest quorum; zero while `election_timeout` is enough for every member.
    pub(super) quorum: Pace,
    pub(super) peers: BTreeMap<NodeId, PeerPace>,
    /// The duration of this member's syncs; `None` if its disk has failed.
    pub(super) own_sync: Option<RecentMax>,
    /// The longest recent period in which this process did not run.
    pub(super) own_pause: RecentMax,
    pub(super) pinged_at: Time,
    /// The first uncommitted index at the previous retry, if the log had one.
    pub(super) first_uncommitted: Option<Index>,
}

impl Paces {
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// The members that respond and have a working disk, with their paces.
    pub(super) fn working_members(&self, me: NodeId) -> impl Iterator<Item = (NodeId, Pace)> {
        let own_pace = self.own_sync.map(|sync| (me, Pace { round_trip: self.own_pause.get(), sync: sync.get() }));
        let pace = |peer: &PeerPace| Some(Pace { round_trip: peer.delay(), sync: peer.sync? });
        self.peers.iter().filter_map(move |(id, peer)| Some((*id, pace(peer)?))).chain(own_pace)
    }
}
