//! The reads from [unauthenticated](iosdb_core::connections::Table::is_unauthenticated) connections. They are read in
//! small chunks, so that whatever they send, in any protocol, causes little work in one loop iteration.

use super::native::NativeState;
use iosdb_core::{Caller, ConnectionId, Time, fair::FairQueue, message::Rejection, wire::FrameError, work::Work};
use iosdb_net::LogLimiter;

/// The size of one read. A step of a TLS handshake, which creates or verifies a signature, counts as a whole read.
pub(super) const READ_BYTES: usize = 4 << 10;
/// A shorter read counts as this many bytes.
pub(super) const READ_BYTES_MIN: usize = 256;
/// The estimated work for each byte, which allows four whole reads in one loop iteration. After a restart all clients
/// connect at once, and the member must not miss heartbeats then.
pub(super) const BYTE_WORK: Work = 128;
/// Maximum payload of a native request from an unauthenticated client. A longer request is rejected without being
/// buffered.
const PAYLOAD_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct UnauthenticatedClients {
    /// The connections that wait to be read. The queue serves the IP addresses round-robin.
    pub(super) readable: FairQueue<ConnectionId>,
    rejection_log: LogLimiter,
}

impl UnauthenticatedClients {
    /// Rejects the partly received native request if its payload exceeds [`PAYLOAD_BYTES_MAX`].
    pub(super) fn check_length(
        &mut self,
        now: Time,
        native: &mut NativeState,
        caller: &Caller,
    ) -> Result<(), FrameError> {
        if let Some(Rejection::Denied(denial)) = native.reject_above(PAYLOAD_BYTES_MAX, caller)?
            && let Some(suppressed) = self.rejection_log.record(now)
        {
            tracing::warn!(target: "audit", %caller, request = "a long request", ?denial, suppressed, "refused");
        }
        Ok(())
    }
}
