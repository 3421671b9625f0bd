//! The limits of a gateway.

use iosdb_core::Span;

/// Limits for all clients together, and for each of their streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum number of concurrent calls, including watch streams. Further calls are refused.
    pub calls_max: usize,
    /// Maximum bytes of one reply. The driver limits the total of all replies: see [`crate::Gateway::memory`].
    pub reply_bytes_max: usize,
    /// A stream pauses while its client has more than this many bytes of unread replies.
    pub unread_bytes_max: usize,
    /// The flow control window of a watch: how many bytes of events the member may send ahead of the client's reads.
    pub watch_credit_bytes: u32,
    /// Bytes of events in one fragment, if the client asks for fragments. A fragment can exceed this by one event.
    pub fragment_bytes: usize,
    /// How often a watch with `progress_notify` gets a notification while it has no events.
    pub progress_interval: Span,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 1 << 16,
            reply_bytes_max: 128 << 20,
            unread_bytes_max: 1 << 20,
            watch_credit_bytes: 1 << 20,
            fragment_bytes: 1 << 20,
            progress_interval: Span::secs(5),
        }
    }
}
