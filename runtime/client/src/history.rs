//! The result types for reads of the history.

#![expect(clippy::disallowed_types, reason = "`SystemTime` is a value of the API here; no clock is read")]

use crate::entry::{Change, Value};
use iosdb_store::{self as store, StampedEvent};
use std::{
    net::IpAddr,
    time::{Duration, SystemTime},
};

/// A change with its time and author.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastChange {
    pub change: Change,
    /// The value before the change. `None` if the key did not exist, or if compaction has removed that value.
    pub previous: Option<Value>,
    /// The time of the change, by the leader's clock. `None` if the change was made before the cluster was upgraded
    /// to level 4, the first format level that records times.
    pub time: Option<SystemTime>,
    pub author: Author,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Author {
    Unknown,
    /// The cluster has deleted the key, because its lease expired.
    LeaseExpiry,
    /// A client made the change. The cluster has verified `user`, but `program` is only what the client calls itself.
    Client {
        user: Option<String>,
        address: Option<IpAddr>,
        program: Option<String>,
    },
}

impl PastChange {
    pub(crate) fn of(StampedEvent { event, stamp, .. }: StampedEvent<'_>) -> Self {
        let value = (!event.deleted).then(|| Value::from_pair(event.pair));
        Self {
            change: Change { revision: event.revision, key: event.pair.key.to_vec(), value },
            previous: event.previous.map(Value::from_pair),
            time: SystemTime::UNIX_EPOCH
                .checked_add(Duration::from_millis(stamp.time.0))
                .filter(|_| stamp.time.is_known()),
            author: match stamp.author {
                store::Author::Unknown => Author::Unknown,
                store::Author::LeaseExpiry => Author::LeaseExpiry,
                store::Author::Client { user, address, program } => {
                    Author::Client { user: user.map(String::from), address, program: program.map(String::from) }
                }
            },
        }
    }
}
