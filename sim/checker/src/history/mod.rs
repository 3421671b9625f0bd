//! Histories: the requests of clients, the replies to them, and the order of events. Linearizability is decided from
//! the history alone.
//!
//! A history is a list of operations, each with the positions of its two events (begin and end) in one common order of
//! events. An operation precedes another if it ended before the other began; otherwise the two are concurrent. An
//! operation has one of three outcomes: *done* (it has a reply), *not done* (it never takes effect), or *unknown*.
//!
//! A history can be written as JSON lines and parsed again (`Display` and `FromStr`). [`store`] decodes requests and
//! replies of the real store, and [`foreign`] parses the formats of other checkers. This module does not depend on the
//! simulator, because tests of real clusters record histories too.

mod edn;
pub mod foreign;
#[cfg(test)]
mod foreign_tests;
mod left_out;
pub mod store;
mod text;

pub use left_out::LeftOutChanges;
pub use text::HistoryError;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The bytes of a key or a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Data(pub Bytes);

/// A single command to the store. An [`Operation`] consists of one or more commands.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreCommand {
    Get {
        key: Data,
    },
    Exists {
        key: Data,
    },
    /// Counts the keys.
    Count,
    /// One page of keys under `prefix`, starting at `from`, in order. Includes values unless `keys_only` is set.
    List {
        prefix: Data,
        limit: u32,
        #[serde(default, skip_serializing_if = "Data::is_empty")]
        from: Data,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keys_only: bool,
    },
    Put {
        key: Data,
        value: Data,
    },
    /// Appends `value` to the key's value, or writes `value` if the key does not exist. The Ios store has no append.
    Append {
        key: Data,
        value: Data,
    },
    Delete {
        key: Data,
    },
    /// Writes a value if the current one equals `expected`; `None` expects that the key does not exist.
    Cas {
        key: Data,
        expected: Option<Data>,
        value: Data,
    },
}

impl StoreCommand {
    /// Lists the first `limit` keys with a prefix, with their values.
    pub fn list(prefix: impl Into<Data>, limit: u32) -> StoreCommand {
        StoreCommand::List { prefix: prefix.into(), limit, from: Data::default(), keys_only: false }
    }

    /// Whether the command can modify the store.
    pub fn writes(&self) -> bool {
        matches!(
            self,
            StoreCommand::Put { .. }
                | StoreCommand::Append { .. }
                | StoreCommand::Delete { .. }
                | StoreCommand::Cas { .. }
        )
    }

    /// The key of a single-key command.
    pub fn key(&self) -> Option<&Data> {
        match self {
            StoreCommand::Get { key }
            | StoreCommand::Exists { key }
            | StoreCommand::Put { key, .. }
            | StoreCommand::Append { key, .. }
            | StoreCommand::Delete { key }
            | StoreCommand::Cas { key, .. } => Some(key),
            StoreCommand::Count | StoreCommand::List { .. } => None,
        }
    }
}

/// The revisions and the version of a key. Foreign histories, which come from other checkers, do not contain them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metadata {
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision of the key's latest write.
    pub modified: u64,
    /// The number of writes of the key, counting the one that created it.
    pub version: u64,
}

/// The reply to one command.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CommandReply {
    /// Get: the value.
    Value {
        value: Data,
        #[serde(rename = "marks")]
        metadata: Option<Metadata>,
    },
    /// Get: the key does not exist.
    Missing,
    /// Get: the value does not fit into the rest of the reply.
    Omitted,
    /// Exists: whether the key exists. Only the Ios store reports the revision of the key's latest write.
    Exists {
        there: bool,
        modified: Option<u64>,
    },
    Count(u64),
    /// List: pairs in order, and whether there are more.
    List {
        pairs: Vec<(Data, Data, Option<Metadata>)>,
        more: bool,
    },
    /// Put or append: done.
    Written {
        modified: Option<u64>,
    },
    /// Delete: whether the key existed.
    Deleted {
        found: bool,
    },
    /// Cas: the value was as expected and has been replaced.
    Swapped {
        modified: Option<u64>,
    },
    /// Cas: the value was not as expected. `modified` is the revision of the key's latest write, if known.
    NotSwapped {
        modified: Option<u64>,
    },
    /// The service rejected the whole request. This never occurs in a correct history.
    Error(String),
    /// The command was executed, but its reply was not recorded, as in some foreign histories.
    Unrecorded,
}

impl CommandReply {
    /// Whether the reply shows that the command has changed the store.
    pub fn changed(&self) -> bool {
        matches!(
            self,
            CommandReply::Written { .. } | CommandReply::Swapped { .. } | CommandReply::Deleted { found: true }
        )
    }
}

/// The result of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation took effect between its two events.
    Done {
        /// The revision that the operation created or read; `None` in foreign histories.
        revision: Option<u64>,
        /// One reply for each command.
        answers: Vec<CommandReply>,
    },
    /// The operation never takes effect.
    NotDone,
    /// The operation might have taken effect, might do so later, or might never do so.
    Unknown,
}

/// An operation: commands that take effect atomically and in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The client that sent the operation (a "process" in Jepsen's terms). Operations of one client are not implicitly
    /// ordered: a client can have several pending operations at once.
    pub process: u64,
    pub request: Vec<StoreCommand>,
    /// Whether the reply is allowed to come from an earlier state. That state must really have existed.
    pub stale: bool,
    pub began: EventPosition,
    /// `None` if no end was recorded.
    pub ended: Option<EventPosition>,
    pub outcome: Outcome,
}

/// A position in the order of events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EventPosition {
    /// The number of the event, counted from 0. It is unique within a history.
    pub event: u64,
    /// The time in nanoseconds.
    pub time: u64,
}

impl Operation {
    /// Whether the operation only reads.
    pub fn is_read(&self) -> bool {
        !self.request.iter().any(StoreCommand::writes)
    }

    /// The earliest event at which the operation can take effect.
    pub fn earliest(&self) -> u64 {
        if self.stale { 0 } else { self.began.event }
    }

    /// The event by which the operation must have taken effect; `u64::MAX` if its outcome is not `Done`.
    pub fn deadline(&self) -> u64 {
        match (&self.outcome, self.ended) {
            (Outcome::Done { .. }, Some(ended)) => ended.event,
            _ => u64::MAX,
        }
    }
}

/// A list of operations, in the order in which they began.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    events: u64,
    /// Keys that exist from the beginning, at revision 0.
    initial: BTreeMap<Data, Data>,
}

impl History {
    pub fn new() -> Self {
        Self::default()
    }

    /// All operations, in the order in which they began.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The number of events. Events are numbered from 0, so every event's number is below this count.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Keys that exist from the beginning.
    pub fn initial(&self) -> &BTreeMap<Data, Data> {
        &self.initial
    }

    /// Adds a key that exists from the beginning.
    pub fn add_initial_key(&mut self, key: Data, value: Data) {
        self.initial.insert(key, value);
    }

    /// A copy with only the operations listed in `keep`, which must be in ascending order. The outcome of `keep[i]`
    /// becomes unknown if `unknown[i]` is set.
    pub fn weakened(&self, keep: &[usize], unknown: &[bool]) -> History {
        let weaken = |(id, unknown): (&usize, &bool)| {
            let operation = self.operations[*id].clone();
            if *unknown { Operation { outcome: Outcome::Unknown, ..operation } } else { operation }
        };
        let operations: Vec<Operation> = keep.iter().zip(unknown).map(weaken).collect();
        History { operations, events: self.events, initial: self.initial.clone() }
    }

    /// Begins an operation. Returns its number, which is the `id` that [`History::end`] needs.
    pub fn invoke(&mut self, time: u64, process: u64, request: Vec<StoreCommand>) -> usize {
        self.begin(time, process, request, false)
    }

    /// Begins a read that may be served from an earlier state.
    pub fn invoke_stale(&mut self, time: u64, process: u64, request: Vec<StoreCommand>) -> usize {
        assert!(!request.iter().any(StoreCommand::writes), "only reads can be stale");
        self.begin(time, process, request, true)
    }

    fn begin(&mut self, time: u64, process: u64, request: Vec<StoreCommand>, stale: bool) -> usize {
        assert!(!request.is_empty(), "a request has at least one verb");
        let began = self.next_event_position(time);
        let outcome = Outcome::Unknown;
        let operation = Operation { process, request, stale, began, ended: None, outcome };
        self.operations.push(operation);
        self.operations.len() - 1
    }

    /// Records that the store has limited each `List` of operation `id` to at most `keys_max` keys.
    pub fn limit_list_replies(&mut self, id: usize, keys_max: u32) {
        for command in &mut self.operations[id].request {
            if let StoreCommand::List { limit, .. } = command {
                *limit = keys_max.min(*limit);
            }
        }
    }

    /// Ends operation `id`.
    pub fn end(&mut self, time: u64, id: usize, outcome: Outcome) {
        let ended = self.next_event_position(time);
        let operation = &mut self.operations[id];
        assert!(operation.ended.is_none(), "operation {id} must end only once");
        operation.ended = Some(ended);
        operation.outcome = outcome;
    }

    /// Merges histories recorded separately, using timestamps of a common clock. Events with the same timestamp count
    /// as concurrent: beginnings are placed before ends. `left_out` lists changes that no history has recorded. Their
    /// effects on revisions and key counts are removed from the outcomes.
    pub fn merge(parts: Vec<History>, left_out: &LeftOutChanges) -> History {
        // Each event is a tuple (time, kind, position, operation). The kind is 0 for a beginning and 1 for an end. The
        // position is that of the operation's beginning in `events`. Only a beginning holds the operation.
        let mut events = Vec::new();
        let mut merged = History::new();
        for (key, value) in parts.iter().flat_map(|part| &part.initial) {
            merged.add_initial_key(key.clone(), value.clone());
        }
        for operation in parts.into_iter().flat_map(|part| part.operations) {
            let ended = operation.ended;
            let position = events.len();
            events.push((operation.began.time, 0, position, Some(operation)));
            if let Some(ended) = ended {
                events.push((ended.time, 1, position, None));
            }
        }
        // An operation is identified by the position of its beginning in `events`. That position breaks ties in
        // `order`, and is the index into `ids`.
        let mut order: Vec<usize> = (0..events.len()).collect();
        order.sort_by_key(|&at| (events[at].0, events[at].1, events[at].2));
        let mut ids = vec![None; events.len()];
        for at in order {
            let (time, _, position, operation) = &mut events[at];
            match operation.take() {
                Some(Operation { process, request, stale, outcome, .. }) => {
                    ids[*position] = Some((merged.begin(*time, process, request, stale), outcome));
                }
                None => {
                    let (id, mut outcome) = ids[*position].take().expect("an operation ends after it begins");
                    left_out.remove_from(&mut outcome);
                    merged.end(*time, id, outcome);
                }
            }
        }
        merged
    }

    fn next_event_position(&mut self, time: u64) -> EventPosition {
        assert!(self.events < u64::from(u32::MAX), "a history has fewer than 2^32 events");
        self.events += 1;
        EventPosition { event: self.events - 1, time }
    }
}

impl Data {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&[u8]> for Data {
    fn from(bytes: &[u8]) -> Data {
        Data(Bytes::copy_from_slice(bytes))
    }
}

impl From<&str> for Data {
    fn from(text: &str) -> Data {
        text.as_bytes().into()
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_sorts_by_time_and_treats_ties_as_concurrent() {
        let mut first_part = History::new();
        let id = first_part.invoke(5, 1, vec![StoreCommand::Count]);
        first_part.end(7, id, Outcome::NotDone);
        let mut second_part = History::new();
        let id = second_part.invoke(7, 2, vec![StoreCommand::Count]);
        second_part.end(9, id, Outcome::Unknown);
        let merged = History::merge(vec![second_part, first_part], &LeftOutChanges::default());
        let [first, second] = merged.operations() else { panic!("the merged history must have two operations") };
        assert_eq!((first.process, second.process), (1, 2));
        assert!(second.began < first.ended.unwrap(), "operations with equal timestamps are concurrent");
        assert_eq!(first.outcome, Outcome::NotDone);
    }
}
