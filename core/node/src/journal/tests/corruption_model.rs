//! Corrupts a log while its node is down, from single bits to whole files. The journal must still open, and must return
//! only records that were written. Recovery must report every lost record: as `unknown` if it can still identify the
//! record, and otherwise through `has_loss`. Opening the journal a second time must recover the same state.

use super::*;

/// A kind of corruption, and its position.
#[derive(Clone, Debug)]
enum Corruption {
    Flip { file: FileId, offset: u64, bits: u8 },
    Fill { file: FileId, offset: u64, length: u64, byte: u8 },
    Unreadable { file: FileId, offset: u64, length: u64 },
    Truncated { file: FileId, length: u64 },
    Missing { file: FileId },
}

impl Disk {
    fn corrupt(&mut self, corruption: &Corruption) {
        match corruption {
            Corruption::Flip { file, offset, bits } => self.file_content_mut(file)[*offset as usize] ^= bits,
            Corruption::Fill { file, offset, length, byte } => {
                let content = self.file_content_mut(file);
                let end = content.len().min((offset + length) as usize);
                content[*offset as usize..end].fill(*byte);
            }
            Corruption::Unreadable { file, offset, length } => {
                self.unreadable_ranges.push((*file, *offset, offset + length))
            }
            Corruption::Truncated { file, length } => self.file_content_mut(file).truncate(*length as usize),
            Corruption::Missing { file } => {
                self.files.remove(file);
            }
        }
    }

    fn file_content_mut(&mut self, file: &FileId) -> &mut Vec<u8> {
        Rc::make_mut(self.files.get_mut(file).expect("a file that exists"))
    }

    /// The positions of all non-zero bytes in segments, and of some zero bytes.
    fn significant_bytes(&self) -> Vec<(FileId, u64)> {
        let segments = self.files.iter().filter(|(file, _)| **file != FileId::Identity);
        let bytes = segments.flat_map(|(file, bytes)| {
            let is_significant = |position: &usize| bytes[*position] != 0 || position.is_multiple_of(97);
            (0..bytes.len()).filter(is_significant).map(|position| (*file, position as u64))
        });
        bytes.collect()
    }
}

/// A harness whose directory has all kinds of content: several segments and incarnations, acceptances, committed
/// batches and commit index records. Every record is sealed: the second copy of its header (its id slot) is durable.
fn populated_harness(options: &JournalOptions) -> Harness {
    let mut harness = Harness::open_until_ready(Disk::formatted(), options);
    harness.journal.promise(view(5));
    harness.append_in_group_commits((1..8).map(|index| accepted(1, index)));
    harness.append_in_group_commits([commit_index(3), accepted(2, 5), accepted(2, 6)]);
    harness.run_until_idle();
    let mut harness = harness.reopen(options);
    harness.append(accepted(3, 6));
    harness.append(accepted(3, 7));
    harness.append_in_group_commits([Record::Committed { index: Index(4), batch: batch(1004, 8) }]);
    harness.append(accepted(3, 9));
    harness.append_in_group_commits([commit_index(6), accepted(5, 8)]);
    harness.append_in_group_commits([accepted(5, 10), Record::Committed { index: Index(12), batch: batch(12, 700) }]);
    harness.run_until_idle();
    assert!(harness.disk.files.len() > 3);
    harness
}

/// Checks that the state recovered from a corrupt disk is correct, and that nothing is missing unless recovery reports
/// the corruption. `clean` is the state recovered from the same disk without the corruption.
pub(super) fn check_recovered(
    clean: &Recovered,
    written: &[(Index, Batch)],
    corrupted: &Recovered,
) -> Result<(), &'static str> {
    let ensure = |holds: bool, rule| if holds { Ok(()) } else { Err(rule) };
    ensure(corrupted.identity == clean.identity, "the identity survives any single fault")?;
    ensure(corrupted.divergence.is_none(), "no divergence")?;
    ensure(corrupted.commit_index <= clean.commit_index, "the commit index does not grow")?;
    ensure(
        corrupted.commit_index == clean.commit_index || corrupted.has_loss(),
        "a commit index is not lost silently",
    )?;
    for entry in &corrupted.entries {
        let was_written = |(_, found): &(View, Batch)| written.contains(&(entry.index, found.clone()));
        ensure(entry.accepted.as_ref().is_none_or(was_written), "every recovered batch was written")?;
        let digest_was_written = |unknown: Unknown| {
            written.iter().any(|(index, batch)| *index == entry.index && batch.digest() == unknown.digest)
        };
        ensure(entry.unknown.is_none_or(digest_was_written), "every recovered digest belongs to a written batch")?;
    }
    for original in &clean.entries {
        let (view, batch) = original.accepted.clone().expect("an undamaged entry has its batch");
        let Some(entry) = corrupted.entries.iter().find(|entry| entry.index == original.index) else {
            ensure(corrupted.has_loss(), "an entry is not lost silently")?;
            continue;
        };
        let has_batch = entry.accepted.as_ref().is_some_and(|(_, found)| *found == batch);
        let is_identified = entry.unknown.as_ref().is_some_and(|unknown| unknown.digest == batch.digest());
        let is_current =
            has_batch && (entry.committed || entry.accepted.as_ref().is_some_and(|(found, _)| *found == view));
        ensure(
            is_current || is_identified || corrupted.has_loss() && !entry.certain,
            "a newer record is not lost silently",
        )?;
        ensure(!entry.committed || has_batch, "an entry marked committed has the committed batch")?;
        ensure(!entry.committed || original.committed, "nothing becomes committed by damage")?;
        let known_committed = entry.committed || entry.unknown.is_some_and(|unknown| unknown.committed);
        ensure(known_committed || !original.committed || corrupted.has_loss(), "a commit is not lost silently")?;
    }
    Ok(())
}

/// An intact data directory.
struct Fixture {
    options: JournalOptions,
    disk: Disk,
    clean: Recovered,
    written_batches: Vec<(Index, Batch)>,
}

impl Fixture {
    fn new() -> Self {
        let options = options(8, 4 << 10);
        let Harness { disk, written_batches: written, .. } = populated_harness(&options);
        let clean = Harness::open(disk.clone(), &options).recovered;
        assert!(clean.entries.iter().all(|entry| entry.accepted.is_some() && entry.unknown.is_none()));
        Self { options, disk, clean, written_batches: written }
    }

    /// Corrupts the disk, runs the journal until it is ready, and reopens it. Returns whether the corruption was
    /// noticed.
    fn check(&self, corruptions: &[Corruption]) -> bool {
        let mut disk = self.disk.clone();
        corruptions.iter().for_each(|corruption| disk.corrupt(corruption));
        let first = Harness::open_until_ready(disk, &self.options);
        if let Err(rule) = check_recovered(&self.clean, &self.written_batches, &first.recovered) {
            panic!("{rule}: {corruptions:?}\n{:#?}\nbecame\n{:#?}", self.clean, first.recovered);
        }
        let second = Harness::open(first.disk, &self.options).recovered;
        let same = second.entries == first.recovered.entries && second.commit_index == first.recovered.commit_index;
        assert!(
            same && second.has_loss() == first.recovered.has_loss(),
            "{corruptions:?}: {:#?}\nthen\n{second:#?}",
            first.recovered
        );
        first.recovered != self.clean
    }
}

#[test]
fn any_flipped_bit_is_noticed_or_without_effect() {
    let fixture = Fixture::new();
    let mut noticed = 0;
    for (case, (file, offset)) in fixture.disk.significant_bytes().into_iter().enumerate() {
        let corruption = Corruption::Flip { file, offset, bits: 1 << (case % 8) };
        noticed += usize::from(fixture.check(&[corruption]));
    }
    assert!(noticed > 500, "{noticed}");
}

#[test]
fn two_flipped_bits_are_noticed_too() {
    let fixture = Fixture::new();
    let positions = fixture.disk.significant_bytes();
    let mut noticed = 0;
    for pair in 0..3000_usize {
        let corruptions = [pair * 7919, pair * 104_729 + 5].map(|pseudorandom| {
            let (file, offset) = positions[pseudorandom % positions.len()];
            Corruption::Flip { file, offset, bits: 1 << (pseudorandom % 8) }
        });
        noticed += usize::from(fixture.check(&corruptions));
    }
    assert!(noticed > 500, "{noticed}");
}

#[test]
#[ignore = "nightly"]
fn corrupted_ranges_of_any_size_are_detected() {
    let fixture = Fixture::new();
    let mut noticed = 0;
    for (file, content) in &fixture.disk.files {
        for length in [8, 96, 512, 4096, 1 << 20] {
            for offset in (0..content.len() as u64).step_by(length.clamp(72, 4096)) {
                let file = *file;
                let length = length as u64;
                let mut corruptions = Vec::new();
                if file != FileId::Identity || length <= 4096 {
                    corruptions.push(Corruption::Fill { file, offset, length, byte: 0xA5 });
                    corruptions.push(Corruption::Fill { file, offset, length, byte: 0 });
                }
                if file != FileId::Identity {
                    corruptions.push(Corruption::Unreadable { file, offset, length });
                    corruptions.push(Corruption::Truncated { file, length: offset });
                }
                for corruption in corruptions {
                    noticed += usize::from(fixture.check(&[corruption]));
                }
            }
        }
        if *file != FileId::Identity {
            noticed += usize::from(fixture.check(&[Corruption::Missing { file: *file }]));
        }
    }
    assert!(noticed > 500, "{noticed}");
}
