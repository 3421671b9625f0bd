//! Collects inputs for the lanes until the driver's next step.

use iosdb_core::client::ClientInput;
use std::collections::VecDeque;

/// Inputs by lane, in order of arrival. Each lane takes all its inputs at once, so that the clock is read and the
/// lane's deadline checked only once for all of them. Lanes do not depend on each other.
#[derive(Debug)]
pub(super) struct Inputs {
    by_lane: Vec<Vec<ClientInput>>,
    /// Lanes with inputs, without duplicates.
    waiting: VecDeque<usize>,
}

impl Inputs {
    pub fn new(lanes: usize) -> Self {
        Self { by_lane: (0..lanes).map(|_| Vec::new()).collect(), waiting: VecDeque::new() }
    }

    pub fn push(&mut self, lane: usize, input: ClientInput) {
        let inputs = &mut self.by_lane[lane];
        if inputs.is_empty() {
            self.waiting.push_back(lane);
        }
        inputs.push(input);
    }

    /// Swaps the inputs of the next waiting lane into `empty`, and returns that lane's index.
    pub fn take(&mut self, empty: &mut Vec<ClientInput>) -> Option<usize> {
        assert!(empty.is_empty(), "the previous inputs have been delivered");
        let lane = self.waiting.pop_front()?;
        std::mem::swap(&mut self.by_lane[lane], empty);
        Some(lane)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
