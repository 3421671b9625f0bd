//! The state of messages in transit. The [`network`](super::network) only decides when they arrive.

use super::{faults::echoes::Echoes, scheduled::Scheduled, trace_event::MessageId};
use iosdb_core::wire::Encoder;

/// Numbers and encodes messages, and stores those that are not in the event queue.
#[derive(Default)]
pub(super) struct Transit {
    /// The id given to the latest message.
    pub last_message_id: MessageId,
    /// Present in runs that encode messages.
    pub encoder: Option<Encoder>,
    /// Items held on clogged links, in order of arrival.
    pub clogged_items: Vec<((u8, u8), Scheduled)>,
    /// Copies of earlier messages, which an `echo` fault delivers again.
    pub echoes: Echoes,
}
