//! Tests of the journal, on a disk in memory that can crash between any two bytes.

mod any_format;
mod basic;
mod crash;
mod corruption_model;
mod full;
mod last_round;
mod recovered_state;
mod opening;
mod corruption;
mod rounds;
mod reading;
mod recovery_table;
mod transient;

use super::{Journal, JournalError, Record, Recovered, format, record::footprint};
use crate::{
    batch::{Batch, BatchBuilder, Command, Timestamp},
    configuration::{Configuration, ConfigurationSpec},
    ids::{DataDirectoryId, Index, NodeId, Sequence, SessionId, View},
    interface::{DiskAction, DiskError, DiskResult, FileId, NodeEvent, Output, ReadDisk},
    journal::{JournalOptions, Seal},
    message::Unknown,
    time::{Nanos, Time},
};
use alloc::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    vec,
    vec::Vec,
};
use bytes::Bytes;

/// Files in memory.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Disk {
    files: BTreeMap<FileId, Rc<Vec<u8>>>,
    /// Ranges whose reads fail.
    unreadable_ranges: Vec<(FileId, u64, u64)>,
}

impl ReadDisk for Disk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        Ok(self.files.iter().map(|(file, bytes)| (*file, bytes.len() as u64)).collect())
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let end = offset + length as u64;
        if self.unreadable_ranges.iter().any(|(bad, from, to)| *bad == file && *from < end && offset < *to) {
            return Err(DiskError::Io);
        }
        let bytes = self.files.get(&file).ok_or(DiskError::Io)?;
        let from = bytes.len().min(offset as usize);
        Ok(bytes[from..bytes.len().min(end as usize)].to_vec())
    }
}

impl Disk {
    /// A formatted directory.
    fn formatted() -> Disk {
        let mut disk = Disk::default();
        for action in format(NODE, DIRECTORY_ID, &configuration()) {
            disk.perform(&action);
        }
        disk
    }

    fn perform(&mut self, action: &DiskAction) {
        match action {
            DiskAction::Create { file, size, head } => {
                let mut bytes = head.to_vec();
                bytes.resize(*size as usize, 0);
                self.files.insert(*file, Rc::new(bytes));
            }
            DiskAction::Reuse { file, old, head } => {
                let content = self.files.remove(old).expect("only existing files are reused");
                self.files.insert(*file, content);
                self.write(*file, 0, head);
            }
            DiskAction::Write { file, writes } => {
                for (offset, bytes) in writes {
                    self.write(*file, *offset, bytes);
                }
            }
            DiskAction::Remove { file } => {
                self.files.remove(file);
            }
            DiskAction::Read { .. } => unreachable!("these tests request no reads"),
        }
    }

    fn write(&mut self, file: FileId, offset: u64, bytes: &[u8]) {
        let content = Rc::make_mut(self.files.get_mut(&file).expect("only files that exist are written"));
        content.resize(content.len().max(offset as usize + bytes.len()), 0);
        content[offset as usize..][..bytes.len()].copy_from_slice(bytes);
    }
}

const NODE: NodeId = NodeId(1);
const DIRECTORY_ID: DataDirectoryId = DataDirectoryId(0x1234_5678_9abc_def0_0fed_cba9_8765_4321);

fn configuration() -> Configuration {
    let members = vec![NodeId(0), NodeId(1), NodeId(2)];
    let spec = ConfigurationSpec { members, history_bytes: 256 << 20, ..Default::default() };
    Configuration::new(spec).unwrap()
}

/// Options for segments that hold `records` records, in a data area of `bytes` bytes. Rounds have no trailers, so
/// that tests can compute the offsets of records.
fn options(records: u32, bytes: u64) -> JournalOptions {
    let data_offset = super::segment::data_offset(records);
    JournalOptions {
        segment_bytes: data_offset + bytes,
        segment_records: records,
        log_bytes: None,
        seal: Seal::Lazy,
        has_parity: false,
        seal_idle: Nanos::millis(5),
    }
}

fn open(disk: &mut Disk, options: &JournalOptions) -> Result<(Journal, Recovered), JournalError> {
    Journal::open(NODE, configuration().genesis_hash(), options.clone(), disk)
}

/// A journal, its disk, and the pending disk operations.
#[derive(Clone)]
struct Harness {
    journal: Journal,
    recovered: Recovered,
    disk: Disk,
    now: Time,
    pending: VecDeque<Output>,
    /// Every batch ever appended, with its index.
    written_batches: Vec<(Index, Batch)>,
    /// Number of segment files created in this incarnation, not counting reused ones.
    segments_created: usize,
}

impl Harness {
    fn open(mut disk: Disk, options: &JournalOptions) -> Harness {
        let (journal, recovered) = open(&mut disk, options).unwrap_or_else(|error| panic!("{error}"));
        Harness {
            journal,
            recovered,
            disk,
            now: Time(1),
            pending: VecDeque::new(),
            written_batches: Vec::new(),
            segments_created: 0,
        }
    }

    /// Opens the journal and performs its disk operations until it is ready.
    fn open_until_ready(disk: Disk, options: &JournalOptions) -> Harness {
        let mut harness = Harness::open(disk, options);
        harness.settle();
        assert!(harness.journal.is_ready());
        harness
    }

    fn flush(&mut self) {
        let mut out = Vec::new();
        self.journal.flush(self.now, &mut out);
        out.retain(|output| !matches!(output, Output::Event(NodeEvent::LastRoundDamaged(_))));
        self.pending.extend(out);
    }

    /// Performs the oldest pending operation and reports its completion. Returns false if there is none.
    fn complete_next_operation(&mut self) -> bool {
        let is_removal = |output: &&Output| matches!(output, Output::Disk { action: DiskAction::Remove { .. }, .. });
        assert!(self.pending.iter().filter(is_removal).count() <= 1, "files are removed one at a time");
        let Some(Output::Disk { op, action }) = self.pending.pop_front() else { return false };
        self.segments_created += usize::from(matches!(action, DiskAction::Create { file: FileId::Segment(_), .. }));
        self.disk.perform(&action);
        let mut out = Vec::new();
        assert_eq!(self.journal.complete(self.now, op, DiskResult::Done, &mut out), Ok(true));
        self.pending.extend(out);
        true
    }

    /// Flushes and performs operations until none is pending. Work that waits for the journal's deadline is not done.
    fn settle(&mut self) {
        loop {
            while self.complete_next_operation() {}
            if !self.journal.wants_flush() {
                return;
            }
            self.flush();
        }
    }

    /// Advances the clock from deadline to deadline, until the journal has no deferred work.
    fn run_until_idle(&mut self) {
        while let Some(due) = self.journal.deadline() {
            self.now = self.now.max(due);
            let mut out = Vec::new();
            self.journal.wake(self.now, &mut out);
            self.pending.extend(out);
            self.settle();
        }
    }

    fn append(&mut self, record: Record) {
        if let Record::Accepted { index, batch, .. } | Record::Committed { index, batch } = &record {
            self.written_batches.push((*index, batch.clone()));
        }
        self.journal.append(with_hash(record, &self.written_batches));
    }

    fn begin_close(&mut self) {
        let mut out = Vec::new();
        assert!(!self.journal.close(self.now, &mut out));
        self.pending.extend(out);
    }

    /// Shuts the journal down cleanly.
    fn close(&mut self) {
        self.run_until_idle();
        self.begin_close();
        self.settle();
    }

    /// Appends these records, each in its own round (group commit). The rounds are so far apart that each round also
    /// writes the id slot (the second copy of the header) of the previous round's record.
    fn append_in_group_commits(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            self.now = self.now + self.journal.options.seal_delay_under_load();
            self.append(record);
            self.settle();
        }
    }

    /// Starts a snapshot. The operation that creates its file is then the last in `pending`.
    fn start_snapshot(&mut self, index: u64) {
        let mut out = Vec::new();
        self.journal.start_snapshot(Index(index), (index, log_hash(&self.written_batches, Index(index))), 64, &mut out);
        self.pending.extend(out);
    }

    /// Takes a snapshot without content.
    fn snapshot(&mut self, index: u64) {
        self.start_snapshot(index);
        self.settle();
        self.journal.finalize_snapshot();
        self.settle();
    }

    /// Reopens the same directory as it is.
    fn reopen(self, options: &JournalOptions) -> Harness {
        Harness { written_batches: self.written_batches, ..Harness::open_until_ready(self.disk, options) }
    }
}

fn view(round: u64) -> View {
    View { round, node: NodeId((round % 3) as u8) }
}

/// A batch that differs for every `tag`, with a payload of `length` bytes.
fn batch(tag: u64, length: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(&Command::Request {
        session: SessionId { index: Index(1), position: 0 },
        sequence: Sequence(tag),
        acked: Sequence(0),
        payload: Bytes::from(vec![tag as u8; length]),
    });
    builder.finish(Timestamp::without_leader(Time(tag)))
}

fn accepted(view_round: u64, index: u64) -> Record {
    Record::Accepted { view: view(view_round), index: Index(index), batch: batch(view_round * 1000 + index, 8) }
}

/// A commit record, which gets its hash from [`with_hash`].
fn commit_index(index: u64) -> Record {
    Record::CommitIndex { index: Index(index), hash: 0, state: None }
}

/// The log hash of the newest batches in `written`.
fn log_hash(written: &[(Index, Batch)], index: Index) -> u64 {
    let newest = BTreeMap::from_iter(written.iter().map(|(index, batch)| (*index, batch.digest())));
    newest.range(..=index).fold(0, |hash, (_, digest)| digest.chain(hash))
}

fn with_hash(record: Record, written: &[(Index, Batch)]) -> Record {
    match record {
        Record::CommitIndex { index, hash: 0, state } => {
            Record::CommitIndex { index, hash: log_hash(written, index), state }
        }
        record => record,
    }
}
