//! The identifiers of calls, streams and requests. Connections are identified by [`ConnectionId`], from `iosdb-core`.

use iosdb_core::ConnectionId;
use std::ops::RangeInclusive;

/// Identifies a call to an etcd method. No number is used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct CallId(pub u64);

/// A request or watch that the gateway has sent to the node. No number is used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct RequestId(pub u64);

/// The stream of a client's connection that carries one call or one HTTP request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct StreamId {
    pub connection: ConnectionId,
    pub number: u32,
}

impl StreamId {
    /// The range that contains all streams of a connection.
    pub fn all_of(connection: ConnectionId) -> RangeInclusive<Self> {
        Self { connection, number: 0 }..=Self { connection, number: u32::MAX }
    }
}

/// Identifies an [`HttpRequest`](crate::HttpRequest) until the driver has responded to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HttpRequestId(pub(crate) HttpOrigin);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum HttpOrigin {
    Client(StreamId),
    /// The gateway's own request for `/readyz`, on behalf of the gRPC health service.
    ReadinessCheck(RequestId),
}
