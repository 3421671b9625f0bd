//! The watches of this node's clients: which events they get, and when.
//!
//! A watch is a position in the service's history, not a queue. So a slow client costs no memory, and a watch survives
//! a snapshot restore. The position, `next`, is the first revision whose events have not all been sent. Each watch is
//! in one of two states:
//! - **Synced**: the client has every event so far. Each change of the service is looked up in an index of watched
//!   keys. An affected watch becomes *behind*, starting at the revision of that change.
//! - **Behind**: there may be events from `next` on. They are read from the history in bounded chunks, round-robin
//!   among the watches, while the watch has flow-control credit left and the client's send buffer is not full. A watch
//!   that has only just fallen behind is served before the watches that are *catching up*: those that started at a past
//!   revision or need more than one read. Within each group, [tenants](crate::caller::fair) are served round-robin.
//!
//! A change costs nothing for a watch that it cannot wake. Each filter has an index of its own, a watch enters its
//! index only at its start revision, and a watch that stays behind leaves the index until it is synced again.
//!
//! # Guarantees
//! - *Ordered, unique, atomic*: events are read from the history only, in its order. Each read begins where the
//!   previous one ended. `next` never passes a revision that is only partly sent.
//! - *No gaps*: a watch is synced only if the last read reached the end of the history. Each later change is looked up
//!   in the index before the next read. If some of those changes were already freed from memory after a compaction, all
//!   watches fall behind.
//! - *Accurate progress*: a client is told a value of `next` only together with, or after, all events of earlier
//!   revisions.
//! - *No silent stall*: a watch is rejected if it starts at a compacted revision, if its next events are freed, or if
//!   its member has not *followed the log* for an election timeout, because the member has no leader or cannot fetch
//!   missing batches. In the last case, the client continues the watch at another member. A *stale* watch tolerates old
//!   data, so it is kept even if its member does not follow the log.

mod index;

use crate::{
    audit::{self, AuditResult},
    caller::{
        Caller,
        fair::{FairQueue, Shares, Tenant, has_capacity},
        permissions::{Action, AuthStatus},
    },
    ids::{ConnectionId, Index, Revision},
    interface::Output,
    limits::{Limit, Limits},
    message::{ClientResponse, Rejection, RequestKey},
    service::{
        ChangeKind, EventCursor, KeyRange, Service,
        work::{self, Work},
    },
    time::{Nanos, Time},
    wire::Framed,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::ToString,
    vec::Vec,
};
use bytes::Bytes;
use index::KeyIndex;

/// Bytes of memory that a watch uses in addition to its request and its keys.
const WATCH_OVERHEAD_BYTES: usize = 400;
/// Maximum bytes of events in one frame, leaving space for its headers. A watch is rejected if a response needs more.
const EVENT_BYTES_MAX: usize = ClientResponse::FRAME_MAX - 1024;
/// What a fair queue charges for serving a watch, even if the watch has no events.
const SERVE_COST_BYTES: usize = work::as_bytes(SERVE_WORK);
const SERVE_WORK: Work = 2 * work::RESPONSE;
/// How often the node checks for watches that need a progress notification.
const PROGRESS_INTERVAL: Nanos = Nanos::secs(1);
/// After the permissions of all watches were checked, the next check waits this long for each watch. So a series of
/// changes to users and roles takes only a small share of the node's time. No response is sent before its watch is
/// checked.
const PERMISSIONS_PAUSE_PER_WATCH: Nanos = Nanos::micros(50);
/// A watch leaves the index once lookups have found it this often while it is already behind. Removing it from the
/// index and inserting it again costs about as much as these lookups.
const IDLE_FINDS_MAX: u8 = 4;
/// Removed watches stay in the queues until there is more than one for this many open watches.
const REMOVED_DIVISOR: usize = 8;

/// For each [`ChangeKind`], whether a watch wants it.
type Filter = [bool; 2];

/// Identifies a watch: its connection, and the tag of the client's request that created the watch.
type WatchId = (ConnectionId, u64);

/// All watches of a node. Invariants:
/// - `newly_behind`, `catching_up` and `slow_clients` together contain the watches with `is_queued`, and those in
///   `removed`.
/// - For each tenant, `bytes` holds the memory use of its watches, and `counts` holds their number.
/// - Every change up to revision `seen` was looked up in `indexes`.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    watches: BTreeMap<WatchId, Watch>,
    /// The keys of the watches with [`Lookup::Indexed`].
    indexes: BTreeMap<Filter, KeyIndex<WatchId>>,
    /// The watches with [`Lookup::Future`], by their start revision.
    future_watches: BTreeSet<(Revision, WatchId)>,
    /// The watches that wait to be served, except for those in `catching_up` and `slow_clients`.
    newly_behind: FairQueue<WatchId>,
    /// The queued watches that are catching up.
    catching_up: FairQueue<WatchId>,
    /// Connections whose send buffer is full, each with the tags of its queued watches in their order.
    slow_clients: BTreeMap<ConnectionId, Vec<u64>>,
    /// Watches that have been removed, but are still in a queue. Searching the queues for each would take quadratic
    /// time.
    removed: BTreeSet<WatchId>,
    /// The last revision whose changes were looked up in `indexes`.
    seen_revision: Revision,
    bytes: Shares,
    counts: Shares,
    bytes_max: usize,
    /// When the node stopped following the log.
    not_following_since: Option<Time>,
    /// The node's applied log index at the last call of [`Watches::observe_applied`].
    applied: Index,
    /// The oldest revision that can be read.
    oldest: Revision,
    /// When to check for due progress notifications. The check waits until `seen` or `oldest` has changed.
    next_progress_check_at: Time,
    /// `seen` and `oldest` at the last check.
    revisions_at_last_check: (Revision, Revision),
    /// The status of users and roles at the last call of [`Watches::observe_changes`].
    auth_status: AuthStatus,
    /// Whether `auth_status` has changed since the permissions of all watches were checked.
    have_permissions_changed: bool,
    next_permissions_check_at: Time,
}

#[derive(Clone, Debug)]
struct Watch {
    caller: Caller,
    tenant: Tenant,
    request: Bytes,
    keys: KeyRange,
    filter: Filter,
    lookup: Lookup,
    /// Every event before this revision has been sent. In a synced watch, this field may lag behind the current
    /// revision.
    next: Revision,
    /// How many changes of revision `next` have already been read, if that revision is sent in parts.
    offset: u64,
    is_behind: bool,
    /// Set if the watch started at a past revision or needed more than one read. Cleared once the watch is synced.
    is_catching_up: bool,
    is_queued: bool,
    /// The watch has not been served yet.
    is_new: bool,
    /// Whether a response must be sent even if there are no events.
    is_response_due: bool,
    /// Users or roles have changed since the watch was last served.
    is_check_due: bool,
    /// The status of users and roles at which the caller was last authorized for this watch. It is cached because a
    /// check may visit thousands of permissions.
    authorized_at: Option<AuthStatus>,
    /// The flow-control credit in bytes. A large revision may make it negative.
    credit: i64,
    /// The last value of `next` that was sent to the client.
    reported_revision: Revision,
}

/// Whether new changes are looked up for a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lookup {
    /// Changes are not looked up until the service reaches this revision.
    Future(Revision),
    /// The watch is in the index. `idle_finds` counts how often lookups have found it since it fell behind.
    Indexed { idle_finds: u8 },
    /// The watch is behind, so it reads all new changes anyway.
    Suspended,
}

/// An open watch, as an operator sees it.
#[derive(Clone, Copy, Debug)]
pub struct WatchStatus<'w> {
    pub caller: &'w Caller,
    /// The watched keys, as the service encodes them.
    pub request: &'w [u8],
    /// The number of revisions from the first unsent one to the current one.
    pub behind: u64,
}

/// The last response, cached because many clients may watch the same keys.
struct CachedResponse {
    request: Bytes,
    from: EventCursor,
    next: EventCursor,
    events: Bytes,
}

/// The work of one call of [`Watches::serve`].
struct ServeStep<'l> {
    limits: &'l Limits,
    work: Work,
    cached: Option<CachedResponse>,
}

impl ServeStep<'_> {
    fn has_capacity(&self) -> bool {
        self.work < self.limits.work_per_step as Work
    }
}

impl Watch {
    fn memory_bytes(&self) -> usize {
        WATCH_OVERHEAD_BYTES
            + self.request.len()
            + 2 * (self.keys.first.len() + self.keys.end.as_ref().map_or(0, Vec::len))
    }

    /// Whether the watch needs to be served: a response or a check is due, or it can read events.
    fn wants_iteration(&self) -> bool {
        self.is_response_due || self.is_check_due || self.can_read()
    }

    fn can_read(&self) -> bool {
        self.is_behind && self.credit > 0
    }
}

impl Watches {
    /// `bytes_max` limits the memory of all watches together. Beyond that limit a new watch is rejected, unless it fits
    /// into [the reserve for light users](crate::caller::fair).
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.total()
    }

    pub fn count_of(&self, tenant: Tenant) -> usize {
        self.counts.of(tenant)
    }

    pub fn caller_of(&self, id: WatchId) -> Option<&Caller> {
        self.watches.get(&id).map(|watch| &watch.caller)
    }

    pub fn statuses(&self, current: Revision) -> impl Iterator<Item = WatchStatus<'_>> {
        self.watches.values().map(move |watch| WatchStatus {
            caller: &watch.caller,
            request: &watch.request,
            behind: if watch.is_behind { current.next().0.saturating_sub(watch.next.0) } else { 0 },
        })
    }

    pub fn reject_all(&mut self, out: &mut Vec<Output>) {
        for id in Vec::from_iter(self.watches.keys().copied()) {
            self.reject(id, Rejection::NotLeader { leader: None }, out);
        }
    }

    /// Whether [`Watches::serve`] has work to do now.
    pub fn wants_iteration(&self) -> bool {
        !self.newly_behind.is_empty() || !self.catching_up.is_empty()
    }

    pub fn deadline(&self, election_timeout: Nanos) -> Option<Time> {
        if self.watches.is_empty() {
            return None;
        }
        let progress =
            ((self.seen_revision, self.oldest) != self.revisions_at_last_check).then_some(self.next_progress_check_at);
        let not_following_deadline = self.not_following_since.map(|since| since + election_timeout);
        let permissions = self.have_permissions_changed.then_some(self.next_permissions_check_at);
        Time::earlier(Time::earlier(progress, permissions), not_following_deadline)
    }

    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.watches.keys().map(|(connection, _)| *connection).chain(self.slow_clients.keys().copied())
    }

    pub fn audit(&self) -> AuditResult {
        let shares =
            |amount: fn(&Watch) -> usize| self.watches.values().map(|watch| (watch.tenant, amount(watch))).collect();
        audit::compare("bytes of watches", &self.bytes, &shares(Watch::memory_bytes))?;
        audit::compare("numbers of watches", &self.counts, &shares(|_| 1))?;
        let slow = self.slow_clients.iter().flat_map(|(connection, tags)| tags.iter().map(|tag| (*connection, *tag)));
        let mut queue: Vec<_> = self.newly_behind.iter().chain(self.catching_up.iter()).copied().chain(slow).collect();
        let mut indexed: Vec<_> = self.indexes.values().flat_map(KeyIndex::entries).collect();
        indexed.sort_unstable();
        queue.sort_unstable();
        let watches = || self.watches.iter();
        let in_index = watches().filter(|(_, watch)| matches!(watch.lookup, Lookup::Indexed { .. }));
        audit::compare("index of watches", indexed, in_index.map(|(id, watch)| (*id, &watch.keys)).collect())?;
        let future = watches().filter_map(|(id, watch)| match watch.lookup {
            Lookup::Future(start) => Some((start, *id)),
            Lookup::Indexed { .. } | Lookup::Suspended => None,
        });
        audit::compare("watches of future revisions", &self.future_watches, &future.collect())?;
        let can_wake = watches().all(|(_, watch)| watch.is_behind || watch.lookup != Lookup::Suspended);
        audit::require(can_wake, "no change can wake a synced watch")?;
        let queued = watches().filter(|(_, watch)| watch.is_queued).map(|(id, _)| *id);
        let mut queued: Vec<_> = queued.chain(self.removed.iter().copied()).collect();
        queued.sort_unstable();
        audit::compare("queue of watches", queue, queued)?;
        let are_queued = watches().all(|(_, watch)| watch.is_queued || !watch.wants_iteration());
        audit::require(are_queued, "a watch has something to send, and is not queued")?;
        self.indexes.values().try_for_each(KeyIndex::audit)
    }

    // ---- Requests.

    /// Adds a watch. Its first response is sent at the end of the loop iteration.
    pub fn add<S: Service>(
        &mut self,
        service: &S,
        id: WatchId,
        caller: Caller,
        request: &Bytes,
        from: Revision,
        credit: u32,
    ) -> Result<(), Rejection> {
        let keys = index::widened_range(&service.watched_keys(request)?);
        if self.watches.contains_key(&id) {
            return Err(Rejection::Invalid("this connection has a watch with the same tag".to_string()));
        }
        // The request is copied, because a watch may last for a long time and must not keep the whole receive buffer
        // alive.
        let request = Bytes::copy_from_slice(request);
        let tenant = caller.borrowed().tenant();
        let filter = [ChangeKind::Write, ChangeKind::Deletion].map(|kind| service.is_watched_kind(&request, kind));
        let watch = Watch {
            caller,
            tenant,
            request,
            keys,
            filter,
            lookup: Lookup::Suspended,
            next: from,
            offset: 0,
            is_behind: true,
            is_catching_up: from <= service.revision(),
            is_queued: false,
            is_new: true,
            is_response_due: true,
            is_check_due: false,
            authorized_at: None,
            credit: credit.into(),
            reported_revision: from,
        };
        // `has_capacity` checks whether one more byte fits, so count all but one byte of the new watch as already used.
        let all_but_one_byte = watch.memory_bytes() - 1;
        if !has_capacity(
            self.bytes.of(tenant) + all_but_one_byte,
            self.bytes.total() + all_but_one_byte,
            self.bytes_max,
        ) {
            return Err(Rejection::OVERLOADED);
        }
        if self.watches.is_empty() {
            self.seen_revision = service.revision();
        }
        self.bytes.add(tenant, watch.memory_bytes());
        self.counts.add(tenant, 1);
        self.watches.insert(id, Watch { is_queued: self.removed.remove(&id), ..watch });
        if from > service.revision().next() {
            self.set_lookup(id, Lookup::Future(from));
        }
        self.enqueue(id);
        Ok(())
    }

    /// Adds to the credit of a watch, and schedules a response even if there are no events.
    pub fn add_credit(&mut self, id: WatchId, credit: u32) -> Result<(), Rejection> {
        let watch = self.watches.get_mut(&id).ok_or(Rejection::Expired)?;
        watch.credit = watch.credit.saturating_add(credit.into());
        watch.is_response_due = true;
        self.enqueue(id);
        Ok(())
    }

    pub fn remove(&mut self, id: WatchId) {
        self.set_lookup(id, Lookup::Suspended);
        if let Some(watch) = self.watches.remove(&id) {
            self.bytes.subtract(watch.tenant, watch.memory_bytes());
            self.counts.subtract(watch.tenant, 1);
            if watch.is_queued {
                self.removed.insert(id);
            }
            if self.removed.len() * REMOVED_DIVISOR > self.watches.len() {
                self.dequeue_removed();
            }
        }
    }

    /// Drops the watches of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.set_flow_control(connection, true);
        let of_connection = self.watches.range((connection, 0)..=(connection, u64::MAX));
        let ids: Vec<WatchId> = of_connection.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.remove(id));
    }

    /// Records that a client's send buffer is full (`open` is false) or has drained.
    pub fn set_flow_control(&mut self, connection: ConnectionId, open: bool) {
        if !open {
            self.slow_clients.entry(connection).or_default();
            return;
        }
        // Requeue in the same order, so that a slow client's first watches do not starve its other watches.
        for tag in self.slow_clients.remove(&connection).unwrap_or_default() {
            if self.removed.remove(&(connection, tag)) {
                continue;
            }
            self.watches.get_mut(&(connection, tag)).expect("only existing watches are queued").is_queued = false;
            self.enqueue((connection, tag));
        }
    }

    /// Moves a watch into or out of `indexes` and `future_watches`, if it exists.
    fn set_lookup(&mut self, id: WatchId, lookup: Lookup) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let index = self.indexes.entry(watch.filter).or_default();
        match core::mem::replace(&mut watch.lookup, lookup) {
            Lookup::Future(start) => _ = self.future_watches.remove(&(start, id)),
            Lookup::Indexed { .. } => index.remove(&watch.keys, id),
            Lookup::Suspended => {}
        }
        match lookup {
            Lookup::Future(start) => _ = self.future_watches.insert((start, id)),
            Lookup::Indexed { .. } => index.insert(watch.keys.clone(), id),
            Lookup::Suspended => {}
        }
    }

    fn enqueue(&mut self, id: WatchId) {
        let watch = self.watches.get_mut(&id).expect("only existing watches are queued");
        if !watch.is_queued && watch.wants_iteration() {
            watch.is_queued = true;
            match watch.offset {
                0 if watch.is_catching_up => self.catching_up.push_back(watch.tenant, SERVE_COST_BYTES, id),
                0 => self.newly_behind.push_back(watch.tenant, SERVE_COST_BYTES, id),
                // The watch is in the middle of a revision, whose fragments the client has to buffer. So this watch
                // goes first, to finish its revision before other watches begin theirs.
                _ => self.newly_behind.push_front(watch.tenant, SERVE_COST_BYTES, id),
            }
        }
    }

    fn dequeue_removed(&mut self) {
        let removed = core::mem::take(&mut self.removed);
        self.newly_behind.retain(|id| !removed.contains(id));
        self.catching_up.retain(|id| !removed.contains(id));
        self.slow_clients
            .iter_mut()
            .for_each(|(connection, tags)| tags.retain(|tag| !removed.contains(&(*connection, *tag))));
    }

    // ---- Changes to the service's state.

    /// Finds the watches that the latest changes affect. Returns the work of waking them.
    #[inline]
    pub fn observe_changes<S: Service>(&mut self, service: &S) -> Work {
        let mut woken = 0;
        if !self.watches.is_empty() {
            self.oldest = service.oldest_revision();
            if self.seen_revision < service.revision() {
                woken = self.look_up_changes(service);
            }
            self.have_permissions_changed |= self.auth_status != service.auth_status();
            self.auth_status = service.auth_status();
        }
        woken as Work * work::SEARCH
    }

    /// Queues all watches, so that those which are no longer authorized are canceled even if their keys never change.
    #[cold]
    fn queue_permission_checks(&mut self, now: Time) {
        self.have_permissions_changed = false;
        self.next_permissions_check_at = now + PERMISSIONS_PAUSE_PER_WATCH.times(self.watches.len() as u64);
        self.watches.values_mut().for_each(|watch| watch.is_check_due = true);
        let idle: Vec<_> = self.watches.iter().filter(|(_, watch)| !watch.is_queued).map(|(id, _)| *id).collect();
        idle.into_iter().for_each(|id| self.enqueue(id));
    }

    /// Returns the number of affected watches.
    fn look_up_changes<S: Service>(&mut self, service: &S) -> usize {
        while let Some(&(_, id)) = self.future_watches.first().filter(|(start, _)| *start <= service.revision()) {
            self.set_lookup(id, Lookup::Indexed { idle_finds: 0 });
            let watch = self.watches.get_mut(&id).expect("only existing watches are indexed");
            if end_of_skip(service, watch.next).is_some() {
                // The watch is rejected when it is served.
                watch.is_behind = true;
                watch.is_check_due = true;
                self.enqueue(id);
            }
        }
        if service.oldest_in_memory() > self.seen_revision.next() {
            self.mark_all_behind(service.revision());
            return self.watches.len();
        }
        let mut affected = Vec::new();
        let mut searches: Vec<_> = self.indexes.iter_mut().map(|(filter, index)| (filter, index.search())).collect();
        service.scan_changes(self.seen_revision.next(), &mut |revision, kind, key| {
            for (_, search) in searches.iter_mut().filter(|(filter, _)| filter[kind as usize]) {
                search.find(key, &mut |id| affected.push((revision, id)));
            }
        });
        self.seen_revision = service.revision();
        for &(revision, id) in &affected {
            let watch = self.watches.get_mut(&id).expect("only existing watches are indexed");
            if !watch.is_behind {
                // The watch falls behind even if it starts after `revision`. The search reports only the first change
                // for each watch, so a later change may affect this watch without being reported.
                watch.next = watch.next.max(revision);
                watch.is_behind = true;
                self.enqueue(id);
            } else if let Lookup::Indexed { idle_finds: idle_finds @ ..IDLE_FINDS_MAX } = &mut watch.lookup {
                *idle_finds += 1;
            } else {
                self.set_lookup(id, Lookup::Suspended);
            }
        }
        affected.len()
    }

    /// Marks every watch as behind. Called when some changes after `seen` were freed before they could be looked up in
    /// the index. Those changes may have affected any watch.
    fn mark_all_behind(&mut self, revision: Revision) {
        let first = self.seen_revision.next();
        self.seen_revision = revision;
        let ids: Vec<WatchId> = self.watches.keys().copied().collect();
        for id in ids {
            let watch = self.watches.get_mut(&id).expect("the id was taken from `watches`");
            if !watch.is_behind {
                watch.next = watch.next.max(first);
                watch.is_behind = true;
                self.enqueue(id);
            }
        }
    }

    // ---- Responses.

    /// Sends events, a bounded amount in each step.
    pub fn serve<S: Service>(&mut self, service: &mut S, limits: &Limits, out: &mut Vec<Output>) {
        let mut step = ServeStep { limits, work: 0, cached: None };
        while step.has_capacity()
            && let Some(id) = self.newly_behind.pop_front()
        {
            self.serve_one(service, id, &mut step, out);
        }
        // Serve at least one catching-up watch per step, so that `newly_behind` cannot starve `catching_up`.
        while let Some(id) = self.catching_up.pop_front() {
            self.serve_one(service, id, &mut step, out);
            if !step.has_capacity() {
                break;
            }
        }
        if !self.newly_behind.is_empty() || !self.catching_up.is_empty() {
            Output::emit_limit_reached(out, Limit::WorkPerStep);
        }
    }

    fn serve_one<S: Service>(&mut self, service: &mut S, id: WatchId, step: &mut ServeStep<'_>, out: &mut Vec<Output>) {
        if self.removed.remove(&id) {
            return;
        }
        if let Some(tags) = self.slow_clients.get_mut(&id.0) {
            return tags.push(id.1);
        }
        let watch = self.watches.get_mut(&id).expect("only existing watches are queued");
        watch.is_queued = false;
        watch.is_check_due = false;
        step.work += SERVE_WORK;
        let work_before = service.work();
        let status = service.auth_status();
        if watch.authorized_at.replace(status) != Some(status)
            && let Err(denial) = service.authorize(watch.caller.borrowed(), Action::Watch(&watch.request))
        {
            Output::emit_denial(
                out,
                watch.caller.borrowed(),
                &denial,
                &service.summarize(Action::Watch(&watch.request)),
            );
            step.work += service.work() - work_before;
            return self.reject(id, Rejection::Denied(denial), out);
        }
        let oldest =
            if core::mem::take(&mut watch.is_new) { service.oldest_revision() } else { service.oldest_in_memory() };
        if watch.is_behind && watch.next < oldest {
            step.work += service.work() - work_before;
            return self.reject(id, Rejection::Compacted { oldest: service.oldest_revision() }, out);
        }
        if let Some(oldest) = end_of_skip(service, watch.next).filter(|_| watch.is_behind) {
            return self.reject(id, Rejection::Compacted { oldest }, out);
        }
        let tenant = watch.tenant;
        let work = match watch.send(
            service,
            self.seen_revision,
            id,
            step.limits.watch_response_bytes,
            &mut step.cached,
            out,
        ) {
            Ok(sent_bytes) => work::cost_of_sending(sent_bytes) + service.work() - work_before,
            Err(rejection) => return self.reject(id, rejection, out),
        };
        if !watch.is_behind {
            match &mut watch.lookup {
                Lookup::Future(_) => {}
                Lookup::Indexed { idle_finds } => *idle_finds = 0,
                Lookup::Suspended => self.set_lookup(id, Lookup::Indexed { idle_finds: 0 }),
            }
        }
        step.work += work;
        self.enqueue(id);
        self.newly_behind.charge(tenant, work::as_bytes(work));
        self.catching_up.charge(tenant, work::as_bytes(work));
    }

    fn reject(&mut self, id: WatchId, rejection: Rejection, out: &mut Vec<Output>) {
        self.remove(id);
        let request = RequestKey::Tag(id.1);
        out.push(Output::Reply { connection: id.0, response: ClientResponse::Rejected { request, rejection } });
    }

    /// Records the applied index, and returns whether the node has executed a batch since the last call.
    pub fn observe_applied(&mut self, applied: Index) -> bool {
        core::mem::replace(&mut self.applied, applied) < applied
    }

    /// Cancels the watches if this node has not followed the log for an election timeout, because it has no leader or
    /// cannot fetch missing batches. Watches that tolerate stale data are kept. Also schedules progress notifications.
    /// Without such notifications, a client that reconnects might have to resume from a compacted revision. After a
    /// change of users or roles, schedules a check of each watch.
    pub fn maintain<S: Service>(
        &mut self,
        service: &S,
        now: Time,
        is_following_log: bool,
        election_timeout: Nanos,
        out: &mut Vec<Output>,
    ) {
        if is_following_log || self.watches.is_empty() {
            self.not_following_since = None;
        } else if now.since(*self.not_following_since.get_or_insert(now)) >= election_timeout {
            let watches_to_cancel = self.watches.iter().filter(|(_, watch)| !service.is_stale_watch(&watch.request));
            let ids: Vec<WatchId> = watches_to_cancel.map(|(id, _)| *id).collect();
            ids.into_iter().for_each(|id| self.reject(id, Rejection::NotLeader { leader: None }, out));
            self.not_following_since = None;
        }
        if self.have_permissions_changed && now >= self.next_permissions_check_at {
            self.queue_permission_checks(now);
        }
        if now >= self.next_progress_check_at && (self.seen_revision, self.oldest) != self.revisions_at_last_check {
            self.next_progress_check_at = now + PROGRESS_INTERVAL;
            self.revisions_at_last_check = (self.seen_revision, self.oldest);
            self.report_progress(service);
        }
    }

    /// Schedules a progress notification for a synced watch once the last revision reported to its client is in the
    /// older half of the history. So after a reconnect the client can resume from a revision that is not compacted. The
    /// number of these notifications grows only with the logarithm of the number of changes.
    fn report_progress<S: Service>(&mut self, service: &S) {
        let middle = Revision(service.oldest_revision().0.midpoint(self.seen_revision.0));
        let needs_progress = |watch: &Watch| !watch.is_behind && watch.reported_revision < middle;
        let ids: Vec<WatchId> =
            self.watches.iter().filter(|(_, watch)| needs_progress(watch)).map(|(id, _)| *id).collect();
        for id in ids {
            self.watches.get_mut(&id).expect("the id was taken from `watches`").is_response_due = true;
            self.enqueue(id);
        }
    }
}

/// The revision after the skipped ones, if a watch that continues at `next` may have seen one of those. The first
/// skipped revision is a valid position, because it follows the last real one.
fn end_of_skip(service: &impl Service, next: Revision) -> Option<Revision> {
    service.skipped_revisions().filter(|skipped| skipped.start < next && next < skipped.end).map(|skipped| skipped.end)
}

impl Watch {
    /// Sends a response if there are new events or a response is due. Returns the length of the events in bytes, or a
    /// rejection if the events of one revision exceed [`EVENT_BYTES_MAX`].
    fn send<S: Service>(
        &mut self,
        service: &mut S,
        seen: Revision,
        (connection, tag): WatchId,
        bytes_max: usize,
        cached: &mut Option<CachedResponse>,
        out: &mut Vec<Output>,
    ) -> Result<usize, Rejection> {
        let mut events = Bytes::new();
        if self.can_read() {
            let available_bytes = bytes_max.min(self.credit as usize);
            let from = EventCursor { revision: self.next, offset: self.offset };
            let is_same_read = |cached: &&mut CachedResponse| (&cached.request, cached.from) == (&self.request, from);
            let next;
            if let Some(cached) =
                cached.as_mut().filter(is_same_read).filter(|cached| cached.events.len() <= available_bytes)
            {
                next = cached.next;
                events = cached.events.clone();
            } else {
                let mut buffer = Vec::new();
                next = service.events(&self.request, from, available_bytes, &mut buffer);
                events = Bytes::from(buffer);
                *cached = Some(CachedResponse { request: self.request.clone(), from, next, events: events.clone() });
            }
            self.next = next.revision;
            self.offset = next.offset;
            // The client is waiting for the end of a fragmented revision, even if the rest of that revision has no
            // events.
            self.is_response_due |= from.offset > 0;
            self.is_behind = self.next <= service.revision();
            self.is_catching_up = self.is_behind;
            if self.is_behind && events.len() >= bytes_max {
                Output::emit_limit_reached(out, Limit::WatchResponseBytes);
            }
        } else if !self.is_behind {
            self.next = self.next.max(seen.next());
        }
        if events.len() > EVENT_BYTES_MAX {
            return Err(Rejection::TooLarge { limit: EVENT_BYTES_MAX as u64, actual: events.len() as u64 });
        }
        if self.offset > 0 && self.reported_revision < self.next {
            // A response with a fragment of a revision must have `from == next`. So an empty response first advances
            // the client to that revision.
            let from = core::mem::replace(&mut self.reported_revision, self.next);
            let response = ClientResponse::Events { tag, from, next: self.next, payload: Bytes::new() };
            out.push(Output::Reply { connection, response });
        }
        if !events.is_empty() || self.is_response_due {
            let from = core::mem::replace(&mut self.reported_revision, self.next);
            let next = self.next;
            self.is_response_due = false;
            self.credit -= events.len() as i64;
            let response = ClientResponse::Events { tag, from, next, payload: events.clone() };
            out.push(Output::Reply { connection, response });
        }
        Ok(events.len())
    }
}

#[cfg(test)]
mod tests;
