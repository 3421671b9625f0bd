//! Crash tests: a crash at every point, twice in a row. A process crash keeps unsynced writes in the page cache; a
//! power failure loses any part of them. The recovered log must always be a prefix of the records appended, contain
//! every acknowledged one, and report neither unknown records nor losses, because nothing is corrupt.

use super::*;
use crate::{
    ids::OpId,
    journal::{Recovered, Ticket},
};

/// A disk behind a page cache.
#[derive(Clone)]
pub(super) struct Cached {
    pub(super) durable: Disk,
    /// Written and not synced, oldest first.
    dirty: Vec<Atom>,
    /// Written, but the sync failed: readable, not on the disk, and not persisted by any later sync.
    stranded: Vec<Atom>,
}

/// A piece of a write that reaches the disk entirely or not at all.
#[derive(Clone)]
struct Atom {
    file: FileId,
    offset: u64,
    bytes: Bytes,
}

/// How finely writes are torn.
#[derive(Clone, Copy)]
pub(super) struct Grain {
    /// Number of atoms into which a record, slot or block is torn.
    pub(super) parts: usize,
    /// How many atoms at the start of an operation are lost or kept independently. The remaining atoms share the fate
    /// of the last independent one.
    pub(super) free: usize,
}

impl Cached {
    pub(super) fn formatted() -> Cached {
        Cached::after_power_loss(Disk::formatted())
    }

    fn after_power_loss(durable: Disk) -> Cached {
        Cached { durable, dirty: Vec::new(), stranded: Vec::new() }
    }

    /// The files as a process sees them.
    pub(super) fn seen(&self) -> Disk {
        let mut disk = self.durable.clone();
        let cached = self.stranded.iter().chain(&self.dirty);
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
        // Rewritten ranges become readable again.
        self.stranded.retain(|atom| !atom.is_covered_by(action));
    }

    /// All disk states that a crash may leave while `pending` operations are in progress.
    pub(super) fn crashes(&self, pending: &VecDeque<Output>, grain: Grain) -> Vec<Cached> {
        let mut states = Vec::new();
        for progress in 0..3 {
            let mut base = self.clone();
            let mut atoms = Vec::new();
            for output in pending {
                let Output::Disk { action, .. } = output else { continue };
                match action {
                    DiskAction::Create { file, size, head } => base.create_partly(*file, *size, head, progress),
                    DiskAction::Reuse { file, old, head } => base.reuse_partly(*file, *old, head, progress),
                    DiskAction::Write { file, writes } => atoms.extend(torn(*file, writes, grain)),
                    DiskAction::Remove { file } if progress > 0 => {
                        base.dirty.retain(|atom| atom.file != *file);
                        base.stranded.retain(|atom| atom.file != *file);
                        base.durable.perform(action);
                    }
                    DiskAction::Remove { .. } => {}
                    DiskAction::Read { .. } => unreachable!("nothing is read"),
                }
            }
            for kept in subsets(atoms.len(), grain.free) {
                let mut process_crash = base.clone();
                process_crash.dirty.extend(kept_atoms(&atoms, &kept));
                states.push(process_crash);
            }
            let mut failed_sync = base.clone();
            failed_sync.stranded.extend(atoms.iter().cloned());
            states.push(failed_sync);
            let unsynced: Vec<Atom> = base.dirty.iter().cloned().chain(atoms).collect();
            for kept in subsets(unsynced.len(), grain.free) {
                let mut power_loss = Cached::after_power_loss(base.durable.clone());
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

    /// Simulates an interrupted file creation: the file is absent, has part of its header, or is complete but its
    /// completion was not reported.
    fn create_partly(&mut self, file: FileId, size: u64, head: &Bytes, progress: usize) {
        let (size, head) = match progress {
            0 => return,
            1 => (head.len() as u64 / 2, head.slice(..head.len() / 4)),
            _ => (size, head.clone()),
        };
        self.dirty.retain(|atom| atom.file != file);
        self.stranded.retain(|atom| atom.file != file);
        self.durable.perform(&DiskAction::Create { file, size, head });
    }

    /// Simulates an interrupted reuse: the file has its old name, or has the new name and part of its header.
    fn reuse_partly(&mut self, file: FileId, old: FileId, head: &Bytes, progress: usize) {
        let head = match progress {
            0 => return,
            1 => head.slice(..head.len() / 4),
            _ => head.clone(),
        };
        self.dirty.retain(|atom| atom.file != file && atom.file != old);
        self.stranded.retain(|atom| atom.file != file && atom.file != old);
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

/// Tears a write between its records, slots and blocks, and within them.
fn torn(file: FileId, writes: &[(u64, Bytes)], grain: Grain) -> Vec<Atom> {
    let mut atoms = Vec::new();
    for (offset, bytes) in writes {
        let is_boundary = |at: &usize| {
            let head = &bytes[*at..(*at + 4).min(bytes.len())];
            *at == 0 || head == b"ioRc" || head == b"ioId"
        };
        let starts: Vec<usize> = (0..bytes.len()).step_by(8).filter(is_boundary).collect();
        for (position, start) in starts.iter().enumerate() {
            let end = starts.get(position + 1).copied().unwrap_or(bytes.len());
            let length = end - start;
            for part in 0..grain.parts {
                let range = start + length * part / grain.parts..start + length * (part + 1) / grain.parts;
                atoms.push(Atom { file, offset: offset + range.start as u64, bytes: bytes.slice(range) });
            }
        }
    }
    atoms
}

/// All subsets of the first `free` of `count` atoms. The remaining atoms are included whenever the last free atom is.
fn subsets(count: usize, free: usize) -> Vec<Vec<bool>> {
    let free = free.min(count);
    let subset = |bits: usize| (0..count).map(|atom| bits >> atom.min(free.saturating_sub(1)) & 1 == 1).collect();
    (0..1 << free).map(subset).collect()
}

fn kept_atoms(atoms: &[Atom], kept: &[bool]) -> Vec<Atom> {
    atoms.iter().zip(kept).filter(|(_, kept)| **kept).map(|(atom, _)| atom.clone()).collect()
}

/// One action of a node in a loop iteration.
#[derive(Clone)]
pub(super) enum Act {
    Append(Vec<Record>),
    Promise(View),
    Idle,
    /// A snapshot of everything so far, in three blocks.
    Snapshot(Index),
}

/// The time between loop iterations, chosen so that the slots of two rounds are written with the third.
pub(super) fn half_seal_interval(options: &JournalOptions) -> Span {
    Span(options.seal_busy().0.div_ceil(2))
}

/// Writes the next of the snapshot's three blocks, or seals the snapshot after the last one.
pub(super) fn continue_snapshot(journal: &mut Journal, out: &mut Vec<Output>) {
    match journal.draft().expect("a snapshot is being written").length {
        length @ (0 | 64) => journal.write_block(&[length as u8; 64], out),
        128 => journal.write_block(b"end", out),
        _ => journal.seal_snapshot(),
    }
}

/// What the incarnations so far have done, and what recovery must return.
#[derive(Clone)]
struct History {
    /// All records, in the order in which they were appended.
    records: Vec<Record>,
    /// Number of acknowledged records.
    vouched: usize,
    promised: View,
    wanted: View,
    incarnation: u64,
    /// The index at which a snapshot was started, and the index of the last valid snapshot.
    drafted: Index,
    based: Index,
}

/// The recovered state that an undamaged journal with exactly these records must have.
fn model(records: &[Record]) -> (BTreeMap<Index, (View, Batch, bool)>, Index) {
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
            Record::CommitIndex { index } => {
                last_committed = last_committed.max(*index);
                entries.range_mut(..=*index).for_each(|(_, entry)| entry.2 = true);
            }
            Record::Whole => {}
        }
    }
    (entries, last_committed)
}

fn is_state_of(recovered: &Recovered, records: &[Record]) -> bool {
    let (mut entries, commit_index) = model(records);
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
            vouched: 0,
            promised: View::ZERO,
            wanted: View::ZERO,
            incarnation: 0,
            drafted: Index::ZERO,
            based: Index::ZERO,
        }
    }

    /// Compares the recovered state with the history, and drops from the history what the crash has lost.
    fn reopened(&mut self, recovered: &Recovered) {
        assert!(!recovered.loss, "nothing is corrupt");
        assert!(recovered.entries.iter().all(|entry| entry.unknown.is_none() && entry.certain), "{recovered:?}");
        assert!(self.based <= recovered.base && recovered.base <= self.drafted, "{recovered:?}");
        let snapshot = recovered.snapshot.map_or(Index::ZERO, |seal| seal.index);
        assert_eq!(snapshot, recovered.base, "the snapshot at the log's base is readable");
        let prefix =
            (self.vouched..=self.records.len()).find(|length| is_state_of(recovered, &self.records[..*length]));
        let Some(prefix) = prefix else {
            panic!("{recovered:#?}\nis no prefix of {:?} beyond {}", self.records, self.vouched)
        };
        self.records.truncate(prefix);
        let promised = recovered.identity.promised;
        assert!(self.promised <= promised && promised <= self.wanted, "{promised} is not what was promised");
        assert!(recovered.identity.incarnation.0 > self.incarnation, "two incarnations have the same number");
        self.wanted = promised;
    }
}

/// Runs one incarnation after the other, with a crash at every point of each.
struct Explorer {
    options: JournalOptions,
    /// The actions of each incarnation. All but the last one crash.
    incarnations: Vec<(Vec<Act>, Grain)>,
    opened: usize,
    /// Number of segment files that were reused.
    reused: usize,
}

impl Explorer {
    fn explore(options: &JournalOptions, incarnations: Vec<(Vec<Act>, Grain)>) -> usize {
        Self::explore_all(options, incarnations).opened
    }

    fn explore_all(options: &JournalOptions, incarnations: Vec<(Vec<Act>, Grain)>) -> Explorer {
        let mut explorer = Explorer { options: options.clone(), incarnations, opened: 0, reused: 0 };
        explorer.incarnation(0, Cached::formatted(), History::new());
        explorer
    }

    fn incarnation(&mut self, number: usize, mut disk: Cached, mut history: History) {
        self.opened += 1;
        let (mut journal, recovered) = open(&mut disk.seen(), &self.options).unwrap_or_else(|error| panic!("{error}"));
        history.reopened(&recovered);
        let Some((acts, grain)) = self.incarnations.get(number).cloned() else { return };
        let mut acts = acts.into_iter();
        let mut pending = VecDeque::new();
        let mut tickets: VecDeque<(Ticket, usize, View)> = VecDeque::new();
        let mut now = Time(1);
        loop {
            for crash in disk.crashes(&pending, grain) {
                self.incarnation(number + 1, crash, history.clone());
            }
            let mut out = Vec::new();
            if let Some(Output::Disk { op, action }) = pending.pop_front() {
                let op: OpId = op;
                disk.complete(&action);
                self.reused += usize::from(matches!(action, DiskAction::Reuse { .. }));
                assert_eq!(journal.complete(now, op, DiskResult::Done, &mut out), Ok(true));
            } else if journal.wants_flush() {
                journal.flush(now, &mut out);
            } else if journal.wants_block() {
                continue_snapshot(&mut journal, &mut out);
            } else {
                match acts.next() {
                    Some(Act::Snapshot(index)) => {
                        history.drafted = index;
                        journal.draft_snapshot(index, index.0, 64, &mut out);
                    }
                    Some(Act::Append(records)) => {
                        now = now + half_seal_interval(&self.options);
                        records.into_iter().for_each(|record| {
                            history.records.push(record.clone());
                            journal.append(record);
                        });
                        tickets.push_back((journal.ticket(), history.records.len(), history.wanted));
                    }
                    Some(Act::Promise(view)) => {
                        journal.promise(view);
                        history.wanted = history.wanted.max(view);
                        tickets.push_back((journal.ticket(), history.records.len(), history.wanted));
                    }
                    Some(Act::Idle) => {
                        now = journal.deadline().expect("the journal has deferred work");
                        journal.wake(now, &mut out);
                    }
                    None => break,
                }
            }
            pending.extend(out);
            if journal.ready() && history.incarnation != recovered.identity.incarnation.0 {
                history.incarnation = recovered.identity.incarnation.0;
                // From now on the node sends messages based on what it recovered.
                history.vouched = history.vouched.max(recovered_length(&recovered, &history));
                history.promised = recovered.identity.promised;
            }
            history.based = journal.take_sealed().map_or(history.based, |seal| seal.index);
            while tickets.front().is_some_and(|(ticket, ..)| journal.covers(*ticket)) {
                let (_, records, promised) = tickets.pop_front().expect("the queue is not empty");
                history.vouched = history.vouched.max(acknowledged_count(&history.records[..records]));
                history.promised = history.promised.max(promised);
            }
        }
    }
}

/// Number of records in the history that were recovered, not counting those added by this incarnation.
fn recovered_length(recovered: &Recovered, history: &History) -> usize {
    let length =
        (history.vouched..=history.records.len()).find(|length| is_state_of(recovered, &history.records[..*length]));
    length.expect("`History::reopened` has checked this")
}

/// Number of records that get acknowledged: all except trailing commit index records.
fn acknowledged_count(records: &[Record]) -> usize {
    records.iter().rposition(|record| !matches!(record, Record::CommitIndex { .. })).map_or(0, |last| last + 1)
}

pub(super) fn rounds_of_work(first: u64) -> Vec<Act> {
    vec![
        Act::Append(vec![accepted(first, 1), accepted(first, 2)]),
        Act::Append(vec![accepted(first, 3), commit_index(1)]),
        Act::Promise(view(first + 1)),
        Act::Append(vec![commit_index(2), accepted(first + 1, 4)]),
        Act::Idle,
        Act::Append(vec![accepted(first + 1, 5)]),
    ]
}

#[test]
fn any_part_of_a_write_may_survive_a_crash() {
    let fine = Grain { parts: 3, free: 9 };
    let opened = Explorer::explore(&options(32, 4 << 10), vec![(rounds_of_work(1), fine)]);
    assert!(opened > 3000, "{opened}");
}

#[test]
fn recovery_survives_a_second_crash() {
    let coarse = Grain { parts: 1, free: 4 };
    let incarnations = vec![(rounds_of_work(1), coarse), (vec![Act::Append(vec![accepted(9, 1)])], coarse)];
    let opened = Explorer::explore(&options(32, 4 << 10), incarnations);
    assert!(opened > 10_000, "{opened}");
}

#[test]
fn recovery_survives_repeated_crashes() {
    let coarse = Grain { parts: 1, free: 2 };
    let first = (rounds_of_work(1)[..2].to_vec(), Grain { parts: 1, free: 1 });
    let opened = Explorer::explore(&options(32, 4 << 10), vec![first, (vec![], coarse), (vec![], coarse)]);
    assert!(opened > 5000, "{opened}");
}

/// A workload for segments of four records: every other round needs a new segment.
pub(super) fn rolling_work(first: u64) -> Vec<Act> {
    vec![
        Act::Append(vec![accepted(first, 1), accepted(first, 2), accepted(first, 3)]),
        Act::Append(vec![accepted(first, 4), commit_index(2), accepted(first, 5), accepted(first, 6)]),
        Act::Promise(view(first + 1)),
        Act::Append((7..14).map(|index| accepted(first + 1, index)).collect()),
        Act::Idle,
        Act::Append(vec![Record::Committed { index: Index(14), batch: batch(14, 6000) }]),
    ]
}

#[test]
fn segment_rollover_survives_a_crash_at_every_operation() {
    let fine = Grain { parts: 2, free: 6 };
    let opened = Explorer::explore(&options(4, 4 << 10), vec![(rolling_work(1), fine)]);
    assert!(opened > 2000, "{opened}");
    let coarse = Grain { parts: 1, free: 2 };
    let incarnations = vec![(rolling_work(1), coarse), (vec![Act::Append(vec![accepted(9, 1)])], coarse)];
    let opened = Explorer::explore(&options(4, 4 << 10), incarnations);
    assert!(opened > 5000, "{opened}");
}

#[test]
fn sealing_eagerly_survives_the_same_crashes() {
    let fine = Grain { parts: 1, free: 6 };
    let eager = JournalOptions { seal: Seal::Eager, ..options(32, 4 << 10) };
    let mut work = rounds_of_work(1);
    work.retain(|act| !matches!(act, Act::Idle));
    let opened = Explorer::explore(&eager, vec![(work.clone(), fine), (work, Grain { parts: 1, free: 1 })]);
    assert!(opened > 5000, "{opened}");
}

/// Two snapshots over segments of four records. Records are written while a snapshot is being written.
#[test]
fn snapshot_and_log_survive_a_crash_at_every_operation() {
    let mut work = rolling_work(1);
    work.insert(2, Act::Snapshot(Index(5)));
    work.extend([Act::Snapshot(Index(13)), Act::Append(vec![accepted(9, 15), commit_index(14)]), Act::Idle]);
    let fine = Grain { parts: 2, free: 5 };
    let opened = Explorer::explore(&options(4, 4 << 10), vec![(work.clone(), fine)]);
    assert!(opened > 2000, "{opened}");
    let coarse = Grain { parts: 1, free: 2 };
    let second_work = vec![Act::Append(vec![accepted(10, 16)]), Act::Snapshot(Index(15))];
    let opened =
        Explorer::explore(&options(4, 4 << 10), vec![(work, coarse), (second_work, Grain { parts: 1, free: 1 })]);
    assert!(opened > 5000, "{opened}");
}

fn append(indexes: core::ops::Range<u64>) -> Act {
    Act::Append(indexes.map(|index| accepted(1, index)).collect())
}

/// A workload for segments of four records. Four segments reuse the file of an earlier segment.
pub(super) fn work_on_used_segments() -> Vec<Act> {
    let mut work = vec![append(1..4), append(4..10), Act::Append(vec![commit_index(9)]), Act::Snapshot(Index(9))];
    work.extend([append(10..13), append(13..16), Act::Idle, append(16..17), Act::Append(vec![commit_index(16)])]);
    work.extend([Act::Snapshot(Index(16)), append(17..21), append(21..22), append(22..24)]);
    work
}

#[test]
fn a_reused_segment_yields_no_old_records() {
    let work = work_on_used_segments();
    let fine = Grain { parts: 2, free: 5 };
    let explored = Explorer::explore_all(&options(4, 4 << 10), vec![(work.clone(), fine)]);
    assert!(explored.opened > 2000 && explored.reused == 4, "{} {}", explored.opened, explored.reused);
    let coarse = Grain { parts: 1, free: 2 };
    let second_work = vec![append(24..30), Act::Snapshot(Index(20)), append(30..36)];
    let incarnations = vec![(work, coarse), (second_work, Grain { parts: 1, free: 1 })];
    let explored = Explorer::explore_all(&options(4, 4 << 10), incarnations);
    assert!(explored.opened > 5000, "{}", explored.opened);
}
