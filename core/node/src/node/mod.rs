//! The node: one member as a state machine. It takes one input at a time and returns the actions to perform.
//!
//! ```text
//!   Input ─┬─ Peer, Link ──> replica ──> journal ──> Output::Disk
//!          ├─ Client ──────> replica (after the service has checked the request)
//!          ├─ Disk ────────> journal
//!          └─ Wake ────────> serve reads, run timers, then end the loop iteration: propose, confirm reads,
//!                            sync the journal (group commit)
//!
//!   after each input: act on newly durable records; execute committed commands and reply to them; process one more
//!   block of a snapshot that is being taken or received
//! ```
//! Journal records and the next proposal are *urgent output*, which must not wait for the execution of a large batch.
//! So the node returns that output first. The driver performs it and wakes the node again. The node then executes the
//! batch while disks and peers work.

mod absence;
mod announcements;
mod availability;
pub mod backup;
mod clocks;
mod digests;
mod downloads;
mod early_clock;
mod execution;
mod first_version;
mod freshness;
pub(crate) mod histogram;
mod last_snapshot;
mod long_batches;
mod memory;
mod memory_snapshot;
mod open;
mod quarantine;
mod rate_limits;
mod ready_reads;
pub(crate) mod replay;
mod requests;
mod revision_floor;
mod scrubber;
mod shutdown;
pub(crate) mod snapshot_memory;
mod snapshots;
mod status;
mod watches;

use crate::{
    caller::CallerRef,
    history::ConfigurationHistory,
    ids::{ConnectionId, Index, NodeId, Revision},
    interface::{Fault, Ignored, Input, NodeEvent, Output, Timer},
    journal::{Journal, Ticket},
    limits::Limit,
    message::{Body, PeerMessage, Quarantine},
    node::histogram::Latencies,
    options::NodeConfig,
    paxos::Inbox,
    replica::{Replica, step_context::StepContext},
    service::{
        CommandResult, Machine, Service,
        work::{Debts, Work},
    },
    time::{Time, unix_time::UnixTime},
};
use absence::Absences;
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use announcements::Announcements;
use availability::Availability;
pub use availability::{Unavailability, Unavailable};
use digests::Digests;
use downloads::Downloads;
use long_batches::LongBatches;
use memory::MemoryChecks;
pub use open::OpenError;
use rand_chacha::ChaCha8Rng;
use rate_limits::RateLimits;
use ready_reads::ReadyReads;
use scrubber::Scrubber;
use snapshots::Snapshots;
pub use watches::WatchStatus;
use watches::Watches;

/// One member: a replica with its journal, sessions and service. It can be cloned between steps.
#[derive(Clone, Debug)]
pub struct Node<S> {
    config: NodeConfig,
    phase: Phase,
    /// The reason for the quarantine. Until the quarantine is reported, also the ticket of the write that records it in
    /// the identity.
    quarantine: Option<(Quarantine, Option<Ticket>)>,
    /// See [`Input::RevisionFloor`]. `None` once the revision has reached the floor.
    revision_floor: Option<Revision>,
    /// `None` unless the driver has sent [`Input::EnableSuccessorSearch`].
    absences: Option<Box<Absences>>,
    /// The latest time passed in by the driver. It never goes back, even if the driver's time does.
    now: Time,
    clocks: clocks::Clocks,
    rng: ChaCha8Rng,
    journal: Journal,
    replica: Replica,
    /// Marks messages as received from peers. The replica must not get it, or its handlers could forge evidence.
    inbox: Inbox,
    /// The replicated state machine: the service with its sessions.
    machine: Machine<S>,
    memory_checks: MemoryChecks,
    scrubber: Option<Scrubber>,
    digests: Digests,
    /// All entries up to this index have been executed.
    applied: Index,
    long_batches: LongBatches,
    /// Whether the last step postponed the execution of batches, so that its output could be sent first. If so, the
    /// next step begins by executing those batches.
    is_execution_deferred: bool,
    /// The work spent on batches since the last [`Input::Wake`] began.
    batch_work: Work,
    /// The work spent on checking incoming requests since the given time. It is limited for each interval.
    check_debts: (Time, Debts),
    /// The configurations that result from the log up to `applied`. Unrelated to the service's history of revisions.
    history: ConfigurationHistory,
    snapshots: Snapshots<S>,
    downloads: Downloads,
    /// Trace events from opening the node. They are reported with the first output.
    opening_events: Vec<Output>,
    /// The open connections, each with whether it has sent a request that is not about a watch.
    connections: BTreeMap<ConnectionId, bool>,
    announcements: Announcements,
    availability: Availability,
    /// When this node became leaderless. Tracked only while authentication is enabled.
    leaderless_since: Option<Time>,
    rate_limits: RateLimits,
    ready_reads: ReadyReads,
    watches: Watches,
    /// A buffer for the results of a batch, reused to avoid allocations.
    replies: Vec<CommandResult>,
    latencies: Latencies,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// The journal is making this incarnation durable. No message is sent before that.
    Opening,
    Running,
    /// Shutting down: the node is the leader, and transfers its leadership first.
    TransferringLeadership,
    /// Shutting down: waits for the disk.
    Stopping,
    /// The node only responds to queries about itself: see [`quarantine`].
    Quarantined,
    Stopped,
}

impl<S: Service> Node<S> {
    /// Processes one input and appends the actions to perform to `out`. Never blocks or fails, and never panics on
    /// input from outside. The driver must read `now` after the input has arrived, because leases rely on it.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        let start = out.len();
        let has_outputs = self.phase != Phase::Stopped && !matches!(input, Input::TimeOfDay { .. });
        self.process(now, input, out);
        if has_outputs && self.has_found_corruption(&out[start..]) {
            out.truncate(start);
            self.stop(out, Output::Fence(Fault::Memory));
        }
    }

    #[inline]
    fn process(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        if let Input::TimeOfDay { unix_ns } = input {
            return self.read_clock(now, unix_ns, out);
        }
        self.measure_execution(now, matches!(input, Input::Wake));
        self.notice_pause(now);
        self.now = self.now.max(now);
        if self.phase == Phase::Stopped {
            return out.push(Output::Event(NodeEvent::Ignored(Ignored::NotRunning)));
        }
        if !self.opening_events.is_empty() {
            out.append(&mut self.opening_events);
        }
        if matches!(input, Input::Wake) {
            self.batch_work = 0;
        }
        if self.is_execution_deferred {
            self.is_execution_deferred = false;
            self.execute_and_open_window(out);
        }
        match input {
            Input::Peer { from, message } => self.receive(out, from, message),
            Input::Transferring { peer } if self.participates() => {
                self.with_context(out, |replica, context| replica.record_bulk_transfer(context, peer));
                self.record_contact(peer);
            }
            Input::Quarantine(reason) => self.set_quarantine(out, reason),
            Input::RevisionFloor(floor) => self.revision_floor = self.revision_floor.max(Some(floor)),
            Input::EnableSuccessorSearch => self.enable_successor_search(),
            Input::SuccessorSearchEnded { number } => self.end_search(out, number),
            Input::AcceptCopy => self.replica.accept_copy(),
            Input::Newcomer(hello) if self.participates() => {
                self.with_context(out, |replica, context| {
                    replica.peer_evidence.newcomer_hello_received(context, &replica.member, &hello)
                });
            }
            Input::Transferring { .. } | Input::Newcomer(_) => {
                out.push(Output::Event(NodeEvent::Ignored(Ignored::NotRunning)))
            }
            Input::Link { peer, up } => self.on_link_change(out, peer, up),
            Input::TimeOfDay { .. } => unreachable!("handled above"),
            Input::Client { connection, request } => {
                let is_write = matches!(request.body, Body::Write { .. });
                self.handle_request(out, connection, request);
                if is_write {
                    // The write is queued or rejected. Nothing else happens until the next [`Input::Wake`].
                    return;
                }
            }
            Input::ClientClosed { connection } => self.forget_connection(connection),
            Input::FlowControl { connection, open } if self.connections.contains_key(&connection) => {
                self.ready_reads.set_flow_control(connection, open);
                self.watches.set_flow_control(connection, open);
            }
            // The connection is closed, or has sent no request.
            Input::FlowControl { .. } => {}
            Input::Disk { op, result } => match self.journal.complete(self.now, op, result, out) {
                Ok(true) if self.journal.take_snapshot_failure() => self.abandon_snapshot(out),
                Ok(true) => self.record_scrub_read_time(op),
                Ok(false) => out.push(Output::Event(NodeEvent::Ignored(Ignored::UnknownOp))),
                Err(fault) => return self.stop(out, Output::Fence(fault)),
            },
            Input::FileMissing { file } => self.journal.repair(self.now, file, out),
            Input::DiskBlocked { blocked } => {
                self.journal.set_blocked(blocked);
                if self.participates() {
                    self.with_context(out, Replica::on_heartbeat_timer);
                }
            }
            Input::Wake => {
                // Reads are served after all other input, so that messages from peers do not wait behind large replies.
                self.respond_to_reads(out);
                self.serve_watches(out);
                self.machine.free_garbage();
                self.advance_memory_snapshots();
                let is_urgent = self.wake(out);
                return self.after_input(out, is_urgent);
            }

            Input::Shutdown => self.shut_down(out),
        }
        self.after_input(out, false);
    }

    fn forget_connection(&mut self, connection: ConnectionId) {
        self.watches.forget(connection);
        // Each watch stream and each waiter for a lock has a connection, and thousands of them may close at once. So a
        // connection that was used only for watches skips the search through the queues of requests.
        if self.connections.remove(&connection) == Some(false) {
            return self.ready_reads.set_flow_control(connection, true);
        }
        self.announcements.subscribers.remove(&connection);
        self.ready_reads.forget(connection);
        self.downloads.forget(connection);
        self.replica.forget(connection);
    }

    /// When the driver must feed [`Input::Wake`], and for which timer. `Timer::EndOfIteration` ends the current
    /// iteration of the driver's loop. That timer is due as soon as the driver has fed all other ready input.
    pub fn deadline(&self) -> Option<(Time, Timer)> {
        if self.phase == Phase::Stopped {
            return None;
        }
        let expiries = &self.machine.expiries();
        let participates = self.participates();
        if !self.opening_events.is_empty()
            || self.journal.wants_flush()
            || self.has_snapshot_work()
            || self.machine.service().has_garbage()
            || self.serves_reads() && !self.ready_reads.is_empty()
            || participates && self.watches.wants_iteration()
            || participates && self.wants_to_execute() && !self.is_execution_held()
            || participates && self.replica.wants_iteration(self.now, expiries)
        {
            return Some((self.now, Timer::EndOfIteration));
        }
        let replica_due = participates.then(|| self.replica.deadline(self.now, expiries));
        let replica_due = Time::earlier(replica_due, self.contact_deadline().filter(|_| participates));
        let watches_due = if participates { self.watches.deadline(self.replica.member.timeout()) } else { None };
        // A node that shuts down waits for its disk for one election timeout at most.
        let disk_wait_start = if self.phase == Phase::Stopping { self.journal.waiting_since() } else { None };
        let disk_due = disk_wait_start.map(|start| start + self.config.options.election_timeout);
        let disk_due = Time::earlier(disk_due, self.shutdown_snapshot_deadline());
        let first =
            Time::earlier(Time::earlier(replica_due, self.journal.deadline()), Time::earlier(watches_due, disk_due));
        Time::earlier(first, self.scrub_deadline()).map(|time| (time, Timer::Clock))
    }

    /// The time of day in the state; `None` unless the service uses the time and the driver gives it.
    fn recorded_time(&self) -> Option<UnixTime> {
        self.machine.service().wall_clock_time().filter(|_| self.clocks.unix_ns > 0)
    }

    fn read_clock(&mut self, now: Time, unix_ns: u64, out: &mut Vec<Output>) {
        self.clocks.set(now, unix_ns);
        if self.participates() && self.recorded_time().is_some() {
            let peers = self.replica.member.members().iter().filter(|peer| self.is_linked(*peer)).collect();
            self.clocks.compare(now, peers, out);
        }
    }

    fn on_link_change(&mut self, out: &mut Vec<Output>, peer: NodeId, up: bool) {
        let participates = self.participates();
        self.with_context(out, |replica, context| replica.on_link_change(context, peer, up, participates));
    }

    /// Runs the timers and ends the driver's loop iteration. Returns whether the output is urgent.
    fn wake(&mut self, out: &mut Vec<Output>) -> bool {
        self.journal.wake(self.now, out);
        if self.scrub_deadline().is_some_and(|due| due <= self.now) {
            self.scrub(out);
        }
        if self.participates() {
            self.with_context(out, |replica, context| replica.wake(context));
            self.keep_contact(out);
            self.after_input(out, false);
        }
        let is_urgent = self.has_urgent_output();
        if self.participates() {
            if let Some(recorded) = self.recorded_time() {
                self.replica.set_wall_clock_time(self.clocks.median(self.id(), self.replica.member.voters()), recorded);
            }
            self.check_queued_writes(out);
            let Self { now, rng, journal, replica, machine, .. } = self;
            let has_executed = |session, sequence| machine.has_executed(session, sequence);
            let execution_time = |caller: CallerRef<'_>, payload: &[u8]| {
                machine.service().execution_time(Time::ZERO, &mut [(caller, payload)].into_iter())
            };
            replica.end_iteration(
                &mut StepContext { now: *now, rng, journal, out },
                &machine.expiries(),
                &has_executed,
                &execution_time,
                machine,
            );
        }
        self.journal.flush(self.now, out);
        is_urgent
    }

    /// Whether the node evaluates reads. A node that cannot finish opening because the disk is full still serves stale
    /// reads: everything it has executed is committed, and it may hold the last copy of the data.
    fn serves_reads(&self) -> bool {
        self.participates() || self.phase == Phase::Opening
    }

    /// Whether the node takes part in the protocol.
    fn participates(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::TransferringLeadership)
    }

    #[inline]
    fn receive(&mut self, out: &mut Vec<Output>, from: NodeId, message: PeerMessage) {
        let has_batches = matches!(message, PeerMessage::Accept { .. } | PeerMessage::Entries { .. });
        if self.is_forbidden_change(&message) {
            out.push(Output::Event(NodeEvent::Ignored(Ignored::Unsolicited)));
        } else if has_batches && (self.is_iteration_long() || self.is_execution_held()) && self.has_execution_backlog()
        {
            // Dropping the message is safe, because any message may be lost. Each loop iteration shortens the backlog
            // or advances the snapshot, a search ends soon, and the batches are sent again.
            Output::emit_limit_reached(out, Limit::LogMemoryBytes);
        } else if let PeerMessage::Clock(reading) = &message
            && self.participates()
            && self.is_linked(from)
            && self.recorded_time().is_some()
        {
            self.clocks.receive(self.now, from, reading, self.config.options.durations.clock_comparison, out);
        } else if self.participates() {
            let received = self.inbox.receive(from, message);
            self.with_context(out, |replica, context| replica.receive(context, received));
            self.record_contact(from);
            if !self.is_searching() {
                self.reply_with_reported_results(out);
            }
        } else {
            out.push(Output::Event(NodeEvent::Ignored(Ignored::NotRunning)));
        }
    }

    // ---- Consequences of any input.

    /// Processes the results of the last input: durable records, committed batches and confirmed reads. If `is_urgent`,
    /// this step's output must be sent first, so a large batch is not executed until the next step.
    fn after_input(&mut self, out: &mut Vec<Output>, is_urgent: bool) {
        match self.phase {
            Phase::Stopped => return,
            Phase::Quarantined => return self.report_quarantine(out),
            Phase::Stopping if self.quarantine.is_some() => return self.stop_in_quarantine(out),
            _ => {}
        }
        let is_running = self.participates();
        self.with_context(out, |replica, context| replica.upgrade_capacity(context, is_running));
        if self.phase == Phase::Opening && self.journal.is_ready() {
            self.phase = Phase::Running;
            self.with_context(out, Replica::start);
        }
        self.with_context(out, Replica::release);
        if self.participates() {
            if self.phase == Phase::Running {
                self.advance_snapshots(out);
            } else {
                // The successor cannot lead until it has the entries that only this member's snapshot holds.
                self.deliver_blocks(out);
            }
            self.with_context(out, Replica::send_evicted_batches);
            // The calls above may have committed the rest of the epoch, which invalidates the confirmed reads.
            self.with_context(out, Replica::end_epoch);
        }
        self.estimate_execution();
        let defers_execution =
            self.participates() && self.has_large_apply_backlog() && (is_urgent || self.has_urgent_output());
        self.is_execution_deferred = defers_execution && is_urgent;
        if !defers_execution {
            self.execute_and_open_window(out);
        }
        self.replica.are_proposals_blocked |= self.is_searching();
        if let Some(floor) = self.revision_floor {
            self.enforce_revision_floor(floor);
        }
        self.enforce_first_version();
        self.advance_digests();
        let applied = self.applied;
        self.with_context(out, |replica, context| replica.evict(context, applied));
        if self.phase == Phase::Running {
            self.with_context(out, |replica, context| {
                replica.catch_up.reload_spilled(context, &replica.member, applied)
            });
        }
        self.journal.enforce_log_limit(
            self.now,
            self.phase == Phase::Running && !self.replica.catch_up.has_stalled_transfer(),
            out,
        );
        self.record_loss_of_leader();
        self.update_availability(out);
        if !self.is_searching() {
            self.collect_reads(out);
        }
        self.announce_members(out);
        if self.replica.quarantine_reason.is_some() {
            let reason = self.replica.quarantine_reason.take();
            return self.set_quarantine(out, reason);
        }
        match self.replica.take_fault() {
            Some(fault) => return self.stop(out, Output::Fence(fault)),
            None if self.is_too_small_for_state() => {
                return self.stop(out, Output::Fence(Fault::TooSmall));
            }
            None => {}
        }
        if self.phase == Phase::Running {
            self.with_context(out, Replica::advance_requested_transfer);
        }
        if self.phase == Phase::TransferringLeadership && self.with_context(out, Replica::proceed_with_transfer) {
            self.begin_stop(out);
        }
        if self.phase == Phase::Stopping {
            self.advance_shutdown_snapshot(out);
            if self.is_ready_to_stop(out) {
                self.stop(out, Output::Stopped);
            }
        }
    }

    /// Whether ending the loop iteration now would produce urgent output: messages or journal writes.
    fn has_urgent_output(&self) -> bool {
        self.journal.wants_flush() || self.replica.wants_iteration(self.now, &self.machine.expiries())
    }

    fn stop(&mut self, out: &mut Vec<Output>, final_output: Output) {
        self.phase = Phase::Stopped;
        out.push(final_output);
    }

    fn with_context<R>(&mut self, out: &mut Vec<Output>, act: impl FnOnce(&mut Replica, &mut StepContext) -> R) -> R {
        let Self { now, rng, journal, replica, .. } = self;
        act(replica, &mut StepContext { now: *now, rng, journal, out })
    }
}

#[cfg(test)]
pub(crate) mod tests;
