//! Notices that this member has been absent, and withholds all confirmations until its links have
//! [searched for a successor](crate::links::SearchRequest).
//!
//! A takeover succeeds only if the other members are silent for longer than [`ABSENCE_MIN`]. So a member asks for a
//! search when it returns from an absence of that length:
//! - It has started.
//! - It has not run for that long, as in a frozen process. Its links and its leader lease may still look alive.
//! - It has heard from neither a leader nor a phase 2 quorum for that long, and now hears from a leader, or from a peer
//!   that was silent. A search during the absence would not do, because the successor may have been out of reach too.
//!
//! Followers do not talk to each other, so a member whose leader falls silent pings its peers. Therefore a failover is
//! no absence, however long the election timeout is.
//!
//! During a search, the member executes no batch, responds to no linearizable read, and proposes nothing. Every reply
//! to a write or a keep-alive, and every event of a watch, follows an execution. The member still votes and replicates,
//! so an election runs at the same time.
//!
//! # Why it is safe
//! - *Agreement and linearizability.* A search only delays executions, proposals and replies, as a slow member does.
//! - *Late results.* Searches are numbered, and only the end of the latest one counts. So a result from before a pause
//!   is ignored.
//! - *Order.* The hold begins in the step that notices the return, before that step executes anything. The driver
//!   passes a quarantine to the node before the end of the search that has caused it.
//! - *Progress.* The links end every search within a bounded time. A member in contact with a quorum begins none,
//!   unless it is paused.

use super::Node;
use crate::{
    ids::{NodeId, NodeSet},
    interface::Output,
    limits::ABSENCE_MIN,
    replica::Replica,
    service::Service,
    time::{Nanos, Time},
};
use alloc::{boxed::Box, vec::Vec};

/// A member pings its peers once it has been out of contact for this long.
const PING_AFTER: Nanos = Nanos(ABSENCE_MIN.0 / 2);
/// How often a member checks whether to ping. A node that has no other reason to wake checks half as often.
const CHECK_INTERVAL: Nanos = Nanos(ABSENCE_MIN.0 / 8);

#[derive(Clone, Debug)]
pub(super) struct Absences {
    /// The number of the latest search.
    search: u64,
    is_searching: bool,
    /// When each peer was last heard. Indexed by node id.
    heard_at: [Option<Time>; NodeId::LIMIT as usize],
    leader_heard_at: Option<Time>,
    checked_at: Time,
}

fn is_recent(heard_at: Option<Time>, now: Time, period: Nanos) -> bool {
    heard_at.is_some_and(|heard_at| now.since(heard_at) < period)
}

impl Absences {
    fn begin_search(&mut self) {
        self.search += 1;
        self.is_searching = true;
    }

    /// Whether the member has heard from a leader or from a phase 2 quorum within `period`.
    fn is_in_contact(&self, replica: &Replica, now: Time, period: Nanos) -> bool {
        if is_recent(self.leader_heard_at, now, period) {
            return true;
        }
        let member = &replica.member;
        let is_heard = |peer: &NodeId| is_recent(self.heard_at[usize::from(peer.0)], now, period);
        let heard: NodeSet = member.reachable().iter().filter(is_heard).collect();
        member.paxos().configuration().quorums().has_phase2_quorum(heard.with(member.id()))
    }
}

impl<S: Service> Node<S> {
    /// The number of the search for a successor that this node waits for. After each step, a driver that has sent
    /// [`Input::EnableSuccessorSearch`](crate::Input::EnableSuccessorSearch) passes a new number to its links.
    #[inline]
    pub fn pending_search(&self) -> Option<u64> {
        self.absences.as_ref().filter(|absences| absences.is_searching).map(|absences| absences.search)
    }

    #[inline]
    pub(super) fn is_searching(&self) -> bool {
        self.pending_search().is_some()
    }

    pub(super) fn enable_successor_search(&mut self) {
        let heard_at = [None; NodeId::LIMIT as usize];
        let absences =
            Absences { search: 0, is_searching: false, heard_at, leader_heard_at: None, checked_at: self.now };
        self.absences.get_or_insert(Box::new(absences)).begin_search();
    }

    pub(super) fn end_search(&mut self, out: &mut Vec<Output>, number: u64) {
        if let Some(absences) = self.absences.as_mut().filter(|absences| absences.search == number) {
            absences.is_searching = false;
            if self.participates() {
                self.reply_with_reported_results(out);
            }
        }
    }

    /// Called with the time of an input, before that time becomes the node's.
    #[inline]
    pub(super) fn notice_pause(&mut self, now: Time) {
        if now.since(self.now) >= ABSENCE_MIN
            && self.participates()
            && let Some(absences) = &mut self.absences
        {
            absences.begin_search();
        }
    }

    /// Called after the replica has handled a message or bulk data from `peer`.
    #[inline]
    pub(super) fn record_contact(&mut self, peer: NodeId) {
        let Self { absences: Some(absences), replica, now, .. } = self else { return };
        if !replica.member.is_linked(peer) {
            return;
        }
        let is_leader = replica.member.leader() == Some(peer);
        let position = usize::from(peer.0);
        let was_silent = !is_recent(absences.heard_at[position], *now, ABSENCE_MIN);
        if (was_silent || is_leader) && !absences.is_in_contact(replica, *now, ABSENCE_MIN) {
            absences.begin_search();
        }
        absences.heard_at[position] = Some(*now);
        if is_leader {
            absences.leader_heard_at = Some(*now);
        }
    }

    /// When the node must wake at the latest, so that it can tell an idle period from a pause.
    #[inline]
    pub(super) fn contact_deadline(&self) -> Option<Time> {
        self.absences.as_ref().map(|absences| absences.checked_at + CHECK_INTERVAL.times(2))
    }

    /// Pings the peers if the contact with the leader or the quorum is about to be lost.
    #[inline]
    pub(super) fn keep_contact(&mut self, out: &mut Vec<Output>) {
        let Self { absences: Some(absences), replica, now, .. } = self else { return };
        if now.since(absences.checked_at) < CHECK_INTERVAL {
            return;
        }
        absences.checked_at = *now;
        if replica.member.is_running() && !absences.is_in_contact(replica, *now, PING_AFTER) {
            self.with_context(out, Replica::ping_peers);
        }
    }
}
