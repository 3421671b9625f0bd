//! Corruption after a crash. An incarnation recovers and acknowledges a record, which is then corrupted. The next
//! recovery must report the record as *unknown* (identified, but unreadable), and not mistake it for a torn write. If
//! the record's slot (the second copy of its header) is gone too, recovery must report a *loss*.

use super::{
    super::{
        record::{Header, RECORD_MAGIC, SLOT_BYTES},
        segment::{data_offset, slot_offset},
    },
    corruption_model::check_recovered,
    crash::{
        Action, CachedDisk, Granularity, basic_workload, continue_snapshot, half_seal_interval, rollover_workload,
        segment_reuse_workload,
    },
    *,
};

/// One incarnation of a journal, whose disk has a page cache. The incarnation runs until it finishes or crashes.
struct Run {
    journal: Journal,
    recovered: Recovered,
    disk: CachedDisk,
    pending: VecDeque<Output>,
    now: Time,
    written_batches: Vec<(Index, Batch)>,
}

impl Run {
    fn open(disk: CachedDisk, options: &JournalOptions) -> Run {
        let (journal, recovered) = open(&mut disk.visible_files(), options).unwrap_or_else(|error| panic!("{error}"));
        Run { journal, recovered, disk, pending: VecDeque::new(), now: Time(1), written_batches: Vec::new() }
    }

    /// Takes one step: completes a disk operation, flushes, continues the snapshot, or performs the next of `actions`.
    /// Returns false if nothing is left to do.
    fn step(&mut self, actions: &mut impl Iterator<Item = Action>) -> bool {
        let mut out = Vec::new();
        if let Some(Output::Disk { op, action }) = self.pending.pop_front() {
            self.disk.complete(&action);
            assert_eq!(self.journal.complete(self.now, op, DiskResult::Done, &mut out), Ok(true));
        } else if self.journal.wants_flush() {
            self.journal.flush(self.now, &mut out);
        } else if self.journal.wants_block() {
            continue_snapshot(&mut self.journal, &mut out);
        } else {
            match actions.next() {
                None => return false,
                Some(Action::Snapshot(index)) => {
                    self.journal.start_snapshot(index, (index.0, log_hash(&self.written_batches, index)), 64, &mut out)
                }
                Some(Action::Append(records)) => {
                    self.now = self.now + half_seal_interval(&self.journal.options);
                    records
                        .into_iter()
                        .for_each(|record| self.journal.append(with_hash(record, &self.written_batches)));
                }
                Some(Action::Promise(view)) => self.journal.promise(view),
                Some(Action::Idle) => {
                    self.now = self.journal.deadline().expect("the journal has deferred work");
                    self.journal.wake(self.now, &mut out);
                }
            }
        }
        self.pending.extend(out);
        true
    }
}

/// The record headers of a segment, found by following each record's length to the next header.
fn record_headers(disk: &Disk, file: FileId, segment_records: u32) -> Vec<Header> {
    let content = &disk.files[&file];
    let mut at = data_offset(segment_records);
    let mut chain = Vec::new();
    while let Some(header) = content.get(at as usize..).and_then(|bytes| Header::decode(RECORD_MAGIC, bytes))
        && FileId::Segment(header.segment) == file
    {
        at = header.end();
        chain.push(header);
    }
    chain
}

fn batches_appended_by(actions: &[Action]) -> Vec<(Index, Batch)> {
    let records =
        actions.iter().flat_map(|action| if let Action::Append(records) = action { records.clone() } else { vec![] });
    let batches = records.filter_map(|record| match record {
        Record::Accepted { index, batch, .. } | Record::Committed { index, batch } => Some((index, batch)),
        Record::CommitIndex { .. } => None,
    });
    batches.collect()
}

/// Crashes at every point of `actions`, reopens, and cuts the power as soon as the new incarnation may send messages.
/// Then corrupts each record in turn, first with its slot intact, then with its slot blank. Returns two counts:
/// - how often a corruption changed the recovered state while the slot was intact;
/// - how often recovery reported a loss while the slot was blank.
fn explore(options: &JournalOptions, actions: &[Action], granularity: Granularity) -> (usize, usize) {
    let written = batches_appended_by(actions);
    let mut identified = 0;
    let mut lost = 0;
    let mut incarnation = Run { written_batches: written.clone(), ..Run::open(CachedDisk::formatted(), options) };
    let mut remaining_actions = actions.iter().cloned();
    loop {
        for crash in incarnation.disk.possible_crash_states(&incarnation.pending, granularity) {
            let mut reopened = Run::open(crash, options);
            while !reopened.journal.is_ready() {
                reopened.step(&mut core::iter::empty());
            }
            let disk = reopened.disk.durable;
            let clean = Recovered { identity: reopened.recovered.identity.clone(), ..reopened.recovered.clone() };
            for file in disk.files.keys().copied().filter(|file| *file != FileId::Identity) {
                let segment_records = options.segment_records;
                for header in record_headers(&disk, file, segment_records) {
                    let mut corrupted = disk.clone();
                    corrupted.write(file, header.offset, &vec![0x55; (header.end() - header.offset) as usize]);
                    let (_, mut recovered) = open(&mut corrupted, options).unwrap();
                    recovered.identity = clean.identity.clone();
                    assert_eq!(check_recovered(&clean, &written, &recovered), Ok(()), "{header:?}");
                    assert!(!recovered.has_loss(), "no loss: the intact slot identifies {header:?}");
                    identified += usize::from(recovered != clean);

                    corrupted.write(file, slot_offset(header.ordinal), &[0; SLOT_BYTES]);
                    let (_, mut recovered) = open(&mut corrupted, options).unwrap();
                    recovered.identity = clean.identity.clone();
                    assert_eq!(check_recovered(&clean, &written, &recovered), Ok(()), "{header:?} and its slot");
                    lost += usize::from(recovered.has_loss());
                }
            }
        }
        if !incarnation.step(&mut remaining_actions) {
            return (identified, lost);
        }
    }
}

#[test]
fn acknowledged_records_are_never_lost_silently() {
    let granularity = Granularity { atoms_per_record: 1, independent_atoms: 2 };
    let (identified, lost) = explore(&options(32, 4096), &basic_workload(1), granularity);
    assert!(identified > 200 && lost > 200, "{identified} {lost}");
}

#[test]
fn acknowledged_records_in_several_segments_are_never_lost_silently() {
    let granularity = Granularity { atoms_per_record: 1, independent_atoms: 1 };
    let (identified, lost) = explore(&options(4, 4096), &rollover_workload(1), granularity);
    assert!(identified > 200 && lost > 200, "{identified} {lost}");
}

#[test]
fn acknowledged_records_in_reused_segments_are_never_lost_silently() {
    let granularity = Granularity { atoms_per_record: 1, independent_atoms: 1 };
    let (identified, lost) = explore(&options(4, 4096), &segment_reuse_workload(), granularity);
    assert!(identified > 200 && lost > 200, "{identified} {lost}");
}
