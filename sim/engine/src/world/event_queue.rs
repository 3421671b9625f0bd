//! The event queue. A heap orders small keys (time, class, sequence number). The payloads are stored apart, in the
//! slots of a slab.
//!
//! Simulated time jumps from item to item. Cancelling is lazy: the payload leaves the slab at once, while its key stays
//! in the heap and is skipped when it reaches the top. Items due at the same instant come out in the order of their
//! [`SchedulingClass`], then in the order of insertion, so a run depends only on the events and their order.

use iosdb_core::Time;
use slab::Slab;
use std::{cmp::Reverse, collections::BinaryHeap};

/// The order of items that are due at the same instant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SchedulingClass {
    /// Messages that a clogged link has held back and now releases. They precede newer messages on the same link.
    Released = 0,
    /// Deliveries, completions, faults and client actions.
    Ready = 1,
    /// The end of a driver's loop iteration. It comes after everything that is ready at the same instant.
    EndOfIteration = 2,
}

/// Identifies a scheduled item so that it can be cancelled. The 64 bits hold the class (in the most significant bits),
/// then the sequence number, and then the payload's slot in the slab.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Handle(u64);

impl Handle {
    const SLOT_BITS: u32 = 22;
    const CLASS_SHIFT: u32 = 62;

    fn new(scheduling_class: SchedulingClass, sequence: u64, slot: usize) -> Self {
        assert!(slot < 1 << Self::SLOT_BITS, "the number of scheduled items is bounded far below the slot limit");
        assert!(sequence < 1 << (Self::CLASS_SHIFT - Self::SLOT_BITS), "the number of events in a run is bounded");
        Self((scheduling_class as u64) << Self::CLASS_SHIFT | sequence << Self::SLOT_BITS | slot as u64)
    }

    fn slot(self) -> usize {
        (self.0 & ((1 << Self::SLOT_BITS) - 1)) as usize
    }
}

/// Time and handle packed into one integer, because comparing keys is most of the heap's work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key(u128);

impl Key {
    fn new(time: Time, handle: Handle) -> Self {
        Self(u128::from(time.0) << 64 | u128::from(handle.0))
    }

    fn time(self) -> Time {
        Time((self.0 >> 64) as u64)
    }

    fn handle(self) -> Handle {
        Handle(self.0 as u64)
    }
}

#[derive(Debug)]
struct Slot<T> {
    handle: Handle,
    item: T,
}

/// A queue of items ordered by time. Items are moved in and out, never copied.
#[derive(Debug)]
pub struct EventQueue<T> {
    heap: BinaryHeap<Reverse<Key>>,
    slots: Slab<Slot<T>>,
    sequence: u64,
    now: Time,
}

impl<T> Default for EventQueue<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), slots: Slab::new(), sequence: 0, now: Time::ZERO }
    }
}

impl<T> EventQueue<T> {
    /// The time of the most recently taken item.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Schedules an item. A time in the past counts as now.
    pub fn put(&mut self, time: Time, scheduling_class: SchedulingClass, item: T) -> Handle {
        let handle = Handle::new(scheduling_class, self.sequence, self.slots.vacant_key());
        self.sequence += 1;
        self.slots.insert(Slot { handle, item });
        self.heap.push(Reverse(Key::new(time.max(self.now), handle)));
        handle
    }

    /// Removes an item before it is due. Returns `None` if it was already taken or cancelled.
    pub fn cancel(&mut self, handle: Handle) -> Option<T> {
        self.take_from_slot(handle)
    }

    /// Takes the next item if it is due at or before `until`, and advances `now` to the item's time.
    pub fn take(&mut self, until: Time) -> Option<T> {
        while let Some(Reverse(key)) = self.heap.peek().copied() {
            if key.time() > until {
                return None;
            }
            self.heap.pop();
            if let Some(item) = self.take_from_slot(key.handle()) {
                self.now = key.time();
                return Some(item);
            }
        }
        None
    }

    /// Advances the time to `time`. The caller must ensure that no item is due earlier.
    pub fn advance_to(&mut self, time: Time) {
        self.now = self.now.max(time);
    }

    /// Empties the queue for the next run and keeps the allocations.
    pub fn clear(&mut self) {
        self.heap.clear();
        self.slots.clear();
        self.sequence = 0;
        self.now = Time::ZERO;
    }

    /// Takes the payload out of a slot, unless the slot has since been reused for another item.
    fn take_from_slot(&mut self, handle: Handle) -> Option<T> {
        (self.slots.get(handle.slot())?.handle == handle).then(|| self.slots.remove(handle.slot()).item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_ordered_by_time_class_and_insertion() {
        let mut queue = EventQueue::default();
        queue.put(Time(5), SchedulingClass::EndOfIteration, "end of iteration");
        queue.put(Time(5), SchedulingClass::Ready, "first");
        queue.put(Time(9), SchedulingClass::Ready, "late");
        queue.put(Time(5), SchedulingClass::Ready, "second");
        let taken: Vec<_> = std::iter::from_fn(|| queue.take(Time(5))).collect();
        assert_eq!(taken, ["first", "second", "end of iteration"]);
        assert_eq!((queue.now(), queue.slots.len()), (Time(5), 1));
        assert_eq!(queue.take(Time::NEVER), Some("late"));
    }

    #[test]
    fn cancelled_item_is_skipped_and_its_handle_stays_invalid() {
        let mut queue = EventQueue::default();
        let cancelled = queue.put(Time(1), SchedulingClass::Ready, "gone");
        assert_eq!(queue.cancel(cancelled), Some("gone"));
        queue.put(Time(2), SchedulingClass::Ready, "kept");
        assert_eq!(queue.cancel(cancelled), None, "the slot belongs to another item by now");
        assert_eq!(queue.take(Time::NEVER), Some("kept"));
        assert_eq!((queue.take(Time::NEVER), queue.slots.is_empty()), (None, true));
    }

    #[test]
    fn items_for_a_past_time_are_due_now() {
        let mut queue = EventQueue::default();
        queue.put(Time(7), SchedulingClass::Ready, 1);
        assert_eq!(queue.take(Time::NEVER), Some(1));
        queue.put(Time(3), SchedulingClass::Ready, 2);
        assert_eq!(queue.take(Time::NEVER), Some(2));
        assert_eq!(queue.now(), Time(7));
    }
}
