//! What this member has measured of each peer. An entry is written only where a message is sent or received.

use super::recent_max::RecentMax;
use crate::{
    ids::{Index, NodeId, NodeSet},
    time::{Nanos, Time},
};
use alloc::vec::Vec;

/// How long a member takes to respond, and to make a vote durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace {
    pub(crate) round_trip: Nanos,
    pub(crate) sync: Nanos,
}

impl Pace {
    /// The time of a vote, which takes a round trip and two syncs: the one in progress, and its own.
    pub(super) fn vote_time(self) -> Nanos {
        self.round_trip + self.sync.times(2)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// The end of the peer's committed log, and when the peer reported it.
    pub(super) commit_index: Option<(Index, Time)>,
    /// When the peer last connected, or needed entries that it should have had.
    pub(super) catching_up_at: Time,
    /// Pings and heartbeats both measure it.
    pub(super) round_trip: Option<RecentMax>,
    pub(super) pong: Option<Pong>,
    /// The number of the earliest heartbeat that the peer has not acknowledged, and when it was sent.
    pub(super) unacked_heartbeat: Option<(u64, Time)>,
    /// Set once the peer has acknowledged a heartbeat in this member's current view.
    pub(super) follower: Option<Follower>,
}

/// What a peer has said in its latest `Pong`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pong {
    /// The peer's longest recent pause. The peer already reports a recent maximum, so the value is kept out of
    /// [`Peer::round_trip`], where it would be remembered twice as long.
    pub(super) pause: Nanos,
    /// The duration of the peer's syncs; `None` if its disk has failed.
    pub(super) sync: Option<Nanos>,
    pub(super) ping_sent_at: Time,
    /// Unless another `Pong` arrives, this one is dropped at this time.
    pub(super) expires_at: Time,
}

/// What a follower's acknowledgements of heartbeats have told its leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    /// When the last acknowledgement arrived.
    pub(super) acked_at: Time,
    /// The arrival of that acknowledgement, or of later bulk data.
    pub(crate) heard_at: Time,
    pub(crate) state: FollowerState,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerState {
    pub(crate) needs_snapshot: bool,
    /// Whether the follower lacks its state, or any part of its log.
    pub(crate) is_repairing: bool,
    /// Whether the follower would take over now.
    pub(crate) can_lead: bool,
}

impl Peer {
    pub(super) fn round_trip(&self) -> Nanos {
        self.round_trip.unwrap_or_default().get()
    }

    /// The pace of a peer that responds to pings and has a working disk.
    fn pace(&self) -> Option<Pace> {
        let pong = self.pong?;
        Some(Pace { round_trip: self.round_trip().max(pong.pause), sync: pong.sync? })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Peers {
    /// Indexed by node id, up to the highest id that has had a link.
    peers: Vec<Peer>,
    /// The pace of the fastest quorum; zero while `election_timeout` is enough for every member.
    pub(super) quorum_pace: Pace,
    /// The duration of this member's syncs; `None` if its disk has failed.
    pub(super) own_sync: Option<RecentMax>,
    /// The longest recent period in which this process did not run.
    pub(super) own_pause: RecentMax,
    pub(super) pinged_at: Time,
    /// The first uncommitted index at the previous retry, if the log had one.
    pub(super) first_uncommitted: Option<Index>,
}

impl Peers {
    pub(super) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.peers.get(usize::from(id.0))
    }

    pub(super) fn entry(&mut self, id: NodeId) -> &mut Peer {
        let position = usize::from(id.0);
        if self.peers.len() <= position {
            self.peers.resize(position + 1, Peer::default());
        }
        &mut self.peers[position]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        (0..).map(NodeId).zip(&self.peers)
    }

    // ---- Progress.

    pub(crate) fn record_commit_index(&mut self, id: NodeId, commit_index: Index, now: Time) {
        self.entry(id).commit_index = Some((commit_index, now));
    }

    /// The end of the peer's committed log, as last reported.
    pub(crate) fn commit_index(&self, id: NodeId) -> Index {
        self.get(id).and_then(|peer| peer.commit_index).map_or(Index::ZERO, |(index, _)| index)
    }

    pub(crate) fn record_catching_up(&mut self, id: NodeId, now: Time) {
        self.entry(id).catching_up_at = now;
    }

    // ---- Speed.

    /// Drops the measurements of a link that has gone up or down, because another process may use it now.
    pub(crate) fn forget_speed(&mut self, id: NodeId) {
        let peer = self.entry(id);
        peer.round_trip = None;
        peer.pong = None;
    }

    pub(super) fn drop_expired_pongs(&mut self, now: Time) {
        for peer in &mut self.peers {
            peer.pong.take_if(|pong| now >= pong.expires_at);
        }
    }

    /// The longest recent round trip to the peer. Zero if none has been measured.
    pub(crate) fn round_trip(&self, id: NodeId) -> Nanos {
        self.get(id).map_or(Nanos::ZERO, Peer::round_trip)
    }

    /// The members that respond to pings and have a working disk, with their paces.
    pub(super) fn working_members(&self, me: NodeId) -> impl Iterator<Item = (NodeId, Pace)> {
        let own_pace = self.own_sync.map(|sync| (me, Pace { round_trip: self.own_pause.get(), sync: sync.get() }));
        self.iter().filter_map(|(id, peer)| Some((id, peer.pace()?))).chain(own_pace)
    }

    // ---- Followers.

    /// Called when this member becomes the leader. Acknowledgements of an earlier view say nothing about this one.
    pub(crate) fn forget_followers(&mut self) {
        for peer in &mut self.peers {
            peer.follower = None;
            peer.unacked_heartbeat = None;
        }
    }

    pub(crate) fn forget_follower(&mut self, id: NodeId) {
        self.entry(id).follower = None;
    }

    /// Meaningful only while this member leads.
    pub(crate) fn follower(&self, id: NodeId) -> Option<&Follower> {
        self.get(id)?.follower.as_ref()
    }

    /// The followers that this leader has heard from within `period`.
    pub(crate) fn heard_within(&self, period: Nanos, now: Time) -> NodeSet {
        let is_recent = |peer: &Peer| peer.follower.is_some_and(|follower| now.since(follower.heard_at) < period);
        self.iter().filter(|(_, peer)| is_recent(peer)).map(|(id, _)| id).collect()
    }

    pub(crate) fn heartbeat_sent(&mut self, to: NodeSet, number: u64, now: Time) {
        for id in to.iter() {
            self.entry(id).unacked_heartbeat.get_or_insert((number, now));
        }
    }

    /// Records an acknowledgement of heartbeat `number`. `state` is `None` if a later acknowledgement has overtaken it.
    /// Returns the round trip if it is known, which it is only for the earliest unacknowledged heartbeat.
    pub(super) fn heartbeat_acked(
        &mut self,
        id: NodeId,
        number: u64,
        state: Option<FollowerState>,
        now: Time,
    ) -> Option<Nanos> {
        let peer = self.entry(id);
        let state = state.or(peer.follower.map(|follower| follower.state));
        peer.follower = state.map(|state| Follower { acked_at: now, heard_at: now, state });
        let (earliest, sent_at) = peer.unacked_heartbeat.take_if(|(earliest, _)| *earliest <= number)?;
        (earliest == number).then(|| now.since(sent_at))
    }

    /// Counts bulk data as contact with a follower, if it has acknowledged a heartbeat within `grace`.
    pub(crate) fn record_bulk_data(&mut self, id: NodeId, grace: Nanos, now: Time) {
        if let Some(follower) = self.entry(id).follower.as_mut().filter(|follower| now.since(follower.acked_at) < grace)
        {
            follower.heard_at = now;
        }
    }
}
