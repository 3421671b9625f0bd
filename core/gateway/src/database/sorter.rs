//! Sorts the rows of etcd's bucket of keys in bounded memory, and without a disk.
//!
//! The input is read in several passes. Each pass keeps the lowest rows that fit into the memory, from where the
//! previous pass has stopped. Whenever the memory is full, the pass gives up its highest row, and ignores all higher
//! ones from then on.

use iosdb_core::Revision;
use iosdb_store::Provenance;
use std::collections::BTreeMap;

/// The memory that a row takes in the map, apart from its content.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The key of a row in etcd's bucket of keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct RowKey {
    pub revision: Revision,
    /// Distinguishes the rows of one revision.
    pub counter: u64,
}

impl RowKey {
    pub fn to_bytes(self) -> Vec<u8> {
        [&self.revision.0.to_be_bytes()[..], b"_", &self.counter.to_be_bytes()].concat()
    }
}

pub struct Row {
    /// The encoded `KeyValue`. It is left empty if only its length is needed.
    pub content: Vec<u8>,
    pub length: usize,
    pub provenance: Provenance,
}

impl Row {
    fn memory_bytes(&self) -> usize {
        ROW_OVERHEAD_BYTES + self.content.len()
    }
}

pub struct Sorter {
    rows: BTreeMap<RowKey, Row>,
    bytes: usize,
    bytes_max: usize,
    /// Where the current pass begins.
    start: RowKey,
    /// The lowest row that is left for the next pass, if there is one.
    next_start: Option<RowKey>,
}

impl Sorter {
    /// The sorter holds at most `bytes_max`, or a single row.
    pub fn new(bytes_max: usize) -> Self {
        Self { rows: BTreeMap::new(), bytes: 0, bytes_max, start: RowKey::default(), next_start: None }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the current pass takes this row.
    pub fn accepts(&self, key: RowKey) -> bool {
        key >= self.start && self.next_start.is_none_or(|next_start| key < next_start)
    }

    pub fn insert(&mut self, key: RowKey, row: Row) {
        self.bytes += row.memory_bytes();
        self.rows.insert(key, row);
        while self.bytes > self.bytes_max
            && self.rows.len() > 1
            && let Some((highest, row)) = self.rows.pop_last()
        {
            self.bytes -= row.memory_bytes();
            self.next_start = Some(highest);
        }
    }

    /// Ends a pass. Returns whether another one is needed, once all rows of this one are [taken](Self::pop).
    pub fn end_pass(&mut self) -> bool {
        let Some(start) = self.next_start.take() else { return false };
        self.start = start;
        true
    }

    /// Takes the lowest row.
    pub fn pop(&mut self) -> Option<(RowKey, Row)> {
        self.rows.pop_first().inspect(|(_, row)| self.bytes -= row.memory_bytes())
    }
}
