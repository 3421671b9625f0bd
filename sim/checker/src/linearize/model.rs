//! The reference model: a key-value store with revisions, implemented from the description of the real store.
//!
//! It shares no code with the service that it checks. A register is modelled as a store with a single key.

use crate::history::{CommandReply, Data, Metadata, StoreCommand};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The space in bytes for keys and values in one reply. Each pair needs its length plus [`PAIR_OVERHEAD`].
pub const REPLY_BYTES_MAX: usize = 2 << 20;
pub const PAIR_OVERHEAD: usize = 40;

/// The state of the store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Store {
    entries: BTreeMap<Data, KeyState>,
    revision: u64,
}

/// The state of one key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct KeyState {
    value: Data,
    metadata: Metadata,
}

/// The state of a key before a change, used to undo that change.
#[derive(Clone, Debug)]
pub struct Change {
    key: Data,
    before: Option<KeyState>,
}

impl Store {
    /// A store that contains these keys from the beginning, at revision 0.
    pub fn with_initial_keys(initial: &BTreeMap<Data, Data>) -> Store {
        let metadata = Metadata { created: 0, modified: 0, version: 1 };
        let entry = |(key, value): (&Data, &Data)| (key.clone(), KeyState { value: value.clone(), metadata });
        Store { entries: initial.iter().map(entry).collect(), revision: 0 }
    }

    /// The revision of the latest request that changed something.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Executes a request. Replaces the contents of `replies` with the request's replies, and appends the request's
    /// changes to `undo`.
    pub fn perform(&mut self, request: &[StoreCommand], replies: &mut Vec<CommandReply>, undo: &mut Vec<Change>) {
        replies.clear();
        let revision = self.revision + 1;
        let mut bytes_left = REPLY_BYTES_MAX;
        for command in request {
            let reply = self.perform_command(command, revision, &mut bytes_left, undo);
            if reply.changed() {
                self.revision = revision;
            }
            replies.push(reply);
        }
    }

    /// Undoes changes until `undo` has the given length, and restores the given revision.
    pub fn revert(&mut self, undo: &mut Vec<Change>, length: usize, revision: u64) {
        for Change { key, before } in undo.drain(length..).rev() {
            match before {
                Some(entry) => self.entries.insert(key, entry),
                None => self.entries.remove(&key),
            };
        }
        self.revision = revision;
    }

    fn perform_command(
        &mut self,
        command: &StoreCommand,
        revision: u64,
        bytes_left: &mut usize,
        undo: &mut Vec<Change>,
    ) -> CommandReply {
        match command {
            StoreCommand::Get { key } => match self.entries.get(key) {
                None => CommandReply::Missing,
                Some(KeyState { value, metadata }) if reserve(bytes_left, key.0.len() + value.0.len()) => {
                    CommandReply::Value { value: value.clone(), metadata: Some(*metadata) }
                }
                Some(_) => CommandReply::Omitted,
            },
            StoreCommand::Exists { key } => {
                let modified = self.modified(key);
                if modified.is_some() && !reserve(bytes_left, key.0.len()) {
                    return CommandReply::Omitted;
                }
                CommandReply::Exists { there: modified.is_some(), modified }
            }
            StoreCommand::Count => CommandReply::Count(self.entries.len() as u64),
            StoreCommand::List { prefix, limit, from, keys_only } => {
                self.list(prefix, *limit, from, *keys_only, bytes_left)
            }
            StoreCommand::Put { key, value } => {
                self.put(key, value, revision, undo);
                CommandReply::Written { modified: Some(revision) }
            }
            StoreCommand::Append { key, value } => {
                let mut appended = self.entries.get(key).map_or(Vec::new(), |entry| entry.value.0.to_vec());
                appended.extend_from_slice(&value.0);
                self.put(key, &Data(appended.into()), revision, undo);
                CommandReply::Written { modified: Some(revision) }
            }
            StoreCommand::Delete { key } => {
                let before = self.entries.remove(key);
                let found = before.is_some();
                if found {
                    undo.push(Change { key: key.clone(), before });
                }
                CommandReply::Deleted { found }
            }
            StoreCommand::Cas { key, expected, value } => {
                if self.entries.get(key).map(|entry| &entry.value) != expected.as_ref() {
                    return CommandReply::NotSwapped {
                        modified: self.modified(key).filter(|_| reserve(bytes_left, key.0.len())),
                    };
                }
                self.put(key, value, revision, undo);
                CommandReply::Swapped { modified: Some(revision) }
            }
        }
    }

    fn put(&mut self, key: &Data, value: &Data, revision: u64, undo: &mut Vec<Change>) {
        let before = self.entries.get(key).cloned();
        let metadata = match &before {
            Some(KeyState { metadata, .. }) => {
                Metadata { modified: revision, version: metadata.version + 1, ..*metadata }
            }
            None => Metadata { created: revision, modified: revision, version: 1 },
        };
        self.entries.insert(key.clone(), KeyState { value: value.clone(), metadata });
        undo.push(Change { key: key.clone(), before });
    }

    fn list(&self, prefix: &Data, limit: u32, from: &Data, keys_only: bool, bytes_left: &mut usize) -> CommandReply {
        let range = (Bound::Included(prefix.max(from)), Bound::Unbounded);
        let mut found = self.entries.range(range).take_while(|(key, _)| key.0.starts_with(&prefix.0));
        let mut pairs = Vec::new();
        loop {
            let Some((key, KeyState { value, metadata })) = found.next() else {
                return CommandReply::List { pairs, more: false };
            };
            let value = if keys_only { Data::default() } else { value.clone() };
            if pairs.len() == limit as usize || !reserve(bytes_left, key.0.len() + value.0.len()) {
                return CommandReply::List { pairs, more: true };
            }
            pairs.push((key.clone(), value, Some(*metadata)));
        }
    }

    fn modified(&self, key: &Data) -> Option<u64> {
        self.entries.get(key).map(|entry| entry.metadata.modified)
    }
}

/// Takes the space for one pair from `bytes_left`. Returns false, and takes nothing, if the pair does not fit.
fn reserve(bytes_left: &mut usize, payload: usize) -> bool {
    match bytes_left.checked_sub(payload + PAIR_OVERHEAD) {
        Some(rest) => {
            *bytes_left = rest;
            true
        }
        None => false,
    }
}

/// Whether the recorded replies match those of the model. Revisions are compared only if `has_revisions` is set.
pub fn replies_match(expected_replies: &[CommandReply], recorded: &[CommandReply], has_revisions: bool) -> bool {
    if has_revisions {
        return expected_replies == recorded;
    }
    let is_equal = |(expected, recorded): (&CommandReply, &CommandReply)| {
        *recorded == CommandReply::Unrecorded || without_revisions(expected) == without_revisions(recorded)
    };
    expected_replies.len() == recorded.len() && expected_replies.iter().zip(recorded).all(is_equal)
}

/// A reply without its revisions.
fn without_revisions(reply: &CommandReply) -> CommandReply {
    match reply {
        CommandReply::Value { value, .. } => CommandReply::Value { value: value.clone(), metadata: None },
        CommandReply::Exists { there: exists, .. } => CommandReply::Exists { there: *exists, modified: None },
        CommandReply::Written { .. } => CommandReply::Written { modified: None },
        CommandReply::Swapped { .. } => CommandReply::Swapped { modified: None },
        CommandReply::NotSwapped { .. } => CommandReply::NotSwapped { modified: None },
        CommandReply::List { pairs, more } => {
            let pairs = pairs.iter().map(|(key, value, _)| (key.clone(), value.clone(), None)).collect();
            CommandReply::List { pairs, more: *more }
        }
        CommandReply::Missing
        | CommandReply::Omitted
        | CommandReply::Count(_)
        | CommandReply::Deleted { .. }
        | CommandReply::Error(_)
        | CommandReply::Unrecorded => reply.clone(),
    }
}
