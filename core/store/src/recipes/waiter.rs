//! A participant in the queue for a lock, an election or a semaphore.
//!
//! Each participant attaches a key `NAME/<lease id in hexadecimal>` to its lease. The keys with the lowest create
//! revisions hold the permits. A lock or an election has one permit. This is the layout of etcd's own locks and
//! elections. A participant is part of a [`LockRequest`](super::LockRequest) or a [`Contender`](super::Contender).
//! The keys of [nested names](super::queue) are not part of the queue.
//!
//! With N > 1 permits, the key ends in `-of-N`. A participant never holds a permit while a key with a different N is
//! ahead of it. The participant fails if the oldest key of the queue has a different N, and otherwise waits until no
//! such key is ahead of it.
//!
//! With N permits, a participant waits until one of the N keys directly ahead of it is deleted. While all of them
//! exist, the participant cannot hold a permit. So a release wakes at most N waiters; the release of a lock wakes only
//! the next waiter. A deletion does not prove that this participant now holds a permit: the deleted key may belong to a
//! waiter that gave up, and this participant's key may have been deleted too. So after each deletion the queue is read
//! again, linearizably. A participant that holds a permit watches only for the deletion of its own key.

use super::{
    Report,
    queue::{QueueEntry, QueueScan, ScannedQueue, is_nested, prefix_of},
    requests::{LINEARIZABLE_READ, RecipeReply, Requests, StepContext, Watcher, unexpected_response},
};
use crate::{
    Compare, Event, ExecutionError, Keys, List, Operation, Order, Pair, Part, Put, PutLease, Range, RangeResult,
    Relation, SortBy, Transaction, Watch, codec::encode_list, locks::PERMITS_SEPARATOR,
};
use alloc::{
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Nanos, Revision, Time,
    client::{ExecutionMode, OperationId, Outcome, WatchId, WhyNotDone},
    message::Rejection,
};

/// Maximum number of permits of a semaphore. Each read of the queue returns about one key per permit.
pub const PERMITS_MAX: u32 = 1000;

/// The lock, election or semaphore that a participant queues for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// The participants' keys start with this name and a slash.
    pub name: Bytes,
    /// The value of the participant's key. The winner of an election uses the value to announce itself.
    pub value: Bytes,
    /// The number of participants that may hold a permit at a time, from 1 to [`PERMITS_MAX`].
    pub permits: u32,
}

impl Target {
    pub fn lock(name: impl Into<Bytes>) -> Self {
        Self::election(name, Bytes::new())
    }

    pub fn election(name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { name: name.into(), value: value.into(), permits: 1 }
    }

    pub fn semaphore(name: impl Into<Bytes>, permits: u32) -> Self {
        Self { permits, ..Self::lock(name) }
    }

    pub(super) fn key(&self, lease: LeaseId) -> Vec<u8> {
        let permits = if self.permits == 1 { String::new() } else { format!("{PERMITS_SEPARATOR}{}", self.permits) };
        [&self.name[..], format!("/{lease}{permits}").as_bytes()].concat()
    }

    /// The number of permits encoded in `key`, if it differs from this target's. `None` for keys of non-participants.
    fn conflicting_permits(&self, key: &[u8]) -> Option<u32> {
        let rest = str::from_utf8(key.get(self.name.len() + 1..)?).ok()?;
        let (lease, permits) = rest.split_once(PERMITS_SEPARATOR).unwrap_or((rest, "1"));
        u64::from_str_radix(lease, 16).ok()?;
        permits.parse().ok().filter(|permits| *permits != self.permits)
    }
}

/// The error for a key under `NAME/` that has no lease. The key is user data, so the error does not suggest deleting
/// it.
pub(super) fn name_in_use(name: &[u8], key: &[u8]) -> String {
    let name = name.escape_ascii();
    let key = key.escape_ascii();
    format!(
        "the keys below \"{name}/\" hold other data: \"{key}\" has no lease. Use another name, such as \"{name}.lock\""
    )
}

/// Proof of a position in the queue. It is valid while the participant's key exists and has not been recreated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The participant's key, which begins with the name of the lock, election or semaphore and a slash.
    pub key: Bytes,
    /// The fencing token, which is the create revision of the key. Each later holder of a lock has a higher token.
    pub token: Revision,
}

impl Fence {
    /// The condition for a transaction that must not take effect once the lock is lost. It is true while the key exists
    /// with this create revision.
    pub fn compare(&self) -> Compare<'_> {
        Compare { keys: Keys::One(&self.key), relation: Relation::Equal, target: crate::Target::Created(self.token) }
    }
}

/// The reason why a participant cannot wait any longer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum WaitError {
    /// The lease has expired or was revoked. The caller can retry with a new lease.
    LeaseNotFound,
    Fatal(String),
}

/// A participant, from the first attempt to put its key until it leaves the queue.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    target: Target,
    /// The lease of the participant's key. Without a lease, the participant cannot enter the queue.
    lease: Option<LeaseId>,
    requests: Requests,
    /// The kind of the pending request, and the value that it writes.
    pending: (RequestKind, Bytes),
    own_key: Option<OwnKey>,
    watcher: Watcher,
    /// The keys that are watched for deletion: those just ahead, or this participant's key once it holds a permit.
    watched_keys: Vec<Bytes>,
    /// Set while the whole queue is read, because the keys just ahead do not decide whether a permit is free.
    scan: Option<QueueScan>,
    /// Whether an attempt to put the key has been executed, or may have been.
    may_have_entered: bool,
    /// Whether the participant behaves like etcd's own recipes. [`super::contender`] lists what that means.
    is_etcd_compatible: bool,
}

/// The participant's key, which existed when the queue was last read.
#[derive(Clone, Debug)]
pub(super) struct OwnKey {
    pub fence: Fence,
    value: Bytes,
    /// The revision of the key's last write.
    pub modified: Revision,
    /// Whether that write is known to be this participant's.
    pub is_own_write: bool,
    is_holder: bool,
    /// The queue may have changed since it was read.
    is_stale: bool,
    /// An attempt to replace the value may still take effect.
    has_unknown_write: bool,
    /// A new value that was rejected, and the reason. Both are kept while an earlier attempt to write that value may
    /// still take effect.
    rejected_write: Option<(Bytes, Rejection)>,
}

impl OwnKey {
    fn new(pair: &Pair<'_>, value: Bytes) -> Self {
        let fence = Fence { key: Bytes::copy_from_slice(pair.key), token: pair.metadata.created };
        let modified = pair.metadata.modified;
        Self {
            fence,
            value,
            modified,
            is_own_write: false,
            is_holder: false,
            is_stale: true,
            has_unknown_write: false,
            rejected_write: None,
        }
    }

    /// The condition that nobody has written or deleted the key since the revision `modified`.
    pub fn is_unchanged(&self) -> Compare<'_> {
        Compare { target: crate::Target::Modified(self.modified), ..self.fence.compare() }
    }

    fn matches(&self, entry: &QueueEntry) -> bool {
        self.fence.key == entry.key && self.fence.token == entry.created
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequestKind {
    /// Put the key, and read the queue.
    Enter,
    /// Read the queue.
    Read,
    /// Replace the value of the key. etcd's elections call this "proclaim".
    Proclaim,
}

impl Waiter {
    pub fn new(target: Target) -> Self {
        let pending = (RequestKind::Enter, Bytes::new());
        let requests = Requests::new(1);
        let watcher = Watcher::default();
        Self {
            target,
            lease: None,
            requests,
            pending,
            own_key: None,
            watcher,
            watched_keys: Vec::new(),
            scan: None,
            may_have_entered: false,
            is_etcd_compatible: false,
        }
    }

    pub fn etcd_compatible(target: Target) -> Self {
        Self { is_etcd_compatible: true, ..Self::new(target) }
    }

    /// This participant's key, whether or not it holds a permit.
    pub fn own_key(&self) -> Option<&OwnKey> {
        self.own_key.as_ref()
    }

    pub fn may_have_entered(&self) -> bool {
        self.may_have_entered
    }

    /// Whether the participant has no request to send.
    pub fn is_idle(&self) -> bool {
        self.next_request().is_none()
    }

    /// Sets a new value for the key. The value is written once the participant holds a permit.
    pub fn set_value(&mut self, value: Bytes) {
        self.target.value = value;
        if let Some(own_key) = &mut self.own_key {
            own_key.rejected_write = None;
        }
    }

    /// This participant's key, if it holds a permit.
    pub fn fence(&self) -> Option<&Fence> {
        self.own_key.as_ref().filter(|own_key| own_key.is_holder).map(|own_key| &own_key.fence)
    }

    /// The key of the predecessor in the queue.
    pub fn predecessor(&self) -> Option<&Bytes> {
        self.own_key.as_ref().filter(|own_key| !own_key.is_holder).and_then(|_| self.watched_keys.first())
    }

    /// The next request, if there is one to send.
    fn next_request(&self) -> Option<RequestKind> {
        self.lease?;
        match &self.own_key {
            None => Some(RequestKind::Enter),
            Some(own_key) if own_key.is_stale => Some(RequestKind::Read),
            Some(own_key) if self.is_etcd_compatible && !own_key.is_own_write => Some(RequestKind::Proclaim),
            Some(own_key)
                if own_key.is_holder && (own_key.rejected_write.is_some() || own_key.value != self.target.value) =>
            {
                Some(RequestKind::Proclaim)
            }
            Some(_) => None,
        }
    }

    /// When [`Waiter::send_due`] next has a request to send. `None` if there is none, or while a request is pending.
    pub fn deadline(&self) -> Option<Time> {
        self.next_request().and_then(|_| self.requests.ready_at())
    }

    /// Forgets this participant's key, which is already deleted or will be deleted with its lease.
    pub fn leave(&mut self, context: &mut StepContext) {
        self.own_key = None;
        self.watched_keys.clear();
        self.scan = None;
        self.requests.abandon();
        self.watcher.close(context);
    }

    /// Updates the participant's lease. If the lease changes, the key that was attached to the old lease is gone.
    pub fn set_lease(&mut self, context: &mut StepContext, lease: Option<LeaseId>) {
        if lease != self.lease {
            self.leave(context);
            self.lease = lease;
        }
    }

    /// Sends the next request if it is due.
    pub fn send_due(&mut self, context: &mut StepContext) {
        let Some(kind) = self.next_request().filter(|_| self.requests.is_ready(context.now)) else { return };
        let execution_mode = if kind == RequestKind::Read { LINEARIZABLE_READ } else { ExecutionMode::Write };
        let payload = self.encode_request(kind);
        self.pending = (kind, self.target.value.clone());
        self.requests.submit(context, execution_mode, payload, Nanos::FOREVER);
    }

    fn encode_request(&self, kind: RequestKind) -> Bytes {
        let prefix = prefix_of(&self.target.name);
        let mut end = Vec::new();
        let queue = Range {
            order: Order { by: SortBy::Created, descending: true },
            limit: self.target.permits + 1,
            part: Part::Keys,
            ..Range::new(Keys::with_prefix(&prefix, b"", &mut end))
        };
        let value = Some(&self.target.value[..]);
        let encode = |operation| Bytes::from(encode_list(&[operation]));
        match &self.own_key {
            Some(own_key) if kind == RequestKind::Read => match &self.scan {
                Some(scan) => scan.request(),
                None => encode(Operation::Range(Range { created: (Revision(0), own_key.fence.token), ..queue })),
            },
            Some(own_key) => {
                // A delayed retry must not restore an old value, so each attempt requires an unchanged modify revision.
                let key = &own_key.fence.key[..];
                let put = Put { key, value, lease: PutLease::Keep, previous: false };
                let transaction = Transaction::default().when(own_key.is_unchanged()).then(Operation::Put(put));
                encode(transaction.otherwise(Operation::get(key)).operation())
            }
            None => {
                let lease = self.lease.expect("a request needs a lease");
                let key = self.target.key(lease);
                let put = Put { key: &key, value, lease: PutLease::To(lease), previous: false };
                let transaction = Transaction::default().when(Compare::absent(&key)).then(Operation::Put(put));
                // A scan follows in separate requests, and needs only the revision of the new key.
                let read = if self.scan.is_some() { Range::new(Keys::One(&key)) } else { queue };
                encode(transaction.then(Operation::Range(read)).otherwise(Operation::get(&key)).operation())
            }
        }
    }

    /// Processes an outcome if it belongs to the pending request.
    pub fn complete(
        &mut self,
        context: &mut StepContext,
        request: OperationId,
        outcome: &Outcome,
    ) -> Result<(), WaitError> {
        let Some((_, reply)) = self.requests.complete(context, request, outcome) else { return Ok(()) };
        let (kind, value) = self.pending.clone();
        if let (RequestKind::Proclaim, Outcome::NotDone { reason: WhyNotDone::Refused(rejection) }) = (kind, outcome) {
            self.keep_previous_value(context, value, rejection.clone());
            return Ok(());
        }
        let (revision, outcomes) = match reply {
            RecipeReply::Done(revision, crate::OperationReply::Branch { outcomes, .. }) => (revision, outcomes),
            RecipeReply::Done(revision, outcome) => (revision, vec![outcome]),
            RecipeReply::Failed { is_outcome_unknown, .. } => {
                self.own_key.iter_mut().for_each(|own_key| own_key.has_unknown_write |= is_outcome_unknown);
                self.may_have_entered |= is_outcome_unknown && kind == RequestKind::Enter;
                return Ok(());
            }
            RecipeReply::Rejected(ExecutionError::LeaseNotFound(_)) => return Err(WaitError::LeaseNotFound),
            RecipeReply::Rejected(error)
                if kind != RequestKind::Proclaim
                    && !self.is_etcd_compatible
                    && QueueScan::can_recover_from(&error, self.scan.is_some()) =>
            {
                self.start_scan();
                return Ok(());
            }
            RecipeReply::Rejected(error) => return Err(WaitError::Fatal(error.to_string())),
            RecipeReply::Fatal(reason) => return Err(WaitError::Fatal(reason)),
        };
        self.may_have_entered = true;
        match (kind, &outcomes[..], &mut self.own_key) {
            (RequestKind::Read, [crate::OperationReply::Found(queue)], _) => {
                return self.process_read(context, revision, queue);
            }
            (
                RequestKind::Enter,
                [crate::OperationReply::Written { .. }, crate::OperationReply::Found(queue)],
                own_key,
            ) => {
                *own_key = queue.first().map(|newest| OwnKey { is_own_write: true, ..OwnKey::new(&newest, value) });
                if self.scan.is_none() {
                    return self.process_read(context, revision, queue);
                }
            }
            (RequestKind::Proclaim, [crate::OperationReply::Written { .. }], Some(own_key)) => {
                own_key.value = value;
                own_key.modified = revision;
                own_key.has_unknown_write = false;
                own_key.is_own_write = true;
                context.report(match own_key.rejected_write.take() {
                    Some((_, reason)) => Report::NotProclaimed { reason },
                    None => Report::Proclaimed { revision },
                });
            }
            // The transaction's condition was false. Either an earlier attempt has taken effect, or the key no longer
            // belongs to this participant.
            (_, [crate::OperationReply::Found(found)], _) => self.process_own_key(context, found, &value),
            _ => return Err(WaitError::Fatal(unexpected_response())),
        }
        Ok(())
    }

    /// Handles a transaction that read this participant's key instead of writing it. `value` is what the transaction
    /// was meant to write.
    fn process_own_key(&mut self, context: &mut StepContext, found: &RangeResult<'_>, value: &Bytes) {
        let found = found.first().map(|pair| OwnKey::new(&pair, Bytes::copy_from_slice(pair.value)));
        let (Some(own_key), Some(found)) = (&mut self.own_key, &found) else { return self.own_key = found };
        if own_key.fence != found.fence {
            *own_key = found.clone();
            return;
        }
        own_key.value = found.value.clone();
        own_key.modified = found.modified;
        own_key.has_unknown_write = false;
        own_key.is_own_write = false;
        let (wanted_value, rejection) = match own_key.rejected_write.take() {
            // The stored value stays, regardless of which attempt wrote it.
            Some((rejected_value, reason)) => {
                self.target.value = own_key.value.clone();
                (rejected_value, Some(reason))
            }
            None => (value.clone(), None),
        };
        if own_key.value == wanted_value {
            context.report(Report::Proclaimed { revision: own_key.modified });
        } else if let Some(reason) = rejection {
            context.report(Report::NotProclaimed { reason });
        }
    }

    /// Keeps the previous value, because the new one was rejected.
    ///
    /// An earlier attempt to write the new value may still be in flight. Each attempt requires that the key's modify
    /// revision is unchanged. So rewriting the previous value ensures that the earlier attempt can no longer succeed.
    fn keep_previous_value(&mut self, context: &mut StepContext, rejected_value: Bytes, rejection: Rejection) {
        let own_key = self.own_key.as_mut().expect("only the holder of a key replaces its value");
        // The application may have proclaimed yet another value in the meantime.
        let is_latest_value = self.target.value == rejected_value;
        match own_key.rejected_write.take() {
            // The rewrite of the previous value was rejected too.
            Some((_, rejection)) => context.report(Report::NotProclaimed { reason: rejection }),
            None if is_latest_value && own_key.has_unknown_write => {
                own_key.rejected_write = Some((rejected_value, rejection))
            }
            None => context.report(Report::NotProclaimed { reason: rejection }),
        }
        if is_latest_value {
            self.target.value = own_key.value.clone();
        }
    }

    fn start_scan(&mut self) {
        self.scan = Some(QueueScan::new(self.target.name.clone()));
    }

    /// Whether `key`, which is under `NAME/`, takes part in this participant's queue.
    fn is_in_queue(&self, key: &[u8]) -> bool {
        self.is_etcd_compatible || !is_nested(&self.target.name, key)
    }

    /// Whether `key` belongs to a participant with a different number of permits.
    fn has_permit_conflict(&self, key: &[u8]) -> bool {
        !self.is_etcd_compatible && self.target.conflicting_permits(key).is_some()
    }

    /// Processes a page of the scan, or else the newest keys under `NAME/` up to this participant's key. If they do not
    /// show enough of the queue, the own key stays stale, so another read follows.
    fn process_read(
        &mut self,
        context: &mut StepContext,
        revision: Revision,
        found: &RangeResult<'_>,
    ) -> Result<(), WaitError> {
        if let Some(scan) = &mut self.scan {
            let Some(ScannedQueue { revision, mut entries }) = scan.on_page(revision, found) else { return Ok(()) };
            self.scan = None;
            entries.retain(|entry| self.own_key.as_ref().is_some_and(|own_key| entry.created <= own_key.fence.token));
            entries.reverse();
            return self.process_queue(context, revision, &entries);
        }
        // A nested key hides a key of the queue. In a conflict about the number of permits, the oldest key decides.
        let needs_older_keys = |pair: Pair<'_>| !self.is_in_queue(pair.key) || self.has_permit_conflict(pair.key);
        if found.more && found.pairs.items().any(needs_older_keys) {
            self.start_scan();
            return Ok(());
        }
        let queue: Vec<_> = found.pairs.items().filter(|pair| self.is_in_queue(pair.key)).map(QueueEntry::of).collect();
        self.process_queue(context, revision, &queue)
    }

    /// Processes the queue as it was at `revision`. `queue` lists this participant's key and then the keys ahead of
    /// that key, newest first.
    fn process_queue(
        &mut self,
        context: &mut StepContext,
        revision: Revision,
        queue: &[QueueEntry],
    ) -> Result<(), WaitError> {
        let is_own = |entry: &QueueEntry| self.own_key.as_ref().is_some_and(|own_key| own_key.matches(entry));
        if !queue.first().is_some_and(is_own) {
            self.leave(context);
            return Ok(());
        }
        if !self.is_etcd_compatible
            && let Some(entry) = queue.iter().find(|entry| entry.lease == LeaseId::NONE)
        {
            return Err(WaitError::Fatal(name_in_use(&self.target.name, &entry.key)));
        }
        let has_permit_conflict = queue.iter().any(|entry| self.has_permit_conflict(&entry.key));
        let oldest = queue.last().expect("the queue contains this participant's key");
        if let Some(holder_permits) = self.target.conflicting_permits(&oldest.key).filter(|_| has_permit_conflict) {
            let key = oldest.key.escape_ascii();
            let own_permits = self.target.permits;
            return Err(WaitError::Fatal(format!(
                "the number of permits is {holder_permits} for the holder \"{key}\", but {own_permits} here. \
                 Use the same number, or another name"
            )));
        }
        let own_key = self.own_key.as_mut().expect("the key was found above");
        let permits = self.target.permits as usize;
        let mut keys_ahead: Vec<Bytes> = queue.iter().skip(1).take(permits).map(|entry| entry.key.clone()).collect();
        own_key.is_holder = keys_ahead.len() < permits && !has_permit_conflict;
        own_key.is_stale = false;
        if own_key.is_holder {
            keys_ahead = vec![own_key.fence.key.clone()];
        }
        self.watch(context, keys_ahead, revision.next());
        Ok(())
    }

    /// Opens a watch for the deletion of any of `keys`, from revision `from` on.
    fn watch(&mut self, context: &mut StepContext, keys: Vec<Bytes>, from: Revision) {
        let first = keys.iter().min().expect("keys is not empty");
        let last = keys.iter().max().expect("keys is not empty");
        let end = [&last[..], &[0]].concat();
        let key_range = if keys.len() == 1 { Keys::One(first) } else { Keys::Between(first, &end) };
        self.watcher.open(context, Watch { no_puts: true, ..Watch::new(key_range) }, from);
        self.watched_keys = keys;
    }

    /// Processes the deletion events of a watch.
    pub fn on_deletions(&mut self, watch: WatchId, events: &[u8]) {
        // An event that cannot be decoded counts as relevant too: the queue is read again, which is always safe.
        let is_relevant = |event: Option<Event<'_>>| {
            event.is_none_or(|event| self.watched_keys.iter().any(|key| key == event.pair.key))
        };
        if self.watcher.is_open(watch) && List::new(events).into_iter().any(is_relevant) {
            self.mark_queue_stale();
        }
    }

    pub fn on_watch_ended(&mut self, watch: WatchId) {
        if self.watcher.on_ended(watch) {
            self.mark_queue_stale();
        }
    }

    /// Marks the queue as stale, so that the next request reads it again.
    fn mark_queue_stale(&mut self) {
        if let Some(own_key) = &mut self.own_key {
            own_key.is_stale = true;
        }
    }
}
