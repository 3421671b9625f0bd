//! Collects inputs for the slots until the driver's next step. A *slot* holds one session, with its own state machine.

use iosdb_core::client::ClientInput;
use std::collections::VecDeque;

/// Inputs by slot, in order of arrival. Each slot takes all its inputs at once, so that the clock is read and the
/// slot's deadline checked only once for all of them. Slots do not depend on each other.
#[derive(Debug)]
pub(super) struct Inputs {
    by_slot: Vec<Vec<ClientInput>>,
    /// Slots with inputs, without duplicates.
    pending_slots: VecDeque<usize>,
}

impl Inputs {
    pub fn new(slots: usize) -> Self {
        Self { by_slot: (0..slots).map(|_| Vec::new()).collect(), pending_slots: VecDeque::new() }
    }

    pub fn push(&mut self, slot: usize, input: ClientInput) {
        let inputs = &mut self.by_slot[slot];
        if inputs.is_empty() {
            self.pending_slots.push_back(slot);
        }
        inputs.push(input);
    }

    /// Swaps the inputs of the next pending slot into `buffer`, which must be empty, and returns that slot's index.
    pub fn take(&mut self, buffer: &mut Vec<ClientInput>) -> Option<usize> {
        assert!(buffer.is_empty(), "the buffer still holds undelivered inputs");
        let slot = self.pending_slots.pop_front()?;
        std::mem::swap(&mut self.by_slot[slot], buffer);
        Some(slot)
    }

    pub fn is_empty(&self) -> bool {
        self.pending_slots.is_empty()
    }
}
