//! Cluster-wide queries: on behalf of a client, one member asks all members about facts that only their drivers know.
//!
//! The node only checks that the client may make the request. The drivers (the code around each node that does its I/O)
//! exchange these messages, and encode the replies.

use super::{Admin, Handshake, HandshakeDetails};
use crate::{caller::Caller, configuration::membership::Membership, ids::NodeId, time::Time};
use alloc::{boxed::Box, vec::Vec};
use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// What a cluster-wide query asks about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Topic {
    /// The busiest clients and key prefixes.
    Top,
    /// Connections and watches.
    Clients,
    /// The status report and the load of each member. Only a member can start this query. A client that requests it
    /// gets an empty payload.
    Overview,
    /// What has happened to each member, such as elections and restarts.
    Events,
}

/// A message from one driver to another. Apart from cluster-wide queries, these messages carry everything else that
/// drivers exchange without involving their nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClusterQueryMessage {
    /// Asks for the facts about `topic` that `caller` has the permission to see.
    Query {
        number: u64,
        topic: Topic,
        caller: Caller,
    },
    /// The reply to `Query`. `part` has the responding member's encoded facts. It is `None` if that member cannot
    /// determine the caller's permissions.
    QueryReply {
        number: u64,
        part: Option<Vec<u8>>,
    },
    /// A client's request for the receiver alone: see [`Body::Relay`](super::Body::Relay).
    Request {
        number: u64,
        caller: Caller,
        request: Admin,
    },
    /// The encoded response to a `Request`.
    Response {
        number: u64,
        response: Vec<u8>,
    },
    /// Sent in place of `Hello` by a new member that does not know its id yet.
    MembershipRequest,
    /// The reply to `MembershipRequest`; `None` if the requester's certificate is not for the host of a member or
    /// reservation.
    Membership(Option<Box<Membership>>),
    /// The IP addresses on which the sender listens, and at which it reaches its peers.
    Hints(Vec<(NodeId, IpAddr)>),
    Handshake(Box<Handshake>),
    /// Measures a round trip, including the time spent behind the batches that are queued for the link. The time is on
    /// the sender's clock.
    Ping(Time),
    Pong(Time),
    /// Sent in place of `Handshake` if the handshake has [details](Handshake::details).
    DetailedHandshake(Box<Handshake>, Box<HandshakeDetails>),
}
