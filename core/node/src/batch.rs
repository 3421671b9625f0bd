//! A batch: the client commands at one log index, encoded once. The same bytes are sent, written to disk and kept in
//! memory, and their hash, the [`Digest`], identifies them.
//!
//! ```text
//! no-op    00
//! change   03  level u8  the next configuration, in postcard
//! start    04  time of day u64, in nanoseconds since 1970
//!          06  time of day u64  first revision u64                       needs feature level 2
//!          07  level u8  time of day u64  first revision u64             needs that level, which is 3 or more
//! skip     08  first revision u64                                        needs feature level 3
//! client   02  log time u64  count u32  view u64+u8  base index u64  time of day u64, in ms  (caller? command)*
//! capacity 05  the header of a client batch without commands  the capacities of the voters, in postcard
//! caller   04  length u8  the caller of all commands up to the next caller record
//! command  00                                                            register a session
//!          01  session u64+u32  sequence u64  acked u64  length u32  payload    a request
//!          02  session u64+u32                                           keep a session alive
//!          03  session u64+u32                                           close a session
//! ```
//! A [caller](crate::caller) says who sent a command. Commands before the first caller record have the anonymous
//! caller. Requests of one connection arrive together, so they mostly share one caller record.
//!
//! All integers are little-endian. A client batch without commands is a *tick*: it only advances log time. A *change*
//! reconfigures the cluster. A *start* occurs only in the log of a [restored](crate::node::backup) cluster. A *skip*
//! occurs after a cluster was started from [copies](crate::copies). These three have no commands and no log time.

use crate::{
    caller::{Caller, CallerRef},
    configuration::{Change, capacity::Capacities, feature_level},
    ids::{Digest, Index, NodeId, RequestKey, Sequence, SessionId, View},
    time::{Time, unix_time::UnixTime},
};
use alloc::{sync::Arc, vec::Vec};
use bytes::Bytes;
use core::{fmt, ops::Range};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The content of one log entry, validated and immutable. It is reference-counted, because the log, the journal and the
/// messages to peers all share it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Batch(Arc<BatchContent>);

struct BatchContent {
    digest: Digest,
    bytes: Bytes,
}

/// The timestamp that a leader gives to a batch. [`crate::service::session::TimestampFilter`] decides whether the
/// timestamp advances the replicated log time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timestamp {
    /// The log time that the leader proposes for the batch.
    pub time: Time,
    /// The view of the leader that issued the timestamp.
    pub view: View,
    /// The commit index of that leader when it began to issue timestamps.
    pub base_index: Index,
    /// The median of the voters' wall clocks, which may still be wrong. It is [`UnixTime::UNKNOWN`] if the service does
    /// not use the time of day.
    pub wall_clock_time: UnixTime,
    /// Whether `wall_clock_time` may have jumped since the previous batch. Encoded as the highest bit of
    /// `wall_clock_time`.
    pub has_clock_stepped: bool,
}

impl Timestamp {
    /// A timestamp that belongs to no leader. It always advances log time.
    pub fn without_leader(time: Time) -> Self {
        Self {
            time,
            view: View::ZERO,
            base_index: Index(u64::MAX),
            wall_clock_time: UnixTime::UNKNOWN,
            has_clock_stepped: false,
        }
    }
}

/// One command of a client batch. The payload is owned before encoding, and borrowed from the batch after decoding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command<P = Bytes> {
    /// Opens a session. The session's id is the index of the batch and the position of this command in it.
    Register,
    /// A request to the service, executed at most once per (session, sequence).
    Request {
        session: SessionId,
        /// The number of the request within the session.
        sequence: Sequence,
        /// The cluster may drop all replies up to this sequence number: the client has received them, or does not need
        /// them.
        acked: Sequence,
        /// The request, as the service encodes it.
        payload: P,
    },
    /// Keeps a session from expiring.
    KeepAlive { session: SessionId },
    /// Closes a session before it expires.
    Close { session: SessionId },
}

/// The error for bytes that are not a valid batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the bytes are not a batch")]
pub struct BatchError;

// The first byte of a batch.
const NOOP: u8 = 0;
const CLIENT: u8 = 2;
const CHANGE: u8 = 3;
const START: u8 = 4;
const CAPACITIES: u8 = 5;
const START_WITH_NUMBER: u8 = 6;
const START_WITH_LEVEL: u8 = 7;
const SKIP: u8 = 8;
// The first byte of a command, or of a caller record.
const REGISTER: u8 = 0;
const REQUEST: u8 = 1;
const KEEP_ALIVE: u8 = 2;
const CLOSE: u8 = 3;
const CALLER: u8 = 4;

/// The highest number in a skip entry. It is above every revision that clients can set, and far from an overflow.
const SKIP_MAX: u64 = 5 << 60;

/// Offsets of `view`, `base_index` and `wall_clock_time` in a client batch.
const VIEW_OFFSET: usize = 1 + 8 + 4;
const BASE_INDEX_OFFSET: usize = VIEW_OFFSET + 9;
const WALL_CLOCK_TIME_OFFSET: usize = BASE_INDEX_OFFSET + 8;
/// Bytes of a client batch before its first command.
const HEADER_LEN: usize = WALL_CLOCK_TIME_OFFSET + 8;
/// The bit of the encoded time of day that holds [`Timestamp::has_clock_stepped`].
const CLOCK_STEPPED_BIT: u64 = 1 << 63;
/// Bytes of an encoded request without its payload: tag, session, sequence, `acked` and payload length.
pub const REQUEST_OVERHEAD: usize = 1 + 12 + 8 + 8 + 4;
/// Bytes that a batch adds to an encoded caller: tag and length.
const CALLER_OVERHEAD: usize = 2;

/// A payload of at least this many bytes is *large*: after a timeout, the sender asks whether it has arrived before
/// sending it again. For a smaller payload, asking would cost as much as resending.
pub const LARGE_PAYLOAD_BYTES: usize = 1 << 10;

impl Command {
    /// Encoded size in bytes, plus the size of a caller record unless `caller` is anonymous. This is an estimate: a
    /// batch has a caller record before a command only if the previous command has a different caller.
    #[inline]
    pub fn size_with_caller(&self, caller: CallerRef<'_>) -> usize {
        self.size() + if caller.is_anonymous() { 0 } else { CALLER_OVERHEAD + caller.bytes().len() }
    }

    /// Encoded size in bytes.
    pub fn size(&self) -> usize {
        match self {
            Command::Register => 1,
            Command::Request { payload, .. } => REQUEST_OVERHEAD + payload.len(),
            Command::KeepAlive { .. } | Command::Close { .. } => 1 + 12,
        }
    }
}

impl<P> Command<P> {
    /// The session and sequence number, if the command is a request to the service.
    pub fn write_key(&self) -> Option<RequestKey> {
        match self {
            Command::Request { session, sequence, .. } => Some(RequestKey::Write(*session, *sequence)),
            Command::Register | Command::KeepAlive { .. } | Command::Close { .. } => None,
        }
    }

    /// The payload, if the command is a request to the service.
    pub fn payload(self) -> Option<P> {
        match self {
            Command::Request { payload, .. } => Some(payload),
            Command::Register | Command::KeepAlive { .. } | Command::Close { .. } => None,
        }
    }
}

/// The content of a *start entry*, the batch that starts a restored cluster. In a new cluster, such an entry only
/// raises the [feature level](feature_level).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartEntry {
    /// The leader's time of day, in nanoseconds since 1970.
    pub unix_ns: u64,
    /// The number at which revisions and ids start. An entry of the first feature level does not store it: its number
    /// is derived from `unix_ns` with the [long clock](crate::backup::RevisionClock::Long).
    pub first: u64,
    /// The feature level to which the entry raises the cluster.
    pub level: u32,
}

impl Batch {
    /// The no-op. It fills a gap in the log: an index at which no other batch can have been chosen.
    pub fn noop() -> Self {
        Self::from_validated_bytes(Bytes::from_static(&[NOOP]))
    }

    /// The start entry of a new cluster. An empty state ignores its content, so it only raises the feature level.
    pub fn start_of_new_cluster(level: u32) -> Self {
        Self::start(StartEntry { unix_ns: 0, first: 1, level })
    }

    /// The entry that ends an epoch, and carries the configuration of the next one.
    pub fn change(change: &Change) -> Self {
        // The feature level comes first, because a higher feature level may encode the rest differently.
        let mut bytes = Vec::from([CHANGE, u8::try_from(change.level).expect("a level fits in one byte")]);
        postcard::to_extend(change, &mut bytes).expect("a configuration encodes");
        Self::from_validated_bytes(bytes.into())
    }

    /// The entry that starts a restored cluster.
    pub fn start(entry: StartEntry) -> Self {
        let mut bytes = match entry.level {
            feature_level::FIRST_FEATURE_LEVEL => Vec::from([START]),
            feature_level::SHORT_REVISIONS_FEATURE_LEVEL => Vec::from([START_WITH_NUMBER]),
            level => Vec::from([START_WITH_LEVEL, u8::try_from(level).expect("a level fits in one byte")]),
        };
        bytes.extend(entry.unix_ns.to_le_bytes());
        if entry.level > feature_level::FIRST_FEATURE_LEVEL {
            bytes.extend(entry.first.to_le_bytes());
        }
        Self::from_validated_bytes(bytes.into())
    }

    /// The *skip entry*, after which revisions and session ids continue at `first`. It keeps a cluster that was started
    /// from [copies](crate::copies) from issuing numbers that their originals have issued.
    pub fn skip(first: u64) -> Self {
        Self::from_validated_bytes([&[SKIP], &first.min(SKIP_MAX).to_le_bytes()[..]].concat().into())
    }

    /// The number in a skip entry; `None` for other batches.
    #[inline]
    pub fn as_skip(&self) -> Option<u64> {
        read_skip(self.bytes())
    }

    /// A tick that also sets the [capacities](crate::configuration::capacity) of the voters.
    pub fn capacities(timestamp: Timestamp, capacities: &Capacities) -> Self {
        let tick = BatchBuilder::default().finish(timestamp);
        Self::from_validated_bytes([&[CAPACITIES], &tick.bytes()[1..], &capacities.encode()[..]].concat().into())
    }

    /// The capacities that the batch sets; `None` for other batches.
    #[inline]
    pub fn as_capacities(&self) -> Option<Capacities> {
        if self.bytes()[0] == CAPACITIES { Capacities::decode(&self.bytes()[HEADER_LEN..]) } else { None }
    }

    /// The content of a start entry; `None` for other batches.
    pub fn as_start(&self) -> Option<StartEntry> {
        read_start(self.bytes())
    }

    /// Whether the batch is a configuration change.
    #[inline]
    pub fn is_change(&self) -> bool {
        self.bytes()[0] == CHANGE
    }

    /// The lowest cluster [feature_level] at which this batch may appear in the log.
    #[inline]
    pub fn feature_level(&self) -> u32 {
        match self.bytes()[0] {
            CHANGE | START_WITH_LEVEL => u32::from(self.bytes()[1]),
            START_WITH_NUMBER => feature_level::SHORT_REVISIONS_FEATURE_LEVEL,
            SKIP => feature_level::COPIES_FEATURE_LEVEL,
            _ => feature_level::FIRST_FEATURE_LEVEL,
        }
    }

    /// The epoch and the configuration that a change introduces; `None` for other batches.
    pub fn as_change(&self) -> Option<Change> {
        if self.is_change() { read_change(self.bytes()) } else { None }
    }

    /// Checks that `bytes` are exactly one batch. All batches from peers and disks go through here.
    pub fn decode(bytes: Bytes) -> Result<Self, BatchError> {
        if is_valid_batch(&bytes) { Ok(Self::from_validated_bytes(bytes)) } else { Err(BatchError) }
    }

    /// Whether `bytes` are exactly the batch with this digest.
    pub fn matches_digest(bytes: &[u8], digest: Digest) -> bool {
        is_valid_batch(bytes) && digest_of(bytes) == digest
    }

    /// Whether the bytes in memory still match the digest.
    pub(crate) fn is_intact(&self) -> bool {
        digest_of(self.bytes()) == self.digest()
    }

    #[cfg(test)]
    pub(crate) fn with_flipped_bit(&self) -> Self {
        let mut bytes = self.bytes().to_vec();
        *bytes.last_mut().expect("no batch is empty") ^= 1;
        Self(Arc::new(BatchContent { digest: self.digest(), bytes: bytes.into() }))
    }

    fn from_validated_bytes(bytes: Bytes) -> Self {
        Self(Arc::new(BatchContent { digest: digest_of(&bytes), bytes }))
    }

    /// The hash that identifies the batch.
    pub fn digest(&self) -> Digest {
        self.0.digest
    }

    /// The encoded batch.
    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// Whether the batch has at least [`LARGE_PAYLOAD_BYTES`] bytes.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.bytes().len() >= LARGE_PAYLOAD_BYTES
    }

    pub fn is_noop(&self) -> bool {
        self.bytes()[0] == NOOP
    }

    /// The timestamp of the batch; `None` for a no-op, a change, a start and a skip.
    pub fn timestamp(&self) -> Option<Timestamp> {
        let u64_at = |offset| read_u64(self.bytes(), offset).expect("checked by decode");
        match self.bytes()[0] {
            NOOP | CHANGE | START | START_WITH_NUMBER | START_WITH_LEVEL | SKIP => None,
            _ => {
                let wall_clock_time = UnixTime(u64_at(WALL_CLOCK_TIME_OFFSET) & !CLOCK_STEPPED_BIT);
                let has_clock_stepped = u64_at(WALL_CLOCK_TIME_OFFSET) & CLOCK_STEPPED_BIT != 0;
                let view = View { round: u64_at(VIEW_OFFSET), node: NodeId(self.bytes()[BASE_INDEX_OFFSET - 1]) };
                Some(Timestamp {
                    time: Time(u64_at(1)),
                    view,
                    base_index: Index(u64_at(BASE_INDEX_OFFSET)),
                    wall_clock_time,
                    has_clock_stepped,
                })
            }
        }
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        if self.bytes()[0] == CLIENT { read_u32(self.bytes(), 9).expect("checked by decode") as usize } else { 0 }
    }

    /// Whether the batch has no commands: true for a no-op, a tick, a change, a start and a skip.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The commands in order.
    pub fn commands(&self) -> impl Iterator<Item = Command<&[u8]>> {
        self.commands_with_callers().map(|(_, command)| command)
    }

    /// The commands in order, each with its caller.
    pub fn commands_with_callers(&self) -> impl Iterator<Item = (CallerRef<'_>, Command<&[u8]>)> {
        let mut reader = CommandReader::new(self.bytes());
        (0..self.len()).map(move |_| {
            let command = reader.read_command().expect("checked by decode");
            (reader.caller, command)
        })
    }

    /// Like [`Batch::commands_with_callers`], with payloads that share the batch's memory.
    pub fn owned_commands_with_callers(&self) -> impl Iterator<Item = (Caller, Command)> {
        let mut last_caller = Caller::ANONYMOUS;
        self.commands_with_callers().map(move |(caller, command)| {
            if last_caller.borrowed() != caller {
                last_caller = caller.to_caller();
            }
            let command = match command {
                Command::Register => Command::Register,
                Command::Request { session, sequence, acked, payload } => {
                    Command::Request { session, sequence, acked, payload: self.bytes().slice_ref(payload) }
                }
                Command::KeepAlive { session } => Command::KeepAlive { session },
                Command::Close { session } => Command::Close { session },
            };
            (last_caller.clone(), command)
        })
    }
}

impl TryFrom<Bytes> for Batch {
    type Error = BatchError;

    fn try_from(bytes: Bytes) -> Result<Self, BatchError> {
        Self::decode(bytes)
    }
}

impl From<Batch> for Bytes {
    fn from(batch: Batch) -> Bytes {
        batch.bytes().clone()
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.digest() == other.digest() && self.bytes() == other.bytes()
    }
}

impl Eq for Batch {}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Change { epoch, .. }) = self.as_change() {
            return write!(f, "change to epoch {epoch}");
        }
        match self.timestamp() {
            None if self.as_start().is_some() => f.write_str("start"),
            None if self.as_skip().is_some() => f.write_str("skip"),
            None => f.write_str("noop"),
            Some(_) if self.as_capacities().is_some() => f.write_str("capacities"),
            Some(_) if self.is_empty() => f.write_str("tick"),
            Some(_) => write!(f, "{}[{}]", self.digest(), self.len()),
        }
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Collects commands into a client batch. It keeps its buffer from one batch to the next.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    /// The encoded batch so far. Its header is filled in by `finish`.
    bytes: Vec<u8>,
    count: u32,
    /// The range of `bytes` that holds the most recently written caller.
    last_caller_range: Range<usize>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl BatchBuilder {
    /// An empty builder with a buffer for commands of `capacity` bytes in total.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_LEN + capacity);
        bytes.resize(HEADER_LEN, 0);
        Self { bytes, count: 0, last_caller_range: 0..0 }
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encoded size of the commands in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len() - HEADER_LEN
    }

    /// Adds a command of the anonymous caller.
    pub fn push(&mut self, command: &Command) {
        self.push_with_caller(CallerRef::default(), command);
    }

    /// Appends a command of `caller`, in the format that the module's header shows. A caller record precedes the
    /// command only if the previous command had another caller.
    #[inline]
    pub fn push_with_caller(&mut self, caller: CallerRef<'_>, command: &Command) {
        let caller = caller.bytes();
        if self.bytes[self.last_caller_range.clone()] != *caller {
            self.bytes
                .extend_from_slice(&[CALLER, u8::try_from(caller.len()).expect("a caller has at most 255 bytes")]);
            self.last_caller_range = self.bytes.len()..self.bytes.len() + caller.len();
            self.bytes.extend_from_slice(caller);
        }
        match command {
            Command::Register => self.bytes.push(REGISTER),
            Command::Request { session, sequence, acked, payload } => {
                let length = u32::try_from(payload.len()).expect("payloads are bounded far below 4 GiB");
                let mut head = [REQUEST; REQUEST_OVERHEAD];
                head[1..9].copy_from_slice(&session.index.0.to_le_bytes());
                head[9..13].copy_from_slice(&session.position.to_le_bytes());
                head[13..21].copy_from_slice(&sequence.0.to_le_bytes());
                head[21..29].copy_from_slice(&acked.0.to_le_bytes());
                head[29..].copy_from_slice(&length.to_le_bytes());
                self.bytes.extend_from_slice(&head);
                self.bytes.extend_from_slice(payload);
            }
            Command::KeepAlive { session } => {
                self.bytes.push(KEEP_ALIVE);
                self.push_session(*session);
            }
            Command::Close { session } => {
                self.bytes.push(CLOSE);
                self.push_session(*session);
            }
        }
        self.count += 1;
    }

    /// Returns the batch with the given `timestamp`, in a buffer without spare capacity. The builder is empty
    /// afterwards.
    pub fn finish(&mut self, timestamp: Timestamp) -> Batch {
        self.bytes[0] = CLIENT;
        self.bytes[1..9].copy_from_slice(&timestamp.time.0.to_le_bytes());
        self.bytes[9..VIEW_OFFSET].copy_from_slice(&self.count.to_le_bytes());
        self.bytes[VIEW_OFFSET..BASE_INDEX_OFFSET - 1].copy_from_slice(&timestamp.view.round.to_le_bytes());
        self.bytes[BASE_INDEX_OFFSET - 1] = timestamp.view.node.0;
        self.bytes[BASE_INDEX_OFFSET..WALL_CLOCK_TIME_OFFSET].copy_from_slice(&timestamp.base_index.0.to_le_bytes());
        let wall_clock_time =
            timestamp.wall_clock_time.0 | if timestamp.has_clock_stepped { CLOCK_STEPPED_BIT } else { 0 };
        self.bytes[WALL_CLOCK_TIME_OFFSET..HEADER_LEN].copy_from_slice(&wall_clock_time.to_le_bytes());
        let batch = Batch::from_validated_bytes(Bytes::copy_from_slice(&self.bytes));
        self.bytes.truncate(HEADER_LEN);
        self.count = 0;
        self.last_caller_range = 0..0;
        batch
    }

    fn push_session(&mut self, session: SessionId) {
        self.bytes.extend_from_slice(&session.index.0.to_le_bytes());
        self.bytes.extend_from_slice(&session.position.to_le_bytes());
    }
}

fn digest_of(bytes: &[u8]) -> Digest {
    Digest(xxh3_64(bytes))
}

/// Whether `bytes` are exactly one valid batch.
fn is_valid_batch(bytes: &[u8]) -> bool {
    match bytes.first() {
        Some(&NOOP) => bytes.len() == 1,
        Some(&(START | START_WITH_NUMBER | START_WITH_LEVEL)) => read_start(bytes).is_some(),
        Some(&CHANGE) => read_change(bytes).is_some(),
        Some(&SKIP) => read_skip(bytes).is_some(),
        Some(&CAPACITIES) => bytes.get(HEADER_LEN..).and_then(Capacities::decode).is_some(),
        Some(&CLIENT) => {
            let Some(count) = read_u32(bytes, 9) else { return false };
            let mut reader = CommandReader::new(bytes);
            (0..count).all(|_| reader.read_command().is_some()) && reader.offset == bytes.len()
        }
        _ => false,
    }
}

/// The content of a start entry, if `bytes` are exactly one valid start entry.
fn read_start(bytes: &[u8]) -> Option<StartEntry> {
    let named_levels = feature_level::NAMED_START_FEATURE_LEVEL..=feature_level::NEWEST_FEATURE_LEVEL;
    let (level, fields) = match bytes {
        [START, fields @ ..] if fields.len() == 8 => {
            let level = feature_level::FIRST_FEATURE_LEVEL;
            return Some(StartEntry { unix_ns: read_u64(fields, 0)?, first: 0, level });
        }
        [START_WITH_NUMBER, fields @ ..] => (feature_level::SHORT_REVISIONS_FEATURE_LEVEL, fields),
        [START_WITH_LEVEL, level, fields @ ..] if named_levels.contains(&u32::from(*level)) => {
            (u32::from(*level), fields)
        }
        _ => return None,
    };
    // No clock gives a number this large. The bound keeps the counters that start there far from overflow.
    let first = read_u64(fields, 8).filter(|first| *first < 1 << 53)?;
    (fields.len() == 16).then_some(StartEntry { unix_ns: read_u64(fields, 0)?, first, level })
}

/// The number in a skip entry, if `bytes` are exactly one valid skip entry.
#[inline]
fn read_skip(bytes: &[u8]) -> Option<u64> {
    let [SKIP, number @ ..] = bytes else { return None };
    Some(u64::from_le_bytes(number.try_into().ok()?)).filter(|first| *first <= SKIP_MAX)
}

/// The content of a change, if `bytes` are exactly one valid change.
#[cold]
fn read_change(bytes: &[u8]) -> Option<Change> {
    let [CHANGE, level, rest @ ..] = bytes else { return None };
    let (change, rest): (Change, _) = postcard::take_from_bytes(rest).ok()?;
    let is_level_valid = change.level == u32::from(*level)
        && (feature_level::FIRST_FEATURE_LEVEL..=feature_level::SYNTHETIC_FEATURE_LEVEL).contains(&change.level);
    (is_level_valid && rest.is_empty()).then_some(change)
}

/// Decodes the commands of a client batch one by one. Its methods return `None` if the bytes are malformed.
struct CommandReader<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The caller of the command that was read last.
    caller: CallerRef<'a>,
}

impl<'a> CommandReader<'a> {
    fn new(batch: &'a [u8]) -> Self {
        Self { bytes: batch, offset: HEADER_LEN, caller: CallerRef::default() }
    }

    fn read_command(&mut self) -> Option<Command<&'a [u8]>> {
        if let [CALLER, length, rest @ ..] = self.bytes.get(self.offset..)? {
            self.caller = CallerRef::from_bytes(rest.get(..usize::from(*length))?);
            self.offset += CALLER_OVERHEAD + usize::from(*length);
        }
        let tag = *self.bytes.get(self.offset)?;
        self.offset += 1;
        match tag {
            REGISTER => Some(Command::Register),
            REQUEST => {
                let session = self.read_session_id()?;
                let sequence = Sequence(self.u64()?);
                let acked = Sequence(self.u64()?);
                let length = read_u32(self.bytes, self.offset)? as usize;
                let start = self.offset + 4;
                self.offset = start.checked_add(length)?;
                let payload = self.bytes.get(start..self.offset)?;
                Some(Command::Request { session, sequence, acked, payload })
            }
            KEEP_ALIVE => self.read_session_id().map(|session| Command::KeepAlive { session }),
            CLOSE => self.read_session_id().map(|session| Command::Close { session }),
            _ => None,
        }
    }

    fn read_session_id(&mut self) -> Option<SessionId> {
        let index = Index(self.u64()?);
        let position = read_u32(self.bytes, self.offset)?;
        self.offset += 4;
        Some(SessionId { index, position })
    }

    fn u64(&mut self) -> Option<u64> {
        let value = read_u64(self.bytes, self.offset)?;
        self.offset += 8;
        Some(value)
    }
}

fn read_u64(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(offset..offset.checked_add(8)?)?.try_into().ok()?))
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(offset..offset.checked_add(4)?)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        configuration::ConfigurationSpec,
        ids::{DataDirectoryId, Epoch},
    };
    use alloc::{string::ToString, vec};

    const TIMESTAMP: Timestamp = Timestamp {
        time: Time(42),
        view: View { round: 7, node: NodeId(2) },
        base_index: Index(5),
        wall_clock_time: UnixTime(1 << 40),
        has_clock_stepped: true,
    };

    fn commands() -> Vec<Command> {
        let session = SessionId { index: Index(3), position: 1 };
        vec![
            Command::Register,
            Command::Request {
                session,
                sequence: Sequence(9),
                acked: Sequence(7),
                payload: Bytes::from_static(b"payload"),
            },
            Command::KeepAlive { session },
            Command::Close { session },
        ]
    }

    fn callers() -> [Caller; 4] {
        ["one", "one", "", "other"].map(|program| Caller::ANONYMOUS.with_program(program))
    }

    fn batch() -> Batch {
        let mut builder = BatchBuilder::default();
        for (caller, command) in callers().iter().zip(commands()) {
            builder.push_with_caller(caller.borrowed(), &command);
        }
        builder.finish(TIMESTAMP)
    }

    #[test]
    fn batch_round_trips() {
        let batch = Batch::decode(batch().bytes().clone()).unwrap();
        assert_eq!(batch.owned_commands_with_callers().unzip(), (callers().to_vec(), commands()));
        assert_eq!(
            batch.bytes().windows(3).filter(|bytes| bytes == b"one").count(),
            1,
            "two commands share one caller record"
        );
        assert_eq!((batch.timestamp(), batch.len(), batch.is_noop()), (Some(TIMESTAMP), 4, false));
        let noop = Batch::decode(Batch::noop().bytes().clone()).unwrap();
        assert_eq!((noop.timestamp(), noop.len(), noop.is_noop()), (None, 0, true));
    }

    /// Two changes: one at the first feature level, and one at a higher feature level.
    fn changes() -> [Change; 2] {
        let spec = ConfigurationSpec { window: 7, ..Default::default() };
        let disks = vec![DataDirectoryId(9)];
        let addresses = vec![Default::default()];
        let first = Change::of_settings(Epoch(3), spec);
        [first.clone(), Change { level: feature_level::SYNTHETIC_FEATURE_LEVEL, disks, addresses, ..first }]
    }

    #[test]
    fn change_round_trips_and_has_no_commands() {
        for (content, level) in
            changes().into_iter().zip([feature_level::FIRST_FEATURE_LEVEL, feature_level::SYNTHETIC_FEATURE_LEVEL])
        {
            let change = Batch::decode(Batch::change(&content).bytes().clone()).unwrap();
            assert_eq!(change.as_change(), Some(content));
            assert_eq!((change.timestamp(), change.len(), change.is_noop()), (None, 0, false));
            assert_eq!(change.to_string(), "change to epoch 3");
            assert_eq!(change.feature_level(), level);
            let mut future_level = change.bytes().to_vec();
            future_level[1] += 3;
            assert_eq!(Batch::decode(Bytes::from(future_level)), Err(BatchError), "an unknown level is rejected");
        }
        assert_eq!(batch().as_change(), None);
    }

    #[test]
    fn truncated_or_extended_batch_is_rejected() {
        let [settings_change, members_change] = changes().map(|change| Batch::change(&change));
        for complete_batch in [batch(), settings_change, members_change, Batch::skip(7), Batch::noop()] {
            let bytes = complete_batch.bytes();
            for end in 0..bytes.len() {
                assert_eq!(Batch::decode(bytes.slice(..end)), Err(BatchError), "prefix of {end}");
            }
            let mut longer = bytes.to_vec();
            longer.push(0);
            assert_eq!(Batch::decode(Bytes::from(longer)), Err(BatchError));
        }
    }
}
