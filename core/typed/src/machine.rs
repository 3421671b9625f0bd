//! The trait that a replicated type implements.

use crate::codec::{ALLOW_LOSS, CodecError, LOST_VALUE, UNKNOWN_FIELD, decode, encode};
use alloc::vec::Vec;
use iosdb_core::{Index, Time};
use serde::{Serialize, de::DeserializeOwned};

/// A state that every member of a cluster holds. A new cluster begins with its `Default`.
///
/// The methods must be deterministic: no clock, no random numbers, no I/O, and nothing that depends on the order of a
/// `HashMap`. They must not panic, because every member would panic at the same command. Report an error as part of the
/// reply instead.
///
/// Members compare hashes of what `Serialize` writes, and a member whose state differs stops.
pub trait StateMachine: Clone + Default + Serialize + DeserializeOwned {
    /// The name of the service, 1 to 64 bytes long. Data directories, backups and peers with another name are rejected.
    const NAME: &str;
    /// The newest version of the type that this binary supports. A new cluster begins with the lowest version of its
    /// members, and keeps its [version](Context::version) until that is raised. So `apply` must keep the rules of all
    /// earlier versions.
    const VERSION: u32 = 1;
    /// A request that changes the state. Its encoding may have at most [`REQUEST_MAX`](crate::REQUEST_MAX) bytes.
    type Command: Serialize + DeserializeOwned;
    /// The reply to a command. Its encoding may have at most [`REPLY_MAX`](crate::REPLY_MAX) bytes.
    type Reply: Serialize + DeserializeOwned;
    /// A request that only reads the state. It has the same size limit as a command.
    type Query: Serialize + DeserializeOwned;
    /// The reply to a query. It has the same size limit as the reply to a command.
    type QueryReply: Serialize + DeserializeOwned;

    /// Executes a command. Every member executes every command, in the same order.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// Executes a query. Only one member does so, on a state that includes every acknowledged command.
    fn query(&self, query: Self::Query) -> Self::QueryReply;

    /// The log time (the replicated clock in [`Context`]) at which [`StateMachine::expire`] is due, or `None` (the
    /// default) if nothing can expire. It is called after every change, so it should be fast.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Handles timeouts. Every member calls this at the same position in the log, as soon as log time has reached the
    /// deadline. So no command sees a state that is overdue.
    ///
    /// The method must handle everything that is due. If the deadline is still in the past afterwards, the next call
    /// comes only a second later.
    fn expire(&mut self, _context: &Context) {}

    /// An estimate of the memory that the state needs, in bytes. It is called after every change. While it is above the
    /// quota of the cluster, commands that [may grow](StateMachine::may_grow) the state are rejected before they reach
    /// the log. The default is 0, which makes the member measure the state whenever it verifies it.
    fn size(&self) -> u64 {
        0
    }

    /// Whether `command` may increase the [size](StateMachine::size) of the state. Such a command is rejected while
    /// the state is above its quota.
    ///
    /// The default is `false`, so exceeding the quota causes only a warning. Rejecting every command would leave no way
    /// to shrink the state.
    fn may_grow(_command: &Self::Command) -> bool {
        false
    }

    /// The [version](StateMachine::VERSION) that `command` needs. The leader rejects the command until the cluster has
    /// this version. The default is 1.
    fn required_version(_command: &Self::Command) -> u32 {
        1
    }

    /// Writes the next part of a snapshot. `self` is a clone, so a large state can remove from it what it has written.
    /// The member serves requests between two parts. By default, the whole state is one part.
    ///
    /// # Errors
    /// Return an error if the state cannot be encoded. The member then stops, and keeps its files.
    fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
        encode(self, part).map(|()| Saved::All)
    }

    /// Reads a part that [`StateMachine::save`] has written. `self` begins as the `Default`, and gets the parts in
    /// order.
    ///
    /// # Errors
    /// Return an error if `part` does not fit the type. The member then stops, and keeps its files.
    fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
        decode(part).map(|state| *self = state)
    }

    /// An optional running checksum, which members compare after every change. They compare their serialized states
    /// anyway, but only from time to time. So use it for what that misses, such as the order within a `Vec`.
    fn checksum(&self) -> u64 {
        0
    }
}

/// Like [`StateMachine::load`], for a part that a binary with a higher `VERSION` has saved while the cluster still had
/// the version of `M`. The fields that `M` lacks are dropped even if they are not empty, because no rule of that
/// version uses them.
///
/// # Errors
/// Fails if `part` does not fit `M` for another reason.
pub fn load_from_newer_binary<M: StateMachine>(state: &mut M, part: &[u8]) -> Result<(), CodecError> {
    // The type's own `load` calls `decode`, so only the bytes can carry the permission. They are changed only after
    // `decode` has reported a loss, because `load` may use another format.
    match state.load(part) {
        Err(CodecError(reason)) if reason.contains(UNKNOWN_FIELD) || reason.contains(LOST_VALUE) => {
            state.load(&[part, ALLOW_LOSS].concat())
        }
        result => result,
    }
}

/// Where in the log a command is executed. It is the same at every member, and in every replay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// Log time: how long the cluster has been working, in nanoseconds. It is not a time of day. It never goes back,
    /// and it stands still while there is no leader with a quorum.
    pub time: Time,
    /// The index in the log. It never goes back, and the commands of one batch share it.
    pub index: Index,
    /// The version of the type that the cluster runs.
    pub version: u32,
}

/// Whether a snapshot is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Saved {
    /// More parts follow, so [`StateMachine::save`] is called again.
    Partly,
    /// This was the last part.
    All,
}
