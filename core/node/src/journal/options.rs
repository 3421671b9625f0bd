//! Settings of the journal: the size of its files, and when a record counts as durable.
//!
//! Each segment file has an *id table* with one *id slot* per record. The slot is a second copy of the record's header,
//! and identifies the record if the record is corrupted. To *seal* a record means to make its id slot durable.

use crate::time::Nanos;
use serde::{Deserialize, Serialize};

/// Layout and timing of the journal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JournalOptions {
    /// Size of a segment file in bytes, including header and id table.
    pub segment_bytes: u64,
    /// Maximum number of records in one segment. Each needs a slot in the id table.
    pub segment_records: u32,
    /// The disk space for all segments. A snapshot is due at half of it. At the limit, records wait for that snapshot.
    pub log_bytes: Option<u64>,
    /// When a record counts as durable, so that the acceptance in it may be acknowledged.
    pub seal: Seal,
    /// Whether a group commit with lazy seals ends with parity, from which recovery can restore it. A server always
    /// writes parity. The simulator also runs without it, as in the logs of earlier versions.
    pub has_parity: bool,
    /// How long the journal must be idle before it writes pending id slots in a separate write. While group commits
    /// continue, the slots wait four times as long, and are then written with the next group commit.
    pub seal_idle: Nanos,
}

/// When a record counts as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Seal {
    /// A record is durable once its data is synced. If the record is corrupted later, its id slot identifies it, but
    /// only once that slot is durable too. That takes at most `5 * seal_idle` plus the time of four syncs. Until then,
    /// parity protects the record.
    Lazy,
    /// A record is durable only once its id slot, a second copy of its header, is synced too. Even the newest record
    /// can then be identified if it is corrupt, at the price of a second sync.
    Eager,
}

impl JournalOptions {
    /// How long id slots wait while group commits continue. They wait longer than on an idle journal, for two reasons.
    /// A later group commit already proves that the earlier ones were durable. And writing at two offsets slows a disk
    /// down.
    pub(crate) fn seal_delay_under_load(&self) -> Nanos {
        self.seal_idle.times(4)
    }
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segment_records: 32 * 1024,
            log_bytes: None,
            seal: Seal::Lazy,
            has_parity: true,
            seal_idle: Nanos::millis(50),
        }
    }
}
