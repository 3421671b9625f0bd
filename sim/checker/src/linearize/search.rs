//! The general search: just-in-time linearization (Lowe 2017), depth first.
//!
//! The beginnings and ends of operations (*events*) are processed in order. A choice is only needed at the end of an
//! operation that has not taken effect yet. Pending operations then take effect one by one, until the ending operation
//! has taken effect too. Visited search states are stored as (event, state of the keys, pending operations in effect).
//! In the code, `state` alone is the state of the keys, and an operation is *taken* once it has taken effect. The
//! following rules reduce the number of choices; each is justified where it is applied:
//!
//! - *Observers are eager.* An observer is a read-only operation. A pending observer takes effect as soon as its result
//!   fits the current state.
//! - *Absorbed writes are decided late.* A blind write is a write that observes nothing. If another write overwrites
//!   the key while the blind write is pending, the blind write might have taken effect just before, unobserved. The
//!   overwrite *absorbs* the blind write, which is then marked as *silent*. Only at the end of a silent write does the
//!   search decide whether that write took effect at the marked point.
//! - *Symmetry.* Of equal pending operations, the one with the earliest deadline takes effect first.
//! - *Dominance.* A search state is a dead end if an equal or better state was a dead end. A better state has taken the
//!   same operations with a known outcome, but it has taken fewer operations with an unknown outcome, or has marked
//!   more writes as silent.
//! - *Producers.* A value must not be replaced if some operation still has to observe that value and no operation can
//!   write it again. A value that nobody needs is not written early. If the ending operation needs a value that no
//!   pending operation writes, no pending write is tried.

use super::{
    component::{Action, CompiledCommand, Component, NONE, Op},
    demand::ValueDemand,
    space::{StateSpace, mix},
    visited::VisitedStates,
};

/// Maximum number of steps in a search. A step tests one operation against one state.
pub const STEPS_MAX: u64 = 40_000_000;
/// Maximum size of the stored search states, in 64-bit words.
const WORDS_MAX: usize = 64 << 20;

/// The result of a search.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SearchResult {
    /// An order of operations, by their numbers in the history.
    Order(Vec<usize>),
    /// No valid order exists. This is the operation at whose end the search stopped on its longest attempt.
    NoOrder(usize),
    /// The search is too large.
    OverBudget,
}

/// An entry of the undo log.
#[derive(Clone, Copy)]
enum UndoEntry {
    Begin(u32),
    /// The end of an operation, with a flag that tells whether it was marked as silent.
    End(u32, bool),
    Take(u32),
    /// The end of an operation that took effect silently.
    SilentEnd(u32),
    /// A write was marked as silent.
    Silent(u32),
}

/// A choice that the search can backtrack to.
struct ChoicePoint {
    event: usize,
    state: u32,
    /// The length of the undo log at this choice.
    undo_log_len: usize,
    /// This choice's entries in `candidates` are `first..end`, and `next` is the next one to try.
    first: usize,
    next: usize,
    end: usize,
}

/// The state of a search.
pub struct Search<'c, 'h> {
    component: &'c mut Component<'h>,
    space: StateSpace,
    /// Beginnings and ends of operations in order; ends have the top bit set.
    events: Vec<u32>,
    /// For each operation: its *slot*, which is its position in the bit sets below while the operation is pending.
    slot: Vec<u32>,
    op_in_slot: Vec<u32>,
    /// Bit sets by slot: pending observers, pending writers, operations in effect, and operations that may end
    /// silently.
    observers: Vec<u64>,
    writers: Vec<u64>,
    taken: Vec<u64>,
    silent: Vec<u64>,
    /// Slots of operations with a known outcome, which must take effect.
    known_outcome: Vec<u64>,
    /// Whether the component has a single key, and its only operations are reads, puts and swaps. A put then removes
    /// every trace of earlier operations.
    is_simple_register: bool,
    /// Whether any operation observes something other than an exact value: that a key differs from some value, which
    /// keys exist, or how many keys exist.
    observes_inequality: bool,
    /// Whether any writer has a precondition more complex than one particular value.
    has_complex_writers: bool,
    /// A hash of the pending operations with a known outcome that have already taken effect.
    hash: u64,
    demand: ValueDemand,
    undo_log: Vec<UndoEntry>,
    choice_points: Vec<ChoicePoint>,
    /// Candidates of all choices, as (priority, operation). The operation `NONE` stands for a silent end.
    candidates: Vec<(u64, u32)>,
    visited: VisitedStates,
    /// For each class of equal operations, its latest candidate: the `collection_number` at which the candidate was
    /// collected, and its index in `candidates`.
    class_candidates: Vec<(u32, u32)>,
    /// Incremented each time candidates are collected.
    collection_number: u32,
    /// How often an operation was tested against a state. The budget limits this count.
    steps: u64,
    farthest_event: usize,
}

/// The bit that marks the end of an operation among events.
const END_BIT: u32 = 1 << 31;

impl<'c, 'h> Search<'c, 'h> {
    /// Searches for a valid order of the operations of one component, in at most `budget` steps.
    pub fn run(component: &'c mut Component<'h>, budget: u64) -> SearchResult {
        let is_impossible = |op: &Op| {
            component.commands[op.commands.0 as usize..op.commands.1 as usize]
                .contains(&CompiledCommand::Key(0, Action::Impossible))
        };
        if let Some(op) = component.ops.iter().find(|op| !op.is_unknown() && is_impossible(op)) {
            return SearchResult::NoOrder(op.id);
        }
        let (space, state) = StateSpace::new(component);
        let events = sorted_events(component);
        let (slot, slots) = assign_slots(component, &events);
        let words = slots.div_ceil(64).max(1);
        let classes = component.ops.iter().filter(|op| op.writes).map(|op| op.class + 1).max().unwrap_or(0);
        let mut search = Search {
            demand: ValueDemand::new(component),
            space,
            events,
            slot,
            op_in_slot: vec![NONE; slots],
            observers: vec![0; words],
            writers: vec![0; words],
            taken: vec![0; words],
            silent: vec![0; words],
            known_outcome: vec![0; words],
            is_simple_register: component.is_register
                && !component.commands.iter().any(|compiled_command| {
                    matches!(
                        compiled_command,
                        CompiledCommand::Key(_, Action::Remove | Action::Append(_) | Action::MaybeSwap(..))
                    )
                }),
            observes_inequality: component.commands.iter().any(|compiled_command| {
                matches!(
                    compiled_command,
                    CompiledCommand::Key(_, Action::ExpectNot(_) | Action::Remove)
                        | CompiledCommand::Count(_)
                        | CompiledCommand::List { .. }
                )
            }),
            has_complex_writers: !component.is_register
                || component.commands.contains(&CompiledCommand::Key(0, Action::Remove)),
            hash: 0,
            undo_log: Vec::with_capacity(component.ops.len() * 4),
            choice_points: Vec::new(),
            candidates: Vec::new(),
            visited: VisitedStates::new(words),
            class_candidates: vec![(0, 0); classes as usize * 2],
            collection_number: 0,
            steps: 0,
            farthest_event: 0,
            component,
        };
        search.explore(state, budget)
    }

    fn explore(&mut self, mut state: u32, budget: u64) -> SearchResult {
        let mut event = 0;
        loop {
            event = self.advance_to_choice(event, state);
            let Some(&end_event) = self.events.get(event) else { return SearchResult::Order(self.order()) };
            if self.steps > budget || self.visited.words.len() > WORDS_MAX || self.space.is_full() {
                return SearchResult::OverBudget;
            }
            self.farthest_event = self.farthest_event.max(event);
            let first = self.candidates.len();
            if !self.visited.check_and_insert(event, state, self.hash, [&self.taken, &self.silent, &self.known_outcome])
            {
                self.collect_candidates((end_event & !END_BIT) as usize, state);
                self.candidates[first..].sort_unstable();
            }
            let undo_log_len = self.undo_log.len();
            let end = self.candidates.len();
            self.choice_points.push(ChoicePoint { event, state, undo_log_len, first, next: first, end });
            match self.next_choice() {
                Some(position) => (event, state) = position,
                None => {
                    let stuck_op = self.events[self.farthest_event] & !END_BIT;
                    return SearchResult::NoOrder(self.component.ops[stuck_op as usize].id);
                }
            }
        }
    }

    /// Tries the next remaining candidate, backtracking if needed. Returns the event and the state to continue with.
    fn next_choice(&mut self) -> Option<(usize, u32)> {
        loop {
            let choice_point = self.choice_points.last_mut()?;
            let event = choice_point.event;
            let state = choice_point.state;
            let undo_log_len = choice_point.undo_log_len;
            if choice_point.next == choice_point.end {
                self.candidates.truncate(choice_point.first);
                self.choice_points.pop();
                continue;
            }
            let (_, candidate) = self.candidates[choice_point.next];
            choice_point.next += 1;
            self.undo_to(undo_log_len);
            let next = match candidate {
                NONE => self.end_silently((self.events[event] & !END_BIT) as usize, state),
                op => self.perform(op as usize, state),
            };
            if let Some(state) = next {
                return Some((event, state));
            }
        }
    }

    /// Processes events until it reaches the end of an operation that has not taken effect, or until no event is left.
    /// Returns the position at which it stopped.
    fn advance_to_choice(&mut self, mut event: usize, state: u32) -> usize {
        while let Some(&encoded) = self.events.get(event) {
            let op = (encoded & !END_BIT) as usize;
            let (word, bit) = word_and_bit(self.slot[op]);
            if encoded & END_BIT == 0 {
                self.begin(op, state);
            } else if self.taken[word] & bit != 0 {
                let was_silent = self.silent[word] & bit != 0;
                self.undo_log.push(UndoEntry::End(op as u32, was_silent));
                self.remove_pending(op);
            } else {
                return event;
            }
            event += 1;
        }
        event
    }

    fn begin(&mut self, op: usize, state: u32) {
        self.undo_log.push(UndoEntry::Begin(op as u32));
        self.add_pending(op);
        self.steps += 1;
        if self.space.step(self.component, op, state) == Some(state) {
            self.handle_no_op(op);
        }
    }

    /// Handles an operation that fits the current state without changing it. A read-only operation takes effect at
    /// once, which affects no other operation. A write with a known outcome is marked as silent: it might have taken
    /// effect here, and that is decided when it ends.
    fn handle_no_op(&mut self, op: usize) {
        if !self.component.ops[op].writes {
            self.take(op);
        } else if !self.component.ops[op].is_unknown() {
            self.mark_silent(op);
        }
    }

    /// Handles every pending operation that fits a new state without changing it.
    fn handle_no_ops(&mut self, state: u32) {
        for word in 0..self.taken.len() {
            let mut untaken = (self.observers[word]
                | self.writers[word] & self.known_outcome[word] & !self.silent[word])
                & !self.taken[word];
            while let Some(bit) = pop_lowest_bit(&mut untaken) {
                let op = self.op_in_slot[word * 64 + bit] as usize;
                self.steps += 1;
                if self.space.step(self.component, op, state) == Some(state) {
                    self.handle_no_op(op);
                }
            }
        }
    }

    /// Collects the candidates for the choice at the end of the operation `ending`, which has not taken effect yet.
    fn collect_candidates(&mut self, ending: usize, state: u32) {
        let (word, bit) = word_and_bit(self.slot[ending]);
        let may_end_silently = self.silent[word] & bit != 0;
        if may_end_silently {
            self.candidates.push((0, NONE));
            // Another operation may need this write, in order to observe the new value or to find the old value gone.
            // If no operation needs this write, and it absorbs no other write, then ending silently is the only choice.
            let overwrites = self.component.ops[ending].overwritten_key != NONE;
            let is_needed = |value: &u32| match self.component.values.has_appends() {
                true => !self.component.values.is_unobserved(*value),
                false => self.demand.all_readers[*value as usize] > 0,
            };
            let is_unneeded = !self.observes_inequality && !self.demand.written_values(ending).iter().any(is_needed);
            if overwrites && is_unneeded && !self.absorbs_pending_write(ending) {
                return;
            }
        }
        let first = self.candidates.len();
        let now = self.component.ops[ending].deadline;
        let awaited_value = self.demand.awaited_value(ending, state, self.component);
        let mut has_producer = awaited_value.is_none();
        self.collection_number += 1;
        for word in 0..self.taken.len() {
            let mut untaken = self.writers[word] & !self.taken[word];
            while let Some(bit) = pop_lowest_bit(&mut untaken) {
                let op = self.op_in_slot[word * 64 + bit] as usize;
                let is_silent = self.silent[word] >> bit & 1;
                has_producer |= awaited_value.is_some_and(|value| self.demand.written_values(op).contains(&value));
                self.steps += 1;
                let Some(next) = self.space.step(self.component, op, state) else { continue };
                // Writing the current value again is useful only if that absorbs another pending write.
                let absorbs = next == state && self.absorbs_pending_write(op);
                if next == state && !absorbs {
                    continue;
                }
                let &Op { deadline, class, blind_write_key, .. } = &self.component.ops[op];
                // A write whose value nobody needs can be postponed, unless it affects other operations. A write with a
                // known outcome is postponed only if a later write can absorb it.
                let can_wait =
                    op != ending && (deadline == u64::MAX || blind_write_key != NONE && self.is_simple_register);
                if can_wait && !absorbs && !self.is_change_needed(state, next) {
                    continue;
                }
                // Of equal operations, the one with the earliest deadline goes first: the others can do the same later.
                // Operations count as equal only if both or neither may end silently.
                let class_index = class as usize * 2 + is_silent as usize;
                let (collected_in, at) = self.class_candidates[class_index];
                if collected_in == self.collection_number {
                    let other = self.candidates[at as usize].1 as usize;
                    if (deadline, op) < (self.component.ops[other].deadline, other) {
                        self.candidates[at as usize] = (self.priority(op, state, next, now), op as u32);
                    }
                    continue;
                }
                self.class_candidates[class_index] = (self.collection_number, self.candidates.len() as u32);
                self.candidates.push((self.priority(op, state, next, now), op as u32));
            }
        }
        if !has_producer {
            self.candidates.truncate(first);
        }
    }

    /// Whether `op` absorbs another pending write, which could then take effect silently just before `op`.
    fn absorbs_pending_write(&self, op: usize) -> bool {
        let key = self.component.ops[op].overwritten_key;
        key != NONE
            && (0..self.taken.len()).any(|word| {
                let mut pending =
                    self.writers[word] & self.known_outcome[word] & !self.silent[word] & !self.taken[word];
                let others = std::iter::from_fn(|| pop_lowest_bit(&mut pending))
                    .map(|bit| self.op_in_slot[word * 64 + bit] as usize);
                others.into_iter().any(|other| other != op && self.component.ops[other].blind_write_key == key)
            })
    }

    /// Whether any operation needs the state `to`, or needs the state to differ from `from`.
    fn is_change_needed(&mut self, from: u32, to: u32) -> bool {
        let has_appends = self.component.values.has_appends();
        let is_needed = |value: u32| match has_appends {
            true => !self.component.values.is_unobserved(value),
            false => self.demand.all_readers[value as usize] > 0,
        };
        // With several keys, a change may be just one of several steps towards a state that an observer needs. So it
        // counts as useful if it creates or deletes a key, or if any operation observes an inequality.
        let is_absent_key = |value: u32| !self.component.is_register && self.component.values.is_missing(value);
        let is_useful_change = |(old, new)| {
            is_needed(new)
                || is_absent_key(old)
                || is_absent_key(new)
                || !self.component.is_register && self.observes_inequality
        };
        if self.space.changes(from, to).any(is_useful_change) {
            return true;
        }
        for word in 0..self.taken.len() {
            let mut untaken = self.observers[word] & !self.taken[word];
            while let Some(bit) = pop_lowest_bit(&mut untaken) {
                let op = self.op_in_slot[word * 64 + bit] as usize;
                self.steps += 1;
                if self.space.step(self.component, op, to) == Some(to) {
                    return true;
                }
            }
            // A writer that requires one specific value is already covered by the demand counts. Only complex writers
            // are checked here.
            let mut untaken = if self.has_complex_writers { self.writers[word] & !self.taken[word] } else { 0 };
            while let Some(bit) = pop_lowest_bit(&mut untaken) {
                let op = self.op_in_slot[word * 64 + bit] as usize;
                self.steps += 1;
                let fits = self.space.step(self.component, op, from).is_some();
                if !fits && self.space.step(self.component, op, to).is_some() {
                    return true;
                }
            }
        }
        false
    }

    /// The priority of a candidate; lower values are tried first. A candidate comes first if two things hold: it is the
    /// only remaining producer of a value, and all observers of that value have begun, so that they can take effect at
    /// once. Otherwise the earliest deadline decides: the candidate's own, or that of an observer of its value. `now`
    /// is the deadline of the operation that is ending.
    fn priority(&self, op: usize, from: u32, to: u32, now: u64) -> u64 {
        let mut priority = self.component.ops[op].deadline;
        if self.component.values.has_appends() {
            return priority;
        }
        for (_, value) in self.space.changes(from, to) {
            let value = value as usize;
            if self.demand.required_readers[value] > 0 {
                if self.demand.producers[value] == 1 && self.demand.latest_reader_begin[value] <= now {
                    return 1;
                }
                priority = priority.min(self.demand.earliest_deadline(value, now, |op| self.is_taken(op)));
            }
        }
        priority.max(2)
    }

    fn is_taken(&self, op: usize) -> bool {
        let slot = self.slot[op];
        let (word, bit) = word_and_bit(slot);
        self.op_in_slot[slot as usize] == op as u32 && self.taken[word] & bit != 0
    }

    /// Applies an operation. Returns the new state, or `None` if this leads to a dead end.
    fn perform(&mut self, op: usize, state: u32) -> Option<u32> {
        let next = self.space.step(self.component, op, state)?;
        let overwritten_key = self.component.ops[op].overwritten_key;
        if overwritten_key != NONE {
            for word in 0..self.taken.len() {
                let mut pending =
                    self.writers[word] & self.known_outcome[word] & !self.silent[word] & !self.taken[word];
                while let Some(bit) = pop_lowest_bit(&mut pending) {
                    let other = self.op_in_slot[word * 64 + bit] as usize;
                    if self.component.ops[other].blind_write_key == overwritten_key && other != op {
                        self.mark_silent(other);
                    }
                }
            }
        }
        self.take(op);
        if self
            .space
            .changes(state, next)
            .any(|(old, new)| self.demand.loses_required_value(&self.component.values, old, new))
        {
            return None;
        }
        self.handle_no_ops(next);
        Some(next)
    }

    /// Ends a silent operation, by deciding that it took effect at the point where it was marked as silent.
    fn end_silently(&mut self, op: usize, state: u32) -> Option<u32> {
        self.flip_taken(op);
        self.undo_log.push(UndoEntry::SilentEnd(op as u32));
        let may_be_current = |value: u32| !self.component.is_register || value == state;
        let is_unsatisfiable =
            |value: &u32| !may_be_current(*value) && self.demand.is_unsatisfiable(&self.component.values, *value);
        (!self.demand.written_values(op).iter().any(is_unsatisfiable)).then_some(state)
    }

    fn take(&mut self, op: usize) {
        self.flip_taken(op);
        self.undo_log.push(UndoEntry::Take(op as u32));
    }

    fn flip_taken(&mut self, op: usize) {
        let (word, bit) = word_and_bit(self.slot[op]);
        self.taken[word] ^= bit;
        if self.known_outcome[word] & bit != 0 {
            self.hash ^= mix(op as u64);
        }
        let is_required = self.known_outcome[word] & bit != 0 && self.silent[word] & bit == 0;
        self.demand.update_counts(op, self.taken[word] & bit != 0, is_required);
    }

    fn mark_silent(&mut self, op: usize) {
        let (word, bit) = word_and_bit(self.slot[op]);
        if self.silent[word] & bit == 0 {
            self.silent[word] |= bit;
            self.demand.set_silent(op, true);
            self.undo_log.push(UndoEntry::Silent(op as u32));
        }
    }

    /// Adds an operation to the pending ones.
    fn add_pending(&mut self, op: usize) {
        let slot = self.slot[op];
        let (word, bit) = word_and_bit(slot);
        self.op_in_slot[slot as usize] = op as u32;
        let known_outcome = !self.component.ops[op].is_unknown();
        let slot_set = if self.component.ops[op].writes { &mut self.writers } else { &mut self.observers };
        slot_set[word] |= bit;
        self.known_outcome[word] =
            if known_outcome { self.known_outcome[word] | bit } else { self.known_outcome[word] & !bit };
    }

    /// Removes an operation that has taken effect from the pending ones.
    fn remove_pending(&mut self, op: usize) {
        let (word, bit) = word_and_bit(self.slot[op]);
        for mask in [&mut self.observers, &mut self.writers, &mut self.taken, &mut self.silent] {
            mask[word] &= !bit;
        }
        self.hash ^= mix(op as u64);
    }

    fn undo_to(&mut self, undo_log_len: usize) {
        while self.undo_log.len() > undo_log_len {
            let Some(entry) = self.undo_log.pop() else { return };
            match entry {
                UndoEntry::Begin(op) => {
                    let (word, bit) = word_and_bit(self.slot[op as usize]);
                    self.observers[word] &= !bit;
                    self.writers[word] &= !bit;
                    self.known_outcome[word] &= !bit;
                }
                UndoEntry::End(op, was_silent) => {
                    let (word, bit) = word_and_bit(self.slot[op as usize]);
                    self.add_pending(op as usize);
                    self.taken[word] |= bit;
                    self.silent[word] = if was_silent { self.silent[word] | bit } else { self.silent[word] & !bit };
                    self.hash ^= mix(u64::from(op));
                }
                UndoEntry::Take(op) | UndoEntry::SilentEnd(op) => self.flip_taken(op as usize),
                UndoEntry::Silent(op) => {
                    let (word, bit) = word_and_bit(self.slot[op as usize]);
                    self.silent[word] &= !bit;
                    self.demand.set_silent(op as usize, false);
                }
            }
        }
    }

    /// The order in which operations took effect. An operation that ended silently is placed at the point where it was
    /// marked as silent.
    fn order(&self) -> Vec<usize> {
        let mut ended_silently = vec![false; self.component.ops.len()];
        for entry in &self.undo_log {
            if let UndoEntry::SilentEnd(op) = entry {
                ended_silently[*op as usize] = true;
            }
        }
        let took_effect = self.undo_log.iter().filter_map(|entry| match entry {
            UndoEntry::Take(op) => Some(*op),
            UndoEntry::Silent(op) => Some(*op).filter(|op| ended_silently[*op as usize]),
            _ => None,
        });
        took_effect.map(|op| self.component.ops[op as usize].id).collect()
    }
}

fn word_and_bit(slot: u32) -> (usize, u64) {
    (slot as usize / 64, 1 << (slot % 64))
}

/// Removes the lowest bit from a word and returns its position.
fn pop_lowest_bit(word: &mut u64) -> Option<usize> {
    let bit = word.trailing_zeros();
    *word &= word.wrapping_sub(1);
    (bit < 64).then_some(bit as usize)
}

/// Beginnings and ends in order; ends have the top bit set. If a beginning and an end have the same event number in the
/// history, the beginning comes first.
fn sorted_events(component: &Component<'_>) -> Vec<u32> {
    let mut begins: Vec<(u64, u32)> = (0..).zip(&component.ops).map(|(at, op)| (op.earliest, at)).collect();
    begins.sort_unstable();
    let known_outcome = (0..).zip(&component.ops).filter(|(_, op)| !op.is_unknown());
    let mut ends: Vec<(u64, u32)> = known_outcome.map(|(at, op)| (op.deadline, at)).collect();
    ends.sort_unstable();
    let mut events = Vec::with_capacity(begins.len() + ends.len());
    let mut begins = begins.into_iter().peekable();
    for (deadline, op) in ends {
        events.extend(std::iter::from_fn(|| begins.next_if(|(begin, _)| *begin <= deadline)).map(|(_, op)| op));
        events.push(op | END_BIT);
    }
    // Operations that begin after the last end need not take effect.
    events
}

/// Assigns each operation a slot. Operations that are pending at the same time get different slots. Also returns the
/// number of slots.
fn assign_slots(component: &Component<'_>, events: &[u32]) -> (Vec<u32>, usize) {
    let mut slot = vec![0; component.ops.len()];
    let mut free = Vec::new();
    let mut count = 0;
    for event in events {
        let op = (event & !END_BIT) as usize;
        if event & END_BIT != 0 {
            free.push(slot[op]);
            continue;
        }
        slot[op] = free.pop().unwrap_or_else(|| {
            count += 1;
            count - 1
        });
    }
    (slot, count as usize)
}
