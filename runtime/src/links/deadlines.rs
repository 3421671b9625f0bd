//! The next deadline of each connection, ordered by time.

use iosdb_core::time::Time;
use std::collections::{BTreeMap, BTreeSet};

/// At most one deadline per connection.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    /// Both fields hold the same deadlines.
    by_connection: BTreeMap<u64, Time>,
    by_time: BTreeSet<(Time, u64)>,
}

impl Deadlines {
    /// Sets the deadline of a connection, or removes it.
    pub(crate) fn set(&mut self, connection: u64, at: Option<Time>) {
        let before = match at {
            Some(at) => self.by_connection.insert(connection, at),
            None => self.by_connection.remove(&connection),
        };
        if let Some(before) = before {
            self.by_time.remove(&(before, connection));
        }
        self.by_time.extend(at.map(|at| (at, connection)));
    }

    /// The earliest deadline.
    pub(crate) fn first(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// A connection whose deadline has passed. It is returned again until its deadline changes.
    pub(crate) fn due(&self, now: Time) -> Option<u64> {
        self.by_time.first().filter(|(at, _)| *at <= now).map(|(_, connection)| *connection)
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_connection.is_empty() && self.by_time.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_setting_counts_and_the_earliest_deadline_is_due_first() {
        let mut deadlines = Deadlines::default();
        for (connection, at) in [(1, Some(30)), (2, Some(20)), (1, Some(10)), (3, Some(5)), (3, None), (4, None)] {
            deadlines.set(connection, at.map(Time));
        }
        assert_eq!(deadlines.first(), Some(Time(10)));
        assert_eq!((deadlines.due(Time(9)), deadlines.due(Time(10))), (None, Some(1)));
        deadlines.set(1, None);
        assert_eq!((deadlines.due(Time(19)), deadlines.due(Time(25))), (None, Some(2)));
        deadlines.set(2, None);
        assert!(deadlines.is_empty());
    }
}
