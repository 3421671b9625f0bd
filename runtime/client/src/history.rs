//! The result types for reads of the history.

#![expect(clippy::disallowed_types, reason = "`SystemTime` is a value of the API here; no clock is read")]

use crate::entry::Change;
use iosdb_core::{Nanos, Revision, UnixTime};
use iosdb_store::{self as store, TimestampedEvent};
use std::{
    fmt,
    net::IpAddr,
    time::{Duration, SystemTime},
};

/// A change with its time and author.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastChange {
    /// The key, its new value and the revision.
    pub change: Change,
    /// The time of the change, by the cluster's clocks. `None` if the leader did not know the time of day.
    pub time: Option<SystemTime>,
    /// Who made the change.
    pub author: Author,
    /// The full length of the value in bytes, even if the query's `value_bytes` has truncated the value.
    pub value_len: u32,
    /// Whether the change is older than the history, and is known only as the last write of its key.
    pub is_compacted: bool,
}

/// The changes that one request has read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryPage {
    /// The changes, in the order that the query specifies.
    pub changes: Vec<PastChange>,
    /// The highest revision that the query covers. Changes made after the first page was read are left out.
    pub last: Revision,
    /// The history before this revision is compacted.
    pub oldest: Revision,
    /// Whether more changes may follow. On the last page, this means that the query's limit is reached.
    pub more: bool,
}

/// The originator of a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Author {
    /// No author was recorded.
    Unknown,
    /// The cluster has deleted the key, because its lease expired.
    LeaseExpiry,
    /// A client made the change.
    Client {
        /// The name of the authenticated user, if any. The cluster has verified it.
        user: Option<String>,
        /// The client's IP address, if it is known.
        address: Option<IpAddr>,
        /// The name that the client reported for itself. The cluster has not verified it.
        program: Option<String>,
    },
}

impl PastChange {
    /// The time as a type that prints as a date.
    pub fn unix_time(&self) -> Option<UnixTime> {
        self.time.map(unix_time)
    }

    pub(crate) fn of(TimestampedEvent { event, timestamp, value_len, is_compacted, .. }: TimestampedEvent<'_>) -> Self {
        Self {
            change: Change::of(event),
            value_len,
            is_compacted,
            time: SystemTime::UNIX_EPOCH
                .checked_add(Duration::from_millis(timestamp.time.0))
                .filter(|_| timestamp.time.is_known()),
            author: match timestamp.author {
                store::Author::Unknown => Author::Unknown,
                store::Author::LeaseExpiry => Author::LeaseExpiry,
                store::Author::Client { user, address, program } => {
                    Author::Client { user: user.map(String::from), address, program: program.map(String::from) }
                }
            },
        }
    }
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let borrowed = match self {
            Self::Unknown => store::Author::Unknown,
            Self::LeaseExpiry => store::Author::LeaseExpiry,
            Self::Client { user, address, program } => {
                store::Author::Client { user: user.as_deref(), address: *address, program: program.as_deref() }
            }
        };
        borrowed.fmt(f)
    }
}

pub(crate) fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::from_nanos(Nanos::from(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).0)
}
