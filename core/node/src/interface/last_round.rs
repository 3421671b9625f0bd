//! The report of what recovery has done with the last group commit before a crash.

use crate::ids::Index;
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// What recovery has done with records that were not intact, and that nothing proved to have been durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastRound {
    /// The number of records that were restored from parity.
    pub restored: u32,
    /// The number of records that were dropped: the first torn one, and all later ones that have left a trace.
    pub dropped: u32,
    /// The lowest and the highest index among the dropped batches whose headers are readable.
    pub dropped_indexes: Option<(Index, Index)>,
}

impl LastRound {
    /// One sentence for each thing that an operator should know.
    pub fn describe(&self) -> Vec<String> {
        let Self { restored, dropped, dropped_indexes } = *self;
        let mut sentences = Vec::new();
        if restored > 0 {
            sentences.push(format!(
                "parity restores {restored} damaged record(s), so nothing is lost. Unless the machine has lost power, \
                 check the disk"
            ));
        }
        if dropped > 0 {
            let indexes = dropped_indexes.map(|(first, last)| format!(" with indexes {first} to {last}"));
            sentences.push(format!(
                "{dropped} record(s){} are dropped, because the write is incomplete. That is normal if a crash has \
                 interrupted the write, which then was not acknowledged",
                indexes.unwrap_or_default()
            ));
        }
        sentences
    }
}
