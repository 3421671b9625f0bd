//! Assigns a number to each state of a component, and caches the effect of each operation on each state.
//!
//! A *component* is a set of keys that can be checked independently of all others. A *register* is a component with one
//! key, in which each operation has one command (such as a get or a put). In a register, a state's number is the key's
//! interned value. In other components, the states are stored in one long list, and numbered by their position.

use super::{
    component::{Action, CompiledCommand, Component, NONE},
    values::Values,
};
use std::collections::BTreeMap;

/// The maximum total size of the stored states, as a number of `u32` values.
const STATE_WORDS_MAX: usize = 32 << 20;

/// The known states, and the transitions between them.
pub struct StateSpace {
    key_count: usize,
    /// All states, one after the other. Each state consists of `key_count` values, one per key.
    states: Vec<u32>,
    /// A hash table with open addressing that finds a state's number by its values. `u32::MAX` marks an empty slot.
    table: Vec<u32>,
    /// The cached results of [`StateSpace::step`], by (operation, state).
    transitions: BTreeMap<(u32, u32), Option<u32>>,
    scratch: Vec<u32>,
    is_register: bool,
}

impl StateSpace {
    /// Creates the state space of a component. Also returns the initial state.
    pub fn new(component: &Component<'_>) -> (StateSpace, u32) {
        let mut space = StateSpace {
            key_count: component.initial.len(),
            states: Vec::new(),
            table: Vec::new(),
            transitions: BTreeMap::new(),
            scratch: component.initial.clone(),
            is_register: component.is_register,
        };
        let initial = if component.is_register { component.initial[0] } else { space.intern() };
        (space, initial)
    }

    /// Whether the limit on stored states is exceeded.
    pub fn is_full(&self) -> bool {
        self.states.len() + self.transitions.len() > STATE_WORDS_MAX
    }

    /// The state after operation `op`; `None` if the operation's observations do not match the state.
    #[inline]
    pub fn step(&mut self, component: &mut Component<'_>, op: usize, state: u32) -> Option<u32> {
        if self.is_register {
            let CompiledCommand::Key(key, action) = component.commands[component.ops[op].commands.0 as usize] else {
                unreachable!("each operation of a register is one command on its key")
            };
            return apply(&mut component.values, key, action, state);
        }
        if let Some(known) = self.transitions.get(&(op as u32, state)) {
            return *known;
        }
        let result = self.perform(component, op, state);
        self.transitions.insert((op as u32, state), result);
        result
    }

    /// The old and the new value of each key that differs between the states `from` and `to`.
    pub fn changes(&self, from: u32, to: u32) -> impl Iterator<Item = (u32, u32)> {
        let (old, new) = if self.is_register { (&[][..], &[][..]) } else { (self.values(from), self.values(to)) };
        let changed_values = old.iter().zip(new).map(|(old, new)| (*old, *new)).filter(|(old, new)| old != new);
        (self.is_register && from != to).then_some((from, to)).into_iter().chain(changed_values)
    }

    fn values(&self, state: u32) -> &[u32] {
        &self.states[state as usize * self.key_count..][..self.key_count]
    }

    fn perform(&mut self, component: &mut Component<'_>, op: usize, state: u32) -> Option<u32> {
        let mut current = std::mem::take(&mut self.scratch);
        current.clear();
        current.extend_from_slice(self.values(state));
        let (commands_from, commands_to) = component.ops[op].commands;
        let fits =
            (commands_from..commands_to).all(|command_index| match &component.commands[command_index as usize] {
                CompiledCommand::Key(key, action) => {
                    match apply(&mut component.values, *key, *action, current[*key as usize]) {
                        Some(value) => {
                            current[*key as usize] = value;
                            true
                        }
                        None => false,
                    }
                }
                CompiledCommand::Count(count) => {
                    *count == (0..).zip(&current).filter(|(key, value)| is_present(*key, **value)).count() as u64
                }
                CompiledCommand::List { from, to, limit, pairs, more } => {
                    let present = (*from..*to)
                        .map(|key| (key, current[key as usize]))
                        .filter(|(key, value)| is_present(*key, *value));
                    let is_equal = |(present, listed): ((u32, u32), &(u32, u32))| {
                        present.0 == listed.0 && [present.1, NONE].contains(&listed.1)
                    };
                    let count = present.clone().count();
                    let is_listed = pairs.len() == count.min(*limit as usize) && present.zip(pairs).all(is_equal);
                    is_listed && *more == (count > pairs.len())
                }
            });
        let is_unchanged = fits && current[..] == *self.values(state);
        self.scratch = current;
        match (fits, is_unchanged) {
            (false, _) => None,
            (true, true) => Some(state),
            (true, false) => Some(self.intern()),
        }
    }

    /// The number assigned to the state in `scratch`. Assigns a new one if needed.
    fn intern(&mut self) -> u32 {
        let count = self.states.len() / self.key_count;
        if self.table.len() <= count * 2 {
            self.table = vec![u32::MAX; (self.table.len() * 2).max(64)];
            for state in 0..count {
                let at = self.find_slot(self.values(state as u32));
                self.table[at] = state as u32;
            }
        }
        let at = self.find_slot(&self.scratch);
        if self.table[at] == u32::MAX {
            self.table[at] = count as u32;
            self.states.extend_from_slice(&self.scratch);
        }
        self.table[at]
    }

    fn find_slot(&self, values: &[u32]) -> usize {
        let mask = self.table.len() - 1;
        let hash = values.iter().fold(0u64, |hash, value| mix(hash ^ u64::from(*value)));
        let mut at = hash as usize & mask;
        while self.table[at] != u32::MAX && self.values(self.table[at]) != values {
            at = (at + 1) & mask;
        }
        at
    }
}

/// Spreads the bits of a number (the finalizer of SplitMix64).
pub fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

fn is_present(key: u32, value: u32) -> bool {
    value != Values::missing(key)
}

#[inline]
fn apply<'h>(values: &mut Values<'h>, key: u32, action: Action<'h>, current: u32) -> Option<u32> {
    match action {
        Action::Nothing => Some(current),
        Action::Impossible => None,
        Action::Expect(value) => (current == value).then_some(current),
        Action::ExpectNot(value) => (current != value).then_some(current),
        Action::Put(value) => Some(value),
        Action::Append(suffix) => Some(values.append(key, current, suffix)),
        Action::Swap(expected, value) => (current == expected).then_some(value),
        Action::MaybeSwap(expected, value) => Some(if current == expected { value } else { current }),
        Action::Remove => is_present(key, current).then(|| Values::missing(key)),
    }
}
