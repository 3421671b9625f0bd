//! What an import asks of its driver, and what it gets back.

use crate::error::{Error, Failure};
use alloc::{string::String, vec::Vec};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, Time, UnixTime};
use iosdb_gateway::{database::AuthState, messages::etcdserverpb::WatchResponse};

/// The readings of the driver's clocks.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    pub now: Time,
    pub unix_ns: u64,
}

#[derive(Debug)]
pub enum Output {
    Request(Request),
    /// The import has ended. If it has succeeded, it is safe to switch.
    Finished(Result<Summary, Failure>),
}

/// A task for the driver. The result is [`Response::Done`] or an [`Error`], unless the variant names a response.
///
/// The driver starts with a connection to etcd and a client of Ios. It must not reconnect to etcd on its own, because
/// the import trusts that the same etcd responds for as long as a connection lasts.
#[derive(Debug)]
pub enum Request {
    /// Connect to etcd and log in. If that succeeds, replace the previous connection.
    Connect,
    /// Call a unary gRPC method of etcd once for each message, in any order. Respond with [`Response::Messages`].
    Call {
        path: &'static str,
        messages: Vec<Bytes>,
    },
    /// Watch all keys of etcd, and allow fragments. This replaces any earlier watch.
    Watch {
        start_revision: i64,
    },
    /// Respond with [`Response::Watched`]. Fail if the watch has ended, also if its start is compacted.
    NextWatchResponse {
        timeout: Nanos,
    },
    /// Wait, but fail as soon as the connection to etcd is lost.
    Wait(Nanos),
    Sleep(Nanos),
    /// Read the users and roles in a snapshot of etcd, and respond with [`Response::Access`].
    ReadAccess,
    /// Fail if the data of etcd would exceed the quota of Ios.
    CheckQuota,
    /// Send all further requests to Ios with this program name.
    SetProgram(String),
    /// Send an encoded request to Ios, and respond with [`Response::Reply`].
    Send(Bytes),
    /// Grant these leases in Ios, each with a request of its own. Respond with [`Response::Granted`].
    Grant(Vec<(LeaseId, Nanos)>),
    /// Tell the operator.
    Notify(Notice),
}

pub enum Response {
    Done,
    /// The encoded replies, in the order of the calls.
    Messages(Vec<Bytes>),
    /// The next response of the watch, or `None` after the timeout.
    Watched(Option<WatchResponse>),
    Access(AuthState),
    Reply(EncodedReply),
    /// The results, in the order of the leases.
    Granted(Vec<Result<(), Error>>),
}

#[derive(Debug)]
pub struct EncodedReply {
    /// For a read, the revision that it saw. For a write, the revision that it created.
    pub revision: Revision,
    /// An encoded [`Reply`](iosdb_store::Reply), which may be a rejection.
    pub reply: Bytes,
}

#[derive(Debug)]
pub enum Notice {
    /// The first copy is complete. From now on, the operator may [begin the cutover](crate::Import::begin_cutover).
    Copied {
        keys: u64,
        etcd_revision: i64,
    },
    /// A store is unreachable, and the import tries again.
    Retrying(Error),
    /// etcd has authentication on, but Ios does not until the users are copied.
    IosIsOpen,
    /// Ios has authentication on, but etcd does not.
    IosRequiresLogin,
    UsersOnlyInIos(Vec<String>),
    /// The wall clock shows this time, from which no revision can be derived.
    WrongClock(UnixTime),
    RevisionRaised(Revision),
}

/// What both stores hold at the end of an import.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub keys: u64,
    pub leases: usize,
    pub users: usize,
    pub roles: usize,
    pub has_authentication: bool,
    pub etcd_revision: i64,
    pub ios_revision: Revision,
}
