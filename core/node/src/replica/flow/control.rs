//! The entries that a leader proposes by itself, as opposed to the commands of clients.

use crate::{
    batch::{Batch, BatchBuilder, Command, Timestamp},
    caller::Caller,
    configuration::capacity::Capacities,
    ids::{Index, Sequence, SessionId},
    service::origin::Origin,
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, vec::Vec};

/// How long a leader waits before it repeats [`OwnRequests`] that have had no effect, for example because the table of
/// sessions was full. The wait is longer than a slow commit, so that watches are rarely interrupted twice.
const OWN_REQUESTS_RETRY: Nanos = Nanos::secs(3);

/// Why an entry is proposed, in the order of priority. An entry holds back all later kinds while it is queued. Commands
/// of clients come after [`Purpose::RevisionFloor`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Purpose {
    /// A start entry or a skip entry. It is the only kind that precedes the opening of the window.
    Start,
    /// Raises the version of a new cluster. The capacities wait, because they would show that it is no longer new.
    FirstVersion,
    Capacities,
    /// A change of the configuration.
    Change,
    /// Raises the revision after a takeover was abandoned.
    RevisionFloor,
    /// Fills the log up to an index, for example so that a member can complete the repair of its log.
    Fill,
    /// Reports that the time of day has jumped.
    ClockStep,
}

#[derive(Clone, Debug)]
pub(crate) enum ControlEntry {
    Batch(Batch),
    Capacities(Capacities),
    /// They stay queued until the node has seen their effect, and removes them.
    Requests(OwnRequests),
    /// Any batches will do, up to this index. If no command waits, they are empty.
    AnyUntil(Index),
    /// Any batch with a timestamp will do.
    Any,
}

/// Requests to the service that a leader proposes by itself.
#[derive(Clone, Debug)]
pub(crate) struct OwnRequests {
    /// Determines the id of a session from its index in the log.
    pub origin: Origin,
    pub caller: Caller,
    pub requests: Vec<Vec<u8>>,
}

impl OwnRequests {
    /// The batch for `index`. It opens a session, sends the requests in that session, and closes it.
    pub(crate) fn batch(&self, index: Index, timestamp: Timestamp) -> Batch {
        let session = SessionId { index: self.origin.session_index(index), position: 0 };
        let caller = self.caller.borrowed();
        let mut builder = BatchBuilder::default();
        builder.push_with_caller(caller, &Command::Register);
        for (number, request) in (1..).zip(&self.requests) {
            let payload = request.clone().into();
            let command = Command::Request { session, sequence: Sequence(number), acked: Sequence(0), payload };
            builder.push_with_caller(caller, &command);
        }
        builder.push_with_caller(caller, &Command::Close { session });
        builder.finish(timestamp)
    }
}

/// At most one entry for each purpose. The queue ends with the leader's view.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControlQueue {
    entries: BTreeMap<Purpose, ControlEntry>,
    next_own_requests_at: Time,
}

impl ControlQueue {
    /// Queues, replaces or removes the entry for `purpose`.
    pub(crate) fn set(&mut self, purpose: Purpose, entry: Option<ControlEntry>) {
        match entry {
            Some(entry) => self.entries.insert(purpose, entry),
            None => self.entries.remove(&purpose),
        };
    }

    #[inline]
    pub(crate) fn contains(&self, purpose: Purpose) -> bool {
        self.entries.contains_key(&purpose)
    }

    pub(crate) fn capacities(&self) -> Option<&Capacities> {
        match self.entries.get(&Purpose::Capacities)? {
            ControlEntry::Capacities(capacities) => Some(capacities),
            _ => None,
        }
    }

    /// Asks for batches up to `until`, unless more are wanted already.
    pub(crate) fn fill_until(&mut self, until: Index) {
        if self.filled_index() < until {
            self.set(Purpose::Fill, Some(ControlEntry::AnyUntil(until)));
        }
    }

    #[inline]
    fn filled_index(&self) -> Index {
        match self.entries.get(&Purpose::Fill) {
            Some(ControlEntry::AnyUntil(index)) => *index,
            _ => Index::ZERO,
        }
    }

    /// Whether a batch is wanted at `next_index`, even if it has to be empty.
    #[inline]
    pub(super) fn wants_any_batch(&self, next_index: Index) -> bool {
        self.filled_index() >= next_index || self.contains(Purpose::ClockStep)
    }

    /// When the first entry that precedes the commands of clients may be proposed, if there is such an entry.
    #[inline]
    pub(super) fn first_ready_at(&self) -> Option<Time> {
        match self.entries.first_key_value()?.1 {
            ControlEntry::Batch(_) | ControlEntry::Capacities(_) => Some(Time::ZERO),
            ControlEntry::Requests(_) => Some(self.next_own_requests_at),
            ControlEntry::AnyUntil(_) | ControlEntry::Any => None,
        }
    }

    /// Takes that entry, in order to propose it.
    pub(crate) fn take_first(&mut self, now: Time) -> Option<ControlEntry> {
        let first = self.entries.first_entry()?;
        if let ControlEntry::Requests(_) = first.get() {
            self.next_own_requests_at = now + OWN_REQUESTS_RETRY;
            return Some(first.get().clone());
        }
        Some(first.remove())
    }

    /// Whether the batch that gets a timestamp now has to report a jump of the time of day.
    #[inline]
    pub(crate) fn take_clock_step(&mut self) -> bool {
        self.entries.remove(&Purpose::ClockStep).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_requests_hold_back_later_entries_until_they_are_removed() {
        let mut queue = ControlQueue::default();
        let requests = OwnRequests { origin: Origin::Empty, caller: Caller::ANONYMOUS, requests: Vec::new() };
        queue.fill_until(Index(2));
        queue.set(Purpose::Capacities, Some(ControlEntry::Capacities(Capacities::default())));
        queue.set(Purpose::FirstVersion, Some(ControlEntry::Requests(requests)));
        assert!(matches!(queue.take_first(Time(5)), Some(ControlEntry::Requests(_))));
        assert_eq!(queue.first_ready_at(), Some(Time(5) + OWN_REQUESTS_RETRY));
        queue.set(Purpose::FirstVersion, None);
        assert!(matches!(queue.take_first(Time(6)), Some(ControlEntry::Capacities(_))));
        assert_eq!(queue.first_ready_at(), None);
        assert_eq!([2, 3].map(|index| queue.wants_any_batch(Index(index))), [true, false]);
    }
}
