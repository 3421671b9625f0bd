//! Exactly-once execution: client sessions, the service and log time as one deterministic replicated state.
//!
//! A client that gets no reply must retry, and then its request may be in the log twice. So a client registers a
//! *session* through the log and numbers its requests. A replicated table keeps the reply to every request until the
//! client has acknowledged it. The first copy in the log is executed; each later copy gets the first reply:
//!
//! ```text
//!          sequence <= mark              mark < sequence <= mark + 64          beyond
//!   ------------------------------|------------------------------------|------------------
//!    Stale: the client has acked;  new: execute, cache the reply        OutOfWindow
//!    no reply is needed            seen: return the cached reply
//!                                ^
//!                                mark: the highest `acked` received; it never decreases
//! ```
//! The client chooses which sequence numbers it acknowledges. If it acknowledges requests that have not arrived, it
//! abandons them: copies that arrive later are stale and never executed. With a mark of `u64::MAX` the session can do
//! nothing more except expire. A session that a member has [offered](offers) needs no registration.
//!
//! **Log time** advances only by the timestamps of client batches, and never goes back; [`TimestampFilter`] decides
//! which timestamps count. A session expires after `ttl` of log time without a request. It expires at the start of the
//! first batch that moves log time that far, so a request of the session in that same batch is too late. Because expiry
//! depends only on the log, replicas that have applied the same batches have the same sessions.
//!
//! **Bounds.** There are at most [`Limits::sessions`] sessions. A further `Register` is rejected. No session is evicted
//! for a new one, not even the one that has been silent longest: its client might be waiting for a reply, and a flood
//! of new sessions must not make the outcomes of all other clients unknown. Abandoned sessions expire after `ttl`.
//! Cached replies of up to [`REPLY_SUMMARY_MAX`](super::REPLY_SUMMARY_MAX) bytes are stored inline; longer ones share
//! the budget [`Limits::cached_reply_bytes`]. The replies of one batch take at most [`Limits::batch_reply_bytes`], plus
//! one reply. The [capacity](crate::configuration::capacity) of the cluster may lower all three limits.
//!
//! **Owners.** While the service [identifies](super::Permissions::identify) callers, a session belongs to the user who
//! registered it. A session that predates authentication belongs to the first user who uses it. To all other users, the
//! session appears to have expired. The sessions of a gateway carry the requests of many users, so the cluster's
//! members own them jointly. A user may open a session only while the table has more free entries than that user has
//! sessions. So no user can fill the table.
//!
//! **Reply summaries.** Once the budget for long replies is used up, a long reply is still delivered, but only its
//! revision and its summary ([`Service::write_reply_summary`]) are cached. The rule: *every copy of a request gets the
//! revision of its single execution, and either the full reply or its summary.* So a client that repeats a request
//! learns that it was executed, and never gets a wrong result. The summary is built at execution, from the reply alone.
//! A summary built later, or from the current state, could differ between replicas, and from the first reply. The
//! remaining budget is part of the replicated state, so all replicas shorten the same replies.

mod batch_replies;
mod counting;
mod lifetimes;
mod offers;
mod replies;
mod snapshot;
mod table;

pub use counting::TimestampFilter;
pub use lifetimes::Lifetimes;
pub use replies::IN_FLIGHT_MAX;
pub(super) use snapshot::PartTag;
pub use snapshot::{SnapshotPart, classify_snapshot_part};

use super::{Access, ApplyContext, PREFETCH_MAX, ScrubResult, Service, hash_words};
use crate::{
    audit::{self, AuditResult},
    batch::{Batch, Command},
    caller::{
        CallerRef,
        permissions::{Action, Denial, SESSION_DENIAL_TEXT},
    },
    configuration::{
        Configuration,
        capacity::{Capacities, Capacity},
        feature_level::{FIRST_FEATURE_LEVEL, ID_SEEDS_FEATURE_LEVEL, LOST_TIME_FEATURE_LEVEL},
    },
    history::ConfigurationHistory,
    ids::{Index, Revision, Sequence, SessionId},
    interface::{NodeEvent, Output},
    limits::{Limit, Limits},
    message::Rejection,
    service::{origin::Origin, work::Work},
    time::{Expiries, Nanos, Time, unix_time::UnixTime},
};
use alloc::vec::Vec;
use batch_replies::BatchReplies;
use bytes::Bytes;
use core::num::NonZeroU64;
use offers::EndedSessions;
use replies::Lookup;
use table::{CapturedSession, Sessions};

/// The result of a command, for its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandResult {
    /// A session was opened.
    Registered {
        session: SessionId,
        /// The session expires after this much log time without a request.
        ttl: Nanos,
    },
    /// A session was kept alive or closed.
    Done,
    /// The request was executed.
    Reply {
        /// The revision of the request's change, or the current revision if it changed nothing.
        revision: Revision,
        /// The service's reply, or possibly its summary if this is a duplicate request.
        payload: Bytes,
        /// Whether this copy of the command was executed, rather than an earlier copy.
        is_first_execution: bool,
    },
    /// The client has already acknowledged this request.
    Stale,
    /// The session has expired or never existed.
    Expired,
    /// The sequence number is more than [`IN_FLIGHT_MAX`] above the last acknowledged one. Nothing was executed.
    OutOfWindow,
    /// A limit of the replicated state is reached: the number of sessions, or the replies or work of one batch.
    /// Nothing was executed.
    Overloaded,
    /// The caller is not authorized. This copy was not executed, and its result is not cached.
    Denied(Denial),
}

impl CommandResult {
    /// The rejection to send, if the command was not executed. `Overloaded` means that this copy will never be
    /// executed, so the client may retry.
    pub fn rejection(&self) -> Option<Rejection> {
        match self {
            CommandResult::Registered { .. } | CommandResult::Done | CommandResult::Reply { .. } => None,
            CommandResult::Stale => Some(Rejection::Stale),
            CommandResult::Expired => Some(Rejection::Expired),
            CommandResult::Denied(denial) => Some(Rejection::Denied(denial.clone())),
            CommandResult::OutOfWindow | CommandResult::Overloaded => Some(Rejection::OVERLOADED),
        }
    }
}

/// The replicated state: a service, the sessions of its clients, and log time.
///
/// - The state is a function of the applied batches in their order.
/// - `log_time` never decreases.
/// - No request of a session is executed twice, in whatever order its copies arrive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine<S> {
    service: S,
    limits: Limits,
    sessions: Sessions,
    applied: Index,
    log_time: Time,
    timestamp_filter: TimestampFilter,
    origin: Origin,
    /// The cluster's feature level after the applied batches.
    feature_level: u32,
    capacities: Capacities,
    /// The lowest of `capacities`.
    capacity: Capacity,
    /// The hash of `capacities`; zero if there are none.
    capacities_hash: u64,
    /// The capacities, if the current snapshot has yet to return them.
    captured_capacities: Option<Capacities>,
    /// Progress of the current snapshot.
    snapshot_stage: SnapshotStage,
    /// The ids from [`EndedSessions`] that the current snapshot has yet to return.
    captured_ended_sessions: Vec<SessionId>,
    /// Whether a snapshot has encountered sessions or capacities that do not match their hashes.
    is_corrupt: bool,
}

/// Which part a snapshot in progress returns next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum SnapshotStage {
    /// There is no snapshot in progress.
    Idle,
    /// The next part is the state's origin, which the variant holds.
    Origin(Origin),
    /// The next part is a session.
    Sessions,
    /// The next part is this session's first reply above the given sequence number.
    Replies(CapturedSession, Sequence),
    /// The next part comes from the service.
    Service,
}

impl<S: Service> Machine<S> {
    /// The state before the first batch. `ttl` is the lifetime of a session without requests, in log time.
    pub fn new(service: S, ttl: Nanos) -> Self {
        Self {
            service,
            limits: Limits::DEFAULT,
            sessions: Sessions::new(ttl),
            applied: Index::ZERO,
            log_time: Time::ZERO,
            timestamp_filter: TimestampFilter::ZERO,
            origin: Origin::Empty,
            feature_level: FIRST_FEATURE_LEVEL,
            capacities: Capacities::default(),
            capacity: Capacity::UNLIMITED,
            capacities_hash: 0,
            captured_capacities: None,
            snapshot_stage: SnapshotStage::Idle,
            captured_ended_sessions: Vec::new(),
            is_corrupt: false,
        }
    }

    /// Replaces the default limits. The state must not have any sessions yet.
    pub fn with_limits(mut self, limits: Limits) -> Self {
        self.sessions.ended = EndedSessions::new(&limits);
        Self { limits, ..self }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn capacities(&self) -> &Capacities {
        &self.capacities
    }

    #[cold]
    fn set_capacities(&mut self, capacities: Capacities) {
        let lowest = capacities.lowest();
        self.service.set_capacity(lowest);
        self.capacities_hash = capacities.hash();
        self.capacity = lowest.unwrap_or(Capacity::UNLIMITED);
        self.capacities = capacities;
    }

    /// Applies the replicated settings to the next batches.
    pub(crate) fn configure(&mut self, configuration: &Configuration) {
        self.sessions.set_ttl(configuration.session_ttl());
        self.service.configure(configuration);
    }

    /// Adopts the settings and the feature level of a snapshot, whose configurations are in `history`.
    pub(crate) fn configure_from(&mut self, history: &ConfigurationHistory) {
        self.feature_level = history.feature_level();
        self.configure(&history.epoch_after(self.applied).configuration);
    }

    /// Adds the batch that was applied last to `history`. If a new epoch begins after that batch, applies the epoch's
    /// settings.
    #[inline]
    pub(crate) fn update_configuration(&mut self, history: &mut ConfigurationHistory, batch: &Batch) {
        history.observe(self.applied, batch);
        self.feature_level = history.feature_level();
        if let Some(configuration) = history.new_configuration_after(self.applied) {
            self.configure(configuration);
        }
    }

    /// Executes one committed batch. Appends one [`CommandResult`] for each command to `results`, and the trace events
    /// `Executed`, `Repeated` and `Expired` to `out`.
    pub fn apply(&mut self, index: Index, batch: &Batch, out: &mut Vec<Output>, results: &mut Vec<CommandResult>) {
        assert!(
            index > self.applied,
            "batch {index} comes after batch {}: each is applied once, in order",
            self.applied
        );
        self.applied = index;
        // A start entry is itself executed at the level that it raises the cluster to.
        let has_seed = self.feature_level.max(batch.feature_level()) >= ID_SEEDS_FEATURE_LEVEL;
        self.service.seed_ids(has_seed.then(|| batch.digest().0));
        if let Origin::Waiting { highest } = self.origin
            && let Some(start) = batch.as_start()
        {
            let first = start.first_number(highest);
            self.origin = Origin::Started { index, first };
            self.service.start_restored(first);
            self.service.set_wall_clock_time(UnixTime::from_nanos(start.unix_ns), None);
        }
        if let Some(first) = batch.as_skip() {
            self.skip_to(first);
        }
        if let Some(capacities) = batch.as_capacities() {
            Output::emit_event(out, NodeEvent::CapacitiesBatch { batch: batch.clone() });
            self.set_capacities(capacities);
        }
        let Some(timestamp) = batch.timestamp() else { return };
        let previous_log_time = self.log_time;
        if self.timestamp_filter.observe(index, &timestamp) {
            self.log_time = self.log_time.max(timestamp.time);
        }
        self.sessions.expire(self.log_time, |session| out.push(Output::Event(NodeEvent::Expired { session })));
        if !timestamp.has_clock_stepped && self.feature_level >= LOST_TIME_FEATURE_LEVEL {
            let lost =
                self.age_at(timestamp.wall_clock_time).0.saturating_sub(self.log_time.since(previous_log_time).0);
            // A smaller difference may be one between the clocks of two leaders.
            if Nanos(lost) > UnixTime::TOLERANCE {
                self.service.on_time_lost(Nanos(lost));
            }
        }
        if timestamp.wall_clock_time.is_known() {
            Output::emit_event(out, NodeEvent::TimeOfDayBatch { batch: batch.clone() });
            self.service.set_wall_clock_time(
                timestamp.wall_clock_time,
                timestamp.has_clock_stepped.then(|| self.log_time.since(previous_log_time)),
            );
        }
        self.service.advance(&ApplyContext {
            index,
            position: 0,
            log_time: self.log_time,
            caller: CallerRef::default(),
        });
        let mut replies = BatchReplies::new(batch.len(), &self.limits);
        let first_result = results.len();
        let mut upcoming = batch.commands();
        for (position, (caller, command)) in (0..).zip(batch.commands_with_callers()) {
            if (position as usize).is_multiple_of(PREFETCH_MAX) && batch.len() > 1 {
                let mut next_requests = upcoming.by_ref().take(PREFETCH_MAX).filter_map(Command::payload);
                self.service.prefetch(&mut next_requests);
                next_requests.for_each(drop);
            }
            let owner = match self.check_owner(caller, &command) {
                Ok(owner) => owner,
                Err(rejected) => {
                    let denial =
                        if let CommandResult::Denied(denial) = &rejected { denial } else { &Denial::Forbidden };
                    Output::emit_denial(out, caller, denial, SESSION_DENIAL_TEXT);
                    results.push(rejected);
                    continue;
                }
            };
            let mut result = self.execute(position, (caller, owner), &command, &mut replies, out);
            if matches!(result, CommandResult::Expired)
                && let Command::Request { session, .. } | Command::KeepAlive { session } = command
                && self.is_unused_offer(session, out)
            {
                result = match self.register(session, owner, out) {
                    CommandResult::Registered { .. } => {
                        self.execute(position, (caller, owner), &command, &mut replies, out)
                    }
                    rejected => rejected,
                };
            }
            results.push(result);
        }
        replies.distribute_to_results(&mut results[first_result..]);
    }

    /// The highest revision or session id that the state can have issued.
    pub(crate) fn highest_number(&self) -> u64 {
        self.revision().0.max(self.origin.session_index(self.applied).0)
    }

    /// Executes a [skip entry](Batch::skip). Sessions stay open.
    #[cold]
    fn skip_to(&mut self, first: u64) {
        // A leader logs the start entry first, so this check only guards against a corrupted log.
        if !self.origin.is_waiting() {
            let first = first.max(self.highest_number() + 1);
            self.origin = Origin::Started { index: self.applied, first };
            self.service.skip_revisions(Revision(first));
        }
    }

    #[inline]
    fn execute(
        &mut self,
        position: u32,
        (caller, owner): (CallerRef<'_>, Option<NonZeroU64>),
        command: &Command<&[u8]>,
        replies: &mut BatchReplies,
        out: &mut Vec<Output>,
    ) -> CommandResult {
        let index = self.applied;
        match *command {
            Command::Register => {
                self.register(SessionId { index: self.origin.session_index(index), position }, owner, out)
            }
            Command::Request { session, sequence, acked, payload } => {
                let request = Request { index, position, caller, session, sequence, acked, payload };
                self.execute_request(&request, replies, out)
            }
            Command::KeepAlive { session } if self.sessions.touch(session, self.log_time) => CommandResult::Done,
            Command::KeepAlive { .. } => CommandResult::Expired,
            Command::Close { session } => {
                // Closing a session that does not exist succeeds too.
                self.sessions.close(session);
                // A close may overtake the first write of an offered session, which must not open it afterwards.
                if self.is_unused_offer(session, out) {
                    self.sessions.ended.insert(session);
                }
                CommandResult::Done
            }
        }
    }

    /// For a session that is not open: whether a member of this cluster may have offered its id, and the session has
    /// never been opened or closed.
    fn is_unused_offer(&self, session: SessionId, out: &mut Vec<Output>) -> bool {
        let first = match self.origin {
            Origin::Empty => Index::ZERO,
            Origin::Waiting { .. } => return false,
            Origin::Started { first, .. } => Index(first),
        };
        let is_of_this_log = (first..self.origin.session_index(self.applied)).contains(&session.index);
        session.is_offered() && is_of_this_log && !self.sessions.ended.check_blocked(session, out)
    }

    pub(crate) fn session_ttl(&self) -> Nanos {
        self.sessions.ttl()
    }

    /// Rejects a command whose session belongs to someone else. Otherwise returns the id under which the caller owns
    /// sessions: the user's id, or `NonZeroU64::MAX` for a session of the members. The id is `None` if the service does
    /// not identify callers.
    #[inline]
    fn check_owner(
        &mut self,
        caller: CallerRef<'_>,
        command: &Command<&[u8]>,
    ) -> Result<Option<NonZeroU64>, CommandResult> {
        let Some(user) = self.service.identify(caller).map_err(CommandResult::Denied)? else { return Ok(None) };
        let owner = if caller.is_in_session_of_member() { NonZeroU64::MAX } else { user };
        match *command {
            Command::Register => Ok(Some(owner)),
            Command::Request { session, .. } | Command::KeepAlive { session } | Command::Close { session } => {
                if self.sessions.try_assign_owner(session, owner) {
                    Ok(Some(owner))
                } else {
                    Err(CommandResult::Expired)
                }
            }
        }
    }

    /// Opens a session, unless the table is full. A user's own sessions count twice, so that no user can fill the
    /// table.
    fn register(&mut self, session: SessionId, owner: Option<NonZeroU64>, out: &mut Vec<Output>) -> CommandResult {
        let user_sessions =
            owner.filter(|owner| *owner != NonZeroU64::MAX).map_or(0, |user| self.sessions.count_owned_by(user));
        if user_sessions + self.sessions.len() >= self.limits.sessions.min(self.capacity.sessions as usize) {
            Output::emit_limit_reached(out, Limit::Sessions);
            return CommandResult::Overloaded;
        }
        self.sessions.register(session, self.log_time);
        if let Some(owner) = owner {
            self.sessions.try_assign_owner(session, owner);
        }
        CommandResult::Registered { session, ttl: self.sessions.ttl() }
    }

    fn execute_request(
        &mut self,
        request: &Request<'_>,
        replies: &mut BatchReplies,
        out: &mut Vec<Output>,
    ) -> CommandResult {
        let &Request { index, position, caller, session: id, sequence, acked, payload } = request;
        let work_before = self.service.work();
        let reply_bytes = self.capacity.reply_bytes as usize;
        let result = self.sessions.with_replies(id, self.log_time, |session, cached_bytes| {
            session.acknowledge(acked);
            match session.look_up(sequence) {
                Lookup::Stale => CommandResult::Stale,
                Lookup::OutOfWindow => CommandResult::OutOfWindow,
                Lookup::Cached(cached) => {
                    out.push(Output::Event(NodeEvent::Repeated { session: id, sequence }));
                    replies.append_cached_reply(position, cached)
                }
                Lookup::New if replies.bytes.len() >= self.limits.batch_reply_bytes.min(reply_bytes) => {
                    Output::emit_limit_reached(out, Limit::BatchReplyBytes);
                    CommandResult::Overloaded
                }
                Lookup::New if replies.debts.is_blocked(|| caller.tenant()) => {
                    Output::emit_limit_reached(out, Limit::DebtWork);
                    CommandResult::Overloaded
                }
                Lookup::New => {
                    if let Err(denial) = self.service.authorize(caller, Action::Request(payload)) {
                        Output::emit_denial(out, caller, &denial, &self.service.summarize(Action::Request(payload)));
                        return CommandResult::Denied(denial);
                    }
                    let context = ApplyContext { index, position, log_time: self.log_time, caller };
                    let reply = replies.append(position, |bytes| self.service.apply(&context, payload, bytes));
                    let revision = self.service.revision();
                    if let Some(description) = self.service.describe(payload, reply) {
                        out.push(Output::Event(NodeEvent::Audit {
                            index,
                            caller: caller.to_caller(),
                            description: description.into(),
                        }));
                    }
                    let free_bytes = self.limits.cached_reply_bytes.min(reply_bytes).saturating_sub(cached_bytes);
                    session.insert(sequence, revision, reply, free_bytes, |summary| {
                        Output::emit_limit_reached(out, Limit::CachedReplyBytes);
                        self.service.write_reply_summary(reply, summary);
                    });
                    Output::emit_event(out, NodeEvent::Executed { index, position, session: id, sequence });
                    CommandResult::Reply { revision, payload: Bytes::new(), is_first_execution: true }
                }
            }
        });
        replies.debts.charge(|| caller.tenant(), payload, self.service.work() - work_before);
        result.unwrap_or(CommandResult::Expired)
    }

    /// Whether a write was executed, or its client has abandoned it. In both cases no later copy can be executed.
    pub fn has_executed(&self, session: SessionId, sequence: Sequence) -> bool {
        let lookup = self.sessions.replies(session).map(|replies| replies.look_up(sequence));
        matches!(lookup, Some(Lookup::Cached(_) | Lookup::Stale))
    }

    /// Checks whether a request may be proposed ([`Access::Write`]) or evaluated ([`Access::Read`]).
    pub fn check(&self, access: Access, request: &[u8]) -> Result<(), Rejection> {
        Ok(self.service.check(access, request)?)
    }

    /// The service in its current state.
    pub fn service(&self) -> &S {
        &self.service
    }

    /// Mutable access to the service, so that a restore can replay an archive on the state of a backup.
    pub fn service_mut(&mut self) -> &mut S {
        &mut self.service
    }

    #[inline]
    pub(crate) fn is_corrupt(&self) -> bool {
        self.is_corrupt || self.service.is_corrupt()
    }

    /// Like [`super::Integrity::scrub`], for the parts of the state outside the service.
    pub(crate) fn scrub_sessions(&mut self, budget: &mut Work) -> ScrubResult {
        if self.are_side_tables_intact() { self.sessions.scrub(budget) } else { ScrubResult::Corrupt }
    }

    /// Checks the ended sessions and the capacities. Both lists are short.
    fn are_side_tables_intact(&self) -> bool {
        self.sessions.ended.is_intact() && self.capacities_hash == self.capacities.hash()
    }

    pub(crate) fn free_garbage(&mut self) {
        self.service.free_garbage();
    }

    /// How long ago the last batch was proposed, if the time of day is `now`. Zero if the state has no time of day.
    pub(crate) fn age_at(&self, now: UnixTime) -> Nanos {
        self.service.wall_clock_time().filter(|time| time.is_known()).map_or(Nanos::ZERO, |time| now.since(time))
    }

    /// The current log time: the highest time of any timestamp that passed the [`TimestampFilter`].
    pub fn log_time(&self) -> Time {
        self.log_time
    }

    /// The filter that decides which later timestamps advance log time.
    pub fn timestamp_filter(&self) -> TimestampFilter {
        self.timestamp_filter
    }

    /// Whether the state comes from a backup and, if so, whether the restored cluster has started.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// The service's revision.
    pub fn revision(&self) -> Revision {
        self.service.revision()
    }

    /// A hash of the whole state, equal on replicas that have applied the same batches. Takes constant time,
    /// whatever the state's size.
    pub fn state_hash(&self) -> u64 {
        let state = hash_state(self.service.fingerprint(), self.sessions.fingerprint(), self.log_time, self.revision());
        self.origin.hash_with(self.timestamp_filter.hash_with(state ^ self.capacities_hash))
    }

    /// Number of open sessions.
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    #[inline]
    pub(crate) fn expiries(&self) -> Expiries {
        Expiries { log_time: self.log_time, session: self.sessions.next_expiry(), service: self.service.next_expiry() }
    }

    /// The last batch applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Audits the sessions and the service. `has_snapshot` says whether a snapshot is being taken.
    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        audit::require(has_snapshot || self.snapshot_stage == SnapshotStage::Idle, "a snapshot was never ended")?;
        self.sessions.audit(has_snapshot)?;
        self.service.audit()
    }
}

/// A request with its position in the log.
struct Request<'a> {
    index: Index,
    position: u32,
    caller: CallerRef<'a>,
    session: SessionId,
    sequence: Sequence,
    acked: Sequence,
    payload: &'a [u8],
}

fn hash_state(service: u64, sessions: u64, log_time: Time, revision: Revision) -> u64 {
    hash_words([service, sessions, log_time.0, revision.0])
}

#[cfg(test)]
mod tests;
