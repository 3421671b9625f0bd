//! Admission control: the queue in which commands wait for the send window, at a leader and at a follower that
//! forwards them.
//!
//! - *Flow control.* A [send window](crate::flow_control::send_window) limits the bytes in flight. Under overload
//!   commands wait here, where they can still be rejected, and not in the log, on links and on disks, where they delay
//!   all other work.
//! - *Admission by delay.* A command is rejected if its expected wait exceeds half the time until its deadline, or
//!   exceeds [`DELAY_MAX`] election timeouts. A command that has waited for three quarters of its timeout is rejected
//!   too, so that its client gets the rejection in time, and no capacity goes to clients that have timed out.
//! - *Urgent commands* keep sessions and leases alive. They are sent first and do not count against the send window.
//!   Their bytes in flight have a separate limit, proportional to the send window. Each connection has a quota of
//!   queued urgent bytes; beyond that quota, the connection's commands count as ordinary. A few small commands are
//!   treated as urgent too, so that a flood of large values does not keep a client from taking a lock.
//! - *Fair shares.* [Tenants](crate::caller::fair) take turns, both in the urgent queue and in the ordinary queue. So
//!   the expected wait of a command depends on the queued bytes of its own tenant, and one tenant's flood is rejected
//!   while the commands of others are admitted. While several users write, the send window is kept small, so that
//!   little of one user's flood is in flight ahead of another user's command. Only users count for this rule, not IP
//!   addresses, because one application often has many addresses.
//! - *Costly commands.* A short command may visit many keys. The command's estimated execution time is charged to its
//!   tenant in the fair queue. At most one costly batch is in flight at a time.
//!
//! # Why it is safe
//! A rejected command has never left this queue, so this attempt is never executed. The client knows whether it has
//! made other attempts (H15). Commands of one session may be executed in any order, so the queue may reorder them.

use super::waiter::{Waiter, batch_origin_of, report_rejection};
use crate::{
    audit::{self, AuditResult},
    batch::{Command, LARGE_PAYLOAD_BYTES},
    caller::{
        Caller, CallerRef,
        fair::{FairQueue, Tenant, has_capacity},
    },
    flow_control::send_window::{Path, SEND_WINDOW_MIN, SendWindow},
    ids::{ConnectionId, NodeId},
    interface::{NodeEvent, Output},
    limits::Limit,
    message::{ClientResponse, Rejection, RequestKey},
    options::Options,
    replica::step_context::StepContext,
    time::{Nanos, Time},
};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use bytes::Bytes;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The largest send window in bytes. If a link suddenly slows down, a lease refresh may wait behind this many bytes.
const SEND_WINDOW_MAX: u64 = 8 << 20;
/// The send window's target delay is a quarter of the election timeout, but at most this long. The delay is bounded
/// because a lease refresh waits behind the commands in the send window.
const TARGET_DELAY_MAX: Nanos = Nanos::millis(125);
/// The longest expected queueing delay at which a command is still admitted, in election timeouts. If a commit takes
/// longer than two election timeouts even without a queue, the unit is that commit latency instead.
const DELAY_MAX: u64 = 4;
/// A command bypasses a congested queue only if the average queued command is at least this many times its size, and
/// fewer than [`BYPASS_MAX`] urgent commands are waiting.
const BYPASS_RATIO: usize = 16;
/// No command bypasses the queue while this many urgent commands are waiting.
const BYPASS_MAX: usize = 16;
/// A batch is *costly* once its estimated execution time reaches this value. No further command is added to it.
const COSTLY_BATCH_TIME: Nanos = Nanos::millis(10);
/// In the fair queue, this much execution time costs a tenant as much as one byte.
const BYTE_TIME: Nanos = Nanos(16);

/// Estimates how long the payload of a write takes to execute. The estimate is zero for a write that touches few keys.
pub type ExecutionTime<'a> = &'a dyn Fn(CallerRef<'_>, &[u8]) -> Nanos;

/// A command, with its caller, deadline and priority.
#[derive(Clone, Debug)]
pub struct Request {
    pub waiter: Waiter,
    pub caller: Caller,
    pub command: Command,
    /// When the client times out.
    pub deadline: Time,
    pub is_urgent: bool,
}

impl Request {
    /// The maximum size of the command in a batch, in bytes.
    #[inline]
    pub(super) fn size(&self) -> usize {
        self.command.size_with_caller(self.caller.borrowed())
    }

    /// The longest expected queueing delay at which this request is still admitted.
    pub(super) fn delay_max(&self, now: Time, unit: Nanos) -> Nanos {
        Nanos(self.deadline.since(now).0 / 2).min(unit.times(DELAY_MAX))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct QueuedRequest {
    pub(super) request: Request,
    arrived_at: Time,
    /// The command's *queue number*, assigned on arrival. Each tenant's commands are queued in the order of these
    /// numbers.
    number: u64,
    /// The connection whose quota of urgent bytes this command counts against.
    quota_owner: Option<ConnectionId>,
}

impl QueuedRequest {
    fn waiting_connection(&self) -> Option<ConnectionId> {
        self.request.waiter.connection().filter(|_| !matches!(self.request.command, Command::Close { .. }))
    }

    /// Whether the command has waited for more than three quarters of its timeout.
    #[inline]
    fn is_expired(&self, now: Time) -> bool {
        now.since(self.arrived_at).0 > self.request.deadline.since(self.arrived_at).0 / 4 * 3
    }
}

/// The capacity that is left in a batch.
pub(crate) struct BatchCapacity {
    commands: usize,
    bytes: usize,
    /// The [`batch_origin_of`] that all commands of the batch share. The outer `None` means that the batch is still
    /// empty.
    pub(super) origin: Option<Option<NodeId>>,
}

impl BatchCapacity {
    pub(super) fn new(commands: usize, bytes: usize) -> Self {
        Self { commands, bytes, origin: None }
    }

    /// Reserves capacity for a request, and returns whether it fits. The first request of a batch always fits.
    #[inline]
    fn reserve(&mut self, options: &Options, request: &Request) -> bool {
        let origin = batch_origin_of(options, request.waiter);
        let size = request.size();
        let fits = self.origin.is_none_or(|first| first == origin && self.commands > 0 && size <= self.bytes);
        if fits {
            *self = Self { commands: self.commands - 1, bytes: self.bytes.saturating_sub(size), origin: Some(origin) };
        }
        fits
    }
}

/// Maps requests to their queue numbers. It has no iterator, so no behaviour can depend on the hash table's order.
#[derive(Clone, Debug, Default)]
struct RequestNumbers {
    table: HashTable<(RequestKey, u64)>,
    /// The seed of the hash function. Clients choose the keys, so they must not be able to predict the hashes. The seed
    /// is derived from readings of this node's clock.
    seed: u64,
}

impl RequestNumbers {
    #[inline]
    fn hash(seed: u64, key: RequestKey) -> u64 {
        let words = match key {
            RequestKey::Tag(tag) => [tag, 0, 0],
            RequestKey::Write(session, sequence) => [sequence.0, session.index.0, session.position.into()],
        };
        xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), seed)
    }

    #[inline]
    fn get(&self, key: RequestKey) -> Option<u64> {
        self.table.find(Self::hash(self.seed, key), |entry| entry.0 == key).map(|entry| entry.1)
    }

    #[inline]
    fn insert(&mut self, now: Time, key: RequestKey, number: u64) {
        if self.table.is_empty() {
            self.seed = Self::hash(self.seed, RequestKey::Tag(now.0));
        }
        let hash = |key| Self::hash(self.seed, key);
        self.table.entry(hash(key), |entry| entry.0 == key, |entry| hash(entry.0)).insert((key, number));
    }

    #[inline]
    fn remove(&mut self, key: RequestKey) {
        if let Ok(entry) = self.table.find_entry(Self::hash(self.seed, key), |entry| entry.0 == key) {
            entry.remove();
        }
    }
}

/// Commands that have not left this node.
#[derive(Clone, Debug)]
pub(crate) struct Backlog {
    urgent: FairQueue<QueuedRequest>,
    ordinary: FairQueue<QueuedRequest>,
    /// The arrival times of the oldest urgent and the oldest ordinary command. Cached to avoid scanning all tenants.
    urgent_since: Option<Time>,
    ordinary_since: Option<Time>,
    /// The queue number of the command that was admitted last.
    last_number: u64,
    /// The commands up to this queue number have passed [`Backlog::check_new_commands`].
    last_checked: u64,
    /// The queue number of each write, from its arrival until [`Backlog::finish_waiter`].
    writes: RequestNumbers,
    /// The pending session requests, such as registrations and keep-alives, of this node's clients. When a request is
    /// slow, its client asks whether the request is still pending, and abandons the attempt if the node says no.
    /// Without this set, each retry of a registration would open another session, and a slow keep-alive would never get
    /// its reply.
    session_requests: BTreeSet<(ConnectionId, RequestKey)>,
    /// Bytes in `urgent`, by connection. Forwarded commands are not counted; the follower limits them.
    urgent_bytes_by_connection: BTreeMap<ConnectionId, usize>,
    send_window: SendWindow,
    /// The user who most recently sent an ordinary command. Commands without a user do not change it.
    last_user: Option<Tenant>,
    /// The send number (see [`Backlog::take_urgent`]) of the costly batch in flight. No ordinary command is sent until
    /// that batch is acknowledged.
    costly_send_number: Option<u64>,
    /// For each group of urgent commands in flight: its send number, and its size in bytes. The send window does not
    /// count these commands.
    urgent_sends: VecDeque<(u64, u64)>,
    urgent_bytes_in_flight: u64,
}

impl Backlog {
    pub(super) fn new(options: &Options) -> Self {
        let target = Nanos(options.election_timeout.0 / 4).min(TARGET_DELAY_MAX);
        Self {
            urgent: FairQueue::default(),
            ordinary: FairQueue::default(),
            urgent_since: None,
            ordinary_since: None,
            last_number: 0,
            last_checked: 0,
            writes: RequestNumbers::default(),
            session_requests: BTreeSet::new(),
            urgent_bytes_by_connection: BTreeMap::new(),
            send_window: SendWindow::new(
                Path::Commit,
                target,
                options.election_timeout,
                SEND_WINDOW_MAX.min(options.link_bytes as u64 / 2),
            ),
            last_user: None,
            costly_send_number: None,
            urgent_sends: VecDeque::new(),
            urgent_bytes_in_flight: 0,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.urgent.len() + self.ordinary.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.urgent.bytes() + self.ordinary.bytes()
    }

    pub(crate) fn send_window(&self) -> &SendWindow {
        &self.send_window
    }

    /// The arrival time of the oldest command.
    #[inline]
    pub(super) fn since(&self) -> Option<Time> {
        Time::earlier(self.urgent_since, self.ordinary_since)
    }

    /// The arrival time of the oldest urgent command.
    #[inline]
    pub(super) fn urgent_since(&self) -> Option<Time> {
        self.urgent_since
    }

    /// The urgent commands with their times of arrival.
    pub(super) fn urgent_commands(&self) -> impl Iterator<Item = (Time, &Command)> {
        self.urgent.iter().map(|queued| (queued.arrived_at, &queued.request.command))
    }

    /// Whether the oldest ordinary command has waited longer than the target delay of the send window.
    #[inline]
    pub(crate) fn is_congested(&self, now: Time) -> bool {
        self.ordinary_since.is_some_and(|since| now.since(since) > self.send_window.target_delay())
    }

    // ---- Arrival.

    /// Whether a write is queued here, or has left the queue and is not finished yet.
    #[inline]
    pub(super) fn has_write(&self, write: RequestKey) -> bool {
        self.writes.get(write).is_some()
    }

    /// Whether a write or session request of this client is queued here, or has left the queue and is not finished.
    pub(crate) fn is_pending(&self, connection: ConnectionId, request: RequestKey) -> bool {
        self.has_write(request) || self.session_requests.contains(&(connection, request))
    }

    /// Lets the retry of a write take the queue position of the earlier attempt. Returns the waiter of the earlier
    /// attempt, or `None` if that attempt is no longer queued, or came from another user.
    pub(super) fn replace_with_retry(&mut self, write: RequestKey, request: &Request) -> Option<Waiter> {
        let number = self.writes.get(write)?;
        let queues = [&mut self.urgent, &mut self.ordinary];
        let queued = queues.into_iter().find_map(|queue| queue.find_mut(&number, |queued| queued.number))?;
        if !queued.request.caller.borrowed().has_same_principal(request.caller.borrowed()) {
            return None;
        }
        queued.request.deadline = request.deadline;
        Some(core::mem::replace(&mut queued.request.waiter, request.waiter))
    }

    /// Queues a request, or rejects it. `other_commands` is the number of commands outside this queue that also count
    /// against [`Options::queue_max`].
    #[inline]
    pub(super) fn admit(
        &mut self,
        context: &mut StepContext,
        options: &Options,
        other_commands: usize,
        mut request: Request,
    ) {
        let size = request.size();
        let connection = request.waiter.connection();
        let tenant = request.caller.borrowed().tenant();
        if !request.is_urgent
            && self.last_user != Some(tenant)
            && request.caller.borrowed().user().is_some()
            && self.last_user.replace(tenant).is_some()
        {
            self.send_window.shorten(context.now);
        }
        request.is_urgent = (request.is_urgent || self.may_bypass(context.now, size))
            && connection.and_then(|connection| self.urgent_bytes_by_connection.get(&connection)).is_none_or(|used| {
                !context.report_if_at_limit(Limit::UrgentBytes, *used >= options.limits.urgent_bytes)
            });
        if let Some(retry_after) =
            self.retry_after_if_overloaded(context.now, options, other_commands, tenant, &request)
        {
            context.report_if_at_limit(Limit::QueueBytes, self.bytes() >= options.limits.queue_bytes);
            return shed(context, request.waiter, retry_after);
        }
        if let Command::Request { payload, .. } = &mut request.command
            && self.is_congested(context.now)
            && size < SEND_WINDOW_MIN as usize
        {
            // The command will wait, so copy its payload; otherwise it keeps the whole receive buffer allocated.
            *payload = Bytes::copy_from_slice(payload);
        }
        self.last_number += 1;
        if let Some(write) = request.waiter.write() {
            self.writes.insert(context.now, write, self.last_number);
        } else if let Waiter::Client { connection, request, .. } = request.waiter {
            self.session_requests.insert((connection, request));
        }
        let quota_owner = connection.filter(|_| request.is_urgent);
        if let Some(connection) = quota_owner {
            *self.urgent_bytes_by_connection.entry(connection).or_default() += size;
        }
        let (queue, since) = match request.is_urgent {
            true => (&mut self.urgent, &mut self.urgent_since),
            false => (&mut self.ordinary, &mut self.ordinary_since),
        };
        since.get_or_insert(context.now);
        queue.push_back(
            tenant,
            size,
            QueuedRequest { request, arrived_at: context.now, number: self.last_number, quota_owner },
        );
    }

    /// Whether a command of `size` bytes may bypass the ordinary queue, as if it were urgent. The command must be so
    /// small that it barely delays the queued commands.
    #[inline]
    fn may_bypass(&self, now: Time, size: usize) -> bool {
        self.is_congested(now)
            && size < LARGE_PAYLOAD_BYTES
            && size * BYPASS_RATIO * self.len() <= self.bytes()
            && self.urgent.len() < BYPASS_MAX
    }

    /// How long the client should wait before it retries this request; `None` if the queue can admit it now.
    #[inline]
    fn retry_after_if_overloaded(
        &self,
        now: Time,
        options: &Options,
        other_commands: usize,
        tenant: Tenant,
        request: &Request,
    ) -> Option<Nanos> {
        let is_full = !self.has_capacity(options, other_commands, tenant, request.is_urgent);
        if request.is_urgent || !self.is_congested(now) {
            return is_full.then_some(Nanos::ZERO);
        }
        let latency = self.send_window.latency(now);
        let unit = if latency > options.election_timeout.times(2) { latency } else { options.election_timeout };
        let request_delay_max = request.delay_max(now, unit);
        // Until throughput is measured, estimate the delay from how long the tenant's oldest command has waited.
        let waited = self.ordinary.front_of(tenant).map_or(Nanos::ZERO, |first| now.since(first.arrived_at));
        let bytes_ahead = self.urgent.bytes() + self.ordinary.bytes_until_dequeued(tenant, request.size());
        let delay = self.send_window.transfer_time_for(bytes_ahead as u64).unwrap_or(waited);
        (is_full || delay > request_delay_max).then(|| Nanos(delay.0 / 2).min(options.election_timeout))
    }

    /// Whether the queue has capacity for another command of `tenant`. Urgent and ordinary commands are counted
    /// separately, so that neither kind can crowd out the other.
    #[inline]
    fn has_capacity(&self, options: &Options, other_commands: usize, tenant: Tenant, is_urgent: bool) -> bool {
        let queue_max = options.queue_max;
        let bytes_max = options.limits.queue_bytes;
        if self.len() + other_commands < queue_max && self.bytes() < bytes_max {
            return true;
        }
        let (tenant_urgent, tenant_urgent_bytes) = self.urgent.usage(tenant);
        if is_urgent {
            return has_capacity(tenant_urgent, self.urgent.len(), queue_max)
                && (self.bytes() < bytes_max
                    || has_capacity(tenant_urgent_bytes, self.urgent.bytes(), bytes_max.div_ceil(16)));
        }
        let (tenant_commands, tenant_bytes) = self.ordinary.usage(tenant);
        // `other_commands` is not tracked per tenant. Charge those commands to this tenant only if no other tenant has
        // queued ordinary commands.
        let tenant_commands = tenant_commands + if tenant_commands == self.ordinary.len() { other_commands } else { 0 };
        has_capacity(tenant_commands, self.ordinary.len() + other_commands, queue_max)
            && has_capacity(tenant_bytes + tenant_urgent_bytes, self.bytes(), bytes_max)
    }

    // ---- Departure.

    #[inline]
    pub(super) fn may_send_urgent(&self) -> bool {
        !self.urgent.is_empty() && self.urgent_bytes_in_flight < self.urgent_limit()
    }

    fn urgent_limit(&self) -> u64 {
        (self.send_window.capacity() / 2).max(SEND_WINDOW_MIN)
    }

    /// Whether the next ordinary command fits into the send window.
    #[inline]
    pub(super) fn may_send_ordinary(&self, now: Time) -> bool {
        let fits = |size| self.send_window.fits(now, size as u64);
        self.costly_send_number.is_none() && self.ordinary.front().is_some_and(|first| fits(first.request.size()))
    }

    /// The size in bytes at which a batch is full. Several batches fit in the send window, so that links and disks work
    /// in parallel.
    #[inline]
    fn batch_bytes(&self, options: &Options) -> usize {
        options.max_batch_bytes.min((self.send_window.capacity() / 4).max(SEND_WINDOW_MIN) as usize)
    }

    /// Whether a batch would gain nothing by waiting for more commands.
    #[inline]
    pub(super) fn fills_a_batch(&self, options: &Options) -> bool {
        let origin =
            |queued: Option<&QueuedRequest>| queued.map(|queued| batch_origin_of(options, queued.request.waiter));
        self.len() >= options.max_batch
            || self.len() > 1 && self.bytes() > self.batch_bytes(options)
            || origin(self.ordinary.front()) != origin(self.ordinary.back())
    }

    /// Passes urgent commands to `take`, as far as `capacity` and the limit on urgent bytes in flight permit. The
    /// commands are recorded as in flight under `number`, the *send number*, which is unrelated to queue numbers. At a
    /// leader, the send number is the index of their batch. At a follower, it is the number of their `Forward` message.
    pub(super) fn take_urgent(
        &mut self,
        options: &Options,
        number: u64,
        capacity: &mut BatchCapacity,
        mut take: impl FnMut(QueuedRequest),
    ) {
        let before = self.urgent_bytes_in_flight;
        while self.may_send_urgent()
            && let Some(queued) = self.urgent.pop_front_if(|queued| capacity.reserve(options, &queued.request))
        {
            self.urgent_bytes_in_flight += queued.request.size() as u64;
            self.release_quota(&queued);
            take(queued);
        }
        if self.urgent_bytes_in_flight > before {
            self.urgent_since = oldest_arrival(&self.urgent);
            self.urgent_sends.push_back((number, self.urgent_bytes_in_flight - before));
        }
    }

    /// Passes ordinary commands to `take`, as far as `capacity` and the send window permit. They are recorded as in
    /// flight under the send number `number`. Returns their total size in bytes.
    pub(super) fn take_ordinary(
        &mut self,
        context: &mut StepContext,
        options: &Options,
        number: u64,
        capacity: &mut BatchCapacity,
        execution_time: ExecutionTime,
        mut take: impl FnMut(QueuedRequest),
    ) -> u64 {
        if !self.may_send_ordinary(context.now) {
            return 0;
        }
        let free = self.send_window.limit(context.now).saturating_sub(self.send_window.in_flight());
        let bytes_max = self.batch_bytes(options).min(free as usize);
        let mut bytes = 0;
        let mut batch_time = Nanos::ZERO;
        while self.costly_send_number.is_none() {
            self.expire_front(context);
            let fits = |queued: &QueuedRequest| bytes == 0 || bytes + queued.request.size() <= bytes_max;
            let next = self.ordinary.pop_front_if(|queued| fits(queued) && capacity.reserve(options, &queued.request));
            let Some(queued) = next else { break };
            bytes += queued.request.size();
            if let Command::Request { payload, .. } = &queued.request.command
                && let time @ Nanos(1..) = execution_time(queued.request.caller.borrowed(), payload)
            {
                self.ordinary.charge(queued.request.caller.borrowed().tenant(), (time.0 / BYTE_TIME.0) as usize);
                batch_time = batch_time + time;
                self.costly_send_number = (batch_time >= COSTLY_BATCH_TIME).then_some(number);
            }
            take(queued);
        }
        if bytes > 0 {
            self.ordinary_since = oldest_arrival(&self.ordinary);
            self.send_window.send(context.now, number, bytes as u64);
        }
        bytes as u64
    }

    /// Records that the commands with send numbers up to `number` are no longer in flight.
    #[inline]
    pub(super) fn acknowledge(&mut self, now: Time, number: u64) {
        self.send_window.acknowledge(now, number, now);
        self.costly_send_number.take_if(|costly| *costly <= number);
        self.acknowledge_urgent(number);
    }

    /// Records that the urgent commands with send numbers up to `number` are no longer in flight.
    #[inline]
    pub(super) fn acknowledge_urgent(&mut self, number: u64) {
        while let Some((_, bytes)) = self.urgent_sends.pop_front_if(|(sent, _)| *sent <= number) {
            self.urgent_bytes_in_flight -= bytes;
        }
    }

    /// Forgets a command that has left the queue, once its client has its reply or has disconnected.
    #[inline]
    pub(super) fn finish_waiter(&mut self, waiter: &Waiter) {
        if let Some(write) = waiter.write() {
            self.writes.remove(write);
        } else if let Waiter::Client { connection, request, .. } = *waiter {
            self.session_requests.remove(&(connection, request));
        }
    }

    // ---- Removal.

    /// Rejects the expired commands at the front of the ordinary queue.
    #[inline]
    pub(super) fn expire_front(&mut self, context: &mut StepContext) {
        let before = self.ordinary.len();
        while let Some(queued) = self.ordinary.pop_front_if(|first| first.is_expired(context.now)) {
            self.finish_waiter(&queued.request.waiter);
            shed(context, queued.request.waiter, self.send_window.target_delay());
        }
        if self.ordinary.len() < before {
            self.ordinary_since = oldest_arrival(&self.ordinary);
        }
    }

    /// Rejects all expired commands, including those that are queued behind a command that has not expired.
    pub(crate) fn expire(&mut self, context: &mut StepContext) {
        let now = context.now;
        let retry_after = self.send_window.target_delay();
        self.remove(|queued| queued.is_expired(now), |queued| shed(context, queued.request.waiter, retry_after));
    }

    /// Drops the commands of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.remove(|queued| queued.request.waiter.connection() == Some(connection), |_| ());
    }

    /// Like [`Backlog::forget`], but keeps the commands that close a session, because a client does not wait for their
    /// result.
    pub(super) fn forget_except_session_closes(&mut self, connection: ConnectionId) {
        self.remove(|queued| queued.waiting_connection() == Some(connection), |_| ());
    }

    /// Rejects all commands, because this node does not lead or forward any more.
    pub(crate) fn reject_all(&mut self, context: &mut StepContext, leader: Option<NodeId>) {
        self.redirect(context, leader, |_| true);
    }

    /// Rejects the commands for which `is_selected` returns true, and tells their clients who the leader is.
    pub(super) fn redirect(
        &mut self,
        context: &mut StepContext,
        leader: Option<NodeId>,
        is_selected: impl Fn(&Request) -> bool,
    ) {
        self.remove(
            |queued| is_selected(&queued.request),
            |queued| reject(context, queued.request.waiter, Rejection::NotLeader { leader }),
        );
    }

    pub(crate) fn has_unchecked_commands(&self) -> bool {
        self.last_checked < self.last_number
    }

    /// Rejects the commands that have arrived since the last call and fail `check`.
    pub(crate) fn check_new_commands(
        &mut self,
        context: &mut StepContext,
        check: impl Fn(&Request) -> Result<(), Rejection>,
    ) {
        let checked = core::mem::replace(&mut self.last_checked, self.last_number);
        let unchecked = self.urgent.iter().chain(self.ordinary.iter()).filter(|queued| queued.number > checked);
        let rejections: BTreeMap<_, _> =
            unchecked.filter_map(|queued| Some((queued.number, check(&queued.request).err()?))).collect();
        self.remove(
            |queued| rejections.contains_key(&queued.number),
            |queued| reject(context, queued.request.waiter, rejections[&queued.number].clone()),
        );
    }

    fn remove(&mut self, should_remove: impl Fn(&QueuedRequest) -> bool, mut on_removed: impl FnMut(&QueuedRequest)) {
        if !self.urgent.iter().chain(self.ordinary.iter()).any(&should_remove) {
            return;
        }
        let mut queues = [core::mem::take(&mut self.urgent), core::mem::take(&mut self.ordinary)];
        for queue in &mut queues {
            queue.retain(|queued| {
                if should_remove(queued) {
                    self.release_quota(queued);
                    self.finish_waiter(&queued.request.waiter);
                    on_removed(queued);
                }
                !should_remove(queued)
            });
        }
        [self.urgent_since, self.ordinary_since] = queues.each_ref().map(oldest_arrival);
        [self.urgent, self.ordinary] = queues;
    }

    /// The connections that wait for queued commands.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.urgent.iter().chain(self.ordinary.iter()).filter_map(QueuedRequest::waiting_connection)
    }

    /// The lowest send number under which commands are in flight.
    pub(super) fn oldest_in_flight(&self) -> Option<u64> {
        self.send_window.oldest_flight().into_iter().chain(self.urgent_sends.front().map(|(number, _)| *number)).min()
    }

    /// Checks the byte counts and the sets of pending requests. `in_flight` yields the waiters of the commands that
    /// have left the queue and are not finished.
    pub(super) fn audit<'w>(&'w self, in_flight: impl Iterator<Item = &'w Waiter>) -> AuditResult {
        let queued = || self.urgent.iter().chain(self.ordinary.iter());
        for (queue, since) in [(&self.urgent, self.urgent_since), (&self.ordinary, self.ordinary_since)] {
            queue.audit(|queued| queued.request.size())?;
            audit::compare("arrival of the oldest command", since, oldest_arrival(queue))?;
        }
        let mut quotas = BTreeMap::new();
        for (owner, size) in queued().filter_map(|queued| Some((queued.quota_owner?, queued.request.size()))) {
            *quotas.entry(owner).or_default() += size;
        }
        audit::compare("urgent bytes by connection", &self.urgent_bytes_by_connection, &quotas)?;
        let urgent_bytes = self.urgent_sends.iter().map(|(_, bytes)| bytes).sum();
        audit::compare("urgent bytes in flight", self.urgent_bytes_in_flight, urgent_bytes)?;
        let mut writes = BTreeSet::new();
        let mut session_requests = BTreeSet::new();
        for waiter in queued().map(|queued| &queued.request.waiter).chain(in_flight) {
            if let Some(write) = waiter.write() {
                writes.insert(write);
            } else if let Waiter::Client { connection, request, .. } = *waiter {
                session_requests.insert((connection, request));
            }
        }
        // A follower may hold two attempts of one write, and forgets the write when the first attempt is finished.
        let pending_writes = writes.iter().filter(|write| self.has_write(**write)).count();
        audit::compare("pending writes", self.writes.table.len(), pending_writes)?;
        audit::require(self.session_requests.is_subset(&session_requests), "a finished request is still pending")?;
        self.send_window.audit()
    }

    /// Updates the quota of urgent bytes for a command that has left its queue.
    fn release_quota(&mut self, QueuedRequest { request, quota_owner, .. }: &QueuedRequest) {
        if let Some(connection) = *quota_owner
            && let Some(used) = self.urgent_bytes_by_connection.get_mut(&connection)
        {
            *used -= request.size();
            if *used == 0 {
                self.urgent_bytes_by_connection.remove(&connection);
            }
        }
    }
}

fn oldest_arrival(queue: &FairQueue<QueuedRequest>) -> Option<Time> {
    queue.fronts().map(|first| first.arrived_at).min()
}

/// Rejects a command because this node is overloaded.
#[cold]
pub(super) fn shed(context: &mut StepContext, waiter: Waiter, retry_after: Nanos) {
    reject(context, waiter, Rejection::Overloaded { retry_after });
    context.emit_event(NodeEvent::Shed);
}

/// Sends a rejection to the command's client, or to the follower that forwarded the command.
pub(super) fn reject(context: &mut StepContext, waiter: Waiter, rejection: Rejection) {
    match waiter {
        Waiter::Client { connection, request, .. } => {
            context.out.push(Output::Reply { connection, response: ClientResponse::Rejected { request, rejection } });
        }
        Waiter::Forwarder { node, nonce, position, .. } => report_rejection(context, node, nonce, position, &rejection),
    }
}

#[cfg(test)]
mod tests;
