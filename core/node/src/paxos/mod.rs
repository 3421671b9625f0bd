//! The rules on which safety rests: Multi-Paxos with flexible quorums, on disks that may be corrupted.
//!
//! This directory defines what *may* happen. It has no clock, no options and no request queues. [`crate::replica`]
//! decides *when* something happens and to whom a message is sent, and can change the Paxos state only through the
//! functions here. Read this page, then [`acceptor`], [`durable`], [`evidence`], [`proposer`], [`choice`] and
//! [`learner`].
//!
//! Members may crash. Messages may be lost, delayed or duplicated, but members never lie. Disks may corrupt data that
//! they have synced. The proof does not cover a disk that loses data *without a trace*; [`choice`] explains when the
//! cluster survives that too.
//!
//! # Terms
//! | here | meaning |
//! | --- | --- |
//! | view | Raft's term: a round, and the only member that may lead it |
//! | batch, digest | the content of one log index, and the hash that identifies it |
//! | promise | a vote in an election. The member accepts nothing of a lower view afterwards |
//! | phase 1 quorum, phase 2 quorum | enough promises to lead; enough acceptances to choose. Every phase 1 quorum shares a member with every phase 2 quorum. Both are majorities by default |
//! | chosen | a phase 2 quorum has durably accepted the batch in one view. Raft calls that committed |
//! | committed | this member knows that the batch is chosen. Everything up to its *commit index* is committed |
//! | known commit index | the highest commit index of *any* member that this one has heard of. Reports carry it |
//! | window | how many indexes above the leader's commit index may be in progress |
//! | epoch | the range of the log that one configuration governs. Its views are above all views of earlier epochs |
//! | (H4) | a known way to lose data, which the rule beside it prevents. `docs/internals/protocol.md` lists them |
//!
//! # The algorithm
//! Raft elects only a member whose log is up to date, and keeps logs free of gaps. Here any member may win, and learns
//! from its voters what it lacks. Each index is decided on its own, so a log may have gaps.
//!
//! 1. A candidate promises a new view of its own, and sends `Prepare` ([`Paxos::campaign`]).
//! 2. A member that has promised nothing higher promises that view, and reports its log ([`Paxos::report`]).
//! 3. With the reports of a phase 1 quorum, the candidate picks for each index the batch that was accepted in the
//!    highest view, or else a no-op ([`Paxos::lead`]). These indexes are its *recovered range*.
//! 4. The leader proposes those batches again in its own view, and new batches after them ([`Paxos::next_slot`]).
//! 5. A member accepts a proposal of the view that it has promised ([`Paxos::accept`]).
//! 6. The acceptances of a phase 2 quorum choose the batch ([`Paxos::count`]). The members then [commit](learner) it.
//!
//! # Why a chosen batch survives
//! - *An election.* Suppose that batch b is chosen in view v. The voters of a later leader include a member that
//!   accepted b. It did so before it promised, so it reports b, or a batch of a view above v. By induction, all those
//!   views proposed b too. So step 3 picks b.
//! - *A power loss.* A `Prepare`, a report or an acceptance is sent only after the disk has synced what it states
//!   ([`durable`]). So a crash undoes only votes that nobody has counted. A leader's state is not durable, and need not
//!   be, because after a restart the member can only campaign for a higher view.
//! - *A corrupted record.* The journal detects each loss, and the member reports that the index is in doubt, never that
//!   it is empty ([`acceptor`]). At that index, the candidate treats the member as if it had not replied ([`choice`]).
//!   So the candidate finds another copy, or waits.
//! - *A membership change.* Only the voters of one epoch decide an index, so quorums of different epochs need not
//!   intersect. The leader of the old epoch proposes nothing beyond that epoch ([`Paxos::may_propose`]). The leader of
//!   the new epoch has committed all earlier epochs ([`Paxos::enter`], [`Paxos::may_campaign`]).
//!
//! # The model
//! `sim/proof/protocol.model` states these rules as actions with guards, and proves them safe. Each function here
//! checks those guards that a single member can check. If a message or a disk can violate a guard, the function returns
//! an error. If only a bug in the caller can, the function asserts the guard, also in release builds.
//! `docs/internals/guards.md` says how each guard is enforced. A test keeps that list and this table complete.
//!
//! | action | file in `core/node/src` | function |
//! | --- | --- | --- |
//! | `campaign` | `paxos/proposer.rs` | `campaign`, `prepare` |
//! | `promise` | `paxos/acceptor.rs` | the same name |
//! | `report`, `report_newest`, `report_empty`, `report_end` | `paxos/acceptor.rs` | `report` |
//! | `lead` | `paxos/proposer.rs` | the same name |
//! | `pick`, `pick_nothing` | `paxos/choice/mod.rs` | `pick` |
//! | `propose`, `delegate`, `count` | `paxos/proposer.rs` | the same name |
//! | `accept` | `paxos/acceptor.rs` | the same name |
//! | `commit_chosen`, `commit_by_index` | `paxos/learner.rs` | the same name |
//! | `fetch` | `paxos/learner.rs` | `commit_fetched` |
//! | `commit_recovered` | `paxos/proposer.rs` | the same name |
//! | `extend_prefix` | `log.rs` | the same name |
//! | `raise_commit_index` | `paxos/proposer.rs` | `advertised_commit_index`, `is_overtaken_by` |
//! | `install`, `compact` | `paxos/learner.rs` | the same name |
//! | `lose_record` | the environment | a disk is corrupted |
//! | `restart_incomplete`, `doubt`, `set_repair_target`, `finish_repair` | `paxos/acceptor.rs` | the same name |
//! | `answer_repair`, `resign` | `paxos/proposer.rs` | the same name |
//! | `enter` | `paxos/mod.rs` | the same name |
//! | `begin_read` | the environment | a client sends a read |
//! | `note_read_index` | `replica/reads/confirmation.rs` | `record_read_index` |
//! | `confirm_leader_read`, `confirm_lease_read` | `replica/reads/confirmation.rs` | the same name |
//! | `acknowledge` | `replica/election/heartbeats.rs` | `heartbeat_received` |
//! | `report_high_water` | `paxos/acceptor.rs` | the same name |
//! | `raise_high_water`, `confirm_quorum_read` | `replica/reads/quorum_read.rs` | the same name |
//! | `answer_read` | `replica/reads/mod.rs` | `take_confirmed` |
//! | `grant`, `release` | `replica/reads/lease.rs` | the same name |
//! | `expire_at_leader`, `expire_at_member` | the environment | time passes |

mod acceptor;
pub mod choice;
mod durable;
mod evidence;
mod learner;
mod proposer;

use crate::{
    configuration::Configuration,
    history::{ConfigurationHistory, EpochConfiguration},
    ids::{Digest, Epoch, Index, NodeId, View},
    interface::NodeEvent,
    journal::{EnteredEpoch, Journal, Recovered, Ticket},
    log::{Log, LogEntry, Storage},
};
use acceptor::LostRecords;
use alloc::boxed::Box;
use learner::Learner;

pub use durable::{AfterSync, SyncQueue};
pub use evidence::{
    Acceptance, Chosen, DelegatedProposal, FetchedBatch, Inbox, LeaderCommit, PromiseChunk, Received, ReceivedContent,
    Vote,
};
pub use proposer::{Campaign, ElectionOutcome, Leadership, Proposer, RecoveredBatch, RoleState, Tally, Wanted};

/// The state of one member in all three roles of Paxos.
#[derive(Clone, Debug)]
pub struct Paxos<R: RoleState> {
    me: NodeId,
    /// The epoch in which this member votes. The next two fields are the first index that the epoch decides, and its
    /// quorums and window.
    epoch: Epoch,
    epoch_start: Index,
    configuration: Configuration,
    /// The highest view promised. The promise takes effect at once, and is durable once the journal covers
    /// `promise_ticket`.
    promised: View,
    promise_ticket: Ticket,
    /// The accepted and the committed batches, and the commit index.
    log: Log,
    loss: Option<LostRecords>,
    /// Whether the service's state is lost: the snapshot is corrupted, or the state was dropped to free its memory.
    has_lost_state: bool,
    /// If the state was dropped, the index of the snapshot that was to replace it. Otherwise zero.
    dropped_state_for: Index,
    proposer: Proposer<R>,
    learner: Learner,
}

/// Identifies a proposal. An acceptance counts only for exactly this view, index and batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proposal {
    pub view: View,
    pub index: Index,
    pub digest: Digest,
}

/// The error that a batch contradicts the one that is committed at its index, or that this leader has proposed there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Diverged;

/// Receives the side effects of a protocol step: its journal records and its trace events.
pub trait Recorder {
    fn journal(&mut self) -> &mut Journal;
    fn emit_event(&mut self, node_event: NodeEvent);
}

impl<R: RoleState> Paxos<R> {
    /// Builds the state after a start: the promise and the log come from the disk, and the member is a follower. The
    /// journal syncs everything that it has read, and `ticket` covers that sync (H7).
    pub fn restart(
        recovered: Recovered,
        history: ConfigurationHistory,
        epoch: EpochConfiguration,
        ticket: Ticket,
    ) -> Self {
        let mut log = Log::with_base(recovered.base, recovered.base_hash, recovered.evicted, history);
        for entry in recovered.entries {
            let accepted = entry.accepted;
            let committed = entry.committed;
            let unknown = entry.unknown.map(Box::new);
            log.put(entry.index, LogEntry { accepted, committed, unknown, certain: entry.certain });
        }
        let mut paxos = Self {
            me: recovered.identity.node,
            epoch: recovered.identity.promised.epoch(),
            epoch_start: epoch.first,
            configuration: epoch.configuration,
            promised: recovered.identity.promised,
            promise_ticket: ticket,
            log,
            loss: None,
            has_lost_state: recovered.snapshot.is_none() && recovered.base > Index::ZERO,
            dropped_state_for: Index::ZERO,
            proposer: Proposer::Follower,
            learner: Learner::new(recovered.commit_index, epoch.first),
        };
        paxos.doubt(recovered.lost_through);
        paxos
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Gives access to the functions that move batches between memory and disk. They change no view and no digest, so
    /// safety does not depend on them.
    pub fn storage(&mut self) -> Storage<'_> {
        self.log.storage()
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The first index that this epoch decides. Everything below it is chosen.
    pub fn epoch_start(&self) -> Index {
        self.epoch_start
    }

    /// The last index that this epoch decides, if a change of the configuration is committed.
    #[inline]
    pub fn epoch_boundary(&self) -> Option<Index> {
        self.log.history().end_of(self.epoch)
    }

    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Enters the epoch that contains the index after the commit index, so this member has committed all earlier
    /// epochs. The caller then promises `view`, or campaigns for it. `is_removed` says that this data directory no
    /// longer has a vote. A candidate or leader [resigns](Paxos::resign). Returns the previous role.
    #[must_use]
    pub fn enter(&mut self, recorder: &mut impl Recorder, view: View, is_removed: bool) -> Proposer<R> {
        let EpochConfiguration { epoch, first, configuration, disks, .. } =
            self.log.history().epoch_after(self.log.commit_index()).clone();
        assert!(view.epoch() == epoch, "earlier_epochs_over: the view belongs to the next epoch");
        assert!(
            self.learner.recorded_commit_index.next() >= first,
            "a restart in the new epoch must find the old one committed"
        );
        recorder.journal().enter(view, EnteredEpoch { first, spec: configuration.spec().clone(), disks, is_removed });
        self.epoch = epoch;
        self.epoch_start = first;
        self.configuration = configuration;
        self.resign()
    }
}

#[cfg(test)]
pub(crate) mod tests;
