//! The cluster as clients see it: one store, and log time that advances only while there is a leader.

use crate::world::clock::Clock;
use iosdb_core::{
    client::Ask,
    ids::{Index, Revision},
    service::{Applied, Service},
    time::Time,
};
use iosdb_store::{Event, Keys, List, Operation, Store, Watch, request::encode};

/// Maximum bytes of events that are sent at once.
const ROOM: usize = 1 << 16;

pub struct Cluster {
    store: Store,
    index: Index,
    log_time: Time,
    /// The leader's clock. Log time advances with it.
    clock: Clock,
    /// The leader's clock at the last batch.
    last: Time,
    /// All changes before this revision were returned by [`Cluster::changes`].
    seen: Revision,
}

impl Cluster {
    pub fn new() -> Self {
        let clock = Clock::new(Time::ZERO, Time::ZERO, 0);
        let (index, log_time, last) = (Index(0), Time::ZERO, Time::ZERO);
        Self { store: Store::default(), index, log_time, clock, last, seen: Revision(2) }
    }

    /// A new leader continues log time where the last batch has left it.
    pub fn elect(&mut self, now: Time, skew: i64) {
        self.clock = Clock::new(now, Time::ZERO, skew);
        self.last = self.clock.read(now);
    }

    /// Starts the next batch.
    fn advance(&mut self, now: Time) -> Applied<'static> {
        let read = self.clock.read(now);
        self.log_time = self.log_time + read.since(self.last);
        self.last = read;
        self.index.0 += 1;
        let at = Applied { index: self.index, position: 0, log_time: self.log_time, caller: Default::default() };
        self.store.advance(&at);
        at
    }

    /// Executes a request, and returns the revision and the reply.
    pub fn execute(&mut self, now: Time, ask: Ask, request: &[u8]) -> (Revision, Vec<u8>) {
        let mut reply = Vec::new();
        match ask {
            Ask::Write => {
                let at = self.advance(now);
                self.store.apply(&at, request, &mut reply);
            }
            Ask::Read(_) => self.store.query(request, &mut reply),
        }
        (self.store.revision(), reply)
    }

    /// When the leader must propose an empty batch, so that something can expire.
    pub fn next_tick(&self, now: Time) -> Option<Time> {
        let left = self.store.next_expiry()?.since(self.log_time);
        Some(self.clock.when(now, self.last + left))
    }

    pub fn tick(&mut self, now: Time) {
        self.advance(now);
    }

    /// The events of a watch, starting at revision `from`, and the revision from which to continue. `None` if some of
    /// them are compacted.
    pub fn events(&self, watch: &[u8], from: Revision) -> Option<(Vec<u8>, Revision)> {
        if from < self.store.oldest() {
            return None;
        }
        let mut events = Vec::new();
        let next = self.store.events(watch, from.into(), ROOM, &mut events).revision;
        Some((events, next))
    }

    /// Forgets all history.
    pub fn compact(&mut self, now: Time) {
        let request = encode(&[Operation::Compact { revision: self.store.revision() }]).expect("one operation");
        self.execute(now, Ask::Write, &request);
    }

    /// Passes each key that was written since the last call to `see`, with its create revision and its value.
    pub fn changes<E>(&mut self, mut see: impl FnMut(&[u8], Revision, &[u8]) -> Result<(), E>) -> Result<(), E> {
        let watch = Watch { no_deletes: true, ..Watch::new(Keys::ALL) };
        let mut events = Vec::new();
        self.seen = self.store.events(&watch.to_bytes(), self.seen.into(), usize::MAX, &mut events).revision;
        List::<Event<'_>>::new(&events).items().try_for_each(|event| {
            let pair = event.pair;
            see(pair.key, pair.marks.created, pair.value)
        })
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.store.get(key).is_some()
    }

    /// What is left of claims: a key with a lease, or a lease.
    pub fn leftover(&self) -> Option<String> {
        let key = self.store.iter().find(|pair| pair.marks.lease.0 != 0);
        let key = key.map(|pair| format!("the key {}", pair.key.escape_ascii()));
        key.or_else(|| self.store.next_expiry().map(|_| "a lease".to_owned()))
    }
}
