//! Crash tests: a crash at every point, twice in a row. A process crash keeps unsynced writes in the page cache; a
//! power failure loses any part of them. The recovered log must always be a prefix of the records appended, and contain
//! every acknowledged one. Nothing is corrupt here, so recovery must not report any corrupt or lost record.
//!
//! A *slot* is the second copy of a record's header, in the id table of a segment. A *block* is a part of a snapshot.

use super::*;
use crate::journal::{Recovered, Ticket};

/// A disk behind a page cache.
#[derive(Clone)]
pub(super) struct CachedDisk {
    pub(super) durable: Disk,
    /// Written and not synced, oldest first.
    dirty: Vec<Atom>,
    /// Writes whose sync failed. They can still be read, but they are not on the disk, and no later sync persists them.
    failed_sync_atoms: Vec<Atom>,
}

/// A part of a write that reaches the disk entirely or not at all.
#[derive(Clone)]
struct Atom {
    file: FileId,
    offset: u64,
    bytes: Bytes,
}

/// How finely writes are torn.
#[derive(Clone, Copy)]
pub(super) struct Granularity {
    /// Number of atoms into which a record, slot or block is torn.
    pub(super) atoms_per_record: usize,
    /// How many atoms at the start of an operation are lost or kept independently. The remaining atoms are lost or kept
    /// together with the last independent one.
    pub(super) independent_atoms: usize,
}

impl CachedDisk {
    pub(super) fn formatted() -> CachedDisk {
        CachedDisk::after_power_loss(Disk::formatted())
    }

    fn after_power_loss(durable: Disk) -> CachedDisk {
        CachedDisk { durable, dirty: Vec::new(), failed_sync_atoms: Vec::new() }
    }

    /// The files as a process sees them.
    pub(super) fn visible_files(&self) -> Disk {
        let mut disk = self.durable.clone();
        let cached = self.failed_sync_atoms.iter().chain(&self.dirty);
        cached.for_each(|atom| disk.write(atom.file, atom.offset, &atom.bytes));
        disk
    }

    pub(super) fn complete(&mut self, action: &DiskAction) {
        let file = match action {
            DiskAction::Reuse { old, .. } => *old,
            DiskAction::Create { file, .. } | DiskAction::Write { file, .. } | DiskAction::Remove { file } => *file,
            DiskAction::Read { .. } => unreachable!("nothing is read"),
        };
        // A sync also covers unsynced writes of earlier incarnations to the same file.
        let (synced, dirty) = core::mem::take(&mut self.dirty).into_iter().partition(|atom: &Atom| atom.file == file);
        self.dirty = dirty;
        for Atom { file, offset, bytes } in synced {
            self.durable.write(file, offset, &bytes);
        }
        self.durable.perform(action);
        // Where this action has overwritten or removed the data of a failed sync, that data is no longer visible.
        self.failed_sync_atoms.retain(|atom| !atom.is_covered_by(action));
    }

    /// All disk states that a crash may leave while `pending` operations are in progress.
    pub(super) fn possible_crash_states(
        &self,
        pending: &VecDeque<Output>,
        granularity: Granularity,
    ) -> Vec<CachedDisk> {
        let mut states = Vec::new();
        // How far a creation, reuse or removal of a file has got: 0 is not begun, 1 is halfway, 2 is complete.
        for progress in 0..3 {
            let mut base = self.clone();
            let mut atoms = Vec::new();
            for output in pending {
                let Output::Disk { action, .. } = output else { continue };
                match action {
                    DiskAction::Create { file, size, head } => base.create_partly(*file, *size, head, progress),
                    DiskAction::Reuse { file, old, head } => base.reuse_partly(*file, *old, head, progress),
                    DiskAction::Write { file, writes } => atoms.extend(split_into_atoms(*file, writes, granularity)),
                    DiskAction::Remove { file } if progress > 0 => {
                        base.dirty.retain(|atom| atom.file != *file);
                        base.failed_sync_atoms.retain(|atom| atom.file != *file);
                        base.durable.perform(action);
                    }
                    DiskAction::Remove { .. } => {}
                    DiskAction::Read { .. } => unreachable!("nothing is read"),
                }
            }
            for kept in subsets(atoms.len(), granularity.independent_atoms) {
                let mut process_crash = base.clone();
                process_crash.dirty.extend(kept_atoms(&atoms, &kept));
                states.push(process_crash);
            }
            let mut failed_sync = base.clone();
            failed_sync.failed_sync_atoms.extend(atoms.iter().cloned());
            states.push(failed_sync);
            let unsynced: Vec<Atom> = base.dirty.iter().cloned().chain(atoms).collect();
            for kept in subsets(unsynced.len(), granularity.independent_atoms) {
                let mut power_loss = CachedDisk::after_power_loss(base.durable.clone());
                for atom in kept_atoms(&unsynced, &kept) {
                    power_loss.durable.write(atom.file, atom.offset, &atom.bytes);
                }
                states.push(power_loss);
            }
            let changes_directory = |output: &Output| {
                let Output::Disk { action, .. } = output else { return false };
                matches!(action, DiskAction::Create { .. } | DiskAction::Reuse { .. } | DiskAction::Remove { .. })
            };
            if !pending.iter().any(changes_directory) {
                break;
            }
        }
        states
    }

    /// Simulates an interrupted file creation. Depending on `progress`, the file is absent, has part of its header, or
    /// is complete, although the journal has not yet learned of the completion.
    fn create_partly(&mut self, file: FileId, size: u64, head: &Bytes, progress: usize) {
        let (size, head) = match progress {
            0 => return,
            1 => (head.len() as u64 / 2, head.slice(..head.len() / 4)),
            _ => (size, head.clone()),
        };
        self.dirty.retain(|atom| atom.file != file);
        self.failed_sync_atoms.retain(|atom| atom.file != file);
        self.durable.perform(&DiskAction::Create { file, size, head });
    }

    /// Simulates a crash while the file of an old segment is reused for a new one. Depending on `progress`, the file
    /// has its old name, or the new name and part of the new header, or the new name and all of the new header.
    fn reuse_partly(&mut self, file: FileId, old: FileId, head: &Bytes, progress: usize) {
        let head = match progress {
            0 => return,
            1 => head.slice(..head.len() / 4),
            _ => head.clone(),
        };
        self.dirty.retain(|atom| atom.file != file && atom.file != old);
        self.failed_sync_atoms.retain(|atom| atom.file != file && atom.file != old);
        self.durable.perform(&DiskAction::Reuse { file, old, head });
    }
}

impl Atom {
    fn is_covered_by(&self, action: &DiskAction) -> bool {
        let end = self.offset + self.bytes.len() as u64;
        match action {
            DiskAction::Reuse { file, old, .. } => [*file, *old].contains(&self.file),
            DiskAction::Create { file, .. } | DiskAction::Remove { file } => *file == self.file,
            DiskAction::Write { file, writes } => {
                let covers = |(at, bytes): &(u64, Bytes)| *at <= self.offset && end <= *at + bytes.len() as u64;
                *file == self.file && writes.iter().any(covers)
            }
            DiskAction::Read { .. } => false,
        }
    }
}

/// Splits a write into its records, slots and blocks, and each of those into atoms.
fn split_into_atoms(file: FileId, writes: &[(u64, Bytes)], granularity: Granularity) -> Vec<Atom> {
    let mut atoms = Vec::new();
    for (offset, bytes) in writes {
        let is_boundary = |at: &usize| {
            let head = &bytes[*at..(*at + 4).min(bytes.len())];
            *at == 0 || head == b"ioRc" || head == b"ioId" || head == b"ioPy"
        };
        let starts: Vec<usize> = (0..bytes.len()).step_by(8).filter(is_boundary).collect();
        for (position, start) in starts.iter().enumerate() {
            let end = starts.get(position + 1).copied().unwrap_or(bytes.len());
            let length = end - start;
            for part in 0..granularity.atoms_per_record {
                let range = start + length * part / granularity.atoms_per_record
                    ..start + length * (part + 1) / granularity.atoms_per_record;
                atoms.push(Atom { file, offset: offset + range.start as u64, bytes: bytes.slice(range) });
            }
        }
    }
    atoms
}

/// All subsets of `count` atoms in which only the first `independent_atoms` vary independently. The remaining atoms are
/// included whenever the last independent atom is.
fn subsets(count: usize, independent_atoms: usize) -> Vec<Vec<bool>> {
    let independent_atoms = independent_atoms.min(count);
    let subset =
        |bits: usize| (0..count).map(|atom| bits >> atom.min(independent_atoms.saturating_sub(1)) & 1 == 1).collect();
    (0..1 << independent_atoms).map(subset).collect()
}

fn kept_atoms(atoms: &[Atom], kept: &[bool]) -> Vec<Atom> {
    atoms.iter().zip(kept).filter(|(_, kept)| **kept).map(|(atom, _)| atom.clone()).collect()
}

/// One action of a node in a loop iteration.
#[derive(Clone)]
pub(super) enum Action {
    Append(Vec<Record>),
    Promise(View),
    /// Waits until the journal's deadline, and wakes the journal.
    Idle,
    /// Takes a snapshot at this index, in three blocks.
    Snapshot(Index),
}

/// The time between loop iterations, chosen so that every second group commit also writes the pending slots.
/// The journal calls that write of slots a *seal*.
pub(super) fn half_seal_interval(options: &JournalOptions) -> Nanos {
    Nanos(options.seal_delay_under_load().0.div_ceil(2))
}

/// Writes the next of the snapshot's three blocks, or finalizes the snapshot after the last block.
pub(super) fn continue_snapshot(journal: &mut Journal, out: &mut Vec<Output>) {
    match journal.partial_snapshot().expect("a snapshot is being written").length {
        length @ (0 | 64) => journal.add_block(&[length as u8; 64]),
        128 => journal.add_block(b"end"),
        _ => return journal.finalize_snapshot(),
    }
    journal.write_blocks(Time::ZERO, out);
}

/// The writes of all incarnations so far. They determine the states that recovery may return.
#[derive(Clone)]
struct History {
    /// All records, in the order in which they were appended.
    records: Vec<Record>,
    /// Number of acknowledged records.
    acknowledged: usize,
    /// The highest promise that the journal has reported as durable.
    promised: View,
    /// The highest promise that was given to the journal, durable or not.
    requested_promise: View,
    /// The number of the last incarnation that became ready.
    incarnation: u64,
    /// The index of the last snapshot that was started.
    started_snapshot: Index,
    /// The index of the last snapshot that the journal has reported as complete.
    finalized_snapshot: Index,
}

/// What recovery must return for an intact journal with exactly these records: the entries and the commit index. Each
/// entry has its view, its batch, and whether it is committed.
fn expected_recovery(records: &[Record]) -> (BTreeMap<Index, (View, Batch, bool)>, Index) {
    let mut entries: BTreeMap<Index, (View, Batch, bool)> = BTreeMap::new();
    let mut last_committed = Index(0);
    for record in records {
        match record {
            Record::Accepted { view, index, batch } => {
                let entry = entries.entry(*index).or_insert_with(|| (*view, batch.clone(), false));
                if !entry.2 {
                    *entry = (*view, batch.clone(), false);
                }
            }
            Record::Committed { index, batch } => {
                entries.insert(*index, (View::ZERO, batch.clone(), true));
            }
            Record::CommitIndex { index, .. } => {
                last_committed = last_committed.max(*index);
                entries.range_mut(..=*index).for_each(|(_, entry)| entry.2 = true);
            }
        }
    }
    (entries, last_committed)
}

fn matches_model(recovered: &Recovered, records: &[Record]) -> bool {
    let (mut entries, commit_index) = expected_recovery(records);
    entries = entries.split_off(&recovered.base.next());
    recovered.commit_index == commit_index.max(recovered.base)
        && recovered.entries.len() == entries.len()
        && recovered.entries.iter().zip(entries).all(|(found, (index, (view, batch, committed)))| {
            found.index == index && found.accepted == Some((view, batch)) && found.committed == committed
        })
}

impl History {
    fn new() -> Self {
        Self {
            records: Vec::new(),
            acknowledged: 0,
            promised: View::ZERO,
            requested_promise: View::ZERO,
            incarnation: 0,
            started_snapshot: Index::ZERO,
            finalized_snapshot: Index::ZERO,
        }
    }

    fn batches(&self) -> Vec<(Index, Batch)> {
        expected_recovery(&self.records).0.into_iter().map(|(index, (_, batch, _))| (index, batch)).collect()
    }

    /// Compares the recovered state with the history. Then truncates the history to the records that survived.
    fn check_after_reopen(&mut self, recovered: &Recovered) {
        assert!(!recovered.has_loss(), "nothing is corrupt");
        assert!(recovered.entries.iter().all(|entry| entry.unknown.is_none() && entry.certain), "{recovered:?}");
        assert!(self.finalized_snapshot <= recovered.base && recovered.base <= self.started_snapshot, "{recovered:?}");
        let snapshot = recovered.snapshot.map_or(Index::ZERO, |meta| meta.index);
        assert_eq!(snapshot, recovered.base, "the snapshot at the log's base is readable");
        let prefix =
            (self.acknowledged..=self.records.len()).find(|length| matches_model(recovered, &self.records[..*length]));
        let Some(prefix) = prefix else {
            panic!("{recovered:#?}\nis not a prefix of {:?} with at least {} records", self.records, self.acknowledged)
        };
        self.records.truncate(prefix);
        let promised = recovered.identity.promised;
        assert!(self.promised <= promised && promised <= self.requested_promise, "{promised} is not what was promised");
        assert!(recovered.identity.incarnation.0 > self.incarnation, "two incarnations have the same number");
        self.requested_promise = promised;
    }
}

/// Runs one incarnation after the other, with a crash at every point of each.
struct Explorer {
    options: JournalOptions,
    /// The actions of each incarnation that crashes. One more incarnation follows, which only recovers.
    incarnations: Vec<(Vec<Action>, Granularity)>,
    /// Number of times that a journal was opened.
    open_count: usize,
    /// Number of segment files that were reused.
    reuse_count: usize,
    /// Recovery is checked after every first crash, but only one in this many is followed by further crashes.
    stride: usize,
    /// Number of first crashes so far.
    first_crash_count: usize,
}

/// The stride of the tests that run by default. Their nightly versions explore every pair of crashes.
const SAMPLE_STRIDE: usize = 7;

impl Explorer {
    /// Explores all crashes, and returns the number of times that a journal was opened.
    fn explore(options: &JournalOptions, incarnations: Vec<(Vec<Action>, Granularity)>) -> usize {
        Self::explore_with_counters(options, incarnations).open_count
    }

    /// Explores all crashes, and returns the explorer with its counters.
    fn explore_with_counters(options: &JournalOptions, incarnations: Vec<(Vec<Action>, Granularity)>) -> Explorer {
        Self::explore_with_stride(options, incarnations, 1)
    }

    fn explore_with_stride(
        options: &JournalOptions,
        incarnations: Vec<(Vec<Action>, Granularity)>,
        stride: usize,
    ) -> Explorer {
        let mut explorer = Explorer {
            options: options.clone(),
            incarnations,
            open_count: 0,
            reuse_count: 0,
            stride,
            first_crash_count: 0,
        };
        explorer.run_incarnation(0, CachedDisk::formatted(), History::new());
        explorer
    }

    fn run_incarnation(&mut self, number: usize, mut disk: CachedDisk, mut history: History) {
        self.open_count += 1;
        let (mut journal, recovered) =
            open(&mut disk.visible_files(), &self.options).unwrap_or_else(|error| panic!("{error}"));
        history.check_after_reopen(&recovered);
        if number == 1 {
            self.first_crash_count += 1;
            if !self.first_crash_count.is_multiple_of(self.stride) {
                return;
            }
        }
        let Some((actions, granularity)) = self.incarnations.get(number).cloned() else { return };
        let mut actions = actions.into_iter();
        let mut pending = VecDeque::new();
        // Each ticket is stored with the state that it covers: the number of records in the history, and the promise.
        let mut tickets: VecDeque<(Ticket, usize, View)> = VecDeque::new();
        let mut now = Time(1);
        loop {
            for crash in disk.possible_crash_states(&pending, granularity) {
                self.run_incarnation(number + 1, crash, history.clone());
            }
            let mut out = Vec::new();
            if let Some(Output::Disk { op, action }) = pending.pop_front() {
                disk.complete(&action);
                self.reuse_count += usize::from(matches!(action, DiskAction::Reuse { .. }));
                assert_eq!(journal.complete(now, op, DiskResult::Done, &mut out), Ok(true));
            } else if journal.wants_flush() {
                journal.flush(now, &mut out);
            } else if journal.wants_block() {
                continue_snapshot(&mut journal, &mut out);
            } else {
                match actions.next() {
                    Some(Action::Snapshot(index)) => {
                        history.started_snapshot = index;
                        journal.start_snapshot(index, (index.0, log_hash(&history.batches(), index)), 64, &mut out);
                    }
                    Some(Action::Append(records)) => {
                        now = now + half_seal_interval(&self.options);
                        records.into_iter().for_each(|record| {
                            history.records.push(record.clone());
                            journal.append(with_hash(record, &history.batches()));
                        });
                        tickets.push_back((journal.ticket(), history.records.len(), history.requested_promise));
                    }
                    Some(Action::Promise(view)) => {
                        journal.promise(view);
                        history.requested_promise = history.requested_promise.max(view);
                        tickets.push_back((journal.ticket(), history.records.len(), history.requested_promise));
                    }
                    Some(Action::Idle) => {
                        now = journal.deadline().expect("the journal has deferred work");
                        journal.wake(now, &mut out);
                    }
                    None => break,
                }
            }
            pending.extend(out);
            if journal.is_ready() && history.incarnation != recovered.identity.incarnation.0 {
                history.incarnation = recovered.identity.incarnation.0;
                // From now on the node sends messages based on what it recovered.
                history.acknowledged = history.acknowledged.max(recovered_length(&recovered, &history));
                history.promised = recovered.identity.promised;
            }
            history.finalized_snapshot =
                journal.take_finalized_snapshot().map_or(history.finalized_snapshot, |meta| meta.index);
            while tickets.front().is_some_and(|(ticket, ..)| journal.is_durable(*ticket)) {
                let (_, length, promised) = tickets.pop_front().expect("the queue is not empty");
                history.acknowledged = history.acknowledged.max(acknowledged_count(&history.records[..length]));
                history.promised = history.promised.max(promised);
            }
        }
    }
}

/// How many records at the start of the history were recovered. Records appended by this incarnation do not count.
fn recovered_length(recovered: &Recovered, history: &History) -> usize {
    let length = (history.acknowledged..=history.records.len())
        .find(|length| matches_model(recovered, &history.records[..*length]));
    length.expect("`History::check_after_reopen` has checked this")
}

/// How many of `records` are acknowledged once their ticket is durable: all except trailing commit index records.
fn acknowledged_count(records: &[Record]) -> usize {
    records.iter().rposition(|record| !matches!(record, Record::CommitIndex { .. })).map_or(0, |last| last + 1)
}

/// A short workload in two views. `first` is the round number (the term, in Raft) of the first view.
pub(super) fn basic_workload(first: u64) -> Vec<Action> {
    vec![
        Action::Append(vec![accepted(first, 1), accepted(first, 2)]),
        Action::Append(vec![accepted(first, 3), commit_index(1)]),
        Action::Promise(view(first + 1)),
        Action::Append(vec![commit_index(2), accepted(first + 1, 4)]),
        Action::Idle,
        Action::Append(vec![accepted(first + 1, 5)]),
    ]
}

#[test]
fn any_part_of_a_write_may_survive_a_crash() {
    let fine = Granularity { atoms_per_record: 3, independent_atoms: 9 };
    let open_count = Explorer::explore(&options(32, 4 << 10), vec![(basic_workload(1), fine)]);
    assert!(open_count > 3000, "{open_count}");
}

/// Explores two crashes in a row, and returns the number of times that a journal was opened.
fn crash_twice_in_basic_workload(stride: usize) -> usize {
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 4 };
    let incarnations = vec![(basic_workload(1), coarse), (vec![Action::Append(vec![accepted(9, 1)])], coarse)];
    Explorer::explore_with_stride(&options(32, 4 << 10), incarnations, stride).open_count
}

#[test]
fn recovery_survives_a_second_crash() {
    crash_twice_in_basic_workload(SAMPLE_STRIDE);
}

#[test]
#[ignore = "nightly"]
fn recovery_survives_every_pair_of_crashes() {
    let open_count = crash_twice_in_basic_workload(1);
    assert!(open_count > 10_000, "{open_count}");
}

#[test]
#[ignore = "nightly"]
fn recovery_survives_repeated_crashes() {
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 2 };
    let first = (basic_workload(1)[..2].to_vec(), Granularity { atoms_per_record: 1, independent_atoms: 1 });
    let open_count = Explorer::explore(&options(32, 4 << 10), vec![first, (vec![], coarse), (vec![], coarse)]);
    assert!(open_count > 5000, "{open_count}");
}

/// A workload for segments of four records: every second group commit needs a new segment. `first` is the round number
/// of the first view.
pub(super) fn rollover_workload(first: u64) -> Vec<Action> {
    vec![
        Action::Append(vec![accepted(first, 1), accepted(first, 2), accepted(first, 3)]),
        Action::Append(vec![accepted(first, 4), commit_index(2), accepted(first, 5), accepted(first, 6)]),
        Action::Promise(view(first + 1)),
        Action::Append((7..14).map(|index| accepted(first + 1, index)).collect()),
        Action::Idle,
        Action::Append(vec![Record::Committed { index: Index(14), batch: batch(14, 6000) }]),
    ]
}

#[test]
fn segment_rollover_survives_a_crash_at_every_operation() {
    let fine = Granularity { atoms_per_record: 2, independent_atoms: 6 };
    let open_count = Explorer::explore(&options(4, 4 << 10), vec![(rollover_workload(1), fine)]);
    assert!(open_count > 2000, "{open_count}");
    crash_twice_in_rollover_workload(SAMPLE_STRIDE);
}

#[test]
#[ignore = "nightly"]
fn segment_rollover_survives_every_pair_of_crashes() {
    let open_count = crash_twice_in_rollover_workload(1);
    assert!(open_count > 5000, "{open_count}");
}

/// Explores two crashes in a row, and returns the number of times that a journal was opened.
fn crash_twice_in_rollover_workload(stride: usize) -> usize {
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 2 };
    let incarnations = vec![(rollover_workload(1), coarse), (vec![Action::Append(vec![accepted(9, 1)])], coarse)];
    Explorer::explore_with_stride(&options(4, 4 << 10), incarnations, stride).open_count
}

#[test]
#[ignore = "nightly"]
fn sealing_eagerly_survives_the_same_crashes() {
    let fine = Granularity { atoms_per_record: 1, independent_atoms: 6 };
    let eager = JournalOptions { seal: Seal::Eager, ..options(32, 4 << 10) };
    let mut workload = basic_workload(1);
    workload.retain(|action| !matches!(action, Action::Idle));
    let open_count = Explorer::explore(
        &eager,
        vec![(workload.clone(), fine), (workload, Granularity { atoms_per_record: 1, independent_atoms: 1 })],
    );
    assert!(open_count > 5000, "{open_count}");
}

/// Parity restores some of the torn rounds, and must never bring back a record that an earlier start has dropped.
#[test]
fn rounds_with_parity_survive_the_same_crashes() {
    let with_parity = |records| JournalOptions { has_parity: true, ..options(records, 4 << 10) };
    let fine = Granularity { atoms_per_record: 2, independent_atoms: 6 };
    let open_count = Explorer::explore(&with_parity(4), vec![(rollover_workload(1), fine)]);
    assert!(open_count > 2000, "{open_count}");
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 4 };
    let incarnations = vec![(basic_workload(1), coarse), (vec![Action::Append(vec![accepted(9, 1)])], coarse)];
    Explorer::explore_with_stride(&with_parity(32), incarnations, SAMPLE_STRIDE);
}

/// Takes two snapshots in a log whose segments hold four records. Records are written while a snapshot is being
/// written.
fn two_snapshots_workload() -> Vec<Action> {
    let mut workload = rollover_workload(1);
    workload.insert(2, Action::Snapshot(Index(5)));
    workload.extend([
        Action::Snapshot(Index(13)),
        Action::Append(vec![accepted(9, 15), commit_index(14)]),
        Action::Idle,
    ]);
    workload
}

#[test]
fn snapshot_and_log_survive_a_crash_at_every_operation() {
    let fine = Granularity { atoms_per_record: 2, independent_atoms: 5 };
    let open_count = Explorer::explore(&options(4, 4 << 10), vec![(two_snapshots_workload(), fine)]);
    assert!(open_count > 2000, "{open_count}");
    crash_twice_in_two_snapshots_workload(SAMPLE_STRIDE);
}

#[test]
#[ignore = "nightly"]
fn snapshot_and_log_survive_every_pair_of_crashes() {
    let open_count = crash_twice_in_two_snapshots_workload(1);
    assert!(open_count > 5000, "{open_count}");
}

/// Explores two crashes in a row, and returns the number of times that a journal was opened.
fn crash_twice_in_two_snapshots_workload(stride: usize) -> usize {
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 2 };
    let second_workload = vec![Action::Append(vec![accepted(10, 16)]), Action::Snapshot(Index(15))];
    let incarnations = vec![
        (two_snapshots_workload(), coarse),
        (second_workload, Granularity { atoms_per_record: 1, independent_atoms: 1 }),
    ];
    Explorer::explore_with_stride(&options(4, 4 << 10), incarnations, stride).open_count
}

fn append(indexes: core::ops::Range<u64>) -> Action {
    Action::Append(indexes.map(|index| accepted(1, index)).collect())
}

/// A workload for segments of four records. Four segments reuse the file of an earlier segment.
pub(super) fn segment_reuse_workload() -> Vec<Action> {
    let mut workload =
        vec![append(1..4), append(4..10), Action::Append(vec![commit_index(9)]), Action::Snapshot(Index(9))];
    workload.extend([
        append(10..13),
        append(13..16),
        Action::Idle,
        append(16..17),
        Action::Append(vec![commit_index(16)]),
    ]);
    workload.extend([Action::Snapshot(Index(16)), append(17..21), append(21..22), append(22..24)]);
    workload
}

#[test]
#[ignore = "nightly"]
fn a_reused_segment_yields_no_old_records() {
    let workload = segment_reuse_workload();
    let fine = Granularity { atoms_per_record: 2, independent_atoms: 5 };
    let explored = Explorer::explore_with_counters(&options(4, 4 << 10), vec![(workload.clone(), fine)]);
    assert!(
        explored.open_count > 2000 && explored.reuse_count == 4,
        "{} {}",
        explored.open_count,
        explored.reuse_count
    );
    let coarse = Granularity { atoms_per_record: 1, independent_atoms: 2 };
    let second_workload = vec![append(24..30), Action::Snapshot(Index(20)), append(30..36)];
    let incarnations =
        vec![(workload, coarse), (second_workload, Granularity { atoms_per_record: 1, independent_atoms: 1 })];
    let explored = Explorer::explore_with_counters(&options(4, 4 << 10), incarnations);
    assert!(explored.open_count > 5000, "{}", explored.open_count);
}
