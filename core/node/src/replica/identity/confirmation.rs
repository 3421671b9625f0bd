//! Lets a member vote again after it has started from a [recognized copy](crate::copies) of its data directory.
//!
//! The directory's *lost life* is whatever its original did after the copy was made. The member must assume that it has
//! promised and accepted anything in that time. So it starts *unconfirmed*: it sends no vote, no acknowledgement of a
//! heartbeat and no high-water mark, and asks the voters for their state (`CopyQuery`, `CopyReply`). Voters whose own
//! directories are intact are its *witnesses*.
//!
//! - Once the voters other than the witnesses contain no phase 2 quorum, and the logs of the witnesses suffice for an
//!   election, the copy *repairs*. It promises a view far above all reported promises, and treats its log as
//!   incomplete, like a log that a disk has corrupted.
//! - If that cannot happen, because too many voters are copies, nobody knows what is lost. The copies *resume* once all
//!   voters have responded and none is provably ahead of them, or once an operator accepts the risk. They promise a
//!   high view too, but take their logs for complete. Their leader logs a *skip entry* before it serves a request.
//!
//! The copy is *resolved* once it has committed everything that a leader of its new view has recovered, and that is
//! durable. Only then does the driver replace the marker.
//!
//! # Why a repair is safe
//! - *Lost acceptances.* An incomplete log claims nothing about an index, so an election needs other reports for it.
//!   The repair ends above every index at which the lost life can have helped to choose a batch.
//! - *Lost promises.* A promise matters only to a candidate that counts it, and then the copy must not accept a lower
//!   view. A candidacy needs a pre-vote that a phase 2 quorum has responded to, so with a witness. Its view may still
//!   be above the promises of all witnesses, if its `Prepare` has reached none of them. But each such attempt raises
//!   the round only by one, so the new promise, [`ROUND_GAP`] higher, is above it. That also keeps the copy from using
//!   one of its own views twice. The leader learns of the promise and renews its view, as for any higher promise.
//! - *Lost leases.* A member honors an unknown grant for one lease duration after its start. A copy does so in each
//!   epoch, and makes its promise only afterwards.
//! - *Later epochs.* The lost life may have voted in an epoch that the witnesses have not entered. The change that
//!   begins that epoch is then chosen, so the repair commits it. A copy is not resolved while it knows of a next epoch,
//!   and is unconfirmed again in each epoch that it enters.
//! - *Crashes.* Until the copy is resolved, its marker stays as it is, so a restart begins again. The votes between two
//!   starts are then in doubt like those of the lost life.
//! - *Lost, repeated and reordered messages.* Queries are repeated. A reply names the start of the asking process and
//!   that of the responding one, so it is newer than the lost life, and promises only rise. Replies are forgotten with
//!   their link.
//! - *Competing leaders.* A leader of a view below the new promise gets no vote from the copy. Any other leader was
//!   elected by reports that do not rely on the copy's log. An original that is still running is superseded at each
//!   witness that admits the copy ([`super::copies`]), so it completes no quorum any more.
//!
//! # What resuming guarantees
//! Writes of the lost lives are gone, unless a responding voter has them. But no revision or session id is issued
//! twice: a resuming copy promises only the views of resuming copies, and each of those logs a skip entry before it
//! opens its window. So every leader either logs such an entry, or has a quorum whose logs are complete, and loses
//! nothing. If a leader crashes before the entry is committed, no copy is resolved, and the next leader logs it. A
//! second entry only skips further.

use crate::{
    batch::Batch,
    copies::{CopyDecision, CopyEvidence, DirectoryState, Trust},
    ids::{Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent},
    message::{
        CopyReport, PeerMessage,
        lineage::{CopyReply, Start},
    },
    paxos::AfterSync,
    replica::{
        Replica,
        flow::control::{ControlEntry, Purpose},
        member::Member,
        step_context::{Effect, StepContext},
    },
    service::origin::first_restored_number,
};
use alloc::{boxed::Box, collections::BTreeMap};

/// How many rounds the promise of a confirmed copy is above the highest one that it knows.
pub(super) const ROUND_GAP: u64 = 1 << 16;

/// The progress of a copy towards being resolved. Its [`Trust`] is in the [`Member`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Confirmation {
    /// Whether the driver must keep the marker of a copy, because the resolution is not durable yet.
    is_pending: bool,
    /// Whether an operator has accepted that writes may be lost.
    is_accepted: bool,
    /// The last index of the log at the start.
    last_index: Index,
    /// The latest reply on each link, in this epoch.
    replies: BTreeMap<NodeId, CopyReply>,
    /// The peers that have reported [`Trust::Resuming`] on their current link.
    resuming_peers: NodeSet,
}

impl Confirmation {
    pub(crate) fn new(member: &Member) -> Self {
        Self { is_pending: member.trust != Trust::Intact, last_index: member.log().last(), ..Self::default() }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    pub(crate) fn link_reset(&mut self, peer: NodeId) {
        self.replies.remove(&peer);
        self.resuming_peers.remove(peer);
    }

    /// Whether `member` may support the pre-vote of `candidate`, and promise its view.
    pub(crate) fn may_vote_for(&self, member: &Member, candidate: NodeId) -> bool {
        match member.trust {
            Trust::Intact | Trust::Repairing => true,
            Trust::Unconfirmed => false,
            Trust::Resuming => self.resuming_peers.contains(candidate),
        }
    }

    fn own_state(&self, member: &Member) -> DirectoryState {
        DirectoryState {
            trust: member.trust,
            commit_index: if member.paxos.has_lost_state() { Index::ZERO } else { member.commit_index() },
            last_index: if member.trust == Trust::Unconfirmed { self.last_index } else { member.log().last() },
        }
    }

    /// The states of the voters that have responded, and that of `member` if it is a voter.
    fn voter_states(&self, member: &Member) -> BTreeMap<NodeId, DirectoryState> {
        let replies = self.replies.iter().filter(|(peer, reply)| member.is_disk_of_voter(**peer, reply.disk));
        let own = member.voters().contains(member.id).then(|| (member.id, self.own_state(member)));
        replies.map(|(peer, reply)| (*peer, reply.state)).chain(own).collect()
    }

    /// Why the member waits, if it is an unconfirmed copy that would otherwise vote.
    pub(crate) fn report(&self, member: &Member) -> Option<CopyReport> {
        (member.trust == Trust::Unconfirmed && member.votes()).then(|| {
            let voters = &self.voter_states(member);
            CopyReport::new(&CopyEvidence { quorums: member.quorums(), id: member.id, voters }, self.is_accepted)
        })
    }
}

impl Replica {
    // ---- The witness.

    pub(crate) fn copy_query_received(&mut self, context: &mut StepContext, from: NodeId, asker: Start) {
        let reply = CopyReply {
            asker,
            disk: self.member.links.directory_id(),
            start: context.journal.identity().lineage.start(self.member.incarnation),
            promised: self.member.promised(),
            state: self.confirmation.own_state(&self.member),
        };
        context.send_to(from, PeerMessage::CopyReply(Box::new(reply)));
    }

    // ---- The copy.

    /// Asks those of `peers` whose state this member still needs.
    pub(crate) fn query_voters(&mut self, context: &mut StepContext, peers: NodeSet) {
        if matches!(self.member.trust, Trust::Unconfirmed | Trust::Resuming) && self.member.votes() {
            let start = context.journal.identity().lineage.start(self.member.incarnation);
            context.send(peers.intersection(self.member.links.peers_with_valid_hello()), PeerMessage::CopyQuery(start));
        }
    }

    pub(crate) fn copy_reply_received(&mut self, context: &mut StepContext, from: NodeId, reply: CopyReply) {
        let own_start = context.journal.identity().lineage.start(self.member.incarnation);
        if reply.asker != own_start || self.member.links.linked_start(from) != Some((reply.disk, reply.start)) {
            return context.ignore(Ignored::OtherIncarnation);
        }
        if reply.state.trust == Trust::Resuming {
            self.confirmation.resuming_peers.insert(from);
        }
        self.confirmation.replies.insert(from, reply);
        self.advance_confirmation(context);
    }

    /// Records that an operator has accepted the loss of writes.
    pub(crate) fn accept_copy(&mut self) {
        self.confirmation.is_accepted = true;
    }

    /// Takes the next step towards resolving a copy, if one is possible.
    pub(crate) fn advance_confirmation(&mut self, context: &mut StepContext) {
        match self.member.trust {
            Trust::Intact => {}
            _ if !self.member.votes() || self.member.is_between_epochs() => {}
            Trust::Unconfirmed => self.confirm_copy(context),
            Trust::Repairing | Trust::Resuming => self.resolve_copy(context),
        }
    }

    fn confirm_copy(&mut self, context: &mut StepContext) {
        let Self { member, confirmation, .. } = &*self;
        let voters = &confirmation.voter_states(member);
        let evidence = CopyEvidence { quorums: member.quorums(), id: member.id, voters };
        let trust = match evidence.decide(confirmation.is_accepted) {
            CopyDecision::Wait => return,
            CopyDecision::Repair => Trust::Repairing,
            CopyDecision::Resume => Trust::Resuming,
        };
        let furthest = voters.iter().map(|(peer, state)| (state.commit_index, *peer)).max();
        if let Some((commit_index, peer)) = furthest
            && trust == Trust::Resuming
            && commit_index > member.commit_index()
        {
            // The election may not include that peer, and would then replace its committed entries.
            return self.catch_up.fetch_up_to(context, &self.member, peer, commit_index);
        }
        if context.now < self.reads.promise_blocked_until(member, member.id) {
            return;
        }
        let reported = confirmation.replies.iter().filter(|(peer, _)| voters.contains_key(peer));
        let highest = reported.map(|(_, reply)| reply.promised).fold(member.promised(), View::max);
        let view = View { round: highest.round + ROUND_GAP, node: member.id };
        self.member.trust = trust;
        if trust == Trust::Repairing {
            self.member.paxos.restart_incomplete();
        }
        context.emit_event(NodeEvent::CopyConfirmed { view, resumes: trust == Trust::Resuming });
        self.record_confirmation(context, view);
        self.adopt_view(context, view, None);
        self.await_leader(context);
        self.query_voters(context, self.member.other_members());
    }

    fn resolve_copy(&mut self, context: &mut StepContext) {
        let paxos = &self.member.paxos;
        let leader_commit_index = paxos.commit_index_of(paxos.promised());
        let has_recovered_range = paxos.has_recovered()
            || leader_commit_index > Index::ZERO && leader_commit_index <= paxos.log().commit_index();
        let has_caught_up =
            if self.member.trust == Trust::Resuming { has_recovered_range } else { !paxos.is_incomplete() };
        if has_caught_up && paxos.epoch_boundary().is_none() {
            self.member.trust = Trust::Intact;
            self.member.paxos.sync_commit_index(context.journal);
            self.withheld_effects.push(context.journal, AfterSync::new(Effect::CopyResolved));
        }
    }

    pub(crate) fn on_resolution_durable(&mut self, context: &mut StepContext) {
        self.confirmation = Confirmation::default();
        context.emit_event(NodeEvent::CopyResolved);
    }

    /// Called when this member enters an epoch, in which its lost life may have voted too.
    pub(crate) fn confirm_copy_again(&mut self) {
        if self.member.trust != Trust::Intact {
            self.member.trust = Trust::Unconfirmed;
            self.confirmation.last_index = self.member.log().last();
            self.confirmation.replies.clear();
            self.confirmation.resuming_peers = NodeSet::EMPTY;
        }
    }

    /// Whether this member leads resuming copies, and has to log a skip entry before it opens its window.
    pub(crate) fn needs_skip(&self) -> bool {
        self.member.trust == Trust::Resuming && self.member.paxos.leader().is_some_and(|leader| !leader.has_skipped)
    }

    /// Schedules that entry. `highest` is the highest revision or id in the state, and `unix_ns` is the time of day.
    pub(crate) fn schedule_skip(&mut self, highest: u64, unix_ns: u64) {
        let leader = self.member.paxos.leader_mut().expect("only a leader needs a skip");
        leader.has_skipped = true;
        let batch = Batch::skip(first_restored_number(highest, unix_ns));
        leader.control.set(Purpose::Start, Some(ControlEntry::Batch(batch)));
    }
}
