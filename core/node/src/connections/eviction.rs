//! The table's decisions to close a connection.

use crate::ConnectionId;

/// A connection that the driver must close, and then [remove](super::Table::remove).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Eviction {
    pub id: ConnectionId,
    pub reason: EvictionReason,
}

/// Why a connection has to be closed. The text is for the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EvictionReason {
    #[error("it was idle longest when the connection limit was reached")]
    IdleLongest,
    #[error("its address had the most connections when the connection limit was reached")]
    BusiestHost,
    #[error("it is the oldest connection above the limit")]
    OldestOverLimit,
    #[error("it sent no complete request in time")]
    NoRequest,
    #[error("its last response has been sent")]
    Finished,
    #[error("it was idle for too long")]
    IdleTooLong,
    #[error("it does not read its responses")]
    NotReading,
    #[error("its request took too long")]
    SlowRequest,
    #[error("connections without a complete request hold too much memory together")]
    UnidentifiedMemory,
    #[error("it uses too much memory for an unauthenticated connection")]
    UnauthenticatedMemory,
    #[error("its memory is needed for stored data, and it has been idle the longest")]
    PoolExhausted,
    #[error("the memory for clients is used up, and this connection holds the most")]
    BuffersExhausted,
}
