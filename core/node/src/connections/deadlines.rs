//! The next deadline of each connection, ordered by time.

use crate::{ConnectionId, Time};
use alloc::collections::{BTreeMap, BTreeSet};

/// At most one deadline per connection.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// This field and `by_time` hold the same deadlines.
    by_connection: BTreeMap<ConnectionId, Time>,
    by_time: BTreeSet<(Time, ConnectionId)>,
}

impl Deadlines {
    /// Sets the deadline of a connection, or removes it.
    pub(super) fn set(&mut self, connection: ConnectionId, deadline: Option<Time>) {
        let previous = match deadline {
            Some(deadline) => self.by_connection.insert(connection, deadline),
            None => self.by_connection.remove(&connection),
        };
        if previous == deadline {
            return;
        }
        if let Some(previous) = previous {
            self.by_time.remove(&(previous, connection));
        }
        self.by_time.extend(deadline.map(|deadline| (deadline, connection)));
    }

    /// The earliest deadline.
    pub(super) fn first(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// A connection whose deadline has passed. Later calls return the same connection until its deadline changes.
    pub(super) fn next_due(&self, now: Time) -> Option<ConnectionId> {
        self.by_time.first().filter(|(at, _)| *at <= now).map(|(_, connection)| *connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_deadline_replaces_the_old_one_and_the_earliest_is_due_first() {
        let mut deadlines = Deadlines::default();
        for (connection, at) in [(1, Some(30)), (2, Some(20)), (1, Some(10)), (3, Some(5)), (3, None), (4, None)] {
            deadlines.set(ConnectionId(connection), at.map(Time));
        }
        assert_eq!(deadlines.first(), Some(Time(10)));
        assert_eq!((deadlines.next_due(Time(9)), deadlines.next_due(Time(10))), (None, Some(ConnectionId(1))));
        deadlines.set(ConnectionId(1), None);
        assert_eq!((deadlines.next_due(Time(19)), deadlines.next_due(Time(25))), (None, Some(ConnectionId(2))));
        deadlines.set(ConnectionId(2), None);
        assert!(deadlines.by_connection.is_empty() && deadlines.by_time.is_empty());
    }
}
