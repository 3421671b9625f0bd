//! A test that knows nothing of the format. Between starts, blocks and files become zeros, noise, absent, a copy of
//! another, or any earlier version of themselves. They may come back. The journal must return every acknowledged record
//! and promise, or say that it cannot. [`History::check`] has the two exceptions from `docs/reference/faults.md`.

use super::*;
use rand::{Rng, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

const BLOCK: usize = 4096;

struct History {
    random: ChaCha8Rng,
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

/// Whether recovery has the acceptance of view `round` at `index` or a later one, or admits that it may lack it.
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
    /// Damages a file. Returns it if a part of it has gone back to an earlier version.
    fn corrupt(&mut self, disk: &mut Disk) -> Option<FileId> {
        let random = &mut self.random;
        let file = disk.files.keys().copied().choose(random)?;
        let goes_back = random.random_bool(0.4);
        let sources: Vec<_> = match goes_back {
            true => self.versions.iter().filter_map(|version| version.files.get(&file)).cloned().collect(),
            false => disk.files.values().cloned().collect(),
        };
        match random.random_range(0..12) {
            0 => drop(disk.files.remove(&file)),
            1 | 2 => drop(disk.files.insert(file, sources.iter().choose(random)?.clone())),
            _ => {
                let content = Rc::make_mut(disk.files.get_mut(&file)?);
                let share = random.random_range(0.0..1.0);
                for (position, block) in content.chunks_exact_mut(BLOCK).enumerate() {
                    let mut source = sources.iter().choose(random)?.chunks_exact(BLOCK);
                    match random.random_bool(share).then(|| random.random_range(0..4)) {
                        None => {}
                        Some(_) if goes_back => block.copy_from_slice(source.nth(position).unwrap_or(&[0; BLOCK])),
                        Some(0) => random.fill(block),
                        Some(1) => block.copy_from_slice(source.choose(random).unwrap()),
                        Some(_) => block.fill(0),
                    }
                }
            }
        }
        goes_back.then_some(file)
    }

    /// `Ok(false)` means that the damage may have gone unnoticed, so that the history ends.
    fn check(&self, corrupted: &Disk, gone_back: &[FileId], recovered: &Recovered) -> Result<bool, &'static str> {
        let has = |records: &BTreeMap<u64, u64>| records.iter().all(|(at, round)| accounts_for(recovered, *at, *round));
        let is_changed = |file: &FileId| corrupted.files.get(file) != self.disk.files.get(file);
        // The identity goes back, and nothing that was written after it is left.
        // An earlier fault may have put its old content into another file, so any fault can bring that back.
        let identity = |disk: &Disk| crate::journal::identity_of(&disk.files[&FileId::Identity]);
        let is_older = gone_back.contains(&FileId::Identity) || identity(corrupted) != identity(&self.disk);
        if is_older && self.written_last.iter().all(is_changed) {
            return Ok(false);
        }
        if recovered.identity.promised < self.promised {
            return Err("a promise is lost in silence");
        }
        // After a crash, the file that was written last goes back, but not to before the last write of the identity.
        let may_be_shorter = self.written_last.iter().any(|file| gone_back.contains(file));
        match has(&self.acknowledged) {
            false if may_be_shorter && has(&self.acknowledged_at_identity) => Ok(false),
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
            harness.step();
            self.versions.push(harness.disk.clone());
        }
    }

    /// Appends records in view `round`, and ends with a clean stop or a power loss.
    fn run(&mut self, harness: &mut Harness, round: u64) {
        harness.journal.promise(view(round));
        self.settle(harness);
        self.promised = view(round);
        self.acknowledged_at_identity = self.acknowledged.clone();
        let mut base = harness.recovered.base.0;
        for _ in 0..self.random.random_range(0..40) {
            let index = base + self.random.random_range(1..30);
            harness.append(accepted(round, index));
            self.acknowledged.insert(index, round);
            if self.random.random() {
                self.settle(harness);
            } else if self.random.random_ratio(1, 15) {
                base += 30;
                harness.build_snapshot(base);
                self.settle(harness);
                harness.journal.finalize_snapshot();
                self.settle(harness);
            }
        }
        self.settle(harness);
        if self.random.random() {
            harness.begin_close();
            return self.settle(harness);
        }
        (0..self.random.random_range(0..5)).for_each(|above| harness.append(accepted(round, base + 1 + above)));
        harness.flush();
        for output in &harness.pending {
            let Output::Disk { action: DiskAction::Write { file, writes }, .. } = output else { continue };
            for (offset, bytes) in writes {
                let kept = (*offset..).step_by(128).zip(bytes.chunks(128)).filter(|_| self.random.random_bool(0.7));
                kept.for_each(|(offset, piece)| harness.disk.write(*file, offset, piece));
            }
        }
    }
}

/// Returns the number of starts on a damaged disk that needed no exception.
fn run_history(seed: u64) -> u64 {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let records = if seed.is_multiple_of(4) { 2 } else { random.random_range(4..70) };
    let options = JournalOptions { seal: Seal::Eager, ..options(records, 2 * BLOCK as u64) };
    let mut history = History {
        random,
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
        let faults = if round > 1 { history.random.random_range(0..4) } else { 0 };
        let gone_back: Vec<FileId> = (0..faults).filter_map(|_| history.corrupt(&mut corrupted)).collect();
        // A member that refuses to start loses nothing in silence. Its files come back.
        let Ok((_, recovered)) = open(&mut corrupted, &options) else {
            assert!(faults > 0 || !has_no_corruption, "seed {seed}: a refusal without damage");
            continue;
        };
        has_no_corruption &= corrupted == history.disk;
        let is_whole = !recovered.has_loss() && recovered.entries.iter().all(|entry| entry.unknown.is_none());
        assert!(is_whole || !has_no_corruption, "seed {seed}: a loss without damage");
        if !history.check(&corrupted, &gone_back, &recovered).unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
            break;
        }
        corrupted_starts += u64::from(!has_no_corruption);
        let mut harness = Harness::open(corrupted.clone(), &options);
        history.run(&mut harness, round);
        let is_unchanged = |file: &FileId| harness.disk.files.get(file) == corrupted.files.get(file);
        history.disk.files.retain(|file, _| is_unchanged(file) && history.random.random());
        harness.disk.files.append(&mut history.disk.files);
        history.disk = harness.disk;
    }
    corrupted_starts
}

#[test]
fn nothing_is_lost_in_silence() {
    assert!((0..500).map(run_history).sum::<u64>() > 1000);
}

#[test]
#[ignore = "nightly"]
fn nothing_is_lost_in_silence_in_many_histories() {
    assert!((0..100_000).map(run_history).sum::<u64>() > 200_000);
}
