//! The messages between nodes, and between clients and nodes. [`crate::wire`] encodes them.
//!
//! New variants are only added at the end of an enum, so that neighbouring versions understand each other. The types
//! are generic over the payload: a [`Batch`](crate::batch::Batch) or [`Bytes`](bytes::Bytes) in memory, a length in an
//! encoded header.

mod address;
mod client;
mod peer;
mod report;

pub use address::{check_address, is_wildcard};
pub use client::{
    ADDRESS_MAX, ANNOUNCEMENT, Admin, Body, ClientRequest, ClientResponse, ClusterFacts, DurableSnapshot, Founded,
    InForce, ReadMode, Refusal, RequestKey, is_address,
};
pub use peer::{
    AcceptDigest, ForwardOutcome, ForwardTerms, ForwardedChange, Hello, LinkRefusal, PeerMessage, Probe, Promise,
    PromiseEntry, Standing, Unknown,
};
pub use report::{Alarm, AlarmKind, Certificate, Filled, Host, Launch, Refusals, Report, Role, Status, Storage, Usage};
