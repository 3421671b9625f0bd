//! Implements [`Service`] for any [`StateMachine`].
//!
//! A snapshot holds the parts of the state, cut into chunks, and ends with the revision, the hash and
//! `expiry_paused_until`. A version above 1 comes first, so that an older binary reports the version as the problem,
//! and not an unknown field.
//!
//! The hash covers commands and replies instead of the encoded state. So its cost does not grow with the state, and a
//! member whose state has a new field still agrees with the others during an upgrade.
//!
//! The deadline is checked whenever log time or the state has changed. The result depends only on the log: what is not
//! due at a given log time cannot become due at that time without a command. The leader adds empty batches until log
//! time reaches the deadline.
//!
//! A watch has no keys and needs no history. Its only event says that the revision has reached the watch's start
//! revision.

use crate::{
    admission::{admit, decode_checked},
    machine::{Context, Saved, StateMachine},
    message::{LOST, PANICKED, REQUEST_MAX, Request, encode_reply},
    names::names_of,
};
use alloc::{format, string::String, sync::Arc, vec::Vec};
use core::{fmt, mem};
use iosdb_core::{
    BinaryInfo, CallerRef, Capacity, MemberBinaries, Nanos, Revision, Time,
    service::{
        Access, ApplyContext, Captured, ChangeKind, Costs, EventCursor, Integrity, KeyRange, Permissions,
        REPLY_SUMMARY_MAX, RequestError, SNAPSHOT_COUNTER_MAX, Service, Timed, Watchable, hash_words, word_bytes,
    },
};
use xxhash_rust::xxh3::xxh3_64;

/// A part of the state may have any size, but the node limits how much it takes at once. So parts are cut into chunks
/// of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// The pause after a call of `expire` that has left the state overdue.
const OVERDUE_PAUSE: Nanos = Nanos::secs(1);

// The first byte of each snapshot record. No record of the key-value store begins with these bytes, so a backup omits
// none of them.
const CHUNK: u8 = 0xf0;
const LAST_CHUNK: u8 = 0xf1;
const END: u8 = 0xf2;
const VERSION: u8 = 0xf3;

/// Runs a function, and returns `None` if it panics. Only `std` can do that.
type CatchPanic = fn(&dyn Fn() -> Vec<u8>) -> Option<Vec<u8>>;

/// The service that replicates `M`. Its revision counts the commands and the calls of `expire`.
#[derive(Clone)]
pub struct Typed<M> {
    initial: M,
    state: M,
    revision: Revision,
    version: u32,
    hash: u64,
    /// Caches [`StateMachine::deadline`], because the node needs it at every step.
    deadline: Option<Time>,
    /// Nothing expires before this time.
    expiry_paused_until: Time,
    /// Caches [`StateMachine::size`].
    size: u64,
    quota: u64,
    snapshot: Option<Snapshot<M>>,
    /// The chunks of a part that is being restored.
    received_chunks: Vec<u8>,
    /// The size of the last snapshot, as an estimate of the size of the state.
    snapshot_bytes: u64,
    failure: Option<String>,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    catch_panic: CatchPanic,
}

#[derive(Clone)]
struct Snapshot<M> {
    /// The version to write first, if it is above 1. `None` once the node has taken it.
    version: Option<u32>,
    /// A clone of the state that is being saved. `None` once its last part has been taken.
    state: Option<M>,
    part: Vec<u8>,
    /// How many bytes of `part` the node has taken.
    offset: usize,
    /// The total size of the parts so far.
    bytes: u64,
    /// The contents of the last record: the revision, the hash and `expiry_paused_until`.
    end: [u64; 3],
}

impl<M: StateMachine> Typed<M> {
    /// Creates the service. `initial` is the state of a new cluster, and must be the same for all members.
    pub fn new(initial: M) -> Self {
        Self {
            state: initial.clone(),
            deadline: initial.deadline(),
            expiry_paused_until: Time(1),
            size: initial.size(),
            quota: u64::MAX,
            initial,
            revision: Revision(0),
            version: 1,
            hash: 0,
            snapshot: None,
            received_chunks: Vec::new(),
            snapshot_bytes: 0,
            failure: None,
            on_failure: Arc::new(|_| ()),
            catch_panic: |query| Some(query()),
        }
    }

    /// Sets a callback that receives the [failure](Typed::failure). Use it if the service is moved into a node, where
    /// you can no longer inspect it.
    #[must_use]
    pub fn on_failure(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { on_failure: Arc::new(report), ..self }
    }

    /// Turns a panic in `query` into an error for its client, whose retries would otherwise stop every member.
    ///
    /// `catch_panic` must call the function that it is given, and return `None` if that panics. The caller provides it
    /// because `catch_unwind` needs `std`.
    #[must_use]
    pub fn catching_panics(self, catch_panic: CatchPanic) -> Self {
        Self { catch_panic, ..self }
    }

    /// The state of this member, which may be behind that of the cluster.
    pub fn state(&self) -> &M {
        &self.state
    }

    /// Describes the failure if stored data does not fit `M`, or `M` cannot be saved. The node then stops with
    /// [`Fault::Memory`](iosdb_core::Fault::Memory), and keeps its files.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the [`Context`] of a command that is applied at this position in the log.
    pub fn context(&self, position: &ApplyContext) -> Context {
        Context { time: position.log_time, index: position.index, version: self.version }
    }

    fn raise_version(&mut self, version: u32) {
        self.version = self.version.max(version);
        if version > M::VERSION {
            self.fail(format!(
                "the cluster has version {version} of \"{}\", and this program has only version {}. The data is \
                 intact: run a newer program",
                M::NAME,
                M::VERSION
            ));
        }
    }

    fn record_change(&mut self, cause: u64, reply: u64) {
        self.revision = self.revision.next();
        self.hash = hash_words([self.hash, cause, reply, self.state.checksum()]);
        self.deadline = self.state.deadline();
        self.size = self.state.size();
    }

    fn fail(&mut self, reason: String) {
        (self.on_failure)(self.failure.get_or_insert(reason));
    }

    fn fail_to_read(&mut self, problem: fmt::Arguments<'_>) {
        self.fail(format!("{problem}. Has the type changed? The data is intact: run a program that can read it"));
    }

    /// Loads the part that has been received. A part that does not fit `M` is recorded as a failure instead of being
    /// rejected, because the node would treat a rejection as corruption and replace the file.
    fn load_received_part(&mut self) {
        let part = mem::take(&mut self.received_chunks);
        self.snapshot_bytes += part.len() as u64;
        if self.failure.is_none()
            && let Err(error) = self.state.load(&part)
        {
            self.fail_to_read(format_args!("the snapshot is not a state of \"{}\": {error}", M::NAME));
        }
    }
}

impl<M: StateMachine> Default for Typed<M> {
    fn default() -> Self {
        Self::new(M::default())
    }
}

impl<M: fmt::Debug> fmt::Debug for Typed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

impl<M: StateMachine> Service for Typed<M> {
    fn apply(&mut self, position: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        // Another member has checked this command and will execute it. So if this member cannot decode the command, it
        // must stop instead of skipping it.
        match Request::<M>::decode(request) {
            _ if self.failure.is_some() => {}
            Ok(Request::Command(command)) => {
                let context = self.context(position);
                let bytes = encode_reply(&self.state.apply(command, &context));
                self.record_change(xxh3_64(request), xxh3_64(&bytes));
                reply.extend(bytes);
                self.advance(position);
            }
            Ok(Request::Raise(version)) => {
                self.raise_version(version);
                self.revision = self.revision.next();
            }
            Ok(_) => self.fail(format!("the entry at index {} is not a command", position.index)),
            Err(error) => self.fail_to_read(format_args!("the entry at index {} is {error}", position.index)),
        }
    }

    fn write_reply_summary(&self, reply: &[u8], summary: &mut Vec<u8>) {
        summary.extend(if reply.len() <= REPLY_SUMMARY_MAX { reply } else { &[LOST] });
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        let run_query = || match Request::<M>::decode(request) {
            Ok(Request::Query(query)) => encode_reply(&self.state.query(query)),
            _ => Vec::new(),
        };
        reply.extend((self.catch_panic)(&run_query).as_deref().unwrap_or(&[PANICKED]));
    }

    fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError> {
        if request.len() > REQUEST_MAX {
            return Err(RequestError::TooLarge { limit: REQUEST_MAX as u64, actual: request.len() as u64 });
        }
        match (access, decode_checked::<M>(request).map_err(RequestError::Invalid)?) {
            (Access::Write, Request::Command(_) | Request::Raise(_))
            | (Access::Read, Request::Query(_) | Request::Revision) => Ok(()),
            _ => Err(RequestError::Invalid("a command must be sent as a write, and a query as a read".into())),
        }
    }

    fn binary_info(&self) -> Option<BinaryInfo> {
        Some(BinaryInfo { version: M::VERSION, names: names_of::<M::Command>() })
    }

    fn version(&self) -> u32 {
        self.version
    }

    fn admit(&self, request: &[u8], binaries: &MemberBinaries) -> Result<(), String> {
        admit::<M>(request, self.version, binaries)
    }

    fn fingerprint(&self) -> u64 {
        self.hash ^ u64::from(self.version)
    }

    fn snapshot_begin(&mut self) {
        let state = Some(self.state.clone());
        let end = [self.revision.0, self.hash, self.expiry_paused_until.0];
        let version = Some(self.version).filter(|version| *version > 1);
        self.snapshot = Some(Snapshot { version, state, part: Vec::new(), offset: 0, bytes: 0, end });
    }

    fn snapshot_next(&mut self, out: &mut Vec<u8>) -> Captured {
        if let Some(version) = self.snapshot.as_mut().and_then(|snapshot| snapshot.version.take()) {
            out.push(VERSION);
            out.extend(version.to_le_bytes());
            return Captured::Returned;
        }
        let Some(mut snapshot) = self.snapshot.take() else { return Captured::End };
        if snapshot.offset == snapshot.part.len() {
            snapshot.part.clear();
            snapshot.offset = 0;
            match snapshot.state.as_mut().map(|state| state.save(&mut snapshot.part)) {
                Some(Ok(Saved::Partly)) => {}
                Some(Ok(Saved::All)) => snapshot.state = None,
                Some(Err(error)) => {
                    self.fail(format!("the state of \"{}\" cannot be saved: {error}", M::NAME));
                    return Captured::End;
                }
                None => {
                    self.snapshot_bytes = snapshot.bytes;
                    out.push(END);
                    out.extend(word_bytes(snapshot.end).as_flattened());
                    return Captured::Returned;
                }
            }
            snapshot.bytes += snapshot.part.len() as u64;
        }
        let end = snapshot.part.len().min(snapshot.offset + CHUNK_BYTES);
        out.push(if end == snapshot.part.len() { LAST_CHUNK } else { CHUNK });
        out.extend(&snapshot.part[snapshot.offset..end]);
        self.snapshot = Some(Snapshot { offset: end, ..snapshot });
        Captured::Returned
    }

    fn snapshot_end(&mut self) {
        self.snapshot = None;
    }

    fn blank(&self) -> Self {
        Self { on_failure: self.on_failure.clone(), catch_panic: self.catch_panic, ..Self::new(self.initial.clone()) }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        match part {
            &[VERSION, a, b, c, d] => self.raise_version(u32::from_le_bytes([a, b, c, d])),
            [CHUNK, bytes @ ..] => self.received_chunks.extend(bytes),
            [LAST_CHUNK, bytes @ ..] => {
                self.received_chunks.extend(bytes);
                self.load_received_part();
            }
            [END, words @ ..] if self.received_chunks.is_empty() => {
                let ([revision, hash, pause_end], []) = words.as_chunks() else { return false };
                self.revision = Revision(u64::from_le_bytes(*revision));
                self.hash = u64::from_le_bytes(*hash);
                self.expiry_paused_until = Time(u64::from_le_bytes(*pause_end));
                if self.failure.is_none() {
                    self.deadline = self.state.deadline();
                    self.size = self.state.size();
                }
            }
            _ => return false,
        }
        self.revision.0 <= SNAPSHOT_COUNTER_MAX
    }
}

impl<M> Watchable for Typed<M> {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn watched_keys(&self, watch: &[u8]) -> Result<KeyRange, RequestError> {
        let all = watch.is_empty().then_some(KeyRange { first: Vec::new(), end: None });
        all.ok_or_else(|| RequestError::Invalid("this service has no keys to watch".into()))
    }

    fn oldest_revision(&self) -> Revision {
        Revision(0)
    }

    fn scan_changes(&self, from: Revision, visit: &mut dyn FnMut(Revision, ChangeKind, &[u8])) {
        if from <= self.revision {
            visit(from, ChangeKind::Write, &[0]);
        }
    }

    fn events(&mut self, _: &[u8], from: EventCursor, _: usize, events: &mut Vec<u8>) -> EventCursor {
        events.extend((from.revision <= self.revision).then_some(0));
        from.revision.max(self.revision.next()).into()
    }

    fn start_restored(&mut self, first: u64) {
        self.revision = Revision(first);
    }
}

impl<M: StateMachine> Costs for Typed<M> {
    fn set_capacity(&mut self, capacity: Option<Capacity>) {
        self.quota = capacity.map_or(u64::MAX, |capacity| capacity.quota_bytes);
    }

    /// The quota is checked only at admission, so a replay does not depend on it. Commands that were admitted together
    /// may exceed it.
    fn check_quota(&self, _: CallerRef<'_>, request: &[u8]) -> Result<(), RequestError> {
        let may_grow =
            || matches!(Request::<M>::decode(request), Ok(Request::Command(command)) if M::may_grow(&command));
        if self.size > self.quota && may_grow() { Err(RequestError::Full { limit: self.quota }) } else { Ok(()) }
    }

    fn size(&self) -> u64 {
        self.size.max(self.snapshot_bytes)
    }
}

impl<M> Integrity for Typed<M> {
    fn is_corrupt(&self) -> bool {
        self.failure.is_some()
    }
}

impl<M: StateMachine> Timed for Typed<M> {
    fn advance(&mut self, position: &ApplyContext) {
        let is_due = |typed: &Self| typed.next_expiry().is_some_and(|deadline| deadline <= position.log_time);
        if is_due(self) && self.failure.is_none() {
            let context = self.context(position);
            self.state.expire(&context);
            self.record_change(position.log_time.0, 0);
            if is_due(self) {
                self.expiry_paused_until = position.log_time + OVERDUE_PAUSE;
            }
        }
    }

    fn next_expiry(&self) -> Option<Time> {
        self.deadline.map(|deadline| deadline.max(self.expiry_paused_until))
    }

    /// Any command may set a deadline.
    fn shortest_ttl(&self, _request: &[u8], assumed: Nanos) -> Option<Nanos> {
        Some(assumed)
    }
}

impl<M> Permissions for Typed<M> {}
