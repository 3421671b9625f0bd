//! The trait that a replicated type implements.

use crate::codec::{CodecError, decode, encode};
use alloc::vec::Vec;
use iosdb_core::{Index, Time};
use serde::{Serialize, de::DeserializeOwned};

/// A state that every member of a cluster holds. A new cluster begins with its `Default`.
///
/// The methods must be deterministic: no clock, no random numbers, no I/O, and no `HashMap`. They must not panic,
/// because every member would. An error is a reply like any other.
pub trait StateMachine: Clone + Default + Serialize + DeserializeOwned {
    /// Data directories, backups and peers with another name are refused. It has 1 to 64 bytes.
    const NAME: &str;
    /// The newest version that this program knows. A cluster begins with version 1, and keeps its
    /// [version](Context::version) until that is raised. So `apply` must keep the rules of all earlier versions.
    const VERSION: u32 = 1;
    type Command: Serialize + DeserializeOwned;
    type Reply: Serialize + DeserializeOwned;
    type Query: Serialize + DeserializeOwned;
    /// The reply to a query.
    type QueryReply: Serialize + DeserializeOwned;

    /// Every member executes every command, in the same order.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// One member answers, from a state that includes every acknowledged command.
    fn query(&self, query: Self::Query) -> Self::QueryReply;

    /// The log time at which [`StateMachine::expire`] is due. It is asked after every change, so it should be quick.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Every member calls this at the same place in the log, as soon as log time has reached the deadline. So no
    /// command sees a state that is overdue. It must handle all that is due: if the deadline has still passed
    /// afterwards, the next call comes only a second later.
    fn expire(&mut self, _context: &Context) {}

    /// About how many bytes of memory the state needs. It is asked after every change. While it is above the quota of
    /// the cluster, commands that [may grow](StateMachine::may_grow) the state are refused before they reach the log.
    fn size(&self) -> u64 {
        0
    }

    fn may_grow(_command: &Self::Command) -> bool {
        true
    }

    /// The leader refuses `command` until the cluster has this version.
    fn required_version(_command: &Self::Command) -> u32 {
        1
    }

    /// Writes the next part of a snapshot. `self` is a clone, so a large state can remove from it what it has written.
    /// The member serves requests between two parts.
    fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
        encode(self, part).map(|()| Saved::All)
    }

    /// Reads a part that [`StateMachine::save`] has written. `self` begins as the `Default`, and gets the parts in
    /// order.
    fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
        decode(part).map(|state| *self = state)
    }

    /// Members compare a hash of all commands and replies. This value is added to it after each change, so a state
    /// that keeps a running checksum is compared too.
    fn checksum(&self) -> u64 {
        0
    }
}

/// Where in the log a command is executed. It is the same at every member, and in every replay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// Log time: how long the cluster has worked. It is no time of day. It never goes back, and it stands still while
    /// there is no leader with a quorum.
    pub time: Time,
    /// It never goes back. The commands of one batch share it.
    pub index: Index,
    /// The version of the type that the cluster runs.
    pub version: u32,
}

/// Whether a snapshot is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Saved {
    Partly,
    All,
}
