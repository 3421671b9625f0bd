//! Counts, for each value, the operations that still need to observe it and the operations that can still write it.

use super::{
    component::{Action, CompiledCommand, Component, NONE},
    values::{ReachableRange, Values},
};

/// Later appends can extend a written value. If they can reach more than this many of the values that operations
/// observe, the write is a *wildcard*: it counts as a possible source of any value of its key.
const REACHABLE_VALUES_MAX: u32 = 64;

/// Per-value counts over all operations that have not taken effect yet, whether or not they have begun.
pub struct ValueDemand {
    /// For each value: the operations with a known outcome that must observe the value.
    pub required_readers: Vec<u32>,
    /// For each value: all operations that must observe the value to have an effect, even if their outcome is unknown.
    pub all_readers: Vec<u32>,
    /// For each value: the operations that can write it, or write a prefix from which appends can produce it.
    pub producers: Vec<u32>,
    /// For each value: the event at which the last of its required readers begins.
    pub latest_reader_begin: Vec<u64>,
    /// For each key: operations that can produce any value.
    wildcards: Vec<u32>,
    /// For each operation: the three positions in `lists` at which its observed values, its written values, and its
    /// wildcard keys start.
    ranges: Vec<[u32; 3]>,
    /// The lists that `ranges` points to, concatenated. The wildcard lists contain keys, not values.
    lists: Vec<u32>,
    /// (value, deadline, operation) for each required reader of each value, sorted.
    reader_deadlines: Vec<(u32, u64, u32)>,
    is_register: bool,
    has_appends: bool,
}

impl ValueDemand {
    /// The counts before any operation has taken effect.
    pub fn new(component: &Component<'_>) -> Self {
        let count = component.values.count();
        let mut demand = Self {
            required_readers: vec![0; count],
            all_readers: vec![0; count],
            producers: vec![0; count],
            latest_reader_begin: vec![0; count],
            wildcards: vec![0; component.initial.len()],
            ranges: Vec::with_capacity(component.ops.len() + 1),
            lists: Vec::with_capacity(component.ops.len() * 2),
            reader_deadlines: Vec::new(),
            is_register: component.is_register,
            has_appends: component.values.has_appends(),
        };
        let mut written_keys = Vec::new();
        for (at, op) in component.ops.iter().enumerate() {
            written_keys.clear();
            let commands = &component.commands[op.commands.0 as usize..op.commands.1 as usize];
            let reads_at = demand.lists.len();
            commands.iter().for_each(|compiled_command| demand.add_reads(compiled_command, &mut written_keys));
            let writes_at = demand.lists.len();
            commands.iter().for_each(|compiled_command| demand.add_writes(compiled_command, &component.values));
            let wildcards_at = demand.lists.len();
            commands.iter().for_each(|compiled_command| demand.add_wildcards(compiled_command, &component.values));
            demand.ranges.push([reads_at as u32, writes_at as u32, wildcards_at as u32]);
            for position in reads_at..writes_at {
                let value = demand.lists[position] as usize;
                if !op.is_unknown() {
                    demand.latest_reader_begin[value] = demand.latest_reader_begin[value].max(op.earliest);
                    demand.reader_deadlines.push((value as u32, op.deadline, at as u32));
                }
            }
        }
        demand.ranges.push([demand.lists.len() as u32; 3]);
        demand.reader_deadlines.sort_unstable();
        for (at, op) in component.ops.iter().enumerate() {
            demand.update_counts(at, false, !op.is_unknown());
        }
        demand
    }

    /// Adds the values that a command must observe, except for keys that the same operation has written earlier.
    fn add_reads(&mut self, compiled_command: &CompiledCommand<'_>, written_keys: &mut Vec<u32>) {
        match compiled_command {
            CompiledCommand::Key(key, action) => {
                if written_keys.contains(key) {
                    return;
                }
                match action {
                    Action::Expect(value) | Action::Swap(value, _) | Action::MaybeSwap(value, _) => {
                        self.lists.push(*value)
                    }
                    _ => {}
                }
                if !matches!(action, Action::Nothing | Action::Expect(_) | Action::ExpectNot(_)) {
                    written_keys.push(*key);
                }
            }
            CompiledCommand::List { pairs, .. } => {
                let seen = pairs.iter().filter(|(key, value)| *value != NONE && !written_keys.contains(key));
                self.lists.extend(seen.map(|(_, value)| *value));
            }
            CompiledCommand::Count(_) => {}
        }
    }

    fn add_writes(&mut self, compiled_command: &CompiledCommand<'_>, values: &Values<'_>) {
        let CompiledCommand::Key(key, action) = compiled_command else { return };
        let value = match action {
            Action::Put(value) | Action::Swap(_, value) | Action::MaybeSwap(_, value) => *value,
            Action::Remove => Values::missing(*key),
            _ => return,
        };
        self.lists.push(value);
        if self.has_appends && !self.is_wildcard(value, values) {
            let ReachableRange { key, from, to } = values.reachable_range(value);
            let reached = &values.observed_numbers(key)[from as usize..to as usize];
            self.lists.extend(reached.iter().filter(|reached| **reached != value));
        }
    }

    /// Whether a write of this value is a wildcard in a component with appends: see [`REACHABLE_VALUES_MAX`]. In such a
    /// component, a deletion is always a wildcard.
    fn is_wildcard(&self, value: u32, values: &Values<'_>) -> bool {
        let ReachableRange { key, from, to } = values.reachable_range(value);
        to - from > REACHABLE_VALUES_MAX || value == Values::missing(key)
    }

    fn add_wildcards(&mut self, compiled_command: &CompiledCommand<'_>, values: &Values<'_>) {
        let CompiledCommand::Key(key, action) = compiled_command else { return };
        let is_wildcard = match action {
            Action::Put(value) | Action::Swap(_, value) | Action::MaybeSwap(_, value) => {
                self.has_appends && self.is_wildcard(*value, values)
            }
            Action::Remove => self.has_appends,
            // The append might extend a value that the same operation has written.
            Action::Append(_) => !self.is_register,
            _ => false,
        };
        if is_wildcard {
            self.lists.push(*key);
        }
    }

    /// Updates the counts when an operation takes effect or, if `is_taken` is false, when that is undone.
    /// `is_required` says whether the operation counts in `required_readers`.
    pub fn update_counts(&mut self, op: usize, is_taken: bool, is_required: bool) {
        let [reads_at, writes_at, wildcards_at] = self.ranges[op];
        let end = self.ranges[op + 1][0];
        let adjust = |count: &mut u32| *count = if is_taken { *count - 1 } else { *count + 1 };
        for position in reads_at..writes_at {
            let value = self.lists[position as usize] as usize;
            adjust(&mut self.all_readers[value]);
            if is_required {
                adjust(&mut self.required_readers[value]);
            }
        }
        (writes_at..wildcards_at)
            .for_each(|position| adjust(&mut self.producers[self.lists[position as usize] as usize]));
        (wildcards_at..end).for_each(|position| adjust(&mut self.wildcards[self.lists[position as usize] as usize]));
    }

    /// Marks an operation with a known outcome as *silent*: it might already have taken effect, unobserved (see the
    /// module `search`). The operation then no longer counts as a required reader. `is_silent == false` undoes this.
    pub fn set_silent(&mut self, op: usize, is_silent: bool) {
        let [reads_at, writes_at, _] = self.ranges[op];
        for position in reads_at..writes_at {
            let required_readers = &mut self.required_readers[self.lists[position as usize] as usize];
            *required_readers = if is_silent { *required_readers - 1 } else { *required_readers + 1 };
        }
    }

    /// The values that an operation writes.
    pub fn written_values(&self, op: usize) -> &[u32] {
        let [_, writes_at, wildcards_at] = self.ranges[op];
        &self.lists[writes_at as usize..wildcards_at as usize]
    }

    /// The value that an operation must observe. Returns `None` if that is already the current value `state`. The
    /// result is always `None` unless the component is a register without appends. Only in such a component must the
    /// value come from a write of exactly that value.
    pub fn awaited_value(&self, op: usize, state: u32, component: &Component<'_>) -> Option<u32> {
        let [reads_at, writes_at, _] = self.ranges[op];
        let first = self.lists[reads_at as usize..writes_at as usize].first().copied();
        first.filter(|value| component.is_register && !self.has_appends && *value != state)
    }

    /// Whether some operation must observe this value, but no operation can write it any more.
    pub fn is_unsatisfiable(&self, values: &Values<'_>, value: u32) -> bool {
        let is_required =
            self.required_readers.get(value as usize).is_some_and(|required_readers| *required_readers > 0);
        is_required
            && !self.has_appends
            && self.producers[value as usize] == 0
            && self.wildcards[self.key(values, value)] == 0
    }

    fn key(&self, values: &Values<'_>, value: u32) -> usize {
        if self.is_register { 0 } else { values.key(value) as usize }
    }

    /// Whether replacing `old` with `new` leaves some operation without the value that it must observe.
    pub fn loses_required_value(&self, values: &Values<'_>, old: u32, new: u32) -> bool {
        let is_irreplaceable = |value: u32| {
            self.required_readers.get(value as usize).is_some_and(|required_readers| *required_readers > 0)
                && self.producers[value as usize] == 0
        };
        if !self.has_appends {
            return is_irreplaceable(old) && self.wildcards[self.key(values, old)] == 0;
        }
        let ReachableRange { key, from, to } = values.reachable_range(old);
        if self.wildcards[key as usize] > 0 {
            return false;
        }
        let ReachableRange { from: kept_from, to: kept_to, .. } = values.reachable_range(new);
        let mut positions = (from..to).filter(|position| !(kept_from..kept_to).contains(position));
        is_irreplaceable(old) && old == Values::missing(key)
            || positions.any(|position| is_irreplaceable(values.observed_numbers(key)[position as usize]))
    }

    /// The earliest deadline, at or after `now`, among the operations that must observe `value` and have not taken
    /// effect yet. Only the first eight deadlines from `now` on are examined. Returns `u64::MAX` if none qualifies.
    pub fn earliest_deadline(&self, value: usize, now: u64, is_taken: impl Fn(usize) -> bool) -> u64 {
        let first = self.reader_deadlines.partition_point(|entry| (entry.0, entry.1) < (value as u32, now));
        let of_value = self.reader_deadlines[first..].iter().take_while(|entry| entry.0 == value as u32);
        of_value.take(8).find(|entry| !is_taken(entry.2 as usize)).map_or(u64::MAX, |entry| entry.1)
    }
}
