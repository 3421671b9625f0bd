//! Randomized tests of transient corruption, as with a loose cable or a file that an operator puts back.
//!
//! The meaning of a commit index record depends on the records before it. Yet the commit index record must commit the
//! same batches each time the journal is opened. This must hold no matter which of the earlier records were readable
//! when it was written, and which are readable now.

use super::{
    super::{
        record::{Header, SLOT_BYTES, SLOT_MAGIC},
        segment::slot_offset,
    },
    *,
};
use crate::journal::RecoveredEntry;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const SEGMENT_RECORDS: u32 = 12;

/// Corruption that recovery is guaranteed to detect. A record is *sealed* once its slot is durable. The slot is a
/// second copy of the record's header, in the segment's id table.
#[derive(Clone, Copy, Debug)]
enum Corruption {
    /// A whole segment file is missing.
    Segment(u64),
    /// The end of a sealed record is corrupt, but its slot is intact.
    Body(Header),
    /// Both the header and the slot of a sealed record are corrupt.
    Record(Header),
}

/// The life of a member that repeatedly opens its journal, uses the journal as a replica would, and crashes.
struct History {
    rng: ChaCha8Rng,
    /// The disk without the corruption.
    disk: Disk,
    corruption: Vec<Corruption>,
    /// The batch of each index that the member has ever considered committed, from index 1 on.
    chosen: Vec<Batch>,
    /// The highest index ever appended.
    last_index: u64,
    batches_built: u64,
}

impl History {
    /// Opens the journal from a corrupted copy of the disk. Later writes go to the intact disk.
    fn open(&self) -> Harness {
        let mut corrupted = self.disk.clone();
        for corruption in &self.corruption {
            let mut overwrite = |header: &Header, offset: u64| {
                if corrupted.files.contains_key(&FileId::Segment(header.segment)) {
                    corrupted.write(FileId::Segment(header.segment), offset, b"rot");
                }
            };
            match corruption {
                Corruption::Segment(segment) => drop(corrupted.files.remove(&FileId::Segment(*segment))),
                Corruption::Body(header) => overwrite(header, header.end() - 8),
                Corruption::Record(header) => {
                    overwrite(header, header.offset);
                    overwrite(header, slot_offset(header.ordinal));
                }
            }
        }
        Harness { disk: self.disk.clone(), ..Harness::open(corrupted, &options(SEGMENT_RECORDS, 4096)) }
    }

    /// Removes some of the corruption, and adds new corruption to the newest segments.
    fn move_corruption(&mut self, newest: u64) {
        self.corruption.retain(|_| self.rng.random_bool(0.4));
        for _ in 0..self.rng.random_range(0..3) {
            let segment = newest.saturating_sub(self.rng.random_range(0..3)).max(1);
            let offset = slot_offset(self.rng.random_range(0..SEGMENT_RECORDS / 2));
            let slot =
                Header::decode(SLOT_MAGIC, &self.disk.read(FileId::Segment(segment), offset, SLOT_BYTES).unwrap());
            self.corruption.extend(match self.rng.random_range(0..4) {
                0 => Some(Corruption::Segment(segment)),
                1 => slot.map(Corruption::Body),
                _ => slot.map(Corruption::Record),
            });
        }
    }

    fn commit_record(&self, index: u64) -> Record {
        let hash = self.chosen[..index as usize].iter().fold(0, |hash, batch| batch.digest().chain(hash));
        Record::CommitIndex { index: Index(index), hash, state: None }
    }

    fn new_batch(&mut self) -> Batch {
        self.batches_built += 1;
        batch(self.batches_built, 8)
    }

    /// Appends some records, and crashes.
    fn run(&mut self, mut harness: Harness) {
        harness.settle();
        let mut log: BTreeMap<u64, RecoveredEntry> =
            harness.recovered.entries.iter().map(|entry| (entry.index.0, entry.clone())).collect();
        let mut repair_target = harness.recovered.has_loss().then_some(self.last_index);
        for _ in 0..self.rng.random_range(0..12) {
            let first_uncommitted = (1..).find(|index| !log.get(index).is_some_and(|entry| entry.committed)).unwrap();
            match self.rng.random_range(0..8) {
                0 | 1 => self.accept(&mut harness, &mut log, first_uncommitted),
                2..5 => self.commit(&mut harness, &mut log, first_uncommitted),
                5 => harness.journal.promise(view(harness.journal.identity().promised.round + 1)),
                6 => harness.settle(),
                _ => {
                    harness.settle();
                    harness.run_until_idle();
                }
            }
            if repair_target.take_if(|target| first_uncommitted > *target).is_some() {
                log.values_mut().for_each(|entry| entry.certain = true);
                harness.append(self.commit_record(first_uncommitted - 1));
                harness.journal.set_loss_bound(Index(first_uncommitted - 1));
            }
        }
        self.crash(harness);
    }

    fn accept(&mut self, harness: &mut Harness, log: &mut BTreeMap<u64, RecoveredEntry>, first_uncommitted: u64) {
        let index = Index(first_uncommitted + self.rng.random_range(0..2));
        let is_decided =
            |entry: &RecoveredEntry| entry.committed || entry.unknown.is_some_and(|unknown| unknown.committed);
        if log.get(&index.0).is_some_and(is_decided) {
            return;
        }
        let view = harness.journal.identity().promised;
        let batch = self.new_batch();
        harness.append(Record::Accepted { view, index, batch: batch.clone() });
        let accepted = Some((view, batch));
        log.insert(index.0, RecoveredEntry { index, accepted, committed: false, unknown: None, certain: true });
        self.last_index = self.last_index.max(index.0);
    }

    fn commit(&mut self, harness: &mut Harness, log: &mut BTreeMap<u64, RecoveredEntry>, index: u64) {
        let entry = log.get(&index).filter(|entry| entry.certain && entry.unknown.is_none());
        let recorded = entry.and_then(|entry| entry.accepted.clone()).map(|(_, batch)| batch);
        if self.chosen.len() < index as usize {
            let batch = recorded.clone().unwrap_or_else(|| self.new_batch());
            self.chosen.push(batch);
        }
        let batch = self.chosen[index as usize - 1].clone();
        let index = Index(index);
        if recorded.as_ref() != Some(&batch) {
            harness.append(Record::Committed { index, batch: batch.clone() });
        }
        harness.append(self.commit_record(index.0));
        let accepted = Some((View::ZERO, batch));
        log.insert(index.0, RecoveredEntry { index, accepted, committed: true, unknown: None, certain: true });
        self.last_index = self.last_index.max(index.0);
    }

    /// Cuts the power during the last writes. A promise may be lost, and a group commit may be torn at any record.
    fn crash(&mut self, mut harness: Harness) {
        harness.flush();
        for output in harness.pending {
            let Output::Disk { action: DiskAction::Write { file: file @ FileId::Segment(_), writes }, .. } = output
            else {
                continue;
            };
            for (offset, bytes) in writes {
                let torn_bytes = if self.rng.random() { self.rng.random_range(0..bytes.len()) } else { 0 };
                harness.disk.write(file, offset + torn_bytes as u64, &bytes[torn_bytes..]);
            }
        }
        self.disk = harness.disk;
        self.move_corruption(harness.journal.identity.stored.newest_segment());
    }

    /// Checks two conditions. Every batch that recovery reports as committed must be the chosen batch of its index. And
    /// no committed batch may be missing, unless recovery reports a loss.
    fn is_correct(&self, recovered: &Recovered) -> bool {
        let mut committed_count = 0;
        for entry in &recovered.entries {
            let intact = entry.accepted.as_ref().filter(|_| entry.committed).map(|(_, batch)| batch.digest());
            let lost = entry.unknown.filter(|unknown| unknown.committed).map(|unknown| unknown.digest);
            let Some(digest) = intact.or(lost) else { continue };
            if self.chosen.get(entry.index.0 as usize - 1).map(Batch::digest) != Some(digest) {
                return false;
            }
            committed_count += u64::from(entry.index <= recovered.commit_index);
        }
        recovered.divergence.is_none() && (recovered.has_loss() || committed_count == recovered.commit_index.0)
    }
}

#[test]
fn only_chosen_batches_are_committed_when_corruption_comes_and_goes() {
    check_histories(300);
}

#[test]
#[ignore = "nightly"]
fn only_chosen_batches_are_committed_when_corruption_comes_and_goes_in_many_seeds() {
    check_histories(10_000);
}

fn check_histories(seeds: u64) {
    let fails = |seed: &u64| {
        let rng = ChaCha8Rng::seed_from_u64(*seed);
        let disk = Disk::formatted();
        let mut history = History { rng, disk, corruption: vec![], chosen: vec![], last_index: 0, batches_built: 0 };
        let mut was_complete = false;
        (0..8).any(|_| {
            let harness = history.open();
            let has_no_corruption = history.corruption.is_empty();
            let loss = harness.recovered.has_loss();
            let is_correct = history.is_correct(&harness.recovered) && !(was_complete && has_no_corruption && loss);
            was_complete = has_no_corruption && !loss;
            history.run(harness);
            !is_correct
        })
    };
    assert_eq!((0..seeds).filter(fails).collect::<Vec<_>>(), [0; 0]);
}
