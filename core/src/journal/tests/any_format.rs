//! A test that knows nothing of the format. Between starts, blocks and files become zeros, noise, absent, or a copy of
//! another. They may come back. The journal must return every acknowledged record, or say that it cannot.
//!
//! Earlier versions of a block or file are not drawn: the journal's documentation lists them as undetected.

use super::*;
use rand::{Rng, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

const BLOCK: usize = 4096;

fn damage(disk: &mut Disk, random: &mut ChaCha8Rng) {
    let Some(file) = disk.files.keys().copied().choose(random) else { return };
    let other = disk.files.values().choose(random).unwrap().clone();
    match random.random_range(0..16) {
        0 => return drop(disk.files.remove(&file)),
        1 => return drop(disk.files.insert(file, other)),
        _ => {}
    }
    let (content, share) = (Rc::make_mut(disk.files.get_mut(&file).unwrap()), random.random_range(0.0..1.0));
    for block in content.chunks_exact_mut(BLOCK) {
        match random.random_bool(share).then(|| random.random_range(0..4)) {
            None => {}
            Some(0) => random.fill(block),
            Some(1) => block.copy_from_slice(other.chunks_exact(BLOCK).choose(random).unwrap()),
            Some(_) => block.fill(0),
        }
    }
}

/// Whether recovery has the acceptance of view `round` at `index`, or admits that it may lack it.
fn accounts_for(recovered: &Recovered, index: u64, round: u64) -> bool {
    let Some(entry) = recovered.entries.iter().find(|entry| entry.index == Index(index)) else {
        return recovered.loss || Index(index) <= recovered.base;
    };
    let record = entry.accepted.clone().map(|(view, batch)| Record::Accepted { view, index: entry.index, batch });
    record == Some(accepted(round, index)) || entry.unknown.is_some() || recovered.loss && !entry.certain
}

/// Returns the number of starts on a damaged disk.
fn run_history(seed: u64) -> u64 {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let options = options(random.random_range(4..70), 2 * BLOCK as u64);
    let (mut disk, mut acknowledged, mut damaged_starts) = (Disk::formatted(), BTreeMap::new(), 0);
    let mut is_undamaged = true;
    for round in 1..=5 {
        let mut damaged = disk.clone();
        (0..random.random_range(0..3)).for_each(|_| damage(&mut damaged, random));
        // A member that refuses to start loses nothing in silence. Its files come back.
        if open(&mut damaged, &options).is_err() {
            continue;
        }
        is_undamaged &= damaged == disk;
        damaged_starts += u64::from(!is_undamaged);
        let mut harness = Harness::open_until_ready(damaged.clone(), &options);
        assert!(!(is_undamaged && harness.recovered.loss), "seed {seed}: a loss without damage");
        for (index, round) in &acknowledged {
            assert!(accounts_for(&harness.recovered, *index, *round), "seed {seed}: index {index} is lost in silence");
        }
        harness.journal.promise(view(round));
        let mut base = harness.recovered.base.0;
        for _ in 0..random.random_range(0..40) {
            let index = base + random.random_range(1..30);
            harness.append(accepted(round, index));
            acknowledged.insert(index, round);
            match random.random_range(0..30) {
                0 => {
                    base += 30;
                    harness.snapshot(base);
                }
                1..15 => harness.settle(),
                _ => {}
            }
        }
        harness.settle();
        harness.run_until_idle();
        let is_unchanged = |file: &FileId| harness.disk.files.get(file) == damaged.files.get(file);
        disk.files.retain(|file, _| is_unchanged(file) && random.random());
        harness.disk.files.append(&mut disk.files);
        disk = harness.disk;
    }
    damaged_starts
}

#[test]
fn nothing_is_lost_in_silence() {
    assert!((0..500).map(run_history).sum::<u64>() > 500);
}

#[test]
#[ignore = "nightly"]
fn nothing_is_lost_in_silence_in_many_histories() {
    assert!((0..100_000).map(run_history).sum::<u64>() > 100_000);
}
