//! Implements [`Service`] for any [`StateMachine`].
//!
//! A snapshot holds the parts of the state, cut into chunks, and ends with the revision, the hash and
//! `expiry_paused_until`. A version above 1 comes first, so that an older binary reports the version as the problem,
//! and not an unknown field. If the binary has a higher version than the cluster, the snapshot says so too, because the
//! previous binary may then drop the fields that it does not know.
//!
//! The hash covers commands and replies, so its cost does not grow with the state. The state itself is
//! [verified](crate::verification) less often.
//!
//! The deadline is checked whenever log time or the state has changed. The result depends only on the log: what is not
//! due at a given log time cannot become due at that time without a command. The leader adds empty batches until log
//! time reaches the deadline.
//!
//! A watch has no keys and needs no history. Its only event says that the revision has reached the watch's start
//! revision.

use crate::{
    admission::{admit, decode_checked},
    codec::CodecError,
    machine::{Context, Saved, StateMachine, load_from_newer_binary},
    message::{LOST, PANICKED, REQUEST_MAX, Request, encode_reply},
    names::names_of,
    verification::{self, Digest, DigestJob, DigestWorker, Position},
};
use alloc::{format, string::String, sync::Arc, vec::Vec};
use core::{
    fmt, mem,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use iosdb_core::{
    BinaryInfo, CallerRef, Capacity, Index, MemberBinaries, Nanos, NodeId, Revision, Time,
    message::{StateDigest, Usage, Utilization},
    service::{
        Access, ApplyContext, Captured, ChangeKind, Costs, DigestSchedule, EventCursor, Integrity, KeyRange,
        Permissions, REPLY_SUMMARY_MAX, RequestError, SNAPSHOT_COUNTER_MAX, Service, Timed, Watchable, hash_words,
        word_bytes,
    },
};
use xxhash_rust::xxh3::xxh3_64;

/// A part of the state may have any size, but the node limits how much it takes at once. So parts are cut into chunks
/// of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// The pause after a call of `expire` that has left the state overdue.
const OVERDUE_PAUSE: Nanos = Nanos::secs(1);

/// Near the quota, the state is measured again once commands have brought this fraction of its size.
const REMEASURE_DIVISOR: u64 = 8;

// The first byte of each snapshot record. No record of the key-value store begins with these bytes, so a backup omits
// none of them.
const CHUNK: u8 = 0xf0;
const LAST_CHUNK: u8 = 0xf1;
const END: u8 = 0xf2;
const VERSION: u8 = 0xf3;
/// In a `VERSION` record, this number says that the binary which wrote the snapshot has a higher version than the
/// cluster.
const NEWER_BINARY: u32 = 0;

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
    /// Caches [`StateMachine::size`]. `None` as long as that has only returned 0.
    declared_size: Option<u64>,
    /// The size that the last digest has found.
    measured_size: Option<u64>,
    /// The bytes of the commands since the last digest that may have grown the state.
    growth_bytes: u64,
    /// Whether [`StateMachine::may_grow`] has ever returned true. If not, the quota causes only a warning. It is atomic
    /// because admission has no mutable access to the service.
    has_growing_commands: Arc<AtomicBool>,
    quota: u64,
    snapshot: Option<Snapshot<M>>,
    /// The chunks of a part that is being restored.
    received_chunks: Vec<u8>,
    /// Whether the snapshot that is being restored has the mark [`NEWER_BINARY`].
    is_from_newer_binary: bool,
    /// The size of the last snapshot, as an estimate of the size of the state.
    snapshot_bytes: u64,
    failure: Option<String>,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    catch_panic: CatchPanic,
    verifier: Verifier<M>,
    /// The digest of an earlier run, which this run must reproduce if it reaches the same state.
    expected_digest: Option<Arc<Digest>>,
}

/// Where the digests of the state are computed.
#[derive(Clone)]
enum Verifier<M> {
    Off,
    /// On the member's thread. Holds the result until the node takes it.
    Inline(Option<Result<Digest, CodecError>>),
    Worker(Arc<dyn DigestWorker<M>>),
}

#[derive(Clone)]
struct Snapshot<M> {
    /// The contents of the `VERSION` records that the node has not taken yet, in reverse order.
    versions: Vec<u32>,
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
            declared_size: Some(initial.size()).filter(|size| *size > 0),
            measured_size: None,
            growth_bytes: 0,
            has_growing_commands: Arc::default(),
            quota: u64::MAX,
            initial,
            revision: Revision(0),
            version: 1,
            hash: 0,
            snapshot: None,
            received_chunks: Vec::new(),
            is_from_newer_binary: false,
            snapshot_bytes: 0,
            failure: None,
            on_failure: Arc::new(|_| ()),
            catch_panic: |query| Some(query()),
            verifier: Verifier::Inline(None),
            expected_digest: None,
        }
    }

    /// Sets a callback that receives the [failure](Typed::failure), or else a description of how the state differs from
    /// that of another member. Use it if the service is moved into a node, where you can no longer inspect it.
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

    /// Lets `worker` hash the state. Without a worker, the node's own thread does that, and is blocked meanwhile.
    #[must_use]
    pub fn verifying_with(self, worker: Arc<dyn DigestWorker<M>>) -> Self {
        Self { verifier: Verifier::Worker(worker), ..self }
    }

    /// Turns off the digests of the state. This member then compares only commands and replies, and does not measure
    /// the size of the state.
    #[must_use]
    pub fn without_verification(self) -> Self {
        Self { verifier: Verifier::Off, ..self }
    }

    /// Makes the service [fail](Typed::failure) if it reaches the state of `digest` with other contents. Pass the
    /// newest digest of the member's previous run. Keep that digest stored until this run has a digest with at least
    /// its [revision](Digest::revision), because the check is still outstanding until then.
    #[must_use]
    pub fn expecting(self, digest: Option<Digest>) -> Self {
        Self { expected_digest: digest.map(Arc::new), ..self }
    }

    /// The state of this member, which may be behind that of the cluster.
    pub fn state(&self) -> &M {
        &self.state
    }

    /// Describes the failure if stored data does not fit `M`, if `M` cannot be saved, or if the state differs from that
    /// of an earlier run. The node then stops with [`Fault::Memory`](iosdb_core::Fault::Memory), and keeps its files.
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
        self.inspect_state();
    }

    /// Called whenever the state has changed or has been loaded.
    fn inspect_state(&mut self) {
        self.deadline = self.state.deadline();
        let size = self.state.size();
        if size > 0 || self.declared_size.is_some() {
            self.declared_size = Some(size);
        }
        self.compare_with_earlier_run();
    }

    fn compare_with_earlier_run(&mut self) {
        let Some(expected) = self.expected_digest.take_if(|digest| digest.position.revision <= self.revision) else {
            return;
        };
        let Position { index, revision, history } = expected.position;
        if revision != self.revision || history != self.hash {
            return;
        }
        match Digest::of(&self.state, expected.position) {
            Ok(digest) if digest.to_message().agrees_with(&expected.to_message()) => {}
            Ok(digest) => self.fail(format!(
                "its state after index {index} differs from that of its previous run. {}.\n\
                 Either `apply`, `load` or the type has changed without a new `VERSION`, or a change does not wait for \
                 `context.version`, or the code is not deterministic. The data on disk is unchanged.\n\
                 - If you have changed the program, start this member with the previous one.\n\
                 - If you have just gone back to the previous program, delete only the file `state-digest` in the data \
                 directory, and start again. The member's state is still compared with the other members.\n\
                 - If a majority of the members already runs the changed program, empty the data directory of this \
                 member, and start it with `join`.\n\
                 - To accept the new state instead, run all members once with `Config::check_replay` set to false",
                digest.summary.describe_difference(&expected.summary, &self.state)
            )),
            Err(error) => self.fail_to_hash(&error),
        }
    }

    /// The size of the state, as far as it is known.
    fn known_size(&self) -> Option<u64> {
        self.declared_size.or(self.measured_size)
    }

    fn may_grow(&self, command: &M::Command) -> bool {
        let may_grow = M::may_grow(command);
        if may_grow {
            self.has_growing_commands.store(true, Relaxed);
        }
        may_grow
    }

    fn fail_to_hash(&mut self, error: &CodecError) {
        self.fail(format!(
            "the state of \"{}\" cannot be verified: {error}. Fix its `Serialize`, or set `Config::verify_state` to \
             false",
            M::NAME
        ));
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
        if self.failure.is_some() {
            return;
        }
        // The writer's version is above that of the cluster. So it is above this binary's if those two are equal.
        let is_rollback = self.is_from_newer_binary && self.version == M::VERSION;
        let loaded = if is_rollback { load_from_newer_binary(&mut self.state, &part) } else { self.state.load(&part) };
        if let Err(error) = loaded {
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
                if self.may_grow(&command) {
                    self.growth_bytes += request.len() as u64;
                }
                let bytes = encode_reply(&self.state.apply(command, &context));
                self.record_change(xxh3_64(request), xxh3_64(&bytes));
                reply.extend(bytes);
                self.advance(position);
            }
            Ok(Request::Raise(version)) => {
                self.raise_version(version);
                self.revision = self.revision.next();
                if self.failure.is_none() {
                    self.compare_with_earlier_run();
                }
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

    fn request_to_raise_version(&self, version: u32) -> Option<Vec<u8>> {
        Request::<M>::Raise(version).encode().ok()
    }

    fn fingerprint(&self) -> u64 {
        self.hash ^ u64::from(self.version)
    }

    fn snapshot_begin(&mut self) {
        let state = Some(self.state.clone());
        let end = [self.revision.0, self.hash, self.expiry_paused_until.0];
        let mut versions = Vec::new();
        if M::VERSION > self.version {
            versions.push(NEWER_BINARY);
        }
        if self.version > 1 {
            versions.push(self.version);
        }
        self.snapshot = Some(Snapshot { versions, state, part: Vec::new(), offset: 0, bytes: 0, end });
    }

    fn snapshot_next(&mut self, out: &mut Vec<u8>) -> Captured {
        if let Some(version) = self.snapshot.as_mut().and_then(|snapshot| snapshot.versions.pop()) {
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
        Self {
            on_failure: self.on_failure.clone(),
            catch_panic: self.catch_panic,
            verifier: self.verifier.clone(),
            expected_digest: self.expected_digest.clone(),
            ..Self::new(self.initial.clone())
        }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        match part {
            &[VERSION, a, b, c, d] => match u32::from_le_bytes([a, b, c, d]) {
                NEWER_BINARY => self.is_from_newer_binary = true,
                version => self.raise_version(version),
            },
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
                    self.inspect_state();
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

    fn skip_revisions(&mut self, first: Revision) {
        self.revision = first;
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
            || matches!(Request::<M>::decode(request), Ok(Request::Command(command)) if self.may_grow(&command));
        let is_full = self.known_size().is_some_and(|size| size > self.quota);
        if is_full && may_grow() { Err(RequestError::Full { limit: self.quota }) } else { Ok(()) }
    }

    fn size(&self) -> u64 {
        self.known_size().unwrap_or(0).max(self.snapshot_bytes)
    }

    fn usage(&self) -> Usage {
        let used = self.known_size().unwrap_or(self.snapshot_bytes);
        let limit = if self.quota == u64::MAX { 0 } else { self.quota };
        Usage { state: Utilization { used, limit }, ..Usage::default() }
    }
}

impl<M: StateMachine> Integrity for Typed<M> {
    fn is_corrupt(&self) -> bool {
        self.failure.is_some()
    }

    fn digest_schedule(&self) -> Option<DigestSchedule> {
        if matches!(self.verifier, Verifier::Off) || self.failure.is_some() {
            return None;
        }
        let size = self.measured_size.unwrap_or(self.snapshot_bytes);
        let may_have_crossed_quota = if size > self.quota {
            // Any change may have freed space, and commands are rejected until a digest shows that.
            self.has_growing_commands.load(Relaxed)
        } else {
            size.saturating_add(self.growth_bytes) > self.quota && self.growth_bytes >= size / REMEASURE_DIVISOR
        };
        Some(verification::schedule(size, self.declared_size.is_none() && may_have_crossed_quota))
    }

    fn begin_digest(&mut self, index: Index) {
        self.growth_bytes = 0;
        let position = Position { index, revision: self.revision, history: self.hash };
        match &mut self.verifier {
            Verifier::Off => {}
            Verifier::Inline(result) => *result = Some(Digest::of(&self.state, position)),
            Verifier::Worker(worker) => worker.begin(DigestJob { state: self.state.clone(), position }),
        }
    }

    fn take_digest(&mut self) -> Option<StateDigest> {
        let result = match &mut self.verifier {
            Verifier::Off => None,
            Verifier::Inline(result) => result.take(),
            Verifier::Worker(worker) => worker.take_result(),
        };
        let digest = result?.inspect_err(|error| self.fail_to_hash(error)).ok()?;
        self.measured_size = Some(digest.summary.size);
        Some(digest.to_message())
    }

    fn report_difference(&mut self, own: &StateDigest, peer: NodeId, other: &StateDigest) {
        let mut text = format!("its state after index {} differs from that of {peer}", own.index);
        if let Some(own) = Digest::from_bytes(&own.details)
            && let Some(other) = Digest::from_bytes(&other.details)
        {
            text += &format!(". {}", own.summary.describe_difference(&other.summary, &self.state));
        }
        (self.on_failure)(&text);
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
