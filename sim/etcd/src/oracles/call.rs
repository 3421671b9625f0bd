//! An etcd call as the oracle sees it.

use super::{Reason, ensure};
use bytes::Bytes;
use iosdb_core::{Index, Nanos, NodeId, Time, message::Alarm};
use iosdb_gateway::{
    Code,
    client::CallError,
    messages::{
        etcdserverpb::{ResponseHeader, alarm_request::AlarmAction, request_op::Request},
        v3electionpb::LeaderKey,
    },
};
use iosdb_sim::Oracle;
use prost::Message;

pub type Reply<R> = Result<R, Failure>;

/// What a call requests, in as much detail as the oracle needs to check its replies. Numbers are revisions or lease
/// ids.
#[derive(Clone)]
pub enum Query {
    Kv(Request),
    RangeStream(Request),
    Compact(i64),
    Grant {
        /// The requested id, or 0.
        id: i64,
        /// The requested time to live, in seconds.
        ttl: i64,
    },
    KeepAlive(Vec<i64>),
    Revoke(i64),
    TimeToLive(i64),
    ListLeases,
    Lock(i64),
    Campaign(i64),
    Release(LeaderKey),
    Proclaim(LeaderKey, Bytes),
    Leader,
    Observe,
    ChangeAlarm(Alarm, AlarmAction),
    ListAlarms,
    Login {
        is_wrong: bool,
    },
    ListMembers {
        linearizable: bool,
    },
    Promote(NodeId),
    Remove(NodeId),
    Status,
    Snapshot,
    Hash,
    HashKv(i64),
    Watch,
    MoveLeader,
    /// An encoded request about users and roles.
    Manage(Bytes),
    /// A call that sends a password in its headers, as a user other than the client's own.
    WithPassword {
        is_wrong: bool,
    },
    /// A method that the gateway translates into one read operation of the store. `operation` is its encoding.
    Read {
        operation: Vec<u8>,
        rows_max: u32,
    },
    ListLocks,
    WhoAmI,
    Undo(super::console::Undo),
    InvalidWatch,
    /// The call must fail for this reason.
    Invalid(Reason),
    /// Only the header of the reply is checked.
    Other,
}

/// The result of a check. The error describes the violation.
pub type Verdict = Result<(), String>;

/// Why a call has no reply.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The cluster cannot serve the call now, or denies the caller. The call was not executed.
    Rejected(Reason, String),
    /// The call has timed out or lost its connection, or its stream has closed. The call may have been executed.
    Unknown(Reason, String),
    /// An error specific to the request. The error is a violation unless the call's check can explain it.
    Error(Reason, String),
}

impl Failure {
    pub fn of(CallError { code, text }: CallError) -> Self {
        match Reason::of(&text) {
            reason if reason.is_rejection() => Self::Rejected(reason, text),
            reason if code == Code::Unavailable => Self::Unknown(reason, text),
            reason => Self::Error(reason, text),
        }
    }

    pub fn call_closed() -> Self {
        Self::Unknown(Reason::CallClosed, "the call has ended".into())
    }

    pub fn is_call_closed(&self) -> bool {
        matches!(self, Self::Unknown(Reason::CallClosed, _))
    }

    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Rejected(reason, _) if reason.is_denial())
    }

    /// Accepts `Rejected` and `Unknown`, which can happen to any call. An `Error` is a violation.
    pub fn check(&self) -> Verdict {
        match self {
            Self::Error(_, text) => Err(format!("the error {text:?} has no cause")),
            Self::Rejected(..) | Self::Unknown(..) => Ok(()),
        }
    }

    /// Whether this is an `Error` with this reason.
    pub fn is(&self, reason: Reason) -> bool {
        matches!(self, Self::Error(actual, _) if *actual == reason)
    }
}

/// What the headers of a call tell the gateway.
#[derive(Clone, Copy, Default)]
pub struct CallOptions {
    pub is_go_client: bool,
    pub requires_leader: bool,
    pub timeout: Option<Nanos>,
}

/// A call, and the state of the cluster at its start.
#[derive(Clone, Copy)]
pub struct Context {
    pub client: u8,
    /// Unique among the calls of the client.
    pub id: u32,
    /// The oracle that a wrong reply violates.
    pub oracle: Oracle,
    /// Whether the client has restricted permissions.
    pub is_tenant: bool,
    pub node: NodeId,
    pub path: &'static str,
    pub options: CallOptions,
    pub began_at: Time,
    /// The highest revision that any member had executed when the call began. A linearizable reply cannot be older.
    pub executed_revision_at_start: i64,
    /// The highest index that any member had executed when the call began.
    pub executed_index_at_start: Index,
    /// The store was compacted at least up to this revision.
    pub compacted: i64,
    /// The member `node` had applied at least this index.
    pub applied: Index,
    /// The log index at which the call's token was issued.
    pub token: Option<Index>,
    /// The call's number in the trace. `None` if the call is a workload operation, because the trace then uses the
    /// operation's number.
    pub number: Option<u32>,
}

impl Context {
    /// Checks that a reply's revision is at least the highest one that was executed before the call began.
    pub fn check_revision_is_fresh(&self, revision: i64) -> Verdict {
        ensure!(
            revision >= self.executed_revision_at_start,
            "revision {revision} is stale: {} was executed before",
            self.executed_revision_at_start
        );
        Ok(())
    }
}

pub fn revision_of(header: Option<ResponseHeader>) -> Result<i64, String> {
    header.map(|header| header.revision).ok_or_else(|| "the reply has no header".to_owned())
}

pub fn decode<R: Message + Default>(reply: &Reply<Bytes>) -> Reply<R> {
    R::decode(reply.clone()?).map_err(|error| Failure::Error(Reason::Other, error.to_string()))
}
