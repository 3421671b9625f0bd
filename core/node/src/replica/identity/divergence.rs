//! Divergence detection: the leader compares the replicas' state hashes at common checkpoints.
//!
//! Replicas that executed the same batches have the same state, unless memory was corrupted, a service is not
//! deterministic, or Ios has a bug. Nothing else in the protocol would notice: reads would be served from a wrong
//! state, and snapshots would spread it. So each replica records the hash of its state after every index, and sends the
//! newest of these *checkpoints* with its heartbeat acknowledgements. The leader compares the reported hash with its
//! own hash at that index. So a difference shows within a few heartbeats, however quiet the cluster is.
//!
//! Two different hashes do not show which replica is wrong. So a majority of the members decides, regardless of the
//! quorum system. Readers are compared too, but do not count:
//! - If a majority has the leader's hash, the leader sends `Diverged` to the follower that differs. That follower
//!   confirms the difference against its own checkpoint, and stops. A member counts toward this majority only if it
//!   agreed with the leader at the disputed index or a later one, because a member that agreed only earlier may have
//!   been corrupted since.
//! - If so many followers differ that the remaining members are no majority, the leader stops itself. With two members
//!   every difference stops the leader, because nothing shows which member should continue.
//!
//! The comparison has no other effect, and each heartbeat triggers a new report. So late, lost and repeated reports do
//! no harm.
//!
//! # Digests
//! The state hash of some services covers only their commands and replies. Their members also report a
//! [digest](StateDigest) of the whole state, at [some revisions](crate::node), and the same majority decides. Such
//! states can differ for a long time without any other symptom. So a dispute that no majority decides in time stops
//! both the follower and the leader. That happens if the third member is down, or if there are only two voters.
//!
//! Binaries of different versions compare only [parts](StateDigest::parts) of their states. So a voter may agree with
//! the leader merely because it lacks the disputed part. A voter whose version is not the leader's therefore counts
//! for the leader only if it also differs from the follower.
//!
//! Members finish their digests at different times. So the leader keeps the recent reports of each follower, and
//! compares the newest one for which it has a digest of its own. It also keeps the next digest that each follower will
//! reach, however far that follower is behind.
//!
//! A digest changes neither the log nor the state hash. So a member that computes no digests can run beside the others,
//! and is merely not compared. The only effect of a digest is that a member stops, which is as safe as a crash. A
//! member stops only if it holds two different digests of one revision, one of them its own. So a lost, repeated or
//! late message, or one from a deposed leader, cannot stop a member of a cluster in which all states are equal.

use super::PeerEvidence;
use crate::{
    ids::{Index, NodeId, Revision},
    interface::{Fault, Ignored, NodeEvent},
    message::{PeerMessage, StateDigest},
    replica::{Replica, member::Member, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
};
use core::mem;

/// Maximum number of checkpoints kept. If the leader does not have the checkpoint that a follower reports, the follower
/// is not compared until it reports a checkpoint that the leader has.
const CHECKPOINTS_MAX: usize = 8192;
/// Maximum number of digests kept for each member.
const DIGESTS_MAX: usize = 32;
/// A follower repeats an unchanged digest after this many timeouts, because the message may have been lost.
const REPEAT_TIMEOUTS: u64 = 4;
/// A dispute about a digest stays open for this many of the longest interval that a member has reported. The member
/// that decides it may need one interval to notice that the load has ended, after almost one interval of load.
const DISPUTE_INTERVALS: u64 = 2;
/// The additional time of a dispute, in timeouts.
const DISPUTE_TIMEOUTS: u64 = 4;

/// This replica's checkpoints and, if it leads, the results of comparing them with those of the followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoints {
    /// The state hashes after consecutive indexes, up to `last`.
    own: VecDeque<u64>,
    last: Index,
    comparisons: BTreeMap<NodeId, Comparison>,
}

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Agrees(Index),
    /// The disputed index, with the leader's hash. The index stays the same until the dispute is decided. Otherwise a
    /// follower that is always a little ahead of the others would never be contradicted by them.
    Differs(Index, u64),
}

/// Which of two members that differ has the wrong state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    LeaderIsWrong,
    FollowerIsWrong,
    /// Exactly half of the voters differ from the leader, so neither side can get a majority.
    Tied,
    Undecided,
}

/// Decides a dispute about the state after `index`. `member` is the leader.
fn decide(member: &Member, comparisons: &BTreeMap<NodeId, Comparison>, index: Index) -> Verdict {
    let voters = member.voters();
    let majority = voters.len() / 2 + 1;
    let of_voters = || comparisons.iter().filter(|(id, _)| voters.contains(**id)).map(|(_, comparison)| comparison);
    let differing_count = of_voters().filter(|comparison| matches!(comparison, Comparison::Differs(..))).count();
    let agreeing_count = usize::from(voters.contains(member.id))
        + of_voters()
            .filter(|comparison| matches!(comparison, Comparison::Agrees(agreed_index) if *agreed_index >= index))
            .count();
    if differing_count >= majority {
        Verdict::LeaderIsWrong
    } else if voters.len() - differing_count < majority {
        Verdict::Tied
    } else if agreeing_count >= majority {
        Verdict::FollowerIsWrong
    } else {
        Verdict::Undecided
    }
}

/// This replica's digests and, if it leads, the results of comparing them with those of the followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Digests {
    /// The newest digests, oldest first.
    own: VecDeque<StateDigest>,
    /// How many of them have not been sent to any leader.
    unsent_count: usize,
    /// To which leader the newest digest was last sent, and when.
    sent: Option<(NodeId, Time)>,
    /// The newest digests of each follower.
    reported: BTreeMap<NodeId, BTreeMap<Revision, StateDigest>>,
    comparisons: BTreeMap<NodeId, Comparison>,
    /// When each open dispute began.
    disputed_since: BTreeMap<NodeId, Time>,
    /// The difference because of which this replica stops, and when it does.
    difference: Option<(StateDifference, Time)>,
}

/// Two different digests of one revision.
#[derive(Clone, Debug)]
pub(crate) struct StateDifference {
    pub own: StateDigest,
    pub peer: NodeId,
    pub other: StateDigest,
}

impl Digests {
    fn own_at(&self, revision: Revision) -> Option<&StateDigest> {
        self.own.iter().rfind(|digest| digest.revision == revision)
    }

    /// The newest digest of this replica that `peer` has reported too, and the digest of `peer`.
    fn newest_pair(&self, peer: NodeId) -> Option<(&StateDigest, &StateDigest)> {
        self.reported.get(&peer)?.values().rev().find_map(|other| Some((self.own_at(other.revision)?, other)))
    }

    /// Whether the agreement of `witness` with this leader says anything about the leader's dispute with `follower`.
    fn can_see_dispute(&self, witness: NodeId, follower: NodeId) -> bool {
        if self.newest_pair(witness).is_some_and(|(own, other)| own.version == other.version) {
            return true;
        }
        let mut reports = self.reported.get(&witness).into_iter().flat_map(BTreeMap::values).rev();
        let pair = reports.find_map(|report| Some((report, self.reported.get(&follower)?.get(&report.revision)?)));
        pair.is_some_and(|(report, disputed)| !report.agrees_with(disputed))
    }

    fn newest_reports(&self) -> impl Iterator<Item = &StateDigest> {
        self.reported.values().filter_map(|reports| reports.values().next_back())
    }

    fn longest_interval(&self) -> Nanos {
        self.newest_reports().chain(self.own.back()).map(|digest| digest.interval).max().unwrap_or_default()
    }

    /// Removes the oldest own digest that is not the next one for any follower.
    fn evict_one(&mut self) {
        let next_after = |report: &StateDigest| self.own.iter().position(|own| own.revision > report.revision);
        let is_awaited = |position| self.newest_reports().any(|report| next_after(report) == Some(position));
        let position = (0..self.own.len()).find(|position| !is_awaited(*position)).unwrap_or(0);
        self.own.remove(position);
    }

    /// Drops what was exchanged with `peer`, which may have restarted with another state.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.sent.take_if(|(leader, _)| *leader == peer);
        self.reported.remove(&peer);
        self.comparisons.remove(&peer);
        self.disputed_since.remove(&peer);
    }
}

impl Checkpoints {
    fn at(&self, index: Index) -> Option<u64> {
        let age = self.last.0.checked_sub(index.0)?;
        self.own.iter().nth_back(age.try_into().ok()?).copied()
    }
}

impl PeerEvidence {
    /// Records the hash of the state after `index`, when that batch has been executed or a snapshot has been installed.
    #[inline]
    pub fn record_state_hash(&mut self, index: Index, state_hash: u64) {
        let Checkpoints { own, last, .. } = &mut self.checkpoints;
        if index != last.next() {
            own.clear();
        } else if own.len() == CHECKPOINTS_MAX {
            own.pop_front();
        }
        own.push_back(state_hash);
        *last = index;
    }

    /// The newest checkpoint, for the acknowledgement of a heartbeat.
    pub(crate) fn checkpoint(&self) -> Option<(Index, u64)> {
        let Checkpoints { own, last, .. } = &self.checkpoints;
        own.back().filter(|_| *last > Index::ZERO).map(|state_hash| (*last, *state_hash))
    }

    /// Drops the results of the state hash comparisons that this node made as leader of an earlier view.
    pub(crate) fn reset_comparisons(&mut self) {
        self.checkpoints.comparisons.clear();
        self.digests.comparisons.clear();
        self.digests.disputed_since.clear();
    }

    /// Records a digest of this replica's state.
    pub(crate) fn record_digest(&mut self, digest: StateDigest) {
        let digests = &mut self.digests;
        if digests.own.len() == DIGESTS_MAX {
            digests.evict_one();
        }
        digests.own.push_back(digest);
        digests.unsent_count = digests.own.len().min(digests.unsent_count + 1);
        digests.sent = None;
    }
}

impl Replica {
    /// Compares a follower's checkpoint with this leader's.
    pub(crate) fn compare_state_hash(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        checkpoint: Option<(Index, u64)>,
    ) {
        let Some((index, follower_hash)) = checkpoint else { return };
        let Some(state_hash) = self.peer_evidence.checkpoints.at(index) else { return };
        let compared = &mut self.peer_evidence.checkpoints.comparisons;
        if follower_hash == state_hash {
            compared.insert(from, Comparison::Agrees(index));
            return;
        }
        context.emit_event(NodeEvent::StateDiffers { from, index });
        let newest = Comparison::Differs(index, state_hash);
        let (index, state_hash) = match compared.get(&from) {
            Some(&Comparison::Differs(disputed, state_hash)) => (disputed, state_hash),
            _ => (index, state_hash),
        };
        compared.insert(from, Comparison::Differs(index, state_hash));
        match decide(&self.member, compared, index) {
            Verdict::LeaderIsWrong | Verdict::Tied => self.stop_with_fault(Fault::State { index }),
            Verdict::FollowerIsWrong => {
                // The follower may no longer have the disputed checkpoint, so the next report uses the newest one.
                compared.insert(from, newest);
                context.send_to(from, PeerMessage::Diverged { index, state_hash });
            }
            Verdict::Undecided => {}
        }
    }

    /// Sends this follower's new digests to `leader`. If there are none, repeats the newest one from time to time.
    #[inline]
    pub(crate) fn report_digest(&mut self, context: &mut StepContext, leader: NodeId) {
        let digests = &mut self.peer_evidence.digests;
        if digests.own.is_empty() {
            return;
        }
        let repeat_interval = self.member.timeout().times(REPEAT_TIMEOUTS);
        let is_sent = digests.sent.is_some_and(|(to, at)| to == leader && context.now.since(at) < repeat_interval);
        if !is_sent {
            digests.sent = Some((leader, context.now));
            let count = mem::take(&mut digests.unsent_count).max(1);
            for digest in digests.own.range(digests.own.len() - count..) {
                context.send_to(leader, PeerMessage::StateDigest(Box::new(digest.clone())));
            }
        }
    }

    pub(crate) fn digest_received(&mut self, context: &mut StepContext, from: NodeId, digest: StateDigest) {
        if !self.member.paxos.is_leader() {
            return context.ignore(Ignored::OldView);
        }
        let reports = self.peer_evidence.digests.reported.entry(from).or_default();
        reports.insert(digest.revision, digest);
        if reports.len() > DIGESTS_MAX {
            reports.pop_first();
        }
    }

    /// Compares a follower's digest with this leader's. That is repeated at every heartbeat, because the
    /// leader's own digest and those of the other followers may be finished later.
    #[inline]
    pub(crate) fn compare_digest(&mut self, context: &mut StepContext, from: NodeId) {
        let digests = &mut self.peer_evidence.digests;
        let Some((own, other)) = digests.newest_pair(from) else { return };
        let index = own.index;
        if own.agrees_with(other) {
            digests.comparisons.insert(from, Comparison::Agrees(index));
            digests.disputed_since.remove(&from);
            return;
        }
        let difference = StateDifference { own: own.clone(), peer: from, other: other.clone() };
        let disputed_index = match digests.comparisons.get(&from) {
            Some(&Comparison::Differs(disputed_index, _)) => disputed_index,
            _ => {
                context.emit_event(NodeEvent::StateDiffers { from, index });
                digests.comparisons.insert(from, Comparison::Differs(index, difference.own.hash));
                index
            }
        };
        let disputed_for = context.now.since(*digests.disputed_since.entry(from).or_insert(context.now));
        let time_limit =
            digests.longest_interval().times(DISPUTE_INTERVALS) + self.member.timeout().times(DISPUTE_TIMEOUTS);
        let report = PeerMessage::DigestDiffers(Box::new(difference.own.clone()));
        let mut votes = digests.comparisons.clone();
        votes.retain(|id, vote| matches!(vote, Comparison::Differs(..)) || digests.can_see_dispute(*id, from));
        match decide(&self.member, &votes, disputed_index) {
            Verdict::LeaderIsWrong => digests.difference = Some((difference, context.now)),
            Verdict::FollowerIsWrong => context.send_to(from, report),
            Verdict::Tied | Verdict::Undecided if disputed_for >= time_limit => {
                context.send_to(from, report);
                // A reader stops alone, because the voters need it for nothing. The leader waits for a heartbeat, so
                // that the report is sent before its process exits.
                if self.member.voters().contains(from) {
                    digests.difference.get_or_insert((difference, context.now + self.member.options.heartbeat));
                }
            }
            Verdict::Tied | Verdict::Undecided => {}
        }
    }

    /// Handles the leader's report that this replica's digest differs from `other`.
    pub(crate) fn digest_difference_reported(&mut self, context: &mut StepContext, from: NodeId, other: StateDigest) {
        if let Err(reason) = self.check_accuser(from) {
            return context.ignore(reason);
        }
        let digests = &mut self.peer_evidence.digests;
        match digests.own_at(other.revision).filter(|own| !own.agrees_with(&other)).cloned() {
            Some(own) => digests.difference = Some((StateDifference { own, peer: from, other }, context.now)),
            None => context.ignore(Ignored::Unsolicited),
        }
    }

    /// If a difference of digests must stop this replica now, stops it, and returns the difference.
    pub(crate) fn take_state_difference(&mut self, now: Time) -> Option<StateDifference> {
        let (difference, _) = self.peer_evidence.digests.difference.take_if(|(_, stop_at)| *stop_at <= now)?;
        self.stop_with_fault(Fault::State { index: difference.own.index });
        Some(difference)
    }

    /// Checks that `from` may tell this replica that its state differs.
    fn check_accuser(&self, from: NodeId) -> Result<(), Ignored> {
        if self.member.followed_leader != Some(from) || self.member.paxos.is_leader() {
            return Err(Ignored::OldView);
        }
        // A reader leads only until it has handed over. The next leader repeats the comparison.
        if self.member.is_accepted_voter(from) { Ok(()) } else { Err(Ignored::Unverified) }
    }

    /// Handles the leader's report that this replica's state after `index` differs from that of the leader and a
    /// majority.
    pub(crate) fn divergence_reported(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        index: Index,
        state_hash: u64,
    ) {
        if let Err(reason) = self.check_accuser(from) {
            return context.ignore(reason);
        }
        match self.peer_evidence.checkpoints.at(index) {
            Some(own_hash) if own_hash != state_hash => self.stop_with_fault(Fault::State { index }),
            _ => context.ignore(Ignored::Unsolicited),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::lineage::RecoveredVotes;

    #[test]
    fn only_the_newest_checkpoints_are_kept() {
        let mut peer_evidence = PeerEvidence::new(RecoveredVotes::NONE);
        let last = CHECKPOINTS_MAX as u64 + 1;
        let hashes = |peer_evidence: &PeerEvidence| {
            [1, 2, last, last + 1].map(|index| peer_evidence.checkpoints.at(Index(index)))
        };
        (0..=last).for_each(|index| peer_evidence.record_state_hash(Index(index), index));
        assert_eq!(hashes(&peer_evidence), [None, Some(2), Some(last), None]);
        // A snapshot skips indexes.
        peer_evidence.record_state_hash(Index(last + 2), 7);
        assert_eq!((hashes(&peer_evidence), peer_evidence.checkpoint()), ([None; 4], Some((Index(last + 2), 7))));
    }
}
