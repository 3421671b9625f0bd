//! Collects inputs for the lanes until the driver's next step. A *lane* is one session, with its own state machine.

use iosdb_core::client::ClientInput;
use std::collections::VecDeque;

/// Inputs by lane, in order of arrival. Each lane takes all its inputs at once, so that the clock is read and the
/// lane's deadline checked only once for all of them. Lanes do not depend on each other.
#[derive(Debug)]
pub(super) struct Inputs {
    by_lane: Vec<Vec<ClientInput>>,
    /// Lanes with inputs, without duplicates.
    pending_lanes: VecDeque<usize>,
}

impl Inputs {
    pub fn new(lanes: usize) -> Self {
        Self { by_lane: (0..lanes).map(|_| Vec::new()).collect(), pending_lanes: VecDeque::new() }
    }

    pub fn push(&mut self, lane: usize, input: ClientInput) {
        let inputs = &mut self.by_lane[lane];
        if inputs.is_empty() {
            self.pending_lanes.push_back(lane);
        }
        inputs.push(input);
    }

    /// Swaps the inputs of the next pending lane into `buffer`, which must be empty, and returns that lane's index.
    pub fn take(&mut self, buffer: &mut Vec<ClientInput>) -> Option<usize> {
        assert!(buffer.is_empty(), "the buffer still holds undelivered inputs");
        let lane = self.pending_lanes.pop_front()?;
        std::mem::swap(&mut self.by_lane[lane], buffer);
        Some(lane)
    }

    pub fn is_empty(&self) -> bool {
        self.pending_lanes.is_empty()
    }
}
