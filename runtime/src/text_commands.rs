//! Settings for text commands that arrive over HTTP: how reads are answered, and how long a request waits
//! for its outcome.

use iosdb_core::{client::Ask, message::ReadMode, options::Options, service::Access, time::Span};

/// Time after which a command without an answer is reported as having an unknown outcome.
pub(crate) const OUTCOME_WITHIN: Span = Span::secs(5);

/// The settings of one member.
#[derive(Clone, Debug)]
pub(crate) struct TextCommands {
    participant_read: bool,
}

impl TextCommands {
    pub(crate) fn new(options: &Options) -> Self {
        Self { participant_read: options.participant_read }
    }

    /// How to send a command to the node. If another member leads (`follows`) and participant reads are enabled, reads
    /// become participant reads, which cost the leader less. The node forwards everything else to the leader.
    pub(crate) fn ask(&self, access: Access, follows: bool) -> Ask {
        match access {
            Access::Read if follows && self.participant_read => Ask::Read(ReadMode::Participant),
            access => access.into(),
        }
    }
}
