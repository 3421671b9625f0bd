//! A randomized test that knows nothing about the file format. Between restarts, blocks and files are zeroed,
//! overwritten with random bytes, deleted, replaced by a copy of another one, or reverted to any earlier version. The
//! faults may be transient. The journal must return every acknowledged record and promise, or report that it cannot.
//! [`History::check`] allows the two exceptions from `docs/reference/faults.md`.

use super::*;
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

const BLOCK: usize = 4096;

struct History {
    rng: ChaCha8Rng,
    disk: Disk,
    /// The disk after each operation so far.
    versions: Vec<Disk>,
    /// The view's round of the newest acknowledged record at each index.
    acknowledged: BTreeMap<u64, u64>,
    /// `acknowledged` when the identity was last written.
    acknowledged_at_identity: BTreeMap<u64, u64>,
    promised: View,
    /// The files of the log that were written after the identity.
    written_last: Vec<FileId>,
}

/// Whether recovery has found the acceptance of view `round` at `index` or a later one, or reports that it may be lost.
fn accounts_for(recovered: &Recovered, index: u64, round: u64) -> bool {
    let may_be_lost = Index(index) <= recovered.lost_through;
    let Some(entry) = recovered.entries.iter().find(|entry| entry.index == Index(index)) else {
        return may_be_lost || Index(index) <= recovered.base;
    };
    let is_intact = entry.accepted.clone().is_some_and(|(view, batch)| {
        view.round >= round && accepted(view.round, index) == Record::Accepted { view, index: entry.index, batch }
    });
    is_intact || entry.unknown.is_some_and(|unknown| unknown.view.round >= round) || may_be_lost && !entry.certain
}

impl History {
    /// Corrupts a random file. Returns its id if the corruption reverts it, or a part of it, to an earlier version.
    fn corrupt(&mut self, disk: &mut Disk) -> Option<FileId> {
        let rng = &mut self.rng;
        let file = disk.files.keys().copied().choose(rng)?;
        let reverts = rng.random_bool(0.4);
        let sources: Vec<_> = match reverts {
            true => self.versions.iter().filter_map(|version| version.files.get(&file)).cloned().collect(),
            false => disk.files.values().cloned().collect(),
        };
        match rng.random_range(0..12) {
            0 => drop(disk.files.remove(&file)),
            1 | 2 => drop(disk.files.insert(file, sources.iter().choose(rng)?.clone())),
            _ => {
                let content = Rc::make_mut(disk.files.get_mut(&file)?);
                let share = rng.random_range(0.0..1.0);
                for (position, block) in content.as_chunks_mut::<BLOCK>().0.iter_mut().enumerate() {
                    let mut source = sources.iter().choose(rng)?.as_chunks::<BLOCK>().0.iter();
                    match rng.random_bool(share).then(|| rng.random_range(0..4)) {
                        None => {}
                        Some(_) if reverts => block.copy_from_slice(source.nth(position).unwrap_or(&[0; BLOCK])),
                        Some(0) => rng.fill(block),
                        Some(1) => block.copy_from_slice(source.choose(rng).unwrap()),
                        Some(_) => block.fill(0),
                    }
                }
            }
        }
        reverts.then_some(file)
    }

    /// Checks the recovered state. `Ok(false)` means that one of the undetectable faults may have occurred, so that
    /// this history cannot be continued.
    fn check(&self, corrupted: &Disk, reverted: &[FileId], recovered: &Recovered) -> Result<bool, &'static str> {
        let accounts_for_all =
            |records: &BTreeMap<u64, u64>| records.iter().all(|(index, round)| accounts_for(recovered, *index, *round));
        let is_changed = |file: &FileId| corrupted.files.get(file) != self.disk.files.get(file);
        // First exception: the identity has reverted, and nothing that was written after it is left. An earlier fault
        // may have copied its old content into another file, so any fault can bring that content back.
        let identity = |disk: &Disk| crate::journal::identity_of(&disk.files[&FileId::Identity]);
        let is_older = reverted.contains(&FileId::Identity) || identity(corrupted) != identity(&self.disk);
        if is_older && self.written_last.iter().all(is_changed) {
            return Ok(false);
        }
        if recovered.identity.promised < self.promised {
            return Err("a promise is lost in silence");
        }
        // Second exception: after a crash, the file that was written last reverts, but not to a version from before the
        // last write of the identity.
        let may_be_shorter = self.written_last.iter().any(|file| reverted.contains(file));
        match accounts_for_all(&self.acknowledged) {
            false if may_be_shorter && accounts_for_all(&self.acknowledged_at_identity) => Ok(false),
            false => Err("a record is lost in silence"),
            // The loss of another file may cover the missing records, until that file comes back.
            true => Ok(!(may_be_shorter && recovered.has_loss())),
        }
    }

    /// Performs all pending work.
    fn settle(&mut self, harness: &mut Harness) {
        loop {
            harness.flush();
            let Some(Output::Disk { action, .. }) = harness.pending.front() else { return };
            match action {
                DiskAction::Write { file: FileId::Identity, .. } => self.written_last.clear(),
                DiskAction::Write { file: file @ FileId::Segment(_), .. } => self.written_last.push(*file),
                _ => {}
            }
            harness.complete_next_operation();
            self.versions.push(harness.disk.clone());
        }
    }

    /// Appends records in view `round`, and ends with a clean shutdown or a power loss.
    fn run(&mut self, harness: &mut Harness, round: u64) {
        harness.journal.promise(view(round));
        self.settle(harness);
        self.promised = view(round);
        self.acknowledged_at_identity = self.acknowledged.clone();
        let mut base = harness.recovered.base.0;
        for _ in 0..self.rng.random_range(0..40) {
            let index = base + self.rng.random_range(1..30);
            harness.append(accepted(round, index));
            self.acknowledged.insert(index, round);
            if self.rng.random() {
                self.settle(harness);
            } else if self.rng.random_ratio(1, 15) {
                base += 30;
                harness.start_snapshot(base);
                self.settle(harness);
                harness.journal.finalize_snapshot();
                self.settle(harness);
            }
        }
        self.settle(harness);
        if self.rng.random() {
            harness.begin_close();
            return self.settle(harness);
        }
        (0..self.rng.random_range(0..5)).for_each(|distance| harness.append(accepted(round, base + 1 + distance)));
        harness.flush();
        for output in &harness.pending {
            let Output::Disk { action: DiskAction::Write { file, writes }, .. } = output else { continue };
            for (offset, bytes) in writes {
                let surviving = (*offset..).step_by(128).zip(bytes.chunks(128)).filter(|_| self.rng.random_bool(0.7));
                surviving.for_each(|(offset, chunk)| harness.disk.write(*file, offset, chunk));
            }
        }
    }
}

/// Runs one random history. Returns the number of starts on a corrupt disk that passed without needing an exception.
fn run_history(seed: u64) -> u64 {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let records = if seed.is_multiple_of(4) { 2 } else { rng.random_range(4..70) };
    let options = JournalOptions { seal: Seal::Eager, ..options(records, 2 * BLOCK as u64) };
    let mut history = History {
        rng,
        disk: Disk::formatted(),
        versions: vec![Disk::formatted()],
        acknowledged: BTreeMap::new(),
        acknowledged_at_identity: BTreeMap::new(),
        promised: View::ZERO,
        written_last: Vec::new(),
    };
    let mut has_no_corruption = true;
    let mut corrupted_starts = 0;
    for round in 1..=6 {
        let mut corrupted = history.disk.clone();
        let faults = if round > 1 { history.rng.random_range(0..4) } else { 0 };
        let reverted: Vec<FileId> = (0..faults).filter_map(|_| history.corrupt(&mut corrupted)).collect();
        // A member that refuses to start loses nothing silently. The next start gets the files without these faults.
        let Ok((_, recovered)) = open(&mut corrupted, &options) else {
            assert!(faults > 0 || !has_no_corruption, "seed {seed}: a refusal without damage");
            continue;
        };
        has_no_corruption &= corrupted == history.disk;
        let is_complete = !recovered.has_loss() && recovered.entries.iter().all(|entry| entry.unknown.is_none());
        assert!(is_complete || !has_no_corruption, "seed {seed}: a loss without damage");
        if !history.check(&corrupted, &reverted, &recovered).unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
            break;
        }
        corrupted_starts += u64::from(!has_no_corruption);
        let mut harness = Harness::open(corrupted.clone(), &options);
        history.run(&mut harness, round);
        let is_unchanged = |file: &FileId| harness.disk.files.get(file) == corrupted.files.get(file);
        history.disk.files.retain(|file, _| is_unchanged(file) && history.rng.random());
        harness.disk.files.append(&mut history.disk.files);
        history.disk = harness.disk;
    }
    corrupted_starts
}

#[test]
fn nothing_is_lost_silently() {
    assert!((0..200).map(run_history).sum::<u64>() > 200);
}

#[test]
#[ignore = "nightly"]
fn nothing_is_lost_silently_in_many_histories() {
    assert!((0..100_000).map(run_history).sum::<u64>() > 200_000);
}
