//! The proposer campaigns, leads, proposes and counts. All its state is in memory, and ends with its view.
//!
//! Each view belongs to one member. That member opens only views above its promise, and the new promise is durable
//! before `Prepare` leaves. So no view is led twice, not even after a crash. A leader gives each index one batch.
//! So a view and an index determine the batch, and the leader may send a proposal before its own disk has synced.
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
    /// The first index that `Prepare` asks about. Everything below it is committed here.
    from: Index,
    /// Every index up to this one was known to be chosen before `Prepare` was sent.
    known_chosen: Index,
}

/// The state of a candidate. It dereferences to the caller's part of that state.
#[derive(Clone, Debug)]
pub struct Candidacy<C> {
    /// `None` until the promise of its own view is durable.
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

/// What the answers so far allow a candidate to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Wait,
    /// It needs a snapshot. This member has compacted its log; if it sends none, the caller asks the others.
    Install(NodeId),
    Fetch(Wanted),
    Elected,
}

/// The state of a leader. It dereferences to the caller's part of that state.
///
/// Only [`Paxos::lead`] creates it, and it ends with the view. So a function that takes `&Leadership` runs only at a
/// leader.
#[derive(Clone, Debug)]
pub struct Leadership<L> {
    /// The index of the next proposal.
    next: Index,
    /// The digests of the proposals right below `next`. They include all that are above the commit index.
    proposed: VecDeque<Digest>,
    /// The rest of the recovered range, from `next` on.
    plan: VecDeque<RecoveredBatch>,
    /// Whether the recovered range is committed.
    has_recovered: bool,
    /// Whether other members count too, and so may know before the leader that a batch is chosen.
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
        self.next
    }

    /// What phase 1 has picked for the next index; `None` above the recovered range, where any batch is safe.
    #[inline]
    pub fn next_recovered(&self) -> Option<&RecoveredBatch> {
        self.plan.front()
    }

    /// Whether a read that waits for `index` sees every batch that any member has executed, unless a later view exists.
    pub fn covers_commits(&self, index: Index, commit_index: Index) -> bool {
        self.has_recovered && (index.next() == self.next || !self.has_delegated && index == commit_index)
    }

    /// The one batch of this view at `index`, unless the index is committed long since or not reached yet.
    fn digest(&self, index: Index) -> Option<Digest> {
        match index.0.checked_sub(self.next.0) {
            Some(ahead) => self.plan.get(usize::try_from(ahead).ok()?).map(|picked| picked.batch.digest()),
            None => self.proposed.iter().nth_back(usize::try_from(self.next.0 - index.0 - 1).ok()?).copied(),
        }
    }
}

/// A leader's permission to propose one batch at its next index, which is within the window and the epoch.
///
/// A slot borrows [`Paxos`] exclusively, so the member cannot lose its leadership before it has used the slot.
#[derive(Debug)]
pub struct Slot<'a, L> {
    leadership: &'a mut Leadership<L>,
    view: View,
    commit_index: Index,
}

impl<L> Slot<'_, L> {
    pub fn index(&self) -> Index {
        self.leadership.next
    }

    /// The batch that must be proposed in this slot, if it belongs to the recovered range.
    pub fn recovered(&self) -> Option<&RecoveredBatch> {
        self.leadership.next_recovered()
    }

    pub fn leader_mut(&mut self) -> &mut L {
        &mut self.leadership.state
    }

    /// Gives the index to the batch with this digest. The caller sends the proposal, and accepts it here too.
    pub fn propose(self, recorder: &mut impl Recorder, digest: Digest) -> Tally {
        let recovered = self.recovered().is_some();
        let proposal @ Proposal { view, index, .. } = self.take_index(digest);
        recorder.emit_event(NodeEvent::Proposed { view, index, digest, recovered });
        Tally::new(proposal)
    }

    fn take_index(self, digest: Digest) -> Proposal {
        let Self { leadership, view, commit_index } = self;
        let picked = leadership.plan.pop_front();
        assert!(picked.is_none_or(|it| it.batch.digest() == digest), "follows_phase1: the picked batch is proposed");
        let index = leadership.next;
        leadership.next = index.next();
        leadership.proposed.push_back(digest);
        while leadership.proposed.len() as u64 > index.0.saturating_sub(commit_index.0) {
            leadership.proposed.pop_front();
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

    /// Ends the count if a delegate has reported this proposal as `chosen`. Returns whether that is news.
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

    /// A leader needs the state, and the entries of earlier epochs: the voters of this epoch cannot decide those.
    pub fn may_campaign(&self) -> bool {
        !self.has_lost_state && self.log.commit_index().next() >= self.epoch_start
    }

    /// Promises a new view of this member.
    pub fn campaign(&mut self, recorder: &mut impl Recorder, view: View, state: R::Candidate) -> AfterSync<Campaign> {
        assert!(view.node == self.me, "new_view: a candidate owns its view");
        assert!(self.may_campaign(), "after_earlier_epochs: a candidate has their entries, and the state");
        _ = self.promise(recorder, view);
        self.proposer = Proposer::Candidate(Box::new(Candidacy { phase1: None, state }));
        AfterSync::new(Campaign { view, from: self.log.commit_index().next(), known_chosen: self.known_commit_index() })
    }

    /// Begins to collect promises. Returns the first index for `Prepare`; `None` if the candidacy has ended meanwhile.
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

    /// Whether `Prepare` of `view` is sent, and its answers still count.
    pub fn collects(&self, view: View) -> bool {
        self.phase1().is_some() && view == self.promised
    }

    pub fn has_heard(&self, peer: NodeId) -> bool {
        self.phase1().is_some_and(|phase1| phase1.replies.contains_key(&peer))
    }

    /// The first index that `peer` has yet to report; `None` if it owes nothing.
    pub fn unreported(&self, peer: NodeId) -> Option<Index> {
        let Phase1 { campaign, replies } = self.phase1()?;
        replies.get(&peer).map_or(Some(campaign.from), |answer| (!answer.complete).then_some(answer.covered))
    }

    /// Adds the next chunk of a member's report.
    pub fn collect(&mut self, chunk: PromiseChunk) -> Result<(), Ignored> {
        let from = chunk.sender();
        let promise = chunk.into_promise();
        if !self.collects(promise.view) {
            return Err(Ignored::Unsolicited);
        }
        let phase1 = self.phase1_mut().ok_or(Ignored::Unsolicited)?;
        let first = phase1.campaign.from;
        phase1
            .replies
            .entry(from)
            .or_insert_with(|| PromiseReply { covered: first, ..PromiseReply::default() })
            .add(promise)
    }

    /// Records that `peer` has no snapshot to send. Returns whether that concerns a candidacy.
    pub fn peer_has_lost_state(&mut self, peer: NodeId) -> bool {
        let Some(phase1) = self.phase1_mut() else { return false };
        phase1.replies.get_mut(&peer).map(|answer| answer.has_lost_state = true).is_some()
    }

    /// Becomes the leader if the answers decide every index above the commit index. `fetched` supplies the bytes of
    /// batches that the answers name only by their digests. `new_leader` builds the caller's state from the quorums
    /// and the members that have promised.
    pub fn lead(
        &mut self,
        recorder: &mut impl Recorder,
        fetched: &BTreeMap<Index, Batch>,
        new_leader: impl FnOnce(&QuorumSystem, NodeSet) -> R::Leader,
    ) -> Outcome {
        let Some(Phase1 { campaign, replies }) = self.phase1() else { return Outcome::Wait };
        let view = campaign.view;
        let first = self.log.commit_index().next();
        let quorums = self.configuration.quorums();
        let mut replies = replies.clone();
        replies.retain(|_, answer| answer.complete);
        // The own report is durable: `Campaign` has waited for all acceptances, and a candidate accepts nothing.
        let own = replies.entry(self.me).insert_entry(PromiseReply { covered: first, ..PromiseReply::default() });
        own.into_mut().add(self.chunk(view, first, usize::MAX)).expect("the own report is well-formed");
        let promisers: NodeSet = replies.keys().copied().collect();
        if !quorums.has_phase1_quorum(promisers) {
            return Outcome::Wait;
        }
        let end = replies.values().map(|answer| answer.end).fold(first, Index::max);
        let required = RequiredReports::for_election(quorums);
        let mut plan = VecDeque::new();
        let mut wanted = Wanted::new();
        for index in (first.0..end.0).map(Index) {
            match pick(index, quorums, required, campaign.known_chosen, &replies, fetched.get(&index)) {
                Decision::Propose(batch) => plan.push_back(RecoveredBatch { batch, is_chosen: false }),
                Decision::Committed(batch) => plan.push_back(RecoveredBatch { batch, is_chosen: true }),
                Decision::Fetch(digest, holders) => _ = wanted.insert(index, (digest, holders)),
                Decision::Wait => return Outcome::Wait,
                Decision::Install(node) => {
                    self.record_chosen(replies[&node].compacted_through);
                    return Outcome::Install(node);
                }
            }
        }
        if !wanted.is_empty() {
            return Outcome::Fetch(wanted);
        }
        if !rules_out_later_entries(quorums, required, &replies) {
            return Outcome::Wait;
        }
        recorder.emit_event(NodeEvent::Leading { view, recovered: first.plus(plan.len() as u64).minus(1) });
        self.proposer = Proposer::Leader(Box::new(Leadership {
            next: first,
            proposed: VecDeque::new(),
            plan,
            has_recovered: false,
            has_delegated: false,
            state: new_leader(quorums, promisers),
        }));
        Outcome::Elected
    }

    /// Gives up the candidacy or the leadership. That is safe at any time, and there is no way back into the view.
    /// Returns the role that has ended, so that the caller can clean up after it.
    #[must_use]
    #[inline]
    pub fn resign(&mut self) -> Proposer<R> {
        mem::replace(&mut self.proposer, Proposer::Follower)
    }

    // ---- Phase 2.

    pub fn is_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// Whether the next index is within the window (H9) and the epoch (H10). A change of the configuration takes effect
    /// one window after its index, so the window ensures that a leader knows the boundary in time.
    #[inline]
    pub fn may_propose(&self) -> bool {
        self.leader().is_some_and(|&Leadership { next, .. }| {
            next <= self.log.commit_index().plus(self.configuration.window())
                && self.epoch_boundary().is_none_or(|boundary| next <= boundary)
        })
    }

    /// The slot for the next proposal; `None` unless this member [may propose](Paxos::may_propose).
    #[inline]
    pub fn next_slot(&mut self) -> Option<Slot<'_, R::Leader>> {
        if !self.may_propose() {
            return None;
        }
        let Proposer::Leader(leadership) = &mut self.proposer else { return None };
        Some(Slot { leadership, view: self.promised, commit_index: self.log.commit_index() })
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

    /// Whether this member campaigns or leads, and has not proposed this batch. Then a clone of it uses the same view.
    pub(super) fn has_not_proposed(&self, index: Index, digest: Digest) -> bool {
        self.is_candidate() || self.is_overtaken_by(index, digest)
    }

    /// Lets another member, a *delegate*, send a proposal and count for it. A delegate decides nothing: whether a
    /// quorum has accepted is a fact about the acceptors. So several members may count one proposal, and each may
    /// crash.
    pub fn delegate(&mut self) {
        if let Proposer::Leader(leadership) = &mut self.proposer {
            leadership.has_delegated = true;
        }
    }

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

    /// Whether the recovered range, and whatever was proposed after it, has just become committed.
    #[inline]
    pub fn may_finish_recovery(&self) -> bool {
        self.leader().is_some_and(|leadership| {
            let end = leadership.next.plus(leadership.plan.len() as u64);
            !leadership.has_recovered && self.log.commit_index().next() >= end
        })
    }

    /// From now on the commit index covers everything that an earlier view has chosen, or ever will.
    /// Returns the caller's state of the leader. Does nothing unless [`Paxos::may_finish_recovery`] is true.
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

    /// The commit index for this leader's messages, zero until it has recovered. It says: up to here, what *this view*
    /// has proposed is chosen. That stays true because an [overtaken](Paxos::is_overtaken_by) leader resigns.
    pub fn advertised_commit_index(&self) -> Index {
        if self.has_recovered() { self.log.commit_index() } else { Index::ZERO }
    }

    /// The arguments of [`Paxos::set_repair_target`], if this member can give them.
    pub fn answer_repair(&self) -> Option<(View, Index)> {
        self.has_recovered().then(|| (self.promised, self.log.commit_index()))
    }

    /// Whether this member leads, and a batch that is chosen at `index` proves that a later view exists: the leader has
    /// another batch there, or none yet (H1). If a later view chose the same batch, all that this one says stays true.
    pub fn is_overtaken_by(&self, index: Index, digest: Digest) -> bool {
        index > self.log.commit_index() && self.leader().is_some_and(|it| it.digest(index) != Some(digest))
    }
}
