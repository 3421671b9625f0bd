//! Divides a history into independent components and interns the keys and values of each.
//!
//! Linearizability is local (Herlihy and Wing 1990): a history is linearizable if and only if the operations of each
//! object are. Each key is a separate object, unless an operation touches several keys. Then those keys are joined
//! into one object, a *group*. A *component* is a group of keys together with the operations on them.
//!
//! An operation consists of one or more commands, such as a get or a put. The command `Count` touches all keys, and the
//! command `List` touches the keys that start with its prefix.

use super::values::{Interner, Values};
use crate::history::{CommandReply, Data, History, Operation, Outcome, StoreCommand};
use std::collections::BTreeMap;

/// The space for values in one reply of the Ios store, in bytes. A history whose replies might need more is left
/// undecided.
const REPLY_BYTES_MAX: usize = 2 << 20;
/// A sentinel for "no key, value, operation, group or class". It does not stand for the value of a missing key: that
/// value is [`Values::missing`].
pub const NONE: u32 = u32::MAX;

/// What a command observes of one key, and how it changes that key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action<'h> {
    /// Observes nothing and changes nothing: a read whose reply was not recorded.
    Nothing,
    /// The recorded reply has the wrong type for the command, so no state of the store can explain it.
    Impossible,
    /// Observes that the key has this value.
    Expect(u32),
    /// Observes that the key does not have this value.
    ExpectNot(u32),
    /// Writes this value unconditionally.
    Put(u32),
    /// Appends these bytes.
    Append(&'h [u8]),
    /// Observes that the key has the first value, and writes the second.
    Swap(u32, u32),
    /// Writes the second value if the key has the first value. Otherwise changes nothing.
    MaybeSwap(u32, u32),
    /// Observes that the key exists, and removes it.
    Remove,
}

/// A command and its reply, with interned keys and values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CompiledCommand<'h> {
    /// A command on one key.
    Key(u32, Action<'h>),
    /// Observes that exactly this many keys exist.
    Count(u64),
    /// Observes that the keys in `from..to` and their values are exactly `pairs`, where [`NONE`] matches any value.
    /// `more` tells whether `limit` cut off further keys.
    List { from: u32, to: u32, limit: u32, pairs: Vec<(u32, u32)>, more: bool },
}

/// An operation of a component, in interned form.
#[derive(Clone, Debug)]
pub struct Op {
    /// The operation's number in the history.
    pub id: usize,
    /// The earliest event at which the operation can take effect.
    pub earliest: u64,
    /// The event by which the operation must take effect; `u64::MAX` if it need not take effect at all.
    pub deadline: u64,
    /// The range of its commands in [`Component::commands`].
    pub commands: (u32, u32),
    /// Whether the operation can modify the store.
    pub writes: bool,
    /// The equivalence class of a write: writes of the same class differ only in `earliest` and `deadline`. [`NONE`] if
    /// `writes` is false.
    pub class: u32,
    /// The key of a blind write, which writes a single key and observes nothing. [`NONE`] for other operations.
    pub blind_write_key: u32,
    /// The key of a blind write that replaces the whole value. [`NONE`] for appends and all other operations.
    pub overwritten_key: u32,
}

impl Op {
    /// Whether the outcome is unknown, so that the operation need not take effect.
    pub fn is_unknown(&self) -> bool {
        self.deadline == u64::MAX
    }
}

/// A group of keys with all operations on them. These operations touch no other key.
pub struct Component<'h> {
    /// The operations in the order in which they began.
    pub ops: Vec<Op>,
    pub commands: Vec<CompiledCommand<'h>>,
    /// The possible values of keys.
    pub values: Values<'h>,
    /// The initial value of each key.
    pub initial: Vec<u32>,
    /// Whether there is a single key and each operation has a single command.
    pub is_register: bool,
}

/// Divides a history into components. An error explains why the search cannot decide the history.
pub fn split_into_components(history: &History) -> Result<Vec<Component<'_>>, String> {
    let operations = history.operations();
    let is_relevant = |operation: &Operation| match &operation.outcome {
        Outcome::Done { .. } => true,
        Outcome::Unknown => !operation.is_read(),
        Outcome::NotDone => false,
    };
    let mut keys = Keys::new(history);
    let mut operation_keys = Vec::with_capacity(operations.len());
    for operation in operations {
        operation_keys.push(if is_relevant(operation) { keys.add_operation(operation)? } else { NONE });
    }
    keys.check_reply_size()?;
    let key_groups = keys.groups();
    if key_groups.len() == 1 {
        let ids: Vec<u32> =
            (0..operation_keys.len() as u32).filter(|id| operation_keys[*id as usize] != NONE).collect();
        return Ok(vec![compile(history, &keys, &key_groups[0], &ids)]);
    }
    let mut ids = vec![Vec::new(); key_groups.len()];
    for (id, key) in operation_keys.into_iter().enumerate().filter(|(_, key)| *key != NONE) {
        ids[keys.group[key as usize] as usize].push(id as u32);
    }
    let components = key_groups.iter().zip(&ids).filter(|(_, ids)| !ids.is_empty());
    Ok(components.map(|(group, ids)| compile(history, &keys, group, ids)).collect())
}

/// The keys of a history, and the groups into which its operations join them.
struct Keys<'h> {
    names: Interner<'h>,
    /// A union-find forest: the root of each tree is the lowest-numbered key of its group.
    parents: Vec<u32>,
    /// For each key, the number of its group.
    group: Vec<u32>,
    /// For each key, its position within its group.
    position: Vec<u32>,
    /// The prefixes of all `List` commands.
    prefixes: Vec<&'h Data>,
    /// Whether any operation has the command `Count`.
    has_count: bool,
    longest_value_bytes: usize,
    longest_key_bytes: usize,
    /// The maximum number of commands in an operation.
    commands_max: usize,
}

impl<'h> Keys<'h> {
    fn new(history: &'h History) -> Self {
        let mut keys = Self {
            names: Interner::default(),
            parents: Vec::new(),
            group: Vec::new(),
            position: Vec::new(),
            prefixes: Vec::new(),
            has_count: false,
            longest_value_bytes: 0,
            longest_key_bytes: 0,
            commands_max: 0,
        };
        for (key, value) in history.initial() {
            keys.intern(key);
            keys.longest_value_bytes = keys.longest_value_bytes.max(value.0.len());
        }
        keys
    }

    fn intern(&mut self, key: &'h Data) -> u32 {
        let number = self.names.intern(0, &key.0);
        if number as usize == self.parents.len() {
            self.parents.push(number);
            self.longest_key_bytes = self.longest_key_bytes.max(key.0.len());
        }
        number
    }

    /// Joins the keys of an operation and returns one of them. If the operation only counts keys, returns the history's
    /// first key.
    fn add_operation(&mut self, operation: &'h Operation) -> Result<u32, String> {
        if let Outcome::Done { answers: replies, .. } = &operation.outcome
            && replies.iter().any(|reply| matches!(reply, CommandReply::Omitted))
        {
            return Err("an answer omits a large value".into());
        }
        self.commands_max = self.commands_max.max(operation.request.len());
        let mut first = NONE;
        for command in &operation.request {
            match command {
                StoreCommand::Count => self.has_count = true,
                StoreCommand::List { prefix, .. } => self.prefixes.push(prefix),
                StoreCommand::Put { value, .. } | StoreCommand::Cas { value, .. } => {
                    self.longest_value_bytes = self.longest_value_bytes.max(value.0.len())
                }
                _ => {}
            }
            let key = match command {
                StoreCommand::List { prefix, .. } => Some(prefix),
                _ => command.key(),
            };
            let Some(key) = key.map(|key| self.intern(key)) else { continue };
            if first == NONE {
                first = key;
            }
            self.join(first, key);
        }
        Ok(if first == NONE { self.first_key() } else { first })
    }

    /// Checks that no reply can have been truncated for lack of space, because truncation is not modelled here.
    fn check_reply_size(&self) -> Result<(), String> {
        let pairs_max = if self.prefixes.is_empty() { 1 } else { self.parents.len() };
        let reply_bytes = self
            .longest_value_bytes
            .saturating_add(self.longest_key_bytes + 32)
            .saturating_mul(self.commands_max)
            .saturating_mul(pairs_max);
        if reply_bytes < REPLY_BYTES_MAX {
            Ok(())
        } else {
            Err("a reply may have been truncated at the size limit".into())
        }
    }

    /// Returns the first key. If the history has no key, adds a dummy key.
    fn first_key(&mut self) -> u32 {
        if self.parents.is_empty() {
            self.names.intern(0, b"");
            self.parents.push(0);
        }
        0
    }

    /// The root of the key's tree in the union-find forest. Shortens the path to it along the way.
    fn root(&mut self, mut key: u32) -> u32 {
        while self.parents[key as usize] != key {
            self.parents[key as usize] = self.parents[self.parents[key as usize] as usize];
            key = self.parents[key as usize];
        }
        key
    }

    /// Merges the groups of two keys.
    fn join(&mut self, first_key: u32, second_key: u32) {
        let first_root = self.root(first_key);
        let second_root = self.root(second_key);
        let low = first_root.min(second_root);
        let high = first_root.max(second_root);
        self.parents[high as usize] = low;
    }

    /// Returns the groups of joined keys, each sorted by name. Also fills in `group` and `position`.
    fn groups(&mut self) -> Vec<Vec<u32>> {
        let count = self.parents.len() as u32;
        if self.has_count {
            (1..count).for_each(|key| self.join(0, key));
        } else if !self.prefixes.is_empty() {
            let mut sorted: Vec<(&[u8], u32)> =
                (0..count).map(|key| (self.names.entries()[key as usize].1, key)).collect();
            sorted.sort_unstable();
            for prefix in std::mem::take(&mut self.prefixes) {
                let from = sorted.partition_point(|(name, _)| *name < &prefix.0[..]);
                let matching = sorted[from..].iter().take_while(|(name, _)| name.starts_with(&prefix.0));
                matching.for_each(|(_, key)| self.join(sorted[from].1, *key));
            }
        }
        let mut groups: Vec<Vec<u32>> = Vec::new();
        self.group = vec![NONE; count as usize];
        self.position = vec![0; count as usize];
        for key in 0..count {
            let root = self.root(key);
            if self.group[root as usize] == NONE {
                self.group[root as usize] = groups.len() as u32;
                groups.push(Vec::new());
            }
            self.group[key as usize] = self.group[root as usize];
            groups[self.group[root as usize] as usize].push(key);
        }
        for group in &mut groups {
            group.sort_unstable_by_key(|key| self.names.entries()[*key as usize].1);
            for (position, key) in group.iter().enumerate() {
                self.position[*key as usize] = position as u32;
            }
        }
        groups
    }

    /// The position of a key within its group.
    fn position_of(&self, key: &Data) -> Option<u32> {
        if let [(_, only)] = self.names.entries() {
            return (*only == &key.0[..]).then_some(0);
        }
        self.names.find(0, &key.0).map(|key| self.position[key as usize])
    }
}

/// Converts the operations `ids`, which only touch keys of `group`, to their interned form.
fn compile<'h>(history: &'h History, keys: &Keys<'h>, group: &[u32], ids: &[u32]) -> Component<'h> {
    let operations = history.operations();
    let mut values = Values::new(group.len());
    let mut has_appends = false;
    for &id in ids {
        has_appends |= collect_observed(&operations[id as usize], keys, &mut values);
    }
    if has_appends {
        values.sort();
    }
    let mut compiler = Compiler { keys, values, commands: Vec::with_capacity(ids.len()), classes: Classes::default() };
    let mut ops = Vec::with_capacity(ids.len());
    let mut is_register = group.len() == 1;
    for &id in ids {
        let op = compiler.compile_operation(id as usize, &operations[id as usize]);
        let commands = &compiler.commands[op.commands.0 as usize..op.commands.1 as usize];
        is_register &= matches!(commands, [CompiledCommand::Key(..)]);
        ops.push(op);
    }
    let initial = |(position, key): (u32, &u32)| {
        let name = Data(bytes::Bytes::copy_from_slice(keys.names.entries()[*key as usize].1));
        match history.initial().get(&name) {
            Some(value) => compiler.values.number(position, &value.0),
            None => Values::missing(position),
        }
    };
    let initial = (0..).zip(group).map(initial).collect();
    Component { ops, commands: compiler.commands, values: compiler.values, initial, is_register }
}

/// Collects the values that an operation observed or might observe. Returns whether the operation appends.
fn collect_observed<'h>(operation: &'h Operation, keys: &Keys<'h>, values: &mut Values<'h>) -> bool {
    let mut has_appends = false;
    for (at, command) in operation.request.iter().enumerate() {
        match command {
            StoreCommand::Append { .. } => has_appends = true,
            StoreCommand::Cas { key, expected: Some(expected), .. } => {
                keys.position_of(key).into_iter().for_each(|position| values.observe(position, &expected.0));
            }
            _ => {}
        }
        let Outcome::Done { answers: replies, .. } = &operation.outcome else { continue };
        match (command, replies.get(at)) {
            (StoreCommand::Get { key }, Some(CommandReply::Value { value, .. })) => {
                keys.position_of(key).into_iter().for_each(|position| values.observe(position, &value.0));
            }
            (StoreCommand::List { keys_only: false, .. }, Some(CommandReply::List { pairs, .. })) => {
                for (key, value, _) in pairs {
                    keys.position_of(key).into_iter().for_each(|position| values.observe(position, &value.0));
                }
            }
            _ => {}
        }
    }
    has_appends
}

/// Converts the operations of one component to their interned form.
struct Compiler<'k, 'h> {
    keys: &'k Keys<'h>,
    values: Values<'h>,
    commands: Vec<CompiledCommand<'h>>,
    classes: Classes<'h>,
}

impl<'h> Compiler<'_, 'h> {
    fn compile_operation(&mut self, id: usize, operation: &'h Operation) -> Op {
        let from = self.commands.len();
        let observed = match &operation.outcome {
            Outcome::Done { answers: replies, .. } => Some(&replies[..]),
            _ => None,
        };
        if observed.is_some_and(|observed| observed.len() != operation.request.len()) {
            self.commands.push(CompiledCommand::Key(0, Action::Impossible));
        } else {
            // A command is optional if the outcome is unknown and the operation has no other command. The search can
            // then leave out the command by leaving out the whole operation.
            let is_optional = observed.is_none() && operation.request.len() == 1;
            for (at, command) in operation.request.iter().enumerate() {
                let compiled_command = self.compile_command(
                    command,
                    observed.map_or(&CommandReply::Unrecorded, |observed| &observed[at]),
                    is_optional,
                );
                self.commands.push(compiled_command);
            }
        }
        let commands = &self.commands[from..];
        let (blind_write_key, overwritten_key) = match commands {
            [CompiledCommand::Key(key, Action::Put(_))] => (*key, *key),
            [CompiledCommand::Key(key, Action::Append(_))] => (*key, NONE),
            _ => (NONE, NONE),
        };
        let writes = operation.request.iter().any(StoreCommand::writes) && !commands.iter().all(is_read_only);
        Op {
            id,
            earliest: operation.earliest(),
            deadline: operation.deadline(),
            commands: (from as u32, self.commands.len() as u32),
            writes,
            class: if writes { self.classes.class_of(commands) } else { NONE },
            blind_write_key,
            overwritten_key,
        }
    }

    fn compile_command(
        &mut self,
        command: &'h StoreCommand,
        reply: &'h CommandReply,
        is_optional: bool,
    ) -> CompiledCommand<'h> {
        if let StoreCommand::List { prefix, limit, from, keys_only } = command {
            return self.compile_list(prefix, *limit, from, *keys_only, reply);
        }
        let Some(key) = command.key().map(|key| self.keys.position_of(key).expect("every key of a history is known"))
        else {
            return match reply {
                CommandReply::Count(count) => CompiledCommand::Count(*count),
                CommandReply::Unrecorded => CompiledCommand::Key(0, Action::Nothing),
                _ => CompiledCommand::Key(0, Action::Impossible),
            };
        };
        let missing = Values::missing(key);
        let values = &mut self.values;
        let action = match (command, reply) {
            (StoreCommand::Get { .. } | StoreCommand::Exists { .. }, CommandReply::Unrecorded) => Action::Nothing,
            (StoreCommand::Get { .. }, CommandReply::Value { value, .. }) => {
                Action::Expect(values.number(key, &value.0))
            }
            (StoreCommand::Get { .. }, CommandReply::Missing) => Action::Expect(missing),
            (StoreCommand::Exists { .. }, CommandReply::Exists { there: true, .. }) => Action::ExpectNot(missing),
            (StoreCommand::Exists { .. }, CommandReply::Exists { there: false, .. }) => Action::Expect(missing),
            (StoreCommand::Put { value, .. }, CommandReply::Unrecorded | CommandReply::Written { .. }) => {
                Action::Put(values.number(key, &value.0))
            }
            (StoreCommand::Append { value, .. }, CommandReply::Unrecorded | CommandReply::Written { .. }) => {
                Action::Append(&value.0)
            }
            (StoreCommand::Delete { .. }, CommandReply::Unrecorded) => Action::Put(missing),
            (StoreCommand::Delete { .. }, CommandReply::Deleted { found: true }) => Action::Remove,
            (StoreCommand::Delete { .. }, CommandReply::Deleted { found: false }) => Action::Expect(missing),
            (StoreCommand::Cas { expected, value, .. }, reply) => {
                let expected = expected.as_ref().map_or(missing, |expected| values.number(key, &expected.0));
                let value = values.number(key, &value.0);
                match reply {
                    CommandReply::Swapped { .. } => Action::Swap(expected, value),
                    CommandReply::NotSwapped { .. } => Action::ExpectNot(expected),
                    // A cas with an unknown outcome is treated as successful. If it failed, it changed nothing, and the
                    // search can simply leave it out.
                    CommandReply::Unrecorded if is_optional => Action::Swap(expected, value),
                    CommandReply::Unrecorded => Action::MaybeSwap(expected, value),
                    _ => Action::Impossible,
                }
            }
            _ => Action::Impossible,
        };
        CompiledCommand::Key(key, action)
    }

    fn compile_list(
        &mut self,
        prefix: &Data,
        limit: u32,
        first_key: &Data,
        keys_only: bool,
        reply: &'h CommandReply,
    ) -> CompiledCommand<'h> {
        let CommandReply::List { pairs, more } = reply else {
            return CompiledCommand::Key(
                0,
                if *reply == CommandReply::Unrecorded { Action::Nothing } else { Action::Impossible },
            );
        };
        let group = self.keys.group[self.keys.names.find(0, &prefix.0).expect("prefixes are keys") as usize];
        let names = self.keys.names.entries();
        let is_in_range = |name: &[u8]| name.starts_with(&prefix.0) && *name >= first_key.0[..];
        let keys_in_range = (0..names.len()).filter(|key| self.keys.group[*key] == group && is_in_range(names[*key].1));
        let positions = keys_in_range.map(|key| self.keys.position[key]);
        let (from, to) = positions.fold((NONE, 0), |(from, to), position| (from.min(position), to.max(position + 1)));
        let mut listed = Vec::with_capacity(pairs.len());
        for (key, value, _) in pairs {
            let Some(position) = self.keys.position_of(key).filter(|position| (from..to).contains(position)) else {
                return CompiledCommand::Key(0, Action::Impossible);
            };
            listed.push((position, if keys_only { NONE } else { self.values.number(position, &value.0) }));
        }
        CompiledCommand::List { from, to, limit, pairs: listed, more: *more }
    }
}

fn is_read_only(compiled_command: &CompiledCommand<'_>) -> bool {
    !matches!(
        compiled_command,
        CompiledCommand::Key(
            _,
            Action::Put(_) | Action::Append(_) | Action::Swap(..) | Action::MaybeSwap(..) | Action::Remove
        )
    )
}

/// Assigns the same class to equivalent operations.
#[derive(Default)]
struct Classes<'h> {
    /// A hash table for the most frequent operations, those with a single put or swap. Each entry is (value observed,
    /// value written, class).
    table: Vec<(u32, u32, u32)>,
    table_entries: u32,
    /// The classes of all other operations.
    complex_classes: BTreeMap<Vec<CompiledCommand<'h>>, u32>,
    /// The number of classes assigned so far.
    count: u32,
}

impl<'h> Classes<'h> {
    fn class_of(&mut self, commands: &[CompiledCommand<'h>]) -> u32 {
        let (expected_value, written) = match commands {
            [CompiledCommand::Key(_, Action::Put(value))] => (NONE, *value),
            [CompiledCommand::Key(_, Action::Swap(expected_value, value))] => (*expected_value, *value),
            _ => {
                if let Some(class) = self.complex_classes.get(commands) {
                    return *class;
                }
                self.count += 1;
                self.complex_classes.insert(commands.to_vec(), self.count - 1);
                return self.count - 1;
            }
        };
        if self.table.len() <= self.table_entries as usize * 2 {
            let size = (self.table.len() * 2).max(64);
            let old = std::mem::replace(&mut self.table, vec![(NONE, NONE, NONE); size]);
            for entry in old.into_iter().filter(|entry| entry.2 != NONE) {
                let at = self.find_slot(entry.0, entry.1);
                self.table[at] = entry;
            }
        }
        let at = self.find_slot(expected_value, written);
        if self.table[at].2 == NONE {
            self.table[at] = (expected_value, written, self.count);
            self.count += 1;
            self.table_entries += 1;
        }
        self.table[at].2
    }

    fn find_slot(&self, expected_value: u32, written: u32) -> usize {
        let mask = self.table.len() - 1;
        let hash = (u64::from(expected_value) << 32 | u64::from(written)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let mut at = hash as usize & mask;
        while self.table[at].2 != NONE && (self.table[at].0, self.table[at].1) != (expected_value, written) {
            at = (at + 1) & mask;
        }
        at
    }
}
