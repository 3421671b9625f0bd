//! The proposer campaigns, leads, proposes batches and counts votes. All its state is in memory, and is dropped when
//! the member leaves the view.
//!
//! Each view belongs to one member. That member campaigns only for views above its promise, and the new promise is
//! durable before `Prepare` is sent. So no view is led twice, not even after a crash. A leader proposes only one batch
//! at each index. So a view and an index determine the batch, and the leader may send a proposal before its own disk
//! has synced.
//!
//! [`Proposer`] is the only record of a member's role. The replica's own state for a role, such as a leader's
//! heartbeats, is stored inside it ([`RoleState`]). So that state exists exactly as long as the role does.

use super::{
    Chosen, DelegatedProposal, Diverged, Paxos, PromiseChunk, Proposal, Recorder, Vote,
    choice::{Decision, PromiseReply, RequiredReports, pick, rules_out_later_entries},
    durable::AfterSync,
};
use crate::{
    batch::Batch,
    ids::{Digest, Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, NodeEvent},
    quorum::QuorumSystem,
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
};
use core::{fmt::Debug, mem, ops::Deref};

/// The state that the caller keeps for each role. No rule of Paxos depends on it.
pub trait RoleState {
    type PreCandidate: Clone + Debug;
    type Candidate: Clone + Debug;
    type Leader: Clone + Debug;
}

/// The role of this member in the view that it has promised.
#[derive(Clone, Debug)]
pub enum Proposer<R: RoleState> {
    Follower,
    /// A follower that asks its peers whether it could win an election.
    PreCandidate(R::PreCandidate),
    Candidate(Box<Candidacy<R::Candidate>>),
    Leader(Box<Leadership<R::Leader>>),
}

/// The result of [`Paxos::campaign`], for [`Paxos::prepare`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Campaign {
    view: View,
    /// The first index that `Prepare` requests. This member has committed everything below it.
    from: Index,
    /// Every index up to this one was known to be chosen before `Prepare` was sent.
    known_chosen: Index,
}

/// The state of a candidate. It dereferences to the caller's part of that state.
#[derive(Clone, Debug)]
pub struct Candidacy<C> {
    /// `None` until the candidate's promise of its own view is durable.
    phase1: Option<Phase1>,
    state: C,
}

impl<C> Deref for Candidacy<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.state
    }
}

/// The promises that a candidate has collected since it sent `Prepare`.
#[derive(Clone, Debug)]
struct Phase1 {
    campaign: Campaign,
    replies: BTreeMap<NodeId, PromiseReply>,
}

/// The digest of each picked batch that a candidate lacks, and the members that have it.
pub type Wanted = BTreeMap<Index, (Digest, NodeSet)>;

/// What the replies so far allow a candidate to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ElectionOutcome {
    /// The replies are not enough to decide every index.
    Wait,
    /// The candidate needs a snapshot, because the given member has compacted an index that the candidate lacks. If
    /// that member sends no snapshot, the caller requests one from the others.
    Install(NodeId),
    /// The candidate must first fetch these batches, of which the replies contain only the digests.
    Fetch(Wanted),
    /// The candidate is now the leader.
    Elected,
}

/// The state of a leader. It dereferences to the caller's part of that state.
///
/// Only [`Paxos::lead`] creates this state, and it is dropped when the member leaves the view. So a function that takes
/// `&Leadership` runs only on a leader.
#[derive(Clone, Debug)]
pub struct Leadership<L> {
    /// The index of the next proposal.
    next_index: Index,
    /// The digests of the most recent proposals, which end just below `next_index`. They include every proposal above
    /// the commit index.
    proposed_digests: VecDeque<Digest>,
    /// The rest of the recovered range, from `next_index` on.
    recovered_batches: VecDeque<RecoveredBatch>,
    /// Whether the recovered range is committed.
    has_recovered: bool,
    /// Whether this leader has let a delegate count votes. A delegate may know before the leader that a batch is
    /// chosen.
    has_delegated: bool,
    state: L,
}

impl<L> Deref for Leadership<L> {
    type Target = L;

    #[inline(always)]
    fn deref(&self) -> &L {
        &self.state
    }
}

/// What phase 1 has picked for one index.
#[derive(Clone, Debug)]
pub struct RecoveredBatch {
    pub batch: Batch,
    /// Whether the batch is known to be chosen, and so needs no vote.
    pub is_chosen: bool,
}

impl<L> Leadership<L> {
    /// The index of this leader's next proposal.
    pub fn next_index(&self) -> Index {
        self.next_index
    }

    /// What phase 1 has picked for the next index; `None` above the recovered range, where any batch is safe.
    #[inline]
    pub fn next_recovered_batch(&self) -> Option<&RecoveredBatch> {
        self.recovered_batches.front()
    }

    /// Whether a read that waits for `index` sees every batch that any member has executed, provided that no later view
    /// exists. The last proposed index always qualifies. The commit index qualifies only if no delegate can be ahead of
    /// the leader.
    pub fn covers_all_commits(&self, index: Index, commit_index: Index) -> bool {
        self.has_recovered && (index.next() == self.next_index || !self.has_delegated && index == commit_index)
    }

    /// The digest of the only batch that this view proposes at `index`. Returns `None` if the index was committed long
    /// ago, or if no batch has been assigned to it yet.
    fn digest(&self, index: Index) -> Option<Digest> {
        match index.0.checked_sub(self.next_index.0) {
            Some(ahead) => self.recovered_batches.get(usize::try_from(ahead).ok()?).map(|picked| picked.batch.digest()),
            None => {
                self.proposed_digests.iter().nth_back(usize::try_from(self.next_index.0 - index.0 - 1).ok()?).copied()
            }
        }
    }
}

/// A leader's permission to propose one batch at its next index, which is within the window and the epoch.
///
/// A slot borrows [`Paxos`] exclusively, so the member cannot lose its leadership before it has used the slot.
#[derive(Debug)]
pub struct ProposalSlot<'a, L> {
    leadership: &'a mut Leadership<L>,
    view: View,
    commit_index: Index,
}

impl<L> ProposalSlot<'_, L> {
    pub fn index(&self) -> Index {
        self.leadership.next_index
    }

    /// The batch that must be proposed in this slot, if it belongs to the recovered range.
    pub fn recovered(&self) -> Option<&RecoveredBatch> {
        self.leadership.next_recovered_batch()
    }

    pub fn leader_mut(&mut self) -> &mut L {
        &mut self.leadership.state
    }

    /// Assigns the index to the batch with this digest. The caller sends the proposal, and also accepts it locally.
    pub fn propose(self, recorder: &mut impl Recorder, digest: Digest) -> Tally {
        let recovered = self.recovered().is_some();
        let proposal @ Proposal { view, index, .. } = self.take_index(digest);
        recorder.emit_event(NodeEvent::Proposed { view, index, digest, recovered });
        Tally::new(proposal)
    }

    fn take_index(self, digest: Digest) -> Proposal {
        let Self { leadership, view, commit_index } = self;
        let picked = leadership.recovered_batches.pop_front();
        assert!(
            picked.is_none_or(|picked| picked.batch.digest() == digest),
            "follows_phase1: the picked batch is proposed"
        );
        let index = leadership.next_index;
        leadership.next_index = index.next();
        leadership.proposed_digests.push_back(digest);
        while leadership.proposed_digests.len() as u64 > index.0.saturating_sub(commit_index.0) {
            leadership.proposed_digests.pop_front();
        }
        Proposal { view, index, digest }
    }
}

/// The members that have durably accepted one proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tally {
    proposal: Proposal,
    accepted: NodeSet,
    is_chosen: bool,
}

impl Tally {
    fn new(proposal: Proposal) -> Self {
        Self { proposal, accepted: NodeSet::EMPTY, is_chosen: false }
    }

    pub fn proposal(&self) -> Proposal {
        self.proposal
    }

    pub fn accepted(&self) -> NodeSet {
        self.accepted
    }

    pub fn is_chosen(&self) -> bool {
        self.is_chosen
    }

    /// Finishes the tally if `chosen`, which a delegate has reported, is about this proposal. Returns true unless it is
    /// about another proposal or the tally was already finished.
    pub fn close(&mut self, chosen: Chosen) -> bool {
        chosen.proposal() == self.proposal && !mem::replace(&mut self.is_chosen, true)
    }
}

impl<R: RoleState> Paxos<R> {
    // ---- The role.

    #[inline(always)]
    pub fn role(&self) -> &Proposer<R> {
        &self.proposer
    }

    #[inline(always)]
    pub fn leader(&self) -> Option<&Leadership<R::Leader>> {
        if let Proposer::Leader(leadership) = &self.proposer { Some(leadership) } else { None }
    }

    /// The caller's part of the leader's state, if this member leads.
    #[inline(always)]
    pub fn leader_mut(&mut self) -> Option<&mut R::Leader> {
        if let Proposer::Leader(leadership) = &mut self.proposer { Some(&mut leadership.state) } else { None }
    }

    pub fn pre_candidate_mut(&mut self) -> Option<&mut R::PreCandidate> {
        if let Proposer::PreCandidate(state) = &mut self.proposer { Some(state) } else { None }
    }

    /// Makes this member a pre-candidate. Like [`Paxos::resign`], that is safe at any time.
    pub fn begin_pre_vote(&mut self, state: R::PreCandidate) {
        self.proposer = Proposer::PreCandidate(state);
    }

    // ---- Phase 1.

    /// Whether this member may become a candidate. A leader needs the service's state and all entries of earlier
    /// epochs, because the voters of this epoch cannot decide those entries.
    pub fn may_campaign(&self) -> bool {
        !self.has_lost_state && self.log.commit_index().next() >= self.epoch_start
    }

    /// Becomes a candidate by promising a new view that belongs to this member. Once the promise is durable, the caller
    /// passes the result to [`Paxos::prepare`].
    pub fn campaign(&mut self, recorder: &mut impl Recorder, view: View, state: R::Candidate) -> AfterSync<Campaign> {
        assert!(view.node == self.me, "new_view: a candidate owns its view");
        assert!(self.may_campaign(), "after_earlier_epochs: a candidate has their entries, and the state");
        _ = self.promise(recorder, view);
        self.proposer = Proposer::Candidate(Box::new(Candidacy { phase1: None, state }));
        AfterSync::new(Campaign { view, from: self.log.commit_index().next(), known_chosen: self.known_commit_index() })
    }

    /// Begins to collect promises. Returns the first index for `Prepare`, or `None` if this candidacy was given up
    /// during the sync.
    pub fn prepare(&mut self, recorder: &mut impl Recorder, campaign: Campaign) -> Option<Index> {
        let Proposer::Candidate(candidacy) = &mut self.proposer else { return None };
        if candidacy.phase1.is_some() || campaign.view != self.promised {
            return None;
        }
        candidacy.phase1 = Some(Phase1 { campaign, replies: BTreeMap::new() });
        recorder.emit_event(NodeEvent::Candidate { view: campaign.view });
        Some(campaign.from)
    }

    fn phase1(&self) -> Option<&Phase1> {
        if let Proposer::Candidate(candidacy) = &self.proposer { candidacy.phase1.as_ref() } else { None }
    }

    fn phase1_mut(&mut self) -> Option<&mut Phase1> {
        if let Proposer::Candidate(candidacy) = &mut self.proposer { candidacy.phase1.as_mut() } else { None }
    }

    pub fn is_candidate(&self) -> bool {
        matches!(self.proposer, Proposer::Candidate(_))
    }

    /// Whether this member has sent `Prepare` for `view`, and is still collecting the replies.
    pub fn is_collecting_promises(&self, view: View) -> bool {
        self.phase1().is_some() && view == self.promised
    }

    /// Whether at least one chunk of the reply of `peer` has arrived in the current candidacy.
    pub fn has_reply_from(&self, peer: NodeId) -> bool {
        self.phase1().is_some_and(|phase1| phase1.replies.contains_key(&peer))
    }

    /// The first index that `peer` has yet to report. Returns `None` if its reply is complete, or if this member is not
    /// collecting promises.
    pub fn first_unreported_index(&self, peer: NodeId) -> Option<Index> {
        let Phase1 { campaign, replies } = self.phase1()?;
        replies.get(&peer).map_or(Some(campaign.from), |reply| (!reply.is_complete).then_some(reply.covered_until))
    }

    /// Adds the next chunk of a member's report.
    pub fn collect(&mut self, chunk: PromiseChunk) -> Result<(), Ignored> {
        let from = chunk.sender();
        let promise = chunk.into_promise();
        if !self.is_collecting_promises(promise.view) {
            return Err(Ignored::Unsolicited);
        }
        let phase1 = self.phase1_mut().ok_or(Ignored::Unsolicited)?;
        let first = phase1.campaign.from;
        phase1
            .replies
            .entry(from)
            .or_insert_with(|| PromiseReply { covered_until: first, ..PromiseReply::default() })
            .add(promise)
    }

    /// Records that `peer` has no snapshot to send. Returns whether the current candidacy has a reply from that peer,
    /// and so is affected.
    pub fn record_peer_lost_state(&mut self, peer: NodeId) -> bool {
        let Some(phase1) = self.phase1_mut() else { return false };
        phase1.replies.get_mut(&peer).map(|reply| reply.has_lost_state = true).is_some()
    }

    /// Becomes the leader if the replies decide every index above the commit index. `fetched` supplies the batches of
    /// which the replies contain only the digests. `new_leader` builds the caller's state from the quorums and the
    /// members that have promised.
    pub fn lead(
        &mut self,
        recorder: &mut impl Recorder,
        fetched: &BTreeMap<Index, Batch>,
        new_leader: impl FnOnce(&QuorumSystem, NodeSet) -> R::Leader,
    ) -> ElectionOutcome {
        let Some(Phase1 { campaign, replies }) = self.phase1() else { return ElectionOutcome::Wait };
        let view = campaign.view;
        let first = self.log.commit_index().next();
        let quorums = self.configuration.quorums();
        let mut replies = replies.clone();
        replies.retain(|_, reply| reply.is_complete);
        // The candidate's own report needs no further sync: `Campaign` has waited for all earlier acceptances, and a
        // candidate accepts nothing.
        let own_reply =
            replies.entry(self.me).insert_entry(PromiseReply { covered_until: first, ..PromiseReply::default() });
        own_reply.into_mut().add(self.chunk(view, first, usize::MAX)).expect("the own report is well-formed");
        let promisers: NodeSet = replies.keys().copied().collect();
        if !quorums.has_phase1_quorum(promisers) {
            return ElectionOutcome::Wait;
        }
        let end = replies.values().map(|reply| reply.end).fold(first, Index::max);
        let required = RequiredReports::for_election(quorums);
        let mut plan = VecDeque::new();
        let mut wanted = Wanted::new();
        for index in (first.0..end.0).map(Index) {
            match pick(index, quorums, required, campaign.known_chosen, &replies, fetched.get(&index)) {
                Decision::Propose(batch) => plan.push_back(RecoveredBatch { batch, is_chosen: false }),
                Decision::Committed(batch) => plan.push_back(RecoveredBatch { batch, is_chosen: true }),
                Decision::Fetch(digest, holders) => _ = wanted.insert(index, (digest, holders)),
                Decision::Wait => return ElectionOutcome::Wait,
                Decision::Install(node) => {
                    self.record_chosen(replies[&node].compacted_through);
                    return ElectionOutcome::Install(node);
                }
            }
        }
        if !wanted.is_empty() {
            return ElectionOutcome::Fetch(wanted);
        }
        if !rules_out_later_entries(quorums, required, &replies) {
            return ElectionOutcome::Wait;
        }
        recorder.emit_event(NodeEvent::Leading { view, recovered: first.plus(plan.len() as u64).minus(1) });
        self.proposer = Proposer::Leader(Box::new(Leadership {
            next_index: first,
            proposed_digests: VecDeque::new(),
            recovered_batches: plan,
            has_recovered: false,
            has_delegated: false,
            state: new_leader(quorums, promisers),
        }));
        ElectionOutcome::Elected
    }

    /// Gives up the candidacy or the leadership. That is safe at any time, and the member never leads that view again.
    /// Returns the previous role, so that the caller can clean up its state.
    #[must_use]
    #[inline]
    pub fn resign(&mut self) -> Proposer<R> {
        mem::replace(&mut self.proposer, Proposer::Follower)
    }

    // ---- Phase 2.

    pub fn is_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// Whether this member leads, and its next index is within the window (H9) and the epoch (H10). A configuration
    /// change takes effect one window after its index, so the window ensures that a leader knows the end of its epoch
    /// in time.
    #[inline]
    pub fn may_propose(&self) -> bool {
        self.leader().is_some_and(|&Leadership { next_index: next, .. }| {
            next <= self.log.commit_index().plus(self.configuration.window())
                && self.epoch_boundary().is_none_or(|boundary| next <= boundary)
        })
    }

    /// The slot for the next proposal; `None` unless this member [may propose](Paxos::may_propose).
    #[inline]
    pub fn next_slot(&mut self) -> Option<ProposalSlot<'_, R::Leader>> {
        if !self.may_propose() {
            return None;
        }
        let Proposer::Leader(leadership) = &mut self.proposer else { return None };
        Some(ProposalSlot { leadership, view: self.promised, commit_index: self.log.commit_index() })
    }

    /// Commits the next batch of the recovered range without a vote, if phase 1 has shown that it is chosen. Returns
    /// `None` if there is no such batch, or no slot for it.
    pub fn commit_recovered(&mut self, recorder: &mut impl Recorder) -> Result<Option<Tally>, Diverged> {
        let Some(slot) = self.next_slot() else { return Ok(None) };
        let Some(RecoveredBatch { batch, is_chosen: true }) = slot.recovered().cloned() else { return Ok(None) };
        let proposal = slot.take_index(batch.digest());
        self.commit_batch(recorder, proposal.index, &batch, Learned::Recovered)?;
        Ok(Some(Tally { is_chosen: true, ..Tally::new(proposal) }))
    }

    /// Whether this member campaigns or leads, but has not proposed this batch. If such a batch arrives in this
    /// member's own view, then a clone of this member is using the same view.
    pub(super) fn has_not_proposed(&self, index: Index, digest: Digest) -> bool {
        self.is_candidate() || self.is_overtaken_by(index, digest)
    }

    /// Records that the leader lets another member, a *delegate*, send a proposal and count its votes. A delegate
    /// decides nothing, because whether a quorum has accepted is a fact about the acceptors. So several members may
    /// count the votes for one proposal, and any of them may crash.
    pub fn delegate(&mut self) {
        if let Proposer::Leader(leadership) = &mut self.proposer {
            leadership.has_delegated = true;
        }
    }

    /// Starts a tally for a proposal that the leader has delegated to this member.
    pub fn count_as_delegate(&self, delegated: DelegatedProposal) -> Tally {
        let proposal = delegated.proposal();
        assert!(proposal.view == self.promised, "a delegate counts with the quorums of the promised view");
        Tally::new(proposal)
    }

    /// Counts a vote. Returns the evidence that the batch is chosen, if this is the vote that completes a quorum.
    #[inline]
    pub fn count(&self, recorder: &mut impl Recorder, tally: &mut Tally, vote: Vote) -> Option<Chosen> {
        let accepted = vote.proposal();
        if accepted != tally.proposal || !tally.accepted.insert(vote.voter()) || tally.is_chosen {
            recorder.emit_event(NodeEvent::Ignored(Ignored::Duplicate));
            return None;
        }
        if !self.configuration.quorums().has_phase2_quorum(tally.accepted) {
            return None;
        }
        tally.is_chosen = true;
        let Proposal { view, index, digest } = tally.proposal;
        recorder.emit_event(NodeEvent::Chosen { view, index, digest });
        Some(Chosen::counted(accepted))
    }

    // ---- The commit index of the view.

    /// Whether the recovered range and everything proposed after it is committed, but [`Paxos::finish_recovery`] has
    /// not been called yet.
    #[inline]
    pub fn may_finish_recovery(&self) -> bool {
        self.leader().is_some_and(|leadership| {
            let end = leadership.next_index.plus(leadership.recovered_batches.len() as u64);
            !leadership.has_recovered && self.log.commit_index().next() >= end
        })
    }

    /// Records that the recovered range is committed. From now on the commit index covers everything that an earlier
    /// view has chosen, or ever will. Returns the caller's part of the leader's state. Does nothing unless
    /// [`Paxos::may_finish_recovery`] is true.
    pub fn finish_recovery(&mut self) -> Option<&mut R::Leader> {
        if !self.may_finish_recovery() {
            return None;
        }
        let Proposer::Leader(leadership) = &mut self.proposer else { return None };
        leadership.has_recovered = true;
        Some(&mut leadership.state)
    }

    /// Whether this member leads, and has committed its recovered range.
    #[inline]
    pub fn has_recovered(&self) -> bool {
        self.leader().is_some_and(|leadership| leadership.has_recovered)
    }

    /// The commit index to put in this leader's messages, or zero until it has recovered. It means that everything
    /// *this view* has proposed up to that index is chosen. That stays true because an
    /// [overtaken](Paxos::is_overtaken_by) leader resigns.
    pub fn advertised_commit_index(&self) -> Index {
        if self.has_recovered() { self.log.commit_index() } else { Index::ZERO }
    }

    /// The view and commit index that a member with an incomplete log needs for [`Paxos::set_repair_target`]. Only a
    /// leader that has committed its recovered range can provide them.
    pub fn answer_repair(&self) -> Option<(View, Index)> {
        self.has_recovered().then(|| (self.promised, self.log.commit_index()))
    }

    /// Whether this member leads, and the fact that this batch is chosen at `index` proves that a later view exists.
    /// That is the case if the leader has another batch at that index, or none yet (H1). If a later view chose the same
    /// batch, everything that this leader advertises stays true.
    pub fn is_overtaken_by(&self, index: Index, digest: Digest) -> bool {
        index > self.log.commit_index()
            && self.leader().is_some_and(|leadership| leadership.digest(index) != Some(digest))
    }
}
