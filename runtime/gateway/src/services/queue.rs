//! The queue for a lock or an election, as the recipes of etcd's clients and those of Ios build it.
//!
//! Each participant puts a key `NAME/<its lease in hexadecimal>` with its lease. The key with the lowest create
//! revision has the lock. A participant waits for the deletion of the key next ahead, and then reads the queue again.

use super::{outcome, request};
use crate::{
    calls::{Call, CallEvent},
    error::{self, Error},
};
use bytes::Bytes;
use iosdb_core::{
    client::Ask,
    ids::{LeaseId, Revision},
    message::{ReadMode, Refusal},
    time::Span,
};
use iosdb_store::{
    By, Compare, Keys, Operation, Order, Outcome, Pair, Part, Range, Relation, Target, Transaction, Watch,
};

/// The time to live of a lease that is made for a client without one.
const TTL: Span = Span::secs(60);
/// Bytes of events. What they say does not matter.
const CREDIT: u32 = 1 << 10;
/// How long to wait before a watch is opened again, or a place taken again.
const RETRY_AFTER: Span = Span::millis(100);

/// The key of a participant.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub key: Bytes,
    pub created: Revision,
    pub lease: LeaseId,
}

impl Place {
    /// The condition that the key still exists, and was not created again.
    fn exists(&self) -> Compare<'_> {
        let target = Target::Created(self.created);
        Compare { keys: Keys::One(&self.key), relation: Relation::Equal, target }
    }

    /// Replaces the value. Returns the revision, or `None` if the place is lost.
    pub async fn put(&self, call: &Call, value: &[u8]) -> Result<Option<Revision>, Error> {
        let put = Operation::put_with_lease(&self.key, value, self.lease);
        self.write(call, put).await
    }

    /// Gives the place up.
    pub async fn leave(&self, call: &Call) -> Result<Option<Revision>, Error> {
        self.write(call, Operation::delete(&self.key)).await
    }

    async fn write(&self, call: &Call, operation: Operation<'_>) -> Result<Option<Revision>, Error> {
        let transaction = Transaction::default().when(self.exists()).then(operation);
        let (revision, reply) = call.execute(Ask::Write, request(transaction.operation())).await?;
        match outcome(&reply)? {
            Outcome::Branch { held, .. } => Ok(held.then_some(revision)),
            _ => Err(error::UNEXPECTED),
        }
    }
}

/// Gives a place up if the client cancels its call before it is its turn.
struct Waiting<'c> {
    call: &'c Call,
    place: Option<&'c Place>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(place) = self.place {
            let transaction = Transaction::default().when(place.exists()).then(Operation::delete(&place.key));
            self.call.execute_later(request(transaction.operation()));
        }
    }
}

/// Puts the key of a participant, unless it is there, and waits until it is its turn. Returns the current revision.
pub(super) async fn enter(call: &Call, name: &[u8], lease: i64, value: &[u8]) -> Result<(Revision, Place), Error> {
    let lease = match LeaseId(lease.cast_unsigned()) {
        LeaseId::NONE => grant(call).await?,
        lease => lease,
    };
    let key = Bytes::from([name, b"/", lease.to_string().as_bytes()].concat());
    // If the call ended before the outcome is known, the key could stay, and nobody would delete it.
    let (place, has_value) = call.finish(take_place(call, key, lease, value)).await?;
    let mut waiting = Waiting { call, place: Some(&place) };
    if !has_value {
        place.put(call, value).await?;
    }
    let revision = wait(call, name, &place).await?;
    waiting.place = None;
    drop(waiting);
    Ok((revision, place))
}

/// Puts the key of a participant, unless it is there. Returns whether it has this value.
async fn take_place(call: &Call, key: Bytes, lease: LeaseId, value: &[u8]) -> Result<(Place, bool), Error> {
    let transaction = Transaction::default().when(Compare::absent(&key));
    let transaction = transaction.then(Operation::put_with_lease(&key, value, lease)).otherwise(Operation::get(&key));
    let payload = request(transaction.operation());
    let mut may_appear = false;
    let (revision, reply) = loop {
        match call.execute(Ask::Write, payload.clone()).await {
            // Another attempt does no harm, and tells whether the key is there.
            Err(error) if may_appear || error == error::TIMED_OUT => may_appear = true,
            result => break result?,
        }
        call.sleep(RETRY_AFTER).await;
    };
    let Outcome::Branch { outcomes, .. } = outcome(&reply)? else { return Err(error::UNEXPECTED) };
    match outcomes.first() {
        Some(Outcome::Written { .. }) => Ok((Place { key, created: revision, lease }, true)),
        Some(Outcome::Found(found)) => {
            let own = found.first().ok_or(error::UNEXPECTED)?;
            Ok((Place { key, created: own.marks.created, lease }, own.value == value))
        }
        _ => Err(error::UNEXPECTED),
    }
}

async fn grant(call: &Call) -> Result<LeaseId, Error> {
    let operation = Operation::Grant { lease: LeaseId::NONE, ttl: TTL };
    let (_, reply) = call.execute(Ask::Write, request(operation)).await?;
    match outcome(&reply)? {
        Outcome::Granted { lease, .. } => Ok(lease),
        _ => Err(error::UNEXPECTED),
    }
}

async fn wait(call: &Call, name: &[u8], place: &Place) -> Result<Revision, Error> {
    let prefix = [name, b"/"].concat();
    loop {
        let mut end = Vec::new();
        let range = Range {
            created: (Revision(0), place.created),
            order: Order { by: By::Created, descending: true },
            limit: 2,
            part: Part::Keys,
            ..Range::new(Keys::with_prefix(&prefix, b"", &mut end))
        };
        let (revision, reply) = call.execute(Ask::Read(ReadMode::Leader), request(Operation::Range(range))).await?;
        let Outcome::Found(queue) = outcome(&reply)? else { return Err(error::UNEXPECTED) };
        let mut keys = queue.pairs.items();
        if keys.next().is_none_or(|own| own.key != place.key) {
            return Err(error::SESSION_EXPIRED);
        }
        let Some(ahead) = keys.next() else { return Ok(revision) };
        change(call, Watch { no_puts: true, ..Watch::new(Keys::One(ahead.key)) }, revision.next()).await?;
    }
}

/// Waits for the first events of a watch from a revision on. It may also return without any, so the keys have to be
/// read again. An error means that the member has no room for another watch.
pub(super) async fn change(call: &Call, watch: Watch<'_>, from: Revision) -> Result<(), Error> {
    let watch = call.watch(watch.to_bytes(), from, CREDIT);
    let mut retry_at = None;
    loop {
        match call.next_event(retry_at).await {
            CallEvent::WatchEvents { watch: of, payload, .. } if of == watch && !payload.is_empty() => {
                call.unwatch(watch);
                return Ok(());
            }
            CallEvent::WatchRefused { watch: of, refusal: Refusal::Overloaded { .. } } if of == watch => {
                return Err(error::TOO_MANY_REQUESTS);
            }
            CallEvent::WatchRefused { watch: of, .. } if of == watch => retry_at = Some(call.now() + RETRY_AFTER),
            CallEvent::Timeout => return Ok(()),
            _ => {}
        }
    }
}

/// The holder of a lock, or the leader of an election: the key with the lowest create revision. Passes it to `look`,
/// with the current revision.
pub(super) async fn first<T>(
    call: &Call,
    name: &[u8],
    look: impl FnOnce(Revision, &Bytes, Option<Pair<'_>>) -> T,
) -> Result<T, Error> {
    let prefix = [name, b"/"].concat();
    let mut end = Vec::new();
    let order = Order { by: By::Created, descending: false };
    let range = Range { order, limit: 1, ..Range::new(Keys::with_prefix(&prefix, b"", &mut end)) };
    let (revision, reply) = call.execute(Ask::Read(ReadMode::Leader), request(Operation::Range(range))).await?;
    let Outcome::Found(found) = outcome(&reply)? else { return Err(error::UNEXPECTED) };
    Ok(look(revision, &reply, found.first()))
}
