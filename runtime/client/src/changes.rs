//! The changes of keys, as an iterator for Rust programs.

use super::{PendingWatch, StoreError, Value, WatchEvent};
use bytes::Bytes;
use iosdb_core::{
    client::{WatchEnd, WhyNotDone},
    ids::Revision,
};
use iosdb_store::{Event, List};
use std::{collections::VecDeque, io};

/// One change of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub revision: Revision,
    pub key: Vec<u8>,
    /// The new value; `None` if the key was deleted.
    pub value: Option<Value>,
}

/// The changes of some keys, in order, each once. It goes on when members fail, and waits for the next change.
///
/// It ends after an error: changes that it lacks are compacted, or the client has ended. After the former, read the
/// keys again and begin a new watch.
#[derive(Debug)]
pub struct Changes {
    watch: PendingWatch,
    /// Changes that have arrived and were not returned yet.
    arrived: VecDeque<Change>,
    has_ended: bool,
}

impl Changes {
    pub(super) fn new(watch: PendingWatch) -> Self {
        Self { watch, arrived: VecDeque::new(), has_ended: false }
    }

    fn take(&mut self, payload: &Bytes) -> Option<()> {
        for event in List::<Event<'_>>::new(payload) {
            let Event { revision, pair, deleted, .. } = event?;
            let value = (!deleted).then(|| Value::of(pair));
            self.arrived.push_back(Change { revision, key: pair.key.to_vec(), value });
        }
        Some(())
    }

    fn receive(&mut self) -> Result<(), StoreError> {
        match self.watch.wait().map_err(StoreError::Ended)? {
            WatchEvent::Events { payload, .. } => self.take(&payload).ok_or(StoreError::UnexpectedReply),
            WatchEvent::Ended { why: WatchEnd::Refused(refusal), .. } => {
                Err(StoreError::NotDone(WhyNotDone::Refused(refusal)))
            }
            WatchEvent::Ended { why: WatchEnd::Closed, .. } => {
                Err(StoreError::Ended(io::Error::new(io::ErrorKind::BrokenPipe, "the client has ended")))
            }
        }
    }
}

impl Iterator for Changes {
    type Item = Result<Change, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            if let Some(change) = self.arrived.pop_front() {
                return Some(Ok(change));
            }
            if let Err(error) = self.receive() {
                self.has_ended = true;
                return Some(Err(error));
            }
        }
        None
    }
}
