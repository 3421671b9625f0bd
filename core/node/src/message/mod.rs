//! The messages between nodes, and between clients and nodes. [`crate::wire`] encodes them.
//!
//! New variants are added only at the end of an enum, so that consecutive versions of Ios understand each other. The
//! types are generic over the payload. In memory, the payload is a [`Batch`](crate::batch::Batch) or
//! [`Bytes`](bytes::Bytes). In an encoded header, the payload is replaced by its length.

mod client;
mod decisions;
mod handshake;
pub(crate) mod lineage;
mod peer;
mod report;
mod snapshot;
mod cluster_query;
pub(crate) mod tagged;

pub use crate::{
    configuration::{
        address::{ADDRESS_MAX, check_address, host_of, is_address, is_wildcard},
        membership::{BootstrapInfo, InForce},
    },
    ids::RequestKey,
};
pub use client::{
    ANNOUNCEMENT, Admin, Body, ClientRequest, ClientResponse, ClusterInfo, DurableSnapshot, ReadMode, Rejection,
    SessionOffer,
};
pub use cluster_query::{ClusterQueryMessage, Topic};
pub use decisions::{
    Abandonment, Decisions, Defeat, DefeatReason, EvidenceOfUse, Overruling, Precedence, RemovedDisk, Stage,
};
pub use handshake::{Ancestry, Handshake, HandshakeDetails, MemberState, PeerAddress, Quarantine, Relation};
pub use peer::{
    AcceptDigest, ClockReading, ForwardOptions, ForwardOutcome, ForwardedChange, Hello, LinkRejection, PeerMessage,
    PeerStatus, Ping, Prefix, Probe, Promise, PromiseEntry, StateDigest, Unknown, VoteRequest,
};
pub use report::{
    Alarm, AlarmKind, Certificate, CopyReport, Expiry, Holder, Host, LastBackup, ListenerKind, ListenerReport,
    Rejections, Report, ReportedRole, ScrubStatus, StartupOptions, Status, Storage, Usage, Utilization,
};
pub use snapshot::{SNAPSHOT_BLOCK_MAX, SnapshotMeta};
