//! One replica of a replicated log, as a state machine. [`crate::paxos`] defines what may happen, so read it first.
//! This directory decides when it happens, and to whom each message is sent. `docs/internals/protocol.md` describes
//! both.
//!
//! | directory | state | purpose |
//! | --- | --- | --- |
//! | [`election`] | [`Election`] | failure detection, heartbeats, pre-vote, phase 1, leadership transfer |
//! | [`replication`] | [`Replication`] | phase 2: who gets a proposal, retransmissions, delegates |
//! | [`flow`] | [`RequestQueue`], [`Forwards`] | admission, forwarding and batching of commands |
//! | [`reads`] | [`Reads`] | linearizable reads, and leases |
//! | [`catch_up`] | [`CatchUp`] | fetching batches, snapshots, eviction and compaction |
//! | [`membership`] | [`Epochs`] | changes of the configuration, and learners |
//! | [`peers`] | [`Peers`], [`CommitTimes`] | how fast the members are, and how far they are behind |
//! | [`identity`] | [`Links`], [`PeerEvidence`], [`Confirmation`] | the handshake and the bootstrap; copied data directories, forks and
//! diverged states |
//!
//! Each of these *parts* changes only its own state, and reads the [`Member`]. The methods of [`Replica`] are the
//! *handlers*. They connect the parts, and only they change the `Member`, which contains the Paxos state. A handler is
//! in the directory that its message belongs to.
//!
//! The files form layers without an import cycle, and the test `tidy` checks that. From the bottom up, they are: the
//! state that [`Member`] contains, the member and the [`StepContext`], the parts, and this file. The only import that
//! points upward is that of a type to which a file adds methods, such as the handlers in an `impl Replica`.
//!
//! ```text
//!              leader silent                  no leader is heard by a      phase 1 quorum promised,
//!                                             phase 1 quorum (pre-vote)    every index decided
//!   Follower ----------------> PreCandidate ----------------> Candidate ---------------------> Leader
//!      ^  ^                         |                           |   ^                            |  |
//!      |  +---- leader heard -------+                           |   +--- a peer promised a ------+  |
//!      |  +---- higher view, higher promise, timeout -----------+        higher view (renewal)      |
//!      +------- higher view, no phase 2 quorum replies, disk stalls --------------------------------+
//! ```
//!
//! This module has no clock, thread, socket or file, and does not know what it replicates: batches are bytes that
//! [`crate::service`] executes in log order.

pub(super) mod catch_up;
pub(super) mod election;
pub(super) mod flow;
mod identity;
mod leader;
mod member;
mod membership;
pub(crate) mod peers;
pub mod reads;
mod replication;
mod timers;
pub mod step_context;

use crate::{
    audit::AuditResult,
    copies::Trust,
    history::{ConfigurationHistory, EpochConfiguration},
    ids::{ConnectionId, Index, NodeId, NodeSet, View},
    interface::{Fault, Ignored, NodeEvent, Output, StepDown},
    journal::{Recovered, Ticket},
    message::{PeerMessage, Quarantine, RequestKey, lineage::RecoveredVotes},
    options::NodeConfig,
    paxos::{Paxos, Proposal, Received, ReceivedContent},
    service::Lifetimes,
    time::{Expiries, Time},
};
use catch_up::CatchUp;
use election::{Election, timer::ElectionEvent};
use flow::{
    admission::ExecutionTime,
    expiry_guard::ExecutionDelay,
    forwarding::Forwards,
    request_queue::{HasExecuted, RequestQueue},
};
use identity::{PeerEvidence, confirmation::Confirmation, copies::challenge_received, links::table::Links};
use member::{Member, Role};
use membership::{epochs::Epochs, is_from_later_epoch, may_process};
use peers::{
    lag::{CommitTimes, OwnStanding},
    table::Peers,
};
use rand_chacha::ChaCha8Rng;
use reads::{
    Reads,
    quorum_read::{HighWaterReply, high_water_requested},
};
use replication::Replication;
use step_context::{Effect, StepContext, WithheldEffects};

/// The protocol state of one replica, in memory. The replica hands everything that must be durable to the journal.
#[derive(Clone, Debug)]
pub struct Replica {
    pub member: Member,
    withheld_effects: WithheldEffects,
    pub(crate) forwards: Forwards,
    requests: RequestQueue,
    election: Election,
    pub(crate) catch_up: CatchUp,
    pub(crate) reads: Reads,
    replication: Replication,
    pub(crate) peer_evidence: PeerEvidence,
    pub(crate) confirmation: Confirmation,
    /// When outstanding requests to peers are next retried.
    retry_at: Time,
    /// The last batch that had commands or changed the revision, and when it was executed.
    pub(crate) last_write: (Index, Time),
    execution_delay: ExecutionDelay,
    /// Set by the node while a leader must propose nothing, for example because committed batches pile up while their
    /// execution waits for a snapshot.
    pub(crate) are_proposals_blocked: bool,
    fault: Option<Fault>,
    /// Set when this data directory must never vote again. The node takes the reason from here, and stores it on disk.
    pub(crate) quarantine_reason: Option<Quarantine>,
}

impl Replica {
    /// Builds a replica from the journal's recovered state. `history` holds the configuration changes up to the last
    /// evicted batch. The replica votes in the epoch of `epoch_config`, and sends only `Hello` until the cluster is
    /// bootstrapped.
    pub fn new(
        config: &NodeConfig,
        recovered: Recovered,
        (history, epoch_config): (ConfigurationHistory, EpochConfiguration),
        ticket: Ticket,
        now: Time,
        rng: &mut ChaCha8Rng,
    ) -> Self {
        let links = Links::new(config, &recovered.identity, &epoch_config);
        let is_removed = recovered.identity.entered.as_ref().is_some_and(|entered| entered.is_removed);
        let incarnation = recovered.identity.incarnation;
        let lost_through = recovered.lost_through;
        let paxos = Paxos::restart(recovered, history, epoch_config, ticket);
        let votes = RecoveredVotes { promised: paxos.promised(), last: paxos.log().last().max(lost_through) };
        let last_stored = paxos.log().last();
        let options = &config.options;
        let member = Member {
            id: config.node,
            incarnation,
            options: options.clone(),
            commit_times: CommitTimes::new(paxos.log().commit_index()),
            paxos,
            followed_leader: None,
            links,
            epochs: Epochs::new(is_removed),
            peers: Peers::default(),
            own_standing: OwnStanding::starting(now),
            trust: if options.is_copy { Trust::Unconfirmed } else { Trust::Intact },
        };
        let mut replica = Self {
            confirmation: Confirmation::new(&member),
            member,
            withheld_effects: WithheldEffects::default(),
            forwards: Forwards::new(options),
            requests: RequestQueue::new(options),
            election: Election::new(options, votes.promised, now, rng),
            catch_up: CatchUp::default(),
            reads: Reads::new(now),
            replication: Replication::default(),
            retry_at: now,
            last_write: (Index::ZERO, now),
            execution_delay: ExecutionDelay::new(last_stored),
            peer_evidence: PeerEvidence::new(votes),
            are_proposals_blocked: false,
            fault: None,
            quarantine_reason: None,
        };
        replica.rebase_request_numbers();
        replica
    }

    // ---- Inputs.

    /// Handles a message from a peer. Until the peer has sent a valid `Hello`, only the messages of the handshake
    /// are processed.
    pub fn receive(&mut self, context: &mut StepContext, mut received: Received) {
        let from = received.sender();
        let message = received.message();
        if !self.member.is_peer(from) {
            return context.ignore(Ignored::NotAMember);
        }
        if self.peer_evidence.has_fork_with(from) {
            return self.receive_across_fork(context, from, message);
        }
        match *message {
            PeerMessage::Hello(ref hello) => return self.hello_received(context, from, hello),
            PeerMessage::Refused { directory_id: nonce, incarnation, reason } => {
                return self.link_rejection_received(context, from, nonce, incarnation, reason);
            }
            PeerMessage::Challenge(start) => return challenge_received(context, &self.member, from, start),
            PeerMessage::ChallengeAck(start) => {
                return self.peer_evidence.challenge_acked(context, &self.member, from, start);
            }
            _ => {}
        }
        if let Some(reason) = reason_to_ignore(&self.member, from, message) {
            if reason == Ignored::Unverified {
                self.observe_unverified(context, from, message);
            }
            return context.ignore(reason);
        }
        if let PeerMessage::Heartbeat { prefix, .. } | PeerMessage::HeartbeatAck { prefix, .. } = message {
            self.member.peers.record_commit_index(from, prefix.index, context.now);
            if self.member.followed_leader == Some(from) {
                self.member.own_standing.limit_catch_up(prefix.index);
            }
        }
        if let Some(prefix) = received.take_prefix()
            && self.detect_fork(context, from, self.member.links.linked_disk(from), prefix)
        {
            return;
        }
        let message = received.message();
        if !self.member.is_accepted_voter(from) && self.contradicts_leader(context.now, message) {
            return context.ignore(Ignored::Unsolicited);
        }
        if is_from_later_epoch(&self.member, message) || !may_process(&self.member, from, message) {
            return self.handle_non_voting(context, from, message);
        }
        if self.member.trust == Trust::Unconfirmed && !message.is_allowed_for_learners() {
            return context.ignore(Ignored::Incomplete);
        }
        self.dispatch(context, received);
    }

    /// Whether `message` claims that more is committed, although this member is up to date with a working leader. From
    /// a peer without a vote, such a claim could replace the state, or make elections wait for entries that do not
    /// exist. If the claim is true, the leader will repeat it or fall silent, so nothing is lost by ignoring it.
    #[cold]
    fn contradicts_leader(&self, now: Time, message: &PeerMessage) -> bool {
        let member = &self.member;
        let claims_more = match message {
            PeerMessage::SnapshotOffer { meta } => meta.index > member.commit_index(),
            PeerMessage::SnapshotAsk { above } => *above > member.commit_index(),
            _ => is_from_later_epoch(member, message),
        };
        claims_more
            && member.may_vote()
            && member.paxos.epoch_boundary().is_none()
            && !member.lacks_batches()
            && !self.is_repairing()
            && !self.election.is_leader_missing(member, now)
    }

    #[inline(always)]
    fn dispatch(&mut self, context: &mut StepContext, received: Received) {
        let from = received.sender();
        match received.open() {
            ReceivedContent::Promise(chunk) => self.promise_received(context, chunk),
            ReceivedContent::Accept { commit, index, batch, coordinator } => {
                self.accept_received(context, from, commit, index, batch, coordinator);
            }
            ReceivedContent::AcceptDigest { commit, index, digest, attempt } => {
                self.accept_digest_received(context, from, commit, index, digest, attempt);
            }
            ReceivedContent::Delegate { commit, delegated, batch } => {
                self.delegation_received(context, from, commit, delegated, batch)
            }
            ReceivedContent::Accepted { vote, incarnation } => {
                if self.member.links.incarnation(from).is_some_and(|known| incarnation > known) {
                    self.member.links.mark_unverified(from);
                    return context.ignore(Ignored::Unverified);
                }
                let Proposal { view, index, .. } = vote.proposal();
                self.peer_evidence.observe_acceptance(context, &self.member, (from, incarnation), view, index);
                self.accepted_received(context, vote);
            }
            ReceivedContent::Chosen(chosen) => self.chosen_received(context, from, chosen),
            ReceivedContent::Heartbeat { commit, number } => self.heartbeat_received(context, from, commit, number),
            ReceivedContent::Entries { nonce, leading, entries } => {
                self.entries_received(context, from, nonce, leading, entries)
            }
            ReceivedContent::Other(message) => self.dispatch_other(context, from, message),
        }
    }

    /// Handles the messages that carry no evidence for [`crate::paxos`].
    #[inline(always)]
    fn dispatch_other(&mut self, context: &mut StepContext, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Hello(_)
            | PeerMessage::Refused { .. }
            | PeerMessage::Challenge(_)
            | PeerMessage::ChallengeAck(_) => unreachable!("`receive` handles these"),
            PeerMessage::Promise(_)
            | PeerMessage::Accept { .. }
            | PeerMessage::AcceptDigest(_)
            | PeerMessage::Delegate { .. }
            | PeerMessage::Accepted { .. }
            | PeerMessage::Chosen { .. }
            | PeerMessage::Heartbeat { .. }
            | PeerMessage::Entries { .. } => unreachable!("`Received::open` turns these into evidence"),
            PeerMessage::Progress(sighting) => {
                self.peer_evidence.progress_received(context, &self.member, from, *sighting)
            }
            PeerMessage::CopyQuery(start) => self.copy_query_received(context, from, start),
            PeerMessage::CopyReply(reply) => self.copy_reply_received(context, from, *reply),
            PeerMessage::Outline(outline) => self.outline_received(context, from, &outline),
            PeerMessage::Launched(startup_options) => self.startup_options_received(context, from, startup_options),
            PeerMessage::Standing(status) => self.status_received(context, from, status),
            PeerMessage::Ping(ping) => self.ping_received(context, from, ping),
            PeerMessage::Pong { ping, pause, sync } => self.pong_received(context, from, ping, pause, sync),
            PeerMessage::PreVote { view, commit_index } => self.pre_vote_received(context, from, view, commit_index),
            PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised } => {
                self.pre_vote_reply_received(context, from, view, (missing_leader, is_far_ahead), promised);
            }
            PeerMessage::Prepare { view, from: first, .. } => self.prepare_received(context, from, view, first),
            PeerMessage::BatchesAsk { view, wanted } => self.batches_requested(context, from, view, &wanted),
            PeerMessage::Batches { batches } => self.batches_received(context, from, batches),
            PeerMessage::Reject { view, promised } => self.reject_received(context, from, view, promised),
            PeerMessage::Missing { view, index, attempt } => {
                self.replication.missing_received(context, &self.member, from, view, index, attempt)
            }
            PeerMessage::HeartbeatAck { view, number, incomplete_until, can_lead, checkpoint, .. } => {
                self.heartbeat_acked(
                    context,
                    from,
                    view,
                    number,
                    (incomplete_until, can_lead),
                    checkpoint.as_deref().copied(),
                );
            }
            PeerMessage::Diverged { index, state_hash } => self.divergence_reported(context, from, index, state_hash),
            PeerMessage::StateDigest(digest) => self.digest_received(context, from, *digest),
            PeerMessage::DigestDiffers(digest) => self.digest_difference_reported(context, from, *digest),
            PeerMessage::Fetch { nonce, from: first, to, chunks, .. } => {
                self.fetch_received(context, from, nonce, (first, to), chunks)
            }
            PeerMessage::Probe(probe) => self.catch_up.probe_received(context, from, probe),
            PeerMessage::ProbeAck(probe) => self.catch_up.probe_acked(context, &self.member, from, probe),
            PeerMessage::Forward { nonce, batch, forward_options } => {
                self.forward_received(context, from, nonce, &batch, &forward_options)
            }
            PeerMessage::Forwarded { nonce, outcome } => {
                self.forwards.forward_outcome_received(context, &self.member, from, nonce, outcome)
            }
            PeerMessage::ForwardChange(request) => self.change_forwarded(context, from, *request),
            PeerMessage::ChangeReply { nonce, rejection } => {
                self.forwards.on_change_reply(context, from, nonce, rejection)
            }
            PeerMessage::ClusterQuery(_) | PeerMessage::Forked(_) | PeerMessage::Clock(_) => {
                context.ignore(Ignored::Unsolicited)
            }
            PeerMessage::HighWaterAsk { nonce, .. } => high_water_requested(context, &self.member, from, nonce),
            PeerMessage::HighWater { nonce, highest_index: high, commit_index, view, .. } => {
                self.high_water_received(context, from, nonce, HighWaterReply { high, commit_index, view });
            }
            PeerMessage::ReadIndexAsk { nonce, promised, .. } => {
                self.reads.read_index_requested(context, &self.member, from, nonce, promised)
            }
            PeerMessage::ReadIndex { nonce, index, time, .. } => {
                self.reads.read_index_received(context, &self.member, from, nonce, index, time)
            }
            PeerMessage::Transfer { view } => self.transfer_received(context, from, view),
            PeerMessage::Released { view } => self.release_received(context, from, view),
            PeerMessage::SnapshotAsk { above } => self.snapshot_requested(context, from, above),
            PeerMessage::SnapshotOffer { meta } => self.snapshot_offered(context, from, meta),
            PeerMessage::SnapshotAck { meta, next } => self.snapshot_acked(context, from, meta, next),
            PeerMessage::SnapshotChunk { meta, number, data } => {
                self.snapshot_chunk_received(context, from, *meta, number, data);
            }
        }
    }

    /// Performs the withheld effects whose records are now durable: sends held messages, and passes each of this node's
    /// acceptances to the proposal's coordinator, which may be this node. Then ends the epoch, if that has become
    /// possible since the last call.
    pub fn release(&mut self, context: &mut StepContext) {
        self.release_durable_effects(context);
        while self.end_epoch(context) {
            self.release_durable_effects(context);
        }
    }

    fn release_durable_effects(&mut self, context: &mut StepContext) {
        while let Some(effect) = self.withheld_effects.pop(context.journal) {
            match effect {
                Effect::Send { to, message } => {
                    context.out.push(Output::Send { to: NodeSet::only(to), message: *message })
                }
                Effect::AcknowledgeHeartbeat { view, number } => {
                    let message = self.heartbeat_ack(context, view, number);
                    context.send_to(view.node, message);
                }
                Effect::Accepted { acceptance, coordinator } => {
                    let vote = acceptance.into_vote(context.journal);
                    let Proposal { view, index, digest } = vote.proposal();
                    context.emit_event(NodeEvent::Accepted { view, index, digest });
                    self.peer_evidence.record_own_acceptance(view, index, coordinator);
                    self.requests.record_durable(index, context.now);
                    if coordinator == self.member.id {
                        self.accepted_received(context, vote);
                    } else {
                        let incarnation = self.member.incarnation;
                        let to = NodeSet::only(coordinator);
                        let message = || PeerMessage::Accepted { view, index, digest, incarnation };
                        Output::emit_with(context.out, || Output::Send { to, message: message() });
                    }
                }
                Effect::Candidacy(campaign) => self.on_candidacy_durable(context, campaign),
                Effect::Bootstrapped => self.on_bootstrap_durable(context),
                Effect::EpochEnded => self.enter_epoch(context),
                Effect::EpochEntered => self.on_epoch_entered(context),
                Effect::CopyResolved => self.on_resolution_durable(context),
            }
        }
    }

    /// Ends one iteration of the driver's loop: proposes queued requests, sends a heartbeat that confirms waiting
    /// reads, and records the commit index if the journal is about to sync anyway.
    pub fn end_iteration(
        &mut self,
        context: &mut StepContext,
        expiries: &Expiries,
        has_executed: HasExecuted,
        execution_time: ExecutionTime,
        lifetimes: &dyn Lifetimes,
    ) {
        self.forwards.forward_queued(context, &self.member, has_executed);
        self.reads.request_read_index(context, &self.member);
        self.propose_ready_batches(context, expiries, has_executed, execution_time, lifetimes);
        if self.replication.wants_to_announce_chosen() {
            self.replication.announce_chosen(context, &self.member);
        }
        if self.reads.wants_confirming_heartbeat(&self.member) {
            self.send_heartbeat(context);
        }
        if self.reads.wants_high_water(&self.member) {
            self.reads.begin_quorum_reads(context, &self.member);
        }
        if !self.member.paxos.is_commit_index_recorded() && context.journal.wants_flush() {
            self.member.paxos.record_commit_index(context.journal);
        }
    }

    /// Whether [`Replica::end_iteration`] has something to do now.
    pub fn wants_iteration(&self, now: Time, expiries: &Expiries) -> bool {
        self.next_proposal_at(now, expiries) == Some(now)
            || self.replication.wants_to_announce_chosen()
            || self.reads.wants_confirming_heartbeat(&self.member)
            || self.forwards.wants_to_send(now)
            || self.reads.wants_high_water(&self.member)
            || self.reads.wants_read_index(&self.member)
    }

    /// Stops leading because the node shuts down, and rejects every request that still waits.
    pub fn shut_down(&mut self, context: &mut StepContext) {
        if self.member.is_leader_or_candidate() {
            self.become_follower(context, StepDown::Stopping);
        }
        if !self.member.paxos.is_commit_index_recorded() {
            self.member.paxos.sync_commit_index(context.journal);
        }
        self.reject_waiting_requests(context);
        self.reads.fall_back_to_leader_reads(context, &self.member, Time::NEVER);
        self.reads.reject_timed_out_reads(context, &self.member, Time::NEVER);
    }

    // ---- State.

    /// The fault that forces this node to stop, if there is one.
    pub fn take_fault(&mut self) -> Option<Fault> {
        self.fault.take()
    }

    /// Number of commands that wait to be proposed.
    pub fn queued_commands(&self) -> usize {
        self.requests.backlog.len()
    }

    /// Bytes of the commands that wait to be proposed or forwarded.
    pub fn queued_bytes(&self) -> usize {
        self.requests.backlog.bytes() + self.forwards.backlog.bytes()
    }

    /// The connections that have a pending request. The commands that this replica has proposed are left out, because a
    /// proposed command outlives its connection.
    pub(super) fn waiting_connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.reads
            .connections()
            .chain(self.requests.backlog.connections())
            .chain(self.forwards.backlog.connections())
            .chain(self.forwards.waiters().filter_map(|waiter| waiter.connection()))
            .chain(self.forwards.change.iter().map(|change| change.client.0))
    }

    pub(super) fn audit(&self) -> AuditResult {
        self.replication.audit()?;
        self.member.log().audit()?;
        self.requests.audit()?;
        self.forwards.audit()
    }

    /// Whether this node has queued, proposed or forwarded `request`, which is a write or a session request. If so, a
    /// reply will follow. In a slow cluster the oldest reads count too, because no other member would be faster.
    pub fn is_pending(&self, connection: ConnectionId, request: RequestKey) -> bool {
        // Any client may send this query, so the search is bounded.
        const READS_SEARCHED: usize = 256;
        let mut reads = self.reads.waiting_for_leader().take(READS_SEARCHED);
        [&self.requests.backlog, &self.forwards.backlog].iter().any(|backlog| backlog.is_pending(connection, request))
            || self.member.timeout() > self.member.options.election_timeout
                && reads.any(|read| (read.connection, read.key()) == (connection, request))
    }

    /// Whether this replica waits for a snapshot, or for the repair of its log.
    pub fn is_repairing(&self) -> bool {
        self.catch_up.lacks_state(&self.member)
            || self.member.paxos.is_incomplete()
            || self.member.log().unknown_count() > 0
    }

    /// Whether no message or acceptance is waiting for the disk.
    pub fn has_no_withheld_effects(&self) -> bool {
        self.withheld_effects.len() == 0
    }

    // ---- Role changes.

    /// Promises `view` if it is higher than the current promise; it must not be lower. `leader` is set if the view was
    /// learned from its own leader; this replica then follows that leader.
    fn adopt_view(&mut self, context: &mut StepContext, view: View, leader: Option<NodeId>) {
        let is_higher = view != self.member.promised();
        if !is_higher && leader.is_none() {
            return;
        }
        // A granted lease blocks a promise to a candidate, but not to a leader that is already elected.
        let keeps_grant = leader.is_some() || context.now >= self.reads.promise_blocked_until(&self.member, view.node);
        assert!(keeps_grant, "keeps_grant: no candidate gets a promise while another leader may hold a lease");
        let ended_role = if is_higher { self.member.paxos.promise(context, view) } else { self.member.paxos.resign() };
        if is_higher {
            self.view_changed(context);
        }
        if leader.is_some() {
            self.member.followed_leader = leader;
            self.end_election(context);
        } else {
            self.election.count_failed_candidacy(context, &self.member, &ended_role);
        }
        if !matches!(ended_role, Role::Follower) {
            self.clean_up_role(context, ended_role, StepDown::HigherView);
        }
        self.election.observe(
            context,
            if leader.is_some() { ElectionEvent::LeaderContact } else { ElectionEvent::CandidacyAdvanced },
        );
    }

    /// Drops the state that belonged to the previous view. Called after each promise.
    fn view_changed(&mut self, context: &mut StepContext) {
        self.election.observe_view(self.member.promised());
        self.replication.end_view();
        self.member.followed_leader = None;
        self.forwards.reject_all(context, &self.member.options, None);
        self.reads.view_changed(context);
    }

    fn become_follower(&mut self, context: &mut StepContext, reason: StepDown) {
        let ended_role = self.member.paxos.resign();
        self.clean_up_role(context, ended_role, reason);
    }

    /// Cleans up after a role that [`Paxos`] has just ended. This member is a follower now.
    fn clean_up_role(&mut self, context: &mut StepContext, ended_role: Role, reason: StepDown) {
        let was_leader_or_candidate = matches!(ended_role, Role::Leader(_) | Role::Candidate(_));
        self.catch_up.candidacy_ended();
        match ended_role {
            Role::Leader(leader) => context.emit_event(NodeEvent::SteppedDown { view: leader.view, reason }),
            Role::Candidate(candidate) => context.emit_event(NodeEvent::SteppedDown { view: candidate.view, reason }),
            Role::PreCandidate(_) | Role::Follower => {}
        }
        if self.member.followed_leader == Some(self.member.id) {
            self.member.followed_leader = None;
        }
        // A follower or pre-candidate keeps its forwarded commands pending, because its leader may still respond.
        if was_leader_or_candidate {
            self.replication.end_view();
            self.reject_waiting_requests(context);
        }
        self.election.observe(context, ElectionEvent::WaitBegan);
    }

    /// Clears the election state, because there is a leader.
    #[inline]
    fn end_election(&mut self, context: &mut StepContext) {
        self.election.observe(context, ElectionEvent::ElectionEnded);
        self.catch_up.election_ended();
    }

    /// Rejects all waiting requests of clients and peers: those that this node would serve as the leader, and those for
    /// which it would relay the leader's response.
    fn reject_waiting_requests(&mut self, context: &mut StepContext) {
        let leader = self.member.other_leader();
        self.requests.reject_all(context, &self.member.options, leader);
        self.forwards.reject_all(context, &self.member.options, leader);
        self.reads.reject_all(context, leader);
    }

    /// Quarantines this data directory, so that it never votes again. The first reason is kept.
    fn retire(&mut self, reason: Quarantine) {
        self.quarantine_reason.get_or_insert(reason);
    }

    fn stop_with_fault(&mut self, fault: Fault) {
        self.fault.get_or_insert(fault);
    }
}

fn reason_to_ignore(member: &Member, from: NodeId, message: &PeerMessage) -> Option<Ignored> {
    // Members exchange their startup options even before the cluster is bootstrapped.
    if !member.is_running() && !matches!(message, PeerMessage::Launched(_)) {
        Some(Ignored::NotRunning)
    } else if !member.links.has_valid_hello(from) {
        Some(Ignored::Unverified)
    } else {
        let is_too_new = message.feature_level() > member.options.level;
        let is_out_of_range = message.latest_view().round_in_epoch() > View::ROUND_MAX;
        (is_out_of_range || is_too_new).then_some(Ignored::OutOfRange)
    }
}
