//! Bounds the memory held for all clients together: incomplete requests, and answers that were not sent yet.

/// Unidentified connections may together hold this fraction (one sixteenth) of the budget, so that a flood of garbage
/// takes no memory from clients that are served.
pub(super) const UNIDENTIFIED_PART: usize = 16;

/// The sums over all connections. They are updated whenever a connection changes.
#[derive(Debug)]
pub(super) struct MemoryBudget {
    ceiling: usize,
    all: usize,
    unidentified: usize,
    /// How often a connection exceeded the budget for all.
    exceeded: u64,
}

/// The bytes held for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Held {
    pub(super) bytes: usize,
    /// The connection has not sent a complete request yet.
    pub(super) unidentified: bool,
}

impl Held {
    fn unidentified_bytes(self) -> usize {
        if self.unidentified { self.bytes } else { 0 }
    }
}

impl MemoryBudget {
    /// A budget of `ceiling` bytes.
    pub(super) fn new(ceiling: usize) -> Self {
        Self { ceiling, all: 0, unidentified: 0, exceeded: 0 }
    }

    /// Records the bytes that one connection holds now. The error says why to close it: it grew while the budget is
    /// used up.
    pub(super) fn update(&mut self, held: &mut Held, now: Held) -> Result<(), &'static str> {
        let grew = now.bytes > held.bytes;
        self.all = self.all - held.bytes + now.bytes;
        self.unidentified = self.unidentified - held.unidentified_bytes() + now.unidentified_bytes();
        *held = now;
        match grew {
            true if self.all > self.ceiling => {
                self.exceeded += 1;
                Err("all clients together hold too much memory")
            }
            true if now.unidentified && self.unidentified > self.ceiling / UNIDENTIFIED_PART => {
                Err("connections without a complete request hold too much memory together")
            }
            _ => Ok(()),
        }
    }

    /// Gives back the bytes of a closed connection.
    pub(super) fn release(&mut self, mut held: Held) {
        self.update(&mut held, Held::default()).expect("nothing has grown");
    }

    /// Connections that had to be closed because all together held too much.
    pub(super) fn exceeded(&self) -> u64 {
        self.exceeded
    }

    /// Bytes held for all connections.
    pub(super) fn all(&self) -> usize {
        self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_beyond_the_budget_is_an_error_and_unidentified_connections_have_less() {
        let mut memory_budget = MemoryBudget::new(1600);
        let (mut known, mut unidentified) = (Held::default(), Held::default());
        let held = |bytes, unidentified| Held { bytes, unidentified };
        assert!(memory_budget.update(&mut unidentified, held(100, true)).is_ok());
        assert!(
            memory_budget
                .update(&mut unidentified, held(101, true))
                .unwrap_err()
                .contains("without a complete request")
        );
        assert!(memory_budget.update(&mut known, held(1499, false)).is_ok(), "others are served");
        assert!(memory_budget.update(&mut known, held(1500, false)).unwrap_err().contains("all clients"));
        assert!(memory_budget.update(&mut known, held(1499, false)).is_ok(), "a connection that shrinks may stay");
        // A complete request identifies the connection.
        assert!(memory_budget.update(&mut unidentified, held(101, false)).is_ok());
        assert_eq!((memory_budget.all(), memory_budget.unidentified), (1600, 0));
        memory_budget.release(known);
        memory_budget.release(unidentified);
        assert_eq!(memory_budget.all(), 0);
    }
}
