//! Value selection in phase 1: what a new leader must propose at each index, given the replies of a phase 1 quorum.
//!
//! The rule for an index k is that of *Paxos Made Simple* (P2c), extended to flexible quorums and to replies from
//! members that have lost data:
//! 1. If a reply reports k as committed, that batch is the decision.
//! 2. An `unknown(w, digest)` (a record of which only the header survived) counts as `accepted(w, batch)` if any reply
//!    holds a batch with that digest.
//! 3. Let u be the highest view in which any reply has an acceptance at k. Let M be the members that might hide an
//!    acceptance in a view above u: those that have not replied, those that cannot identify every lost record, those
//!    with an `unknown` above u, and those that have compacted k away and so no longer report what they accepted there.
//!    - If M contains a phase 2 quorum, a batch may have been chosen in a view above u without any reply showing it.
//!      The candidate must wait.
//!    - Otherwise no batch is or ever will be chosen in a view between u and the candidate's view, because every member
//!      outside M has promised. Propose the batch that was accepted in u. If a batch was chosen in u or in a lower
//!      view, it is the same batch, by induction over the views from that view up to u. Propose a no-op only if no
//!      reply has an acceptance and no member has compacted k away.
//!    - If a member has compacted k away, then k is committed. In that case the candidate needs a snapshot if the other
//!      members report no acceptance, or if M contains a phase 2 quorum.
//! 4. A reply may contain only the digest of the *committed* batch, from a header or a recent compaction. Then no other
//!    batch may be picked. If no reply holds that batch, the candidate waits or installs a snapshot.
//!
//! If k was known to be chosen when the candidacy began, then the batch accepted in u is the chosen batch.
//! Proof: when the candidacy began, some phase 2 quorum A had durably accepted a batch b at k in one view v.
//! - If v is above the candidate's view, all members of A had promised v before the candidate sent its `Prepare`, so
//!   none of them replies. Then A lies within M, and the candidate waits. (v cannot be the candidate's own view,
//!   because that view is used for only one candidacy, and nothing was proposed in it before the candidacy began.)
//! - Otherwise take any member of A outside M. It accepted (v, b) before it promised, has not compacted k away, and can
//!   identify everything it lost. So it reports an acceptance in v or above, or an `unknown` in a view from v to u.
//!   Hence u is at least v, and every view from v onwards proposes b at k.
//!
//! This proof does not require phase 1 quorums to intersect each other. It does need k to be known as chosen *before*
//! the candidacy: otherwise A might have accepted above the candidate's view *after* some of its members had promised.
//! Deciding k in this way matters because members that have compacted k away no longer vote for it.
//!
//! The replies may be of different ages. A promise is binding as soon as it is given, so a member accepts nothing in a
//! lower view after it has replied. A later reply that reports an index as committed only confirms the decision.
//!
//! # Omitted batches
//! A promise may carry only a batch's digest. The rule needs only views and digests, so the decision is the same. The
//! candidate then fetches the one batch that was decided, if it lacks that batch.
//!
//! # Disks that ignore syncs
//! A disk that acknowledges syncs without performing them may lose an acceptance without a trace. The cluster survives
//! such a loss if each pair of a phase 1 quorum and a phase 2 quorum shares a member with an honest disk. But the
//! candidate must learn what that member has accepted at k, so the member must be outside M. Therefore a second
//! condition is added: the members outside M must contain a phase 1 quorum. Until they do, the candidate waits or
//! installs a snapshot. This condition applies only where it can help. Two majorities of four members share two of
//! them, so one honest disk remains. Two majorities of three may share only one.
//!
//! There is one exception. If all members have replied and none can send a snapshot of k, then waiting reveals nothing
//! more, and rule 3 alone applies. Otherwise one corrupted disk would stop a cluster of two members permanently.

use crate::{
    batch::Batch,
    ids::{Digest, Index, NodeId, NodeSet, View},
    interface::Ignored,
    message::{Promise, PromiseEntry},
    quorum::QuorumSystem,
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The complete reply of one member to `Prepare`, collected from its chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PromiseReply {
    /// The chunks that have arrived so far cover all of the member's entries below this index.
    pub covered_until: Index,
    /// One past the last index at which the member holds anything.
    pub end: Index,
    /// The member has compacted everything up to and including this index.
    pub compacted_through: Index,
    /// The member knows everything up to here to be committed.
    pub commit_index: Index,
    /// Up to this index, the member may have lost records that it cannot identify.
    pub lost_through: Index,
    /// Whether the member has requested a snapshot after it sent this reply. That shows that the member has lost its
    /// state, so it has no snapshot to send.
    pub has_lost_state: bool,
    pub entries: BTreeMap<Index, PromiseEntry>,
    /// Whether all chunks have arrived.
    pub is_complete: bool,
}

impl PromiseReply {
    /// Adds the next chunk, which must begin where the previous one ended.
    pub(super) fn add(&mut self, chunk: Promise) -> Result<(), Ignored> {
        if self.is_complete || chunk.from != self.covered_until {
            return Err(Ignored::Duplicate);
        }
        if chunk.to < chunk.from || chunk.entries.iter().any(|entry| !(chunk.from..chunk.to).contains(&entry.index)) {
            return Err(Ignored::OutOfRange);
        }
        self.covered_until = chunk.to;
        self.end = self.end.max(chunk.end);
        self.commit_index = self.commit_index.max(chunk.commit_index);
        self.compacted_through = self.compacted_through.max(chunk.compacted_through);
        self.lost_through = self.lost_through.max(chunk.lost_through);
        self.entries.extend(chunk.entries.into_iter().map(|entry| (entry.index, entry)));
        self.is_complete = self.covered_until >= self.end;
        Ok(())
    }
}

/// What a new leader does at one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The batch is known to be committed and needs no vote.
    Committed(Batch),
    /// Propose this batch in the new view. It is a no-op if nothing was ever accepted.
    Propose(Batch),
    /// The index is committed and compacted, so the candidate must install a snapshot from the given member.
    Install(NodeId),
    /// The batch with this digest is decided, and only these members have it.
    Fetch(Digest, NodeSet),
    /// The replies so far are not enough to decide.
    Wait,
}

impl Decision {
    /// The batch decided on, if there is one.
    pub fn batch(&self) -> Option<&Batch> {
        match self {
            Decision::Committed(batch) | Decision::Propose(batch) => Some(batch),
            Decision::Wait | Decision::Install(_) | Decision::Fetch(..) => None,
        }
    }
}

/// Which members must report all their acceptances before a candidate may decide an index.
#[derive(Clone, Copy, Debug)]
pub enum RequiredReports {
    /// At least one member of each phase 2 quorum must report. That is sufficient if no disk has ignored a sync.
    OneOfEachPhase2Quorum,
    /// A phase 1 quorum must report. That tolerates disks that ignore syncs. If all members have replied and none can
    /// send a snapshot, [`Self::OneOfEachPhase2Quorum`] applies instead.
    Phase1Quorum,
}

impl RequiredReports {
    /// The requirement for an election. If two quorums share only one member, no rule can tolerate that member's disk
    /// ignoring syncs. If that is true of every voter, the weaker requirement applies.
    pub fn for_election(quorums: &QuorumSystem) -> Self {
        if quorums.has_redundant_voter() { Self::Phase1Quorum } else { Self::OneOfEachPhase2Quorum }
    }

    /// Whether the required reports have arrived. `hiding` is the set M of rule 3 in the module documentation.
    fn are_present(self, quorums: &QuorumSystem, hiding: NodeSet, can_learn_more: bool) -> bool {
        match self {
            Self::Phase1Quorum if can_learn_more => quorums.has_phase1_quorum(quorums.members().difference(hiding)),
            Self::Phase1Quorum | Self::OneOfEachPhase2Quorum => !quorums.has_phase2_quorum(hiding),
        }
    }
}

/// Decides index `k` from the complete replies. Everything up to `known_chosen` was chosen before `Prepare` was sent. A
/// reply may carry only the digest of a batch; `fetched` is the batch for `k` if the candidate has fetched it.
pub fn pick(
    k: Index,
    quorums: &QuorumSystem,
    required: RequiredReports,
    known_chosen: Index,
    replies: &BTreeMap<NodeId, PromiseReply>,
    fetched: Option<&Batch>,
) -> Decision {
    let complete_replies =
        || replies.iter().filter(|(node, reply)| reply.is_complete && quorums.members().contains(**node));
    let entries: Vec<(NodeId, &PromiseEntry)> =
        complete_replies().filter_map(|(node, reply)| Some((*node, reply.entries.get(&k)?))).collect();
    let holders = |digest| -> NodeSet {
        let holds = |entry: &PromiseEntry| entry.acceptance().is_some_and(|(_, accepted)| accepted == digest);
        entries.iter().filter(|(_, entry)| holds(entry)).map(|(node, _)| *node).collect()
    };
    let digest_if_held = |digest| (!holders(digest).is_empty()).then_some(digest);
    let with_batch = |decision: fn(Batch) -> Decision, digest| {
        let batches = entries.iter().filter_map(|(_, entry)| entry.accepted.as_ref().map(|(_, batch)| batch));
        let batch = batches.chain(fetched).find(|batch| batch.digest() == digest);
        batch.map_or_else(|| Decision::Fetch(digest, holders(digest)), |batch| decision(batch.clone()))
    };
    // Rule 1. It also applies if one member knew the batch to be committed but lost the batch's body, and another
    // member still holds the batch.
    for (_, entry) in &entries {
        if let (true, Some((_, digest))) = (entry.committed, entry.acceptance()) {
            return with_batch(Decision::Committed, digest);
        }
        if let Some(digest) =
            entry.unknown.filter(|unknown| unknown.committed).and_then(|unknown| digest_if_held(unknown.digest))
        {
            return with_batch(Decision::Committed, digest);
        }
    }
    // Rule 2.
    let revealed = entries.iter().filter_map(|(_, entry)| {
        entry.unknown.and_then(|unknown| Some((unknown.view, digest_if_held(unknown.digest)?)))
    });
    let accepted = entries.iter().filter_map(|(_, entry)| entry.acceptance());
    let highest = accepted.chain(revealed).max_by_key(|(view, _)| *view);
    let u = highest.map_or(View::ZERO, |(view, _)| view);
    // Rule 3.
    let silent = voters_without_reply(quorums, replies);
    let mut hiding = silent;
    for (node, reply) in complete_replies() {
        let entry = reply.entries.get(&k);
        let may_have_lost_record = k <= reply.lost_through && !entry.is_some_and(|entry| entry.certain);
        let has_newer_unknown =
            entry.and_then(|entry| entry.unknown).is_some_and(|unknown| unknown.committed || unknown.view > u);
        if may_have_lost_record || has_newer_unknown || k <= reply.compacted_through {
            hiding = hiding.with(*node);
        }
    }
    // An index that any member reports as committed is chosen. It is never filled with a no-op.
    let is_chosen = complete_replies().any(|(_, reply)| k <= reply.commit_index);
    let compacted_by = complete_replies().find(|(_, reply)| k <= reply.compacted_through).map(|(node, _)| *node);
    // Rule 4.
    let is_lost = entries.iter().any(|(_, entry)| entry.unknown.is_some_and(|unknown| unknown.committed));
    let can_install = complete_replies().any(|(_, reply)| k <= reply.compacted_through && !reply.has_lost_state);
    let may_be_hidden = is_lost || !required.are_present(quorums, hiding, can_install || !silent.is_empty());
    match highest {
        _ if may_be_hidden => compacted_by.map_or(Decision::Wait, Decision::Install),
        Some((_, digest)) if k <= known_chosen => with_batch(Decision::Committed, digest),
        Some((_, digest)) => with_batch(Decision::Propose, digest),
        None if compacted_by.is_none() && !is_chosen && k > known_chosen => Decision::Propose(Batch::noop()),
        None => compacted_by.map_or(Decision::Wait, Decision::Install),
    }
}

/// Whether the replies prove that nothing is chosen above the highest index that they report. Only members that did not
/// reply, or that know no bound for their lost records, could hide something there.
pub fn rules_out_later_entries(
    quorums: &QuorumSystem,
    required: RequiredReports,
    replies: &BTreeMap<NodeId, PromiseReply>,
) -> bool {
    let fully_reported: NodeSet = replies
        .iter()
        .filter(|(_, reply)| reply.is_complete && reply.lost_through <= reply.end.minus(1))
        .map(|(node, _)| *node)
        .collect();
    required.are_present(
        quorums,
        quorums.members().difference(fully_reported),
        !voters_without_reply(quorums, replies).is_empty(),
    )
}

/// The voters without a complete reply. A reader (a non-voting member) is in no quorum, so no election waits for it.
fn voters_without_reply(quorums: &QuorumSystem, replies: &BTreeMap<NodeId, PromiseReply>) -> NodeSet {
    quorums.voters().difference(replies.iter().filter(|(_, reply)| reply.is_complete).map(|(node, _)| *node).collect())
}

#[cfg(test)]
mod tests;
